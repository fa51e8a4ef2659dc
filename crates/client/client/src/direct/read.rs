//! One direct read: its disk operations, their checksums, and the assembly of the result.

use bytes::Bytes;
use host::buffer::AlignedBuf;
use host::disk::{DiskDone, DiskOp, FileId};
use read_map::{Plan, Reader, Wanted};
use std::ops::Range;
use types::{BLOCK, BLOCKS_PER_UNIT, Nanos};
use wire::versions::VersionMsg;
use wire::{DataCtl, Msg};

const SLOW_READ: Nanos = Nanos::from_millis(2);
/// The kernel may split a larger read into several requests.
const BLOCKS_PER_REQUEST: usize = 64;

/// Estimates how many entries of the disk's queue a plan takes.
pub(super) fn queue_entries(plan: &Plan) -> usize {
    plan.extents.iter().map(|extent| extent.blocks.len().div_ceil(BLOCKS_PER_REQUEST)).sum()
}

/// Returns what a message asks for, if it is a read of adjacent blocks.
pub(super) fn describe(request: &Msg) -> Option<(Wanted<'_>, Range<u32>)> {
    match request {
        Msg::Data(DataCtl::Read { req, offset, length, .. }) => {
            Some((Wanted::Current(req), offset / BLOCK..(offset + length) / BLOCK))
        }
        Msg::Version(message) => {
            let &VersionMsg::Query { chunk, replica, ref query, .. } = &**message else { return None };
            let (snapshot, blocks) = query.adjacent_blocks()?;
            Some((Wanted::Snapshot { chunk, replica, snapshot }, blocks))
        }
        _ => None,
    }
}

enum Content {
    /// Nothing has been read yet.
    Empty,
    /// One extent has covered the whole range, so its buffer is the result.
    Whole(Bytes),
    Assembled(AlignedBuf),
    Failed,
}

pub(super) struct Read {
    request: Msg,
    plan: Plan,
    started: Nanos,
    operations_left: usize,
    content: Content,
}

impl Read {
    pub fn new(request: Msg, plan: Plan, now: Nanos) -> Read {
        Read { request, operations_left: plan.extents.len().max(1), plan, started: now, content: Content::Empty }
    }

    pub fn blocks(&self) -> usize {
        self.plan.crcs.len()
    }

    pub fn queue_entries(&self) -> usize {
        queue_entries(&self.plan)
    }

    pub fn operations(&self) -> impl Iterator<Item = DiskOp> {
        let reads = self.plan.extents.iter().map(|extent| DiskOp::Read {
            file: extent.file,
            offset: u64::from(extent.at) * u64::from(BLOCK),
            len: extent.blocks.len() as u32 * BLOCK,
        });
        // A hole still needs the event loop's check that the map's server is running.
        reads.chain(self.plan.extents.is_empty().then_some(DiskOp::Read { file: FileId(0), offset: 0, len: 0 }))
    }

    /// Handles the result of operation `nth`. Returns true if it was the last one.
    pub fn on_disk(&mut self, nth: usize, done: DiskDone) -> bool {
        let blocks = self.plan.extents.get(nth).map_or(0..0, |extent| extent.blocks.clone());
        match done {
            DiskDone::Data(data) if checksum::blocks_match(&data, BLOCK, &self.plan.crcs[blocks.clone()]) => {
                self.add(blocks, data);
            }
            _ => self.content = Content::Failed,
        }
        self.operations_left -= 1;
        self.operations_left == 0
    }

    fn add(&mut self, blocks: Range<usize>, data: Bytes) {
        if blocks.len() == self.blocks() {
            self.content = Content::Whole(data);
            return;
        } else if matches!(self.content, Content::Empty) {
            let has_holes = self.plan.extents.iter().map(|extent| extent.blocks.len()).sum::<usize>() < self.blocks();
            let allocate = if has_holes { AlignedBuf::zeroed } else { AlignedBuf::unwritten };
            self.content = Content::Assembled(allocate(self.blocks() * BLOCK as usize));
        }
        if let Content::Assembled(buffer) = &mut self.content {
            buffer[blocks.start * BLOCK as usize..][..data.len()].copy_from_slice(&data);
        }
    }

    /// Tells whether a read that ends now has failed or was slow. The time of a hole or a large read says nothing.
    pub fn is_poor(&self, now: Nanos) -> Option<bool> {
        if matches!(self.content, Content::Failed) {
            return Some(true);
        }
        (!self.plan.extents.is_empty() && self.blocks() <= BLOCKS_PER_UNIT as usize)
            .then(|| now.since(self.started) >= SLOW_READ)
    }

    pub fn is_valid(&self, map: &Reader) -> bool {
        describe(&self.request).is_some_and(|(wanted, _)| map.is_valid(wanted, &self.plan))
    }

    /// Returns the request, and the data unless an operation or a checksum has failed.
    pub fn finish(self) -> (Msg, Option<Bytes>) {
        let data = match self.content {
            Content::Whole(data) => Some(data),
            Content::Assembled(buffer) => Some(buffer.freeze()),
            Content::Empty | Content::Failed => None,
        };
        (self.request, data)
    }
}
