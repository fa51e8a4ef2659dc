//! Names that vanish while the NFS server of a share lists their directory.
//!
//! NFS-Ganesha looks up each name that it has read from a directory, and fails the listing with ENOENT if one is gone. The C library
//! of its client takes that error for the end of the directory. For the thread that lists, such a name therefore still exists,
//! as it did when the listing was fetched. The kernel may not cache it.

use crate::pending::Continuation;
use crate::system::{FileSystem, Shell};
use fuse::Errno;
use fuse::reply::{Entry, Reply};
use std::time::Duration;
use types::InodeId;
use wire::names::{Attr, FileKind, MetaOp};

/// The kernel has to finish the caller's `stat` without asking for the attributes of a deleted inode.
const DELETED_ATTR_TTL: Duration = Duration::from_secs(1);

impl FileSystem {
    /// Answers the lookup of a name that does not exist.
    pub(crate) fn reply_not_found(&mut self, unique: u64, parent: InodeId, name: &[u8], sh: &mut impl Shell) {
        match self.settings.is_nfs_share.then(|| self.listed_by(sh.thread(unique), parent, name)).flatten() {
            // The inode may have another name, and then the kernel must not get an outdated size.
            Some(attr) => {
                self.submit_meta(sh, unique, MetaOp::Getattr { ino: attr.ino }, Continuation::Vanished(Box::new(attr)))
            }
            None => sh.reply(unique, Reply::error(Errno::NOENT)),
        }
    }

    pub(crate) fn reply_vanished(&self, unique: u64, attr: &Attr, is_deleted: bool, sh: &mut impl Shell) {
        if is_deleted && attr.kind == FileKind::Symlink {
            // The server would ask for its target. This error makes the client repeat its request.
            return sh.reply(unique, Reply::error(Errno::AGAIN));
        }
        let attr_valid = if is_deleted { DELETED_ATTR_TTL } else { Duration::ZERO };
        let entry = Entry { entry_valid: Duration::ZERO, attr_valid, ..self.entry(None, attr, sh) };
        sh.reply(unique, Reply::entry(&entry));
    }
}
