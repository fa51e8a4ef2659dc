//! The replication protocol of `docs/internals/protocols/replication.md`, without clocks, disks or sockets.
//!
//! - [`member`] decides which requests a replica accepts.
//! - [`leader_commands`] decides how a replica handles commands from the metadata leader.
//! - [`sequencer`] orders and replicates the writes of a lease holder.
//! - [`takeover`] recovers a chunk from a failed lease holder.
//! - [`intents`] tells which writes a server may have lost with its memory.
//! - [`state`] defines the durable replica state that all of them use.
//! - [`probes`] tests the paths from a server to the metadata servers.
#![cfg_attr(not(test), no_std)]
#![forbid(unsafe_code)]
extern crate alloc;

pub mod intents;
pub mod join_history;
pub mod late_records;
pub mod leader_commands;
pub mod lineage;
pub mod member;
#[cfg(test)]
mod member_tests;
pub mod ops;
pub mod probes;
pub mod read_leases;
pub mod regions;
mod route;
pub mod rules;
pub mod sequencer;
pub mod state;
pub mod tails;
pub mod takeover;
