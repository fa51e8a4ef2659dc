//! Compares the tails that replicas report to a takeover: which ranges a merge must copy, and which replica may be its source.

use crate::state::{RecordRange, TAIL_BYTES_MAX};
use alloc::collections::BTreeSet;
use alloc::vec::Vec;
use types::{LeaseEpoch, ReplicaId, Seq, SessionId};
use wire::ReplicaReport;

/// The highest record that some replica knows to be on all members.
pub fn common_prefix<'a>(reports: impl Iterator<Item = &'a ReplicaReport>) -> Seq {
    reports.map(|r| r.stable).max().unwrap_or(Seq(0))
}

/// The union of all tail records above `prefix`, as sorted, disjoint ranges numbered `last`.
pub fn union_above<'a>(reports: impl Iterator<Item = &'a ReplicaReport>, prefix: Seq, last: Seq) -> Vec<RecordRange> {
    let records = reports.flat_map(|r| &r.tail).filter(|r| r.seq > prefix);
    let spans: BTreeSet<(u32, u32)> = records.map(|r| (r.offset, r.offset + r.length)).collect();
    let mut ranges: Vec<RecordRange> = Vec::new();
    for (start, end) in spans {
        match ranges.last_mut() {
            Some(r) if r.offset + r.length >= start => r.length = r.length.max(end - r.offset),
            _ => ranges.push(RecordRange { seq: last, offset: start, length: end - start }),
        }
    }
    ranges
}

/// Total length of `ranges`.
pub fn bytes(ranges: &[RecordRange]) -> u64 {
    ranges.iter().map(|r| u64::from(r.length)).sum()
}

/// A merge is one journal record, and chunk servers refuse one above [`TAIL_BYTES_MAX`].
pub fn fits_one_merge(ranges: &[RecordRange]) -> bool {
    bytes(ranges) <= TAIL_BYTES_MAX
}

/// The sessions that issued the records in a replica's tail: the lease holder, and the shared writers if it is a proxy.
pub fn writers(report: &ReplicaReport) -> impl Iterator<Item = SessionId> {
    let holder = (!report.tail.is_empty()).then_some(report.session);
    let shared = report.ops.iter().filter(|op| op.record > report.stable).map(|op| op.op.session);
    holder.into_iter().chain(shared).filter(|s| s.is_some() && *s != SessionId::GROUP)
}

/// Whether `shorter` provably holds a proper prefix of the records of `longer`. A replica with an older written epoch may
/// instead hold a record that an earlier takeover discarded, unless it ends at the common prefix `prefix`.
pub fn is_prefix(shorter: &ReplicaReport, longer: &ReplicaReport, prefix: Seq) -> bool {
    shorter.last < longer.last && (shorter.written == longer.written || shorter.last == prefix)
}

/// Returns the replica that holds the shortest prefix of the records of `best`, or `best` itself. Like every clean
/// member, it has all acknowledged writes.
pub fn shortest_prefix<'a>(
    best: &'a ReplicaReport,
    reports: impl Iterator<Item = &'a ReplicaReport> + Clone,
) -> &'a ReplicaReport {
    let prefix = common_prefix(reports.clone());
    reports.filter(|r| is_prefix(r, best, prefix)).min_by_key(|r| r.last).unwrap_or(best)
}

/// A replica that could not take the winner's newer records, usually because its disk is full. Those records were never
/// acknowledged or read, so the next attempt may roll the other replicas back to this one.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Rollback {
    replica: ReplicaId,
    written: LeaseEpoch,
    last: Seq,
}

impl Rollback {
    /// Returns a rollback to `failed` if it provably holds a prefix of the winner's records.
    pub fn to(failed: &ReplicaReport, winner: &ReplicaReport, prefix: Seq) -> Option<Rollback> {
        let rollback = Rollback { replica: failed.replica, written: failed.written, last: failed.last };
        is_prefix(failed, winner, prefix).then_some(rollback)
    }
    /// Whether `report` is that replica, unchanged.
    pub fn is_target(&self, report: &ReplicaReport) -> bool {
        (report.replica, report.written, report.last) == (self.replica, self.written, self.last)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::member::lost_report;
    use types::ChunkId;

    fn report(written: u64, stable: u64, last: u64) -> ReplicaReport {
        let tail = (stable + 1..=last).map(|n| RecordRange { seq: Seq(n), offset: n as u32 * 4096, length: 4096 });
        let (written, stable, last) = (LeaseEpoch(written), Seq(stable), Seq(last));
        ReplicaReport { written, stable, last, tail: tail.collect(), ..lost_report(ChunkId(1), ReplicaId(1)) }
    }

    #[test]
    fn records_on_all_members_are_not_merged() {
        let reports = [report(1, 0, 8), report(2, 8, 10)];
        let ranges = union_above(reports.iter(), common_prefix(reports.iter()), Seq(10));
        assert_eq!(ranges, [RecordRange { seq: Seq(10), offset: 9 * 4096, length: 8192 }]);
    }

    #[test]
    fn the_shortest_prefix_skips_replicas_with_discarded_records() {
        let last_of = |all: &[ReplicaReport]| shortest_prefix(&all[0], all.iter()).last.0;
        assert_eq!(last_of(&[report(3, 10, 14), report(3, 10, 13), report(3, 9, 12)]), 12);
        assert_eq!(last_of(&[report(3, 10, 14), report(3, 10, 13), report(1, 10, 11)]), 13);
        assert_eq!(last_of(&[report(3, 10, 11), report(1, 10, 10)]), 10, "the first record of an epoch");
        assert_eq!(last_of(&[report(3, 0, 1), report(0, 0, 0)]), 0, "the first record of a chunk");
        assert_eq!(last_of(&[report(3, 10, 11), report(1, 10, 12)]), 11);
    }

    #[test]
    fn a_rollback_never_revives_a_discarded_record() {
        let (winner, prefix) = (report(3, 10, 12), Seq(10));
        assert!(Rollback::to(&report(3, 10, 11), &winner, prefix).is_some());
        assert!(Rollback::to(&report(1, 9, 10), &winner, prefix).is_some());
        assert_eq!(Rollback::to(&report(1, 10, 11), &winner, prefix), None);
    }
}
