//! Chunk fences, after which a replica refuses requests of lower epochs.

use super::Fences;
use crate::replicas::Context;
use crate::resync::Resync;
use crate::work::{AfterPatch, AfterServerState};
use chunk_store::StoreError;
use marks::{coverage_point, invariant};
use replica::leader_commands::{ClearVerdict, FenceVerdict};
use replica::member::{lost_report, report, store_fence};
use replica::state::ReplicaState;
use types::{ChunkId, LeaseEpoch, Nanos, NodeId, ReplicaId, Seq, SessionId};
use wire::{CsToMds, Msg, ReplicaReport};

/// How long a completed fence is retained, so that a retry does not wait for read leases granted after the original.
const FENCE_RETENTION: Nanos = Nanos::from_secs(30);

/// A leader's command to fence a replica.
pub(crate) struct ChunkFence {
    pub reply: NodeId,
    pub chunk: ChunkId,
    pub epoch: LeaseEpoch,
    pub replica: ReplicaId,
    /// The session whose read leases must expire.
    pub against: SessionId,
}

/// A chunk fence whose reply is pending, or was sent and may be requested again.
pub(super) struct Wait {
    reply: NodeId,
    /// The replica that the leader expects.
    replica: ReplicaId,
    /// When the read leases granted before the fence was stored expire.
    until: Nanos,
    /// Number of changes that are not yet durable.
    storing: u32,
    has_replied: bool,
    /// The fence marked an unclean replica as clean.
    marks_clean: bool,
}

impl Wait {
    /// The earliest time for a pending reply, once the fence is durable.
    pub fn reply_time(&self) -> Option<Nanos> {
        (!self.has_replied && self.storing == 0).then_some(self.until)
    }
}

impl Fences {
    pub fn fence_chunk(&mut self, cx: &mut Context, resync: &mut Resync, fence: &ChunkFence, initial: bool) {
        let state = match cx.member(fence.chunk).check_fence(fence.chunk, fence.epoch, fence.replica, initial) {
            FenceVerdict::Ignore => return,
            FenceVerdict::Report(report) => {
                // An older replica in the place of a lost one proves nothing about that one.
                let is_described = report.absent == cx.store().replica(fence.chunk).is_none();
                let described = is_described.then(|| cx.member(fence.chunk));
                let sessions = described.map_or(Vec::new(), |own| own.witnessed_sessions(fence.chunk, initial));
                let Some(writers) = described.and_then(|own| own.lost_writers(fence.chunk, initial)) else {
                    return send_fenced(cx, fence.reply, fence.epoch, report, sessions);
                };
                let reply = CsToMds::FencedAfterPowerLoss { epoch: fence.epoch, report, sessions, writers };
                return cx.send(fence.reply, Msg::CsToMds(reply));
            }
            FenceVerdict::Store(state) => Some(state),
            FenceVerdict::Known => None,
        };
        self.start(cx, resync, fence, state, false);
    }
    /// Marks a replica that went through a power loss as clean and fences it, if it ends at the same record as a clean one.
    pub fn mark_clean(
        &mut self,
        cx: &mut Context,
        resync: &mut Resync,
        fence: &ChunkFence,
        written: LeaseEpoch,
        last: Seq,
    ) {
        let ChunkFence { reply, chunk, epoch, replica, .. } = *fence;
        let state = match cx.member(chunk).check_clear(chunk, epoch, replica, written, last) {
            ClearVerdict::Ignore => return,
            ClearVerdict::Fail => {
                let report = cx.store().replica(chunk).map_or_else(|| lost_report(chunk, replica), report);
                return send_marked_clean(cx, reply, epoch, false, report);
            }
            ClearVerdict::Store(state) => Some(*state),
            ClearVerdict::Known => None,
        };
        self.start(cx, resync, fence, state, true);
    }
    /// Stores a fence and, unless already stored, the replica's state under it. The reply is sent once both are durable
    /// and earlier read leases have expired.
    fn start(
        &mut self,
        cx: &mut Context,
        resync: &mut Resync,
        fence: &ChunkFence,
        state: Option<ReplicaState>,
        marks_clean: bool,
    ) {
        let (key, reply) = ((fence.chunk, fence.epoch), fence.reply);
        if let Some(wait) = self.chunks.get_mut(&key) {
            (wait.reply, wait.has_replied) = (reply, false);
            wait.marks_clean |= marks_clean;
            return;
        }
        let until = cx.replicas.read_leases_end(fence.against, cx.cfg);
        match store(cx, resync, fence, state) {
            Ok(storing) => {
                let replica = fence.replica;
                self.chunks.insert(key, Wait { reply, replica, until, storing, has_replied: false, marks_clean });
            }
            Err(error) => _ = cx.on_store_error(&error), // The leader retries.
        }
    }
    pub fn on_chunk_fence_stored(&mut self, chunk: ChunkId, epoch: LeaseEpoch) {
        if let Some(wait) = self.chunks.get_mut(&(chunk, epoch)) {
            wait.storing = wait.storing.saturating_sub(1);
        }
    }
    pub fn on_replica_deleted(&mut self, chunk: ChunkId) {
        self.chunks.retain(|(fenced, _), _| *fenced != chunk);
    }

    pub(super) fn reply_for_chunks(&mut self, cx: &mut Context) {
        self.chunks.retain(|&(chunk, epoch), wait| {
            if wait.reply_time().is_none_or(|time| cx.now < time) {
                return !wait.has_replied || cx.now.since(wait.until) < FENCE_RETENTION;
            }
            let Some(stored) = cx.store().replica(chunk) else { return false };
            if stored.promised > epoch && !stored.unclean {
                coverage_point!("fence.overtaken");
                return false; // A higher epoch has superseded this fence, so the leader no longer needs the reply.
            }
            if cx.replicas.has_changes_in_flight(chunk) {
                coverage_point!("fence.waits-for-writes");
                return true; // Writes accepted before the fence must complete first.
            }
            invariant!(stored.promised >= epoch, "a fence is stored before it is acknowledged: chunk {chunk}");
            let report = report(stored);
            match wait.marks_clean {
                true => send_marked_clean(cx, wait.reply, epoch, true, report),
                false if report.replica == wait.replica => send_fenced(cx, wait.reply, epoch, report, Vec::new()),
                // The leader treats the result of an uncommitted replacement as unclean.
                false => send_fenced(cx, wait.reply, epoch, report, cx.member(chunk).witnessed_sessions(chunk, false)),
            }
            wait.has_replied = true;
            true
        });
    }
}

/// Returns the number of changes that were submitted.
fn store(
    cx: &mut Context,
    resync: &mut Resync,
    fence: &ChunkFence,
    state: Option<ReplicaState>,
) -> Result<u32, StoreError> {
    let mut changes = 0;
    let mut server = cx.store().server().clone();
    if store_fence(&mut server, fence.against, fence.epoch) {
        cx.storage.set_server(server, AfterServerState::ChunkFence(fence.chunk, fence.epoch))?;
        changes += 1;
    }
    if state.is_some() {
        // The fence cancels any resync or merge of an older epoch.
        resync.cancel(fence.chunk);
        cx.patch(fence.chunk, state, Vec::new(), true, None, AfterPatch::FenceStored(fence.epoch))?;
        changes += 1;
    }
    Ok(changes)
}

fn send_fenced(cx: &mut Context, to: NodeId, epoch: LeaseEpoch, report: ReplicaReport, sessions: Vec<SessionId>) {
    let reply = match sessions.is_empty() {
        true => CsToMds::Fenced { cs: cx.cfg.cs, incarnation: cx.cfg.incarnation, epoch, report },
        false => CsToMds::FencedWitness { epoch, report, sessions },
    };
    cx.send(to, Msg::CsToMds(reply));
}

fn send_marked_clean(cx: &mut Context, to: NodeId, epoch: LeaseEpoch, ok: bool, report: ReplicaReport) {
    cx.send(to, Msg::CsToMds(CsToMds::MarkedClean { cs: cx.cfg.cs, epoch, ok, report }));
}
