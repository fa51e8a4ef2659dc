//! Checkers for the history of a finished run, one property per module.

pub mod brute;
pub mod counters;
pub mod exclusion;
pub mod names;
pub mod register;
pub mod stale;
