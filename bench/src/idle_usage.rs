//! Measures the CPU and memory usage of a mounted cluster, and the CPU usage of a gateway with open volumes, that are idle
//! after a load.

use anyhow::{Context, Result, ensure};
use nix::unistd::Pid;
use std::path::Path;
use std::time::Duration;
use testkit::arguments::Arguments;
use testkit::block_client::{BlockClient, NbdClient, Request};
use testkit::content::random_file;
use testkit::dev_cluster::DevCluster;
use testkit::extra_mount::enable_fuse_uring;
use testkit::figure::{self, Target};
use testkit::mounts::mount_process;
use testkit::process::Process;
use testkit::procfs::{pss, ticks};
use testkit::product::Product;
use testkit::tools::run_in;
use testkit::work_dir::WorkDir;

const SIZE_MIB: u64 = 512;
const SETTLE_TIME: Duration = Duration::from_secs(60);
const MEASURE_TIME: Duration = Duration::from_secs(60);
const TIMEOUT: Duration = Duration::from_secs(300);
/// In percent of one CPU.
const CLUSTER_CPU: Target = Target::AtMost(2.0);
/// The same for the gateway together with one chunk server.
const GATEWAY_CPU: Target = Target::AtMost(1.0);
const GATEWAY_THREADS: usize = 8;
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
    let (mut gateway, guests) = start_gateway(&dev, work_dir.dir())?;
    std::thread::sleep(SETTLE_TIME / 4);
    let pair = [Pid::from_raw(gateway.pid().cast_signed()), dev.pid("cs1").context("cs1 is not running")?];
    let before = ticks(&pair)?;
    std::thread::sleep(MEASURE_TIME);
    let pair_used = ((ticks(&pair)? - before) * 1000) as f64 / (per_second * MEASURE_TIME.as_secs()) as f64;
    drop(guests);
    gateway.terminate(TIMEOUT)?;
    dev.check()?;
    dev.stop()?;
    let parts: Vec<String> =
        SERVERS.iter().chain(&["mount"]).zip(&each).map(|(s, kib)| format!("{s} {}", kib >> 10)).collect();
    let line = format!(
        "{}.{} % of one CPU, {memory} MiB (PSS, including shared memory; {}); {:.2} % for one chunk server and an NBD gateway with \
         {GATEWAY_THREADS} threads and volumes",
        used / 10,
        used % 10,
        parts.join(", "),
        pair_used / 10.0
    );
    figure::report("idle CPU of six servers and a mount", used as f64 / 10.0, "%", CLUSTER_CPU);
    figure::report("idle CPU of a chunk server and a gateway", pair_used / 10.0, "%", GATEWAY_CPU);
    ensure!(memory <= MEMORY_MAX_MIB, "{line}; the limit is {MEMORY_MAX_MIB} MiB");
    work_dir.remove()?;
    Ok(line)
}

/// Starts a gateway, and returns it with a connection for each of its threads. Each has written to its own volume.
fn start_gateway(dev: &DevCluster, dir: &Path) -> Result<(Process, Vec<NbdClient>)> {
    let (mut command, socket) = (dev.command(), dir.join("nbd.sock"));
    command.args(["nbd", "--threads", &GATEWAY_THREADS.to_string(), "--socket"]).arg(&socket);
    let mut gateway = Process::start("gateway", command, &dir.join("gateway.log"))?;
    gateway.wait_for("Serving", 0, TIMEOUT)?;
    let connect = |number| {
        let name = format!("idle{number}");
        let output = dev.command().args(["volume", "create", &name, "--size", "1G"]).output()?;
        ensure!(output.status.success(), "failed to create `{name}`: {}", String::from_utf8_lossy(&output.stderr));
        let mut guest = NbdClient::connect(&socket, &name)?;
        guest.run(Request::Write { offset: 0, data: &[1; 4096], fua: true }).map(|_| guest)
    };
    Ok((gateway, (0..GATEWAY_THREADS).map(connect).collect::<Result<_>>()?))
}
