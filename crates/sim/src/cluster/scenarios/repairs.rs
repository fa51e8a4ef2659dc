//! Scenarios that check that repairs terminate: the leftovers of one attempt must not block the next.

use super::super::servers::{FIRST_CS, Metadata};
use super::cast::{cast, same};
use crate::actor::{AppOp, Role, SlotId};
use crate::disks::Tear;
use crate::kept::Script;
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
            older_copy_in_place as Script,
        ),
        (
            "replacement-on-joining-server",
            "one of two members fails permanently while the only other server holds a joining replica",
            replacement_on_the_joiner as Script,
        ),
        (
            "interrupted-resync",
            "a member stops during its resync and returns after the takeover has finished without it",
            filled_by_half as Script,
        ),
        (
            "truncate-during-takeover",
            "a truncation removes a chunk while it is being taken over",
            cut_while_taken_over as Script,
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
    let mut c = cast(mutant)?;
    let (writer, reader) = (c.clients[0], c.clients[1]);
    c.settled_write(writer, 0)?;
    c.stage.flush(writer, 0)?;
    c.power_of_all();
    c.stage.run_for(20 * S);
    let value = c.settled_write(writer, 0)?;
    let seen = c.stage.read(reader, 0, 0)?;
    same("read after the lease handover", seen, value)?;
    // The first server to register reported its replica as unclean before a leader had decided on it.
    let [_, dead, _] = c.three()?;
    c.stage.world.fail_disk(dead);
    c.stage.run_for(S);
    c.stage.flush(writer, 0)?;
    let seen = c.stage.read(reader, 0, 0)?;
    same("read after the flush", seen, value)?;
    c.stage.finish()
}

/// The view chosen after a total power loss is committed before all its members are rebuilt. If the rebuild is
/// interrupted and the leader dies, the servers hold older replicas. These count as lost members and may be replaced.
fn older_copy_in_place(mutant: Option<&str>) -> Result<(), String> {
    let mut c = cast(mutant)?;
    let (writer, reader) = (c.clients[0], c.clients[1]);
    let value = c.settled_write(writer, 0)?;
    c.stage.flush(writer, 0)?;
    let seen = c.stage.read(reader, 0, 0)?;
    same("read after the lease handover", seen, value)?;
    let members = c.three()?;
    let outside = c.outsider(&members)?;
    // Leave only members as targets, and let only the authoritative replica's own replacement through.
    c.kill(&[outside]);
    let cs = c.stage.world.slots_of(Role::Cs);
    let own =
        move |to: SlotId, source: types::CsId| cs.iter().position(|s| *s == to) == Some((source.0 - FIRST_CS) as usize);
    let rule =
        c.hold(move |_, to, m| matches!(m, Msg::MdsToCs(MdsToCs::Replace { source, .. }) if !own(to, source.cs)));
    c.power_of_all();
    c.until_held("the rebuild from the authoritative replica", 60 * S)?;
    c.kill(&[outside]);
    c.stage.world.remove_rule(rule);
    c.stage.world.release(false, |_, _, _| true);
    let leader = c.leader()?;
    c.kill(&[leader]);
    c.start(&[leader]);
    let seen = c.stage.read(reader, 0, 0)?;
    same("read of flushed data", seen, value)?;
    c.start(&[outside]);
    c.stage.finish()
}

/// A member stops during its rebuild, and the takeover finishes without it. It returns with its ring and a partial
/// replica while the chunk is idle.
fn filled_by_half(mutant: Option<&str>) -> Result<(), String> {
    let mut c = cast(mutant)?;
    let writer = c.clients[0];
    c.settled_write(writer, 0)?;
    c.stage.flush(writer, 0)?;
    // A clean shutdown persists the stable record, so a later takeover finds no tail and keeps unresponsive members.
    let servers = c.cs.clone();
    servers.iter().for_each(|s| c.stage.world.stop(*s));
    c.stage.run_for(S);
    c.start(&servers);
    c.stage.run_for(3 * S);
    let filled = Rc::new(Cell::new(None));
    let first = filled.clone();
    let rule = c.hold(move |_, to, m| {
        if matches!(m, Msg::Copy(_)) && first.get().is_none() {
            first.set(Some(to));
        }
        matches!(m, Msg::Copy(_)) && first.get() == Some(to)
    });
    c.power_of_all();
    c.until_held("a rebuild to start", 60 * S)?;
    let half = filled.get().ok_or("no replica is being rebuilt")?;
    c.stage.world.stop(half);
    c.stage.run_until("the takeover to end", 20 * S, |s| {
        let world = &mut s.world;
        let servers = world.slots_of(Role::Mds);
        servers.into_iter().any(|m| world.node::<Metadata>(m).is_some_and(|m| m.0.leads() && m.0.busy() == 0))
    })?;
    c.stage.world.remove_rule(rule);
    c.stage.world.release(false, |_, _, _| true);
    c.start(&[half]);
    c.stage.finish()
}

/// A new leader starts takeovers before the writer has attached, and the writer's lease then continues. If the writer
/// truncates the file, a chunk is deleted in the middle of its takeover.
fn cut_while_taken_over(mutant: Option<&str>) -> Result<(), String> {
    let mut c = cast(mutant)?;
    let writer = c.clients[0];
    c.settled_write(writer, 0)?;
    c.settled_write(writer, 256)?;
    c.stage.flush(writer, 0)?;
    // Force a rebuild from authoritative replicas. A server that no longer has any of them never reports itself as
    // clean.
    c.power_of_all();
    c.stage.run_for(20 * S);
    c.settled_write(writer, 0)?;
    c.stage.run_for(5 * S);
    c.settled_write(writer, 0)?;
    let [one, _, _] = c.three()?;
    // The truncation is sent to the old leader and retried, but the new leader sees it only after starting its
    // takeovers.
    let unheard =
        c.hold(move |from, _, m| from == writer && matches!(m, Msg::ToMds(ToMds::Attach { .. } | ToMds::Meta { .. })));
    let cut = c.stage.begin(writer, AppOp::Truncate { file: 0, blocks: 1 })?;
    c.until_held("the truncate request", S)?;
    let fenced = c.stage.rule(|m| match m.msg {
        Msg::CsToMds(CsToMds::Fenced { .. }) => Verdict::Drop,
        _ => Verdict::Pass,
    });
    let fences = c.stage.rule_count(|m| matches!(m.msg, Msg::MdsToCs(MdsToCs::FenceChunk { .. })));
    let leader = c.leader()?;
    c.kill(&[leader]);
    let host = c.stage.world.slot(one).host;
    c.stage.power_off(&[host], Tear::None);
    c.stage.run_for(S);
    c.stage.world.power_on(host);
    c.stage.run_until("a takeover", 20 * S, |_| fences.get() > 0)?;
    c.stage.world.remove_rule(unheard);
    c.stage.wait(cut)?;
    c.stage.world.remove_rule(fenced);
    c.start(&[leader]);
    c.stage.finish()
}

/// A view at its minimum size loses a member. The replacement must go to the only remaining server, although a resync
/// is already running there.
fn replacement_on_the_joiner(mutant: Option<&str>) -> Result<(), String> {
    let mut c = cast(mutant)?;
    let writer = c.clients[0];
    let value = c.settled_write(writer, 0)?;
    let members = c.three()?;
    let joiner = c.outsider(&members)?;
    let [_, dies, dead] = members;
    let held = c.hold(move |_, to, m| matches!(m, Msg::Copy(_)) && to == joiner);
    c.kill(&[dead]);
    c.stage.write(writer, 0, 1)?;
    c.stage.run_until("the resync to start", 20 * S, |s| s.world.held() > 0)?;
    let fences = c.stage.rule_count(|m| matches!(m.msg, Msg::MdsToCs(MdsToCs::FenceChunk { .. })));
    c.stage.world.fail_disk(dies);
    // The server exits at the first record that it cannot store.
    c.stage.begin_write(writer, 0, 2)?;
    c.stage.run_for(200 * MS);
    let (index, _) = c.stage.begin_write(writer, 0, 2)?;
    c.stage.run_until("a takeover", 20 * S, |_| fences.get() > 0)?;
    c.stage.world.remove_rule(held);
    c.stage.wait(index)?;
    let seen = c.stage.read(writer, 0, 0)?;
    same("read after the replacement", seen, value)?;
    c.start(&[dead]);
    c.stage.finish()
}

/// A takeover is still in progress between two attempts. A lease granted then would be revoked immediately.
fn no_lease_between_attempts(mutant: Option<&str>) -> Result<(), String> {
    let mut c = cast(mutant)?;
    let (writer, reader) = (c.clients[0], c.clients[1]);
    c.settled_write(writer, 0)?;
    let [a, b, _] = c.three()?;
    c.lose_writes(writer, &[a, b]);
    c.stage.begin_write(writer, 0, 0)?;
    c.stage.run_for(5 * MS);
    c.kill(&[writer]);
    // The other members apply each merge, so every retry starts with some replicas already merged.
    let rule = c.stage.rule(move |m| match m.msg {
        Msg::MdsToCs(MdsToCs::Converge { .. }) if m.to == a => Verdict::Drop,
        _ => Verdict::Pass,
    });
    let granted = |m: &Msg| matches!(m, Msg::FromMds(FromMds::Grant(_) | FromMds::MetaOk { grant: Some(_), .. }));
    let grants = c.stage.rule_count(move |m| granted(m.msg));
    let index = c.stage.begin(reader, AppOp::Read { file: 0, block: 0, count: 1 })?;
    c.stage.run_for(20 * S);
    if grants.get() > 0 {
        return Err(format!("{} leases were granted before the merge finished", grants.get()));
    }
    c.stage.world.remove_rule(rule);
    c.stage.wait(index)?;
    c.stage.finish()
}
