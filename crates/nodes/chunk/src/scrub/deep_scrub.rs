//! Deep scrub: reads and verifies everything in the store, a few units at a time.

use super::{Stage, Task};
use crate::server::ChunkServer;
use chunk_store::{Done, ScrubProgress, StoreError, Structure, Ticket};
use types::{BLOCK, ChunkId, Nanos};

/// Units per read in a background scrub.
const UNITS_PER_READ: u32 = 4;
const MANUAL_UNITS_PER_READ: u32 = 16;
/// While the scrub advances, its position is made durable at least this often.
const SAVE_POSITION_INTERVAL: Nanos = Nanos::from_secs(600);
/// Delay before retrying a structure check that overlapped a checkpoint.
const STRUCTURE_RETRY_DELAY: Nanos = Nanos::from_millis(50);

impl ChunkServer {
    /// Starts the next scrub read if one is due.
    pub(crate) fn step_deep_scrub(&mut self, now: Nanos) {
        self.begin_manual_scrub(now);
        if self.scrubber.reading || self.store.is_busy() {
            return;
        }
        if let Some(((chunk, unit), confirming)) = self.scrubber.suspects.pop_first() {
            return self.check_units(chunk, unit, 1, true, confirming);
        }
        if self.step_inspections(now) {
            return;
        }
        match self.scrubber.stage {
            Stage::Compare => {
                if self.scrubber.light.is_idle() {
                    self.scrubber.stage = Stage::AwaitRepairs;
                    self.finish_manual_scrub(now);
                }
            }
            Stage::AwaitRepairs => self.finish_manual_scrub(now),
            _ if self.scrubber.paused || !self.scrubber.clock.is_due(now) => {}
            Stage::Structures(what) => self.check_structures(what),
            Stage::Idle => {
                self.scrubber.stage = Stage::Structures(Structure::Super);
                self.scrubber.pass_bytes = 0;
            }
            Stage::Data => self.check_next_units(now),
        }
    }
    /// Starts a newly requested manual scrub from the beginning, abandoning any scrub in progress.
    fn begin_manual_scrub(&mut self, now: Nanos) {
        let mark = self.store.scrub_progress();
        if self.scrubber.requested_run > mark.run && mark.requested != self.scrubber.requested_run {
            let requested = self.scrubber.requested_run;
            self.store.set_scrub_progress(ScrubProgress { chunk: ChunkId::NONE, unit: 0, requested, ..mark });
            self.scrubber.counts.asked = requested;
            self.scrubber.pass_bytes = 0;
            self.scrubber.stage = Stage::Structures(Structure::Super);
            self.scrubber.clock.make_due(now);
        }
    }
    fn is_manual_scrub(&self) -> bool {
        self.store.scrub_progress().requested != 0
    }

    fn check_structures(&mut self, what: Structure) {
        let t = self.ticket();
        match self.store.check_structures(Ticket(t), what, &mut self.sfx) {
            Ok(()) => {
                self.scrubber.reading = true;
                self.track_scrub_task(t, Task::Structures);
            }
            Err(e) => drop(self.handle_store_error(&e)),
        }
    }
    pub(crate) fn on_structures_checked(&mut self, now: Nanos, done: Done) {
        self.scrubber.reading = false;
        let Done::MetadataScrubbed { bad, next, retry } = done else { return };
        self.scrubber.stage = next.map_or(Stage::Data, Stage::Structures);
        if !bad.is_empty() {
            self.scrubber.counts.rewritten += bad.len() as u64;
            self.log(format!("rewrote corrupt on-disk structures from memory: {}", bad.join(", ")));
            self.scrubber.events.record_rewrite(now, bad);
        }
        if retry {
            self.scrubber.clock.postpone_until(now + STRUCTURE_RETRY_DELAY);
        } else {
            self.schedule_next_read(now, 32 * u64::from(BLOCK));
        }
    }
    fn schedule_next_read(&mut self, now: Nanos, bytes: u64) {
        let live = self.store.usage().allocated_blocks * u64::from(BLOCK);
        let (asked, pace) = (self.is_manual_scrub(), self.scrubber.pace);
        self.scrubber.clock.schedule_next(now, &pace, bytes, live, asked);
    }

    fn check_next_units(&mut self, now: Nanos) {
        let mark = self.store.scrub_progress();
        let most = if mark.requested != 0 { MANUAL_UNITS_PER_READ } else { UNITS_PER_READ };
        let Some(s) = self.store.next_stored(mark.chunk, mark.unit, most) else { return self.finish_pass(now) };
        self.check_units(s.chunk, s.unit, s.units, false, false);
        self.store.set_scrub_progress(ScrubProgress { chunk: s.chunk, unit: s.unit + s.units, ..mark });
        if now.since(self.scrubber.position_saved_at) >= SAVE_POSITION_INTERVAL {
            self.save_scrub_position(now);
        }
    }
    fn save_scrub_position(&mut self, now: Nanos) {
        self.scrubber.position_saved_at = now;
        let t = self.ticket();
        if self.store.checkpoint(Ticket(t), &mut self.sfx).is_ok() {
            self.track_scrub_task(t, Task::SavePosition);
        }
    }
    pub(crate) fn check_units(&mut self, chunk: ChunkId, unit: u32, units: u32, per_block: bool, confirming: bool) {
        let t = self.ticket();
        match self.store.scrub_units(Ticket(t), chunk, unit, units, per_block, &mut self.sfx) {
            Ok(()) => {
                self.scrubber.reading = true;
                self.track_scrub_task(t, Task::CheckUnits { chunk, per_block, confirming });
            }
            Err(StoreError::NoReplica(_)) => {}
            Err(e) => drop(self.handle_store_error(&e)),
        }
    }
    pub(crate) fn on_units_checked(&mut self, now: Nanos, chunk: ChunkId, how: (bool, bool), done: Done) {
        self.scrubber.reading = false;
        let Done::Scrubbed { blocks, bad, from_memory } = done else { return };
        let (per_block, confirming) = how;
        self.record_inspected_blocks(
            now,
            chunk,
            if per_block { 0 } else { blocks },
            if per_block { &bad } else { &[] },
        );
        self.scrubber.counts.rewritten += u64::from(from_memory);
        if from_memory > 0 {
            self.scrubber.events.record_rewrite(now, vec![format!("{from_memory} journal blocks of chunk {chunk}")]);
        }
        if per_block {
            if bad.is_empty() {
                self.scrubber.counts.transient += u64::from(confirming);
            } else {
                self.queue_repair(now, chunk, &bad);
                self.repair_zero_blocks(chunk);
            }
            return;
        }
        self.scrubber.counts.checked += u64::from(blocks);
        let bytes = u64::from(blocks) * u64::from(BLOCK);
        self.scrubber.pass_bytes += bytes;
        for b in bad {
            self.suspect_unit(chunk, b.block / types::BLOCKS_PER_UNIT, true);
        }
        self.schedule_next_read(now, bytes);
    }

    fn finish_pass(&mut self, now: Nanos) {
        let mark = self.store.scrub_progress();
        let mark = ScrubProgress { chunk: ChunkId::NONE, unit: 0, passes: mark.passes + 1, ..mark };
        self.store.set_scrub_progress(mark);
        self.scrubber.counts.passes = mark.passes;
        // The checkpoint also retires old journal records. The scrub does not check journal blocks that have since been
        // overwritten, yet a restart would replay them. A restart itself leaves no such records.
        if mark.requested != 0 || now.since(self.scrubber.position_saved_at) >= self.scrubber.pace.pass_interval {
            self.save_scrub_position(now);
        }
        if mark.requested == 0 {
            self.scrubber.stage = Stage::Idle;
            self.scrubber.clock.postpone_until(now + self.scrubber.pace.pass_interval);
        } else {
            self.scrubber.stage = Stage::Compare;
            self.scrubber.light.start_full_pass(now);
        }
    }
    /// Ends a manual scrub once every corrupt block that it found is repaired or declared unrecoverable.
    fn finish_manual_scrub(&mut self, now: Nanos) {
        if !self.scrubber.suspects.is_empty() || self.scrubber.repairs.values().any(|m| m.is_pending()) {
            return;
        }
        let mark = self.store.scrub_progress();
        self.store.set_scrub_progress(ScrubProgress { run: mark.requested, requested: 0, ..mark });
        (self.scrubber.counts.run, self.scrubber.counts.asked) = (mark.requested, 0);
        self.scrubber.stage = Stage::Idle;
        self.scrubber.clock.postpone_until(now + self.scrubber.pace.pass_interval);
        self.scrubber.report_at = now;
    }
}
