//! Tests the space that is reserved for metadata write-back, and the emergency reserve.

use crate::bench::{Bench, CHUNK};
use chunk_store::{Extent, StoreError, Ticket};
use types::{BLOCK, LeaseEpoch, UNIT};
use wire::{WriteHeader, flags};

const RESERVED: u64 = 1 << 20;

/// Writes `blocks` at the start of each unit from `first` on until the store is full, and returns the number of writes.
fn fill(b: &mut Bench, first: u32, blocks: u32, flags: u8) -> u32 {
    let is_accepted = |unit: &u32| {
        let (seq, epoch) = (b.store.replica(CHUNK).unwrap().last.next(), LeaseEpoch(1));
        let (offset, length) = (unit * UNIT, blocks * BLOCK);
        let header = WriteHeader { flags, chunk: CHUNK, seq, epoch, offset, length, ..WriteHeader::default() };
        let (crcs, mut result) = (vec![checksum::crc32c(&[3; BLOCK as usize]); blocks as usize], Ok(()));
        b.run(|s, fx| result = s.write(Ticket(2), &header, crcs, vec![3; length as usize].into(), fx));
        assert!(matches!(result, Ok(()) | Err(StoreError::NoSpace { coming: 0, .. })), "{result:?}");
        result.is_ok()
    };
    (first..).take_while(is_accepted).count() as u32
}

#[test]
fn only_marked_writes_get_the_reserved_space() {
    // Writes that are smaller than a unit share one, as far as they fit.
    for (blocks, expected) in [(16, 16), (9, 16), (4, 64)] {
        let mut b = Bench::new(1 << 20);
        b.run(|s, fx| s.reserve_space(RESERVED, fx));
        let used = fill(&mut b, 0, 16, 0);
        assert!(b.store.reserved_bytes() == RESERVED && !b.store.is_reservation_depleted());
        assert!(fill(&mut b, used, blocks, flags::RESERVED) >= expected, "writes of {blocks} blocks");
        assert!(b.store.reserved_bytes() == 0 && b.store.is_reservation_depleted());
        b.checkpoint();
        assert_eq!(b.first_bytes(used * 16, blocks), vec![3; blocks as usize]);
        b.run(|s, fx| s.remove(Ticket(4), CHUNK, true, fx).unwrap());
        b.checkpoint();
        assert!(b.store.reserved_bytes() == RESERVED && !b.store.is_reservation_depleted());
    }
}

#[test]
fn reserved_space_is_free_again_after_its_release_or_a_restart() {
    let mut b = Bench::new(1 << 20);
    b.run(|s, fx| s.reserve_space(RESERVED, fx));
    let used = fill(&mut b, 0, 16, 0);
    b.checkpoint();
    assert_eq!(Bench::open(&b.disk, 1 << 20).usage().allocated_blocks, u64::from(used) * 16);
    b.run(|s, fx| s.reserve_space(0, fx));
    assert_eq!(fill(&mut b, used, 16, 0), 16);
}

#[test]
fn the_emergency_reserve_serves_requests_only_while_it_is_open_and_is_refilled_first() {
    let mut b = Bench::new(1 << 20);
    b.run(|s, fx| s.set_emergency_reserve(RESERVED, fx));
    let used = fill(&mut b, 0, 16, flags::RESERVED);
    assert_eq!(b.store.emergency_reserve_bytes(), RESERVED);
    assert_eq!(b.store.usage().allocated_blocks, u64::from(used) * 16);
    b.store.open_emergency_reserve(RESERVED / 4);
    assert_eq!(fill(&mut b, used, 16, 0), 12);
    b.store.close_emergency_reserve();
    let discard = |b: &mut Bench, units: std::ops::Range<u32>| {
        let (offset, length) = (units.start * UNIT, units.len() as u32 * UNIT);
        let hole = Extent { offset, length, crcs: Vec::new(), payload: None };
        b.run(|s, fx| s.patch(Ticket(3), CHUNK, None, vec![hole], true, fx).unwrap());
        b.checkpoint();
    };
    discard(&mut b, 0..12);
    assert_eq!((fill(&mut b, 0, 16, 0), b.store.emergency_reserve_bytes()), (0, RESERVED));
    discard(&mut b, 12..15);
    assert_eq!(fill(&mut b, 0, 16, 0), 3);
}
