//! The words of the map: a header, a table of replicas and a table of units. Each entry is a sequence lock.

use crate::memory::{AtomicU64, SharedWords, fence};
use host::disk::FileId;
use std::sync::atomic::Ordering::{Acquire, Relaxed, Release};
use types::{BLOCKS_PER_UNIT, ChunkId, LeaseEpoch, ReplicaId, Seq, ViewVer};

/// The low half of the first word has this value while the map may be used. Another layout needs another value.
const SERVING: u32 = u32::from_le_bytes(*b"PRM1");
const HEADER_WORDS: usize = 8;
const REPLICA_WORDS: usize = 8;
const UNIT_WORDS: usize = UNIT_KEY_WORDS + BLOCKS_PER_UNIT as usize + 1;
const UNIT_KEY_WORDS: usize = 3;
const UNITS_PER_REPLICA: usize = 16;
/// Each key has two possible entries, one for each of these. They are the fractions of the golden ratio and of √2, whose
/// multiples spread consecutive chunk ids evenly.
const MULTIPLIERS: [u64; 2] = [0x9e37_79b9_7f4a_7c15, 0x6a09_e667_f3bc_c909];

/// The state by which a server admits the reads of a clean and complete replica.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ReplicaInfo {
    pub replica: ReplicaId,
    pub ver: ViewVer,
    pub promised: LeaseEpoch,
    pub last: Seq,
    /// The replica has only the content of snapshots.
    pub is_pruned: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct ReplicaRecord {
    pub chunk: ChunkId,
    /// Numbers the publications from 1. A unit is valid only with the same number, so all can be withdrawn in one step.
    pub publication: u64,
    pub info: ReplicaInfo,
    /// This snapshot and all later ones show the current content.
    pub unchanged_since: Option<u32>,
}

impl ReplicaRecord {
    pub fn encode(&self) -> [u64; REPLICA_WORDS - 1] {
        let ReplicaInfo { replica, ver, promised, last, is_pruned } = self.info;
        let (ids, since) = (pack(replica.0, ver.0), self.unchanged_since.unwrap_or(0));
        [self.chunk.0, self.publication, ids, promised.0, last.0, is_pruned.into(), since.into()]
    }

    fn decode([chunk, publication, ids, promised, last, is_pruned, since]: [u64; REPLICA_WORDS - 1]) -> ReplicaRecord {
        let (replica, ver) = (ReplicaId(unpack(ids).0), ViewVer(unpack(ids).1));
        let info =
            ReplicaInfo { replica, ver, promised: LeaseEpoch(promised), last: Seq(last), is_pruned: is_pruned != 0 };
        ReplicaRecord {
            chunk: ChunkId(chunk),
            publication,
            info,
            unchanged_since: (since != 0).then_some(since as u32),
        }
    }
}

/// Where the content of a block is.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Block {
    /// Only the server can read it.
    Unknown,
    Zeros,
    /// `at` counts the blocks of the file. It is never 0, where a file has its header.
    Stored {
        at: u32,
        crc: u32,
    },
}

impl Block {
    pub(crate) fn encode(self) -> u64 {
        match self {
            Block::Unknown => 0,
            Block::Zeros => pack(0, 1),
            Block::Stored { at, crc } => {
                assert_ne!(at, 0, "the first block of a file holds no data");
                pack(at, crc)
            }
        }
    }

    fn decode(word: u64) -> Block {
        match unpack(word) {
            (0, 0) => Block::Unknown,
            (0, _) => Block::Zeros,
            (at, crc) => Block::Stored { at, crc },
        }
    }
}

/// The blocks of one unit.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct UnitInfo {
    pub file: FileId,
    pub blocks: [Block; BLOCKS_PER_UNIT as usize],
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct UnitKey {
    pub chunk: ChunkId,
    pub publication: u64,
    pub unit: u32,
}

impl UnitKey {
    pub fn new(replica: &ReplicaRecord, unit: u32) -> UnitKey {
        UnitKey { chunk: replica.chunk, publication: replica.publication, unit }
    }

    pub fn encode_with(self, info: &UnitInfo) -> [u64; UNIT_WORDS - 1] {
        let key = [self.chunk.0, self.publication, pack(self.unit, info.file.0)];
        std::array::from_fn(|n| key.get(n).copied().unwrap_or_else(|| info.blocks[n - UNIT_KEY_WORDS].encode()))
    }
}

fn pack(low: u32, high: u32) -> u64 {
    u64::from(high) << 32 | u64::from(low)
}

fn unpack(word: u64) -> (u32, u32) {
    (word as u32, (word >> 32) as u32)
}

/// A generation, which is odd during a change, and the fields that follow it.
#[derive(Clone, Copy)]
pub(crate) struct Entry<'a> {
    words: &'a [AtomicU64],
    /// The index of the generation in `words`.
    pub at: usize,
}

impl Entry<'_> {
    /// Begins a read, unless the entry is being changed. What is loaded counts only if [`Self::has_generation`] then holds.
    pub fn generation(self) -> Option<u64> {
        let generation = self.words[self.at].load(Relaxed);
        fence(Acquire);
        generation.is_multiple_of(2).then_some(generation)
    }

    pub fn has_generation(self, generation: u64) -> bool {
        fence(Acquire);
        self.words[self.at].load(Relaxed) == generation
    }

    fn load<const N: usize>(self, first: usize) -> [u64; N] {
        let fields = &self.words[self.at + 1 + first..][..N];
        std::array::from_fn(|n| fields[n].load(Relaxed))
    }

    /// Keeps the generation if the fields already have these values, so that reads in flight stay valid.
    pub fn store(self, first: usize, values: &[u64]) {
        let (generation, fields) = (&self.words[self.at], self.words[self.at + 1 + first..].iter().zip(values));
        if fields.clone().any(|(field, value)| field.load(Relaxed) != *value) {
            let before = generation.load(Relaxed);
            generation.store(before + 1, Relaxed);
            fence(Release);
            fields.for_each(|(field, value)| field.store(*value, Relaxed));
            generation.store(before + 2, Release);
        }
    }

    /// The first field of both kinds of entry. It is [`ChunkId::NONE`] in a free one.
    pub fn chunk(self) -> ChunkId {
        ChunkId(self.load::<1>(0)[0])
    }

    pub fn clear(self) {
        self.store(0, &[ChunkId::NONE.0]);
    }

    pub fn unit_key(self) -> (UnitKey, FileId) {
        let [chunk, publication, ids] = self.load(0);
        (UnitKey { chunk: ChunkId(chunk), publication, unit: unpack(ids).0 }, FileId(unpack(ids).1))
    }

    /// `block` is a block of the chunk that lies in this unit.
    pub fn block(self, block: u32) -> Block {
        Block::decode(self.load::<1>(UNIT_KEY_WORDS + (block % BLOCKS_PER_UNIT) as usize)[0])
    }

    pub fn clear_block(self, block: u32) {
        self.store(UNIT_KEY_WORDS + (block % BLOCKS_PER_UNIT) as usize, &[Block::Unknown.encode()]);
    }
}

pub(crate) struct Tables {
    pub memory: SharedWords,
    /// The number of entries for replicas.
    replicas: usize,
}

impl Tables {
    /// Returns `None` if the memory is too small for one replica.
    pub fn new(memory: SharedWords) -> Option<Tables> {
        let words = (*memory).as_ref().len().checked_sub(HEADER_WORDS)?;
        let replicas = words / (REPLICA_WORDS + UNITS_PER_REPLICA * UNIT_WORDS);
        (replicas > 0).then_some(Tables { memory, replicas })
    }

    fn words(&self) -> &[AtomicU64] {
        (*self.memory).as_ref()
    }

    /// Returns `None` unless the map may be used.
    pub fn queue_depth(&self) -> Option<u32> {
        let (magic, depth) = unpack(self.words()[0].load(Relaxed));
        (magic == SERVING).then_some(depth)
    }

    pub fn set_queue_depth(&self, depth: Option<u32>) {
        // A needless store would take the cache line away from the clients.
        if self.queue_depth() != depth {
            self.words()[0].store(depth.map_or(0, |depth| pack(SERVING, depth)), Release);
        }
    }

    pub fn entry(&self, at: usize) -> Entry<'_> {
        Entry { words: self.words(), at }
    }

    pub fn replica_entries(&self, chunk: ChunkId) -> [Entry<'_>; 2] {
        let words = self.words();
        hashes(chunk, self.replicas).map(|n| Entry { words, at: HEADER_WORDS + n * REPLICA_WORDS })
    }

    /// The units of a chunk are adjacent, so that the map takes memory only in proportion to the data that is read.
    pub fn unit_entries(&self, UnitKey { chunk, unit, .. }: UnitKey) -> [Entry<'_>; 2] {
        let (first, count) = (HEADER_WORDS + self.replicas * REPLICA_WORDS, self.replicas * UNITS_PER_REPLICA);
        let words = self.words();
        hashes(chunk, count).map(|n| Entry { words, at: first + (n + unit as usize) % count * UNIT_WORDS })
    }

    pub fn find_replica(&self, chunk: ChunkId) -> Option<(Entry<'_>, ReplicaRecord)> {
        let entry = self.replica_entries(chunk).into_iter().find(|entry| chunk.is_some() && entry.chunk() == chunk)?;
        let (generation, record) = (entry.generation()?, ReplicaRecord::decode(entry.load(0)));
        (record.chunk == chunk && entry.has_generation(generation)).then_some((entry, record))
    }

    /// Returns the entry of a unit, the generation at which it was found, and its file.
    pub fn find_unit(&self, key: UnitKey) -> Option<(Entry<'_>, u64, FileId)> {
        self.unit_entries(key).into_iter().find_map(|entry| {
            let (generation, (found, file)) = (entry.generation()?, entry.unit_key());
            (found == key).then_some((entry, generation, file))
        })
    }
}

fn hashes(chunk: ChunkId, count: usize) -> [usize; 2] {
    MULTIPLIERS.map(|multiplier| ((u128::from(chunk.0.wrapping_mul(multiplier)) * count as u128) >> 64) as usize)
}
