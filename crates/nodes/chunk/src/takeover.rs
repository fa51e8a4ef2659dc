//! The chunk server's handling of fences: storing them, waiting for read leases and in-flight writes, and replying.

use crate::server::{ChunkServer, Continuation, FenceWait, ServerContinuation, SessionWait, Work};
use host::node::Effects;
use marks::mark;
use replica::leader_commands::{ClearVerdict, FenceVerdict};
use replica::member::{has_ended, lost_report, needs_fence_report, report, store_fence};
use replica::state::ReplicaState;
use types::{ChunkId, LeaseEpoch, Nanos, NodeId, ReplicaId, Seq, SessionId};
use wire::{CsToMds, Msg, ReplicaReport};

/// How long a completed fence is retained, so that a retry does not wait for read leases granted after the original.
const FENCE_RETENTION: Nanos = Nanos::from_secs(30);

/// A command to mark an unclean replica as clean if it ends at the same record as a clean one.
pub(crate) struct Clear {
    pub chunk: ChunkId,
    pub epoch: LeaseEpoch,
    pub copy: ReplicaId,
    pub against: SessionId,
    pub written: LeaseEpoch,
    pub last: Seq,
}

impl ChunkServer {
    /// Blocks a session permanently. The reply is sent once the block is durable, the session's writes have completed
    /// and its read leases have expired. The read leases of a `dead` process are not waited for.
    pub(crate) fn fence_session(&mut self, reply: NodeId, session: SessionId, epoch: LeaseEpoch, dead: bool) {
        if !session.is_some() || session == SessionId::GROUP {
            return;
        }
        let key = (session, epoch);
        if dead {
            mark!("fence.session-dead");
            self.read_leases.revoke(session);
        }
        if let Some(w) = self.session_fences.get_mut(&key) {
            mark!("fence.session-again");
            w.reply = reply;
            if dead {
                w.until = Nanos::ZERO;
            }
            return;
        }
        let known = self.store.server().blocked.get(&session).is_some_and(|e| *e >= epoch)
            || has_ended(self.store.server(), session);
        // A blocked session gets no new read leases, so only the existing ones have to expire.
        let until = self.read_leases.fence_reply_time(session, &self.cfg.rules);
        if !known {
            let mut s = self.store.server().clone();
            s.blocked.insert(session, epoch);
            if let Err(e) = self.set_server(s, ServerContinuation::Session(session, epoch)) {
                self.handle_store_error(&e);
                return; // The leader retries.
            }
        }
        // A block that an earlier fence or a registration stored may not be durable yet.
        let storing = !known || self.server_pending();
        if known && storing {
            let s = self.store.server().clone();
            if let Err(e) = self.set_server(s, ServerContinuation::Session(session, epoch)) {
                self.handle_store_error(&e);
                return;
            }
        }
        self.session_fences.insert(key, SessionWait { reply, until, storing });
    }
    fn server_pending(&self) -> bool {
        self.works.values().any(|w| matches!(w, Work::Server(_)))
    }

    /// Fences one chunk: lower epochs are refused from now on.
    #[allow(clippy::too_many_arguments)]
    pub(crate) fn fence_chunk(
        &mut self,
        reply: NodeId,
        chunk: ChunkId,
        epoch: LeaseEpoch,
        copy: ReplicaId,
        initial: bool,
        against: SessionId,
        fx: &mut Effects,
    ) {
        let verdict = self.replica_context(chunk).check_fence(chunk, epoch, copy, initial);
        let state = match verdict {
            FenceVerdict::Ignore => return,
            FenceVerdict::Report(r) => return self.send_fenced(reply, epoch, r, fx),
            FenceVerdict::Store(s) => Some(s),
            FenceVerdict::Known => None,
        };
        self.await_fence(reply, chunk, epoch, against, state, false);
    }
    /// Marks a replica that went through a power loss as clean, and fences it.
    pub(crate) fn clear_unclean(&mut self, reply: NodeId, c: Clear, fx: &mut Effects) {
        let state = match self.replica_context(c.chunk).check_clear(c.epoch, c.copy, c.written, c.last) {
            ClearVerdict::Ignore => return,
            ClearVerdict::Fail => {
                let report = self.store.replica(c.chunk).map_or_else(|| lost_report(c.chunk, c.copy), report);
                return self.send_cleared(reply, c.epoch, false, report, fx);
            }
            ClearVerdict::Store(s) => Some(*s),
            ClearVerdict::Known => None,
        };
        self.await_fence(reply, c.chunk, c.epoch, c.against, state, true);
    }
    /// Stores a fence and, unless already stored, the replica's state under it. The reply is sent once both are durable
    /// and earlier read leases have expired.
    fn await_fence(
        &mut self,
        reply: NodeId,
        chunk: ChunkId,
        epoch: LeaseEpoch,
        against: SessionId,
        state: Option<ReplicaState>,
        cleared: bool,
    ) {
        if let Some(w) = self.fences.get_mut(&(chunk, epoch)) {
            w.reply = reply;
            w.answered = false;
            w.cleared |= cleared;
            return;
        }
        let until = self.read_leases.fence_reply_time(against, &self.cfg.rules);
        let mut storing = 0;
        let mut server = self.store.server().clone();
        if store_fence(&mut server, against, epoch) {
            if let Err(e) = self.set_server(server, ServerContinuation::Fence(chunk, epoch)) {
                self.handle_store_error(&e);
                return; // The leader retries.
            }
            storing += 1;
        }
        if let Some(s) = state {
            // The fence cancels any resync or merge of an older epoch.
            self.pulls.remove(&chunk);
            if let Err(e) = self.patch(chunk, Some(s), Vec::new(), true, None, Continuation::FenceStored(epoch)) {
                self.handle_store_error(&e);
                return;
            }
            storing += 1;
        }
        self.fences.insert((chunk, epoch), FenceWait { reply, until, storing, answered: false, cleared });
    }
    pub(crate) fn fence_stored(&mut self, chunk: ChunkId, epoch: LeaseEpoch) {
        if let Some(w) = self.fences.get_mut(&(chunk, epoch)) {
            w.storing = w.storing.saturating_sub(1);
        }
    }

    /// Replies to the fences that have nothing left to wait for.
    pub(crate) fn advance_fences(&mut self, now: Nanos, fx: &mut Effects) {
        self.fences.retain(|_, w| !w.answered || now.since(w.until) < FENCE_RETENTION);
        let due: Vec<(ChunkId, LeaseEpoch)> = self
            .fences
            .iter()
            .filter(|(_, w)| !w.answered && w.storing == 0 && now >= w.until)
            .map(|(k, _)| *k)
            .collect();
        for (chunk, epoch) in due {
            let Some(c) = self.store.replica(chunk) else {
                self.fences.remove(&(chunk, epoch));
                continue;
            };
            if c.promised > epoch && !c.unclean {
                mark!("fence.overtaken");
                // A higher epoch has superseded this fence, so the leader no longer needs the reply.
                self.fences.remove(&(chunk, epoch));
                continue;
            }
            let r = report(c);
            if self.volatile.get(&chunk).is_some_and(|l| !l.is_idle()) {
                mark!("fence.waits-for-writes");
                continue; // Writes accepted before the fence must complete first.
            }
            let Some(w) = self.fences.get_mut(&(chunk, epoch)) else { continue };
            w.answered = true;
            let (reply, cleared) = (w.reply, w.cleared);
            if cleared {
                self.send_cleared(reply, epoch, true, r, fx);
            } else {
                self.send_fenced(reply, epoch, r, fx);
            }
        }
        let due: Vec<(SessionId, LeaseEpoch)> = self
            .session_fences
            .iter()
            .filter(|((s, _), w)| !w.storing && now >= w.until && !self.outstanding.contains_key(s))
            .map(|(k, _)| *k)
            .collect();
        for (session, epoch) in due {
            let Some(w) = self.session_fences.remove(&(session, epoch)) else { continue };
            let reports = self.store.replicas().filter(|c| needs_fence_report(&self.cfg.rules, c, session)).map(|c| {
                // Keep the reports small, as one message lists them all. The leader only needs to know whether there is
                // a tail; the chunk fence returns the rest.
                let tail = c.tail.last().copied().into_iter().collect();
                ReplicaReport { recent: None, tail, ops: Vec::new(), ..report(c) }
            });
            let reports = reports.collect();
            let msg = CsToMds::SessionFenced { cs: self.cfg.cs, session, epoch, reports };
            fx.send.push((w.reply, Msg::CsToMds(msg)));
        }
    }
    fn send_fenced(&mut self, reply: NodeId, epoch: LeaseEpoch, report: ReplicaReport, fx: &mut Effects) {
        let msg = CsToMds::Fenced { cs: self.cfg.cs, incarnation: self.cfg.incarnation, epoch, report };
        fx.send.push((reply, Msg::CsToMds(msg)));
    }

    fn send_cleared(&mut self, reply: NodeId, epoch: LeaseEpoch, ok: bool, report: ReplicaReport, fx: &mut Effects) {
        fx.send.push((reply, Msg::CsToMds(CsToMds::MarkedClean { cs: self.cfg.cs, epoch, ok, report })));
    }
}
