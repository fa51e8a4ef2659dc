//! Disaster recovery across the modules: turning old metadata into the start of a new history, and the steps that
//! reconcile it with the chunk servers. See `docs/internals/protocols/restore.md`.

pub(crate) mod corrections;

use crate::chunks::{self, FIRST_CS};
use crate::command::SalvageStep;
use crate::events::{self, messages};
use crate::file_snapshots::damage;
use crate::kv::Kv;
use crate::restores::{self, Restore};
use crate::router::State;
use crate::table::{self, COUNTER_END, system};
use crate::{access, trust};
use crate::{members, namespace, settings};
use types::{ChunkId, CsId, Incarnation, InodeId, MdsId, SessionId, Term};
use wire::admin::FileProblem;
use wire::coordination::COORDINATION_LEVEL;

/// The feature level that a restore needs, and raises the cluster to.
const RESTORE_LEVEL: u16 = 2;
/// 2026-01-01, in milliseconds since 1970.
const CLOCK_ORIGIN_MS: i64 = 1_767_225_600_000;
/// The number of ids that the clock advances by per millisecond. No cluster allocates that many.
pub(crate) const IDS_PER_MS: u64 = 1024;
/// The number of ids that a restore skips in any case, for a host whose clock is wrong. It is only seconds of the clock,
/// because the clock must decide whenever it is right.
const SKIPPED_IDS_MIN: u64 = 1 << 22;
/// The prefix of the internal settings that name the chunk servers which have seen newer metadata.
pub const AHEAD_KEY_PREFIX: &str = "ahead.";
/// The same for server ids, which advance by one per minute.
const SKIPPED_SERVER_IDS_MIN: u64 = 1000;

/// Returns an id that is higher than all ids allocated before `time`, if those followed the clock too or were counted
/// from 1. `time` is in nanoseconds since 1970.
pub fn clock_id(time: i64) -> u64 {
    let elapsed = u64::try_from(time / 1_000_000 - CLOCK_ORIGIN_MS).unwrap_or(0);
    elapsed.saturating_mul(IDS_PER_MS).min(COUNTER_END / 2)
}

impl Restore {
    /// Returns about when the restore began, in nanoseconds since 1970. It is the inverse of [`clock_id`].
    pub fn time(&self) -> i64 {
        let elapsed = i64::try_from(self.first_new_chunk.0 / IDS_PER_MS).unwrap_or(i64::MAX);
        CLOCK_ORIGIN_MS.saturating_add(elapsed).saturating_mul(1_000_000)
    }
}

/// The parameters of a restore.
#[derive(Clone, Copy, Debug)]
pub struct RestoreRequest<'a> {
    /// The only metadata server of the restored cluster.
    pub mds: MdsId,
    /// Its peer address.
    pub addr: &'a str,
    /// The Raft term of the last command in the restored metadata.
    pub term: Term,
    /// The current time, in nanoseconds since 1970.
    pub time: i64,
}

impl<K: Kv> State<K> {
    /// Makes this state the start of a new history with one metadata server. Ends all sessions, and skips the ids that
    /// the lost history may have used. It runs offline, and not as a command.
    pub fn begin_restore(&mut self, request: &RestoreRequest<'_>) {
        let RestoreRequest { mds, addr, term, time } = *request;
        self.record_backup_stamp();
        let skip = |kv: &K, counter, first| (table::counter(kv, counter, first) + SKIPPED_IDS_MIN).max(clock_id(time));
        let mut restore = Restore {
            as_of: self.position().time,
            term,
            first_lost_session: SessionId(table::counter(&self.kv, system::NEXT_SESSION, 1)),
            first_new_chunk: ChunkId(skip(&self.kv, system::NEXT_CHUNK, 1)),
            is_finished: false,
        };
        // An unfinished restore has not changed any file, so its starting point still holds.
        if let Some(unfinished) = self.restore().filter(|r| !r.is_finished) {
            restore = Restore { first_new_chunk: restore.first_new_chunk, ..unfinished };
        }
        for (session, _) in self.sessions().collect::<Vec<_>>() {
            self.locks.end_session(&mut self.kv, session);
        }
        self.locks.take_granted();
        for cs in self.servers_ahead().collect::<Vec<_>>() {
            _ = settings::set(&mut self.kv, &format!("{AHEAD_KEY_PREFIX}{}", cs.0), "");
        }
        let (kv, minutes) = (&mut self.kv, clock_id(time) / IDS_PER_MS / 60_000);
        settings::raise_level(kv, RESTORE_LEVEL);
        let (next_session, next_inode) = (skip(kv, system::NEXT_SESSION, 1), skip(kv, system::NEXT_INODE, 2));
        self.sessions.end_all(kv, SessionId(next_session));
        self.attachments.begin_restore(kv);
        self.shares.begin_restore(kv);
        self.snapshots.begin_restore(kv);
        if table::feature_level(kv) >= COORDINATION_LEVEL {
            let next_host = (table::counter(kv, system::NEXT_HOST, 1) + SKIPPED_SERVER_IDS_MIN).max(minutes);
            self.coordination.begin_restore(kv, skip(kv, system::NEXT_EPOCH, 1), next_host, time);
        }
        table::set_counter(kv, system::NEXT_INODE, next_inode);
        chunks::skip_ids(kv, restore.first_new_chunk);
        self.chunks.begin_era(kv);
        members::replace_all(kv, mds, addr);
        for (counter, first) in [(system::NEXT_CS, FIRST_CS), (system::NEXT_MDS, 1)] {
            let next = table::counter(kv, counter, first.into()) + SKIPPED_SERVER_IDS_MIN;
            table::set_counter(kv, counter, next.max(minutes));
        }
        trust::skip_versions(kv, clock_id(time));
        // They may have been revoked or used up since.
        access::forget_tokens(kv);
        restores::put(kv, &restore);
        events::record(kv, time, messages::restore_started(mds));
    }

    /// Changes a record that the new history must not act on. Like [`Self::begin_restore`], it runs offline. The inode must exist,
    /// and the attribute must be one of the cluster's own and within the limits.
    pub fn set_xattr_offline(&mut self, ino: InodeId, name: &str, value: Vec<u8>) {
        namespace::put_xattr(&mut self.kv, ino, name.as_bytes(), value);
    }

    pub(crate) fn on_stripe_salvaged(&mut self, crate::Place { ino, index, .. }: crate::Place) {
        if let Some(chunk) = self.chunk_at(ino, index) {
            self.mark_damaged(ino, chunk);
        }
        self.report_file(ino, FileProblem::Salvaged);
    }

    /// Returns false if the report has not changed.
    fn report_file(&mut self, ino: InodeId, problem: FileProblem) -> bool {
        // Accepting a loss is the only change that makes an entry less severe.
        let replaces = |old| problem > old || problem == FileProblem::Salvaged;
        let is_due = namespace::live(&self.kv, ino).is_some() && restores::problem(&self.kv, ino).is_none_or(replaces);
        if is_due && problem == FileProblem::Salvaged {
            damage::record_loss(&mut self.kv, ino);
        }
        if is_due {
            restores::report(&mut self.kv, ino, problem);
        }
        is_due
    }

    /// Applies a step at log index `index`. Returns false if it had no effect.
    pub(crate) fn apply_salvage(&mut self, step: &SalvageStep, index: u64, time: i64) -> bool {
        let kv = &mut self.kv;
        match *step {
            SalvageStep::Adopt { cs } => {
                let Some(restore) = restores::latest(kv) else { return false };
                // The replicas of a server that missed the survey belong to another history. An incarnation that it
                // never had makes the leader treat its store as restored, so that no resync builds on them.
                let incarnation = if restore.is_finished { Incarnation(u64::MAX) } else { Incarnation::NONE };
                let is_new = chunks::adopt(kv, cs, incarnation);
                if is_new {
                    events::record(kv, time, messages::cs_adopted(cs));
                }
                is_new
            }
            SalvageStep::RebuildView { chunk, ref view } => {
                let Some(record) = chunks::get(kv, chunk) else { return false };
                let file = namespace::get(kv, record.ino);
                let is_done =
                    file.is_some_and(|file| self.chunks.rebuild_view(kv, chunk, view, file.layout.min, index));
                if is_done && view.is_outdated(&record) {
                    self.mark_damaged(record.ino, chunk);
                }
                is_done
            }
            SalvageStep::SetLost { chunk, is_lost } => self.chunks.set_lost(kv, chunk, is_lost).is_some(),
            SalvageStep::Unmap { chunk } => {
                let stripe = chunks::stripe(kv, chunk).map(|stripe| (stripe.ino, stripe.index, stripe.origin.chunk));
                let record = chunks::get(kv, chunk).map(|record| (record.ino, record.index, chunk));
                let Some((ino, position, origin)) = record.or(stripe) else { return false };
                self.mark_damaged(ino, origin);
                let kv = &mut self.kv;
                self.chunks.free(kv, chunk, index);
                self.chunks.free_stripe(kv, chunk, index);
                if !self.chunks.is_stored(kv, ino, position) {
                    self.namespace.drop_zero_range(kv, ino, position);
                }
                true
            }
            SalvageStep::Report { ino, problem } => {
                // A rollback of the file's directory learns from this that the content has changed.
                if problem == FileProblem::Modified {
                    self.preserve_content(ino);
                }
                self.report_file(ino, problem)
            }
            SalvageStep::Correct(ref correction) => self.apply_correction(correction, time),
            SalvageStep::RaiseTruncateGen { ino, truncate_gen } => {
                self.namespace.raise_truncate_gen(kv, ino, truncate_gen)
            }
            SalvageStep::FinishRestore { last_chunk, last_inode } => {
                let Some(restore) = restores::latest(kv).filter(|r| !r.is_finished) else { return false };
                chunks::skip_ids(kv, ChunkId(last_chunk.0.saturating_add(SKIPPED_IDS_MIN)));
                let next_inode = last_inode.0.min(COUNTER_END / 2) + SKIPPED_IDS_MIN;
                table::set_counter(kv, system::NEXT_INODE, next_inode.max(table::counter(kv, system::NEXT_INODE, 2)));
                let first_new_chunk = ChunkId(table::counter(kv, system::NEXT_CHUNK, 1));
                restores::put(kv, &Restore { is_finished: true, first_new_chunk, ..restore });
                let event = messages::restore_finished(restores::reported_count(kv), self.chunks.lost().len());
                events::record(kv, time, event);
                true
            }
        }
    }

    /// Returns the latest restore, if there was one.
    pub fn restore(&self) -> Option<Restore> {
        restores::latest(&self.kv)
    }
    /// Whether this is a new history that has not changed any file yet, so that giving it up loses nothing.
    pub fn is_tentative(&self) -> bool {
        self.restore().is_some_and(|restore| !restore.is_finished) && self.members().count() == 1
    }
    /// Returns the chunk ids that were skipped last. During a restore, all chunks from after the backup start there.
    pub fn last_skipped_chunks(&self) -> std::ops::Range<u64> {
        chunks::last_skipped(&self.kv)
    }
    /// Returns the files after inode `after` that may be stale or incomplete.
    pub fn reported_files(&self, after: InodeId) -> impl Iterator<Item = (InodeId, FileProblem)> {
        restores::reported(&self.kv, after)
    }
    /// Returns the number of those files.
    pub fn reported_file_count(&self) -> u64 {
        restores::reported_count(&self.kv)
    }
    /// Returns the chunk servers that have proved this metadata to be out of date.
    pub fn servers_ahead(&self) -> impl Iterator<Item = CsId> {
        self.settings().filter_map(|(key, _)| key.strip_prefix(AHEAD_KEY_PREFIX)?.parse().ok().map(CsId))
    }
    /// Returns the chunks of the files after inode `after`, in order of their files.
    pub fn chunks_by_file(&self, after: InodeId) -> impl Iterator<Item = (InodeId, ChunkId)> {
        chunks::mapped_after(&self.kv, after)
    }
    /// Returns the chunks that have no usable replica.
    pub fn lost_chunks(&self) -> &std::collections::BTreeSet<ChunkId> {
        self.chunks.lost()
    }
    /// Returns the files after inode `after` that have such a chunk.
    pub fn files_with_lost_chunks(&self, after: InodeId) -> impl Iterator<Item = InodeId> {
        chunks::files_with_lost_chunks(&self.kv, after)
    }
    /// Returns a path of an inode, examining at most `budget` directory entries, which are deducted from it.
    pub fn path_of(&self, ino: InodeId, budget: &mut usize) -> Option<Vec<u8>> {
        namespace::path_of(&self.kv, ino, budget)
    }
    /// Returns true if this unknown chunk server has an id that a restore has skipped.
    pub fn may_adopt(&self, cs: CsId) -> bool {
        let is_skipped = (FIRST_CS.into()..table::counter(&self.kv, system::NEXT_CS, 0)).contains(&u64::from(cs.0));
        is_skipped && self.server(cs).is_none() && self.restore().is_some()
    }
    /// Returns true if a session with this id has been opened.
    pub fn has_issued(&self, session: SessionId) -> bool {
        session.0 < table::counter(&self.kv, system::NEXT_SESSION, 1)
    }
}
