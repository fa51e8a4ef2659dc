//! Capacities of nodes and requirements of resources. They matter only if `placement-strategy` is not `default`.

use super::board::Board;
use super::table::{Table, Weight};
use crate::cluster::Cluster;
use crate::cluster::options::Strategy;
use crate::cluster::rules::{Values, leading_integer};
use crate::ids::{IdVec, NodeId, ResourceId};
use crate::model::Score;
use crate::plan::Source;
use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};

/// Each resource of a chain looks at the whole chain, so the search for those that must fit together ends here.
const MAX_COMPANIONS: usize = 256;

type Amounts<'a> = BTreeMap<&'a str, i64>;

/// Empty under the default strategy.
#[derive(Default)]
pub struct Capacity<'a> {
    free: IdVec<NodeId, Amounts<'a>>,
    needs: IdVec<ResourceId, Amounts<'a>>,
}

impl<'a> Capacity<'a> {
    pub fn new(cluster: &Cluster<'a>) -> Capacity<'a> {
        if cluster.options.strategy == Strategy::Default {
            return Capacity::default();
        }
        // The bound keeps sums from overflowing.
        let amount = |text| leading_integer(text).unwrap_or(0).clamp(-(1 << 40), 1 << 40);
        let parse = |values: &Values<'a>| values.iter().map(|(&name, &text)| (name, amount(text))).collect();
        let needs = cluster.tree.all.values().map(|resource| {
            resource
                .definition()
                .map(|primitive| parse(&cluster.scope().values(&primitive.utilization)))
                .unwrap_or_default()
        });
        Capacity {
            free: cluster.nodes.all.values().map(|node| parse(&node.capacity)).collect(),
            needs: needs.collect(),
        }
    }

    /// A negative `times` gives capacity back.
    pub fn consume(&mut self, resource: ResourceId, node: NodeId, times: i64) {
        if self.needs.len() == 0 {
            return;
        }
        for (name, amount) in &self.needs[resource] {
            if let Some(free) = self.free[node].get_mut(name) {
                *free = free.saturating_sub(amount * times);
            }
        }
    }

    /// `Less` if `a` has more free capacity than `b` in more respects than the other way round.
    pub fn compare(&self, a: NodeId, b: NodeId) -> Ordering {
        let (a, b) = (&self.free[a], &self.free[b]);
        let names = a.keys().chain(b.keys().filter(|name| !a.contains_key(*name)));
        let lead: i64 = names.map(|name| a.get(name).unwrap_or(&0).cmp(b.get(name).unwrap_or(&0)) as i64).sum();
        0.cmp(&lead)
    }

    fn fits(&self, needs: &Amounts, node: NodeId) -> bool {
        needs.iter().all(|(name, amount)| amount <= self.free[node].get(name).unwrap_or(&0))
    }
}

/// Bans the nodes that are too full for a primitive and for what must run with it.
///
/// If no node can take them all, it bans only those too full for the primitive, and returns the emptiest node.
pub fn ban_full_nodes(board: &mut Board, id: ResourceId) -> Option<NodeId> {
    if board.cluster.options.strategy == Strategy::Default {
        return None;
    }
    let capacity = &board.capacity;
    let mut together = Amounts::new();
    for (name, amount) in companions(board, id).into_iter().flat_map(|companion| &capacity.needs[companion]) {
        let sum = together.entry(name).or_default();
        *sum = sum.saturating_add(*amount);
    }
    let weights = board.table(id).dense(board.available.len());
    let is_candidate =
        |&(node, weight): &(NodeId, Option<Weight>)| board.available[node] && weight.is_some_and(Weight::is_allowed);
    let candidates: Vec<NodeId> = weights.filter(is_candidate).map(|(node, _)| node).collect();
    let all_fit = candidates.iter().any(|&node| capacity.fits(&together, node));
    let needs = if all_fit { &together } else { &capacity.needs[id] };
    let emptiest = candidates.iter().copied().filter(|_| !all_fit).min_by(|&a, &b| capacity.compare(a, b));
    let full = candidates.iter().filter(|&&node| !capacity.fits(needs, node)).map(|&node| (node, Weight::BANNED));
    let table = board.table(id).plus(&Table::with(None, full));
    board.entries[id].sheet.replace(table, || Source::Capacity);
    emptiest
}

/// The primitive itself and those without a node that mandatory colocations tie to it, directly or not.
fn companions(board: &Board, id: ResourceId) -> BTreeSet<ResourceId> {
    let tree = &board.cluster.tree;
    let mut seen = BTreeSet::from([id]);
    let mut queue = vec![id];
    while let Some(resource) = queue.pop().filter(|_| seen.len() < MAX_COMPANIONS) {
        let ties = &board.entries[resource].ties;
        let mandatory = ties.primaries.iter().chain(&ties.dependents).map(|&tie| board.colocation(tie));
        let mandatory = mandatory.filter(|tie| tie.score == Score::INFINITY);
        // What depends on a clone needs only one of its instances, so it does not count for each.
        let partners = mandatory.flat_map(|tie| {
            let skips_dependent = tree[tie.primary].is_clone() && !tree[tie.dependent].is_clone();
            [Some(tie.primary), (!skips_dependent).then_some(tie.dependent)].into_iter().flatten()
        });
        let members = tree[resource].children.iter().copied().filter(|_| tree[resource].is_group());
        let is_foreign = |&other: &ResourceId| other != tree[id].top || !tree[other].is_clone();
        queue.extend(partners.filter(is_foreign).chain(members).filter(|&other| seen.insert(other)));
    }
    let one_instance =
        |other: ResourceId| if tree[other].is_clone() { tree[other].children.first().copied() } else { Some(other) };
    let waiting = seen.into_iter().filter(|&other| !board.is_placed(other)).filter_map(one_instance);
    waiting.flat_map(|other| tree.primitives(other)).filter(|&other| !board.is_placed(other)).collect()
}
