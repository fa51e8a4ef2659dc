//! Pieces: the parts of a change that each become one record.

use crate::chunks::ChunkRange;
use bytes::Bytes;
use types::{BLOCK, Nanos, OpId};
use wire::{WriteKind, WriteMsg};

/// Maximum length of a zero record. Four of them may be outstanding per chunk.
pub(super) const ZERO_MAX: u32 = 4 << 20;

/// What a piece writes to its range.
#[derive(Clone, Debug)]
pub(super) enum Content {
    Data(Bytes),
    /// Zeros over whole blocks. Unallocated blocks stay unallocated.
    Zero {
        length: u32,
        discard: bool,
    },
    /// Zeros over part of a block. Written only if that part is not already zero.
    Edge {
        length: u32,
    },
}

impl Content {
    /// Number of bytes covered.
    pub fn length(&self) -> u32 {
        match self {
            Content::Data(d) => d.len() as u32,
            Content::Zero { length, .. } | Content::Edge { length } => *length,
        }
    }
    /// Recovers the content of a record that was not applied and must be reissued.
    pub fn from_record(msg: WriteMsg) -> Content {
        let length = msg.header.length;
        match msg.header.kind {
            WriteKind::Zero => Content::Zero { length, discard: false },
            WriteKind::Discard => Content::Zero { length, discard: true },
            _ => Content::Data(msg.payload),
        }
    }
}

/// The part of a change that lies within one chunk and has not been issued yet.
#[derive(Debug)]
pub(super) struct Piece {
    pub ticket: u64,
    pub index: u32,
    pub offset: u32,
    pub content: Content,
    /// For a compare-and-write, the content that must currently be there.
    pub expected: Option<Bytes>,
    /// The minimum file size after this piece, if that differs from the piece's end.
    pub file_end: Option<u64>,
    /// When the piece was requested. The absence of its chunk must be confirmed after that time.
    pub since: Nanos,
    /// The write has been acknowledged to the application, so reads must see it.
    pub acknowledged: bool,
    /// The shared writer's operation and its offset in the chunk. The id is the default for this client's own writes.
    pub op: (OpId, u32),
}

impl Piece {
    /// Creates an unconditional piece of one of this client's own writes.
    pub fn new(ticket: u64, index: u32, offset: u32, content: Content, since: Nanos) -> Piece {
        let op = Default::default();
        Piece { ticket, index, offset, content, expected: None, file_end: None, since, acknowledged: false, op }
    }
    pub fn is_data(&self) -> bool {
        matches!(self.content, Content::Data(_))
    }
    /// The file offset after its last byte.
    pub fn end(&self, chunk_log2: u8) -> u64 {
        (u64::from(self.index) << chunk_log2) + u64::from(self.offset) + u64::from(self.content.length())
    }
    /// The minimum file size once this piece is written. Zeroing never extends the file.
    pub fn file_end_after(&self, chunk_log2: u8) -> u64 {
        if self.is_data() { self.file_end.unwrap_or(self.end(chunk_log2)) } else { 0 }
    }
    /// The whole blocks that it touches.
    pub fn blocks(&self) -> ChunkRange {
        let (first, last) =
            (self.offset / BLOCK * BLOCK, (self.offset + self.content.length()).next_multiple_of(BLOCK));
        ChunkRange { index: self.index, offset: first, length: last - first }
    }
}

/// Splits a write at chunk boundaries and at multiples of `record_max`.
pub(super) fn split_write(
    ticket: u64,
    mut offset: u64,
    mut data: Bytes,
    chunk_log2: u8,
    record_max: u32,
    since: Nanos,
) -> Vec<Piece> {
    let mut pieces = vec![];
    let chunk_bytes = 1u64 << chunk_log2;
    while !data.is_empty() {
        let index = (offset >> chunk_log2) as u32;
        let within = (offset & (chunk_bytes - 1)) as u32;
        let to_chunk_end = chunk_bytes - u64::from(within);
        let to_record_end = u64::from(record_max - within % record_max);
        let n = (data.len() as u64).min(to_chunk_end).min(to_record_end);
        pieces.push(Piece::new(ticket, index, within, Content::Data(data.split_to(n as usize)), since));
        offset += n;
    }
    pieces
}

/// Builds a single piece of any length. Returns `None` if the data crosses a chunk boundary.
pub(super) fn one_record(ticket: u64, offset: u64, data: Bytes, chunk_log2: u8, since: Nanos) -> Option<Piece> {
    let mut pieces = split_write(ticket, offset, data, chunk_log2, u32::MAX, since);
    let first = pieces.pop();
    first.filter(|_| pieces.is_empty())
}

/// Splits the zeroing of `start..end` in a file of `size` bytes into partial blocks at the edges and whole blocks in
/// between. Everything beyond the end of the file is already zero, so the last block counts as whole.
pub(super) fn split_zeros(
    ticket: u64,
    start: u64,
    end: u64,
    size: u64,
    chunk_log2: u8,
    discard: bool,
    since: Nanos,
) -> Vec<Piece> {
    let block = u64::from(BLOCK);
    let end = if end >= size { end.next_multiple_of(block) } else { end };
    let chunk_bytes = 1u64 << chunk_log2;
    let mut pieces = vec![];
    let mut at = start;
    while at < end {
        let (index, within) = ((at >> chunk_log2) as u32, (at & (chunk_bytes - 1)) as u32);
        let in_block = at % block;
        let (n, content) = if in_block > 0 || end - at < block {
            let n = (block - in_block).min(end - at);
            (n, Content::Edge { length: n as u32 })
        } else {
            let n = (end / block * block - at).min(u64::from(ZERO_MAX)).min(chunk_bytes - u64::from(within));
            (n, Content::Zero { length: n as u32, discard })
        };
        // Zeroing never extends the file.
        pieces.push(Piece { file_end: Some(0), ..Piece::new(ticket, index, within, content, since) });
        at += n;
    }
    pieces
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shape(p: &[Piece]) -> Vec<(u32, u32, u32, bool)> {
        p.iter().map(|p| (p.index, p.offset, p.content.length(), matches!(p.content, Content::Zero { .. }))).collect()
    }

    #[test]
    fn zeros_are_split_at_blocks_chunks_and_records() {
        let z = |a, b, size| shape(&split_zeros(1, a, b, size, 20, true, Nanos::ZERO));
        assert_eq!(z(0, 4096, 1 << 30), [(0, 0, 4096, true)]);
        assert_eq!(z(100, 200, 1 << 30), [(0, 100, 100, false)]);
        assert_eq!(z(100, 8192 + 5, 1 << 30), [(0, 100, 3996, false), (0, 4096, 4096, true), (0, 8192, 5, false)]);
        // The last block of the file counts as whole.
        assert_eq!(z(4096, 8192 + 5, 8192 + 5), [(0, 4096, 8192, true)]);
        let m = 1u32 << 20;
        assert_eq!(
            z(u64::from(m) - 4096, 2 * u64::from(m) + 4096, 1 << 30),
            [(0, m - 4096, 4096, true), (1, 0, m, true), (2, 0, 4096, true)]
        );
        let big = split_zeros(1, 0, 64 << 20, 64 << 20, 26, false, Nanos::ZERO);
        assert_eq!((big.len(), big[0].content.length()), (16, ZERO_MAX));
        assert!(z(5, 5, 10).is_empty());
    }
}
