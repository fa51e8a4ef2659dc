//! The in-memory representation of a replica: its state, its unit table and the overlay of journal-resident blocks.

use crate::leaf::{part_of, units_of};
use crate::page::{Masks, Page};
use bytes::Bytes;
use replica::state::ReplicaState;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use types::{BLOCKS_PER_UNIT, ChunkId};

/// The location of a unit in the data area. If bit b of `mask` is set, block b is stored at `loc` plus the number of
/// lower set bits.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Unit {
    pub loc: u64,
    pub mask: u16,
    pub crcs: [u32; BLOCKS_PER_UNIT as usize],
}
impl Unit {
    /// Stands for a unit whose page cannot be read. It reads as zeros that fail their checksums, like any corrupt data.
    pub fn lost(mask: u16, zero_crc: u32) -> Unit {
        Unit { loc: 0, mask, crcs: [!zero_crc; BLOCKS_PER_UNIT as usize] }
    }
    pub fn is_lost(&self) -> bool {
        self.loc == 0
    }
    pub fn len(&self) -> u32 {
        self.mask.count_ones()
    }
    /// Returns the location of block `b` of the unit, if it is allocated.
    pub fn at(&self, b: u32) -> Option<u64> {
        (self.mask >> b & 1 == 1).then(|| self.loc + u64::from((self.mask & ((1 << b) - 1)).count_ones()))
    }
}

/// The content of a journal-resident block.
#[derive(Clone, Debug)]
pub(crate) enum OverlayContent {
    /// A data block: its checksum, its index among the record's inline blocks, and its bytes while they are in memory.
    Data { crc: u32, nth: u32, mem: Option<Bytes> },
    /// Zeros that hide a block of the data area.
    Zero,
    /// Recovery found the block's payload corrupt.
    Bad,
}
/// An overlay block and the number of the record that wrote it.
#[derive(Clone, Debug)]
pub(crate) struct OverlayEntry {
    pub idx: u64,
    pub held: OverlayContent,
}

/// An in-progress merge that moves a unit.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Moving {
    pub job: u64,
    pub target: u16,
}

#[derive(Clone, Debug)]
pub(crate) struct Replica {
    pub state: ReplicaState,
    /// The units that are in memory. The others are *cold*: their page has only their masks in memory.
    pub units: BTreeMap<u32, Unit>,
    /// Sorted by part.
    pub pages: Vec<Page>,
    pub overlay: BTreeMap<u32, OverlayEntry>,
    /// Redirected units whose write is in flight, with their record number and data.
    pub in_flight: BTreeMap<u32, (u64, Bytes)>,
    /// Space reserved for the next merge of each unit, as (location, blocks).
    pub reserved: BTreeMap<u32, (u64, u32)>,
    pub moving: BTreeMap<u32, Moving>,
}
impl Replica {
    pub fn new(state: ReplicaState) -> Replica {
        Replica {
            state,
            units: BTreeMap::new(),
            pages: Vec::new(),
            overlay: BTreeMap::new(),
            in_flight: BTreeMap::new(),
            reserved: BTreeMap::new(),
            moving: BTreeMap::new(),
        }
    }
    /// Returns the mask of the blocks of `unit` that are allocated, or will be once the current move finishes.
    pub fn base_mask(&self, unit: u32) -> u16 {
        match self.moving.get(&unit) {
            Some(m) => m.target,
            None => self.allocated_mask(unit),
        }
    }
    /// Returns the mask of the blocks of `unit` that are in the data area. Reads use it until a merge that moves the
    /// unit finishes.
    pub fn allocated_mask(&self, unit: u32) -> u16 {
        self.units.get(&unit).map_or_else(|| self.cold_mask(unit), |u| u.mask)
    }
    /// Returns the mask of `unit` if it is cold, and otherwise 0.
    pub fn cold_mask(&self, unit: u32) -> u16 {
        self.page(part_of(unit)).map_or(0, |page| page.cold.get(unit))
    }
    pub fn page(&self, part: u16) -> Option<&Page> {
        self.pages.binary_search_by_key(&part, |page| page.part).ok().map(|at| &self.pages[at])
    }
    pub fn page_mut(&mut self, part: u16) -> Option<&mut Page> {
        self.pages.binary_search_by_key(&part, |page| page.part).ok().map(|at| &mut self.pages[at])
    }
    /// Returns the page of `unit` if any of its units is cold.
    pub fn cold_page(&self, unit: u32) -> Option<&Page> {
        self.page(part_of(unit)).filter(|page| page.is_cold())
    }
    /// Returns the units of a part that are in memory.
    pub fn units_in(&self, part: u16) -> impl Iterator<Item = (u32, &Unit)> {
        self.units.range(units_of(part)).map(|(n, u)| (*n, u))
    }
    /// Returns the masks of all units of a part.
    pub fn masks_of(&self, part: u16) -> Masks {
        let cold = self.page(part).map(|page| page.cold.clone()).unwrap_or_default();
        cold.with(self.units_in(part).map(|(n, u)| (n, u.mask)))
    }
    /// Returns the number and mask of each unit from `first` on, whether it is cold or not.
    pub fn masks_from(&self, first: u32) -> impl Iterator<Item = (u32, u16)> {
        let pages = self.pages[self.pages.partition_point(|page| page.part < part_of(first))..].iter();
        let cold =
            pages.filter(|page| page.is_cold()).flat_map(|page| page.cold_units()).filter(move |(n, _)| *n >= first);
        let (mut cold, mut resident) =
            (cold.peekable(), self.units.range(first..).map(|(n, u)| (*n, u.mask)).peekable());
        std::iter::from_fn(move || {
            resident.next_if(|next| cold.peek().is_none_or(|other| next < other)).or_else(|| cold.next())
        })
    }
    /// Returns the overlay entries of `unit` as (block within the unit, entry).
    pub fn unit_overlay(&self, unit: u32) -> impl Iterator<Item = (u32, &OverlayEntry)> {
        let s = unit * BLOCKS_PER_UNIT;
        self.overlay.range(s..s + BLOCKS_PER_UNIT).map(move |(b, o)| (b - s, o))
    }
    /// Returns the mask of the blocks of `unit` that need space: the base mask plus the overlay's data blocks.
    pub fn needed_mask(&self, unit: u32) -> u16 {
        self.unit_overlay(unit)
            .filter(|(_, o)| !matches!(o.held, OverlayContent::Zero))
            .fold(self.base_mask(unit), |m, (b, _)| m | 1 << b)
    }
}

/// An index over the overlays of all replicas.
#[derive(Clone, Debug, Default)]
pub(crate) struct OverlayIndex {
    /// The number of overlay blocks per record. The first key is the oldest record that the journal must retain.
    counts: BTreeMap<u64, u32>,
    /// Units that have overlay entries.
    pub units: BTreeSet<(ChunkId, u32)>,
    /// Blocks whose data is in memory, in the order in which they were accepted.
    pub resident: VecDeque<(ChunkId, u32, u64)>,
    blocks: u64,
}
impl OverlayIndex {
    /// Returns the oldest record that still has a journal-resident block.
    pub fn oldest(&self) -> Option<u64> {
        self.counts.keys().next().copied()
    }
    /// Returns the number of journal-resident blocks.
    pub fn blocks(&self) -> u64 {
        self.blocks
    }
    fn uncount(&mut self, idx: u64) {
        self.blocks -= 1;
        let n = self.counts.get_mut(&idx).expect("every overlay block is counted");
        *n -= 1;
        if *n == 0 {
            self.counts.remove(&idx);
        }
    }
    /// Inserts or replaces the overlay entry of `block`.
    pub fn put(&mut self, replica: &mut Replica, block: u32, over: OverlayEntry) {
        let chunk = replica.state.chunk;
        *self.counts.entry(over.idx).or_default() += 1;
        self.blocks += 1;
        if matches!(over.held, OverlayContent::Data { mem: Some(_), .. }) {
            self.resident.push_back((chunk, block, over.idx));
        }
        match replica.overlay.insert(block, over) {
            Some(old) => self.uncount(old.idx),
            None => {
                self.units.insert((chunk, block / BLOCKS_PER_UNIT));
            }
        }
    }
    /// Removes the overlay entry of `block`.
    pub fn drop(&mut self, replica: &mut Replica, block: u32) {
        if let Some(old) = replica.overlay.remove(&block) {
            self.uncount(old.idx);
            let unit = block / BLOCKS_PER_UNIT;
            if replica.unit_overlay(unit).next().is_none() {
                self.units.remove(&(replica.state.chunk, unit));
            }
        }
    }
    /// Removes all overlay entries of `unit`.
    pub fn drop_unit(&mut self, replica: &mut Replica, unit: u32) {
        let s = unit * BLOCKS_PER_UNIT;
        while let Some((&b, _)) = replica.overlay.range(s..s + BLOCKS_PER_UNIT).next() {
            self.drop(replica, b);
        }
    }
}
