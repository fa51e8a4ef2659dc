//! Tests the space that is reserved for metadata write-back.

use crate::bench::{Bench, CHUNK};
use chunk_store::{StoreError, Ticket};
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
