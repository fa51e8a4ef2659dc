//! Reads and changes the HA configuration of a running cluster, and waits for the changes to take effect. It prints nothing.
//!
//! [`operations`] has what an administrator asks for. It combines the [`edits`] with a [`store::Store`].
#![forbid(unsafe_code)]

pub mod bans;
mod builtin;
pub mod edits;
pub mod new_service;
pub mod operations;
pub mod power;
pub mod report;
mod restart;
pub mod store;

use ha_policy::model::Timestamp;
use std::time::{SystemTime, UNIX_EPOCH};

pub fn present() -> Timestamp {
    Timestamp(SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_secs() as i64))
}
