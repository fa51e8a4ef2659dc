//! Holds back the messages whose cost grows with their size. After a change of leader, every client declares its leases
//! and every chunk server lists its replicas at once. Heartbeats and other small messages overtake those that wait here.

use crate::budget::ENTRIES_PER_UNIT;
use std::collections::{BTreeMap, VecDeque};
use types::{NodeId, SessionId};
use wire::{CsToMds, Msg, ToMds};

/// What a large message is about. Its sender repeats it until it is answered, so only the newest is kept.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Subject {
    Attach,
    Inventory,
    Fence(SessionId),
}

/// Returns the subject and the cost of a large message. `servers` is the number of chunk servers.
fn classify(message: &Msg, servers: usize) -> Option<(Subject, usize)> {
    match message {
        Msg::ToMds(ToMds::Attach { held, .. }) => Some((Subject::Attach, held.len() + servers / ENTRIES_PER_UNIT)),
        Msg::CsToMds(CsToMds::Inventory { replicas, .. }) => {
            Some((Subject::Inventory, replicas.len() / ENTRIES_PER_UNIT))
        }
        Msg::CsToMds(CsToMds::SessionFenced { session, reports, .. }) => {
            Some((Subject::Fence(*session), reports.len()))
        }
        _ => None,
    }
}

/// The waiting messages. Clients go first, because their I/O depends on it.
#[derive(Debug, Default)]
pub(crate) struct Backlog {
    messages: BTreeMap<(NodeId, Subject), (Msg, usize)>,
    order: VecDeque<(NodeId, Subject)>,
    attaches: VecDeque<(NodeId, Subject)>,
}

impl Backlog {
    /// Returns a message that can be handled now, with its cost, and keeps any other.
    pub fn admit(&mut self, from: NodeId, message: Msg, servers: usize, has_budget: bool) -> Option<(Msg, usize)> {
        let Some((subject, cost)) = classify(&message, servers) else { return Some((message, 0)) };
        if has_budget && self.messages.is_empty() {
            return Some((message, cost + 1));
        }
        if self.messages.insert((from, subject), (message, cost + 1)).is_none() {
            if subject == Subject::Attach { &mut self.attaches } else { &mut self.order }.push_back((from, subject));
        }
        None
    }

    /// Returns the next message with its sender and cost.
    pub fn pop(&mut self) -> Option<(NodeId, Msg, usize)> {
        let mut keys = std::iter::from_fn(|| self.attaches.pop_front().or_else(|| self.order.pop_front()));
        keys.find_map(|key| self.messages.remove(&key).map(|(message, cost)| (key.0, message, cost)))
    }

    /// Drops the messages of a node whose connection has broken.
    pub fn forget(&mut self, node: NodeId) {
        let all = (node, Subject::Attach)..=(node, Subject::Fence(SessionId(u64::MAX)));
        self.messages.extract_if(all, |_, _| true).for_each(drop);
    }

    /// Returns true if a client is waiting to attach.
    pub fn has_attach(&self, client: NodeId) -> bool {
        self.messages.contains_key(&(client, Subject::Attach))
    }
}
