//! The changes that turn replicated chunks into stripes and back, and that move shards.

use super::index::Chunks;
use super::record::{ChunkRecord, MapRow, get, map_prefix, mapped, tombstone_prefix};
use super::salvage::next_era;
use super::servers::is_known;
use super::stripes::{Origin, StripeRecord, stripe};
use crate::kv::Kv;
use crate::outcome::Outcome;
use crate::table::{self, COUNTER_END, system};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use types::{ChunkId, InodeId, Layout, LeaseEpoch, Member, Seq, View, ViewVer};
use wire::stripes::{Built, LastWrite, REPLICA_ID_STEP, shard_number};

/// What a file has at an index. A conversion fails unless that is still so.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Place {
    pub ino: InodeId,
    pub index: u32,
    pub chunk: Option<(ChunkId, ViewVer)>,
    pub stripe: Option<ChunkId>,
}

/// A stripe that replaces what is at a place.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct NewStripe {
    pub place: Place,
    pub stripe: ChunkId,
    pub shards: Vec<Member>,
    pub built: Built,
    pub write: LastWrite,
    pub epoch: LeaseEpoch,
    /// The last record of the chunk at the place.
    pub last: Seq,
    /// That chunk remembers operations of shared writers.
    pub has_ops: bool,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum EncodingChange {
    /// Takes a chunk id for a new stripe. The outcome is `Reserved`.
    ReserveStripe,
    /// Takes the replica ids for a stripe's moved shard, or for its decoded replicas. The outcome is `Reserved`.
    ReserveReplicaIds {
        stripe: ChunkId,
    },
    Encode(Box<NewStripe>),
    /// Replaces a stripe and the chunk over it with the stripe's origin.
    Decode {
        place: Place,
        members: Vec<Member>,
        ver: ViewVer,
    },
    /// Each takes the place of the shard with its number.
    MoveShards {
        stripe: ChunkId,
        shards: Vec<Member>,
    },
    /// Has the replicas or shards of an abandoned build deleted.
    Discard {
        chunk: ChunkId,
        members: Vec<Member>,
    },
    /// Skips the replica ids and view versions that a lost history may have used for a stripe and its origin.
    SkipReplicaIds {
        stripe: ChunkId,
    },
    /// Adds a chunk that a lost history has laid over the stripe at `index`.
    AdoptOverlay {
        ino: InodeId,
        index: u32,
        chunk: ChunkId,
        view: View,
    },
    /// Like `Decode`, for a stripe that is lost. The file is reported, and its snapshots are marked as damaged. Feature level 15.
    Salvage {
        place: Place,
        members: Vec<Member>,
        ver: ViewVer,
    },
}

impl EncodingChange {
    /// Returns the file that gets a replicated chunk.
    pub(crate) fn replicated_file(&self) -> Option<InodeId> {
        match *self {
            EncodingChange::Decode { place: Place { ino, .. }, .. }
            | EncodingChange::Salvage { place: Place { ino, .. }, .. }
            | EncodingChange::AdoptOverlay { ino, .. } => Some(ino),
            _ => None,
        }
    }
}

fn counter_after(ids: &[Member]) -> Option<u32> {
    ids.iter().map(|member| member.replica().0).max()?.checked_add(1)
}

impl Chunks {
    pub fn place<K: Kv>(&self, kv: &K, ino: InodeId, index: u32) -> Place {
        let chunk = mapped(kv, ino, index).and_then(|chunk| Some((chunk, get(kv, chunk)?.view.ver)));
        Place { ino, index, chunk, stripe: self.stripes.at(ino, index) }
    }

    /// Applies a change at log index `at`. Returns `None`, and changes nothing, if it does not fit the state. `layout` is that of
    /// [`EncodingChange::replicated_file`].
    pub fn change_encoding<K: Kv>(
        &mut self,
        kv: &mut K,
        change: &EncodingChange,
        layout: Option<Layout>,
        at: u64,
    ) -> Option<Outcome> {
        match *change {
            EncodingChange::ReserveStripe => {
                return take_chunk_id(kv).map(|chunk| Outcome::Reserved { chunk, base: 0 });
            }
            EncodingChange::ReserveReplicaIds { stripe: chunk } => {
                let record = stripe(kv, chunk)?;
                let base = record.next_replica_id.checked_next_multiple_of(REPLICA_ID_STEP)?;
                let next_replica_id = base.checked_add(REPLICA_ID_STEP)?;
                self.stripes.put(kv, chunk, &StripeRecord { next_replica_id, ..record });
                return Some(Outcome::Reserved { chunk, base });
            }
            EncodingChange::Encode(ref new) => {
                let NewStripe { place, stripe: id, has_ops, .. } = **new;
                let mut record = self.successor(kv, new)?;
                is_unused(kv, id).then_some(())?;
                if has_ops {
                    record.hides_ops_before = Some(take_chunk_id(kv)?);
                }
                self.clear_place(kv, place, at);
                self.stripes.put(kv, id, &record);
            }
            EncodingChange::Decode { place, ref members, ver } => self.decode(kv, place, &layout?, members, ver, at)?,
            EncodingChange::Salvage { place, ref members, ver } => {
                self.lost.contains(&place.stripe?).then_some(())?;
                self.decode(kv, place, &layout?, members, ver, at)?;
            }
            EncodingChange::MoveShards { stripe, ref shards } => self.move_shards(kv, stripe, shards, at)?,
            EncodingChange::SkipReplicaIds { stripe } => self.begin_era_of(kv, stripe)?,
            EncodingChange::AdoptOverlay { ino, index, chunk, ref view } => {
                self.stripes.at(ino, index)?;
                self.adopt_chunk(kv, (ino, index), &layout?, chunk, view)?;
            }
            EncodingChange::Discard { chunk, ref members } => {
                (chunk.0 < table::counter(kv, system::NEXT_CHUNK, 1)).then_some(())?;
                let record = get(kv, chunk);
                for member in members.iter().filter(|member| is_known(kv, member.cs)).collect::<Vec<_>>() {
                    let is_unused = record.as_ref().is_none_or(|record| {
                        member.replica().0 < record.next_replica_id
                            && record
                                .replicas()
                                .all(|other| other.cs != member.cs && other.replica() != member.replica())
                    });
                    if is_unused && self.stripes.shard_on(member.cs, chunk) != Some(member.replica()) {
                        self.add_tombstone(kv, chunk, *member, at);
                    }
                }
            }
        }
        Some(Outcome::Done)
    }

    /// Returns the record of a new stripe, which continues that of what it replaces.
    fn successor<K: Kv>(&self, kv: &K, new: &NewStripe) -> Option<StripeRecord> {
        let NewStripe { place, ref shards, ref built, write, epoch, last, .. } = *new;
        let Place { ino, index, .. } = place;
        (self.place(kv, ino, index) == place).then_some(())?;
        shards.iter().all(|shard| !shard.cs.is_some() || is_known(kv, shard.cs)).then_some(())?;
        let (origin, next_id, hides_ops_before) = match place.stripe {
            Some(old) => stripe(kv, old).map(|old| (old.origin, old.next_replica_id, old.hides_ops_before))?,
            None => {
                let (chunk, ver) = place.chunk?;
                (Origin { chunk, ver, last }, get(kv, chunk)?.next_replica_id, None)
            }
        };
        let (shards, built) = (shards.to_vec(), built.clone());
        let next_replica_id = next_id.max(counter_after(&shards)?);
        Some(StripeRecord { ino, index, shards, built, write, next_replica_id, origin, epoch, hides_ops_before })
            .filter(StripeRecord::is_valid)
    }

    fn clear_place<K: Kv>(&mut self, kv: &mut K, place: Place, at: u64) {
        place.chunk.into_iter().for_each(|(chunk, _)| self.free(kv, chunk, at));
        place.stripe.into_iter().for_each(|stripe| self.free_stripe(kv, stripe, at));
    }

    fn decode<K: Kv>(
        &mut self,
        kv: &mut K,
        place: Place,
        layout: &Layout,
        members: &[Member],
        ver: ViewVer,
        at: u64,
    ) -> Option<()> {
        let Place { ino, index, .. } = place;
        let old = stripe(kv, place.stripe?)?;
        (ver > old.origin.ver && self.place(kv, ino, index) == place).then_some(())?;
        let view = View { ver, members: members.to_vec(), joiner: None };
        let layout = crate::bases::protection(kv, ino).layout_of(old.origin.chunk, *layout);
        let record = chunk_record(kv, (ino, index), &layout, view, old.next_replica_id.max(counter_after(members)?))?;
        self.clear_place(kv, place, at);
        self.map(kv, old.origin.chunk, &record);
        Some(())
    }

    /// Adds a chunk of a lost history at an index where its file has none.
    pub fn adopt_chunk<K: Kv>(
        &mut self,
        kv: &mut K,
        (ino, index): (InodeId, u32),
        layout: &Layout,
        chunk: ChunkId,
        view: &View,
    ) -> Option<()> {
        (mapped(kv, ino, index).is_none() && is_unused(kv, chunk)).then_some(())?;
        let record = chunk_record(kv, (ino, index), layout, view.clone(), next_era(counter_after(&view.members)?))?;
        self.map(kv, chunk, &record);
        Some(())
    }

    /// Adds a chunk whose replicas exist already to its file.
    fn map<K: Kv>(&mut self, kv: &mut K, chunk: ChunkId, record: &ChunkRecord) {
        table::put(kv, &map_prefix(record.ino).u32(record.index), &MapRow { chunk });
        self.write(kv, chunk, None, record);
        record.replicas().for_each(|member| table::delete_prefix(kv, &tombstone_prefix(member.cs, chunk)));
    }

    fn move_shards<K: Kv>(&mut self, kv: &mut K, id: ChunkId, shards: &[Member], at: u64) -> Option<()> {
        let before = stripe(kv, id)?;
        let mut after = before.clone();
        for shard in shards {
            (!shard.cs.is_some() || is_known(kv, shard.cs)).then_some(())?;
            *after.shards.get_mut(shard_number(shard.replica()))? = *shard;
        }
        after.next_replica_id = after.next_replica_id.max(counter_after(shards)?);
        after.is_valid().then(|| self.stripes.put(kv, id, &after))?;
        for old in before.shards.iter().filter(|old| old.cs.is_some() && !after.shards.contains(old)) {
            self.add_tombstone(kv, id, *old, at);
        }
        shards.iter().for_each(|shard| table::delete_prefix(kv, &tombstone_prefix(shard.cs, id)));
        Some(())
    }

    /// Removes a stripe from its file, and adds tombstones for its shards at log index `at`.
    pub fn free_stripe<K: Kv>(&mut self, kv: &mut K, id: ChunkId, at: u64) {
        self.set_lost(kv, id, false);
        let Some(record) = self.stripes.remove(kv, id) else { return };
        if mapped(kv, record.ino, record.index).is_some() {
            super::by_server::decrement(&mut self.overlays, record.ino);
        }
        for shard in record.shards.into_iter().filter(|shard| shard.cs.is_some()) {
            self.add_tombstone(kv, id, shard, at);
        }
    }

    pub(super) fn begin_era_of<K: Kv>(&mut self, kv: &mut K, id: ChunkId) -> Option<()> {
        let mut record = stripe(kv, id)?;
        (record.next_replica_id, record.origin.ver.0) =
            (next_era(record.next_replica_id), next_era(record.origin.ver.0));
        self.stripes.put(kv, id, &record);
        Some(())
    }
}

fn is_unused<K: Kv>(kv: &K, id: ChunkId) -> bool {
    stripe(kv, id).is_none() && get(kv, id).is_none() && (1..table::counter(kv, system::NEXT_CHUNK, 1)).contains(&id.0)
}

/// Returns the record of a chunk whose replicas exist already, if its view is valid.
fn chunk_record<K: Kv>(
    kv: &K,
    (ino, index): (InodeId, u32),
    layout: &Layout,
    view: View,
    next_replica_id: u32,
) -> Option<ChunkRecord> {
    let members = &view.members;
    let servers = BTreeSet::from_iter(members.iter().map(|member| member.cs).filter(|cs| is_known(kv, *cs)));
    let ids = BTreeSet::from_iter(members.iter().map(|member| member.replica()).filter(|id| id.is_some()));
    (servers.len() == members.len() && ids.len() == members.len() && view.joiner.is_none()).then_some(())?;
    let record =
        ChunkRecord { ino, index, norm: layout.norm, min: 0, initial: 0, next_replica_id, minted: vec![], view };
    Some(ChunkRecord { min: record.effective_min(layout.min), ..record })
}

fn take_chunk_id<K: Kv>(kv: &mut K) -> Option<ChunkId> {
    let id = table::counter(kv, system::NEXT_CHUNK, 1);
    (id < COUNTER_END).then(|| table::set_counter(kv, system::NEXT_CHUNK, id + 1))?;
    Some(ChunkId(id))
}
