//! Scenarios in which the leader reaches a chunk server, but a client does not.

use super::super::{CHUNK_BLOCKS, ClusterConfig};
use super::fixture::{Fixture, ensure, expect_value, setup, setup_with};
use crate::actor::{AppOp, AppResult, SlotId};
use crate::catalog::Script;
use crate::world::{MS, S, Verdict};
use wire::Msg;
use wire::events::Kind;
use wire::reach::ReachMsg;

/// Returns the name, description and script of every scenario in this file.
pub fn all() -> Vec<(&'static str, &'static str, Script)> {
    vec![
        ("path-broken", "a client cannot reach one member, and goes through another", |m| one_client(m, 1, Cut::Both)),
        ("path-drops-requests", "one member gets no requests from a client", |m| one_client(m, 1, Cut::Requests)),
        ("path-drops-replies", "a client gets no replies from one member", |m| one_client(m, 1, Cut::Replies)),
        ("path-to-one-member", "a client reaches only one member", |m| one_client(m, 2, Cut::Both)),
        ("path-to-no-member", "a client reaches only a server outside the view", |m| one_client(m, 3, Cut::Both)),
        ("clients-cut-off", "two clients reach no chunk server, and wait", |m| cut_off(m, Cut::Both)),
        ("clients-hear-nothing", "two clients get no reply from any chunk server", |m| cut_off(m, Cut::Replies)),
        ("host-cut-off", "a client reaches only the member on its host, which reaches no other", host_cut_off),
        ("path-relay-dies", "the server that relays for a client dies, and then the member behind it", relay_dies),
        ("path-to-joiner", "a writer cannot reach the server of a new replica", joiner),
        ("server-reaches-only-leader", "no client or peer reaches a server, which loses its replicas at once", |m| {
            only_leader(m, false)
        }),
        ("server-with-one-accuser", "only one peer confirms a report, so 16 replicas are dropped at a time", |m| {
            only_leader(m, true)
        }),
        ("server-ignores-a-client", "a server answers all pings, but not a client's writes", |m| ignores_writes(m, 1)),
        ("server-ignores-all-clients", "the same with two clients, so no budget applies", |m| ignores_writes(m, 2)),
        ("path-breaks-between-replies", "a client is cut off when only one reply is missing", between_replies),
        (
            "path-congested",
            "a ping waits behind requests that are being answered, so no event blames the network",
            congested,
        ),
        ("path-flaps", "a path fails again and again, for different times", flaps),
    ]
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Cut {
    Requests,
    Replies,
    Both,
}

fn cut(c: &mut Fixture, client: SlotId, servers: &[SlotId], cut: Cut) {
    for &server in servers {
        match cut {
            Cut::Requests => c.driver.cut_one_way(client, server),
            Cut::Replies => c.driver.cut_one_way(server, client),
            Cut::Both => c.driver.cut(client, server),
        }
    }
}
/// Fails unless every chunk still has the three replicas with which it was created.
fn expect_no_drop(c: &mut Fixture) -> Result<(), String> {
    c.driver.run_for(3 * S);
    c.first_chunk()?;
    let mut views = c.driver.system.survey.chunks().iter().map(|chunk| &chunk.members);
    let changed = views.find(|members| members.len() != 3 || members.iter().any(|m| m.replica().0 > 3));
    ensure(changed.is_none(), format!("a healthy replica was dropped, which left {changed:?}"))
}
/// Counts the replicas of file 0 on `server`.
fn replicas_on(c: &mut Fixture, server: SlotId) -> Result<usize, String> {
    c.first_chunk()?;
    let cs = c.id_of(server)?;
    Ok(c.driver.system.survey.chunks().iter().filter(|chunk| chunk.members.iter().any(|m| m.cs == cs)).count())
}

fn one_client(mutant: Option<&str>, unreachable: usize, how: Cut) -> Result<(), String> {
    let mut c = setup_with(ClusterConfig { relays: true, ..ClusterConfig::default() }, mutant)?;
    let (client, other) = (c.clients[0], c.clients[1]);
    c.settled_write(client, 0)?;
    let (before, members) = (c.first_chunk()?.members, c.members()?);
    cut(&mut c, client, &members[..unreachable], how);
    let since = c.driver.world.now();
    for round in 0..50 {
        let values = vec![c.driver.value(), c.driver.value()];
        let write =
            c.driver.begin(client, AppOp::Write { file: 0, block: 0, values: values.clone(), buffered: false })?;
        ensure(c.driver.wait(write)? == AppResult::Done, "a write failed")?;
        c.driver.flush(client, 0)?;
        expect_value("read", c.driver.read(if round % 10 == 9 { other } else { client }, 0, 1)?, values[1])?;
        c.driver.run_for(100 * MS);
    }
    let took = (c.driver.world.now() - since) / MS;
    ensure(took < 10_000, format!("5 s of writes took {took} ms"))?;
    ensure(c.first_chunk()?.members == before, "the view has changed")?;
    let events = c.events(Kind::ClientCutOff)?;
    ensure(events.len() == unreachable, format!("expected one event for each broken path: {events:?}"))?;

    c.heal_partition(client, &members);
    c.settled_write(client, 0)?;
    let relayed = c.driver.rule_count(|m| matches!(m.msg, Msg::Forwarded(_)));
    c.driver.run_for(S);
    c.settled_write(client, 0)?;
    relayed.set(0);
    c.settled_write(client, 0)?;
    ensure(relayed.get() == 0, "the client did not return to the direct path")?;
    expect_no_drop(&mut c)?;
    c.driver.finish()
}

fn congested(mutant: Option<&str>) -> Result<(), String> {
    let mut c = setup(mutant)?;
    let client = c.clients[0];
    c.settled_write(client, 0)?;
    let slow = c.members()?[0];
    let relayed = c.driver.rule_count(|m| matches!(m.msg, Msg::Forwarded(_)));
    let queue = c
        .driver
        .rule(move |m| if (m.from, m.to) == (client, slow) { Verdict::Delay(2000 * MS) } else { Verdict::Pass });
    for round in 0..50 {
        if round == 30 {
            c.driver.world.remove_rule(queue);
        }
        c.driver.begin_write(client, 0, round % CHUNK_BLOCKS)?;
        c.driver.run_for(100 * MS);
    }
    ensure(relayed.get() > 0, "the client took no detour")?;
    let events = c.events(Kind::ClientCutOff)?;
    ensure(events.is_empty(), format!("{events:?}"))?;
    expect_no_drop(&mut c)?;
    c.driver.finish()
}

fn cut_off(mutant: Option<&str>, how: Cut) -> Result<(), String> {
    let mut c = setup_with(ClusterConfig { clients: 3, ..ClusterConfig::default() }, mutant)?;
    let (writer, reader, healthy, servers) = (c.clients[0], c.clients[1], c.clients[2], c.cs.clone());
    c.settled_write(writer, 0)?;
    c.driver.write(reader, 1, 0)?;
    let (before, stalling) = (c.first_chunk()?.members, c.members()?[0]);
    [writer, reader].into_iter().for_each(|client| cut(&mut c, client, &servers, how));
    c.driver.run_for(S);
    let (write, value) = c.driver.begin_write(writer, 0, 0)?;
    c.driver.begin(reader, AppOp::Read { file: 1, block: 0, count: 1 })?;
    for second in 0..20 {
        if second == 10 {
            // A brief stall is no confirmation of an old complaint.
            c.driver.world.slot_mut(stalling).disk.stuck_until = c.driver.world.now() + 1500 * MS;
        }
        c.driver.write(healthy, 2, (second % 4) * CHUNK_BLOCKS)?;
        c.driver.run_for(S);
    }
    ensure(c.first_chunk()?.members == before, "the view has changed")?;
    ensure(!c.events(Kind::ClientCutOff)?.is_empty(), "no event names the clients")?;
    expect_no_drop(&mut c)?;
    c.heal_partition(writer, &servers);
    ensure(c.driver.wait(write)? == AppResult::Done, "the write failed")?;
    expect_value("read of the delayed write", c.driver.read(healthy, 0, 0)?, value)?;
    c.driver.finish()
}

fn host_cut_off(mutant: Option<&str>) -> Result<(), String> {
    let mut c = setup(mutant)?;
    let writer = c.clients[0];
    c.settled_write(writer, 0)?;
    let (before, local) = (c.first_chunk()?.members, c.members()?[0]);
    let others: Vec<SlotId> = c.cs.iter().copied().filter(|slot| *slot != local).collect();
    [writer, local].into_iter().for_each(|slot| c.partition(slot, &others));
    c.driver.begin_write(writer, 0, 0)?;
    c.driver.run_for(4 * S);
    ensure(c.first_chunk()?.members == before, "the view has changed")?;
    // The other hosts continue without the one that is cut off.
    let (other, since) = (c.clients[1], c.driver.world.now());
    c.driver.write(other, 0, 1)?;
    let (members, took) = (c.first_chunk()?.members, (c.driver.world.now() - since) / S);
    ensure(took < 30, format!("another client waited {took} s for the file"))?;
    ensure(before[1..].iter().all(|m| members.contains(m)), "a healthy replica was dropped")?;
    [writer, local].into_iter().for_each(|slot| c.heal_partition(slot, &others));
    c.driver.finish()
}

fn relay_dies(mutant: Option<&str>) -> Result<(), String> {
    let mut c = setup(mutant)?;
    let writer = c.clients[0];
    c.settled_write(writer, 0)?;
    let [target, ..] = c.three_members()?;
    c.driver.cut(writer, target);
    let relay = std::rc::Rc::new(std::cell::Cell::new(None));
    let seen = relay.clone();
    c.driver.rule(move |m| {
        if m.from == writer && matches!(m.msg, Msg::Forwarded(_)) {
            seen.set(Some(m.to));
        }
        Verdict::Pass
    });
    c.settled_write(writer, 0)?;
    let relay = relay.get().ok_or("no request was relayed")?;
    c.driver.world.freeze(relay, 5 * S);
    c.settled_write(writer, 0)?;
    ensure(c.members()?.contains(&target), "the member behind the relay was dropped")?;
    c.until_three_members("the replica to be restored", 30 * S)?;
    c.settled_write(writer, 0)?;
    c.kill(&[target]);
    let since = c.driver.world.now();
    c.driver.write(writer, 0, 0)?;
    // The client has no connection to the member that could break, so it reports after 1 s.
    ensure(c.driver.world.now() - since < 1200 * MS, "the write waited for a dead member")?;
    c.driver.finish()
}

fn joiner(mutant: Option<&str>) -> Result<(), String> {
    let mut c = setup(mutant)?;
    let writer = c.clients[0];
    c.settled_write(writer, 0)?;
    let members = c.members()?;
    let spare = c.non_member(&members)?;
    c.driver.cut(writer, spare);
    c.kill(&members[..1]);
    for _ in 0..40 {
        c.settled_write(writer, 0)?;
    }
    ensure(c.members()?.contains(&spare), "the chunk was not repaired while it was written")?;
    c.driver.finish()
}

fn only_leader(mutant: Option<&str>, has_one_accuser: bool) -> Result<(), String> {
    let mut c = setup(mutant)?;
    let (writer, server, peers) = (c.clients[0], c.cs[3], c.cs[..3].to_vec());
    let blocks = || (0..40).map(|chunk| chunk * CHUNK_BLOCKS);
    blocks().try_for_each(|block| c.driver.write(writer, 0, block).map(drop))?;
    c.driver.run_for(S);
    let before = replicas_on(&mut c, server)?;
    c.driver.cut(writer, server);
    c.partition(server, &peers);
    if has_one_accuser {
        c.hold(move |_, to, m| to != peers[0] && matches!(m, Msg::Reach(ReachMsg::Check { .. })));
    }
    blocks().try_for_each(|block| c.driver.begin_write(writer, 0, block).map(drop))?;
    // A client reports after 1 s, and the leader decides 2 s later.
    c.driver.run_for(if has_one_accuser { 6 * S } else { 3300 * MS });
    let (lost, expected) = (before - replicas_on(&mut c, server)?, if has_one_accuser { 16 } else { before });
    ensure(lost == expected, format!("the server lost {lost} replicas, expected {expected}"))?;
    c.driver.finish()
}

fn ignores_writes(mutant: Option<&str>, clients: u32) -> Result<(), String> {
    let mut c = setup(mutant)?;
    let (slots, server, chunks) = (c.clients.clone(), c.cs[3], if clients == 1 { 8 } else { 20 });
    let of_file = |file: u32| (0..chunks).map(move |chunk| (file, chunk * CHUNK_BLOCKS));
    let writes = || (0..clients).flat_map(of_file).map(|(file, block)| (slots[file as usize], file, block));
    writes().try_for_each(|(client, file, block)| c.driver.write(client, file, block).map(drop))?;
    let rule = c.driver.rule(move |m| match m.msg {
        Msg::Write(_) | Msg::Forwarded(_) if m.to == server => Verdict::Drop,
        _ => Verdict::Pass,
    });
    writes().try_for_each(|(client, file, block)| c.driver.begin_write(client, file, block).map(drop))?;
    c.driver.run_until("the writes", 3300 * MS, |d| d.work.outstanding() == 0)?;
    c.driver.world.remove_rule(rule);
    c.driver.finish()
}

/// The clients then report one member only, exactly as if that one had failed.
fn between_replies(mutant: Option<&str>) -> Result<(), String> {
    let mut c = setup(mutant)?;
    let (clients, servers, slowest) = (c.clients.clone(), c.cs.clone(), c.cs[3]);
    let writes = || (0..4).flat_map(|chunk| [0, 1].map(|file| (clients[file as usize], file, chunk * CHUNK_BLOCKS)));
    writes().try_for_each(|(client, file, block)| c.driver.write(client, file, block).map(drop))?;
    clients.iter().for_each(|client| c.driver.cut(*client, slowest));
    writes().try_for_each(|(client, file, block)| c.driver.begin_write(client, file, block).map(drop))?;
    c.driver.run_for(100 * MS);
    clients.iter().for_each(|client| c.partition(*client, &servers));
    c.driver.run_for(10 * S);
    clients.iter().for_each(|client| c.heal_partition(*client, &servers));
    c.driver.run_until("the writes", 2 * S, |d| d.work.outstanding() == 0)?;
    expect_no_drop(&mut c)?;
    c.driver.finish()
}

fn flaps(mutant: Option<&str>) -> Result<(), String> {
    let mut c = setup(mutant)?;
    let (writer, servers) = (c.clients[0], c.cs.clone());
    c.settled_write(writer, 0)?;
    for round in 0..24 {
        c.partition(writer, &servers[..[1, 2, 4][round % 3]]);
        let (write, _) = c.driver.begin_write(writer, 0, 0)?;
        c.driver.run_for(900 * MS + round as u64 * 130 * MS);
        c.heal_partition(writer, &servers);
        ensure(c.driver.wait(write)? == AppResult::Done, "a write failed")?;
    }
    expect_no_drop(&mut c)?;
    c.driver.finish()
}
