//! Raft consensus for the metadata servers. Wraps the `raft` 0.7 crate in a deterministic state machine without its own
//! clock, disk access or randomness. Inputs are method calls and effects come from [`Consensus::poll`]; the same inputs
//! always give the same effects.
//!
//! Guarantees:
//! * [`Apply`] delivers each index once, in log order, and only after it is committed and durable on this member.
//! * A vote or acknowledgement is sent only after the state it reports is durable. A leader's appends are sent earlier.
//! * The library's types do not leave this crate. Messages and log contents use the types of `wire::raft`.
#![forbid(unsafe_code)]

mod convert;
mod drive;
mod effects;
mod group;
mod open;
mod ram;
mod receiver;
mod sender;

pub use convert::{is_from_leader, is_vote_request};
pub use drive::{Consensus, Retain};
pub use effects::{Apply, ConsensusError, Entry, MessageError, NotLeader, Out, Refused, Role, SnapshotError};
pub use group::{MemberChange, Membership};
pub use open::{Config, Contents, OpenOptions, Recovered, format, format_with_state, open, read_contents};
pub use raft_log::{Corruption, Identity, LogError, SNAPSHOT_DATA_OFFSET, SnapshotInfo, read_snapshot};
