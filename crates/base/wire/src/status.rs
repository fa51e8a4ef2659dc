//! The cluster report behind `pstorage status`. The field names are also the keys of its JSON output.

mod texts;

pub use texts::{DISK_FAILED, GatewayNews, ServerError};

use crate::integrity::ScrubStats;
use crate::jobs::JobReport;
use crate::load::{Load, ResourceUsage};
use crate::locks::{Lock, LockFamily};
use crate::server::Site;
use serde::{Deserialize, Serialize};
use types::{CsId, InodeId, MdsId, NodeId, SessionId};

/// The maximum number of locks listed in a report.
pub const MAX_REPORTED_LOCKS: usize = 256;
/// The maximum number of clients listed in a report.
pub const MAX_REPORTED_CLIENTS: usize = 4096;

/// The status of a metadata server, as seen by the server that replied.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct MdsReport {
    pub id: MdsId,
    /// The address at which other metadata servers reach it.
    pub addr: String,
    /// The server is the Raft leader.
    pub leader: bool,
    /// The server has responded recently.
    pub alive: bool,
    /// The server is a voter. Otherwise it is a learner until another voter is needed.
    pub voter: bool,
    /// The server is being removed from the cluster.
    pub leaving: bool,
    /// The resource usage that the server last reported.
    pub vitals: ResourceUsage,
}
/// The state of a chunk server.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum CsState {
    /// The server is responding.
    #[default]
    Active,
    /// The server stopped responding recently. Its chunks are not re-replicated yet.
    Inactive,
    /// The server has been unreachable for so long that its chunks are re-replicated on other servers.
    Offline,
    /// The server is responding, but its disk or data directory has failed.
    Failed,
    /// The server is being drained and will then be removed.
    Releasing,
    /// The server's disk is much slower than the others. It gets no new replicas, and writes bypass it where possible.
    Slow,
    /// An operator has announced downtime, so the cluster waits for the server to return.
    Maintenance,
}
/// The status of a chunk server.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct CsReport {
    pub id: CsId,
    /// The server's listen address.
    pub addr: String,
    /// The name of the server's host.
    pub host: String,
    pub site: Site,
    /// The server has responded recently.
    pub alive: bool,
    pub state: CsState,
    /// Bytes available for data, used or not.
    pub capacity: u64,
    /// Bytes allocated to data.
    pub allocated: u64,
    /// Bytes available for new replicas.
    pub free: u64,
    /// Bytes used by journals, page maps and superblocks.
    pub overhead: u64,
    /// The number of replicas according to the metadata.
    pub copies: u64,
    /// The number of unclean replicas on the server.
    pub unclean: u64,
    /// Bytes fetched from other servers since the server started.
    pub fetched: u64,
    /// Bytes of deleted chunks that are retained until their space is needed.
    pub trash: u64,
    /// The problem that the server reports; empty if it is healthy.
    pub trouble: String,
    /// Scrub progress and corruption counters.
    pub integrity: ScrubStats,
    /// The load on the server's disk.
    pub load: Load,
}
/// The status of a client that has a session.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ClientReport {
    pub session: SessionId,
    /// The client's host and purpose.
    pub about: String,
    /// The number of files on which the client holds a lease.
    pub leases: u64,
    /// The I/O load and latency seen by the client's applications.
    pub load: Load,
}
/// An entry of the cluster's event log.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct EventReport {
    /// The sequence number in the event log.
    pub seq: u64,
    /// Nanoseconds since the Unix epoch.
    pub time: i64,
    /// The name of the event's [`Source`](crate::events::Source).
    pub source: String,
    /// The name of the event's [`Severity`](crate::events::Severity).
    pub severity: String,
    /// The name of the event's [`Kind`](crate::events::Kind).
    pub kind: String,
    /// The server or host that the event concerns; may be empty.
    pub about: String,
    /// The human-readable message.
    pub text: String,
}
impl EventReport {
    /// Builds a report from a [stored event line](crate::events::format_line).
    pub fn new(seq: u64, time: i64, line: &str) -> EventReport {
        let event = crate::events::parse_line(line);
        let (source, severity) = (event.kind.source().name().into(), event.kind.severity().name().into());
        let (kind, about, text) = (event.kind.name().into(), event.subject.into(), event.text.into());
        EventReport { seq, time, source, severity, kind, about, text }
    }
}
/// An application's file lock, held or queued.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct LockReport {
    pub ino: InodeId,
    pub family: LockFamily,
    pub lock: Lock,
    /// The lock is queued rather than held.
    pub waits: bool,
}
/// An ended session whose in-flight writes are still being fenced.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct CleanupReport {
    pub session: SessionId,
    /// Chunk servers that have not confirmed the fence yet.
    pub servers: Vec<CsId>,
    /// The number of chunks that still need a takeover, or whose file size is still to be determined.
    pub chunks: u64,
}
/// The status of the whole cluster.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct ClusterReport {
    pub name: String,
    /// The cluster id in hexadecimal.
    pub id: String,
    /// The id of the metadata server that replied.
    pub answered_by: u32,
    /// The report comes from the leader and is up to date.
    pub current: bool,
    pub mds: Vec<MdsReport>,
    pub cs: Vec<CsReport>,
    /// The target replica count for new files.
    pub norm: u8,
    /// The minimum replica count required to acknowledge a write.
    pub min: u8,
    /// By default, writes are durable before they are acknowledged.
    pub sync: bool,
    /// The total number of chunks. In a leader's report this is the sum of `healthy`, `standby`, `degraded` and
    /// `blocked`.
    pub chunks: u64,
    /// Chunks whose reachable replicas meet the target count.
    pub healthy: u64,
    /// Chunks that need repair and are still writable.
    pub degraded: u64,
    /// Chunks that cannot be written at present.
    pub blocked: u64,
    /// Blocked chunks with no reachable replica.
    pub offline: u64,
    /// Degraded chunks that have only the minimum number of replicas.
    pub urgent: u64,
    /// Writable chunks that lack only replicas on servers that are expected back.
    pub standby: u64,
    /// Chunks with more replicas than the target count.
    pub overcommitted: u64,
    /// Set if recovery is suspended because too many hosts are offline. The value is the number of those hosts.
    pub braked: Option<u64>,
    /// Background jobs that have work left or are paused.
    pub jobs: Vec<JobReport>,
    /// The remaining work has not been recounted since the last change.
    pub counting: bool,
    /// The total rate limit for background jobs in bytes per second, or `None` if no client needs protecting.
    pub allowance: Option<u64>,
    /// Chunks in any state that have exactly one reachable replica.
    pub single: u64,
    /// Chunks that are being repaired.
    pub joining: u64,
    /// The number of files, directories and links.
    pub inodes: u64,
    /// The total size of all files in bytes.
    pub bytes: u64,
    /// The number of sessions.
    pub sessions: u64,
    /// The index of the last applied Raft log entry.
    pub applied: u64,
    /// The Raft term.
    pub term: u64,
    /// Seconds since the current leader was elected.
    pub led: u64,
    /// The most recent events, oldest first.
    pub events: Vec<EventReport>,
    /// The number of the most recently requested manual scrub, or 0 if there is none.
    pub scrub: u64,
    /// Processes that are known to be dead.
    pub dead: Vec<NodeId>,
    /// The number of file locks held.
    pub locks_held: u64,
    /// The number of queued lock requests.
    pub locks_waited: u64,
    /// The first [`MAX_REPORTED_LOCKS`] held and queued locks.
    pub locks: Vec<LockReport>,
    /// Ended sessions that are still being fenced.
    pub cleanups: Vec<CleanupReport>,
    /// The first [`MAX_REPORTED_CLIENTS`] clients, ordered by session.
    pub clients: Vec<ClientReport>,
    /// The I/O load and latency seen by applications, over all clients.
    pub load: Load,
}

impl ClusterReport {
    /// The chunk servers that run have registered with a new leader after this many seconds.
    pub const REGISTRATION_SECONDS: u64 = 5;

    /// Returns true if the leader is so new that a chunk server which it reports as unresponsive may well run.
    pub fn awaits_registrations(&self) -> bool {
        self.led < Self::REGISTRATION_SECONDS && self.cs.iter().any(|server| !server.alive)
    }
}
