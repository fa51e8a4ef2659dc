//! Writers that outrun the data disk are slowed down before the journal is full.
//!
//! Journal room comes back only when a checkpoint ends. With the journal on a fast device and the data on a slow one, writers would
//! use the rest up in seconds and then hear nothing for minutes, and their holders would take the server for dead. So the second
//! half of the journal is handed out as the checkpoint gets on. Only answers wait, in their order; records are written as ever.

use crate::durable::Answer;
use crate::store::{ChunkStore, Effects, Ticket};
use types::ChunkId;

/// Progress of a checkpoint that has written everything.
pub(crate) const WHOLE: u64 = 1 << 20;

/// An answer that waits for the checkpoint.
pub(crate) struct Paced {
    /// Where the journal ended when it was asked for.
    position: u64,
    pub ticket: Ticket,
    chunk: ChunkId,
    idx: u64,
    how: Answer,
}

impl ChunkStore {
    /// As [`Self::answer_when`], once it is this answer's turn.
    pub(crate) fn answer_paced(&mut self, ticket: Ticket, chunk: ChunkId, idx: u64, how: Answer, fx: &mut Effects) {
        // The first journal shares the disk with the merges, which is brake enough.
        if self.superblock.journal_number == 0 {
            return self.answer_when(ticket, chunk, idx, how, fx);
        }
        self.paced.push_back(Paced { position: self.space.head + self.promised, ticket, chunk, idx, how });
    }

    /// Lets the answers go whose turn has come.
    pub(crate) fn step_pace(&mut self, fx: &mut Effects) {
        while self.paced.front().is_some_and(|p| p.position <= self.allowed())
            && let Some(p) = self.paced.pop_front()
        {
            self.answer_when(p.ticket, p.chunk, p.idx, p.how, fx);
        }
    }

    /// Position up to which the journal may be filled by now.
    fn allowed(&self) -> u64 {
        let Some(progress) = self.checkpoint.progress().filter(|_| self.stopping.is_none()) else { return u64::MAX };
        let (tail, size) = (self.space.tail, self.space.size);
        let from = self.checkpoint.begun_at.max(tail + size / 2);
        // The rest is for what writers send without waiting for answers.
        let to = tail + size - size / 16;
        from + to.saturating_sub(from).saturating_mul(progress) / WHOLE
    }
}
