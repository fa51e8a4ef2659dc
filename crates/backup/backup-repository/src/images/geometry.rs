//! Cuts an image at fixed offsets into *slots*, each of which is stored as one blob.

use crate::options::{MAX_BLOB_SIZE, is_valid_blob_size};
use std::ops::Range;

/// A tree lists all slots of an image and is processed in memory. Beyond this count, the slots grow instead.
const PREFERRED_MAX_SLOTS: u64 = 1 << 20;
const MAX_SLOTS: u64 = 1 << 22;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Geometry {
    pub size: u64,
    pub blob_size: usize,
}

impl Geometry {
    pub fn new(size: u64, blob_size: usize) -> Option<Self> {
        (is_valid_blob_size(blob_size) && size <= MAX_SLOTS * blob_size as u64).then_some(Self { size, blob_size })
    }

    pub fn choose(size: u64, min_blob_size: usize) -> Option<Self> {
        let needed = size.div_ceil(PREFERRED_MAX_SLOTS).next_power_of_two().min(MAX_BLOB_SIZE as u64);
        Self::new(size, min_blob_size.max(needed as usize))
    }

    pub fn slot_count(self) -> usize {
        self.size.div_ceil(self.blob_size as u64) as usize
    }

    pub fn offset(self, slot: usize) -> u64 {
        slot as u64 * self.blob_size as u64
    }

    /// The last slot may be short, and those beyond it are empty.
    pub fn length(self, slot: usize) -> usize {
        self.size.saturating_sub(self.offset(slot)).min(self.blob_size as u64) as usize
    }

    pub fn slots(self, bytes: Range<u64>) -> Range<usize> {
        let (end, blob_size) = (bytes.end.min(self.size), self.blob_size as u64);
        if bytes.start < end { (bytes.start / blob_size) as usize..end.div_ceil(blob_size) as usize } else { 0..0 }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn large_images_get_larger_blobs() {
        let sizes = [0, 1 << 40, (1 << 40) + 1, 32 << 40, (32 << 40) + 1, u64::MAX];
        let mebibytes = sizes.map(|size| Geometry::choose(size, 1 << 20).map(|geometry| geometry.blob_size >> 20));
        assert_eq!(mebibytes, [Some(1), Some(1), Some(2), Some(8), None, None]);
    }
}
