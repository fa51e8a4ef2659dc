//! Scenarios about replicas that are resynced while their chunk is being written.

use super::cast::{Cast, cast, must, same};
use crate::actor::{AppOp, SlotId};
use crate::block::Seen;
use crate::kept::Script;
use crate::world::{MS, S, Verdict};
use wire::{Msg, ToMds};

/// Returns the name, description and script of every scenario in this file.
pub fn all() -> Vec<(&'static str, &'static str, Script)> {
    vec![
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
            place_taken_meanwhile as Script,
        ),
    ]
}

/// While one server is offline, another replaces it and then fails. The members' record of missed writes starts at that
/// second failure, so the first server lacks more than it lists.
fn place_taken_meanwhile(mutant: Option<&str>) -> Result<(), String> {
    let mut c = cast(mutant)?;
    let writer = c.clients[0];
    c.settled_write(writer, 0)?;
    let members = c.three()?;
    let outside = c.outsider(&members)?;
    let [a, b, offline] = members;
    c.kill(&[offline]);
    c.settled_write(writer, 32)?;
    c.until_three("the replacement to join", 30 * S)?;
    c.settled_write(writer, 48)?;
    c.kill(&[outside]);
    c.settled_write(writer, 64)?;
    c.start(&[offline]);
    c.until_three("the first server to rejoin", 30 * S)?;
    for gone in [a, b] {
        c.cut_off(writer, &[gone]);
        c.stage.read(writer, 0, 32)?;
        c.stage.read(writer, 0, 48)?;
        c.mend_off(writer, &[gone]);
    }
    c.stage.finish()
}

/// Kills one member and holds the resync data for its replacement. Returns the original members (the dead one last),
/// the joining replica and the holding rule.
fn begin_join(c: &mut Cast) -> Result<([SlotId; 3], SlotId, u32), String> {
    let writer = c.clients[0];
    c.settled_write(writer, 0)?;
    let members = c.three()?;
    let joiner = c.outsider(&members)?;
    let [_, _, dead] = members;
    let held = c.hold(move |_, to, m| matches!(m, Msg::Copy(_)) && to == joiner);
    c.kill(&[dead]);
    c.stage.write(writer, 0, 1)?;
    c.stage.run_until("the resync to start", 20 * S, |s| s.world.held() > 0)?;
    Ok((members, joiner, held))
}

/// A join committed before the replica has reached the barrier creates a member that lacks acknowledged writes. If the
/// other members then fail, it is the only one left.
fn joiner_behind_at_commit(mutant: Option<&str>) -> Result<(), String> {
    let mut c = cast(mutant)?;
    let (writer, reader) = (c.clients[0], c.clients[1]);
    let ([a, b, dead], joiner, held) = begin_join(&mut c)?;
    c.lose_writes(writer, &[joiner]);
    let value = c.stage.write(writer, 0, 0)?;
    c.stage.world.remove_rule(held);
    for from in [a, b] {
        c.stage.world.release(true, |x, to, _| x == from && to == joiner);
    }
    // Long enough to commit a premature join, but too short for the writer to announce a stable record that the joining
    // replica lacks.
    c.stage.run_for(30 * MS);
    c.kill(&[writer, a, b]);
    // Provide a server to which the surviving replica can be copied.
    c.start(&[dead]);
    let index = c.stage.begin(reader, AppOp::Read { file: 0, block: 0, count: 1 })?;
    // Wait past the writer's session expiry, so that any recovery possible without the two members has happened.
    c.stage.run_for(45 * S);
    c.start(&[a, b]);
    c.stage.wait(index)?;
    let seen = c.stage.read(reader, 0, 0)?;
    same("read of a write acknowledged during a join", seen, value)?;
    c.stage.finish()
}

/// The commit request is based on what the first writer has seen. If a second writer starts before it is applied,
/// writes are acknowledged without the joining replica, which then becomes a member.
fn join_ends_between_two_writers(mutant: Option<&str>) -> Result<(), String> {
    let mut c = cast(mutant)?;
    let (first, second) = (c.clients[0], c.clients[1]);
    let (_, joiner, copying) = begin_join(&mut c)?;
    let returns = |m: &Msg| matches!(m, Msg::ToMds(ToMds::Return { .. }));
    let is_view_change = |m: &Msg| matches!(m, Msg::ToMds(ToMds::ViewChange { .. }));
    let returned = c.stage.rule_count(move |m| m.from == first && returns(m.msg));
    let held = c.hold(move |from, _, m| from == first && (returns(m) || is_view_change(m)));
    c.stage.world.remove_rule(copying);
    c.stage.world.release(true, |_, to, _| to == joiner);
    c.until_held("the request to commit the join", 5 * S)?;
    // Extend the file, so that returning the lease requires a commit.
    c.stage.write(first, 0, 2)?;
    let lossy = c.lose_writes(second, &[joiner]);
    let (write, value) = c.stage.begin_write(second, 0, 0)?;
    c.stage.run_until("the lease to be returned", 5 * S, |_| returned.get() > 0)?;

    // A commit takes 40 ms, and the join request arrives 30 ms after the lease return.
    let group = c.mds.clone();
    let within = move |from, to| group.contains(&from) && group.contains(&to);
    let slow = c.stage.rule(move |m| if within(m.from, m.to) { Verdict::Delay(20 * MS) } else { Verdict::Pass });
    c.stage.world.release(true, |_, _, m| returns(m));
    c.stage.run_for(30 * MS);
    c.stage.world.release(true, |_, _, m| is_view_change(m));
    c.until_three("the join to be committed", 200 * MS)?;
    must(c.stage.answer(write).is_none(), "a member lacks an acknowledged write")?;

    [held, lossy, slow].into_iter().for_each(|rule| c.stage.world.remove_rule(rule));
    c.stage.wait(write)?;
    same("read of the second writer's block", c.stage.read(first, 0, 0)?, value)?;
    c.stage.finish()
}

/// Resync data may be older than a write that the joining replica has received since. It must be stored only in blocks
/// that are still missing, however often it arrives.
fn copied_data_after_newer_write(mutant: Option<&str>) -> Result<(), String> {
    let mut c = cast(mutant)?;
    let (writer, reader) = (c.clients[0], c.clients[1]);
    let ([a, b, _], joiner, held) = begin_join(&mut c)?;
    let value = c.stage.write(writer, 0, 0)?;
    c.stage.run_for(50 * MS);
    c.stage.world.remove_rule(held);
    c.stage.rule(|m| match m.msg {
        Msg::Copy(_) => Verdict::Double(300 * MS),
        _ => Verdict::Pass,
    });
    for from in [a, b] {
        c.stage.world.release(true, |x, to, _| x == from && to == joiner);
    }
    c.stage.run_for(3 * S);
    if !c.members()?.contains(&joiner) {
        return Err("scenario precondition failed: the joining replica did not become a member".into());
    }
    // Steer reads toward the new member.
    c.cut_off(reader, &[a]);
    let seen = c.stage.read(reader, 0, 0)?;
    same("read after the join", seen, value)?;
    c.cut_off(writer, &[a, b]);
    c.stage.read(writer, 0, 0)?;
    c.stage.finish()
}

/// Until the lease holder reports it, the file size is known only from the latest record of the last chunk. A replica
/// that received no record itself must know it too, because it may be the only survivor.
fn joiner_without_a_record(mutant: Option<&str>) -> Result<(), String> {
    let mut c = cast(mutant)?;
    let (writer, reader) = (c.clients[0], c.clients[1]);
    c.stage.rule(move |m| match m.msg {
        Msg::ToMds(ToMds::Renew { .. }) if m.from == writer => Verdict::Drop,
        _ => Verdict::Pass,
    });
    let ([a, b, dead], joiner, held) = begin_join(&mut c)?;
    c.stage.world.remove_rule(held);
    c.stage.world.release(true, |_, to, _| to == joiner);
    c.stage.run_for(S);
    if !c.members()?.contains(&joiner) {
        return Err("scenario precondition failed: the joining replica did not become a member".into());
    }
    c.stage.flush(writer, 0)?;
    c.kill(&[writer, a, b]);
    c.start(&[dead]);
    for block in [0, 1] {
        match c.stage.read(reader, 0, block)? {
            Seen::Value(_) => {}
            other => return Err(format!("block {block}, written before the join: {other:?}")),
        }
    }
    c.stage.finish()
}
