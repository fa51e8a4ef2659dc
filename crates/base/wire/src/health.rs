//! Health information that [`ClusterReport`](crate::status::ClusterReport) has no fields for. These messages are sent only to
//! peers that advertise [`Features::HEALTH`].

use crate::admin_records::{AdminRecords, RECORD_MESSAGES};
use crate::failover::{FAILOVER_MESSAGES, FailoverReport, Probe};
use crate::hello::Features;
use crate::jobs::{Job, JobSummary};
use crate::risks::{Hardware, Risks};
use crate::sites::{Location, SITE_MESSAGES, SitesReport};
use crate::space::{SPACE_MESSAGES, SpaceReport};
use serde::{Deserialize, Serialize};
use types::{CsId, Incarnation};

/// The directory below the root in which the hosts describe their disks, with one file per chunk server.
pub const DISKS_DIRECTORY: &str = ".disks";
/// The directory below the root with the requests that hosts replace or release a disk.
pub const DISK_REQUESTS_DIRECTORY: &str = ".disk-requests";
/// The leader logs an event when a file in [`DISKS_DIRECTORY`] gets this extended attribute. Its value is the id of the chunk
/// server, a space and a description.
pub const DISK_FAILING_XATTR: &str = "trusted.pstorage.failing";

/// A health query, reply or report.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum HealthMsg {
    /// Client → MDS; needs no session.
    Query,
    /// MDS → client. Empty unless the sender is the leader.
    Reply(Box<Health>),
    /// CS → MDS, before each registration and heartbeat.
    Disk(DiskReport),
    /// CS or MDS → MDS, periodically.
    Hardware(Box<Hardware>),
    /// Client → MDS; needs no session.
    QueryRisks,
    /// MDS → client. `None` unless the sender is the leader.
    Risks(Option<Box<Risks>>),
    /// Client → MDS; needs no session.
    QueryJobs,
    /// MDS → client. `None` unless the sender is the leader.
    Jobs(Option<Vec<JobSummary>>),
    /// MDS → leader, while the metadata has another location for the sender.
    Location(Option<Location>),
    /// Client → MDS; needs no session.
    QuerySites,
    /// MDS → client. `None` unless the sender is the leader.
    Sites(Option<Box<SitesReport>>),
    /// Client → MDS; needs no session.
    QuerySpace,
    /// MDS → client. `None` unless the sender is the leader.
    Space(Option<Box<SpaceReport>>),
    /// CS or MDS → each MDS, periodically.
    Probe(Box<Probe>),
    /// MDS → CS or MDS.
    ProbeReply,
    /// Client → any MDS; needs no session.
    QueryFailover,
    /// MDS → client.
    Failover(Box<FailoverReport>),
    /// Client → MDS; needs no session.
    QueryRecords,
    /// MDS → client. `None` unless the sender is the leader.
    Records(Option<Box<AdminRecords>>),
}

impl HealthMsg {
    pub(crate) fn required_features(&self) -> Features {
        match self {
            HealthMsg::Query | HealthMsg::Reply(_) | HealthMsg::Disk(_) => Features::HEALTH,
            HealthMsg::Hardware(_) | HealthMsg::QueryRisks | HealthMsg::Risks(_) => Features::RISKS,
            HealthMsg::QueryJobs | HealthMsg::Jobs(_) => Features::JOB_LIST,
            HealthMsg::Location(_) | HealthMsg::QuerySites | HealthMsg::Sites(_) => SITE_MESSAGES,
            HealthMsg::QuerySpace | HealthMsg::Space(_) => SPACE_MESSAGES,
            HealthMsg::Probe(_) | HealthMsg::ProbeReply => FAILOVER_MESSAGES,
            HealthMsg::QueryFailover | HealthMsg::Failover(_) => FAILOVER_MESSAGES,
            HealthMsg::QueryRecords | HealthMsg::Records(_) => RECORD_MESSAGES,
        }
    }
}

/// Identifies a file system or storage pool on a running host. Chunk servers with the same id compete for its free space.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct DiskId(pub u64);

/// How a chunk server's capacity depends on its disk.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct DiskReport {
    /// The incarnation of the sender.
    pub incarnation: Incarnation,
    /// The disk that holds its data.
    pub disk: DiskId,
    /// Bytes that are free on that disk for all chunk servers together.
    pub disk_free: u64,
    /// Bytes of capacity in the files that the server has created already.
    pub owned: u64,
    /// Bytes of capacity that it could add if it were alone on the disk.
    pub growable: u64,
    /// The server has rejected a write for lack of space and has not gained space since.
    pub out_of_space: bool,
}

/// The leader's view of free space and of tasks that keep failing.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Health {
    /// Bytes still available to files, as shown by `df`.
    pub allocatable_free: u64,
    /// Total bytes available to files, used or not.
    pub allocatable_total: u64,
    /// Set if new chunks cannot be placed.
    pub shortage: Option<Shortage>,
    /// Running chunk servers that refuse writes for lack of space.
    pub out_of_space: Vec<CsId>,
    /// One entry for each kind of task that keeps failing.
    pub failing: Vec<Failing>,
}

/// Too few chunk servers can take a new chunk.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Shortage {
    /// The shortage affects the layout of the root directory, not only files with their own layout.
    pub default_layout: bool,
    /// The tier that the layout requires.
    pub tier: u8,
    /// The number of servers that a new chunk needs.
    pub needed: u8,
    /// The number of servers that can take a new chunk.
    pub found: u8,
}

/// Work that the leader retries until it succeeds.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Task {
    /// Reconciling the replicas of a chunk after a failure. The file is unavailable meanwhile.
    Takeover,
    /// A background job.
    Job(Job),
}
impl Task {
    /// The name in events and metrics.
    pub fn name(self) -> &'static str {
        match self {
            Task::Takeover => "takeover",
            Task::Job(job) => job.name(),
        }
    }
}

/// A task that keeps failing.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Failing {
    pub task: Task,
    /// Describes the oldest failing instance and its cause.
    pub detail: String,
}
