//! The operations whose work grows with a file or a client. The short test checks their results when they take many turns, and
//! the benchmark measures the turns.

use crate::copies::Copies;
use crate::layout::{SMALL, Size, server_id};
use crate::world::{OPERATOR, Usage, World};
use meta::HostOptions;
use std::time::Duration;
use types::{InodeId, LayoutChange, NodeId};
use wire::coordination::CoordinationMsg;
use wire::coordination::query::{Answer, FenceDelay, Query};
use wire::names::MetaOp;
use wire::{LeaseKind, Msg, ToMds};

/// The first clients use the large file in turn.
fn large_file(w: &World) -> InodeId {
    w.files.all[0].ino
}

fn is_settled(w: &World, client: usize) -> bool {
    w.state().session(w.clients[client].session).and_then(|row| row.block).is_some_and(|block| block.settled)
}

fn kill_client(w: &mut World, client: usize) {
    w.clients[client].is_up = false;
    let incarnation = w.clients[client].incarnation;
    w.send(OPERATOR, Msg::ToMds(ToMds::Death { node: NodeId::Client(incarnation), incarnation }));
}

fn set_hosts_up(w: &mut World, hosts: usize, is_up: bool) {
    for server in &mut w.servers[..hosts * w.size.per_host] {
        (server.is_up, server.is_registered, server.is_inventoried) = (is_up, false, false);
    }
}

fn change_layout(w: &mut World) {
    let ino = large_file(w);
    for min in [1, 2] {
        let change = LayoutChange { replicas: Some((3, min)), ..LayoutChange::default() };
        w.request(1, MetaOp::SetLayout { ino, change }, LeaseKind::None);
        w.wait_for_reply(1);
        w.open(0, ino);
        assert_eq!(w.state().interim_min(ino), Some(1), "the file is in use before all its chunks have changed");
        w.run_until("the layout change", |w| w.state().interim_min(ino).is_none());
        assert!(w.state().all_chunks(ino).all(|(.., record)| record.min == min));
    }
}

fn replace_silent_gateway(w: &mut World) {
    (w.clients[0].is_up, w.servers[0].reports_all) = (false, true);
    w.fenced_chunks.clear();
    w.open(1, large_file(w));
    assert!(w.fenced_chunks.is_empty(), "the end of its session is enough");
    w.run_until("the end of the fence", |w| is_settled(w, 0));
    w.servers[0].reports_all = false;
}

fn change_leader(w: &mut World) {
    w.cut_off_leader();
    w.wait_for_peers();
    let (report, client) = (w.status(), &w.clients[w.size.clients - 1]);
    assert!(client.leases.len() > w.size.empty_files);
    assert_eq!(report.clients.last().map(|client| client.leases), Some(client.leases.len() as u64));
}

fn lose_many_leases(w: &mut World) {
    let (client, last) = (w.size.clients - 1, w.files.empty[w.size.empty_files - 1]);
    kill_client(w, client);
    w.open(2, last);
    w.run_until("the end of the fence", |w| is_settled(w, client));
}

/// Some chunks of the large file lose all their members, and its writer dies.
fn fence_with_servers_down(w: &mut World) {
    let fence = |w: &mut World| {
        w.run_for(1);
        w.send(OPERATOR, CoordinationMsg::Query(Query::FenceClient { client: w.clients[1].incarnation }).into());
        w.run_until("an answer", |w| w.answer.is_some());
        w.answer.take()
    };
    set_hosts_up(w, 3, false);
    kill_client(w, 1);
    w.run_for(1);
    w.request(2, MetaOp::Getattr { ino: large_file(w) }, LeaseKind::None);
    let answer = (0..4).filter_map(|_| fence(w)).last();
    let is_one_chunk = matches!(&answer, Some(Answer::Pending(Some(FenceDelay::ChunkServers(all)))) if all.len() == 3);
    assert!(is_one_chunk, "{answer:?}");
    assert_eq!(w.clients[2].replies, w.clients[2].requests, "no chunk can hide a larger size");
    // Every chunk has a member on one of the other hosts.
    w.servers[..w.size.per_host].iter_mut().for_each(|server| server.is_up = true);
    assert!((0..10).any(|_| fence(w) == Some(Answer::Done)));
    set_hosts_up(w, 3, true);
    w.wait_for_peers();
    w.run_until("the end of the fence", |w| is_settled(w, 1));
}

fn truncate(w: &mut World) {
    let (ino, before) = (large_file(w), w.state().counts().chunks);
    w.open(2, ino);
    let epoch = w.clients[2].leases[&ino];
    w.request(2, MetaOp::Truncate { ino, size: 1, epoch, end: 0, zeroed: false }, LeaseKind::None);
    w.wait_for_reply(2);
    w.open(3, ino);
    assert_eq!(before - w.state().counts().chunks, w.size.volume_chunks - 1, "the next holder sees no old chunk");
    w.run_for(2);
}

fn rebuild_host(w: &mut World) {
    let before = w.state().replicas_on(server_id(0));
    w.copies = Some(Copies::default());
    set_hosts_up(w, 1, false);
    w.run_for(3);
    for cs in (0..w.size.per_host).map(server_id) {
        w.request(3, MetaOp::ReleaseCs { cs, force: true }, LeaseKind::None);
        w.wait_for_reply(3);
    }
    w.run_for(8);
    assert!(w.state().replicas_on(server_id(0)) < before);
}

fn run(w: &mut World) -> Vec<(&'static str, Usage)> {
    let phases: [(&str, fn(&mut World)); 8] = [
        ("start", World::wait_for_peers),
        ("layout change", change_layout),
        ("silent gateway", replace_silent_gateway),
        ("change of leader", change_leader),
        ("loss of many leases", lose_many_leases),
        ("fence with servers down", fence_with_servers_down),
        ("truncation", truncate),
        ("rebuild of a host", rebuild_host),
    ];
    phases.into_iter().map(|(name, body)| w.phase(name, body)).collect()
}

#[test]
fn operations_on_large_files_and_clients_are_complete() {
    let size = Size { chunks: 12_000, volume_chunks: 10_000, is_attached: true, empty_files: 500, ..SMALL };
    run(&mut World::new(size, &HostOptions { turn_budget: 32, ..HostOptions::default() }));
}

#[test]
#[ignore = "a benchmark that needs a release build and 8 GiB of memory"]
fn turns_stay_short_at_full_size() {
    // The large file has 1 PiB.
    let size = Size {
        servers: 1000,
        per_host: 20,
        clients: 1000,
        leases_per_client: 10,
        chunks: 3_000_000,
        volume_chunks: 1 << 20,
        is_attached: true,
        empty_files: 500_000,
    };
    let mut world = World::new(size, &HostOptions::default());
    world.turns_take_time = true;
    crate::check_turns(&run(&mut world), size, Duration::from_millis(50));
}
