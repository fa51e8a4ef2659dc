//! The write proxy: a client that runs beside a chunk server and writes files on behalf of shared writers.
//!
//! It is idle until it receives a request. It then acquires the file's lease and executes operations in arrival order,
//! like any other writer. Each record carries its operation id, so that the next lease holder can tell what was applied
//! if the proxy dies.

use crate::change::{Change, QueuedChange};
use crate::op::{Op, OpKind};
use crate::share::{PriorAttempt, decode_compare_write};
use crate::{Client, ClientAnswer, ClientError, ClientOp};
use bytes::Bytes;
use host::node::Effects;
use marks::mark;
use std::collections::BTreeMap;
use types::{Incarnation, InodeId, LeaseEpoch, Nanos, NodeId, OpId, SessionId};
use wire::names::MetaError;
use wire::share::{RecordLocation, ShareCtl, ShareError, ShareMsg, ShareOp, ShareReply};
use wire::{Msg, ToMds};

/// A shared writer counts as active for this long after a request. With fewer than two active, the lease is returned.
const ACTIVE_WINDOW: Nanos = Nanos::from_secs(1);
/// The proxy ends its session after being idle for this long.
const IDLE_TIMEOUT: Nanos = Nanos::from_secs(10);

/// A shared writer's request in progress.
#[derive(Debug)]
pub(crate) struct Request {
    from: Incarnation,
    ino: InodeId,
    share: LeaseEpoch,
    op: OpId,
    attempt: u32,
    truncate_gen: u32,
    kind: Kind,
    /// A record has been issued for it.
    pub issued: bool,
    /// Where it was written.
    pub placed: Option<RecordLocation>,
    /// It must be executed under the shared writer's own lease.
    needs_own_lease: bool,
}
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Kind {
    Write(u64),
    CompareWrite(u64),
    Append,
    Read,
    Flush,
}

/// The outcome of the newest operation of a slot at this proxy.
#[derive(Clone, Copy, Debug)]
struct SlotOutcome {
    seq: u32,
    attempt: u32,
    /// It may have been applied.
    maybe_applied: bool,
    /// The final reply, if the operation was not applied and never will be. A delayed duplicate gets the same reply,
    /// because the shared writer may have moved on.
    final_reply: Option<ShareReply>,
}
/// Maximum number of slots tracked. Those of the oldest sessions are evicted first.
const TRACKED_SLOTS_MAX: usize = 1 << 16;

/// The state of a write proxy.
#[derive(Debug, Default)]
pub(crate) struct WriteProxy {
    /// Requests in progress, by ticket.
    pub requests: BTreeMap<u64, Request>,
    slots: BTreeMap<(SessionId, u16), u64>,
    /// The newest operation of each slot seen by this incarnation.
    outcomes: BTreeMap<(SessionId, u16), SlotOutcome>,
    /// The newest session that has had an entry evicted.
    evicted_upto: SessionId,
    /// For each file, the time of each session's last request.
    active: BTreeMap<InodeId, BTreeMap<SessionId, Nanos>>,
    /// When the proxy last had work.
    idle: Nanos,
}

impl WriteProxy {
    /// Returns `None` if the request is to be executed, and otherwise the reply. `may` is whether the proxy currently
    /// can execute it. `Refused` is used only if this incarnation knows that the operation was not applied here. A
    /// refused attempt stays refused, because the shared writer responds with a new attempt.
    fn admit(&mut self, m: &ShareMsg, may: bool) -> Option<ShareReply> {
        let key = (m.op.session, m.op.slot);
        let last = self.outcomes.get(&key).copied();
        if last.is_none()
            && self.outcomes.len() >= TRACKED_SLOTS_MAX
            && let Some(((session, _), _)) = self.outcomes.pop_first()
        {
            self.evicted_upto = self.evicted_upto.max(session);
        }
        let answer = match last {
            // The shared writer has since reused the slot.
            Some(l) if l.seq > m.op.seq => return Some(ShareReply::Ended),
            Some(l) if l.seq == m.op.seq && l.final_reply.is_some() => return l.final_reply,
            Some(l) if l.seq == m.op.seq && l.maybe_applied => return (!may).then_some(ShareReply::Ended),
            Some(l) if l.seq == m.op.seq && l.attempt >= m.attempt => return Some(ShareReply::Refused),
            None if m.op.session <= self.evicted_upto => ShareReply::Ended,
            _ => ShareReply::Refused,
        };
        let maybe_applied = answer == ShareReply::Ended;
        self.outcomes.insert(key, SlotOutcome { seq: m.op.seq, attempt: m.attempt, maybe_applied, final_reply: None });
        (!may).then_some(answer)
    }
    /// Frees the operation's slot, unless a later operation is using it.
    fn free_slot(&mut self, op: OpId, ticket: u64) {
        let key = (op.session, op.slot);
        if self.slots.get(&key) == Some(&ticket) {
            self.slots.remove(&key);
        }
    }
    /// Whether an operation that ends without a result has certainly never been applied by this proxy.
    fn is_certainly_unapplied(&self, a: &Request) -> bool {
        let last = self.outcomes.get(&(a.op.session, a.op.slot)).filter(|l| l.seq == a.op.seq);
        last.is_some_and(|l| !l.maybe_applied) && !a.issued && a.placed.is_none()
    }
    fn record_reply(&mut self, op: OpId, what: ShareReply) {
        if let Some(l) = self.outcomes.get_mut(&(op.session, op.slot)).filter(|l| l.seq == op.seq) {
            l.maybe_applied |= what != ShareReply::Refused;
            l.final_reply = Some(what).filter(|w| matches!(w, ShareReply::Mismatch { .. } | ShareReply::Failed(_)));
        }
    }
}

impl Client {
    /// Handles a request from a shared writer.
    pub(crate) fn on_shared_writer_request(&mut self, from: Incarnation, m: ShareMsg, what: ShareOp, fx: &mut Effects) {
        if !self.cfg.is_write_proxy() || !m.is_intact() || !m.op.session.is_some() {
            return;
        }
        let key = (m.op.session, m.op.slot);
        if let Some(a) = self.proxy.slots.get(&key).and_then(|t| self.proxy.requests.get_mut(t))
            && a.op.seq >= m.op.seq
        {
            a.from = from;
            return; // The request is already in progress.
        }
        let comparable = m.payload.len().is_multiple_of(2) && !m.payload.is_empty();
        if matches!(what, ShareOp::CompareWrite { .. }) && !comparable {
            return send_reply(from, &m, ShareReply::Failed(ShareError::Invalid), Bytes::new(), fx);
        }
        let may = self.can_execute(&m);
        if let Some(no) = self.proxy.admit(&m, may) {
            mark!("proxy.not-its-share");
            return send_reply(from, &m, no, Bytes::new(), fx);
        }
        let now = self.now;
        let active = self.proxy.active.entry(m.ino).or_default();
        active.insert(m.op.session, now);
        let ticket = self.allocate_id();
        let kind = match &what {
            ShareOp::Write { offset } => Kind::Write(*offset),
            ShareOp::CompareWrite { offset } => Kind::CompareWrite(*offset),
            ShareOp::Append { .. } => Kind::Append,
            ShareOp::Read { .. } => Kind::Read,
            ShareOp::Flush { .. } => Kind::Flush,
        };
        let (ino, share, op, attempt, truncate_gen) = (m.ino, m.share, m.op, m.attempt, m.truncate_gen);
        let request = Request {
            from,
            ino,
            share,
            op,
            attempt,
            truncate_gen,
            kind,
            issued: false,
            placed: None,
            needs_own_lease: false,
        };
        self.proxy.requests.insert(ticket, request);
        self.proxy.slots.insert(key, ticket);
        self.file(ino).closing = false;
        match what {
            ShareOp::Write { offset } => self.queue_proxied_change(ticket, &m, write(Some(offset), &m), offset),
            ShareOp::CompareWrite { offset } => {
                self.queue_proxied_change(ticket, &m, decode_compare_write(offset, m.payload.clone()), offset);
            }
            ShareOp::Append { after } => self.queue_proxied_change(ticket, &m, write(None, &m), after),
            ShareOp::Read { offset, length } => self.start(ticket, ClientOp::Read { ino, offset, length }, fx),
            ShareOp::Flush { records } => self.flush_for_shared_writer(ticket, ino, &records, fx),
        }
    }
    /// Whether the proxy holds the file under the request's share epoch, or has yet to acquire it.
    fn can_execute(&self, m: &ShareMsg) -> bool {
        let Some(f) = self.files.get(&m.ino) else { return true };
        let named = |share: LeaseEpoch| share == m.share || !self.cfg.rules.shares_named;
        match &f.lease {
            Some(l) => named(l.share) && f.truncate_gen == m.truncate_gen && !f.recalled && f.returning.is_none(),
            None => self.proxy.requests.values().filter(|a| a.ino == m.ino).all(|a| a.share == m.share),
        }
    }
    fn queue_proxied_change(&mut self, ticket: u64, m: &ShareMsg, change: Change, after: u64) {
        let ino = m.ino;
        let kind = match change {
            Change::Write { at: None, .. } => OpKind::Append { ino, at: None, data: m.payload.clone(), whole: true },
            _ => OpKind::Write { ino },
        };
        self.ops.insert(ticket, Op::new(0, kind, self.now));
        let tried =
            PriorAttempt { op: m.op, after, begun: m.first_attempt, part: false, sent: true, attempt: m.attempt };
        let since = self.now;
        self.file(ino)
            .changes
            .push_back(QueuedChange { attempt: Some(tried), ..QueuedChange::new(ticket, since, change) });
        self.dirty.insert(ino);
    }
    fn flush_for_shared_writer(&mut self, ticket: u64, ino: InodeId, records: &[RecordLocation], fx: &mut Effects) {
        let f = self.file(ino);
        let gone = |p: &RecordLocation| {
            let taken = f.losses.iter().any(|l| l.chunk == p.chunk && l.is_lost((p.epoch, p.record)));
            let at = f.sequencer(p.index).filter(|s| s.chunk() == p.chunk);
            taken || at.is_some_and(|s| p.record > s.done())
        };
        let lost = f.lease.is_some() && records.iter().any(gone);
        if lost {
            mark!("proxy.writer-lost-writes");
            self.ops.insert(ticket, Op::new(1, OpKind::Call, self.now));
            return self.op_part_done(ticket, Some(ClientError::WritesLost));
        }
        for p in records {
            f.note_unflushed(*p);
        }
        self.unsynced.insert(ino);
        self.start(ticket, ClientOp::Flush { ino: Some(ino) }, fx);
    }

    /// After a grant, fails requests made under another share epoch or before a truncation. Their senders ask the
    /// leader again.
    pub(crate) fn reject_stale_requests(&mut self, ino: InodeId) {
        let Some(f) = self.files.get(&ino) else { return };
        let Some(l) = &f.lease else { return };
        let (share, truncate_gen) = (l.share, f.truncate_gen);
        let named = self.cfg.rules.shares_named;
        let other = |a: &Request| a.ino == ino && ((a.share != share && named) || a.truncate_gen != truncate_gen);
        let others: Vec<u64> = self.proxy.requests.iter().filter(|(_, a)| other(a)).map(|(t, _)| *t).collect();
        if others.is_empty() {
            return;
        }
        let f = self.file(ino);
        f.changes.retain(|w| !others.contains(&w.ticket));
        f.waiting_reads.retain(|t| !others.contains(t));
        for t in others {
            self.complete_op(t, Err(ClientError::LeaseLost));
        }
    }
    /// Handles the leader's reply that this proxy is not assigned to the file.
    pub(crate) fn on_proxy_unassigned(&mut self, ino: InodeId) {
        let Some(f) = self.files.get_mut(&ino) else { return };
        f.requested_lease = None;
        if f.lease.is_none() {
            self.stop_proxying(ino);
        }
    }
    /// Fails all requests for a file whose lease has ended. The shared writers retry them elsewhere.
    pub(crate) fn stop_proxying(&mut self, ino: InodeId) {
        self.fail_waiting(ino, ClientError::LeaseLost);
        let Some(f) = self.files.get_mut(&ino) else { return };
        f.flush_needs_lease = false;
        // Each shared writer tracks its own unflushed records.
        f.unflushed.clear();
        f.indices.clear();
        f.failed = None;
        f.closing = true;
        let asks: Vec<u64> = self.proxy.requests.iter().filter(|(_, a)| a.ino == ino).map(|(t, _)| *t).collect();
        for t in asks {
            self.complete_op(t, Err(ClientError::LeaseLost));
        }
        self.proxy.active.remove(&ino);
        self.dirty.insert(ino);
    }

    /// Answers the leader's query for the current file size.
    pub(crate) fn report_file_end(&mut self, ino: InodeId, epoch: LeaseEpoch, number: u64, fx: &mut Effects) {
        let (session, incarnation) = (self.link.session, self.cfg.incarnation);
        let held = self.files.get(&ino).filter(|f| f.epoch() == Some(epoch));
        if let Some(end) = held.map(|f| f.file_end(epoch)) {
            self.send_to_leader(ToMds::FileEndReply { session, incarnation, number, end }, fx);
        }
    }
    /// Returns the lease on a file that is no longer shared.
    pub(crate) fn tick_proxy(&mut self, ino: InodeId) {
        let now = self.now;
        let Some(f) = self.files.get(&ino) else { return };
        let Some(l) = f.lease.as_ref().filter(|_| !f.closing) else { return };
        let active = self.proxy.active.get(&ino);
        let writers = active.map_or(0, |a| a.values().filter(|t| now.since(**t) < ACTIVE_WINDOW).count());
        if writers < 2 && now.since(l.since) >= ACTIVE_WINDOW {
            mark!("proxy.alone");
            self.file(ino).recalled = true;
            self.dirty.insert(ino);
        }
    }
    /// Whether this is a write proxy that has been idle long enough to need no session.
    pub(crate) fn is_dormant(&mut self) -> bool {
        if !self.cfg.is_write_proxy() {
            return false;
        }
        if !self.files.is_empty() || !self.ops.is_empty() {
            self.proxy.idle = self.now;
            return false;
        }
        !self.link.is_attached() || self.now.since(self.proxy.idle) >= IDLE_TIMEOUT
    }

    /// Sends the results of finished operations to their shared writers.
    pub(crate) fn reply_to_shared_writers(&mut self, fx: &mut Effects) {
        for (ticket, result) in self.finished() {
            let Some(a) = self.proxy.requests.remove(&ticket) else { continue };
            self.proxy.free_slot(a.op, ticket);
            let end = self.files.get(&a.ino).map_or(0, |f| f.end());
            let unapplied = self.proxy.is_certainly_unapplied(&a);
            let written = |at| a.placed.map_or(ShareReply::Ended, |location| ShareReply::Written { at, end, location });
            let mut bytes = Bytes::new();
            let what = match (result, a.kind) {
                _ if a.needs_own_lease => ShareReply::NeedsLease,
                (Ok(ClientAnswer::Data(b)), Kind::Read) => {
                    bytes = b;
                    ShareReply::Read
                }
                (Ok(ClientAnswer::Done), Kind::Flush) => ShareReply::Flushed,
                (Ok(ClientAnswer::Done), Kind::Write(at) | Kind::CompareWrite(at)) => written(at),
                (Ok(ClientAnswer::Differs(at)), Kind::CompareWrite(_)) => ShareReply::Mismatch { at },
                (Ok(ClientAnswer::Placed(at)), Kind::Append) => written(at),
                (Err(ClientError::Meta(MetaError::NoSpace)), _) => ShareReply::Failed(ShareError::NoSpace),
                (Err(ClientError::Meta(MetaError::Invalid)), _) => ShareReply::Failed(ShareError::Invalid),
                (Err(ClientError::Meta(MetaError::TooLarge)), _) => ShareReply::Failed(ShareError::TooLarge),
                (Err(ClientError::DataLost), _) => ShareReply::Failed(ShareError::DataLost),
                (Err(ClientError::WritesLost), Kind::Flush) => ShareReply::Failed(ShareError::WritesLost),
                _ if unapplied => ShareReply::Refused,
                _ => ShareReply::Ended,
            };
            self.proxy.record_reply(a.op, what);
            let m = ShareMsg::new(a.ino, a.share, a.op, a.truncate_gen, ShareCtl::Reply(what)).with_payload(bytes);
            fx.send.push((NodeId::Client(a.from), Msg::Share(ShareMsg { attempt: a.attempt, ..m })));
        }
    }
    /// Records where an operation was found to have been applied already.
    pub(crate) fn note_already_applied(&mut self, ticket: u64, placed: RecordLocation) {
        mark!("client.operation-had-happened");
        if let Some(a) = self.proxy.requests.get_mut(&ticket) {
            a.placed = Some(placed);
        }
    }
    /// Marks a request as one that the shared writer must execute under its own lease.
    pub(crate) fn require_own_lease(&mut self, ticket: u64) {
        if let Some(a) = self.proxy.requests.get_mut(&ticket) {
            a.needs_own_lease = true;
        }
    }
    /// Drops a duplicate request whose slot the shared writer has since reused.
    pub(crate) fn drop_superseded_request(&mut self, ticket: u64) {
        mark!("proxy.outdated");
        self.ops.remove(&ticket);
        if let Some(a) = self.proxy.requests.remove(&ticket) {
            self.proxy.free_slot(a.op, ticket);
        }
    }
}

fn write(at: Option<u64>, m: &ShareMsg) -> Change {
    Change::Write { at, data: m.payload.clone(), buffered: false }
}
fn send_reply(from: Incarnation, m: &ShareMsg, what: ShareReply, bytes: Bytes, fx: &mut Effects) {
    let answer = ShareMsg::new(m.ino, m.share, m.op, m.truncate_gen, ShareCtl::Reply(what)).with_payload(bytes);
    fx.send.push((NodeId::Client(from), Msg::Share(ShareMsg { attempt: m.attempt, ..answer })));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_refused_attempt_is_never_executed() {
        let mut s = WriteProxy::default();
        let ask = |slot, seq, attempt| {
            let op = OpId { session: SessionId(7), slot, seq };
            let ask = ShareCtl::Request(ShareOp::Append { after: 0 });
            ShareMsg { attempt, ..ShareMsg::new(InodeId(2), LeaseEpoch(5), op, 0, ask) }
        };
        assert_eq!(s.admit(&ask(0, 1, 0), false), Some(ShareReply::Refused));
        assert_eq!(s.admit(&ask(0, 1, 0), true), Some(ShareReply::Refused), "a duplicate stays refused");
        assert_eq!(s.admit(&ask(0, 1, 1), true), None, "a new attempt is admitted");
        s.record_reply(ask(0, 1, 1).op, ShareReply::Refused);
        assert_eq!(s.admit(&ask(0, 1, 1), true), Some(ShareReply::Refused));
        assert_eq!(s.admit(&ask(0, 1, 0), true), Some(ShareReply::Refused), "a delayed older attempt is refused");
        assert_eq!(s.admit(&ask(0, 1, 2), true), None);
        s.record_reply(ask(0, 1, 2).op, ShareReply::Ended);
        assert_eq!(s.admit(&ask(0, 1, 3), false), Some(ShareReply::Ended), "the operation may have been applied");
        assert_eq!(s.admit(&ask(0, 1, 3), true), None, "it is admitted so that it can be looked up");
        assert_eq!(s.admit(&ask(0, 2, 0), false), Some(ShareReply::Refused), "the slot's next operation starts afresh");
        assert_eq!(s.admit(&ask(0, 1, 3), true), Some(ShareReply::Ended), "the slot has been reused");
        assert_eq!(s.admit(&ask(0, 3, 0), true), None);
        s.record_reply(ask(0, 3, 0).op, ShareReply::Mismatch { at: 4 });
        assert_eq!(
            s.admit(&ask(0, 3, 0), true),
            Some(ShareReply::Mismatch { at: 4 }),
            "a duplicate gets the stored reply"
        );
        assert_eq!(s.admit(&ask(0, 1, 4), false), Some(ShareReply::Ended), "the slot was reused long ago");
        s.evicted_upto = SessionId(7);
        assert_eq!(s.admit(&ask(1, 1, 0), false), Some(ShareReply::Ended), "the outcome is unknown after an eviction");
        assert_eq!(s.admit(&ask(1, 1, 1), false), Some(ShareReply::Ended));
    }
}
