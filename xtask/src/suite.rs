//! `cargo xtask test`: the workspace tests, simulator seeds and crash images.
//!
//! All steps share the dev build, because a second, optimised build takes longer than it saves. The simulator's
//! scenarios are among the workspace tests.

use crate::setup;
use crate::step::{self, Report, Step};
use serde_json::Value;
use std::path::Path;

/// Step names and arguments for the `sim` binary.
const SIM_STEPS: [(&str, &str); 10] = [
    ("seeds", "seeds --count 60"),
    ("large-seeds", "seeds --large --count 6"),
    ("damage", "seeds --damage --count 12"),
    ("coordination", "seeds --system coordination --count 12"),
    ("ha", "seeds --system ha --count 8"),
    ("attachment", "seeds --system attachment --count 20"),
    ("multipath", "seeds --system multipath --count 8"),
    ("snapshots", "seeds --system snapshots --count 10"),
    ("writeback", "seeds --system writeback --count 40"),
    ("images", "images --count 3000"),
];

/// Without all features, the simulator only tests itself.
const CARGO_TEST: &str = "test --workspace --all-features";
/// The test programs that take minutes, most of which they spend waiting.
const LONGEST: [&str; 5] = ["volumes", "nodes", "servers", "mounts", "metadata"];
/// The number of programs that run at a time. Many tests mostly wait for other processes.
const JOBS: usize = 3;
/// Keeps freed memory in the process. The simulator otherwise spends a third of its time in page faults.
const SIM_MALLOC: &str = "glibc.malloc.mmap_threshold=33554432:glibc.malloc.trim_threshold=4000000000";

/// Runs every step, even after a failure, so that one run reports all problems.
///
/// The `background` steps run one by one beside the tests, in the CPU time that those leave idle. They may hold cargo's lock
/// on the build directory, so no test may start a build.
pub fn run(root: &Path, report: &mut Report, mut background: Vec<Step>) {
    report.check("setup", setup::for_tests);
    let mut steps = Vec::new();
    report.check("build", || build_tests(root).map(|tests| steps = tests).err().into_iter().collect());
    if !steps.is_empty() {
        let sim = |(name, args)| Step::new(name, &built_binary("sim"), args).env("GLIBC_TUNABLES", SIM_MALLOC);
        steps.extend(SIM_STEPS.map(sim));
        background.push(Step::cargo("doc-tests", &format!("{CARGO_TEST} --doc")));
    }
    let background = background.into_iter().map(Step::at_lowest_priority).collect();
    let mut background_report = Report::default();
    std::thread::scope(|scope| {
        scope.spawn(|| background_report.run_concurrently(root, background, 1));
        report.run_concurrently(root, steps, JOBS);
    });
    report.extend(background_report);
}

/// Builds the workspace's tests, and returns one step for each test program.
fn build_tests(root: &Path) -> Result<Vec<Step>, String> {
    let build = Step::cargo("build", &format!("{CARGO_TEST} --no-run --message-format json-render-diagnostics"));
    let mut lines = Vec::new();
    step::execute(root, &Step { is_echoed: false, ..build }, &mut lines)?;
    let mut steps: Vec<Step> = lines.iter().filter_map(|line| test_step(&serde_json::from_str(line).ok()?)).collect();
    // A namespace that one test creates would otherwise keep the mounts of others alive, and their processes from exiting.
    let can_unshare = step::command("unshare").args(["--mount", "true"]).output().is_ok_and(|run| run.status.success());
    steps.iter_mut().for_each(|step| step.has_own_mounts = can_unshare);
    // The longest tests start first.
    let is_long = |step: &Step| LONGEST.iter().any(|name| step.program.contains(&format!("/{name}-")));
    steps.sort_by_key(|step| {
        (!is_long(step), !step.dir.ends_with("sim"), !step.dir.ends_with("e2e"), step.program.clone())
    });
    if steps.is_empty() { Err("cargo reported no test programs".into()) } else { Ok(steps) }
}

/// Returns the step that runs a test program as cargo would, if the message announces one.
fn test_step(message: &Value) -> Option<Step> {
    let program = message["executable"].as_str().filter(|_| message["profile"]["test"] == true)?;
    let dir = Path::new(message["manifest_path"].as_str()?).parent()?.into();
    // Without `PSTORAGE_BIN`, tests that run the binary would build it again with different features.
    let step = Step::new("workspace-tests", program, "").env("PSTORAGE_BIN", &built_binary("pstorage"));
    Some(Step { dir, ..step })
}

/// Returns the path of a binary that `cargo test` builds next to xtask.
fn built_binary(name: &str) -> String {
    std::env::current_exe().unwrap_or_default().with_file_name(name).display().to_string()
}
