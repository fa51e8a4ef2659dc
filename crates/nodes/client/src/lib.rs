//! The client library. It maintains a session with the metadata cluster and leases on files, replicates writes to all
//! members of a chunk, and validates reads with chunk read leases.
//!
//! A [`Client`] is a [`host::node::Node`]: one state machine without clock, socket or randomness. An application
//! submits [`ClientOp`]s with [`Client::submit`] and collects the results with [`Client::finished`].
//!
//! The main internal modules are:
//!
//! - `session`: the connection to the metadata leader.
//! - `lease` and `chunks`: file leases and chunk maps.
//! - `change`: the ordered queue of modifications.
//! - `write`, `read` and `flush`: the data path.
//! - `writeout`: write-back buffering.
//! - `inline` and `stage`: inline data and zeroing after a truncation.
//! - `share` and `proxy`: files that several clients write at once.
#![forbid(unsafe_code)]

mod admission;
mod attr_cache;
mod buffer;
mod calls;
mod change;
mod chunks;
mod contact;
mod details;
mod events;
mod extents;
mod file;
mod flush;
mod inline;
mod inspect;
mod lease;
mod locks;
mod op;
mod peers;
mod proxy;
mod quota;
mod read;
mod retry;
mod session;
mod share;
mod stage;
mod truncate;
mod window;
mod write;
mod writeout;

pub use admission::Admission;
pub use details::DetailsCache;
pub use events::{Event, REVOKE_MAX};
pub use locks::{LockAction, LockCall};
pub use op::{ClientAnswer, ClientError, ClientOp, Extent};

use bytes::Bytes;
use file::File;
use host::node::{Effects, Input, Node};
use marks::mark;
use replica::rules::Rules;
use replica::sequencer::SeqOut;
use std::collections::{BTreeMap, BTreeSet};
use types::{ChunkId, CsId, Incarnation, InodeId, LeaseEpoch, MdsId, Nanos, NodeId};
use wire::coordination::CoordinationMsg;
use wire::integrity::IntegrityMsg;
use wire::load::Meter;
use wire::meta::{DropReason, ViewRequest};
use wire::names::Attr;
use wire::share::ShareCtl;
use wire::{DataCtl, Msg, ReplicaReply, ToMds};

/// Configuration of a [`Client`].
#[derive(Clone, Debug)]
pub struct ClientConfig {
    /// Metadata servers to try.
    pub mds: Vec<MdsId>,
    /// Identifies this process. Must be chosen at random.
    pub incarnation: Incarnation,
    /// Wall clock (ns since 1970) minus the boot-time clock. Used only for modification times.
    pub wall_base: i64,
    /// Maximum size of a write record in bytes, a multiple of 64 KiB. It is capped at 16 MiB, the most that servers
    /// accept.
    pub record_max: u32,
    /// Records of at least this many bytes are relayed from member to member, so they leave this host only once. `None`
    /// sends every record directly to each member.
    pub relay_min: Option<u32>,
    /// Maximum number of dirty bytes in memory. Beyond it, buffered writes wait.
    pub buffer_max: u64,
    /// Maximum time for which dirty bytes stay in memory before they are written out.
    pub buffer_age: Nanos,
    /// Declares to the leader that the front end's kernel may cache attributes, and pages under a lease.
    pub may_cache: bool,
    /// The front end caches the pages that it reads and writes.
    pub keeps_pages: bool,
    /// Use a write proxy when the leader assigns one. The front end must not cache pages.
    pub shares: bool,
    /// Run as a write proxy, which only executes the operations of shared writers.
    pub steward: bool,
    /// When the cluster is out of space, writes wait instead of failing, unless another host wants the file.
    pub waits_for_room: bool,
    /// The client's host and purpose, for display to administrators. May be empty.
    pub about: String,
    /// The enabled protocol rules, all of which are on in production.
    pub rules: Rules,
}

impl ClientConfig {
    fn is_write_proxy(&self) -> bool {
        self.steward
    }
    /// Returns the default configuration.
    pub fn new(mds: Vec<MdsId>, incarnation: Incarnation, wall_base: i64) -> ClientConfig {
        ClientConfig {
            mds,
            incarnation,
            wall_base,
            record_max: 1 << 20,
            relay_min: Some(128 << 10),
            buffer_max: 32 << 20,
            buffer_age: Nanos::from_secs(1),
            may_cache: false,
            keeps_pages: false,
            shares: false,
            steward: false,
            waits_for_room: false,
            about: String::new(),
            rules: Rules::ALL,
        }
    }
}

/// Counters for monitoring.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct ClientStats {
    /// Writes acknowledged to the application.
    pub writes: u64,
    /// Reads completed.
    pub reads: u64,
    /// Reads that had to be repeated, for example because they overlapped a write.
    pub repeated: u64,
    /// Leases that the leader revoked.
    pub gone: u64,
    /// Read replies whose checksums did not match.
    pub bad_crc: u64,
}

/// A client of a pstorage cluster. See the [crate documentation](crate) for an overview.
pub struct Client {
    cfg: ClientConfig,
    now: Nanos,
    link: session::Link,
    /// Set its origin before the first input.
    pub admission: Admission,
    /// The allocation, flags and other details that came with the attributes of inodes.
    pub details: DetailsCache,
    quotas: quota::Quotas,
    files: BTreeMap<InodeId, File>,
    chunks: BTreeMap<ChunkId, (InodeId, u32)>,
    read_leases: BTreeMap<CsId, ReadLease>,
    ops: BTreeMap<u64, op::Op>,
    tokens: window::Window<write::Token>,
    reads: window::Window<read::ReadPart>,
    flushes: Vec<flush::Flushing>,
    periodic_flush: Option<flush::Periodic>,
    flushes_before_return: bool,
    inspections: inspect::Inspections,
    next_id: u64,
    finished: Vec<(u64, Result<ClientAnswer, ClientError>)>,
    /// Files whose state has changed and that must be processed.
    dirty: BTreeSet<InodeId>,
    /// Files with a pending timer.
    timed_files: BTreeSet<InodeId>,
    /// When the file timers run next.
    files_due: Nanos,
    /// Files whose size the leader does not know yet. `ends_cursor` is where the next renewal continues reporting them.
    ends: BTreeSet<InodeId>,
    ends_cursor: InodeId,
    /// Files that may have unflushed writes or an error for the next flush.
    unsynced: BTreeSet<InodeId>,
    /// Highest epoch seen for files whose state has been released. A grant up to it may already have been returned.
    ignore_grants_upto: LeaseEpoch,
    /// Dirty files, ordered by the time at which they must be written out.
    ages: BTreeSet<(Nanos, InodeId)>,
    /// Number of dirty bytes, including those being written out.
    buffered: u64,
    /// Files with buffered writes that are waiting for buffer space.
    starved: BTreeSet<InodeId>,
    /// Servers that were slow to answer a read, and until when they are tried last.
    slow_servers: BTreeMap<CsId, Nanos>,
    peers: peers::Peers,
    /// The write credit in bytes that each server last granted.
    credits: BTreeMap<CsId, u64>,
    /// The cluster's free space in bytes, and when it was reported.
    space: Option<(u64, Nanos)>,
    space_requested_at: Nanos,
    events: Vec<Event>,
    attr_cache: attr_cache::AttrCache,
    contact: contact::Contact,
    /// Lock requests that are waiting for a grant.
    lock_waits: locks::Waiters,
    lockers: locks::Lockers,
    /// Operation ids in use for requests to write proxies.
    share_slots: share::Slots,
    /// The state of this client as a write proxy.
    proxy: proxy::WriteProxy,
    wake: Nanos,
    stats: ClientStats,
    /// Measures recent application I/O latency.
    meter: Meter,
    settings: Vec<(String, String)>,
}

/// A file's attributes as its lease holder knows them.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct FileView {
    /// Length in bytes.
    pub size: u64,
    /// Modification time, nanoseconds since 1970.
    pub mtime: i64,
    /// The kind of lease held.
    pub kind: wire::LeaseKind,
    /// The epoch of the lease.
    pub epoch: LeaseEpoch,
    /// Some of the content is only in this client's memory.
    pub dirty: bool,
}

impl FileView {
    /// Overrides attributes reported by the leader with the size and times that only the write-lease holder knows.
    pub fn correct(&self, attr: &mut Attr) {
        if self.kind == wire::LeaseKind::Write {
            attr.ctime = if self.mtime > attr.mtime { attr.ctime.max(self.mtime) } else { attr.ctime };
            (attr.size, attr.mtime) = (self.size, self.mtime);
        }
    }
}

/// A chunk server's guarantee that it replies to no fence before `until`, by this client's clock.
#[derive(Clone, Copy, Debug)]
struct ReadLease {
    until: Nanos,
    fence: LeaseEpoch,
}
/// Duration of a chunk read lease on the client's clock, counted from the sending of the request.
const READ_LEASE_DURATION: Nanos = Nanos::from_millis(500);
/// Delay added between timer scans for each file with a pending timer.
const SCAN_DELAY_PER_FILE: Nanos = Nanos(10_000);

impl Client {
    /// Creates a client that has not contacted any server yet.
    pub fn new(mut cfg: ClientConfig, now: Nanos) -> Client {
        cfg.record_max = cfg.record_max.min(replica::state::TAIL_BYTES_MAX as u32);
        let link = session::Link::new(&cfg);
        Client {
            cfg,
            now,
            link,
            admission: Admission::default(),
            details: DetailsCache::default(),
            quotas: quota::Quotas::default(),
            files: BTreeMap::new(),
            chunks: BTreeMap::new(),
            read_leases: BTreeMap::new(),
            ops: BTreeMap::new(),
            tokens: window::Window::new(),
            reads: window::Window::new(),
            flushes: Vec::new(),
            periodic_flush: None,
            flushes_before_return: false,
            inspections: inspect::Inspections::new(),
            next_id: 1,
            finished: Vec::new(),
            dirty: BTreeSet::new(),
            timed_files: BTreeSet::new(),
            files_due: Nanos::ZERO,
            ends: BTreeSet::new(),
            ends_cursor: InodeId::NONE,
            unsynced: BTreeSet::new(),
            ignore_grants_upto: LeaseEpoch::NONE,
            ages: BTreeSet::new(),
            buffered: 0,
            starved: BTreeSet::new(),
            slow_servers: BTreeMap::new(),
            peers: peers::Peers::default(),
            credits: BTreeMap::new(),
            space: None,
            space_requested_at: Nanos::ZERO,
            events: Vec::new(),
            attr_cache: attr_cache::AttrCache::default(),
            contact: contact::Contact::default(),
            lock_waits: locks::Waiters::new(),
            lockers: locks::Lockers::new(),
            share_slots: share::Slots::default(),
            proxy: proxy::WriteProxy::default(),
            wake: Nanos::ZERO,
            stats: ClientStats::default(),
            meter: Meter::new(now),
            settings: Vec::new(),
        }
    }

    /// Starts an operation. `ticket` identifies it in [`Self::finished`]; it must be below 2^63 and unique among the
    /// operations in flight.
    pub fn submit(&mut self, now: Nanos, ticket: u64, op: ClientOp, fx: &mut Effects) {
        self.now = self.now.max(now);
        self.start(ticket, op, fx);
        self.pump(fx);
    }
    /// Returns the tickets and results of the operations that have ended since the last call.
    pub fn finished(&mut self) -> Vec<(u64, Result<ClientAnswer, ClientError>)> {
        std::mem::take(&mut self.finished)
    }
    /// Returns the client's counters.
    pub fn stats(&self) -> ClientStats {
        self.stats
    }
    /// Number of application operations in flight.
    pub fn outstanding(&self) -> usize {
        self.ops.range(..op::INTERNAL_TICKETS).count()
    }
    /// Whether the session is attached to a responsive leader.
    pub fn attached(&self) -> bool {
        self.link.is_attached()
    }
    /// The session id, or `SessionId::NONE` if there is no session.
    pub fn session(&self) -> types::SessionId {
        self.link.session
    }
    /// Number of files on which a lease is held.
    pub fn leases(&self) -> usize {
        self.files.values().filter(|f| f.lease.is_some()).count()
    }

    /// Returns the file's attributes under the current lease, or `None` without a lease. They include buffered writes
    /// and may be newer than the leader's. The lease may have been revoked since the leader last confirmed it, so use
    /// this for attributes only, not for decisions about content.
    pub fn view_of(&self, ino: InodeId) -> Option<FileView> {
        self.files.get(&ino).filter(|f| f.held().is_some())?.view()
    }
    /// Number of bytes acknowledged to the application but held only in memory, including those being written out.
    pub fn buffered(&self) -> u64 {
        self.buffered
    }

    fn allocate_id(&mut self) -> u64 {
        self.next_id += 1;
        self.next_id
    }
    fn wall(&self) -> i64 {
        self.cfg.wall_base.saturating_add_unsigned(self.now.0)
    }

    /// Applies the output of the sequencer of `chunk`.
    fn apply_sequencer_output(&mut self, ino: InodeId, chunk: ChunkId, out: SeqOut, fx: &mut Effects) {
        for (cs, m) in out.send {
            fx.send.push((NodeId::Cs(cs), m));
        }
        for t in out.completed {
            self.write_completed(t);
        }
        if !out.view_changes.is_empty() {
            self.request_view_changes(ino, chunk, out.view_changes, fx);
        }
        if out.relay_failed {
            self.peers.relay_failed(self.now);
        }
        if out.fenced {
            self.request_takeover(ino, chunk, fx);
        }
        if let (Some(f), Some((_, index))) = (self.files.get_mut(&ino), self.chunks.get(&chunk)) {
            f.update_busy(*index);
        }
        self.dirty.insert(ino);
    }
    fn request_view_changes(&mut self, ino: InodeId, chunk: ChunkId, mut requests: Vec<ViewRequest>, fx: &mut Effects) {
        requests.retain(
            |w| !matches!(w, ViewRequest::Drop(m, DropReason::Silent) if self.peers.is_backlogged(m.cs, self.now)),
        );
        if requests.is_empty() {
            return;
        }
        let Some(f) = self.files.get(&ino) else { return };
        let index = self.chunks.get(&chunk).map_or(0, |c| c.1);
        let (Some(l), Some(s)) = (&f.lease, f.sequencer(index)) else { return };
        let ver = s.ver();
        let changes = requests.into_iter().map(|w| (chunk, ver, w)).collect();
        let (session, incarnation) = (self.link.session, self.cfg.incarnation);
        let m = ToMds::ViewChange { session, incarnation, ino, epoch: l.epoch, changes };
        self.send_to_leader(m, fx);
    }
    /// Asks the leader to take over a chunk that the client cannot recover by itself.
    fn request_takeover(&mut self, ino: InodeId, chunk: ChunkId, fx: &mut Effects) {
        let now = self.now;
        let Some(f) = self.files.get_mut(&ino) else { return };
        let Some(l) = &mut f.lease else { return };
        if l.takeover_requested_at != Nanos::ZERO && now.since(l.takeover_requested_at) < Nanos::from_millis(500) {
            return;
        }
        l.takeover_requested_at = now;
        let epoch = l.epoch;
        let (session, incarnation) = (self.link.session, self.cfg.incarnation);
        self.send_to_leader(ToMds::Unsettled { session, incarnation, ino, epoch, chunk }, fx);
    }

    /// Handles the common part of a replica's reply: read lease, progress and refusal.
    fn on_replica_reply(&mut self, cs: CsId, ans: &ReplicaReply, fx: &mut Effects) {
        self.credits.insert(cs, ans.credit);
        self.peers.note_reply(cs, Nanos(ans.stamp), self.now);
        let Some(&(ino, index)) = self.chunks.get(&ans.chunk) else { return };
        let now = self.now;
        let Some(f) = self.files.get_mut(&ino) else { return };
        if f.lease.as_ref().map(|l| l.epoch) != Some(ans.epoch) {
            return;
        }
        let Some(c) = f.chunks.get_mut(&index) else { return };
        let member = c.view.members.iter().any(|m| m.cs == cs && m.copy == ans.replica);
        c.full |= member && ans.refusal == Some(wire::Refusal::NoSpace);
        if let (Some(fence), true, None) = (ans.read_lease, member, ans.refusal) {
            let until = Nanos(ans.stamp) + READ_LEASE_DURATION;
            let p = self.read_leases.entry(cs).or_insert(ReadLease { until, fence });
            p.until = p.until.max(until);
            p.fence = p.fence.max(fence);
            if fence > self.link.settled {
                mark!("client.read-lease-unsettled");
                self.link.fence_seen = self.link.fence_seen.max(fence);
                self.link.hurry_renew(now);
            }
        }
        if let Some(s) = &mut c.seq {
            let mut out = SeqOut::default();
            s.on_reply(cs, ans, now, &mut out);
            self.apply_sequencer_output(ino, ans.chunk, out, fx);
        }
    }

    fn on_message(&mut self, from: NodeId, msg: Msg, fx: &mut Effects) {
        match (from, msg) {
            (NodeId::Mds(m), Msg::FromMds(x)) => self.on_mds_message(m, x, fx),
            (NodeId::Mds(_), Msg::Coordination(m)) if !self.link.session.is_some() => {
                if let CoordinationMsg::SessionDenied(denial) = *m {
                    self.admission.on_denied(denial, fx);
                }
            }
            (NodeId::Cs(cs), Msg::Data(DataCtl::Ack(ans))) => self.on_replica_reply(cs, &ans, fx),
            (NodeId::Cs(cs), Msg::Data(DataCtl::Backlogged)) => self.peers.note_backlog(cs, self.now),
            (NodeId::Cs(cs), Msg::Read(d)) => self.on_read_reply(cs, d, fx),
            (NodeId::Cs(cs), Msg::Data(DataCtl::FlushAck { answers, .. })) => {
                for a in &answers {
                    self.on_replica_reply(cs, a, fx);
                }
            }
            (NodeId::Cs(cs), Msg::Data(DataCtl::Allocated { ans, id, runs })) => {
                self.on_allocation_reply(cs, ans, id, runs, fx)
            }
            (NodeId::Cs(cs), Msg::Data(DataCtl::State { ans, report })) => self.on_chunk_state(cs, ans, report, fx),
            (NodeId::Cs(cs), Msg::Data(DataCtl::JoinState { ans, copied, .. })) => {
                let Some(&(ino, index)) = self.chunks.get(&ans.chunk) else { return };
                let now = self.now;
                let seq = self.files.get_mut(&ino).and_then(|f| f.chunks.get_mut(&index)).and_then(|c| c.seq.as_mut());
                if let Some(s) = seq {
                    let mut out = SeqOut::default();
                    s.on_join_state(cs, &ans, copied, now, &mut out);
                    self.apply_sequencer_output(ino, ans.chunk, out, fx);
                }
            }
            (NodeId::Client(c), Msg::Share(m)) => match m.ctl.clone() {
                ShareCtl::Request(what) => self.on_shared_writer_request(c, m, what, fx),
                ShareCtl::Reply(said) => self.on_proxy_reply(c, m, said),
            },
            (NodeId::Cs(cs), Msg::Integrity(IntegrityMsg::ScrubProgress { chunk, id, progress })) => {
                self.on_inspection_progress(cs, chunk, id, progress)
            }
            _ => {} // A message for another role, or from a newer version.
        }
    }

    fn reset(&mut self, node: NodeId, fx: &mut Effects) {
        match node {
            NodeId::Mds(m) => self.mds_reset(m),
            NodeId::Cs(cs) => self.server_reset(cs, false, fx),
            NodeId::Client(c) => self.on_proxy_reset(c),
        }
    }
    /// Handles a broken connection to a chunk server. `dead` means that the leader knows the server to be down.
    pub(crate) fn server_reset(&mut self, cs: CsId, dead: bool, fx: &mut Effects) {
        self.peers.reset(cs);
        let now = self.now;
        let mut outs = vec![];
        for (ino, f) in &mut self.files {
            for c in f.chunks.values_mut() {
                if let Some(s) = &mut c.seq {
                    let mut out = SeqOut::default();
                    if dead {
                        s.on_server_down(cs, now, &mut out)
                    } else {
                        s.on_connection_reset(cs, now, &mut out)
                    }
                    outs.push((*ino, c.id, out));
                }
            }
        }
        for (ino, chunk, out) in outs {
            if !(out.send.is_empty() && out.view_changes.is_empty()) {
                self.apply_sequencer_output(ino, chunk, out, fx);
            }
        }
        self.reads_reset(cs, fx);
        self.flush_reset(cs, fx);
    }

    /// Takes note of a chunk server that was declared dead before this client attached. The leader announces only later ones.
    pub fn note_server_down(&mut self, cs: CsId) {
        self.peers.note_down(cs, self.now);
    }

    /// Runs all work that has become possible.
    fn pump(&mut self, fx: &mut Effects) {
        for _ in 0..64 {
            let Some(ino) = self.dirty.pop_first() else { break };
            self.pump_file(ino, fx);
        }
        self.pump_flushes(fx);
        for (directory, op) in self.quotas.due_reports(self.now, &self.files) {
            self.call(calls::CallPurpose::Quota(directory), op, wire::LeaseKind::None);
        }
        self.pump_calls(fx);
        self.pump_detach(fx);
    }

    fn tick(&mut self, fx: &mut Effects) {
        let now = self.now;
        // This must match `deadline`: anything due there but skipped here would be due again at once.
        if now < self.wake.min(self.link.deadline()) {
            return;
        }
        if self.is_dormant() {
            self.detach_idle_proxy(fx);
            self.wake = Nanos::NEVER;
            return;
        }
        self.tick_contact();
        self.tick_session(fx);
        if now >= self.files_due {
            self.tick_chunks(fx);
            self.tick_files(fx);
            // A flush of all files can make this set very large. Throttle the scans to a small share of the time.
            self.files_due = now + Nanos(SCAN_DELAY_PER_FILE.0 * self.timed_files.len() as u64);
        }
        self.tick_reads(fx);
        self.tick_flushes(fx);
        self.tick_buffers();
        self.tick_inspections(fx);
        self.tick_locks();
        self.wake = now + Nanos::from_millis(if self.is_idle() { 500 } else { 20 });
        if let Some((due, _)) = self.ages.first() {
            self.wake = self.wake.min(*due);
        }
        self.wake = self.wake.min(self.contact_due());
    }
    fn tick_chunks(&mut self, fx: &mut Effects) {
        let now = self.now;
        let mut outs = vec![];
        for ino in &self.timed_files {
            let Some(f) = self.files.get_mut(ino) else { continue };
            for index in &f.busy {
                if let Some(c) = f.chunks.get_mut(index)
                    && let Some(s) = &mut c.seq
                    && s.deadline(now) <= now + Nanos::from_millis(50)
                {
                    let mut out = SeqOut::default();
                    s.note_queue_progress(|cs| self.peers.newest(cs));
                    s.set_backlogged(|cs| self.peers.is_backlogged(cs, now));
                    s.tick(now, &mut out);
                    outs.push((*ino, c.id, out));
                }
            }
        }
        for (ino, chunk, out) in outs {
            self.apply_sequencer_output(ino, chunk, out, fx);
        }
    }
    fn is_idle(&self) -> bool {
        self.ops.is_empty() && self.timed_files.is_empty()
    }
}

impl Node for Client {
    fn id(&self) -> NodeId {
        NodeId::Client(self.cfg.incarnation)
    }
    fn connected(&mut self, peer: NodeId, features: wire::hello::Features) {
        if let NodeId::Mds(mds) = peer {
            self.link.features.insert(mds, features);
        }
    }
    fn input(&mut self, now: Nanos, input: Input, fx: &mut Effects) {
        self.now = self.now.max(now);
        match input {
            Input::Message(from, msg) => {
                if self.wake == Nanos::NEVER {
                    self.wake = self.now;
                }
                self.on_message(from, msg, fx);
            }
            Input::Reset(node) => self.reset(node, fx),
            Input::Disk(..) => {}
            Input::Time => {}
        }
    }
    fn settle(&mut self, now: Nanos, fx: &mut Effects) {
        self.now = self.now.max(now);
        self.tick(fx);
        self.pump(fx);
        if self.cfg.is_write_proxy() {
            self.reply_to_shared_writers(fx);
        }
    }
    fn set_wall_base(&mut self, wall_base: i64) {
        self.cfg.wall_base = wall_base;
    }
    fn deadline(&self) -> Nanos {
        if !self.dirty.is_empty() {
            self.now
        } else if self.wake == Nanos::NEVER {
            self.wake
        } else {
            self.wake.min(self.link.deadline())
        }
    }
}

/// Returns the CRC32C of every block of `data`, which must consist of whole blocks.
fn block_crcs(data: &Bytes) -> Vec<u32> {
    data.chunks(types::BLOCK as usize).map(checksum::crc32c).collect()
}

/// The former name of [`LockAction`], kept for existing programs.
#[doc(hidden)]
pub use self::LockAction as LockWish;
