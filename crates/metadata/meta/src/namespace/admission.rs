//! Decides whether a namespace operation may be proposed now.

use super::effects::{layout_target, required_lease};
use crate::capacity;
use crate::context::Context;
use crate::details;
use crate::directories::Directories;
use crate::hold::Hold;
use crate::leases::Leases;
use crate::log::RaftLog;
use crate::members::Members;
use crate::owner_quotas;
use crate::requests::OpRequest;
use crate::servers::ChunkServers;
use crate::sessions::Sessions;
use crate::volumes;
use host::node::Effects;
use types::NodeId;
use wire::LeaseKind;
use wire::details::REPORTED_SIZES_MAX;
use wire::file_snapshots::{DAMAGE_LEVEL, SNAPSHOT_LEVEL};
use wire::locks::LockResult;
use wire::names::{MetaError, MetaOp, MetaOutcome};
use wire::stripes::ENCODING_LEVEL;
use wire::volume::MARKS_XATTR;
use wire::volume::backups::BACKUP_LEVEL;

/// Refuses an operation, or queues it elsewhere, before it is proposed.
pub(crate) struct Admission<'a> {
    pub cx: &'a Context,
    pub log: &'a mut RaftLog,
    pub members: &'a Members,
    pub hold: &'a Hold,
    pub servers: &'a ChunkServers,
    pub sessions: &'a Sessions,
    pub leases: &'a mut Leases,
    pub directories: &'a mut Directories,
}

impl Admission<'_> {
    /// Handles a namespace operation from a session. Returns it if it is a change that is to be proposed.
    pub fn admit(&mut self, mut request: OpRequest, fx: &mut Effects) -> Option<OpRequest> {
        let (cx, client, id) = (self.cx, request.client, request.id());
        if !request.op.is_write() {
            self.log.queue_query(request);
            return None;
        }
        if self.hold.is_active(cx) && !request.op.is_for_operators() {
            return None; // The client repeats the request.
        }
        if cx.state.awaits_truncation(&request.op) && !cx.state.has_cached_reply(id) {
            return None;
        }
        if request.op.needs_details() {
            match details::for_level(&cx.state, &request.op) {
                Some(op) => request.op = op,
                None => {
                    details::send_reply(cx, client, id, Err(MetaError::LevelTooLow), fx);
                    return None;
                }
            }
        }
        volumes::deleted::assign_name(cx, self.sessions, &mut request);
        if self.directories.hold_change(cx, self.sessions, &request, fx) {
            return None;
        }
        if let MetaOp::ReportSizes { ends, .. } = &mut request.op {
            ends.truncate(REPORTED_SIZES_MAX);
            ends.retain(|end| self.leases.is_writer(end.ino, id.session, end.epoch));
        }
        // A retry of an applied operation is served from the reply cache, even if it would be refused by now.
        if let Some(error) = self.check(&request).filter(|_| !cx.state.has_cached_reply(id)) {
            details::send_reply(cx, client, id, Err(error), fx);
            return None;
        }
        if let MetaOp::Lock { ino, family, lock, .. } = &request.op
            && !cx.rules.locks_committed
            && cx.state.locks().test(*ino, *family, lock).is_none()
        {
            details::send_reply(cx, client, id, Ok(MetaOutcome::Lock(LockResult::Held)), fx);
        }
        if let Some(ino) = layout_target(cx, &request) {
            self.leases.queue_layout_change(cx, self.sessions, ino, request, fx);
            return None;
        }
        Some(request)
    }

    /// Returns the error for an operation that the leader refuses on grounds that the replicated state does not know.
    fn check(&self, request: &OpRequest) -> Option<MetaError> {
        let (cx, op) = (self.cx, &request.op);
        let is_unaware = !details::is_aware(cx, request.client);
        let is_for_files = self.sessions.is_for_files(request.session);
        self.members
            .check_removal(cx, self.log, op)
            .or_else(|| self.servers.check_release(cx, op))
            .or_else(|| check_encoding(cx, self.servers, op))
            .or_else(|| owner_quotas::check_level(&cx.state, op))
            .or_else(|| check_share(cx, op))
            .or_else(|| check_new_member(cx, NodeId::Client(request.client), op))
            .or_else(|| capacity::check(cx, op))
            .or_else(|| volumes::check_removal(&cx.state, op))
            .or_else(|| is_for_files.then(|| volumes::check_file_operation(&cx.state, op)).flatten())
            .or_else(|| volumes::attachments::check(&cx.state, op))
            .or_else(|| volumes::deleted::check_attach(&cx.state, op))
            .or_else(|| volumes::mirrors::check_change(&cx.state, request.session, op))
            .or_else(|| check_snapshots(cx, request))
            .or_else(|| volumes::quarantine::check_operation(&cx.state, op))
            .or_else(|| crate::bases::old_clients::check_open(cx, request.client, op))
            .or_else(|| volumes::encryption::check_change(cx, request.client, op))
            .or_else(|| is_unaware.then(|| details::check_unaware(&cx.state, op, request.want))?)
            .or_else(|| lacks_lease(self.leases, request).then_some(MetaError::NotHeld))
    }
}

/// Returns true if the operation requires a write lease that its session does not hold.
pub(super) fn lacks_lease(leases: &Leases, request: &OpRequest) -> bool {
    required_lease(&request.op).is_some_and(|(ino, epoch)| !leases.is_writer(ino, request.session, epoch))
}

/// Refuses native snapshots below their feature level, and keeps an older command from adding a csnap store to them.
fn check_snapshots(cx: &Context, request: &OpRequest) -> Option<MetaError> {
    match &request.op {
        MetaOp::ChangeSnapshots(_) if cx.state.feature_level() < SNAPSHOT_LEVEL => Some(MetaError::LevelTooLow),
        MetaOp::ChangeSnapshots(_) if request.op.needs_damage() && cx.state.feature_level() < DAMAGE_LEVEL => {
            Some(MetaError::LevelTooLow)
        }
        MetaOp::ChangeSnapshots(_) if request.op.needs_retention() && cx.state.feature_level() < BACKUP_LEVEL => {
            Some(MetaError::LevelTooLow)
        }
        MetaOp::ChangeSnapshots(change) => change.is_from_leader().then_some(MetaError::Invalid),
        MetaOp::Setxattr { ino, name, .. } if name == MARKS_XATTR.as_bytes() => {
            volumes::is_hidden_from(cx, request.client, *ino, LeaseKind::Write).then_some(MetaError::Unsupported)
        }
        _ => None,
    }
}

fn check_share(cx: &Context, op: &MetaOp) -> Option<MetaError> {
    let is_too_early = cx.state.feature_level() < wire::file_shares::SHARES_LEVEL;
    (matches!(op, MetaOp::Share(_)) && is_too_early).then_some(MetaError::LevelTooLow)
}

fn check_encoding(cx: &Context, servers: &ChunkServers, op: &MetaOp) -> Option<MetaError> {
    match op {
        MetaOp::SetEncoding { .. } if cx.state.feature_level() < ENCODING_LEVEL => Some(MetaError::LevelTooLow),
        _ => crate::servers::shard_targets::check_scheme(cx, servers, op),
    }
}

/// Rejects the addition of a metadata server by a release that could not read the log.
fn check_new_member(cx: &Context, client: NodeId, op: &MetaOp) -> Option<MetaError> {
    let is_too_old = cx.features_of(client).is_some_and(|f| u16::from(f.level()) < cx.state.feature_level());
    (matches!(op, MetaOp::NewMds { .. }) && is_too_old).then_some(MetaError::Unsupported)
}
