//! Requests on regular files: open, read, write, fsync, fallocate, lseek and release.

use crate::appends::DIRECT_APPEND;
use crate::changes::Name;
use crate::flags::may_open;
use crate::future_times::Mtime;
use crate::namespace::{make_node, new_inode, simplify};
use crate::pages::Pages;
use crate::pending::Continuation;
use crate::privileges::{Unprivileged, has_set_id, is_unprivileged};
use crate::space;
use crate::sync::SyncCall;
use crate::system::{After, Cache, FileSystem, Shell};
use bytes::Bytes;
use client::{ClientOp, Event, Extent};
use fuse::Errno;
use fuse::flags::file::{ACCESS, APPEND, DIRECT, DSYNC, READ_ONLY, TRUNC, WRITE_ONLY};
use fuse::flags::open;
use fuse::notify::Notice;
use fuse::reply::{Opened, Reply};
use fuse::request::{Op, Request};
use types::{InodeId, Nanos};
use wire::LeaseKind;
use wire::details::Space;
use wire::directory_snapshots::is_in_snapshot;
use wire::names::{Attr, FileKind, MetaOp, NewInode};

const KEEP_SIZE: u32 = 1;
const PUNCH_HOLE: u32 = 2;
const ZERO_RANGE: u32 = 16;
const SEEK_DATA: u32 = 3;
const SEEK_HOLE: u32 = 4;
/// Largest file size that system calls can address, in bytes.
const FILE_MAX: u64 = i64::MAX as u64;
/// How long the lease of a closed file is retained before it is returned.
const IDLE_LEASE_TIMEOUT: Nanos = Nanos::from_secs(30);
/// The same after at least [`LARGE_READ_BYTES`] of the file have been read, because the cached pages are dropped with the lease.
const CACHED_LEASE_TIMEOUT: Nanos = Nanos::from_secs(600);
const LARGE_READ_BYTES: u64 = 1 << 20;
/// Maximum number of closed files whose leases are retained. Each takes a few KiB.
const MAX_IDLE_LEASES: usize = 16_384;
/// Number of released orphans that are remembered.
const MAX_RELEASED: usize = 256;
/// With this many background operations, the release of an orphan is answered only when the leader has freed the file.
/// A process that exits can close thousands at once, and several steps scan all pending operations.
const MAX_BACKLOG: usize = 256;

/// A file that at least one application has open.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct OpenFile {
    count: u32,
    /// The file's last link has been removed.
    pub unlinked: bool,
    pub unprivileged: Unprivileged,
    pub mtime: Mtime,
    /// The size after this mount's last change, for use while it has no lease.
    pub known_size: u64,
}

/// The range of a FALLOCATE that needs free space.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Allocation {
    pub ino: InodeId,
    offset: u64,
    length: u64,
    keep_size: bool,
    is_zeroing: bool,
    /// The size of the file when it was opened.
    pub size: u64,
}

impl FileSystem {
    pub(crate) fn file_request(&mut self, r: &Request<'_>, payload: Bytes, sh: &mut impl Shell) {
        let (ino, unique) = (InodeId(r.nodeid), r.unique);
        match r.op {
            Op::Open { flags, kill_suidgid } => {
                // An older kernel means to clear the bits itself, but drops that change if OPEN has truncated the file.
                let is_left_to_mount = flags & TRUNC != 0 && !sh.reports_privileges();
                self.open(unique, ino, flags, kill_suidgid || (is_left_to_mount && is_unprivileged(r)), sh)
            }
            Op::Create { name, flags, mode, umask } => {
                if name.len() > 255 {
                    return sh.reply(unique, Reply::error(Errno::NAMETOOLONG));
                }
                self.create(unique, (ino, name.to_vec()), flags, new_inode(r, mode), umask, sh);
            }
            Op::TmpFile { flags, mode, umask } => {
                let op = simplify(MetaOp::MakeTmpfile {
                    parent: ino,
                    new: new_inode(r, mode),
                    umask: (umask & 0o777) as u16,
                });
                self.submit(sh, unique, ClientOp::Meta { op, want: LeaseKind::Write }, Continuation::TmpFile { flags });
            }
            Op::Read(read) => {
                let op = ClientOp::Read { ino, offset: read.offset, length: read.size };
                self.submit(sh, unique, op, Continuation::Data { ino, offset: read.offset, size: read.size });
            }
            Op::Write(w, _) => {
                if w.offset.saturating_add(payload.len() as u64) > FILE_MAX {
                    return sh.reply(unique, Reply::error(Errno::FBIG));
                }
                let sync = (w.flags & DSYNC != 0).then_some(w.fh);
                let direct = w.flags & DIRECT != 0 && !w.from_cache;
                let buffered = self.settings.cache != Cache::None && !direct && sync.is_none();
                // Use Append even if the kernel's size is current, because another host may extend the file before this
                // write runs.
                let appends = w.flags & APPEND != 0 && !w.from_cache;
                let assumed_offset = appends.then_some(w.offset);
                let op = match appends {
                    true => ClientOp::Append { ino, data: payload, buffered },
                    false if w.from_cache && buffered => ClientOp::WritePage { ino, offset: w.offset, data: payload },
                    false => ClientOp::Write { ino, offset: w.offset, data: payload, buffered },
                };
                let direct_append = w.fh & DIRECT_APPEND != 0 && !w.from_cache;
                let then = if direct_append {
                    self.begin_append(ino, sh);
                    Continuation::Appended { ino, at: w.offset, size: w.size, sync }
                } else {
                    Continuation::Written { ino, size: w.size, sync, believed: assumed_offset }
                };
                if w.from_cache {
                    // Writes through a memory mapping do not clear privileges, as on local file systems.
                    self.submit(sh, unique, op, then);
                } else {
                    // Before Linux 5.2, the kernel ignores the bits for a write that bypasses its page cache.
                    let clears_mode = w.kill_suidgid || (!sh.reports_privileges() && r.uid != 0);
                    self.submit_clearing_privileges(unique, ino, clears_mode, op, then, sh);
                }
                if !direct && !direct_append {
                    self.pages_written(ino, w.offset, w.size, sh);
                }
            }
            Op::Flush { fh, lock_owner } => self.close(unique, ino, fh, lock_owner, sh),
            Op::FSync { fh, .. } => self.sync(unique, SyncCall::Fsync { ino, fh }, sh),
            Op::SyncFs => self.sync(unique, SyncCall::SyncFs, sh),
            Op::Release { fh, .. } => {
                self.unlock_all(fh, sh);
                self.write_errors.released(ino, fh);
                self.release(unique, ino, sh);
            }
            Op::FAllocate { offset, len, mode, .. } => self.allocate(r, (offset, len), mode, sh),
            Op::LSeek { offset, whence, .. } => self.seek(unique, ino, offset, whence, sh),
            _ => sh.reply(unique, Reply::error(Errno::NOSYS)),
        }
    }

    pub(crate) fn create(
        &mut self,
        unique: u64,
        (parent, name): Name,
        flags: u32,
        new: NewInode,
        umask: u32,
        sh: &mut impl Shell,
    ) {
        // Unlike Create, Mknod allocates neither inline data nor a first chunk, so the first writes decide where the
        // data is stored.
        let op = make_node(parent, &name, new.clone(), umask, FileKind::File, 0);
        self.submit(
            sh,
            unique,
            ClientOp::Meta { op, want: LeaseKind::Write },
            Continuation::Created { parent, name, flags, new, umask },
        );
    }
    fn open(&mut self, unique: u64, ino: InodeId, flags: u32, kill: bool, sh: &mut impl Shell) {
        if flags & TRUNC != 0 {
            let op = ClientOp::Truncate { ino, size: 0 };
            return self.submit_clearing_privileges(unique, ino, kill, op, Continuation::Truncated { ino, flags }, sh);
        }
        let writes = flags & ACCESS != 0;
        let may_be_gone = self.released.contains(&ino) || self.pending.is_discarding(ino);
        if sh.view(ino).is_some_and(|v| v.kind == LeaseKind::Write || !writes)
            && !may_be_gone
            && may_open(ino, flags, sh)
        {
            return self.reply_opened(unique, ino, flags, sh);
        }
        self.request_open(unique, ino, flags, sh);
    }
    fn request_open(&mut self, unique: u64, ino: InodeId, flags: u32, sh: &mut impl Shell) {
        let want = if flags & ACCESS != 0 { LeaseKind::Write } else { LeaseKind::Read };
        let op = ClientOp::Meta { op: MetaOp::Open { ino }, want };
        self.submit(sh, unique, op, Continuation::Opened { ino, flags });
    }
    pub(crate) fn complete_open(&mut self, unique: u64, ino: InodeId, flags: u32, attr: &Attr, sh: &mut impl Shell) {
        if self.pending.is_discarding(ino) {
            // The outcome of that removal decides whether the file can be opened.
            return self.request_open(unique, ino, flags, sh);
        }
        // With metadata write-back, a removal completes in memory and can overtake the reply to an earlier open.
        let is_removed = attr.nlink == 0 || self.released.contains(&ino);
        if is_removed && !self.open.contains_key(&ino) && !self.retries.is_pinned(ino, self.now) {
            // The file may be retained only for other sessions, and would vanish when they close it.
            self.release_unlinked(ino, true, sh);
            return self.retry_path_walk(unique, sh);
        }
        if !may_open(ino, flags, sh) {
            self.start_idling(ino);
            return sh.reply(unique, Reply::error(Errno::PERM));
        }
        self.reply_opened(unique, ino, flags, sh);
        if let Some(f) = self.open.get_mut(&ino) {
            f.unlinked |= attr.nlink == 0;
            f.mtime.known = attr.mtime;
            f.unprivileged.mode = (!has_set_id(attr)).then_some(self.now);
        }
    }
    /// Registers a new handle and replies to OPEN.
    pub(crate) fn reply_opened(&mut self, unique: u64, ino: InodeId, flags: u32, sh: &mut impl Shell) {
        self.retries.end(sh.thread(unique));
        let opened = self.new_handle(ino, flags, sh);
        sh.reply(unique, Reply::opened(opened));
    }
    /// Replies to CREATE or TMPFILE.
    pub(crate) fn reply_created(
        &mut self,
        unique: u64,
        name: Option<Name>,
        attr: &Attr,
        flags: u32,
        sh: &mut impl Shell,
    ) {
        self.retries.end(sh.thread(unique));
        let opened = self.new_handle(attr.ino, flags, sh);
        if let Some(f) = self.open.get_mut(&attr.ino) {
            f.unprivileged.mode = (!has_set_id(attr)).then_some(self.now);
        }
        let entry = self.entry(name.as_ref().map(|n| n.0), attr, sh);
        sh.reply(unique, Reply::created(&entry, opened));
        if let Some((parent, name)) = name {
            self.note_entry(parent, &name, &entry);
        }
    }
    /// Handles a create that lost the race against another host. The kernel checks no permissions on a file it believes
    /// to be new, so ESTALE is returned to make it look the name up and open it normally. The kernel retries only once,
    /// though, so the simple case of the user's own file is opened here. Hosts that take turns creating and removing
    /// one name then never see ESTALE.
    pub(crate) fn open_existing(
        &mut self,
        unique: u64,
        name: Name,
        attr: &Attr,
        flags: u32,
        uid: u32,
        sh: &mut impl Shell,
    ) {
        let reads = flags & ACCESS != WRITE_ONLY;
        let writes = flags & ACCESS != READ_ONLY || flags & TRUNC != 0;
        let needed = if reads { 0o400 } else { 0 } | if writes { 0o200 } else { 0 };
        let is_plain = attr.kind == FileKind::File && !has_set_id(attr) && !sh.details(attr.ino).flags.is_set();
        if !is_plain || attr.uid != uid || attr.mode & needed != needed {
            self.start_idling(attr.ino);
            return self.retry_path_walk(unique, sh);
        }
        if flags & TRUNC != 0 && attr.size > 0 {
            let ino = attr.ino;
            return self.submit(
                sh,
                unique,
                ClientOp::Truncate { ino, size: 0 },
                Continuation::FoundTruncated { name, flags },
            );
        }
        self.reply_created(unique, Some(name), attr, flags, sh);
    }
    /// Allocates a file handle and chooses its open flags. FLUSH requests stay enabled, because closing a file releases
    /// locks.
    fn new_handle(&mut self, ino: InodeId, flags: u32, sh: &mut impl Shell) -> Opened {
        self.stop_idling(ino);
        let fh = self.next_handle;
        self.next_handle += 1;
        self.write_errors.opened(ino, fh, flags & ACCESS != READ_ONLY);
        let file = self.open.entry(ino).or_default();
        file.count += 1;
        file.mtime.known = sh.view(ino).map_or(file.mtime.known, |view| view.mtime);
        if file.count == 1 && self.settings.cache != Cache::None && flags & APPEND == 0 {
            // The kernel checks for file capabilities itself before the first write through its page cache.
            file.unprivileged.capabilities = Some(self.now);
        } else if flags & ACCESS != READ_ONLY {
            file.unprivileged.capabilities = None;
        }
        if self.settings.cache == Cache::None {
            return Opened { fh, flags: open::DIRECT_IO | open::PARALLEL_DIRECT_WRITES };
        }
        let known = !self.cached.insert(ino);
        if !known {
            self.background(sh, ClientOp::Cached { ino });
        }
        let keep = if known { open::KEEP_CACHE } else { 0 };
        if flags & APPEND != 0 && flags & ACCESS != 0 {
            return Opened { fh: fh | DIRECT_APPEND, flags: keep | open::DIRECT_IO };
        }
        Opened { fh, flags: keep | open::PARALLEL_DIRECT_WRITES }
    }

    /// Returns the file's cached page ranges. The kernel also caches pages under leases acquired after the open, so the
    /// client is told again that the file is cached after each revocation.
    fn cached_pages(&mut self, ino: InodeId, sh: &mut impl Shell) -> Option<&mut Pages> {
        if self.settings.cache == Cache::None || is_in_snapshot(ino) {
            return None;
        }
        if self.cached.insert(ino) {
            self.background(sh, ClientOp::Cached { ino });
        }
        Some(self.pages.entry(ino).or_default())
    }
    /// Records the pages populated by a read reply. Until that reply the kernel keeps them locked, possibly for a long
    /// time.
    pub(crate) fn pages_read(&mut self, ino: InodeId, offset: u64, size: u32, sh: &mut impl Shell) {
        if let Some(pages) = self.cached_pages(ino, sh) {
            pages.read(offset, u64::from(size));
        }
    }
    fn pages_written(&mut self, ino: InodeId, offset: u64, size: u32, sh: &mut impl Shell) {
        if let Some(pages) = self.cached_pages(ino, sh) {
            pages.written(offset, u64::from(size));
        }
    }
    /// Makes the kernel drop the file's attributes and all pages that may be populated.
    pub(crate) fn drop_pages(&mut self, ino: InodeId, after: After, sh: &mut impl Shell) {
        self.cached.remove(&ino);
        for (offset, len) in self.pages.remove(&ino).unwrap_or_default().ranges() {
            let (offset, len) = (offset.min(FILE_MAX) as i64, len.min(FILE_MAX) as i64);
            sh.notify(Notice::InvalInode { node: ino.0, offset, len }, After::Nothing);
        }
        sh.notify(Notice::InvalInode { node: ino.0, offset: -1, len: 0 }, after);
    }

    fn release(&mut self, unique: u64, ino: InodeId, sh: &mut impl Shell) {
        let Some(file) = self.close_handle(ino) else { return sh.reply(unique, Reply::empty()) };
        let is_orphan = file.unlinked && !self.retries.is_pinned(ino, self.now);
        if is_orphan && self.pending.background_count() >= MAX_BACKLOG {
            // The kernel holds further releases back while many have no reply.
            self.drop_unlinked(ino, sh);
            return self.submit_meta(sh, unique, MetaOp::Forget { ino }, Continuation::Done);
        }
        sh.reply(unique, Reply::empty());
        if is_orphan { self.release_unlinked(ino, true, sh) } else { self.release_linked(ino, sh) }
    }
    /// Returns the state of the file if this was its last handle.
    fn close_handle(&mut self, ino: InodeId) -> Option<OpenFile> {
        let file = self.open.get_mut(&ino)?;
        file.count = file.count.saturating_sub(1);
        if file.count > 0 {
            return None;
        }
        self.locks.closed(ino);
        self.open.remove(&ino)
    }
    /// Retains the lease of a closed file that can be opened again.
    fn release_linked(&mut self, ino: InodeId, sh: &mut impl Shell) {
        if sh.release_new_file(ino) {
            // No lease will protect the pages. The next open drops them, which needs no notification now.
            self.cached.remove(&ino);
            self.pages.remove(&ino);
        }
        if sh.view(ino).is_some_and(|v| v.dirty) {
            // The file was written through a mapping that outlived the last close.
            self.sync(0, SyncCall::Background { ino }, sh);
        }
        self.start_idling(ino);
        while self.idle.len() > MAX_IDLE_LEASES
            && let Some((_, oldest)) = self.idle.first().copied()
        {
            self.stop_idling(oldest);
            self.background(sh, ClientOp::Close { ino: oldest });
        }
    }
    /// Releases an unlinked file that is no longer open. `orphaned` is true if the metadata cluster may be retaining it
    /// as an orphan for this session.
    pub(crate) fn release_unlinked(&mut self, ino: InodeId, orphaned: bool, sh: &mut impl Shell) {
        self.drop_unlinked(ino, sh);
        if orphaned {
            self.background(sh, ClientOp::Meta { op: MetaOp::Forget { ino }, want: LeaseKind::None });
        }
    }
    /// Discards what this mount and its client keep of an unlinked file.
    fn drop_unlinked(&mut self, ino: InodeId, sh: &mut impl Shell) {
        self.retries.unpin(ino);
        while self.released.len() >= MAX_RELEASED && !self.pending.is_opening(self.released[0]) {
            self.released.pop_front();
        }
        self.released.push_back(ino);
        self.cached.remove(&ino);
        self.pages.remove(&ino);
        self.stop_idling(ino);
        self.write_errors.discarded(ino);
        self.background(sh, ClientOp::Drop { ino });
    }
    pub(crate) fn start_idling(&mut self, ino: InodeId) {
        if self.open.contains_key(&ino) || is_in_snapshot(ino) {
            return;
        }
        self.stop_idling(ino);
        let is_cached = self.pages.get(&ino).is_some_and(|pages| pages.bytes_read() >= LARGE_READ_BYTES);
        let at = self.now + if is_cached { CACHED_LEASE_TIMEOUT } else { IDLE_LEASE_TIMEOUT };
        self.idle.insert((at, ino));
        self.idle_since.insert(ino, at);
    }
    pub(crate) fn stop_idling(&mut self, ino: InodeId) {
        if let Some(at) = self.idle_since.remove(&ino) {
            self.idle.remove(&(at, ino));
        }
    }

    /// Handles a client event. When a lease is about to be returned or has been lost, the kernel's pages are
    /// invalidated.
    pub fn event(&mut self, now: Nanos, event: Event, sh: &mut impl Shell) {
        self.now = self.now.max(now);
        let (ino, after) = match event {
            Event::Revoke { ino, epoch } => (ino, After::Revoked(ino, epoch)),
            Event::Lost { ino } => (ino, After::Nothing),
            Event::SessionLost => return self.locks.session_lost(),
            Event::OutOfContact => {
                let cached: Vec<InodeId> = self.cached.iter().copied().collect();
                return cached.into_iter().for_each(|ino| self.drop_pages(ino, After::Nothing, sh));
            }
            Event::Nameless { ino } => return self.on_orphan(ino, sh),
            Event::Forget { number, inos } => return self.invalidate(number, &inos, sh),
        };
        self.drop_pages(ino, after, sh);
    }

    /// Handles the kernel's completion of a notification.
    pub fn on_notified(&mut self, now: Nanos, after: After, sh: &mut impl Shell) {
        self.now = self.now.max(now);
        match after {
            After::Nothing => {}
            // An application has read or written in the meantime, so pages may be cached again.
            After::Revoked(ino, _) if self.cached.contains(&ino) => self.drop_pages(ino, after, sh),
            After::Revoked(ino, epoch) => self.background(sh, ClientOp::Revoked { ino, epoch }),
            After::Appended { unique, ino, outcome } => self.end_append(unique, ino, outcome, sh),
            After::Invalidated(id) => self.invalidated(id, sh),
        }
    }

    /// Handles a report that the metadata cluster retains an orphan for this session, which may not have it open. The
    /// report is repeated, so a file that a pending request may still open is left for the next one.
    fn on_orphan(&mut self, ino: InodeId, sh: &mut impl Shell) {
        match self.open.get_mut(&ino) {
            Some(f) => f.unlinked = true,
            None if self.pending.may_open(ino) || self.retries.is_pinned(ino, self.now) => {}
            None => self.release_unlinked(ino, true, sh),
        }
    }

    fn allocate(&mut self, r: &Request<'_>, (offset, length): (u64, u64), mode: u32, sh: &mut impl Shell) {
        let (unique, ino) = (r.unique, InodeId(r.nodeid));
        if offset.saturating_add(length) > FILE_MAX || length == 0 {
            return sh.reply(unique, Reply::error(Errno::FBIG));
        }
        let keep_size = mode & KEEP_SIZE != 0;
        let may_grow = !keep_size && sh.view(ino).is_none_or(|view| offset + length > view.size);
        let zero = |discard| (ClientOp::Zero { ino, offset, length, discard, keep_size }, Continuation::Done);
        // Chunk servers cannot reserve space for a file. The call checks that there is enough, and sets the size.
        let check = |is_zeroing| {
            let allocation = Allocation { ino, offset, length, keep_size, is_zeroing, size: 0 };
            (ClientOp::Meta { op: MetaOp::Open { ino }, want: LeaseKind::Write }, Continuation::Grow(allocation))
        };
        let (op, then) = match mode & !KEEP_SIZE {
            0 => check(false),
            PUNCH_HOLE if keep_size => zero(true),
            ZERO_RANGE if may_grow => check(true),
            ZERO_RANGE => zero(false),
            _ => return sh.reply(unique, Reply::error(Errno::OPNOTSUPP)),
        };
        self.submit_clearing_privileges(unique, ino, is_unprivileged(r), op, then, sh);
    }

    /// Completes an allocation if it fits into `space`.
    pub(crate) fn grow(&mut self, unique: u64, allocation: Allocation, space: &Space, sh: &mut impl Shell) {
        let Allocation { ino, offset, length, keep_size, is_zeroing, size } = allocation;
        let growth = (offset + length).saturating_sub(sh.view(ino).map_or(size, |v| v.size));
        // Programs zero whole images that are larger than the cluster, so only the growth has to fit then.
        let needed = if is_zeroing { length.min(growth) } else { length };
        let (offset, length) = match space::check_allocation(space, needed, growth) {
            Err(e) => return sh.reply(unique, Reply::error(e)),
            Ok(()) if is_zeroing => (offset, length),
            Ok(()) if keep_size || growth == 0 => return sh.reply(unique, Reply::empty()),
            // Another host may have extended the file in the meantime, and a truncation would cut its data off.
            Ok(()) => (offset + length, 0),
        };
        let op = ClientOp::Zero { ino, offset, length, discard: false, keep_size: false };
        self.submit(sh, unique, op, Continuation::Done);
    }

    fn seek(&mut self, unique: u64, ino: InodeId, offset: u64, whence: u32, sh: &mut impl Shell) {
        if !matches!(whence, SEEK_DATA | SEEK_HOLE) {
            return sh.reply(unique, Reply::error(Errno::INVAL));
        }
        let op = ClientOp::Extents { ino, offset, length: FILE_MAX - offset.min(FILE_MAX) };
        self.submit(sh, unique, op, Continuation::Seek { offset, data: whence == SEEK_DATA });
    }
}

/// Builds the reply to SEEK_DATA or SEEK_HOLE. `runs` cover the file from `offset` to its end.
pub(crate) fn seek_reply(runs: &[Extent], offset: u64, data: bool) -> Reply<'static> {
    let Some(last) = runs.last().filter(|l| l.offset + l.length > offset) else { return Reply::error(Errno::NXIO) };
    match runs.iter().find(|r| r.data == data && r.offset + r.length > offset) {
        Some(r) => Reply::position(r.offset.max(offset)),
        None if data => Reply::error(Errno::NXIO),
        // Every file has an implicit hole at its end.
        None => Reply::position(last.offset + last.length),
    }
}
