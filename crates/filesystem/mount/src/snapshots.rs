//! The files below a `.snapshots` directory. They never change, so they need no lease, and the kernel keeps their pages.

use crate::pending::Continuation;
use crate::system::{Cache, FileSystem, Shell};
use fuse::Errno;
use fuse::flags::file::{ACCESS, READ_ONLY, TRUNC};
use fuse::flags::open;
use fuse::reply::{Opened, Reply};
use fuse::request::{Op, Request};
use types::InodeId;
use wire::directory_snapshots::{SnapshotInode, is_in_snapshot};
use wire::names::MetaOp;

impl FileSystem {
    /// Handles the requests that differ for an inode in a snapshot. Returns false for all others.
    pub(crate) fn snapshot_request(&mut self, r: &Request<'_>, sh: &mut impl Shell) -> bool {
        let ino = InodeId(r.nodeid);
        match r.op {
            _ if !is_in_snapshot(ino) => return false,
            Op::Open { flags, .. } if flags & ACCESS != READ_ONLY || flags & TRUNC != 0 => {
                sh.reply(r.unique, Reply::error(Errno::ROFS));
            }
            Op::Open { .. } => self.submit_meta(sh, r.unique, MetaOp::Open { ino }, Continuation::OpenedInSnapshot),
            Op::Flush { .. } | Op::FSync { .. } | Op::FSyncDir { .. } | Op::Release { .. } => {
                sh.reply(r.unique, Reply::empty())
            }
            // A lock would protect nothing, so none is kept.
            Op::SetLk { .. } => sh.reply(r.unique, Reply::empty()),
            _ => return false,
        }
        true
    }

    pub(crate) fn reply_opened_in_snapshot(&mut self, unique: u64, sh: &mut impl Shell) {
        self.retries.end(sh.thread(unique));
        let flags = if self.settings.cache == Cache::None { open::DIRECT_IO } else { open::KEEP_CACHE };
        self.next_handle += 1;
        sh.reply(unique, Reply::opened(Opened { fh: self.next_handle - 1, flags }));
    }

    /// Records that a thread has asked for the parent of a directory. The kernel does that to open a file handle, and then
    /// searches the parent's listing for the directory's name. That one listing must have `.snapshots`.
    pub(crate) fn note_reconnection(&mut self, thread: u32, directory: InodeId) {
        if matches!(SnapshotInode::of(directory), Some(SnapshotInode::Listing { .. })) {
            self.reconnecting.insert(thread, directory);
        }
    }

    /// Returns the `.snapshots` that a thread needs to find in the directory that it opens.
    pub(crate) fn take_reconnection(&mut self, thread: u32, opened: InodeId) -> Option<InodeId> {
        let listing = self.reconnecting.remove(&thread)?;
        let SnapshotInode::Listing { directory, .. } = SnapshotInode::of(listing)? else { return None };
        (directory == opened).then_some(listing)
    }

    /// Returns the inode whose entries a directory lists.
    pub(crate) fn listed_inode(&self, directory: InodeId) -> InodeId {
        match SnapshotInode::of(directory) {
            Some(SnapshotInode::Listing { directory, .. }) => {
                SnapshotInode::Listing { directory, is_by_time: self.settings.lists_snapshots_by_time }.ino()
            }
            _ => directory,
        }
    }
}
