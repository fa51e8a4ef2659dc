//! Tests whether a disk keeps data that it has reported as flushed.
//!
//! A [writer](run_writer) flushes numbered blocks and reports each one to a [`Witness`] on another host. After a power cut,
//! the disk must hold every block that the witness has recorded.

mod blocks;
mod protocol;
mod witness;
mod writer;

pub use blocks::{Method, Run};
pub use witness::Witness;
pub use writer::{Verdict, run_writer};
