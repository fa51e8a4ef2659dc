//! The durable state of one replica of a chunk, and how a write record changes it. The same function runs when a write
//! is accepted and when the journal is replayed, so both produce the same state.

mod invariants;

use crate::ops::Ops;
use crate::regions::Regions;
use crate::rules::Rules;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use serde::{Deserialize, Serialize};
use types::{ChunkId, InodeId, LeaseEpoch, ReplicaId, Seq, SessionId, ViewVer};
pub use wire::RecordRange;
use wire::bases::PruneMark;
use wire::server::EndedSessions;
use wire::{ReplicaReport, WriteHeader, flags};

/// Maximum number of unacknowledged records per chunk, and therefore of records in a tail.
pub const TAIL_MAX: usize = 256;
/// Maximum number of unacknowledged bytes per chunk.
pub const TAIL_BYTES_MAX: u64 = 16 << 20;
/// Maximum number of ranges tracked in (`flushed`, `last`]. Beyond it, tracking stops and a repair copies the whole
/// chunk.
pub const RECENT_MAX: usize = 512;

/// Progress of a joining replica.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Joining {
    /// The last record issued when the join began. Everything up to it arrives by resync instead of as records.
    pub base: Seq,
    /// All blocks have been copied and flushed. A joining replica found without this flag after a restart is invalid.
    pub copied: bool,
}

/// The writes that replicas may have missed since they left the view.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct MissedWrites {
    /// A replica that was a member under this view version or a later one lacks nothing outside `regions`.
    /// [`UNKNOWN_VERSION`] means that this holds for no version.
    pub since: ViewVer,
    /// Regions that received records those replicas may lack.
    pub regions: Regions,
}

/// The content of an earlier replica that a joining replica starts from.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ResyncBase {
    /// The highest view version under which it was a member. 0 means that any page may differ, so digests must be
    /// compared.
    pub ver: ViewVer,
    /// Regions where it may differ from the agreed content: its own tail, and records received during aborted joins.
    pub regions: Regions,
}

impl ResyncBase {
    /// Content in which any page may differ.
    pub fn unknown() -> ResyncBase {
        ResyncBase { ver: ViewVer(0), regions: Regions::default() }
    }
}

/// The replica id of a deleted chunk whose content is retained in the trash. Real ids never reach this value.
pub const TRASHED: ReplicaId = ReplicaId(u32::MAX);

/// A version that no view reaches. It means that the replica has not yet seen a view with the full replica count.
pub const UNKNOWN_VERSION: ViewVer = ViewVer(u32::MAX);

/// Durable state of one replica (see `docs/internals/protocols/replication-server.md`).
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ReplicaState {
    /// The chunk that this is a replica of.
    pub chunk: ChunkId,
    /// The file that the newest record belongs to.
    pub file: InodeId,
    /// The replica id.
    pub replica: ReplicaId,
    /// Highest epoch accepted, by a fence or with a write.
    pub promised: LeaseEpoch,
    /// Epoch of the newest record, or of the merge that set `last`.
    pub written: LeaseEpoch,
    /// Highest view version seen.
    pub ver: ViewVer,
    /// Highest contiguous record.
    pub last: Seq,
    /// All members have received every record up to this one.
    pub stable: Seq,
    /// Every record up to this one is durable on all members.
    pub flushed: Seq,
    /// Records in (`stable`, `last`]. A record is removed only when `stable` passes it.
    pub tail: Vec<RecordRange>,
    /// Ranges written in (`flushed`, `last`], or `None` if there were too many to track.
    pub recent: Option<Vec<RecordRange>>,
    /// Set while the replica is joining the view.
    pub joining: Option<Joining>,
    /// The content that a joining replica started from, or `None` if it started empty.
    pub resync_base: Option<ResyncBase>,
    /// Highest view version known to have had the full replica count, or [`UNKNOWN_VERSION`].
    pub last_full_ver: ViewVer,
    /// What replicas that have left the view since may lack. `None` until a request reports a degraded view.
    pub missed: Option<MissedWrites>,
    /// The replica must not be trusted (L4). Set when a store opens after a power loss or finds corruption.
    pub unclean: bool,
    /// The replica is unclean because of corruption rather than a power loss, so its content may not match this state.
    pub corrupt: bool,
    /// Session of the newest record.
    pub session: SessionId,
    /// File size in bytes, as of the newest record.
    pub file_end: u64,
    /// Modification time, as of the newest record.
    pub mtime: i64,
    /// Truncation generation, as of the newest record.
    pub truncate_gen: u32,
    /// Shared-writer operations carried by the records. If there are any, they are stored after the other fields.
    #[serde(skip)]
    pub ops: Ops,
}

impl ReplicaState {
    /// Creates an empty, clean replica.
    pub fn new(chunk: ChunkId, replica: ReplicaId) -> ReplicaState {
        ReplicaState {
            chunk,
            file: InodeId::NONE,
            replica,
            promised: LeaseEpoch::NONE,
            written: LeaseEpoch::NONE,
            ver: ViewVer(0),
            last: Seq(0),
            stable: Seq(0),
            flushed: Seq(0),
            tail: Vec::new(),
            recent: Some(Vec::new()),
            joining: None,
            resync_base: None,
            last_full_ver: ViewVer(0),
            missed: None,
            unclean: false,
            corrupt: false,
            session: SessionId::NONE,
            file_end: 0,
            mtime: 0,
            truncate_gen: 0,
            ops: Ops::default(),
        }
    }

    /// Returns true if the replica is joining and its copy has not finished. After the copy it has all data, although
    /// [`Self::joining`] stays set until it learns that the join was committed.
    pub fn is_incomplete(&self) -> bool {
        self.joining.is_some_and(|j| !j.copied)
    }

    /// Returns true for a shard of a stripe. It never changes, so its checksums say all about it.
    pub fn is_shard(&self) -> bool {
        wire::stripes::ShardLabel::is_in(self.last)
    }

    /// Returns the mark of a replica or shard that has only the content of snapshots.
    pub fn prune_mark(&self) -> Option<PruneMark> {
        PruneMark::of(self.file_end)
    }

    /// Pruning changes blocks without a record, so a former member that returns has to compare all of them.
    pub fn set_prune_mark(&mut self, mark: PruneMark) {
        (self.file_end, self.last_full_ver, self.missed) = (mark.file_end(), UNKNOWN_VERSION, None);
    }

    /// Applies an accepted write of seq `last` + 1. The caller has checked that it is the next one.
    pub fn apply_write(&mut self, h: &WriteHeader) {
        assert!(h.seq == self.last.next(), "records must be applied in sequence without gaps");
        self.last = h.seq;
        self.file = h.file;
        self.written = self.written.max(h.epoch);
        self.promised = self.promised.max(h.epoch);
        self.observe_view(h.ver, h.has_flag(flags::DEGRADED));
        self.session = h.session;
        self.file_end = h.file_end;
        self.mtime = h.mtime;
        self.truncate_gen = h.truncate_gen;
        self.ops.note(h);
        let rec = RecordRange { seq: h.seq, offset: h.offset, length: h.length };
        self.tail.push(rec);
        let missed = self.missed.as_mut().map(|m| &mut m.regions);
        let origin = self.resync_base.as_mut().map(|o| &mut o.regions);
        missed.into_iter().chain(origin).for_each(|regions| regions.insert(h.offset, h.length));
        if let Some(r) = &mut self.recent {
            if r.len() >= RECENT_MAX {
                self.recent = None;
            } else {
                r.push(rec);
            }
        }
        self.advance_watermarks(h.stable, h.flushed);
    }

    /// Adopts metadata from the resync source, which is the only information about records up to the base: their
    /// shared-writer operations, and the file and its size as of the source's newest record. Newer records of this
    /// replica take precedence.
    pub fn adopt_source_metadata(&mut self, source: &ReplicaReport) {
        if let Some(j) = self.joining {
            self.ops.adopt_from_source(&source.ops, j.base);
        }
        if self.file.is_some() && self.last >= source.last {
            return;
        }
        self.adopt_file_end(source);
    }

    /// Adopts the file and its size from the newest record of `source`.
    pub fn adopt_file_end(&mut self, source: &ReplicaReport) {
        self.file = source.file;
        // The source may have reported before this replica was pruned.
        self.file_end = if self.prune_mark().is_some() { self.file_end } else { source.file_end };
        self.mtime = source.mtime;
        self.truncate_gen = source.truncate_gen;
    }

    /// Records the view version of a request and whether that view is degraded. Call this before applying the request's
    /// `stable`: the tail at that moment is exactly what a replica that has just left may lack.
    pub fn observe_view(&mut self, ver: ViewVer, degraded: bool) {
        if ver < self.ver {
            return; // The sender has a stale view.
        }
        self.ver = ver;
        if !degraded {
            self.last_full_ver = ver;
            self.missed = None;
        } else if self.missed.is_none() {
            self.missed = Some(MissedWrites { since: self.last_full_ver, regions: self.tail_regions() });
        }
    }

    /// Returns the regions that may have changed since a replica was a member under `ver`, or `None` if that is
    /// unknown.
    pub fn changed_since(&self, ver: ViewVer) -> Option<&Regions> {
        self.missed.as_ref().filter(|m| m.since <= ver).map(|m| &m.regions)
    }

    /// Describes this replica as the base for a join on the same server. If it went through a power loss or was never a
    /// member, any page may differ. Returns `None` if it is corrupt.
    pub fn as_resync_base(&self, rules: &Rules) -> Option<ResyncBase> {
        let unknown = ResyncBase::unknown();
        match self.joining {
            _ if self.corrupt => None,
            _ if self.unclean && rules.unclean_are_compared => Some(unknown),
            Some(_) => Some(self.resync_base.clone().unwrap_or(unknown)),
            None => Some(ResyncBase { ver: self.ver, regions: self.tail_regions() }),
        }
    }

    /// Returns the state to store in the trash: the file and its size. `mtime` is the deletion time in ns since 1970.
    pub fn trashed(&self, mtime: i64) -> ReplicaState {
        ReplicaState { file: self.file, file_end: self.file_end, mtime, ..ReplicaState::new(self.chunk, TRASHED) }
    }

    /// Returns the regions written by records that other members may lack.
    fn tail_regions(&self) -> Regions {
        self.tail.iter().map(|r| (r.offset, r.length)).collect()
    }

    /// Marks the join as complete: the replica is now a member.
    pub fn end_join(&mut self) {
        self.joining = None;
        self.resync_base = None;
    }

    /// Advances `stable` and `flushed` to the values from a request. Values beyond `last` are ignored.
    pub fn advance_watermarks(&mut self, stable: Seq, flushed: Seq) {
        if stable <= self.last && stable > self.stable {
            self.stable = stable;
            self.tail.retain(|r| r.seq > stable);
        }
        if flushed <= self.last && flushed > self.flushed {
            self.flushed = flushed;
            match &mut self.recent {
                Some(r) => r.retain(|r| r.seq > flushed),
                None if flushed == self.last => self.recent = Some(Vec::new()),
                None => {}
            }
        }
    }
}

/// Durable state of the server as a whole.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct ServerState {
    /// Permanently blocked sessions, each with the epoch of its fence.
    pub blocked: BTreeMap<SessionId, LeaseEpoch>,
    /// Sessions below this id are refused like blocked ones.
    pub low_water: SessionId,
    /// Highest chunk fence stored against each session; every read lease granted to the session carries it. The entry
    /// for `SessionId::NONE` applies to all sessions.
    pub fenced: BTreeMap<SessionId, LeaseEpoch>,
    /// Chunk ids up to this one existed when the server last registered after a power loss. An absent initial replica
    /// of such a chunk counts as lost rather than empty.
    pub absent_mark: ChunkId,
    /// Sessions that are refused without an entry in `blocked`. Unless it is the default, which it is below feature
    /// level 3, it is stored after the other fields.
    #[serde(skip)]
    pub ended: EndedSessions,
    /// What was on disk when each of these blocked sessions could no longer write. Unless it is empty, which it is below
    /// feature level 7, it is stored after `ended`.
    #[serde(skip)]
    pub witnessed: BTreeMap<SessionId, Witnessed>,
    /// `None` below feature level 16. Otherwise it is stored after `witnessed`.
    #[serde(skip)]
    pub intents: Option<crate::intents::WriteIntents>,
}

/// Identifies the replicas that were intact when a session's block became durable. The block made all earlier records
/// durable too, so no later power loss takes a record of that session from them.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Witnessed {
    /// The highest promised epoch among the replicas that were already unclean. An unclean replica's epoch never changes.
    pub unclean_through: Option<LeaseEpoch>,
    /// [`ServerState::absent_mark`] at that time.
    pub absent_mark: ChunkId,
}
