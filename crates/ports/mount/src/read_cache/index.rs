//! What stands where in the cache's file, and what deserves to. All of it is in memory, so nothing in the file is ever believed.
//!
//! Room is given in lines of 16 blocks, of which only those that were read are filled. Free room goes to whatever is read. Once
//! there is none, a line enters only when a block of it is read again, and the least recently used one leaves: a backup that reads
//! everything once pushes nothing out.

use super::BLOCK;
use bytes::Bytes;
use lru::LruCache;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use twox_hash::XxHash64;
use types::{InodeId, LeaseEpoch};

/// Blocks of a line.
const BLOCKS: u64 = u16::BITS as u64;
/// Bytes of a line.
pub(super) const LINE: u64 = BLOCKS * BLOCK;

/// A file, and the number of a line in it.
type Key = (InodeId, u64);

struct Line {
    slot: u64,
    /// Blocks that are filled, a bit each.
    filled: u16,
    sums: [u64; BLOCKS as usize],
}

/// The lines of one file, and the lease under which they were read.
struct Kept {
    epoch: LeaseEpoch,
    lines: BTreeSet<u64>,
}

/// Blocks within one line, and what they have to hold.
pub(crate) struct Run {
    /// Byte of the cache at which they begin.
    pub at: u64,
    key: u64,
    sums: Vec<u64>,
}
impl Run {
    /// Their length.
    pub fn bytes(&self) -> usize {
        self.sums.len() * BLOCK as usize
    }
    /// Is this what was put there?
    pub fn matches(&self, data: &[u8]) -> bool {
        sums(self.key, data).eq(self.sums.iter().copied())
    }
}

/// Not CRC32C: all blocks that end in their own CRC32C, as those of many file systems do, have the same one, and a write that
/// the device lost would pass.
fn sums(key: u64, data: &[u8]) -> impl Iterator<Item = u64> {
    data.chunks(BLOCK as usize).map(move |block| XxHash64::oneshot(key, block))
}
fn lines_of(blocks: &Range<u64>) -> Range<u64> {
    blocks.start / BLOCKS..blocks.end.div_ceil(BLOCKS)
}
/// Those of `blocks` that lie in a line: counted from its beginning, and as bits.
fn within(line: u64, blocks: &Range<u64>) -> (Range<usize>, u16) {
    let [first, end] = [blocks.start, blocks.end].map(|b| b.saturating_sub(line * BLOCKS).min(BLOCKS) as usize);
    (first..end, ((1u32 << end) - (1 << first)) as u16)
}

pub(super) struct Index {
    key: u64,
    slots: u64,
    /// Slots that were never used, and such that were given back.
    fresh: Range<u64>,
    free: Vec<u64>,
    lines: LruCache<Key, Line>,
    files: BTreeMap<InodeId, Kept>,
    /// Blocks that were read lately and found no room.
    seen: LruCache<Key, u16>,
}

impl Index {
    pub fn new(bytes: u64, key: u64) -> Index {
        let slots = bytes / LINE;
        let (lines, seen) = (LruCache::unbounded(), LruCache::unbounded());
        Index { key, slots, fresh: 0..slots, free: Vec::new(), lines, files: BTreeMap::new(), seen }
    }
    pub fn clear(&mut self) {
        *self = Index::new(self.slots * LINE, self.key);
    }

    /// Where these blocks stand, if all of them do.
    pub fn find(&mut self, ino: InodeId, epoch: LeaseEpoch, blocks: Range<u64>) -> Option<Vec<Run>> {
        self.files.get(&ino).filter(|kept| kept.epoch == epoch)?;
        let run = |n| {
            let (part, bits) = within(n, &blocks);
            let line = self.lines.get(&(ino, n)).filter(|line| line.filled & bits == bits)?;
            Some(Run {
                at: line.slot * LINE + part.start as u64 * BLOCK,
                key: self.key,
                sums: line.sums[part].to_vec(),
            })
        };
        lines_of(&blocks).map(run).collect()
    }

    /// `data` was read at `offset`. Returns the whole blocks of it that are admitted, with the bytes of the cache to put them at.
    pub fn offer(&mut self, ino: InodeId, epoch: LeaseEpoch, offset: u64, data: &Bytes) -> Vec<(u64, Bytes)> {
        if self.files.get(&ino).is_some_and(|kept| kept.epoch != epoch) {
            self.remove(ino, 0..u64::MAX);
        }
        let blocks = offset.div_ceil(BLOCK)..(offset + data.len() as u64) / BLOCK;
        let (key, mut stores) = (self.key, Vec::new());
        for n in lines_of(&blocks).filter(|_| !blocks.is_empty()) {
            let (part, bits) = within(n, &blocks);
            let Some(line) = self.admit((ino, n), epoch, bits).filter(|line| line.filled & bits != bits) else {
                continue;
            };
            let inside = part.start as u64 * BLOCK;
            let from = (n * LINE + inside - offset) as usize;
            let piece = data.slice(from..from + part.len() * BLOCK as usize);
            line.sums[part].iter_mut().zip(sums(key, &piece)).for_each(|(kept, sum)| *kept = sum);
            line.filled |= bits;
            stores.push((line.slot * LINE + inside, piece));
        }
        stores
    }
    fn admit(&mut self, key: Key, epoch: LeaseEpoch, bits: u16) -> Option<&mut Line> {
        if !self.lines.contains(&key) {
            if self.lines.len() as u64 == self.slots {
                let oldest = *self.lines.peek_lru()?.0;
                self.is_repeated(key, bits).then(|| self.release(oldest))?;
            }
            let slot = self.free.pop().or_else(|| self.fresh.next())?;
            self.lines.put(key, Line { slot, filled: 0, sums: [0; BLOCKS as usize] });
            self.files.entry(key.0).or_insert(Kept { epoch, lines: BTreeSet::new() }).lines.insert(key.1);
        }
        self.lines.get_mut(&key)
    }
    fn is_repeated(&mut self, key: Key, bits: u16) -> bool {
        let before = self.seen.pop(&key).unwrap_or(0);
        if before & bits != 0 {
            return true;
        }
        self.seen.put(key, before | bits);
        if self.seen.len() as u64 > self.slots {
            self.seen.pop_lru();
        }
        false
    }

    /// These blocks are not to be found any more.
    pub fn remove(&mut self, ino: InodeId, blocks: Range<u64>) {
        let Some(kept) = self.files.get(&ino) else { return };
        for n in kept.lines.range(lines_of(&blocks)).copied().collect::<Vec<_>>() {
            let Some(line) = self.lines.peek_mut(&(ino, n)) else { continue };
            line.filled &= !within(n, &blocks).1;
            if line.filled == 0 {
                self.release((ino, n));
            }
        }
    }
    fn release(&mut self, (ino, n): Key) {
        self.free.extend(self.lines.pop(&(ino, n)).map(|line| line.slot));
        let Some(kept) = self.files.get_mut(&ino) else { return };
        kept.lines.remove(&n);
        if kept.lines.is_empty() {
            self.files.remove(&ino);
        }
    }
}
