//! Plans what a pull fetches, from the state and the allocated ranges of its source.

use super::pull::{Phase, Purpose};
use super::{Resync, note_source, skip_versions, zero_extents};
use crate::replicas::Context;
use crate::validation::as_cs;
use crate::work::{AfterPatch, PullKind};
use marks::coverage_point;
use replica::regions::{Regions, difference, intersection};
use types::{BLOCK, ChunkId, NodeId, ReplicaId, Seq};
use wire::{ReplicaReply, ReplicaReport};

/// Byte ranges of a chunk, as (offset, length).
type Ranges = [(u32, u32)];

impl Resync {
    /// Handles a source's state for a join, merge or replacement. The source of a join must have all stable records.
    pub fn on_source_state(
        &mut self,
        cx: &mut Context,
        from: NodeId,
        reply: &ReplicaReply,
        report: Option<ReplicaReport>,
        has_versions: bool,
    ) {
        let Some(pull) = self.pulls.get_mut(&reply.chunk).filter(|p| p.awaits(Phase::State, as_cs(from), reply)) else {
            return;
        };
        if pull.must_wait(reply, cx.now) {
            return pull.back_off();
        }
        note_source(cx, reply.chunk, report.as_ref().map_or(Seq(0), |report| report.last));
        pull.has_versions |= has_versions;
        let base = if pull.is_join() { pull.stable } else { Seq(0) };
        let is_usable = |r: &ReplicaReport| {
            r.replica == reply.replica && r.chunk == reply.chunk && !r.joining && !r.unclean && r.last >= base
        };
        match (report.filter(is_usable), &mut pull.purpose) {
            (Some(report), Purpose::Replace { state, .. } | Purpose::Join { state }) => {
                *state = Some(report);
                pull.enter(Phase::List);
            }
            (Some(report), Purpose::Merge { merge, .. }) => {
                merge.winner = Some(report);
                let ranges = merge.ranges.clone();
                pull.plan(&ranges);
            }
            (None, _) => {
                if let Err(reason) = pull.next_source() {
                    self.fail(cx, reply.chunk, reason);
                }
            }
        }
    }

    /// Handles a source's list of allocated ranges.
    pub fn on_source_extents(
        &mut self,
        cx: &mut Context,
        from: NodeId,
        reply: &ReplicaReply,
        to: ReplicaId,
        extents: &Ranges,
        changed: Option<&Ranges>,
    ) {
        let pull = self.pulls.get_mut(&reply.chunk);
        let Some(pull) = pull.filter(|p| p.to == to && p.awaits(Phase::List, as_cs(from), reply)) else { return };
        if pull.must_wait(reply, cx.now) {
            coverage_point!("pull.source-starts");
            return pull.back_off();
        }
        note_source(cx, reply.chunk, reply.last);
        if reply.refusal.is_some() || !are_valid_ranges(extents) || !changed.is_none_or(are_valid_ranges) {
            if let Err(reason) = pull.next_source() {
                self.fail(cx, reply.chunk, reason);
            }
        } else if changed.is_some() || !pull.try_next_for_changes() {
            self.plan(cx, reply.chunk, extents, changed);
        }
    }
    /// Plans what to fetch, given the source's allocated ranges and those that may have changed. Data of the resync
    /// base is zeroed where the source has a hole.
    fn plan(&mut self, cx: &mut Context, chunk: ChunkId, extents: &Ranges, changed: Option<&Ranges>) {
        let Some(pull) = self.pulls.get_mut(&chunk) else { return };
        skip_versions(cx, chunk);
        // Only a replica that has missed no more than the listed changes is sure to share the source's history.
        let has_base = cx.store().replica(chunk).is_some_and(|stored| stored.resync_base.is_some());
        if !(has_base && changed.is_some()) && cx.clear_versions(chunk).is_err() {
            return pull.back_off();
        }
        let Some(base) = cx.store().replica(chunk).and_then(|stored| stored.resync_base.as_ref()) else {
            return pull.plan(extents);
        };
        let may_differ = match changed {
            Some(ranges) => {
                let mut all: Regions = ranges.iter().copied().collect();
                if cx.cfg.rules.tails_are_missed {
                    all.union_with(&base.regions);
                }
                all.ranges()
            }
            None => vec![(0, 1 << types::CHUNK_LOG2_MAX)],
        };
        let local = cx.store().allocated(chunk);
        let holes = match cx.cfg.rules.holes_are_copied {
            true => difference(&intersection(&local, &may_differ), extents),
            false => Vec::new(),
        };
        let present = cx.replicas.get(chunk).and_then(|volatile| volatile.resync());
        let zeros = zero_extents(blocks_without(&holes, |block| present.is_some_and(|p| p.has(block))));
        let zeroed =
            if zeros.is_empty() { Ok(()) } else { cx.patch(chunk, None, zeros, false, None, AfterPatch::Nothing) };
        match zeroed.map_err(|error| cx.on_store_error(&error)) {
            Ok(()) if changed.is_some() => pull.plan(&intersection(extents, &may_differ)),
            Ok(()) => {
                pull.plan(&difference(extents, &local));
                pull.plan_as(&intersection(extents, &local), PullKind::Digests);
            }
            Err(None) => pull.back_off(), // The journal is full. Request the list again shortly.
            Err(Some(_)) => self.fail(cx, chunk, "no space left in the store"),
        }
    }
}

/// Whether the ranges are block-aligned, non-empty, ascending, disjoint and within a chunk.
fn are_valid_ranges(v: &Ranges) -> bool {
    let mut end = 0;
    v.iter().all(|&(offset, length)| {
        let fits = offset >= end && offset % BLOCK == 0 && length % BLOCK == 0 && length > 0;
        end = offset.saturating_add(length);
        fits && end <= 1 << types::CHUNK_LOG2_MAX
    })
}

/// Returns the ranges (offset, length) without the blocks for which `leave` is true.
fn blocks_without(ranges: &Ranges, leave: impl Fn(u32) -> bool) -> Vec<(u32, u32)> {
    let mut out: Vec<(u32, u32)> = Vec::new();
    for b in ranges.iter().flat_map(|&(o, l)| o / BLOCK..(o + l) / BLOCK).filter(|b| !leave(*b)) {
        match out.last_mut() {
            Some(l) if l.0 + l.1 == b * BLOCK => l.1 += BLOCK,
            _ => out.push((b * BLOCK, BLOCK)),
        }
    }
    out
}
