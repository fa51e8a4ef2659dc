//! Random workloads with failovers, crashes, freezes, lost messages, power failures and full stores.

use crate::CELLS;
use crate::model::Cell;
use crate::world::{Device, World, store_id};
use csnap::Rules;
use csnap::protocol::{Admin, Refusal, Reply};
use csnap_store::{CloneState, FullPolicy};
use std::collections::BTreeMap;
use types::Nanos;

const QUEUE_DEPTH: usize = 4;

/// Starts a request now and then. Waits are long in simulated time, so most requests come in bursts.
fn workload(world: &mut World) {
    let (host, volume) = (world.random.below(3) as usize, world.random.below(2) as usize);
    let volume = if world.counts.contains_key("clones") { volume } else { 0 };
    if !world.random.one_in(6) || world.hosts[host].is_frozen || world.hosts[host].operations.len() >= QUEUE_DEPTH {
        return;
    }
    let uuids: Vec<u128> = world.catalog(volume).iter().flat_map(|catalog| catalog.live()).map(|s| s.uuid).collect();
    let snapshot = uuids.get(world.random.below(uuids.len() as u64 * 2 + 1) as usize);
    let device = snapshot.map_or(Device::Volume(volume), |uuid| Device::Snapshot(volume, *uuid));
    let start = world.random.below(CELLS);
    let longest = if world.random.one_in(8) { 24 } else { 4 };
    let cells = start..CELLS.min(start + 1 + world.random.below(longest));
    match (world.random.below(20), device) {
        _ if !world.hosts[host].handles.contains_key(&device) => world.start_open(host, device),
        (0..4, Device::Snapshot(..)) => world.close(host, device),
        (0, _) if world.random.one_in(3) => world.close(host, device),
        (1, _) => world.start_raw(host, device, block::Request::Flush),
        (choice @ 2..13, Device::Volume(_)) => world.start_write(host, volume, cells, choice < 4),
        (choice, _) => world.start_read(host, device, cells, choice == 19),
    }
}

fn faults(world: &mut World) {
    let (host, site) = (world.random.below(3) as usize, world.random.below(2) as usize);
    if world.sites[site].server.is_none() && world.random.one_in(20) {
        world.start_server(site);
    }
    world.hosts[host].is_frozen &= !world.random.one_in(60);
    world.hosts[host].is_disk_stalled &= !world.random.one_in(40);
    match world.random.below(6000) {
        0..5 => {
            let loses_power = world.random.one_in(2);
            world.crash_server(site, loses_power);
            world.count("failovers");
        }
        5 | 6 => world.crash_host(host),
        7..12 => world.hosts[host].is_frozen = true,
        12..40 => world.hosts[host].is_disk_stalled = true,
        40 => {
            world.lose_all_power();
            world.count("power failures");
        }
        _ => {}
    }
    // Timers also expire while there is work.
    if world.random.one_in(40) {
        world.now = world.now + Nanos::from_millis(300);
    }
    workload(world);
}

fn calm(world: &mut World) {
    world.background = |_| {};
    world.is_lossy = false;
    world.hosts.iter_mut().for_each(|host| (host.is_frozen, host.is_disk_stalled) = (false, false));
    (0..2)
        .filter(|site| world.sites[*site].server.is_none())
        .collect::<Vec<_>>()
        .into_iter()
        .for_each(|s| world.start_server(s));
    (0..3).for_each(|host| world.drain(host));
}

fn storm(world: &mut World) {
    world.background = faults;
    world.is_lossy = true;
}

pub fn make_clone(world: &mut World, base: u128) -> Option<u32> {
    let Ok(Reply::Clone(id)) = world.admin(0, Admin::AddClone { base, device: [1; 16] }) else { return None };
    world.volumes[1].marks.clone = Some((store_id(0), id));
    let cells = world.model.snapshots[&base].iter().map(|allowed| Cell { allowed: allowed.clone(), ..Cell::default() });
    world.model.volumes[1] = cells.collect();
    world.count("clones");
    Some(id)
}

/// Copies the rest on one host while the others go on writing.
fn flatten(world: &mut World, id: u32) {
    calm(world);
    world.crash_host(0);
    world.hosts[0].client.plugin().copy_on_read();
    world.open(0, Device::Volume(1));
    world.open(1, Device::Volume(1));
    (0..8).for_each(|index| world.start_write(1, 1, index * 6..index * 6 + 1, false));
    if world.verify(0, Device::Volume(1)) {
        storm(world);
        world.admin(0, Admin::EndClone(id, CloneState::Flattened)).unwrap();
        world.volumes[1].marks.clone = None;
        world.admin(0, Admin::EndClone(id, CloneState::Deleted)).unwrap();
        world.count("flattened clones");
    }
    storm(world);
}

/// Every chunk in which two snapshots differ must be in the list of changes.
fn check_changes(world: &mut World, site: usize, from: u128, to: u128) {
    let Ok(Reply::Runs { runs, .. }) = world.admin(site, Admin::Changes { from, to: Some(to), first: 0 }) else {
        panic!()
    };
    for cell in (0..CELLS).filter(|cell| !runs.iter().any(|run| run.chunks.contains(&(cell / 2)))) {
        assert_eq!(
            world.model.snapshots[&from][cell as usize], world.model.snapshots[&to][cell as usize],
            "cell {cell}"
        );
    }
}

fn run(seed: u64, rules: Rules) -> BTreeMap<&'static str, u64> {
    let (blocks_max, when_full) =
        [(400, FullPolicy::FailWrites), (70, FullPolicy::FailWrites), (70, FullPolicy::DropSnapshot)]
            [seed as usize % 3];
    let mut world = World::new(seed, rules, blocks_max, when_full);
    let (mut kept, mut clone): ([Vec<u128>; 2], _) = Default::default();
    let mut doomed = Vec::new();
    storm(&mut world);
    for round in 0..14 {
        (0..world.random.below(500)).for_each(|_| world.step());
        let volume = if world.counts.contains_key("clones") { world.random.below(2) as usize } else { 0 };
        if kept[volume].len() < 4 && !world.random.one_in(4) {
            kept[volume].push(world.snapshot(volume));
            world.count("snapshots");
        } else if !kept[volume].is_empty() {
            let index = world.random.below(kept[volume].len() as u64) as usize;
            (0..3).for_each(|host| world.close(host, Device::Snapshot(volume, kept[volume][index])));
            match world.admin(volume, Admin::Delete(kept[volume][index])) {
                Ok(_) => {
                    kept[volume].remove(index);
                    world.count("deletions");
                }
                // A delayed duplicate of the call may still succeed.
                Err(Refusal::InUse | Refusal::HasClones) => doomed.push(kept[volume][index]),
                Err(refusal) => panic!("{refusal}"),
            }
        }
        match (round, kept[0].last(), clone) {
            (3..6, Some(base), None) => clone = make_clone(&mut world, *base),
            (11, _, Some(id)) if seed.is_multiple_of(2) => flatten(&mut world, id),
            _ => {}
        }
    }
    calm(&mut world);
    world.hosts.iter_mut().for_each(|host| host.errors.clear());
    world.crash_host(0);
    for volume in (0..2).filter(|volume| *volume == 0 || clone.is_some()) {
        assert!(world.verify(0, Device::Volume(volume)));
        let live: Vec<u128> = world.catalog(volume).unwrap().live().map(|snapshot| snapshot.uuid).collect();
        kept[volume].retain(|uuid| !doomed.contains(uuid));
        assert!(when_full == FullPolicy::DropSnapshot || kept[volume].iter().all(|uuid| live.contains(uuid)));
        *world.counts.entry("dropped snapshots").or_default() +=
            kept[volume].iter().filter(|u| !live.contains(u)).count() as u64;
        live.iter().for_each(|uuid| assert!(world.verify(0, Device::Snapshot(volume, *uuid))));
        live.windows(2).for_each(|pair| check_changes(&mut world, volume, pair[0], pair[1]));
    }
    for host in 0..3 {
        world.hosts[host].handles.clone().into_keys().for_each(|device| world.close(host, device));
        world.run_until("an idle client", |world| block::Backend::is_idle(&world.hosts[host].client));
    }
    (0..2).for_each(|site| _ = world.stop_server(site));
    world.counts
}

fn run_seeds(seeds: std::ops::Range<u64>) {
    let mut total = BTreeMap::<_, u64>::new();
    for seed in seeds {
        let counts =
            std::panic::catch_unwind(|| run(seed, Rules::ALL)).unwrap_or_else(|_| panic!("seed {seed} has failed"));
        counts.into_iter().for_each(|(what, count)| *total.entry(what).or_default() += count);
    }
    println!("{total:#?}");
    let rare = [
        "failovers",
        "power failures",
        "fenced writers",
        "writes without space",
        "dropped snapshots",
        "flattened clones",
        "deletions",
        "relayed queries",
    ];
    rare.iter().for_each(|what| assert!(total.get(what).is_some_and(|count| *count > 0), "no {what}"));
}

#[test]
fn seeds_match_the_model() {
    run_seeds(0..24);
}

#[test]
#[ignore = "a soak test"]
fn many_seeds_match_the_model() {
    run_seeds(crate::selected_seeds::selected_or(24..1024));
}

#[test]
#[ignore = "a soak test"]
fn every_rule_is_needed() {
    let fails = |name: &str| {
        (0..2000).find(|seed| std::panic::catch_unwind(|| run(*seed, Rules::without(name).unwrap())).is_err())
    };
    // The model lets an interrupted write take effect at any time, so this rule has a scenario in `clones` instead.
    let names = Rules::NAMES.iter().filter(|name| **name != "discards_are_announced");
    let found: Vec<_> = names.map(|name| (name, fails(name))).collect();
    println!("the first seed that fails without each rule: {found:?}");
    assert!(found.iter().all(|(_, seed)| seed.is_some()));
}
