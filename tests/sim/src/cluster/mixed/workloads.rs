//! The workloads that run beside the operator of snapshots and its clients, event by event.

use crate::actor::{Role, SlotId};
use crate::cluster::Cluster;
use crate::cluster::attachment::Contest;
use crate::cluster::coordination::{Hosts, TICK_ALARM};
use crate::cluster::snapshots::{FIRST_FREE_ALARM, Setting};
use crate::faults::{Factors, Fault};
use crate::rng::Rng;
use crate::system::System;
use crate::workload::Workload;
use crate::world::{MS, World};
use std::collections::BTreeMap;
use std::ops::{Deref, DerefMut};

/// The interval at which the nodes' faults, and their storage operations without a lock, can begin.
const STEP: u64 = 100 * MS;
const STEP_ALARM: u64 = FIRST_FREE_ALARM;
/// The alarm of a mount's turn is this plus its slot.
const MOUNT_ALARM: u64 = STEP_ALARM + 1;

/// The clients that use files, directories and file locks.
pub struct Mounts {
    pub slots: Vec<SlotId>,
    pub work: Workload,
}

pub struct Workloads {
    /// It has the world, even if there are no nodes.
    pub hosts: Hosts,
    pub contest: Option<Contest>,
    pub mounts: Option<Mounts>,
    rng: Rng,
    /// During the load: the kinds of fault, and the percentage of steps that inject one at the nodes.
    node_faults: Option<(Factors, u32)>,
    /// The faults that were injected at the nodes.
    pub faults: BTreeMap<Fault, u64>,
}

impl Workloads {
    pub fn new(hosts: Hosts, rng: Rng) -> Workloads {
        Workloads { hosts, contest: None, mounts: None, rng, node_faults: None, faults: BTreeMap::new() }
    }

    pub fn begin_load(&mut self, factors: &Factors) {
        let world = &mut self.hosts.world;
        world.alarm(world.now() + STEP, STEP_ALARM);
        for slot in self.mounts.iter().flat_map(|mounts| &mounts.slots) {
            world.alarm(world.now(), MOUNT_ALARM + slot.0 as u64);
        }
        self.contest.iter_mut().for_each(|contest| contest.compete(factors));
        self.node_faults = Some((factors.clone(), self.rng.range(3, 12) as u32));
    }

    /// Ends the faults. The workloads go on only to show that they can.
    pub fn end_load(&mut self) {
        self.node_faults = None;
        self.hosts.end_faults();
        self.hosts.end_load();
        self.contest.iter_mut().for_each(|contest| contest.hand_over(0));
        self.mounts.iter_mut().for_each(|mounts| mounts.work.eager = true);
    }

    fn take_step(&mut self) {
        if let Some((factors, percent)) = &self.node_faults {
            self.hosts.use_storage();
            if let Some(kind) = self.rng.percent(*percent).then(|| self.hosts.inject_fault(factors)).flatten() {
                *self.faults.entry(kind).or_default() += 1;
            }
        } else {
            self.hosts.readmit_nodes();
        }
        self.hosts.world.alarm(self.hosts.world.now() + STEP, STEP_ALARM);
    }
}

impl Setting for Workloads {
    fn process_event(&mut self, cluster: &mut Cluster) -> Result<Option<u64>, String> {
        let world = &mut self.hosts.world;
        let (alarm, now) = (world.step(), world.now());
        let (is_tick, ended_sessions) = (alarm == Some(TICK_ALARM), cluster.take_ended_sessions());
        let mut finished = world.take_finished();
        for done in finished.extract_if(.., |done| world.slot(done.slot).role == Role::Client) {
            if let Some(mounts) = &mut self.mounts {
                mounts.work.finished(now, done);
            }
        }
        if let Some(Mounts { work, .. }) = &mut self.mounts {
            ended_sessions.iter().for_each(|session| _ = work.history.ended_sessions.entry(*session).or_insert(now));
            if let Some(alarm) = alarm.filter(|alarm| *alarm >= MOUNT_ALARM && !is_tick) {
                let next = work.turn(world, SlotId((alarm - MOUNT_ALARM) as usize));
                if !work.quiet || work.outstanding() > 0 {
                    world.alarm(next, alarm);
                }
            }
        }
        if let Some(contest) = &mut self.contest {
            contest.after_event(world, is_tick, &ended_sessions)?;
        }
        self.hosts.after_event(is_tick, finished)?;
        if alarm == Some(STEP_ALARM) {
            self.take_step();
        }
        Ok(alarm.filter(|alarm| *alarm < FIRST_FREE_ALARM))
    }
}

impl Deref for Workloads {
    type Target = World;
    fn deref(&self) -> &World {
        &self.hosts.world
    }
}

impl DerefMut for Workloads {
    fn deref_mut(&mut self) -> &mut World {
        &mut self.hosts.world
    }
}
