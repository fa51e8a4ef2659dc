//! Splits the resources into sets that no constraint connects, so that a slow operation holds up only its own set.

use ha_policy::model::{ColocationSubject, Configuration, OrderSubject, ResourceSet};
use std::collections::BTreeMap;

/// Valid under one configuration.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Component(usize);

impl Component {
    /// The resources that are no longer configured.
    pub const ORPHANS: Component = Component(usize::MAX);
}

#[derive(Debug)]
pub struct Components(BTreeMap<String, Component>);

fn members(sets: &[ResourceSet]) -> Vec<&String> {
    sets.iter().flat_map(|set| &set.resources).collect()
}

impl Components {
    /// `configuration` must be expanded.
    pub fn new(configuration: &Configuration) -> Components {
        let resources = configuration.resources.iter().enumerate();
        let tops: BTreeMap<&str, usize> = resources.flat_map(|(top, r)| r.ids().map(move |id| (id, top))).collect();
        // Resources with a capacity compete for the nodes.
        let shares_capacity = configuration
            .properties
            .iter()
            .any(|set| set.get("placement-strategy").is_some_and(|strategy| !strategy.eq_ignore_ascii_case("default")));
        let mut parents: Vec<usize> =
            (0..configuration.resources.len()).map(|top| if shares_capacity { 0 } else { top }).collect();
        let colocations = configuration.colocations.iter().map(|colocation| match &colocation.subject {
            ColocationSubject::Pair { dependent, primary, .. } => vec![dependent, primary],
            ColocationSubject::Sets(sets) => members(sets),
        });
        let orders = configuration.orders.iter().map(|order| match &order.subject {
            OrderSubject::Pair { first, then, .. } => vec![first, then],
            OrderSubject::Sets(sets) => members(sets),
        });
        for related in colocations.chain(orders) {
            let known = related.into_iter().filter_map(|id| tops.get(id.as_str()));
            let roots: Vec<usize> = known.map(|&top| root(&mut parents, top)).collect();
            roots.iter().for_each(|&other| parents[other] = roots[0]);
        }
        Components(tops.into_iter().map(|(id, top)| (id.into(), Component(root(&mut parents, top)))).collect())
    }

    /// `id` may be that of a primitive, a group or a clone.
    pub fn of(&self, id: &str) -> Component {
        self.0.get(id).copied().unwrap_or(Component::ORPHANS)
    }
}

fn root(parents: &mut [usize], mut index: usize) -> usize {
    while parents[index] != index {
        parents[index] = parents[parents[index]];
        index = parents[index];
    }
    index
}
