//! The file system's settings, state and request dispatch.

use crate::acls::{self, CachedAcls};
use crate::block_counts::BlockCounts;
use crate::changes;
use crate::cookies::Cookies;
use crate::dentries::Dentries;
use crate::directories::Directory;
use crate::directory_nodes::DirectoryNodes;
use crate::files::OpenFile;
use crate::generations::Generations;
use crate::inherited_snapshots::InheritedSnapshots;
use crate::locks::Locks;
use crate::metadata_cache::MetadataCache;
use crate::name_cache::CachedLookup;
use crate::offline::{LastKnown, ROOT};
use crate::pages::Pages;
use crate::pending::{Continuation, DeferredReply, PendingOps};
use crate::recent_lookups::RecentLookups;
use crate::retries::Retries;
use crate::sync::WriteErrors;
use bytes::Bytes;
use client::{ClientOp, FileView};
use fuse::Errno;
use fuse::notify::Notice;
use fuse::reply::Reply;
use fuse::request::{Op, Request};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;
use types::{InodeId, LeaseEpoch, Nanos, SessionId};
use wire::LeaseKind;
use wire::details::Details;
use wire::names::{Attr, MetaOp};

/// After this time without a request, the caches of names and attributes are freed.
const IDLE_TIMEOUT: Nanos = Nanos::from_secs(10);

/// What the kernel may cache.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Cache {
    /// Pages while the file is leased. Names and attributes for up to a second, while the cluster guarantees to
    /// invalidate them before a change.
    #[default]
    Auto,
    /// Pages while the file is leased, but never names or attributes.
    Strict,
    /// Nothing. Writes reach the servers before they return.
    None,
}

/// File system settings, fixed at mount time.
#[derive(Clone, Copy, Debug, Default)]
pub struct Settings {
    /// What the kernel may cache.
    pub cache: Cache,
    /// The directory to mount instead of the cluster's root.
    pub subdirectory: Option<InodeId>,
    /// Operations fail with EIO after this timeout. With `None`, they wait for the cluster indefinitely.
    pub soft: Option<Nanos>,
    /// Namespace changes are acknowledged before they are committed (`metadata=writeback`).
    pub is_writeback: bool,
    /// `.snapshots` lists each snapshot under its time, as Samba expects (`snapshot-names=gmt`).
    pub lists_snapshots_by_time: bool,
    /// An NFS server exports the mount as a share. File handles cannot leave it, and locks outlast a crash of that server.
    pub is_nfs_share: bool,
    /// Samba exports the mount as a share. It can search for names without regard to case, and statfs(2) shows the caller's quota.
    pub is_smb_share: bool,
}

impl Settings {
    /// The mounted directory.
    pub fn root(&self) -> InodeId {
        self.subdirectory.unwrap_or(ROOT)
    }
    /// Converts an inode number to a node id, or back. The kernel's root is always node 1.
    pub(crate) fn swap_root(&self, number: u64) -> u64 {
        match InodeId(number) {
            ROOT => self.root().0,
            ino if ino == self.root() => ROOT.0,
            _ => number,
        }
    }
}

/// The action to take once the kernel has completed an invalidation.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum After {
    /// No action.
    Nothing,
    /// Return the lease on this file.
    Revoked(InodeId, LeaseEpoch),
    /// One notification of the invalidation with this id is complete.
    Invalidated(u64),
    /// Reply to a direct append.
    Appended {
        /// The request's unique id.
        unique: u64,
        /// The file appended to.
        ino: InodeId,
        /// The number of bytes written, or the error.
        outcome: Result<u32, Errno>,
    },
}

/// The file system's interface to the kernel and the client.
pub trait Shell {
    /// Replies to a kernel request.
    fn reply(&mut self, unique: u64, reply: Reply<'_>);
    /// Submits a client operation. Its result is passed to [`FileSystem::finished`] with the same ticket.
    fn submit(&mut self, ticket: u64, op: ClientOp);
    /// Returns the file's state under the client's lease, including the client's own writes.
    fn view(&self, ino: InodeId) -> Option<FileView>;
    /// Returns this mount's session, or `NONE` if it currently has none.
    fn session(&self) -> SessionId;
    /// Returns how long from `now` the inode's attributes may be cached.
    fn attr_ttl(&self, ino: InodeId, now: Nanos) -> Duration;
    /// Returns true if the cluster has replied recently enough for the kernel to cache and serve file data.
    fn in_contact(&self) -> bool;
    /// Asks the client to re-establish contact, because a reply is waiting for it.
    fn seek_contact(&mut self);
    /// Returns a number that changes whenever previously cacheable metadata may have become invalid.
    fn cache_generation(&self) -> u64;
    /// Sends an invalidation to the kernel. Unless `after` is [`After::Nothing`], it is passed to
    /// [`FileSystem::on_notified`] on completion. Inode notifications run in call order and never wait for entry
    /// notifications.
    fn notify(&mut self, notice: Notice, after: After);
    /// Returns true if the kernel can expire a directory entry without detaching the mounts below it.
    fn can_expire_entries(&self) -> bool {
        true
    }
    /// Returns true if the kernel checks the caller's privileges before a change of inode flags.
    fn checks_flag_changes(&self) -> bool {
        true
    }
    /// Returns true if the kernel says with each write and truncation whether the caller lacks CAP_FSETID (Linux 5.11).
    fn reports_privileges(&self) -> bool {
        true
    }
    /// Returns true if the kernel enforces access control lists.
    fn enforces_acls(&self) -> bool {
        true
    }
    /// Returns the details that came with the inode's latest attributes.
    fn details(&self, _ino: InodeId) -> Details {
        Details::default()
    }
    /// Returns true if this host has changed the file's allocation since then.
    fn is_allocation_outdated(&self, _ino: InodeId) -> bool {
        false
    }
    /// Returns the file system user id of the thread behind a request that has no reply yet, if it can be found.
    fn caller_uid(&self, _unique: u64) -> Option<u32> {
        None
    }
    /// Returns true if the thread behind a request that has no reply yet is known to be a member of the group.
    fn is_caller_in_group(&self, _unique: u64, _gid: u32) -> bool {
        false
    }
    /// Returns true if a directory lease shows that the name does not exist.
    fn is_absent(&self, _parent: InodeId, _name: &[u8]) -> bool {
        false
    }
    /// Reports the last close of a file. Returns true if its cached pages must not be used again.
    fn release_new_file(&mut self, _ino: InodeId) -> bool {
        false
    }
    /// Returns true if the session is attached to a metadata leader.
    fn is_connected(&self) -> bool {
        true
    }
    /// Returns the time in nanoseconds since 1970.
    fn wall_time(&self) -> i64;
    /// Returns the id of the thread behind a request that has no reply yet, or 0 if it is unknown.
    fn thread(&self, _unique: u64) -> u32 {
        0
    }
    /// Returns true if the process behind this request is being killed or exiting, so that it will never see the reply.
    fn is_caller_dying(&self, _unique: u64) -> bool {
        false
    }
}

/// The state machine that serves FUSE requests. It does no I/O itself; see [`Shell`].
pub struct FileSystem {
    pub(crate) settings: Settings,
    pub(crate) now: Nanos,
    pub(crate) pending: PendingOps,
    /// Replies deferred while the cluster is unreachable.
    pub(crate) deferred: Vec<DeferredReply>,
    /// Files that applications have open.
    pub(crate) open: BTreeMap<InodeId, OpenFile>,
    /// Closed files whose leases are still held, ordered by the time at which the lease is returned.
    pub(crate) idle: BTreeSet<(Nanos, InodeId)>,
    pub(crate) idle_since: BTreeMap<InodeId, Nanos>,
    /// Files for which the kernel may have valid pages cached.
    pub(crate) cached: BTreeSet<InodeId>,
    /// The pages that may be cached for each file.
    pub(crate) pages: BTreeMap<InodeId, Pages>,
    /// Files with a direct append in flight, and their state before it.
    pub(crate) appending: BTreeMap<InodeId, FileView>,
    pub(crate) locks: Locks,
    pub(crate) directories: BTreeMap<u64, Directory>,
    pub(crate) next_handle: u64,
    pub(crate) cookies: Cookies,
    pub(crate) acls: CachedAcls,
    pub(crate) recent: RecentLookups,
    /// When this mount last created these files, or changed the attributes of these inodes.
    pub(crate) changed_at: Generations<InodeId, Nanos, 64>,
    /// The latest unlinked files that were released. A lease on one may still arrive, but does not retain the file.
    pub(crate) released: VecDeque<InodeId>,
    pub(crate) retries: Retries,
    pub(crate) metadata: MetadataCache,
    pub(crate) dentries: Dentries,
    pub(crate) directory_nodes: DirectoryNodes,
    pub(crate) inherited_snapshots: InheritedSnapshots,
    /// The `.snapshots` whose parent each of these threads has just looked up, and is about to list.
    pub(crate) reconnecting: Generations<u32, InodeId, 1024>,
    pub(crate) block_counts: BlockCounts,
    pub(crate) write_errors: WriteErrors,
    pub(crate) last_known: LastKnown,
    /// The log already says that the feature level is too low for some request.
    pub(crate) has_reported_level: bool,
    /// Until this time, the log does not explain again why a protected file cannot be changed.
    pub(crate) protection_reported_until: Nanos,
    /// When the caches are freed, unless a request arrives first.
    idle_at: Nanos,
    ended: bool,
}

impl FileSystem {
    /// Creates a file system with no open files.
    pub fn new(settings: Settings) -> FileSystem {
        FileSystem {
            settings,
            now: Nanos::ZERO,
            pending: PendingOps::default(),
            deferred: Vec::new(),
            open: BTreeMap::new(),
            idle: BTreeSet::new(),
            idle_since: BTreeMap::new(),
            cached: BTreeSet::new(),
            pages: BTreeMap::new(),
            appending: BTreeMap::new(),
            locks: Locks::default(),
            directories: BTreeMap::new(),
            next_handle: 1,
            cookies: Cookies::default(),
            acls: CachedAcls::default(),
            recent: RecentLookups::default(),
            changed_at: Generations::default(),
            released: VecDeque::new(),
            retries: Retries::default(),
            metadata: MetadataCache::default(),
            dentries: Dentries::default(),
            directory_nodes: DirectoryNodes::default(),
            inherited_snapshots: InheritedSnapshots::default(),
            reconnecting: Generations::default(),
            block_counts: BlockCounts::default(),
            write_errors: WriteErrors::default(),
            last_known: LastKnown::default(),
            has_reported_level: false,
            protection_reported_until: Nanos::ZERO,
            idle_at: Nanos::NEVER,
            ended: false,
        }
    }
    /// Returns true once the kernel has sent DESTROY.
    pub fn is_destroyed(&self) -> bool {
        self.ended
    }
    /// Returns the number of open files.
    pub fn open_files(&self) -> usize {
        self.open.len()
    }
    /// Returns the number of kernel requests that await a reply.
    pub fn pending_requests(&self) -> usize {
        self.pending.len()
    }

    /// Returns how long the kernel may cache this inode's attributes and the entry that led to it. One timeout covers
    /// both, because changing what a name refers to also changes the inode.
    pub(crate) fn cache_timeout(&self, ino: InodeId, sh: &impl Shell) -> Duration {
        let is_cacheable = self.settings.cache == Cache::Auto && !self.directory_nodes.has_alias(ino);
        if is_cacheable { sh.attr_ttl(ino, self.now) } else { Duration::ZERO }
    }
    /// Submits a client operation on behalf of kernel request `unique`.
    pub(crate) fn submit(&mut self, sh: &mut impl Shell, unique: u64, op: ClientOp, then: Continuation) {
        let ticket = self.begin(sh, unique, &op, then);
        sh.submit(ticket, op);
    }
    pub(crate) fn submit_meta(&mut self, sh: &mut impl Shell, unique: u64, op: MetaOp, then: Continuation) {
        self.submit(sh, unique, ClientOp::Meta { op, want: LeaseKind::None }, then);
    }
    /// Submits a client operation that no kernel request waits for.
    pub(crate) fn background(&mut self, sh: &mut impl Shell, op: ClientOp) {
        let ticket = self.begin(sh, 0, &op, Continuation::Nothing);
        sh.submit(ticket, op);
    }
    fn begin(&mut self, sh: &impl Shell, unique: u64, op: &ClientOp, then: Continuation) -> u64 {
        self.note_block_change(op, sh);
        let known = self.metadata.for_generation(sh.cache_generation());
        let touch = changes::change_set(op, |directory, name| match known.find(directory, name) {
            CachedLookup::Found(ino) => Some(ino),
            _ => self.recent.get(directory, name),
        });
        let change = touch.map(|t| {
            t.names.iter().for_each(|(directory, _)| self.dentries.note_local_change(*directory, self.now));
            let before = known.begin_change(&t);
            (t, before)
        });
        self.pending.begin(self.now, unique, op, then, sh.cache_generation(), change)
    }
    /// Returns the inode's cached attributes if they are still valid.
    pub(crate) fn cached_attributes(&mut self, ino: InodeId, sh: &impl Shell) -> Option<Attr> {
        let written = is_writing(ino, sh);
        let valid = !self.cache_timeout(ino, sh).is_zero() && !sh.is_allocation_outdated(ino);
        self.metadata.for_generation(sh.cache_generation()).attributes(ino, written).filter(|_| valid).cloned()
    }

    /// Handles a kernel request. `payload` holds the data of a write.
    pub fn request(&mut self, now: Nanos, r: &Request<'_>, payload: Bytes, sh: &mut impl Shell) {
        self.now = self.now.max(now);
        self.idle_at = self.now + IDLE_TIMEOUT;
        tracing::trace!(
            "FUSE request {}",
            format!("{:?}", r.op).split(|c: char| !c.is_alphabetic()).next().unwrap_or_default()
        );
        let node = self.settings.swap_root(r.nodeid);
        if r.op.needs_reply() {
            self.directory_nodes.on_request(r.unique, node, || sh.thread(r.unique));
        }
        let r = &Request { nodeid: self.directory_nodes.inode(node).0, ..*r };
        if let Some(kind) = acls::kind_of(&r.op).filter(|_| sh.enforces_acls()) {
            return self.acl_request(r, kind, sh);
        }
        if self.snapshot_request(r, sh) {
            return;
        }
        if content_of(r).into_iter().flatten().any(|ino| self.locks.are_lost(ino)) {
            return sh.reply(r.unique, Reply::error(Errno::IO));
        }
        match r.op {
            Op::Forget { nlookup } => self.directory_nodes.on_forget(node, nlookup),
            Op::BatchForget(forgets) => {
                for (node, nlookup) in forgets {
                    self.directory_nodes.on_forget(self.settings.swap_root(node), nlookup);
                }
            }
            Op::NotifyReply { .. } => {}
            Op::Interrupt { unique } => self.interrupt(r.unique, unique, sh),
            Op::Destroy => {
                self.ended = true;
                sh.reply(r.unique, Reply::empty());
            }
            Op::Lookup { .. }
            | Op::ReadLink
            | Op::Symlink { .. }
            | Op::MkNod { .. }
            | Op::MkDir { .. }
            | Op::Unlink { .. }
            | Op::RmDir { .. }
            | Op::Rename { .. }
            | Op::Link { .. } => self.name_request(r, sh),
            Op::GetAttr { .. }
            | Op::SetAttr(_)
            | Op::Statx { .. }
            | Op::StatFs
            | Op::SetXattr { .. }
            | Op::GetXattr { .. }
            | Op::ListXattr { .. }
            | Op::RemoveXattr { .. } => self.attribute_request(r, sh),
            Op::OpenDir { .. } | Op::ReadDir(_) | Op::ReadDirPlus(_) | Op::ReleaseDir { .. } | Op::FSyncDir { .. } => {
                self.directory_request(r, sh)
            }
            Op::Open { .. }
            | Op::Create { .. }
            | Op::TmpFile { .. }
            | Op::Read(_)
            | Op::Write(..)
            | Op::Flush { .. }
            | Op::FSync { .. }
            | Op::Release { .. }
            | Op::FAllocate { .. }
            | Op::LSeek { .. }
            | Op::SyncFs => self.file_request(r, payload, sh),
            Op::CopyFileRange(c) => self.copy_range(r, c, sh),
            Op::SetLk { lock, wait } => self.set_lock(r.unique, InodeId(r.nodeid), &lock, wait, sh),
            Op::GetLk(lock) => self.test_lock(r.unique, InodeId(r.nodeid), &lock, sh),
            // After ENOSYS, the kernel handles these itself.
            Op::Access { .. } | Op::BMap { .. } | Op::Poll { .. } | Op::Init(_) | Op::Unknown { .. } => {
                sh.reply(r.unique, Reply::error(Errno::NOSYS))
            }
            Op::IoCtl { cmd, input, .. } => self.ioctl(r.unique, InodeId(r.nodeid), cmd, input, sh),
        }
    }

    /// Runs timers. Call it at [`Self::deadline`], and at least once a second while requests are pending.
    pub fn tick(&mut self, now: Nanos, sh: &mut impl Shell) {
        self.now = self.now.max(now);
        self.fail_timed_out(sh);
        self.abandon_stuck(sh);
        self.resume_deferred(sh);
        self.advance_invalidations(sh);
        self.release_lingering_locks(sh);
        while let Some(&(at, ino)) = self.idle.first()
            && at <= self.now
        {
            self.stop_idling(ino);
            self.background(sh, ClientOp::Close { ino });
        }
        if self.now >= self.idle_at && self.pending.forget_changes() {
            (self.metadata, self.recent, self.idle_at) =
                (MetadataCache::default(), RecentLookups::default(), Nanos::NEVER);
        }
    }
    /// Returns when [`Self::tick`] must next be called.
    pub fn deadline(&self) -> Nanos {
        let idle = self.idle.first().map_or(Nanos::NEVER, |i| i.0);
        idle.min(self.pending.deadline(self.settings.soft)).min(self.dentries.deadline()).min(self.locks.deadline())
    }
}

/// Returns true if this mount has the file's write lease, whose [view](Shell::view) corrects the size and times.
pub(crate) fn is_writing(ino: InodeId, sh: &impl Shell) -> bool {
    sh.view(ino).is_some_and(|view| view.kind == LeaseKind::Write)
}

/// Returns the files whose data the request reads or changes.
fn content_of(r: &Request<'_>) -> [Option<InodeId>; 2] {
    let file = InodeId(r.nodeid);
    match &r.op {
        Op::Read(_) | Op::Write(..) | Op::FAllocate { .. } => [Some(file), None],
        Op::SetAttr(s) if s.size.is_some() => [Some(file), None],
        Op::CopyFileRange(c) => [Some(file), Some(InodeId(c.node_out))],
        _ => [None, None],
    }
}
