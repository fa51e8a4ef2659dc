//! Read-ahead of directory leases. A command that changes a whole tree would otherwise wait for one commit per directory.

use std::collections::BTreeSet;
use types::{InodeId, Nanos};

/// Requests and changes that follow each other within this time belong to one walk.
const GAP: Nanos = Nanos::from_millis(500);
/// The step with which the read-ahead starts, unless the listings show earlier that this is a walk.
const FIRST_STEP: u32 = 3;
/// The number of directories that are requested at first, and the fewest that are worth a batch of their own.
const WINDOW: usize = 16;
/// Each further step allows this many more.
const GAIN: usize = 4;
/// The most directories that are held ahead of the application, and the number of their entries that stops the requests.
const AHEAD_MAX: usize = 256;
const AHEAD_ENTRIES_MAX: usize = 1 << 13;
/// The walk starts afresh when it has seen this many directories.
const SEEN_MAX: usize = 1 << 14;

#[derive(Debug, Default)]
pub(super) struct Walk {
    /// The number of directories that the application has begun to change, and when it entered the last.
    steps: (u32, Nanos),
    /// The subdirectories in recent grants and listings, and when the last was added.
    seen: (BTreeSet<InodeId>, Nanos),
    /// Those that have not been requested. A depth-first walk reaches the last one first.
    frontier: Vec<InodeId>,
    /// The directory that was listed last, if it was itself found in a listing or a grant.
    descended: Option<InodeId>,
    /// The directories that were requested ahead and have not been changed.
    ahead: BTreeSet<InodeId>,
    /// How many more may be requested.
    allowance: usize,
}

impl Walk {
    fn expire(&mut self, now: Nanos) {
        if now.since(self.steps.1.max(self.seen.1)) >= GAP || self.seen.0.len() >= SEEN_MAX {
            *self = Walk::default();
        } else if now.since(self.steps.1) >= GAP {
            (self.steps.0, self.allowance) = (0, 0);
        }
    }
    /// Records the subdirectories of one directory, in the order of their names.
    pub fn discover(&mut self, subdirectories: impl DoubleEndedIterator<Item = InodeId>, now: Nanos) {
        self.expire(now);
        for ino in subdirectories.rev() {
            if self.seen.0.insert(ino) {
                self.seen.1 = now;
                self.frontier.push(ino);
            }
        }
    }
    pub fn on_listed(
        &mut self,
        directory: InodeId,
        subdirectories: impl DoubleEndedIterator<Item = InodeId>,
        now: Nanos,
    ) {
        self.discover(subdirectories, now);
        self.descended = self.seen.0.contains(&directory).then_some(directory);
    }
    /// Records that an operation has to wait for the lease on this inode's directory.
    pub fn on_requested(&mut self, ino: InodeId, now: Nanos) {
        self.expire(now);
        self.ahead.remove(&ino);
        self.step(self.descended == Some(ino), now);
    }
    pub fn on_changed(&mut self, directory: InodeId, now: Nanos) {
        if self.ahead.remove(&directory) {
            self.step(true, now);
        }
    }
    fn step(&mut self, is_certain: bool, now: Nanos) {
        let before = self.steps.0;
        self.steps = (before.saturating_add(1).max(if is_certain { FIRST_STEP } else { 0 }), now);
        if self.steps.0 >= FIRST_STEP {
            self.allowance = AHEAD_MAX.min(self.allowance + if before < FIRST_STEP { WINDOW } else { GAIN });
        }
    }

    fn room(&self) -> usize {
        self.allowance.min(AHEAD_MAX - self.ahead.len())
    }
    /// Whether a batch should be sent although no operation waits for it.
    pub fn is_due(&self) -> bool {
        self.room() >= WINDOW && !self.frontier.is_empty()
    }
    /// Returns up to `limit` directories to request with the next batch. All earlier requests have been answered.
    /// `entries_of` returns the size of a directory that is held or requested.
    pub fn take(&mut self, limit: usize, entries_of: impl Fn(InodeId) -> Option<usize>, now: Nanos) -> Vec<InodeId> {
        self.expire(now);
        let is_held = |ino: InodeId| entries_of(ino).is_some();
        self.ahead.retain(|ino| is_held(*ino));
        if limit == 0 || self.ahead.iter().filter_map(|ino| entries_of(*ino)).sum::<usize>() >= AHEAD_ENTRIES_MAX {
            self.allowance = 0;
        }
        let count = self.room().min(limit);
        let taken: Vec<InodeId> =
            std::iter::from_fn(|| self.frontier.pop()).filter(|ino| !is_held(*ino)).take(count).collect();
        self.allowance -= taken.len();
        self.ahead.extend(&taken);
        taken
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Nanos = Nanos::from_secs(10);

    fn inodes(numbers: std::ops::Range<u64>) -> impl DoubleEndedIterator<Item = InodeId> {
        numbers.map(InodeId)
    }

    #[test]
    fn a_listing_and_a_change_are_no_walk() {
        let mut walk = Walk::default();
        walk.on_listed(InodeId(1), inodes(2..100), NOW);
        walk.on_requested(InodeId(1), NOW);
        walk.on_requested(InodeId(2), NOW);
        assert_eq!(walk.take(64, |_| None, NOW), []);
        walk.on_requested(InodeId(3), NOW + GAP);
        assert_eq!(walk.take(64, |_| None, NOW + GAP), []);
    }

    #[test]
    fn only_directories_that_are_changed_earn_further_requests() {
        let mut walk = Walk::default();
        walk.on_listed(InodeId(1), inodes(2..100), NOW);
        walk.on_listed(InodeId(2), inodes(0..0), NOW);
        walk.on_requested(InodeId(2), NOW);
        assert_eq!(walk.take(64, |ino| (ino == InodeId(2)).then_some(0), NOW), inodes(3..19).collect::<Vec<_>>());
        for ino in inodes(3..7) {
            assert!(!walk.is_due());
            walk.on_changed(ino, NOW);
            walk.on_changed(ino, NOW);
        }
        assert!(walk.is_due());
        assert_eq!(walk.take(64, |ino| (ino < InodeId(19)).then_some(10), NOW), inodes(19..35).collect::<Vec<_>>());
        inodes(7..11).for_each(|ino| walk.on_changed(ino, NOW));
        assert_eq!(walk.take(64, |ino| (ino < InodeId(35)).then_some(1000), NOW), [], "too many entries are held");
        assert!(!walk.is_due());
    }
}
