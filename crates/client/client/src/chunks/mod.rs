//! The chunks of one leased file: their map, and for each chunk its view and the sequencer that replicates its records.

mod base_holes;
mod blocked;
mod blocks;
mod map;
mod position;
mod replication;
mod stripe_data;
mod stripes;

pub(crate) use map::{ALLOCATIONS_AHEAD_MAX, MapReply, Mapped};
pub(crate) use position::POSITION_TIMEOUT;
pub(crate) use stripes::CurrentStripe;

use crate::config::COMPARE_MAX;
use crate::env::Env;
use crate::lease::FileLease;
use crate::servers::ChunkServers;
use crate::session::Session;
use base_holes::BaseHoles;
use blocks::Blocks;
use map::Mapping;
use marks::invariant;
use replica::ops::Ops;
use replica::sequencer::Sequencer;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use stripe_data::StripeData;
use types::{ChunkId, CsId, Layout, LeaseEpoch, Member, Nanos, Seq, View};
use wire::stripes::StripeLocation;
use wire::{CompletedOp, WriteMsg};

/// Whether a chunk is ready for use.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Ready {
    Yes,
    /// The chunk does not exist and reads as zeros.
    Hole,
    /// The chunk has no usable replica, and is not waited for.
    Lost,
    /// The missing information has been requested.
    Wait,
}

/// A range of bytes within the chunk at `index`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ChunkRange {
    pub index: u32,
    pub offset: u32,
    pub length: u32,
}

impl ChunkRange {
    /// Whether it overlaps the given range of the same chunk.
    pub fn overlaps(self, offset: u32, length: u32) -> bool {
        offset < self.offset + self.length && self.offset < offset + length
    }
    /// The offset of its first byte in the file.
    pub fn file_offset(self, chunk_log2: u8) -> u64 {
        (u64::from(self.index) << chunk_log2) + u64::from(self.offset)
    }
}

/// An in-doubt write: one that was in flight when its lease was revoked.
#[derive(Debug)]
pub(crate) struct InDoubtWrite {
    pub index: u32,
    pub chunk: ChunkId,
    pub epoch: LeaseEpoch,
    pub seq: Seq,
    pub token: u64,
    pub msg: WriteMsg,
    /// The view in which a member had no space for it, if any.
    refused_in: Option<View>,
}

/// Blocks that a read-modify-write has locked.
#[derive(Debug)]
struct BlockLock {
    offset: u32,
    length: u32,
    token: u64,
}

/// A chunk of a leased file.
#[derive(Debug)]
pub(crate) struct Chunk {
    id: ChunkId,
    view: View,
    /// The sequencer, created once the position of all members is known.
    sequencer: Option<Sequencer>,
    /// The last record according to the leader. If set, only the applied operations are missing, and one member's reply
    /// suffices.
    known_last: Option<Seq>,
    /// The position that each member has reported, used if the leader does not know the last record.
    positions: BTreeMap<CsId, (LeaseEpoch, Seq)>,
    /// The shared-writer operations reported by the first member to reply. They become `ops` once the position is
    /// known.
    reported_ops: Vec<CompletedOp>,
    ops: Option<Ops>,
    /// When the positions were last queried, or zero. `since` is the time of the first query.
    queried_at: Nanos,
    since: Nanos,
    /// When the leader was last asked to take the chunk over, or zero.
    takeover_requested_at: Nanos,
    locks: Vec<BlockLock>,
    blocks: Option<Box<Blocks>>,
    /// A member of this view refused a write because its disk is full.
    full: bool,
}

impl Chunk {
    pub fn id(&self) -> ChunkId {
        self.id
    }
    pub fn view(&self) -> &View {
        &self.view
    }
    /// The members that have not reported their position.
    fn silent_members(&self) -> impl Iterator<Item = Member> {
        self.view.members.iter().copied().filter(|member| !self.positions.contains_key(&member.cs))
    }
    /// The shared-writer operations that have been applied, if the members were asked for them.
    pub fn applied_ops(&self) -> Option<&Ops> {
        self.ops.as_ref()
    }
    /// Whether one more record of `length` bytes fits. With `reserves`, partial writes that are still reading count.
    pub fn has_capacity(&self, length: u32, reserves: bool) -> bool {
        let Some(sequencer) = &self.sequencer else { return false };
        if !reserves {
            return sequencer.has_capacity(length);
        }
        let reserved = self.locks.iter().map(|lock| u64::from(lock.length)).sum();
        sequencer.has_capacity_after(self.locks.len(), reserved, length)
    }
    /// Like [`Self::has_capacity`] for a clone, where a write takes up to three records.
    pub fn has_capacity_for_clone(&self, length: u32, bitmap_length: u32) -> bool {
        let Some(sequencer) = &self.sequencer else { return false };
        // Only a write that reads first is preceded by the old content.
        let reserved: u64 = self.locks.iter().map(|lock| 2 * u64::from(lock.length) + u64::from(bitmap_length)).sum();
        let own = u64::from(length.min(COMPARE_MAX) + bitmap_length);
        sequencer.has_capacity_after(3 * self.locks.len() + 2, reserved + own, length)
    }
    /// Whether a read-modify-write has locked any part of the range.
    pub fn is_locked(&self, range: ChunkRange) -> bool {
        self.lock_holders(range).next().is_some()
    }
    /// The tokens of those read-modify-writes, oldest first.
    pub fn lock_holders(&self, range: ChunkRange) -> impl Iterator<Item = u64> {
        self.locks.iter().filter(move |lock| range.overlaps(lock.offset, lock.length)).map(|lock| lock.token)
    }
    /// Checks that the sequencer agrees with the chunk and the lease.
    fn check_invariants(&self, lease: &FileLease) {
        let Chunk { id, view, .. } = self;
        let Some(sequencer) = &self.sequencer else { return };
        invariant!(lease.epoch() == Some(sequencer.epoch()), "a sequencer ends with its lease: chunk {id}");
        invariant!(
            sequencer.ver() == view.ver && sequencer.view().members == view.members,
            "a sequencer has the newest view of its chunk: chunk {id}, {view:?}"
        );
        invariant!(
            lease.is_write() || (sequencer.is_idle() && sequencer.joiner().is_none()),
            "only the writer issues records and drives joins: chunk {id}"
        );
    }
    /// Whether the chunk has a pending timer or is waiting for a reply.
    fn is_busy(&self) -> bool {
        match &self.sequencer {
            Some(s) => !s.is_idle() || s.joiner().is_some() || s.has_unannounced_stable(),
            None => self.queried_at != Nanos::ZERO || self.view.joiner.is_some(),
        }
    }
}

/// The chunks of one file, as known under its current lease.
#[derive(Debug, Default)]
pub(crate) struct FileChunks {
    layout: Layout,
    /// Chunks by index. They are boxed because most files have one, while a map node reserves space for eleven.
    mapped: BTreeMap<u32, Box<Chunk>>,
    /// Indices of chunks with a pending timer or reply.
    busy: BTreeSet<u32>,
    /// Indices without a chunk, and when the leader was queried. The result is valid only for reads begun before then.
    absent: BTreeMap<u32, Nanos>,
    /// The same for the latest long hole that the leader has reported.
    long_hole: Option<(Range<u32>, Nanos)>,
    pub base_holes: BaseHoles,
    pub stripe_data: StripeData,
    /// The indexes of chunks that have a joining replica, and may not be mapped.
    announced_joins: BTreeSet<u32>,
    /// The indexes of the chunks that have no usable replica, as reported under the current lease.
    lost: BTreeSet<u32>,
    /// Send time of the last answered request about this lease, which proves that the lease was held at that time.
    confirmed_at: Nanos,
    mapping: Option<Mapping>,
    /// The indexes whose allocation has been requested ahead of their writes, until they are mapped.
    allocated_ahead: BTreeSet<u32>,
    /// The stripes in the parts of the map that are known. A chunk at the same index lies over its stripe.
    stripes: BTreeMap<u32, StripeLocation>,
    /// The leader grants no other client the right to write the file before this time.
    confirmed_until: Nanos,
}

impl FileChunks {
    pub fn layout(&self) -> &Layout {
        &self.layout
    }
    pub fn set_layout(&mut self, layout: Layout) {
        self.layout = layout;
    }
    pub fn chunk_log2(&self) -> u8 {
        self.layout.chunk_log2
    }
    pub fn is_empty(&self) -> bool {
        self.mapped.is_empty()
    }
    pub fn get(&self, index: u32) -> Option<&Chunk> {
        self.mapped.get(&index).map(|chunk| &**chunk)
    }
    /// The sequencer of a chunk that is ready for use.
    pub fn sequencer(&self, index: u32) -> Option<&Sequencer> {
        self.get(index)?.sequencer.as_ref()
    }
    /// Whether the chunk at `index` is mapped and is not `id`, which must then have been truncated away.
    pub fn is_replaced(&self, index: u32, id: ChunkId) -> bool {
        self.get(index).is_some_and(|chunk| chunk.id != id)
    }
    /// Whether the leader has confirmed the lease, and so the file size, since that time.
    pub fn is_confirmed_since(&self, since: Nanos) -> bool {
        self.confirmed_at >= since
    }
    /// Whether any chunk has a pending timer or is waiting for a reply.
    pub fn is_busy(&self) -> bool {
        !self.busy.is_empty() || !self.announced_joins.is_empty()
    }
    pub fn is_querying_positions(&self) -> bool {
        self.busy_chunks().any(|(_, chunk)| chunk.sequencer.is_none() && chunk.queried_at != Nanos::ZERO)
    }
    /// Whether all sequencers are idle.
    pub fn is_settled(&self) -> bool {
        self.busy_chunks().all(|(_, chunk)| chunk.sequencer.as_ref().is_none_or(Sequencer::is_idle))
    }
    /// See [`Sequencer::awaits_joiner`].
    pub fn awaits_joiner(&self, now: Nanos) -> bool {
        self.busy_chunks().any(|(_, chunk)| chunk.sequencer.as_ref().is_some_and(|s| s.awaits_joiner(now)))
    }
    /// Whether every record is acknowledged, and the members have been sent that. It visits all chunks, not only the busy ones.
    pub fn is_stable_announced(&self) -> bool {
        let mut sequencers = self.mapped.values().filter_map(|chunk| chunk.sequencer.as_ref());
        sequencers.all(|sequencer| sequencer.is_idle() && !sequencer.has_unannounced_stable())
    }
    /// Returns the last acknowledged record of each chunk in use.
    pub fn last_records(&self) -> Vec<(ChunkId, Seq)> {
        self.mapped.values().filter_map(|chunk| chunk.sequencer.as_ref()).map(|s| (s.chunk(), s.done())).collect()
    }
    /// Returns the unacknowledged records that were issued under the lease `epoch`.
    pub fn unfinished_writes(&self, epoch: LeaseEpoch) -> impl Iterator<Item = InDoubtWrite> {
        self.busy_chunks().flat_map(move |(index, chunk)| {
            let records = chunk.sequencer.iter().flat_map(Sequencer::unfinished);
            records.map(move |(seq, token, msg)| {
                let refused_in = chunk.full.then(|| chunk.view.clone());
                InDoubtWrite { index, chunk: chunk.id, epoch, seq, token, msg, refused_in }
            })
        })
    }
    /// Whether a member had no space for the write, and its chunk has not been copied to another server since.
    pub fn lacks_space_for(&self, write: &InDoubtWrite) -> bool {
        let Some(old) = &write.refused_in else { return false };
        self.get(write.index).is_none_or(|chunk| chunk.view.members.iter().all(|member| old.on(member.cs).is_some()))
    }

    /// Locks blocks against reads and other writes, on behalf of the read-modify-write `token`.
    pub fn lock_blocks(&mut self, ChunkRange { index, offset, length }: ChunkRange, token: u64) {
        if let Some(chunk) = self.mapped.get_mut(&index) {
            chunk.locks.push(BlockLock { offset, length, token });
        }
    }
    pub fn unlock_blocks(&mut self, index: u32, token: u64) {
        if let Some(chunk) = self.mapped.get_mut(&index) {
            chunk.locks.retain(|lock| lock.token != token);
        }
    }

    fn busy_chunks(&self) -> impl Iterator<Item = (u32, &Chunk)> {
        self.busy.iter().filter_map(|index| Some((*index, self.get(*index)?)))
    }
    fn sequencer_mut(&mut self, index: u32) -> Option<&mut Sequencer> {
        self.mapped.get_mut(&index)?.sequencer.as_mut()
    }
    /// Updates whether the chunk at `index` is in `busy`.
    fn update_busy(&mut self, index: u32) {
        if self.get(index).is_some_and(Chunk::is_busy) {
            self.busy.insert(index);
        } else {
            self.busy.remove(&index);
        }
    }
}

/// Exchanges the messages about one file's chunks with the leader and the chunk servers.
pub(crate) struct ChunkHandler<'a> {
    pub chunks: &'a mut FileChunks,
    pub lease: &'a FileLease,
    pub servers: &'a mut ChunkServers,
    pub session: &'a mut Session,
    pub env: &'a mut Env,
}
