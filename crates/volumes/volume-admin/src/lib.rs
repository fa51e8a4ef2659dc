//! Operations on volumes and their snapshots, which the `manage` crate presents. They call the leader, and copy data through
//! ordinary volume requests. Nothing here prints.
//!
//! An operation that depends on the snapshot engine takes [`Engines`]. The native engine is part of this crate. csnap
//! implements the same [interface](snapshots::engine) in a crate that this one does not know.
#![forbid(unsafe_code)]

pub mod budget;
pub mod copy;
pub mod entries;
#[cfg(test)]
mod fixtures;
mod identity;
pub mod properties;
pub mod recover;
pub mod snapshots;
pub mod volumes;

pub use identity::Identity;
pub use snapshots::engine::Engines;
