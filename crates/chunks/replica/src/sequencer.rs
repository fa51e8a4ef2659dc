//! The lease holder's side of replication: numbers the writes of a chunk, sends them to all members, completes those
//! that all members have, and drives joins.
//!
//! There is one [`Sequencer`] per chunk and lease. A client runs it under a write lease; the metadata leader runs it
//! for idle chunks.

mod invariants;
mod join;

pub use crate::route::OWN_SITE;
use crate::route::Route;
use crate::rules::Rules;
use crate::state::{TAIL_BYTES_MAX, TAIL_MAX};
use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::vec;
use alloc::vec::Vec;
use join::Join;
use marks::{coverage_point, invariant};
use types::{
    BLOCK, BootVerifier, ChunkId, CsId, Incarnation, InodeId, LeaseEpoch, Member, Nanos, Seq, SessionId, View, ViewVer,
};
use wire::meta::{DropReason, ViewRequest};
use wire::{DataCtl, Msg, Refusal, RelayMsg, ReplicaReply, ReplicaRequest, WriteHeader, WriteMsg, flags};

/// A record is resent if it has not been acknowledged for this long.
pub const RESEND_TIMEOUT: Nanos = Nanos::from_millis(250);
/// The resend timeout for a server that reports a backlog. It already has the record, unless its queue overflowed.
const BACKLOGGED_RESEND_TIMEOUT: Nanos = Nanos::from_secs(2);
/// A member whose reply is outstanding for this long is reported as unresponsive.
pub const UNRESPONSIVE_TIMEOUT: Nanos = Nanos::from_millis(1000);
/// Interval at which a view change request is repeated until it takes effect.
pub const VIEW_CHANGE_RETRY_INTERVAL: Nanos = Nanos::from_millis(100);
/// Idle time after which `stable` is announced in a message of its own.
pub const ANNOUNCE_DELAY: Nanos = Nanos::from_millis(50);
/// A join is cancelled if it lags by more than this many bytes, because its pending records are held in memory.
pub const JOIN_BACKLOG_MAX: u64 = 32 << 20;

/// The known state of one member or of the joining replica.
#[derive(Clone, Debug)]
struct Peer {
    member: Member,
    last: Seq,
    flushed: Seq,
    sent: Seq,
    incarnation: Incarnation,
    boot: BootVerifier,
    /// When a reply last advanced `last`, or when the oldest unacknowledged record was sent.
    progress: Nanos,
    resent: Nanos,
    refused: Option<Refusal>,
    reset: bool,
    is_backlogged: bool,
    drop_requested_at: Nanos,
}

impl Peer {
    fn new(member: Member, last: Seq, now: Nanos) -> Peer {
        Peer {
            member,
            last,
            flushed: Seq(0),
            sent: last,
            incarnation: Incarnation::NONE,
            boot: BootVerifier::NONE,
            progress: now,
            resent: now,
            refused: None,
            reset: false,
            is_backlogged: false,
            drop_requested_at: Nanos::ZERO,
        }
    }
}

/// A write that some member or the joining replica does not have yet.
#[derive(Clone, Debug)]
struct Record {
    msg: WriteMsg,
    token: u64,
    issued: Nanos,
}

/// The effects produced by a call to the sequencer.
#[derive(Debug, Default)]
pub struct SeqOut {
    /// Messages to send.
    pub send: Vec<(CsId, Msg)>,
    /// Tokens of writes that are acknowledged.
    pub completed: Vec<u64>,
    /// View change requests, based on the version of [`Sequencer::view`].
    pub view_changes: Vec<ViewRequest>,
    /// A server reported that the lease has been fenced.
    pub fenced: bool,
    /// Relayed records had to be resent directly.
    pub relay_failed: bool,
}

/// The holder's side of one chunk.
#[derive(Clone, Debug)]
pub struct Sequencer {
    rules: Rules,
    chunk: ChunkId,
    file: InodeId,
    session: SessionId,
    epoch: LeaseEpoch,
    norm: usize,
    min: usize,
    view: View,
    next: Seq,
    done: Seq,
    flushed: Seq,
    announced: Seq,
    last_issue: Nanos,
    records: BTreeMap<Seq, Record>,
    outstanding_bytes: u64,
    peers: BTreeMap<CsId, Peer>,
    join: Option<Join>,
    route: Route,
    /// When members were last reported for a slow flush.
    slow_flush_reported_at: Nanos,
}

impl Sequencer {
    /// Starts sequencing a chunk whose members all end at `last`. `norm` is the target replica count, and no write is
    /// acknowledged by fewer than `min` replicas.
    #[allow(clippy::too_many_arguments)]
    pub fn new(
        rules: Rules,
        chunk: ChunkId,
        file: InodeId,
        session: SessionId,
        epoch: LeaseEpoch,
        norm: usize,
        min: usize,
        view: View,
        last: Seq,
        now: Nanos,
    ) -> Sequencer {
        let peers = view.members.iter().map(|m| (m.cs, Peer::new(*m, last, now))).collect();
        let mut s = Sequencer {
            rules,
            chunk,
            file,
            session,
            epoch,
            norm,
            min,
            view: View { ver: view.ver, members: view.members, joiner: None },
            next: last.next(),
            done: last,
            flushed: Seq(0),
            announced: last,
            last_issue: now,
            records: BTreeMap::new(),
            outstanding_bytes: 0,
            peers,
            join: None,
            route: Route::default(),
            slow_flush_reported_at: Nanos::ZERO,
        };
        s.start_join(view.joiner, now);
        s.check_invariants();
        s
    }

    /// The view this holder acts on.
    pub fn view(&self) -> &View {
        &self.view
    }
    /// The chunk being sequenced.
    pub fn chunk(&self) -> ChunkId {
        self.chunk
    }
    /// The epoch of the lease.
    pub fn epoch(&self) -> LeaseEpoch {
        self.epoch
    }
    /// Highest record number assigned so far.
    fn issued(&self) -> Seq {
        Seq(self.next.0 - 1)
    }
    /// Highest acknowledged record.
    pub fn done(&self) -> Seq {
        self.done
    }
    /// Highest record known to be durable on all members.
    pub fn flushed(&self) -> Seq {
        self.flushed
    }
    /// Whether no record is outstanding, so that the lease may be returned (L2).
    pub fn is_idle(&self) -> bool {
        self.done.next() == self.next
    }
    /// Whether `stable` has advanced since it was last sent to the members.
    pub fn has_unannounced_stable(&self) -> bool {
        self.announced < self.done
    }
    /// Whether a record of `length` bytes may be issued now.
    pub fn has_capacity(&self, length: u32) -> bool {
        self.has_capacity_after(0, 0, length)
    }
    /// Like [`Self::has_capacity`], but after `records` further records of `bytes` bytes in total have been issued.
    pub fn has_capacity_after(&self, records: usize, bytes: u64, length: u32) -> bool {
        let fits = self.outstanding_bytes + bytes + u64::from(length) <= TAIL_BYTES_MAX;
        self.next.0 - self.done.0 + (records as u64) < TAIL_MAX as u64
            && if self.is_idle() { records == 0 || fits } else { fits && !self.route.is_switching() }
    }
    /// Whether an unacknowledged write overlaps this range (R1, R2).
    pub fn overlaps(&self, offset: u32, length: u32) -> bool {
        self.last_unacknowledged(offset, length).is_some()
    }
    /// The newest unacknowledged write that overlaps this range.
    pub fn last_unacknowledged(&self, offset: u32, length: u32) -> Option<&WriteMsg> {
        let mut writes = self.records.range(self.done.next()..).map(|(_, record)| &record.msg);
        writes.rfind(|WriteMsg { header: h, .. }| h.offset < offset + length && offset < h.offset + h.length)
    }
    /// Number of read leases that a read needs (L5): n − min + 1, where n includes the joining replica once its commit
    /// has been requested.
    pub fn read_leases_needed(&self) -> usize {
        let joiner = self.join.as_ref().is_some_and(|j| j.commit_requested) && self.rules.joiner_counts;
        let n = self.view.members.len() + usize::from(joiner);
        (n + 1).saturating_sub(self.min)
    }
    /// The members that have owed a reply for at least `time`.
    pub fn overdue_members(&self, now: Nanos, time: Nanos) -> impl Iterator<Item = CsId> {
        let is_overdue = move |peer: &&Peer| {
            self.view.has(peer.member) && peer.last < self.issued() && now.since(peer.progress) >= time
        };
        self.peers.values().filter(is_overdue).map(|peer| peer.member.cs)
    }
    /// The joining replica, while a join is in progress.
    pub fn joiner(&self) -> Option<Member> {
        self.join.as_ref().map(|j| j.member)
    }

    /// Whether the view has fewer members than the target replica count.
    fn is_degraded(&self) -> bool {
        self.view.members.len() < self.norm
    }
    /// The fields that every request of this holder carries.
    pub fn request(&self, m: Member, now: Nanos) -> ReplicaRequest {
        ReplicaRequest {
            chunk: self.chunk,
            replica: m.replica(),
            member: self.view.has(m),
            session: self.session,
            epoch: self.epoch,
            ver: self.view.ver,
            degraded: self.is_degraded(),
            stable: self.done,
            flushed: self.flushed,
            stamp: now.0,
        }
    }

    /// Relays records of at least `min_bytes` bytes from member to member; `None` disables relaying. Each member still
    /// needs a connection to this holder for its replies. `site_of` numbers the sites; see [`OWN_SITE`].
    pub fn set_relaying(&mut self, min_bytes: Option<u32>, site_of: impl Fn(CsId) -> u8) {
        if self.is_idle() || !self.route.is_relayed() {
            self.route.set_sites(self.view.members.iter().map(|member| (site_of(member.cs), *member)));
        }
        self.route.relay_min_bytes = min_bytes.filter(|_| (2..=RelayMsg::MAX_HOPS).contains(&self.view.members.len()));
    }

    /// Issues a write and returns its sequence number. The caller sets the kind, range, file size and times in the
    /// header and must have checked [`Self::has_capacity`]. `token` is returned in [`SeqOut::completed`] once the write
    /// is acknowledged.
    pub fn write(&mut self, mut msg: WriteMsg, token: u64, now: Nanos, out: &mut SeqOut) -> Seq {
        invariant!(
            msg.header.offset.is_multiple_of(BLOCK) && msg.header.length.is_multiple_of(BLOCK),
            "a record holds whole blocks: {:?}",
            msg.header
        );
        self.route.choose(msg.payload.len(), self.is_idle());
        let seq = self.next;
        self.next = seq.next();
        let h = &mut msg.header;
        h.chunk = self.chunk;
        h.file = self.file;
        h.session = self.session;
        h.epoch = self.epoch;
        h.seq = seq;
        self.outstanding_bytes += u64::from(h.length);
        for p in self.peers.values_mut().filter(|p| p.last.next() == seq) {
            p.progress = now;
        }
        self.records.insert(seq, Record { msg, token, issued: now });
        self.last_issue = now;
        self.send_from(seq, now, out);
        if self.join.as_ref().is_some_and(|join| !join.started) {
            self.drive_join(now, out);
        }
        self.check_invariants();
        seq
    }

    /// Sends record `seq` to every peer that has been sent all earlier records.
    fn send_from(&mut self, seq: Seq, now: Nanos, out: &mut SeqOut) {
        if self.route.is_relayed() {
            self.relay(seq, now, out);
        }
        let targets: Vec<CsId> = self.peers.keys().copied().collect();
        for cs in targets {
            let p = &self.peers[&cs];
            if p.sent.next() == seq && self.accepts_records(p) {
                self.send_one(cs, seq, now, out);
            }
        }
        self.announced = self.done;
    }
    /// Sends record `seq` to the first member of each chain, provided that all members have been sent all earlier
    /// records.
    fn relay(&mut self, seq: Seq, now: Nanos, out: &mut SeqOut) {
        let in_step = |m: &Member| self.peers.get(&m.cs).is_some_and(|p| p.sent.next() == seq && !p.reset);
        if !self.view.members.iter().all(in_step) {
            return self.leave_relay(now, out);
        }
        for mut chain in self.route.chains(&self.view.members) {
            let Some(write) = chain.first().and_then(|first| self.message_for(*first, seq, now)) else { return };
            self.peers.values_mut().filter(|p| chain.contains(&p.member)).for_each(|p| p.sent = seq);
            let first = chain.remove(0);
            out.send
                .push((first.cs, Msg::Relay(Box::new(RelayMsg { write, holder: Incarnation::NONE, onward: chain }))));
        }
    }
    /// Falls back to direct sends and resends what each member lacks, so that members downstream of a failed one are
    /// not reported as unresponsive.
    fn leave_relay(&mut self, now: Nanos, out: &mut SeqOut) {
        if !self.route.stop_relaying() || self.is_idle() {
            return;
        }
        coverage_point!("sequencer.relay-left");
        out.relay_failed = true;
        for m in self.view.members.clone() {
            self.resend(m.cs, now, out);
        }
    }
    /// Whether records may be sent to this peer. A joining replica gets none until it has confirmed the start of the
    /// join.
    fn accepts_records(&self, p: &Peer) -> bool {
        match &self.join {
            Some(j) if j.member == p.member => j.started,
            _ => true,
        }
    }
    fn send_one(&mut self, cs: CsId, seq: Seq, now: Nanos, out: &mut SeqOut) {
        let Some(msg) = self.peers.get(&cs).and_then(|p| self.message_for(p.member, seq, now)) else { return };
        self.peers.entry(cs).and_modify(|p| p.sent = p.sent.max(seq));
        out.send.push((cs, Msg::Write(msg)));
    }
    /// Builds the message that carries record `seq` to the replica `to`.
    fn message_for(&self, to: Member, seq: Seq, now: Nanos) -> Option<WriteMsg> {
        let mut msg = self.records.get(&seq)?.msg.clone();
        let h: &mut WriteHeader = &mut msg.header;
        h.replica = to.replica();
        h.ver = self.view.ver;
        h.stable = self.done;
        h.flushed = self.flushed;
        h.stamp = now.0;
        let member = if self.view.has(to) { flags::MEMBER } else { 0 };
        let short = if self.is_degraded() { flags::DEGRADED } else { 0 };
        h.flags = h.flags & (flags::DURABLE | flags::RESERVED | flags::LOCAL) | member | short;
        Some(msg)
    }

    /// Restarts the timeout of servers that are still replying to requests sent before their outstanding record. That
    /// record is merely queued, and resending it would lengthen the queue. `newest` returns the send and reply times of
    /// the newest request that a server has replied to.
    pub fn note_queue_progress(&mut self, newest: impl Fn(CsId) -> Option<(Nanos, Nanos)>) {
        for (cs, p) in &mut self.peers {
            if let (Some(owed), Some((sent, answered))) = (self.records.get(&p.last.next()), newest(*cs))
                && sent <= owed.issued
            {
                p.progress = p.progress.max(answered);
            }
        }
    }

    /// Notes which servers report a backlog at present.
    pub fn set_backlogged(&mut self, is_backlogged: impl Fn(CsId) -> bool) {
        self.peers.iter_mut().for_each(|(cs, p)| p.is_backlogged = is_backlogged(*cs));
    }

    /// Handles a server's reply.
    pub fn on_reply(&mut self, cs: CsId, ans: &ReplicaReply, now: Nanos, out: &mut SeqOut) {
        if ans.epoch != self.epoch || ans.chunk != self.chunk {
            return;
        }
        let is_joiner = self.join.as_ref().is_some_and(|j| j.member.cs == cs);
        let issued = self.issued();
        let Some(p) = self.peers.get_mut(&cs) else { return };
        if p.member.replica() != ans.replica && self.rules.replica_ids {
            return;
        }
        if let Some(r) = ans.refusal {
            match r {
                Refusal::Fenced => out.fenced = true,
                Refusal::BadCrc | Refusal::Starting | Refusal::StaleView => {}
                _ if is_joiner && self.join.as_ref().is_some_and(|j| !j.started) => {}
                _ => {
                    p.refused = Some(r);
                    self.request_drop(cs, now, out);
                }
            }
            return;
        }
        p.reset = false;
        if p.boot.is_some() && p.boot != ans.boot {
            coverage_point!("sequencer.memory-lost");
            // The host has rebooted, so its earlier replies no longer describe what it holds.
            p.last = ans.last;
            p.flushed = ans.flushed;
            p.sent = ans.last;
        } else if p.incarnation.is_some() && p.incarnation != ans.incarnation {
            coverage_point!("sequencer.new-incarnation");
            p.sent = ans.last.max(p.last);
        }
        p.boot = ans.boot;
        p.incarnation = ans.incarnation;
        if ans.last > p.last {
            p.last = ans.last.min(issued);
            p.progress = now;
        }
        p.sent = p.sent.max(p.last);
        p.flushed = p.flushed.max(ans.flushed.min(p.last));
        self.complete(out);
    }

    fn complete(&mut self, out: &mut SeqOut) {
        loop {
            let s = self.done.next();
            if s >= self.next {
                break;
            }
            let have = self.view.members.iter().filter(|m| self.peers.get(&m.cs).is_some_and(|p| p.last >= s)).count();
            let members = self.view.members.len();
            let enough = if self.rules.ack_by_all { have == members } else { have >= self.min.min(members) };
            let joined = match &self.join {
                Some(j) if self.rules.join_barrier => match j.barrier {
                    Some(b) => s <= b || self.peers.get(&j.member.cs).is_some_and(|p| p.last >= s),
                    None => true,
                },
                _ => true,
            };
            if !enough || !joined {
                break;
            }
            self.check_acknowledgement(s);
            self.done = s;
            if let Some(r) = self.records.get(&s) {
                self.outstanding_bytes -= u64::from(r.msg.header.length);
                out.completed.push(r.token);
            }
        }
        let flushed = self.view.members.iter().filter_map(|m| self.peers.get(&m.cs)).map(|p| p.flushed).min();
        self.flushed = self.flushed.max(flushed.unwrap_or(Seq(0)).min(self.done));
        let low = self.peers.values().map(|p| p.last).min().unwrap_or(self.done).min(self.done);
        while let Some((s, _)) = self.records.first_key_value() {
            if *s > low {
                break;
            }
            self.records.pop_first();
        }
        self.check_invariants();
    }

    /// Adopts a committed view. Older views are ignored (L8).
    pub fn adopt(&mut self, view: View, now: Nanos, out: &mut SeqOut) {
        if view.ver <= self.view.ver {
            coverage_point!("sequencer.old-view");
            return;
        }
        let joiner = view.joiner;
        let others = view.members != self.view.members;
        self.peers.retain(|_, p| view.members.contains(&p.member) || joiner == Some(p.member));
        for m in &view.members {
            // A new member has every acknowledged record (I1). Its replies will show whether it has more.
            let done = self.done;
            self.peers.entry(m.cs).or_insert_with(|| Peer::new(*m, done, now));
        }
        self.view = View { ver: view.ver, members: view.members, joiner: None };
        if self.join.as_ref().is_some_and(|j| joiner != Some(j.member)) {
            coverage_point!("sequencer.join-over");
            self.join = None;
        }
        self.start_join(joiner, now);
        for p in self.peers.values_mut() {
            p.drop_requested_at = Nanos::ZERO;
        }
        self.complete(out);
        if others {
            self.leave_relay(now, out);
        }
        self.drive_join(now, out);
    }

    /// Handles a broken connection to `cs`.
    pub fn on_connection_reset(&mut self, cs: CsId, now: Nanos, out: &mut SeqOut) {
        if self.view.members.iter().any(|m| m.cs == cs) {
            self.leave_relay(now, out);
        }
        let issued = self.issued();
        if let Some(p) = self.peers.get_mut(&cs) {
            p.sent = p.last;
            p.resent = now;
            p.reset = true;
            if p.last < issued {
                self.request_drop(cs, now, out);
            }
        }
    }
    /// Handles the leader's notice that `cs` is dead. A drop request that the leader declined earlier is repeated at
    /// once.
    pub fn on_server_down(&mut self, cs: CsId, now: Nanos, out: &mut SeqOut) {
        if let Some(p) = self.peers.get_mut(&cs) {
            coverage_point!("sequencer.server-down");
            p.drop_requested_at = Nanos::ZERO;
        }
        self.on_connection_reset(cs, now, out);
    }

    /// Reports a member that does not reply to a read or a flush.
    pub fn report_unresponsive(&mut self, cs: CsId, now: Nanos, out: &mut SeqOut) {
        self.request_drop(cs, now, out);
    }
    /// Reports the members that have not yet flushed all acknowledged records.
    pub fn report_unflushed(&mut self, now: Nanos, out: &mut SeqOut) {
        let done = self.done;
        let late: Vec<CsId> = self.view.members.iter().map(|m| m.cs).collect();
        for cs in late {
            if self.peers.get(&cs).is_some_and(|p| p.flushed < done) {
                self.request_drop(cs, now, out);
            }
        }
    }

    /// Reports the members that delay a flush of record `seq`, provided that some other member has already flushed it.
    pub fn report_slow_flush(&mut self, seq: Seq, now: Nanos, out: &mut SeqOut) {
        let durable = |m: &&Member| self.peers.get(&m.cs).is_some_and(|p| p.flushed >= seq);
        if now.since(self.slow_flush_reported_at) < VIEW_CHANGE_RETRY_INTERVAL
            || !self.view.members.iter().any(|m| durable(&m))
        {
            return;
        }
        let late = self.view.members.iter().filter(|m| !durable(m));
        out.view_changes.extend(late.map(|m| ViewRequest::Drop(*m, DropReason::Late)));
        self.slow_flush_reported_at = now;
    }

    fn request_drop(&mut self, cs: CsId, now: Nanos, out: &mut SeqOut) {
        let joiner = self.join.as_ref().map(|j| j.member);
        let Some(p) = self.peers.get_mut(&cs) else { return };
        if p.drop_requested_at != Nanos::ZERO && now.since(p.drop_requested_at) < VIEW_CHANGE_RETRY_INTERVAL {
            return;
        }
        p.drop_requested_at = now;
        let reason = match p.refused {
            Some(r) => DropReason::Refused(r),
            None if p.reset => DropReason::Reset,
            None => DropReason::Silent,
        };
        out.view_changes.push(if joiner == Some(p.member) {
            ViewRequest::Cancel(p.member)
        } else {
            ViewRequest::Drop(p.member, reason)
        });
    }

    fn resend(&mut self, cs: CsId, now: Nanos, out: &mut SeqOut) {
        let Some(p) = self.peers.get_mut(&cs) else { return };
        p.resent = now;
        p.sent = p.last;
        let p = p.clone();
        if !self.accepts_records(&p) {
            return;
        }
        let mut s = p.last.next();
        while s < self.next && s.0 <= p.last.0 + 64 {
            self.send_one(cs, s, now, out);
            s = s.next();
        }
        // The remaining records are sent as replies advance `last`. `send_from` only sends the record right after
        // `sent`.
        if s < self.next {
            let at = Seq(s.0 - 1);
            if let Some(p) = self.peers.get_mut(&cs) {
                p.sent = at;
            }
        }
    }

    /// Runs the timers for resends, announcements, view change requests and the join.
    pub fn tick(&mut self, now: Nanos, out: &mut SeqOut) {
        let last_issued = self.issued();
        let ids: Vec<CsId> = self.peers.keys().copied().collect();
        for cs in ids {
            let p = self.peers[&cs].clone();
            if p.refused.is_some() {
                self.request_drop(cs, now, out);
                continue;
            }
            if p.last < last_issued && self.accepts_records(&p) {
                let window_open = p.sent < last_issued && p.sent.0 < p.last.0 + 64;
                let resend_timeout = if p.is_backlogged { BACKLOGGED_RESEND_TIMEOUT } else { RESEND_TIMEOUT };
                if now.since(p.resent.max(p.progress)) >= resend_timeout || window_open {
                    if self.route.is_relayed() && self.view.has(p.member) {
                        self.leave_relay(now, out);
                    } else {
                        self.resend(cs, now, out);
                    }
                }
                let waiting_for = now.since(p.progress);
                if p.reset || waiting_for >= UNRESPONSIVE_TIMEOUT {
                    self.request_drop(cs, now, out);
                }
            }
            let backlog: u64 = match &self.join {
                Some(j) if j.member.cs == cs => {
                    self.records.range(..=self.done).map(|(_, r)| u64::from(r.msg.header.length)).sum()
                }
                _ => 0,
            };
            if backlog > JOIN_BACKLOG_MAX {
                coverage_point!("sequencer.joiner-far-behind");
                out.view_changes.push(ViewRequest::Cancel(p.member));
            }
        }
        if self.has_unannounced_stable() && self.is_idle() && now.since(self.last_issue) >= ANNOUNCE_DELAY {
            self.announce(now, out);
        }
        self.drive_join(now, out);
        self.check_invariants();
        self.check_outstanding_bytes();
    }
    /// Sends the current `stable` to all members.
    pub fn announce(&mut self, now: Nanos, out: &mut SeqOut) {
        self.announced = self.done;
        for m in self.view.members.clone() {
            out.send.push((m.cs, Msg::Data(DataCtl::Stable(self.request(m, now)))));
        }
    }
    /// When [`Self::tick`] must be called next.
    pub fn deadline(&self, now: Nanos) -> Nanos {
        let busy = !self.is_idle() || self.join.is_some();
        if busy {
            now + Nanos::from_millis(50)
        } else if self.has_unannounced_stable() {
            self.last_issue + ANNOUNCE_DELAY
        } else {
            Nanos::NEVER
        }
    }

    /// Returns the flush requests that make all acknowledged records durable, or none if they already are.
    pub fn flush_requests(&self, now: Nanos) -> Vec<(CsId, ReplicaRequest)> {
        if self.flushed >= self.done {
            return vec![];
        }
        self.view.members.iter().map(|m| (m.cs, self.request(*m, now))).collect()
    }
    /// The view version that this holder's view change requests are based on.
    pub fn ver(&self) -> ViewVer {
        self.view.ver
    }
    /// Returns the issued but unacknowledged writes in order, for use after the lease is lost.
    pub fn unfinished(&self) -> Vec<(Seq, u64, WriteMsg)> {
        self.records.range(self.done.next()..).map(|(s, r)| (*s, r.token, r.msg.clone())).collect()
    }
}
