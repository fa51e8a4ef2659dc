//! Tracks which leaf holds each item of the map and which leaves are free, and packs changed items into new leaves.

use crate::error::StoreError;
use crate::formats::leaf::{CAPACITY, HEADER, ITEM_HEADER, Key};
use host::buffer::AlignedBuf;
use std::collections::{BTreeMap, BTreeSet};
use types::{BLOCK, ChunkId};

#[derive(Clone, Default)]
struct LiveLeaf {
    /// The key and length of each item.
    items: Vec<(Key, u16)>,
    crc: u32,
}

#[derive(Clone, Default)]
pub(crate) struct Leaves {
    leaf_of: BTreeMap<Key, u32>,
    live: BTreeMap<u32, LiveLeaf>,
    /// The free leaves below `unused`.
    free: BTreeSet<u32>,
    /// Leaves that have not been used since startup.
    unused: std::ops::Range<u32>,
    bytes: u64,
    /// An estimate of what accepted requests will add to `bytes` in format 2.
    unstored_bytes: u64,
    /// What the writes to reserved space may add to `bytes`.
    reserved_bytes: u64,
    /// Live leaves that could not be read. The next checkpoint frees them.
    corrupt: BTreeSet<u32>,
}

/// The leaves that a checkpoint writes, and those it frees once the new superblock is durable.
pub(crate) struct LeafUpdate {
    pub write: Vec<(u32, Vec<(Key, Vec<u8>)>)>,
    pub old: Vec<u32>,
}

impl Leaves {
    /// Sets the number of leaves in all map files.
    pub fn grow(&mut self, total: u32) {
        self.unused.end = total;
    }
    /// Marks a leaf as used. Startup finds the leaves in ascending order.
    fn claim(&mut self, leaf: u32) {
        self.free.extend(self.unused.start..leaf);
        self.unused.start = leaf + 1;
    }
    /// Registers a live leaf that was loaded at startup.
    pub fn add_loaded(&mut self, leaf: u32, crc: u32, items: Vec<(Key, u16)>) {
        self.claim(leaf);
        for (k, n) in &items {
            self.leaf_of.insert(*k, leaf);
            self.bytes += u64::from(*n) + ITEM_HEADER as u64;
        }
        self.live.insert(leaf, LiveLeaf { items, crc });
    }
    /// Registers a live leaf that could not be read at startup.
    pub fn add_corrupt(&mut self, leaf: u32) {
        self.claim(leaf);
        self.corrupt.insert(leaf);
    }
    /// Treats a loaded leaf as corrupt after all. Returns the keys of its items.
    pub fn discard(&mut self, leaf: u32) -> Vec<Key> {
        self.corrupt.insert(leaf);
        self.remove(leaf)
    }
    fn remove(&mut self, leaf: u32) -> Vec<Key> {
        let items = self.live.remove(&leaf).expect("every item is in a live leaf").items;
        for (key, len) in &items {
            self.leaf_of.remove(key);
            self.bytes -= u64::from(*len) + ITEM_HEADER as u64;
        }
        items.into_iter().map(|(key, _)| key).collect()
    }
    /// Records the checksum of a leaf that [`Self::plan_update`] has planned.
    pub fn set_crc(&mut self, leaf: u32, crc: u32) {
        self.live.get_mut(&leaf).expect("a planned leaf is live").crc = crc;
    }
    pub fn crc_of(&self, leaf: u32) -> Option<u32> {
        self.live.get(&leaf).map(|live| live.crc)
    }
    /// Returns the checksum over the checksums of all live leaves. It changes if an earlier leaf takes the place of one.
    pub fn crc(&self) -> u32 {
        checksum::crc32c(&Vec::from_iter(self.live.values().flat_map(|live| live.crc.to_le_bytes())))
    }
    /// Returns the leaf that holds an item.
    pub fn leaf_of(&self, key: Key) -> Option<u32> {
        self.leaf_of.get(&key).copied()
    }
    /// Returns true if any live leaf could not be read.
    pub fn has_corrupt(&self) -> bool {
        !self.corrupt.is_empty()
    }
    /// Returns true if, after adding `more` bytes of items, the leaves could hold all items this many `times`.
    pub fn holds(&self, more: u64, times: u64) -> bool {
        (self.bytes + more) * times / CAPACITY < u64::from(self.unused.end)
    }
    pub fn reserved_bytes(&self) -> u64 {
        self.reserved_bytes
    }
    pub fn set_reserved_bytes(&mut self, bytes: u64) {
        self.reserved_bytes = bytes;
    }
    pub fn unstored_bytes(&self) -> u64 {
        self.unstored_bytes
    }
    /// Notes that the next update will add about this many bytes.
    pub fn add_unstored(&mut self, bytes: u64) {
        self.unstored_bytes += bytes;
    }
    pub fn contains(&self, key: Key) -> bool {
        self.leaf_of.contains_key(&key)
    }
    /// Returns the stored keys, starting at `from`.
    pub fn keys_from(&self, from: Key) -> impl Iterator<Item = Key> {
        self.leaf_of.range(from..).map(|(key, _)| *key)
    }
    /// Returns the numbers of the live leaves, starting at `from`.
    pub fn live_from(&self, from: u32) -> impl Iterator<Item = u32> {
        self.live.range(from..).map(|x| *x.0)
    }
    /// Returns the keys and lengths of the items in live leaf `leaf`, in order.
    pub fn keys_of(&self, leaf: u32) -> Vec<(Key, u16)> {
        self.live.get(&leaf).map(|live| live.items.clone()).unwrap_or_default()
    }
    /// Returns the stored keys of `chunk` within `parts`.
    pub fn keys(&self, chunk: ChunkId, parts: std::ops::RangeInclusive<u16>) -> Vec<Key> {
        self.leaf_of.range((chunk, *parts.start())..=(chunk, *parts.end())).map(|(k, _)| *k).collect()
    }
    /// Plans new leaves for the `dirty` items and for all items that share a leaf with them. An item whose encoding is
    /// empty or `None` is removed.
    pub fn plan_update(
        &mut self,
        dirty: BTreeSet<Key>,
        copy_on_write: bool,
        mut encode: impl FnMut(Key) -> Option<Vec<u8>>,
    ) -> Result<LeafUpdate, StoreError> {
        self.unstored_bytes = 0;
        let mut old: BTreeSet<u32> = dirty.iter().filter_map(|k| self.leaf_of.get(k).copied()).collect();
        let half = BLOCK as usize / 2;
        let fill = |v: &[(Key, u16)]| v.iter().map(|i| usize::from(i.1) + ITEM_HEADER).sum::<usize>();
        // Each update also repacks a few underfull leaves, so that leaves stay at least half full on average.
        if !dirty.is_empty() {
            old.extend(
                self.live.iter().filter(|(_, v)| fill(&v.items) < half).map(|x| *x.0).take(8).collect::<Vec<_>>(),
            );
        }
        let mut keys = dirty;
        for l in &old {
            keys.extend(self.remove(*l));
        }
        if !copy_on_write {
            self.free.extend(&old);
        }
        let mut write: Vec<(u32, Vec<(Key, Vec<u8>)>)> = Vec::new();
        let mut fill = BLOCK as usize;
        for k in keys {
            let Some(v) = encode(k).filter(|v| !v.is_empty()) else { continue };
            if fill + ITEM_HEADER + v.len() > BLOCK as usize {
                let leaf = self.free.pop_first().or_else(|| self.unused.next()).ok_or(StoreError::NoSpace {
                    need: 0,
                    free: 0,
                    coming: 0,
                })?;
                write.push((leaf, Vec::new()));
                fill = HEADER;
            }
            fill += ITEM_HEADER + v.len();
            let (leaf, items) = write.last_mut().expect("the first item always starts a new leaf");
            self.leaf_of.insert(k, *leaf);
            self.live.entry(*leaf).or_default().items.push((k, v.len() as u16));
            self.bytes += (v.len() + ITEM_HEADER) as u64;
            items.push((k, v));
        }
        let mut old: Vec<u32> = old.into_iter().collect();
        old.extend(std::mem::take(&mut self.corrupt));
        Ok(LeafUpdate { write, old })
    }
    /// Returns the bitmap of live leaves, including the planned update.
    pub fn bitmap(&self, len: usize) -> AlignedBuf {
        let mut b = AlignedBuf::zeroed(len);
        for l in self.live.keys() {
            b[*l as usize / 8] |= 1 << (l % 8);
        }
        b
    }
    /// Frees the replaced leaves once the new superblock is durable.
    pub fn release(&mut self, old: Vec<u32>) {
        self.free.extend(old);
    }
}
