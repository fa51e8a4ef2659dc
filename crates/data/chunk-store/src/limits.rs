//! How far the data area can grow: the format's segment limit, the open-files limit, and the free space of the disk.

use crate::store::ChunkStore;

/// The superblock and the journal.
const FIXED_FILES: u32 = 2;
/// A segment and its map.
const FILES_PER_SEGMENT: u32 = 2;

impl ChunkStore {
    pub(crate) fn segment_limit(&self) -> u32 {
        self.geo.max_segments.min(self.options.max_files.saturating_sub(FIXED_FILES) / FILES_PER_SEGMENT)
    }
    /// Returns true if the open-files limit prevents the store from using all of the `disk_free` bytes that it
    /// otherwise could.
    pub fn is_limited_by_files(&self, disk_free: u64) -> bool {
        let fit = self.files.segs.len() as u64 + self.segments_in(disk_free);
        u64::from(self.segment_limit()) < fit.min(u64::from(self.geo.max_segments))
    }
    /// Returns the number of data blocks that new segments can add, given `disk_free` bytes of free disk space.
    pub fn blocks_to_gain(&self, disk_free: u64) -> u64 {
        let allowed = u64::from(self.segment_limit()).saturating_sub(self.files.segs.len() as u64);
        if self.withheld { 0 } else { allowed.min(self.segments_in(disk_free)) * u64::from(self.geo.data_blocks()) }
    }
    fn segments_in(&self, bytes: u64) -> u64 {
        bytes / (self.geo.segment_bytes() + self.geo.map_bytes(1))
    }
    /// On a copy-on-write file system even an overwrite needs free space, and a failed write is fatal to the store.
    /// While the disk is marked exhausted, data writes are rejected with `NoSpace`; reads, fences and deletions
    /// continue.
    pub fn set_disk_exhausted(&mut self, exhausted: bool) {
        self.disk_exhausted = exhausted;
    }
    /// See [`Self::set_disk_exhausted`].
    pub fn is_disk_exhausted(&self) -> bool {
        self.disk_exhausted
    }
}
