//! The files that the client is using. A [`File`] consists of one part from each per-file component. This module owns
//! the table of files and routes between those parts; the decisions are made in the components.

mod flushing;
mod handler;
mod invariants;
mod leases;
mod proxying;
mod step;
mod table;
#[cfg(test)]
mod tests;

pub(crate) use handler::FileHandler;
pub(crate) use table::FilesHandler;

use crate::buffer::FileBuffer;
use crate::chunks::FileChunks;
use crate::durability::{FlushSchedule, Unflushed};
use crate::env::Env;
use crate::fetch::{Fetches, Stalled};
use crate::lease::{FileLease, Lease};
use crate::page_cache::{CachedPages, Contact};
use crate::proxy::WriteProxy;
use crate::quota::{FileAccounts, Growth};
use crate::read::ReadQueue;
use crate::servers::ChunkServers;
use crate::share::{FileShare, ShareSlots};
use crate::write::{FileWrites, WritePath};
use replica::rules::Rules;
use std::collections::{BTreeMap, BTreeSet};
use types::{InodeId, LeaseEpoch, Nanos};
use wire::LeaseKind;
use wire::meta::{FileEnd, HeldLease};
use wire::names::Attr;

/// A file's attributes as its lease holder knows them.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct FileView {
    /// Length in bytes.
    pub size: u64,
    /// Modification time, nanoseconds since 1970.
    pub mtime: i64,
    /// The kind of lease held.
    pub kind: LeaseKind,
    /// The epoch of the lease.
    pub epoch: LeaseEpoch,
    /// Some of the content is only in this client's memory.
    pub dirty: bool,
}

impl FileView {
    /// Overrides attributes reported by the leader with the size and times that only the write-lease holder knows.
    pub fn correct(&self, attr: &mut Attr) {
        if self.kind == LeaseKind::Write {
            attr.ctime = if self.mtime > attr.mtime { attr.ctime.max(self.mtime) } else { attr.ctime };
            (attr.size, attr.mtime) = (self.size, self.mtime);
        }
    }
}

/// The client's state of one file.
#[derive(Debug)]
pub(crate) struct File {
    lease: FileLease,
    pages: CachedPages,
    unflushed: Unflushed,
    chunks: FileChunks,
    stalled: Stalled,
    writes: FileWrites,
    reads: ReadQueue,
    share: FileShare,
}

impl File {
    /// Creates the state of a file. Grants up to `released_upto` may be for leases that have already been returned.
    fn new(ino: InodeId, released_upto: LeaseEpoch, env: &Env) -> File {
        File {
            lease: FileLease::new(ino, if env.rules().older_grants_ignored { released_upto } else { LeaseEpoch::NONE }),
            pages: CachedPages::default(),
            unflushed: Unflushed::default(),
            chunks: FileChunks::default(),
            stalled: Stalled::default(),
            writes: FileWrites::new(ino, env.config().record_max),
            reads: ReadQueue::default(),
            share: FileShare::default(),
        }
    }
    pub fn lease(&self) -> &FileLease {
        &self.lease
    }
    pub fn unflushed(&self) -> &Unflushed {
        &self.unflushed
    }
    pub fn chunks(&self) -> &FileChunks {
        &self.chunks
    }
    pub fn buffer(&self) -> &FileBuffer {
        self.writes.buffer()
    }
    /// See [`FileWrites::long_zeroings`].
    pub fn long_zeroings(&self) -> impl Iterator<Item = u64> {
        self.writes.long_zeroings()
    }
    /// Whether some of the content is only in this client's memory.
    pub fn has_unwritten(&self) -> bool {
        self.writes.has_unwritten()
    }
    /// See [`FileWrites::is_parked`].
    pub fn is_parked(&self) -> bool {
        self.writes.is_parked()
    }
    /// The file's attributes under the lease, even if the lease is being returned.
    pub fn view(&self) -> Option<FileView> {
        let (Lease { kind, epoch, .. }, size) = (self.lease.current()?, self.writes.size());
        Some(FileView { size: size.visible(), mtime: size.mtime(), kind, epoch, dirty: self.writes.has_unwritten() })
    }

    /// The kind of lease that the pending operations need.
    fn lease_for_pending_ops(&self) -> LeaseKind {
        if self.writes.has_queued() {
            LeaseKind::Write
        } else if !self.reads.is_empty() || !self.stalled.is_empty() || self.unflushed.needs_lease() {
            LeaseKind::Read
        } else {
            LeaseKind::None
        }
    }
    fn has_pending_ops(&self) -> bool {
        self.lease_for_pending_ops() != LeaseKind::None
    }
    /// The kind of lease needed for the pending operations and any dirty data.
    fn lease_needed(&self) -> LeaseKind {
        if self.buffer().is_dirty() { LeaseKind::Write } else { self.lease_for_pending_ops() }
    }
    /// Whether the file needs no timer processing.
    fn is_idle(&self) -> bool {
        !self.writes.has_in_flight()
            && !self.writes.has_stage()
            && !self.chunks.is_busy()
            && !self.has_pending_ops()
            && !self.share.has_requests()
            && self.lease.is_idle()
            && (self.lease.current().is_some() || !self.buffer().is_dirty())
    }
    /// Whether the state of a closed file must be kept, for a flush or for the leader.
    fn must_outlive_close(&self) -> bool {
        !self.unflushed.is_empty()
            || self.unflushed.has_error()
            || self.writes.size().revoked_report().is_some()
            || self.pages.is_dropping_revoked()
    }
    /// Whether the session must not end yet.
    fn needs_session(&self) -> bool {
        self.lease.current().is_some()
            || self.lease.is_requested()
            || self.writes.size().revoked_report().is_some()
            || self.share.has_requests()
    }
}

/// The client-wide parts of the per-file components. Each keeps its own state private.
#[derive(Debug)]
pub(crate) struct DataPath {
    pub servers: ChunkServers,
    pub contact: Contact,
    pub schedule: FlushSchedule,
    pub fetches: Fetches,
    pub proxy: WriteProxy,
    pub writes: WritePath,
    pub slots: ShareSlots,
}

impl DataPath {
    pub fn new() -> DataPath {
        DataPath {
            servers: ChunkServers::default(),
            contact: Contact::default(),
            schedule: FlushSchedule::default(),
            fetches: Fetches::new(),
            proxy: WriteProxy::default(),
            writes: WritePath::new(),
            slots: ShareSlots::default(),
        }
    }
}

/// The table of files.
#[derive(Debug, Default)]
pub(crate) struct Files {
    table: BTreeMap<InodeId, File>,
    /// Files with a pending timer.
    timed: BTreeSet<InodeId>,
    /// When the file timers run next.
    timers_due: Nanos,
    /// Highest epoch seen for files whose state has been released. A grant up to it may already have been returned.
    released_upto: LeaseEpoch,
    revocations: u64,
}

impl Files {
    pub fn get(&self, ino: InodeId) -> Option<&File> {
        self.table.get(&ino)
    }
    pub fn is_empty(&self) -> bool {
        self.table.is_empty()
    }
    pub fn has_timers(&self) -> bool {
        !self.timed.is_empty()
    }
    /// Number of files on which a lease is held.
    pub fn lease_count(&self) -> usize {
        self.table.values().filter(|file| file.lease.current().is_some()).count()
    }
    /// Number of leases that the leader has revoked.
    pub fn revocations(&self) -> u64 {
        self.revocations
    }
    /// Whether the front end has content of any file cached.
    pub fn is_any_cached(&self) -> bool {
        self.table.values().any(|file| file.pages.is_cached())
    }
    /// Whether any file has business with the leader or a write proxy.
    pub fn need_session(&self) -> bool {
        self.table.values().any(File::needs_session)
    }
    /// The size of a file as the application sees it, or 0 if the file is unknown.
    pub fn size_of(&self, ino: InodeId) -> u64 {
        self.get(ino).map_or(0, |file| file.writes.size().visible())
    }
    /// Overrides `attr` with the local size if this client has the write lease, as only the writer knows the size until
    /// the leader confirms the return. Returns false if it has no such lease.
    pub fn correct_attrs(&self, attr: &mut Attr) -> bool {
        let view = self.get(attr.ino).filter(|file| file.lease.is_write()).and_then(File::view);
        view.inspect(|view| view.correct(attr)).is_some()
    }
    /// Returns the leases to declare when attaching to a leader.
    pub fn declared_leases(&self, rules: &Rules) -> Vec<HeldLease> {
        self.table.values().filter_map(|file| file.lease.declaration(file.writes.has_unfinished(), rules)).collect()
    }
    pub fn declared_lease(&self, ino: InodeId, rules: &Rules) -> Option<HeldLease> {
        self.get(ino).and_then(|file| file.lease.declaration(file.writes.has_unfinished(), rules))
    }
    /// Returns a file's size reports that the leader may not have yet.
    pub fn size_reports(&self, ino: InodeId) -> impl Iterator<Item = FileEnd> + use<> {
        let reports =
            |file: &File| [file.writes.size().revoked_report(), file.writes.size().pending_report(&file.lease)];
        self.get(ino).map(reports).into_iter().flatten().flatten()
    }
    /// Returns what a quota report says about a file, if it is held under a write lease.
    pub fn growth(&self, ino: InodeId) -> Option<Growth> {
        let file = self.get(ino).filter(|file| file.lease.is_write())?;
        let size = file.writes.size();
        Some(Growth { end: size.pending_report(&file.lease), unsent: size.planned() - size.issued() })
    }
    /// Returns the quotas that limit the size of a file, if it is held under a write lease.
    pub fn accounts_mut(&mut self, ino: InodeId) -> Option<&mut FileAccounts> {
        self.table.get_mut(&ino).filter(|file| file.lease.is_write()).map(|file| file.lease.accounts_mut())
    }
    /// Records that the current leader cannot continue revoked leases.
    pub fn forbid_reclaims(&mut self) {
        self.table.values_mut().for_each(|file| file.lease.forbid_reclaim());
    }
}
