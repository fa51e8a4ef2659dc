//! Ends the sessions of clients that detach, die or stop responding.

use super::Attaches;
use crate::attr_caches::AttrCaches;
use crate::backlog::Backlog;
use crate::budget::Budget;
use crate::context::Context;
use crate::fences::Fences;
use crate::leases::Leases;
use crate::limits::{ATTACH_TIMEOUT, LOCK_RECONNECT_TIMEOUT, RECALL_TIMEOUT, SESSION_TIMEOUT};
use crate::log::RaftLog;
use crate::sessions::Sessions;
use crate::takeovers::Takeovers;
use host::node::Effects;
use marks::coverage_point;
use meta_state::Session;
use std::collections::BTreeSet;
use types::{Incarnation, NodeId, SessionId};

/// Closes or blocks sessions.
pub(crate) struct SessionEndings<'a> {
    pub cx: &'a Context,
    pub log: &'a mut RaftLog,
    pub sessions: &'a mut Sessions,
    pub attr_caches: &'a mut AttrCaches,
    pub leases: &'a mut Leases,
    pub fences: &'a mut Fences,
    pub takeovers: &'a Takeovers,
    pub backlog: &'a Backlog,
    pub attaches: &'a Attaches,
    /// The leader's own session, which has no client.
    pub own: Option<SessionId>,
}

impl SessionEndings<'_> {
    pub fn detach(&mut self, session: SessionId, fx: &mut Effects) {
        self.sessions.remove(session);
        self.attr_caches.remove_session(session);
        self.leases.forget_waits_of(session);
        // A clean detach holds no leases. If any remain, treat the client as dead.
        if self.leases.lease_count(session) > 0 {
            coverage_point!("session.detach-while-holding");
            self.block(session, fx);
        } else {
            self.sessions.close(self.cx, self.log, session);
        }
    }

    /// Handles a parent process's report that a client has died.
    pub fn handle_death(&mut self, client: Incarnation, fx: &mut Effects) {
        if let Some(session) = self.sessions.confirm_death(client) {
            self.fences.confirm_death(session);
            self.block(session, fx);
        }
    }

    pub fn block_unless_attaching(&mut self, session: SessionId, fx: &mut Effects) {
        if self.fences.pending_blocks().contains(&session) || !self.is_attaching(session) {
            self.block(session, fx);
        }
    }

    fn is_attaching(&self, session: SessionId) -> bool {
        self.cx.state.session(session).is_some_and(|Session { incarnation, .. }| {
            self.backlog.has_attach(NodeId::Client(incarnation)) || self.attaches.is_running(incarnation)
        })
    }

    fn block(&mut self, session: SessionId, fx: &mut Effects) {
        self.fences.block(self.cx, self.log, self.sessions, self.leases, session, fx);
    }

    /// Blocks the sessions that are unresponsive.
    pub fn sweep(&mut self, fx: &mut Effects) {
        let cx = self.cx;
        self.sessions.forget_closed(cx);
        // Applying a block releases all leases of its session.
        let mut budget = Budget::new(cx.options.turn_budget);
        for session in self.sessions_to_block() {
            if budget.is_spent() {
                break;
            }
            let was_ending = self.fences.is_ending(session);
            self.block_unless_attaching(session, fx);
            budget.charge(if self.fences.is_ending(session) && !was_ending {
                self.leases.lease_count(session)
            } else {
                0
            });
        }
    }

    fn sessions_to_block(&self) -> BTreeSet<SessionId> {
        let cx = self.cx;
        let mut due = self.fences.pending_blocks().clone();
        let expired = self.sessions.iter().filter(|(_, client)| cx.now.since(client.last_seen) >= SESSION_TIMEOUT);
        due.extend(expired.map(|(session, _)| session));
        let has_left = |session: SessionId, timeout| {
            self.sessions.get(session).and_then(|client| client.reset).is_some_and(|at| cx.now.since(at) >= timeout)
        };
        // A disconnected session whose locks block others is treated as dead, because only ending it releases its
        // locks.
        let locks = cx.state.locks();
        let blocking = if locks.waits().next().is_some() { locks.blocking_sessions() } else { BTreeSet::new() };
        let blocking = || blocking.iter().map(|(session, _)| *session);
        let dead = blocking().filter(|session| has_left(*session, LOCK_RECONNECT_TIMEOUT) && cx.rules.left_lose_locks);
        due.extend(dead.inspect(|_| coverage_point!("session.left-with-locks")));
        // The same applies to a disconnected session whose unacknowledged revocation keeps a chunk from regaining its
        // replicas.
        let holding = self.takeovers.files_waiting_for_holders().flat_map(|ino| self.leases.revoked_sessions(ino));
        let holding = holding.filter(|session| has_left(*session, RECALL_TIMEOUT));
        due.extend(holding.inspect(|_| coverage_point!("session.kept-a-chunk-short")));
        let is_awaited = blocking().any(|session| !self.sessions.is_attached(session)) || self.leases.has_any_waiters();
        let timeout = if is_awaited && cx.rules.silent_sessions_fenced { ATTACH_TIMEOUT } else { SESSION_TIMEOUT };
        if cx.time_as_leader() >= timeout {
            coverage_point!("session.unattached-blocked");
            due.extend(self.fences.absent_sessions(cx, self.sessions));
        }
        due.retain(|session| Some(*session) != self.own);
        due
    }
}
