//! Session handling on the leader: attach, renew, detach, and fencing of unresponsive sessions. See
//! `docs/internals/protocols/sessions-and-leases.md`.

use crate::MetaServer;
use crate::leader::{Attached, FileLease, Held, SessionFence};
use crate::limits::{ATTACH_TIMEOUT, LOCK_RECONNECT_TIMEOUT, RECALL_TIMEOUT, RETRY_INTERVAL, SESSION_TIMEOUT};
use crate::maps::MapRequest;
use crate::propose::{OnApply, PendingRead};
use crate::share::Ended;
use host::node::Effects;
use marks::mark;
use meta_state::{AdminState, Command, EndSource};
use std::collections::BTreeSet;
use types::{ChunkId, CsId, Incarnation, InodeId, LeaseEpoch, Nanos, NodeId, SessionId};
use wire::load::Load;
use wire::meta::{FileEnd, HeldLease};
use wire::share::Sharing;
use wire::{FromMds, LeaseKind, MdsToCs, Msg, ReplicaReport, ToMds};

/// The values that a client reports when it attaches.
#[derive(Clone, Debug)]
pub(crate) struct Attaching {
    pub held: Vec<HeldLease>,
    pub stamp: u64,
    pub sharing: Sharing,
    pub description: String,
}

/// Creates a fence that no server has acknowledged yet, for a session whose last message arrived at `last_seen`.
pub(crate) fn fence(epoch: LeaseEpoch, committed: bool, last_seen: Nanos) -> SessionFence {
    SessionFence {
        epoch,
        reads_until: last_seen + SESSION_TIMEOUT,
        acked_by: BTreeSet::new(),
        sent: Nanos::ZERO,
        committed,
        settling: false,
        dead: false,
        chunks: BTreeSet::new(),
        writable: None,
    }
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
        let (now, held, stamp, sharing) = (self.now, &who.held[..], who.stamp, who.sharing);
        let Some(l) = &mut self.leader else { return };
        let term = l.term;
        let first = !l.attached.contains_key(&session);
        let is_newer = l.attached.get(&session).is_none_or(|a| a.stamp < stamp);
        let (description, load) = (who.description.clone(), Load::default());
        let a =
            Attached { incarnation: c, last_seen: now, reset: None, dead: false, stamp, sharing, description, load };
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
            let f = l.file(h.ino);
            let conflicts = |x: &Held| h.kind == LeaseKind::Write || x.kind == LeaseKind::Write;
            if let Some(higher) = f.holders.values().filter(|x| conflicts(x)).map(|x| x.epoch).max()
                && higher > h.epoch
            {
                mark!("session.redeclared-too-late");
                // Track the revocation until the client acknowledges it, because a later leader might accept the lease.
                l.record_revocation(h.ino, session, h.epoch, higher, (now, now));
                revoked.push(*h);
                continue;
            }
            let losers: Vec<SessionId> = f.holders.iter().filter(|(_, x)| conflicts(x)).map(|(s, _)| *s).collect();
            mark!("session.redeclared-over-others");
            for s in losers {
                if let Some(x) = l.file(h.ino).holders.remove(&s) {
                    l.record_revocation(h.ino, s, x.epoch, h.epoch, (now, Nanos::ZERO));
                    lost.push((h.ino, s));
                }
            }
            l.file(h.ino).holders.insert(session, Held::new(h.kind, h.epoch));
        }
        lost.extend(revoked.iter().map(|h| (h.ino, session)));
        for (ino, session) in lost {
            self.track_stale_pages(ino, session);
        }
        if is_newer {
            self.revoke_undeclared(session, held, fx);
        }
        let Some(l) = &self.leader else { return };
        let settled = l.settled(session);
        let servers = self.addresses();
        let m = FromMds::AttachOk { session, term, settled, revoked, servers, stamp };
        fx.send.push((NodeId::Client(c), Msg::FromMds(m)));
        if l.pressure.is_inline_full {
            self.notify_client(session, fx);
        }
    }
    /// Revokes the leases that the client did not declare. Their grants were lost or are still in flight, or the client
    /// lost its state. They need a full revocation because a grant may still arrive.
    fn revoke_undeclared(&mut self, session: SessionId, held: &[HeldLease], fx: &mut Effects) {
        let Some(l) = &self.leader else { return };
        let known: BTreeSet<(InodeId, LeaseEpoch)> = held.iter().map(|h| (h.ino, h.epoch)).collect();
        let unheld = |(ino, f): (&InodeId, &FileLease)| {
            f.holders.get(&session).is_some_and(|x| !known.contains(&(*ino, x.epoch))).then_some(*ino)
        };
        let unheld: Vec<InodeId> = l.files.iter().filter_map(unheld).collect();
        for ino in unheld {
            mark!("session.lease-unheld");
            self.revoke_lease(ino, session, fx);
        }
    }
    pub(crate) fn addresses(&self) -> Vec<(NodeId, String)> {
        let cs =
            self.servers.iter().filter(|(_, s)| !s.addr.is_empty()).map(|(cs, s)| (NodeId::Cs(*cs), s.addr.clone()));
        self.peers().into_iter().map(|(m, a)| (NodeId::Mds(m), a)).chain(cs).collect()
    }
    pub(crate) fn client_settings(&self) -> Vec<(String, String)> {
        let is_full = self.leader.as_ref().is_some_and(|l| l.pressure.is_inline_full);
        let hint = is_full.then(|| (wire::settings::INLINE_IS_FULL.into(), "1".into()));
        self.state.settings().filter(|(name, _)| name.starts_with("client.")).chain(hint).collect()
    }
    /// Sends the current addresses and settings to all clients.
    pub(crate) fn notify_clients(&self, fx: &mut Effects) {
        self.leader.iter().flat_map(|l| l.attached.keys()).for_each(|session| self.notify_client(*session, fx));
    }
    fn notify_client(&self, session: SessionId, fx: &mut Effects) {
        let Some(l) = &self.leader else { return };
        let (servers, settings) = (self.addresses(), self.client_settings());
        self.send_session(
            session,
            FromMds::RenewOk { term: l.term, settled: l.settled(session), servers, settings, stamp: 0 },
            fx,
        );
    }

    fn renew(&mut self, session: SessionId, ends: Vec<FileEnd>, stamp: u64, fx: &mut Effects) {
        let Some(l) = &self.leader else { return };
        let (term, settled) = (l.term, l.settled(session));
        let (servers, settings) = (self.addresses(), self.client_settings());
        self.send_session(session, FromMds::RenewOk { term, settled, servers, settings, stamp }, fx);
        self.notify_orphans(session, fx);
        let (held, late): (Vec<FileEnd>, Vec<FileEnd>) =
            ends.into_iter().partition(|e| self.is_from_writer(session, e));
        if !held.is_empty() {
            let time = self.wall_time();
            self.propose(&Command::SetEnds { ends: held, source: EndSource::Holder, time }, OnApply::Nothing);
        }
        self.propose_late_ends(session, late);
    }
    /// Returns true if the size report comes from the file's current write lease.
    fn is_from_writer(&self, session: SessionId, end: &FileEnd) -> bool {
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
        let holds = l.files.values().any(|f| f.holders.contains_key(&session));
        if let Some(a) = l.attached.remove(&session) {
            l.nodes.remove(&a.incarnation);
        }
        l.attr_caches.remove_session(session);
        for (ino, f) in &mut l.files {
            f.queue.retain(|w| w.session != session);
            f.revoked.retain(|d| d.session != session);
            l.dirty.insert(*ino);
        }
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

    /// Ends an unresponsive session. It is rejected permanently once the block is committed.
    pub(crate) fn block(&mut self, session: SessionId, fx: &mut Effects) {
        let time = self.wall_time();
        let known = self.leader.as_ref().is_none_or(|l| l.fences.contains_key(&session));
        if known {
            return;
        }
        let waits = self.end_shares_of(session, fx);
        let Some(l) = &mut self.leader else { return };
        if waits {
            l.pending_blocks.insert(session);
            return;
        }
        l.pending_blocks.remove(&session);
        let epoch = l.mint();
        let (dead, heard) = l.attached.get(&session).map_or((false, l.since), |a| (a.dead, a.last_seen));
        l.fences.insert(session, SessionFence { dead, ..fence(epoch, false, heard) });
        if !self.propose(&Command::BlockSession { session, epoch, time }, OnApply::Blocked { session })
            && let Some(l) = &mut self.leader
        {
            l.fences.remove(&session);
        }
    }
    /// Releases the leases of a session once its block is committed. The next sweep sends the fence to all servers.
    pub(crate) fn on_session_blocked(&mut self, session: SessionId, fx: &mut Effects) {
        let Some(l) = &self.leader else { return };
        if l.attached.get(&session).is_some_and(|a| !a.dead) {
            let holds = |f: &FileLease| f.holders.contains_key(&session);
            let held: Vec<InodeId> = l.files.iter().filter(|(_, f)| holds(f)).map(|(ino, _)| *ino).collect();
            held.into_iter().for_each(|ino| self.track_stale_pages(ino, session));
        }
        let Some(l) = &mut self.leader else { return };
        let writers = crate::fencing::writers_for(&self.state, l, session);
        if let Some(f) = l.fences.get_mut(&session) {
            let writable = |writers: Vec<SessionId>| {
                let may_write = |file: &FileLease| {
                    file.writer().is_some_and(|(s, _)| writers.contains(&s))
                        || file.revoked.iter().any(|d| writers.contains(&d.session))
                };
                l.files.iter().filter(|(_, file)| may_write(file)).map(|(ino, _)| *ino).collect()
            };
            (f.committed, f.writable) = (true, writers.map(writable));
        }
        if let Some(a) = l.attached.remove(&session) {
            l.nodes.remove(&a.incarnation);
            let m = FromMds::SessionGone { session, term: l.term };
            fx.send.push((NodeId::Client(a.incarnation), Msg::FromMds(m)));
        }
        l.openers.remove_session(session);
        let (mut written, mut released) = (vec![], vec![]);
        for (ino, f) in &mut l.files {
            let held = f.holders.remove(&session);
            if let Some(h) = &held {
                released.push((*ino, h.epoch));
            }
            let wrote = held.is_some_and(|h| h.kind == LeaseKind::Write);
            // Files that were already fenced chunk by chunk are settled, and other sessions may hold them by now.
            let open = f.revoked.iter().any(|d| d.session == session && !d.fenced_all);
            f.queue.retain(|w| w.session != session);
            if wrote {
                written.push(*ino);
            }
            // The session will not acknowledge the revocation. The session fence replaces the acknowledgement.
            f.revoked.retain(|d| d.session != session);
            if open {
                f.suspects.extend(self.state.all_chunks(*ino).map(|(_, c, _)| c));
            }
            if f.last_writer.is_some_and(|w| w.session == session) {
                f.last_writer = None;
            }
            l.dirty.insert(*ino);
        }
        for ino in written {
            for (_, c, _) in self.state.all_chunks(ino) {
                l.lasts.remove(&c);
            }
        }
        for (ino, epoch) in released {
            self.end_proxy_leases(ino, session, epoch, Ended::Fenced);
        }
        self.log.push(format!("session {session} ended; fencing it"));
    }

    /// Handles a server's acknowledgement of a session fence, with its reports on the affected replicas.
    pub(crate) fn handle_session_fenced(
        &mut self,
        cs: CsId,
        session: SessionId,
        epoch: LeaseEpoch,
        reports: Vec<ReplicaReport>,
        _fx: &mut Effects,
    ) {
        let Some(l) = &mut self.leader else { return };
        let taking: BTreeSet<ChunkId> = reports.iter().map(|r| r.chunk).filter(|c| l.is_taking_over(*c)).collect();
        let Some(f) = l.fences.get_mut(&session) else { return };
        if f.epoch != epoch || !f.acked_by.insert(cs) {
            return;
        }
        let (mut ends, mut listed) = (vec![], vec![]);
        for r in &reports {
            let Some(rec) = self.state.chunk(r.chunk) else { continue };
            let member = rec.view.members.iter().any(|m| m.cs == cs && m.copy == r.replica);
            // After a restart, a server no longer knows that all members have its last records. If the leader knows
            // that and nothing was written since, an unrelated session's end is no reason for a takeover, which could
            // drop slow members.
            let idle = l.files.get(&rec.ino).is_none_or(|f| f.writer().is_none() && f.revoked.is_empty());
            let old = !r.tail.is_empty() && idle && r.session != session && l.lasts.get(&r.chunk) == Some(&r.last);
            if old {
                mark!("session.old-tail");
            }
            let plain = (r.tail.is_empty() || old) && !r.unclean && !r.joining;
            if member && !plain {
                listed.push(r.chunk);
            }
            // A running takeover may have replaced this replica and has not reported the file size yet.
            if (member && !plain) || taking.contains(&r.chunk) {
                f.chunks.insert(r.chunk);
            }
            if !member {
                continue;
            }
            // For a replica with a tail, or one that is unclean or joining, the takeover decides whether the last
            // record counts and reports the size.
            if r.session == session && r.file_end > 0 && plain {
                ends.push(FileEnd {
                    ino: rec.ino,
                    epoch: r.written,
                    size: r.file_end,
                    mtime: r.mtime,
                    truncate_gen: r.truncate_gen,
                    zeroed: false,
                });
            }
        }
        // Do this at once, because a grant or reply in between would contain an outdated size.
        for chunk in listed {
            self.mark_suspect(chunk);
        }
        if !ends.is_empty() {
            mark!("session.ends-found");
            self.propose_ends(ends, None);
        }
    }

    /// Returns true if the server has not acknowledged some session fence.
    pub(crate) fn has_unacked_fence(&self, cs: CsId) -> bool {
        self.leader.as_ref().is_some_and(|l| l.fences.values().any(|f| !f.acked_by.contains(&cs)))
    }

    /// Returns the live sessions that have not attached in this term.
    pub(crate) fn unattached(&self) -> Vec<SessionId> {
        let Some(l) = &self.leader else { return vec![] };
        self.state
            .sessions()
            .filter(|(s, x)| x.block.is_none() && !l.attached.contains_key(s) && !l.fences.contains_key(s))
            .map(|(s, _)| s)
            .filter(|s| !l.closing.contains(s))
            .collect()
    }

    /// Returns true if every session from an earlier term has declared its leases or is being fenced. The attach
    /// timeout alone is not enough: if no request was waiting, an absent session was not fenced and may still hold
    /// leases.
    pub(crate) fn check_all_declared(&mut self) -> bool {
        let declared = self.leader.as_ref().is_some_and(|l| l.all_declared) || self.unattached().is_empty();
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
        let waiting = unheard || l.files.values().any(|f| !f.queue.is_empty() || !f.stats.is_empty());
        let old = now.since(since);
        let mut block: BTreeSet<SessionId> = expired.union(&l.pending_blocks).copied().collect();
        let hurry = waiting && self.cfg.rules.silent_sessions_fenced;
        if (hurry && old >= ATTACH_TIMEOUT) || old >= SESSION_TIMEOUT {
            mark!("session.unattached-blocked");
            block.extend(self.unattached());
        }
        for s in block {
            self.block(s, fx);
        }
        // Resend each fence until all servers acknowledge it. The session is settled once the reported chunks have been
        // taken over too. Until then a new leader must repeat the fence, because only the replicas know the file sizes.
        if self.leader.as_ref().is_none_or(|l| l.fences.is_empty()) {
            return;
        }
        let all: Vec<CsId> = self.servers.iter().filter(|(_, s)| s.registered).map(|(cs, _)| *cs).collect();
        let counts = |cs: CsId, s: &meta_state::Server| {
            s.incarnation.is_some() && self.state.admin_state(cs) != AdminState::Dropped
        };
        let needed: Vec<CsId> = self.state.servers().filter(|(cs, s)| counts(*cs, s)).map(|(cs, _)| cs).collect();
        let Some(l) = &mut self.leader else { return };
        let mut settle = vec![];
        let state = &self.state;
        let (lasts, ending) = (&l.lasts, &l.pending_updates);
        let open = |c: &ChunkId| {
            state.chunk(*c).is_some_and(|r| {
                !(lasts.contains_key(c) || state.lost_chunks().contains(c)) || ending.contains_key(&r.ino)
            })
        };
        for (session, f) in &mut l.fences {
            if !f.committed {
                continue;
            }
            if f.sent == Nanos::ZERO || now.since(f.sent) >= RETRY_INTERVAL {
                f.sent = now;
                for cs in all.iter().filter(|cs| !f.acked_by.contains(cs)) {
                    let m = MdsToCs::FenceSession { session: *session, epoch: f.epoch, dead: f.dead };
                    fx.send.push((NodeId::Cs(*cs), Msg::MdsToCs(m)));
                }
            }
            f.chunks.retain(open);
            if needed.iter().all(|cs| f.acked_by.contains(cs)) && f.chunks.is_empty() && !f.settling {
                f.settling = true;
                mark!("session.settled");
                settle.push(*session);
            }
        }
        for session in settle {
            if !self.propose(&Command::SettleSession { session }, OnApply::Settled { session })
                && let Some(f) = self.leader.as_mut().and_then(|l| l.fences.get_mut(&session))
            {
                f.settling = false;
            }
        }
    }
}
