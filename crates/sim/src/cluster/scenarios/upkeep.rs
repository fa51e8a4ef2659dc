//! Scenarios about what happens to a cluster over the years: maintenance, tiers, slow links, deletions, other metadata servers.

use super::super::{Chunks, Metadata, Shape};
use super::cast::{Cast, cast, cast_as, must, same};
use crate::actor::{Operate, SlotId};
use crate::kept::Script;
use crate::world::{MS, S, Verdict};
use wire::{MdsToCs, Msg};

/// (name, what happens, script) of every scenario of this file.
pub fn all() -> Vec<(&'static str, &'static str, Script)> {
    vec![
        (
            "away-for-maintenance",
            "a server in maintenance is away for long: no other one gets its copies",
            away_for_maintenance as Script,
        ),
        (
            "to-another-tier",
            "a file with one copy is given another tier, and its first one again",
            to_another_tier as Script,
        ),
        (
            "join-over-a-slow-link",
            "filling a copy takes longer than any limit for joins",
            join_over_a_slow_link as Script,
        ),
        (
            "delete-of-an-old-leader",
            "an order to delete arrives when another metadata server leads",
            delete_of_an_old_leader as Script,
        ),
        (
            "trash-until-room-is-needed",
            "a removed chunk stays through a restart, and goes when the disk is full",
            trash_until_room_is_needed as Script,
        ),
        (
            "last-majority-stays",
            "one of the two metadata servers that run is asked to leave",
            last_majority_stays as Script,
        ),
    ]
}

fn away_for_maintenance(mutant: Option<&str>) -> Result<(), String> {
    let mut c = cast(mutant)?;
    c.settled_write(c.clients[0], 0)?;
    let [_, away, _] = c.three()?;
    c.operate(Operate::Maintain(c.id_of(away)?.0))?;
    c.stage.run_for(S);
    c.kill(&[away]);
    c.settled_write(c.clients[0], 0)?;
    c.stage.run_for(20 * S);
    must(c.members()?.len() == 2, "another server has got a copy")?;
    c.start(&[away]);
    c.until_three("its return", 5 * S)?;
    must(c.members()?.contains(&away), "it has not got its place back")?;
    c.stage.finish()
}

fn to_another_tier(mutant: Option<&str>) -> Result<(), String> {
    let mut c = cast_as(Shape { norm: 1, min: 1, changing: true, ..Shape::default() }, mutant)?;
    for tier in [0, 1, 0] {
        let value = c.settled_write(c.clients[0], 0)?;
        let ino = c.first_chunk()?.ino;
        c.operate(Operate::Tier(ino.0, tier))?;
        c.stage.run_for(5 * S);
        let members = c.members()?;
        must(members.len() == 1 && (members[0] == c.cs[3]) == (tier == 1), format!("tier {tier}: on {members:?}"))?;
        same("after a move", c.stage.read(c.clients[1], 0, 0)?, value)?;
    }
    c.stage.finish()
}

fn join_over_a_slow_link(mutant: Option<&str>) -> Result<(), String> {
    let mut c = cast(mutant)?;
    // Each is a piece of its own.
    for block in (0..128).step_by(2) {
        c.stage.write(c.clients[0], 0, block)?;
    }
    let recalls = c.stage.rule_count(|m| matches!(m.msg, Msg::FromMds(wire::FromMds::Recall { .. })));
    c.stage.rule(|m| if matches!(m.msg, Msg::Copy(_)) { Verdict::Delay(S) } else { Verdict::Pass });
    let [leaves, ..] = c.three()?;
    c.release(leaves)?;
    for _ in 0..20 {
        c.stage.write(c.clients[0], 0, 0)?;
        c.stage.run_for(S);
    }
    must(recalls.get() == 0, "the writer had to give its file back")?;
    c.until_left(leaves)?;
    c.stage.finish()
}

fn delete_of_an_old_leader(mutant: Option<&str>) -> Result<(), String> {
    let mut c = cast(mutant)?;
    c.settled_write(c.clients[0], 0)?;
    let (old, [server, ..]) = (c.leader()?, c.three()?);
    let rule = c.hold(|_, _, m| matches!(m, Msg::MdsToCs(MdsToCs::Delete { .. })));
    c.stage.truncate(c.clients[0], 0, 0)?;
    c.stage.run_for(2 * S);
    c.kill(&[old]);
    c.stage.run_for(5 * S);
    c.deliver("the order", old, server)?;
    c.stage.run_for(100 * MS);
    must(c.in_trash(server) == 0, "it was obeyed")?;
    c.stage.world.remove_rule(rule);
    c.stage.run_for(2 * S);
    must(c.in_trash(server) == 1, "the new leader was not obeyed")?;
    c.stage.finish()
}

fn trash_until_room_is_needed(mutant: Option<&str>) -> Result<(), String> {
    let mut c = cast(mutant)?;
    c.settled_write(c.clients[0], 0)?;
    let [server, ..] = c.three()?;
    c.stage.truncate(c.clients[0], 0, 0)?;
    c.stage.run_for(2 * S);
    c.kill(&[server]);
    c.start(&[server]);
    c.stage.run_for(5 * S);
    must(c.in_trash(server) == 1, "the chunk is not in the trash")?;
    same("what was cut off", c.stage.read(c.clients[1], 0, 0)?, 0)?;
    c.stage.world.slot_mut(server).disk.full_until = u64::MAX;
    c.stage.run_for(S);
    must(c.in_trash(server) == 0, "a full disk keeps its trash")?;
    c.stage.finish()
}

fn last_majority_stays(mutant: Option<&str>) -> Result<(), String> {
    let mut c = cast(mutant)?;
    let leader = c.leader()?;
    let others: Vec<usize> = (0..c.mds.len()).filter(|i| c.mds[*i] != leader).collect();
    c.kill(&[c.mds[others[0]]]);
    c.stage.run_for(3 * S);
    c.operate(Operate::Retire(others[1] as u32 + 1))?;
    c.stage.run_for(3 * S);
    let state = c.stage.world.node::<Metadata>(leader).ok_or("the leader has ended")?.0.state();
    must(state.members().filter(|(_, m)| !m.leaving).count() == 3, "it was not refused")?;
    c.settled_write(c.clients[0], 0)?;
    c.stage.finish()
}

impl Cast {
    fn in_trash(&mut self, server: SlotId) -> usize {
        self.stage.world.node::<Chunks>(server).map_or(0, |s| s.0.store().trash().count())
    }
}
