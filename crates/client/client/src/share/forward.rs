//! Turns a file's queued operations into requests to its write proxy, and sends them.

use super::{ProxyRequest, Share, ShareHandler};
use crate::env::BUSY_TICK;
use crate::operations::OpKind;
use crate::write::{Change, QueuedChange};
use bytes::Bytes;
use host::node::Effects;
use types::{Nanos, NodeId, OpId};
use wire::Msg;
use wire::share::{ShareCtl, ShareMsg, ShareOp};

/// An unanswered request is resent after this time.
const RESEND_INTERVAL: Nanos = Nanos::from_millis(500);
/// Maximum length of a read through a proxy.
const READ_MAX: u32 = 1 << 20;

impl ShareHandler<'_> {
    /// Forwards the queued operations. Returns false if the proxy takes no new requests now.
    pub fn forward(&mut self, fx: &mut Effects) -> bool {
        let Some(share) = self.share.current else { return false };
        if self.env.now() < share.not_before {
            self.env.wake_at(share.not_before);
            return false;
        }
        if share.is_over && !self.share.has_requests() {
            self.leave();
            return false;
        }
        if !share.is_over {
            while self.forward_next_change(&share) {}
            while self.forward_next_read(&share) {}
            self.forward_flush(&share);
        }
        self.send_requests(&share, fx);
        !share.is_over
    }
    /// Leaves the proxy once it has nothing more to do. `has_pending` means that operations remain after forwarding.
    pub fn leave_if_done(&mut self, has_pending: bool) {
        if self.share.has_requests() {
            return;
        }
        if has_pending && self.free_slots() > 0 {
            // The remaining operations cannot be proxied and need a lease.
            self.leave_for_own_lease();
        } else if self.lease.is_closing() && !has_pending {
            self.leave();
        }
    }
    fn free_slots(&self) -> usize {
        self.slots.free_count(self.ops)
    }
    fn allocate_slot(&mut self, ticket: u64) -> OpId {
        self.slots.allocate(ticket, self.session, self.ops)
    }

    fn forward_next_change(&mut self, share: &Share) -> bool {
        let Some(queued) = self.writes.next_change() else { return false };
        let QueuedChange { ticket, since, attempt: prior, .. } = *queued;
        let max_len = self.env.config().share_max();
        let split = |offset: u64, data: &Bytes| split_for_proxy(offset, data.clone(), share.chunk_log2, max_len);
        let parts = match &queued.change {
            Change::Write { at: Some(offset), data, .. } => split(*offset, data),
            Change::Write { at: None, data, .. } if (1..=max_len as usize).contains(&data.len()) => {
                let after = prior.map_or(self.share.known_end, |prior| prior.after);
                vec![(ShareOp::Append { after }, data.clone())]
            }
            Change::CompareWrite { offset, expected, data } if split(*offset, data).len() == 1 => {
                vec![(ShareOp::CompareWrite { offset: *offset }, [&expected[..], &data[..]].concat().into())]
            }
            _ => return false,
        };
        // A retried change already has a slot.
        if parts.is_empty() || (prior.is_none() && parts.len() > self.free_slots()) {
            return false;
        }
        self.writes.pop_change();
        self.ops.add_parts(ticket, parts.len() - usize::from(prior.is_some_and(|prior| prior.part)));
        for (action, data) in parts {
            let op = prior.map_or_else(|| self.allocate_slot(ticket), |prior| prior.op);
            let begun = prior.filter(|prior| prior.sent).map_or(share.begun, |prior| prior.begun);
            let (maybe_applied, attempt) = prior.map_or((false, 0), |prior| (prior.sent, prior.attempt));
            let sent = Nanos::ZERO;
            let request = ProxyRequest { ticket, op, action, data, since, begun, sent, maybe_applied, attempt };
            self.share.requests.push(request);
        }
        true
    }
    fn forward_next_read(&mut self, share: &Share) -> bool {
        let Some(ticket) = self.reads.next().filter(|_| self.free_slots() > 0) else { return false };
        match self.ops.get(ticket) {
            Some((since, &OpKind::Read { offset, wanted: length, .. })) if length <= READ_MAX => {
                self.add_request(share, ticket, ShareOp::Read { offset, length }, since);
            }
            Some(_) => return false,
            None => {}
        }
        self.reads.pop();
        true
    }
    fn forward_flush(&mut self, share: &Share) {
        let is_flushing = self.share.requests.iter().any(|request| matches!(request.action, ShareOp::Flush { .. }));
        if self.unflushed.needs_lease() && !is_flushing && self.free_slots() > 0 {
            let (ticket, now) = (self.env.internal_ticket(), self.env.now());
            self.ops.begin_call(ticket, now);
            self.add_request(share, ticket, ShareOp::Flush { records: self.unflushed.locations() }, now);
        }
    }
    /// Adds a request that has no payload and no earlier attempt.
    fn add_request(&mut self, share: &Share, ticket: u64, action: ShareOp, since: Nanos) {
        let (op, data, begun, sent) = (self.allocate_slot(ticket), Bytes::new(), share.begun, Nanos::ZERO);
        let request = ProxyRequest { ticket, op, action, data, since, begun, sent, maybe_applied: false, attempt: 0 };
        self.share.requests.push(request);
    }
    /// Sends new requests and resends unanswered ones.
    fn send_requests(&mut self, share: &Share, fx: &mut Effects) {
        let (ino, now) = (self.lease.ino(), self.env.now());
        let is_due = |sent: Nanos| sent == Nanos::ZERO || now.since(sent) >= RESEND_INTERVAL;
        for request in self.share.requests.iter_mut().filter(|request| is_due(request.sent)) {
            request.sent = now;
            let ctl = ShareCtl::Request(request.action.clone());
            let message = ShareMsg::new(ino, share.epoch, request.op, share.begun.truncate_gen, ctl)
                .with_payload(request.data.clone());
            let message = ShareMsg { first_attempt: request.begun, attempt: request.attempt, ..message };
            fx.send.push((NodeId::Client(share.proxy), Msg::Share(message)));
        }
        self.env.wake_within(BUSY_TICK);
    }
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
