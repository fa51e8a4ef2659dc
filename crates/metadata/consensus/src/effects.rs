//! The outputs and errors of a Raft member.

use crate::group::Membership;
use bytes::Bytes;
use host::disk::{DiskOp, Tag};
use raft_log::{Corruption, LogError};
use std::fmt;
use types::{MdsId, NodeId};
use wire::raft::RaftMessage;
use wire::snapshot::SnapshotMsg;

/// A committed entry.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Entry {
    /// The log index, which increases by one per entry.
    pub index: u64,
    /// The term of the leader that created the entry.
    pub term: u64,
    /// The command. It is empty for a leader's first entry and for membership changes.
    pub data: Bytes,
}

/// An update for the state machine. Updates must be applied in order.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Apply {
    /// Apply this committed entry.
    Entry(Entry),
    /// A peer's snapshot is arriving. The current state stays in use until it is installed.
    BeginSnapshot,
    /// The next piece of its data.
    SnapshotPiece(Bytes),
    /// The snapshot will not be installed.
    AbandonSnapshot,
    /// Replace the state with the snapshot, which is complete, verified and durable.
    InstallSnapshot {
        /// The last index that the snapshot includes.
        index: u64,
    },
}

/// This member's view of the leadership.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Role {
    /// The leader of `term`, once known.
    pub leader: Option<MdsId>,
    /// The highest term seen.
    pub term: u64,
    /// This member is the leader.
    pub leading: bool,
    /// This member is the leader and has delivered everything that earlier leaders committed, so it may serve requests.
    pub ready: bool,
}

/// The effects since the last poll. Process `apply` in order before acting on `role` and `reads`.
#[derive(Default, Debug)]
pub struct Out {
    /// Messages to send. They may be lost, duplicated or reordered.
    pub messages: Vec<(MdsId, RaftMessage)>,
    /// Messages of snapshot transfers, to which the same applies.
    pub transfers: Vec<(NodeId, SnapshotMsg)>,
    /// Disk operations to start. Pass their results to [`crate::Consensus::complete`].
    pub disk: Vec<(Tag, DiskOp)>,
    /// Updates for the state machine.
    pub apply: Vec<Apply>,
    /// Confirmed reads as (context, index). A read may be served once `index` has been applied. Reads that are still
    /// unconfirmed when `role` changes are never confirmed.
    pub reads: Vec<(u64, u64)>,
    /// The new role, if it changed.
    pub role: Option<Role>,
    /// The new membership and the index at which it took effect, if it changed.
    pub group: Option<(u64, Membership)>,
    /// A member needs a newer snapshot than the current one, whose configuration does not include it yet.
    pub snapshot_wanted: bool,
    /// The result of [`crate::Consensus::begin_snapshot`]: its index, or the reason why it was abandoned.
    pub snapshot: Option<Result<u64, SnapshotError>>,
    /// The member has failed permanently. The process should report the error and exit.
    pub fatal: Option<ConsensusError>,
    /// The corruption found by a log scrub that has just finished.
    pub checked: Option<Vec<Corruption>>,
    /// [`crate::Consensus::stop`] has finished.
    pub stopped: bool,
}

/// This member is not the leader.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub struct NotLeader {
    /// The current leader, if known.
    pub leader: Option<MdsId>,
}
impl fmt::Display for NotLeader {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.leader {
            Some(l) => write!(f, "this metadata server is not the leader; send the request to metadata server {l}"),
            None => write!(f, "no leader is known; retry after the election"),
        }
    }
}

/// The reason why a proposal, read, membership change or leadership transfer was rejected.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum Refused {
    /// The request must be sent to the leader.
    #[error("{0}")]
    NotLeader(NotLeader),
    /// Too much data is uncommitted, leadership is being transferred, or the first entry of the term is not committed
    /// yet.
    #[error("the metadata cluster is busy; try again")]
    Busy,
    /// The command is empty or larger than this many bytes.
    #[error("a command must be between 1 and {0} bytes long; split it")]
    Size(usize),
    /// This server is not a voter.
    #[error("metadata server {0} is not a voting member; choose one that is")]
    NotVoter(MdsId),
    /// The change would leave no voters, or too many.
    #[error(
        "a metadata cluster must have between 1 and {max} voting servers, but this change would leave \
         {requested}"
    )]
    Voters {
        /// The number of voters after the change.
        requested: usize,
        /// The maximum number of voters.
        max: usize,
    },
}

/// The reason why a Raft message was dropped.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("dropped a Raft message from metadata server {from}: {what}; check that it runs the same version")]
pub struct MessageError {
    /// The server on whose connection the message arrived.
    pub from: MdsId,
    /// What is wrong with the message.
    pub what: String,
}

/// The reason why a snapshot was rejected or abandoned.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum SnapshotError {
    /// Another snapshot is being written.
    #[error("another snapshot is being written; wait for it to finish")]
    Busy,
    /// The index is not greater than that of the current snapshot.
    #[error("the snapshot is not newer than the current one at index {current}")]
    Old {
        /// The index of the current snapshot.
        current: u64,
    },
    /// The index has not been delivered to the state machine yet.
    #[error("the snapshot index is beyond the last applied index {applied}")]
    Ahead {
        /// The last delivered index.
        applied: u64,
    },
    /// A snapshot from a peer takes its place.
    #[error("a snapshot from a peer superseded it")]
    Superseded,
    /// The file could not be written.
    #[error("{0}")]
    Failed(String),
}

/// An error that prevents a member from starting or continuing.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ConsensusError {
    /// The on-disk log failed.
    #[error("{0}")]
    Log(LogError),
    /// A parameter is invalid.
    #[error("invalid Raft parameters: {0}; correct the setting")]
    Config(String),
    /// The log is intact, but contains data that this version cannot decode.
    #[error("failed to decode the Raft log at index {index}: {what}; run the pstorage version that wrote it")]
    Content {
        /// The index of the entry or snapshot.
        index: u64,
        /// What is wrong with it.
        what: &'static str,
    },
    /// This member has lost entries that it had acknowledged to the leader.
    #[error(
        "this metadata server acknowledged index {acknowledged}, but its log ends at {last}: its disk lost \
         flushed data, or its directory was restored from an old copy. Rebuild it from its peers with \
         `pstorage metadata rebuild -r DIR`"
    )]
    LostEntries {
        /// An index that this member had acknowledged.
        acknowledged: u64,
        /// The last index in its log.
        last: u64,
    },
}
impl From<LogError> for ConsensusError {
    fn from(e: LogError) -> ConsensusError {
        ConsensusError::Log(e)
    }
}
