//! The current content of blocks that are about to be overwritten. It is read ahead, so that many writes wait at once.
//!
//! A read counts against the limit with its whole length, from its start until it has completed and none of its blocks is
//! needed any more, because its blocks share one buffer. Only completed reads are evicted: evicting a read in flight would
//! free no memory, and its write would only start it again.

use super::edit::Content;
use std::collections::BTreeMap;
use std::ops::Range;
use types::{BLOCK, ChunkId};

struct Slot {
    /// The read that fills it. A change of the block removes the slot, and thereby discards that read's result.
    read: u64,
    content: Option<Content>,
}

struct Read {
    chunk: ChunkId,
    blocks: Range<u32>,
    slots: usize,
    is_complete: bool,
}

#[derive(Default)]
pub(super) struct OldBlocks {
    slots: BTreeMap<(ChunkId, u32), Slot>,
    /// By number, so the oldest comes first.
    reads: BTreeMap<u64, Read>,
    /// The sum of their lengths, and its limit.
    blocks: usize,
    blocks_max: usize,
}

impl OldBlocks {
    pub fn new(bytes_max: usize) -> OldBlocks {
        OldBlocks { blocks_max: bytes_max / BLOCK as usize, ..OldBlocks::default() }
    }

    pub fn bytes(&self) -> u64 {
        self.blocks as u64 * u64::from(BLOCK)
    }

    pub fn is_requested(&self, chunk: ChunkId, block: u32) -> bool {
        self.slots.contains_key(&(chunk, block))
    }

    pub fn is_reading(&self, chunk: ChunkId, blocks: Range<u32>) -> bool {
        self.slots.range((chunk, blocks.start)..(chunk, blocks.end)).any(|(_, slot)| slot.content.is_none())
    }

    pub fn get(&self, chunk: ChunkId, block: u32) -> Option<&Content> {
        self.slots.get(&(chunk, block))?.content.as_ref()
    }

    /// Returns whether `count` more blocks may be read for a write to `own`. To make space it evicts the oldest blocks of other
    /// writes, which may never arrive. A write that exceeds the limit by itself is admitted once no other read is in flight.
    pub fn make_space(&mut self, count: usize, chunk: ChunkId, own: Range<u32>) -> bool {
        let is_own = |read: &Read| read.chunk == chunk && read.blocks.start < own.end && own.start < read.blocks.end;
        while self.blocks + count > self.blocks_max {
            let Some((&number, read)) = self.reads.iter().find(|(_, read)| read.is_complete && !is_own(read)) else {
                return self.reads.values().all(is_own);
            };
            self.remove_slots(read.chunk, read.blocks.clone(), |slot| slot.read == number);
        }
        true
    }

    /// None of the blocks may be requested already.
    pub fn on_read_started(&mut self, read: u64, chunk: ChunkId, blocks: Range<u32>) {
        self.slots.extend(blocks.clone().map(|block| ((chunk, block), Slot { read, content: None })));
        self.blocks += blocks.len();
        self.reads.insert(read, Read { chunk, slots: blocks.len(), blocks, is_complete: false });
    }

    /// Completes a read. `content` gets the position of a block within it.
    pub fn on_read(&mut self, number: u64, content: impl Fn(usize) -> Content) {
        let Some(read) = self.reads.get_mut(&number) else { return };
        read.is_complete = true;
        let slots = self.slots.range_mut((read.chunk, read.blocks.start)..(read.chunk, read.blocks.end));
        for ((_, block), slot) in slots.filter(|(_, slot)| slot.read == number) {
            slot.content = Some(content((block - read.blocks.start) as usize));
        }
        self.release_if_unused(number);
    }

    /// Ends a read that has failed, and returns the blocks that are still needed.
    pub fn on_read_failed(&mut self, number: u64) -> Vec<u32> {
        let Some(Read { chunk, blocks, .. }) = self.reads.remove(&number) else { return Vec::new() };
        self.blocks -= blocks.len();
        let slots = self.slots.extract_if((chunk, blocks.start)..(chunk, blocks.end), |_, slot| slot.read == number);
        slots.map(|((_, block), _)| block).collect()
    }

    pub fn invalidate(&mut self, chunk: ChunkId, blocks: Range<u32>) {
        if !self.slots.is_empty() {
            self.remove_slots(chunk, blocks, |_| true);
        }
    }

    fn remove_slots(&mut self, chunk: ChunkId, blocks: Range<u32>, is_removed: impl Fn(&Slot) -> bool) {
        let slots = self.slots.extract_if((chunk, blocks.start)..(chunk, blocks.end), |_, slot| is_removed(slot));
        let reads: Vec<u64> = slots.map(|(_, slot)| slot.read).collect();
        for run in reads.chunk_by(|a, b| a == b) {
            self.reads.get_mut(&run[0]).expect("a read is listed while it has slots").slots -= run.len();
            self.release_if_unused(run[0]);
        }
    }

    fn release_if_unused(&mut self, number: u64) {
        for (_, read) in self.reads.extract_if(number..=number, |_, read| read.is_complete && read.slots == 0) {
            self.blocks -= read.blocks.len();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const A: ChunkId = ChunkId(1);
    const B: ChunkId = ChunkId(2);

    #[test]
    fn a_read_in_flight_is_never_evicted() {
        let mut old = OldBlocks::new(8 * BLOCK as usize);
        old.on_read_started(1, A, 0..8);
        assert!(!old.make_space(1, B, 0..1) && old.is_reading(A, 7..9));
        old.invalidate(A, 0..8);
        assert!(!old.make_space(1, B, 0..1), "the disk still fills its buffer");
        old.on_read(1, |_| Content::Zeros);
        assert_eq!(old.bytes(), 0);
    }

    #[test]
    fn a_write_evicts_only_the_blocks_of_others() {
        let mut old = OldBlocks::new(8 * BLOCK as usize);
        for (read, chunk) in [(1, A), (2, B)] {
            old.on_read_started(read, chunk, 0..4);
            old.on_read(read, |_| Content::Zeros);
        }
        assert!(old.make_space(96, A, 0..100), "it exceeds the limit by itself");
        assert!(old.get(A, 3).is_some() && !old.is_requested(B, 0));
    }
}
