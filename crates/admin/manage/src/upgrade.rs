//! The versions in a cluster, and its feature level.

use crate::{Cluster, Result};
use session::bail_as;
use session::leader::{self, Leader};
use std::time::{Duration, Instant};
use types::NodeId;
use wire::admin::{Request, Support};
use wire::hello::Release;

pub use wire::admin::{MetadataStatus, ProcessVersion};
pub use wire::hello::FEATURE_LEVEL;

/// How long a server may take to become known to the leader, for example after its restart.
const SETTLE_TIME: Duration = Duration::from_secs(3);
/// How long the new level may take to be committed.
const COMMIT_TIMEOUT: Duration = Duration::from_secs(30);

/// See [`Cluster::upgrade`].
pub struct Upgrade<'a>(pub(crate) &'a Cluster);

impl Upgrade<'_> {
    /// Returns the feature level, and the version of every server and client.
    pub fn status(&self) -> Result<MetadataStatus> {
        Ok(Leader::open(&self.0.at)?.status(&Request::Status)?)
    }

    /// Raises the feature level to that of this release, once the observer has confirmed it. Older releases can then no
    /// longer run a metadata server. Returns the level before the step, and the status after it.
    pub fn finalize(&self) -> Result<(u8, MetadataStatus)> {
        let (name, mut leader) = (self.0.name()?, Leader::open(&self.0.at)?);
        leader::require_server_key(name)?;
        let (mut started, mut request) = (Instant::now(), Request::Status);
        let mut status = leader.status(&request)?;
        let before = status.level;
        while status.level < FEATURE_LEVEL {
            let blockers = blockers(&status);
            if !blockers.is_empty() && started.elapsed() > SETTLE_TIME {
                bail_as!(Unsupported, "cannot raise the feature level to {FEATURE_LEVEL}: {}", blockers.join("; "));
            } else if started.elapsed() > COMMIT_TIMEOUT {
                bail_as!(
                    TimedOut,
                    "timed out waiting for the new feature level; check `pstorage -c {name} status` and try again"
                );
            } else if blockers.is_empty() && request == Request::Status {
                let question = format!(
                    "Raise cluster `{name}` to feature level {FEATURE_LEVEL}? It cannot be rolled back afterwards."
                );
                self.0.observer.confirm(&question)?;
                (started, request) = (Instant::now(), Request::Finalize { level: FEATURE_LEVEL });
            } else {
                std::thread::sleep(leader::POLL_INTERVAL);
            }
            status = leader.status(&request)?;
        }
        Ok((before, status))
    }
}

/// Returns the newest version among these processes and this one.
pub fn newest(processes: &[ProcessVersion]) -> Support {
    let own = Support { release: Release::CURRENT, level: FEATURE_LEVEL };
    let all = processes.iter().filter_map(|process| process.support).chain([own]);
    all.max_by_key(|support| (support.release, support.level)).unwrap_or(own)
}

/// Returns the kind of a process, and for a server its id.
pub fn role(node: NodeId) -> (&'static str, Option<u32>) {
    match node {
        NodeId::Mds(id) => ("metadata server", Some(id.0)),
        NodeId::Cs(id) => ("chunk server", Some(id.0)),
        NodeId::Client(_) => ("client", None),
    }
}

pub fn label(process: &ProcessVersion) -> String {
    match role(process.node) {
        (role, Some(id)) => format!("{role} {id}"),
        (role, None) => role.into(),
    }
}

/// Describes each server that keeps the cluster from this release's level, with the remedy.
pub fn blockers(status: &MetadataStatus) -> Vec<String> {
    let describe = |p: &ProcessVersion| match p.support {
        Some(s) => format!("{} ({}) runs release {}: upgrade and restart it", label(p), p.location, s.release),
        None => format!("{} ({}) is not responding: start it, or remove it", label(p), p.location),
    };
    status.blockers(FEATURE_LEVEL).filter(|_| status.level < FEATURE_LEVEL).map(describe).collect()
}
