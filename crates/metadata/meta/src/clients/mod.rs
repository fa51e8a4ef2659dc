//! The session protocol: attach, renew, detach, and the detection of unresponsive clients. See
//! `docs/internals/protocols/sessions-and-leases.md`.

mod declarations;
mod endings;
mod origins;

pub(crate) use declarations::Attaches;
pub(crate) use endings::SessionEndings;
pub(crate) use origins::Origins;

use crate::budget::Budget;
use crate::capacity::Pressure;
use crate::context::Context;
use crate::details;
use crate::leases::{Leases, is_news};
use crate::limits::ORPHAN_NOTICES_MAX;
use crate::log::{OnApply, RaftLog};
use crate::members::Members;
use crate::requests::Attaching;
use crate::servers::{ChunkServers, Sent};
use crate::sessions::Sessions;
use declarations::Declaration;
use host::node::Effects;
use marks::coverage_point;
use meta_state::{Command, EndSource};
use types::{Incarnation, LeaseEpoch, NodeId, SessionId};
use wire::load::Load;
use wire::meta::FileEnd;
use wire::{FromMds, Msg};

/// Serves the messages that begin and continue a session.
pub(crate) struct ClientHandler<'a> {
    pub cx: &'a Context,
    pub log: &'a mut RaftLog,
    pub members: &'a Members,
    pub pressure: &'a mut Pressure,
    pub servers: &'a ChunkServers,
    pub sessions: &'a mut Sessions,
    pub leases: &'a mut Leases,
    pub origins: &'a Origins,
    pub attaches: &'a mut Attaches,
}

impl ClientHandler<'_> {
    /// Proposes a new session for a client.
    pub fn open(&mut self, client: Incarnation, who: Attaching, may_cache: bool, fx: &mut Effects) {
        if let Some(cmd) = self.origins.open_command(self.cx, client, &who, may_cache, fx) {
            self.log.propose(self.cx, &cmd, OnApply::Attach { client, who });
        }
    }

    /// Attaches a client that has a session, unless that has ended, and records the leases that it declares.
    pub fn attach(
        &mut self,
        client: Incarnation,
        session: SessionId,
        who: Attaching,
        ends: Vec<FileEnd>,
        fx: &mut Effects,
    ) {
        // The client repeats its request more often than a long one can be handled.
        if let Some(running) = self.attaches.running.get_mut(&client).filter(|running| running.session == session) {
            running.is_disconnected = false;
            return;
        }
        let mut declaration = Declaration::new(self.sessions, self.leases, session, who, ends);
        if let Some((_, revoked)) = self.attaches.answered.get(&client).filter(|(answered, _)| *answered == session) {
            declaration = declaration.repeating(revoked.clone());
        }
        if let Some(complete) = self.advance(client, declaration, &mut Budget::new(2 * self.cx.options.turn_budget), fx)
        {
            self.finish_attach(client, complete, fx);
        }
    }

    pub fn continue_attaches(&mut self, budget: &mut Budget, fx: &mut Effects) {
        self.attaches.answered.retain(|_, (session, _)| self.sessions.is_attached(*session));
        while !budget.is_spent()
            && let Some((client, declaration)) = self.attaches.running.pop_first()
        {
            if let Some(complete) = self.advance(client, declaration, budget, fx) {
                self.attaches.answered.insert(client, (complete.session, complete.revoked.clone()));
                self.finish_attach(client, complete, fx);
            }
        }
    }

    /// Returns the declaration if it is complete.
    fn advance(
        &mut self,
        client: Incarnation,
        mut declaration: Declaration,
        budget: &mut Budget,
        fx: &mut Effects,
    ) -> Option<Declaration> {
        let (cx, session) = (self.cx, declaration.session);
        if !cx.state.session(session).is_some_and(|row| row.block.is_none() && row.incarnation == client) {
            coverage_point!("session.attach-after-block");
            fx.send.push((NodeId::Client(client), Msg::FromMds(FromMds::SessionGone { session, term: cx.term() })));
        } else if declaration.advance(cx, self.sessions, self.leases, budget, fx) {
            return Some(declaration);
        } else {
            self.attaches.running.insert(client, declaration);
        }
        None
    }

    fn finish_attach(&mut self, client: Incarnation, declaration: Declaration, fx: &mut Effects) {
        // A short-lived client acts on the limits that it learns now, which may have changed since the last sweep.
        self.check_capacity(fx);
        let Declaration { session, who, ends, is_first, is_disconnected, revoked, .. } = declaration;
        let (cx, stamp) = (self.cx, who.stamp);
        self.sessions.attach(cx, session, client, &who);
        if is_disconnected {
            self.sessions.disconnected(cx, client);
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
        self.send_sites(session, fx);
        if self.pressure.is_inline_full() {
            self.send_renewal(session, settled, 0, fx);
        }
        self.propose_late_ends(session, ends);
    }

    /// Renews a session, and commits the file sizes that it reports.
    pub fn renew(&mut self, session: SessionId, ends: Vec<FileEnd>, load: Load, stamp: u64, fx: &mut Effects) {
        let cx = self.cx;
        self.sessions.record_load(session, load);
        self.send_renewal(session, self.leases.settled(session), stamp, fx);
        // The session may have missed the notification of an orphan, or been listed only as a precaution.
        for ino in cx.state.first_orphans(session, ORPHAN_NOTICES_MAX) {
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
        let inline = self.pressure.is_inline_full().then_some(wire::settings::INLINE_IS_FULL);
        let has_intents = self.cx.state.feature_level() >= wire::power_loss::WRITE_INTENTS_LEVEL;
        let hints = inline.into_iter().chain(has_intents.then_some(wire::settings::LOCAL_WRITES));
        let hints = hints.map(|name| (name.into(), "1".into()));
        let settings = self.cx.state.settings().filter(|(name, _)| name.starts_with("client.")).chain(hints).collect();
        self.sessions.send(session, FromMds::RenewOk { term: self.cx.term(), settled, servers, settings, stamp }, fx);
        self.send_sites(session, fx);
    }

    fn send_sites(&self, session: SessionId, fx: &mut Effects) {
        let host = self.cx.state.coordination().origins.get(session).map_or("", |origin| &origin.name);
        if let Some(map) =
            self.sessions.get(session).and_then(|client| self.servers.site_map(self.cx, client.incarnation, host))
        {
            self.sessions.send(session, FromMds::Sites(Box::new(map)), fx);
        }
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
}
