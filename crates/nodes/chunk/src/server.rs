//! The chunk server node: its state, input dispatch and the handling of store completions.

use crate::allowance::Allowance;
use crate::care::{Care, Pace, Task};
use crate::config::ChunkConfig;
use crate::digests::PageDigest;
use crate::fill::Wanted;
use crate::group::Group;
use crate::linger::Linger;
use crate::live::{Asker, Live};
use crate::pull::Pull;
use crate::rollback::Rollback;
use crate::tails::Tails;
use crate::trash::Trash;
use chunk_store::{ChunkStore, Done, Extent, OpenOptions, StoreError, Ticket};
use host::disk::{Folder, Ring};
use host::node::{Effects, Input, Node};
use replica::copy::CopyState;
use replica::member::{Seat, blocked};
use replica::promises::Promises;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use types::{BLOCK, ChunkId, CopyId, CsId, LeaseEpoch, Nanos, NodeId, Seq, SessionId};
use wire::events::Kind;
use wire::load::Load;
use wire::server::Space;
use wire::{CopyAns, DataCtl, DataMsg, Msg, Refusal};

/// Retry interval for writes that are waiting for space, in case no disk completion triggers a retry.
const RETRY: Nanos = Nanos::from_millis(10);

/// What to do when a change to a replica has been stored.
#[derive(Debug)]
pub(crate) enum Then {
    Nothing,
    FenceStored(LeaseEpoch),
    State(Asker),
    JoinStarted,
    Piece(u32),
    Copied,
    Converged { reply: NodeId, epoch: LeaseEpoch },
    ReplaceBegun,
    Replaced { reply: NodeId, epoch: LeaseEpoch },
}

/// What to do when the server state has been stored.
#[derive(Debug)]
pub(crate) enum ServerThen {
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
    pub parts: Vec<(Asker, Result<Seq, Refusal>)>,
}

/// A leader's request to confirm replicas once they are fully durable.
#[derive(Debug)]
pub(crate) struct VouchJob {
    pub reply: NodeId,
    pub number: u64,
    pub copies: Vec<(ChunkId, CopyId)>,
}

/// The operation that a store ticket belongs to.
#[derive(Debug)]
pub(crate) enum Work {
    Patch { chunk: ChunkId, copy: CopyId, then: Then },
    Write { chunk: ChunkId, copy: CopyId, session: SessionId, bytes: u64 },
    Read { asker: Asker, id: u64, offset: u32, length: u32, promise: bool },
    CopyRead { asker: Asker, id: u64, offset: u32, length: u32, wanted: Wanted },
    Compare { chunk: ChunkId, to: CopyId, id: u32, theirs: Vec<PageDigest> },
    Flush(Vec<FlushJob>, Vec<VouchJob>),
    PullFlush { chunk: ChunkId, to: CopyId, last: Seq },
    Server(ServerThen),
    Deleted { reply: NodeId, chunk: ChunkId, copy: CopyId },
    Stop,
    Distrusted,
    Care(Task),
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
    pub(crate) live: BTreeMap<ChunkId, Live>,
    /// Chunks whose pending acknowledgements may have become due.
    pub(crate) dirty: BTreeSet<ChunkId>,
    pub(crate) promises: Promises,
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
    pub(crate) allowance: Allowance,
    pub(crate) trash: Trash,
    pub(crate) group: Group,
    pub(crate) rollback: Rollback,
    pub(crate) tails: Tails,
    pub(crate) care: Care,
    pub(crate) trouble: String,
    pub(crate) disk_reporter: crate::disk_report::DiskReporter,
    /// Recent disk load.
    pub(crate) load: Load,
    /// The non-default cluster settings for chunk servers, as last sent by the leader.
    pub(crate) settings: Vec<(String, String)>,
    /// Bytes fetched from other servers by this incarnation.
    pub(crate) fetched: u64,
    failed: Option<String>,
    /// The failure has been reported to the leader.
    failure_told: bool,
    stopping: bool,
    stopped: bool,
    log: Vec<String>,
}

impl ChunkServer {
    /// Opens the store in `dir` and starts a new incarnation. `ring` is the shared memory that outlives this process.
    /// Errors come from the store, and each suggests a remedy.
    pub fn open(
        dir: &mut dyn Folder,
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
            ..OpenOptions::new(cfg.boot)
        };
        let (store, report) = chunk_store::open(dir, ring, options)?;
        let mut scrubber = Care::new(cfg.pace, cfg.now, store.scrub_mark());
        scrubber.found_at_start(cfg.cs, &report);
        Ok(ChunkServer {
            promises: Promises::new(cfg.now, &cfg.rules),
            tails: Tails::default(),
            rollback: Rollback::default(),
            allowance: Allowance::default(),
            trash: Trash::of(&store),
            care: scrubber,
            group: Group::new(&cfg, report.memory_lost || report.copies_lost),
            cfg,
            store,
            sfx: chunk_store::Effects::default(),
            next_ticket: 0,
            works: BTreeMap::new(),
            live: BTreeMap::new(),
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
            trouble: String::new(),
            disk_reporter: Default::default(),
            load: Load::default(),
            settings: Vec::new(),
            fetched: 0,
            failed: None,
            failure_told: false,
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
        self.care.set_pace(pace, now);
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
        self.store.disk_has(bytes);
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
    pub fn notice(&mut self, kind: Kind, text: &str) {
        let cs = self.cfg.cs;
        self.care.news.tell(kind, cs, format!("chunk server {cs}: {text}"));
    }
    /// Whether the shutdown is complete and the process may exit.
    pub fn stopped(&self) -> bool {
        self.stopped
    }
    /// Returns the state of the replica of `chunk`.
    pub fn copy(&self, chunk: ChunkId) -> Option<&CopyState> {
        self.store.copy(chunk)
    }
    /// The store, for tools and checks.
    pub fn store(&self) -> &ChunkStore {
        &self.store
    }
    /// Whether the server is registered, has reconciled its inventory and is serving requests.
    pub fn ready(&self) -> bool {
        self.group.registered && self.group.reconciled && self.failed.is_none() && !self.stopping
    }
    /// Whether no store operation, pull or queued write is pending.
    pub fn quiet(&self) -> bool {
        self.works.is_empty() && self.pulls.is_empty() && self.backlog.is_empty()
    }

    pub(crate) fn ticket(&mut self) -> u64 {
        self.next_ticket += 1;
        self.next_ticket
    }
    pub(crate) fn note(&mut self, line: String) {
        self.log.push(line);
    }
    /// Marks the store as failed. It is not used again.
    pub(crate) fn fail(&mut self, reason: &str) {
        if self.failed.is_none() {
            self.failed = Some(reason.to_owned());
            self.trouble = format!("disk failed: {reason}");
        }
    }
    /// Handles an error from the store and returns the refusal to send, if any. A temporary lack of space gets no
    /// reply, so that the sender retries.
    pub(crate) fn refused(&mut self, e: &StoreError) -> Option<Refusal> {
        match e {
            StoreError::Busy => None,
            StoreError::NoSpace { coming, .. } if *coming > 0 => None,
            StoreError::NoSpace { .. } if self.trash.bytes > 0 => {
                self.trash.in_the_way = true;
                None
            }
            StoreError::NoSpace { .. } => {
                self.trouble = e.to_string();
                self.disk_reporter.refused = true;
                Some(Refusal::NoSpace)
            }
            StoreError::NoCopy(_) => Some(Refusal::NoCopy),
            StoreError::Corrupt { .. } => {
                self.trouble = e.to_string();
                self.note(e.to_string());
                Some(Refusal::BadCrc)
            }
            // An unreadable block is treated like a corrupt one. The rest of the replica is still served.
            StoreError::ReadFailed { .. } => {
                self.note(e.to_string());
                Some(Refusal::BadCrc)
            }
            StoreError::Stopped => Some(Refusal::Starting),
            StoreError::Failed(r) => {
                self.fail(&r.clone());
                Some(Refusal::Failed)
            }
            _ => {
                self.note(e.to_string());
                Some(Refusal::Failed)
            }
        }
    }

    /// Returns the refusal for all requests while the server is failed, starting or stopping.
    pub(crate) fn gate(&self) -> Option<Refusal> {
        if self.failed.is_some() {
            Some(Refusal::Failed)
        } else if self.stopping || !self.group.registered {
            Some(Refusal::Starting)
        } else {
            None
        }
    }
    pub(crate) fn seat(&self, chunk: ChunkId) -> Seat<'_> {
        let copy = self.store.copy(chunk);
        let filling = match (copy, self.live.get(&chunk)) {
            (Some(c), Some(l)) => l.copy == c.copy && l.filled.is_some(),
            _ => false,
        };
        Seat { rules: &self.cfg.rules, server: self.store.server(), copy, filling, reconciled: self.group.reconciled }
    }
    /// Returns the volatile state of the local replica. It is created on first use, with all stored records counted as
    /// held and those up to `flushed` as durable.
    pub(crate) fn live_of(&mut self, chunk: ChunkId) -> Option<&mut Live> {
        let c = self.store.copy(chunk)?;
        let l = self.live.entry(chunk).or_insert_with(|| Live::new(c.copy, c.last, c.flushed));
        if l.copy != c.copy {
            *l = Live::new(c.copy, c.last, c.flushed);
        }
        Some(l)
    }

    /// Submits a change to a replica. `ends` is the replica's new last record, if the change moves it.
    pub(crate) fn patch(
        &mut self,
        chunk: ChunkId,
        state: Option<CopyState>,
        extents: Vec<Extent>,
        durable: bool,
        ends: Option<Seq>,
        then: Then,
    ) -> Result<(), StoreError> {
        // Content in the trash must not become visible through a new replica.
        self.purge(chunk)?;
        let t = self.ticket();
        // Initialize the volatile state first, so that it starts from the stored state rather than from this change.
        self.live_of(chunk);
        self.store.patch(Ticket(t), chunk, state, extents, durable, &mut self.sfx)?;
        let Some(l) = self.live_of(chunk) else { return Err(StoreError::NoCopy(chunk)) };
        l.submitted(t, ends, durable);
        let copy = l.copy;
        self.works.insert(t, Work::Patch { chunk, copy, then });
        Ok(())
    }
    /// Submits the server state to the store as a durable write.
    pub(crate) fn set_server(&mut self, state: replica::copy::ServerState, then: ServerThen) -> Result<(), StoreError> {
        let t = self.ticket();
        self.store.set_server(Ticket(t), state, true, &mut self.sfx)?;
        self.works.insert(t, Work::Server(then));
        Ok(())
    }

    /// Builds the common part of a reply. It grants a read lease if `read_lease` is set and the replica is still
    /// servable.
    pub(crate) fn answer(&mut self, now: Nanos, a: &Asker, refusal: Option<Refusal>, read_lease: bool) -> CopyAns {
        let position = match self.live_of(a.chunk) {
            Some(l) if l.copy == a.copy => (l.held, l.durable.min(l.held)),
            _ => (Seq(0), Seq(0)),
        };
        let serves = |c: &CopyState| {
            c.copy == a.copy && !c.unclean && c.joining.is_none() && a.epoch >= c.promised && self.gate().is_none()
        };
        let read_lease = read_lease
            && refusal.is_none()
            && a.session != SessionId::GROUP
            && !blocked(self.store.server(), a.session)
            && self.store.copy(a.chunk).is_some_and(serves);
        CopyAns {
            chunk: a.chunk,
            copy: a.copy,
            epoch: a.epoch,
            incarnation: self.cfg.incarnation,
            boot: self.cfg.boot,
            last: position.0,
            flushed: position.1,
            promise: read_lease.then(|| self.promises.give(now, a.session, self.store.server())),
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
    pub(crate) fn send_ack(&mut self, now: Nanos, a: &Asker, refusal: Option<Refusal>, fx: &mut Effects) {
        let ans = self.answer(now, a, refusal, true);
        fx.send.push((a.node, Msg::Data(DataCtl::Ack(ans))));
    }

    /// Returns the data capacity and the bytes in use, including the trash.
    pub(crate) fn room(&self) -> (u64, u64) {
        let (u, block) = (self.store.usage(), u64::from(BLOCK));
        let more = self.cfg.disk_free.map(|free| self.store.blocks_to_gain(free)).or(u.growable_blocks).unwrap_or(0);
        // Blocks that the next checkpoint frees count as available, because a request that needs them triggers it.
        let used = u.allocated_blocks.saturating_sub(u.quarantined_blocks) * block;
        (if self.store.is_disk_exhausted() { used } else { (u.capacity_blocks + more) * block }, used)
    }
    /// Returns the space figures that are reported to the leader.
    pub fn space(&self) -> Space {
        let (capacity, used) = self.room();
        let (copies, unclean) = self.store.copies().fold((0, 0), |n, c| (n.0 + 1, n.1 + u64::from(c.unclean)));
        Space {
            capacity,
            allocated: used.saturating_sub(self.trash.bytes),
            trash: self.trash.bytes,
            overhead: self.store.usage().journal_size,
            copies,
            unclean,
            fetched: self.fetched,
        }
    }

    /// Processes all store completions, including those of operations that they start.
    fn drain(&mut self, now: Nanos, fx: &mut Effects) {
        while !self.sfx.done.is_empty() {
            for (t, done) in std::mem::take(&mut self.sfx.done) {
                let Some(work) = self.works.remove(&t.0) else { continue };
                self.finished(now, t.0, work, done, fx);
            }
        }
        for (chunk, unit) in std::mem::take(&mut self.sfx.doubts) {
            self.doubt(chunk, unit, true);
        }
        fx.disk.append(&mut self.sfx.ops);
    }

    fn finished(&mut self, now: Nanos, ticket: u64, work: Work, done: Done, fx: &mut Effects) {
        let work = match work {
            Work::Care(task) => return self.care_done(now, task, done, fx),
            work => work,
        };
        if let Done::Failed(e) = &done {
            match work {
                Work::Read { asker: requester, id, offset, length, .. }
                | Work::CopyRead { asker: requester, id, offset, length, .. } => {
                    // A disk error does not identify the block, so the whole requested range is suspect.
                    let units = match e {
                        StoreError::Corrupt { offset, .. } => offset / types::UNIT..offset / types::UNIT + 1,
                        StoreError::ReadFailed { .. } => offset / types::UNIT..(offset + length).div_ceil(types::UNIT),
                        _ => 0..0,
                    };
                    units.for_each(|unit| self.doubt(requester.chunk, unit, true));
                    let r = self.refused(e).unwrap_or(Refusal::Failed);
                    match work {
                        Work::CopyRead { wanted, .. } => {
                            self.send_copy(now, &requester, id, offset, wanted, Err(r), fx)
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
                self.change_in(chunk, copy, ticket);
            }
            Work::Patch { chunk, copy, then } => {
                let same = self.change_in(chunk, copy, ticket);
                match then {
                    Then::Nothing => {}
                    Then::FenceStored(epoch) => self.fence_stored(chunk, epoch),
                    Then::State(requester) => self.send_state(now, &requester, fx),
                    _ if !same => {}
                    Then::JoinStarted => self.join_started(now, chunk, fx),
                    Then::Piece(id) => self.piece_stored(chunk, copy, id),
                    Then::Copied => self.join_copied(now, chunk, fx),
                    Then::Converged { reply, epoch } => self.send_converged(reply, chunk, copy, epoch, true, fx),
                    Then::ReplaceBegun => self.replace_begun(chunk, copy),
                    Then::Replaced { reply, epoch } => self.replace_done(chunk, reply, epoch, fx),
                }
            }
            Work::Read { asker: requester, id, offset, promise: read_lease, .. } => {
                if let Done::Read { data, crcs } = done {
                    self.send_data(now, &requester, id, offset, Ok((data, crcs)), read_lease, fx);
                }
            }
            Work::CopyRead { asker: requester, id, offset, wanted, .. } => {
                if let Done::Read { data, crcs } = done {
                    self.send_copy(now, &requester, id, offset, wanted, Ok((data, crcs)), fx);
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
                ServerThen::Nothing => {}
                ServerThen::Fence(chunk, epoch) => self.fence_stored(chunk, epoch),
                ServerThen::Session(session, epoch) => {
                    if let Some(w) = self.session_fences.get_mut(&(session, epoch)) {
                        w.storing = false;
                    }
                }
                ServerThen::Registered => self.registered(now, fx),
            },
            Work::Deleted { reply, chunk, copy } => self.send_deleted(reply, chunk, copy, fx),
            Work::Distrusted => self.rollback.marked(),
            Work::Stop => self.stopped = true,
            Work::Care(_) => {} // Handled above.
        }
    }
    /// Records a completed change. Returns false if its replica has since been replaced or deleted.
    fn change_in(&mut self, chunk: ChunkId, copy: CopyId, ticket: u64) -> bool {
        let Some(l) = self.live.get_mut(&chunk).filter(|l| l.copy == copy) else { return false };
        if l.finished(ticket) {
            self.dirty.insert(chunk);
        }
        true
    }

    fn data_ctl(&mut self, now: Nanos, from: NodeId, ctl: DataCtl, fx: &mut Effects) {
        match ctl {
            DataCtl::Read { req, id, offset, length } => {
                self.care.clock.serve(now);
                self.read(now, from, &req, id, offset, length, fx)
            }
            DataCtl::Allocation { req, id, offset, length } => {
                self.allocation(now, from, &req, id, (offset, length), fx)
            }
            DataCtl::Promise(req) => self.promise(now, from, &req, fx),
            DataCtl::Stable(req) => self.stable(now, from, &req, fx),
            DataCtl::Flush { reqs, id } => self.flush(now, from, &reqs, id, fx),
            DataCtl::ChunkState(req) => self.chunk_state(now, from, &req, fx),
            DataCtl::JoinStart { req, base } => self.join_start(now, from, &req, base, fx),
            DataCtl::Pull { req, sources } => self.pull(now, from, &req, sources, fx),
            DataCtl::CopyList { req, to, since } => self.copy_list(now, from, &req, to, since, fx),
            DataCtl::CopyRead { req, to, id, offset, length } => {
                self.copy_read(now, from, &req, to, id, (offset, length), Wanted::Bytes, fx)
            }
            DataCtl::CopyDigests { req, to, id, offset, length } => {
                self.copy_read(now, from, &req, to, id, (offset, length), Wanted::Digests, fx)
            }
            DataCtl::Digests { ans, id, pages } => self.source_digests(from, &ans, id, pages),
            DataCtl::State { ans, report } => self.source_state(from, &ans, report, fx),
            DataCtl::Extents { ans, to, extents, changed } => {
                self.source_list(from, &ans, to, &extents, changed.as_deref(), fx)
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
                Msg::Relay(m) => self.relayed(now, from, *m, fx),
                Msg::Data(ctl) => self.data_ctl(now, from, ctl, fx),
                Msg::Copy(m) => self.source_gives(from, m, fx),
                Msg::Care(m) => self.care_message(now, from, m, fx),
                Msg::Mend(m) => self.mend_answer(now, from, m),
                Msg::MdsToCs(m) if matches!(from, NodeId::Mds(_)) => self.group_says(now, from, m, fx),
                _ => {}
            },
            Input::Reset(node) => {
                self.group.reset(node);
                self.backlog.forget(node);
                if let NodeId::Cs(cs) = node {
                    self.pulls_reset(cs, fx);
                    self.care_reset(now, cs);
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
            let gathers = self.linger.goes_on(now, self.store.batch_may_wait());
            self.store.hold_batches(gathers);
            self.store.idle(&mut self.sfx);
            self.drain(now, fx);
            self.advance_fences(now, fx);
            self.send_owed(now, fx);
            self.group.now = now;
            if !self.stopping {
                self.step_group(now, fx);
                self.step_care(now, fx);
            }
            self.drain(now, fx);
        }
        if let Some(r) = self.store.failed().map(str::to_owned) {
            self.fail(&r);
        }
        if let Some(r) = self.failed.clone() {
            let r = format!("{}: {r}", self.id());
            if !std::mem::replace(&mut self.failure_told, true) {
                self.heartbeat(now, fx);
                self.tell_failure(&r, fx);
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
        let now = self.group.now;
        // An overdue timer is waiting for something else, such as an in-flight write or free space. Completions will
        // advance it, so poll only occasionally: a deadline in the past would make the event loop spin.
        let soon = |t: Nanos| if t <= now { now + RETRY } else { t };
        let mut d = if self.stopping { Nanos::NEVER } else { soon(self.group.deadline()) };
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
            d = d.min(self.allowance.spent_until(now).unwrap_or(Nanos::NEVER));
        }
        if !self.backlog.is_empty() {
            d = d.min(now + RETRY);
        }
        if self.ready() {
            d = d.min(soon(self.care.deadline(now)));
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
