//! The paths between the servers that a change of leader would need, and the site that should have the leader. See
//! `docs/internals/protocols/failover-paths.md`.

use crate::hello::Features;
use crate::sites::Location;
use serde::{Deserialize, Serialize};
use types::{CsId, MdsId, NodeId};

/// The feature level from which the metadata can name a preferred site.
pub const PREFERRED_SITE_LEVEL: u16 = 18;
/// The probes, the report and the request for a preferred site. Only the request needs a cluster at that level.
pub const FAILOVER_MESSAGES: Features = Features((PREFERRED_SITE_LEVEL as u64) << 32);
/// A report lists at most this many broken paths.
pub const REPORTED_PATHS_MAX: usize = 1024;

/// Tests the path to a metadata server, and tells that server the results of the sender's earlier probes.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Probe {
    /// The metadata servers that answer the sender.
    pub reached: Vec<MdsId>,
    /// The metadata servers that have stopped answering it.
    pub unreachable: Vec<MdsId>,
    /// The servers whose probes arrive at the sender, and list the recipient as unreachable.
    pub cut_off: Vec<NodeId>,
    /// Makes a probe fail on a path that loses only large packets.
    pub padding: Vec<u8>,
}

/// The path between a server and a metadata server, in both directions.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct Path {
    /// Of two metadata servers, this is the one with the lower id.
    pub server: NodeId,
    pub mds: MdsId,
}

impl Path {
    pub fn new(server: NodeId, mds: MdsId) -> Path {
        match server {
            NodeId::Mds(other) if other > mds => Path { server: NodeId::Mds(mds), mds: other },
            _ => Path { server, mds },
        }
    }

    pub fn ends(self) -> [NodeId; 2] {
        [self.server, NodeId::Mds(self.mds)]
    }
}

/// All paths between two sites, or between a site and the witnesses.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct Link {
    /// In ascending order, so a witness is the second.
    pub ends: [Location; 2],
}

impl Link {
    /// Returns `None` for a path within one site.
    pub fn between(first: &Location, second: &Location) -> Option<Link> {
        (first != second).then(|| Link { ends: [first.min(second).clone(), first.max(second).clone()] })
    }

    /// Identifies the link in events, metrics and notifications.
    pub fn name(&self) -> String {
        self.ends.each_ref().map(Location::room).join("/")
    }
}

impl std::fmt::Display for Link {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let [first, second] = &self.ends;
        match second {
            Location::Site(second) => write!(f, "the link between sites {} and {second}", first.room()),
            Location::Witness => write!(f, "the link between site {} and the witness", first.room()),
        }
    }
}

/// How broken paths would keep the cluster from continuing after the loss of its leader.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Obstacle {
    /// No majority of the voters could reach each other.
    VotersCutOff,
    /// A chunk server cannot reach a voter that may become the leader.
    ChunkServersCutOff,
}

/// A site, host or disk whose loss would stop the metadata service only because of broken paths.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct PathRisk {
    pub cs: Vec<CsId>,
    pub mds: Vec<MdsId>,
    pub obstacle: Obstacle,
}

/// Whether the preferred site has the leader, or else why not.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum PreferenceState {
    Leading,
    /// The leadership moves there within seconds.
    Moving,
    /// The cluster does not treat its rooms as sites.
    SitesOff,
    /// The site has been declared down, and has not caught up.
    Behind,
    /// The site has no voting metadata server.
    NoVoter,
    /// Each of its voters is down, has only just returned, lags, or has a broken path.
    VotersUnavailable,
    /// The leader has got the leadership recently because a node could not reach the previous one.
    HeldForNode,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Preference {
    pub site: String,
    pub state: PreferenceState,
}

/// What one metadata server knows about the paths. Only the leader fills in the last three fields.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct FailoverReport {
    /// The sender, or the leader that it is in contact with.
    pub leader: Option<MdsId>,
    /// Empty unless the cluster has sites.
    pub locations: Vec<(MdsId, Location)>,
    /// The links on which no path works, although servers run at both ends.
    pub links_down: Vec<Link>,
    /// The other broken paths between running servers, up to [`REPORTED_PATHS_MAX`].
    pub broken: Vec<Path>,
    /// The running servers that cannot reach the sender.
    pub cut_off: Vec<NodeId>,
    /// Each path from a running server to a running voter is known to work, or to be broken.
    pub is_complete: bool,
    pub risks: Vec<PathRisk>,
    pub preference: Option<Preference>,
    /// The servers whose path to the sender has stalled repeatedly, up to [`REPORTED_PATHS_MAX`].
    pub unstable: Vec<NodeId>,
}

impl FailoverReport {
    pub fn location_of(&self, mds: MdsId) -> Option<&Location> {
        self.locations.iter().find(|(id, _)| *id == mds).map(|(_, location)| location)
    }

    pub fn has_broken_paths(&self) -> bool {
        !self.links_down.is_empty() || !self.broken.is_empty()
    }

    /// Returns what the paths would do after the loss of exactly these servers.
    pub fn obstacle_without(&self, cs: &[CsId], mds: &[MdsId]) -> Option<Obstacle> {
        self.risks.iter().find(|risk| risk.cs == cs && risk.mds == mds).map(|risk| risk.obstacle)
    }
}
