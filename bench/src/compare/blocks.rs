//! Runs read and write loads on one large file with fio.

use super::measurement::LoadResult;
use super::sandbox::Sandbox;
use anyhow::{Context, Result, bail};
use serde_json::Value;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;
use testkit::product::run;

/// The name of the test file, which is created once per system.
pub const FILE: &str = "large";
const ONE_FILE: &[&str] = &["--filename", FILE];
/// The size, in MiB, of the part of the file that cached loads use.
pub const CACHED_MIB: u64 = 16;
/// The timeout for one fio run. A slow system needs this long to fill the file or to write back after a measurement.
const TIMEOUT: Duration = Duration::from_secs(900);

/// The parameters of a fio job.
#[derive(Clone, Copy, Debug)]
pub struct BlockLoad {
    /// The I/O pattern, as fio names it: `read`, `randwrite` and so on.
    pub pattern: &'static str,
    /// The size of each operation.
    pub bytes: u64,
    /// The queue depth of each process.
    pub depth: u32,
    /// The number of concurrent processes.
    pub writers: u32,
    /// The number of writes between fsyncs, or 0 for none. With 1, a write and its fsync count as one operation.
    pub fsync: u32,
    /// Whether to bypass the page cache with `O_DIRECT`.
    pub direct: bool,
    /// Whether to use only a part of the file small enough for the servers' caches.
    pub cached: bool,
    /// Whether each process has a small file of its own.
    pub own_files: bool,
}

/// The file size, duration and seed of a run.
#[derive(Clone, Copy, Debug)]
pub struct RunParams {
    /// The size of the file in MiB.
    pub mib: u64,
    /// The duration of the measurement.
    pub seconds: u64,
    /// The seed for random offsets.
    pub seed: u64,
}

/// How fio accesses the file.
pub enum FileAccess<'a> {
    /// The file is in this directory, and direct I/O uses this fio engine.
    Directory(PathBuf, &'static str),
    /// fio runs in this sandbox with these arguments.
    Sandboxed(&'a Sandbox, Vec<String>),
    /// The export with this NBD URI.
    Nbd(String),
}

/// Writes the whole file. `scratch` is a directory outside the system under test.
pub fn fill(access: &FileAccess<'_>, e: &RunParams, scratch: &Path) -> Result<()> {
    let fill = ["--rw=write", "--bs=1m", "--iodepth=8", "--direct=1", "--end_fsync=1", "--fallocate=none"];
    fio(access, ONE_FILE, e, &fill.map(String::from), scratch).context("failed to fill the test file").map(drop)
}

/// Writes `count` random blocks of 4 KiB, none of them twice. Ends early after `e.seconds`, unless that is 0.
pub fn write_blocks(
    access: &FileAccess<'_>,
    e: &RunParams,
    count: u32,
    depth: u32,
    scratch: &Path,
) -> Result<LoadResult> {
    let args =
        format!("--rw=randwrite --bs=4k --direct=1 --iodepth={depth} --number_ios={count} --runtime={}", e.seconds);
    let output = fio(access, ONE_FILE, e, &args.split(' ').map(String::from).collect::<Vec<_>>(), scratch)?;
    parse_result(&output, false, false).with_context(|| format!("unexpected fio output: {output}"))
}

impl BlockLoad {
    /// Runs the load on the file.
    pub fn run(&self, access: &FileAccess<'_>, e: &RunParams, scratch: &Path) -> Result<LoadResult> {
        let e = &RunParams { mib: if self.cached || self.own_files { CACHED_MIB.min(e.mib) } else { e.mib }, ..*e };
        let mut args = vec![
            format!("--rw={}", self.pattern),
            format!("--bs={}", self.bytes),
            format!("--iodepth={}", self.depth),
            format!("--direct={}", u8::from(self.direct)),
            format!("--numjobs={}", self.writers),
            format!("--runtime={}", e.seconds),
            format!("--fsync={}", self.fsync),
            "--time_based".into(),
        ];
        if !self.direct {
            args.push("--ioengine=psync".into());
        }
        let files: &[&str] =
            if self.own_files { &["--filename_format=own.$jobnum", "--overwrite=1"] } else { ONE_FILE };
        let output = fio(access, files, e, &args, scratch)?;
        parse_result(&output, self.pattern.contains("read"), self.fsync == 1)
            .with_context(|| format!("unexpected fio output (version 3 is required): {output}"))
    }
}

/// `files` names the files within a directory.
fn fio(access: &FileAccess<'_>, files: &[&str], e: &RunParams, args: &[String], scratch: &Path) -> Result<Value> {
    let mut command = match access {
        FileAccess::Directory(..) | FileAccess::Nbd(_) => Command::new("fio"),
        FileAccess::Sandboxed(sandbox, _) => sandbox.command("fio"),
    };
    // fio's default clock source needs a calibration that busy-loops on a CPU.
    command.args(["--clocksource=clock_gettime", "--name=load", "--group_reporting", "--output-format=json"]);
    command.args(["--lat_percentiles=1", "--clat_percentiles=0"]);
    match access {
        FileAccess::Directory(directory, engine) => {
            command.current_dir(directory).args(files).args(["--ioengine", engine])
        }
        FileAccess::Sandboxed(_, words) => command.args(words),
        FileAccess::Nbd(uri) => command.args(["--ioengine=nbd", "--uri", uri]),
    };
    // Without this, fio 3.33 uses the same offsets for every seed.
    command.arg("--randrepeat=0");
    command.args([format!("--size={}m", e.mib), format!("--randseed={}", e.seed)]).args(args);
    let output = run(command, "fio", scratch, TIMEOUT)?;
    if !output.status.success() {
        bail!(
            "fio failed with {}: {} {}",
            output.status,
            output.stderr.trim(),
            output.stdout.lines().next().unwrap_or_default()
        );
    }
    // fio may print warnings before the JSON.
    let from = output.stdout.find('{').context("fio printed no JSON")?;
    let all: Value = serde_json::from_str(&output.stdout[from..]).context("failed to parse fio's output")?;
    Ok(all["jobs"][0].clone())
}

/// Extracts the result of a fio job. fio reports write and fsync latencies separately, so with `fsync` their
/// percentiles are added, which slightly overestimates the combined latency.
fn parse_result(job: &Value, reads: bool, fsync: bool) -> Option<LoadResult> {
    let main = &job[if reads { "read" } else { "write" }];
    let parts = if fsync { vec![&main["lat_ns"], &job["sync"]["lat_ns"]] } else { vec![&main["lat_ns"]] };
    let sum = |of: &dyn Fn(&Value) -> Option<f64>| Some(parts.iter().map(|p| of(p)).sum::<Option<f64>>()? / 1000.0);
    Some(LoadResult {
        count: main["total_ios"].as_u64()?,
        per_s: main["iops"].as_f64()?,
        p50_us: sum(&|p| p["percentile"]["50.000000"].as_f64())?,
        p99_us: sum(&|p| p["percentile"]["99.000000"].as_f64())?,
        max_us: sum(&|p| p["max"].as_f64())?,
        synced_s: None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn write_and_fsync_latencies_are_added() {
        let lat = |p50, p99, max| json!({"max": max, "percentile": {"50.000000": p50, "99.000000": p99}});
        let job = json!({
            "read": {"total_ios": 9, "iops": 3.0, "lat_ns": lat(1000, 2000, 3000)},
            "write": {"total_ios": 5, "iops": 2.5, "lat_ns": lat(10_000, 20_000, 30_000)},
            "sync": {"lat_ns": lat(100_000, 200_000, 300_000)},
        });
        let d = parse_result(&job, false, true).unwrap();
        assert_eq!((d.count, d.per_s, d.p50_us, d.p99_us, d.max_us), (5, 2.5, 110.0, 220.0, 330.0));
        assert_eq!(parse_result(&job, true, false).unwrap().p99_us, 2.0);
        assert!(parse_result(&json!({}), true, false).is_none());
    }
}
