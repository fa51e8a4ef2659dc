//! Runs a mount: the process that serves it, the guard that reports that process's death, and the new mount after a fence.
#![forbid(unsafe_code)]

#[macro_use]
extern crate terminal;

mod after_fence;
mod background;
mod change_log;
mod guard;
mod process;

pub use background::is_any_server_running;
pub use process::{Config, run_in_background, run_in_foreground};
