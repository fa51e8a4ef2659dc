//! A background load that runs `fio` repeatedly, verifies what it wrote and records latencies.

use crate::hosts::Host;
use crate::statistics::median;
use anyhow::{Context, Result, ensure};
use serde_json::Value;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

/// The duration of one fio run in seconds, excluding verification.
const RUN_SECONDS: u64 = 5;
const TIMEOUT: Duration = Duration::from_secs(60);

/// A load running on one host.
pub struct VerifyLoad {
    stop_file: PathBuf,
    results_dir: PathBuf,
}

impl VerifyLoad {
    /// Starts the load in the mounted directory `point`: random 4 KiB writes to two 32 MiB files, `rate` per second
    /// each, with an fsync every 64 writes. Results are stored in `scratch`.
    pub fn start(host: &mut Host, point: &Path, scratch: &Path, rate: u32) -> Result<VerifyLoad> {
        let job = format!(
            "--size=32m --numjobs=2 --rw=randwrite --rate_iops={rate} --fsync=64 --verify=crc32c --verify_fatal=1 \
             --do_verify=1 --verify_state_save=0"
        );
        VerifyLoad::spawn(host, point, scratch, &job)
    }
    /// Starts a load without verification: random 4 KiB direct reads and writes in a 256 MiB file, `rate` per second
    /// each, with an fsync every 16 writes.
    pub fn start_mixed(host: &mut Host, point: &Path, scratch: &Path, rate: u32) -> Result<VerifyLoad> {
        let job = format!("--size=256m --rw=randrw --direct=1 --rate_iops={rate},{rate} --fsync=16");
        VerifyLoad::spawn(host, point, scratch, &job)
    }
    fn spawn(host: &mut Host, point: &Path, scratch: &Path, job: &str) -> Result<VerifyLoad> {
        let (stop_file, results_dir) = (scratch.join("enough"), scratch.join("fio"));
        std::fs::create_dir_all(&results_dir)?;
        let script = format!(
            "mkdir -p {p}/fio && n=0; while [ ! -e {e} ]; do n=$((n+1)); fio --name=verify --directory={p}/fio {job} --bs=4k \
             --time_based --runtime={RUN_SECONDS} --group_reporting --output-format=json --output={s}/$n.part || exit 1; \
             mv {s}/$n.part {s}/$n.json; done",
            p = point.display(),
            e = stop_file.display(),
            s = results_dir.display()
        );
        let mut command = host.command("sh")?;
        command.args(["-c", &script]);
        host.spawn("fio", command)?;
        Ok(VerifyLoad { stop_file, results_dir })
    }
    /// Stops the load. Fails if fio hit an I/O or verification error.
    pub fn finish(&self, host: &mut Host) -> Result<()> {
        std::fs::write(&self.stop_file, "")?;
        let fio = host.process("fio").context("fio was not started on this host")?;
        let status = fio.wait(TIMEOUT)?;
        ensure!(status.success(), "fio failed with {status}: {}", fio.output()?);
        Ok(())
    }
    /// Returns the median of the p99 write latencies, in µs, of the runs between `from` and `to`, and the number of
    /// those runs.
    pub fn p99(&self, from: SystemTime, to: SystemTime) -> Result<(f64, usize)> {
        self.percentile_of("write", 99, from, to)
    }
    /// Like [`Self::p99`], for any percentile that fio reports, and the operation `what`: `read`, `write` or `sync`.
    pub fn percentile_of(&self, what: &str, percent: u32, from: SystemTime, to: SystemTime) -> Result<(f64, usize)> {
        let mut all = Vec::new();
        for entry in std::fs::read_dir(&self.results_dir)? {
            let path = entry?.path();
            let ended = std::fs::metadata(&path)?.modified()?;
            if path.extension().is_none_or(|e| e != "json")
                || ended > to
                || ended < from + Duration::from_secs(RUN_SECONDS)
            {
                continue;
            }
            let text = std::fs::read_to_string(&path)?;
            // fio may print warnings before the JSON.
            let json: Value = serde_json::from_str(&text[text.find('{').unwrap_or(0)..])
                .with_context(|| format!("failed to parse fio's output in `{}`", path.display()))?;
            let times = if what == "sync" { "lat_ns" } else { "clat_ns" };
            let nanos = json["jobs"][0][what][times]["percentile"][format!("{percent}.000000")].as_f64();
            all.push(nanos.with_context(|| format!("`{}` has no p{percent} of {what}", path.display()))? / 1000.0);
        }
        ensure!(!all.is_empty(), "no fio run falls within the interval");
        Ok((median(all.iter().copied()), all.len()))
    }
}
