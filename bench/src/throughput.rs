//! Runs `pstorage bench` on a new cluster and reports some of its results beside their targets.

use anyhow::{Context, Result};
use serde_json::Value;
use std::time::Duration;
use testkit::arguments::Arguments;
use testkit::dev_cluster::DevCluster;
use testkit::figure::{self, Target};
use testkit::product::Product;
use testkit::work_dir::WorkDir;

const BENCH_TIMEOUT: Duration = Duration::from_secs(600);
/// The maximum CPU time of all processes per operation, in microseconds.
const CPU_MAX: [(&str, f64); 2] = [("4K random read, QD32", 60.0), ("4K random write, QD32", 150.0)];
/// The minimum throughput of large writes, in percent of the disk's throughput divided by the three replicas that share
/// it.
const LARGE_WRITE: (&str, f64) = ("1M sequential write, QD8", 60.0);
const REPLICAS: f64 = 3.0;

/// Runs the benchmark and returns its result line.
pub fn run(a: &Arguments) -> Result<String> {
    let work_dir = WorkDir::create(a)?;
    let product = Product::install(work_dir.dir())?;
    let mut dev = DevCluster::new(&product, &work_dir.dir().join("dev"), "flush");
    dev.start()?;
    let output = dev.run_ok(&["bench", "--json", "--raw", &work_dir.dir().to_string_lossy()], BENCH_TIMEOUT)?;
    let table = dev.run_ok(&["bench", "--seconds", "1", "--raw", &work_dir.dir().to_string_lossy()], BENCH_TIMEOUT)?;
    println!("{}", table.stdout);
    dev.stop()?;
    let figures: Vec<&str> = output.stdout.lines().filter(|l| l.starts_with('{')).collect();
    let line = figures.join(" ");
    let lines: Vec<Value> = figures.iter().map(|l| serde_json::from_str(l)).collect::<Result<_, _>>()?;
    let result = |case: &str, of: &str, what: &str| {
        let found = lines.iter().find(|l| l["case"] == case).and_then(|l| l[of][what].as_f64());
        found.with_context(|| format!("`bench` reported no {what} for {case}: {}", output.stdout))
    };
    for (case, target) in CPU_MAX {
        let cpu = result(case, "cluster", "cpu_us")?;
        figure::report(&format!("CPU time of a {case}"), cpu, "µs", Target::AtMost(target));
    }
    let (case, least) = LARGE_WRITE;
    let part = result(case, "cluster", "per_s")? * REPLICAS * 100.0 / result(case, "raw", "per_s")?;
    figure::report(&format!("{case}, against a third of the disk's throughput"), part, "%", Target::AtLeast(least));
    work_dir.remove()?;
    Ok(format!("{case}: {part:.0} % of the disk's throughput divided by {REPLICAS}; {line}"))
}
