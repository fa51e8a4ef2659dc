//! One scenario for each guarantee of the protocol in `docs/internals/protocols/snapshots.md`.

use crate::world::{Device, World};
use crate::{CELL, CELLS};
use block::{Error, Request};
use csnap::protocol::{self, Admin, Message, Refusal, Reply};
use csnap::{Incident, Rules};
use csnap_store::{Disk, FullPolicy};
use types::Nanos;

pub const WRITER: usize = 0;
pub const READER: usize = 1;

/// A volume that is full of data, and the device of its snapshot.
pub fn world_with(rules: Rules, blocks_max: u64, when_full: FullPolicy) -> (World, Device) {
    let mut world = World::new(7, rules, blocks_max, when_full);
    world.write(WRITER, 0, 0..CELLS);
    let snapshot = Device::Snapshot(0, world.snapshot(0));
    (world, snapshot)
}

pub fn world() -> (World, Device) {
    world_with(Rules::ALL, 4000, FullPolicy::FailWrites)
}

fn fail_over(world: &mut World) {
    world.crash_server(0, true);
    world.start_server(0);
}

/// Leaves the reader with the server's word that chunk 0 is in the origin, and its read of the origin not yet done.
fn stall_reader(world: &mut World, snapshot: Device) {
    // An idle writer runs no relayed queries.
    world.run_for(Nanos::from_secs(10));
    world.open(READER, snapshot);
    world.hosts[READER].is_disk_stalled = true;
    world.start_read(READER, snapshot, 0..2, false);
    world.run_until("the read of the origin", |world| world.hosts[READER].client.files().has_work());
}

fn resume_reader(world: &mut World) {
    (world.hosts[READER].is_frozen, world.hosts[READER].is_disk_stalled) = (false, false);
    world.drain(READER);
    assert_eq!(world.hosts[READER].errors, []);
}

fn overwrite_during_failover(rules: Rules) {
    let (mut world, snapshot) = world_with(rules, 4000, FullPolicy::FailWrites);
    stall_reader(&mut world, snapshot);
    fail_over(&mut world);
    world.write(WRITER, 0, 0..2);
    resume_reader(&mut world);
}

#[test]
fn a_read_in_flight_survives_a_failover_and_an_overwrite() {
    overwrite_during_failover(Rules::ALL);
}

#[test]
#[should_panic(expected = "of snapshot")]
fn a_read_in_flight_goes_wrong_if_reads_are_not_confirmed() {
    overwrite_during_failover(Rules { origin_reads_are_confirmed: false, ..Rules::ALL });
}

#[test]
fn a_reader_of_the_old_server_completes_nothing_until_it_has_asked_the_new_one() {
    let (mut world, snapshot) = world();
    stall_reader(&mut world, snapshot);
    world.crash_server(0, false);
    world.hosts[READER].is_disk_stalled = false;
    world.run_for(Nanos::from_secs(20));
    assert_eq!(world.hosts[READER].operations.len(), 1);
    // The new server need not wait for it, even if it never returns.
    world.hosts[READER].is_frozen = true;
    world.start_server(0);
    world.write(WRITER, 0, 0..2);
    resume_reader(&mut world);
}

#[test]
fn a_chunk_that_the_old_server_copied_without_answering_is_safe_to_write() {
    let (mut world, snapshot) = world();
    world.write(WRITER, 0, 10..12);
    stall_reader(&mut world, snapshot);
    let before = world.sites[0].server.as_ref().unwrap().store().durable();
    world.start_write(WRITER, 0, 0..2, false);
    world.run_until("the commit", |world| world.sites[0].server.as_ref().unwrap().store().durable() > before);
    world.network.clear();
    world.crash_server(0, true);
    // A cached permission needs no server.
    world.start_write(WRITER, 0, 10..12, false);
    world.run_until("the cached write", |world| world.hosts[WRITER].operations.len() == 1);
    world.start_server(0);
    world.drain(WRITER);
    resume_reader(&mut world);
}

#[test]
fn the_writers_are_still_known_after_two_failovers_in_a_row() {
    let (mut world, _) = world();
    world.write(WRITER, 0, 0..2);
    world.hosts[WRITER].is_frozen = true;
    for _ in 0..2 {
        fail_over(&mut world);
        world.run_for(Nanos::from_secs(30));
        assert!(matches!(world.try_snapshot(0), Err(Refusal::Busy(why)) if why.contains("does not respond")));
    }
}

#[test]
fn every_call_can_be_repeated() {
    let (mut world, snapshot) = world();
    world.background = |world| {
        let calls: Vec<_> = world.network.iter().filter(|(.., m)| matches!(m, Message::Call(_))).cloned().collect();
        if world.network.len() < 6 && world.random.one_in(2) {
            world.network.extend(calls);
        }
    };
    for round in 0..6 {
        world.start_write(WRITER, 0, round * 4..round * 4 + 5, false);
        (0..round * 5).for_each(|_| world.step());
        fail_over(&mut world);
        world.drain(WRITER);
    }
    world.snapshot(0);
    assert!(world.verify(READER, snapshot) && world.hosts[WRITER].errors.is_empty());
    assert_eq!((world.catalog(0).unwrap().snapshots.len(), world.catalog(0).unwrap().writers.len()), (2, 1));
    world.background = |_| {};
    assert_eq!(world.stop_server(0).exceptions, 13);
}

#[test]
fn a_snapshot_ends_cached_permissions_and_waits_for_a_silent_writer_or_its_fence() {
    let (mut world, _) = world();
    world.write(WRITER, 0, 0..2);
    let second = Device::Snapshot(0, world.snapshot(0));
    world.write(WRITER, 0, 0..2);
    assert!(world.verify(READER, second));
    world.hosts[WRITER].is_frozen = true;
    assert!(matches!(world.try_snapshot(0), Err(Refusal::Busy(_))));
    world.crash_host(WRITER);
    world.snapshot(0);
    assert_eq!(world.counts["fenced writers"], 1);
}

#[test]
fn a_pause_ends_with_the_connection_of_its_command() {
    let (mut world, _) = world();
    world.write(WRITER, 0, 0..2);
    assert!(matches!(world.admin(0, Admin::Pause), Ok(Reply::Paused { .. })));
    let paused = world.now;
    world.sites[0].server.as_mut().unwrap().on_disconnected(crate::world::ADMIN);
    world.write(WRITER, 0, 0..2);
    assert!(world.now < paused + Nanos::from_secs(1));
}

#[test]
fn an_orderly_shutdown_leaves_nothing_to_recover_or_to_wait_for() {
    let (mut world, snapshot) = world();
    world.write(WRITER, 0, 0..8);
    assert!(world.verify(READER, snapshot));
    world.close(WRITER, Device::Volume(0));
    world.close(READER, snapshot);
    world.run_for(Nanos::from_millis(100));
    assert_eq!(world.stop_server(0).unreplayed, 0);
    world.start_server(0);
    assert!(world.try_snapshot(0).is_ok());
}

#[test]
fn the_memory_of_a_server_does_not_grow_with_its_store() {
    let (mut world, _) = world();
    for _ in 0..30 {
        world.write(WRITER, 0, 0..CELLS);
        world.snapshot(0);
    }
    world.run_for(Nanos::from_secs(2));
    assert!(world.sites[0].server.as_ref().unwrap().store().cached_pages() <= 12);
    assert_eq!(world.stop_server(0).exceptions, 30 * CELLS / 2);
    world.start_server(0);
    assert_eq!(world.sites[0].server.as_ref().unwrap().store().cached_pages(), 0);
}

#[test]
fn a_server_drops_calls_beyond_its_memory_limit() {
    let (mut world, _) = world();
    let (now, server) = (world.now, world.sites[0].server.as_mut().unwrap());
    let chunks = vec![Some(bytes::Bytes::from(vec![1; 1 << 20]))];
    for id in 0..300 {
        let request = protocol::Request::Preserve { generation: 1, first: 0, chunks: chunks.clone(), may_drop: true };
        server.on_call(now, 99, protocol::Call { store: crate::world::store_id(0), id, request });
    }
    let answers = server.advance(now).into_iter().filter(|output| matches!(output, csnap::Output::Answer(99, _)));
    assert_eq!(answers.count(), 256);
}

#[test]
fn a_standby_reads_only_the_superblock_and_the_anchors() {
    struct Watched(csnap_store::memory::MemoryDisk);
    impl Disk for Watched {
        fn size(&self) -> u64 {
            self.0.size
        }
        fn run(&mut self, request: Request) -> Result<block::Reply, Error> {
            assert!(matches!(request, Request::Read { .. }) && request.range().end <= 3 * 4096, "{request:?}");
            self.0.run(request)
        }
    }
    let (mut world, _) = world();
    let copy = world.sites[0].disk.clone();
    let Ok(Reply::Stamp(stamp)) = world.admin(0, Admin::RenewStamp) else { panic!("no stamp") };
    assert_eq!(csnap_store::identify(&mut Watched(world.sites[0].disk.clone())).unwrap().stamp, stamp);
    assert!(csnap_store::identify(&mut Watched(copy)).unwrap().stamp < stamp);
}

#[test]
fn a_failed_copy_fails_the_write_and_keeps_the_snapshot() {
    for error in [Error::Io("injected".into()), Error::NoSpace] {
        let (mut world, snapshot) = world();
        let before = world.volumes[0].disk.bytes(0..CELLS * CELL);
        world.sites[0].data_error = Some(error);
        world.write(WRITER, 0, 0..6);
        assert!(world.hosts[WRITER].errors.len() == 1 && world.volumes[0].disk.bytes(0..CELLS * CELL) == before);
        world.write(WRITER, 0, 0..6);
        assert!(world.verify(READER, snapshot) && world.hosts[WRITER].errors.len() == 1);
        assert!(matches!(world.sites[0].incidents[..], [Incident::Failing(_)]));
        assert_eq!(world.stop_server(0).exceptions, 3);
    }
}

#[test]
fn requests_without_their_counterpart_change_nothing() {
    use protocol::Request::*;
    let (mut world, snapshot) = world();
    world.write(WRITER, 0, 0..4);
    let before = world.catalog(0).cloned();
    for number in [0, 1, 7, u64::MAX] {
        let (id, far, backwards) = (number as u32, number..u64::MAX, u64::MAX..number);
        assert_eq!(world.call(0, Leave { party: number }), Ok(Reply::Done));
        for request in [
            Mark { party: number, clone: id, chunks: 0..4, announcement: None },
            Map { generation: 1, words: far.start.min(5)..far.end },
            Map { generation: 9, words: 0..1 },
            Preserve { generation: 1, first: number, chunks: vec![Some(vec![1; 5].into())], may_drop: true },
            Preserve { generation: 0, first: 5, chunks: vec![None], may_drop: true },
            Read { snapshot: id, bytes: far.clone() },
            Relay(protocol::OriginQuery::Read(far.clone())),
            CloneMap { clone: id, words: backwards.clone() },
            Locate { snapshot: 99, chunks: backwards },
        ] {
            assert!(world.call(0, request.clone()).is_err(), "{request:?}");
        }
    }
    assert!(world.verify(READER, snapshot) && world.catalog(0) == before.as_ref());
}

#[test]
fn writes_go_on_while_a_snapshot_is_being_deleted() {
    let mut world = World::new(7, Rules::ALL, 4000, FullPolicy::FailWrites);
    world.write(WRITER, 0, 0..CELLS);
    let mut old = Vec::new();
    for _ in 0..40 {
        old.push(world.snapshot(0));
        world.write(WRITER, 0, 0..CELLS);
    }
    let newest = Device::Snapshot(0, world.snapshot(0));
    for (id, uuid) in (1 << 40..).zip(old) {
        let call = protocol::Call {
            store: crate::world::store_id(0),
            id,
            request: protocol::Request::Admin(Admin::Delete(uuid)),
        };
        world.sites[0].server.as_mut().unwrap().on_call(world.now, 1, call);
    }
    world.write(WRITER, 0, 0..2);
    assert!(world.catalog(0).unwrap().snapshots.len() > 20, "the write has waited for the deletions");
    world.run_until("the deletions", |world| world.catalog(0).unwrap().snapshots.len() == 1);
    assert!(world.verify(READER, newest));
    assert_eq!(world.stop_server(0).exceptions, 1);
}

#[test]
fn one_request_may_span_any_number_of_chunks() {
    const LENGTH: u64 = 3 << 20;
    let mut world = World::new(7, Rules::ALL, 4000, FullPolicy::FailWrites);
    let old: Vec<u8> = (0..LENGTH).map(|at| (at / 1021) as u8 | 1).collect();
    world.volumes[0].disk.size = LENGTH;
    world.volumes[0].disk.write(0, old.clone().into()).unwrap();
    let snapshot = Device::Snapshot(0, world.snapshot(0));
    world.open(WRITER, Device::Volume(0));
    world.open(READER, snapshot);
    world.start_raw(
        WRITER,
        Device::Volume(0),
        Request::Write { offset: 100, data: vec![0; 5 << 19].into(), fua: false },
    );
    world.drain(WRITER);
    world.start_raw(READER, snapshot, Request::Read { offset: 1, length: LENGTH as u32 - 1 });
    world.drain(READER);
    assert!(world.last_reply == Some(block::Reply::Data(old[1..].to_vec().into())));
}

#[test]
fn concurrent_first_writes_share_commits() {
    let (mut world, _) = world();
    world.write(WRITER, 0, 0..1);
    let durable = |world: &World| world.sites[0].server.as_ref().unwrap().store().durable();
    let before = durable(&world);
    (1..CELLS / 2).for_each(|chunk| world.start_write(WRITER, 0, chunk * 2..chunk * 2 + 1, false));
    // All copies are in flight at once.
    let mut held = Vec::new();
    world.run_until("the copies", |world| {
        held.append(&mut world.sites[0].io);
        held.len() >= 23
    });
    world.sites[0].io = held;
    world.drain(WRITER);
    assert!(durable(&world) - before <= 8, "{} commits for 23 writes", durable(&world) - before);
}

#[test]
fn a_copy_of_the_origin_with_its_marks_cannot_write_into_the_snapshots() {
    let (mut world, snapshot) = world();
    world.volumes[1].marks = world.volumes[0].marks;
    world.write(WRITER, 1, 0..2);
    assert!(world.hosts[WRITER].errors.len() == 1 && world.verify(READER, snapshot));
}
