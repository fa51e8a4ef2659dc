//! The entry points, which run the stages of planning in turn.

use crate::cluster::Cluster;
use crate::cluster::rules::Clock;
use crate::cluster::tree::split_instance;
use crate::constraints::Constraints;
use crate::model::{Configuration, PlacementRules, State, Timestamp};
use crate::plan::{Explanation, Plan};
use crate::{placement, schedule};

/// Decides where each resource is to run at the time `now`, and which actions take it there.
///
/// `rules` overrides the cluster property `placement-rules`. Equal arguments give equal plans.
pub fn plan(config: &Configuration, state: &State, now: Timestamp, rules: Option<PlacementRules>) -> Plan {
    let (config, clock) = (config.expanded(), Clock::new(now));
    let mut cluster = Cluster::new(&config, state, &clock, rules);
    let mut warnings = std::mem::take(&mut cluster.warnings);
    let constraints = Constraints::new(&cluster, &mut warnings);
    let placement = placement::place(&cluster, &constraints, &[]);
    let (resources, actions) = schedule::schedule(&cluster, &constraints, &placement.targets, &mut warnings);
    warnings.sort();
    warnings.dedup();
    Plan { rules: cluster.options.rules, resources, actions, warnings, recheck_at: clock.next_change() }
}

/// The scores behind the placement that [`plan`] gives a resource, with one entry for each primitive or instance in it.
///
/// `resource` may end in an instance number, as in `db:1`. Returns `None` if there is no such resource.
pub fn explain(
    config: &Configuration,
    state: &State,
    now: Timestamp,
    rules: Option<PlacementRules>,
    resource: &str,
) -> Option<Vec<Explanation>> {
    let (config, clock) = (config.expanded(), Clock::new(now));
    let cluster = Cluster::new(&config, state, &clock, rules);
    let (name, number) = split_instance(resource);
    let named = cluster.tree.all.iter().filter(|(_, candidate)| {
        let has_number = number.is_none() || candidate.number.map(|own| own as usize) == number;
        candidate.name == resource || (candidate.name == name && has_number)
    });
    let mut named = named.peekable();
    named.peek()?;
    let mut explained: Vec<_> = named.flat_map(|(id, _)| cluster.tree.primitives(id)).collect();
    // An instance beyond `clone-max` that is not active only holds the history of a node.
    explained.retain(|&id| {
        let is_surplus = cluster.tree[id].orphan && cluster.tree[id].number.is_some();
        !is_surplus || !cluster.status[id].active.is_empty()
    });
    let constraints = Constraints::new(&cluster, &mut Vec::new());
    Some(placement::place(&cluster, &constraints, &explained).explanations)
}

/// The nodes that could not be fenced if they were lost. Empty if fencing is disabled or has no device at all.
pub fn unfenceable_nodes(config: &Configuration, state: &State, now: Timestamp) -> Vec<String> {
    let (config, clock) = (config.expanded(), Clock::new(now));
    let cluster = Cluster::new(&config, state, &clock, None);
    if !cluster.options.fencing || !cluster.has_fence_device() {
        return Vec::new();
    }
    let devices = schedule::Devices::new(&cluster);
    let nodes = cluster.nodes.all.ids().filter(|&node| !devices.can_fence(node));
    nodes.map(|node| cluster.nodes[node].name.to_string()).collect()
}
