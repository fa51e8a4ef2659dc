//! Backs up directories of the cluster from their snapshots, and restores them.

pub mod create;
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
