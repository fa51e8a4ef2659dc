//! What the native rules add to the choice among nodes with equal scores: spare nodes.
//!
//! The cost of disruption is part of [`super::table::Weight`].

use super::board::Load;
use crate::cluster::Cluster;
use crate::constraints::Constraints;
use crate::ids::{IdVec, NodeId, ResourceId};
use crate::model::Score;
use crate::model::value::is_true;
use crate::plan::Decision;
use std::cmp::Ordering;
use std::collections::BTreeSet;

/// Why a resource needs a node.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Occasion {
    /// It has lost its node, or cannot have the one that it prefers. An idle spare comes first.
    Failover,
    /// It starts while a regular node is missing, and may have run there. Spares count as regular nodes.
    Shortage,
    /// It starts in a complete cluster. Marked spares come last.
    Start,
}

/// Empty under Pacemaker's rules.
#[derive(Default)]
pub struct Spares {
    nodes: IdVec<NodeId, bool>,
    /// Whether the configuration names the spares. Otherwise they are the nodes that nothing prefers.
    marked: bool,
    is_regular_node_missing: bool,
    /// The top-level resources that a failure keeps from a node, or that prefer a node that is unavailable.
    displaced: BTreeSet<ResourceId>,
}

impl Spares {
    pub fn new(cluster: &Cluster, constraints: &Constraints) -> Spares {
        let (nodes, tree) = (&cluster.nodes, &cluster.tree);
        if !cluster.options.is_native() {
            return Spares { nodes: IdVec::filled(false, nodes.all.len()), ..Spares::default() };
        }
        let mut displaced: BTreeSet<ResourceId> = cluster.findings.bans.iter().map(|ban| tree[ban.0].top).collect();
        let mut preferred = IdVec::filled(false, nodes.all.len());
        for location in &constraints.locations {
            // Clones and fence devices run beside the services, on spares as well.
            let resource = &tree[location.resource];
            if resource.is_clone() || resource.is_fence_device() || location.for_promotion {
                continue;
            }
            // A rule that gives all nodes the same score prefers none of them.
            let covers_all = location.scores.len() == nodes.all.len();
            let floor = location.scores.iter().map(|&(_, score)| score).min().filter(|_| covers_all);
            for &(node, _) in location.scores.iter().filter(|&&(_, score)| score > Score::ZERO && Some(score) > floor) {
                preferred[node] = true;
                displaced.extend((!nodes[node].is_available()).then_some(resource.top));
            }
        }
        let marks: IdVec<NodeId, bool> =
            nodes.all.values().map(|node| node.attribute("spare").is_some_and(is_true)).collect();
        let marked = marks.values().any(|&is_spare| is_spare);
        let has_preferences = preferred.values().any(|&is_preferred| is_preferred);
        let is_implied = |node: NodeId| has_preferences && !preferred[node] && nodes[node].attribute("spare").is_none();
        let spares: IdVec<NodeId, bool> = if marked { marks } else { nodes.all.ids().map(is_implied).collect() };
        let is_regular_node_missing = nodes.all.iter().any(|(id, node)| !spares[id] && !node.is_available());
        Spares { nodes: spares, marked, is_regular_node_missing, displaced }
    }

    pub fn is_spare(&self, node: NodeId) -> bool {
        self.nodes[node]
    }

    pub fn occasion(&self, cluster: &Cluster, id: ResourceId) -> Occasion {
        let resource = &cluster.tree[id];
        let holder = if resource.number.is_some() { id } else { resource.top };
        if !cluster.status[holder].active.is_empty() || self.displaced.contains(&holder) {
            Occasion::Failover
        } else if self.is_regular_node_missing {
            Occasion::Shortage
        } else {
            Occasion::Start
        }
    }

    /// `Less` if `a` is the better node, or `None` if spares make no difference.
    pub fn compare(
        &self,
        loads: &IdVec<NodeId, Load>,
        occasion: Occasion,
        a: NodeId,
        b: NodeId,
    ) -> Option<(Ordering, Decision)> {
        let is_idle_spare = |node: NodeId| self.nodes[node] && loads[node].services == 0;
        let decided = match occasion {
            Occasion::Failover => (is_idle_spare(b).cmp(&is_idle_spare(a)), Decision::Spare),
            Occasion::Start if self.marked => (self.nodes[a].cmp(&self.nodes[b]), Decision::SpareReserved),
            Occasion::Start | Occasion::Shortage => return None,
        };
        decided.0.is_ne().then_some(decided)
    }
}
