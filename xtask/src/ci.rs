//! `cargo xtask ci`: static checks followed by the test suite.

use crate::step::{Report, Step};
use crate::{docs, suite, tidy};
use std::path::Path;

/// Runs every step, even after a failure, so that one run reports all problems.
pub fn run(root: &Path, report: &mut Report) {
    report.run(root, &Step::cargo("format", "fmt --all --check"));
    report.run(root, &Step::cargo("lints", "clippy --workspace --all-features --all-targets -- -D warnings"));
    run_tidy(root, report);
    suite::run(root, report);
}

/// Runs the checks of `cargo xtask tidy`, which need no build.
pub fn run_tidy(root: &Path, report: &mut Report) {
    report.check("tidy", || tidy::run(root));
    report.check("docs", || docs::run(root));
}
