//! Application file locks: requesting them from the metadata cluster, waiting for them and cancelling waits.

use crate::calls::{CallPurpose, Calls, Outcome};
use crate::env::Env;
use crate::event::Event;
use crate::op::{ClientAnswer, ClientError, LockAction, LockCall, to_client_error};
use crate::operations::Operations;
use marks::coverage_point;
use std::collections::{BTreeMap, BTreeSet};
use types::{InodeId, Nanos, SessionId};
use wire::locks::{Lock, LockFamily, LockOwner, LockResult, TO_END};
use wire::names::{MetaOp, MetaOutcome};

/// Interval at which a waiting lock request is polled, because the grant notification can be lost in a leader change.
const POLL_INTERVAL: Nanos = Nanos::from_secs(1);

/// A lock request that is waiting for a grant.
#[derive(Debug)]
struct Waiter {
    ino: InodeId,
    family: LockFamily,
    /// The leader has confirmed that the request is queued.
    queued: bool,
    /// The application has cancelled the wait.
    cancelled: bool,
    /// When the request was last sent or polled.
    polled_at: Nanos,
}

/// The locks that applications hold or wait for.
#[derive(Debug, Default)]
pub(crate) struct Locks {
    /// Waiters by ticket. The ticket also identifies the wait to the metadata cluster.
    waiters: BTreeMap<u64, Waiter>,
    /// Owners that may hold locks, as (file, family, owner key).
    owners: BTreeSet<(InodeId, LockFamily, u64)>,
    /// The client has registered a share, whose server must restart if the session ends.
    serves_share: bool,
}

impl Locks {
    pub fn note_call(&mut self, op: &MetaOp) {
        self.serves_share |= matches!(op, MetaOp::Share(_));
    }
    /// Whether the end of the session could cost an application its locks.
    pub fn need_session(&self) -> bool {
        self.serves_share || !self.owners.is_empty()
    }
    /// Drops all owners because the session has ended, and returns the files on which they may have held locks.
    pub fn take_locked_files(&mut self) -> BTreeSet<InodeId> {
        std::mem::take(&mut self.owners).into_iter().map(|(ino, ..)| ino).collect()
    }
}

/// Handles lock requests and their replies.
pub(crate) struct LockHandler<'a> {
    pub locks: &'a mut Locks,
    pub calls: &'a mut Calls,
    pub ops: &'a mut Operations,
    pub env: &'a mut Env,
}

impl LockHandler<'_> {
    pub fn start(&mut self, ticket: u64, request: LockCall) {
        let now = self.env.now();
        self.ops.begin_call(ticket, now);
        let LockCall { ino, family, key, pid, start, end, wish: action } = request;
        // The session id is filled in when the request is sent.
        let owner = LockOwner { key, ..LockOwner::default() };
        let lock = |kind| Lock { owner, kind, start, end, pid };
        let op = match action {
            LockAction::Set { kind, wait } => {
                self.locks.owners.insert((ino, family, key));
                if wait {
                    let waiter = Waiter { ino, family, queued: false, cancelled: false, polled_at: now };
                    self.locks.waiters.insert(ticket, waiter);
                }
                MetaOp::Lock { ino, family, lock: lock(kind), wait: wait.then_some(ticket) }
            }
            LockAction::Test { kind } => MetaOp::TestLock { ino, family, lock: lock(kind) },
            LockAction::Clear => {
                if start == 0 && end == TO_END {
                    self.locks.owners.remove(&(ino, family, key));
                }
                MetaOp::Unlock { ino, family, owner, start, end }
            }
        };
        self.calls.call(CallPurpose::Application(ticket), op);
    }
    /// Handles the reply to a blocking lock request. If the leader has queued it, it completes later.
    pub fn on_blocking_reply(&mut self, ticket: u64, outcome: Outcome) {
        let waits = matches!(outcome, Ok(MetaOutcome::Lock(LockResult::Waits)));
        let Some(waiter) = self.locks.waiters.get_mut(&ticket).filter(|_| waits) else {
            self.locks.waiters.remove(&ticket);
            self.ops.complete(ticket, outcome.map(ClientAnswer::Meta).map_err(ClientError::Meta), self.env.now());
            return;
        };
        waiter.queued = true;
        waiter.polled_at = self.env.now();
        if waiter.cancelled {
            coverage_point!("client.lock-given-up-early");
            self.send_cancel(ticket);
        }
        self.env.wake_within(POLL_INTERVAL);
    }
    /// Cancels a lock wait. Its operation ends with `Waits`, or with `Held` if the lock was granted in the meantime.
    pub fn cancel_wait(&mut self, ticket: u64) {
        let Some(waiter) = self.locks.waiters.get_mut(&ticket).filter(|w| !w.cancelled) else { return };
        waiter.cancelled = true;
        if waiter.queued {
            self.send_cancel(ticket);
        }
    }
    fn send_cancel(&mut self, number: u64) {
        let Some(&Waiter { ino, family, .. }) = self.locks.waiters.get(&number) else { return };
        if !self.env.rules().lock_waits_cancelled_at_leader {
            return self.end_wait(number, Ok(MetaOutcome::Lock(LockResult::Waits)));
        }
        self.calls.call(CallPurpose::CancelLockWait(number), MetaOp::Unwait { ino, family, number });
    }
    pub fn end_wait(&mut self, ticket: u64, outcome: Outcome) {
        if self.locks.waiters.remove(&ticket).is_some() {
            if outcome == Ok(MetaOutcome::Lock(LockResult::Held)) {
                coverage_point!("client.lock-given-up-late");
            }
            self.ops.complete(ticket, outcome.map(ClientAnswer::Meta).map_err(to_client_error), self.env.now());
        }
    }
    /// Handles the grant of a lock that was waited for.
    pub fn on_granted(&mut self, ticket: u64) {
        if self.locks.waiters.get(&ticket).is_some_and(|w| w.queued && !w.cancelled) {
            self.locks.waiters.remove(&ticket);
            self.ops.complete(ticket, Ok(ClientAnswer::Meta(MetaOutcome::Lock(LockResult::Held))), self.env.now());
        }
    }
    /// Handles the reply to a poll of a waiting lock request.
    pub fn on_poll_reply(&mut self, ticket: u64, outcome: Outcome) {
        match outcome {
            Ok(MetaOutcome::Lock(LockResult::Held)) => {
                coverage_point!("client.lock-granted-without-notice");
                self.on_granted(ticket);
            }
            Ok(_) => {}
            Err(error) => self.end_wait(ticket, Err(error)),
        }
    }
    /// Polls the waiting requests.
    pub fn tick(&mut self, session: SessionId) {
        if !self.env.rules().lock_waits_polled {
            return;
        }
        let now = self.env.now();
        for (&number, waiter) in &mut self.locks.waiters {
            if waiter.queued && !waiter.cancelled && now.since(waiter.polled_at) >= POLL_INTERVAL {
                coverage_point!("client.lock-requested-again");
                waiter.polled_at = now;
                let poll = MetaOp::Waiting { ino: waiter.ino, family: waiter.family, session, number };
                self.calls.call(CallPurpose::PollLock(number), poll);
            }
        }
    }
    /// Fails the lock requests of a session that has ended, and reports the loss of its locks.
    pub fn on_session_ended(&mut self) {
        let now = self.env.now();
        if self.env.rules().lost_locks_stop_work {
            for ticket in self.calls.take_unsent_locks() {
                coverage_point!("client.lock-never-requested");
                self.locks.waiters.remove(&ticket);
                self.ops.complete(ticket, Err(ClientError::SessionLost), now);
            }
        }
        for (ticket, waiter) in std::mem::take(&mut self.locks.waiters) {
            // Requests that have no reply yet fail with their metadata call.
            if waiter.queued {
                coverage_point!("client.lock-wait-lost");
                self.ops.complete(ticket, Err(ClientError::SessionLost), now);
            }
        }
        if self.env.rules().lost_locks_reported {
            self.env.notify(Event::SessionLost);
        }
    }
}
