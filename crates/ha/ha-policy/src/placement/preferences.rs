//! The scores that do not depend on where other resources go: locations, stickiness, node health and bans.

use super::board::Board;
use super::table::{Table, Weight};
use crate::cluster::Cluster;
use crate::cluster::nodes::Node;
use crate::cluster::options::HealthScores;
use crate::cluster::tree::Kind;
use crate::ids::{NodeId, ResourceId};
use crate::model::{Discovery, Score};
use crate::plan::Source;
use std::collections::BTreeMap;

pub fn apply(board: &mut Board) {
    let cluster = board.cluster;
    if cluster.options.symmetric {
        let scored = cluster.nodes.all.iter().filter(|(_, node)| node.score != Score::ZERO);
        let base = Table::with(Some(Weight::default()), scored.map(|(id, node)| (id, node.score.into())));
        board.entries.values_mut().for_each(|entry| entry.sheet.replace(base.clone(), || Source::NodeScore));
    }
    apply_locations(board);
    apply_health(board);
    for (id, node, source) in &cluster.findings.bans {
        board.edit_subtree(*id, |sheet| match node {
            Some(node) => sheet.add(*node, Weight::BANNED, || source.clone()),
            None => sheet.ban_everywhere(source),
        });
    }
    for (id, _) in cluster.tree.all.iter().filter(|(_, resource)| resource.is_primitive()) {
        apply_current_state(board, id);
    }
    apply_exclusive_discovery(board);
}

fn apply_locations(board: &mut Board) {
    let tree = &board.cluster.tree;
    for location in board.constraints.locations.iter().filter(|location| !location.for_promotion) {
        for id in tree.subtree(location.resource) {
            // The members of a group pass their scores to the first one, so a score must be given only once.
            let follows = tree[id].parent.filter(|_| id != location.resource).is_some_and(|parent| {
                matches!(tree[parent].kind, Kind::Group { colocated: true, .. }) && tree[parent].children[0] != id
            });
            let sheet = &mut board.entries[id].sheet;
            for &(node, score) in &location.scores {
                if !follows {
                    sheet.add(node, score.into(), || Source::Location { constraint: location.id.to_string() });
                } else if sheet.table.get(node).is_none() {
                    sheet.table.set(node, Weight::default());
                }
            }
        }
    }
}

fn apply_health(board: &mut Board) {
    let Cluster { options, nodes, tree, .. } = board.cluster;
    let Some(scores) = options.health else { return };
    let health = nodes.all.iter().map(|(id, node)| (id, health_of(node, scores)));
    for (node, health) in health.filter(|&(_, health)| health != Score::ZERO) {
        for &root in tree.roots.iter().filter(|&&root| !(health.is_negative() && tree[root].meta.allow_unhealthy_nodes))
        {
            for id in tree.subtree(root) {
                let follows =
                    tree[id].parent.is_some_and(|parent| tree[parent].is_group() && tree[parent].children[0] != id);
                board.entries[id].sheet.add(node, if follows { Score::ZERO } else { health }.into(), || Source::Health);
            }
        }
    }
}

fn health_of(node: &Node, scores: HealthScores) -> Score {
    let indicators = node.attributes.iter().filter(|(name, _)| name.starts_with("#health"));
    let values = indicators.map(|(_, value)| match &*value.to_ascii_lowercase() {
        "red" => scores.red,
        "yellow" => scores.yellow,
        "green" => scores.green,
        number => Score::parse_lossy(number),
    });
    values.fold(scores.base, |sum, value| sum + value)
}

fn apply_current_state(board: &mut Board, id: ResourceId) {
    let cluster = board.cluster;
    let (resource, status, sheet) = (&cluster.tree[id], &cluster.status[id], &mut board.entries[id].sheet);
    if !status.managed {
        status.active.iter().for_each(|&node| sheet.add(node, Score::INFINITY.into(), || Source::Unmanaged));
    } else if resource.orphan {
        sheet.ban_everywhere(&Source::Orphan);
    } else if let [node] = status.active[..]
        && sheet.table.get(node).is_some()
    {
        let weight = Weight { score: resource.meta.stickiness, kept: cluster.options.is_native().into() };
        if weight != Weight::default() {
            sheet.add(node, weight, || Source::Stickiness);
        }
    }
}

/// A resource whose discovery is exclusive to some nodes must not run on the others.
fn apply_exclusive_discovery(board: &mut Board) {
    let mut exclusive: BTreeMap<ResourceId, Vec<NodeId>> = BTreeMap::new();
    for location in board.constraints.locations.iter().filter(|location| location.discovery == Discovery::Exclusive) {
        exclusive.entry(location.resource).or_default().extend(location.scores.iter().map(|&(node, _)| node));
    }
    for (id, nodes) in exclusive {
        let mask = Table::with(Some(Weight::BANNED), nodes.into_iter().map(|node| (node, Weight::default())));
        board.edit_subtree(id, |sheet| sheet.replace(sheet.table.plus(&mask), || Source::ExclusiveDiscovery));
    }
}
