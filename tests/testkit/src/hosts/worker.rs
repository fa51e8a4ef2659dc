//! A worker process on a host that reads commands from standard input and writes replies to standard output, one per
//! line.

use crate::process::wait_until;
use anyhow::{Context, Result, bail};
use std::io::{BufRead, BufReader, Write};
use std::process::{Child, ChildStdin, Command, Stdio};
use std::sync::mpsc::{Receiver, RecvTimeoutError, channel};
use std::time::Duration;

/// A running worker. Dropping it kills it.
pub struct Player {
    child: Child,
    /// `None` once the input has been closed.
    orders: Option<ChildStdin>,
    answers: Receiver<String>,
}

impl Player {
    /// Starts a command built by [`super::Host::command`].
    pub fn start(mut command: Command) -> Result<Player> {
        command.stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut child = command.spawn().context("failed to start the worker")?;
        let stdin = Some(child.stdin.take().context("the worker has no standard input")?);
        let lines = BufReader::new(child.stdout.take().context("the worker has no standard output")?).lines();
        let (to, replies) = channel();
        std::thread::spawn(move || lines.map_while(Result::ok).try_for_each(|l| to.send(l)));
        Ok(Player { child, orders: stdin, answers: replies })
    }
    /// Sends one command line to the worker.
    pub fn order(&mut self, line: &str) -> Result<()> {
        let stdin = self.orders.as_mut().context("the worker's input is closed")?;
        writeln!(stdin, "{line}")?;
        Ok(stdin.flush()?)
    }
    /// Closes the worker's input and waits until it exits.
    pub fn end(mut self, timeout: Duration) -> Result<()> {
        self.orders = None;
        wait_until("the worker to exit", timeout, || self.child.try_wait().is_ok_and(|s| s.is_some()))?;
        Ok(())
    }
    /// Returns the worker's next line of output. Fails after `timeout` or if the worker has exited.
    pub fn hears(&self, timeout: Duration) -> Result<String> {
        match self.answers.recv_timeout(timeout) {
            Ok(line) => Ok(line),
            Err(RecvTimeoutError::Timeout) => {
                bail!("timed out after {:.1} s waiting for the worker's reply", timeout.as_secs_f64())
            }
            Err(RecvTimeoutError::Disconnected) => bail!("the worker has exited"),
        }
    }
}
impl Drop for Player {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
