//! Sends requests to the lock manager, and routes its notices to the members that they concern.

use std::collections::BTreeMap;
use wire::coordination::locks::{Grant, LockId, LockOp, SpaceId};
use wire::coordination::{Notice, Op, Refusal, Reply};

/// The connection to the host agent.
pub trait Agent {
    /// Queues a request, and returns its number. Later requests have higher numbers.
    fn submit(&mut self, op: Op) -> u64;
}

/// What a request or a lock is for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Purpose {
    OpenSpace,
    Presence,
    Record,
    Anchor,
    /// Waits for the presence lock of the gateway with this client id.
    Watch(u64),
    CloseSpace,
}

#[derive(Debug)]
pub(crate) enum Update {
    Opened(SpaceId),
    Closed,
    Queued(Purpose),
    Granted(Purpose, Grant),
    Refused(Purpose, Refusal),
    /// Another gateway waits for the lock on the record.
    Blocking,
}

#[derive(Debug, Default)]
pub(crate) struct Requests {
    /// The requests whose replies are needed, each with its member.
    unanswered: BTreeMap<u64, (u64, Purpose)>,
    locks: BTreeMap<LockId, (u64, Purpose)>,
}

impl Requests {
    /// Returns the id of the lock, if the request creates one.
    pub fn send(&mut self, agent: &mut dyn Agent, member: u64, purpose: Purpose, op: LockOp) -> LockId {
        let creates_lock = matches!(op, LockOp::Lock { .. });
        let number = agent.submit(Op::Lock(op));
        self.unanswered.insert(number, (member, purpose));
        self.locks.extend(creates_lock.then_some((LockId(number), (member, purpose))));
        LockId(number)
    }

    /// Releases a lock or withdraws the request for it. No further notice about it is routed.
    pub fn unlock(&mut self, agent: &mut dyn Agent, lock: LockId) {
        self.locks.remove(&lock);
        self.unanswered.remove(&lock.0);
        agent.submit(Op::Lock(LockOp::Unlock { lock, update: Default::default(), force: true }));
    }

    pub fn forget(&mut self, member: u64) {
        self.locks.retain(|_, (owner, _)| *owner != member);
    }

    pub fn route(&mut self, notice: Notice) -> Option<(u64, Update)> {
        let ((member, purpose), result) = match notice {
            Notice::Reply { number, result } => {
                if result.is_err() {
                    self.locks.remove(&LockId(number));
                }
                (self.unanswered.remove(&number)?, result)
            }
            Notice::Completed { lock, result } => (*self.locks.get(&lock)?, result.map(Reply::Granted)),
            Notice::Blocking { lock, .. } => return Some((self.locks.get(&lock)?.0, Update::Blocking)),
            Notice::Group { .. } => return None,
        };
        let update = match result {
            _ if purpose == Purpose::CloseSpace => Update::Closed,
            Ok(Reply::Space { id, .. }) => Update::Opened(id),
            Ok(Reply::Granted(grant)) => Update::Granted(purpose, grant),
            Ok(_) => Update::Queued(purpose),
            Err(refusal) => Update::Refused(purpose, refusal),
        };
        Some((member, update))
    }
}
