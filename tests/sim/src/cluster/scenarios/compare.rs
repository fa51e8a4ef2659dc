//! Scenarios about compare-and-write.

use super::fixture::{Fixture, expect_value, setup};
use super::share::{is_proxy_reply, is_proxy_request, restart_proxy, write_until_shared};
use crate::actor::{AppOp, AppResult, ByteOp, SlotId};
use crate::catalog::Script;
use crate::world::{MS, S};
use types::BLOCK;

/// Returns the name, description and script of every scenario in this file.
pub fn all() -> Vec<(&'static str, &'static str, Script)> {
    vec![
        (
            "compare-write-one-client",
            "compare-and-write across block boundaries, at the end of the file and beyond it",
            compare_write_one_client as Script,
        ),
        (
            "compare-write-race",
            "two clients compare-and-write the same value, in turn and concurrently, directly and through a \
             write proxy",
            compare_write_race as Script,
        ),
        (
            "compare-write-reply-lost",
            "the reply to a compare-and-write is lost, another client overwrites the block, and the write \
             proxy dies",
            compare_write_reply_lost as Script,
        ),
        (
            "compare-write-duplicate",
            "a compare-and-write fails, and a duplicate of its request arrives when the block holds the \
             expected value",
            compare_write_duplicate as Script,
        ),
    ]
}

fn compare(c: &mut Fixture, slot: SlotId, block: u32, from: u64, to: u64) -> Result<usize, String> {
    c.driver.begin(slot, AppOp::CompareWrite { file: 0, block, expected: vec![from], values: vec![to] })
}
fn expect_result(what: &str, found: &AppResult, expected: &AppResult) -> Result<(), String> {
    if found == expected { Ok(()) } else { Err(format!("{what}: expected {expected:?}, got {found:?}")) }
}

fn compare_write_one_client(mutant: Option<&str>) -> Result<(), String> {
    const FILE: u32 = 5;
    let mut c = setup(mutant)?;
    let (a, b) = (c.clients[0], c.clients[1]);
    let block = BLOCK as usize;
    // Two blocks and part of a third.
    let mut content: Vec<u8> = (0..2 * block + 100).map(|i| (i % 251) as u8).collect();
    c.driver.bytes(a, FILE, ByteOp::Write { at: Some(0), data: content.clone(), buffered: true })?;
    let try_it = |c: &mut Fixture, slot, at: usize, expected: Vec<u8>, with: u8| {
        let data = vec![with; expected.len()];
        c.driver.bytes(slot, FILE, ByteOp::CompareWrite { at: at as u64, expected, data })
    };
    for (slot, at, length) in
        [(a, 0, 7), (a, block - 3, 6), (b, 100, 2 * block - 50), (b, 2 * block + 90, 10), (a, 0, 4)]
    {
        let there = content[at..at + length].to_vec();
        let mut other = there.clone();
        other[length - 1] ^= 1;
        expect_result(
            "mismatch in the last byte",
            &try_it(&mut c, slot, at, other, 9)?,
            &AppResult::Differs(length as u64 - 1),
        )?;
        expect_result("matching content", &try_it(&mut c, slot, at, there, length as u8)?, &AppResult::Done)?;
        content[at..at + length].fill(length as u8);
    }
    let end = content.len();
    expect_result(
        "range across the end of the file",
        &try_it(&mut c, a, end - 4, vec![10; 8], 1)?,
        &AppResult::Differs(4),
    )?;
    expect_result(
        "range beyond the end of the file",
        &try_it(&mut c, b, end + 9, vec![0; 8], 1)?,
        &AppResult::Differs(0),
    )?;
    for slot in [a, b] {
        match c.driver.bytes(slot, FILE, ByteOp::Read { at: 0, length: end as u32 + 50 })? {
            AppResult::Bytes(found) if found == content => {}
            AppResult::Bytes(found) => {
                let at = found.iter().zip(&content).position(|(x, y)| x != y);
                return Err(format!("read {} bytes, expected {end}; first mismatch at {at:?}", found.len()));
            }
            other => return Err(format!("unexpected read result: {other:?}")),
        }
    }
    let nothing = ByteOp::CompareWrite { at: 0, expected: vec![], data: vec![] };
    let index = c.driver.begin(a, AppOp::Bytes { file: FILE, op: nothing })?;
    match c.driver.wait(index)? {
        AppResult::Failed(_) => c.driver.finish(),
        other => Err(format!("an empty compare-and-write must fail, got {other:?}")),
    }
}

/// Has both clients compare-and-write against `from`, checks that exactly one succeeds, and returns the winning value.
fn one_of_two(c: &mut Fixture, a: SlotId, b: SlotId, from: u64, at_once: bool) -> Result<u64, String> {
    let (x, y) = (c.driver.value(), c.driver.value());
    let first = compare(c, a, 1, from, x)?;
    if !at_once {
        expect_result("first of two compare-and-writes", &c.driver.wait(first)?, &AppResult::Done)?;
    }
    let second = compare(c, b, 1, from, y)?;
    let ends = (c.driver.wait(first)?, c.driver.wait(second)?);
    let winner = match ends {
        (AppResult::Done, AppResult::Differs(_)) => x,
        (AppResult::Differs(_), AppResult::Done) => y,
        other => return Err(format!("exactly one of two compare-and-writes must succeed, got {other:?}")),
    };
    expect_value("read of the winning value", c.driver.read(a, 0, 1)?, winner)?;
    Ok(winner)
}

fn compare_write_race(mutant: Option<&str>) -> Result<(), String> {
    let mut c = setup(mutant)?;
    let (a, b) = (c.clients[0], c.clients[1]);
    let mut from = c.driver.write(a, 0, 1)?;
    for shared in [false, true] {
        if shared {
            write_until_shared(&mut c, &[a, b])?;
        }
        let asked = c.driver.rule_count(|m| is_proxy_request(m.msg));
        for at_once in [false, true, false] {
            from = one_of_two(&mut c, a, b, from, at_once)?;
            from = one_of_two(&mut c, b, a, from, at_once)?;
        }
        if shared && asked.get() == 0 {
            return Err("no request went through a write proxy".into());
        }
        c.driver.run_for(3 * S);
    }
    c.driver.finish()
}

fn compare_write_reply_lost(mutant: Option<&str>) -> Result<(), String> {
    let mut c = setup(mutant)?;
    let (a, b) = (c.clients[0], c.clients[1]);
    let from = c.driver.write(a, 0, 1)?;
    let proxy = write_until_shared(&mut c, &[a, b])?;
    c.hold(move |_, to, m| to == a && is_proxy_reply(m));
    let (x, y) = (c.driver.value(), c.driver.value());
    let index = compare(&mut c, a, 1, from, x)?;
    c.driver.run_for(20 * MS);
    let next = compare(&mut c, b, 1, x, y)?;
    expect_result("compare-and-write on top of the first write", &c.driver.wait(next)?, &AppResult::Done)?;
    restart_proxy(&mut c, proxy);
    expect_result("retry of the write that had already been applied", &c.driver.wait(index)?, &AppResult::Done)?;
    expect_value("read of the later write", c.driver.read(b, 0, 1)?, y)?;
    c.driver.finish()
}

/// A client may have acted on a reported mismatch, so a duplicate of its request must never be applied.
fn compare_write_duplicate(mutant: Option<&str>) -> Result<(), String> {
    let mut c = setup(mutant)?;
    let (a, b) = (c.clients[0], c.clients[1]);
    c.driver.write(a, 0, 1)?;
    let proxy = write_until_shared(&mut c, &[a, b])?;
    let (x, y) = (c.driver.value(), c.driver.value());
    let answer = c.hold(move |_, to, m| to == a && is_proxy_reply(m));
    let index = compare(&mut c, a, 1, x, y)?;
    c.driver.run_for(20 * MS);
    let ask = c.hold(move |from, _, m| from == a && is_proxy_request(m));
    c.driver.run_for(600 * MS);
    c.driver.world.remove_rule(answer);
    c.driver.world.release(true, |_, to, _| to == a);
    match c.driver.wait(index)? {
        AppResult::Differs(_) => {}
        other => return Err(format!("expected a mismatch, got {other:?}")),
    }
    let write = c.driver.begin(b, AppOp::Write { file: 0, block: 1, values: vec![x], buffered: false })?;
    expect_result("write of the expected value", &c.driver.wait(write)?, &AppResult::Done)?;
    c.driver.world.remove_rule(ask);
    c.deliver("the duplicate request", a, proxy)?;
    c.driver.run_for(300 * MS);
    expect_value("read after the duplicate request", c.driver.read(b, 0, 1)?, x)?;
    c.driver.finish()
}
