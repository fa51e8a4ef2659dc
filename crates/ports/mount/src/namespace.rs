//! Namespace requests: lookup, create, link, unlink and rename.

use crate::name_cache::{CachedLookup, Fetch};
use crate::pending::Continuation;
use crate::system::{FileSystem, Shell};
use client::ClientOp;
use fuse::Errno;
use fuse::reply::Reply;
use fuse::request::{Op, Request};
use types::InodeId;
use wire::LeaseKind;
use wire::names::{FileKind, MetaOp, NewInode, Remover, RenameMode};

/// Maximum length of a name, in bytes.
const NAME_MAX: usize = 255;
const RENAME_NOREPLACE: u32 = 1;
const RENAME_EXCHANGE: u32 = 2;

/// Returns the mode and ownership of an inode created by this request.
pub(crate) fn new_inode(r: &Request<'_>, mode: u32) -> NewInode {
    NewInode { mode: (mode & 0o7777) as u16, uid: r.uid, gid: r.gid, mtime: None, exact: false }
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
            Op::MkNod { name, mode, rdev, .. } => {
                let Some(kind) = kind(mode) else { return sh.reply(r.unique, Reply::error(Errno::INVAL)) };
                let (name, new) = (name.to_vec(), new_inode(r, mode));
                let then = entry(&name);
                self.submit_meta(sh, r.unique, MetaOp::Mknod { parent, name, new, kind, rdev: rdev.into() }, then);
            }
            Op::MkDir { name, mode, .. } => {
                let op = MetaOp::Mkdir { parent, name: name.to_vec(), new: new_inode(r, mode) };
                self.submit_meta(sh, r.unique, op, entry(name));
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
                    _ => return sh.reply(r.unique, Reply::error(Errno::INVAL)),
                };
                let to_parent = InodeId(new_parent);
                let target = self.recent.get(to_parent, new_name).filter(|_| mode == RenameMode::Replace);
                let keep = mode == RenameMode::Replace && self.may_be_open(target);
                let (from, to) = ((parent, name.to_vec()), (to_parent, new_name.to_vec()));
                let op = MetaOp::Rename { parent, name: from.1.clone(), to_parent, to_name: to.1.clone(), mode, keep };
                let op = self.removal(r, op, sh);
                self.recent.remove(parent, name);
                self.recent.remove(to_parent, new_name);
                let then = Continuation::Renamed { from, to, exchange: mode == RenameMode::Exchange, keep, target };
                self.submit(sh, r.unique, op, then);
            }
            _ => sh.reply(r.unique, Reply::error(Errno::NOSYS)),
        }
    }

    /// Returns the client operation for an unlink, rmdir or rename. The leader repeats the kernel's check of the sticky
    /// bit, because another host may have changed the names since the kernel looked them up.
    fn removal(&self, r: &Request<'_>, op: MetaOp, sh: &impl Shell) -> ClientOp {
        if r.uid == 0 {
            return ClientOp::Meta { op, want: LeaseKind::None };
        }
        let seen = |parent: &InodeId, name: &[u8]| self.recent.seen_by(*parent, name, sh.thread(r.unique));
        let checked = match &op {
            MetaOp::Unlink { parent, name, .. } | MetaOp::Rmdir { parent, name } => [seen(parent, name), None],
            MetaOp::Rename { parent, name, to_parent, to_name, .. } => [seen(parent, name), seen(to_parent, to_name)],
            _ => [None, None],
        };
        ClientOp::Remove { op, remover: Remover { uid: r.uid, checked: checked.into_iter().flatten().collect() } }
    }

    fn look_up(&mut self, unique: u64, parent: InodeId, name: &[u8], sh: &mut impl Shell) {
        self.recent.clear_thread(parent, name, sh.thread(unique));
        if self.retries.is_retrying(sh.thread(unique), self.now) {
            let op = ClientOp::Meta { op: MetaOp::Lookup { parent, name: name.to_vec() }, want: LeaseKind::Read };
            return self.submit(sh, unique, op, Continuation::Pinned { parent, name: name.to_vec() });
        }
        // Servers that export the mount look up "." and "..", which are not stored as directory entries.
        let dots = name == b"." || name == b"..";
        if !dots && !self.cache_timeout(parent, sh).is_zero() {
            let known = self.metadata.for_generation(sh.cache_generation());
            if let Some(Fetch { after, limit }) = known.record_lookup(parent, name) {
                let op = MetaOp::Readdir { ino: parent, after: after.clone(), limit };
                self.submit_meta(sh, 0, op, Continuation::Prefetched { directory: parent, after });
            }
            match self.metadata.find(parent, name) {
                CachedLookup::Absent => return sh.reply(unique, Reply::error(Errno::NOENT)),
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
