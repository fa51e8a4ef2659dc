//! Finds the process that serves a mount, and removes mounts left behind by a failed test.

use anyhow::{Result, bail};
use nix::unistd::Pid;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

/// Returns the process that serves the mount at `point`.
pub fn mount_process(point: &Path) -> Result<Pid> {
    let point = point.as_os_str().as_encoded_bytes();
    for e in std::fs::read_dir("/proc")? {
        let Some(pid) = e?.file_name().to_str().and_then(|n| n.parse::<i32>().ok()) else { continue };
        let line = std::fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
        let args: Vec<&[u8]> = line.split(|b| *b == 0).collect();
        if args.contains(&&b"mount"[..]) && args.contains(&point) {
            return Ok(Pid::from_raw(pid));
        }
    }
    bail!("no process serves the mount")
}

/// Lazily unmounts `point` in case a failed test left it mounted. Errors are ignored.
pub fn clean_up(point: &Path) {
    let _ = Command::new("umount").arg("-l").arg(PathBuf::from(point)).stderr(Stdio::null()).status();
}
