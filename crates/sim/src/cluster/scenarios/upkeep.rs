//! Scenarios about routine operations: maintenance, tiers, slow links, deletions and metadata server removal.

use super::super::{Chunks, Metadata, Shape};
use super::cast::{Cast, cast, cast_as, must, same};
use crate::actor::{Operate, SlotId};
use crate::kept::Script;
use crate::world::{MS, S, Verdict};
use wire::{MdsToCs, Msg};

/// Returns the name, description and script of every scenario in this file.
pub fn all() -> Vec<(&'static str, &'static str, Script)> {
    vec![
        (
            "offline-for-maintenance",
            "a server in maintenance is offline for a long time, and its chunks are not re-replicated",
            away_for_maintenance as Script,
        ),
        ("to-another-tier", "a file with one replica moves to another tier and back", to_another_tier as Script),
        ("join-over-a-slow-link", "a resync takes longer than any join timeout", join_over_a_slow_link as Script),
        (
            "delete-of-an-old-leader",
            "a delete request from a former leader arrives after a new one was elected",
            delete_of_an_old_leader as Script,
        ),
        (
            "trash-until-space-is-needed",
            "a deleted chunk stays in the trash across a restart and is purged when the disk is full",
            trash_until_room_is_needed as Script,
        ),
        (
            "last-majority-stays",
            "removing one of the two running metadata servers is rejected",
            last_majority_stays as Script,
        ),
    ]
}

fn away_for_maintenance(mutant: Option<&str>) -> Result<(), String> {
    let mut c = cast(mutant)?;
    c.settled_write(c.clients[0], 0)?;
    let [_, offline, _] = c.three()?;
    c.operate(Operate::Maintain(c.id_of(offline)?.0))?;
    c.stage.run_for(S);
    c.kill(&[offline]);
    c.settled_write(c.clients[0], 0)?;
    c.stage.run_for(20 * S);
    must(c.members()?.len() == 2, "the chunk was re-replicated to another server")?;
    c.start(&[offline]);
    c.until_three("the server to rejoin", 5 * S)?;
    must(c.members()?.contains(&offline), "the server did not rejoin the view")?;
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
        same("read after a move", c.stage.read(c.clients[1], 0, 0)?, value)?;
    }
    c.stage.finish()
}

fn join_over_a_slow_link(mutant: Option<&str>) -> Result<(), String> {
    let mut c = cast(mutant)?;
    // Write every second block, so that each is transferred separately.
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
    must(recalls.get() == 0, "the writer's lease was recalled")?;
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
    c.deliver("the delete request", old, server)?;
    c.stage.run_for(100 * MS);
    must(c.in_trash(server) == 0, "the former leader's delete request was executed")?;
    c.stage.world.remove_rule(rule);
    c.stage.run_for(2 * S);
    must(c.in_trash(server) == 1, "the new leader's delete request was not executed")?;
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
    same("read of the truncated block", c.stage.read(c.clients[1], 0, 0)?, 0)?;
    c.stage.world.slot_mut(server).disk.full_until = u64::MAX;
    c.stage.run_for(S);
    must(c.in_trash(server) == 0, "the trash was not purged on a full disk")?;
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
    let state = c.stage.world.node::<Metadata>(leader).ok_or("the leader is not running")?.0.state();
    must(state.members().filter(|(_, m)| !m.leaving).count() == 3, "the removal was not rejected")?;
    c.settled_write(c.clients[0], 0)?;
    c.stage.finish()
}

impl Cast {
    fn in_trash(&mut self, server: SlotId) -> usize {
        self.stage.world.node::<Chunks>(server).map_or(0, |s| s.0.store().trash().count())
    }
}
