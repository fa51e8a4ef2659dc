//! What snapshots and bases add to a write: the checks before it, and the record that marks a clone's blocks as written.
//!
//! That record follows the data in the same chunk. A replica holds a prefix of the records, so a marked block has its data.

use super::Writer;
use super::piece::Content;
use crate::bitmap::clip;
use crate::chunks::ChunkRange;
use crate::op::ClientError;
use crate::snapshots::{Goal, Order, Owner};
use bytes::Bytes;
use host::node::Effects;
use replica::state::TAIL_BYTES_MAX;
use types::{BLOCK, OpId};
use wire::file_snapshots::{SnapshotId, bitmap_range};
use wire::names::MetaError;

impl Writer<'_> {
    /// Whether the first of these blocks may be inherited from a stripe or a base.
    pub(super) fn is_inheritable(&self, blocks: ChunkRange) -> bool {
        self.chunks.below(self.lease, blocks).is_some()
    }

    /// Returns whether zeroing these blocks may have to hide inherited data, or `None` while that is being found out.
    pub(super) fn has_inherited_data(&mut self, blocks: ChunkRange) -> Option<bool> {
        let Some(base) = self.chunks.below(self.lease, blocks) else { return Some(false) };
        if self.chunks.get(blocks.index).is_some() {
            return Some(true);
        }
        let (ino, start) = (self.ino(), blocks.file_offset(self.chunks.chunk_log2()));
        if let Some(stripe) = self.chunks.stripe(blocks.index).map(|location| location.stripe) {
            if self.chunks.stripe_data.begin_listing(stripe) {
                self.query_chunk(blocks.index, Owner::StripeData { ino, stripe }, Goal::Allocated, true);
            }
            return self.chunks.stripe_data.has_data(stripe, start..start + u64::from(blocks.length));
        }
        self.fetches.search_base(self.chunks, ino, base, start);
        Some(self.chunks.base_holes.hole_end(base, start)? < start + u64::from(blocks.length))
    }

    /// Starts a query about all blocks at `index`, or with `only_stripe` about the stripe there.
    fn query_chunk(&mut self, index: u32, owner: Owner, goal: Goal, only_stripe: bool) {
        let (stripe, log2) =
            (self.chunks.current_stripe(self.lease, index).filter(|_| only_stripe), self.chunks.chunk_log2());
        let id = if stripe.is_some() { SnapshotId::STRIPES } else { SnapshotId::CURRENT };
        let runs = std::iter::once(u64::from(index) << log2..(u64::from(index) + 1) << log2).collect();
        let source = SnapshotId { ino: self.ino(), id };
        self.fetches.add_order(Order { owner, goal, source, runs, limit: u64::MAX, stripe });
    }

    /// Returns whether blocks of a chunk that is ready for use can be written, or `None` while that is being found out.
    pub(super) fn check_snapshots(&mut self, blocks: ChunkRange) -> Option<Result<(), ClientError>> {
        if self.is_inheritable(blocks)
            && let Err(error) = self.fetcher().ensure_bitmap(blocks.index)?
        {
            return Some(Err(error));
        }
        let terms = self.lease.snapshots();
        if !terms.is_full {
            return Some(Ok(()));
        }
        let (ino, index, log2) = (self.ino(), blocks.index, self.chunks.chunk_log2());
        if self.chunks.begin_loading_shared(index) {
            let (owner, goal) = (
                Owner::Writes { ino, epoch: self.lease.epoch()?, index },
                Goal::SharedWithCounted { newest: terms.newest },
            );
            self.query_chunk(index, owner, goal, self.chunks.is_unwritten(index));
        }
        let start = blocks.file_offset(log2);
        Some(self.chunks.shared(index)?.and_then(|shared| {
            match clip(shared, start..start + u64::from(blocks.length)).next() {
                Some(_) => Err(ClientError::Meta(MetaError::NoSpace)),
                None => Ok(()),
            }
        }))
    }

    /// The largest record. It leaves space in the chunk's tail for a bitmap, which any chunk may turn out to need.
    pub(super) fn record_max(&self) -> u32 {
        self.env.config().record_max.min(TAIL_BYTES_MAX as u32 / 2)
    }

    /// Whether the chunk can take the records that a write to these blocks may need.
    pub(super) fn has_capacity(&self, blocks: ChunkRange) -> bool {
        let has_bitmap = self.lease.snapshots().base.is_some() || self.chunks.stripe(blocks.index).is_some();
        self.chunks.get(blocks.index).is_some_and(|chunk| match has_bitmap {
            true => chunk.has_capacity_for_clone(blocks.length, bitmap_range(self.chunks.chunk_log2()).1),
            false => chunk.has_capacity(blocks.length, self.env.rules().requests_are_bounded),
        })
    }

    /// Returns the offset and content of the record that must follow a write to these blocks, if any.
    pub(super) fn bitmap_record(&mut self, blocks: ChunkRange) -> Option<(u32, Bytes)> {
        let is_needed = self.is_inheritable(blocks) && self.chunks.count_unwritten(blocks) > 0;
        is_needed.then(|| self.chunks.mark_written(blocks))?
    }

    /// Makes a clone's own what it shows of blocks of which it has written only some. One record can then change them all.
    pub(super) fn copy_up(&mut self, blocks: ChunkRange, content: &[u8], fx: &mut Effects) {
        if !self.is_inheritable(blocks) || self.chunks.count_unwritten(blocks) == (blocks.length / BLOCK) as usize {
            return;
        }
        let Some((offset, bitmap)) = self.bitmap_record(blocks) else { return };
        for (offset, data) in [(blocks.offset, Bytes::copy_from_slice(content)), (offset, bitmap)] {
            let token = self.env.allocate_id();
            self.send_record(blocks.index, offset, Content::Data(data), token, (OpId::default(), 0), false, fx);
        }
    }
}
