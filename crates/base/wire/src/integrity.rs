//! Messages for scrubbing and repair: locating the other replicas of a chunk, fetching blocks by checksum, comparing
//! digests, and reporting corruption.

use crate::load::ResourceUsage;
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use types::{ChunkId, CsId, Incarnation, LeaseEpoch, Member, ReplicaId, Seq};

/// A chunk server's scrub progress, and its corruption counters since it started.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct ScrubStats {
    /// Blocks read and verified against their checksums.
    pub checked: u64,
    /// Corrupt blocks found in the data area and the journal.
    pub found: u64,
    /// Corrupt blocks that were repaired from another replica.
    pub mended: u64,
    /// Corrupt blocks that were overwritten by a client, or deleted with their replica, before they could be repaired.
    pub overtaken: u64,
    /// Blocks that are currently unrecoverable because no server has them intact.
    pub lost: u64,
    /// Blocks that are currently awaiting repair.
    pub pending: u64,
    /// Blocks and structures (leaves, superblocks, headers, journal batches) that were rewritten from memory.
    pub rewritten: u64,
    /// Blocks that failed verification once but were correct when read again.
    pub transient: u64,
    /// Replicas that marked themselves unclean because of corruption.
    pub given_up: u64,
    /// Chunks whose replicas were compared by digest.
    pub compared: u64,
    /// Compared chunks whose replicas differed.
    pub differing: u64,
    /// Full scrubs completed since the store was created.
    pub passes: u64,
    /// Progress of the current scrub, in thousandths.
    pub done: u16,
    /// The number of the manual scrub in progress, or 0 for a background scrub.
    pub asked: u64,
    /// The number of the last completed manual scrub.
    pub run: u64,
}

/// Identifies a replica and its newest record. Replicas at the same position must have the same content.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct ReplicaPosition {
    pub replica: ReplicaId,
    /// The lease epoch of the newest record.
    pub written: LeaseEpoch,
    /// The sequence number of the newest record.
    pub last: Seq,
}

/// The progress and result of a client-requested scrub of one replica.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct ChunkScrub {
    /// The incarnation of the server. The scrub starts over if the server restarts.
    pub life: Incarnation,
    /// The replica on this server, or `NONE`.
    pub copy: ReplicaId,
    /// The server is busy with other scrubs. The client should retry.
    pub queued: bool,
    /// All blocks were read, and the outcome for each corrupt block is known.
    pub ended: bool,
    /// The replica is unclean, corrupt, still joining, or no longer exists.
    pub given_up: bool,
    /// Blocks read and verified against their checksums.
    pub checked: u64,
    /// Corrupt blocks found in the data area and the journal.
    pub found: u64,
    /// Corrupt blocks that were repaired from another replica.
    pub mended: u64,
    /// Corrupt blocks that were overwritten or deleted before they could be repaired.
    pub overtaken: u64,
    /// Corrupt blocks that no server has intact.
    pub lost: u64,
    /// Corrupt blocks that are still awaiting repair.
    pub pending: u64,
    /// The result of comparing digests with the other members.
    pub compared: ReplicaComparison,
}
/// The result of comparing the replicas of a chunk.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub enum ReplicaComparison {
    /// The comparison has not finished.
    #[default]
    Open,
    /// The replicas are identical.
    Same,
    /// The replicas differ. The consequences are reported as an event.
    Differ,
    /// Another member runs the comparison, or there is no other member.
    Elsewhere,
    /// The replicas could not be compared because a client is writing or a member did not reply.
    NotNow,
}

/// Integrity messages that carry no payload.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum IntegrityMsg {
    /// CS → MDS: scrub counters and new events for the event log. The reply is `ReportAck`.
    Report {
        cs: CsId,
        incarnation: Incarnation,
        integrity: ScrubStats,
        /// (number, text) in ascending order. Each event is resent until it is acknowledged.
        events: Vec<(u64, String)>,
    },
    /// MDS → CS: the reply to `Report`.
    ReportAck {
        /// The incarnation of the chunk server that this reply is for.
        incarnation: Incarnation,
        /// Events up to this number are in the event log.
        last_event: u64,
        /// The number of the most recently requested manual scrub, or 0 if there is none.
        run: u64,
    },
    /// CS → MDS: requests the members of these chunks. The reply is `Members`.
    GetMembers { cs: CsId, incarnation: Incarnation, chunks: Vec<ChunkId> },
    /// MDS → CS: the members according to the committed views. Chunks that no longer exist are omitted.
    Members {
        /// The incarnation of the chunk server that this reply is for.
        incarnation: Incarnation,
        chunks: Vec<(ChunkId, Vec<Member>)>,
    },
    /// Client → CS: data read from this range did not match its checksums. The server verifies the range itself.
    SuspectedCorruption {
        chunk: ChunkId,
        /// Offset in bytes.
        offset: u32,
        /// Length in bytes.
        length: u32,
    },
    /// CS → CS: requests blocks with the given checksums, for a repair. The reply is [`RepairReply`].
    FetchBlocks {
        chunk: ChunkId,
        /// Echoed in the reply.
        id: u64,
        /// (block index within the chunk, CRC32C of the wanted content), in ascending order.
        blocks: Vec<(u32, u32)>,
    },
    /// CS → CS: requests the digest of the receiver's replica. The reply is `DigestReply`.
    GetDigest {
        chunk: ChunkId,
        /// Echoed in the reply.
        id: u64,
    },
    /// CS → CS: the reply to `GetDigest`.
    DigestReply {
        chunk: ChunkId,
        /// Echoed from the request.
        id: u64,
        /// `None` if the replica cannot be compared now: it is absent, unclean, joining, or has a tail.
        position: Option<ReplicaPosition>,
        /// A digest of the checksums of all its blocks.
        digest: u64,
    },
    /// Follower → leader: the digest of the whole metadata state after applying entry `index`.
    StateDigest {
        /// The Raft log index.
        index: u64,
        /// Digest of all rows.
        digest: u64,
    },
    /// Leader → follower: the receiver's state digest at this index differs from the majority's.
    StateDiverged {
        /// The Raft log index.
        index: u64,
        /// The digest that the majority has.
        digest: u64,
    },
    /// Follower → leader: an event to add to the event log.
    Event { text: String },
    /// CS → CS: the receiver's replica differs from the others, which agree with each other.
    Outvoted {
        chunk: ChunkId,
        /// The position of the replica when it was compared.
        position: ReplicaPosition,
        /// The digest of the replica when it was compared.
        digest: u64,
    },
    /// Client → CS: scrubs the replica of this chunk now, repairs corrupt blocks and compares it with the other
    /// replicas. Repeating the request polls the same scrub, and a scrub that is no longer polled is abandoned after a
    /// timeout. The reply is `ScrubProgress`.
    ScrubChunk {
        chunk: ChunkId,
        /// Chosen by the client for each scrub and echoed in the reply.
        id: u64,
    },
    /// CS → client: the reply to `ScrubChunk`.
    ScrubProgress {
        chunk: ChunkId,
        /// Echoed from the request.
        id: u64,
        progress: ChunkScrub,
    },
    /// MDS → MDS: the receiver has been removed from the metadata cluster.
    Removed,
    /// Follower → leader: the sender's resource usage.
    Vitals(ResourceUsage),
}

/// The reply to [`IntegrityMsg::FetchBlocks`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct RepairReply {
    pub chunk: ChunkId,
    /// Echoed from the request.
    pub id: u64,
    /// The position of the sender's replica, or `None` if it is absent, unclean or joining.
    pub position: Option<ReplicaPosition>,
    /// The indexes of the blocks in the payload, in ascending order. Each matches the requested checksum.
    pub blocks: Vec<u32>,
    /// Blocks whose stored checksum is the requested one, but whose content is corrupt on the sender too.
    pub corrupt: Vec<u32>,
    /// The content of `blocks`.
    #[serde(skip)]
    pub payload: Bytes,
}

/// The former name of [`ChunkScrub`], kept for existing programs.
#[doc(hidden)]
pub use self::ChunkScrub as ChunkLook;

/// The former name of [`ScrubStats`], kept for existing programs.
#[doc(hidden)]
pub use self::ScrubStats as Integrity;

/// The former name of [`ReplicaComparison`], kept for existing programs.
#[doc(hidden)]
pub use self::ReplicaComparison as Compared;
