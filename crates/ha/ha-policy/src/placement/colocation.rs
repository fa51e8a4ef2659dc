//! Makes a dependent follow or avoid a primary that has been placed.

use super::board::Board;
use super::table::{Table, Weight};
use crate::cluster::Cluster;
use crate::cluster::tree::Kind;
use crate::constraints::colocation::Colocation;
use crate::ids::{NodeId, ResourceId};
use crate::model::{Role, Score};
use crate::plan::Source;

/// Adjusts the scores of the primitive `dependent` or, once it has a node, its priority for promotion.
pub fn follow(board: &mut Board, dependent: ResourceId, colocation: &Colocation) {
    let mut tie = Tie { board, dependent, colocation };
    tie.with(colocation.primary);
}

/// Whether two nodes count as the same place for a colocation.
pub fn is_same_place(cluster: &Cluster, attribute: Option<&str>, a: NodeId, b: NodeId) -> bool {
    let Some(name) = attribute else { return a == b };
    match (cluster.nodes[a].attribute(name), cluster.nodes[b].attribute(name)) {
        (Some(a), Some(b)) => a.eq_ignore_ascii_case(b),
        (a, b) => a == b,
    }
}

struct Tie<'t, 'b, 'a> {
    board: &'t mut Board<'b, 'a>,
    dependent: ResourceId,
    colocation: &'t Colocation<'t>,
}

impl Tie<'_, '_, '_> {
    fn is_mandatory(&self) -> bool {
        self.colocation.score == Score::INFINITY
    }

    /// Descends at most from a clone to a group to a primitive.
    fn with(&mut self, primary: ResourceId) {
        let resource = &self.board.cluster.tree[primary];
        if !self.board.is_placed(primary) {
            return;
        }
        match resource.kind {
            Kind::Primitive { .. } => self.with_primitive(primary),
            Kind::Group { colocated: true, .. } => {
                // A mandatory dependent needs the whole group, whose last member runs only if all others do.
                let member = if self.is_mandatory() { resource.children.last() } else { resource.children.first() };
                member.into_iter().for_each(|&member| self.with_primitive(member));
            }
            Kind::Group { .. } if self.is_mandatory() => {}
            Kind::Group { .. } => resource.children.iter().for_each(|&member| self.with_primitive(member)),
            Kind::Clone(_) => self.with_clone(primary),
        }
    }

    fn with_primitive(&mut self, primary: ResourceId) {
        let (board, colocation) = (&*self.board, self.colocation);
        if board.is_placed(self.dependent) {
            let tree = &board.cluster.tree;
            let is_instance = tree[self.dependent].parent.is_some_and(|parent| tree[parent].is_promotable());
            if colocation.dependent_role >= Some(Role::Unpromoted) && is_instance {
                self.adjust_priority(primary);
            }
            return;
        }
        let attracts = !colocation.score.is_negative();
        let skips = |wanted: Option<Role>, id| wanted.is_some() && (wanted == board.entries[id].role) != attracts;
        if skips(colocation.dependent_role, self.dependent) || skips(colocation.primary_role, primary) {
            return;
        }
        let (score, chosen) = (colocation.score, &board.entries[primary]);
        let change = match chosen.node {
            None if !attracts => return,
            None => Table::uniform(Some((-score).into())),
            Some(node) if self.is_mandatory() => {
                // If the primary stays to avoid disruption, a soft preference must not keep the dependent from joining it.
                let is_wanted = board.table(self.dependent).allows(node) || chosen.weight.kept <= 0;
                Table::with(
                    Some(Weight::BANNED),
                    self.place(node, Weight { score: Score::ZERO, kept: (!is_wanted).into() }),
                )
            }
            Some(node) => Table::with(None, self.place(node, score.into())),
        };
        let table = board.table(self.dependent).plus(&change);
        if !score.is_finite() || board.has_candidate(&table) {
            self.commit(table);
        }
    }

    fn adjust_priority(&mut self, primary: ResourceId) {
        let (colocation, entries) = (self.colocation, &mut self.board.entries);
        let Some((own, theirs)) = entries[self.dependent].node.zip(entries[primary].node) else { return };
        if !is_same_place(self.board.cluster, colocation.attribute, own, theirs) {
            if colocation.score == Score::INFINITY && colocation.dependent_role == Some(Role::Promoted) {
                entries[self.dependent].priority = Score::NEG_INFINITY;
            }
        } else if colocation.primary_role.is_none_or(|role| entries[primary].role == Some(role)) {
            let is_for_unpromoted = colocation.dependent_role == Some(Role::Unpromoted);
            entries[self.dependent].priority += if is_for_unpromoted { -colocation.score } else { colocation.score };
        }
    }

    fn with_clone(&mut self, clone: ResourceId) {
        let (cluster, colocation) = (self.board.cluster, self.colocation);
        let (tree, instances) = (&cluster.tree, &cluster.tree[clone].children);
        if tree[clone].is_promotable() && colocation.primary_role.is_some() {
            if !self.board.is_placed(self.dependent) {
                return self.with_instances_in_role(clone);
            } else if colocation.dependent_role == Some(Role::Promoted) {
                if self.local_instance(clone, colocation.primary_role).is_some() {
                    self.board.entries[self.dependent].priority += colocation.score;
                } else if self.is_mandatory() {
                    self.board.entries[self.dependent].priority = Score::NEG_INFINITY;
                }
                return;
            }
        }
        let options = tree[colocation.dependent].as_clone().zip(tree[clone].as_clone());
        // Pacemaker relates an interleaved instance to one peer only, which does not keep it away from the others.
        let is_native = cluster.options.is_native();
        if !is_native && options.is_some_and(|(own, theirs)| own.interleave && own.node_max == theirs.node_max) {
            match self.local_instance(clone, None) {
                Some(instance) => self.with(instance),
                None if self.is_mandatory() => {
                    self.commit(Table::uniform(Some(Weight::BANNED)));
                    self.board.assign(self.dependent, None);
                }
                None => {}
            }
        } else if self.is_mandatory() {
            let usable = instances.iter().filter(|&&instance| {
                let is_complete = || tree.primitives(instance).all(|id| self.board.entries[id].node.is_some());
                !cluster.any_primitive(instance, |status| status.blocked) && (!is_native || is_complete())
            });
            let nodes = usable.filter_map(|&instance| Some((self.board.location(instance)?, Weight::default())));
            self.commit(self.board.table(self.dependent).plus(&Table::with(Some(Weight::BANNED), nodes)));
        } else {
            self.board.sequences.get(&clone).cloned().into_iter().flatten().for_each(|instance| self.with(instance));
        }
    }

    fn with_instances_in_role(&mut self, clone: ResourceId) {
        let (tree, colocation) = (&self.board.cluster.tree, self.colocation);
        let in_role =
            tree[clone].children.iter().filter(|&&instance| self.board.role(instance) == colocation.primary_role);
        let hosts: Vec<(NodeId, Weight)> = in_role
            .filter_map(|&instance| {
                let first = &self.board.entries[tree.primitives(instance).next()?];
                Some((self.board.location(instance)?, first.weight))
            })
            .collect();
        if !self.is_mandatory() {
            for (node, _) in hosts {
                let change = Table::with(None, self.place(node, colocation.score.into()));
                self.commit(self.board.table(self.dependent).plus(&change));
            }
        } else if colocation.dependent_role != Some(Role::Promoted) || colocation.primary_role != Some(Role::Promoted) {
            let places = hosts.into_iter().flat_map(|(node, weight)| self.place(node, weight));
            self.commit(self.board.table(self.dependent).plus(&Table::with(Some(Weight::BANNED), places)));
        }
    }

    /// The instance of `clone` on the dependent's node or, if it has none yet, on the best node that has an instance.
    fn local_instance(&self, clone: ResourceId, role: Option<Role>) -> Option<ResourceId> {
        let board = &*self.board;
        let on = |node: NodeId| {
            board.instances.get(&(clone, node))?.iter().copied().find(|&instance| {
                board.location(instance) == Some(node)
                    && !board.cluster.any_primitive(instance, |status| status.blocked)
                    && (role.is_none() || board.role(instance) == role)
            })
        };
        if let Some(node) = board.location(self.dependent) {
            return on(node);
        }
        let weights = board.table(self.dependent).dense(board.available.len());
        let hosts = weights.filter_map(|(node, weight)| {
            Some((node, weight.map(|weight| if board.available[node] { weight } else { Weight::BANNED })?))
        });
        let mut best: Option<((NodeId, Weight), ResourceId)> = None;
        for host in hosts {
            if best.is_none_or(|(best, _)| super::choice::compare(board, None, host, best).0.is_lt()) {
                best = on(host.0).map(|instance| (host, instance)).or(best);
            }
        }
        best.map(|(_, instance)| instance)
    }

    /// The nodes that count as the same place as `node`, each with this weight.
    fn place(&self, node: NodeId, weight: Weight) -> Vec<(NodeId, Weight)> {
        let (cluster, attribute) = (self.board.cluster, self.colocation.attribute);
        if attribute.is_none() {
            return vec![(node, weight)];
        }
        let nodes = cluster.nodes.all.ids().filter(|&other| is_same_place(cluster, attribute, node, other));
        nodes.map(|node| (node, weight)).collect()
    }

    fn commit(&mut self, table: Table) {
        let (constraint, primary) = (self.colocation.id, self.board.cluster.tree[self.colocation.primary].name);
        let source = || Source::Colocation { constraint: constraint.to_string(), primary: primary.to_string() };
        self.board.entries[self.dependent].sheet.replace(table, source);
    }
}
