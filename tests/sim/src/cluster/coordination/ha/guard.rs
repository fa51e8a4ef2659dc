//! A model of a host's HA guard, which also connects the worker to the agent.

use super::super::actors::{AgentActor, Call};
use super::super::node::SimulatedNode;
use super::worker::{Site, Worker};
use crate::actor::{Actor, Role, SlotId, StartContext};
use crate::check::leases::Pid;
use crate::rng::Rng;
use crate::world::{MS, World};
use agent::Clearance;
use std::cell::RefCell;
use std::rc::Rc;
use wire::coordination::local::{FromAgent, LOCAL_VERSION, ToAgent};

/// The process id of every worker. No other program gets one that high.
pub const PID: Pid = Pid::MAX;

pub struct Guard {
    pub worker: SlotId,
    pub site: Rc<RefCell<Site>>,
    /// The generation of the agent to which the worker is connected.
    connection: Option<u32>,
    /// When the stops will have ended.
    teardown: Option<u64>,
    /// The node was fenced while it had the resources that it has now.
    pub was_fenced: bool,
}

impl Guard {
    pub fn new(world: &mut World, node: &mut SimulatedNode) -> Guard {
        let site = Rc::<RefCell<Site>>::default();
        let (name, shared) = (node.name.clone(), site.clone());
        let start = move |ctx: StartContext| {
            // Only the guard starts a worker after a teardown.
            let has_leftovers = !shared.borrow().ledger.is_empty();
            shared.borrow_mut().has_ended |= has_leftovers;
            Ok(Box::new(Worker::new(&ctx, name.clone(), shared.clone())) as Box<dyn Actor>)
        };
        let worker = world.add_slot(&format!("worker of {}", node.name), Role::Client, node.host, 0, Box::new(start));
        node.worker = Some(worker);
        Guard { worker, site, connection: None, teardown: None, was_fenced: false }
    }

    fn send(node: &SimulatedNode, world: &mut World, call: Call) {
        node.sockets.borrow_mut().to_agent.push((PID, call));
        world.wake(node.agent);
    }

    /// Does what the agent's command does beside its state machine.
    fn serve_agent(&self, node: &mut SimulatedNode, world: &mut World) {
        let Some(AgentActor { agent, .. }) = world.node::<AgentActor>(node.agent) else { return };
        let is_clear = self.site.borrow().ledger.is_empty();
        agent.set_clearance(if is_clear {
            Clearance::Granted
        } else {
            Clearance::Refused("a resource may be active".into())
        });
        if agent.unconfirmed_predecessor().is_some_and(|old| !node.runs_any(&old.pids)) {
            agent.confirm_predecessor();
        }
    }

    fn connect(&mut self, node: &SimulatedNode, world: &mut World) {
        let agent = world.is_up(node.agent).then(|| world.slot(node.agent).generation);
        if std::mem::replace(&mut self.connection, agent) != agent {
            let site = &mut *self.site.borrow_mut();
            site.has_ended |= site.lease.is_some() && !site.may_outlive_agent;
            agent
                .into_iter()
                .for_each(|_| Self::send(node, world, Call::Send(ToAgent::Hello { version: LOCAL_VERSION })));
        }
    }

    pub fn run(&mut self, node: &mut SimulatedNode, world: &mut World, rng: &mut Rng) -> Result<(), String> {
        self.serve_agent(node, world);
        let received: Vec<_> = node.sockets.borrow_mut().to_programs.extract_if(.., |(pid, _)| *pid == PID).collect();
        for (_, message) in received.into_iter().filter(|_| self.connection.is_some()) {
            if matches!(message, FromAgent::Welcome { .. } | FromAgent::Lease(_)) {
                Self::send(node, world, Call::Send(ToAgent::WatchLease));
            }
            self.site.borrow_mut().inbox.push(message);
            world.wake(self.worker);
        }
        if !world.has_power(node.host) {
            (self.connection, self.teardown, self.was_fenced) = (None, None, false);
            self.reset();
        } else if !world.is_frozen(self.worker) {
            self.supervise(node, world, rng)?;
        }
        Ok(())
    }

    fn reset(&self) {
        self.site.replace_with(|site| Site { starts: site.starts, ..Site::default() });
    }

    fn supervise(&mut self, node: &SimulatedNode, world: &mut World, rng: &mut Rng) -> Result<(), String> {
        let (now, lease) = (world.now(), self.site.borrow().lease);
        if self.teardown.is_none() {
            // The real worker gives up on a new agent somewhat earlier.
            let has_lapsed = lease.is_some_and(|lease| now >= world.global_time(node.host, lease.stop_at));
            if world.is_up(self.worker) && !has_lapsed && !self.site.borrow().has_ended {
                self.connect(node, world);
                return Ok(());
            }
            world.kill(self.worker);
            self.connection.take().into_iter().for_each(|_| Self::send(node, world, Call::Disconnect));
            let kill_at =
                lease.map_or(now, |lease| world.global_time(node.host, lease.expires).saturating_sub(150 * MS));
            self.teardown = Some(kill_at.min(now + rng.range(0, 2000) * MS));
        }
        if self.teardown.take_if(|end| now >= *end).is_some() {
            let unknown = self.site.borrow().active.difference(&self.site.borrow().ledger).next().cloned();
            if let Some(resource) = unknown {
                return Err(format!("the guard of {} does not know of {resource}", node.name));
            }
            world.kill(self.worker);
            self.reset();
            self.was_fenced = false;
            world.start(self.worker);
        }
        Ok(())
    }
}
