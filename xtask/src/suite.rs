//! `cargo xtask test`: the workspace tests, simulator seeds and crash images, or a selection of them.
//!
//! Every selection uses the same build, so switching between them compiles nothing again.

mod changes;
mod cpu_load;
mod execution;
mod interruption;
mod jobs;
mod scheduler;
mod selection;
mod summary;

use crate::dev_build::DevBuild;
use crate::setup;
use crate::step::Report;
use crate::workspace::Workspace;
use clap::Args;
use selection::Selection;
use std::path::Path;
use std::time::Instant;

#[derive(Args, Default, Debug)]
pub struct Options {
    /// Run only the tests of this crate
    #[arg(value_name = "CRATE", conflicts_with = "quick")]
    package: Option<String>,
    /// Run only the tests whose full name, such as `e2e volumes snapshots::a_test`, contains this text
    filter: Option<String>,
    /// Run the tests that need no cluster, and a few seeds, for the changed crates and their users
    #[arg(long)]
    quick: bool,
    /// Count the changes since this commit. The default is the uncommitted changes, or else the last commit
    #[arg(long, value_name = "COMMIT", requires = "quick")]
    since: Option<String>,
    /// Run the `#[ignore]`d tests instead of the others
    #[arg(long, requires = "filter")]
    ignored: bool,
    /// Run one test at a time, and print its output as it arrives
    #[arg(long, requires = "package")]
    nocapture: bool,
    /// Fail if the compiler or clippy has a warning
    #[arg(long)]
    deny_warnings: bool,
}

impl Options {
    pub fn for_ci() -> Options {
        Options { deny_warnings: true, ..Options::default() }
    }
}

/// Runs every selected test, even after a failure, so that one run reports all problems.
pub fn run(root: &Path, options: &Options) -> Result<Report, String> {
    let workspace = Workspace::read(root)?;
    let selection = Selection::new(root, &workspace, options)?;
    let mut report = Report::default();
    if selection.packages.is_empty() {
        println!("The changes affect no test of a quick run. `--since COMMIT` includes earlier changes.");
        return Ok(report);
    }
    // The build needs none of the packages, and their installation mostly waits.
    let installation = selection.needs_packages().then(|| std::thread::spawn(setup::for_tests));
    let build = DevBuild::run_steps(root, &mut report, selection.build_steps(root));
    if let Some(installation) = installation {
        report.check("setup", || installation.join().unwrap_or_else(|_| vec!["the installation has panicked".into()]));
    }
    let Some(build) = build else { return Ok(report) };
    if options.deny_warnings {
        report.check("clippy", || build.lint_problems());
    }
    selection.check_lists(root, &build, &mut report);

    let jobs = jobs::list(root, &selection, &build)?;
    if let Some(package) = options.package.as_ref().filter(|_| jobs.is_empty()) {
        let filter = options.filter.as_ref().map(|text| format!(" whose name contains `{text}`")).unwrap_or_default();
        return Err(format!("the crate `{package}` has no test{filter}; `--quick` also runs those of its users"));
    }
    println!("== tests");
    let start = Instant::now();
    let outcomes = execution::run(root, jobs, options.nocapture, &*interruption::watch()?)?;
    summary::print(&outcomes);
    let passed = outcomes.iter().map(|outcome| outcome.passed).sum();
    let failed = outcomes.iter().map(|outcome| outcome.failed).sum();
    report.add_tests("tests", start.elapsed(), passed, failed);
    Ok(report)
}
