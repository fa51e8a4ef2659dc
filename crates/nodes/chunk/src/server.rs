//! The chunk server node: its state, input dispatch and the handling of store completions.

use crate::config::ChunkConfig;
use crate::digests::PageDigest;
use crate::linger::Linger;
use crate::mds_link::MdsLink;
use crate::pull::Pull;
use crate::rate_limit::RateLimit;
use crate::resync::PullKind;
use crate::rollback::Rollback;
use crate::scrub::{Pace, Scrubber, Task};
use crate::tails::Tails;
use crate::trash::Trash;
use crate::volatile::{Requester, VolatileState};
use chunk_store::{ChunkStore, Done, Extent, OpenOptions, StoreError, Ticket};
use host::disk::{Directory, Ring};
use host::node::{Effects, Input, Node};
use replica::member::{ReplicaContext, is_blocked};
use replica::read_leases::ReadLeases;
use replica::state::ReplicaState;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use types::{BLOCK, ChunkId, CsId, LeaseEpoch, Nanos, NodeId, ReplicaId, Seq, SessionId};
use wire::admin::AdminMsg;
use wire::events::Kind;
use wire::load::Load;
use wire::server::Space;
use wire::volume::{USAGE_CHUNKS_MAX, VolumeMsg};
use wire::{DataCtl, DataMsg, Msg, Refusal, ReplicaReply};

/// Retry interval for writes that are waiting for space, in case no disk completion triggers a retry.
const RETRY_INTERVAL: Nanos = Nanos::from_millis(10);

/// What to do when a change to a replica has been stored.
#[derive(Debug)]
pub(crate) enum Continuation {
    Nothing,
    FenceStored(LeaseEpoch),
    State(Requester),
    JoinStarted,
    Piece(u32),
    Copied,
    Converged { reply: NodeId, epoch: LeaseEpoch },
    ReplaceBegun,
    Replaced { reply: NodeId, epoch: LeaseEpoch },
}

/// What to do when the server state has been stored.
#[derive(Debug)]
pub(crate) enum ServerContinuation {
    Nothing,
    Fence(ChunkId, LeaseEpoch),
    Session(SessionId, LeaseEpoch),
    Registered,
}

/// A requested flush.
#[derive(Debug)]
pub(crate) struct FlushJob {
    /// The sender and id of the flush request, or `None` for write acknowledgements that wait for durability.
    pub reply: Option<(NodeId, u64)>,
    /// For each request, the replica's last record when the flush started, or the refusal.
    pub parts: Vec<(Requester, Result<Seq, Refusal>)>,
}

/// A leader's request to confirm replicas once they are fully durable.
#[derive(Debug)]
pub(crate) struct VouchJob {
    pub reply: NodeId,
    pub number: u64,
    pub copies: Vec<(ChunkId, ReplicaId)>,
}

/// The operation that a store ticket belongs to.
#[derive(Debug)]
pub(crate) enum Work {
    Patch { chunk: ChunkId, copy: ReplicaId, then: Continuation },
    Write { chunk: ChunkId, copy: ReplicaId, session: SessionId, bytes: u64 },
    Read { requester: Requester, id: u64, offset: u32, length: u32, read_lease: bool },
    CopyRead { requester: Requester, id: u64, offset: u32, length: u32, wanted: PullKind },
    Compare { chunk: ChunkId, to: ReplicaId, id: u32, theirs: Vec<PageDigest> },
    Flush(Vec<FlushJob>, Vec<VouchJob>),
    PullFlush { chunk: ChunkId, to: ReplicaId, last: Seq },
    Server(ServerContinuation),
    Deleted { reply: NodeId, chunk: ChunkId, copy: ReplicaId },
    Stop,
    Distrusted,
    Scrub(Task),
}

/// A chunk fence whose reply is pending, or was sent and may be requested again.
#[derive(Debug)]
pub(crate) struct FenceWait {
    pub reply: NodeId,
    /// When the read leases granted before the fence was stored expire.
    pub until: Nanos,
    /// Number of changes that are not yet durable.
    pub storing: u32,
    pub answered: bool,
    /// The fence marked an unclean replica as clean.
    pub cleared: bool,
}
/// A session fence whose reply is pending.
#[derive(Debug)]
pub(crate) struct SessionWait {
    pub reply: NodeId,
    pub until: Nanos,
    pub storing: bool,
}

/// A chunk server.
pub struct ChunkServer {
    pub(crate) cfg: ChunkConfig,
    pub(crate) store: ChunkStore,
    pub(crate) sfx: chunk_store::Effects,
    next_ticket: u64,
    pub(crate) works: BTreeMap<u64, Work>,
    pub(crate) volatile: BTreeMap<ChunkId, VolatileState>,
    /// Chunks whose pending acknowledgements may have become due.
    pub(crate) dirty: BTreeSet<ChunkId>,
    pub(crate) read_leases: ReadLeases,
    /// Bytes of writes in flight to the store, per session.
    pub(crate) outstanding: BTreeMap<SessionId, u64>,
    pub(crate) backlog: crate::backlog::Backlog,
    pub(crate) linger: Linger,
    pub(crate) flushes: Vec<FlushJob>,
    pub(crate) vouches: Vec<VouchJob>,
    /// Resync pieces that arrived while the store had no space.
    pub(crate) held_pieces: VecDeque<(NodeId, DataMsg)>,
    pub(crate) fences: BTreeMap<(ChunkId, LeaseEpoch), FenceWait>,
    pub(crate) session_fences: BTreeMap<(SessionId, LeaseEpoch), SessionWait>,
    pub(crate) pulls: BTreeMap<ChunkId, Pull>,
    pub(crate) next_piece: u32,
    pub(crate) rate_limit: RateLimit,
    pub(crate) trash: Trash,
    pub(crate) mds_link: MdsLink,
    pub(crate) rollback: Rollback,
    pub(crate) tails: Tails,
    pub(crate) scrubber: Scrubber,
    pub(crate) last_error: String,
    pub(crate) disk_reporter: crate::disk_report::DiskReporter,
    /// Recent disk load.
    pub(crate) load: Load,
    /// The non-default cluster settings for chunk servers, as last sent by the leader.
    pub(crate) settings: Vec<(String, String)>,
    pub(crate) store_upkeep: crate::store_upkeep::StoreUpkeep,
    /// Bytes fetched from other servers by this incarnation.
    pub(crate) fetched: u64,
    failed: Option<String>,
    /// The failure has been reported to the leader.
    failure_reported: bool,
    stopping: bool,
    stopped: bool,
    log: Vec<String>,
}

impl ChunkServer {
    /// Opens the store in `dir` and starts a new incarnation. `ring` is the shared memory that outlives this process.
    /// Errors come from the store, and each suggests a remedy.
    pub fn open(
        dir: &mut dyn Directory,
        ring: Option<Box<dyn Ring>>,
        cfg: ChunkConfig,
    ) -> Result<ChunkServer, StoreError> {
        let options = OpenOptions {
            cluster: Some(cfg.cluster),
            cs: Some(cfg.cs),
            incarnation: cfg.incarnation,
            max_files: cfg.max_files,
            overlay_bytes: cfg.overlay_bytes,
            cache_bytes: cfg.cache_bytes,
            map_cache_bytes: cfg.map_cache_bytes,
            ..OpenOptions::new(cfg.boot)
        };
        let (store, report) = chunk_store::open(dir, ring, options)?;
        let mut scrubber = Scrubber::new(cfg.pace, cfg.now, store.scrub_progress());
        scrubber.report_startup_corruption(cfg.cs, &report);
        Ok(ChunkServer {
            read_leases: ReadLeases::new(cfg.now, &cfg.rules),
            tails: Tails::default(),
            rollback: Rollback::default(),
            rate_limit: RateLimit::default(),
            trash: Trash::from_store(&store),
            scrubber,
            mds_link: MdsLink::new(&cfg, report.memory_lost || report.replicas_lost),
            cfg,
            store,
            sfx: chunk_store::Effects::default(),
            next_ticket: 0,
            works: BTreeMap::new(),
            volatile: BTreeMap::new(),
            dirty: BTreeSet::new(),
            outstanding: BTreeMap::new(),
            backlog: Default::default(),
            linger: Linger::default(),
            flushes: Vec::new(),
            vouches: Vec::new(),
            held_pieces: VecDeque::new(),
            fences: BTreeMap::new(),
            session_fences: BTreeMap::new(),
            pulls: BTreeMap::new(),
            next_piece: 0,
            last_error: String::new(),
            disk_reporter: Default::default(),
            load: Load::default(),
            settings: Vec::new(),
            store_upkeep: Default::default(),
            fetched: 0,
            failed: None,
            failure_reported: false,
            stopping: false,
            stopped: false,
            log: report.events,
        })
    }

    /// Begins a clean shutdown. No further request is served, and [`Self::is_stopped`] becomes true once everything is
    /// durable and the store is marked clean.
    pub fn stop(&mut self, now: Nanos, fx: &mut Effects) {
        if self.stopping {
            return;
        }
        self.stopping = true;
        self.pulls.clear();
        let t = self.ticket();
        match self.store.stop(Ticket(t), &mut self.sfx) {
            Ok(()) => {
                self.works.insert(t, Work::Stop);
            }
            Err(e) => self.fail(&e.to_string()),
        }
        self.settle(now, fx);
    }
    /// Changes the scrub speed.
    pub fn set_pace(&mut self, pace: Pace, now: Nanos) {
        self.scrubber.set_pace(pace, now);
    }
    /// Sets the recent disk load, which the process that runs this node measures.
    pub fn set_load(&mut self, load: Load) {
        self.load = load;
    }
    /// The non-default cluster settings for chunk servers, as (name, value) pairs.
    pub fn settings(&self) -> &[(String, String)] {
        &self.settings
    }
    /// Updates the disk's free space, which changes as the store grows or other programs use the disk.
    pub fn set_disk_free(&mut self, bytes: u64) {
        self.cfg.disk_free = Some(bytes);
        self.store.report_disk_free(bytes);
    }
    /// See [`ChunkStore::set_disk_exhausted`].
    pub fn set_disk_exhausted(&mut self, exhausted: bool) {
        self.store.set_disk_exhausted(exhausted);
    }
    /// Reports that the store's files were removed or replaced. The server notifies the leader and exits.
    pub fn store_vanished(&mut self, now: Nanos, reason: &str, fx: &mut Effects) {
        self.fail(reason);
        self.settle(now, fx);
    }
    /// Identifies the disk that holds the store, so that the leader counts a shared disk only once.
    pub fn set_disk_id(&mut self, id: Option<wire::health::DiskId>) {
        self.disk_reporter.id = id;
    }
    /// See [`ChunkStore::withhold_space`].
    pub fn withhold_space(&mut self, withheld: bool) {
        self.store.withhold_space(withheld);
    }
    /// Queues an event for the cluster's event log.
    pub fn report_event(&mut self, kind: Kind, text: &str) {
        let cs = self.cfg.cs;
        self.scrubber.events.push(kind, cs, format!("chunk server {cs}: {text}"));
    }
    /// Whether the shutdown is complete and the process may exit.
    pub fn is_stopped(&self) -> bool {
        self.stopped
    }
    /// Returns the state of the replica of `chunk`.
    pub fn replica(&self, chunk: ChunkId) -> Option<&ReplicaState> {
        self.store.replica(chunk)
    }
    /// The store, for tools and checks.
    pub fn store(&self) -> &ChunkStore {
        &self.store
    }
    /// Whether the server is registered, has reconciled its inventory and is serving requests.
    pub fn is_ready(&self) -> bool {
        self.mds_link.registered && self.mds_link.reconciled && self.failed.is_none() && !self.stopping
    }
    /// Whether no store operation, pull or queued write is pending.
    pub fn is_idle(&self) -> bool {
        self.works.is_empty() && self.pulls.is_empty() && self.backlog.is_empty()
    }

    pub(crate) fn ticket(&mut self) -> u64 {
        self.next_ticket += 1;
        self.next_ticket
    }
    pub(crate) fn log(&mut self, line: String) {
        self.log.push(line);
    }
    /// Marks the store as failed. It is not used again.
    pub(crate) fn fail(&mut self, reason: &str) {
        if self.failed.is_none() {
            self.failed = Some(reason.to_owned());
            self.last_error = format!("disk failed: {reason}");
        }
    }
    /// Handles an error from the store and returns the refusal to send, if any. A temporary lack of space gets no
    /// reply, so that the sender retries.
    pub(crate) fn handle_store_error(&mut self, e: &StoreError) -> Option<Refusal> {
        match e {
            StoreError::Busy => None,
            StoreError::NoSpace { coming, .. } if *coming > 0 => None,
            StoreError::NoSpace { .. } if self.trash.bytes > 0 => {
                self.trash.space_needed = true;
                None
            }
            StoreError::NoSpace { .. } => {
                self.last_error = e.to_string();
                self.disk_reporter.refused = true;
                Some(Refusal::NoSpace)
            }
            StoreError::NoReplica(_) => Some(Refusal::NoReplica),
            StoreError::Corrupt { .. } => {
                self.last_error = e.to_string();
                self.log(e.to_string());
                Some(Refusal::BadCrc)
            }
            // An unreadable block is treated like a corrupt one. The rest of the replica is still served.
            StoreError::ReadFailed { .. } => {
                self.log(e.to_string());
                Some(Refusal::BadCrc)
            }
            StoreError::Stopped => Some(Refusal::Starting),
            StoreError::Failed(r) => {
                self.fail(&r.clone());
                Some(Refusal::Failed)
            }
            _ => {
                self.log(e.to_string());
                Some(Refusal::Failed)
            }
        }
    }

    /// Returns the refusal for all requests while the server is failed, starting or stopping.
    pub(crate) fn unavailable_reason(&self) -> Option<Refusal> {
        if self.failed.is_some() {
            Some(Refusal::Failed)
        } else if self.stopping || !self.mds_link.registered {
            Some(Refusal::Starting)
        } else {
            None
        }
    }
    pub(crate) fn replica_context(&self, chunk: ChunkId) -> ReplicaContext<'_> {
        let replica = self.store.replica(chunk);
        let resyncing = match (replica, self.volatile.get(&chunk)) {
            (Some(c), Some(l)) => l.copy == c.copy && l.resync.is_some(),
            _ => false,
        };
        ReplicaContext {
            rules: &self.cfg.rules,
            server: self.store.server(),
            replica,
            resyncing,
            reconciled: self.mds_link.reconciled,
        }
    }
    /// Returns the volatile state of the local replica. It is created on first use, with all stored records counted as
    /// held and those up to `flushed` as durable.
    pub(crate) fn volatile_state(&mut self, chunk: ChunkId) -> Option<&mut VolatileState> {
        let c = self.store.replica(chunk)?;
        let l = self.volatile.entry(chunk).or_insert_with(|| VolatileState::new(c.copy, c.last, c.flushed));
        if l.copy != c.copy {
            *l = VolatileState::new(c.copy, c.last, c.flushed);
        }
        Some(l)
    }

    /// Submits a change to a replica. `ends` is the replica's new last record, if the change moves it.
    pub(crate) fn patch(
        &mut self,
        chunk: ChunkId,
        state: Option<ReplicaState>,
        extents: Vec<Extent>,
        durable: bool,
        ends: Option<Seq>,
        then: Continuation,
    ) -> Result<(), StoreError> {
        // Content in the trash must not become visible through a new replica.
        self.purge(chunk)?;
        let t = self.ticket();
        // Initialize the volatile state first, so that it starts from the stored state rather than from this change.
        self.volatile_state(chunk);
        self.store.patch(Ticket(t), chunk, state, extents, durable, &mut self.sfx)?;
        let Some(l) = self.volatile_state(chunk) else { return Err(StoreError::NoReplica(chunk)) };
        l.submitted(t, ends, durable);
        let copy = l.copy;
        self.works.insert(t, Work::Patch { chunk, copy, then });
        Ok(())
    }
    /// Submits the server state to the store as a durable write.
    pub(crate) fn set_server(
        &mut self,
        state: replica::state::ServerState,
        then: ServerContinuation,
    ) -> Result<(), StoreError> {
        let t = self.ticket();
        self.store.set_server(Ticket(t), state, true, &mut self.sfx)?;
        self.works.insert(t, Work::Server(then));
        Ok(())
    }

    /// Builds the common part of a reply. It grants a read lease if `read_lease` is set and the replica is still
    /// servable.
    pub(crate) fn build_reply(
        &mut self,
        now: Nanos,
        a: &Requester,
        refusal: Option<Refusal>,
        read_lease: bool,
    ) -> ReplicaReply {
        let position = match self.volatile_state(a.chunk) {
            Some(l) if l.copy == a.copy => (l.held, l.durable.min(l.held)),
            _ => (Seq(0), Seq(0)),
        };
        let serves = |c: &ReplicaState| {
            c.copy == a.copy
                && !c.unclean
                && c.joining.is_none()
                && a.epoch >= c.promised
                && self.unavailable_reason().is_none()
        };
        let read_lease = read_lease
            && refusal.is_none()
            && a.session != SessionId::GROUP
            && !is_blocked(self.store.server(), a.session)
            && self.store.replica(a.chunk).is_some_and(serves);
        ReplicaReply {
            chunk: a.chunk,
            replica: a.copy,
            epoch: a.epoch,
            incarnation: self.cfg.incarnation,
            boot: self.cfg.boot,
            last: position.0,
            flushed: position.1,
            read_lease: read_lease.then(|| self.read_leases.grant(now, a.session, self.store.server())),
            refusal,
            credit: self.credit(a.session),
            stamp: a.stamp,
        }
    }
    fn credit(&self, session: SessionId) -> u64 {
        let u = self.store.usage();
        let growable = self.cfg.disk_free.map(|free| self.store.blocks_to_gain(free)).or(u.growable_blocks);
        let free = (u.free_blocks + u.quarantined_blocks + growable.unwrap_or(1 << 20)) * u64::from(BLOCK);
        let used = self.outstanding.get(&session).copied().unwrap_or(0);
        self.cfg.credit.saturating_sub(used).min(free + self.trash.bytes)
    }
    pub(crate) fn send_ack(&mut self, now: Nanos, a: &Requester, refusal: Option<Refusal>, fx: &mut Effects) {
        let ans = self.build_reply(now, a, refusal, true);
        fx.send.push((a.node, Msg::Data(DataCtl::Ack(ans))));
    }

    /// Returns the data capacity and the bytes in use, including the trash.
    pub(crate) fn capacity_and_used(&self) -> (u64, u64) {
        let (u, block) = (self.store.usage(), u64::from(BLOCK));
        let more = self.cfg.disk_free.map(|free| self.store.blocks_to_gain(free)).or(u.growable_blocks).unwrap_or(0);
        // Blocks that the next checkpoint frees count as available, because a request that needs them triggers it.
        let used = u.allocated_blocks.saturating_sub(u.quarantined_blocks) * block;
        (if self.store.is_disk_exhausted() { used } else { (u.capacity_blocks + more) * block }, used)
    }
    /// Returns the space figures that are reported to the leader.
    pub fn space(&self) -> Space {
        let (capacity, used) = self.capacity_and_used();
        let chunk_store::ReplicaTotals { replicas, unclean } = self.store.replica_totals();
        Space {
            capacity,
            allocated: used.saturating_sub(self.trash.bytes),
            trash: self.trash.bytes,
            overhead: self.store.usage().journal_size,
            replicas,
            unclean,
            fetched: self.fetched,
        }
    }

    /// Processes all store completions, including those of operations that they start.
    fn drain(&mut self, now: Nanos, fx: &mut Effects) {
        while !self.sfx.done.is_empty() {
            for (t, done) in std::mem::take(&mut self.sfx.done) {
                let Some(work) = self.works.remove(&t.0) else { continue };
                self.on_store_completion(now, t.0, work, done, fx);
            }
        }
        for (chunk, unit) in std::mem::take(&mut self.sfx.suspect_units) {
            self.suspect_unit(chunk, unit, true);
        }
        fx.disk.append(&mut self.sfx.ops);
    }

    fn on_store_completion(&mut self, now: Nanos, ticket: u64, work: Work, done: Done, fx: &mut Effects) {
        let work = match work {
            Work::Scrub(task) => return self.on_scrub_task_done(now, task, done, fx),
            work => work,
        };
        if let Done::Failed(e) = &done {
            match work {
                Work::Read { requester, id, offset, length, .. }
                | Work::CopyRead { requester, id, offset, length, .. } => {
                    // A disk error does not identify the block, so the whole requested range is suspect.
                    let units = match e {
                        StoreError::Corrupt { offset, .. } => offset / types::UNIT..offset / types::UNIT + 1,
                        StoreError::ReadFailed { .. } => offset / types::UNIT..(offset + length).div_ceil(types::UNIT),
                        _ => 0..0,
                    };
                    units.for_each(|unit| self.suspect_unit(requester.chunk, unit, true));
                    let r = self.handle_store_error(e).unwrap_or(Refusal::Failed);
                    match work {
                        Work::CopyRead { wanted, .. } => {
                            self.send_peer_data(now, &requester, id, offset, wanted, Err(r), fx)
                        }
                        _ => self.send_data(now, &requester, id, offset, Err(r), false, fx),
                    }
                }
                Work::Compare { chunk, to, id, theirs } => self.compare_piece(chunk, to, id, &theirs, &[]),
                _ => self.fail(&e.to_string()),
            }
            return;
        }
        match work {
            Work::Write { chunk, copy, session, bytes } => {
                if let Some(n) = self.outstanding.get_mut(&session) {
                    *n = n.saturating_sub(bytes);
                    if *n == 0 {
                        self.outstanding.remove(&session);
                    }
                }
                self.on_change_stored(chunk, copy, ticket);
            }
            Work::Patch { chunk, copy, then } => {
                let same = self.on_change_stored(chunk, copy, ticket);
                match then {
                    Continuation::Nothing => {}
                    Continuation::FenceStored(epoch) => self.fence_stored(chunk, epoch),
                    Continuation::State(requester) => self.send_state(now, &requester, fx),
                    _ if !same => {}
                    Continuation::JoinStarted => self.join_started(now, chunk, fx),
                    Continuation::Piece(id) => self.piece_stored(chunk, copy, id),
                    Continuation::Copied => self.join_copied(now, chunk, fx),
                    Continuation::Converged { reply, epoch } => {
                        self.send_converged(reply, chunk, copy, epoch, true, fx)
                    }
                    Continuation::ReplaceBegun => self.replace_begun(chunk, copy),
                    Continuation::Replaced { reply, epoch } => self.replace_done(chunk, reply, epoch, fx),
                }
            }
            Work::Read { requester, id, offset, read_lease, .. } => {
                if let Done::Read { data, crcs } = done {
                    self.send_data(now, &requester, id, offset, Ok((data, crcs)), read_lease, fx);
                }
            }
            Work::CopyRead { requester, id, offset, wanted, .. } => {
                if let Done::Read { data, crcs } = done {
                    self.send_peer_data(now, &requester, id, offset, wanted, Ok((data, crcs)), fx);
                }
            }
            Work::Compare { chunk, to, id, theirs } => {
                if let Done::Read { data, .. } = done {
                    self.compare_piece(chunk, to, id, &theirs, &data);
                }
            }
            Work::Flush(jobs, vouches) => self.flush_done(now, ticket, jobs, vouches, fx),
            Work::PullFlush { chunk, to, last } => self.pull_flushed(chunk, to, last, ticket),
            Work::Server(then) => match then {
                ServerContinuation::Nothing => {}
                ServerContinuation::Fence(chunk, epoch) => self.fence_stored(chunk, epoch),
                ServerContinuation::Session(session, epoch) => {
                    if let Some(w) = self.session_fences.get_mut(&(session, epoch)) {
                        w.storing = false;
                    }
                }
                ServerContinuation::Registered => self.on_registered(now, fx),
            },
            Work::Deleted { reply, chunk, copy } => self.send_deleted(reply, chunk, copy, fx),
            Work::Distrusted => self.rollback.marked(),
            Work::Stop => self.stopped = true,
            Work::Scrub(_) => {} // Handled above.
        }
    }
    /// Records a completed change. Returns false if its replica has since been replaced or deleted.
    fn on_change_stored(&mut self, chunk: ChunkId, copy: ReplicaId, ticket: u64) -> bool {
        let Some(l) = self.volatile.get_mut(&chunk).filter(|l| l.copy == copy) else { return false };
        if l.finished(ticket) {
            self.dirty.insert(chunk);
        }
        true
    }

    fn data_ctl(&mut self, now: Nanos, from: NodeId, ctl: DataCtl, fx: &mut Effects) {
        match ctl {
            DataCtl::Read { req, id, offset, length } => {
                self.scrubber.clock.note_client_request(now);
                self.read(now, from, &req, id, offset, length, fx)
            }
            DataCtl::Allocation { req, id, offset, length } => {
                self.allocation(now, from, &req, id, (offset, length), fx)
            }
            DataCtl::ReadLease(req) => self.grant_read_lease(now, from, &req, fx),
            DataCtl::Stable(req) => self.stable(now, from, &req, fx),
            DataCtl::Flush { reqs, id } => self.flush(now, from, &reqs, id, fx),
            DataCtl::ChunkState(req) => self.chunk_state(now, from, &req, fx),
            DataCtl::JoinStart { req, base } => self.join_start(now, from, &req, base, fx),
            DataCtl::Pull { req, sources } => self.pull(now, from, &req, sources, fx),
            DataCtl::ListExtents { req, to, since } => self.serve_extent_list(now, from, &req, to, since, fx),
            DataCtl::ReplicaRead { req, to, id, offset, length } => {
                self.serve_peer_read(now, from, &req, to, id, (offset, length), PullKind::Bytes, fx)
            }
            DataCtl::PageDigests { req, to, id, offset, length } => {
                self.serve_peer_read(now, from, &req, to, id, (offset, length), PullKind::Digests, fx)
            }
            DataCtl::Digests { ans, id, pages } => self.on_source_digests(from, &ans, id, pages),
            DataCtl::State { ans, report } => self.on_source_state(from, &ans, report, fx),
            DataCtl::Extents { ans, to, extents, changed } => {
                self.on_source_extents(from, &ans, to, &extents, changed.as_deref(), fx)
            }
            DataCtl::Ack(_)
            | DataCtl::FlushAck { .. }
            | DataCtl::JoinState { .. }
            | DataCtl::Allocated { .. }
            | DataCtl::Backlogged => {}
        }
    }
}

impl Node for ChunkServer {
    fn id(&self) -> NodeId {
        NodeId::Cs(self.cfg.cs)
    }

    fn input(&mut self, now: Nanos, input: Input, fx: &mut Effects) {
        if self.failed.is_some() && !matches!(input, Input::Message(..)) {
            return;
        }
        match input {
            Input::Message(from, msg) => match msg {
                Msg::Write(m) => self.write(now, from, m, fx),
                Msg::Relay(m) => self.on_relayed_write(now, from, *m, fx),
                Msg::Data(ctl) => self.data_ctl(now, from, ctl, fx),
                Msg::ReplicaData(m) => self.on_source_data(from, m, fx),
                Msg::Integrity(m) => self.on_scrub_message(now, from, m, fx),
                Msg::Repair(m) => self.on_repair_reply(now, from, m),
                Msg::MdsToCs(m) if matches!(from, NodeId::Mds(_)) => self.on_mds_message(now, from, m, fx),
                Msg::Volume(m) => {
                    if let VolumeMsg::QueryUsage(chunks) = *m {
                        let usage = chunks.iter().take(USAGE_CHUNKS_MAX).map(|c| self.store.allocated_bytes(*c));
                        fx.send.push((from, VolumeMsg::Usage(usage.collect()).into()));
                    }
                }
                Msg::Admin(m) => {
                    if let (NodeId::Mds(_), AdminMsg::ListReplicas { survey, after }) = (from, *m) {
                        let replicas = crate::listing::page(&self.store, after);
                        fx.send.push((from, AdminMsg::Replicas { survey, after, replicas }.into()));
                    }
                }
                _ => {}
            },
            Input::Reset(node) => {
                self.mds_link.reset(node);
                self.backlog.remove_client(node);
                if let NodeId::Cs(cs) = node {
                    self.pulls_reset(cs, fx);
                    self.reset_scrub_peer(now, cs);
                }
            }
            Input::Disk(tag, done) => {
                self.backlog.note_disk_progress();
                self.store.complete(tag, done, &mut self.sfx);
            }
            Input::Time => {}
        }
        self.drain(now, fx);
    }

    fn settle(&mut self, now: Nanos, fx: &mut Effects) {
        if self.failed.is_none() {
            self.retry_writes(now, fx);
            self.start_flushes();
            self.retry_pieces(fx);
            self.step_pulls(now, fx);
            if !self.stopping {
                self.step_trash(now);
            }
            let gathers = self.linger.keep_batching(now, self.store.can_delay_batch());
            self.store.hold_batches(gathers);
            self.store.idle(&mut self.sfx);
            self.drain(now, fx);
            self.advance_fences(now, fx);
            self.send_pending_acks(now, fx);
            self.mds_link.now = now;
            if !self.stopping {
                self.step_mds_link(now, fx);
                self.step_scrubber(now, fx);
            }
            self.drain(now, fx);
        }
        if let Some(r) = self.store.failure().map(str::to_owned) {
            self.fail(&r);
        }
        if let Some(r) = self.failed.clone() {
            let r = format!("{}: {r}", self.id());
            if !std::mem::replace(&mut self.failure_reported, true) {
                self.heartbeat(now, fx);
                self.report_disk_failure(&r, fx);
            }
            fx.fatal.get_or_insert(r);
        }
        fx.log.append(&mut self.log);
    }

    fn set_wall_base(&mut self, wall_base: i64) {
        self.cfg.wall_base = wall_base;
    }
    fn deadline(&self) -> Nanos {
        if self.failed.is_some() {
            return Nanos::NEVER;
        }
        let now = self.mds_link.now;
        // An overdue timer is waiting for something else, such as an in-flight write or free space. Completions will
        // advance it, so poll only occasionally: a deadline in the past would make the event loop spin.
        let soon = |t: Nanos| if t <= now { now + RETRY_INTERVAL } else { t };
        let mut d = if self.stopping { Nanos::NEVER } else { soon(self.mds_link.deadline()) };
        for w in self.fences.values().filter(|w| !w.answered && w.storing == 0 && w.until > now) {
            d = d.min(w.until);
        }
        for w in self.session_fences.values().filter(|w| !w.storing && w.until > now) {
            d = d.min(w.until);
        }
        for p in self.pulls.values() {
            d = d.min(soon(p.deadline()));
        }
        if !self.pulls.is_empty() {
            d = d.min(self.rate_limit.blocked_until(now).unwrap_or(Nanos::NEVER));
        }
        if !self.backlog.is_empty() {
            d = d.min(now + RETRY_INTERVAL);
        }
        if self.is_ready() {
            d = d.min(soon(self.scrubber.deadline(now)));
        }
        d.min(self.linger.deadline())
    }
}

/// Returns the chunk server id of `node`, if it is a chunk server.
pub(crate) fn as_cs(node: NodeId) -> Option<CsId> {
    match node {
        NodeId::Cs(cs) => Some(cs),
        _ => None,
    }
}
