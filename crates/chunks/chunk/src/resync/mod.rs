//! Fetches the content of replicas from other servers, for joins, merges and replacements. [`source`] is the other side.

mod digests;
mod fetch;
mod join;
mod merge;
mod pieces;
mod pull;
mod rate_limit;
mod replace;
pub(crate) mod source;
mod versions;

use crate::replicas::{Context, VersionMode};
use crate::storage::ReserveUse;
use crate::work::{AfterPatch, ResyncStep, Work};
use chunk_store::{Extent, StoreError, Ticket};
use marks::coverage_point;
pub(crate) use merge::MergeCommand;
use pull::{Phase, Pull, Purpose};
use rate_limit::RateLimit;
pub(crate) use replace::ReplaceCommand;
use replica::state::ReplicaState;
use std::collections::{BTreeMap, VecDeque};
use types::{BLOCK, ChunkId, CsId, Nanos, NodeId, ReplicaId, Seq};
use versions::{Progress, VersionFetch};
use wire::versions::VersionMsg;
use wire::{DataCtl, DataMsg, Msg, ReplicaReply};

/// Maximum number of concurrent resyncs. Merges do not count towards it.
const CONCURRENT_RESYNCS_MAX: usize = 8;

#[derive(Default)]
pub(crate) struct Resync {
    pulls: BTreeMap<ChunkId, Pull>,
    last_piece_id: u32,
    rate_limit: RateLimit,
    /// Pieces that arrived while the store had no space.
    held_pieces: VecDeque<(NodeId, DataMsg)>,
    /// Bytes fetched by this incarnation.
    fetched: u64,
}

impl Resync {
    pub fn is_idle(&self) -> bool {
        self.pulls.is_empty()
    }
    pub fn fetched_bytes(&self) -> u64 {
        self.fetched
    }
    /// Returns the bytes that each running join has completed.
    pub fn join_progress(&self) -> Vec<(ChunkId, u64)> {
        let joins = self.pulls.values().filter(|pull| pull.is_join());
        joins.map(|pull| (pull.chunk, u64::from(pull.done) * u64::from(BLOCK))).collect()
    }
    /// Limits joins to this many bytes per second.
    pub fn set_rate_limit(&mut self, rate: Option<u64>) {
        self.rate_limit.set(rate);
    }
    pub fn rate_limit(&self) -> &RateLimit {
        &self.rate_limit
    }
    /// Counts other recovery traffic against the limit of the joins.
    pub fn charge(&mut self, now: Nanos, bytes: u64) {
        self.fetched += bytes;
        self.rate_limit.spend(now, bytes);
    }
    pub fn cancel(&mut self, chunk: ChunkId) {
        self.pulls.remove(&chunk);
    }
    pub fn cancel_all(&mut self) {
        self.pulls.clear();
    }
    /// When [`Self::step`] must be called next. `postpone` replaces the deadline of a pull that is overdue.
    pub fn deadline(&self, now: Nanos, postpone: impl Fn(Nanos) -> Nanos) -> Nanos {
        let Some(first) = self.pulls.values().map(|pull| postpone(pull.deadline())).min() else { return Nanos::NEVER };
        first.min(self.rate_limit.blocked_until(now).unwrap_or(Nanos::NEVER))
    }

    /// Advances all pulls: stores held pieces, sends requests, and fails or completes pulls.
    pub fn step(&mut self, cx: &mut Context) {
        self.retry_pieces(cx);
        let mut chunks: Vec<ChunkId> = self.pulls.keys().copied().collect();
        // Replacements and merges go first, because they block writes and joins do not.
        chunks.sort_by_key(|chunk| self.pulls[chunk].is_join());
        let mut resyncs = 0;
        let mut requests: Vec<(CsId, DataCtl)> = Vec::new();
        for chunk in chunks {
            let Some(pull) = self.pulls.get_mut(&chunk) else { continue };
            if !pull.is_merge() {
                if pull.phase != Phase::Settling && !cx.member(chunk).accepts_resync_data(pull.to, pull.epoch) {
                    self.pulls.remove(&chunk);
                    continue;
                }
                resyncs += 1;
                if resyncs > CONCURRENT_RESYNCS_MAX || cx.store().is_busy() {
                    continue;
                }
            }
            let skips_present = cx.cfg.rules.resync_only_missing && !pull.is_merge();
            let present = cx.replicas.get(chunk).and_then(|volatile| volatile.resync()).filter(|_| skips_present);
            let rate_limit = if pull.is_join() { &mut self.rate_limit } else { &mut RateLimit::default() };
            if let Err(reason) = pull.step(cx.now, &mut self.last_piece_id, present, rate_limit, &mut requests) {
                self.fail(cx, chunk, reason);
            } else if pull.is_complete() || pull.phase == Phase::Versions {
                self.fetch_versions(cx, chunk);
            }
        }
        cx.fx.send.extend(requests.into_iter().map(|(cs, request)| (NodeId::Cs(cs), Msg::Data(request))));
    }
    /// Continues a pull that has all current data.
    fn fetch_versions(&mut self, cx: &mut Context, chunk: ChunkId) {
        let Some(pull) = self.pulls.get_mut(&chunk) else { return };
        let has_own = !pull.is_merge() && cx.has_versions(chunk);
        let progress = cx.volatile(chunk).and_then(|volatile| volatile.resync_mut()).filter(|_| !pull.is_merge());
        if pull.phase != Phase::Versions {
            if !pull.has_versions && !has_own && progress.as_ref().is_none_or(|progress| !progress.needs_versions) {
                progress.into_iter().for_each(|progress| progress.version_mode = VersionMode::Keep);
                return self.flush_fetched(cx, chunk);
            }
            let ranges =
                if let Purpose::Merge { merge, .. } = &pull.purpose { Some(merge.ranges.clone()) } else { None };
            pull.versions = Some(Box::new(VersionFetch::new(cx, chunk, ranges)));
            pull.enter(Phase::Versions);
        }
        if pull.is_join() && self.rate_limit.blocked_until(cx.now).is_some() {
            return;
        }
        let reserve = reserve_use(cx, pull);
        let Some((source, versions)) = pull.current().zip(pull.versions.as_mut()) else { return };
        self.last_piece_id = self.last_piece_id.wrapping_add(1);
        let id = self.last_piece_id.into();
        let result = match cx.with_reserve(reserve, |cx| versions.step(cx, source, id)) {
            Ok(Progress::Waiting) => Ok(()),
            Ok(Progress::Complete) => return self.flush_fetched(cx, chunk),
            Ok(Progress::SourceFailed) => pull.next_source(),
            Err(error) => {
                // The next attempt then starts without them.
                if matches!(error, StoreError::CorruptVersions(_)) && !pull.is_merge() {
                    _ = cx.clear_versions(chunk);
                }
                Err("failed to store the versions of blocks")
            }
        };
        result.unwrap_or_else(|reason| self.fail(cx, chunk, reason));
    }
    /// Handles a source's reply to a query for versions.
    pub fn on_source_versions(&mut self, now: Nanos, chunk: ChunkId, reply: VersionMsg) {
        let Some(pull) = self.pulls.get_mut(&chunk) else { return };
        if let VersionMsg::Data(data) = &reply {
            self.fetched += data.payload.len() as u64;
            self.rate_limit.spend(now, if pull.is_join() { data.payload.len() as u64 } else { 0 });
        }
        pull.versions.iter_mut().for_each(|versions| versions.on_reply(now, reply.clone()));
    }
    /// Fails the requests to `cs`, whose connection has broken.
    pub fn on_reset(&mut self, cx: &mut Context, cs: CsId) {
        let chunks: Vec<ChunkId> = self.pulls.keys().copied().collect();
        for chunk in chunks {
            if let Some(Err(reason)) = self.pulls.get_mut(&chunk).map(|pull| pull.reset(cs)) {
                self.fail(cx, chunk, reason);
            }
        }
    }
    /// Continues after a change to a replica has been stored.
    pub fn on_stored(&mut self, cx: &mut Context, chunk: ChunkId, replica: ReplicaId, step: ResyncStep) {
        let pull = self.pulls.get_mut(&chunk).filter(|pull| pull.to == replica);
        match (step, pull) {
            (ResyncStep::JoinStarted, _) => self.on_join_started(cx, chunk),
            (ResyncStep::Piece(id), Some(pull)) => pull.stored(id),
            (ResyncStep::Copied, _) => self.on_join_copied(cx, chunk),
            (ResyncStep::Merged { reply, epoch }, _) => merge::send_result(cx, reply, chunk, replica, epoch, true),
            (ResyncStep::ReplacementStarted, Some(pull)) if pull.phase == Phase::Begin => pull.enter(Phase::State),
            (ResyncStep::Replaced { reply, epoch }, _) => self.on_replaced(cx, chunk, reply, epoch),
            (ResyncStep::Piece(_) | ResyncStep::ReplacementStarted, _) => {}
        }
    }

    /// Replaces the local replica with `fresh` in one durable record, so that no crash leaves the server without a
    /// replica. The old content is discarded unless it is the resync base.
    fn install_replica(&mut self, cx: &mut Context, fresh: ReplicaState, then: ResyncStep) -> Result<(), StoreError> {
        let chunk = fresh.chunk;
        let keeps_content = fresh.resync_base.is_some() || !cx.cfg.rules.fresh_is_empty;
        let old = if keeps_content { Vec::new() } else { cx.store().allocated(chunk) };
        cx.patch(chunk, Some(fresh), zero_extents(old), true, None, AfterPatch::Resync(then))?;
        self.pulls.remove(&chunk);
        if let Some(volatile) = cx.volatile(chunk) {
            volatile.start_resync();
        }
        Ok(())
    }
    /// Abandons a pull. A join stays open until its driver retries; a merge or replacement gets a failure reply.
    fn fail(&mut self, cx: &mut Context, chunk: ChunkId, reason: &str) {
        let Some(Pull { to, epoch, purpose, .. }) = self.pulls.remove(&chunk) else { return };
        coverage_point!("pull.failed");
        skip_versions(cx, chunk);
        cx.log(format!("{chunk}: failed to fetch data for replica {to} under epoch {epoch}: {reason}"));
        match purpose {
            Purpose::Join { .. } => {}
            Purpose::Replace { reply, .. } => replace::send_result(cx, reply, chunk, to, epoch, false),
            Purpose::Merge { reply, .. } => merge::send_result(cx, reply, chunk, to, epoch, false),
        }
    }
    /// Makes the fetched data durable before its completion is reported.
    fn flush_fetched(&mut self, cx: &mut Context, chunk: ChunkId) {
        let Some(pull) = self.pulls.get_mut(&chunk) else { return };
        pull.enter(Phase::Settling);
        if pull.is_merge() {
            return self.apply_merge(cx, chunk);
        }
        let last = cx.store().replica(chunk).map_or(Seq(0), |stored| stored.last);
        if let Err(error) = start_flush(cx, chunk, pull.to, last) {
            cx.on_store_error(&error);
            self.fail(cx, chunk, "failed to flush the store");
        }
    }
    /// Marks the resync as complete now that the fetched data is durable.
    pub fn on_flushed(&mut self, cx: &mut Context, chunk: ChunkId, to: ReplicaId, last: Seq, ticket: Ticket) {
        let Some(pull) = self.pulls.get(&chunk).filter(|p| p.to == to && p.phase == Phase::Settling) else { return };
        if !cx.member(chunk).accepts_resync_data(to, pull.epoch) {
            return self.cancel(chunk);
        }
        let result = match &pull.purpose {
            Purpose::Join { state: source } => {
                let Some(state) = cx.store().replica(chunk).cloned() else { return };
                join::mark_copied(cx, state, source.as_ref())
            }
            Purpose::Replace { reply, state: Some(source) } => replace::adopt_state(cx, pull, *reply, source),
            Purpose::Replace { state: None, .. } => Ok(()),
            Purpose::Merge { .. } => return,
        };
        match result {
            // The replica is complete, so every record that it held when the flush started is durable.
            Ok(()) => cx.replicas.on_flushed(chunk, last, ticket),
            Err(error) => {
                coverage_point!("pull.mark-not-taken");
                // All data is here and only the state update is missing. Flush again, which retries it.
                cx.on_store_error(&error);
                _ = start_flush(cx, chunk, to, last);
            }
        }
    }
}

/// A server without an old replica of the chunk would get nothing back for its reserve.
fn reserve_use(cx: &Context, pull: &Pull) -> Option<ReserveUse> {
    let has_base = cx.store().replica(pull.chunk).is_some_and(|stored| stored.resync_base.is_some());
    (has_base && matches!(pull.purpose, Purpose::Replace { .. })).then_some(ReserveUse::Replacement)
}

/// Makes a replica that is being resynced leave its versions to the next pull.
fn skip_versions(cx: &mut Context, chunk: ChunkId) {
    if let Some(progress) = cx.volatile(chunk).and_then(|volatile| volatile.resync_mut()) {
        progress.version_mode = VersionMode::Skip;
    }
}

/// Notes that a source has sent data or digests that may reflect its newest record.
fn note_fetched(cx: &mut Context, pull: &Pull, reply: &ReplicaReply) {
    note_source(cx, pull.chunk, reply.last);
    let progress = cx.volatile(pull.chunk).and_then(|volatile| volatile.resync_mut());
    if let Some(progress) = progress.filter(|_| pull.has_versions) {
        progress.needs_versions = true;
        progress.newest_fetched = progress.newest_fetched.max(reply.last);
    }
}

/// Notes that what a source has sent may reflect its records up to `last`.
fn note_source(cx: &mut Context, chunk: ChunkId, last: Seq) {
    if let Some(history) = cx.volatile(chunk).and_then(|volatile| volatile.join.as_mut()) {
        history.note_source(last);
    }
}

fn start_flush(cx: &mut Context, chunk: ChunkId, to: ReplicaId, last: Seq) -> Result<(), StoreError> {
    cx.storage.start(Work::PullFlush { chunk, to, last }, |store, ticket, fx| store.flush(ticket, fx))
}

/// Returns the extents that zero these ranges (offset, length).
fn zero_extents(ranges: Vec<(u32, u32)>) -> Vec<Extent> {
    ranges.into_iter().map(|(offset, length)| Extent { offset, length, crcs: Vec::new(), payload: None }).collect()
}
