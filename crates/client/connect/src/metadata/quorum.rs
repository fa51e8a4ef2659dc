//! Explains why a cluster has no leader: which metadata servers are down, and what to do.

use serde::Serialize;
use std::fmt;
use std::net::SocketAddr;
use types::MdsId;
use wire::status::ClusterReport;

/// A metadata server, as seen from this host.
#[derive(Debug, Serialize)]
pub struct Member {
    /// `None` if no server responds.
    pub id: Option<MdsId>,
    pub addr: String,
    pub alive: bool,
    pub voter: Option<bool>,
}

impl fmt::Display for Member {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.id {
            Some(id) => write!(f, "{id} ({})", self.addr),
            None => f.write_str(&self.addr),
        }
    }
}

/// The cluster cannot serve requests because it has no working leader.
#[derive(Debug, thiserror::Error)]
#[error("cluster `{cluster}` has no leader ({}); {}", self.cause(), self.remedies().join("; "))]
pub struct NoQuorum {
    cluster: String,
    pub members: Vec<Member>,
}

impl NoQuorum {
    /// Builds the error from the report in a [snapshot](crate::monitor::Snapshot).
    pub fn from_report(cluster: &str, report: &ClusterReport) -> NoQuorum {
        let members = report.mds.iter();
        let members =
            members.map(|m| Member { id: Some(m.id), addr: m.addr.clone(), alive: m.alive, voter: Some(m.voter) });
        NoQuorum { cluster: cluster.into(), members: members.collect() }
    }

    /// Builds the error for a cluster in which none of these peer addresses responds.
    pub fn all_down(cluster: &str, addresses: &[SocketAddr]) -> NoQuorum {
        let member = |a: &SocketAddr| Member { id: None, addr: a.to_string(), alive: false, voter: None };
        NoQuorum { cluster: cluster.into(), members: addresses.iter().map(member).collect() }
    }

    /// Returns the number of responding voters and the number that a quorum needs.
    fn votes(&self) -> (usize, usize) {
        let voters = || self.members.iter().filter(|m| m.voter == Some(true));
        (voters().filter(|m| m.alive).count(), voters().count() / 2 + 1)
    }

    pub fn cause(&self) -> String {
        let (up, needed) = self.votes();
        if !self.members.iter().any(|m| m.alive) {
            "no metadata server is responding".into()
        } else if up < needed {
            format!("no quorum: {needed} voting metadata servers are required, but only {up} can be reached")
        } else {
            "a majority of the metadata servers is reachable from this host, but no leader accepts requests".into()
        }
    }

    /// The next steps, with codes like the other warnings of `status`.
    pub fn remedies(&self) -> Vec<String> {
        let (up, needed) = self.votes();
        // Only voters restore a quorum.
        let down = self.members.iter().filter(|m| !m.alive && m.voter != Some(false));
        let down: Vec<String> = down.map(Member::to_string).collect();
        let mut steps = vec![];
        if up >= needed {
            steps.push(
                "[no-leader] try again in a few seconds; if it persists, check the network between the metadata servers, their disks \
                 and their logs"
                    .into(),
            );
        }
        if !down.is_empty() {
            steps.push(format!(
                "[{}] metadata servers {} are not responding: run `service pstorage-mdsd start` on their \
                 hosts, or check the network to them",
                if up < needed { "no-quorum" } else { "mds-unreachable" },
                down.join(", ")
            ));
        } else if self.members.is_empty() {
            steps.push("[no-quorum] run `service pstorage-mdsd start` on the hosts of the metadata servers".into());
        }
        if up < needed && self.members.len() == 2 {
            steps.push(
                "[no-witness] two hosts cannot tell a failed peer from a broken network, so the locks and groups on the \
                 remaining one have stopped; once both run, add a witness with `pstorage make-mds` on a third machine"
                    .into(),
            );
        }
        if up > 0 && up < needed {
            steps.push(
                "[lost-quorum] only if those servers are lost for good: stop a surviving server and run `pstorage metadata \
                 recover -r DIR` on it"
                    .into(),
            );
        }
        steps
    }
}
