//! Starts the simulator, an end-to-end test or a benchmark in an optimised build.

use crate::step;
use std::os::unix::process::CommandExt;
use std::path::Path;

/// Replaces this process with the binary that `cargo_args` select, so that Ctrl-C reaches it and it can clean up.
/// Returns only on error.
pub fn exec(root: &Path, cargo_args: &[&str], subcommand: Option<&str>, args: &[String]) -> String {
    let mut cargo = step::command(&step::cargo());
    cargo.arg("run").args(cargo_args).arg("--manifest-path").arg(root.join("Cargo.toml"));
    cargo.arg("--").args(subcommand).args(args);
    format!("failed to start cargo: {}", cargo.exec())
}
