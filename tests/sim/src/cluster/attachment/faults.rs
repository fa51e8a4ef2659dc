//! The faults of a run, each aimed at a gateway or the leader.

use crate::actor::{Role, SlotId};
use crate::cluster::MetaActor;
use crate::faults::{Factors, Fault};
use crate::rng::Rng;
use crate::world::{MS, S, World};

fn leader(world: &mut World) -> Option<SlotId> {
    world.slots_of(Role::Mds).into_iter().find(|slot| world.node::<MetaActor>(*slot).is_some_and(|m| m.0.is_leader()))
}

/// The weights of the kinds.
const KINDS: [(Fault, u64); 8] = [
    (Fault::KillClient, 2),
    (Fault::Kill, 2),
    (Fault::CutLink, 4),
    (Fault::Split, 1),
    (Fault::Isolate, 1),
    (Fault::CutOneWay, 1),
    (Fault::FreezeClient, 1),
    (Fault::FreezeServer, 1),
];

/// Injects a fault of one of the run's kinds, and returns its kind.
pub fn inject(world: &mut World, rng: &mut Rng, factors: &Factors, gateway: SlotId) -> Option<Fault> {
    let times = |(kind, weight)| std::iter::repeat_n(kind, factors.get(&kind).map_or(0, |f| (f * weight) as usize));
    let fault = *rng.pick(&Vec::from_iter(KINDS.into_iter().flat_map(times)))?;
    let (leader, metadata, chunks) =
        (leader(world).unwrap_or(SlotId(0)), world.slots_of(Role::Mds), world.slots_of(Role::Cs));
    let time = if rng.percent(40) { rng.range(3 * S, 8 * S) } else { rng.range(100 * MS, 2 * S) };
    let cut = |world: &mut World, slot: SlotId, others: &[SlotId]| {
        let until = world.now() + time;
        for other in others {
            world.network.cut(slot, *other, until);
            world.network.cut(*other, slot, until);
        }
    };
    let restart = |world: &mut World, slot: SlotId| {
        world.kill(slot);
        world.start_later(slot, time / 4);
    };
    match fault {
        Fault::KillClient => restart(world, gateway),
        Fault::Kill if rng.percent(50) => restart(world, leader),
        Fault::Kill => restart(world, *rng.pick(&chunks)?),
        Fault::CutLink => cut(world, gateway, if rng.percent(50) { &metadata } else { &chunks }),
        Fault::Split => {
            // Only the gateway reaches the chunk servers.
            cut(world, leader, &chunks);
            cut(world, gateway, &metadata);
        }
        Fault::Isolate => cut(world, leader, &metadata),
        Fault::CutOneWay => world.network.cut(leader, gateway, world.now() + time),
        Fault::FreezeClient => world.freeze(gateway, time),
        _ => world.freeze(leader, time / 3),
    }
    world.note(|| format!("FAULT {fault:?}: gateway {gateway:?}, leader {leader:?}, {} ms", time / MS));
    Some(fault)
}
