//! Runs jobs as the scheduler decides, and measures each.

use super::cpu_load::CpuTimes;
use super::interruption;
use super::jobs::{Class, Job};
use super::scheduler::Scheduler;
use crate::dist::files::recreate_dir;
use crate::step::{self, Step};
use std::fs::File;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::{Duration, Instant};
use wait4::Wait4;

const LOAD_INTERVAL: Duration = Duration::from_millis(500);

pub struct Outcome {
    pub name: String,
    pub elapsed: Duration,
    /// Includes the descendants that the job has waited for.
    pub cpu_time: Duration,
    /// The numbers of tests. Only the job of the documentation tests has several.
    pub passed: u64,
    pub failed: u64,
    pub error: Option<String>,
    pub output: String,
}

/// Runs all jobs, and prints a line as each ends. With `is_serial`, they run one at a time and print their own output.
pub fn run(root: &Path, jobs: Vec<Job>, is_serial: bool, is_interrupted: &AtomicBool) -> Result<Vec<Outcome>, String> {
    // A process that outlives its test would keep a pipe open, so the output goes to files.
    let log_dir = std::env::temp_dir().join(format!("xtask-test-{}", std::process::id()));
    recreate_dir(&log_dir)?;
    let total = jobs.len();
    let cpus = std::thread::available_parallelism().map_or(1, usize::from);
    let mut scheduler = Scheduler::new(cpus, jobs.into_iter().enumerate().collect(), |(_, job)| job.class);
    let mut started = 0;
    let mut outcomes = Vec::new();
    let mut background_time = Duration::ZERO;
    let mut cpu_times = CpuTimes::read(background_time);
    let mut measured_at = Instant::now();
    let (sender, finished) = mpsc::channel();
    std::thread::scope(|scope| {
        while outcomes.len() < total && !is_interrupted.load(Ordering::Relaxed) {
            while (!is_serial || started == outcomes.len())
                && let Some((number, job)) = scheduler.start_next()
            {
                let log = (!is_serial).then(|| log_dir.join(number.to_string()));
                let sender = sender.clone();
                scope.spawn(move || sender.send((job.class, run_one(root, &job.step, log))).is_ok());
                started += 1;
            }
            if let Ok((class, outcome)) = finished.recv_timeout(LOAD_INTERVAL.saturating_sub(measured_at.elapsed())) {
                scheduler.on_finished(class);
                if class == Class::Background {
                    background_time += outcome.cpu_time;
                }
                println!("[{:4}/{total}] {outcome}", outcomes.len() + 1);
                if outcome.error.is_some() {
                    println!("{}", outcome.output.trim());
                }
                outcomes.push(outcome);
            }
            if measured_at.elapsed() >= LOAD_INTERVAL {
                let earlier = std::mem::replace(&mut cpu_times, CpuTimes::read(background_time));
                scheduler.on_load(cpu_times.load_since(earlier));
                measured_at = Instant::now();
            }
        }
        // A job that has just been started may have no process yet.
        let mut running = started - outcomes.len();
        while running > 0 {
            interruption::kill_descendants();
            running -= usize::from(finished.recv_timeout(LOAD_INTERVAL).is_ok());
        }
    });
    std::fs::remove_dir_all(&log_dir).map_err(|e| format!("{}: {e}", log_dir.display()))?;
    if outcomes.len() < total {
        return Err(format!("interrupted after {} of {total} tests", outcomes.len()));
    }
    Ok(outcomes)
}

fn run_one(root: &Path, step: &Step, log: Option<PathBuf>) -> Outcome {
    let start = Instant::now();
    let mut cpu_time = Duration::ZERO;
    let error = execute(root, step, log.as_deref(), &mut cpu_time).err();
    let output = log.and_then(|path| std::fs::read(path).ok()).unwrap_or_default();
    let output = String::from_utf8_lossy(&output).into_owned();
    // A test may start another test program, whose totals are then in its output too.
    let totals = step::count_tests(&Vec::from_iter(output.lines().map(String::from)));
    let count = totals.filter(|_| step.name == super::jobs::DOC_TESTS).map_or(1, |(passed, _)| passed);
    let failed = u64::from(error.is_some());
    let passed = if error.is_some() { 0 } else { count };
    Outcome { name: step.name.clone(), elapsed: start.elapsed(), cpu_time, passed, failed, error, output }
}

fn execute(root: &Path, step: &Step, log: Option<&Path>, cpu_time: &mut Duration) -> Result<(), String> {
    let mut command = step.command(root);
    if let Some(path) = log {
        let open = || File::options().create(true).append(true).open(path);
        let describe = |e| format!("{}: {e}", path.display());
        command.stdout(open().map_err(describe)?).stderr(open().map_err(describe)?);
    }
    let mut child = command.spawn().map_err(|e| format!("failed to start {}: {e}", step.program))?;
    let group = child.id();
    let timeout = step.timeout;
    let (is_running, ended) = mpsc::channel::<()>();
    let watchdog = std::thread::spawn(move || {
        let has_timed_out = ended.recv_timeout(timeout) == Err(RecvTimeoutError::Timeout);
        if has_timed_out {
            step::kill_group(group);
        }
        has_timed_out
    });
    let usage = child.wait4();
    drop(is_running);
    let usage = usage.map_err(|e| format!("failed to wait for {}: {e}", step.program))?;
    *cpu_time = usage.rusage.utime + usage.rusage.stime;
    if watchdog.join().unwrap_or_default() {
        return Err(format!("timed out after {timeout:?}"));
    }
    if usage.status.success() { Ok(()) } else { Err(usage.status.to_string()) }
}

impl std::fmt::Display for Outcome {
    fn fmt(&self, f: &mut std::fmt::Formatter) -> std::fmt::Result {
        let verdict = if self.error.is_none() { "ok" } else { "FAILED" };
        let elapsed = self.elapsed.as_secs_f64();
        let cpu_time = self.cpu_time.as_secs_f64();
        write!(f, "{verdict:6} {elapsed:6.1} s {cpu_time:6.1} s CPU  {}", self.name)
    }
}

#[cfg(test)]
mod tests {
    use super::super::jobs::Class;
    use super::*;

    #[test]
    fn failures_hangs_and_missing_programs_are_reported_with_their_output() {
        let sh = |name, script: &str| Step::new(name, "sh", "-c").args([script]);
        let steps = [
            sh("a", "echo fine; sleep 1 &"),
            sh("b", "echo out; echo err >&2; exit 3"),
            Step { timeout: Duration::from_millis(100), ..sh("c", "sleep 1000") },
            Step::new("d", "/no/such/program", ""),
        ];
        let jobs = steps.map(|step| Job { step, class: Class::Ordinary });
        let mut outcomes = run(&std::env::temp_dir(), jobs.into(), false, &AtomicBool::new(false)).unwrap();
        outcomes.sort_by_key(|outcome| outcome.name.clone());
        let totals = Vec::from_iter(outcomes.iter().map(|outcome| (outcome.passed, outcome.failed)));
        assert_eq!(totals, [(1, 0), (0, 1), (0, 1), (0, 1)]);
        assert_eq!(outcomes[1].output, "out\nerr\n");
        assert_eq!(outcomes[1].error.as_deref(), Some("exit status: 3"));
        assert_eq!(outcomes[2].error.as_deref(), Some("timed out after 100ms"));
    }
}
