//! Scenarios about a member that does not reply to a lease holder because its process or its disk has stalled.

use super::fixture::{ensure, expect_value, setup, setup_with};
use crate::catalog::Script;
use crate::cluster::ClusterConfig;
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
        (
            "reads-avoid-dead-member",
            "one member is silent and the others have been slow once, so reads go to the others first",
            reads_avoid_dead_member as Script,
        ),
        (
            "slow-survivor",
            "two of three servers are dead and the third pauses during a read, but the file stays readable",
            slow_survivor as Script,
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

fn reads_avoid_dead_member(mutant: Option<&str>) -> Result<(), String> {
    let mut c = setup(mutant)?;
    let reader = c.clients[0];
    let value = c.settled_write(reader, 0)?;
    c.driver.flush(reader, 0)?;
    let [dead, others @ ..] = c.three_members()?;
    c.driver.world.freeze(dead, 5 * S);
    others.into_iter().for_each(|slot| c.driver.world.freeze(slot, 300 * MS));
    c.driver.read(reader, 0, 0)?;
    c.driver.run_for(100 * MS);
    let since = c.driver.world.now();
    for _ in 0..10 {
        expect_value("read from the other members", c.driver.read(reader, 0, 0)?, value)?;
    }
    let took = (c.driver.world.now() - since) / MS;
    ensure(took < 250, format!("ten reads took {took} ms"))?;
    c.driver.finish()
}

fn slow_survivor(mutant: Option<&str>) -> Result<(), String> {
    // No spare server can replace a member.
    let mut c = setup_with(ClusterConfig { servers: 3, ..ClusterConfig::default() }, mutant)?;
    let (writer, other) = (c.clients[0], c.clients[1]);
    let value = c.settled_write(writer, 0)?;
    c.driver.flush(writer, 0)?;
    let [first, second, survivor] = c.three_members()?;
    c.kill(&[first, second]);
    c.driver.run_for(15 * S);
    expect_value("read from the survivor", c.driver.read(writer, 0, 0)?, value)?;
    for reader in [writer, other] {
        c.driver.world.freeze(survivor, 2 * S);
        expect_value("read during a pause", c.driver.read(reader, 0, 0)?, value)?;
    }
    c.start(&[first, second]);
    c.driver.finish()
}
