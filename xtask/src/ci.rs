//! `cargo xtask ci`: static checks and the test suite.

use crate::dev_build::built_binary;
use crate::step::{Report, Step};
use crate::{book, docs, suite, tidy};
use std::path::Path;

/// Runs every step, even after a failure, so that one run reports all problems.
pub fn run(root: &Path) -> Result<Report, String> {
    let mut report = Report::default();
    run_tidy(root, &mut report);
    report.run(root, &Step::cargo("format", "fmt --all --check"));
    report.extend(suite::run(root, &suite::Options::for_ci())?);
    let program = built_binary("pstorage");
    report.check("book", || Vec::from_iter(book::build(root, Path::new(&program), &root.join("target/book")).err()));
    Ok(report)
}

/// Runs the checks of `cargo xtask tidy`, which need no build.
pub fn run_tidy(root: &Path, report: &mut Report) {
    report.check("tidy", || tidy::run(root));
    report.check("docs", || docs::run(root));
}
