//! Lets a pod and its claim be deleted while the cluster is full, which may be the only way to get space.
//!
//! A write waits for space, and neither its process nor the unmount can end before it has. The device is then removed by force, which
//! loses what the pod has not synced, as a power cut would. A pod that keeps running is never affected, and neither is one
//! that waits for an unavailable cluster.

use super::{Node, devices, mounts};
use crate::error::{Error, Result};
use crate::operations::repeat_every;
use blockdev::{Mapping, State};
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::mpsc::{RecvTimeoutError, channel};
use std::time::Duration;

/// The cluster needs this long to turn deleted volumes and snapshots into free space.
const PATIENCE: Duration = Duration::from_secs(10);
/// `PF_EXITING`, among a thread's flags.
const EXITING: u64 = 4;

impl Node {
    fn is_full(&self, mapping: &Mapping) -> bool {
        let space = self.impatient_cluster().volumes().space(&mapping.volume);
        space.is_ok_and(|space| space.is_some_and(|space| space.total > 0 && space.free == 0))
    }

    fn give_up_writes(&self, mapping: &Mapping, why: &str) -> Result<()> {
        tracing::warn!(
            "giving up the unsynced writes of volume {}, because the cluster is full and {why}",
            mapping.volume
        );
        Ok(devices::remove(mapping, true)?)
    }

    /// Runs `work`, which removes a device. If it waits for space, the device's writes fail.
    pub(super) fn without_waiting_for_space(&self, mapping: &Mapping, work: impl FnOnce() -> Result<()>) -> Result<()> {
        let (is_running, end) = channel::<()>();
        std::thread::scope(|scope| {
            let watch = move || {
                while end.recv_timeout(PATIENCE) == Err(RecvTimeoutError::Timeout) {
                    if self.is_full(mapping) && end.recv_timeout(Duration::ZERO) == Err(RecvTimeoutError::Timeout) {
                        return self.give_up_writes(mapping, "the volume is being unstaged").is_ok();
                    }
                }
                false
            };
            let watcher = std::thread::Builder::new().name("space".into()).spawn_scoped(scope, watch);
            let result = work();
            drop(is_running);
            match watcher.is_ok_and(|watcher| watcher.join().unwrap_or(false)) {
                // The next call finds the device gone.
                true => result.map_err(|e| Error { code: tonic::Code::Aborted, ..e }),
                false => result,
            }
        })
    }

    /// The kubelet does not unstage a volume before its pod's processes have exited.
    pub fn release_killed_processes(&self) -> ! {
        let mut earlier = BTreeMap::<String, BTreeSet<PathBuf>>::new();
        repeat_every(PATIENCE, "space", || {
            let (before, mut failures) = (std::mem::take(&mut earlier), Vec::new());
            for mapping in self.own_mappings().unwrap_or_default().into_iter().filter(|m| m.state == State::Running) {
                let Some(device) = mapping.device.as_deref().filter(|device| is_writing(device)) else { continue };
                let stuck = if self.is_full(&mapping) { killed_users(device) } else { BTreeSet::new() };
                if before.get(&mapping.volume).is_some_and(|before| !before.is_disjoint(&stuck)) {
                    let result = self.give_up_writes(&mapping, "a process that has been killed waits for them");
                    failures.extend(result.err().map(|e| e.message));
                }
                earlier.insert(mapping.volume, stuck);
            }
            failures
        })
    }
}

fn is_writing(device: &Path) -> bool {
    let counts = device
        .file_name()
        .and_then(|name| fs::read_to_string(Path::new("/sys/block").join(name).join("inflight")).ok());
    counts.is_some_and(|counts| counts.split_whitespace().nth(1).is_some_and(|writes| writes != "0"))
}

fn children(directory: PathBuf) -> impl Iterator<Item = PathBuf> {
    fs::read_dir(directory).into_iter().flatten().flatten().map(|entry| entry.path())
}

/// Whether the `stat` file of a thread shows that it should exit, but sleeps uninterruptibly.
fn cannot_exit(stat: &str) -> bool {
    // The name before the state can contain anything.
    let fields = Vec::from_iter(stat.rsplit(')').next().unwrap_or_default().split_whitespace());
    let has =
        |index: usize, mask: u64| fields.get(index).and_then(|n| n.parse::<u64>().ok()).is_some_and(|n| n & mask != 0);
    fields.first() == Some(&"D") && (has(6, EXITING) || has(28, 1 << (libc::SIGKILL - 1)))
}

/// Returns the threads that cannot exit, and that have the device or one of its files open, or are in a pod that has it.
fn killed_users(device: &Path) -> BTreeSet<PathBuf> {
    let (Ok(node), Ok(all)) = (device.metadata(), mounts::of_device(device)) else { return BTreeSet::new() };
    // The kubelet has the pod's UID in its paths and in the name of its cgroup.
    let components = all.iter().flat_map(|mount| mount.point.iter()).filter_map(|name| name.to_str());
    let pods = Vec::from_iter(components.filter(|name| name.len() == 36).map(|uid| format!("pod{uid}")));
    let has_open = |thread: &Path| {
        children(thread.join("fd")).any(|fd| {
            // Asking another file system could hang.
            let flags = rustix::fs::AtFlags::STATX_DONT_SYNC;
            rustix::fs::statx(rustix::fs::CWD, &fd, flags, rustix::fs::StatxFlags::TYPE).is_ok_and(|file| {
                let is_device =
                    rustix::fs::FileType::from_raw_mode(file.stx_mode.into()) == rustix::fs::FileType::BlockDevice;
                let (major, minor) = if is_device {
                    (file.stx_rdev_major, file.stx_rdev_minor)
                } else {
                    (file.stx_dev_major, file.stx_dev_minor)
                };
                rustix::fs::makedev(major, minor) == node.rdev()
            })
        })
    };
    let read = |thread: &Path, name| fs::read_to_string(thread.join(name)).unwrap_or_default();
    let is_in_pod = |thread: &Path| pods.iter().any(|pod| read(thread, "cgroup").replace('_', "-").contains(pod));
    let threads = children("/proc".into()).flat_map(|process| children(process.join("task")));
    threads.filter(|thread| cannot_exit(&read(thread, "stat")) && (has_open(thread) || is_in_pod(thread))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_sleeping_thread_that_is_killed_or_exiting_counts() {
        let stat =
            |state, flags, pending| format!("7 (a) D b) {state} 1 7 7 0 -1 {flags}{} {pending} 0 0", " 0".repeat(21));
        let stuck =
            [stat("D", 0, 256), stat("D", 4, 0), stat("D", 0, 16384), stat("R", 4, 256)].map(|s| cannot_exit(&s));
        assert_eq!(stuck, [true, true, false, false]);
    }
}
