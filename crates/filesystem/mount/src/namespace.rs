//! Namespace requests: lookup, create, link, unlink and rename.

use crate::directory_nodes::Place;
use crate::name_cache::{CachedLookup, Fetch};
use crate::pending::Continuation;
use crate::system::{FileSystem, Shell};
use client::ClientOp;
use fuse::Errno;
use fuse::reply::{Entry, Reply};
use fuse::request::{Op, Request, UNKNOWN_ID};
use std::time::Duration;
use types::InodeId;
use wire::LeaseKind;
use wire::directory_snapshots::SNAPSHOTS_NAME;
use wire::file_shares::ShareOp;
use wire::names::{FileKind, MetaOp, NewInode, Remover, RenameMode};

/// Maximum length of a name, in bytes.
const NAME_MAX: usize = 255;
const RENAME_NOREPLACE: u32 = 1;
const RENAME_EXCHANGE: u32 = 2;
const RENAME_WHITEOUT: u32 = 4;

/// Returns the mode and ownership of an inode created by this request.
pub(crate) fn new_inode(r: &Request<'_>, mode: u32) -> NewInode {
    NewInode { mode: (mode & 0o7777) as u16, uid: r.uid, gid: r.gid, mtime: None, exact: false }
}

/// Returns the plain form of an operation that creates an inode, if its umask would change nothing.
pub(crate) fn simplify(op: MetaOp) -> MetaOp {
    match &op {
        MetaOp::MakeNode { new, umask, .. } | MetaOp::MakeTmpfile { new, umask, .. } if new.mode & umask == 0 => {
            op.clone().without_details().unwrap_or(op)
        }
        _ => op,
    }
}

/// Returns the operation that creates a named inode. The cluster applies the umask, unless there is a default ACL.
pub(crate) fn make_node(parent: InodeId, name: &[u8], new: NewInode, umask: u32, kind: FileKind, rdev: u32) -> MetaOp {
    simplify(MetaOp::MakeNode {
        parent,
        name: name.to_vec(),
        new,
        umask: (umask & 0o777) as u16,
        kind,
        rdev: rdev.into(),
    })
}

/// Returns the file type in `mode`, or `None` if mknod(2) cannot create that type.
fn kind(mode: u32) -> Option<FileKind> {
    match mode & 0o170_000 {
        0 | 0o100_000 => Some(FileKind::File),
        0o010_000 => Some(FileKind::Fifo),
        0o020_000 => Some(FileKind::CharDev),
        0o060_000 => Some(FileKind::BlockDev),
        0o140_000 => Some(FileKind::Socket),
        _ => None,
    }
}

impl FileSystem {
    pub(crate) fn name_request(&mut self, r: &Request<'_>, sh: &mut impl Shell) {
        let parent = InodeId(r.nodeid);
        if names(&r.op).iter().any(|n| n.len() > NAME_MAX) {
            return sh.reply(r.unique, Reply::error(Errno::NAMETOOLONG));
        }
        let entry = |name: &[u8]| Continuation::Entry { parent, name: name.to_vec() };
        match r.op {
            Op::Lookup { name } => self.look_up(r.unique, parent, name, sh),
            Op::ReadLink => self.submit_meta(sh, r.unique, MetaOp::ReadBody { ino: parent }, Continuation::Target),
            Op::Symlink { name, target } => {
                let op =
                    MetaOp::Symlink { parent, name: name.to_vec(), new: new_inode(r, 0o777), target: target.to_vec() };
                self.submit_meta(sh, r.unique, op, entry(name));
            }
            Op::MkNod { name, mode, rdev, umask } => {
                let Some(kind) = kind(mode) else { return sh.reply(r.unique, Reply::error(Errno::INVAL)) };
                self.submit_meta(
                    sh,
                    r.unique,
                    make_node(parent, name, new_inode(r, mode), umask, kind, rdev),
                    entry(name),
                );
            }
            Op::MkDir { name, mode, umask } => {
                self.submit_meta(
                    sh,
                    r.unique,
                    make_node(parent, name, new_inode(r, mode), umask, FileKind::Dir, 0),
                    entry(name),
                );
            }
            Op::Link { node, name } => {
                let ino = InodeId(node);
                let op = MetaOp::Link { ino, parent, name: name.to_vec() };
                self.submit_meta(sh, r.unique, op, Continuation::Linked { ino, parent, name: name.to_vec() });
            }
            Op::Unlink { name } => {
                let target = self.recent.get(parent, name);
                let keep = self.may_be_open(target);
                let op = MetaOp::Unlink { parent, name: name.to_vec(), keep };
                self.submit(sh, r.unique, self.removal(r, op, sh), Continuation::Removed { keep, target });
                self.recent.remove(parent, name);
            }
            Op::RmDir { name } => {
                let op = self.removal(r, MetaOp::Rmdir { parent, name: name.to_vec() }, sh);
                let open = self.recent.get(parent, name).filter(|d| self.is_directory_open(*d));
                self.recent.remove(parent, name);
                let Some(directory) = open else { return self.submit(sh, r.unique, op, Continuation::Done) };
                let op = Box::new(op);
                self.submit_meta(
                    sh,
                    r.unique,
                    MetaOp::Getattr { ino: directory },
                    Continuation::AttrBeforeRmdir { directory, op },
                );
            }
            Op::Rename { name, new_parent, new_name, flags } => {
                let mode = match flags {
                    0 => RenameMode::Replace,
                    RENAME_NOREPLACE => RenameMode::NoReplace,
                    RENAME_EXCHANGE => RenameMode::Exchange,
                    _ if flags & !RENAME_NOREPLACE == RENAME_WHITEOUT => {
                        RenameMode::Whiteout { replace: flags == RENAME_WHITEOUT, uid: r.uid, gid: r.gid }
                    }
                    _ => return sh.reply(r.unique, Reply::error(Errno::INVAL)),
                };
                let to_node = self.settings.swap_root(new_parent);
                let to_parent = self.directory_nodes.inode(to_node);
                let places = [self.directory_nodes.place(r.unique, parent, name), Place::new(to_node, new_name)];
                self.directory_nodes.retire_aliases(places);
                let target = self.recent.get(to_parent, new_name).filter(|_| mode.replaces());
                let keep = mode.replaces() && self.may_be_open(target);
                let (from, to) = ((parent, name.to_vec()), (to_parent, new_name.to_vec()));
                let op = MetaOp::Rename { parent, name: from.1.clone(), to_parent, to_name: to.1.clone(), mode, keep };
                let op = self.removal(r, op, sh);
                self.recent.remove(parent, name);
                self.recent.remove(to_parent, new_name);
                let exchange = mode == RenameMode::Exchange;
                let then = Continuation::Renamed { from, to, places, exchange, keep, target };
                self.submit(sh, r.unique, op, then);
            }
            _ => sh.reply(r.unique, Reply::error(Errno::NOSYS)),
        }
    }

    /// Returns the client operation for an unlink, rmdir or rename. The leader repeats the kernel's check of the sticky
    /// bit, because another host may have changed the names since the kernel looked them up.
    fn removal(&self, r: &Request<'_>, op: MetaOp, sh: &impl Shell) -> ClientOp {
        let names = match &op {
            MetaOp::Unlink { parent, name, .. } | MetaOp::Rmdir { parent, name } => vec![(*parent, &name[..])],
            MetaOp::Rename { parent, name, to_parent, to_name, .. } => {
                vec![(*parent, &name[..]), (*to_parent, &to_name[..])]
            }
            _ => vec![],
        };
        // A kernel with id-mapped mounts does not say who the caller is. That matters only if it is unclear what the kernel has
        // checked. The id from /proc may be another one than it checked with, if the caller is overlayfs or the NFS server.
        let is_contested = names.iter().any(|(parent, name)| self.recent.is_contested(*parent, name));
        let uid =
            if r.uid == UNKNOWN_ID && is_contested { sh.caller_uid(r.unique).unwrap_or(UNKNOWN_ID) } else { r.uid };
        if uid == 0 {
            return ClientOp::Meta { op, want: LeaseKind::None };
        }
        let checked =
            |(parent, name): (InodeId, &[u8])| match r.uid == UNKNOWN_ID && !self.recent.is_contested(parent, name) {
                true => self.recent.get(parent, name).or_else(|| self.dentries.get(parent, name)),
                false => self.recent.seen_by(parent, name, sh.thread(r.unique)),
            };
        let checked = names.into_iter().filter_map(checked).collect();
        ClientOp::Remove { op, remover: Remover { uid, checked } }
    }

    fn look_up(&mut self, unique: u64, parent: InodeId, name: &[u8], sh: &mut impl Shell) {
        // Inode numbers are easy to guess, and an NFS server opens any handle that a client sends.
        if name == b"." && self.settings.is_nfs_share {
            let op = ShareOp::Contains { directory: self.settings.root(), ino: parent };
            return self.submit_meta(sh, unique, op.into(), Continuation::InShare(parent));
        }
        // The kernel looks these up to open a file handle of the NFS server.
        if name == b"." || name == b".." {
            let is_parent = name == b".." && parent != self.settings.root();
            let op = if is_parent { MetaOp::Parent { ino: parent } } else { MetaOp::Getattr { ino: parent } };
            if is_parent {
                self.note_reconnection(sh.thread(unique), parent);
            }
            return self.submit_meta(sh, unique, op, Continuation::Dot { is_parent });
        }
        if self.look_up_inherited(unique, parent, name, sh) {
            return;
        }
        self.recent.clear_thread(parent, name, sh.thread(unique));
        if self.retries.is_retrying(sh.thread(unique), self.now) {
            let op = ClientOp::Meta { op: MetaOp::Lookup { parent, name: name.to_vec() }, want: LeaseKind::Read };
            return self.submit(sh, unique, op, Continuation::Pinned { parent, name: name.to_vec() });
        }
        // No listing has that name, so no cache knows whether it exists.
        let timeout = if name == SNAPSHOTS_NAME { Duration::ZERO } else { self.cache_timeout(parent, sh) };
        if !timeout.is_zero() && sh.is_absent(parent, name) {
            return self.reply_absent(unique, parent, name, timeout, sh);
        }
        if !timeout.is_zero() {
            let known = self.metadata.for_generation(sh.cache_generation());
            if let Some(Fetch { after, limit }) = known.record_lookup(parent, name) {
                let op = MetaOp::Readdir { ino: parent, after: after.clone(), limit };
                self.submit_meta(sh, 0, op, Continuation::Prefetched { directory: parent, after });
            }
            match self.metadata.find(parent, name) {
                CachedLookup::Absent => return self.reply_not_found(unique, parent, name, sh),
                CachedLookup::Found(ino) => {
                    if let Some(attr) = self.cached_attributes(ino, sh) {
                        return self.reply_entry(unique, parent, name, &attr, sh);
                    }
                }
                CachedLookup::Unknown => {}
            }
        }
        let then = Continuation::Entry { parent, name: name.to_vec() };
        self.submit_meta(sh, unique, MetaOp::Lookup { parent, name: name.to_vec() }, then);
    }

    /// Replies with a negative entry. The kernel may cache it, and it expires when the directory is invalidated.
    fn reply_absent(&mut self, unique: u64, parent: InodeId, name: &[u8], timeout: Duration, sh: &mut impl Shell) {
        if !sh.can_expire_entries() || self.dentries.is_contended(parent, self.now) {
            return sh.reply(unique, Reply::error(Errno::NOENT));
        }
        self.dentries.insert(self.now, (parent, name.to_vec()), parent);
        sh.reply(unique, Reply::entry(&Entry { entry_valid: timeout, ..Entry::default() }));
    }

    /// Returns true unless the inode is known and is neither open on this mount nor about to be opened.
    fn may_be_open(&self, ino: Option<InodeId>) -> bool {
        ino.is_none_or(|ino| self.open.contains_key(&ino) || self.retries.is_pinned(ino, self.now))
    }
}

/// Returns the names that a request refers to.
fn names<'a>(op: &Op<'a>) -> [&'a [u8]; 2] {
    match *op {
        Op::Lookup { name }
        | Op::Symlink { name, .. }
        | Op::MkNod { name, .. }
        | Op::MkDir { name, .. }
        | Op::Unlink { name }
        | Op::RmDir { name }
        | Op::Link { name, .. } => [name, &[]],
        Op::Rename { name, new_name, .. } => [name, new_name],
        _ => [&[], &[]],
    }
}
