//! The records of erasure-coded chunks, and their indexes. See `docs/internals/protocols/erasure-coding.md`.

use crate::kv::Kv;
use crate::table::{self, KeyBuf, Row, RowError, STRIPE};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::ops::{AddAssign, SubAssign};
use types::{ChunkId, CsId, InodeId, LeaseEpoch, Member, ReplicaId, Scheme, Seq, ViewVer};
use wire::stripes::{Built, LastWrite, StripeLocation, shard_number};

/// The first replicated chunk that a file has had at an index. Decoding revives it, so that the snapshots which contain it and
/// the backups which know it find it again.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Origin {
    pub chunk: ChunkId,
    pub ver: ViewVer,
    pub last: Seq,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct StripeRecord {
    pub ino: InodeId,
    pub index: u32,
    /// In the order of their numbers. One that a restore has not found is on [`CsId::NONE`].
    pub shards: Vec<Member>,
    pub built: Built,
    pub write: LastWrite,
    /// The next replica id for its shards or its origin.
    pub next_replica_id: u32,
    pub origin: Origin,
    /// Above the epochs of all writes that it contains.
    pub epoch: LeaseEpoch,
    /// See [`StripeLocation::hides_ops_before`].
    pub hides_ops_before: Option<ChunkId>,
}
impl Row for StripeRecord {}

impl StripeRecord {
    pub fn scheme(&self) -> Scheme {
        self.built.geometry.scheme
    }

    pub fn servers(&self) -> impl Iterator<Item = CsId> {
        self.shards.iter().map(|shard| shard.cs)
    }

    pub fn location(&self, stripe: ChunkId) -> StripeLocation {
        let StripeRecord { index, hides_ops_before, .. } = *self;
        StripeLocation {
            index,
            stripe,
            geometry: self.built.geometry,
            servers: self.servers().collect(),
            hides_ops_before,
        }
    }

    pub(super) fn is_valid(&self) -> bool {
        let is_in_place = |(number, shard): (usize, &Member)| {
            shard_number(shard.replica()) == number
                && shard.replica().0 < self.next_replica_id
                && (!shard.cs.is_some() || self.servers().filter(|cs| *cs == shard.cs).count() == 1)
        };
        self.built.geometry.is_valid()
            && self.shards.len() == self.scheme().shards()
            && self.shards.iter().enumerate().all(is_in_place)
    }
}

/// Sums over stripes.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct StripeTotals {
    pub stripes: u64,
    pub content_blocks: u64,
    pub stored_blocks: u64,
}

impl StripeTotals {
    fn of(record: &StripeRecord) -> StripeTotals {
        let Built { content_blocks, stored_blocks, .. } = record.built;
        StripeTotals { stripes: 1, content_blocks: content_blocks.into(), stored_blocks: stored_blocks.into() }
    }
}

impl AddAssign for StripeTotals {
    fn add_assign(&mut self, other: StripeTotals) {
        self.stripes += other.stripes;
        self.content_blocks += other.content_blocks;
        self.stored_blocks += other.stored_blocks;
    }
}

impl SubAssign for StripeTotals {
    fn sub_assign(&mut self, other: StripeTotals) {
        self.stripes -= other.stripes;
        self.content_blocks -= other.content_blocks;
        self.stored_blocks -= other.stored_blocks;
    }
}

fn subtract<K: Ord>(totals: &mut BTreeMap<K, StripeTotals>, key: K, record: &StripeRecord) {
    if let Entry::Occupied(mut entry) = totals.entry(key) {
        *entry.get_mut() -= StripeTotals::of(record);
        if entry.get().stripes == 0 {
            entry.remove();
        }
    }
}

/// Indexes over the table of stripes.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Stripes {
    by_place: BTreeMap<(InodeId, u32), ChunkId>,
    by_server: BTreeMap<CsId, BTreeMap<ChunkId, ReplicaId>>,
    by_file: BTreeMap<InodeId, StripeTotals>,
    by_scheme: BTreeMap<Scheme, StripeTotals>,
}

fn key(stripe: ChunkId) -> KeyBuf {
    KeyBuf::table(STRIPE).u64(stripe.0)
}

pub fn stripe<K: Kv>(kv: &K, stripe: ChunkId) -> Option<StripeRecord> {
    table::get(kv, &key(stripe))
}

impl Stripes {
    /// Reads and validates every row.
    pub(super) fn open<K: Kv>(kv: &K) -> Result<Stripes, RowError> {
        let mut all = Stripes::default();
        table::read_all::<StripeRecord, K>(kv, STRIPE, |mut key, record| {
            let id = ChunkId(key.u64()?);
            (record.is_valid() && all.at(record.ino, record.index).is_none()).then(|| all.index(id, &record))?;
            key.end(())
        })?;
        Ok(all)
    }

    fn index(&mut self, id: ChunkId, record: &StripeRecord) {
        self.by_place.insert((record.ino, record.index), id);
        // Of several missing shards, the first stands for all.
        for shard in record.shards.iter().rev() {
            self.by_server.entry(shard.cs).or_default().insert(id, shard.replica());
        }
        *self.by_file.entry(record.ino).or_default() += StripeTotals::of(record);
        *self.by_scheme.entry(record.scheme()).or_default() += StripeTotals::of(record);
    }

    /// Adds a stripe, or replaces its record.
    pub(crate) fn put<K: Kv>(&mut self, kv: &mut K, id: ChunkId, record: &StripeRecord) {
        self.remove(kv, id);
        self.index(id, record);
        table::put(kv, &key(id), record);
    }

    pub(super) fn remove<K: Kv>(&mut self, kv: &mut K, id: ChunkId) -> Option<StripeRecord> {
        let record = stripe(kv, id)?;
        kv.delete(&key(id));
        self.by_place.remove(&(record.ino, record.index));
        for cs in record.servers() {
            if let Entry::Occupied(mut shards) = self.by_server.entry(cs) {
                shards.get_mut().remove(&id);
                if shards.get().is_empty() {
                    shards.remove();
                }
            }
        }
        subtract(&mut self.by_file, record.ino, &record);
        subtract(&mut self.by_scheme, record.scheme(), &record);
        Some(record)
    }

    pub fn is_empty(&self) -> bool {
        self.by_place.is_empty()
    }

    pub fn at(&self, ino: InodeId, index: u32) -> Option<ChunkId> {
        self.by_place.get(&(ino, index)).copied()
    }

    /// Returns a file's stripes from the index `first` on.
    pub fn in_file(&self, ino: InodeId, first: u32) -> impl DoubleEndedIterator<Item = (u32, ChunkId)> {
        self.by_place.range((ino, first)..=(ino, u32::MAX)).map(|((_, index), id)| (*index, *id))
    }

    /// Returns all stripes from this file and index on.
    pub fn from(&self, place: (InodeId, u32)) -> impl Iterator<Item = ((InodeId, u32), ChunkId)> {
        self.by_place.range(place..).map(|(place, id)| (*place, *id))
    }

    pub fn has_any_in(&self, ino: InodeId) -> bool {
        self.by_file.contains_key(&ino)
    }

    pub fn of_file(&self, ino: InodeId) -> StripeTotals {
        self.by_file.get(&ino).copied().unwrap_or_default()
    }

    pub fn schemes(&self) -> impl Iterator<Item = (Scheme, StripeTotals)> {
        self.by_scheme.iter().map(|(scheme, totals)| (*scheme, *totals))
    }

    pub fn totals(&self) -> StripeTotals {
        let mut sum = StripeTotals::default();
        self.by_scheme.values().for_each(|totals| sum += *totals);
        sum
    }

    /// Returns the servers that have shards, after [`CsId::NONE`] if some shard has no server.
    pub fn servers(&self) -> impl Iterator<Item = CsId> {
        self.by_server.keys().copied()
    }

    /// Returns a server's shards in the order of their stripes, starting at `from`.
    pub fn shards_on(&self, cs: CsId, from: ChunkId) -> impl Iterator<Item = (ChunkId, ReplicaId)> {
        self.by_server
            .get(&cs)
            .into_iter()
            .flat_map(move |shards| shards.range(from..))
            .map(|(id, shard)| (*id, *shard))
    }

    pub fn shard_on(&self, cs: CsId, stripe: ChunkId) -> Option<ReplicaId> {
        self.by_server.get(&cs)?.get(&stripe).copied()
    }

    pub fn count_on(&self, cs: CsId) -> u64 {
        self.by_server.get(&cs).map_or(0, |shards| shards.len() as u64)
    }

    pub(super) fn entries(&self) -> u64 {
        let shards: u64 = self.schemes().map(|(scheme, totals)| totals.stripes * scheme.shards() as u64).sum();
        shards + (self.by_place.len() + 2 * self.by_file.len()) as u64
    }
}
