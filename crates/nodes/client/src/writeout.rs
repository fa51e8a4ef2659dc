//! Write-back buffering. Buffered writes are stored in memory under the write lease and acknowledged at once. They are
//! written out on a flush, on a recall, when they get old or when too much is dirty. The file's next flush reports any
//! failure.

use crate::calls::CallPurpose;
use crate::change::split_write;
use crate::inline::Inline;
use crate::op::{Op, OpKind};
use crate::{Client, ClientError};
use types::{InodeId, Nanos};
use wire::LeaseKind;
use wire::names::MetaOp;

/// How long the leader's free space figure stays valid.
const SPACE_AGE: Nanos = Nanos::from_secs(5);

/// Whether a write can be buffered.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Room {
    Yes,
    /// Retry after a write-out has finished or the free space is known.
    Later,
    /// The write must go to the servers before it is acknowledged.
    Through,
}

impl Client {
    /// Stores a buffered write in memory if there is space for it.
    pub(crate) fn buffer_write(&mut self, ino: InodeId, offset: u64, data: &[u8]) -> Room {
        let n = data.len() as u64;
        match self.check_buffer_space(ino, offset, n) {
            Room::Yes => {}
            Room::Later => {
                self.starved.insert(ino);
                return Room::Later;
            }
            Room::Through => return Room::Through,
        }
        let wall = self.wall();
        let Some(f) = self.files.get_mut(&ino) else { return Room::Later };
        let before = f.buffer.bytes();
        f.buffer.write(offset, data);
        let more = f.buffer.bytes() - before;
        f.acknowledged_end = f.acknowledged_end.max(offset + n);
        f.dequeued_end = f.dequeued_end.max(offset + n);
        f.mtime = f.mtime.max(wall);
        self.buffered += more;
        self.note_dirty(ino);
        if self.buffered > self.cfg.buffer_max / 4 {
            self.write_out_full(ino);
        }
        Room::Yes
    }
    fn check_buffer_space(&mut self, ino: InodeId, offset: u64, n: u64) -> Room {
        let max = self.cfg.buffer_max;
        if n > max / 4 {
            return Room::Through;
        }
        if self.buffered + n > max {
            self.free_buffer_space(ino);
            return Room::Later;
        }
        match self.credit(ino, offset) {
            None => Room::Later,
            Some(c) if self.buffered + n <= c => Room::Yes,
            Some(_) => Room::Through,
        }
    }
    /// Returns how many dirty bytes the servers for this file offset can take, so that an acknowledged write does not
    /// fail later for lack of space. Returns `None` while the figure is being requested.
    fn credit(&mut self, ino: InodeId, offset: u64) -> Option<u64> {
        let f = self.files.get(&ino)?;
        let chunk = f.chunks.get(&((offset >> f.layout.chunk_log2) as u32));
        let of =
            |c: &crate::file::Chunk| c.view.members.iter().map(|m| self.credits.get(&m.cs).copied()).min().flatten();
        if let Some(c) = chunk.and_then(|c| of(c)) {
            return Some(c);
        }
        let now = self.now;
        if self.space.is_none_or(|(_, at)| now.since(at) >= SPACE_AGE) && self.space_requested_at == Nanos::ZERO {
            self.space_requested_at = now;
            self.call(CallPurpose::Space, MetaOp::Statfs, LeaseKind::None);
        }
        self.space.map(|(free, _)| free)
    }
    /// Records that the file has data that is acknowledged but only in memory.
    pub(crate) fn note_dirty(&mut self, ino: InodeId) {
        let now = self.now;
        let Some(f) = self.files.get_mut(&ino) else { return };
        f.dirty_mark += 1;
        f.end_dirty = true;
        self.ends.insert(ino);
        self.unsynced.insert(ino);
        if f.dirty_since.is_none() {
            f.dirty_since = Some(now);
            self.ages.insert((now + self.cfg.buffer_age, ino));
            self.wake = self.wake.min(now + self.cfg.buffer_age);
        }
        self.dirty.insert(ino);
    }
    /// Cancels the file's write-out timer if it has no dirty data left.
    pub(crate) fn note_clean(&mut self, ino: InodeId) {
        let age = self.cfg.buffer_age;
        let Some(f) = self.files.get_mut(&ino) else { return };
        if !f.is_dirty()
            && let Some(t) = f.dirty_since.take()
        {
            self.ages.remove(&(t + age, ino));
        }
    }

    /// Sends all of a file's dirty data to the chunk servers, or to the leader if it is inline.
    pub(crate) fn write_out(&mut self, ino: InodeId) {
        let Some(f) = self.files.get_mut(&ino) else { return };
        if !f.has_write_lease() || !f.is_dirty() {
            return;
        }
        if f.inline == Inline::Yes && f.inline_data.is_none() {
            return; // The inline data must move to chunks first.
        }
        if f.inline_data.is_some() {
            if f.writing_out == 0 && f.stage.is_none() {
                f.handed_mark = f.dirty_mark;
                self.write_out_inline(ino);
            }
            return;
        }
        f.handed_mark = f.dirty_mark;
        let runs = f.buffer.take();
        self.queue_write_out(ino, runs);
    }
    fn write_out_full(&mut self, ino: InodeId) {
        let Some(f) = self.files.get_mut(&ino) else { return };
        if f.has_write_lease() && f.inline == Inline::No && f.inline_data.is_none() {
            let runs = f.buffer.take_full();
            self.queue_write_out(ino, runs);
        }
    }
    fn queue_write_out(&mut self, ino: InodeId, runs: Vec<crate::buffer::Run>) {
        let (record_max, now) = (self.cfg.record_max, self.now);
        for r in runs {
            let ticket = self.internal_ticket();
            let (start, bytes) = (r.offset, r.data.len() as u64);
            let Some(f) = self.files.get_mut(&ino) else { return };
            let log2 = f.layout.chunk_log2;
            let pieces = split_write(ticket, r.offset, r.data, log2, record_max, now, true);
            let kind = OpKind::WriteOut { ino, bytes };
            self.ops.insert(ticket, Op::new(pieces.len(), kind, self.now));
            f.pieces.extend(pieces);
            f.writing_out += 1;
            // A read in flight may return the old data, so invalidate it. A partial write needs exactly that old data.
            let end = start + bytes;
            for x in self.reads.values_mut().filter(|x| x.ino == ino && x.rmw.is_none()) {
                x.invalidate_if_written_out(log2, start, end);
            }
        }
        self.note_clean(ino);
        self.dirty.insert(ino);
    }
    /// Starts a write-out and returns whether the servers have all of the file's data.
    pub(crate) fn ensure_written_out(&mut self, ino: InodeId) -> bool {
        self.write_out(ino);
        self.files.get(&ino).is_none_or(|f| !f.has_pending_write_out())
    }
    /// Handles the end of a write-out.
    pub(crate) fn write_out_done(&mut self, ino: InodeId, bytes: u64, error: Option<ClientError>) {
        self.buffered = self.buffered.saturating_sub(bytes);
        if let Some(f) = self.files.get_mut(&ino) {
            f.writing_out = f.writing_out.saturating_sub(1);
            if let Some(e) = error {
                f.failed = f.failed.or(Some(e));
                f.reset_size(f.size);
                self.unsynced.insert(ino);
            }
        }
        self.dirty.insert(ino);
        self.wake_starved();
    }
    pub(crate) fn wake_starved(&mut self) {
        self.dirty.extend(std::mem::take(&mut self.starved));
    }

    /// Frees buffer space by writing out this file and the one that has been dirty the longest.
    fn free_buffer_space(&mut self, ino: InodeId) {
        let oldest = self.ages.first().map(|(_, i)| *i);
        self.write_out(ino);
        if let Some(i) = oldest {
            self.write_out(i);
        }
    }
    /// Writes out the files that have been dirty for `buffer_age`.
    pub(crate) fn tick_buffers(&mut self) {
        let now = self.now;
        let due: Vec<InodeId> = self.ages.iter().take_while(|(t, _)| *t <= now).map(|(_, i)| *i).collect();
        for ino in due {
            self.write_out(ino);
            // Data that is still dirty is waiting for a lease or a move to chunks, which will resume it. Restart its
            // timer.
            let Some(f) = self.files.get_mut(&ino) else { continue };
            if let Some(t) = f.dirty_since {
                self.ages.remove(&(t + self.cfg.buffer_age, ino));
                f.dirty_since = Some(now);
                self.ages.insert((now + self.cfg.buffer_age, ino));
            }
        }
    }
    /// Discards a file's dirty data and pending error, and returns its lease.
    pub(crate) fn drop_file(&mut self, ino: InodeId) {
        if !self.files.contains_key(&ino) {
            return;
        }
        self.lose_dirty(ino, ClientError::Meta(wire::names::MetaError::NotFound));
        let f = self.file(ino);
        f.failed = None;
        f.unflushed.clear();
        f.unflushed_before.clear();
        f.cached = false;
        f.closing = true;
        self.unsynced.remove(&ino);
        self.dirty.insert(ino);
    }
    /// Discards acknowledged data that was not written out, because another client may have held the lease since. The
    /// next flush reports `why`.
    pub(crate) fn lose_dirty(&mut self, ino: InodeId, why: ClientError) {
        let Some(f) = self.files.get_mut(&ino) else { return };
        let lost = f.is_dirty();
        if lost {
            f.failed = f.failed.or(Some(why));
            self.unsynced.insert(ino);
        }
        self.drop_dirty(ino);
        // Queued write-out pieces are discarded too.
        let Some(f) = self.files.get_mut(&ino) else { return };
        let mut tickets = vec![];
        f.pieces.retain(|p| {
            if p.acknowledged {
                tickets.push(p.ticket);
            }
            !p.acknowledged
        });
        for t in tickets {
            self.op_part_done(t, Some(why));
        }
    }
}
