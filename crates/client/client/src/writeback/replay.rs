//! Finishes the work of a client that was killed, from its `change_log`. See `docs/internals/protocols/directory-leases.md`.
//!
//! Another client takes over the session, and with it the directory leases. It commits the batches, which their numbers make
//! idempotent, writes the logged files again, releases the directories, and reports the session's death.

use super::change_log::{LOG_VERSION, Record};
use super::journal::Journal;
use super::{Writeback, WritebackHandler};
use std::collections::{BTreeMap, VecDeque};
use types::{Incarnation, InodeId, SessionId};
use wire::directories::{Batch, InodeUpdate, NameChange, NewContent, RELEASE_ALL};
use wire::meta::HeldLease;

/// The log is damaged, or from another release.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("the log of unsent changes is damaged, or was written by another release")]
pub struct InvalidLog;

#[derive(Debug)]
struct LoggedFile {
    attrs: InodeUpdate,
    has_chunk: bool,
    data: Vec<u8>,
}

/// What a client has left to do.
#[derive(Debug, Default)]
pub struct Unfinished {
    client: Incarnation,
    session: SessionId,
    epoch: u32,
    committed: u64,
    leases: BTreeMap<InodeId, HeldLease>,
    sealed: VecDeque<Batch>,
    /// The open batch.
    names: Vec<(i64, NameChange)>,
    updates: BTreeMap<InodeId, InodeUpdate>,
    files: BTreeMap<InodeId, LoggedFile>,
}

impl Unfinished {
    /// Decodes the content of a [`crate::LogStore`]. Returns `None` if it is empty.
    pub fn decode(log: &[u8]) -> Result<Option<Unfinished>, InvalidLog> {
        if log.is_empty() {
            return Ok(None);
        }
        let Ok((Record::Start { version: LOG_VERSION, client, session, epoch, committed }, mut rest)) =
            postcard::take_from_bytes(log)
        else {
            return Err(InvalidLog);
        };
        let mut work = Unfinished { client, session, epoch, committed, ..Unfinished::default() };
        while !rest.is_empty() {
            let record;
            (record, rest) = postcard::take_from_bytes(rest).map_err(|_| InvalidLog)?;
            work.apply(record)?;
        }
        Ok(Some(work))
    }
    /// The id of the client that wrote the log.
    pub fn client(&self) -> Incarnation {
        self.client
    }
    /// The number of changes of names and attributes that may not have been committed.
    pub fn changes(&self) -> usize {
        let sealed: usize = self.sealed.iter().map(|batch| batch.names.len() + batch.updates.len()).sum();
        sealed + self.names.len() + self.updates.len()
    }
    /// The number of files whose content may not have reached the chunk servers.
    pub fn files(&self) -> usize {
        self.files.len()
    }

    fn apply(&mut self, record: Record<'_>) -> Result<(), InvalidLog> {
        match record {
            Record::Start { .. } => return Err(InvalidLog),
            Record::Lease(lease) => _ = self.leases.insert(lease.ino, lease),
            Record::Name(time, change) => self.names.push((time, change)),
            Record::Update(update) => {
                self.note_update(&update);
                self.updates.insert(update.ino, update);
            }
            Record::Removed(ino) => _ = self.updates.remove(&ino),
            Record::Sealed(batch) => {
                batch.updates.iter().for_each(|update| self.note_update(update));
                (self.names, self.updates) = Default::default();
                // The directories stay leased until the content is written.
                let Batch { epoch, number, names, updates, .. } = batch;
                self.sealed.push_back(Batch { epoch, number, names, updates, ..Batch::default() });
            }
            Record::Committed => self.committed = self.sealed.pop_front().ok_or(InvalidLog)?.number,
            Record::Content { attrs, has_chunk, data } => {
                self.files.insert(attrs.ino, LoggedFile { attrs, has_chunk, data: data.to_vec() });
            }
            Record::Stored(ino) => _ = self.files.remove(&ino),
        }
        Ok(())
    }
    fn note_update(&mut self, update: &InodeUpdate) {
        if let Some(file) = self.files.get_mut(&update.ino) {
            file.has_chunk |= update.content == Some(NewContent::Chunk);
            file.attrs = InodeUpdate { content: None, ..*update };
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Stage {
    Writing,
    /// This batch releases the directories.
    Releasing(u64),
    /// The leases had ended.
    Lost,
}

#[derive(Debug)]
pub(super) struct Replay {
    stage: Stage,
    /// The write leases of the killed client. Only the chunk servers know what was written under them, so they are declared,
    /// but neither used nor returned. The session's death then has the leader recover the files' sizes.
    abandoned: BTreeMap<InodeId, HeldLease>,
    mtimes: BTreeMap<InodeId, i64>,
}

impl Replay {
    pub fn mtime(&self, ino: InodeId) -> Option<i64> {
        self.mtimes.get(&ino).copied()
    }
    pub fn is_writing(&self) -> bool {
        self.stage == Stage::Writing
    }
    pub fn on_session_lost(&mut self) {
        self.abandoned.clear();
    }
    /// Returns true if that may have lost changes.
    pub fn on_leases_lost(&mut self) -> bool {
        std::mem::replace(&mut self.stage, Stage::Lost) == Stage::Writing
    }
}

impl Writeback {
    /// Takes over the work, and returns the session in which it must be done.
    pub fn begin_replay(&mut self, work: Unfinished) -> SessionId {
        let Unfinished { session, epoch, committed, mut leases, sealed, names, mut updates, files, .. } = work;
        self.journal = Journal::resume(epoch, committed);
        sealed.into_iter().for_each(|batch| _ = self.journal.push_sealed(batch));
        let mut mtimes = BTreeMap::new();
        for (ino, LoggedFile { attrs, has_chunk, data }) in files {
            leases.remove(&ino);
            mtimes.insert(ino, attrs.mtime);
            if !has_chunk {
                updates.insert(ino, InodeUpdate { content: Some(NewContent::Chunk), ..attrs });
            }
            // The commit of the last batch also proves that the directories are still leased.
            self.files.restore(ino, data, self.journal.open_number());
        }
        self.journal.push_sealed(Batch { names, updates: updates.into_values().collect(), ..Batch::default() });
        self.replay = Some(Replay { stage: Stage::Writing, abandoned: leases, mtimes });
        session
    }
    pub fn abandoned_leases(&self) -> impl Iterator<Item = HeldLease> {
        self.replay.iter().flat_map(|replay| replay.abandoned.values().copied())
    }
    pub fn is_abandoned(&self, ino: InodeId) -> bool {
        self.replay.as_ref().is_some_and(|replay| replay.abandoned.contains_key(&ino))
    }
}

impl WritebackHandler<'_> {
    /// Returns true once a replay has written everything and released the directories, or if there is none.
    pub(super) fn finish_replay(&mut self) -> bool {
        let Writeback { replay: Some(replay), journal, files, write_outs, .. } = &mut *self.state else { return true };
        match replay.stage {
            Stage::Writing => {
                if journal.first().is_none() && files.is_written_upto(u64::MAX) && !write_outs.has_stalled() {
                    let release = Batch { release: RELEASE_ALL.into(), ..Batch::default() };
                    replay.stage = Stage::Releasing(journal.push_sealed(release));
                }
                false
            }
            Stage::Releasing(batch) => journal.committed() >= batch,
            Stage::Lost => true,
        }
    }
}
