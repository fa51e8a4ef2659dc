//! fcntl(2) and flock(2) locks, which the metadata cluster manages for all hosts.
//!
//! The kernel reports when a process closes a file (FLUSH, with the lock owner) and when an open file description is
//! released (RELEASE), but not which locks to release. This module therefore tracks the owners that may hold locks.

use crate::held_ranges::HeldRanges;
use crate::pending::Continuation;
use crate::sync::SyncCall;
use crate::system::{FileSystem, Shell};
use client::{ClientOp, LockAction, LockCall};
use fuse::Errno;
use fuse::reply::Reply;
use fuse::request::{Lock, LockKind};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use types::{InodeId, Nanos};
use wire::locks::{LockFamily, LockResult, TO_END};

/// The offset the kernel uses for a lock that extends to the end of the file.
const LAST: u64 = i64::MAX as u64;
/// An NFS server unlocks a file before it closes it, unless it has crashed. The locks then stay this long, so that the share's
/// grace period starts first.
const LINGER_TIME: Nanos = Nanos::from_secs(10);

/// A file, a lock family, and the kernel's id of a process or an open file description.
pub(crate) type Owner = (InodeId, LockFamily, u64);

/// A request to set or clear a lock.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LockRequest {
    call: LockCall,
    fh: u64,
    /// The owner may have held locks on the file before this request.
    held_before: bool,
}

impl LockRequest {
    pub fn is_blocking(&self) -> bool {
        matches!(self.call.wish, LockAction::Set { wait: true, .. })
    }
    fn owner(&self) -> Owner {
        (self.call.ino, self.call.family, self.call.key)
    }
}

/// What one owner has done since it last closed the file.
#[derive(Default)]
struct OwnerState {
    /// The handles through which it has locked.
    handles: BTreeSet<u64>,
    /// What it has locked or is requesting. Only these ranges are affected by the loss of the session.
    ranges: HeldRanges,
}

/// The owners that may hold locks through this mount.
#[derive(Default)]
pub(crate) struct Locks {
    owners: BTreeMap<Owner, OwnerState>,
    /// The owners by handle. Locks of an open file description end with it, and RELEASE is the only notice of that.
    by_handle: BTreeMap<u64, BTreeSet<Owner>>,
    /// Files whose locks were lost with the session. Their applications still assume that they hold the locks.
    lost: BTreeSet<InodeId>,
    /// The owners whose locks have outlasted their files, each with the time of its release, oldest first.
    lingering: VecDeque<(Nanos, Owner)>,
}

impl Locks {
    /// Records that `owner` locks through `fh`, and returns its ranges.
    fn record(&mut self, fh: u64, owner: Owner) -> &mut HeldRanges {
        self.by_handle.entry(fh).or_default().insert(owner);
        let state = self.owners.entry(owner).or_default();
        state.handles.insert(fh);
        &mut state.ranges
    }
    /// Removes an owner that no longer holds locks on this file, and returns true if it may have held any. Its handles
    /// can live on in other processes, and their release must not affect the locks it takes later.
    fn remove_owner(&mut self, owner: Owner) -> bool {
        let Some(state) = self.owners.remove(&owner) else { return false };
        for fh in state.handles {
            self.by_handle.get_mut(&fh).map(|owners| owners.remove(&owner));
        }
        true
    }
    /// Removes a released handle and returns the owners whose locks end with it, each with whether it has any. The kernel
    /// reuses the id of an open file without waiting for RELEASE, so the same id may already hold locks through a
    /// newer handle.
    fn released(&mut self, fh: u64) -> Vec<(Owner, bool)> {
        let mut ended = Vec::new();
        for owner in self.by_handle.remove(&fh).unwrap_or_default() {
            if self.owners.get_mut(&owner).is_some_and(|o| o.handles.remove(&fh) && o.handles.is_empty()) {
                ended.extend(self.owners.remove(&owner).map(|state| (owner, !state.ranges.is_empty())));
            }
        }
        ended
    }
    /// Returns true if the file's locks were lost, so that further I/O would run without the protection the application
    /// expects.
    pub fn are_lost(&self, ino: InodeId) -> bool {
        self.lost.contains(&ino)
    }
    /// Clears the lost state once no application has the file open.
    pub fn closed(&mut self, ino: InodeId) {
        self.lost.remove(&ino);
    }
    /// Returns when the next lingering lock is released.
    pub fn deadline(&self) -> Nanos {
        self.lingering.front().map_or(Nanos::NEVER, |(at, _)| *at)
    }
    /// Marks all locks as lost.
    pub fn session_lost(&mut self) {
        let holders = std::mem::take(&mut self.owners).into_iter().filter(|(_, o)| !o.ranges.is_empty());
        self.lost.extend(holders.map(|((ino, ..), _)| ino));
        self.by_handle.clear();
    }
}

fn family(l: &Lock) -> LockFamily {
    if l.flock { LockFamily::Whole } else { LockFamily::Bytes }
}
fn call(ino: InodeId, l: &Lock, wait: bool, test: bool) -> LockCall {
    let kind = |k| match (test, k) {
        (true, kind) => LockAction::Test { kind },
        (false, kind) => LockAction::Set { kind, wait },
    };
    let action = match l.kind {
        LockKind::Unlock => LockAction::Clear,
        LockKind::Read => kind(wire::locks::LockKind::Read),
        LockKind::Write => kind(wire::locks::LockKind::Write),
    };
    let (start, end) = match l.flock {
        true => (0, TO_END),
        false => (l.start, if l.end >= LAST { TO_END } else { l.end + 1 }),
    };
    LockCall { ino, family: family(l), key: l.owner, pid: l.pid, start, end, wish: action }
}
fn clear(ino: InodeId, family: LockFamily, key: u64) -> LockCall {
    LockCall { ino, family, key, pid: 0, start: 0, end: TO_END, wish: LockAction::Clear }
}

impl FileSystem {
    pub(crate) fn set_lock(&mut self, unique: u64, ino: InodeId, l: &Lock, wait: bool, sh: &mut impl Shell) {
        if self.locks.are_lost(ino) && l.kind != LockKind::Unlock {
            return sh.reply(unique, Reply::error(Errno::IO));
        }
        let (call, owner) = (call(ino, l, wait, false), (ino, family(l), l.owner));
        let request = LockRequest { call, fh: l.fh, held_before: self.locks.owners.contains_key(&owner) };
        if l.kind != LockKind::Unlock {
            self.locks.record(l.fh, owner).request(unique);
        } else if let Some(state) = self.locks.owners.get_mut(&owner) {
            state.ranges.unlock(call.start..call.end);
        }
        self.submit(sh, unique, ClientOp::Lock(call), Continuation::Locked(Box::new(request)));
    }
    pub(crate) fn test_lock(&mut self, unique: u64, ino: InodeId, l: &Lock, sh: &mut impl Shell) {
        let call = call(ino, l, false, true);
        if call.wish == LockAction::Clear {
            return sh.reply(unique, Reply::error(Errno::INVAL));
        }
        self.submit(sh, unique, ClientOp::Lock(call), Continuation::LockTested(Box::new(call)));
    }
    /// Returns true if the conflicting lock belongs to a file that has been closed here. The kernel does not wait for RELEASE, and
    /// the leader reports a conflict before it has committed the release. The application must not see that lock any more.
    fn is_conflict_obsolete(&self, call: &LockCall, answer: LockResult, sh: &impl Shell) -> bool {
        matches!(answer, LockResult::Busy(lock) if lock.owner.session == sh.session()
            && self.pending.is_releasing_locks((call.ino, call.family, lock.owner.key)))
    }
    pub(crate) fn complete_lock(
        &mut self,
        unique: u64,
        request: &LockRequest,
        answer: LockResult,
        sh: &mut impl Shell,
    ) {
        if self.is_conflict_obsolete(&request.call, answer, sh) {
            return self.submit(sh, unique, ClientOp::Lock(request.call), Continuation::Locked(Box::new(*request)));
        }
        if let Some(state) = self.locks.owners.get_mut(&request.owner()) {
            state.ranges.end_request(unique);
        }
        match answer {
            LockResult::Held => {
                // Another thread of the owner may have closed a descriptor during the wait.
                self.locks.record(request.fh, request.owner()).lock(request.call.start..request.call.end);
                sh.reply(unique, Reply::empty());
            }
            LockResult::Busy(_) => sh.reply(unique, Reply::error(Errno::AGAIN)),
            LockResult::Circle => sh.reply(unique, Reply::error(Errno::DEADLK)),
            LockResult::Waits => sh.reply(unique, Reply::error(Errno::INTR)),
        }
    }
    pub(crate) fn complete_lock_test(&mut self, unique: u64, call: &LockCall, answer: LockResult, sh: &mut impl Shell) {
        if self.is_conflict_obsolete(call, answer, sh) {
            return self.submit(sh, unique, ClientOp::Lock(*call), Continuation::LockTested(Box::new(*call)));
        }
        let conflict = match answer {
            LockResult::Busy(l) => {
                let kind = match l.kind {
                    wire::locks::LockKind::Read => LockKind::Read,
                    wire::locks::LockKind::Write => LockKind::Write,
                };
                let end = if l.end == TO_END { LAST } else { l.end - 1 };
                // The PID of a process on another host is meaningless here.
                let pid = if sh.session() == l.owner.session { l.pid } else { 0 };
                Lock { fh: 0, owner: 0, flock: false, kind, start: l.start, end, pid }
            }
            _ => Lock { fh: 0, owner: 0, flock: false, kind: LockKind::Unlock, start: call.start, end: LAST, pid: 0 },
        };
        sh.reply(unique, Reply::lock(&conflict));
    }
    /// A lock was granted after its request was abandoned. If it may overlap one that the owner still relies on, it stays until
    /// the owner unlocks or closes the file.
    pub(crate) fn release_abandoned_lock(&mut self, request: &LockRequest, sh: &mut impl Shell) {
        if !(request.held_before && self.locks.owners.contains_key(&request.owner())) {
            self.background(sh, ClientOp::Lock(LockCall { wish: LockAction::Clear, ..request.call }));
        }
    }
    /// Handles close(2), which releases all byte-range locks of the process on the file, whichever handle set them.
    pub(crate) fn close(&mut self, unique: u64, ino: InodeId, fh: u64, owner: u64, sh: &mut impl Shell) {
        if !self.locks.remove_owner((ino, LockFamily::Bytes, owner)) {
            return self.sync(unique, SyncCall::Close { ino, fh }, sh);
        }
        self.submit(
            sh,
            unique,
            ClientOp::Lock(clear(ino, LockFamily::Bytes, owner)),
            Continuation::Unlocked { ino, fh },
        );
    }
    /// Releases all locks that were set through a released handle.
    pub(crate) fn unlock_all(&mut self, fh: u64, sh: &mut impl Shell) {
        for (owner @ (ino, family, key), has_locks) in self.locks.released(fh) {
            if has_locks && self.settings.is_nfs_share {
                self.locks.lingering.push_back((self.now + LINGER_TIME, owner));
            } else {
                self.submit(sh, 0, ClientOp::Lock(clear(ino, family, key)), Continuation::LocksReleased(owner));
            }
        }
    }
    pub(crate) fn release_lingering_locks(&mut self, sh: &mut impl Shell) {
        while self.locks.deadline() <= self.now
            && let Some((_, owner @ (ino, family, key))) = self.locks.lingering.pop_front()
        {
            // A new open file with the same id has inherited the locks, and releases them with its own.
            if !self.locks.owners.contains_key(&owner) {
                self.background(sh, ClientOp::Lock(clear(ino, family, key)));
            }
        }
    }
}
