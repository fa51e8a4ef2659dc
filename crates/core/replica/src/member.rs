//! Request admission: how a chunk server handles requests from lease holders and joining replicas. Commands from the
//! metadata leader are handled in [`crate::leader_commands`].
//!
//! Each check is a method of [`ReplicaContext`]. It returns a verdict, which the chunk server then carries out.

use crate::copy::{CopyState, Joining, ServerState, TAIL_BYTES_MAX, TAIL_MAX, UNTOLD};
use crate::rules::Rules;
use alloc::boxed::Box;
use alloc::vec::Vec;
use marks::mark;
use types::{BLOCK, CHUNK_LOG2_MAX, ChunkId, CopyId, LeaseEpoch, Seq, SessionId};
use wire::{CopyReport, CopyReq, RangeRec, Refusal, WriteHeader, flags};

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
    CopyRead,
    /// Only grant a read lease.
    Promise,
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
    pub meet: bool,
    /// What to do after those steps.
    pub act: Act,
    /// The reply may grant a read lease.
    pub promise: bool,
}

/// The state against which one request is checked.
#[derive(Clone, Copy, Debug)]
pub struct Seat<'a> {
    /// The enabled protocol rules.
    pub rules: &'a Rules,
    /// The server's own state.
    pub server: &'a ServerState,
    /// This server's replica of the chunk, if any.
    pub copy: Option<&'a CopyState>,
    /// This incarnation of the server is resyncing the replica. A partial replica left by an earlier one is invalid.
    pub filling: bool,
    /// The metadata cluster has reconciled this incarnation's inventory, so the server may answer for absent replicas.
    pub reconciled: bool,
}

/// Whether the session is permanently blocked.
pub fn blocked(server: &ServerState, session: SessionId) -> bool {
    session != SessionId::GROUP && (session < server.low_water || server.blocked.contains_key(&session))
}

/// Extracts the common request fields from a write header.
pub fn write_request(h: &WriteHeader) -> CopyReq {
    CopyReq {
        chunk: h.chunk,
        copy: h.copy,
        member: h.has(flags::MEMBER),
        session: h.session,
        epoch: h.epoch,
        ver: h.ver,
        short: h.has(flags::SHORT),
        stable: h.stable,
        flushed: h.flushed,
        stamp: h.stamp,
    }
}

impl Seat<'_> {
    /// Decides whether and how to serve a request. The error is the refusal to send.
    ///
    /// A request with a higher epoch is served only if its `stable` equals this replica's `last`. A new lease holder
    /// knows exactly what all members hold, so a replica that differs must not serve it. State queries are exempt,
    /// because they are how the new holder learns that position.
    pub fn judge(&self, req: &CopyReq, access: Access) -> Result<Verdict, Refusal> {
        if self.shut_out(req.session) {
            mark!("member.refuse.session");
            return Err(Refusal::Fenced);
        }
        let Some(c) = self.copy else { return self.judge_absent(req, access) };
        if c.copy != req.copy && self.rules.copy_ids {
            mark!("member.refuse.other-copy");
            return Err(Refusal::NoCopy);
        }
        if c.unclean && self.rules.unclean {
            mark!("member.refuse.unclean");
            return Err(Refusal::Unclean);
        }
        if self.void() {
            mark!("member.refuse.half-filled");
            return Err(Refusal::NoCopy);
        }
        if req.epoch < c.promised && self.rules.epochs {
            mark!("member.refuse.low-epoch");
            return Err(Refusal::Fenced);
        }
        let mut becomes_member = false;
        if let Some(j) = c.joining {
            if req.member && j.copied {
                mark!("member.meet");
                becomes_member = true;
            } else {
                return self.judge_joiner(c, req, access);
            }
        }
        let reading = matches!(access, Access::Read | Access::CopyRead | Access::Promise | Access::Stable);
        let agrees = req.epoch <= c.promised || req.stable == c.last;
        if access != Access::State && self.rules.stable_equals_last && (!agrees || reading && req.stable > c.last) {
            mark!("member.refuse.diverged");
            return Err(Refusal::Diverged);
        }
        if req.ver < c.ver && matches!(access, Access::Write { .. } | Access::Read) {
            mark!("member.refuse.stale-view");
            return Err(Refusal::StaleView);
        }
        let act = match access {
            Access::Write { seq } => self.append(c, req, seq),
            _ => Act::Serve,
        };
        let read_lease = !matches!(access, Access::CopyRead) && req.session != SessionId::GROUP;
        Ok(Verdict { create: false, meet: becomes_member, act, promise: read_lease && agrees })
    }

    /// A joining replica serves no reads. It accepts only writes, flushes and state queries of exactly its epoch.
    fn judge_joiner(&self, c: &CopyState, req: &CopyReq, access: Access) -> Result<Verdict, Refusal> {
        let act = match access {
            Access::Write { seq } if req.epoch == c.promised => self.append(c, req, seq),
            Access::Flush | Access::State if req.epoch == c.promised => Act::Serve,
            _ => return Err(Refusal::Joining),
        };
        Ok(Verdict { create: false, meet: false, act, promise: false })
    }

    /// Handles a request for a chunk with no replica on this server. The replica counts as an empty initial one only if
    /// it cannot have been lost, and only a request that expects it to be empty may create it.
    fn judge_absent(&self, req: &CopyReq, access: Access) -> Result<Verdict, Refusal> {
        if !self.reconciled {
            mark!("member.absent.starting");
            return Err(Refusal::Starting);
        }
        if !self.may_be_absent(req.chunk) {
            mark!("member.absent.lost");
            return Err(Refusal::Unclean);
        }
        let first = !matches!(access, Access::Write { seq } if seq != Seq(1));
        if !req.copy.is_some() || !first || req.stable != Seq(0) && access != Access::State {
            mark!("member.absent.not-first");
            return Err(Refusal::NoCopy);
        }
        mark!("member.absent.created");
        let act = if matches!(access, Access::Write { .. }) { Act::Apply { skips: false } } else { Act::Serve };
        let read_lease = !matches!(access, Access::CopyRead) && req.session != SessionId::GROUP;
        Ok(Verdict { create: true, meet: false, act, promise: read_lease })
    }

    /// Whether the initial replica of this chunk can be absent without having been lost.
    pub fn may_be_absent(&self, chunk: ChunkId) -> bool {
        chunk > self.server.absent_mark || !self.rules.absent_is_lost
    }

    fn shut_out(&self, session: SessionId) -> bool {
        self.rules.sessions_blocked && blocked(self.server, session)
    }

    /// Whether an earlier incarnation of the server left the replica partially resynced, which makes it invalid.
    pub fn void(&self) -> bool {
        !self.filling && self.copy.is_some_and(|c| c.joining.is_some_and(|j| !j.copied))
    }

    fn append(&self, c: &CopyState, req: &CopyReq, seq: Seq) -> Act {
        if seq <= c.last {
            mark!("member.append.again");
            return Act::Repeat;
        }
        let skips = seq != c.last.next();
        if skips && self.rules.no_gaps {
            mark!("member.append.gap");
            return Act::Repeat;
        }
        // A holder that exceeds the limit on outstanding records violates the protocol. Refuse, to keep the tail
        // bounded.
        let stable = if req.stable <= c.last { req.stable.max(c.stable) } else { c.stable };
        let open = c.tail.iter().filter(|r| r.seq > stable);
        if open.clone().count() >= TAIL_MAX || open.map(|r| u64::from(r.length)).sum::<u64>() > 2 * TAIL_BYTES_MAX {
            mark!("member.append.too-many");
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
    Fresh(Box<CopyState>),
    /// The join has already begun. Just reply.
    Known,
}

impl Seat<'_> {
    /// Checks a request to begin a join as replica `req.copy`, with all records up to `base` to be resynced. A server
    /// never returns to an older replica id or to an epoch below the promised one.
    pub fn join_start(&self, req: &CopyReq, base: Seq) -> Result<JoinVerdict, Refusal> {
        if self.shut_out(req.session) {
            return Err(Refusal::Fenced);
        }
        if !self.reconciled {
            return Err(Refusal::Starting);
        }
        if let Some(c) = self.copy {
            if req.epoch < c.promised && self.rules.epochs {
                mark!("join.low-epoch");
                return Err(Refusal::Fenced);
            }
            if req.copy == c.copy && c.joining.is_some() && req.epoch == c.promised {
                if c.unclean && self.rules.unclean {
                    return Err(Refusal::Unclean);
                }
                mark!("join.known");
                return if self.void() { Err(Refusal::NoCopy) } else { Ok(JoinVerdict::Known) };
            }
            if req.copy <= c.copy && self.rules.no_older_copy {
                mark!("join.older-id");
                return Err(Refusal::NoCopy);
            }
        } else if !req.copy.is_some() {
            return Err(Refusal::NoCopy);
        }
        let mut fresh = CopyState::new(req.chunk, req.copy);
        fresh.promised = req.epoch;
        fresh.written = req.epoch;
        fresh.ver = req.ver;
        fresh.last = base;
        fresh.stable = base;
        fresh.session = req.session;
        fresh.recent = None;
        fresh.full = UNTOLD;
        fresh.joining = Some(Joining { base, copied: false });
        fresh.origin = self.copy.and_then(|c| c.as_origin(self.rules));
        Ok(JoinVerdict::Fresh(Box::new(fresh)))
    }

    /// Whether resync data for replica `copy` under `epoch` is still accepted, which it is only while that join is
    /// running.
    pub fn takes_copied(&self, copy: CopyId, epoch: LeaseEpoch) -> bool {
        self.copy.is_some_and(|c| {
            (c.copy == copy || !self.rules.copy_ids)
                && c.promised == epoch
                && c.joining.is_some_and(|j| !j.copied)
                && !(c.unclean && self.rules.unclean)
                && self.filling
        })
    }

    /// Checks a request to pull data for the join `req`.
    pub fn pull(&self, req: &CopyReq) -> Result<(), Refusal> {
        if self.shut_out(req.session) {
            return Err(Refusal::Fenced);
        }
        let c = self.copy.ok_or(if self.reconciled { Refusal::NoCopy } else { Refusal::Starting })?;
        if c.copy != req.copy && self.rules.copy_ids || self.void() {
            return Err(Refusal::NoCopy);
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
pub fn report(c: &CopyState) -> CopyReport {
    CopyReport {
        chunk: c.chunk,
        copy: c.copy,
        unclean: c.unclean,
        damaged: c.damaged,
        joining: c.joining.is_some_and(|j| !j.copied),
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
pub fn lost(chunk: ChunkId, copy: CopyId) -> CopyReport {
    let mut r = report(&CopyState::new(chunk, copy));
    r.unclean = true;
    r.absent = true;
    r
}

/// Whether the reply to a fence of `session` must list this replica. It lists replicas that have a tail, are unclean or
/// are joining, and those that the session wrote last, because the metadata cluster may not know the file's size yet.
pub fn not_plain(rules: &Rules, c: &CopyState, session: SessionId) -> bool {
    let newest = c.session == session && c.last > Seq(0) && rules.newest_records_listed;
    !c.tail.is_empty() || c.unclean || c.joining.is_some() || newest
}

/// Returns the union of `ranges` as sorted (offset, length) pairs. Returns `None` if a range is unaligned, empty or
/// beyond the largest chunk size, or if the union exceeds `limit` bytes.
pub fn union(ranges: &[RangeRec], limit: u64) -> Option<Vec<(u32, u32)>> {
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
pub fn store_marks(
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
    let low = server.low_water;
    server.blocked.retain(|s, _| *s >= low);
    server.fenced.retain(|s, _| *s >= low || !s.is_some());
    *server != before
}
