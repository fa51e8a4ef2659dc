//! Reads and writes in a large file, by fio.

use super::measurement::Done;
use super::sandbox::Site;
use anyhow::{Context, Result, bail};
use serde_json::Value;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;
use testkit::product::call;

/// The file; made once for each system.
pub const FILE: &str = "large";
/// Loads that are to be served from a cache keep to so many MiB of it.
pub const CACHED_MIB: u64 = 16;
/// A slow system takes so long to fill the file, or to write out what a measurement left.
const PATIENCE: Duration = Duration::from_secs(900);

/// A load.
#[derive(Clone, Copy, Debug)]
pub struct Blocks {
    /// fio's name for the order: `read`, `randwrite` and so on.
    pub how: &'static str,
    /// Bytes of one operation.
    pub bytes: u64,
    /// Operations under way at once, for each writer.
    pub depth: u32,
    /// Processes at once.
    pub writers: u32,
    /// An fsync follows after so many writes; 0 = never. With 1, both are one operation.
    pub fsync: u32,
    /// Past the page cache (O_DIRECT).
    pub direct: bool,
    /// In a part of the file that servers can keep in memory.
    pub cached: bool,
}

/// How long and on how much.
#[derive(Clone, Copy, Debug)]
pub struct Extent {
    /// Size of the file.
    pub mib: u64,
    /// Length of the measurement.
    pub seconds: u64,
    /// Decides which places are read and written.
    pub seed: u64,
}

/// How fio gets at the file.
pub enum Door<'a> {
    /// It is in this folder, and this engine goes past the page cache.
    Folder(PathBuf, &'static str),
    /// Within a site, by these arguments.
    Inside(&'a Site, Vec<String>),
}

/// Writes all of the file. `scratch` is a folder outside of the system.
pub fn fill(door: &Door<'_>, e: &Extent, scratch: &Path) -> Result<()> {
    let fill = ["--rw=write", "--bs=1m", "--iodepth=8", "--direct=1", "--end_fsync=1", "--fallocate=none"];
    fio(door, e, &fill.map(String::from), scratch).context("fill the file").map(drop)
}

impl Blocks {
    /// Loads the file.
    pub fn run(&self, door: &Door<'_>, e: &Extent, scratch: &Path) -> Result<Done> {
        let e = &Extent { mib: if self.cached { CACHED_MIB.min(e.mib) } else { e.mib }, ..*e };
        let mut args = vec![
            format!("--rw={}", self.how),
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
        let said = fio(door, e, &args, scratch)?;
        done(&said, self.how.contains("read"), self.fsync == 1)
            .with_context(|| format!("fio's answer is not as expected; version 3 is needed: {said}"))
    }
}

fn fio(door: &Door<'_>, e: &Extent, args: &[String], scratch: &Path) -> Result<Value> {
    let mut command = match door {
        Door::Folder(..) => Command::new("fio"),
        Door::Inside(site, _) => site.command("fio"),
    };
    // Its own clock would be calibrated first, by a processor that spins.
    command.args(["--clocksource=clock_gettime", "--name=load", "--group_reporting", "--output-format=json"]);
    command.args(["--lat_percentiles=1", "--clat_percentiles=0"]);
    match door {
        Door::Folder(folder, engine) => command.current_dir(folder).args(["--filename", FILE, "--ioengine", engine]),
        Door::Inside(_, words) => command.args(words),
    };
    command.args([format!("--size={}m", e.mib), format!("--randseed={}", e.seed)]).args(args);
    let said = call(command, "fio", scratch, PATIENCE)?;
    if !said.status.success() {
        bail!("fio ended with {}: {} {}", said.status, said.err.trim(), said.out.lines().next().unwrap_or_default());
    }
    // Warnings may stand in front.
    let from = said.out.find('{').context("fio said nothing")?;
    let all: Value = serde_json::from_str(&said.out[from..]).context("what fio said")?;
    Ok(all["jobs"][0].clone())
}

/// A write and its fsync are told apart by fio. The sum of their percentiles is what both take together, or a little more.
fn done(job: &Value, reads: bool, fsync: bool) -> Option<Done> {
    let main = &job[if reads { "read" } else { "write" }];
    let parts = if fsync { vec![&main["lat_ns"], &job["sync"]["lat_ns"]] } else { vec![&main["lat_ns"]] };
    let sum = |of: &dyn Fn(&Value) -> Option<f64>| Some(parts.iter().map(|p| of(p)).sum::<Option<f64>>()? / 1000.0);
    Some(Done {
        count: main["total_ios"].as_u64()?,
        per_s: main["iops"].as_f64()?,
        p50_us: sum(&|p| p["percentile"]["50.000000"].as_f64())?,
        p99_us: sum(&|p| p["percentile"]["99.000000"].as_f64())?,
        max_us: sum(&|p| p["max"].as_f64())?,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn a_write_and_its_fsync_are_one() {
        let lat = |p50, p99, max| json!({"max": max, "percentile": {"50.000000": p50, "99.000000": p99}});
        let job = json!({
            "read": {"total_ios": 9, "iops": 3.0, "lat_ns": lat(1000, 2000, 3000)},
            "write": {"total_ios": 5, "iops": 2.5, "lat_ns": lat(10_000, 20_000, 30_000)},
            "sync": {"lat_ns": lat(100_000, 200_000, 300_000)},
        });
        let d = done(&job, false, true).unwrap();
        assert_eq!((d.count, d.per_s, d.p50_us, d.p99_us, d.max_us), (5, 2.5, 110.0, 220.0, 330.0));
        assert_eq!(done(&job, true, false).unwrap().p99_us, 2.0);
        assert!(done(&json!({}), true, false).is_none());
    }
}
