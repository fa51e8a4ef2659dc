//! Decides whether the operations on a register can be ordered so that every read returns the latest write.
//!
//! If no value is written twice, the test of Gibbons and Korach ("Testing shared memories", 1997) is exact. A write and
//! the reads of its value form a cluster, which must be contiguous in the order. A valid order exists unless two
//! clusters must each precede the other.

/// The two times of a cluster that constrain its position in the order.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Zone {
    /// Earliest end of any operation on the value. The value was written by then.
    pub first_end: u64,
    /// Latest start of any operation on the value. The value was not overwritten before then.
    pub last_start: u64,
}
impl Zone {
    /// Returns whether an operation of this zone ended before an operation of `other` started.
    fn must_precede(self, other: Zone) -> bool {
        self.first_end < other.last_start
    }
    /// Returns whether the register must have held the value throughout `first_end..last_start`.
    fn is_forward(self) -> bool {
        self.first_end < self.last_start
    }
}

/// Returns the indexes of two zones that must each precede the other, if there are any.
pub fn find_conflict(zones: &[Zone]) -> Option<(usize, usize)> {
    let mut lasting: Vec<usize> = (0..zones.len()).filter(|i| zones[*i].is_forward()).collect();
    lasting.sort_by_key(|i| zones[*i].first_end);
    // Forward zones must not overlap.
    if let Some(w) = lasting.windows(2).find(|w| zones[w[1]].must_precede(zones[w[0]])) {
        return Some((w[0], w[1]));
    }
    // Every other zone needs a point between its last start and its first end that is outside all forward zones.
    // Forward zones are disjoint, so the only one that can contain it entirely is the last one that begins before its
    // last start.
    (0..zones.len()).filter(|i| !zones[*i].is_forward()).find_map(|i| {
        let behind = lasting.partition_point(|l| zones[*l].first_end < zones[i].last_start);
        let around = *lasting.get(behind.checked_sub(1)?)?;
        zones[i].must_precede(zones[around]).then_some((around, i))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;
    use testkit::rng::Rng;

    const NEVER: u64 = u64::MAX;

    /// An operation as (is write, value, start, end).
    type TestOp = (bool, usize, u64, u64);

    /// Returns the zones of a history, or `None` if a value was read before it was written. The initial value is 0.
    fn zones(ops: &[TestOp]) -> Option<Vec<Zone>> {
        let values = 1 + ops.iter().map(|o| o.1).max().unwrap_or(0);
        let mut all = vec![Zone { first_end: NEVER, last_start: 0 }; values];
        all[0].first_end = 0;
        for (_, value, start, end) in ops {
            all[*value].first_end = all[*value].first_end.min(*end);
            all[*value].last_start = all[*value].last_start.max(*start);
        }
        let early = |r: &TestOp| !r.0 && ops.iter().any(|w| w.0 && w.1 == r.1 && r.3 < w.2);
        (!ops.iter().any(early)).then_some(all)
    }
    /// Reference implementation that tries every order.
    fn brute_force(ops: &[TestOp], done: u32, value: usize, dead: &mut BTreeSet<(u32, usize)>) -> bool {
        let open = |i: &usize| done >> i & 1 == 0;
        let all = 0..ops.len();
        if all.clone().filter(open).all(|i| ops[i].3 == NEVER) {
            return true;
        }
        if !dead.insert((done, value)) {
            return false;
        }
        let limit = all.clone().filter(open).map(|i| ops[i].3).min().unwrap_or(NEVER);
        all.filter(open).any(|i| {
            let (write, v, start, _) = ops[i];
            start <= limit
                && (write || v == value)
                && brute_force(ops, done | 1 << i, if write { v } else { value }, dead)
        })
    }

    #[test]
    fn agrees_with_brute_force() {
        let rng = Rng::seeded(5);
        let mut count = [0; 2];
        for _ in 0..30_000 {
            let (writes, reads) = (1 + rng.below(4) as usize, 1 + rng.below(5) as usize);
            let mut times: Vec<u64> = (1..=2 * (writes + reads) as u64).collect();
            for i in (1..times.len()).rev() {
                times.swap(i, rng.below(i as u64 + 1) as usize);
            }
            let op = |i: usize| {
                let (a, b) = (times[2 * i], times[2 * i + 1]);
                let write = i < writes;
                let value = if write { i + 1 } else { rng.below(writes as u64 + 1) as usize };
                (write, value, a.min(b), if write && rng.one_in(5) { NEVER } else { a.max(b) })
            };
            let ops: Vec<TestOp> = (0..writes + reads).map(op).collect();
            let fast = zones(&ops).is_some_and(|z| find_conflict(&z).is_none());
            assert_eq!(fast, brute_force(&ops, 0, 0, &mut BTreeSet::new()), "{ops:?}");
            count[usize::from(fast)] += 1;
        }
        assert!(count.iter().all(|n| *n > 5000), "{count:?}: too few valid or too few invalid histories");
    }

    #[test]
    fn known_histories() {
        let holds = |ops: &[TestOp]| find_conflict(&zones(ops).unwrap()).is_none();
        let (w, r) = (true, false);
        assert!(holds(&[(w, 1, 1, 2), (r, 1, 3, 4), (w, 2, 5, 6), (r, 2, 7, 8)]));
        assert!(!holds(&[(w, 1, 1, 2), (w, 2, 3, 4), (r, 1, 5, 6)]), "stale");
        assert!(!holds(&[(w, 1, 1, 2), (r, 0, 3, 4)]), "lost");
        assert!(holds(&[(w, 1, 1, 10), (r, 0, 2, 3), (r, 1, 4, 5)]), "read during the write");
        assert!(!holds(&[(w, 1, 1, 10), (r, 1, 2, 3), (r, 0, 4, 5)]), "new value, then old value");
        assert!(
            !holds(&[(w, 1, 1, 9), (w, 2, 1, 9), (r, 1, 10, 11), (r, 2, 12, 13), (r, 1, 14, 15)]),
            "alternating values"
        );
        assert!(holds(&[(w, 1, 1, NEVER), (w, 2, 3, 4), (r, 2, 5, 6), (r, 1, 7, 8)]), "late");
    }
}
