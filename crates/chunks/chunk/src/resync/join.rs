//! Joins, in which a new replica receives the chunk's writes while it fetches the older data from the members.

use super::Resync;
use super::pull::{Phase, Pull, Purpose};
use crate::replicas::{Context, ResyncProgress};
use crate::work::{AfterPatch, Requester, ResyncStep};
use chunk_store::StoreError;
use marks::coverage_point;
use replica::join_history::JoinHistory;
use replica::member::JoinVerdict;
use replica::state::{Joining, ReplicaState};
use types::{ChunkId, Member, NodeId, Seq, Term, ViewVer};
use wire::{DataCtl, Msg, Refusal, ReplicaReport, ReplicaRequest};

impl Resync {
    /// Starts a join. If the old replica's promised epoch is from before the term `trusted_from`, its pages are compared
    /// instead of trusting the dirty map.
    pub fn start_join(
        &mut self,
        cx: &mut Context,
        from: NodeId,
        request: &ReplicaRequest,
        base: Seq,
        trusted_from: Term,
    ) {
        let (chunk, requester) = (request.chunk, Requester::new(from, request));
        match cx.check_available().and_then(|()| cx.member(chunk).check_join_start(request, base)) {
            Err(refusal) => self.send_join_state(cx, &requester, Some(refusal)),
            Ok(JoinVerdict::Known) => self.confirm_start(cx, requester),
            Ok(JoinVerdict::Handover) => match self.hand_over(cx, request, base) {
                Ok(()) => self.confirm_start(cx, requester),
                Err(refusal) => self.send_join_state(cx, &requester, Some(refusal)),
            },
            Ok(JoinVerdict::Fresh(_)) if cx.replicas.is_deleted(chunk, request.replica) => {
                self.send_join_state(cx, &requester, Some(Refusal::NoReplica))
            }
            Ok(JoinVerdict::Fresh(mut fresh)) => {
                let is_unverified = cx.store().replica(chunk).is_some_and(|old| old.promised.term() < trusted_from);
                if let Some(base) = fresh.resync_base.as_mut().filter(|_| is_unverified) {
                    base.ver = ViewVer(0);
                }
                match self.install_replica(cx, *fresh, ResyncStep::JoinStarted) {
                    Ok(()) => {
                        set_driver(cx, requester);
                        if let Some(volatile) = cx.volatile(chunk) {
                            volatile.join = Some(Box::new(JoinHistory::new(base)));
                        }
                    }
                    Err(error) => {
                        if let Some(refusal) = cx.on_store_error(&error) {
                            self.send_join_state(cx, &requester, Some(refusal));
                        }
                    }
                }
            }
        }
    }
    fn confirm_start(&self, cx: &mut Context, requester: Requester) {
        if set_driver(cx, requester).is_none_or(|progress| progress.started) {
            self.send_join_state(cx, &requester, None);
        }
    }
    /// Continues a join under the higher epoch of `request`.
    fn hand_over(&mut self, cx: &mut Context, request: &ReplicaRequest, base: Seq) -> Result<(), Refusal> {
        let (chunk, rules, now) = (request.chunk, cx.cfg.rules, cx.now);
        let mut state = cx.store().replica(chunk).cloned().ok_or(Refusal::NoReplica)?;
        let volatile = cx.volatile(chunk).ok_or(Refusal::NoReplica)?;
        let held = volatile.held();
        let history = volatile.join.as_mut().ok_or(Refusal::NoReplica)?;
        history.check_handover(&rules, base, (state.last, held), now)?;
        state.promised = request.epoch;
        state.advance_watermarks(base, Seq(0));
        let stored = cx.patch(chunk, Some(state), Vec::new(), false, None, AfterPatch::Nothing);
        stored.map_err(|error| cx.on_store_error(&error).unwrap_or(Refusal::Starting))?;
        coverage_point!("join.handed-over");
        if let Some(pull) = self.pulls.get_mut(&chunk).filter(|pull| pull.to == request.replica) {
            pull.continue_under(request, base);
        }
        Ok(())
    }
    pub(super) fn on_join_started(&mut self, cx: &mut Context, chunk: ChunkId) {
        let Some(progress) = cx.volatile(chunk).and_then(|volatile| volatile.resync_mut()) else { return };
        progress.started = true;
        if let Some(requester) = progress.requester {
            self.send_join_state(cx, &requester, None);
        }
    }

    /// Starts to fetch the data of a join from `sources`, or reports the progress.
    pub fn pull(&mut self, cx: &mut Context, from: NodeId, request: &ReplicaRequest, mut sources: Vec<Member>) {
        let (chunk, requester) = (request.chunk, Requester::new(from, request));
        if let Err(refusal) = cx.check_available().and_then(|()| cx.member(chunk).check_pull(request)) {
            return self.send_join_state(cx, &requester, Some(refusal));
        }
        if let Some(history) = cx.volatile(chunk).and_then(|volatile| volatile.join.as_mut()) {
            history.note_acknowledged(request.stable);
        }
        sources.retain(|member| member.cs != cx.cfg.cs);
        if set_driver(cx, requester).is_some_and(|progress| progress.started) {
            match self.pulls.get_mut(&chunk) {
                Some(pull) if pull.to == request.replica && pull.epoch == request.epoch => {
                    pull.stable = pull.stable.max(request.stable);
                    pull.flushed = pull.flushed.max(request.flushed);
                    if request.ver >= pull.ver {
                        (pull.ver, pull.degraded) = (request.ver, request.degraded);
                    }
                    pull.sources = sources;
                }
                _ => {
                    let mut pull = Pull::new(request, sources, Purpose::Join { state: None }, Phase::State);
                    let base = cx.store().replica(chunk).and_then(|stored| stored.resync_base.as_ref());
                    pull.since = base.map(|base| base.ver).filter(|ver| *ver != ViewVer(0));
                    self.pulls.insert(chunk, pull);
                }
            }
        }
        self.send_join_state(cx, &requester, None);
    }
    pub(super) fn on_join_copied(&mut self, cx: &mut Context, chunk: ChunkId) {
        let pull = self.pulls.remove(&chunk);
        let progress = cx.volatile(chunk).and_then(|volatile| volatile.end_resync());
        if let (Some(requester), Some(Pull { done, total, .. })) = (progress.and_then(|p| p.requester), pull) {
            let ans = cx.build_reply(&requester, None, false);
            cx.send(requester.node, Msg::Data(DataCtl::JoinState { ans, copied: true, done, total }));
        }
    }

    fn send_join_state(&self, cx: &mut Context, to: &Requester, refusal: Option<Refusal>) {
        // Report the resync as complete only once that flag is durable, not as soon as it is set in memory.
        let is_marked = cx.store().replica(to.chunk).is_none_or(|stored| !stored.is_incomplete());
        let is_durable = cx.volatile(to.chunk).is_none_or(|volatile| volatile.resync().is_none());
        let copied = refusal.is_none() && is_marked && is_durable;
        let pull = self.pulls.get(&to.chunk).filter(|pull| pull.to == to.replica);
        let (done, total) = pull.map_or((0, 0), |pull| (pull.done, pull.total));
        let ans = cx.build_reply(to, refusal, false);
        cx.send(to.node, Msg::Data(DataCtl::JoinState { ans, copied, done, total }));
    }
}

/// Records who drives the join, if one is running.
fn set_driver<'a>(cx: &'a mut Context, requester: Requester) -> Option<&'a ResyncProgress> {
    let progress = cx.volatile(requester.chunk)?.resync_mut()?;
    progress.requester = Some(requester);
    Some(progress)
}

/// Stores that a joining replica has all its data.
pub(super) fn mark_copied(
    cx: &mut Context,
    mut state: ReplicaState,
    source: Option<&ReplicaReport>,
) -> Result<(), StoreError> {
    if let Some(source) = source {
        state.adopt_source_metadata(source);
    }
    state.joining = state.joining.map(|joining| Joining { copied: true, ..joining });
    cx.patch(state.chunk, Some(state), Vec::new(), true, None, AfterPatch::Resync(ResyncStep::Copied))
}
