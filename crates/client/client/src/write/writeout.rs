//! Write-back buffering. Buffered writes are stored in memory under the write lease and acknowledged at once. They are
//! written out on a flush, on a recall, when they get old or when too much is dirty. The file's next flush reports any
//! failure.

use super::piece::split_write;
use super::{FileWrites, Writer};
use crate::buffer::{Location, Run};
use crate::op::ClientError;
use crate::operations::{OpKind, Task};
use marks::invariant;
use types::{INLINE_MAX, InodeId};
use wire::names::{SetAttr, SetTime};

/// Whether a write can be buffered.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Room {
    Yes,
    /// Retry after a write-out has finished or the free space is known. If the pool is full, `oldest` is the file that
    /// has been dirty the longest.
    Later {
        oldest: Option<InodeId>,
    },
    /// The write must go to the servers before it is acknowledged.
    Through,
}

impl FileWrites {
    /// Whether write-outs or calls must still complete before the servers have all of the file's data.
    fn has_pending_write_out(&self) -> bool {
        self.has_unwritten() || self.leased_calls > 0 || self.acknowledged_pieces().next().is_some()
    }
}

impl Writer<'_> {
    /// Stores a buffered write in memory if there is space for it.
    pub(super) fn buffer_write(&mut self, offset: u64, data: &[u8]) -> Room {
        let room = self.find_room(offset, data.len() as u64);
        match room {
            Room::Yes => {
                let end = offset + data.len() as u64;
                self.file.buffer.write(offset, data, &mut self.path.pool);
                self.file.size.note_dequeued(end);
                self.note_buffered(end);
                if self.path.pool.bytes() > self.env.config().buffer_max / 4 && self.file.buffer.is_in_chunks() {
                    let runs = self.file.buffer.take_full_records(&mut self.path.pool);
                    self.queue_write_out(runs);
                }
            }
            Room::Later { .. } => self.path.pool.wait_for_room(self.lease.ino()),
            Room::Through => {}
        }
        room
    }
    fn find_room(&mut self, offset: u64, length: u64) -> Room {
        let (needed, max) = (self.path.pool.bytes() + length, self.env.config().buffer_max);
        if length > max / 4 || (needed > max && self.path.has_parked) {
            return Room::Through;
        }
        if needed > max {
            let oldest = self.path.pool.oldest().map(|(_, ino)| ino);
            self.write_out();
            return Room::Later { oldest };
        }
        match self.credit(offset) {
            None => Room::Later { oldest: None },
            Some(credit) if needed <= credit => Room::Yes,
            Some(_) => Room::Through,
        }
    }
    /// Returns how many dirty bytes the servers for this file offset can take, so that an acknowledged write does not
    /// fail later for lack of space. Returns `None` while the figure is being requested.
    fn credit(&mut self, offset: u64) -> Option<u64> {
        let chunk = self.chunks.get((offset >> self.chunks.chunk_log2()) as u32);
        let granted = chunk.and_then(|chunk| self.servers.credit(&chunk.view().members));
        granted.or_else(|| self.path.pool.cluster_space(self.calls, self.env.now()))
    }
    /// Records that a write up to `end` has been stored in memory.
    pub(super) fn note_buffered(&mut self, end: u64) {
        self.file.size.note_acknowledged(end);
        self.file.size.touch(self.env.wall());
        self.note_dirty();
    }
    /// Records that the file has data that is acknowledged but only in memory.
    pub(super) fn note_dirty(&mut self) {
        self.file.is_removed = false;
        self.file.buffer.note_dirty(&mut self.path.pool, self.env);
        self.file.size.note_changed(&mut self.path.unreported);
        self.schedule.note_unsynced(self.lease.ino());
        self.resume();
    }

    /// Takes over the acknowledged content of a file that is still empty in the cluster, and writes it out.
    pub fn adopt_content(&mut self, data: &[u8], mtime: i64) {
        let length = data.len() as u64;
        self.file.buffer.set_location(Location::Chunks);
        self.on_setattr(&SetAttr { mtime: Some(SetTime::At(mtime)), ..SetAttr::default() });
        self.file.size.note_acknowledged(length);
        if data.is_empty() {
            return;
        }
        if data.len() <= INLINE_MAX && self.chunks.is_empty() {
            self.file.buffer.write_inline(0, data, &mut self.path.pool);
        } else {
            self.file.buffer.write(0, data, &mut self.path.pool);
            self.file.size.note_dequeued(length);
        }
        self.note_dirty();
        self.write_out();
    }

    /// Sends all of the file's dirty data to the chunk servers, or to the leader if it is inline.
    pub fn write_out(&mut self) {
        let buffer = &mut self.file.buffer;
        if !self.lease.is_write() || !buffer.is_dirty() {
            return;
        }
        if buffer.inline_content().is_some() {
            if self.file.write_outs == 0 && self.file.stage.is_none() {
                self.write_out_inline();
            }
        } else if buffer.location() != Location::Inode {
            // Otherwise the inline data must move to chunks first.
            let runs = buffer.take_extents(&mut self.path.pool);
            self.queue_write_out(runs);
        }
    }
    /// Writes out data that has been dirty for `buffer_age`.
    pub fn write_out_overdue(&mut self) {
        self.write_out();
        // Data that is still dirty is waiting for a lease or a move to chunks, which will resume it.
        self.file.buffer.restart_timer(&mut self.path.pool, self.env);
    }
    /// Starts a write-out and returns whether the servers have all of the file's data.
    pub(super) fn ensure_written_out(&mut self) -> bool {
        self.write_out();
        !self.file.has_pending_write_out()
    }
    fn queue_write_out(&mut self, runs: Vec<Run>) {
        let (log2, record_max, now) = (self.chunks.chunk_log2(), self.record_max(), self.env.now());
        for Run { offset, data } in runs {
            let bytes = data.len() as u64;
            let ticket = self.begin_write_out(bytes, 0);
            let mut pieces = split_write(ticket, offset, data, log2, record_max, now);
            pieces.iter_mut().for_each(|piece| piece.acknowledged = true);
            self.add_pieces(ticket, pieces);
            self.fetches.invalidate_written_out(self.lease.ino(), log2, offset, offset + bytes);
        }
        self.resume();
    }
    /// Begins the operation that tracks a write-out and frees `bytes` of the pool at its end. Returns its ticket.
    pub(super) fn begin_write_out(&mut self, bytes: u64, parts: usize) -> u64 {
        let ticket = self.env.internal_ticket();
        self.ops.begin(ticket, OpKind::Internal(self.lease.ino(), Task::WriteOut { bytes }), parts, self.env.now());
        self.file.write_outs += 1;
        ticket
    }
    pub(super) fn on_write_out_done(&mut self, bytes: u64, error: Option<ClientError>) {
        self.path.pool.release(bytes);
        invariant!(self.file.write_outs > 0, "a file counts each of its write-outs: inode {}", self.ino());
        self.file.write_outs = self.file.write_outs.saturating_sub(1);
        if let Some(error) = error {
            self.fail_next_flush(error);
            self.recompute_size();
        }
        self.resume();
        self.path.pool.resume_starved(self.env);
    }

    /// Discards acknowledged data that was not written out, because the file is gone or another client may have held
    /// the lease since. The next flush reports `error`.
    pub fn lose_dirty(&mut self, error: ClientError) {
        if self.file.buffer.is_dirty() {
            self.fail_next_flush(error);
        }
        self.file.buffer.discard(&mut self.path.pool);
        for ticket in self.remove_pieces(|piece| piece.acknowledged) {
            self.finish_part(ticket, Some(error));
        }
    }
    /// Records that the file has no name and is not open. Its write-outs in flight will fail once the cluster deletes it.
    pub fn note_removed(&mut self) {
        self.file.is_removed = true;
        self.unflushed.take_error();
    }
    fn fail_next_flush(&mut self, error: ClientError) {
        if !self.file.is_removed {
            self.unflushed.fail(error);
        }
        self.schedule.note_unsynced(self.lease.ino());
    }
}
