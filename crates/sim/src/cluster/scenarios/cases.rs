//! Scenarios in which replicas diverge and recovery must decide which one to trust.

use super::cast::{cast, same};
use crate::actor::{AppOp, ByteOp, SlotId};
use crate::disks::Tear;
use crate::kept::Script;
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
            joiner_forgets as Script,
        ),
        (
            "new-chunk-lost-everywhere",
            "all hosts lose power before a new chunk reaches any disk, and another client writes it first \
             afterwards",
            all_forget_a_new_chunk as Script,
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
            killed_while_it_comes_back as Script,
        ),
        (
            "case-17-clean-but-silent",
            "two members lose their memory while the only clean member is unreachable",
            clean_but_silent as Script,
        ),
        (
            "case-18-resync-over-diverged-tail",
            "a member with a record that no other member has is dropped and then resynced",
            filled_twice as Script,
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
fn joiner_forgets(mutant: Option<&str>) -> Result<(), String> {
    let mut c = cast(mutant)?;
    let (writer, reader) = (c.clients[0], c.clients[1]);
    let value = c.settled_write(writer, 0)?;
    c.stage.flush(writer, 0)?;
    let newer = c.settled_write(writer, 1)?;
    let members = c.three()?;
    let joiner = c.outsider(&members)?;
    let [a, b, dead] = members;
    c.kill(&[dead]);
    let last = c.settled_write(writer, 2)?;
    c.until_three("the join to complete", 20 * S)?;
    let host = c.stage.world.slot(joiner).host;
    c.stage.power_off(&[host], Tear::None);
    c.kill(&[writer]);
    c.stage.world.power_on(host);
    c.stage.run_for(S);
    let _ = (a, b);
    for (block, value) in [(0, value), (1, newer), (2, last)] {
        let seen = c.stage.read(reader, 0, block)?;
        same("read of data that two servers still hold", seen, value)?;
    }
    c.start(&[dead]);
    c.stage.finish()
}

/// A chunk lost on all members looks as if it had never been written. Its writer's flush must still report the loss,
/// even if another client has reused the same record numbers since.
fn all_forget_a_new_chunk(mutant: Option<&str>) -> Result<(), String> {
    let mut c = cast(mutant)?;
    let (writer, other) = (c.clients[0], c.clients[1]);
    // Use the second chunk, because the first is created with the file and queried before it is written.
    c.stage.write(writer, 0, 256)?;
    c.power_of_all();
    c.stage.run_for(5 * S);
    for _ in 0..3 {
        c.settled_write(other, 257)?;
    }
    match c.stage.flush(writer, 0) {
        Ok(()) => Err("the flush succeeded although the write before the power loss was lost".into()),
        Err(why) if why.contains("lost") => c.stage.finish(),
        Err(why) => Err(format!("the flush failed with an unexpected error: {why}")),
    }
}

/// No replica has a tail and no client is waiting, so no chunk is taken over. Only the session fence reveals the file
/// size.
fn append_found_by_the_fence(mutant: Option<&str>) -> Result<(), String> {
    let mut c = cast(mutant)?;
    let (writer, reader) = (c.clients[0], c.clients[1]);
    c.settled_write(writer, 0)?;
    c.stage.rule(move |m| match m.msg {
        Msg::ToMds(ToMds::Renew { .. } | ToMds::Return { .. }) if m.from == writer => Verdict::Drop,
        _ => Verdict::Pass,
    });
    let value = c.settled_write(writer, 20)?;
    c.stage.flush(writer, 0)?;
    c.stage.run_for(300 * MS);
    c.kill(&[writer]);
    c.stage.run_for(45 * S);
    let seen = c.stage.read(reader, 0, 20)?;
    same("read of a flushed append", seen, value)?;
    c.stage.finish()
}

/// Different members hold different unacknowledged records with the same number, and all have replied to the same
/// fence. Detecting the difference requires both the epoch in which each record was written and a reply from every
/// member.
fn one_number_two_records(mutant: Option<&str>) -> Result<(), String> {
    let mut c = cast(mutant)?;
    let (one, two) = (c.clients[0], c.clients[1]);
    c.settled_write(one, 0)?;
    c.settled_write(one, 1)?;
    let [a, b, d] = c.three()?;
    let mds = c.mds.clone();
    c.cut_off(a, &mds);
    c.stage.run_for(3 * S);
    let lost_one = c.lose_writes(one, &[b, d]);
    c.stage.begin_write(one, 0, 0)?;
    c.stage.run_for(5 * MS);
    c.cut_off(one, &mds);
    let lost_two = c.lose_writes(two, &[a]);
    let quiet = c.stage.rule(move |m| match m.msg {
        Msg::ToMds(ToMds::ViewChange { .. }) if m.from == two => Verdict::Drop,
        _ => Verdict::Pass,
    });
    let sent = c.stage.rule_count(move |m| matches!(m.msg, Msg::Write(_)) && m.from == two);
    c.stage.begin_write(two, 0, 0)?;
    c.stage.run_until("the second holder's record to be sent", 20 * S, |_| sent.get() > 0)?;
    c.stage.run_for(5 * MS);
    c.mend_off(a, &mds);
    c.mend_off(one, &mds);
    let merge = c.hold(|_, _, m| matches!(m, Msg::MdsToCs(MdsToCs::Converge { .. })));
    let index = c.stage.begin(one, AppOp::Read { file: 0, block: 0, count: 2 })?;
    c.until_held("the merge", 20 * S)?;
    let leader = c.leader()?;
    c.kill(&[leader]);
    for rule in [merge, lost_one, lost_two, quiet] {
        c.stage.world.remove_rule(rule);
    }
    c.stage.world.release(false, |_, _, _| true);
    c.stage.wait(index)?;
    c.start(&[leader]);
    for away in [a, b, d] {
        c.cut_off(one, &[away]);
        c.stage.read(one, 0, 0)?;
        c.mend_off(one, &[away]);
    }
    c.stage.finish()
}

/// An unreachable member's private record may have the same number as the others' last record after the merge. It must
/// be discarded.
fn silent_with_the_same_number(mutant: Option<&str>) -> Result<(), String> {
    let mut c = cast(mutant)?;
    let (one, two) = (c.clients[0], c.clients[1]);
    c.settled_write(one, 0)?;
    c.settled_write(one, 1)?;
    let [silent, b, d] = c.three()?;
    let rule = c.lose_writes(one, &[b, d]);
    c.stage.begin_write(one, 0, 0)?;
    c.stage.run_for(5 * MS);
    let all_others: Vec<SlotId> = c.stage.world.all_slots().into_iter().filter(|s| *s != silent).collect();
    c.cut_off(silent, &all_others);
    c.kill(&[one]);
    c.stage.world.remove_rule(rule);
    let sent = c.stage.rule_count(move |m| matches!(m.msg, Msg::Write(_)) && m.from == two && m.to == b);
    c.stage.begin_write(two, 0, 0)?;
    c.stage.run_until("the second writer's record to be sent", 20 * S, |_| sent.get() > 0)?;
    c.stage.run_for(5 * MS);
    c.kill(&[two]);
    c.mend_off(silent, &[one]);
    c.start(&[one]);
    c.stage.run_for(S);
    for away in [b, d, silent] {
        c.cut_off(one, &[away]);
        c.stage.read(one, 0, 0)?;
        c.mend_off(one, &[away]);
    }
    c.start(&[two]);
    c.stage.finish()
}

/// A replica whose creation was never committed must not be mistaken for a later one created under the same id.
fn one_id_twice(mutant: Option<&str>) -> Result<(), String> {
    let mut c = cast(mutant)?;
    let (writer, reader) = (c.clients[0], c.clients[1]);
    c.settled_write(writer, 0)?;
    c.stage.flush(writer, 0)?;
    // This write is not flushed, so a member that loses power lacks it and cannot pass as clean.
    let value = c.settled_write(writer, 0)?;
    let seen = c.stage.read(reader, 0, 0)?;
    same("read after the lease handover", seen, value)?;
    let members = c.three()?;
    let [a, b, loses_power] = members;
    let outside = c.outsider(&members)?;
    c.kill(&[a, outside]);
    let host = c.stage.world.slot(loses_power).host;
    c.stage.power_off(&[host], Tear::None);
    c.stage.world.power_on(host);
    let made = c.hold(|_, _, m| matches!(m, Msg::CsToMds(CsToMds::Replaced { .. })));
    c.stage.run_until("a replacement replica", 30 * S, |s| s.world.held() > 0)?;
    let leader = c.leader()?;
    // The replacement is isolated, and the chunk continues without it.
    let all_others: Vec<SlotId> = c.stage.world.all_slots().into_iter().filter(|s| *s != loses_power).collect();
    c.cut_off(loses_power, &all_others);
    c.kill(&[leader]);
    c.start(&[leader, a]);
    c.stage.world.remove_rule(made);
    c.stage.world.release(false, |_, _, _| true);
    c.stage.run_for(5 * S);
    let newer = c.stage.write(writer, 0, 0)?;
    c.stage.run_for(S);
    let seen = c.stage.read(reader, 0, 0)?;
    same("read before the next replacement", seen, newer)?;
    // No other server is left, so the next replacement is created on the same one.
    c.kill(&[a]);
    c.mend_off(loses_power, &all_others);
    let index = c.stage.begin(writer, AppOp::Write { file: 0, block: 1, values: vec![900_002], buffered: false })?;
    c.stage.wait(index)?;
    c.stage.run_for(3 * S);
    for client in [reader, writer] {
        c.cut_off(client, &[b]);
        let index = c.stage.begin(client, AppOp::Read { file: 0, block: 0, count: 1 })?;
        c.stage.run_for(3 * S);
        c.mend_off(client, &[b]);
        c.stage.wait(index)?;
    }
    c.stage.finish()
}

/// A partially applied merge that no tail records would be a write that recovery cannot detect.
fn merge_in_parts(mutant: Option<&str>) -> Result<(), String> {
    let mut c = cast(mutant)?;
    let (writer, reader) = (c.clients[0], c.clients[1]);
    c.settled_write(writer, 0)?;
    c.settled_write(writer, 32)?;
    let [b, d, winner] = c.three()?;
    c.lose_writes(writer, &[b, d]);
    c.stage.begin_write(writer, 0, 0)?;
    c.stage.begin_write(writer, 0, 32)?;
    c.stage.run_for(5 * MS);
    c.kill(&[writer]);
    // Let exactly one piece reach one member.
    let pieces = Rc::new(Cell::new(0));
    let passed = pieces.clone();
    let rule = c.stage.rule(move |m| match m.msg {
        Msg::Copy(_) if m.to == b && passed.get() == 0 => {
            passed.set(1);
            Verdict::Pass
        }
        Msg::Copy(_) => Verdict::Drop,
        _ => Verdict::Pass,
    });
    let index = c.stage.begin(reader, AppOp::Read { file: 0, block: 0, count: 1 })?;
    c.stage.run_until("a piece of the merge", 10 * S, |_| pieces.get() > 0)?;
    c.stage.run_for(50 * MS);
    let all_others: Vec<SlotId> = c.stage.world.all_slots().into_iter().filter(|s| *s != winner).collect();
    c.cut_off(winner, &all_others);
    c.kill(&[winner]);
    c.stage.wait(index)?;
    c.stage.world.remove_rule(rule);
    for away in [d, b] {
        c.cut_off(reader, &[away]);
        c.stage.read(reader, 0, 0)?;
        c.mend_off(reader, &[away]);
    }
    c.stage.write(reader, 0, 1)?;
    c.stage.finish()
}

/// The power loss must be recorded durably before anything is created that would hide it from the next start.
fn killed_while_it_comes_back(mutant: Option<&str>) -> Result<(), String> {
    for moment in 0..10 {
        let mut c = cast(mutant)?;
        let (writer, reader) = (c.clients[0], c.clients[1]);
        c.settled_write(writer, 0)?;
        c.stage.flush(writer, 0)?;
        let value = c.settled_write(writer, 0)?;
        let [first, b, d] = c.three()?;
        let host = c.stage.world.slot(first).host;
        c.stage.power_off(&[host], Tear::None);
        c.kill(&[writer]);
        c.stage.world.power_on(host);
        c.stage.run_until("the server's first restart", 2 * S, |s| s.world.is_up(first))?;
        c.stage.run_for(moment * 150_000);
        c.kill(&[first]);
        c.start(&[first]);
        c.stage.run_for(S);
        // Force reads toward the server that lost power, in case it wrongly considers itself clean.
        for away in [b, d] {
            c.cut_off(reader, &[away]);
            let index = c.stage.begin(reader, AppOp::Read { file: 0, block: 0, count: 1 })?;
            c.stage.run_for(2 * S);
            c.mend_off(reader, &[away]);
            c.stage.wait(index)?;
        }
        let seen = c.stage.read(reader, 0, 0)?;
        same("read of data that two hosts still hold", seen, value)?;
        c.stage.finish()?;
    }
    Ok(())
}

/// Recovery must wait for an unreachable member, because it may be the only one with all acknowledged writes.
fn clean_but_silent(mutant: Option<&str>) -> Result<(), String> {
    let mut c = cast(mutant)?;
    let (writer, reader) = (c.clients[0], c.clients[1]);
    c.settled_write(writer, 0)?;
    c.stage.flush(writer, 0)?;
    let value = c.settled_write(writer, 0)?;
    let [silent, b, d] = c.three()?;
    let mds = c.mds.clone();
    let hosts: Vec<_> = [b, d].iter().map(|s| c.stage.world.slot(*s).host).collect();
    c.stage.power_off(&hosts, Tear::None);
    c.kill(&[writer]);
    hosts.into_iter().for_each(|h| c.stage.world.power_on(h));
    let index = c.stage.begin(reader, AppOp::Read { file: 0, block: 0, count: 1 })?;
    // Partition the clean member as the fence goes out, before it is declared dead.
    let fence = c.hold(|_, _, m| matches!(m, Msg::MdsToCs(MdsToCs::FenceChunk { .. })));
    c.stage.run_until("the chunk fence", 20 * S, |s| s.world.held() > 0)?;
    c.cut_off(silent, &mds);
    c.stage.world.remove_rule(fence);
    c.stage.world.release(false, |_, _, _| true);
    c.stage.run_for(60 * S);
    c.mend_off(silent, &mds);
    c.stage.wait(index)?;
    let seen = c.stage.read(reader, 0, 0)?;
    same("read of data that only one member still holds", seen, value)?;
    c.stage.finish()
}

/// A resync based on a former member must not trust that replica's tail, which may hold a discarded record that no
/// other member has.
fn filled_twice(mutant: Option<&str>) -> Result<(), String> {
    let mut c = cast(mutant)?;
    let (writer, other) = (c.clients[0], c.clients[1]);
    c.settled_write(writer, 0)?;
    let members = c.three()?;
    let [a, b, has] = members;
    let outside = c.outsider(&members)?;
    c.lose_writes(writer, &[a, b]);
    c.stage.begin_write(writer, 0, 32)?;
    c.stage.run_for(5 * MS);
    // Suppress the request to delete the dropped replica.
    c.stage.rule(move |m| match m.msg {
        Msg::MdsToCs(MdsToCs::Delete { .. }) if m.to == has => Verdict::Drop,
        _ => Verdict::Pass,
    });
    let mds = c.mds.clone();
    c.cut_off(has, &mds);
    c.kill(&[writer, outside]);
    c.stage.run_for(3 * S);
    // The replica is found to have diverged, is dropped, and is resynced as soon as possible.
    c.settled_write(other, 0)?;
    c.settled_write(other, 1)?;
    c.mend_off(has, &mds);
    // The dead writer's session has to end first.
    c.until_three("the join to complete", 45 * S)?;
    c.settled_write(other, 17)?;
    for away in [a, b, has] {
        c.cut_off(other, &[away]);
        c.stage.read(other, 0, 32)?;
        c.mend_off(other, &[away]);
    }
    c.stage.finish()
}

/// Records consist of whole blocks, so a joining replica either has all of a block or none of it.
fn half_a_block(mutant: Option<&str>) -> Result<(), String> {
    let mut c = cast(mutant)?;
    let writer = c.clients[0];
    c.settled_write(writer, 0)?;
    c.settled_write(writer, 1)?;
    let members = c.three()?;
    let joiner = c.outsider(&members)?;
    let [_, _, dead] = members;
    let held = c.hold(move |_, to, m| matches!(m, Msg::Copy(_)) && to == joiner);
    c.kill(&[dead]);
    c.stage.write(writer, 0, 2)?;
    c.until_held("the resync to start", 20 * S)?;
    // Write one block in two halves, which together form one value.
    let value = c.stage.work.value();
    let mut block = Vec::new();
    crate::block::fill(value, &mut block);
    for half in [0, 2048] {
        let data = block[half..half + 2048].to_vec();
        c.stage.bytes(writer, 0, ByteOp::Write { at: Some(4096 + half as u64), data, buffered: false })?;
    }
    c.stage.run_for(50 * MS);
    c.stage.world.remove_rule(held);
    c.stage.world.release(true, |_, to, _| to == joiner);
    c.until_three("the join to complete", 10 * S)?;
    c.stage.finish()
}

/// A replica that accepted a record after a gap would acknowledge a record that it does not have.
fn gap_in_one_member(mutant: Option<&str>) -> Result<(), String> {
    let mut c = cast(mutant)?;
    let (writer, reader) = (c.clients[0], c.clients[1]);
    c.settled_write(writer, 0)?;
    c.settled_write(writer, 1)?;
    let [first, ..] = c.three()?;
    let lost = Rc::new(Cell::new(false));
    let once = lost.clone();
    c.stage.rule(move |m| match m.msg {
        Msg::Write(_) if m.from == writer && m.to == first && !once.get() => {
            once.set(true);
            Verdict::Drop
        }
        _ => Verdict::Pass,
    });
    let (one, value) = c.stage.begin_write(writer, 0, 0)?;
    let (two, _) = c.stage.begin_write(writer, 0, 1)?;
    c.stage.wait(one)?;
    c.stage.wait(two)?;
    let seen = c.stage.read(reader, 0, 0)?;
    same("read of a record that was lost on its way to one member", seen, value)?;
    c.stage.finish()
}

/// Two joins run on the same server under one lease. A duplicate of the first start message must not replace the second
/// join.
fn older_join_begins_again(mutant: Option<&str>) -> Result<(), String> {
    let mut c = cast(mutant)?;
    let (writer, reader) = (c.clients[0], c.clients[1]);
    c.settled_write(writer, 0)?;
    c.stage.flush(writer, 0)?;
    let members = c.three()?;
    let joiner = c.outsider(&members)?;
    let [a, b, dead] = members;
    let begun = Rc::new(Cell::new(false));
    let first = begun.clone();
    c.stage.rule(move |m| match m.msg {
        Msg::Data(DataCtl::JoinStart { .. }) if m.to == joiner && !first.get() => {
            first.set(true);
            Verdict::Double(8 * S)
        }
        _ => Verdict::Pass,
    });
    let held = c.hold(move |_, to, m| matches!(m, Msg::Copy(_)) && to == joiner);
    c.kill(&[dead]);
    let value = c.stage.write(writer, 0, 0)?;
    c.until_held("the resync to start", 20 * S)?;
    c.kill(&[joiner]);
    c.start(&[joiner]);
    c.stage.world.remove_rule(held);
    c.stage.world.release(false, |_, _, _| true);
    c.until_three("the second join", 7 * S)?;
    c.stage.run_for(8 * S);
    // Make the joined replica the only one with the write. The power loss is not recorded, so the checker excuses no
    // data loss.
    let hosts: Vec<_> = [a, b].iter().map(|s| c.stage.world.slot(*s).host).collect();
    hosts.iter().for_each(|h| c.stage.world.power_off(*h, Tear::None));
    c.kill(&[writer]);
    c.stage.run_for(S);
    hosts.into_iter().for_each(|h| c.stage.world.power_on(h));
    let seen = c.stage.read(reader, 0, 0)?;
    same("read of a write that only one member still holds", seen, value)?;
    c.start(&[dead]);
    c.stage.finish()
}

/// A lease holder that reverted to the smaller view would acknowledge writes that the new member lacks.
fn older_view(mutant: Option<&str>) -> Result<(), String> {
    let mut c = cast(mutant)?;
    let (writer, reader) = (c.clients[0], c.clients[1]);
    c.settled_write(writer, 0)?;
    let members = c.three()?;
    let [a, b, dead] = members;
    c.stage.rule(move |m| match m.msg {
        Msg::FromMds(FromMds::Record { view, .. }) if view.members.len() == 2 && view.joiner.is_some() => {
            Verdict::Double(5 * S)
        }
        // Otherwise the members would learn the newer view version and reject the older one.
        Msg::Data(DataCtl::Stable(_)) if m.from == writer => Verdict::Drop,
        _ => Verdict::Pass,
    });
    c.kill(&[dead]);
    c.stage.write(writer, 0, 1)?;
    c.until_three("the join to complete", 4 * S)?;
    c.stage.run_for(8 * S);
    let value = c.stage.write(writer, 0, 0)?;
    c.kill(&[writer, a, b]);
    c.start(&[dead]);
    let index = c.stage.begin(reader, AppOp::Read { file: 0, block: 0, count: 1 })?;
    c.stage.run_for(45 * S);
    c.start(&[a, b]);
    c.stage.wait(index)?;
    let seen = c.stage.read(reader, 0, 0)?;
    same("read of a write acknowledged after a join", seen, value)?;
    c.stage.finish()
}
