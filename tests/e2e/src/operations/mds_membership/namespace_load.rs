//! Worker that continuously creates, renames, reads and removes files and tracks its longest operation.

use anyhow::{Context, Result, bail};
use std::io::{BufRead, Write};
use std::path::Path;
use std::process::ExitCode;
use std::sync::mpsc::{Receiver, TryRecvError, channel};
use std::time::{Duration, Instant};

/// Number of files that exist at a time.
const LIVE_FILES: u64 = 32;

/// Creates `dir` and runs the load in it, accepting commands on standard input. `begin` resets the longest latency,
/// `longest` prints it in milliseconds, and `stop` prints the number of operations and exits.
pub fn run_namespace_load(dir: &Path) -> Result<ExitCode> {
    std::fs::create_dir_all(dir).with_context(|| format!("failed to create `{}`", dir.display()))?;
    let (to, commands) = channel();
    std::thread::spawn(move || std::io::stdin().lock().lines().map_while(Result::ok).try_for_each(|l| to.send(l)));
    let mut w = Worker { dir, n: 0, done: 0, longest: Duration::ZERO };
    loop {
        w.round()?;
        match w.handle_command(&commands)? {
            true => {}
            false => return Ok(ExitCode::SUCCESS),
        }
    }
}

struct Worker<'a> {
    dir: &'a Path,
    n: u64,
    done: u64,
    longest: Duration,
}

impl Worker<'_> {
    fn timed<T>(&mut self, what: &str, f: impl FnOnce() -> std::io::Result<T>) -> Result<T> {
        let started = Instant::now();
        let output = f().with_context(|| format!("{what} file {}", self.n))?;
        self.longest = self.longest.max(started.elapsed());
        self.done += 1;
        Ok(output)
    }
    fn round(&mut self) -> Result<()> {
        self.n += 1;
        let [new, kept] = ["new", "kept"].map(|k| self.dir.join(format!("{k}-{}", self.n)));
        let number = self.n.to_string();
        self.timed("creating", || std::fs::write(&new, &number))?;
        self.timed("renaming", || std::fs::rename(&new, &kept))?;
        let output = self.timed("reading", || std::fs::read_to_string(&kept))?;
        if output != number {
            bail!("file {number} contains `{output}`");
        }
        if let Some(old) = self.n.checked_sub(LIVE_FILES).filter(|n| *n > 0) {
            let old = self.dir.join(format!("kept-{old}"));
            self.timed("removing", || std::fs::remove_file(&old))?;
        }
        Ok(())
    }
    /// Executes a pending command, if any. Returns false when the worker should exit.
    fn handle_command(&mut self, commands: &Receiver<String>) -> Result<bool> {
        let order = match commands.try_recv() {
            Ok(order) => order,
            Err(TryRecvError::Empty) => return Ok(true),
            Err(TryRecvError::Disconnected) => return Ok(false),
        };
        let answer = match order.as_str() {
            "begin" => {
                self.longest = Duration::ZERO;
                0
            }
            "longest" => self.longest.as_millis() as u64,
            "stop" => self.done,
            other => bail!("unknown command `{other}`"),
        };
        let mut out = std::io::stdout().lock();
        writeln!(out, "{answer}")?;
        out.flush()?;
        Ok(order != "stop")
    }
}
