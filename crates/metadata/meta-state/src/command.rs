//! The commands of the Raft log and their encoding.

use crate::coordination::{CoordinationCommand, HaCommand, NodeChange};
use crate::events::EventRecord;
use serde::de::Error as _;
use serde::ser::SerializeSeq;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use types::{
    BootVerifier, ChunkId, ClusterId, CsId, Incarnation, InodeId, Layout, LeaseEpoch, MdsId, Member, OpId, ReplicaId,
    Seq, SessionId, ViewVer,
};
use wire::admin::FileProblem;
use wire::coordination::{COORDINATION_LEVEL, Origin};
use wire::meta::FileEnd;
use wire::names::MetaOp;
use wire::trust::Secret;

/// First byte of an encoded command.
pub const COMMAND_VERSION: u8 = 1;

/// A change to a chunk's view. Each one increments the version and leaves at least `min` members.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum ViewChange {
    /// Removes this member.
    Drop(Member),
    /// Starts a join on this server. The outcome contains the new replica id.
    JoinBegin(CsId),
    /// Promotes the joining replica to a member.
    JoinCommit(Member),
    /// Abandons the joining replica.
    JoinCancel(Member),
    /// Replaces members with replicas whose ids come from [`Command::MintReplicaIds`] and whose data is already
    /// flushed. A new replica may be on the same server as a dropped one, which it then supersedes.
    Replace {
        /// Members to remove.
        drop: Vec<Member>,
        /// Members to add.
        add: Vec<Member>,
    },
    /// Replaces the whole view, including the joining replica, after every member's host lost its memory. The new
    /// replicas have minted ids, and at least one must be on a server of the old view.
    Reset {
        /// The new members.
        survivors: Vec<Member>,
    },
}

/// A view that was chosen from the replicas that the chunk servers reported.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct RebuiltView {
    /// The new members.
    pub members: Vec<Member>,
    /// The other reported replicas.
    pub obsolete: Vec<Member>,
    /// The highest view version that any of them has seen.
    pub highest_ver: ViewVer,
}

impl RebuiltView {
    /// Returns true if all members had already been dropped from the recorded view.
    pub fn is_outdated(&self, record: &crate::ChunkRecord) -> bool {
        let newest_member = record.view.members.iter().map(|m| m.replica()).max();
        self.members.iter().all(|m| !record.view.has(*m) && Some(m.replica()) < newest_member)
    }
}

/// A step in reconciling the metadata with the chunk servers, after a restore or the loss of a chunk's servers.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum SalvageStep {
    /// Adds a chunk server that was created after the restored metadata was saved.
    Adopt {
        /// The server's id.
        cs: CsId,
    },
    /// Replaces a chunk's view.
    RebuildView {
        /// The chunk.
        chunk: ChunkId,
        /// The new view.
        view: RebuiltView,
    },
    /// Records whether a chunk has no usable replica.
    SetLost {
        /// The chunk.
        chunk: ChunkId,
        /// True makes reads and writes of the chunk fail.
        is_lost: bool,
    },
    /// Removes a chunk from its file, which then has a hole there.
    Unmap {
        /// The chunk.
        chunk: ChunkId,
    },
    /// Adds a file to the report.
    Report {
        /// The file.
        ino: InodeId,
        /// What is wrong with it.
        problem: FileProblem,
    },
    /// Raises a file's truncation generation to one that its replicas have, so that it is not used a second time.
    RaiseTruncateGen {
        /// The file.
        ino: InodeId,
        /// The generation.
        truncate_gen: u32,
    },
    /// Makes the files of a restored cluster available, with ids beyond those on the chunk servers.
    FinishRestore {
        /// The highest chunk id that a chunk server has.
        last_chunk: ChunkId,
        /// The highest inode id in a replica.
        last_inode: InodeId,
    },
    /// Feature level 16.
    Correct(wire::admin::corrections::Correction),
}

/// The origin of a report about a file's size.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum EndSource {
    /// The holder of the file's W lease.
    Holder,
    /// A former lease holder whose lease was revoked before it reported. Other clients may have written since.
    Former,
    /// The replicas, when they were fenced.
    Fence,
}

/// A command in the Raft log. The order of the variants defines the encoding, so new variants must be appended. Times
/// are nanoseconds since 1970 and are set by the leader.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Command {
    /// Initializes the cluster. Only the first `Init` has an effect. Outcome: `Done`.
    Init {
        /// Internal cluster id.
        cluster: ClusterId,
        /// Cluster name, 1 to 255 bytes.
        name: String,
        /// Layout of the root directory, which new inodes inherit.
        layout: Layout,
        /// The initial metadata servers and their peer addresses.
        mds: Vec<(MdsId, String)>,
        /// Time of the command.
        time: i64,
    },
    /// Applies a client's namespace operation exactly once per `id`. Outcome: `Op` or `Stale`.
    Op {
        /// Session, slot and sequence number of the operation.
        id: OpId,
        /// Time of the command.
        time: i64,
        /// The operation.
        op: MetaOp,
        /// Servers for chunk 0, if the operation creates a file without inline data. Ignored if the placement is
        /// invalid.
        place: Option<Vec<CsId>>,
        /// Other sessions that may have open an inode that the operation unlinks. If the inode loses its last link, it
        /// remains as an orphan for them.
        openers: Vec<(InodeId, SessionId)>,
    },
    /// Opens a session. An incarnation that already has a live session gets that one. Outcome: `Session`.
    OpenSession {
        /// Incarnation of the client.
        incarnation: Incarnation,
        /// True if the client's kernel may cache pages.
        may_cache: bool,
        /// Time of the command.
        time: i64,
    },
    /// Resumes a session. Outcome: `Session`.
    ResumeSession {
        /// The session to resume.
        session: SessionId,
        /// Incarnation of the client.
        incarnation: Incarnation,
        /// Time of the command.
        time: i64,
    },
    /// Blocks a session permanently. [`Command::Reap`] removes its orphans. Outcome: `Done` or `Refused`.
    BlockSession {
        /// The session to block.
        session: SessionId,
        /// Epoch of the fence.
        epoch: LeaseEpoch,
        /// Time of the command.
        time: i64,
    },
    /// Records that all takeovers for a blocked session have finished. Outcome: `Done`.
    SettleSession {
        /// The blocked session.
        session: SessionId,
    },
    /// Closes a session cleanly. [`Command::Reap`] removes its orphans. Outcome: `Done` or `Refused`.
    CloseSession {
        /// The session to close.
        session: SessionId,
        /// Time of the command.
        time: i64,
    },
    /// Registers an incarnation of a chunk server. Outcome: `Registered`.
    RegisterCs {
        /// The server that registers.
        cs: CsId,
        /// Its current incarnation.
        incarnation: Incarnation,
        /// Boot verifier of its host.
        boot: BootVerifier,
        /// True if the host lost its memory without a clean stop.
        lost_memory: bool,
        /// Listen address, at most 255 bytes.
        addr: String,
        /// Host name, at most 255 bytes.
        host: String,
        /// Capacity for data, in bytes.
        capacity: u64,
        /// Time of the command.
        time: i64,
    },
    /// Returns chunks of a file, atomically creating those that do not exist. Outcome: `Chunks`.
    AllocChunks {
        /// The file.
        ino: InodeId,
        /// Chunk indexes, each with the servers to use if the chunk is new.
        chunks: Vec<(u32, Vec<CsId>)>,
    },
    /// Changes a chunk's view. Outcome: `View`.
    ChangeView {
        /// The chunk.
        chunk: ChunkId,
        /// The expected current version of the view.
        ver: ViewVer,
        /// The change to apply.
        change: ViewChange,
    },
    /// Allocates replica ids, which must be committed before any message uses them. Outcome: `ReplicaIds`.
    MintReplicaIds {
        /// The chunk.
        chunk: ChunkId,
        /// Number of ids, at most [`crate::MINT_MAX`].
        count: u32,
    },
    /// Updates file sizes and modification times. Outcome: `Ends`.
    SetEnds {
        /// The reported file ends.
        ends: Vec<FileEnd>,
        /// The origin of the reports.
        source: EndSource,
        /// Time of the command.
        time: i64,
    },
    /// Continues background removal of orphans whose sessions have ended, and of the chunks of unreachable inodes.
    /// Outcome: `Ended`.
    Reap {
        /// Maximum number of rows and chunks to remove.
        steps: u32,
    },
    /// Records the point from which a chunk resumes after every member's host lost its memory. Outcome: `Done` or
    /// `Refused`.
    Loss {
        /// The affected chunk.
        chunk: ChunkId,
        /// Epoch of the takeover that detected the loss.
        epoch: LeaseEpoch,
        /// Epoch of the newest surviving record.
        written: LeaseEpoch,
        /// Sequence number of the newest surviving record.
        last: Seq,
        /// Time of the command.
        time: i64,
    },
    /// Removes the tombstone of a replica that its server has deleted. Outcome: `Done`.
    Deleted {
        /// The server that deleted the replica.
        cs: CsId,
        /// The replica's chunk.
        chunk: ChunkId,
        /// The replica id.
        replica: ReplicaId,
    },
    /// Appends to the event log. The text is truncated to [`crate::EVENT_TEXT_MAX`] bytes. Outcome: `Done`.
    Event {
        /// Time of the event.
        time: i64,
        /// Text of the event.
        text: String,
    },
    /// Sets a setting, or removes it if the value is empty. Outcome: `Done` or `Refused`.
    SetSetting {
        /// Key, 1 to 255 bytes.
        key: String,
        /// Value, at most [`crate::SETTING_MAX`] bytes.
        value: String,
    },
    /// Raises the feature level to one that all metadata servers support. The level never decreases. Outcome: `Done`.
    FeatureLevel {
        /// The new level.
        level: u16,
    },
    /// Raises the low-water mark and removes settled sessions below it. The mark stops at the first session that is
    /// live or not yet settled. Outcome: `LowWater`.
    LowWater {
        /// The requested mark (exclusive).
        session: SessionId,
    },
    /// Applies several commands at one log index. Batches cannot be nested. Outcome: `Batch`.
    #[serde(with = "flat")]
    Batch(Vec<Command>),
    /// Invalidates all leases on a file below `epoch`. This is needed after revoking the lease of an unresponsive
    /// holder, which could otherwise declare it to a later leader that does not know of the revocation. Outcome:
    /// `Done`.
    MinLeaseEpoch {
        /// The file.
        ino: InodeId,
        /// The epoch of the revoked lease plus one.
        epoch: LeaseEpoch,
    },
    /// Records that a leaving metadata server has been removed from the Raft group. Outcome: `Done`.
    MdsLeft {
        /// The server that left.
        mds: MdsId,
        /// Time of the command.
        time: i64,
    },
    /// Drops a chunk server that is being released and has no replicas left in any view. Outcome: `Done`.
    DropCs {
        /// The server to drop.
        cs: CsId,
        /// Time of the command.
        time: i64,
    },
    /// Enables password authentication for the cluster that the preceding command initialized. It cannot be enabled
    /// later, because hosts admitted without a password would remain. Outcome: `Done` or `Refused`.
    InitTrust {
        /// Key and certificate of the certificate authority.
        authority: Secret,
        /// The verifier against which password proofs are checked.
        password: Secret,
    },
    /// Completes a password change, which invalidates certificates from the previous authority. Outcome: `Done`.
    KeysRenewed {
        /// The trust version at which the current password was set.
        since: u64,
        /// Time of the command.
        time: i64,
    },
    /// Appends an event with its fields to the event log. Outcome: `Done`.
    RecordEvent {
        /// Time of the event.
        time: i64,
        /// The event.
        record: EventRecord,
    },
    /// Records that a metadata server listens on a new address. Outcome: `Done`.
    SetMdsAddress {
        /// The server.
        mds: MdsId,
        /// Its peer address.
        addr: String,
        /// Time of the command.
        time: i64,
    },
    /// Raises the next chunk id. Outcome: `Done`.
    SkipChunkIds {
        /// The next id.
        next: ChunkId,
    },
    /// Reconciles the metadata with the chunk servers. Outcome: `Done` or `Refused`.
    Salvage {
        /// What to do.
        step: SalvageStep,
        /// Time of the command.
        time: i64,
    },
    /// Removes those of the sessions that are settled, wherever the low-water mark is. Outcome: `Done`.
    RetireSessions {
        /// The sessions to remove.
        sessions: Vec<SessionId>,
    },
    /// Records the chunk servers that have blocked a session, unless it is settled or already has witnesses. Outcome:
    /// `Done`.
    WitnessFence {
        /// The blocked session.
        session: SessionId,
        /// The servers that have acknowledged its fence.
        servers: Vec<CsId>,
    },
    /// Like [`Command::OpenSession`], for a client whose host is known. A fenced host is refused. Outcome: `Session`.
    OpenSessionFrom {
        /// Incarnation of the client.
        incarnation: Incarnation,
        /// True if the client's kernel may cache pages.
        may_cache: bool,
        /// The client's host.
        origin: Origin,
        /// Time of the command.
        time: i64,
    },
    /// Records the host of a session that was opened without one. Outcome: `Done`.
    SetOrigin {
        /// The session.
        session: SessionId,
        /// Its host.
        origin: Origin,
    },
    /// Changes nodes, service groups or the lock manager. Outcome: `Coordination`.
    Coordination {
        /// The change.
        command: CoordinationCommand,
        /// Time of the command.
        time: i64,
    },
    /// Changes the HA store. Outcome: `Coordination`.
    Ha {
        /// The change.
        command: HaCommand,
        /// Time of the command.
        time: i64,
    },
    /// Applies a batch of a directory lease holder. Its `acquire` names only directories. Feature level 6.
    DirectoryBatch {
        /// The holder.
        session: SessionId,
        /// Its changes.
        batch: wire::directories::Batch,
        /// The servers for the first chunk of new files.
        places: Vec<(InodeId, Vec<CsId>)>,
    },
    /// Ends all directory leases of a session, whose uncommitted changes are lost. Feature level 6.
    RevokeDirectories {
        /// The holder.
        session: SessionId,
    },
    /// Records that no write of a session can change a volume that it has lost. Feature level 9.
    EndFencing {
        /// The volume.
        ino: InodeId,
        /// The session.
        session: SessionId,
    },
    /// A change of native snapshots that the leader makes by itself. Feature level 10.
    ChangeSnapshots {
        /// The change.
        change: wire::file_snapshots::Change,
        /// Nanoseconds since 1970.
        time: i64,
    },
    /// A change of the tokens or the list of keys. Feature level 11.
    Access {
        /// The change.
        change: crate::AccessChange,
        /// Nanoseconds since 1970.
        time: i64,
    },
    /// A step in erasure coding. Feature level 13.
    Encoding(crate::EncodingChange),
    /// A change that the leader makes to a base of clones. Feature level 16.
    ChangeBase {
        /// The change.
        change: crate::BaseChange,
        /// Nanoseconds since 1970.
        time: i64,
    },
    /// Removes a deleted volume for good. Feature level 16.
    PurgeVolume {
        /// Its entry in the directory of the deleted volumes.
        name: wire::volume::deleted::DeletedName,
        /// The cause that the event names.
        reason: crate::PurgeReason,
        /// Nanoseconds since 1970.
        time: i64,
    },
    /// Records a server's location, or the state of a site. Feature level 16.
    ChangeSite {
        /// The change.
        change: crate::SiteChange,
        /// Nanoseconds since 1970.
        time: i64,
    },
    /// Ends the grace period of an NFS share that has not returned. Feature level 16.
    ExpireGrace {
        /// The share's name.
        share: String,
        /// The number of the period that the leader has timed.
        period: u64,
        /// Nanoseconds since 1970.
        time: i64,
    },
    /// Records the location and the tier of a chunk server. Feature level 17.
    LocateCs {
        /// The server.
        cs: CsId,
        /// `None` forgets the server.
        site: Option<wire::server::Site>,
    },
    /// Records another round of witnesses of a fence, for the chunks that have none. Feature level 18.
    AddWitnesses {
        /// The blocked session.
        session: SessionId,
        /// The servers that have acknowledged its fence. Those of earlier rounds are ignored.
        servers: Vec<CsId>,
    },
    /// Appends an event only to the audit log. Feature level 18.
    RecordAudit {
        /// Time of the event.
        time: i64,
        /// The event. It is ignored unless it [is audited](EventRecord::is_audited).
        record: EventRecord,
    },
}

/// The encoded tag of [`Command::Batch`].
const BATCH_TAG: u32 = 19;

impl Command {
    /// Encodes the command for the log: a version byte followed by postcard data.
    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(128);
        bytes.push(COMMAND_VERSION);
        postcard::to_extend(self, &mut bytes).expect("postcard can encode every command");
        bytes
    }

    /// Decodes a command without panicking on any input. Nested batches are rejected.
    pub fn decode(bytes: &[u8]) -> Result<Command, CommandError> {
        match bytes.split_first() {
            None => Err(CommandError::Empty),
            Some((&COMMAND_VERSION, body)) => match postcard::take_from_bytes(body) {
                Ok((c, [])) => Ok(c),
                Ok(_) => Err(CommandError::TrailingBytes),
                Err(_) => Err(CommandError::Body),
            },
            Some((v, _)) => Err(CommandError::Version(*v)),
        }
    }

    /// Returns the feature level below which the command must not be proposed, because older servers cannot decode it.
    pub fn required_level(&self) -> u16 {
        match self {
            Command::Batch(list) => list.iter().map(Command::required_level).max().unwrap_or(0),
            Command::Salvage { step: SalvageStep::Correct(_), .. } => wire::admin::ledger::LEDGER_LEVEL,
            Command::RecordEvent { .. }
            | Command::SetMdsAddress { .. }
            | Command::SkipChunkIds { .. }
            | Command::Salvage { .. } => 2,
            Command::RetireSessions { .. } | Command::WitnessFence { .. } => crate::SESSION_RETIREMENT_LEVEL,
            Command::Coordination {
                command:
                    CoordinationCommand::Succeed { .. } | CoordinationCommand::ChangeNode { change: NodeChange::Expire, .. },
                ..
            }
            | Command::Ha { command: HaCommand::Change { change: wire::ha::Change::Idle { .. }, .. }, .. } => {
                wire::coordination::NODE_RECOVERY_LEVEL
            }
            Command::AddWitnesses { .. }
            | Command::Coordination {
                command: CoordinationCommand::ChangeNode { change: NodeChange::Release | NodeChange::Readmit, .. },
                ..
            } => wire::coordination::query::PARTIAL_FENCES_LEVEL,
            Command::OpenSessionFrom { .. } | Command::SetOrigin { .. } | Command::Coordination { .. } => {
                COORDINATION_LEVEL
            }
            Command::Ha { .. } => wire::ha::HA_LEVEL,
            Command::DirectoryBatch { .. } | Command::RevokeDirectories { .. } => {
                wire::directories::DIRECTORY_LEASE_LEVEL
            }
            Command::Op { op, .. } if op.needs_shared_writers() => wire::volume::attachment::SHARED_WRITERS_LEVEL,
            Command::Op { op, .. } if op.needs_owner_exchange() => wire::volume::attachment::EXCHANGE_LEVEL,
            Command::EndFencing { .. } | Command::Op { op: MetaOp::ChangeAttachment { .. }, .. } => {
                wire::volume::attachment::ATTACHMENT_LEVEL
            }
            Command::Op { op, .. } if op.needs_damage() => wire::file_snapshots::DAMAGE_LEVEL,
            Command::Op { op, .. } if op.needs_retention() => wire::volume::backups::BACKUP_LEVEL,
            Command::ChangeSnapshots { change, .. } if change.is_only_for_directories() => {
                wire::directory_snapshots::DIRECTORY_SNAPSHOTS_LEVEL
            }
            Command::ChangeSnapshots { .. } | Command::Op { op: MetaOp::ChangeSnapshots(_), .. } => {
                wire::file_snapshots::SNAPSHOT_LEVEL
            }
            Command::Encoding(crate::EncodingChange::Salvage { .. }) => wire::stripes::STRIPE_SALVAGE_LEVEL,
            Command::Encoding(_) | Command::Op { op: MetaOp::SetEncoding { .. }, .. } => wire::stripes::ENCODING_LEVEL,
            Command::ChangeBase { change: crate::BaseChange::Uncharge { .. }, .. } => wire::holders::HOLDERS_LEVEL,
            Command::ChangeBase { .. } => wire::bases::BASES_LEVEL,
            Command::PurgeVolume { .. } => wire::volume::deleted::UNDELETE_LEVEL,
            Command::RecordAudit { .. } => wire::volume::status::AUDIT_LEVEL,
            Command::LocateCs { .. } => wire::space::SPACE_LEVEL,
            Command::ChangeSite { change: crate::SiteChange::Prefer { .. }, .. } => {
                wire::failover::PREFERRED_SITE_LEVEL
            }
            Command::ChangeSite { .. } => wire::sites::SITES_LEVEL,
            Command::Op { op, .. } if op.needs_owner_quotas() => wire::owner_quotas::OWNER_QUOTAS_LEVEL,
            Command::ExpireGrace { .. } | Command::Op { op: MetaOp::Share(_), .. } => wire::file_shares::SHARES_LEVEL,
            Command::Access { .. } => wire::access::ACCESS_LEVEL,
            Command::Op { op, .. } if op.needs_details() => wire::details::DETAILS_LEVEL,
            _ => 0,
        }
    }

    /// Returns the command's timestamp, if it has one.
    pub fn time(&self) -> Option<i64> {
        match self {
            Command::Init { time, .. }
            | Command::Op { time, .. }
            | Command::OpenSession { time, .. }
            | Command::ResumeSession { time, .. }
            | Command::BlockSession { time, .. }
            | Command::CloseSession { time, .. }
            | Command::RegisterCs { time, .. }
            | Command::Loss { time, .. }
            | Command::SetEnds { time, .. }
            | Command::MdsLeft { time, .. }
            | Command::DropCs { time, .. }
            | Command::RecordEvent { time, .. }
            | Command::RecordAudit { time, .. }
            | Command::SetMdsAddress { time, .. }
            | Command::Salvage { time, .. }
            | Command::OpenSessionFrom { time, .. }
            | Command::Coordination { time, .. }
            | Command::Ha { time, .. }
            | Command::ChangeSnapshots { time, .. }
            | Command::Access { time, .. }
            | Command::ChangeBase { time, .. }
            | Command::PurgeVolume { time, .. }
            | Command::ChangeSite { time, .. }
            | Command::ExpireGrace { time, .. }
            | Command::Event { time, .. } => Some(*time),
            Command::Batch(list) => {
                list.iter().filter_map(|c| if matches!(c, Command::Batch(_)) { None } else { c.time() }).max()
            }
            _ => None,
        }
    }
}

/// An error from decoding a command. The log entry is corrupt or was written by a different version.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum CommandError {
    /// The input is empty.
    #[error("metadata command is empty")]
    Empty,
    /// The command version is not supported.
    #[error(
        "unsupported metadata command version {0} (expected {COMMAND_VERSION}); run the pstorage version that wrote it"
    )]
    Version(u8),
    /// The fields cannot be decoded.
    #[error("failed to decode metadata command; it is corrupt or was written by a newer pstorage version")]
    Body,
    /// There are bytes after the last field.
    #[error("metadata command has trailing bytes; it is corrupt or was written by a newer pstorage version")]
    TrailingBytes,
}
/// Encodes each command of a batch as a separate byte string, so that its tag can be checked before it is decoded.
/// Otherwise nested batches could make the decoder recurse in proportion to the input length.
mod flat {
    use super::*;
    use crate::table::Blob;

    pub fn serialize<S: Serializer>(list: &[Command], s: S) -> Result<S::Ok, S::Error> {
        let mut seq = s.serialize_seq(Some(list.len()))?;
        for c in list {
            let bytes = postcard::to_vec(c).map_err(serde::ser::Error::custom)?;
            seq.serialize_element(&Blob(bytes))?;
        }
        seq.end()
    }

    pub fn deserialize<'de, D: Deserializer<'de>>(d: D) -> Result<Vec<Command>, D::Error> {
        let parts = Vec::<Blob>::deserialize(d)?;
        let mut list = Vec::with_capacity(parts.len());
        for Blob(bytes) in parts {
            match postcard::take_from_bytes::<u32>(&bytes) {
                Ok((tag, _)) if tag != BATCH_TAG => {}
                _ => return Err(D::Error::custom("nested batch")),
            }
            match postcard::take_from_bytes(&bytes) {
                Ok((c, [])) => list.push(c),
                _ => return Err(D::Error::custom("invalid command in batch")),
            }
        }
        Ok(list)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn batch_round_trips_and_nested_batch_is_rejected() {
        let event = Command::Event { time: 5, text: "x".into() };
        let batch = Command::Batch(vec![event.clone(), Command::LowWater { session: SessionId(3) }]);
        assert_eq!(Command::decode(&batch.encode()), Ok(batch.clone()));
        assert_eq!(batch.time(), Some(5));
        assert_eq!(batch.encode()[1], BATCH_TAG as u8, "the tag is the variant's index");
        let nested = Command::Batch(vec![batch]);
        assert_eq!(Command::decode(&nested.encode()), Err(CommandError::Body));
    }

    #[test]
    fn deep_nesting_does_not_overflow_the_stack() {
        // Try the canonical tag and a non-canonical two-byte encoding of it.
        for tag in [&[BATCH_TAG as u8][..], &[0x80 | BATCH_TAG as u8, 0]] {
            let mut inner = vec![BATCH_TAG as u8, 0];
            for _ in 0..5_000 {
                let mut next = tag.to_vec();
                next.push(1);
                next.extend(postcard::to_vec(&(inner.len() as u32)).unwrap());
                next.extend(&inner);
                inner = next;
            }
            inner.insert(0, COMMAND_VERSION);
            assert_eq!(Command::decode(&inner), Err(CommandError::Body));
        }
    }

    #[test]
    fn unknown_version_trailing_bytes_and_truncation_are_rejected() {
        let bytes = Command::Event { time: 5, text: "hello".into() }.encode();
        for n in 0..bytes.len() {
            assert!(Command::decode(&bytes[..n]).is_err());
        }
        let mut long = bytes.clone();
        long.push(0);
        assert_eq!(Command::decode(&long), Err(CommandError::TrailingBytes));
        let mut newer = bytes;
        newer[0] = 2;
        assert_eq!(Command::decode(&newer), Err(CommandError::Version(2)));
    }
}
