//! Makes a capture durable, switches the superblock, and frees the space that the old one needed.

use super::{Checkpoints, DeferredFree, Phase};
use crate::copies::Copies;
use crate::disk::{Disk, Pending};
use crate::durability::Durability;
use crate::formats::superblock::ScrubProgress;
use crate::journal_writer::JournalWriter;
use crate::leaves::Leaves;
use crate::lifecycle::Lifecycle;
use crate::reads::Reads;
use crate::request::Effects;
use crate::space::FreeSpace;
use host::disk::DiskOp;

const IS_CAPTURED: &str = "the capture precedes the commit";

impl Checkpoints {
    /// Leaves [`Phase::Leaves`].
    pub fn flush_map(&mut self, durability: &Durability, copies: &Copies, disk: &mut Disk, fx: &mut Effects) -> bool {
        let (captured, rules) = (self.captured.as_ref().expect(IS_CAPTURED), self.rules);
        if (rules.map_before_super && self.ops_left > 0)
            || (rules.data_before_leaves && !durability.is_round_done(captured.round))
            || (rules.copies_before_super && copies.remaining() > 0)
            || (rules.covered_is_durable && durability.durable() < captured.superblock.covered)
        {
            return false;
        }
        if rules.map_before_super {
            self.ops_left += disk.flush_maps(fx);
        }
        if rules.data_before_leaves {
            self.ops_left += disk.flush_merges(fx);
        }
        self.enter(Phase::MapFlush)
    }

    /// Leaves [`Phase::MapFlush`].
    pub fn write_superblock(
        &mut self,
        scrub: ScrubProgress,
        journal: &JournalWriter,
        disk: &mut Disk,
        fx: &mut Effects,
    ) -> bool {
        if self.ops_left > 0 {
            return false;
        }
        let captured = self.captured.as_mut().expect(IS_CAPTURED);
        let next = &mut captured.superblock;
        next.replay = journal.replay_start(captured.oldest_record, &disk.superblock().replay);
        next.scrub = scrub;
        disk.write_superblock(next, next.is_chained(), fx);
        self.ops_left += 1;
        self.enter(Phase::Super)
    }

    /// Leaves [`Phase::Super`] or [`Phase::Copied`]. The superblock of a chained store is durable already. Its twin follows
    /// instead of the flush, so that the loss of one write cannot bring back a checkpoint whose space is being reused.
    pub fn flush_superblock(&mut self, disk: &mut Disk, fx: &mut Effects) -> bool {
        if self.ops_left > 0 {
            return false;
        }
        match self.captured.as_mut().map(|captured| &mut captured.superblock) {
            Some(next) if next.is_chained() && self.rules.super_in_both_slots => {
                *next = next.twin();
                disk.write_superblock(next, true, fx);
            }
            _ => disk.submit(Pending::Checkpoint, DiskOp::Flush { file: disk.super_file() }, fx),
        }
        self.ops_left += 1;
        self.enter(if self.phase == Phase::Copied { Phase::CopiedFlush } else { Phase::SuperFlush })
    }

    /// Leaves [`Phase::SuperFlush`], and acknowledges the requests that waited for this checkpoint.
    pub fn finish(
        &mut self,
        disk: &mut Disk,
        leaves: &mut Leaves,
        reads: &Reads,
        journal: &JournalWriter,
        lifecycle: &mut Lifecycle,
        fx: &mut Effects,
    ) -> bool {
        if self.ops_left > 0 {
            return false;
        }
        let captured = self.captured.take().expect(IS_CAPTURED);
        disk.commit_superblock(captured.superblock);
        self.is_under_pressure = journal.end().saturating_sub(self.begun_at) > journal.space().size / 8;
        leaves.release(captured.old_leaves);
        self.deferred_frees.push_back(DeferredFree {
            barrier: reads.next_gather(),
            extents: captured.quarantine,
            journal_tail: captured.superblock.replay.pos,
        });
        self.tickets.drain(..).for_each(|ticket| fx.acknowledge(ticket));
        if let Some(ticket) = self.stop.take() {
            lifecycle.finish_stop();
            fx.acknowledge(ticket);
        }
        self.enter(Phase::Idle)
    }

    /// Frees the extents and journal space of committed checkpoints that no in-flight read can access any more.
    pub fn release_freed(&mut self, reads: &Reads, space: &mut FreeSpace, journal: &mut JournalWriter) {
        while self.deferred_frees.front().is_some_and(|freed| reads.is_finished_before(freed.barrier))
            && let Some(freed) = self.deferred_frees.pop_front()
        {
            space.release_quarantined(freed.extents);
            journal.release_before(freed.journal_tail);
        }
    }
}
