//! Creates, removals and renames in leased directories. The results match those of `meta_state::namespace`; the rare cases
//! and errors are left to it.

use super::WritebackHandler;
use super::change_log::Record;
use super::losses::Losses;
use super::routing::{Detour, Local, answer, refuse};
use super::tree::{Cover, Directory, Node};
use std::collections::BTreeMap;
use types::{InodeId, Nanos};
use wire::LeaseKind;
use wire::directories::NameChange;
use wire::modes::{SET_GID, STICKY};
use wire::names::{Attr, FileKind, MetaError, MetaOp, MetaOutcome, NewInode, Remover, RenameMode, is_valid_name};

/// Longer targets take the ordinary path, which bounds the size of a batch.
const TARGET_MAX: usize = 1024;
/// A directory with this many entries is left to the ordinary path.
const ENTRIES_MAX: u64 = 1 << 16;

type Name<'a> = (InodeId, &'a [u8]);

/// An inode to create.
struct Creation<'a> {
    kind: FileKind,
    new: &'a NewInode,
    umask: u16,
    rdev: u64,
    target: &'a [u8],
}

impl WritebackHandler<'_> {
    pub(super) fn change_names(&mut self, op: &MetaOp, want: LeaseKind, remover: Option<&Remover>) -> Local {
        if let MetaOp::Rename { parent, name, .. } = op
            && self.state.losses.take_name(*parent, name)
        {
            return Ok(Err(Losses::ERROR));
        }
        if let Some((parent, name)) = op.reassigned_entry() {
            self.state.losses.take_name(parent, name);
        }
        let of = |kind, new| Creation { kind, new, umask: 0, rdev: 0, target: &[] };
        let is_open = want != LeaseKind::None;
        match op {
            MetaOp::Mkdir { parent, name, new } => self.create((*parent, name), of(FileKind::Dir, new), is_open),
            MetaOp::Mknod { kind: FileKind::Dir | FileKind::Symlink, .. }
            | MetaOp::MakeNode { kind: FileKind::Symlink, .. } => Err(Detour::Ordinary),
            MetaOp::Mknod { parent, name, new, kind, rdev } => {
                self.create((*parent, name), Creation { rdev: *rdev, ..of(*kind, new) }, is_open)
            }
            MetaOp::MakeNode { parent, name, new, umask, kind, rdev } => {
                self.create((*parent, name), Creation { umask: *umask, rdev: *rdev, ..of(*kind, new) }, is_open)
            }
            MetaOp::Symlink { parent, name, new, target }
                if (1..=TARGET_MAX).contains(&target.len()) && !target.contains(&0) =>
            {
                self.create((*parent, name), Creation { target, ..of(FileKind::Symlink, new) }, is_open)
            }
            MetaOp::Unlink { parent, name, keep } => self.unlink((*parent, name), *keep, remover),
            MetaOp::Rmdir { parent, name } => self.remove_directory((*parent, name), remover),
            MetaOp::Rename {
                parent,
                name,
                to_parent,
                to_name,
                mode: mode @ (RenameMode::Replace | RenameMode::NoReplace),
                keep,
            } => self.rename((*parent, name), (*to_parent, to_name), mode.replaces(), *keep, remover),
            _ => Err(Detour::Ordinary),
        }
    }

    /// Returns what a name refers to, once its directory may be changed.
    fn resolve(&mut self, (parent, name): Name<'_>) -> Result<Option<(InodeId, FileKind)>, Detour> {
        if !is_valid_name(name) {
            return Err(Detour::Ordinary);
        }
        self.check_writable(parent)?;
        Ok(self.state.tree.find(parent, name))
    }
    /// Fails unless an entry of `parent` may be removed or moved here.
    fn check_movable(
        &mut self,
        parent: InodeId,
        entry: (InodeId, FileKind),
        remover: Option<&Remover>,
    ) -> Result<(), Detour> {
        if entry.1 == FileKind::Dir {
            self.check_writable(entry.0)?;
        }
        let nodes = &self.state.tree.nodes;
        let (directory, node) = nodes.get(&parent).zip(nodes.get(&entry.0)).ok_or(Detour::Ordinary)?;
        let is_allowed = |remover: &Remover| {
            directory.attr.mode & STICKY == 0
                || (node.cover == Cover::Full && remover.may_remove(&directory.attr, &node.attr))
        };
        let is_here = node.cover >= Cover::Name && (entry.1 == FileKind::Dir || node.parent == parent);
        if is_here && remover.is_none_or(is_allowed) { Ok(()) } else { Err(Detour::Ordinary) }
    }
    fn set_entry(&mut self, (parent, name): Name<'_>, entry: Option<(InodeId, FileKind)>, time: i64) {
        self.state.tree.set_entry(parent, name, entry, time);
        self.note_change(parent, true);
    }
    fn set_file_name(&mut self, ino: InodeId, name: Option<Name<'_>>) {
        self.state.files.set_name(ino, name);
        self.state.write_outs.set_name(ino, name);
    }
    fn record(&mut self, time: i64, change: NameChange) {
        self.state.log.push(|| Record::Name(time, change.clone()));
        self.state.journal.push(time, change);
        self.state.stats.changes += 1;
    }

    fn create(
        &mut self,
        (parent, name): Name<'_>,
        Creation { kind, new, umask, rdev, target }: Creation<'_>,
        is_open: bool,
    ) -> Local {
        if self.resolve((parent, name))?.is_some() {
            return refuse(MetaError::Exists);
        }
        let (now, time, state) = (self.now(), self.client.env.wall(), &mut *self.state);
        let directory = state.tree.nodes.get(&parent).filter(|d| d.attr.size < ENTRIES_MAX).ok_or(Detour::Ordinary)?;
        let ino = state.inodes.0;
        if ino >= state.inodes.1 {
            state.journal.ensure_committed(state.journal.open_number());
            return Err(Detour::Wait);
        }
        state.inodes.0 = InodeId(ino.0 + 1);
        let inherits = directory.attr.mode & SET_GID != 0 && !new.exact;
        let mode = match kind {
            FileKind::Symlink => 0o777,
            FileKind::Dir if inherits => (new.mode & 0o7777 | SET_GID) & !umask,
            _ => new.mode & 0o7777 & !umask,
        };
        let (uid, gid) = (new.uid, if inherits { directory.attr.gid } else { new.gid });
        let rdev = if matches!(kind, FileKind::CharDev | FileKind::BlockDev) { rdev } else { 0 };
        let attr = Attr {
            uid,
            gid,
            nlink: if kind == FileKind::Dir { 2 } else { 1 },
            size: target.len() as u64,
            rdev,
            atime: time,
            mtime: new.mtime.unwrap_or(time),
            ctime: time,
            btime: time,
            ..Attr::new(ino, kind, mode)
        };
        let link = (kind == FileKind::Symlink).then(|| target.into());
        let node = Node { attr, layout: directory.layout, cover: Cover::Full, parent, batch: 0, target: link };
        let outcome = node.outcome();
        state.tree.nodes.insert(ino, node);
        match kind {
            FileKind::Dir => {
                let entries = BTreeMap::new();
                state
                    .tree
                    .directories
                    .insert(ino, Directory { entries, has_xattrs: false, idle_at: Nanos::ZERO, is_released: false });
            }
            FileKind::File => state.files.create(ino, (parent, name.to_vec()), is_open, now),
            _ => {}
        }
        self.set_entry((parent, name), Some((ino, kind)), time);
        self.note_change(ino, false);
        let new = NewInode { mode, uid, gid, mtime: new.mtime, exact: true };
        self.record(
            time,
            NameChange::Create { parent, name: name.to_vec(), ino, kind, new, rdev, target: target.to_vec() },
        );
        answer(outcome)
    }

    /// Removes the last link of an inode, and returns its attributes. With `keep`, it may still be open.
    fn drop_link(&mut self, ino: InodeId, keep: bool, time: i64) -> Option<Attr> {
        self.note_change(ino, false);
        let node = self.state.tree.nodes.get_mut(&ino)?;
        (node.cover, node.attr.nlink, node.attr.ctime) = (Cover::None, 0, time);
        let attr = node.attr.clone();
        self.set_file_name(ino, None);
        self.state.log.forget_content(ino);
        if keep {
            self.force_content(ino);
        } else {
            self.state.files.remove(ino);
            self.state.journal.forget_update(ino);
            self.state.log.push(|| Record::Removed(ino));
        }
        Some(attr)
    }

    fn unlink(&mut self, (parent, name): Name<'_>, keep: bool, remover: Option<&Remover>) -> Local {
        let Some(entry) = self.resolve((parent, name))? else { return refuse(MetaError::NotFound) };
        if entry.1 == FileKind::Dir {
            return refuse(MetaError::IsDir);
        }
        self.check_movable(parent, entry, remover)?;
        let time = self.client.env.wall();
        self.set_entry((parent, name), None, time);
        let gone = self.drop_link(entry.0, keep, time);
        self.record(time, NameChange::Unlink { parent, name: name.to_vec(), keep });
        answer(MetaOutcome::Removed { gone })
    }

    fn remove_directory(&mut self, (parent, name): Name<'_>, remover: Option<&Remover>) -> Local {
        let Some(entry) = self.resolve((parent, name))? else { return refuse(MetaError::NotFound) };
        if entry.1 != FileKind::Dir {
            return refuse(MetaError::NotDir);
        }
        self.check_movable(parent, entry, remover)?;
        let (ino, tree) = (entry.0, &self.state.tree);
        if tree.directories.get(&ino).is_some_and(|directory| !directory.entries.is_empty()) {
            return refuse(MetaError::NotEmpty);
        }
        // The attributes and the content of an orphan are stored under the lease on its former directory.
        if self.state.journal.has_orphans() {
            self.seal();
        }
        let time = self.client.env.wall();
        self.set_entry((parent, name), None, time);
        self.drop_link(ino, false, time);
        self.state.tree.directories.remove(&ino);
        self.record(time, NameChange::Rmdir { parent, name: name.to_vec() });
        answer(MetaOutcome::Done)
    }

    fn rename(&mut self, from: Name<'_>, to: Name<'_>, replaces: bool, keep: bool, remover: Option<&Remover>) -> Local {
        let (source, target) = (self.resolve(from), self.resolve(to));
        if [source, target].contains(&Err(Detour::Ordinary)) {
            return Err(Detour::Ordinary);
        }
        let (Some(source), target) = (source?, target?) else { return refuse(MetaError::NotFound) };
        if target.is_some() && !replaces {
            return refuse(MetaError::Exists);
        }
        // Only the leader knows the ancestors, which it needs to rule out a cycle.
        let moves_directory = source.1 == FileKind::Dir && (from.0 != to.0 || target.is_some());
        if moves_directory || target.is_some_and(|target| target.1 == FileKind::Dir || target == source) {
            return Err(Detour::Ordinary);
        }
        self.check_movable(from.0, source, remover)?;
        if let Some(target) = target {
            self.check_movable(to.0, target, remover)?;
            self.ensure_content_precedes(source.0)?;
        }
        let time = self.client.env.wall();
        self.set_entry(from, None, time);
        self.set_entry(to, Some(source), time);
        self.state.tree.nodes.entry(source.0).and_modify(|node| (node.parent, node.attr.ctime) = (to.0, time));
        self.set_file_name(source.0, Some(to));
        self.note_change(source.0, false);
        let gone = target.and_then(|(ino, _)| self.drop_link(ino, keep, time));
        let (name, to_name) = (from.1.to_vec(), to.1.to_vec());
        self.record(
            time,
            NameChange::Rename { parent: from.0, name, to_parent: to.0, to_name, keep: keep && gone.is_some() },
        );
        answer(MetaOutcome::Removed { gone })
    }
}
