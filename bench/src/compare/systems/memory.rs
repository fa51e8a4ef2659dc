//! The transport of pstorage without anything behind it: see [`crate::compare::transport`].

use super::{MEMORY, System};
use crate::compare::sandbox::Site;
use crate::compare::transport::{READY, SERVERS};
use anyhow::{Context, Result};
use nix::unistd::Pid;
use std::path::{Path, PathBuf};
use std::time::Duration;
use testkit::process::Process;

const START_MAX: Duration = Duration::from_secs(30);

/// Its servers and its mount.
pub struct Memory {
    site: Site,
    _running: Vec<Process>,
}

impl Memory {
    /// Starts them.
    pub fn start(stage: &Path) -> Result<Memory> {
        let site = Site::new(MEMORY, stage, &[])?;
        let tool = std::env::current_exe().context("this program's own path")?;
        let mut running = Vec::new();
        for what in (1..=SERVERS).map(|n| n.to_string()).chain([site.point()]) {
            let mut process = site.begin(&tool, &["memory-transport", &what])?;
            process.wait_for(READY, running.len(), START_MAX)?;
            running.push(process);
        }
        Ok(Memory { site, _running: running })
    }
}

impl System for Memory {
    fn name(&self) -> &'static str {
        MEMORY
    }
    fn about(&self) -> Result<String> {
        Ok(format!(
            "{MEMORY}: the FUSE queue, frames and sockets of pstorage; {SERVERS} servers that answer from memory and check nothing"
        ))
    }
    fn mode(&self) -> String {
        "keeps nothing, protection none".into()
    }
    fn folder(&self) -> PathBuf {
        self.site.folder()
    }
    fn processes(&self) -> Vec<Pid> {
        self.site.processes()
    }
}
