//! Starts and stops all mounts of this host together. They must stop before the host's servers and start after them.

use anyhow::{Context, Result, bail};
use session::observer::Observer;
use std::path::PathBuf;
use std::process::Command;
use std::time::{Duration, Instant};

/// The file system type of pstorage mounts, in the mount table and in fstab.
pub const FS_TYPE: &str = "fuse.pstorage";
/// Time allowed for applications to close their files and for buffered writes to reach the servers.
const UNMOUNT_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Returns the mount points of all clusters.
pub fn mounted() -> Result<Vec<PathBuf>> {
    let table = host::mountinfo::table().context("failed to read the mount table")?;
    Ok(table.into_iter().filter(|mount| mount.kind == FS_TYPE).map(|mount| mount.point).collect())
}

/// Mounts all clusters listed in fstab, except those with `noauto`.
pub fn start() -> Result<()> {
    let status = Command::new("mount").args(["-a", "-t", FS_TYPE]).status().context("failed to run `mount`")?;
    if !status.success() {
        bail!("some pstorage entries in /etc/fstab failed to mount; see the errors from mount(8) above");
    }
    Ok(())
}

/// Unmounts all clusters and waits until buffered writes have reached the servers, which is when no mount process is
/// left.
pub fn stop(is_any_server_running: impl Fn() -> bool, observer: &dyn Observer) -> Result<()> {
    let started = Instant::now();
    let mut notified = false;
    loop {
        let all = mounted()?;
        if all.is_empty() && !is_any_server_running() {
            return Ok(());
        }
        let late = started.elapsed() > UNMOUNT_TIMEOUT;
        for point in all.iter().rev() {
            let output = Command::new("umount").arg(point).output().context("failed to run `umount`")?;
            if output.status.success() {
                continue;
            }
            if !notified {
                let (point, most) = (point.display(), UNMOUNT_TIMEOUT.as_secs());
                observer.note(&format!("`{point}` is busy; waiting up to {most} s for it to be released"));
                notified = true;
            }
            if late {
                let why = String::from_utf8_lossy(&output.stderr).trim().to_owned();
                bail!("{why}; run `fuser -vm {}` to see which processes are using it", point.display());
            }
        }
        if late {
            bail!(
                "timed out waiting for buffered writes to reach the servers; the mount process keeps \
                 retrying, see `pstorage status`"
            );
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}
