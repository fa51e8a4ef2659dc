//! Deep scrub: reads and verifies everything in the store, a few units at a time.

use super::{Scrubber, Stage};
use crate::replicas::Context;
use crate::work::{ScrubTask, Work};
use chunk_store::{Area, Done, ScrubProgress, StoreError, Structure};
use types::{BLOCK, BLOCKS_PER_UNIT, ChunkId, Nanos};

/// Units per read in a background scrub.
const UNITS_PER_READ: u32 = 4;
const MANUAL_UNITS_PER_READ: u32 = 16;
/// While the scrub advances, its position is made durable at least this often.
const SAVE_POSITION_INTERVAL: Nanos = Nanos::from_secs(600);
/// Delay before retrying a structure check that overlapped a checkpoint.
const STRUCTURE_RETRY_DELAY: Nanos = Nanos::from_millis(50);
/// A manual scrub ends although repairs are open if none has ended for this long. They may be waiting for a server that is down.
const REPAIR_STALL_TIMEOUT: Nanos = Nanos::from_secs(30);

impl Scrubber {
    /// Starts the next scrub read if one is due.
    pub(super) fn step_deep_scrub(&mut self, cx: &mut Context) {
        self.begin_manual_scrub(cx);
        if self.reading || cx.store().is_busy() {
            return;
        }
        if let Some(((chunk, unit), confirming)) = self.suspects.pop_first() {
            return self.check_units(cx, chunk, unit, 1, true, confirming);
        }
        if self.step_inspections(cx) {
            return;
        }
        match self.stage {
            Stage::Compare => {
                if self.light.is_idle() {
                    self.stage = Stage::AwaitRepairs;
                    self.finish_manual_scrub(cx);
                }
            }
            Stage::AwaitRepairs => self.finish_manual_scrub(cx),
            _ if self.paused || !self.clock.is_due(cx.now) => {}
            Stage::Structures(what) => self.check_structures(cx, what),
            Stage::Idle => {
                self.stage = Stage::Structures(Structure::Super);
                (self.pass_bytes, self.pass_started_at) = (0, Some(cx.now));
            }
            Stage::Data => self.check_next_units(cx),
        }
    }
    /// Starts a newly requested manual scrub from the beginning, abandoning any scrub in progress. One that a restart has
    /// interrupted starts again too, because what it had found was only in memory.
    fn begin_manual_scrub(&mut self, cx: &mut Context) {
        let mark = cx.store().scrub_progress();
        let requested = self.requested_run.max(mark.requested);
        if requested > mark.run && (mark.requested != requested || self.pass_started_at.is_none()) {
            cx.storage.store_mut().set_scrub_progress(ScrubProgress {
                chunk: ChunkId::NONE,
                unit: 0,
                requested,
                ..mark
            });
            self.counts.asked = requested;
            (self.pass_bytes, self.pass_started_at, self.awaited_repairs) = (0, Some(cx.now), None);
            self.stage = Stage::Structures(Structure::Super);
            self.clock.make_due(cx.now);
        }
    }

    fn check_structures(&mut self, cx: &mut Context, what: Structure) {
        match cx.storage.start(Work::Scrub(ScrubTask::Structures), |store, t, fx| store.check_structures(t, what, fx)) {
            Ok(()) => self.reading = true,
            Err(e) => drop(cx.on_store_error(&e)),
        }
    }
    pub(super) fn on_structures_checked(&mut self, cx: &mut Context, done: Done) {
        self.reading = false;
        let Done::MetadataScrubbed { bad, next, retry } = done else { return };
        self.stage = next.map_or(Stage::Data, Stage::Structures);
        if !bad.is_empty() {
            self.counts.rewritten += bad.len() as u64;
            cx.log(format!("rewrote corrupt on-disk structures from memory: {}", bad.join(", ")));
            self.events.record_rewrite(cx.now, bad);
        }
        if retry {
            self.clock.postpone_until(cx.now + STRUCTURE_RETRY_DELAY);
        } else {
            self.schedule_next_read(cx, 32 * u64::from(BLOCK));
        }
    }
    fn schedule_next_read(&mut self, cx: &mut Context, bytes: u64) {
        let live = cx.store().usage().allocated_blocks * u64::from(BLOCK);
        let (asked, pace) = (cx.store().scrub_progress().requested != 0, self.pace);
        self.clock.schedule_next(cx.now, &pace, bytes, live, asked);
    }

    fn check_next_units(&mut self, cx: &mut Context) {
        let mark = cx.store().scrub_progress();
        let most = if mark.requested != 0 { MANUAL_UNITS_PER_READ } else { UNITS_PER_READ };
        let Some(s) = cx.store().next_stored(mark.chunk, mark.unit, most) else { return self.finish_pass(cx) };
        self.check_units(cx, s.chunk, s.unit, s.units, false, false);
        if s.chunk != mark.chunk && super::is_shard(cx, s.chunk) {
            self.shards.unchecked.insert(s.chunk);
        }
        if Area::of(s.unit * BLOCKS_PER_UNIT) == Area::VersionIndex {
            self.queue_version_repair(s.chunk, std::iter::empty());
        }
        cx.storage.store_mut().set_scrub_progress(ScrubProgress { chunk: s.chunk, unit: s.unit + s.units, ..mark });
        if cx.now.since(self.position_saved_at) >= SAVE_POSITION_INTERVAL {
            self.save_scrub_position(cx);
        }
    }
    fn save_scrub_position(&mut self, cx: &mut Context) {
        self.position_saved_at = cx.now;
        _ = cx.storage.start(Work::Scrub(ScrubTask::SavePosition), |store, t, fx| store.checkpoint(t, fx));
    }
    pub(super) fn check_units(
        &mut self,
        cx: &mut Context,
        chunk: ChunkId,
        unit: u32,
        units: u32,
        per_block: bool,
        confirming: bool,
    ) {
        let work = Work::Scrub(ScrubTask::CheckUnits { chunk, per_block, confirming });
        match cx.storage.start(work, |store, t, fx| store.scrub_units(t, chunk, unit, units, per_block, fx)) {
            Ok(()) => self.reading = true,
            Err(StoreError::NoReplica(_)) => {}
            Err(e) => drop(cx.on_store_error(&e)),
        }
    }
    pub(super) fn on_units_checked(&mut self, cx: &mut Context, chunk: ChunkId, how: (bool, bool), done: Done) {
        self.reading = false;
        let Done::Scrubbed { blocks, bad, from_memory } = done else { return };
        let (per_block, confirming) = how;
        self.record_inspected_blocks(
            cx.now,
            chunk,
            if per_block { 0 } else { blocks },
            if per_block { &bad } else { &[] },
        );
        self.counts.rewritten += u64::from(from_memory);
        if from_memory > 0 {
            self.events.record_rewrite(cx.now, vec![format!("{from_memory} journal blocks of chunk {chunk}")]);
        }
        if per_block {
            if bad.is_empty() {
                self.counts.transient += u64::from(confirming);
            } else {
                self.queue_repair(cx, chunk, &bad);
                self.repair_zero_blocks(cx, chunk);
            }
            return;
        }
        self.counts.checked += u64::from(blocks);
        let bytes = u64::from(blocks) * u64::from(BLOCK);
        self.pass_bytes += bytes;
        for b in bad {
            self.suspect_unit(chunk, b.block / BLOCKS_PER_UNIT, true);
        }
        self.schedule_next_read(cx, bytes);
    }

    fn finish_pass(&mut self, cx: &mut Context) {
        let mark = cx.store().scrub_progress();
        let mark = ScrubProgress { chunk: ChunkId::NONE, unit: 0, passes: mark.passes + 1, ..mark };
        cx.storage.store_mut().set_scrub_progress(mark);
        self.counts.passes = mark.passes;
        // What is still corrupt has been found again, and has either failed since or is being repaired.
        self.failed_version_repairs.retain(|_, failure| self.pass_started_at.is_none_or(|start| failure.at >= start));
        // The checkpoint also retires old journal records. The scrub does not check journal blocks that have since been
        // overwritten, yet a restart would replay them. A restart itself leaves no such records.
        if mark.requested != 0 || cx.now.since(self.position_saved_at) >= self.pace.pass_interval {
            self.save_scrub_position(cx);
        }
        if mark.requested == 0 {
            self.stage = Stage::Idle;
            self.clock.postpone_until(cx.now + self.pace.pass_interval);
        } else {
            self.stage = Stage::Compare;
            self.light.start_full_pass(cx.now);
        }
    }
    /// Ends a manual scrub once every corrupt block that it found is repaired or declared unrecoverable, or once the repairs
    /// have stalled. The report then counts those as pending.
    fn finish_manual_scrub(&mut self, cx: &mut Context) {
        let is_searching = self.version_repairs.values().any(|repair| repair.known_blocks() == 0);
        if !self.suspects.is_empty() || !self.shards.suspects.is_empty() {
            return;
        }
        let open = self.count_open_repairs(cx) + self.shards.unchecked.len() as u64 + u64::from(is_searching);
        let (fewest, since) = self.awaited_repairs.filter(|(fewest, _)| *fewest <= open).unwrap_or((open, cx.now));
        self.awaited_repairs = Some((fewest, since));
        if open > 0 && cx.now.since(since) < REPAIR_STALL_TIMEOUT {
            return;
        }
        // What could not be examined counts as awaiting repair.
        if !self.shards.unchecked.is_empty() {
            return self.shards.suspects.extend(std::mem::take(&mut self.shards.unchecked));
        }
        for (chunk, _) in self.version_repairs.iter().filter(|(_, repair)| repair.known_blocks() == 0) {
            let failure = self.failed_version_repairs.entry(*chunk).or_default();
            (failure.pending, failure.at) = (failure.pending.max(1), cx.now);
        }
        let mark = cx.store().scrub_progress();
        cx.storage.store_mut().set_scrub_progress(ScrubProgress { run: mark.requested, requested: 0, ..mark });
        (self.counts.run, self.counts.asked) = (mark.requested, 0);
        self.stage = Stage::Idle;
        self.clock.postpone_until(cx.now + self.pace.pass_interval);
        self.report_at = cx.now;
    }
}
