//! Checks the chunks of large files in batches, after a server has returned with unclean replicas, or for a snapshot while a
//! server is down.
//!
//! A file has no holders while any of its chunks is taken over. Marking all its chunks at once would therefore pause it for a time
//! that grows with its size, and with the size of all other files in the takeover queue. Instead, the chunks are deferred here, and
//! the holders get the file back between two batches.
//!
//! Deferring is safe, because an unclean replica rejects every request, and a holder compares the members of a chunk whose last
//! record is unknown. A holder that cannot use such a chunk reports it, which marks it at once.
//! See `docs/internals/protocols/power-loss.md`.

use super::Leases;
use crate::chunk_set::ChunkSet;
use crate::context::Context;
use crate::limits::{batch_chunks, unbatched_chunks_max};
use std::collections::{BTreeMap, VecDeque};
use types::{ChunkId, InodeId, LeaseEpoch, Nanos, SessionId};

/// How long the holders of a file may use it between two of its batches.
const INTERVAL: Nanos = Nanos::from_millis(200);
/// This many files that are in use share the chunks that may be marked at once. Each pauses for the takeovers of its own share.
const SHARES: usize = 4;
/// A batch whose file has not been returned after this time no longer holds up the batches of other files.
const RECALL_WAIT: Nanos = Nanos::from_secs(1);

/// A session held the file when `epoch` was the newest epoch.
#[derive(Clone, Copy, Debug)]
struct LastHeld {
    session: SessionId,
    epoch: LeaseEpoch,
}

impl LastHeld {
    fn is_after(&self, ended: SessionId, fence: LeaseEpoch) -> bool {
        self.session != ended && self.epoch >= fence
    }
}

/// The last holders of a file. A client that reads and writes gets either kind of lease back, depending on its next request.
#[derive(Clone, Copy, Debug, Default)]
struct LastHolders {
    any: Option<LastHeld>,
    /// It had a write lease that this leader has granted. A lease of an earlier term may have ended unnoticed.
    writer: Option<LastHeld>,
}

/// Chunks that have been marked, and whose takeovers have not all started.
#[derive(Clone, Copy, Debug)]
struct Batch {
    ino: InodeId,
    chunks: usize,
    marked_at: Nanos,
}

/// Each file of `files` is in exactly one of `running`, `in_use` and `idle`.
#[derive(Debug, Default)]
pub(super) struct Batches {
    deferred: ChunkSet,
    files: BTreeMap<InodeId, LastHolders>,
    running: Vec<Batch>,
    /// The files that clients use, each with the earliest time for its next batch. They go first.
    in_use: VecDeque<(InodeId, Nanos)>,
    idle: VecDeque<InodeId>,
}

impl Batches {
    pub fn into_entries(self) -> impl Iterator<Item = ()> + Send + 'static {
        self.deferred.into_entries().chain(self.files.into_iter().map(drop))
    }

    fn enqueue(&mut self, ino: InodeId, is_in_use: bool, not_before: Nanos) {
        if is_in_use { self.in_use.push_back((ino, not_before)) } else { self.idle.push_back(ino) }
    }

    /// Returns the next file that is due, with its next chunks. Returns `None` if those are more than `available`.
    fn pop(&mut self, now: Nanos, size: usize, available: usize) -> Option<(InodeId, Vec<ChunkId>)> {
        let in_use = self.in_use.front().filter(|(_, not_before)| *not_before <= now).map(|(ino, _)| *ino);
        let ino = in_use.or(self.idle.front().copied())?;
        let size = if in_use.is_some() { size.div_ceil(SHARES) } else { size };
        let chunks = Vec::from_iter(self.deferred.of_file(ino).take(size));
        if chunks.len() > available {
            return None;
        }
        if in_use.is_some() {
            self.in_use.pop_front();
        } else {
            self.idle.pop_front();
        }
        Some((ino, chunks))
    }
}

pub(crate) fn batch_size(cx: &Context) -> usize {
    batch_chunks(cx.options.turn_budget, cx.state.replicas().servers().len())
}

/// Whether the file has too many chunks to take them all over before a grant.
pub(crate) fn is_large(cx: &Context, ino: InodeId) -> bool {
    cx.state.count_chunks(ino).0 as usize > unbatched_chunks_max(cx.options.turn_budget)
}

impl Leases {
    /// Schedules a takeover of the chunk for one of the next batches. Returns false, and does nothing, if its file is small.
    pub fn defer_suspect(&mut self, cx: &Context, ino: InodeId, chunk: ChunkId) -> bool {
        if !self.is_checked_in_batches(ino) {
            if !is_large(cx, ino) || !cx.rules.large_files_checked_in_batches {
                return false;
            }
            self.batches.files.insert(ino, LastHolders::default());
            self.batches.enqueue(ino, self.is_in_use(ino), Nanos::ZERO);
        }
        self.note_holder(ino);
        self.batches.deferred.insert(ino, chunk);
        true
    }

    /// Returns true if the chunk was deferred. The caller marks it, or starts its takeover.
    pub fn take_deferred(&mut self, chunk: ChunkId) -> bool {
        let is_deferred = self.is_deferred(chunk);
        self.batches.deferred.remove(&chunk);
        is_deferred
    }

    pub fn is_deferred(&self, chunk: ChunkId) -> bool {
        self.batches.deferred.contains(&chunk)
    }

    pub fn is_checked_in_batches(&self, ino: InodeId) -> bool {
        self.batches.files.contains_key(&ino)
    }

    pub fn needs_several_batches(&self, cx: &Context, ino: InodeId) -> bool {
        self.batches.deferred.of_file(ino).nth(batch_size(cx)).is_some()
    }

    pub fn has_batches(&self) -> bool {
        !self.batches.files.is_empty()
    }

    /// Whether another session is known to have held the file since `ended` was fenced with epoch `fence`. That session's lease
    /// shows that whatever `ended` wrote to the file has been resolved.
    pub fn was_held_since(&self, ino: InodeId, ended: SessionId, fence: LeaseEpoch) -> bool {
        let last = self.current_holder(ino).or_else(|| self.last_holders(ino).any);
        last.is_some_and(|last| last.is_after(ended, fence))
    }

    /// Like [`Self::was_held_since`], for a write lease on a file that is checked in batches. Its grant has waited until `ended`
    /// could neither read nor write the file, so the grants between the batches need not wait for that again.
    pub fn was_written_since(&self, ino: InodeId, ended: SessionId, fence: LeaseEpoch) -> bool {
        self.last_holders(ino).writer.is_some_and(|last| last.is_after(ended, fence))
    }

    /// Whether the file is checked in batches that have interrupted a holder.
    pub fn has_interrupted_holder(&self, ino: InodeId) -> bool {
        self.last_holders(ino).any.is_some()
    }

    /// Marks the next batches once the earlier ones have left the takeover queue. `prioritize` gives priority to a file's queued
    /// takeovers, and returns true if it has any.
    pub fn mark_batches(&mut self, cx: &Context, mut prioritize: impl FnMut(InodeId) -> bool) {
        let size = batch_size(cx);
        let mut available = size;
        for batch in std::mem::take(&mut self.batches.running) {
            let is_queued = prioritize(batch.ino);
            if !is_queued && !self.has_suspects(batch.ino) {
                self.batches.enqueue(batch.ino, self.is_in_use(batch.ino), cx.now + INTERVAL);
                continue;
            }
            if is_queued || cx.now.since(batch.marked_at) < RECALL_WAIT {
                available = available.saturating_sub(batch.chunks);
            }
            self.batches.running.push(batch);
        }
        for _ in 0..size {
            let Some((ino, chunks)) = self.batches.pop(cx.now, size, available) else { break };
            if chunks.is_empty() {
                self.batches.files.remove(&ino);
                continue;
            }
            self.note_holder(ino);
            available -= chunks.len();
            self.batches.running.push(Batch { ino, chunks: chunks.len(), marked_at: cx.now });
            for chunk in chunks {
                self.take_deferred(chunk);
                self.mark_suspect(cx, chunk);
            }
        }
    }

    fn is_in_use(&self, ino: InodeId) -> bool {
        self.is(ino, |file| !file.holders.is_empty() || file.has_waiters() || file.last_writer.is_some())
    }

    fn current_holder(&self, ino: InodeId) -> Option<LastHeld> {
        let session = self.holders(ino).next().filter(|_| !self.has_revocations(ino))?;
        Some(LastHeld { session, epoch: self.newest() })
    }

    fn last_holders(&self, ino: InodeId) -> LastHolders {
        self.batches.files.get(&ino).copied().unwrap_or_default()
    }

    /// Remembers the holder of a file that is checked in batches, for the time in which a takeover leaves it without one.
    pub(super) fn note_holder(&mut self, ino: InodeId) {
        let is_writer = self.writer(ino).is_some_and(|(_, lease)| lease.term() == self.term);
        if let (Some(holder), Some(last)) = (self.current_holder(ino), self.batches.files.get_mut(&ino)) {
            *last = LastHolders { any: Some(holder), writer: is_writer.then_some(holder).or(last.writer) };
        }
    }
}
