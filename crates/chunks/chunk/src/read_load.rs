//! The memory that reads occupy, from their start until the network has taken their replies.

use crate::bounds::Bounds;
use crate::replicas::Context;
use crate::work::Work;
use chunk_store::{ChunkStore, Effects, StoreError, Ticket};
use marks::invariant;
use std::collections::BTreeMap;
use types::NodeId;
use wire::Msg;

#[derive(Default)]
struct Tally {
    by_peer: BTreeMap<NodeId, u64>,
    total: u64,
}

impl Tally {
    fn of(&self, peer: NodeId) -> u64 {
        self.by_peer.get(&peer).copied().unwrap_or(0)
    }

    fn add(&mut self, peer: NodeId, bytes: u64) {
        *self.by_peer.entry(peer).or_default() += bytes;
        self.total += bytes;
    }
}

#[derive(Default)]
pub(crate) struct ReadLoad {
    /// The reads that the store has not completed.
    in_store: u64,
    /// Those reads, and the ones that were answered in this turn.
    started: Tally,
    answered: Vec<(NodeId, u64)>,
    /// The send queues at the end of the last turn.
    unsent: Tally,
}

impl ReadLoad {
    pub fn in_store(&self) -> u64 {
        self.in_store
    }

    /// Whether another read may start for `peer`. A peer that takes no replies stops only its own reads.
    pub fn admits(&self, peer: NodeId, bounds: &Bounds) -> bool {
        let total = self.started.total + self.unsent.total;
        if total < bounds.reads {
            return true;
        }
        // A peer's share is twice a client's window. Otherwise the first reads that it repeats would be queued, and answered
        // after newer requests, which makes it repeat more of them.
        let own = self.started.of(peer) + self.unsent.of(peer);
        self.in_store < bounds.reads && (own == 0 || (own < bounds.reads && total < 2 * bounds.reads))
    }

    /// Sends a message that only passes through this server, unless the send queues are full. Its origin then resends it.
    pub fn forward(&self, cx: &mut Context, to: NodeId, message: Msg) {
        if self.unsent.total < 2 * cx.cfg.bounds.reads || self.unsent.of(to) == 0 {
            cx.send(to, message);
        }
    }

    /// Starts a read for another node. Its completion must be passed to [`Self::on_completed`].
    pub fn start(
        &mut self,
        cx: &mut Context,
        work: Work,
        read: impl FnOnce(&mut ChunkStore, Ticket, &mut Effects) -> Result<(), StoreError>,
    ) -> Result<(), StoreError> {
        let (peer, bytes) = work.read_for_peer().expect("the work is a read");
        cx.storage.start(work, read)?;
        self.in_store += bytes;
        self.started.add(peer, bytes);
        Ok(())
    }

    /// Ignores work that is not a read for another node.
    pub fn on_completed(&mut self, work: &Work) {
        if let Some((peer, bytes)) = work.read_for_peer() {
            self.in_store -= bytes;
            self.answered.push((peer, bytes));
        }
    }

    /// The replies of this turn go to the network, whose queues [`Self::set_unsent`] then reports.
    pub fn end_turn(&mut self) {
        for (peer, bytes) in self.answered.drain(..) {
            self.started.total -= bytes;
            match self.started.of(peer) - bytes {
                0 => self.started.by_peer.remove(&peer),
                left => self.started.by_peer.insert(peer, left),
            };
        }
        invariant!(self.started.total == self.in_store, "between turns, the started reads are those in the store");
        invariant!(
            self.started.total == self.started.by_peer.values().sum::<u64>(),
            "each read is charged to one peer"
        );
    }

    pub fn set_unsent(&mut self, queues: &[(NodeId, u64)]) {
        self.unsent = Tally::default();
        queues.iter().for_each(|(peer, bytes)| self.unsent.add(*peer, *bytes));
    }
}
