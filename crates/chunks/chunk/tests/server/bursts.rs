//! Tests that the work of a burst stays within the server's bounds, whatever the clients' own limits are, and that the burst
//! does not starve other requests.

use crate::harness::*;
use host::disk::DiskOp;
use replica::rules::Rules;
use std::collections::BTreeSet;
use types::{BLOCK, ChunkId, CsId, Incarnation, InodeId, NodeId, ReplicaId, SessionId};
use wire::versions::{Query, VersionMsg};
use wire::{DataCtl, Msg, ReplicaRequest, WriteKind, WriteMsg};

const MIB: u64 = 1 << 20;
const BLOCKS_PER_MIB: u32 = MIB as u32 / BLOCK;
const SNAPSHOT: u32 = 3;

fn request(chunk: u64, stable: u64) -> ReplicaRequest {
    ReplicaRequest { chunk: ChunkId(chunk), ..req(1, 1, stable) }
}

fn client(number: u64) -> NodeId {
    NodeId::Client(Incarnation(600 + number))
}

/// Starts a server whose chunks from 1 on each have 4 MiB of their own number, in four records.
fn written(chunks: u64) -> World {
    let mut w = World::with(&[1], Rules::ALL, Some(128));
    for (chunk, part) in (1..=chunks).flat_map(|chunk| (0..4).map(move |part| (chunk, part))) {
        let record = write(request(chunk, part), part + 1, part as u32 * BLOCKS_PER_MIB, BLOCKS_PER_MIB, chunk as u8);
        w.deliver(HOLDER, 1, Msg::Write(record));
    }
    w
}

/// The same, with a store that is ready for snapshots.
fn filled(chunks: u64) -> World {
    let mut w = written(chunks);
    // The first write for a snapshot upgrades the store.
    let mut first = write(request(1000, 0), 1, 0, 1, 1);
    first.header.snapshot = SNAPSHOT;
    w.deliver(HOLDER, 1, Msg::Write(first));
    w.run(ms(100));
    assert!(w.take().iter().all(|(.., reply)| matches!(reply, Msg::Data(DataCtl::Ack(ack)) if ack.refusal.is_none())));
    w
}

fn discard(chunk: u64) -> Msg {
    let mut header = write(request(chunk, 4), 5, 0, 1, 0).header;
    (header.kind, header.length, header.snapshot) = (WriteKind::Discard, 4 * MIB as u32, SNAPSHOT);
    Msg::Write(WriteMsg { header, crcs: Vec::new(), payload: Default::default() })
}

/// The buffers of the disk operations in flight.
fn bytes_at_disk(w: &World) -> u64 {
    let bytes = |op: &DiskOp| match op {
        DiskOp::Read { len, .. } => u64::from(*len),
        DiskOp::Write { data, .. } | DiskOp::DurableWrite { data, .. } => {
            data.iter().map(|piece| piece.len() as u64).sum()
        }
        _ => 0,
    };
    w.procs[&CsId(1)].ops.iter().map(|(_, op)| bytes(op)).sum()
}

/// Completes the disk operations one at a time, and returns the messages that the server sends.
fn drain_disk(w: &mut World, bytes_max: u64) -> Vec<(NodeId, Msg)> {
    for _ in 0..20 {
        while w.disk_step() {
            assert!(bytes_at_disk(w) <= bytes_max, "the disk has {} MiB in flight", bytes_at_disk(w) / MIB);
        }
        w.run(ms(10));
    }
    assert!(w.node(1).is_idle());
    w.hold_disks = false;
    w.take().into_iter().map(|(_, to, message)| (to, message)).collect()
}

/// The chunks whose record `seq` is acknowledged, in order.
fn acknowledged(replies: &[(NodeId, Msg)], seq: u64) -> Vec<u64> {
    let chunk = |(_, reply): &(NodeId, Msg)| match reply {
        Msg::Data(DataCtl::Ack(ack)) if ack.last.0 == seq && ack.refusal.is_none() => Some(ack.chunk.0),
        _ => None,
    };
    replies.iter().filter_map(chunk).collect()
}

#[test]
fn discards_after_a_snapshot_are_bounded_and_let_other_files_pass() {
    let mut w = filled(32);
    w.hold_disks = true;
    // The client repeats what is not answered.
    (1..=32).chain(1..=32).for_each(|chunk| w.deliver(HOLDER, 1, discard(chunk)));
    assert!(bytes_at_disk(&w) <= 36 * MIB, "the disk has {} MiB in flight", bytes_at_disk(&w) / MIB);
    let mut small = write(request(1000, 1), 2, 0, 1, 2);
    (small.header.file, small.header.snapshot) = (InodeId(8), SNAPSHOT + 1);
    w.deliver(OTHER, 1, Msg::Write(small));

    let replies = drain_disk(&mut w, 104 * MIB);
    assert_eq!(BTreeSet::from_iter(acknowledged(&replies, 5)), BTreeSet::from_iter(1..=32));
    let position = replies.iter().position(|(to, _)| *to == OTHER).expect("the small write is answered");
    let before = BTreeSet::from_iter(acknowledged(&replies[..position], 5)).len();
    assert!(before <= 10, "the small write has waited for {before} discards");
    for chunk in 1..=32 {
        assert_eq!(w.bytes(1, request(chunk, 5), 1023, 1), [0]);
        let query = Query::Blocks { snapshot: SNAPSHOT, blocks: vec![0, 1023] };
        w.deliver(OTHER, 1, VersionMsg::Query { chunk: ChunkId(chunk), replica: ReplicaId(1), id: 1, query }.into());
        w.run(ms(20));
        let is_old =
            |reply: &VersionMsg| matches!(reply, VersionMsg::Data(data) if data.payload[..] == [chunk as u8; 8192]);
        assert!(w.take().iter().any(|(.., reply)| matches!(reply, Msg::Version(reply) if is_old(reply))), "{chunk}");
    }
}

#[test]
fn the_writes_of_many_sessions_share_one_bound() {
    let mut w = filled(0);
    w.hold_disks = true;
    for (session, part) in (1..=8).flat_map(|session| (0..16).map(move |part| (session, part))) {
        let request = ReplicaRequest { session: SessionId(200 + session), ..request(session, 0) };
        let mut record = write(request, part + 1, part as u32 * BLOCKS_PER_MIB, BLOCKS_PER_MIB, 1);
        record.header.file = InodeId(session);
        // The store has to grow first.
        w.deliver(client(session), 1, Msg::Write(record));
        while let Some(at) = w.procs[&CsId(1)].ops.iter().position(|(_, op)| !is_data_write(op)) {
            let ops = &mut w.procs.get_mut(&CsId(1)).unwrap().ops;
            let op = ops.remove(at).unwrap();
            ops.push_front(op);
            w.disk_step();
        }
        assert!(bytes_at_disk(&w) <= 66 * MIB, "the disk has {} MiB in flight", bytes_at_disk(&w) / MIB);
    }
    let replies = drain_disk(&mut w, 66 * MIB);
    assert_eq!(BTreeSet::from_iter(acknowledged(&replies, 16)), BTreeSet::from_iter(1..=8));
}

fn is_data_write(op: &DiskOp) -> bool {
    matches!(op, DiskOp::Write { data, .. } if data.first().is_some_and(|piece| piece.starts_with(&[1; 64])))
}

fn read(chunk: u64, id: u64) -> Msg {
    Msg::Data(DataCtl::Read { req: request(chunk, 4), id, offset: id as u32 % 4 * MIB as u32, length: MIB as u32 })
}

#[test]
fn the_reads_of_many_clients_share_one_bound() {
    let mut w = filled(1);
    w.hold_disks = true;
    for (number, id) in (0..5).flat_map(|number| (0..32).map(move |id| (number, id))) {
        let query = Query::Blocks { snapshot: SNAPSHOT, blocks: (0..BLOCKS_PER_MIB).collect() };
        let of_snapshot = VersionMsg::Query { chunk: ChunkId(1), replica: ReplicaId(1), id, query }.into();
        w.deliver(client(number), 1, if number % 2 == 0 { read(1, id) } else { of_snapshot });
    }
    assert!(bytes_at_disk(&w) <= 64 * MIB, "the disk has {} MiB in flight", bytes_at_disk(&w) / MIB);
    let data = |(_, reply): (NodeId, Msg)| match reply {
        Msg::Read(data) => Some(data.payload),
        Msg::Version(reply) => {
            Some(if let VersionMsg::Data(data) = *reply { data.payload } else { panic!("{reply:?}") })
        }
        _ => None,
    };
    let (expected, replies) = (vec![1; MIB as usize], drain_disk(&mut w, 64 * MIB));
    assert_eq!(replies.into_iter().filter_map(data).filter(|payload| *payload == expected).count(), 5 * 32);
}

#[test]
fn a_client_that_takes_no_replies_stops_only_its_own_reads() {
    let mut w = filled(1);
    w.node(1).set_send_queues(&[(client(0), 64 * MIB)]);
    (0..2).for_each(|number| w.deliver(client(number), 1, read(1, 0)));
    let readers =
        |w: &mut World| Vec::from_iter(w.take().into_iter().filter(|m| matches!(m.2, Msg::Read(_))).map(|m| m.1));
    assert_eq!(readers(&mut w), [client(1)]);
    assert!(w.node(1).set_send_queues(&[]), "the next turn is due");
    w.run(ms(20));
    assert_eq!(readers(&mut w), [client(0)]);
}

#[test]
fn a_burst_of_large_writes_is_checkpointed_once_all_writes_have_ended() {
    for (chunks, is_large) in [(4, false), (20, true)] {
        let mut w = written(chunks);
        for stable in 4..12 {
            w.deliver(HOLDER, 1, Msg::Write(write(request(1, stable), stable + 1, 0, 1, 2)));
            w.run(ms(500));
            assert!(!w.node(1).store().is_checkpointed());
        }
        w.run(ms(3000));
        assert_eq!(w.node(1).store().is_checkpointed(), is_large);
    }
}
