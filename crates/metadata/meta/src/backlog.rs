//! Holds back the messages whose cost grows with the cluster. After a change of leader, every client declares its leases
//! and every chunk server lists its replicas at once. Heartbeats and other small messages overtake those that wait here.

use crate::budget::{ENTRIES_PER_UNIT, TURN_BUDGET};
use std::collections::{BTreeMap, VecDeque};
use types::{NodeId, SessionId};
use wire::{CsToMds, Msg, ToMds};

/// What a costly message is about, in order of priority. Its sender repeats it until it is answered, so only the newest is
/// kept.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Subject {
    /// A server that is not registered in time counts as dead.
    Register,
    Attach,
    Fence(SessionId),
    Inventory,
}

impl Subject {
    fn queue(self) -> usize {
        match self {
            Subject::Register => 0,
            Subject::Attach => 1,
            Subject::Fence(_) => 2,
            Subject::Inventory => 3,
        }
    }
}

/// Returns the subject and the cost of a costly message. Replies list the `peers`: chunk servers and sessions.
fn classify(message: &Msg, peers: usize) -> Option<(Subject, usize)> {
    Some(match message {
        Msg::CsToMds(CsToMds::Register { .. }) => (Subject::Register, peers / ENTRIES_PER_UNIT),
        Msg::ToMds(ToMds::Attach { held, .. }) => (Subject::Attach, held.len() + peers / ENTRIES_PER_UNIT),
        Msg::CsToMds(
            CsToMds::SessionFenced { session, reports, .. } | CsToMds::SessionFencedPart { session, reports, .. },
        ) => (Subject::Fence(*session), reports.len()),
        Msg::CsToMds(CsToMds::Inventory { replicas, .. }) => (Subject::Inventory, replicas.len() / ENTRIES_PER_UNIT),
        _ => return None,
    })
}

/// Returns true if merely decoding the message has taken about as long as a turn should.
pub(crate) fn is_huge(message: &Msg) -> bool {
    matches!(message, Msg::ToMds(ToMds::Attach { held, .. }) if held.len() > ENTRIES_PER_UNIT * TURN_BUDGET)
}

/// The waiting messages, each with its cost.
#[derive(Debug, Default)]
pub(crate) struct Backlog {
    messages: BTreeMap<(NodeId, Subject), (Msg, usize)>,
    queues: [VecDeque<(NodeId, Subject)>; 4],
}

impl Backlog {
    /// Returns a message that can be handled now, with its cost, and keeps any other.
    pub fn admit(&mut self, from: NodeId, message: Msg, peers: usize, has_budget: bool) -> Option<(Msg, usize)> {
        let Some((subject, cost)) = classify(&message, peers) else { return Some((message, 0)) };
        if has_budget && self.messages.is_empty() {
            return Some((message, cost + 1));
        }
        // A fence report that is partly handled must not start over.
        let is_kept = matches!(subject, Subject::Fence(_)) && self.messages.contains_key(&(from, subject));
        if !is_kept && self.messages.insert((from, subject), (message, cost + 1)).is_none() {
            self.queues[subject.queue()].push_back((from, subject));
        }
        None
    }

    /// Returns the next message with its sender and cost.
    pub fn pop(&mut self) -> Option<(NodeId, Msg, usize)> {
        let mut keys = std::iter::from_fn(|| self.queues.iter_mut().find_map(VecDeque::pop_front));
        keys.find_map(|key| self.messages.remove(&key).map(|(message, cost)| (key.0, message, cost)))
    }

    /// Drops the messages of a node whose connection has broken.
    pub fn forget(&mut self, node: NodeId) {
        self.messages.extract_if((node, Subject::Register)..=(node, Subject::Inventory), |_, _| true).for_each(drop);
    }

    /// Returns true if a server's acknowledgement of a session fence is waiting.
    pub fn has_fence_report(&self, server: NodeId, session: SessionId) -> bool {
        self.messages.contains_key(&(server, Subject::Fence(session)))
    }

    /// Returns true if a client is waiting to attach.
    pub fn has_attach(&self, client: NodeId) -> bool {
        self.messages.contains_key(&(client, Subject::Attach))
    }
}
