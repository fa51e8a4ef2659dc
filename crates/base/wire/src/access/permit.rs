//! What the leader allows a client with a scoped key to do with one chunk.

use serde::{Deserialize, Serialize};
use std::ops::RangeInclusive;
use types::{ChunkId, InodeId, LeaseEpoch, ReplicaId, SessionId, ViewVer};

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Permit {
    pub chunk: ChunkId,
    pub lease: Option<LeasePermit>,
    pub readable: Readable,
}

/// What can be read without a lease.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Readable {
    /// The volume is in the scope.
    All,
    /// These snapshots, which volumes in the scope are clones of.
    Bases(Vec<u32>),
}

/// The limits on the fields of the requests under a lease.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct LeasePermit {
    pub file: InodeId,
    pub session: SessionId,
    /// A higher one would fence other clients.
    pub epoch: LeaseEpoch,
    /// A higher one would make the views of other clients look stale.
    pub ver: ViewVer,
    /// The only replica that may be created for a join.
    pub joiner: Option<ReplicaId>,
    pub may_write: bool,
    /// The snapshot ids that a write may name. Any other would change a snapshot.
    pub snapshots: RangeInclusive<u32>,
    /// The largest file size that a write may record.
    pub size: u64,
}
