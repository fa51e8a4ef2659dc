//! Models a mount's local lock handling. It tracks which owners may hold locks, releases their locks at close, and
//! fails further I/O on a file whose locks were lost with the session.

use crate::lock_op::LockOp;
use client::{LockAction, LockCall};
use std::collections::{BTreeMap, BTreeSet};
use types::InodeId;
use wire::locks::{LockFamily, TO_END};

/// The action to take for a lock operation.
pub enum LockStep {
    /// Complete the operation immediately.
    Nothing,
    /// Fail the operation, because the file's locks were lost.
    Lost,
    /// Cancel the wait with this ticket.
    Unwait(u64),
    /// Submit these calls to the metadata cluster. The application waits for the first.
    Submit(Vec<LockCall>),
}

/// The lock state of one client's applications.
#[derive(Default)]
pub struct Locking {
    /// The owners that have each file open.
    open: BTreeMap<InodeId, BTreeSet<u64>>,
    /// The owners that may hold locks.
    holders: BTreeSet<(InodeId, LockFamily, u64)>,
    /// The ticket of each waiting owner's request.
    waits: BTreeMap<u64, u64>,
    /// Files on which locks were held when a session ended.
    lost: BTreeSet<InodeId>,
}

impl Locking {
    /// Records a lock operation and returns the action to take.
    pub fn begin(&mut self, ticket: u64, ino: InodeId, owner: u64, op: LockOp) -> LockStep {
        self.open.entry(ino).or_default().insert(owner);
        match op {
            LockOp::Set { .. } if self.are_lost(ino) => return LockStep::Lost,
            LockOp::Set { family, wait, .. } => {
                self.holders.insert((ino, family, owner));
                if wait {
                    self.waits.insert(owner, ticket);
                }
            }
            LockOp::Test { .. } | LockOp::Clear { .. } => {}
            LockOp::Cancel => return self.waits.get(&owner).map_or(LockStep::Nothing, |t| LockStep::Unwait(*t)),
            LockOp::Close => return self.close(ino, owner),
        }
        LockStep::Submit(vec![call(ino, owner, op)])
    }
    fn close(&mut self, ino: InodeId, owner: u64) -> LockStep {
        if let Some(open) = self.open.get_mut(&ino) {
            open.remove(&owner);
            if open.is_empty() {
                self.lost.remove(&ino);
            }
        }
        let families =
            [LockFamily::Bytes, LockFamily::Whole].into_iter().filter(|f| self.holders.remove(&(ino, *f, owner)));
        let clear = |family| call(ino, owner, LockOp::Clear { family, start: 0, end: TO_END });
        let calls: Vec<LockCall> = families.map(clear).collect();
        if calls.is_empty() { LockStep::Nothing } else { LockStep::Submit(calls) }
    }
    /// Records that a lock operation has completed.
    pub fn ended(&mut self, owner: u64, ticket: u64) {
        if self.waits.get(&owner) == Some(&ticket) {
            self.waits.remove(&owner);
        }
    }
    /// Returns true if the file's locks were lost, so that further I/O would be unprotected.
    pub fn are_lost(&self, ino: InodeId) -> bool {
        self.lost.contains(&ino)
    }
    /// Marks all locks as lost.
    pub fn session_lost(&mut self) {
        self.lost.extend(std::mem::take(&mut self.holders).into_iter().map(|(ino, ..)| ino));
    }
}

/// Translates an application's lock operation into a client call.
pub fn call(ino: InodeId, owner: u64, op: LockOp) -> LockCall {
    let whole = (LockFamily::Bytes, 0, TO_END, LockAction::Clear);
    let (family, start, end, action) = match op {
        LockOp::Set { family, kind, start, end, wait } => (family, start, end, LockAction::Set { kind, wait }),
        LockOp::Test { family, kind, start, end } => (family, start, end, LockAction::Test { kind }),
        LockOp::Clear { family, start, end } => (family, start, end, LockAction::Clear),
        LockOp::Cancel | LockOp::Close => whole,
    };
    LockCall { ino, family, key: owner, pid: owner as u32, start, end, wish: action }
}
