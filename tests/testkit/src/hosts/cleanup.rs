//! Cleans up after killed tests: the hosts they left running and the stale mounts in their work directories.

use crate::procfs;
use nix::mount::{MntFlags, umount2};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use std::path::{Path, PathBuf};

/// Kills orphaned hosts and unmounts stale mounts.
pub fn remove_leftovers() {
    for supervisor in orphans() {
        eprintln!("killing a host left behind by an earlier test (pid {supervisor})");
        // The process may have just exited.
        let _ = kill(supervisor, Signal::SIGKILL);
    }
    let mounts = std::fs::read_to_string("/proc/self/mountinfo").unwrap_or_default();
    // Unmount in reverse order, because mounts can be stacked.
    for point in stale_mounts(&mounts, procfs::is_running).iter().rev() {
        eprintln!("unmounting {}, which an earlier test left behind", point.display());
        if let Err(e) = umount2(point, MntFlags::MNT_DETACH) {
            eprintln!("failed to unmount {}: {e}", point.display());
        }
    }
}

/// Returns the host supervisors that are no longer children of the test that started them.
fn orphans() -> Vec<Pid> {
    // A test in another process namespace is known there by another id.
    let namespace = |process: &dyn std::fmt::Display| std::fs::read_link(format!("/proc/{process}/ns/pid")).ok();
    let own = namespace(&"self");
    let all = procfs::all().into_iter().filter(|pid| namespace(pid) == own);
    all.filter(|pid| {
        let line = std::fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
        let words: Vec<&[u8]> = line.split(|b| *b == 0).collect();
        let [_, b"host-supervisor", parent, ..] = words[..] else { return false };
        let parent = std::str::from_utf8(parent).ok().and_then(|s| s.parse().ok()).map(Pid::from_raw);
        parent.is_none_or(|s| !procfs::children(s).contains(pid))
    })
    .collect()
}

/// Returns the mount points in default work directories (see [`crate::arguments::Arguments::new`]) whose test process
/// has exited according to `is_running`.
fn stale_mounts(mountinfo: &str, is_running: impl Fn(Pid) -> bool) -> Vec<PathBuf> {
    let points = mountinfo.lines().filter_map(|l| l.split(' ').nth(4)).map(PathBuf::from);
    points.filter(|p| owning_test(p).is_some_and(|pid| !is_running(pid))).collect()
}
/// Returns the process id of the test whose default work directory contains `path`.
fn owning_test(path: &Path) -> Option<Pid> {
    let directory = path.strip_prefix("/var/tmp").ok()?.iter().next()?.to_str()?;
    let (_, pid) = directory.strip_prefix("pstorage-e2e-")?.rsplit_once('-')?;
    pid.parse().ok().map(Pid::from_raw)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_mounts_of_exited_tests_are_stale() {
        let mounts = "30 1 0:1 / / rw - ext4 /dev/vda rw\n\
                      41 30 0:40 / /var/tmp/pstorage-e2e-two-hosts-7/host1/disk rw - fuse forgetfs rw\n\
                      42 30 0:41 / /var/tmp/pstorage-e2e-shared-8/mount rw - fuse pstorage rw\n\
                      43 30 0:42 / /var/tmp/pstorage-e2e-x rw - tmpfs none rw\n\
                      44 30 0:43 / /srv/pstorage-e2e-x-7 rw - tmpfs none rw\n";
        let found = stale_mounts(mounts, |pid| pid.as_raw() == 8);
        assert_eq!(found, [PathBuf::from("/var/tmp/pstorage-e2e-two-hosts-7/host1/disk")]);
    }
}
