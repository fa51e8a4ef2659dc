//! Throttles disks to rotational speeds in the kernel's block layer. A slow FUSE file system would not do, because it
//! blocks the submitting thread, which a disk does not.

use anyhow::{Context, Result};
use nix::sys::stat::{major, minor};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use testkit::hosts::Host;

/// Mount points of the cgroup v1 blkio controller and of the cgroup v2 hierarchy.
const TREES: [&str; 2] = ["/sys/fs/cgroup/blkio", "/sys/fs/cgroup"];

/// A cgroup with I/O limits. Drop the hosts first, because it can be removed only after its processes have exited.
pub(super) struct Throttle(PathBuf);

impl Throttle {
    pub fn new() -> Result<Throttle> {
        let tree = TREES.map(Path::new).into_iter().find(|t| t.exists()).context("no cgroup hierarchy is mounted")?;
        let group = tree.join(format!("e2e-ssd-{}", std::process::id()));
        std::fs::create_dir(&group).with_context(|| format!("failed to create `{}`", group.display()))?;
        Ok(Throttle(group))
    }
    /// Limits the host's current processes to `per_second` reads and as many writes per second on its disk, which must
    /// be a separate device.
    pub fn limit(&self, host: &Host, per_second: u32) -> Result<()> {
        let set = |file: &str, text: String| {
            std::fs::write(self.0.join(file), text).context(format!("failed to write {file}"))
        };
        for pid in host.namespaces()?.processes() {
            set("cgroup.procs", pid.to_string())?;
        }
        let device = host.disk().metadata()?.dev();
        let device = format!("{}:{}", major(device), minor(device));
        if self.0.join("io.max").exists() {
            return set("io.max", format!("{device} riops={per_second} wiops={per_second}"));
        }
        set("blkio.throttle.read_iops_device", format!("{device} {per_second}"))?;
        set("blkio.throttle.write_iops_device", format!("{device} {per_second}"))
    }
}
impl Drop for Throttle {
    fn drop(&mut self) {
        if let Err(e) = std::fs::remove_dir(&self.0) {
            eprintln!("failed to remove cgroup {}: {e}", self.0.display());
        }
    }
}
