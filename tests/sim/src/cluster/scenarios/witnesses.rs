//! Scenarios in which the members that lack a fenced client's late record fail before they have undone it.

use super::super::application::file_name;
use super::super::{CHUNK_BLOCKS, ClusterConfig};
use super::fenced_hosts::{
    any_mds, change_leader, deliver_held, expect_ahead, fence, hold_write, reconnect, session_of,
};
use super::fixture::{Fixture, ensure, expect_value, setup, setup_with};
use crate::actor::{AdminOp, AppOp, SlotId};
use crate::block::Seen;
use crate::catalog::Script;
use crate::world::{MS, S};
use wire::events::Kind;
use wire::{CsToMds, DataCtl, MdsToCs, Msg};

/// Returns the name, description and script of every scenario in this file.
pub fn all() -> Vec<(&'static str, &'static str, Script)> {
    vec![
        (
            "witness-loses-power",
            "the only witness loses power twice after the fence, and undoes the late record",
            |m| power_loss(m, Outage::Witnesses, (2, 1)),
        ),
        ("witnesses-lose-power", "both witnesses lose power after the fence", |m| {
            power_loss(m, Outage::Witnesses, (3, 2))
        }),
        ("witnesses-all-unclean", "all members lose power after the late record", |m| {
            power_loss(m, Outage::All, (3, 2))
        }),
        ("witness-of-a-new-chunk", "the late record is the chunk's first, and the witness loses power", |m| {
            power_loss(m, Outage::WitnessesOfNewChunk, (2, 1))
        }),
        (
            "witness-lost-a-write",
            "the witness lost an acknowledged write before the fence, and undoes nothing",
            lost_write,
        ),
        ("witness-removed", "the witness never returns and is removed, and an event names the file", removed),
        ("witness-of-expired-session", "the session merely expires, and its witness is awaited", |m| expired(m, true)),
        ("witness-of-open-fence", "too many servers miss the fence for it to become final", |m| expired(m, false)),
        ("witness-comes-late", "no member is a witness, and the first to store the fence is awaited", comes_late),
        ("witness-not-needed", "a client dies with a tail on all members, and then a member dies for good", not_needed),
        ("deposed-leader-merges", "a deposed leader gets a reply with the late record", deposed_leader),
    ]
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Outage {
    Witnesses,
    WitnessesOfNewChunk,
    All,
}

const READ: AppOp = AppOp::Read { file: 0, block: 0, count: 1 };

fn setup_layout(mutant: Option<&str>, (norm, min): (u8, u8)) -> Result<(Fixture, SlotId, SlotId), String> {
    let c = setup_with(ClusterConfig { norm, min, ..ClusterConfig::default() }, mutant)?;
    let (old, new) = (c.clients[0], c.clients[1]);
    Ok((c, old, new))
}
/// Fails unless exactly `count` events say that file 0 may contain a late record, and no other file does.
fn expect_reports(c: &mut Fixture, count: usize) -> Result<(), String> {
    let (events, name) = (c.events(Kind::FencedWrite)?, format!("/{}", String::from_utf8_lossy(&file_name(0))));
    let is_expected = events.len() == count && events.iter().all(|event| event.ends_with(&name));
    ensure(is_expected, format!("expected {count} events that name {name}, got {events:?}"))
}
/// Lets `unfenced` return while `witnesses` are down, and fails unless a read waits for them and then returns `value`.
fn expect_wait(mut c: Fixture, unfenced: SlotId, witnesses: &[SlotId], value: u64) -> Result<(), String> {
    reconnect(&mut c, unfenced);
    let read = c.driver.begin(c.clients[1], READ)?;
    c.driver.run_for(4 * S);
    ensure(c.driver.result(read).is_none(), format!("a read without a witness returned {:?}", c.driver.result(read)))?;
    c.start(witnesses);
    c.driver.wait(read)?;
    expect_value("read after the witness returned", c.driver.read(c.clients[1], 0, 0)?, value)?;
    expect_reports(&mut c, 0)?;
    c.driver.finish()
}

fn power_loss(mutant: Option<&str>, outage: Outage, layout: (u8, u8)) -> Result<(), String> {
    let (mut c, old, new) = setup_layout(mutant, layout)?;
    let value = if outage == Outage::WitnessesOfNewChunk { 0 } else { c.settled_write(old, 0)? };
    if outage == Outage::WitnessesOfNewChunk {
        // A server without write intents would know that it has lost nothing.
        (0..8).try_for_each(|chunk| c.driver.write(new, 1, chunk * CHUNK_BLOCKS).map(drop))?;
    }
    let held = hold_write(&mut c, old, 0)?;
    let members = c.members()?;
    let (unfenced, witnesses) = (members[0], &members[1..]);
    fence(&mut c, old, &[unfenced])?;
    deliver_held(&mut c, held);
    expect_ahead(&mut c, unfenced)?;
    for _ in 0..2 {
        c.power_cycle(witnesses);
        c.driver.run_for(3 * S);
    }
    if outage == Outage::All {
        // The record is on disk by now, and survives.
        let host = c.driver.world.slot(unfenced).host;
        c.driver.power_off(&[host], crate::disks::Tear::All);
        c.driver.world.power_on(host);
        c.driver.run_for(2 * S);
        expect_ahead(&mut c, unfenced)?;
    }
    reconnect(&mut c, unfenced);
    expect_value("read after the late record", c.driver.read(new, 0, 0)?, value)?;
    expect_reports(&mut c, 0)?;
    c.driver.finish()
}

/// The servers end up exactly as if the write had been late.
fn lost_write(mutant: Option<&str>) -> Result<(), String> {
    let (mut c, old, new) = setup_layout(mutant, (2, 1))?;
    c.settled_write(old, 0)?;
    c.driver.flush(old, 0)?;
    c.driver.run_for(200 * MS);
    let (members, mds) = (c.members()?, c.mds.clone());
    let (unfenced, witness) = (members[0], members[1]);
    c.hold(move |from, _, m| from == old && matches!(m, Msg::Data(DataCtl::Stable(_) | DataCtl::Flush { .. })));
    let value = c.driver.write(old, 0, 0)?;
    [old, unfenced].into_iter().for_each(|slot| c.partition(slot, &mds));
    c.power_cycle(&[witness]);
    c.driver.run_for(4 * S);
    expect_ahead(&mut c, unfenced)?;
    fence(&mut c, old, &[unfenced])?;
    reconnect(&mut c, unfenced);
    expect_value("read of the acknowledged write", c.driver.read(new, 0, 0)?, value)?;
    expect_reports(&mut c, 1)?;
    c.driver.finish()
}

fn removed(mutant: Option<&str>) -> Result<(), String> {
    let (mut c, old, new) = setup_layout(mutant, (2, 1))?;
    let value = c.settled_write(old, 0)?;
    let held = hold_write(&mut c, old, 0)?;
    let members = c.members()?;
    let (unfenced, witness) = (members[0], members[1]);
    fence(&mut c, old, &[unfenced])?;
    deliver_held(&mut c, held);
    c.kill(&[witness]);
    reconnect(&mut c, unfenced);
    expect_reports(&mut c, 0)?;
    c.admin(AdminOp::Release(c.id_of(witness)?.0))?;
    ensure(c.driver.read(new, 0, 0)? != Seen::Value(value), "scenario precondition failed: the record was undone")?;
    expect_reports(&mut c, 1)?;
    c.driver.finish()
}

fn expired(mutant: Option<&str>, becomes_final: bool) -> Result<(), String> {
    let (mut c, old, new) = setup_layout(mutant, (2, 1))?;
    let value = c.settled_write(old, 0)?;
    // Some of these chunks have no member on the witness.
    (0..8).try_for_each(|chunk| c.driver.write(new, 1, chunk * CHUNK_BLOCKS).map(drop))?;
    let held = hold_write(&mut c, old, 0)?;
    let (members, mds, session) = (c.members()?, c.mds.clone(), session_of(&mut c, old)?);
    let (unfenced, witness) = (members[0], members[1]);
    c.kill(&[old]);
    for server in c.cs.clone().into_iter().filter(|cs| *cs == unfenced || *cs != witness && !becomes_final) {
        c.partition(server, &mds);
    }
    // Re-replication would take the chunk over before the session expires.
    c.admin(AdminOp::Maintain(c.id_of(unfenced)?.0))?;
    c.driver.run_for(10 * S);
    any_mds(&mut c, |state| state.blocked().any(|(s, _)| s == session), "the session to expire")?;
    c.driver.run_for(3 * S);
    deliver_held(&mut c, held);
    expect_ahead(&mut c, unfenced)?;
    c.kill(&[witness]);
    match becomes_final {
        true => change_leader(&mut c)?,
        false => any_mds(&mut c, |state| state.fence_witnesses(session).is_none(), "a fence without witnesses")?,
    }
    c.admin(AdminOp::Keep(c.id_of(unfenced)?.0))?;
    expect_wait(c, unfenced, &[witness], value)
}

fn comes_late(mutant: Option<&str>) -> Result<(), String> {
    let (mut c, old, _) = setup_layout(mutant, (2, 1))?;
    let value = c.settled_write(old, 0)?;
    let held = hold_write(&mut c, old, 0)?;
    let members = c.members()?;
    let (unfenced, first) = (members[0], members[1]);
    fence(&mut c, old, &members)?;
    let mds = c.mds.clone();
    c.heal_partition(first, &mds);
    let acks =
        c.driver.rule_count(move |m| m.from == first && matches!(m.msg, Msg::CsToMds(CsToMds::SessionFenced { .. })));
    c.driver.run_until("the first member to store the fence", 5 * S, |_| acks.get() > 0)?;
    deliver_held(&mut c, held);
    expect_ahead(&mut c, unfenced)?;
    c.kill(&[first]);
    c.driver.run_for(2 * S);
    expect_wait(c, unfenced, &[first], value)
}

fn not_needed(mutant: Option<&str>) -> Result<(), String> {
    let (mut c, old, new) = setup_layout(mutant, (2, 1))?;
    c.hold(|_, _, m| matches!(m, Msg::Data(DataCtl::Stable(_))));
    let value = c.driver.write(old, 0, 0)?;
    let members = c.members()?;
    let takeover = c.hold(|_, _, m| matches!(m, Msg::MdsToCs(MdsToCs::FenceChunk { .. })));
    // A server that is down gives the fence witnesses.
    let bystander = c.non_member(&members)?;
    fence(&mut c, old, &[bystander])?;
    c.kill(&[members[1]]);
    deliver_held(&mut c, takeover);
    expect_value("read from the other member", c.driver.read(new, 0, 0)?, value)?;
    expect_reports(&mut c, 0)?;
    c.driver.finish()
}

fn deposed_leader(mutant: Option<&str>) -> Result<(), String> {
    let mut c = setup(mutant)?;
    let (old, new, mds) = (c.clients[0], c.clients[1], c.mds.clone());
    c.settled_write(old, 0)?;
    let (unfenced, deposed) = (c.members()?[0], c.leader()?);
    let successors: Vec<SlotId> = mds.iter().copied().filter(|slot| *slot != deposed).collect();
    // All members have one unconfirmed record. The late record follows it.
    c.hold(move |_, to, m| to == old && matches!(m, Msg::Data(DataCtl::Ack(_))));
    let (_, value) = c.driver.begin_write(old, 0, 0)?;
    c.driver.run_for(10 * MS);
    let held = hold_write(&mut c, old, 0)?;
    c.partition(old, &mds);
    let is_chunk_fence = |m: &Msg| matches!(m, Msg::MdsToCs(MdsToCs::FenceChunk { .. }));
    let fences = c.hold(move |from, to, m| is_chunk_fence(m) && (from != deposed || to == unfenced));
    let replies = c.driver.rule_count(|m| matches!(m.msg, Msg::CsToMds(CsToMds::Fenced { .. })));
    let read = c.driver.begin(new, READ)?;
    c.driver.run_until("the other members to reply", 10 * S, |_| replies.get() == 2)?;
    c.driver.run_for(5 * MS);
    c.driver.world.freeze(deposed, 60 * S);
    c.partition(deposed, &successors);
    c.partition(unfenced, &successors);
    c.driver.run_for(5 * S);
    let session = session_of(&mut c, old)?;
    c.admin(AdminOp::EndSession(session.0))?;
    any_mds(&mut c, |state| state.fence_witnesses(session).is_some(), "the fence to become final")?;
    c.driver.world.remove_rule(held);
    c.driver.world.release(true, |_, _, m| matches!(m, Msg::Write(_)));
    c.driver.run_for(10 * MS);
    expect_ahead(&mut c, unfenced)?;
    c.deliver("the deposed leader's fence", deposed, unfenced)?;
    c.driver.run_for(S);
    c.driver.world.thaw(deposed);
    c.driver.run_for(S);
    reconnect(&mut c, unfenced);
    // The takeover would not wait for a server that has only just returned.
    c.driver.world.release(true, |_, to, _| to == unfenced);
    c.driver.run_for(10 * MS);
    deliver_held(&mut c, fences);
    c.driver.wait(read)?;
    expect_value("read after the late record", c.driver.read(new, 0, 0)?, value)?;
    c.driver.finish()
}
