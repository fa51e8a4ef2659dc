//! Kernel requests that are waiting for the cluster: their continuations, retries, interrupts and timeouts.

use crate::block_counts::Counting;
use crate::case_search::CaseSearch;
use crate::changes::{ChangeSet, Changes, Name};
use crate::directories::Listing;
use crate::directory_nodes::Place;
use crate::errors;
use crate::files::Allocation;
use crate::inherited_snapshots::Walk;
use crate::locks::{LockRequest, Owner};
use crate::metadata_cache::ParentSnapshot;
use crate::offline::{OFFLINE_AFTER, RootQuery};
use crate::privileges::{Deferred, Step};
use crate::sync::SyncCall;
use crate::system::{Cache, FileSystem, Shell, is_writing};
use client::{ClientAnswer, ClientError, ClientOp, LockCall};
use fuse::Errno;
use fuse::chattr::Format;
use fuse::reply::Reply;
use std::collections::BTreeMap;
use std::ops::Range;
use types::{InodeId, Nanos};
use wire::details::Quota;
use wire::names::{MetaOp, MetaOutcome, NewInode};

/// An interrupted request fails with EINTR only after waiting this long. Signals are common and most applications do
/// not expect a file read to be interrupted, but an unreachable cluster must not make processes unkillable.
const INTERRUPT_DELAY: Nanos = Nanos::from_secs(5);
/// Interval between scans of the requests that have waited long.
const SCAN_INTERVAL: Nanos = Nanos::from_millis(500);

/// What to do with the result of a client operation.
#[derive(Clone, Debug)]
pub(crate) enum Continuation {
    /// Reply with an entry, as for LOOKUP, and record the name.
    Entry { parent: InodeId, name: Vec<u8> },
    /// Like `Entry`, for a repeated lookup that has requested a lease.
    Pinned { parent: InodeId, name: Vec<u8> },
    /// Reply with the entry of a name that was listed with these attributes, and has since been removed.
    Vanished(Box<wire::names::Attr>),
    /// Reply with attributes.
    Attr,
    /// Like `Attr`, after a change of attributes.
    AttrSet,
    /// Reply with attributes including the birth time.
    Statx,
    /// Like `Attr` or `Statx`, after counting the blocks of a sparse file.
    Stat { is_statx: bool },
    /// Continue counting the blocks of a file.
    Counting(Box<Counting>),
    /// The count of this file has timed out.
    CountAbandoned(InodeId),
    /// Apply these further attribute changes, then reply with attributes.
    AttrAfter(InodeId, Box<wire::names::SetAttr>),
    /// Reply to OPEN.
    Opened { ino: InodeId, flags: u32 },
    /// Reply to the OPEN of a file in a snapshot.
    OpenedInSnapshot,
    /// Reply to an OPEN that truncated the file.
    Truncated { ino: InodeId, flags: u32 },
    /// Reply to CREATE.
    Created { parent: InodeId, name: Vec<u8>, flags: u32, new: NewInode, umask: u32 },
    /// CREATE found an existing file; open it instead.
    Found { parent: InodeId, name: Vec<u8>, flags: u32, new: NewInode, umask: u32 },
    /// Like `Found`, after truncating the file.
    FoundTruncated { name: Name, flags: u32 },
    /// Reply to TMPFILE.
    TmpFile { flags: u32 },
    /// Reply with the entry for a new hard link.
    Linked { ino: InodeId, parent: InodeId, name: Vec<u8> },
    /// Send an empty reply.
    Done,
    /// Reply to UNLINK. With `keep`, an inode that lost its last link is retained as an orphan for this session.
    /// `target` is the inode that the name last referred to.
    Removed { keep: bool, target: Option<InodeId> },
    /// Reply to RENAME, and treat a replaced entry as in `Removed`.
    Renamed { from: Name, to: Name, places: [Place; 2], exchange: bool, keep: bool, target: Option<InodeId> },
    /// Save the attributes of an open directory, then remove it with `op`.
    AttrBeforeRmdir { directory: InodeId, op: Box<ClientOp> },
    /// Reply to the RMDIR of an open directory.
    RemovedDir { directory: InodeId },
    /// Continue clearing the privileges of a file.
    Clearing(Step, Box<Deferred>),
    /// Complete a write-out or a flush.
    Synced(SyncCall),
    /// The closing process's locks are released; start the write-out.
    Unlocked { ino: InodeId, fh: u64 },
    /// Reply with file data.
    Data { ino: InodeId, offset: u64, size: u32 },
    /// Reply to a write of `size` bytes. For an append, `believed` is where the kernel assumes the file ends. `sync` is
    /// the handle if it has O_SYNC or O_DSYNC.
    Written { ino: InodeId, size: u32, sync: Option<u64>, believed: Option<u64> },
    /// Reply to a direct append of `size` bytes, placed at offset `at` unless the result names another offset.
    Appended { ino: InodeId, at: u64, size: u32, sync: Option<u64> },
    /// Reply with the target of a symbolic link.
    Target,
    /// Reply with the value of an extended attribute, for a buffer of `size` bytes.
    Xattr { size: u32 },
    /// Reply with the names of extended attributes, for a buffer of `size` bytes.
    Xattrs { size: u32 },
    /// Like `Xattr`, for an access control list.
    Acl { size: u32 },
    /// Reply with the flags of the inode.
    Flags(Format),
    /// Reply to a change of flags.
    FlagsSet,
    /// Reply to STATFS for this inode.
    StatFs(InodeId),
    /// Continue STATFS for this inode, with the quotas of the calling user.
    UserQuotas(InodeId),
    /// Reply to STATFS, within these quotas of the calling user.
    UserStatFs(Vec<Quota>),
    /// Continue to search for a name without regard to case.
    CaseSearch(Box<CaseSearch>),
    /// Continue a lookup among the snapshots of a directory above the mounted one.
    Inherited(Box<Walk>),
    /// Reply to a lookup of "." or "..".
    Dot { is_parent: bool },
    /// Look up "." once the inode is known to be in the share.
    InShare(InodeId),
    /// Store the parent of an open directory, and continue the listing if it is waiting.
    Parent { handle: u64, listing: Option<Listing> },
    /// Cache a prefetched page of directory entries.
    Prefetched { directory: InodeId, after: Vec<u8> },
    /// Store a page of entries in an open directory and continue the listing.
    Names { handle: u64, after: Vec<u8>, listing: Listing, requested_at: u64 },
    /// Reply to SEEK_DATA or SEEK_HOLE.
    Seek { offset: u64, data: bool },
    /// Continue FALLOCATE: with the lease, ask for the free space, and with that, extend the file.
    Grow(Allocation),
    /// Write the data that copy_file_range has read.
    CopyRead(Box<crate::copy_range::RangeCopy>),
    /// Continue copy_file_range after a write.
    CopyWritten(Box<crate::copy_range::RangeCopy>, u32),
    /// Reply to SETLK.
    Locked(Box<LockRequest>),
    /// Reply to GETLK.
    LockTested(Box<LockCall>),
    /// The lock request was abandoned; release the lock if it is granted.
    LockAbandoned(Box<LockRequest>),
    /// The locks of a closed file are being released, for which no request waits.
    LocksReleased(Owner),
    /// The open was abandoned; return its lease after the idle timeout.
    OpenAbandoned,
    /// The TMPFILE request was abandoned; release the new file.
    TmpFileAbandoned,
    /// Ignore the result.
    Nothing,
}

impl Continuation {
    /// Returns the file of an OPEN request.
    fn opened_inode(&self) -> Option<InodeId> {
        match self {
            Continuation::Opened { ino, .. } | Continuation::Truncated { ino, .. } => Some(*ino),
            Continuation::Clearing(_, change) => change.then.opened_inode(),
            _ => None,
        }
    }
    /// Returns true if the reply may populate pages in the kernel's page cache.
    fn fills_pages(&self) -> bool {
        matches!(self, Continuation::Data { .. } | Continuation::Written { .. } | Continuation::Appended { .. })
    }
    /// Returns true if the request waiting for `op` may fail with EINTR. Applications repeat such a call, so it must
    /// have no effect now or later. close is excluded because applications treat its EINTR as success.
    fn is_interruptible(&self, op: &ClientOp) -> bool {
        match self {
            Continuation::Entry { .. } => matches!(op, ClientOp::Meta { op: MetaOp::Lookup { .. }, .. }),
            Continuation::Attr | Continuation::Statx | Continuation::Stat { .. } => {
                matches!(op, ClientOp::Meta { op: MetaOp::Getattr { .. }, .. })
            }
            Continuation::Opened { .. }
            | Continuation::OpenedInSnapshot
            | Continuation::Pinned { .. }
            | Continuation::Found { .. }
            | Continuation::TmpFile { .. }
            | Continuation::AttrBeforeRmdir { .. }
            | Continuation::Data { .. }
            | Continuation::Target
            | Continuation::Xattr { .. }
            | Continuation::Xattrs { .. }
            | Continuation::Acl { .. }
            | Continuation::Flags(_)
            | Continuation::StatFs(_)
            | Continuation::UserQuotas(_)
            | Continuation::UserStatFs(_)
            | Continuation::CaseSearch(_)
            | Continuation::Inherited(_)
            | Continuation::Dot { .. }
            | Continuation::InShare(_)
            | Continuation::Vanished(_)
            | Continuation::Parent { .. }
            | Continuation::Names { .. }
            | Continuation::Seek { .. }
            | Continuation::LockTested(_)
            | Continuation::Synced(SyncCall::Fsync { .. }) => true,
            _ => false,
        }
    }
    fn may_open(&self, file: InodeId) -> bool {
        match self {
            Continuation::Opened { ino, .. }
            | Continuation::Truncated { ino, .. }
            | Continuation::Linked { ino, .. } => *ino == file,
            Continuation::Created { .. }
            | Continuation::Found { .. }
            | Continuation::FoundTruncated { .. }
            | Continuation::TmpFile { .. }
            | Continuation::TmpFileAbandoned => true,
            Continuation::Clearing(_, change) => change.then.may_open(file),
            _ => false,
        }
    }
}

/// A reply that is deferred until the cluster is reachable again.
#[derive(Debug)]
pub(crate) struct DeferredReply {
    ticket: u64,
    /// `None` if the operation is to be resubmitted instead.
    answer: Option<Result<ClientAnswer, ClientError>>,
}

#[derive(Debug)]
struct PendingOp {
    /// The kernel request's unique id, or 0 if no request is waiting.
    unique: u64,
    since: Nanos,
    interruptible: bool,
    /// A signal has arrived, and the request is interruptible.
    interrupted: bool,
    /// How to reply while the cluster is unreachable.
    offline: Option<RootQuery>,
    /// The operation, if it may be retried.
    retry: Option<ClientOp>,
    /// The logical time of [`Changes`] and the [cache generation](Shell::cache_generation) at submission.
    submitted_at: (u64, u64),
    /// What the operation changes.
    change: Option<Change>,
    then: Continuation,
}

/// A metadata change in flight.
#[derive(Debug)]
struct Change {
    touch: ChangeSet,
    begun: u64,
    before: ParentSnapshot,
}

/// All pending operations, by ticket.
#[derive(Debug, Default)]
pub(crate) struct PendingOps {
    next: u64,
    ops: BTreeMap<u64, PendingOp>,
    tickets: BTreeMap<u64, u64>,
    interrupted: usize,
    next_scan: Nanos,
    changes: Changes,
}

impl PendingOps {
    pub fn len(&self) -> usize {
        self.tickets.len()
    }
    /// Returns the number of operations that no kernel request waits for.
    pub fn background_count(&self) -> usize {
        self.ops.len().saturating_sub(self.tickets.len())
    }
    /// Frees the record of changes, unless an operation is pending. Returns true if it did.
    pub fn forget_changes(&mut self) -> bool {
        if self.ops.is_empty() {
            self.changes.forget();
        }
        self.ops.is_empty()
    }
    /// Returns the logical time of this mount's changes.
    pub fn logical_time(&self) -> u64 {
        self.changes.now()
    }
    /// Returns true if this mount has not changed the inode since that logical time.
    pub fn is_unchanged_since(&self, ino: InodeId, since: u64) -> bool {
        self.changes.is_unchanged_since(ino, since)
    }
    /// Returns true if a pending operation may open this file.
    pub fn may_open(&self, ino: InodeId) -> bool {
        self.ops.values().any(|w| w.then.may_open(ino))
    }
    /// Returns true if an OPEN of this file is pending.
    pub fn is_opening(&self, file: InodeId) -> bool {
        self.ops.values().any(|w| w.then.opened_inode() == Some(file))
    }
    /// Returns true if a pending unlink or rename has told the leader that this file is not open here.
    pub fn is_discarding(&self, ino: InodeId) -> bool {
        self.ops.values().any(|w| match w.then {
            Continuation::Removed { keep, target } | Continuation::Renamed { keep, target, .. } => {
                !keep && target == Some(ino)
            }
            _ => false,
        })
    }
    /// Returns true if the release of this owner's locks is pending.
    pub fn is_releasing_locks(&self, owner: Owner) -> bool {
        self.ops.values().any(|w| matches!(w.then, Continuation::LocksReleased(released) if released == owner))
    }
    /// Source and target of the renames in progress.
    pub fn renames(&self) -> impl Iterator<Item = (&Name, &Name)> {
        self.ops
            .values()
            .filter_map(|w| if let Continuation::Renamed { from, to, .. } = &w.then { Some((from, to)) } else { None })
    }
    /// Returns true if a pending read overlaps these bytes.
    pub fn is_reading(&self, file: InodeId, bytes: Range<u64>) -> bool {
        self.ops.values().any(|w| match w.then {
            Continuation::Data { ino, offset, size } => {
                ino == file && offset < bytes.end && bytes.start < offset + u64::from(size)
            }
            _ => false,
        })
    }
    /// Registers an operation and returns its ticket. `change` holds what it modifies and the parent directory's prior
    /// state.
    pub fn begin(
        &mut self,
        now: Nanos,
        unique: u64,
        op: &ClientOp,
        then: Continuation,
        generation: u64,
        change: Option<(ChangeSet, ParentSnapshot)>,
    ) -> u64 {
        self.next += 1;
        let retry = is_retryable(op).then(|| op.clone());
        let submitted_at = (self.changes.now(), generation);
        let change = change.map(|(touch, before)| Change { begun: self.changes.begin(&touch), touch, before });
        let interruptible = then.is_interruptible(op);
        let offline = if let ClientOp::Meta { op, .. } = op { RootQuery::of(op, &then) } else { None };
        let w = PendingOp {
            unique,
            since: now,
            interruptible,
            interrupted: false,
            offline,
            retry,
            submitted_at,
            change,
            then,
        };
        self.insert(self.next, w);
        self.next
    }
    fn insert(&mut self, ticket: u64, w: PendingOp) {
        if w.unique != 0 {
            self.tickets.insert(w.unique, ticket);
        }
        self.interrupted += usize::from(w.interrupted);
        self.ops.insert(ticket, w);
    }
    fn take(&mut self, ticket: u64) -> Option<PendingOp> {
        let w = self.ops.remove(&ticket)?;
        if self.tickets.get(&w.unique) == Some(&ticket) {
            self.tickets.remove(&w.unique);
        }
        self.interrupted -= usize::from(w.interrupted);
        Some(w)
    }
    /// Returns the earliest time at which a request may time out.
    pub fn deadline(&self, soft: Option<Nanos>) -> Nanos {
        // Tickets increase over time, so the first operation with a waiting request is the oldest.
        let oldest = || self.ops.values().find(|w| w.unique != 0).map(|w| w.since);
        let soft = soft.and_then(|s| Some(oldest()? + s)).unwrap_or(Nanos::NEVER);
        if self.interrupted == 0 {
            return soft;
        }
        let interrupted = self.ops.values().filter(|w| w.interrupted).map(|w| w.since + INTERRUPT_DELAY);
        interrupted.fold(soft, Nanos::min)
    }
}

/// Returns true if the operation may run twice. Data changes may not, because another client may have read and
/// overwritten the data in between.
fn is_retryable(op: &ClientOp) -> bool {
    match op {
        ClientOp::Read { .. } | ClientOp::Extents { .. } => true,
        ClientOp::Meta { op, .. } => {
            !op.is_write() || matches!(op, MetaOp::Setattr { .. } | MetaOp::Forget { .. } | MetaOp::SetLayout { .. })
        }
        _ => false,
    }
}

impl FileSystem {
    /// Handles the result of a client operation.
    pub fn finished(
        &mut self,
        now: Nanos,
        ticket: u64,
        answer: Result<ClientAnswer, ClientError>,
        sh: &mut impl Shell,
    ) {
        self.now = self.now.max(now);
        let Some(mut w) = self.pending.take(ticket) else { return };
        if w.unique != 0 && w.then.fills_pages() && self.settings.cache != Cache::None && !sh.in_contact() {
            sh.seek_contact();
            w.change.take().map(|c| self.pending.changes.end(&c.touch, c.begun));
            return self.defer_reply(w, answer);
        }
        if let (Err(e), Some(op)) = (&answer, w.retry.take())
            && errors::is_transient(*e)
        {
            self.pending.next += 1;
            let ticket = self.pending.next;
            w.retry = Some(op.clone());
            self.pending.insert(ticket, w);
            return sh.submit(ticket, op);
        }
        if let Ok(ClientAnswer::Meta(MetaOutcome::Attr { attr, .. })) = &answer {
            self.note_attributes(attr);
        }
        let change = w.change.take();
        let alone = change.as_ref().is_some_and(|c| self.pending.changes.end(&c.touch, c.begun));
        if let Ok(ClientAnswer::Meta(outcome)) = &answer {
            self.update_cache(w.submitted_at, &w.then, change.filter(|_| alone), outcome, sh);
        }
        self.complete(w.unique, w.then, answer, sh);
    }
    /// Defers a reply while out of contact, because the kernel would cache its data and could not be made to drop it in
    /// time.
    fn defer_reply(&mut self, mut w: PendingOp, answer: Result<ClientAnswer, ClientError>) {
        // A read is repeated, since the data may have changed by then. A write is never repeated.
        let retry = w.retry.take().filter(|_| matches!(w.then, Continuation::Data { .. }));
        self.pending.next += 1;
        let ticket = self.pending.next;
        self.deferred.push(DeferredReply { ticket, answer: retry.is_none().then_some(answer) });
        self.pending.insert(ticket, PendingOp { retry, ..w });
    }
    /// Sends or retries the deferred replies once the cluster is reachable again.
    pub(crate) fn resume_deferred(&mut self, sh: &mut impl Shell) {
        if self.deferred.is_empty() || !sh.in_contact() {
            return;
        }
        for DeferredReply { ticket, answer } in std::mem::take(&mut self.deferred) {
            let op = self.pending.ops.get(&ticket).and_then(|w| w.retry.clone());
            match (answer, op) {
                (Some(answer), _) => {
                    if let Some(w) = self.pending.take(ticket) {
                        self.complete(w.unique, w.then, answer, sh);
                    }
                }
                (None, Some(op)) => sh.submit(ticket, op),
                (None, None) => {} // Abandoned in the meantime.
            }
        }
    }
    /// Caches the cacheable parts of a result, and applies `change` to the cached directory if no other change
    /// overlapped it.
    fn update_cache(
        &mut self,
        (asked, generation): (u64, u64),
        then: &Continuation,
        change: Option<Change>,
        outcome: &MetaOutcome,
        sh: &impl Shell,
    ) {
        if self.settings.cache != Cache::Auto || generation != sh.cache_generation() {
            return;
        }
        let (known, changes, now) = (self.metadata.for_generation(generation), &self.pending.changes, self.now);
        let cacheable = |ino| !sh.attr_ttl(ino, now).is_zero();
        let written = |ino| cacheable(ino).then(|| is_writing(ino, sh));
        match outcome {
            MetaOutcome::Names { entries, end } => {
                let place = match then {
                    Continuation::Names { handle, after, .. } => {
                        self.directories.get(handle).map(|d| (d.ino(), &after[..]))
                    }
                    Continuation::Prefetched { directory, after } => Some((*directory, &after[..])),
                    _ => None,
                };
                if let Some(place) = place.filter(|p| cacheable(p.0)) {
                    known.insert_page(place, (entries, *end), (changes, asked), written);
                }
            }
            MetaOutcome::Attr { attr, .. } => {
                if let Some(written) = written(attr.ino)
                    && (change.is_some() || changes.is_unchanged_since(attr.ino, asked))
                {
                    // A newly created inode has no extended attributes, unless it has inherited an access control list.
                    let made =
                        change.as_ref().is_some_and(|c| c.touch.creates(attr.ino)) && !sh.details(attr.ino).has_acl;
                    known.insert(attr, made, written);
                }
                if let Some(c) = change {
                    known.end_change(&c.touch, c.before, Some(attr), None);
                }
            }
            MetaOutcome::Removed { gone: Some(gone) } => {
                if let Some(c) = change {
                    known.end_change(&c.touch, c.before, None, Some(gone));
                }
            }
            _ => {}
        }
    }

    /// Handles INTERRUPT for request `unique`.
    pub(crate) fn interrupt(&mut self, own: u64, unique: u64, sh: &mut impl Shell) {
        let Some(w) = self.pending.tickets.get(&unique).and_then(|t| self.pending.ops.get_mut(t)) else {
            // The request is already complete or has not been read yet. On EAGAIN the kernel resends the interrupt if
            // it is still needed.
            return sh.reply(own, Reply::error(Errno::AGAIN));
        };
        if matches!(&w.then, Continuation::Locked(r) if r.is_blocking()) {
            // The cluster decides whether the wait ends with the lock or with EINTR.
            let ticket = self.pending.tickets.get(&unique).copied().unwrap_or_default();
            self.background(sh, ClientOp::Unwait { ticket });
        } else if w.interruptible && !w.interrupted {
            w.interrupted = true;
            self.pending.interrupted += 1;
        }
        self.fail_timed_out(sh);
    }

    /// Fails requests that have timed out or were interrupted. After EIO, the operation may still take effect.
    pub(crate) fn fail_timed_out(&mut self, sh: &mut impl Shell) {
        if self.pending.deadline(self.settings.soft) > self.now {
            return;
        }
        let (now, soft) = (self.now, self.settings.soft);
        let mut over = Vec::new();
        for (ticket, w) in self.pending.ops.iter().filter(|(_, w)| w.unique != 0) {
            let age = now.since(w.since);
            if w.interrupted && age >= INTERRUPT_DELAY {
                over.push((*ticket, Errno::INTR));
            } else if soft.is_some_and(|s| age >= s) {
                over.push((*ticket, Errno::IO));
            }
        }
        over.into_iter().for_each(|(ticket, e)| self.abandon(ticket, Reply::error(e), sh));
    }
    /// Replies to requests that must not wait for an unreachable cluster: those an unmount needs, and those of dying
    /// processes, which the kernel cannot terminate before they have a reply.
    pub(crate) fn abandon_stuck(&mut self, sh: &mut impl Shell) {
        let now = self.now;
        if now < self.pending.next_scan {
            return;
        }
        self.pending.next_scan = now + SCAN_INTERVAL;
        self.abandon_overdue_counts(sh);
        let mut over = Vec::new();
        for (ticket, w) in self.pending.ops.iter().filter(|(_, w)| w.unique != 0) {
            let age = now.since(w.since);
            let offline = w.offline.filter(|_| age >= OFFLINE_AFTER && !sh.is_connected());
            if let Some(reply) = offline.and_then(|query| self.last_known.reply(query)) {
                over.push((*ticket, reply));
            } else if age >= INTERRUPT_DELAY && sh.is_caller_dying(w.unique) {
                over.push((*ticket, Reply::error(if w.interruptible { Errno::INTR } else { Errno::IO })));
            }
        }
        over.into_iter().for_each(|(ticket, reply)| self.abandon(ticket, reply, sh));
    }
    /// Keeps `stat` from waiting for chunk servers that do not reply.
    fn abandon_overdue_counts(&mut self, sh: &mut impl Shell) {
        let overdue = self.pending.ops.iter().filter_map(|(ticket, w)| match &w.then {
            Continuation::Counting(counting) if counting.is_overdue(self.now) => Some((*ticket, **counting)),
            _ => None,
        });
        for (ticket, counting) in overdue.collect::<Vec<_>>() {
            let Some(w) = self.pending.take(ticket) else { continue };
            let (unique, then) = (w.unique, Continuation::CountAbandoned(counting.ino));
            self.pending.insert(ticket, PendingOp { unique: 0, then, ..w });
            self.abandon_count(unique, counting, sh);
        }
    }
    /// Replies to a request while its operation continues in the background.
    fn abandon(&mut self, ticket: u64, reply: Reply<'_>, sh: &mut impl Shell) {
        if let Some(w) = self.pending.take(ticket) {
            sh.reply(w.unique, reply);
            // A file that the operation eventually opens or creates must not stay open.
            let then = self.abandoned_continuation(w.then);
            self.pending.insert(ticket, PendingOp { unique: 0, interrupted: false, then, ..w });
        }
    }
}
