//! The read path. An application's read or extent query is clipped to the file size. It is then served from inline
//! data, or split into fetches whose results are overlaid with the buffered writes.

use crate::buffer::Location;
use crate::calls::{CallPurpose, Calls, Outcome};
use crate::chunks::{ChunkRange, FileChunks};
use crate::env::Env;
use crate::fetch::{Fetched, Fetches, Found, Purpose, Stalled};
use crate::lease::FileLease;
use crate::op::{ClientAnswer, ClientError};
use crate::operations::{OpKind, Operations};
use crate::write::FileWrites;
use bytes::Bytes;
use marks::coverage_point;
use std::collections::{BTreeSet, VecDeque};
use types::{BLOCK, INLINE_MAX, LeaseEpoch, Nanos};
use wire::names::{MetaError, MetaOp, MetaOutcome};

/// A read of up to this size is not split at record boundaries.
const PART_MAX: u64 = 2 << 20;
/// An extent query proceeds in steps of this many bytes, and skips long holes between them.
const EXTENTS_STEP: u64 = 1 << 30;

/// The tickets of one file's reads and extent queries that have not been started, in submission order.
#[derive(Debug, Default)]
pub(crate) struct ReadQueue(VecDeque<u64>);

impl ReadQueue {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
    pub fn push(&mut self, ticket: u64) {
        self.0.push_back(ticket);
    }
    /// Puts a read back at the front.
    pub fn requeue(&mut self, ticket: u64) {
        self.0.push_front(ticket);
    }
    pub fn next(&self) -> Option<u64> {
        self.0.front().copied()
    }
    pub fn pop(&mut self) {
        self.0.pop_front();
    }
    pub fn remove(&mut self, tickets: &[u64]) {
        self.0.retain(|ticket| !tickets.contains(ticket));
    }
    pub fn take_all(&mut self) -> impl Iterator<Item = u64> + use<> {
        std::mem::take(&mut self.0).into_iter()
    }
}

/// What the next read is waiting for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Missing {
    /// Whether the content is inline.
    Location,
    /// The leader's confirmation of the lease, because no chunk read lease covers the file size or content served from
    /// memory (R3).
    Confirmation,
}

/// Advances the read path of one file.
pub(crate) struct Reader<'a> {
    pub queue: &'a mut ReadQueue,
    pub lease: &'a FileLease,
    pub chunks: &'a mut FileChunks,
    /// The front end may serve cached pages, so no other client can be writing (C1).
    pub is_in_contact: bool,
    pub writes: &'a FileWrites,
    pub fetches: &'a mut Fetches,
    pub stalled: &'a mut Stalled,
    pub calls: &'a mut Calls,
    pub ops: &'a mut Operations,
    pub env: &'a mut Env,
}

impl Reader<'_> {
    /// Starts the queued reads that belong to the current lease. Their fetches are stalled until they are sent.
    pub fn start_reads(&mut self) -> Result<(), Missing> {
        while let Some(ticket) = self.queue.next() {
            if self.writes.size().visible() > 0 && self.writes.buffer().location() == Location::Unknown {
                return Err(Missing::Location);
            }
            match self.ops.get(ticket) {
                Some((since, _)) if self.lease.is_for_next_lease(since) => break,
                Some((since, &OpKind::Read { offset, wanted, .. })) => {
                    self.start_read(ticket, since, offset, wanted)?
                }
                Some((since, &OpKind::Extents { offset, length, .. })) => {
                    self.start_extent_query(ticket, since, offset, length)?
                }
                _ => {}
            }
            self.queue.pop();
        }
        Ok(())
    }
    fn start_read(&mut self, ticket: u64, since: Nanos, offset: u64, wanted: u32) -> Result<(), Missing> {
        let in_memory = self.writes.buffer().dirty_inline_content();
        let length = self.clip(ticket, since, (offset, wanted.into()), in_memory.is_some())?;
        if length == 0 {
            self.complete(ticket, Bytes::new());
        } else if let Some(content) = in_memory {
            self.complete(ticket, slice_inline(content, offset, length as usize));
        } else if self.writes.buffer().is_inline() {
            self.calls.call(CallPurpose::Application(ticket), MetaOp::ReadBody { ino: self.lease.ino() });
        } else {
            self.add_fetches(ticket, offset, length, false);
        }
        Ok(())
    }
    fn start_extent_query(&mut self, ticket: u64, since: Nanos, offset: u64, wanted: u64) -> Result<(), Missing> {
        let length = self.clip(ticket, since, (offset, wanted), self.writes.buffer().is_inline())?;
        if self.writes.buffer().is_inline() {
            // Everything beyond the inline size limit is a hole.
            self.ops.add_extents(ticket, [(offset, (offset + length).min(INLINE_MAX as u64).saturating_sub(offset))]);
        } else if length > 0 {
            self.start_extent_step(ticket, offset, offset + length);
        }
        self.ops.finish_if_idle(ticket, self.env.now());
        Ok(())
    }
    fn start_extent_step(&mut self, ticket: u64, start: u64, end: u64) {
        let step_end = end.min(start + EXTENTS_STEP);
        // If the result comes too late for this step, it serves the next.
        if let Some(base) = self.lease.base_at(step_end).filter(|_| step_end < end) {
            self.fetches.search_base(self.chunks, self.lease.ino(), base, step_end);
        }
        self.add_fetches(ticket, start, step_end - start, true);
    }
    /// Continues an extent query after the step that ends at `at`.
    fn continue_extent_query(&mut self, ticket: u64, at: u64) {
        let Some((since, &OpKind::Extents { offset, length, may_end_early, .. })) = self.ops.get(ticket) else {
            return;
        };
        let end = offset + length;
        let at = at.min(end);
        // Within a clone's base, a fetch accepts an old map, and proves instead that the lease is still valid.
        let since = if self.lease.base_at(at).is_some() { Nanos::ZERO } else { since };
        // Only a fetch waits for data whose chunk has yet to be allocated.
        let next = if self.writes.has_unissued() { at } else { self.chunks.skip_hole(self.lease, at, since).min(end) };
        if at < next {
            self.ops.add_extents(ticket, self.writes.buffer().extents().ranges(at, next));
        }
        if may_end_early {
            self.ops.clip_read(ticket, next - offset, LeaseEpoch::NONE);
        } else if next < end {
            self.start_extent_step(ticket, next, end);
            self.env.resume(self.lease.ino());
        }
    }
    /// Clips an operation to the file size and returns its length.
    fn clip(
        &mut self,
        ticket: u64,
        since: Nanos,
        (offset, wanted): (u64, u64),
        is_from_memory: bool,
    ) -> Result<u64, Missing> {
        let length = wanted.min(self.writes.size().visible().saturating_sub(offset));
        if (length < wanted || is_from_memory) && !self.is_in_contact && !self.chunks.is_confirmed_since(since) {
            return Err(Missing::Confirmation);
        }
        self.ops.clip_read(ticket, length, self.lease.epoch().unwrap_or_default());
        Ok(length)
    }
    /// Splits a range into fetches of whole blocks.
    fn add_fetches(&mut self, ticket: u64, offset: u64, length: u64, is_extents: bool) {
        let (log2, record_max) = (self.chunks.chunk_log2(), u64::from(self.env.config().record_max));
        let block = u64::from(BLOCK);
        let (start, end) = (offset / block * block, (offset + length).div_ceil(block) * block);
        let splits_at_records = !is_extents && end - start > PART_MAX;
        let mut at = start;
        while at < end {
            let chunk_end = ((at >> log2) + 1) << log2;
            let record_end = if splits_at_records { at - at % record_max + record_max } else { u64::MAX };
            let to = end.min(chunk_end).min(record_end);
            let (index, within) = ((at >> log2) as u32, (at & ((1 << log2) - 1)) as u32);
            let range = ChunkRange { index, offset: within, length: (to - at) as u32 };
            let purpose = if is_extents {
                Purpose::Extents { ticket, ends_step: to == end }
            } else {
                Purpose::Read { ticket, at: (at - start) as usize }
            };
            self.fetches.add(self.lease.ino(), purpose, range, self.stalled, self.env);
            self.ops.add_parts(ticket, 1);
            at = to;
        }
    }

    /// Adds the result of a fetch to its operation.
    pub fn on_fetched(&mut self, Fetched { purpose, range, found, .. }: Fetched) {
        let Some(ticket) = purpose.ticket() else { return };
        let (start, dirty) = (range.file_offset(self.chunks.chunk_log2()), self.writes.buffer().extents());
        let end = start + u64::from(range.length);
        let (mut error, is_step_end) = (None, matches!(purpose, Purpose::Extents { ends_step: true, .. }));
        match (found, purpose) {
            (Found::Data(mut data), Purpose::Read { at, .. }) => {
                if dirty.overlaps(start, end) {
                    let mut merged = data.to_vec();
                    dirty.overlay(start, &mut merged);
                    data = merged.into();
                }
                let held = self.lease.held().map_or(LeaseEpoch::NONE, |lease| lease.epoch);
                if self.ops.add_data(ticket, at, data).is_some_and(|epoch| epoch != held)
                    && self.env.config().keeps_pages
                {
                    coverage_point!("client.read-over-leases");
                    // The size and the other parts were read under an earlier lease and would be stale in the front
                    // end's cache.
                    return self.restart(ticket);
                }
            }
            (Found::Extents(runs), _) => {
                let chunk_base = start - u64::from(range.offset);
                let stored =
                    runs.into_iter().map(|(offset, length)| (chunk_base + u64::from(offset), u64::from(length)));
                self.ops.add_extents(ticket, stored.chain(dirty.ranges(start, end)));
                if is_step_end {
                    self.continue_extent_query(ticket, end);
                }
            }
            (Found::Failed(cause), _) => error = Some(cause),
            _ => error = Some(ClientError::DataLost),
        }
        self.ops.finish_part(ticket, error, self.env.now());
    }
    /// Handles the inline data that was fetched for a read. Returns false if the inode has none.
    #[must_use]
    pub fn on_inline_data(&mut self, ticket: u64, outcome: Outcome) -> bool {
        let Some(&OpKind::Read { offset, length, .. }) = self.ops.kind(ticket) else { return true };
        if self.env.config().keeps_pages && self.lease.held().is_none() {
            coverage_point!("client.inline-data-without-lease");
            // Another client may have written the file since, and the front end would get no notice to drop the data.
            self.restart(ticket);
            return true;
        }
        match outcome {
            Ok(MetaOutcome::Body(content)) => self.complete(ticket, slice_inline(&content, offset, length as usize)),
            // The content has moved to chunks, possibly by this client while the request was in flight.
            Err(MetaError::Invalid) => {
                self.queue.push(ticket);
                return false;
            }
            other => {
                let error = ClientError::Meta(other.err().unwrap_or(MetaError::Invalid));
                self.ops.finish(ticket, Some(error), self.env.now());
            }
        }
        true
    }
    fn complete(&mut self, ticket: u64, data: Bytes) {
        self.ops.complete(ticket, Ok(ClientAnswer::Data(data)), self.env.now());
    }

    /// Requeues reads that were split under this client's own lease, so that they go through the write proxy.
    pub fn restart_stalled(&mut self) {
        let ticket_of = |id: u64| self.fetches.get(id)?.0.ticket();
        let tickets: BTreeSet<u64> = self.stalled.ids().into_iter().filter_map(ticket_of).collect();
        tickets.into_iter().for_each(|ticket| self.restart(ticket));
    }
    /// Restarts a read from the beginning.
    fn restart(&mut self, ticket: u64) {
        self.fetches.cancel(|purpose| purpose.ticket() == Some(ticket), self.stalled);
        if self.ops.restart_read(ticket) {
            self.queue.push(ticket);
            self.env.resume(self.lease.ino());
        }
    }
}

/// Returns `length` bytes of a small file. A file that was extended may be longer than its inline data.
fn slice_inline(content: &[u8], offset: u64, length: usize) -> Bytes {
    let start = (offset as usize).min(content.len());
    let mut data = content[start..(start + length).min(content.len())].to_vec();
    data.resize(length, 0);
    data.into()
}
