//! Scenarios in which several clients write one file concurrently through a write proxy.

use super::super::ClusterConfig;
use super::fixture::{Fixture, ensure, expect_value, setup, setup_with};
use crate::actor::{AppOp, AppResult, ByteOp, NameOp, Role, SlotId};
use crate::block::Seen;
use crate::catalog::Script;
use crate::lock_op::{LockOp, LockResult};
use crate::world::{MS, S};
use wire::locks::{LockFamily, LockKind};
use wire::share::{ShareCtl, ShareMsg};
use wire::{FromMds, Msg};

/// Returns the name, description and script of every scenario in this file.
pub fn all() -> Vec<(&'static str, &'static str, Script)> {
    vec![
        (
            "shared-and-apart-again",
            "two clients share a file through a write proxy, truncate it, write it alone, and share it again",
            shared_and_apart as Script,
        ),
        (
            "shared-write-reply-lost",
            "the reply to a proxied write is lost, another client overwrites the block, and the write proxy dies",
            shared_write_reply_lost as Script,
        ),
        (
            "shared-appends",
            "two clients append to one file while replies are lost and write proxies die",
            appends as Script,
        ),
        (
            "shared-writer-dies",
            "a client dies with a write in transit to the write proxy, and another client acquires its lock",
            shared_writer_dies as Script,
        ),
        (
            "shared-writer-dies-then-reshared",
            "a dead client's write reaches the write proxy after two other clients have begun sharing the file",
            shared_writer_dies_then_reshared as Script,
        ),
        (
            "shared-on-one-member",
            "only one member has a write when the write proxy dies, and the merge propagates it to the others",
            on_one_member as Script,
        ),
        (
            "shared-without-a-pause",
            "three clients read and write one file for ten seconds, including the transitions into and out \
             of shared mode",
            without_a_pause as Script,
        ),
        (
            "shared-and-flushed",
            "a proxied write is flushed through the next write proxy, and then all hosts lose power",
            and_flushed as Script,
        ),
        (
            "shared-lost-and-written-over",
            "all hosts lose power before a flush, writes continue through the next write proxy, and the \
             flush reports the loss",
            lost_and_written_over as Script,
        ),
        (
            "shared-and-truncated",
            "a file is truncated and shared again: an earlier write is retried if it had not been applied, \
             and fails if only its reply was lost",
            shared_and_truncated as Script,
        ),
        (
            "shared-read-first",
            "the write proxy reads before it writes and returns the lease; a shared writer's later death \
             does not wait for the proxy",
            read_first as Script,
        ),
        ("orphan-of-a-proxy", "a removed file is retained for a write proxy, which must release it", orphan as Script),
    ]
}

/// A new leader retains removed files for every session that has not attached to it.
fn orphan(mutant: Option<&str>) -> Result<(), String> {
    let mut c = setup(mutant)?;
    let clients = [c.clients[0], c.clients[1]];
    let proxy = write_until_shared(&mut c, &clients)?;
    let reminders =
        c.driver.rule_count(move |m| m.to == proxy && matches!(m.msg, Msg::FromMds(FromMds::Orphaned { .. })));
    let (leader, servers) = (c.leader()?, c.driver.world.slots_of(Role::Mds));
    c.partition(proxy, &servers);
    c.kill(&[leader]);
    for op in [NameOp::Create { dir: 0, name: 1 }, NameOp::Remove { dir: 0, name: 1 }] {
        let index = c.driver.begin(clients[0], AppOp::Name(op))?;
        c.driver.wait(index)?;
    }
    c.heal_partition(proxy, &servers);
    c.driver.run_until("a reminder of the orphan", 30 * S, |_| reminders.get() > 0)?;
    c.driver.run_for(S);
    let before = reminders.get();
    c.driver.run_for(20 * S);
    ensure(reminders.get() == before, "the file is still retained for the write proxy")
}

pub(super) fn is_proxy_request(m: &Msg) -> bool {
    matches!(m, Msg::Share(ShareMsg { ctl: ShareCtl::Request(_), .. }))
}
pub(super) fn is_proxy_reply(m: &Msg) -> bool {
    matches!(m, Msg::Share(ShareMsg { ctl: ShareCtl::Reply(_), .. }))
}
/// Kills and restarts the chunk server that hosts this write proxy.
pub(super) fn restart_proxy(c: &mut Fixture, proxy: SlotId) {
    let of: Vec<SlotId> = c.cs.iter().copied().filter(|s| c.driver.world.slot(*s).part == Some(proxy)).collect();
    c.kill(&of);
    // Let all peers see the connection reset before the restart.
    c.driver.run_for(6 * MS);
    c.start(&of);
}
/// Has the clients write block 8 of file 0 in turn until the file is shared. Returns the write proxy.
pub(super) fn write_until_shared(c: &mut Fixture, clients: &[SlotId]) -> Result<SlotId, String> {
    let asked = c.driver.rule_count(|m| is_proxy_request(m.msg));
    for round in 0..40 {
        c.driver.write(clients[round % clients.len()], 0, 8)?;
        if asked.get() as usize >= 2 * clients.len() {
            let first = c.members()?[0];
            return c.driver.world.slot(first).part.ok_or_else(|| "the first member has no write proxy".into());
        }
    }
    Err("alternating writes did not switch the file to shared mode".into())
}
fn expect_done(what: &str, answer: &AppResult) -> Result<(), String> {
    if *answer == AppResult::Done { Ok(()) } else { Err(format!("{what}: {answer:?}")) }
}

fn shared_and_apart(mutant: Option<&str>) -> Result<(), String> {
    let mut c = setup(mutant)?;
    let (a, b) = (c.clients[0], c.clients[1]);
    for _ in 0..2 {
        write_until_shared(&mut c, &[a, b])?;
        for (writer, reader) in [(a, b), (b, a), (a, b)] {
            let value = c.driver.write(writer, 0, 1)?;
            expect_value("read of the other client's write", c.driver.read(reader, 0, 1)?, value)?;
            expect_value("read of the client's own write", c.driver.read(writer, 0, 1)?, value)?;
        }
        c.driver.truncate(a, 0, 4)?;
        let value = c.driver.write(b, 0, 3)?;
        expect_value("read beyond the truncated end", c.driver.read(a, 0, 8)?, 0)?;
        expect_value("read before the truncated end", c.driver.read(a, 0, 3)?, value)?;
        // A single remaining writer stops using the proxy.
        c.driver.run_for(3 * S);
        c.driver.write(a, 0, 1)?;
        let asked = c.driver.rule_count(|m| is_proxy_request(m.msg));
        c.driver.write(a, 0, 1)?;
        if asked.get() > 0 {
            return Err("a single writer still uses the write proxy".into());
        }
    }
    c.driver.finish()
}

fn shared_write_reply_lost(mutant: Option<&str>) -> Result<(), String> {
    let mut c = setup(mutant)?;
    let (a, b) = (c.clients[0], c.clients[1]);
    let proxy = write_until_shared(&mut c, &[a, b])?;
    c.hold(move |_, to, m| to == a && is_proxy_reply(m));
    let (index, _) = c.driver.begin_write(a, 0, 0)?;
    c.driver.run_for(20 * MS);
    let value = c.driver.write(b, 0, 0)?;
    restart_proxy(&mut c, proxy);
    expect_done("write whose reply was lost", &c.driver.wait(index)?)?;
    expect_value("read of the later write", c.driver.read(b, 0, 0)?, value)?;
    c.driver.finish()
}

fn appends(mutant: Option<&str>) -> Result<(), String> {
    const FILE: u32 = 5;
    let mut c = setup(mutant)?;
    let (a, b) = (c.clients[0], c.clients[1]);
    let record = |who: u8, n: u8| -> Vec<u8> { [b'<', who, b'0' + n, b'>'].repeat(40) };
    let append = |data: Vec<u8>| AppOp::Bytes { file: FILE, op: ByteOp::Write { at: None, data, buffered: false } };
    let asked = c.driver.rule_count(|m| is_proxy_request(m.msg));
    let mut all = Vec::new();
    let mut add = |c: &mut Fixture, slot, data: Vec<u8>| -> Result<(), String> {
        let index = c.driver.begin(slot, append(data.clone()))?;
        match c.driver.wait(index)? {
            AppResult::Placed(at) if at == all.len() as u64 => all.extend(data),
            other => return Err(format!("unexpected result of an append to {} bytes: {other:?}", all.len())),
        }
        Ok(())
    };
    let mut n = 0;
    while asked.get() < 4 {
        n += 1;
        add(&mut c, a, record(b'a', n % 10))?;
        add(&mut c, b, record(b'b', n % 10))?;
        if n > 40 {
            return Err("alternating appends did not switch the file to shared mode".into());
        }
    }
    // Lose the reply, then restart all write proxies.
    let rule = c.hold(move |_, to, m| to == a && is_proxy_reply(m));
    let late = c.driver.begin(a, append(record(b'A', 1)))?;
    c.driver.run_for(20 * MS);
    for proxy in c.driver.world.slots_of(Role::WriteProxy) {
        restart_proxy(&mut c, proxy);
    }
    match c.driver.wait(late)? {
        AppResult::Placed(at) if at == all.len() as u64 => all.extend(record(b'A', 1)),
        other => return Err(format!("unexpected result of an append whose write proxy died: {other:?}")),
    }
    c.driver.world.remove_rule(rule);
    for (i, slot) in [b, a, b].into_iter().enumerate() {
        let data = record(b'z', i as u8);
        let index = c.driver.begin(slot, append(data.clone()))?;
        match c.driver.wait(index)? {
            AppResult::Placed(at) if at == all.len() as u64 => all.extend(data),
            other => return Err(format!("unexpected result of an append to {} bytes: {other:?}", all.len())),
        }
    }
    let length = all.len() as u32 + 100;
    match c.driver.bytes(b, FILE, ByteOp::Read { at: 0, length })? {
        AppResult::Bytes(found) if found == all => {}
        other => return Err(format!("expected each record once and in order, got {other:?}")),
    }
    c.driver.finish()
}

fn lock(c: &mut Fixture, slot: SlotId) -> Result<usize, String> {
    let op = LockOp::Set { family: LockFamily::Bytes, kind: LockKind::Write, start: 0, end: 1, wait: true };
    c.driver.begin(slot, AppOp::Lock { file: 3, owner: 1, op })
}
fn unlock(c: &mut Fixture, slot: SlotId) -> Result<(), String> {
    let close = c.driver.begin(slot, AppOp::Lock { file: 3, owner: 1, op: LockOp::Close })?;
    c.driver.wait(close).map(|_| ())
}
fn expect_held(c: &mut Fixture, what: &str, index: usize) -> Result<(), String> {
    match c.driver.wait(index)? {
        AppResult::Lock(LockResult::Held { .. }) => Ok(()),
        other => Err(format!("{what}: {other:?}")),
    }
}
/// Kills `a` while it holds a lock. One of its writes is still in transit when `b` acquires the lock.
fn dies_with_a_lock(c: &mut Fixture, a: SlotId, b: SlotId) -> Result<SlotId, String> {
    let proxy = write_until_shared(c, &[a, b])?;
    let index = lock(c, a)?;
    expect_held(c, "lock on a free byte", index)?;
    c.hold(move |from, _, m| from == a && is_proxy_request(m));
    c.driver.begin_write(a, 0, 0)?;
    c.driver.run_for(20 * MS);
    // A kill may leave this connection open. The proxy's lease would then end long before the session.
    let leader = c.leader()?;
    c.driver.world.reset(a, leader);
    c.kill(&[a]);
    let index = lock(c, b)?;
    expect_held(c, "the dead client's lock", index)?;
    Ok(proxy)
}

/// Checks that the dead client's late write does not overwrite what `b` wrote under the lock.
fn check_late_write_is_rejected(mut c: Fixture, a: SlotId, b: SlotId, proxy: SlotId) -> Result<(), String> {
    let value = c.driver.write(b, 0, 0)?;
    c.deliver("the dead client's write", a, proxy)?;
    c.driver.run_for(300 * MS);
    expect_value("read of the write made under the lock", c.driver.read(b, 0, 0)?, value)?;
    c.start(&[a]);
    unlock(&mut c, b)?;
    c.driver.finish()
}

fn shared_writer_dies(mutant: Option<&str>) -> Result<(), String> {
    let mut c = setup(mutant)?;
    let (a, b) = (c.clients[0], c.clients[1]);
    let proxy = dies_with_a_lock(&mut c, a, b)?;
    check_late_write_is_rejected(c, a, b, proxy)
}

fn shared_writer_dies_then_reshared(mutant: Option<&str>) -> Result<(), String> {
    let mut c = setup_with(ClusterConfig { clients: 3, ..ClusterConfig::default() }, mutant)?;
    let (a, b, third) = (c.clients[0], c.clients[1], c.clients[2]);
    let proxy = dies_with_a_lock(&mut c, a, b)?;
    let other = write_until_shared(&mut c, &[b, third])?;
    if other != proxy {
        return Err("scenario precondition failed: a different write proxy was chosen".into());
    }
    check_late_write_is_rejected(c, a, b, proxy)
}

fn on_one_member(mutant: Option<&str>) -> Result<(), String> {
    let mut c = setup(mutant)?;
    let (a, b) = (c.clients[0], c.clients[1]);
    let proxy = write_until_shared(&mut c, &[a, b])?;
    let [first, second, third] = c.three_members()?;
    c.driver.run_for(200 * MS);
    let lost = c.lose_writes(proxy, &[second, third]);
    let (index, _) = c.driver.begin_write(a, 0, 0)?;
    c.driver.run_for(20 * MS);
    // Partition the shared writer for a while.
    let others: Vec<SlotId> = c.mds.iter().chain(&c.cs).copied().collect();
    c.partition(a, &others);
    restart_proxy(&mut c, proxy);
    c.driver.world.remove_rule(lost);
    let value = c.driver.write(b, 0, 0)?;
    c.driver.run_for(200 * MS);
    // Let the other members report their state before the first one does.
    let held_state =
        c.hold(move |from, to, m| from == first && to == a && matches!(m, Msg::Data(wire::DataCtl::State { .. })));
    c.heal_partition(a, &others);
    c.until_held("the first member's state reply", 20 * S)?;
    c.driver.run_for(100 * MS);
    c.driver.world.remove_rule(held_state);
    c.driver.world.release(true, |_, _, _| true);
    expect_done("write that only one member had", &c.driver.wait(index)?)?;
    expect_value("read of the later write", c.driver.read(b, 0, 0)?, value)?;
    c.driver.finish()
}

fn and_flushed(mutant: Option<&str>) -> Result<(), String> {
    let mut c = setup(mutant)?;
    let (a, b) = (c.clients[0], c.clients[1]);
    let proxy = write_until_shared(&mut c, &[a, b])?;
    let value = c.driver.write(a, 0, 0)?;
    restart_proxy(&mut c, proxy);
    write_until_shared(&mut c, &[b, a])?;
    c.driver.flush(a, 0)?;
    c.power_cycle_all();
    expect_value("read of flushed data", c.driver.read(b, 0, 0)?, value)?;
    c.driver.finish()
}

fn lost_and_written_over(mutant: Option<&str>) -> Result<(), String> {
    let mut c = setup_with(ClusterConfig { clients: 3, ..ClusterConfig::default() }, mutant)?;
    let (a, b, d) = (c.clients[0], c.clients[1], c.clients[2]);
    write_until_shared(&mut c, &[a, b])?;
    c.driver.flush(a, 0)?;
    let before = c.driver.write(a, 0, 0)?;
    c.power_cycle_all();
    c.driver.run_for(S);
    write_until_shared(&mut c, &[b, d])?;
    let asked = c.driver.rule_count(move |m| m.from == a && is_proxy_request(m.msg));
    c.driver.write(a, 0, 8)?;
    if asked.get() == 0 {
        return Err("scenario precondition failed: the client wrote under its own lease".into());
    }
    if c.driver.read(b, 0, 0)? == Seen::Value(before) {
        return Err("scenario precondition failed: no write was lost".into());
    }
    let flush = c.driver.begin(a, AppOp::Flush { file: 0 })?;
    match c.driver.wait(flush)? {
        AppResult::Failed(_) => {}
        other => return Err(format!("a flush after a loss must fail, got {other:?}")),
    }
    c.driver.flush(a, 0)?;
    c.driver.finish()
}

fn shared_and_truncated(mutant: Option<&str>) -> Result<(), String> {
    let mut c = setup_with(ClusterConfig { clients: 3, ..ClusterConfig::default() }, mutant)?;
    let (a, b, d) = (c.clients[0], c.clients[1], c.clients[2]);
    for happened in [false, true] {
        let proxy = write_until_shared(&mut c, &[a, b])?;
        let held = move |from, to, m: &Msg| {
            if happened { to == a && is_proxy_reply(m) } else { from == a && is_proxy_request(m) }
        };
        let rule = c.hold(held);
        let (index, value) = c.driver.begin_write(a, 0, 0)?;
        c.driver.run_for(20 * MS);
        c.driver.truncate(d, 0, 0)?;
        write_until_shared(&mut c, &[b, d])?;
        c.driver.world.remove_rule(rule);
        if happened {
            c.driver.world.release(false, |_, _, _| true);
        } else {
            c.deliver("the write from before the truncation", a, proxy)?;
        }
        for slot in [b, d].repeat(50) {
            c.driver.write(slot, 0, 8)?;
            c.driver.run_for(20 * MS);
        }
        match c.driver.result(index) {
            Some(AppResult::Failed(_)) if happened => {
                expect_value("read of the truncated write", c.driver.read(b, 0, 0)?, 0)?
            }
            Some(AppResult::Done) if !happened => {
                expect_value("read of the retried write", c.driver.read(b, 0, 0)?, value)?
            }
            other => {
                return Err(format!(
                    "unexpected result of a write from before a truncation (applied: {happened}): {other:?}"
                ));
            }
        }
    }
    c.driver.finish()
}

fn read_first(mutant: Option<&str>) -> Result<(), String> {
    let mut c = setup_with(ClusterConfig { clients: 3, ..ClusterConfig::default() }, mutant)?;
    let (a, b, d) = (c.clients[0], c.clients[1], c.clients[2]);
    let rule = c.hold(move |from, _, m| from != d && is_proxy_request(m));
    let mut late = None;
    for round in 0..40 {
        let (index, _) = c.driver.begin_write([a, b][round % 2], 0, 8)?;
        c.driver.run_until("a write", S, |s| s.result(index).is_some() || s.world.held() > 0)?;
        if c.driver.result(index).is_none() {
            late = Some(index);
            break;
        }
    }
    let late = late.ok_or("alternating writes did not switch the file to shared mode")?;
    c.driver.read(d, 0, 8)?;
    c.driver.world.remove_rule(rule);
    c.driver.world.release(true, |_, _, _| true);
    expect_done("write that reached the write proxy late", &c.driver.wait(late)?)?;
    c.driver.run_for(3 * S);
    let index = lock(&mut c, a)?;
    expect_held(&mut c, "lock on a free byte", index)?;
    c.kill(&[a]);
    // A kill resets only most connections, and without a reset the session has to expire.
    let leader = c.leader()?;
    c.driver.world.reset(a, leader);
    let index = lock(&mut c, b)?;
    c.driver.run_until("the dead client's lock", 5 * S, |s| s.result(index).is_some())?;
    expect_held(&mut c, "the dead client's lock", index)?;
    c.start(&[a]);
    unlock(&mut c, b)?;
    c.driver.finish()
}

/// There are no faults, so no operation should wait for a timeout.
fn without_a_pause(mutant: Option<&str>) -> Result<(), String> {
    const LONGEST: u64 = 300 * MS;
    let mut c = setup_with(ClusterConfig { clients: 3, ..ClusterConfig::default() }, mutant)?;
    let clients = c.clients.clone();
    let mut open: Vec<Option<(usize, u64)>> = vec![None; clients.len()];
    let (begun, mut n) = (c.driver.world.now(), 0);
    while c.driver.world.now() < begun + 10 * S {
        for (i, slot) in clients.iter().enumerate() {
            if let Some((index, since)) = open[i] {
                let took = c.driver.world.now() - since;
                if c.driver.result(index).is_some() {
                    open[i] = None;
                } else if took > LONGEST {
                    let what = &c.driver.work.history.records[index].op;
                    return Err(format!("{what:?} of client {i} took more than {} ms", LONGEST / MS));
                }
                continue;
            }
            n += 1;
            // Two of the clients pause in the middle of the run.
            let now = c.driver.world.now() - begun;
            if i > 0 && (4 * S..6 * S).contains(&now) {
                continue;
            }
            let block = 8 + (n % 3) as u32;
            let index = match n % 5 {
                0 | 3 => c.driver.begin_write(*slot, 0, block)?.0,
                _ => c.driver.begin(*slot, AppOp::Read { file: 0, block, count: 1 })?,
            };
            open[i] = Some((index, c.driver.world.now()));
        }
        c.driver.run_for(MS / 2);
    }
    c.driver.finish()
}
