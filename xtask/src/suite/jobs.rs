//! Turns a selection into jobs: one process for each test, for each range of seeds, and for the documentation tests.

use super::selection::{Scope, Selection, needs_cluster};
use crate::dev_build::{self, DevBuild, TestProgram, built_binary, features};
use crate::step::{Isolation, Step};
use crate::workspace::Package;
use std::path::Path;

/// A run of the `sim` binary.
struct Simulation {
    name: &'static str,
    args: &'static str,
    count: u32,
    quick_count: u32,
}

const SIMULATIONS: [Simulation; 9] = [
    Simulation { name: "seeds", args: "seeds --jobs 1", count: 60, quick_count: 4 },
    Simulation { name: "mixed", args: "seeds --jobs 1 --system mixed", count: 68, quick_count: 4 },
    Simulation { name: "large-seeds", args: "seeds --jobs 1 --large", count: 6, quick_count: 0 },
    Simulation { name: "damage", args: "seeds --jobs 1 --damage", count: 12, quick_count: 1 },
    Simulation { name: "writeback", args: "seeds --jobs 1 --system writeback", count: 40, quick_count: 4 },
    Simulation { name: "space", args: "seeds --jobs 1 --system space", count: 40, quick_count: 3 },
    Simulation { name: "progress", args: "seeds --jobs 1 --system progress", count: 12, quick_count: 1 },
    Simulation { name: "status", args: "seeds --jobs 1 --system status", count: 12, quick_count: 1 },
    Simulation { name: "images", args: "images", count: 3000, quick_count: 200 },
];

/// A quick run leaves out the tests whose full names start with one of these. They run many seeds, or test the simulator itself.
const SLOW_TESTS: [&str; 8] = [
    "sim systems mixed::the_files_of_every_workload",
    "sim systems mixed::the_seeds_detect_a_mutant",
    "sim systems progress::",
    "sim systems quorum::",
    "sim systems rules::each_rule_has_a_scenario",
    "sim systems sites::",
    "sim systems space::",
    "sim systems status::",
];

pub const DOC_TESTS: &str = "doc-tests";

/// The crates whose tests only compute, and have no time limits.
const COMPUTING_PACKAGES: [&str; 4] = ["sim", "meta-state", "ha-check", "fuzz"];
/// Keeps freed memory in the process, in huge pages. The simulator otherwise spends a third of its time in page faults.
const SIM_MALLOC: &str =
    "glibc.malloc.mmap_threshold=33554432:glibc.malloc.trim_threshold=4000000000:glibc.malloc.hugetlb=1";

/// Jobs of an earlier class start first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Class {
    /// It starts servers, and spends much of its time waiting for them.
    Cluster,
    Ordinary,
    /// It has no time limits, and so runs in the CPU time that the others leave.
    Background,
}

pub struct Job {
    /// The step's name is the full name of the test.
    pub step: Step,
    pub class: Class,
}

/// Returns the selected jobs.
pub fn list(root: &Path, selection: &Selection, build: &DevBuild) -> Result<Vec<Job>, String> {
    let options = selection.options;
    let mut jobs = Vec::new();
    if !options.ignored {
        jobs.extend(doc_tests(root, selection));
        if selection.includes("sim") {
            jobs.extend(SIMULATIONS.iter().filter_map(|simulation| simulation.job(selection.scope)));
        }
    }
    // A namespace that one test creates would otherwise keep the mounts of others alive, and their processes from exiting.
    let isolation = Isolation::Mounts.if_permitted();
    let mut tests = Vec::new();
    for program in build.tests.iter().filter(|program| selection.includes(program.package())) {
        let ignored = program.list(&["--ignored"])?;
        let names = if options.ignored { ignored } else { &program.list(&[])? - &ignored };
        tests.extend(names.iter().map(|test| test_job(program, test, isolation)));
    }
    // The tests of one module need the same resources. Ordering them by their own names spreads them over the run.
    tests.sort_by_cached_key(|job| job.step.name.rsplit([' ', ':']).next().map(String::from));
    jobs.extend(tests);
    if selection.scope == Scope::Quick {
        jobs.retain(|job| !SLOW_TESTS.iter().any(|slow| job.step.name.starts_with(slow)));
    }
    if let Some(filter) = &options.filter {
        jobs.retain(|job| job.step.name.contains(filter));
    }
    Ok(jobs)
}

/// Returns one message for each entry of [`SLOW_TESTS`] that matches no test.
pub fn check_slow_tests(build: &DevBuild) -> Result<Vec<String>, String> {
    let mut unmatched = SLOW_TESTS.to_vec();
    for program in &build.tests {
        let names = Vec::from_iter(program.list(&[])?.iter().map(|test| full_name(program, test)));
        unmatched.retain(|slow| !names.iter().any(|name| name.starts_with(slow)));
    }
    Ok(unmatched.iter().map(|slow| format!("no test is named `{slow}`; correct xtask/src/suite/jobs.rs")).collect())
}

fn full_name(program: &TestProgram, test: &str) -> String {
    match &program.name {
        Some(name) => format!("{} {name} {test}", program.package()),
        None => format!("{} {test}", program.package()),
    }
}

fn test_job(program: &TestProgram, test: &str, isolation: Isolation) -> Job {
    let step = program.step(&full_name(program, test)).args(["--include-ignored", "--nocapture", "--exact", test]);
    // With `CARGO` and without `PSTORAGE_BIN`, a test would build its programs again with other features.
    let step = Step { isolation, ..step }.without_env("CARGO").env("PSTORAGE_BIN", &built_binary("pstorage"));
    if COMPUTING_PACKAGES.contains(&program.package()) {
        return background(step.env("GLIBC_TUNABLES", SIM_MALLOC));
    }
    if needs_cluster(program.package()) && program.name.is_some() {
        return Job { step: step.env("PSTORAGE_TEST_QUICK_SETUP", "1"), class: Class::Cluster };
    }
    Job { step, class: Class::Ordinary }
}

fn background(step: Step) -> Job {
    Job { step: step.at_lowest_priority(), class: Class::Background }
}

fn doc_tests(root: &Path, selection: &Selection) -> Option<Job> {
    // `--doc` would also parse each selected library that has `doctest = false`.
    let has_doc_tests = |package: &&Package| package.targets.iter().any(|target| target.has_doc_tests);
    let packages = Vec::from_iter(selection.packages.iter().copied().filter(has_doc_tests));
    let step = dev_build::cargo(root, DOC_TESTS, "test --doc").args(features::select(selection.workspace, &packages));
    (!packages.is_empty()).then(|| background(step))
}

impl Simulation {
    fn job(&self, scope: Scope) -> Option<Job> {
        let count = if scope == Scope::Quick { self.quick_count } else { self.count };
        let args = format!("{} --count {count}", self.args);
        let step = Step::new(&format!("sim {}", self.name), &built_binary("sim"), &args);
        (count > 0).then(|| background(step.env("GLIBC_TUNABLES", SIM_MALLOC)))
    }
}
