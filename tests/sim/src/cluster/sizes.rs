//! Sizes of a simulated cluster. Small ones make runs fast; large ones reach the limits that senders and receivers must agree on.

use types::BLOCK;

/// Sizes in bytes, unless stated otherwise.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Sizes {
    /// Chunk size as a power of two.
    pub chunk_log2: u8,
    /// Longest record of a client.
    pub record: u32,
    /// Journal of a chunk server.
    pub journal: u64,
    /// Shared memory of a chunk server.
    pub ring: usize,
    /// Data segment.
    pub segment: u64,
    /// Maximum number of segments per chunk server.
    pub segments: u32,
    /// Size of one operation in a burst, or 0 if the workload has no bursts.
    pub bulk: u32,
}

impl Sizes {
    /// The smallest supported chunk size.
    pub const SMALL: Sizes = Sizes {
        chunk_log2: types::CHUNK_LOG2_MIN,
        record: 64 << 10,
        journal: 1 << 20,
        ring: 1 << 20,
        segment: 4 << 20,
        segments: 8,
        bulk: 0,
    };
    /// The production chunk and record sizes, with the smallest production journal.
    pub const LARGE: Sizes = Sizes {
        chunk_log2: types::CHUNK_LOG2_DEFAULT,
        record: 1 << 20,
        journal: 72 << 20,
        ring: 8 << 20,
        segment: 32 << 20,
        segments: 16,
        bulk: 3 << 20,
    };

    /// Blocks in a chunk.
    pub const fn chunk_blocks(&self) -> u32 {
        (1 << self.chunk_log2) / BLOCK
    }
    /// Returns the (first block, block count) ranges used by bursts: 48 MiB of the first chunk, and a range across each
    /// of six chunk boundaries.
    pub fn bulk_ranges(&self) -> Vec<(u32, u32)> {
        let blocks = self.bulk / BLOCK;
        let sequential = (0..16).map(|i| 256 + i * blocks);
        let borders = (2..8).map(|chunk| chunk * self.chunk_blocks() - blocks / 2);
        sequential.chain(borders).map(|first| (first, blocks)).filter(|_| blocks > 0).collect()
    }
}
