//! `cargo xtask fuzz`: runs the targets of the `fuzz` crate under libFuzzer, using cargo-fuzz.

use crate::setup;
use crate::step::{self, Report, Step};
use clap::{Args, value_parser};
use std::path::Path;
use std::sync::Mutex;
use std::time::Duration;

/// The cargo-fuzz package, relative to the workspace root.
const PACKAGE_DIR: &str = "fuzz/libfuzzer";
/// Holds one directory per target with its seeds and the inputs that libFuzzer finds, which later runs reuse.
const WORKING_CORPUS: &str = "target/fuzz/corpus";
/// Holds one directory per target with the failing inputs, which the workspace tests replay.
const REGRESSION_CORPUS: &str = "fuzz/corpus";
/// An input that takes longer than this counts as a failure.
const INPUT_TIMEOUT_SECS: u32 = 5;
const MAX_INPUT_LEN: u32 = 1 << 16;

#[derive(Args, Debug)]
pub struct Options {
    /// Time to spend on each target; fractions are allowed
    #[arg(long, value_name = "N", default_value = "1", value_parser = parse_minutes)]
    minutes: Duration,
    /// Seed for libFuzzer; random by default
    #[arg(long)]
    seed: Option<u32>,
    /// Number of targets to fuzz in parallel
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = value_parser!(u16).range(1..))]
    jobs: u16,
    /// Build without optimisations, which compiles faster but runs fewer inputs
    #[arg(long)]
    dev: bool,
    /// Targets to fuzz; all by default
    #[arg(value_name = "TARGET")]
    targets: Vec<String>,
}

fn parse_minutes(text: &str) -> Result<Duration, String> {
    // libFuzzer takes whole seconds as an `int`, and treats zero as unlimited.
    let minutes = text.parse::<f64>().ok().filter(|minutes| *minutes > 0.0 && *minutes <= 1e6);
    let minutes = minutes.ok_or("expected a positive number of at most 1000000")?;
    Ok(Duration::from_secs((minutes * 60.0).ceil() as u64))
}

/// Fuzzes every selected target, even after a failure.
pub fn run(root: &Path, options: &Options) -> Result<Report, String> {
    let problems = setup::for_fuzzing();
    if !problems.is_empty() {
        return Err(problems.join("\n"));
    }
    // Start from the workspace's lock file, so that the dependency versions that ship are the ones fuzzed.
    std::fs::copy(root.join("Cargo.lock"), root.join(PACKAGE_DIR).join("Cargo.lock"))
        .map_err(|e| format!("failed to copy Cargo.lock to {PACKAGE_DIR}: {e}"))?;
    let mut all = Vec::new();
    let write_seeds = harness("seeds", options).args([WORKING_CORPUS]).env("PSTORAGE_FUZZ_WRITE_SEEDS", WORKING_CORPUS);
    step::execute(root, &write_seeds, &mut all).map_err(|e| format!("failed to build or start the fuzzer: {e}"))?;
    if let Some(unknown) = options.targets.iter().find(|target| !all.contains(target)) {
        return Err(format!("unknown fuzz target `{unknown}`; expected one of: {}", all.join(", ")));
    }

    let mut steps = Vec::new();
    for target in if options.targets.is_empty() { &all } else { &options.targets } {
        let failures = format!("{REGRESSION_CORPUS}/{target}");
        std::fs::create_dir_all(root.join(&failures)).map_err(|e| format!("failed to create {failures}: {e}"))?;
        let mut step = harness(target, options).env("PSTORAGE_FUZZ_TARGET", target).args([
            // libFuzzer reads both directories, and adds new inputs to the first.
            format!("{WORKING_CORPUS}/{target}"),
            failures.clone(),
            "--".into(),
            format!("-artifact_prefix={failures}/"),
            format!("-max_total_time={}", options.minutes.as_secs()),
            format!("-timeout={INPUT_TIMEOUT_SECS}"),
            format!("-max_len={MAX_INPUT_LEN}"),
            format!("-seed={}", options.seed.unwrap_or(0)),
        ]);
        step.timeout += options.minutes;
        steps.push(step);
    }

    let queue = Mutex::new(steps.iter());
    let next = || queue.lock().expect("no thread panics while holding the lock").next();
    let work = || {
        let mut report = Report::default();
        while let Some(step) = next() {
            report.run(root, step);
        }
        report
    };
    let mut report = Report::default();
    std::thread::scope(|scope| {
        let workers: Vec<_> = (0..options.jobs).map(|_| scope.spawn(work)).collect();
        workers.into_iter().for_each(|worker| report.extend(worker.join().expect("a worker thread panicked")));
    });
    Ok(report)
}

/// Returns a step that builds and runs the harness. Sanitizers are disabled because they need a nightly toolchain.
fn harness(name: &str, options: &Options) -> Step {
    let profile = if options.dev { "--dev" } else { "" };
    let args = format!("fuzz run --fuzz-dir {PACKAGE_DIR} --target-dir target/fuzz --sanitizer none {profile} harness");
    Step::cargo(name, &args)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn minutes_never_round_down_to_unlimited() {
        assert_eq!(parse_minutes("0.001"), Ok(Duration::from_secs(1)));
        assert_eq!(parse_minutes("10"), Ok(Duration::from_secs(600)));
        for invalid in ["0", "-1", "NaN", "inf", "x"] {
            assert!(parse_minutes(invalid).is_err(), "{invalid}");
        }
    }
}
