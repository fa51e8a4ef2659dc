//! Restores one volume of a backup, as a new volume or as an image file.

use crate::catalog::short_id;
use crate::directories::paths::is_path;
use crate::error::{classify, to_io};
use crate::metadata::METADATA;
use crate::progress::Observed;
use crate::settings::VolumeSettings;
use crate::targets::Target;
use anyhow::{Context, Result};
use backup_repository::{Backup, ImageReader, Sink, create_image_file};
use block::{Access, Request};
use bytes::Bytes;
use encryption::Cipher;
use session::cluster::ClusterSpec;
use session::ensure_as;
use session::link::{CONNECT_TIMEOUT, Link};
use session::observer::Observer;
use std::io;
use std::path::Path;
use std::sync::{Mutex, PoisonError};
use volume_admin::Engines;
use volume_admin::budget::guard::{Accuracy, NewData, Work};
use volume_admin::budget::reserve::{AtReserve, Reserve};
use volume_admin::copy::Configure;
use volume_admin::copy::pipeline::Pipeline;
use volume_admin::snapshots::damage::DamageState;
use volume_admin::volumes::{self, VolumeFile};
use volume_stack::{Volume, keyring};
use wire::volume::VolumeEvent;
use wire::volume::backups::BackupEvent;

/// One volume of a backup. While it is open, the target cannot be pruned.
pub struct VolumeBackup {
    pub backup: Backup,
    pub name: String,
    pub settings: VolumeSettings,
    pub(crate) image: ImageReader,
    target: String,
    rate: Option<u64>,
}

impl Target {
    /// Opens a volume in the backup whose id starts with `id`, or else in its newest backup.
    pub fn open_volume(&self, name: &str, id: Option<&str>) -> Result<VolumeBackup> {
        ensure_as!(InvalidInput, name != METADATA, "the metadata is not a volume; restore it with --metadata");
        ensure_as!(
            InvalidInput,
            !is_path(name),
            "`{name}` is a path, and not a volume; restore it into a cluster, or use restic to read it without one"
        );
        let (backup, observer) = (self.select(name, id)?, &*self.observer);
        // A signal must not leave the lock behind.
        observer.enable_cancellation()?;
        let image = self.repository.open_image(backup.id, name, &self.monitor(observer)).map_err(classify)?;
        let mut settings = VolumeSettings::decode(image.settings())?;
        if settings.is_damaged {
            observer.warn(&format!(
                "volume `{name}` had lost data before backup {}; `pstorage backup list {name}` shows which backups are intact",
                short_id(backup.id)
            ));
        }
        if let Some(doubt) = image.doubt() {
            observer.warn(&format!("backup {} counts as damaged: {doubt}", short_id(backup.id)));
            settings.is_damaged = true;
        }
        Ok(VolumeBackup { backup, name: name.into(), settings, image, target: self.name.clone(), rate: self.rate })
    }
}

impl VolumeBackup {
    pub fn size(&self) -> u64 {
        self.image.size()
    }

    /// Creates the volume `name`, which appears only once it is complete. Cipher text is copied as it is.
    pub fn restore(
        &self,
        engines: Engines,
        at: &ClusterSpec,
        name: &str,
        configure: Configure,
        observer: &dyn Observer,
    ) -> Result<VolumeFile> {
        let mut link = Link::open_gateway(at, CONNECT_TIMEOUT, &format!("restore {name}"))?.with_local(true);
        ensure_as!(
            Exists,
            volumes::peek(&mut link, name)?.is_none(),
            "volume `{name}` already exists; restore under another name with --as, or rename the volume first"
        );
        let file = volumes::prepare(&mut link, name, self.size())?;
        if let Some(header) = self.settings.key()? {
            if !volumes::encryption::can_unlock(&header) {
                observer.warn(&format!("volume `{name}` needs encryption key `{}`, which this host lacks", header.key));
            }
            volumes::encryption::set_header(&mut link, file.ino, &header.into_received())?;
        }
        configure(&mut link, &file)?;
        let layout = volumes::by_inode(&mut link, file.ino)?.layout;
        let bytes = self.image.data_ranges(0..self.size()).map(|range| range.end - range.start).sum();
        let action = format!("restoring volume `{name}`");
        NewData { action, work: Work::Restore, accuracy: Accuracy::UpTo, layout, bytes }
            .confirm(&mut link, observer)?;
        let mut reserve = Reserve::new(&link, AtReserve::of_restore(observer));
        reserve.expect(layout, bytes);
        DamageState::default().require(&mut link, file.ino, self.settings.is_damaged, &[])?;
        let mut storage = engines.raw_storage(link).without_failure_log();
        storage.volumes().adopt(name, file.ino, file.size);
        let filled = self.fill(Volume::open_in(storage, name, Access::ReadWrite)?, &mut reserve, observer);
        let mut link = filled.with_context(|| format!("volume `{name}` was not created"))?;
        volumes::publish(&mut link, &file)?;
        let (volume, target, backup) = (name.into(), self.target.clone(), short_id(self.backup.id));
        link.report(VolumeEvent::Backup(BackupEvent::Restored { volume, target, backup }));
        link.close().map(|()| file)
    }

    fn fill(&self, volume: Volume, reserve: &mut Reserve, observer: &dyn Observer) -> Result<Link> {
        let sink = VolumeSink(Mutex::new(Pipeline::new(&volume, observer).within(Some(reserve))));
        self.image.restore(&sink, &Observed::new(observer, self.rate)).map_err(classify)?;
        let mut writes = sink.0.into_inner().unwrap_or_else(PoisonError::into_inner);
        while writes.pop()?.is_some() {}
        volume.close()
    }

    /// Creates a raw, sparse image with the plain text. It appears only once it is complete.
    pub fn restore_to_file(&self, path: &Path, observer: &dyn Observer) -> Result<()> {
        let (cipher, monitor) = (self.cipher()?, Observed::new(observer, self.rate));
        let fill = |file: &dyn Sink| match &cipher {
            Some(cipher) => self.image.restore(&Decrypting { cipher, file }, &monitor),
            None => self.image.restore(file, &monitor),
        };
        create_image_file(path, self.size(), fill).map_err(classify)
    }

    /// Returns `None` for a plain volume.
    pub(crate) fn cipher(&self) -> Result<Option<Cipher>> {
        let Some(header) = self.settings.key()? else { return Ok(None) };
        let key = keyring().load(header.key).and_then(|secret| header.unlock(&secret));
        Ok(Some(key.with_context(|| format!("cannot decrypt volume `{}`", self.name))?.cipher()))
    }
}

struct VolumeSink<'a>(Mutex<Pipeline<'a>>);

impl Sink for VolumeSink<'_> {
    fn write_at(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        let request = Request::Write { offset, data: Bytes::copy_from_slice(data), fua: false };
        self.0.lock().unwrap_or_else(PoisonError::into_inner).push(request).map(drop).map_err(to_io)
    }
}

struct Decrypting<'a> {
    cipher: &'a Cipher,
    file: &'a dyn Sink,
}

impl Sink for Decrypting<'_> {
    fn write_at(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        let mut plain = data.to_vec();
        decrypt_sectors(self.cipher, offset, &mut plain);
        self.file.write_at(offset, &plain)
    }
}

/// `offset` is the start of a sector. A partial sector at the end of a volume is not part of its encrypted content.
pub(crate) fn decrypt_sectors(cipher: &Cipher, offset: u64, data: &mut [u8]) {
    let whole = data.len() - data.len() % encryption::SECTOR as usize;
    cipher.decrypt(offset, &mut data[..whole]);
}
