//! The inode numbers and names under which clients read the snapshots of a directory. They are taken and deleted with the
//! operations of [`crate::file_snapshots`]. See `docs/internals/protocols/directory-snapshots.md`.

use crate::hello::Features;
use types::InodeId;

/// The feature level from which directories can have snapshots.
pub const DIRECTORY_SNAPSHOTS_LEVEL: u16 = 16;
/// A client that reads a [`SnapshotInode`] without a lease, and knows the errors and refusals that go with it.
pub const DIRECTORY_SNAPSHOTS: Features = Features((DIRECTORY_SNAPSHOTS_LEVEL as u64) << 32);
/// The name under which a directory shows its snapshots. No listing has it.
pub const SNAPSHOTS_NAME: &[u8] = b".snapshots";
/// The form in which Windows and Samba name a snapshot by its time, in UTC.
pub const TIME_NAME_FORMAT: &str = "@GMT-%Y.%m.%d-%H.%M.%S";

/// The number of low bits that an inode's number keeps in a snapshot.
pub const NUMBER_BITS: u32 = 40;
/// The exclusive upper bound of [`SnapshotInode::Member::prefix`].
pub const PREFIXES: u32 = 1 << 22;
const MEMBER: u64 = 1 << 62;
const LISTING: u64 = 1 << 61;
const BY_TIME: u64 = 1 << 60;

/// An inode that exists only for reading snapshots. Its number lies above those of all stored inodes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SnapshotInode {
    /// The `.snapshots` of a directory. With `is_by_time`, it lists them in the [`TIME_NAME_FORMAT`]. Lookups accept both forms.
    Listing { directory: InodeId, is_by_time: bool },
    /// An inode as it was in a snapshot. The prefix stands for the snapshot, and for the high bits that `number` lacks.
    Member { prefix: u32, number: u64 },
}

impl SnapshotInode {
    /// Returns `None` for an ordinary inode.
    pub fn of(ino: InodeId) -> Option<SnapshotInode> {
        if ino.0 >> MEMBER.ilog2() == 1 {
            Some(SnapshotInode::Member { prefix: ((ino.0 - MEMBER) >> NUMBER_BITS) as u32, number: stable_number(ino) })
        } else if ino.0 >> LISTING.ilog2() == 1 {
            Some(SnapshotInode::Listing { directory: InodeId(ino.0 % BY_TIME), is_by_time: ino.0 & BY_TIME != 0 })
        } else {
            None
        }
    }

    pub fn ino(self) -> InodeId {
        InodeId(match self {
            SnapshotInode::Listing { directory, is_by_time } => {
                LISTING | if is_by_time { BY_TIME } else { 0 } | directory.0
            }
            SnapshotInode::Member { prefix, number } => MEMBER | u64::from(prefix) << NUMBER_BITS | number,
        })
    }
}

/// Whether an inode is a `.snapshots` directory or lies below one.
pub fn is_in_snapshot(ino: InodeId) -> bool {
    SnapshotInode::of(ino).is_some()
}

/// Returns a number that a file has in the live tree and in all snapshots. Two files can share it only if the metadata was
/// restored between their creations.
pub fn stable_number(ino: InodeId) -> u64 {
    ino.0 % (1 << NUMBER_BITS)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_numbers_are_distinct_from_stored_ones_and_positive() {
        let last = InodeId((1 << 52) - 1);
        for inode in [
            SnapshotInode::Listing { directory: last, is_by_time: false },
            SnapshotInode::Listing { directory: InodeId(2), is_by_time: true },
            SnapshotInode::Member { prefix: 0, number: 0 },
            SnapshotInode::Member { prefix: PREFIXES - 1, number: stable_number(last) },
        ] {
            assert_eq!(SnapshotInode::of(inode.ino()), Some(inode));
            assert!(i64::try_from(inode.ino().0).is_ok());
        }
        assert!(![InodeId::NONE, last, InodeId(u64::MAX)].into_iter().any(is_in_snapshot));
    }
}
