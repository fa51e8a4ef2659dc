//! A deterministic simulator that runs the production state machines on a simulated network, disks and clocks, injects
//! faults, and checks the resulting history. Each run is single-threaded, and the same seed reproduces it event by
//! event.
#![deny(unsafe_code)]

pub mod actor;
pub mod block;
pub mod catalog;
pub mod check;
#[cfg(feature = "cluster")]
pub mod cluster;
pub mod coverage;
pub mod disks;
pub mod faults;
#[cfg(feature = "status")]
mod fork;
pub mod history;
pub mod lock_op;
pub mod lock_workload;
pub mod network;
pub mod panics;
pub mod quorum;
pub mod rng;
pub mod run;
pub mod scenario;
pub mod slot;
pub mod system;
pub mod trace;
pub mod workload;
pub mod world;
