//! Scenarios about a member that does not reply to a lease holder because its process or its disk has stalled.

use super::fixture::{ensure, setup};
use crate::catalog::Script;
use crate::world::{MS, S};

/// Returns the name, description and script of every scenario in this file.
pub fn all() -> Vec<(&'static str, &'static str, Script)> {
    vec![
        (
            "member-unresponsive-to-all",
            "a server is paused; the leader probes it, and writes resume before it is declared dead",
            member_unresponsive_to_all as Script,
        ),
        (
            "brief-disk-stall",
            "a flush takes several seconds on one disk, and its replica stays in the view",
            brief_disk_stall as Script,
        ),
        (
            "old-tail-and-a-dead-client",
            "a client dies while a server is paused, and other clients' idle chunks keep their replicas",
            old_tail_and_a_dead_client as Script,
        ),
    ]
}

fn member_unresponsive_to_all(mutant: Option<&str>) -> Result<(), String> {
    let mut c = setup(mutant)?;
    let writer = c.clients[0];
    c.settled_write(writer, 0)?;
    let [_, silent, _] = c.three_members()?;
    let beats = c.driver.rule_count(move |m| m.from == silent && matches!(m.msg, wire::Msg::CsToMds(_)));
    c.driver.run_until("a heartbeat", S, |_| beats.get() > 0)?;
    c.driver.world.freeze(silent, 10 * S);
    let since = c.driver.world.now();
    c.driver.write(writer, 0, 0)?;
    let took = (c.driver.world.now() - since) / MS;
    ensure(took < 1600, format!("a write waited {took} ms"))?;
    c.driver.finish()
}

fn brief_disk_stall(mutant: Option<&str>) -> Result<(), String> {
    let mut c = setup(mutant)?;
    let writer = c.clients[0];
    c.unflushed_write(writer, 0)?;
    let (before, [_, slow, _]) = (c.first_chunk()?.members, c.three_members()?);
    let since = c.driver.world.now();
    c.driver.world.slot_mut(slow).disk.stuck_until = since + 5 * S;
    c.driver.flush(writer, 0)?;
    ensure(c.first_chunk()?.members == before, "the view has changed")?;
    ensure(c.driver.world.now() >= since + 5 * S, "the flush did not wait for the disk")?;
    // A disk that stays stalled is dropped from the view.
    c.unflushed_write(writer, 0)?;
    c.driver.world.slot_mut(slow).disk.stuck_until = since + 20 * S;
    c.driver.flush(writer, 0)?;
    ensure(c.driver.world.now() < since + 14 * S, "the flush waited too long for a stalled disk")?;
    c.driver.finish()
}

fn old_tail_and_a_dead_client(mutant: Option<&str>) -> Result<(), String> {
    let mut c = setup(mutant)?;
    let (writer, other) = (c.clients[0], c.clients[1]);
    // The members never hear that all of them have the record.
    c.hold(|_, _, m| matches!(m, wire::Msg::Data(wire::DataCtl::Stable(_))));
    c.driver.write(writer, 0, 0)?;
    let ino = c.first_chunk()?.ino;
    c.admin(crate::actor::AdminOp::SetReplicas(ino.0, (3, 2)))?;
    c.driver.run_for(S);
    let (before, [_, silent, _]) = (c.first_chunk()?.members, c.three_members()?);
    c.kill(&[other]);
    let fences = c.driver.rule_count(|m| matches!(m.msg, wire::Msg::MdsToCs(wire::MdsToCs::WitnessSession { .. })));
    c.driver.run_until("the dead client's session to be fenced", 40 * S, |_| fences.get() > 0)?;
    c.driver.world.freeze(silent, 4 * S);
    c.driver.run_for(6 * S);
    ensure(c.first_chunk()?.members == before, "the view has changed")?;
    c.driver.finish()
}
