//! Runs databases on a mount. They must see no errors while servers are killed, and committed transactions must survive
//! a simultaneous power loss on all hosts.
//!
//! `pgbench` and `postgres` use the packaged PostgreSQL, and `sqlite` uses `sqlite3`. Both are driven through their own
//! command-line clients, so a transaction counts as committed exactly when a user would have seen it succeed.

mod fixture;
mod pgbench;
mod postgres;
pub mod server;
mod sqlite;
mod writers;

use anyhow::{Context, Result, bail};
use std::path::Path;
use std::process::Command;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use testkit::arguments::Arguments;
use testkit::process::Process;
use testkit::product::Product;
use testkit::work_dir::WorkDir;

const PARTS: [(&str, fn(&Path, &Product, &Arguments) -> Result<String>); 3] =
    [("pgbench", pgbench::run), ("postgres", postgres::run), ("sqlite", sqlite::run)];

/// Runs the test and returns its result line. `--only` selects a part.
pub fn run(a: &Arguments) -> Result<String> {
    a.validate_parts(&PARTS.map(|p| p.0))?;
    let work_dir = WorkDir::create(a)?;
    let product = Product::install(work_dir.dir())?;
    let mut lines = Vec::new();
    for (name, part) in PARTS.into_iter().filter(|p| a.is_selected(p.0)) {
        let dir = work_dir.dir().join(name);
        std::fs::create_dir(&dir).with_context(|| format!("failed to create `{}`", dir.display()))?;
        lines.push(part(&dir, &product, a).context(name)?);
    }
    work_dir.remove()?;
    Ok(lines.join(" | "))
}

/// Runs a command with a timeout and returns its output. Fails unless the command succeeds.
fn run_command(dir: &Path, name: &str, command: Command, timeout: Duration) -> Result<String> {
    static CALLS: AtomicU64 = AtomicU64::new(0);
    let log = dir.join(format!("{name}-{}.out", CALLS.fetch_add(1, Ordering::Relaxed)));
    let mut p = Process::start(name, command, &log)?;
    let status = p.wait(timeout)?;
    let output = p.output()?;
    if !status.success() {
        let lines: Vec<&str> = output.lines().collect();
        bail!("{name} exited with {status}: {}", lines[lines.len().saturating_sub(8)..].join("; "));
    }
    std::fs::remove_file(&log).with_context(|| format!("failed to remove `{}`", log.display()))?;
    Ok(output)
}
