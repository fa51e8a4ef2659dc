//! Tests restarts after the disk has acknowledged a write that it lost or misdirected.

use crate::bench::{Bench, CHUNK};
use chunk_store::{Done, Effects, OpenOptions, OpenReport, Structure, Ticket, open};
use host::disk::{Directory, DiskDone, DiskOp, Ring};
use host::memory::MemoryRing;
use replica::lineage::tracked;
use types::{BLOCK, BootVerifier, Incarnation, LeaseEpoch};
use wire::WriteHeader;

const OLD: u8 = 1;
const NEW: u8 = 2;

/// Returns a store of the newest format in which the first unit is `OLD`, and whose next leaf replaces an earlier one.
fn with_old_unit() -> Bench {
    let mut bench = Bench::new(1 << 20);
    bench.run(|store, fx| store.upgrade_to_newest(fx));
    bench.write(0, 16, OLD);
    bench.checkpoint();
    bench.write(16, 16, OLD);
    bench.checkpoint();
    bench
}

/// Runs a checkpoint. `fault` can change each operation, or return `None` to lose it.
fn checkpoint_with(bench: &mut Bench, mut fault: impl FnMut(DiskOp) -> Option<DiskOp>) {
    let mut fx = Effects::default();
    bench.store.checkpoint(Ticket(1), &mut fx).unwrap();
    while !fx.ops.is_empty() {
        let (tag, op) = fx.ops.remove(0);
        let done = fault(op).map_or(DiskDone::Ok, |op| bench.disk.run(op));
        bench.store.complete(tag, done, &mut fx);
    }
    assert_eq!(fx.done, [(Ticket(1), Done::Ok)]);
}

/// Returns the offset of a write whose first block starts with `magic`.
fn offset_of<'a>(op: &'a mut DiskOp, magic: &[u8]) -> Option<&'a mut u64> {
    let (DiskOp::Write { offset, data, .. } | DiskOp::DurableWrite { offset, data, .. }) = op else { return None };
    data[0].starts_with(magic).then_some(offset)
}

fn overwrite_and_lose_the_leaf(bench: &mut Bench) {
    bench.write(0, 16, NEW);
    checkpoint_with(bench, |mut op| offset_of(&mut op, b"PSLF").is_none().then_some(op));
}

fn restart(bench: &mut Bench, ring: Option<&MemoryRing>, incarnation: u64) -> OpenReport {
    let options = OpenOptions { incarnation: tracked(Incarnation(incarnation)), ..OpenOptions::new(BootVerifier(1)) };
    let ring = ring.map(|ring| Box::new(ring.clone()) as Box<dyn Ring>);
    let report;
    (bench.store, report) = open(&mut bench.disk.clone(), ring, options).unwrap();
    report
}

#[test]
fn a_lost_leaf_does_not_bring_back_old_data() {
    let mut bench = with_old_unit();
    overwrite_and_lose_the_leaf(&mut bench);
    let report = restart(&mut bench, None, 1);
    assert!(report.replicas_lost, "the store serves {:?}", bench.first_bytes(0, 1));
    assert!(bench.store.replica(CHUNK).unwrap().corrupt);

    let report = restart(&mut bench, None, 2);
    assert_eq!(report.events, Vec::<String>::new(), "the map has been repaired");
    assert!(bench.store.replica(CHUNK).unwrap().corrupt);
}

#[test]
fn a_loss_of_replicas_shows_in_the_lineage_after_further_restarts() {
    let mut bench = with_old_unit();
    restart(&mut bench, None, 1);
    bench.checkpoint();
    bench.write(16, 16, OLD);
    bench.checkpoint();
    overwrite_and_lose_the_leaf(&mut bench);
    assert!(restart(&mut bench, None, 2).replicas_lost);
    assert!(!restart(&mut bench, None, 3).replicas_lost);
    assert_eq!(bench.store.lineage().incarnations(), [2, 3].map(|n| tracked(Incarnation(n))));
}

#[test]
fn the_scrubber_finds_a_lost_leaf_of_a_replica_that_has_changed_again() {
    let mut bench = with_old_unit();
    // The earlier leaf then has the same items with the same lengths.
    for _ in 0..4 {
        bench.write(0, 16, OLD);
        bench.checkpoint();
    }
    overwrite_and_lose_the_leaf(&mut bench);
    bench.write(0, 16, NEW);
    let done = bench.run(|store, fx| store.check_structures(Ticket(1), Structure::Leaves(0), fx).unwrap());
    assert!(matches!(&done[..], [Done::MetadataScrubbed { bad, .. }] if bad.len() == 1), "{done:?}");
    assert_eq!(restart(&mut bench, None, 1).events, Vec::<String>::new());
    assert_eq!(bench.first_bytes(0, 1), [NEW]);
}

/// Kills the store when it has acknowledged a write that is only in the shared ring, and that reuses the space which a
/// checkpoint has just freed. `fault` gets the offset of that checkpoint's `nth` superblock, and returns false to lose it.
fn check_superblock_fault(nth: usize, fault: fn(&mut u64) -> bool) {
    let (mut bench, ring) = (with_old_unit(), MemoryRing::new(1 << 20));
    restart(&mut bench, Some(&ring), 1);
    (0..4).for_each(|_| bench.write(0, 16, OLD));
    let mut writes = 0..;
    checkpoint_with(&mut bench, |mut op| {
        let offset = offset_of(&mut op, b"PSSU").filter(|_| writes.next() == Some(nth));
        offset.is_none_or(fault).then_some(op)
    });

    let payload = vec![NEW; 16 * BLOCK as usize];
    let seq = bench.store.replica(CHUNK).unwrap().last.next();
    let header = WriteHeader { chunk: CHUNK, epoch: LeaseEpoch(1), seq, length: 16 * BLOCK, ..WriteHeader::default() };
    let crcs = payload.chunks(BLOCK as usize).map(checksum::crc32c).collect();
    bench.store.hold_batches(true);
    let done = bench.run(|store, fx| store.write(Ticket(1), &header, crcs, payload.into(), fx).unwrap());
    assert_eq!(done, [Done::Ok]);

    let report = restart(&mut bench, Some(&ring), 2);
    assert_eq!((bench.first_bytes(0, 1), report.unclean), (vec![NEW], 0), "{report:?}");
}

#[test]
fn a_lost_superblock_loses_nothing() {
    (0..2).for_each(|nth| check_superblock_fault(nth, |_| false));
}

#[test]
fn a_superblock_in_the_wrong_slot_loses_nothing() {
    for nth in 0..2 {
        check_superblock_fault(nth, |offset| {
            *offset ^= u64::from(BLOCK);
            true
        });
    }
}

#[test]
fn a_leaf_on_a_file_header_is_not_taken_for_another_store() {
    let mut bench = with_old_unit();
    let (name, offset) = chunk_store::survey(&mut bench.disk).unwrap().leaves.remove(0);
    let map = bench.disk.open(&name).unwrap();
    let leaf = bench.disk.read(map, offset, BLOCK as usize).unwrap();
    bench.disk.write(map, 0, &leaf).unwrap();
    let report = restart(&mut bench, None, 1);
    assert!(report.unclean == 0 && report.events[0].contains("has been rewritten"), "{report:?}");
}

#[test]
fn both_superblocks_take_as_many_operations_as_one() {
    let count = |upgrade: fn(&mut chunk_store::ChunkStore, &mut Effects)| {
        let (mut bench, mut operations) = (Bench::new(1 << 20), 0);
        bench.run(upgrade);
        bench.write(0, 1, NEW);
        checkpoint_with(&mut bench, |op| {
            operations += 1;
            Some(op)
        });
        operations
    };
    assert_eq!(count(|store, fx| store.upgrade_to_newest(fx)), count(|store, fx| store.upgrade(fx)));
}
