//! Chunks without a usable replica, and views that are rebuilt from what the chunk servers really hold.

use super::index::Chunks;
use super::record::{ChunkRecord, all_after, get, tombstone_prefix};
use super::servers::is_known;
use crate::command::RebuiltView;
use crate::kv::Kv;
use crate::table::{self, KeyBuf, KeyReader, LOST_CHUNK, Row, RowError, prefix_end};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use types::{ChunkId, InodeId, Member, ReplicaId, View, ViewVer};

/// A restore moves each chunk's replica ids and view version to a later multiple of this. The lost metadata cannot have
/// used that many for one chunk.
pub(super) const ERA: u32 = 1 << 16;

#[derive(Serialize, Deserialize)]
struct Lost;
impl Row for Lost {}

pub(super) fn lost_key(ino: InodeId, chunk: ChunkId) -> KeyBuf {
    KeyBuf::table(LOST_CHUNK).u64(ino.0).u64(chunk.0)
}

/// Returns the start of the era that leaves room for a whole era after `n`.
pub(super) fn next_era(n: u32) -> u32 {
    (n / ERA).checked_add(2).and_then(|era| era.checked_mul(ERA)).unwrap_or(n)
}

impl ChunkRecord {
    /// Returns true if the replica id dates from before a restore. The lost metadata may have given it to a replica
    /// that is newer than the members.
    pub fn is_from_earlier_era(&self, replica: ReplicaId) -> bool {
        replica.0 / ERA < self.next_replica_id / ERA
    }
}

/// Returns the files after inode `after` that have a lost chunk, in order.
pub fn files_with_lost_chunks<K: Kv>(kv: &K, after: InodeId) -> impl Iterator<Item = InodeId> {
    std::iter::successors(Some(after), move |previous| {
        let from = KeyBuf::table(LOST_CHUNK).u64(previous.0.checked_add(1)?);
        let (key, _) = kv.range(&from, prefix_end(&[LOST_CHUNK]).as_deref()).next()?;
        KeyReader::new(&key).u64().map(InodeId)
    })
    .skip(1)
}

/// Validates the table of lost chunks and returns them.
pub(super) fn open_lost<K: Kv>(kv: &K) -> Result<BTreeSet<ChunkId>, RowError> {
    let mut lost = BTreeSet::new();
    table::read_all::<Lost, K>(kv, LOST_CHUNK, |mut k, _| {
        k.u64()?;
        lost.insert(ChunkId(k.u64()?));
        k.end(())
    })?;
    Ok(lost)
}

impl Chunks {
    /// Marks a chunk or a stripe as lost, or removes the mark. Returns the chunk's file if the mark changed.
    pub fn set_lost<K: Kv>(&mut self, kv: &mut K, chunk: ChunkId, is_lost: bool) -> Option<InodeId> {
        let ino = get(kv, chunk).map(|record| record.ino).or_else(|| Some(super::stripe(kv, chunk)?.ino))?;
        let has_changed = if is_lost { self.lost.insert(chunk) } else { self.lost.remove(&chunk) };
        match is_lost {
            true => table::put(kv, &lost_key(ino, chunk), &Lost),
            false => _ = kv.delete(&lost_key(ino, chunk)),
        }
        has_changed.then_some(ino)
    }

    /// Moves every chunk to a new era, and cancels its join and its unused replica ids.
    pub fn begin_era<K: Kv>(&mut self, kv: &mut K) {
        for (_, stripe) in Vec::from_iter(self.stripes.from((InodeId::NONE, 0))) {
            self.begin_era_of(kv, stripe);
        }
        for chunk in all_after(kv, ChunkId::NONE).collect::<Vec<_>>() {
            let Some(before) = get(kv, chunk) else { continue };
            let view = View { ver: ViewVer(next_era(before.view.ver.0)), joiner: None, ..before.view.clone() };
            let next_replica_id = next_era(before.next_replica_id);
            self.write(
                kv,
                chunk,
                Some(&before),
                &ChunkRecord { view, next_replica_id, minted: Vec::new(), ..before.clone() },
            );
        }
    }

    /// Replaces a chunk's view at log index `index`, and removes its lost mark. `min` comes from the file's layout.
    /// Returns false if the chunk does not exist or the view is invalid.
    pub fn rebuild_view<K: Kv>(&mut self, kv: &mut K, chunk: ChunkId, new: &RebuiltView, min: u8, index: u64) -> bool {
        let Some(before) = get(kv, chunk) else { return false };
        let servers: BTreeSet<_> = new.members.iter().map(|m| m.cs).filter(|cs| is_known(kv, *cs)).collect();
        let ids: BTreeSet<_> = new.members.iter().map(|m| m.replica()).filter(|replica| replica.is_some()).collect();
        let highest = new.members.iter().chain(&new.obsolete).map(|m| m.replica().0).max().unwrap_or(0);
        let ver = before.view.ver.max(new.highest_ver).0.checked_add(1);
        let (Some(ver), Some(next_id)) = (ver, highest.checked_add(1)) else { return false };
        if ids.is_empty() || servers.len() != new.members.len() || ids.len() != new.members.len() {
            return false;
        }
        let mut after = ChunkRecord {
            view: View { ver: ViewVer(ver), members: new.members.clone(), joiner: None },
            next_replica_id: if next_id > before.next_replica_id {
                next_era(next_id).max(next_id)
            } else {
                before.next_replica_id
            },
            minted: Vec::new(),
            ..before.clone()
        };
        after.min = after.effective_min(min);
        self.write(kv, chunk, Some(&before), &after);
        let is_outside = |m: &Member| !servers.contains(&m.cs) && !ids.contains(&m.replica());
        for m in before.replicas().chain(new.obsolete.iter().copied()).filter(is_outside) {
            self.add_tombstone(kv, chunk, m, index);
        }
        servers.iter().for_each(|cs| table::delete_prefix(kv, &tombstone_prefix(*cs, chunk)));
        self.set_lost(kv, chunk, false);
        true
    }
}
