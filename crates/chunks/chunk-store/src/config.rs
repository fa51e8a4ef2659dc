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
    /// Maximum number of segments. With `None`, the store grows until the disk is full or it has reached the limit of its format.
    pub max_segments: Option<u32>,
}

/// The default of [`OpenOptions::map_cache_bytes`].
pub const MAP_CACHE_BYTES: usize = 512 << 20;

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
    /// Memory limit in bytes for the pages of the block map. Format 1 has no pages, and keeps the whole map in memory.
    pub map_cache_bytes: usize,
    /// Memory limit in bytes for the indexes of versions. A replica that is being written needs about 6 KiB.
    pub version_cache_bytes: usize,
    /// Number of units merged concurrently, give or take a quarter.
    pub merge_depth: usize,
    /// The write-ordering rules to enforce. Only tests disable any.
    pub rules: StoreRules,
}
impl OpenOptions {
    /// Returns the defaults: 32 MiB for journal-resident blocks, a 32 MiB read cache, 512 MiB for the block map,
    /// 128 MiB for versions and 16 concurrent merges.
    pub fn new(boot: BootVerifier) -> OpenOptions {
        OpenOptions {
            incarnation: types::Incarnation::NONE,
            max_files: u32::MAX,
            boot,
            cluster: None,
            cs: None,
            overlay_bytes: 32 << 20,
            cache_bytes: 32 << 20,
            map_cache_bytes: MAP_CACHE_BYTES,
            version_cache_bytes: 128 << 20,
            merge_depth: 16,
            rules: StoreRules::ALL,
        }
    }
}

/// The most segments of format 1, and the most map files of any format.
pub(crate) const FILES_MAX: u32 = 4096;
/// The most bytes of the data area, and of one of its files, in format 2.
const DATA_AREA_MAX: u64 = 256 << 40;
const DATA_FILE_MAX: u64 = 1 << 40;

/// On-disk sizes. They are fixed at format time, except for the journal size, which changes when the journal file is
/// replaced, and `own_files`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Geometry {
    /// Size of the journal's ring buffer in bytes.
    pub journal_bytes: u64,
    /// Blocks per segment, including the file header.
    pub segment_blocks: u32,
    /// Limits the map files. Below [`FILES_MAX`], it limits the segments of format 2 too.
    pub max_segments: u32,
    /// In format 2, the number of segments that were added in format 1. Each has a file of its own, and later ones share files.
    pub own_files: Option<u32>,
}
impl Geometry {
    pub fn new(c: &StoreConfig) -> Result<Geometry, StoreError> {
        check_journal(c.journal_bytes)?;
        if !c.segment_bytes.is_multiple_of(u64::from(UNIT)) || c.segment_bytes < 256 << 10 || c.segment_bytes > 1 << 30
        {
            return Err(StoreError::Config("segment_bytes must be a multiple of 64 KiB between 256 KiB and 1 GiB"));
        }
        let max_segments = c.max_segments.unwrap_or(FILES_MAX);
        if max_segments == 0 || max_segments > FILES_MAX {
            return Err(StoreError::Config("max_segments must be between 1 and 4096"));
        }
        let segment_blocks = (c.segment_bytes / u64::from(BLOCK)) as u32;
        Ok(Geometry { journal_bytes: c.journal_bytes, segment_blocks, max_segments, own_files: None })
    }
    /// Returns the size of a segment file.
    pub fn segment_bytes(&self) -> u64 {
        u64::from(self.segment_blocks) * u64::from(BLOCK)
    }
    /// Returns the number of data blocks per segment.
    pub fn data_blocks(&self) -> u32 {
        self.segment_blocks - 1
    }
    /// Returns the number of leaves in each map file.
    pub fn leaves(&self) -> u32 {
        (self.segment_blocks / 16).max(32)
    }
    /// Returns the size of one bitmap slot.
    pub fn bitmap_bytes(&self) -> u64 {
        u64::from(self.leaves() * self.max_segments).div_ceil(8).next_multiple_of(u64::from(BLOCK))
    }
    /// Returns the bitmap size in bytes for `maps` map files, rounded up to whole blocks.
    pub fn bitmap_used(&self, maps: u32) -> usize {
        u64::from(self.leaves() * maps).div_ceil(8).next_multiple_of(u64::from(BLOCK)) as usize
    }
    /// Returns the offset of bitmap `slot` in the file `map`.
    pub fn bitmap_at(&self, slot: u8) -> u64 {
        u64::from(BLOCK) + u64::from(slot) * self.bitmap_bytes()
    }
    /// Returns the size of map file `n`.
    pub fn map_bytes(&self, n: u32) -> u64 {
        let leaves = u64::from(self.leaves()) * u64::from(BLOCK);
        u64::from(BLOCK) + leaves + if n == 0 { 2 * self.bitmap_bytes() } else { 0 }
    }
    /// Returns the map file and byte offset of `leaf`.
    pub fn leaf_at(&self, leaf: u32) -> (usize, u64) {
        let (n, i) = (leaf / self.leaves(), leaf % self.leaves());
        let front = if n == 0 { 2 * self.bitmap_bytes() } else { 0 };
        (n as usize, u64::from(BLOCK) + front + u64::from(i) * u64::from(BLOCK))
    }
    /// Returns the most segments that the format allows.
    pub fn segment_limit(&self) -> u32 {
        let is_unlimited = self.own_files.is_some() && self.max_segments == FILES_MAX;
        if is_unlimited { (DATA_AREA_MAX / self.segment_bytes()) as u32 } else { self.max_segments }
    }
    /// Returns the number of segments in a shared data file that is complete.
    pub fn segments_per_file(&self) -> u32 {
        (DATA_FILE_MAX / self.segment_bytes()) as u32
    }
    /// Returns the blocks of segment `n`. The first is never used for data.
    pub fn segment(&self, n: u32) -> std::ops::Range<u64> {
        let blocks = u64::from(self.segment_blocks);
        u64::from(n) * blocks..(u64::from(n) + 1) * blocks
    }
    /// Returns the index of the data file and the byte offset of block `loc`.
    pub fn locate(&self, loc: u64) -> (usize, u64) {
        let blocks = u64::from(self.segment_blocks);
        let (file, block) = match self.own_files.map(u64::from).filter(|own| loc >= own * blocks) {
            Some(own) => {
                let (rest, per_file) = (loc - own * blocks, u64::from(self.segments_per_file()) * blocks);
                (own + rest / per_file, rest % per_file)
            }
            None => (loc / blocks, loc % blocks),
        };
        (file as usize, block * u64::from(BLOCK))
    }
    /// Returns the name of the data file with this index.
    pub fn data_file_name(&self, index: usize) -> String {
        match self.own_files.and_then(|own| index.checked_sub(own as usize)) {
            Some(n) => format!("{SHARED_PREFIX}{n:03}"),
            None => format!("seg-{index:05}"),
        }
    }
    /// Returns true if the `len` blocks at `loc` are data blocks within one of the first `segments` segments.
    pub fn is_valid_extent(&self, loc: u64, len: u32, segments: u32) -> bool {
        let (segment, at) = (loc / u64::from(self.segment_blocks), (loc % u64::from(self.segment_blocks)) as u32);
        segment < u64::from(segments) && at >= 1 && len >= 1 && at + len <= self.segment_blocks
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

/// Starts the name of a data file with several segments.
pub(crate) const SHARED_PREFIX: &str = "data-";

/// Returns the name of map file `n`.
pub(crate) fn map_name(n: u32) -> String {
    if n == 0 { "map".into() } else { format!("map-{n:05}") }
}
