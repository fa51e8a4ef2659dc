//! Scenarios about a member that does not reply to a lease holder: how the failure is confirmed, and how many replicas
//! are dropped.

use super::super::CHUNK_BLOCKS;
use super::cast::{cast, must};
use crate::kept::Script;
use crate::world::{MS, S};

/// Returns the name, description and script of every scenario in this file.
pub fn all() -> Vec<(&'static str, &'static str, Script)> {
    vec![
        (
            "member-unresponsive-to-all",
            "a server is paused; the leader probes it, and writes resume before it is declared dead",
            silent_for_everybody as Script,
        ),
        (
            "brief-disk-stall",
            "a flush takes several seconds on one disk, and its replica stays in the view",
            disk_holds_its_breath as Script,
        ),
        (
            "member-unreachable-for-one-client",
            "one client cannot reach a healthy server, which loses at most 16 replicas at a time",
            silent_for_one_holder as Script,
        ),
        (
            "old-tail-and-a-dead-client",
            "a client dies while a server is paused, and other clients' idle chunks keep their replicas",
            old_tail_and_a_dead_client as Script,
        ),
    ]
}

fn silent_for_everybody(mutant: Option<&str>) -> Result<(), String> {
    let mut c = cast(mutant)?;
    let writer = c.clients[0];
    c.settled_write(writer, 0)?;
    let [_, silent, _] = c.three()?;
    let beats = c.stage.rule_count(move |m| m.from == silent && matches!(m.msg, wire::Msg::CsToMds(_)));
    c.stage.run_until("a heartbeat", S, |_| beats.get() > 0)?;
    c.stage.world.freeze(silent, 10 * S);
    let since = c.stage.world.now();
    c.stage.write(writer, 0, 0)?;
    let took = (c.stage.world.now() - since) / MS;
    must(took < 1600, format!("a write waited {took} ms"))?;
    c.stage.finish()
}

fn disk_holds_its_breath(mutant: Option<&str>) -> Result<(), String> {
    let mut c = cast(mutant)?;
    let writer = c.clients[0];
    c.settled_write(writer, 0)?;
    let (before, [_, slow, _]) = (c.first_chunk()?.members, c.three()?);
    let since = c.stage.world.now();
    c.stage.world.slot_mut(slow).disk.stuck_until = since + 5 * S;
    c.stage.flush(writer, 0)?;
    must(c.first_chunk()?.members == before, "the view has changed")?;
    must(c.stage.world.now() >= since + 5 * S, "the flush did not wait for the disk")?;
    // A disk that stays stalled is dropped from the view.
    c.settled_write(writer, 0)?;
    c.stage.world.slot_mut(slow).disk.stuck_until = since + 20 * S;
    c.stage.flush(writer, 0)?;
    must(c.stage.world.now() < since + 14 * S, "the flush waited too long for a stalled disk")?;
    c.stage.finish()
}

fn silent_for_one_holder(mutant: Option<&str>) -> Result<(), String> {
    let mut c = cast(mutant)?;
    let (writer, server) = (c.clients[0], c.cs[3]);
    let blocks = || (0..40).map(|chunk| chunk * CHUNK_BLOCKS);
    blocks().try_for_each(|block| c.stage.write(writer, 0, block).map(drop))?;
    c.stage.run_for(S);
    c.first_chunk()?;
    let (before, cs) = (c.stage.system.survey.chunks().to_vec(), c.id_of(server)?);
    c.stage.cut(writer, server);
    blocks().try_for_each(|block| c.stage.begin_write(writer, 0, block).map(drop))?;
    c.stage.run_for(6 * S);
    c.first_chunk()?;
    let both = before.iter().zip(c.stage.system.survey.chunks());
    let lost = both.filter(|(a, b)| a.members.iter().any(|m| m.cs == cs && !b.members.contains(m))).count();
    must(lost == 16, format!("the server lost {lost} replicas, expected 16"))?;
    c.stage.finish()
}

fn old_tail_and_a_dead_client(mutant: Option<&str>) -> Result<(), String> {
    let mut c = cast(mutant)?;
    let (writer, other) = (c.clients[0], c.clients[1]);
    // The members never hear that all of them have the record.
    c.hold(|_, _, m| matches!(m, wire::Msg::Data(wire::DataCtl::Stable(_))));
    c.stage.write(writer, 0, 0)?;
    let ino = c.first_chunk()?.ino;
    c.operate(crate::actor::Operate::Copies(ino.0, (3, 2)))?;
    c.stage.run_for(S);
    let (before, [_, silent, _]) = (c.first_chunk()?.members, c.three()?);
    c.kill(&[other]);
    let fences = c.stage.rule_count(|m| matches!(m.msg, wire::Msg::MdsToCs(wire::MdsToCs::FenceSession { .. })));
    c.stage.run_until("the dead client's session to be fenced", 40 * S, |_| fences.get() > 0)?;
    c.stage.world.freeze(silent, 4 * S);
    c.stage.run_for(6 * S);
    must(c.first_chunk()?.members == before, "the view has changed")?;
    c.stage.finish()
}
