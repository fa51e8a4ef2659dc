//! The blocks of a fetch that its chunk does not have, and that come from a stripe or from a clone's base.
//!
//! The base never changes, but another client may have written those blocks if this one has lost its lease unknowingly. That
//! client is granted the file only after all its chunks have been fenced, so the read leases of any one of them rule it out.

use super::{Fetch, Fetched, Fetcher, Fetches, Found, HEDGE_DELAY, Purpose};
use crate::bitmap::{Runs, clip};
use crate::chunks::{ChunkRange, FileChunks, Ready};
use crate::env::BUSY_TICK;
use crate::op::ClientError;
use crate::servers::READ_LEASE_MARGIN;
use crate::snapshots::{Goal, JobResult, Order, Output, Owner};
use host::node::Effects;
use marks::coverage_point;
use types::{BLOCK, InodeId, Nanos};
use wire::file_snapshots::Base;

/// The leader's confirmation is renewed when it has less than this left.
const CONFIRMATION_MARGIN: Nanos = Nanos::from_millis(250);

#[derive(Debug)]
pub(super) struct Inherited {
    /// In bytes of the file.
    runs: Runs,
    /// Nothing is read from the clone's own chunk.
    pub is_whole: bool,
    attempt: u64,
    output: Option<Output>,
}

/// What a fetch of a clone has to read.
pub(super) enum Sources {
    Wait,
    Failed(ClientError),
    Own,
    /// Some or all of it, in bytes of the file.
    Base {
        runs: Runs,
        is_whole: bool,
    },
}

impl Inherited {
    pub fn has_arrived(&self) -> bool {
        self.output.is_some()
    }

    /// Combines the base's part with what the clone's own chunk has. `start` is the fetch's offset in the file.
    pub fn merge(self, own: Option<Found>, range: ChunkRange, start: u64) -> Found {
        match (self.output, own) {
            (Some(Output::Data(data)), None) => Found::Data(data),
            (Some(Output::Data(data)), Some(Found::Data(own))) => {
                let (mut merged, first) = (own.to_vec(), self.runs.first().map_or(0, |run| run.start));
                for run in self.runs {
                    let inherited = &data[(run.start - first) as usize..(run.end - first) as usize];
                    merged[(run.start - start) as usize..][..inherited.len()].copy_from_slice(inherited);
                }
                Found::Data(merged.into())
            }
            (Some(Output::Runs(runs)), own) => {
                // The data of a write whose bitmap record was lost counts too, so that flattening overwrites it.
                let mut all = if let Some(Found::Extents(own)) = own { own } else { Vec::new() };
                let origin = start - u64::from(range.offset);
                all.extend(runs.into_iter().map(|run| ((run.start - origin) as u32, (run.end - run.start) as u32)));
                Found::Extents(all)
            }
            _ => Found::Failed(ClientError::DataLost),
        }
    }
}

impl Fetches {
    /// Returns the reads of bases that have to be started.
    pub fn take_orders(&mut self) -> Vec<Order> {
        std::mem::take(&mut self.orders)
    }
    pub fn has_orders(&self) -> bool {
        !self.orders.is_empty()
    }
    pub fn add_order(&mut self, order: Order) {
        self.orders.push(order);
    }
    /// Finds out where the hole at `offset` in a clone's base ends, unless that is known.
    pub fn search_base(&mut self, chunks: &mut FileChunks, ino: InodeId, base: Base, offset: u64) {
        if let Some(offset) = chunks.base_holes.begin_search(base, offset) {
            let (source, runs) = (base.snapshot, std::iter::once(offset..u64::MAX).collect());
            let owner = Owner::BaseHole { ino, base: source, offset };
            self.add_order(Order { owner, goal: Goal::Allocated, source, runs, limit: u64::MAX, stripe: None });
        }
    }
    /// Returns the fetches that have their data, and lack only the proof that it is current.
    pub fn take_unvalidated(&mut self) -> Vec<u64> {
        std::mem::take(&mut self.unvalidated)
    }
}

impl Fetcher<'_> {
    /// Loads the bitmap of a chunk that is ready for use. Returns `None` until it is known.
    pub fn ensure_bitmap(&mut self, index: u32) -> Option<Result<(), ClientError>> {
        if let Some(range) = self.chunks.begin_loading_bitmap(index) {
            let ino = self.lease.ino();
            self.fetches.add(ino, Purpose::Bitmap { ino }, range, self.stalled, self.env);
            self.env.resume(ino);
        }
        self.chunks.bitmap(index).map(|bitmap| bitmap.map(drop))
    }

    pub(super) fn find_sources(
        &mut self,
        range: ChunkRange,
        base: Base,
        is_extents: bool,
        fx: &mut Effects,
    ) -> Sources {
        let start = range.file_offset(self.chunks.chunk_log2());
        let whole = Runs::from_iter(std::iter::once(start..start + u64::from(range.length)));
        // The absence of a chunk is validated like the data.
        match self.chunk_handler().prepare(range.index, false, Nanos::ZERO, fx) {
            Ready::Wait => return Sources::Wait,
            Ready::Lost => return Sources::Failed(ClientError::DataLost),
            Ready::Hole => return Sources::Base { runs: whole, is_whole: true },
            Ready::Yes => {}
        }
        self.ensure_bitmap(range.index);
        let bitmap = match self.chunks.bitmap(range.index) {
            Some(Err(error)) => return Sources::Failed(error),
            Some(Ok(_)) if self.chunks.is_marking(range) && self.env.rules().clone_reads_await_bitmaps => {
                coverage_point!("client.read-waits-for-bitmap");
                return Sources::Wait;
            }
            Some(Ok(bitmap)) => bitmap,
            None => return Sources::Wait,
        };
        let inheritable = Runs::from_iter(clip(&whole, 0..base.size.next_multiple_of(BLOCK.into())));
        match bitmap.split(start - u64::from(range.offset), &inheritable).1 {
            runs if runs.is_empty() => Sources::Own,
            runs => Sources::Base { is_whole: runs == whole && !is_extents, runs },
        }
    }

    /// Starts to read the base for a fetch that is no longer stalled.
    pub(super) fn read_base(&mut self, id: u64, base: Base, runs: Runs, is_whole: bool, fx: &mut Effects) {
        let attempt = self.env.allocate_id();
        let Some(fetch) = self.fetches.window.get_mut(&id) else { return };
        let goal = if fetch.purpose.is_extents() { Goal::Allocated } else { Goal::Data };
        fetch.inherited = Some(Box::new(Inherited { runs: runs.clone(), is_whole, attempt, output: None }));
        let owner = Owner::Fetch { id, attempt };
        let stripe = self.chunks.current_stripe(self.lease, fetch.range.index);
        self.fetches.orders.push(Order { owner, goal, source: base.snapshot, runs, limit: base.size, stripe });
        if is_whole {
            self.request_proof(id, fx);
        }
        self.env.wake_within(BUSY_TICK);
    }

    /// Handles what has been read from the base.
    #[must_use]
    pub fn on_base(&mut self, id: u64, attempt: u64, result: JobResult, fx: &mut Effects) -> Option<Fetched> {
        let fetch = self.fetches.window.get_mut(&id)?;
        let inherited = fetch.inherited.as_mut().filter(|inherited| inherited.attempt == attempt)?;
        match result {
            Ok((output, _)) => inherited.output = Some(output),
            // The clone may have been flattened, or the stripe replaced, after this client has lost its lease, which the leader
            // then says.
            Err(error @ (ClientError::SnapshotDeleted | ClientError::LeaseLost))
                if error == ClientError::LeaseLost || !self.chunks.is_confirmed_since(fetch.begun) =>
            {
                self.chunk_handler().request_confirmation(fx);
                self.fetches.stall(id, self.stalled, self.env);
                return None;
            }
            Err(error) => return self.finish(id, Found::Failed(error), true),
        }
        self.deliver(id, fx)
    }

    /// Delivers a fetch that comes entirely from the base, once the lease is known to have been valid after it began.
    pub(super) fn deliver_inherited(&mut self, id: u64, fx: &mut Effects) -> Option<Fetched> {
        let (now, rules) = (self.env.now(), self.env.rules());
        let Fetch { purpose, range, since, invalidated, inherited, .. } = self.fetches.window.get(&id)?;
        let output = inherited.as_ref()?.output.as_ref()?;
        if *invalidated {
            self.fetches.stall(id, self.stalled, self.env);
            return None;
        }
        let sequencer = self.chunks.any_ready(range.index).and_then(|index| self.chunks.sequencer(index));
        let has_read_leases = sequencer.is_some_and(|sequencer| {
            let members = sequencer.view().members.iter();
            let leases =
                members.filter(|m| self.servers.has_usable_read_lease(m.cs, Nanos::ZERO, self.session, self.env));
            leases.count() >= sequencer.read_leases_needed() && !self.session.has_expired(now)
        });
        let is_vouched_for = self.chunks.is_confirmed_beyond(now) && !self.session.has_expired(now);
        let is_validated = has_read_leases
            || is_vouched_for
            || self.chunks.is_confirmed_since(*since)
            || !rules.inherited_reads_validated;
        let needs_renewal =
            is_vouched_for && !has_read_leases && !self.chunks.is_confirmed_beyond(now + CONFIRMATION_MARGIN);
        let data = if let Output::Data(data) = output { Some(&data[..]) } else { None };
        if !is_validated && !self.is_only_for_record(purpose, data) {
            coverage_point!("client.inherited-unvalidated");
            self.request_proof(id, fx);
            if !self.fetches.unvalidated.contains(&id) {
                self.fetches.unvalidated.push(id);
            }
            return None;
        }
        let (range, start) = (*range, range.file_offset(self.chunks.chunk_log2()));
        let found = self.fetches.window.get_mut(&id)?.inherited.take()?.merge(None, range, start);
        if needs_renewal {
            self.chunk_handler().request_confirmation(fx);
        }
        self.finish(id, found, is_validated)
    }

    /// Requests read leases, or the leader's confirmation if there are none to be had.
    fn request_proof(&mut self, id: u64, fx: &mut Effects) {
        let Some(fetch) = self.fetches.window.get(&id) else { return };
        let (now, is_encoded) = (self.env.now(), self.chunks.stripe(fetch.range.index).is_some());
        let is_slow = now.since(fetch.since) >= HEDGE_DELAY;
        if self.chunks.is_confirmed_beyond(now + CONFIRMATION_MARGIN) {
            // Further reads of stripes are covered.
        } else if self.chunks.any_ready(fetch.range.index).is_none() {
            self.chunk_handler().request_confirmation(fx);
            // The servers of that chunk may be down, which must not keep a stripe from being read.
            if !is_encoded {
                self.chunk_handler().prepare(0, false, Nanos::ZERO, fx);
            }
        } else if is_slow || self.lease.lacks_read_leases(self.session) {
            self.chunk_handler().request_confirmation(fx);
        }
        self.request_read_leases(id, READ_LEASE_MARGIN, fx);
    }
}
