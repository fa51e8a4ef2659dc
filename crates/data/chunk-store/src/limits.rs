//! How far the data area can grow: the format's segment limit, the open-files limit, and the free space of the disk.

use crate::store::ChunkStore;

/// The superblock and the journal.
const FIXED_FILES: u32 = 2;
/// In format 1, a segment and its map.
const FILES_PER_SEGMENT: u32 = 2;

impl ChunkStore {
    fn spare_files(&self) -> u32 {
        self.options.max_files.saturating_sub(FIXED_FILES + (self.files.maps.len() + self.files.segs.len()) as u32)
    }
    pub(crate) fn can_add_map(&self) -> bool {
        (self.files.maps.len() as u32) < self.geo.max_segments && self.spare_files() > 0
    }
    pub(crate) fn segment_limit(&self) -> u32 {
        let by_files = match self.geo.own_files {
            Some(own) => {
                let shared_files = self.spare_files().saturating_add(self.files.segs.len() as u32 - own);
                shared_files.saturating_mul(self.geo.segments_per_file()).saturating_add(own)
            }
            None => self.options.max_files.saturating_sub(FIXED_FILES) / FILES_PER_SEGMENT,
        };
        by_files.min(self.geo.segment_limit())
    }
    /// Returns true if the open-files limit prevents the store from using all of the `disk_free` bytes that it
    /// otherwise could.
    pub fn is_limited_by_files(&self, disk_free: u64) -> bool {
        let fit = u64::from(self.area.segments) + self.segments_in(disk_free);
        u64::from(self.segment_limit()) < fit.min(u64::from(self.geo.segment_limit()))
    }
    /// Returns the number of data blocks that new and returned segments can add, given `disk_free` bytes of free disk space.
    pub fn blocks_to_gain(&self, disk_free: u64) -> u64 {
        let new = if self.can_add_segment() { self.segment_limit().saturating_sub(self.area.segments) } else { 0 };
        let allowed = u64::from(new) + self.area.returned.len() as u64;
        let fit = self.segments_in(disk_free) + self.area.to_return.len() as u64;
        if self.withheld { 0 } else { allowed.min(fit) * u64::from(self.geo.data_blocks()) }
    }
    /// Returns the number of segments that fit into `bytes`.
    pub(crate) fn segments_in(&self, bytes: u64) -> u64 {
        bytes / (self.geo.segment_bytes() + if self.is_paged() { 0 } else { self.geo.map_bytes(1) })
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
