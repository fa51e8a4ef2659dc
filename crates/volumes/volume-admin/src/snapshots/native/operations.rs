//! The operations on volumes whose snapshots are native. The caller holds the change lock of every volume that it changes.

use crate::snapshots::native::{self, RETRY_INTERVAL};
use crate::volumes::rewrite::Rewrite;
use crate::volumes::{self, RELEASE_TIMEOUT};
use anyhow::Result;
use session::ensure_as;
use session::link::Link;
use std::time::{Duration, Instant};
use types::InodeId;
use types::snapshots::{FullPolicy, Snapshot};
use wire::file_snapshots::{self, Change, NewSnapshot, Refusal, SnapshotId};

/// How long a deletion waits for the snapshot's readers to go.
const DELETE_TIMEOUT: Duration = Duration::from_secs(6);

/// Returns a snapshot in the form that both engines share.
pub fn describe(snapshot: file_snapshots::Snapshot) -> Snapshot {
    let file_snapshots::Snapshot { id, uuid, name, size, created, priority, schedule, is_deleted, .. } = snapshot;
    Snapshot { id, uuid, name, size, created, priority, schedule, is_deleted }
}

pub fn new_snapshot(ino: InodeId, name: &str) -> Result<NewSnapshot> {
    Ok(NewSnapshot { ino, name: name.into(), uuid: host::random::nonzero_u128()?, created: None, schedule: None })
}

/// Makes a change that has to pause the file's writers, and waits for one that has failed.
pub fn change_patiently(link: &mut Link, change: &Change) -> Result<Result<Vec<Snapshot>, Refusal>> {
    Ok(native::retry_while_busy(link, change)?.map(|changed| changed.taken.into_iter().map(describe).collect()))
}

/// Like [`change_patiently`], but a refusal is an error.
pub fn change(link: &mut Link, change: &Change) -> Result<Vec<Snapshot>> {
    change_patiently(link, change)?.map_err(native::error_of)
}

/// Deletes a snapshot, after waiting a few seconds for its readers to go. Its clones keep their content.
pub fn delete(link: &mut Link, ino: InodeId, snapshot: &Snapshot) -> Result<()> {
    if let Some(rewrite) = Rewrite::of(link, ino)? {
        ensure_as!(InUse, !rewrite.depends_on(snapshot), "the volume still needs it: {}", rewrite.explain());
    }
    let id = SnapshotId { ino, id: snapshot.id };
    let started = Instant::now();
    loop {
        match change_patiently(link, &Change::Delete(id))? {
            Err(Refusal::InUse) if started.elapsed() < DELETE_TIMEOUT => {}
            result => return result.map(drop).map_err(native::error_of),
        }
        // A waiting lock request ends the session of a disconnected reader, which on this host must have exited.
        if volumes::lock_holders(link, ino)?.iter().any(|holder| volumes::is_on_this_host(holder)) {
            _ = volumes::lock(link, ino, id.reader_byte()..id.reader_byte() + 1, RELEASE_TIMEOUT)?;
        } else {
            link.sleep(RETRY_INTERVAL)?;
        }
    }
}

/// Returns the change that gives a file the limit and the policy of a store.
pub fn configuration(ino: InodeId, size_limit: Option<u64>, when_full: Option<FullPolicy>) -> Change {
    Change::Configure {
        ino,
        size_limit: size_limit.map(|limit| Some(limit).filter(|limit| *limit != crate::snapshots::listing::UNLIMITED)),
        when_full: when_full.map(|policy| match policy {
            FullPolicy::FailWrites => file_snapshots::FullPolicy::FailWrites,
            FullPolicy::DropSnapshot => file_snapshots::FullPolicy::DropSnapshot,
        }),
    }
}
