//! Plays scenarios on a copy of a cluster: events change the observed state, and plans are carried out on paper.
//!
//! The simulation does what the controller and the agents of a running cluster would do. Every action succeeds unless
//! an [`OperationResult`] says otherwise, and no time passes.

mod events;
mod execution;
mod operation_result;
mod survival;

pub use events::EventError;
pub use execution::{Outcome, Transition};
pub use operation_result::OperationResult;
pub use survival::{Baseline, Service, Survival};

use crate::model::{Cluster, Keyword, PlacementRules, Timestamp, first_value};
use crate::{Location, Plan, Summary};
use std::collections::BTreeMap;

/// A cluster that still has work to do after this many transitions is taken to be oscillating.
pub const MAX_TRANSITIONS: usize = 10;

#[derive(Clone, Debug)]
pub struct Simulation {
    pub cluster: Cluster,
    pub now: Timestamp,
    /// Overrides the cluster property `placement-rules`.
    pub rules: Option<PlacementRules>,
    /// Whether quorum follows the number of online nodes when a node comes or goes.
    tracks_quorum: bool,
    /// Results that wait for a plan to run their operation. Each applies once.
    armed: Vec<OperationResult>,
}

/// The transitions of a simulation, and the plan for the state that they leave behind.
#[derive(Clone, Debug)]
pub struct Run {
    pub transitions: Vec<Transition>,
    pub next: Plan,
}

impl Simulation {
    pub fn new(cluster: Cluster, now: Timestamp, rules: Option<PlacementRules>) -> Simulation {
        Simulation { cluster, now, rules, tracks_quorum: true, armed: Vec::new() }
    }

    pub fn plan(&self) -> Plan {
        crate::plan(&self.cluster.configuration, &self.cluster.state, self.now, self.rules)
    }

    /// Plans and carries out transitions until nothing is left to do, but no more than [`MAX_TRANSITIONS`].
    pub fn settle(&mut self) -> Run {
        let mut run = Run { transitions: Vec::new(), next: self.plan() };
        while !run.is_settled() && run.transitions.len() < MAX_TRANSITIONS {
            run.transitions.push(self.execute(run.next));
            run.next = self.plan();
        }
        run
    }

    /// The results that no plan has used yet.
    pub fn unused_results(&self) -> &[OperationResult] {
        &self.armed
    }

    fn property(&self, name: &str) -> Option<&str> {
        first_value(&self.cluster.configuration.properties, name)
    }

    fn effective_rules(&self) -> PlacementRules {
        self.rules.or_else(|| PlacementRules::parse(self.property("placement-rules")?)).unwrap_or_default()
    }
}

impl Run {
    pub fn is_settled(&self) -> bool {
        !self.next.has_work()
    }

    /// Where each resource is active in the end, by [`crate::Instance::name`].
    pub fn placement(&self) -> BTreeMap<String, Vec<Location>> {
        let mut placement: BTreeMap<String, Vec<Location>> = BTreeMap::new();
        for resource in self.next.resources.iter().filter(|resource| !resource.current.is_empty()) {
            placement.entry(resource.instance.name()).or_default().extend_from_slice(&resource.current);
        }
        placement.values_mut().for_each(|locations| locations.sort());
        placement
    }

    /// The operations that ran, whether or not they succeeded, and the placement that resulted.
    pub fn summary(&self) -> Summary {
        let mut end = Plan { actions: Vec::new(), ..self.next.clone() };
        end.resources.iter_mut().for_each(|resource| resource.expected = resource.current.clone());
        let mut summary = end.summary();
        for Transition { plan, outcomes } in &self.transitions {
            let ran = plan.actions.iter().zip(outcomes).filter(|(_, outcome)| **outcome != Outcome::NotRun);
            let part = Plan { actions: ran.map(|(action, _)| action.clone()).collect(), ..plan.clone() }.summary();
            summary.ops.extend(part.ops);
            summary.fence.extend(part.fence);
        }
        for list in [&mut summary.ops, &mut summary.fence] {
            list.sort();
            list.dedup();
        }
        summary
    }
}

impl Plan {
    /// Whether any runnable action does more than join dependencies.
    pub fn has_work(&self) -> bool {
        self.runnable().any(|action| !matches!(action.task, crate::Task::Barrier { .. }))
    }
}
