//! Calls to the metadata leader. Each occupies one of the session's slots, which makes the leader execute it exactly
//! once however often it is sent.

use crate::env::Env;
use crate::quota::AccountId;
use crate::session::{CALL_RETRY_INTERVAL, Session};
use host::node::Effects;
use marks::coverage_point;
use std::collections::{BTreeSet, VecDeque};
use types::{InodeId, LeaseEpoch, Nanos, SessionId};
use wire::details::{DetailedReply, LeaseTerms};
use wire::file_snapshots::SnapshotId;
use wire::hello::Features;
use wire::meta::{AttrCacheGrant, Grant};
use wire::names::{MetaError, MetaOp, MetaOutcome, Remover};
use wire::{LeaseKind, ToMds};

/// Number of slots per session, which limits the calls in flight.
const SLOTS: usize = 64;
/// With metadata write-back, this many are for handovers. The other calls may all be waiting for a directory lease, whose
/// release waits for a handover.
const HANDOVER_SLOTS: usize = 24;
/// The calls that each slot has left in a session that was taken over.
const INHERITED_CALLS_MAX: u32 = 1 << 20;

/// The purpose of a metadata call, which determines how its reply is handled.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum CallPurpose {
    /// An application operation, identified by its ticket.
    Application(u64),
    /// A request for a lease on a file.
    Lease(InodeId),
    /// A request for the write lease on a file that was created under a directory lease.
    Handover(InodeId),
    /// A read of a file's inline data.
    LoadInline(InodeId, LeaseEpoch),
    /// A size change for the operation with this ticket.
    Truncate { ino: InodeId, epoch: LeaseEpoch, ticket: u64, size: u64 },
    /// A write-out of a small file's inline data.
    SetInline { ino: InodeId, epoch: LeaseEpoch, ticket: u64, version: u64 },
    /// The removal of inline data that has been moved to chunks.
    RemoveInline(InodeId, LeaseEpoch),
    /// A write proxy's release of a file that has lost its last link.
    ReleaseOrphan,
    /// A query for the cluster's free space.
    Space,
    /// A report of the sizes of files under a quota.
    Quota(AccountId),
    /// A report of a file's size, for which the change of its owner with this ticket waits.
    SizeForOwnerChange(u64),
    /// A probe that confirms contact with a leader.
    Contact,
    /// The cancellation of a lock wait.
    CancelLockWait(u64),
    /// A poll for whether a lock has been granted.
    PollLock(u64),
    /// A query for the chunks of a snapshot, from this index on.
    SnapshotMap(SnapshotId, u32),
    /// A query for the snapshots of a file, on behalf of the job with this id.
    SnapshotListing(InodeId, u64),
    /// A check that the directory's snapshot still exists from which the operation with this ticket has read.
    ConfirmRead(u64, InodeId),
}

pub(crate) type Outcome = Result<MetaOutcome, MetaError>;

/// A call to the leader.
#[derive(Clone, Debug)]
pub(crate) struct Call {
    pub purpose: CallPurpose,
    pub op: MetaOp,
    /// The lease to acquire with it.
    pub want: LeaseKind,
    /// The user on whose behalf it removes an entry.
    pub remover: Option<Remover>,
}

/// A call that the leader has answered.
#[derive(Debug)]
pub(crate) struct AnsweredCall {
    pub call: Call,
    pub first_sent: Nanos,
    /// Files whose write lease ended after the call was sent. The reply may contain a stale size for them.
    pub written: BTreeSet<InodeId>,
}

#[derive(Debug, Default)]
struct Slot {
    seq: u32,
    call: Option<Call>,
    first_sent: Nanos,
    last_sent: Nanos,
    /// See [`AnsweredCall::written`].
    written: BTreeSet<InodeId>,
}

/// The calls that are queued or in flight.
///
/// The methods that send return a refusal for each call that the current leader is too old to understand. The caller
/// handles it like a reply.
#[derive(Debug)]
pub(crate) struct Calls {
    slots: Vec<Slot>,
    queue: VecDeque<Call>,
    handovers: VecDeque<Call>,
    /// The first of the slots that are reserved for `handovers`.
    first_reserved: usize,
    /// Unsent changes must not outlive the current session.
    depends_on_session: bool,
}

impl Calls {
    pub fn new() -> Calls {
        let slots = (0..SLOTS).map(|_| Slot::default()).collect();
        Calls {
            slots,
            queue: VecDeque::new(),
            handovers: VecDeque::new(),
            first_reserved: SLOTS,
            depends_on_session: false,
        }
    }
    pub fn depend_on_session(&mut self) {
        self.depends_on_session = true;
    }
    pub fn reserve_handover_slots(&mut self) {
        self.first_reserved = SLOTS - HANDOVER_SLOTS;
    }
    /// Continues above the sequence numbers of an earlier client in this session.
    pub fn skip_used_numbers(&mut self) {
        self.slots.iter_mut().for_each(|slot| slot.seq = u32::MAX - INHERITED_CALLS_MAX);
    }
    pub fn open_for_handover(&mut self, ino: InodeId) {
        let (purpose, op) = (CallPurpose::Handover(ino), MetaOp::Open { ino });
        self.handovers.push_back(Call { purpose, op, want: LeaseKind::Write, remover: None });
    }
    pub fn has_handovers(&self) -> bool {
        !self.handovers.is_empty() || self.all().any(|call| matches!(call.purpose, CallPurpose::Handover(_)))
    }
    fn all(&self) -> impl Iterator<Item = &Call> {
        self.queue.iter().chain(self.slots.iter().filter_map(|slot| slot.call.as_ref()))
    }
    pub fn is_empty(&self) -> bool {
        self.all().next().is_none()
    }
    /// Whether a lease request for this file is queued or in flight.
    pub fn is_opening(&self, ino: InodeId) -> bool {
        self.all().any(|call| call.purpose == CallPurpose::Lease(ino))
    }

    /// Queues a call that acquires no lease.
    pub fn call(&mut self, purpose: CallPurpose, op: MetaOp) {
        self.call_with_lease(purpose, op, LeaseKind::None);
    }
    pub fn call_with_lease(&mut self, purpose: CallPurpose, op: MetaOp, want: LeaseKind) {
        self.queue.push_back(Call { purpose, op, want, remover: None });
    }
    /// Queues an application's call that removes an entry on behalf of a user.
    pub fn call_remove(&mut self, ticket: u64, op: MetaOp, remover: Remover) {
        let purpose = CallPurpose::Application(ticket);
        self.queue.push_back(Call { purpose, op, want: LeaseKind::None, remover: Some(remover) });
    }
    /// Queues a query in place of an answered call whose reply has stale attributes of `ino`.
    pub fn refresh_attrs(&mut self, call: Call, ino: InodeId) {
        // A repeated lookup may find another file, on which the caller has no lease yet.
        let want = if matches!(call.op, MetaOp::Lookup { .. }) { call.want } else { LeaseKind::None };
        let op = if call.op.is_write() { MetaOp::Getattr { ino } } else { call.op };
        self.queue.push_front(Call { op, want, ..call });
    }
    /// Removes the lock requests that have not been sent from the queue and returns their tickets.
    pub fn take_unsent_locks(&mut self) -> Vec<u64> {
        let ticket = |call: &Call| match (&call.op, call.purpose) {
            (MetaOp::Lock { .. }, CallPurpose::Application(ticket)) => Some(ticket),
            _ => None,
        };
        let tickets = self.queue.iter().filter_map(ticket).collect();
        self.queue.retain(|call| ticket(call).is_none());
        tickets
    }
    /// Notes that a write lease has ended. Replies to calls already in flight may not reflect the file's final size.
    pub fn note_write_lease_ended(&mut self, ino: InodeId) {
        for slot in self.slots.iter_mut().filter(|slot| slot.call.is_some()) {
            slot.written.insert(ino);
        }
    }

    /// Puts queued calls into free slots and sends them.
    #[must_use]
    pub fn send_queued(&mut self, session: &mut Session, now: Nanos, fx: &mut Effects) -> Vec<DetailedReply> {
        let mut refusals = Vec::new();
        if !session.is_attached() || (self.queue.is_empty() && self.handovers.is_empty()) {
            return refusals;
        }
        for (index, slot) in self.slots.iter_mut().enumerate().filter(|(_, slot)| slot.call.is_none()) {
            let queue = if index < self.first_reserved { &mut self.queue } else { &mut self.handovers };
            let Some(call) = queue.pop_front() else { continue };
            *slot = Slot { seq: slot.seq + 1, call: Some(call), first_sent: now, ..Slot::default() };
            refusals.extend(slot.send(index as u16, session, now, fx));
        }
        refusals
    }
    /// Resends the calls that have been unanswered for too long.
    #[must_use]
    pub fn resend_overdue(&mut self, session: &mut Session, env: &Env, fx: &mut Effects) -> Vec<DetailedReply> {
        self.resend(CALL_RETRY_INTERVAL, session, env, fx)
    }
    /// Resends all unanswered calls, after the session has attached to a leader.
    #[must_use]
    pub fn resend_all(&mut self, session: &mut Session, env: &Env, fx: &mut Effects) -> Vec<DetailedReply> {
        self.resend(Nanos::ZERO, session, env, fx)
    }
    /// A call that is resent keeps its id, so it is executed only once.
    fn resend(&mut self, min_age: Nanos, session: &mut Session, env: &Env, fx: &mut Effects) -> Vec<DetailedReply> {
        let mut refusals = Vec::new();
        for (index, slot) in self.slots.iter_mut().enumerate() {
            if slot.call.is_some() && env.now().since(slot.last_sent) >= min_age {
                if !env.rules().one_id_per_request {
                    slot.seq += 1;
                }
                coverage_point!("client.call-again");
                refusals.extend(slot.send(index as u16, session, env.now(), fx));
            }
        }
        refusals
    }

    /// Frees the slot of the call that `reply` answers. Returns `None` for a stale or duplicate reply.
    pub fn on_reply(&mut self, reply: &DetailedReply, session: SessionId) -> Option<AnsweredCall> {
        let slot = self.slots.get_mut(usize::from(reply.slot))?;
        if slot.seq != reply.seq || reply.session != session {
            return None;
        }
        let call = slot.call.take()?;
        Some(AnsweredCall { call, first_sent: slot.first_sent, written: std::mem::take(&mut slot.written) })
    }
    /// Frees all slots after the session has ended, and returns the calls that fail with it. An application's queries
    /// are repeated in the next session.
    pub fn on_session_ended(&mut self) -> Vec<Call> {
        let mut failed = Vec::new();
        self.handovers.clear();
        if std::mem::take(&mut self.depends_on_session) {
            failed.extend(self.queue.iter().filter(|call| call.op.is_write()).cloned());
            self.queue.retain(|call| !call.op.is_write());
        }
        for call in self.slots.iter_mut().filter_map(|slot| std::mem::take(slot).call) {
            match call.purpose {
                _ if call.op.is_write() => failed.push(call),
                CallPurpose::Application(_) => self.queue.push_front(call),
                CallPurpose::Space
                | CallPurpose::Contact
                | CallPurpose::SnapshotMap(..)
                | CallPurpose::SnapshotListing(..)
                | CallPurpose::ConfirmRead(..) => failed.push(call),
                _ => {}
            }
        }
        failed
    }
}

impl Slot {
    /// Sends the slot's call, or returns a refusal if the leader does not know the operation.
    fn send(&mut self, slot: u16, link: &mut Session, now: Nanos, fx: &mut Effects) -> Option<DetailedReply> {
        let call = self.call.as_ref()?;
        self.last_sent = now;
        let (session, incarnation) = link.identity();
        let (op, want, seq) = (call.op.clone().asked_by(session), call.want, self.seq);
        let op = if link.leader_supports(Features::INODE_DETAILS) { Some(op) } else { op.without_details() };
        let op = op.filter(|op| !op.needs_attachments() || link.leader_supports(Features::ATTACHMENTS));
        let op =
            op.filter(|op| !matches!(op, MetaOp::SetEncoding { .. }) || link.leader_supports(Features::ERASURE_CODING));
        let op = op.filter(|op| !op.needs_owner_exchange() || link.leader_supports(Features::OWNER_EXCHANGE));
        let op = op
            .filter(|op| !op.needs_shared_writers() || link.leader_supports(wire::volume::attachment::SHARED_WRITERS));
        let op = op.filter(|op| !matches!(op, MetaOp::Share(_)) || link.leader_supports(Features::SHARES));
        let op = op.filter(|op| !op.needs_damage() || link.leader_supports(Features::DAMAGE));
        let op = op.filter(|op| !op.needs_retention() || link.leader_supports(wire::volume::backups::BACKUPS));
        let op = op.filter(|op| !op.needs_owner_quotas() || link.leader_supports(wire::owner_quotas::OWNER_QUOTAS));
        let Some(op) = op.filter(|op| !op.needs_file_snapshots() || link.leader_supports(Features::FILE_SNAPSHOTS))
        else {
            return Some(plain_reply(session, slot, seq, Err(MetaError::LevelTooLow), None, None));
        };
        let message = match call.remover.clone().filter(|_| link.leader_supports(Features::STICKY_CHECK)) {
            Some(remover) => ToMds::Remove { session, incarnation, slot, seq, op, remover },
            None => ToMds::Meta { session, incarnation, slot, seq, op, want },
        };
        link.send(message, now, fx);
        None
    }
}

/// Returns a reply without details or lease terms.
pub(crate) fn plain_reply(
    session: SessionId,
    slot: u16,
    seq: u32,
    outcome: Outcome,
    grant: Option<Grant>,
    cacheable: Option<AttrCacheGrant>,
) -> DetailedReply {
    DetailedReply { session, slot, seq, outcome, grant, cacheable, details: Vec::new(), terms: LeaseTerms::default() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unsent_change_fails_only_with_a_session_that_it_depends_on() {
        let (mut calls, ino) = (Calls::new(), InodeId(7));
        calls.call(CallPurpose::Application(1), MetaOp::Removexattr { ino, name: "user.a".into() });
        calls.call(CallPurpose::Application(2), MetaOp::Getattr { ino });
        assert!(calls.on_session_ended().is_empty());

        calls.depend_on_session();
        let failed = calls.on_session_ended();
        assert!(failed.iter().map(|call| call.purpose).eq([CallPurpose::Application(1)]));
        assert!(calls.all().map(|call| call.purpose).eq([CallPurpose::Application(2)]));
    }
}
