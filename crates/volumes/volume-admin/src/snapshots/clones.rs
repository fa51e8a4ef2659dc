//! Makes writable clones of snapshots, and makes clones independent of them.

use super::damage::{self, DamageState};
use super::history::History;
use crate::copy::Configure;
use crate::volumes::space::check_flatten;
use crate::volumes::{self, VolumeFile, encryption};
use crate::{Engines, snapshots};
use anyhow::{Context, Result, ensure};
use block::Access;
use session::cluster::ClusterSpec;
use session::error::{ErrorKind, OrError};
use session::link::{CONNECT_TIMEOUT, Link, with_link};
use session::observer::Observer;
use volume_stack::{StoreOption, Volume};
use wire::file_snapshots::DAMAGE_LEVEL;
use wire::volume::SnapshotEvent;

pub fn clone(
    engines: Engines,
    link: &mut Link,
    base: &str,
    name: &str,
    configure: Configure,
    observer: &dyn Observer,
) -> Result<VolumeFile> {
    let (history, snapshot) = snapshots::get_for_change(engines, link, base)?;
    let History { file: origin, mut catalog, .. } = history;
    let file = volumes::prepare(link, name, snapshot.size)?;
    // A clone reads its base's cipher text, so it has the same key.
    if let Some(header) = encryption::header(link, origin.ino)? {
        encryption::set_header(link, file.ino, &header)?;
    }
    configure(link, &file)?;
    catalog.add_clone(link, &snapshot, base, file.ino)?;
    volumes::publish(link, &file)?;
    snapshots::report(link, &origin.name, SnapshotEvent::Cloned { name: snapshot.name, clone: file.name.clone() });
    damage::warn_if_damaged(engines, link, name, observer);
    Ok(file)
}

pub fn flatten(engines: Engines, at: &ClusterSpec, name: &str, observer: &dyn Observer) -> Result<VolumeFile> {
    let mut link = Link::open_gateway(at, CONNECT_TIMEOUT, &format!("flatten {name}"))?;
    let file = volumes::get(&mut link, name)?;
    snapshots::mirrored::check_not_copy(&mut link, &file, "flatten")?;
    let base = engines
        .base(&mut link, file.ino)?
        .or_error(ErrorKind::InvalidInput, || format!("volume `{name}` is not a clone"))?;
    let size = base.inherited_size(&file);
    let was_damaged = DamageState::of(engines, &mut link, file.ino)?.has_damaged_base();
    volumes::attachment::allow_maintenance(&mut link, file.ino)?;
    let device = volumes::replacement::identity(&mut link, file.ino)?;
    let mut storage = engines.raw_storage(link).for_maintenance();
    storage.set_store_option(StoreOption::CopyOnRead);
    let volume = Volume::open_in(storage, name, Access::ReadWrite)?;
    observer.enable_cancellation()?;
    ensure!(volume.info().id == device, "volume `{name}` was replaced in the meantime");
    with_link(at, |link| check_flatten(link, &file, &volume, size, observer))
        .with_context(|| format!("cannot flatten volume `{name}`"))?;
    base.copy_into(&volume, size, observer)
        .with_context(|| format!("cannot flatten volume `{name}`, which is intact and still a clone"))?;
    let mut link = volume.close()?;
    base.remove(&mut link, &file)?;
    snapshots::report(&mut link, name, SnapshotEvent::Flattened);
    if was_damaged && !DamageState::of(engines, &mut link, file.ino)?.is_damaged() {
        let what = damage::describe(name);
        observer.warn(&format!("volume {what}. Below feature level {DAMAGE_LEVEL}, the cluster cannot record that"));
    }
    damage::warn_if_damaged(engines, &mut link, name, observer);
    link.close().map(|()| file)
}

/// Takes the change lock of a clone that is being flattened. Fails if its name has got another file.
pub fn lock_unreplaced(link: &mut Link, clone: &VolumeFile) -> Result<()> {
    let name = &clone.name;
    ensure!(volumes::get_for_change(link, name)?.ino == clone.ino, "volume `{name}` was replaced in the meantime");
    Ok(())
}
