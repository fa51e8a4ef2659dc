//! Metadata write-back. Under exclusive directory leases the client changes the namespace in its memory, and commits the
//! changes in order, in batches. See `docs/internals/protocols/directory-leases.md`.
//!
//! Every operation passes through `routing` first. It is served from the `tree` (`queries`, `names`, `attributes`,
//! `content`), waits, or takes the ordinary path. `commits` takes the `journal` to the leader, and `acquisition` and `walk` decide
//! which leases to request. `credit` limits the content, and `write_outs` follows it to the chunk servers. `losses` tells the
//! applications what was lost, and `reports` the leader. If the process is killed, `replay` finishes the work from the
//! `change_log`.

mod acquisition;
mod attributes;
mod change_log;
mod commits;
mod content;
mod credit;
mod journal;
mod losses;
mod names;
mod queries;
mod replay;
mod reports;
mod routing;
mod tree;
mod walk;
mod write_outs;

pub use change_log::LogStore;
pub use replay::{InvalidLog, Unfinished};

use crate::attr_cache::{AttrCache, DetailsCache};
use crate::files::FilesHandler;
use crate::op::ClientOp;
use acquisition::Acquisition;
use change_log::ChangeLog;
use content::NewFiles;
use credit::Credit;
use journal::Journal;
use losses::Losses;
use replay::Replay;
use reports::Reports;
use routing::Waiter;
use std::collections::BTreeSet;
use tree::{Cover, Tree};
use types::{InodeId, Nanos};
use wire::names::{ATTR_CACHE_TTL, FileKind, MetaOutcome};
use write_outs::WriteOuts;

/// Counters of metadata write-back.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct WritebackStats {
    /// Directories that are leased.
    pub directories: u64,
    /// Changes that were acknowledged from memory.
    pub changes: u64,
    /// Batches that were committed.
    pub batches: u64,
    /// How often changes were lost with their leases.
    pub losses: u64,
    /// New files whose content could not be written out.
    pub lost_files: u64,
    /// New files whose content is waiting for free space.
    pub stalled_files: u64,
    /// The cluster is too old for directory leases, so all operations take the ordinary path.
    pub is_unsupported: bool,
}

/// The state of metadata write-back.
#[derive(Debug, Default)]
pub(crate) struct Writeback {
    is_enabled: bool,
    tree: Tree,
    files: NewFiles,
    write_outs: WriteOuts,
    credit: Credit,
    journal: Journal,
    acquisition: Acquisition,
    losses: Losses,
    reports: Reports,
    log: ChangeLog,
    /// Set if this client finishes the work of another.
    replay: Option<Replay>,
    /// The operations that can neither be served nor passed on yet, in submission order.
    waiters: Vec<Waiter>,
    /// Something has happened that they may be waiting for.
    has_progress: bool,
    /// The directories to release as soon as possible. The client may not know that it holds them.
    recalled: BTreeSet<InodeId>,
    /// The end of the leases' term.
    valid_until: Nanos,
    /// The front end has been told that the term has ended.
    has_lapsed: bool,
    /// The reserved inode numbers, as start and exclusive end.
    inodes: (InodeId, InodeId),
    stats: WritebackStats,
}

impl Writeback {
    pub fn enable(&mut self) {
        self.is_enabled = true;
    }
    pub fn log_to(&mut self, store: Box<dyn LogStore>) {
        self.log.attach(store);
    }
    pub fn is_enabled(&self) -> bool {
        self.is_enabled
    }
    pub fn stats(&self) -> WritebackStats {
        let (directories, stalled_files) = (self.tree.directories.len() as u64, self.write_outs.stalled_count() as u64);
        WritebackStats { directories, stalled_files, ..self.stats }
    }
    /// Number of operations that are waiting here.
    pub fn waiting(&self) -> usize {
        self.waiters.len()
    }
    /// Number of bytes of new files that no file lease covers yet.
    pub fn buffered(&self) -> u64 {
        self.files.bytes()
    }
    /// Whether the file's content exists only here.
    pub fn is_new_file(&self, ino: InodeId) -> bool {
        self.files.contains(ino)
    }
    /// Whether a lease shows that the name does not exist.
    pub fn is_absent(&self, parent: InodeId, name: &[u8]) -> bool {
        self.tree.readable(parent).is_some_and(|directory| !directory.entries.contains_key(name))
    }
    /// How much longer the attributes of an inode may be cached, if a directory lease decides that.
    pub fn time_left(&self, ino: InodeId, now: Nanos) -> Option<Nanos> {
        let node = self.tree.nodes.get(&ino).filter(|node| node.cover == Cover::Full)?;
        let directory = self.tree.readable(node.directory());
        Some(directory.map_or(Nanos::ZERO, |d| d.idle_at.min(self.valid_until).since(now).min(ATTR_CACHE_TTL)))
    }
    /// Replaces the attributes in an ordinary reply with those that have been changed here.
    pub fn correct(&self, outcome: &mut MetaOutcome) {
        let correct = |attr: &mut wire::names::Attr| {
            if let Some(node) = self.tree.nodes.get(&attr.ino).filter(|node| node.cover == Cover::Full) {
                *attr = node.attr.clone();
            }
        };
        match outcome {
            MetaOutcome::Attr { attr, .. } | MetaOutcome::Info { attr, .. } => correct(attr),
            MetaOutcome::Names { entries, .. } => entries.iter_mut().for_each(|entry| correct(&mut entry.attr)),
            _ => {}
        }
    }
    /// Takes note of the subdirectories in an ordinary reply to a listing.
    pub fn on_listed(&mut self, directory: InodeId, outcome: &MetaOutcome, now: Nanos) {
        if let (true, MetaOutcome::Names { entries, .. }) = (self.is_enabled, outcome) {
            let subdirectories = entries.iter().filter(|entry| entry.attr.kind == FileKind::Dir);
            self.acquisition.walk.on_listed(directory, subdirectories.map(|entry| entry.attr.ino), now);
        }
    }
}

/// Handles one input for metadata write-back.
pub(crate) struct WritebackHandler<'a> {
    pub state: &'a mut Writeback,
    pub client: FilesHandler<'a>,
    pub attr_cache: &'a mut AttrCache,
    pub details: &'a mut DetailsCache,
}

/// Operations for the ordinary path, with their tickets.
pub(crate) type Passed = Vec<(u64, ClientOp)>;

impl WritebackHandler<'_> {
    /// Records that no application has a new file open, and that the front end no longer caches it.
    pub fn on_file_closed(&mut self, ino: InodeId) {
        if self.state.files.set_open(ino, false) {
            self.accept_content(ino);
            self.state.journal.note_pending(self.now());
        }
    }
    fn now(&self) -> Nanos {
        self.client.env.now()
    }
    fn is_valid(&self) -> bool {
        self.now() < self.state.valid_until || !self.client.env.rules().directory_leases_expire
    }
    /// Records that the open batch changes an inode, and with `is_updated` that it must carry its attributes.
    fn note_change(&mut self, ino: InodeId, is_updated: bool) {
        let (now, Writeback { tree, journal, acquisition, .. }) = (self.now(), &mut *self.state);
        if let Some(node) = tree.nodes.get(&ino) {
            acquisition.walk.on_changed(node.directory(), now);
        }
        acquisition.changes_elsewhere = 0;
        tree.note_change(ino, journal.open_number(), now);
        journal.note_inode(ino, is_updated, now);
        self.state.log.touch(ino);
    }
}
