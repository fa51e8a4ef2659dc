//! The write proxy: a client that runs beside a chunk server and writes files on behalf of shared writers.
//!
//! It is idle until it receives a request. It then acquires the file's lease and executes operations in arrival order,
//! like any other writer. Each record carries its operation id, so that the next lease holder can tell what was applied
//! if the proxy dies.

use crate::change::{Change, Waiting};
use crate::op::{Op, OpKind};
use crate::share::{Tried, halves};
use crate::{Client, ClientAnswer, ClientError, ClientOp};
use bytes::Bytes;
use host::node::Effects;
use marks::mark;
use std::collections::BTreeMap;
use types::{Incarnation, InodeId, LeaseEpoch, Nanos, NodeId, OpId, SessionId};
use wire::names::MetaError;
use wire::share::{Placed, ShareCtl, ShareError, ShareMsg, ShareOp, ShareSaid};
use wire::{Msg, ToMds};

/// A shared writer counts as active for this long after a request. With fewer than two active, the lease is returned.
const ACTIVE: Nanos = Nanos::from_secs(1);
/// The proxy ends its session after being idle for this long.
const DORMANT: Nanos = Nanos::from_secs(10);

/// A shared writer's request in progress.
#[derive(Debug)]
pub(crate) struct Asked {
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
    pub placed: Option<Placed>,
    /// It must be executed under the shared writer's own lease.
    alone: bool,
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
struct Last {
    seq: u32,
    attempt: u32,
    /// It may have been applied.
    open: bool,
    /// The final reply, if the operation was not applied and never will be. A delayed duplicate gets the same reply,
    /// because the shared writer may have moved on.
    said: Option<ShareSaid>,
}
/// Maximum number of slots tracked. Those of the oldest sessions are evicted first.
const LASTS: usize = 1 << 16;

/// The state of a write proxy.
#[derive(Debug, Default)]
pub(crate) struct Stewardship {
    /// Requests in progress, by ticket.
    pub asks: BTreeMap<u64, Asked>,
    slots: BTreeMap<(SessionId, u16), u64>,
    /// The newest operation of each slot seen by this incarnation.
    lasts: BTreeMap<(SessionId, u16), Last>,
    /// The newest session that has had an entry evicted.
    forgotten: SessionId,
    /// For each file, the time of each session's last request.
    active: BTreeMap<InodeId, BTreeMap<SessionId, Nanos>>,
    /// When the proxy last had work.
    idle: Nanos,
}

impl Stewardship {
    /// Returns `None` if the request is to be executed, and otherwise the reply. `may` is whether the proxy currently
    /// can execute it. `Refused` is used only if this incarnation knows that the operation was not applied here. A
    /// refused attempt stays refused, because the shared writer responds with a new attempt.
    fn judge(&mut self, m: &ShareMsg, may: bool) -> Option<ShareSaid> {
        let key = (m.op.session, m.op.slot);
        let last = self.lasts.get(&key).copied();
        if last.is_none()
            && self.lasts.len() >= LASTS
            && let Some(((session, _), _)) = self.lasts.pop_first()
        {
            self.forgotten = self.forgotten.max(session);
        }
        let answer = match last {
            // The shared writer has since reused the slot.
            Some(l) if l.seq > m.op.seq => return Some(ShareSaid::Over),
            Some(l) if l.seq == m.op.seq && l.said.is_some() => return l.said,
            Some(l) if l.seq == m.op.seq && l.open => return (!may).then_some(ShareSaid::Over),
            Some(l) if l.seq == m.op.seq && l.attempt >= m.attempt => return Some(ShareSaid::Refused),
            None if m.op.session <= self.forgotten => ShareSaid::Over,
            _ => ShareSaid::Refused,
        };
        let open = answer == ShareSaid::Over;
        self.lasts.insert(key, Last { seq: m.op.seq, attempt: m.attempt, open, said: None });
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
    fn not_here(&self, a: &Asked) -> bool {
        let last = self.lasts.get(&(a.op.session, a.op.slot)).filter(|l| l.seq == a.op.seq);
        last.is_some_and(|l| !l.open) && !a.issued && a.placed.is_none()
    }
    fn answered(&mut self, op: OpId, what: ShareSaid) {
        if let Some(l) = self.lasts.get_mut(&(op.session, op.slot)).filter(|l| l.seq == op.seq) {
            l.open |= what != ShareSaid::Refused;
            l.said = Some(what).filter(|w| matches!(w, ShareSaid::Differs { .. } | ShareSaid::Failed(_)));
        }
    }
}

impl Client {
    /// Handles a request from a shared writer.
    pub(crate) fn sharer_asks(&mut self, from: Incarnation, m: ShareMsg, what: ShareOp, fx: &mut Effects) {
        if !self.cfg.steward || !m.is_intact() || !m.op.session.is_some() {
            return;
        }
        let key = (m.op.session, m.op.slot);
        if let Some(a) = self.stewardship.slots.get(&key).and_then(|t| self.stewardship.asks.get_mut(t))
            && a.op.seq >= m.op.seq
        {
            a.from = from;
            return; // The request is already in progress.
        }
        let comparable = m.payload.len().is_multiple_of(2) && !m.payload.is_empty();
        if matches!(what, ShareOp::CompareWrite { .. }) && !comparable {
            return said(from, &m, ShareSaid::Failed(ShareError::Invalid), Bytes::new(), fx);
        }
        let may = self.may_carry_out(&m);
        if let Some(no) = self.stewardship.judge(&m, may) {
            mark!("steward.not-its-share");
            return said(from, &m, no, Bytes::new(), fx);
        }
        let now = self.now;
        let active = self.stewardship.active.entry(m.ino).or_default();
        active.insert(m.op.session, now);
        let ticket = self.id();
        let kind = match &what {
            ShareOp::Write { offset } => Kind::Write(*offset),
            ShareOp::CompareWrite { offset } => Kind::CompareWrite(*offset),
            ShareOp::Append { .. } => Kind::Append,
            ShareOp::Read { .. } => Kind::Read,
            ShareOp::Flush { .. } => Kind::Flush,
        };
        let (ino, share, op, attempt, truncate_gen) = (m.ino, m.share, m.op, m.attempt, m.truncate_gen);
        let request =
            Asked { from, ino, share, op, attempt, truncate_gen, kind, issued: false, placed: None, alone: false };
        self.stewardship.asks.insert(ticket, request);
        self.stewardship.slots.insert(key, ticket);
        self.file(ino).closing = false;
        match what {
            ShareOp::Write { offset } => self.carry_out_for(ticket, &m, write(Some(offset), &m), offset),
            ShareOp::CompareWrite { offset } => {
                self.carry_out_for(ticket, &m, halves(offset, m.payload.clone()), offset);
            }
            ShareOp::Append { after } => self.carry_out_for(ticket, &m, write(None, &m), after),
            ShareOp::Read { offset, length } => self.start(ticket, ClientOp::Read { ino, offset, length }, fx),
            ShareOp::Flush { records } => self.flush_for_sharer(ticket, ino, &records, fx),
        }
    }
    /// Whether the proxy holds the file under the request's share epoch, or has yet to acquire it.
    fn may_carry_out(&self, m: &ShareMsg) -> bool {
        let Some(f) = self.files.get(&m.ino) else { return true };
        let named = |share: LeaseEpoch| share == m.share || !self.cfg.rules.shares_named;
        match &f.lease {
            Some(l) => named(l.share) && f.truncate_gen == m.truncate_gen && !f.recalled && f.returning.is_none(),
            None => self.stewardship.asks.values().filter(|a| a.ino == m.ino).all(|a| a.share == m.share),
        }
    }
    fn carry_out_for(&mut self, ticket: u64, m: &ShareMsg, change: Change, after: u64) {
        let ino = m.ino;
        let kind = match change {
            Change::Write { at: None, .. } => OpKind::Append { ino, at: None, data: m.payload.clone(), whole: true },
            _ => OpKind::Write { ino },
        };
        self.ops.insert(ticket, Op::new(0, kind, self.now));
        let tried = Tried { op: m.op, after, begun: m.begun, part: false, sent: true, attempt: m.attempt };
        let since = self.now;
        self.file(ino).waiting.push_back(Waiting { tried: Some(tried), ..Waiting::new(ticket, since, change) });
        self.dirty.insert(ino);
    }
    fn flush_for_sharer(&mut self, ticket: u64, ino: InodeId, records: &[Placed], fx: &mut Effects) {
        let f = self.file(ino);
        let gone = |p: &Placed| {
            let taken = f.losses.iter().any(|l| l.chunk == p.chunk && l.took((p.epoch, p.record)));
            let at = f.sequencer(p.index).filter(|s| s.chunk() == p.chunk);
            taken || at.is_some_and(|s| p.record > s.done())
        };
        let lost = f.lease.is_some() && records.iter().any(gone);
        if lost {
            mark!("steward.sharer-lost-writes");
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
    pub(crate) fn others_shares(&mut self, ino: InodeId) {
        let Some(f) = self.files.get(&ino) else { return };
        let Some(l) = &f.lease else { return };
        let (share, truncate_gen) = (l.share, f.truncate_gen);
        let named = self.cfg.rules.shares_named;
        let other = |a: &Asked| a.ino == ino && ((a.share != share && named) || a.truncate_gen != truncate_gen);
        let others: Vec<u64> = self.stewardship.asks.iter().filter(|(_, a)| other(a)).map(|(t, _)| *t).collect();
        if others.is_empty() {
            return;
        }
        let f = self.file(ino);
        f.waiting.retain(|w| !others.contains(&w.ticket));
        f.waiting_reads.retain(|t| !others.contains(t));
        for t in others {
            self.answer(t, Err(ClientError::LeaseLost));
        }
    }
    /// Handles the leader's reply that this proxy is not assigned to the file.
    pub(crate) fn not_steward(&mut self, ino: InodeId) {
        let Some(f) = self.files.get_mut(&ino) else { return };
        f.asking = None;
        if f.lease.is_none() {
            self.stewardship_over(ino);
        }
    }
    /// Fails all requests for a file whose lease has ended. The shared writers retry them elsewhere.
    pub(crate) fn stewardship_over(&mut self, ino: InodeId) {
        self.fail_waiting(ino, ClientError::LeaseLost);
        let Some(f) = self.files.get_mut(&ino) else { return };
        f.flush_wants = false;
        // Each shared writer tracks its own unflushed records.
        f.unflushed.clear();
        f.indices.clear();
        f.failed = None;
        f.closing = true;
        let asks: Vec<u64> = self.stewardship.asks.iter().filter(|(_, a)| a.ino == ino).map(|(t, _)| *t).collect();
        for t in asks {
            self.answer(t, Err(ClientError::LeaseLost));
        }
        self.stewardship.active.remove(&ino);
        self.dirty.insert(ino);
    }

    /// Answers the leader's query for the current file size.
    pub(crate) fn tell_end(&mut self, ino: InodeId, epoch: LeaseEpoch, number: u64, fx: &mut Effects) {
        let (session, incarnation) = (self.link.session, self.cfg.incarnation);
        let held = self.files.get(&ino).filter(|f| f.epoch() == Some(epoch));
        if let Some(end) = held.map(|f| f.file_end(epoch)) {
            self.tell_leader(ToMds::Told { session, incarnation, number, end }, fx);
        }
    }
    /// Returns the lease on a file that is no longer shared.
    pub(crate) fn tick_steward(&mut self, ino: InodeId) {
        let now = self.now;
        let Some(f) = self.files.get(&ino) else { return };
        let Some(l) = f.lease.as_ref().filter(|_| !f.closing) else { return };
        let active = self.stewardship.active.get(&ino);
        let writers = active.map_or(0, |a| a.values().filter(|t| now.since(**t) < ACTIVE).count());
        if writers < 2 && now.since(l.since) >= ACTIVE {
            mark!("steward.alone");
            self.file(ino).recalled = true;
            self.dirty.insert(ino);
        }
    }
    /// Whether this is a write proxy that has been idle long enough to need no session.
    pub(crate) fn dormant(&mut self) -> bool {
        if !self.cfg.steward {
            return false;
        }
        if !self.files.is_empty() || !self.ops.is_empty() {
            self.stewardship.idle = self.now;
            return false;
        }
        !self.link.attached() || self.now.since(self.stewardship.idle) >= DORMANT
    }

    /// Sends the results of finished operations to their shared writers.
    pub(crate) fn answer_sharers(&mut self, fx: &mut Effects) {
        for (ticket, result) in self.finished() {
            let Some(a) = self.stewardship.asks.remove(&ticket) else { continue };
            self.stewardship.free_slot(a.op, ticket);
            let end = self.files.get(&a.ino).map_or(0, |f| f.end());
            let unapplied = self.stewardship.not_here(&a);
            let written = |at| a.placed.map_or(ShareSaid::Over, |placed| ShareSaid::Written { at, end, placed });
            let mut bytes = Bytes::new();
            let what = match (result, a.kind) {
                _ if a.alone => ShareSaid::Alone,
                (Ok(ClientAnswer::Data(b)), Kind::Read) => {
                    bytes = b;
                    ShareSaid::Read
                }
                (Ok(ClientAnswer::Done), Kind::Flush) => ShareSaid::Flushed,
                (Ok(ClientAnswer::Done), Kind::Write(at) | Kind::CompareWrite(at)) => written(at),
                (Ok(ClientAnswer::Differs(at)), Kind::CompareWrite(_)) => ShareSaid::Differs { at },
                (Ok(ClientAnswer::Placed(at)), Kind::Append) => written(at),
                (Err(ClientError::Meta(MetaError::NoSpace)), _) => ShareSaid::Failed(ShareError::NoSpace),
                (Err(ClientError::Meta(MetaError::Invalid)), _) => ShareSaid::Failed(ShareError::Invalid),
                (Err(ClientError::Meta(MetaError::TooLarge)), _) => ShareSaid::Failed(ShareError::TooLarge),
                (Err(ClientError::DataLost), _) => ShareSaid::Failed(ShareError::DataLost),
                (Err(ClientError::WritesLost), Kind::Flush) => ShareSaid::Failed(ShareError::WritesLost),
                _ if unapplied => ShareSaid::Refused,
                _ => ShareSaid::Over,
            };
            self.stewardship.answered(a.op, what);
            let m = ShareMsg::bare(a.ino, a.share, a.op, a.truncate_gen, ShareCtl::Answer(what)).with(bytes);
            fx.send.push((NodeId::Client(a.from), Msg::Share(ShareMsg { attempt: a.attempt, ..m })));
        }
    }
    /// Records where an operation was found to have been applied already.
    pub(crate) fn found_done(&mut self, ticket: u64, placed: Placed) {
        mark!("client.operation-had-happened");
        if let Some(a) = self.stewardship.asks.get_mut(&ticket) {
            a.placed = Some(placed);
        }
    }
    /// Marks a request as one that the shared writer must execute under its own lease.
    pub(crate) fn takes_own_lease(&mut self, ticket: u64) {
        if let Some(a) = self.stewardship.asks.get_mut(&ticket) {
            a.alone = true;
        }
    }
    /// Drops a duplicate request whose slot the shared writer has since reused.
    pub(crate) fn outdated_ask(&mut self, ticket: u64) {
        mark!("steward.outdated");
        self.ops.remove(&ticket);
        if let Some(a) = self.stewardship.asks.remove(&ticket) {
            self.stewardship.free_slot(a.op, ticket);
        }
    }
}

fn write(at: Option<u64>, m: &ShareMsg) -> Change {
    Change::Write { at, data: m.payload.clone(), buffered: false }
}
fn said(from: Incarnation, m: &ShareMsg, what: ShareSaid, bytes: Bytes, fx: &mut Effects) {
    let answer = ShareMsg::bare(m.ino, m.share, m.op, m.truncate_gen, ShareCtl::Answer(what)).with(bytes);
    fx.send.push((NodeId::Client(from), Msg::Share(ShareMsg { attempt: m.attempt, ..answer })));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_refused_attempt_is_never_executed() {
        let mut s = Stewardship::default();
        let ask = |slot, seq, attempt| {
            let op = OpId { session: SessionId(7), slot, seq };
            let ask = ShareCtl::Ask(ShareOp::Append { after: 0 });
            ShareMsg { attempt, ..ShareMsg::bare(InodeId(2), LeaseEpoch(5), op, 0, ask) }
        };
        assert_eq!(s.judge(&ask(0, 1, 0), false), Some(ShareSaid::Refused));
        assert_eq!(s.judge(&ask(0, 1, 0), true), Some(ShareSaid::Refused), "a duplicate stays refused");
        assert_eq!(s.judge(&ask(0, 1, 1), true), None, "a new attempt is admitted");
        s.answered(ask(0, 1, 1).op, ShareSaid::Refused);
        assert_eq!(s.judge(&ask(0, 1, 1), true), Some(ShareSaid::Refused));
        assert_eq!(s.judge(&ask(0, 1, 0), true), Some(ShareSaid::Refused), "a delayed older attempt is refused");
        assert_eq!(s.judge(&ask(0, 1, 2), true), None);
        s.answered(ask(0, 1, 2).op, ShareSaid::Over);
        assert_eq!(s.judge(&ask(0, 1, 3), false), Some(ShareSaid::Over), "the operation may have been applied");
        assert_eq!(s.judge(&ask(0, 1, 3), true), None, "it is admitted so that it can be looked up");
        assert_eq!(s.judge(&ask(0, 2, 0), false), Some(ShareSaid::Refused), "the slot's next operation starts afresh");
        assert_eq!(s.judge(&ask(0, 1, 3), true), Some(ShareSaid::Over), "the slot has been reused");
        assert_eq!(s.judge(&ask(0, 3, 0), true), None);
        s.answered(ask(0, 3, 0).op, ShareSaid::Differs { at: 4 });
        assert_eq!(
            s.judge(&ask(0, 3, 0), true),
            Some(ShareSaid::Differs { at: 4 }),
            "a duplicate gets the stored reply"
        );
        assert_eq!(s.judge(&ask(0, 1, 4), false), Some(ShareSaid::Over), "the slot was reused long ago");
        s.forgotten = SessionId(7);
        assert_eq!(s.judge(&ask(1, 1, 0), false), Some(ShareSaid::Over), "the outcome is unknown after an eviction");
        assert_eq!(s.judge(&ask(1, 1, 1), false), Some(ShareSaid::Over));
    }
}
