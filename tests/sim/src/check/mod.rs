//! Checkers for the history of a finished run, one property per module.

pub mod brute;
pub mod counters;
pub mod dlm;
pub mod exclusion;
pub mod groups;
pub mod leases;
pub mod names;
pub mod register;
pub mod reservations;
pub mod stale;
