//! Decides when and on which host a backup schedule runs, and whether its backups are overdue. It performs no I/O.
//!
//! The cluster stores a [`Definition`] and the [`Runs`] of each schedule. Every host's scheduler reads both, and asks
//! [`Schedule::start_time`] when to try for the schedule's lock. No host has any state of its own, so any can continue the work of
//! another. All times are in seconds since 1970 by the clock of the metadata leader.
#![forbid(unsafe_code)]

mod definition;
mod exclusions;
mod health;
mod plan;
mod runs;
mod timing;

pub use definition::{Definition, InvalidSchedule, MINIMUM_AGE_LEVEL, READ_BACK_LEVEL, default_minimum_age};
pub use exclusions::{Exclusions, InvalidExclusion};
pub use health::{Cause, Health};
pub use plan::{Candidate, groups};
pub use runs::{Attempt, Failure, Maintenance, Outcome, Progress, ReadBack, Runs, Totals};

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Schedule {
    pub name: String,
    pub definition: Definition,
    pub runs: Runs,
    /// Whether a session that the leader hears from holds the schedule's lock.
    pub is_running: bool,
}
