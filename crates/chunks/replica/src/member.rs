//! Request admission: how a chunk server handles requests from lease holders and joining replicas. Commands from the
//! metadata leader are handled in [`crate::leader_commands`].
//!
//! Each check is a method of [`ReplicaContext`]. It returns a verdict, which the chunk server then carries out.

use crate::rules::Rules;
use crate::state::{Joining, ReplicaState, ServerState, TAIL_BYTES_MAX, TAIL_MAX, UNKNOWN_VERSION};
use alloc::boxed::Box;
use alloc::vec::Vec;
use marks::coverage_point;
use types::{BLOCK, CHUNK_LOG2_MAX, ChunkId, LeaseEpoch, ReplicaId, Seq, SessionId};
use wire::server::EndedSessions;
use wire::{RecordRange, Refusal, ReplicaReport, ReplicaRequest, WriteHeader, flags};

/// The kind of access that a request needs.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Access {
    /// Append the record `seq`.
    Write {
        /// Sequence number of the record.
        seq: Seq,
    },
    /// Read for a client.
    Read,
    /// Read for another server's join, merge or replacement.
    PeerRead,
    /// Only grant a read lease.
    ReadLease,
    /// Advance `stable` and `flushed`.
    Stable,
    /// Make the received records durable.
    Flush,
    /// Report the replica's state.
    State,
}

/// What the server does with an admitted request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Act {
    /// Serve the request.
    Serve,
    /// Append the record. `skips` is set only when the `no_gaps` rule is off; the replica must then first pretend to
    /// hold all earlier records.
    Apply {
        /// Earlier records are missing.
        skips: bool,
    },
    /// The record is a duplicate or lies beyond a gap. Reply with the current state and change nothing.
    Repeat,
}

/// How to handle an admitted request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Verdict {
    /// The initial replica does not exist yet. Create it empty first.
    pub create: bool,
    /// The joining replica has become a member. End its join first.
    pub becomes_member: bool,
    /// What to do after those steps.
    pub act: Act,
    /// The reply may grant a read lease.
    pub grants_read_lease: bool,
}

/// The state against which one request is checked.
#[derive(Clone, Copy, Debug)]
pub struct ReplicaContext<'a> {
    /// The enabled protocol rules.
    pub rules: &'a Rules,
    /// The server's own state.
    pub server: &'a ServerState,
    /// This server's replica of the chunk, if any.
    pub replica: Option<&'a ReplicaState>,
    /// This incarnation of the server is resyncing the replica. A partial replica left by an earlier one is invalid.
    pub resyncing: bool,
    /// The metadata cluster has reconciled this incarnation's inventory, so the server may answer for absent replicas.
    pub reconciled: bool,
}

/// Whether the session is permanently blocked.
pub fn is_blocked(server: &ServerState, session: SessionId) -> bool {
    session != SessionId::GROUP && (has_ended(server, session) || server.blocked.contains_key(&session))
}

/// Whether the session is refused without an entry of its own.
pub fn has_ended(server: &ServerState, session: SessionId) -> bool {
    session < server.low_water || server.ended.contains(session)
}

/// Extracts the common request fields from a write header.
pub fn write_request(h: &WriteHeader) -> ReplicaRequest {
    ReplicaRequest {
        chunk: h.chunk,
        replica: h.replica,
        member: h.has_flag(flags::MEMBER),
        session: h.session,
        epoch: h.epoch,
        ver: h.ver,
        degraded: h.has_flag(flags::DEGRADED),
        stable: h.stable,
        flushed: h.flushed,
        stamp: h.stamp,
    }
}

impl ReplicaContext<'_> {
    /// Decides whether and how to serve a request. The error is the refusal to send.
    ///
    /// A request with a higher epoch is served only if its `stable` equals this replica's `last`. A new lease holder
    /// knows exactly what all members hold, so a replica that differs must not serve it. State queries are exempt,
    /// because they are how the new holder learns that position.
    pub fn admit(&self, req: &ReplicaRequest, access: Access) -> Result<Verdict, Refusal> {
        if self.is_session_blocked(req.session) {
            coverage_point!("member.refuse.session");
            return Err(Refusal::Fenced);
        }
        let Some(c) = self.replica else { return self.admit_while_absent(req, access) };
        if c.replica != req.replica && self.rules.replica_ids || c.is_shard() {
            coverage_point!("member.refuse.other-replica");
            return Err(Refusal::NoReplica);
        }
        if c.unclean && self.rules.unclean {
            coverage_point!("member.refuse.unclean");
            return Err(Refusal::Unclean);
        }
        if self.is_abandoned() {
            coverage_point!("member.refuse.half-filled");
            return Err(Refusal::NoReplica);
        }
        if req.epoch < c.promised && self.rules.epochs {
            coverage_point!("member.refuse.low-epoch");
            return Err(Refusal::Fenced);
        }
        let mut becomes_member = false;
        if let Some(j) = c.joining {
            if req.member && j.copied {
                coverage_point!("member.meet");
                becomes_member = true;
            } else {
                return self.admit_while_joining(c, req, access);
            }
        }
        let reading = matches!(access, Access::Read | Access::PeerRead | Access::ReadLease | Access::Stable);
        let agrees = req.epoch <= c.promised || req.stable == c.last;
        if access != Access::State && self.rules.stable_equals_last && (!agrees || reading && req.stable > c.last) {
            coverage_point!("member.refuse.diverged");
            return Err(Refusal::Diverged);
        }
        if req.ver < c.ver && matches!(access, Access::Write { .. } | Access::Read) {
            coverage_point!("member.refuse.stale-view");
            return Err(Refusal::StaleView);
        }
        if matches!(access, Access::Write { .. } | Access::Read) && self.lacks_current_content() {
            return Err(Refusal::BadCrc);
        }
        let act = match access {
            Access::Write { seq } => self.append(c, req, seq),
            _ => Act::Serve,
        };
        let read_lease = !matches!(access, Access::PeerRead) && req.session != SessionId::GROUP;
        Ok(Verdict { create: false, becomes_member, act, grants_read_lease: read_lease && agrees })
    }

    /// Whether the replica or shard has been pruned. Only restored metadata lets a client ask for its current content.
    pub fn lacks_current_content(&self) -> bool {
        self.replica.is_some_and(|c| c.prune_mark().is_some()) && self.rules.pruned_content_refused
    }

    /// Checks a request for the versions of blocks. Only a replica that is complete and clean has them all.
    pub fn admit_version_query(&self, replica: ReplicaId) -> Result<(), Refusal> {
        match self.replica.filter(|c| c.replica == replica && !c.is_shard()).ok_or(Refusal::NoReplica)? {
            c if c.unclean => Err(Refusal::Unclean),
            c if c.is_incomplete() => Err(Refusal::Joining),
            _ => Ok(()),
        }
    }

    /// Checks the shared writer on whose behalf a write proxy sent a record. After a leader change, the leader no longer
    /// knows which proxies to recall before it blocks a session.
    pub fn admit_shared_writer(&self, h: &WriteHeader) -> Result<(), Refusal> {
        if h.op.session.is_some() && self.is_session_blocked(h.op.session) && self.rules.blocked_writers_refused {
            coverage_point!("member.refuse.ended-writer");
            return Err(Refusal::Fenced);
        }
        Ok(())
    }

    /// A joining replica serves no reads. It accepts only writes, flushes and state queries of exactly its epoch.
    fn admit_while_joining(&self, c: &ReplicaState, req: &ReplicaRequest, access: Access) -> Result<Verdict, Refusal> {
        let act = match access {
            Access::Write { seq } if req.epoch == c.promised => self.append(c, req, seq),
            Access::Flush | Access::State if req.epoch == c.promised => Act::Serve,
            _ => return Err(Refusal::Joining),
        };
        Ok(Verdict { create: false, becomes_member: false, act, grants_read_lease: false })
    }

    /// Handles a request for a chunk with no replica on this server. The replica counts as an empty initial one only if
    /// it cannot have been lost, and only a request that expects it to be empty may create it.
    fn admit_while_absent(&self, req: &ReplicaRequest, access: Access) -> Result<Verdict, Refusal> {
        if !self.reconciled {
            coverage_point!("member.absent.starting");
            return Err(Refusal::Starting);
        }
        if !self.may_be_absent(req.chunk) {
            coverage_point!("member.absent.lost");
            return Err(Refusal::Unclean);
        }
        let first = !matches!(access, Access::Write { seq } if seq != Seq(1));
        if !req.replica.is_some() || !first || req.stable != Seq(0) && access != Access::State {
            coverage_point!("member.absent.not-first");
            return Err(Refusal::NoReplica);
        }
        coverage_point!("member.absent.created");
        let act = if matches!(access, Access::Write { .. }) { Act::Apply { skips: false } } else { Act::Serve };
        let read_lease = !matches!(access, Access::PeerRead) && req.session != SessionId::GROUP;
        Ok(Verdict { create: true, becomes_member: false, act, grants_read_lease: read_lease })
    }

    /// Whether the initial replica of this chunk can be absent without having been lost.
    pub fn may_be_absent(&self, chunk: ChunkId) -> bool {
        chunk > self.server.absent_mark || !self.rules.absent_is_lost
    }

    fn is_session_blocked(&self, session: SessionId) -> bool {
        self.rules.sessions_blocked && is_blocked(self.server, session)
    }

    /// Whether an earlier incarnation of the server left the replica partially resynced, which makes it invalid.
    pub fn is_abandoned(&self) -> bool {
        !self.resyncing && self.replica.is_some_and(ReplicaState::is_incomplete)
    }

    fn append(&self, c: &ReplicaState, req: &ReplicaRequest, seq: Seq) -> Act {
        if seq <= c.last {
            coverage_point!("member.append.again");
            return Act::Repeat;
        }
        let skips = seq != c.last.next();
        if skips && self.rules.no_gaps {
            coverage_point!("member.append.gap");
            return Act::Repeat;
        }
        // A holder that exceeds the limit on outstanding records violates the protocol. Refuse, to keep the tail
        // bounded.
        let stable = if req.stable <= c.last { req.stable.max(c.stable) } else { c.stable };
        let open = c.tail.iter().filter(|r| r.seq > stable);
        if open.clone().count() >= TAIL_MAX || open.map(|r| u64::from(r.length)).sum::<u64>() > 2 * TAIL_BYTES_MAX {
            coverage_point!("member.append.too-many");
            return Act::Repeat;
        }
        Act::Apply { skips }
    }
}

/// What to do with a request to begin a join.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum JoinVerdict {
    /// Durably replace the existing replica with this state, then reply. The content is retained if the state has a
    /// resync base and discarded otherwise.
    Fresh(Box<ReplicaState>),
    /// The join has already begun. Just reply.
    Known,
    /// The join has begun under an earlier lease. Its [history](crate::join_history) decides whether it continues.
    Handover,
}

impl ReplicaContext<'_> {
    /// Checks a request to begin a join as replica `req.replica`, with all records up to `base` to be resynced. A server
    /// never returns to an older replica id or to an epoch below the promised one.
    pub fn check_join_start(&self, req: &ReplicaRequest, base: Seq) -> Result<JoinVerdict, Refusal> {
        if self.is_session_blocked(req.session) {
            return Err(Refusal::Fenced);
        }
        if !self.reconciled {
            return Err(Refusal::Starting);
        }
        if let Some(c) = self.replica {
            if req.epoch < c.promised && self.rules.epochs {
                coverage_point!("join.low-epoch");
                return Err(Refusal::Fenced);
            }
            let is_later = req.epoch > c.promised && self.rules.joins_outlive_leases;
            if req.replica == c.replica && c.joining.is_some() && (req.epoch == c.promised || is_later) {
                if c.unclean && self.rules.unclean {
                    return Err(Refusal::Unclean);
                }
                coverage_point!("join.known");
                let verdict = if is_later { JoinVerdict::Handover } else { JoinVerdict::Known };
                return if self.is_abandoned() { Err(Refusal::NoReplica) } else { Ok(verdict) };
            }
            if req.replica <= c.replica && self.rules.no_older_replica {
                coverage_point!("join.older-id");
                return Err(Refusal::NoReplica);
            }
        } else if !req.replica.is_some() {
            return Err(Refusal::NoReplica);
        }
        let mut fresh = ReplicaState::new(req.chunk, req.replica);
        fresh.promised = req.epoch;
        fresh.written = req.epoch;
        fresh.ver = req.ver;
        fresh.last = base;
        fresh.stable = base;
        fresh.session = req.session;
        fresh.recent = None;
        fresh.last_full_ver = UNKNOWN_VERSION;
        fresh.joining = Some(Joining { base, copied: false });
        fresh.resync_base = self.replica.and_then(|c| c.as_resync_base(self.rules));
        Ok(JoinVerdict::Fresh(Box::new(fresh)))
    }

    /// Whether resync data for the replica id `replica` under `epoch` is still accepted, which it is only while that join is
    /// running.
    pub fn accepts_resync_data(&self, replica: ReplicaId, epoch: LeaseEpoch) -> bool {
        self.replica.is_some_and(|c| {
            (c.replica == replica || !self.rules.replica_ids)
                && c.promised == epoch
                && c.is_incomplete()
                && !(c.unclean && self.rules.unclean)
                && self.resyncing
        })
    }

    /// Checks a request to pull data for the join `req`.
    pub fn check_pull(&self, req: &ReplicaRequest) -> Result<(), Refusal> {
        if self.is_session_blocked(req.session) {
            return Err(Refusal::Fenced);
        }
        let c = self.replica.ok_or(if self.reconciled { Refusal::NoReplica } else { Refusal::Starting })?;
        if c.replica != req.replica && self.rules.replica_ids || self.is_abandoned() {
            return Err(Refusal::NoReplica);
        }
        if c.unclean && self.rules.unclean {
            return Err(Refusal::Unclean);
        }
        if req.epoch != c.promised {
            return Err(Refusal::Fenced);
        }
        Ok(())
    }
}

/// Builds the report about a replica that is sent to lease holders and to the metadata leader.
pub fn report(c: &ReplicaState) -> ReplicaReport {
    ReplicaReport {
        chunk: c.chunk,
        replica: c.replica,
        unclean: c.unclean,
        corrupt: c.corrupt,
        joining: c.is_incomplete(),
        absent: false,
        promised: c.promised,
        written: c.written,
        last: c.last,
        stable: c.stable,
        flushed: c.flushed,
        tail: c.tail.clone(),
        recent: c.recent.clone(),
        session: c.session,
        file: c.file,
        file_end: c.file_end,
        mtime: c.mtime,
        truncate_gen: c.truncate_gen,
        ops: c.ops.list().to_vec(),
    }
}

/// Builds the report for a replica that should exist on this server but does not.
pub fn lost_report(chunk: ChunkId, replica: ReplicaId) -> ReplicaReport {
    let mut r = report(&ReplicaState::new(chunk, replica));
    r.unclean = true;
    r.absent = true;
    r
}

/// Whether the reply to a fence of `session` must list this replica. It lists replicas that have a tail, are unclean or
/// are joining, and those that the session wrote last, because the metadata cluster may not know the file's size yet.
pub fn needs_fence_report(rules: &Rules, c: &ReplicaState, session: SessionId) -> bool {
    let newest = c.session == session && c.last > Seq(0) && rules.newest_records_listed;
    !c.is_shard() && (!c.tail.is_empty() || c.unclean || c.joining.is_some() || newest)
}

/// Returns the union of `ranges` as sorted (offset, length) pairs. Returns `None` if a range is unaligned, empty or
/// beyond the largest chunk size, or if the union exceeds `limit` bytes.
pub fn union(ranges: &[RecordRange], limit: u64) -> Option<Vec<(u32, u32)>> {
    let mut v: Vec<(u64, u64)> = Vec::with_capacity(ranges.len());
    for r in ranges {
        let (start, end) = (u64::from(r.offset), u64::from(r.offset) + u64::from(r.length));
        if r.offset % BLOCK != 0 || r.length % BLOCK != 0 || r.length == 0 || end > 1 << CHUNK_LOG2_MAX {
            return None;
        }
        v.push((start, end));
    }
    v.sort_unstable();
    let mut out: Vec<(u64, u64)> = Vec::new();
    for (s, e) in v {
        match out.last_mut() {
            Some(l) if s <= l.1 => l.1 = l.1.max(e),
            _ => out.push((s, e)),
        }
    }
    if out.iter().map(|(s, e)| e - s).sum::<u64>() > limit {
        return None;
    }
    // The casts are lossless because no range ends beyond 2^30.
    Some(out.into_iter().map(|(s, e)| (s as u32, (e - s) as u32)).collect())
}

/// Stores a fence against `session` (`NONE` means all sessions). Returns whether the state changed.
pub fn store_fence(server: &mut ServerState, session: SessionId, epoch: LeaseEpoch) -> bool {
    let e = server.fenced.entry(session).or_default();
    let raised = epoch > *e;
    *e = epoch.max(*e);
    raised
}

/// Stores the blocked sessions and watermarks sent by the metadata leader. Values never decrease, and sessions below
/// `low_water` need no entry of their own. Returns whether the state changed.
pub fn store_watermarks(
    server: &mut ServerState,
    sessions: &[(SessionId, LeaseEpoch)],
    low_water: SessionId,
    absent_mark: ChunkId,
) -> bool {
    let before = server.clone();
    for (s, e) in sessions {
        let known = server.blocked.entry(*s).or_default();
        *known = (*e).max(*known);
    }
    server.low_water = server.low_water.max(low_water);
    server.absent_mark = server.absent_mark.max(absent_mark);
    drop_ended_entries(server);
    *server != before
}

/// Adds `ended` to the sessions that are known to have ended. Returns whether that replaced any entries. If not, the
/// state need not be stored: the server has already blocked every session in `ended` that was fenced.
pub fn store_ended(rules: &Rules, server: &mut ServerState, ended: &EndedSessions) -> bool {
    let entries = |s: &ServerState| s.blocked.len() + s.fenced.len();
    let before = entries(server);
    server.ended = server.ended.union(ended);
    drop_ended_entries(server);
    if !rules.retired_stay_blocked {
        server.ended = EndedSessions::default();
    }
    entries(server) < before
}

fn drop_ended_entries(server: &mut ServerState) {
    let ServerState { blocked, fenced, low_water, ended, witnessed, .. } = server;
    let is_needed = |s: &SessionId| s >= low_water && !ended.contains(*s);
    blocked.retain(|s, _| is_needed(s));
    witnessed.retain(|s, _| is_needed(s));
    fenced.retain(|s, _| is_needed(s) || !s.is_some());
}
