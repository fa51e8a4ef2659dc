//! Distributes the instances of a clone over the nodes.

use super::board::{Board, Entry, Progress};
use super::influence::{Influence, has_influence};
use super::table::{Sheet, Table, Weight};
use super::{place_resource, promotion};
use crate::cluster::tree::CloneOptions;
use crate::ids::{NodeId, ResourceId};
use crate::model::Score;
use crate::plan::Source;
use std::cmp::Reverse;
use std::collections::BTreeMap;

/// Places the instances of a clone whose primaries have been placed.
pub fn place(board: &mut Board, clone: ResourceId, options: &CloneOptions) {
    let mut sheet = board.entries[clone].sheet.clone();
    for tie in board.entries[clone].ties.dependents.iter().map(|&tie| board.colocation(tie)) {
        if has_influence(board, tie, clone) {
            Influence { keeps_nodes: true, ..Influence::OF_DEPENDENTS }.apply(board, &mut sheet, tie.dependent, tie);
        }
    }
    board.entries[clone].sheet = sheet;

    let mut instances = board.cluster.tree[clone].children.clone();
    instances.sort_by_cached_key(|&instance| seniority(board, instance));
    Distributor::new(board, clone, options).distribute(&instances);
    if options.promotable {
        promotion::choose_roles(board, clone, options, &instances);
    }
    board.sequences.insert(clone, instances);
}

/// Sorts first the instances that have the best claim to stay as they are.
pub fn seniority(board: &Board, instance: ResourceId) -> impl Ord + use<> {
    let cluster = board.cluster;
    let (status, clone) = (&cluster.status[instance], cluster.tree[instance].top);
    let home = cluster.current_node(instance).filter(|&node| board.table(instance).allows(node));
    let at_home = home.map(|node| {
        let has_failed = cluster.any_primitive(instance, |status| status.failed);
        (!board.available[node], has_failed, Reverse(colocation_weight(board, clone, node)))
    });
    let (priority, number) = (Reverse(board.entries[instance].priority), cluster.tree[instance].number);
    let is_banned = home.is_none() && !status.active.is_empty();
    (status.active.len() > 1, is_banned, priority, home.is_none(), at_home, number)
}

/// How much the resources that are colocated with a clone want a node.
fn colocation_weight(board: &Board, clone: ResourceId, node: NodeId) -> Option<Weight> {
    let mut sheet = Sheet { table: Table::with(None, [(node, Weight::default())]), terms: Vec::new() };
    let binding = Influence { binding: true, ..Influence::OF_DEPENDENTS };
    let ties = &board.entries[clone].ties;
    for tie in ties.primaries.iter().map(|&tie| board.colocation(tie)) {
        binding.apply(board, &mut sheet, tie.primary, tie);
    }
    for tie in ties.dependents.iter().map(|&tie| board.colocation(tie)).filter(|tie| has_influence(board, tie, clone)) {
        Influence { keeps_nodes: true, ..binding }.apply(board, &mut sheet, tie.dependent, tie);
    }
    sheet.table.get(node)
}

struct Distributor<'d, 'b, 'a> {
    board: &'d mut Board<'b, 'a>,
    clone: ResourceId,
    options: &'d CloneOptions<'d>,
    /// The number of available nodes that the clone has opted in to.
    nodes: u32,
    placed: u32,
    /// Bans the nodes that have all the instances that they may have.
    full: Table,
    /// Under the native rules, the healthy anonymous instances that may stay but prefer another node, by their node.
    residents: BTreeMap<NodeId, ResourceId>,
}

impl<'d, 'b, 'a> Distributor<'d, 'b, 'a> {
    fn new(board: &'d mut Board<'b, 'a>, clone: ResourceId, options: &'d CloneOptions) -> Self {
        let nodes = board.count(board.table(clone), |_| true) as u32;
        let full = Table::uniform((options.node_max == 0).then_some(Weight::BANNED));
        Distributor { board, clone, options, nodes, placed: 0, full, residents: BTreeMap::new() }
    }

    fn count_on(&self, node: NodeId) -> u32 {
        self.board.instances.get(&(self.clone, node)).map_or(0, |instances| instances.len() as u32)
    }

    /// Active instances get the first chance to keep their nodes, so that new ones do not displace them.
    fn distribute(&mut self, instances: &[ResourceId]) {
        let cluster = self.board.cluster;
        // Pacemaker's rules move instances to even out their numbers.
        let even_share = self.options.max.checked_div(self.nodes).unwrap_or(0).max(1);
        let share = if cluster.options.is_native() { self.options.node_max } else { even_share };
        let mut drawn_away = Vec::new();
        for &instance in instances {
            let Some(home) = cluster.current_node(instance) else { continue };
            let has_failed = cluster.status[instance].failed;
            if self.placed < self.options.max
                && !has_failed
                && self.board.available[home]
                && self.count_on(home) < share
            {
                self.try_place(instance, Some(home));
                let may_stay = !self.board.is_placed(instance) && self.board.table(instance).allows(home);
                if may_stay && cluster.options.is_native() && !cluster.tree[instance].unique {
                    self.residents.insert(home, instance);
                    drawn_away.push(instance);
                }
            }
        }
        // Anonymous instances are interchangeable, so a better node goes to one that has to start anyway, and
        // otherwise to the one with the weakest claim to stay.
        let others = instances.iter().filter(|instance| !drawn_away.contains(instance));
        for &instance in others.chain(drawn_away.iter().rev()) {
            if let Some(home) = cluster.current_node(instance).filter(|_| drawn_away.contains(&instance)) {
                self.offer_to_resident(home);
            }
            while !self.board.is_placed(instance) && self.placed < self.options.max {
                let Some(occupied) = self.try_place(instance, None) else { break };
                self.offer_to_resident(occupied);
            }
            if !self.board.is_placed(instance) && self.placed >= self.options.max {
                self.board.edit_subtree(instance, |sheet| sheet.ban_everywhere(&Source::CloneLimit));
                for id in cluster.tree.subtree(instance) {
                    self.board.assign(id, None);
                }
            }
        }
    }

    /// Gives an instance its last chance to stay, now that the nodes that it prefers may be full.
    fn offer_to_resident(&mut self, node: NodeId) {
        if let Some(resident) = self.residents.remove(&node).filter(|_| self.placed < self.options.max) {
            self.try_place(resident, Some(node));
        }
    }

    /// If the instance chooses a node other than `only`, or one that has a resident, it remains unplaced and that
    /// node is returned.
    fn try_place(&mut self, instance: ResourceId, only: Option<NodeId>) -> Option<NodeId> {
        let tree = &self.board.cluster.tree;
        self.inherit_ties(instance);
        if only.is_some_and(|node| !self.board.table(instance).allows(node)) {
            return None;
        }
        let closed = self.board.table(self.clone).zip(&Table::default(), |weight, _| match weight {
            Some(weight) if weight.is_allowed() => None,
            Some(weight) if self.board.cluster.options.is_native() => {
                (only.is_none() || weight == Weight::BANNED).then_some(weight)
            }
            weight => weight.or(Some(Weight::BANNED)),
        });
        self.board.edit_subtree(instance, |sheet| {
            sheet.replace(sheet.table.zip(&closed, |own, closed| own.and(closed).or(own)), || Source::CloneBanned);
            sheet.replace(sheet.table.plus(&self.full), || Source::CloneLimit);
        });

        let is_tentative = only.is_some() || !self.residents.is_empty();
        let saved =
            is_tentative.then(|| Vec::from_iter(tree.subtree(instance).map(|id| (id, self.board.entries[id].clone()))));
        place_resource(self.board, instance, only);
        let first = tree.primitives(instance).next();
        let node = first.and_then(|first| self.board.entries[first].node)?;
        if only.map_or(self.residents.contains_key(&node), |only| only != node) {
            for (id, entry) in saved.into_iter().flatten() {
                self.board.release(id);
                self.board.entries[id] = Entry { progress: Progress::Waiting, ..entry };
            }
            return Some(node);
        }
        self.placed += 1;
        self.board.instances.entry((self.clone, node)).or_default().push(instance);
        if self.count_on(node) >= self.options.node_max {
            self.full.set(node, Weight::BANNED);
        }
        None
    }

    /// If every node gets an instance anyway, colocations that merely attract make no difference.
    fn inherit_ties(&mut self, instance: ResourceId) {
        let (board, has_choice) = (&*self.board, self.options.max < self.nodes);
        let mut ties = board.entries[self.clone].ties.clone();
        ties.primaries.retain(|&tie| {
            let score = board.colocation(tie).score;
            has_choice || score.is_negative() || score == Score::INFINITY
        });
        ties.dependents.retain(|&tie| {
            let tie = board.colocation(tie);
            (has_choice || tie.score.is_negative()) && has_influence(board, tie, instance)
        });
        self.board.add_ties(instance, &ties.primaries, &ties.dependents);
    }
}
