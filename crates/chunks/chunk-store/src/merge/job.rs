//! The merges of some units, which share their reads and writes.

use crate::formats::unit::{Unit, blocks_in};
use crate::reads::Source;
use crate::replicas::{OverlayContent, Replica, ReplicaMut};
use bytes::Bytes;
use types::{BLOCK, BLOCKS_PER_UNIT, ChunkId};

/// A job takes no further unit once it writes this many blocks, or needs this many disk operations.
const BLOCKS_MAX: u32 = 64;
const OPERATIONS_MAX: usize = 32;
/// A job of several units counts as one concurrent merge for each so many of its operations.
const OPERATIONS_PER_MERGE: usize = 4;

/// Where a merge writes a unit. New extents are given as (location, blocks).
#[derive(Clone, Copy)]
pub(super) enum Destination {
    InPlace,
    /// All blocks go to a new extent. With `is_relocation`, the reason is corruption at the old one.
    Move {
        extent: (u64, u32),
        is_relocation: bool,
    },
    /// The blocks that the unit gains go to a new extent, and the others stay.
    Scatter {
        extent: (u64, u32),
    },
}

pub(super) struct UnitMerge {
    pub chunk: ChunkId,
    pub unit: u32,
    pub destination: Destination,
    /// The unit as the merge leaves it.
    pub result: Unit,
    /// The mask of the blocks to write.
    pub written: u16,
    /// Blocks taken from the overlay, as (block within the unit, record number).
    pub taken: Vec<(u32, u64)>,
}

impl UnitMerge {
    pub fn place(&self) -> (ChunkId, u32) {
        (self.chunk, self.unit)
    }

    pub fn new_extent(&self) -> Option<(u64, u32)> {
        match self.destination {
            Destination::InPlace => None,
            Destination::Move { extent, .. } | Destination::Scatter { extent } => Some(extent),
        }
    }

    /// Returns false if the unit has been replaced or removed since `job` began.
    pub fn is_current(&self, job: u64, replica: &Replica) -> bool {
        match self.destination {
            // The location cannot have been reallocated while the checkpoint is running.
            Destination::InPlace => replica.unit(self.unit).is_some_and(|unit| unit.loc == self.result.loc),
            Destination::Move { .. } | Destination::Scatter { .. } => replica.is_moved_by(self.unit, job),
        }
    }

    /// Removes the overlay entries that the finished merge has made redundant.
    pub fn prune_overlay(&self, replica: &mut ReplicaMut) {
        let mask = replica.base_mask(self.unit);
        let redundant = replica.unit_overlay(self.unit).fold(0, |redundant, (b, entry)| {
            // Zeros need not hide a block that is no longer allocated.
            let hides_nothing = matches!(entry.content, OverlayContent::Zero) && mask >> b & 1 == 0;
            redundant | u16::from(hides_nothing || self.taken.contains(&(b, entry.record))) << b
        });
        blocks_in(redundant).for_each(|b| replica.remove_overlay(self.unit * BLOCKS_PER_UNIT + b));
    }
}

#[derive(Default)]
pub(super) struct Job {
    pub units: Vec<UnitMerge>,
    /// The blocks to write, unit by unit. They are kept for a second attempt until the first reads have finished.
    pub sources: Vec<Source>,
    /// Its share of the concurrent merges.
    pub weight: usize,
    pub writes_left: u32,
}

impl Job {
    pub fn blocks(&self) -> u32 {
        self.units.iter().map(|merge| merge.written.count_ones()).sum()
    }

    /// Estimates the reads and writes.
    fn operations(&self) -> usize {
        let extents = || self.units.iter().filter_map(UnitMerge::new_extent);
        let gaps = extents().zip(extents().skip(1)).filter(|((loc, len), (next, _))| loc + u64::from(*len) != *next);
        let in_place = self.blocks().saturating_sub(extents().map(|(_, len)| len).sum());
        self.sources.iter().filter(|source| source.is_on_disk()).count() + 1 + gaps.count() + in_place as usize
    }

    pub fn is_full(&self) -> bool {
        self.blocks() >= BLOCKS_MAX || self.operations() >= OPERATIONS_MAX
    }

    pub fn compute_weight(&mut self) {
        self.weight = if self.units.len() == 1 { 1 } else { self.operations().div_ceil(OPERATIONS_PER_MERGE) };
    }

    /// Distributes the content of the sources to writes, as (location, blocks, data). Adjacent blocks share a write.
    pub fn writes(&self, mut pieces: impl Iterator<Item = Bytes>) -> Vec<(u64, u32, Vec<Bytes>)> {
        let mut runs: Vec<(u64, u32, Vec<Bytes>)> = Vec::new();
        for loc in self.units.iter().flat_map(|merge| blocks_in(merge.written).filter_map(|b| merge.result.at(b))) {
            match runs.last_mut() {
                Some((first, count, _)) if *first + u64::from(*count) == loc => *count += 1,
                _ => runs.push((loc, 1, Vec::new())),
            }
        }
        let mut rest: Option<Bytes> = None;
        for (_, count, data) in &mut runs {
            let mut missing = (*count * BLOCK) as usize;
            while missing > 0 {
                let mut piece = rest.take().or_else(|| pieces.next()).expect("the pieces cover all blocks of the job");
                if piece.len() > missing {
                    rest = Some(piece.split_off(missing));
                }
                missing -= piece.len();
                data.push(piece);
            }
        }
        runs.sort_unstable_by_key(|(loc, ..)| *loc);
        runs.dedup_by(|(loc, count, data), (first, total, all)| {
            let is_adjacent = *first + u64::from(*total) == *loc;
            if is_adjacent {
                *total += *count;
                all.append(data);
            }
            is_adjacent
        });
        runs
    }
}
