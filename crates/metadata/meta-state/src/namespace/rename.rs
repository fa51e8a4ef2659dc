//! The `rename` operation, which modifies up to four inodes.

use super::LINK_MAX;
use super::ops::{Applied, InodeSpec, check_name, dir, find};
use super::record::{Dirent, Inode, Namespace, entry, live};
use crate::kv::Kv;
use types::InodeId;
use wire::names::{FileKind, MetaError, MetaOutcome, NewInode, RenameMode};

type EntryPath<'a> = (InodeId, &'a [u8]);

fn nothing_removed() -> Applied {
    Applied::of(MetaOutcome::Removed { gone: None })
}

impl Namespace {
    /// Moves an entry, replacing any existing target, or exchanges two entries. As POSIX requires, nothing happens if
    /// both entries refer to the same inode.
    pub(super) fn rename<K: Kv>(
        &mut self,
        kv: &mut K,
        from: EntryPath<'_>,
        to: EntryPath<'_>,
        mode: RenameMode,
        time: i64,
    ) -> Result<Applied, MetaError> {
        check_name(to.1)?;
        let (ino, inode) = find(kv, from.0, from.1)?;
        dir(kv, to.0)?;
        let old = match entry(kv, to.0, to.1) {
            Some(e) => Some((e.ino, live(kv, e.ino).ok_or(MetaError::NotFound)?)),
            None => None,
        };
        if old.is_some() && !mode.replaces() && mode != RenameMode::Exchange {
            return Err(MetaError::Exists);
        }
        if old.is_none() && mode == RenameMode::Exchange {
            return Err(MetaError::NotFound);
        }
        if self.rules.tree {
            self.check_tree((from.0, ino, &inode), (to.0, old.as_ref()), mode)?;
        }
        match (old, mode) {
            (Some((same, _)), _) if same == ino && self.rules.two_names => Ok(nothing_removed()),
            (Some(other), RenameMode::Exchange) => self.exchange(kv, (from, ino, inode), (to, other.0, other.1), time),
            (old, RenameMode::Whiteout { uid, gid, .. }) => {
                let renamed = self.replace(kv, (from, ino, inode), (to, old), time)?;
                let new = NewInode { mode: 0, uid, gid, mtime: None, exact: false };
                self.make(kv, from.0, from.1, InodeSpec::of(FileKind::CharDev, &new), time)?;
                Ok(renamed)
            }
            (old, _) => self.replace(kv, (from, ino, inode), (to, old), time),
        }
    }

    /// Checks that no directory would become its own descendant.
    fn check_tree(
        &self,
        (from, ino, inode): (InodeId, InodeId, &Inode),
        (to, old): (InodeId, Option<&(InodeId, Inode)>),
        mode: RenameMode,
    ) -> Result<(), MetaError> {
        if inode.kind == FileKind::Dir && self.usage.contains(ino, to) {
            return Err(MetaError::Invalid);
        }
        match old {
            // The target is an ancestor of the source, so it is not empty.
            Some((old, record)) if record.kind == FileKind::Dir && self.usage.contains(*old, from) => {
                Err(if mode == RenameMode::Exchange { MetaError::Invalid } else { MetaError::NotEmpty })
            }
            _ => Ok(()),
        }
    }

    fn replace<K: Kv>(
        &mut self,
        kv: &mut K,
        (from, ino, inode): (EntryPath<'_>, InodeId, Inode),
        (to, old): (EntryPath<'_>, Option<(InodeId, Inode)>),
        time: i64,
    ) -> Result<Applied, MetaError> {
        let is_dir = inode.kind == FileKind::Dir;
        if let Some((_, old)) = &old {
            match (is_dir, old.kind == FileKind::Dir) {
                (true, false) => return Err(MetaError::NotDir),
                (false, true) => return Err(MetaError::IsDir),
                (true, true) if old.size > 0 => return Err(MetaError::NotEmpty),
                _ => {}
            }
        }
        if is_dir && from.0 != to.0 && old.is_none() && dir(kv, to.0)?.nlink >= LINK_MAX {
            return Err(MetaError::TooManyLinks);
        }
        self.delete_entry(kv, from.0, from.1);
        self.touch(kv, from.0, -1, -i32::from(is_dir), time);
        let more = i32::from(old.is_none());
        self.touch(kv, to.0, more.into(), i32::from(is_dir) * more, time);
        self.relink(kv, from.0, to, ino, inode, time);
        Ok(match old {
            None => nothing_removed(),
            Some((old, mut record)) if record.kind == FileKind::Dir => {
                self.remove(kv, old);
                (record.nlink, record.ctime) = (0, time);
                let outcome = MetaOutcome::Removed { gone: Some(record.attr(old)) };
                Applied { removed: Some(old), ..Applied::of(outcome) }
            }
            Some((old, record)) => self.drop_link(kv, to.0, old, record, time),
        })
    }

    fn exchange<K: Kv>(
        &mut self,
        kv: &mut K,
        (from, ino, inode): (EntryPath<'_>, InodeId, Inode),
        (to, other, record): (EntryPath<'_>, InodeId, Inode),
        time: i64,
    ) -> Result<Applied, MetaError> {
        let links = |i: &Inode| i32::from(i.kind == FileKind::Dir);
        let link_delta = if from.0 == to.0 { 0 } else { links(&inode) - links(&record) };
        let gaining_dir = if link_delta > 0 { to.0 } else { from.0 };
        if link_delta != 0 && dir(kv, gaining_dir)?.nlink >= LINK_MAX {
            return Err(MetaError::TooManyLinks);
        }
        self.touch(kv, from.0, 0, -link_delta, time);
        self.touch(kv, to.0, 0, link_delta, time);
        self.relink(kv, from.0, to, ino, inode, time);
        let above = record.parent;
        self.relink(kv, to.0, from, other, record, time);
        if !self.rules.exchange
            && let Some(left) = live(kv, other)
        {
            self.rewrite(kv, other, left.footprint(), &Inode { parent: above, ..left });
        }
        Ok(nothing_removed())
    }

    /// Links an inode under its new name. Its old name was in the directory `from`.
    fn relink<K: Kv>(
        &mut self,
        kv: &mut K,
        from: InodeId,
        to: EntryPath<'_>,
        ino: InodeId,
        mut inode: Inode,
        time: i64,
    ) {
        if inode.kind != FileKind::Dir {
            self.foreign_links.on_unlinked(ino, &inode, from);
            self.foreign_links.on_parent_changed(ino, inode.nlink.saturating_sub(1), inode.parent, to.0);
        }
        self.set_entry(kv, to.0, to.1, Dirent { ino, kind: inode.kind });
        let before = inode.footprint();
        inode.parent = to.0;
        inode.ctime = time;
        self.rewrite(kv, ino, before, &inode);
    }
}
