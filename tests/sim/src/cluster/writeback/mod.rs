//! Directory leases under faults: two clients with metadata write-back and one without change one tree, while clients and
//! metadata servers are killed, frozen and partitioned.

mod checker;
mod content_scenarios;
mod guard;
mod lease_scenarios;
mod model;
pub mod scenarios;
mod space_scenarios;
mod user;

use super::{Cluster, ClusterConfig, MetaActor, Switches};
use crate::actor::{Role, SlotId};
use crate::faults::Fault;
use crate::network::NetConfig;
use crate::rng::Rng;
use crate::run::{Failure, Outcome, Stats};
use crate::system::System;
use crate::trace::Sink;
use crate::world::{MS, S, World};
use guard::{Guard, Log};
use std::rc::Rc;
use user::{Phase, Shared, User};

/// The rules that only this system exercises.
pub const RULES: [&str; 11] = [
    "queries_recall_directories",
    "directory_grants_invalidate",
    "released_stay_cached",
    "directory_leases_expire",
    "revocations_wait_for_expiry",
    "stalled_leaders_step_down",
    "releases_follow_changes",
    "releases_follow_content",
    "ordinary_changes_wait",
    "flushes_commit_changes",
    "lost_changes_reported",
];

const CLIENTS: u32 = 3;
/// By then a leader is elected and the servers have registered.
const START: u64 = 1500 * MS;
const FAULT_PHASE: u64 = 6 * S;
/// Longer than a session lasts.
const END_LIMIT: u64 = 60 * S;
const STEP: u64 = 100 * MS;

fn build(seed: u64, config: ClusterConfig, listen: Option<Sink>) -> (World, Shared) {
    let mut world = World::new(seed, NetConfig::RELIABLE);
    listen.into_iter().for_each(|sink| world.trace.listen(sink));
    Cluster::new(ClusterConfig { clients: 0, ..config }).build(&mut world);
    let shared = Shared::default();
    for i in 0..CLIENTS {
        let (host, shared, log, rules) = (world.add_host(), Rc::clone(&shared), Log::default(), config.switches.rules);
        let start = move |ctx| match log.take()? {
            Some(work) => Ok(Guard::start(ctx, rules, work, Rc::clone(&shared))),
            None => Ok(User::start(ctx, rules, i > 0, &log, Rc::clone(&shared))),
        };
        world.add_slot(&format!("client {i}"), Role::Client, host, 4096, Box::new(start));
    }
    for slot in world.all_slots() {
        world.start_later(slot, if world.slot(slot).role == Role::Client { START } else { MS });
    }
    (world, shared)
}

/// Runs one seed. `listen` receives the trace lines.
pub fn run(seed: u64, switches: Switches, listen: Option<Sink>) -> Outcome {
    marks::take_counts();
    let mut rng = Rng::new(seed);
    let (mut world, shared) = build(rng.next(), ClusterConfig { switches, ..ClusterConfig::default() }, listen);
    let mut stats = Stats::default();
    shared.borrow_mut().has_guards = seed.is_multiple_of(2);
    inject_faults(&mut world, &mut rng, &mut stats);
    let result = finish(&mut world, &shared).and_then(|()| check(&shared));
    stats.counts.insert("changes rolled back".into(), *result.as_ref().unwrap_or(&0));
    let history = shared.borrow();
    stats.acknowledged = history.processes.iter().map(|process| process.records.len() as u64).sum();
    stats.counts.extend(history.counts.iter().map(|(what, count)| (what.to_string(), *count)));
    (stats.net, stats.time, stats.coverage) = (world.network.stats, world.now(), world.coverage.clone());
    stats.coverage.collect_points();
    let failure = result.err().map(|reason| Failure { reason, detail: String::new() });
    Outcome { seed, failure, stats, hash: world.trace.value() }
}

/// Checks the history, and returns the number of changes that were rolled back.
fn check(shared: &Shared) -> Result<u64, String> {
    shared.borrow().check_content()?;
    checker::check(&shared.borrow().processes)
}

/// Lets time pass, and mounts again where a guard has finished.
fn step(world: &mut World) {
    world.run_until(world.now() + STEP);
    for slot in world.slots_of(Role::Client) {
        if world.node::<Guard>(slot).is_some_and(|guard| guard.has_finished) {
            world.kill(slot);
            world.start_later(slot, MS);
        }
    }
}

fn inject_faults(world: &mut World, rng: &mut Rng, stats: &mut Stats) {
    world.run_until(START + STEP);
    world.network.config = NetConfig::draw(rng);
    let fault_percent = rng.below(10) as u32;
    while world.now() < START + FAULT_PHASE {
        step(world);
        if rng.percent(fault_percent) {
            *stats.faults.entry(inject(world, rng)).or_default() += 1;
        }
    }
}

/// Ends the faults, has everything synced and read, and checks the final state.
fn finish(world: &mut World, shared: &Shared) -> Result<(), String> {
    world.clear_faults();
    // Only when all clients have stopped changing the tree is everything published that the last reads must find.
    for phase in [Phase::Syncing, Phase::Reading] {
        world.run_until(world.now() + STEP);
        shared.borrow_mut().phase = phase;
        let limit = world.now() + END_LIMIT;
        let is_done = |world: &mut World, slot| world.node::<User>(slot).is_some_and(|user| user.has_finished(phase));
        while !world.slots_of(Role::Client).into_iter().all(|slot| is_done(world, slot)) {
            if world.now() > limit {
                return Err(format!("stall: a client has not finished {phase:?} after the last fault"));
            }
            step(world);
        }
    }
    if let Some(violation) = world.violations().first() {
        return Err(violation.clone());
    }
    let leader = leader(world).and_then(|slot| world.node::<MetaActor>(slot)).map(|leader| leader.0.state());
    let Some(state) = leader else { return Ok(()) };
    match state.events(usize::MAX).iter().find(|event| format!("{event:?}").contains("invalid change")) {
        Some(event) => Err(format!("a batch was refused: {event:?}")),
        None => state.check(),
    }
}

fn leader(world: &mut World) -> Option<SlotId> {
    world.slots_of(Role::Mds).into_iter().find(|slot| world.node::<MetaActor>(*slot).is_some_and(|m| m.0.is_leader()))
}

fn inject(world: &mut World, rng: &mut Rng) -> Fault {
    let clients = world.slots_of(Role::Client);
    let (client, server) = (clients[rng.range(1, CLIENTS.into()) as usize], leader(world).unwrap_or(SlotId(0)));
    // A fault matters most just after a change that is only in memory.
    let changes = |world: &mut World| world.node::<User>(client).map(|user| user.changes());
    let (before, limit) = (changes(world), world.now() + 4 * STEP);
    while changes(world) == before && world.now() < limit {
        world.run_until(world.now() + MS);
    }
    let time = if rng.percent(60) { rng.range(3 * S, 5 * S) } else { rng.skewed(3 * S) };
    let isolate = |world: &mut World, slot: SlotId| {
        for other in world.all_slots() {
            let until = world.now() + time;
            world.network.cut(slot, other, until);
            world.network.cut(other, slot, until);
        }
        Fault::Isolate
    };
    let restart = |world: &mut World, slot: SlotId, fault| {
        world.kill(slot);
        world.start_later(slot, time / 8);
        fault
    };
    let fault = match rng.below(10) {
        0 | 1 => restart(world, client, Fault::KillClient),
        2 => restart(world, server, Fault::Kill),
        3..6 => isolate(world, client),
        6 => isolate(world, server),
        7 => {
            world.network.cut(server, client, world.now() + time);
            Fault::CutOneWay
        }
        8 => {
            world.freeze(client, time);
            Fault::FreezeClient
        }
        _ => {
            world.freeze(server, time / 3);
            Fault::FreezeServer
        }
    };
    world.note(|| format!("FAULT {fault:?}: client {client:?}, leader {server:?}, {} ms", time / MS));
    fault
}
