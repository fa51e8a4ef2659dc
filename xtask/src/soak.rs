//! Tests that take too long for CI, in release builds: thousands of simulator seeds.

use crate::step::{Report, Step, cargo};
use std::path::Path;

/// Runs every step, also after one has failed.
pub fn run(root: &Path) -> Report {
    let mut report = Report::default();
    let mut step = |name: &str, args: &[&str]| {
        let args = args.iter().map(|s| s.to_string()).collect();
        report.run(root, Step { name: name.into(), program: cargo(), args, minutes: None, env: Vec::new() });
    };
    let seeds = ["run", "--release", "--package", "sim", "--all-features", "--", "seeds", "--count", "2000"];
    step("seeds", &seeds);
    step("large-seeds", &[&seeds[..], &["--large"]].concat());
    report
}
