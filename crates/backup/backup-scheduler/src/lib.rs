//! Stores the cluster's backup schedules, and runs them on a host. The `backup-schedule` crate makes the decisions.
//!
//! | Module | Job |
//! |---|---|
//! | [`store`] | Reads and changes the schedules in the cluster. |
//! | `service` | Polls the schedules, and starts a thread for each that is due. |
//! | `run` | Holds a schedule's lock, and records its progress and its result. |
//! | `work` | Backs up, and applies the retention policy. |
//! | `control` | Connects the work with the threads that watch it. |
#![forbid(unsafe_code)]

mod control;
mod run;
mod service;
pub mod store;
mod target_copies;
mod work;

pub use service::{Host, serve};
