//! Throttles writers that outrun the data disk before the journal fills up.
//!
//! Journal space is freed only when a checkpoint finishes. With the journal on a fast device and the data on a slow
//! one, writers would fill the journal in seconds and then get no reply for minutes, and lease holders would consider
//! the server dead. The second half of the journal is therefore released in proportion to the checkpoint's progress.
//! Only acknowledgements are delayed, in order; records are written as usual.

use crate::durable::AckLevel;
use crate::store::{ChunkStore, Effects, Ticket};
use types::ChunkId;

/// The progress value of a checkpoint that has written everything.
pub(crate) const PROGRESS_COMPLETE: u64 = 1 << 20;

/// An acknowledgement that is waiting for checkpoint progress.
pub(crate) struct ThrottledAck {
    /// The journal's end position when the request was accepted.
    position: u64,
    pub ticket: Ticket,
    chunk: ChunkId,
    idx: u64,
    level: AckLevel,
}

impl ChunkStore {
    /// Like [`Self::ack_when`], but first waits until the throttle admits the request.
    pub(crate) fn ack_throttled(
        &mut self,
        ticket: Ticket,
        chunk: ChunkId,
        idx: u64,
        level: AckLevel,
        fx: &mut Effects,
    ) {
        // The original journal shares its disk with the merges, which already slows writers down enough.
        if self.superblock.journal_number == 0 {
            return self.ack_when(ticket, chunk, idx, level, fx);
        }
        self.throttled.push_back(ThrottledAck {
            position: self.space.head + self.journal_reserved,
            ticket,
            chunk,
            idx,
            level,
        });
    }

    /// Releases the acknowledgements that the checkpoint's progress now allows.
    pub(crate) fn step_throttle(&mut self, fx: &mut Effects) {
        while self.throttled.front().is_some_and(|p| p.position <= self.throttle_limit())
            && let Some(p) = self.throttled.pop_front()
        {
            self.ack_when(p.ticket, p.chunk, p.idx, p.level, fx);
        }
    }

    /// Returns the journal position up to which requests may currently be acknowledged.
    fn throttle_limit(&self) -> u64 {
        let Some(progress) = self.checkpoint.progress().filter(|_| self.stopping.is_none()) else { return u64::MAX };
        let (tail, size) = (self.space.tail, self.space.size);
        let from = self.checkpoint.begun_at.max(tail + size / 2);
        // The last sixteenth is headroom for requests that writers send without waiting for acknowledgements.
        let to = tail + size - size / 16;
        from + to.saturating_sub(from).saturating_mul(progress) / PROGRESS_COMPLETE
    }
}
