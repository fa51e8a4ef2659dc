//! Cluster-wide file locks held by applications. A lock survives the failure of any metadata server and is released at
//! the latest when its session ends.

mod ranges;
mod rules;
mod table;

pub use rules::LockRules;
pub use table::{Barriers, LOCKS_MAX, Table, Ticket, Wait};

use crate::kv::Kv;
use crate::table::{self as rows, KeyBuf, LOCK, Row, RowError};
use serde::{Deserialize, Serialize};
use types::{InodeId, SessionId};
use wire::locks::{Lock, LockFamily, LockResult};
use wire::names::{MetaError, MetaOp, MetaOutcome};

/// The held locks and the waiters of one lock family on one file.
#[derive(Serialize, Deserialize)]
struct FileRow {
    held: Vec<Lock>,
    /// Oldest first.
    waits: Vec<Wait>,
}
impl Row for FileRow {}

/// In-memory view of all lock rows.
#[derive(Clone, Default)]
pub struct Locks {
    table: Table,
    /// Waiters that were granted their lock since the last call to `take_granted`.
    granted: Vec<Ticket>,
}

fn key(ino: InodeId, family: LockFamily) -> KeyBuf {
    KeyBuf::table(LOCK).u64(ino.0).u8(family as u8)
}

impl Locks {
    /// Reads and validates every row of this module.
    pub fn open<K: Kv>(kv: &K) -> Result<Locks, RowError> {
        let mut x = Locks::default();
        rows::read_all::<FileRow, K>(kv, LOCK, |mut k, row| {
            let ino = InodeId(k.u64()?);
            let family = match k.u8()? {
                0 => LockFamily::Bytes,
                1 => LockFamily::Whole,
                _ => return None,
            };
            x.table.load(ino, family, row.held, row.waits);
            k.end(())
        })?;
        Ok(x)
    }
    fn write<K: Kv>(&self, kv: &mut K, ino: InodeId, family: LockFamily) {
        match self.table.file(ino, family) {
            Some((held, waits)) => {
                rows::put(kv, &key(ino, family), &FileRow { held: held.to_vec(), waits: waits.to_vec() });
            }
            None => drop(kv.delete(&key(ino, family))),
        }
    }

    /// Replaces the rule switches. For tests only.
    pub fn set_rules(&mut self, rules: LockRules) {
        self.table.rules = rules;
    }
    /// Returns the active rule switches.
    pub fn rules(&self) -> LockRules {
        self.table.rules
    }

    /// Runs `change`, during which the barriers keep other sessions from getting locks.
    pub fn behind<T>(&mut self, barriers: Barriers, change: impl FnOnce(&mut Locks) -> T) -> T {
        self.table.barriers = barriers;
        let result = change(self);
        self.table.barriers.clear();
        result
    }
    /// Grants the locks that only a barrier has held back.
    pub fn grant_all_waiters<K: Kv>(&mut self, kv: &mut K) {
        for (ino, family) in self.table.grant_all_waiters(&mut self.granted) {
            self.write(kv, ino, family);
        }
    }

    /// Applies a lock operation from `session`.
    pub fn apply<K: Kv>(&mut self, kv: &mut K, op: &MetaOp, session: SessionId) -> Result<MetaOutcome, MetaError> {
        let (ino, family, answer) = match op {
            MetaOp::Lock { ino, family, lock, wait } => {
                if !is_valid(lock, *family, session) {
                    return Err(MetaError::Invalid);
                }
                if self.table.is_full(*ino, *family) {
                    return Err(MetaError::LocksFull);
                }
                (*ino, *family, Some(self.table.request(*ino, *family, lock, *wait, &mut self.granted)))
            }
            MetaOp::Unlock { ino, family, owner, start, end } => {
                if owner.session != session || start >= end {
                    return Err(MetaError::Invalid);
                }
                self.table.unlock(*ino, *family, *owner, (*start, *end), &mut self.granted);
                (*ino, *family, None)
            }
            MetaOp::Unwait { ino, family, number } => {
                let waited = self.table.cancel(*ino, *family, Ticket { session, number: *number });
                (*ino, *family, Some(if waited { LockResult::Waits } else { LockResult::Held }))
            }
            _ => return Err(MetaError::Invalid),
        };
        self.write(kv, ino, family);
        Ok(answer.map_or(MetaOutcome::Done, MetaOutcome::Lock))
    }
    /// Evaluates a lock query. Returns `None` if `op` is not a lock query.
    pub fn query(&self, op: &MetaOp) -> Option<Result<MetaOutcome, MetaError>> {
        match op {
            MetaOp::TestLock { ino, family, lock } => {
                let busy = self.table.test(*ino, *family, lock).map_or(LockResult::Held, LockResult::Busy);
                Some(Ok(MetaOutcome::Lock(busy)))
            }
            MetaOp::Waiting { ino, family, session, number } => {
                let ticket = Ticket { session: *session, number: *number };
                let waits = self.table.is_waiting(*ino, *family, ticket);
                Some(Ok(MetaOutcome::Lock(if waits { LockResult::Waits } else { LockResult::Held })))
            }
            _ => None,
        }
    }
    /// Releases all locks of a session and cancels its waits.
    pub fn end_session<K: Kv>(&mut self, kv: &mut K, session: SessionId) {
        for (ino, family) in self.table.end_session(session, &mut self.granted) {
            self.write(kv, ino, family);
        }
    }
    /// Removes all locks and waits on a deleted inode.
    pub fn remove_file<K: Kv>(&mut self, kv: &mut K, ino: InodeId) {
        for family in [LockFamily::Bytes, LockFamily::Whole] {
            if self.table.remove_file(ino, family) {
                kv.delete(&key(ino, family));
            }
        }
    }
    /// Returns the waiters that were granted their lock since the last call.
    pub fn take_granted(&mut self) -> Vec<Ticket> {
        std::mem::take(&mut self.granted)
    }
    /// Returns the lock table.
    pub fn table(&self) -> &Table {
        &self.table
    }

    /// Checks that the in-memory table matches the rows and satisfies its invariants.
    pub fn check<K: Kv>(&self, kv: &K, has_barriers: bool) -> Result<(), String> {
        let read = Locks::open(kv).map_err(|e| e.to_string())?;
        if read.table != self.table {
            return Err("in-memory locks differ from the lock rows".into());
        }
        if has_barriers { self.table.check_held() } else { self.table.check() }
    }
}

/// Returns true if the lock has a valid range for its family and belongs to `session`.
fn is_valid(lock: &Lock, family: LockFamily, session: SessionId) -> bool {
    let whole = lock.start == 0 && lock.end == wire::locks::TO_END;
    lock.owner.session == session && lock.start < lock.end && (family == LockFamily::Bytes || whole)
}
