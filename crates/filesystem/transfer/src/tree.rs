//! Makes a directory equal to a snapshot, for a clone or a rollback.
//!
//! One pass [finds](prune) what differs from the snapshot, and another [creates](fill) or replaces it. What the snapshot lacks is
//! removed last, so a run that fails leaves no file missing. Only if a quota has no [room] for both versions does the
//! removal come first. No pass keeps a record of its progress, so an interrupted run is simply repeated. Meanwhile, no directory
//! gives more [access] than it has in both versions.

mod access;
mod fill;
mod prune;
mod room;

use crate::path;
use anyhow::{Context, Result, bail};
use client::{ClientAnswer, ClientOp, LockAction};
use prune::{Difference, Fate};
use room::Order;
use session::ensure_as;
use session::link::Link;
use session::observer::Observer;
use std::time::Duration;
use types::InodeId;
use volume_admin::volumes;
use wire::LeaseKind;
use wire::directory_snapshots::SnapshotInode;
use wire::file_snapshots::{Change, SnapshotId};
use wire::locks::LockKind;
use wire::names::{Attr, DirEntry, MetaOp, MetaOutcome};

/// A file of at least this size shares its data with the snapshot. A smaller one is copied, which is as quick and leaves the
/// cluster fewer clones to track.
pub const SHARED_SIZE_MIN: u64 = 1 << 20;
/// The most entries whose queries are in flight together.
const BATCH: usize = 256;
const LOCK_TIMEOUT: Duration = Duration::from_secs(1);

/// What has been done to the target.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct TreeSummary {
    /// The entries other than directories that were created.
    pub files: u64,
    /// The directories that were created.
    pub directories: u64,
    /// The entries that were removed or replaced. A directory counts once.
    pub removed: u64,
    pub shared_bytes: u64,
    pub copied_bytes: u64,
    /// The files whose content in the snapshot has lost data.
    pub damaged: u64,
}

/// Makes the directory `target` equal to `source`, which is the root of a snapshot. That includes the target's own mode, owner,
/// times and extended attributes, apart from the cluster's records. The snapshot cannot be deleted meanwhile.
pub fn clone(link: &mut Link, source: InodeId, target: InodeId, observer: &dyn Observer) -> Result<TreeSummary> {
    restore(link, source, target, observer, &mut false)
}

/// Like [`clone`]. `has_begun` is set before the first change.
pub(crate) fn restore(
    link: &mut Link,
    source: InodeId,
    target: InodeId,
    observer: &dyn Observer,
    has_begun: &mut bool,
) -> Result<TreeSummary> {
    let (listing, _) = path::attr(link.meta(MetaOp::Parent { ino: source })??)?;
    let Some(SnapshotInode::Listing { directory, .. }) = SnapshotInode::of(listing.ino) else {
        bail!("inode {source} is not the root of a snapshot");
    };
    let (top, _) = path::attr(link.meta(MetaOp::Getattr { ino: source })??)?;
    let start = SnapshotId { ino: directory, id: top.generation }.reader_byte();
    // No directory can have a base, so this changes nothing. A key that may only write would remove files that it cannot restore.
    let probe = Change::SetBase { ino: target, base: SnapshotId { ino: directory, id: top.generation } };
    link.meta(MetaOp::ChangeSnapshots(Box::new(probe)))?.context("cannot create clones of files")?;
    let locked = volumes::lock_as(LockKind::Read, link, directory, start..start + 1, LOCK_TIMEOUT)?;
    ensure_as!(Busy, locked.is_ok(), "another program has locked the snapshot; try again");
    let done = prune::compare(link, source, target, observer).and_then(|differences| {
        let order = room::choose_order(link, &differences, observer)?;
        *has_begun = true;
        apply(link, (top, target), &differences, order, observer)
    });
    // The lock also ends with the session.
    _ = link.run(volumes::range_operation(directory, start..start + 1, LockAction::Clear));
    done
}

fn apply(
    link: &mut Link,
    (top, target): (Attr, InodeId),
    differences: &[Difference],
    order: Order,
    observer: &dyn Observer,
) -> Result<TreeSummary> {
    let removed = differences.iter().map(|difference| difference.outdated.len() as u64).sum();
    let mut summary = TreeSummary { removed, ..TreeSummary::default() };
    prune::remove(link, differences, observer, |fate| order == Order::RemoveFirst || fate == Fate::InTheWay)?;
    let unfinished = fill::run(link, top, target, differences, &mut summary, observer)?;
    prune::remove(link, differences, observer, |fate| order == Order::RemoveLast && fate == Fate::Surplus)?;
    unfinished.finish(link).map(|()| summary)
}

fn submit(link: &mut Link, op: MetaOp) -> u64 {
    link.submit(ClientOp::Meta { op, want: LeaseKind::None })
}

fn outcome(link: &mut Link, ticket: u64) -> Result<MetaOutcome> {
    match link.wait(ticket)?? {
        ClientAnswer::Meta(outcome) => Ok(outcome),
        other => bail!("unexpected reply from the cluster: {other:?}"),
    }
}

/// Returns the path of an entry below the target, for messages.
fn child(directory: &str, name: &[u8]) -> String {
    format!("{directory}/{}", String::from_utf8_lossy(name))
}

fn list(link: &mut Link, directory: InodeId, shown: &str) -> Result<Vec<DirEntry>> {
    path::list(link, directory).with_context(|| format!("cannot list `{shown}`"))
}

/// The entries must be in the order of their names.
fn find<'a>(entries: &'a [DirEntry], name: &[u8]) -> Option<&'a DirEntry> {
    entries.binary_search_by(|other| other.name[..].cmp(name)).ok().map(|at| &entries[at])
}
