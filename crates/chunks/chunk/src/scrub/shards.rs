//! What the scrub finds in shards. The other shards of a stripe have other content, so the leader has them repaired by decoding.

use super::Scrubber;
use crate::replicas::Context;
use crate::stripes::Rebuilt;
use replica::state::ReplicaState;
use std::collections::BTreeMap;
use types::ChunkId;
use wire::events::Kind;

#[derive(Debug, Default)]
pub(super) struct ShardFindings {
    /// These may be corrupt.
    pub suspects: Vec<ChunkId>,
    /// The scrub has begun to read these. Only their manifests tell whether blocks are missing.
    pub visited: Vec<ChunkId>,
    /// The number of blocks in each that cannot be decoded.
    lost: BTreeMap<ChunkId, u32>,
}

impl ShardFindings {
    pub fn count_lost(&mut self, cx: &Context) -> u64 {
        self.lost.retain(|stripe, _| is_shard(cx, *stripe));
        self.lost.values().copied().map(u64::from).sum()
    }
}

pub(super) fn is_shard(cx: &Context, chunk: ChunkId) -> bool {
    cx.store().replica(chunk).is_some_and(ReplicaState::is_shard)
}

impl Scrubber {
    pub fn take_suspect_shards(&mut self) -> Vec<ChunkId> {
        std::mem::take(&mut self.shards.suspects)
    }

    pub fn take_visited_shards(&mut self) -> Vec<ChunkId> {
        std::mem::take(&mut self.shards.visited)
    }

    pub fn on_shard_rebuilt(&mut self, cx: &mut Context, &Rebuilt { stripe, repaired, lost }: &Rebuilt) {
        if repaired > 0 {
            self.counts.found += u64::from(repaired);
            self.counts.mended += u64::from(repaired);
            self.events.record_repair(cx.now, stripe, 0, repaired.into());
            cx.log(format!("repaired {repaired} corrupt blocks in the shard of stripe {stripe}"));
        }
        if repaired > 0 && lost == 0 {
            self.inspections.on_shard_repaired(stripe);
        }
        let known = if lost > 0 { self.shards.lost.insert(stripe, lost) } else { self.shards.lost.remove(&stripe) };
        let newly_lost = lost.saturating_sub(known.unwrap_or(0));
        if newly_lost > 0 {
            let (cs, ino) = (cx.cfg.cs, cx.store().replica(stripe).map_or(0, |shard| shard.file.0));
            let text = format!(
                "LOST: {newly_lost} blocks of stripe {stripe} of inode {ino} are corrupt on chunk server {cs} and cannot be \
                 decoded; reads fail until the blocks are rewritten"
            );
            self.counts.found += u64::from(newly_lost);
            cx.log(text.clone());
            self.events.push(Kind::Lost, cs, text);
        }
    }
}
