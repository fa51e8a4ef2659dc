//! One node: its processes in the simulated world, and the programs that are restarted whenever they exit.

use super::super::Application;
use super::actors::{Call, Sockets};
use super::program::{BehaviorFactory, Checkers, Program, Stage};
use super::storage::Storage;
use crate::actor::{AppResult, HostId, SlotId};
use crate::check::leases::Pid;
use crate::rng::Rng;
use crate::world::World;
use std::cell::RefCell;
use std::rc::Rc;

/// A place for one program at a time.
pub struct Service {
    pub start: BehaviorFactory,
    pub program: Option<Program>,
}

pub struct SimulatedNode {
    pub name: String,
    pub host: HostId,
    pub agent: SlotId,
    /// The storage client, if the run has storage.
    pub storage: Option<SlotId>,
    pub chunk_server: Option<SlotId>,
    /// The HA manager, if the run has them.
    pub worker: Option<SlotId>,
    /// The iSCSI gateway, if the run has them.
    pub gateway: Option<SlotId>,
    /// Its process id, while it runs.
    pub gateway_pid: Option<Pid>,
    /// The processes that other workloads have on the host.
    pub others: Vec<SlotId>,
    pub sockets: Rc<RefCell<Sockets>>,
    pub services: Vec<Service>,
    /// The generations of the agent and the storage client that the programs are using. 0 means that it is down.
    pub generations: (u32, u32),
}

/// What running a node's programs needs besides the node.
pub struct Environment<'a> {
    pub world: &'a mut World,
    pub checkers: &'a mut Checkers,
    pub storage: &'a mut Storage,
    pub rng: &'a mut Rng,
    pub last_pid: &'a mut Pid,
    pub is_ending: bool,
}

impl SimulatedNode {
    pub fn new(name: String, host: HostId, agent: SlotId, sockets: Rc<RefCell<Sockets>>) -> SimulatedNode {
        let (storage, chunk_server, worker, gateway, gateway_pid, others, services, generations) = Default::default();
        SimulatedNode {
            name,
            host,
            agent,
            storage,
            chunk_server,
            worker,
            gateway,
            gateway_pid,
            others,
            sockets,
            services,
            generations,
        }
    }

    /// Whether one of these processes is still running.
    pub fn runs_any(&mut self, pids: &[Pid]) -> bool {
        let gateway = self.gateway_pid;
        self.programs().map(|program| program.pid).chain(gateway).any(|pid| pids.contains(&pid))
    }

    /// The node's processes in the simulated world.
    pub fn slots(&self) -> Vec<SlotId> {
        let own = [Some(self.agent), self.storage, self.chunk_server, self.worker, self.gateway];
        own.into_iter().flatten().chain(self.others.iter().copied()).collect()
    }

    pub fn programs(&mut self) -> impl Iterator<Item = &mut Program> {
        self.services.iter_mut().flat_map(|service| &mut service.program)
    }

    /// Closes a program's connection from the agent's side.
    pub fn evict(&mut self, service: usize, world: &mut World) {
        let program = self.services.get_mut(service).and_then(|service| service.program.as_mut());
        if let Some(program) = program.filter(|p| p.stage == Stage::Running) {
            program.stage = Stage::CutOff;
            self.sockets.borrow_mut().to_agent.push((program.pid, Call::Evict));
            world.wake(self.agent);
        }
    }

    /// Tells the programs what has become of the processes that they use.
    fn notice_exits(&mut self, world: &World) {
        let generation =
            |slot: Option<SlotId>| slot.filter(|s| world.is_up(*s)).map_or(0, |s| world.slot(s).generation);
        let now = (generation(Some(self.agent)), generation(self.storage));
        let (before, has_power) = (std::mem::replace(&mut self.generations, now), world.has_power(self.host));
        for program in self.programs() {
            if !has_power {
                (program.stage, program.paused_until) = (Stage::Exited, 0);
                program.inbox.clear();
            } else if before.0 != now.0 && program.stage != Stage::Exited {
                program.stage = Stage::CutOff;
            }
            if before.1 != now.1 && program.io.is_some() {
                program.io_result = Some(AppResult::Failed("the storage client has exited".into()));
            }
        }
    }

    /// Runs the programs that are not paused, and starts those that are missing.
    pub fn run(&mut self, env: &mut Environment<'_>) -> Result<(), String> {
        let Environment { world, checkers, storage, rng, last_pid, is_ending } = env;
        self.notice_exits(world);
        let output = std::mem::take(&mut self.sockets.borrow_mut().to_programs);
        for (pid, message) in output {
            world.note(|| format!("program {pid} <- {message:?}"));
            self.programs().find(|program| program.pid == pid).into_iter().for_each(|p| p.inbox.push(message.clone()));
        }
        for service in &mut self.services {
            if service.program.is_none() && world.is_up(self.agent) && rng.percent(10) {
                **last_pid += 1;
                service.program = Some(Program::new(**last_pid, (service.start)(rng)));
            }
            let Some(program) = service.program.as_mut().filter(|p| p.paused_until <= world.now()) else { continue };
            let (pid, was_connected) = (program.pid, program.stage != Stage::CutOff);
            let io = program.run(checkers, rng, *is_ending, |at| world.global_time(self.host, at));
            if let Some(op) = io.map_err(|fault| format!("program {pid} on {}: {fault}", self.name))? {
                // A mount or gateway serves requests only once it has a session.
                let has_session =
                    |s: &SlotId| world.node::<Application>(*s).is_some_and(|a| a.client.session().is_some());
                let ticket = *program.io.insert(storage.new_ticket());
                if !self.storage.filter(has_session).is_some_and(|slot| storage.submit(world, slot, ticket, op)) {
                    program.io_result = Some(AppResult::Failed("the storage client has no session".into()));
                }
            }
            let mut calls = std::mem::take(&mut program.connection.calls);
            if program.stage == Stage::Exited {
                world.note(|| format!("program {pid} exits"));
                checkers.end(pid);
                calls.push(Call::Disconnect);
                service.program = None;
            }
            if was_connected && !calls.is_empty() {
                self.sockets.borrow_mut().to_agent.extend(calls.into_iter().map(|call| (pid, call)));
                world.wake(self.agent);
            }
        }
        Ok(())
    }
}
