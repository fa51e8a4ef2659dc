//! The model's unit is the *cell*, half a block, so that partial writes are checked too. The block numbers in the history are
//! those of cells.

use crate::block::{self, Seen};
use bytes::Bytes;
use client::Extent;
use std::ops::Range;
use types::BLOCK;

pub const CELL: u32 = BLOCK / 2;
/// The cells in use: the start, a unit's boundary, a whole unit, a boundary of shards, and two of the smallest chunks.
pub const WINDOWS: [Range<u32>; 6] = [0..6, 30..34, 64..96, 254..258, 508..516, 1022..1026];
/// No file has more cells.
pub const END: u32 = 1100;

pub fn bytes(cells: u32) -> u64 {
    u64::from(cells) * u64::from(CELL)
}

/// Returns the content of consecutive cells. The value 0 stands for zeros, and two cells with one value are a block of it.
pub fn fill(first: u32, values: &[u64]) -> Bytes {
    Vec::from_iter((first..).zip(values).map(|(cell, value)| block::half(*value, cell % 2 == 1)))
        .into_flattened()
        .into()
}

/// Decodes a range of cells. Those beyond the end of the data are zeros.
pub fn decode(data: &[u8], cells: Range<u32>) -> Vec<Seen> {
    let stored = data.chunks(CELL as usize).zip(cells.clone()).map(|(bytes, cell)| {
        let value = bytes.first_chunk().copied().map_or(u64::MAX, u64::from_le_bytes);
        if bytes == block::half(value, cell % 2 == 1) { Seen::Value(value) } else { Seen::Torn(value, 0) }
    });
    stored.chain(std::iter::repeat(Seen::Value(0))).take(cells.len()).collect()
}

/// Returns the cells in use that are reported as holes.
pub fn holes(extents: &[Extent]) -> impl Iterator<Item = u32> {
    WINDOWS.into_iter().flatten().filter(|cell| {
        extents
            .iter()
            .any(|extent| !extent.data && (extent.offset..extent.offset + extent.length).contains(&bytes(*cell)))
    })
}
