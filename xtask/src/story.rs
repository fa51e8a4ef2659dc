//! One story, or the benchmark, which is the story `versus`. Figures are only worth something from a release build.

use crate::step;
use std::os::unix::process::CommandExt;
use std::path::Path;

/// Becomes the story, so that Ctrl-C reaches it and it can take down what it started. Returns only why it did not.
pub fn run(root: &Path, name: &str, rest: &[String]) -> String {
    let mut cargo = step::program(&step::cargo());
    cargo.args(["run", "--release", "--package", "stories", "--manifest-path"]).arg(root.join("Cargo.toml"));
    cargo.args(["--", name]).args(rest);
    format!("cannot start cargo: {}", cargo.exec())
}
