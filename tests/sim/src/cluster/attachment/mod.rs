//! Exclusive volumes under faults: guests on three gateways compete for one volume, which an operator migrates and attaches by
//! force. No guest stops writing because it has lost the volume.

mod checker;
mod faults;
mod gateway;
mod history;
mod operator;

use super::ClusterConfig;
use super::coordination::is_eviction;
use crate::actor::{Role, SlotId};
use crate::faults::{Factors, Fault};
use crate::history::Transfer;
use crate::rng::Rng;
use crate::world::{MS, World};
use gateway::Gateway;
pub(super) use gateway::HOSTS;
pub(super) use history::{CONTESTED, VOLUMES};
use history::{EXITED, Shared, Tick};
use operator::Operator;
use std::collections::{BTreeMap, VecDeque};
use std::rc::Rc;
use types::InodeId;
use wire::volume::attachment::Change;

/// The rules of exclusive volumes.
pub const RULES: [&str; 10] = [
    "owners_alone_write",
    "waiters_follow_owners",
    "displaced_leases_awaited",
    "displaced_sessions_blocked",
    "displaced_fences_reach_chunks",
    "claims_wait_for_writes",
    "fenced_writers_remembered",
    "claims_name_predecessors",
    "displaced_sessions_listed",
    "displacement_unbinds_session",
];

/// The oldest guest is stopped when more run.
const GUESTS_MAX: usize = 4;

/// What the operator does.
enum Step {
    /// Waits for at most this time.
    Pause(u64),
    /// Injects a fault that is aimed at this gateway or the leader.
    Fault(usize),
    StartWriter(usize),
    StartReader(usize),
    StopGuests,
    Command(Change),
}

/// The gateways, their guests and the operator.
pub(super) struct Contest {
    rng: Rng,
    history: Shared,
    /// The file of each volume.
    files: [u32; VOLUMES.len()],
    pub gateways: Vec<SlotId>,
    operator: Operator,
    steps: VecDeque<Step>,
    resume_at: u64,
    /// The gateway of the newest writer.
    current: usize,
    /// If set, the operator draws its own steps, and this percentage of them follow a fault of these kinds.
    competition: Option<(Factors, u32)>,
    /// The faults that it has injected.
    pub faults: BTreeMap<Fault, u64>,
    /// When the operator had taken its last step.
    idle_since: Option<Tick>,
}

impl Contest {
    /// Starts the gateways of exclusive volumes, of which `ino` is the contested one. `sites` has a process on the host of
    /// each gateway, and the name of its node.
    pub fn start(
        world: &mut World,
        rng: Rng,
        config: ClusterConfig,
        (files, ino): ([u32; VOLUMES.len()], InodeId),
        sites: [(SlotId, Option<String>); HOSTS.len()],
    ) -> Contest {
        EXITED.take();
        let (history, mut gateways) = (Shared::default(), Vec::new());
        for (index, (neighbour, node)) in sites.into_iter().enumerate() {
            let (host, history) = (world.slot(neighbour).host, Rc::clone(&history));
            let start = move |ctx| Ok(Gateway::start(&ctx, index, node.clone(), &config, Rc::clone(&history)));
            let slot = world.add_slot(&format!("volume gateway {index}"), Role::Service, host, 4096, Box::new(start));
            world.allow_exit(slot, Box::new(is_eviction));
            world.start(slot);
            gateways.push(slot);
        }
        let operator = Operator::start(world, config.switches.rules, ino, Rc::clone(&history));
        let (steps, resume_at, current, competition, faults, idle_since) = Default::default();
        Contest { rng, history, files, gateways, operator, steps, resume_at, current, competition, faults, idle_since }
    }

    /// Lets the operator draw its steps, many of them just after a fault.
    pub fn compete(&mut self, factors: &Factors) {
        self.history.borrow_mut().may_be_full = factors.contains_key(&Fault::FullDisks);
        self.competition = Some((factors.clone(), self.rng.range(10, 60) as u32));
    }

    /// Ends the competition, and gives the volume to a new guest on this gateway.
    pub fn hand_over(&mut self, gateway: usize) {
        let attach = Change::Attach { owner: HOSTS[gateway].into(), force: true };
        self.steps = [Step::Command(attach), Step::StartWriter(gateway)].into();
        (self.competition, self.idle_since, self.resume_at) = (None, None, 0);
    }

    /// Whether every volume has been written since the operator's last step. A guest that was still opening the contested one
    /// may have got it first.
    pub fn are_all_served(&self) -> bool {
        let history = self.history.borrow();
        let is_served = |volume, since| {
            history.running().any(|(pid, guest)| guest.volume == volume && history.has_written(pid, since))
        };
        self.idle_since.is_some_and(|since| (0..VOLUMES.len()).all(|volume| is_served(volume, since)))
    }

    /// Must be called after every event of the world, with the sessions that it has ended.
    pub fn after_event(&mut self, world: &mut World, is_tick: bool, ended_sessions: &[u64]) -> Result<(), String> {
        if is_tick {
            self.supervise_guests(world);
            self.operate(world)?;
        }
        let history = &mut *self.history.borrow_mut();
        let before = history.record_time(world.now());
        ended_sessions.iter().for_each(|session| _ = history.session_ends.entry(*session).or_insert(before));
        Ok(())
    }

    /// Guests die with their host. Each gateway has one on a volume of its own.
    fn supervise_guests(&mut self, world: &mut World) {
        let history = &mut *self.history.borrow_mut();
        for (index, slot) in self.gateways.iter().copied().enumerate() {
            if !world.has_power(world.slot(slot).host) {
                let dead = Vec::from_iter(history.running().filter(|(_, g)| g.gateway == index).map(|(pid, _)| pid));
                dead.into_iter().for_each(|pid| history.exit(pid));
            } else if world.is_up(slot) && history.running().all(|(_, guest)| guest.volume != index + 1) {
                history.start_guest(index, index + 1, false);
                world.wake(slot);
            }
        }
    }

    fn operate(&mut self, world: &mut World) -> Result<(), String> {
        while world.now() >= self.resume_at && self.operator.poll(world, &mut self.rng)? {
            match self.steps.pop_front() {
                Some(Step::Pause(at_most)) => self.resume_at = world.now() + 1 + self.rng.below(at_most),
                Some(Step::Fault(gateway)) => {
                    let Some((factors, _)) = &self.competition else { continue };
                    let fault = faults::inject(world, &mut self.rng, factors, self.gateways[gateway]);
                    fault.into_iter().for_each(|kind| *self.faults.entry(kind).or_default() += 1);
                }
                Some(Step::StartWriter(gateway)) => {
                    self.start_guest(world, gateway, false);
                    self.current = gateway;
                }
                Some(Step::StartReader(gateway)) => self.start_guest(world, gateway, true),
                Some(Step::StopGuests) => self.stop_guests(world, 0),
                Some(Step::Command(change)) => self.operator.begin(world, change),
                None if self.competition.is_some() => self.draw_steps(),
                None => {
                    self.idle_since.get_or_insert_with(|| self.history.borrow_mut().tick());
                    break;
                }
            }
        }
        Ok(())
    }

    fn draw_steps(&mut self) {
        let Contest { rng, steps, current, .. } = self;
        let any = rng.below(HOSTS.len() as u64) as usize;
        let next = if rng.percent(30) { *current } else { any };
        if self.competition.as_ref().is_some_and(|(_, fault_percent)| rng.percent(*fault_percent)) {
            steps.extend([Step::Fault(if rng.percent(70) { *current } else { any }), Step::Pause(200 * MS)]);
        }
        let (owner, writer) = (HOSTS[next].to_owned(), Step::StartWriter(next));
        let is_migrating = self.history.borrow().migrations.last().is_some_and(|migration| migration.end == Tick::MAX);
        match rng.below(10) {
            0..4 if is_migrating => steps.push_back(Step::Command(Change::FinishMigration)),
            4..6 if is_migrating => steps.push_back(Step::Command(Change::AbortMigration)),
            0..3 => {
                // A guest may start before the command has returned.
                steps.extend(rng.percent(30).then_some(Step::StartWriter(next)));
                steps.push_back(Step::Command(Change::Attach { owner, force: true }));
                steps.extend(rng.percent(50).then_some(Step::Pause(300 * MS)).into_iter().chain([writer]));
            }
            3 => {
                let detach = Step::Command(Change::Detach { force: true, exited: None });
                steps.extend([detach, Step::StartWriter((next + 1) % 2), writer]);
            }
            4 | 5 => steps.extend([Step::Command(Change::BeginMigration { target: owner }), writer]),
            6 => steps.push_back(Step::StartReader(next)),
            7 | 8 => steps.extend([Step::StopGuests, writer]),
            _ => steps.push_back(writer),
        }
        steps.push_back(Step::Pause(500 * MS));
    }

    fn start_guest(&mut self, world: &mut World, gateway: usize, is_reader: bool) {
        self.stop_guests(world, GUESTS_MAX - 1);
        let guest = self.history.borrow_mut().start_guest(gateway, CONTESTED, is_reader);
        world.note(|| format!("GUEST {guest} starts on gateway {gateway}; reader: {is_reader}"));
        world.wake(self.gateways[gateway]);
    }

    fn stop_guests(&mut self, world: &mut World, kept: usize) {
        let mut history = self.history.borrow_mut();
        let running = history.running().filter(|(_, guest)| guest.volume == CONTESTED);
        for guest in Vec::from_iter(running.map(|(guest, _)| guest).rev().skip(kept)) {
            world.note(|| format!("GUEST {guest} exits"));
            history.exit(guest);
        }
    }

    pub fn check(&self) -> Result<(), String> {
        checker::check(&self.history.borrow())
    }

    pub fn transfers(&self) -> Vec<Transfer> {
        self.history.borrow().transfers(self.files).collect()
    }

    /// Returns how often each kind of result has occurred.
    pub fn counts(&self) -> [(&'static str, usize); 3] {
        let history = self.history.borrow();
        [
            ("writes of guests", history.writes.iter().filter(|write| write.acknowledged.is_some()).count()),
            ("guests fenced", history.guests.iter().filter(|guest| guest.error.is_some()).count()),
            ("migrations", history.migrations.len()),
        ]
    }
}
