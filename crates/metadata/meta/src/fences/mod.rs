//! Session fences, which end a session against its will: it is blocked in the log, loses its leases, and every chunk
//! server rejects it. See `docs/internals/protocols/sessions-and-leases.md`.

mod delivery;
mod finality;
mod pacing;
mod retirement;
mod revoke;
mod unreached;

pub(crate) use delivery::FenceReply;
pub(crate) use finality::has_missed_fence;

use crate::chunk_set::ChunkSet;
use crate::context::Context;
use crate::leases::Leases;
use crate::limits::{EXAMINED_MAX, SESSION_TIMEOUT};
use crate::log::{OnApply, RaftLog};
use crate::sessions::Sessions;
use finality::FinalFences;
use host::node::Effects;
use marks::{coverage_point, invariant};
use meta_state::{Command, Session, State};
use pacing::FencePacing;
use retirement::Retirement;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use types::{ChunkId, CsId, InodeId, LeaseEpoch, Nanos, NodeId, SessionId, View};
use unreached::{Scan, Unreached};
use wire::hello::Features;
use wire::server::WITNESS_LEVEL;
use wire::share::Sharing;
use wire::{FromMds, MdsToCs, Msg, ReplicaReport};

/// Up to this many servers may each reply with as many reports as one turn handles. More share that amount, because their replies
/// may all be decoded in one turn.
const WHOLE_PARTS: usize = 16;

/// A session fence in progress. See `docs/internals/protocols/sessions-and-leases.md`.
#[derive(Clone, Debug)]
pub(crate) struct SessionFence {
    epoch: LeaseEpoch,
    pub acked_by: BTreeSet<CsId>,
    /// When each of those servers acknowledged the fence.
    acked_at: BTreeMap<CsId, Nanos>,
    /// The number of acknowledgements for which the committed witnesses were last found to be enough.
    witnessed_acknowledgements: usize,
    /// The last chunk in the reply of each server that has sent a part of it.
    listed_to: BTreeMap<CsId, ChunkId>,
    /// A running server is about to acknowledge the fence, as far as the last sweep knows.
    is_under_way: bool,
    /// The unclean replicas of the running servers that have yet to get the fence, because it is paced for them.
    pub paced_replicas: u64,
    /// See [`Self::scanned_with`] and [`Self::unreached`].
    scanned: Option<(usize, Arc<Unreached>)>,
    sent: Nanos,
    /// How often the fence has been sent.
    attempts: u32,
    /// When a sweep last had the budget for it.
    checked: Nanos,
    pub committed: bool,
    settling: bool,
    /// True if the client process is known to be dead.
    dead: bool,
    /// Until this time, a client that is unaware of the fence may still read from servers that have not received it
    /// either.
    reads_until: Nanos,
    /// Chunks reported with a tail or an unusable replica that have not been taken over yet. The sizes of their files
    /// are unknown.
    pub chunks: ChunkSet,
    /// The members of those chunks whose tails have a record of the session.
    tails: BTreeMap<ChunkId, Vec<CsId>>,
    /// The files that the session may still write, itself or through a proxy, in ascending order. `None` if they were
    /// not declared to this leader, or are too many.
    pub writable: Option<Vec<InodeId>>,
}

impl SessionFence {
    /// Creates a fence that no server has acknowledged yet, for a session whose last message arrived at `last_seen`.
    fn new(epoch: LeaseEpoch, committed: bool, last_seen: Nanos) -> SessionFence {
        SessionFence {
            epoch,
            reads_until: last_seen + SESSION_TIMEOUT,
            acked_by: BTreeSet::new(),
            acked_at: BTreeMap::new(),
            witnessed_acknowledgements: 0,
            listed_to: BTreeMap::new(),
            is_under_way: true,
            paced_replicas: 0,
            scanned: None,
            sent: Nanos::ZERO,
            attempts: 0,
            checked: Nanos::ZERO,
            committed,
            settling: false,
            dead: false,
            chunks: ChunkSet::default(),
            tails: BTreeMap::new(),
            writable: None,
        }
    }

    /// Returns the request that delivers the fence to a server.
    fn request(&self, cx: &Context, session: SessionId, cs: CsId) -> (NodeId, Msg) {
        let (to, epoch, dead) = (NodeId::Cs(cs), self.epoch, self.dead);
        let features = cx.features_of(to).unwrap_or(Features::NONE);
        let is_witness = features.contains(Features::WITNESSES) && cx.state.feature_level() >= WITNESS_LEVEL;
        let awaited = cx.state.replicas().servers().len().saturating_sub(self.acked_by.len());
        let limit = (WHOLE_PARTS * cx.options.turn_budget).div_ceil(awaited.max(WHOLE_PARTS)) as u32;
        let after = self.listed_to.get(&cs).copied().unwrap_or_default();
        let is_large = after.is_some() || cx.state.replicas_on(cs) > limit.into();
        let request = match is_witness {
            true if is_large && features.contains(Features::LARGE_FILES) => {
                MdsToCs::FenceSessionInParts { session, epoch, dead, after, limit }
            }
            true => MdsToCs::WitnessSession { session, epoch, dead },
            false => MdsToCs::FenceSession { session, epoch, dead },
        };
        (to, Msg::MdsToCs(request))
    }

    /// Whether a replica's file is known to have no unresolved write of the fence's session, so that its size does not depend on
    /// the fence.
    fn is_irrelevant_to(
        &self,
        cx: &Context,
        leases: &Leases,
        session: SessionId,
        ino: InodeId,
        report: &ReplicaReport,
    ) -> bool {
        let extends_file = || cx.state.inode(ino).is_some_and(|inode| report.file_end > inode.attr.size);
        let has_unresolved_write = has_tail_from(report, session) || (report.session == session && extends_file());
        !has_unresolved_write && (!self.may_have_written(ino) || leases.was_held_since(ino, session, self.epoch))
            || !cx.rules.written_files_checked_at_once
    }

    /// Returns false if the session is known to have had no write lease on the file when it ended.
    pub fn may_have_written(&self, ino: InodeId) -> bool {
        self.writable.as_ref().is_none_or(|files| files.binary_search(&ino).is_ok())
    }

    /// Whether a server has the fence, and no record of the session in that chunk that a takeover may yet undo.
    pub fn has_no_tail_on(&self, cs: CsId, chunk: ChunkId) -> bool {
        self.acked_by.contains(&cs) && self.tails.get(&chunk).is_none_or(|servers| !servers.contains(&cs))
    }

    /// Returns the servers that have replicas but lack the fence.
    pub fn servers_without(&self, state: &State) -> BTreeSet<CsId> {
        state.replicas().servers().filter(|cs| !self.acked_by.contains(cs)).collect()
    }

    /// Returns true for about a second, in which running servers normally acknowledge the fence.
    pub fn is_recent(&self) -> bool {
        self.attempts < 5
    }

    /// Returns true if further acknowledgements are about to arrive.
    pub fn is_under_way(&self) -> bool {
        self.is_under_way
    }

    /// Returns true if the client may still be reading, unaware of the fence.
    pub fn may_still_read(&self, now: Nanos) -> bool {
        !self.dead && now < self.reads_until
    }
}

/// Whether a replica's tail has a record that the session has issued, itself or through a write proxy.
fn has_tail_from(report: &ReplicaReport, session: SessionId) -> bool {
    replica::tails::writers(report).any(|writer| writer == session)
}

/// The session fences that this leader is working on.
#[derive(Default)]
pub(crate) struct Fences {
    fences: BTreeMap<SessionId, SessionFence>,
    /// The number of fences that were started in this term.
    started: u64,
    /// Sessions to block as soon as no write proxy can execute operations for them.
    pending_blocks: BTreeSet<SessionId>,
    pacing: FencePacing,
    final_fences: FinalFences,
    retirement: Retirement,
    scan: Option<Scan>,
}

impl Fences {
    /// Starts a term by repeating the fence of every blocked session that is not yet settled.
    pub fn new(cx: &Context, leases: &mut Leases) -> Fences {
        let unsettled = cx.state.blocked().filter(|(_, block)| !block.settled);
        let fences = unsettled.map(|(session, _)| (session, SessionFence::new(leases.mint(), true, cx.now))).collect();
        Fences { fences, retirement: Retirement::new(cx.now), ..Fences::default() }
    }

    pub fn get(&self, session: SessionId) -> Option<&SessionFence> {
        self.fences.get(&session)
    }

    pub fn iter(&self) -> impl Iterator<Item = (SessionId, &SessionFence)> {
        self.fences.iter().map(|(session, fence)| (*session, fence))
    }

    pub fn values(&self) -> impl Iterator<Item = &SessionFence> {
        self.fences.values()
    }

    pub fn is_empty(&self) -> bool {
        self.fences.is_empty()
    }

    /// Returns the fences whose sessions may still be using the file.
    pub fn affecting(&self, leases: &Leases, ino: InodeId) -> impl Iterator<Item = &SessionFence> {
        let may_use =
            move |(session, fence): &(_, &SessionFence)| !leases.was_written_since(ino, *session, fence.epoch);
        self.iter().filter(may_use).map(|(_, fence)| fence)
    }

    /// Returns the number of fences that were started in this term.
    pub fn started(&self) -> u64 {
        self.started
    }

    /// Returns true if a block is proposed but not yet applied.
    pub fn has_uncommitted(&self) -> bool {
        self.values().any(|fence| !fence.committed)
    }

    /// Returns the sessions whose block is waiting for a write proxy.
    pub fn pending_blocks(&self) -> &BTreeSet<SessionId> {
        &self.pending_blocks
    }

    /// Returns true if the session is being fenced, or is about to be.
    pub fn is_ending(&self, session: SessionId) -> bool {
        self.fences.contains_key(&session) || self.pending_blocks.contains(&session)
    }

    /// Returns true if the session has not attached in this term, and is not ending either.
    pub fn is_absent(&self, sessions: &Sessions, session: SessionId, row: &Session) -> bool {
        row.block.is_none()
            && !sessions.is_attached(session)
            && !self.fences.contains_key(&session)
            && !sessions.is_closing(session)
    }

    /// Returns the live sessions that have not attached in this term.
    pub fn absent_sessions(&self, cx: &Context, sessions: &Sessions) -> impl Iterator<Item = SessionId> {
        cx.state.sessions().filter(|(session, row)| self.is_absent(sessions, *session, row)).map(|(session, _)| session)
    }

    /// Returns true if a replica may be added to this view, with or without replacing others.
    ///
    /// A fenced session that is unaware of its fence can keep reading with read leases from members that have not
    /// received the fence either, and a later fence on a view with different members need not reach those. Once `min`
    /// members have acknowledged the fence, the rest are too few for a read in this view or in any larger earlier one
    /// (L5).
    pub fn allow_growth(&self, view: &View, min: u8, now: Nanos) -> bool {
        self.fences.values().filter(|fence| fence.committed && fence.may_still_read(now)).all(|fence| {
            let heard = view.members.iter().filter(|m| fence.acked_by.contains(&m.cs)).count();
            heard >= usize::from(min)
        })
    }

    /// Like [`Self::allow_growth`], for the chunk's current view.
    pub fn may_grow(&self, cx: &Context, chunk: ChunkId) -> bool {
        if !cx.rules.fences_seen_before_growth {
            return true;
        }
        let Some(record) = cx.state.chunk(chunk) else { return false };
        let may = self.allow_growth(&record.view, record.min, cx.now);
        if !may {
            coverage_point!("views.fences-first");
        }
        may
    }

    /// Ends an unresponsive session. It is rejected permanently once the block is committed.
    pub fn block(
        &mut self,
        cx: &Context,
        log: &mut RaftLog,
        sessions: &Sessions,
        leases: &mut Leases,
        session: SessionId,
        fx: &mut Effects,
    ) {
        if self.fences.contains_key(&session) {
            return;
        }
        if leases.end_shares_of(cx, sessions, session, fx) {
            self.pending_blocks.insert(session);
            return;
        }
        self.pending_blocks.remove(&session);
        let epoch = leases.mint();
        let (dead, last_seen) =
            sessions.get(session).map_or((false, cx.leader_since()), |client| (client.dead, client.last_seen));
        self.started += 1;
        if log.propose(
            cx,
            &Command::BlockSession { session, epoch, time: cx.wall_time() },
            OnApply::Blocked { session },
        ) {
            self.fences.insert(session, SessionFence { dead, ..SessionFence::new(epoch, false, last_seen) });
        }
    }

    /// Records that the client of a session that is being fenced has died.
    pub fn confirm_death(&mut self, session: SessionId) {
        self.fences.entry(session).and_modify(|fence| fence.dead = true);
    }

    /// Releases the leases of a session once its block is committed. The next sweep sends the fence to all servers.
    pub fn on_blocked(
        &mut self,
        cx: &Context,
        log: &mut RaftLog,
        sessions: &mut Sessions,
        leases: &mut Leases,
        session: SessionId,
        fx: &mut Effects,
    ) {
        if let Some(fence) = self.fences.get_mut(&session) {
            fence.committed = true;
            let are_few =
                |writers: &Vec<_>| writers.iter().map(|w| leases.lease_count(*w)).sum::<usize>() <= EXAMINED_MAX;
            let writers = writers_for(&cx.state, sessions, session).filter(are_few);
            fence.writable = writers.map(|writers| leases.writable_files(&writers));
        }
        leases.release_session(cx, sessions, session);
        sessions.send(session, FromMds::SessionGone { session, term: cx.term() }, fx);
        sessions.remove(session);
        log.note(format!("session {session} ended; fencing it"));
    }

    pub fn on_settled(&mut self, session: SessionId) {
        invariant!(
            self.get(session).is_none_or(|fence| fence.committed),
            "a session is blocked before it is settled: session {session}"
        );
        self.fences.remove(&session);
    }
}

/// Returns the sessions that may write for `session`: itself, and the write proxies if it can share files. Returns `None`
/// if this leader does not know the leases of them all.
fn writers_for(state: &State, sessions: &Sessions, session: SessionId) -> Option<Vec<SessionId>> {
    let mut writers = vec![session];
    if sessions.get(session)?.sharing != Sharing::No {
        let origins = &state.coordination().origins;
        let may_be_proxy = |other: SessionId| origins.get(other).is_none_or(|origin| origin.name.is_empty());
        let open =
            state.sessions().filter(|(other, row)| may_be_proxy(*other) && !row.block.is_some_and(|b| b.settled));
        writers.extend(open.map(|(other, _)| other));
    }
    let mut known = Vec::new();
    for writer in writers {
        known.extend((sessions.get(writer)?.sharing == Sharing::WriteProxy || writer == session).then_some(writer));
    }
    Some(known)
}
