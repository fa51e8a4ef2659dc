//! Application file locks: requesting them from the metadata cluster, waiting for them and cancelling waits.

use crate::calls::CallPurpose;
use crate::op::{Op, OpKind};
use crate::{Client, ClientAnswer, ClientError, Event};
use marks::mark;
use std::collections::{BTreeMap, BTreeSet};
use types::{InodeId, Nanos};
use wire::LeaseKind;
use wire::locks::{Lock, LockFamily, LockKind, LockOwner, LockResult, TO_END};
use wire::names::{MetaError, MetaOp, MetaOutcome};

/// Interval at which a waiting lock request is polled, because the grant notification can be lost in a leader change.
const POLL_INTERVAL: Nanos = Nanos::from_secs(1);

/// The action of a lock request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum LockAction {
    /// Acquire the lock. A wait can be cancelled with [`crate::ClientOp::Unwait`].
    Set {
        /// Whether the lock is shared or exclusive.
        kind: LockKind,
        /// Wait for conflicting locks to be released instead of failing at once.
        wait: bool,
    },
    /// Report a conflicting lock, if there is one.
    Test {
        /// Whether the tested lock is shared or exclusive.
        kind: LockKind,
    },
    /// Release all of the owner's locks in the range.
    Clear,
}

/// A lock request from a front end. The result is [`ClientAnswer::Meta`] with a `Lock` outcome, or `Done` for `Clear`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LockCall {
    /// The file to lock.
    pub ino: InodeId,
    /// The lock family. Locks of different families do not conflict.
    pub family: LockFamily,
    /// The front end's identifier for the lock owner, which is a process or an open file.
    pub key: u64,
    /// The id of the requesting process.
    pub pid: u32,
    /// Offset of the first byte.
    pub start: u64,
    /// Offset after the last byte.
    pub end: u64,
    /// The requested action.
    pub wish: LockAction,
}

/// A lock request that is waiting for a grant.
#[derive(Debug)]
pub(crate) struct Waiter {
    ino: InodeId,
    family: LockFamily,
    /// The leader has confirmed that the request is queued.
    queued: bool,
    /// The application has cancelled the wait.
    cancelled: bool,
    /// When the request was last sent or polled.
    polled_at: Nanos,
}

/// Waiters by ticket. The ticket also identifies the wait to the metadata cluster.
pub(crate) type Waiters = BTreeMap<u64, Waiter>;
/// Owners that may hold locks, as (file, family, owner key).
pub(crate) type Lockers = BTreeSet<(InodeId, LockFamily, u64)>;

impl Client {
    pub(crate) fn start_lock(&mut self, ticket: u64, c: LockCall) {
        self.ops.insert(ticket, Op::new(1, OpKind::Call, self.now));
        // The session id is filled in when the request is sent.
        let owner = LockOwner { key: c.key, ..LockOwner::default() };
        let LockCall { ino, family, pid, start, end, .. } = c;
        let lock = |kind| Lock { owner, kind, start, end, pid };
        let locker = (ino, family, c.key);
        let op = match c.wish {
            LockAction::Set { kind, wait } => {
                self.lockers.insert(locker);
                if wait {
                    let polled_at = self.now;
                    self.lock_waits.insert(ticket, Waiter { ino, family, queued: false, cancelled: false, polled_at });
                }
                MetaOp::Lock { ino, family, lock: lock(kind), wait: wait.then_some(ticket) }
            }
            LockAction::Test { kind } => MetaOp::TestLock { ino, family, lock: lock(kind) },
            LockAction::Clear => {
                if start == 0 && end == TO_END {
                    self.lockers.remove(&locker);
                }
                MetaOp::Unlock { ino, family, owner, start, end }
            }
        };
        self.call(CallPurpose::Application(ticket), op, LeaseKind::None);
    }
    /// Handles the reply to a blocking lock request. Returns true if it was queued, in which case it completes later.
    pub(crate) fn on_lock_reply(&mut self, ticket: u64, outcome: &Result<MetaOutcome, MetaError>) -> bool {
        let waits = matches!(outcome, Ok(MetaOutcome::Lock(LockResult::Waits)));
        let Some(w) = self.lock_waits.get_mut(&ticket).filter(|_| waits) else {
            self.lock_waits.remove(&ticket);
            return false;
        };
        w.queued = true;
        w.polled_at = self.now;
        if w.cancelled {
            mark!("client.lock-given-up-early");
            self.send_lock_cancel(ticket);
        }
        self.wake = self.wake.min(self.now + POLL_INTERVAL);
        true
    }
    /// Cancels a lock wait. Its operation ends with `Waits`, or with `Held` if the lock was granted in the meantime.
    pub(crate) fn cancel_lock_wait(&mut self, ticket: u64) {
        let Some(w) = self.lock_waits.get_mut(&ticket).filter(|w| !w.cancelled) else { return };
        w.cancelled = true;
        if w.queued {
            self.send_lock_cancel(ticket);
        }
    }
    fn send_lock_cancel(&mut self, number: u64) {
        let Some(w) = self.lock_waits.get(&number) else { return };
        let op = MetaOp::Unwait { ino: w.ino, family: w.family, number };
        if !self.cfg.rules.lock_waits_cancelled_at_leader {
            return self.end_lock_wait(number, Ok(MetaOutcome::Lock(LockResult::Waits)));
        }
        self.call(CallPurpose::CancelLockWait(number), op, LeaseKind::None);
    }
    pub(crate) fn end_lock_wait(&mut self, ticket: u64, outcome: Result<MetaOutcome, MetaError>) {
        if self.lock_waits.remove(&ticket).is_some() {
            if outcome == Ok(MetaOutcome::Lock(LockResult::Held)) {
                mark!("client.lock-given-up-late");
            }
            self.complete_op(ticket, outcome.map(ClientAnswer::Meta).map_err(crate::op::to_client_error));
        }
    }
    /// Handles the grant of a lock that was waited for.
    pub(crate) fn on_lock_granted(&mut self, ticket: u64) {
        if self.lock_waits.get(&ticket).is_some_and(|w| w.queued && !w.cancelled) {
            self.lock_waits.remove(&ticket);
            self.complete_op(ticket, Ok(ClientAnswer::Meta(MetaOutcome::Lock(LockResult::Held))));
        }
    }
    /// Handles the reply to a poll of a waiting lock request.
    pub(crate) fn on_lock_poll_reply(&mut self, ticket: u64, outcome: Result<MetaOutcome, MetaError>) {
        match outcome {
            Ok(MetaOutcome::Lock(LockResult::Held)) => {
                mark!("client.lock-granted-without-notice");
                self.on_lock_granted(ticket);
            }
            Ok(_) => {}
            Err(e) => self.end_lock_wait(ticket, Err(e)),
        }
    }
    pub(crate) fn tick_locks(&mut self) {
        let now = self.now;
        if !self.cfg.rules.lock_waits_polled {
            return;
        }
        let due = |w: &Waiter| w.queued && !w.cancelled && now.since(w.polled_at) >= POLL_INTERVAL;
        let ask: Vec<u64> = self.lock_waits.iter().filter(|(_, w)| due(w)).map(|(t, _)| *t).collect();
        for number in ask {
            let Some(w) = self.lock_waits.get_mut(&number) else { continue };
            w.polled_at = now;
            let (ino, family) = (w.ino, w.family);
            let session = self.link.session;
            mark!("client.lock-requested-again");
            self.call(CallPurpose::PollLock(number), MetaOp::Waiting { ino, family, session, number }, LeaseKind::None);
        }
    }
    /// Handles the loss of all locks with the session. Pending operations on locked files fail instead of resuming in
    /// the next session: another client may have held the lock in between, and the application may have relied on it.
    pub(crate) fn locks_lost(&mut self) {
        let files: BTreeSet<InodeId> = std::mem::take(&mut self.lockers).into_iter().map(|(ino, ..)| ino).collect();
        if self.cfg.rules.lost_locks_stop_work {
            files.into_iter().for_each(|ino| self.fail_waiting(ino, ClientError::SessionLost));
            for ticket in self.take_unsent_locks() {
                mark!("client.lock-never-requested");
                self.lock_waits.remove(&ticket);
                self.complete_op(ticket, Err(ClientError::SessionLost));
            }
        }
        for (ticket, w) in std::mem::take(&mut self.lock_waits) {
            // Requests that have no reply yet fail with their metadata call.
            if w.queued {
                mark!("client.lock-wait-lost");
                self.complete_op(ticket, Err(ClientError::SessionLost));
            }
        }
        if self.cfg.rules.lost_locks_reported {
            self.events.push(Event::SessionLost);
        }
    }
}
