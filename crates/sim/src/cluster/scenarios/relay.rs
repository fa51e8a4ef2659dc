//! Scenarios about records that are relayed from member to member.

use super::super::Shape;
use super::cast::{Cast, cast_as, must, same};
use crate::actor::{AppOp, SlotId};
use crate::kept::Script;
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
fn relaying(mutant: Option<&str>) -> Result<(Cast, SlotId, [SlotId; 3]), String> {
    let mut c = cast_as(Shape { relays: true, ..Shape::default() }, mutant)?;
    let writer = c.clients[0];
    c.settled_write(writer, 0)?;
    let members = c.three()?;
    Ok((c, writer, members))
}
/// Starts a write of blocks 0 and 1. Returns the operation and the value of block 1.
fn long(c: &mut Cast, writer: SlotId) -> Result<(usize, u64), String> {
    let values = [c.stage.value(), c.stage.value()];
    let op = AppOp::Write { file: 0, block: 0, values: values.to_vec(), buffered: false };
    Ok((c.stage.begin(writer, op)?, values[1]))
}

fn relayed(mutant: Option<&str>) -> Result<(), String> {
    let (mut c, writer, _) = relaying(mutant)?;
    let sent = c.stage.rule_count(move |m| m.from == writer && matches!(m.msg, Msg::Write(_) | Msg::Relay(_)));
    let (op, value) = long(&mut c, writer)?;
    c.stage.wait(op)?;
    must(sent.get() == 1, format!("a long record was sent {} times", sent.get()))?;
    c.stage.write(writer, 0, 2)?;
    must(sent.get() == 4, format!("a short record was sent {} times", sent.get() - 1))?;
    same("read of a relayed write", c.stage.read(c.clients[1], 0, 1)?, value)?;
    c.stage.finish()
}

fn relay_cut(mutant: Option<&str>) -> Result<(), String> {
    let (mut c, writer, members) = relaying(mutant)?;
    let [first, second, _] = members;
    c.hold(move |from, to, m| (from, to) == (first, second) && matches!(m, Msg::Relay(_)));
    let tried = c.stage.rule_count(move |m| m.from == writer && matches!(m.msg, Msg::Relay(_)));
    let reports = c.stage.rule_count(|m| matches!(m.msg, Msg::ToMds(ToMds::ViewChange { .. })));
    for _ in 0..100 {
        let (op, _) = long(&mut c, writer)?;
        c.stage.wait(op)?;
        c.stage.run_for(100 * MS);
    }
    must((2..10).contains(&tried.get()), format!("{} of 100 records were relayed", tried.get()))?;
    must(reports.get() == 0 && c.three()? == members, "a member was reported as failed")?;
    c.stage.finish()
}

fn relay_dies(mutant: Option<&str>) -> Result<(), String> {
    let (mut c, writer, [first, second, third]) = relaying(mutant)?;
    c.hold(move |from, _, m| from == first && matches!(m, Msg::Relay(_)));
    let (op, value) = long(&mut c, writer)?;
    c.until_held("the relay to the second member", S)?;
    c.stage.run_for(20 * MS);
    must(c.stage.answer(op).is_none(), "the write was acknowledged with only one member")?;
    c.kill(&[first]);
    c.stage.wait(op)?;
    let members = c.members()?;
    must(members.contains(&second) && members.contains(&third), "a member downstream of the dead one was dropped")?;
    same("read of a relayed and retransmitted write", c.stage.read(c.clients[1], 0, 1)?, value)?;
    c.start(&[first]);
    c.stage.finish()
}
