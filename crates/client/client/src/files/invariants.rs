//! The invariants between the parts of a file.

use super::File;
use marks::invariant;

impl File {
    /// Runs after every input, so its cost must not depend on the number of chunks or requests.
    pub(super) fn check_invariants(&self) {
        let ino = self.lease.ino();
        self.lease.check_invariants();
        invariant!(
            self.lease.current().is_some() || self.chunks.is_empty(),
            "the chunk map ends with the lease: inode {ino}"
        );
        invariant!(
            !self.writes.has_in_flight() || (self.lease.is_write() && !self.lease.is_returning()),
            "writes are in flight only while a write lease is held: inode {ino}"
        );
    }

    /// Runs before the state of the file is dropped.
    pub(super) fn check_released(&self) {
        let ino = self.lease.ino();
        invariant!(self.lease.current().is_none(), "a file is released only after its lease: inode {ino}");
        invariant!(
            !self.writes.has_unfinished() && !self.writes.has_queued() && !self.writes.has_in_flight(),
            "a file is released only after its writes have ended: inode {ino}"
        );
    }
}
