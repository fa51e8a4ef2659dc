//! Scenarios about takeovers between lease holders: fences, merges, late messages and leader changes.

use super::super::{CHUNK_BLOCKS, ClusterConfig};
use super::fixture::{Fixture, expect_value, setup, setup_with};
use crate::actor::{AppOp, AppResult, ByteOp, SlotId};
use crate::block::Seen;
use crate::catalog::Script;
use crate::disks::Tear;
use crate::world::{MS, S, Verdict};
use wire::{CsToMds, DataCtl, FromMds, MdsToCs, Msg, ToMds};

/// Returns the name, description and script of every scenario in this file.
pub fn all() -> Vec<(&'static str, &'static str, Script)> {
    vec![
        (
            "acknowledged-then-one-left",
            "the only surviving member is the one that missed a write, so that write must not have been \
             acknowledged",
            acknowledged_then_one_left as Script,
        ),
        (
            "silent-member-ahead",
            "an unreachable member has a record that no other member has, and the next writer must detect \
             the divergence",
            silent_member_ahead as Script,
        ),
        (
            "silent-member-returns",
            "a dead writer's record on an unreachable member must stay invisible when that member returns",
            silent_member_returns as Script,
        ),
        (
            "silent-end-returns",
            "a dead writer's record on an unreachable member lies beyond the end of the file",
            silent_end_returns as Script,
        ),
        (
            "silent-member-returns-after-power-loss",
            "the members that continued without an unreachable one lose power, and it returns with a record \
             that was never read",
            silent_member_returns_after_power_loss as Script,
        ),
        (
            "cold-reads-with-a-dead-member",
            "a chunk server and the leader die, and a reader of idle chunks does not wait for each chunk in turn",
            cold_reads_with_a_dead_member as Script,
        ),
        (
            "restarted-and-waited-for",
            "a member restarts during writes and catches up, and no other server starts a full resync",
            restarted_and_waited_for as Script,
        ),
        (
            "two-flushes-and-a-loss",
            "all servers lose power while two flushes wait for the same write, and both report the loss",
            two_flushes_and_a_loss as Script,
        ),
        (
            "tail-on-one-member",
            "a dead writer's last record is on one member, and the merge leaves it on all members or on none",
            tail_on_one_member as Script,
        ),
        (
            "own-write-read-early",
            "a client reads a block that it is still writing and then dies; the read must not expose a write \
             that can be lost",
            own_write_read_early as Script,
        ),
        (
            "late-write-of-a-live-session",
            "a delayed write arrives after its lease was revoked from a session that is still alive",
            late_write_of_a_live_session as Script,
        ),
        (
            "leader-dies-after-fence",
            "the leader dies after the members have replied to its fence",
            leader_dies_after_fence as Script,
        ),
        (
            "leader-dies-in-merge",
            "the leader dies while its merge requests are in transit",
            leader_dies_in_merge as Script,
        ),
        (
            "leader-dies-before-grant",
            "the leader dies while its grant is in transit",
            leader_dies_before_grant as Script,
        ),
        (
            "two-tails-one-number",
            "members hold different records with the same number from two dead writers, and the leader dies \
             during the merge",
            two_tails_one_number as Script,
        ),
        (
            "append-flushed-not-renewed",
            "a client appends, flushes and dies before it reports the size",
            append_flushed_not_renewed as Script,
        ),
        (
            "end-in-another-chunk",
            "a lease is revoked because of one chunk while the file ends in another, and the leader dies \
             before it learns the size",
            end_in_another_chunk as Script,
        ),
        (
            "case-12-reply-from-former-leader",
            "a former leader resumes and reports a session that began after its term as expired",
            reply_from_former_leader as Script,
        ),
        (
            "return-confirmed-by-former-leader",
            "a client declares a lease to a new leader, and then the former one confirms its return",
            return_confirmed_by_former_leader as Script,
        ),
        (
            "unattached-session-fenced-late",
            "a writer dies with the leader, and its file is first requested long after the next election",
            unattached_session_fenced_late as Script,
        ),
    ]
}

/// Without comparing `stable` and `last`, the next holder would mistake the dead writer's record for its own. The
/// member would acknowledge a write that it does not have, and readers would see stale data.
fn silent_member_ahead(mutant: Option<&str>) -> Result<(), String> {
    let mut c = setup(mutant)?;
    let (writer, reader) = (c.clients[0], c.clients[1]);
    let old = c.settled_write(writer, 0)?;
    let [silent, b, d] = c.three_members()?;
    let rule = c.lose_writes(writer, &[b, d]);
    c.driver.begin_write(writer, 0, 1)?;
    c.driver.run_for(5 * MS);
    // From here on the member receives no fences. Clients can reach it, but the reader only after its first read.
    let mds = c.mds.clone();
    c.partition(silent, &mds);
    c.partition(silent, &[reader]);
    c.kill(&[writer]);
    c.driver.world.remove_rule(rule);
    let seen = c.driver.read(reader, 0, 0)?;
    expect_value("read after the takeover without the unreachable member", seen, old)?;
    c.heal_partition(silent, &[reader]);
    // Hand the lease over cleanly to the restarted writer.
    c.start(&[writer]);
    c.driver.run_for(S);
    let new = c.driver.write(writer, 0, 0)?;
    let seen = c.driver.read(writer, 0, 0)?;
    expect_value("read after the next holder's first write", seen, new)?;
    c.driver.finish()
}

/// The state after a dead writer's record was left on one unreachable member, and a reader has seen the other members'
/// data.
struct StrandedRecord {
    c: Fixture,
    reader: SlotId,
    old: u64,
    members: [SlotId; 3],
    cut: Vec<SlotId>,
}
fn strand_record(mutant: Option<&str>, block: u32) -> Result<StrandedRecord, String> {
    let mut c = setup(mutant)?;
    let (writer, reader) = (c.clients[0], c.clients[1]);
    let old = c.settled_write(writer, 0)?;
    c.driver.flush(writer, 0)?;
    let members = c.three_members()?;
    let [silent, b, d] = members;
    let rule = c.lose_writes(writer, &[b, d]);
    c.driver.begin_write(writer, 0, block)?;
    c.driver.run_for(5 * MS);
    let cut = [c.mds.clone(), vec![b, d, reader]].concat();
    c.partition(silent, &cut);
    c.kill(&[writer]);
    c.driver.world.remove_rule(rule);
    let seen = c.driver.read(reader, 0, 0)?;
    expect_value("read without the unreachable member", seen, old)?;
    Ok(StrandedRecord { c, reader, old, members, cut })
}

/// The members that replied to the fence have no tail, so the unreachable member stays in the view. If its record could
/// still win, the data would change under a reader that saw the old value and knows that the writer is dead.
fn silent_member_returns(mutant: Option<&str>) -> Result<(), String> {
    let StrandedRecord { mut c, reader, old, members, cut } = strand_record(mutant, 0)?;
    return_to_a_takeover(&mut c, members, &cut);
    // When the writer's session expires, every server is queried for its remaining records.
    c.driver.run_for(60 * S);
    let seen = c.driver.read(reader, 0, 0)?;
    expect_value("read after the unreachable member returned", seen, old)?;
    c.driver.finish()
}

/// Reconnects the first member. A power loss of the second then causes a takeover while the writer's session is still
/// live, so that the record is not rolled back as that of an ended session.
fn return_to_a_takeover(c: &mut Fixture, members: [SlotId; 3], cut: &[SlotId]) {
    c.heal_partition(members[0], cut);
    c.driver.run_for(S);
    let host = c.driver.world.slot(members[1]).host;
    c.driver.power_off(&[host], Tear::None);
    c.driver.world.power_on(host);
}

/// The stranded record lies beyond the end of the file, and must not extend it.
fn silent_end_returns(mutant: Option<&str>) -> Result<(), String> {
    let StrandedRecord { mut c, reader, members, cut, .. } = strand_record(mutant, 1)?;
    return_to_a_takeover(&mut c, members, &cut);
    // When the writer's session expires, every server is queried for its remaining records.
    c.driver.run_for(60 * S);
    let read = ByteOp::Read { at: 0, length: 3 * 4096 };
    match c.driver.bytes(reader, 0, read)? {
        AppResult::Bytes(b) if b.len() == 4096 => c.driver.finish(),
        AppResult::Bytes(b) => Err(format!("the file has {} bytes, but only 4096 were written", b.len())),
        other => Err(format!("{other:?}")),
    }
}

/// The members that continued lose power before the unreachable one returns. They lack no acknowledged write and must
/// not be rebuilt from it.
fn silent_member_returns_after_power_loss(mutant: Option<&str>) -> Result<(), String> {
    let StrandedRecord { mut c, reader, old, members, cut } = strand_record(mutant, 0)?;
    let [silent, b, d] = members;
    let hosts = [b, d].map(|s| c.driver.world.slot(s).host);
    c.driver.power_off(&hosts, Tear::None);
    c.driver.run_for(S);
    c.heal_partition(silent, &cut);
    hosts.into_iter().for_each(|h| c.driver.world.power_on(h));
    c.driver.run_for(20 * S);
    let seen = c.driver.read(reader, 0, 0)?;
    expect_value("read after all members returned", seen, old)?;
    c.driver.finish()
}

fn cold_reads_with_a_dead_member(mutant: Option<&str>) -> Result<(), String> {
    const CHUNKS: u32 = 12;
    let mut c = setup_with(ClusterConfig { clients: 3, ..ClusterConfig::default() }, mutant)?;
    let (writer, reader, other) = (c.clients[0], c.clients[1], c.clients[2]);
    let values: Vec<u64> =
        (0..CHUNKS).map(|i| c.driver.write(writer, 0, i * CHUNK_BLOCKS)).collect::<Result<_, _>>()?;
    c.driver.flush(writer, 0)?;
    // This read makes the writer return its write lease.
    c.driver.read(other, 0, 0)?;
    let (member, leader) = (c.members()?[0], c.leader()?);
    c.kill(&[member, leader]);
    c.driver.run_for(6 * S);
    let begun = c.driver.world.now();
    for (i, value) in (0..CHUNKS).zip(values) {
        expect_value("read of an idle chunk", c.driver.read(reader, 0, i * CHUNK_BLOCKS)?, value)?;
    }
    let took = (c.driver.world.now() - begun) / MS;
    if took > 1000 {
        return Err(format!("{CHUNKS} chunks took {took} ms"));
    }
    c.start(&[member, leader]);
    c.driver.finish()
}

fn restarted_and_waited_for(mutant: Option<&str>) -> Result<(), String> {
    let mut c = setup_with(ClusterConfig { waits_for_restarts: true, ..ClusterConfig::default() }, mutant)?;
    let writer = c.clients[0];
    c.settled_write(writer, 0)?;
    let members = c.three_members()?;
    let outsider = c.non_member(&members)?;
    let joins = c.driver.rule_count(move |m| m.to == outsider && matches!(m.msg, Msg::Data(DataCtl::JoinStart { .. })));
    c.kill(&members[..1]);
    for block in 0..20 {
        c.driver.write(writer, 0, block)?;
        c.driver.run_for(100 * MS);
    }
    c.start(&members[..1]);
    c.until_three_members("the restarted member to rejoin", 5 * S)?;
    if joins.get() > 0 {
        return Err("another server started a full resync".into());
    }
    c.driver.finish()
}

fn two_flushes_and_a_loss(mutant: Option<&str>) -> Result<(), String> {
    let mut c = setup(mutant)?;
    let writer = c.clients[0];
    c.driver.write(writer, 0, 0)?;
    c.driver.flush(writer, 0)?;
    let rule = c.driver.rule(move |m| match m.msg {
        Msg::Data(DataCtl::Flush { .. }) if m.from == writer => Verdict::Drop,
        _ => Verdict::Pass,
    });
    let value = c.driver.write(writer, 0, 0)?;
    let first = c.driver.begin(writer, AppOp::Flush { file: 0 })?;
    c.driver.run_for(20 * MS);
    let second = c.driver.begin(writer, AppOp::Flush { file: 0 })?;
    c.driver.run_for(20 * MS);
    c.power_cycle_all();
    c.driver.world.remove_rule(rule);
    let answers = [c.driver.wait(first)?, c.driver.wait(second)?];
    if c.driver.read(c.clients[1], 0, 0)? == Seen::Value(value) {
        return Err("scenario precondition failed: no write was lost".into());
    }
    if answers.contains(&AppResult::Done) {
        return Err(format!("a write was lost, but its flushes returned {answers:?}"));
    }
    c.driver.finish()
}

/// If fewer than all members had to acknowledge a write, the chunk could later be rebuilt from the one that lacks it.
fn acknowledged_then_one_left(mutant: Option<&str>) -> Result<(), String> {
    let mut c = setup(mutant)?;
    let (writer, reader) = (c.clients[0], c.clients[1]);
    c.settled_write(writer, 0)?;
    let [a, b, lacks] = c.three_members()?;
    c.lose_writes(writer, &[lacks]);
    c.driver.begin_write(writer, 0, 0)?;
    // Long enough for a premature acknowledgement, but too short to replace the member that lacks the write.
    c.driver.run_for(30 * MS);
    c.kill(&[writer, a, b]);
    // The last member may be copied only after the writer's session has expired.
    c.driver.read(reader, 0, 0)?;
    c.driver.finish()
}

/// A read that did not wait for an overlapping in-flight write would return a value that a takeover may discard.
fn own_write_read_early(mutant: Option<&str>) -> Result<(), String> {
    let mut c = setup(mutant)?;
    let (writer, reader) = (c.clients[0], c.clients[1]);
    c.settled_write(writer, 0)?;
    // Reads go to the first member, which is the only one that receives the next record.
    let [first, b, d] = c.three_members()?;
    c.driver.read(writer, 0, 0)?;
    c.lose_writes(writer, &[b, d]);
    c.driver.begin_write(writer, 0, 0)?;
    c.driver.run_for(5 * MS);
    c.driver.begin(writer, AppOp::Read { file: 0, block: 0, count: 1 })?;
    c.driver.run_for(100 * MS);
    c.kill(&[writer, first]);
    c.driver.read(reader, 0, 0)?;
    c.driver.finish()
}

/// The writer dies while its last record is on one member only. If the merge advanced the others to that number without
/// the data, readers would see the write appear and disappear.
fn tail_on_one_member(mutant: Option<&str>) -> Result<(), String> {
    let mut c = setup(mutant)?;
    let (_, reader) = leave_tail(&mut c)?;
    let [first, ..] = c.three_members()?;
    for _ in 0..2 {
        c.driver.read(reader, 0, 0)?;
        c.partition(reader, &[first]);
        c.driver.read(reader, 0, 0)?;
        c.heal_partition(reader, &[first]);
    }
    c.driver.finish()
}

/// Leaves a dead writer's record of block 0 on the last member only. Returns that member and a live client.
fn leave_tail(c: &mut Fixture) -> Result<(SlotId, SlotId), String> {
    let (writer, reader) = (c.clients[0], c.clients[1]);
    c.settled_write(writer, 0)?;
    let [a, b, has] = c.three_members()?;
    c.lose_writes(writer, &[a, b]);
    c.driver.begin_write(writer, 0, 0)?;
    c.driver.run_for(5 * MS);
    c.kill(&[writer]);
    Ok((has, reader))
}

/// A lease is revoked from a client that did not return it in time. Its session is not fenced, so only the epoch
/// rejects its late record. That record has the number that the next holder is about to use, so the replica would
/// acknowledge a write that it does not have.
fn late_write_of_a_live_session(mutant: Option<&str>) -> Result<(), String> {
    let mut c = setup(mutant)?;
    let (old, new) = (c.clients[0], c.clients[1]);
    c.settled_write(old, 0)?;
    let [first, ..] = c.three_members()?;
    let rule = c.hold(move |from, _, m| matches!(m, Msg::Write(_)) && from == old);
    // Drop its notice that it is about to return the lease, which would make the leader wait longer.
    c.driver.rule(move |m| match m.msg {
        Msg::ToMds(ToMds::RecallProgress { .. }) if m.from == old => Verdict::Drop,
        _ => Verdict::Pass,
    });
    c.driver.begin_write(old, 0, 1)?;
    c.driver.begin_write(old, 0, 2)?;
    // Keep it from reacquiring the lease immediately and resending the same bytes under that number.
    let asks = c.driver.rule(move |m| match m.msg {
        Msg::ToMds(ToMds::Meta { .. }) if m.from == old => Verdict::Drop,
        _ => Verdict::Pass,
    });
    c.settled_write(new, 0)?;
    c.driver.world.remove_rule(rule);
    c.deliver("the old holder's second write", old, first)?;
    c.driver.run_for(20 * MS);
    let value = c.driver.write(new, 0, 0)?;
    let seen = c.driver.read(new, 0, 0)?;
    expect_value("read after the next holder's write", seen, value)?;
    c.driver.world.remove_rule(asks);
    c.driver.finish()
}

/// Replies to a dead leader's fence are void. The next leader fences again and merges based on the new replies.
fn leader_dies_after_fence(mutant: Option<&str>) -> Result<(), String> {
    leader_dies(mutant, |m| matches!(m, Msg::CsToMds(CsToMds::Fenced { .. })))
}
/// The leader dies during a takeover, when its `Converge` request may have reached only some replicas. The next leader
/// must make all replicas identical.
fn leader_dies_in_merge(mutant: Option<&str>) -> Result<(), String> {
    leader_dies(mutant, |m| matches!(m, Msg::MdsToCs(MdsToCs::Converge { .. })))
}
/// A dead leader's undelivered grant must leave no state that the next leader cannot find.
fn leader_dies_before_grant(mutant: Option<&str>) -> Result<(), String> {
    leader_dies(mutant, |m| matches!(m, Msg::FromMds(FromMds::Grant(_) | FromMds::MetaOk { grant: Some(_), .. })))
}

/// Leaves a tail and starts a takeover. The first message matching `at` passes. The rest are held while the leader is
/// killed, and are delivered after the next leader has finished.
fn leader_dies(mutant: Option<&str>, at: fn(&Msg) -> bool) -> Result<(), String> {
    let mut c = setup(mutant)?;
    let (_, reader) = leave_tail(&mut c)?;
    let mut passed = false;
    let rule = c.driver.rule(move |m| {
        let hold = at(m.msg) && std::mem::replace(&mut passed, true);
        if hold { Verdict::Hold } else { Verdict::Pass }
    });
    let index = c.driver.begin(reader, AppOp::Read { file: 0, block: 0, count: 1 })?;
    // A grant is sent only once, so nothing may be held. The leader is then killed after the timeout.
    let held = c.until_held("a takeover message", 5 * S).is_ok();
    let leader = c.leader()?;
    c.kill(&[leader]);
    c.driver.world.remove_rule(rule);
    c.driver.wait(index)?;
    if held {
        c.driver.world.release(true, |_, _, _| true);
    }
    c.start(&[leader]);
    c.driver.run_for(3 * S);
    let [first, ..] = c.three_members()?;
    c.driver.read(reader, 0, 0)?;
    c.partition(reader, &[first]);
    c.driver.read(reader, 0, 0)?;
    c.heal_partition(reader, &[first]);
    c.driver.read(reader, 0, 0)?;
    c.driver.finish()
}

/// One member has a record from the first writer, and the others have one from the second writer with the same number.
/// A fence raises all members to one epoch, so a leader that compared only the number and the fence epoch would
/// consider them equal.
fn two_tails_one_number(mutant: Option<&str>) -> Result<(), String> {
    let mut c = setup(mutant)?;
    let (one, two) = (c.clients[0], c.clients[1]);
    c.settled_write(one, 0)?;
    c.settled_write(one, 1)?;
    let [a, b, d] = c.three_members()?;
    let all_others: Vec<SlotId> = c.mds.iter().chain(&c.cs).chain(&c.clients).copied().filter(|s| *s != a).collect();
    c.lose_writes(one, &[b, d]);
    c.driver.begin_write(one, 0, 0)?;
    c.driver.run_for(5 * MS);
    c.partition(a, &all_others);
    c.kill(&[one]);
    let sent = c.driver.rule_count(move |m| matches!(m.msg, Msg::Write(_)) && m.from == two);
    c.driver.begin_write(two, 0, 1)?;
    c.driver.run_until("the second writer's record to be sent", 20 * S, |_| sent.get() > 0)?;
    c.driver.run_for(5 * MS);
    c.kill(&[two]);
    c.heal_partition(a, &all_others);
    c.start(&[one]);
    let rule = c.hold(|_, _, m| matches!(m, Msg::MdsToCs(MdsToCs::Converge { .. })));
    c.driver.run_for(S);
    let index = c.driver.begin(one, AppOp::Read { file: 0, block: 0, count: 2 })?;
    c.driver.run_until("the merge", 20 * S, |s| s.world.held() > 0)?;
    let leader = c.leader()?;
    c.kill(&[leader]);
    c.driver.world.remove_rule(rule);
    c.driver.wait(index)?;
    c.start(&[leader, two]);
    c.driver.run_for(3 * S);
    for block in [0, 1] {
        c.driver.read(one, 0, block)?;
        c.driver.read(two, 0, block)?;
    }
    c.driver.finish()
}

/// The file size must be recovered along with a dead client's appends. Otherwise flushed bytes would lie beyond the
/// end, and the next append would overwrite them.
fn append_flushed_not_renewed(mutant: Option<&str>) -> Result<(), String> {
    let mut c = setup(mutant)?;
    let (writer, reader) = (c.clients[0], c.clients[1]);
    let first = c.driver.write(writer, 0, 0)?;
    c.driver.rule(move |m| match m.msg {
        Msg::ToMds(wire::ToMds::Renew { .. } | wire::ToMds::Return { .. }) if m.from == writer => Verdict::Drop,
        _ => Verdict::Pass,
    });
    let mut values = Vec::new();
    for block in 1..4 {
        values.push((block, c.driver.write(writer, 0, block)?));
        c.driver.flush(writer, 0)?;
    }
    // Wait until all members know that the appends are stable, so that no tail reveals them.
    c.driver.run_for(300 * MS);
    let announced = c.driver.rule_count(|m| matches!(m.msg, Msg::Data(DataCtl::Stable(_))));
    c.driver.run_for(300 * MS);
    if announced.get() > 0 {
        return Err("scenario precondition failed: the writer was still sending stable notices".into());
    }
    c.kill(&[writer]);
    let seen = c.driver.read(reader, 0, 0)?;
    expect_value("read of the block before the appends", seen, first)?;
    for (block, value) in values {
        let seen = c.driver.read(reader, 0, block)?;
        expect_value("read of a flushed append", seen, value)?;
    }
    c.driver.finish()
}

/// A takeover concerns one chunk, but the lease it revokes covers the whole file. Only the holder knows how its other
/// writes changed the size, and that must reach a live leader.
fn end_in_another_chunk(mutant: Option<&str>) -> Result<(), String> {
    let mut c = setup(mutant)?;
    let (writer, reader) = (c.clients[0], c.clients[1]);
    c.driver.rule(move |m| match m.msg {
        Msg::ToMds(wire::ToMds::Renew { .. }) if m.from == writer => Verdict::Drop,
        _ => Verdict::Pass,
    });
    c.settled_write(writer, 0)?;
    let value = c.settled_write(writer, 256)?;
    // The holder misses the recall, and the leader misses the confirmation of the revocation.
    let deaf = c.driver.rule(move |m| match m.msg {
        Msg::FromMds(FromMds::Recall { .. }) if m.to == writer => Verdict::Drop,
        _ => Verdict::Pass,
    });
    let held = c.hold(move |from, _, m| matches!(m, Msg::ToMds(wire::ToMds::RevokeAck { .. })) && from == writer);
    let index = c.driver.begin(reader, AppOp::Read { file: 0, block: 256, count: 1 })?;
    c.until_held("the holder to confirm the revocation", 20 * S)?;
    let leader = c.leader()?;
    c.kill(&[leader]);
    c.driver.world.release(false, |_, _, _| true);
    c.driver.world.remove_rule(deaf);
    c.driver.world.remove_rule(held);
    c.start(&[leader]);
    c.driver.wait(index)?;
    let seen = c.driver.read(reader, 0, 256)?;
    expect_value("read of an acknowledged append to another chunk", seen, value)?;
    c.driver.finish()
}

/// A former leader resumes after a long pause and reports a session that it never knew as expired. The client must
/// ignore that.
fn reply_from_former_leader(mutant: Option<&str>) -> Result<(), String> {
    let mut c = setup(mutant)?;
    let (writer, reader) = (c.clients[0], c.clients[1]);
    let old = c.leader()?;
    c.driver.world.freeze(old, 20 * S);
    c.kill(&[writer]);
    c.start(&[writer]);
    c.driver.run_for(100 * MS);
    c.settled_write(writer, 0)?;
    // The client briefly loses the new leader and tries all servers. The former leader does not learn of the new one
    // yet.
    let others: Vec<SlotId> = c.mds.iter().copied().filter(|m| *m != old).collect();
    c.partition(old, &others);
    c.partition(writer, &others);
    c.driver.run_for(7 * S);
    c.heal_partition(writer, &others);
    let mut value = 0;
    for _ in 0..8 {
        value = c.settled_write(writer, 0)?;
    }
    let gone =
        c.driver.rule_count(move |m| matches!(m.msg, Msg::FromMds(FromMds::SessionGone { .. })) && m.from == old);
    for _ in 0..48 {
        // Buffered writes would be lost if the client abandoned its session.
        c.driver.buffer(writer, 0, 1)?;
        c.driver.run_for(240 * MS);
        c.driver.flush(writer, 0)?;
    }
    c.heal_partition(old, &others);
    if gone.get() == 0 {
        return Err("scenario precondition failed: the former leader sent no SessionGone".into());
    }
    let value = c.driver.write(writer, 0, 0).map(|v| v.max(value))?;
    c.driver.flush(writer, 0)?;
    let seen = c.driver.read(reader, 0, 0)?;
    expect_value("read after the former leader's reply", seen, value)?;
    c.driver.finish()
}

fn return_confirmed_by_former_leader(mutant: Option<&str>) -> Result<(), String> {
    let mut c = setup(mutant)?;
    let (writer, old) = (c.clients[0], c.leader()?);
    let value = c.settled_write(writer, 0)?;
    let rule = c.driver.rule(move |m| match m.msg {
        Msg::FromMds(FromMds::ReturnOk { .. }) if m.from == old => Verdict::Hold,
        Msg::ToMds(wire::ToMds::Return { .. }) if m.to != old => Verdict::Drop,
        _ => Verdict::Pass,
    });
    c.driver.world.submit(writer, 1 << 40, crate::actor::AppOp::Close { file: 0 });
    c.driver.run_for(200 * MS);
    c.driver.world.freeze(old, 60 * S);
    let attached =
        c.driver.rule_count(move |m| matches!(m.msg, Msg::FromMds(FromMds::AttachOk { .. })) && m.to == writer);
    for _ in 0..2000 {
        c.driver.run_for(if attached.get() == 0 { 5 * MS } else { 0 });
    }
    if attached.get() == 0 || c.driver.world.release(true, |_, _, _| true) == 0 {
        return Err("scenario precondition failed: no new leader, or no return to confirm".into());
    }
    c.driver.run_for(10 * MS);
    c.driver.world.remove_rule(rule);
    expect_value("read after the late confirmation", c.driver.read(writer, 0, 0)?, value)?;
    c.driver.world.thaw(old);
    c.driver.finish()
}

/// A new leader fences no session until a lease is requested. At that point, a session that has not attached may still
/// hold the file and know a newer size.
fn unattached_session_fenced_late(mutant: Option<&str>) -> Result<(), String> {
    let mut c = setup(mutant)?;
    let (writer, reader) = (c.clients[0], c.clients[1]);
    c.settled_write(writer, 0)?;
    c.driver.rule(move |m| match m.msg {
        Msg::ToMds(wire::ToMds::Renew { .. }) if m.from == writer => Verdict::Drop,
        _ => Verdict::Pass,
    });
    let value = c.settled_write(writer, 20)?;
    let leader = c.leader()?;
    c.kill(&[writer, leader]);
    c.start(&[leader]);
    c.driver.run_for(8 * S);
    let seen = c.driver.read(reader, 0, 20)?;
    expect_value("read of an append by a session that did not attach", seen, value)?;
    c.driver.finish()
}
