//! Tests that take too long for CI, in release builds: thousands of simulator seeds and the tests marked `#[ignore = "soak"]`.

use crate::step::{Report, Step, cargo};
use std::path::Path;

/// End-to-end test files that contain such tests.
const TESTS: [&str; 3] = ["mount_faults", "server_faults", "status_faults"];

/// Runs every step, also after one has failed.
pub fn run(root: &Path) -> Report {
    let mut report = Report::default();
    report.check("setup", None, crate::setup::run);
    let mut step = |name: &str, args: &[&str]| {
        let args = args.iter().map(|s| s.to_string()).collect();
        report.run(root, Step { name: name.into(), program: cargo(), args, minutes: None, env: Vec::new() });
    };
    for test in TESTS {
        step(test, &["test", "--release", "--package", "stories", "--test", test, "--", "--ignored"]);
    }
    let seeds = ["run", "--release", "--package", "sim", "--all-features", "--", "seeds", "--count", "2000"];
    step("seeds", &seeds);
    step("large-seeds", &[&seeds[..], &["--large"]].concat());
    report
}
