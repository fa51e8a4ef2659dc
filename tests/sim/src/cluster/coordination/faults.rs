//! The random faults that are aimed at nodes and at the metadata leader.

use super::program::Stage;
use super::{Hosts, NODES, ha, multipath};
use crate::actor::SlotId;
use crate::faults::{Factors, Fault};
use crate::world::{MS, S};

/// The targets and the duration of a fault.
#[derive(Debug)]
pub(super) struct Draw {
    pub node: usize,
    /// The leader, more often than not.
    mds: SlotId,
    pub span: u64,
    pub until: u64,
}

impl Draw {
    pub(super) fn new(hosts: &mut Hosts) -> Draw {
        let any = hosts.mds[hosts.rng.below(hosts.mds.len() as u64) as usize];
        let mds = hosts.leader().filter(|_| hosts.rng.percent(60)).unwrap_or(any);
        // Half of the faults last about as long as a lease, or longer.
        let span =
            if hosts.rng.percent(50) { hosts.rng.range(1500 * MS, 8 * S) } else { 20 * MS + hosts.rng.skewed(2 * S) };
        Draw { node: hosts.rng.below(NODES as u64) as usize, mds, span, until: hosts.world.now() + span }
    }
}

type Inject = fn(&mut Hosts, &Draw);

/// A fault with its kind, its name and its weight.
pub(super) type WeightedFault = (Fault, &'static str, u64, Inject);

const FAULTS: &[WeightedFault] = &[
    (Fault::Kill, "kill a metadata server", 8, |h, d| restart(h, d.mds, d.span)),
    (Fault::KillMany, "kill all metadata servers", 1, |h, d| {
        h.mds.clone().into_iter().for_each(|s| restart(h, s, d.span / 2))
    }),
    (Fault::Stop, "stop a metadata server", 3, |h, d| stop(h, d.mds)),
    (Fault::FreezeServer, "freeze a metadata server", 5, |h, d| h.world.freeze(d.mds, d.span)),
    (Fault::SlowDisk, "slow down a log", 2, |h, d| h.world.slow_disk(d.mds, 60, d.span)),
    (Fault::Isolate, "isolate a metadata server", 4, |h, d| h.isolate(&[d.mds], d.until)),
    (Fault::Split, "isolate a node with a metadata server", 5, |h, d| {
        h.isolate(&[h.nodes[d.node].slots(), vec![d.mds]].concat(), d.until)
    }),
    (Fault::Isolate, "isolate a node", 8, |h, d| h.isolate(&h.nodes[d.node].slots(), d.until)),
    (Fault::CutLink, "isolate an agent", 5, |h, d| h.isolate(&[h.nodes[d.node].agent], d.until)),
    (Fault::CutOneWay, "drop an agent's messages", 3, |h, d| {
        h.world.network.cut(h.nodes[d.node].agent, d.mds, d.until)
    }),
    (Fault::CutOneWay, "drop the replies to an agent", 3, |h, d| {
        h.world.network.cut(d.mds, h.nodes[d.node].agent, d.until)
    }),
    (Fault::Loss, "drop frames", 4, |h, d| h.world.network.burst(h.rng.range(10_000, 400_000) as u32, d.until)),
    (Fault::Reset, "reset an agent's connection", 4, |h, d| h.world.reset(d.mds, h.nodes[d.node].agent)),
    (Fault::KillClient, "kill an agent", 8, |h, d| restart(h, h.nodes[d.node].agent, d.span)),
    (Fault::Stop, "stop an agent", 4, |h, d| stop(h, h.nodes[d.node].agent)),
    (Fault::FreezeClient, "freeze an agent", 4, |h, d| h.world.freeze(h.nodes[d.node].agent, d.span)),
    (Fault::FreezeClient, "freeze a node", 8, freeze_node),
    (Fault::FreezeClient, "freeze a storage client", 3, |h, d| {
        h.nodes[d.node].storage.into_iter().for_each(|s| h.world.freeze(s, d.span))
    }),
    (Fault::Kill, "kill a chunk server", 3, |h, d| {
        h.nodes[d.node].chunk_server.into_iter().for_each(|s| restart(h, s, d.span))
    }),
    (Fault::KillClient, "kill a program", 8, kill_program),
    (Fault::FreezeClient, "freeze a program", 3, freeze_program),
    (Fault::Reset, "evict a program", 3, evict_program),
    (Fault::Fence, "fence a node", 8, |h, d| h.fence(d.node)),
    (Fault::Fence, "unfence a node", 12, unfence),
    (Fault::Release, "change the failover budget", 4, change_budget),
];

impl Hosts {
    /// Injects a fault of one of these kinds, and returns its kind.
    pub fn inject_fault(&mut self, factors: &Factors) -> Option<Fault> {
        let of_managers = ha::FAULTS.iter().filter(|_| !self.guards.is_empty());
        let of_gateways = multipath::FAULTS.iter().filter(|_| self.paths.is_some());
        let mut faults = FAULTS.iter().filter(|_| !self.nodes.is_empty()).chain(of_managers).chain(of_gateways);
        let weight = |(kind, _, weight, _): &WeightedFault| factors.get(kind).map_or(0, |factor| factor * weight);
        let mut dice = self.rng.below(faults.clone().map(weight).sum());
        let (kind, name, _, inject) =
            faults.find(|fault| dice.checked_sub(weight(fault)).map(|rest| dice = rest).is_none())?;
        let draw = Draw::new(self);
        self.world.note(|| format!("FAULT {name}: {draw:?}"));
        inject(self, &draw);
        Some(*kind)
    }
}

fn restart(hosts: &mut Hosts, slot: SlotId, after: u64) {
    hosts.world.kill(slot);
    hosts.world.start_later(slot, after);
}

fn stop(hosts: &mut Hosts, slot: SlotId) {
    hosts.world.stop(slot);
    // A start does nothing while the process is still stopping.
    [S, 6 * S].into_iter().for_each(|after| hosts.world.start_later(slot, after));
}

fn freeze_node(hosts: &mut Hosts, draw: &Draw) {
    let node = &mut hosts.nodes[draw.node];
    node.slots().into_iter().for_each(|slot| hosts.world.freeze(slot, draw.span));
    node.programs().for_each(|program| program.paused_until = draw.until);
}

pub(super) fn kill_program(hosts: &mut Hosts, draw: &Draw) {
    let may_exit =
        |program: &&mut super::program::Program| program.stage == Stage::Running && program.behavior.may_exit();
    let programs = hosts.nodes[draw.node].programs().filter(may_exit);
    programs.filter(|_| hosts.rng.percent(40)).for_each(|program| program.stage = Stage::Stopping);
}

fn freeze_program(hosts: &mut Hosts, draw: &Draw) {
    hosts.nodes[draw.node]
        .programs()
        .filter(|_| hosts.rng.percent(30))
        .for_each(|program| program.paused_until = draw.until);
}

/// Spares the disk user, because an eviction does not fence storage.
pub(super) fn evict_program(hosts: &mut Hosts, draw: &Draw) {
    hosts.nodes[draw.node].evict(hosts.rng.below(4) as usize, &mut hosts.world);
}

fn unfence(hosts: &mut Hosts, _: &Draw) {
    let fenced = (0..NODES).find(|node| hosts.node_row(*node).is_some_and(|row| row.is_fenced_by_operator));
    fenced.into_iter().for_each(|node| hosts.unfence(node));
}

fn change_budget(hosts: &mut Hosts, _: &Draw) {
    let budget = hosts.rng.range(3, 9) * 1000;
    hosts.set_failover_budget(budget);
}
