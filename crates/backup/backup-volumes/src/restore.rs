//! Restores one volume of a backup, as a new volume or as an image file.

use crate::catalog::{identity_tag, short_id, tag};
use crate::directories::paths::is_path;
use crate::error::{classify, to_io};
use crate::metadata::METADATA;
use crate::progress::Observed;
use crate::recovery::{Patience, RestoreOptions, classify_restore, is_worth_resuming};
use crate::settings::VolumeSettings;
use crate::targets::Target;
use crate::unfinished::{Unfinished, discard_restore};
use anyhow::{Context, Result};
use backup_repository::{Backup, EarlierAttempt, ImageReader, OnDamage, PartialFile, Sink};
use block::{Access, Reply, Request};
use bytes::Bytes;
use encryption::{Cipher, SECTOR};
use session::cluster::ClusterSpec;
use session::link::{CONNECT_TIMEOUT, Link};
use session::observer::Observer;
use session::{ensure_as, files};
use std::io;
use std::ops::Range;
use std::path::Path;
use std::sync::{Arc, Mutex, PoisonError};
use volume_admin::Engines;
use volume_admin::budget::guard::{Accuracy, NewData, Work};
use volume_admin::budget::reserve::{AtReserve, Reserve};
use volume_admin::copy::Configure;
use volume_admin::copy::pipeline::Pipeline;
use volume_admin::snapshots::damage::{self, DamageState};
use volume_admin::volumes::inventory::data_bytes;
use volume_admin::volumes::{self, VolumeFile, serial_number};
use volume_stack::{Volume, keyring};
use wire::volume::VolumeEvent;
use wire::volume::backups::BackupEvent;

/// On a restored volume, it has the id of the backup.
const ORIGIN_XATTR: &str = wire::attributes::RESTORE.name;

/// Returns the id of the backup from which the volume with this file was restored.
pub fn restored_from(link: &mut Link, ino: types::InodeId) -> Result<Option<String>> {
    Ok(files::xattr(link, ino, ORIGIN_XATTR)?.map(|id| String::from_utf8_lossy(&id).into()))
}

/// One volume of a backup. While it is open, the target cannot be pruned.
pub struct VolumeBackup {
    pub backup: Backup,
    pub name: String,
    pub settings: VolumeSettings,
    pub(crate) image: ImageReader,
    target: String,
    objects: Arc<dyn backup_target::Target>,
    rate: Option<u64>,
    options: RestoreOptions,
}

/// Whether an interrupted restore leaves its data in the cluster for the next attempt.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Resumption {
    Enabled,
    /// For a caller that may never make another attempt, and has no user who could discard the data.
    Disabled,
}

/// The ranges of a restored image that are zeros, because the backup is damaged there. They are in ascending order.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Losses(pub Vec<Range<u64>>);

impl Losses {
    /// Fails if there are any. `result` names what has been restored nevertheless.
    pub fn check_none(&self, result: &str) -> Result<()> {
        let Some(first) = self.0.first() else { return Ok(()) };
        let bytes: u64 = self.0.iter().map(|range| range.end - range.start).sum();
        anyhow::bail!(
            "{result} is damaged: it has zeros in place of {bytes} bytes that the backup has lost, the first at offset {}; check \
             its content before you use it",
            first.start
        )
    }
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
        self.open_volume_in(self.select(name, id)?, name)
    }

    /// Returns the settings of a volume in a backup, and the bytes that a restore writes.
    pub fn measure_volume(&self, backup: &Backup, name: &str) -> Result<(VolumeSettings, u64)> {
        self.observer.enable_cancellation()?;
        let image = self.repository.open_image(backup.id, name, &self.monitor(&*self.observer)).map_err(classify)?;
        Ok((VolumeSettings::decode(image.settings())?, data_in(&image)))
    }

    /// Like [`Self::open_volume`], for a backup that is already chosen.
    pub fn open_volume_in(&self, backup: Backup, name: &str) -> Result<VolumeBackup> {
        let observer = &*self.observer;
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
        Ok(VolumeBackup {
            backup,
            name: name.into(),
            settings,
            image,
            target: self.name.clone(),
            objects: self.objects.clone(),
            rate: self.rate,
            options: self.restore_options,
        })
    }
}

fn data_in(image: &ImageReader) -> u64 {
    image.data_ranges(0..image.size()).map(|range| range.end - range.start).sum()
}

impl VolumeBackup {
    pub fn size(&self) -> u64 {
        self.image.size()
    }

    /// The oldest backups lack it.
    fn identity(&self) -> Option<[u8; 16]> {
        u128::from_str_radix(tag(&self.backup, &identity_tag(&self.name)), 16).ok().map(u128::to_be_bytes)
    }

    /// Fails for a backup whose content is probably wrong, unless the user accepts damage.
    fn check_trusted(&self) -> Result<()> {
        anyhow::ensure!(
            self.image.doubt().is_none() || self.options.on_damage == OnDamage::Continue,
            "backup {} may have wrong data; restore an earlier one with --backup, or this one with --salvage",
            short_id(self.backup.id)
        );
        Ok(())
    }

    /// Creates the volume `name`, which appears only once it is complete. Cipher text is copied as it is.
    pub fn restore(
        &self,
        engines: Engines,
        at: &ClusterSpec,
        name: &str,
        configure: Configure,
        resumption: Resumption,
        observer: &dyn Observer,
    ) -> Result<(VolumeFile, Losses)> {
        self.check_trusted()?;
        let mut link = Link::open_gateway(at, CONNECT_TIMEOUT, &format!("restore {name}"))?.with_local(true);
        check_free(&mut link, name)?;
        let unfinished = match resumption {
            Resumption::Enabled => Unfinished::lock(&mut link, name, observer)?,
            Resumption::Disabled => None,
        };
        let prepared = self.prepare(&mut link, name, configure, unfinished.as_ref(), observer);
        let (file, reserve) =
            prepared.inspect_err(|_| unfinished.iter().for_each(|own| own.remove_if_empty(&mut link)))?;
        let complete = self.fill(engines, link, &file, reserve, observer).and_then(|(mut link, losses)| {
            if self.settings.is_damaged || !losses.0.is_empty() {
                DamageState::of(engines, &mut link, file.ino)?.require(&mut link, file.ino, true, &[])?;
            }
            // Under another name, it is a copy beside the original.
            if let Some(original) = self.identity().filter(|_| name == self.name) {
                serial_number::adopt(&mut link, file.ino, name, original, observer)?;
            }
            match &unfinished {
                Some(unfinished) => {
                    files::set_xattr(&mut link, file.ino, ORIGIN_XATTR, Some(self.backup.id.to_string().into()))?;
                    unfinished.publish(&mut link, &file)?
                }
                None => volumes::publish(&mut link, &file)?,
            }
            Ok((link, losses))
        });
        let (mut link, losses) = complete.map_err(|error| match unfinished {
            Some(_) => keep_or_discard(at, name, error, observer),
            None => error.context(format!("volume `{name}` was not created")),
        })?;
        let (volume, target, backup) = (name.into(), self.target.clone(), short_id(self.backup.id));
        link.report(VolumeEvent::Backup(BackupEvent::Restored { volume, target, backup }));
        link.close().map(|()| (file, losses))
    }

    /// Returns the file to fill, which is that of an interrupted restore if possible.
    fn prepare(
        &self,
        link: &mut Link,
        name: &str,
        configure: Configure,
        unfinished: Option<&Unfinished>,
        observer: &dyn Observer,
    ) -> Result<(VolumeFile, Reserve)> {
        // This restore may have waited for another.
        check_free(link, name)?;
        if self.settings.is_damaged || self.options.on_damage == OnDamage::Continue {
            damage::check_available(link)?;
        }
        let new = match unfinished {
            Some(unfinished) => unfinished.prepare(link, name, self.size())?,
            None => volumes::prepare(link, name, self.size())?,
        };
        if let Some(header) = self.settings.key()? {
            if !volumes::encryption::can_unlock(&header) {
                observer.warn(&format!("volume `{name}` needs encryption key `{}`, which this host lacks", header.key));
            }
            volumes::encryption::set_header(link, new.ino, &header.into_received())?;
        }
        configure(link, &new)?;
        let earlier = unfinished.map(|own| own.find_earlier(link, &new, observer)).transpose()?.flatten();
        let present = earlier.as_ref().and_then(|file| data_bytes(&link.at, file).ok()).unwrap_or(0);
        let total = data_in(&self.image);
        let (layout, bytes) = (volumes::by_inode(link, new.ino)?.layout, total.saturating_sub(present));
        if !self.options.is_one_of_several {
            let action = format!("restoring volume `{name}`");
            NewData { action, work: Work::Restore, accuracy: Accuracy::UpTo, layout, bytes }.confirm(link, observer)?;
        }
        let mut reserve = Reserve::new(link, AtReserve::of_restore(observer));
        reserve.expect(layout, bytes);
        match (&earlier, unfinished) {
            (Some(_), _) => observer.status(&format!("Continuing the interrupted restore of volume `{name}`.")),
            (None, Some(unfinished)) => unfinished.keep(link, &new)?,
            (None, None) => {}
        }
        Ok((earlier.unwrap_or(new), reserve))
    }

    fn fill(
        &self,
        engines: Engines,
        link: Link,
        file: &VolumeFile,
        mut reserve: Reserve,
        observer: &dyn Observer,
    ) -> Result<(Link, Losses)> {
        let mut storage = engines.raw_storage(link).without_failure_log();
        storage.volumes().adopt(&file.name, file.ino, file.size);
        let volume = Volume::open_in(storage, &file.name, Access::ReadWrite)?;
        let writes = Mutex::new(Pipeline::new(&volume, observer).within(Some(&mut reserve)));
        let sink = VolumeSink { volume: &volume, size: file.size, writes, observer };
        let losses = self.write_to(&sink, observer)?;
        sink.finish_writes()?;
        drop(sink);
        Ok((volume.close()?, losses))
    }

    fn write_to(&self, sink: &(impl Sink + EarlierAttempt), observer: &dyn Observer) -> Result<Losses> {
        let (_patience, monitor) = (Patience::new(&self.objects, self.options), Observed::new(observer, self.rate));
        self.image
            .restore_with(sink, Some(sink), self.options.on_damage, &monitor)
            .map(Losses)
            .map_err(classify_restore)
    }

    /// Creates a raw, sparse image with the plain text. It appears only once it is complete.
    pub fn restore_to_file(&self, path: &Path, observer: &dyn Observer) -> Result<Losses> {
        self.check_trusted()?;
        let cipher = self.cipher()?;
        let file = PartialFile::open(path, self.size()).map_err(classify)?;
        let result = match &cipher {
            Some(cipher) => self.write_to(&Decrypting { cipher, file: &file }, observer),
            None => self.write_to(&file, observer),
        };
        result.and_then(|losses| file.publish().map(|()| losses).map_err(classify)).inspect_err(|error| {
            if is_worth_resuming(error, observer) || file.remove().is_err() {
                let temporary = PartialFile::temporary_path(path);
                observer
                    .note(&format!("repeat the command to continue the restore, or remove `{}`", temporary.display()));
            }
        })
    }

    /// Returns `None` for a plain volume.
    pub(crate) fn cipher(&self) -> Result<Option<Cipher>> {
        let Some(header) = self.settings.key()? else { return Ok(None) };
        let key = keyring().load(header.key).and_then(|secret| header.unlock(&secret));
        Ok(Some(key.with_context(|| format!("cannot decrypt volume `{}`", self.name))?.cipher()))
    }
}

fn check_free(link: &mut Link, name: &str) -> Result<()> {
    ensure_as!(
        Exists,
        volumes::peek(link, name)?.is_none(),
        "volume `{name}` already exists; restore under another name with --as, or rename the volume first"
    );
    Ok(())
}

/// Discarding uses a session of its own, because that of the restore has ended.
fn keep_or_discard(at: &ClusterSpec, name: &str, error: anyhow::Error, observer: &dyn Observer) -> anyhow::Error {
    if is_worth_resuming(&error, observer) || discard_restore(at, name).is_err() {
        observer.note(&format!(
            "repeat the restore to continue it, or free its space with `pstorage backup restore {name} --discard`"
        ));
    }
    error.context(format!("volume `{name}` was not created"))
}

struct VolumeSink<'a> {
    volume: &'a Volume,
    size: u64,
    writes: Mutex<Pipeline<'a>>,
    observer: &'a dyn Observer,
}

impl VolumeSink<'_> {
    fn finish_writes(&self) -> Result<()> {
        let mut writes = self.writes.lock().unwrap_or_else(PoisonError::into_inner);
        while writes.pop()?.is_some() {}
        Ok(())
    }
}

impl Sink for VolumeSink<'_> {
    fn write_at(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        let request = Request::Write { offset, data: Bytes::copy_from_slice(data), fua: false };
        self.writes.lock().unwrap_or_else(PoisonError::into_inner).push(request).map(drop).map_err(to_io)
    }

    fn drain(&self) -> io::Result<()> {
        self.finish_writes().map_err(to_io)
    }
}

impl EarlierAttempt for VolumeSink<'_> {
    fn allocated(&self, visit: &mut dyn FnMut(Range<u64>)) -> io::Result<()> {
        let (reads, mut position) = (Pipeline::new(self.volume, self.observer), 0);
        while position < self.size {
            for extent in reads.extents(position..self.size).map_err(to_io)? {
                position = extent.offset + extent.length;
                if extent.allocated {
                    visit(extent.offset..position);
                }
            }
        }
        Ok(())
    }

    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
        let request = Request::Read { offset, length: buffer.len() as u32 };
        let Reply::Data(data) = Pipeline::new(self.volume, self.observer).run(request).map_err(to_io)? else {
            return Err(io::Error::other("unexpected reply from the cluster: expected data"));
        };
        buffer.copy_from_slice(&data);
        Ok(())
    }
}

struct Decrypting<'a> {
    cipher: &'a Cipher,
    file: &'a PartialFile,
}

impl Sink for Decrypting<'_> {
    fn write_at(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        let mut plain = data.to_vec();
        decrypt_sectors(self.cipher, offset, &mut plain);
        self.file.write_at(offset, &plain)
    }
}

impl EarlierAttempt for Decrypting<'_> {
    fn allocated(&self, visit: &mut dyn FnMut(Range<u64>)) -> io::Result<()> {
        self.file.allocated(visit)
    }

    /// It takes a sector of zeros for a hole. If the guest has written those zeros, their blob is merely downloaded again.
    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
        self.file.read_at(offset, buffer)?;
        let sectors =
            (offset..).step_by(SECTOR as usize).zip(buffer.as_chunks_mut::<{ SECTOR as usize }>().0.iter_mut());
        for (offset, sector) in sectors.filter(|(_, sector)| sector.iter().any(|byte| *byte != 0)) {
            self.cipher.encrypt(offset, sector);
        }
        Ok(())
    }
}

/// `offset` is the start of a sector. A partial sector at the end of a volume is not part of its encrypted content.
pub(crate) fn decrypt_sectors(cipher: &Cipher, offset: u64, data: &mut [u8]) {
    let whole = data.len() - data.len() % SECTOR as usize;
    cipher.decrypt(offset, &mut data[..whole]);
}
