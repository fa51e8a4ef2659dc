//! Takes an admitted operation to its proposal, and follows up on its commit.

use super::admission::lacks_lease;
use super::effects::{affected_inodes, is_protected_by_sticky_bit, required_lease};
use super::{HeldBack, Namespace};
use crate::attr_caches;
use crate::attr_caches::AttrCaches;
use crate::context::Context;
use crate::details;
use crate::fences::Fences;
use crate::leases::Leases;
use crate::limits::SESSION_TIMEOUT;
use crate::log::RaftLog;
use crate::requests::{InFlightOp, OpRequest, OpResult, unlink_target};
use crate::servers::ChunkServers;
use crate::sessions::Sessions;
use host::node::Effects;
use marks::coverage_point;
use meta_state::Outcome;
use types::{ChunkId, CsId, InodeId, SessionId, Term};
use wire::FromMds;
use wire::names::{MetaError, MetaOp, MetaOutcome};

/// Orders and proposes namespace operations.
pub(crate) struct NamespaceHandler<'a> {
    pub cx: &'a Context,
    pub log: &'a mut RaftLog,
    pub servers: &'a ChunkServers,
    pub sessions: &'a Sessions,
    pub attr_caches: &'a mut AttrCaches,
    pub leases: &'a mut Leases,
    pub fences: &'a Fences,
    pub namespace: &'a mut Namespace,
}

impl NamespaceHandler<'_> {
    /// Proposes an admitted change, once earlier operations and cached attributes allow it.
    pub fn handle(&mut self, request: OpRequest, fx: &mut Effects) {
        let (cx, client, id) = (self.cx, request.client, request.id());
        // Ignore client retries while the operation is waiting.
        if self
            .namespace
            .held_back
            .iter()
            .any(|held| (held.request.session, held.request.slot) == (id.session, id.slot))
        {
            return;
        }
        // The inode that loses a link must be known for certain, but an operation in flight may point the entry at
        // another inode.
        if self.namespace.is_changing(&request.op) || self.namespace.is_overtaking(&request.op) {
            return self.namespace.defer(request);
        }
        if is_protected_by_sticky_bit(cx, &request) && !cx.state.has_cached_reply(id) {
            return details::send_reply(cx, client, id, Err(MetaError::Changed), fx);
        }
        let touches = affected_inodes(cx, &request.op);
        self.namespace.begin_op(self.attr_caches, &request.op, &touches);
        let invalidations = match cx.rules.attrs_invalidated_first {
            true => self.attr_caches.invalidate(request.session, &touches, cx.now),
            false => vec![],
        };
        if invalidations.is_empty() {
            return self.submit(request, touches);
        }
        let waits = attr_caches::send(cx, self.sessions, invalidations, fx);
        self.namespace.held_back.push(HeldBack { request, touches, waits });
    }

    /// Proposes an operation once no other session caches the attributes that it changes.
    fn submit(&mut self, request: OpRequest, touches: Vec<InodeId>) {
        let (place, openers, file) = if let Some((ino, _)) = required_lease(&request.op) {
            (None, vec![], Some(ino))
        } else if let Some(lookup) = unlink_target(&request.op) {
            match self.cx.state.query(&lookup) {
                Ok(MetaOutcome::Attr { attr, .. }) => {
                    (None, self.possible_openers(attr.ino, request.session), Some(attr.ino))
                }
                _ => (None, vec![], None),
            }
        } else {
            (self.place_first_chunk(&request.op), vec![], None)
        };
        // A proposal fails only if this server is no longer the leader.
        if self.log.propose_op(self.cx, request, place, openers, file, touches)
            && let Some(ino) = file
        {
            self.leases.begin_update(ino);
        }
    }

    /// Chooses servers for the first chunk of a file that is about to be created.
    fn place_first_chunk(&self, op: &MetaOp) -> Option<Vec<CsId>> {
        match op {
            MetaOp::Create { parent, body: None, layout, .. } => {
                let layout = layout.or_else(|| self.cx.state.inode(*parent).map(|i| i.layout))?;
                self.servers.placing(self.cx).choose_all(self.cx.rule(&layout), self.log.seed(ChunkId::NONE))
            }
            _ => None,
        }
    }

    /// Returns the sessions for which an inode must remain as an orphan if it loses its last link. A new leader does
    /// not know what unattached sessions have open, so it includes all of them.
    fn possible_openers(&self, ino: InodeId, requester: SessionId) -> Vec<(InodeId, SessionId)> {
        let rules = self.cx.rules;
        if !rules.orphans {
            return vec![];
        }
        let mut sessions = self.leases.users(ino, requester, rules);
        if rules.absent_sessions_counted && self.cx.time_as_leader() < SESSION_TIMEOUT + SESSION_TIMEOUT {
            sessions.extend(self.fences.absent_sessions(self.cx, self.sessions));
        }
        sessions.into_iter().map(|s| (ino, s)).collect()
    }

    /// Invalidates the cached attributes of inodes that the leader itself has changed.
    pub fn invalidate(&mut self, inodes: &[InodeId], fx: &mut Effects) {
        if !inodes.is_empty() {
            let invalidations = self.attr_caches.invalidate(SessionId::NONE, inodes, self.cx.now);
            attr_caches::send(self.cx, self.sessions, invalidations, fx);
        }
    }

    /// Handles a session's acknowledgement of an invalidation.
    pub fn handle_invalidate_ack(&mut self, session: SessionId, term: Term, number: u64, fx: &mut Effects) {
        if term == self.cx.term() {
            self.attr_caches.acknowledge(session, number);
            self.serve_held_back(fx);
        }
    }

    /// Resends unacknowledged invalidations, and stops waiting for caches that have expired.
    pub fn sweep(&mut self, fx: &mut Effects) {
        attr_caches::send(self.cx, self.sessions, self.attr_caches.due_for_retry(self.cx.now), fx);
        self.serve_held_back(fx);
    }

    /// Proposes the operations whose invalidations have completed.
    fn serve_held_back(&mut self, fx: &mut Effects) {
        let is_due =
            |held: &mut HeldBack| held.waits.iter().all(|wait| self.attr_caches.is_invalidated(*wait, self.cx.now));
        let due: Vec<HeldBack> = self.namespace.held_back.extract_if(.., is_due).collect();
        self.leases.wake_invalidating();
        for HeldBack { request, touches, .. } in due {
            // The lease may have been revoked in the meantime, and other sessions may have written since.
            if lacks_lease(self.leases, &request) {
                coverage_point!("names.lease-revoked-meanwhile");
                self.namespace.end_op(self.attr_caches, &request.op, &touches);
                details::send_reply(self.cx, request.client, request.id(), Err(MetaError::NotHeld), fx);
            } else {
                self.submit(request, touches);
            }
        }
    }

    /// Completes an operation after it was applied. Returns its result, unless no reply is needed.
    pub fn on_applied(&mut self, done: &InFlightOp, outcome: Outcome, fx: &mut Effects) -> Option<OpResult> {
        self.namespace.end_op(self.attr_caches, &done.op, &done.touches);
        if let MetaOp::SetFlags { ino, .. } = done.op {
            self.leases.drop_unaware_waiters(self.cx, self.sessions, ino);
        }
        if let Some(ino) = done.file {
            self.leases.end_update(ino);
        }
        if let Outcome::Op { result: Ok(_), replayed: false, .. } = outcome {
            crate::volumes::deleted::log_change(self.cx, self.log, self.sessions, &mut self.namespace.events, done);
        }
        let result = match outcome {
            Outcome::Op { result, .. } => result,
            Outcome::Leased => return None,
            Outcome::Stale { .. } => return None, // The client received the reply long ago and has reused the slot.
            _ => Err(MetaError::SessionGone),
        };
        if let Ok(MetaOutcome::Removed { gone: Some(attr) }) = &result
            && attr.nlink == 0
        {
            self.leases.forget_openers(attr.ino);
            done.notify
                .iter()
                .for_each(|session| self.sessions.send(*session, FromMds::Orphaned { ino: attr.ino }, fx));
        }
        Some(result)
    }

    /// Drops the leases on files that the command removed.
    pub fn drop_removed_inodes(&mut self, outcome: &Outcome, fx: &mut Effects) {
        match outcome {
            Outcome::Op { gone, .. } | Outcome::Ended { gone } | Outcome::Directories { gone, .. } => {
                for ino in gone {
                    self.leases.remove_file(self.cx, self.log, self.sessions, *ino, fx);
                }
            }
            Outcome::Batch(outcomes) => outcomes.iter().for_each(|outcome| self.drop_removed_inodes(outcome, fx)),
            _ => {}
        }
    }
}
