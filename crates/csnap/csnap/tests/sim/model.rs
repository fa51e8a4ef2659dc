//! What each cell of each volume and snapshot may hold. Every write fills its cells with a new number, and 0 is zeros.

use crate::{CELL, CELLS};
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

pub type Values = BTreeSet<u32>;

#[derive(Clone, Debug, Default)]
pub struct Cell {
    /// The last acknowledged value, and those of later writes that were not acknowledged.
    pub allowed: Values,
    /// What a power failure could bring back.
    pub unflushed: Values,
    pub is_being_written: bool,
}

pub struct Model {
    pub volumes: [Vec<Cell>; 2],
    /// By uuid. The first read of a cell settles its value.
    pub snapshots: BTreeMap<u128, Vec<Values>>,
}

pub fn fill(value: u32, cells: u64) -> Bytes {
    value.to_le_bytes().repeat((cells * CELL / 4) as usize).into()
}

/// Returns `u32::MAX` for a cell that a power failure has torn.
pub fn values(data: &[u8]) -> Vec<u32> {
    let value = |cell: &[u8]| {
        let first = |at: usize| u32::from_le_bytes(*cell[at..].first_chunk().unwrap());
        if (0..cell.len()).step_by(512).all(|at| first(at) == first(0)) { first(0) } else { u32::MAX }
    };
    data.chunks(CELL as usize).map(value).collect()
}

impl Model {
    pub fn new() -> Model {
        let zeros = vec![Cell { allowed: [0].into(), ..Cell::default() }; CELLS as usize];
        Model { volumes: [zeros.clone(), zeros], snapshots: BTreeMap::new() }
    }

    pub fn cells(&mut self, volume: usize, cells: &Range<u64>) -> &mut [Cell] {
        &mut self.volumes[volume][cells.start as usize..cells.end as usize]
    }

    pub fn take_snapshot(&mut self, volume: usize, uuid: u128) {
        self.snapshots.insert(uuid, self.volumes[volume].iter().map(|cell| cell.allowed.clone()).collect());
    }

    pub fn check_snapshot(&mut self, uuid: u128, first: u64, found: &[u32]) {
        let cells = self.snapshots.get_mut(&uuid).expect("a snapshot that was never committed is readable");
        for (index, value) in (first as usize..).zip(found) {
            assert!(
                cells[index].contains(value),
                "cell {index} of snapshot {uuid} has {value}, not {:?}",
                cells[index]
            );
            cells[index] = [*value].into();
        }
    }

    pub fn lose_power(&mut self) {
        for cell in self.volumes.iter_mut().flatten().filter(|cell| !cell.unflushed.is_empty()) {
            cell.allowed.extend(std::mem::take(&mut cell.unflushed).into_iter().chain([u32::MAX]));
        }
    }
}
