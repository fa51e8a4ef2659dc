//! Properties that every plan must have, checked on seeded random clusters as they go through random events.

use crate::random::{self, Control, NOW, Rng};
use ha_policy::model::value::is_true;
use ha_policy::model::*;
use ha_policy::scenario::{Outcome, Run, Simulation, Transition};
use ha_policy::{Operation as Op, Task as Step};
use std::collections::{BTreeMap, BTreeSet};

const EVENTS: usize = 3;

/// `HA_SEEDS` asks for a longer run.
fn seeds() -> std::ops::Range<u64> {
    0..std::env::var("HA_SEEDS").map_or(400, |count| count.parse().unwrap())
}

/// Calls `check` after the cluster has settled at first and after each event, and reports all seeds that fail.
fn play(control: Control, rules: PlacementRules, check: impl Fn(&Simulation, &Run) -> Result<(), String>) {
    let mut failures = Vec::new();
    for seed in seeds() {
        // Writing and reading gives the constraints their IDs.
        let cluster = cib::read(cib::write(&random::cluster(seed, control)).as_bytes()).unwrap().cluster;
        let mut simulation = Simulation::new(cluster, NOW, Some(rules));
        if control == Control::Full {
            simulation.set_quorum(true);
        }
        let mut rng = Rng::new(!seed);
        for event in 0..=EVENTS {
            let before = simulation.cluster.clone();
            let run = simulation.settle();
            if let Err(error) = check(&simulation, &run) {
                let file = std::env::temp_dir().join(format!("ha-property-{rules}-{seed}.xml"));
                std::fs::write(&file, cib::write(&before)).unwrap();
                failures.push(format!("seed {seed}, event {event}: {error}; the input is {}", file.display()));
                break;
            }
            random_event(&mut rng, &mut simulation, &run);
        }
    }
    assert!(failures.is_empty(), "{} seeds fail under the {rules} rules:\n{}", failures.len(), failures.join("\n"));
}

fn random_event(rng: &mut Rng, simulation: &mut Simulation, run: &Run) {
    let configuration = &simulation.cluster.configuration;
    // The first node stays, so that one is left to fence the others.
    let node = rng.pick(&configuration.nodes[1..]).name;
    let resource = rng.pick(&configuration.resources[1..]).id().to_string();
    let active: Vec<_> = run.placement().into_iter().collect();
    match rng.below(7) {
        0 | 1 => simulation.node_fail(&node).unwrap(),
        2 => simulation.node_up(&node),
        3 => simulation.set_standby(&node, rng.percent(70)).unwrap(),
        4 => simulation.set_target_role(&resource, rng.pick(&[Role::Stopped, Role::Started])).unwrap(),
        _ if active.is_empty() => {}
        _ => {
            let (id, locations) = rng.pick(&active);
            // This is refused if the resource has no monitor, and then nothing happens.
            let _ = simulation.fail_operation(&format!("{id}_monitor_10000@{}=7", locations[0].node).parse().unwrap());
        }
    }
}

fn require(holds: bool, violation: impl FnOnce() -> String) -> Result<(), String> {
    if holds { Ok(()) } else { Err(violation()) }
}

/// Replays a transition: a primitive starts only when it is stopped everywhere, or its node has been fenced.
fn never_active_twice(Transition { plan, outcomes }: &Transition) -> Result<(), String> {
    // A fence device holds no data, and need not wait for the fencing of its old node.
    let single = plan.resources.iter().filter(|r| r.instance.number.is_none() && r.agent.class != AgentClass::Stonith);
    let mut active: BTreeMap<_, BTreeSet<&str>> =
        single.map(|r| (&r.instance, r.current.iter().map(|location| location.node.as_str()).collect())).collect();
    for (action, _) in plan.actions.iter().zip(outcomes).filter(|(_, outcome)| **outcome == Outcome::Succeeded) {
        match &action.task {
            Step::Fence { node, .. } => active.values_mut().for_each(|nodes| _ = nodes.remove(node.as_str())),
            Step::Resource { instance, node, operation: Op::Stop, .. } => {
                active.get_mut(instance).map(|nodes| nodes.remove(node.as_str()));
            }
            Step::Resource { instance, node, operation: Op::Start, .. } => {
                let Some(nodes) = active.get_mut(instance) else { continue };
                nodes.insert(node);
                require(nodes.len() == 1, || format!("{instance} starts on {node} and is then active on {nodes:?}"))?;
            }
            _ => {}
        }
    }
    Ok(())
}

/// Where the primitives of a settled cluster are.
struct Placement<'a> {
    configuration: &'a Configuration,
    nodes: BTreeMap<String, Vec<String>>,
}

impl Placement<'_> {
    fn primitives(&self, id: &str) -> Vec<&Primitive> {
        let whole = self.configuration.resources.iter().find(|resource| resource.id() == id);
        whole.map_or_else(
            || self.configuration.primitives().filter(|p| p.id == id).collect(),
            |r| r.primitives().iter().collect(),
        )
    }

    /// The nodes on which any part of the resource is active.
    fn of(&self, id: &str) -> BTreeSet<&String> {
        self.primitives(id).iter().filter_map(|primitive| self.nodes.get(&primitive.id)).flatten().collect()
    }

    fn check_resources(&self) -> Result<(), String> {
        for resource in &self.configuration.resources {
            let (id, nodes) = (resource.id(), self.of(resource.id()));
            let option = |name| first_value(resource.meta(), name);
            let limit = match resource {
                Resource::Clone(_) => option("clone-max").map_or(usize::MAX, |limit| limit.parse().unwrap()),
                _ => 1,
            };
            require(nodes.len() <= limit, || format!("{id} is active on {nodes:?}"))?;
            let is_active: Vec<bool> = resource.primitives().iter().map(|p| self.nodes.contains_key(&p.id)).collect();
            require(is_active.is_sorted_by(|a, b| a >= b), || format!("a member of {id} runs without the one before"))?;
            for primitive in resource.primitives() {
                let role = first_value(&primitive.meta, "target-role").or(option("target-role"));
                require(role != Some("Stopped") || !self.nodes.contains_key(&primitive.id), || {
                    format!("{} runs", primitive.id)
                })?;
            }
        }
        Ok(())
    }

    fn check_nodes(&self, state: &State) -> Result<(), String> {
        for node in self.nodes.values().flatten() {
            let is_standby =
                self.configuration.node(node).and_then(|n| first_value(&n.attributes, "standby")).is_some_and(is_true);
            require(!is_standby && state.node(node).is_some_and(NodeState::is_online), || format!("{node} is in use"))?;
        }
        Ok(())
    }

    fn check_constraints(&self) -> Result<(), String> {
        for Location { id, subject, preference, .. } in &self.configuration.locations {
            if let (LocationSubject::Resource(resource), Preference::Node { node, score }) = (subject, preference) {
                require(*score != Score::NEG_INFINITY || !self.of(resource).contains(node), || {
                    format!("{id} is violated")
                })?;
            }
        }
        for Colocation { id, score, subject, .. } in &self.configuration.colocations {
            if let ColocationSubject::Pair { dependent, primary, node_attribute: None, .. } = subject {
                let (dependent, primary) = (self.of(dependent), self.of(primary));
                require(*score != Score::INFINITY || dependent.is_subset(&primary), || format!("{id} is violated"))?;
                require(*score != Score::NEG_INFINITY || dependent.is_disjoint(&primary), || {
                    format!("{id} is violated")
                })?;
            }
        }
        Ok(())
    }
}

/// A mandatory order lets `then` start only after every start of `first` in the same transition.
fn starts_in_order(placement: &Placement, Transition { plan, outcomes }: &Transition) -> Result<(), String> {
    let starts = |id: &str| -> Vec<usize> {
        let is_start = |index: &usize| {
            outcomes[*index] == Outcome::Succeeded
                && matches!(&plan.actions[*index].task, Step::Resource { instance, operation: Op::Start, .. }
                    if instance.number.is_none() && placement.primitives(id).iter().any(|p| p.id == instance.resource))
        };
        (0..outcomes.len()).filter(is_start).collect()
    };
    let waits_for = |later: usize| {
        let mut earlier = BTreeSet::from([later]);
        for index in (0..=later).rev() {
            if earlier.contains(&index) {
                earlier.extend(&plan.actions[index].after);
            }
        }
        earlier
    };
    for order in placement.configuration.orders.iter().filter(|order| order.kind == OrderKind::Mandatory) {
        if let OrderSubject::Pair { first, first_action: OrderAction::Start, then, .. } = &order.subject {
            let first = BTreeSet::from_iter(starts(first));
            let holds = starts(then).into_iter().all(|then| first.is_subset(&waits_for(then)));
            require(holds, || format!("{} is violated", order.id))?;
        }
    }
    Ok(())
}

fn hard_constraints_hold(simulation: &Simulation, run: &Run) -> Result<(), String> {
    let configuration = simulation.cluster.configuration.expanded();
    let is_configured = |id: &String| configuration.primitives().any(|primitive| primitive.id == *id);
    let active = run.placement().into_iter().filter(|(id, _)| is_configured(id));
    let nodes = active.map(|(id, locations)| (id, locations.into_iter().map(|l| l.node).collect())).collect();
    let placement = Placement { configuration: &configuration, nodes };
    run.transitions.iter().try_for_each(|t| never_active_twice(t).and(starts_in_order(&placement, t)))?;
    // A one-way order of stops can rightly keep a resource from stopping.
    let is_stop = |task: &Step| matches!(task, Step::Resource { operation: Op::Stop, .. });
    let has_stop_order = configuration.orders.iter().any(|order| {
        order.kind == OrderKind::Mandatory
            && matches!(order.subject, OrderSubject::Pair { first_action: OrderAction::Stop, .. })
    });
    if has_stop_order && run.next.actions.iter().any(|action| action.blocked.is_some() && is_stop(&action.task)) {
        return Ok(());
    }
    placement.check_resources().and(placement.check_nodes(&simulation.cluster.state)).and(placement.check_constraints())
}

#[test]
fn hard_constraints_always_hold() {
    play(Control::Full, PlacementRules::Native, hard_constraints_hold);
}

/// No anonymous instance starts on a node that a healthy instance of the same clone is made to leave.
fn instances_are_not_swapped(Transition { plan, .. }: &Transition) -> Result<(), String> {
    let anonymous = || plan.resources.iter().filter(|resource| !resource.instance.unique && !resource.orphan);
    let is_at = |location: &Option<ha_policy::Location>, node: &str| location.as_ref().is_some_and(|l| l.node == node);
    for healthy in anonymous().filter(|resource| !resource.failed) {
        let [ha_policy::Location { node, .. }] = &healthy.current[..] else { continue };
        let is_replaced = anonymous().any(|other| {
            other.instance.resource == healthy.instance.resource
                && is_at(&other.target, node)
                && other.current.iter().all(|location| location.node != *node)
        });
        require(is_at(&healthy.target, node) || !is_replaced, || {
            format!("{} is replaced on {node}", healthy.instance)
        })?;
    }
    Ok(())
}

#[test]
fn a_healthy_anonymous_instance_is_never_replaced_by_another() {
    play(Control::Full, PlacementRules::Native, |_, run| {
        run.transitions.iter().try_for_each(instances_are_not_swapped)
    });
}

#[test]
fn planning_again_after_a_plan_settles() {
    play(Control::Partial, PlacementRules::Native, |_, run| {
        let work: Vec<String> = run.next.runnable().map(|action| action.task.to_string()).collect();
        require(run.is_settled(), || format!("the cluster is still busy with {work:?}"))
    });
}

#[test]
fn no_primitive_is_started_twice_under_the_pacemaker_rules() {
    play(Control::Full, PlacementRules::Pacemaker, |_, run| run.transitions.iter().try_for_each(never_active_twice));
}
