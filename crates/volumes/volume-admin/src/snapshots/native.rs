//! Calls about the native snapshots of a file. See `docs/internals/protocols/native-snapshots.md`.

mod engine;
pub(crate) mod flatten;
pub mod listing;
pub mod operations;

pub(crate) use engine::NativeEngine;

use anyhow::{Result, bail};
use client::{ClientAnswer, ClientOp, SnapshotOp};
use session::bail_as;
use session::error::ErrorKind;
use session::files::creation_error;
use session::link::Link;
use std::collections::BTreeMap;
use std::ops::Range;
use std::time::{Duration, Instant};
use types::retention::Retention;
use types::snapshots::Schedule;
use types::{BLOCK, InodeId};
use wire::file_snapshots::{
    Change, Changed, Listing, Query, Refusal, Reply, SNAPSHOT_LEVEL, Settings, Snapshot, SnapshotId,
};
use wire::names::{MetaError, MetaOp, MetaOutcome};
use wire::versions::SnapshotUsage;

/// Outlasts an election or the loss of a chunk server.
const FIRST_WRITE_TIMEOUT: Duration = Duration::from_secs(8);
/// Longer than a writer that has failed keeps its lease.
const BUSY_TIMEOUT: Duration = Duration::from_secs(60);
const RETRY_INTERVAL: Duration = Duration::from_millis(200);

/// Returns `None` if the file or snapshot does not exist, or if the leader is too old to have any.
fn query(link: &mut Link, query: Query) -> Result<Option<Reply>> {
    match link.meta(MetaOp::Snapshots(Box::new(query)))? {
        Ok(MetaOutcome::Snapshots(reply)) => Ok(Some(*reply)),
        Ok(other) => bail!("unexpected reply from the cluster: {other:?}"),
        Err(MetaError::NotFound | MetaError::LevelTooLow) => Ok(None),
        Err(e) => Err(e.into()),
    }
}

pub fn list(link: &mut Link, ino: InodeId) -> Result<Listing> {
    Ok(if let Some(Reply::List(listing)) = query(link, Query::List { ino })? { listing } else { Listing::default() })
}

fn schedules_of(settings: &Settings) -> Vec<Schedule> {
    settings.schedules.iter().map(|s| Schedule { interval: s.interval, keep: s.keep }).collect()
}

/// Returns the policies of the schedules that keep by age, by their intervals.
pub fn retention(link: &mut Link, ino: InodeId) -> Result<BTreeMap<u64, Retention>> {
    let reply = query(link, Query::Retention { ino })?;
    Ok(if let Some(Reply::Retention(all)) = reply { BTreeMap::from_iter(all) } else { BTreeMap::new() })
}

pub fn find(link: &mut Link, ino: InodeId, name: &str) -> Result<Option<Snapshot>> {
    let reply = query(link, Query::Find { ino, name: name.into() })?;
    Ok(if let Some(Reply::Find(snapshot)) = reply { Some(snapshot) } else { None })
}

/// Counts the files from whose snapshots this one reads, directly or through each other.
pub fn depth(link: &mut Link, ino: InodeId) -> Result<usize> {
    let mut next = list(link, ino)?.base;
    let mut depth = 0;
    while let Some(base) = next {
        // Unlike a listing, a map is available to a scoped key for a file that has been deleted.
        let reply = query(link, Query::Map { snapshot: base.snapshot, first: u32::MAX })?;
        next = if let Some(Reply::Map(map)) = reply { map.base } else { None };
        depth += 1;
    }
    Ok(depth)
}

/// Returns the files that read from the file's snapshots, each with the snapshot's id.
pub fn clones(link: &mut Link, ino: InodeId) -> Result<Vec<(u32, InodeId)>> {
    Ok(if let Some(Reply::Clones(clones)) = query(link, Query::Clones { ino })? { clones } else { Vec::new() })
}

pub fn try_change(link: &mut Link, change: Change) -> Result<Result<Changed, Refusal>> {
    match link.meta(MetaOp::ChangeSnapshots(Box::new(change)))? {
        Ok(MetaOutcome::SnapshotsChanged(result)) => Ok(*result),
        Ok(other) => bail!("unexpected reply from the cluster: {other:?}"),
        Err(MetaError::LevelTooLow) => bail_as!(
            Unsupported,
            "native snapshots need feature level {SNAPSHOT_LEVEL}; upgrade all servers and run `pstorage upgrade finalize`"
        ),
        Err(e) => Err(creation_error(e)),
    }
}

fn retry_while_busy(link: &mut Link, change: &Change) -> Result<Result<Changed, Refusal>> {
    let started = Instant::now();
    loop {
        match try_change(link, change.clone())? {
            Err(Refusal::Busy(_)) if started.elapsed() < BUSY_TIMEOUT => link.sleep(RETRY_INTERVAL)?,
            result => return Ok(result),
        }
    }
}

/// Waits for the recovery from a failed writer or server. Any other refusal is an error.
pub fn change(link: &mut Link, change: Change) -> Result<Changed> {
    retry_while_busy(link, &change)?.map_err(error_of)
}

/// Writes the first block of a new clone onto itself, and replaces the link's deadline.
///
/// The leader allocates that chunk with the base, but only a write creates its replicas, and a restore of the metadata takes a
/// chunk without replicas for lost. The clone works without this, so a full or unavailable cluster is no error.
pub fn create_first_replicas(link: &mut Link, ino: InodeId) {
    link.set_deadline(Some(Instant::now() + FIRST_WRITE_TIMEOUT));
    let mut rewrite = || {
        if let ClientAnswer::Data(data) = link.run(ClientOp::Read { ino, offset: 0, length: BLOCK })??
            && !data.is_empty()
        {
            // Unlike a plain write, it does no harm if it is executed after the deadline.
            link.run(ClientOp::CompareWrite { ino, offset: 0, expected: data.clone(), data })??;
            link.run(ClientOp::Flush { ino: Some(ino) })??;
        }
        anyhow::Ok(link.run(ClientOp::Close { ino })??)
    };
    if let Err(e) = rewrite() {
        tracing::warn!("until the clone's first chunk is written, a restore of the metadata reports it as lost: {e:#}");
    }
    link.set_deadline(None);
}

pub fn error_of(refusal: Refusal) -> anyhow::Error {
    let kind = match refusal {
        Refusal::NoFile | Refusal::NoSnapshot | Refusal::NoSchedule => ErrorKind::NotFound,
        Refusal::Exists => ErrorKind::Exists,
        Refusal::InUse => ErrorKind::InUse,
        Refusal::TooMany | Refusal::TooDeep | Refusal::TooManySchedules => ErrorKind::InvalidInput,
        Refusal::NotClone | Refusal::NotEmpty | Refusal::Invalid => ErrorKind::InvalidInput,
        Refusal::Reserved | Refusal::Nested(_) | Refusal::NameInUse => ErrorKind::InvalidInput,
        Refusal::Mixed | Refusal::TooManyInCluster => ErrorKind::InvalidInput,
        Refusal::OldClient(_) => ErrorKind::Unsupported,
        Refusal::Busy(_) => ErrorKind::Busy,
    };
    kind.error(refusal.to_string())
}

/// Returns the usage of each snapshot in a file's listing, in the same order.
pub fn usage(link: &mut Link, ino: InodeId, listing: &Listing) -> Result<Vec<SnapshotUsage>> {
    let live = Vec::from_iter(listing.snapshots.iter().map(|listed| listed.snapshot.id));
    if live.is_empty() {
        return Ok(Vec::new());
    }
    match link.run(ClientOp::Snapshot(SnapshotOp::Usage { ino, live }))?? {
        ClientAnswer::Usage(usage) => Ok(usage),
        other => bail!("unexpected reply from the cluster: {other:?}"),
    }
}

/// Visits in order the parts of `range` in which a snapshot may differ from the earlier one `since`. See
/// [`SnapshotOp::Changes`].
pub fn each_change(
    link: &mut Link,
    (since, snapshot): (u32, SnapshotId),
    range: Range<u64>,
    visit: impl FnMut(Range<u64>) -> Result<()>,
) -> Result<()> {
    each_extent(link, |offset, length| SnapshotOp::Changes { snapshot, since, offset, length }, range, visit)
}

/// Visits in order the parts of `range` that a file's replicas hold. See [`SnapshotOp::Replicated`].
pub fn each_replicated(
    link: &mut Link,
    ino: InodeId,
    range: Range<u64>,
    visit: impl FnMut(Range<u64>) -> Result<()>,
) -> Result<()> {
    each_extent(link, |offset, length| SnapshotOp::Replicated { ino, offset, length }, range, visit)
}

/// Locates a file's current chunks from the index `first` on. Returns `None` if the cluster is too old for that.
pub fn current_map(link: &mut Link, ino: InodeId, first: u32) -> Result<Option<wire::file_snapshots::SnapshotMap>> {
    Ok(match query(link, Query::Map { snapshot: SnapshotId::current(ino), first })? {
        Some(Reply::Map(map) | Reply::MapWithStripes(map, _)) => Some(map),
        _ => None,
    })
}

fn each_extent(
    link: &mut Link,
    op: impl Fn(u64, u64) -> SnapshotOp,
    range: Range<u64>,
    mut visit: impl FnMut(Range<u64>) -> Result<()>,
) -> Result<()> {
    let mut offset = range.start;
    while offset < range.end {
        let op = op(offset, range.end - offset);
        let ClientAnswer::Extents(extents) = link.run(ClientOp::Snapshot(op))?? else {
            bail!("unexpected reply from the cluster: expected extents");
        };
        extents
            .iter()
            .filter(|e| e.data)
            .try_for_each(|changed| visit(changed.offset..changed.offset + changed.length))?;
        offset = extents.last().map_or(range.end, |last| last.offset + last.length);
    }
    Ok(())
}
