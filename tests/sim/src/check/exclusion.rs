//! Checks that no two owners hold conflicting locks at the same time.
//!
//! An application holds a lock from the moment it receives the grant until it *submits* an operation that releases it,
//! or until the metadata cluster ends its session. In the latter case its host may not know yet; the [counter
//! checker](super::counters) verifies that this does no harm.

use crate::actor::{AppOp, AppResult, SlotId};
use crate::history::Record;
use crate::lock_op::{LockOp, LockResult};
use std::collections::BTreeMap;
use wire::locks::{LockFamily, LockKind, TO_END};

/// A lock owner: the client's slot, its generation, and the owner id.
type Holder = (SlotId, u32, u64);
type Bytes = (u64, u64);

#[derive(Clone, Copy, Debug)]
struct Held {
    by: Holder,
    kind: LockKind,
    bytes: Bytes,
    session: u64,
    /// When the grant was received. `index` is the granting operation.
    since: u64,
    index: usize,
}

/// The locks of one family held on one file.
#[derive(Default)]
struct Table(Vec<Held>);

impl Table {
    /// Removes `bytes` from the locks of `by`. `keep` returns the lock kind that remains on the removed range, if any.
    fn carve(&mut self, by: Holder, bytes: Bytes, keep: impl Fn(LockKind) -> Option<LockKind>) {
        let mut rest = Vec::new();
        self.0.retain(|h| {
            let meets = h.by == by && h.bytes.0 < bytes.1 && bytes.0 < h.bytes.1;
            if meets {
                let inner = (h.bytes.0.max(bytes.0), h.bytes.1.min(bytes.1));
                let outer = [(h.bytes.0, inner.0), (inner.1, h.bytes.1)].map(|b| (b, Some(h.kind)));
                let parts = outer.into_iter().chain([(inner, keep(h.kind))]);
                let parts = parts.filter(|(b, _)| b.0 < b.1);
                rest.extend(parts.filter_map(|(bytes, kind)| Some(Held { bytes, kind: kind?, ..*h })));
            }
            !meets
        });
        self.0.append(&mut rest);
    }
    /// Returns other owners' locks that conflict with `kind` on `bytes`.
    fn conflicts(&self, by: Holder, kind: LockKind, bytes: Bytes) -> impl Iterator<Item = &Held> {
        let meets = move |h: &&Held| h.by != by && h.bytes.0 < bytes.1 && bytes.0 < h.bytes.1;
        self.0.iter().filter(meets).filter(move |h| h.kind.conflicts(kind))
    }
}

/// Returns what remains of a held lock while its conversion to `wanted` is pending.
fn during_conversion(family: LockFamily, wanted: LockKind) -> impl Fn(LockKind) -> Option<LockKind> {
    move |held| match (held, wanted) {
        (_, LockKind::Read) => Some(LockKind::Read),
        (LockKind::Write, LockKind::Write) => Some(LockKind::Write),
        // A whole-file lock is released before waiting for its upgrade.
        (LockKind::Read, LockKind::Write) => (family == LockFamily::Bytes).then_some(LockKind::Read),
    }
}

/// Checks mutual exclusion. The error identifies two operations whose results contradict each other. `over` maps each
/// ended session to the time by which it had ended.
pub fn check(records: &[Record], over: &BTreeMap<u64, u64>) -> Result<(), (Vec<usize>, String)> {
    // At equal times, completions sort before submissions, because a reply takes time to arrive.
    let mut moments = Vec::new();
    for (i, r) in records.iter().enumerate().filter(|(_, r)| matches!(r.op, AppOp::Lock { .. })) {
        moments.push((r.start, true, i));
        moments.extend(r.end.as_ref().map(|e| (e.0, false, i)));
    }
    moments.sort_unstable();
    let mut tables: BTreeMap<(u32, LockFamily), Table> = BTreeMap::new();
    for (at, submitted, i) in moments {
        let r = &records[i];
        let AppOp::Lock { file, owner, op } = r.op else { continue };
        let by = (r.slot, r.generation, owner);
        let alive = |h: &&Held| over.get(&h.session).is_none_or(|t| *t > at);
        match (op, submitted, r.end.as_ref().map(|e| &e.1)) {
            (LockOp::Set { family, kind, start, end, .. }, true, _) => {
                let table = tables.entry((file, family)).or_default();
                table.carve(by, (start, end), during_conversion(family, kind));
            }
            (LockOp::Clear { family, start, end }, true, _) => {
                tables.entry((file, family)).or_default().carve(by, (start, end), |_| None);
            }
            (LockOp::Close, true, _) => {
                for family in [LockFamily::Bytes, LockFamily::Whole] {
                    tables.entry((file, family)).or_default().carve(by, (0, TO_END), |_| None);
                }
            }
            (
                LockOp::Set { family, kind, start, end, .. },
                false,
                Some(AppResult::Lock(LockResult::Held { session })),
            ) => {
                let held = Held { by, kind, bytes: (start, end), session: *session, since: at, index: i };
                if *session == 0 || !alive(&&held) {
                    continue;
                }
                let table = tables.entry((file, family)).or_default();
                if let Some(h) = table.conflicts(by, kind, held.bytes).find(alive) {
                    let text = format!("file {file} {family:?}: {kind:?} {:?} granted while {h:?}", held.bytes);
                    return Err((vec![h.index, i], text));
                }
                table.0.retain(|h| alive(&h));
                table.carve(by, held.bytes, |_| None);
                table.0.push(held);
            }
            (LockOp::Test { family, kind, start, end }, false, Some(AppResult::Lock(LockResult::Held { .. }))) => {
                let table = tables.entry((file, family)).or_default();
                let throughout = |h: &&Held| h.since <= r.start && alive(h);
                if let Some(h) = table.conflicts(by, kind, (start, end)).find(throughout) {
                    let text = format!("file {file} {family:?}: {kind:?} {start}..{end} reported as free while {h:?}");
                    return Err((vec![h.index, i], text));
                }
            }
            _ => {}
        }
    }
    Ok(())
}

/// Formats the operations on `file` that were in flight during the second before operation `index` completed.
pub fn print(records: &[Record], file: u32, index: usize) -> String {
    let at = records[index].end.as_ref().map_or(records[index].start, |e| e.0);
    let from = at.saturating_sub(1_000_000_000);
    let near = |r: &&Record| r.op.file() == Some(file) && r.start <= at && r.end.as_ref().is_none_or(|e| e.0 >= from);
    let line = |r: &Record| {
        let end = r.end.as_ref().map(|(t, a)| (t / 1_000, a));
        format!("    slot {} generation {} {:?}: {} to {end:?}\n", r.slot.0, r.generation, r.op, r.start / 1_000)
    };
    records.iter().filter(near).map(line).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const HELD: LockResult = LockResult::Held { session: 7 };

    /// Slot 1 has session 7, slot 2 session 8.
    fn set(slot: usize, owner: u64, kind: LockKind, bytes: Bytes, time: (u64, u64), result: LockResult) -> Record {
        let op = LockOp::Set { family: LockFamily::Bytes, kind, start: bytes.0, end: bytes.1, wait: true };
        let result = if result == HELD { LockResult::Held { session: 6 + slot as u64 } } else { result };
        record(slot, owner, op, time.0, Some((time.1, AppResult::Lock(result))))
    }
    fn clear(slot: usize, owner: u64, bytes: Bytes, at: u64) -> Record {
        record(slot, owner, LockOp::Clear { family: LockFamily::Bytes, start: bytes.0, end: bytes.1 }, at, None)
    }
    fn record(slot: usize, owner: u64, op: LockOp, start: u64, end: Option<(u64, AppResult)>) -> Record {
        Record { slot: SlotId(slot), generation: 1, op: AppOp::Lock { file: 3, owner, op }, start, end }
    }
    fn is_invalid(records: &[Record]) -> bool {
        check(records, &BTreeMap::new()).is_err()
    }
    use LockKind::{Read, Write};

    #[test]
    fn a_lock_is_held_from_its_grant_until_its_release_is_submitted() {
        let a = set(1, 1, Write, (0, 8), (10, 20), HELD);
        let b = |at| set(2, 1, Write, (4, 5), (10, at), HELD);
        assert!(!is_invalid(&[a.clone(), b(40), clear(1, 1, (0, 8), 30)]));
        assert!(is_invalid(&[a.clone(), b(29), clear(1, 1, (0, 8), 30)]), "granted before the release was submitted");
        assert!(is_invalid(&[a.clone(), b(40)]));
        assert!(!is_invalid(&[a.clone(), set(2, 1, Write, (8, 9), (10, 40), HELD)]), "an adjacent range");
        assert!(is_invalid(&[a.clone(), set(1, 2, Read, (7, 9), (10, 40), HELD)]), "another process of that host");
        assert!(!is_invalid(&[a.clone(), set(1, 1, Read, (0, 4), (30, 40), HELD)]), "the owner's own lock");
        assert!(!is_invalid(&[a.clone(), set(2, 1, Write, (4, 5), (10, 40), LockResult::Busy)]));
        // A grant precedes a request submitted at the same instant.
        let again = clear(1, 1, (0, 8), 20);
        assert!(!is_invalid(&[a, again, b(30)]));
    }
    #[test]
    fn a_partial_unlock_leaves_the_rest() {
        let a = set(1, 1, Write, (0, 8), (10, 20), HELD);
        let part = clear(1, 1, (2, 4), 25);
        let b = |from| set(2, 1, Write, (from, from + 1), (26, 40), HELD);
        for byte in 0..8 {
            assert_eq!(is_invalid(&[a.clone(), part.clone(), b(byte)]), !(2..4).contains(&byte), "{byte}");
        }
    }
    #[test]
    fn read_locks_are_shared_and_conversions_count_from_submission() {
        let a = set(1, 1, Read, (0, 8), (10, 20), HELD);
        assert!(!is_invalid(&[a.clone(), set(2, 1, Read, (0, 8), (10, 30), HELD)]));
        let other = set(2, 1, Read, (0, 8), (21, 30), HELD);
        let more = |result| set(1, 1, Write, (0, 8), (25, 40), result);
        assert!(is_invalid(&[a.clone(), other.clone(), more(HELD)]));
        assert!(!is_invalid(&[a.clone(), other.clone(), more(LockResult::Deadlock)]));
        let writer = set(2, 1, Write, (0, 8), (41, 50), HELD);
        assert!(is_invalid(&[a.clone(), more(LockResult::Deadlock), writer]), "a failed upgrade keeps the read lock");
        let less = set(1, 1, Read, (0, 8), (25, 40), HELD);
        let first = set(1, 1, Write, (0, 8), (10, 20), HELD);
        assert!(!is_invalid(&[first.clone(), less, other.clone()]), "the downgrade may take effect before its reply");
        assert!(is_invalid(&[first, set(2, 1, Read, (0, 8), (10, 24), HELD)]));
    }
    #[test]
    fn a_whole_file_lock_is_released_before_waiting_for_an_upgrade() {
        let whole = |slot: usize, kind, time: (u64, u64), result| {
            let op = LockOp::Set { family: LockFamily::Whole, kind, start: 0, end: TO_END, wait: true };
            record(slot, 1, op, time.0, Some((time.1, AppResult::Lock(result))))
        };
        let a = whole(1, Read, (10, 20), HELD);
        let b = whole(2, Write, (10, 30), LockResult::Held { session: 8 });
        assert!(is_invalid(&[a.clone(), b.clone()]));
        assert!(!is_invalid(&[a, b, whole(1, Write, (25, 50), LockResult::Cancelled)]));
        let bytes = set(2, 1, Write, (0, TO_END), (10, 30), HELD);
        assert!(!is_invalid(&[whole(1, Write, (10, 20), HELD), bytes]), "the other family");
    }
    #[test]
    fn an_ended_session_holds_no_locks() {
        let (a, b) = (set(1, 1, Write, (0, 8), (10, 20), HELD), set(2, 1, Write, (0, 8), (10, 40), HELD));
        for (when, is_wrong) in [(30, false), (40, false), (41, true)] {
            let over = BTreeMap::from([(7, when)]);
            assert_eq!(check(&[a.clone(), b.clone()], &over).is_err(), is_wrong, "{when}");
        }
        let over = BTreeMap::from([(8, 35)]);
        assert!(check(&[a.clone(), b.clone()], &over).is_ok(), "the grant arrived after its session ended");
        let mut closed = vec![a, record(1, 1, LockOp::Close, 30, None), b];
        assert!(!is_invalid(&closed));
        closed[1].generation = 2;
        assert!(is_invalid(&closed), "a restarted client does not release its predecessor's locks");
    }
    #[test]
    fn a_lock_held_throughout_a_test_is_not_reported_free() {
        let test = |start, end| {
            let op = LockOp::Test { family: LockFamily::Bytes, kind: Read, start: 0, end: 1 };
            record(2, 1, op, start, Some((end, AppResult::Lock(LockResult::Held { session: 8 }))))
        };
        let a = set(1, 1, Write, (0, 8), (10, 20), HELD);
        assert!(is_invalid(&[a.clone(), test(20, 30)]));
        assert!(!is_invalid(&[a.clone(), test(19, 30)]), "the test began before the grant");
        assert!(!is_invalid(&[a, test(20, 30), clear(1, 1, (0, 1), 29)]));
    }
}
