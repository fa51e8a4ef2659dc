//! Compares the digests of a chunk's replicas and determines which replicas are wrong. Does no I/O.

use types::CsId;
use wire::integrity::ReplicaPosition;

/// One member's position and digest.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct ReplicaDigest {
    pub cs: CsId,
    /// `None` if the replica is unclean, incomplete or being written.
    pub position: Option<ReplicaPosition>,
    pub digest: u64,
}

/// The result of a comparison.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum Verdict {
    /// All replicas have the same content.
    Same,
    /// A replica cannot be compared at the moment.
    Later,
    /// The replicas differ and end at different records, as they do while a write is in flight. If that persists, see
    /// [`compare_idle`].
    Uneven,
    /// These replicas differ from a majority that agrees.
    Outvoted(Vec<ReplicaDigest>),
    /// The replicas differ and there is no majority, so the correct content is unknown.
    NoMajority,
}

/// Compares the replies of all members.
pub(super) fn compare(replicas: &[ReplicaDigest]) -> Verdict {
    let Some(first) = replicas.first().and_then(|h| h.position) else { return Verdict::Later };
    if replicas.iter().any(|h| h.position.is_none()) {
        return Verdict::Later;
    }
    if replicas.iter().all(|h| h.digest == replicas[0].digest) {
        return Verdict::Same;
    }
    // The written epoch is not compared, because a repaired replica has the epoch of its join.
    if replicas.iter().any(|h| h.position.is_some_and(|s| s.last != first.last)) {
        return Verdict::Uneven;
    }
    vote(replicas)
}

/// Compares uneven replicas that have not changed for longer than any write takes. A majority wins only over replicas
/// that are behind it: one that is ahead may be the only one with the newest acknowledged write.
pub(super) fn compare_idle(replicas: &[ReplicaDigest]) -> Verdict {
    let Verdict::Outvoted(odd) = vote(replicas) else { return Verdict::NoMajority };
    let last = |h: &ReplicaDigest| h.position.map(|s| s.last);
    let majority = replicas.iter().filter(|h| !odd.contains(h)).map(last).min().flatten();
    if odd.iter().all(|h| last(h) <= majority) { Verdict::Outvoted(odd) } else { Verdict::NoMajority }
}

fn vote(replicas: &[ReplicaDigest]) -> Verdict {
    let votes = |d: u64| replicas.iter().filter(|h| h.digest == d).count();
    match replicas.iter().find(|h| votes(h.digest) * 2 > replicas.len()) {
        Some(right) => Verdict::Outvoted(replicas.iter().filter(|h| h.digest != right.digest).copied().collect()),
        None => Verdict::NoMajority,
    }
}

/// Hashes the (block, checksum) pairs of all non-zero blocks in order. A hole and stored zeros give the same digest.
pub(super) fn digest(blocks: impl Iterator<Item = (u32, u32)>) -> u64 {
    // A variant of FNV-1a over 64-bit words. It has to detect accidental differences only, not deliberate collisions.
    blocks.fold(0xcbf2_9ce4_8422_2325, |h: u64, (block, crc)| {
        let w = u64::from(block) << 32 | u64::from(crc);
        let h = (h ^ w).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        h ^ h >> 32
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use types::{LeaseEpoch, ReplicaId, Seq};

    fn held(cs: u32, last: Option<u64>, digest: u64) -> ReplicaDigest {
        let position = last.map(|l| ReplicaPosition { replica: ReplicaId(cs), written: LeaseEpoch(1), last: Seq(l) });
        ReplicaDigest { cs: CsId(cs), position, digest }
    }

    #[test]
    fn verdicts() {
        let all = |v: &[(Option<u64>, u64)]| -> Vec<ReplicaDigest> {
            v.iter().enumerate().map(|(i, (l, d))| held(i as u32, *l, *d)).collect()
        };
        assert_eq!(compare(&all(&[(Some(3), 7), (Some(3), 7), (Some(3), 7)])), Verdict::Same);
        assert_eq!(compare(&all(&[(Some(3), 7), (Some(4), 8), (Some(3), 7)])), Verdict::Uneven);
        assert_eq!(compare_idle(&all(&[(Some(3), 7), (Some(4), 8), (Some(3), 7)])), Verdict::NoMajority);
        let behind = all(&[(Some(4), 8), (Some(3), 7), (Some(4), 8)]);
        assert_eq!(compare_idle(&behind), Verdict::Outvoted(vec![behind[1]]));
        assert_eq!(compare(&all(&[(Some(3), 7), (None, 0), (Some(3), 7)])), Verdict::Later);
        assert_eq!(compare(&all(&[(None, 7), (None, 7)])), Verdict::Later);
        assert_eq!(compare(&[]), Verdict::Later);
        let three = all(&[(Some(3), 7), (Some(3), 9), (Some(3), 7)]);
        assert_eq!(compare(&three), Verdict::Outvoted(vec![three[1]]));
        assert_eq!(
            compare(&all(&[(Some(3), 7), (Some(3), 9)])),
            Verdict::NoMajority,
            "two differing replicas have no majority"
        );
        assert_eq!(compare(&all(&[(Some(3), 1), (Some(3), 2), (Some(3), 3)])), Verdict::NoMajority);
        assert_eq!(compare(&all(&[(Some(3), 1), (Some(3), 1), (Some(3), 3), (Some(3), 3)])), Verdict::NoMajority);
    }

    #[test]
    fn digests_depend_on_order_position_and_content() {
        let d = |v: &[(u32, u32)]| digest(v.iter().copied());
        let base = d(&[(1, 5), (2, 6)]);
        assert_eq!(base, d(&[(1, 5), (2, 6)]));
        for other in [&[(1, 6), (2, 5)][..], &[(2, 5), (3, 6)], &[(1, 5)], &[(1, 5), (2, 7)], &[]] {
            assert_ne!(base, d(other));
        }
    }
}
