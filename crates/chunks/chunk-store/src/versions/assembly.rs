//! Collects the blocks of one request for versions from their places.

use crate::error::StoreError;
use crate::formats::unit::ZERO_CRC;
use crate::formats::versions::Place;
use crate::request::Done;
use host::buffer::AlignedBuf;
use std::ops::Range;
use types::BLOCK;

pub(super) struct Assembly {
    data: AlignedBuf,
    crcs: Vec<u32>,
    reads_left: usize,
    error: Option<StoreError>,
}

impl Assembly {
    /// Returns the blocks to read too, each range with its position in the result. A lost version reads as zeros that fail their
    /// checksum.
    pub fn new(places: &[Place]) -> (Assembly, Vec<(usize, Range<u32>)>) {
        let mut reads: Vec<(usize, Range<u32>)> = Vec::new();
        for (at, place) in places.iter().enumerate() {
            match (*place, reads.last_mut()) {
                (Place::Block(block), Some((first, run))) if (*first + run.len(), run.end) == (at, block) => {
                    run.end += 1
                }
                (Place::Block(block), _) => reads.push((at, block..block + 1)),
                (Place::Zeros | Place::Lost, _) => {}
            }
        }
        let crcs = places.iter().map(|place| if *place == Place::Lost { !ZERO_CRC } else { ZERO_CRC }).collect();
        let data = AlignedBuf::zeroed(places.len() * BLOCK as usize);
        (Assembly { data, crcs, reads_left: reads.len(), error: None }, reads)
    }

    pub fn on_read(&mut self, at: usize, done: Done) {
        self.reads_left -= 1;
        match done {
            Done::Read { data, crcs } => {
                self.data[at * BLOCK as usize..][..data.len()].copy_from_slice(&data);
                self.crcs[at..][..crcs.len()].copy_from_slice(&crcs);
            }
            Done::Failed(error) => self.error = Some(error),
            _ => unreachable!("a read returns data or fails"),
        }
    }

    pub fn is_complete(&self) -> bool {
        self.reads_left == 0
    }

    pub fn finish(self) -> Done {
        self.error.map_or_else(|| Done::Read { data: self.data.freeze(), crcs: self.crcs }, Done::Failed)
    }
}
