//! Fetches ranges of chunks, for applications' reads and for partial writes. A range is requested from one member, or
//! from another if that one is slow. Its data is delivered only while enough chunk read leases are held (rules R1 to R4
//! and L5 in `docs/internals/protocols/replication.md`).

mod inherited;
mod reply;
mod request;

pub(crate) use request::UNRESPONSIVE_TIMEOUT;

use crate::chunks::{ChunkHandler, ChunkRange, FileChunks};
use crate::env::Env;
use crate::lease::FileLease;
use crate::op::ClientError;
use crate::servers::{ChunkServers, SlowServers};
use crate::session::Session;
use crate::snapshots::Order;
use crate::window::{Request, Window};
use bytes::Bytes;
use inherited::Inherited;
use replica::rules::Rules;
use std::collections::BTreeSet;
use types::{ChunkId, CsId, InodeId, Member, Nanos};

/// Base delay before a read is also sent to another member.
const HEDGE_DELAY: Nanos = Nanos::from_millis(50);
/// Nanoseconds added to [`HEDGE_DELAY`] per outstanding byte, twice the transfer time at 1 Gbit/s. Replies queue on
/// this host's link, and duplicate requests would delay every other read too.
const HEDGE_NANOS_PER_BYTE: u64 = 16;
const HEDGE_DELAY_MAX: Nanos = Nanos::from_millis(600);

/// Why a range is fetched.
#[derive(Clone, Debug)]
pub(crate) enum Purpose {
    /// For the read `ticket`. `at` is the offset of this part from the read's first block.
    Read { ticket: u64, at: usize },
    /// For the extent query `ticket`, which needs the allocated ranges instead of the data. The query continues
    /// after the last fetch of a step.
    Extents { ticket: u64, ends_step: bool },
    /// For the read-modify-write `token`.
    Rmw { token: u64, kind: RmwKind },
    /// The bitmap of a clone's chunk.
    Bitmap { ino: InodeId },
}

impl Purpose {
    /// The application's operation that needs the range.
    pub fn ticket(&self) -> Option<u64> {
        match self {
            Purpose::Read { ticket, .. } | Purpose::Extents { ticket, .. } => Some(*ticket),
            Purpose::Rmw { .. } | Purpose::Bitmap { .. } => None,
        }
    }
    fn is_internal(&self) -> bool {
        self.ticket().is_none()
    }
    fn is_extents(&self) -> bool {
        matches!(self, Purpose::Extents { .. })
    }
}

/// What a read-modify-write does with the blocks that it reads.
#[derive(Clone, Debug)]
pub(crate) enum RmwKind {
    /// It fills up a block that it covers only partly.
    Pad,
    /// It zeroes part of a block, and is skipped if that part is already zero.
    Edge,
    /// It is written only if the range contains these bytes, `at` bytes after the start of its first block.
    Compare { at: usize, expected: Bytes },
}

impl RmwKind {
    /// For a comparison, returns the index of the first byte that differs in the blocks `found`.
    pub fn first_mismatch(&self, found: &[u8]) -> Option<usize> {
        let RmwKind::Compare { at, expected } = self else { return None };
        found.get(*at..at + expected.len())?.iter().zip(expected).position(|(a, b)| a != b)
    }
}

/// What the members hold in a range.
#[derive(Debug)]
pub(crate) enum Found {
    Data(Bytes),
    /// Allocated ranges within the chunk, as (offset, length).
    Extents(Vec<(u32, u32)>),
    /// The range is corrupt or missing on every replica, or cannot be read from a clone's base.
    Failed(ClientError),
}

/// A fetch that has ended.
#[derive(Debug)]
pub(crate) struct Fetched {
    pub purpose: Purpose,
    pub range: ChunkRange,
    pub found: Found,
    /// Read leases, or the leader, prove that the content is current. Only a read-modify-write can do without that.
    pub is_validated: bool,
}

/// The fetch of one range.
#[derive(Debug)]
struct Fetch {
    ino: InodeId,
    purpose: Purpose,
    range: ChunkRange,
    /// The chunk that it was sent for, or `None` while it is stalled.
    chunk: Option<ChunkId>,
    tried: Vec<CsId>,
    /// How often all members have been asked since the last refusal or broken connection.
    rounds: u32,
    /// When the fetch was begun.
    begun: Nanos,
    /// When it last ceased to be stalled.
    since: Nanos,
    sent_at: Nanos,
    leases_requested_at: Nanos,
    /// A write has overlapped it.
    invalidated: bool,
    /// Members whose data failed its checksums. `corrupt_since` is the time of the first failure.
    corrupt: Vec<CsId>,
    corrupt_since: Nanos,
    /// A reply that is waiting for read leases.
    reply: Option<(Member, Found)>,
    inherited: Option<Box<Inherited>>,
}

impl Request for Fetch {
    fn ino(&self) -> InodeId {
        self.ino
    }
}

impl Fetch {
    fn reset(&mut self) {
        self.chunk = None;
        self.tried.clear();
        self.rounds = 0;
        self.invalidated = false;
        self.reply = None;
        self.inherited = None;
    }
}

/// The ids of one file's fetches that are waiting to be sent.
#[derive(Debug, Default)]
pub(crate) struct Stalled(BTreeSet<u64>);

impl Stalled {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
    pub fn ids(&self) -> Vec<u64> {
        self.0.iter().copied().collect()
    }
}

/// The fetches of all files, by id.
#[derive(Debug)]
pub(crate) struct Fetches {
    window: Window<Fetch>,
    slow_servers: SlowServers,
    /// The reads of snapshots that the files need, until they are started.
    orders: Vec<Order>,
    unvalidated: Vec<u64>,
    repeated: u64,
    corrupt_replies: u64,
}

impl Fetches {
    pub fn new() -> Fetches {
        let (slow_servers, orders, unvalidated) = Default::default();
        Fetches { window: Window::new(), slow_servers, orders, unvalidated, repeated: 0, corrupt_replies: 0 }
    }
    /// Number of fetches that had to be repeated, for example because they overlapped a write.
    pub fn repeated(&self) -> u64 {
        self.repeated
    }
    /// Number of replies whose checksums did not match.
    pub fn corrupt_replies(&self) -> u64 {
        self.corrupt_replies
    }
    /// Records that a server has answered a read, whether or not its fetch still exists.
    pub fn note_reply(&mut self, cs: CsId) {
        self.slow_servers.note_reply(cs);
    }
    pub fn file_of(&self, id: u64) -> Option<InodeId> {
        self.window.get(&id).map(|fetch| fetch.ino)
    }
    pub fn get(&self, id: u64) -> Option<(&Purpose, ChunkRange)> {
        self.window.get(&id).map(|fetch| (&fetch.purpose, fetch.range))
    }
    pub fn has_any_for(&self, ino: InodeId) -> bool {
        self.window.values().any(|fetch| fetch.ino == ino)
    }
    /// Whether a fetch of the file has its data, and still lacks the read leases that validate it.
    pub fn awaits_read_leases(&self, ino: InodeId) -> bool {
        self.window.values().any(|fetch| fetch.ino == ino && fetch.reply.is_some())
    }
    /// Whether the file may send another fetch for an application. Those for partial writes count against the window
    /// for writes.
    pub fn admits(&self, ino: InodeId, rules: &Rules) -> bool {
        self.window.admits(ino) || !rules.requests_are_bounded
    }
    /// Returns the ids of the fetches that have been sent.
    pub fn sent(&self) -> Vec<u64> {
        self.select(|fetch| fetch.chunk.is_some() || fetch.inherited.is_some())
    }
    /// Returns the ids of the fetches that are waiting for this server.
    pub fn waiting_for(&self, cs: CsId) -> Vec<u64> {
        self.select(|fetch| fetch.reply.is_none() && fetch.tried.last() == Some(&cs))
    }
    fn select(&self, is_wanted: impl Fn(&Fetch) -> bool) -> Vec<u64> {
        self.window.iter().filter(|(_, fetch)| is_wanted(fetch)).map(|(id, _)| *id).collect()
    }
    /// The time after which a fetch is also sent to another member, given the bytes that are outstanding.
    pub fn hedge_delay(&self) -> Nanos {
        let outstanding = self.window.values().filter(|f| f.chunk.is_some() && f.reply.is_none());
        let bytes: u64 = outstanding.filter(|f| !f.purpose.is_extents()).map(|f| u64::from(f.range.length)).sum();
        (HEDGE_DELAY + Nanos(HEDGE_NANOS_PER_BYTE * bytes)).min(HEDGE_DELAY_MAX)
    }

    /// Adds a stalled fetch and returns its id.
    pub fn add(
        &mut self,
        ino: InodeId,
        purpose: Purpose,
        range: ChunkRange,
        stalled: &mut Stalled,
        env: &mut Env,
    ) -> u64 {
        let (id, now) = (env.allocate_id(), env.now());
        let fetch = Fetch {
            ino,
            purpose,
            range,
            chunk: None,
            tried: vec![],
            rounds: 0,
            begun: now,
            since: now,
            sent_at: Nanos::ZERO,
            leases_requested_at: Nanos::ZERO,
            invalidated: false,
            corrupt: vec![],
            corrupt_since: Nanos::ZERO,
            reply: None,
            inherited: None,
        };
        self.window.insert(id, fetch);
        stalled.0.insert(id);
        id
    }
    /// Invalidates the pending replies that overlap a newly issued record (R2).
    pub fn invalidate_written(&mut self, chunk: ChunkId, offset: u32, length: u32) {
        for fetch in self.window.values_mut() {
            fetch.invalidated |= fetch.chunk == Some(chunk) && fetch.range.overlaps(offset, length);
        }
    }
    /// Invalidates the pending replies that overlap dirty bytes in `start..end` which are leaving the buffer, because
    /// they may contain the old data. A partial write needs exactly that old data.
    pub fn invalidate_written_out(&mut self, ino: InodeId, chunk_log2: u8, start: u64, end: u64) {
        for fetch in self.window.values_mut().filter(|fetch| fetch.ino == ino && !fetch.purpose.is_internal()) {
            let from = fetch.range.file_offset(chunk_log2);
            fetch.invalidated |= start < from + u64::from(fetch.range.length) && from < end;
        }
    }
    /// Requeues all fetches of a file whose lease has ended.
    pub fn stall_file(&mut self, ino: InodeId, stalled: &mut Stalled, env: &mut Env) {
        self.cancel(|purpose| matches!(purpose, Purpose::Bitmap { ino: of } if *of == ino), stalled);
        self.select(|fetch| fetch.ino == ino).into_iter().for_each(|id| self.stall(id, stalled, env));
    }
    /// Requeues the fetches that were sent for a chunk that has been removed from a file.
    pub fn stall_chunk(&mut self, ino: InodeId, chunk: ChunkId, stalled: &mut Stalled, env: &mut Env) {
        let sent = self.select(|fetch| fetch.ino == ino && fetch.chunk == Some(chunk));
        sent.into_iter().for_each(|id| self.stall(id, stalled, env));
    }
    fn stall(&mut self, id: u64, stalled: &mut Stalled, env: &mut Env) {
        let Some(fetch) = self.window.get_mut(&id) else { return };
        fetch.reset();
        env.resume(fetch.ino);
        self.window.release(id);
        stalled.0.insert(id);
    }
    /// Removes the fetches of one operation or read-modify-write, which belongs to the file of `stalled`.
    pub fn cancel(&mut self, is_cancelled: impl Fn(&Purpose) -> bool, stalled: &mut Stalled) {
        for id in self.select(|fetch| is_cancelled(&fetch.purpose)) {
            self.window.remove(&id);
            stalled.0.remove(&id);
        }
    }
    /// Removes a file's stalled fetches, and returns the tickets of the operations that were waiting for them.
    pub fn cancel_stalled(&mut self, stalled: &mut Stalled) -> Vec<u64> {
        std::mem::take(&mut stalled.0).iter().filter_map(|id| self.window.remove(id)?.purpose.ticket()).collect()
    }
}

/// Sends one file's fetches and handles their replies. A method that ends a fetch returns its result.
pub(crate) struct Fetcher<'a> {
    pub fetches: &'a mut Fetches,
    pub stalled: &'a mut Stalled,
    pub chunks: &'a mut FileChunks,
    pub lease: &'a FileLease,
    pub servers: &'a mut ChunkServers,
    pub session: &'a mut Session,
    pub env: &'a mut Env,
}

impl Fetcher<'_> {
    fn chunk_handler(&mut self) -> ChunkHandler<'_> {
        let Fetcher { chunks, lease, servers, session, env, .. } = self;
        ChunkHandler { chunks, lease, servers, session, env }
    }
    /// Ends a fetch with its result.
    fn finish(&mut self, id: u64, found: Found, is_validated: bool) -> Option<Fetched> {
        let Fetch { ino, purpose, range, .. } = self.fetches.window.remove(&id)?;
        self.stalled.0.remove(&id);
        if !self.stalled.is_empty() && !matches!(found, Found::Failed(_)) {
            self.env.resume(ino);
        }
        Some(Fetched { purpose, range, found, is_validated })
    }
}
