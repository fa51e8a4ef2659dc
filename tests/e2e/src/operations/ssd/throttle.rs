//! Disks as slow as rotating ones, by the kernel's block layer. A slow file system in user space would not do: it holds up
//! whoever submits to it, which a disk does not.

use anyhow::{Context, Result};
use nix::sys::stat::{major, minor};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use testkit::hosts::Host;

/// Where the first version of control groups has this controller, and where the second has all.
const TREES: [&str; 2] = ["/sys/fs/cgroup/blkio", "/sys/fs/cgroup"];

/// A control group. It can be removed only when its processes have ended: drop the hosts first.
pub(super) struct Throttle(PathBuf);

impl Throttle {
    pub fn new() -> Result<Throttle> {
        let tree =
            TREES.map(Path::new).into_iter().find(|t| t.exists()).context("this kernel has no control groups")?;
        let group = tree.join(format!("e2e-ssd-{}", std::process::id()));
        std::fs::create_dir(&group).with_context(|| format!("make `{}`", group.display()))?;
        Ok(Throttle(group))
    }
    /// What runs on the host now gets so many reads and so many writes a second from its disk, a device of its own.
    pub fn limit(&self, host: &Host, per_second: u32) -> Result<()> {
        let set = |file: &str, text: String| std::fs::write(self.0.join(file), text).context(format!("set {file}"));
        for pid in host.space()?.processes() {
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
            eprintln!("removing {}: {e}", self.0.display());
        }
    }
}
