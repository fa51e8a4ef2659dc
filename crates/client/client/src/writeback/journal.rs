//! The changes that are not committed yet. The newest are in the open batch. Batches are sealed whole and committed one at
//! a time, so the cluster always has a prefix of the changes.

use std::collections::{BTreeSet, VecDeque};
use types::{InodeId, Nanos};
use wire::directories::{Batch, InodeUpdate, NameChange};

/// How long a change waits for others to share its batch.
const BATCH_DELAY: Nanos = Nanos::from_millis(50);
/// A batch is sealed at this many name changes or inodes. This bounds a log entry at about a megabyte.
const NAMES_MAX: usize = 256;
const INODES_MAX: usize = 512;
/// Changes wait while this many batches are sealed.
const SEALED_MAX: usize = 16;

/// A batch with what follows its commit.
#[derive(Debug, Default)]
pub(super) struct Sealed {
    pub batch: Batch,
    /// All inodes that it changes.
    pub inodes: BTreeSet<InodeId>,
    /// Removed files whose buffered writes are no longer needed then.
    pub discards: Vec<InodeId>,
}

#[derive(Debug, Default)]
pub(super) struct Journal {
    epoch: u32,
    committed: u64,
    sealed: VecDeque<Sealed>,
    open: Sealed,
    /// The inodes whose attributes the open batch must carry.
    updated: BTreeSet<InodeId>,
    /// When the open batch got its first change.
    opened_at: Option<Nanos>,
    /// An operation waits for this batch.
    needed: u64,
    /// When the first sealed batch was last sent.
    pub sent_at: Option<Nanos>,
    /// When the leases must be renewed.
    pub renew_at: Nanos,
}

impl Journal {
    /// Continues after the leases have been revoked.
    pub fn resume(epoch: u32, committed: u64) -> Journal {
        Journal { epoch, committed, ..Journal::default() }
    }
    pub fn epoch(&self) -> u32 {
        self.epoch
    }
    pub fn sealed(&self) -> impl DoubleEndedIterator<Item = &Batch> {
        self.sealed.iter().map(|sealed| &sealed.batch)
    }
    pub fn open_names(&self) -> &[(i64, NameChange)] {
        &self.open.batch.names
    }
    pub fn updated(&self) -> impl Iterator<Item = InodeId> {
        self.updated.iter().copied()
    }
    pub fn is_updated(&self, ino: InodeId) -> bool {
        self.updated.contains(&ino)
    }
    pub fn committed(&self) -> u64 {
        self.committed
    }
    pub fn open_number(&self) -> u64 {
        self.committed + self.sealed.len() as u64 + 1
    }
    /// The last batch that has or will have any of the changes so far.
    pub fn newest(&self) -> u64 {
        let has_changes = |sealed: &Sealed| !sealed.inodes.is_empty();
        let newest = self.sealed.iter().chain([&self.open]).enumerate().filter(|(_, s)| has_changes(s)).last();
        self.committed + newest.map_or(0, |(index, _)| index as u64 + 1)
    }
    /// Returns true if this batch is committed, and otherwise has it sent without delay.
    pub fn ensure_committed(&mut self, number: u64) -> bool {
        self.needed = self.needed.max(number);
        number <= self.committed
    }
    /// Whether the open batch leaves an unlinked file open.
    pub fn has_orphans(&self) -> bool {
        let keeps = |change: &NameChange| {
            matches!(change, NameChange::Unlink { keep: true, .. } | NameChange::Rename { keep: true, .. })
        };
        self.open.batch.names.iter().any(|(_, change)| keeps(change))
    }
    pub fn is_backlogged(&self) -> bool {
        self.sealed.len() >= SEALED_MAX
    }
    pub fn is_open_batch_full(&self) -> bool {
        self.open.batch.names.len() >= NAMES_MAX || self.open.inodes.len() >= INODES_MAX
    }
    /// When the next batch must be sent for the sake of changes.
    pub fn due(&self) -> Nanos {
        match self.sealed.is_empty() && self.needed <= self.committed {
            true => self.opened_at.map_or(Nanos::NEVER, |at| at + BATCH_DELAY),
            false => Nanos::ZERO,
        }
    }

    pub fn note_pending(&mut self, now: Nanos) {
        self.opened_at.get_or_insert(now);
    }
    pub fn note_inode(&mut self, ino: InodeId, is_updated: bool, now: Nanos) {
        self.open.inodes.insert(ino);
        self.updated.extend(is_updated.then_some(ino));
        self.note_pending(now);
    }
    pub fn push(&mut self, time: i64, change: NameChange) {
        self.open.batch.names.push((time, change));
    }
    /// Records that the open batch removes an inode for good.
    pub fn forget_update(&mut self, ino: InodeId) {
        self.updated.remove(&ino);
    }
    pub fn discard_after_commit(&mut self, ino: InodeId, now: Nanos) {
        self.open.discards.push(ino);
        self.note_pending(now);
    }

    pub fn seal(&mut self, update_of: impl FnMut(InodeId) -> Option<InodeUpdate>) {
        let mut sealed = std::mem::take(&mut self.open);
        (sealed.batch.epoch, sealed.batch.number) = (self.epoch, self.open_number());
        sealed.batch.updates = std::mem::take(&mut self.updated).into_iter().filter_map(update_of).collect();
        self.sealed.push_back(sealed);
        self.opened_at = None;
    }
    /// Adds a batch that was not made here, and returns its number.
    pub fn push_sealed(&mut self, batch: Batch) -> u64 {
        let (epoch, number) = (self.epoch, self.open_number());
        self.sealed.push_back(Sealed { batch: Batch { epoch, number, ..batch }, ..Sealed::default() });
        number
    }
    /// The batch that is committed next.
    pub fn first(&mut self) -> Option<&mut Batch> {
        self.sealed.front_mut().map(|sealed| &mut sealed.batch)
    }
    pub fn is_in_flight(&self, epoch: u32, number: u64) -> bool {
        self.sent_at.is_some() && (epoch, number) == (self.epoch, self.committed + 1)
    }
    pub fn on_committed(&mut self) -> Sealed {
        self.committed += 1;
        self.sent_at = None;
        self.sealed.pop_front().unwrap_or_default()
    }
}
