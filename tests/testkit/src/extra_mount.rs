//! An additional mount with its own options, which is unmounted even if the test fails.

use crate::dev_cluster::DevCluster;
use crate::process::{Process, wait_until};
use anyhow::{Context, Result, bail};
use nix::sys::stat::stat;
use nix::unistd::Pid;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

const MOUNT_TIMEOUT: Duration = Duration::from_secs(30);
const UNMOUNT_TIMEOUT: Duration = Duration::from_secs(120);

/// Enables FUSE over io_uring for new mounts, if the kernel supports it. [`fuse_transport`] reports what a mount
/// actually uses.
pub fn enable_fuse_uring() {
    let _ = std::fs::write("/sys/module/fuse/parameters/enable_uring", "Y");
}
/// Returns the FUSE transport of the mount that `processes` serve. A mount opens an io_uring only for this purpose.
pub fn fuse_transport(processes: impl IntoIterator<Item = Pid>) -> &'static str {
    let mut open = processes.into_iter().flat_map(|p| std::fs::read_dir(format!("/proc/{p}/fd"))).flatten().flatten();
    let ring = open.any(|fd| std::fs::read_link(fd.path()).is_ok_and(|to| to.as_os_str() == "anon_inode:[io_uring]"));
    if ring { "io_uring" } else { "the classic queue" }
}

/// A mount and the process that serves it.
pub struct ExtraMount {
    point: PathBuf,
    process: Option<Process>,
}

impl ExtraMount {
    /// Creates the directory `point`, starts `command`, and waits until it has mounted there. The command must stay in
    /// the foreground.
    pub fn spawn(command: Command, point: &Path, log: &Path) -> Result<ExtraMount> {
        std::fs::create_dir(point)
            .with_context(|| format!("failed to create the mount point `{}`", point.display()))?;
        let outside = stat(point)?.st_dev;
        let mut process = Process::start("mount", command, log)?;
        let mut ended = None;
        wait_until("the mount", MOUNT_TIMEOUT, || {
            ended = process.try_wait().ok().flatten();
            ended.is_some() || stat(point).is_ok_and(|s| s.st_dev != outside)
        })?;
        if let Some(status) = ended {
            bail!("the mount process for `{}` exited with {status}: {}", point.display(), process.output()?.trim());
        }
        Ok(ExtraMount { point: point.into(), process: Some(process) })
    }
    /// Mounts a development cluster with `options`.
    pub fn mount(dev: &DevCluster, options: &str, point: &Path) -> Result<ExtraMount> {
        let mut c = dev.command();
        c.args(["mount", "--foreground", "--with-parent", "-o", options]).arg(point);
        ExtraMount::spawn(c, point, &point.with_extension("log"))
    }
    /// Returns the mount point.
    pub fn point(&self) -> &Path {
        &self.point
    }
    /// Returns the id of the mount process.
    pub fn pid(&self) -> Option<u32> {
        self.process.as_ref().map(Process::pid)
    }
    /// Unmounts, and waits until the mount process has written back its data and exited successfully.
    pub fn unmount(mut self) -> Result<()> {
        let status = Command::new("umount").arg(&self.point).status().context("failed to run umount")?;
        if !status.success() {
            bail!("`umount {}` failed with {status}", self.point.display());
        }
        if let Some(mut p) = self.process.take() {
            let status = p.wait(UNMOUNT_TIMEOUT)?;
            if !status.success() {
                bail!("the mount process for `{}` exited with {status}: {}", self.point.display(), p.output()?.trim());
            }
        }
        Ok(())
    }
}
impl Drop for ExtraMount {
    fn drop(&mut self) {
        if self.process.take().is_some() {
            crate::mounts::clean_up(&self.point);
        }
    }
}
