//! Mounts again once a node that failed and was fenced has rejoined.
//!
//! A new process image has none of the old client's queued writes, and files that were open stay on the dead mount.

use crate::nodes::lock::STARTED_VARIABLE;
use anyhow::{Context, Result};
use connect::cluster::ClusterSpec;
use connect::leader::Leader;
use connect::link::Link;
use daemon::notify;
use fuse::options::MountFlags;
use host::clock;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::time::Duration;
use types::Nanos;
use wire::coordination::SessionDenial;
use wire::coordination::query::{NodeInfo, NodeState};

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Holds the message with which the earlier mount has ended.
const VARIABLE: &str = "PSTORAGE_MOUNT_AFTER_FENCE";

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// The options that a remount can add.
const RESTRICTIONS: [(&str, MountFlags); 4] = [
    ("ro", MountFlags::RDONLY),
    ("noexec", MountFlags::NOEXEC),
    ("nosuid", MountFlags::NOSUID),
    ("nodev", MountFlags::NODEV),
];

/// What is needed to repeat the command.
pub(super) struct Remount {
    at: ClusterSpec,
    point: PathBuf,
    directory: PathBuf,
    flags: MountFlags,
    /// In nanoseconds since 1970.
    mounted_at: i64,
}

/// Returns why the mount that this process replaces has ended.
pub(super) fn earlier_failure() -> Option<String> {
    std::env::var(VARIABLE).ok()
}

/// Returns a process of a command that `lock run` has started before `time`, and has not been able to kill.
fn surviving_holder(time: Nanos) -> Option<u32> {
    let prefix = format!("{STARTED_VARIABLE}=");
    std::fs::read_dir("/proc").ok()?.flatten().find_map(|process| {
        let environment = std::fs::read(process.path().join("environ")).ok()?;
        let value =
            environment.split(|byte| *byte == 0).find_map(|variable| variable.strip_prefix(prefix.as_bytes()))?;
        let started = Nanos(str::from_utf8(value).ok()?.parse().ok()?);
        process.file_name().to_str()?.parse().ok().filter(|pid| started < time && *pid != std::process::id())
    })
}

impl Remount {
    /// Whether an operator has fenced the node and admitted it again, perhaps while it was out of reach.
    fn was_unfenced(&self, node: &str) -> Result<bool> {
        let events = Link::open_for_queries(&self.at, CONNECT_TIMEOUT)?.events(0)?;
        let text = format!("node {node} was unfenced");
        Ok(events.iter().any(|event| event.time >= self.mounted_at && event.text.starts_with(&text)))
    }

    pub fn new(at: &ClusterSpec, point: &Path, flags: MountFlags) -> Result<Remount> {
        let (point, directory) = (std::path::absolute(point)?, std::env::current_dir().unwrap_or_else(|_| "/".into()));
        let mounted_at = clock::wall_base().saturating_add_unsigned(clock::now().0);
        Ok(Remount { at: at.clone(), point, directory, flags, mounted_at })
    }

    pub fn is_dead(&self) -> bool {
        rustix::fs::statfs(&self.point).is_err_and(|e| e == rustix::io::Errno::NOTCONN)
    }

    /// Replaces this process if `failure` is an automatic fence. Returns if it is not, if the dead mount has been removed, or
    /// once `must_stop`.
    pub fn follow(&self, failure: &str, must_stop: &dyn Fn() -> bool) -> Result<()> {
        let (noticed, mut shown) = (clock::now(), String::new());
        while self.is_dead() && !must_stop() {
            if let Ok(overview) = Leader::open(&self.at).and_then(|mut leader| leader.overview()) {
                let is_own = |node: &&NodeInfo| SessionDenial::Evicted(node.name.clone()).to_string() == failure;
                // An operator's fence may be for programs that nothing else stops.
                let Some(node) = overview.nodes.iter().find(is_own).filter(|node| !node.fenced_by_operator) else {
                    break;
                };
                let awaited = match (self.was_unfenced(&node.name), node.state, surviving_holder(noticed)) {
                    (Ok(true), ..) => break,
                    (Ok(false), NodeState::Online, None) => return self.replace_process(failure),
                    (.., Some(pid)) => format!("process {pid}, which has lost the lock of `lock run`, has exited"),
                    _ => "it has rejoined".into(),
                };
                if std::mem::replace(&mut shown, awaited) != shown {
                    tracing::warn!("node `{}` was fenced; mounting again once {shown}", node.name);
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
        let added = fuse::mount::current_flags(&self.point).map_or(MountFlags::empty(), |now| now - self.flags);
        command.args(RESTRICTIONS.iter().filter(|(_, flag)| added.contains(*flag)).flat_map(|(name, _)| ["-o", name]));
        Err(command.exec()).context("cannot mount again after the fence")
    }
}
