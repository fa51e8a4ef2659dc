//! The in-memory representation of a replica: its state, its unit table and the overlay of journal-resident blocks.

use super::overlay::{OverlayContent, OverlayEntry};
use crate::formats::leaf::{part_of, units_of};
use crate::formats::page::{Masks, Page, SMALL_UNITS};
use crate::formats::record::Span;
use crate::formats::unit::Unit;
use bytes::Bytes;
use replica::state::ReplicaState;
use std::collections::BTreeMap;
use std::ops::RangeBounds;
use types::{BLOCKS_PER_UNIT, ChunkId};

/// An in-progress merge that moves a unit.
#[derive(Clone, Copy, Debug)]
pub(super) struct Moving {
    pub job: u64,
    /// The unit's mask after the move.
    pub target: u16,
}

#[derive(Clone, Debug)]
pub(crate) struct Replica {
    pub(super) state: ReplicaState,
    /// The units that are in memory. The others are *cold*: their page has only their masks in memory.
    pub(super) units: BTreeMap<u32, Unit>,
    /// Sorted by part.
    pub(super) pages: Vec<Page>,
    pub(super) overlay: BTreeMap<u32, OverlayEntry>,
    /// Redirected units whose write is in flight, with their record number and data.
    pub(super) in_flight: BTreeMap<u32, (u64, Bytes)>,
    /// Space reserved for the next merge of each unit, as (location, blocks).
    pub(super) reserved: BTreeMap<u32, (u64, u32)>,
    pub(super) moving: BTreeMap<u32, Moving>,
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
    /// Creates a replica from what the leaves hold.
    pub fn loaded(state: ReplicaState, units: BTreeMap<u32, Unit>, mut pages: Vec<Page>) -> Replica {
        pages.shrink_to_fit();
        Replica { units, pages, ..Replica::new(state) }
    }
    pub fn chunk(&self) -> ChunkId {
        self.state.chunk
    }
    pub fn state(&self) -> &ReplicaState {
        &self.state
    }
    /// Returns a unit that is in memory.
    pub fn unit(&self, unit: u32) -> Option<&Unit> {
        self.units.get(&unit)
    }
    /// Returns those of these units that are in memory.
    pub fn units(&self, units: impl RangeBounds<u32>) -> impl Iterator<Item = (u32, &Unit)> {
        self.units.range(units).map(|(n, u)| (*n, u))
    }
    pub fn pages(&self) -> &[Page] {
        &self.pages
    }
    pub fn overlay_entry(&self, block: u32) -> Option<&OverlayEntry> {
        self.overlay.get(&block)
    }
    /// Returns the data of a redirected unit whose write is in flight.
    pub fn data_in_flight(&self, unit: u32) -> Option<&Bytes> {
        self.in_flight.get(&unit).map(|(_, data)| data)
    }
    pub fn has_writes_in(&self, part: u16) -> bool {
        self.in_flight.range(units_of(part)).next().is_some()
    }
    /// Returns true if the merge `job` is moving `unit`, and the unit has not been replaced meanwhile.
    pub fn is_moved_by(&self, unit: u32, job: u64) -> bool {
        self.moving.get(&unit).is_some_and(|moving| moving.job == job)
    }
    /// Returns true if `unit` has journal-resident blocks, or a merge is moving it.
    pub fn has_unmerged_changes(&self, unit: u32) -> bool {
        self.unit_overlay(unit).next().is_some() || self.moving.contains_key(&unit)
    }
    pub fn has_cold_pages(&self) -> bool {
        self.pages.iter().any(Page::is_cold)
    }
    /// Returns true if a part has units in memory beyond those of a small table.
    pub fn needs_page(&self, part: u16) -> bool {
        let units = units_of(part);
        self.units.range(units.start.max(SMALL_UNITS)..units.end).next().is_some()
    }
    /// Returns true if a request removes units from a page that has yet to be read.
    pub fn clears_cold_page(&self, removes: bool, spans: &[Span]) -> bool {
        let mut cleared = spans.iter().filter(|s| !s.data).flat_map(|s| s.units().filter(|unit| s.covers(*unit)));
        self.has_cold_pages() && (removes || cleared.any(|unit| self.cold_page(unit).is_some()))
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
    pub(super) fn page_mut(&mut self, part: u16) -> Option<&mut Page> {
        self.pages.binary_search_by_key(&part, |page| page.part).ok().map(|at| &mut self.pages[at])
    }
    /// Returns the page of `unit` if any of its units is cold.
    pub fn cold_page(&self, unit: u32) -> Option<&Page> {
        self.page(part_of(unit)).filter(|page| page.is_cold())
    }
    /// Returns the units of a part that are in memory.
    pub fn units_in(&self, part: u16) -> impl Iterator<Item = (u32, &Unit)> {
        self.units(units_of(part))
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
            .filter(|(_, o)| !matches!(o.content, OverlayContent::Zero))
            .fold(self.base_mask(unit), |m, (b, _)| m | 1 << b)
    }
}
