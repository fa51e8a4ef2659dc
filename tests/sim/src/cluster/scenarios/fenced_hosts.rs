//! Scenarios in which a client is fenced while the chunk server on its host is unreachable, and writes afterwards.

use super::super::{Application, ChunkActor, ClusterConfig, MetaActor};
use super::fixture::{Fixture, ensure, expect_value, setup, setup_with};
use super::share::{is_proxy_request, write_until_shared};
use crate::actor::{AdminOp, AppOp, AppResult, ByteOp, SlotId};
use crate::catalog::Script;
use crate::disks::Tear;
use crate::world::{MS, S};
use types::{BLOCK, SessionId};
use wire::Msg;

/// Returns the name, description and script of every scenario in this file.
pub fn all() -> Vec<(&'static str, &'static str, Script)> {
    vec![
        ("fenced-late-record", "a fenced client's record reaches the one member that missed the fence", |m| {
            late_record(m, Variant::Plain)
        }),
        ("fenced-first-of-epoch", "the late record is the first of its lease, and so outranks all others", |m| {
            late_record(m, Variant::FirstOfEpoch)
        }),
        ("fenced-first-of-chunk", "the late record creates the only replica of a new chunk", |m| {
            late_record(m, Variant::FirstOfChunk)
        }),
        ("fenced-relayed", "the member that missed the fence relays the late record", |m| {
            late_record(m, Variant::Relayed)
        }),
        ("fenced-then-new-leader", "the leader changes between the late record and the takeover", |m| {
            late_record(m, Variant::NewLeader)
        }),
        ("fenced-and-outranked", "a takeover has gone ahead without the member that gets the late record", |m| {
            late_record(m, Variant::Outranked)
        }),
        ("fenced-late-append", "the late record extends the file, and its replica wins a later takeover", late_append),
        ("fenced-only-replica-left", "only the member with the late record replies, and MIN is 1", |m| {
            without_witnesses(m, (2, 1))
        }),
        ("fenced-witnesses-down", "only the member with the late record replies, and MIN is 2", |m| {
            without_witnesses(m, (3, 2))
        }),
        (
            "fenced-shared-writer",
            "a new leader fences a shared writer whose write proxy it does not know, and a request arrives afterwards",
            shared_writer,
        ),
        (
            "fenced-and-retired",
            "a fenced session is retired beside an older live one, and its write arrives afterwards",
            retired,
        ),
    ]
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Variant {
    Plain,
    FirstOfEpoch,
    FirstOfChunk,
    Relayed,
    NewLeader,
    Outranked,
}

pub(super) fn session_of(c: &mut Fixture, client: SlotId) -> Result<SessionId, String> {
    c.driver.world.node::<Application>(client).map(|a| a.client.session()).ok_or("the client is down".into())
}
pub(super) fn any_mds(
    c: &mut Fixture,
    holds: impl Fn(&meta_state::State) -> bool + Copy,
    what: &str,
) -> Result<(), String> {
    let mds = c.mds.clone();
    c.driver.run_until(what, 30 * S, |d| {
        mds.iter().any(|s| d.world.node::<MetaActor>(*s).is_some_and(|m| m.0.is_leader() && holds(m.0.state())))
    })
}
pub(super) fn change_leader(c: &mut Fixture) -> Result<(), String> {
    let leader = c.leader()?;
    c.kill(&[leader]);
    c.driver.world.start_later(leader, S);
    any_mds(c, |_| true, "a new leader")
}

/// Starts a write of two blocks by `client` and holds its records. Returns the holding rule.
pub(super) fn hold_write(c: &mut Fixture, client: SlotId, block: u32) -> Result<u32, String> {
    let held = c.hold(move |from, _, m| from == client && matches!(m, Msg::Write(_) | Msg::Relay(_)));
    let values = vec![c.driver.value(), c.driver.value()];
    c.driver.begin(client, AppOp::Write { file: 0, block, values, buffered: false })?;
    c.until_held("the records", 5 * S)?;
    Ok(held)
}
/// Cuts `client` and `unfenced` off from the metadata servers, and waits until the client's fence is final.
pub(super) fn fence(c: &mut Fixture, client: SlotId, unfenced: &[SlotId]) -> Result<(), String> {
    let (session, mds) = (session_of(c, client)?, c.mds.clone());
    unfenced.iter().chain([&client]).for_each(|slot| c.partition(*slot, &mds));
    let operator = c.clients.iter().copied().rfind(|s| *s != client).ok_or("there is no other client")?;
    c.driver.world.submit(operator, 1 << 47, AppOp::Admin(AdminOp::EndSession(session.0)));
    let is_final = move |state: &meta_state::State| {
        state.fence_witnesses(session).is_some() || state.blocked().any(|(s, b)| s == session && b.settled)
    };
    any_mds(c, is_final, "the fence to become final")
}
pub(super) fn deliver_held(c: &mut Fixture, rule: u32) {
    c.driver.world.remove_rule(rule);
    c.driver.world.release(true, |_, _, _| true);
    c.driver.run_for(100 * MS);
}
/// Fails unless `unfenced` has a record that the other members lack.
pub(super) fn expect_ahead(c: &mut Fixture, unfenced: SlotId) -> Result<(), String> {
    let (chunk, members) = (c.first_chunk()?.id, c.members()?);
    let mut last = |s: SlotId| c.driver.world.node::<ChunkActor>(s).and_then(|s| s.0.replica(chunk)).map(|r| r.last);
    let late = last(unfenced);
    let is_ahead = members.iter().all(|m| *m == unfenced || last(*m) < late);
    ensure(is_ahead, "scenario precondition failed: the late record is not on exactly one member")
}
pub(super) fn reconnect(c: &mut Fixture, server: SlotId) {
    let mds = c.mds.clone();
    c.heal_partition(server, &mds);
    c.driver.run_for(3 * S);
}

fn late_record(mutant: Option<&str>, variant: Variant) -> Result<(), String> {
    let config = ClusterConfig { relays: variant == Variant::Relayed, ..ClusterConfig::default() };
    let mut c = setup_with(config, mutant)?;
    let (old, new) = (c.clients[0], c.clients[1]);
    let value = match variant {
        Variant::FirstOfChunk => 0,
        Variant::FirstOfEpoch => c.settled_write(new, 0)?,
        _ => c.settled_write(old, 0)?,
    };
    let relayed = c.driver.rule_count(|m| matches!(m.msg, Msg::Relay(_)));
    let held = hold_write(&mut c, old, 0)?;
    ensure((relayed.get() > 0) == (variant == Variant::Relayed), "scenario precondition failed: wrong route")?;
    let unfenced = c.members()?[0];
    fence(&mut c, old, &[unfenced])?;
    if variant == Variant::Outranked {
        expect_value("read before the late record", c.driver.read(new, 0, 0)?, value)?;
    }
    deliver_held(&mut c, held);
    expect_ahead(&mut c, unfenced)?;
    if variant == Variant::NewLeader {
        change_leader(&mut c)?;
    }
    reconnect(&mut c, unfenced);
    expect_value("read after the late record", c.driver.read(new, 0, 0)?, value)?;
    c.driver.finish()
}

fn late_append(mutant: Option<&str>) -> Result<(), String> {
    let mut c = setup(mutant)?;
    let (old, new) = (c.clients[0], c.clients[1]);
    c.settled_write(old, 0)?;
    let size = c.driver.bytes(old, 0, ByteOp::Length)?;
    let AppResult::Length(bytes) = size else { return Err(format!("unexpected size: {size:?}")) };
    let held = hold_write(&mut c, old, (bytes / u64::from(BLOCK)) as u32)?;
    // Among equal replicas, the one on the last server wins.
    let mut members = c.three_members()?;
    members.sort();
    let [first, _, unfenced] = members;
    fence(&mut c, old, &[unfenced])?;
    deliver_held(&mut c, held);
    expect_ahead(&mut c, unfenced)?;
    reconnect(&mut c, unfenced);
    let host = c.driver.world.slot(first).host;
    c.driver.power_off(&[host], Tear::None);
    c.driver.world.power_on(host);
    c.driver.run_for(8 * S);
    let after = c.driver.bytes(new, 0, ByteOp::Length)?;
    ensure(after == size, format!("the size changed from {size:?} to {after:?}"))?;
    c.driver.finish()
}

fn without_witnesses(mutant: Option<&str>, (norm, min): (u8, u8)) -> Result<(), String> {
    let mut c = setup_with(ClusterConfig { norm, min, ..ClusterConfig::default() }, mutant)?;
    let (old, new) = (c.clients[0], c.clients[1]);
    let value = c.settled_write(old, 0)?;
    let held = hold_write(&mut c, old, 0)?;
    let members = c.members()?;
    let (unfenced, witnesses) = (members[0], &members[1..]);
    fence(&mut c, old, &[unfenced])?;
    deliver_held(&mut c, held);
    expect_ahead(&mut c, unfenced)?;
    c.kill(witnesses);
    // The next leader knows the witnesses only from the replicated state.
    change_leader(&mut c)?;
    reconnect(&mut c, unfenced);
    let read = c.driver.begin(new, AppOp::Read { file: 0, block: 0, count: 1 })?;
    // Missing replicas are replaced only after the session has expired by its own clock.
    c.driver.run_for(if min > 1 { 40 * S } else { 4 * S });
    ensure(
        c.driver.result(read).is_none(),
        format!("a read without any witness returned {:?}", c.driver.result(read)),
    )?;
    c.start(witnesses);
    c.driver.wait(read)?;
    expect_value("read after the witnesses returned", c.driver.read(new, 0, 0)?, value)?;
    c.driver.finish()
}

fn shared_writer(mutant: Option<&str>) -> Result<(), String> {
    let mut c = setup_with(ClusterConfig { clients: 3, ..ClusterConfig::default() }, mutant)?;
    let (old, other, reader) = (c.clients[0], c.clients[1], c.clients[2]);
    let proxy = write_until_shared(&mut c, &[old, other])?;
    let value = c.settled_write(other, 0)?;
    let unfenced = c.members()?[0];
    let mds = c.mds.clone();
    [old, other, proxy, unfenced].into_iter().for_each(|slot| c.partition(slot, &mds));
    let session = session_of(&mut c, old)?;
    let held = c.hold(|_, _, m| is_proxy_request(m));
    for (writer, block) in [(old, 0), (other, 1)] {
        c.driver.begin_write(writer, 0, block)?;
        c.until_held("the request", S)?;
    }
    let request = c
        .driver
        .rule_count(move |m| m.from == proxy && matches!(m.msg, Msg::Write(w) if w.header.op.session == session));
    // A running proxy would return its lease after a second without requests.
    c.driver.world.freeze(proxy, 60 * S);
    change_leader(&mut c)?;
    c.driver.run_for(3 * S);
    fence(&mut c, old, &[unfenced])?;
    deliver_held(&mut c, held);
    c.driver.world.thaw(proxy);
    c.driver.run_for(100 * MS);
    ensure(request.get() > 0, "scenario precondition failed: the proxy did not execute the request")?;
    [other, proxy].into_iter().for_each(|slot| c.heal_partition(slot, &mds));
    reconnect(&mut c, unfenced);
    expect_value("read after the fenced writer's request", c.driver.read(reader, 0, 0)?, value)?;
    c.driver.finish()
}

fn retired(mutant: Option<&str>) -> Result<(), String> {
    let mut c = setup(mutant)?;
    let (a, b) = (c.clients[0], c.clients[1]);
    let (live, old) = if session_of(&mut c, a)? < session_of(&mut c, b)? { (a, b) } else { (b, a) };
    let value = c.settled_write(old, 0)?;
    let held = hold_write(&mut c, old, 0)?;
    fence(&mut c, old, &[])?;
    any_mds(&mut c, |state| state.blocked().next().is_none(), "the session to be retired")?;
    let stores = |c: &mut Fixture| -> Vec<(usize, u64)> {
        let of = |s: &mut ChunkActor| (s.0.store().server().blocked.len(), s.0.store().position());
        c.cs.clone().into_iter().filter_map(|slot| c.driver.world.node(slot).map(of)).collect()
    };
    // The servers first remove their write intents.
    c.driver.run_for(15 * S);
    let before = stores(&mut c);
    ensure(before.iter().all(|s| s.0 == 0), format!("chunk servers still have entries: {before:?}"))?;
    c.driver.run_for(3 * S);
    ensure(stores(&mut c) == before, "idle chunk servers wrote to their journals")?;
    deliver_held(&mut c, held);
    expect_value("read after the retired session's write", c.driver.read(live, 0, 0)?, value)?;
    c.driver.finish()
}
