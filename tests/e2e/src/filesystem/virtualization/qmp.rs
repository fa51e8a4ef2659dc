//! A minimal client for the QEMU Machine Protocol (QMP).

use super::TIMEOUT;
use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};
use std::io::{BufRead, BufReader, Write};
use std::os::unix::net::UnixStream;

/// A QMP connection to a running QEMU process.
pub(super) struct Monitor(BufReader<UnixStream>);

impl Monitor {
    pub fn connect(stream: UnixStream) -> Result<Monitor> {
        stream.set_read_timeout(Some(TIMEOUT))?;
        let mut monitor = Monitor(BufReader::new(stream));
        monitor.execute("qmp_capabilities", json!({}))?;
        Ok(monitor)
    }
    pub fn execute(&mut self, command: &str, arguments: Value) -> Result<Value> {
        self.0.get_mut().write_all(json!({"execute": command, "arguments": arguments}).to_string().as_bytes())?;
        loop {
            let line = (&mut self.0).lines().next().with_context(|| format!("{command}: QEMU has exited"))??;
            let mut output: Value = serde_json::from_str(&line)?;
            ensure!(output["error"].is_null(), "{command}: {output}");
            // Any other message is a greeting or an event.
            if let Some(answer) = output.get_mut("return") {
                return Ok(answer.take());
            }
        }
    }
    /// Returns the number of guest reads and writes that this QEMU process has completed.
    pub fn io_counts(&mut self) -> Result<(u64, u64)> {
        let stats = self.execute("query-blockstats", json!({}))?[0]["stats"].take();
        stats["rd_operations"].as_u64().zip(stats["wr_operations"].as_u64()).context("the guest has no disk")
    }
}
