//! Discards and copies of a clone's chunks, when their host or its disk fails.

use crate::requirements::{READER, WRITER, world_with};
use crate::seeds::make_clone;
use crate::world::{Device, World};
use crate::{CELL, CELLS, CHUNK};
use block::{Error, Reply, Request};
use csnap::Rules;
use csnap::protocol::{self, Call, Message};
use csnap_store::FullPolicy;
use types::Nanos;
use types::rng::Rng;

const CLONE: Device = Device::Volume(1);
const LENGTH: u64 = 4 * CHUNK;
const DISCARD: Request = Request::Discard { offset: 0, length: LENGTH, fua: false };

/// The clone of a volume that is full of data, open on two hosts.
fn world_with_clone(rules: Rules) -> World {
    let (mut world, Device::Snapshot(_, base)) = world_with(rules, 4000, FullPolicy::FailWrites) else { panic!() };
    make_clone(&mut world, base).unwrap();
    [WRITER, READER].into_iter().for_each(|host| world.open(host, CLONE));
    world
}

fn reads_zeros(world: &mut World) -> bool {
    world.start_raw(READER, CLONE, Request::Read { offset: 0, length: LENGTH as u32 });
    world.drain(READER);
    world.last_reply == Some(Reply::Data(vec![0; LENGTH as usize].into()))
}

/// Starts a discard, and takes the call that would record it out of the network.
fn delay_mark(world: &mut World) -> (usize, u64, Message) {
    let find = |world: &World| {
        let is_mark = |(.., m): &(_, _, Message)| {
            matches!(m, Message::Call(Call { request: protocol::Request::Mark { .. }, .. }))
        };
        world.network.iter().position(is_mark)
    };
    world.start_raw(WRITER, CLONE, DISCARD);
    world.run_until("the mark", |world| find(world).is_some());
    let at = find(world).unwrap();
    world.network.remove(at)
}

fn discard_of_a_fenced_host(rules: Rules) {
    let mut world = world_with_clone(rules);
    let mark = delay_mark(&mut world);
    world.crash_host(WRITER);
    assert!(!reads_zeros(&mut world));
    world.network.push(mark);
    world.run_for(Nanos::from_secs(1));
    assert!(!reads_zeros(&mut world), "the discard has landed after the fence");
}

#[test]
fn the_discard_of_a_fenced_host_does_not_land_later() {
    discard_of_a_fenced_host(Rules::ALL);
}

#[test]
#[should_panic(expected = "after the fence")]
fn it_does_land_if_discards_are_not_announced() {
    discard_of_a_fenced_host(Rules { discards_are_announced: false, ..Rules::ALL });
}

#[test]
fn a_host_that_does_not_know_of_its_fence_cannot_discard() {
    let mut world = world_with_clone(Rules::ALL);
    world.hosts[WRITER].client.files().write_error = Some(Error::Io("injected".into()));
    world.start_raw(WRITER, CLONE, DISCARD);
    world.drain(WRITER);
    assert!(world.hosts[WRITER].errors.len() == 1 && !reads_zeros(&mut world));
}

#[test]
fn a_discard_that_a_reader_has_overtaken_still_completes() {
    let mut world = world_with_clone(Rules::ALL);
    let mark = delay_mark(&mut world);
    assert!(!reads_zeros(&mut world));
    world.network.push(mark);
    world.drain(WRITER);
    assert!(world.hosts[WRITER].errors.is_empty() && reads_zeros(&mut world));
}

#[test]
fn a_discard_beyond_the_end_changes_nothing() {
    let mut world = world_with_clone(Rules::ALL);
    world.start_raw(WRITER, CLONE, Request::Discard { offset: 0, length: CELLS * CELL + 512, fua: false });
    world.drain(WRITER);
    assert!(world.hosts[WRITER].errors == [Error::OutOfRange] && world.verify(READER, CLONE));
}

/// The loss is reported to one flush, which may be that of a copy or the user's.
#[test]
fn lost_writes_corrupt_no_inherited_data_and_are_reported_to_the_user() {
    for seed in 0..60 {
        let mut world = world_with_clone(Rules::ALL);
        world.random = Rng::new(seed);
        world.write(WRITER, 1, 40..41);
        (0..8).for_each(|chunk| world.start_write(WRITER, 1, chunk * 4..chunk * 4 + 1, false));
        (0..20 + seed).for_each(|_| world.step());
        world.volumes[1].disk = world.volumes[1].disk.crash_image(&mut world.random);
        world.model.lose_power();
        world.hosts[WRITER].client.files().flush_error = Some(Error::Io("injected".into()));
        world.drain(WRITER);
        world.hosts[WRITER].errors.clear();
        world.start_raw(WRITER, CLONE, Request::Flush);
        world.drain(WRITER);
        assert_eq!(world.hosts[WRITER].errors.len(), 1, "seed {seed}");
        (0..8).for_each(|chunk| world.start_read(READER, CLONE, chunk * 4 + 1..chunk * 4 + 2, false));
        world.drain(READER);
    }
}
