//! HA managers on the production metadata servers, agents and fences. A resource must never be active on two nodes, unless one
//! of them is frozen and has been fenced, and all must run once the faults have ended.

mod guard;
mod instances;
mod worker;

use super::super::MetaActor;
use super::faults::{Draw, WeightedFault};
use super::{ENDING_LIMIT, Hosts, MDS};
use crate::faults::Fault;
use crate::world::S;
pub(super) use guard::{Guard, PID as WORKER_PID};
use ha_policy::model::{Agent, Configuration, Millis, Operation, Primitive, Resource, Task, set_value};
use host::node::{Effects, Input, Node};
pub use instances::{Instances, RESOURCE_FILES};
use types::{Nanos, NodeId};
use wire::coordination::query::NodeState;
use wire::ha::{Edit, HaMsg, Revision};

/// Fewer than there are nodes, so that one is idle.
const RESOURCES: [&str; 2] = ["db", "web"];

pub(super) const FAULTS: &[WeightedFault] = &[
    (Fault::KillClient, "restart an agent at once", 12, |h, d| {
        h.world.kill(h.nodes[d.node].agent);
        h.world.start_later(h.nodes[d.node].agent, d.span / 4);
    }),
    (Fault::KillClient, "kill a worker", 4, |h, d| h.world.kill(h.guards[d.node].worker)),
    (Fault::CutLink, "break a node's path to the leader", 8, break_path),
    (Fault::Release, "put a node in standby", 20, |h, d| h.configure(&h.nodes[d.node].name.clone())),
];

/// The stored configuration is the name of the node that is in standby.
fn parse(standby: &str, nodes: &[&str]) -> Result<Configuration, String> {
    let resource = |id| {
        let operations = vec![Operation::new("", Task::Monitor, Millis::from_secs(2))];
        Resource::Primitive(Primitive { operations, ..Primitive::new(id, Agent::ocf("test", "Dummy")) })
    };
    let mut configuration = Configuration { resources: RESOURCES.map(resource).into(), ..Configuration::default() };
    ha::add_nodes(&mut configuration, nodes);
    for node in configuration.nodes.iter_mut().filter(|node| node.name == standby) {
        set_value(&mut node.attributes, "standby", "on");
    }
    Ok(configuration)
}

fn break_path(hosts: &mut Hosts, draw: &Draw) {
    let Some(leader) = hosts.leader() else { return };
    for slot in hosts.nodes[draw.node].slots() {
        hosts.world.network.cut(slot, leader, draw.until);
        hosts.world.network.cut(leader, slot, draw.until);
    }
}

impl Hosts {
    /// Hands the leader an edit, as another metadata server would.
    fn configure(&mut self, standby: &str) {
        let Some(slot) = self.leader() else { return };
        let Some(leader) = self.world.node::<MetaActor>(slot).map(|mds| &mut mds.0) else { return };
        let parent = leader.state().coordination().ha_update(Revision(0)).configuration.unwrap_or_default().revision;
        let edit = Edit { parent, id: parent.0, xml: standby.into(), requests: Vec::new(), summary: String::new() };
        leader.input(
            Nanos::ZERO,
            Input::Message(NodeId::Mds(MDS[0]), HaMsg::Forward(edit).into()),
            &mut Effects::default(),
        );
        self.world.wake(slot);
    }

    fn hosts_of(&self, resource: &str) -> Vec<usize> {
        (0..self.guards.len()).filter(|node| self.guards[*node].site.borrow().active.contains(resource)).collect()
    }

    /// Runs the guards, and checks the resources.
    pub(super) fn run_guards(&mut self) -> Result<(), String> {
        for (guard, node) in self.guards.iter_mut().zip(&mut self.nodes) {
            guard.run(node, &mut self.world, &mut self.rng)?;
        }
        for node in 0..self.guards.len() {
            if self.world.is_frozen(self.guards[node].worker) && self.is_in_state(node, NodeState::Fenced) {
                self.guards[node].was_fenced = true;
            }
        }
        self.update_instances();
        for resource in RESOURCES {
            let mut nodes = self.hosts_of(resource);
            nodes.retain(|node| !(self.guards[*node].was_fenced && self.world.is_frozen(self.guards[*node].worker)));
            if nodes.len() > 1 {
                return Err(format!("{resource} is active on the nodes {nodes:?}"));
            }
        }
        Ok(())
    }

    fn await_resources(&mut self, limit: u64) -> Result<(), String> {
        self.run_until("all resources to run", limit, |hosts| RESOURCES.iter().all(|id| hosts.hosts_of(id).len() == 1))
    }

    /// Adds a manager to each node, and waits until the resources run. They use the [`RESOURCE_FILES`].
    pub fn start_managers(&mut self) -> Result<(), String> {
        self.guards = self.nodes.iter_mut().map(|node| Guard::new(&mut self.world, node)).collect();
        self.configure("none");
        self.await_resources(20 * S)
    }

    /// Waits until all managers and resources run again. The resources of a manager that has ended are still being stopped.
    pub fn finish_managers(&mut self) -> Result<(), String> {
        self.run_until("all managers to run", ENDING_LIMIT, |hosts| {
            hosts.guards.iter().all(|guard| hosts.world.is_up(guard.worker))
        })?;
        self.await_resources(ENDING_LIMIT)
    }
}
