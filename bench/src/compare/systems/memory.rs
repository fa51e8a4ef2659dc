//! The reference system `memory`: pstorage's transport without storage. See [`crate::compare::transport`].

use super::{MEMORY, System};
use crate::compare::sandbox::Sandbox;
use crate::compare::transport::{READY, SERVERS};
use anyhow::{Context, Result};
use std::path::Path;
use std::time::Duration;
use testkit::process::Process;

const START_TIMEOUT: Duration = Duration::from_secs(30);

/// The running servers and mount.
pub struct Memory {
    sandbox: Sandbox,
    _running: Vec<Process>,
}

impl Memory {
    /// Starts the servers and the mount.
    pub fn start(work_dir: &Path) -> Result<Memory> {
        let sandbox = Sandbox::new(MEMORY, work_dir, &[])?;
        let tool = std::env::current_exe().context("failed to locate the current executable")?;
        let mut running = Vec::new();
        for what in (1..=SERVERS).map(|n| n.to_string()).chain([sandbox.point()]) {
            let mut process = sandbox.spawn(&tool, &["memory-transport", &what])?;
            process.wait_for(READY, running.len(), START_TIMEOUT)?;
            running.push(process);
        }
        Ok(Memory { sandbox, _running: running })
    }
}

impl System for Memory {
    fn name(&self) -> &'static str {
        MEMORY
    }
    fn describe(&self) -> Result<String> {
        Ok(format!(
            "{MEMORY}: pstorage's FUSE queue, framing and sockets, with {SERVERS} servers that reply from \
             memory and verify nothing"
        ))
    }
    fn mode(&self) -> String {
        "stores nothing, protection none".into()
    }
    fn sandbox(&self) -> &Sandbox {
        &self.sandbox
    }
}
