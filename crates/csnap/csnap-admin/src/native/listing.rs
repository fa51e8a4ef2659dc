//! Lists the native snapshots of a volume with their space and their clones.

use super::describe;
use crate::catalog::{Listing, SnapshotInfo, all_volumes};
use anyhow::Result;
use connect::leader::Leader;
use connect::link::Link;
use connect::snapshots::manage::UNLIMITED;
use connect::snapshots::native;
use csnap_store::{FullPolicy, Schedule};
use std::collections::BTreeMap;
use std::fmt;
use std::time::{Duration, Instant};
use types::InodeId;
use wire::file_snapshots::{self, Listed};
use wire::versions::SnapshotUsage;

/// How long the chunk servers may take to measure the snapshots.
const USAGE_TIMEOUT: Duration = Duration::from_secs(5);

/// The space that the native snapshots of a volume take in one replica, and may take.
#[derive(Clone, Copy, Debug)]
pub struct NativeSpace {
    /// `None` if some chunks have no server that answers.
    pub used: Option<u64>,
    pub size_limit: u64,
    pub when_full: FullPolicy,
    /// Writes that need a copy fail.
    pub is_full: bool,
    /// The space of deleted snapshots has not been freed everywhere yet.
    pub is_reclaiming: bool,
}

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

pub(crate) fn space(link: &mut Link, ino: InodeId) -> Result<NativeSpace> {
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

pub(crate) fn list(link: &mut Link, ino: InodeId) -> Result<Listing> {
    let (listing, mut clones) = (native::list(link, ino)?, clone_names(link, ino)?);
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
    let schedules =
        listing.settings.schedules.iter().map(|s| Schedule { interval: s.interval, keep: s.keep }).collect();
    Ok(Listing { snapshots, retained, schedules, native_space })
}

/// The snapshot from which a clone reads. Its text is the value of the JSON key `clone_of`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum CloneBase {
    /// `name` has the form `VOLUME@NAME`.
    Snapshot {
        name: String,
        is_deleted: bool,
    },
    OutOfScope,
    /// The snapshot's csnap store does not answer.
    Unknown,
}

impl fmt::Display for CloneBase {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            CloneBase::Snapshot { name, is_deleted: false } => f.write_str(name),
            CloneBase::Snapshot { name, is_deleted: true } => write!(f, "{name} (deleted)"),
            CloneBase::OutOfScope => f.write_str("a volume outside this key's scope"),
            CloneBase::Unknown => f.write_str("unknown"),
        }
    }
}

/// Returns the snapshot from which a native clone reads.
pub fn base_of(link: &mut Link, ino: InodeId) -> Result<Option<CloneBase>> {
    let Some(base) = native::list(link, ino)?.base.map(|base| base.snapshot) else { return Ok(None) };
    let snapshots = match native::list(link, base.ino) {
        Err(e) if connect::error::ErrorKind::of(&e) == connect::error::ErrorKind::PermissionDenied => {
            return Ok(Some(CloneBase::OutOfScope));
        }
        listing => listing?.snapshots,
    };
    let Some(found) = snapshots.into_iter().find(|old| old.snapshot.id == base.id) else { return Ok(None) };
    let mut leader = Leader::open(&link.at)?;
    let volume = connect::snapshots::registry::volume_name(&mut leader, base.ino)?;
    if volume.is_none()
        && let Some(volume) = leader.deleted_volume_names()?.get(&base.ino)
    {
        return Ok(Some(CloneBase::Snapshot { name: format!("{volume}@{}", found.snapshot.name), is_deleted: true }));
    }
    let name = format!("{}@{}", volume.unwrap_or(format!("inode {}", base.ino)), found.snapshot.name);
    Ok(Some(CloneBase::Snapshot { name, is_deleted: found.snapshot.is_deleted }))
}
