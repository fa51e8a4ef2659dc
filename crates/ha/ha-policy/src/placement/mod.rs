//! The third stage of planning: gives each primitive a node and a role.
//!
//! Resources choose one after the other, each after the primaries of its colocations. A choice is never revised.

mod board;
mod choice;
mod clones;
mod colocation;
mod influence;
mod native;
mod preferences;
mod promotion;
mod sequence;
mod table;
mod utilization;

pub use colocation::is_same_place;

use crate::cluster::Cluster;
use crate::cluster::tree::Kind;
use crate::constraints::Constraints;
use crate::ids::{IdVec, NodeId, ResourceId};
use crate::model::{NoQuorumPolicy, Role, Score};
use crate::plan::{Explanation, Source};
use board::{Board, Progress};
use choice::Chooser;
use influence::{Influence, has_influence};
use std::mem;
use table::Weight;

/// The decision for one primitive.
#[derive(Clone, Copy)]
pub struct Target {
    pub node: Option<NodeId>,
    pub role: Role,
}

pub struct Placement {
    pub targets: IdVec<ResourceId, Target>,
    pub explanations: Vec<Explanation>,
}

/// Places all resources, and explains the primitives in `explained`.
pub fn place(cluster: &Cluster, constraints: &Constraints, explained: &[ResourceId]) -> Placement {
    let mut board = Board::new(cluster, constraints);
    for &id in explained {
        board.entries[id].sheet.terms = vec![Vec::new(); cluster.nodes.all.len()];
    }
    preferences::apply(&mut board);
    for root in sequence::roots(&board) {
        place_resource(&mut board, root, None);
    }
    for &id in explained {
        if !board.explanations.contains_key(&id) {
            let explanation = Chooser::new(&board, id, None).explain(&board, id, None);
            board.explanations.insert(id, explanation);
        }
    }
    let target = |(id, entry): (ResourceId, &board::Entry)| {
        let active = if cluster.tree.is_in_promotable(id) { Role::Unpromoted } else { Role::Started };
        let role = entry.node.map_or(Role::Stopped, |_| entry.role.unwrap_or(active));
        let must_demote =
            cluster.options.quorum_policy() == NoQuorumPolicy::Demote && cluster.status[id].role >= Role::Unpromoted;
        Target { node: entry.node, role: if must_demote { role.min(Role::Unpromoted) } else { role } }
    };
    let targets = board.entries.iter().map(target).collect();
    Placement { targets, explanations: board.explanations.into_values().collect() }
}

/// Work that remains. An explicit stack keeps long chains of colocations from exhausting the call stack.
enum Job {
    Begin(ResourceId),
    /// Places the primary of the resource's colocation with this index, or goes on to the resource itself.
    NextPrimary(ResourceId, usize),
    /// Applies the colocation with this index, whose primary has been placed.
    Follow(ResourceId, usize),
    Finish(ResourceId),
}

/// Places a resource after everything that it depends on. If `root` is a clone instance, it may prefer a node.
///
/// Clones call this again for each instance. By then all their primaries have begun, so the calls nest no further.
fn place_resource(board: &mut Board, root: ResourceId, preferred: Option<NodeId>) {
    let tree = &board.cluster.tree;
    let mut jobs = vec![Job::Begin(root)];
    while let Some(job) = jobs.pop() {
        match job {
            Job::Begin(id) if board.entries[id].progress != Progress::Waiting => {}
            Job::Begin(id) => {
                match tree[id].parent.filter(|&parent| board.entries[parent].progress == Progress::Waiting) {
                    Some(parent) => jobs.push(Job::Begin(parent)),
                    None => begin(board, id, &mut jobs),
                }
            }
            Job::NextPrimary(id, index) => match board.entries[id].ties.primaries.get(index) {
                Some(&tie) => jobs.extend([Job::Follow(id, index), Job::Begin(board.colocation(tie).primary)]),
                None => jobs.push(Job::Finish(id)),
            },
            Job::Follow(id, index) => {
                if tree[id].is_primitive() {
                    follow(board, id, index);
                }
                jobs.push(Job::NextPrimary(id, index + 1));
            }
            Job::Finish(id) => {
                match tree[id].kind {
                    Kind::Primitive { .. } => finish_primitive(board, id, preferred),
                    Kind::Clone(options) => clones::place(board, id, &options),
                    Kind::Group { .. } => {}
                }
                board.entries[id].progress = Progress::Done;
            }
        }
    }
}

fn begin(board: &mut Board, id: ResourceId, jobs: &mut Vec<Job>) {
    let resource = &board.cluster.tree[id];
    board.entries[id].progress = Progress::Started;
    if resource.is_group() {
        hand_ties_to_members(board, id);
        jobs.push(Job::Finish(id));
        jobs.extend(resource.children.iter().rev().map(|&member| Job::Begin(member)));
        return;
    }
    if resource.is_promotable() {
        promotion::prefer_promotable_nodes(board, id);
    }
    jobs.push(Job::NextPrimary(id, 0));
}

/// Each member follows the one before it, so the first can stand for the group as a dependent and the last as a primary.
fn hand_ties_to_members(board: &mut Board, group: ResourceId) {
    let (members, status) = (&board.cluster.tree[group].children, &board.cluster.status);
    let Some((&first, &last)) = members.first().zip(members.last()) else { return };
    let ties = mem::take(&mut board.entries[group].ties);
    // An unmanaged member stays where it is, so it does not pass a mandatory colocation on.
    let mandatory =
        Vec::from_iter(ties.primaries.iter().copied().filter(|&tie| board.colocation(tie).score == Score::INFINITY));
    for &member in members.iter().skip_while(|&&member| status[member].managed).skip(1) {
        board.add_ties(member, &mandatory, &[]);
    }
    board.add_ties(first, &ties.primaries, &[]);
    board.add_ties(last, &[], &ties.dependents);
}

fn follow(board: &mut Board, id: ResourceId, index: usize) {
    let tie = board.colocation(board.entries[id].ties.primaries[index]);
    // Neither a wish to be apart nor a condition for promotion is a reason to stop.
    let is_advisory = tie.dependent_role == Some(Role::Promoted) || (tie.score.is_negative() && tie.score.is_finite());
    let before = is_advisory.then(|| board.entries[id].sheet.clone());
    colocation::follow(board, id, tie);
    if let Some(before) = before.filter(|_| !board.has_candidate(board.table(id))) {
        board.entries[id].sheet = before;
    }
}

fn finish_primitive(board: &mut Board, id: ResourceId, preferred: Option<NodeId>) {
    if board.is_placed(id) {
        return;
    }
    let cluster = board.cluster;
    let status = &cluster.status[id];
    let mut sheet = board.entries[id].sheet.clone();
    // Dependents cannot take away the last node, so they make no difference to a resource that has only one.
    let has_one_node =
        board.count(&sheet.table, |weight| weight != Weight::BANNED) == 1 && board.has_candidate(&sheet.table);
    if !has_one_node || sheet.is_traced() || cluster.tree[id].number.is_some() {
        for tie in board.entries[id].ties.dependents.iter().map(|&tie| board.colocation(tie)) {
            if has_influence(board, tie, tie.primary) {
                Influence::OF_DEPENDENTS.apply(board, &mut sheet, tie.dependent, tie);
            }
        }
    }
    let entry = &mut board.entries[id];
    entry.sheet = sheet;
    if entry.role == Some(Role::Stopped) || (cluster.options.stop_all && status.managed) {
        let is_configured = cluster.tree[id].meta.role_limit == Some(Role::Stopped) || cluster.options.stop_all;
        entry.sheet.ban_everywhere(if is_configured { &Source::Disabled } else { &Source::Failure });
    } else if entry.role > Some(status.role) && cluster.options.quorum_policy() == NoQuorumPolicy::Freeze {
        entry.role = Some(status.role);
    }

    let emptiest = if status.managed { utilization::ban_full_nodes(board, id) } else { None };
    let chooser = Chooser::new(board, id, preferred.or(emptiest));
    let node = if status.managed {
        chooser.best(board, id)
    } else {
        board.entries[id].role = Some(status.role);
        cluster.current_node(id)
    };
    if board.entries[id].sheet.is_traced() {
        let explanation = chooser.explain(board, id, node);
        board.explanations.insert(id, explanation);
    }
    board.assign(id, node);
}
