//! `cargo xtask ci`: static checks and the test suite.

use crate::step::{Report, Step};
use crate::{docs, suite, tidy};
use std::path::Path;

/// Runs every step, even after a failure, so that one run reports all problems.
pub fn run(root: &Path, report: &mut Report) {
    run_tidy(root, report);
    let lints = Step::cargo("lints", "clippy --quiet --workspace --all-features --all-targets -- -D warnings");
    suite::run(root, report, vec![Step::cargo("format", "fmt --all --check"), lints]);
}

/// Runs the checks of `cargo xtask tidy`, which need no build.
pub fn run_tidy(root: &Path, report: &mut Report) {
    report.check("tidy", || tidy::run(root));
    report.check("docs", || docs::run(root));
}
