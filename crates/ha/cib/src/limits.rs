//! The limits beyond which a document is refused, so that no input exhausts time or memory.

use ha_policy::model::{
    AttributeSet, Cluster, ColocationSubject, Configuration, LocationSubject, NodeState, OrderKind, OrderSubject,
    Resource, ResourceSet,
};

/// The size of a document in bytes.
pub const MAX_BYTES: usize = 512 << 20;
/// How deeply elements nest, also through `id-ref`.
pub const MAX_DEPTH: usize = 32;
/// The attributes of one element.
pub const MAX_ATTRIBUTES: usize = 64;
/// The elements of the configuration. A copy made for an `id-ref`, a template, a tag or a pattern counts again.
pub const MAX_ELEMENTS: usize = 2_000_000;
/// The bytes in the names and values of the configuration, counted like [`MAX_ELEMENTS`].
pub const MAX_TEXT_BYTES: usize = 128 << 20;
/// The length of an ID or a node name in bytes.
pub const MAX_ID_BYTES: usize = 255;
pub const MAX_NODES: usize = 1024;
/// Primitives, where each instance of a clone counts.
pub const MAX_INSTANCES: usize = 20_000;
/// The pairs of resources that constraints relate, after sets and tags are expanded.
pub const MAX_RELATIONS: usize = 200_000;
/// Location constraints with `rsc-pattern` plus fencing levels with `target-pattern`.
pub const MAX_PATTERNS: usize = 256;

/// The probes of one transition: each online node needs one for each primitive that it knows nothing about.
pub const MAX_PROBES: usize = 1_000_000;

/// Checks [`MAX_PROBES`], which depends on the state and so must be checked again after nodes join.
pub fn check_probes(Cluster { configuration, state }: &Cluster) -> Result<(), (String, &'static str)> {
    let is_unique = |resource: &Resource| {
        let mut sets = resource.meta().iter().chain(&configuration.resource_defaults);
        matches!(resource, Resource::Clone(_)) && sets.any(|set| set.get("globally-unique") == Some("true"))
    };
    let count = |resource| {
        if is_unique(resource) { instances_of(configuration, resource) } else { resource.primitives().len() }
    };
    let per_node = configuration.resources.iter().map(count).fold(0, usize::saturating_add);
    let missing = |node: &NodeState| {
        let covered = configuration.uncloned_primitives().filter(|primitive| node.probed.covers(&primitive.id));
        per_node.saturating_sub(covered.count().max(node.resources.len()))
    };
    match state.nodes.iter().filter(|node| node.is_online()).map(missing).fold(0, usize::saturating_add) {
        ..=MAX_PROBES => Ok(()),
        probes => {
            let cause = format!("the plan would need {probes} probes, and the limit is {MAX_PROBES}");
            Err((cause, "bring fewer nodes up at once"))
        }
    }
}

/// Checks the limits that depend on the number of nodes or on expansion. Returns the cause and the remedy.
pub fn check(configuration: &Configuration) -> Result<(), (String, &'static str)> {
    let exceeds = |count: usize, limit: usize, what: &str, remedy| match count > limit {
        true => Err((format!("the configuration has {count} {what}, and the limit is {limit}"), remedy)),
        false => Ok(()),
    };
    exceeds(configuration.nodes.len(), MAX_NODES, "nodes", "split the cluster")?;
    exceeds(instances(configuration), MAX_INSTANCES, "resource instances", "lower clone-max or split the cluster")?;
    exceeds(relations(configuration), MAX_RELATIONS, "constrained resource pairs", "use smaller sets and tags")
}

/// An upper bound for the number of primitive instances.
pub fn instances(configuration: &Configuration) -> usize {
    configuration.resources.iter().map(|resource| instances_of(configuration, resource)).fold(0, usize::saturating_add)
}

fn instances_of(configuration: &Configuration, resource: &Resource) -> usize {
    let largest = |sets: &[AttributeSet]| sets.iter().filter_map(|set| set.get("clone-max")?.parse().ok()).max();
    let default = || largest(&configuration.resource_defaults).unwrap_or(0).max(configuration.nodes.len()).max(1);
    match resource {
        Resource::Clone(clone) => {
            largest(&clone.meta).unwrap_or_else(default).saturating_mul(resource.primitives().len())
        }
        _ => resource.primitives().len(),
    }
}

fn relations(configuration: &Configuration) -> usize {
    let aliases = configuration.aliases();
    let size = |name: &String| aliases.get(name.as_str()).map_or(1, Vec::len);
    let in_sets = |sets: &[ResourceSet], relates_all_members: &dyn Fn(&ResourceSet) -> bool| {
        let (mut total, mut previous) = (0usize, 0usize);
        for set in sets {
            let members: usize = set.resources.iter().map(size).sum();
            let within = if relates_all_members(set) { members.saturating_mul(members) / 2 } else { members };
            total = total.saturating_add(within).saturating_add(members.saturating_mul(previous));
            previous = members;
        }
        total
    };
    let locations = configuration.locations.iter().map(|location| match &location.subject {
        LocationSubject::Resource(name) => size(name),
        LocationSubject::Pattern { matches, .. } => matches.len(),
        LocationSubject::Sets(sets) => sets.iter().flat_map(|set| &set.resources).map(size).sum(),
    });
    let colocations = configuration.colocations.iter().map(|colocation| match &colocation.subject {
        ColocationSubject::Pair { dependent, primary, .. } => size(dependent) * size(primary),
        ColocationSubject::Sets(sets) => in_sets(sets, &|set| set.score.unwrap_or(colocation.score).is_negative()),
    });
    let orders = configuration.orders.iter().map(|order| match &order.subject {
        OrderSubject::Pair { first, then, .. } => size(first) * size(then),
        OrderSubject::Sets(sets) => in_sets(sets, &|set| set.kind.unwrap_or(order.kind) == OrderKind::Serialize),
    });
    locations.chain(colocations).chain(orders).fold(0, usize::saturating_add)
}
