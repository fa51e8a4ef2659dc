//! Ids, epochs, sizes, layouts, rate limiters and the random number generator shared by all other crates.
//!
//! This crate has no I/O, no clock and no logic beyond arithmetic.
#![no_std]
#![forbid(unsafe_code)]
extern crate alloc;

mod encoding;
mod geometry;
mod ids;
mod layout;
pub mod plural;
pub mod rate_limit;
pub mod retention;
pub mod rng;
pub mod snapshots;
mod time;
mod view;

pub use encoding::{Encoding, Scheme};
pub use geometry::{
    BLOCK, BLOCKS_PER_UNIT, CHUNK_LOG2_DEFAULT, CHUNK_LOG2_MAX, CHUNK_LOG2_MIN, INLINE_MAX, NAME_MAX, UNIT, blocks_in,
};
pub use ids::{
    BootVerifier, ChunkId, ClusterId, CsId, Incarnation, InodeId, LeaseEpoch, MdsId, NodeId, OpId, ReplicaId, Seq,
    SessionId, Term, ViewVer,
};
pub use layout::{Durability, Layout, LayoutChange, LayoutKind, TIERS};
pub use time::Nanos;
pub use view::{Member, View};

/// The former name of [`ReplicaId`], kept for existing programs.
#[doc(hidden)]
pub use self::ReplicaId as CopyId;
