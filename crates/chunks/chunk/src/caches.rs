//! The sizes of a chunk server's caches.

/// The limits, in bytes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Caches {
    /// Journal-resident blocks.
    pub overlay: usize,
    /// The read cache; 0 disables it.
    pub read: usize,
    /// The pages of the block map.
    pub map: usize,
    /// The indexes of the blocks that snapshots keep.
    pub versions: usize,
    /// The manifests of shards.
    pub manifests: usize,
}

impl Default for Caches {
    fn default() -> Caches {
        Caches {
            // Half of the default journal, so that a checkpoint reads nothing back.
            overlay: 128 << 20,
            read: 32 << 20,
            map: chunk_store::MAP_CACHE_BYTES,
            versions: 128 << 20,
            manifests: 64 << 20,
        }
    }
}
