//! Chooses the node for a primitive whose scores are final, and explains the choice.

use super::board::Board;
use super::native::Occasion;
use super::table::Weight;
use crate::cluster::options::Strategy;
use crate::ids::{Id, NodeId, ResourceId};
use crate::model::Score;
use crate::plan::{Decision, Explanation, NodeScore, Source, Term};
use std::cmp::Ordering;

/// What the tie-breakers know about the resource.
#[derive(Clone, Copy)]
pub struct Chooser {
    current: Option<NodeId>,
    /// Whether the current node wins a tie of positive scores regardless of load.
    is_loyal: bool,
    preferred: Option<NodeId>,
    /// Set only under the native rules.
    occasion: Option<Occasion>,
}

type Candidate = (NodeId, Weight);

/// `Less` if `a` is the better node, with the criterion that decides.
pub fn compare(board: &Board, chooser: Option<Chooser>, a: Candidate, b: Candidate) -> (Ordering, Decision) {
    let ((a, weight), (b, other)) = (a, b);
    if weight != other {
        let by_score =
            weight.kept == other.kept || (weight.score == Score::INFINITY) != (other.score == Score::INFINITY);
        return (other.cmp(&weight), if by_score { Decision::Score } else { Decision::Disruption });
    }
    let favour = |node: Option<NodeId>| (node == Some(b)).cmp(&(node == Some(a)));
    let current = favour(chooser.and_then(|chooser| chooser.current));
    let preferred = favour(chooser.and_then(|chooser| chooser.preferred));
    if preferred.is_ne() {
        return (preferred, if preferred == current { Decision::CurrentNode } else { Decision::Capacity });
    }
    if current.is_ne() && weight.score > Score::ZERO && chooser.is_some_and(|chooser| chooser.is_loyal) {
        return (current, Decision::CurrentNode);
    }
    let occasion = chooser.and_then(|chooser| chooser.occasion);
    if let Some(decided) = occasion.and_then(|occasion| board.spares.compare(&board.loads, occasion, a, b)) {
        return decided;
    }
    let strategy = board.cluster.options.strategy;
    if strategy == Strategy::Minimal {
        return (a.cmp(&b), Decision::Name);
    }
    let capacity = if strategy == Strategy::Balanced { board.capacity.compare(a, b) } else { Ordering::Equal };
    let (load_a, load_b) = (&board.loads[a], &board.loads[b]);
    let services = if occasion.is_some() { load_a.services.cmp(&load_b.services) } else { Ordering::Equal };
    [
        (capacity, Decision::Capacity),
        (services, Decision::Load),
        (board.spares.is_spare(a).cmp(&board.spares.is_spare(b)), Decision::SpareReserved),
        (load_a.primitives.cmp(&load_b.primitives), Decision::Load),
        (current, Decision::CurrentNode),
    ]
    .into_iter()
    .find(|(order, _)| order.is_ne())
    .unwrap_or((a.cmp(&b), Decision::Name))
}

impl Chooser {
    /// `preferred` wins any tie of scores.
    pub fn new(board: &Board, id: ResourceId, preferred: Option<NodeId>) -> Chooser {
        let (cluster, resource) = (board.cluster, &board.cluster.tree[id]);
        let is_unique_instance =
            resource.unique && resource.parent.is_some_and(|parent| cluster.tree[parent].is_clone());
        let occasion = cluster.options.is_native().then(|| board.spares.occasion(cluster, id));
        Chooser { current: cluster.current_node(id), is_loyal: !is_unique_instance, preferred, occasion }
    }

    pub fn best(self, board: &Board, id: ResourceId) -> Option<NodeId> {
        let table = board.table(id);
        let eligible = |(node, weight): (NodeId, Option<Weight>)| {
            weight.filter(|weight| board.available[node] && weight.is_allowed()).map(|weight| (node, weight))
        };
        let order = |&a: &Candidate, &b: &Candidate| compare(board, Some(self), a, b).0;
        let best_listed = table.listed().filter_map(eligible).min_by(order);
        let best = match table.rest.filter(|rest| rest.is_allowed()) {
            Some(rest) if best_listed.is_none_or(|(_, weight)| weight <= rest) => {
                table.dense(board.available.len()).filter_map(eligible).min_by(order)
            }
            _ => best_listed,
        };
        best.map(|(node, _)| node)
    }

    /// Must be called before the resource is assigned, while the loads are those that decided.
    pub fn explain(self, board: &Board, id: ResourceId, winner: Option<NodeId>) -> Explanation {
        let (cluster, sheet) = (board.cluster, &board.entries[id].sheet);
        let weight_of =
            |node: NodeId| sheet.table.get(node).filter(|_| board.available[node]).unwrap_or(Weight::BANNED);
        let order = |a: NodeId, b: NodeId| compare(board, Some(self), (a, weight_of(a)), (b, weight_of(b)));
        let others = || cluster.nodes.all.ids().filter(|&node| Some(node) != winner);
        let runner_up = others().filter(|&node| weight_of(node).is_allowed()).min_by(|&a, &b| order(a, b).0);
        let mut ranking: Vec<NodeId> = cluster.nodes.all.ids().collect();
        ranking
            .sort_by_key(|&node| (Some(node) != winner, Some(node) != runner_up, std::cmp::Reverse(weight_of(node))));

        let score_of = |node: NodeId| {
            let mut terms = sheet.terms.get(node.index()).cloned().unwrap_or_default();
            let bans =
                [sheet.table.get(node).is_none().then_some(Source::NotOptedIn), cluster.nodes[node].unavailability()];
            terms.extend(bans.into_iter().flatten().map(|source| Term { source, score: Score::NEG_INFINITY }));
            let (weight, load) = (weight_of(node), &board.loads[node]);
            NodeScore {
                node: cluster.nodes[node].name.to_string(),
                total: weight.score,
                terms,
                eligible: weight.is_allowed(),
                moves_avoided: weight.kept,
                spare: board.spares.is_spare(node),
                load: if cluster.options.is_native() { load.services } else { load.primitives },
            }
        };
        let name = |node: NodeId| cluster.nodes[node].name.to_string();
        Explanation {
            instance: cluster.instance(id),
            nodes: ranking.into_iter().map(score_of).collect(),
            winner: winner.map(name),
            runner_up: runner_up.map(name),
            decided_by: match (winner, runner_up) {
                _ if !cluster.status[id].managed => Decision::Unmanaged,
                (None, _) => Decision::NoNode,
                (Some(_), None) => Decision::OnlyNode,
                (Some(winner), Some(runner_up)) => order(winner, runner_up).1,
            },
            promotion_score: None,
        }
    }
}
