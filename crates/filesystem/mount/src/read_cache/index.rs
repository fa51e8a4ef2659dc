//! The index and admission policy of the read cache. The index lives only in memory, so the file's contents are never
//! trusted.
//!
//! Space is allocated in lines of 16 blocks, of which only the blocks that were read are filled. While there is free
//! space, every read is admitted. After that, a line is admitted only when one of its blocks is read a second time, and
//! it evicts the least recently used line. A backup that reads everything once therefore evicts nothing.

use super::BLOCK;
use bytes::Bytes;
use lru::LruCache;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use twox_hash::XxHash64;
use types::{InodeId, LeaseEpoch};

/// Blocks per line.
const BLOCKS: u64 = u16::BITS as u64;
/// Bytes per line.
pub(super) const LINE: u64 = BLOCKS * BLOCK;

/// A file, and the number of a line in it.
type Key = (InodeId, u64);

struct Line {
    slot: u64,
    /// Bitmap of the filled blocks.
    filled: u16,
    sums: [u64; BLOCKS as usize],
}

/// The lines of one file, and the lease under which they were read.
struct CachedFile {
    epoch: LeaseEpoch,
    lines: BTreeSet<u64>,
}

/// Consecutive blocks within one line, with their expected checksums.
pub(crate) struct Run {
    /// Byte offset of the first block in the cache.
    pub at: u64,
    key: u64,
    sums: Vec<u64>,
}
impl Run {
    /// Returns the length in bytes.
    pub fn bytes(&self) -> usize {
        self.sums.len() * BLOCK as usize
    }
    /// Returns true if `data` matches the checksums.
    pub fn matches(&self, data: &[u8]) -> bool {
        sums(self.key, data).eq(self.sums.iter().copied())
    }
}

/// Computes a checksum per block. CRC32C is unsuitable: blocks that end in their own CRC32C, as those of many file
/// systems do, all have the same CRC32C, so a write lost by the device would go undetected.
fn sums(key: u64, data: &[u8]) -> impl Iterator<Item = u64> {
    data.chunks(BLOCK as usize).map(move |block| XxHash64::oneshot(key, block))
}
fn lines_of(blocks: &Range<u64>) -> Range<u64> {
    blocks.start / BLOCKS..blocks.end.div_ceil(BLOCKS)
}
/// Returns the part of `blocks` that lies in `line`, as a range relative to the line and as a bitmap.
fn within(line: u64, blocks: &Range<u64>) -> (Range<usize>, u16) {
    let [first, end] = [blocks.start, blocks.end].map(|b| b.saturating_sub(line * BLOCKS).min(BLOCKS) as usize);
    (first..end, ((1u32 << end) - (1 << first)) as u16)
}

pub(super) struct Index {
    key: u64,
    slots: u64,
    /// Slots that have never been used. Slots that were released are in `free`.
    fresh: Range<u64>,
    free: Vec<u64>,
    lines: LruCache<Key, Line>,
    files: BTreeMap<InodeId, CachedFile>,
    /// Blocks that were read recently but not admitted, because the cache was full.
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

    /// Returns the location of these blocks if all of them are cached.
    pub fn find(&mut self, ino: InodeId, epoch: LeaseEpoch, blocks: Range<u64>) -> Option<Vec<Run>> {
        self.files.get(&ino).filter(|cached| cached.epoch == epoch)?;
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

    /// Offers `data`, read at `offset`, to the cache. Returns the whole blocks that are admitted, with their cache
    /// offsets.
    pub fn offer(&mut self, ino: InodeId, epoch: LeaseEpoch, offset: u64, data: &Bytes) -> Vec<(u64, Bytes)> {
        if self.files.get(&ino).is_some_and(|cached| cached.epoch != epoch) {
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
            line.sums[part].iter_mut().zip(sums(key, &piece)).for_each(|(cached, sum)| *cached = sum);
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
            self.files.entry(key.0).or_insert(CachedFile { epoch, lines: BTreeSet::new() }).lines.insert(key.1);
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

    /// Evicts these blocks.
    pub fn remove(&mut self, ino: InodeId, blocks: Range<u64>) {
        let Some(cached) = self.files.get(&ino) else { return };
        for n in cached.lines.range(lines_of(&blocks)).copied().collect::<Vec<_>>() {
            let Some(line) = self.lines.peek_mut(&(ino, n)) else { continue };
            line.filled &= !within(n, &blocks).1;
            if line.filled == 0 {
                self.release((ino, n));
            }
        }
    }
    fn release(&mut self, (ino, n): Key) {
        self.free.extend(self.lines.pop(&(ino, n)).map(|line| line.slot));
        let Some(cached) = self.files.get_mut(&ino) else { return };
        cached.lines.remove(&n);
        if cached.lines.is_empty() {
            self.files.remove(&ino);
        }
    }
}
