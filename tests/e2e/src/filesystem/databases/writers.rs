//! Concurrent database writers. Each thread sends statements to one command-line client through a pipe, and treats the
//! sequence number that the client prints after a statement as its acknowledgement.

use anyhow::{Context, Result, anyhow, bail};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use std::fs::File;
use std::io::{BufRead, BufReader, Write};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

/// The line that a client prints before its first statement, so that startup is not mistaken for an acknowledgement.
pub const GREETING: &str = "ready";
/// Time for a client to notice that its database is gone after a power loss.
const EXIT_TIMEOUT: Duration = Duration::from_secs(10);

/// The database-specific text that writers send to their clients.
pub struct Protocol {
    /// Sent once at startup. Must make the client print [`GREETING`] on its own line.
    pub opening: String,
    /// Builds a statement that commits the row `(client, number)` and prints the number only if the commit succeeded.
    pub statement: fn(client: usize, number: u64) -> String,
}

/// The progress of one client. Numbers up to `acked` are committed, and numbers up to `submitted` may be.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Progress {
    /// The last number that was acknowledged.
    pub acked: u64,
    /// The last number that was submitted.
    pub submitted: u64,
}
impl Progress {
    /// Returns whether the database may hold exactly the numbers 1 to `found`.
    pub fn allows(self, found: u64) -> bool {
        (self.acked..=self.submitted).contains(&found)
    }
}

struct Writer {
    client: usize,
    from: u64,
    submitted: Arc<AtomicU64>,
    acked: Arc<AtomicU64>,
    failure_expected: Arc<AtomicBool>,
    errors: PathBuf,
}

/// All writers and their client processes.
pub struct Writers {
    failure_expected: Arc<AtomicBool>,
    numbers: Vec<(u64, Arc<AtomicU64>, Arc<AtomicU64>)>,
    threads: Vec<JoinHandle<Result<()>>>,
    children: Vec<Child>,
}

impl Writers {
    /// Starts one client per entry of `from`, which holds each client's highest committed number. Their standard error
    /// goes to files in `dir`.
    pub fn start(dir: &Path, client: impl Fn() -> Command, protocol: &Protocol, from: &[u64]) -> Result<Writers> {
        let failure_expected = Arc::new(AtomicBool::new(false));
        let mut writers = Writers { failure_expected, numbers: Vec::new(), threads: Vec::new(), children: Vec::new() };
        for (i, from) in from.iter().enumerate() {
            let errors = dir.join(format!("client-{i}.err"));
            let err = File::options().create(true).append(true).open(&errors)?;
            let mut command = client();
            command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(err);
            let name = command.get_program().display().to_string();
            let mut child = command.spawn().with_context(|| format!("failed to start {name}; is it installed?"))?;
            let pipes = (child.stdin.take(), child.stdout.take());
            writers.children.push(child);
            let (Some(input), Some(output)) = pipes else { bail!("{name} was started without pipes") };
            let [submitted, acked] = [*from; 2].map(|n| Arc::new(AtomicU64::new(n)));
            writers.numbers.push((*from, submitted.clone(), acked.clone()));
            let writer = Writer {
                client: i,
                from: *from,
                submitted,
                acked,
                failure_expected: writers.failure_expected.clone(),
                errors,
            };
            let (opening, statement) = (protocol.opening.clone(), protocol.statement);
            let work = move || writer.run(input, BufReader::new(output), &opening, statement);
            writers.threads.push(std::thread::Builder::new().name(format!("writer {i}")).spawn(work)?);
        }
        Ok(writers)
    }
    /// Waits until each client has committed `pairs` more rows.
    pub fn wait(&mut self, pairs: u64, timeout: Duration) -> Result<()> {
        let started = Instant::now();
        while self.numbers.iter().any(|(from, _, acked)| acked.load(Ordering::SeqCst) < from + pairs) {
            self.check()?;
            if started.elapsed() > timeout {
                bail!(
                    "timed out after {} s waiting for {pairs} commits per client; {:?}",
                    timeout.as_secs(),
                    self.progress()
                );
            }
            std::thread::sleep(Duration::from_millis(5));
        }
        Ok(())
    }
    /// Fails if a writer has exited unexpectedly.
    pub fn check(&mut self) -> Result<()> {
        let ended = self.threads.iter().position(|t| t.is_finished());
        ended.map_or(Ok(()), |i| join(self.threads.swap_remove(i)))
    }
    /// Allows clients to fail from now on.
    pub fn expect_failure(&self) {
        self.failure_expected.store(true, Ordering::SeqCst);
    }
    /// Returns the process ids of the clients.
    pub fn pids(&self) -> Vec<Pid> {
        self.children.iter().map(|c| Pid::from_raw(c.id().cast_signed())).collect()
    }
    /// Reads all remaining acknowledgements, stops the clients and returns their progress. Call this after
    /// [`Writers::expect_failure`], once the database is down.
    pub fn finish(mut self) -> Result<Vec<Progress>> {
        let started = Instant::now();
        while self.threads.iter().any(|t| !t.is_finished()) && started.elapsed() < EXIT_TIMEOUT {
            std::thread::sleep(Duration::from_millis(5));
        }
        self.kill();
        for t in std::mem::take(&mut self.threads) {
            join(t)?;
        }
        Ok(self.progress())
    }
    fn progress(&self) -> Vec<Progress> {
        let load = |n: &AtomicU64| n.load(Ordering::SeqCst);
        self.numbers.iter().map(|(_, asked, acked)| Progress { acked: load(acked), submitted: load(asked) }).collect()
    }
    fn kill(&mut self) {
        for mut c in std::mem::take(&mut self.children) {
            // Errors only mean that the client has already exited.
            let _ = kill(Pid::from_raw(c.id().cast_signed()), Signal::SIGKILL);
            let _ = c.wait();
        }
    }
}
impl Drop for Writers {
    fn drop(&mut self) {
        self.expect_failure();
        self.kill();
    }
}

fn join(thread: JoinHandle<Result<()>>) -> Result<()> {
    thread.join().map_err(|_| anyhow!("a writer panicked"))?
}

impl Writer {
    fn run(
        &self,
        mut input: impl Write,
        mut output: impl BufRead,
        opening: &str,
        statement: fn(usize, u64) -> String,
    ) -> Result<()> {
        let mut line = String::new();
        let mut exchange = |text: &str, expected: &str| -> Result<bool> {
            // Ignore write errors: end of file on its output shows that the client has exited.
            let _ = input.write_all(text.as_bytes()).and_then(|()| input.flush());
            line.clear();
            output.read_line(&mut line)?;
            // Require the newline, because a partial line could be the prefix of another number.
            Ok(line.strip_suffix('\n') == Some(expected))
        };
        let mut number = self.from;
        let mut running = exchange(opening, GREETING)?;
        while running {
            number += 1;
            self.submitted.store(number, Ordering::SeqCst);
            running = exchange(&statement(self.client, number), &number.to_string())?;
            if running {
                self.acked.store(number, Ordering::SeqCst);
            }
        }
        if self.failure_expected.load(Ordering::SeqCst) {
            return Ok(());
        }
        let errors = std::fs::read_to_string(&self.errors).unwrap_or_default();
        let last = errors.lines().last().unwrap_or("nothing").to_owned();
        bail!("client {} failed at number {number}: stdout `{}`, stderr: {last}", self.client, line.trim_end())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn writer(from: u64, over: bool) -> Writer {
        let [submitted, acked] = [from; 2].map(|n| Arc::new(AtomicU64::new(n)));
        Writer {
            client: 0,
            from,
            submitted,
            acked,
            failure_expected: Arc::new(AtomicBool::new(over)),
            errors: PathBuf::new(),
        }
    }
    fn numbers(w: &Writer) -> Progress {
        Progress { acked: w.acked.load(Ordering::SeqCst), submitted: w.submitted.load(Ordering::SeqCst) }
    }
    fn replay(from: u64, output: &str) -> (Progress, Vec<u8>) {
        let (w, mut sent) = (writer(from, true), Vec::new());
        w.run(&mut sent, output.as_bytes(), "hello\n", |_, n| format!("{n};")).unwrap();
        (numbers(&w), sent)
    }

    #[test]
    fn only_complete_lines_count_as_acknowledgements() {
        assert_eq!(replay(0, ""), (Progress { acked: 0, submitted: 0 }, b"hello\n".into()));
        assert_eq!(replay(7, "ready\n8\n9\n"), (Progress { acked: 9, submitted: 10 }, b"hello\n8;9;10;".into()));
        assert_eq!(replay(8, "ready\n9\n10").0, Progress { acked: 9, submitted: 10 }, "unterminated line");
        assert_eq!(replay(8, "ready\n9\nERROR\n").0, Progress { acked: 9, submitted: 10 });
        assert!(writer(0, false).run(Vec::new(), &b"ready\n"[..], "", |_, _| String::new()).is_err());
    }

    #[test]
    fn allows_only_numbers_between_acked_and_submitted() {
        let p = Progress { acked: 4, submitted: 5 };
        assert_eq!([3, 4, 5, 6].map(|found| p.allows(found)), [false, true, true, false]);
    }
}
