//! The reads that wait until [`ReadLoad`] admits them. A waiting read costs only its message.

use super::Requests;
use super::fair_queue::{FairQueue, Key};
use crate::bounds::Bounds;
use crate::read_load::ReadLoad;
use types::{BLOCK, NodeId};
use wire::stripes::StripeMsg;
use wire::versions::{Query, VersionMsg};
use wire::{DataCtl, Msg};

/// The memory of all waiting reads. Beyond it they are dropped, like lost ones.
const BYTES_MAX: u64 = 16 << 20;
/// The memory of a waiting read without its list of blocks, rounded up.
const ENTRY_BYTES: u64 = 1024;
/// The memory of each block in that list.
const LISTED_BLOCK_BYTES: u64 = 8;

/// Each message with the bytes that it reads.
pub(super) type ReadQueue = FairQueue<NodeId, (Msg, u64)>;

/// A sender numbers each kind of read separately.
enum Kind {
    Data,
    Replica,
    Digests,
    Versions,
    Stripe,
    Shard,
}

fn blocks_of(query: &Query) -> Option<usize> {
    match query {
        Query::Read(versions) => Some(versions.len()),
        Query::Blocks { blocks, .. } => Some(blocks.len()),
        _ => None,
    }
}

/// If a message asks for data, returns what identifies it among its sender's, and the number of blocks.
fn describe(message: &Msg) -> Option<(Key, u64)> {
    let (chunk, id, kind, blocks) = match message {
        Msg::Data(DataCtl::Read { req, id, length, .. }) => (req.chunk, id, Kind::Data, (length / BLOCK) as usize),
        Msg::Data(DataCtl::ReplicaRead { req, id, length, .. }) => {
            (req.chunk, id, Kind::Replica, (length / BLOCK) as usize)
        }
        Msg::Data(DataCtl::PageDigests { req, id, length, .. }) => {
            (req.chunk, id, Kind::Digests, (length / BLOCK) as usize)
        }
        Msg::Version(message) => match &**message {
            VersionMsg::Query { chunk, id, query, .. } => (*chunk, id, Kind::Versions, blocks_of(query)?),
            _ => return None,
        },
        Msg::Stripe(message) => match &**message {
            StripeMsg::Query { stripe, id, query, .. } => (*stripe, id, Kind::Stripe, blocks_of(query)?),
            StripeMsg::ReadShard { stripe, id, positions, .. } => (*stripe, id, Kind::Shard, positions.len()),
            _ => return None,
        },
        _ => return None,
    };
    Some(((chunk, [*id, kind as u64]), blocks as u64))
}

impl Requests {
    /// Whether a message is a read that belongs to [`Self::queue_read`].
    #[inline]
    pub fn must_queue_read(&self, load: &ReadLoad, bounds: &Bounds, from: NodeId, message: &Msg) -> bool {
        describe(message).is_some() && (self.reads.contains(from) || !load.admits(from, bounds))
    }

    pub fn queue_read(&mut self, from: NodeId, message: Msg) {
        let Some((key, blocks)) = describe(&message) else { return };
        if matches!(from, NodeId::Client(_)) {
            self.notices.note_request(from);
        }
        let size = ENTRY_BYTES + LISTED_BLOCK_BYTES * blocks;
        self.reads.push_back(from, key, (message, blocks * u64::from(BLOCK)), size);
        self.reads.trim(BYTES_MAX);
    }

    /// Returns the peer whose queued read may start now.
    pub fn next_reader(&self, load: &ReadLoad, bounds: &Bounds) -> Option<NodeId> {
        self.reads.flows().take_while(|_| load.in_store() < bounds.reads).find(|from| load.admits(*from, bounds))
    }

    /// Removes that read.
    pub fn next_read(&mut self, load: &ReadLoad, bounds: &Bounds) -> Option<(NodeId, Msg)> {
        let from = self.next_reader(load, bounds)?;
        self.reads.pop_front(from, |(_, bytes)| *bytes).map(|((message, _), _)| (from, message))
    }
}
