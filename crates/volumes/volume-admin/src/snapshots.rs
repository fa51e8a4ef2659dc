//! Takes, lists and deletes the snapshots of volumes, with either engine.

mod admission;
pub mod clones;
pub mod damage;
pub mod devices;
pub mod diff;
pub mod engine;
pub mod history;
pub mod interval;
pub mod listing;
pub mod mirrored;
pub mod names;
pub mod native;
mod overwrite;
pub mod receive;
pub mod rollback;
pub mod schedules;
pub mod send;
mod undo_receive;

use crate::volumes::rewrite::{self, Rewrite};
use crate::volumes::{self, VolumeFile};
use crate::{Engines, Identity};
use anyhow::{Context, Result, ensure};
use damage::DamageState;
use engine::{Engine, Taken};
use history::History;
use listing::Listing;
use session::ensure_as;
use session::error::HasSnapshots;
use session::link::Link;
use types::snapshots::Snapshot;
use wire::file_snapshots::NewSnapshot;
use wire::volume::{SnapshotEvent, VolumeEvent};

/// Fails if the volume or snapshot with this name has another use, such as being a LUN.
pub type CheckUnused<'a> = &'a dyn Fn(&mut Link, &str) -> Result<()>;

/// The snapshots of a volume, and what else concerns its content.
#[derive(Clone, Debug)]
pub struct VolumeSnapshots {
    /// `None` if the volume has no snapshots, base, schedules or settings.
    pub engine: Option<Engine>,
    pub listing: Listing,
    pub is_clone: bool,
    /// Why the volume cannot be attached, and how to go on.
    pub incomplete: Option<String>,
    /// Why the current content is damaged, and how to go on.
    pub damage: Option<String>,
    /// The offset at which an interrupted stream continues.
    pub resume: Option<u64>,
}

/// Records an event about the snapshots of a volume. Those of backups and mirrors come and go too often for the event log.
pub fn report(link: &mut Link, volume: &str, event: SnapshotEvent) {
    if !matches!(&event, SnapshotEvent::Taken(name) | SnapshotEvent::Deleted(name) if names::is_internal(name)) {
        link.report(VolumeEvent::Snapshot { volume: volume.into(), event });
    }
}

/// Takes the snapshots `VOLUME@NAME` at one instant, and returns each with the name of its volume.
pub fn take(
    engines: Engines,
    link: &mut Link,
    wanted: &[&str],
    engine: Option<Engine>,
) -> Result<Vec<(String, Snapshot)>> {
    take_with_uuids(engines, link, wanted, engine, &|random| random)
}

/// Like [`take`]. `uuid` turns a random number into the UUID of a snapshot.
pub fn take_with_uuids(
    engines: Engines,
    link: &mut Link,
    wanted: &[&str],
    engine: Option<Engine>,
    uuid: &dyn Fn(u128) -> u128,
) -> Result<Vec<(String, Snapshot)>> {
    let names = names::parse_group(wanted)?;
    let files = names.keys().map(|volume| volumes::get_for_change(link, volume)).collect::<Result<Vec<_>>>()?;
    for file in &files {
        receive::finish_interrupted(engines, link, file)?;
        rewrite::check_complete(link, file)?;
    }
    let list = wanted.iter().map(|name| format!("`{name}`")).collect::<Vec<_>>().join(", ");
    let new = files.iter().zip(names.values()).map(|(file, name)| native::operations::new_snapshot(file.ino, name));
    let new = new.map(|new| new.map(|new| NewSnapshot { uuid: uuid(new.uuid), ..new }));
    let taken = take_locked(engines, link, &files, new.collect::<Result<_>>()?, engine)
        .with_context(|| format!("cannot take snapshot {list}"))?;
    Ok(files.into_iter().map(|file| file.name).zip(taken).collect())
}

/// Takes and reports one snapshot of each of these volumes, whose change locks the caller holds.
pub(crate) fn take_locked(
    engines: Engines,
    link: &mut Link,
    files: &[VolumeFile],
    new: Vec<NewSnapshot>,
    engine: Option<Engine>,
) -> Result<Vec<Snapshot>> {
    let required = Engine::required(link, files, engine)?;
    let first_choice = required.map_or_else(|| Engine::preferred(link), Ok)?;
    let mut attempt = engines.get(first_choice).take(link, files, &new)?;
    if matches!(attempt, Taken::UnknownToUser(_)) && required.is_none() {
        attempt = engines.get(Engine::Csnap).take(link, files, &new)?;
    }
    let taken = match attempt {
        Taken::Snapshots(taken) => taken,
        Taken::UnknownToUser(error) => return Err(error),
    };
    for (file, snapshot) in files.iter().zip(&taken) {
        report(link, &file.name, SnapshotEvent::Taken(snapshot.name.clone()));
    }
    Ok(taken)
}

pub fn list(engines: Engines, link: &mut Link, name: &str) -> Result<VolumeSnapshots> {
    let (ino, _) = volumes::peek(link, name)?.ok_or_else(|| volumes::not_found(name))?;
    let marks = volumes::marks(link, ino)?;
    let engine = Engine::of(link, ino)?;
    let listing = engine.map_or(Ok(Listing::default()), |engine| engines.get(engine).list(link, ino, name))?;
    let rewrite = marks.incomplete.as_deref().map(Rewrite::parse);
    Ok(VolumeSnapshots {
        engine,
        listing,
        is_clone: marks.clone.is_some() || native::list(link, ino)?.base.is_some(),
        incomplete: rewrite::explain_marks(name, &marks),
        damage: DamageState::of(engines, link, ino)?.explain(name),
        resume: if let Some(Rewrite::Receive(progress)) = rewrite { Some(progress.offset) } else { None },
    })
}

/// Returns a snapshot, and the history of its volume with the change lock.
pub fn get_for_change(engines: Engines, link: &mut Link, text: &str) -> Result<(History, Snapshot)> {
    let (volume, name) = names::parse_name(text)?;
    let file = volumes::get_for_change(link, volume)?;
    receive::finish_interrupted(engines, link, &file)?;
    let history = History::of(engines, link, &file)?;
    history.get(name).map(|snapshot| (history, snapshot))
}

pub fn delete(engines: Engines, link: &mut Link, text: &str) -> Result<Snapshot> {
    delete_expected(engines, link, text, Identity::default())
}

/// Like [`delete`], but fails if the name now refers to another snapshot.
pub fn delete_expected(engines: Engines, link: &mut Link, text: &str, expected: Identity) -> Result<Snapshot> {
    let (History { file, mut catalog, .. }, snapshot) = get_for_change(engines, link, text)?;
    expected.check_snapshot(&file, &snapshot)?;
    if wire::volume::mirrors::is_mirror_snapshot(&snapshot.name) {
        mirrored::check_not_copy(link, &file, "delete this snapshot of")?;
    }
    catalog.delete(link, &snapshot).with_context(|| format!("cannot delete snapshot `{text}`"))?;
    report(link, &file.name, SnapshotEvent::Deleted(snapshot.name.clone()));
    catalog.tidy(link, &file)?;
    Ok(snapshot)
}

/// Deletes a volume from [`volumes::get_for_change`] with its snapshots. Nothing is deleted if one of them is in use, or if
/// `check_unused` fails for its `VOLUME@NAME`.
pub fn delete_volume(engines: Engines, link: &mut Link, file: &VolumeFile, check_unused: CheckUnused) -> Result<()> {
    delete_history(engines, link, file, check_unused).and_then(|()| volumes::delete(engines, link, file))
}

/// The first step of [`delete_volume`], which deletes the snapshots and the schedules.
pub fn delete_history(engines: Engines, link: &mut Link, file: &VolumeFile, check_unused: CheckUnused) -> Result<()> {
    let name = &file.name;
    let mut catalog = engines.catalog(link, file)?;
    catalog.snapshots().iter().try_for_each(|snapshot| check_unused(link, &format!("{name}@{}", snapshot.name)))?;
    catalog.prepare_to_delete_all(link, file)?;
    for schedule in catalog.schedules() {
        schedules::set(engines, link, name, schedule.interval, None, None)?;
    }
    // An unfinished rollback or stream would keep the snapshot that it started from.
    if Rewrite::of(link, file.ino)?.is_some() {
        volumes::change_marks(link, file.ino, |marks| marks.incomplete = Some(Rewrite::Import.text()))?;
    }
    // A schedule may have taken another snapshot before it ended.
    let mut catalog = engines.catalog(link, file)?;
    for snapshot in catalog.snapshots() {
        catalog
            .delete(link, &snapshot)
            .with_context(|| format!("cannot delete snapshot `{name}@{}`", snapshot.name))?;
        report(link, name, SnapshotEvent::Deleted(snapshot.name));
    }
    Ok(())
}

/// Fails with [`HasSnapshots`] if the volume has any. `action` completes "cannot …".
pub fn check_no_snapshots(engines: Engines, link: &mut Link, file: &VolumeFile, action: &str) -> Result<()> {
    mirrored::check_not_copy(link, file, action)?;
    let catalog = engines.catalog(link, file)?;
    let name = &file.name;
    let first = if catalog.schedules().is_empty() {
        ""
    } else {
        "end its schedules with `pstorage volume schedule --remove`, and "
    };
    ensure!(
        catalog.snapshots().is_empty(),
        HasSnapshots(format!(
            "cannot {action} volume `{name}`: it has snapshots; {first}delete them first. `pstorage volume snapshots {name}` \
             lists them"
        ))
    );
    Ok(())
}

/// Fails if a volume's file cannot be changed directly, because snapshots or a base depend on it. The snapshots of backups do
/// not count; the caller removes them with [`volumes::backups::delete_bases`].
pub fn check_plain(engines: Engines, link: &mut Link, file: &VolumeFile, action: &str) -> Result<()> {
    check_replaceable(engines, link, file, action)?;
    mirrored::check_no_base(link, file, action)
}

/// Like [`check_plain`], but the snapshots of the volume's mirror do not count either.
pub(crate) fn check_replaceable(engines: Engines, link: &mut Link, file: &VolumeFile, action: &str) -> Result<()> {
    let name = &file.name;
    let marks = volumes::marks(link, file.ino)?;
    let listing = native::list(link, file.ino)?;
    ensure_as!(
        InUse,
        marks.clone.is_none() && listing.base.is_none(),
        "cannot {action} volume `{name}`: it is a clone; run `pstorage volume flatten {name}` first"
    );
    mirrored::check_not_copy(link, file, action)?;
    if !volumes::backups::has_only_internal_snapshots(link, file.ino)? {
        check_no_snapshots(engines, link, file, action)?;
    }
    ensure_as!(
        InUse,
        listing.settings.schedules.is_empty(),
        "cannot {action} volume `{name}`: it has snapshot schedules; end them with `pstorage volume schedule --remove`"
    );
    ensure_as!(
        InUse,
        marks.origin.is_none(),
        "cannot {action} volume `{name}`: it has a snapshot store; remove that with `pstorage csnap rmsnapstore {name}`"
    );
    Ok(())
}
