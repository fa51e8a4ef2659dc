//! The faults of a run, each aimed at a gateway or the leader.

use crate::actor::{Role, SlotId};
use crate::cluster::MetaActor;
use crate::faults::Fault;
use crate::rng::Rng;
use crate::world::{MS, S, World};

pub fn leader(world: &mut World) -> Option<SlotId> {
    world.slots_of(Role::Mds).into_iter().find(|slot| world.node::<MetaActor>(*slot).is_some_and(|m| m.0.is_leader()))
}

pub fn inject(world: &mut World, rng: &mut Rng, gateway: SlotId) -> Fault {
    let (leader, metadata, chunks) =
        (leader(world).unwrap_or(SlotId(0)), world.slots_of(Role::Mds), world.slots_of(Role::Cs));
    let time = if rng.percent(40) { rng.range(3 * S, 8 * S) } else { rng.range(100 * MS, 2 * S) };
    let cut = |world: &mut World, slot: SlotId, others: &[SlotId]| {
        let until = world.now() + time;
        for other in others {
            world.network.cut(slot, *other, until);
            world.network.cut(*other, slot, until);
        }
        Fault::CutLink
    };
    let restart = |world: &mut World, slot: SlotId, fault| {
        world.kill(slot);
        world.start_later(slot, time / 4);
        fault
    };
    let fault = match rng.below(13) {
        0 | 1 => restart(world, gateway, Fault::KillClient),
        2 => restart(world, leader, Fault::Kill),
        3 => restart(world, chunks[rng.below(chunks.len() as u64) as usize], Fault::Kill),
        4 | 5 => cut(world, gateway, &metadata),
        6 | 7 => cut(world, gateway, &chunks),
        8 => {
            // Only the gateway reaches the chunk servers.
            cut(world, leader, &chunks);
            cut(world, gateway, &metadata);
            Fault::Split
        }
        9 => {
            cut(world, leader, &metadata);
            Fault::Isolate
        }
        10 => {
            world.network.cut(leader, gateway, world.now() + time);
            Fault::CutOneWay
        }
        11 => {
            world.freeze(gateway, time);
            Fault::FreezeClient
        }
        _ => {
            world.freeze(leader, time / 3);
            Fault::FreezeServer
        }
    };
    world.note(|| format!("FAULT {fault:?}: gateway {gateway:?}, leader {leader:?}, {} ms", time / MS));
    fault
}
