//! Runs commands and checks as named steps, and reports their results and durations.

use std::fs::File;
use std::io::{BufRead, BufReader, Write};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitCode, Stdio};
use std::sync::Mutex;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::{Duration, Instant};

/// Guards against hangs only. It is far above any step's usual time, so that a busy machine does not fail a good change.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(3600);

/// The highest nice value.
pub const LOWEST_PRIORITY: &str = "19";

/// Prefixes of the variables in which cargo describes the xtask package. Some build scripts rerun when these change,
/// so inheriting them would make builds started by xtask and builds started by hand invalidate each other.
const PACKAGE_VARIABLES: [&str; 5] = ["CARGO_PKG_", "CARGO_MANIFEST_", "CARGO_BIN_", "CARGO_CRATE_", "CARGO_PRIMARY_"];

/// A command to run.
pub struct Step {
    /// The name shown in the report.
    pub name: String,
    pub program: String,
    pub args: Vec<String>,
    /// Variables added to the environment, or removed from it.
    pub env: Vec<(String, Option<String>)>,
    /// The command and its children are killed after this time.
    pub timeout: Duration,
    /// If set, the step fails unless a line of standard output contains this text.
    pub required_output: Option<&'static str>,
    /// The working directory, relative to the workspace unless it is absolute.
    pub dir: PathBuf,
    /// Whether standard output is printed as it arrives.
    pub is_echoed: bool,
    /// If set, the lines of standard output are also appended to this file as they arrive.
    pub log: Option<PathBuf>,
    pub isolation: Isolation,
}

/// A shell script that runs the script `$0` in new namespaces, and passes it its own process id before the other arguments.
const ENTER_NAMESPACES: &str =
    r#"exec setpriv --pdeathsig=KILL unshare --pid --kill-child --mount-proc sh -c "$0" $$ "$@""#;
/// A shell script that stays as process 1, and so reaps orphans. Tests name their directories and control groups after their
/// process id, so the command gets the id `$0`, which no other test can have.
const NAMESPACE_INIT: &str = r#"echo $(($0 - 1)) >/proc/sys/kernel/ns_last_pid && "$@" 2>&1; exit $?"#;

/// The namespaces that a step has to itself.
#[derive(Clone, Copy, PartialEq, Debug)]
pub enum Isolation {
    None,
    Mounts,
    /// Also a process namespace, so that all its processes end with it, and with xtask. Standard error joins standard output.
    Processes,
}

impl Isolation {
    /// Returns `self` if this process may create the namespaces.
    pub fn if_permitted(self) -> Isolation {
        let is_permitted = self.command("true").output().is_ok_and(|run| run.status.success());
        if is_permitted { self } else { Isolation::None }
    }

    fn command(self, program: &str) -> Command {
        let prefix: &[&str] = match self {
            Isolation::None => return command(program),
            Isolation::Mounts => &["unshare", "--mount"],
            Isolation::Processes => &["sh", "-c", ENTER_NAMESPACES, NAMESPACE_INIT],
        };
        let mut command = command(prefix[0]);
        command.args(&prefix[1..]).arg(program);
        command
    }
}

impl Step {
    /// Creates a step whose arguments are the whitespace-separated words of `args`.
    pub fn new(name: &str, program: &str, args: &str) -> Step {
        Step {
            name: name.into(),
            program: program.into(),
            args: args.split_whitespace().map(String::from).collect(),
            env: Vec::new(),
            timeout: DEFAULT_TIMEOUT,
            required_output: None,
            dir: PathBuf::new(),
            is_echoed: true,
            log: None,
            isolation: Isolation::None,
        }
    }
    pub fn cargo(name: &str, args: &str) -> Step {
        Step::new(name, &cargo(), args)
    }
    /// Appends arguments, which may contain whitespace.
    pub fn args(mut self, args: impl IntoIterator<Item = impl Into<String>>) -> Step {
        self.args.extend(args.into_iter().map(Into::into));
        self
    }
    /// Makes the command use only CPU time that other processes leave idle.
    pub fn at_lowest_priority(self) -> Step {
        let prefix = ["-n", LOWEST_PRIORITY, "chrt", "--idle", "0", &self.program].map(String::from);
        let args = [&prefix[..], &self.args].concat();
        Step { program: "nice".into(), args, ..self }
    }
    pub fn env(mut self, name: &str, value: &str) -> Step {
        self.env.push((name.into(), Some(value.into())));
        self
    }
    pub fn without_env(mut self, name: &str) -> Step {
        self.env.push((name.into(), None));
        self
    }
    /// Returns the command, which has no standard input.
    pub fn command(&self, root: &Path) -> Command {
        let mut command = self.isolation.command(&self.program);
        command.args(&self.args).current_dir(root.join(&self.dir)).stdin(Stdio::null());
        for (name, value) in &self.env {
            match value {
                Some(value) => command.env(name, value),
                None => command.env_remove(name),
            };
        }
        // A separate process group lets a timeout kill everything that the step started.
        command.process_group(0);
        command
    }
}

/// Returns a command that does not inherit cargo's variables about the xtask package.
pub fn command(program: &str) -> Command {
    let mut command = Command::new(program);
    let names = std::env::vars_os().filter_map(|(name, _)| name.into_string().ok());
    for name in names.filter(|name| PACKAGE_VARIABLES.iter().any(|prefix| name.starts_with(prefix))) {
        command.env_remove(name);
    }
    command
}

/// Returns the cargo executable that started xtask.
pub fn cargo() -> String {
    std::env::var("CARGO").unwrap_or_else(|_| "cargo".into())
}

/// Runs a step without standard input. Its standard output is appended to `lines`.
pub fn execute(root: &Path, step: &Step, lines: &mut Vec<String>) -> Result<(), String> {
    let deadline = Instant::now() + step.timeout;
    let open = |path: &PathBuf| {
        File::options()
            .create(true)
            .append(true)
            .open(path)
            .map_err(|e| format!("failed to open {}: {e}", path.display()))
    };
    let mut log = step.log.as_ref().map(open).transpose()?;
    let spawned = step.command(root).stdout(Stdio::piped()).spawn();
    let mut child = spawned.map_err(|e| format!("failed to start {}: {e}", step.program))?;
    let stdout = child.stdout.take().expect("standard output is piped");
    let (sender, receiver) = mpsc::channel();
    std::thread::spawn(move || {
        for line in BufReader::new(stdout).split(b'\n').map_while(Result::ok) {
            if sender.send(String::from_utf8_lossy(&line).into_owned()).is_err() {
                break;
            }
        }
    });
    let time_out = |child: &mut Child| {
        kill_group(child.id());
        let _ = child.wait();
        Err(format!("timed out after {:?}", step.timeout))
    };
    loop {
        match receiver.recv_timeout(deadline.saturating_duration_since(Instant::now())) {
            Ok(line) => {
                if step.is_echoed {
                    println!("{line}");
                }
                // A full disk may be what the test is about, and does not change its result.
                log.take_if(|file| writeln!(file, "{line}").is_err());
                lines.push(line);
            }
            Err(RecvTimeoutError::Disconnected) => break,
            Err(RecvTimeoutError::Timeout) => return time_out(&mut child),
        }
    }
    // The process may keep running after it has closed its standard output.
    loop {
        match child.try_wait().map_err(|e| format!("failed to wait for {}: {e}", step.program))? {
            Some(status) if status.success() => break,
            Some(status) => return Err(status.to_string()),
            None if Instant::now() >= deadline => return time_out(&mut child),
            None => std::thread::sleep(Duration::from_millis(5)),
        }
    }
    match step.required_output {
        Some(text) if !lines.iter().any(|line| line.contains(text)) => Err(format!("output does not mention `{text}`")),
        _ => Ok(()),
    }
}

/// Kills a process group. Its leader must not have been reaped yet, so that the id cannot have been reused.
pub fn kill_group(leader: u32) {
    if let Err(e) = Command::new("kill").args(["-9", "--", &format!("-{leader}")]).status() {
        eprintln!("failed to run kill: {e}");
    }
}

/// Sums the passed and failed tests in the summary lines of `cargo test`, or returns `None` if there are no such lines.
/// Totals that other programs print, such as seeds and images, are not counted.
pub fn count_tests(lines: &[String]) -> Option<(u64, u64)> {
    let mut totals = None;
    for line in lines.iter().filter_map(|l| l.trim().strip_prefix("test result: ")) {
        let words: Vec<&str> = line.split([' ', ';', '.']).filter(|w| !w.is_empty()).collect();
        let number_before = |word: &str| {
            let at = words.iter().position(|w| *w == word)?;
            words.get(at.checked_sub(1)?)?.parse::<u64>().ok()
        };
        if let (Some(passed), Some(failed)) = (number_before("passed"), number_before("failed")) {
            let (all_passed, all_failed) = totals.unwrap_or((0, 0));
            totals = Some((all_passed + passed, all_failed + failed));
        }
    }
    totals
}

#[derive(Debug)]
struct StepResult {
    name: String,
    duration: Duration,
    passed: u64,
    failed: u64,
    error: Option<String>,
}

impl StepResult {
    fn of(root: &Path, step: &Step, lines: &mut Vec<String>) -> StepResult {
        let start = Instant::now();
        let error = execute(root, step, lines).err();
        let (passed, failed) = count_tests(lines).unwrap_or((u64::from(error.is_none()), 0));
        // A build error or a crash fails the step without any test being reported as failed.
        let failed = failed.max(u64::from(error.is_some()));
        StepResult { name: step.name.clone(), duration: start.elapsed(), passed, failed, error }
    }
    fn add(&mut self, other: StepResult) {
        self.duration += other.duration;
        (self.passed, self.failed) = (self.passed + other.passed, self.failed + other.failed);
        self.error = self.error.take().into_iter().chain(other.error).reduce(|a, b| format!("{a}; {b}"));
    }
}

impl std::fmt::Display for StepResult {
    fn fmt(&self, f: &mut std::fmt::Formatter) -> std::fmt::Result {
        let verdict = if self.failed == 0 { "ok" } else { "FAILED" };
        write!(f, "{verdict:6} {:22} {:8.1} s", self.name, self.duration.as_secs_f64())?;
        if self.passed + self.failed > 1 {
            write!(f, " [{} of {} tests passed]", self.passed, self.passed + self.failed)?;
        }
        self.error.iter().try_for_each(|error| write!(f, ": {error}"))
    }
}

/// The results of the steps that have run so far.
#[derive(Default, Debug)]
pub struct Report {
    results: Vec<StepResult>,
}

impl Report {
    /// Runs a command. A command that reports no test totals counts as one test.
    pub fn run(&mut self, root: &Path, step: &Step) {
        println!("== {}: {} {}", step.name, step.program, step.args.join(" "));
        self.push(StepResult::of(root, step, &mut Vec::new()));
    }
    pub fn has_failed(&self) -> bool {
        self.results.iter().any(|result| result.failed > 0)
    }
    /// Runs up to `jobs` commands at a time, in order, and prints the output of each when it ends. Steps with the same
    /// name share one result, whose duration is their sum.
    pub fn run_concurrently(&mut self, root: &Path, steps: Vec<Step>, jobs: usize) {
        let (queue, (sender, finished)) = (Mutex::new(steps.into_iter()), mpsc::channel());
        let next = || queue.lock().ok()?.next();
        let mut results: Vec<StepResult> = Vec::new();
        std::thread::scope(|scope| {
            for sender in vec![sender; jobs] {
                scope.spawn(move || {
                    while let Some(step) = next() {
                        let (step, mut lines) = (Step { is_echoed: false, ..step }, Vec::new());
                        let _ = sender.send((StepResult::of(root, &step, &mut lines), step, lines));
                    }
                });
            }
            for (mut result, step, lines) in finished {
                println!("== {}: {} {}\n{}", step.name, step.program, step.args.join(" "), lines.join("\n"));
                result.error = result.error.map(|error| format!("{}: {error}", step.program));
                match results.iter_mut().find(|other| other.name == result.name) {
                    Some(total) => total.add(result),
                    None => results.push(result),
                }
            }
        });
        results.into_iter().for_each(|result| self.push(result));
    }
    /// Runs a check, which returns one message per problem.
    pub fn check(&mut self, name: &str, check: impl FnOnce() -> Vec<String>) {
        println!("== {name}");
        let start = Instant::now();
        let problems = check();
        for problem in &problems {
            println!("{problem}");
        }
        let ok = problems.is_empty();
        let error = (!ok).then(|| format!("{} problem(s)", problems.len()));
        let (passed, failed) = (u64::from(ok), u64::from(!ok));
        self.push(StepResult { name: name.into(), duration: start.elapsed(), passed, failed, error });
    }
    /// Adds the result of tests that the caller has run.
    pub fn add_tests(&mut self, name: &str, duration: Duration, passed: u64, failed: u64) {
        self.push(StepResult { name: name.into(), duration, passed, failed, error: None });
    }
    fn push(&mut self, result: StepResult) {
        println!("== {result}");
        let _ = std::io::stdout().flush();
        self.results.push(result);
    }
    /// Appends the results of another report.
    pub fn extend(&mut self, other: Report) {
        self.results.extend(other.results);
    }
    /// Prints every step's result, with the test totals alone on the last line. An empty report prints nothing.
    pub fn finish(self) -> ExitCode {
        let passed: u64 = self.results.iter().map(|r| r.passed).sum();
        let failed: u64 = self.results.iter().map(|r| r.failed).sum();
        if !self.results.is_empty() {
            println!();
            for result in &self.results {
                println!("{result}");
            }
            println!("{passed} passed, {failed} failed");
        }
        if failed == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sh(script: &str) -> Step {
        Step::new("sh", "sh", "-c").args([script])
    }

    #[test]
    fn test_totals_are_summed() {
        let lines = [
            "running 3 tests",
            "test a ... ok",
            "test result: ok. 12 passed; 0 failed; 1 ignored; 0 measured; 0 filtered out; finished in 0.01s",
            "test result: FAILED. 2 passed; 3 failed; 0 ignored; 0 measured; 0 filtered out; finished in 0.00s",
            "300 passed, 0 failed",
            "test result: unreadable",
        ];
        assert_eq!(count_tests(&lines.map(String::from)), Some((14, 3)));
        assert_eq!(count_tests(&["nothing".to_string()]), None);
    }

    #[test]
    fn a_failed_command_counts_as_a_failed_test() {
        let runner = |p, f, code| sh(&format!("echo 'test result: x. {p} passed; {f} failed; 0 ignored'; exit {code}"));
        let steps = [
            sh("echo fine"),
            runner(5, 0, 0),
            runner(5, 0, 3),
            runner(5, 2, 0),
            Step::new("missing", "/no/such/program", ""),
            Step { required_output: Some("fine"), ..sh("echo all fine") },
            Step { required_output: Some("fine"), ..sh("echo other") },
        ];
        let mut report = Report::default();
        steps.iter().for_each(|step| report.run(&std::env::temp_dir(), step));
        let totals: Vec<_> = report.results.iter().map(|r| (r.passed, r.failed)).collect();
        assert_eq!(totals, [(1, 0), (5, 0), (5, 1), (5, 2), (0, 1), (1, 0), (0, 1)]);
        assert_eq!(report.results[2].error.as_deref(), Some("exit status: 3"));
        assert_eq!(report.finish(), ExitCode::FAILURE);
    }

    #[test]
    fn concurrent_steps_with_one_name_share_a_result() {
        let other = Step { name: "other".into(), ..sh("test $PWD = /") };
        let steps =
            vec![sh("echo 'test result: x. 5 passed; 0 failed'"), sh("exit 3"), Step { dir: "/".into(), ..other }];
        let mut report = Report::default();
        report.run_concurrently(&std::env::temp_dir(), steps, 2);
        let mut totals: Vec<_> = report.results.iter().map(|r| (r.name.as_str(), r.passed, r.failed)).collect();
        totals.sort_unstable();
        assert_eq!(totals, [("other", 1, 0), ("sh", 5, 1)]);
    }

    #[test]
    fn a_step_can_run_at_the_lowest_priority() {
        let (step, mut lines) = (sh("nice").at_lowest_priority(), Vec::new());
        assert_eq!(execute(&std::env::temp_dir(), &step, &mut lines), Ok(()));
        assert!(lines[0].parse::<i32>().unwrap() > 0, "{lines:?}");
    }

    #[test]
    fn an_isolated_step_ends_its_processes_and_logs_both_outputs() {
        let (isolation, mut lines) = (Isolation::Processes.if_permitted(), Vec::new());
        if !crate::prerequisite::has("permission to create namespaces", isolation == Isolation::Processes) {
            return;
        }
        let log = std::env::temp_dir().join(format!("xtask-step-{}.log", std::process::id()));
        // The step would wait for the background process, which keeps standard output open.
        let step =
            Step { isolation, log: Some(log.clone()), ..sh("echo out; echo err >&2; setsid sleep 10000 & exit 3") };
        assert_eq!(execute(&std::env::temp_dir(), &step, &mut lines), Err("exit status: 3".into()));
        assert_eq!(std::fs::read_to_string(&log).unwrap(), "out\nerr\n");
        std::fs::remove_file(log).unwrap();

        let pids = [(); 2].map(|()| {
            execute(&std::env::temp_dir(), &Step { isolation, ..sh("echo $$") }, &mut lines).unwrap();
            lines.pop().unwrap()
        });
        assert_ne!(pids[0], pids[1]);
    }

    #[test]
    fn a_step_that_times_out_is_killed_with_its_children() {
        let (start, mut lines) = (Instant::now(), Vec::new());
        let step = Step { timeout: Duration::from_secs(1), ..sh("echo started; sleep 1000 & sleep 1000") };
        assert_eq!(execute(&std::env::temp_dir(), &step, &mut lines), Err("timed out after 1s".into()));
        assert_eq!(lines, ["started"]);
        assert!(start.elapsed() < Duration::from_secs(300));
    }
}
