//! Read-modify-writes: writes that cover their first or last block only partly, and compare-and-writes.

use super::Writer;
use super::piece::{Content, Piece};
use super::records::InFlight;
use crate::chunks::ChunkRange;
use crate::fetch::{Fetched, Found, Purpose, RmwKind};
use crate::op::{ClientAnswer, ClientError};
use bytes::{Bytes, BytesMut};
use host::node::Effects;
use marks::coverage_point;
use types::BLOCK;

/// A read-modify-write that is still reading.
#[derive(Debug)]
pub(super) struct Rmw {
    kind: RmwKind,
    /// The blocks that it has locked. It writes `data` at `offset` within them.
    blocks: ChunkRange,
    offset: u32,
    data: Bytes,
    file_end: Option<u64>,
    /// The first and the last block, once read.
    head: Option<Bytes>,
    tail: Option<Bytes>,
    reads_left: usize,
}

impl Rmw {
    pub fn is_comparison(&self) -> bool {
        matches!(self.kind, RmwKind::Compare { .. })
    }
    /// Whether the part to be written is already zero.
    fn is_already_zero(&self) -> bool {
        let within = (self.offset % BLOCK) as usize;
        let block = self.head.as_ref().or(self.tail.as_ref());
        block.is_some_and(|block| block[within..within + self.data.len()].iter().all(|byte| *byte == 0))
    }
}

impl Writer<'_> {
    /// Returns the ranges that must be read before a piece can be issued.
    pub(super) fn blocks_to_read(&self, piece: &Piece) -> [Option<ChunkRange>; 2] {
        let blocks = piece.blocks();
        if piece.expected.is_some() {
            return [Some(blocks), None];
        }
        let (start, end) = (piece.offset, piece.offset + piece.content.length());
        let (head, tail) = (blocks.offset, blocks.offset + blocks.length - BLOCK);
        // Bytes beyond the end of the file are zeros, so only blocks within the file must be read first.
        let chunk_base = u64::from(piece.index) << self.chunks.chunk_log2();
        let is_in_file = |offset: u32| chunk_base + u64::from(offset) < self.file.size.issued();
        let needs_head = start > head && is_in_file(head);
        let needs_tail = end < tail + BLOCK && is_in_file(end) && !(needs_head && tail == head);
        let block = |offset| ChunkRange { index: piece.index, offset, length: BLOCK };
        [needs_head.then(|| block(head)), needs_tail.then(|| block(tail))]
    }
    /// Whether a piece has to stay queued until a read-modify-write has issued its record. A lock on a block in `reads` only
    /// delays that fetch, so a stream of misaligned writes reads all its other blocks at once.
    pub(super) fn waits_for_lock(&self, piece: &Piece, reads: [Option<ChunkRange>; 2]) -> bool {
        let Some(chunk) = self.chunks.get(piece.index) else { return true };
        let (blocks, [head, tail]) = (piece.blocks(), reads.map(|range| range.map_or(0, |range| range.length)));
        let unread = ChunkRange { offset: blocks.offset + head, length: blocks.length - head - tail, ..blocks };
        // A comparison may be requeued by itself, and would then be overtaken.
        let compares = |token| self.path.in_flight.get(&token)?.rmw.as_ref().filter(|rmw| rmw.is_comparison());
        (unread.length > 0 && chunk.is_locked(unread))
            || chunk.lock_holders(blocks).any(|token| piece.expected.is_some() || compares(token).is_some())
    }
    /// Locks the blocks of a piece and fetches the ranges in `reads`.
    pub(super) fn start_rmw(
        &mut self,
        token: u64,
        in_flight: InFlight,
        piece: Piece,
        reads: [Option<ChunkRange>; 2],
        fx: &mut Effects,
    ) {
        let (blocks, offset, file_end) = (piece.blocks(), piece.offset, piece.file_end);
        let (kind, data) = match (piece.expected, piece.content) {
            (Some(expected), Content::Data(data)) => {
                (RmwKind::Compare { at: (offset - blocks.offset) as usize, expected }, data)
            }
            (None, Content::Data(data)) => (RmwKind::Pad, data),
            (_, zeros) => (RmwKind::Edge, Bytes::from(vec![0; zeros.length() as usize])),
        };
        let reads_left = reads.iter().flatten().count();
        let rmw = Rmw { kind: kind.clone(), blocks, offset, data, file_end, head: None, tail: None, reads_left };
        self.chunks.lock_blocks(blocks, token);
        self.path.in_flight.insert(token, InFlight { rmw: Some(rmw), ..in_flight });
        self.path.in_flight.occupy(token, blocks.length);
        for range in reads.into_iter().flatten() {
            let purpose = Purpose::Rmw { token, kind: kind.clone() };
            let id = self.fetches.add(self.lease.ino(), purpose, range, self.stalled, self.env);
            if let Some(fetched) = self.fetcher().try_send(id, fx) {
                self.on_fetched(token, fetched, fx);
            }
        }
    }

    /// Continues the read-modify-write `token` after one of its fetches has ended.
    pub fn on_fetched(&mut self, token: u64, fetched: Fetched, fx: &mut Effects) {
        // A partial write must fail instead of making up the bytes that it does not overwrite.
        let found = match fetched.found {
            Found::Data(found) => found,
            Found::Failed(error) => return self.fail_rmw(token, error),
            Found::Extents(_) => return self.fail_rmw(token, ClientError::DataLost),
        };
        let Some(in_flight) = self.path.in_flight.get_mut(&token) else { return };
        let Some(rmw) = &mut in_flight.rmw else { return };
        if fetched.range.offset == rmw.blocks.offset {
            rmw.head = Some(found.clone());
        }
        if fetched.range.offset == rmw.blocks.offset + rmw.blocks.length - BLOCK {
            rmw.tail = Some(found.clone());
        }
        rmw.reads_left -= 1;
        let Some(rmw) = in_flight.rmw.take_if(|rmw| rmw.reads_left == 0) else { return };
        self.chunks.unlock_blocks(rmw.blocks.index, token);
        self.resume();
        match rmw.kind {
            RmwKind::Compare { .. } => self.compare_and_issue(token, &rmw, &found, fx),
            RmwKind::Edge if fetched.is_validated && rmw.is_already_zero() => self.complete_without_record(token),
            RmwKind::Edge | RmwKind::Pad => {
                let start = ChunkRange { offset: rmw.offset, ..rmw.blocks }.file_offset(self.chunks.chunk_log2());
                let file_end = rmw.file_end.unwrap_or(start + rmw.data.len() as u64);
                let padded = pad_to_blocks(rmw.blocks, rmw.offset, &rmw.data, rmw.head, rmw.tail);
                self.issue(token, rmw.blocks.offset, Content::Data(padded), file_end, fx);
            }
        }
    }
    /// Continues a compare-and-write after all its blocks have been read.
    fn compare_and_issue(&mut self, token: u64, rmw: &Rmw, found: &[u8], fx: &mut Effects) {
        if let Some(mismatch) = rmw.kind.first_mismatch(found).filter(|_| self.env.rules().compared_first) {
            coverage_point!("client.compared-and-differs");
            let Some(in_flight) = self.take_in_flight(token) else { return };
            return self.complete(in_flight.ticket, Ok(ClientAnswer::Differs(mismatch as u64)));
        }
        // Bytes that a replica holds beyond the end of the file are not file content, so zero them.
        let in_file = self.file.size.issued().saturating_sub(rmw.blocks.file_offset(self.chunks.chunk_log2()));
        let mut blocks = BytesMut::from(found);
        blocks[(in_file as usize).min(found.len())..].fill(0);
        let at = (rmw.offset - rmw.blocks.offset) as usize;
        if blocks[at..at + rmw.data.len()] != rmw.data {
            self.copy_up(rmw.blocks, &blocks, fx);
        }
        blocks[at..at + rmw.data.len()].copy_from_slice(&rmw.data);
        self.issue(token, rmw.blocks.offset, Content::Data(blocks.freeze()), 0, fx);
    }
    fn fail_rmw(&mut self, token: u64, error: ClientError) {
        let Some(in_flight) = self.cancel_rmw(token) else { return };
        self.recompute_size();
        self.resume();
        self.finish_part(in_flight.ticket, Some(error));
    }

    /// Requeues the compare-and-writes that are still reading, which may wait for read leases until the lease ends.
    pub fn requeue_comparisons(&mut self) {
        self.requeue_rmws(Rmw::is_comparison);
    }
    /// Turns read-modify-writes that are still reading back into pieces, at the front of the queue.
    pub(super) fn requeue_rmws(&mut self, is_requeued: impl Fn(&Rmw) -> bool) {
        for token in self.tokens(|in_flight| in_flight.rmw.as_ref().is_some_and(&is_requeued)).into_iter().rev() {
            let Some(mut in_flight) = self.cancel_rmw(token) else { continue };
            let Some(Rmw { kind, offset, data, file_end, .. }) = in_flight.rmw.take() else { continue };
            let (content, expected) = match kind {
                RmwKind::Pad => (Content::Data(data), None),
                RmwKind::Edge => (Content::Edge { length: data.len() as u32 }, None),
                RmwKind::Compare { expected, .. } => (Content::Data(data), Some(expected)),
            };
            let piece = Piece { expected, file_end, ..self.piece_again(&in_flight, offset, content) };
            self.file.pieces.push_front(piece);
        }
    }
    /// Cancels the fetches of a read-modify-write, unlocks its blocks and returns it.
    fn cancel_rmw(&mut self, token: u64) -> Option<InFlight> {
        let in_flight = self.take_in_flight(token)?;
        self.fetches.cancel(|purpose| matches!(purpose, Purpose::Rmw { token: t, .. } if *t == token), self.stalled);
        self.chunks.unlock_blocks(in_flight.index, token);
        Some(in_flight)
    }
}

/// Builds whole `blocks` with `data` at `offset`. The uncovered bytes come from `head` and `tail`, or are zero.
pub(super) fn pad_to_blocks(
    blocks: ChunkRange,
    offset: u32,
    data: &[u8],
    head: Option<Bytes>,
    tail: Option<Bytes>,
) -> Bytes {
    let mut padded = BytesMut::zeroed(blocks.length as usize);
    if let Some(head) = head {
        padded[..head.len()].copy_from_slice(&head);
    }
    if let Some(tail) = tail {
        let at = padded.len() - tail.len();
        padded[at..].copy_from_slice(&tail);
    }
    let at = (offset - blocks.offset) as usize;
    padded[at..at + data.len()].copy_from_slice(data);
    padded.freeze()
}
