//! What the lease holder knows about single blocks of a chunk: which of them a clone has written, and which a write would
//! have to copy for a snapshot. Both are loaded when they are first needed, and end with the lease.

use super::{ChunkRange, FileChunks};
use crate::bitmap::{Bitmap, Runs};
use crate::op::ClientError;
use bytes::Bytes;
use std::ops::Range;
use types::{BLOCK, Seq};
use wire::file_snapshots::bitmap_range;

#[derive(Debug, Default)]
pub(crate) enum Loaded<T> {
    #[default]
    No,
    Pending,
    Yes(T),
    Failed(ClientError),
}

impl<T> Loaded<T> {
    /// Returns true if the caller must load it.
    fn begin(&mut self) -> bool {
        matches!(self, Loaded::No).then(|| *self = Loaded::Pending).is_some()
    }

    fn set(&mut self, result: Result<T, ClientError>) {
        if matches!(self, Loaded::Pending) {
            *self = result.map_or_else(Loaded::Failed, Loaded::Yes);
        }
    }

    /// Returns `None` while it is not known.
    fn get(&self) -> Option<Result<&T, ClientError>> {
        match self {
            Loaded::No | Loaded::Pending => None,
            Loaded::Yes(value) => Some(Ok(value)),
            Loaded::Failed(error) => Some(Err(*error)),
        }
    }
}

#[derive(Debug, Default)]
pub(super) struct Blocks {
    /// It includes the records that have been issued.
    written: Loaded<Bitmap>,
    /// The ranges whose bits may not be acknowledged yet, each with the record that sets them.
    marking: Vec<(ChunkRange, Seq)>,
    /// In bytes of the file.
    shared: Loaded<Runs>,
}

fn block_numbers(range: ChunkRange) -> Range<u32> {
    range.offset / BLOCK..(range.offset + range.length) / BLOCK
}

impl FileChunks {
    fn blocks_mut(&mut self, index: u32) -> Option<&mut Blocks> {
        Some(self.mapped.get_mut(&index)?.blocks.get_or_insert_default())
    }

    /// Returns the range to fetch for the bitmap of a chunk that is ready for use, unless that has been done.
    pub fn begin_loading_bitmap(&mut self, index: u32) -> Option<ChunkRange> {
        let is_new = self.sequencer(index)?.done() == Seq(0);
        let written = &mut self.blocks_mut(index)?.written;
        let must_load = written.begin();
        if must_load && is_new {
            written.set(Ok(Bitmap::default()));
        }
        let (offset, length) = bitmap_range(self.chunk_log2());
        (must_load && !is_new).then_some(ChunkRange { index, offset, length })
    }

    pub fn set_bitmap(&mut self, index: u32, stored: Result<&[u8], ClientError>) {
        self.blocks_mut(index).into_iter().for_each(|blocks| blocks.written.set(stored.map(Bitmap::new)));
    }

    pub fn bitmap(&self, index: u32) -> Option<Result<&Bitmap, ClientError>> {
        self.get(index)?.blocks.as_ref()?.written.get()
    }

    /// Returns how many of these whole blocks a clone has not written.
    pub fn count_unwritten(&self, range: ChunkRange) -> usize {
        let Some(Ok(bitmap)) = self.bitmap(range.index) else { return 0 };
        block_numbers(range).filter(|block| !bitmap.contains(*block)).count()
    }

    /// Marks whole blocks as written. Returns the offset and the content of the record that stores this.
    pub fn mark_written(&mut self, range: ChunkRange) -> Option<(u32, Bytes)> {
        let start = bitmap_range(self.chunk_log2()).0;
        let Loaded::Yes(bitmap) = &mut self.blocks_mut(range.index)?.written else { return None };
        let (offset, stored) = bitmap.insert(block_numbers(range));
        Some((start + offset, stored))
    }

    /// Records which record marks the blocks.
    pub fn note_marking(&mut self, range: ChunkRange, record: Seq) {
        let done = self.sequencer(range.index).map_or(Seq(0), |sequencer| sequencer.done());
        if let Some(blocks) = self.blocks_mut(range.index) {
            blocks.marking.retain(|(_, record)| *record > done);
            blocks.marking.push((range, record));
        }
    }

    /// Whether any of the blocks counts as written because of a record that is not acknowledged.
    pub fn is_marking(&self, range: ChunkRange) -> bool {
        let (Some(sequencer), Some(Some(blocks))) =
            (self.sequencer(range.index), self.get(range.index).map(|c| &c.blocks))
        else {
            return false;
        };
        blocks
            .marking
            .iter()
            .any(|(marked, record)| *record > sequencer.done() && range.overlaps(marked.offset, marked.length))
    }

    /// Whether the chunk has no records, and so no replicas that could answer a query.
    pub fn is_unwritten(&self, index: u32) -> bool {
        self.sequencer(index).is_some_and(|sequencer| sequencer.done() == Seq(0))
    }

    /// Returns true if the caller must find out which blocks a snapshot shares.
    pub fn begin_loading_shared(&mut self, index: u32) -> bool {
        let is_new = self.is_unwritten(index) && self.stripe(index).is_none();
        let must_load = self.blocks_mut(index).is_some_and(|blocks| blocks.shared.begin());
        if must_load && is_new {
            self.set_shared(index, Ok(Runs::new()));
        }
        must_load && !is_new
    }

    pub fn set_shared(&mut self, index: u32, runs: Result<Runs, ClientError>) {
        if let Some(blocks) = self.blocks_mut(index) {
            blocks.shared.set(runs);
        }
    }

    pub fn shared(&self, index: u32) -> Option<Result<&Runs, ClientError>> {
        self.get(index)?.blocks.as_ref()?.shared.get()
    }

    /// Returns a chunk that is ready for use, preferably the one at `index`.
    pub fn any_ready(&self, index: u32) -> Option<u32> {
        [index, 0].into_iter().chain(self.mapped.keys().copied().take(8)).find(|index| self.sequencer(*index).is_some())
    }
}
