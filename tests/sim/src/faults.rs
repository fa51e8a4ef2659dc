//! Injects random faults at random times, limited to those the system is designed to survive.

use crate::actor::{AppOp, HostId, Role, SlotId};
use crate::disks::Tear;
use crate::history::{History, Loss};
use crate::rng::Rng;
use crate::system::System;
use crate::world::{MS, S, World};
use std::collections::BTreeMap;

/// Kinds of fault.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Fault {
    /// kill -9 of a server.
    Kill,
    /// kill -9 of several servers at once.
    KillMany,
    /// A clean shutdown and restart.
    Stop,
    /// A server is paused for a while.
    FreezeServer,
    /// A client is paused for a while.
    FreezeClient,
    /// kill -9 of a client.
    KillClient,
    /// A host loses power.
    Power,
    /// All server hosts lose power at once.
    PowerAll,
    /// One direction of one link is cut.
    CutOneWay,
    /// One link is cut in both directions.
    CutLink,
    /// One process is partitioned from all others.
    Isolate,
    /// The network is partitioned into two sides.
    Split,
    /// All links drop frames for a while.
    Loss,
    /// A connection is reset.
    Reset,
    /// A disk is slow.
    SlowDisk,
    /// A disk is slow enough, for long enough, to be detected as slow.
    SickDisk,
    /// Some or all disks have no free space for a while.
    FullDisks,
    /// A disk fails permanently.
    LoseDisk,
    /// An administrative command: drain a server, cancel a drain, start maintenance, or change a file's replica count
    /// or tier.
    Release,
    /// Data on a disk is corrupted, or its next write is lost or misdirected.
    Corruption,
    /// An operator fences a node, or lifts that fence.
    Fence,
}

impl Fault {
    /// Returns all kinds.
    pub fn all() -> impl Iterator<Item = Fault> {
        WEIGHTS.into_iter().map(|(fault, _)| fault).chain([Fault::Corruption, Fault::Fence])
    }
}

/// The kinds of fault that a run has, each with a factor for its usual frequency.
pub type Factors = BTreeMap<Fault, u64>;

const WEIGHTS: [(Fault, u64); 19] = [
    (Fault::Kill, 16),
    (Fault::KillMany, 4),
    (Fault::Stop, 4),
    (Fault::FreezeServer, 6),
    (Fault::FreezeClient, 8),
    (Fault::KillClient, 6),
    (Fault::Power, 10),
    (Fault::PowerAll, 3),
    (Fault::CutOneWay, 8),
    (Fault::CutLink, 8),
    (Fault::Isolate, 6),
    (Fault::Split, 8),
    (Fault::Loss, 4),
    (Fault::Reset, 4),
    (Fault::SlowDisk, 4),
    (Fault::SickDisk, 1),
    (Fault::FullDisks, 4),
    (Fault::LoseDisk, 1),
    (Fault::Release, 8),
];

/// The weight of corruption in a run of selected kinds.
const CORRUPTION_WEIGHT: u64 = 20;

/// First ticket for administrative commands. Application tickets are lower.
const FIRST_ADMIN_TICKET: u64 = 1 << 47;

/// Chooses and injects the faults of a run.
pub struct Faults {
    rng: Rng,
    weights: Vec<(Fault, u64)>,
    /// Longest time between two faults.
    gap: u64,
    /// Number of administrative commands submitted so far.
    admin_commands: u64,
    /// Number of faults injected, by kind.
    pub counts: BTreeMap<Fault, u64>,
}

impl Faults {
    /// Draws a random fault mix, so that each kind is absent in some seeds and frequent in others. With `corruption`, a
    /// quarter of the faults corrupt a disk.
    pub fn new(mut rng: Rng, corruption: bool) -> Faults {
        let mut weights: Vec<(Fault, u64)> = WEIGHTS
            .iter()
            .map(|(f, w)| match rng.below(4) {
                0 => (*f, 0),
                1 => (*f, w * 3),
                _ => (*f, *w),
            })
            .collect();
        if corruption {
            let others: u64 = weights.iter().map(|w| w.1).sum();
            weights.push((Fault::Corruption, others / 3 + 1));
        }
        Faults { gap: rng.range(1_500, 4_000) * MS, weights, rng, admin_commands: 0, counts: BTreeMap::new() }
    }
    /// Injects only the given kinds, and less often, since the run has other sources of faults.
    pub fn of_kinds(mut rng: Rng, factors: &Factors) -> Faults {
        let usual = WEIGHTS.into_iter().chain([(Fault::Corruption, CORRUPTION_WEIGHT)]);
        let weights = usual.filter_map(|(fault, weight)| Some((fault, weight * factors.get(&fault)?))).collect();
        Faults { gap: rng.range(1_500, 6_000) * MS, weights, rng, admin_commands: 0, counts: BTreeMap::new() }
    }
    /// Whether the run has faults of this kind.
    pub fn includes(&self, fault: Fault) -> bool {
        self.weights.iter().any(|(other, weight)| *other == fault && *weight > 0)
    }
    /// Returns the number of faults injected so far.
    pub fn total(&self) -> u64 {
        self.counts.values().sum()
    }

    /// Draws a fault and injects it if it is allowed now. Returns when the next fault is due.
    pub fn inject_next(&mut self, world: &mut World, system: &mut dyn System, history: &mut History) -> u64 {
        let all: u64 = self.weights.iter().map(|w| w.1).sum();
        let mut dice = self.rng.below(all);
        for (fault, w) in self.weights.clone() {
            if dice < w {
                if self.inject(fault, world, system, history) {
                    *self.counts.entry(fault).or_default() += 1;
                }
                break;
            }
            dice -= w;
        }
        // Sometimes inject faults in quick succession, so that the second interrupts the recovery from the first.
        world.now() + if self.rng.percent(25) { self.rng.below(400 * MS) } else { self.rng.range(200 * MS, self.gap) }
    }

    fn inject(&mut self, fault: Fault, world: &mut World, system: &mut dyn System, history: &mut History) -> bool {
        let up = |world: &World, roles: &[Role]| -> Vec<SlotId> {
            let fits = |s: &SlotId| world.is_up(*s) && roles.contains(&world.slot(*s).role);
            world.all_slots().into_iter().filter(fits).collect()
        };
        let servers = up(world, &[Role::Mds, Role::Cs]);
        let clients = up(world, &[Role::Client]);
        let everyone = world.all_slots();
        system.observe(world);
        world.note(|| format!("FAULT {fault:?}"));
        let until = world.now() + 50 * MS + self.rng.skewed(6 * S);
        let span = until - world.now();
        match fault {
            Fault::Kill | Fault::KillClient => {
                let from = if fault == Fault::Kill { &servers } else { &clients };
                let Some(slot) = self.rng.pick(from).copied() else { return false };
                world.kill(slot);
                world.start_later(slot, 20 * MS + self.rng.skewed(4 * S));
            }
            Fault::KillMany => {
                let all = self.rng.percent(30);
                for slot in servers {
                    if all || self.rng.percent(50) {
                        world.kill(slot);
                        world.start_later(slot, 20 * MS + self.rng.skewed(2 * S));
                    }
                }
            }
            Fault::Stop => {
                let Some(slot) = self.rng.pick(&servers).copied() else { return false };
                world.stop(slot);
                // The first start does nothing if the server is still stopping, so try again after the shutdown timeout
                // has killed it.
                world.start_later(slot, 3 * S);
                world.start_later(slot, 6 * S);
            }
            Fault::FreezeServer | Fault::FreezeClient => {
                let from = if fault == Fault::FreezeServer { &servers } else { &clients };
                let Some(slot) = self.rng.pick(from).copied() else { return false };
                let long = self.rng.percent(15);
                world.freeze(slot, if long { self.rng.range(5 * S, 45 * S) } else { span });
            }
            Fault::Power | Fault::PowerAll => {
                let mut hosts: Vec<HostId> = world.server_hosts();
                if fault == Fault::Power {
                    let Some(one) = self.rng.pick(&hosts).copied() else { return false };
                    hosts = vec![one];
                }
                hosts.retain(|h| world.has_power(*h));
                if hosts.is_empty() || !system.may_power_off(world, &hosts) {
                    return false;
                }
                let regions = system.losses(world, &hosts);
                if !regions.is_empty() {
                    history.losses.push(Loss { at: world.now(), regions });
                }
                for host in hosts {
                    let tear = self.tear();
                    world.power_off(host, tear);
                    world.power_on_later(host, 300 * MS + self.rng.skewed(5 * S));
                }
            }
            Fault::CutOneWay | Fault::CutLink => {
                let (Some(a), Some(b)) = (self.rng.pick(&everyone).copied(), self.rng.pick(&everyone).copied()) else {
                    return false;
                };
                if a == b {
                    return false;
                }
                world.network.cut(a, b, until);
                if fault == Fault::CutLink {
                    world.network.cut(b, a, until);
                }
                if self.rng.percent(30) {
                    world.reset(a, b);
                }
            }
            Fault::Isolate => {
                let Some(a) = self.rng.pick(&everyone).copied() else { return false };
                for b in everyone {
                    world.network.cut(a, b, until);
                    world.network.cut(b, a, until);
                }
            }
            Fault::Split => {
                let side = self.rng.next();
                let one_way = self.rng.percent(20);
                for a in &everyone {
                    for b in &everyone {
                        let (x, y) = (side >> (a.0 % 64) & 1, side >> (b.0 % 64) & 1);
                        if x > y || x < y && !one_way {
                            world.network.cut(*a, *b, until);
                        }
                    }
                }
            }
            Fault::Loss => {
                let ppm = self.rng.range(10_000, 300_000) as u32;
                world.network.burst(ppm, until);
            }
            Fault::Reset => {
                let (Some(a), Some(b)) = (self.rng.pick(&everyone).copied(), self.rng.pick(&everyone).copied()) else {
                    return false;
                };
                world.reset(a, b);
            }
            Fault::SlowDisk => {
                let Some(slot) = self.rng.pick(&servers).copied() else { return false };
                let factor = self.rng.range(3, 60);
                world.slow_disk(slot, factor, span);
            }
            Fault::SickDisk => {
                let Some(slot) = self.rng.pick(&world.slots_of(Role::Cs)).copied() else { return false };
                if !system.may_degrade_disk(world) {
                    return false;
                }
                world.slow_disk(slot, 800, self.rng.range(8 * S, 15 * S));
            }
            Fault::FullDisks => {
                let share = if self.rng.percent(25) { 100 } else { 35 };
                for slot in world.slots_of(Role::Cs).into_iter().filter(|_| self.rng.percent(share)) {
                    world.slot_mut(slot).disk.full_until = until + S;
                }
            }
            Fault::Release => {
                let Some(client) = self.rng.pick(&clients).copied() else { return false };
                let Some(op) = system.pick_admin_op(world, &mut self.rng) else { return false };
                self.admin_commands += 1;
                return world.submit(client, FIRST_ADMIN_TICKET + self.admin_commands, AppOp::Admin(op));
            }
            Fault::Corruption => return system.corrupt_disk(world, &mut self.rng),
            Fault::Fence => return false,
            Fault::LoseDisk => {
                let Some(slot) = self.rng.pick(&servers).copied() else { return false };
                let before = everyone.iter().any(|s| world.slot(*s).disk_failed);
                if before || !system.may_lose_disk(world, slot) {
                    return false;
                }
                world.fail_disk(slot);
            }
        }
        true
    }

    fn tear(&mut self) -> Tear {
        match self.rng.below(5) {
            0 => Tear::None,
            1 => Tear::All,
            2 => Tear::Blocks(50),
            _ => Tear::Sectors(self.rng.range(5, 95) as u32),
        }
    }
}
