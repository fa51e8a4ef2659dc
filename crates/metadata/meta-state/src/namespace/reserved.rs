//! Inodes whose numbers and attributes the holder of a directory lease has chosen.

use super::ops::InodeSpec;
use super::record::{Inode, Namespace, entry};
use super::{ROOT, TARGET_MAX};
use crate::kv::Kv;
use crate::table::{self, Blob, COUNTER_END, system};
use types::{INLINE_MAX, InodeId, NAME_MAX};
use wire::directories::{InodeUpdate, NameChange, NewContent};
use wire::names::{FileKind, MetaError};

/// Takes up to `count` inode numbers out of the sequence, and returns their start and exclusive end.
pub fn reserve_inodes<K: Kv>(kv: &mut K, count: u64) -> (InodeId, InodeId) {
    let start = table::counter(kv, system::NEXT_INODE, ROOT.0 + 1);
    let end = start.saturating_add(count).min(COUNTER_END).max(start);
    table::set_counter(kv, system::NEXT_INODE, end);
    (InodeId(start), InodeId(end))
}

/// Returns the directory to which a name refers.
pub fn subdirectory<K: Kv>(kv: &K, parent: InodeId, name: &[u8]) -> Option<InodeId> {
    let found = (name.len() <= NAME_MAX).then(|| entry(kv, parent, name))??;
    (found.kind == FileKind::Dir).then_some(found.ino)
}

impl Namespace {
    /// Applies a [`NameChange::Create`], whose inode number the caller has checked.
    pub fn create_reserved<K: Kv>(&mut self, kv: &mut K, change: &NameChange, time: i64) -> Result<(), MetaError> {
        let NameChange::Create { parent, name, ino, kind, new, rdev, target } = change else {
            return Err(MetaError::Invalid);
        };
        let is_link = *kind == FileKind::Symlink;
        if is_link == target.is_empty() || target.len() > TARGET_MAX || target.contains(&0) {
            return Err(MetaError::Invalid);
        }
        let body = is_link.then(|| target.clone());
        let spec = InodeSpec { body, rdev: *rdev, reserved: Some(*ino), ..InodeSpec::of(*kind, new) };
        self.make(kv, *parent, name, spec, time).map(drop)
    }

    /// Stores the attributes, and any inline data, that a holder has given to an inode.
    pub fn update<K: Kv>(&mut self, kv: &mut K, before: Inode, update: &InodeUpdate) -> Result<(), MetaError> {
        let InodeUpdate { ino, mode, uid, gid, atime, mtime, ctime, ref content } = *update;
        if self.flags.get(ino).is_set() {
            return Err(MetaError::NotPermitted);
        }
        let footprint = before.footprint();
        let mut inode = Inode { mode: mode & 0o7777, uid, gid, atime, mtime, ctime, ..before };
        match content {
            Some(_) if inode.kind != FileKind::File || inode.size > 0 => return Err(MetaError::Invalid),
            Some(NewContent::Inline(body)) if body.len() > INLINE_MAX => return Err(MetaError::TooLarge),
            Some(NewContent::Inline(body)) => {
                (inode.size, inode.inline_data) = (body.len() as u64, Some(Blob(body.clone())))
            }
            Some(NewContent::Chunk) | None => {}
        }
        self.rewrite(kv, ino, footprint, &inode);
        Ok(())
    }
}
