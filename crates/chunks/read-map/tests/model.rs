//! Explores the interleavings and memory orderings of a publisher and a reader, including those that only weakly ordered CPUs
//! such as arm64 produce. It compiles the crate's own source files with the atomics of the model checker.
#![allow(dead_code, reason = "the model uses only a part of the crate")]

#[path = "../src/layout.rs"]
mod layout;
#[path = "../src/publisher.rs"]
mod publisher;
#[path = "../src/reader.rs"]
mod reader;

use host::disk::FileId;
use layout::{Block, ReplicaInfo, UnitInfo};
use memory::{AtomicU64, SharedWords};
use publisher::{Priority, Publisher};
use reader::{Reader, Wanted};
use std::mem::ManuallyDrop;
use std::sync::Arc;
use std::sync::atomic::Ordering::{self, Acquire, Relaxed, Release};
use types::{ChunkId, LeaseEpoch, ReplicaId, Seq, SessionId, ViewVer};

mod memory {
    pub use loom::sync::atomic::AtomicU64;
    use std::cell::Cell;
    use std::sync::atomic::Ordering;

    pub type SharedWords = std::sync::Arc<dyn AsRef<[AtomicU64]> + Send + Sync>;

    thread_local! {
        /// The fences that a test leaves out, to show that the model needs them. A model runs on its test's thread.
        pub static OMITTED: Cell<Option<Ordering>> = const { Cell::new(None) };
    }

    pub fn fence(order: Ordering) {
        if OMITTED.get() != Some(order) {
            loom::sync::atomic::fence(order);
        }
    }
}

/// Enough for one replica and its units.
const WORDS: usize = 336;
const CHUNK: ChunkId = ChunkId(7);
const INFO: ReplicaInfo =
    ReplicaInfo { replica: ReplicaId(2), ver: ViewVer(4), promised: LeaseEpoch(5), last: Seq(9), is_pruned: false };
const WANTED: Wanted = Wanted::Current(&wire::ReplicaRequest {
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
});

/// Publishes a unit whose checksums all equal the position of its first block.
fn publish_at(publisher: &mut Publisher, first: u32) {
    let blocks = std::array::from_fn(|n| Block::Stored { at: first + n as u32, crc: first });
    publisher.publish_unit(CHUNK, 0, &UnitInfo { file: FileId(3), blocks }, Priority::Requested);
}

/// Runs a server and a client on a map with a unit at block 100. Both also get a word that stands for the disk's content there.
fn explore(omitted: Option<Ordering>, server: fn(&mut Publisher, &AtomicU64), client: fn(&Reader, &AtomicU64)) {
    memory::OMITTED.set(omitted);
    let mut builder = loom::model::Builder::new();
    (builder.preemption_bound, builder.max_branches) = (Some(2), 10_000);
    builder.check(move || {
        let words: SharedWords = Arc::new(Vec::from_iter((0..WORDS).map(|_| AtomicU64::new(0))));
        // Dropping the publisher accesses the map, which would abort the process once the model has failed.
        let mut publisher = ManuallyDrop::new(Publisher::new(words.clone()).unwrap());
        let reader = Reader::new(words).unwrap();
        publisher.set_queue_depth(Some(1));
        publisher.publish_replica(CHUNK, INFO);
        publish_at(&mut publisher, 100);
        assert!(reader.plan(WANTED, 0..2).is_some());
        let disk = Arc::new(AtomicU64::new(0));
        let same_disk = disk.clone();
        let client = loom::thread::spawn(move || client(&reader, &same_disk));
        server(&mut publisher, &disk);
        client.join().unwrap();
        drop(ManuallyDrop::into_inner(publisher));
    });
}

fn move_unit(publisher: &mut Publisher, _: &AtomicU64) {
    publish_at(publisher, 200);
}

fn plan_two_blocks(reader: &Reader, _: &AtomicU64) {
    if let Some(plan) = reader.plan(WANTED, 0..2) {
        assert_eq!(plan.crcs, [plan.extents[0].at; 2], "a torn plan");
    }
}

/// The kernel orders a write after the stores that precede it, but the reader's own fence must order the check after the read.
fn read_block(reader: &Reader, disk: &AtomicU64) {
    if let Some(plan) = reader.plan(WANTED, 0..1) {
        let is_overwritten = disk.load(Relaxed) != 0;
        assert!(!(is_overwritten && reader.is_valid(WANTED, &plan)), "a stale read");
    }
}

fn withdraw_and_overwrite(publisher: &mut Publisher, disk: &AtomicU64) {
    publisher.withdraw_block(CHUNK, 0);
    disk.store(1, Release);
}

#[test]
fn no_plan_has_half_of_a_change() {
    explore(None, move_unit, plan_two_blocks);
}

#[test]
fn no_read_of_an_overwritten_block_is_valid() {
    explore(None, withdraw_and_overwrite, read_block);
    let servers: [fn(&mut Publisher, &AtomicU64); 2] = [
        |publisher, disk| {
            publisher.withdraw_replica(CHUNK);
            disk.store(1, Release);
        },
        |publisher, disk| {
            publisher.set_queue_depth(None);
            disk.store(1, Release);
        },
    ];
    servers.into_iter().for_each(|server| explore(None, server, read_block));
}

#[test]
#[should_panic(expected = "a torn plan")]
fn a_plan_is_torn_without_the_publishers_fence() {
    explore(Some(Release), move_unit, plan_two_blocks);
}

#[test]
#[should_panic(expected = "a stale read")]
fn a_read_is_stale_without_the_readers_fences() {
    explore(Some(Acquire), withdraw_and_overwrite, read_block);
}
