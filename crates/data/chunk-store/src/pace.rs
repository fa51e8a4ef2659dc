//! Throttles writers that outrun the data disk before the journal fills up.
//!
//! Journal space is freed only when a checkpoint finishes. With the journal on a fast device and the data on a slow
//! one, writers would fill the journal in seconds and then get no reply for minutes, and lease holders would consider
//! the server dead. The second half of the journal is therefore released in proportion to the checkpoint's progress.
//! Only acknowledgements are delayed, in order; records are written as usual.

use crate::durable::Answer;
use crate::store::{ChunkStore, Effects, Ticket};
use types::ChunkId;

/// The progress value of a checkpoint that has written everything.
pub(crate) const WHOLE: u64 = 1 << 20;

/// An acknowledgement that is waiting for checkpoint progress.
pub(crate) struct Paced {
    /// The journal's end position when the request was accepted.
    position: u64,
    pub ticket: Ticket,
    chunk: ChunkId,
    idx: u64,
    how: Answer,
}

impl ChunkStore {
    /// Like [`Self::ack_when`], but first waits until the throttle admits the request.
    pub(crate) fn answer_paced(&mut self, ticket: Ticket, chunk: ChunkId, idx: u64, how: Answer, fx: &mut Effects) {
        // The original journal shares its disk with the merges, which already slows writers down enough.
        if self.superblock.journal_number == 0 {
            return self.answer_when(ticket, chunk, idx, how, fx);
        }
        self.paced.push_back(Paced { position: self.space.head + self.promised, ticket, chunk, idx, how });
    }

    /// Releases the acknowledgements that the checkpoint's progress now allows.
    pub(crate) fn step_pace(&mut self, fx: &mut Effects) {
        while self.paced.front().is_some_and(|p| p.position <= self.allowed())
            && let Some(p) = self.paced.pop_front()
        {
            self.answer_when(p.ticket, p.chunk, p.idx, p.how, fx);
        }
    }

    /// Returns the journal position up to which requests may currently be acknowledged.
    fn allowed(&self) -> u64 {
        let Some(progress) = self.checkpoint.progress().filter(|_| self.stopping.is_none()) else { return u64::MAX };
        let (tail, size) = (self.space.tail, self.space.size);
        let from = self.checkpoint.begun_at.max(tail + size / 2);
        // The last sixteenth is headroom for requests that writers send without waiting for acknowledgements.
        let to = tail + size - size / 16;
        from + to.saturating_sub(from).saturating_mul(progress) / WHOLE
    }
}
