//! The health and the load of single volumes. See `docs/internals/decisions/0134-volume-health-and-load.md`.

use super::VolumeMsg;
use crate::Msg;
use crate::hello::Features;
use crate::status::EventReport;
use serde::{Deserialize, Serialize};
use types::{CsId, InodeId, Nanos};

/// [`StatusRequest`] and [`StatusReply`]. A gateway with this feature reports the load of its volumes.
pub const VOLUME_STATUS: Features = Features(16 << 32);
/// The feature level from which the metadata servers keep the audit log.
pub const AUDIT_LEVEL: u16 = 18;
/// [`StatusRequest::Audit`] and its reply.
pub const AUDIT_LOG: Features = Features((AUDIT_LEVEL as u64) << 32);
/// A gateway measures for this long, and then reports.
pub const REPORT_INTERVAL: Nanos = Nanos::from_secs(5);
/// The most volumes in one [`StatusRequest::ReportLoad`].
pub const REPORTED_VOLUMES_MAX: usize = 1024;

/// Client → leader.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum StatusRequest {
    /// The sender's busy volumes, and those that have just become idle. There is no reply.
    ReportLoad(Vec<(InodeId, VolumeLoad)>),
    /// Lists the volumes whose names sort after `after`, up to and including `last`. While the leader is examining chunks, it
    /// replies with [`StatusReply::Pending`] if the client `may_repeat`, and otherwise with [`Effect::Unknown`].
    List {
        after: Vec<u8>,
        last: Option<Vec<u8>>,
        may_repeat: bool,
    },
    /// Lists the open volumes above this one that are not known to be idle.
    ListLoads {
        after: InodeId,
    },
    Placement {
        ino: InodeId,
        from: PlacementCursor,
    },
    /// Lists a volume's events with sequence numbers above `after`. A follower answers it too.
    Events {
        volume: String,
        after: u64,
    },
    /// Lists the newest records of the audit log whose numbers are below `before`. A follower answers it too.
    Audit {
        /// Only the records about this volume.
        volume: Option<String>,
        before: u64,
    },
}

/// Leader → client. A page may be empty although its listing continues at `next`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum StatusReply {
    /// Repeating the request continues the work.
    Pending,
    Volumes {
        volumes: Vec<VolumeStatus>,
        next: Option<Vec<u8>>,
    },
    /// A load is `None` if it is unknown.
    Loads {
        loads: Vec<(InodeId, Option<VolumeLoad>)>,
        next: Option<InodeId>,
    },
    /// `chunks` is the volume's total. The counts of the servers are those of this page.
    Placement {
        chunks: u32,
        servers: Vec<(CsId, Holdings)>,
        next: Option<PlacementCursor>,
    },
    Events(Vec<EventReport>),
    /// The records are oldest first. Older ones may follow below `next`.
    Audit {
        events: Vec<EventReport>,
        next: Option<u64>,
    },
    /// The cluster is below [`AUDIT_LEVEL`].
    NoAuditLog,
}

impl From<StatusRequest> for Msg {
    fn from(request: StatusRequest) -> Msg {
        VolumeMsg::StatusRequest(request).into()
    }
}

/// The requests of a volume's guests in one [`REPORT_INTERVAL`]. Times are in microseconds.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct VolumeLoad {
    pub reads: u64,
    /// Includes discards and zeroing.
    pub writes: u64,
    pub read_bytes: u64,
    pub written_bytes: u64,
    /// The requests that the latencies cover. They include flushes, failed requests and stalled requests.
    pub samples: u64,
    pub total_latency: u64,
    /// At least `stalled`.
    pub p99_latency: u64,
    /// The age of the oldest unanswered request, if that is a second or more. Otherwise 0.
    pub stalled: u64,
    /// A request has waited for the volume's rate limits.
    pub is_limited: bool,
}

impl VolumeLoad {
    pub fn is_idle(&self) -> bool {
        *self == VolumeLoad::default()
    }

    /// Adds the load through another gateway. The higher percentile is an upper bound for that of all requests.
    pub fn and(self, other: VolumeLoad) -> VolumeLoad {
        VolumeLoad {
            reads: self.reads.saturating_add(other.reads),
            writes: self.writes.saturating_add(other.writes),
            read_bytes: self.read_bytes.saturating_add(other.read_bytes),
            written_bytes: self.written_bytes.saturating_add(other.written_bytes),
            samples: self.samples.saturating_add(other.samples),
            total_latency: self.total_latency.saturating_add(other.total_latency),
            p99_latency: self.p99_latency.max(other.p99_latency),
            stalled: self.stalled.max(other.stalled),
            is_limited: self.is_limited || other.is_limited,
        }
    }
}

/// What a fault means for a volume, least severe first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub enum Effect {
    Degraded,
    /// The leader has not heard from some servers yet, or has not examined all chunks.
    Unknown,
    WritesWait,
    /// The content derives from data whose loss has been accepted. It can be read.
    Damaged,
    Unreadable,
    /// Reads fail until an operator accepts the loss.
    Lost,
}

/// The part of a volume that has a fault.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub enum Part {
    /// The chunks that it has not allocated yet.
    NewChunks,
    /// Its csnap store.
    Store,
    /// What a clone reads from its bases, or from their csnap stores.
    Base,
    Own,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct Fault {
    pub effect: Effect,
    pub part: Part,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct VolumeStatus {
    pub ino: InodeId,
    /// The most severe one.
    pub fault: Option<Fault>,
    /// See [`super::IncompleteVolume::operation`].
    pub incomplete: Option<String>,
    /// `None` if a gateway that has it open does not report.
    pub load: Option<VolumeLoad>,
    /// Its own chunks, replicated or encoded.
    pub chunks: u32,
    /// Its native snapshots, without those that backups and mirrors keep for themselves.
    pub snapshots: u32,
    /// The files that a clone reads from, nearest first. The list ends before the first one outside the client's scope.
    pub bases: Vec<InodeId>,
    /// The snapshot of the nearest base, if that is a native one.
    pub base_snapshot: Option<BaseSnapshot>,
    /// The ids of the csnap stores that it needs: its own as [`Part::Store`], and those of its bases as [`Part::Base`].
    pub stores: Vec<(u128, Part)>,
    /// The value of [`super::backups::LAST_BACKUP_XATTR`].
    pub last_backup: Option<u64>,
    /// The value of [`super::backups::VOLUME_SCHEDULE_XATTR`].
    pub backup_schedule: Option<String>,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct BaseSnapshot {
    pub name: String,
    pub is_deleted: bool,
    /// The name that its file had, if the file is retained.
    pub former_file: Option<Vec<u8>>,
}

/// A position among the chunks that a volume reads. The default is the start.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct PlacementCursor {
    /// Counts the files, of which the volume's own is the first.
    pub file: u32,
    pub index: u32,
}

/// What one server stores of a volume.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Holdings {
    pub replicas: u64,
    pub shards: u64,
    /// The replicas and shards of the chunks that a clone reads from its bases.
    pub inherited: u64,
}
