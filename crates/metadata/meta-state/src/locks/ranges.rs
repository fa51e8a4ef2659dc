//! Byte-range locks on one file.

use marks::coverage_point;
use wire::locks::{Lock, LockOwner};

/// All locks of one family on one file. Locks of the same owner never overlap, and adjacent ones of the same kind are
/// merged.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Ranges {
    held: Vec<Lock>,
}

impl Ranges {
    /// Builds the set from locks that do not conflict with each other.
    pub fn load(held: Vec<Lock>) -> Ranges {
        Ranges { held }
    }
    /// Returns true if no lock is held.
    pub fn is_empty(&self) -> bool {
        self.held.is_empty()
    }
    /// Returns all held locks in no particular order.
    pub fn held(&self) -> &[Lock] {
        &self.held
    }
    /// Returns the locks of other owners that conflict with `requested`.
    pub fn conflicts(&self, requested: &Lock) -> impl Iterator<Item = &Lock> {
        let requested = *requested;
        let overlaps = move |h: &&Lock| h.start < requested.end && requested.start < h.end;
        self.held
            .iter()
            .filter(move |h| h.owner != requested.owner && h.kind.conflicts(requested.kind))
            .filter(overlaps)
    }
    /// Adds `lock`, replacing whatever its owner held in that range.
    pub fn set(&mut self, lock: &Lock) {
        self.clear(lock.owner, lock.start, lock.end);
        let mut whole = *lock;
        self.held.retain(|h| {
            let touches =
                h.owner == whole.owner && h.kind == whole.kind && h.start <= whole.end && whole.start <= h.end;
            if touches {
                coverage_point!("locks.merged");
                (whole.start, whole.end) = (whole.start.min(h.start), whole.end.max(h.end));
            }
            !touches
        });
        self.held.push(whole);
    }
    /// Releases the owner's locks from `start` to `end`. Returns true if it held any.
    pub fn clear(&mut self, owner: LockOwner, start: u64, end: u64) -> bool {
        let mut rest = vec![];
        let before = self.held.len();
        self.held.retain(|h| {
            let cut = h.owner == owner && h.start < end && start < h.end;
            if cut {
                if h.start < start && end < h.end {
                    coverage_point!("locks.split");
                }
                let parts = [(h.start, start.min(h.end)), (end.max(h.start), h.end)];
                rest.extend(parts.into_iter().filter(|(a, b)| a < b).map(|(a, b)| Lock { start: a, end: b, ..*h }));
            }
            !cut
        });
        let changed = self.held.len() != before;
        self.held.append(&mut rest);
        changed
    }
    /// Removes the locks of all owners that match `predicate`. Returns true if there were any.
    pub fn remove_owners(&mut self, predicate: impl Fn(&LockOwner) -> bool) -> bool {
        let before = self.held.len();
        self.held.retain(|h| !predicate(&h.owner));
        self.held.len() != before
    }
}
