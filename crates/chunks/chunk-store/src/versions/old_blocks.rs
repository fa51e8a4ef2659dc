//! The current content of blocks that are about to be overwritten. It is read ahead, so that many writes wait at once.

use super::edit::Content;
use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use types::ChunkId;

/// Beyond this many blocks, the oldest are dropped. Their writes may never arrive.
const BLOCKS_MAX: usize = 16_384;

struct Slot {
    /// The read that fills it. A change of the block removes the slot, and thereby discards that read's result.
    read: u64,
    content: Option<Content>,
}

#[derive(Default)]
pub(super) struct OldBlocks {
    slots: BTreeMap<(ChunkId, u32), Slot>,
    /// The reads, oldest first. Some have no slots any more.
    order: VecDeque<(u64, ChunkId, Range<u32>)>,
    ordered_blocks: usize,
}

impl OldBlocks {
    pub fn is_requested(&self, chunk: ChunkId, block: u32) -> bool {
        self.slots.contains_key(&(chunk, block))
    }

    pub fn get(&self, chunk: ChunkId, block: u32) -> Option<&Content> {
        self.slots.get(&(chunk, block))?.content.as_ref()
    }

    pub fn on_read_started(&mut self, read: u64, chunk: ChunkId, blocks: Range<u32>) {
        while self.ordered_blocks >= BLOCKS_MAX
            && let Some((read, chunk, blocks)) = self.order.pop_front()
        {
            self.ordered_blocks -= blocks.len();
            self.take_awaiting(read, chunk, blocks);
        }
        self.slots.extend(blocks.clone().map(|block| ((chunk, block), Slot { read, content: None })));
        self.ordered_blocks += blocks.len();
        self.order.push_back((read, chunk, blocks));
    }

    pub fn on_read(&mut self, read: u64, chunk: ChunkId, block: u32, content: impl FnOnce() -> Content) {
        if let Some(slot) = self.slots.get_mut(&(chunk, block)).filter(|slot| slot.read == read) {
            slot.content = Some(content());
        }
    }

    /// Removes the slots of a read, and returns their blocks.
    pub fn take_awaiting(&mut self, read: u64, chunk: ChunkId, blocks: Range<u32>) -> Vec<u32> {
        let slots = self.slots.extract_if((chunk, blocks.start)..(chunk, blocks.end), |_, slot| slot.read == read);
        slots.map(|((_, block), _)| block).collect()
    }

    pub fn invalidate(&mut self, chunk: ChunkId, blocks: Range<u32>) {
        if !self.slots.is_empty() {
            self.slots.extract_if((chunk, blocks.start)..(chunk, blocks.end), |_, _| true).for_each(drop);
        }
    }
}
