//! Invariants of chunks, views, servers and tombstones.

use super::admin_state::check_admin_states;
use super::index::Chunks;
use super::record::{ChunkRecord, MapRow, Tombstone, get, losses, mapped};
use super::servers::{check_servers, is_known};
use super::stripes::{StripeRecord, stripe};
use crate::kv::Kv;
use crate::table::{self, CHUNK, KeyReader, LOSS, MAP, TOMBSTONE, prefix_end, system};
use std::collections::BTreeSet;
use types::{ChunkId, CsId, InodeId, ReplicaId};

impl Chunks {
    /// Checks that the chunk map and the chunk records refer to each other, views are valid, replica ids are unique,
    /// tombstones refer only to unused replicas, and the indexes match the tables.
    pub fn check<K: Kv>(&self, kv: &K) -> Result<(), String> {
        if Chunks::open(kv).map_err(|e| e.to_string())? != *self {
            return Err("chunk index differs from the table".into());
        }
        check_servers(kv)?;
        check_admin_states(kv)?;
        let next = table::counter(kv, system::NEXT_CHUNK, 1);
        let mut count = 0u64;
        for (k, c) in table::scan::<ChunkRecord, K>(kv, &[CHUNK]) {
            let chunk = ChunkId(KeyReader::new(&k).u64().unwrap_or_default());
            count += 1;
            let v = &c.view;
            if chunk.0 == 0 || chunk.0 >= next {
                return Err(format!("chunk {chunk} was never allocated"));
            }
            if mapped(kv, c.ino, c.index) != Some(chunk) {
                return Err(format!("chunk {chunk} is not mapped at {}:{}", c.ino, c.index));
            }
            if v.members.len() < usize::from(c.min.max(1)) || c.min > c.norm || v.ver.0 == 0 {
                return Err(format!("chunk {chunk}: view {v:?} is below min {} (norm {})", c.min, c.norm));
            }
            let replicas: BTreeSet<ReplicaId> = c.replicas().map(|m| m.replica()).collect();
            let servers: BTreeSet<CsId> = c.replicas().map(|m| m.cs).collect();
            let all = c.replicas().count();
            if replicas.len() != all || servers.len() != all {
                return Err(format!("chunk {chunk}: a replica id or a server appears twice in {v:?}"));
            }
            if replicas.contains(&ReplicaId::NONE) || replicas.last().is_some_and(|x| x.0 >= c.next_replica_id) {
                return Err(format!(
                    "chunk {chunk}: a replica id in {v:?} was never allocated (next id {})",
                    c.next_replica_id
                ));
            }
            let unused = &c.minted;
            if unused.iter().any(|x| replicas.contains(x) || x.0 <= c.initial || x.0 >= c.next_replica_id)
                || !unused.is_sorted()
            {
                return Err(format!("chunk {chunk}: minted ids {unused:?} are inconsistent with {v:?}"));
            }
            if let Some(cs) = servers.iter().find(|cs| !is_known(kv, **cs)) {
                return Err(format!(
                    "chunk {chunk} has a replica on server {cs}, which never registered or was dropped"
                ));
            }
        }
        for (_, id) in self.stripes.from((InodeId::NONE, 0)) {
            let is_right = |record: &StripeRecord| {
                id.0 < next
                    && get(kv, record.origin.chunk).is_none()
                    && record.servers().all(|cs| !cs.is_some() || is_known(kv, cs))
            };
            if !stripe(kv, id).as_ref().is_some_and(is_right) {
                return Err(format!("stripe {id} is inconsistent: {:?}", stripe(kv, id)));
            }
        }
        if let Some(chunk) =
            self.lost().iter().find(|chunk| get(kv, **chunk).is_none() && stripe(kv, **chunk).is_none())
        {
            return Err(format!("chunk {chunk} is marked as lost but does not exist"));
        }
        if table::scan::<MapRow, K>(kv, &[MAP]).count() as u64 != count {
            return Err("a chunk map entry has no matching chunk record".into());
        }
        for (k, _) in table::scan::<Tombstone, K>(kv, &[TOMBSTONE]) {
            let mut r = KeyReader::new(&k);
            let cs = CsId(r.u32().unwrap_or_default());
            let (chunk, replica) = (ChunkId(r.u64().unwrap_or_default()), ReplicaId(r.u32().unwrap_or_default()));
            if let Some(c) = get(kv, chunk) {
                let newer = c.view.on(cs).is_some();
                // Metadata that was restored twice may have issued an id twice.
                let is_reused = c.replicas().any(|m| m.replica() == replica) && !c.is_from_earlier_era(replica);
                if replica.0 >= c.next_replica_id || newer || is_reused {
                    return Err(format!(
                        "tombstone for replica {replica} of chunk {chunk} on {cs} conflicts with {:?}",
                        c.view
                    ));
                }
            } else if self.stripes.shard_on(cs, chunk) == Some(replica) {
                return Err(format!("tombstone for shard {replica} of stripe {chunk} on {cs}, which is in use"));
            } else if chunk.0 >= next {
                return Err(format!("tombstone for chunk {chunk}, which was never allocated"));
            }
        }
        let mut last = None;
        for (k, _) in kv.range(&[LOSS], prefix_end(&[LOSS]).as_deref()) {
            let ino = InodeId(KeyReader::new(&k).u64().unwrap_or_default());
            if last.replace(ino) != Some(ino)
                && let Some(l) = losses(kv, ino).find(|l| get(kv, l.chunk).is_none_or(|c| c.ino != ino))
            {
                return Err(format!("loss recorded for chunk {}, which does not belong to inode {ino}", l.chunk));
            }
        }
        Ok(())
    }

    /// Returns the files that have chunks, in id order.
    pub fn files<K: Kv>(kv: &K) -> impl Iterator<Item = InodeId> {
        let mut last = None;
        kv.range(&[MAP], prefix_end(&[MAP]).as_deref())
            .filter_map(|(k, _)| KeyReader::new(&k).u64().map(InodeId))
            .filter(move |ino| last.replace(*ino) != Some(*ino))
    }
}
