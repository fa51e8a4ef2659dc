//! Merges, in which a replica adopts the ranges in which it may differ from a takeover's winner.

use super::Resync;
use super::pull::{Merge, Phase, Pull, Purpose};
use crate::replicas::Context;
use crate::work::{AfterPatch, ResyncStep};
use chunk_store::{Extent, StoreError};
use marks::coverage_point;
use replica::leader_commands::{ConvergeVerdict, state_after_merge};
use replica::member::union;
use replica::state::TAIL_BYTES_MAX;
use types::{ChunkId, LeaseEpoch, Member, NodeId, ReplicaId, Seq, SessionId, ViewVer};
use wire::{CompletedOp, CsToMds, Msg, RecordRange, ReplicaRequest};

/// A merge command from the leader.
pub(crate) struct MergeCommand {
    pub chunk: ChunkId,
    pub epoch: LeaseEpoch,
    pub replica: ReplicaId,
    pub winner: Member,
    pub last: Seq,
    pub ranges: Vec<RecordRange>,
    /// The shared-writer operations that the winner has applied.
    pub ops: Vec<CompletedOp>,
}

/// Builds the request used to fetch data on the leader's behalf. It carries the fence's epoch, which the source has
/// already promised, so the source does not compare `stable`.
pub(super) fn fetch_request(chunk: ChunkId, replica: ReplicaId, epoch: LeaseEpoch) -> ReplicaRequest {
    ReplicaRequest {
        chunk,
        replica,
        member: true,
        session: SessionId::GROUP,
        epoch,
        ver: ViewVer(0),
        degraded: true, // Does not claim that the view has all its replicas.
        stable: Seq(0),
        flushed: Seq(0),
        stamp: 0,
    }
}

impl Resync {
    pub fn merge(&mut self, cx: &mut Context, reply: NodeId, command: MergeCommand) {
        let MergeCommand { chunk, epoch, replica, winner, last, ranges, ops } = command;
        let Some(ranges) = union(&ranges, TAIL_BYTES_MAX) else {
            coverage_point!("merge.foreign-ranges");
            cx.log(format!("{chunk}: refused merge under epoch {epoch}: ranges are invalid or too large"));
            return send_result(cx, reply, chunk, replica, epoch, false);
        };
        let verdict = cx.member(chunk).check_converge(cx.cfg.cs, epoch, replica, winner, last, &ranges);
        let merge = Merge { last, ranges, ops, winner: None };
        match verdict {
            ConvergeVerdict::Ignore => {}
            ConvergeVerdict::Fail => send_result(cx, reply, chunk, replica, epoch, false),
            ConvergeVerdict::Done => {
                // The merge may be applied in memory but not yet durable. In that case its completion sends the reply.
                if cx.volatile(chunk).is_none_or(|volatile| volatile.is_idle()) {
                    send_result(cx, reply, chunk, replica, epoch, true);
                }
            }
            ConvergeVerdict::Keep => store_or_fail(cx, reply, (chunk, replica), epoch, &merge, Vec::new()),
            ConvergeVerdict::Pull => {
                if !self.pulls.get(&chunk).is_some_and(|p| p.epoch == epoch && p.to == replica && p.is_merge()) {
                    let purpose = Purpose::Merge { reply, merge, staged: Vec::new() };
                    let request = fetch_request(chunk, replica, epoch);
                    self.pulls.insert(chunk, Pull::new(&request, vec![winner], purpose, Phase::State));
                }
            }
        }
    }
    /// Completes a merge whose ranges have all been fetched.
    pub(super) fn apply_merge(&mut self, cx: &mut Context, chunk: ChunkId) {
        let Some(Pull { to, epoch, sources, purpose, .. }) = self.pulls.remove(&chunk) else { return };
        let (Purpose::Merge { reply, merge, mut staged }, Some(winner)) = (purpose, sources.first()) else { return };
        // A newer fence may have arrived while the pieces were being fetched.
        match cx.member(chunk).check_converge(cx.cfg.cs, epoch, to, *winner, merge.last, &merge.ranges) {
            ConvergeVerdict::Pull => {
                staged.sort_by_key(|extent| extent.offset);
                store_or_fail(cx, reply, (chunk, to), epoch, &merge, staged);
            }
            ConvergeVerdict::Ignore => coverage_point!("merge.overtaken"),
            _ => send_result(cx, reply, chunk, to, epoch, false),
        }
    }
}

fn store_or_fail(
    cx: &mut Context,
    reply: NodeId,
    (chunk, replica): (ChunkId, ReplicaId),
    epoch: LeaseEpoch,
    merge: &Merge,
    staged: Vec<Extent>,
) {
    // If the journal is merely full, the leader retries. Any other error fails this attempt.
    if let Err(error) = store(cx, reply, chunk, epoch, merge, staged)
        && cx.on_store_error(&error).is_some()
    {
        cx.log(format!("{chunk}: merge under epoch {epoch} failed: {error}"));
        send_result(cx, reply, chunk, replica, epoch, false);
    }
}

/// Writes the staged ranges, `last`, the tail and the epoch as one record, so that a crash cannot leave a partial merge.
fn store(
    cx: &mut Context,
    reply: NodeId,
    chunk: ChunkId,
    epoch: LeaseEpoch,
    merge: &Merge,
    staged: Vec<Extent>,
) -> Result<(), StoreError> {
    let stored = cx.store().replica(chunk).ok_or(StoreError::NoReplica(chunk))?;
    let mut state = state_after_merge(&cx.cfg.rules, stored, epoch, merge.last, &merge.ranges, &merge.ops);
    // Otherwise the size in a discarded record would take effect when this replica wins a later takeover.
    if let Some(winner) = merge.winner.as_ref().filter(|_| cx.cfg.rules.merges_carry_sizes) {
        state.adopt_file_end(winner);
        state.session = winner.session;
    }
    let then = AfterPatch::Resync(ResyncStep::Merged { reply, epoch });
    cx.patch(chunk, Some(state), staged, true, Some(merge.last), then)?;
    if let Some(volatile) = cx.volatile(chunk) {
        volatile.end_resync();
    }
    Ok(())
}

pub(super) fn send_result(
    cx: &mut Context,
    to: NodeId,
    chunk: ChunkId,
    replica: ReplicaId,
    epoch: LeaseEpoch,
    ok: bool,
) {
    cx.send(to, Msg::CsToMds(CsToMds::Converged { cs: cx.cfg.cs, chunk, replica, epoch, ok }));
}
