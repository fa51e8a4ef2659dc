//! Raft messages between metadata servers. Every field is a plain integer or bytes, so that the consensus library's
//! types never reach the wire or the log.

use serde::{Deserialize, Serialize};

/// The maximum size in bytes of the snapshot in one message.
pub const SNAPSHOT_MAX: usize = 64 << 20;

/// A Raft log entry.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct RaftEntry {
    /// 0 for a command, 1 for a membership change (`data` is a serialized [`RaftConfChange`]).
    pub kind: u8,
    /// The term in which the entry was proposed.
    pub term: u64,
    pub index: u64,
    pub data: Vec<u8>,
    /// Opaque data attached by the proposer.
    pub context: Vec<u8>,
}

/// The membership of the Raft group.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct RaftConf {
    pub voters: Vec<u64>,
    pub learners: Vec<u64>,
    /// The voters of the outgoing configuration during joint consensus.
    pub voters_outgoing: Vec<u64>,
    /// Members that become learners when joint consensus ends.
    pub learners_next: Vec<u64>,
    /// Leave joint consensus automatically.
    pub auto_leave: bool,
}

/// A membership change.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct RaftConfChange {
    /// Transition: 0 auto, 1 implicit, 2 explicit.
    pub transition: u8,
    /// (kind, node) pairs, where kind 0 adds a voter, 1 removes a node and 2 adds a learner.
    pub changes: Vec<(u8, u64)>,
    pub context: Vec<u8>,
}

/// A snapshot sent to a follower.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct RaftSnapshot {
    /// The index of the last entry included.
    pub index: u64,
    /// The term of that entry.
    pub term: u64,
    /// The membership at that index.
    pub conf: RaftConf,
    /// The state, at most [`SNAPSHOT_MAX`] bytes.
    pub data: Vec<u8>,
}

/// A Raft message. The fields mirror those of the consensus library's message type.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct RaftMessage {
    /// The message type, numbered as in the library.
    pub kind: u8,
    pub to: u64,
    pub from: u64,
    /// Sender's term.
    pub term: u64,
    /// Term of the entry before `entries`.
    pub log_term: u64,
    /// The index of the entry before `entries`.
    pub index: u64,
    pub entries: Vec<RaftEntry>,
    /// Sender's commit index.
    pub commit: u64,
    /// The term of the entry at the commit index.
    pub commit_term: u64,
    pub snapshot: Option<RaftSnapshot>,
    /// If not 0, the follower requests a snapshot that includes this index.
    pub request_snapshot: u64,
    /// The request was rejected.
    pub reject: bool,
    /// With a rejected append, the index from which the leader should retry.
    pub reject_hint: u64,
    /// Opaque data, such as the id of a read index request.
    pub context: Vec<u8>,
    /// The election priority, in the library's deprecated field.
    pub deprecated_priority: u64,
    /// Priority in elections.
    pub priority: i64,
}
