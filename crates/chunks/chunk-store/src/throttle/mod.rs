//! Throttles writers that outrun the data disk before the journal fills up.
//!
//! Journal space is freed only when a checkpoint finishes. Appending to the journal is much faster than merging, so
//! writers would fill it and then get no reply for seconds, or for minutes if the data is on a slower device. The second
//! half of the journal is therefore released in proportion to the checkpoint's progress.
//! Only acknowledgements are delayed, in order; records are written as usual.

use crate::checkpoint::{Checkpoints, PROGRESS_COMPLETE};
use crate::copies::Copies;
use crate::durability::Ack;
use crate::journal_writer::JournalWriter;
use crate::lifecycle::Lifecycle;
use crate::merge::Merges;
use crate::request::Ticket;
use std::collections::VecDeque;

#[derive(Default)]
pub(crate) struct Throttle {
    /// The waiting acknowledgements, each with the journal's end position when its request was accepted.
    queue: VecDeque<(u64, Ack)>,
}

impl Throttle {
    /// Queues the acknowledgement of the journal's last record.
    pub fn push(&mut self, ack: Ack, journal: &JournalWriter) {
        self.queue.push_back((journal.end(), ack));
    }

    pub fn is_empty(&self) -> bool {
        self.queue.is_empty()
    }

    /// Removes the next acknowledgement if the checkpoint's progress allows it.
    pub fn pop_admitted(
        &mut self,
        checkpoints: &Checkpoints,
        (merges, copies): (&Merges, &Copies),
        journal: &JournalWriter,
        lifecycle: &Lifecycle,
    ) -> Option<Ack> {
        let (position, _) = self.queue.front()?;
        if let Some(progress) = checkpoints.progress(merges, copies).filter(|_| !lifecycle.is_stopping()) {
            let (tail, size) = (journal.space().tail, journal.space().size);
            let from = checkpoints.begun_at().max(tail + size / 2);
            // The last eighth is headroom for requests that writers send without waiting for acknowledgements.
            let to = tail + size - size / 8;
            if *position > from + to.saturating_sub(from).saturating_mul(progress) / PROGRESS_COMPLETE {
                return None;
            }
        }
        self.queue.pop_front().map(|(_, ack)| ack)
    }

    /// Removes all waiting requests.
    pub fn take_tickets(&mut self) -> impl Iterator<Item = Ticket> {
        self.queue.drain(..).map(|(_, ack)| ack.ticket)
    }
}
