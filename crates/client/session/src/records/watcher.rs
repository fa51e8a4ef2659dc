//! Notices changes of records with one query, which needs no session.

use crate::cluster::ClusterSpec;
use crate::leader::Leader;
use anyhow::Result;
use wire::coordination::query::{Answer, Query};

/// Returns a number that changes with the records at `path`, which is `DIRECTORY` or `DIRECTORY/FILE`. Returns `None` if the
/// path does not exist, or if the leader's release has no version for it.
pub fn version(leader: &mut Leader, path: &str) -> Result<Option<u64>> {
    let query = Query::DirectoryVersion { name: path.into() };
    let answer = leader.call(|_| true, |leader| leader.query_nodes(query.clone()))?;
    Ok(if let Answer::Version(version) = answer { version } else { None })
}

/// Connects to the leader at its first query, and again after a failure.
pub struct Watcher {
    at: ClusterSpec,
    leader: Option<Leader>,
}

impl Watcher {
    pub fn new(at: &ClusterSpec) -> Watcher {
        Watcher { at: at.clone(), leader: None }
    }

    /// See [`version`].
    pub fn version(&mut self, path: &str) -> Result<Option<u64>> {
        let mut leader = self.leader.take().map_or_else(|| Leader::open(&self.at), Ok)?;
        let version = version(&mut leader, path)?;
        self.leader = Some(leader);
        Ok(version)
    }
}
