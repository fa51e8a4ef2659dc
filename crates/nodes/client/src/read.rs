//! The read path. A read is split per chunk and sent to one member, or to another if that one is slow. Its data is
//! returned only while enough chunk read leases are held (rules R1 to R4 and L5 in
//! `docs/internals/protocols/replication.md`).

use crate::calls::CallPurpose;
use crate::chunks::Ready;
use crate::inline::Inline;
use crate::op::OpKind;
use crate::{Client, ClientError, block_crcs};
use bytes::Bytes;
use host::node::Effects;
use marks::mark;
use replica::sequencer::SeqOut;
use std::collections::BTreeSet;
use types::{BLOCK, ChunkId, CsId, INLINE_MAX, InodeId, LeaseEpoch, Member, Nanos, NodeId};
use wire::names::{MetaError, MetaOp, MetaOutcome};
use wire::{DataCtl, DataMsg, LeaseKind, Msg, ReplicaReply};

/// Base delay before a read is also sent to another member.
const HEDGE_DELAY: Nanos = Nanos::from_millis(50);
/// How long a server that caused such a hedged read is tried last.
const SLOW_SERVER_PENALTY: Nanos = Nanos::from_secs(10);
/// Nanoseconds added to [`HEDGE_DELAY`] per outstanding byte, twice the transfer time at 1 Gbit/s. Replies queue on
/// this host's link, and duplicate requests would delay every other read too.
const HEDGE_NANOS_PER_BYTE: u64 = 16;
const HEDGE_DELAY_MAX: Nanos = Nanos::from_millis(600);
/// Each time all members have been asked in vain, the part of the delay that depends on the outstanding bytes doubles, up
/// to this many times. Otherwise an overloaded server would be sent the same reads faster than it can serve them.
const HEDGE_DOUBLINGS_MAX: u32 = 3;
/// A member that does not answer a read within this time is reported as unresponsive.
const UNRESPONSIVE_TIMEOUT: Nanos = Nanos::from_millis(1000);
/// A range counts as lost once it has been corrupt on all members for this long.
const DATA_LOST_TIMEOUT: Nanos = Nanos::from_secs(10);
const READ_LEASE_RETRY_INTERVAL: Nanos = Nanos::from_millis(30);

/// The part of a read that lies within one chunk.
#[derive(Debug)]
pub(crate) struct ReadPart {
    pub ino: InodeId,
    pub ticket: u64,
    /// The token of the partial write that needs this data. If set, `ticket` is unused.
    pub rmw: Option<u64>,
    index: u32,
    chunk: Option<ChunkId>,
    offset: u32,
    length: u32,
    /// Offset of this part from the first block of the application's read.
    at: usize,
    tried: Vec<CsId>,
    /// How often all members have been asked since the last refusal or broken connection.
    rounds: u32,
    /// When the read was begun.
    begun: Nanos,
    since: Nanos,
    sent_at: Nanos,
    leases_requested_at: Nanos,
    invalidated: bool,
    /// The part requests the allocated ranges instead of the data.
    extents: bool,
    /// Members whose data failed its checksums. `bad_since` is the time of the first failure.
    bad: Vec<CsId>,
    bad_since: Nanos,
    reply: Option<(Member, ReadReply)>,
}
/// A member's reply to a read.
#[derive(Clone, Debug)]
enum ReadReply {
    Data(Bytes),
    /// Allocated ranges within the chunk, as (offset, length).
    Extents(Vec<(u32, u32)>),
}
/// A read of up to this size is not split at record boundaries.
const PART_MAX: u64 = 2 << 20;

impl crate::window::Request for ReadPart {
    fn ino(&self) -> InodeId {
        self.ino
    }
}

impl ReadPart {
    fn new(ino: InodeId, index: u32, now: Nanos) -> ReadPart {
        ReadPart {
            ino,
            ticket: 0,
            rmw: None,
            index,
            chunk: None,
            offset: 0,
            length: 0,
            at: 0,
            tried: vec![],
            rounds: 0,
            begun: now,
            since: now,
            sent_at: Nanos::ZERO,
            leases_requested_at: Nanos::ZERO,
            invalidated: false,
            extents: false,
            bad: vec![],
            bad_since: Nanos::ZERO,
            reply: None,
        }
    }
    /// Invalidates the pending reply if it overlaps a newly issued write (R2).
    pub(crate) fn invalidate_if_written(&mut self, chunk: ChunkId, offset: u32, length: u32) {
        if self.chunk == Some(chunk) && offset < self.offset + self.length && self.offset < offset + length {
            self.invalidated = true;
        }
    }
    /// Invalidates the pending reply if it overlaps dirty bytes that are leaving the buffer.
    pub(crate) fn invalidate_if_written_out(&mut self, chunk_log2: u8, start: u64, end: u64) {
        let from = (u64::from(self.index) << chunk_log2) + u64::from(self.offset);
        if start < from + u64::from(self.length) && from < end {
            self.invalidated = true;
        }
    }
    /// Whether the part was sent for this chunk.
    pub(crate) fn is_for_chunk(&self, chunk: ChunkId) -> bool {
        self.chunk == Some(chunk)
    }
    fn reset(&mut self) {
        self.chunk = None;
        self.tried.clear();
        self.rounds = 0;
        self.invalidated = false;
        self.reply = None;
    }
}

impl Client {
    /// Splits queued reads into parts and sends those that are ready.
    pub(crate) fn pump_reads(&mut self, ino: InodeId, fx: &mut Effects) {
        loop {
            let Some(f) = self.files.get(&ino) else { return };
            let Some(&ticket) = f.waiting_reads.front() else { break };
            if f.end() > 0 && !self.ensure_location_known(ino) {
                return;
            }
            let since = self.ops.get(&ticket).map(|o| o.since);
            if self.files.get(&ino).zip(since).is_some_and(|(f, since)| f.is_for_next_lease(since)) {
                break;
            }
            if !self.plan_read(ino, ticket, fx) {
                return;
            }
            if let Some(f) = self.files.get_mut(&ino) {
                f.waiting_reads.pop_front();
            }
        }
        self.pump_stalled(ino, false, fx);
    }
    /// Sends only the stalled reads that partial writes need, because write-outs wait for them.
    pub(crate) fn pump_rmw_reads(&mut self, ino: InodeId, fx: &mut Effects) {
        self.pump_stalled(ino, true, fx);
    }
    fn pump_stalled(&mut self, ino: InodeId, own: bool, fx: &mut Effects) {
        let Some(f) = self.files.get(&ino) else { return };
        let mine = |id: &u64| !own || self.reads.get(id).is_some_and(|r| r.rmw.is_some());
        let stalled: Vec<u64> = f.stalled_reads.iter().copied().filter(mine).collect();
        let mut admitted = true;
        for id in stalled {
            // Reads for partial writes count against the window for writes.
            admitted = admitted && (self.reads.admits(ino) || !self.cfg.rules.requests_are_bounded);
            if admitted || self.reads.get(&id).is_some_and(|r| r.rmw.is_some()) {
                self.try_read(id, fx);
            }
        }
    }
    /// Splits a read into parts. Returns false if the leader must first confirm the lease, because no chunk read lease
    /// covers the file size or content served from memory (R3).
    fn plan_read(&mut self, ino: InodeId, ticket: u64, fx: &mut Effects) -> bool {
        let Some(f) = self.files.get(&ino) else { return true };
        let (size, log2) = (f.end(), f.layout.chunk_log2);
        let in_inode = f.inline == Inline::Yes || f.inline_data.is_some();
        let epoch = f.epoch().unwrap_or_default();
        let (checked, small) = (f.confirmed_at, f.inline_data.as_ref().filter(|s| s.dirty).map(|s| s.content.clone()));
        let Some(op) = self.ops.get_mut(&ticket) else { return true };
        let since = op.since;
        let (offset, wanted, extents) = match &op.kind {
            OpKind::Read { offset, wanted, .. } => (*offset, u64::from(*wanted), false),
            OpKind::Extents { offset, length, .. } => (*offset, *length, true),
            _ => return true,
        };
        let real = wanted.min(size.saturating_sub(offset));
        let from_memory = in_inode && (small.is_some() || extents);
        if (real < wanted || from_memory) && checked < since {
            self.request_map(ino, 0, false, fx);
            return false;
        }
        match &mut op.kind {
            OpKind::Read { length, lease_epoch, .. } => (*length, *lease_epoch) = (real as u32, epoch),
            OpKind::Extents { length, .. } => *length = real,
            _ => {}
        }
        if real == 0 && !extents {
            self.empty_read(ticket);
        } else if in_inode && extents {
            if let OpKind::Extents { runs, .. } = &mut op.kind {
                // Everything beyond the inline size limit is a hole.
                let body = (offset + real).min(INLINE_MAX as u64).saturating_sub(offset);
                runs.push((offset, body));
            }
            self.complete_immediately(ticket);
        } else if real == 0 {
            self.complete_immediately(ticket);
        } else if let Some(mut content) = small {
            content.resize(size as usize, 0);
            let part = Bytes::from(content).slice(offset as usize..(offset + real) as usize);
            self.complete_op(ticket, Ok(crate::ClientAnswer::Data(part)));
        } else if in_inode {
            self.call(CallPurpose::Application(ticket), MetaOp::ReadBody { ino }, LeaseKind::None);
        } else {
            self.plan_parts(ino, ticket, (offset, real), log2, extents);
        }
        true
    }
    fn plan_parts(&mut self, ino: InodeId, ticket: u64, (offset, real): (u64, u64), log2: u8, extents: bool) {
        let record_max = u64::from(self.cfg.record_max);
        let block = u64::from(BLOCK);
        let start = offset / block * block;
        let end = (offset + real).div_ceil(block) * block;
        let mut at = start;
        while at < end {
            let chunk_end = ((at >> log2) + 1) << log2;
            let one = extents || end - start <= PART_MAX;
            let part_end = if one { u64::MAX } else { at - at % record_max + record_max };
            let to = end.min(chunk_end).min(part_end);
            let part = ReadPart {
                ticket,
                extents,
                offset: (at & ((1 << log2) - 1)) as u32,
                length: (to - at) as u32,
                at: (at - start) as usize,
                ..ReadPart::new(ino, (at >> log2) as u32, self.now)
            };
            at = to;
            self.add_reading(part);
            if let Some(op) = self.ops.get_mut(&ticket) {
                op.left += 1;
            }
        }
    }
    fn add_reading(&mut self, part: ReadPart) -> u64 {
        let id = self.allocate_id();
        let ino = part.ino;
        self.reads.insert(id, part);
        if let Some(f) = self.files.get_mut(&ino) {
            f.stalled_reads.insert(id);
        }
        id
    }
    /// Reads the blocks that a partial write or compare-and-write needs.
    pub(crate) fn read_for_rmw(
        &mut self,
        token: u64,
        ino: InodeId,
        index: u32,
        (offset, length): (u32, u32),
        fx: &mut Effects,
    ) {
        let part = ReadPart { rmw: Some(token), offset, length, ..ReadPart::new(ino, index, self.now) };
        let id = self.add_reading(part);
        self.try_read(id, fx);
    }

    fn try_read(&mut self, id: u64, fx: &mut Effects) {
        let Some(r) = self.reads.get(&id) else { return };
        let (ino, index, offset, length, begun) = (r.ino, r.index, r.offset, r.length, r.begun);
        let (own, extents) = (r.rmw.is_some(), r.extents);
        if !own && self.overlaps_unissued_write(ino, index, offset, length) {
            return;
        }
        match self.chunk_ready_since(ino, index, false, begun, fx) {
            Ready::Wait => {}
            Ready::Lost => self.read_lost(id),
            Ready::Hole => {
                let nothing =
                    if extents { ReadReply::Extents(vec![]) } else { ReadReply::Data(vec![0; length as usize].into()) };
                self.complete_read_part(id, nothing, true, fx);
            }
            Ready::Yes => {
                let rules = self.cfg.rules;
                let Some(f) = self.files.get_mut(&ino) else { return };
                let Some(c) = f.chunks.get_mut(&index) else { return };
                let Some(s) = &c.seq else { return };
                if rules.reads_wait_for_writes && s.overlaps(offset, length) {
                    mark!("client.read-waits");
                    return; // R1
                }
                f.stalled_reads.remove(&id);
                let chunk = c.id;
                if let Some(r) = self.reads.get_mut(&id) {
                    r.reset();
                    r.chunk = Some(chunk);
                    r.since = self.now;
                }
                if !own {
                    self.reads.occupy(id, if extents { 0 } else { length });
                }
                self.send_read(id, fx);
            }
        }
    }
    /// Whether the range overlaps an acknowledged write or a read-modify-write that has not been issued as a record
    /// yet.
    fn overlaps_unissued_write(&self, ino: InodeId, index: u32, offset: u32, length: u32) -> bool {
        let Some(f) = self.files.get(&ino) else { return false };
        let meets = |o: u32, l: u32| o < offset + length && offset < o + l;
        f.pieces.iter().any(|p| p.acknowledged && p.index == index && meets(p.offset, p.content.length()))
            || f.chunks.get(&index).is_some_and(|c| c.locked.iter().any(|(o, l, _)| meets(*o, *l)))
    }
    /// Requeues a read part, because the lease has changed or its reply was invalid.
    pub(crate) fn stall_read(&mut self, id: u64) {
        let Some(r) = self.reads.get_mut(&id) else { return };
        r.reset();
        let ino = r.ino;
        self.reads.release(id);
        if let Some(f) = self.files.get_mut(&ino) {
            f.stalled_reads.insert(id);
        }
        self.dirty.insert(ino);
    }

    /// Sends the read to the next member.
    fn send_read(&mut self, id: u64, fx: &mut Effects) {
        let now = self.now;
        let Some(r) = self.reads.get_mut(&id) else { return };
        let Some(s) = self.files.get(&r.ino).and_then(|f| f.chunks.get(&r.index)).and_then(|c| c.seq.as_ref()) else {
            return;
        };
        let members = &s.view().members;
        if members.is_empty() {
            return;
        }
        // Choose the member by position, so that sequential reads of nearby blocks share one server's cache.
        let start = (r.offset >> 20) as usize + r.index as usize;
        let order = (0..members.len()).map(|i| members[(start + i) % members.len()]);
        // A server's disk may be slow for hours. Prefer other members, and retry that server only occasionally.
        let late = |m: &Member| self.slow_servers.get(&m.cs).is_some_and(|until| now < *until);
        let fresh = order.clone().filter(|m| !r.tried.contains(&m.cs)).min_by_key(late);
        let m = match fresh {
            Some(m) => m,
            None => {
                r.tried.clear();
                r.rounds = HEDGE_DOUBLINGS_MAX.min(r.rounds + 1);
                members[start % members.len()]
            }
        };
        r.tried.push(m.cs);
        r.sent_at = now;
        let req = s.request(m, now);
        let (offset, length) = (r.offset, r.length);
        let request = match r.extents {
            true => DataCtl::Allocation { req, id, offset, length },
            false => DataCtl::Read { req, id, offset, length },
        };
        fx.send.push((NodeId::Cs(m.cs), Msg::Data(request)));
        // Request read leases from other members now if too few would be valid when the reply arrives.
        self.request_read_leases(id, Nanos::from_millis(100), fx);
        self.wake = self.wake.min(now + Nanos::from_millis(20));
    }
    /// Counts the members whose read lease is valid for more than `margin` from now.
    fn count_read_leases(&self, members: &[Member], margin: Nanos) -> usize {
        let good = |m: &&Member| {
            self.read_leases.get(&m.cs).is_some_and(|p| p.until > self.now + margin && self.is_fence_settled(p.fence))
        };
        members.iter().filter(good).count()
    }
    /// Whether a read lease that carries `fence` is usable, which requires knowing every lease lost up to that fence.
    fn is_fence_settled(&self, fence: LeaseEpoch) -> bool {
        fence <= self.link.settled || !self.cfg.rules.read_leases_name_fences
    }
    fn request_read_leases(&mut self, id: u64, margin: Nanos, fx: &mut Effects) {
        let now = self.now;
        let Some(r) = self.reads.get(&id) else { return };
        let Some(s) = self.files.get(&r.ino).and_then(|f| f.chunks.get(&r.index)).and_then(|c| c.seq.as_ref()) else {
            return;
        };
        if r.rmw.is_some_and(|t| self.is_read_only_for_record(t, None)) {
            return;
        }
        let asked = r.tried.last().copied();
        let members = &s.view().members;
        let fresh = asked.filter(|cs| {
            !self.read_leases.get(cs).is_some_and(|p| p.until > now + margin && self.is_fence_settled(p.fence))
        });
        let will_have = self.count_read_leases(members, margin) + usize::from(fresh.is_some() && r.reply.is_none());
        if will_have >= s.read_leases_needed() || now.since(r.leases_requested_at) < READ_LEASE_RETRY_INTERVAL {
            return;
        }
        for m in members {
            let has =
                self.read_leases.get(&m.cs).is_some_and(|p| p.until > now + margin && self.is_fence_settled(p.fence));
            if !has && (r.reply.is_some() || asked != Some(m.cs)) {
                fx.send.push((NodeId::Cs(m.cs), Msg::Data(DataCtl::ReadLease(s.request(*m, now)))));
            }
        }
        if let Some(r) = self.reads.get_mut(&id) {
            r.leases_requested_at = now;
        }
    }

    pub(crate) fn on_read_reply(&mut self, cs: CsId, d: DataMsg, fx: &mut Effects) {
        self.on_replica_reply(cs, &d.ans, fx);
        if !self.accept_reply(cs, &d.ans, d.id, d.offset, false, fx) {
            return;
        }
        let Some(r) = self.reads.get_mut(&d.id) else { return };
        let matches = block_crcs(&d.payload) == d.crcs || !self.cfg.rules.reads_are_compared;
        if d.payload.len() != r.length as usize || !matches {
            mark!("client.read-corrupt");
            self.stats.bad_crc += 1; // R4
            fx.log
                .push(format!("checksum mismatch reading {:?} from {cs:?}; retrying on another replica", d.ans.chunk));
            return self.on_corrupt_reply(cs, d.id, fx);
        }
        r.reply = Some((Member { cs, copy: d.ans.replica }, ReadReply::Data(d.payload)));
        self.deliver_read(d.id, fx);
    }
    /// Reports suspected corruption to the server, which repairs it, and tries another member. If all members are
    /// corrupt, they get time to repair each other before the data counts as lost.
    fn on_corrupt_reply(&mut self, cs: CsId, id: u64, fx: &mut Effects) {
        let now = self.now;
        let Some(r) = self.reads.get_mut(&id) else { return };
        let Some(chunk) = r.chunk else { return };
        let report = wire::integrity::IntegrityMsg::SuspectedCorruption { chunk, offset: r.offset, length: r.length };
        fx.send.push((NodeId::Cs(cs), Msg::Integrity(report)));
        if r.bad.is_empty() {
            r.bad_since = now;
        }
        if !r.bad.contains(&cs) {
            r.bad.push(cs);
        }
        let s = self.files.get(&r.ino).and_then(|f| f.chunks.get(&r.index)).and_then(|c| c.seq.as_ref());
        if !s.is_some_and(|s| s.view().members.iter().all(|m| r.bad.contains(&m.cs))) {
            return self.send_read(id, fx);
        }
        if now.since(r.bad_since) >= DATA_LOST_TIMEOUT {
            return self.read_lost(id);
        }
        r.sent_at = now;
        self.wake = self.wake.min(now + HEDGE_DELAY);
    }
    fn read_lost(&mut self, id: u64) {
        let Some(r) = self.reads.remove(&id) else { return };
        if let Some(f) = self.files.get_mut(&r.ino) {
            f.stalled_reads.remove(&id);
        }
        match r.rmw {
            // A partial write must fail instead of making up the bytes that it does not overwrite.
            Some(token) => self.fail_rmw(token, ClientError::DataLost),
            None => self.op_part_done(r.ticket, Some(ClientError::DataLost)),
        }
    }
    /// Handles a member's list of allocated ranges.
    pub(crate) fn on_allocation_reply(
        &mut self,
        cs: CsId,
        ans: ReplicaReply,
        id: u64,
        runs: Vec<(u32, u32)>,
        fx: &mut Effects,
    ) {
        self.on_replica_reply(cs, &ans, fx);
        let offset = self.reads.get(&id).map_or(0, |r| r.offset);
        if !self.accept_reply(cs, &ans, id, offset, true, fx) {
            return;
        }
        let Some(r) = self.reads.get_mut(&id) else { return };
        r.reply = Some((Member { cs, copy: ans.replica }, ReadReply::Extents(runs)));
        self.deliver_read(id, fx);
    }
    /// Returns whether this is a successful reply that read `id` is waiting for. After a refusal, tries another member.
    fn accept_reply(
        &mut self,
        cs: CsId,
        ans: &ReplicaReply,
        id: u64,
        offset: u32,
        extents: bool,
        fx: &mut Effects,
    ) -> bool {
        let Some(r) = self.reads.get_mut(&id) else { return false };
        let held = self.files.get(&r.ino).and_then(|f| f.epoch()) == Some(ans.epoch);
        // A reply to an earlier attempt may have raced with the write that caused the retry (R2).
        let late = Nanos(ans.stamp) < r.since && self.cfg.rules.reads_wait_for_writes;
        if !held
            || late
            || !r.is_for_chunk(ans.chunk)
            || r.offset != offset
            || r.reply.is_some()
            || r.extents != extents
        {
            return false;
        }
        r.rounds = 0;
        if ans.refusal == Some(wire::Refusal::BadCrc) {
            self.on_corrupt_reply(cs, id, fx); // The server could not read the data from its disk.
            return false;
        }
        if ans.refusal.is_some() {
            if r.tried.last() == Some(&cs) {
                let s = self.files.get(&r.ino).and_then(|f| f.chunks.get(&r.index)).and_then(|c| c.seq.as_ref());
                if s.is_some_and(|s| s.view().members.iter().any(|m| !r.tried.contains(&m.cs))) {
                    self.send_read(id, fx);
                } else {
                    mark!("client.read-refused-by-all");
                    r.sent_at = self.now; // Retry after a delay instead of as fast as the servers refuse.
                    self.wake = self.wake.min(self.now + HEDGE_DELAY);
                }
            }
            return false;
        }
        true
    }
    /// Delivers a read part if it is still valid and enough read leases are held (R2, R3, L5).
    fn deliver_read(&mut self, id: u64, fx: &mut Effects) {
        let rules = self.cfg.rules;
        let Some(r) = self.reads.get(&id) else { return };
        let Some((from, got)) = r.reply.clone() else { return };
        let Some(s) = self.files.get(&r.ino).and_then(|f| f.chunks.get(&r.index)).and_then(|c| c.seq.as_ref()) else {
            return self.stall_read(id);
        };
        let member = s.view().has(from) || !rules.replica_ids;
        if (r.invalidated && rules.reads_wait_for_writes) || !member {
            mark!("client.read-crossed");
            self.stats.repeated += 1;
            return self.stall_read(id);
        }
        if self.now >= self.link.session_until && rules.reads_end_with_session {
            mark!("client.session-run-out");
            self.link.hurry_renew(self.now);
            return;
        }
        let validated =
            !rules.promises || self.count_read_leases(&s.view().members, Nanos::ZERO) >= s.read_leases_needed();
        let read = if let ReadReply::Data(d) = &got { Some((r.offset, &d[..])) } else { None };
        if !validated && !r.rmw.is_some_and(|t| self.is_read_only_for_record(t, read)) {
            mark!("client.read-leases-missing");
            return self.request_read_leases(id, Nanos::ZERO, fx);
        }
        self.complete_read_part(id, got, validated, fx);
    }
    fn complete_read_part(&mut self, id: u64, got: ReadReply, validated: bool, fx: &mut Effects) {
        let Some(r) = self.reads.remove(&id) else { return };
        if let Some(f) = self.files.get_mut(&r.ino) {
            f.stalled_reads.remove(&id);
            if !f.stalled_reads.is_empty() {
                self.dirty.insert(r.ino);
            }
        }
        match (got, r.rmw) {
            (ReadReply::Data(data), Some(token)) => return self.on_rmw_read(token, r.offset, data, validated, fx),
            (ReadReply::Data(data), None) => {
                let data = self.with_dirty(&r, data);
                let epoch = self.held_epoch(r.ino);
                if let Some(OpKind::Read { parts, lease_epoch, .. }) = self.ops.get_mut(&r.ticket).map(|o| &mut o.kind)
                {
                    parts.push((r.at, data));
                    if *lease_epoch != epoch && self.cfg.keeps_pages {
                        mark!("client.read-over-leases");
                        // The size and the other parts were read under an earlier lease and would be stale in the front
                        // end's cache.
                        return self.restart_read(r.ino, r.ticket);
                    }
                }
            }
            (ReadReply::Extents(found), _) => {
                let found = self.with_dirty_ranges(&r, &found);
                if let Some(OpKind::Extents { runs, .. }) = self.ops.get_mut(&r.ticket).map(|o| &mut o.kind) {
                    runs.extend(found);
                }
            }
        }
        self.op_part_done(r.ticket, None);
    }
    /// Epoch of the lease that reads use, or `NONE` while it is being returned.
    fn held_epoch(&self, ino: InodeId) -> LeaseEpoch {
        self.files.get(&ino).and_then(|f| f.held()).map_or(LeaseEpoch::NONE, |l| l.epoch)
    }
    /// Requeues reads that were split under this client's own lease, so that they go through the write proxy.
    pub(crate) fn unplan_reads(&mut self, ino: InodeId) {
        let Some(f) = self.files.get(&ino) else { return };
        let planned = f.stalled_reads.iter().filter_map(|id| self.reads.get(id)).filter(|r| r.rmw.is_none());
        let tickets: BTreeSet<u64> = planned.map(|r| r.ticket).collect();
        tickets.into_iter().for_each(|t| self.restart_read(ino, t));
    }
    /// Restarts a read from the beginning.
    fn restart_read(&mut self, ino: InodeId, ticket: u64) {
        let others: Vec<u64> = self.reads.iter().filter(|(_, r)| r.ticket == ticket).map(|(id, _)| *id).collect();
        for id in others {
            self.reads.remove(&id);
            if let Some(f) = self.files.get_mut(&ino) {
                f.stalled_reads.remove(&id);
            }
        }
        let Some(op) = self.ops.get_mut(&ticket) else { return };
        op.left = 0;
        match &mut op.kind {
            OpKind::Read { parts, .. } => parts.clear(),
            OpKind::Extents { runs, .. } => runs.clear(),
            _ => {}
        }
        self.file(ino).waiting_reads.push_back(ticket);
        self.dirty.insert(ino);
    }
    /// Overlays buffered dirty bytes on the data from the servers.
    fn with_dirty(&self, r: &ReadPart, data: Bytes) -> Bytes {
        let Some(f) = self.files.get(&r.ino) else { return data };
        let start = (u64::from(r.index) << f.layout.chunk_log2) + u64::from(r.offset);
        if !f.buffer.overlaps(start, start + data.len() as u64) {
            return data;
        }
        let mut out = data.to_vec();
        f.buffer.overlay(start, &mut out);
        out.into()
    }
    fn with_dirty_ranges(&self, r: &ReadPart, found: &[(u32, u32)]) -> Vec<(u64, u64)> {
        let Some(f) = self.files.get(&r.ino) else { return vec![] };
        let base = u64::from(r.index) << f.layout.chunk_log2;
        let start = base + u64::from(r.offset);
        let stored = found.iter().map(|(o, l)| (base + u64::from(*o), u64::from(*l)));
        stored.chain(f.buffer.ranges(start, start + u64::from(r.length))).collect()
    }

    /// Handles the inline data that was fetched for a read.
    pub(crate) fn on_inline_read_reply(&mut self, ino: InodeId, ticket: u64, outcome: Result<MetaOutcome, MetaError>) {
        let Some(op) = self.ops.get(&ticket) else { return };
        let OpKind::Read { offset, length, .. } = op.kind else { return };
        if self.cfg.keeps_pages && self.files.get(&ino).is_none_or(|f| f.held().is_none()) {
            mark!("client.inline-data-without-lease");
            // Another client may have written the file since, and the front end would get no notice to drop the data.
            return self.restart_read(ino, ticket);
        }
        match outcome {
            Ok(MetaOutcome::Body(b)) => {
                let start = (offset as usize).min(b.len());
                let end = (start + length as usize).min(b.len());
                let mut data = b[start..end].to_vec();
                // A file that was extended may be longer than its inline data.
                data.resize(length as usize, 0);
                self.complete_op(ticket, Ok(crate::ClientAnswer::Data(data.into())));
            }
            // The content has moved to chunks, possibly by this client while the request was in flight.
            Err(MetaError::Invalid) => {
                self.on_inline_missing(ino);
                self.file(ino).waiting_reads.push_back(ticket);
            }
            Ok(_) => self.end_read(ticket, Some(ClientError::Meta(MetaError::Invalid))),
            Err(e) => self.end_read(ticket, Some(ClientError::Meta(e))),
        }
    }

    pub(crate) fn reads_reset(&mut self, cs: CsId, fx: &mut Effects) {
        let ids: Vec<u64> = self
            .reads
            .iter()
            .filter(|(_, r)| r.reply.is_none() && r.tried.last() == Some(&cs))
            .map(|(id, _)| *id)
            .collect();
        for id in ids {
            self.send_read(id, fx);
            self.reads.get_mut(&id).into_iter().for_each(|r| r.rounds = 0);
        }
    }
    pub(crate) fn tick_reads(&mut self, fx: &mut Effects) {
        let now = self.now;
        let coming = self.reads.values().filter(|r| r.chunk.is_some() && r.reply.is_none() && !r.extents);
        let hedge = (HEDGE_DELAY + Nanos(HEDGE_NANOS_PER_BYTE * coming.map(|r| u64::from(r.length)).sum::<u64>()))
            .min(HEDGE_DELAY_MAX);
        let ids: Vec<u64> = self.reads.iter().filter(|(_, r)| r.chunk.is_some()).map(|(id, _)| *id).collect();
        for id in ids {
            let Some(r) = self.reads.get(&id) else { continue };
            if r.reply.is_some() {
                self.deliver_read(id, fx);
            }
            let Some(r) = self.reads.get(&id) else { continue };
            if now.since(r.since) >= UNRESPONSIVE_TIMEOUT {
                self.report_unresponsive(id, fx);
            }
            let Some(r) = self.reads.get(&id) else { continue };
            // One other member is always tried. Further attempts on busy servers would only lengthen their queues.
            let queued = r.bad.is_empty()
                && r.tried.len() > 1
                && r.tried.iter().any(|cs| self.peers.is_catching_up(*cs, r.sent_at, now));
            let delay = HEDGE_DELAY + Nanos(hedge.since(HEDGE_DELAY).0 << r.rounds);
            if r.reply.is_none() && now.since(r.sent_at) >= delay && !queued {
                if let Some(cs) = r.tried.last() {
                    self.slow_servers.insert(*cs, now + SLOW_SERVER_PENALTY);
                }
                self.send_read(id, fx);
            }
        }
    }
    /// Reports members that neither answer reads nor grant read leases, as a writer would.
    fn report_unresponsive(&mut self, id: u64, fx: &mut Effects) {
        let now = self.now;
        let Some(r) = self.reads.get(&id) else { return };
        let (ino, index, data) = (r.ino, r.index, r.reply.is_some());
        let asked = r.tried.clone();
        // A reply that spent long in a queue carries an expired read lease, but its server is not unresponsive.
        let backlog = Nanos(now.0.saturating_sub(crate::READ_LEASE_DURATION.0));
        let leased: Vec<CsId> = self.read_leases.iter().filter(|(_, p)| p.until > now).map(|(cs, _)| *cs).collect();
        let Some(c) = self.files.get_mut(&ino).and_then(|f| f.chunks.get_mut(&index)) else { return };
        let chunk = c.id;
        let Some(s) = &mut c.seq else { return };
        // A minimal view needs the read lease of only one member. A report would just get the file's lease revoked, and
        // with one member dead no client could read until it is replaced.
        if data && s.read_leases_needed() <= 1 {
            return;
        }
        let silent: Vec<CsId> = s
            .view()
            .members
            .iter()
            .map(|m| m.cs)
            .filter(|cs| !leased.contains(cs) && (data || asked.contains(cs)))
            .filter(|cs| !self.peers.is_catching_up(*cs, backlog, now))
            .collect();
        let mut out = SeqOut::default();
        for cs in silent {
            s.report_unresponsive(cs, now, &mut out);
        }
        self.apply_sequencer_output(ino, chunk, out, fx);
    }
}
