//! `cargo xtask test`: the workspace tests, simulator seeds and crash images.
//!
//! All steps share the dev build, because a second, optimised build takes longer than it saves. The simulator's
//! scenarios are among the workspace tests.

use crate::dev_build::{DevBuild, Lints, TestProgram, built_binary};
use crate::step::{Isolation, Report, Step};
use crate::{setup, soak};
use std::path::Path;

/// Step names and arguments for the `sim` binary.
const SIM_STEPS: [(&str, &str); 6] = [
    ("seeds", "seeds --count 60"),
    ("large-seeds", "seeds --large --count 6"),
    ("damage", "seeds --damage --count 12"),
    ("mixed", "seeds --system mixed --count 68"),
    ("writeback", "seeds --system writeback --count 40"),
    ("images", "images --count 3000"),
];

/// Only documentation tests have a file name in their names. `--doc` would also parse each library that has `doctest = false`.
const DOC_TESTS: &str = "--quiet -- .rs";
/// The test programs that take minutes, most of which they spend waiting.
const LONGEST: [&str; 5] = ["volumes", "nodes", "servers", "mounts", "metadata"];
/// The number of programs that run at a time. Many tests mostly wait for other processes.
const JOBS: usize = 3;
const BACKGROUND_JOBS: usize = 2;
/// Keeps freed memory in the process. The simulator otherwise spends a third of its time in page faults.
const SIM_MALLOC: &str = "glibc.malloc.mmap_threshold=33554432:glibc.malloc.trim_threshold=4000000000";

/// Runs every step, even after a failure, so that one run reports all problems.
///
/// The simulator and the documentation tests run beside the test programs, in the CPU time that those leave idle. They may
/// hold cargo's lock on the build directory, so no test may start a build.
pub fn run(root: &Path, report: &mut Report, lints: Lints) {
    // The build needs none of the packages, and their installation mostly waits.
    let installation = std::thread::spawn(setup::for_tests);
    let build = DevBuild::run(root, report, lints);
    report.check("setup", || installation.join().unwrap_or_else(|_| vec!["the installation has panicked".into()]));
    let Some(build) = build else { return };
    if lints == Lints::Checked {
        report.check("lints", || build.diagnostics.clone());
    }
    report.check("soak-list", || soak::check_list(root, &build));
    let sim = |(name, args)| Step::new(name, &built_binary("sim"), args).env("GLIBC_TUNABLES", SIM_MALLOC);
    let background =
        [lints.cargo(root, "doc-tests", &format!("test {DOC_TESTS}"))].into_iter().chain(SIM_STEPS.map(sim));
    let background = background.map(Step::at_lowest_priority).collect();
    let mut background_report = Report::default();
    std::thread::scope(|scope| {
        scope.spawn(|| background_report.run_concurrently(root, background, BACKGROUND_JOBS));
        report.run_concurrently(root, test_steps(&build), JOBS);
    });
    report.extend(background_report);
}

/// Returns one step for each test program.
fn test_steps(build: &DevBuild) -> Vec<Step> {
    // A namespace that one test creates would otherwise keep the mounts of others alive, and their processes from exiting.
    let isolation = Isolation::Mounts.if_permitted();
    // Without `PSTORAGE_BIN`, tests that run the binary would build it again with different features.
    let step = |test: &TestProgram| {
        Step { isolation, ..test.step("workspace-tests") }.env("PSTORAGE_BIN", &built_binary("pstorage"))
    };
    let mut steps: Vec<Step> = build.tests.iter().map(step).collect();
    // The longest tests start first.
    let is_long = |step: &Step| LONGEST.iter().any(|name| step.program.contains(&format!("/{name}-")));
    steps.sort_by_key(|step| {
        (!is_long(step), !step.dir.ends_with("sim"), !step.dir.ends_with("e2e"), step.program.clone())
    });
    steps
}
