//! Readers and writers that keep using a file at their own pace. A request that waits does not stop those for other chunks.

use crate::actor::{AppOp, SlotId};
use crate::cluster::{CHUNK_BLOCKS, Cluster};
use crate::rng::Rng;
use crate::scenario::Driver;
use crate::world::MS;
use std::collections::BTreeMap;

/// The chunks of each file, and the blocks at the start of each chunk that have data.
pub const CHUNKS: u32 = 5;
pub const BLOCKS: u32 = 24;

pub struct User {
    pub client: SlotId,
    pub file: u32,
    /// It writes the chunks below this index, and reads all.
    written_chunks: u32,
    write_percent: u32,
    interval: u64,
    due: u64,
    /// The last operation on each chunk, by its index in the history.
    last: BTreeMap<u32, usize>,
}

impl std::fmt::Display for User {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let User { client, file, written_chunks, write_percent, interval, .. } = self;
        let (slot, ms) = (client.0, interval / MS);
        write!(
            f,
            "slot {slot} uses file {file} every {ms} ms, with {write_percent} % writes to {written_chunks} chunks"
        )
    }
}

impl User {
    pub fn draw(rng: &mut Rng, client: SlotId, file: u32, may_write: bool) -> User {
        User {
            client,
            file,
            written_chunks: if rng.percent(50) { CHUNKS } else { 1 },
            write_percent: if may_write { [0, 30, 100][rng.below(3) as usize] } else { 0 },
            interval: [150, 400, 1000][rng.below(3) as usize] * MS,
            due: 0,
            last: BTreeMap::new(),
        }
    }

    /// Starts an operation if one is due.
    pub fn run(&mut self, driver: &mut Driver<Cluster>, rng: &mut Rng) {
        if driver.world.now() < self.due {
            return;
        }
        self.due = driver.world.now() + self.interval;
        let is_write = rng.percent(self.write_percent);
        let index = rng.below(if is_write { self.written_chunks } else { CHUNKS }.into()) as u32;
        if self.last.get(&index).is_some_and(|op| driver.result(*op).is_none()) {
            return;
        }
        let (file, block) = (self.file, index * CHUNK_BLOCKS + rng.below(BLOCKS.into()) as u32);
        let op = match is_write {
            true => AppOp::Write { file, block, values: vec![driver.value()], buffered: false },
            false => AppOp::Read { file, block, count: 1 },
        };
        self.last.extend(driver.begin(self.client, op).ok().map(|op| (index, op)));
    }
}
