//! Scenarios in which replicas diverge and recovery must decide which one to trust.

use super::super::ClusterConfig;
use super::fixture::{expect_value, setup, setup_with};
use crate::actor::{AppOp, ByteOp, SlotId};
use crate::catalog::Script;
use crate::disks::Tear;
use crate::world::{MS, S, Verdict};
use std::cell::Cell;
use std::rc::Rc;
use wire::{CsToMds, DataCtl, FromMds, MdsToCs, Msg, ToMds};

/// Returns the name, description and script of every scenario in this file.
pub fn all() -> Vec<(&'static str, &'static str, Script)> {
    vec![
        (
            "case-03-power-loss-after-join",
            "a joining replica loses power right after its join is committed",
            power_loss_after_join as Script,
        ),
        (
            "new-chunk-lost-everywhere",
            "all hosts lose power before a new chunk reaches any disk, and another client writes it first \
             afterwards",
            new_chunk_lost_everywhere as Script,
        ),
        (
            "case-06-append-flushed-not-renewed",
            "a client appends, flushes and dies before reporting the size; the file is not read until its \
             session has expired",
            append_found_by_the_fence as Script,
        ),
        (
            "case-09-one-number-two-records",
            "two lease holders leave different records with the same number, and the leader dies during the merge",
            one_number_two_records as Script,
        ),
        (
            "silent-member-with-the-same-number",
            "an unreachable member has a different record with the number at which a merge ends",
            silent_with_the_same_number as Script,
        ),
        (
            "case-10-one-id-twice",
            "a leader dies before committing a replacement replica, and the next leader creates one on the \
             same server",
            one_id_twice as Script,
        ),
        (
            "case-13-merge-in-parts",
            "the source of a merge dies after only part of its data has arrived",
            merge_in_parts as Script,
        ),
        (
            "case-16-killed-during-recovery",
            "a host loses power, and its server is killed at successive points of its first restart",
            killed_during_recovery as Script,
        ),
        (
            "case-17-clean-but-silent",
            "two members lose their memory while the only clean member is unreachable",
            clean_but_silent as Script,
        ),
        (
            "case-18-resync-over-diverged-tail",
            "a member with a record that no other member has is dropped and then resynced",
            resync_over_diverged_tail as Script,
        ),
        (
            "case-19-half-a-block-in-a-join",
            "a half-block write reaches a joining replica that does not have the block yet",
            half_a_block as Script,
        ),
        (
            "gap-in-one-member",
            "one record is lost on its way to one member, but the next one arrives",
            gap_in_one_member as Script,
        ),
        (
            "older-join-begins-again",
            "the start message of an abandoned join is delivered again after the next join has completed",
            older_join_begins_again as Script,
        ),
        ("older-view-arrives-late", "a view update is delivered again after a newer one", older_view as Script),
    ]
}

/// A joining replica makes its resynced data durable before it reports completion. If it then loses later writes, it
/// knows that it is unclean.
fn power_loss_after_join(mutant: Option<&str>) -> Result<(), String> {
    let mut c = setup(mutant)?;
    let (writer, reader) = (c.clients[0], c.clients[1]);
    let value = c.settled_write(writer, 0)?;
    c.driver.flush(writer, 0)?;
    let newer = c.settled_write(writer, 1)?;
    let members = c.three_members()?;
    let joiner = c.non_member(&members)?;
    let [a, b, dead] = members;
    c.kill(&[dead]);
    let last = c.settled_write(writer, 2)?;
    c.until_three_members("the join to complete", 20 * S)?;
    let host = c.driver.world.slot(joiner).host;
    c.driver.power_off(&[host], Tear::None);
    c.kill(&[writer]);
    c.driver.world.power_on(host);
    c.driver.run_for(S);
    let _ = (a, b);
    for (block, value) in [(0, value), (1, newer), (2, last)] {
        let seen = c.driver.read(reader, 0, block)?;
        expect_value("read of data that two servers still hold", seen, value)?;
    }
    c.start(&[dead]);
    c.driver.finish()
}

/// A chunk lost on all members looks as if it had never been written. Its writer's flush must still report the loss,
/// even if another client has reused the same record numbers since.
fn new_chunk_lost_everywhere(mutant: Option<&str>) -> Result<(), String> {
    let mut c = setup_with(ClusterConfig { servers: 3, ..ClusterConfig::default() }, mutant)?;
    let (writer, other) = (c.clients[0], c.clients[1]);
    // Each server makes its first write to a file durable.
    c.settled_write(writer, 0)?;
    // Use the second chunk, because the first is created with the file and queried before it is written.
    c.driver.write(writer, 0, 256)?;
    c.power_cycle_all();
    c.driver.run_for(5 * S);
    for _ in 0..3 {
        c.settled_write(other, 257)?;
    }
    match c.driver.flush(writer, 0) {
        Ok(()) => Err("the flush succeeded although the write before the power loss was lost".into()),
        Err(why) if why.contains("lost") => c.driver.finish(),
        Err(why) => Err(format!("the flush failed with an unexpected error: {why}")),
    }
}

/// No replica has a tail and no client is waiting, so no chunk is taken over. Only the session fence reveals the file
/// size.
fn append_found_by_the_fence(mutant: Option<&str>) -> Result<(), String> {
    let mut c = setup(mutant)?;
    let (writer, reader) = (c.clients[0], c.clients[1]);
    c.settled_write(writer, 0)?;
    c.driver.rule(move |m| match m.msg {
        Msg::ToMds(ToMds::Renew { .. } | ToMds::Return { .. }) if m.from == writer => Verdict::Drop,
        _ => Verdict::Pass,
    });
    let value = c.settled_write(writer, 20)?;
    c.driver.flush(writer, 0)?;
    c.driver.run_for(300 * MS);
    c.kill(&[writer]);
    c.driver.run_for(45 * S);
    let seen = c.driver.read(reader, 0, 20)?;
    expect_value("read of a flushed append", seen, value)?;
    c.driver.finish()
}

/// Different members hold different unacknowledged records with the same number, and all have replied to the same
/// fence. Detecting the difference requires both the epoch in which each record was written and a reply from every
/// member.
fn one_number_two_records(mutant: Option<&str>) -> Result<(), String> {
    let mut c = setup(mutant)?;
    let (one, two) = (c.clients[0], c.clients[1]);
    c.settled_write(one, 0)?;
    c.settled_write(one, 1)?;
    let [a, b, d] = c.three_members()?;
    let mds = c.mds.clone();
    c.partition(a, &mds);
    c.driver.run_for(3 * S);
    let lost_one = c.lose_writes(one, &[b, d]);
    c.driver.begin_write(one, 0, 0)?;
    c.driver.run_for(5 * MS);
    c.partition(one, &mds);
    let lost_two = c.lose_writes(two, &[a]);
    let quiet = c.driver.rule(move |m| match m.msg {
        Msg::ToMds(ToMds::ViewChange { .. }) if m.from == two => Verdict::Drop,
        _ => Verdict::Pass,
    });
    let sent = c.driver.rule_count(move |m| matches!(m.msg, Msg::Write(_)) && m.from == two);
    c.driver.begin_write(two, 0, 0)?;
    c.driver.run_until("the second holder's record to be sent", 20 * S, |_| sent.get() > 0)?;
    c.driver.run_for(5 * MS);
    c.heal_partition(a, &mds);
    c.heal_partition(one, &mds);
    let merge = c.hold(|_, _, m| matches!(m, Msg::MdsToCs(MdsToCs::Converge { .. })));
    let index = c.driver.begin(one, AppOp::Read { file: 0, block: 0, count: 2 })?;
    c.until_held("the merge", 20 * S)?;
    let leader = c.leader()?;
    c.kill(&[leader]);
    for rule in [merge, lost_one, lost_two, quiet] {
        c.driver.world.remove_rule(rule);
    }
    c.driver.world.release(false, |_, _, _| true);
    c.driver.wait(index)?;
    c.start(&[leader]);
    for away in [a, b, d] {
        c.partition(one, &[away]);
        c.driver.read(one, 0, 0)?;
        c.heal_partition(one, &[away]);
    }
    c.driver.finish()
}

/// An unreachable member's private record may have the same number as the others' last record after the merge. It must
/// be discarded.
fn silent_with_the_same_number(mutant: Option<&str>) -> Result<(), String> {
    let mut c = setup(mutant)?;
    let (one, two) = (c.clients[0], c.clients[1]);
    c.settled_write(one, 0)?;
    c.settled_write(one, 1)?;
    let [silent, b, d] = c.three_members()?;
    let rule = c.lose_writes(one, &[b, d]);
    c.driver.begin_write(one, 0, 0)?;
    c.driver.run_for(5 * MS);
    let all_others: Vec<SlotId> = c.driver.world.all_slots().into_iter().filter(|s| *s != silent).collect();
    c.partition(silent, &all_others);
    c.kill(&[one]);
    c.driver.world.remove_rule(rule);
    let sent = c.driver.rule_count(move |m| matches!(m.msg, Msg::Write(_)) && m.from == two && m.to == b);
    c.driver.begin_write(two, 0, 0)?;
    c.driver.run_until("the second writer's record to be sent", 20 * S, |_| sent.get() > 0)?;
    c.driver.run_for(5 * MS);
    c.kill(&[two]);
    c.heal_partition(silent, &[one]);
    c.start(&[one]);
    c.driver.run_for(S);
    for away in [b, d, silent] {
        c.partition(one, &[away]);
        c.driver.read(one, 0, 0)?;
        c.heal_partition(one, &[away]);
    }
    c.start(&[two]);
    c.driver.finish()
}

/// A replica whose creation was never committed must not be mistaken for a later one created under the same id.
fn one_id_twice(mutant: Option<&str>) -> Result<(), String> {
    let mut c = setup(mutant)?;
    let (writer, reader) = (c.clients[0], c.clients[1]);
    c.settled_write(writer, 0)?;
    c.driver.flush(writer, 0)?;
    // This write is not flushed, so a member that loses power lacks it and cannot pass as clean.
    let value = c.settled_write(writer, 0)?;
    let seen = c.driver.read(reader, 0, 0)?;
    expect_value("read after the lease handover", seen, value)?;
    let members = c.three_members()?;
    let [a, b, loses_power] = members;
    let outside = c.non_member(&members)?;
    c.kill(&[a, outside]);
    let host = c.driver.world.slot(loses_power).host;
    c.driver.power_off(&[host], Tear::None);
    c.driver.world.power_on(host);
    let made = c.hold(|_, _, m| matches!(m, Msg::CsToMds(CsToMds::Replaced { .. })));
    c.driver.run_until("a replacement replica", 30 * S, |s| s.world.held() > 0)?;
    let leader = c.leader()?;
    // The replacement is isolated, and the chunk continues without it.
    let all_others: Vec<SlotId> = c.driver.world.all_slots().into_iter().filter(|s| *s != loses_power).collect();
    c.partition(loses_power, &all_others);
    c.kill(&[leader]);
    c.start(&[leader, a]);
    c.driver.world.remove_rule(made);
    c.driver.world.release(false, |_, _, _| true);
    c.driver.run_for(5 * S);
    let newer = c.driver.write(writer, 0, 0)?;
    c.driver.run_for(S);
    let seen = c.driver.read(reader, 0, 0)?;
    expect_value("read before the next replacement", seen, newer)?;
    // No other server is left, so the next replacement is created on the same one.
    c.kill(&[a]);
    c.heal_partition(loses_power, &all_others);
    let index = c.driver.begin(writer, AppOp::Write { file: 0, block: 1, values: vec![900_002], buffered: false })?;
    c.driver.wait(index)?;
    c.driver.run_for(3 * S);
    for client in [reader, writer] {
        c.partition(client, &[b]);
        let index = c.driver.begin(client, AppOp::Read { file: 0, block: 0, count: 1 })?;
        c.driver.run_for(3 * S);
        c.heal_partition(client, &[b]);
        c.driver.wait(index)?;
    }
    c.driver.finish()
}

/// A partially applied merge that no tail records would be a write that recovery cannot detect.
fn merge_in_parts(mutant: Option<&str>) -> Result<(), String> {
    let mut c = setup(mutant)?;
    let (writer, reader) = (c.clients[0], c.clients[1]);
    c.settled_write(writer, 0)?;
    c.settled_write(writer, 32)?;
    let [b, d, winner] = c.three_members()?;
    c.lose_writes(writer, &[b, d]);
    c.driver.begin_write(writer, 0, 0)?;
    c.driver.begin_write(writer, 0, 32)?;
    c.driver.run_for(5 * MS);
    c.kill(&[writer]);
    // Let exactly one piece reach one member.
    let pieces = Rc::new(Cell::new(0));
    let passed = pieces.clone();
    let rule = c.driver.rule(move |m| match m.msg {
        Msg::ReplicaData(_) if m.to == b && passed.get() == 0 => {
            passed.set(1);
            Verdict::Pass
        }
        Msg::ReplicaData(_) => Verdict::Drop,
        _ => Verdict::Pass,
    });
    let index = c.driver.begin(reader, AppOp::Read { file: 0, block: 0, count: 1 })?;
    c.driver.run_until("a piece of the merge", 10 * S, |_| pieces.get() > 0)?;
    c.driver.run_for(50 * MS);
    let all_others: Vec<SlotId> = c.driver.world.all_slots().into_iter().filter(|s| *s != winner).collect();
    c.partition(winner, &all_others);
    c.kill(&[winner]);
    c.driver.wait(index)?;
    c.driver.world.remove_rule(rule);
    for away in [d, b] {
        c.partition(reader, &[away]);
        c.driver.read(reader, 0, 0)?;
        c.heal_partition(reader, &[away]);
    }
    c.driver.write(reader, 0, 1)?;
    c.driver.finish()
}

/// The power loss must be recorded durably before anything is created that would hide it from the next start.
fn killed_during_recovery(mutant: Option<&str>) -> Result<(), String> {
    for moment in 0..10 {
        let mut c = setup(mutant)?;
        let (writer, reader) = (c.clients[0], c.clients[1]);
        c.settled_write(writer, 0)?;
        c.driver.flush(writer, 0)?;
        let value = c.settled_write(writer, 0)?;
        let [first, b, d] = c.three_members()?;
        let host = c.driver.world.slot(first).host;
        c.driver.power_off(&[host], Tear::None);
        c.kill(&[writer]);
        c.driver.world.power_on(host);
        c.driver.run_until("the server's first restart", 2 * S, |s| s.world.is_up(first))?;
        c.driver.run_for(moment * 150_000);
        c.kill(&[first]);
        c.start(&[first]);
        c.driver.run_for(S);
        // Force reads toward the server that lost power, in case it wrongly considers itself clean.
        for away in [b, d] {
            c.partition(reader, &[away]);
            let index = c.driver.begin(reader, AppOp::Read { file: 0, block: 0, count: 1 })?;
            c.driver.run_for(2 * S);
            c.heal_partition(reader, &[away]);
            c.driver.wait(index)?;
        }
        let seen = c.driver.read(reader, 0, 0)?;
        expect_value("read of data that two hosts still hold", seen, value)?;
        c.driver.finish()?;
    }
    Ok(())
}

/// Recovery must wait for an unreachable member, because it may be the only one with all acknowledged writes.
fn clean_but_silent(mutant: Option<&str>) -> Result<(), String> {
    let mut c = setup(mutant)?;
    let (writer, reader) = (c.clients[0], c.clients[1]);
    c.settled_write(writer, 0)?;
    c.driver.flush(writer, 0)?;
    let value = c.settled_write(writer, 0)?;
    let [silent, b, d] = c.three_members()?;
    let mds = c.mds.clone();
    let hosts: Vec<_> = [b, d].iter().map(|s| c.driver.world.slot(*s).host).collect();
    c.driver.power_off(&hosts, Tear::None);
    c.kill(&[writer]);
    hosts.into_iter().for_each(|h| c.driver.world.power_on(h));
    let index = c.driver.begin(reader, AppOp::Read { file: 0, block: 0, count: 1 })?;
    // Partition the clean member as the fence goes out, before it is declared dead.
    let fence = c.hold(|_, _, m| matches!(m, Msg::MdsToCs(MdsToCs::FenceChunk { .. })));
    c.driver.run_until("the chunk fence", 20 * S, |s| s.world.held() > 0)?;
    c.partition(silent, &mds);
    c.driver.world.remove_rule(fence);
    c.driver.world.release(false, |_, _, _| true);
    c.driver.run_for(60 * S);
    c.heal_partition(silent, &mds);
    c.driver.wait(index)?;
    let seen = c.driver.read(reader, 0, 0)?;
    expect_value("read of data that only one member still holds", seen, value)?;
    c.driver.finish()
}

/// A resync based on a former member must not trust that replica's tail, which may hold a discarded record that no
/// other member has.
fn resync_over_diverged_tail(mutant: Option<&str>) -> Result<(), String> {
    let mut c = setup(mutant)?;
    let (writer, other) = (c.clients[0], c.clients[1]);
    c.settled_write(writer, 0)?;
    let members = c.three_members()?;
    let [a, b, has] = members;
    let outside = c.non_member(&members)?;
    c.lose_writes(writer, &[a, b]);
    c.driver.begin_write(writer, 0, 32)?;
    c.driver.run_for(5 * MS);
    // Suppress the request to delete the dropped replica.
    c.driver.rule(move |m| match m.msg {
        Msg::MdsToCs(MdsToCs::Delete { .. }) if m.to == has => Verdict::Drop,
        _ => Verdict::Pass,
    });
    let mds = c.mds.clone();
    c.partition(has, &mds);
    c.kill(&[writer, outside]);
    c.driver.run_for(3 * S);
    // The replica is found to have diverged, is dropped, and is resynced as soon as possible.
    c.settled_write(other, 0)?;
    c.settled_write(other, 1)?;
    c.heal_partition(has, &mds);
    // The dead writer's session has to end first.
    c.until_three_members("the join to complete", 45 * S)?;
    c.settled_write(other, 17)?;
    for away in [a, b, has] {
        c.partition(other, &[away]);
        c.driver.read(other, 0, 32)?;
        c.heal_partition(other, &[away]);
    }
    c.driver.finish()
}

/// Records consist of whole blocks, so a joining replica either has all of a block or none of it.
fn half_a_block(mutant: Option<&str>) -> Result<(), String> {
    let mut c = setup(mutant)?;
    let writer = c.clients[0];
    c.settled_write(writer, 0)?;
    c.settled_write(writer, 1)?;
    let members = c.three_members()?;
    let joiner = c.non_member(&members)?;
    let [_, _, dead] = members;
    let held = c.hold(move |_, to, m| matches!(m, Msg::ReplicaData(_)) && to == joiner);
    c.kill(&[dead]);
    c.driver.write(writer, 0, 2)?;
    c.until_held("the resync to start", 20 * S)?;
    // Write one block in two halves, which together form one value.
    let value = c.driver.work.value();
    let mut block = Vec::new();
    crate::block::fill(value, &mut block);
    for half in [0, 2048] {
        let data = block[half..half + 2048].to_vec();
        c.driver.bytes(writer, 0, ByteOp::Write { at: Some(4096 + half as u64), data, buffered: false })?;
    }
    c.driver.run_for(50 * MS);
    c.driver.world.remove_rule(held);
    c.driver.world.release(true, |_, to, _| to == joiner);
    c.until_three_members("the join to complete", 10 * S)?;
    c.driver.finish()
}

/// A replica that accepted a record after a gap would acknowledge a record that it does not have.
fn gap_in_one_member(mutant: Option<&str>) -> Result<(), String> {
    let mut c = setup(mutant)?;
    let (writer, reader) = (c.clients[0], c.clients[1]);
    c.settled_write(writer, 0)?;
    c.settled_write(writer, 1)?;
    let [first, ..] = c.three_members()?;
    let lost = Rc::new(Cell::new(false));
    let once = lost.clone();
    c.driver.rule(move |m| match m.msg {
        Msg::Write(_) if m.from == writer && m.to == first && !once.get() => {
            once.set(true);
            Verdict::Drop
        }
        _ => Verdict::Pass,
    });
    let (one, value) = c.driver.begin_write(writer, 0, 0)?;
    let (two, _) = c.driver.begin_write(writer, 0, 1)?;
    c.driver.wait(one)?;
    c.driver.wait(two)?;
    let seen = c.driver.read(reader, 0, 0)?;
    expect_value("read of a record that was lost on its way to one member", seen, value)?;
    c.driver.finish()
}

/// Two joins run on the same server under one lease. A duplicate of the first start message must not replace the second
/// join.
fn older_join_begins_again(mutant: Option<&str>) -> Result<(), String> {
    let mut c = setup(mutant)?;
    let (writer, reader) = (c.clients[0], c.clients[1]);
    c.settled_write(writer, 0)?;
    c.driver.flush(writer, 0)?;
    let members = c.three_members()?;
    let joiner = c.non_member(&members)?;
    let [a, b, dead] = members;
    let begun = Rc::new(Cell::new(false));
    let first = begun.clone();
    c.driver.rule(move |m| match m.msg {
        Msg::Data(DataCtl::JoinStart { .. }) if m.to == joiner && !first.get() => {
            first.set(true);
            Verdict::Double(8 * S)
        }
        _ => Verdict::Pass,
    });
    let held = c.hold(move |_, to, m| matches!(m, Msg::ReplicaData(_)) && to == joiner);
    c.kill(&[dead]);
    let value = c.driver.write(writer, 0, 0)?;
    c.until_held("the resync to start", 20 * S)?;
    c.kill(&[joiner]);
    c.start(&[joiner]);
    c.driver.world.remove_rule(held);
    c.driver.world.release(false, |_, _, _| true);
    c.until_three_members("the second join", 7 * S)?;
    c.driver.run_for(8 * S);
    // Make the joined replica the only one with the write. The power loss is not recorded, so the checker excuses no
    // data loss.
    let hosts: Vec<_> = [a, b].iter().map(|s| c.driver.world.slot(*s).host).collect();
    hosts.iter().for_each(|h| c.driver.world.power_off(*h, Tear::None));
    c.kill(&[writer]);
    c.driver.run_for(S);
    hosts.into_iter().for_each(|h| c.driver.world.power_on(h));
    let seen = c.driver.read(reader, 0, 0)?;
    expect_value("read of a write that only one member still holds", seen, value)?;
    c.start(&[dead]);
    c.driver.finish()
}

/// A lease holder that reverted to the smaller view would acknowledge writes that the new member lacks.
fn older_view(mutant: Option<&str>) -> Result<(), String> {
    let mut c = setup(mutant)?;
    let (writer, reader) = (c.clients[0], c.clients[1]);
    c.settled_write(writer, 0)?;
    let members = c.three_members()?;
    let [a, b, dead] = members;
    c.driver.rule(move |m| match m.msg {
        Msg::FromMds(FromMds::ViewUpdate { view, .. }) if view.members.len() == 2 && view.joiner.is_some() => {
            Verdict::Double(5 * S)
        }
        // Otherwise the members would learn the newer view version and reject the older one.
        Msg::Data(DataCtl::Stable(_)) if m.from == writer => Verdict::Drop,
        _ => Verdict::Pass,
    });
    c.kill(&[dead]);
    c.driver.write(writer, 0, 1)?;
    c.until_three_members("the join to complete", 4 * S)?;
    c.driver.run_for(8 * S);
    let value = c.driver.write(writer, 0, 0)?;
    c.kill(&[writer, a, b]);
    c.start(&[dead]);
    let index = c.driver.begin(reader, AppOp::Read { file: 0, block: 0, count: 1 })?;
    c.driver.run_for(45 * S);
    c.start(&[a, b]);
    c.driver.wait(index)?;
    let seen = c.driver.read(reader, 0, 0)?;
    expect_value("read of a write acknowledged after a join", seen, value)?;
    c.driver.finish()
}
