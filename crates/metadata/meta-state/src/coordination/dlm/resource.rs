//! One resource: its value block, its granted locks and its two queues, with the rules of the Linux DLM.

use super::super::CoordinationRules;
use crate::table::Row;
use serde::{Deserialize, Serialize};
use wire::coordination::locks::{Flags, Grant, LockId, Mode, Value, ValueUpdate};
use wire::coordination::{Notice, Owner, Refusal, Reply};

pub type Notices = Vec<(Owner, Notice)>;

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Lock {
    pub owner: Owner,
    pub id: LockId,
    pub pid: u32,
    pub granted: Option<Mode>,
    /// Set while the lock waits: in the conversion queue if it has a granted mode, and otherwise in the wait queue.
    pub requested: Option<Mode>,
    pub flags: Flags,
    /// The highest mode that it was notified of since its last grant.
    announced: Mode,
    is_demoted: bool,
}

impl Lock {
    pub fn new(owner: Owner, id: LockId, pid: u32, flags: Flags) -> Lock {
        Lock { owner, id, pid, granted: None, requested: None, flags, announced: Mode::Nl, is_demoted: false }
    }

    pub fn is_converting(&self) -> bool {
        self.granted.is_some() && self.requested.is_some()
    }

    /// Whether its granted mode conflicts with the mode that `other` waits for.
    pub fn blocks(&self, other: &Lock) -> bool {
        self.granted.zip(other.requested).is_some_and(|(granted, requested)| !granted.is_compatible(requested))
    }

    /// Returns the modes that its waiting request accepts, in order of preference.
    pub fn acceptable_modes(&self) -> impl Iterator<Item = Mode> {
        let alternative = |flag, mode| self.requested.filter(|_| self.flags.has(flag)).map(|_| mode);
        [self.requested, alternative(Flags::OR_PR, Mode::Pr), alternative(Flags::OR_CW, Mode::Cw)].into_iter().flatten()
    }

    /// Withdraws the waiting request, and returns the notice that completes it.
    pub fn cancel(&mut self) -> (Owner, Notice) {
        self.requested = None;
        let refusal = if std::mem::take(&mut self.is_demoted) { Refusal::Demoted } else { Refusal::Cancelled };
        (self.owner, Notice::Completed { lock: self.id, result: Err(refusal) })
    }

    pub fn grant(&mut self, mode: Mode, value: &Value) -> Grant {
        let reads = self.flags.has(Flags::READ_VALUE) && self.granted.is_none_or(|from| reads_value(from, mode));
        (self.granted, self.requested, self.announced) = (Some(mode), None, Mode::Nl);
        let was_demoted = std::mem::take(&mut self.is_demoted);
        Grant { mode, value: reads.then(|| value.clone()), has_updated_value: false, was_demoted }
    }

    /// PR and CW have no order, so a holder of one is told of each request for the other, unless it knows of EX.
    fn expect_request(&mut self, mode: Mode) {
        let is_peer = matches!((self.granted, mode), (Some(Mode::Pr), Mode::Cw) | (Some(Mode::Cw), Mode::Pr));
        if is_peer && self.announced < Mode::Ex {
            self.announced = Mode::Nl;
        }
    }

    fn notify(&mut self, mode: Mode, notices: &mut Notices) {
        if self.flags.has(Flags::NOTIFY) && mode > self.announced {
            self.announced = mode;
            notices.push((self.owner, Notice::Blocking { lock: self.id, mode }));
        }
    }
}

fn writes_value(from: Mode, to: Mode) -> bool {
    from.is_writer() && to <= from
}

fn reads_value(from: Mode, to: Mode) -> bool {
    to >= from && !writes_value(from, to)
}

/// A number of locks for each mode.
#[derive(Default)]
struct Counts([usize; 6]);

impl Counts {
    fn of(modes: impl Iterator<Item = Mode>) -> Counts {
        let mut counts = Counts::default();
        modes.for_each(|mode| counts.0[mode as usize] += 1);
        counts
    }

    /// Returns the highest counted mode that conflicts with `mode`, ignoring one lock in mode `own`.
    fn conflict(&self, mode: Mode, own: Option<Mode>) -> Option<Mode> {
        let is_counted = |other: Mode| self.0[other as usize] > usize::from(own == Some(other));
        Mode::ALL.into_iter().rev().find(|other| is_counted(*other) && !other.is_compatible(mode))
    }

    /// Returns the mode in which a waiting lock can coexist with these granted ones.
    fn grantable(&self, lock: &Lock, rules: CoordinationRules) -> Option<Mode> {
        lock.acceptable_modes().find(|mode| !rules.modes_conflict || self.conflict(*mode, lock.granted).is_none())
    }
}

/// A failed request may leave it changed, and the caller then discards it.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Resource {
    pub value: Value,
    /// Waiting locks appear in the order of their queue.
    pub locks: Vec<Lock>,
}
impl Row for Resource {}

impl Resource {
    pub fn position(&self, owner: Owner, id: LockId) -> Option<usize> {
        self.locks.iter().position(|lock| (lock.owner, lock.id) == (owner, id))
    }

    pub fn waiting(&self) -> usize {
        self.locks.iter().filter(|lock| lock.requested.is_some()).count()
    }

    /// Returns the positions of the waiting locks in the order in which they are served.
    pub fn queue(&self) -> Vec<usize> {
        let mut queue: Vec<usize> = (0..self.locks.len()).filter(|i| self.locks[*i].requested.is_some()).collect();
        queue.sort_by_key(|i| !self.locks[*i].is_converting());
        queue
    }

    fn granted(&self) -> Counts {
        Counts::of(self.locks.iter().filter_map(|lock| lock.granted))
    }

    /// Requests a new lock.
    pub fn request(&mut self, mut lock: Lock, mode: Mode, rules: CoordinationRules) -> Result<Reply, Refusal> {
        let flags = lock.flags;
        if flags.has(Flags::QUEUE_CONVERSION | Flags::DEMOTE_ON_DEADLOCK)
            || flags.has(Flags::EXPEDITE) && mode != Mode::Nl
        {
            return Err(Refusal::Flags);
        }
        lock.requested = Some(mode);
        let may_pass = self.waiting() == 0 || flags.has(Flags::EXPEDITE | Flags::UNORDERED);
        match self.granted().grantable(&lock, rules).filter(|_| may_pass) {
            Some(mode) => {
                let grant = lock.grant(mode, &self.value);
                self.locks.push(lock);
                Ok(Reply::Granted(grant))
            }
            None if flags.has(Flags::TRY) => Err(Refusal::WouldBlock),
            None => Ok(self.enqueue(lock)),
        }
    }

    pub fn convert(
        &mut self,
        position: usize,
        (mode, flags): (Mode, Flags),
        update: &ValueUpdate,
        rules: CoordinationRules,
    ) -> Result<Reply, Refusal> {
        let granted = self.granted();
        let mut lock = self.locks.remove(position);
        let from = lock.granted.filter(|_| lock.requested.is_none()).ok_or(Refusal::Busy)?;
        let is_upward = mode > from || (from, mode) == (Mode::Pr, Mode::Cw);
        if flags.has(Flags::EXPEDITE | Flags::ADOPT) || flags.has(Flags::QUEUE_CONVERSION) && !is_upward {
            return Err(Refusal::Flags);
        }
        (lock.requested, lock.flags) = (Some(mode), flags);
        let must_queue = flags.has(Flags::QUEUE_CONVERSION) && !flags.has(Flags::UNORDERED);
        let may_pass = !must_queue || !self.locks.iter().any(Lock::is_converting);
        if let Some(mode) = granted.grantable(&lock, rules).filter(|_| may_pass) {
            let has_updated_value = writes_value(from, mode) && self.update_value(update);
            let grant = Grant { has_updated_value, ..lock.grant(mode, &self.value) };
            self.locks.insert(position, lock);
            return Ok(Reply::Granted(grant));
        } else if flags.has(Flags::TRY) {
            return Err(Refusal::WouldBlock);
        }
        if flags.has(Flags::DEMOTE_ON_DEADLOCK) && self.is_conversion_deadlock(&lock) {
            (lock.granted, lock.is_demoted) = (Some(Mode::Nl), true);
        }
        match self.is_conversion_deadlock(&lock) && rules.lock_cycles_refused {
            true => Err(Refusal::Deadlock),
            false => Ok(self.enqueue(lock)),
        }
    }

    /// Whether a conversion would wait for another one that cannot be granted before it.
    fn is_conversion_deadlock(&self, lock: &Lock) -> bool {
        let is_first = lock.flags.has(Flags::FIRST_IN_QUEUE);
        let mut others = self.locks.iter().filter(|other| other.is_converting());
        others.any(|other| if is_first { other.blocks(lock) } else { lock.blocks(other) })
    }

    fn enqueue(&mut self, lock: Lock) -> Reply {
        self.locks.iter_mut().for_each(|other| other.expect_request(lock.requested.unwrap_or(Mode::Nl)));
        self.locks.insert(if lock.flags.has(Flags::FIRST_IN_QUEUE) { 0 } else { self.locks.len() }, lock);
        Reply::Queued
    }

    /// Removes a lock, and returns it.
    pub fn unlock(&mut self, position: usize, update: &ValueUpdate) -> Lock {
        let lock = self.locks.remove(position);
        if lock.granted.is_some_and(Mode::is_writer) {
            self.update_value(update);
        }
        lock
    }

    fn update_value(&mut self, update: &ValueUpdate) -> bool {
        match update {
            ValueUpdate::Keep => return false,
            ValueUpdate::Invalidate => self.value.is_invalid = true,
            ValueUpdate::Set(bytes) => {
                let sequence = self.value.sequence.saturating_add(1);
                self.value = Value { bytes: bytes.clone(), sequence, is_invalid: false };
            }
        }
        true
    }

    /// Grants the waiting locks that can be granted, and notifies the locks that block the rest.
    pub fn serve_queues(&mut self, rules: CoordinationRules, notices: &mut Notices) {
        while rules.queues_are_served && self.grant_in_order(rules, notices) {}
        let requested = Counts::of(self.locks.iter().filter_map(|lock| lock.requested));
        for lock in &mut self.locks {
            if let Some(mode) = lock.granted.and_then(|granted| requested.conflict(granted, lock.requested)) {
                lock.notify(mode, notices);
            }
        }
    }

    /// Makes one pass over the queues. Returns true if a conversion may have made room for an earlier one.
    fn grant_in_order(&mut self, rules: CoordinationRules, notices: &mut Notices) -> bool {
        let (mut granted, mut is_blocked, mut has_made_room) = (self.granted(), false, false);
        for position in self.queue() {
            let lock = &mut self.locks[position];
            let may_pass = !is_blocked || lock.flags.has(Flags::UNORDERED);
            let Some(mode) = granted.grantable(lock, rules).filter(|_| may_pass) else {
                is_blocked = true;
                continue;
            };
            let from = lock.granted;
            from.into_iter().for_each(|from| granted.0[from as usize] -= 1);
            granted.0[mode as usize] += 1;
            notices.push((lock.owner, Notice::Completed { lock: lock.id, result: Ok(lock.grant(mode, &self.value)) }));
            has_made_room |= is_blocked && from.is_some();
        }
        has_made_room
    }

    /// Notifies the locks that conflict with a request which did not wait.
    pub fn notify_holders(&mut self, requester: (Owner, LockId), mode: Mode, notices: &mut Notices) {
        let others = self.locks.iter_mut().filter(|lock| (lock.owner, lock.id) != requester);
        let holders = others.filter(|lock| lock.granted.is_some_and(|granted| !granted.is_compatible(mode)));
        for lock in holders {
            lock.expect_request(mode);
            lock.notify(mode, notices);
        }
    }
}
