//! A server refuses a write for lack of space, and the chunk has no replica to spare.

use crate::layout::{SMALL, Size, server_id};
use crate::peers::{CAPACITY, Client};
use crate::world::World;
use meta::HostOptions;
use types::{ChunkId, InodeId, LayoutChange, NodeId};
use wire::meta::{DropReason, ViewRequest};
use wire::names::MetaOp;
use wire::{LeaseKind, Msg, Refusal, ToMds};

/// Returns a cluster with one server more than the chunk has replicas, the file that the first client writes, and its chunk.
fn cluster() -> (World, InodeId, ChunkId) {
    let size = Size { servers: 4, per_host: 1, clients: 2, leases_per_client: 1, chunks: 4, volume_chunks: 1, ..SMALL };
    let mut w = World::new(size, &HostOptions::default());
    w.wait_for_peers();
    let (ino, chunk) = (w.files.all[0].ino, ChunkId(w.files.all[0].chunks.start));
    let change = LayoutChange { replicas: Some((3, 3)), ..LayoutChange::default() };
    w.request(1, MetaOp::SetLayout { ino, change }, LeaseKind::None);
    w.wait_for_reply(1);
    w.open(0, ino);
    w.run_for(1);
    (w, ino, chunk)
}

fn report_refusal(w: &mut World, ino: InodeId, chunk: ChunkId) {
    let Client { session, incarnation, .. } = w.clients[0];
    let (epoch, view) = (w.clients[0].leases[&ino], w.state().chunk(chunk).unwrap().view);
    let changes = vec![(chunk, view.ver, ViewRequest::Drop(view.members[0], DropReason::Refused(Refusal::NoSpace)))];
    w.send(NodeId::Client(incarnation), Msg::ToMds(ToMds::ViewChange { session, incarnation, ino, epoch, changes }));
}

fn report_usage(w: &mut World, allocated: u64) {
    for n in 0..w.size.servers {
        w.servers[n].allocated = allocated;
        w.send(NodeId::Cs(server_id(n)), Msg::CsToMds(w.servers[n].periodic(Vec::new())));
    }
}

/// Returns whether the writer gets a new lease within a simulated second.
fn can_reopen(w: &mut World, ino: InodeId) -> bool {
    w.run_until("the revocation", |w| !w.clients[0].leases.contains_key(&ino));
    w.request(0, MetaOp::Getattr { ino }, LeaseKind::Write);
    w.run_for(1);
    w.clients[0].leases.contains_key(&ino)
}

#[test]
fn the_writer_waits_only_while_another_server_has_space_for_the_chunk() {
    let (mut w, ino, chunk) = cluster();
    // The servers fill up together, and the refusal arrives before their heartbeats.
    report_refusal(&mut w, ino, chunk);
    report_usage(&mut w, CAPACITY);
    assert!(can_reopen(&mut w, ino));

    report_usage(&mut w, CAPACITY / 10);
    w.run_for(1);
    report_refusal(&mut w, ino, chunk);
    // The scripted servers never finish this copy.
    assert!(!can_reopen(&mut w, ino));
    assert!(w.state().chunk(chunk).unwrap().view.joiner.is_some());
}
