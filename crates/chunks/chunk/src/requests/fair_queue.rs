//! A bounded queue of requests that serves several *flows*, such as files or clients, in proportion to the work that they cause
//! (start-time fair queuing). A burst in one flow therefore delays another by about one request.
//!
//! Within a flow, the chunks take turns in order of arrival, and the requests for one chunk are sorted. A repeated request
//! replaces the queued one, and a resent record overtakes its successors, which would otherwise be refused for the gap.

use marks::invariant;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use types::ChunkId;

/// Identifies a request within its flow: its chunk, and its rank among the requests for that chunk.
pub(super) type Key = (ChunkId, [u64; 2]);

struct Flow<T> {
    /// Each request with its size.
    requests: BTreeMap<Key, (T, u64)>,
    /// One element for each request.
    turns: VecDeque<ChunkId>,
    bytes: u64,
    /// The work that the flow has been charged for, on the scale of [`FairQueue::clock`].
    served: u64,
}

impl<T> Flow<T> {
    fn keys_of(&self, chunk: ChunkId) -> impl DoubleEndedIterator<Item = Key> {
        self.requests.range((chunk, [0; 2])..=(chunk, [u64::MAX; 2])).map(|(key, _)| *key)
    }

    fn first(&self) -> Option<Key> {
        self.keys_of(*self.turns.front()?).next()
    }
}

pub(super) struct FairQueue<F, T> {
    /// No flow is empty.
    flows: BTreeMap<F, Flow<T>>,
    order: BTreeSet<(u64, F)>,
    /// Where a new flow starts: at the charge of the flow that was served last.
    clock: u64,
    bytes: u64,
}

impl<F, T> Default for FairQueue<F, T> {
    fn default() -> FairQueue<F, T> {
        FairQueue { flows: BTreeMap::new(), order: BTreeSet::new(), clock: 0, bytes: 0 }
    }
}

impl<F: Copy + Ord, T> FairQueue<F, T> {
    pub fn is_empty(&self) -> bool {
        self.flows.is_empty()
    }

    pub fn contains(&self, flow: F) -> bool {
        self.flows.contains_key(&flow)
    }

    /// The sum of the sizes of all requests.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// The flows, starting with the one that is to be served next.
    pub fn flows(&self) -> impl Iterator<Item = F> {
        self.order.iter().map(|(_, flow)| *flow)
    }

    pub fn front(&self, flow: F) -> Option<&T> {
        let flow = self.flows.get(&flow)?;
        flow.requests.get(&flow.first()?).map(|(request, _)| request)
    }

    pub fn push_back(&mut self, flow: F, key: Key, request: T, size: u64) {
        self.insert(flow, key, (request, size), VecDeque::push_back);
    }

    /// Requeues a request that has been removed, but cannot be served yet.
    pub fn push_front(&mut self, flow: F, key: Key, request: T, size: u64) {
        self.insert(flow, key, (request, size), VecDeque::push_front);
    }

    fn insert(&mut self, id: F, key: Key, entry: (T, u64), add_turn: fn(&mut VecDeque<ChunkId>, ChunkId)) {
        let flow = self.flows.entry(id).or_insert_with(|| {
            self.order.insert((self.clock, id));
            Flow { requests: BTreeMap::new(), turns: VecDeque::new(), bytes: 0, served: self.clock }
        });
        let (size, replaced) = (entry.1, flow.requests.insert(key, entry).map(|(_, size)| size));
        if replaced.is_none() {
            add_turn(&mut flow.turns, key.0);
        }
        flow.bytes = flow.bytes + size - replaced.unwrap_or(0);
        self.bytes = self.bytes + size - replaced.unwrap_or(0);
        self.check_invariants(id);
    }

    /// Removes the first request of a flow, and charges the flow for its `work`. Returns the request with its size.
    pub fn pop_front(&mut self, id: F, work: impl FnOnce(&T) -> u64) -> Option<(T, u64)> {
        let flow = self.flows.get_mut(&id)?;
        let key = flow.first()?;
        flow.turns.pop_front();
        self.order.remove(&(flow.served, id));
        // A flow that could not be served for some time has saved up nothing.
        self.clock = self.clock.max(flow.served);
        flow.served = self.clock + work(&flow.requests[&key].0);
        self.order.insert((flow.served, id));
        self.remove(id, key)
    }

    /// Drops the newest requests of the largest flows until at most `bytes_max` are queued, or only one request.
    pub fn trim(&mut self, bytes_max: u64) {
        while self.bytes > bytes_max {
            let is_only_flow = self.flows.len() == 1;
            let Some((&id, flow)) = self.flows.iter_mut().max_by_key(|(_, flow)| (flow.bytes, flow.served)) else {
                return;
            };
            if is_only_flow && flow.turns.len() == 1 {
                return;
            }
            let key = flow.turns.pop_back().and_then(|chunk| flow.keys_of(chunk).next_back());
            self.remove(id, key.expect("each turn has a request"));
        }
    }

    /// Removes a flow, and returns its requests in the order of their keys.
    pub fn take_flow(&mut self, id: F) -> Vec<T> {
        let Some(flow) = self.flows.remove(&id) else { return Vec::new() };
        self.order.remove(&(flow.served, id));
        self.bytes -= flow.bytes;
        flow.requests.into_values().map(|(request, _)| request).collect()
    }

    /// The caller has removed the request's turn.
    fn remove(&mut self, id: F, key: Key) -> Option<(T, u64)> {
        let flow = self.flows.get_mut(&id)?;
        let (request, size) = flow.requests.remove(&key)?;
        flow.bytes -= size;
        self.bytes -= size;
        if flow.requests.is_empty() {
            self.take_flow(id);
        }
        self.check_invariants(id);
        Some((request, size))
    }

    /// Checks the totals, and the flow that has changed.
    fn check_invariants(&self, id: F) {
        invariant!(self.order.len() == self.flows.len(), "each flow has one place in the order");
        invariant!(!self.flows.is_empty() || self.bytes == 0, "an empty queue counts no bytes");
        invariant!(
            self.flows.get(&id).is_none_or(|flow| !flow.turns.is_empty() && flow.turns.len() == flow.requests.len()),
            "a flow has requests, and one turn for each"
        );
        invariant!(
            self.flows.get(&id).is_none_or(|flow| flow.bytes <= self.bytes),
            "the total includes the bytes of each flow"
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each request is its own rank, and its work.
    fn push(queue: &mut FairQueue<char, u64>, flow: char, ranks: impl IntoIterator<Item = u64>) {
        ranks.into_iter().for_each(|rank| queue.push_back(flow, (ChunkId(1), [0, rank]), rank, 1));
    }

    fn drain(queue: &mut FairQueue<char, u64>) -> Vec<u64> {
        let next = || {
            let flow = queue.flows().next()?;
            queue.pop_front(flow, |work| *work).map(|(request, _)| request)
        };
        std::iter::from_fn(next).collect()
    }

    #[test]
    fn small_requests_overtake_a_burst_of_large_ones() {
        let mut queue = FairQueue::default();
        push(&mut queue, 'a', 100..103);
        push(&mut queue, 'b', 1..4);
        assert_eq!(drain(&mut queue), [100, 1, 2, 3, 101, 102]);
        assert!(queue.is_empty() && queue.bytes() == 0);
    }

    #[test]
    fn repeated_requests_take_no_space_and_restore_the_order() {
        let mut queue = FairQueue::default();
        push(&mut queue, 'a', [2, 3, 1, 2, 3]);
        assert_eq!((queue.bytes(), drain(&mut queue)), (3, vec![1, 2, 3]));
    }

    #[test]
    fn the_largest_flow_loses_its_newest_requests() {
        let mut queue = FairQueue::default();
        push(&mut queue, 'a', 10..20);
        push(&mut queue, 'b', 1..3);
        queue.trim(5);
        assert_eq!((queue.take_flow('a'), queue.bytes()), (vec![10, 11, 12], 2));
        queue.trim(0);
        assert_eq!(drain(&mut queue), [1]);
    }
}
