//! Measures the I/O load and latency of a node's disk.

use crate::disk::{DiskOp, Tag};
use std::collections::HashMap;
use types::Nanos;
use wire::load::{Load, Meter, Work};

/// Tracks disk operations. File creation and removal count only towards the busy time.
pub struct DiskLoad {
    meter: Meter,
    open: HashMap<Tag, (Nanos, Option<(Work, u64)>)>,
    /// The start of the busy time that has not been recorded yet.
    busy: Nanos,
}

impl DiskLoad {
    pub fn new(now: Nanos) -> DiskLoad {
        DiskLoad { meter: Meter::new(now), open: HashMap::new(), busy: now }
    }
    /// Records that an operation was submitted.
    pub fn begins(&mut self, now: Nanos, tag: Tag, op: &DiskOp) {
        if self.open.is_empty() {
            self.busy = now;
        }
        let work = match op {
            DiskOp::Read { len, .. } => Some((Work::Read, u64::from(*len))),
            DiskOp::Write { data, .. } => Some((Work::Write, data.iter().map(|d| d.len() as u64).sum())),
            DiskOp::Flush { .. } => Some((Work::Flush, 0)),
            DiskOp::Create { .. } | DiskOp::Remove { .. } => None,
        };
        self.open.insert(tag, (now, work));
    }
    /// Records that an operation completed.
    pub fn ends(&mut self, now: Nanos, tag: Tag) {
        let Some((since, work)) = self.open.remove(&tag) else { return };
        if let Some((work, bytes)) = work {
            self.meter.note(now, work, bytes, now.since(since));
        }
        if self.open.is_empty() {
            self.meter.was_busy(now, now.since(self.busy));
        }
    }
    /// Returns the totals, including the busy time of operations still in flight.
    pub fn load(&mut self, now: Nanos) -> Load {
        if !self.open.is_empty() {
            self.meter.was_busy(now, now.since(self.busy));
            self.busy = now;
        }
        self.meter.load(now)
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
        d.begins(at(100), Tag(1), &DiskOp::Read { file, offset: 0, len: 4096 });
        d.begins(at(200), Tag(2), &DiskOp::Flush { file });
        d.ends(at(300), Tag(1));
        d.ends(at(400), Tag(2));
        d.begins(at(800), Tag(3), &DiskOp::Remove { name: "x".into() });
        d.load(at(900)); // a query records the busy time of in-flight operations
        let l = d.load(at(1000));
        assert_eq!(
            (l.reads, l.read_bytes, l.flushes, l.busy, l.slowest, l.waited),
            (1, 4096, 1, 400_000, 200_000, 400_000)
        );
    }
}
