//! Tests that fragmented free space does not prevent the data area from growing.

#[allow(dead_code, reason = "other tests use the rest of the fixture")]
use crate::bench::{Bench, CHUNK};
use chunk_store::{StoreError, Ticket};
use wire::WriteHeader;

#[test]
fn a_write_rejected_for_fragmentation_succeeds_on_retry() {
    let mut b = Bench::new(1 << 20);
    // Every other unit outgrows its extent and leaves a gap that is too short for a whole unit.
    for unit in (0..24).step_by(2) {
        b.write(unit * 16, 15, 1);
        b.write((unit + 1) * 16, 1, 1);
    }
    b.checkpoint();
    (0..24).step_by(2).for_each(|unit| b.write(unit * 16, 16, 2));
    b.checkpoint();
    let mut refusals = 0;
    for unit in 24..56 {
        let seq = b.store.replica(CHUNK).unwrap().last.next();
        let epoch = types::LeaseEpoch(1);
        let h = WriteHeader { chunk: CHUNK, seq, epoch, offset: unit << 16, length: 1 << 16, ..WriteHeader::default() };
        let (crcs, mut taken) = (vec![checksum::crc32c(&[3; 4096]); 16], Ok(()));
        b.run(|s, fx| taken = s.write(Ticket(2), &h, crcs, vec![3; 1 << 16].into(), fx));
        if let Err(e) = taken {
            assert!(matches!(e, StoreError::NoSpace { coming: 1.., free: 128.., .. }), "{e}");
            refusals += 1;
            b.write(unit * 16, 16, 3);
        }
    }
    assert!(refusals > 0, "the test never exhausted the contiguous free space");
}
