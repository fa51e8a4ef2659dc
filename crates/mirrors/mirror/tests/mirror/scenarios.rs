//! Fixed sequences in the model clusters, without random faults.

use crate::site::{Failed, lock};
use crate::world::{VOLUMES, World};
use mirror::{Attempt, Health, Point, Rules, Site, Snapshot, Status, Transfer};
use std::cell::RefCell;

const EAST: usize = 0;
const WEST: usize = 1;

/// West has a complete copy of east.
fn mirrored() -> Result<RefCell<World>, Failed> {
    let world = RefCell::new(World::new(3, Rules::ALL));
    world.borrow_mut().has_faults = false;
    lock(&world, EAST)?.sync()?;
    Ok(world)
}

fn status(world: &RefCell<World>, side: usize) -> Result<(Health, Option<u64>), Failed> {
    let mirror = lock(world, side)?.mirror;
    let status = Status {
        name: "m".into(),
        mirror,
        attempt: Attempt::default(),
        is_running: false,
        is_held: false,
        faulty_volume: None,
        now: 0,
    };
    Ok((status.health(), status.lag()))
}

/// Gives the copy a new point of volume `a` only.
fn send_without_commit(world: &RefCell<World>, id: u64) -> Result<(), Failed> {
    world.borrow_mut().clusters[EAST].disks.get_mut("a").unwrap().blocks[0] += 1;
    let mut east = lock(world, EAST)?;
    let base = east.open()?[0].snapshots.last().map(|snapshot| snapshot.uuid);
    east.site.take(&VOLUMES.map(String::from), Point { id, time: 0 })?;
    east.site.send(Transfer {
        volume: "a".into(),
        snapshot: Snapshot::uuid_in(id, 0),
        base,
        offset: 0,
        is_exclusive: false,
    })
}

#[test]
fn uncommitted_points_neither_pile_up_nor_survive_a_promotion() -> Result<(), Failed> {
    let world = mirrored()?;
    let count = || world.borrow().clusters[WEST].disks["a"].snapshots.len();
    (1..10).try_for_each(|id| send_without_commit(&world, id))?;
    assert_eq!(count(), 3);
    lock(&world, WEST)?.promote()?;
    assert_eq!((count(), world.borrow().violation), (1, None));
    Ok(())
}

#[test]
fn a_failback_has_no_lag_until_a_transfer_is_complete() -> Result<(), Failed> {
    let world = mirrored()?;
    lock(&world, WEST)?.promote()?;
    lock(&world, EAST)?.fail_back()?;
    lock(&world, EAST)?.promote()?;
    assert_eq!(status(&world, EAST)?, (Health::Initial, None));
    lock(&world, EAST)?.fail_back()?;
    lock(&world, WEST)?.open()?;
    assert_eq!(status(&world, EAST)?, (Health::Waiting, None));
    lock(&world, WEST)?.sync()?;
    assert_eq!(status(&world, EAST)?, (Health::Ok, Some(0)));
    Ok(())
}

#[test]
fn a_restored_copy_can_keep_the_writes_of_its_forgotten_promotion() -> Result<(), Failed> {
    let world = mirrored()?;
    world.borrow_mut().back_up_metadata(WEST);
    lock(&world, WEST)?.promote()?;
    (0..100).for_each(|_| world.borrow_mut().write());
    world.borrow_mut().restore_metadata(WEST);
    let restored = world.borrow().clusters[WEST].content();
    assert_eq!(lock(&world, WEST)?.promote_as_is()?, None);
    lock(&world, EAST)?.fail_back()?;
    lock(&world, WEST)?.sync()?;
    assert_eq!(world.borrow().clusters[EAST].content(), restored);
    Ok(())
}

#[test]
fn a_removal_rolls_back_the_volumes_whose_point_is_intact() -> Result<(), Failed> {
    let world = mirrored()?;
    send_without_commit(&world, 1)?;
    world.borrow_mut().clusters[WEST].disks.get_mut("b").unwrap().snapshots[0].1 = None;
    assert!(!lock(&world, WEST)?.release()?);
    assert_eq!(world.borrow().clusters[WEST].disks["a"].blocks[0], 0);
    Ok(())
}

#[test]
fn a_removal_without_a_rollback_keeps_the_content_and_the_points() -> Result<(), Failed> {
    let world = mirrored()?;
    send_without_commit(&world, 1)?;
    assert!(!lock(&world, WEST)?.release_as_is()?);
    let disk = &world.borrow().clusters[WEST].disks["a"];
    assert_eq!((disk.blocks[0], disk.snapshots.len(), disk.is_read_only), (1, 2, false));
    Ok(())
}

#[test]
fn a_failback_with_a_deleted_source_can_be_undone() -> Result<(), Failed> {
    let world = mirrored()?;
    world.borrow_mut().clusters[EAST].disks.remove("b");
    world.borrow_mut().clusters[EAST].disks.get_mut("a").unwrap().blocks[0] = 7;
    lock(&world, EAST)?.fail_back()?;
    assert!(lock(&world, EAST)?.promote().is_err());
    assert_eq!(lock(&world, EAST)?.promote_as_is()?, None);
    let disks = &world.borrow().clusters[EAST].disks;
    assert!(disks["a"].blocks[0] == 7 && disks.values().all(|disk| !disk.is_read_only));
    Ok(())
}
