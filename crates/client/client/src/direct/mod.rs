//! Reads the files of a chunk server on this host instead of sending it the request. See
//! `docs/internals/protocols/direct-reads.md`.
//!
//! The other components emit their requests as usual, and this one takes those that the server's read map covers. Their timers
//! and the rules for delivering data therefore apply unchanged. On any doubt the request is sent after all, which looks like a
//! delay in the network.

mod backoff;
mod read;

use crate::env::Env;
use crate::servers::{ChunkServers, READ_LEASE_MARGIN};
use crate::session::Session;
use backoff::Backoff;
use bytes::Bytes;
use host::direct::{self, READS_MAX, SharedWords};
use host::disk::{DiskDone, Tag};
use host::node::Effects;
use marks::coverage_point;
use read::{Read, describe, queue_entries};
use read_map::{Plan, Reader, Wanted};
use std::collections::BTreeMap;
use types::{BLOCK, CsId, NodeId};
use wire::Msg;

/// The disk operations of one read have consecutive tags, starting at a multiple of this.
const EXTENTS_MAX: u32 = 32;
/// Reads from a disk that hangs keep their buffers after other members have answered.
const BLOCKS_MAX: usize = (32 << 20) / BLOCK as usize;

/// Counters of the reads that bypass a local chunk server.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
#[non_exhaustive]
pub struct DirectReadStats {
    /// Reads that passed all checks.
    pub reads: u64,
    /// Reads that were started directly, and then repeated through the server.
    pub retries: u64,
}

struct LocalStore {
    map: Reader,
    /// Distinguishes the maps that one server has shared over time.
    id: u64,
    backoff: Backoff,
    /// The entries of the disk's queue that the reads with this map take.
    queued: usize,
}

/// A request with the data that its server would have returned.
pub(crate) struct Completed {
    pub cs: CsId,
    pub request: Msg,
    pub data: Bytes,
}

#[derive(Default)]
pub(crate) struct DirectReads {
    stores: BTreeMap<CsId, LocalStore>,
    maps_received: u64,
    /// By the number in their first tag, each with the id of its map.
    reads: BTreeMap<u32, (u64, Box<Read>)>,
    next_number: u32,
    operations: usize,
    blocks: usize,
    stats: DirectReadStats,
}

impl DirectReads {
    pub fn stats(&self) -> DirectReadStats {
        self.stats
    }

    pub fn on_shared(&mut self, cs: CsId, memory: SharedWords) {
        if !self.stores.get(&cs).is_some_and(|store| store.map.is_reading(&memory)) {
            self.on_reset(cs);
            self.maps_received += 1;
            let (id, backoff) = (self.maps_received, Backoff::default());
            self.stores.extend(Reader::new(memory).map(|map| (cs, LocalStore { map, id, backoff, queued: 0 })));
        }
    }

    pub fn on_reset(&mut self, cs: CsId) {
        self.stores.remove(&cs);
    }

    /// Replaces the requests from position `first` of the effects by disk reads, where that is possible.
    pub fn intercept(&mut self, first: usize, servers: &ChunkServers, session: &Session, env: &Env, fx: &mut Effects) {
        if self.stores.is_empty() {
            return;
        }
        // The remaining messages keep their order, and the requests that were taken collect behind them.
        let mut kept = first;
        for at in first..fx.send.len() {
            if let (NodeId::Cs(cs), request) = &fx.send[at]
                && let Some((map, plan)) = self.plan(*cs, request, servers, session, env)
            {
                self.start(*cs, map, Read::new(request.clone(), plan, env.now()), fx);
            } else {
                fx.send.swap(kept, at);
                kept += 1;
            }
        }
        fx.send.truncate(kept);
    }

    fn plan(
        &self,
        cs: CsId,
        request: &Msg,
        servers: &ChunkServers,
        session: &Session,
        env: &Env,
    ) -> Option<(u64, Plan)> {
        let (wanted, blocks) = describe(request)?;
        let store = self.stores.get(&cs).filter(|store| !store.backoff.is_paused(env.now()))?;
        // The fetch expects the reply to renew a read lease that is about to end.
        let needs_reply =
            matches!(wanted, Wanted::Current(_)) && !servers.has_usable_read_lease(cs, READ_LEASE_MARGIN, session, env);
        if needs_reply || self.blocks + blocks.len() > BLOCKS_MAX || self.operations + EXTENTS_MAX as usize > READS_MAX
        {
            return None;
        }
        let plan = store.map.plan(wanted, blocks)?;
        let fits = plan.extents.len() <= EXTENTS_MAX as usize
            && store.queued + queue_entries(&plan) <= store.map.queue_depth();
        fits.then_some((store.id, plan))
    }

    fn start(&mut self, cs: CsId, map: u64, read: Read, fx: &mut Effects) {
        // The numbers wrap around, and a disk can hang for longer than that takes.
        let mut first = self.next_number;
        while self.reads.contains_key(&first) {
            first = first.wrapping_add(EXTENTS_MAX);
        }
        self.next_number = first.wrapping_add(EXTENTS_MAX);
        for (nth, operation) in (0..).zip(read.operations()) {
            fx.disk.push((direct::tag(cs, first + nth), operation));
            self.operations += 1;
        }
        self.blocks += read.blocks();
        self.stores.entry(cs).and_modify(|store| store.queued += read.queue_entries());
        self.reads.insert(first, (map, Box::new(read)));
    }

    /// Handles the result of a disk operation. After the last one of a read, returns the data or sends the request to the server.
    pub fn on_disk(&mut self, tag: Tag, done: DiskDone, env: &Env, fx: &mut Effects) -> Option<Completed> {
        let (cs, number) = direct::split_tag(tag);
        let (first, nth) = (number - number % EXTENTS_MAX, number % EXTENTS_MAX);
        let is_last = self.reads.get_mut(&first)?.1.on_disk(nth as usize, done);
        self.operations -= 1;
        let (map, read) = if is_last { self.reads.remove(&first)? } else { return None };
        self.blocks -= read.blocks();
        let is_valid = self.stores.get_mut(&cs).filter(|store| store.id == map).is_some_and(|store| {
            store.queued -= read.queue_entries();
            read.is_poor(env.now()).inspect(|is_poor| store.backoff.record(env.now(), *is_poor));
            read.is_valid(&store.map) || !env.rules().direct_reads_check_generations
        });
        match read.finish() {
            (request, Some(data)) if is_valid => {
                coverage_point!("client.direct-read");
                self.stats.reads += 1;
                Some(Completed { cs, request, data })
            }
            // If the block is corrupt or unreadable, the server's reply shows that again, and starts the repair.
            (request, _) => {
                coverage_point!("client.direct-read-retried");
                self.stats.retries += 1;
                fx.send.push((NodeId::Cs(cs), request));
                None
            }
        }
    }
}
