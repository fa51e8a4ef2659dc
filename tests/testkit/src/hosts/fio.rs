//! Runs a `fio` job with direct I/O on one file of a host.

use super::Host;
use anyhow::{Context, Result, ensure};
use serde_json::Value;
use std::path::Path;
use std::time::Duration;

/// The timeout for one job, which allows for a busy machine.
const PATIENCE: Duration = Duration::from_secs(600);
const ALWAYS: &str = "--direct=1 --verify_fatal=1 --verify_state_save=0 --output-format=json";

/// A running job.
pub struct Fio(String);

impl Fio {
    /// Starts a job. `name` must be unique on the host, and `options` are separated by whitespace.
    pub fn begin(host: &mut Host, name: &str, file: &Path, options: &str) -> Result<Fio> {
        let mut command = host.command("fio")?;
        command.args(["--name", name, "--filename"]).arg(file).args(ALWAYS.split(' ')).args(options.split_whitespace());
        let name = format!("fio-{name}");
        host.daemon(&name, command)?;
        Ok(Fio(name))
    }
    /// Fails if the job has already finished, which means that it did not overlap with the event under test.
    pub fn must_run(&self, host: &mut Host) -> Result<()> {
        let process = host.process(&self.0).context("the fio job was not started on this host")?;
        ensure!(process.ended()?.is_none(), "{} finished too early: {}", self.0, process.output()?);
        Ok(())
    }
    /// Waits for the job and returns its statistics. Fails on an I/O or verification error.
    pub fn end(self, host: &mut Host) -> Result<Figures> {
        let process = host.process(&self.0).context("the fio job was not started on this host")?;
        let (status, output) = (process.wait(PATIENCE)?, process.output()?);
        let (notes, json) = output.split_at(output.find('{').unwrap_or(output.len()));
        ensure!(status.success(), "{} failed with {status}: {notes}", self.0);
        let job = serde_json::from_str::<Value>(json).context("failed to parse fio's output")?["jobs"][0].take();
        ensure!(job["error"] == 0, "{}: error {}: {notes}", self.0, job["error"]);
        let stats = |v: &Value| {
            let longest = Duration::from_nanos(v["lat_ns"]["max"].as_u64()?);
            Some(Way { count: v["total_ios"].as_u64()?, per_second: v["iops"].as_f64()?, longest })
        };
        let (read, write) =
            stats(&job["read"]).zip(stats(&job["write"])).context("fio's output lacks read or write statistics")?;
        ensure!(read.count + write.count > 0, "{} performed no I/O", self.0);
        Ok(Figures { read, write })
    }
    /// Runs a job to completion.
    pub fn run(host: &mut Host, name: &str, file: &Path, options: &str) -> Result<Figures> {
        Fio::begin(host, name, file, options)?.end(host)
    }
}

/// The statistics of a finished job.
pub struct Figures {
    /// Reads, including those for verification.
    pub read: Way,
    /// Writes.
    pub write: Way,
}
/// Statistics for either reads or writes.
pub struct Way {
    /// The number of operations.
    pub count: u64,
    /// Operations per second.
    pub per_second: f64,
    /// The latency of the slowest operation.
    pub longest: Duration,
}
