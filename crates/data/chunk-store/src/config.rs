//! Store configuration and the on-disk geometry derived from it.

use crate::error::StoreError;
use crate::rules::StoreRules;
use types::{BLOCK, BootVerifier, ClusterId, CsId, UNIT};

/// Parameters that are fixed when the store is formatted.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct StoreConfig {
    /// The cluster that the store belongs to.
    pub cluster: ClusterId,
    /// The chunk server that owns the directory.
    pub cs: CsId,
    /// Size of the journal in bytes: a multiple of 4096, at least 256 KiB. One record may use up to a quarter of it.
    pub journal_bytes: u64,
    /// Size of a data segment in bytes: a multiple of 64 KiB, from 256 KiB to 1 GiB.
    pub segment_bytes: u64,
    /// Maximum number of segments. With `None`, the store grows until the disk is full or it has 4096 segments.
    pub max_segments: Option<u32>,
}

/// Parameters that can change each time the store is opened.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct OpenOptions {
    /// The incarnation of the opening process. If it is tracked, it is durably recorded in the store's lineage before
    /// `open` returns.
    pub incarnation: types::Incarnation,
    /// Maximum number of open files. The store does not add segments beyond this limit.
    pub max_files: u32,
    /// The current boot verifier of this host.
    pub boot: BootVerifier,
    /// If set, a store that belongs to another cluster is rejected.
    pub cluster: Option<ClusterId>,
    /// If set, a store that belongs to another chunk server is rejected.
    pub cs: Option<CsId>,
    /// Memory limit in bytes for journal-resident blocks. Blocks beyond the limit are read from the journal.
    pub overlay_bytes: usize,
    /// Size of the read cache in bytes; 0 disables it.
    pub cache_bytes: usize,
    /// Maximum number of units merged concurrently.
    pub merge_depth: usize,
    /// The write-ordering rules to enforce. Only tests disable any.
    pub rules: StoreRules,
}
impl OpenOptions {
    /// Returns the defaults: 32 MiB for journal-resident blocks, a 32 MiB read cache and 16 concurrent merges.
    pub fn new(boot: BootVerifier) -> OpenOptions {
        OpenOptions {
            incarnation: types::Incarnation::NONE,
            max_files: u32::MAX,
            boot,
            cluster: None,
            cs: None,
            overlay_bytes: 32 << 20,
            cache_bytes: 32 << 20,
            merge_depth: 16,
            rules: StoreRules::ALL,
        }
    }
}

/// On-disk sizes. They are fixed at format time, except for the journal size, which changes when the journal file is
/// replaced.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Geometry {
    /// Size of the journal's ring buffer in bytes.
    pub journal_bytes: u64,
    /// Blocks per segment, including the file header.
    pub segment_blocks: u32,
    pub max_segments: u32,
}
impl Geometry {
    pub fn new(c: &StoreConfig) -> Result<Geometry, StoreError> {
        check_journal(c.journal_bytes)?;
        if !c.segment_bytes.is_multiple_of(u64::from(UNIT)) || c.segment_bytes < 256 << 10 || c.segment_bytes > 1 << 30
        {
            return Err(StoreError::Config("segment_bytes must be a multiple of 64 KiB between 256 KiB and 1 GiB"));
        }
        let max_segments = c.max_segments.unwrap_or(4096);
        if max_segments == 0 || max_segments > 4096 {
            return Err(StoreError::Config("max_segments must be between 1 and 4096"));
        }
        let segment_blocks = (c.segment_bytes / u64::from(BLOCK)) as u32;
        Ok(Geometry { journal_bytes: c.journal_bytes, segment_blocks, max_segments })
    }
    /// Returns the size of a segment file.
    pub fn segment_bytes(&self) -> u64 {
        u64::from(self.segment_blocks) * u64::from(BLOCK)
    }
    /// Returns the number of data blocks per segment.
    pub fn data_blocks(&self) -> u32 {
        self.segment_blocks - 1
    }
    /// Returns the number of leaves in each segment's map file.
    pub fn leaves(&self) -> u32 {
        (self.segment_blocks / 16).max(32)
    }
    /// Returns the size of one bitmap slot.
    pub fn bitmap_bytes(&self) -> u64 {
        u64::from(self.leaves() * self.max_segments).div_ceil(8).next_multiple_of(u64::from(BLOCK))
    }
    /// Returns the bitmap size in bytes for `segments` segments, rounded up to whole blocks.
    pub fn bitmap_used(&self, segments: u32) -> usize {
        u64::from(self.leaves() * segments).div_ceil(8).next_multiple_of(u64::from(BLOCK)) as usize
    }
    /// Returns the offset of bitmap `slot` in the file `map`.
    pub fn bitmap_at(&self, slot: u8) -> u64 {
        u64::from(BLOCK) + u64::from(slot) * self.bitmap_bytes()
    }
    /// Returns the size of the map file of segment `n`.
    pub fn map_bytes(&self, n: u32) -> u64 {
        let leaves = u64::from(self.leaves()) * u64::from(BLOCK);
        u64::from(BLOCK) + leaves + if n == 0 { 2 * self.bitmap_bytes() } else { 0 }
    }
    /// Returns the map file (by segment number) and byte offset of `leaf`.
    pub fn leaf_at(&self, leaf: u32) -> (usize, u64) {
        let (n, i) = (leaf / self.leaves(), leaf % self.leaves());
        let front = if n == 0 { 2 * self.bitmap_bytes() } else { 0 };
        (n as usize, u64::from(BLOCK) + front + u64::from(i) * u64::from(BLOCK))
    }
    /// Returns the segment number and byte offset of block `loc`.
    pub fn locate(&self, loc: u32) -> (usize, u64) {
        ((loc / self.segment_blocks) as usize, u64::from(loc % self.segment_blocks) * u64::from(BLOCK))
    }
    /// Returns true if the `len` blocks at `loc` are data blocks within one of the first `segments` segments.
    pub fn is_valid_extent(&self, loc: u32, len: u32, segments: u32) -> bool {
        let at = loc % self.segment_blocks;
        loc / self.segment_blocks < segments && at >= 1 && len >= 1 && at + len <= self.segment_blocks
    }
    /// Returns the maximum size of a record in bytes.
    pub fn record_limit(&self) -> u64 {
        self.journal_bytes / 4
    }
}

/// Validates a journal size.
pub(crate) fn check_journal(bytes: u64) -> Result<(), StoreError> {
    if !bytes.is_multiple_of(u64::from(BLOCK)) || bytes < 256 << 10 {
        return Err(StoreError::Config("journal_bytes must be a multiple of 4096 and at least 256 KiB"));
    }
    Ok(())
}

/// Returns the file name of data segment `n`.
pub(crate) fn segment_name(n: u32) -> String {
    format!("seg-{n:05}")
}
/// Returns the name of the map file that belongs to segment `n`.
pub(crate) fn map_name(n: u32) -> String {
    if n == 0 { "map".into() } else { format!("map-{n:05}") }
}
