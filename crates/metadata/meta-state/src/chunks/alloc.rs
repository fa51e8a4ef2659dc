//! Allocation of chunks and replica ids.

use super::index::Chunks;
use super::overlays::new_overlay;
use super::record::{ChunkRecord, MapRow, get, map_prefix, mapped};
use super::servers::is_known;
use crate::kv::Kv;
use crate::outcome::AllocError;
use crate::table::{self, COUNTER_END, system};
use types::{ChunkId, CsId, InodeId, Layout, LayoutKind, Member, ReplicaId, View, ViewVer};

/// Maximum number of replica ids that one command mints, and of unused minted ids per chunk.
pub const MINT_MAX: u32 = 64;

/// Checks that a new chunk with this layout may be placed on these servers.
pub fn check_placement<K: Kv>(kv: &K, layout: &Layout, place: &[CsId]) -> Result<(), AllocError> {
    let have = u32::try_from(place.len()).unwrap_or(u32::MAX);
    if have > layout.norm.into() {
        return Err(AllocError::TooMany { have, norm: layout.norm });
    }
    if have < layout.min.into() {
        return Err(AllocError::TooFew { have, min: layout.min });
    }
    for (i, cs) in place.iter().enumerate() {
        if place[..i].contains(cs) {
            return Err(AllocError::DuplicateServer(*cs));
        }
        if !is_known(kv, *cs) {
            return Err(AllocError::UnknownServer(*cs));
        }
    }
    Ok(())
}

impl Chunks {
    /// Returns the requested chunks of a file, atomically creating those that do not exist. `size_max` is the maximum
    /// file size.
    pub fn allocate<K: Kv>(
        &mut self,
        kv: &mut K,
        ino: InodeId,
        layout: &Layout,
        size_max: u64,
        wanted: &[(u32, Vec<CsId>)],
    ) -> Result<Vec<(u32, ChunkId, View)>, AllocError> {
        if layout.kind != LayoutKind::Replicated {
            return Err(AllocError::NotReplicated);
        }
        let limit = size_max.checked_shr(layout.chunk_log2.into()).unwrap_or(0).min(u32::MAX.into());
        for (index, place) in wanted {
            if u64::from(*index) >= limit {
                return Err(AllocError::Index { index: *index, limit });
            }
            if mapped(kv, ino, *index).is_none() {
                check_placement(kv, layout, place)?;
            }
        }
        let mut next = table::counter(kv, system::NEXT_CHUNK, 1);
        if next.saturating_add(wanted.len() as u64) > COUNTER_END {
            return Err(AllocError::Exhausted);
        }
        let mut list = Vec::with_capacity(wanted.len());
        for (index, place) in wanted {
            if let Some(chunk) = mapped(kv, ino, *index)
                && let Some(c) = get(kv, chunk)
            {
                list.push((*index, chunk, c.view));
                continue;
            }
            let (chunk, ver) = match self.stripes.at(ino, *index) {
                Some(_) => new_overlay(table::feature_level(kv), *index, next),
                None => (ChunkId(next), ViewVer(1)),
            };
            next = chunk.0 + 1;
            let members: Vec<Member> =
                place.iter().zip(1..).map(|(cs, replica)| Member::new(*cs, ReplicaId(replica))).collect();
            let initial = members.len() as u32;
            let view = View { ver, members, joiner: None };
            let record = ChunkRecord {
                ino,
                index: *index,
                norm: layout.norm,
                min: layout.min,
                initial,
                next_replica_id: initial + 1,
                minted: Vec::new(),
                view: view.clone(),
            };
            table::put(kv, &map_prefix(ino).u32(*index), &MapRow { chunk });
            self.write(kv, chunk, None, &record);
            list.push((*index, chunk, view));
        }
        table::set_counter(kv, system::NEXT_CHUNK, next);
        Ok(list)
    }

    /// Mints new replica ids for a chunk. Returns `None` if the chunk does not exist or its ids are exhausted.
    pub fn mint_replica_ids<K: Kv>(&mut self, kv: &mut K, chunk: ChunkId, count: u32) -> Option<Vec<ReplicaId>> {
        let before = get(kv, chunk)?;
        let mut after = before.clone();
        let ids = (0..count).map(|_| mint(&mut after)).collect::<Option<Vec<_>>>()?;
        after.minted.extend(&ids);
        // Drop the oldest ids, which belong to abandoned replacements. A view change that still uses one is rejected,
        // and the leader mints a new id.
        let old = after.minted.len().saturating_sub(MINT_MAX as usize);
        after.minted.drain(..old);
        self.write(kv, chunk, Some(&before), &after);
        Some(ids)
    }
}

/// Takes the next replica id of a chunk. Returns `None` if the ids are exhausted.
pub fn mint(c: &mut ChunkRecord) -> Option<ReplicaId> {
    let id = c.next_replica_id;
    c.next_replica_id = id.checked_add(1)?;
    Some(ReplicaId(id))
}
