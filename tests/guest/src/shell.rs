//! Runs shell commands in the guest, over a serial port.
//!
//! A command is one line with a number and the script as a format for `printf`. Its reply is a line with that number,
//! the exit status and the length of the output, followed by the output. Reply 0 announces that the guest has booted.

use anyhow::{Context, Result, bail};
use std::fmt::Write as _;
use std::io::{ErrorKind, Read, Write};
use std::os::unix::net::UnixStream;
use std::time::{Duration, Instant};

/// The result of a command.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Output {
    pub status: i32,
    /// Standard output and standard error.
    pub text: String,
}

pub(crate) struct Shell {
    port: UnixStream,
    received: Vec<u8>,
    /// The number of the last command.
    pub(crate) last_id: u64,
}

impl Shell {
    pub fn new(port: UnixStream, last_id: u64) -> Shell {
        Shell { port, received: Vec::new(), last_id }
    }

    pub fn send(&mut self, script: &str) -> Result<()> {
        self.last_id += 1;
        let mut line = format!("{} ", self.last_id);
        for byte in script.bytes() {
            if byte.is_ascii_alphanumeric() { line.push(byte.into()) } else { write!(line, "\\{byte:03o}")? }
        }
        line.push('\n');
        self.port.write_all(line.as_bytes()).context("QEMU has exited")
    }

    /// Waits for the reply to the last command. Late replies to earlier commands are dropped.
    pub fn receive(&mut self, timeout: Duration) -> Result<Output> {
        let deadline = Instant::now() + timeout;
        loop {
            while let Some((id, output)) = self.take_reply()? {
                if id == self.last_id {
                    return Ok(output);
                }
            }
            let left = deadline.saturating_duration_since(Instant::now());
            self.port.set_read_timeout(Some(left.max(Duration::from_millis(1))))?;
            let mut buffer = [0; 4096];
            match self.port.read(&mut buffer) {
                Ok(0) => bail!("QEMU has exited"),
                Ok(length) => self.received.extend_from_slice(&buffer[..length]),
                Err(e) if e.kind() == ErrorKind::WouldBlock => bail!("the guest did not reply within {timeout:?}"),
                Err(e) if e.kind() == ErrorKind::Interrupted => {}
                Err(e) => return Err(e.into()),
            }
        }
    }

    fn take_reply(&mut self) -> Result<Option<(u64, Output)>> {
        let Some(end) = self.received.iter().position(|byte| *byte == b'\n') else { return Ok(None) };
        let header = String::from_utf8_lossy(&self.received[..end]);
        let parse = || {
            let mut words = header.split(' ');
            Some((words.next()?.parse().ok()?, words.next()?.parse().ok()?, words.next()?.parse::<usize>().ok()?))
        };
        let (id, status, length) = parse().with_context(|| format!("malformed reply from the guest: {header:?}"))?;
        let Some(text) = self.received[end + 1..].get(..length) else { return Ok(None) };
        let output = Output { status, text: String::from_utf8_lossy(text).into_owned() };
        self.received.drain(..end + 1 + length);
        Ok(Some((id, output)))
    }
}
