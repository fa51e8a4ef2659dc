//! Compares the lock table with a model that tracks the holders of each byte of a tiny file.

use meta_state::{LockTable, Ticket};
use std::collections::BTreeMap;
use types::rng::Rng;
use types::{InodeId, SessionId};
use wire::locks::{Lock, LockFamily, LockKind, LockOwner, LockResult, TO_END};

/// Size of the modelled file. The last byte represents all offsets beyond it.
const BYTES: u64 = 13;
const INO: InodeId = InodeId(7);

fn owner(n: u64) -> LockOwner {
    LockOwner { session: SessionId(n / 2 + 1), key: n }
}
fn lock(n: u64, kind: LockKind, start: u64, end: u64) -> Lock {
    Lock { owner: owner(n), kind, start, end, pid: n as u32 }
}

/// The lock kind that each owner holds on each byte.
#[derive(Default)]
struct Model {
    bytes: BTreeMap<(u64, LockOwner), LockKind>,
    waits: Vec<(u64, Lock)>,
}
impl Model {
    fn is_free(&self, l: &Lock) -> bool {
        let mut all = self.bytes.iter();
        !all.any(|((b, o), k)| *o != l.owner && l.start <= *b && *b < l.end && k.conflicts(l.kind))
    }
    fn set(&mut self, l: &Lock) {
        self.bytes.extend((l.start..l.end.min(BYTES)).map(|b| ((b, l.owner), l.kind)));
    }
    fn clear(&mut self, o: LockOwner, start: u64, end: u64) {
        self.bytes.retain(|(b, x), _| *x != o || *b < start || *b >= end);
    }
    /// Grants the lock to every unblocked waiter and returns their tickets.
    fn grant_waiters(&mut self) -> Vec<Ticket> {
        let mut served = vec![];
        while let Some(i) = self.waits.iter().position(|(_, l)| self.is_free(l)) {
            let (t, l) = self.waits.remove(i);
            self.set(&l);
            served.push(Ticket { session: l.owner.session, number: t });
        }
        served
    }
}

#[test]
fn lock_table_matches_per_byte_model() {
    for seed in 1..200 {
        let (mut t, mut m, mut d) = (LockTable::default(), Model::default(), Rng::new(seed));
        for ticket in 0..400 {
            let start = d.below(BYTES - 1);
            let end = if d.below(5) == 0 { TO_END } else { start + 1 + d.below(BYTES - 1 - start) };
            let kind = if d.below(2) == 0 { LockKind::Read } else { LockKind::Write };
            let l = lock(d.below(6), kind, start, end);
            let mut granted = vec![];
            match d.below(10) {
                0..3 => {
                    t.unlock(INO, LockFamily::Bytes, l.owner, (start, end), &mut granted);
                    m.clear(l.owner, start, end);
                }
                3 => {
                    let gone = l.owner.session;
                    t.end_session(gone, &mut granted);
                    m.bytes.retain(|(_, o), _| o.session != gone);
                    m.waits.retain(|(_, w)| w.owner.session != gone);
                }
                4 => {
                    if !m.waits.is_empty() {
                        let (number, w) = m.waits.remove(0);
                        let ticket = Ticket { session: w.owner.session, number };
                        assert!(
                            t.is_waiting(INO, LockFamily::Bytes, ticket) && t.cancel(INO, LockFamily::Bytes, ticket)
                        );
                        assert!(!t.is_waiting(INO, LockFamily::Bytes, ticket));
                    }
                }
                n => {
                    let free = m.is_free(&l);
                    let found = t.test(INO, LockFamily::Bytes, &l);
                    assert_eq!(found.is_none(), free);
                    let wait = (n > 7).then_some(ticket);
                    match t.request(INO, LockFamily::Bytes, &l, wait, &mut granted) {
                        LockResult::Held => {
                            assert!(free);
                            m.set(&l);
                        }
                        LockResult::Waits => m.waits.push((ticket, l)),
                        LockResult::Busy(h) => assert!(wait.is_none() && !free && h.owner != l.owner),
                        LockResult::Circle => assert!(wait.is_some() && !free),
                    }
                }
            }
            assert_eq!(granted, m.grant_waiters(), "seed {seed}");
            t.check().unwrap();
            for (b, o) in (0..BYTES).flat_map(|b| (0..6).map(move |n| (b, owner(n)))) {
                let mut held = t.held().filter(|(_, _, h)| h.owner == o && h.start <= b && b < h.end);
                assert_eq!(held.next().map(|h| h.2.kind), m.bytes.get(&(b, o)).copied(), "seed {seed}, byte {b}");
                assert!(held.next().is_none(), "one owner holds two locks on the same byte");
            }
        }
    }
}

#[test]
fn deadlocks_are_detected() {
    let mut t = LockTable::default();
    let ask = |t: &mut LockTable, ino, n, start, ticket| {
        t.request(
            InodeId(ino),
            LockFamily::Bytes,
            &lock(n, LockKind::Write, start, start + 1),
            Some(ticket),
            &mut vec![],
        )
    };
    for n in 0..3 {
        assert_eq!(ask(&mut t, n, n, 0, 0), LockResult::Held);
    }
    assert_eq!(ask(&mut t, 1, 0, 0, 10), LockResult::Waits);
    assert_eq!(ask(&mut t, 2, 1, 0, 11), LockResult::Waits);
    assert_eq!(ask(&mut t, 0, 2, 0, 12), LockResult::Circle, "the cycle spans three owners and three files");
    assert_eq!(ask(&mut t, 0, 3, 0, 13), LockResult::Waits, "a wait that closes no cycle is accepted");
    let mut granted = vec![];
    t.unlock(InodeId(2), LockFamily::Bytes, owner(2), (0, TO_END), &mut granted);
    assert_eq!(granted, [Ticket { session: owner(1).session, number: 11 }]);
    let blocking: Vec<_> = t.blocking_sessions().into_iter().collect();
    assert_eq!(blocking, [(SessionId(1), InodeId(0)), (SessionId(1), InodeId(1))]);
}

#[test]
fn whole_file_locks_are_a_separate_family() {
    let mut t = LockTable::default();
    let mut granted = vec![];
    let whole = |n, kind| lock(n, kind, 0, TO_END);
    let mut ask =
        |t: &mut LockTable, n, kind, wait| t.request(INO, LockFamily::Whole, &whole(n, kind), wait, &mut granted);
    assert_eq!(ask(&mut t, 0, LockKind::Read, None), LockResult::Held);
    assert_eq!(ask(&mut t, 2, LockKind::Read, None), LockResult::Held);
    assert_eq!(ask(&mut t, 4, LockKind::Write, Some(1)), LockResult::Waits);
    assert!(matches!(ask(&mut t, 0, LockKind::Write, None), LockResult::Busy(h) if h.owner == owner(2)));
    // The failed conversion released the lock, so the writer proceeds once the other reader unlocks.
    t.unlock(INO, LockFamily::Whole, owner(2), (0, TO_END), &mut granted);
    assert_eq!(granted, [Ticket { session: owner(4).session, number: 1 }]);
    let bytes = lock(0, LockKind::Write, 3, 4);
    assert_eq!(
        t.request(INO, LockFamily::Bytes, &bytes, None, &mut granted),
        LockResult::Held,
        "lock families do not conflict"
    );
    t.end_session(owner(0).session, &mut granted);
    assert_eq!(t.held().count(), 1);
    t.end_session(owner(4).session, &mut granted);
    assert_eq!(t, LockTable::default());
}
