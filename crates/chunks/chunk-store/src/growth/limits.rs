//! How far the store can grow: the format's segment limit, the open-files limit, the leaves, and the free space of the disk.

use super::{Growth, Step};
use crate::block_set::{ENCODED_MAX, REGION};
use crate::disk::Disk;
use crate::formats::leaf::UNITS_PER_PART;
use crate::formats::page::ENTRY_MAX;
use crate::leaves::Leaves;
use crate::lifecycle::Lifecycle;
use crate::pages::Pages;
use crate::space::FreeSpace;
use types::BLOCKS_PER_UNIT;

/// The superblock and the journal.
const FIXED_FILES: u32 = 2;
/// In format 1, a segment and its map.
const FILES_PER_SEGMENT: u32 = 2;
/// The most bytes that freeing blocks of one region can add to the leaves, which must be possible on a full disk.
const REGION_RESERVE: u64 = ENCODED_MAX as u64 + REGION.div_ceil((BLOCKS_PER_UNIT * UNITS_PER_PART) as u64) * ENTRY_MAX;
/// How many times the leaves must hold all items for a write to be accepted, for a segment to be added, and for no map file
/// to be added. A checkpoint may have to copy all leaves, which may be only half full.
const MAP_FOR_WRITES: u64 = 3;
const MAP_FOR_SEGMENTS: u64 = 4;
const MAP_WANTED: u64 = 6;

/// Answers queries about growth.
pub(crate) struct Limits<'a> {
    pub growth: &'a Growth,
    pub disk: &'a Disk,
    pub leaves: &'a Leaves,
    pub pages: &'a Pages,
}

impl Limits<'_> {
    fn spare_files(&self) -> u32 {
        self.growth.max_files.saturating_sub(FIXED_FILES + self.disk.map_count() + self.disk.data_file_count())
    }

    pub(super) fn segment_limit(&self) -> u32 {
        let geo = self.disk.geo();
        let by_files = match geo.own_files {
            Some(own) => {
                let shared_files = self.spare_files().saturating_add(self.disk.data_file_count() - own);
                shared_files.saturating_mul(geo.segments_per_file()).saturating_add(own)
            }
            None => self.growth.max_files.saturating_sub(FIXED_FILES) / FILES_PER_SEGMENT,
        };
        by_files.min(geo.segment_limit())
    }

    /// Returns true if the leaves can hold this many `times` their items, their reserved bytes, and `more` bytes.
    fn map_holds(&self, more: u64, times: u64) -> bool {
        self.map_holds_items(more + self.leaves.reserved_bytes(), times)
    }

    fn map_holds_items(&self, more: u64, times: u64) -> bool {
        let regions = self.disk.geo().segment(self.disk.segments()).end.div_ceil(REGION);
        let expected = self.leaves.unstored_bytes() + self.pages.new_parts() * ENTRY_MAX + regions * REGION_RESERVE;
        self.leaves.holds(more + if self.disk.is_paged() { expected } else { 0 }, times)
    }

    /// Returns true if the leaves suffice for a write that adds up to this many bytes to them.
    pub fn has_map_for_write(&self, bytes: u64) -> bool {
        self.map_holds(bytes, MAP_FOR_WRITES)
    }

    /// The same for an empty replica. It may use the reserved bytes, because its first write may be entitled to them.
    pub fn has_map_for_replica(&self, bytes: u64) -> bool {
        self.map_holds_items(bytes, MAP_FOR_WRITES)
    }

    /// Returns true if this many bytes of the leaves can be reserved without any write being rejected for it.
    pub fn has_map_to_reserve(&self, bytes: u64) -> bool {
        self.map_holds(bytes, MAP_FOR_SEGMENTS)
    }

    pub fn can_add_map(&self) -> bool {
        self.disk.map_count() < self.disk.geo().max_segments && self.spare_files() > 0
    }

    pub(super) fn should_add_map(&self) -> bool {
        self.disk.is_paged() && !self.map_holds(0, MAP_WANTED) && self.can_add_map()
    }

    /// Returns true if the leaves may be too few for a checkpoint, and more are on their way.
    pub fn is_adding_needed_map(&self, lifecycle: &Lifecycle) -> bool {
        let can_grow = self.can_add_map() && self.growth.step != Step::Blocked && !lifecycle.is_stopped();
        self.disk.is_paged() && can_grow && !self.has_map_for_write(0)
    }

    /// Returns true if a segment can be added or reused, unless the disk is full.
    pub fn can_add_segment(&self) -> bool {
        let has_map = !self.disk.is_paged() || self.can_add_map() || self.map_holds(0, MAP_FOR_SEGMENTS);
        !self.growth.returned.is_empty() || (self.disk.segments() < self.segment_limit() && has_map)
    }

    /// Returns true if the open-files limit allows fewer segments than the format and `disk_free` bytes do.
    pub fn is_limited_by_files(&self, disk_free: u64) -> bool {
        let fit = u64::from(self.disk.segments()) + segments_in(disk_free, self.disk);
        u64::from(self.segment_limit()) < fit.min(u64::from(self.disk.geo().segment_limit()))
    }

    /// Returns the number of data blocks that new and returned segments can add, given `disk_free` bytes.
    pub fn blocks_to_gain(&self, disk_free: u64, space: &FreeSpace) -> u64 {
        let new = if self.can_add_segment() { self.segment_limit().saturating_sub(self.disk.segments()) } else { 0 };
        let allowed = u64::from(new) + self.growth.returned.len() as u64;
        let fit = segments_in(disk_free, self.disk) + self.growth.to_return.len() as u64;
        if space.is_withheld() { 0 } else { allowed.min(fit) * u64::from(self.disk.geo().data_blocks()) }
    }
}

/// Returns the number of segments that fit into `bytes`.
pub(super) fn segments_in(bytes: u64, disk: &Disk) -> u64 {
    bytes / (disk.geo().segment_bytes() + if disk.is_paged() { 0 } else { disk.geo().map_bytes(1) })
}
