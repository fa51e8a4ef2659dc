//! Writes many files through a mount, and checks the peak of its memory and what it holds once it is idle.

use anyhow::{Context, Result, ensure};
use std::fs;
use std::time::Duration;
use testkit::dev_cluster::DevCluster;
use testkit::mounts::mount_process;
use testkit::process::wait_until;
use testkit::procfs;
use testkit::product::Product;
use testkit::work_dir::WorkDir;

const FILES: usize = 45_000;
const THREADS: usize = 8;
/// Limits on the growth of the resident memory, in MiB.
const PEAK_MAX: u64 = 128;
const IDLE_MAX: u64 = 24;
/// Leases are returned after 30 s, and freed memory within another 30 s.
const IDLE_TIMEOUT: Duration = Duration::from_secs(150);

pub(super) fn run(work_dir: &WorkDir) -> Result<String> {
    let point = &work_dir.dir().join("many");
    fs::create_dir(point)?;
    let product = Product::install(work_dir.dir())?;
    let mut dev = DevCluster::new(&product, &work_dir.dir().join("dev-many"), "flush").mounted_on(point);
    dev.start()?;
    let mount = mount_process(point)?;
    let mib = |line| procfs::memory(mount, line).map(|kib| kib >> 10).context("the mount has exited");
    let before = mib("VmRSS")?;
    let write = |thread: usize| -> std::io::Result<()> {
        let directory = point.join(thread.to_string());
        fs::create_dir(&directory)?;
        // One file in eight is too large to be stored in its inode.
        (0..FILES / THREADS).try_for_each(|n| {
            fs::write(directory.join(format!("file-{n:05}")), vec![1; if n % 8 == 0 { 5000 } else { 1000 }])
        })
    };
    std::thread::scope(|scope| {
        let threads: Vec<_> = (0..THREADS).map(|thread| scope.spawn(move || write(thread))).collect();
        threads.into_iter().try_for_each(|thread| thread.join().expect("a writer panicked"))
    })?;
    let returned =
        wait_until("the mount to free memory", IDLE_TIMEOUT, || mib("VmRSS").is_ok_and(|now| now <= before + IDLE_MAX));
    let (peak, idle) = (mib("VmHWM")?, mib("VmRSS")?);
    dev.stop()?;
    let line = format!("{FILES} files: the mount grew from {before} to {peak} MiB, and shrank to {idle} MiB");
    ensure!(peak <= before + PEAK_MAX, "{line}");
    Ok(format!("{line} within {} s", returned.context(line.clone())?.as_secs()))
}
