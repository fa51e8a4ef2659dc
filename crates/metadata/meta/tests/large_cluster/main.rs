//! Drives the metadata server with many simulated chunk servers and clients. The short test checks the results of work that
//! is spread over many turns. The benchmark measures the same scenario at full size.

mod copies;
#[allow(dead_code, reason = "other tests use the rest")]
#[path = "../../../../../tests/testkit/src/figure.rs"]
mod figure;
mod full_servers;
mod layout;
mod listings;
mod long_turns;
mod peers;
mod rebuild;
mod world;

use figure::{Pause, Target};
use layout::{OFFLINE_AFTER, SMALL, Size, server_id};
use meta::HostOptions;
use std::collections::BTreeSet;
use std::time::Duration;
use types::{ChunkId, CsId};
use wire::status::ClusterReport;
use world::{Usage, World};

const IDLE_SECONDS: u64 = 60;
/// A leader whose turn takes this long loses its followers.
const TURN_LIMIT: Duration = Duration::from_secs(1);

/// Reports the CPU time of the longest turn of each phase.
fn check_turns(phases: &[(&str, Usage)], size: Size, target: Duration) {
    for (phase, usage) in phases {
        let name = format!("longest turn with {} servers and {} chunks: {phase}", size.servers, size.chunks);
        Pause::new(target, TURN_LIMIT).check(&name, Duration::from_nanos(usage.longest_turn.0)).unwrap();
    }
}

fn take_over_volume(w: &mut World) {
    let (ino, chunks) = (w.files.all[0].ino, w.files.all[0].chunks.clone());
    w.clients[0].is_stuck = true;
    w.open(1, ino);
    assert!(w.fenced_chunks.iter().map(|chunk| chunk.0).eq(chunks), "every chunk is fenced before the grant");
    w.clients[0].is_stuck = false;
}

/// Stops the servers and clients of a host. The first clients stay, because the scenario uses them.
fn lose_host(w: &mut World, host: usize, size: Size) {
    w.servers[host * size.per_host..][..size.per_host].iter_mut().for_each(|s| s.is_up = false);
    w.clients.iter_mut().skip(host).step_by(size.hosts()).for_each(|c| c.is_up = false);
}

/// Returns the number of chunks with no, one, two and three members on running servers, from their records.
fn count_members(w: &World) -> [u64; 4] {
    let down: BTreeSet<CsId> = (0..w.servers.len()).filter(|n| !w.servers[*n].is_up).map(server_id).collect();
    let affected: BTreeSet<ChunkId> = down.iter().flat_map(|cs| w.state().chunks_on(*cs, ChunkId::NONE)).collect();
    let mut counts = [0, 0, 0, w.state().counts().chunks - affected.len() as u64];
    for chunk in affected.into_iter().filter_map(|id| w.state().chunk(id)) {
        counts[chunk.view.members.iter().filter(|m| !down.contains(&m.cs)).count()] += 1;
    }
    counts
}

fn reported_members(r: &ClusterReport) -> [u64; 4] {
    [r.offline, r.blocked - r.offline, r.standby, r.healthy]
}

/// Runs the scenario, and returns the usage of each phase.
fn run(size: Size, w: &mut World) -> Vec<(&'static str, Usage)> {
    let mut phases = Vec::new();
    let mut phase = |name: &'static str, w: &mut World, body: &dyn Fn(&mut World)| phases.push(w.phase(name, body));
    phase("start", w, &|w| {
        w.wait_for_peers();
        while w.status().counting {
            w.run_for(1);
        }
        w.run_for(10);
        assert!(w.servers.iter().all(|s| s.addresses.len() == size.servers + 3), "every server knows all addresses");
    });
    phase("idle", w, &|w| w.run_for(IDLE_SECONDS));
    phase("status", w, &|w| {
        let report = w.status();
        assert_eq!((report.healthy, report.clients[0].leases), (report.chunks, size.leases_per_client as u64));
    });
    phase("takeover of the volume", w, &take_over_volume);
    phase("change of leader", w, &|w| {
        w.cut_off_leader();
        w.wait_for_peers();
        w.run_for(3);
        let leases = w.status().clients.iter().map(|c| c.leases).collect::<Vec<_>>();
        assert!(leases.iter().zip(&w.clients).all(|(leases, client)| *leases == client.leases.len() as u64));
    });
    let host = size.hosts() - 1;
    phase("loss of a host", w, &|w| {
        lose_host(w, host, size);
        w.run_for(3);
        assert_eq!(reported_members(&w.status()), count_members(w));
        let first = server_id(host * size.per_host);
        let before = w.state().replicas_on(first);
        // The sessions of the host's clients expire, and the rebuild of its replicas begins.
        for _ in 0..OFFLINE_AFTER - 2 {
            w.run_for(1);
            w.status();
        }
        assert!(w.state().replicas_on(first) < before);
        assert_eq!(w.status().cleanups.len(), size.clients / size.hosts());
    });
    phase("opening the volume meanwhile", w, &|w| {
        let (ino, chunks) = (w.files.all[0].ino, w.files.all[0].chunks.clone());
        w.fenced_chunks.clear();
        w.open(0, ino);
        let on_host = w.state().chunks_on(server_id(size.servers - 1), ChunkId::NONE).take_while(|c| c.0 < chunks.end);
        let unfenced: Vec<bool> = on_host.map(|chunk| !w.fenced_chunks.contains(&chunk)).collect();
        assert!(!unfenced.is_empty() && !unfenced.contains(&true), "fenced clients can reach no chunk");
    });
    phase("return after power loss", w, &|w| {
        for n in host * size.per_host..size.servers {
            let mut server = std::mem::replace(&mut w.servers[n], peers::Server::new(n, size));
            server.restart_after_power_loss(w.state());
            w.servers[n] = server;
        }
        w.wait_for_peers();
        let report = w.status();
        assert!(report.healthy < report.chunks, "unclean replicas do not count");
        w.run_until("the replicas to be checked", |w| {
            w.tasks() == 0 && !w.servers.iter().any(|s| s.has_unclean_replicas())
        });
        let has_settled = |w: &mut World| {
            w.run_for(1);
            w.status().cleanups.is_empty()
        };
        assert!((0..600).any(|_| has_settled(w)), "the fences of the host's clients end");
    });
    phases
}

#[test]
fn work_that_is_spread_over_many_turns_is_complete() {
    run(SMALL, &mut World::new(SMALL, &HostOptions { turn_budget: 8, ..HostOptions::default() }));
}

#[test]
fn status_counts_the_chunks_of_several_lost_hosts() {
    let size = Size { clients: 5, leases_per_client: 2, chunks: 2000, ..SMALL };
    let w = &mut World::new(size, &HostOptions { turn_budget: 2, ..HostOptions::default() });
    w.wait_for_peers();
    for host in 0..4 {
        lose_host(w, host, size);
        w.run_for(3);
        assert_eq!(reported_members(&w.status()), count_members(w), "with {} hosts down", host + 1);
    }
}

#[test]
#[ignore = "a benchmark that needs a release build and 16 GiB of memory"]
fn ten_times_the_size_costs_at_most_twelve_times_as_much() {
    let [small, large] = [100, 1000].map(|n| {
        let size = Size {
            servers: n,
            clients: n,
            leases_per_client: 1000,
            chunks: n as u64 * 10_000,
            volume_chunks: 1 << 18,
            ..SMALL
        };
        println!("{size:?}");
        let mut world = World::new(size, &HostOptions::default());
        world.turns_take_time = true;
        let phases = run(size, &mut world);
        check_turns(&phases, size, Duration::from_millis(100));
        phases
    });
    let idle = |phases: &[(&str, Usage)]| phases.iter().find(|(name, _)| *name == "idle").unwrap().1;
    let cpu = idle(&large).cpu.0 as f64 / idle(&small).cpu.0 as f64;
    let traffic = idle(&large).bytes as f64 / idle(&small).bytes as f64;
    println!("idle: {cpu:.1} times the CPU time, {traffic:.1} times the traffic");
    figure::report("idle CPU time at ten times the size", cpu, "×", Target::AtMost(12.0));
    assert!(traffic <= 12.0);
}
