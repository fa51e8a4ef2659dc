//! Takes, lists, deletes and schedules the snapshots of volumes, and makes and flattens their clones.

use crate::catalog::{self, Listing};
use crate::interval::INTERVAL_MAX;
use anyhow::{Context, Result, ensure};
use block::Access;
use connect::cluster::ClusterSpec;
use connect::error::{ErrorKind, OrError};
use connect::link::{CONNECT_TIMEOUT, Link};
use connect::observer::{Observer, Progress};
use connect::snapshots::admin::{StoreAdmin, unexpected};
use connect::snapshots::manage::{self, Found, Member};
use connect::snapshots::rewrite::{self, Rewrite};
use connect::snapshots::{registry, restore};
use connect::volumes::{self, VolumeFile};
use connect::{ClusterStorage, Volume};
use connect::{bail_as, ensure_as};
use csnap::protocol::{Admin, Reply};
use csnap_store::{CloneState, Schedule, Snapshot, StoreId};
use std::collections::BTreeMap;
use volume_copy::Configure;
use volume_copy::pipeline::Pipeline;
use wire::volume::SnapshotEvent;

/// All volumes of a command are paused together, and a pause is limited.
const GROUP_MAX: usize = 64;

/// The snapshots of a volume, and what else concerns its content.
#[derive(Clone, Debug)]
pub struct VolumeSnapshots {
    pub listing: Listing,
    pub is_clone: bool,
    /// Why the volume cannot be attached, and how to go on.
    pub incomplete: Option<String>,
    /// The offset at which an interrupted stream continues.
    pub resume: Option<u64>,
}

/// Takes the snapshots `VOLUME@NAME` at one instant, and returns each with the name of its volume.
pub fn take(link: &mut Link, wanted: &[&str]) -> Result<Vec<(String, Snapshot)>> {
    // The order of the names is also that of the locks, so that two commands cannot wait for each other.
    let names = wanted.iter().map(|text| manage::parse_name(text)).collect::<Result<BTreeMap<_, _>>>()?;
    ensure_as!(InvalidInput, names.len() == wanted.len(), "a volume is named twice; take one snapshot of each");
    ensure_as!(InvalidInput, names.len() <= GROUP_MAX, "at most {GROUP_MAX} volumes can be named at once");
    let files = names.keys().map(|volume| volumes::get_for_change(link, volume)).collect::<Result<Vec<_>>>()?;
    files.iter().try_for_each(|file| rewrite::check_complete(link, file))?;
    let mut admins = files.iter().map(|file| manage::ensure_store(link, file)).collect::<Result<Vec<_>>>()?;
    let mut members = Vec::new();
    for ((admin, file), name) in admins.iter_mut().zip(&files).zip(names.values()) {
        members.push(Member::of_volume(admin, file, manage::new_snapshot(name, file.size)?));
    }
    let list = wanted.iter().map(|name| format!("`{name}`")).collect::<Vec<_>>().join(", ");
    manage::take(link, &mut members).with_context(|| format!("cannot take snapshot {list}"))?;
    let describe = |(member, file): (&Member<'_>, &VolumeFile)| {
        manage::report(link, &file.name, SnapshotEvent::Taken(member.snapshot.name.clone()));
        (file.name.clone(), member.snapshot.clone())
    };
    Ok(members.iter().zip(&files).map(describe).collect())
}

pub fn list(link: &mut Link, name: &str) -> Result<VolumeSnapshots> {
    let file = volumes::get(link, name)?;
    let (marks, admin) = (registry::marks(link, file.ino)?, manage::store_of(link, &file)?);
    let rewrite = marks.incomplete.as_deref().map(Rewrite::parse);
    Ok(VolumeSnapshots {
        listing: admin.map(|admin| catalog::list(link, admin)).transpose()?.unwrap_or_default(),
        is_clone: marks.clone.is_some(),
        incomplete: marks.incomplete.map(|operation| rewrite::explain(name, &operation)),
        resume: if let Some(Rewrite::Receive(progress)) = rewrite { Some(progress.offset) } else { None },
    })
}

/// Returns a snapshot, and its volume with the change lock.
pub(crate) fn get_for_change(link: &mut Link, text: &str) -> Result<(VolumeFile, Found)> {
    let (volume, name) = manage::parse_name(text)?;
    let file = volumes::get_for_change(link, volume)?;
    manage::find(link, &file, name).map(|found| (file, found))
}

pub fn delete(link: &mut Link, text: &str) -> Result<Snapshot> {
    let (file, mut found) = get_for_change(link, text)?;
    manage::delete(link, &mut found, true).with_context(|| format!("cannot delete snapshot `{text}`"))?;
    manage::report(link, &file.name, SnapshotEvent::Deleted(found.snapshot.name.clone()));
    manage::tidy_store(link, &file, &mut found.admin)?;
    Ok(found.snapshot)
}

/// Sets the schedule with this interval in seconds, or without `keep` ends it.
pub fn schedule(link: &mut Link, volume: &str, interval: u64, keep: Option<u32>) -> Result<()> {
    let is_valid = (1..=INTERVAL_MAX).contains(&interval) && keep.is_none_or(|keep| (1..255).contains(&keep));
    ensure_as!(
        InvalidInput,
        is_valid,
        "a schedule needs an interval from a second to a year, and keeps 1 to 254 snapshots"
    );
    let file = volumes::get_for_change(link, volume)?;
    let missing = || format!("volume `{volume}` has no schedule with that interval; see `pstorage volume snapshots`");
    let mut admin = match keep {
        None => manage::store_of(link, &file)?.or_error(ErrorKind::NotFound, missing)?,
        Some(_) => manage::ensure_store(link, &file)?,
    };
    let exists = admin.status(Some(link))?.catalog.schedules.iter().any(|schedule| schedule.interval == interval);
    ensure_as!(NotFound, exists || keep.is_some(), "{}", missing());
    admin.call(Some(link), Admin::SetSchedule(Schedule { interval, keep: keep.unwrap_or(0) }))?;
    manage::tidy_store(link, &file, &mut admin)
}

pub fn clone(link: &mut Link, base: &str, name: &str, configure: Configure) -> Result<VolumeFile> {
    let (origin, Found { mut admin, snapshot, .. }) = get_for_change(link, base)?;
    let file = volumes::prepare(link, name, snapshot.size)?;
    configure(link, &file)?;
    let device = volume::device_id(link.cluster, file.ino);
    let id = match admin.call(Some(link), Admin::AddClone { base: snapshot.uuid, device })? {
        Reply::Clone(id) => id,
        other => return Err(unexpected(&other)),
    };
    restore::record_base(link, file.ino, snapshot.uuid)?;
    registry::change_marks(link, file.ino, |marks| marks.clone = Some((admin.store.0, id)))?;
    volumes::publish(link, &file)?;
    manage::report(link, &origin.name, SnapshotEvent::Cloned { name: snapshot.name, clone: file.name.clone() });
    Ok(file)
}

pub fn flatten(at: &ClusterSpec, name: &str, observer: &dyn Observer) -> Result<VolumeFile> {
    let mut link = Link::open_gateway(at, CONNECT_TIMEOUT, &format!("flatten {name}"))?;
    let file = volumes::get(&mut link, name)?;
    let Some((store, id)) = registry::marks(&mut link, file.ino)?.clone else {
        bail_as!(InvalidInput, "volume `{name}` is not a clone")
    };
    volumes::attachment::allow_maintenance(&mut link, file.ino)?;
    let device = connect::replacement::identity(&mut link, file.ino)?;
    let mut storage = ClusterStorage::new(link).for_maintenance();
    storage.copy_on_read();
    let volume = Volume::open_in(storage, name, Access::ReadWrite)?;
    observer.enable_cancellation()?;
    ensure!(volume.info().id == device, "volume `{name}` was replaced in the meantime");
    let bar = Progress::start(observer, "flattening", file.size);
    Pipeline::new(&volume, observer)
        .read_allocated(0..file.size, |offset, _| {
            bar.set_position(offset);
            Ok(())
        })
        .with_context(|| format!("cannot flatten volume `{name}`, which is intact and still a clone"))?;
    drop(bar);
    let mut link = volume.close()?;
    // The base's holes need no copy, because the clone's file reads as zeros there.
    let mut admin = StoreAdmin::open(at, StoreId(store))?;
    admin.call(Some(&mut link), Admin::EndClone(id, CloneState::Flattened))?;
    ensure!(volumes::get_for_change(&mut link, name)?.ino == file.ino, "volume `{name}` was replaced in the meantime");
    registry::change_marks(&mut link, file.ino, |marks| marks.clone = None)?;
    admin.call(Some(&mut link), Admin::EndClone(id, CloneState::Deleted))?;
    manage::report(&mut link, name, SnapshotEvent::Flattened);
    link.close().map(|()| file)
}
