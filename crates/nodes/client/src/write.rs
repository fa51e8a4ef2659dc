//! The write path: pads pieces to whole blocks by read-modify-write, issues them as records and completes them.

use crate::chunks::Ready;
use crate::file::{Content, Piece};
use crate::op::{INTERNAL_TICKETS, OpKind};
use crate::{Client, ClientAnswer, ClientError, block_crcs};
use bytes::{Bytes, BytesMut};
use host::node::Effects;
use marks::mark;
use replica::sequencer::SeqOut;
use types::{BLOCK, Durability, InodeId, Nanos, OpId, Seq};
use wire::share::RecordLocation;
use wire::{WriteHeader, WriteKind, WriteMsg, flags};

/// Retry interval for a write that is waiting for free space.
const NO_SPACE_RETRY_INTERVAL: Nanos = Nanos::from_millis(250);

/// A piece of a write in flight.
#[derive(Debug)]
pub(crate) struct Token {
    pub ino: InodeId,
    pub index: u32,
    pub ticket: u64,
    /// A record has been issued. Until then, the piece is reading the blocks that it covers only partly.
    pub issued: bool,
    pub seq: Seq,
    pub rmw: Option<Rmw>,
    /// The shared-writer operation, as in `Piece::op`.
    pub op: (OpId, u32),
}
impl crate::window::Request for Token {
    fn ino(&self) -> InodeId {
        self.ino
    }
}
/// A read-modify-write: a write that covers its first or last block only partly, or a compare-and-write.
#[derive(Debug)]
pub(crate) struct Rmw {
    pub offset: u32,
    pub data: Bytes,
    /// The write zeroes part of a block and is skipped if that part is already zero.
    pub edge: bool,
    /// For a compare-and-write, the content that must be there. The whole range is read.
    pub expected: Option<Bytes>,
    pub file_end: Option<u64>,
    pub head: Option<Bytes>,
    pub tail: Option<Bytes>,
    pub reads_left: usize,
}

impl Client {
    /// Issues the pieces that can be issued, in order.
    pub(crate) fn pump_pieces(&mut self, ino: InodeId, fx: &mut Effects) {
        loop {
            let Some(f) = self.files.get(&ino) else { return };
            // Skip the wait for free space if another client wants the file.
            let full = self.now < f.full_until && !f.recalled;
            if !f.has_write_lease() || full || self.front_must_wait(ino) {
                return;
            }
            let Some(p) = self.files.get(&ino).and_then(|f| f.pieces.front()) else { return };
            let (index, since, stores) = (p.index, p.since, matches!(p.content, Content::Data(_)));
            let advanced = match self.chunk_ready_since(ino, index, stores, since, fx) {
                Ready::Yes => self.issue_front(ino, fx),
                Ready::Hole => self.skip_front(ino),
                Ready::Lost => {
                    self.fail_pieces(ino, index, ClientError::DataLost);
                    true
                }
                Ready::Wait => false,
            };
            if !advanced {
                return;
            }
        }
    }
    /// Returns whether the first piece must wait. It may have been queued under an earlier lease, and other clients may
    /// have truncated the file or stored inline data since, so it is subject to the same waits as a newly dequeued
    /// change.
    fn front_must_wait(&mut self, ino: InodeId) -> bool {
        let Some(f) = self.files.get(&ino) else { return true };
        let Some(p) = f.pieces.front() else { return true };
        if self.is_front_from_stage(ino) || !self.cfg.rules.queued_writes_wait {
            return false;
        }
        let (acknowledged, end) = (p.acknowledged, p.file_end_after(f.layout.chunk_log2));
        if f.zero.is_some_and(|z| end > z.0) {
            if f.stage.is_none() {
                self.start_zeroing(ino);
            }
            return !self.is_front_from_stage(ino);
        }
        if acknowledged || (self.ensure_location_known(ino) && self.ensure_in_chunks(ino)) {
            return false;
        }
        !self.is_front_from_stage(ino)
    }
    /// Whether the first piece belongs to a stage of the file.
    fn is_front_from_stage(&self, ino: InodeId) -> bool {
        let ticket = self.files.get(&ino).and_then(|f| f.pieces.front()).map(|p| p.ticket);
        let op = ticket.and_then(|t| self.ops.get(&t));
        op.is_some_and(|o| matches!(o.kind, OpKind::Stage(_)))
    }
    /// Completes the first piece, which zeroes a hole and so has nothing to do.
    fn skip_front(&mut self, ino: InodeId) -> bool {
        let piece = self.files.get_mut(&ino).and_then(|f| f.pieces.pop_front());
        if let Some(p) = piece {
            self.op_part_done(p.ticket, None);
        }
        true
    }
    /// Schedules a retry after an out-of-space error. Returns false if the error must go to the application instead.
    pub(crate) fn wait_for_space(&mut self, ino: InodeId) -> bool {
        let now = self.now;
        let waits = self.cfg.waits_for_room;
        let Some(f) = self.files.get_mut(&ino).filter(|f| waits && !f.recalled) else { return false };
        mark!("client.waits-for-space");
        f.full_until = now + NO_SPACE_RETRY_INTERVAL;
        true
    }
    /// Fails the pieces for an index whose chunk cannot be allocated.
    pub(crate) fn fail_pieces(&mut self, ino: InodeId, index: u32, why: ClientError) {
        let Some(f) = self.files.get_mut(&ino) else { return };
        // Only writes need a missing chunk to be allocated.
        let tickets: Vec<u64> = f.pieces.iter().filter(|p| p.index == index).map(|p| p.ticket).collect();
        f.pieces.retain(|p| p.index != index);
        f.reset_size(f.size);
        for t in tickets {
            self.op_part_done(t, Some(why));
        }
    }

    /// Issues the first queued piece. Returns false if it has to wait.
    fn issue_front(&mut self, ino: InodeId, fx: &mut Effects) -> bool {
        let bounded = self.cfg.rules.requests_are_bounded;
        if bounded && !self.tokens.admits(ino) {
            return false;
        }
        let id = self.allocate_id();
        let Some(f) = self.files.get_mut(&ino) else { return false };
        let Some(p) = f.pieces.front() else { return false };
        let chunk_base = u64::from(p.index) << f.layout.chunk_log2;
        let (start, end) = (p.offset, p.offset + p.content.length());
        let (first, last) = (start / BLOCK * BLOCK, end.div_ceil(BLOCK) * BLOCK);
        let Some(c) = f.chunks.get_mut(&p.index) else { return false };
        let Some(s) = &c.seq else { return false };
        let fits = if bounded { c.has_capacity(last - first) } else { s.has_capacity(last - first) };
        if !fits || c.locked.iter().any(|(o, l, _)| *o < last && first < o + l) {
            return false;
        }
        // Bytes beyond the end of the file are zeros, so only blocks within the file must be read first.
        let size = f.size;
        let holds = |block: u32| chunk_base + u64::from(block) < size;
        let need_head = start > first && holds(first);
        let tail_block = last - BLOCK;
        let need_tail = end < last && holds(tail_block) && chunk_base + u64::from(end) < size;
        let need_tail = need_tail && !(need_head && tail_block == first);
        let (ticket, index, op) = (p.ticket, p.index, p.op);
        let Some(p) = f.pieces.pop_front() else { return false };
        f.in_flight += 1;
        if let Some(OpKind::Append { whole, .. }) = self.ops.get_mut(&ticket).map(|o| &mut o.kind) {
            *whole = false;
        }
        let ranges = match p.expected {
            Some(_) => [Some((first, last - first)), None],
            None => [need_head.then_some((first, BLOCK)), need_tail.then_some((tail_block, BLOCK))],
        };
        let reads = ranges.iter().flatten().count();
        let token = Token { ino, index, ticket, issued: false, seq: Seq(0), rmw: None, op };
        if reads == 0 {
            self.tokens.insert(id, token);
            self.tokens.occupy(id, if matches!(p.content, Content::Data(_)) { last - first } else { 0 });
            if let Content::Edge { .. } = p.content {
                self.complete_without_record(id); // Everything beyond the end of the file is already zero.
                return true;
            }
            let content = match p.content {
                Content::Data(d) if start != first || end != last => {
                    Content::Data(pad_to_blocks(first, last, start, &d, None, None))
                }
                c => c,
            };
            let file_end = p.file_end.unwrap_or(chunk_base + u64::from(end));
            self.issue(id, first, content, file_end, fx);
        } else {
            c.locked.push((first, last - first, id));
            let (edge, data) = match p.content {
                Content::Data(d) => (false, d),
                c => (true, Bytes::from(vec![0; c.length() as usize])),
            };
            let (expected, file_end, head, tail) = (p.expected, p.file_end, None, None);
            let rmw = Rmw { offset: start, data, edge, expected, file_end, head, tail, reads_left: reads };
            self.tokens.insert(id, Token { rmw: Some(rmw), ..token });
            self.tokens.occupy(id, last - first);
            for range in ranges.into_iter().flatten() {
                self.read_for_rmw(id, ino, index, range, fx);
            }
        }
        true
    }

    /// Handles a block read for a partial write. `validated` means that read leases prove it to be current.
    pub(crate) fn on_rmw_read(&mut self, id: u64, offset: u32, block: Bytes, validated: bool, fx: &mut Effects) {
        let Some(t) = self.tokens.get_mut(&id) else { return };
        let (ino, index) = (t.ino, t.index);
        if t.rmw.as_ref().is_some_and(|r| r.expected.is_some()) {
            return self.on_compare_read(id, offset, &block, fx);
        }
        let Some(r) = &mut t.rmw else { return };
        if offset == r.offset / BLOCK * BLOCK {
            r.head = Some(block.clone());
        }
        if offset == (r.offset + r.data.len() as u32).div_ceil(BLOCK) * BLOCK - BLOCK {
            r.tail = Some(block);
        }
        r.reads_left -= 1;
        if r.reads_left > 0 {
            return;
        }
        let Some(r) = t.rmw.take() else { return };
        if let Some(c) = self.files.get_mut(&ino).and_then(|f| f.chunks.get_mut(&index)) {
            c.locked.retain(|l| l.2 != id);
        }
        self.dirty.insert(ino);
        if r.edge && validated && r.is_already_zero() {
            return self.complete_without_record(id);
        }
        let end = r.offset + r.data.len() as u32;
        let (first, last) = (r.offset / BLOCK * BLOCK, end.div_ceil(BLOCK) * BLOCK);
        let data = pad_to_blocks(first, last, r.offset, &r.data, r.head, r.tail);
        let log2 = self.files.get(&ino).map_or(0, |f| f.layout.chunk_log2);
        let file_end = r.file_end.unwrap_or((u64::from(index) << log2) + u64::from(end));
        self.issue(id, first, Content::Data(data), file_end, fx);
    }
    /// Continues a compare-and-write after its whole range has been read.
    fn on_compare_read(&mut self, id: u64, first: u32, found: &[u8], fx: &mut Effects) {
        let rules = self.cfg.rules;
        let Some(t) = self.tokens.get_mut(&id) else { return };
        let (ino, index, ticket) = (t.ino, t.index, t.ticket);
        let Some(r) = t.rmw.take() else { return };
        let Some(f) = self.files.get_mut(&ino) else { return };
        if let Some(c) = f.chunks.get_mut(&index) {
            c.locked.retain(|l| l.2 != id);
        }
        self.dirty.insert(ino);
        let at = (r.offset - first) as usize;
        if let Some(n) = r.first_mismatch(first, found).filter(|_| rules.compared_first) {
            mark!("client.compared-and-differs");
            f.in_flight = f.in_flight.saturating_sub(1);
            self.tokens.remove(&id);
            return self.complete_op(ticket, Ok(ClientAnswer::Differs(n as u64)));
        }
        // Bytes that a replica holds beyond the end of the file are not file content, so zero them.
        let behind = f.size.saturating_sub(u64::from(index) << f.layout.chunk_log2).saturating_sub(u64::from(first));
        let mut buf = BytesMut::from(found);
        buf[(behind as usize).min(found.len())..].fill(0);
        buf[at..at + r.data.len()].copy_from_slice(&r.data);
        self.issue(id, first, Content::Data(buf.freeze()), 0, fx);
    }
    fn complete_without_record(&mut self, id: u64) {
        let Some(t) = self.tokens.remove(&id) else { return };
        if let Some(f) = self.files.get_mut(&t.ino) {
            f.in_flight = f.in_flight.saturating_sub(1);
        }
        self.op_part_done(t.ticket, None);
    }

    /// Issues a record of whole blocks. The file size becomes at least `file_end`.
    fn issue(&mut self, id: u64, offset: u32, content: Content, file_end: u64, fx: &mut Effects) {
        let now = self.now;
        let wall = self.wall();
        let Some(t) = self.tokens.get_mut(&id) else { return };
        let (ino, index) = (t.ino, t.index);
        let Some(f) = self.files.get_mut(&ino) else { return };
        f.size = f.size.max(file_end);
        // A write-out does not update mtime: that happened when the data was buffered, and mtime may have been set
        // since.
        if t.ticket & INTERNAL_TICKETS == 0 {
            f.mtime = f.mtime.max(wall);
        }
        f.end_dirty = true;
        self.ends.insert(ino);
        let (file_end, mtime, truncate_gen) = (f.size, f.mtime, f.truncate_gen);
        let sync = f.layout.durability == Durability::Sync;
        let Some(c) = f.chunks.get_mut(&index) else { return };
        let chunk = c.id;
        let Some(s) = &mut c.seq else { return };
        let length = content.length();
        let (kind, data) = match content {
            Content::Data(d) => (WriteKind::Data, d),
            Content::Zero { discard: true, .. } => (WriteKind::Discard, Bytes::new()),
            Content::Zero { .. } | Content::Edge { .. } => (WriteKind::Zero, Bytes::new()),
        };
        let header = WriteHeader {
            kind,
            flags: if sync { flags::DURABLE } else { 0 },
            offset,
            length,
            file_end,
            mtime,
            truncate_gen,
            op: t.op.0,
            op_offset: t.op.1,
            ..WriteHeader::default()
        };
        let msg = WriteMsg { header, crcs: block_crcs(&data), payload: data };
        let mut out = SeqOut::default();
        t.issued = true;
        if let Some(a) = self.proxy.requests.get_mut(&t.ticket) {
            a.issued = true;
        }
        s.set_relay_threshold(self.cfg.relay_min.filter(|_| self.peers.may_relay(&s.view().members, now)));
        t.seq = s.write(msg, id, now, &mut out);
        if let Some(ops) = &mut c.ops {
            ops.note(&WriteHeader { seq: t.seq, ..header });
        }
        for r in self.reads.values_mut() {
            r.invalidate_if_written(chunk, offset, header.length);
        }
        self.wake = self.wake.min(now + Nanos::from_millis(20));
        self.apply_sequencer_output(ino, chunk, out, fx);
    }

    /// Requeues at the front a write that was not applied under the previous lease.
    pub(crate) fn reissue(&mut self, ino: InodeId, l: crate::file::InDoubtWrite) {
        let Some(t) = self.tokens.remove(&l.token) else { return };
        let acknowledged = self.ops.get(&t.ticket).is_some_and(|o| matches!(o.kind, OpKind::WriteOut { .. }));
        let since = self.now;
        if let Some(f) = self.files.get_mut(&ino) {
            let (offset, file_end) = (l.msg.header.offset, Some(l.msg.header.file_end));
            let content = Content::from_record(l.msg);
            let (ticket, index, op) = (t.ticket, l.index, t.op);
            let expected = None; // The comparison succeeded, and no other client has written since.
            f.pieces.push_front(Piece { ticket, index, offset, content, expected, file_end, since, acknowledged, op });
            f.reset_size(f.size);
        }
    }

    /// Completes a write that all members have acknowledged.
    pub(crate) fn write_completed(&mut self, id: u64) {
        let Some(t) = self.tokens.remove(&id) else { return };
        if let Some(f) = self.files.get_mut(&t.ino) {
            f.in_flight = f.in_flight.saturating_sub(1);
            let epoch = f.lease.as_ref().map(|l| l.epoch);
            if let (Some(e), Some(c)) = (epoch, f.chunks.get(&t.index)) {
                let placed = RecordLocation { chunk: c.id, index: t.index, epoch: e, record: t.seq };
                f.note_unflushed(placed);
                self.unsynced.insert(t.ino);
                if let Some(a) = self.proxy.requests.get_mut(&t.ticket) {
                    a.placed = Some(placed);
                }
            }
        }
        self.dirty.insert(t.ino);
        self.op_part_done(t.ticket, None);
    }
    pub(crate) fn write_failed(&mut self, id: u64, why: ClientError) {
        if let Some(t) = self.tokens.remove(&id) {
            self.op_part_done(t.ticket, Some(why));
        }
    }
    /// Fails a partial write because the rest of its block cannot be read.
    pub(crate) fn fail_rmw(&mut self, id: u64, why: ClientError) {
        let Some(t) = self.tokens.remove(&id) else { return };
        self.drop_rmw_reads(t.ino, t.index, id);
        if let Some(f) = self.files.get_mut(&t.ino) {
            f.reset_size(f.size);
        }
        self.dirty.insert(t.ino);
        self.op_part_done(t.ticket, Some(why));
    }
    /// Requeues the partial writes that are still reading: all of them, or only the compare-and-writes.
    pub(crate) fn requeue_rmw(&mut self, ino: InodeId, all: bool) {
        let partial = |t: &Token| t.ino == ino && t.rmw.as_ref().is_some_and(|r| all || r.expected.is_some());
        let ids: Vec<u64> = self.tokens.iter().filter(|(_, t)| partial(t)).map(|(id, _)| *id).collect();
        for id in ids.into_iter().rev() {
            let Some(t) = self.tokens.remove(&id) else { continue };
            let Some(r) = t.rmw else { continue };
            self.drop_rmw_reads(ino, t.index, id);
            let acknowledged = self.ops.get(&t.ticket).is_some_and(|o| matches!(o.kind, OpKind::WriteOut { .. }));
            let since = self.now;
            if let Some(f) = self.files.get_mut(&ino) {
                let (offset, file_end, expected) = (r.offset, r.file_end, r.expected);
                let length = r.data.len() as u32;
                let content = if r.edge { Content::Edge { length } } else { Content::Data(r.data) };
                let (ticket, index, op) = (t.ticket, t.index, t.op);
                f.pieces.push_front(Piece {
                    ticket,
                    index,
                    offset,
                    content,
                    expected,
                    file_end,
                    since,
                    acknowledged,
                    op,
                });
            }
        }
    }
    /// Cancels the reads of a partial write and unlocks its blocks.
    fn drop_rmw_reads(&mut self, ino: InodeId, index: u32, id: u64) {
        let reads: Vec<u64> = self.reads.iter().filter(|(_, x)| x.rmw == Some(id)).map(|x| *x.0).collect();
        for r in &reads {
            self.reads.remove(r);
        }
        let Some(f) = self.files.get_mut(&ino) else { return };
        for r in &reads {
            f.stalled_reads.remove(r);
        }
        f.in_flight = f.in_flight.saturating_sub(1);
        if let Some(c) = f.chunks.get_mut(&index) {
            c.locked.retain(|l| l.2 != id);
        }
    }
    /// Whether data read for a partial write is used only in a record. Such a read needs no read leases: if the file's
    /// lease has ended and another client has written, a fenced member refuses the record. When read leases are
    /// unavailable, zeros are written even if they may be there already, and a matching compare-and-write proceeds.
    pub(crate) fn is_read_only_for_record(&self, token: u64, read: Option<(u32, &[u8])>) -> bool {
        let Some(t) = self.tokens.get(&token) else { return false };
        let Some(r) = &t.rmw else { return false };
        match &r.expected {
            None => !r.edge || self.lacks_read_leases(t.ino),
            Some(_) => {
                let differs = read.is_none_or(|(first, found)| r.first_mismatch(first, found).is_some());
                !differs && self.lacks_read_leases(t.ino)
            }
        }
    }
}

impl Rmw {
    /// Returns the index of the first byte that differs from `expected`. `found` starts at chunk offset `first`.
    fn first_mismatch(&self, first: u32, found: &[u8]) -> Option<usize> {
        let at = (self.offset - first) as usize;
        let there = found.get(at..at + self.data.len())?;
        there.iter().zip(self.expected.iter().flatten()).position(|(a, b)| a != b)
    }
    /// Whether the part to be zeroed is already zero.
    fn is_already_zero(&self) -> bool {
        let within = (self.offset % BLOCK) as usize;
        let block = self.head.as_ref().or(self.tail.as_ref());
        block.is_some_and(|b| b[within..within + self.data.len()].iter().all(|x| *x == 0))
    }
}

/// Builds the blocks `first..last` with `data` at `start`. The uncovered bytes come from `head` and `tail`.
fn pad_to_blocks(first: u32, last: u32, start: u32, data: &[u8], head: Option<Bytes>, tail: Option<Bytes>) -> Bytes {
    let mut buf = BytesMut::zeroed((last - first) as usize);
    if let Some(h) = head {
        buf[..h.len()].copy_from_slice(&h);
    }
    if let Some(t) = tail {
        let at = buf.len() - t.len();
        buf[at..].copy_from_slice(&t);
    }
    let at = (start - first) as usize;
    buf[at..at + data.len()].copy_from_slice(data);
    buf.freeze()
}
