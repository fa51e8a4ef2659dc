//! Map leaves: 4 KiB blocks of items, each holding part of a replica's state or unit table. Leaves are copy-on-write: a
//! leaf is never overwritten while a committed bitmap marks it live.

use crate::error::StoreError;
use crate::table::Unit;
use host::buffer::AlignedBuf;
use std::collections::{BTreeMap, BTreeSet};
use types::{BLOCK, BLOCKS_PER_UNIT, ChunkId};

const MAGIC: u32 = 0x464c_5350; // "PSLF"
const HEADER: usize = 32;
const ITEM_HEADER: usize = 12;
/// Maximum size of an item in bytes.
pub(crate) const ITEM_MAX: usize = BLOCK as usize - HEADER - ITEM_HEADER;
/// Part numbers below this one are fragments of the state. Higher ones are parts of the unit table.
pub(crate) const UNIT_PARTS: u16 = 256;
/// The part of an item that holds the free blocks of one region. The region's number stands in place of a chunk.
pub(crate) const FREE_PART: u16 = u16::MAX;
/// The bytes that a leaf has for items.
pub(crate) const CAPACITY: u64 = BLOCK as u64 - HEADER as u64;
/// The number of units in one part of the unit table.
pub(crate) const UNITS_PER_PART: u32 = 48;
/// Maximum size of an encoded state in bytes.
pub(crate) const STATE_MAX: usize = (UNIT_PARTS as usize) * (ITEM_MAX - 2);

/// Identifies an item as (chunk, part). Chunk 0 holds the server state.
pub(crate) type Key = (ChunkId, u16);

/// Returns the part of the unit table that contains `unit`.
pub(crate) fn part_of(unit: u32) -> u16 {
    UNIT_PARTS + (unit / UNITS_PER_PART) as u16
}

/// Returns the units of a part of the unit table.
pub(crate) fn units_of(part: u16) -> std::ops::Range<u32> {
    let first = u32::from(part - UNIT_PARTS) * UNITS_PER_PART;
    first..first + UNITS_PER_PART
}

/// Returns true if `part` is a part of a unit table.
pub(crate) fn has_units(part: u16) -> bool {
    (UNIT_PARTS..FREE_PART).contains(&part)
}

/// Splits an encoded state into items.
pub(crate) fn fragments(bytes: &[u8]) -> Vec<Vec<u8>> {
    let n = bytes.len().div_ceil(ITEM_MAX - 2).max(1);
    (0..n)
        .map(|i| {
            let s = &bytes[i * (ITEM_MAX - 2)..bytes.len().min((i + 1) * (ITEM_MAX - 2))];
            let mut v = (n as u16).to_le_bytes().to_vec();
            v.extend_from_slice(s);
            v
        })
        .collect()
}
/// Reassembles a state from its numbered fragments. Returns `None` if one is missing.
pub(crate) fn join(parts: &BTreeMap<u16, Vec<u8>>) -> Option<Vec<u8>> {
    let mut out = Vec::new();
    for (i, (k, v)) in parts.iter().enumerate() {
        let n = u16::from_le_bytes([*v.first()?, *v.get(1)?]);
        if usize::from(*k) != i || usize::from(n) != parts.len() {
            return None;
        }
        out.extend_from_slice(&v[2..]);
    }
    (!parts.is_empty()).then_some(out)
}

/// Encodes the units of one part.
pub(crate) fn encode_units<'a>(units: impl Iterator<Item = (u32, &'a Unit)>) -> Vec<u8> {
    let mut v = Vec::new();
    for (n, u) in units {
        v.push((n % UNITS_PER_PART) as u8);
        v.extend_from_slice(&u.mask.to_le_bytes());
        v.extend_from_slice(&u.loc.to_le_bytes());
        for b in 0..BLOCKS_PER_UNIT {
            if u.mask >> b & 1 == 1 {
                v.extend_from_slice(&u.crcs[b as usize].to_le_bytes());
            }
        }
    }
    v
}
/// Decodes the units of one part. Returns `None` if the bytes are malformed.
pub(crate) fn decode_units(part: u16, mut b: &[u8]) -> Option<Vec<(u32, Unit)>> {
    let first = u32::from(part.checked_sub(UNIT_PARTS)?) * UNITS_PER_PART;
    let mut out: Vec<(u32, Unit)> = Vec::new();
    while !b.is_empty() {
        let (h, rest) = b.split_at_checked(11)?;
        let mask = u16::from_le_bytes([h[1], h[2]]);
        let mut u = Unit { mask, loc: u64::from_le_bytes(*h.last_chunk()?), crcs: [0; BLOCKS_PER_UNIT as usize] };
        let (crcs, rest) = rest.split_at_checked(4 * mask.count_ones() as usize)?;
        let mut at = crcs.chunks_exact(4);
        for i in 0..BLOCKS_PER_UNIT {
            if mask >> i & 1 == 1 {
                let c = at.next()?;
                u.crcs[i as usize] = u32::from_le_bytes([c[0], c[1], c[2], c[3]]);
            }
        }
        let n = first + u32::from(h[0]);
        if u32::from(h[0]) >= UNITS_PER_PART || mask == 0 || out.last().is_some_and(|l| l.0 >= n) {
            return None;
        }
        out.push((n, u));
        b = rest;
    }
    Some(out)
}

/// Encodes leaf `number` as one checksummed block.
pub(crate) fn encode(number: u32, generation: u64, items: &[(Key, Vec<u8>)]) -> AlignedBuf {
    let mut b = AlignedBuf::zeroed(BLOCK as usize);
    b[0..4].copy_from_slice(&MAGIC.to_le_bytes());
    b[8..12].copy_from_slice(&number.to_le_bytes());
    b[12..14].copy_from_slice(&(items.len() as u16).to_le_bytes());
    b[16..24].copy_from_slice(&generation.to_le_bytes());
    let mut at = HEADER;
    for ((chunk, part), v) in items {
        b[at..at + 8].copy_from_slice(&chunk.0.to_le_bytes());
        b[at + 8..at + 10].copy_from_slice(&part.to_le_bytes());
        b[at + 10..at + 12].copy_from_slice(&(v.len() as u16).to_le_bytes());
        b[at + 12..at + 12 + v.len()].copy_from_slice(v);
        at += ITEM_HEADER + v.len();
    }
    let crc = checksum::crc32c(&b);
    b[4..8].copy_from_slice(&crc.to_le_bytes());
    b
}
/// Decodes leaf `number` into its generation and items. The error describes what is invalid.
pub(crate) fn decode(number: u32, b: &[u8]) -> Result<(u64, Vec<(Key, Vec<u8>)>), &'static str> {
    if b.len() != BLOCK as usize || b[0..4] != MAGIC.to_le_bytes() {
        return Err("invalid magic number");
    }
    let c = checksum::crc32c_with_zeroed_field(b, 4);
    if c.to_le_bytes() != b[4..8] {
        return Err("checksum mismatch");
    }
    if b[8..12] != number.to_le_bytes() {
        return Err("leaf number does not match its location");
    }
    let mut generation = [0; 8];
    generation.copy_from_slice(&b[16..24]);
    let mut at = HEADER;
    let mut items = Vec::new();
    for _ in 0..u16::from_le_bytes([b[12], b[13]]) {
        let h = b.get(at..at + ITEM_HEADER).ok_or("item extends past the end of the leaf")?;
        let mut chunk = [0; 8];
        chunk.copy_from_slice(&h[..8]);
        let n = usize::from(u16::from_le_bytes([h[10], h[11]]));
        let v = b.get(at + ITEM_HEADER..at + ITEM_HEADER + n).ok_or("item extends past the end of the leaf")?;
        items.push(((ChunkId(u64::from_le_bytes(chunk)), u16::from_le_bytes([h[8], h[9]])), v.to_vec()));
        at += ITEM_HEADER + n;
    }
    if b[14..16] != [0; 2] || b[24..32] != [0; 8] || b[at..].iter().any(|x| *x != 0) {
        return Err("reserved bytes are not zero");
    }
    Ok((u64::from_le_bytes(generation), items))
}

/// Tracks which leaf holds each item and which leaves are free.
#[derive(Clone, Default)]
pub(crate) struct Leaves {
    leaf_of: BTreeMap<Key, u32>,
    live: BTreeMap<u32, Vec<(Key, u16)>>,
    /// The free leaves below `unused`.
    free: BTreeSet<u32>,
    /// Leaves that have not been used since startup.
    unused: std::ops::Range<u32>,
    bytes: u64,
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
    pub fn add_loaded(&mut self, leaf: u32, items: Vec<(Key, u16)>) {
        self.claim(leaf);
        for (k, n) in &items {
            self.leaf_of.insert(*k, leaf);
            self.bytes += u64::from(*n) + ITEM_HEADER as u64;
        }
        self.live.insert(leaf, items);
    }
    /// Registers a live leaf that could not be read at startup.
    pub fn add_corrupt(&mut self, leaf: u32) {
        self.claim(leaf);
        self.corrupt.insert(leaf);
    }
    /// Returns true if any live leaf could not be read.
    pub fn has_corrupt(&self) -> bool {
        !self.corrupt.is_empty()
    }
    /// Returns true if, after adding `more` bytes of items, the leaves could hold all items this many `times`.
    pub fn holds(&self, more: u64, times: u64) -> bool {
        (self.bytes + more) * times / CAPACITY < u64::from(self.unused.end)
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
        self.live.get(&leaf).cloned().unwrap_or_default()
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
        let mut old: BTreeSet<u32> = dirty.iter().filter_map(|k| self.leaf_of.get(k).copied()).collect();
        let half = BLOCK as usize / 2;
        let fill = |v: &[(Key, u16)]| v.iter().map(|i| usize::from(i.1) + ITEM_HEADER).sum::<usize>();
        // Each update also repacks a few underfull leaves, so that leaves stay at least half full on average.
        if !dirty.is_empty() {
            old.extend(self.live.iter().filter(|(_, v)| fill(v) < half).map(|x| *x.0).take(8).collect::<Vec<_>>());
        }
        let mut keys = dirty;
        for l in &old {
            for (k, n) in self.live.remove(l).expect("every item is in a live leaf") {
                keys.insert(k);
                self.leaf_of.remove(&k);
                self.bytes -= u64::from(n) + ITEM_HEADER as u64;
            }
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
            self.live.entry(*leaf).or_default().push((k, v.len() as u16));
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
