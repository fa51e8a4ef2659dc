//! Scenarios about records that are relayed from member to member.

use super::super::ClusterConfig;
use super::fixture::{Fixture, ensure, expect_value, setup_with};
use crate::actor::{AppOp, SlotId};
use crate::catalog::Script;
use crate::world::{MS, S};
use wire::{Msg, ToMds};

/// Returns the name, description and script of every scenario in this file.
pub fn all() -> Vec<(&'static str, &'static str, Script)> {
    vec![
        ("relayed", "the writer sends long records once, and short records once per member", relayed as Script),
        (
            "relay-cut",
            "two members cannot reach each other: writes continue, no member is reported, and relaying backs off",
            relay_cut as Script,
        ),
        (
            "relay-dies",
            "the first member dies with a record that the others lack, and they remain members",
            relay_dies as Script,
        ),
    ]
}

/// Sets up a writer that has received replies from all three members of its chunk.
fn relaying(mutant: Option<&str>) -> Result<(Fixture, SlotId, [SlotId; 3]), String> {
    let mut c = setup_with(ClusterConfig { relays: true, ..ClusterConfig::default() }, mutant)?;
    let writer = c.clients[0];
    c.settled_write(writer, 0)?;
    let members = c.three_members()?;
    Ok((c, writer, members))
}
/// Starts a write of blocks 0 and 1. Returns the operation and the value of block 1.
fn begin_long_write(c: &mut Fixture, writer: SlotId) -> Result<(usize, u64), String> {
    let values = [c.driver.value(), c.driver.value()];
    let op = AppOp::Write { file: 0, block: 0, values: values.to_vec(), buffered: false };
    Ok((c.driver.begin(writer, op)?, values[1]))
}

fn relayed(mutant: Option<&str>) -> Result<(), String> {
    let (mut c, writer, _) = relaying(mutant)?;
    let sent = c.driver.rule_count(move |m| m.from == writer && matches!(m.msg, Msg::Write(_) | Msg::Relay(_)));
    let (op, value) = begin_long_write(&mut c, writer)?;
    c.driver.wait(op)?;
    ensure(sent.get() == 1, format!("a long record was sent {} times", sent.get()))?;
    c.driver.write(writer, 0, 2)?;
    ensure(sent.get() == 4, format!("a short record was sent {} times", sent.get() - 1))?;
    expect_value("read of a relayed write", c.driver.read(c.clients[1], 0, 1)?, value)?;
    c.driver.finish()
}

fn relay_cut(mutant: Option<&str>) -> Result<(), String> {
    let (mut c, writer, members) = relaying(mutant)?;
    let [first, second, _] = members;
    c.hold(move |from, to, m| (from, to) == (first, second) && matches!(m, Msg::Relay(_)));
    let tried = c.driver.rule_count(move |m| m.from == writer && matches!(m.msg, Msg::Relay(_)));
    let reports = c.driver.rule_count(|m| matches!(m.msg, Msg::ToMds(ToMds::ViewChange { .. })));
    for _ in 0..100 {
        let (op, _) = begin_long_write(&mut c, writer)?;
        c.driver.wait(op)?;
        c.driver.run_for(100 * MS);
    }
    ensure((2..10).contains(&tried.get()), format!("{} of 100 records were relayed", tried.get()))?;
    ensure(reports.get() == 0 && c.three_members()? == members, "a member was reported as failed")?;
    c.driver.finish()
}

fn relay_dies(mutant: Option<&str>) -> Result<(), String> {
    let (mut c, writer, [first, second, third]) = relaying(mutant)?;
    c.hold(move |from, _, m| from == first && matches!(m, Msg::Relay(_)));
    let (op, value) = begin_long_write(&mut c, writer)?;
    c.until_held("the relay to the second member", S)?;
    c.driver.run_for(20 * MS);
    ensure(c.driver.result(op).is_none(), "the write was acknowledged with only one member")?;
    c.kill(&[first]);
    c.driver.wait(op)?;
    let members = c.members()?;
    ensure(members.contains(&second) && members.contains(&third), "a member downstream of the dead one was dropped")?;
    expect_value("read of a relayed and retransmitted write", c.driver.read(c.clients[1], 0, 1)?, value)?;
    c.start(&[first]);
    c.driver.finish()
}
