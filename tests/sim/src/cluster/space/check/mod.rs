//! The checkers. Each error starts with the name of the check that has failed.

pub mod domains;
pub mod hosts;
pub mod priority;
pub mod progress;
pub mod reserve;
