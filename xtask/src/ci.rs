//! `cargo xtask ci`: static checks and the test suite.

use crate::dev_build::{Lints, built_binary};
use crate::step::{Report, Step};
use crate::{book, docs, suite, tidy};
use std::path::Path;

/// Runs every step, even after a failure, so that one run reports all problems.
pub fn run(root: &Path, report: &mut Report) {
    run_tidy(root, report);
    report.run(root, &Step::cargo("format", "fmt --all --check"));
    suite::run(root, report, Lints::Checked);
    let (program, dir) = (built_binary("pstorage"), root.join("target/book"));
    report.check("book", || Vec::from_iter(book::build(root, Path::new(&program), &dir).err()));
}

/// Runs the checks of `cargo xtask tidy`, which need no build.
pub fn run_tidy(root: &Path, report: &mut Report) {
    report.check("tidy", || tidy::run(root));
    report.check("docs", || docs::run(root));
}
