//! The sequence in which the top-level resources choose their nodes.

use super::board::Board;
use super::influence::Influence;
use super::table::{Sheet, Table, Weight};
use crate::cluster::options::Strategy;
use crate::ids::{NodeId, ResourceId};
use crate::model::Score;
use std::cmp::{Ordering, Reverse};

/// Priority always comes first.
pub fn roots(board: &Board) -> Vec<ResourceId> {
    let cluster = board.cluster;
    let mut roots = cluster.tree.roots.clone();
    if cluster.options.strategy != Strategy::Default {
        sort_by_scores(board, &mut roots);
    }
    if cluster.options.is_native() {
        // Resources that have a place to be go first, so that the others see the true load of each node.
        roots.sort_by_cached_key(|&root| {
            let stays = cluster.status[root]
                .active
                .iter()
                .any(|&node| board.available[node] && board.table(root).get(node) != Some(Weight::BANNED));
            let has_preference = board.count(board.table(root), |weight| weight.score > Score::ZERO) > 0;
            Reverse((cluster.tree[root].meta.priority, stays, has_preference))
        });
    }
    roots
}

/// Capacity is scarce, so the resources that want their nodes most are served first.
fn sort_by_scores(board: &Board, roots: &mut [ResourceId]) {
    let cluster = board.cluster;
    let mut nodes: Vec<NodeId> = cluster.nodes.all.ids().collect();
    nodes.sort_by_key(|&node| !board.available[node]);
    let mut ranked: Vec<_> = roots
        .iter()
        .map(|&root| {
            let table = with_primaries(board, root);
            let at_home = cluster.current_node(root).and_then(|node| table.get(node)).unwrap_or(Weight::BANNED);
            (Reverse((cluster.tree[root].meta.priority, at_home)), table, root)
        })
        .collect();
    let by_nodes = |a: &Table, b: &Table| {
        let weight = |table: &Table, node| table.get(node).unwrap_or(Weight::BANNED);
        let mut orders = nodes.iter().map(|&node| weight(b, node).cmp(&weight(a, node)));
        if a == b { Ordering::Equal } else { orders.find(|order| order.is_ne()).unwrap_or(Ordering::Equal) }
    };
    ranked.sort_by(|a, b| a.0.cmp(&b.0).then_with(|| by_nodes(&a.1, &b.1)));
    roots.iter_mut().zip(ranked).for_each(|(slot, (_, _, root))| *slot = root);
}

/// The scores of a resource together with those of everything that it depends on.
fn with_primaries(board: &Board, root: ResourceId) -> Table {
    let resource = &board.cluster.tree[root];
    let last_member = resource.children.last().copied().filter(|_| resource.is_group());
    let mut sheet = Sheet { table: board.table(last_member.unwrap_or(root)).clone(), terms: Vec::new() };
    let influence = Influence { towards_primaries: true, ..Influence::OF_DEPENDENTS };
    for &id in last_member.into_iter().chain([root]).flat_map(|id| &board.entries[id].ties.primaries) {
        influence.apply(board, &mut sheet, board.colocation(id).primary, board.colocation(id));
    }
    sheet.table
}
