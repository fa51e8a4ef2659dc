//! A copy of the acknowledged changes that the cluster lacks, in memory that outlives the process. See `replay`.
//!
//! The log starts with a checkpoint, which further records amend. They are saved before the client returns to its caller, and
//! so before any reply or message that depends on them.

use super::WritebackHandler;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::fmt;
use types::{Incarnation, InodeId, SessionId};
use wire::LeaseKind;
use wire::directories::{Batch, InodeUpdate, NameChange};
use wire::meta::HeldLease;

/// Changes with the encoding of [`Record`]. A log does not outlive its mount, but the program may be replaced meanwhile.
pub(super) const LOG_VERSION: u8 = 1;
/// A checkpoint replaces the log when that exceeds twice its last checkpoint by this many bytes.
const GROWTH_MAX: usize = 16 << 20;
/// The same while the cluster has everything, so that an idle mount holds little memory.
const IDLE_GROWTH_MAX: usize = 256 << 10;

/// Memory that survives the client's process. Each call takes effect completely or not at all, even if the process is killed.
/// One that fails returns false and leaves the store empty.
pub trait LogStore: Send {
    fn append(&mut self, bytes: &[u8]) -> bool;
    fn replace(&mut self, bytes: &[u8]) -> bool;
}

#[derive(Serialize, Deserialize)]
pub(super) enum Record<'a> {
    /// Begins a checkpoint. The next batch has the number `committed + 1`.
    Start { version: u8, client: Incarnation, session: SessionId, epoch: u32, committed: u64 },
    /// A write lease that the session may hold.
    Lease(HeldLease),
    /// A change in the open batch.
    Name(i64, NameChange),
    /// Attributes that the open batch must carry.
    Update(InodeUpdate),
    /// The open batch removes the inode, so it carries no attributes for it.
    Removed(InodeId),
    /// The open batch has become this one.
    Sealed(Batch),
    /// The oldest sealed batch has been committed.
    Committed,
    /// The content of a new file. `has_chunk` is set if a sealed or committed batch allocates its chunk.
    Content { attrs: InodeUpdate, has_chunk: bool, data: &'a [u8] },
    /// The content must not be written again.
    Stored(InodeId),
}

#[derive(Default)]
pub(super) struct ChangeLog {
    store: Option<Box<dyn LogStore>>,
    unsaved: Vec<u8>,
    /// The session that the store describes, or `None` if it needs a checkpoint.
    session: Option<SessionId>,
    /// The bytes in the store, and those of its checkpoint.
    size: usize,
    checkpoint_size: usize,
    /// The bytes of the last checkpoint that was written while idle. The leases of many open files can make that large too.
    idle_checkpoint_size: usize,
    /// The inodes that have changed since the last save.
    touched: BTreeSet<InodeId>,
    /// The files whose content is in the log. Their directories are leased, so no other session can have changed them.
    contents: BTreeSet<InodeId>,
}

impl fmt::Debug for ChangeLog {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ChangeLog").field("size", &self.size).field("contents", &self.contents).finish_non_exhaustive()
    }
}

impl ChangeLog {
    pub fn attach(&mut self, store: Box<dyn LogStore>) {
        self.store = Some(store);
    }
    pub fn is_enabled(&self) -> bool {
        self.store.is_some()
    }
    pub fn push<'a>(&mut self, record: impl FnOnce() -> Record<'a>) {
        if self.is_enabled() {
            postcard::to_extend(&record(), &mut self.unsaved).expect("records are serializable with postcard");
        }
    }
    pub fn touch(&mut self, ino: InodeId) {
        self.touched.extend(self.store.as_ref().map(|_| ino));
    }
    pub fn has_content(&self, ino: InodeId) -> bool {
        self.contents.contains(&ino)
    }
    pub fn contents(&self) -> impl Iterator<Item = InodeId> {
        self.contents.iter().copied()
    }
    pub fn forget_content(&mut self, ino: InodeId) {
        if self.contents.remove(&ino) {
            self.push(|| Record::Stored(ino));
        }
    }
    /// Drops everything, after the leases have ended.
    pub fn reset(&mut self) {
        (self.session, self.contents) = (None, BTreeSet::new());
    }
}

impl WritebackHandler<'_> {
    /// Logs the current content of a new file.
    pub(super) fn log_content(&mut self, ino: InodeId) {
        let state = &mut *self.state;
        let content = state.files.content(ino).or_else(|| Some((state.write_outs.content(ino)?, true)));
        let attrs = state.tree.covered_by_name(ino).map(|node| node.update());
        match attrs.zip(content.filter(|(data, _)| !data.is_empty())) {
            Some((attrs, (data, has_chunk))) if state.log.is_enabled() => {
                state.log.contents.insert(ino);
                state.log.push(|| Record::Content { attrs, has_chunk, data });
            }
            _ => state.log.forget_content(ino),
        }
    }
    pub fn log_lease(&mut self, ino: InodeId) {
        if self.state.log.is_enabled()
            && let Some(lease) = self.client.files.declared_lease(ino, self.client.env.rules())
            && lease.kind == LeaseKind::Write
        {
            self.state.log.push(|| Record::Lease(lease));
        }
    }

    /// Saves what has changed.
    pub fn save_log(&mut self) {
        let (session, state) = (self.client.session.id(), &mut *self.state);
        let is_current = state.log.session.is_some() && state.log.unsaved.is_empty() && state.log.touched.is_empty();
        if is_current || !state.log.is_enabled() {
            return;
        }
        let touched = std::mem::take(&mut state.log.touched);
        for node in touched
            .into_iter()
            .filter(|ino| state.journal.is_updated(*ino))
            .filter_map(|ino| state.tree.nodes.get(&ino))
        {
            state.log.push(|| Record::Update(node.update()));
        }
        let is_idle = state.log.contents.is_empty() && state.journal.newest() == state.journal.committed();
        let limit = match is_idle {
            true => IDLE_GROWTH_MAX + 2 * state.log.idle_checkpoint_size,
            false => GROWTH_MAX + 2 * state.log.checkpoint_size,
        };
        let needs_checkpoint = state.log.session != Some(session) || state.log.size > limit;
        if needs_checkpoint {
            self.write_checkpoint();
        }
        let ChangeLog { store: Some(store), unsaved, .. } = &mut self.state.log else { return };
        let is_saved = if needs_checkpoint { store.replace(unsaved) } else { store.append(unsaved) };
        let (saved, log) = (std::mem::take(unsaved).len(), &mut self.state.log);
        if needs_checkpoint {
            (log.size, log.checkpoint_size) = (0, saved);
        }
        if needs_checkpoint && is_idle {
            log.idle_checkpoint_size = saved;
        }
        (log.size, log.session) = (log.size + saved, is_saved.then_some(session));
    }
    /// Replaces the unsaved records with a description of the whole state.
    fn write_checkpoint(&mut self) {
        let ((session, client), state) = (self.client.session.identity(), &mut *self.state);
        let (journal, log) = (&state.journal, &mut state.log);
        log.unsaved.clear();
        let (epoch, committed) = (journal.epoch(), journal.committed());
        log.push(|| Record::Start { version: LOG_VERSION, client, session, epoch, committed });
        let leases = self.client.files.declared_leases(self.client.env.rules());
        leases
            .into_iter()
            .filter(|lease| lease.kind == LeaseKind::Write)
            .for_each(|lease| log.push(|| Record::Lease(lease)));
        journal.sealed().for_each(|batch| log.push(|| Record::Sealed(batch.clone())));
        journal.open_names().iter().for_each(|(time, change)| log.push(|| Record::Name(*time, change.clone())));
        let updated = journal.updated().filter_map(|ino| state.tree.nodes.get(&ino));
        updated.for_each(|node| log.push(|| Record::Update(node.update())));
        Vec::from_iter(log.contents()).into_iter().for_each(|ino| self.log_content(ino));
    }
}
