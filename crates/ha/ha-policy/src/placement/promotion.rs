//! Chooses the instances of a promotable clone that take the promoted role.

use super::board::Board;
use super::clones::seniority;
use super::colocation;
use super::influence::{Influence, has_influence};
use super::table::{Sheet, Table, Weight};
use crate::cluster::Cluster;
use crate::cluster::tree::CloneOptions;
use crate::ids::{NodeId, ResourceId};
use crate::model::{NoQuorumPolicy, Role, Score};
use crate::plan::Source;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

/// Draws the instances to the nodes on which the agent has set a positive promotion score.
pub fn prefer_promotable_nodes(board: &mut Board, clone: ResourceId) {
    let cluster = board.cluster;
    let instances = &cluster.tree[clone].children;
    let names = instances.iter().take(1).flat_map(|&first| cluster.tree.primitives(first));
    let prefixes: Vec<String> = names.map(|id| format!("master-{}", cluster.tree[id].name)).collect();
    let has_offer = |node: NodeId, prefix: &str| {
        cluster.nodes[node].attributes.range(prefix..).next().is_some_and(|(name, _)| name.starts_with(prefix))
    };
    let mut offers: Vec<NodeId> = cluster.nodes.all.ids().filter(|&node| board.available[node]).collect();
    offers.retain(|&node| prefixes.iter().any(|prefix| has_offer(node, prefix)));
    for &instance in instances {
        for &node in &offers {
            if let Some(score) = agent_score(board, instance, node).filter(|&score| score > Score::ZERO) {
                let entry = &mut board.entries[instance];
                entry.sheet.add(node, score.into(), || Source::Promotion);
                entry.priority = entry.priority.max(score);
            }
        }
    }
}

/// The node attribute `master-NAME`, which the agent sets.
fn attribute(cluster: &Cluster, id: ResourceId, node: NodeId) -> Option<Score> {
    let (resource, node) = (&cluster.tree[id], &cluster.nodes[node]);
    let of = |name: &str| node.attribute(&format!("master-{name}"));
    let status = &cluster.status[id];
    let numbered = match status.recorded_as {
        Some(name) => of(name),
        None if resource.unique || !status.has_history => of(&resource.label()),
        None => None,
    };
    let value = numbered.or_else(|| of(resource.name).filter(|_| !resource.unique));
    value.map(Score::parse_lossy)
}

/// The sum of the promotion scores of an instance's primitives, or `None` if none has one.
fn agent_score(board: &Board, instance: ResourceId, node: NodeId) -> Option<Score> {
    let cluster = board.cluster;
    let scores = cluster.tree.primitives(instance).filter_map(|id| {
        // A score on a node that has not been probed may be left from an earlier run. Before any probe, it is all there is.

        let is_own = |other: ResourceId| other == instance || cluster.tree[id].unique;
        let holder = cluster.findings.instance_on.get(&(cluster.tree[id].top, node));
        let counts = !cluster.status[id].is_explored
            || (holder.is_none_or(|&holder| is_own(holder)) && cluster.is_recorded(id, node));
        (counts && board.table(id).allows(node)).then(|| attribute(cluster, id, node))?
    });
    scores.reduce(|sum, score| sum + score)
}

pub fn choose_roles(board: &mut Board, clone: ResourceId, options: &CloneOptions, instances: &[ResourceId]) {
    let cluster = board.cluster;
    instances.iter().for_each(|&instance| set_priority(board, clone, instance));
    let weights = node_weights(board, clone, instances);
    let rank_of = |instance: ResourceId| match board.location(instance) {
        Some(_) if board.role(instance) == Some(Role::Promoted) => Score::INFINITY.into(),
        Some(node) if !board.entries[instance].priority.is_negative() => {
            weights.table.get(node).unwrap_or(Weight::BANNED)
        }
        _ => board.entries[instance].priority.into(),
    };
    let mut ranked: Vec<(ResourceId, Weight)> =
        instances.iter().map(|&instance| (instance, rank_of(instance))).collect();
    let unsuitable = unsuitable_instances(board, clone, &ranked);
    ranked.sort_by_cached_key(|&(instance, rank)| {
        (unsuitable.contains(&instance), Reverse((rank, cluster.status[instance].role)), seniority(board, instance))
    });

    let managed = cluster.status[clone].managed;
    let mut promoted = 0;
    let mut promoted_on: BTreeMap<NodeId, u32> = BTreeMap::new();
    for (instance, rank) in ranked {
        let node = board.location(instance).filter(|&node| {
            let has_room =
                promoted < options.promoted_max && promoted_on.get(&node).unwrap_or(&0) < &options.promoted_node_max;
            rank.is_allowed() && (has_room || !managed) && may_promote(board, instance, node)
        });
        if let Some(node) = node {
            promoted += 1;
            *promoted_on.entry(node).or_default() += 1;
        }
        for id in cluster.tree.primitives(instance) {
            let entry = &mut board.entries[id];
            entry.role = match entry.node {
                None => Some(Role::Stopped),
                Some(_) if node.is_some() => entry.role.or(Some(Role::Promoted)),
                Some(_) => Some(Role::Unpromoted),
            };
            if let Some(explanation) = board.explanations.get_mut(&id) {
                explanation.promotion_score = Some(rank.score);
            }
        }
    }
}

/// The instances beside which a mandatory dependent of the promoted role cannot run, although it can beside another.
///
/// They are promoted last. Under the native rules a lower score would not do, because staying in place outranks it.
fn unsuitable_instances(board: &Board, clone: ResourceId, ranked: &[(ResourceId, Weight)]) -> BTreeSet<ResourceId> {
    let cluster = board.cluster;
    if !cluster.options.is_native() {
        return BTreeSet::new();
    }
    let candidate = |&(instance, rank): &(ResourceId, Weight)| {
        let node = board.location(instance).filter(|&node| rank.is_allowed() && may_promote(board, instance, node))?;
        Some((instance, node))
    };
    let candidates = Vec::from_iter(ranked.iter().filter_map(candidate));
    // No finite score outweighs this, so only a ban takes a node away.
    let open = Weight { score: Score::ZERO, kept: i32::MAX / 2 };
    let table = Table::with(None, candidates.iter().map(|&(_, node)| (node, open)));
    let mut sheet = Sheet { table, terms: Vec::new() };
    let mut ties = Vec::from_iter(board.entries[clone].ties.dependents.iter().map(|&tie| board.colocation(tie)));
    ties.retain(|tie| {
        tie.score == Score::INFINITY && tie.primary_role == Some(Role::Promoted) && has_influence(board, tie, clone)
    });
    // If the dependents have no node in common, the first has its way.
    ties.sort_by_key(|tie| {
        (Reverse(cluster.tree[tie.dependent].meta.priority), cluster.status[tie.dependent].active.is_empty())
    });
    for tie in ties {
        Influence::OF_DEPENDENTS.apply_except(board, &mut sheet, tie.dependent, tie, Some(clone));
    }
    let is_unsuitable = |&(instance, node): &(ResourceId, NodeId)| {
        !sheet.table.allows(node) && board.role(instance) != Some(Role::Promoted)
    };
    candidates.into_iter().filter(is_unsuitable).map(|(instance, _)| instance).collect()
}

fn may_promote(board: &Board, instance: ResourceId, node: NodeId) -> bool {
    let cluster = board.cluster;
    let is_frozen =
        cluster.options.quorum_policy() == NoQuorumPolicy::Freeze && cluster.status[instance].role < Role::Promoted;
    let is_ready = |id: ResourceId| match cluster.status[id].managed {
        true => board.location(id).is_some() && !board.entries[id].priority.is_negative() && board.available[node],
        false => board.role(id) == Some(Role::Promoted),
    };
    !is_frozen && cluster.tree.subtree(instance).all(is_ready)
}

/// An instance's own claim: the agent's score, and the constraints on the promoted role.
fn set_priority(board: &mut Board, clone: ResourceId, instance: ResourceId) {
    let Some(node) = board.location(instance) else { return };
    let mut priority = match board.role(instance) {
        None | Some(Role::Started) => agent_score(board, instance, node).unwrap_or(Score::new(-1)),
        Some(Role::Stopped | Role::Unpromoted) => Score::NEG_INFINITY,
        Some(Role::Promoted) => board.entries[instance].priority,
    };
    for location in board.constraints.locations_of(clone).filter(|location| location.for_promotion) {
        if let Ok(index) = location.scores.binary_search_by_key(&node, |&(node, _)| node) {
            priority += location.scores[index].1;
        }
    }
    board.entries[instance].priority = priority;
    if board.cluster.tree[instance].is_primitive() {
        for tie in board.entries[instance].ties.primaries.clone() {
            colocation::follow(board, instance, board.colocation(tie));
        }
    }
}

/// The claim of each node: that of its instances, and the scores of what is colocated with the promoted role.
fn node_weights(board: &mut Board, clone: ResourceId, instances: &[ResourceId]) -> Sheet {
    let cluster = board.cluster;
    let mut sheet = board.entries[clone].sheet.clone();
    for &instance in instances {
        let is_fixed = board.role(instance) == Some(Role::Promoted);
        let score = if is_fixed { Score::INFINITY } else { board.entries[instance].priority };
        if let Some(node) = board.location(instance).filter(|_| !score.is_negative()) {
            let is_healthy = !cluster.any_primitive(instance, |status| status.failed);
            let stays = cluster.status[instance].role == Role::Promoted && cluster.current_node(instance) == Some(node);
            let kept = (cluster.options.is_native() && stays && is_healthy).into();
            sheet.add(node, Weight { score, kept }, || Source::Promotion);
        }
    }
    let ties = &board.entries[clone].ties;
    for tie in ties.primaries.iter().map(|&tie| board.colocation(tie)) {
        if tie.dependent_role == Some(Role::Promoted) {
            let influence = Influence { binding: tie.score == Score::INFINITY, ..Influence::OF_DEPENDENTS };
            influence.apply_except(board, &mut sheet, tie.primary, tie, Some(clone));
        }
    }
    for tie in ties.dependents.iter().map(|&tie| board.colocation(tie)) {
        if tie.primary_role == Some(Role::Promoted) && has_influence(board, tie, clone) {
            let influence = Influence { keeps_nodes: true, ..Influence::OF_DEPENDENTS };
            influence.apply_except(board, &mut sheet, tie.dependent, tie, Some(clone));
        }
    }
    board.entries[clone].sheet = sheet.clone();
    sheet
}
