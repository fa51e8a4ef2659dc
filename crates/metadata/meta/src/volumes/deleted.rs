//! Deleted volumes that can still be restored. Commands move them with ordinary renames; the leader dates and lists them.

use super::scoped::entries_after;
use super::{EventBudget, encryption};
use crate::context::Context;
use crate::log::RaftLog;
use crate::requests::{InFlightOp, OpRequest, Restriction};
use crate::sessions::Sessions;
use meta_state::{State, messages};
use types::Nanos;
use wire::access::Scope;
use wire::locks::LockKind;
use wire::names::{Attr, FileKind, MetaError, MetaOp};
use wire::settings::KEEP_DELETED;
use wire::volume::deleted::{DeletedName, DeletedSummary};
use wire::volume::{ATTACHED_BYTE, VolumeMsg};

const VOLUMES_PER_PAGE: usize = 256;
/// A new leader's host may have booted with a wrong clock. NTP or an operator has this many nanoseconds to correct it.
const CLOCK_SETTLING_TIME: i64 = 3_600_000_000_000;

/// Returns the deleted volumes after a directory entry, oldest first.
pub(super) fn all_after(state: &State, after: Vec<u8>) -> impl Iterator<Item = (DeletedName, Attr)> {
    let entries = state.deleted_volumes_directory().map(|directory| entries_after(state, directory, after));
    let files = entries.into_iter().flatten().filter(|entry| entry.attr.kind == FileKind::File);
    files.filter_map(|entry| Some((DeletedName::parse(&entry.name)?, entry.attr)))
}

/// The times that decide when a deleted volume expires, in nanoseconds by the leader's present wall clock.
struct Retention {
    period: i64,
    /// The volume may have been undeleted and used since the backup.
    restored: Option<i64>,
    /// The time of the deletion is from another clock.
    clock_stepped: Option<i64>,
    leader_since: i64,
}

impl Retention {
    fn expiry(&self, deleted: i64) -> i64 {
        let start = self.restored.into_iter().chain(self.clock_stepped).fold(deleted, i64::max);
        start.saturating_add(self.period).max(self.leader_since.saturating_add(self.period.min(CLOCK_SETTLING_TIME)))
    }
}

/// Returns when a deleted volume expires.
pub(super) fn expiry(cx: &Context, name: &DeletedName) -> i64 {
    let wall = |time: Nanos| cx.wall_base.saturating_add_unsigned(time.0);
    let retention = Retention {
        period: cx.setting(&KEEP_DELETED).cast_signed().saturating_mul(1_000_000_000),
        restored: cx.state.restore().map(|restore| restore.time()),
        clock_stepped: cx.clock_stepped_at.map(wall),
        leader_since: wall(cx.leader_since()),
    };
    retention.expiry(name.time)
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
    log.record_limited_event(cx, events.admit(cx.now), event);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wrong_clock_does_not_end_the_retention() {
        let (hour, day) = (CLOCK_SETTLING_TIME, 24 * CLOCK_SETTLING_TIME);
        let (steady, year) =
            (Retention { period: day, restored: None, clock_stepped: None, leader_since: 0 }, 365 * day);
        assert_eq!(steady.expiry(hour), hour + day);
        assert_eq!(Retention { clock_stepped: Some(year), ..steady }.expiry(hour), year + day);
        assert_eq!(Retention { leader_since: year, ..steady }.expiry(hour), year + hour);
        assert_eq!(Retention { leader_since: year, period: 5, ..steady }.expiry(hour), year + 5);
        assert_eq!(Retention { leader_since: 2 * hour, ..steady }.expiry(hour), hour + day);
    }
}
