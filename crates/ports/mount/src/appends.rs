//! Files that are opened with O_APPEND are written past the kernel's pages.
//!
//! Through its pages the kernel hands over a write that crosses a page border in two requests, of which the first does not say
//! that a second one follows: another host's append could land between them. Past them, one call is one request, up to 1 MiB.
//!
//! Readers on this host still have pages, and the last one has zeros where the append goes. So the kernel drops it before it
//! hears that the file has grown, be it by the answer to the write or by attributes.

use crate::system::{After, FileSystem, Shell};
use client::FileView;
use fuse::Errno;
use fuse::notify::Notice;
use fuse::reply::Reply;
use types::InodeId;

/// Set in the handles of such files.
pub(crate) const PAST_PAGES: u64 = 1 << 62;

impl FileSystem {
    /// A file as the kernel may hear of it.
    pub(crate) fn shown(&self, ino: InodeId, sh: &impl Shell) -> Option<FileView> {
        let view = sh.view(ino)?;
        let before = self.appending.get(&ino).filter(|before| before.epoch == view.epoch);
        Some(FileView { size: before.map_or(view.size, |b| b.size.min(view.size)), ..view })
    }
    /// A write past the pages begins. The kernel holds the file meanwhile, so no other one makes it longer.
    pub(crate) fn append_begins(&mut self, ino: InodeId, sh: &impl Shell) {
        self.appending.extend(sh.view(ino).map(|view| (ino, view)));
    }
    /// Its `size` bytes stand `at` this offset. After an `error` they may all the same: perhaps only the flush has failed.
    pub(crate) fn appended(
        &mut self,
        unique: u64,
        ino: InodeId,
        (at, size): (u64, u32),
        error: Option<Errno>,
        sh: &mut impl Shell,
    ) {
        let outcome = error.map_or(Ok(size), Err);
        let held = self.pages.get_mut(&ino).is_some_and(|p| p.take(at, u64::from(size)));
        // A read that is under way may have been cut at the old end. While a lease is held it has its answer soon.
        let coming = sh.view(ino).is_some() && self.waits.reads(ino, at..at + u64::from(size));
        if !held && !coming {
            return self.append_ends(unique, ino, outcome, sh);
        }
        if let Some(view) = sh.view(ino).filter(|view| view.size == at + u64::from(size)) {
            // It may have had to get this lease first.
            let before = self.appending.entry(ino).or_insert(FileView { size: at, ..view });
            if before.epoch != view.epoch {
                *before = FileView { size: at, ..view };
            }
        }
        let (offset, len) = (i64::try_from(at).unwrap_or(0), i64::from(size));
        sh.notify(Notice::InvalInode { node: ino.0, offset, len }, After::Appended { unique, ino, outcome });
    }
    /// The kernel hears how it has ended.
    pub(crate) fn append_ends(&mut self, unique: u64, ino: InodeId, outcome: Result<u32, Errno>, sh: &mut impl Shell) {
        self.appending.remove(&ino);
        sh.reply(unique, outcome.map_or_else(Reply::error, Reply::written));
    }
}
