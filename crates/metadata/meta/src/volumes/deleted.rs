//! Deleted volumes that can still be restored. Commands move them with ordinary renames; the leader dates and lists them.

use super::scoped::entries_after;
use super::{EventBudget, encryption};
use crate::context::Context;
use crate::log::RaftLog;
use crate::requests::{InFlightOp, OpRequest, Restriction};
use crate::sessions::Sessions;
use meta_state::{State, messages};
use wire::access::Scope;
use wire::locks::LockKind;
use wire::names::{Attr, FileKind, MetaError, MetaOp};
use wire::settings::KEEP_DELETED;
use wire::volume::deleted::{DeletedName, DeletedSummary};
use wire::volume::{ATTACHED_BYTE, VolumeMsg};

const VOLUMES_PER_PAGE: usize = 256;

/// Returns the deleted volumes after a directory entry, oldest first.
pub(super) fn all_after(state: &State, after: Vec<u8>) -> impl Iterator<Item = (DeletedName, Attr)> {
    let entries = state.deleted_volumes_directory().map(|directory| entries_after(state, directory, after));
    let files = entries.into_iter().flatten().filter(|entry| entry.attr.kind == FileKind::File);
    files.filter_map(|entry| Some((DeletedName::parse(&entry.name)?, entry.attr)))
}

/// Returns when a deleted volume expires. Its time starts again with a restore of the metadata, because it may have been
/// undeleted and used since the backup.
pub(super) fn expiry(cx: &Context, name: &DeletedName) -> i64 {
    let period = cx.setting(&KEEP_DELETED).cast_signed().saturating_mul(1_000_000_000);
    name.time.max(cx.state.restore().map_or(0, |restore| restore.time())).saturating_add(period)
}

/// Answers [`VolumeMsg::ListDeleted`].
pub(crate) fn list(cx: &Context, scope: Option<&Scope>, after: Vec<u8>) -> VolumeMsg {
    let mut page = Vec::from_iter(all_after(&cx.state, after).take(VOLUMES_PER_PAGE));
    let next = page.get(VOLUMES_PER_PAGE - 1).map(|(name, _)| name.encode());
    page.retain(|(name, _)| scope.is_none_or(|scope| scope.includes(&name.volume)));
    let volumes = page.into_iter().filter_map(|(name, Attr { ino, size, .. })| {
        Some(DeletedSummary {
            ino,
            size,
            layout: cx.state.inode(ino)?.layout,
            expires: expiry(cx, &name),
            snapshots: cx.state.snapshots_of(ino).filter(|snapshot| !snapshot.is_deleted).count() as u32,
            encryption_key: encryption::key_name(&cx.state, ino),
            name,
        })
    });
    VolumeMsg::Deleted { volumes: volumes.collect(), next }
}

/// Chooses the new name of a volume that a command is deleting. A wrong clock on the command's host thus has no effect.
pub(crate) fn assign_name(cx: &Context, sessions: &Sessions, request: &mut OpRequest) {
    if let MetaOp::Rename { name, to_parent, to_name, .. } = &mut request.op
        && cx.state.deleted_volumes_directory() == Some(*to_parent)
        && (!sessions.is_for_files(request.session) || matches!(request.restriction, Restriction::Scope(_)))
    {
        *to_name = DeletedName { time: cx.wall_time(), volume: name.clone() }.encode();
    }
}

/// Gateways return to their volumes by inode after they have lost a session. Those of every release understand this error.
pub(crate) fn check_attach(state: &State, op: &MetaOp) -> Option<MetaError> {
    let ino = match op {
        MetaOp::Lock { ino, lock, .. } if lock.kind == LockKind::Read && lock.start >= ATTACHED_BYTE => ino,
        MetaOp::ChangeAttachment { ino, .. } => ino,
        _ => return None,
    };
    state.is_deleted_volume(*ino).then_some(MetaError::NotFound)
}

/// Logs an applied operation if it has restored or purged a volume.
pub(crate) fn log_change(
    cx: &Context,
    log: &mut RaftLog,
    sessions: &Sessions,
    events: &mut EventBudget,
    done: &InFlightOp,
) {
    let (MetaOp::Unlink { parent, name, .. } | MetaOp::Rename { parent, name, .. }) = &done.op else { return };
    let Some(name) = DeletedName::parse(name).filter(|_| cx.state.deleted_volumes_directory() == Some(*parent)) else {
        return;
    };
    let (volume, client) = (String::from_utf8_lossy(&name.volume), sessions.description(done.id.session));
    let event = match &done.op {
        MetaOp::Rename { to_name, .. } => messages::volume_undeleted(volume, String::from_utf8_lossy(to_name), client),
        _ => messages::volume_purged(volume, client),
    };
    if events.admit(cx.now) {
        log.record_event(cx, event);
    }
}
