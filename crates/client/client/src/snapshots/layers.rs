//! What is known about each snapshot: its size and base, where its chunks are, and which blocks of them are its own.

use super::requests::Answer;
use crate::bitmap::Bitmap;
use std::collections::BTreeMap;
use types::{ChunkId, Member, Nanos};
use wire::file_snapshots::{Base, MAP_INDEXES, MappedChunk, SnapshotId, SnapshotMap};

/// A snapshot that has not been read for this long is forgotten.
const IDLE_TIME: Nanos = Nanos::from_secs(300);
/// A map that shows a lost chunk is requested again after this long, because the chunk may have been found.
const LOST_TIME: Nanos = Nanos::from_secs(1);
/// Beyond this many bytes, all bitmaps are forgotten.
const BITMAP_BYTES_MAX: usize = 128 << 20;

/// What a part has to wait for.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Missing {
    /// The chunk map from this index on.
    Map(SnapshotId, u32),
    /// The bitmap of the chunk at this index.
    Bitmap(SnapshotId, u32),
}

#[derive(Debug)]
pub(super) struct Chunk {
    pub id: ChunkId,
    /// They may be outdated, but a former member still has the snapshot or says that it has not.
    pub members: Vec<Member>,
    pub is_lost: bool,
}

#[derive(Debug)]
pub(super) struct Layer {
    pub size: u64,
    pub chunk_log2: u8,
    pub base: Option<Base>,
    pub inline: Option<Vec<u8>>,
    chunks: BTreeMap<u32, Chunk>,
    /// The ranges of indexes that `chunks` covers, as start and end.
    mapped: BTreeMap<u32, u32>,
    bitmaps: BTreeMap<u32, Bitmap>,
    used_at: Nanos,
}

/// What a snapshot has at some index.
pub(super) enum Place<'a> {
    Unknown,
    Chunk(&'a Chunk),
    /// There is no chunk before this index.
    Hole {
        end: u32,
    },
}

impl Layer {
    pub fn place(&self, index: u32) -> Place<'_> {
        let Some((_, &end)) = self.mapped.range(..=index).next_back().filter(|(_, end)| index < **end) else {
            return Place::Unknown;
        };
        match self.chunks.range(index..end).next() {
            Some((at, chunk)) if *at == index => Place::Chunk(chunk),
            next => Place::Hole { end: next.map_or(end, |(at, _)| *at) },
        }
    }

    pub fn bitmap(&self, index: u32) -> Option<&Bitmap> {
        self.bitmaps.get(&index)
    }
}

/// Returns the index from which to request a map that covers `index`. Neighbours share one.
pub(super) fn page_of(index: u32) -> u32 {
    index - index % MAP_INDEXES as u32
}

#[derive(Debug, Default)]
pub(super) struct Layers {
    layers: BTreeMap<SnapshotId, Layer>,
    /// At least the memory of all bitmaps.
    bitmap_bytes: usize,
    /// When each map with a lost chunk was received.
    lost: BTreeMap<(SnapshotId, u32), Nanos>,
}

impl Layers {
    pub fn get(&self, snapshot: SnapshotId) -> Option<&Layer> {
        self.layers.get(&snapshot)
    }

    pub fn touch(&mut self, snapshot: SnapshotId, now: Nanos) {
        self.layers.entry(snapshot).and_modify(|layer| layer.used_at = now);
        for ((snapshot, first), _) in self.lost.extract_if(.., |_, received| now.since(*received) >= LOST_TIME) {
            self.layers.entry(snapshot).and_modify(|layer| _ = layer.mapped.remove(&first));
        }
    }

    pub fn chunk_mut(&mut self, snapshot: SnapshotId, index: u32) -> Option<&mut Chunk> {
        self.layers.get_mut(&snapshot)?.chunks.get_mut(&index)
    }

    pub fn install(&mut self, snapshot: SnapshotId, first: u32, map: SnapshotMap, now: Nanos) {
        let SnapshotMap { size, chunk_log2, base, inline, chunks, end } = map;
        let layer = self.layers.entry(snapshot).or_insert_with(|| {
            let (chunks, mapped, bitmaps) = Default::default();
            Layer { size, chunk_log2, base, inline, chunks, mapped, bitmaps, used_at: now }
        });
        layer.chunks.extract_if(first..end.max(first), |_, _| true).for_each(drop);
        for MappedChunk { index, chunk: id, members } in chunks {
            if members.is_empty() {
                self.lost.insert((snapshot, first), now);
            }
            layer.chunks.insert(index, Chunk { id, is_lost: members.is_empty(), members });
        }
        layer.mapped.insert(first, end);
    }

    pub fn set_bitmap(&mut self, snapshot: SnapshotId, index: u32, answer: &Answer) {
        let Answer::Data(stored) = answer else { return };
        if self.bitmap_bytes > BITMAP_BYTES_MAX {
            self.layers.values_mut().for_each(|layer| layer.bitmaps.clear());
            self.bitmap_bytes = 0;
        }
        let bitmap = Bitmap::new(stored);
        self.bitmap_bytes += bitmap.memory();
        self.layers.entry(snapshot).and_modify(|layer| _ = layer.bitmaps.insert(index, bitmap));
    }

    pub fn forget(&mut self, snapshot: SnapshotId) {
        self.layers.remove(&snapshot);
    }

    pub fn expire(&mut self, now: Nanos) {
        self.layers.retain(|_, layer| now.since(layer.used_at) < IDLE_TIME);
    }
}
