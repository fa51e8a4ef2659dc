//! The reference model: every version of each chunk, and which versions were acknowledged.

use replica::state::ReplicaState;
use std::collections::BTreeMap;
use std::rc::Rc;
use types::ChunkId;

/// Blocks per chunk in the model (8 units).
pub(super) const BLOCKS: u32 = 128;

/// The blocks of these stamps differ from each other in a few bytes.
pub(super) const SIMILAR_STAMPS: std::ops::Range<u64> = 4..4000;

/// Identifies a replica state. `stable` and `flushed` are excluded because they may lag.
pub(super) type StateKey = (u32, u64, u64);

#[derive(Clone, Debug)]
pub(super) struct Version {
    /// `None` if the replica does not exist.
    pub key: Option<StateKey>,
    pub unclean: bool,
    /// The stamp from which each block's content is derived; 0 means zeros.
    pub blocks: Rc<Vec<u64>>,
    /// The same for each snapshot that has not been deleted.
    pub snapshots: BTreeMap<u32, Rc<Vec<u64>>>,
}
impl Version {
    pub fn absent() -> Version {
        Version { key: None, unclean: false, blocks: Rc::new(vec![0; BLOCKS as usize]), snapshots: BTreeMap::new() }
    }
}

#[derive(Clone, Debug)]
pub(super) struct History {
    /// All versions, oldest first.
    pub versions: Vec<Version>,
    /// Index of the oldest version that may be recovered after a process kill.
    pub acknowledged: usize,
    /// Index of the oldest version that may be recovered after a power cut.
    pub durable: usize,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Model {
    pub chunks: BTreeMap<ChunkId, History>,
}
impl Model {
    pub fn history(&mut self, chunk: ChunkId) -> &mut History {
        self.chunks.entry(chunk).or_insert_with(|| History {
            versions: vec![Version::absent()],
            acknowledged: 0,
            durable: 0,
        })
    }
    pub fn newest(&mut self, chunk: ChunkId) -> Version {
        self.history(chunk).versions.last().expect("a history always starts with the absent version").clone()
    }
    /// Appends a version and returns its index.
    pub fn push(&mut self, chunk: ChunkId, v: Version) -> usize {
        let h = self.history(chunk);
        h.versions.push(v);
        h.versions.len() - 1
    }
}

pub(super) fn key_of(s: &ReplicaState) -> StateKey {
    (s.replica.0, s.last.0, s.promised.0)
}

/// Fills `out` with the block content for `stamp`.
pub(super) fn fill(stamp: u64, out: &mut [u8]) {
    if SIMILAR_STAMPS.contains(&stamp) {
        fill(1, out);
        return out[stamp as usize..][..8].copy_from_slice(&stamp.to_le_bytes());
    }
    for (i, w) in out.as_chunks_mut::<8>().0.iter_mut().enumerate() {
        let v = if stamp == 0 { 0 } else { stamp.wrapping_mul(0x9e37_79b9_7f4a_7c15).wrapping_add(i as u64) };
        w.copy_from_slice(&v.to_le_bytes());
    }
}
