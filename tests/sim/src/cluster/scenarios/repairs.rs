//! Scenarios that check that repairs terminate: the leftovers of one attempt must not block the next.

use super::super::servers::{FIRST_CS, MetaActor};
use super::fixture::{expect_value, setup};
use crate::actor::{AppOp, Role, SlotId};
use crate::catalog::Script;
use crate::disks::Tear;
use crate::world::{MS, S, Verdict};
use std::cell::Cell;
use std::rc::Rc;
use wire::{CsToMds, FromMds, MdsToCs, Msg, ToMds};

/// Returns the name, description and script of every scenario in this file.
pub fn all() -> Vec<(&'static str, &'static str, Script)> {
    vec![
        (
            "flush-and-a-dead-member",
            "a member's disk fails permanently while the file is idle, and a flush then needs replies from \
             all members",
            flush_and_a_dead_member as Script,
        ),
        (
            "outdated-replica-in-view",
            "a view is committed but its members are never resynced, so their servers hold older replicas \
             than it names",
            outdated_replica_in_view as Script,
        ),
        (
            "replacement-on-joining-server",
            "one of two members fails permanently while the only other server holds a joining replica",
            replacement_on_joining_server as Script,
        ),
        (
            "interrupted-resync",
            "a member stops during its resync and returns after the takeover has finished without it",
            interrupted_resync as Script,
        ),
        (
            "truncate-during-takeover",
            "a truncation removes a chunk while it is being taken over",
            truncate_during_takeover as Script,
        ),
        (
            "no-lease-between-two-attempts",
            "a merge is retried repeatedly, and no lease is granted between the attempts",
            no_lease_between_attempts as Script,
        ),
    ]
}

/// A server's report of unclean replicas must be cleared once they are repaired. Otherwise no member could be dropped
/// without a takeover, and a takeover that finds no tail keeps unresponsive members.
fn flush_and_a_dead_member(mutant: Option<&str>) -> Result<(), String> {
    let mut c = setup(mutant)?;
    let (writer, reader) = (c.clients[0], c.clients[1]);
    c.settled_write(writer, 0)?;
    c.driver.flush(writer, 0)?;
    c.power_cycle_all();
    let fences = c.driver.rule_count(|m| matches!(m.msg, Msg::MdsToCs(wire::MdsToCs::FenceChunk { .. })));
    for _ in 0..20 {
        c.driver.run_for(S);
        if fences.get() > 1000 {
            return Err("the chunk is taken over again and again".into());
        }
    }
    let value = c.settled_write(writer, 0)?;
    let seen = c.driver.read(reader, 0, 0)?;
    expect_value("read after the lease handover", seen, value)?;
    // The first server to register reported its replica as unclean before a leader had decided on it.
    let [_, dead, _] = c.three_members()?;
    c.driver.world.fail_disk(dead);
    c.driver.run_for(S);
    c.driver.flush(writer, 0)?;
    let seen = c.driver.read(reader, 0, 0)?;
    expect_value("read after the flush", seen, value)?;
    c.driver.finish()
}

/// The view chosen after a total power loss is committed before all its members are rebuilt. If the rebuild is
/// interrupted and the leader dies, the servers hold older replicas. These count as lost members and may be replaced.
fn outdated_replica_in_view(mutant: Option<&str>) -> Result<(), String> {
    let mut c = setup(mutant)?;
    let (writer, reader) = (c.clients[0], c.clients[1]);
    let value = c.settled_write(writer, 0)?;
    c.driver.flush(writer, 0)?;
    let seen = c.driver.read(reader, 0, 0)?;
    expect_value("read after the lease handover", seen, value)?;
    // Members that lack nothing would not be rebuilt.
    c.settled_write(writer, 1)?;
    let members = c.three_members()?;
    let outside = c.non_member(&members)?;
    // Leave only members as targets, and let only the authoritative replica's own replacement through.
    c.kill(&[outside]);
    let cs = c.driver.world.slots_of(Role::Cs);
    let own =
        move |to: SlotId, source: types::CsId| cs.iter().position(|s| *s == to) == Some((source.0 - FIRST_CS) as usize);
    let rule =
        c.hold(move |_, to, m| matches!(m, Msg::MdsToCs(MdsToCs::Replace { source, .. }) if !own(to, source.cs)));
    c.power_cycle_during_flush(writer, &members[1..])?;
    c.until_held("the rebuild from the authoritative replica", 60 * S)?;
    c.kill(&[outside]);
    c.driver.world.remove_rule(rule);
    c.driver.world.release(false, |_, _, _| true);
    let leader = c.leader()?;
    c.kill(&[leader]);
    c.start(&[leader]);
    let seen = c.driver.read(reader, 0, 0)?;
    expect_value("read of flushed data", seen, value)?;
    c.start(&[outside]);
    c.driver.finish()
}

/// A member stops during its rebuild, and the takeover finishes without it. It returns with its ring and a partial
/// replica while the chunk is idle.
fn interrupted_resync(mutant: Option<&str>) -> Result<(), String> {
    let mut c = setup(mutant)?;
    let writer = c.clients[0];
    c.settled_write(writer, 0)?;
    c.driver.flush(writer, 0)?;
    // A clean shutdown persists the stable record, so a later takeover finds no tail and keeps unresponsive members.
    let servers = c.cs.clone();
    servers.iter().for_each(|s| c.driver.world.stop(*s));
    c.driver.run_for(S);
    c.start(&servers);
    c.driver.run_for(3 * S);
    // Members that lack nothing would not be rebuilt.
    c.unflushed_write(writer, 1)?;
    let [_, second, third] = c.three_members()?;
    let filled = Rc::new(Cell::new(None));
    let first = filled.clone();
    let rule = c.hold(move |_, to, m| {
        if matches!(m, Msg::ReplicaData(_)) && first.get().is_none() {
            first.set(Some(to));
        }
        matches!(m, Msg::ReplicaData(_)) && first.get() == Some(to)
    });
    c.power_cycle_during_flush(writer, &[second, third])?;
    c.until_held("a rebuild to start", 60 * S)?;
    let half = filled.get().ok_or("no replica is being rebuilt")?;
    c.driver.world.stop(half);
    c.driver.run_until("the takeover to end", 20 * S, |s| {
        let world = &mut s.world;
        let servers = world.slots_of(Role::Mds);
        servers
            .into_iter()
            .any(|m| world.node::<MetaActor>(m).is_some_and(|m| m.0.is_leader() && m.0.tasks_in_progress() == 0))
    })?;
    c.driver.world.remove_rule(rule);
    c.driver.world.release(false, |_, _, _| true);
    c.start(&[half]);
    c.driver.finish()
}

/// A new leader starts takeovers before the writer has attached, and the writer's lease then continues. If the writer
/// truncates the file, a chunk is deleted in the middle of its takeover.
fn truncate_during_takeover(mutant: Option<&str>) -> Result<(), String> {
    let mut c = setup(mutant)?;
    let writer = c.clients[0];
    c.settled_write(writer, 0)?;
    c.settled_write(writer, 256)?;
    c.driver.flush(writer, 0)?;
    // Force a rebuild from authoritative replicas. A server that no longer has any of them never reports itself as
    // clean.
    c.power_cycle_all();
    c.driver.run_for(20 * S);
    c.settled_write(writer, 0)?;
    c.driver.run_for(5 * S);
    c.settled_write(writer, 0)?;
    let [one, _, _] = c.three_members()?;
    // The truncation is sent to the old leader and retried, but the new leader sees it only after starting its
    // takeovers.
    let unheard =
        c.hold(move |from, _, m| from == writer && matches!(m, Msg::ToMds(ToMds::Attach { .. } | ToMds::Meta { .. })));
    let cut = c.driver.begin(writer, AppOp::Truncate { file: 0, blocks: 1 })?;
    c.until_held("the truncate request", S)?;
    let fenced = c.driver.rule(|m| match m.msg {
        Msg::CsToMds(CsToMds::Fenced { .. }) => Verdict::Drop,
        _ => Verdict::Pass,
    });
    let fences = c.driver.rule_count(|m| matches!(m.msg, Msg::MdsToCs(MdsToCs::FenceChunk { .. })));
    let leader = c.leader()?;
    c.kill(&[leader]);
    let host = c.driver.world.slot(one).host;
    c.driver.power_off(&[host], Tear::None);
    c.driver.run_for(S);
    c.driver.world.power_on(host);
    c.driver.run_until("a takeover", 20 * S, |_| fences.get() > 0)?;
    c.driver.world.remove_rule(unheard);
    c.driver.wait(cut)?;
    c.driver.world.remove_rule(fenced);
    c.start(&[leader]);
    c.driver.finish()
}

/// A view at its minimum size loses a member. The replacement must go to the only remaining server, although a resync
/// is already running there.
fn replacement_on_joining_server(mutant: Option<&str>) -> Result<(), String> {
    let mut c = setup(mutant)?;
    let writer = c.clients[0];
    let value = c.settled_write(writer, 0)?;
    let members = c.three_members()?;
    let joiner = c.non_member(&members)?;
    let [_, dies, dead] = members;
    let held = c.hold(move |_, to, m| matches!(m, Msg::ReplicaData(_)) && to == joiner);
    c.kill(&[dead]);
    c.driver.write(writer, 0, 1)?;
    c.driver.run_until("the resync to start", 20 * S, |s| s.world.held() > 0)?;
    let fences = c.driver.rule_count(|m| matches!(m.msg, Msg::MdsToCs(MdsToCs::FenceChunk { .. })));
    c.driver.world.fail_disk(dies);
    // The server exits at the first record that it cannot store.
    c.driver.begin_write(writer, 0, 2)?;
    c.driver.run_for(200 * MS);
    let (index, _) = c.driver.begin_write(writer, 0, 2)?;
    c.driver.run_until("a takeover", 20 * S, |_| fences.get() > 0)?;
    c.driver.world.remove_rule(held);
    c.driver.wait(index)?;
    let seen = c.driver.read(writer, 0, 0)?;
    expect_value("read after the replacement", seen, value)?;
    c.start(&[dead]);
    c.driver.finish()
}

/// A takeover is still in progress between two attempts. A lease granted then would be revoked immediately.
fn no_lease_between_attempts(mutant: Option<&str>) -> Result<(), String> {
    let mut c = setup(mutant)?;
    let (writer, reader) = (c.clients[0], c.clients[1]);
    c.settled_write(writer, 0)?;
    let [a, b, _] = c.three_members()?;
    c.lose_writes(writer, &[a, b]);
    c.driver.begin_write(writer, 0, 0)?;
    c.driver.run_for(5 * MS);
    c.kill(&[writer]);
    // The other members apply each merge, so every retry starts with some replicas already merged.
    let rule = c.driver.rule(move |m| match m.msg {
        Msg::MdsToCs(MdsToCs::Converge { .. }) if m.to == a => Verdict::Drop,
        _ => Verdict::Pass,
    });
    let granted = |m: &Msg| matches!(m, Msg::FromMds(FromMds::Grant(_) | FromMds::MetaOk { grant: Some(_), .. }));
    let grants = c.driver.rule_count(move |m| granted(m.msg));
    let index = c.driver.begin(reader, AppOp::Read { file: 0, block: 0, count: 1 })?;
    c.driver.run_for(20 * S);
    if grants.get() > 0 {
        return Err(format!("{} leases were granted before the merge finished", grants.get()));
    }
    c.driver.world.remove_rule(rule);
    c.driver.wait(index)?;
    c.driver.finish()
}
