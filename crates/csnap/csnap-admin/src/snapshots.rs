//! Takes, lists, deletes and schedules the snapshots of volumes, and makes and flattens their clones.

pub mod damage;

use crate::catalog::{self, Listing};
use crate::history::History;
use crate::interval::{INTERVAL_MAX, interval_text};
use crate::native;
use crate::space::check_flatten;
use anyhow::{Context, Result, ensure};
use block::Access;
use connect::cluster::ClusterSpec;
use connect::error::{ErrorKind, OrError};
use connect::link::{CONNECT_TIMEOUT, Link, with_link};
use connect::observer::{Observer, Progress};
use connect::snapshots::admin::{StoreAdmin, unexpected};
use connect::snapshots::damage::DamageState;
use connect::snapshots::engine::Engine;
use connect::snapshots::manage::{self, Member};
use connect::snapshots::native::{create_first_replicas, error_of, list as list_native};
use connect::snapshots::rewrite::{self, Rewrite, Untouched};
use connect::snapshots::{registry, restore};
use connect::volumes::{self, VolumeFile, encryption};
use connect::{ClusterStorage, Volume};
use connect::{bail_as, ensure_as};
use csnap::protocol::{Admin, Reply};
use csnap_store::{CloneState, Schedule, Snapshot, StoreId};
use std::collections::BTreeMap;
use terminal::units;
use volume_copy::Configure;
use volume_copy::pipeline::Pipeline;
use wire::file_snapshots::{Change, DAMAGE_LEVEL, GROUP_MAX, NewSnapshot, Refusal, SnapshotId};
use wire::volume::SnapshotEvent;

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

/// Takes the snapshots `VOLUME@NAME` at one instant, and returns each with the name of its volume.
pub fn take(link: &mut Link, wanted: &[&str], engine: Option<Engine>) -> Result<Vec<(String, Snapshot)>> {
    take_with_uuids(link, wanted, engine, &|random| random)
}

/// Like [`take`]. `uuid` turns a random number into the UUID of a snapshot.
pub fn take_with_uuids(
    link: &mut Link,
    wanted: &[&str],
    engine: Option<Engine>,
    uuid: &dyn Fn(u128) -> u128,
) -> Result<Vec<(String, Snapshot)>> {
    // The order of the names is also that of the locks, so that two commands cannot wait for each other.
    let names = wanted.iter().map(|text| manage::parse_name(text)).collect::<Result<BTreeMap<_, _>>>()?;
    ensure_as!(InvalidInput, names.len() == wanted.len(), "a volume is named twice; take one snapshot of each");
    ensure_as!(InvalidInput, names.len() <= GROUP_MAX, "at most {GROUP_MAX} volumes can be named at once");
    let files = names.keys().map(|volume| volumes::get_for_change(link, volume)).collect::<Result<Vec<_>>>()?;
    files.iter().try_for_each(|file| rewrite::check_complete(link, file))?;
    let list = wanted.iter().map(|name| format!("`{name}`")).collect::<Vec<_>>().join(", ");
    let new = files.iter().zip(names.values()).map(|(file, name)| native::new_snapshot(file.ino, name));
    let new = new.map(|new| new.map(|new| NewSnapshot { uuid: uuid(new.uuid), ..new }));
    let taken = take_locked(link, &files, new.collect::<Result<_>>()?, engine)
        .with_context(|| format!("cannot take snapshot {list}"))?;
    Ok(files.into_iter().map(|file| file.name).zip(taken).collect())
}

/// Takes and reports one snapshot of each of these volumes, whose change locks the caller holds.
pub(crate) fn take_locked(
    link: &mut Link,
    files: &[VolumeFile],
    new: Vec<NewSnapshot>,
    engine: Option<Engine>,
) -> Result<Vec<Snapshot>> {
    let required = Engine::required(link, files, engine)?;
    let taken = match required.map_or_else(|| Engine::preferred(link), Ok)? {
        Engine::Csnap => take_in_stores(link, files, &new)?,
        Engine::Native => match native::change_patiently(link, &Change::Take(new.clone()))? {
            Err(Refusal::OldClient(_)) if required.is_none() => take_in_stores(link, files, &new)?,
            result => result.map_err(error_of)?,
        },
    };
    for (file, snapshot) in files.iter().zip(&taken) {
        manage::report(link, &file.name, SnapshotEvent::Taken(snapshot.name.clone()));
    }
    Ok(taken)
}

fn take_in_stores(link: &mut Link, files: &[VolumeFile], new: &[NewSnapshot]) -> Result<Vec<Snapshot>> {
    let mut admins = files.iter().map(|file| manage::ensure_store(link, file)).collect::<Result<Vec<_>>>()?;
    let mut members = Vec::new();
    for ((admin, file), new) in admins.iter_mut().zip(files).zip(new) {
        let now = manage::new_snapshot(&new.name, file.size)?;
        let snapshot = Snapshot { uuid: new.uuid, created: new.created.unwrap_or(now.created), ..now };
        members.push(Member::of_volume(admin, file, snapshot));
    }
    manage::take(link, &mut members)?;
    Ok(members.into_iter().map(|member| member.snapshot).collect())
}

pub fn list(link: &mut Link, name: &str) -> Result<VolumeSnapshots> {
    let (ino, _) = volumes::peek(link, name)?.ok_or_else(|| volumes::not_found(name))?;
    let (marks, engine) = (registry::marks(link, ino)?, Engine::of(link, ino)?);
    let listing = match engine {
        Some(Engine::Native) => native::listing::list(link, ino)?,
        Some(Engine::Csnap) => {
            let admin = volumes::get(link, name).and_then(|file| manage::store_of(link, &file))?;
            admin.map(|admin| catalog::list(link, admin)).transpose()?.unwrap_or_default()
        }
        None => Listing::default(),
    };
    let rewrite = marks.incomplete.as_deref().map(Rewrite::parse);
    Ok(VolumeSnapshots {
        engine,
        listing,
        is_clone: marks.clone.is_some() || list_native(link, ino)?.base.is_some(),
        incomplete: marks.incomplete.map(|operation| rewrite::explain(name, &operation)),
        damage: DamageState::of(link, ino)?.explain(name),
        resume: if let Some(Rewrite::Receive(progress)) = rewrite { Some(progress.offset) } else { None },
    })
}

/// Returns a snapshot, and the history of its volume with the change lock.
pub(crate) fn get_for_change(link: &mut Link, text: &str) -> Result<(History, Snapshot)> {
    let (volume, name) = manage::parse_name(text)?;
    let history = volumes::get_for_change(link, volume).and_then(|file| History::of(link, &file))?;
    history.get(name).map(|snapshot| (history, snapshot))
}

pub fn delete(link: &mut Link, text: &str) -> Result<Snapshot> {
    let (history, snapshot) = get_for_change(link, text)?;
    let file = history.file.clone();
    let store = history.delete(link, &snapshot).with_context(|| format!("cannot delete snapshot `{text}`"))?;
    manage::report(link, &file.name, SnapshotEvent::Deleted(snapshot.name.clone()));
    store.map(|mut admin| manage::tidy_store(link, &file, &mut admin)).transpose()?;
    Ok(snapshot)
}

/// Deletes a volume from [`volumes::get_for_change`] with its snapshots. Nothing is deleted if one of them is in use, or if
/// `check_unused` fails for its `VOLUME@NAME`.
pub fn delete_volume(link: &mut Link, file: &VolumeFile, check_unused: crate::stores::CheckUnused) -> Result<()> {
    delete_history(link, file, check_unused).and_then(|()| volumes::delete(link, file))
}

/// The first step of [`delete_volume`], which deletes the snapshots and the schedules.
pub fn delete_history(link: &mut Link, file: &VolumeFile, check_unused: crate::stores::CheckUnused) -> Result<()> {
    let (name, mut history) = (&file.name, History::of(link, file)?);
    history.snapshots.iter().try_for_each(|snapshot| check_unused(link, &format!("{name}@{}", snapshot.name)))?;
    let schedules = match history.store.take() {
        None => {
            volumes::lock_detached(link, file, "delete")?;
            Vec::from_iter(list_native(link, file.ino)?.settings.schedules.iter().map(|schedule| schedule.interval))
        }
        Some((admin, _)) => {
            Untouched::watch(link, file, "delete")?;
            let listing = catalog::list(link, admin)?;
            if let Some(used) = listing.snapshots.iter().find(|info| info.is_open || !info.clones.is_empty()) {
                let why = if used.clones.is_empty() { "is open; stop its readers" } else { "has clones; flatten them" };
                bail_as!(InUse, "cannot delete volume `{name}`: its snapshot `{}` {why} first", used.snapshot.name);
            }
            Vec::from_iter(listing.schedules.iter().map(|schedule| schedule.interval))
        }
    };
    schedules.into_iter().try_for_each(|interval| schedule(link, name, interval, None, None))?;
    // An unfinished rollback or stream would keep the snapshot that it started from.
    if Rewrite::of(link, file.ino)?.is_some() {
        registry::change_marks(link, file.ino, |marks| marks.incomplete = Some(Rewrite::Import.text()))?;
    }
    let History { snapshots, store, .. } = History::of(link, file)?;
    for snapshot in snapshots {
        match store {
            Some(_) => History::of(link, file)?.delete(link, &snapshot).map(drop),
            None => native::delete(link, file, &snapshot),
        }
        .with_context(|| format!("cannot delete snapshot `{name}@{}`", snapshot.name))?;
        manage::report(link, name, SnapshotEvent::Deleted(snapshot.name));
    }
    Ok(())
}

/// Sets the schedule with this interval in seconds, or without `keep` ends it.
pub fn schedule(link: &mut Link, volume: &str, interval: u64, keep: Option<u32>, engine: Option<Engine>) -> Result<()> {
    let is_valid = (1..=INTERVAL_MAX).contains(&interval) && keep.is_none_or(|keep| (1..255).contains(&keep));
    ensure_as!(
        InvalidInput,
        is_valid,
        "a schedule needs an interval from a second to a year, and keeps 1 to 254 snapshots"
    );
    let file = volumes::get_for_change(link, volume)?;
    let missing = || format!("volume `{volume}` has no schedule with that interval; see `pstorage volume snapshots`");
    let engine = match Engine::required(link, std::slice::from_ref(&file), engine)? {
        None if keep.is_some() => start_schedule(link, &file, interval)?,
        required => required.unwrap_or(Engine::Csnap),
    };
    if engine == Engine::Native {
        return match native::change_patiently(link, &Change::SetSchedule { ino: file.ino, interval, keep })? {
            Err(Refusal::NoSchedule) => Err(ErrorKind::NotFound.error(missing())),
            result => result.map(drop).map_err(error_of),
        };
    }
    let mut admin = match keep {
        None => manage::store_of(link, &file)?.or_error(ErrorKind::NotFound, missing)?,
        Some(_) => manage::ensure_store(link, &file)?,
    };
    let exists = admin.status(Some(link))?.catalog.schedules.iter().any(|schedule| schedule.interval == interval);
    ensure_as!(NotFound, exists || keep.is_some(), "{}", missing());
    admin.call(Some(link), Admin::SetSchedule(Schedule { interval, keep: keep.unwrap_or(0) }))?;
    manage::tidy_store(link, &file, &mut admin)
}

/// Returns the engine for the first schedule of a volume. Only an attempt shows whether the volume's users allow native
/// snapshots, so the schedule's first one is taken here.
fn start_schedule(link: &mut Link, file: &VolumeFile, interval: u64) -> Result<Engine> {
    let engine = Engine::preferred(link)?;
    if engine == Engine::Csnap || Rewrite::of(link, file.ino)?.is_some() {
        return Ok(engine);
    }
    let name = format!("auto-{}-{}", interval_text(interval), units::compact_utc(connect::keys::unix_time()));
    let first = NewSnapshot { schedule: Some(interval), ..native::new_snapshot(file.ino, &name)? };
    match connect::snapshots::native::try_change(link, Change::Take(vec![first]))? {
        Ok(_) => manage::report(link, &file.name, SnapshotEvent::Taken(name)),
        Err(Refusal::OldClient(_)) => return Ok(Engine::Csnap),
        // The leader tries again, and reports a failure.
        Err(_) => {}
    }
    Ok(engine)
}

pub fn clone(
    link: &mut Link,
    base: &str,
    name: &str,
    configure: Configure,
    observer: &dyn Observer,
) -> Result<VolumeFile> {
    let (history, snapshot) = get_for_change(link, base)?;
    let History { file: origin, store, .. } = history;
    let file = volumes::prepare(link, name, snapshot.size)?;
    // A clone reads its base's cipher text, so it has the same key.
    if let Some(header) = encryption::header(link, origin.ino)? {
        encryption::set_header(link, file.ino, &header)?;
    }
    configure(link, &file)?;
    if let Some((mut admin, _)) = store {
        let device = volume::device_id(link.cluster, file.ino);
        let id = match admin.call(Some(link), Admin::AddClone { base: snapshot.uuid, device })? {
            Reply::Clone(id) => id,
            other => return Err(unexpected(&other)),
        };
        restore::record_base(link, file.ino, snapshot.uuid)?;
        registry::change_marks(link, file.ino, |marks| marks.clone = Some((admin.store.0, id)))?;
    } else {
        let change = Change::SetBase { ino: file.ino, base: SnapshotId { ino: origin.ino, id: snapshot.id } };
        native::change(link, &change).with_context(|| format!("cannot clone `{base}`"))?;
        create_first_replicas(link, file.ino);
    }
    volumes::publish(link, &file)?;
    manage::report(link, &origin.name, SnapshotEvent::Cloned { name: snapshot.name, clone: file.name.clone() });
    damage::warn_if_damaged(link, name, observer);
    Ok(file)
}

pub fn flatten(at: &ClusterSpec, name: &str, observer: &dyn Observer) -> Result<VolumeFile> {
    let mut link = Link::open_gateway(at, CONNECT_TIMEOUT, &format!("flatten {name}"))?;
    let file = volumes::get(&mut link, name)?;
    let (record, base) = (registry::marks(&mut link, file.ino)?.clone, list_native(&mut link, file.ino)?.base);
    ensure_as!(InvalidInput, record.is_some() || base.is_some(), "volume `{name}` is not a clone");
    let was_damaged = DamageState::of(&mut link, file.ino)?.has_damaged_base();
    volumes::attachment::allow_maintenance(&mut link, file.ino)?;
    let device = connect::replacement::identity(&mut link, file.ino)?;
    let mut storage = ClusterStorage::raw(link).for_maintenance();
    storage.copy_on_read();
    let volume = Volume::open_in(storage, name, Access::ReadWrite)?;
    observer.enable_cancellation()?;
    ensure!(volume.info().id == device, "volume `{name}` was replaced in the meantime");
    with_link(at, |link| check_flatten(link, &file, &volume, base.map_or(file.size, |base| base.size)))
        .with_context(|| format!("cannot flatten volume `{name}`"))?;
    match base {
        Some(base) => native::flatten::copy_inherited(&volume, 0..base.size, observer),
        None => {
            let bar = Progress::start(observer, "flattening", file.size);
            Pipeline::new(&volume, observer).read_allocated(0..file.size, |offset, _| {
                bar.set_position(offset);
                Ok(())
            })
        }
    }
    .with_context(|| format!("cannot flatten volume `{name}`, which is intact and still a clone"))?;
    let mut link = volume.close()?;
    // The base's holes need no copy, because the clone's file reads as zeros there.
    let mut store =
        record.map(|(store, id)| StoreAdmin::open(at, StoreId(store)).map(|admin| (admin, id))).transpose()?;
    if let Some((admin, id)) = &mut store {
        admin.call(Some(&mut link), Admin::EndClone(*id, CloneState::Flattened))?;
    }
    ensure!(volumes::get_for_change(&mut link, name)?.ino == file.ino, "volume `{name}` was replaced in the meantime");
    if let Some((mut admin, id)) = store {
        // For a native clone, the commit that removes the base does this.
        let damage = DamageState::of(&mut link, file.ino)?;
        damage.has_damaged_base().then(|| damage.set(&mut link, file.ino, true, &[])).transpose()?;
        registry::change_marks(&mut link, file.ino, |marks| marks.clone = None)?;
        admin.call(Some(&mut link), Admin::EndClone(id, CloneState::Deleted))?;
    } else {
        native::change(&mut link, &Change::RemoveBase { ino: file.ino })?;
    }
    manage::report(&mut link, name, SnapshotEvent::Flattened);
    if was_damaged && !DamageState::of(&mut link, file.ino)?.is_damaged() {
        let what = connect::snapshots::damage::describe(name);
        observer.warn(&format!("volume {what}. Below feature level {DAMAGE_LEVEL}, the cluster cannot record that"));
    }
    damage::warn_if_damaged(&mut link, name, observer);
    link.close().map(|()| file)
}
