//! Deduplication of shared-writer operations. While several hosts write one file, a write proxy writes for all of them
//! and each record carries the id of its operation. A replica stores the newest operation of each slot of each session,
//! so that the next lease holder can tell whether an unacknowledged operation was applied.

use alloc::vec::Vec;
use types::{OpId, Seq, SessionId};
use wire::{CompletedOp, WriteHeader};

/// Maximum number of operations that a replica stores; those of the oldest records are evicted first. The metadata
/// leader limits sharing so that fewer than this many are in flight.
pub const OPS_MAX: usize = 512;

/// The operations that a replica has applied, sorted by session and slot.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Ops {
    list: Vec<CompletedOp>,
    /// An upper bound on the record numbers in `list`.
    newest: Seq,
}

/// Whether an operation was applied.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum OpStatus {
    /// It was applied, by this record and at this offset in the chunk.
    Applied(CompletedOp),
    /// Its slot has been reused by a later operation, so the shared writer already has the result.
    Superseded,
    /// It was not applied to this chunk.
    NotApplied,
}

fn key(op: &OpId) -> (SessionId, u16) {
    (op.session, op.slot)
}

impl Ops {
    /// Builds the table from another replica's list, which may be in any order.
    pub fn from_list(list: &[CompletedOp]) -> Ops {
        let mut all = Ops::default();
        list.iter().for_each(|d| all.put(*d));
        all
    }
    /// Returns all operations, sorted by session and slot.
    pub fn list(&self) -> &[CompletedOp] {
        &self.list
    }
    /// Whether no operation is stored.
    pub fn is_empty(&self) -> bool {
        self.list.is_empty()
    }
    fn put(&mut self, d: CompletedOp) {
        self.newest = self.newest.max(d.record);
        match self.list.binary_search_by_key(&key(&d.op), |x| key(&x.op)) {
            Ok(i) if self.list[i].record <= d.record => self.list[i] = d,
            Ok(_) => {}
            Err(i) => {
                self.list.insert(i, d);
                if self.list.len() > OPS_MAX
                    && let Some(i) = (0..self.list.len()).min_by_key(|i| self.list[*i].record)
                {
                    self.list.remove(i);
                }
            }
        }
    }
    /// Records the operation of a newly applied write. Entries with the same or a higher record number are dropped
    /// first, because they describe records that this replica never had.
    pub fn note(&mut self, h: &WriteHeader) {
        if self.newest >= h.seq {
            self.truncate(Seq(h.seq.0 - 1));
        }
        if h.op.session.is_some() {
            self.put(CompletedOp { op: h.op, record: h.seq, offset: h.op_offset });
        }
    }
    /// Drops the operations of all records above `last`.
    pub fn truncate(&mut self, last: Seq) {
        self.list.retain(|d| d.record <= last);
        self.newest = self.newest.min(last);
    }
    /// Adopts the resync source's operations for the records up to `base`.
    pub fn adopt_from_source(&mut self, source: &[CompletedOp], base: Seq) {
        source.iter().filter(|d| d.record <= base).for_each(|d| self.put(*d));
    }
    /// Looks up whether `op` was applied.
    pub fn find(&self, op: OpId) -> OpStatus {
        match self.list.binary_search_by_key(&key(&op), |x| key(&x.op)) {
            Ok(i) if self.list[i].op.seq == op.seq => OpStatus::Applied(self.list[i]),
            Ok(i) if self.list[i].op.seq > op.seq => OpStatus::Superseded,
            _ => OpStatus::NotApplied,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn op(session: u64, slot: u16, seq: u32) -> OpId {
        OpId { session: SessionId(session), slot, seq }
    }
    fn record(seq: u64, op: OpId) -> WriteHeader {
        WriteHeader { seq: Seq(seq), op, op_offset: 100, length: 4096, ..WriteHeader::default() }
    }

    #[test]
    fn the_newest_operation_of_each_slot_is_stored() {
        let mut o = Ops::default();
        o.note(&record(1, op(7, 0, 1)));
        o.note(&record(2, OpId::default()));
        o.note(&record(3, op(7, 1, 5)));
        o.note(&record(4, op(7, 0, 2)));
        assert_eq!(o.find(op(7, 0, 1)), OpStatus::Superseded);
        assert_eq!(
            o.find(op(7, 0, 2)),
            OpStatus::Applied(CompletedOp { op: op(7, 0, 2), record: Seq(4), offset: 100 })
        );
        assert_eq!(o.find(op(7, 0, 3)), OpStatus::NotApplied);
        assert_eq!(o.find(op(8, 0, 1)), OpStatus::NotApplied);
        assert_eq!(Ops::from_list(&o.list().iter().rev().copied().collect::<Vec<_>>()), o);
    }

    #[test]
    fn operations_of_discarded_records_are_dropped() {
        let mut o = Ops::default();
        o.note(&record(1, op(7, 0, 1)));
        o.note(&record(2, op(7, 1, 1)));
        o.note(&record(3, op(7, 2, 1)));
        o.note(&record(2, op(9, 0, 1)));
        assert_eq!((o.find(op(7, 1, 1)), o.find(op(7, 2, 1))), (OpStatus::NotApplied, OpStatus::NotApplied));
        assert!(
            matches!(o.find(op(7, 0, 1)), OpStatus::Applied(_)) && matches!(o.find(op(9, 0, 1)), OpStatus::Applied(_))
        );
        o.truncate(Seq(1));
        assert_eq!(o.list().len(), 1);
    }

    #[test]
    fn joining_replica_adopts_only_operations_up_to_its_base() {
        let source = [(1, 0), (5, 1)].map(|(r, slot)| CompletedOp { op: op(7, slot, 1), record: Seq(r), offset: 0 });
        let mut o = Ops::default();
        o.note(&record(6, op(7, 2, 1)));
        o.adopt_from_source(&source, Seq(4));
        assert_eq!(o.find(op(7, 1, 1)), OpStatus::NotApplied);
        assert!(
            matches!(o.find(op(7, 0, 1)), OpStatus::Applied(_)) && matches!(o.find(op(7, 2, 1)), OpStatus::Applied(_))
        );
    }

    #[test]
    fn memory_is_bounded() {
        let mut o = Ops::default();
        for i in 0..2 * OPS_MAX as u64 {
            o.note(&record(i + 1, op(i, 0, 1)));
        }
        assert_eq!(o.list().len(), OPS_MAX);
        assert_eq!(o.find(op(OPS_MAX as u64 - 1, 0, 1)), OpStatus::NotApplied, "the oldest entries are evicted first");
    }
}
