//! Writes to files opened with O_APPEND bypass the kernel's page cache.
//!
//! Through the page cache, the kernel splits a write that crosses a page boundary into two requests, and the first does
//! not announce the second, so another host's append could land between them. With direct I/O, one call of up to 1 MiB
//! is one request.
//!
//! Readers on this host still use the page cache, and their last page holds zeros where the append goes. That page is
//! therefore invalidated before the kernel learns the new size, whether from the write reply or from attributes.

use crate::system::{After, FileSystem, Shell};
use client::FileView;
use fuse::Errno;
use fuse::notify::Notice;
use fuse::reply::Reply;
use types::InodeId;

/// Flag set in the file handles of files opened with O_APPEND.
pub(crate) const DIRECT_APPEND: u64 = 1 << 62;

impl FileSystem {
    /// Returns the file's state as it may be reported to the kernel. The size excludes an append that is still in
    /// flight.
    pub(crate) fn visible_view(&self, ino: InodeId, sh: &impl Shell) -> Option<FileView> {
        let view = sh.view(ino)?;
        let before = self.appending.get(&ino).filter(|before| before.epoch == view.epoch);
        Some(FileView { size: before.map_or(view.size, |b| b.size.min(view.size)), ..view })
    }
    /// Records the file's size before a direct append. The kernel holds the inode lock meanwhile, so no other local
    /// write can extend the file.
    pub(crate) fn begin_append(&mut self, ino: InodeId, sh: &impl Shell) {
        self.appending.extend(sh.view(ino).map(|view| (ino, view)));
    }
    /// Handles a completed append of `size` bytes at offset `at`. The bytes may be in the file even with an `error`,
    /// because only the flush may have failed.
    pub(crate) fn on_appended(
        &mut self,
        unique: u64,
        ino: InodeId,
        (at, size): (u64, u32),
        error: Option<Errno>,
        sh: &mut impl Shell,
    ) {
        let outcome = error.map_or(Ok(size), Err);
        let cached = self.pages.get_mut(&ino).is_some_and(|p| p.take(at, u64::from(size)));
        // An in-flight read may have been cut short at the old end of file. While a lease is held, it completes soon.
        let being_read = sh.view(ino).is_some() && self.pending.is_reading(ino, at..at + u64::from(size));
        if !cached && !being_read {
            return self.end_append(unique, ino, outcome, sh);
        }
        if let Some(view) = sh.view(ino).filter(|view| view.size == at + u64::from(size)) {
            // The append may have had to acquire this lease first.
            let before = self.appending.entry(ino).or_insert(FileView { size: at, ..view });
            if before.epoch != view.epoch {
                *before = FileView { size: at, ..view };
            }
        }
        let (offset, len) = (i64::try_from(at).unwrap_or(0), i64::from(size));
        sh.notify(Notice::InvalInode { node: ino.0, offset, len }, After::Appended { unique, ino, outcome });
    }
    /// Replies to the append and makes the new size visible.
    pub(crate) fn end_append(&mut self, unique: u64, ino: InodeId, outcome: Result<u32, Errno>, sh: &mut impl Shell) {
        self.appending.remove(&ino);
        sh.reply(unique, outcome.map_or_else(Reply::error, Reply::written));
    }
}
