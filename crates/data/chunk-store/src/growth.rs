//! Adds segments and map files to a store, and returns the space of unused segments to the file system.

use crate::block_set::{ENCODED_MAX, REGION};
use crate::config::map_name;
use crate::error::StoreError;
use crate::leaf::UNITS_PER_PART;
use crate::page::ENTRY_MAX;
use crate::store::{ChunkStore, Effects, Pending};
use crate::superblock::{FORMAT, FileKind, file_header};
use host::buffer::AlignedBuf;
use host::disk::{Directory, DiskDone, DiskError, DiskErrorKind, DiskOp, FileId};
use std::collections::BTreeSet;
use types::{BLOCK, BLOCKS_PER_UNIT};

/// This many segments' worth of free blocks are never returned.
const SPARE_SEGMENTS: u64 = 4;
/// The most bytes that freeing blocks of one region can add to the leaves, which must be possible on a full disk.
const REGION_RESERVE: u64 = ENCODED_MAX as u64 + REGION.div_ceil((BLOCKS_PER_UNIT * UNITS_PER_PART) as u64) * ENTRY_MAX;
/// How many times the leaves must hold all items for a write to be accepted, for a segment to be added, and for no map file
/// to be added. A checkpoint may have to copy all leaves, which may be only half full.
pub(crate) const MAP_FOR_WRITES: u64 = 3;
const MAP_FOR_SEGMENTS: u64 = 4;
const MAP_WANTED: u64 = 6;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Growth {
    Idle,
    Map,
    /// In format 1, the segment's map file has been created.
    DataFile(Option<FileId>),
    Headers {
        map: Option<FileId>,
        data: Option<FileId>,
        left: u32,
    },
    Allocating(u32),
    Returning(u32),
    /// The disk was full. Growth is retried after the next checkpoint.
    Blocked,
}

/// The extent of the data area.
pub(crate) struct DataArea {
    pub segments: u32,
    pub growth: Growth,
    /// A map file that was created for a segment that did not fit. The next attempt reuses it.
    spare_map: Option<FileId>,
    /// Empty segments that must be allocated before they are used.
    pub returned: BTreeSet<u32>,
    /// Those of them that may still have their space.
    pub to_return: BTreeSet<u32>,
    /// `None` until returning is first asked for, and false if the file system cannot do it.
    can_return: Option<bool>,
    /// The fewest available blocks since space was last returned.
    least_available: u64,
    /// A whole-unit write found no contiguous extent and went through the journal instead.
    pub is_starved: bool,
    /// A write was rejected with the prospect of a new segment. There may still be much free space, but in extents that
    /// are too short.
    pub is_requested: bool,
    /// An estimate of what accepted requests will add to the leaves in format 2.
    pub unstored_bytes: u64,
}

impl DataArea {
    pub fn new(segments: u32) -> DataArea {
        DataArea {
            segments,
            growth: Growth::Idle,
            spare_map: None,
            returned: BTreeSet::new(),
            to_return: BTreeSet::new(),
            can_return: None,
            least_available: 0,
            is_starved: false,
            is_requested: false,
            unstored_bytes: 0,
        }
    }

    pub fn is_growing(&self) -> bool {
        !matches!(self.growth, Growth::Idle | Growth::Blocked)
    }

    /// Lets blocked growth be retried.
    pub fn unblock(&mut self) {
        if self.growth == Growth::Blocked {
            self.growth = Growth::Idle;
        }
    }
}

impl ChunkStore {
    /// Returns the space of empty segments to the file system, as far as it has not been needed since the last call. Call it
    /// a few times per minute. Does nothing in format 1.
    pub fn return_free_space(&mut self, fx: &mut Effects) {
        if self.check_usable().is_err() || self.format_version() < FORMAT || !*self.area.can_return.get_or_insert(true)
        {
            return;
        }
        let unneeded = self.area.least_available.min(self.alloc.available()) / u64::from(self.geo.data_blocks());
        let (mut count, mut candidates) = (unneeded.saturating_sub(SPARE_SEGMENTS), (0..self.area.segments).rev());
        while count > 0
            && let Some(n) = candidates.next()
        {
            count -= u64::from(self.withdraw_segment(n));
        }
        self.area.least_available = u64::MAX;
        self.pump(fx);
    }

    /// Makes an empty store use no other segment than its last until it is opened again. For tests of large locations.
    pub fn use_only_last_segment(&mut self) {
        (0..self.area.segments).for_each(|n| _ = self.withdraw_segment(n));
        self.area.returned.retain(|n| *n + 1 == self.area.segments);
        self.area.to_return.clear();
    }

    /// Takes a segment out of use if it is empty.
    pub(crate) fn withdraw_segment(&mut self, n: u32) -> bool {
        let blocks = self.geo.segment(n);
        let is_empty = !self.area.returned.contains(&n)
            && self.unmapped.contains_all(blocks.clone())
            && self.alloc.allocate_at(blocks.start + 1, self.geo.data_blocks());
        if is_empty {
            self.area.returned.insert(n);
            self.area.to_return.insert(n);
        }
        is_empty
    }

    /// Returns true if the leaves can hold this many `times` their items, and `more` bytes.
    pub(crate) fn map_holds(&self, more: u64, times: u64) -> bool {
        let regions = self.geo.segment(self.area.segments).end.div_ceil(REGION);
        let expected = self.area.unstored_bytes + self.page_cache.new_parts() * ENTRY_MAX + regions * REGION_RESERVE;
        self.leaves.holds(more + if self.is_paged() { expected } else { 0 }, times)
    }

    /// Returns true if the leaves may be too few for a checkpoint, and more are on their way.
    pub(crate) fn is_adding_needed_map(&self) -> bool {
        let can_grow = self.can_add_map() && self.area.growth != Growth::Blocked && !self.stopped;
        self.is_paged() && can_grow && !self.map_holds(0, MAP_FOR_WRITES)
    }

    /// Returns true if a segment can be added or reused, unless the disk is full.
    pub(crate) fn can_add_segment(&self) -> bool {
        let has_map = !self.is_paged() || self.can_add_map() || self.map_holds(0, MAP_FOR_SEGMENTS);
        !self.area.returned.is_empty() || (self.area.segments < self.segment_limit() && has_map)
    }

    /// Starts the next change of the files, if one is due.
    pub(crate) fn grow(&mut self, fx: &mut Effects) {
        self.area.least_available = self.area.least_available.min(self.alloc.available());
        // The new files of format 2 must not appear in a store that a crash would leave in format 1.
        if self.area.is_growing() || self.stopped || self.geo.own_files != self.superblock.geometry.own_files {
            return;
        }
        // Count quarantined space as available, unless writes have already run short. In that case, more is freed
        // between two checkpoints than the data area has to spare.
        let coming = if self.area.is_starved { 0 } else { self.quarantined };
        let is_low = self.area.is_requested || self.alloc.available() + coming < u64::from(self.geo.segment_blocks) / 2;
        let is_idle = self.area.growth == Growth::Idle;
        if is_idle && self.is_paged() && !self.map_holds(0, MAP_WANTED) && self.can_add_map() {
            self.create_map(fx);
        } else if is_idle && is_low && self.can_add_segment() {
            (self.area.is_starved, self.area.is_requested) = (false, false);
            let n = self.area.to_return.first().or(self.area.returned.first()).copied().unwrap_or(self.area.segments);
            match self.data_range(n) {
                _ if !self.is_paged() => self.create_map(fx),
                Some((file, offset, len)) => {
                    self.start(Growth::Allocating(n), DiskOp::Allocate { file, offset, len }, fx)
                }
                None => self.create_data_file(None, fx),
            }
        } else if self.should_return_space()
            && let Some(n) = self.area.to_return.pop_last()
            && let Some((file, offset, len)) = self.data_range(n)
        {
            self.start(Growth::Returning(n), DiskOp::Deallocate { file, offset, len }, fx);
        }
    }

    fn should_return_space(&self) -> bool {
        let free = self.alloc.available() / u64::from(self.geo.data_blocks()) + self.area.to_return.len() as u64;
        // The disk's reserve can forbid allocating a segment that still has its space. Returning others makes room.
        let is_due =
            self.area.growth == Growth::Blocked || (self.area.can_return == Some(true) && free > SPARE_SEGMENTS);
        is_due && self.stopping.is_none() && !self.is_recovering
    }

    /// Returns the file, offset and length of a segment's data blocks, or `None` if it needs a new file.
    fn data_range(&self, segment: u32) -> Option<(FileId, u64, u64)> {
        let (file, offset) = self.geo.locate(self.geo.segment(segment).start + 1);
        Some((*self.files.segs.get(file)?, offset, self.geo.segment_bytes() - u64::from(BLOCK)))
    }

    fn start(&mut self, growth: Growth, op: DiskOp, fx: &mut Effects) {
        self.area.growth = growth;
        self.submit(Pending::Growth, op, fx);
    }

    fn create_map(&mut self, fx: &mut Effects) {
        let n = self.files.maps.len() as u32;
        match self.area.spare_map.take() {
            Some(map) => self.on_map_created(map, fx),
            None => self.start(Growth::Map, DiskOp::Create { name: map_name(n), size: self.geo.map_bytes(n) }, fx),
        }
    }

    fn on_map_created(&mut self, map: FileId, fx: &mut Effects) {
        if self.is_paged() { self.write_headers(Some(map), None, fx) } else { self.create_data_file(Some(map), fx) }
    }

    fn create_data_file(&mut self, map: Option<FileId>, fx: &mut Effects) {
        let name = self.geo.data_file_name(self.files.segs.len());
        self.start(Growth::DataFile(map), DiskOp::Create { name, size: self.geo.segment_bytes() }, fx);
    }

    /// Returns the header that each of these new files needs.
    fn new_headers(&self, map: Option<FileId>, data: Option<FileId>) -> Vec<(FileId, Vec<u8>)> {
        let header = |kind, n: usize| file_header(kind, n as u32, self.superblock.cluster, self.superblock.cs);
        let map = map.map(|file| (file, header(FileKind::Map, self.files.maps.len())));
        map.into_iter().chain(data.map(|file| (file, header(FileKind::Segment, self.files.segs.len())))).collect()
    }

    fn write_headers(&mut self, map: Option<FileId>, data: Option<FileId>, fx: &mut Effects) {
        let headers = self.new_headers(map, data);
        let growth = Growth::Headers { map, data, left: headers.len() as u32 };
        for (file, header) in headers {
            self.start(
                growth,
                DiskOp::Write { file, offset: 0, data: vec![AlignedBuf::from_slice(&header).freeze()] },
                fx,
            );
        }
    }

    /// Handles the result of an operation that [`Self::start`] has submitted.
    pub(crate) fn on_growth_step(&mut self, done: DiskDone, fx: &mut Effects) {
        let kind = if let DiskDone::Failed(e) = &done { Some(e.kind) } else { None };
        match (std::mem::replace(&mut self.area.growth, Growth::Idle), done, kind) {
            (Growth::Map, DiskDone::Created(map), _) => self.on_map_created(map, fx),
            (Growth::DataFile(map), DiskDone::Created(data), _) => self.write_headers(map, Some(data), fx),
            (Growth::Headers { map, data, left: 1 }, DiskDone::Ok, _) => self.adopt_files(map, data),
            (Growth::Headers { map, data, left }, DiskDone::Ok, _) => {
                self.area.growth = Growth::Headers { map, data, left: left - 1 };
            }
            (Growth::Allocating(n), DiskDone::Ok, _) => self.use_segment(n),
            (Growth::Returning(_), DiskDone::Ok, _) | (Growth::Returning(_), _, Some(DiskErrorKind::Full)) => {}
            (Growth::Returning(n), _, Some(DiskErrorKind::Denied)) => {
                self.area.can_return = Some(false);
                std::mem::take(&mut self.area.to_return).into_iter().chain([n]).for_each(|n| self.use_segment(n));
            }
            (Growth::DataFile(Some(map)), _, Some(DiskErrorKind::Full)) => {
                (self.area.spare_map, self.area.growth) = (Some(map), Growth::Blocked);
            }
            (Growth::Map | Growth::DataFile(None) | Growth::Allocating(_), _, Some(DiskErrorKind::Full)) => {
                self.area.growth = Growth::Blocked;
            }
            (_, DiskDone::Failed(e), _) => self.fail(e.to_string(), fx),
            _ => self.fail("the disk returned a result of the wrong type for the operation".into(), fx),
        }
    }

    /// Adds new files, whose headers the next flush round and checkpoint flush.
    fn adopt_files(&mut self, map: Option<FileId>, data: Option<FileId>) {
        if let Some(map) = map {
            self.checkpoint.dirty_maps.insert(self.files.maps.len());
            self.files.maps.push(map);
            self.leaves.grow(self.files.maps.len() as u32 * self.geo.leaves());
        }
        if let Some(data) = data {
            self.dirty_segs.insert(self.files.segs.len());
            self.files.segs.push(data);
            self.use_segment(self.area.segments);
        }
    }

    /// Makes the blocks of a new or returned segment available.
    fn use_segment(&mut self, n: u32) {
        let blocks = self.geo.segment(n);
        self.area.returned.remove(&n);
        self.area.to_return.remove(&n);
        self.alloc.release(blocks.start + 1, self.geo.data_blocks());
        if n == self.area.segments {
            self.area.segments += 1;
            self.mark_regions_changed(&blocks);
            self.unmapped.insert(blocks);
        }
    }

    /// Adds or reuses one segment, using blocking I/O. Returns false if the disk is full, which must not prevent startup.
    pub(crate) fn add_segment(&mut self, dir: &mut dyn Directory) -> Result<bool, StoreError> {
        fn unless_full<T>(result: Result<T, DiskError>) -> Result<Option<T>, DiskError> {
            result.map(Some).or_else(|e| if e.kind == DiskErrorKind::Full { Ok(None) } else { Err(e) })
        }
        // On a full disk, a returned segment serves if it still has its space.
        let new = Some(self.area.segments).filter(|n| *n < self.segment_limit());
        for n in self.area.returned.iter().copied().chain(new).collect::<Vec<_>>() {
            if let Some((file, offset, len)) = self.data_range(n)
                && unless_full(dir.allocate(file, offset, len))?.is_some()
            {
                self.use_segment(n);
                return Ok(true);
            }
        }
        let Some(n) = new.filter(|n| self.data_range(*n).is_none()) else { return Ok(false) };
        let mut map = None;
        if !self.is_paged() {
            let Some(file) = unless_full(dir.create(&map_name(n), self.geo.map_bytes(n)))? else { return Ok(false) };
            map = Some(file);
        }
        let name = self.geo.data_file_name(self.files.segs.len());
        let Some(data) = unless_full(dir.create(&name, self.geo.segment_bytes()))? else {
            self.area.spare_map = map;
            return Ok(false);
        };
        for (file, header) in self.new_headers(map, Some(data)) {
            dir.write(file, 0, &header)?;
            dir.flush(file)?;
        }
        self.adopt_files(map, Some(data));
        Ok(true)
    }
}
