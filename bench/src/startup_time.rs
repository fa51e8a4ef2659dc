//! Measures how long `pstorage dev` takes to become ready, in a new directory and in one that holds data.

use anyhow::Result;
use std::time::Duration;
use testkit::arguments::Arguments;
use testkit::content::{ensure_equal, random_file};
use testkit::dev_cluster::DevCluster;
use testkit::figure;
use testkit::product::Product;
use testkit::work_dir::WorkDir;

const FIRST_START_TARGET: Duration = Duration::from_secs(5);
const RESTART_TARGET: Duration = Duration::from_secs(3);
const COPY_TIMEOUT: Duration = Duration::from_secs(600);
const SIZE_MIB: u64 = 1024;

/// Runs the benchmark and returns its result line.
pub fn run(a: &Arguments) -> Result<String> {
    let work_dir = WorkDir::create(a)?;
    let product = Product::install(work_dir.dir())?;
    let mut dev = DevCluster::new(&product, &work_dir.dir().join("dev"), "flush");
    let fresh = dev.start()?;
    let (file, back) = (work_dir.dir().join("file"), work_dir.dir().join("back"));
    let size = a.size.unwrap_or(SIZE_MIB);
    random_file(&file, size, a.seed)?;
    let put = dev.run_ok(&["fs", "put", "-q", &file.to_string_lossy(), "/file"], COPY_TIMEOUT)?.elapsed;
    let stopped = dev.stop()?;
    let again = dev.start()?;
    dev.run_ok(&["fs", "get", "-q", "/file", &back.to_string_lossy()], COPY_TIMEOUT)?;
    ensure_equal(&file, &back)?;
    dev.stop()?;
    let line = format!(
        "{:.2} s in a new directory, {:.2} s in one with {size} MiB (uploaded in {:.1} s, stopped in {:.2} s)",
        fresh.as_secs_f64(),
        again.as_secs_f64(),
        put.as_secs_f64(),
        stopped.as_secs_f64()
    );
    figure::report_time("first start", fresh, FIRST_START_TARGET);
    figure::report_time("restart with data", again, RESTART_TARGET);
    work_dir.remove()?;
    Ok(line)
}
