//! Scenarios about routine operations: maintenance, tiers, slow links, deletions and metadata server removal.

use super::super::{ChunkActor, ClusterConfig, MetaActor};
use super::fixture::{Fixture, ensure, expect_value, setup, setup_with};
use crate::actor::{AdminOp, SlotId};
use crate::catalog::Script;
use crate::world::{MS, S, Verdict};
use wire::{MdsToCs, Msg};

/// Returns the name, description and script of every scenario in this file.
pub fn all() -> Vec<(&'static str, &'static str, Script)> {
    vec![
        (
            "offline-for-maintenance",
            "a server in maintenance is offline for a long time, and its chunks are not re-replicated",
            offline_for_maintenance as Script,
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
            trash_until_space_is_needed as Script,
        ),
        (
            "last-majority-stays",
            "removing one of the two running metadata servers is rejected",
            last_majority_stays as Script,
        ),
    ]
}

fn offline_for_maintenance(mutant: Option<&str>) -> Result<(), String> {
    let mut c = setup(mutant)?;
    c.settled_write(c.clients[0], 0)?;
    let [_, offline, _] = c.three_members()?;
    c.admin(AdminOp::Maintain(c.id_of(offline)?.0))?;
    c.driver.run_for(S);
    c.kill(&[offline]);
    c.settled_write(c.clients[0], 0)?;
    c.driver.run_for(20 * S);
    ensure(c.members()?.len() == 2, "the chunk was re-replicated to another server")?;
    c.start(&[offline]);
    c.until_three_members("the server to rejoin", 5 * S)?;
    ensure(c.members()?.contains(&offline), "the server did not rejoin the view")?;
    c.driver.finish()
}

fn to_another_tier(mutant: Option<&str>) -> Result<(), String> {
    let mut c =
        setup_with(ClusterConfig { norm: 1, min: 1, membership_changes: true, ..ClusterConfig::default() }, mutant)?;
    for tier in [0, 1, 0] {
        let value = c.settled_write(c.clients[0], 0)?;
        let ino = c.first_chunk()?.ino;
        c.admin(AdminOp::SetTier(ino.0, tier))?;
        c.driver.run_for(5 * S);
        let members = c.members()?;
        ensure(members.len() == 1 && (members[0] == c.cs[3]) == (tier == 1), format!("tier {tier}: on {members:?}"))?;
        expect_value("read after a move", c.driver.read(c.clients[1], 0, 0)?, value)?;
    }
    c.driver.finish()
}

fn join_over_a_slow_link(mutant: Option<&str>) -> Result<(), String> {
    let mut c = setup(mutant)?;
    // Write every second block, so that each is transferred separately.
    for block in (0..128).step_by(2) {
        c.driver.write(c.clients[0], 0, block)?;
    }
    let recalls = c.driver.rule_count(|m| matches!(m.msg, Msg::FromMds(wire::FromMds::Recall { .. })));
    c.driver.rule(|m| if matches!(m.msg, Msg::ReplicaData(_)) { Verdict::Delay(S) } else { Verdict::Pass });
    let [leaves, ..] = c.three_members()?;
    c.release(leaves)?;
    for _ in 0..20 {
        c.driver.write(c.clients[0], 0, 0)?;
        c.driver.run_for(S);
    }
    ensure(recalls.get() == 0, "the writer's lease was recalled")?;
    c.until_left(leaves)?;
    c.driver.finish()
}

fn delete_of_an_old_leader(mutant: Option<&str>) -> Result<(), String> {
    let mut c = setup(mutant)?;
    c.settled_write(c.clients[0], 0)?;
    let (old, [server, ..]) = (c.leader()?, c.three_members()?);
    let rule = c.hold(|_, _, m| matches!(m, Msg::MdsToCs(MdsToCs::Delete { .. })));
    c.driver.truncate(c.clients[0], 0, 0)?;
    c.driver.run_for(2 * S);
    c.kill(&[old]);
    c.driver.run_for(5 * S);
    c.deliver("the delete request", old, server)?;
    c.driver.run_for(100 * MS);
    ensure(c.in_trash(server) == 0, "the former leader's delete request was executed")?;
    c.driver.world.remove_rule(rule);
    c.driver.run_for(2 * S);
    ensure(c.in_trash(server) == 1, "the new leader's delete request was not executed")?;
    c.driver.finish()
}

fn trash_until_space_is_needed(mutant: Option<&str>) -> Result<(), String> {
    let mut c = setup(mutant)?;
    c.settled_write(c.clients[0], 0)?;
    let [server, ..] = c.three_members()?;
    c.driver.truncate(c.clients[0], 0, 0)?;
    c.driver.run_for(2 * S);
    c.kill(&[server]);
    c.start(&[server]);
    c.driver.run_for(5 * S);
    ensure(c.in_trash(server) == 1, "the chunk is not in the trash")?;
    expect_value("read of the truncated block", c.driver.read(c.clients[1], 0, 0)?, 0)?;
    c.driver.world.slot_mut(server).disk.full_until = u64::MAX;
    c.driver.run_for(S);
    ensure(c.in_trash(server) == 0, "the trash was not purged on a full disk")?;
    c.driver.finish()
}

fn last_majority_stays(mutant: Option<&str>) -> Result<(), String> {
    let mut c = setup(mutant)?;
    let leader = c.leader()?;
    let others: Vec<usize> = (0..c.mds.len()).filter(|i| c.mds[*i] != leader).collect();
    c.kill(&[c.mds[others[0]]]);
    c.driver.run_for(3 * S);
    c.admin(AdminOp::Retire(others[1] as u32 + 1))?;
    c.driver.run_for(3 * S);
    let state = c.driver.world.node::<MetaActor>(leader).ok_or("the leader is not running")?.0.state();
    ensure(state.members().filter(|(_, m)| !m.leaving).count() == 3, "the removal was not rejected")?;
    c.settled_write(c.clients[0], 0)?;
    c.driver.finish()
}

impl Fixture {
    fn in_trash(&mut self, server: SlotId) -> usize {
        self.driver.world.node::<ChunkActor>(server).map_or(0, |s| s.0.store().trash().count())
    }
}
