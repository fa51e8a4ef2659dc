//! Runs one seed of the coordination system: random programs under random faults, and then an end without faults.

use super::super::Switches;
use super::faults::{Draw, FAULTS, WeightedFault};
use super::{Hosts, NODES};
use crate::network::NetConfig;
use crate::run::{Failure, Outcome, Stats};
use crate::trace::Sink;
use crate::world::{MS, S};
use wire::coordination::query::NodeState;

const FAULT_PHASE: u64 = 25 * S;
/// The interval at which faults, and storage operations without a lock, can begin.
const STEP: u64 = 100 * MS;

/// Runs one seed. Even seeds have storage. `listen` receives the trace lines.
pub fn run(seed: u64, switches: Switches, listen: Option<Sink>) -> Outcome {
    let start = || Hosts::new(seed, switches, seed.is_multiple_of(2), listen);
    run_system("coordination", seed, start, |hosts, stats| {
        hosts.add_random_services();
        inject_faults(hosts, stats, FAULTS, use_storage).and_then(|()| hosts.finish())
    })
}

pub(super) fn run_system(
    system: &str,
    seed: u64,
    start: impl FnOnce() -> Result<Hosts, String>,
    play: impl FnOnce(&mut Hosts, &mut Stats) -> Result<(), String>,
) -> Outcome {
    marks::take_counts();
    let (mut stats, mut hash) = (Stats::default(), 0);
    let result = start().and_then(|mut hosts| {
        let result = play(&mut hosts, &mut stats);
        stats.acknowledged = hosts.checkers.counts.values().sum();
        stats.counts = hosts.world.counts.clone();
        stats.counts.extend(hosts.checkers.counts.iter().map(|(what, count)| (what.to_string(), *count)));
        (stats.net, stats.time, hash) = (hosts.world.network.stats, hosts.world.now(), hosts.world.trace.value());
        stats.coverage = hosts.world.coverage;
        stats.coverage.collect_points();
        result
    });
    let detail = format!("seed {seed}; replay with: sim run --system {system} --seed {seed} --trace");
    Outcome { seed, failure: result.err().map(|reason| Failure { reason, detail }), stats, hash }
}

pub(super) fn use_storage(hosts: &mut Hosts) {
    let node = hosts.rng.below(NODES as u64) as usize;
    match hosts.rng.below(20) {
        0 => hosts.audit(node),
        1..12 => hosts.write_unlocked(node),
        _ => {}
    }
    for node in 0..NODES {
        if hosts.is_in_state(node, NodeState::Fenced) {
            hosts.write_unlocked(node);
        }
    }
}

pub(super) fn inject_faults(
    hosts: &mut Hosts,
    stats: &mut Stats,
    faults: &[WeightedFault],
    each_step: fn(&mut Hosts),
) -> Result<(), String> {
    hosts.world.network.config = NetConfig::draw(&mut hosts.rng);
    // Each fault is absent in some seeds and frequent in others.
    let weights: Vec<u64> = faults.iter().map(|fault| fault.2 * [0, 1, 1, 3][hosts.rng.below(4) as usize]).collect();
    let (fault_percent, budget) = (hosts.rng.range(3, 12) as u32, hosts.rng.range(3, 6) * 1000);
    hosts.set_failover_budget(budget);
    for _ in 0..FAULT_PHASE / STEP {
        hosts.run_for(STEP)?;
        each_step(hosts);
        if hosts.rng.percent(fault_percent) {
            let mut dice = hosts.rng.below(weights.iter().sum());
            let is_drawn = |weight: &u64| dice.checked_sub(*weight).map(|rest| dice = rest).is_none();
            let Some((kind, name, _, inject)) = weights.iter().position(is_drawn).map(|index| faults[index]) else {
                continue;
            };
            let draw = Draw::new(hosts);
            hosts.world.note(|| format!("FAULT {name}: {draw:?}"));
            inject(hosts, &draw);
            *stats.faults.entry(kind).or_default() += 1;
        }
    }
    Ok(())
}
