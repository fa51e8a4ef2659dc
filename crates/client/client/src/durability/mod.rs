//! Tracks the writes that are acknowledged but not yet durable, and detects their loss.

mod predictor;
mod schedule;

pub(crate) use schedule::{FlushNotice, FlushSchedule};

use crate::env::Env;
use crate::op::ClientError;
use marks::coverage_point;
use predictor::FlushPredictor;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use types::{ChunkId, InodeId, LeaseEpoch, Seq};
use wire::meta::ChunkLoss;
use wire::share::RecordLocation;

/// A file is flushed once it has this many unflushed records of earlier leases, so that they can be dropped.
const OLD_UNFLUSHED_MAX: usize = 64;

/// The flush that precedes the return of a lease.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
enum ReturnFlush {
    #[default]
    NotStarted,
    Running(u64),
    Done,
}

/// What the next flush of one file must make durable or report.
#[derive(Debug, Default)]
pub(crate) struct Unflushed {
    /// The newest unflushed record of each chunk.
    newest: BTreeMap<ChunkId, (LeaseEpoch, Seq)>,
    /// Indices of the chunks that have unflushed records.
    indices: BTreeMap<ChunkId, u32>,
    /// The same pairs, ordered by index.
    by_index: BTreeSet<(u32, ChunkId)>,
    /// Records that were unflushed when a write proxy wrote to the same chunk under a later lease. They may have been
    /// lost in between, which only proxies and grants can report. They are tracked separately so that newer records do
    /// not hide the loss.
    earlier: Vec<RecordLocation>,
    /// The error that the next flush must report.
    error: Option<ClientError>,
    /// The file's permanent data losses, according to the last grant.
    losses: Vec<ChunkLoss>,
    /// A flush needs a lease.
    needs_lease: bool,
    return_flush: ReturnFlush,
    predictor: FlushPredictor,
}

impl Unflushed {
    pub fn predictor(&mut self) -> &mut FlushPredictor {
        &mut self.predictor
    }
    pub fn is_empty(&self) -> bool {
        self.newest.is_empty()
    }
    pub fn contains(&self, chunk: ChunkId) -> bool {
        self.newest.contains_key(&chunk)
    }
    /// Returns each chunk with its newest unflushed record.
    pub fn records(&self) -> impl Iterator<Item = (ChunkId, Seq)> {
        self.newest.iter().map(|(chunk, (_, record))| (*chunk, *record))
    }
    /// The index in the file of a chunk that has been written.
    pub fn index_of(&self, chunk: ChunkId) -> Option<u32> {
        self.indices.get(&chunk).copied()
    }
    /// Records that the next flush must make this record durable.
    pub fn add(&mut self, location: RecordLocation) {
        let record = (location.epoch, location.record);
        let newest = self.newest.entry(location.chunk).or_insert(record);
        *newest = record.max(*newest);
        let old = self.indices.insert(location.chunk, location.index);
        if old != Some(location.index) {
            old.inspect(|old| _ = self.by_index.remove(&(*old, location.chunk)));
            self.by_index.insert((location.index, location.chunk));
        }
    }
    /// Records that a chunk is durable up to `record`.
    pub fn on_flushed(&mut self, chunk: ChunkId, record: Seq) {
        if self.newest.get(&chunk).is_some_and(|(_, newest)| *newest <= record) {
            self.newest.remove(&chunk);
        }
    }
    /// Drops the records of the chunks at `indexes` that were truncated away, which need no flush. The predicate gets id and index.
    pub fn drop_truncated(&mut self, indexes: Range<u32>, is_truncated: impl Fn(ChunkId, u32) -> bool) {
        let from_start = self.by_index.range((indexes.start, ChunkId::NONE)..);
        for (index, chunk) in from_start.take_while(|(index, _)| *index < indexes.end) {
            if is_truncated(*chunk, *index) {
                self.newest.remove(chunk);
            }
        }
    }
    /// Drops the records of one chunk that was truncated away.
    pub fn drop_records(&mut self, chunk: ChunkId) {
        self.newest.remove(&chunk);
    }
    /// Drops all knowledge of a chunk that this client has truncated away.
    pub fn remove_chunk(&mut self, chunk: ChunkId) {
        self.newest.remove(&chunk);
        if let Some(index) = self.indices.remove(&chunk) {
            self.by_index.remove(&(index, chunk));
        }
    }
    /// Drops all records, because the file is deleted or can no longer be opened.
    pub fn abandon(&mut self) {
        self.newest.clear();
        self.earlier.clear();
    }

    pub fn has_error(&self) -> bool {
        self.error.is_some()
    }
    pub fn error(&self) -> Option<ClientError> {
        self.error
    }
    /// Makes the next flush report `error`, unless it has an earlier one to report.
    pub fn fail(&mut self, error: ClientError) {
        self.error = self.error.or(Some(error));
    }
    pub fn take_error(&mut self) -> Option<ClientError> {
        self.error.take()
    }
    /// Compares the unflushed records with the losses that a grant lists.
    pub fn on_grant(&mut self, losses: Vec<ChunkLoss>) {
        self.losses = losses;
        let earlier = std::mem::take(&mut self.earlier);
        let mut has_lost = earlier.iter().any(|location| self.is_known_lost(location));
        for loss in &self.losses {
            if self.newest.get(&loss.chunk).is_some_and(|record| loss.is_lost(*record)) {
                self.newest.remove(&loss.chunk);
                has_lost = true;
            }
        }
        if has_lost {
            coverage_point!("client.loss-by-mark");
            self.fail(ClientError::WritesLost);
        }
    }
    /// Whether the last grant listed this record as lost.
    pub fn is_known_lost(&self, location: &RecordLocation) -> bool {
        self.losses.iter().any(|loss| loss.chunk == location.chunk && loss.is_lost((location.epoch, location.record)))
    }
    /// Compares the unflushed records of a chunk with the `last` record of its members.
    pub fn on_position_known(&mut self, chunk: ChunkId, last: Seq) {
        if self.newest.get(&chunk).is_some_and(|(_, newest)| *newest > last) {
            // An acknowledged write is missing, so every server of the chunk must have lost power.
            coverage_point!("client.loss-by-number");
            self.newest.remove(&chunk);
            self.fail(ClientError::WritesLost);
        }
    }

    /// Whether a flush is waiting for a lease or a write proxy.
    pub fn needs_lease(&self) -> bool {
        self.needs_lease
    }
    pub fn set_needs_lease(&mut self, needs_lease: bool) {
        self.needs_lease = needs_lease;
    }
    /// Starts the flush that must precede the return of a write lease, if any. Returns true once none is outstanding.
    pub fn ensure_flushed_for_return(&mut self, ino: InodeId, schedule: &mut FlushSchedule, env: &mut Env) -> bool {
        if !schedule.flushes_before_return() || self.is_empty() {
            return true;
        }
        if self.return_flush == ReturnFlush::NotStarted {
            let ticket = env.internal_ticket();
            self.return_flush = ReturnFlush::Running(ticket);
            schedule.notify(ino, FlushNotice::FlushRecords { ticket });
        }
        self.return_flush == ReturnFlush::Done
    }
    /// Records the end of flush `ticket`. Returns true if the lease is waiting to be returned after a flush.
    pub fn on_flush_ended(&mut self, ticket: u64) -> bool {
        if self.return_flush == ReturnFlush::Running(ticket) {
            self.return_flush = ReturnFlush::Done;
        }
        self.return_flush != ReturnFlush::NotStarted
    }
    pub fn on_lease_ended(&mut self) {
        self.return_flush = ReturnFlush::NotStarted;
    }

    /// Like [`Self::add`] for a record that a write proxy has written.
    pub fn add_proxied(&mut self, location: RecordLocation) {
        if let Some(&(epoch, record)) = self.newest.get(&location.chunk).filter(|(epoch, _)| *epoch < location.epoch) {
            self.earlier.push(RecordLocation { epoch, record, ..location });
            self.needs_lease |= self.earlier.len() > OLD_UNFLUSHED_MAX;
        }
        self.add(location);
    }
    /// Returns the records that a write proxy has to flush.
    pub fn locations(&self) -> Vec<RecordLocation> {
        let newest = self.newest.iter().map(|(&chunk, &(epoch, record))| RecordLocation {
            chunk,
            index: self.index_of(chunk).unwrap_or(0),
            epoch,
            record,
        });
        self.earlier.iter().copied().chain(newest).collect()
    }
    /// Records that a write proxy has flushed these records.
    pub fn on_proxy_flushed(&mut self, records: &[RecordLocation]) {
        self.earlier.retain(|location| !records.contains(location));
        for flushed in records {
            if self.newest.get(&flushed.chunk).is_some_and(|newest| *newest <= (flushed.epoch, flushed.record)) {
                self.newest.remove(&flushed.chunk);
            }
        }
        self.needs_lease = false;
    }
    /// Records that a write proxy could not flush these records.
    pub fn on_proxy_lost(&mut self, records: &[RecordLocation]) {
        self.earlier.retain(|location| !records.contains(location));
        self.newest.retain(|chunk, _| records.iter().all(|lost| lost.chunk != *chunk));
        self.fail(ClientError::WritesLost);
        self.needs_lease = false;
    }
    /// Drops what a write proxy has tracked for its shared writers, each of which tracks its own records.
    pub fn on_proxying_stopped(&mut self) {
        self.newest.clear();
        self.indices.clear();
        self.by_index.clear();
        self.error = None;
        self.needs_lease = false;
    }
}
