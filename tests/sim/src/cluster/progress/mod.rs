//! Checks that the right thing does happen, also while a fault lasts: reads complete, requests get answers, and repairs end.
//!
//! The [`Monitor`] runs beside every simulated cluster, and only observes. It expects progress while the faults stay the same, so
//! it has most to do in the [seeds](run) of this module, whose faults last for minutes.

mod chunks;
mod monitor;
mod repairs;
mod requests;
mod seeds;
mod situation;
mod users;

pub(super) use monitor::Monitor;
pub use seeds::{run, run_balancing};
