//! The starts, stops, promotions and demotions of each primitive.
//!
//! An active primitive that stays as it is also gets the steps of a restart, in case an order constraint calls for one.

use super::Context;
use super::graph::{Graph, Link, Need, Verb};
use crate::cluster::tree::{MultipleActive, Requires};
use crate::ids::{NodeId, ResourceId, StepId};
use crate::model::OrderAction::{self, Demote, Promote, Start, Stop};
use crate::model::{NoQuorumPolicy, Role};
use crate::plan::{Blocked, Reason, Warning};

pub fn add<'a>(context: &Context<'_, 'a>, graph: &mut Graph<'a>, id: ResourceId, warnings: &mut Vec<Warning>) {
    let (cluster, target) = (context.cluster, context.targets[id]);
    let (resource, status) = (&cluster.tree[id], &cluster.status[id]);
    let is_multiple = is_multiply_active(context, id);
    if is_multiple {
        warnings.push(Warning::MultipleActive { resource: resource.name.to_string() });
    }
    let restart = restart_reason(context, id, is_multiple);
    let spared = target.node.filter(|node| {
        is_multiple
            && !status.stop_on.contains(node)
            && resource.meta.multiple_active == MultipleActive::StopUnexpected
            && status.active.contains(node)
    });
    let stop = if target.node.is_none() { Some(stop_reason(context, id)) } else { restart.clone() };
    let mut add = |action, node, reason| add_step(context, graph, id, action, node, reason);

    for &node in status.active.iter().filter(|&&node| Some(node) != spared) {
        if status.role == Role::Promoted || status.demote_on.contains(&node) {
            let failure = status.demote_on.contains(&node).then_some(Reason::Failed);
            let change = (target.role < Role::Promoted).then_some(Reason::RoleChange);
            add(Demote, Some(node), stop.clone().or(failure).or(change));
        }
        add(Stop, Some(node), stop.clone());
    }
    let inactive = status.active.is_empty().then_some(Reason::Inactive);
    let start = add(Start, target.node, restart.clone().or(inactive).filter(|_| target.node.is_some()));
    let promoted_on = target.node.filter(|_| target.role == Role::Promoted);
    let promote = (cluster.tree.is_in_promotable(id) || promoted_on.is_some()).then(|| {
        let failure = (!status.demote_on.is_empty()).then_some(Reason::Failed);
        let change = (status.role < Role::Promoted).then_some(Reason::RoleChange);
        add(Promote, promoted_on, change.or(restart).or(failure).filter(|_| promoted_on.is_some()))
    });
    if spared.is_some() {
        graph.steps[start].implied = true;
        promote.into_iter().for_each(|promote| graph.steps[promote].implied = status.role == Role::Promoted);
    }
    if !status.managed {
        return;
    }

    let step = |action| (id, Verb::Do(action));
    graph.link_all(step(Stop), step(Start), Link::Restart);
    graph.link_all(step(Demote), step(Stop), Link::Prepares);
    graph.link_all(step(Start), step(Promote), Link::Gates);
    // Pacemaker leaves it to the next plan to promote an instance again that a constraint has restarted.
    graph.link_all(
        step(Demote),
        step(Promote),
        if cluster.options.is_native() { Link::Repeats } else { Link::Sequence },
    );
    for &node in &status.migrated_from {
        let stop = graph.add(Verb::Do(Stop), Some(id), Some(node), Some(Reason::IncompleteMigration));
        obstacle(context, id, Stop, Some(node)).into_iter().for_each(|blocked| graph.block(stop, blocked));
        graph.link(stop, start, Link::Sequence);
    }
    if target.node.is_none() && resource.number.is_none() && stop == Some(Reason::NoNode) {
        warnings.push(Warning::NoNode { resource: resource.name.to_string() });
    }
}

/// Starts are idempotent, so repeating one is a safe way to wait for it. Unlike a restart, it needs no other action.
pub fn repeat_pending_starts(context: &Context, graph: &mut Graph) {
    for (id, _) in context.cluster.status.iter().filter(|(_, status)| status.start_pending && status.managed) {
        if let Some(start) = graph.first(id, Start).filter(|&start| !graph.steps[start].is_blocked()) {
            graph.steps[start].need.get_or_insert(Need::Own(Reason::StartPending));
        }
    }
}

fn add_step<'a>(
    context: &Context<'_, 'a>,
    graph: &mut Graph<'a>,
    id: ResourceId,
    action: OrderAction,
    node: Option<NodeId>,
    reason: Option<Reason>,
) -> StepId {
    let step = graph.add_lifecycle(Verb::Do(action), id, node, reason.filter(|_| context.cluster.status[id].managed));
    obstacle(context, id, action, node).into_iter().for_each(|blocked| graph.block(step, blocked));
    step
}

fn is_multiply_active(context: &Context, id: ResourceId) -> bool {
    let (cluster, status) = (context.cluster, &context.cluster.status[id]);
    let counts = |&&node: &&NodeId| cluster.needs_fencing(id) || cluster.nodes[node].is_responsive();
    status.active.iter().filter(counts).count() > if status.half_migrated.is_some() { 2 } else { 1 }
}

/// Why an active primitive that has a node must stop and start, if it must.
fn restart_reason(context: &Context, id: ResourceId, is_multiple: bool) -> Option<Reason> {
    let (cluster, status) = (context.cluster, &context.cluster.status[id]);
    let current = cluster.current_node(id)?;
    let moves = Some(current) != context.targets[id].node;
    let demotion_suffices = !status.demote_on.is_empty() && status.stop_on.is_empty();
    [
        (status.failed && !demotion_suffices, Reason::Failed),
        (is_multiple, Reason::MultipleActive),
        (moves, Reason::Move),
        (status.half_migrated.is_some(), Reason::IncompleteMigration),
        (context.changes.restart.contains(&id), Reason::DefinitionChanged),
    ]
    .into_iter()
    .find_map(|(applies, reason)| applies.then_some(reason))
}

fn stop_reason(context: &Context, id: ResourceId) -> Reason {
    let (cluster, resource) = (context.cluster, &context.cluster.tree[id]);
    if resource.orphan {
        Reason::Orphan
    } else if resource.meta.role_limit == Some(Role::Stopped) || cluster.options.stop_all {
        Reason::Disabled
    } else if cluster.status[id].failed {
        Reason::Failed
    } else {
        Reason::NoNode
    }
}

/// What keeps an action from running regardless of other actions.
fn obstacle(context: &Context, id: ResourceId, action: OrderAction, node: Option<NodeId>) -> Option<Blocked> {
    let (cluster, status) = (context.cluster, &context.cluster.status[id]);
    let Some(node) = node else { return Some(Blocked::NoNode) };
    let is_rising = matches!(action, Start | Promote);
    let lacks_quorum = match cluster.options.quorum_policy() {
        NoQuorumPolicy::Ignore => false,
        NoQuorumPolicy::Freeze => context.targets[id].role > status.role || context.changes.restart.contains(&id),
        NoQuorumPolicy::Demote => status.role < Role::Unpromoted,
        NoQuorumPolicy::Stop | NoQuorumPolicy::Suicide => true,
    };
    if !is_rising && context.is_fenced[node] && (status.managed || status.blocked || cluster.options.is_native()) {
        None
    } else if (action == Stop && !status.managed) || (action == Start && status.blocked) {
        Some(Blocked::Unmanaged)
    } else if !cluster.nodes[node].online {
        Some(Blocked::NodeOffline)
    } else if cluster.nodes[node].pending {
        Some(Blocked::NodePending)
    } else {
        (is_rising && lacks_quorum && cluster.tree[id].meta.requires >= Requires::Quorum).then_some(Blocked::NoQuorum)
    }
}
