//! Runs file system test suites on a mount: `pjdfstest` (compared with the local disk), `fsx`, the `direct-io`
//! exerciser and `fio` with verification.
//!
//! `--only` selects a part and `--options` sets the mount options. `--rounds` scales the run (default 200): each round
//! is 1,000 operations of `fsx` and `direct`, and 1.5 s of `fio`.

mod fio;
mod fsx;
mod pjdfstest;

use crate::filesystem::direct_io;
use anyhow::{Result, bail};
use nix::unistd::Pid;
use std::path::Path;
use std::time::{Duration, Instant};
use testkit::arguments::Arguments;
use testkit::dev_cluster::DevCluster;
use testkit::extra_mount::{ExtraMount, enable_fuse_uring, fuse_transport};
use testkit::product::Product;
use testkit::work_dir::WorkDir;

const THOUSANDS: u64 = 200;

/// The environment in which a part runs.
struct Fixture<'a> {
    dev: &'a DevCluster,
    /// The mount point.
    mount_point: &'a Path,
    /// The mount options.
    options: &'a str,
    /// A directory on the local disk.
    local: &'a Path,
    thousands: u64,
    seed: u64,
}

type Part = fn(&Fixture<'_>) -> Result<String>;
const PARTS: [(&str, Part); 4] =
    [("pjdfstest", pjdfstest::run), ("fsx", fsx::run), ("direct", random_direct), ("fio", fio::run)];

/// Runs the test and returns its result line.
pub fn run(a: &Arguments) -> Result<String> {
    a.validate_parts(&PARTS.map(|p| p.0))?;
    let work_dir = WorkDir::create(a)?;
    let (mount_point, local) = (work_dir.dir().join("m"), work_dir.dir().join("local"));
    std::fs::create_dir(&local)?;
    let product = Product::install(work_dir.dir())?;
    let mut dev = DevCluster::new(&product, &work_dir.dir().join("dev"), "flush");
    dev.start()?;
    enable_fuse_uring();
    let mount = ExtraMount::mount(&dev, &a.options, &mount_point)?;
    let queue = fuse_transport(mount.pid().map(|p| Pid::from_raw(p.cast_signed())));
    let (mut results, mut failures) = (vec![format!("by {queue}")], Vec::new());
    for (name, part) in PARTS.iter().filter(|p| a.is_selected(p.0)) {
        let thousands = a.rounds.unwrap_or(THOUSANDS);
        let place = Fixture {
            dev: &dev,
            mount_point: &mount_point,
            options: &a.options,
            local: &local,
            thousands,
            seed: a.seed,
        };
        let started = Instant::now();
        // Run the remaining parts even if one fails.
        match part(&place) {
            Ok(line) => results.push(format!("{name} {line}")),
            Err(e) => failures.push(format!("{name}: {e:#}")),
        }
        eprintln!("{name}: {:.0} s", started.elapsed().as_secs_f64());
        dev.check()?;
    }
    mount.unmount()?;
    dev.wait_healthy(Duration::from_secs(60))?;
    dev.stop()?;
    if !failures.is_empty() {
        bail!("{}; passed: {}", failures.join("; "), results.join("; "));
    }
    work_dir.remove()?;
    Ok(results.join("; "))
}

/// Runs the `direct-io` exerciser on the mount.
fn random_direct(p: &Fixture<'_>) -> Result<String> {
    direct_io::run(p.mount_point, p.thousands * 1000, p.seed)
}
