//! Measures the CPU and memory usage of a mounted cluster that is idle after a load.

use anyhow::{Context, Result, bail};
use std::time::Duration;
use testkit::arguments::Arguments;
use testkit::content::random_file;
use testkit::dev_cluster::DevCluster;
use testkit::extra_mount::enable_fuse_uring;
use testkit::mounts::mount_process;
use testkit::procfs::{pss, ticks};
use testkit::product::Product;
use testkit::tools::run_in;
use testkit::work_dir::WorkDir;

const SIZE_MIB: u64 = 512;
const SETTLE_TIME: Duration = Duration::from_secs(60);
const MEASURE_TIME: Duration = Duration::from_secs(60);
const TIMEOUT: Duration = Duration::from_secs(300);
/// The limit on CPU usage, in thousandths of one CPU.
const CPU_MAX_PERMILLE: u64 = 20;
const MEMORY_MAX_MIB: u64 = 300;
const SERVERS: [&str; 6] = ["mds1", "mds2", "mds3", "cs1", "cs2", "cs3"];

/// Runs the benchmark and returns its result line.
pub fn run(a: &Arguments) -> Result<String> {
    let work_dir = WorkDir::create(a)?;
    let product = Product::install(work_dir.dir())?;
    let point = work_dir.dir().join("mount");
    std::fs::create_dir(&point)?;
    enable_fuse_uring();
    let mut dev = DevCluster::new(&product, &work_dir.dir().join("dev"), "flush").mounted_on(&point);
    dev.start()?;
    let file = work_dir.dir().join("file");
    random_file(&file, a.size.unwrap_or(SIZE_MIB), a.seed)?;
    let load = "cp -r file /usr/share/doc mount && sync -f mount && dd if=mount/file bs=1M iflag=direct | cmp - file";
    run_in(work_dir.dir(), "sh", ["-c", load])?;
    dev.wait_healthy(TIMEOUT)?;
    std::thread::sleep(SETTLE_TIME);
    let mut pids = SERVERS
        .iter()
        .map(|s| dev.pid(s).with_context(|| format!("{s} is not running")))
        .collect::<Result<Vec<_>>>()?;
    pids.push(mount_process(&point)?);
    let before = ticks(&pids)?;
    std::thread::sleep(MEASURE_TIME);
    let per_second =
        nix::unistd::sysconf(nix::unistd::SysconfVar::CLK_TCK)?.context("failed to get the clock tick rate")? as u64;
    let used = (ticks(&pids)? - before) * 1000 / per_second / MEASURE_TIME.as_secs();
    let each = pids.iter().map(|p| pss(*p).context("a server or the mount has exited")).collect::<Result<Vec<_>>>()?;
    let memory = each.iter().sum::<u64>() >> 10;
    dev.check()?;
    dev.stop()?;
    let parts: Vec<String> =
        SERVERS.iter().chain(&["mount"]).zip(&each).map(|(s, kib)| format!("{s} {}", kib >> 10)).collect();
    let line = format!(
        "{}.{} % of one CPU, {memory} MiB (PSS, including shared memory; {})",
        used / 10,
        used % 10,
        parts.join(", ")
    );
    if used > CPU_MAX_PERMILLE || memory > MEMORY_MAX_MIB {
        bail!("{line}; the limits are {} % and {MEMORY_MAX_MIB} MiB", CPU_MAX_PERMILLE / 10);
    }
    work_dir.remove()?;
    Ok(line)
}
