//! `fio` on a host: one job on one file, past the page cache.

use super::Host;
use anyhow::{Context, Result, ensure};
use serde_json::Value;
use std::path::Path;
use std::time::Duration;

/// For one job, on a machine that does other things too.
const PATIENCE: Duration = Duration::from_secs(600);
const ALWAYS: &str = "--direct=1 --verify_fatal=1 --verify_state_save=0 --output-format=json";

/// A job that has been started.
pub struct Fio(String);

impl Fio {
    /// Starts one under a name that is new on this host; `options` are separated by blanks.
    pub fn begin(host: &mut Host, name: &str, file: &Path, options: &str) -> Result<Fio> {
        let mut command = host.command("fio")?;
        command.args(["--name", name, "--filename"]).arg(file).args(ALWAYS.split(' ')).args(options.split_whitespace());
        let name = format!("fio-{name}");
        host.daemon(&name, command)?;
        Ok(Fio(name))
    }
    /// An error if it has ended: what was to happen meanwhile came too late.
    pub fn must_run(&self, host: &mut Host) -> Result<()> {
        let process = host.process(&self.0).context("fio runs on another host")?;
        ensure!(process.ended()?.is_none(), "{} has ended early: {}", self.0, process.output()?);
        Ok(())
    }
    /// Waits for its end; its figures, or an error if it failed or read something wrong.
    pub fn end(self, host: &mut Host) -> Result<Figures> {
        let process = host.process(&self.0).context("fio runs on another host")?;
        let (status, said) = (process.wait(PATIENCE)?, process.output()?);
        let (notes, json) = said.split_at(said.find('{').unwrap_or(said.len()));
        ensure!(status.success(), "{} ended with {status}: {notes}", self.0);
        let job = serde_json::from_str::<Value>(json).context("fio's figures")?["jobs"][0].take();
        ensure!(job["error"] == 0, "{}: error {}: {notes}", self.0, job["error"]);
        let way = |v: &Value| {
            let longest = Duration::from_nanos(v["lat_ns"]["max"].as_u64()?);
            Some(Way { count: v["total_ios"].as_u64()?, per_second: v["iops"].as_f64()?, longest })
        };
        let (read, write) = way(&job["read"]).zip(way(&job["write"])).context("fio's figures are incomplete")?;
        ensure!(read.count + write.count > 0, "{} did nothing", self.0);
        Ok(Figures { read, write })
    }
    /// Runs one to its end.
    pub fn run(host: &mut Host, name: &str, file: &Path, options: &str) -> Result<Figures> {
        Fio::begin(host, name, file, options)?.end(host)
    }
}

/// What a job did.
pub struct Figures {
    /// Its reads, those that verify included.
    pub read: Way,
    /// Its writes.
    pub write: Way,
}
/// Reads or writes.
pub struct Way {
    /// How many.
    pub count: u64,
    /// How many a second.
    pub per_second: f64,
    /// The slowest.
    pub longest: Duration,
}
