//! The write proxy: a client that runs beside a chunk server and writes files on behalf of shared writers.
//!
//! It is idle until it receives a request. It then acquires the file's lease and executes operations in arrival order,
//! like any other writer. Each record carries its operation id, so that the next lease holder can tell what was applied
//! if the proxy dies.

mod slots;

use crate::env::Env;
use crate::lease::FileLease;
use crate::op::{ClientAnswer, ClientError};
use crate::operations::OpResult;
use bytes::Bytes;
use host::node::Effects;
use marks::coverage_point;
use replica::rules::Rules;
use slots::SlotHistory;
use std::collections::BTreeMap;
use types::{Incarnation, InodeId, LeaseEpoch, Nanos, NodeId, OpId, SessionId};
use wire::Msg;
use wire::names::MetaError;
use wire::share::{RecordLocation, ShareCtl, ShareError, ShareMsg, ShareOp, ShareReply};

/// A shared writer counts as active for this long after a request. With fewer than two active, the lease is returned.
const ACTIVE_WINDOW: Nanos = Nanos::from_secs(1);
/// The proxy ends its session after being idle for this long.
const IDLE_TIMEOUT: Nanos = Nanos::from_secs(10);
/// While the requests in progress have this much data, further ones are dropped, and their shared writers resend them. Each
/// writer may have one request beyond it, so that the proxy does not appear dead.
const BYTES_MAX: u64 = 64 << 20;

/// A shared writer's request in progress.
#[derive(Debug)]
struct Request {
    from: Incarnation,
    ino: InodeId,
    share: LeaseEpoch,
    op: OpId,
    attempt: u32,
    truncate_gen: u32,
    kind: Kind,
    /// The data that it writes or reads.
    bytes: u64,
    /// A record has been issued for it.
    issued: bool,
    /// Where it was written.
    placed: Option<RecordLocation>,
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

/// The state of a write proxy. It is empty in any other client.
#[derive(Debug, Default)]
pub(crate) struct WriteProxy {
    /// Requests in progress, by ticket.
    requests: BTreeMap<u64, Request>,
    /// The ticket of the request that is using each slot.
    tickets: BTreeMap<(SessionId, u16), u64>,
    /// The data of those requests.
    bytes: u64,
    history: SlotHistory,
    /// For each file, the time of each session's last request.
    active: BTreeMap<InodeId, BTreeMap<SessionId, Nanos>>,
    /// When the proxy last had work.
    busy_at: Nanos,
}

impl WriteProxy {
    /// Handles a request from a shared writer. `file` has the lease and the truncation count of its file, if the client
    /// knows that file. Returns a ticket if the request is to be executed.
    pub fn admit(
        &mut self,
        from: Incarnation,
        message: &ShareMsg,
        action: &ShareOp,
        file: Option<(&FileLease, u32)>,
        env: &mut Env,
        fx: &mut Effects,
    ) -> Option<u64> {
        let ShareMsg { ino, share, op, attempt, truncate_gen, .. } = *message;
        if !env.config().is_write_proxy() || !message.is_intact() || !op.session.is_some() {
            return None;
        }
        let slot = (op.session, op.slot);
        if let Some(running) = self.tickets.get(&slot).and_then(|ticket| self.requests.get_mut(ticket))
            && running.op.seq >= op.seq
        {
            running.from = from;
            return None; // The request is already in progress.
        }
        if self.bytes >= BYTES_MAX && self.tickets.range((op.session, 0)..=(op.session, u16::MAX)).next().is_some() {
            return None;
        }
        let bytes =
            if let ShareOp::Read { length, .. } = action { u64::from(*length) } else { message.payload.len() as u64 };
        let kind = match action {
            ShareOp::Write { offset } => Kind::Write(*offset),
            ShareOp::CompareWrite { offset } => Kind::CompareWrite(*offset),
            ShareOp::Append { .. } => Kind::Append,
            ShareOp::Read { .. } => Kind::Read,
            ShareOp::Flush { .. } => Kind::Flush,
        };
        let (issued, placed, needs_own_lease) = (false, None, false);
        let request =
            Request { from, ino, share, op, attempt, truncate_gen, kind, bytes, issued, placed, needs_own_lease };
        let has_two_halves = message.payload.len().is_multiple_of(2) && !message.payload.is_empty();
        if matches!(kind, Kind::CompareWrite(_)) && !has_two_halves {
            request.reply(ShareReply::Failed(ShareError::Invalid), Bytes::new(), fx);
            return None;
        }
        let can_execute = file.is_none_or(|(lease, current)| self.can_execute(&request, lease, current, env.rules()));
        if let Some(refusal) = self.history.admit(message, can_execute) {
            coverage_point!("proxy.not-its-share");
            request.reply(refusal, Bytes::new(), fx);
            return None;
        }
        self.active.entry(ino).or_default().insert(op.session, env.now());
        let ticket = env.allocate_id();
        self.bytes += bytes;
        self.requests.insert(ticket, request);
        self.tickets.insert(slot, ticket);
        Some(ticket)
    }
    /// Whether the proxy holds the file under the request's share epoch, or has yet to acquire it.
    fn can_execute(&self, request: &Request, lease: &FileLease, truncate_gen: u32, rules: &Rules) -> bool {
        match lease.current() {
            Some(held) => {
                request.is_for(held.share, truncate_gen, rules) && !lease.is_recalled() && !lease.is_returning()
            }
            None => self.requests.values().filter(|r| r.ino == request.ino).all(|r| r.share == request.share),
        }
    }

    /// Records that a record has been issued for a request.
    pub fn note_issued(&mut self, ticket: u64) {
        if let Some(request) = self.requests.get_mut(&ticket) {
            request.issued = true;
        }
    }
    /// Records where a request was written, now or by an earlier attempt.
    pub fn note_placed(&mut self, ticket: u64, location: RecordLocation) {
        if let Some(request) = self.requests.get_mut(&ticket) {
            request.placed = Some(location);
        }
    }
    /// Marks a request as one that the shared writer must execute under its own lease.
    pub fn require_own_lease(&mut self, ticket: u64) {
        if let Some(request) = self.requests.get_mut(&ticket) {
            request.needs_own_lease = true;
        }
    }
    /// Drops a duplicate request whose slot the shared writer has since reused.
    pub fn drop_superseded(&mut self, ticket: u64) {
        coverage_point!("proxy.outdated");
        self.remove(ticket);
    }
    /// Removes a request and frees its slot, unless a later operation is using that.
    fn remove(&mut self, ticket: u64) -> Option<Request> {
        let request = self.requests.remove(&ticket)?;
        self.bytes -= request.bytes;
        let slot = (request.op.session, request.op.slot);
        if self.tickets.get(&slot) == Some(&ticket) {
            self.tickets.remove(&slot);
        }
        Some(request)
    }

    /// Returns the tickets of the requests that were made under another share epoch than the lease's, or before a
    /// truncation.
    pub fn stale_requests(&self, lease: &FileLease, truncate_gen: u32, rules: &Rules) -> Vec<u64> {
        let Some(held) = lease.current() else { return vec![] };
        self.tickets_of(|request| request.ino == lease.ino() && !request.is_for(held.share, truncate_gen, rules))
    }
    /// Stops serving a file, and returns the tickets of its requests.
    pub fn stop_serving(&mut self, ino: InodeId) -> Vec<u64> {
        self.active.remove(&ino);
        self.tickets_of(|request| request.ino == ino)
    }
    fn tickets_of(&self, is_wanted: impl Fn(&Request) -> bool) -> Vec<u64> {
        self.requests.iter().filter(|(_, request)| is_wanted(request)).map(|(ticket, _)| *ticket).collect()
    }
    /// Gives up the lease on a file that is no longer shared.
    pub fn release_if_unshared(&self, lease: &mut FileLease, env: &mut Env) {
        let now = env.now();
        let Some(held) = lease.current().filter(|_| !lease.is_closing()) else { return };
        let last_requests = self.active.get(&lease.ino()).into_iter().flat_map(BTreeMap::values);
        let writers = last_requests.filter(|last| now.since(**last) < ACTIVE_WINDOW).count();
        if writers < 2 && now.since(held.since) >= ACTIVE_WINDOW {
            coverage_point!("proxy.alone");
            lease.give_up(env);
        }
    }
    /// Returns true if the proxy has been idle long enough to need no session.
    pub fn check_dormant(&mut self, has_work: bool, is_attached: bool, now: Nanos) -> bool {
        if has_work {
            self.busy_at = now;
        }
        !has_work && (!is_attached || now.since(self.busy_at) >= IDLE_TIMEOUT)
    }

    /// Sends the result of a finished operation to its shared writer. `size_of` returns the size of a file.
    pub fn reply(&mut self, ticket: u64, result: OpResult, size_of: impl Fn(InodeId) -> u64, fx: &mut Effects) {
        let Some(request) = self.remove(ticket) else { return };
        let end = size_of(request.ino);
        let is_unapplied = self.history.is_unapplied(request.op) && !request.issued && request.placed.is_none();
        let written =
            |at| request.placed.map_or(ShareReply::Ended, |location| ShareReply::Written { at, end, location });
        let mut payload = Bytes::new();
        let reply = match (result, request.kind) {
            _ if request.needs_own_lease => ShareReply::NeedsLease,
            (Ok(ClientAnswer::Data(data)), Kind::Read) => {
                payload = data;
                ShareReply::Read
            }
            (Ok(ClientAnswer::Done), Kind::Flush) => ShareReply::Flushed,
            (Ok(ClientAnswer::Done), Kind::Write(at) | Kind::CompareWrite(at)) => written(at),
            (Ok(ClientAnswer::Differs(at)), Kind::CompareWrite(_)) => ShareReply::Mismatch { at },
            (Ok(ClientAnswer::Placed(at)), Kind::Append) => written(at),
            (Err(ClientError::Meta(MetaError::NoSpace)), _) => ShareReply::Failed(ShareError::NoSpace),
            (Err(ClientError::Meta(MetaError::Invalid)), _) => ShareReply::Failed(ShareError::Invalid),
            (Err(ClientError::Meta(MetaError::TooLarge)), _) => ShareReply::Failed(ShareError::TooLarge),
            (Err(ClientError::DataLost | ClientError::SnapshotDeleted), _) => ShareReply::Failed(ShareError::DataLost),
            (Err(ClientError::WritesLost), Kind::Flush) => ShareReply::Failed(ShareError::WritesLost),
            _ if is_unapplied => ShareReply::Refused,
            _ => ShareReply::Ended,
        };
        self.history.record_reply(request.op, reply);
        request.reply(reply, payload, fx);
    }
}

impl Request {
    /// Whether it was made under this share epoch and after the latest truncation.
    fn is_for(&self, share: LeaseEpoch, truncate_gen: u32, rules: &Rules) -> bool {
        (self.share == share || !rules.shares_named) && self.truncate_gen == truncate_gen
    }
    fn reply(&self, reply: ShareReply, payload: Bytes, fx: &mut Effects) {
        let message = ShareMsg::new(self.ino, self.share, self.op, self.truncate_gen, ShareCtl::Reply(reply));
        let message = ShareMsg { attempt: self.attempt, ..message.with_payload(payload) };
        fx.send.push((NodeId::Client(self.from), Msg::Share(message)));
    }
}
