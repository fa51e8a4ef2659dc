//! What the failure of one more disk, host or network would do to the cluster.

use crate::paths::Ip;
use serde::{Deserialize, Serialize};
use types::{CsId, Layout, MdsId, NodeId};

/// The host and the disks that a server depends on.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Hardware {
    pub host: String,
    /// The content of the host's file `host_id`, or empty.
    pub host_id: String,
    /// The disks of its data and of its journal. The names are unique on the host.
    pub disks: Vec<String>,
}

/// The leader's findings.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Risks {
    /// The disks and hosts whose failure would have an effect.
    pub points: Vec<FailurePoint>,
    /// The age of the counts of existing chunks in seconds, or `None` if this leader has not finished counting.
    pub counted: Option<u64>,
    /// The addresses of running servers that the leader cannot reach.
    pub unreachable: Vec<(NodeId, Ip)>,
}

/// A disk or host, and what its failure would do.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct FailurePoint {
    /// Its name, or its address if the name is unknown.
    pub host: String,
    /// `None` for the whole host.
    pub disk: Option<String>,
    pub cs: Vec<CsId>,
    pub mds: Vec<MdsId>,
    /// The cluster has no other host, or no other disk.
    pub is_only_one: bool,
    /// The chunks that have no replica elsewhere.
    pub lost_chunks: u64,
    /// The other chunks that would keep fewer reachable replicas than a write needs.
    pub blocked_chunks: u64,
    /// The worst effect on the chunks that are created from now on.
    pub new_chunks: Option<NewChunks>,
    pub metadata: Option<Effect>,
}

/// In ascending order of severity.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Effect {
    BlocksWrites,
    LosesData,
}

/// The effect of a failure on the new chunks of a layout that is in use.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct NewChunks {
    pub effect: Effect,
    pub layout: Layout,
    pub cause: Cause,
}

/// Why new chunks depend on one disk or host.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Cause {
    /// The layout has one replica.
    OneReplica,
    /// A write needs all replicas of the layout.
    NoSpareReplica,
    /// The layout's failure domain is the disk, so replicas may share a host.
    DiskDomain,
    /// The servers that would help are down, full, slow or leaving.
    UnavailableServers,
    /// Several chunk servers have their data or their journals on the disk.
    SharedDisk,
    /// Too few hosts have chunk servers that the layout may use.
    TooFewHosts,
}
