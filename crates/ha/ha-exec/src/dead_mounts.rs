//! Notices when a mount of the cluster dies on a node that is enrolled.
//!
//! A probe keeps a mount busy for a moment, which can make `umount` fail. Live mounts are therefore probed only after the
//! mounts have changed, or a process has closed the FUSE device.

use crate::Site;
use crate::agents::mounts;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::mpsc::{Receiver, channel};
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_millis(500);

pub(crate) struct DeadMounts {
    results: Receiver<Option<PathBuf>>,
    latest: Option<PathBuf>,
}

impl DeadMounts {
    /// Probes in a thread, because that can block. Simulated nodes see each other's mounts, and probe none.
    pub fn watch(site: &Site) -> std::io::Result<DeadMounts> {
        let (cluster, (sender, results)) = (site.cluster.clone(), channel());
        let watch = move || {
            let (mut known, mut descriptors, mut dead) = (Vec::new(), Vec::<PathBuf>::new(), None);
            while sender.send(dead.clone()).is_ok() {
                std::thread::sleep(POLL_INTERVAL);
                let current = mounts::of_cluster(&cluster);
                if current != known || dead.is_some() || !descriptors.iter().all(|path| is_fuse_device(path)) {
                    (known, descriptors) = (current, fuse_descriptors());
                    dead = mounts::find_dead(&cluster);
                }
            }
        };
        if !site.is_simulated {
            std::thread::Builder::new().name("dead-mounts".into()).spawn(watch)?;
        }
        Ok(DeadMounts { results, latest: None })
    }

    /// Returns the mount point of one of them.
    pub fn latest(&mut self) -> Option<&Path> {
        if let Some(result) = self.results.try_iter().last().filter(|result| *result != self.latest) {
            if let Some(point) = &result {
                tracing::warn!("the mount on `{}` is dead; mount it again or unmount it", point.display());
            }
            self.latest = result;
        }
        self.latest.as_deref()
    }
}

fn is_fuse_device(descriptor: &Path) -> bool {
    fs::read_link(descriptor).is_ok_and(|target| target == Path::new("/dev/fuse"))
}

/// Returns the entries of `/proc/PID/fd` that are open on the FUSE device.
fn fuse_descriptors() -> Vec<PathBuf> {
    let list = |dir: PathBuf| fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path());
    list("/proc".into()).flat_map(|process| list(process.join("fd"))).filter(|path| is_fuse_device(path)).collect()
}
