//! Divides the measured size of each chunk among its holders. It does no I/O.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::AddAssign;
use wire::holders::{DataHolder, ReplicaSize, SpaceOwner, StoredChunk, StoredFile, StripeContent};

/// Bytes on the chunk servers.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Amount {
    pub used: u64,
    /// The part that is certain to return when the holder is deleted. Other holders may need the rest too.
    pub freeable: u64,
}

impl AddAssign for Amount {
    fn add_assign(&mut self, other: Amount) {
        self.used += other.used;
        self.freeable += other.freeable;
    }
}

/// Returns the holders of a file's snapshots.
pub(super) fn snapshot_holders(file: &StoredFile) -> BTreeSet<DataHolder> {
    file.snapshots.iter().map(|(_, holder)| *holder).collect()
}

/// Returns the part of `bytes` that `part` is of `whole`.
pub(super) fn share(bytes: u64, part: u64, whole: u64) -> u64 {
    (u128::from(bytes) * u128::from(part.min(whole))).checked_div(whole.into()).unwrap_or(0) as u64
}

#[derive(Default)]
pub(super) struct Tally(BTreeMap<(SpaceOwner, DataHolder), Amount>);

impl Tally {
    /// Adds a chunk whose members together have this `size`. If its file has snapshots of several holders, `exclusive` has the
    /// old content that only one of them needs.
    pub fn add(&mut self, file: &StoredFile, chunk: &StoredChunk, size: ReplicaSize, exclusive: &[(DataHolder, u64)]) {
        let total = size.current + size.old;
        let current = match &chunk.stripe {
            Some(content) => total - self.add_old_in_stripe(file, content, total),
            None => {
                self.add_old_in_replicas(file, size.old, exclusive);
                size.current
            }
        };
        self.put(file, file.holder, current, !chunk.is_shared);
    }

    fn add_old_in_replicas(&mut self, file: &StoredFile, mut old: u64, exclusive: &[(DataHolder, u64)]) {
        for (holder, bytes) in exclusive {
            let bytes = old.min(*bytes);
            self.put(file, *holder, bytes, true);
            old -= bytes;
        }
        // What several holders need goes to the first, which is the one that the user controls most directly.
        let holders = snapshot_holders(file);
        self.put(file, holders.first().copied().unwrap_or(DataHolder::Removal), old, holders.len() < 2);
    }

    /// Returns the bytes of the old content.
    fn add_old_in_stripe(&mut self, file: &StoredFile, content: &StripeContent, total: u64) -> u64 {
        let mut left = total;
        for (newest, blocks) in &content.old_blocks {
            // The snapshot that is named may have been deleted, and any older one may show the blocks too.
            let candidates = Vec::from_iter(file.snapshots.iter().filter(|(id, _)| id <= newest));
            let holder = candidates.last().map_or(DataHolder::Removal, |(_, holder)| *holder);
            let bytes = share(total, u64::from(*blocks), content.blocks.into()).min(left);
            self.put(file, holder, bytes, candidates.iter().all(|(_, other)| *other == holder));
            left -= bytes;
        }
        total - left
    }

    fn put(&mut self, file: &StoredFile, holder: DataHolder, used: u64, is_freeable: bool) {
        if used > 0 {
            let freeable = if is_freeable { used } else { 0 };
            *self.0.entry((file.owner, holder)).or_default() += Amount { used, freeable };
        }
    }

    pub fn into_parts(self) -> impl Iterator<Item = (SpaceOwner, DataHolder, Amount)> {
        self.0.into_iter().map(|((owner, holder), amount)| (owner, holder, amount))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use DataHolder::{BackupSnapshot, Removal, Snapshot, Volume};
    use types::{ChunkId, InodeId};

    fn parts(
        snapshots: &[(u32, DataHolder)],
        stripe: Option<StripeContent>,
        exclusive: &[(DataHolder, u64)],
    ) -> Vec<(DataHolder, u64, u64)> {
        let owner = SpaceOwner::File(InodeId(2));
        let file = StoredFile { owner, holder: Volume, snapshots: snapshots.to_vec(), chunks: Vec::new() };
        let chunk = StoredChunk { id: ChunkId(1), members: Vec::new(), is_shared: false, stripe };
        let mut tally = Tally::default();
        tally.add(&file, &chunk, ReplicaSize { current: 60, old: 40 }, exclusive);
        tally.into_parts().map(|(_, holder, amount)| (holder, amount.used, amount.freeable)).collect()
    }

    #[test]
    fn old_content_is_freeable_only_for_a_holder_that_alone_needs_it() {
        assert_eq!(parts(&[], None, &[]), [(Volume, 60, 60), (Removal, 40, 40)]);
        assert_eq!(parts(&[(1, Snapshot), (2, Snapshot)], None, &[]), [(Volume, 60, 60), (Snapshot, 40, 40)]);
        let mixed = [(1, Snapshot), (2, BackupSnapshot)];
        assert_eq!(
            parts(&mixed, None, &[(Snapshot, 10), (BackupSnapshot, 5)]),
            [(Volume, 60, 60), (Snapshot, 35, 10), (BackupSnapshot, 5, 5)]
        );
        assert_eq!(parts(&mixed, None, &[]), [(Volume, 60, 60), (Snapshot, 40, 0)]);
    }

    #[test]
    fn the_shards_of_a_stripe_are_divided_by_its_content() {
        let content = StripeContent { blocks: 10, old_blocks: vec![(0, 1), (3, 2), (4, 3)] };
        assert_eq!(
            parts(&[(2, Snapshot), (4, BackupSnapshot)], Some(content), &[]),
            [(Volume, 40, 40), (Snapshot, 20, 20), (BackupSnapshot, 30, 0), (Removal, 10, 10)]
        );
    }
}
