//! Which processes work and reach each other, by the simulator's own record of its faults.

use crate::actor::{Role, SlotId};
use crate::cluster::MetaActor;
use crate::world::World;
use std::collections::BTreeSet;

/// The faults at one moment. Progress is expected while they stay the same.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Situation {
    /// The processes that run, and reach each other and a majority of the metadata servers.
    pub working: BTreeSet<SlotId>,
    pub full: BTreeSet<SlotId>,
    /// The generation of each slot, which shows restarts.
    generations: Vec<u32>,
    /// The number of messages that a scenario has dropped or held so far.
    intercepted: u64,
}

impl Situation {
    /// Returns `None` during faults under which nothing is expected: no quorum, a slow disk, a burst of loss, or broken paths
    /// that do not divide the processes into two sides.
    pub fn of(world: &mut World) -> Option<Situation> {
        let (now, slots) = (world.now(), world.all_slots());
        let running = Vec::from_iter(slots.iter().copied().filter(|slot| is_running(world, *slot)));
        if running.iter().any(|slot| has_slow_disk(world, *slot)) || world.network.has_burst(now) || world.held() > 0 {
            return None;
        }
        Some(Situation {
            working: working_side(world, &running)?,
            full: running.iter().copied().filter(|slot| world.slot(*slot).disk.full_until > now).collect(),
            generations: slots.iter().map(|slot| world.slot(*slot).generation).collect(),
            intercepted: world.intercepted(),
        })
    }
}

fn is_running(world: &World, slot: SlotId) -> bool {
    let process = world.slot(slot);
    world.is_up(slot) && !world.is_frozen(slot) && !process.stopping && !process.disk.failing
}

pub fn has_slow_disk(world: &World, slot: SlotId) -> bool {
    let disk = &world.slot(slot).disk;
    disk.slowness > 1 || disk.stuck_until > world.now()
}

pub fn is_leader(world: &mut World, slot: SlotId) -> bool {
    world.node::<MetaActor>(slot).is_some_and(|mds| mds.0.is_leader())
}

fn working_side(world: &mut World, running: &[SlotId]) -> Option<BTreeSet<SlotId>> {
    let all_mds = world.slots_of(Role::Mds);
    let running_mds = Vec::from_iter(all_mds.iter().copied().filter(|slot| running.contains(slot)));
    let leader = running_mds.iter().copied().find(|slot| is_leader(world, *slot));
    let center = leader.or(running_mds.first().copied())?;
    let is_cut = |from: SlotId, to: SlotId| from != to && world.network.is_cut(world.now(), from, to);
    let are_connected = |a: SlotId, b: SlotId| !is_cut(a, b) && !is_cut(b, a);
    let (side, others): (Vec<SlotId>, Vec<SlotId>) = running.iter().partition(|slot| are_connected(center, **slot));

    // A leader without a majority soon steps down. A fourth server may be replacing a voter.
    let missing = all_mds.iter().filter(|slot| !side.contains(slot)).count();
    let has_quorum = leader.is_some() || missing == 0 || missing == 1 && all_mds.len() == 3;
    let is_whole = side.iter().all(|a| side.iter().all(|b| are_connected(*a, *b)));
    // A witness reaches both sites while their link is down.
    let is_apart = |other: &SlotId| {
        let mut data_path = side.iter().filter(|slot| world.slot(**slot).role != Role::Mds);
        data_path.all(|slot| is_cut(*slot, *other) && is_cut(*other, *slot))
    };
    (has_quorum && is_whole && others.iter().all(is_apart)).then(|| side.into_iter().collect())
}
