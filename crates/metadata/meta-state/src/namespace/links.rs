//! Adding and removing directory entries: `link`, `unlink` and `rmdir`.

use super::LINK_MAX;
use super::ops::{Applied, OpContext, check_name, dir, find};
use super::orphan::is_orphan_of;
use super::record::{Dirent, Inode, Namespace, entry, live};
use crate::kv::Kv;
use types::InodeId;
use wire::names::{FileKind, MetaError, MetaOutcome};

impl Namespace {
    /// Returns the directories that have a link to an inode, except the one that the inode records as its parent.
    pub(crate) fn other_link_directories(&self, ino: InodeId) -> impl Iterator<Item = InodeId> {
        self.foreign_links.directories(ino)
    }

    pub(super) fn link<K: Kv>(
        &mut self,
        kv: &mut K,
        ino: InodeId,
        (parent, name): (InodeId, &[u8]),
        ctx: &OpContext,
    ) -> Result<Applied, MetaError> {
        check_name(name)?;
        let OpContext { session, time, .. } = *ctx;
        let mut inode = live(kv, ino).ok_or(MetaError::NotFound)?;
        if inode.nlink == 0 && !is_orphan_of(kv, session, ino) {
            return Err(MetaError::NotFound);
        }
        if inode.kind == FileKind::Dir {
            return Err(MetaError::IsDir);
        }
        dir(kv, parent)?;
        if entry(kv, parent, name).is_some() {
            return Err(MetaError::Exists);
        }
        if inode.nlink >= LINK_MAX {
            return Err(MetaError::TooManyLinks);
        }
        let before = inode.footprint();
        self.foreign_links.on_parent_changed(ino, inode.nlink, inode.parent, parent);
        self.keep_membership(kv, ino, inode.parent, parent);
        inode.nlink += 1;
        if self.rules.link_changes {
            inode.ctime = time;
        }
        inode.parent = parent;
        self.clear_orphan(kv, ino);
        self.rewrite(kv, ino, before, &inode);
        self.set_entry(kv, parent, name, Dirent { ino, kind: inode.kind });
        self.touch(kv, parent, 1, 0, time);
        Ok(Applied::of(inode.outcome(ino)))
    }

    pub(super) fn unlink<K: Kv>(
        &mut self,
        kv: &mut K,
        parent: InodeId,
        name: &[u8],
        time: i64,
    ) -> Result<Applied, MetaError> {
        let (ino, inode) = find(kv, parent, name)?;
        if inode.kind == FileKind::Dir {
            return Err(MetaError::IsDir);
        }
        self.delete_entry(kv, parent, name);
        self.touch(kv, parent, -1, 0, time);
        Ok(self.drop_link(kv, parent, ino, inode, time))
    }

    pub(super) fn rmdir<K: Kv>(
        &mut self,
        kv: &mut K,
        parent: InodeId,
        name: &[u8],
        time: i64,
    ) -> Result<Applied, MetaError> {
        let (ino, inode) = find(kv, parent, name)?;
        if inode.kind != FileKind::Dir {
            return Err(MetaError::NotDir);
        }
        if inode.size > 0 {
            return Err(MetaError::NotEmpty);
        }
        self.delete_entry(kv, parent, name);
        self.touch(kv, parent, -1, -1, time);
        self.remove(kv, ino);
        Ok(Applied { removed: Some(ino), ..Applied::of(MetaOutcome::Done) })
    }

    /// Decrements the link count of a non-directory that had a link in `parent`. The inode remains even at zero links; the caller decides whether
    /// it becomes an orphan or is removed.
    pub(super) fn drop_link<K: Kv>(
        &mut self,
        kv: &mut K,
        parent: InodeId,
        ino: InodeId,
        mut inode: Inode,
        time: i64,
    ) -> Applied {
        self.foreign_links.on_unlinked(ino, &inode, parent);
        if inode.nlink == 1 {
            self.preserve_all_xattrs(kv, ino);
        }
        let before = inode.footprint();
        inode.nlink = inode.nlink.saturating_sub(1);
        inode.ctime = time;
        self.rewrite(kv, ino, before, &inode);
        let unlinked = (inode.nlink == 0).then_some(ino);
        Applied { unlinked, ..Applied::of(MetaOutcome::Removed { gone: Some(inode.attr(ino)) }) }
    }

    /// Adjusts a directory's entry and link counts and updates its times.
    pub(super) fn touch<K: Kv>(&mut self, kv: &mut K, ino: InodeId, entries: i64, links: i32, time: i64) {
        let Some(mut d) = live(kv, ino) else { return };
        d.size = d.size.saturating_add_signed(entries);
        if self.rules.subdirectories {
            d.nlink = d.nlink.saturating_add_signed(links);
        }
        d.mtime = time;
        d.ctime = time;
        self.rewrite(kv, ino, d.footprint(), &d);
    }
}
