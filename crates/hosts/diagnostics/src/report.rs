//! Collects diagnostics for remote support into one archive that contains no secrets.

use anyhow::{Context, Result, bail};
use client::{ClientAnswer, ClientOp};
use daemon::registry::{self, Entry, Kind};
use daemon::repo;
use session::cluster::{ClusterSpec, config_dirs};
use session::link::Link;
use session::monitor::Monitor;
use session::timed_read::TimedRead;
use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};
use terminal::{compat, escape};

/// A report that has been written.
#[derive(Clone, Debug)]
pub struct Report {
    /// The absolute path of the archive.
    pub path: PathBuf,
    /// What could not be collected, and why.
    pub missing: Vec<String>,
}

/// Maximum number of bytes kept from the end of each log.
const LOG_MAX: usize = 4 << 20;
/// Time limit for each command and query, because a report is needed most when something hangs.
const TIMEOUT: Duration = Duration::from_secs(10);
/// Commands that describe the host. `df` skips pstorage mounts because it would block on them while the cluster is
/// down.
const HOST_COMMANDS: &[(&str, &[&str])] = &[
    ("kernel", &["uname", "-a"]),
    ("disks", &["df", "-h", "--exclude-type=fuse.pstorage"]),
    ("addresses", &["ip", "-brief", "address"]),
    ("memory", &["cat", "/proc/meminfo", "/proc/pressure/memory", "/proc/pressure/io"]),
    ("journal", &["journalctl", "--no-pager", "-n", "20000", "-u", "pstorage-mdsd@*", "-u", "pstorage-csd@*"]),
];

/// Writes the archive to `output`, by default `pstorage-NAME-HOST.tar.gz` in the current directory.
pub fn write(at: &ClusterSpec, output: Option<PathBuf>) -> Result<Report> {
    let name = at.name()?;
    let title = format!("pstorage-{name}-{}", session::host_name());
    let out = output.unwrap_or_else(|| format!("{title}.tar.gz").into());
    let out = std::path::absolute(&out)?;
    let near = out.parent().context("the output path has no parent directory")?;
    // Stage the files next to the output, where this user has write access. They are removed on drop.
    let stage = StagingDir(near.join(format!(".{title}.{}", std::process::id())));
    let dir = stage.0.join(&title);
    std::fs::create_dir_all(&dir)
        .with_context(|| format!("failed to create `{}`; choose another location with -o", dir.display()))?;

    let mut missing = vec![];
    if let Err(e) = collect_cluster_state(at, &dir) {
        missing.push(format!("cluster status: {e:#}"));
    }
    for (file, command) in HOST_COMMANDS {
        if let Err(e) = capture(command, &dir.join(format!("{file}.txt"))) {
            missing.push(format!("{file}: {}: {e:#}", command[0]));
        }
    }
    for config_dir in config_dirs() {
        for file in [
            config_dir.join("pstorage.conf"),
            config_dir.join("clusters").join(name).join(session::cluster::BOOTSTRAP_LIST),
        ] {
            copy_tail(&file, &dir)?;
        }
        [Kind::Mds, Kind::Cs]
            .into_iter()
            .try_for_each(|k| copy_tail(&config_dir.join(daemon::options_file(k)), &dir))?;
        collect_logs(&config_dir.join("log"), name, &dir)?;
    }
    collect_logs(Path::new("/var/log/pstorage"), name, &dir)?;
    let servers = registry::read().unwrap_or_else(|e| {
        missing.push(format!("this host's servers: {e:#}"));
        Vec::new()
    });
    for e in servers.into_iter().filter(|e| e.cluster == name) {
        let to = dir.join(format!("{}-{}", e.kind.daemon(), e.id));
        std::fs::create_dir_all(&to)?;
        if let Err(why) = collect_repository(&e, &to) {
            missing.push(format!("{e} in `{}`: {why:#}", e.repository.display()));
        }
    }
    if !missing.is_empty() {
        std::fs::write(dir.join("missing.txt"), escaped_lines(missing.iter().map(String::as_str)))?;
    }
    let packed = Command::new("tar").arg("-C").arg(&stage.0).arg("-czf").arg(&out).arg(&title).output();
    let packed = packed.context("failed to run `tar`; check that it is installed")?;
    if !packed.status.success() {
        bail!("tar: {}", String::from_utf8_lossy(&packed.stderr).trim());
    }
    Ok(Report { path: out, missing })
}

/// A temporary directory that is removed on drop.
struct StagingDir(PathBuf);
impl Drop for StagingDir {
    fn drop(&mut self) {
        let _ = std::fs::remove_dir_all(&self.0);
    }
}

/// Writes the cluster's status and events to `dir`.
fn collect_cluster_state(at: &ClusterSpec, dir: &Path) -> Result<()> {
    let report = Monitor::open(at, Duration::from_secs(5))?.poll()?.report;
    let report = serde_json::to_string_pretty(&compat::json("report", report))?;
    std::fs::write(dir.join("status.json"), escaped_lines(report.lines()))?;
    let mut link = Link::open_for_queries(at, Duration::from_secs(5))?;
    let ClientAnswer::Events(events) =
        link.run_with_timeout(TIMEOUT, ClientOp::Events { after: 0, most: u32::MAX })??
    else {
        bail!("unexpected reply from the cluster: expected events")
    };
    let lines: Vec<String> = events.iter().map(|e| compat::json("events", e).to_string()).collect();
    std::fs::write(dir.join("events.json"), escaped_lines(lines.iter().map(String::as_str)))?;
    link.close()
}

fn escaped_lines<'a>(lines: impl Iterator<Item = &'a str>) -> String {
    lines.map(|line| escape::text(line).into_owned() + "\n").collect()
}

/// Runs a command and keeps the end of its output in `file`.
fn capture(command: &[&str], file: &Path) -> Result<()> {
    let out = File::create(file)?;
    let mut child = Command::new(command[0])
        .args(&command[1..])
        .stdin(Stdio::null())
        .stderr(out.try_clone()?)
        .stdout(out)
        .spawn()?;
    let started = Instant::now();
    while child.try_wait()?.is_none() {
        if started.elapsed() > TIMEOUT {
            // Do not wait for the child: a process stuck in a file system may outlive SIGKILL.
            child.kill()?;
            bail!("timed out after {} s", TIMEOUT.as_secs());
        }
        std::thread::sleep(Duration::from_millis(10));
    }
    Ok(std::fs::write(file, tail(&std::fs::read(file)?))?)
}

fn tail(bytes: &[u8]) -> &[u8] {
    &bytes[bytes.len().saturating_sub(LOG_MAX)..]
}
/// Copies the end of a file into `dir`, if the file exists.
fn copy_tail(file: &Path, dir: &Path) -> Result<()> {
    let (Ok(bytes), Some(name)) = (std::fs::read(file), file.file_name()) else { return Ok(()) };
    std::fs::write(dir.join(name), tail(&bytes)).with_context(|| format!("failed to copy `{}`", file.display()))
}
/// Copies the logs of the cluster's servers from `log_dir` into `dir`.
fn collect_logs(log_dir: &Path, cluster: &str, dir: &Path) -> Result<()> {
    let files = std::fs::read_dir(log_dir).into_iter().flatten().flatten().map(|e| e.path());
    let of = |p: &PathBuf| {
        let name = p.file_name().map(|n| n.to_string_lossy().into_owned()).unwrap_or_default();
        name.contains(&format!("-{cluster}-")) && name.ends_with(".log")
    };
    files.filter(of).try_for_each(|f| copy_tail(&f, dir))
}
/// Copies a server's configuration into `dir`, and lists the files of its store. Its disk may fail or hang.
fn collect_repository(e: &Entry, dir: &Path) -> Result<()> {
    let name = e.kind.config_file();
    std::fs::write(dir.join(name), TimedRead::start(&e.repository.join(name)).finish()?)?;
    capture(&["ls", "-lAb", "--", &repo::store_dir(&e.repository).to_string_lossy()], &dir.join("store.txt"))
}
