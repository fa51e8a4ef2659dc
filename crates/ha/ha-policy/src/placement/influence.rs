//! Lets the preferences of colocated resources affect a resource that is about to be placed.
//!
//! A primary is placed before its dependents, so it must choose a node that suits them, too. Their scores are added to
//! its own, scaled by the scores of the colocations, and so are those of their dependents in turn.

use super::board::Board;
use super::table::{Sheet, Table, Weight};
use crate::constraints::colocation::Colocation;
use crate::ids::{NodeId, ResourceId};
use crate::model::{Role, Score};
use crate::plan::Source;
use std::collections::{BTreeMap, BTreeSet};

/// A resource counts once for each path that leads to it, and paths can multiply exponentially. After this many
/// visits, each further resource counts only once.
const MAX_REPEATED_VISITS: usize = 2000;

/// Along a chain, each resource visits all later ones. After this many visits in one plan, only the nearest count.
const MAX_VISITS_PER_PLAN: usize = 2_000_000;
const NEAREST: usize = 8;

#[derive(Clone, Copy)]
pub struct Influence {
    /// Follows colocations from dependent to primary instead of the other way.
    pub towards_primaries: bool,
    /// Never makes a node ineligible. A clone must not give up an instance for the sake of a dependent.
    pub keeps_nodes: bool,
    /// Applies the scores of the first resource even if they leave no node.
    pub binding: bool,
}

struct Visit {
    resource: ResourceId,
    /// The number of the resource's colocations that have been followed.
    followed: usize,
    /// The score of the colocation that led here, as it affects the resource being placed.
    score: Score,
}

/// Whether a dependent has a say in where `primary` goes.
pub fn has_influence(board: &Board, colocation: &Colocation, primary: ResourceId) -> bool {
    let is_disabled = board.cluster.status[colocation.dependent].role_limit == Some(Role::Stopped);
    (colocation.influence || board.cluster.status[primary].active.is_empty())
        && !(is_disabled && board.cluster.options.is_native())
}

impl Influence {
    pub const OF_DEPENDENTS: Influence = Influence { towards_primaries: false, keeps_nodes: false, binding: false };

    /// Adds to `sheet` the scores of `start`, which `colocation` leads to, and of the resources beyond it.
    pub fn apply(self, board: &Board, sheet: &mut Sheet, start: ResourceId, colocation: &Colocation) {
        self.apply_except(board, sheet, start, colocation, None);
    }

    /// Does not follow colocations that lead to `except`.
    pub fn apply_except(
        self,
        board: &Board,
        sheet: &mut Sheet,
        start: ResourceId,
        colocation: &Colocation,
        except: Option<ResourceId>,
    ) {
        let tree = &board.cluster.tree;
        let mut on_path = BTreeSet::from_iter(except);
        let mut path: Vec<Visit> = Vec::new();
        let mut next = Some((start, colocation, colocation.score));
        let mut visits = 0;
        loop {
            if let Some((resource, colocation, score)) = next.take().filter(|next| !on_path.contains(&next.0)) {
                let binding = self.binding && visits == 0;
                // The first member of a group carries the group's scores, and leads to the other members.
                let first_member = tree[resource].children.first().filter(|_| tree[resource].is_group());
                if let Some(&member) = first_member {
                    next = Some((member, colocation, score));
                } else {
                    visits += 1;
                    board.visits.update(|visits| visits + 1);
                    if !self.merge(board, sheet, resource, colocation, score, binding) {
                        continue;
                    }
                }
                on_path.insert(resource);
                path.push(Visit { resource, followed: 0, score });
                continue;
            }
            let is_exhausted = visits >= NEAREST && board.visits.get() >= MAX_VISITS_PER_PLAN;
            let Some(visit) = path.last_mut().filter(|_| !is_exhausted) else { return };
            // Pacemaker sees the dependents of a group only once the group has handed them to its last member.
            let is_hidden =
                !self.towards_primaries && tree[visit.resource].is_group() && !board.cluster.options.is_native();
            let holder = tree[visit.resource].children.last().filter(|_| is_hidden).unwrap_or(&visit.resource);
            let ties = &board.entries[*holder].ties;
            let Some(&id) = if self.towards_primaries { &ties.primaries } else { &ties.dependents }.get(visit.followed)
            else {
                if visits < MAX_REPEATED_VISITS {
                    on_path.remove(&visit.resource);
                }
                path.pop();
                continue;
            };
            visit.followed += 1;
            let colocation = board.colocation(id);
            let Some(score) = onward_score(board, visit.score, colocation.score) else { continue };
            if self.towards_primaries {
                next = Some((colocation.primary, colocation, score));
            } else if has_influence(board, colocation, colocation.primary) {
                next = Some((colocation.dependent, colocation, score));
            }
        }
    }

    /// Returns false if the scores of `other` would leave no node, in which case only a binding change is made.
    fn merge(
        self,
        board: &Board,
        sheet: &mut Sheet,
        other: ResourceId,
        colocation: &Colocation,
        score: Score,
        binding: bool,
    ) -> bool {
        let by_place = colocation.attribute.map(|attribute| best_by_attribute(board, board.table(other), attribute));
        let theirs = by_place.as_ref().unwrap_or(board.table(other));
        let sum = |own: Weight, theirs: Option<Weight>| match theirs.unwrap_or(Weight::BANNED) {
            // That a resource cannot run on a node does not attract one that must avoid it.
            theirs if score.is_negative() && !theirs.is_allowed() => own,
            theirs => own + theirs.scaled(score, board.cluster.options.is_native()),
        };
        let is_spared = |own: Weight, sum: Weight| self.keeps_nodes && own.is_allowed() && !sum.is_allowed();
        let mut table = sheet.table.zip(theirs, |own, theirs| {
            let (own, sum) = (own?, sum(own?, theirs));
            Some(if is_spared(own, sum) && own.score == Score::ZERO { own } else { sum })
        });
        let leaves_a_node = board.has_candidate(&table);
        if self.keeps_nodes {
            let lowest = |own: Weight| Weight { score: Score::new(1), kept: own.kept };
            table = sheet.table.zip(&table, |own, sum| Some(if is_spared(own?, sum?) { lowest(own?) } else { sum? }));
        }
        if leaves_a_node || binding {
            let resource = &board.cluster.tree[other];
            sheet.replace(table, || Source::Dependent {
                constraint: colocation.id.to_string(),
                resource: resource.label(),
            });
        }
        leaves_a_node
    }
}

/// The strength of a colocation that is reached through one of strength `so_far`, or `None` if it does not count.
fn onward_score(board: &Board, so_far: Score, next: Score) -> Option<Score> {
    if !board.cluster.options.is_native() {
        return Some(if so_far.is_negative() { -next } else { next });
    }
    // A chain is as weak as its links together, so nothing mandatory passes through a soft one. That two resources
    // avoid the same third says nothing about each other.
    (!so_far.is_negative() || !next.is_negative()).then(|| Weight::from(so_far).scaled(next, true).score)
}

/// Gives each node the best weight among the available nodes that have the same value of an attribute.
fn best_by_attribute(board: &Board, table: &Table, attribute: &str) -> Table {
    let nodes = &board.cluster.nodes;
    let place = |node: NodeId| nodes[node].attribute(attribute).map(str::to_ascii_lowercase);
    let mut best: BTreeMap<Option<String>, Option<Weight>> = BTreeMap::new();
    for (node, weight) in table.dense(nodes.all.len()).filter(|&(node, _)| board.available[node]) {
        let best = best.entry(place(node)).or_default();
        *best = weight.max(*best);
    }
    Table::with(None, nodes.all.ids().filter_map(|node| Some((node, (*best.get(&place(node))?)?))))
}
