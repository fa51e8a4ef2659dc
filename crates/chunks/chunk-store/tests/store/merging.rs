//! Tests the disk operations of merges, and writes and reads that arrive at every step of one.

use crate::bench::{Bench, CHUNK};
use chunk_store::{Done, Effects, Extent, OpenOptions, Ticket, open};
use host::disk::DiskOp;
use types::BootVerifier;

fn zeros(b: &mut Bench, block: u32, fx: &mut Effects) {
    let e = Extent { offset: block * 4096, length: 4096, crcs: vec![], payload: None };
    b.store.patch(Ticket(9), CHUNK, None, vec![e], true, fx).unwrap();
}

/// A merge deallocates block 1 by moving its unit to a shorter extent. If the block is zeroed again during that merge,
/// the data at the old location must stay hidden.
#[test]
fn zeroed_blocks_stay_zero_while_their_unit_moves() {
    let mut moments = 0;
    for moment in 0.. {
        let mut b = Bench::new(1 << 20);
        b.write(0, 4, 7);
        b.checkpoint();
        let mut fx = Effects::default();
        zeros(&mut b, 1, &mut fx);
        b.run(|_, f| *f = std::mem::take(&mut fx));
        b.store.checkpoint(Ticket(3), &mut fx).unwrap();
        let mut ops = std::collections::VecDeque::new();
        for _ in 0..moment {
            ops.extend(fx.ops.drain(..));
            let Some((tag, op)) = ops.pop_front() else { break };
            let done = b.disk.run(op);
            b.store.complete(tag, done, &mut fx);
        }
        if fx.done.iter().any(|d| d.0 == Ticket(3)) {
            break;
        }
        zeros(&mut b, 1, &mut fx);
        ops.extend(fx.ops.drain(..));
        assert_eq!(b.first_bytes(0, 4), [7, 0, 7, 7], "after {moment} operations");
        fx.ops.extend(ops);
        let done = b.run(|_, f| *f = fx);
        assert!(done.iter().all(|d| *d == Done::Ok), "{done:?}");
        assert_eq!(b.first_bytes(0, 4), [7, 0, 7, 7], "after {moment} operations, once the rest have completed");
        moments += 1;
    }
    assert!(moments > 5);
}

/// Each of these records takes one block of the journal at most, but leaves 15 blocks for the next merge.
#[test]
fn zeroed_blocks_start_a_checkpoint_long_before_the_journal_is_full() {
    let mut b = Bench::with_segments(1 << 20, 16);
    (0..150).for_each(|unit| b.write(16 * unit, 16, 7));
    b.checkpoint();
    for unit in 0..150 {
        let zeros = Extent { offset: unit * 16 * 4096, length: 15 * 4096, crcs: vec![], payload: None };
        b.run(|store, fx| store.patch(Ticket(9), CHUNK, None, vec![zeros], true, fx).unwrap());
        assert!(b.store.usage().journal_blocks < 1024 + 15, "unit {unit}: {:?}", b.store.usage());
    }
    assert_eq!(b.first_bytes(14, 3), [0, 7, 0]);
}

/// A read fetches a block, but completes only after the block has been overwritten and a checkpoint requested. If the
/// merge did not wait for the read, the old content would enter the cache after the merge.
#[test]
fn a_slow_read_leaves_no_stale_data_in_the_cache() {
    let mut b = Bench::new(1 << 20);
    b.write(0, 4, 7);
    b.checkpoint();
    // The cache admits a block on its second read.
    assert_eq!(b.first_bytes(1, 1), [7]);
    let mut slow = Effects::default();
    b.store.read(Ticket(7), CHUNK, 4096, 4096, true, &mut slow).unwrap();
    let (tag, op) = slow.ops.pop().expect("the read goes to the disk");
    let old = b.disk.run(op);

    b.write(1, 1, 8);
    let mut done = b.run(|s, fx| s.checkpoint(Ticket(3), fx).unwrap());
    done.extend(b.run(|s, fx| s.complete(tag, old, fx)));
    assert!(done.len() == 2 && done.contains(&Done::Ok), "{done:?}");
    assert_eq!(b.first_bytes(1, 1), [8]);
}

/// Runs a checkpoint whose flushes complete only when nothing else is in flight. Returns the number of reads, and the most writes
/// that completed between two flushes.
fn checkpoint_with_slow_flushes(b: &mut Bench) -> (usize, usize) {
    let mut fx = Effects::default();
    b.store.checkpoint(Ticket(3), &mut fx).unwrap();
    let (mut reads, mut writes, mut most_writes) = (0, 0, 0);
    while !fx.ops.is_empty() {
        let next = fx.ops.iter().position(|(_, op)| !matches!(op, DiskOp::Flush { .. }));
        let (tag, op) = fx.ops.remove(next.unwrap_or(0));
        match op {
            DiskOp::Read { .. } => reads += 1,
            DiskOp::Write { .. } => writes += 1,
            DiskOp::Flush { .. } => most_writes = most_writes.max(std::mem::take(&mut writes)),
            _ => {}
        }
        b.store.complete(tag, b.disk.run(op), &mut fx);
    }
    assert_eq!(fx.done, [(Ticket(3), Done::Ok)]);
    (reads, most_writes)
}

#[test]
fn merges_are_flushed_in_steps_and_read_nothing_back_while_their_blocks_fit_into_memory() {
    const UNITS: u32 = 200;
    let mut b = Bench::new(1 << 20);
    let options =
        OpenOptions { merge_depth: 1, overlay_bytes: UNITS as usize * 4096, ..OpenOptions::new(BootVerifier(1)) };
    b.store = open(&mut b.disk.clone(), None, options).unwrap().0;
    for round in 1..=2 {
        // Overwritten blocks take no memory.
        (0..UNITS).chain([UNITS - 1; 20]).for_each(|unit| b.write(unit * 16, 1, round));
        let (reads, most_writes) = checkpoint_with_slow_flushes(&mut b);
        // One step is being flushed while the next is written.
        assert_eq!((reads, most_writes), (0, 64));
    }
    b.disk.power_cut(|| false);
    b.store = Bench::open(&b.disk, 0);
    assert!((0..UNITS).all(|unit| b.first_bytes(unit * 16, 1) == [2]));
}

/// Writes single blocks, and lets the store have two quiet seconds. Returns the blocks that are then only in the journal.
fn journal_blocks_after_a_burst(blocks: u32) -> u64 {
    let mut b = Bench::with_journal(1 << 20, 16, 64 << 20);
    (0..blocks).for_each(|block| b.write(block, 1, 7));
    for _ in 0..2 {
        assert_eq!(b.store.usage().journal_blocks, u64::from(blocks));
        b.store.checkpoint_if_quiet();
        b.run(|store, fx| store.idle(fx));
    }
    assert_eq!(b.first_bytes(0, 16), [7; 16]);
    b.store.usage().journal_blocks
}

#[test]
fn a_store_merges_a_large_burst_once_it_is_quiet() {
    assert_eq!(journal_blocks_after_a_burst(100), 100);
    assert_eq!(journal_blocks_after_a_burst(1100), 0);
}

#[test]
fn a_burst_that_ends_during_a_checkpoint_is_merged_too() {
    let mut b = Bench::with_journal(1 << 20, 16, 64 << 20);
    let mut held = Effects::default();
    b.write(0, 1, 7);
    b.store.checkpoint(Ticket(3), &mut held).unwrap();
    (0..1100).for_each(|block| b.write(block, 1, 7));
    b.run(|_, fx| *fx = held);
    assert!(b.store.usage().journal_blocks > 1024);
    for _ in 0..2 {
        b.store.checkpoint_if_quiet();
        b.run(|store, fx| store.idle(fx));
    }
    assert_eq!(b.store.usage().journal_blocks, 0);
}

/// Returns the number of writes after which the next checkpoint has ended, if the previous one ran beside this many of them.
fn writes_until_the_next_checkpoint(concurrent: u32) -> u32 {
    let mut b = Bench::with_segments(1 << 20, 16);
    let mut held = Effects::default();
    b.store.checkpoint(Ticket(3), &mut held).unwrap();
    (0..concurrent).for_each(|block| b.write(block, 1, 7));
    b.run(|_, fx| *fx = held);
    let mut written = concurrent;
    while b.store.usage().journal_blocks == u64::from(written) {
        b.write(written, 1, 7);
        written += 1;
    }
    written
}

/// Each write takes two of the journal's 1,024 blocks.
#[test]
fn a_checkpoint_starts_early_if_writers_kept_the_previous_one_busy() {
    let (usual, early) = (writes_until_the_next_checkpoint(10), writes_until_the_next_checkpoint(100));
    assert!((250..260).contains(&usual) && (165..175).contains(&early), "{usual}, {early}");
}
