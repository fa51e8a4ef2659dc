//! Attribute changes (`setattr`).

use super::FILE_MAX;
use super::ops::Applied;
use super::record::{Namespace, live};
use crate::kv::Kv;
use types::InodeId;
use wire::modes::without_privileges;
use wire::names::{FileKind, MetaError, SetAttr, SetTime};

impl Namespace {
    /// Sets attributes. `mapped_end` is the end offset of the file's last chunk, or 0 if it has no chunks.
    pub(super) fn setattr<K: Kv>(
        &mut self,
        kv: &mut K,
        ino: InodeId,
        set: &SetAttr,
        time: i64,
        mapped_end: u64,
    ) -> Result<Applied, MetaError> {
        let mut inode = live(kv, ino).ok_or(MetaError::NotFound)?;
        let (before, footprint) = (inode.size, inode.footprint());
        if let Some(size) = set.size {
            match inode.kind {
                FileKind::File => {}
                FileKind::Dir => return Err(MetaError::IsDir),
                _ => return Err(MetaError::Invalid),
            }
            if size > FILE_MAX {
                return Err(MetaError::TooLarge);
            }
            // Data left in chunks beyond the new size would reappear when the file grows again.
            if size < before && mapped_end > size {
                return Err(MetaError::Unsupported);
            }
            if size > before && inode.zero.is_some() {
                return Err(MetaError::Unzeroed);
            }
            if size < before {
                inode.truncate_gen = inode.truncate_gen.checked_add(1).ok_or(MetaError::Unsupported)?;
            }
            if size != before {
                inode.mtime = time;
            }
            inode.resize(size);
        }
        inode.mode = set.mode.map_or(inode.mode, |m| m & 0o7777);
        inode.uid = set.uid.unwrap_or(inode.uid);
        inode.gid = set.gid.unwrap_or(inode.gid);
        if inode.kind == FileKind::File && set.clears_privileges() && self.rules.privileges {
            inode.mode = without_privileges(inode.mode);
        }
        let stamp = |t: Option<SetTime>, old| match t {
            None => old,
            Some(SetTime::Now) => time,
            Some(SetTime::At(t)) => t,
        };
        inode.atime = stamp(set.atime, inode.atime);
        inode.mtime = stamp(set.mtime, inode.mtime);
        inode.ctime = time;
        self.rewrite(kv, ino, footprint, &inode);
        Ok(Applied::of(inode.outcome(ino)))
    }
}
