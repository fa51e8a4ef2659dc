//! The session protocol: attach, renew, detach, and the detection of unresponsive clients. See
//! `docs/internals/protocols/sessions-and-leases.md`.

mod endings;
mod origins;

pub(crate) use endings::SessionEndings;
pub(crate) use origins::Origins;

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
}
