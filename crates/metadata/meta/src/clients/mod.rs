//! The session protocol: attach, renew, detach, and the detection of unresponsive clients. See
//! `docs/internals/protocols/sessions-and-leases.md`.

mod origins;

pub(crate) use origins::Origins;

use crate::attr_caches::AttrCaches;
use crate::backlog::Backlog;
use crate::budget::Budget;
use crate::capacity::Pressure;
use crate::context::Context;
use crate::details;
use crate::fences::Fences;
use crate::leases::{Leases, is_news};
use crate::limits::{ATTACH_TIMEOUT, LOCK_RECONNECT_TIMEOUT, ORPHAN_NOTICES_MAX, RECALL_TIMEOUT, SESSION_TIMEOUT};
use crate::log::{OnApply, RaftLog};
use crate::members::Members;
use crate::requests::Attaching;
use crate::servers::{ChunkServers, Sent};
use crate::sessions::Sessions;
use crate::takeovers::Takeovers;
use host::node::Effects;
use marks::coverage_point;
use meta_state::{Command, EndSource, Session};
use std::collections::BTreeSet;
use types::{Incarnation, LeaseEpoch, NodeId, SessionId};
use wire::load::Load;
use wire::meta::FileEnd;
use wire::{FromMds, Msg};

/// Serves the messages that begin, continue and end a session.
pub(crate) struct ClientHandler<'a> {
    pub cx: &'a Context,
    pub log: &'a mut RaftLog,
    pub members: &'a Members,
    pub pressure: &'a mut Pressure,
    pub servers: &'a ChunkServers,
    pub sessions: &'a mut Sessions,
    pub attr_caches: &'a mut AttrCaches,
    pub leases: &'a mut Leases,
    pub fences: &'a mut Fences,
    pub takeovers: &'a Takeovers,
    pub backlog: &'a Backlog,
    pub origins: &'a Origins,
}

impl ClientHandler<'_> {
    /// Proposes a new session for a client.
    pub fn open(&mut self, client: Incarnation, who: Attaching, may_cache: bool, fx: &mut Effects) {
        if let Some(cmd) = self.origins.open_command(self.cx, client, &who, may_cache, fx) {
            self.log.propose(self.cx, &cmd, OnApply::Attach { client, who });
        }
    }

    /// Attaches a client that already has a session, unless that has ended.
    pub fn resume(
        &mut self,
        client: Incarnation,
        session: SessionId,
        who: &Attaching,
        ends: Vec<FileEnd>,
        fx: &mut Effects,
    ) {
        if self.cx.state.session(session).is_some_and(|row| row.block.is_none() && row.incarnation == client) {
            self.attach(client, session, who, fx);
            self.propose_late_ends(session, ends);
        } else {
            coverage_point!("session.attach-after-block");
            fx.send
                .push((NodeId::Client(client), Msg::FromMds(FromMds::SessionGone { session, term: self.cx.term() })));
        }
    }

    /// Attaches an existing session and records the leases that it declares.
    pub fn attach(&mut self, client: Incarnation, session: SessionId, who: &Attaching, fx: &mut Effects) {
        // A short-lived client acts on the limits that it learns now, which may have changed since the last sweep.
        self.check_capacity(fx);
        let (cx, stamp) = (self.cx, who.stamp);
        let is_first = !self.sessions.is_attached(session);
        let is_newer = self.sessions.get(session).is_none_or(|known| known.stamp < stamp);
        self.sessions.attach(cx, session, client, who);
        let revoked = self.leases.redeclare(cx, self.sessions, session, &who.held, is_first);
        if is_newer {
            self.leases.revoke_undeclared(cx, self.sessions, session, &who.held, fx);
        }
        // A client ignores the reply to a duplicate, so that does not count as having sent the addresses.
        let servers = match is_first {
            true => self.sessions.next_addresses(cx, self.members, self.servers, session),
            false => self.servers.addresses(cx, self.members, &mut Sent::default()),
        };
        let settled = self.leases.settled(session);
        self.sessions.send(
            session,
            FromMds::AttachOk { session, term: cx.term(), settled, revoked, servers, stamp },
            fx,
        );
        if self.pressure.is_inline_full() {
            self.send_renewal(session, settled, 0, fx);
        }
    }

    /// Renews a session, and commits the file sizes that it reports.
    pub fn renew(&mut self, session: SessionId, ends: Vec<FileEnd>, load: Load, stamp: u64, fx: &mut Effects) {
        let cx = self.cx;
        self.sessions.record_load(session, load);
        self.send_renewal(session, self.leases.settled(session), stamp, fx);
        // The session may have missed the notification of an orphan, or been listed only as a precaution.
        for ino in cx.state.orphans(session).into_iter().take(ORPHAN_NOTICES_MAX) {
            self.sessions.send(session, FromMds::Orphaned { ino }, fx);
        }
        let (mut held, late): (Vec<FileEnd>, Vec<FileEnd>) =
            ends.into_iter().partition(|end| self.leases.is_writer(end.ino, session, end.epoch));
        details::notify_quotas(cx, self.sessions, session, &held, fx);
        held.retain(|end| is_news(cx, end, EndSource::Holder));
        if !held.is_empty() {
            let cmd = Command::SetEnds { ends: held, source: EndSource::Holder, time: cx.wall_time() };
            self.log.propose(cx, &cmd, OnApply::Nothing);
        }
        self.propose_late_ends(session, late);
    }

    /// Commits the sizes of files whose leases were revoked before the leader learned the size. No lease on these files
    /// is granted until then.
    fn propose_late_ends(&mut self, session: SessionId, mut ends: Vec<FileEnd>) {
        ends.retain(|end| !self.leases.is_writer(end.ino, session, end.epoch));
        if !ends.is_empty() {
            coverage_point!("session.late-ends");
            self.leases.propose_ends(self.cx, self.log, ends, Some(session));
        }
    }

    fn send_renewal(&mut self, session: SessionId, settled: LeaseEpoch, stamp: u64, fx: &mut Effects) {
        let servers = self.sessions.next_addresses(self.cx, self.members, self.servers, session);
        let hint = self.pressure.is_inline_full().then(|| (wire::settings::INLINE_IS_FULL.into(), "1".into()));
        let settings = self.cx.state.settings().filter(|(name, _)| name.starts_with("client.")).chain(hint).collect();
        self.sessions.send(session, FromMds::RenewOk { term: self.cx.term(), settled, servers, settings, stamp }, fx);
    }

    /// Sends the current addresses and settings to all clients.
    pub fn notify_all(&mut self, fx: &mut Effects) {
        let fences = self.leases.unacknowledged_fences();
        let settled =
            |session: SessionId| (session, self.leases.settled_before(session, fences.get(&session).copied()));
        for (session, settled) in self.sessions.iter().map(|(session, _)| settled(session)).collect::<Vec<_>>() {
            self.send_renewal(session, settled, 0, fx);
        }
    }

    /// Tells the clients when the inline budget is used up or has room again.
    pub fn check_capacity(&mut self, fx: &mut Effects) {
        if self.pressure.update(self.cx, self.log) {
            self.notify_all(fx);
        }
    }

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
            let is_attaching = |row: Session| self.backlog.has_attach(NodeId::Client(row.incarnation));
            if !self.fences.pending_blocks().contains(&session) && cx.state.session(session).is_some_and(is_attaching) {
                continue;
            }
            budget.charge(if self.fences.is_ending(session) { 0 } else { self.leases.lease_count(session) });
            self.block(session, fx);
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
        due
    }
}
