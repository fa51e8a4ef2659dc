//! Directory listings. Entries are fetched in pages on demand, and each open directory caches one page.

use crate::attributes::{self, kind_bits};
use crate::pending::Continuation;
use crate::system::{FileSystem, Shell};
use fuse::Errno;
use fuse::dirents::{DirBuf, Name};
use fuse::reply::{Attr, Opened, Reply};
use fuse::request::{Op, Request};
use types::InodeId;
use wire::names::{self, DirEntry, MetaOp};

/// Entries requested per page.
const PAGE: u32 = 4096;
/// Number of offsets taken by "." and "..".
const DOTS: u64 = 2;

/// An open directory. The readdir offset that follows an entry is its index in the listing plus three, which leaves
/// room for the start, "." and "..". Pages are requested by the preceding name rather than by index, so concurrent
/// creates and unlinks do not shift entries that the application has yet to see.
#[derive(Debug)]
pub(crate) struct Directory {
    ino: InodeId,
    /// The last attributes of the directory, if it has been removed.
    last: Option<Attr>,
    /// Index of the first name of the page.
    first: u64,
    page: Vec<DirEntry>,
    /// Cache generation in which the page was fetched. In a later generation its attributes may be stale.
    cache_generation: u64,
    /// This is the last page.
    end: bool,
    /// For each page fetched so far, the index of its first entry and the name that precedes it.
    page_starts: Vec<(u64, Vec<u8>)>,
}

/// Where a listing resumes.
enum ResumeAt {
    /// At this index of the cached page.
    Here(usize),
    /// The listing has ended.
    End,
    /// After this name, in a page that has to be fetched.
    After(Vec<u8>),
}

impl Directory {
    fn new(ino: InodeId) -> Directory {
        Directory {
            ino,
            last: None,
            first: 0,
            page: Vec::new(),
            cache_generation: 0,
            end: false,
            page_starts: Vec::new(),
        }
    }
    pub fn ino(&self) -> InodeId {
        self.ino
    }
    fn find(&self, index: u64) -> ResumeAt {
        let have = self.first + self.page.len() as u64;
        let fetched = !self.page_starts.is_empty();
        if fetched && index >= self.first && index < have {
            return ResumeAt::Here((index - self.first) as usize);
        }
        if fetched && index >= have && self.end {
            return ResumeAt::End;
        }
        if fetched
            && index >= have
            && let Some(last) = self.page.last()
        {
            return ResumeAt::After(last.name.clone());
        }
        // The application seeked back to a page that is no longer cached, so fetch again from the start of that page.
        let mark = self.page_starts.iter().rev().find(|m| m.0 <= index);
        ResumeAt::After(mark.map_or(Vec::new(), |m| m.1.clone()))
    }
}

impl FileSystem {
    pub(crate) fn directory_request(&mut self, r: &Request<'_>, sh: &mut impl Shell) {
        match r.op {
            Op::OpenDir { .. } => {
                let fh = self.next_handle;
                self.next_handle += 1;
                self.directories.insert(fh, Directory::new(InodeId(r.nodeid)));
                sh.reply(r.unique, Reply::opened(Opened { fh, flags: 0 }));
            }
            Op::ReleaseDir { fh, .. } => {
                self.directories.remove(&fh);
                sh.reply(r.unique, Reply::empty());
            }
            // Directory changes are already durable when the operation that made them completes.
            Op::FSyncDir { .. } => sh.reply(r.unique, Reply::empty()),
            Op::ReadDir(read) | Op::ReadDirPlus(read) => {
                let plus = matches!(r.op, Op::ReadDirPlus(_));
                if read.offset == 0
                    && let Some(d) = self.directories.get_mut(&read.fh)
                {
                    *d = Directory { last: d.last, ..Directory::new(d.ino) };
                }
                self.list(r.unique, read.fh, plus, read.offset, read.size, sh);
            }
            _ => sh.reply(r.unique, Reply::error(Errno::NOSYS)),
        }
    }

    /// Lists entries starting at `offset`, fetching a page first if necessary.
    pub(crate) fn list(&mut self, unique: u64, handle: u64, plus: bool, offset: u64, size: u32, sh: &mut impl Shell) {
        let Some(d) = self.directories.get(&handle) else { return sh.reply(unique, Reply::error(Errno::BADF)) };
        let start = match d.find(offset.saturating_sub(DOTS)) {
            ResumeAt::Here(i) => i,
            ResumeAt::End => d.page.len(),
            ResumeAt::After(after) => {
                let op = MetaOp::Readdir { ino: d.ino, after: after.clone(), limit: PAGE };
                return self.submit_meta(sh, unique, op, Continuation::Names { handle, after, plus, offset, size });
            }
        };
        let mut out = DirBuf::new(size);
        let dots = [(0, &b"."[..]), (1, b"..")];
        for (at, name) in dots.into_iter().filter(|(at, _)| *at >= offset) {
            let name = Name { ino: d.ino.0, next: at + 1, mode: 0o040_000, name };
            if !(if plus { out.push_plus(None, name) } else { out.push(name) }) {
                return sh.reply(unique, out.reply());
            }
        }
        let mut listed = Vec::new();
        for (i, e) in d.page.iter().enumerate().skip(start) {
            let next = d.first + i as u64 + 1 + DOTS;
            let name = Name { ino: e.attr.ino.0, next, mode: kind_bits(e.attr.kind), name: &e.name };
            // The kernel would cache a possibly stale size for the whole attribute timeout. Omit such attributes so
            // that it looks the file up itself.
            let known = (e.certain && d.cache_generation == sh.cache_generation()) || sh.view(e.attr.ino).is_some();
            let entry = (plus && known).then(|| self.entry(Some(d.ino), &e.attr, sh));
            if !(if plus { out.push_plus(entry.as_ref(), name) } else { out.push(name) }) {
                break;
            }
            listed.extend(entry.map(|entry| (e.name.clone(), entry)));
        }
        let parent = d.ino;
        listed.iter().for_each(|(name, entry)| self.note_entry(parent, name, entry));
        sh.reply(unique, out.reply());
    }

    /// Returns true if an application has this directory open.
    pub(crate) fn is_directory_open(&self, ino: InodeId) -> bool {
        self.directories.values().any(|d| d.ino == ino)
    }
    /// Saves the attributes of a directory that is being or has been removed, for applications that still have it open.
    pub(crate) fn mark_directory_removed(&mut self, attr: &names::Attr, sh: &impl Shell) {
        let last = Attr { nlink: 0, ..attributes::to_fuse(attr, sh.view(attr.ino)) };
        self.directories.values_mut().filter(|d| d.ino == attr.ino).for_each(|d| d.last = Some(last));
    }
    /// Reverts [`Self::mark_directory_removed`] after a failed rmdir.
    pub(crate) fn unmark_directory_removed(&mut self, ino: InodeId) {
        self.directories.values_mut().filter(|d| d.ino == ino).for_each(|d| d.last = None);
    }
    /// Returns the last attributes of a removed directory that is still open.
    pub(crate) fn removed_directory(&self, ino: InodeId) -> Option<&Attr> {
        self.directories.values().find(|d| d.ino == ino).and_then(|d| d.last.as_ref())
    }

    /// Stores a fetched page in the open directory `handle`.
    pub(crate) fn store_page(
        &mut self,
        handle: u64,
        after: Vec<u8>,
        page: Vec<DirEntry>,
        end: bool,
        cache_generation: u64,
    ) {
        let Some(d) = self.directories.get_mut(&handle) else { return };
        let first = match d.page_starts.iter().find(|m| m.1 == after) {
            Some(m) => m.0,
            None => d.first + d.page.len() as u64,
        };
        if !d.page_starts.iter().any(|m| m.1 == after) {
            d.page_starts.push((first, after));
        }
        // Treat an empty page as the end regardless of `end`; otherwise it would be requested forever.
        d.end = end || page.is_empty();
        (d.first, d.page, d.cache_generation) = (first, page, cache_generation);
    }
}
