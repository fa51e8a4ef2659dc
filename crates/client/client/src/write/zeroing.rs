//! Zeroes long ranges in steps, and lets other changes run between the steps.
//!
//! A discard is small on the wire, but after a snapshot the servers have to copy all the data in its range. Memory use therefore
//! must not grow with the range, and a write must not wait for all the discards that were submitted before it.

use super::piece::ZERO_MAX;
use super::{Change, FileWrites, QueuedChange, Writer};

/// Zeroing of up to this many bytes is treated like a write.
const SHORT_MAX: u64 = 1 << 20;
/// A step covers this many chunks, each of which may have to be allocated, but no more than [`STEP_MAX`].
const STEP_CHUNKS: u64 = 16;
const STEP_MAX: u64 = 1024 * ZERO_MAX as u64;
/// The step if the servers have to preserve the old content.
const PRESERVING_STEP: u64 = 4 * ZERO_MAX as u64;

impl QueuedChange {
    fn is_long_zeroing(&self) -> bool {
        matches!(self.change, Change::Zero { length, .. } if length > SHORT_MAX || self.has_started)
    }
}

impl FileWrites {
    /// Whether pieces of the last step are still waiting to be issued.
    pub(super) fn has_unissued_step(&self) -> bool {
        self.stepping.is_some_and(|ticket| self.pieces.iter().any(|piece| piece.ticket == ticket))
    }

    /// The tickets of the long zeroings whose last step has not started.
    pub fn long_zeroings(&self) -> impl Iterator<Item = u64> {
        self.changes.iter().filter(|queued| queued.is_long_zeroing()).map(|queued| queued.ticket)
    }
}

impl Writer<'_> {
    /// Starts a step of the first queued change, which zeroes `offset..end`, if that is due. Returns true once the rest is short
    /// enough to be started as a whole.
    pub(super) fn advance_zeroing(&mut self, offset: u64, end: u64) -> bool {
        let Some(ticket) = self.file.next_change().filter(|next| next.is_long_zeroing()).map(|next| next.ticket) else {
            return true;
        };
        if self.file.has_unissued_step() {
            return false;
        }
        self.file.stepping = Some(ticket);
        let longest = if self.lease.snapshots().newest == 0 { STEP_MAX } else { PRESERVING_STEP };
        let (step, end_in_file) =
            (longest.min(STEP_CHUNKS << self.chunks.chunk_log2()), end.min(self.file.size.planned()));
        let is_last = end - offset <= step || (offset + 1).next_multiple_of(step) >= end_in_file;
        if !is_last {
            self.start_zero_step(step, end_in_file);
        }
        is_last
    }

    /// Starts one step of the first queued change, which zeroes a long range up to `end`. The rest stays in the queue.
    fn start_zero_step(&mut self, step: u64, end: u64) {
        let log2 = self.chunks.chunk_log2();
        let Some(queued) = self.file.changes.front_mut() else { return };
        let Change::Zero { offset, length, discard, .. } = &mut queued.change else { return };
        let (ticket, since, discard) = (queued.ticket, queued.since, *discard);
        let last_start = ((end - 1) / step).saturating_sub(1) * step;
        // A queued piece may be about to fill a hole.
        let queued_ends = self.file.pieces.iter().map(|piece| piece.end(log2)).filter(|piece_end| piece_end > offset);
        let next_written = queued_ends.min().map_or(u64::MAX, |piece_end| (piece_end - 1) >> log2 << log2);
        let start = self.chunks.skip_hole(self.lease, *offset, since).min(next_written).min(last_start).max(*offset);
        let step_end = (start + 1).next_multiple_of(step);
        (*offset, *length) = (step_end, *length - (step_end - *offset));
        if !std::mem::replace(&mut queued.has_started, true) {
            self.ops.add_parts(ticket, 1);
        }
        self.add_zeros(ticket, since, start, step_end, discard);
    }

    /// Moves the first change behind the long zeroings to the front of the queue, if the result is the same in either order.
    /// Returns whether it has.
    pub(super) fn overtake_zeroings(&mut self) -> bool {
        let (changes, size) = (&mut self.file.changes, self.file.size.planned());
        let Some(at) = changes.iter().position(|queued| !queued.is_long_zeroing()) else { return false };
        let QueuedChange { change, since, attempt, page, .. } = &changes[at];
        let (start, end) = change.range(size);
        let is_in_place = match change {
            Change::Write { at, buffered, .. } => at.is_some() && !buffered && end <= size,
            Change::CompareWrite { .. } | Change::Zero { .. } => end <= size,
            Change::Truncate { .. } => false,
        };
        let is_disjoint = |earlier: &QueuedChange| {
            let (from, to) = earlier.change.range(size);
            to <= start || end <= from
        };
        let may_overtake = at > 0
            && is_in_place
            && attempt.is_none()
            && !page
            && !self.lease.is_for_next_lease(*since)
            && changes.range(..at).all(is_disjoint);
        may_overtake.then(|| changes.remove(at)).flatten().map(|queued| changes.push_front(queued)).is_some()
    }
}
