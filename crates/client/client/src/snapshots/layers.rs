//! What is known about each snapshot: its size and base, where its chunks and stripes are, and which blocks of them are its own.

use super::requests::Answer;
use crate::bitmap::Bitmap;
use crate::chunks::CurrentStripe;
use std::collections::BTreeMap;
use types::{ChunkId, Member, Nanos};
use wire::file_snapshots::{Base, MAP_INDEXES, MappedChunk, SnapshotId, SnapshotMap};
use wire::stripes::{Geometry, StripeLocation};

/// A snapshot that has not been read for this long is forgotten.
const IDLE_TIME: Nanos = Nanos::from_secs(300);
/// A map that shows a lost chunk is requested again after this long, because the chunk may have been found.
const LOST_TIME: Nanos = Nanos::from_secs(1);
/// Beyond this many bytes, all bitmaps are forgotten.
const BITMAP_BYTES_MAX: usize = 128 << 20;

/// Beyond this many snapshots, the half that was read least recently is forgotten. Each file below `.snapshots` counts.
const LAYERS_MAX: usize = 8192;

/// What a part has to wait for.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Missing {
    /// The chunk map from this index on.
    Map(SnapshotId, u32),
    Bitmap(BitmapId),
    /// The snapshots of a file, for the job with this id.
    Listing(types::InodeId, u64),
}

/// The bitmap that the snapshot `as_of` has in a chunk or stripe of a layer.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) struct BitmapId {
    pub layer: SnapshotId,
    pub index: u32,
    pub holder: ChunkId,
    pub as_of: u32,
}

/// A replicated chunk or a stripe.
#[derive(Debug)]
pub(super) struct Chunk {
    pub id: ChunkId,
    /// They may be outdated, but a former member still has the snapshot or says that it has not.
    pub members: Vec<Member>,
    pub is_lost: bool,
    /// Set for a stripe, whose members are its shards in order.
    pub geometry: Option<Geometry>,
}

impl Chunk {
    fn of_stripe(StripeLocation { stripe: id, geometry, servers, .. }: StripeLocation) -> Chunk {
        let members = Vec::from_iter(servers.into_iter().map(|cs| Member::new(cs, Default::default())));
        Chunk { id, is_lost: members.is_empty(), members, geometry: Some(geometry) }
    }
}

#[derive(Debug)]
pub(super) struct Layer {
    pub size: u64,
    pub chunk_log2: u8,
    pub base: Option<Base>,
    pub inline: Option<Vec<u8>>,
    chunks: BTreeMap<u32, Chunk>,
    stripes: BTreeMap<u32, Chunk>,
    /// The ranges of indexes that these two cover, as start and end.
    mapped: BTreeMap<u32, u32>,
    bitmaps: BTreeMap<(ChunkId, u32), Bitmap>,
    used_at: Nanos,
}

/// What a snapshot has at some index.
pub(super) enum Place<'a> {
    Unknown,
    /// At least one of the two. The chunk lies over the stripe.
    Stored {
        chunk: Option<&'a Chunk>,
        stripe: Option<&'a Chunk>,
    },
    /// There is no chunk before this index.
    Hole {
        end: u32,
    },
}

impl Layer {
    fn new(size: u64, chunk_log2: u8, base: Option<Base>, inline: Option<Vec<u8>>, now: Nanos) -> Layer {
        let (chunks, stripes, mapped, bitmaps) = Default::default();
        Layer { size, chunk_log2, base, inline, chunks, stripes, mapped, bitmaps, used_at: now }
    }

    pub fn place(&self, index: u32) -> Place<'_> {
        let (chunk, stripe) = (self.chunks.get(&index), self.stripes.get(&index));
        match self.mapped.range(..=index).next_back().filter(|(_, end)| index < **end) {
            _ if chunk.is_some() || stripe.is_some() => Place::Stored { chunk, stripe },
            Some((_, &end)) => {
                let next = |all: &BTreeMap<u32, Chunk>| all.range(index..end).next().map_or(end, |(at, _)| *at);
                Place::Hole { end: next(&self.chunks).min(next(&self.stripes)) }
            }
            None => Place::Unknown,
        }
    }

    /// Whether a chunk, a stripe or inline data is known to cover this offset.
    pub fn is_stored(&self, offset: u64) -> bool {
        let place = u32::try_from(offset >> self.chunk_log2).map(|index| self.place(index));
        offset == 0 && self.inline.is_some() || matches!(place, Ok(Place::Stored { .. }))
    }

    pub fn bitmap(&self, id: BitmapId) -> Option<&Bitmap> {
        self.bitmaps.get(&(id.holder, id.as_of))
    }

    /// Forgets the map from `first` up to `end`.
    fn unmap(&mut self, first: u32, end: u32) {
        for all in [&mut self.chunks, &mut self.stripes] {
            all.extract_if(first..end.max(first), |_, _| true).for_each(drop);
        }
    }
}

/// Returns the index from which to request a map that covers `index`. Neighbours share one.
pub(super) fn page_of(index: u32) -> u32 {
    index - index % MAP_INDEXES as u32
}

#[derive(Debug, Default)]
pub(super) struct Layers {
    layers: BTreeMap<SnapshotId, Layer>,
    /// The number of layers at which some are evicted again.
    evict_at: usize,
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
            let Some(layer) = self.layers.get_mut(&snapshot) else { continue };
            match layer.mapped.remove(&first) {
                Some(end) => layer.unmap(first, end),
                None => layer.stripes.retain(|_, stripe| !stripe.is_lost),
            }
        }
    }

    /// Returns the chunk or the stripe with this id.
    pub fn holder_mut(&mut self, snapshot: SnapshotId, index: u32, id: ChunkId) -> Option<&mut Chunk> {
        let layer = self.layers.get_mut(&snapshot)?;
        layer.chunks.get_mut(&index).into_iter().chain(layer.stripes.get_mut(&index)).find(|holder| holder.id == id)
    }

    pub fn set_current_stripe(
        &mut self,
        snapshot: SnapshotId,
        CurrentStripe { location, chunk_log2, base }: CurrentStripe,
        now: Nanos,
    ) {
        self.touch(snapshot, now);
        let layer = self.layers.entry(snapshot).or_insert_with(|| Layer::new(u64::MAX, chunk_log2, base, None, now));
        (layer.chunk_log2, layer.base) = (chunk_log2, base);
        if layer.stripes.get(&location.index).is_none_or(|known| known.id != location.stripe) {
            layer.stripes.insert(location.index, Chunk::of_stripe(location));
        }
    }

    pub fn install(
        &mut self,
        snapshot: SnapshotId,
        first: u32,
        map: SnapshotMap,
        stripes: Vec<StripeLocation>,
        now: Nanos,
    ) {
        self.evict_if_full();
        let SnapshotMap { size, chunk_log2, base, inline, chunks, end } = map;
        if chunks.iter().any(|chunk| chunk.members.is_empty()) || stripes.iter().any(|stripe| stripe.servers.is_empty())
        {
            self.lost.insert((snapshot, first), now);
        }
        let layer = self.layers.entry(snapshot).or_insert_with(|| Layer::new(size, chunk_log2, base, inline, now));
        let mut stripes =
            BTreeMap::from_iter(stripes.into_iter().map(|stripe| (stripe.index, Chunk::of_stripe(stripe))));
        if snapshot.id == SnapshotId::STRIPES {
            // The map may be older or newer than the lease, so it only says where the shards are.
            stripes.retain(|index, stripe| layer.stripes.get(index).is_some_and(|known| known.id == stripe.id));
        } else {
            layer.mapped.insert(first, end);
        }
        layer.unmap(first, end);
        layer.stripes.extend(stripes);
        for MappedChunk { index, chunk: id, members } in chunks {
            layer.chunks.insert(index, Chunk { id, is_lost: members.is_empty(), members, geometry: None });
        }
    }

    /// A read that still needs an evicted layer fetches its map again. That is not possible for the stripes of a lease.
    fn evict_if_full(&mut self) {
        if self.layers.len() >= self.evict_at.max(LAYERS_MAX) {
            let evictable = self.layers.iter().filter(|(snapshot, _)| snapshot.id < SnapshotId::STRIPES);
            let mut by_age = Vec::from_iter(evictable.map(|(snapshot, layer)| (layer.used_at, *snapshot)));
            by_age.sort_unstable();
            by_age.iter().rev().skip(LAYERS_MAX / 2).for_each(|(_, snapshot)| _ = self.layers.remove(snapshot));
            self.evict_at = self.layers.len() + LAYERS_MAX / 2;
        }
    }

    pub fn set_bitmap(&mut self, id: BitmapId, answer: &Answer) {
        let Answer::Data(stored) = answer else { return };
        if self.bitmap_bytes > BITMAP_BYTES_MAX {
            self.layers.values_mut().for_each(|layer| layer.bitmaps.clear());
            self.bitmap_bytes = 0;
        }
        let bitmap = Bitmap::new(stored);
        self.bitmap_bytes += bitmap.memory();
        self.layers.entry(id.layer).and_modify(|layer| _ = layer.bitmaps.insert((id.holder, id.as_of), bitmap));
    }

    pub fn forget(&mut self, snapshot: SnapshotId) {
        self.layers.remove(&snapshot);
    }

    pub fn expire(&mut self, now: Nanos) {
        self.layers.retain(|_, layer| now.since(layer.used_at) < IDLE_TIME);
    }
}
