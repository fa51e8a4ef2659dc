//! Runs everyday workloads on a mount (cp, git clone, rsync, tar and a build), then verifies the data after a cluster
//! restart and after the mount process is killed during a write.

use crate::filesystem::tree_copy::compare;
use anyhow::{Context, Result, bail};
use nix::sys::signal::{Signal, kill};
use std::ffi::OsStr;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};
use testkit::arguments::Arguments;
use testkit::content::random_file;
use testkit::dev_cluster::DevCluster;
use testkit::figure;
use testkit::mounts::mount_process;
use testkit::product::Product;
use testkit::tools::{self, run_in};
use testkit::work_dir::WorkDir;

const TREE: &str = "/usr/share";
/// Deadline for the mount to be usable again after its process is killed.
const REMOUNT_DEADLINE: Duration = Duration::from_secs(30);
const READY_TARGET: Duration = Duration::from_secs(5);
/// Maximum allocated space relative to the replicated data size.
const MAX_ALLOCATED_PERCENT: u64 = 115;
const REPLICAS: u64 = 3;

/// The `--only` value that selects building this workspace on the mount.
const BUILD: &str = "build";

/// Runs the test and returns its result line. `--only` takes either a tree to copy or `build` to build this workspace
/// on the mount. By default the test does both.
pub fn run(a: &Arguments) -> Result<String> {
    let work_dir = WorkDir::create(a)?;
    let mount_point = work_dir.dir().join("mount");
    std::fs::create_dir(&mount_point)?;
    let product = Product::install(work_dir.dir())?;
    let mut dev = DevCluster::new(&product, &work_dir.dir().join("dev"), "flush").mounted_on(&mount_point);
    let ready = dev.start()?;
    figure::report_time("start of the cluster and its mount", ready, READY_TARGET);
    let (tree, build) = match a.only.as_slice() {
        [] => (Some(TREE), true),
        [one] if one == BUILD => (None, true),
        [tree] => (Some(tree.as_str()), false),
        _ => bail!("--only takes either one directory or `{BUILD}`"),
    };
    let mut results = vec![format!("ready after {:.2} s", ready.as_secs_f64())];
    if let Some(tree) = tree {
        results.push(test_copy(&work_dir, &dev, Path::new(tree))?);
    }
    let repository = tools::workspace();
    run_in(&mount_point, "git", [OsStr::new("clone"), OsStr::new("-q"), repository.as_os_str(), OsStr::new("clone")])?;
    run_in(&mount_point.join("clone"), "git", ["fsck", "--full"])?;
    if build {
        results.push(test_build(&mount_point.join("clone"))?);
    }
    let before = archive_checksum(&mount_point)?;
    dev.stop()?;
    dev.start()?;
    if archive_checksum(&mount_point)? != before {
        bail!("the mount's content changed across a restart");
    }

    let back = test_mount_kill(&work_dir, &mount_point)?;
    if archive_checksum(&mount_point)? != before {
        bail!("the mount's content changed after the mount process was killed");
    }
    dev.check()?;
    dev.stop()?;
    results.push(format!(
        "cloned, archived and verified after a restart; usable {:.1} s after kill -9",
        back.as_secs_f64()
    ));
    let line = results.join("; ");
    work_dir.remove()?;
    Ok(line)
}

/// Copies a tree into the mount, then checks that it is identical, that space overhead is within the limit and that
/// rsync has nothing to transfer.
fn test_copy(work_dir: &WorkDir, dev: &DevCluster, tree: &Path) -> Result<String> {
    tools::require_program("rsync", "rsync")?;
    tools::require_program("getfattr", "attr")?;
    let copy = work_dir.dir().join("mount/tree");
    let started = Instant::now();
    run_in(work_dir.dir(), "cp", [OsStr::new("-a"), tree.as_os_str(), copy.as_os_str()])?;
    let elapsed = started.elapsed();
    let one = compare(tree, &copy)?;
    let attributes = dump_xattrs(tree)?;
    if dump_xattrs(&copy)? != attributes {
        bail!("extended attributes of `{}` differ in its copy", tree.display());
    }
    let allocated = dev.settled_counter(None, "allocated")?;
    if allocated * 100 > one.large * REPLICAS * MAX_ALLOCATED_PERCENT {
        bail!(
            "{} MiB in files above 2 KiB use too much space: {} MiB for {REPLICAS} replicas",
            one.large >> 20,
            allocated >> 20
        );
    }
    let moved = rsync(work_dir.dir(), tree)?;
    if moved != 0 {
        bail!("rsync transferred {moved} files of an identical tree");
    }
    Ok(format!(
        "{} files of {} copied in {:.1} s and verified ({} with extended attributes), allocation ratio {:.3}",
        one.files,
        tree.display(),
        elapsed.as_secs_f64(),
        attributes.lines().filter(|l| l.starts_with("# file:")).count(),
        allocated as f64 / (one.large * REPLICAS).max(1) as f64
    ))
}

/// Returns the extended attributes of all files in a tree, sorted by path.
fn dump_xattrs(tree: &Path) -> Result<String> {
    let kinds = "^(user|trusted|security)\\.";
    let output = run_in(tree, "getfattr", ["-R", "-P", "-h", "-d", "-e", "hex", "-m", kinds, "."])?;
    let mut files: Vec<&str> = output.split("\n\n").filter(|f| !f.is_empty()).collect();
    files.sort_unstable();
    Ok(files.join("\n\n"))
}

/// Builds the cloned workspace in place, offline, and runs the resulting binary.
fn test_build(clone: &Path) -> Result<String> {
    let started = Instant::now();
    let mut c = tools::cargo();
    c.args(["build", "--quiet", "--offline", "--workspace"]).current_dir(clone).stdin(Stdio::null());
    c.env("CARGO_TARGET_DIR", clone.join("target"));
    let out = c.output().context("cargo build in the mount")?;
    if !out.status.success() {
        let output = String::from_utf8_lossy(&out.stderr);
        bail!("cargo build in the mount: {}: {}", out.status, output.lines().take(8).collect::<Vec<_>>().join("; "));
    }
    let elapsed = started.elapsed();
    let version = run_in(clone, clone.join("target/debug/pstorage"), ["--version"])?;
    Ok(format!("`cargo build --workspace` in {:.0} s ({})", elapsed.as_secs_f64(), version.trim()))
}

/// Kills the mount process during a write and checks that a previously synced file is intact once `dev` has remounted.
/// Returns the time until the mount was usable.
fn test_mount_kill(work_dir: &WorkDir, mount_point: &Path) -> Result<Duration> {
    let (source, kept) = (work_dir.dir().join("source"), mount_point.join("kept"));
    random_file(&source, 64, 7)?;
    std::fs::copy(&source, &kept)?;
    std::fs::File::open(&kept)?.sync_all()?;
    let mut writer = Command::new("dd")
        .args(["if=/dev/urandom", "bs=64k", "count=100000"])
        .arg(format!("of={}", mount_point.join("torn").display()))
        .stderr(Stdio::null())
        .spawn()
        .context("dd")?;
    let torn = || std::fs::metadata(mount_point.join("torn")).is_ok_and(|m| m.len() > 1 << 20);
    while !torn() && writer.try_wait()?.is_none() {
        std::thread::sleep(Duration::from_millis(5));
    }
    let pid = mount_process(mount_point)?;
    kill(pid, Signal::SIGKILL).context("failed to kill the mount process")?;
    let started = Instant::now();
    let _ = writer.wait();
    loop {
        let same = std::fs::read(&kept).ok().zip(std::fs::read(&source).ok()).map(|(a, b)| a == b);
        match same {
            Some(true) => break,
            Some(false) => bail!("a file that was synced differs after the mount was killed"),
            None if started.elapsed() > REMOUNT_DEADLINE => {
                bail!("the mount is still unavailable {} s after kill -9", REMOUNT_DEADLINE.as_secs())
            }
            None => std::thread::sleep(Duration::from_millis(20)),
        }
    }
    std::fs::write(mount_point.join("after"), "x").context("failed to write after the remount")?;
    Ok(started.elapsed())
}

/// Runs rsync over the copied tree and returns the number of files that it transferred.
fn rsync(dir: &Path, tree: &Path) -> Result<u64> {
    let source = format!("{}/", tree.display());
    let output = run_in(dir, "rsync", ["-aHAX", "--delete", "--stats", &source, "mount/tree/"])?;
    let line = output.lines().find_map(|l| l.strip_prefix("Number of regular files transferred: "));
    line.and_then(|n| n.replace(',', "").trim().parse().ok())
        .context("rsync did not report the number of transferred files")
}

/// Returns a checksum of the copied tree and the clone.
fn archive_checksum(mount_point: &Path) -> Result<String> {
    run_in(
        mount_point,
        "sh",
        ["-c", "tar --sort=name --numeric-owner -cf - $(ls -d tree clone 2>/dev/null) | sha256sum"],
    )
}
