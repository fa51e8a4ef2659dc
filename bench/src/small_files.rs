//! Compares small-file performance on the mount and on the local disk. One and then eight threads create, stat, list
//! and remove empty files, and write and read 64 KiB files, in one directory. It also checks the free space that `df`
//! reports.

use anyhow::{Context, Result, bail};
use nix::sys::statvfs::statvfs;
use std::collections::BTreeMap;
use std::path::Path;
use std::time::{Duration, Instant};
use testkit::arguments::Arguments;
use testkit::dev_cluster::DevCluster;
use testkit::file_ops::{self, FileOp, drop_dentry_cache, for_each_file};
use testkit::product::Product;
use testkit::work_dir::WorkDir;

/// The number of empty files.
const EMPTY_FILES: usize = 5000;
/// The number of files with [`FILE_SIZE`] bytes.
const DATA_FILES: usize = 2000;
const FILE_SIZE: usize = 64 << 10;
const THREADS: [usize; 2] = [1, 8];
const ROUNDS: u64 = 2;
/// `df` and `status` may differ by this much, because they sample shared disks at different times.
const DF_TOLERANCE_PERCENT: u64 = 2;
/// `df` and `status` must agree within this time after startup.
const DF_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Servers reserve their capacity divided by this number.
const RESERVE_DIVISOR: u64 = 20;

/// Each step's name, number of files, whether to drop the kernel's dentry cache first, and operation.
const STEPS: [(&str, usize, bool, FileOp); 5] = [
    ("create", EMPTY_FILES, false, file_ops::create),
    ("stat", EMPTY_FILES, true, file_ops::stat),
    ("unlink", EMPTY_FILES, false, file_ops::unlink),
    ("write64k", DATA_FILES, false, file_ops::write),
    ("read64k", DATA_FILES, true, file_ops::read),
];

/// Operations per second on the mount and on the local disk, by step and thread count. The best round counts.
type Table = BTreeMap<(&'static str, usize), [f64; 2]>;

/// Runs the benchmark and returns its result line.
pub fn run(a: &Arguments) -> Result<String> {
    let work_dir = WorkDir::create(a)?;
    let (point, local) = (work_dir.dir().join("mount"), work_dir.dir().join("local"));
    std::fs::create_dir(&point)?;
    std::fs::create_dir(&local)?;
    let product = Product::install(work_dir.dir())?;
    let mut dev = DevCluster::new(&product, &work_dir.dir().join("dev"), "flush").mounted_on(&point);
    dev.start()?;
    let df = check_free_space(&dev, &point)?;
    let mut table = Table::new();
    for round in 0..a.rounds.unwrap_or(ROUNDS) {
        for threads in THREADS {
            let directory = format!("{round}-{threads}");
            for (place, top) in [&point, &local].into_iter().enumerate() {
                measure(&top.join(&directory), threads, place, &mut table)?;
            }
        }
    }
    dev.check()?;
    dev.stop()?;
    let line = format!("{df}; per second on the mount | on the local disk, ratio: {}", summarize(&table));
    print(&table);
    work_dir.remove()?;
    Ok(line)
}

/// Runs all steps in a new directory and records their rates.
fn measure(directory: &Path, threads: usize, place: usize, table: &mut Table) -> Result<()> {
    std::fs::create_dir(directory)?;
    let data: Vec<u8> = (0..FILE_SIZE).map(|i| (i % 251) as u8).collect();
    for (name, files, drop_cache, step) in STEPS {
        if drop_cache {
            drop_dentry_cache()?;
        }
        let elapsed = for_each_file(directory, files, threads, |p| step(p, &data)).with_context(|| name.to_string())?;
        record_best(table, (name, threads), place, files as f64 / elapsed.as_secs_f64());
        if name == "stat" {
            let started = Instant::now();
            let listed = std::fs::read_dir(directory)?.count();
            record_best(table, ("list", threads), place, EMPTY_FILES as f64 / started.elapsed().as_secs_f64());
            if listed != EMPTY_FILES {
                bail!("listed {listed} of {EMPTY_FILES} files in `{}`", directory.display());
            }
        }
    }
    std::fs::remove_dir_all(directory).with_context(|| format!("failed to remove `{}`", directory.display()))
}

fn record_best(table: &mut Table, key: (&'static str, usize), place: usize, rate: f64) {
    let best_rate = &mut table.entry(key).or_default()[place];
    *best_rate = best_rate.max(rate);
}

/// Waits until the free space in `df` matches that in `status`, which requires all servers to have reported theirs.
fn check_free_space(dev: &DevCluster, point: &Path) -> Result<String> {
    let started = Instant::now();
    loop {
        let (df, raw, replicas) = space(dev, point)?;
        let want = raw / replicas;
        if df.abs_diff(want) * 100 <= want * DF_TOLERANCE_PERCENT {
            return Ok(format!("df {} MiB of {} MiB free on the servers, {replicas} replicas", df >> 20, raw >> 20));
        }
        if started.elapsed() > DF_TIMEOUT {
            bail!("df reports {df} bytes free, but expected {want} ({raw} on the servers, {replicas} replicas)");
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}

/// Returns the free bytes according to `df`, the total free bytes on the servers, and the replica count.
fn space(dev: &DevCluster, point: &Path) -> Result<(u64, u64, u64)> {
    let (status, fs) = (dev.status()?, statvfs(point).context("statvfs")?);
    let servers = status["report"]["cs"].as_array().context("status lists no chunk servers")?;
    let replicas = status["report"]["norm"].as_u64().filter(|n| *n > 0).context("status reports no replica count")?;
    let number = |c: &serde_json::Value, what: &str| c[what].as_u64().with_context(|| format!("no `{what}` in status"));
    let mut raw = 0;
    for c in servers {
        let capacity = number(c, "capacity")?;
        raw += (capacity - capacity / RESERVE_DIVISOR).saturating_sub(number(c, "allocated")?);
    }
    Ok((fs.blocks_available() * fs.fragment_size(), raw, replicas))
}

fn summarize(table: &Table) -> String {
    let entries =
        table.iter().map(|((step, threads), [m, l])| format!("{step}/{threads} {m:.0} | {l:.0}, {:.3}", m / l));
    entries.collect::<Vec<_>>().join("; ")
}

fn print(table: &Table) {
    println!("{:10} {:>7} {:>10} {:>10} {:>7}", "", "threads", "mount/s", "local/s", "ratio");
    for ((step, threads), [m, l]) in table {
        println!("{step:10} {threads:7} {m:10.0} {l:10.0} {:7.3}", m / l);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_best_round_counts() {
        let mut t = Table::new();
        for (place, rate) in [(0, 5.0), (0, 3.0), (1, 10.0)] {
            record_best(&mut t, ("stat", 1), place, rate);
        }
        assert_eq!(summarize(&t), "stat/1 5 | 10, 0.500");
    }
}
