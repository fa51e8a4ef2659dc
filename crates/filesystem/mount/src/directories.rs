//! Directory listings. Entries are fetched in pages on demand, and each open directory caches one page.

use crate::attributes::kind_bits;
use crate::cookies::{AFTER_DOTS, Cookies, cookie};
use crate::pending::Continuation;
use crate::sync::SyncCall;
use crate::system::{FileSystem, Shell};
use fuse::Errno;
use fuse::dirents::{DirBuf, Name};
use fuse::reply::{Attr, Opened, Reply};
use fuse::request::{Op, Request};
use types::InodeId;
use wire::directory_snapshots::SNAPSHOTS_NAME;
use wire::names::{self, DirEntry, MetaOp};

/// Entries requested per page.
const PAGE: u32 = 4096;
/// The first page of a handle that resumes a listing. An NFS server opens one for each of its replies.
const SHORT_PAGE: u32 = 256;

/// An open directory. Pages are requested by the preceding name, so concurrent creates and unlinks do not shift entries that
/// the application has yet to see.
#[derive(Debug)]
pub(crate) struct Directory {
    ino: InodeId,
    /// The thread that has opened it.
    thread: u32,
    /// The inode number to list for "..".
    parent: Option<InodeId>,
    /// The last attributes of the directory, if it has been removed.
    last: Option<Attr>,
    page: Option<Page>,
    /// The offset whose name is being searched for, page by page.
    search: Option<u64>,
    /// The inode to list as `.snapshots`, which is otherwise hidden.
    snapshots: Option<InodeId>,
}

#[derive(Debug)]
struct Page {
    /// The name that precedes the page.
    after: Vec<u8>,
    /// Each with the offset that follows it.
    entries: Vec<(u64, DirEntry)>,
    /// Cache generation in which the page was fetched. In a later generation its attributes may be stale.
    cache_generation: u64,
    /// The logical time of this mount's own changes when the page was requested.
    requested_at: u64,
    is_last: bool,
}

impl Page {
    /// Returns the index of the entry that follows `name`, unless that is in another page.
    fn index_after(&self, name: &[u8]) -> Option<usize> {
        let index = self.entries.partition_point(|(_, e)| e.name[..] <= *name);
        (self.after[..] <= *name && (index < self.entries.len() || self.is_last)).then_some(index)
    }
}

/// The arguments of READDIR or READDIRPLUS.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Listing {
    plus: bool,
    offset: u64,
    size: u32,
}

/// Where a listing resumes.
enum ResumeAt {
    /// At this index of the cached page.
    Here(usize),
    /// After this name, in a page that has to be fetched.
    After(Vec<u8>),
}

impl Directory {
    fn new(ino: InodeId, thread: u32) -> Directory {
        Directory { ino, thread, parent: None, last: None, page: None, search: None, snapshots: None }
    }
    pub fn ino(&self) -> InodeId {
        self.ino
    }
    fn find(&mut self, offset: u64, cookies: &mut Cookies) -> ResumeAt {
        let page = self.page.as_ref();
        let in_page = || page?.entries.iter().find(|(next, _)| *next == offset).map(|(_, e)| &e.name[..]);
        let before_page = || page.map(|p| &p.after[..]).filter(|after| cookie(self.ino, after) == offset);
        let remembered = || cookies.get(&(self.ino, offset)).map(|name| &name[..]);
        let name =
            if offset <= AFTER_DOTS { Some(&[][..]) } else { in_page().or_else(before_page).or_else(remembered) };
        if let Some(name) = name {
            self.search = None;
            return page
                .and_then(|p| p.index_after(name))
                .map_or_else(|| ResumeAt::After(name.to_vec()), ResumeAt::Here);
        }
        // The offset comes from another host or an earlier mount, or is very old.
        match page.filter(|_| self.search == Some(offset)) {
            None => {
                self.search = Some(offset);
                ResumeAt::After(Vec::new())
            }
            Some(Page { entries, is_last: false, .. }) => {
                ResumeAt::After(entries.last().map(|(_, e)| e.name.clone()).unwrap_or_default())
            }
            // Its entry has been removed too. Starting again may repeat names, but skips none.
            Some(_) => {
                cookies.insert((self.ino, offset), Box::default());
                self.find(offset, cookies)
            }
        }
    }
}

impl FileSystem {
    pub(crate) fn directory_request(&mut self, r: &Request<'_>, sh: &mut impl Shell) {
        match r.op {
            Op::OpenDir { .. } => {
                let fh = self.next_handle;
                self.next_handle += 1;
                let mut directory = Directory::new(InodeId(r.nodeid), sh.thread(r.unique));
                directory.snapshots = self.take_reconnection(directory.thread, directory.ino);
                self.directories.insert(fh, directory);
                sh.reply(r.unique, Reply::opened(Opened { fh, flags: 0 }));
            }
            Op::ReleaseDir { fh, .. } => {
                self.directories.remove(&fh);
                sh.reply(r.unique, Reply::empty());
            }
            Op::FSyncDir { .. } if self.settings.is_writeback => {
                self.sync(r.unique, SyncCall::Directory { ino: InodeId(r.nodeid) }, sh)
            }
            // Directory changes are already durable when the operation that made them completes.
            Op::FSyncDir { .. } => sh.reply(r.unique, Reply::empty()),
            Op::ReadDir(read) | Op::ReadDirPlus(read) => {
                let plus = matches!(r.op, Op::ReadDirPlus(_));
                if read.offset == 0
                    && let Some(d) = self.directories.get_mut(&read.fh)
                {
                    let (ino, is_root) = (d.ino, d.ino == self.settings.root());
                    *d = Directory { parent: is_root.then_some(ino), page: None, search: None, ..*d };
                    // Its reply normally arrives before the first page.
                    if !is_root {
                        self.submit_meta(
                            sh,
                            0,
                            MetaOp::Parent { ino },
                            Continuation::Parent { handle: read.fh, listing: None },
                        );
                    }
                }
                self.list(r.unique, read.fh, Listing { plus, offset: read.offset, size: read.size }, sh);
            }
            _ => sh.reply(r.unique, Reply::error(Errno::NOSYS)),
        }
    }

    /// Lists entries, after fetching a page or the parent if necessary.
    pub(crate) fn list(&mut self, unique: u64, handle: u64, listing: Listing, sh: &mut impl Shell) {
        let Some(d) = self.directories.get_mut(&handle) else { return sh.reply(unique, Reply::error(Errno::BADF)) };
        let (ino, offset) = (d.ino, listing.offset);
        match d.find(offset, &mut self.cookies) {
            ResumeAt::After(after) => {
                let limit = if d.page.is_none() && !after.is_empty() { SHORT_PAGE } else { PAGE };
                let op = MetaOp::Readdir { ino: self.listed_inode(ino), after: after.clone(), limit };
                let requested_at = self.pending.logical_time();
                self.submit_meta(sh, unique, op, Continuation::Names { handle, after, listing, requested_at });
            }
            ResumeAt::Here(_) if offset < AFTER_DOTS && d.parent.is_none() && ino != self.settings.root() => {
                self.submit_meta(
                    sh,
                    unique,
                    MetaOp::Parent { ino },
                    Continuation::Parent { handle, listing: Some(listing) },
                );
            }
            ResumeAt::Here(start) => self.reply_entries(unique, handle, start, listing, sh),
        }
    }
    fn reply_entries(&mut self, unique: u64, handle: u64, start: usize, listing: Listing, sh: &mut impl Shell) {
        let Listing { plus, offset, size } = listing;
        let Some(&Directory { ino: directory, parent, snapshots, page: Some(ref page), .. }) =
            self.directories.get(&handle)
        else {
            return sh.reply(unique, Reply::error(Errno::BADF));
        };
        let mut out = DirBuf::new(size);
        let dots = [(1, directory, &b"."[..]), (AFTER_DOTS, parent.unwrap_or(directory), b"..")];
        let snapshots = snapshots.map(|ino| (1, ino, SNAPSHOTS_NAME));
        for (next, ino, name) in snapshots.into_iter().chain(dots).filter(|(next, ..)| *next > offset) {
            let name = Name { ino: ino.0, next, mode: 0o040_000, name };
            if !(if plus { out.push_plus(None, name) } else { out.push(name) }) {
                return sh.reply(unique, out.reply());
            }
        }
        let mut listed = Vec::new();
        for (next, e) in page.entries.iter().skip(start) {
            let name = Name { ino: e.attr.ino.0, next: *next, mode: kind_bits(e.attr.kind), name: &e.name };
            // The kernel adopts a size even if it may not cache it, and an outdated one would cut reads short and zero the end of
            // a cached page. Without attributes it looks the file up itself.
            let known = e.certain
                && !self.inherited_snapshots.is_inherited(directory)
                && page.cache_generation == sh.cache_generation()
                && !self.cache_timeout(e.attr.ino, sh).is_zero()
                && self.pending.is_unchanged_since(e.attr.ino, page.requested_at);
            // A listing would hide whether the kernel has succeeded in moving a directory.
            let place = self.tracks_place(&e.attr).then(|| self.directory_nodes.place(unique, directory, &e.name));
            let known = known && !place.is_some_and(|place| self.directory_nodes.has_moved(e.attr.ino, place));
            // A file handle can lead to the parent of a mounted subdirectory, and the kernel rejects its root as an entry.
            let entry =
                (plus && known && e.attr.ino != self.settings.root()).then(|| self.entry(Some(directory), &e.attr, sh));
            if !(if plus { out.push_plus(entry.as_ref(), name) } else { out.push(name) }) {
                break;
            }
            listed.push((*next, e.name.clone(), entry, place));
        }
        for (next, name, entry, place) in listed {
            if let Some((entry, place)) = entry.zip(place) {
                self.directory_nodes.on_listed(InodeId(entry.attr.ino), place);
            }
            entry.iter().for_each(|entry| self.note_entry(directory, &name, entry));
            self.cookies.insert((directory, next), name.into());
        }
        sh.reply(unique, out.reply());
    }
    /// Stores the parent of the open directory `handle`, and continues the listing that waits for it. A directory that has
    /// none lists itself.
    pub(crate) fn store_parent(
        &mut self,
        unique: u64,
        handle: u64,
        parent: Option<InodeId>,
        listing: Option<Listing>,
        sh: &mut impl Shell,
    ) {
        self.directories.entry(handle).and_modify(|d| d.parent = parent.or(Some(d.ino)));
        listing.into_iter().for_each(|listing| self.list(unique, handle, listing, sh));
    }

    /// Returns the attributes with which a name is in the current page of a directory that `thread` has open.
    pub(crate) fn listed_by(&self, thread: u32, directory: InodeId, name: &[u8]) -> Option<names::Attr> {
        self.directories.values().filter(|d| d.ino == directory && d.thread == thread).find_map(|d| {
            let entries = &d.page.as_ref()?.entries;
            let index = entries.binary_search_by(|(_, e)| e.name[..].cmp(name)).ok()?;
            Some(entries[index].1.attr.clone())
        })
    }
    /// Returns true if an application has this directory open.
    pub(crate) fn is_directory_open(&self, ino: InodeId) -> bool {
        self.directories.values().any(|d| d.ino == ino)
    }
    /// Saves the attributes of a directory that is being or has been removed, for applications that still have it open.
    pub(crate) fn mark_directory_removed(&mut self, attr: &names::Attr, sh: &impl Shell) {
        let last = Attr { nlink: 0, ..self.fuse_attr(attr, sh) };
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

    /// Stores a fetched page in the open directory `handle`, with the logical time of its request and the current generation.
    pub(crate) fn store_page(
        &mut self,
        handle: u64,
        after: Vec<u8>,
        page: Vec<DirEntry>,
        end: bool,
        (requested_at, cache_generation): (u64, u64),
    ) {
        let Some(d) = self.directories.get_mut(&handle) else { return };
        // Treat an empty page as the end regardless of `end`; otherwise it would be requested forever.
        let is_last = end || page.is_empty();
        let entries = page.into_iter().map(|e| (cookie(d.ino, &e.name), e)).collect();
        d.page = Some(Page { after, entries, cache_generation, requested_at, is_last });
    }
}
