//! The data that is sent over sockets or written to logs: the write header, frames and messages.
//!
//! This crate only encodes and validates. The protocol logic is in the crates of each subsystem.
#![forbid(unsafe_code)]

pub mod access;
pub mod admin;
pub mod admin_records;
pub mod attributes;
pub mod bases;
mod changes;
pub mod coordination;
pub mod data;
pub mod description;
pub mod details;
pub mod directories;
pub mod directory_snapshots;
pub mod events;
pub mod failover;
pub mod file_shares;
pub mod file_snapshots;
pub mod frame;
pub mod ha;
pub mod health;
pub mod held_leases;
pub mod hello;
pub mod holders;
pub mod integrity;
pub mod jobs;
pub mod load;
pub mod locks;
pub mod meta;
pub mod modes;
mod msg;
pub mod names;
pub mod node_relay;
pub mod owner_quotas;
pub mod paths;
pub mod power_loss;
mod privileges;
pub mod quota_units;
pub mod raft;
pub mod reach;
pub mod risks;
pub mod server;
pub mod settings;
pub mod share;
pub mod sites;
pub mod snapshot;
pub mod space;
pub mod status;
pub mod stripes;
pub mod trust;
pub mod versions;
pub mod volume;
mod write_header;

pub use data::{
    CompletedOp, DataCtl, DataMsg, RecordRange, Refusal, RelayMsg, ReplicaReply, ReplicaReport, ReplicaRequest,
    WriteMsg,
};
pub use meta::{FromMds, LeaseKind, ToMds};
pub use msg::{Encoded, Msg};
pub use server::{CsToMds, MdsToCs};
pub use trust::TrustMsg;
pub use write_header::{WRITE_HEADER_LEN, WRITE_HEADER_VERSION, WriteHeader, WriteKind, flags};

/// Why decoding failed. Retrying with the same bytes cannot succeed.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum DecodeError {
    /// The input is shorter than the format requires.
    #[error("unexpected end of data")]
    Truncated,
    /// The magic number is wrong.
    #[error("wrong magic number (not a pstorage frame or record)")]
    Magic,
    /// This program does not support the format version.
    #[error("unsupported version {0} (this program supports {WRITE_HEADER_VERSION})")]
    Version(u16),
    /// The header's own checksum does not match.
    #[error("header checksum mismatch")]
    HeaderCrc,
    /// The body's checksum does not match.
    #[error("body checksum mismatch")]
    BodyCrc,
    /// A field holds a value that this version does not allow.
    #[error("invalid value in field `{0}`")]
    Field(&'static str),
}
