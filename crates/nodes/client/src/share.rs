//! The shared writer's side of a file that several clients write at once. It forwards its application's operations to
//! the file's write proxy. If the proxy fails, unanswered operations are retried with the same id, either at the next
//! proxy or under the client's own lease, unless the replicas show that they were applied.

use crate::change::{Change, Waiting};
use crate::file::File;
use crate::op::{Op, OpKind};
use crate::{Client, ClientAnswer, ClientError};
use bytes::Bytes;
use host::node::Effects;
use marks::mark;
use std::collections::VecDeque;
use types::{BLOCK, ChunkId, Incarnation, InodeId, Layout, LeaseEpoch, Nanos, NodeId, OpId};
use wire::names::{Attr, MetaError};
use wire::share::{Begun, Placed, ShareCtl, ShareError, ShareMsg, ShareOp, ShareSaid};
use wire::{LeaseKind, Msg};

/// Maximum number of operations that a shared writer has in flight at write proxies, over all files.
const SLOTS: usize = 32;
/// An unanswered request is resent after this time.
const AGAIN: Nanos = Nanos::from_millis(500);
/// A proxy that does not reply for this long is abandoned, and the leader revokes its lease.
const SILENT: Nanos = Nanos::from_secs(2);
/// Maximum length of a compare-and-write. The expected and new data must fit into one message.
const COMPARE_MAX: u32 = 256 << 10;
/// Delay before retrying a share whose proxy refused operations, for example because it is returning the file.
const PAUSE: Nanos = Nanos::from_millis(10);
/// A file is flushed once it has this many unflushed records of earlier leases, so that they can be dropped.
const BEFORE_MAX: usize = 64;
/// Maximum length of a read through a proxy.
const READ_MAX: u32 = 1 << 20;

/// The write proxy that a file's operations are sent to.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Shared {
    pub epoch: LeaseEpoch,
    pub steward: Incarnation,
    pub begun: Begun,
    /// When the proxy last replied or was assigned.
    pub heard: Nanos,
    /// No request is sent before this time.
    pub from: Nanos,
    /// The proxy has refused a request. The share ends once the remaining requests are answered.
    pub over: bool,
}

/// An unanswered request to a write proxy.
#[derive(Clone, Debug)]
pub(crate) struct Part {
    ticket: u64,
    op: OpId,
    what: ShareOp,
    data: Bytes,
    since: Nanos,
    begun: Begun,
    /// When it was last sent, or zero if it has not been sent.
    sent: Nanos,
    /// An earlier proxy may already have applied it.
    open: bool,
    attempt: u32,
}

/// The identity and history of a change that was previously handed to a write proxy.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Tried {
    pub op: OpId,
    /// A lower bound on the file size at that time.
    pub after: u64,
    pub begun: Begun,
    /// The change is one part of an operation and is already counted in `Op::left`.
    pub part: bool,
    /// It has been sent at least once.
    pub sent: bool,
    /// The attempt number for the next message.
    pub attempt: u32,
}

/// The slots for operation ids, each with its sequence number and current ticket.
#[derive(Debug, Default)]
pub(crate) struct Slots(Vec<(u32, u64)>);

impl Client {
    /// Maximum size of one proxied write. Including partly covered blocks, it must fit into one record.
    pub(crate) fn share_max(&self) -> u32 {
        self.cfg.record_max.min(1 << 20) - BLOCK
    }
    /// Maximum size of a compare-and-write.
    pub(crate) fn compare_max(&self) -> u32 {
        self.share_max().min(COMPARE_MAX)
    }
    /// Chooses the kind of lease to request. `Shared` lets the leader choose between a lease and a write proxy.
    pub(crate) fn way(&self, ino: InodeId, wants: LeaseKind) -> LeaseKind {
        let Some(f) = self.files.get(&ino) else { return wants };
        if f.greedy && wants == LeaseKind::Read {
            return LeaseKind::Write;
        }
        if f.alone && wants == LeaseKind::Read && self.cfg.shares {
            return LeaseKind::Write; // A read lease is not granted while a proxy holds the file.
        }
        let shares = self.cfg.shares && !f.alone && wants == LeaseKind::Write && !f.dirty() && f.pieces.is_empty();
        let short = |w: &Waiting| matches!(&w.change, Change::Write { .. } | Change::CompareWrite { .. });
        if shares && f.limbo.is_empty() && f.waiting.iter().all(short) { LeaseKind::Shared } else { wants }
    }

    /// Handles the leader's assignment of a write proxy for the file.
    #[allow(clippy::too_many_arguments)]
    pub(crate) fn shared(
        &mut self,
        ino: InodeId,
        share: LeaseEpoch,
        proxy: Incarnation,
        addr: String,
        attr: &Attr,
        layout: Layout,
        chunks: ChunkId,
        fx: &mut Effects,
    ) {
        if self.cfg.steward {
            return self.not_steward(ino);
        }
        let now = self.now;
        if !share.is_some() || self.outdated(share.term()) || !self.cfg.shares {
            return;
        }
        let f = self.file(ino);
        f.asking = None;
        self.dirty.insert(ino);
        let f = self.file(ino);
        if let Some(l) = &f.lease {
            // The proxy can write only after all read leases have been returned.
            f.recalled |= l.kind == LeaseKind::Read;
            return;
        }
        if f.shared.is_some_and(|s| s.epoch >= share) {
            return;
        }
        if !addr.is_empty() {
            fx.address.push((NodeId::Client(proxy), addr));
        }
        self.give_up_steward(ino, false);
        let f = self.file(ino);
        f.layout = layout;
        let begun = Begun { truncate_gen: attr.truncate_gen, chunks };
        let from = if f.refused == share { now + PAUSE } else { now };
        f.shared = Some(Shared { epoch: share, steward: proxy, begun, heard: from, from, over: false });
        f.known_end = attr.size;
        self.unplan_reads(ino);
        mark!("client.shares");
    }

    /// Forwards the queued operations of a shared file to its write proxy.
    pub(crate) fn forward(&mut self, ino: InodeId, fx: &mut Effects) {
        let from = self.files.get(&ino).and_then(|f| f.shared).map_or(Nanos::ZERO, |s| s.from);
        if self.now < from {
            self.wake = self.wake.min(from);
            return;
        }
        if self.files.get(&ino).and_then(|f| f.shared).is_some_and(|s| s.over) {
            if self.files.get(&ino).is_some_and(|f| f.parts.is_empty()) {
                self.give_up_steward(ino, false);
            }
            return self.send_parts(ino, fx);
        }
        while self.take_change_to_share(ino) {}
        while self.take_read_to_share(ino) {}
        self.take_flush_to_share(ino);
        self.send_parts(ino, fx);
        let Some(f) = self.files.get(&ino) else { return };
        let waits = f.waits_for() != LeaseKind::None;
        if f.parts.is_empty() && waits && self.slots_free() > 0 {
            // The remaining operations cannot be proxied and need a lease.
            self.give_up_steward(ino, true);
            self.dirty.insert(ino);
        } else if f.parts.is_empty() && f.closing && !waits {
            self.give_up_steward(ino, false);
            self.dirty.insert(ino);
        }
    }
    fn slots_free(&self) -> usize {
        let busy = self.share_slots.0.iter().filter(|(_, t)| self.ops.contains_key(t)).count();
        SLOTS - busy.min(SLOTS)
    }
    fn slot(&mut self, ticket: u64) -> OpId {
        let session = self.link.session;
        let free = self.share_slots.0.iter().position(|(_, t)| !self.ops.contains_key(t));
        let i = free.unwrap_or_else(|| {
            self.share_slots.0.push((0, 0));
            self.share_slots.0.len() - 1
        });
        let s = &mut self.share_slots.0[i];
        *s = (s.0 + 1, ticket);
        OpId { session, slot: i as u16, seq: s.0 }
    }
    /// Frees a slot although its ticket may still be in flight.
    fn free_slot(&mut self, op: OpId) {
        if let Some(s) = self.share_slots.0.get_mut(usize::from(op.slot)) {
            s.1 = 0;
        }
    }

    fn take_change_to_share(&mut self, ino: InodeId) -> bool {
        let (max_len, free) = (self.share_max(), self.slots_free());
        let Some(f) = self.files.get(&ino) else { return false };
        let Some(w) = f.waiting.front() else { return false };
        let (ticket, since, tried) = (w.ticket, w.since, w.tried);
        let log2 = f.layout.chunk_log2;
        let parts = match &w.change {
            Change::Write { at: None, data, .. } if data.len() > max_len as usize || data.is_empty() => return false,
            Change::Write { at: None, data, .. } => {
                let after = tried.map_or(f.known_end, |t| t.after);
                vec![(ShareOp::Append { after }, data.clone())]
            }
            Change::Write { at: Some(at), data, .. } => pieces(*at, data.clone(), log2, max_len),
            Change::CompareWrite { offset, data, .. } if pieces(*offset, data.clone(), log2, max_len).len() != 1 => {
                return false;
            }
            Change::CompareWrite { offset, expected, data } => {
                vec![(ShareOp::CompareWrite { offset: *offset }, [&expected[..], &data[..]].concat().into())]
            }
            _ => return false,
        };
        // A retried change already has a slot.
        if (tried.is_none() && parts.len() > free) || parts.is_empty() {
            return false;
        }
        if let Some(f) = self.files.get_mut(&ino) {
            f.waiting.pop_front();
        }
        let counted = usize::from(tried.is_some_and(|t| t.part));
        if let Some(op) = self.ops.get_mut(&ticket) {
            op.left += parts.len() - counted;
        }
        let now = self.begun(ino);
        for (what, data) in parts {
            let op = tried.map_or_else(|| self.slot(ticket), |t| t.op);
            let begun = tried.filter(|t| t.sent).map_or(now, |t| t.begun);
            let (open, attempt) = tried.map_or((false, 0), |t| (t.sent, t.attempt));
            self.file(ino).parts.push(Part { ticket, op, what, data, since, begun, sent: Nanos::ZERO, open, attempt });
        }
        true
    }
    fn take_read_to_share(&mut self, ino: InodeId) -> bool {
        if self.slots_free() == 0 {
            return false;
        }
        let Some(ticket) = self.files.get(&ino).and_then(|f| f.waiting_reads.front()).copied() else { return false };
        let Some(op) = self.ops.get(&ticket) else {
            self.file(ino).waiting_reads.pop_front();
            return true;
        };
        let OpKind::Read { offset, wanted, .. } = op.kind else { return false };
        let since = op.since;
        if wanted > READ_MAX {
            return false;
        }
        self.file(ino).waiting_reads.pop_front();
        let op = self.slot(ticket);
        let what = ShareOp::Read { offset, length: wanted };
        let (data, begun) = (Bytes::new(), self.begun(ino));
        self.file(ino).parts.push(Part {
            ticket,
            op,
            what,
            data,
            since,
            begun,
            sent: Nanos::ZERO,
            open: false,
            attempt: 0,
        });
        true
    }
    fn take_flush_to_share(&mut self, ino: InodeId) {
        let Some(f) = self.files.get(&ino) else { return };
        let in_flight = f.parts.iter().any(|p| matches!(p.what, ShareOp::Flush { .. }));
        if !f.flush_wants || in_flight || self.slots_free() == 0 {
            return;
        }
        let place = |(c, u): (&types::ChunkId, &(LeaseEpoch, types::Seq))| Placed {
            chunk: *c,
            index: f.indices.get(c).copied().unwrap_or(0),
            epoch: u.0,
            record: u.1,
        };
        let records = f.unflushed_before.iter().copied().chain(f.unflushed.iter().map(place)).collect();
        let what = ShareOp::Flush { records };
        let ticket = self.own_ticket();
        self.ops.insert(ticket, Op::new(1, OpKind::Call, self.now));
        let op = self.slot(ticket);
        let (data, since, begun) = (Bytes::new(), self.now, self.begun(ino));
        self.file(ino).parts.push(Part {
            ticket,
            op,
            what,
            data,
            since,
            begun,
            sent: Nanos::ZERO,
            open: false,
            attempt: 0,
        });
    }
    fn begun(&self, ino: InodeId) -> Begun {
        self.files.get(&ino).and_then(|f| f.shared).map_or(Begun::default(), |s| s.begun)
    }
    /// Sends new requests and resends unanswered ones.
    fn send_parts(&mut self, ino: InodeId, fx: &mut Effects) {
        let now = self.now;
        let Some(f) = self.files.get_mut(&ino) else { return };
        let Some(s) = f.shared else { return };
        for p in f.parts.iter_mut().filter(|p| p.sent == Nanos::ZERO || now.since(p.sent) >= AGAIN) {
            p.sent = now;
            let ctl = ShareCtl::Ask(p.what.clone());
            let m = ShareMsg::bare(ino, s.epoch, p.op, s.begun.truncate_gen, ctl).with(p.data.clone());
            let m = ShareMsg { begun: p.begun, attempt: p.attempt, ..m };
            fx.send.push((NodeId::Client(s.steward), Msg::Share(m)));
        }
        self.wake = self.wake.min(now + Nanos::from_millis(20));
    }

    /// Handles a write proxy's reply.
    pub(crate) fn steward_said(&mut self, from: Incarnation, m: ShareMsg, reply: ShareSaid) {
        let now = self.now;
        let Some(f) = self.files.get_mut(&m.ino) else { return };
        let Some(s) = f.shared.as_mut().filter(|s| (s.epoch, s.steward) == (m.share, from)) else { return };
        let Some(i) = f.parts.iter().position(|p| (p.op, p.attempt) == (m.op, m.attempt)) else { return };
        s.heard = now;
        self.dirty.insert(m.ino);
        match reply {
            ShareSaid::Over => {
                f.refused = m.share;
                return self.give_up_steward(m.ino, false);
            }
            ShareSaid::Alone => return self.give_up_steward(m.ino, true),
            ShareSaid::Refused => {
                mark!("client.share-refused");
                s.over = true;
                f.refused = m.share;
                let part = f.parts.remove(i);
                return self.put_back(m.ino, Part { sent: Nanos::ZERO, ..part });
            }
            _ if !m.is_intact() => return, // The request will be resent.
            _ => {}
        }
        let part = f.parts.remove(i);
        self.free_slot(part.op);
        match (reply, part.what) {
            (
                ShareSaid::Written { at, end, placed },
                ShareOp::Write { .. } | ShareOp::Append { .. } | ShareOp::CompareWrite { .. },
            ) => {
                f_note(self.file(m.ino), end, placed);
                self.unsynced.insert(m.ino);
                self.place(part.ticket, at);
                self.op_part_done(part.ticket, None);
            }
            (ShareSaid::Differs { at }, ShareOp::CompareWrite { .. }) => {
                self.answer(part.ticket, Ok(ClientAnswer::Differs(at)));
            }
            (ShareSaid::Read, ShareOp::Read { length, .. }) if m.payload.len() <= length as usize => {
                self.stats.reads += 1;
                self.answer(part.ticket, Ok(ClientAnswer::Data(m.payload)));
            }
            (ShareSaid::Flushed, ShareOp::Flush { records }) => {
                self.ops.remove(&part.ticket);
                let f = self.file(m.ino);
                f.unflushed_before.retain(|p| !records.contains(p));
                for r in records {
                    if f.unflushed.get(&r.chunk).is_some_and(|u| *u <= (r.epoch, r.record)) {
                        f.unflushed.remove(&r.chunk);
                    }
                }
                f.flush_wants = false;
            }
            (ShareSaid::Failed(_), ShareOp::Flush { records }) => {
                self.ops.remove(&part.ticket);
                mark!("client.loss-told-by-steward");
                let f = self.file(m.ino);
                f.unflushed.retain(|c, _| records.iter().all(|r| r.chunk != *c));
                f.unflushed_before.retain(|p| !records.contains(p));
                f.failed = f.failed.or(Some(ClientError::WritesLost));
                f.flush_wants = false;
            }
            (ShareSaid::Failed(e), ShareOp::Read { .. }) => self.end_read(part.ticket, Some(share_error(e))),
            (ShareSaid::Failed(e), _) => self.op_part_done(part.ticket, Some(share_error(e))),
            // The reply does not match the request. Fail the operation instead of letting it hang.
            (_, ShareOp::Flush { .. }) => drop(self.ops.remove(&part.ticket)),
            (_, ShareOp::Read { .. }) => self.end_read(part.ticket, Some(ClientError::LeaseLost)),
            _ => self.op_part_done(part.ticket, Some(ClientError::LeaseLost)),
        }
    }

    /// Stops using the file's write proxy and requeues its unanswered requests. With `own_lease`, they are retried
    /// under this client's own lease.
    pub(crate) fn give_up_steward(&mut self, ino: InodeId, own_lease: bool) {
        let Some(f) = self.files.get_mut(&ino) else { return };
        f.shared = None;
        f.alone |= own_lease;
        let parts = std::mem::take(&mut f.parts);
        parts.into_iter().rev().for_each(|p| self.put_back(ino, p));
        self.dirty.insert(ino);
    }
    /// Moves a proxy request back to the front of the file's queue.
    fn put_back(&mut self, ino: InodeId, p: Part) {
        let write = |at, data| Change::Write { at, data, buffered: false };
        let (change, after) = match p.what {
            ShareOp::Flush { .. } => return drop(self.ops.remove(&p.ticket)),
            ShareOp::Read { .. } => {
                self.free_slot(p.op);
                return self.file(ino).waiting_reads.push_front(p.ticket);
            }
            ShareOp::Write { offset } => (write(Some(offset), p.data), offset),
            ShareOp::CompareWrite { offset } => (halves(offset, p.data), offset),
            ShareOp::Append { after } => (write(None, p.data), after),
        };
        let (sent, attempt) = (p.open || p.sent != Nanos::ZERO, p.attempt.wrapping_add(1));
        let tried = Some(Tried { op: p.op, after, begun: p.begun, part: true, sent, attempt });
        self.file(ino).waiting.push_front(Waiting { tried, ..Waiting::new(p.ticket, p.since, change) });
    }
    /// Abandons the file's write proxy if it has timed out.
    pub(crate) fn tick_share(&mut self, ino: InodeId) {
        let now = self.now;
        let silent = |f: &File| {
            let oldest = f.parts.iter().filter(|p| p.sent != Nanos::ZERO).map(|p| p.since).min();
            let waits = oldest.is_some_and(|t| now.since(t) >= SILENT);
            waits && f.shared.is_some_and(|s| now.since(s.heard) >= SILENT)
        };
        if self.files.get(&ino).is_some_and(silent) {
            mark!("client.steward-silent");
            self.give_up_steward(ino, true);
        }
    }
    /// Handles a broken connection to another client. If it is a write proxy, its requests are retried elsewhere.
    pub(crate) fn steward_reset(&mut self, proxy: Incarnation) {
        let through = |f: &File| f.shared.is_some_and(|s| s.steward == proxy);
        let files: Vec<InodeId> = self.files.iter().filter(|(_, f)| through(f)).map(|(ino, _)| *ino).collect();
        for ino in files {
            mark!("client.steward-lost");
            // The proxy may be dead without the leader knowing. Requesting an exclusive lease makes the leader find
            // out.
            self.give_up_steward(ino, true);
        }
    }
    /// Ends all shares after a leader change. A share is valid only under the leader that assigned it, and a proxy's
    /// lease must end before the locks of dead sessions are released.
    pub(crate) fn leave_shares(&mut self) {
        let files: Vec<InodeId> = self.files.iter().filter(|(_, f)| f.shared.is_some()).map(|(ino, _)| *ino).collect();
        files.into_iter().for_each(|ino| self.give_up_steward(ino, false));
    }
    /// Fails the requests sent to write proxies under a session that has ended, because their outcome is unknown.
    pub(crate) fn parts_lost(&mut self, ino: InodeId) {
        self.give_up_steward(ino, false);
        let Some(f) = self.files.get_mut(&ino) else { return };
        let lost: Vec<u64> =
            take_out(&mut f.waiting, |w| w.tried.is_some_and(|t| t.sent)).into_iter().map(|w| w.ticket).collect();
        for ticket in lost {
            self.answer(ticket, Err(ClientError::SessionLost));
        }
    }
}

fn f_note(f: &mut File, end: u64, p: Placed) {
    f.known_end = f.known_end.max(end);
    if let Some((epoch, record)) = f.unflushed.get(&p.chunk).copied().filter(|u| u.0 < p.epoch) {
        f.unflushed_before.push(Placed { epoch, record, ..p });
        f.flush_wants |= f.unflushed_before.len() > BEFORE_MAX;
    }
    f.note_unflushed(p);
}

fn share_error(e: ShareError) -> ClientError {
    match e {
        ShareError::NoSpace => ClientError::Meta(MetaError::NoSpace),
        ShareError::TooLarge => ClientError::Meta(MetaError::TooLarge),
        ShareError::DataLost => ClientError::DataLost,
        ShareError::WritesLost => ClientError::WritesLost,
        ShareError::Invalid => ClientError::Meta(MetaError::Invalid),
    }
}

/// Decodes a compare-and-write payload, which is the expected data followed by the new data.
pub(crate) fn halves(offset: u64, both: Bytes) -> Change {
    let mut expected = both;
    let data = expected.split_off(expected.len() / 2);
    Change::CompareWrite { offset, expected, data }
}

/// Splits a write into requests that each lie within one chunk and have at most `max_len` bytes.
fn pieces(mut at: u64, mut data: Bytes, chunk_log2: u8, max_len: u32) -> Vec<(ShareOp, Bytes)> {
    let mut parts = vec![];
    while !data.is_empty() {
        let to_end = (1u64 << chunk_log2) - (at & ((1 << chunk_log2) - 1));
        let n = (data.len() as u64).min(to_end).min(u64::from(max_len));
        parts.push((ShareOp::Write { offset: at }, data.split_to(n as usize)));
        at += n;
    }
    parts
}

/// Removes and returns the entries that match the predicate, in order.
fn take_out(queue: &mut VecDeque<Waiting>, mut fits: impl FnMut(&Waiting) -> bool) -> Vec<Waiting> {
    let mut out = vec![];
    for w in std::mem::take(queue) {
        if fits(&w) { out.push(w) } else { queue.push_back(w) }
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn writes_are_split_at_chunk_boundaries_and_the_size_limit() {
        let p = pieces((1 << 20) - 10, Bytes::from(vec![1; 100]), 20, 50);
        let of = |p: &(ShareOp, Bytes)| match p.0 {
            ShareOp::Write { offset } => (offset, p.1.len()),
            _ => (0, 0),
        };
        assert_eq!(p.iter().map(of).collect::<Vec<_>>(), [((1 << 20) - 10, 10), (1 << 20, 50), ((1 << 20) + 50, 40)]);
    }
}
