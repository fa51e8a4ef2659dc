//! The shared writer's side of a file that several clients write at once. It forwards its application's operations to
//! the file's write proxy. If the proxy fails, unanswered operations are retried with the same id, either at the next
//! proxy or under the client's own lease, unless the replicas show that they were applied.

use crate::change::{Change, QueuedChange};
use crate::file::File;
use crate::op::{Op, OpKind};
use crate::{Client, ClientAnswer, ClientError};
use bytes::Bytes;
use host::node::Effects;
use marks::mark;
use std::collections::VecDeque;
use types::{BLOCK, ChunkId, Incarnation, InodeId, Layout, LeaseEpoch, Nanos, NodeId, OpId};
use wire::names::{Attr, MetaError};
use wire::share::{FirstAttempt, RecordLocation, ShareCtl, ShareError, ShareMsg, ShareOp, ShareReply};
use wire::{LeaseKind, Msg};

/// Maximum number of operations that a shared writer has in flight at write proxies, over all files.
const SLOTS: usize = 32;
/// An unanswered request is resent after this time.
const RESEND_INTERVAL: Nanos = Nanos::from_millis(500);
/// A proxy that does not reply for this long is abandoned, and the leader revokes its lease.
const PROXY_TIMEOUT: Nanos = Nanos::from_secs(2);
/// Maximum length of a compare-and-write. The expected and new data must fit into one message.
const COMPARE_MAX: u32 = 256 << 10;
/// Delay before retrying a share whose proxy refused operations, for example because it is returning the file.
const REFUSED_RETRY_DELAY: Nanos = Nanos::from_millis(10);
/// A file is flushed once it has this many unflushed records of earlier leases, so that they can be dropped.
const OLD_UNFLUSHED_MAX: usize = 64;
/// Maximum length of a read through a proxy.
const READ_MAX: u32 = 1 << 20;

/// The write proxy that a file's operations are sent to.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Shared {
    pub epoch: LeaseEpoch,
    pub proxy: Incarnation,
    pub begun: FirstAttempt,
    /// When the proxy last replied or was assigned.
    pub last_reply: Nanos,
    /// No request is sent before this time.
    pub not_before: Nanos,
    /// The proxy has refused a request. The share ends once the remaining requests are answered.
    pub over: bool,
}

/// An unanswered request to a write proxy.
#[derive(Clone, Debug)]
pub(crate) struct ProxyRequest {
    ticket: u64,
    op: OpId,
    what: ShareOp,
    data: Bytes,
    since: Nanos,
    begun: FirstAttempt,
    /// When it was last sent, or zero if it has not been sent.
    sent: Nanos,
    /// An earlier proxy may already have applied it.
    maybe_applied: bool,
    attempt: u32,
}

/// The identity and history of a change that was previously handed to a write proxy.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct PriorAttempt {
    pub op: OpId,
    /// A lower bound on the file size at that time.
    pub after: u64,
    pub begun: FirstAttempt,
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
    pub(crate) fn lease_kind_to_request(&self, ino: InodeId, wants: LeaseKind) -> LeaseKind {
        let Some(f) = self.files.get(&ino) else { return wants };
        if f.reads_need_write_lease && wants == LeaseKind::Read {
            return LeaseKind::Write;
        }
        if f.needs_own_lease && wants == LeaseKind::Read && self.cfg.shares {
            return LeaseKind::Write; // A read lease is not granted while a proxy holds the file.
        }
        let shares =
            self.cfg.shares && !f.needs_own_lease && wants == LeaseKind::Write && !f.is_dirty() && f.pieces.is_empty();
        let short = |w: &QueuedChange| matches!(&w.change, Change::Write { .. } | Change::CompareWrite { .. });
        if shares && f.in_doubt.is_empty() && f.changes.iter().all(short) { LeaseKind::Shared } else { wants }
    }

    /// Handles the leader's assignment of a write proxy for the file.
    #[allow(clippy::too_many_arguments)]
    pub(crate) fn on_proxy_assigned(
        &mut self,
        ino: InodeId,
        share: LeaseEpoch,
        proxy: Incarnation,
        addr: String,
        attr: &Attr,
        layout: Layout,
        newest_chunk: ChunkId,
        fx: &mut Effects,
    ) {
        if self.cfg.is_write_proxy() {
            return self.on_proxy_unassigned(ino);
        }
        let now = self.now;
        if !share.is_some() || self.is_stale_term(share.term()) || !self.cfg.shares {
            return;
        }
        let f = self.file(ino);
        f.requested_lease = None;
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
        self.abandon_proxy(ino, false);
        let f = self.file(ino);
        f.layout = layout;
        let begun = FirstAttempt { truncate_gen: attr.truncate_gen, newest_chunk };
        let not_before = if f.refused == share { now + REFUSED_RETRY_DELAY } else { now };
        f.shared = Some(Shared { epoch: share, proxy, begun, last_reply: not_before, not_before, over: false });
        f.known_end = attr.size;
        self.unplan_reads(ino);
        mark!("client.shares");
    }

    /// Forwards the queued operations of a shared file to its write proxy.
    pub(crate) fn forward(&mut self, ino: InodeId, fx: &mut Effects) {
        let from = self.files.get(&ino).and_then(|f| f.shared).map_or(Nanos::ZERO, |s| s.not_before);
        if self.now < from {
            self.wake = self.wake.min(from);
            return;
        }
        if self.files.get(&ino).and_then(|f| f.shared).is_some_and(|s| s.over) {
            if self.files.get(&ino).is_some_and(|f| f.proxy_requests.is_empty()) {
                self.abandon_proxy(ino, false);
            }
            return self.send_proxy_requests(ino, fx);
        }
        while self.proxy_next_change(ino) {}
        while self.proxy_next_read(ino) {}
        self.proxy_flush(ino);
        self.send_proxy_requests(ino, fx);
        let Some(f) = self.files.get(&ino) else { return };
        let waits = f.lease_for_pending_ops() != LeaseKind::None;
        if f.proxy_requests.is_empty() && waits && self.slots_free() > 0 {
            // The remaining operations cannot be proxied and need a lease.
            self.abandon_proxy(ino, true);
            self.dirty.insert(ino);
        } else if f.proxy_requests.is_empty() && f.closing && !waits {
            self.abandon_proxy(ino, false);
            self.dirty.insert(ino);
        }
    }
    fn slots_free(&self) -> usize {
        let busy = self.share_slots.0.iter().filter(|(_, t)| self.ops.contains_key(t)).count();
        SLOTS - busy.min(SLOTS)
    }
    fn allocate_slot(&mut self, ticket: u64) -> OpId {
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

    fn proxy_next_change(&mut self, ino: InodeId) -> bool {
        let (max_len, free) = (self.share_max(), self.slots_free());
        let Some(f) = self.files.get(&ino) else { return false };
        let Some(w) = f.changes.front() else { return false };
        let (ticket, since, tried) = (w.ticket, w.since, w.attempt);
        let log2 = f.layout.chunk_log2;
        let parts = match &w.change {
            Change::Write { at: None, data, .. } if data.len() > max_len as usize || data.is_empty() => return false,
            Change::Write { at: None, data, .. } => {
                let after = tried.map_or(f.known_end, |t| t.after);
                vec![(ShareOp::Append { after }, data.clone())]
            }
            Change::Write { at: Some(at), data, .. } => split_for_proxy(*at, data.clone(), log2, max_len),
            Change::CompareWrite { offset, data, .. }
                if split_for_proxy(*offset, data.clone(), log2, max_len).len() != 1 =>
            {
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
            f.changes.pop_front();
        }
        let counted = usize::from(tried.is_some_and(|t| t.part));
        if let Some(op) = self.ops.get_mut(&ticket) {
            op.left += parts.len() - counted;
        }
        let now = self.begun(ino);
        for (what, data) in parts {
            let op = tried.map_or_else(|| self.allocate_slot(ticket), |t| t.op);
            let begun = tried.filter(|t| t.sent).map_or(now, |t| t.begun);
            let (maybe_applied, attempt) = tried.map_or((false, 0), |t| (t.sent, t.attempt));
            self.file(ino).proxy_requests.push(ProxyRequest {
                ticket,
                op,
                what,
                data,
                since,
                begun,
                sent: Nanos::ZERO,
                maybe_applied,
                attempt,
            });
        }
        true
    }
    fn proxy_next_read(&mut self, ino: InodeId) -> bool {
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
        let op = self.allocate_slot(ticket);
        let what = ShareOp::Read { offset, length: wanted };
        let (data, begun) = (Bytes::new(), self.begun(ino));
        self.file(ino).proxy_requests.push(ProxyRequest {
            ticket,
            op,
            what,
            data,
            since,
            begun,
            sent: Nanos::ZERO,
            maybe_applied: false,
            attempt: 0,
        });
        true
    }
    fn proxy_flush(&mut self, ino: InodeId) {
        let Some(f) = self.files.get(&ino) else { return };
        let in_flight = f.proxy_requests.iter().any(|p| matches!(p.what, ShareOp::Flush { .. }));
        if !f.flush_needs_lease || in_flight || self.slots_free() == 0 {
            return;
        }
        let place = |(c, u): (&types::ChunkId, &(LeaseEpoch, types::Seq))| RecordLocation {
            chunk: *c,
            index: f.indices.get(c).copied().unwrap_or(0),
            epoch: u.0,
            record: u.1,
        };
        let records = f.unflushed_before.iter().copied().chain(f.unflushed.iter().map(place)).collect();
        let what = ShareOp::Flush { records };
        let ticket = self.internal_ticket();
        self.ops.insert(ticket, Op::new(1, OpKind::Call, self.now));
        let op = self.allocate_slot(ticket);
        let (data, since, begun) = (Bytes::new(), self.now, self.begun(ino));
        self.file(ino).proxy_requests.push(ProxyRequest {
            ticket,
            op,
            what,
            data,
            since,
            begun,
            sent: Nanos::ZERO,
            maybe_applied: false,
            attempt: 0,
        });
    }
    fn begun(&self, ino: InodeId) -> FirstAttempt {
        self.files.get(&ino).and_then(|f| f.shared).map_or(FirstAttempt::default(), |s| s.begun)
    }
    /// Sends new requests and resends unanswered ones.
    fn send_proxy_requests(&mut self, ino: InodeId, fx: &mut Effects) {
        let now = self.now;
        let Some(f) = self.files.get_mut(&ino) else { return };
        let Some(s) = f.shared else { return };
        for p in f.proxy_requests.iter_mut().filter(|p| p.sent == Nanos::ZERO || now.since(p.sent) >= RESEND_INTERVAL) {
            p.sent = now;
            let ctl = ShareCtl::Request(p.what.clone());
            let m = ShareMsg::new(ino, s.epoch, p.op, s.begun.truncate_gen, ctl).with_payload(p.data.clone());
            let m = ShareMsg { first_attempt: p.begun, attempt: p.attempt, ..m };
            fx.send.push((NodeId::Client(s.proxy), Msg::Share(m)));
        }
        self.wake = self.wake.min(now + Nanos::from_millis(20));
    }

    /// Handles a write proxy's reply.
    pub(crate) fn on_proxy_reply(&mut self, from: Incarnation, m: ShareMsg, reply: ShareReply) {
        let now = self.now;
        let Some(f) = self.files.get_mut(&m.ino) else { return };
        let Some(s) = f.shared.as_mut().filter(|s| (s.epoch, s.proxy) == (m.share, from)) else { return };
        let Some(i) = f.proxy_requests.iter().position(|p| (p.op, p.attempt) == (m.op, m.attempt)) else { return };
        s.last_reply = now;
        self.dirty.insert(m.ino);
        match reply {
            ShareReply::Ended => {
                f.refused = m.share;
                return self.abandon_proxy(m.ino, false);
            }
            ShareReply::NeedsLease => return self.abandon_proxy(m.ino, true),
            ShareReply::Refused => {
                mark!("client.share-refused");
                s.over = true;
                f.refused = m.share;
                let part = f.proxy_requests.remove(i);
                return self.requeue_proxy_request(m.ino, ProxyRequest { sent: Nanos::ZERO, ..part });
            }
            _ if !m.is_intact() => return, // The request will be resent.
            _ => {}
        }
        let part = f.proxy_requests.remove(i);
        self.free_slot(part.op);
        match (reply, part.what) {
            (
                ShareReply::Written { at, end, location },
                ShareOp::Write { .. } | ShareOp::Append { .. } | ShareOp::CompareWrite { .. },
            ) => {
                note_proxied_write(self.file(m.ino), end, location);
                self.unsynced.insert(m.ino);
                self.set_append_offset(part.ticket, at);
                match self.flushes_before_return {
                    true => self.start_write_through(part.ticket, m.ino),
                    false => self.op_part_done(part.ticket, None),
                }
            }
            (ShareReply::Mismatch { at }, ShareOp::CompareWrite { .. }) => {
                self.complete_op(part.ticket, Ok(ClientAnswer::Differs(at)));
            }
            (ShareReply::Read, ShareOp::Read { length, .. }) if m.payload.len() <= length as usize => {
                self.stats.reads += 1;
                self.complete_op(part.ticket, Ok(ClientAnswer::Data(m.payload)));
            }
            (ShareReply::Flushed, ShareOp::Flush { records }) => {
                self.ops.remove(&part.ticket);
                let f = self.file(m.ino);
                f.unflushed_before.retain(|p| !records.contains(p));
                for r in records {
                    if f.unflushed.get(&r.chunk).is_some_and(|u| *u <= (r.epoch, r.record)) {
                        f.unflushed.remove(&r.chunk);
                    }
                }
                f.flush_needs_lease = false;
            }
            (ShareReply::Failed(_), ShareOp::Flush { records }) => {
                self.ops.remove(&part.ticket);
                mark!("client.loss-reported-by-proxy");
                crate::flush::fail_write_throughs(&mut self.flushes, m.ino);
                let f = self.file(m.ino);
                f.unflushed.retain(|c, _| records.iter().all(|r| r.chunk != *c));
                f.unflushed_before.retain(|p| !records.contains(p));
                f.failed = f.failed.or(Some(ClientError::WritesLost));
                f.flush_needs_lease = false;
            }
            (ShareReply::Failed(e), ShareOp::Read { .. }) => self.end_read(part.ticket, Some(share_error(e))),
            (ShareReply::Failed(e), _) => self.op_part_done(part.ticket, Some(share_error(e))),
            // The reply does not match the request. Fail the operation instead of letting it hang.
            (_, ShareOp::Flush { .. }) => drop(self.ops.remove(&part.ticket)),
            (_, ShareOp::Read { .. }) => self.end_read(part.ticket, Some(ClientError::LeaseLost)),
            _ => self.op_part_done(part.ticket, Some(ClientError::LeaseLost)),
        }
    }

    /// Stops using the file's write proxy and requeues its unanswered requests. With `own_lease`, they are retried
    /// under this client's own lease.
    pub(crate) fn abandon_proxy(&mut self, ino: InodeId, own_lease: bool) {
        let Some(f) = self.files.get_mut(&ino) else { return };
        f.shared = None;
        f.needs_own_lease |= own_lease;
        let parts = std::mem::take(&mut f.proxy_requests);
        parts.into_iter().rev().for_each(|p| self.requeue_proxy_request(ino, p));
        self.dirty.insert(ino);
    }
    /// Moves a proxy request back to the front of the file's queue.
    fn requeue_proxy_request(&mut self, ino: InodeId, p: ProxyRequest) {
        let write = |at, data| Change::Write { at, data, buffered: false };
        let (change, after) = match p.what {
            ShareOp::Flush { .. } => return drop(self.ops.remove(&p.ticket)),
            ShareOp::Read { .. } => {
                self.free_slot(p.op);
                return self.file(ino).waiting_reads.push_front(p.ticket);
            }
            ShareOp::Write { offset } => (write(Some(offset), p.data), offset),
            ShareOp::CompareWrite { offset } => (decode_compare_write(offset, p.data), offset),
            ShareOp::Append { after } => (write(None, p.data), after),
        };
        let (sent, attempt) = (p.maybe_applied || p.sent != Nanos::ZERO, p.attempt.wrapping_add(1));
        let tried = Some(PriorAttempt { op: p.op, after, begun: p.begun, part: true, sent, attempt });
        self.file(ino)
            .changes
            .push_front(QueuedChange { attempt: tried, ..QueuedChange::new(p.ticket, p.since, change) });
    }
    /// Abandons the file's write proxy if it has timed out.
    pub(crate) fn tick_share(&mut self, ino: InodeId) {
        let now = self.now;
        let silent = |f: &File| {
            let oldest = f.proxy_requests.iter().filter(|p| p.sent != Nanos::ZERO).map(|p| p.since).min();
            let waits = oldest.is_some_and(|t| now.since(t) >= PROXY_TIMEOUT);
            waits && f.shared.is_some_and(|s| now.since(s.last_reply) >= PROXY_TIMEOUT)
        };
        if self.files.get(&ino).is_some_and(silent) {
            mark!("client.proxy-silent");
            self.abandon_proxy(ino, true);
        }
    }
    /// Handles a broken connection to another client. If it is a write proxy, its requests are retried elsewhere.
    pub(crate) fn on_proxy_reset(&mut self, proxy: Incarnation) {
        let through = |f: &File| f.shared.is_some_and(|s| s.proxy == proxy);
        let files: Vec<InodeId> = self.files.iter().filter(|(_, f)| through(f)).map(|(ino, _)| *ino).collect();
        for ino in files {
            mark!("client.proxy-lost");
            // The proxy may be dead without the leader knowing. Requesting an exclusive lease makes the leader find
            // out.
            self.abandon_proxy(ino, true);
        }
    }
    /// Ends all shares after a leader change. A share is valid only under the leader that assigned it, and a proxy's
    /// lease must end before the locks of dead sessions are released.
    pub(crate) fn leave_shares(&mut self) {
        let files: Vec<InodeId> = self.files.iter().filter(|(_, f)| f.shared.is_some()).map(|(ino, _)| *ino).collect();
        files.into_iter().for_each(|ino| self.abandon_proxy(ino, false));
    }
    /// Fails the requests sent to write proxies under a session that has ended, because their outcome is unknown.
    pub(crate) fn fail_proxy_requests(&mut self, ino: InodeId) {
        self.abandon_proxy(ino, false);
        let Some(f) = self.files.get_mut(&ino) else { return };
        let lost: Vec<u64> = extract_matching(&mut f.changes, |w| w.attempt.is_some_and(|t| t.sent))
            .into_iter()
            .map(|w| w.ticket)
            .collect();
        for ticket in lost {
            self.complete_op(ticket, Err(ClientError::SessionLost));
        }
    }
}

fn note_proxied_write(f: &mut File, end: u64, p: RecordLocation) {
    f.known_end = f.known_end.max(end);
    if let Some((epoch, record)) = f.unflushed.get(&p.chunk).copied().filter(|u| u.0 < p.epoch) {
        f.unflushed_before.push(RecordLocation { epoch, record, ..p });
        f.flush_needs_lease |= f.unflushed_before.len() > OLD_UNFLUSHED_MAX;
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
pub(crate) fn decode_compare_write(offset: u64, both: Bytes) -> Change {
    let mut expected = both;
    let data = expected.split_off(expected.len() / 2);
    Change::CompareWrite { offset, expected, data }
}

/// Splits a write into requests that each lie within one chunk and have at most `max_len` bytes.
fn split_for_proxy(mut offset: u64, mut data: Bytes, chunk_log2: u8, max_len: u32) -> Vec<(ShareOp, Bytes)> {
    let mut parts = vec![];
    while !data.is_empty() {
        let to_end = (1u64 << chunk_log2) - (offset & ((1 << chunk_log2) - 1));
        let n = (data.len() as u64).min(to_end).min(u64::from(max_len));
        parts.push((ShareOp::Write { offset }, data.split_to(n as usize)));
        offset += n;
    }
    parts
}

/// Removes and returns the entries that match the predicate, in order.
fn extract_matching(
    queue: &mut VecDeque<QueuedChange>,
    mut fits: impl FnMut(&QueuedChange) -> bool,
) -> Vec<QueuedChange> {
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
        let p = split_for_proxy((1 << 20) - 10, Bytes::from(vec![1; 100]), 20, 50);
        let of = |p: &(ShareOp, Bytes)| match p.0 {
            ShareOp::Write { offset } => (offset, p.1.len()),
            _ => (0, 0),
        };
        assert_eq!(p.iter().map(of).collect::<Vec<_>>(), [((1 << 20) - 10, 10), (1 << 20, 50), ((1 << 20) + 50, 40)]);
    }
}
