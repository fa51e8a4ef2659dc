//! Scenarios in which one or all hosts lose power.

use super::super::ClusterConfig;
use super::fixture::{ensure, expect_value, setup, setup_with};
use crate::actor::{AppOp, AppResult, SlotId};
use crate::catalog::Script;
use crate::disks::Tear;
use crate::world::{MS, S};
use wire::{CsToMds, DataCtl, Msg};

/// Returns the name, description and script of every scenario in this file.
pub fn all() -> Vec<(&'static str, &'static str, Script)> {
    vec![
        (
            "case-04-first-records-lost",
            "a member loses a new chunk's first records in a power loss and returns before the takeover",
            first_records_lost as Script,
        ),
        (
            "unflushed-records-lost",
            "a member loses the writes since the last flush and returns before the takeover",
            unflushed_records_lost as Script,
        ),
        (
            "total-power-loss-then-leader-dies",
            "all hosts lose power, and the leader dies while the authoritative replica is being copied to \
             the others",
            total_power_loss_then_leader_dies as Script,
        ),
        (
            "total-power-loss-keeps-equal-replicas",
            "all hosts lose power, and only the member that has lost writes fetches data: the blocks that they changed",
            total_power_loss_keeps_equal_replicas as Script,
        ),
        (
            "case-08-replacement-never-committed",
            "a server holds a replacement replica whose leader died before committing it",
            replacement_never_committed as Script,
        ),
        (
            "lost-more-than-the-tail",
            "a host loses more than the latest record, and the writer is dead",
            lost_more_than_the_tail as Script,
        ),
        (
            "resync-over-unclean-replica",
            "a server that lost power is resynced on top of its unclean replica",
            resync_over_unclean_replica as Script,
        ),
        (
            "two-losses-that-end-alike",
            "all hosts lose power twice, and the same record is the latest survivor both times",
            two_losses_that_end_alike as Script,
        ),
        (
            "all-unreachable-one-clean",
            "two unreachable members lose power, and the third is killed but keeps its ring",
            all_unreachable_one_clean as Script,
        ),
        (
            "all-killed-except-leader",
            "all chunk servers are killed and the leader then loses its quorum; an in-flight write still \
             completes",
            all_killed_except_leader as Script,
        ),
    ]
}

/// A member that lost a new chunk entirely has no record of that. If it were treated as an empty replica that merely
/// lags, the merge would give it the tail and its number, with holes in place of the older records.
fn first_records_lost(mutant: Option<&str>) -> Result<(), String> {
    let mut c = setup(mutant)?;
    let (writer, reader) = (c.clients[0], c.clients[1]);
    let mut values = Vec::new();
    for block in 0..3 {
        values.push((block, c.settled_write(writer, block)?));
    }
    let [first, _, last] = c.three_members()?;
    c.lose_writes(writer, &[last]);
    c.driver.begin_write(writer, 0, 3)?;
    c.driver.run_for(5 * MS);
    c.kill(&[writer]);
    let host = c.driver.world.slot(first).host;
    c.driver.power_off(&[host], Tear::None);
    c.driver.world.power_on(host);
    c.driver.run_for(1500 * MS);
    for (block, value) in values {
        let seen = c.driver.read(reader, 0, block)?;
        expect_value("read of a record from before the power loss", seen, value)?;
    }
    c.driver.finish()
}

/// Here the replica's map survives as of its last flush, so it looks like a member that lags by a few records.
fn unflushed_records_lost(mutant: Option<&str>) -> Result<(), String> {
    let mut c = setup(mutant)?;
    let (writer, reader) = (c.clients[0], c.clients[1]);
    c.settled_write(writer, 0)?;
    c.driver.flush(writer, 0)?;
    let newer = c.settled_write(writer, 0)?;
    let [first, _, last] = c.three_members()?;
    c.lose_writes(writer, &[last]);
    c.driver.begin_write(writer, 0, 1)?;
    c.driver.run_for(5 * MS);
    c.kill(&[writer]);
    let host = c.driver.world.slot(first).host;
    c.driver.power_off(&[host], Tear::None);
    c.driver.world.power_on(host);
    c.driver.run_for(1500 * MS);
    let seen = c.driver.read(reader, 0, 0)?;
    expect_value("read of a write that two hosts still hold", seen, newer)?;
    c.driver.finish()
}

fn total_power_loss_keeps_equal_replicas(mutant: Option<&str>) -> Result<(), String> {
    let mut c = setup(mutant)?;
    let (writer, reader) = (c.clients[0], c.clients[1]);
    (0..8).try_for_each(|page| c.driver.write(writer, 0, page * 16).map(drop))?;
    c.driver.flush(writer, 0)?;
    // The first write is in no tail, so a merge would not repair it.
    let value = c.settled_write(writer, 0)?;
    c.settled_write(writer, 1)?;
    let [.., lagging] = c.three_members()?;
    let fetched = c.driver.rule_count(|m| matches!(m.msg, Msg::ReplicaData(_)));
    let compared =
        c.driver.rule_count(move |m| matches!(m.msg, Msg::Data(DataCtl::PageDigests { .. })) && m.from != lagging);
    c.power_cycle_during_flush(writer, &[lagging])?;
    expect_value("read of a write that two members have flushed", c.driver.read(reader, 0, 0)?, value)?;
    c.until_three_members("all members", 20 * S)?;
    ensure(fetched.get() == 2, format!("{} pieces were fetched for two blocks", fetched.get()))?;
    ensure(compared.get() == 0, "a replica that lacks nothing was compared")?;
    c.driver.finish()
}

/// All members are unclean, so one is chosen as authoritative and the others are committed as members and rebuilt from
/// it. A leader elected midway gets replies from half-empty replicas that the view names. It must count neither those
/// nor replies to the previous leader.
fn total_power_loss_then_leader_dies(mutant: Option<&str>) -> Result<(), String> {
    let mut c = setup(mutant)?;
    let (writer, reader) = (c.clients[0], c.clients[1]);
    let value = c.settled_write(writer, 0)?;
    c.driver.flush(writer, 0)?;
    // Members that lack nothing would not be rebuilt.
    let other = c.settled_write(writer, 1)?;
    let [_, second, third] = c.three_members()?;
    c.power_cycle_during_flush(writer, &[second, third])?;
    let pieces = c.hold(|_, _, m| matches!(m, Msg::ReplicaData(_)));
    let index = c.driver.begin(reader, AppOp::Read { file: 0, block: 0, count: 1 })?;
    c.driver.run_until("a rebuild to start", 60 * S, |s| s.world.held() > 0)?;
    let answers = c.hold(|_, _, m| matches!(m, Msg::CsToMds(CsToMds::Fenced { .. })));
    let leader = c.leader()?;
    c.kill(&[leader]);
    c.start(&[leader]);
    c.driver.run_for(5 * S);
    // Deliver replies to obsolete fences together with the data of the rebuilds begun under them.
    c.driver.world.remove_rule(answers);
    c.driver.world.remove_rule(pieces);
    c.driver.world.release(true, |_, _, _| true);
    c.driver.wait(index)?;
    for (block, value) in [(0, value), (1, other)] {
        let seen = c.driver.read(reader, 0, block)?;
        expect_value("read of flushed data", seen, value)?;
    }
    c.driver.finish()
}

/// A server holds an uncommitted replacement while the view names another replica there. A reply must count only for
/// the replica that sent it; otherwise the metadata cluster would be wrong about that member forever.
fn replacement_never_committed(mutant: Option<&str>) -> Result<(), String> {
    let mut c = setup(mutant)?;
    let (writer, reader) = (c.clients[0], c.clients[1]);
    c.settled_write(writer, 0)?;
    c.driver.flush(writer, 0)?;
    // This write is not flushed, so a member that loses power lacks it and cannot pass as clean.
    let value = c.settled_write(writer, 0)?;
    // The read makes the writer return its lease, so recovery does not have to wait for it.
    let seen = c.driver.read(reader, 0, 0)?;
    expect_value("read after the lease handover", seen, value)?;
    let members = c.three_members()?;
    let [a, _, loses_power] = members;
    let outside = c.non_member(&members)?;
    c.kill(&[a, outside]);
    let host = c.driver.world.slot(loses_power).host;
    c.driver.power_off(&[host], Tear::None);
    c.driver.world.power_on(host);
    let made = c.hold(|_, _, m| matches!(m, Msg::CsToMds(CsToMds::Replaced { .. })));
    c.driver.run_until("a replacement replica", 30 * S, |s| s.world.held() > 0)?;
    let leader = c.leader()?;
    c.kill(&[leader]);
    c.start(&[leader, a]);
    c.driver.run_for(5 * S);
    c.driver.world.remove_rule(made);
    c.driver.world.release(true, |_, _, _| true);
    // There are no more writes, so only the new leader's fences can detect the mismatch.
    for client in [reader, writer] {
        let seen = c.driver.read(client, 0, 0)?;
        expect_value("read after the leader change", seen, value)?;
    }
    c.driver.finish()
}

/// A flush must report every loss that affects it, even if the chunk resumes at the same record as after the previous
/// loss.
fn two_losses_that_end_alike(mutant: Option<&str>) -> Result<(), String> {
    let mut c = setup_with(ClusterConfig { servers: 3, ..ClusterConfig::default() }, mutant)?;
    let (writer, other) = (c.clients[0], c.clients[1]);
    let value = c.settled_write(writer, 0)?;
    c.driver.flush(writer, 0)?;
    // After a clean shutdown no replica has a tail, so nothing is merged after a loss.
    c.cs.clone().into_iter().for_each(|s| c.driver.world.stop(s));
    c.driver.run_for(4 * S);
    c.start(&c.cs.clone());
    c.driver.run_for(4 * S);
    for round in 0..2 {
        // Each server makes its first write to a file durable, so one to the second chunk goes ahead.
        c.settled_write(writer, 256)?;
        c.settled_write(writer, 0)?;
        c.power_cycle_all();
        // No client requests the file before the writer has attached to the new leader, so its session survives.
        c.driver.run_for(5 * S);
        let seen = c.driver.read(other, 0, 0)?;
        expect_value("read of flushed data", seen, value)?;
        // In the second round, another client's records reuse the numbers of the lost ones.
        for block in 1..1 + 3 * round {
            c.settled_write(other, block)?;
        }
        if c.driver.flush(writer, 0).is_ok() {
            return Err(format!("the flush did not report loss {round}"));
        }
    }
    c.driver.finish()
}

/// A replica that lost power ends earlier than the clean ones. A merge would bring only the latest record, which is in
/// their tails, and not the one before it.
fn lost_more_than_the_tail(mutant: Option<&str>) -> Result<(), String> {
    let mut c = setup(mutant)?;
    let (writer, other) = (c.clients[0], c.clients[1]);
    c.settled_write(writer, 0)?;
    c.driver.flush(writer, 0)?;
    let members = c.three_members()?;
    let [_, _, loses_power] = members;
    c.settled_write(writer, 5)?;
    c.driver.begin_write(writer, 0, 6)?;
    c.driver.run_for(5 * MS);
    c.kill(&[writer]);
    let host = c.driver.world.slot(loses_power).host;
    c.driver.power_off(&[host], Tear::None);
    c.driver.world.power_on(host);
    for away in members {
        c.partition(other, &[away]);
        c.driver.read(other, 0, 5)?;
        c.driver.read(other, 0, 6)?;
        c.heal_partition(other, &[away]);
    }
    c.driver.finish()
}

/// A record reaches only one member and survives that host's power loss. The replica that is resynced on that server
/// must not expose it.
fn resync_over_unclean_replica(mutant: Option<&str>) -> Result<(), String> {
    let mut c = setup(mutant)?;
    let (writer, other) = (c.clients[0], c.clients[1]);
    c.settled_write(writer, 0)?;
    let members = c.three_members()?;
    let [a, b, has] = members;
    let outside = c.non_member(&members)?;
    c.lose_writes(writer, &[a, b]);
    c.driver.begin_write(writer, 0, 32)?;
    c.driver.run_for(500 * MS);
    c.kill(&[writer, outside]);
    let host = c.driver.world.slot(has).host;
    c.driver.power_off(&[host], Tear::All);
    c.settled_write(other, 0)?;
    c.settled_write(other, 1)?;
    c.driver.world.power_on(host);
    c.until_three_members("the join to complete", 60 * S)?;
    for away in members {
        c.partition(other, &[away]);
        c.driver.read(other, 0, 32)?;
        c.heal_partition(other, &[away]);
    }
    c.driver.finish()
}

/// Two members are unreachable, and their state is unknown until they return. The third is killed, but its host keeps
/// all data. If it were dropped for being unresponsive, only two members that lost their memory would remain.
fn all_unreachable_one_clean(mutant: Option<&str>) -> Result<(), String> {
    // Only the member that is reported first can be dropped, and which one that is depends on timing.
    (0..3).try_for_each(|position| all_unreachable_with_clean_member_at(position, mutant))
}

fn all_unreachable_with_clean_member_at(position: usize, mutant: Option<&str>) -> Result<(), String> {
    let mut c = setup(mutant)?;
    let (writer, reader) = (c.clients[0], c.clients[1]);
    let value = c.unflushed_write(writer, 0)?;
    let mut members = c.three_members()?;
    members.rotate_left(position);
    let [remembers, b, d] = members;
    let all = c.driver.world.all_slots();
    for loses_power in [b, d] {
        c.partition(loses_power, &all);
    }
    c.driver.run_for(3 * S);
    c.kill(&[remembers]);
    // Let the leader detect by timeout that all three are down, before a client asks to drop one of them.
    c.driver.run_for(3 * S);
    c.driver.begin_write(writer, 0, 1)?;
    c.driver.run_for(2 * S);
    let hosts = [b, d].map(|s| c.driver.world.slot(s).host);
    c.driver.power_off(&hosts, Tear::None);
    hosts.into_iter().for_each(|h| c.driver.world.power_on(h));
    c.start(&[remembers]);
    for loses_power in [b, d] {
        c.heal_partition(loses_power, &all);
    }
    let seen = c.driver.read(reader, 0, 0)?;
    expect_value("read of data that only one host still holds", seen, value)?;
    c.driver.finish()
}

fn all_killed_except_leader(mutant: Option<&str>) -> Result<(), String> {
    let mut c = setup(mutant)?;
    let writer = c.clients[0];
    c.settled_write(writer, 0)?;
    let servers = c.cs.clone();
    c.kill(&servers);
    let (index, value) = c.driver.begin_write(writer, 0, 0)?;
    // The leader learns of every chunk server's death, and then loses the quorum to commit anything.
    c.driver.run_for(30 * MS);
    let leader = c.leader()?;
    let others: Vec<SlotId> = c.mds.iter().copied().filter(|m| *m != leader).collect();
    c.kill(&others);
    c.driver.run_for(2 * S);
    c.start(&servers);
    c.start(&others);
    match c.driver.wait(index)? {
        AppResult::Done => {}
        other => return Err(format!("a write during the outage failed: {other:?}")),
    }
    expect_value("read of that write", c.driver.read(c.clients[1], 0, 0)?, value)?;
    c.driver.finish()
}
