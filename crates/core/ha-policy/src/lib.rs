//! The HA manager's policy: a pure function from configuration, observed state and time to a plan.

pub mod model;
mod plan;

pub use plan::*;
