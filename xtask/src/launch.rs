//! Starts an end-to-end test or a benchmark. Both use a release build, because timings of a debug build mean little.

use crate::step;
use std::os::unix::process::CommandExt;
use std::path::Path;

/// Replaces this process with the binary of `package`, so that Ctrl-C reaches it and it can clean up. Returns only on error.
pub fn run(root: &Path, package: &str, args: &[String]) -> String {
    let mut cargo = step::program(&step::cargo());
    cargo.args(["run", "--release", "--package", package, "--manifest-path"]).arg(root.join("Cargo.toml"));
    cargo.arg("--").args(args);
    format!("cannot start cargo: {}", cargo.exec())
}
