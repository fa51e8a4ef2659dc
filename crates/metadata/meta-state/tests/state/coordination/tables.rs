//! Checks every cell of the Linux DLM's tables. Rows and columns are in the order NL, CR, CW, PR, PW, EX.

use super::*;

/// `+` where a granted mode (row) and a requested mode (column) may coexist.
const COMPATIBILITY: [&str; 6] = ["++++++", "+++++-", "+++---", "++-+--", "++----", "+-----"];
/// What a conversion from a mode (row) to a mode (column) does: read the value block, write it, or neither.
const VALUE_ON_CONVERSION: [&str; 6] = ["RRRRRR", ".RRRRR", "..RRRR", "...RRR", "WWWWWR", "WWWWWW"];
const VALUE_ON_NEW_LOCK: &str = "RRRRRR";
const VALUE_ON_UNLOCK: &str = "....WW";
/// `+` where a conversion may ask to be queued.
const QUEUED_CONVERSION: [&str; 6] = ["-+++++", "--++++", "---+++", "--+-++", "-----+", "------"];

fn columns(row: &'static str) -> impl Iterator<Item = (Mode, char)> {
    ["NL", "CR", "CW", "PR", "PW", "EX"].into_iter().map(|name| name.parse().unwrap()).zip(row.chars())
}

fn cells(table: [&'static str; 6]) -> impl Iterator<Item = (Mode, Mode, char)> {
    let rows = columns("......").zip(table);
    rows.flat_map(|((row, _), cells)| columns(cells).map(move |(column, cell)| (row, column, cell)))
}

/// Returns a cluster in which `r` has the value `old`, and only an NL lock.
fn with_value() -> Cluster {
    let mut c = Cluster::new();
    c.hold(C, Mode::Nl, Flags::NONE);
    let writer = c.hold(C, Mode::Ex, Flags::NONE);
    c.unlock(writer, set("old"));
    c
}

#[test]
fn new_locks_and_conversions_follow_the_compatibility_table() {
    assert_eq!(cells(COMPATIBILITY).count(), 36);
    for (held, requested, cell) in cells(COMPATIBILITY) {
        let mut c = Cluster::new();
        let (converting, holder) = (c.hold(B, Mode::Nl, Flags::NONE), c.hold(A, held, Flags::NOTIFY));
        let (lock, result) = c.request(B, "r", requested, Flags::TRY);
        assert_eq!(result == Err(Refusal::WouldBlock), cell == '-', "{held} and {requested}: {result:?}");
        result.iter().for_each(|_| c.unlock(lock, ValueUpdate::Keep));
        assert_eq!(
            c.convert(converting, requested, Flags::NONE) == Ok(Reply::Queued),
            cell == '-',
            "{held}, {requested}"
        );
        let blocking = (cell == '-').then_some((A, Notice::Blocking { lock: holder.1, mode: requested }));
        assert_eq!(c.notices.pop(), blocking);
        c.unlock(holder, ValueUpdate::Keep);
        assert_eq!(c.grants() == [converting], cell == '-');
    }
}

#[test]
fn conversions_follow_the_value_table() {
    for (from, to, cell) in cells(VALUE_ON_CONVERSION) {
        for (update, written, is_invalid) in [(set("new"), "new", false), (ValueUpdate::Invalidate, "old", true)] {
            let mut c = with_value();
            let (_, lock) = c.hold(B, from, Flags::NONE);
            let grant =
                granted(c.call(B, Op::Lock(LockOp::Convert { lock, mode: to, flags: Flags::READ_VALUE, update })));
            assert_eq!(grant.value.map(|value| value.bytes), (cell == 'R').then(|| "old".into()), "{from} to {to}");
            assert_eq!(grant.has_updated_value, cell == 'W');
            let (value, expected) = (c.value(), if cell == 'W' { (written, is_invalid) } else { ("old", false) });
            assert_eq!((&value.bytes[..], value.is_invalid), (expected.0.as_bytes(), expected.1), "{from} to {to}");
        }
    }
}

#[test]
fn new_locks_read_and_only_writers_store_or_invalidate() {
    for ((mode, on_lock), (_, on_unlock)) in columns(VALUE_ON_NEW_LOCK).zip(columns(VALUE_ON_UNLOCK)) {
        let mut c = with_value();
        let (lock, result) = c.request(B, "r", mode, Flags::READ_VALUE);
        assert_eq!(granted(result).value.is_some_and(|value| value.bytes == "old"), on_lock == 'R');
        c.unlock(lock, set("new"));
        assert_eq!(c.value().sequence, if on_unlock == 'W' { 2 } else { 1 }, "{mode}");

        let (_, result) = c.request(B, "r", mode, Flags::NONE);
        assert_eq!(granted(result).value, None);
        c.exit(B);
        assert_eq!(c.value().is_invalid, on_unlock == 'W', "the program of a lock in {mode} exited");

        let mut c = with_value();
        c.hold(A, Mode::Nl, Flags::NONE);
        c.hold(B, mode, Flags::NONE);
        [NodeChange::Fail, NodeChange::FinishFence].into_iter().for_each(|change| c.change(B.host, change));
        assert_eq!(c.value().is_invalid, on_unlock == 'W', "the node of a lock in {mode} was fenced");
        let writer = c.hold(A, Mode::Pw, Flags::NONE);
        c.unlock(writer, set("new"));
        assert!(!c.value().is_invalid);
    }
}

#[test]
fn only_upward_conversions_may_ask_to_be_queued() {
    for (from, to, cell) in cells(QUEUED_CONVERSION) {
        let mut c = Cluster::new();
        let lock = c.hold(A, from, Flags::NONE);
        assert_eq!(c.convert(lock, to, Flags::QUEUE_CONVERSION) == Err(Refusal::Flags), cell == '-', "{from} to {to}");
    }
}
