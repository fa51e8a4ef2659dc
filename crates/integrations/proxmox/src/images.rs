//! Creates, changes and deletes disks. Proxmox VE may have left a disk active before any of these operations, and repeats one
//! that was interrupted.

use crate::activation::Activation;
use crate::disk::{Disk, TEMPLATE_SNAPSHOT};
use crate::guests::Guests;
use crate::{device, record};
use anyhow::{Context, Result};
use blockdev::State;
use csnap_engine::ENGINES;
use manage::snapshots::Engine;
use manage::volumes::{ExportOptions, Format, ImportOptions, NewSize, Settings};
use manage::{Cluster, ErrorKind};
use session::cluster::ClusterSpec;
use session::ensure_as;
use session::link::with_link;
use std::fs::File;
use std::io::{self, Read, Write};
use std::os::fd::AsFd;
use std::path::Path;
use std::time::{Duration, Instant};

/// Long enough for another node's monitor to remove a device that was left behind.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(20);
const GROWTH_TIMEOUT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

pub struct Images<'a> {
    pub at: &'a ClusterSpec,
    pub cluster: Cluster,
    pub observer: &'a dyn manage::Observer,
    pub guests: &'a Guests,
}

fn retry_while_in_use<T>(operation: impl Fn() -> manage::Result<T>) -> manage::Result<T> {
    let started = Instant::now();
    loop {
        match operation() {
            Err(e) if e.kind() == ErrorKind::InUse && started.elapsed() < RELEASE_TIMEOUT => {}
            result => return result,
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}

fn ignore_missing<T>(result: manage::Result<T>) -> Result<()> {
    match result {
        Err(e) if e.kind() != ErrorKind::NotFound => Err(e.into()),
        _ => Ok(()),
    }
}

fn ensure_not_template(disk: &Disk, action: &str) -> Result<()> {
    ensure_as!(
        InvalidInput,
        !disk.name.is_template(),
        "cannot {action} `{}`: it is a template; clone it first",
        disk.id()
    );
    Ok(())
}

impl Images<'_> {
    /// Removes the devices of the disk and its snapshots. Nothing on this node activates the disk until the result is dropped.
    fn vacate<'a>(&'a self, disk: &'a Disk) -> Result<Activation<'a>> {
        let (activation, cluster) = (Activation::lock(self.at, disk)?, self.at.name()?);
        activation.vacate(self.guests)?;
        for record in record::list().iter().filter(|record| record.cluster == cluster) {
            if record.disk.snapshot.as_ref().is_some_and(|snapshot| disk.at(snapshot) == record.disk) {
                Activation::lock(self.at, &record.disk)?.vacate(self.guests)?;
            }
        }
        Ok(activation)
    }

    pub fn create(&self, disk: &Disk, size: u64, settings: &Settings) -> Result<()> {
        Ok(self.cluster.volumes().create(&disk.volume(), size, settings).map(drop)?)
    }

    pub fn delete(&self, disk: &Disk) -> Result<()> {
        let (_vacant, name) = (self.vacate(disk)?, disk.volume());
        ignore_missing(retry_while_in_use(|| match disk.snapshot {
            Some(_) => self.cluster.snapshots().delete(&name).map(drop),
            None => self.cluster.volumes().delete_with_snapshots(&name).map(drop),
        }))?;
        device::remove_log(self.at.name()?, &name);
        Ok(())
    }

    /// Returns once this node's device has the new size, because QEMU and `resize2fs` read that next.
    pub fn resize(&self, disk: &Disk, size: u64) -> Result<u64> {
        ensure_not_template(disk, "resize")?;
        let (cluster, name) = (self.at.name()?, disk.volume());
        let old = self.cluster.volumes().state(&name)?.map_or(0, |volume| volume.size);
        ensure_as!(
            InvalidInput,
            size >= old,
            "cannot shrink `{}`, which has {old} bytes; give a larger size",
            disk.id()
        );
        let size = self.cluster.volumes().resize(&name, NewSize::Absolute(size), false)?.volume.size;
        let started = Instant::now();
        while device::find(cluster, &name)?.is_some_and(|m| m.state != State::Lost && m.size < Some(size)) {
            ensure_as!(
                TimedOut,
                started.elapsed() < GROWTH_TIMEOUT,
                "volume `{name}` has grown, but its device has not; stop and start the guest, and run `qm rescan` or `pct rescan`"
            );
            std::thread::sleep(POLL_INTERVAL);
        }
        Ok(size)
    }

    pub fn snapshot(&self, disk: &Disk, name: &str) -> Result<()> {
        device::write_back(self.at.name()?, &disk.volume())?;
        Ok(self.cluster.snapshots().with_engine(Some(Engine::Native)).take(&[&disk.at(name).volume()]).map(drop)?)
    }

    pub fn rollback(&self, disk: &Disk, snapshot: &str) -> Result<()> {
        ensure_not_template(disk, "roll back")?;
        let _vacant = self.vacate(disk)?;
        Ok(retry_while_in_use(|| self.cluster.snapshots().rollback(&disk.at(snapshot).volume())).map(drop)?)
    }

    /// A disk becomes a template by getting the name of one.
    pub fn rename(&self, disk: &Disk, new: &Disk) -> Result<()> {
        let (_vacant, volumes) = (self.vacate(disk)?, self.cluster.volumes());
        if new.name.is_template() && !disk.name.is_template() {
            if volumes.state(&disk.volume())?.is_none() && volumes.state(&new.volume())?.is_some() {
                return Ok(());
            }
            // The guest may have run since an earlier attempt.
            ignore_missing(self.cluster.snapshots().delete(&disk.at(TEMPLATE_SNAPSHOT).volume()))?;
            self.snapshot(disk, TEMPLATE_SNAPSHOT)?;
        }
        retry_while_in_use(|| volumes.rename(&disk.volume(), &new.volume()))?;
        device::remove_log(self.at.name()?, &disk.volume());
        Ok(())
    }

    pub fn create_clone(&self, source: &Disk, new: &Disk, settings: &Settings) -> Result<()> {
        ensure_as!(
            InvalidInput,
            source.is_read_only(),
            "`{}` is not a template, so a linked clone needs a snapshot",
            source.id()
        );
        let base = source.at(source.snapshot.as_deref().unwrap_or(TEMPLATE_SNAPSHOT));
        // A linked clone shares the blocks of its source, so it cannot be encrypted unless they are.
        let is_plain = |link: &mut _| {
            let file = volume_admin::volumes::get(link, &Disk { snapshot: None, ..source.clone() }.volume())?;
            anyhow::Ok(volume_admin::volumes::encryption::header(link, file.ino)?.is_none())
        };
        let stays_plain = settings.encryption_key.is_some() && with_link(self.at, is_plain)?;
        let settings = Settings { encryption_key: settings.encryption_key.filter(|_| !stays_plain), ..*settings };
        self.cluster.snapshots().create_clone(&base.volume(), &new.volume(), &settings)?;
        if stays_plain {
            self.observer.warn(&format!(
                "`{}` is not encrypted, because it is a linked clone of the unencrypted `{}`; a full clone would be",
                new.id(),
                source.id()
            ));
        }
        Ok(())
    }

    /// Writes the format `raw+size` to standard output: the size as 8 bytes in little-endian order, and the content.
    pub fn export(&self, disk: &Disk) -> Result<()> {
        let name = disk.volume();
        device::write_back(self.at.name()?, &name)?;
        let size = with_link(self.at, |link| volume_admin::snapshots::devices::get_device(ENGINES, link, &name))?.size;
        let open = || {
            terminal::output::mark_used();
            let mut stream = File::from(io::stdout().as_fd().try_clone_to_owned()?);
            stream.write_all(&size.to_le_bytes())?;
            Ok(stream)
        };
        let options = ExportOptions { format: Some(Format::Raw), open_stream: Some(&open) };
        let exported = self.cluster.volumes().export(&name, Path::new("-"), &options)?;
        ensure_as!(
            Busy,
            exported.volume.size == size,
            "volume `{name}` was resized during its export; export it again"
        );
        Ok(())
    }

    /// Creates a disk from `raw+size` on standard input.
    pub fn import(&self, disk: &Disk, settings: &Settings) -> Result<()> {
        // The buffer of `io::stdin` would swallow the start of the content.
        let (mut header, name) = ([0; 8], disk.volume());
        let mut stream = File::from(io::stdin().as_fd().try_clone_to_owned()?);
        stream.read_exact(&mut header).context("cannot read the size at the start of the stream")?;
        let size = u64::from_le_bytes(header);
        // Unlike the import, this fails if the name is taken.
        self.create(disk, size, settings)?;
        let fill = || {
            let options = ImportOptions { format: Some(Format::Raw), ..ImportOptions::default() };
            let found = self.cluster.volumes().import(&name, Path::new("-"), &options, settings)?.image_size;
            ensure_as!(
                InvalidInput,
                found == size,
                "the stream has {found} bytes instead of {size}; export the disk again"
            );
            if disk.name.is_template() { self.snapshot(disk, TEMPLATE_SNAPSHOT) } else { Ok(()) }
        };
        let for_good = manage::volumes::DeleteOptions { with_snapshots: true, purge: true, ..Default::default() };
        fill().inspect_err(|_| drop(self.cluster.volumes().delete_with(&name, for_good)))
    }
}
