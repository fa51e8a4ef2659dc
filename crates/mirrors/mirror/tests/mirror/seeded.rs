//! Runs random commands, crashes and restores in both clusters, and then lets an operator repair the mirror.

use crate::site::{Failed, Session, lock};
use crate::world::{Disk, Violation, World};
use mirror::{Rules, Side, member};
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::ops::Range;

const ACTIONS: usize = 150;
const SEEDS: u64 = 600;

/// Adds, removes, deletes or replaces an extra volume.
fn change_members(shared: &RefCell<World>, index: usize, side: &mut Side<Session>) -> Result<&'static str, Failed> {
    let mut world = shared.borrow_mut();
    let (choice, random) = (world.rng.below(5), world.rng.next() as u32);
    let extras = Vec::from_iter(side.mirror.all_members().filter(|name| !member::is_original(name)).cloned());
    let extra = extras.get(random as usize % extras.len().max(1));
    let new_disk = Disk { blocks: vec![random; 3], ..Disk::default() };
    world.removed.extend(extra.filter(|_| matches!(choice, 0 | 2)).cloned());
    let disks = &mut world.clusters[index].disks;
    match (choice, extra.filter(|name| disks.get(*name).is_some_and(|disk| !disk.is_read_only))) {
        _ if !side.mirror.is_primary() => Err(Failed),
        (0, Some(extra)) => disks.remove(extra).map(|_| "deletion").ok_or(Failed),
        (1, Some(extra)) => {
            disks.remove(extra);
            disks.insert(member::replacement(extra, random), new_disk);
            Ok("replacement")
        }
        (2, Some(extra)) => {
            drop(world);
            side.change_members(&[], std::slice::from_ref(extra)).map(|()| "removal")
        }
        _ if extras.len() < 3 => {
            let added = member::added("x", random);
            disks.insert(added.clone(), new_disk);
            drop(world);
            side.change_members(&[added], &[]).map(|()| "addition")
        }
        _ => Err(Failed),
    }
}

pub fn act(shared: &RefCell<World>) {
    let mut world = shared.borrow_mut();
    let (side, choice, allows_force) = (world.rng.index(2), world.rng.below(24), world.allows_force);
    let (index, cluster) = (side, &world.clusters[side]);
    let is_receiving = cluster.disks.values().any(|disk| disk.partial.is_some());
    // Only a promotion with `--as-is` undoes a failback that lacks a volume.
    let lacks_volume = cluster.record.as_ref().is_some_and(|record| {
        record.is_primary()
            && record.volumes.iter().any(|name| cluster.disks.keys().all(|own| member::slot(own) != member::slot(name)))
    });
    let allows_changes = !world.allows_restores;
    match choice {
        0 | 1 => return world.back_up_metadata(side),
        2 if world.allows_restores => return world.restore_metadata(side),
        _ => world.depth += 1,
    }
    drop(world);
    let done = lock(shared, side).and_then(|mut side| match choice {
        3..=5 if allows_force => {
            side.promote().map(|_| if is_receiving { "promotion in a transfer" } else { "promotion" })
        }
        6..=8 if allows_force && !lacks_volume => side.fail_back().map(|()| "failback"),
        9..=12 => side.switch().map(|()| "switch"),
        13..=15 if allows_changes => change_members(shared, index, &mut side),
        _ => side.advance().map(|()| "advance"),
    });
    let mut world = shared.borrow_mut();
    world.depth -= 1;
    done.into_iter().for_each(|what| world.count(what));
}

/// Follows the advice of the warnings. Without forced commands, the services must recover by themselves.
fn converge(world: &RefCell<World>) -> Result<(), Failed> {
    let primary = if world.borrow().allows_force {
        let Some(primary) = (0..2).find(|side| lock(world, *side).and_then(|mut side| side.promote()).is_ok()) else {
            // Restores have taken the last recovery point from both clusters.
            return if world.borrow().allows_restores { Ok(()) } else { Err(Failed) };
        };
        lock(world, 1 - primary).map_or(Ok(()), |mut side| side.fail_back())?;
        primary
    } else {
        (0..4).for_each(|turn| _ = lock(world, turn % 2).and_then(|mut side| side.advance()));
        usize::from(!lock(world, 0)?.mirror.is_primary())
    };
    lock(world, primary)?.switch()?;
    lock(world, 1 - primary)?.sync()?;
    let [a, b] = &world.borrow().clusters;
    let [own, other] = [a, b].map(|cluster| cluster.record.as_ref().map_or(&[][..], |record| &record.volumes));
    let is_pruned = own.iter().all(|name| [a, b].iter().all(|cluster| cluster.disks[name].snapshots.len() == 1));
    // A volume that has left is no longer a read-only copy.
    let has_stray =
        [a, b].iter().flat_map(|cluster| &cluster.disks).any(|(name, disk)| disk.is_read_only && !own.contains(name));
    if a.members(own) == b.members(other) && is_pruned && !has_stray { Ok(()) } else { Err(Failed) }
}

fn run(seed: u64, rules: Rules) -> World {
    let world = RefCell::new(World::new(seed, rules));
    (0..ACTIONS).take_while(|_| world.borrow().violation.is_none()).for_each(|_| act(&world));
    world.borrow_mut().has_faults = false;
    let has_converged = converge(&world).is_ok();
    world.borrow_mut().require(has_converged, Violation::Stuck);
    world.into_inner()
}

fn check(seeds: Range<u64>) {
    let mut totals = BTreeMap::<_, u64>::new();
    for seed in seeds {
        let world = run(seed, Rules::ALL);
        assert_eq!(world.violation, None, "seed {seed}");
        world.counts.into_iter().for_each(|(what, count)| *totals.entry(what).or_default() += count);
    }
    println!("{totals:?}");
    let roles = ["switch", "promotion", "promotion in a transfer", "failback", "crash", "restore", "resumed stream"];
    for what in roles.into_iter().chain(["addition", "removal", "deletion", "replacement"]) {
        assert!(totals.get(what) >= Some(&20), "too few of `{what}`: {totals:?}");
    }
}

#[test]
fn a_promoted_group_is_an_instant_of_its_source_and_no_write_is_discarded() {
    check(0..SEEDS);
}

#[test]
#[ignore = "takes minutes; run `cargo xtask soak mirror-seeds`"]
fn many_more_seeds_pass() {
    check(crate::selected_seeds::selected_or(SEEDS..30_000));
}

#[test]
fn each_rule_is_needed() {
    let mutants = [
        (Rules { promotion_reverts: false, ..Rules::ALL }, Violation::NoInstant),
        (Rules { receiver_reverts: false, ..Rules::ALL }, Violation::NoInstant),
        (Rules { switch_freezes_first: false, ..Rules::ALL }, Violation::LostWrites),
        (Rules { handover_is_recorded: false, ..Rules::ALL }, Violation::TwoWriters),
        (Rules { failback_preserves: false, ..Rules::ALL }, Violation::LostWrites),
        (Rules { generations_must_match: false, ..Rules::ALL }, Violation::LostWrites),
        (Rules { restores_hold: false, ..Rules::ALL }, Violation::LostWrites),
        (Rules { common_snapshots_stay: false, ..Rules::ALL }, Violation::FullTransfer),
    ];
    for (rules, expected) in mutants {
        assert!(
            (0..SEEDS).any(|seed| run(seed, rules).violation == Some(expected)),
            "no seed has {expected:?} with {rules:?}"
        );
    }
}
