//! Which services survive the loss of some nodes.

use super::{EventError, MAX_TRANSITIONS, Simulation};
use crate::model::{AgentClass, Role};
use crate::{Blocked, Location, Plan, ResourcePlan, Task, Warning};
use std::collections::{BTreeMap, BTreeSet};

/// A top-level resource that is not a fence device.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Service {
    pub id: String,
    /// The online nodes on which some part of it is active.
    pub nodes: BTreeSet<String>,
    /// The nodes on which it is promoted.
    pub promoted: BTreeSet<String>,
    /// Whether the cluster may start and stop all its primitives.
    pub is_managed: bool,
    /// The primitives with at least one healthy instance.
    active: BTreeSet<String>,
}

/// A settled cluster, against which failures are tried.
#[derive(Clone, Debug)]
pub struct Baseline {
    simulation: Simulation,
    /// The services that run.
    pub services: Vec<Service>,
    /// The services that do not run even without a failure.
    pub stopped: Vec<String>,
    pub online: Vec<String>,
    pub warnings: Vec<Warning>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Survival {
    pub failed: Vec<String>,
    pub has_quorum: bool,
    /// The services of which a primitive no longer runs anywhere, or which are no longer promoted anywhere.
    pub lost: Vec<String>,
    /// The surviving services that run or are promoted on new nodes, with those nodes.
    pub moved: Vec<(String, Vec<String>)>,
    /// The nodes that no device can fence. Everything that waits for their fencing is blocked.
    pub unfenced: Vec<String>,
    /// The warnings that the failure adds.
    pub warnings: Vec<Warning>,
}

impl Survival {
    /// Whether the cluster recovers completely.
    pub fn survives(&self) -> bool {
        self.lost.is_empty() && self.unfenced.is_empty()
    }
}

impl Baseline {
    /// Lets the cluster finish what it has to do.
    pub fn new(mut simulation: Simulation) -> Baseline {
        let plan = simulation.settle().next;
        let online = online_nodes(&simulation);
        let (services, stopped): (Vec<_>, Vec<_>) =
            services(&plan, |resource| &resource.current, &online).into_iter().partition(|s| !s.active.is_empty());
        let stopped = stopped.into_iter().map(|service| service.id).collect();
        let in_order = simulation.cluster.configuration.nodes.iter().map(|node| &node.name);
        let online = in_order.filter(|name| online.contains(*name)).cloned().collect();
        Baseline { simulation, services, stopped, online, warnings: plan.warnings }
    }

    /// Loses the nodes at the same moment, and lets the cluster recover as far as it can.
    pub fn lose(&self, failed: &[&str]) -> Result<Survival, EventError> {
        let mut simulation = self.simulation.clone();
        failed.iter().try_for_each(|node| simulation.node_fail(node))?;
        let mut transitions = 0;
        loop {
            let mut plan = simulation.plan();
            let unfenced = block_impossible_fencing(&mut plan);
            if !unfenced.is_empty() {
                // The plan expects its fencing to succeed, so only carrying out the rest shows what runs.
                simulation.execute(plan);
                let survival = self.compare(&simulation, &simulation.plan(), |resource| &resource.current, failed);
                return Ok(Survival { unfenced, ..survival });
            }
            let survival = self.compare(&simulation, &plan, |resource| &resource.expected, failed);
            transitions += 1;
            // A second transition is only worth its time if the first leaves something to recover.
            if survival.lost.is_empty() || !plan.has_work() || transitions == MAX_TRANSITIONS {
                return Ok(survival);
            }
            simulation.execute(plan);
        }
    }

    fn compare(&self, simulation: &Simulation, plan: &Plan, locations: Locations, failed: &[&str]) -> Survival {
        let after = services(plan, locations, &online_nodes(simulation));
        let after: BTreeMap<&str, &Service> = after.iter().map(|service| (service.id.as_str(), service)).collect();
        let (mut lost, mut moved) = (Vec::new(), Vec::new());
        for before in &self.services {
            let is_whole = |now: &&&Service| {
                before.active.is_subset(&now.active) && (before.promoted.is_empty() || !now.promoted.is_empty())
            };
            let Some(now) = after.get(before.id.as_str()).filter(is_whole) else {
                lost.push(before.id.clone());
                continue;
            };
            let new_nodes = now.nodes.difference(&before.nodes).chain(now.promoted.difference(&before.promoted));
            let new_nodes = BTreeSet::from_iter(new_nodes.cloned());
            if !new_nodes.is_empty() {
                moved.push((before.id.clone(), Vec::from_iter(new_nodes)));
            }
        }
        Survival {
            failed: failed.iter().map(|node| node.to_string()).collect(),
            has_quorum: simulation.cluster.state.has_quorum,
            lost,
            moved,
            unfenced: Vec::new(),
            warnings: plan.warnings.iter().filter(|warning| !self.warnings.contains(warning)).cloned().collect(),
        }
    }
}

/// Selects where a resource is active now, or where it will be.
type Locations = fn(&ResourcePlan) -> &Vec<Location>;

/// Returns the nodes whose fencing has no device.
fn block_impossible_fencing(plan: &mut Plan) -> Vec<String> {
    let mut nodes = Vec::new();
    for action in &mut plan.actions {
        if let Task::Fence { node, .. } = &action.task
            && plan.warnings.contains(&Warning::NoDeviceForNode { node: node.clone() })
        {
            nodes.push(node.clone());
            action.blocked = Some(Blocked::NodeOffline);
        }
    }
    nodes
}

fn online_nodes(simulation: &Simulation) -> BTreeSet<String> {
    simulation.cluster.state.nodes.iter().filter(|node| node.is_online()).map(|node| node.name.clone()).collect()
}

fn services(plan: &Plan, locations: Locations, online: &BTreeSet<String>) -> Vec<Service> {
    let mut services: Vec<Service> = Vec::new();
    for resource in plan.resources.iter().filter(|r| !r.orphan && r.agent.class != AgentClass::Stonith) {
        let id = resource.parent.as_ref().unwrap_or(&resource.instance.resource);
        if services.last().is_none_or(|service| service.id != *id) {
            let (nodes, promoted, active) = Default::default();
            services.push(Service { id: id.clone(), nodes, promoted, is_managed: true, active });
        }
        let is_stuck = resource.failed && !resource.managed;
        let Some(service) = services.last_mut().filter(|_| !is_stuck) else { continue };
        service.is_managed &= resource.managed;
        for location in locations(resource).iter().filter(|location| online.contains(&location.node)) {
            service.active.insert(resource.instance.resource.clone());
            service.nodes.insert(location.node.clone());
            service.promoted.extend((location.role == Role::Promoted).then(|| location.node.clone()));
        }
    }
    services
}
