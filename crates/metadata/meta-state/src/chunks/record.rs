//! Rows that describe chunks: records, the chunk map, tombstones and data losses.

use crate::kv::Kv;
use crate::table::{self, CHUNK, KeyBuf, KeyReader, LOSS, MAP, Row, TOMBSTONE, prefix_end};
use serde::{Deserialize, Serialize};
use types::{ChunkId, CsId, InodeId, LeaseEpoch, Member, ReplicaId, Seq, View};

/// The stored record of a chunk.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ChunkRecord {
    /// The file that the chunk belongs to.
    pub ino: InodeId,
    /// Position in the file, in chunks.
    pub index: u32,
    /// Target number of replicas.
    pub norm: u8,
    /// Minimum number of members needed to acknowledge a write. This is normally the `min` of the file's layout. If
    /// that was raised above the member count, this value follows the member count up to it.
    pub min: u8,
    /// Number of replicas created with the chunk. They have the ids 1 to `initial`.
    pub initial: u32,
    /// The next replica id to allocate.
    pub next_replica_id: u32,
    /// Ids minted for replacements but not yet used, in ascending order. At most [`super::MINT_MAX`].
    pub minted: Vec<ReplicaId>,
    /// The current view.
    pub view: View,
}
impl Row for ChunkRecord {}

impl ChunkRecord {
    /// Returns true if the replica was created with the chunk, and so may be absent from its server until the first
    /// write.
    pub fn is_initial(&self, replica: ReplicaId) -> bool {
        replica.is_some() && replica.0 <= self.initial
    }
    /// Returns true if the chunk has fewer than `norm` members.
    pub fn is_degraded(&self) -> bool {
        self.view.members.len() < usize::from(self.norm)
    }
    /// Returns `min`, capped at the current number of members.
    pub(crate) fn effective_min(&self, min: u8) -> u8 {
        min.min(u8::try_from(self.view.members.len()).unwrap_or(u8::MAX))
    }
    /// Returns the number of members above `min`.
    pub fn spare(&self) -> usize {
        self.view.members.len().saturating_sub(self.min.into())
    }
    /// Returns the members and the joining replica.
    pub fn replicas(&self) -> impl Iterator<Item = Member> + '_ {
        self.view.members.iter().copied().chain(self.view.joiner)
    }
}

#[derive(Serialize, Deserialize)]
pub(super) struct MapRow {
    pub chunk: ChunkId,
}
impl Row for MapRow {}

#[derive(Serialize, Deserialize)]
pub(super) struct Tombstone {
    /// Log index at which the replica became obsolete.
    pub index: u64,
}
impl Row for Tombstone {}

#[derive(Clone, Copy, Serialize, Deserialize)]
struct LossRow {
    written: LeaseEpoch,
    last: Seq,
    time: i64,
}
impl Row for LossRow {}

/// A possible data loss: the point from which a chunk resumed after every member's host lost its memory.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Loss {
    /// The affected chunk.
    pub chunk: ChunkId,
    /// Epoch of the takeover that detected the loss. Writes under a higher epoch are not affected.
    pub epoch: LeaseEpoch,
    /// Epoch of the newest surviving record.
    pub written: LeaseEpoch,
    /// Sequence number of the newest surviving record.
    pub last: Seq,
    /// Time of detection, in nanoseconds since 1970.
    pub time: i64,
}

pub(super) fn chunk_key(chunk: ChunkId) -> KeyBuf {
    KeyBuf::table(CHUNK).u64(chunk.0)
}
pub(super) fn map_prefix(ino: InodeId) -> KeyBuf {
    KeyBuf::table(MAP).u64(ino.0)
}
pub(super) fn tombstone_prefix(cs: CsId, chunk: ChunkId) -> KeyBuf {
    KeyBuf::table(TOMBSTONE).u32(cs.0).u64(chunk.0)
}
fn loss_prefix(ino: InodeId) -> KeyBuf {
    KeyBuf::table(LOSS).u64(ino.0)
}

/// Returns the record of a chunk.
pub fn get<K: Kv>(kv: &K, chunk: ChunkId) -> Option<ChunkRecord> {
    table::get(kv, &chunk_key(chunk))
}

/// Returns true if this state may have allocated the replica. If not, the replica comes from a newer state.
pub fn may_have_allocated<K: Kv>(kv: &K, chunk: ChunkId, replica: ReplicaId) -> bool {
    chunk.0 < table::counter(kv, table::system::NEXT_CHUNK, 1)
        && get(kv, chunk).map_or_else(
            || !super::gaps::is_skipped(kv, chunk) || super::stripe(kv, chunk).is_some(),
            |c| replica.0 < c.next_replica_id,
        )
}

/// Returns all chunks with an id above `after`, in id order.
pub fn all_after<K: Kv>(kv: &K, after: ChunkId) -> impl Iterator<Item = ChunkId> {
    let from = chunk_key(ChunkId(after.0.saturating_add(1)));
    kv.range(&from, prefix_end(&[CHUNK]).as_deref()).filter_map(|(k, _)| KeyReader::new(&k).u64().map(ChunkId))
}

/// Returns the chunk at `index` in a file.
pub fn mapped<K: Kv>(kv: &K, ino: InodeId, index: u32) -> Option<ChunkId> {
    table::get::<MapRow, K>(kv, &map_prefix(ino).u32(index)).map(|r| r.chunk)
}

/// Returns `(index, chunk)` for a file's chunks from index `first` on, in order.
pub fn file_chunks<K: Kv>(kv: &K, ino: InodeId, first: u32) -> impl Iterator<Item = (u32, ChunkId)> {
    let prefix = map_prefix(ino);
    kv.range(&map_prefix(ino).u32(first), prefix_end(&prefix).as_deref()).filter_map(|(k, v)| {
        let mut r = KeyReader::new(&k);
        r.u64()?;
        Some((r.u32()?, table::decode::<MapRow>(&k, &v).ok()?.chunk))
    })
}

/// Returns the chunks of the files after inode `after`, in order of their files.
pub fn mapped_after<K: Kv>(kv: &K, after: InodeId) -> impl Iterator<Item = (InodeId, ChunkId)> {
    let from = map_prefix(InodeId(after.0.saturating_add(1)));
    kv.range(&from, prefix_end(&from[..1]).as_deref())
        .filter_map(|(k, v)| Some((InodeId(KeyReader::new(&k).u64()?), table::decode::<MapRow>(&k, &v).ok()?.chunk)))
}

/// Returns the index of a file's last chunk.
pub fn last_index<K: Kv>(kv: &K, ino: InodeId) -> Option<u32> {
    let (key, _) = kv.range(&map_prefix(ino), prefix_end(&map_prefix(ino)).as_deref()).next_back()?;
    let mut r = KeyReader::new(&key);
    r.u64()?;
    r.u32()
}

/// Maximum number of tombstones per chunk and server for which a former replica is kept as a resync base. One belongs
/// to the former member and the rest to failed joins.
const RESYNC_BASE_TRIES: usize = 4;

/// Returns the replicas that a server should delete, each with the log index at which it became obsolete.
///
/// A replica is left out if the server has a newer replica of the same chunk, which may use it as a resync base and
/// will overwrite it. It is also left out while the chunk is degraded (see [`has_resync_base`]), because the server may
/// return and need only a small resync.
pub fn tombstones<K: Kv>(kv: &K, cs: CsId) -> impl Iterator<Item = (ChunkId, ReplicaId, u64)> {
    tombstones_from(kv, cs, (ChunkId::NONE, ReplicaId::NONE))
        .filter_map(|(chunk, replica, index)| Some((chunk, replica, index?)))
}

/// Like [`tombstones`], but starts at `from` and includes the replicas that are kept, without a log index.
pub fn tombstones_from<K: Kv>(
    kv: &K,
    cs: CsId,
    from: (ChunkId, ReplicaId),
) -> impl Iterator<Item = (ChunkId, ReplicaId, Option<u64>)> {
    let end = prefix_end(&KeyBuf::table(TOMBSTONE).u32(cs.0));
    kv.range(&tombstone_prefix(cs, from.0).u32(from.1.0), end.as_deref()).filter_map(move |(k, v)| {
        let mut r = KeyReader::new(&k);
        r.u32()?;
        let (chunk, replica) = (ChunkId(r.u64()?), ReplicaId(r.u32()?));
        let index = table::decode::<Tombstone>(&k, &v).ok()?.index;
        let newer = get(kv, chunk).is_some_and(|c| c.replicas().any(|m| m.cs == cs));
        Some((chunk, replica, (!newer && !has_resync_base(kv, cs, chunk)).then_some(index)))
    })
}

/// Returns true if the server has a former replica from which a new one could resync. This holds only while the chunk
/// is degraded, and not after several failed joins, since the old replica may be what makes them fail.
pub fn has_resync_base<K: Kv>(kv: &K, cs: CsId, chunk: ChunkId) -> bool {
    let left = table::scan::<Tombstone, K>(kv, &tombstone_prefix(cs, chunk)).take(RESYNC_BASE_TRIES + 1).count();
    (1..=RESYNC_BASE_TRIES).contains(&left) && get(kv, chunk).is_some_and(|c| c.is_degraded())
}

/// Removes a tombstone. Returns false if it did not exist.
pub fn remove_tombstone<K: Kv>(kv: &mut K, cs: CsId, chunk: ChunkId, replica: ReplicaId) -> bool {
    kv.delete(&tombstone_prefix(cs, chunk).u32(replica.0))
}

/// Records a loss. Returns false if the chunk does not exist.
pub fn record_loss<K: Kv>(kv: &mut K, loss: Loss) -> bool {
    let Some(c) = get(kv, loss.chunk) else { return false };
    let key = loss_prefix(c.ino).u64(loss.chunk.0).u64(loss.epoch.0);
    table::put(kv, &key, &LossRow { written: loss.written, last: loss.last, time: loss.time });
    true
}

/// Returns the losses of a file, ordered by chunk and then by epoch.
pub fn losses<K: Kv>(kv: &K, ino: InodeId) -> impl Iterator<Item = Loss> {
    table::scan::<LossRow, K>(kv, &loss_prefix(ino)).filter_map(|(k, row)| {
        let mut r = KeyReader::new(&k);
        r.u64()?;
        let (chunk, epoch) = (ChunkId(r.u64()?), LeaseEpoch(r.u64()?));
        Some(Loss { chunk, epoch, written: row.written, last: row.last, time: row.time })
    })
}

pub(super) fn remove_losses<K: Kv>(kv: &mut K, ino: InodeId, chunk: ChunkId) {
    table::delete_prefix(kv, &loss_prefix(ino).u64(chunk.0));
}

/// Validates every loss row when the state is opened.
pub(super) fn open_losses<K: Kv>(kv: &K) -> Result<(), table::RowError> {
    table::read_all::<LossRow, K>(kv, LOSS, |mut k, _| {
        k.u64()?;
        k.u64()?;
        k.u64()?;
        k.end(())
    })
}
