//! Replacements, in which a new replica adopts the whole content and state of a takeover's winner.

use super::Resync;
use super::merge::fetch_request;
use super::pull::{Phase, Pull, Purpose};
use crate::replicas::Context;
use crate::work::{AfterPatch, ResyncStep};
use chunk_store::StoreError;
use replica::leader_commands::{ReplaceVerdict, state_after_replace};
use replica::member::{lost_report, report};
use types::{ChunkId, LeaseEpoch, Member, NodeId, ReplicaId};
use wire::{CsToMds, Msg, ReplicaReport};

/// A replacement command from the leader.
pub(crate) struct ReplaceCommand {
    pub chunk: ChunkId,
    pub epoch: LeaseEpoch,
    pub replica: ReplicaId,
    pub supersedes: ReplicaId,
    pub source: Member,
}

impl Resync {
    pub fn replace(&mut self, cx: &mut Context, reply: NodeId, command: ReplaceCommand) {
        let ReplaceCommand { chunk, epoch, replica, supersedes, source } = command;
        let is_this = |p: &Pull| p.to == replica && p.epoch == epoch && matches!(p.purpose, Purpose::Replace { .. });
        if self.pulls.get(&chunk).is_some_and(is_this) {
            return;
        }
        let result = match cx.member(chunk).check_replace(chunk, cx.cfg.cs, epoch, replica, supersedes, source) {
            ReplaceVerdict::Ignore => return,
            ReplaceVerdict::Fail => return send_result(cx, reply, chunk, replica, epoch, false),
            ReplaceVerdict::Done => {
                if cx.volatile(chunk).is_none_or(|volatile| volatile.is_idle()) {
                    send_result(cx, reply, chunk, replica, epoch, true);
                }
                return;
            }
            ReplaceVerdict::Adopt(state) => {
                self.cancel(chunk);
                let then = AfterPatch::Resync(ResyncStep::Replaced { reply, epoch });
                cx.patch(chunk, Some(state), Vec::new(), true, None, then)
            }
            ReplaceVerdict::Rebuild(fresh) => {
                self.install_replica(cx, fresh, ResyncStep::ReplacementStarted).map(|()| {
                    let (request, purpose) =
                        (fetch_request(chunk, replica, epoch), Purpose::Replace { reply, state: None });
                    self.pulls.insert(chunk, Pull::new(&request, vec![source], purpose, Phase::Begin));
                })
            }
        };
        if let Err(error) = result
            && cx.on_store_error(&error).is_some()
        {
            cx.log(format!("{chunk}: replacement under epoch {epoch} failed: {error}"));
            send_result(cx, reply, chunk, replica, epoch, false);
        }
    }
    pub(super) fn on_replaced(&mut self, cx: &mut Context, chunk: ChunkId, reply: NodeId, epoch: LeaseEpoch) {
        let was_fetched = self.pulls.remove(&chunk).is_some();
        let Some(last) = cx.store().replica(chunk).map(|stored| stored.last) else { return };
        let Some(volatile) = cx.volatile(chunk) else { return };
        volatile.end_resync();
        if was_fetched {
            volatile.set_durable(last); // All of it was flushed before the new state was written.
        }
        let replica = volatile.replica();
        send_result(cx, reply, chunk, replica, epoch, true);
    }
}

/// Completes a replacement whose data has been fetched and flushed.
pub(super) fn adopt_state(
    cx: &mut Context,
    pull: &Pull,
    reply: NodeId,
    source: &ReplicaReport,
) -> Result<(), StoreError> {
    let state = state_after_replace(pull.to, pull.epoch, source);
    let (last, then) = (state.last, AfterPatch::Resync(ResyncStep::Replaced { reply, epoch: pull.epoch }));
    cx.patch(pull.chunk, Some(state), Vec::new(), true, Some(last), then)
}

pub(super) fn send_result(
    cx: &mut Context,
    to: NodeId,
    chunk: ChunkId,
    replica: ReplicaId,
    epoch: LeaseEpoch,
    ok: bool,
) {
    let stored = cx.store().replica(chunk).filter(|stored| stored.replica == replica);
    let report = stored.map_or_else(|| lost_report(chunk, replica), report);
    cx.send(to, Msg::CsToMds(CsToMds::Replaced { cs: cx.cfg.cs, epoch, ok, report }));
}
