//! Scenarios about file locks: ranges, waiting and cancelling, and failed or partitioned clients and leaders.

use super::fixture::{Fixture, expect_value, setup};
use crate::actor::{AppOp, AppResult, SlotId};
use crate::block::Seen;
use crate::catalog::Script;
use crate::history::Section;
use crate::lock_op::{LockOp, LockResult};
use crate::world::{MS, S, Verdict};
use std::cell::Cell;
use wire::locks::{LockFamily, LockKind, TO_END};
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
        ("lock-deadlock", "two clients wait for each other's locks", lock_deadlock as Script),
        (
            "concurrent-lock-upgrade",
            "two holders of a whole-file read lock both upgrade to a write lock",
            concurrent_lock_upgrade as Script,
        ),
        ("lock-holder-dies", "a client dies while another one waits for its lock", lock_holder_dies as Script),
        ("lock-waiter-dies", "a client dies while it waits for a lock", lock_waiter_dies as Script),
        (
            "duplicate-lock-request",
            "a duplicate of a lock request arrives after the lock has been released",
            duplicate_lock_request as Script,
        ),
        ("lock-grant-lost", "the notification that a lock was granted is lost", lock_grant_lost as Script),
        ("lock-wait-cancelled", "a wait is cancelled, and then the lock is released", lock_wait_cancelled as Script),
        (
            "lock-on-partitioned-leader",
            "one client requests a lock from a partitioned leader, and another client from the new leader",
            lock_on_partitioned_leader as Script,
        ),
        ("idle-lock-holder", "the leader hangs while an idle client holds a lock for which another one waits", |m| {
            (0..5).try_for_each(|seconds| idle_lock_holder(m, seconds * S))
        }),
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
            |m| lock_during_partition(m, false),
        ),
        (
            "lock-awaited-while-partitioned",
            "an application is waiting for a lock when a partition begins that lasts until the session expires",
            |m| lock_during_partition(m, true),
        ),
    ]
}

/// The file that is locked, which is the counter file.
const FILE: u32 = 3;

fn set(kind: LockKind, bytes: (u64, u64), wait: bool) -> LockOp {
    LockOp::Set { family: LockFamily::Bytes, kind, start: bytes.0, end: bytes.1, wait }
}
fn write(start: u64, end: u64) -> LockOp {
    set(LockKind::Write, (start, end), false)
}
fn wait(start: u64, end: u64) -> LockOp {
    set(LockKind::Write, (start, end), true)
}
fn clear(start: u64, end: u64) -> LockOp {
    LockOp::Clear { family: LockFamily::Bytes, start, end }
}

/// A lock owner: its client and its id there.
type Owner = (SlotId, u64);

fn begin(c: &mut Fixture, p: Owner, op: LockOp) -> Result<usize, String> {
    c.driver.begin(p.0, AppOp::Lock { file: FILE, owner: p.1, op })
}
fn run(c: &mut Fixture, p: Owner, op: LockOp) -> Result<AppResult, String> {
    let index = begin(c, p, op)?;
    c.driver.wait(index)
}
fn expect_held(what: &str, answer: &AppResult) -> Result<(), String> {
    match answer {
        AppResult::Lock(LockResult::Held { .. }) => Ok(()),
        other => Err(format!("{what}: {other:?}")),
    }
}
fn acquire(c: &mut Fixture, what: &str, p: Owner, op: LockOp) -> Result<(), String> {
    expect_held(what, &run(c, p, op)?)
}
fn expect_busy(c: &mut Fixture, what: &str, p: Owner, op: LockOp) -> Result<(), String> {
    match run(c, p, op)? {
        AppResult::Lock(LockResult::Busy) => Ok(()),
        other => Err(format!("{what}: {other:?}")),
    }
}
/// Checks that a waiting lock request is granted within `limit`.
fn expect_granted_within(c: &mut Fixture, what: &str, index: usize, limit: u64) -> Result<(), String> {
    c.driver.run_until(what, limit, |s| s.work.history.records[index].end.is_some())?;
    expect_held(what, &c.driver.wait(index)?)
}
fn expect_waiting(c: &mut Fixture, what: &str, index: usize) -> Result<(), String> {
    c.driver.run_for(200 * MS);
    c.driver.result(index).map_or(Ok(()), |a| Err(format!("{what}: expected the request to wait, got {a:?}")))
}
/// Closes all files and runs the final checks.
fn finish(mut c: Fixture) -> Result<(), String> {
    for p in c.clients.clone().into_iter().flat_map(|s| [(s, 1), (s, 2)]) {
        if c.driver.world.is_up(p.0) {
            run(&mut c, p, LockOp::Close)?;
        }
    }
    c.driver.finish()
}
/// Reads the counter and records the access for the checker. Returns the section index and the value.
fn read_counter(c: &mut Fixture, p: Owner) -> Result<(usize, Seen), String> {
    let read = c.driver.begin(p.0, AppOp::Read { file: FILE, block: 0, count: 1 })?;
    let section = c.driver.work.history.sections.len();
    c.driver.work.history.sections.push(Section { read, write: None, flush: None });
    match c.driver.wait(read)? {
        AppResult::Blocks(b) if b.len() == 1 => Ok((section, b[0])),
        other => Err(format!("failed to read the counter: {other:?}")),
    }
}
/// Starts the counter update of a section. Returns the operation and the new value.
fn begin_update(c: &mut Fixture, p: Owner, section: usize) -> Result<(usize, u64), String> {
    let (index, value) = c.driver.begin_write(p.0, FILE, 0)?;
    c.driver.work.history.sections[section].write = Some(index);
    Ok((index, value))
}

fn side_by_side(mutant: Option<&str>) -> Result<(), String> {
    let mut c = setup(mutant)?;
    let (a, other, b) = ((c.clients[0], 1), (c.clients[0], 2), (c.clients[1], 1));
    acquire(&mut c, "lock on a free range", a, write(0, 10))?;
    expect_busy(&mut c, "conflicting lock from another host", b, write(5, 6))?;
    expect_busy(&mut c, "conflicting lock from the same host", other, set(LockKind::Read, (5, 6), false))?;
    run(&mut c, a, clear(4, 6))?;
    acquire(&mut c, "lock on the unlocked middle", b, write(4, 6))?;
    acquire(&mut c, "downgrade of the owner's lock", b, set(LockKind::Read, (4, 6), false))?;
    acquire(&mut c, "second read lock", other, set(LockKind::Read, (5, 6), false))?;
    expect_busy(&mut c, "write lock against a read lock", b, write(5, 6))?;
    expect_busy(&mut c, "lock before the unlocked middle", b, write(0, 1))?;
    expect_busy(&mut c, "lock after the unlocked middle", b, write(9, 10))?;
    let index = begin(&mut c, b, wait(8, 12))?;
    expect_waiting(&mut c, "lock on a partly held range", index)?;
    run(&mut c, a, clear(0, 5))?;
    expect_waiting(&mut c, "lock on a range that is still partly held", index)?;
    run(&mut c, a, clear(0, TO_END))?;
    expect_granted_within(&mut c, "the lock on the released range", index, S)?;
    finish(c)
}

fn lock_deadlock(mutant: Option<&str>) -> Result<(), String> {
    let mut c = setup(mutant)?;
    let (a, b) = ((c.clients[0], 1), (c.clients[1], 1));
    acquire(&mut c, "lock on a free byte", a, write(0, 1))?;
    acquire(&mut c, "lock on another free byte", b, write(1, 2))?;
    let index = begin(&mut c, a, wait(1, 2))?;
    expect_waiting(&mut c, "lock on the other owner's byte", index)?;
    let circle = begin(&mut c, b, wait(0, 1))?;
    c.driver.run_until("the deadlock to be detected", S, |s| s.work.history.records[circle].end.is_some())?;
    match c.driver.wait(circle)? {
        AppResult::Lock(LockResult::Deadlock) => {}
        other => return Err(format!("expected a deadlock, got {other:?}")),
    }
    run(&mut c, b, clear(0, TO_END))?;
    expect_granted_within(&mut c, "the lock that the other owner released", index, S)?;
    finish(c)
}

fn concurrent_lock_upgrade(mutant: Option<&str>) -> Result<(), String> {
    let mut c = setup(mutant)?;
    let (a, b) = ((c.clients[0], 1), (c.clients[1], 1));
    let whole = |kind| LockOp::Set { family: LockFamily::Whole, kind, start: 0, end: TO_END, wait: true };
    acquire(&mut c, "first read lock", a, whole(LockKind::Read))?;
    acquire(&mut c, "second read lock", b, whole(LockKind::Read))?;
    let first = begin(&mut c, a, whole(LockKind::Write))?;
    expect_waiting(&mut c, "upgrade against another read lock", first)?;
    let second = begin(&mut c, b, whole(LockKind::Write))?;
    expect_granted_within(&mut c, "the second upgrade, since the first owner released its lock to wait", second, S)?;
    run(&mut c, b, LockOp::Close)?;
    expect_granted_within(&mut c, "the first upgrade", first, S)?;
    finish(c)
}

fn lock_holder_dies(mutant: Option<&str>) -> Result<(), String> {
    let mut c = setup(mutant)?;
    let (a, b) = ((c.clients[0], 1), (c.clients[1], 1));
    acquire(&mut c, "lock on a free range", a, write(0, 4))?;
    let index = begin(&mut c, b, wait(2, 6))?;
    expect_waiting(&mut c, "lock on a partly held range", index)?;
    // A kill alone resets most connections, but not all.
    let leader = c.leader()?;
    c.driver.world.reset(a.0, leader);
    c.kill(&[a.0]);
    expect_granted_within(&mut c, "the dead client's lock", index, 2 * S)?;
    finish(c)
}

fn lock_waiter_dies(mutant: Option<&str>) -> Result<(), String> {
    let mut c = setup(mutant)?;
    let (a, b) = ((c.clients[0], 1), (c.clients[1], 1));
    acquire(&mut c, "lock on a free byte", b, write(0, 1))?;
    let index = begin(&mut c, a, wait(0, 1))?;
    expect_waiting(&mut c, "lock on the other owner's byte", index)?;
    c.kill(&[a.0]);
    // The dead client blocks no other client, so its session ends only by timeout.
    c.driver.run_for(40 * S);
    run(&mut c, b, clear(0, 1))?;
    acquire(&mut c, "lock with no remaining waiter", b, write(0, 1))?;
    finish(c)
}

fn duplicate_lock_request(mutant: Option<&str>) -> Result<(), String> {
    let mut c = setup(mutant)?;
    let (a, b) = ((c.clients[0], 1), (c.clients[1], 1));
    let first = Cell::new(true);
    c.hold(move |_, _, m| {
        let is = matches!(m, Msg::ToMds(ToMds::Meta { op: MetaOp::Lock { .. }, .. }));
        is && first.replace(false)
    });
    acquire(&mut c, "retransmitted lock on a free byte", a, write(0, 1))?;
    run(&mut c, a, clear(0, 1))?;
    if c.driver.world.release(true, |_, _, _| true) == 0 {
        return Err("scenario precondition failed: no message was held".into());
    }
    c.driver.run_for(200 * MS);
    acquire(&mut c, "lock on the released byte", b, write(0, 1))?;
    finish(c)
}

fn lock_grant_lost(mutant: Option<&str>) -> Result<(), String> {
    let mut c = setup(mutant)?;
    let (a, b) = ((c.clients[0], 1), (c.clients[1], 1));
    acquire(&mut c, "lock on a free byte", a, write(0, 1))?;
    let index = begin(&mut c, b, wait(0, 1))?;
    expect_waiting(&mut c, "lock on the other owner's byte", index)?;
    c.driver.rule(|m| match m.msg {
        Msg::FromMds(FromMds::Locked { .. }) => Verdict::Drop,
        _ => Verdict::Pass,
    });
    run(&mut c, a, clear(0, 1))?;
    expect_granted_within(&mut c, "the lock whose grant notification was lost", index, 2 * S)?;
    finish(c)
}

fn lock_wait_cancelled(mutant: Option<&str>) -> Result<(), String> {
    let mut c = setup(mutant)?;
    let (a, b) = ((c.clients[0], 1), (c.clients[1], 1));
    acquire(&mut c, "lock on a free byte", a, write(0, 1))?;
    let index = begin(&mut c, b, wait(0, 1))?;
    expect_waiting(&mut c, "lock on the other owner's byte", index)?;
    run(&mut c, b, LockOp::Cancel)?;
    match c.driver.wait(index)? {
        AppResult::Lock(LockResult::Cancelled) => {}
        other => return Err(format!("expected a cancelled wait, got {other:?}")),
    }
    run(&mut c, a, clear(0, 1))?;
    acquire(&mut c, "lock with no remaining waiter", a, write(0, 1))?;
    finish(c)
}

fn lock_on_partitioned_leader(mutant: Option<&str>) -> Result<(), String> {
    let mut c = setup(mutant)?;
    let (a, b) = ((c.clients[0], 1), (c.clients[1], 1));
    // Make both clients resolve the file first.
    for p in [a, b] {
        run(&mut c, p, LockOp::Close)?;
    }
    let leader = c.leader()?;
    let others: Vec<SlotId> = c.mds.iter().copied().filter(|m| *m != leader).collect();
    c.partition(leader, &others);
    let first = begin(&mut c, a, write(0, 1))?;
    c.driver.run_for(100 * MS);
    c.partition(b.0, &[leader]);
    let second = begin(&mut c, b, write(0, 1))?;
    let answers = [c.driver.wait(first)?, c.driver.wait(second)?];
    if answers.iter().filter(|a| expect_held("", a).is_ok()).count() != 1 {
        return Err(format!("exactly one of two conflicting locks must be granted, got {answers:?}"));
    }
    c.heal_partition(b.0, &[leader]);
    c.heal_partition(leader, &others);
    finish(c)
}

/// `delay` moves the fault relative to the holder's renewals.
fn idle_lock_holder(mutant: Option<&str>, delay: u64) -> Result<(), String> {
    let mut c = setup(mutant)?;
    let (a, b) = ((c.clients[0], 1), (c.clients[1], 1));
    acquire(&mut c, "lock on a free byte", a, write(0, 1))?;
    // The holder would poll the leader as long as it caches this file.
    c.driver.write(b.0, 0, 0)?;
    let index = begin(&mut c, b, wait(0, 1))?;
    c.driver.run_for(10 * S + delay);
    let leader = c.leader()?;
    c.driver.world.freeze(leader, 8 * S);
    c.driver.run_for(10 * S);
    expect_waiting(&mut c, "the idle client's lock", index)?;
    run(&mut c, a, clear(0, 1))?;
    expect_granted_within(&mut c, "the released lock", index, 2 * S)?;
    finish(c)
}

/// One application reads the counter under a lock and is partitioned. The other acquires the lock after that session
/// expires and updates the counter.
fn lose_lock(c: &mut Fixture, queued: bool) -> Result<(usize, u64), String> {
    let (a, b) = ((c.clients[0], 1), (c.clients[1], 1));
    acquire(c, "lock on a free byte", a, write(0, 1))?;
    let (section, _) = read_counter(c, a)?;
    let mds = c.mds.clone();
    c.partition(a.0, &mds);
    let early = if queued { Some(begin_update(c, a, section)?) } else { None };
    let index = begin(c, b, wait(0, 1))?;
    expect_granted_within(c, "the partitioned client's lock", index, 50 * S)?;
    let (next, _) = read_counter(c, b)?;
    let (moved, value) = begin_update(c, b, next)?;
    if c.driver.wait(moved)? != AppResult::Done {
        return Err(format!("a write under a lock failed: {:?}", c.driver.result(moved)));
    }
    run(c, b, clear(0, 1))?;
    c.heal_partition(a.0, &mds);
    c.driver.run_for(5 * S);
    let late = early.map_or_else(|| begin_update(c, a, section), Ok)?.0;
    Ok((late, value))
}
fn lost_unnoticed(mutant: Option<&str>) -> Result<(), String> {
    let mut c = setup(mutant)?;
    let (late, value) = lose_lock(&mut c, false)?;
    lost_lock_writes_nothing(c, late, value)
}
fn lost_lock_writes_nothing(mut c: Fixture, late: usize, value: u64) -> Result<(), String> {
    let (a, b) = ((c.clients[0], 1), (c.clients[1], 1));
    if c.driver.wait(late)? == AppResult::Done {
        return Err("a write succeeded although its lock was lost".into());
    }
    acquire(&mut c, "lock on a free byte", b, write(0, 1))?;
    expect_value("read under the lock", read_counter(&mut c, b)?.1, value)?;
    run(&mut c, b, clear(0, 1))?;
    // The file becomes usable again once every application on that host has closed it.
    run(&mut c, a, LockOp::Close)?;
    acquire(&mut c, "lock after reopening the file", a, write(0, 1))?;
    expect_value("read under the lock", read_counter(&mut c, a)?.1, value)?;
    finish(c)
}

fn write_of_a_lost_lock(mutant: Option<&str>) -> Result<(), String> {
    let mut c = setup(mutant)?;
    let (late, value) = lose_lock(&mut c, true)?;
    lost_lock_writes_nothing(c, late, value)
}

fn lock_during_partition(mutant: Option<&str>, before: bool) -> Result<(), String> {
    let mut c = setup(mutant)?;
    let (a, b) = ((c.clients[0], 1), (c.clients[1], 1));
    // Make both clients resolve the file first.
    for p in [a, b] {
        run(&mut c, p, LockOp::Close)?;
    }
    acquire(&mut c, "lock on a free byte", b, write(0, 1))?;
    let mds = c.mds.clone();
    let early = if before { Some(begin(&mut c, a, wait(0, 1))?) } else { None };
    c.driver.run_for(S);
    c.partition(a.0, &mds);
    // Wait until the client has noticed the partition.
    c.driver.run_for(8 * S);
    let index = early.map_or_else(|| begin(&mut c, a, wait(0, 1)), Ok)?;
    c.driver.run_for(40 * S);
    c.heal_partition(a.0, &mds);
    match c.driver.wait(index)? {
        AppResult::Failed(_) => {}
        other => return Err(format!("a lock request from an expired session must fail, got {other:?}")),
    }
    run(&mut c, b, clear(0, 1))?;
    acquire(&mut c, "lock with no remaining waiter", b, write(0, 1))?;
    run(&mut c, b, LockOp::Close)?;
    run(&mut c, a, LockOp::Close)?;
    acquire(&mut c, "lock after reopening the file", a, write(0, 1))?;
    finish(c)
}
