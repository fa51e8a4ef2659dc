//! Mounts again once a node that failed and was fenced has rejoined.
//!
//! A new process image has none of the old client's queued writes, and files that were open stay on the dead mount.

use anyhow::{Context, Result};
use connect::cluster::ClusterSpec;
use connect::leader::Leader;
use daemon::notify;
use fuse::options::MountFlags;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::time::Duration;
use wire::coordination::SessionDenial;
use wire::coordination::query::NodeState;

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Holds the message with which the earlier mount has ended.
const VARIABLE: &str = "PSTORAGE_MOUNT_AFTER_FENCE";

/// What is needed to repeat the command.
pub(super) struct Remount {
    at: ClusterSpec,
    point: PathBuf,
    directory: PathBuf,
    is_read_only: bool,
}

/// Returns why the mount that this process replaces has ended.
pub(super) fn earlier_failure() -> Option<String> {
    std::env::var(VARIABLE).ok()
}

impl Remount {
    pub fn new(at: &ClusterSpec, point: &Path, flags: MountFlags) -> Result<Remount> {
        let (point, directory) = (std::path::absolute(point)?, std::env::current_dir().unwrap_or_else(|_| "/".into()));
        Ok(Remount { at: at.clone(), point, directory, is_read_only: flags.contains(MountFlags::RDONLY) })
    }

    fn is_dead(&self) -> bool {
        rustix::fs::statfs(&self.point).is_err_and(|e| e == rustix::io::Errno::NOTCONN)
    }

    /// Replaces this process if `failure` is an automatic fence. Returns if it is not, if the dead mount has been removed, or
    /// once `must_stop`.
    pub fn follow(&self, failure: &str, must_stop: &dyn Fn() -> bool) -> Result<()> {
        let mut has_announced = false;
        while self.is_dead() && !must_stop() {
            if let Ok(overview) = Leader::open(&self.at).and_then(|mut leader| leader.overview()) {
                let mut nodes = overview.nodes.iter();
                match nodes.find(|node| SessionDenial::Evicted(node.name.clone()).to_string() == failure) {
                    // An operator's fence may be for programs that nothing else stops.
                    Some(node) if !node.fenced_by_operator && node.state != NodeState::Offline => match node.state {
                        NodeState::Online => return self.replace_process(failure),
                        _ if std::mem::replace(&mut has_announced, true) => {}
                        _ => {
                            tracing::warn!("node `{}` was fenced; waiting for it to rejoin, to mount again", node.name)
                        }
                    },
                    _ => break,
                }
            }
            std::thread::sleep(POLL_INTERVAL);
        }
        Ok(())
    }

    fn replace_process(&self, failure: &str) -> Result<()> {
        tracing::warn!("the node has rejoined after a fence, so `{}` is mounted again", self.point.display());
        let (mut command, mut arguments) = (notify::this_program(), std::env::args_os());
        arguments.next().into_iter().for_each(|name| _ = command.arg0(name));
        command.args(arguments).env(VARIABLE, failure).current_dir(&self.directory);
        // A remount may have changed it.
        if !self.is_read_only
            && fuse::mount::current_flags(&self.point).is_ok_and(|now| now.contains(MountFlags::RDONLY))
        {
            command.args(["-o", "ro"]);
        }
        Err(command.exec()).context("cannot mount again after the fence")
    }
}
