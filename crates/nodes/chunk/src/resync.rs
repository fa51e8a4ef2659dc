//! Resync of a joining replica from other members: starting the join, fetching the data and completing it. Also
//! implements the source side, which serves that data.

use crate::pull::{Phase, Pull, Purpose};
use crate::rate_limit::RateLimit;
use crate::serve::{Content, is_valid_range, matches_crcs};
use crate::server::{ChunkServer, Continuation, Work, as_cs};
use crate::volatile::Requester;
use bytes::Bytes;
use chunk_store::{Extent, StoreError, Ticket};
use host::node::Effects;
use marks::mark;
use replica::member::{Access, JoinVerdict};
use replica::regions::{Regions, difference, intersection};
use replica::state::{Joining, ReplicaState, UNKNOWN_VERSION};
use types::{BLOCK, ChunkId, CsId, Member, Nanos, NodeId, ReplicaId, Seq, ViewVer};
use wire::{DataCtl, DataMsg, Msg, Refusal, ReplicaReply, ReplicaReport, ReplicaRequest};

/// Maximum number of concurrent resyncs. Merges do not count towards it.
const CONCURRENT_RESYNCS_MAX: usize = 8;

/// What to request from the source for a range.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum PullKind {
    Bytes,
    Digests,
}

/// Splits the id in a source's reply into the requesting replica and its piece number.
pub(crate) fn split_request_id(id: u64) -> (ReplicaId, u32) {
    (ReplicaId((id >> 32) as u32), id as u32)
}

impl ChunkServer {
    /// Replaces the local replica with `fresh` in one durable record, so that no crash leaves the server without a
    /// replica. The old content is discarded unless it is the resync base.
    pub(crate) fn install_new_replica(&mut self, fresh: ReplicaState, then: Continuation) -> Result<(), StoreError> {
        let chunk = fresh.chunk;
        let zeros = |(offset, length)| Extent { offset, length, crcs: Vec::new(), payload: None };
        let kept = fresh.resync_base.is_some() || !self.cfg.rules.fresh_is_empty;
        let old = if kept { Vec::new() } else { self.store.allocated(chunk) };
        let extents: Vec<Extent> = old.into_iter().map(zeros).collect();
        self.patch(chunk, Some(fresh), extents, true, None, then)?;
        self.pulls.remove(&chunk);
        if let Some(l) = self.volatile_state(chunk) {
            l.resync = Some(Default::default());
        }
        Ok(())
    }

    pub(crate) fn join_start(&mut self, now: Nanos, from: NodeId, req: &ReplicaRequest, base: Seq, fx: &mut Effects) {
        let requester = Requester::new(from, req);
        let mut verdict = match self.unavailable_reason() {
            Some(r) => Err(r),
            None => self.replica_context(req.chunk).check_join_start(req, base),
        };
        if let Ok(JoinVerdict::Fresh(fresh)) = &mut verdict {
            self.rollback.restrict_resync_base(self.mds_link.term, self.store.replica(req.chunk), fresh);
        }
        match verdict {
            Err(r) => self.send_join(now, &requester, Some(r), fx),
            Ok(JoinVerdict::Known) => {
                let started = match self.volatile_state(req.chunk).and_then(|l| l.resync.as_mut()) {
                    Some(f) => {
                        f.requester = Some(requester);
                        f.started
                    }
                    None => true,
                };
                if started {
                    self.send_join(now, &requester, None, fx);
                }
            }
            Ok(JoinVerdict::Fresh(fresh)) => match self.install_new_replica(*fresh, Continuation::JoinStarted) {
                Ok(()) => {
                    if let Some(f) = self.volatile_state(req.chunk).and_then(|l| l.resync.as_mut()) {
                        f.requester = Some(requester);
                    }
                }
                Err(e) => {
                    if let Some(r) = self.handle_store_error(&e) {
                        self.send_join(now, &requester, Some(r), fx);
                    }
                }
            },
        }
    }
    pub(crate) fn join_started(&mut self, now: Nanos, chunk: ChunkId, fx: &mut Effects) {
        let Some(f) = self.volatile_state(chunk).and_then(|l| l.resync.as_mut()) else { return };
        f.started = true;
        if let Some(a) = f.requester {
            self.send_join(now, &a, None, fx);
        }
    }
    fn send_join(&mut self, now: Nanos, a: &Requester, refusal: Option<Refusal>, fx: &mut Effects) {
        // Report the resync as complete only once that flag is durable, not as soon as it is set in memory.
        let marked = self.store.replica(a.chunk).is_none_or(|c| !c.is_incomplete());
        let settled = self.volatile_state(a.chunk).is_none_or(|l| l.resync.is_none());
        let copied = refusal.is_none() && marked && settled;
        let (done, total) = match self.pulls.get(&a.chunk) {
            Some(p) if p.to == a.copy => (p.done, p.total),
            _ => (0, 0),
        };
        let ans = self.build_reply(now, a, refusal, false);
        fx.send.push((a.node, Msg::Data(DataCtl::JoinState { ans, copied, done, total })));
    }

    pub(crate) fn pull(
        &mut self,
        now: Nanos,
        from: NodeId,
        req: &ReplicaRequest,
        mut sources: Vec<Member>,
        fx: &mut Effects,
    ) {
        let requester = Requester::new(from, req);
        let verdict = match self.unavailable_reason() {
            Some(r) => Err(r),
            None => self.replica_context(req.chunk).check_pull(req),
        };
        if let Err(r) = verdict {
            return self.send_join(now, &requester, Some(r), fx);
        }
        let me = self.cfg.cs;
        sources.retain(|m| m.cs != me);
        let filled = self.volatile_state(req.chunk).and_then(|l| l.resync.as_mut());
        let open = match filled {
            Some(f) => {
                f.requester = Some(requester);
                f.started
            }
            None => false,
        };
        if open {
            match self.pulls.get_mut(&req.chunk) {
                Some(p) if p.to == req.replica && p.epoch == req.epoch => {
                    p.stable = p.stable.max(req.stable);
                    p.flushed = p.flushed.max(req.flushed);
                    if req.ver >= p.ver {
                        (p.ver, p.degraded) = (req.ver, req.degraded);
                    }
                    p.sources = sources;
                }
                _ => {
                    let mut p = Pull::new(req, sources, Purpose::Join { state: None }, Phase::State);
                    let base = self.store.replica(req.chunk).and_then(|c| c.resync_base.as_ref());
                    p.since = base.map(|o| o.ver).filter(|ver| *ver != ViewVer(0));
                    self.pulls.insert(req.chunk, p);
                }
            }
        }
        self.send_join(now, &requester, None, fx);
    }

    /// Advances all pulls: sends requests, and fails or completes pulls.
    pub(crate) fn step_pulls(&mut self, now: Nanos, fx: &mut Effects) {
        let mut chunks: Vec<ChunkId> = self.pulls.keys().copied().collect();
        // Replacements and merges go first, because they block writes and joins do not.
        chunks.sort_by_key(|c| self.pulls[c].is_join());
        let only_missing = self.cfg.rules.resync_only_missing;
        let mut filling = 0;
        let mut asks: Vec<(CsId, DataCtl)> = Vec::new();
        for chunk in chunks {
            let Some(p) = self.pulls.get(&chunk) else { continue };
            let merge = matches!(p.purpose, Purpose::Converge { .. });
            if !merge {
                if p.phase != Phase::Settling && !self.replica_context(chunk).accepts_resync_data(p.to, p.epoch) {
                    self.pulls.remove(&chunk);
                    continue;
                }
                filling += 1;
                if filling > CONCURRENT_RESYNCS_MAX || self.store.is_busy() {
                    continue;
                }
            }
            let filled = self.volatile.get(&chunk).and_then(|l| l.resync.as_ref()).filter(|_| only_missing && !merge);
            let Some(p) = self.pulls.get_mut(&chunk) else { continue };
            let rate_limit = if p.is_join() { &mut self.rate_limit } else { &mut RateLimit::default() };
            if let Err(why) = p.step(now, &mut self.next_piece, filled, rate_limit, &mut asks) {
                self.pull_failed(chunk, why, fx);
            } else if p.is_complete() {
                self.pull_complete(chunk, fx);
            }
        }
        fx.send.extend(asks.into_iter().map(|(cs, ctl)| (NodeId::Cs(cs), Msg::Data(ctl))));
    }
    pub(crate) fn pulls_reset(&mut self, cs: CsId, fx: &mut Effects) {
        let chunks: Vec<ChunkId> = self.pulls.keys().copied().collect();
        for chunk in chunks {
            if let Some(Err(why)) = self.pulls.get_mut(&chunk).map(|p| p.reset(cs)) {
                self.pull_failed(chunk, why, fx);
            }
        }
    }
    /// Abandons a pull. A join stays open until its driver retries; a merge or replacement gets a failure reply.
    pub(crate) fn pull_failed(&mut self, chunk: ChunkId, why: &str, fx: &mut Effects) {
        let Some(p) = self.pulls.remove(&chunk) else { return };
        mark!("pull.failed");
        self.log(format!("{chunk}: failed to fetch data for replica {} under epoch {}: {why}", p.to, p.epoch));
        match p.purpose {
            Purpose::Join { .. } => {}
            Purpose::Replace { reply, .. } => self.send_replaced(reply, chunk, p.to, p.epoch, false, fx),
            Purpose::Converge { reply, .. } => self.send_converged(reply, chunk, p.to, p.epoch, false, fx),
        }
    }
    /// Makes the fetched data durable before its completion is reported.
    fn pull_complete(&mut self, chunk: ChunkId, fx: &mut Effects) {
        let Some(p) = self.pulls.get_mut(&chunk) else { return };
        p.enter(Phase::Settling);
        let to = p.to;
        if matches!(p.purpose, Purpose::Converge { .. }) {
            return self.apply_merge(chunk, fx);
        }
        let t = self.ticket();
        let last = self.store.replica(chunk).map_or(Seq(0), |c| c.last);
        match self.store.flush(Ticket(t), &mut self.sfx) {
            Ok(()) => {
                self.works.insert(t, Work::PullFlush { chunk, to, last });
            }
            Err(e) => {
                self.handle_store_error(&e);
                self.pull_failed(chunk, "failed to flush the store", fx);
            }
        }
    }
    /// Marks the resync as complete now that the fetched data is durable.
    pub(crate) fn pull_flushed(&mut self, chunk: ChunkId, to: ReplicaId, last: Seq, ticket: u64) {
        let Some(p) = self.pulls.get(&chunk).filter(|p| p.to == to && p.phase == Phase::Settling) else { return };
        if !self.replica_context(chunk).accepts_resync_data(to, p.epoch) {
            self.pulls.remove(&chunk);
            return;
        }
        let taken = match &p.purpose {
            Purpose::Join { state } => {
                let Some(mut s) = self.store.replica(chunk).cloned() else { return };
                if let Some(source) = state {
                    s.adopt_source_metadata(source);
                }
                s.joining = s.joining.map(|j| Joining { copied: true, ..j });
                self.patch(chunk, Some(s), Vec::new(), true, None, Continuation::Copied)
            }
            Purpose::Replace { .. } => self.complete_replacement(chunk),
            Purpose::Converge { .. } => return,
        };
        if let Err(e) = taken {
            mark!("pull.mark-not-taken");
            // All data is here and only the state update is missing. Flush again, which retries it.
            self.handle_store_error(&e);
            let t = self.ticket();
            if self.store.flush(Ticket(t), &mut self.sfx).is_ok() {
                self.works.insert(t, Work::PullFlush { chunk, to, last });
            }
            return;
        }
        // The replica is complete, so every record that it held when the flush started is durable.
        if let Some(l) = self.volatile.get_mut(&chunk) {
            l.flushed(ticket, last);
            self.dirty.insert(chunk);
        }
    }
    pub(crate) fn join_copied(&mut self, now: Nanos, chunk: ChunkId, fx: &mut Effects) {
        let pull = self.pulls.remove(&chunk);
        let Some(f) = self.volatile_state(chunk).and_then(|l| l.resync.take()) else { return };
        if let (Some(a), Some(p)) = (f.requester, pull) {
            let ans = self.build_reply(now, &a, None, false);
            let state = DataCtl::JoinState { ans, copied: true, done: p.done, total: p.total };
            fx.send.push((a.node, Msg::Data(state)));
        }
    }

    /// Handles a source's list of allocated ranges.
    pub(crate) fn on_source_extents(
        &mut self,
        from: NodeId,
        ans: &ReplicaReply,
        to: ReplicaId,
        extents: &[(u32, u32)],
        changed: Option<&[(u32, u32)]>,
        fx: &mut Effects,
    ) {
        let Some(p) = self.pulls.get_mut(&ans.chunk) else { return };
        let source = p.current().filter(|m| Some(m.cs) == as_cs(from));
        let mine = p.to == to && p.epoch == ans.epoch && p.phase == Phase::List;
        if !mine || source.is_none_or(|m| m.copy != ans.replica) {
            return;
        }
        if ans.refusal == Some(Refusal::Starting) {
            mark!("pull.source-starts");
            return p.back_off();
        }
        if ans.refusal.is_some() || !are_valid_ranges(extents) || !changed.is_none_or(are_valid_ranges) {
            if let Err(why) = p.next_source() {
                self.pull_failed(ans.chunk, why, fx);
            }
            return;
        }
        if changed.is_none() && p.try_next_for_changes() {
            return;
        }
        self.plan_resync(ans.chunk, extents, changed, fx);
    }
    /// Plans what to fetch, given the source's allocated ranges and those that may have changed. Data of the resync
    /// base is zeroed where the source has a hole.
    fn plan_resync(
        &mut self,
        chunk: ChunkId,
        extents: &[(u32, u32)],
        changed: Option<&[(u32, u32)]>,
        fx: &mut Effects,
    ) {
        let base = self.store.replica(chunk).and_then(|c| c.resync_base.as_ref());
        let Some(base) = base else {
            if let Some(p) = self.pulls.get_mut(&chunk) {
                p.plan(extents);
            }
            return;
        };
        let differ = match changed {
            Some(ranges) => {
                let mut all: Regions = ranges.iter().copied().collect();
                if self.cfg.rules.tails_are_missed {
                    all.union_with(&base.regions);
                }
                all.ranges()
            }
            None => vec![(0, 1 << types::CHUNK_LOG2_MAX)],
        };
        let here = self.store.allocated(chunk);
        let nothing_there = if self.cfg.rules.holes_are_copied {
            difference(&intersection(&here, &differ), extents)
        } else {
            Vec::new()
        };
        let filled = self.volatile.get(&chunk).and_then(|l| l.resync.as_ref());
        let gone = blocks_without(&nothing_there, |b| filled.is_some_and(|f| f.has(b)));
        let zeros = |(offset, length)| Extent { offset, length, crcs: Vec::new(), payload: None };
        let zeros: Vec<Extent> = gone.into_iter().map(zeros).collect();
        let taken =
            if zeros.is_empty() { Ok(()) } else { self.patch(chunk, None, zeros, false, None, Continuation::Nothing) };
        let refused = taken.as_ref().err().map(|e| self.handle_store_error(e));
        let Some(p) = self.pulls.get_mut(&chunk) else { return };
        match refused {
            None if changed.is_some() => p.plan(&intersection(extents, &differ)),
            None => {
                p.plan(&difference(extents, &here));
                p.plan_as(&intersection(extents, &here), PullKind::Digests);
            }
            Some(None) => p.back_off(), // The journal is full. Request the list again shortly.
            Some(Some(_)) => self.pull_failed(chunk, "no space left in the store", fx),
        }
    }

    /// Retries pieces that arrived while the store had no space.
    pub(crate) fn retry_pieces(&mut self, fx: &mut Effects) {
        while !self.store.is_busy()
            && let Some((from, m)) = self.held_pieces.pop_front()
        {
            let held = self.held_pieces.len();
            self.store_piece(from, m, fx);
            if self.held_pieces.len() > held {
                // There is still no space. Move the piece back to the front of the queue.
                self.held_pieces.rotate_right(1);
                break;
            }
        }
    }
    /// Handles a piece received from a source.
    pub(crate) fn on_source_data(&mut self, from: NodeId, m: DataMsg, fx: &mut Effects) {
        let p = self.pulls.get(&m.ans.chunk).filter(|p| p.epoch == m.ans.epoch);
        if p.zip(as_cs(from)).is_some_and(|(p, cs)| p.piece(m.id as u32, cs).is_some()) && m.ans.refusal.is_none() {
            self.fetched += m.payload.len() as u64;
        }
        self.store_piece(from, m, fx);
    }
    fn store_piece(&mut self, from: NodeId, m: DataMsg, fx: &mut Effects) {
        let (chunk, (to, id)) = (m.ans.chunk, split_request_id(m.id));
        let Some(cs) = as_cs(from) else { return };
        let Some(p) = self.pulls.get_mut(&chunk).filter(|p| p.to == to && p.epoch == m.ans.epoch) else { return };
        let Some((offset, length)) = p.piece(id, cs) else { return };
        let whole = m.ans.refusal.is_none() && m.offset == offset && m.payload.len() == length as usize;
        if m.ans.refusal == Some(Refusal::Starting) {
            p.back_off();
            // Requeue the piece without counting a failure.
            if p.postpone(id).is_ok() {
                return;
            }
        }
        if !whole || !matches_crcs(&m.payload, &m.crcs) {
            if let Err(why) = p.failed(id) {
                self.pull_failed(chunk, why, fx);
            }
            return;
        }
        if let Purpose::Converge { staged, .. } = &mut p.purpose {
            let parts = sparse_extents(offset, &m.crcs, &m.payload);
            staged.extend(parts.iter().cloned());
            p.stored(id);
            return self.merge_early(chunk, parts);
        }
        if !self.replica_context(chunk).accepts_resync_data(to, m.ans.epoch) {
            self.pulls.remove(&chunk);
            return;
        }
        let extents = self.missing_extents(chunk, offset, &m.crcs, &m.payload);
        if extents.is_empty() {
            if let Some(p) = self.pulls.get_mut(&chunk) {
                p.stored(id);
            }
            return;
        }
        match self.patch(chunk, None, extents, false, None, Continuation::Piece(id)) {
            Ok(()) => {
                if let Some(p) = self.pulls.get_mut(&chunk) {
                    p.storing(id);
                }
                if let Some(f) = self.volatile_state(chunk).and_then(|l| l.resync.as_mut()) {
                    f.insert_range(offset, length);
                }
            }
            Err(e) => {
                if self.handle_store_error(&e).is_some() {
                    return self.pull_failed(chunk, "no space left in the store", fx);
                }
                // The store has no space at the moment. Holding the piece in memory is safe because few are in flight.
                mark!("pull.no-space");
                if let Some(p) = self.pulls.get_mut(&chunk) {
                    p.hold(id);
                }
                self.held_pieces.push_back((from, m));
            }
        }
    }
    pub(crate) fn piece_stored(&mut self, chunk: ChunkId, copy: ReplicaId, id: u32) {
        if let Some(p) = self.pulls.get_mut(&chunk).filter(|p| p.to == copy) {
            p.stored(id);
        }
    }
    /// Returns the runs of blocks that the replica does not have yet. A block that it has was either fetched or written
    /// by a record of this join, which may be newer than the source's data.
    fn missing_extents(&self, chunk: ChunkId, offset: u32, crcs: &[u32], payload: &Bytes) -> Vec<Extent> {
        let filled = self.volatile.get(&chunk).and_then(|l| l.resync.as_ref());
        let lacks =
            |i: usize| !self.cfg.rules.resync_only_missing || filled.is_some_and(|f| !f.has(offset / BLOCK + i as u32));
        let mut out = Vec::new();
        let mut i = 0;
        while i < crcs.len() {
            let start = i;
            while i < crcs.len() && lacks(i) {
                i += 1;
            }
            if i > start {
                let (a, b) = (start * BLOCK as usize, i * BLOCK as usize);
                out.push(Extent {
                    offset: offset + a as u32,
                    length: (b - a) as u32,
                    crcs: crcs[start..i].to_vec(),
                    payload: Some(payload.slice(a..b)),
                });
            } else {
                i += 1;
            }
        }
        out
    }

    /// Serves another server's request for the list of allocated ranges.
    pub(crate) fn serve_extent_list(
        &mut self,
        now: Nanos,
        from: NodeId,
        req: &ReplicaRequest,
        to: ReplicaId,
        since: Option<ViewVer>,
        fx: &mut Effects,
    ) {
        let requester = Requester::new(from, req);
        let (refusal, extents) = match self.admit_peer_read(req) {
            Ok(()) => (None, self.store.allocated(req.chunk)),
            Err(Some(r)) => (Some(r), Vec::new()),
            Err(None) => return,
        };
        let ans = self.build_reply(now, &requester, refusal, false);
        let since = if self.cfg.rules.missed_since_member { since } else { since.map(|_| UNKNOWN_VERSION) };
        let changed =
            since.zip(self.store.replica(req.chunk)).and_then(|(v, c)| c.changed_since(v)).map(Regions::ranges);
        fx.send.push((from, Msg::Data(DataCtl::Extents { ans, to, extents, changed })));
    }
    /// Serves another server's request for data or digests.
    #[allow(clippy::too_many_arguments)]
    pub(crate) fn serve_peer_read(
        &mut self,
        now: Nanos,
        from: NodeId,
        req: &ReplicaRequest,
        to: ReplicaId,
        id: u64,
        (offset, length): (u32, u32),
        wanted: PullKind,
        fx: &mut Effects,
    ) {
        let requester = Requester::new(from, req);
        let id = u64::from(to.0) << 32 | id & u64::from(u32::MAX);
        if !is_valid_range(offset, length) {
            self.log(format!(
                "{from}: invalid peer read of {length} bytes at offset {offset}: unaligned or out of range"
            ));
            return;
        }
        match self.admit_peer_read(req) {
            Ok(()) => {}
            Err(Some(r)) => return self.send_peer_data(now, &requester, id, offset, wanted, Err(r), fx),
            Err(None) => return,
        }
        let t = self.ticket();
        match self.store.read(Ticket(t), req.chunk, offset, length, true, &mut self.sfx) {
            Ok(()) => {
                self.works.insert(t, Work::CopyRead { requester, id, offset, length, wanted });
            }
            Err(e) => {
                if let Some(r) = self.handle_store_error(&e) {
                    self.send_peer_data(now, &requester, id, offset, wanted, Err(r), fx);
                }
            }
        }
    }
    fn admit_peer_read(&mut self, req: &ReplicaRequest) -> Result<(), Option<Refusal>> {
        let v = self.admit(req, Access::PeerRead).map_err(Some)?;
        self.prepare(req, &v).map_err(|e| self.handle_store_error(&e))?;
        self.store.observe_request(req);
        Ok(())
    }
    pub(crate) fn send_peer_data(
        &mut self,
        now: Nanos,
        a: &Requester,
        id: u64,
        offset: u32,
        wanted: PullKind,
        content: Content,
        fx: &mut Effects,
    ) {
        let content = content.and_then(|c| self.check_replica_exists(a).map(|()| c));
        let ans = self.build_reply(now, a, content.as_ref().err().copied(), false);
        let (payload, crcs) = content.unwrap_or_default();
        let answer = match wanted {
            PullKind::Bytes => Msg::ReplicaData(DataMsg { ans, id, offset, crcs, payload }),
            PullKind::Digests => Msg::Data(DataCtl::Digests { ans, id, pages: self.digests(&payload) }),
        };
        fx.send.push((a.node, answer));
    }
    /// Handles a source's state for a join, merge or replacement. The source of a join must have all stable records.
    pub(crate) fn on_source_state(
        &mut self,
        from: NodeId,
        ans: &ReplicaReply,
        report: Option<ReplicaReport>,
        fx: &mut Effects,
    ) {
        let Some(p) = self.pulls.get_mut(&ans.chunk) else { return };
        let source = p.current().filter(|m| Some(m.cs) == as_cs(from));
        let mine = p.epoch == ans.epoch && p.phase == Phase::State;
        let Some(source) = source.filter(|m| mine && m.copy == ans.replica) else { return };
        if ans.refusal == Some(Refusal::Starting) {
            return p.back_off();
        }
        let sound = |r: &ReplicaReport| r.replica == source.copy && r.chunk == ans.chunk && !r.joining && !r.unclean;
        let base = if matches!(p.purpose, Purpose::Join { .. }) { p.stable } else { Seq(0) };
        match (report.filter(|r| sound(r) && r.last >= base), &mut p.purpose) {
            (Some(r), Purpose::Replace { state, .. } | Purpose::Join { state }) => {
                *state = Some(r);
                p.enter(Phase::List);
            }
            (Some(r), Purpose::Converge { merge, .. }) => {
                merge.winner = Some(r);
                let ranges = merge.ranges.clone();
                p.plan(&ranges);
            }
            _ => {
                if let Err(why) = p.next_source() {
                    self.pull_failed(ans.chunk, why, fx);
                }
            }
        }
    }
}

/// Whether the ranges are block-aligned, non-empty, ascending, disjoint and within a chunk.
fn are_valid_ranges(v: &[(u32, u32)]) -> bool {
    let mut end = 0;
    v.iter().all(|&(offset, length)| {
        let fits = offset >= end && offset % BLOCK == 0 && length % BLOCK == 0 && length > 0;
        end = offset.saturating_add(length);
        fits && end <= 1 << types::CHUNK_LOG2_MAX
    })
}

/// Returns the ranges (offset, length) without the blocks for which `leave` is true.
fn blocks_without(ranges: &[(u32, u32)], leave: impl Fn(u32) -> bool) -> Vec<(u32, u32)> {
    let mut out: Vec<(u32, u32)> = Vec::new();
    for b in ranges.iter().flat_map(|&(o, l)| o / BLOCK..(o + l) / BLOCK).filter(|b| !leave(*b)) {
        match out.last_mut() {
            Some(l) if l.0 + l.1 == b * BLOCK => l.1 += BLOCK,
            _ => out.push((b * BLOCK, BLOCK)),
        }
    }
    out
}

/// Splits fetched data into extents in which zero blocks carry no payload. A merge must fit into one journal record,
/// and zero extents can cover far more than the journal accepts as data.
fn sparse_extents(offset: u32, crcs: &[u32], payload: &Bytes) -> Vec<Extent> {
    let block = BLOCK as usize;
    let zero = |i: usize| payload[i * block..(i + 1) * block].iter().all(|b| *b == 0);
    let mut out = Vec::new();
    let mut i = 0;
    while i < crcs.len() {
        let (start, empty) = (i, zero(i));
        while i < crcs.len() && zero(i) == empty {
            i += 1;
        }
        let (a, b) = (start * block, i * block);
        out.push(Extent {
            offset: offset + a as u32,
            length: (b - a) as u32,
            crcs: if empty { Vec::new() } else { crcs[start..i].to_vec() },
            payload: (!empty).then(|| payload.slice(a..b)),
        });
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn zero_blocks_of_a_merge_carry_no_payload() {
        let mut data = vec![0u8; 6 * BLOCK as usize];
        data[2 * BLOCK as usize] = 1;
        data[4 * BLOCK as usize - 1] = 1;
        let crcs: Vec<u32> = data.chunks(BLOCK as usize).map(checksum::crc32c).collect();
        let parts = sparse_extents(3 * BLOCK, &crcs, &Bytes::from(data));
        let shape: Vec<_> = parts.iter().map(|e| (e.offset / BLOCK, e.length / BLOCK, e.payload.is_some())).collect();
        assert_eq!(shape, [(3, 2, false), (5, 2, true), (7, 2, false)]);
        assert_eq!(parts[1].crcs, crcs[2..4]);
        assert!(parts[0].crcs.is_empty());
    }
}
