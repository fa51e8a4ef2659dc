//! The web page that `crm_mon` keeps up to date for the agent `ClusterMon`.

use crate::Console;
use anyhow::{Context, Result};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, Stdio};
use terminal::escape::markup;

struct Page(String);

impl Console for Page {
    fn print(&mut self, line: &str) {
        self.0.extend([&markup(line), "\n"]);
    }

    fn warn(&mut self, line: &str) {
        self.print(line);
    }

    fn progress(&mut self, _: u64, _: u64) {}

    fn is_closed(&self) -> bool {
        false
    }
}

/// Writes a page with the text that `print` prints.
pub fn write(path: &Path, print: impl FnOnce(&mut dyn Console)) -> Result<()> {
    let mut page = Page("<!DOCTYPE html>\n<meta charset=\"utf-8\">\n<title>Cluster status</title>\n<pre>\n".into());
    print(&mut page);
    std::fs::write(path, page.0 + "</pre>\n").with_context(|| format!("cannot write `{}`", path.display()))
}

/// Runs this command again in the background.
pub fn detach(pid_file: Option<&Path>) -> Result<()> {
    let mut command = Command::new("/proc/self/exe");
    command.arg0("crm_mon").arg("--detached").args(std::env::args_os().skip(1)).process_group(0);
    let spawned = command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null()).spawn();
    let mut child = spawned.context("failed to start the background process")?;
    let Some(path) = pid_file else { return Ok(()) };
    let written = std::fs::write(path, format!("{}\n", child.id())).inspect_err(|_| _ = child.kill());
    written.with_context(|| format!("cannot write `{}`", path.display()))
}
