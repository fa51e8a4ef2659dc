//! What writer and witness say to each other: a line of JSON for each question, and one for its answer.

use super::blocks::Run;
use anyhow::{Result, ensure};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;

const LINE_MAX: u64 = 8192;

/// Writer to witness. A `disk` is the name of a host and a folder.
#[derive(Serialize, Deserialize)]
pub enum Question {
    /// What is known of this disk? Answer: a [`Record`], or null. All others are answered by null.
    Recall { disk: String },
    /// A check begins.
    Begin { disk: String, run: Run, boot: String },
    /// The disk has reported this block as flushed.
    Flushed { run: u64, thread: u16, number: u64 },
    /// The check is over.
    Verdict { run: u64, text: String },
}

/// What the witness knows of a check.
#[derive(Clone, Serialize, Deserialize)]
pub struct Record {
    pub disk: String,
    pub run: Run,
    /// Boot id of the writer's host.
    pub boot: String,
    /// The newest block of each thread.
    pub flushed: Vec<u64>,
    /// The writer ended while its host had power.
    pub left: bool,
}

/// One connection.
pub struct Talk(BufReader<TcpStream>);
impl Talk {
    pub fn new(stream: TcpStream) -> Result<Talk> {
        stream.set_nodelay(true)?;
        Ok(Talk(BufReader::new(stream)))
    }
    /// Sends a line.
    pub fn say(&mut self, what: &impl Serialize) -> Result<()> {
        Ok(self.0.get_mut().write_all((serde_json::to_string(what)? + "\n").as_bytes())?)
    }
    /// Waits for one.
    pub fn hear<T: DeserializeOwned>(&mut self) -> Result<T> {
        let mut line = String::new();
        ensure!(self.0.by_ref().take(LINE_MAX).read_line(&mut line)? > 0, "the connection was closed");
        Ok(serde_json::from_str(&line)?)
    }
}
