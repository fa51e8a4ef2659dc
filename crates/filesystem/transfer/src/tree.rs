//! Makes a directory equal to a snapshot, for a clone or a rollback.
//!
//! One pass [removes](prune) what differs from the snapshot, and another [creates](fill) what is missing then. Neither keeps a
//! record of its progress, so an interrupted run is simply repeated. Removing comes first so that the work fits a quota.

mod fill;
mod prune;

use crate::path;
use anyhow::{Context, Result, bail};
use client::{ClientAnswer, ClientOp, LockAction, LockCall};
use session::ensure_as;
use session::link::Link;
use session::observer::Observer;
use types::InodeId;
use wire::LeaseKind;
use wire::directory_snapshots::SnapshotInode;
use wire::file_snapshots::{Change, SnapshotId};
use wire::locks::{LockFamily, LockKind, LockResult};
use wire::names::{MetaOp, MetaOutcome};

/// A file of at least this size shares its data with the snapshot. A smaller one is copied, which is as quick and leaves the
/// cluster fewer clones to track.
pub const SHARED_SIZE_MIN: u64 = 1 << 20;
/// The most entries whose queries are in flight together.
const BATCH: usize = 256;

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
    let (listing, _) = path::attr(link.meta(MetaOp::Parent { ino: source })??)?;
    let Some(SnapshotInode::Listing { directory, .. }) = SnapshotInode::of(listing.ino) else {
        bail!("inode {source} is not the root of a snapshot");
    };
    let (top, _) = path::attr(link.meta(MetaOp::Getattr { ino: source })??)?;
    let start = SnapshotId { ino: directory, id: top.generation }.reader_byte();
    let lock = |wish| LockCall {
        ino: directory,
        family: LockFamily::Bytes,
        key: 0,
        pid: std::process::id(),
        start,
        end: start + 1,
        wish,
    };
    // No directory can have a base, so this changes nothing. A key that may only write would remove files that it cannot restore.
    let probe = Change::SetBase { ino: target, base: SnapshotId { ino: directory, id: top.generation } };
    link.meta(MetaOp::ChangeSnapshots(Box::new(probe)))?.context("cannot create clones of files")?;
    let locked = link.run(ClientOp::Lock(lock(LockAction::Set { kind: LockKind::Read, wait: false })))??;
    let is_held = matches!(locked, ClientAnswer::Meta(MetaOutcome::Lock(LockResult::Held)));
    ensure_as!(Busy, is_held, "another program has locked the snapshot; try again");
    let mut summary = TreeSummary::default();
    let done = prune::run(link, source, target, &mut summary, observer)
        .and_then(|()| fill::run(link, top, target, &mut summary, observer));
    // The lock also ends with the session.
    _ = link.run(ClientOp::Lock(lock(LockAction::Clear)));
    done.map(|()| summary)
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

fn list(link: &mut Link, directory: InodeId, shown: &str) -> Result<Vec<wire::names::DirEntry>> {
    path::list(link, directory).with_context(|| format!("cannot list `{shown}`"))
}
