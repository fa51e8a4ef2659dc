//! What a flush does to one file.

use super::FileHandler;
use crate::op::ClientError;
use types::{ChunkId, Seq};

impl FileHandler<'_> {
    /// Records that the application has asked for a flush of this file.
    pub fn on_flush_requested(&mut self) {
        self.file.unflushed.predictor().on_flush();
    }
    /// Returns true if a flush no longer has to wait for `record` of a chunk. Without a lease, requests one.
    pub fn check_flushed(&mut self, chunk: ChunkId, record: Seq) -> bool {
        let (unflushed, chunks) = (&mut self.file.unflushed, &self.file.chunks);
        if !unflushed.contains(chunk) {
            return true; // Flushed by another flush, or lost.
        }
        if self.file.lease.current().is_none() {
            if !unflushed.needs_lease() {
                unflushed.set_needs_lease(true);
                self.resume();
            }
            return false;
        }
        let index = unflushed.index_of(chunk).unwrap_or(0);
        if chunks.is_replaced(index, chunk) {
            unflushed.drop_records(chunk);
            return true;
        }
        let is_flushed = chunks.sequencer(index).is_some_and(|sequencer| sequencer.flushed() >= record);
        if is_flushed {
            unflushed.on_flushed(chunk, record);
        }
        is_flushed
    }
    /// Removes and returns the error that the next flush must report.
    pub fn take_flush_error(&mut self) -> Option<ClientError> {
        self.file.unflushed.take_error()
    }
    /// Records the end of the flush `ticket`. `is_durable` means that it has waited for the disks.
    pub fn on_flush_ended(&mut self, ticket: u64, is_durable: bool) {
        let file = &mut *self.file;
        if is_durable {
            file.unflushed.set_needs_lease(false);
        }
        if file.unflushed.is_empty() && !file.buffer().is_dirty() && !file.unflushed.has_error() {
            self.data.schedule.note_synced(file.lease.ino());
            file.lease.on_flushed();
        }
        if file.unflushed.on_flush_ended(ticket) || file.lease.is_closing() {
            self.resume();
        }
    }
    /// Returns true once no flush has to precede the return of the lease.
    pub(super) fn ensure_flushed_for_return(&mut self) -> bool {
        let ino = self.ino();
        !self.file.lease.is_write()
            || self.file.unflushed.ensure_flushed_for_return(ino, &mut self.data.schedule, self.env)
    }
}
