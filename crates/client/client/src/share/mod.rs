//! The shared writer's side of a file that several clients write at once. It forwards its application's operations to
//! the file's write proxy. If the proxy fails, unanswered operations are retried with the same id, either at the next
//! proxy or under the client's own lease, unless the replicas show that they were applied.

mod forward;
mod reply;
mod slots;

pub(crate) use reply::ShareResults;
pub(crate) use slots::ShareSlots;

use crate::durability::Unflushed;
use crate::env::Env;
use crate::lease::FileLease;
use crate::op::ClientError;
use crate::operations::Operations;
use crate::read::ReadQueue;
use crate::write::{Change, FileWrites, PriorAttempt, QueuedChange};
use bytes::Bytes;
use host::node::Effects;
use marks::coverage_point;
use types::{Incarnation, Layout, LeaseEpoch, Nanos, NodeId, OpId, SessionId};
use wire::LeaseKind;
use wire::share::{FirstAttempt, ShareOp};

/// A proxy that does not reply for this long is abandoned, and the leader revokes its lease.
const PROXY_TIMEOUT: Nanos = Nanos::from_secs(2);
/// Delay before retrying a share whose proxy refused operations, for example because it is returning the file.
const REFUSED_RETRY_DELAY: Nanos = Nanos::from_millis(10);

/// The leader's assignment of a write proxy to a file.
#[derive(Debug)]
pub(crate) struct Assignment {
    pub epoch: LeaseEpoch,
    pub proxy: Incarnation,
    /// The proxy's address, if the client may not know it.
    pub address: String,
    /// The state of the file at that time.
    pub begun: FirstAttempt,
    pub size: u64,
    pub layout: Layout,
}

/// The write proxy that a file's operations are sent to.
#[derive(Clone, Copy, Debug)]
struct Share {
    epoch: LeaseEpoch,
    proxy: Incarnation,
    begun: FirstAttempt,
    chunk_log2: u8,
    /// When the proxy last replied or was assigned.
    last_reply: Nanos,
    /// No request is sent before this time.
    not_before: Nanos,
    /// The proxy has refused a request. The share ends once the remaining requests are answered.
    is_over: bool,
}

/// An unanswered request to a write proxy.
#[derive(Clone, Debug)]
struct ProxyRequest {
    ticket: u64,
    op: OpId,
    action: ShareOp,
    data: Bytes,
    since: Nanos,
    begun: FirstAttempt,
    /// When it was last sent, or zero if it has not been sent.
    sent: Nanos,
    /// An earlier proxy may already have applied it.
    maybe_applied: bool,
    attempt: u32,
}

/// The shared writer's state of one file.
#[derive(Debug, Default)]
pub(crate) struct FileShare {
    /// Set while the file is written through a write proxy.
    current: Option<Share>,
    requests: Vec<ProxyRequest>,
    /// The share epoch under which the write proxy last refused operations.
    refused: LeaseEpoch,
    /// A lower bound on the file size, as last reported by the write proxy or the leader.
    known_end: u64,
}

impl FileShare {
    pub fn is_active(&self) -> bool {
        self.current.is_some()
    }
    pub fn has_requests(&self) -> bool {
        !self.requests.is_empty()
    }
}

/// Forwards the operations on one file to its write proxy, and handles the replies.
pub(crate) struct ShareHandler<'a> {
    pub share: &'a mut FileShare,
    pub slots: &'a mut ShareSlots,
    pub lease: &'a mut FileLease,
    // The queues from which operations are taken, and to which they return.
    pub writes: &'a mut FileWrites,
    pub reads: &'a mut ReadQueue,
    pub unflushed: &'a mut Unflushed,
    pub session: SessionId,
    pub ops: &'a mut Operations,
    pub env: &'a mut Env,
}

impl ShareHandler<'_> {
    /// Handles the leader's assignment of a write proxy. Returns true if the file is now written through it.
    pub fn on_assigned(&mut self, assignment: Assignment, fx: &mut Effects) -> bool {
        let Assignment { epoch, proxy, address, begun, size, layout } = assignment;
        self.lease.end_request();
        self.env.resume(self.lease.ino());
        if self.lease.kind() == LeaseKind::Read {
            // The proxy can write only after all read leases have been returned.
            self.lease.give_up(self.env);
        }
        if self.lease.current().is_some() || self.share.current.is_some_and(|share| share.epoch >= epoch) {
            return false;
        }
        if !address.is_empty() {
            fx.address.push((NodeId::Client(proxy), address));
        }
        self.leave();
        coverage_point!("client.shares");
        let not_before = self.env.now() + if self.share.refused == epoch { REFUSED_RETRY_DELAY } else { Nanos::ZERO };
        let (chunk_log2, last_reply) = (layout.chunk_log2, not_before);
        self.share.current = Some(Share { epoch, proxy, begun, chunk_log2, last_reply, not_before, is_over: false });
        self.share.known_end = size;
        true
    }

    /// Stops using the file's write proxy and requeues its unanswered requests.
    pub fn leave(&mut self) {
        self.share.current = None;
        for request in std::mem::take(&mut self.share.requests).into_iter().rev() {
            self.requeue(request);
        }
        self.env.resume(self.lease.ino());
    }
    /// Like [`Self::leave`], and retries the requests under this client's own lease.
    fn leave_for_own_lease(&mut self) {
        self.lease.require_own_lease();
        self.leave();
    }
    /// Moves a request back to the front of its queue.
    fn requeue(&mut self, request: ProxyRequest) {
        let ProxyRequest { ticket, op, action, data, since, begun, sent, maybe_applied, attempt } = request;
        let (change, after) = match action {
            ShareOp::Flush { .. } => return self.ops.cancel(ticket),
            ShareOp::Read { .. } => {
                self.slots.free(op);
                return self.reads.requeue(ticket);
            }
            ShareOp::Write { offset } => (Change::Write { at: Some(offset), data, buffered: false }, offset),
            ShareOp::CompareWrite { offset } => (Change::decode_compare_write(offset, data), offset),
            ShareOp::Append { after } => (Change::Write { at: None, data, buffered: false }, after),
        };
        let (sent, attempt) = (maybe_applied || sent != Nanos::ZERO, attempt.wrapping_add(1));
        let attempt = Some(PriorAttempt { op, after, begun, part: true, sent, attempt });
        self.writes.requeue_change(QueuedChange { attempt, ..QueuedChange::new(ticket, since, change) });
    }

    /// Leaves a write proxy that has timed out.
    pub fn tick(&mut self) {
        let is_overdue = |since: Nanos| self.env.now().since(since) >= PROXY_TIMEOUT;
        let is_waiting = self.share.requests.iter().any(|r| r.sent != Nanos::ZERO && is_overdue(r.since));
        if is_waiting && self.share.current.is_some_and(|share| is_overdue(share.last_reply)) {
            coverage_point!("client.proxy-silent");
            self.leave_for_own_lease();
        }
    }
    /// Handles a broken connection to another client. If it is the file's proxy, the requests are retried elsewhere.
    pub fn on_reset(&mut self, client: Incarnation) {
        if self.share.current.is_some_and(|share| share.proxy == client) {
            coverage_point!("client.proxy-lost");
            // The proxy may be dead without the leader knowing. Requesting an exclusive lease makes the leader find
            // out.
            self.leave_for_own_lease();
        }
    }
    /// Ends the share after a leader change. A share is valid only under the leader that assigned it, and a proxy's
    /// lease must end before the locks of dead sessions are released.
    pub fn on_leader_changed(&mut self) {
        if self.share.is_active() {
            self.leave();
        }
    }
    /// Fails the requests sent to write proxies under a session that has ended, because their outcome is unknown.
    pub fn on_session_lost(&mut self) {
        self.leave();
        for ticket in self.writes.remove_changes(|queued| queued.attempt.is_some_and(|prior| prior.sent)) {
            self.ops.complete(ticket, Err(ClientError::SessionLost), self.env.now());
        }
    }
}
