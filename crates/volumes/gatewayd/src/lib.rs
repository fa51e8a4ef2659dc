//! Runs a gateway: a process that serves the cluster's volumes over one block protocol.
//!
//! A gateway whose node has failed and was fenced waits for the node to rejoin, and then replaces its process image, which
//! drops its queued requests and its identity. From then on it refuses the processes that were running on its host before.
#![forbid(unsafe_code)]

#[macro_use]
extern crate terminal;

mod after_fence;
mod last_session;
mod metrics;
mod migration_marks;
mod process;
mod threads;

pub use after_fence::Return;
pub use migration_marks::MigrationMarks;
pub use process::{Options, Ready, SHUTDOWN_TIMEOUT};
pub use threads::{Threads, default_thread_count};
