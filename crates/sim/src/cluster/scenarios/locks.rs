//! Scenarios about file locks: ranges, waiting and cancelling, and failed or partitioned clients and leaders.

use super::cast::{Cast, cast, same};
use crate::actor::{AppAnswer, AppOp, SlotId};
use crate::block::Seen;
use crate::history::Section;
use crate::kept::Script;
use crate::lock_op::{LockOp, LockSaid};
use crate::world::{MS, S, Verdict};
use std::cell::Cell;
use wire::locks::{Family, LockKind, TO_END};
use wire::names::MetaOp;
use wire::{FromMds, Msg, ToMds};

/// Returns the name, description and script of every scenario in this file.
pub fn all() -> Vec<(&'static str, &'static str, Script)> {
    vec![
        (
            "locks-side-by-side",
            "three applications on two hosts lock parts of a range, and one unlocks the middle of its lock",
            side_by_side as Script,
        ),
        ("lock-deadlock", "two clients wait for each other's locks", in_a_circle as Script),
        (
            "concurrent-lock-upgrade",
            "two holders of a whole-file read lock both upgrade to a write lock",
            changed_by_two as Script,
        ),
        ("lock-holder-dies", "a client dies while another one waits for its lock", of_the_dead as Script),
        ("lock-waiter-dies", "a client dies while it waits for a lock", waited_for_by_the_dead as Script),
        (
            "duplicate-lock-request",
            "a duplicate of a lock request arrives after the lock has been released",
            asked_twice as Script,
        ),
        ("lock-grant-lost", "the notification that a lock was granted is lost", word_lost as Script),
        ("lock-wait-cancelled", "a wait is cancelled, and then the lock is released", given_up as Script),
        (
            "lock-on-partitioned-leader",
            "one client requests a lock from a partitioned leader, and another client from the new leader",
            of_a_lonely_leader as Script,
        ),
        (
            "lock-lost-unnoticed",
            "a client is partitioned until its session expires, and its application then writes as if it \
             still held its lock",
            lost_unnoticed as Script,
        ),
        (
            "write-of-a-lost-lock",
            "a write submitted under a lock during a partition is still queued when the session expires",
            write_of_a_lost_lock as Script,
        ),
        (
            "lock-requested-while-partitioned",
            "an application requests a lock during a partition that lasts until the session expires",
            |m| asked_while_cut_off(m, false),
        ),
        (
            "lock-awaited-while-partitioned",
            "an application is waiting for a lock when a partition begins that lasts until the session expires",
            |m| asked_while_cut_off(m, true),
        ),
    ]
}

/// The file that is locked, which is the counter file.
const FILE: u32 = 3;

fn set(kind: LockKind, bytes: (u64, u64), wait: bool) -> LockOp {
    LockOp::Set { family: Family::Bytes, kind, start: bytes.0, end: bytes.1, wait }
}
fn write(start: u64, end: u64) -> LockOp {
    set(LockKind::Write, (start, end), false)
}
fn wait(start: u64, end: u64) -> LockOp {
    set(LockKind::Write, (start, end), true)
}
fn clear(start: u64, end: u64) -> LockOp {
    LockOp::Clear { family: Family::Bytes, start, end }
}

/// A lock owner: its client and its id there.
type Program = (SlotId, u64);

fn begin(c: &mut Cast, p: Program, op: LockOp) -> Result<usize, String> {
    c.stage.begin(p.0, AppOp::Lock { file: FILE, owner: p.1, op })
}
fn ask(c: &mut Cast, p: Program, op: LockOp) -> Result<AppAnswer, String> {
    let index = begin(c, p, op)?;
    c.stage.wait(index)
}
fn held(what: &str, answer: &AppAnswer) -> Result<(), String> {
    match answer {
        AppAnswer::Lock(LockSaid::Held { .. }) => Ok(()),
        other => Err(format!("{what}: {other:?}")),
    }
}
fn hold(c: &mut Cast, what: &str, p: Program, op: LockOp) -> Result<(), String> {
    held(what, &ask(c, p, op)?)
}
fn busy(c: &mut Cast, what: &str, p: Program, op: LockOp) -> Result<(), String> {
    match ask(c, p, op)? {
        AppAnswer::Lock(LockSaid::Busy) => Ok(()),
        other => Err(format!("{what}: {other:?}")),
    }
}
/// Checks that a waiting lock request is granted within `limit`.
fn comes(c: &mut Cast, what: &str, index: usize, limit: u64) -> Result<(), String> {
    c.stage.run_until(what, limit, |s| s.work.history.records[index].end.is_some())?;
    held(what, &c.stage.wait(index)?)
}
fn waits(c: &mut Cast, what: &str, index: usize) -> Result<(), String> {
    c.stage.run_for(200 * MS);
    c.stage.answer(index).map_or(Ok(()), |a| Err(format!("{what}: expected the request to wait, got {a:?}")))
}
/// Closes all files and runs the final checks.
fn finish(mut c: Cast) -> Result<(), String> {
    for p in c.clients.clone().into_iter().flat_map(|s| [(s, 1), (s, 2)]) {
        if c.stage.world.is_up(p.0) {
            ask(&mut c, p, LockOp::Close)?;
        }
    }
    c.stage.finish()
}
/// Reads the counter and records the access for the checker. Returns the section index and the value.
fn look(c: &mut Cast, p: Program) -> Result<(usize, Seen), String> {
    let read = c.stage.begin(p.0, AppOp::Read { file: FILE, block: 0, count: 1 })?;
    let section = c.stage.work.history.sections.len();
    c.stage.work.history.sections.push(Section { read, write: None, flush: None });
    match c.stage.wait(read)? {
        AppAnswer::Blocks(b) if b.len() == 1 => Ok((section, b[0])),
        other => Err(format!("failed to read the counter: {other:?}")),
    }
}
/// Starts the counter update of a section. Returns the operation and the new value.
fn move_on(c: &mut Cast, p: Program, section: usize) -> Result<(usize, u64), String> {
    let (index, value) = c.stage.begin_write(p.0, FILE, 0)?;
    c.stage.work.history.sections[section].write = Some(index);
    Ok((index, value))
}

fn side_by_side(mutant: Option<&str>) -> Result<(), String> {
    let mut c = cast(mutant)?;
    let (a, other, b) = ((c.clients[0], 1), (c.clients[0], 2), (c.clients[1], 1));
    hold(&mut c, "lock on a free range", a, write(0, 10))?;
    busy(&mut c, "conflicting lock from another host", b, write(5, 6))?;
    busy(&mut c, "conflicting lock from the same host", other, set(LockKind::Read, (5, 6), false))?;
    ask(&mut c, a, clear(4, 6))?;
    hold(&mut c, "lock on the unlocked middle", b, write(4, 6))?;
    hold(&mut c, "downgrade of the owner's lock", b, set(LockKind::Read, (4, 6), false))?;
    hold(&mut c, "second read lock", other, set(LockKind::Read, (5, 6), false))?;
    busy(&mut c, "write lock against a read lock", b, write(5, 6))?;
    busy(&mut c, "lock before the unlocked middle", b, write(0, 1))?;
    busy(&mut c, "lock after the unlocked middle", b, write(9, 10))?;
    let index = begin(&mut c, b, wait(8, 12))?;
    waits(&mut c, "lock on a partly held range", index)?;
    ask(&mut c, a, clear(0, 5))?;
    waits(&mut c, "lock on a range that is still partly held", index)?;
    ask(&mut c, a, clear(0, TO_END))?;
    comes(&mut c, "the lock on the released range", index, S)?;
    finish(c)
}

fn in_a_circle(mutant: Option<&str>) -> Result<(), String> {
    let mut c = cast(mutant)?;
    let (a, b) = ((c.clients[0], 1), (c.clients[1], 1));
    hold(&mut c, "lock on a free byte", a, write(0, 1))?;
    hold(&mut c, "lock on another free byte", b, write(1, 2))?;
    let index = begin(&mut c, a, wait(1, 2))?;
    waits(&mut c, "lock on the other owner's byte", index)?;
    let circle = begin(&mut c, b, wait(0, 1))?;
    c.stage.run_until("the deadlock to be detected", S, |s| s.work.history.records[circle].end.is_some())?;
    match c.stage.wait(circle)? {
        AppAnswer::Lock(LockSaid::Circle) => {}
        other => return Err(format!("expected a deadlock, got {other:?}")),
    }
    ask(&mut c, b, clear(0, TO_END))?;
    comes(&mut c, "the lock that the other owner released", index, S)?;
    finish(c)
}

fn changed_by_two(mutant: Option<&str>) -> Result<(), String> {
    let mut c = cast(mutant)?;
    let (a, b) = ((c.clients[0], 1), (c.clients[1], 1));
    let whole = |kind| LockOp::Set { family: Family::Whole, kind, start: 0, end: TO_END, wait: true };
    hold(&mut c, "first read lock", a, whole(LockKind::Read))?;
    hold(&mut c, "second read lock", b, whole(LockKind::Read))?;
    let first = begin(&mut c, a, whole(LockKind::Write))?;
    waits(&mut c, "upgrade against another read lock", first)?;
    let second = begin(&mut c, b, whole(LockKind::Write))?;
    comes(&mut c, "the second upgrade, since the first owner released its lock to wait", second, S)?;
    ask(&mut c, b, LockOp::Close)?;
    comes(&mut c, "the first upgrade", first, S)?;
    finish(c)
}

fn of_the_dead(mutant: Option<&str>) -> Result<(), String> {
    let mut c = cast(mutant)?;
    let (a, b) = ((c.clients[0], 1), (c.clients[1], 1));
    hold(&mut c, "lock on a free range", a, write(0, 4))?;
    let index = begin(&mut c, b, wait(2, 6))?;
    waits(&mut c, "lock on a partly held range", index)?;
    c.kill(&[a.0]);
    comes(&mut c, "the dead client's lock", index, 2 * S)?;
    finish(c)
}

fn waited_for_by_the_dead(mutant: Option<&str>) -> Result<(), String> {
    let mut c = cast(mutant)?;
    let (a, b) = ((c.clients[0], 1), (c.clients[1], 1));
    hold(&mut c, "lock on a free byte", b, write(0, 1))?;
    let index = begin(&mut c, a, wait(0, 1))?;
    waits(&mut c, "lock on the other owner's byte", index)?;
    c.kill(&[a.0]);
    // The dead client blocks no other client, so its session ends only by timeout.
    c.stage.run_for(40 * S);
    ask(&mut c, b, clear(0, 1))?;
    hold(&mut c, "lock with no remaining waiter", b, write(0, 1))?;
    finish(c)
}

fn asked_twice(mutant: Option<&str>) -> Result<(), String> {
    let mut c = cast(mutant)?;
    let (a, b) = ((c.clients[0], 1), (c.clients[1], 1));
    let first = Cell::new(true);
    c.hold(move |_, _, m| {
        let is = matches!(m, Msg::ToMds(ToMds::Meta { op: MetaOp::Lock { .. }, .. }));
        is && first.replace(false)
    });
    hold(&mut c, "retransmitted lock on a free byte", a, write(0, 1))?;
    ask(&mut c, a, clear(0, 1))?;
    if c.stage.world.release(true, |_, _, _| true) == 0 {
        return Err("scenario precondition failed: no message was held".into());
    }
    c.stage.run_for(200 * MS);
    hold(&mut c, "lock on the released byte", b, write(0, 1))?;
    finish(c)
}

fn word_lost(mutant: Option<&str>) -> Result<(), String> {
    let mut c = cast(mutant)?;
    let (a, b) = ((c.clients[0], 1), (c.clients[1], 1));
    hold(&mut c, "lock on a free byte", a, write(0, 1))?;
    let index = begin(&mut c, b, wait(0, 1))?;
    waits(&mut c, "lock on the other owner's byte", index)?;
    c.stage.rule(|m| match m.msg {
        Msg::FromMds(FromMds::Locked { .. }) => Verdict::Drop,
        _ => Verdict::Pass,
    });
    ask(&mut c, a, clear(0, 1))?;
    comes(&mut c, "the lock whose grant notification was lost", index, 2 * S)?;
    finish(c)
}

fn given_up(mutant: Option<&str>) -> Result<(), String> {
    let mut c = cast(mutant)?;
    let (a, b) = ((c.clients[0], 1), (c.clients[1], 1));
    hold(&mut c, "lock on a free byte", a, write(0, 1))?;
    let index = begin(&mut c, b, wait(0, 1))?;
    waits(&mut c, "lock on the other owner's byte", index)?;
    ask(&mut c, b, LockOp::GiveUp)?;
    match c.stage.wait(index)? {
        AppAnswer::Lock(LockSaid::GivenUp) => {}
        other => return Err(format!("expected a cancelled wait, got {other:?}")),
    }
    ask(&mut c, a, clear(0, 1))?;
    hold(&mut c, "lock with no remaining waiter", a, write(0, 1))?;
    finish(c)
}

fn of_a_lonely_leader(mutant: Option<&str>) -> Result<(), String> {
    let mut c = cast(mutant)?;
    let (a, b) = ((c.clients[0], 1), (c.clients[1], 1));
    // Make both clients resolve the file first.
    for p in [a, b] {
        ask(&mut c, p, LockOp::Close)?;
    }
    let leader = c.leader()?;
    let others: Vec<SlotId> = c.mds.iter().copied().filter(|m| *m != leader).collect();
    c.cut_off(leader, &others);
    let first = begin(&mut c, a, write(0, 1))?;
    c.stage.run_for(100 * MS);
    c.cut_off(b.0, &[leader]);
    let second = begin(&mut c, b, write(0, 1))?;
    let answers = [c.stage.wait(first)?, c.stage.wait(second)?];
    if answers.iter().filter(|a| held("", a).is_ok()).count() != 1 {
        return Err(format!("exactly one of two conflicting locks must be granted, got {answers:?}"));
    }
    c.mend_off(b.0, &[leader]);
    c.mend_off(leader, &others);
    finish(c)
}

/// One application reads the counter under a lock and is partitioned. The other acquires the lock after that session
/// expires and updates the counter.
fn lost(c: &mut Cast, queued: bool) -> Result<(usize, u64), String> {
    let (a, b) = ((c.clients[0], 1), (c.clients[1], 1));
    hold(c, "lock on a free byte", a, write(0, 1))?;
    let (section, _) = look(c, a)?;
    let mds = c.mds.clone();
    c.cut_off(a.0, &mds);
    let early = if queued { Some(move_on(c, a, section)?) } else { None };
    let index = begin(c, b, wait(0, 1))?;
    comes(c, "the partitioned client's lock", index, 50 * S)?;
    let (next, _) = look(c, b)?;
    let (moved, value) = move_on(c, b, next)?;
    if c.stage.wait(moved)? != AppAnswer::Done {
        return Err(format!("a write under a lock failed: {:?}", c.stage.answer(moved)));
    }
    ask(c, b, clear(0, 1))?;
    c.mend_off(a.0, &mds);
    c.stage.run_for(5 * S);
    let late = early.map_or_else(|| move_on(c, a, section), Ok)?.0;
    Ok((late, value))
}
fn lost_unnoticed(mutant: Option<&str>) -> Result<(), String> {
    let mut c = cast(mutant)?;
    let (late, value) = lost(&mut c, false)?;
    lost_lock_writes_nothing(c, late, value)
}
fn lost_lock_writes_nothing(mut c: Cast, late: usize, value: u64) -> Result<(), String> {
    let (a, b) = ((c.clients[0], 1), (c.clients[1], 1));
    if c.stage.wait(late)? == AppAnswer::Done {
        return Err("a write succeeded although its lock was lost".into());
    }
    hold(&mut c, "lock on a free byte", b, write(0, 1))?;
    same("read under the lock", look(&mut c, b)?.1, value)?;
    ask(&mut c, b, clear(0, 1))?;
    // The file becomes usable again once every application on that host has closed it.
    ask(&mut c, a, LockOp::Close)?;
    hold(&mut c, "lock after reopening the file", a, write(0, 1))?;
    same("read under the lock", look(&mut c, a)?.1, value)?;
    finish(c)
}

fn write_of_a_lost_lock(mutant: Option<&str>) -> Result<(), String> {
    let mut c = cast(mutant)?;
    let (late, value) = lost(&mut c, true)?;
    lost_lock_writes_nothing(c, late, value)
}

fn asked_while_cut_off(mutant: Option<&str>, before: bool) -> Result<(), String> {
    let mut c = cast(mutant)?;
    let (a, b) = ((c.clients[0], 1), (c.clients[1], 1));
    // Make both clients resolve the file first.
    for p in [a, b] {
        ask(&mut c, p, LockOp::Close)?;
    }
    hold(&mut c, "lock on a free byte", b, write(0, 1))?;
    let mds = c.mds.clone();
    let early = if before { Some(begin(&mut c, a, wait(0, 1))?) } else { None };
    c.stage.run_for(S);
    c.cut_off(a.0, &mds);
    // Wait until the client has noticed the partition.
    c.stage.run_for(8 * S);
    let index = early.map_or_else(|| begin(&mut c, a, wait(0, 1)), Ok)?;
    c.stage.run_for(40 * S);
    c.mend_off(a.0, &mds);
    match c.stage.wait(index)? {
        AppAnswer::Failed(_) => {}
        other => return Err(format!("a lock request from an expired session must fail, got {other:?}")),
    }
    ask(&mut c, b, clear(0, 1))?;
    hold(&mut c, "lock with no remaining waiter", b, write(0, 1))?;
    ask(&mut c, b, LockOp::Close)?;
    ask(&mut c, a, LockOp::Close)?;
    hold(&mut c, "lock after reopening the file", a, write(0, 1))?;
    finish(c)
}
