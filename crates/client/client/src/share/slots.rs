//! The operation ids that a shared writer uses for its requests.

use crate::operations::Operations;
use types::{OpId, SessionId};

/// Maximum number of operations that a shared writer has in flight at write proxies, over all files.
const SLOTS: usize = 32;

#[derive(Debug, Default)]
struct Slot {
    seq: u32,
    /// The slot is busy while this operation is in flight.
    ticket: u64,
}

/// The slots for operation ids, over all files.
#[derive(Debug, Default)]
pub(crate) struct ShareSlots(Vec<Slot>);

impl ShareSlots {
    pub(super) fn free_count(&self, ops: &Operations) -> usize {
        SLOTS.saturating_sub(self.0.iter().filter(|slot| ops.contains(slot.ticket)).count())
    }
    pub(super) fn allocate(&mut self, ticket: u64, session: SessionId, ops: &Operations) -> OpId {
        let index = self.0.iter().position(|slot| !ops.contains(slot.ticket)).unwrap_or_else(|| {
            self.0.push(Slot::default());
            self.0.len() - 1
        });
        let seq = self.0[index].seq + 1;
        self.0[index] = Slot { seq, ticket };
        OpId { session, slot: index as u16, seq }
    }
    /// Frees a slot although its operation may still be in flight.
    pub(super) fn free(&mut self, op: OpId) {
        if let Some(slot) = self.0.get_mut(usize::from(op.slot)) {
            slot.ticket = 0;
        }
    }
}
