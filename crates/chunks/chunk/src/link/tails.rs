//! Detects stale tails: records that stay unconfirmed as stable because their writer died or lost its lease and no
//! other client has used the chunk since. They are reported to the leader, because the members may differ.

use replica::state::ReplicaState;
use std::collections::BTreeMap;
use types::{ChunkId, Nanos, Seq};

/// Age at which a tail is stale. A live writer announces `stable` in a fraction of this time.
const STALE_AFTER: Nanos = Nanos::from_secs(5);
/// Number of replicas per scan.
const SCAN_BATCH: usize = 1024;
/// Maximum number of stale tails per report.
const REPORT_MAX: usize = 64;

/// State of the tail scan.
#[derive(Debug, Default)]
pub(super) struct Tails {
    /// The last chunk scanned.
    cursor: ChunkId,
    /// For each chunk with a tail, its newest record and when that was first seen.
    seen: BTreeMap<ChunkId, (Seq, Nanos)>,
}

impl Tails {
    /// The chunk after which the next scan continues.
    pub fn cursor(&self) -> ChunkId {
        self.cursor
    }
    /// Scans the next batch of replicas and returns the chunks with stale tails.
    pub fn scan<'a>(&mut self, now: Nanos, replicas: impl Iterator<Item = &'a ReplicaState>) -> Vec<ChunkId> {
        let mut scanned = 0;
        for c in replicas.take(SCAN_BATCH) {
            scanned += 1;
            self.cursor = c.chunk;
            if c.tail.is_empty() || c.unclean || c.joining.is_some() {
                self.seen.remove(&c.chunk);
                continue;
            }
            let s = self.seen.entry(c.chunk).or_insert((c.last, now));
            if s.0 != c.last {
                *s = (c.last, now);
            }
        }
        if scanned < SCAN_BATCH {
            self.cursor = ChunkId::NONE;
        }
        let old = self.seen.iter().filter(|(_, (_, since))| now.since(*since) >= STALE_AFTER);
        old.map(|(c, _)| *c).take(REPORT_MAX).collect()
    }
    /// Stops tracking a deleted replica.
    pub fn remove(&mut self, chunk: ChunkId) {
        self.seen.remove(&chunk);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use types::ReplicaId;
    use wire::RecordRange;

    fn replica(chunk: u64, last: u64, tail: bool) -> ReplicaState {
        let mut c = ReplicaState::new(ChunkId(chunk), ReplicaId(1));
        c.last = Seq(last);
        c.tail = if tail { vec![RecordRange { seq: Seq(last), offset: 0, length: 4096 }] } else { vec![] };
        c
    }

    #[test]
    fn an_unchanged_tail_is_reported_as_stale() {
        let mut t = Tails::default();
        let at = Nanos::from_secs;
        let all = [replica(1, 5, true), replica(2, 9, true), replica(3, 7, false)];
        assert!(t.scan(at(1), all.iter()).is_empty());
        let all = [replica(1, 5, true), replica(2, 10, true), replica(3, 7, false)];
        assert!(t.scan(at(4), all.iter()).is_empty());
        assert_eq!(t.scan(at(6), all.iter()), [ChunkId(1)], "chunk 2 is still being written");
        let all = [replica(1, 5, false), replica(2, 10, true)];
        assert_eq!(t.scan(at(9), all.iter()), [ChunkId(2)]);
        t.remove(ChunkId(2));
        assert!(t.scan(at(9), std::iter::empty()).is_empty());
    }

    #[test]
    fn replicas_are_scanned_in_batches() {
        let mut t = Tails::default();
        let all: Vec<ReplicaState> = (1..=1500).map(|c| replica(c, 1, true)).collect();
        let behind = |t: &Tails| all.iter().filter(|c| c.chunk > t.cursor()).cloned().collect::<Vec<_>>();
        let b = behind(&t);
        t.scan(Nanos::from_secs(1), b.iter());
        assert_eq!(t.cursor(), ChunkId(1024));
        let b = behind(&t);
        t.scan(Nanos::from_secs(1), b.iter());
        assert_eq!((t.cursor(), t.seen.len()), (ChunkId::NONE, 1500));
    }
}
