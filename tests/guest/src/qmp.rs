//! A minimal client for the QEMU Machine Protocol (QMP).

use crate::TIMEOUT;
use anyhow::{Context, Result, ensure};
use std::io::{BufRead, BufReader, Write};
use std::os::unix::net::UnixStream;

/// A QMP connection to a running QEMU process.
pub(crate) struct Monitor(BufReader<UnixStream>);

impl Monitor {
    pub fn new(stream: UnixStream) -> Result<Monitor> {
        stream.set_read_timeout(Some(TIMEOUT))?;
        let mut monitor = Monitor(BufReader::new(stream));
        monitor.execute("qmp_capabilities", "{}")?;
        Ok(monitor)
    }

    pub fn execute(&mut self, command: &str, arguments: &str) -> Result<String> {
        self.0.get_mut().write_all(format!(r#"{{"execute": "{command}", "arguments": {arguments}}}"#).as_bytes())?;
        loop {
            let line = (&mut self.0).lines().next().with_context(|| format!("{command}: QEMU has exited"))??;
            ensure!(!line.starts_with(r#"{"error":"#), "{command}: {line}");
            // Any other message is a greeting or an event.
            if let Some(value) = line.strip_prefix(r#"{"return":"#).and_then(|rest| rest.strip_suffix('}')) {
                return Ok(value.trim().to_owned());
            }
        }
    }
}
