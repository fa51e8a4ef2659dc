//! Lists the native snapshots of a volume with their space and their clones.

use super::operations::describe;
use crate::snapshots::listing::{CloneBase, Listing, NativeSpace, SnapshotInfo, UNLIMITED};
use crate::snapshots::native;
use crate::volumes::all_volumes;
use anyhow::Result;
use session::leader::Leader;
use session::link::Link;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};
use types::InodeId;
use types::snapshots::FullPolicy;
use wire::file_snapshots::{self, Listed};
use wire::versions::SnapshotUsage;

/// How long the chunk servers may take to measure the snapshots.
const USAGE_TIMEOUT: Duration = Duration::from_secs(5);

fn measure(link: &mut Link, ino: InodeId, listing: &file_snapshots::Listing) -> Option<Vec<SnapshotUsage>> {
    link.set_deadline(Some(Instant::now() + USAGE_TIMEOUT));
    let usage = native::usage(link, ino, listing);
    link.set_deadline(None);
    usage.ok()
}

fn summarize(listing: &file_snapshots::Listing, usage: Option<&[SnapshotUsage]>) -> NativeSpace {
    NativeSpace {
        used: usage.map(|all| all.iter().map(|usage| usage.overwritten).sum()),
        size_limit: listing.settings.size_limit.unwrap_or(UNLIMITED),
        when_full: match listing.settings.when_full {
            file_snapshots::FullPolicy::FailWrites => FullPolicy::FailWrites,
            file_snapshots::FullPolicy::DropSnapshot => FullPolicy::DropSnapshot,
        },
        is_full: listing.is_full,
        is_reclaiming: listing.is_trimming,
    }
}

pub fn space(link: &mut Link, ino: InodeId) -> Result<NativeSpace> {
    let listing = native::list(link, ino)?;
    Ok(summarize(&listing, measure(link, ino, &listing).as_deref()))
}

/// Returns the names of the clones of each snapshot. A clone that is not a volume is named by its inode.
fn clone_names(link: &mut Link, ino: InodeId) -> Result<BTreeMap<u32, Vec<String>>> {
    let (clones, mut names) = (native::clones(link, ino)?, BTreeMap::<u32, Vec<String>>::new());
    let volumes = if clones.is_empty() { Vec::new() } else { all_volumes(&mut Leader::open(&link.at)?)? };
    let volumes = BTreeMap::from_iter(volumes.into_iter().map(|volume| (volume.ino, volume.name)));
    let are_all_known = clones.iter().all(|(_, clone)| volumes.contains_key(clone));
    let deleted = if are_all_known { BTreeMap::new() } else { Leader::open(&link.at)?.deleted_volume_names()? };
    for (id, clone) in clones {
        let name = match (volumes.get(&clone), deleted.get(&clone)) {
            (Some(name), _) => String::from_utf8_lossy(name).into(),
            (None, Some(name)) => format!("{name} (deleted)"),
            (None, None) => format!("inode {clone}"),
        };
        names.entry(id).or_default().push(name);
    }
    names.values_mut().for_each(|names| names.sort());
    Ok(names)
}

pub fn list(link: &mut Link, ino: InodeId) -> Result<Listing> {
    let listing = native::list(link, ino)?;
    let mut clones = clone_names(link, ino)?;
    let usage = measure(link, ino, &listing);
    let native_space = Some(summarize(&listing, usage.as_deref()));
    let all = listing.snapshots.into_iter().enumerate().map(|(index, Listed { snapshot, is_open, has_clones })| {
        let usage = usage.as_ref().and_then(|all| all.get(index));
        SnapshotInfo {
            used: usage.map(|usage| usage.overwritten),
            frees: if has_clones { Some(0) } else { usage.map(|usage| usage.exclusive) },
            is_open,
            is_damaged: snapshot.is_damaged,
            clones: clones.remove(&snapshot.id).unwrap_or_default(),
            snapshot: describe(snapshot),
        }
    });
    let (retained, snapshots) = all.partition(|info| info.snapshot.is_deleted);
    let schedules = native::schedules_of(&listing.settings);
    let retention = if schedules.is_empty() { BTreeMap::new() } else { native::retention(link, ino)? };
    Ok(Listing { snapshots, retained, schedules, retention, native_space })
}

/// Describes the snapshot from which a native clone reads.
pub(super) fn base_of(link: &mut Link, base: file_snapshots::SnapshotId) -> Result<Option<CloneBase>> {
    let snapshots = match native::list(link, base.ino) {
        Err(e) if session::error::ErrorKind::of(&e) == session::error::ErrorKind::PermissionDenied => {
            return Ok(Some(CloneBase::OutOfScope));
        }
        listing => listing?.snapshots,
    };
    let Some(found) = snapshots.into_iter().find(|old| old.snapshot.id == base.id) else { return Ok(None) };
    let mut leader = Leader::open(&link.at)?;
    let volume = crate::volumes::volume_name(&mut leader, base.ino)?;
    if volume.is_none()
        && let Some(volume) = leader.deleted_volume_names()?.get(&base.ino)
    {
        return Ok(Some(CloneBase::Snapshot { name: format!("{volume}@{}", found.snapshot.name), is_deleted: true }));
    }
    let name = format!("{}@{}", volume.unwrap_or(format!("inode {}", base.ino)), found.snapshot.name);
    Ok(Some(CloneBase::Snapshot { name, is_deleted: found.snapshot.is_deleted }))
}
