//! Readers of snapshots leave the origin to a host that is writing it.

use crate::CELLS;
use crate::requirements::{READER, WRITER, world};
use types::Nanos;

#[test]
fn a_reader_does_not_touch_an_origin_that_another_host_writes() {
    let (mut world, snapshot) = world();
    world.open(READER, snapshot);
    world.write(WRITER, 0, 4..6);
    world.hosts[READER].is_disk_stalled = true;
    [false, true].into_iter().for_each(|is_extents| world.start_read(READER, snapshot, 0..CELLS, is_extents));
    world.drain(READER);
    assert_eq!(world.hosts[READER].errors, []);
}

#[test]
fn a_reader_waits_only_briefly_for_a_frozen_writer_and_not_for_an_idle_one() {
    for (is_frozen, limit) in [(true, Nanos::from_secs(2)), (false, Nanos::from_millis(100))] {
        let (mut world, snapshot) = world();
        world.write(WRITER, 0, 4..6);
        world.hosts[WRITER].is_frozen = is_frozen;
        world.run_for(Nanos::from_secs(if is_frozen { 0 } else { 10 }));
        world.hosts[WRITER].is_disk_stalled = true;
        let started = world.now;
        assert!(world.verify(READER, snapshot) && world.now < started + limit);
    }
}
