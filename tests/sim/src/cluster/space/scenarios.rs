//! One scenario for each rule about failure domains and space. The checkers of the seeds judge them.

use super::fixture::{Departure, Fixture};
use super::guest::Action;
use super::shape::Shape;
use crate::catalog::Script;
use crate::cluster::Switches;
use crate::rng::Rng;
use crate::scenario::trace_printer;
use crate::world::S;

/// Returns the name, description and script of every scenario.
pub fn all() -> Vec<(&'static str, &'static str, Script)> {
    vec![
        (
            "one-of-three-hosts-leaves",
            "the other two hosts keep one replica each, although they have second disks",
            one_of_three_hosts_leaves as Script,
        ),
        (
            "only-disk-of-second-host-fills",
            "a full member stays if the other two are on one host",
            only_disk_of_second_host_fills,
        ),
        (
            "move-beside-a-full-disk",
            "a move to a third host removes one of two replicas on the first, and not the one on the full second",
            move_beside_a_full_disk,
        ),
        (
            "one-of-two-hosts-leaves",
            "with strict domains, two disks of one host do not acknowledge a write",
            one_of_two_hosts_leaves,
        ),
        (
            "repair-does-not-fit",
            "the repair of a host stops at the reserve for guests, is reported, and finishes when a host joins",
            repair_does_not_fit,
        ),
        (
            "nearly-full-host-returns",
            "a host catches up although new data has taken it further into the reserve for guests",
            nearly_full_host_returns,
        ),
        (
            "small-hosts-join",
            "two hosts have space for a second replica of everything, but not for a third",
            small_hosts_join,
        ),
        (
            "second-replicas-start-later",
            "a new host keeps its space for second replicas, although the third ones are ready sooner",
            second_replicas_start_later,
        ),
    ]
}

fn start(shape: Shape, percent: u64, mutant: Option<&str>) -> Result<Fixture, String> {
    let switches = Switches::without(mutant).ok_or("unknown mutant")?;
    let mut fixture = Fixture::new(shape, switches, Rng::new(1), trace_printer());
    fixture.fill(percent)?;
    Ok(fixture)
}

/// Fails unless each chunk has running members on this many hosts.
fn expect_hosts(fixture: &Fixture, hosts: usize) -> Result<(), String> {
    let topology = &fixture.topology;
    for chunk in fixture.views.chunks.values() {
        let running = chunk.servers().map(|cs| topology.disk(cs)).filter(|disk| disk.is_running);
        if super::topology::count_domains(topology.kind, running) < hosts {
            return Err(format!("{chunk} is on fewer than {hosts} running hosts"));
        }
    }
    Ok(())
}

fn one_of_three_hosts_leaves(mutant: Option<&str>) -> Result<(), String> {
    let mut fixture = start(Shape::of_hosts(&[&[6, 8], &[7, 7], &[8, 6]], (3, 2)), 50, mutant)?;
    fixture.busy_files = 1;
    fixture.leave(2, Departure::PowerLoss);
    fixture.settle()?;
    expect_hosts(&fixture, 2)?;
    fixture.finish()?;
    expect_hosts(&fixture, 3)
}

/// Starts two hosts, and has the only disk of the second refuse a write.
fn start_with_full_disk(mutant: Option<&str>) -> Result<Fixture, String> {
    let shape = Shape { is_strict: false, ..Shape::of_hosts(&[&[8, 8], &[8]], (3, 2)) };
    let mut fixture = start(shape, 30, mutant)?;
    fixture.fill_disk(fixture.topology.disks[2].cs, 30 * S);
    for _ in 0..3 {
        fixture.begin(0, Action::Extend);
        fixture.wait_for_guest()?;
    }
    Ok(fixture)
}

fn only_disk_of_second_host_fills(mutant: Option<&str>) -> Result<(), String> {
    let mut fixture = start_with_full_disk(mutant)?;
    expect_hosts(&fixture, 2)?;
    fixture.run_for(30 * S)?;
    fixture.finish()
}

fn move_beside_a_full_disk(mutant: Option<&str>) -> Result<(), String> {
    let mut fixture = start_with_full_disk(mutant)?;
    fixture.add_host(&[8]);
    fixture.run_for(30 * S)?;
    fixture.finish()?;
    expect_hosts(&fixture, 3)
}

fn one_of_two_hosts_leaves(mutant: Option<&str>) -> Result<(), String> {
    let mut fixture = start(Shape::of_hosts(&[&[8, 8], &[8]], (3, 2)), 30, mutant)?;
    fixture.leave(1, Departure::Kill);
    fixture.begin(0, Action::Overwrite);
    fixture.settle()?;
    if fixture.guest.is_idle() {
        return Err("a write has ended while only one host runs".into());
    }
    fixture.finish()
}

fn repair_does_not_fit(mutant: Option<&str>) -> Result<(), String> {
    let mut fixture = start(Shape::of_hosts(&[&[8], &[8], &[8], &[8]], (3, 2)), 72, mutant)?;
    fixture.busy_files = 1;
    fixture.adds_data = true;
    fixture.leave(3, Departure::PowerLoss);
    fixture.settle()?;
    if fixture.space_report().is_none_or(|report| report.waiting.is_empty()) {
        return Err("no work waits for space".into());
    }
    fixture.add_host(&[12]);
    fixture.settle()?;
    expect_hosts(&fixture, 3)?;
    fixture.finish()
}

fn nearly_full_host_returns(mutant: Option<&str>) -> Result<(), String> {
    let mut fixture = start(Shape::of_hosts(&[&[16], &[16], &[16]], (3, 2)), 93, mutant)?;
    fixture.leave(2, Departure::PowerLoss);
    for index in 0..fixture.guest.chunks_in(0) {
        fixture.guest.begin_at(&mut fixture.world, 0, index, Action::Overwrite);
        fixture.wait_for_guest()?;
    }
    fixture.bring_back(2);
    fixture.run_for(2 * S)?;
    for _ in 0..2 {
        fixture.begin(0, Action::Create(48));
        fixture.wait_for_guest()?;
    }
    fixture.run_for(30 * S)?;
    expect_hosts(&fixture, 3)?;
    fixture.finish()
}

fn small_hosts_join(mutant: Option<&str>) -> Result<(), String> {
    let mut fixture = start(Shape::of_hosts(&[&[24]], (3, 1)), 60, mutant)?;
    fixture.add_host(&[11]);
    fixture.add_host(&[11]);
    fixture.settle()?;
    expect_hosts(&fixture, 2)?;
    fixture.finish()
}

fn second_replicas_start_later(mutant: Option<&str>) -> Result<(), String> {
    let shape = Shape { files: vec![(1, 1), (2, 1)], ..Shape::of_hosts(&[&[16], &[16]], (2, 1)) };
    // The first file has only one replica, so this fills both hosts to just above the limit for repairs.
    let mut fixture = start(shape, 112, mutant)?;
    fixture.set_replicas(0, (2, 1));
    fixture.set_replicas(1, (3, 1));
    fixture.run_for(S)?;
    // The new leader needs a takeover for each chunk of the closed file, and none for those of the file with a writer.
    fixture.begin(0, Action::Close);
    fixture.restart_leader();
    fixture.run_for(5 * S)?;
    fixture.begin(1, Action::Overwrite);
    fixture.wait_for_guest()?;
    fixture.add_host(&[14]);
    fixture.settle()?;
    expect_hosts(&fixture, 2)?;
    fixture.finish()
}
