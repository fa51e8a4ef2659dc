//! Rebuilds lost disks in simulated time, with disks and links of a fixed speed.

use crate::copies::Copies;
use crate::layout::{SMALL, Size, server_id};
use crate::world::World;
use meta::HostOptions;
use std::collections::BTreeSet;
use types::{ChunkId, Nanos};
use wire::LeaseKind;
use wire::jobs::Job;
use wire::names::MetaOp;

const REPLICAS_PER_DISK: u64 = 1200;

/// Returns a cluster that has just been told that these servers are gone for good.
fn lose(servers: usize, replicas_per_disk: u64, lost: &[usize]) -> World {
    let chunks = servers as u64 * replicas_per_disk / 3;
    let size = Size { servers, per_host: 2, clients: 4, leases_per_client: 1, chunks, volume_chunks: 0, ..SMALL };
    let mut w = World::new(size, &HostOptions::default());
    w.wait_for_peers();
    w.copies = Some(Copies::default());
    lost.iter().for_each(|n| w.servers[*n].is_up = false);
    w.run_for(3);
    for n in lost {
        w.request(0, MetaOp::ReleaseCs { cs: server_id(*n), force: true }, LeaseKind::None);
    }
    w
}

/// Returns the time per replica.
fn rebuild(servers: usize) -> Nanos {
    let mut w = lose(servers, REPLICAS_PER_DISK, &[0]);
    let (started, replicas) = (w.now, w.state().replicas_on(server_id(0)));
    w.run_for(5);
    let estimate = w.status().jobs.iter().find(|job| job.job == Job::Release).and_then(|job| job.eta);
    let estimated_at = w.now;
    w.run_until("the rebuild", |w| w.state().replicas_on(server_id(0)) == 0);
    let (seconds, rest) = (w.now.since(started).as_millis() as f64 / 1e3, w.now.since(estimated_at).as_millis() / 1000);
    println!(
        "{servers} servers: {replicas} replicas in {seconds:.1} s; with {rest} s to go, the estimate was {estimate:?}"
    );
    assert!(estimate.is_some_and(|estimate| estimate.abs_diff(rest) <= 2 + rest / 2));
    assert!(w.copies.as_ref().is_some_and(|copies| copies.most_per_disk <= 8));
    Nanos(w.now.since(started).0 / replicas)
}

#[test]
#[ignore = "takes half a minute"]
fn ten_times_the_servers_rebuild_a_disk_eight_times_as_fast() {
    let ratio = rebuild(10).0 as f64 / rebuild(100).0 as f64;
    assert!(ratio >= 8.0, "{ratio:.1} times as fast");
}

#[test]
fn chunks_with_one_replica_left_go_first() {
    let mut w = lose(12, 400, &[0, 2]);
    let on = |n| BTreeSet::from_iter(w.state().chunks_on(server_id(n), ChunkId::NONE));
    let (endangered, all) = (&on(0) & &on(2), &on(0) | &on(2));
    let started = |w: &World| w.copies.iter().flat_map(|copies| copies.started.clone()).collect::<BTreeSet<_>>();
    w.run_until("a copy of each", |w| w.now.as_millis().is_multiple_of(100) && started(w).is_superset(&endangered));
    let others = started(&w).len() - endangered.len();
    // Some others start on the disks that these do not need.
    assert!(endangered.len() > 50 && others < all.len() / 4, "{others} of {} before {}", all.len(), endangered.len());
}
