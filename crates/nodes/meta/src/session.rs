//! Session handling on the leader: attach, renew, detach, and the detection of unresponsive sessions. See
//! `docs/internals/protocols/sessions-and-leases.md`.

use crate::MetaServer;
use crate::address_updates::Sent;
use crate::budget::Budget;
use crate::leader::{Attached, Held, Leader};
use crate::limits::{ATTACH_TIMEOUT, LOCK_RECONNECT_TIMEOUT, RECALL_TIMEOUT, SESSION_TIMEOUT};
use crate::maps::MapRequest;
use crate::propose::{OnApply, PendingRead};
use host::node::Effects;
use marks::mark;
use meta_state::{Command, EndSource, Session};
use std::collections::BTreeSet;
use types::{Incarnation, InodeId, LeaseEpoch, Nanos, NodeId, SessionId};
use wire::load::Load;
use wire::meta::{FileEnd, HeldLease};
use wire::share::Sharing;
use wire::{FromMds, LeaseKind, Msg, ToMds};

/// The values that a client reports when it attaches.
#[derive(Clone, Debug)]
pub(crate) struct Attaching {
    pub held: Vec<HeldLease>,
    pub stamp: u64,
    pub sharing: Sharing,
    pub description: String,
}

fn is_unattached(l: &Leader, session: SessionId, row: &Session) -> bool {
    row.block.is_none()
        && !l.attached.contains_key(&session)
        && !l.fences.contains_key(&session)
        && !l.closing.contains(&session)
}

impl MetaServer {
    /// Handles a message from a client. Leader only.
    pub(crate) fn handle_client_message(&mut self, c: Incarnation, m: ToMds, fx: &mut Effects) {
        if let ToMds::Attach { incarnation, session, held, ends, may_cache, sharing, description, stamp } = m {
            if incarnation == c {
                let who = Attaching { held, stamp, sharing, description };
                self.attach(c, session, who, ends, may_cache, fx);
            }
            return;
        }
        let (session, incarnation) = match &m {
            ToMds::Renew { session, incarnation, .. }
            | ToMds::Detach { session, incarnation }
            | ToMds::Meta { session, incarnation, .. }
            | ToMds::Remove { session, incarnation, .. }
            | ToMds::Map { session, incarnation, .. }
            | ToMds::Return { session, incarnation, .. }
            | ToMds::ViewChange { session, incarnation, .. }
            | ToMds::Unsettled { session, incarnation, .. }
            | ToMds::RecallProgress { session, incarnation, .. }
            | ToMds::FileEndReply { session, incarnation, .. }
            | ToMds::InvalidateAck { session, incarnation, .. }
            | ToMds::RevokeAck { session, incarnation, .. } => (*session, *incarnation),
            ToMds::Attach { .. }
            | ToMds::Status { .. }
            | ToMds::Events { .. }
            | ToMds::Scrub { .. }
            | ToMds::Death { .. } => return,
        };
        let now = self.now;
        let me = self.cfg.id;
        let Some(l) = &mut self.leader else { return };
        match l.attached.get_mut(&session) {
            Some(a) if a.incarnation == incarnation && incarnation == c => {
                a.last_seen = now;
                a.reset = None;
                // An earlier duplicate of its `Attach` would no longer match the leases that it holds.
                l.backlog.forget(NodeId::Client(c));
            }
            _ => {
                // The client must first attach in this term and declare its leases. If its session has ended, it finds
                // out then.
                mark!("session.not-attached");
                fx.send.push((
                    NodeId::Client(c),
                    Msg::FromMds(FromMds::NotLeader { leader: Some(me), mds: self.peers() }),
                ));
                return;
            }
        }
        match m {
            ToMds::Renew { ends, load, stamp, .. } => {
                if let Some(a) = self.leader.as_mut().and_then(|l| l.attached.get_mut(&session)) {
                    a.load = load;
                }
                self.renew(session, ends, stamp, fx);
            }
            ToMds::Detach { .. } => self.detach(session, fx),
            ToMds::Meta { slot, seq, op, want, .. } => {
                self.handle_meta_op(PendingRead { client: c, session, slot, seq, op, want, remover: None }, fx);
            }
            ToMds::Remove { slot, seq, op, remover, .. } => {
                let (want, remover) = (LeaseKind::None, Some(remover));
                self.handle_meta_op(PendingRead { client: c, session, slot, seq, op, want, remover }, fx);
            }
            ToMds::Map { ino, epoch, first, count, allocate, id, .. } => {
                self.handle_map(MapRequest { session, ino, epoch, id, first, count }, allocate, fx);
            }
            ToMds::Return { ino, epoch, end, lasts, .. } => self.handle_return(session, ino, epoch, end, lasts, fx),
            ToMds::ViewChange { ino, epoch, changes, .. } => {
                for (chunk, ver, request) in changes {
                    self.handle_view_request(session, ino, epoch, chunk, ver, request, fx);
                }
            }
            ToMds::Unsettled { ino, epoch, chunk, .. } => self.handle_unsettled_chunk(session, ino, epoch, chunk, fx),
            ToMds::FileEndReply { number, end, .. } => self.handle_end_reply(session, number, end),
            ToMds::RecallProgress { ino, epoch, remaining, .. } => {
                self.handle_recall_progress(session, ino, epoch, remaining)
            }
            ToMds::InvalidateAck { term, number, .. } => self.handle_invalidate_ack(session, term, number, fx),
            ToMds::RevokeAck { ino, epoch, end, .. } => self.handle_revoke_ack(session, ino, epoch, end),
            ToMds::Attach { .. }
            | ToMds::Status { .. }
            | ToMds::Events { .. }
            | ToMds::Scrub { .. }
            | ToMds::Death { .. } => {}
        }
    }

    fn attach(
        &mut self,
        c: Incarnation,
        session: SessionId,
        who: Attaching,
        ends: Vec<FileEnd>,
        may_cache: bool,
        fx: &mut Effects,
    ) {
        if session.is_some() {
            match self.state.session(session) {
                Some(s) if s.block.is_none() && s.incarnation == c => {
                    self.complete_attach(c, session, &who, fx);
                    self.propose_late_ends(session, ends);
                }
                _ => {
                    mark!("session.attach-after-block");
                    let Some(term) = self.leader.as_ref().map(|l| l.term) else { return };
                    fx.send.push((NodeId::Client(c), Msg::FromMds(FromMds::SessionGone { session, term })));
                }
            }
            return;
        }
        if let Some(cmd) = crate::nodes::sessions::open_command(self, c, (&who.description, who.sharing), may_cache, fx)
        {
            self.propose(&cmd, OnApply::Attach { client: c, who });
        }
    }

    /// Attaches an existing session and records the leases that it declares.
    pub(crate) fn complete_attach(&mut self, c: Incarnation, session: SessionId, who: &Attaching, fx: &mut Effects) {
        // A short-lived client acts on the limits that it learns now, which may have changed since the last sweep.
        crate::capacity::sweep(self, fx);
        let (now, held, stamp, sharing) = (self.now, &who.held[..], who.stamp, who.sharing);
        let Some(l) = &mut self.leader else { return };
        let term = l.term;
        let first = !l.attached.contains_key(&session);
        let is_newer = l.attached.get(&session).is_none_or(|a| a.stamp < stamp);
        let addresses = l.attached.get(&session).map(|a| a.addresses).unwrap_or_default();
        let (description, load) = (who.description.clone(), Load::default());
        let a = Attached {
            incarnation: c,
            last_seen: now,
            reset: None,
            dead: false,
            stamp,
            sharing,
            description,
            load,
            addresses,
        };
        l.attached.insert(session, a);
        l.nodes.insert(c, session);
        let mut revoked = vec![];
        let mut lost = vec![];
        for h in held {
            let known = l.files.get(&h.ino).and_then(|f| f.holders.get(&session)).map(|x| x.epoch);
            if known == Some(h.epoch) {
                continue;
            }
            let inode = self.state.inode(h.ino);
            let over = inode.is_none_or(|i| h.epoch < i.min_lease_epoch);
            if !first || h.epoch.term() >= term || known.is_some() || over {
                revoked.push(*h);
                continue;
            }
            // The lease is redeclared from an older term. If two leases conflict, the higher epoch wins.
            let conflicts = |(_, x): &(&SessionId, &Held)| h.kind == LeaseKind::Write || x.kind == LeaseKind::Write;
            let rivals = l.files.get(&h.ino).into_iter().flat_map(|f| f.holders.iter()).filter(conflicts);
            let rivals: Vec<(SessionId, LeaseEpoch)> = rivals.map(|(s, x)| (*s, x.epoch)).collect();
            if let Some(higher) = rivals.iter().map(|(_, epoch)| *epoch).max()
                && higher > h.epoch
            {
                mark!("session.redeclared-too-late");
                // Track the revocation until the client acknowledges it, because a later leader might accept the lease.
                l.record_revocation(h.ino, session, h.epoch, higher, (now, now));
                revoked.push(*h);
                continue;
            }
            mark!("session.redeclared-over-others");
            for (s, epoch) in rivals {
                l.files.remove_holder(h.ino, s);
                l.record_revocation(h.ino, s, epoch, h.epoch, (now, Nanos::ZERO));
                lost.push((h.ino, s));
            }
            l.files.insert_holder(h.ino, session, Held::new(h.kind, h.epoch));
            l.dirty.extend(l.files.is_active(h.ino).then_some(h.ino));
        }
        lost.extend(revoked.iter().map(|h| (h.ino, session)));
        for (ino, session) in lost {
            self.track_stale_pages(ino, session);
        }
        if is_newer {
            self.revoke_undeclared(session, held, fx);
        }
        // A client ignores the reply to a duplicate, so that does not count as having sent the addresses.
        let servers = if first { self.addresses_for_client(session) } else { self.all_addresses() };
        let Some(l) = &self.leader else { return };
        let settled = l.settled(session);
        let m = FromMds::AttachOk { session, term, settled, revoked, servers, stamp };
        fx.send.push((NodeId::Client(c), Msg::FromMds(m)));
        if l.pressure.is_inline_full {
            self.send_renewal(session, settled, 0, fx);
        }
    }
    /// Revokes the leases that the client did not declare. Their grants were lost or are still in flight, or the client
    /// lost its state. They need a full revocation because a grant may still arrive.
    fn revoke_undeclared(&mut self, session: SessionId, held: &[HeldLease], fx: &mut Effects) {
        let Some(l) = &self.leader else { return };
        let known: BTreeSet<(InodeId, LeaseEpoch)> = held.iter().map(|h| (h.ino, h.epoch)).collect();
        let unheld = l.files.leases_of(session).filter(|(epoch, ino)| !known.contains(&(*ino, *epoch)));
        let unheld: Vec<InodeId> = unheld.map(|(_, ino)| ino).collect();
        for ino in unheld {
            mark!("session.lease-unheld");
            self.revoke_lease(ino, session, fx);
        }
    }
    pub(crate) fn metadata_addresses(&self) -> Vec<(NodeId, String)> {
        self.peers().into_iter().map(|(m, a)| (NodeId::Mds(m), a)).collect()
    }
    pub(crate) fn all_addresses(&self) -> Vec<(NodeId, String)> {
        let servers = self.leader.iter().flat_map(|l| l.address_changes.select(&self.servers, &mut Sent::default()));
        self.metadata_addresses().into_iter().chain(servers).collect()
    }
    /// Returns the addresses for the next reply to a session.
    fn addresses_for_client(&mut self, session: SessionId) -> Vec<(NodeId, String)> {
        let mut addresses = self.metadata_addresses();
        if let Some(l) = &mut self.leader
            && let Some(a) = l.attached.get_mut(&session)
        {
            addresses.extend(l.address_changes.select(&self.servers, &mut a.addresses));
        }
        addresses
    }
    pub(crate) fn client_settings(&self) -> Vec<(String, String)> {
        let is_full = self.leader.as_ref().is_some_and(|l| l.pressure.is_inline_full);
        let hint = is_full.then(|| (wire::settings::INLINE_IS_FULL.into(), "1".into()));
        self.state.settings().filter(|(name, _)| name.starts_with("client.")).chain(hint).collect()
    }
    /// Sends the current addresses and settings to all clients.
    pub(crate) fn notify_clients(&mut self, fx: &mut Effects) {
        let Some(l) = &self.leader else { return };
        let fences = l.unacknowledged_fences();
        let settled = |session: &SessionId| (*session, l.settled_before(*session, fences.get(session).copied()));
        for (session, settled) in l.attached.keys().map(settled).collect::<Vec<_>>() {
            self.send_renewal(session, settled, 0, fx);
        }
    }
    fn send_renewal(&mut self, session: SessionId, settled: LeaseEpoch, stamp: u64, fx: &mut Effects) {
        let Some(term) = self.leader.as_ref().map(|l| l.term) else { return };
        let (servers, settings) = (self.addresses_for_client(session), self.client_settings());
        self.send_session(session, FromMds::RenewOk { term, settled, servers, settings, stamp }, fx);
    }

    fn renew(&mut self, session: SessionId, ends: Vec<FileEnd>, stamp: u64, fx: &mut Effects) {
        let Some(l) = &self.leader else { return };
        self.send_renewal(session, l.settled(session), stamp, fx);
        self.notify_orphans(session, fx);
        let (held, late): (Vec<FileEnd>, Vec<FileEnd>) =
            ends.into_iter().partition(|e| self.is_from_writer(session, e));
        if !held.is_empty() {
            crate::details::notify_quotas(self, session, &held, fx);
            let time = self.wall_time();
            self.propose(&Command::SetEnds { ends: held, source: EndSource::Holder, time }, OnApply::Nothing);
        }
        self.propose_late_ends(session, late);
    }
    /// Returns true if the size report comes from the file's current write lease.
    pub(crate) fn is_from_writer(&self, session: SessionId, end: &FileEnd) -> bool {
        let file = self.leader.as_ref().and_then(|l| l.files.get(&end.ino));
        file.and_then(|f| f.writer()) == Some((session, end.epoch))
    }
    /// Commits the sizes of files whose leases were revoked before the leader learned the size. No lease on these files
    /// is granted until then.
    fn propose_late_ends(&mut self, session: SessionId, mut ends: Vec<FileEnd>) {
        ends.retain(|e| !self.is_from_writer(session, e));
        if !ends.is_empty() {
            mark!("session.late-ends");
            self.propose_ends(ends, Some(session));
        }
    }

    fn detach(&mut self, session: SessionId, fx: &mut Effects) {
        let Some(l) = &mut self.leader else { return };
        // A clean detach holds no leases. If any remain, treat the client as dead.
        let holds = l.files.lease_count(session) > 0;
        if let Some(a) = l.attached.remove(&session) {
            l.nodes.remove(&a.incarnation);
        }
        l.attr_caches.remove_session(session);
        l.dirty.extend(l.files.active_mut().filter_map(|(ino, f)| f.forget_waits_of(session).then_some(ino)));
        let time = self.wall_time();
        if holds {
            mark!("session.detach-while-holding");
            self.block(session, fx);
        } else if self.propose(&Command::CloseSession { session, time }, OnApply::Nothing)
            && let Some(l) = &mut self.leader
        {
            l.closing.insert(session);
        }
    }

    /// Returns the live sessions that have not attached in this term.
    pub(crate) fn unattached(&self) -> Vec<SessionId> {
        let Some(l) = &self.leader else { return vec![] };
        self.state.sessions().filter(|(session, row)| is_unattached(l, *session, row)).map(|(s, _)| s).collect()
    }

    /// Returns true if every session from an earlier term has declared its leases or is being fenced. The attach
    /// timeout alone is not enough: if no request was waiting, an absent session was not fenced and may still hold
    /// leases.
    pub(crate) fn check_all_declared(&mut self) -> bool {
        let Some(l) = &mut self.leader else { return true };
        while let Some(session) = l.undeclared.last() {
            if self.state.session(*session).is_some_and(|row| is_unattached(l, *session, &row)) {
                return false;
            }
            l.undeclared.pop();
        }
        let declared = l.all_declared || self.unattached().is_empty();
        if let Some(l) = &mut self.leader {
            l.all_declared = declared;
        }
        declared
    }

    pub(crate) fn sweep_sessions(&mut self, fx: &mut Effects) {
        let now = self.now;
        let Some(l) = &mut self.leader else { return };
        l.closing.retain(|s| self.state.session(*s).is_some());
        let since = l.since;
        let expired: Vec<SessionId> =
            l.attached.iter().filter(|(_, a)| now.since(a.last_seen) >= SESSION_TIMEOUT).map(|(s, _)| *s).collect();
        // A disconnected session whose locks block others is treated as dead, because only ending it releases its
        // locks.
        let locks = self.state.locks();
        let blocking = if locks.waits().next().is_some() { locks.blocking_sessions() } else { BTreeSet::new() };
        let left = |a: &Attached, timeout| a.reset.is_some_and(|t| now.since(t) >= timeout);
        let gone: Vec<SessionId> = blocking.into_iter().map(|(s, _)| s).collect();
        let dead = gone.iter().copied().filter(|s| l.attached.get(s).is_some_and(|a| left(a, LOCK_RECONNECT_TIMEOUT)));
        let dead = dead.filter(|_| self.cfg.rules.left_lose_locks).inspect(|_| mark!("session.left-with-locks"));
        // The same applies to a disconnected session whose unacknowledged revocation keeps a chunk from regaining its
        // replicas.
        let held_up =
            l.takeovers.values().filter(|r| r.takeover.is_waiting_for_holders()).filter_map(|r| l.files.get(&r.ino));
        let holding = held_up.flat_map(|f| &f.revoked).map(|d| d.session);
        let holding = holding.filter(|s| l.attached.get(s).is_some_and(|a| left(a, RECALL_TIMEOUT)));
        let holding: BTreeSet<SessionId> = holding.inspect(|_| mark!("session.kept-a-chunk-short")).collect();
        let expired: BTreeSet<SessionId> = expired.into_iter().chain(dead).chain(holding).collect();
        let unheard = gone.iter().any(|s| !l.attached.contains_key(s));
        let waiting = unheard || l.files.active().any(|(_, f)| f.has_waiters());
        let old = now.since(since);
        let mut block: BTreeSet<SessionId> = expired.union(&l.pending_blocks).copied().collect();
        let hurry = waiting && self.cfg.rules.silent_sessions_fenced;
        if (hurry && old >= ATTACH_TIMEOUT) || old >= SESSION_TIMEOUT {
            mark!("session.unattached-blocked");
            block.extend(self.unattached());
        }
        // Applying a block releases all leases of its session.
        let mut budget = Budget::new(self.options.turn_budget);
        for s in block {
            let Some(l) = self.leader.as_ref().filter(|_| !budget.is_spent()) else { break };
            let is_attaching = |row: Session| l.backlog.has_attach(NodeId::Client(row.incarnation));
            if !l.pending_blocks.contains(&s) && self.state.session(s).is_some_and(is_attaching) {
                continue;
            }
            let is_waiting = l.fences.contains_key(&s) || l.pending_blocks.contains(&s);
            budget.charge(if is_waiting { 0 } else { l.files.lease_count(s) });
            self.block(s, fx);
        }
    }
}
