//! Administration of the metadata cluster: upgrades, backups and recovery. Requests need no session and are idempotent.
//! These messages belong to [`Features::ADMIN`](crate::hello::Features::ADMIN).

pub mod corrections;
pub mod ledger;

use crate::hello::Release;
use crate::snapshot::PieceRequest;
use serde::{Deserialize, Serialize};
use types::{ChunkId, CsId, InodeId, LeaseEpoch, MdsId, NodeId, ReplicaId, Seq, SessionId, Term, ViewVer};

/// The maximum number of replicas in one [`AdminMsg::Replicas`].
pub const REPLICAS_PER_PAGE: usize = 4096;

/// An administrative message.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum AdminMsg {
    /// Client → MDS.
    Request(Request),
    /// MDS → client.
    Reply(Reply),
    /// MDS → MDS, periodically.
    Member(MemberReport),
    /// CS → MDS, before each registration.
    Horizon(Horizon),
    /// MDS → CS: requests the replicas of the chunks after this one.
    ListReplicas { survey: u64, after: ChunkId },
    /// CS → MDS: the reply, in order of chunk id. An empty list ends the listing.
    Replicas { survey: u64, after: ChunkId, replicas: Vec<ReplicaSummary> },
    /// Between the leader and a chunk server. It needs [`ledger::LEDGER`].
    Ledger(ledger::LedgerMsg),
}

impl AdminMsg {
    pub(crate) fn is_about_power_loss(&self) -> bool {
        matches!(
            self,
            AdminMsg::Request(Request::WaitingChunks | Request::ContinueWithout { .. })
                | AdminMsg::Reply(Reply::Waiting(_))
        )
    }
}

/// An operator's request. Only the leader serves it, except for a backup.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Request {
    /// Replied to with [`Reply::Status`].
    Status,
    /// Raises the feature level. Replied to with [`Reply::Status`], which shows what blocks the step or, once it is
    /// committed, the new level.
    Finalize { level: u8 },
    /// Requests a snapshot that includes log index `index`. Replied to with [`Reply::Backup`] or [`Reply::Pending`].
    BeginBackup { token: BackupToken, index: u64 },
    /// Replied to with [`crate::snapshot::SnapshotMsg::Piece`] or [`Reply::Refused`].
    ReadBackup { token: BackupToken, piece: PieceRequest },
    /// Lists the files of the latest restore's report, from inode `after` + 1. Replied to with [`Reply::Page`].
    RestoreReport { after: InodeId },
    /// Lists the files with unreadable chunks, from inode `after` + 1. Replied to with [`Reply::Page`].
    UnreadableFiles { after: InodeId },
    /// Replaces the lost chunks of these files with the best remaining replica, or with zeros if `allow_zeros` is set
    /// and there is none. Replied to with [`Reply::Pending`] until it is done, and then with [`Reply::Files`], which
    /// lists the files that still have unreadable chunks.
    AcceptLoss { files: Vec<InodeId>, allow_zeros: bool },
    /// Like `AcceptLoss` with zeros, but does not keep the remaining data shards of lost stripes.
    DropShards { files: Vec<InodeId> },
    /// Replied to with [`Reply::Waiting`].
    WaitingChunks,
    /// Lets chunks continue without these servers after a power loss. Replied to with [`Reply::Waiting`].
    ContinueWithout { servers: Vec<CsId> },
    /// Names the site that should have the leader, or none. Replied to with [`Reply::Pending`] until that is committed, and then
    /// with [`Reply::Status`].
    PreferSite { site: Option<String> },
}

/// Proves access to a metadata server's directory. A cluster with a password relies on the host's key instead.
#[derive(Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct BackupToken(pub u128);

impl core::fmt::Debug for BackupToken {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        f.write_str("BackupToken(..)")
    }
}

/// The reply to a [`Request`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Reply {
    /// This server is not the leader.
    NotLeader,
    /// The work has started. Repeat the request.
    Pending,
    /// The request cannot be served, for this reason.
    Refused(String),
    /// A backup needs the token that is stored in this directory on the server's host.
    NeedsToken {
        directory: String,
    },
    Status(Box<MetadataStatus>),
    /// The header block of the snapshot file. Its data can now be read.
    Backup(Vec<u8>),
    Files(Vec<AffectedFile>),
    Page(FilePage),
    Waiting(Vec<crate::power_loss::WaitingChunks>),
}

/// A part of a listing.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct FilePage {
    /// In order of inode id. May be empty although the listing continues.
    pub files: Vec<AffectedFile>,
    /// The inode after which the listing continues, unless it has ended.
    pub next: Option<InodeId>,
}

/// The leader's view of versions, sizes and recovery.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct MetadataStatus {
    /// The cluster's feature level.
    pub level: u8,
    /// All metadata servers, chunk servers and attached clients.
    pub processes: Vec<ProcessVersion>,
    pub members: Vec<MemberStatus>,
    pub usage: MetadataUsage,
    /// The latest restore or recovery, if there was one.
    pub restore: Option<RestoreStatus>,
    /// Chunk servers that have seen newer metadata than the leader has. Files are unavailable while there are any.
    pub servers_ahead: Vec<CsId>,
    /// The number of chunks that were given up as lost.
    pub lost_chunks: u64,
    /// The first few files that have unreadable chunks.
    pub unreadable: Vec<AffectedFile>,
}

impl MetadataStatus {
    /// Returns the servers that are not known to support `level`.
    pub fn blockers(&self, level: u8) -> impl Iterator<Item = &ProcessVersion> {
        let is_server = |p: &&ProcessVersion| !matches!(p.node, NodeId::Client(_));
        self.processes.iter().filter(is_server).filter(move |p| p.support.is_none_or(|s| s.level < level))
    }
}

/// The version of one process.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ProcessVersion {
    pub node: NodeId,
    /// The address of a server, or the host and mount point of a client.
    pub location: String,
    /// `None` while the process is not responding, because it may return as another version.
    pub support: Option<Support>,
}

/// What a process advertises.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Support {
    pub release: Release,
    /// The highest feature level that it supports.
    pub level: u8,
}

/// The replication progress of one metadata server.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct MemberStatus {
    pub id: MdsId,
    /// The number of committed log entries that it has not acknowledged, or `None` if it has acknowledged none to this
    /// leader.
    pub lag: Option<u64>,
    /// The log no longer has the entries that it lacks.
    pub needs_snapshot: bool,
    /// It needs a snapshot that is too large for its release.
    pub is_stuck: bool,
    pub report: MemberReport,
}

/// What a metadata server reports about itself.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct MemberReport {
    /// The peer address on which it listens.
    pub address: String,
    /// The bytes received so far and in total, while it receives a snapshot.
    pub receiving: Option<(u64, u64)>,
    /// Why its latest snapshot failed. Empty if it succeeded.
    pub snapshot_error: String,
    /// Why its latest automatic backup failed. Empty if it succeeded.
    pub backup_error: String,
}

/// The size of the metadata on the leader, in bytes.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct MetadataUsage {
    /// The estimated memory of the replicated state.
    pub memory: u64,
    /// The value of `memory` at which creating files fails.
    pub memory_limit: u64,
    /// The contents of small files that are stored in their inodes.
    pub inline: u64,
    /// The value of `inline` beyond which small files are stored in chunks.
    pub inline_budget: u64,
    /// The retained Raft log.
    pub log: u64,
    /// The latest snapshot.
    pub snapshot: u64,
}

/// The progress of a restore or recovery.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct RestoreStatus {
    /// The time of the last change that the restored metadata contains, in nanoseconds since 1970.
    pub as_of: i64,
    /// The metadata has been reconciled with the chunk servers, and files are available.
    pub is_finished: bool,
    /// The chunk servers that have not listed their replicas yet.
    pub awaited: Vec<CsId>,
    /// The number of files in the report.
    pub reported_files: u64,
}

/// What is wrong with a file, in ascending order of severity.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum FileProblem {
    /// Enough servers of a chunk were given up that they could have accepted writes without the remaining ones.
    Unconfirmed,
    /// It was written after the time of the restored metadata, so its size and its later chunks may be missing.
    Modified,
    /// A chunk has no reachable replica at the moment.
    Offline,
    /// A chunk was taken from a replica that may lack writes, or was replaced with zeros.
    Salvaged,
    /// Reading fails, because a chunk has no usable replica or a restore has quarantined the file.
    Lost,
}

/// A file in a report.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct AffectedFile {
    pub ino: InodeId,
    /// One of its paths. `None` if it has none or finding one would take too long.
    pub path: Option<Vec<u8>>,
    pub problem: FileProblem,
}

/// The newest ids that a chunk server has stored. Metadata that has not issued them has gone back in time.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Horizon {
    pub chunk: ChunkId,
    pub epoch: LeaseEpoch,
    pub session: SessionId,
    /// The running server ignores leaders of a lower term. This is not stored, and proves nothing about the metadata.
    pub term: Term,
}

/// The state of a complete replica, from which the leader can rebuild a chunk's view.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ReplicaSummary {
    pub chunk: ChunkId,
    pub replica: ReplicaId,
    /// The highest view version that it has seen.
    pub ver: ViewVer,
    /// The epoch of its newest record.
    pub written: LeaseEpoch,
    /// The sequence number of its newest record.
    pub last: Seq,
    /// It may lack writes, because its host lost power.
    pub unclean: bool,
    /// Its content may not match its state.
    pub corrupt: bool,
    /// The file that its newest record belongs to.
    pub file: InodeId,
    /// The session that wrote that record.
    pub session: SessionId,
    /// The file's size as of that record.
    pub file_end: u64,
    /// The file's modification time as of that record.
    pub mtime: i64,
    /// The file's truncation generation as of that record.
    pub truncate_gen: u32,
}
