//! Keeps clients from the content that a restore has quarantined.

use meta_state::{Content, State};
use types::InodeId;
use wire::file_snapshots::{Change, Query, SnapshotId};
use wire::names::{MetaError, MetaOp};

/// Refuses to read or write a file's current content.
pub(crate) fn check_current(state: &State, ino: InodeId) -> Result<(), MetaError> {
    if state.quarantine(ino).covers_current() { Err(MetaError::Quarantined) } else { Ok(()) }
}

/// `when_deleted` is the error for a snapshot that was deleted after the backup.
fn check_snapshot(state: &State, SnapshotId { ino, id }: SnapshotId, when_deleted: MetaError) -> Option<MetaError> {
    let quarantine = state.quarantine(ino);
    let id = match state.content_in(SnapshotId { ino, id }) {
        Some(Content::Snapshot(own)) => own,
        Some(Content::Current) => return quarantine.has_current.then_some(MetaError::Quarantined),
        Some(Content::Inline) | None => id,
    };
    let deleted = quarantine.deleted.contains(&id).then_some(when_deleted);
    deleted.or(quarantine.damaged.contains(&id).then_some(MetaError::Quarantined))
}

/// Returns the error for an operation that would read quarantined content, or pass it on to a snapshot or a clone.
pub(crate) fn check_operation(state: &State, op: &MetaOp) -> Option<MetaError> {
    match op {
        // Clients of every release take `NotFound` for a deleted snapshot.
        MetaOp::Snapshots(query) => match **query {
            Query::Map { snapshot, .. } => check_snapshot(state, snapshot, MetaError::NotFound),
            _ => None,
        },
        MetaOp::ChangeSnapshots(change) => match &**change {
            Change::Take(all) => all.iter().find_map(|new| check_current(state, new.ino).err()),
            Change::SetBase { base, .. } => check_snapshot(state, *base, MetaError::Quarantined),
            _ => None,
        },
        _ => None,
    }
}
