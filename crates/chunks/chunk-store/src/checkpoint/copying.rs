//! Makes the copies of old blocks durable and records that, so that the merges may overwrite their sources.

use super::{Checkpoints, Phase};
use crate::copies::Copies;
use crate::disk::Disk;
use crate::formats::superblock::Superblock;
use crate::reads::Reads;
use crate::replicas::ReplicaTable;
use crate::request::Effects;

impl Checkpoints {
    /// Puts [`Phase::Copy`] before the rest of a checkpoint that has just begun, if it is needed.
    pub fn request_copies(&mut self, copies: &mut Copies, replicas: &ReplicaTable, disk: &Disk) {
        (self.copy_share, self.slots_to_mark) = (0, 0);
        if !copies.has_copies_after(disk.superblock().covered.max(disk.superblock().copied)) {
            return;
        }
        // Both slots record the copies, because no journal batch may follow to reveal the loss of the newer one. A store has
        // copies in an older format only after such a loss.
        if self.rules.copied_is_recorded && disk.has_indirect_format() {
            self.slots_to_mark = 2;
        }
        if self.rules.copies_before_merge {
            copies.request_all();
            self.planned = copies.remaining();
            self.copy_share = 2 + 4 * self.planned as u64 / (self.planned as u64 + replicas.overlay_blocks()).max(1);
            self.enter(Phase::Copy);
        }
    }

    /// Leaves [`Phase::Copy`].
    pub fn flush_copies(&mut self, copies: &Copies, reads: &Reads, disk: &mut Disk, fx: &mut Effects) -> bool {
        if copies.remaining() > 0 {
            return false;
        }
        // Reads of the copies have gone to their sources until now.
        self.barrier = reads.next_gather();
        self.ops_left += disk.flush_merges(fx);
        self.enter(Phase::Settle)
    }

    fn with_copied(&self, current: &Superblock) -> Superblock {
        Superblock { generation: current.generation + 1, copied: self.target, ..*current }
    }

    /// Enters [`Phase::Copied`] if a slot has yet to record the copies, and otherwise [`Phase::QueueMerges`].
    pub(super) fn mark_next_slot(&mut self, disk: &mut Disk, fx: &mut Effects) -> bool {
        if self.slots_to_mark == 0 {
            return self.enter(Phase::QueueMerges);
        }
        self.slots_to_mark -= 1;
        disk.write_superblock(&self.with_copied(disk.superblock()), false, fx);
        self.ops_left += 1;
        self.enter(Phase::Copied)
    }

    /// Leaves [`Phase::CopiedFlush`].
    pub fn commit_copied(&mut self, disk: &mut Disk, fx: &mut Effects) -> bool {
        if self.ops_left > 0 {
            return false;
        }
        disk.commit_superblock(self.with_copied(disk.superblock()));
        self.mark_next_slot(disk, fx)
    }
}
