//! The messages between clients and a server. Every request may be repeated, at the same server or at its successor.

use bytes::Bytes;
use csnap_store::{Catalog, CloneState, FullPolicy, Role, Schedule, Snapshot, Stamp, StoreId};
use serde::{Deserialize, Serialize};
use std::ops::Range;

/// The first byte of every message.
pub const VERSION: u8 = 1;
/// The most data in one message, in bytes.
pub const DATA_MAX: u64 = 1 << 20;
/// The most words of a map, or chunks of a mark, in one request.
pub const RANGE_MAX: u64 = 1024;
/// Starts the [`Refusal::Failed`] of a request that needs a corrupt part of the store.
pub const CORRUPT: &str = "the snapshot store is damaged";
/// The most chunks in one [`Admin::ChangeMap`].
pub const MAP_CHANGE_MAX: u64 = 64 * (RANGE_MAX - 1);

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Message {
    Call(Call),
    Answer(Answer),
}

impl Message {
    pub fn encode(&self) -> Bytes {
        let mut bytes = vec![VERSION];
        postcard::to_extend(self, &mut bytes).expect("postcard can encode every message");
        bytes.into()
    }

    pub fn decode(bytes: &[u8]) -> Option<Message> {
        let (message, rest) = postcard::take_from_bytes(bytes.strip_prefix(&[VERSION])?).ok()?;
        rest.is_empty().then_some(message)
    }
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Call {
    pub store: StoreId,
    /// Unique within the calling process.
    pub id: u64,
    pub request: Request,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Answer {
    pub id: u64,
    pub result: Result<Reply, Refusal>,
}

/// `party` is a number that the calling process chooses for one use of the store. A `snapshot` is an id from
/// [`Reply::Opened`]. Maps have one bit per chunk, and word `n` covers the chunks from `64 * n` on.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Request {
    /// Registers a writer, and confirms that it obeys `seen`. The reply is the next [`Reply::Directive`] that differs, or the
    /// same one after a second.
    Poll {
        party: u64,
        role: Role,
        description: String,
        seen: Option<Directive>,
        is_flushed: bool,
    },
    /// Marks a snapshot as in use for a few seconds. The reply comes after a second.
    Use {
        party: u64,
        snapshot: u32,
    },
    /// Ends a party for good. None of its writes may be in flight.
    Leave {
        party: u64,
    },
    /// Asks which chunks of the origin may be overwritten.
    Map {
        generation: u32,
        words: Range<u64>,
    },
    /// Supplies the content of consecutive chunks of the origin, with `None` for zeros. They may be overwritten afterwards.
    Preserve {
        generation: u32,
        first: u64,
        chunks: Vec<Option<Bytes>>,
        /// Whether the policy for a full store applies. Otherwise the request fails.
        may_drop: bool,
    },
    Open {
        name: String,
    },
    /// Returns the base of a clone, or `Done` if it needs none.
    OpenClone {
        clone: u32,
    },
    /// Returns [`Reply::Pieces`].
    Read {
        snapshot: u32,
        bytes: Range<u64>,
    },
    /// Returns the [`Reply::Runs`] that a snapshot does not share with the origin.
    Locate {
        snapshot: u32,
        chunks: Range<u64>,
    },
    /// Asks which chunks a clone has itself.
    CloneMap {
        clone: u32,
        words: Range<u64>,
    },
    /// Records that a clone has these chunks itself. If that changes their content, it needs an announcement.
    Mark {
        party: u64,
        clone: u32,
        chunks: Range<u64>,
        announcement: Option<Announcement>,
    },
    Admin(Admin),
    /// Returns [`Reply::Announced`].
    Announce {
        clone: u32,
        chunks: Range<u64>,
    },
    /// Has a writer query the origin, so that its lease need not move. Returns [`Reply::Relayed`].
    Relay(OriginQuery),
    /// A writer's long poll for relayed queries. After a second it is answered with none.
    PollQueries,
    /// The result of a relayed query, or `None` if it has failed.
    Deliver(QueryId, Option<OriginData>),
}

/// Valid at the server that issued it, until someone asks whether the clone has one of the announced chunks.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Announcement {
    pub epoch: u64,
    pub count: u64,
}

/// The client and the id of a [`Request::Relay`].
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct QueryId(pub u64, pub u64);

/// The former name of [`QueryId`], kept for existing programs.
#[doc(hidden)]
pub use self::QueryId as ErrandId;

pub use wire::volume::StoreRefusal as Refusal;

/// Each has a range of bytes.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum OriginQuery {
    Read(Range<u64>),
    Extents(Range<u64>),
}

impl OriginQuery {
    pub fn is_valid(&self) -> bool {
        match self {
            OriginQuery::Read(bytes) => !bytes.is_empty() && bytes.end - bytes.start <= DATA_MAX,
            OriginQuery::Extents(bytes) => !bytes.is_empty(),
        }
    }

    /// The query must be valid.
    pub(crate) fn request(&self) -> block::Request {
        match *self {
            OriginQuery::Read(Range { start, end }) => {
                block::Request::Read { offset: start, length: (end - start) as u32 }
            }
            OriginQuery::Extents(Range { start, end }) => {
                block::Request::Extents { offset: start, length: end - start }
            }
        }
    }

    /// Returns `None` unless the data answers this query.
    pub(crate) fn reply(&self, data: OriginData) -> Option<block::Reply> {
        match (self, data) {
            (OriginQuery::Read(bytes), OriginData::Bytes(data)) if data.len() as u64 == bytes.end - bytes.start => {
                Some(block::Reply::Data(data))
            }
            (OriginQuery::Extents(bytes), OriginData::Extents(extents)) if !extents.is_empty() => {
                let mut end = bytes.start;
                let place = |(length, allocated)| {
                    let offset = end;
                    end = offset.checked_add(length).filter(|end| (offset + 1..=bytes.end).contains(end))?;
                    Some(block::Extent { offset, length, allocated })
                };
                extents.into_iter().map(place).collect::<Option<_>>().map(block::Reply::Extents)
            }
            _ => None,
        }
    }
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum OriginData {
    Bytes(Bytes),
    /// The length of each consecutive extent, and whether it is allocated.
    Extents(Vec<(u64, bool)>),
}

/// The requests of commands. They name snapshots by their uuids.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Admin {
    Status,
    /// Stops all writes to the origin, until `Create`, `Resume` or a timeout.
    Pause,
    Resume(PauseId),
    /// Takes a snapshot, whose id the server assigns, and ends the pause.
    Create {
        pause: PauseId,
        snapshot: Snapshot,
    },
    Delete(u128),
    SetPriority(u128, i8),
    /// Returns [`Reply::Clone`].
    AddClone {
        base: u128,
        device: [u8; 16],
    },
    /// Advances the state of a clone, once no party is copying into it.
    EndClone(u32, CloneState),
    /// Returns the [`Reply::Runs`] of chunks from `first` on that were written between two snapshots, or without `to` since
    /// one. Chunks beyond the size of `from` are not tracked.
    Changes {
        from: u128,
        to: Option<u128>,
        first: u64,
    },
    /// Replaces the schedule with the same interval. One that keeps nothing is removed.
    SetSchedule(Schedule),
    Configure {
        size_limit: Option<u64>,
        when_full: Option<FullPolicy>,
    },
    /// Writes a new [`Reply::Stamp`], by which the caller can tell the store from a copy.
    RenewStamp,
    /// Prepares the removal of a store that has no snapshots and no schedules.
    Retire,
    /// Prepares the removal of a store with its snapshots, which can no longer be read.
    Abandon,
    /// Corrects the map of a clone that no gateway may use, for at most [`MAP_CHANGE_MAX`] chunks.
    ChangeMap {
        clone: u32,
        chunks: Range<u64>,
        is_own: bool,
    },
}

impl Request {
    /// The former name of [`Request::PollQueries`], kept for existing programs.
    #[doc(hidden)]
    #[expect(non_upper_case_globals, reason = "stands in for a variant")]
    pub const Offer: Request = Request::PollQueries;

    /// Whether the caller needs a server key. A new request does not compile until it is classified here.
    pub fn is_admin(&self) -> bool {
        match self {
            Request::Admin(
                Admin::Pause
                | Admin::Resume(_)
                | Admin::Create { .. }
                | Admin::Delete(_)
                | Admin::SetPriority(..)
                | Admin::AddClone { .. }
                | Admin::EndClone(..)
                | Admin::SetSchedule(_)
                | Admin::Configure { .. }
                | Admin::RenewStamp
                | Admin::Retire
                | Admin::Abandon
                | Admin::ChangeMap { .. },
            ) => true,
            Request::Admin(Admin::Status | Admin::Changes { .. })
            | Request::Poll { .. }
            | Request::Use { .. }
            | Request::Leave { .. }
            | Request::Map { .. }
            | Request::Preserve { .. }
            | Request::Open { .. }
            | Request::OpenClone { .. }
            | Request::Read { .. }
            | Request::Locate { .. }
            | Request::CloneMap { .. }
            | Request::Mark { .. }
            | Request::Announce { .. }
            | Request::Relay(_)
            | Request::PollQueries
            | Request::Deliver(..) => false,
        }
    }
}

/// Unique among all servers of a store.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct PauseId {
    pub epoch: u64,
    pub count: u64,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Directive {
    pub order: Order,
    /// Changes with each new snapshot, which ends all permissions to overwrite.
    pub generation: u32,
    pub chunk_size: u32,
    /// The identity of an origin that is a cluster volume.
    pub origin: Option<[u8; 16]>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Order {
    /// The party is not registered yet.
    Wait,
    Run,
    /// Complete and flush the writes in flight, and start no others.
    Pause(PauseId),
    /// Another party wants to copy into the clone. Finish and leave.
    Yield,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Reply {
    Done,
    Directive(Directive),
    /// For the origin, `size` is the number of bytes that snapshots cover.
    Map {
        words: Vec<u64>,
        size: u64,
    },
    Opened(Source),
    /// What the store has of the requested bytes, in order. The rest is in the origin, as of the time of the reply.
    Pieces {
        pieces: Vec<Piece>,
        /// Another client is writing the origin, and runs relayed queries.
        can_relay: bool,
    },
    /// The answer covers the chunks before `end`.
    Runs {
        runs: Vec<Run>,
        end: u64,
    },
    Status(Box<Status>),
    /// Unless `is_flushed`, the caller must flush the origin.
    Paused {
        pause: PauseId,
        is_flushed: bool,
    },
    Clone(u32),
    Stamp(Stamp),
    Announced(Announcement),
    /// With `None`, the caller has to query the origin itself.
    Relayed(Option<OriginData>),
    /// The relayed queries that a polling writer is to run. The variant keeps its released name.
    Errands(Vec<(QueryId, OriginQuery)>),
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Source {
    pub snapshot: Snapshot,
    pub chunk_size: u32,
    /// The identity of an origin that is a cluster volume.
    pub origin: Option<[u8; 16]>,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Piece {
    pub bytes: Range<u64>,
    /// `None` for zeros.
    pub data: Option<Bytes>,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Run {
    pub chunks: Range<u64>,
    pub is_zero: bool,
}

/// Sizes are in bytes.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Status {
    pub epoch: u64,
    pub chunk_size: u32,
    pub origin: Option<[u8; 16]>,
    pub catalog: Catalog,
    pub size: u64,
    pub used: u64,
    /// For each snapshot in the catalog, the size of its own exceptions.
    pub snapshot_bytes: Vec<u64>,
    /// The ids of the snapshots that are open.
    pub in_use: Vec<u32>,
    /// Why writes to the origin have recently failed or waited.
    pub problem: Option<String>,
}

/// Returns the error with which a refusal ends a block request.
pub fn block_error(refusal: Refusal) -> block::Error {
    match refusal {
        Refusal::NoSpace | Refusal::DeviceFull => block::Error::NoSpace,
        other => block::Error::Io(other.to_string()),
    }
}

/// The chunks that overlap a range of bytes.
pub fn chunks_of(bytes: &Range<u64>, chunk_size: u32) -> Range<u64> {
    let first = bytes.start / u64::from(chunk_size);
    first..if bytes.is_empty() { first } else { bytes.end.div_ceil(chunk_size.into()) }
}

/// The bytes of some chunks.
pub fn bytes_of(chunks: &Range<u64>, chunk_size: u32) -> Range<u64> {
    chunks.start.saturating_mul(chunk_size.into())..chunks.end.saturating_mul(chunk_size.into())
}

/// The part that two ranges have in common, which may be empty.
pub fn overlap(a: &Range<u64>, b: &Range<u64>) -> Range<u64> {
    let start = a.start.max(b.start);
    start..a.end.min(b.end).max(start)
}
