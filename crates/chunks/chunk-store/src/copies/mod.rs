//! Keeps old content for snapshots without making the write wait for it. See
//! `docs/internals/decisions/0127-store-format-4.md`.
//!
//! A new block stays in the journal until it is merged, so the old one remains intact for a while. The write's record therefore
//! only names the old block as the source of a *copy*, and the location that the copy will have. The map refers to that location
//! at once, and reads of it go to the source until the copy has been written.
//!
//! Two rules keep a source intact for as long as a replay could need it:
//! * A checkpoint makes all copies durable, and records that in the superblock, before it merges anything.
//! * It commits only after the copies of the records that it covers are durable. Only a commit frees space.

mod copier;
mod plan;

pub(crate) use copier::Copier;
pub(crate) use plan::{Deferred, Placement, Sources};

use crate::formats::indirect::BlockCopy;
use crate::formats::record::BLOCKS_MAX;
use crate::reads::Reads;
use crate::rules::StoreRules;
use crate::space::FreeSpace;
use std::collections::{BTreeMap, VecDeque};
use types::{BLOCKS_PER_UNIT, ChunkId};

/// With this many copies to make, or this many complete units of them, writes read their old content themselves. That slows them
/// to the speed of the disk, and bounds how long a checkpoint waits.
const WAITING_MAX: usize = 1 << 15;
const COMPLETE_MAX: usize = 256;
/// The most units that keep space for further copies.
const OPEN_MAX: usize = 4096;

/// A block that has yet to be copied.
struct Waiting {
    record: u64,
    chunk: ChunkId,
    unit: u32,
    crc: u32,
}

/// A run of adjacent copies that is being read or written.
struct Job {
    blocks: Vec<Waiting>,
    /// How often a read has failed. The blocks are then read one by one.
    failures: u8,
    /// The units for which a source was corrupt or unreadable.
    suspects: Vec<(ChunkId, u32)>,
}

/// The unit that takes the next copies of a replica. It has `len` blocks, and the rest of its extent is allocated but unmapped.
#[derive(Clone, Copy)]
struct OpenUnit {
    unit: u32,
    loc: u64,
    len: u32,
}

impl OpenUnit {
    fn unused(self) -> u32 {
        BLOCKS_PER_UNIT - self.len
    }

    fn close(self, space: &mut FreeSpace) {
        space.release(self.loc + u64::from(self.len), self.unused());
    }
}

pub(crate) struct Copies {
    rules: StoreRules,
    /// Both are keyed by the location of the first copy.
    waiting: BTreeMap<u64, Waiting>,
    jobs: BTreeMap<u64, Job>,
    /// The number of blocks in jobs.
    running: usize,
    /// The jobs to read again later. `None` until the caller has shown that it has a timer.
    failed: Option<Vec<u64>>,
    /// The locations of complete units. They are copied at once, and others when a checkpoint needs them.
    complete: VecDeque<u64>,
    /// The locations that a checkpoint needs, unless they have been started. Their records are at most `wanted_through`.
    wanted: VecDeque<u64>,
    wanted_through: u64,
    wanted_left: usize,
    /// The newest record with a copy.
    last_record: u64,
    open: BTreeMap<ChunkId, OpenUnit>,
    /// The unused blocks of those units. The server asks for the store's usage in every turn, so they are not summed then.
    unused: u32,
    /// The units that were redirected since the last commit, each with its record.
    redirected: BTreeMap<(ChunkId, u32), u64>,
}

impl Copies {
    pub fn new(rules: StoreRules) -> Copies {
        let (waiting, jobs, complete, wanted, open, redirected, failed) = Default::default();
        let (running, wanted_through, wanted_left, last_record, unused) = Default::default();
        Copies {
            rules,
            waiting,
            jobs,
            running,
            failed,
            complete,
            wanted,
            wanted_through,
            wanted_left,
            last_record,
            open,
            unused,
            redirected,
        }
    }

    /// Queues the copies of a record.
    pub fn add(&mut self, record: u64, chunk: ChunkId, copies: &[BlockCopy], reads: &mut Reads) {
        for copy in copies {
            let (unit, b) = (copy.block / BLOCKS_PER_UNIT, copy.block % BLOCKS_PER_UNIT);
            reads.add_uncopied(copy.loc, copy.source);
            self.waiting.insert(copy.loc, Waiting { record, chunk, unit, crc: copy.crc });
            self.complete.extend((b == BLOCKS_PER_UNIT - 1).then(|| copy.loc - u64::from(b)));
            self.last_record = record;
        }
    }

    /// Keeps the rest of the last unit of an accepted record for the replica's next copies.
    pub fn keep_open(&mut self, chunk: ChunkId, copies: &[BlockCopy], space: &mut FreeSpace) {
        let (Some(first), Some(last)) = (copies.first(), copies.last()) else { return };
        if let Some(previous) = self.open.remove(&chunk) {
            self.unused -= previous.unused();
            if first.block.is_multiple_of(BLOCKS_PER_UNIT) {
                previous.close(space);
            }
        }
        let (unit, b) = (last.block / BLOCKS_PER_UNIT, last.block % BLOCKS_PER_UNIT);
        let open = OpenUnit { unit, loc: last.loc - u64::from(b), len: b + 1 };
        match open.len {
            BLOCKS_PER_UNIT => {}
            _ if self.open.len() < OPEN_MAX => {
                self.unused += open.unused();
                self.open.insert(chunk, open);
            }
            _ => open.close(space),
        }
    }

    /// Returns the unit that takes the next copies of a replica.
    pub fn open_unit(&self, chunk: ChunkId) -> Option<u32> {
        self.open.get(&chunk).map(|open| open.unit)
    }

    /// Returns the blocks that [`Self::close_units`] would free.
    pub fn unused_blocks(&self) -> u64 {
        self.unused.into()
    }

    /// Call it for each capture. A replay can extend only a unit that it has created, because others may not be in memory.
    pub fn close_units(&mut self, space: &mut FreeSpace) {
        std::mem::take(&mut self.open).into_values().for_each(|open| open.close(space));
        self.unused = 0;
    }

    /// Notes the units that a record has redirected. They are no sources until it is durable.
    pub fn on_redirected(&mut self, record: u64, chunk: ChunkId, redirects: &[(u32, u64)]) {
        let current = redirects.iter().filter(|(unit, _)| *unit < BLOCKS_MAX / BLOCKS_PER_UNIT);
        self.redirected.extend(current.map(|(unit, _)| ((chunk, *unit), record)));
    }

    pub fn on_commit(&mut self, covered: u64) {
        self.redirected.retain(|_, record| *record > covered);
    }

    /// Returns true if a record after this one has a copy.
    pub fn has_copies_after(&self, record: u64) -> bool {
        self.last_record > record
    }

    pub fn is_backlogged(&self) -> bool {
        self.waiting.len() >= WAITING_MAX || self.complete.len() >= COMPLETE_MAX
    }

    /// Makes all copies start that have been added so far.
    pub fn request_all(&mut self) {
        self.wanted = self.waiting.keys().copied().collect();
        (self.wanted_through, self.wanted_left) = (self.last_record, self.waiting.len() + self.running);
    }

    /// Returns how many of those have not been written yet.
    pub fn remaining(&self) -> usize {
        self.wanted_left
    }
}
