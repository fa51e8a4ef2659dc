//! The local shards: their manifests, which are read when first needed, and which of them are suspect.

use crate::replicas::Context;
use crate::work::{StripeWork, Work};
use chunk_store::Done;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use stripe::{BlockSet, MANIFEST_BLOCKS_MAX, Manifest};
use types::{BLOCK, ChunkId, MdsId, Nanos, NodeId, ReplicaId};
use wire::Refusal;
use wire::stripes::{Inspection, LIST_MAX, LastWrite, StripeMsg, shard_number};

const REPORT_INTERVAL: Nanos = Nanos::from_secs(1);
/// A manifest that could not be used is read again after this long.
const RETRY_INTERVAL: Nanos = Nanos::from_secs(1);

#[derive(Default)]
pub(super) struct Shards {
    manifests: BTreeMap<ChunkId, Manifest>,
    /// Oldest first.
    order: VecDeque<ChunkId>,
    bytes: usize,
    /// The manifests that are being read, and those that have failed, with the time of that.
    loads: BTreeMap<ChunkId, Option<Nanos>>,
    damaged: BTreeSet<ChunkId>,
    /// The last stripe that was reported.
    reported: ChunkId,
    report_at: Nanos,
}

/// Returns the number of the local shard of a stripe, if that is complete.
pub(super) fn local_shard(cx: &Context, stripe: ChunkId) -> Option<usize> {
    let stored = cx.store().replica(stripe).filter(|stored| stored.is_shard() && !stored.is_incomplete())?;
    Some(shard_number(stored.replica))
}

pub(super) fn allocated(cx: &Context, chunk: ChunkId) -> BlockSet {
    cx.store().allocated(chunk).into_iter().map(|(offset, length)| offset / BLOCK..(offset + length) / BLOCK).collect()
}

pub(super) fn inspect(cx: &Context, chunk: ChunkId, replica: ReplicaId) -> Option<Inspection> {
    let Some(stored) = cx.store().replica(chunk) else {
        return cx.member(chunk).may_be_absent(chunk).then(Inspection::default);
    };
    let write = LastWrite {
        epoch: stored.written,
        session: stored.session,
        file_end: stored.file_end,
        mtime: stored.mtime,
        truncate_gen: stored.truncate_gen,
    };
    let bytes = cx.store().allocated_bytes(chunk) + cx.store().old_content_bytes(chunk);
    let inspection = Inspection { write, last: stored.last, bytes, has_ops: !stored.ops.list().is_empty() };
    let is_usable = stored.replica == replica && !stored.unclean && !stored.is_incomplete();
    // The leader names no replica if it asks how much space a former one occupies.
    (is_usable || !replica.is_some()).then_some(inspection)
}

impl Shards {
    /// Returns the number and the manifest of the local shard, or `None` while that is being read.
    pub fn get(&mut self, cx: &mut Context, stripe: ChunkId) -> Result<Option<(usize, &Manifest)>, Refusal> {
        let number = local_shard(cx, stripe).ok_or(Refusal::NoReplica)?;
        if self.manifests.contains_key(&stripe) {
            return Ok(self.manifests.get(&stripe).map(|manifest| (number, manifest)));
        }
        match self.loads.get(&stripe) {
            Some(None) => Ok(None),
            Some(Some(failed_at)) if cx.now.since(*failed_at) < RETRY_INTERVAL => Err(Refusal::BadCrc),
            _ => self.read(cx, stripe, 1).map(|()| None),
        }
    }

    /// See [`super::Stripes::check_manifest`]. A shard that has gone has nothing wrong with it.
    pub fn check(&mut self, cx: &mut Context, stripe: ChunkId) -> Option<bool> {
        if self.damaged.contains(&stripe) {
            return Some(false);
        }
        match self.get(cx, stripe) {
            Ok(manifest) => manifest.map(|_| true),
            Err(Refusal::NoReplica) => Some(true),
            Err(Refusal::Starting) => None,
            Err(_) => Some(false),
        }
    }

    fn read(&mut self, cx: &mut Context, stripe: ChunkId, blocks: u32) -> Result<(), Refusal> {
        let work = Work::Stripe(StripeWork::LoadManifest(stripe));
        let started =
            cx.storage.start(work, |store, ticket, fx| store.read(ticket, stripe, 0, blocks * BLOCK, true, fx));
        started.map_err(|error| cx.on_store_error(&error).unwrap_or(Refusal::Starting))?;
        self.loads.insert(stripe, None);
        Ok(())
    }

    pub fn on_loaded(&mut self, cx: &mut Context, stripe: ChunkId, done: Done) {
        self.loads.remove(&stripe);
        let Some(number) = local_shard(cx, stripe) else { return };
        let data = match done {
            Done::Read { data, .. } => data,
            other => return self.reject(cx, stripe, &format!("its manifest cannot be read: {other:?}")),
        };
        if let Some(blocks) = Manifest::blocks_of(&data).ok().filter(|blocks| (blocks * BLOCK) as usize > data.len()) {
            // The next request starts again if this fails.
            return self.read(cx, stripe, blocks).unwrap_or(());
        }
        match Manifest::decode(&data) {
            // A block that the store has lost would read as zeros.
            Ok(manifest)
                if allocated(cx, stripe).within(MANIFEST_BLOCKS_MAX..u32::MAX) == manifest.positions(number) =>
            {
                self.insert(stripe, manifest, cx.cfg.caches.manifests)
            }
            Ok(_) => self.reject(cx, stripe, "blocks are missing"),
            Err(error) => self.reject(cx, stripe, &error.to_string()),
        }
    }

    fn reject(&mut self, cx: &mut Context, stripe: ChunkId, reason: &str) {
        self.loads.insert(stripe, Some(cx.now));
        if self.damaged.insert(stripe) {
            cx.log(format!("the shard of stripe {stripe} is not served until it is repaired: {reason}"));
        }
    }

    fn insert(&mut self, stripe: ChunkId, manifest: Manifest, bytes_max: usize) {
        while self.bytes + manifest.memory() > bytes_max
            && let Some(oldest) = self.order.pop_front()
        {
            self.bytes -= self.manifests.remove(&oldest).map_or(0, |manifest| manifest.memory());
        }
        self.bytes += manifest.memory();
        self.order.push_back(stripe);
        self.manifests.insert(stripe, manifest);
    }

    pub fn suspect(&mut self, stripe: ChunkId) {
        self.damaged.insert(stripe);
    }

    pub fn on_rebuilt(&mut self, stripe: ChunkId) {
        self.damaged.remove(&stripe);
        if self.loads.get(&stripe).is_some_and(Option::is_some) {
            self.loads.remove(&stripe);
        }
    }

    pub fn report_damage(&mut self, cx: &mut Context, leader: Option<MdsId>) {
        let Some(leader) = leader.filter(|_| !self.damaged.is_empty() && cx.now >= self.report_at) else { return };
        self.report_at = cx.now + REPORT_INTERVAL;
        self.damaged.retain(|stripe| local_shard(cx, *stripe).is_some());
        self.loads.retain(|stripe, failed_at| failed_at.is_none() || self.damaged.contains(stripe));
        let page = Vec::from_iter(self.damaged.range(ChunkId(self.reported.0 + 1)..).take(LIST_MAX).copied());
        self.reported = page.get(LIST_MAX - 1).copied().unwrap_or_default();
        cx.send(NodeId::Mds(leader), StripeMsg::Damaged(page).into());
    }
}
