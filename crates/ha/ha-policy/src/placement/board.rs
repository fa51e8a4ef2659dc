//! The state of a placement in progress.

use super::table::{Sheet, Table, Weight};
use crate::cluster::Cluster;
use crate::constraints::Constraints;
use crate::constraints::colocation::{Colocation, Ties};
use crate::ids::{ColocationId, IdVec, NodeId, ResourceId};
use crate::model::{Role, Score};
use crate::plan::Explanation;
use std::cell::Cell;
use std::collections::BTreeMap;

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Progress {
    Waiting,
    /// The resource's primaries are being placed. Meeting it again means that colocations form a cycle.
    Started,
    Done,
}

#[derive(Clone)]
pub struct Entry {
    pub sheet: Sheet,
    /// Starts as configured. A group or clone hands its colocations to its members when its turn comes.
    pub ties: Ties,
    pub progress: Progress,
    /// Set only for primitives.
    pub node: Option<NodeId>,
    /// `None` until something rules a role in or out.
    pub role: Option<Role>,
    /// The weight of `node` when it was chosen.
    pub weight: Weight,
    /// For a clone instance, its claim to a node and later to promotion.
    pub priority: Score,
}

/// What a node has been given so far.
#[derive(Clone, Default)]
pub struct Load {
    pub primitives: u32,
    /// The primitives that are neither cloned nor fence devices.
    pub services: u32,
}

pub struct Board<'b, 'a> {
    pub cluster: &'b Cluster<'a>,
    pub constraints: &'b Constraints<'a>,
    pub entries: IdVec<ResourceId, Entry>,
    pub available: IdVec<NodeId, bool>,
    available_count: usize,
    pub loads: IdVec<NodeId, Load>,
    pub capacity: super::utilization::Capacity<'a>,
    pub spares: super::native::Spares,
    /// The instances of each clone that have been placed, by node.
    pub instances: BTreeMap<(ResourceId, NodeId), Vec<ResourceId>>,
    /// How often the scores of one resource have been added to those of another.
    pub visits: Cell<usize>,
    /// The instances of each placed clone, in the sequence in which they chose.
    pub sequences: BTreeMap<ResourceId, Vec<ResourceId>>,
    pub explanations: BTreeMap<ResourceId, Explanation>,
}

impl<'b, 'a> Board<'b, 'a> {
    pub fn new(cluster: &'b Cluster<'a>, constraints: &'b Constraints<'a>) -> Board<'b, 'a> {
        let entry = |id: ResourceId| Entry {
            sheet: Sheet::default(),
            ties: constraints.colocations.ties[id].clone(),
            progress: Progress::Waiting,
            node: None,
            role: cluster.status[id].role_limit,
            weight: Weight::default(),
            priority: cluster.tree[id].meta.priority,
        };
        let available: IdVec<NodeId, bool> = cluster.nodes.all.values().map(|node| node.is_available()).collect();
        Board {
            cluster,
            constraints,
            entries: cluster.tree.all.ids().map(entry).collect(),
            available_count: available.values().filter(|&&available| available).count(),
            available,
            loads: IdVec::filled(Load::default(), cluster.nodes.all.len()),
            capacity: super::utilization::Capacity::new(cluster),
            spares: super::native::Spares::new(cluster, constraints),
            instances: BTreeMap::new(),
            visits: Cell::new(0),
            sequences: BTreeMap::new(),
            explanations: BTreeMap::new(),
        }
    }

    pub fn table(&self, id: ResourceId) -> &Table {
        &self.entries[id].sheet.table
    }

    pub fn colocation(&self, id: ColocationId) -> &'b Colocation<'a> {
        &self.constraints.colocations.all[id]
    }

    pub fn is_placed(&self, id: ResourceId) -> bool {
        self.entries[id].progress == Progress::Done
    }

    /// The number of available nodes whose weight passes a test.
    pub fn count(&self, table: &Table, test: impl Fn(Weight) -> bool) -> usize {
        let (mut listed, mut passed) = (0, 0);
        for (_, weight) in table.listed().filter(|&(node, _)| self.available[node]) {
            listed += 1;
            passed += usize::from(weight.is_some_and(&test));
        }
        passed + if table.rest.is_some_and(&test) { self.available_count - listed } else { 0 }
    }

    pub fn has_candidate(&self, table: &Table) -> bool {
        self.count(table, Weight::is_allowed) > 0
    }

    /// The node that a primitive has been given, or the one node that the members of a group or clone share.
    pub fn location(&self, id: ResourceId) -> Option<NodeId> {
        let mut nodes = self.cluster.tree.primitives(id).filter_map(|primitive| self.entries[primitive].node);
        nodes.next().filter(|&first| nodes.all(|node| node == first))
    }

    /// The highest role that has been decided for the primitives of a resource.
    pub fn role(&self, id: ResourceId) -> Option<Role> {
        self.cluster.tree.primitives(id).filter_map(|primitive| self.entries[primitive].role).max()
    }

    /// Gives a primitive a node, or decides that it stops.
    pub fn assign(&mut self, id: ResourceId, node: Option<NodeId>) {
        self.release(id);
        let entry = &mut self.entries[id];
        (entry.progress, entry.node) = (Progress::Done, node);
        match node {
            Some(node) => {
                entry.weight = entry.sheet.table.get(node).unwrap_or_default();
                self.loads[node].primitives += 1;
                self.loads[node].services += u32::from(self.is_service(id));
                self.capacity.consume(id, node, 1);
            }
            None => entry.role = Some(Role::Stopped),
        }
    }

    /// Takes back the node of a primitive.
    pub fn release(&mut self, id: ResourceId) {
        if let Some(node) = self.entries[id].node.take() {
            self.loads[node].primitives -= 1;
            self.loads[node].services -= u32::from(self.is_service(id));
            self.capacity.consume(id, node, -1);
        }
    }

    fn is_service(&self, id: ResourceId) -> bool {
        self.cluster.tree[id].number.is_none() && !self.cluster.tree[id].is_fence_device()
    }

    /// Gives a resource further colocations.
    pub fn add_ties(&mut self, id: ResourceId, primaries: &[ColocationId], dependents: &[ColocationId]) {
        let ties = &mut self.entries[id].ties;
        ties.primaries.splice(0..0, primaries.iter().rev().copied());
        ties.dependents.splice(0..0, dependents.iter().rev().copied());
        ties.sort(self.cluster, &self.constraints.colocations.all);
    }

    /// Applies a change to the sheets of a resource and of everything in it.
    pub fn edit_subtree(&mut self, id: ResourceId, edit: impl Fn(&mut Sheet)) {
        self.cluster.tree.subtree(id).for_each(|id| edit(&mut self.entries[id].sheet));
    }
}
