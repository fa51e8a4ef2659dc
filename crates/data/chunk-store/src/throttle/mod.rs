//! Throttles writers that outrun the data disk before the journal fills up.
//!
//! Journal space is freed only when a checkpoint finishes. With the journal on a fast device and the data on a slow
//! one, writers would fill the journal in seconds and then get no reply for minutes, and lease holders would consider
//! the server dead. The second half of the journal is therefore released in proportion to the checkpoint's progress.
//! Only acknowledgements are delayed, in order; records are written as usual.

use crate::checkpoint::{Checkpoints, PROGRESS_COMPLETE};
use crate::durability::{Ack, Durability};
use crate::formats::superblock::Superblock;
use crate::journal_writer::JournalWriter;
use crate::lifecycle::Lifecycle;
use crate::merge::Merges;
use crate::request::{Effects, Ticket};
use std::collections::VecDeque;

pub(crate) struct Throttle {
    is_enabled: bool,
    /// The waiting acknowledgements, each with the journal's end position when its request was accepted.
    queue: VecDeque<(u64, Ack)>,
}

impl Throttle {
    pub fn new(superblock: &Superblock) -> Throttle {
        // The original journal shares its disk with the merges, which already slows writers down enough.
        Throttle { is_enabled: superblock.journal_number != 0, queue: VecDeque::new() }
    }

    /// Like [`Durability::acknowledge`], but first waits until the throttle admits the request.
    pub fn acknowledge(&mut self, ack: Ack, durability: &mut Durability, journal: &JournalWriter, fx: &mut Effects) {
        if self.is_enabled {
            self.queue.push_back((journal.end(), ack))
        } else {
            durability.acknowledge(ack, journal, fx)
        }
    }

    /// Removes the next acknowledgement if the checkpoint's progress allows it.
    pub fn pop_admitted(
        &mut self,
        checkpoints: &Checkpoints,
        merges: &Merges,
        journal: &JournalWriter,
        lifecycle: &Lifecycle,
    ) -> Option<Ack> {
        let (position, _) = self.queue.front()?;
        if let Some(progress) = checkpoints.progress(merges).filter(|_| !lifecycle.is_stopping()) {
            let (tail, size) = (journal.space().tail, journal.space().size);
            let from = checkpoints.begun_at().max(tail + size / 2);
            // The last sixteenth is headroom for requests that writers send without waiting for acknowledgements.
            let to = tail + size - size / 16;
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
