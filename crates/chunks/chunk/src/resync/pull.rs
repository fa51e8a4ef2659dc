//! The state machine that fetches a replica's content from other servers: piece scheduling, source selection and
//! retries.

use super::rate_limit::RateLimit;
use super::versions::VersionFetch;
use crate::replicas::ResyncProgress;
use crate::work::PullKind;
use chunk_store::Extent;
use marks::coverage_point;
use std::collections::{BTreeMap, VecDeque};
use types::{BLOCK, ChunkId, CsId, LeaseEpoch, Member, Nanos, NodeId, ReplicaId, Seq, SessionId, UNIT, ViewVer};
use wire::server::REPLICA_OVERHEAD_BYTES;
use wire::versions::FETCHES_VERSIONS;
use wire::{CompletedOp, DataCtl, Refusal, ReplicaReply, ReplicaReport, ReplicaRequest};

/// Maximum size of one request in bytes.
const PIECE_MAX: u32 = 1 << 20;
/// Maximum number of pieces in flight per replica. A piece counts until the store has accepted it.
const IN_FLIGHT_MAX: usize = 4;
/// If a source does not reply within this time, the piece is requested from the next source.
const SOURCE_TIMEOUT: Nanos = Nanos::from_secs(2);
/// Number of retries of a piece before the whole pull fails.
const RETRIES_MAX: u32 = 8;
/// A sentinel deadline for a piece that has arrived and is waiting for space in the store.
const HELD: Nanos = Nanos(Nanos::NEVER.0 - 1);
/// Delay before retrying a source that is still starting.
const STARTING_BACKOFF: Nanos = Nanos::from_millis(100);
/// A join whose sources have passed to the next lease holder waits this long for that holder to continue it.
const NEXT_DRIVER_TIMEOUT: Nanos = Nanos::from_secs(2);

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Backoff {
    No,
    Requested,
    Until(Nanos),
}

/// Why the content is fetched.
#[derive(Debug)]
pub(super) enum Purpose {
    /// A join. Data is written as it arrives. Metadata of records from before the join, notably the file size, is known
    /// only from the source's state.
    Join { state: Option<ReplicaReport> },
    /// A replacement requested by `reply`. Like a join, but it adopts all of the source's state.
    Replace { reply: NodeId, state: Option<ReplicaReport> },
    /// A merge requested by `reply`. All data is staged in memory and written as one record.
    Merge { reply: NodeId, merge: Merge, staged: Vec<Extent> },
}

/// What a merge changes in a replica's state.
#[derive(Debug)]
pub(super) struct Merge {
    pub last: Seq,
    pub ranges: Vec<(u32, u32)>,
    pub ops: Vec<CompletedOp>,
    /// The winner's state, which has the file size. `None` until it has been fetched, and if nothing is pulled.
    pub winner: Option<ReplicaReport>,
}

/// The phase of a pull.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Phase {
    /// Waiting for the empty replica to become durable.
    Begin,
    /// Requesting the source's state.
    State,
    /// Requesting the list of allocated ranges.
    List,
    /// Fetching data.
    Data,
    /// Fetching the versions of blocks.
    Versions,
    /// Making the fetched data durable.
    Settling,
}

/// A range that is fetched with one request.
#[derive(Clone, Copy, Debug)]
struct Piece {
    offset: u32,
    length: u32,
    wanted: PullKind,
    tries: u32,
}

#[derive(Debug)]
struct InFlight {
    piece: Piece,
    from: CsId,
    /// The timeout, or `NEVER` while the store is writing the piece.
    until: Nanos,
    epoch: LeaseEpoch,
    /// Where the chunk ended when that epoch did. A source with more records has one that was never acknowledged.
    ended_at: Option<Seq>,
}

/// The fetch of one replica.
#[derive(Debug)]
pub(super) struct Pull {
    pub chunk: ChunkId,
    /// The id of the local replica.
    pub to: ReplicaId,
    pub epoch: LeaseEpoch,
    pub session: SessionId,
    pub ver: ViewVer,
    pub degraded: bool,
    pub stable: Seq,
    pub flushed: Seq,
    pub sources: Vec<Member>,
    /// The view version under which the resync base was a member; only later changes need to be fetched. `None` if any
    /// page may differ.
    pub since: Option<ViewVer>,
    pub purpose: Purpose,
    pub phase: Phase,
    /// The source has said that it has versions.
    pub has_versions: bool,
    /// Set in [`Phase::Versions`].
    pub versions: Option<Box<VersionFetch>>,
    source: usize,
    /// Number of sources that could not list the changes.
    sources_without_changes: usize,
    tries: u32,
    until: Nanos,
    /// The outstanding request for the state or the ranges has an earlier epoch, so its reply would be ignored.
    is_request_outdated: bool,
    /// Delays requests while a source is still starting.
    backoff: Backoff,
    /// When a source first refused the present epoch.
    fenced_at: Option<Nanos>,
    todo: VecDeque<Piece>,
    flight: BTreeMap<u32, InFlight>,
    /// Number of blocks to fetch, as far as known.
    pub total: u32,
    /// Number of those blocks that are complete.
    pub done: u32,
}

impl Pull {
    pub fn new(req: &ReplicaRequest, sources: Vec<Member>, purpose: Purpose, phase: Phase) -> Pull {
        Pull {
            chunk: req.chunk,
            to: req.replica,
            epoch: req.epoch,
            session: req.session,
            ver: req.ver,
            degraded: req.degraded,
            stable: req.stable,
            flushed: req.flushed,
            sources,
            since: None,
            purpose,
            phase,
            has_versions: false,
            versions: None,
            source: 0,
            sources_without_changes: 0,
            tries: 0,
            until: Nanos::ZERO,
            is_request_outdated: false,
            backoff: Backoff::No,
            fenced_at: None,
            todo: VecDeque::new(),
            flight: BTreeMap::new(),
            total: 0,
            done: 0,
        }
    }
    /// Whether this is a join, which unlike a merge or replacement blocks no writes.
    pub fn is_join(&self) -> bool {
        matches!(self.purpose, Purpose::Join { .. })
    }
    pub fn is_merge(&self) -> bool {
        matches!(self.purpose, Purpose::Merge { .. })
    }
    /// Queues these ranges for fetching, in pieces of at most [`PIECE_MAX`] bytes.
    pub fn plan(&mut self, ranges: &[(u32, u32)]) {
        self.plan_as(ranges, PullKind::Bytes);
    }
    /// Like [`Self::plan`], but can request digests instead of data.
    pub fn plan_as(&mut self, ranges: &[(u32, u32)], wanted: PullKind) {
        self.phase = Phase::Data;
        for &(offset, length) in ranges {
            self.total += length / BLOCK;
            let mut at = 0;
            while at < length {
                let n = PIECE_MAX.min(length - at);
                self.todo.push_back(Piece { offset: offset + at, length: n, wanted, tries: 0 });
                at += n;
            }
        }
    }
    /// Whether all planned pieces are stored.
    pub fn is_complete(&self) -> bool {
        self.phase == Phase::Data && self.todo.is_empty() && self.flight.is_empty()
    }
    fn request(&self, source: Member, now: Nanos) -> ReplicaRequest {
        ReplicaRequest {
            chunk: self.chunk,
            replica: source.replica(),
            member: true,
            session: self.session,
            epoch: self.epoch,
            ver: self.ver,
            degraded: self.degraded,
            stable: self.stable,
            flushed: self.flushed,
            stamp: now.0,
        }
    }
    /// Whether `reply` from server `from` is the one that the pull waits for in `phase`.
    pub fn awaits(&self, phase: Phase, from: Option<CsId>, reply: &ReplicaReply) -> bool {
        let is_source =
            self.current().is_some_and(|source| Some(source.cs) == from && source.replica() == reply.replica);
        is_source && self.epoch == reply.epoch && self.phase == phase
    }
    /// The source to ask next.
    pub fn current(&self) -> Option<Member> {
        let n = self.sources.len();
        if n == 0 { None } else { Some(self.sources[self.source % n]) }
    }

    /// Appends the requests that are due to `out`. `filled` marks blocks that need not be fetched. An error means that
    /// the pull has failed.
    pub fn step(
        &mut self,
        now: Nanos,
        ids: &mut u32,
        filled: Option<&ResyncProgress>,
        rate_limit: &mut RateLimit,
        out: &mut Vec<(CsId, DataCtl)>,
    ) -> Result<(), &'static str> {
        let Some(source) = self.current() else { return Err("no source replica is available") };
        match self.backoff {
            Backoff::Requested => {
                self.backoff = Backoff::Until(now + STARTING_BACKOFF);
                return Ok(());
            }
            Backoff::Until(t) if now < t => return Ok(()),
            Backoff::Until(_) | Backoff::No => self.backoff = Backoff::No,
        }
        match self.phase {
            Phase::Begin | Phase::Versions | Phase::Settling => {}
            Phase::State | Phase::List => {
                if self.until != Nanos::ZERO && now >= self.until {
                    self.next_source()?;
                }
                if self.until == Nanos::ZERO {
                    if self.phase == Phase::State && !self.is_merge() {
                        if rate_limit.blocked_until(now).is_some() {
                            return Ok(());
                        }
                        rate_limit.spend(now, REPLICA_OVERHEAD_BYTES);
                    }
                    self.until = now + SOURCE_TIMEOUT;
                } else if !self.is_request_outdated {
                    return Ok(());
                }
                self.is_request_outdated = false;
                let Some(source) = self.current() else { return Err("no source replica is available") };
                let req = self.request(source, now);
                let request = match self.phase {
                    Phase::State => DataCtl::ChunkState(req),
                    _ => DataCtl::ListExtents { req, to: self.to, since: self.since },
                };
                out.push((source.cs, request));
            }
            Phase::Data => {
                let late: Vec<u32> = self.flight.iter().filter(|(_, f)| now >= f.until).map(|(id, _)| *id).collect();
                for id in late {
                    self.failed(id)?;
                }
                while self.flight.len() < IN_FLIGHT_MAX {
                    if rate_limit.blocked_until(now).is_some() {
                        coverage_point!("pull.paced");
                        break;
                    }
                    let Some(whole) = self.todo.pop_front() else { break };
                    let (offset, length) = (whole.offset, rate_limit.cap_request_size(whole.length));
                    if length < whole.length {
                        self.todo.push_front(Piece { offset: offset + length, length: whole.length - length, ..whole });
                    }
                    if filled.is_some_and(|f| f.has_range(offset, length)) {
                        self.done += length / BLOCK;
                        continue;
                    }
                    rate_limit.spend(now, length.into());
                    *ids = ids.wrapping_add(1);
                    let source = if whole.tries == 0 { source } else { self.current().unwrap_or(source) };
                    let piece = Piece { length, ..whole };
                    let (from, until) = (source.cs, now + SOURCE_TIMEOUT);
                    self.flight.insert(*ids, InFlight { piece, from, until, epoch: self.epoch, ended_at: None });
                    let (req, to, id) = (self.request(source, now), self.to, u64::from(*ids));
                    let id = if self.has_versions { id | FETCHES_VERSIONS } else { id };
                    let request = match piece.wanted {
                        PullKind::Bytes => DataCtl::ReplicaRead { req, to, id, offset, length },
                        PullKind::Digests => DataCtl::PageDigests { req, to, id, offset, length },
                    };
                    out.push((source.cs, request));
                }
            }
        }
        Ok(())
    }

    /// Moves on to the next source after a refusal or timeout. A merge fails instead, as its only source is the winner.
    pub fn next_source(&mut self) -> Result<(), &'static str> {
        self.tries += 1;
        self.source += 1;
        self.until = Nanos::ZERO;
        if self.is_merge() || self.tries > RETRIES_MAX {
            return Err("the source replicas refused the request or timed out");
        }
        if self.phase == Phase::List {
            // The state must come from the same source as the data, so request it again.
            self.phase = Phase::State;
        }
        Ok(())
    }
    /// Tries the next source because the current one cannot list the changes. Returns false if none can, in which case
    /// every page must be compared.
    pub fn try_next_for_changes(&mut self) -> bool {
        self.sources_without_changes += 1;
        if self.since.is_none() || self.sources_without_changes >= self.sources.len() {
            return false;
        }
        self.source += 1;
        self.until = Nanos::ZERO;
        self.phase = Phase::State;
        true
    }
    /// Continues a join under the next driver's epoch, which begins after the record `base`.
    pub fn continue_under(&mut self, req: &ReplicaRequest, base: Seq) {
        self.epoch = req.epoch;
        self.session = req.session;
        self.stable = self.stable.max(req.stable);
        self.fenced_at = None;
        self.backoff = Backoff::No;
        // The timeout keeps running. Drivers may change so often that a dead source would otherwise never be given up.
        self.is_request_outdated = true;
        for piece in self.flight.values_mut() {
            piece.ended_at.get_or_insert(base);
        }
    }
    /// Whether the request is to be repeated shortly, because the source is starting or the join has a new driver.
    pub fn must_wait(&mut self, reply: &ReplicaReply, now: Nanos) -> bool {
        match reply.refusal {
            Some(Refusal::Starting) => true,
            Some(Refusal::Fenced) if self.is_join() => {
                now.since(*self.fenced_at.get_or_insert(now)) < NEXT_DRIVER_TIMEOUT
            }
            _ => false,
        }
    }
    /// Requeues piece `id` if its reply cannot be used, but does not count as a failure either. Returns true then.
    pub fn repeats(&mut self, id: u32, reply: &ReplicaReply, now: Nanos) -> bool {
        let ended_at = self.flight.get(&id).and_then(|piece| piece.ended_at);
        let is_outdated = ended_at.is_some_and(|last| reply.refusal.is_some() || reply.last > last);
        let must_wait = !is_outdated && self.must_wait(reply, now);
        if must_wait {
            self.back_off();
        }
        if is_outdated || must_wait {
            self.postpone(id);
        }
        is_outdated || must_wait
    }
    /// Retries the request shortly.
    pub fn back_off(&mut self) {
        self.until = Nanos::ZERO;
        self.backoff = Backoff::Requested;
    }
    /// Requeues piece `id` after a failure, or fails the pull if no retry is left.
    pub fn failed(&mut self, id: u32) -> Result<(), &'static str> {
        let Some(f) = self.flight.remove(&id) else { return Ok(()) };
        if self.is_merge() || f.piece.tries >= RETRIES_MAX {
            return Err("failed to read a range from the source replicas");
        }
        if self.current().is_some_and(|m| m.cs == f.from) {
            self.source += 1;
        }
        self.todo.push_back(Piece { tries: f.piece.tries + 1, ..f.piece });
        Ok(())
    }
    /// Suspends the timeout of a piece that has arrived and is waiting for space in the store.
    pub fn hold(&mut self, id: u32) {
        if let Some(f) = self.flight.get_mut(&id) {
            f.until = HELD;
        }
    }
    /// Requeues a piece without counting a failure.
    fn postpone(&mut self, id: u32) {
        if let Some(f) = self.flight.remove(&id) {
            self.todo.push_front(f.piece);
        }
    }
    /// Fails the requests outstanding to `cs`, whose connection has broken.
    pub fn reset(&mut self, cs: CsId) -> Result<(), &'static str> {
        if matches!(self.phase, Phase::State | Phase::List)
            && self.current().is_some_and(|m| m.cs == cs)
            && self.until != Nanos::ZERO
        {
            return self.next_source();
        }
        let lost = |f: &InFlight| f.from == cs && f.until < HELD;
        let ids: Vec<u32> = self.flight.iter().filter(|(_, f)| lost(f)).map(|(id, _)| *id).collect();
        ids.into_iter().try_for_each(|id| self.failed(id))
    }
    /// Returns (offset, length) of piece `id` if it is still expected from `cs` under `epoch`.
    pub fn piece(&self, id: u32, cs: CsId, epoch: LeaseEpoch) -> Option<(u32, u32)> {
        let f = self.flight.get(&id)?;
        (f.from == cs && f.epoch == epoch && f.until != Nanos::NEVER).then_some((f.piece.offset, f.piece.length))
    }
    /// Records that the store is writing the piece. It counts as in flight until [`Self::stored`].
    pub fn storing(&mut self, id: u32) {
        if let Some(f) = self.flight.get_mut(&id) {
            f.until = Nanos::NEVER;
        }
    }
    /// Records that the piece is stored.
    pub fn stored(&mut self, id: u32) {
        if let Some(f) = self.flight.remove(&id) {
            self.done += f.piece.length / BLOCK;
        }
    }
    /// Queues the 64 KiB pages of a compared piece that differ. `same` takes a page's index within the piece.
    pub fn compared(&mut self, id: u32, same: impl Fn(usize) -> bool) {
        let Some(InFlight { piece, .. }) = self.flight.remove(&id) else { return };
        let mut differ: Vec<Piece> = Vec::new();
        for (page, at) in (0..piece.length).step_by(UNIT as usize).enumerate() {
            let (offset, length) = (piece.offset + at, UNIT.min(piece.length - at));
            match differ.last_mut() {
                _ if same(page) => self.done += length / BLOCK,
                Some(p) if p.offset + p.length == offset => p.length += length,
                _ => differ.push(Piece { offset, length, wanted: PullKind::Bytes, ..piece }),
            }
        }
        self.todo.extend(differ);
    }
    /// Starts the given phase.
    pub fn enter(&mut self, phase: Phase) {
        self.phase = phase;
        self.until = Nanos::ZERO;
    }
    /// When [`Self::step`] must be called next.
    pub fn deadline(&self) -> Nanos {
        match self.backoff {
            Backoff::Requested => return Nanos::ZERO,
            Backoff::Until(t) => return t,
            Backoff::No => {}
        }
        match self.phase {
            Phase::State | Phase::List if self.is_request_outdated => Nanos::ZERO,
            Phase::State | Phase::List => self.until,
            Phase::Data => self.flight.values().map(|f| f.until).min().unwrap_or(Nanos::NEVER),
            Phase::Versions => self.versions.as_ref().map_or(Nanos::NEVER, |versions| versions.deadline()),
            Phase::Begin | Phase::Settling => Nanos::NEVER,
        }
    }
}
