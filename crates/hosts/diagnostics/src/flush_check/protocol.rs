//! The protocol between writer and witness: one line of JSON per request and one per reply.

use super::blocks::Run;
use anyhow::{Result, ensure};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;

const LINE_MAX: u64 = 8192;

/// A request from the writer to the witness. A `disk` is a host name and a directory.
#[derive(Serialize, Deserialize)]
pub enum Request {
    /// Looks up the check for this disk. The reply is a [`Record`] or null. All other requests get null.
    Recall { disk: String },
    /// Starts a check.
    Begin { disk: String, run: Run, boot: String },
    /// The disk has reported this block as flushed.
    Flushed { run: u64, thread: u16, number: u64 },
    /// Ends a check and reports its result.
    Verdict { run: u64, text: String },
}

/// The witness's record of a check.
#[derive(Clone, Serialize, Deserialize)]
pub struct Record {
    pub disk: String,
    pub run: Run,
    /// Boot id of the writer's host.
    pub boot: String,
    /// The last flushed block of each thread.
    pub flushed: Vec<u64>,
    /// Whether the writer exited while its host still had power.
    pub left: bool,
}

/// A connection between writer and witness.
pub struct Connection(BufReader<TcpStream>);
impl Connection {
    pub fn new(stream: TcpStream) -> Result<Connection> {
        stream.set_nodelay(true)?;
        Ok(Connection(BufReader::new(stream)))
    }
    /// Sends one message.
    pub fn send(&mut self, what: &impl Serialize) -> Result<()> {
        Ok(self.0.get_mut().write_all((serde_json::to_string(what)? + "\n").as_bytes())?)
    }
    /// Waits for one message.
    pub fn receive<T: DeserializeOwned>(&mut self) -> Result<T> {
        let mut line = String::new();
        ensure!(self.0.by_ref().take(LINE_MAX).read_line(&mut line)? > 0, "the connection was closed");
        Ok(serde_json::from_str(&line)?)
    }
}
