//! Measures the I/O load and latency of a node's disk.

use crate::disk::{DiskOp, Tag};
use std::collections::HashMap;
use types::Nanos;
use wire::load::{Load, Meter, ReadTotals, Work};

/// Tracks disk operations. File creation and removal count only towards the busy time. A durable write counts as a write and a
/// flush.
pub struct DiskLoad {
    meter: Meter,
    in_flight: HashMap<Tag, (Nanos, [Option<(Work, u64)>; 2])>,
    /// The start of the busy time that has not been recorded yet.
    busy_since: Nanos,
}

impl DiskLoad {
    pub fn new(now: Nanos) -> DiskLoad {
        DiskLoad { meter: Meter::new(now), in_flight: HashMap::new(), busy_since: now }
    }
    /// Records that an operation was submitted.
    pub fn record_start(&mut self, now: Nanos, tag: Tag, op: &DiskOp) {
        if self.in_flight.is_empty() {
            self.busy_since = now;
        }
        let work = match op {
            DiskOp::Read { len, .. } => Some((Work::Read, u64::from(*len))),
            DiskOp::Write { data, .. } | DiskOp::DurableWrite { data, .. } => {
                Some((Work::Write, data.iter().map(|d| d.len() as u64).sum()))
            }
            _ => None,
        };
        let flush = matches!(op, DiskOp::Flush { .. } | DiskOp::DurableWrite { .. }).then_some((Work::Flush, 0));
        self.in_flight.insert(tag, (now, [work, flush]));
    }
    /// Records that an operation completed.
    pub fn record_completion(&mut self, now: Nanos, tag: Tag) {
        let Some((since, work)) = self.in_flight.remove(&tag) else { return };
        for (work, bytes) in work.into_iter().flatten() {
            self.meter.record(now, work, bytes, now.since(since));
        }
        if self.in_flight.is_empty() {
            self.meter.record_busy(now, now.since(self.busy_since));
        }
    }
    /// Records reads that a client has made itself.
    pub fn record_direct_reads(&mut self, now: Nanos, totals: ReadTotals) {
        self.meter.record_reads(now, totals);
    }
    pub fn meter(&self) -> &Meter {
        &self.meter
    }
    /// Returns the totals, including the busy time of operations still in flight.
    pub fn load(&mut self, now: Nanos) -> Load {
        if !self.in_flight.is_empty() {
            self.meter.record_busy(now, now.since(self.busy_since));
            self.busy_since = now;
        }
        let load = self.meter.load(now);
        // The busy times of several processes overlap.
        Load { busy: load.busy.min(load.seconds * 1_000_000), ..load }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::FileId;

    #[test]
    fn overlapping_operations_count_once_as_busy_time() {
        let at = Nanos::from_millis;
        let (mut d, file) = (DiskLoad::new(at(0)), FileId(1));
        d.record_start(at(100), Tag(1), &DiskOp::Read { file, offset: 0, len: 4096 });
        d.record_start(at(200), Tag(2), &DiskOp::Flush { file });
        d.record_completion(at(300), Tag(1));
        d.record_completion(at(400), Tag(2));
        d.record_start(at(800), Tag(3), &DiskOp::Remove { name: "x".into() });
        d.load(at(900)); // a query records the busy time of in-flight operations
        let l = d.load(at(1000));
        assert_eq!(
            (l.reads, l.read_bytes, l.flushes, l.busy, l.slowest, l.waited),
            (1, 4096, 1, 400_000, 200_000, 400_000)
        );
    }
}
