//! Measures the old content that chunks hide in the stripes below them.
//!
//! A write over a stripe copies nothing, so no server knows that the hidden block now belongs only to snapshots. The leader
//! compares the chunk's bitmap with the stripe's blocks, for the oldest snapshot and the newest. That never counts too much. With
//! more snapshots, it can miss blocks that were also written before the stripe was built.

use super::counted::counted_snapshots;
use crate::context::Context;
use crate::servers::ChunkServers;
use host::node::Effects;
use std::collections::BTreeMap;
use stripe::BlockSet;
use types::{BLOCK, ChunkId, CsId, InodeId, NodeId};
use wire::file_snapshots::{SnapshotId, bitmap_range};
use wire::stripes::StripeMsg;
use wire::versions::{Query, VersionMsg};

/// The most chunks that one measurement examines. The others count with their last result.
const BATCH: usize = 128;

/// The replies about one chunk and its stripe.
#[derive(Default)]
struct Facts {
    /// The chunk's bitmap at each snapshot, and now.
    marked: BTreeMap<u32, BlockSet>,
    /// The blocks of the stripe that have changed since each snapshot.
    changed: BTreeMap<u32, BlockSet>,
    /// The stripe's current content.
    allocated: BlockSet,
    awaited: usize,
}

impl Facts {
    fn hidden_blocks(&self) -> u32 {
        let now = self.marked.get(&SnapshotId::CURRENT).map(|marked| marked.intersection(&self.allocated));
        let of_snapshot = |(snapshot, changed)| Some(now.as_ref()?.minus(self.marked.get(snapshot)?).minus(changed));
        self.changed.iter().filter_map(of_snapshot).fold(BlockSet::default(), |all, own| all.union(&own)).len()
    }
}

#[derive(Default)]
struct FileResults {
    /// The deletion of a snapshot outdates them.
    trim_round: u64,
    blocks: BTreeMap<ChunkId, u32>,
    /// The index at which the next measurement continues.
    cursor: u32,
}

#[derive(Default)]
pub(super) struct HiddenContent {
    files: BTreeMap<InodeId, FileResults>,
    /// The file that is being measured.
    ino: InodeId,
    facts: BTreeMap<ChunkId, Facts>,
    queries: BTreeMap<u64, (ChunkId, Query)>,
    last_id: u64,
}

/// Returns the chunks that lie over a stripe, each with its index.
fn overlays(cx: &Context, ino: InodeId) -> impl Iterator<Item = (u32, ChunkId)> {
    let chunks = cx.state.stripes().has_any_in(ino).then(|| cx.state.all_chunks(ino)).into_iter().flatten();
    chunks
        .map(|(index, chunk, _)| (index, chunk))
        .filter(move |(index, _)| cx.state.stripes().at(ino, *index).is_some())
}

impl HiddenContent {
    /// Starts to measure a file. Returns false if that leaves out some of its chunks.
    pub fn start(&mut self, cx: &Context, servers: &ChunkServers, ino: InodeId, fx: &mut Effects) -> bool {
        (self.ino, self.facts, self.queries) = (ino, BTreeMap::new(), BTreeMap::new());
        let mut all = Vec::from_iter(overlays(cx, ino));
        let mut snapshots = counted_snapshots(&cx.state, ino);
        if all.is_empty() || snapshots.is_empty() {
            self.files.remove(&ino);
            return true;
        }
        snapshots.drain(1..snapshots.len().max(2) - 1);
        let trim_round = cx.state.file_snapshots().get(ino).map_or(0, |file| file.trim_round);
        let results = self.files.entry(ino).or_default();
        let is_valid = std::mem::replace(&mut results.trim_round, trim_round) == trim_round;
        let old = std::mem::take(&mut results.blocks);
        results
            .blocks
            .extend(all.iter().filter(|_| is_valid).filter_map(|(_, chunk)| Some((*chunk, *old.get(chunk)?))));
        let first = all.partition_point(|(index, _)| *index < results.cursor);
        all.rotate_left(first);
        results.cursor = all.get(BATCH).map_or(0, |(index, _)| *index);
        for (index, chunk) in all.iter().take(BATCH) {
            self.ask(cx, servers, (*index, *chunk), &snapshots, fx);
        }
        all.len() <= BATCH
    }

    /// Returns `None` if the chunk or its stripe has no running server.
    fn ask(
        &mut self,
        cx: &Context,
        servers: &ChunkServers,
        (index, chunk): (u32, ChunkId),
        snapshots: &[u32],
        fx: &mut Effects,
    ) -> Option<()> {
        let (stripe, is_running) = (cx.state.stripes().at(self.ino, index)?, |cs: CsId| servers.is_running(cx, cs));
        let shards = Vec::from_iter(cx.state.stripe(stripe)?.servers());
        let shard = shards.iter().copied().find(|cs| is_running(*cs))?;
        let member = cx.state.chunk(chunk)?.view.members.iter().copied().find(|member| is_running(member.cs))?;
        let (offset, length) = bitmap_range(cx.state.inode(self.ino)?.layout.chunk_log2);
        let (data, bitmap) = (0..offset / BLOCK, offset / BLOCK..(offset + length) / BLOCK);
        let marked = |snapshot| Query::Blocks { snapshot, blocks: bitmap.clone().collect() };
        let changed = |snapshot| Query::Changed { snapshots: snapshot..SnapshotId::CURRENT, blocks: data.clone() };
        let current =
            [marked(SnapshotId::CURRENT), Query::Allocated { snapshot: SnapshotId::CURRENT, blocks: data.clone() }];
        for query in snapshots.iter().flat_map(|snapshot| [marked(*snapshot), changed(*snapshot)]).chain(current) {
            self.last_id += 1;
            // The id tells terms apart, because a reply may reach the same server as a later leader.
            let id = cx.term().0 << 40 | self.last_id;
            self.queries.insert(id, (chunk, query.clone()));
            self.facts.entry(chunk).or_default().awaited += 1;
            fx.send.push(match query {
                Query::Blocks { .. } => {
                    (NodeId::Cs(member.cs), VersionMsg::Query { chunk, replica: member.replica(), id, query }.into())
                }
                _ => {
                    let servers = shards.clone();
                    (NodeId::Cs(shard), StripeMsg::Query { stripe, servers, is_degraded: false, id, query }.into())
                }
            });
        }
        Some(())
    }

    /// A chunk about which a query is refused keeps its last result.
    pub fn on_reply(&mut self, reply: VersionMsg) -> Option<()> {
        let (id, blocks) = match reply {
            VersionMsg::Runs { id, runs, .. } => (id, Some(BlockSet::from_iter(runs))),
            VersionMsg::Data(data) => (data.id, is_intact(&data).then(|| BlockSet::from_bitmap(&data.payload))),
            VersionMsg::Refused { id, .. } | VersionMsg::Deleted { id, .. } => (id, None),
            _ => return None,
        };
        let (chunk, query) = self.queries.remove(&id)?;
        let (mut facts, blocks) = (self.facts.remove(&chunk)?, blocks?);
        match query {
            Query::Blocks { snapshot, .. } => _ = facts.marked.insert(snapshot, blocks),
            Query::Changed { snapshots, .. } => _ = facts.changed.insert(snapshots.start, blocks),
            _ => facts.allocated = blocks,
        }
        facts.awaited -= 1;
        match facts.awaited {
            0 => _ = self.files.get_mut(&self.ino)?.blocks.insert(chunk, facts.hidden_blocks()),
            _ => _ = self.facts.insert(chunk, facts),
        }
        Some(())
    }

    pub fn is_complete(&self) -> bool {
        self.queries.is_empty()
    }

    pub fn bytes(&self, ino: InodeId) -> u64 {
        let blocks = self.files.get(&ino).into_iter().flat_map(|results| results.blocks.values());
        blocks.map(|blocks| u64::from(*blocks) * u64::from(BLOCK)).sum()
    }

    pub fn retain(&mut self, is_needed: impl Fn(InodeId) -> bool) {
        self.files.retain(|ino, _| is_needed(*ino));
    }
}

pub(super) fn is_intact(data: &wire::versions::VersionData) -> bool {
    checksum::crc32c_of_blocks(&data.payload, BLOCK) == data.crcs
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_block_counts_once_if_a_snapshot_shows_the_stripe_there() {
        let set = |blocks: &[u32]| BlockSet::from_iter(blocks.iter().copied());
        // Block 0 was hidden before both snapshots, and block 5 is a hole. Block 1 differs from the stripe in both, and block 2
        // in the older.
        let marked = [(3, set(&[0])), (8, set(&[0, 3])), (SnapshotId::CURRENT, set(&[0, 1, 2, 3, 4, 5]))].into();
        let changed = [(3, set(&[1, 2])), (8, set(&[1]))].into();
        assert_eq!(Facts { marked, changed, allocated: set(&[0, 1, 2, 3, 4, 6]), awaited: 0 }.hidden_blocks(), 3);
    }
}
