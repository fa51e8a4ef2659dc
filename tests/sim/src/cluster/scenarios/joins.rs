//! Scenarios about replicas that are resynced while their chunk is being written.

use super::fixture::{Fixture, ensure, expect_value, setup};
use crate::actor::{AppOp, SlotId};
use crate::block::Seen;
use crate::catalog::Script;
use crate::cluster::ChunkActor;
use crate::world::{MS, S, Verdict};
use types::InodeId;
use wire::{CsToMds, DataCtl, Msg, ToMds};

/// Returns the name, description and script of every scenario in this file.
pub fn all() -> Vec<(&'static str, &'static str, Script)> {
    vec![
        (
            "flush-while-join-is-committed",
            "a flush that the writer sends only to the old members is durable on the new one too",
            flush_while_join_is_committed as Script,
        ),
        (
            "case-02-joiner-behind-at-commit",
            "a joining replica has finished its resync but lacks a write that was acknowledged meanwhile",
            joiner_behind_at_commit as Script,
        ),
        (
            "join-ends-between-two-writers",
            "a writer's request to commit a join is applied after it has returned its lease",
            join_ends_between_two_writers as Script,
        ),
        (
            "copied-data-after-newer-write",
            "resync data arrives, twice, after the joining replica has received a newer write of the same block",
            copied_data_after_newer_write as Script,
        ),
        (
            "joiner-without-a-record-of-its-own",
            "an unreported append survives only on a replica that was resynced after it",
            joiner_without_a_record as Script,
        ),
        (
            "return-after-temporary-replacement",
            "a server returns after another server has temporarily replaced it",
            return_after_temporary_replacement as Script,
        ),
        ("join-after-deletion", "a join starts after its replica was deleted", join_after_deletion as Script),
        (
            "replacement-left-over",
            "a takeover's replacement is never committed, and the chunk is freed",
            left_over as Script,
        ),
    ]
}

/// No tombstone names the replacement, and the inventory for the new leader lists it while it may still be needed.
fn left_over(mutant: Option<&str>) -> Result<(), String> {
    let mut c = setup(mutant)?;
    let (writer, reader) = (c.clients[0], c.clients[1]);
    c.unflushed_write(writer, 0)?;
    c.driver.read(reader, 0, 0)?;
    let (members, chunk) = (c.three_members()?, c.first_chunk()?.id);
    let ([away, _, loses_power], outside) = (members, c.non_member(&members)?);
    c.kill(&[away, outside]);
    c.power_cycle(&[loses_power]);
    c.hold(|_, _, m| matches!(m, Msg::CsToMds(CsToMds::Replaced { .. }) | Msg::Data(DataCtl::JoinStart { .. })));
    c.driver.run_until("a replacement replica", 30 * S, |s| s.world.held() > 0)?;
    let leader = c.leader()?;
    c.kill(&[leader]);
    c.start(&[leader, away]);
    c.driver.run_for(5 * S);
    c.driver.truncate(writer, 0, 0)?;
    c.driver.run_for(15 * S);
    let server = c.driver.world.node::<ChunkActor>(loses_power).ok_or("the server is down")?;
    let left = server.0.replica(chunk).filter(|replica| replica.file != InodeId::NONE);
    ensure(left.is_none(), format!("the server keeps {left:?} outside its trash"))
}

/// The tombstone is gone by then, so a replica that the join created would stay until the server's next registration.
fn join_after_deletion(mutant: Option<&str>) -> Result<(), String> {
    let mut c = setup(mutant)?;
    let writer = c.clients[0];
    c.settled_write(writer, 0)?;
    let (members, chunk) = (c.three_members()?, c.first_chunk()?.id);
    let joiner = c.non_member(&members)?;
    let held = c.hold(|_, _, m| matches!(m, Msg::Data(DataCtl::JoinStart { .. })));
    c.kill(&members[2..]);
    c.driver.write(writer, 0, 1)?;
    c.driver.run_until("the join to start", 20 * S, |s| s.world.held() > 0)?;
    let deletions =
        c.driver.rule_count(move |m| m.from == joiner && matches!(m.msg, Msg::CsToMds(CsToMds::Deleted { .. })));
    c.driver.truncate(writer, 0, 0)?;
    c.driver.run_until("the deletion", 60 * S, |_| deletions.get() > 0)?;
    c.driver.run_for(S);
    c.driver.world.remove_rule(held);
    c.deliver("the start of the join", writer, joiner)?;
    c.driver.run_for(5 * S);
    let server = c.driver.world.node::<ChunkActor>(joiner).ok_or("the server is down")?;
    ensure(server.0.replica(chunk).is_none(), "the deleted replica was created again")
}

/// While one server is offline, another replaces it and then fails. The members' record of missed writes starts at that
/// second failure, so the first server lacks more than it lists.
fn return_after_temporary_replacement(mutant: Option<&str>) -> Result<(), String> {
    let mut c = setup(mutant)?;
    let writer = c.clients[0];
    c.settled_write(writer, 0)?;
    let members = c.three_members()?;
    let outside = c.non_member(&members)?;
    let [a, b, offline] = members;
    c.kill(&[offline]);
    c.settled_write(writer, 32)?;
    c.until_three_members("the replacement to join", 30 * S)?;
    c.settled_write(writer, 48)?;
    c.kill(&[outside]);
    c.settled_write(writer, 64)?;
    c.start(&[offline]);
    c.until_three_members("the first server to rejoin", 30 * S)?;
    for gone in [a, b] {
        c.partition(writer, &[gone]);
        c.driver.read(writer, 0, 32)?;
        c.driver.read(writer, 0, 48)?;
        c.heal_partition(writer, &[gone]);
    }
    c.driver.finish()
}

/// Kills one member and holds the resync data for its replacement. Returns the original members (the dead one last),
/// the joining replica and the holding rule.
fn begin_join(c: &mut Fixture) -> Result<([SlotId; 3], SlotId, u32), String> {
    let writer = c.clients[0];
    c.settled_write(writer, 0)?;
    let members = c.three_members()?;
    let joiner = c.non_member(&members)?;
    let [_, _, dead] = members;
    let held = c.hold(move |_, to, m| matches!(m, Msg::ReplicaData(_)) && to == joiner);
    c.kill(&[dead]);
    c.driver.write(writer, 0, 1)?;
    c.driver.run_until("the resync to start", 20 * S, |s| s.world.held() > 0)?;
    Ok((members, joiner, held))
}

/// A join committed before the replica has reached the barrier creates a member that lacks acknowledged writes. If the
/// other members then fail, it is the only one left.
fn joiner_behind_at_commit(mutant: Option<&str>) -> Result<(), String> {
    let mut c = setup(mutant)?;
    let (writer, reader) = (c.clients[0], c.clients[1]);
    let ([a, b, dead], joiner, held) = begin_join(&mut c)?;
    c.lose_writes(writer, &[joiner]);
    let value = c.driver.write(writer, 0, 0)?;
    c.driver.world.remove_rule(held);
    for from in [a, b] {
        c.driver.world.release(true, |x, to, _| x == from && to == joiner);
    }
    // Long enough to commit a premature join, but too short for the writer to announce a stable record that the joining
    // replica lacks.
    c.driver.run_for(30 * MS);
    c.kill(&[writer, a, b]);
    // Provide a server to which the surviving replica can be copied.
    c.start(&[dead]);
    let index = c.driver.begin(reader, AppOp::Read { file: 0, block: 0, count: 1 })?;
    // Wait past the writer's session expiry, so that any recovery possible without the two members has happened.
    c.driver.run_for(45 * S);
    c.start(&[a, b]);
    c.driver.wait(index)?;
    let seen = c.driver.read(reader, 0, 0)?;
    expect_value("read of a write acknowledged during a join", seen, value)?;
    c.driver.finish()
}

/// The commit request is based on what the first writer has seen. If a second writer starts before it is applied,
/// writes are acknowledged without the joining replica, which then becomes a member.
fn join_ends_between_two_writers(mutant: Option<&str>) -> Result<(), String> {
    let mut c = setup(mutant)?;
    let (first, second) = (c.clients[0], c.clients[1]);
    let (_, joiner, copying) = begin_join(&mut c)?;
    let returns = |m: &Msg| matches!(m, Msg::ToMds(ToMds::Return { .. }));
    let is_view_change = |m: &Msg| matches!(m, Msg::ToMds(ToMds::ViewChange { .. }));
    let returned = c.driver.rule_count(move |m| m.from == first && returns(m.msg));
    let held = c.hold(move |from, _, m| from == first && (returns(m) || is_view_change(m)));
    c.driver.world.remove_rule(copying);
    c.driver.world.release(true, |_, to, _| to == joiner);
    c.until_held("the request to commit the join", 5 * S)?;
    // Extend the file, so that returning the lease requires a commit.
    c.driver.write(first, 0, 2)?;
    let lossy = c.lose_writes(second, &[joiner]);
    let (write, value) = c.driver.begin_write(second, 0, 0)?;
    c.driver.run_until("the lease to be returned", 5 * S, |_| returned.get() > 0)?;

    // A commit takes 40 ms, and the join request arrives 30 ms after the lease return.
    let group = c.mds.clone();
    let within = move |from, to| group.contains(&from) && group.contains(&to);
    let slow = c.driver.rule(move |m| if within(m.from, m.to) { Verdict::Delay(20 * MS) } else { Verdict::Pass });
    c.driver.world.release(true, |_, _, m| returns(m));
    c.driver.run_for(30 * MS);
    c.driver.world.release(true, |_, _, m| is_view_change(m));
    c.until_three_members("the join to be committed", 200 * MS)?;
    ensure(c.driver.result(write).is_none(), "a member lacks an acknowledged write")?;

    [held, lossy, slow].into_iter().for_each(|rule| c.driver.world.remove_rule(rule));
    c.driver.wait(write)?;
    expect_value("read of the second writer's block", c.driver.read(first, 0, 0)?, value)?;
    c.driver.finish()
}

/// Resync data may be older than a write that the joining replica has received since. It must be stored only in blocks
/// that are still missing, however often it arrives.
fn copied_data_after_newer_write(mutant: Option<&str>) -> Result<(), String> {
    let mut c = setup(mutant)?;
    let (writer, reader) = (c.clients[0], c.clients[1]);
    let ([a, b, _], joiner, held) = begin_join(&mut c)?;
    let value = c.driver.write(writer, 0, 0)?;
    c.driver.run_for(50 * MS);
    c.driver.world.remove_rule(held);
    c.driver.rule(|m| match m.msg {
        Msg::ReplicaData(_) => Verdict::Double(300 * MS),
        _ => Verdict::Pass,
    });
    for from in [a, b] {
        c.driver.world.release(true, |x, to, _| x == from && to == joiner);
    }
    c.driver.run_for(3 * S);
    if !c.members()?.contains(&joiner) {
        return Err("scenario precondition failed: the joining replica did not become a member".into());
    }
    // Steer reads toward the new member.
    c.partition(reader, &[a]);
    let seen = c.driver.read(reader, 0, 0)?;
    expect_value("read after the join", seen, value)?;
    c.partition(writer, &[a, b]);
    c.driver.read(writer, 0, 0)?;
    c.driver.finish()
}

/// Until the lease holder reports it, the file size is known only from the latest record of the last chunk. A replica
/// that received no record itself must know it too, because it may be the only survivor.
fn joiner_without_a_record(mutant: Option<&str>) -> Result<(), String> {
    let mut c = setup(mutant)?;
    let (writer, reader) = (c.clients[0], c.clients[1]);
    c.driver.rule(move |m| match m.msg {
        Msg::ToMds(ToMds::Renew { .. }) if m.from == writer => Verdict::Drop,
        _ => Verdict::Pass,
    });
    let ([a, b, dead], joiner, held) = begin_join(&mut c)?;
    c.driver.world.remove_rule(held);
    c.driver.world.release(true, |_, to, _| to == joiner);
    c.driver.run_for(S);
    if !c.members()?.contains(&joiner) {
        return Err("scenario precondition failed: the joining replica did not become a member".into());
    }
    c.driver.flush(writer, 0)?;
    c.kill(&[writer, a, b]);
    c.start(&[dead]);
    for block in [0, 1] {
        match c.driver.read(reader, 0, block)? {
            Seen::Value(_) => {}
            other => return Err(format!("block {block}, written before the join: {other:?}")),
        }
    }
    c.driver.finish()
}

/// A takeover after a power loss relies on every member having every flushed write.
fn flush_while_join_is_committed(mutant: Option<&str>) -> Result<(), String> {
    let mut c = setup(mutant)?;
    let writer = c.clients[0];
    let (_, joiner, copying) = begin_join(&mut c)?;
    let commit = c.hold(move |from, _, m| from == writer && matches!(m, Msg::ToMds(ToMds::ViewChange { .. })));
    c.driver.world.remove_rule(copying);
    c.driver.world.release(true, |_, to, _| to == joiner);
    c.until_held("the request to commit the join", 5 * S)?;
    (0..2).try_for_each(|block| c.driver.write(writer, 0, block).map(drop))?;
    c.driver.flush(writer, 0)?;
    c.driver.world.remove_rule(commit);
    c.driver.world.release(true, |_, _, _| true);
    c.until_three_members("the commit", 5 * S)?;
    let chunk = c.first_chunk()?.id;
    let ends = c.driver.world.node::<ChunkActor>(joiner).and_then(|server| server.0.ends(chunk));
    let (last, _, durable) = ends.ok_or("the new member has no replica")?;
    ensure(durable == last, format!("the new member has flushed {durable} of {last} records"))?;
    c.driver.finish()
}
