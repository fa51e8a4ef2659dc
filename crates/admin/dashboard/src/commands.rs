//! Runs `pstorage` commands for the API, a few at a time and each within a time limit.

use crate::http::Failure;
use crate::{Cluster, lock};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::io::{self, Read};
use std::process::{Child, ExitStatus, Stdio};
use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::time::{Duration, Instant};

/// The limit applies to queries and to actions separately, so that readers cannot keep an operator waiting.
const RUNNING_MAX: usize = 4;
const QUEUE_TIMEOUT: Duration = Duration::from_secs(10);
const QUERY_TIMEOUT: Duration = Duration::from_secs(30);
const ACTION_TIMEOUT: Duration = Duration::from_secs(120);
/// Browsers that show the same page share one query.
const CACHE_LIFETIME: Duration = Duration::from_secs(2);
const EXIT_POLL_INTERVAL: Duration = Duration::from_millis(10);
const EXIT_USAGE: i32 = 2;

/// The arguments of a command. No text from a request can become an option.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct CommandLine {
    options: Vec<String>,
    operands: Vec<String>,
}

impl CommandLine {
    pub fn new(words: &'static str) -> CommandLine {
        CommandLine { options: words.split(' ').map(String::from).collect(), operands: Vec::new() }
    }

    pub fn option(mut self, name: &'static str, value: Option<impl std::fmt::Display>) -> CommandLine {
        self.options.extend(value.map(|value| format!("--{name}={value}")));
        self
    }

    pub fn operand(mut self, value: impl ToString) -> CommandLine {
        self.operands.push(value.to_string());
        self
    }

    pub fn words(&self) -> Vec<&str> {
        let separator = (!self.operands.is_empty()).then_some("--");
        self.options
            .iter()
            .map(String::as_str)
            .chain(separator)
            .chain(self.operands.iter().map(String::as_str))
            .collect()
    }
}

#[derive(Default)]
struct Slots {
    running: Mutex<usize>,
    freed: Condvar,
}

impl Slots {
    fn run<T>(&self, work: impl FnOnce() -> Result<T, Failure>) -> Result<T, Failure> {
        let waited =
            self.freed.wait_timeout_while(lock(&self.running), QUEUE_TIMEOUT, |running| *running >= RUNNING_MAX);
        let (mut running, wait) = waited.unwrap_or_else(PoisonError::into_inner);
        if wait.timed_out() {
            return Err(Failure::new(503, "too many other requests are running; try again"));
        }
        *running += 1;
        drop(running);
        let result = work();
        *lock(&self.running) -= 1;
        self.freed.notify_one();
        result
    }
}

#[derive(Default)]
struct Cache {
    outputs: BTreeMap<CommandLine, (Instant, String)>,
    /// A query that overlaps an action must not be cached.
    finished_actions: u64,
}

pub struct Commands {
    cluster: Arc<dyn Cluster>,
    queries: Slots,
    actions: Slots,
    cache: Mutex<Cache>,
}

struct Output {
    stdout: String,
    warnings: Vec<String>,
}

impl Commands {
    pub fn new(cluster: Arc<dyn Cluster>) -> Commands {
        Commands { cluster, queries: Slots::default(), actions: Slots::default(), cache: Mutex::default() }
    }

    /// Returns the output of a command that changes nothing.
    pub fn query(&self, line: &CommandLine) -> Result<String, Failure> {
        self.queries.run(|| {
            let mut cache = lock(&self.cache);
            cache.outputs.retain(|_, (at, _)| at.elapsed() < CACHE_LIFETIME);
            if let Some((_, stdout)) = cache.outputs.get(line) {
                return Ok(stdout.clone());
            }
            let before = cache.finished_actions;
            drop(cache);
            let stdout = self.run(line, QUERY_TIMEOUT)?.stdout;
            let mut cache = lock(&self.cache);
            if cache.finished_actions == before {
                cache.outputs.insert(line.clone(), (Instant::now(), stdout.clone()));
            }
            Ok(stdout)
        })
    }

    pub fn act(&self, line: &CommandLine) -> Result<Value, Failure> {
        let output = self.actions.run(|| self.run(line, ACTION_TIMEOUT));
        let mut cache = lock(&self.cache);
        *cache = Cache { outputs: BTreeMap::new(), finished_actions: cache.finished_actions + 1 };
        output.map(|Output { stdout, warnings }| json!({ "message": stdout.trim_end(), "warnings": warnings }))
    }

    fn run(&self, line: &CommandLine, limit: Duration) -> Result<Output, Failure> {
        let mut command = self.cluster.command();
        command.args(line.words()).stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let (status, stdout, stderr) =
            command.spawn().and_then(|child| collect(child, limit)).map_err(|e| match e.kind() {
                io::ErrorKind::InvalidInput => Failure::new(400, "a value contains a NUL character"),
                io::ErrorKind::TimedOut => {
                    Failure::new(504, format!("no result after {} s; a change may still take effect", limit.as_secs()))
                }
                _ => Failure::new(500, format!("failed to run the command: {e}")),
            })?;
        let mut messages =
            stderr.lines().map(|line| line.trim_start_matches("pstorage: ").trim_start_matches("error: "));
        match status.code() {
            Some(0) => Ok(Output { stdout, warnings: messages.map(String::from).collect() }),
            Some(EXIT_USAGE) => {
                // The first paragraph has the cause and the valid values.
                let cause: Vec<&str> = messages.take_while(|line| !line.is_empty()).map(str::trim).collect();
                Err(Failure::new(400, cause.join(" ")))
            }
            Some(_) => Err(Failure::new(422, messages.next_back().unwrap_or_default())),
            None => Err(Failure::new(500, format!("the command has ended with {status}"))),
        }
    }
}

/// Returns the child's status, standard output and standard error. Kills it after `limit`.
fn collect(mut child: Child, limit: Duration) -> io::Result<(ExitStatus, String, String)> {
    fn drain(pipe: Option<impl Read>) -> String {
        pipe.and_then(|pipe| io::read_to_string(pipe).ok()).unwrap_or_default()
    }
    let (stdout, stderr, started) = (child.stdout.take(), child.stderr.take(), Instant::now());
    std::thread::scope(|scope| {
        let (stdout, stderr) = (scope.spawn(|| drain(stdout)), scope.spawn(|| drain(stderr)));
        loop {
            if let Some(status) = child.try_wait()? {
                return Ok((status, stdout.join().unwrap_or_default(), stderr.join().unwrap_or_default()));
            }
            if started.elapsed() > limit {
                child.kill().and_then(|()| child.wait())?;
                return Err(io::ErrorKind::TimedOut.into());
            }
            std::thread::sleep(EXIT_POLL_INTERVAL);
        }
    })
}
