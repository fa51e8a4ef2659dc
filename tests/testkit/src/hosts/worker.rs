//! A worker process on a host that reads commands from standard input and writes replies to standard output, one per
//! line.

use crate::process::wait_until;
use anyhow::{Context, Result, bail};
use std::io::{BufRead, BufReader, Write};
use std::process::{Child, ChildStdin, Command, Stdio};
use std::sync::mpsc::{Receiver, RecvTimeoutError, channel};
use std::time::Duration;

/// A running worker. Dropping it kills it.
pub struct WorkerProcess {
    child: Child,
    /// `None` once the input has been closed.
    stdin: Option<ChildStdin>,
    replies: Receiver<String>,
}

impl WorkerProcess {
    /// Starts a command built by [`super::Host::command`].
    pub fn start(mut command: Command) -> Result<WorkerProcess> {
        command.stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut child = command.spawn().context("failed to start the worker")?;
        let stdin = Some(child.stdin.take().context("the worker has no standard input")?);
        let lines = BufReader::new(child.stdout.take().context("the worker has no standard output")?).lines();
        let (to, replies) = channel();
        std::thread::spawn(move || lines.map_while(Result::ok).try_for_each(|l| to.send(l)));
        Ok(WorkerProcess { child, stdin, replies })
    }
    /// Sends one command line to the worker.
    pub fn send(&mut self, line: &str) -> Result<()> {
        let stdin = self.stdin.as_mut().context("the worker's input is closed")?;
        writeln!(stdin, "{line}")?;
        Ok(stdin.flush()?)
    }
    /// Closes the worker's input and waits until it exits.
    pub fn finish(mut self, timeout: Duration) -> Result<()> {
        self.stdin = None;
        wait_until("the worker to exit", timeout, || self.child.try_wait().is_ok_and(|s| s.is_some()))?;
        Ok(())
    }
    /// Returns the worker's next line of output. Fails after `timeout` or if the worker has exited.
    pub fn receive(&self, timeout: Duration) -> Result<String> {
        match self.replies.recv_timeout(timeout) {
            Ok(line) => Ok(line),
            Err(RecvTimeoutError::Timeout) => {
                bail!("timed out after {:.1} s waiting for the worker's reply", timeout.as_secs_f64())
            }
            Err(RecvTimeoutError::Disconnected) => bail!("the worker has exited"),
        }
    }
}
impl Drop for WorkerProcess {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
