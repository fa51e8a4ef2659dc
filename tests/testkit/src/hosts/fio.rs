//! Runs a `fio` job with direct I/O on one file of a host.

use super::Host;
use anyhow::{Context, Result, ensure};
use serde_json::Value;
use std::path::Path;
use std::time::Duration;

/// The timeout for one job, which allows for a busy machine.
const TIMEOUT: Duration = Duration::from_secs(600);
const COMMON_OPTIONS: &str = "--direct=1 --verify_fatal=1 --verify_state_save=0 --output-format=json";

/// A running job.
pub struct Fio(String);

impl Fio {
    /// Starts a job. `name` must be unique on the host, and `options` are separated by whitespace.
    pub fn start(host: &mut Host, name: &str, file: &Path, options: &str) -> Result<Fio> {
        let mut command = host.command("fio")?;
        command
            .args(["--name", name, "--filename"])
            .arg(file)
            .args(COMMON_OPTIONS.split(' '))
            .args(options.split_whitespace());
        let name = format!("fio-{name}");
        host.spawn(&name, command)?;
        Ok(Fio(name))
    }
    /// Fails if the job has already finished, which means that it did not overlap with the event under test.
    pub fn ensure_running(&self, host: &mut Host) -> Result<()> {
        let process = host.process(&self.0).context("the fio job was not started on this host")?;
        ensure!(process.try_wait()?.is_none(), "{} finished too early: {}", self.0, process.output()?);
        Ok(())
    }
    /// Waits for the job and returns its statistics. Fails on an I/O or verification error.
    pub fn wait(self, host: &mut Host) -> Result<FioResult> {
        let process = host.process(&self.0).context("the fio job was not started on this host")?;
        let (status, output) = (process.wait(TIMEOUT)?, process.output()?);
        let (notes, json) = output.split_at(output.find('{').unwrap_or(output.len()));
        ensure!(status.success(), "{} failed with {status}: {notes}", self.0);
        let job = serde_json::from_str::<Value>(json).context("failed to parse fio's output")?["jobs"][0].take();
        ensure!(job["error"] == 0, "{}: error {}: {notes}", self.0, job["error"]);
        let stats = |v: &Value| {
            let max_latency = Duration::from_nanos(v["lat_ns"]["max"].as_u64()?);
            Some(IoStats { count: v["total_ios"].as_u64()?, per_second: v["iops"].as_f64()?, max_latency })
        };
        let (read, write) =
            stats(&job["read"]).zip(stats(&job["write"])).context("fio's output lacks read or write statistics")?;
        ensure!(read.count + write.count > 0, "{} performed no I/O", self.0);
        Ok(FioResult { read, write })
    }
    /// Runs a job to completion.
    pub fn run(host: &mut Host, name: &str, file: &Path, options: &str) -> Result<FioResult> {
        Fio::start(host, name, file, options)?.wait(host)
    }
}

/// The statistics of a finished job.
pub struct FioResult {
    /// Reads, including those for verification.
    pub read: IoStats,
    /// Writes.
    pub write: IoStats,
}
/// Statistics for either reads or writes.
pub struct IoStats {
    /// The number of operations.
    pub count: u64,
    /// Operations per second.
    pub per_second: f64,
    /// The latency of the slowest operation.
    pub max_latency: Duration,
}
