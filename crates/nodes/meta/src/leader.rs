//! The leader's in-memory state: leases, fences, takeovers, joins, and the status of servers and sessions. It is
//! rebuilt in every term from what sessions and servers report when they attach and register (L6).

use crate::address_updates::{AddressChanges, Sent};
use crate::budget::Discarded;
use crate::chunk_sets::{ChunkSet, LastRecords, TakeoverQueue};
use crate::file_table::{FileTable, Holders};
use crate::grant_checks::FenceScan;
use crate::limits::{DEAD_AFTER_RESET, RECALL_STALL_TIMEOUT, RECALL_TOTAL_TIMEOUT, SERVER_TIMEOUT};
use crate::placing::Placing;
use crate::reclaim::{Reclaims, RevokedWriter};
use crate::suspects::Suspects;
use meta_state::AdminState;
use placement::Rule;
use replica::sequencer::Sequencer;
use replica::takeover::{Retry, Seal, Servers, Takeover};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use types::{ChunkId, CsId, Incarnation, InodeId, LeaseEpoch, Member, Nanos, SessionId, Term, View};
use wire::LeaseKind;
use wire::load::Load;
use wire::server::{Site, Space};

/// A session that has attached in this term.
#[derive(Clone, Debug)]
pub(crate) struct Attached {
    pub incarnation: Incarnation,
    pub last_seen: Nanos,
    /// When the connection broke, if no message has arrived since.
    pub reset: Option<Nanos>,
    /// True if the client process is known to be dead.
    pub dead: bool,
    /// Client timestamp of the latest `Attach`. A delayed older `Attach` does not reflect the leases that the client
    /// holds now.
    pub stamp: u64,
    /// The session's role in shared writing.
    pub sharing: wire::share::Sharing,
    /// The client's host and purpose, for display.
    pub description: String,
    /// The I/O load and latency of the client's applications.
    pub load: Load,
    pub addresses: Sent,
}

/// A lease that was granted in this term or redeclared from an earlier one.
#[derive(Clone, Debug)]
pub(crate) struct Held {
    pub kind: LeaseKind,
    pub epoch: LeaseEpoch,
    /// The epoch since which this session has held the file without another holder in between.
    pub exclusive_since: LeaseEpoch,
    /// The earlier lease of the same session that this one replaces.
    pub replaces: LeaseEpoch,
    /// For a write proxy, the share whose operations it executes.
    pub share: LeaseEpoch,
    pub recalled: Option<Recalled>,
    pub reclaims: Reclaims,
}

impl Held {
    pub fn new(kind: LeaseKind, epoch: LeaseEpoch) -> Held {
        let (replaces, share) = (LeaseEpoch::NONE, LeaseEpoch::NONE);
        Held { kind, epoch, exclusive_since: epoch, replaces, share, recalled: None, reclaims: Reclaims::default() }
    }
    /// Returns the record to keep when this lease is revoked from `session`, or `None` for a read lease.
    pub fn revoked(&self, session: SessionId) -> Option<RevokedWriter> {
        let Held { epoch, exclusive_since, reclaims, .. } = *self;
        (self.kind == LeaseKind::Write).then_some(RevokedWriter {
            session,
            epoch,
            exclusive_since,
            reclaims,
            min_epoch_proposed: false,
        })
    }
}

/// The recall of a lease that another session is waiting for.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Recalled {
    pub since: Nanos,
    pub sent: Nanos,
    /// When the holder last replied to the recall.
    pub last_reply: Nanos,
    /// When the holder last made progress.
    pub last_progress: Nanos,
    /// The remaining work that it reported then.
    pub remaining: u64,
}

impl Recalled {
    pub fn new(now: Nanos) -> Recalled {
        Recalled { since: now, sent: now, last_reply: now, last_progress: now, remaining: u64::MAX }
    }
    /// Returns true if the holder has reported that it is returning the lease.
    pub fn has_replied(&self) -> bool {
        self.remaining < u64::MAX
    }
    /// Returns true if the holder was silent for `timeout`, stopped making progress, or exceeded the total time limit.
    pub fn is_overdue(&self, now: Nanos, timeout: Nanos) -> bool {
        now.since(self.last_reply) >= timeout
            || now.since(self.last_progress) >= RECALL_STALL_TIMEOUT
            || now.since(self.since) >= RECALL_TOTAL_TIMEOUT
    }
    /// Records the remaining work that the holder reported.
    pub fn record_progress(&mut self, now: Nanos, left: u64) {
        self.last_reply = now;
        if left < self.remaining {
            self.remaining = left;
            self.last_progress = now;
        }
    }
}

/// A session that is waiting for a lease.
#[derive(Clone, Debug)]
pub(crate) struct Waiter {
    pub session: SessionId,
    pub want: LeaseKind,
}

/// A revoked lease whose holder has not acknowledged the revocation yet.
#[derive(Clone, Debug)]
pub(crate) struct Revoked {
    pub session: SessionId,
    pub epoch: LeaseEpoch,
    /// Epoch of the fence that revoked the lease.
    pub fence: LeaseEpoch,
    pub since: Nanos,
    pub sent: Nanos,
    /// True if the holder is unresponsive and the revocation was proposed to the log, so that later leaders know of it.
    pub min_epoch_proposed: bool,
    /// True once the revocation is committed and all chunks of the file are marked for fencing.
    pub fenced_all: bool,
}

/// The lease state of one file.
#[derive(Clone, Debug, Default)]
pub(crate) struct FileLease {
    pub holders: Holders,
    /// Waiting sessions. The leader also queues here, as `SessionId::GROUP`, when it needs the file without holders.
    pub queue: VecDeque<Waiter>,
    /// Pending layout changes. Each has one `SessionId::GROUP` entry in `queue`.
    pub layouts: VecDeque<crate::propose::PendingRead>,
    pub revoked: Vec<Revoked>,
    /// Sessions with an unacknowledged revocation, each with the time until which its kernel may still serve cached
    /// pages.
    pub cached_until: BTreeMap<SessionId, Nanos>,
    /// Chunks that must be taken over before the next grant.
    pub suspects: Suspects,
    pub fence_scan: Option<FenceScan>,
    /// The most recently revoked writer, until the next grant.
    pub last_writer: Option<RevokedWriter>,
    /// Attribute queries that are waiting for the writer.
    pub stats: Vec<crate::propose::PendingRead>,
    /// The next writer, and the attribute invalidations that must complete before it gets the lease.
    pub invalidating: Option<(SessionId, Vec<crate::attr_cache::Wait>)>,
    /// Set while several sessions write the file through a write proxy.
    pub share: Option<crate::share::Share>,
    pub contention: crate::share::Contention,
    /// A size query sent to the write proxy, which replies without returning its lease.
    pub end_query: Option<crate::share::EndQuery>,
    /// Write proxy leases that are not known to have ended.
    pub proxy_leases: Vec<crate::share::ProxyLease>,
}
impl FileLease {
    pub fn writer(&self) -> Option<(SessionId, LeaseEpoch)> {
        self.holders.iter().find(|(_, h)| h.kind == LeaseKind::Write).map(|(s, h)| (*s, h.epoch))
    }
    /// Returns true if the session's read lease can be upgraded to a write lease without being returned first. That is
    /// not possible if chunks need a takeover, which requires that the file has no holders.
    pub fn may_upgrade(&self, session: SessionId) -> bool {
        let reads = |h: &Held| h.kind == LeaseKind::Read && h.recalled.is_none();
        self.holders.get(&session).is_some_and(reads) && self.suspects.is_empty() && self.revoked.is_empty()
    }
    /// Returns true if a writer was revoked and the file size is unknown until its chunks have been taken over. `busy`
    /// means that such a takeover is in progress.
    pub fn is_recovering_end(&self, busy: bool) -> bool {
        self.revoked.iter().any(|d| !d.fenced_all)
            || (self.last_writer.is_some() && (busy || (self.holders.is_empty() && !self.suspects.is_empty())))
    }
    /// Removes the session's lease requests and unacknowledged revocations. Returns true if it had any.
    pub fn forget_waits_of(&mut self, session: SessionId) -> bool {
        let before = self.queue.len() + self.revoked.len();
        self.queue.retain(|w| w.session != session);
        self.revoked.retain(|d| d.session != session);
        self.queue.len() + self.revoked.len() < before
    }
    pub fn has_waiters(&self) -> bool {
        !self.queue.is_empty() || !self.stats.is_empty()
    }
    pub fn is_idle(&self) -> bool {
        self.holders.is_empty() && self.has_only_holders()
    }
    /// Returns true if no timer runs for the file, and nobody waits for it.
    pub fn is_quiet(&self) -> bool {
        self.has_only_holders() && self.invalidating.is_none() && self.holders.values().all(|h| h.recalled.is_none())
    }
    fn has_only_holders(&self) -> bool {
        self.queue.is_empty()
            && self.revoked.is_empty()
            && self.cached_until.is_empty()
            && self.suspects.is_empty()
            && self.last_writer.is_none()
            && self.stats.is_empty()
            && self.share.is_none()
            && self.proxy_leases.is_empty()
            && self.end_query.is_none()
    }
}

/// A session fence in progress. See `docs/internals/protocols/sessions-and-leases.md`.
#[derive(Clone, Debug)]
pub(crate) struct SessionFence {
    pub epoch: LeaseEpoch,
    pub acked_by: BTreeSet<CsId>,
    pub sent: Nanos,
    /// How often the fence has been sent.
    pub attempts: u32,
    /// When a sweep last had the budget for it.
    pub checked: Nanos,
    pub committed: bool,
    pub settling: bool,
    /// True if the client process is known to be dead.
    pub dead: bool,
    /// Until this time, a client that is unaware of the fence may still read from servers that have not received it
    /// either.
    pub reads_until: Nanos,
    /// Chunks reported with a tail or an unusable replica that have not been taken over yet. The sizes of their files
    /// are unknown.
    pub chunks: ChunkSet,
    /// The files that the session may still write, itself or through a proxy. `None` if they were not declared to this
    /// leader.
    pub writable: Option<Vec<InodeId>>,
}
impl SessionFence {
    /// Returns true for about a second, in which running servers normally acknowledge the fence.
    pub fn is_recent(&self) -> bool {
        self.attempts < 5
    }
    /// Returns true if the client may still be reading, unaware of the fence.
    pub fn may_still_read(&self, now: Nanos) -> bool {
        !self.dead && now < self.reads_until
    }
}

/// A takeover in progress.
pub(crate) struct Running {
    pub takeover: Takeover,
    pub ino: InodeId,
    pub restarts: u32,
}

/// A takeover that is scheduled to restart.
#[derive(Clone, Copy, Debug)]
pub(crate) struct DelayedTakeover {
    pub ino: InodeId,
    pub at: Nanos,
    /// Number of restarts so far.
    pub restarts: u32,
    pub retry: Retry,
}

/// A join that the leader drives because the chunk has no writer.
pub(crate) struct LeaderJoin {
    pub ino: InodeId,
    pub seq: Sequencer,
    pub member: Member,
    pub since: Nanos,
    /// True if the joining replica is fully synced. No new lease is granted until it has become a member.
    pub ready: bool,
    pub committing: bool,
}

/// The leader's view of a chunk server.
#[derive(Clone, Debug)]
pub(crate) struct Server {
    pub incarnation: Incarnation,
    pub addr: String,
    pub host: String,
    /// The location that the server reported to this metadata server, if any.
    pub site: Option<Site>,
    /// Replicas that it is resyncing, with the bytes copied so far.
    pub resyncing: Vec<(ChunkId, u64)>,
    /// Evidence that the server is unresponsive.
    pub suspicion: crate::witnesses::Suspicion,
    pub last_seen: Nanos,
    pub reset: Option<Nanos>,
    /// True if the server's parent process reported its death.
    pub confirmed_dead: bool,
    /// True if clients were notified that the server is down.
    pub down_announced: bool,
    pub space: Space,
    /// Bytes reserved as a margin that new replicas must not use.
    pub reserved: u64,
    /// The load on its disk.
    pub load: Load,
    /// Since when its disk has been much slower than the others.
    pub slow_since: Option<Nanos>,
    /// The server counts as slow until this time, after its disk was slow for long enough.
    pub slow_until: Nanos,
    pub last_error: String,
    /// True if the server has registered in this term.
    pub registered: bool,
    /// Number of replicas assigned to the server when it last reported its usage.
    pub replicas: u64,
    /// Its administrative state.
    pub admin_state: AdminState,
    /// When its chunks were last marked for takeover because of unclean replicas.
    pub swept: Nanos,
    /// Incarnation and address of the write proxy in the server's process, or `NONE` if there is none.
    pub proxy: (Incarnation, String),
    pub addresses: Sent,
    /// The tombstone at which its deletions continue.
    pub next_deletion: (ChunkId, types::ReplicaId),
}
impl Server {
    /// Returns the bytes available for new replicas.
    pub fn free(&self) -> u64 {
        self.space.capacity.saturating_sub(self.reserved).saturating_sub(self.space.allocated)
    }
    pub fn tier(&self) -> u8 {
        self.site.as_ref().map_or(0, |s| s.tier)
    }
    /// Returns true if the server's disk is slow and should be avoided where possible.
    pub fn is_slow(&self, now: Nanos) -> bool {
        now < self.slow_until
    }
    pub fn is_dead(&self, now: Nanos) -> bool {
        self.confirmed_dead
            || self.reset.is_some_and(|t| now.since(t) >= DEAD_AFTER_RESET)
            || now.since(self.last_seen) >= SERVER_TIMEOUT
    }
}

/// A lease holder's unconfirmed complaint about a member.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Complaint {
    pub first: Nanos,
    pub newest: Nanos,
}

/// All state that exists only on the leader, for one term.
pub(crate) struct Leader {
    pub term: Term,
    pub since: Nanos,
    counter: u64,
    pub attached: BTreeMap<SessionId, Attached>,
    /// True once every session has either declared its leases or been fenced.
    pub all_declared: bool,
    /// Sessions of earlier terms that may have done neither.
    pub undeclared: Vec<SessionId>,
    pub nodes: BTreeMap<Incarnation, SessionId>,
    pub files: FileTable,
    /// Sessions that may have a file open without holding a lease on it.
    pub openers: crate::openers::Openers,
    /// Files whose waiters must be re-evaluated.
    pub dirty: BTreeSet<InodeId>,
    /// The file at which that continues after a turn has run out of budget.
    pub next_dirty: InodeId,
    pub lasts: LastRecords,
    pub fences: BTreeMap<SessionId, SessionFence>,
    /// The number of fences that were started in this term.
    pub fences_started: u64,
    pub fence_pacing: crate::fence_pacing::FencePacing,
    pub final_fences: crate::fencing::FinalFences,
    pub retirement: crate::retirement::Retirement,
    pub takeovers: BTreeMap<ChunkId, Running>,
    /// Takeovers that have not sent their first messages yet.
    pub new_takeovers: Vec<ChunkId>,
    pub takeover_queue: TakeoverQueue,
    pub unmarked: crate::suspects::Unmarked,
    pub delayed_takeovers: BTreeMap<ChunkId, DelayedTakeover>,
    /// The result of each chunk's last takeover, if that left an unresponsive member in the view. At most
    /// [`SEALS_MAX`](crate::limits::SEALS_MAX) entries.
    pub seals: BTreeMap<ChunkId, Seal>,
    pub joins: BTreeMap<ChunkId, LeaderJoin>,
    /// Surplus members to drop once the other members have verified their replicas.
    pub trims: BTreeMap<ChunkId, crate::trim::Trim>,
    /// Number of verification requests so far.
    pub verifications: u64,
    /// Servers for which `DropCs` is proposed but not yet applied.
    pub dropping: BTreeSet<CsId>,
    /// Chunks with a view change that is proposed but not yet applied.
    pub changing: ChunkSet,
    pub complaints: BTreeMap<(ChunkId, Member), Complaint>,
    /// Members to drop unless they reply during the takeover of their chunk.
    pub unwanted: BTreeSet<(ChunkId, Member)>,
    pub join_began: BTreeMap<ChunkId, Nanos>,
    /// Replicas that were unclean or resyncing in their server's latest inventory.
    pub unusable: BTreeSet<(CsId, ChunkId)>,
    /// Servers that have sent a complete inventory in this term.
    pub inventoried: BTreeSet<CsId>,
    /// For each file, the number of unapplied proposals that a grant must wait for: size updates, truncations and
    /// unlinks.
    pub pending_updates: BTreeMap<InodeId, u32>,
    /// For each directory entry, the number of unapplied operations that create, remove or rename it.
    pub pending_entries: BTreeMap<crate::namespace::Name, u32>,
    /// Operations that are waiting for one of those entries.
    pub deferred: Vec<crate::propose::PendingRead>,
    /// The clients' attribute caches. `held_back` holds the operations that are waiting for invalidations.
    pub attr_caches: crate::attr_cache::AttrCaches,
    pub held_back: Vec<crate::namespace::HeldBack>,
    /// True while a `Reap` command is in flight.
    pub reaping: bool,
    /// Number of size queries sent to write proxies so far.
    pub end_queries: u64,
    /// Sessions to block as soon as no write proxy can execute operations for them.
    pub pending_blocks: BTreeSet<SessionId>,
    /// Sessions that detached cleanly and whose `CloseSession` is not yet applied.
    pub closing: BTreeSet<SessionId>,
    pub throttle: crate::throttle::Throttle,
    pub jobs: crate::jobs::Jobs,
    pub failures: crate::failures::Failures,
    /// The highest feature level that this leader has proposed.
    pub proposed_level: u8,
    /// True until a restore has been reconciled with the chunk servers.
    pub is_restoring: bool,
    pub salvage: crate::salvage::Salvage,
    pub pressure: crate::capacity::Pressure,
    pub coordinator: crate::nodes::Coordinator,
    pub ha_watchers: crate::ha::Watchers,
    pub backlog: crate::backlog::Backlog,
    pub address_changes: AddressChanges,
    pub census: crate::census::Counting,
    pub deletions: crate::deletions::Deletions,
}

impl Leader {
    pub fn new(term: Term, now: Nanos) -> Leader {
        Leader {
            term,
            since: now,
            counter: 0,
            attached: BTreeMap::new(),
            all_declared: false,
            undeclared: Vec::new(),
            nodes: BTreeMap::new(),
            files: FileTable::default(),
            openers: crate::openers::Openers::default(),
            dirty: BTreeSet::new(),
            next_dirty: InodeId::NONE,
            lasts: LastRecords::default(),
            fences_started: 0,
            fences: BTreeMap::new(),
            fence_pacing: Default::default(),
            final_fences: Default::default(),
            retirement: crate::retirement::Retirement::new(now),
            takeovers: BTreeMap::new(),
            new_takeovers: Vec::new(),
            takeover_queue: Default::default(),
            unmarked: Default::default(),
            delayed_takeovers: BTreeMap::new(),
            seals: BTreeMap::new(),
            joins: BTreeMap::new(),
            trims: BTreeMap::new(),
            verifications: 0,
            dropping: BTreeSet::new(),
            changing: ChunkSet::default(),
            complaints: BTreeMap::new(),
            unwanted: BTreeSet::new(),
            join_began: BTreeMap::new(),
            unusable: BTreeSet::new(),
            inventoried: BTreeSet::new(),
            pending_updates: BTreeMap::new(),
            pending_entries: BTreeMap::new(),
            deferred: Vec::new(),
            attr_caches: crate::attr_cache::AttrCaches::default(),
            held_back: Vec::new(),
            reaping: false,
            end_queries: 0,
            pending_blocks: BTreeSet::new(),
            closing: BTreeSet::new(),
            throttle: Default::default(),
            jobs: Default::default(),
            failures: Default::default(),
            proposed_level: 0,
            is_restoring: false,
            salvage: Default::default(),
            pressure: Default::default(),
            coordinator: Default::default(),
            ha_watchers: Default::default(),
            backlog: Default::default(),
            address_changes: Default::default(),
            census: Default::default(),
            deletions: Default::default(),
        }
    }
    /// Ends the term. Freeing millions of entries at once would stall the event loop.
    pub fn discard(self, discarded: &mut Discarded) {
        self.files.discard(discarded);
        discarded.add(self.lasts.into_entries());
        discarded.add(self.takeover_queue.chunks.into_entries());
        discarded.add(self.unusable);
    }
    /// Returns a new epoch that is higher than all earlier ones.
    pub fn mint(&mut self) -> LeaseEpoch {
        self.counter += 1;
        LeaseEpoch::new(self.term, self.counter)
    }
    /// Returns the most recently minted epoch.
    pub fn newest(&self) -> LeaseEpoch {
        LeaseEpoch::new(self.term, self.counter)
    }
    /// Records that `fence` revokes a lease. The lease counts as held until the holder acknowledges the revocation or
    /// all chunks are fenced. `sent` is when the holder was last notified. The holder may still have the file open.
    pub fn record_revocation(
        &mut self,
        ino: InodeId,
        session: SessionId,
        epoch: LeaseEpoch,
        fence: LeaseEpoch,
        (since, sent): (Nanos, Nanos),
    ) {
        self.openers.insert(ino, session);
        let d = Revoked { session, epoch, fence, since, sent, min_epoch_proposed: false, fenced_all: false };
        self.file(ino).revoked.push(d);
    }
    pub fn file(&mut self, ino: InodeId) -> &mut FileLease {
        self.dirty.insert(ino);
        self.files.get_or_create(ino)
    }
    /// Returns the oldest fence that revoked a lease of each session without its acknowledgement.
    pub fn unacknowledged_fences(&self) -> BTreeMap<SessionId, LeaseEpoch> {
        let mut oldest = BTreeMap::new();
        for d in self.files.active().flat_map(|(_, f)| &f.revoked) {
            oldest
                .entry(d.session)
                .and_modify(|fence: &mut LeaseEpoch| *fence = d.fence.min(*fence))
                .or_insert(d.fence);
        }
        oldest
    }
    /// Returns the epoch up to which the session knows of all its revocations.
    pub fn settled(&self, session: SessionId) -> LeaseEpoch {
        let revoked = self.files.active().flat_map(|(_, f)| &f.revoked).filter(|d| d.session == session);
        self.settled_before(session, revoked.map(|d| d.fence).min())
    }
    /// Like [`Self::settled`], given the session's entry in [`Self::unacknowledged_fences`].
    pub fn settled_before(&self, session: SessionId, fence: Option<LeaseEpoch>) -> LeaseEpoch {
        // This leader does not know the fences of the term from which a lease was redeclared.
        let redeclared = self.files.leases_of(session).next().map(|(epoch, _)| epoch).filter(|e| e.term() < self.term);
        redeclared.into_iter().chain(fence.map(|fence| LeaseEpoch(fence.0 - 1))).fold(self.newest(), LeaseEpoch::min)
    }
    /// Returns true if the member's replica is not known to be clean and complete.
    pub fn is_unverified(&self, chunk: ChunkId, m: &Member) -> bool {
        !self.inventoried.contains(&m.cs) || self.unusable.contains(&(m.cs, chunk))
    }
    /// Returns true if a replica may be added to this view, with or without replacing others.
    ///
    /// A fenced session that is unaware of its fence can keep reading with read leases from members that have not
    /// received the fence either, and a later fence on a view with different members need not reach those. Once `min`
    /// members have acknowledged the fence, the rest are too few for a read in this view or in any larger earlier one
    /// (L5).
    pub fn may_grow(&self, view: &View, min: u8, now: Nanos) -> bool {
        self.fences.values().filter(|f| f.committed && f.may_still_read(now)).all(|f| {
            let heard = view.members.iter().filter(|m| f.acked_by.contains(&m.cs)).count();
            heard >= usize::from(min)
        })
    }
    /// Returns true if a takeover of the chunk is running, queued or scheduled to restart.
    pub fn is_taking_over(&self, chunk: ChunkId) -> bool {
        self.takeovers.contains_key(&chunk)
            || self.delayed_takeovers.contains_key(&chunk)
            || self.takeover_queue.chunks.contains(&chunk)
    }
    /// Returns true if the file has an unapplied update, or a takeover that is running or scheduled to restart.
    pub fn is_busy(&self, ino: InodeId) -> bool {
        self.pending_updates.contains_key(&ino) || self.started_takeovers(ino).next().is_some()
    }
    /// Like [`Self::is_busy`], but a takeover that is still in the queue counts too.
    pub fn is_busy_or_queued(&self, ino: InodeId) -> bool {
        self.is_busy(ino) || self.takeover_queue.chunks.of_file(ino).next().is_some()
    }
    /// Returns the file's chunks with a takeover that is running or scheduled to restart.
    pub fn started_takeovers(&self, ino: InodeId) -> impl Iterator<Item = ChunkId> {
        let running = self.takeovers.iter().filter(move |(_, t)| t.ino == ino).map(|(c, _)| *c);
        running.chain(self.delayed_takeovers.iter().filter(move |(_, t)| t.ino == ino).map(|(c, _)| *c))
    }
}

/// The chunk servers as seen by a takeover in one file.
pub(crate) struct ServersFor<'a> {
    pub placing: Placing<'a>,
    pub rule: Rule,
    pub seed: u64,
    pub holders_gone: bool,
}
impl Servers for ServersFor<'_> {
    fn is_dead(&self, cs: CsId) -> bool {
        self.placing.servers.get(&cs).is_none_or(|s| s.is_dead(self.placing.now))
    }
    fn choose(&self, n: usize, members: &[CsId]) -> Vec<CsId> {
        self.placing.choose_urgent(n, self.rule, members, self.seed)
    }
    fn have_holders_stopped(&self) -> bool {
        self.holders_gone
    }
    fn has_ended(&self, session: SessionId) -> bool {
        self.placing.state.session(session).is_none_or(|s| s.block.is_some())
    }
    fn witnesses(&self, session: SessionId) -> Vec<CsId> {
        let state = self.placing.state;
        let in_service = |cs: &CsId| !matches!(state.admin_state(*cs), AdminState::Releasing | AdminState::Dropped);
        state.fence_witnesses(session).into_iter().flatten().filter(in_service).collect()
    }
}
