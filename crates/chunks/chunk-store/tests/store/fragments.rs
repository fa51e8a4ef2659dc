//! Tests that fragmented free space does not delay the growth of the data area.

#[allow(dead_code, reason = "other tests use the rest of the fixture")]
use crate::bench::Bench;

#[test]
fn a_store_with_only_short_free_extents_grows_before_it_rejects_a_write() {
    let mut b = Bench::new(1 << 20);
    // Every other unit outgrows its extent and leaves a gap that is too short for a whole unit.
    for unit in (0..24).step_by(2) {
        b.write(unit * 16, 15, 1);
        b.write((unit + 1) * 16, 1, 1);
    }
    b.checkpoint();
    (0..24).step_by(2).for_each(|unit| b.write(unit * 16, 16, 2));
    b.checkpoint();
    (24..56).for_each(|unit| b.write(unit * 16, 16, 3));
}
