//! What a scoped key may do in its directories and their ancestors. See `docs/internals/protocols/access.md`.

use super::{ScopedClient, leads_to_quota};
use crate::requests::Restriction;
use crate::volumes;
use types::InodeId;
use wire::access::Rights;
use wire::directories::{DirectoryMsg, REQUESTS_MAX};
use wire::names::{FileKind, MetaOp, RenameMode};
use wire::volume::XATTR_PREFIX;

impl ScopedClient<'_> {
    /// A hard link does not bring a volume or a record of the cluster into a directory.
    pub(super) fn is_in_directories(&self, ino: InodeId) -> bool {
        let state = &self.cx.state;
        self.directories.contains(state, &self.reserved.subtrees, state.live_counterpart(ino))
            && !self.reserved.contains(state.stored_inode(ino))
    }

    /// Whether the entry is in the key's directories, and so is its inode if it has one.
    pub(super) fn is_entry_in_directories(&self, parent: InodeId, name: &[u8]) -> bool {
        self.is_in_directories(parent)
            && volumes::lookup(&self.cx.state, parent, name.into()).is_none_or(|ino| self.is_in_directories(ino))
    }

    /// A mount has to learn that another host has removed an inode, which no longer lies in any directory.
    pub(super) fn is_removed(&self, ino: InodeId) -> bool {
        !self.directories.is_empty() && self.cx.state.covering_directory(ino).is_none()
    }

    /// Returns what the reply to an operation must not reveal.
    pub fn restriction(&self, op: &MetaOp) -> Restriction {
        match *op {
            MetaOp::Readdir { ino, .. } if self.is_in_directories(ino) => Restriction::None,
            MetaOp::Readdir { ino, .. } if self.directories.is_ancestor(ino) => {
                Restriction::Subdirectories(self.directories.visible_in(ino).into())
            }
            _ => Restriction::Scope(Box::new(self.scope.clone())),
        }
    }

    /// The state applies a batch only to directories that its session holds, so it is enough to restrict what that acquires.
    pub fn restrict_holder(&self, message: &mut DirectoryMsg) {
        let state = &self.cx.state;
        match message {
            DirectoryMsg::Batch { batch, .. } => {
                let wanted = batch.acquire.iter().take(REQUESTS_MAX).filter_map(|ino| state.covering_directory(*ino));
                // A holder could rename the directories that lead to a quota.
                let leads_to_quota = std::cell::LazyCell::new(|| state.quota_path_test());
                let may_hold = |directory: &InodeId| {
                    self.has(Rights::WRITE)
                        && self.is_in_directories(*directory)
                        && !state.is_under_quota(*directory)
                        && !leads_to_quota(*directory)
                };
                batch.acquire = wanted.filter(may_hold).collect();
            }
            // The event would show the file's path.
            DirectoryMsg::Lost { content, .. } if !self.is_in_directories(content.ino) => content.ino = InodeId::NONE,
            _ => {}
        }
    }

    /// Whether the directory patterns allow the operation. The rules for reading, locks, layouts and snapshots are not here,
    /// because files share them with volumes.
    pub(super) fn allows_in_directories(&self, op: &MetaOp) -> bool {
        let (state, manages) = (&self.cx.state, self.has(Rights::MANAGE));
        let may_write = |ino: &InodeId| self.has(Rights::WRITE) && self.is_in_directories(*ino);
        let may_remove =
            |parent: &InodeId, name: &[u8]| may_write(parent) && (manages || !leads_to_quota(state, *parent, name));
        match op {
            MetaOp::Lookup { parent, name } => {
                let is_no_file = || volumes::lookup(state, *parent, name.clone()) == state.subdirectory(*parent, name);
                self.is_in_directories(*parent) || (self.directories.is_visible_entry(*parent, name) && is_no_file())
            }
            MetaOp::Getattr { ino } | MetaOp::Parent { ino } | MetaOp::Readdir { ino, .. } => {
                self.directories.is_ancestor(*ino) || self.is_in_directories(*ino)
            }
            MetaOp::Mkdir { parent, name, .. }
            | MetaOp::MakeNode { parent, name, kind: FileKind::Dir, .. }
            | MetaOp::Rmdir { parent, name }
                if manages && self.directories.is_matching_entry(*parent, name) =>
            {
                true
            }
            // The CSI driver keeps the directory of a deleted claim for its snapshots.
            MetaOp::Rename { parent, name, to_parent, to_name, mode: RenameMode::NoReplace, .. }
                if manages
                    && parent == to_parent
                    && to_name.strip_suffix(b".deleted") == Some(name)
                    && state.subdirectory(*parent, name).is_some()
                    && [name, to_name].iter().all(|name| self.directories.is_matching_entry(*parent, name)) =>
            {
                true
            }
            // Only root may enter a new ancestor, because the key can create set-user-ID programs below it.
            MetaOp::Mkdir { parent, name, new }
                if manages && self.directories.is_visible_entry(*parent, name) && (new.uid, new.mode) == (0, 0o700) =>
            {
                true
            }
            MetaOp::Create { layout: Some(_), .. } | MetaOp::Tmpfile { layout: Some(_), .. } if !manages => false,
            // It opens a file that exists.
            MetaOp::Create { parent, name, .. } => {
                self.has(Rights::WRITE) && self.is_entry_in_directories(*parent, name)
            }
            MetaOp::Mkdir { parent, .. }
            | MetaOp::Symlink { parent, .. }
            | MetaOp::Mknod { parent, .. }
            | MetaOp::MakeNode { parent, .. }
            | MetaOp::Tmpfile { parent, .. }
            | MetaOp::MakeTmpfile { parent, .. }
            | MetaOp::Unlink { parent, .. } => may_write(parent),
            MetaOp::Link { ino, parent, .. } => may_write(ino) && may_write(parent),
            MetaOp::Rmdir { parent, name } => may_remove(parent, name),
            MetaOp::Rename { parent, name, to_parent, to_name, .. } => {
                may_remove(parent, name) && may_remove(to_parent, to_name)
            }
            MetaOp::Setattr { ino, .. }
            | MetaOp::Truncate { ino, .. }
            | MetaOp::SetBody { ino, .. }
            | MetaOp::SetAcl { ino, .. }
            | MetaOp::SetFlags { ino, .. } => may_write(ino),
            // Servers and gateways act on a file's attributes with this prefix. On a directory, they are its manager's records.
            MetaOp::Setxattr { ino, name, .. } | MetaOp::Removexattr { ino, name } => {
                let is_directory = state.covering_directory(*ino) == Some(*ino);
                may_write(ino) && (!name.starts_with(XATTR_PREFIX.as_bytes()) || (manages && is_directory))
            }
            MetaOp::ReportSizes { ino, ends } => {
                (may_write(ino) || self.is_removed(*ino)) && ends.iter().all(|end| self.may_report(end))
            }
            MetaOp::SetQuota { ino, .. } | MetaOp::SetOwnerQuota { ino, .. } => manages && self.is_in_directories(*ino),
            MetaOp::OwnerQuotas { ino, .. } => self.is_in_directories(*ino),
            _ => false,
        }
    }
}
