//! Linearizable reads. A read waits until all entries that were committed before it have been applied.

use super::RaftLog;
use crate::context::Context;
use crate::requests::{MapRequest, OpRequest};
use std::collections::BTreeMap;
use types::Nanos;

/// The reads that share a read index.
#[derive(Default)]
pub(crate) struct ReadBatch {
    pub maps: Vec<MapRequest>,
    pub queries: Vec<OpRequest>,
}

pub(super) struct ReadQueue {
    /// The reads for which no read index has been requested yet.
    new: ReadBatch,
    /// The other reads, by the number of their request.
    waiting: BTreeMap<u64, ReadBatch>,
    /// The confirmed requests, each with the log index that it waits for.
    confirmed: Vec<(u64, u64)>,
    next_request: u64,
}

impl ReadQueue {
    pub fn new() -> ReadQueue {
        ReadQueue { new: ReadBatch::default(), waiting: BTreeMap::new(), confirmed: Vec::new(), next_request: 1 }
    }

    pub fn clear(&mut self) {
        *self = ReadQueue { next_request: self.next_request, ..ReadQueue::new() };
    }

    pub fn confirm(&mut self, number: u64, index: u64) {
        self.confirmed.push((number, index));
    }

    fn next_number(&mut self) -> u64 {
        self.next_request += 1;
        self.next_request - 1
    }
}

impl RaftLog {
    pub fn queue_query(&mut self, query: OpRequest) {
        self.reads.new.queries.push(query);
    }

    pub fn queue_map(&mut self, request: MapRequest) {
        self.reads.new.maps.push(request);
    }

    /// Requests one read index for all reads that were queued since the last call.
    pub fn request_read_index(&mut self, cx: &Context) {
        if self.reads.new.queries.is_empty() && self.reads.new.maps.is_empty() {
            return;
        }
        let number = self.reads.next_number();
        let batch = std::mem::take(&mut self.reads.new);
        // Every acknowledged write has been applied here, so under a leader lease the local state is current.
        let requested = if self.leader_lease.is_valid(cx.now) || !cx.rules.reads_confirmed {
            self.reads.confirm(number, 0);
            Ok(())
        } else {
            self.leader_lease.request_sent(number, cx.now);
            self.consensus.read_index(number)
        };
        match requested {
            Ok(()) => _ = self.reads.waiting.insert(number, batch),
            Err(_) if cx.is_leader() => self.reads.new = batch, // Retry on the next call.
            Err(_) => {}
        }
    }

    /// Removes and returns the reads whose read index has been applied.
    pub fn take_ready_reads(&mut self, cx: &Context) -> Vec<ReadBatch> {
        let applied = cx.state.position().index;
        let ready = self.reads.confirmed.extract_if(.., |(_, index)| *index <= applied);
        ready.filter_map(|(number, _)| self.reads.waiting.remove(&number)).collect()
    }

    /// Asks a majority to confirm the leadership, which renews the leader lease.
    pub fn confirm_leadership(&mut self, cx: &Context) {
        let number = self.reads.next_number();
        if self.consensus.read_index(number).is_ok() {
            self.leader_lease.request_sent(number, cx.now);
        }
    }

    /// Returns true if no other server can have become leader by the past time `then`.
    pub fn was_leader_at(&self, cx: &Context, then: Nanos) -> bool {
        self.leader_lease.covers(then, cx.now)
    }
}
