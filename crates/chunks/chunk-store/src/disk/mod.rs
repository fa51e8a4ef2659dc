//! The store's files: their layout, the current superblock, the operations in flight, and which files need a flush.

mod blocking;
mod journal_switch;
mod open;

pub(crate) use blocking::read_super;
pub use journal_switch::switch_journal;
pub use open::format;

use crate::config::Geometry;
use crate::formats::leaf::Key;
use crate::formats::superblock::{FileKind, INDIRECT_FORMAT, Superblock, file_header, superblock_offset};
use crate::request::Effects;
use bytes::Bytes;
use host::buffer::AlignedBuf;
use host::disk::{DiskOp, FileId, Tag};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use types::{BLOCK, ChunkId};

/// The reason for failing the store if a completion does not fit its operation.
pub(crate) const WRONG_RESULT: &str = "the disk returned a result of the wrong type for the operation";

/// Where the result of a read goes.
pub(crate) struct Slot {
    /// The place among the pieces of its gather.
    pub index: usize,
    /// The data-area location, if the piece may be cached.
    pub cache_at: Option<u64>,
}

/// The purpose of an in-flight disk operation.
pub(crate) enum Pending {
    Journal {
        seq: u64,
    },
    /// The write of redirected units that are adjacent from `loc` on.
    Units {
        chunk: ChunkId,
        record: u64,
        loc: u64,
        units: Range<u32>,
    },
    /// One flush of a flush round.
    Flush,
    Read {
        gather: u64,
        slot: Slot,
    },
    Merge {
        job: u64,
        loc: u64,
    },
    /// The write of the copies from `loc` on.
    Copy {
        loc: u64,
    },
    /// A write or flush that the running checkpoint waits for.
    Checkpoint,
    /// The write of pages that are adjacent from `loc` on. A checkpoint waits for those of its capture.
    Pages {
        keys: Vec<Key>,
        loc: u64,
        is_captured: bool,
    },
    Growth,
    /// The rewrite of a corrupt file header.
    Rewrite,
}

pub(crate) struct Disk {
    /// During the checkpoint that changes the format, this is ahead of the superblock's.
    geo: Geometry,
    superblock: Superblock,
    super_file: FileId,
    journal_file: FileId,
    map_files: Vec<FileId>,
    /// As [`Geometry::locate`] numbers them.
    data_files: Vec<FileId>,
    segments: u32,
    /// The data files that the next flush round must flush.
    unflushed_data: BTreeSet<usize>,
    /// The data files that merges, copies and pages were written to. Only the checkpoint needs them flushed: until then the journal,
    /// which may be on a much faster device, holds the same blocks.
    unflushed_merges: BTreeSet<usize>,
    unflushed_maps: BTreeSet<usize>,
    pending: BTreeMap<u64, Pending>,
    next_tag: u64,
}

impl Disk {
    pub fn geo(&self) -> &Geometry {
        &self.geo
    }

    /// Returns the newest durable superblock.
    pub fn superblock(&self) -> &Superblock {
        &self.superblock
    }

    /// Makes a superblock current that has become durable.
    pub fn commit_superblock(&mut self, superblock: Superblock) {
        self.superblock = superblock;
    }

    /// Returns the format version on the disk.
    pub fn format_version(&self) -> u16 {
        self.superblock.format()
    }

    /// Returns true if the format on the disk allows scattered units, deltas, copies and handovers.
    pub fn has_indirect_format(&self) -> bool {
        self.format_version() >= INDIRECT_FORMAT
    }

    /// Returns true if the store has format 2, or the running checkpoint gives it that.
    pub fn is_paged(&self) -> bool {
        self.geo.own_files.is_some()
    }

    pub fn is_switching_format(&self) -> bool {
        self.geo.own_files != self.superblock.geometry.own_files
    }

    /// Changes to format 2, which the next superblock records.
    pub fn switch_format(&mut self) {
        self.geo.own_files = Some(self.segments);
    }

    pub fn segments(&self) -> u32 {
        self.segments
    }

    pub fn map_count(&self) -> u32 {
        self.map_files.len() as u32
    }

    pub fn data_file_count(&self) -> u32 {
        self.data_files.len() as u32
    }

    pub fn super_file(&self) -> FileId {
        self.super_file
    }

    pub fn journal_file(&self) -> FileId {
        self.journal_file
    }

    /// Returns the file and offset of a block of the data area.
    pub fn block_at(&self, loc: u64) -> (FileId, u64) {
        let (file, offset) = self.geo.locate(loc);
        (self.data_files[file], offset)
    }

    /// Returns the file and offset of a leaf.
    pub fn leaf_at(&self, leaf: u32) -> (FileId, u64) {
        let (map, offset) = self.geo.leaf_at(leaf);
        (self.map_files[map], offset)
    }

    /// Returns the file, offset and length of the current bitmap of live leaves.
    pub fn bitmap_range(&self) -> (FileId, u64, u32) {
        (self.map_files[0], self.geo.bitmap_at(self.superblock.bitmap_slot), self.superblock.bitmap_len)
    }

    /// Returns the file, offset and length of a segment's data blocks, or `None` if it needs a new file.
    pub fn segment_range(&self, segment: u32) -> Option<(FileId, u64, u64)> {
        let (file, offset) = self.geo.locate(self.geo.segment(segment).start + 1);
        Some((*self.data_files.get(file)?, offset, self.geo.segment_bytes() - u64::from(BLOCK)))
    }

    /// Returns every file that has a header, with its kind and number.
    pub fn files_with_headers(&self) -> impl Iterator<Item = (FileId, FileKind, u32)> {
        let maps = self.map_files.iter().zip(0..).map(|(file, n)| (*file, FileKind::Map, n));
        let data = self.data_files.iter().zip(0..).map(|(file, n)| (*file, FileKind::Segment, n));
        [(self.journal_file, FileKind::Journal, 0)].into_iter().chain(maps).chain(data)
    }

    /// Returns the header that a file must have.
    pub fn header(&self, kind: FileKind, number: u32) -> Vec<u8> {
        match kind {
            FileKind::Journal => journal_switch::header(&self.superblock),
            _ => file_header(kind, number, self.superblock.cluster, self.superblock.cs),
        }
    }

    /// Adds a map file, whose header the next checkpoint flushes.
    pub fn add_map_file(&mut self, file: FileId) {
        self.unflushed_maps.insert(self.map_files.len());
        self.map_files.push(file);
    }

    /// Adds a data file, whose header the next flush round flushes.
    pub fn add_data_file(&mut self, file: FileId) {
        self.unflushed_data.insert(self.data_files.len());
        self.data_files.push(file);
    }

    pub fn add_segment(&mut self) {
        self.segments += 1;
    }

    pub fn submit(&mut self, purpose: Pending, op: DiskOp, fx: &mut Effects) {
        let tag = self.next_tag;
        self.next_tag += 1;
        self.pending.insert(tag, purpose);
        fx.ops.push((Tag(tag), op));
    }

    /// Returns the purpose of an operation that has completed, or `None` if the tag is unknown.
    pub fn complete(&mut self, tag: Tag) -> Option<Pending> {
        let purpose = self.pending.remove(&tag.0)?;
        // A flush covers only completed writes, so a file counts as unflushed from now on.
        match purpose {
            Pending::Units { loc, .. } => _ = self.unflushed_data.insert(self.geo.locate(loc).0),
            Pending::Merge { loc, .. } | Pending::Copy { loc } | Pending::Pages { loc, .. } => {
                self.unflushed_merges.insert(self.geo.locate(loc).0);
            }
            _ => {}
        }
        Some(purpose)
    }

    pub fn in_flight(&self) -> usize {
        self.pending.len()
    }

    pub fn operations_in_flight(&self) -> usize {
        self.pending.len()
    }

    pub fn oldest_in_flight(&self) -> Option<Tag> {
        self.pending.keys().next().copied().map(Tag)
    }

    pub fn write_blocks(&mut self, purpose: Pending, loc: u64, data: Vec<Bytes>, fx: &mut Effects) {
        let (file, offset) = self.block_at(loc);
        self.submit(purpose, DiskOp::Write { file, offset, data }, fx);
    }

    pub fn write_header(&mut self, purpose: Pending, file: FileId, header: &[u8], fx: &mut Effects) {
        let data = vec![AlignedBuf::from_slice(header).freeze()];
        self.submit(purpose, DiskOp::Write { file, offset: 0, data }, fx);
    }

    /// Writes a superblock for a checkpoint. It needs a flush unless `is_durable`.
    pub fn write_superblock(&mut self, superblock: &Superblock, is_durable: bool, fx: &mut Effects) {
        let (file, offset) = (self.super_file, superblock_offset(superblock.generation));
        let data = vec![AlignedBuf::from_slice(&superblock.encode()).freeze()];
        let op = match is_durable {
            true => DiskOp::DurableWrite { file, offset, data },
            false => DiskOp::Write { file, offset, data },
        };
        self.submit(Pending::Checkpoint, op, fx);
    }

    /// Writes to a map file for a checkpoint.
    pub fn write_map(&mut self, map: usize, offset: u64, data: Bytes, fx: &mut Effects) {
        self.unflushed_maps.insert(map);
        self.submit(Pending::Checkpoint, DiskOp::Write { file: self.map_files[map], offset, data: vec![data] }, fx);
    }

    /// Flushes the journal and the files with redirected units. Returns the number of flushes.
    pub fn flush_records(&mut self, fx: &mut Effects) -> u32 {
        let files = std::mem::take(&mut self.unflushed_data);
        self.submit(Pending::Flush, DiskOp::Flush { file: self.journal_file }, fx);
        files.iter().for_each(|n| self.submit(Pending::Flush, DiskOp::Flush { file: self.data_files[*n] }, fx));
        1 + files.len() as u32
    }

    /// Flushes the map files for a checkpoint. Returns the number of flushes.
    pub fn flush_maps(&mut self, fx: &mut Effects) -> u32 {
        let files = std::mem::take(&mut self.unflushed_maps);
        files.iter().for_each(|n| self.submit(Pending::Checkpoint, DiskOp::Flush { file: self.map_files[*n] }, fx));
        files.len() as u32
    }

    /// Flushes merged data, copies and pages for a checkpoint. Returns the number of flushes.
    pub fn flush_merges(&mut self, fx: &mut Effects) -> u32 {
        let files = std::mem::take(&mut self.unflushed_merges);
        files.iter().for_each(|n| self.submit(Pending::Checkpoint, DiskOp::Flush { file: self.data_files[*n] }, fx));
        files.len() as u32
    }
}
