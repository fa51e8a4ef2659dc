//! The last stage of planning: finds the actions that lead from the observed state to the placement, and their order.

mod changes;
mod collectives;
mod devices;
mod fencing;
mod graph;
mod migration;
mod notify;
mod orders;
mod outcome;
mod primitives;
mod probes;
mod propagate;
mod sort;
mod upkeep;

pub use devices::Devices;

use crate::cluster::Cluster;
use crate::constraints::Constraints;
use crate::ids::{IdVec, NodeId, ResourceId};
use crate::placement::Target;
use crate::plan::{Action, ResourcePlan, Warning};

/// If migrations still rule each other out after this many rounds, all moving resources are restarted instead.
const MAX_MIGRATION_ROUNDS: u32 = 8;

/// What the graph is built from.
struct Context<'c, 'a> {
    cluster: &'c Cluster<'a>,
    constraints: &'c Constraints<'a>,
    targets: &'c IdVec<ResourceId, Target>,
    changes: changes::Changes<'a>,
    is_fenced: IdVec<NodeId, bool>,
}

impl Context<'_, '_> {
    /// The node of a primitive, or the one node that the members of a group share.
    fn location(&self, id: ResourceId) -> Option<NodeId> {
        let mut nodes = self.cluster.tree.primitives(id).filter_map(|primitive| self.targets[primitive].node);
        nodes.next().filter(|&first| nodes.all(|node| node == first))
    }
}

pub fn schedule<'a>(
    cluster: &Cluster<'a>,
    constraints: &Constraints<'a>,
    targets: &IdVec<ResourceId, Target>,
    warnings: &mut Vec<Warning>,
) -> (Vec<ResourcePlan>, Vec<Action>) {
    let is_fenced = fencing::targets(cluster, warnings);
    let context = &Context { cluster, constraints, targets, changes: changes::detect(cluster), is_fenced };
    let (tree, graph) = (&cluster.tree, &mut graph::Graph::new(cluster.tree.all.len()));

    // First the steps that can make others necessary or impossible. Members come before their groups and clones.
    tree.all.ids().filter(|&id| tree[id].is_primitive()).for_each(|id| primitives::add(context, graph, id, warnings));
    tree.all.ids().rev().filter(|&id| !tree[id].is_primitive()).for_each(|id| collectives::add(context, graph, id));
    fencing::add_fencing(context, graph);
    fencing::add_shutdowns(context, graph);
    let unfencing = fencing::Unfencing::add(context, graph);
    probes::add(context, graph, &unfencing);
    orders::add_constraints(context, graph);

    // A resource that turns out unable to migrate restarts its dependents, which may keep others from migrating.
    let mut migrations = migration::Migrations::candidates(context, graph);
    for round in 1.. {
        propagate::run(context, graph, migrations.starts());
        orders::separate(context, graph);
        if !migrations.drop_impossible(graph) {
            break;
        } else if round == MAX_MIGRATION_ROUNDS {
            migrations.clear();
        }
    }

    // Then the steps that only follow from what will run.
    migration::add(context, graph, migrations);
    primitives::repeat_pending_starts(context, graph);
    orders::make_room(context, graph);
    upkeep::add(context, graph);
    notify::add(context, graph);

    let sorted = sort::sort(graph);
    (outcome::resources(context, graph), outcome::actions(context, graph, sorted, warnings))
}
