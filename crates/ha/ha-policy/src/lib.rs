//! The HA manager's policy: a pure function from configuration, observed state and time to a plan.
//!
//! [`plan()`] runs four stages, each in its own module: `cluster`, `constraints`, `placement` and `schedule`.
//! `docs/internals/ha-planner.md` describes them.

mod cluster;
mod constraints;
mod definition;
mod ids;
pub mod model;
mod placement;
mod plan;
mod planner;
pub mod recorder;
pub mod scenario;
mod schedule;

pub use cluster::digest::restart_digest;
pub use definition::{Definition, Definitions, with_definitions};
pub use plan::*;
pub use planner::{explain, plan, unfenceable_nodes};
