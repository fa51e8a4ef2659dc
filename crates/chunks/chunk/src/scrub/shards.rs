//! What the scrub finds in shards. The other shards of a stripe have other content, so the leader has them repaired by decoding.

use super::Scrubber;
use crate::replicas::Context;
use crate::stripes::Rebuilt;
use replica::state::ReplicaState;
use std::collections::{BTreeMap, BTreeSet};
use types::ChunkId;
use types::plural;
use wire::events::Kind;

#[derive(Debug, Default)]
pub(super) struct ShardFindings {
    /// These may be corrupt.
    pub suspects: Vec<ChunkId>,
    /// A scrub has begun to read these, and their manifests have yet to tell whether blocks are missing.
    pub unchecked: BTreeSet<ChunkId>,
    /// The suspects that the leader has not had rebuilt yet. Until then it is unknown whether their blocks can be decoded.
    undecided: BTreeSet<ChunkId>,
    /// The number of blocks in each that cannot be decoded.
    lost: BTreeMap<ChunkId, u32>,
}

impl ShardFindings {
    pub fn count_lost(&mut self, cx: &Context) -> u64 {
        self.lost.retain(|stripe, _| is_shard(cx, *stripe));
        self.lost.values().copied().map(u64::from).sum()
    }

    /// Returns the number of shards that await a repair. Each has at least one suspect block. One with lost blocks does not
    /// count, because every read of those makes it suspect again.
    pub fn count_undecided(&mut self, cx: &Context) -> u64 {
        self.undecided.retain(|stripe| is_complete_shard(cx, *stripe));
        self.undecided.iter().filter(|stripe| !self.lost.contains_key(stripe)).count() as u64
    }

    /// A shard that is being built is verified before it counts.
    pub fn suspect(&mut self, cx: &Context, stripe: ChunkId) {
        self.suspects.extend(is_complete_shard(cx, stripe).then_some(stripe));
    }

    pub fn is_undecided(&self, stripe: ChunkId) -> bool {
        let is_suspect = self.undecided.contains(&stripe) || self.suspects.contains(&stripe);
        (is_suspect || self.unchecked.contains(&stripe)) && !self.lost.contains_key(&stripe)
    }

    pub fn lost_in(&self, stripe: ChunkId) -> u64 {
        self.lost.get(&stripe).copied().map_or(0, u64::from)
    }
}

pub(super) fn is_shard(cx: &Context, chunk: ChunkId) -> bool {
    cx.store().replica(chunk).is_some_and(ReplicaState::is_shard)
}

fn is_complete_shard(cx: &Context, chunk: ChunkId) -> bool {
    cx.store().replica(chunk).is_some_and(|stored| stored.is_shard() && !stored.is_incomplete())
}

impl Scrubber {
    pub fn take_suspect_shards(&mut self) -> Vec<ChunkId> {
        self.shards.undecided.extend(&self.shards.suspects);
        std::mem::take(&mut self.shards.suspects)
    }

    /// `is_intact` tells whether a shard has the blocks that its manifest lists, or returns `None` while that is being read.
    pub fn check_manifests(&mut self, mut is_intact: impl FnMut(ChunkId) -> Option<bool>) {
        let ShardFindings { unchecked, suspects, .. } = &mut self.shards;
        unchecked.retain(|stripe| {
            let verdict = is_intact(*stripe);
            suspects.extend((verdict == Some(false)).then_some(*stripe));
            verdict.is_none()
        });
    }

    pub fn on_shard_rebuilt(&mut self, cx: &mut Context, &Rebuilt { stripe, repaired, lost }: &Rebuilt) {
        if repaired > 0 {
            self.counts.found += u64::from(repaired);
            self.counts.mended += u64::from(repaired);
            self.events.record_repair(cx.now, stripe, 0, repaired.into());
            cx.log(format!("repaired {repaired} corrupt blocks in the shard of stripe {stripe}"));
        }
        self.shards.undecided.remove(&stripe);
        let known = if lost > 0 { self.shards.lost.insert(stripe, lost) } else { self.shards.lost.remove(&stripe) };
        let newly_lost = lost.saturating_sub(known.unwrap_or(0));
        if newly_lost > 0 {
            let (cs, ino) = (cx.cfg.cs, cx.store().replica(stripe).map_or(0, |shard| shard.file.0));
            let text = format!(
                "LOST: {} of stripe {stripe} of inode {ino} {} corrupt on chunk server {cs} and cannot be \
                 decoded; reads fail until the blocks are rewritten",
                plural::count(newly_lost, "block"),
                plural::select(newly_lost, "is", "are")
            );
            self.counts.found += u64::from(newly_lost);
            cx.log(text.clone());
            self.events.push(Kind::Lost, cs, text);
        }
    }
}
