//! Backs up directories of the cluster from their snapshots, and restores them.

pub mod create;
pub mod omissions;
pub mod paths;
mod remote;
pub mod restore;
mod sink;
mod snapshots;
mod source;

use backup_repository::EntryKind;
use wire::names::FileKind;

const KINDS: [(FileKind, EntryKind); 7] = [
    (FileKind::File, EntryKind::File),
    (FileKind::Dir, EntryKind::Directory),
    (FileKind::Symlink, EntryKind::Symlink),
    (FileKind::Fifo, EntryKind::Fifo),
    (FileKind::CharDev, EntryKind::CharDevice),
    (FileKind::BlockDev, EntryKind::BlockDevice),
    (FileKind::Socket, EntryKind::Socket),
];

fn entry_kind(kind: FileKind) -> EntryKind {
    KINDS.iter().find(|(own, _)| *own == kind).expect("all kinds are listed").1
}

fn file_kind(kind: EntryKind) -> FileKind {
    KINDS.iter().find(|(_, stored)| *stored == kind).expect("all kinds are listed").0
}

/// The cluster's own attributes, such as the record of a claim, describe the original and not a restored copy.
fn is_users_xattr(name: &[u8]) -> bool {
    !name.starts_with(wire::volume::XATTR_PREFIX.as_bytes()) && !name.starts_with(b"system.pstorage.")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_attributes_of_the_cluster_are_neither_saved_nor_restored() {
        for name in ["user.pstorage.note", "trusted.other", "security.selinux", "system.posix_acl_access"] {
            assert!(is_users_xattr(name.as_bytes()), "{name}");
        }
        for name in [wire::volume::MARKS_XATTR, volume_admin::volumes::LABEL_XATTR, "system.pstorage.layout"] {
            assert!(!is_users_xattr(name.as_bytes()), "{name}");
        }
    }
}
