//! Runs the servers, the mount and a writer under one memory limit and checks for deadlocks and OOM kills.

use super::cgroup::Cgroup;
use anyhow::{Context, Result, bail};
use nix::unistd::Pid;
use std::collections::BTreeMap;
use std::fs::File;
use std::io::Write;
use std::path::Path;
use std::process::Command;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::{Duration, Instant};
use testkit::arguments::Arguments;
use testkit::dev_cluster::DevCluster;
use testkit::mounts::mount_process;
use testkit::process::Process;
use testkit::procfs;
use testkit::product::{Product, servers_below};
use testkit::tools;
use testkit::work_dir::WorkDir;

const MEMORY_LIMIT: u64 = 512 << 20;
const MINUTES: u64 = 5;
/// Number and size of the writer's mapped files. Together they are several times the memory limit.
const FILES: u64 = 2;
const FILE_MIB: u64 = 768;
/// If writing and syncing a small file takes longer than this, the test reports a deadlock.
const DEADLOCK_TIMEOUT: Duration = Duration::from_secs(60);
/// Time that the writer gets after its run time to sync its last pages.
const FINISH_TIMEOUT: Duration = Duration::from_secs(180);

pub(super) fn run(a: &Arguments, work_dir: &WorkDir) -> Result<String> {
    tools::require_program("fio", "fio")?;
    let mount_point = work_dir.dir().join("pressed");
    std::fs::create_dir(&mount_point)?;
    let product = Product::install(work_dir.dir())?;
    let cgroup = Cgroup::new(&format!("pstorage-e2e-{}", std::process::id()), MEMORY_LIMIT)?;
    let mut dev = DevCluster::new(&product, &work_dir.dir().join("dev-pressed"), "flush").mounted_on(&mount_point);
    dev.start_wrapped(|c| cgroup.enter(&c))?;
    let seconds = a.rounds.unwrap_or(MINUTES) * 60;
    let mut writer =
        Process::start("fio", cgroup.enter(&writer(&mount_point, seconds)), &work_dir.dir().join("fio.log"))?;
    let load = Load { dev: &mut dev, cgroup: &cgroup, mount_point: &mount_point };
    let seen = load.watch(&mut writer, Duration::from_secs(seconds))?;
    let wrote = written_mib(&writer.output()?)?;
    drop(writer);
    dev.stop()?;
    let killed = cgroup.oom_kills()?;
    let peaks: Vec<String> = seen.peaks.iter().map(|(name, kib)| format!("{name} {} MiB", kib >> 10)).collect();
    let line = format!(
        "{seconds} s in {} MiB (cgroup v{}, peak {} MiB including page cache): {wrote} MiB of mapped pages \
         dirtied and verified, small file synced within {:.1} s in all {} probes; peaks: {}; OOM kills: \
         {killed}",
        MEMORY_LIMIT >> 20,
        cgroup.version(),
        cgroup.peak()? >> 20,
        seen.longest.as_secs_f64(),
        seen.probes,
        peaks.join(", ")
    );
    if killed > 0 {
        bail!("{line}: a process was OOM-killed");
    }
    Ok(line)
}

/// Builds the fio command that writes mapped files at random and verifies checksums.
fn writer(mount_point: &Path, seconds: u64) -> Command {
    let mut c = Command::new("fio");
    c.arg(format!("--directory={}", mount_point.display()));
    c.args([format!("--runtime={seconds}"), format!("--size={FILE_MIB}m"), format!("--numjobs={FILES}")]);
    c.args(["--name=maps", "--ioengine=mmap", "--rw=randrw", "--bs=4k", "--time_based", "--fallocate=none"]);
    c.args([
        "--verify=crc32c",
        "--verify_fatal=1",
        "--verify_state_save=0",
        "--verify_backlog=4096",
        "--group_reporting",
        "--output-format=json",
    ]);
    c
}

/// Returns the MiB written according to fio's output. Fails if fio reported errors.
fn written_mib(output: &str) -> Result<u64> {
    let json = output.find("\n{").map_or(output, |at| &output[at..]);
    let stats: serde_json::Value =
        serde_json::from_str(json).with_context(|| format!("invalid JSON from fio: {output}"))?;
    let jobs = stats["jobs"].as_array().context("fio reported no jobs")?;
    if jobs.iter().any(|j| j["error"] != 0) {
        bail!("fio reported verification failures or errors: {output}");
    }
    Ok(jobs.iter().filter_map(|j| j["write"]["io_bytes"].as_u64()).sum::<u64>() >> 20)
}

struct Load<'a> {
    dev: &'a mut DevCluster,
    cgroup: &'a Cgroup,
    mount_point: &'a Path,
}

/// Measurements taken during the run.
#[derive(Default)]
struct Observations {
    /// Peak resident memory in KiB, by process name.
    peaks: BTreeMap<String, u64>,
    longest: Duration,
    probes: u64,
}

impl Load<'_> {
    /// Monitors the processes until the writer has exited successfully.
    fn watch(self, writer: &mut Process, time: Duration) -> Result<Observations> {
        let processes = self.processes()?;
        let mut seen = Observations::default();
        let probes = start_probe(self.mount_point);
        let started = Instant::now();
        loop {
            match probes.recv_timeout(DEADLOCK_TIMEOUT) {
                Ok(elapsed) => {
                    let elapsed = elapsed.context("failed to write a small file under memory pressure")?;
                    seen.longest = seen.longest.max(elapsed);
                    seen.probes += 1;
                }
                Err(RecvTimeoutError::Timeout) => {
                    bail!(
                        "deadlock: a small file was not synced within {} s; {}",
                        DEADLOCK_TIMEOUT.as_secs(),
                        self.kernel_stacks(&processes)
                    )
                }
                Err(RecvTimeoutError::Disconnected) => bail!("the probe thread has exited"),
            }
            self.dev.check()?;
            for (name, pid) in &processes {
                let peak = procfs::memory(*pid, "VmHWM");
                let peak = peak.with_context(|| {
                    format!("{name} has exited; {} OOM kills", self.cgroup.oom_kills().unwrap_or(0))
                })?;
                seen.peaks.insert(name.clone(), peak);
            }
            if let Some(status) = writer.try_wait()? {
                if !status.success() {
                    bail!("the writer exited with {status}: {}", writer.output()?.trim());
                }
                return Ok(seen);
            }
            if started.elapsed() > time + FINISH_TIMEOUT {
                bail!(
                    "deadlock: the writer is still running after {:?}; {}",
                    started.elapsed(),
                    self.kernel_stacks(&processes)
                );
            }
        }
    }
    fn processes(&self) -> Result<Vec<(String, Pid)>> {
        let servers = servers_below(self.dev.dir()).into_iter();
        let name = |p: &Path| p.file_name().unwrap_or_default().to_string_lossy().into_owned();
        let mut all: Vec<(String, Pid)> = servers.map(|(repo, pid)| (name(&repo), pid)).collect();
        all.push(("mount".into(), mount_process(self.mount_point)?));
        all.sort();
        Ok(all)
    }
    /// Returns the kernel stacks of all threads, for the failure message.
    fn kernel_stacks(&self, processes: &[(String, Pid)]) -> String {
        let mut out = format!("OOM kills: {}", self.cgroup.oom_kills().unwrap_or(0));
        for (name, pid) in processes {
            for t in std::fs::read_dir(format!("/proc/{pid}/task")).into_iter().flatten().flatten() {
                let stack = std::fs::read_to_string(t.path().join("stack")).unwrap_or_default();
                let calls: Vec<&str> = stack.lines().filter_map(|l| l.split(' ').nth(1)).take(8).collect();
                out += &format!("; {name}: {}", calls.join(" < "));
            }
        }
        out
    }
}

/// Starts a thread outside the cgroup that repeatedly writes and syncs a small file and reports each duration.
fn start_probe(mount_point: &Path) -> mpsc::Receiver<Result<Duration>> {
    let (sender, receiver) = mpsc::channel();
    let path = mount_point.join("probe");
    std::thread::spawn(move || {
        loop {
            let started = Instant::now();
            let done = probe(&path).map(|()| started.elapsed());
            let failed = done.is_err();
            // The receiver is dropped once the writer has exited.
            if sender.send(done).is_err() || failed {
                return;
            }
            std::thread::sleep(Duration::from_millis(500));
        }
    });
    receiver
}
fn probe(path: &Path) -> Result<()> {
    let mut f = File::create(path)?;
    f.write_all(&[0x5a; 10_000])?;
    f.sync_all()?;
    Ok(())
}
