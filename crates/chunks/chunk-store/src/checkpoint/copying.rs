//! Makes the copies of old blocks durable and records that, so that the merges may overwrite their sources.

use super::{Checkpoints, Phase};
use crate::copies::Copies;
use crate::disk::Disk;
use crate::formats::superblock::Superblock;
use crate::reads::Reads;
use crate::request::Effects;

impl Checkpoints {
    /// Puts [`Phase::Copy`] before the rest of a checkpoint that has just begun, if it is needed.
    pub fn request_copies(&mut self, copies: &mut Copies, disk: &Disk) {
        self.has_copies = copies.has_copies_after(disk.superblock().covered.max(disk.superblock().copied));
        if self.has_copies && self.rules.copies_before_merge {
            copies.request_all();
            self.planned = copies.remaining();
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

    pub(super) fn write_copied(&mut self, disk: &mut Disk, fx: &mut Effects) -> bool {
        disk.write_superblock(&self.with_copied(disk.superblock()), fx);
        self.ops_left += 1;
        self.enter(Phase::Copied)
    }

    /// Leaves [`Phase::CopiedFlush`].
    pub fn commit_copied(&mut self, disk: &mut Disk) -> bool {
        if self.ops_left > 0 {
            return false;
        }
        disk.commit_superblock(self.with_copied(disk.superblock()));
        self.enter(Phase::QueueMerges)
    }
}
