//! Adds segments and map files to a store, and returns the space of unused segments to the file system.

mod limits;

pub(crate) use limits::Limits;

use crate::config::{FILES_MAX, map_name};
use crate::disk::{Disk, Pending, WRONG_RESULT};
use crate::error::StoreError;
use crate::formats::superblock::FileKind;
use crate::leaves::Leaves;
use crate::lifecycle::Lifecycle;
use crate::pages::Pages;
use crate::request::{Effects, Usage};
use crate::space::FreeSpace;
use host::disk::{Directory, DiskDone, DiskError, DiskErrorKind, DiskOp, FileId};
use std::collections::BTreeSet;

/// This many segments' worth of free blocks are never returned.
const SPARE_SEGMENTS: u64 = 4;

/// The change of the files that is in progress.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Step {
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

pub(crate) struct Growth {
    max_files: u32,
    step: Step,
    /// Why the last attempt to grow has failed.
    error: Option<DiskError>,
    /// A map file that was created for a segment that did not fit. The next attempt reuses it.
    spare_map: Option<FileId>,
    /// Empty segments that must be allocated before they are used.
    returned: BTreeSet<u32>,
    /// Those of them that may still have their space.
    to_return: BTreeSet<u32>,
    /// `None` until returning is first asked for, and false if the file system cannot do it.
    can_return: Option<bool>,
    /// The fewest available blocks since space was last returned.
    least_available: u64,
    /// The quarantined blocks at that time.
    last_quarantined: u64,
    /// A write was rejected with the prospect of a new segment.
    is_requested: bool,
}

impl Growth {
    pub fn new(max_files: u32) -> Growth {
        Growth {
            max_files,
            step: Step::Idle,
            error: None,
            spare_map: None,
            returned: BTreeSet::new(),
            to_return: BTreeSet::new(),
            can_return: None,
            least_available: 0,
            last_quarantined: 0,
            is_requested: false,
        }
    }

    pub fn is_growing(&self) -> bool {
        !matches!(self.step, Step::Idle | Step::Blocked)
    }

    pub fn error(&self) -> Option<&DiskError> {
        self.error.as_ref()
    }

    /// Returns true if the disk is full, and the store has no space to return to it.
    pub fn is_stuck(&self) -> bool {
        self.step == Step::Blocked && self.to_return.is_empty()
    }

    /// Makes the data area grow however much of it is free, unless it is already changing.
    pub fn request_segment(&mut self) {
        self.is_requested |= self.step == Step::Idle;
    }

    /// Prevents growth until [`Self::unblock`]. None may be in progress.
    pub fn block(&mut self) {
        self.step = Step::Blocked;
    }

    /// Lets blocked growth be retried.
    pub fn unblock(&mut self) {
        if self.step == Step::Blocked {
            self.step = Step::Idle;
        }
    }

    pub fn on_disk_free(&mut self, bytes: u64, disk: &Disk) {
        if limits::segments_in(bytes, disk) > 0 {
            self.unblock();
        }
    }

    /// Returns true if space could be returned after a checkpoint. Call it before each [`Grower::withdraw_unneeded`].
    pub fn check_quarantine(&mut self, disk: &Disk, space: &FreeSpace) -> bool {
        let (quarantined, segment) = (space.quarantined(), u64::from(disk.geo().data_blocks()));
        // A few blocks can keep many segments in use, but a busy store gets no extra checkpoints for them.
        let is_quiet = std::mem::replace(&mut self.last_quarantined, quarantined) == quarantined;
        let is_worthwhile = quarantined >= segment || (quarantined > 0 && is_quiet);
        is_worthwhile && (space.available() + quarantined) / segment > SPARE_SEGMENTS
    }

    /// Returns the usage of the data area, without the figures of the journal.
    pub fn usage(&self, disk: &Disk, space: &FreeSpace) -> Usage {
        let (geo, segments) = (disk.geo(), u64::from(disk.segments()) - self.returned.len() as u64);
        let capacity = segments * u64::from(geo.data_blocks());
        let (free, more) =
            if space.is_withheld() { (0, 0) } else { (space.free_blocks(), u64::from(geo.segment_limit()) - segments) };
        Usage {
            capacity_blocks: capacity,
            allocated_blocks: capacity - free,
            free_blocks: free,
            quarantined_blocks: space.quarantined(),
            growable_blocks: (geo.max_segments < FILES_MAX).then(|| more * u64::from(geo.data_blocks())),
            ..Usage::default()
        }
    }
}

/// Changes the files.
pub(crate) struct Grower<'a> {
    pub growth: &'a mut Growth,
    pub disk: &'a mut Disk,
    pub space: &'a mut FreeSpace,
    pub leaves: &'a mut Leaves,
    pub pages: &'a Pages,
    pub lifecycle: &'a Lifecycle,
}

impl Grower<'_> {
    fn limits(&self) -> Limits<'_> {
        Limits { growth: self.growth, disk: self.disk, leaves: self.leaves, pages: self.pages }
    }

    /// Takes the empty segments out of use that have not been needed since the last call. Returns false if the store cannot
    /// return space.
    pub fn withdraw_unneeded(&mut self) -> bool {
        let is_format_2 = self.disk.is_paged() && !self.disk.is_switching_format();
        if self.lifecycle.check_usable().is_err() || !is_format_2 || !*self.growth.can_return.get_or_insert(true) {
            return false;
        }
        let unneeded =
            self.growth.least_available.min(self.space.available()) / u64::from(self.disk.geo().data_blocks());
        let (mut count, mut candidates) = (unneeded.saturating_sub(SPARE_SEGMENTS), (0..self.disk.segments()).rev());
        while count > 0
            && let Some(segment) = candidates.next()
        {
            count -= u64::from(self.withdraw(segment));
        }
        self.growth.least_available = u64::MAX;
        true
    }

    /// Takes all empty segments out of use at startup, because the space of any of them may have been returned. The file system
    /// counts such space as free, so it must not count as space to return too.
    pub fn withdraw_empty(&mut self, dir: &mut dyn Directory) -> Result<(), DiskError> {
        for segment in 0..self.disk.segments() {
            // A file system with large blocks keeps the edges of a returned range.
            let middle = self.disk.geo().segment(segment).start + u64::from(self.disk.geo().segment_blocks / 2);
            let (file, offset) = self.disk.block_at(middle);
            if self.withdraw(segment) && !dir.is_allocated(file, offset)? {
                self.growth.to_return.remove(&segment);
            }
        }
        Ok(())
    }

    /// Makes an empty store forget all segments but its last.
    pub fn use_only_last_segment(&mut self) {
        (0..self.disk.segments()).for_each(|segment| _ = self.withdraw(segment));
        self.growth.returned.retain(|segment| *segment + 1 == self.disk.segments());
        self.growth.to_return.clear();
    }

    /// Takes a segment out of use if it is empty.
    fn withdraw(&mut self, segment: u32) -> bool {
        let blocks = self.disk.geo().segment(segment);
        let is_empty = !self.growth.returned.contains(&segment)
            && self.space.unmapped().contains_all(blocks.clone())
            && self.space.allocate_at(blocks.start + 1, self.disk.geo().data_blocks());
        if is_empty {
            self.growth.returned.insert(segment);
            self.growth.to_return.insert(segment);
        }
        is_empty
    }

    /// Starts the next change of the files, if one is due.
    pub fn start_if_due(&mut self, fx: &mut Effects) {
        self.growth.least_available = self.growth.least_available.min(self.space.available());
        // The new files of format 2 must not appear in a store that a crash would leave in format 1.
        if self.growth.is_growing() || self.lifecycle.is_stopped() || self.disk.is_switching_format() {
            return;
        }
        let is_idle = self.growth.step == Step::Idle;
        if is_idle && self.limits().should_add_map() {
            self.create_map(fx);
        } else if is_idle && self.needs_segment() && self.limits().can_add_segment() {
            self.start_segment(fx);
        } else if self.should_return_space()
            && let Some(segment) = self.growth.to_return.pop_last()
            && let Some((file, offset, len)) = self.disk.segment_range(segment)
        {
            self.start(Step::Returning(segment), DiskOp::Deallocate { file, offset, len }, fx);
        }
    }

    fn needs_segment(&mut self) -> bool {
        let (quarantined, usage) = (self.space.quarantined(), self.growth.usage(self.disk, self.space));
        // Count quarantined space as available, unless writes have already run short. In that case, more is freed
        // between two checkpoints than the data area has to spare. Writes wait for the checkpoint instead once the
        // overwritten blocks outnumber the others, so that a slow disk does not make the store grow without limit.
        let is_mostly_overwritten = 2 * quarantined > usage.allocated_blocks;
        let coming = if self.space.is_starved() && !is_mostly_overwritten { 0 } else { quarantined };
        let wanted = (u64::from(self.disk.geo().segment_blocks) / 2).saturating_sub(coming);
        self.growth.is_requested || !self.space.has_blocks_in_units(wanted)
    }

    fn should_return_space(&self) -> bool {
        let free =
            self.space.available() / u64::from(self.disk.geo().data_blocks()) + self.growth.to_return.len() as u64;
        // The disk's reserve can forbid allocating a segment that still has its space. Returning others makes room.
        let is_due =
            self.growth.step == Step::Blocked || (self.growth.can_return == Some(true) && free > SPARE_SEGMENTS);
        is_due && !self.lifecycle.is_stopping() && !self.lifecycle.is_recovering()
    }

    fn start(&mut self, step: Step, op: DiskOp, fx: &mut Effects) {
        self.growth.step = step;
        self.disk.submit(Pending::Growth, op, fx);
    }

    fn start_segment(&mut self, fx: &mut Effects) {
        self.space.clear_starved();
        self.growth.is_requested = false;
        let reused = self.growth.to_return.first().or(self.growth.returned.first()).copied();
        let segment = reused.unwrap_or(self.disk.segments());
        match self.disk.segment_range(segment) {
            _ if !self.disk.is_paged() => self.create_map(fx),
            Some((file, offset, len)) => {
                self.start(Step::Allocating(segment), DiskOp::Allocate { file, offset, len }, fx)
            }
            None => self.create_data_file(None, fx),
        }
    }

    fn create_map(&mut self, fx: &mut Effects) {
        let n = self.disk.map_count();
        match self.growth.spare_map.take() {
            Some(map) => self.on_map_created(map, fx),
            None => self.start(Step::Map, DiskOp::Create { name: map_name(n), size: self.disk.geo().map_bytes(n) }, fx),
        }
    }

    fn on_map_created(&mut self, map: FileId, fx: &mut Effects) {
        if self.disk.is_paged() {
            self.write_headers(Some(map), None, fx)
        } else {
            self.create_data_file(Some(map), fx)
        }
    }

    fn next_data_file_name(&self) -> String {
        self.disk.geo().data_file_name(self.disk.data_file_count() as usize)
    }

    fn create_data_file(&mut self, map: Option<FileId>, fx: &mut Effects) {
        let op = DiskOp::Create { name: self.next_data_file_name(), size: self.disk.geo().segment_bytes() };
        self.start(Step::DataFile(map), op, fx);
    }

    /// Returns the header that each of these new files needs.
    fn new_headers(&self, map: Option<FileId>, data: Option<FileId>) -> Vec<(FileId, Vec<u8>)> {
        let map = map.map(|file| (file, self.disk.header(FileKind::Map, self.disk.map_count())));
        let data = data.map(|file| (file, self.disk.header(FileKind::Segment, self.disk.data_file_count())));
        map.into_iter().chain(data).collect()
    }

    fn write_headers(&mut self, map: Option<FileId>, data: Option<FileId>, fx: &mut Effects) {
        let headers = self.new_headers(map, data);
        self.growth.step = Step::Headers { map, data, left: headers.len() as u32 };
        for (file, header) in headers {
            self.disk.write_header(Pending::Growth, file, &header, fx);
        }
    }

    /// Handles the result of an operation of the current step. An error is the reason why the store must fail.
    pub fn on_completion(&mut self, done: DiskDone, fx: &mut Effects) -> Result<(), String> {
        let kind = if let DiskDone::Failed(e) = &done { Some(e.kind) } else { None };
        match (std::mem::replace(&mut self.growth.step, Step::Idle), done, kind) {
            (Step::Map, DiskDone::Created(map), _) => self.on_map_created(map, fx),
            (Step::DataFile(map), DiskDone::Created(data), _) => self.write_headers(map, Some(data), fx),
            (Step::Headers { map, data, left: 1 }, DiskDone::Ok, _) => self.adopt_files(map, data),
            (Step::Headers { map, data, left }, DiskDone::Ok, _) => {
                self.growth.step = Step::Headers { map, data, left: left - 1 };
            }
            (Step::Allocating(segment), DiskDone::Ok, _) => self.use_segment(segment),
            (Step::Returning(_), DiskDone::Ok, _) | (Step::Returning(_), _, Some(DiskErrorKind::Full)) => {}
            (Step::Returning(segment), _, Some(DiskErrorKind::Denied)) => {
                self.growth.can_return = Some(false);
                std::mem::take(&mut self.growth.to_return)
                    .into_iter()
                    .chain([segment])
                    .for_each(|n| self.use_segment(n));
            }
            (Step::DataFile(Some(map)), DiskDone::Failed(e), Some(DiskErrorKind::Full)) => {
                (self.growth.spare_map, self.growth.step, self.growth.error) = (Some(map), Step::Blocked, Some(e));
            }
            (
                Step::Map | Step::DataFile(None) | Step::Allocating(_),
                DiskDone::Failed(e),
                Some(DiskErrorKind::Full),
            ) => {
                (self.growth.step, self.growth.error) = (Step::Blocked, Some(e));
            }
            (_, DiskDone::Failed(e), _) => return Err(e.to_string()),
            _ => return Err(WRONG_RESULT.into()),
        }
        Ok(())
    }

    fn adopt_files(&mut self, map: Option<FileId>, data: Option<FileId>) {
        if let Some(map) = map {
            self.growth.error = None;
            self.disk.add_map_file(map);
            self.leaves.grow(self.disk.map_count() * self.disk.geo().leaves());
        }
        if let Some(data) = data {
            self.disk.add_data_file(data);
            self.use_segment(self.disk.segments());
        }
    }

    /// Makes the blocks of a new or returned segment available.
    fn use_segment(&mut self, segment: u32) {
        let blocks = self.disk.geo().segment(segment);
        self.growth.error = None;
        self.growth.returned.remove(&segment);
        self.growth.to_return.remove(&segment);
        self.space.release(blocks.start + 1, self.disk.geo().data_blocks());
        if segment == self.disk.segments() {
            self.disk.add_segment();
            self.space.add_unmapped(blocks);
        }
    }

    /// Adds or reuses one segment, using blocking I/O. Returns false if the disk is full, which must not prevent startup.
    pub fn add_segment_blocking(&mut self, dir: &mut dyn Directory) -> Result<bool, StoreError> {
        fn unless_full<T>(result: Result<T, DiskError>) -> Result<Option<T>, DiskError> {
            result.map(Some).or_else(|e| if e.kind == DiskErrorKind::Full { Ok(None) } else { Err(e) })
        }
        // On a full disk, a returned segment serves if it still has its space.
        let new = Some(self.disk.segments()).filter(|n| *n < self.limits().segment_limit());
        for segment in self.growth.returned.iter().copied().chain(new).collect::<Vec<_>>() {
            if let Some((file, offset, len)) = self.disk.segment_range(segment)
                && unless_full(dir.allocate(file, offset, len))?.is_some()
            {
                self.use_segment(segment);
                return Ok(true);
            }
        }
        let Some(n) = new.filter(|n| self.disk.segment_range(*n).is_none()) else { return Ok(false) };
        let (geo, mut map) = (*self.disk.geo(), None);
        if !self.disk.is_paged() {
            let Some(file) = unless_full(dir.create(&map_name(n), geo.map_bytes(n)))? else { return Ok(false) };
            map = Some(file);
        }
        let Some(data) = unless_full(dir.create(&self.next_data_file_name(), geo.segment_bytes()))? else {
            self.growth.spare_map = map;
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
