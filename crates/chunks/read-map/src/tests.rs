//! Tests a publisher and a reader on the same memory.

use crate::{Block, Extent, Priority, Publisher, Reader, ReplicaInfo, UnitInfo, Wanted};
use host::direct::words_on_heap;
use host::disk::FileId;
use std::sync::atomic::{AtomicBool, Ordering};
use types::{ChunkId, LeaseEpoch, ReplicaId, Seq, SessionId, ViewVer};
use wire::ReplicaRequest;

const CHUNK: ChunkId = ChunkId(7);
const FILE: FileId = FileId(3);
const INFO: ReplicaInfo =
    ReplicaInfo { replica: ReplicaId(2), ver: ViewVer(4), promised: LeaseEpoch(5), last: Seq(9), is_pruned: false };
const REQUEST: ReplicaRequest = ReplicaRequest {
    chunk: CHUNK,
    replica: INFO.replica,
    member: true,
    session: SessionId(1),
    epoch: INFO.promised,
    ver: INFO.ver,
    degraded: false,
    stable: INFO.last,
    flushed: Seq(0),
    stamp: 0,
};
const CURRENT: Wanted = Wanted::Current(&REQUEST);

fn unit_at(first: u32) -> UnitInfo {
    UnitInfo { file: FILE, blocks: std::array::from_fn(|n| Block::Stored { at: first + n as u32, crc: first }) }
}

/// Returns a map with space for one replica and 16 units, in which unit 0 is at block 100.
fn small_map() -> (Publisher, Reader) {
    let memory = words_on_heap(4096);
    let mut publisher = Publisher::new(memory.clone()).unwrap();
    publisher.set_queue_depth(Some(1));
    publish(&mut publisher);
    (publisher, Reader::new(memory).unwrap())
}

fn publish(publisher: &mut Publisher) {
    publisher.publish_replica(CHUNK, INFO);
    publisher.publish_unit(CHUNK, 0, &unit_at(100), Priority::Requested);
}

#[test]
fn a_plan_joins_adjacent_blocks_and_leaves_out_zeros() {
    let (mut publisher, reader) = small_map();
    let mut second = unit_at(116);
    (second.blocks[1], second.blocks[2], second.blocks[3]) = (Block::Zeros, second.blocks[1], Block::Unknown);
    publisher.publish_unit(CHUNK, 1, &second, Priority::Nearby);
    let plan = reader.plan(CURRENT, 14..19).unwrap();
    assert_eq!(plan.extents, [(114, 0..3), (117, 4..5)].map(|(at, blocks)| Extent { file: FILE, at, blocks }));
    assert_eq!(plan.crcs, [100, 100, 116, 0, 116]);
    assert!(reader.plan(CURRENT, 14..20).is_none() && reader.plan(CURRENT, 31..33).is_none());
}

#[test]
fn a_plan_stays_invalid_when_the_same_location_is_published_again() {
    let changes: [fn(&mut Publisher); 5] = [
        |publisher| publisher.withdraw_block(CHUNK, 3),
        |publisher| publisher.withdraw_unit(CHUNK, 0),
        |publisher| publisher.withdraw_replica(CHUNK),
        |publisher| _ = publisher.publish_replica(ChunkId(8), INFO),
        |publisher| (1..999).for_each(|unit| _ = publisher.publish_unit(CHUNK, unit, &unit_at(1), Priority::Requested)),
    ];
    for (n, change) in changes.into_iter().enumerate() {
        let (mut publisher, reader) = small_map();
        let plan = reader.plan(CURRENT, 3..4).unwrap();
        publish(&mut publisher);
        (1..99).for_each(|unit| _ = publisher.publish_unit(CHUNK, unit, &unit_at(1), Priority::Nearby));
        publisher.update_replica(CHUNK, ReplicaInfo { last: Seq(10), ..INFO });
        assert!(reader.is_valid(CURRENT, &plan));
        change(&mut publisher);
        assert!(!reader.is_valid(CURRENT, &plan) && reader.plan(CURRENT, 3..4).is_none(), "change {n}");
        publish(&mut publisher);
        assert!(!reader.is_valid(CURRENT, &plan) && reader.plan(CURRENT, 3..4).is_some(), "change {n}");
    }
}

#[test]
fn a_request_that_the_server_would_refuse_gets_no_plan() {
    let (publisher, reader) = small_map();
    let refusing = [
        ReplicaInfo { replica: ReplicaId(3), ..INFO },
        ReplicaInfo { ver: ViewVer(5), ..INFO },
        ReplicaInfo { promised: LeaseEpoch(6), ..INFO },
        ReplicaInfo { last: Seq(8), ..INFO },
        ReplicaInfo { promised: LeaseEpoch(4), last: Seq(10), ..INFO },
        ReplicaInfo { is_pruned: true, ..INFO },
    ];
    for info in refusing {
        publisher.update_replica(CHUNK, info);
        assert!(reader.plan(CURRENT, 0..1).is_none(), "{info:?}");
    }
    publisher.update_replica(CHUNK, ReplicaInfo { promised: LeaseEpoch(4), ..INFO });
    assert!(reader.plan(CURRENT, 0..1).is_some());
    drop(publisher);
    assert!(reader.plan(CURRENT, 0..1).is_none());
}

#[test]
fn a_snapshot_is_read_only_until_any_block_of_the_replica_changes() {
    let (publisher, reader) = small_map();
    let has_plan =
        |snapshot| reader.plan(Wanted::Snapshot { chunk: CHUNK, replica: INFO.replica, snapshot }, 0..1).is_some();
    assert!(!has_plan(5));
    publisher.publish_unchanged_since(CHUNK, 5);
    publisher.publish_unchanged_since(CHUNK, 6);
    assert_eq!([4, 5, 6].map(has_plan), [false, true, true]);
    publisher.withdraw_block(CHUNK, 1000);
    assert!(!has_plan(6));
}

#[test]
fn a_reader_never_sees_half_of_a_change() {
    let ((mut publisher, reader), is_done) = (small_map(), AtomicBool::new(false));
    let is_torn = std::thread::scope(|scope| {
        scope.spawn(|| {
            for first in (1..1000).cycle().take_while(|_| !is_done.load(Ordering::Relaxed)) {
                publisher.publish_unit(CHUNK, 0, &unit_at(first), Priority::Requested);
            }
        });
        let mut plans = std::iter::repeat_with(|| reader.plan(CURRENT, 0..16)).flatten().take(20_000);
        let is_torn = plans.any(|plan| plan.crcs != [plan.extents[0].at; 16]);
        is_done.store(true, Ordering::Relaxed);
        is_torn
    });
    assert!(!is_torn);
}
