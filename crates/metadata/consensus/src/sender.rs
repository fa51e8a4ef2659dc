//! The sending side of snapshot transfers: the reads in flight, and which readers still depend on the current snapshot
//! and log.

use raft_log::Ticket;
use std::collections::{BTreeMap, BTreeSet};
use types::{MdsId, NodeId};
use wire::raft::RaftMessage;

/// The maximum number of reads in flight. Further requests are dropped, and their senders repeat them.
const READS_MAX: usize = 32;
/// Ticks without progress after which a reader no longer delays compaction.
const PATIENCE_TICKS: u32 = 200;

/// What a piece is read for.
pub(crate) enum Read {
    /// A request from a peer or for a backup.
    Piece { to: NodeId, index: u64, offset: u64 },
    /// A peer of the first release, which takes a snapshot only as a whole. The message collects the data.
    Whole { to: MdsId, message: Box<RaftMessage> },
}

/// The last progress of a peer or a backup.
#[derive(Default)]
struct Progress {
    matched: u64,
    idle_ticks: u32,
}

#[derive(Default)]
pub(crate) struct Sender {
    reads: BTreeMap<Ticket, Read>,
    /// The peers that cannot receive a snapshot in pieces.
    pub whole_only: BTreeSet<MdsId>,
    readers: BTreeMap<NodeId, Progress>,
    /// For each peer, the ticks since it last showed interest in the snapshot that it was offered.
    pub waiting_ticks: BTreeMap<u64, u32>,
}

impl Sender {
    /// Returns true if another read may start.
    pub fn has_capacity(&self) -> bool {
        self.reads.len() < READS_MAX
    }
    pub fn start_read(&mut self, ticket: Ticket, read: Read) {
        if let Read::Piece { to, .. } = read {
            self.readers.entry(to).or_default().idle_ticks = 0;
        }
        self.reads.insert(ticket, read);
    }
    pub fn end_read(&mut self, ticket: Ticket) -> Option<Read> {
        self.reads.remove(&ticket)
    }
    /// Returns true while a whole snapshot is being read for this peer.
    pub fn is_collecting_for(&self, peer: MdsId) -> bool {
        self.reads.values().any(|read| matches!(read, Read::Whole { to, .. } if *to == peer))
    }
    /// Advances time by one tick. `lagging` holds the matched index of each peer that a compaction would leave behind.
    pub fn tick(&mut self, lagging: &BTreeMap<MdsId, u64>) {
        for (peer, matched) in lagging {
            let silent = Progress { matched: *matched, idle_ticks: PATIENCE_TICKS };
            let progress = self.readers.entry(NodeId::Mds(*peer)).or_insert(silent);
            if progress.matched != *matched {
                *progress = Progress { matched: *matched, idle_ticks: 0 };
            }
        }
        self.readers.retain(|reader, progress| {
            progress.idle_ticks = progress.idle_ticks.saturating_add(1);
            match reader {
                NodeId::Mds(peer) => lagging.contains_key(peer),
                _ => progress.idle_ticks < PATIENCE_TICKS,
            }
        });
    }
    /// Returns true if a new snapshot would interrupt a transfer, or compact entries that a peer is catching up on.
    pub fn has_active_readers(&self) -> bool {
        self.readers.values().any(|progress| progress.idle_ticks < PATIENCE_TICKS)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_peer_that_makes_progress_delays_compaction() {
        let mut sender = Sender::default();
        let at = |matched| BTreeMap::from([(MdsId(2), matched)]);
        sender.tick(&at(5));
        assert!(!sender.has_active_readers(), "a peer that is down");
        sender.start_read(Ticket(1), Read::Piece { to: NodeId::Mds(MdsId(2)), index: 9, offset: 0 });
        sender.tick(&at(5));
        assert!(sender.has_active_readers(), "it fetches the snapshot");
        (0..PATIENCE_TICKS).for_each(|_| sender.tick(&at(5)));
        assert!(!sender.has_active_readers(), "it has stalled");
        sender.tick(&at(9));
        assert!(sender.has_active_readers(), "it replays the log");
        sender.tick(&BTreeMap::new());
        assert!(!sender.has_active_readers(), "it has caught up");
    }
}
