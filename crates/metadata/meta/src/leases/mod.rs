//! The file leases: their holders and waiters, recalls, revocations and shared writing, and what the leader knows about
//! each file's chunks. The table is rebuilt in every term from what sessions declare when they attach (L6). See
//! `docs/internals/protocols/sessions-and-leases.md`.

mod batches;
mod blocked;
mod by_session;
mod confirmations;
mod file;
mod file_table;
mod frozen;
mod invariants;
mod last_records;
mod layouts;
mod openers;
mod queue;
mod recalls;
mod reclaim;
mod releases;
mod share;
mod sizes;
mod suspects;
mod trees;

pub(crate) use batches::{batch_size, is_large};
pub(crate) use file::{FenceScan, Waiter};
pub(crate) use queue::Conflicts;
pub(crate) use recalls::is_news;
pub(crate) use reclaim::ReclaimStep;
pub(crate) use share::Route;

use crate::budget::Discarded;
use crate::context::Context;
use crate::details;
use crate::log::RaftLog;
use crate::sessions::Sessions;
use file::FileLease;
use file_table::FileTable;
use host::node::Effects;
use last_records::LastRecords;
use meta_state::ChunkRecord;
use openers::Openers;
use replica::rules::Rules;
use std::collections::{BTreeMap, BTreeSet};
use types::{ChunkId, InodeId, LeaseEpoch, Nanos, Seq, SessionId, Term};
use wire::hello::Features;
use wire::names::MetaError;
use wire::{FromMds, LeaseKind};

/// The lease state of all files, for one term.
#[derive(Default)]
pub(crate) struct Leases {
    term: Term,
    /// The number of epochs that were minted in this term.
    epochs: u64,
    files: FileTable,
    /// Files whose waiters must be re-evaluated.
    dirty: BTreeSet<InodeId>,
    /// The file at which that continues after a turn has run out of budget.
    next_dirty: InodeId,
    /// Sessions that may have a file open without holding a lease on it.
    openers: Openers,
    lasts: LastRecords,
    confirmations: confirmations::Confirmations,
    batches: batches::Batches,
    /// For each file, the number of unapplied proposals that a grant must wait for: size updates, truncations and
    /// unlinks.
    pending_updates: BTreeMap<InodeId, u32>,
    /// Each with its scan for fences, because it may have no waiter and thus no other state.
    frozen: BTreeMap<InodeId, Option<FenceScan>>,
    /// The directories in whose trees no write lease is granted.
    paused_trees: BTreeSet<InodeId>,
    /// The number of files with suspects, as counted by the last sweep, plus those marked in the background since.
    suspect_files: usize,
    /// Number of size queries sent to write proxies so far.
    end_queries: u64,
    /// The blocked sessions that still have leases, each with the time until which its kernel may serve cached pages.
    releasing: BTreeMap<SessionId, Nanos>,
}

impl Leases {
    pub fn new(term: Term) -> Leases {
        Leases { term, ..Leases::default() }
    }

    /// Ends the term. Freeing millions of entries at once would stall the event loop.
    pub fn discard(self, discarded: &mut Discarded) {
        self.files.discard(discarded);
        discarded.add(self.lasts.into_entries().chain(self.batches.into_entries()));
    }

    /// Returns a new epoch that is higher than all earlier ones.
    pub fn mint(&mut self) -> LeaseEpoch {
        self.epochs += 1;
        LeaseEpoch::new(self.term, self.epochs)
    }

    /// Returns the most recently minted epoch.
    pub fn newest(&self) -> LeaseEpoch {
        LeaseEpoch::new(self.term, self.epochs)
    }

    /// Returns the file's entry for a change that its waiters have to notice.
    fn file(&mut self, ino: InodeId) -> &mut FileLease {
        self.dirty.insert(ino);
        self.files.get_or_create(ino)
    }

    /// Returns true if the file has an entry that satisfies the predicate.
    fn is(&self, ino: InodeId, predicate: impl FnOnce(&FileLease) -> bool) -> bool {
        self.files.get(&ino).is_some_and(predicate)
    }

    pub fn writer(&self, ino: InodeId) -> Option<(SessionId, LeaseEpoch)> {
        self.files.get(&ino)?.writer()
    }

    /// Returns true if the session holds the file's write lease with this epoch.
    pub fn is_writer(&self, ino: InodeId, session: SessionId, epoch: LeaseEpoch) -> bool {
        self.writer(ino) == Some((session, epoch))
    }

    /// Returns the kind of the lease with this epoch, if the session holds it.
    pub fn held(&self, ino: InodeId, session: SessionId, epoch: LeaseEpoch) -> Option<LeaseKind> {
        self.files.get(&ino)?.holders.get(&session).filter(|held| held.epoch == epoch).map(|held| held.kind)
    }

    /// Returns the session's lease on the file.
    pub fn lease_of(&self, ino: InodeId, session: SessionId) -> Option<(LeaseKind, LeaseEpoch)> {
        self.files.get(&ino)?.holders.get(&session).map(|held| (held.kind, held.epoch))
    }

    pub fn is_recalled(&self, ino: InodeId, session: SessionId) -> bool {
        self.is(ino, |file| file.holders.get(&session).is_some_and(|held| held.recalled.is_some()))
    }

    pub fn holders(&self, ino: InodeId) -> impl Iterator<Item = SessionId> {
        self.files.get(&ino).into_iter().flat_map(|file| file.holders.keys().copied())
    }

    pub fn has_holders(&self, ino: InodeId) -> bool {
        self.is(ino, |file| !file.holders.is_empty())
    }

    /// Returns true if a former holder has yet to acknowledge a revocation.
    pub fn has_revocations(&self, ino: InodeId) -> bool {
        self.is(ino, |file| !file.revoked.is_empty())
    }

    /// Returns true if the session's write lease was revoked, and has not been granted again.
    pub fn was_revoked(&self, ino: InodeId, session: SessionId) -> bool {
        self.revoked_sessions(ino).any(|other| other == session)
            || self.is(ino, |file| file.last_writer.is_some_and(|writer| writer.session == session))
    }

    /// Returns true if no session holds a lease on the file, or may believe that it does.
    pub fn is_unheld(&self, ino: InodeId) -> bool {
        !self.is(ino, |file| !file.holders.is_empty() || !file.revoked.is_empty())
    }

    pub fn lease_count(&self, session: SessionId) -> usize {
        self.files.lease_count(session)
    }

    /// Returns the sessions other than `requester` that hold a lease on the inode, are waiting for one, or had one
    /// recalled.
    pub fn users(&self, ino: InodeId, requester: SessionId, rules: Rules) -> Vec<SessionId> {
        let mut all: BTreeSet<SessionId> = self.openers.of(ino).filter(|_| rules.openers_counted).collect();
        if let Some(file) = self.files.get(&ino) {
            all.extend(file.holders.keys().copied().chain(file.queue.iter().map(|w| w.session)));
        }
        all.remove(&requester);
        all.into_iter().collect()
    }

    /// Forgets who may have a file open that has lost its last link. The orphan table tracks that from now on.
    pub fn forget_openers(&mut self, ino: InodeId) {
        self.openers.remove_file(ino);
    }

    /// Returns the chunk's last record, if it is known to be on all members.
    pub fn last_record(&self, ino: InodeId, chunk: ChunkId) -> Option<Seq> {
        self.lasts.get(ino, chunk)
    }

    pub fn is_last_known(&self, ino: InodeId, chunk: ChunkId) -> bool {
        self.lasts.is_known(ino, chunk)
    }

    pub fn set_last_record(&mut self, ino: InodeId, chunk: ChunkId, last: Seq) {
        self.lasts.insert(ino, chunk, last);
    }

    pub fn forget_last_record(&mut self, ino: InodeId, chunk: ChunkId) {
        self.lasts.remove(ino, chunk);
    }

    /// Has the file's waiters re-evaluated.
    pub fn wake(&mut self, ino: InodeId) {
        self.dirty.insert(ino);
    }

    /// Wakes every file that may have waiters.
    pub fn wake_all(&mut self) {
        self.dirty.extend(self.files.active().map(|(ino, _)| ino));
    }

    pub fn has_woken_files(&self) -> bool {
        !self.dirty.is_empty()
    }

    /// Returns at most `limit` of the woken files, starting where [`Self::resume_at`] has left off.
    pub fn woken_files(&mut self, limit: usize) -> Vec<InodeId> {
        let from = std::mem::take(&mut self.next_dirty);
        self.dirty.range(from..).chain(self.dirty.range(..from)).take(limit).copied().collect()
    }

    pub fn resume_at(&mut self, ino: InodeId) {
        self.next_dirty = ino;
    }

    /// Records that the waiters of a woken file are about to be served.
    pub fn begin_serving(&mut self, ino: InodeId) {
        self.dirty.remove(&ino);
    }

    pub fn remove_if_idle(&mut self, ino: InodeId) {
        if self.is(ino, FileLease::is_idle) {
            self.files.remove(&ino);
        }
    }

    /// Sends the chunk's current view to all holders of its file.
    pub fn announce_view(&mut self, cx: &Context, sessions: &Sessions, chunk: ChunkId, fx: &mut Effects) {
        let Some(ChunkRecord { ino, index, view, .. }) = cx.state.chunk(chunk) else { return };
        self.wake(ino);
        for (session, held) in self.files.get(&ino).into_iter().flat_map(|file| file.holders.iter()) {
            sessions.send(*session, FromMds::ViewUpdate { ino, epoch: held.epoch, chunk, view: view.clone() }, fx);
            let is_driver = view.joiner.is_some() && held.kind == LeaseKind::Write;
            if is_driver && sessions.supports(cx, *session, Features::LARGE_FILES) {
                sessions.send(*session, FromMds::JoinBegun { ino, epoch: held.epoch, index }, fx);
            }
        }
    }

    /// Drops the leases on a file that was removed, and fails the requests that were waiting for it.
    pub fn remove_file(
        &mut self,
        cx: &Context,
        log: &mut RaftLog,
        sessions: &Sessions,
        ino: InodeId,
        fx: &mut Effects,
    ) {
        self.lasts.remove_file(ino);
        let Some(file) = self.files.remove(&ino) else { return };
        file.stats.into_iter().for_each(|query| log.queue_query(query));
        for (session, held) in file.holders.iter() {
            sessions.send(*session, FromMds::Revoke { ino, epoch: held.epoch }, fx);
        }
        for request in file.layouts {
            details::send_reply(cx, request.client, request.id(), Err(MetaError::NotFound), fx);
        }
        for waiter in file.queue.into_iter().filter(|waiter| waiter.session != SessionId::GROUP) {
            log.note(format!("session {} was waiting for a lease on inode {ino}, which was removed", waiter.session));
        }
    }
}
