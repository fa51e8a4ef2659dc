//! The lock table: held locks and waiters for all files.

use super::ranges::Ranges;
use super::rules::LockRules;
use marks::coverage_point;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use types::{InodeId, SessionId};
use wire::locks::{Lock, LockFamily, LockKind, LockOwner, LockResult, TO_END};

/// Maximum number of locks and waiters of one family on one file, since they are all stored in one row.
pub const LOCKS_MAX: usize = 4096;

/// The files in a grace period, each with the only sessions that may get a lock on it.
pub type Barriers = BTreeMap<InodeId, Vec<SessionId>>;

fn is_barred(barriers: &Barriers, ino: InodeId, lock: &Lock) -> bool {
    barriers.get(&ino).is_some_and(|admitted| !admitted.contains(&lock.owner.session))
}

/// Identifies a waiting lock request.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct Ticket {
    /// The waiting session.
    pub session: SessionId,
    /// Request number chosen by the session.
    pub number: u64,
}

/// A waiting lock request.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Wait {
    /// Request number chosen by the session.
    pub number: u64,
    /// The requested lock.
    pub lock: Lock,
}
impl Wait {
    fn ticket(&self) -> Ticket {
        Ticket { session: self.lock.owner.session, number: self.number }
    }
}

/// Locks of one family on one file.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
struct File {
    ranges: Ranges,
    /// Oldest first.
    waits: Vec<Wait>,
    /// How many of its locks [`Table::held_count`] includes.
    counted: usize,
}

/// The held locks and waiters of all files.
#[derive(Clone, Debug, Default)]
pub struct Table {
    files: BTreeMap<(InodeId, LockFamily), File>,
    /// The files that have waiters.
    contended: BTreeSet<(InodeId, LockFamily)>,
    held_count: usize,
    pub(super) rules: LockRules,
    /// Empty between commands.
    pub(super) barriers: Barriers,
}

/// Compares locks and waiters, ignoring the rule switches.
impl PartialEq for Table {
    fn eq(&self, other: &Table) -> bool {
        self.files == other.files
    }
}

/// Returns the locks of other owners that block `lock`.
fn blockers<'a>(ranges: &'a Ranges, lock: &Lock, rules: LockRules) -> impl Iterator<Item = &'a Lock> {
    let session = lock.owner.session;
    let counts = move |h: &&Lock| rules.locks_conflict && (rules.owners_apart || h.owner.session != session);
    ranges.conflicts(lock).filter(counts)
}

impl Table {
    /// Requests a lock. If it is unavailable and `wait` is set, the request waits under that number. Waiters that the
    /// call unblocks, for example by downgrading a write lock, are appended to `granted`.
    ///
    /// As on Linux, a flock(2) lock is released if its conversion fails, and a request that conflicts with no held lock
    /// is granted ahead of existing waiters.
    pub fn request(
        &mut self,
        ino: InodeId,
        family: LockFamily,
        lock: &Lock,
        wait: Option<u64>,
        granted: &mut Vec<Ticket>,
    ) -> LockResult {
        let rules = self.rules;
        let f = self.files.entry((ino, family)).or_default();
        let busy = blockers(&f.ranges, lock, rules).next().copied();
        // A barrier stands for the locks that may be reclaimed, which have no owner yet.
        let reserved = Lock { owner: LockOwner::default(), kind: LockKind::Write, start: 0, end: TO_END, pid: 0 };
        let busy = busy.or(is_barred(&self.barriers, ino, lock).then_some(reserved));
        let Some(busy) = busy else {
            f.ranges.set(lock);
            self.grant_waiters(ino, family, granted);
            self.reindex(ino, family);
            return LockResult::Held;
        };
        if family == LockFamily::Whole && rules.conversions_release && f.ranges.clear(lock.owner, 0, TO_END) {
            coverage_point!("locks.change-released");
            self.grant_waiters(ino, family, granted);
        }
        let answer = match wait {
            None => LockResult::Busy(busy),
            Some(_) if family == LockFamily::Bytes && rules.deadlocks_refused && self.would_deadlock(ino, lock) => {
                coverage_point!("locks.deadlock");
                LockResult::Circle
            }
            Some(number) => {
                let f = self.files.entry((ino, family)).or_default();
                f.waits.push(Wait { number, lock: *lock });
                LockResult::Waits
            }
        };
        self.reindex(ino, family);
        answer
    }
    /// Releases the owner's locks in the byte range.
    pub fn unlock(
        &mut self,
        ino: InodeId,
        family: LockFamily,
        owner: LockOwner,
        bytes: (u64, u64),
        granted: &mut Vec<Ticket>,
    ) {
        let bytes = if self.rules.rest_is_kept { bytes } else { (0, TO_END) };
        let Some(f) = self.files.get_mut(&(ino, family)) else { return };
        if f.ranges.clear(owner, bytes.0, bytes.1) {
            self.grant_waiters(ino, family, granted);
        }
        self.reindex(ino, family);
    }
    /// Returns a lock that conflicts with `lock`, as `F_GETLK` does.
    pub fn test(&self, ino: InodeId, family: LockFamily, lock: &Lock) -> Option<Lock> {
        let f = self.files.get(&(ino, family))?;
        blockers(&f.ranges, lock, self.rules).min_by_key(|h| (h.start, h.owner)).copied()
    }
    /// Cancels a waiting request. Returns true if it was waiting.
    pub fn cancel(&mut self, ino: InodeId, family: LockFamily, ticket: Ticket) -> bool {
        let Some(f) = self.files.get_mut(&(ino, family)) else { return false };
        let before = f.waits.len();
        f.waits.retain(|w| w.ticket() != ticket);
        let found = f.waits.len() != before;
        self.reindex(ino, family);
        found
    }
    /// Returns true if the request with this ticket is waiting.
    pub fn is_waiting(&self, ino: InodeId, family: LockFamily, ticket: Ticket) -> bool {
        self.files.get(&(ino, family)).is_some_and(|f| f.waits.iter().any(|w| w.ticket() == ticket))
    }
    /// Returns true if the file has reached [`LOCKS_MAX`] for this family.
    pub fn is_full(&self, ino: InodeId, family: LockFamily) -> bool {
        self.files.get(&(ino, family)).is_some_and(|f| f.ranges.held().len() + f.waits.len() >= LOCKS_MAX)
    }
    /// Releases all locks of a session and cancels its waits. Returns the affected files and families.
    pub fn end_session(&mut self, over: SessionId, granted: &mut Vec<Ticket>) -> Vec<(InodeId, LockFamily)> {
        let is = |o: &LockOwner| o.session == over;
        let of = |f: &File| f.waits.iter().any(|w| is(&w.lock.owner)) || f.ranges.held().iter().any(|h| is(&h.owner));
        let all: Vec<(InodeId, LockFamily)> = self.files.iter().filter(|(_, f)| of(f)).map(|(at, _)| *at).collect();
        let rules = self.rules;
        for at in &all {
            let Some(f) = self.files.get_mut(at) else { continue };
            if rules.waits_end_with_session {
                let before = f.waits.len();
                f.waits.retain(|w| !is(&w.lock.owner));
                if f.waits.len() != before {
                    coverage_point!("locks.wait-ended-with-session");
                }
            }
            if rules.locks_end_with_session && f.ranges.remove_owners(is) {
                coverage_point!("locks.ended-with-session");
                self.grant_waiters(at.0, at.1, granted);
            }
            self.reindex(at.0, at.1);
        }
        all
    }
    /// Removes all locks and waiters of one family on a file. Returns true if there were any.
    pub fn remove_file(&mut self, ino: InodeId, family: LockFamily) -> bool {
        let Some(f) = self.files.remove(&(ino, family)) else { return false };
        self.held_count -= f.counted;
        self.contended.remove(&(ino, family));
        true
    }
    /// Restores the locks and waiters of a file from its row.
    pub fn load(&mut self, ino: InodeId, family: LockFamily, held: Vec<Lock>, waits: Vec<Wait>) {
        self.files.insert((ino, family), File { ranges: Ranges::load(held), waits, counted: 0 });
        self.index(ino, family);
    }
    /// Returns the locks and waiters of a file, or `None` if it has neither.
    pub fn file(&self, ino: InodeId, family: LockFamily) -> Option<(&[Lock], &[Wait])> {
        self.files.get(&(ino, family)).map(|f| (f.ranges.held(), &f.waits[..]))
    }
    /// Checks that no held locks conflict and that every waiter is blocked by a held lock.
    pub fn check(&self) -> Result<(), String> {
        for ((ino, family), f) in self.contended_files() {
            if let Some(w) = f.waits.iter().find(|w| f.ranges.conflicts(&w.lock).next().is_none()) {
                return Err(format!("inode {ino} {family:?}: {w:?} is waiting although no lock blocks it"));
            }
        }
        self.check_held()
    }
    /// Like [`Self::check`], without the waiters, which a barrier may be holding back.
    pub(super) fn check_held(&self) -> Result<(), String> {
        let contended = self.files.iter().filter(|(_, f)| !f.waits.is_empty()).map(|(at, _)| at);
        if self.held_count != self.held().count() || !contended.eq(&self.contended) {
            return Err("the totals of the lock table differ from its rows".into());
        }
        for ((ino, family), f) in &self.files {
            if f.ranges.is_empty() && f.waits.is_empty() {
                return Err(format!("inode {ino} {family:?}: lock row has no locks or waiters"));
            }
            if let Some(h) = f.ranges.held().iter().find(|h| f.ranges.conflicts(h).next().is_some()) {
                return Err(format!("inode {ino} {family:?}: {h:?} conflicts with another held lock"));
            }
        }
        Ok(())
    }
    /// Returns the files above `ino` that have locks or waiters, once for each family.
    pub fn files_after(&self, ino: InodeId) -> impl Iterator<Item = InodeId> {
        self.files.range((InodeId(ino.0.saturating_add(1)), LockFamily::Bytes)..).map(|((ino, _), _)| *ino)
    }

    /// Returns every held lock with its inode and family.
    pub fn held(&self) -> impl Iterator<Item = (InodeId, LockFamily, &Lock)> {
        self.files.iter().flat_map(|((i, y), f)| f.ranges.held().iter().map(|h| (*i, *y, h)))
    }
    /// Returns the number of held locks.
    pub fn held_count(&self) -> usize {
        self.held_count
    }
    /// Returns every waiter with its inode and family.
    pub fn waits(&self) -> impl Iterator<Item = (InodeId, LockFamily, &Wait)> {
        self.contended_files().flat_map(|((i, y), f)| f.waits.iter().map(|w| (*i, *y, w)))
    }
    /// Returns the sessions that hold a lock that blocks a waiter, each with the file.
    pub fn blocking_sessions(&self) -> BTreeSet<(SessionId, InodeId)> {
        let of = |(at, f): (&(InodeId, LockFamily), &File)| -> Vec<(SessionId, InodeId)> {
            let held = f.waits.iter().flat_map(|w| f.ranges.conflicts(&w.lock));
            held.map(|h| (h.owner.session, at.0)).collect()
        };
        self.contended_files().flat_map(of).collect()
    }

    /// Calls [`Self::grant_waiters`] for all files that have waiters, and returns those files.
    pub(super) fn grant_all_waiters(&mut self, granted: &mut Vec<Ticket>) -> BTreeSet<(InodeId, LockFamily)> {
        let contended = self.contended.clone();
        for (ino, family) in contended.iter().copied() {
            self.grant_waiters(ino, family, granted);
            self.reindex(ino, family);
        }
        contended
    }
    /// Grants the lock to every waiter that is no longer blocked, oldest first.
    fn grant_waiters(&mut self, ino: InodeId, family: LockFamily, granted: &mut Vec<Ticket>) {
        let rules = self.rules;
        let Some(f) = self.files.get_mut(&(ino, family)).filter(|_| rules.waiters_served) else { return };
        let mut i = 0;
        while let Some(w) = f.waits.get(i).copied() {
            if blockers(&f.ranges, &w.lock, rules).next().is_some() || is_barred(&self.barriers, ino, &w.lock) {
                i += 1;
                continue;
            }
            coverage_point!("locks.waiter-served");
            f.waits.remove(i);
            f.ranges.set(&w.lock);
            granted.push(w.ticket());
            // The grant may have downgraded an earlier lock of the same owner and unblocked other waiters.
            i = 0;
        }
    }
    /// Updates the totals after a change of the file's locks, and removes the file if it has none left.
    fn reindex(&mut self, ino: InodeId, family: LockFamily) {
        self.index(ino, family);
        if self.files.get(&(ino, family)).is_some_and(|f| f.ranges.is_empty() && f.waits.is_empty()) {
            self.files.remove(&(ino, family));
        }
    }
    fn index(&mut self, ino: InodeId, family: LockFamily) {
        let Some(f) = self.files.get_mut(&(ino, family)) else { return };
        let held = f.ranges.held().len();
        self.held_count = self.held_count + held - std::mem::replace(&mut f.counted, held);
        match f.waits.is_empty() {
            true => self.contended.remove(&(ino, family)),
            false => self.contended.insert((ino, family)),
        };
    }
    fn contended_files(&self) -> impl Iterator<Item = (&(InodeId, LockFamily), &File)> {
        self.contended.iter().filter_map(|at| self.files.get_key_value(at))
    }
    /// Returns true if waiting for `lock` would close a cycle of owners waiting for byte-range locks.
    fn would_deadlock(&self, ino: InodeId, lock: &Lock) -> bool {
        let owners = |ino: InodeId, lock: &Lock| -> Vec<LockOwner> {
            let f = self.files.get(&(ino, LockFamily::Bytes));
            f.into_iter().flat_map(|f| blockers(&f.ranges, lock, self.rules)).map(|h| h.owner).collect()
        };
        let mut open = owners(ino, lock);
        let mut seen = BTreeSet::new();
        while let Some(o) = open.pop() {
            if o == lock.owner {
                return true;
            }
            if !seen.insert(o) {
                continue;
            }
            let waits = self.waits().filter(|(_, y, w)| *y == LockFamily::Bytes && w.lock.owner == o);
            waits.for_each(|(i, _, w)| open.extend(owners(i, &w.lock)));
        }
        false
    }
}
