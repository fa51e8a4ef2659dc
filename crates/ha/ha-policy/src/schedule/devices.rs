//! Chooses the devices with which a node is fenced, and the delay before it.

use crate::cluster::Cluster;
use crate::ids::{IdVec, NodeId, ResourceId};
use crate::model::{FencingTarget, Millis, Role};
use std::collections::{BTreeMap, BTreeSet};

pub struct Devices<'d, 'a> {
    cluster: &'d Cluster<'a>,
    /// One instance of each device that `target-role` does not disable.
    enabled: Vec<ResourceId>,
    /// The sum of the priorities of each node's resources.
    priorities: IdVec<NodeId, i64>,
}

impl<'d, 'a> Devices<'d, 'a> {
    pub fn new(cluster: &'d Cluster<'a>) -> Self {
        let tree = &cluster.tree;
        let mut enabled = Vec::new();
        let mut priorities = IdVec::filled(0, cluster.nodes.all.len());
        for (id, resource) in tree.all.iter().filter(|(_, resource)| resource.is_primitive() && !resource.orphan) {
            if resource.is_fence_device()
                && resource.meta.role_limit != Some(Role::Stopped)
                && tree.find(resource.name) == Some(id)
            {
                enabled.push(id);
            }
            let (priority, status) = (i64::from(resource.meta.priority.get()), &cluster.status[id]);
            let bonus = i64::from(priority != 0 && status.role == Role::Promoted);
            status.active.iter().for_each(|&node| priorities[node] += priority + bonus);
        }
        Devices { cluster, enabled, priorities }
    }

    /// The most specific topology that selects the node. Without one, each device that covers the node is a level.
    pub fn levels(&self, node: NodeId) -> Vec<Vec<String>> {
        let host = &self.cluster.nodes[node];
        let mut topologies: BTreeMap<u8, BTreeMap<u32, Vec<String>>> = BTreeMap::new();
        for level in &self.cluster.config.fencing_levels {
            let generality = match &level.target {
                FencingTarget::Node(name) if name.eq_ignore_ascii_case(host.name) => 0,
                FencingTarget::Pattern { nodes, .. } if nodes.iter().any(|name| name == host.name) => 1,
                FencingTarget::Attribute { name, value } if host.attribute(name) == Some(value) => 2,
                _ => continue,
            };
            topologies.entry(generality).or_default().entry(level.index).or_default().extend_from_slice(&level.devices);
        }
        match topologies.pop_first() {
            Some((_, levels)) => levels.into_values().collect(),
            None => self.covering(node).map(|device| vec![self.cluster.tree[device].name.to_string()]).collect(),
        }
    }

    /// Whether the node needs no device, or all devices of some level exist, are enabled and cover the node.
    pub fn can_fence(&self, node: NodeId) -> bool {
        if self.cluster.options.needs_no_device {
            return true;
        }
        let usable = BTreeSet::from_iter(self.covering(node).map(|device| self.cluster.tree[device].name));
        self.levels(node).iter().any(|level| level.iter().all(|device| usable.contains(device.as_str())))
    }

    pub fn unfencers(&self, node: NodeId) -> Vec<String> {
        let devices = self.covering(node).map(|device| &self.cluster.tree[device]);
        let (marked, others): (Vec<_>, Vec<_>) = devices.partition(|device| device.meta.provides_unfencing);
        if marked.is_empty() { others } else { marked }.iter().map(|device| device.name.to_string()).collect()
    }

    /// A device without a static list is asked at the time of fencing, so it may cover any node.
    fn covering(&self, node: NodeId) -> impl Iterator<Item = ResourceId> {
        let (cluster, host) = (self.cluster, &self.cluster.nodes[node]);
        self.enabled.iter().copied().filter(move |&device| {
            let parameters = cluster.tree.parameters(device, host, cluster.scope());
            let lists: Vec<&str> =
                ["pcmk_host_list", "pcmk_host_map"].iter().filter_map(|name| parameters.get(name).copied()).collect();
            let is_static =
                parameters.get("pcmk_host_check").map_or(!lists.is_empty(), |&check| check == "static-list");
            let mut entries = lists.iter().flat_map(|list| list.split([' ', '\t', '\n', ',', ';']));
            !is_static
                || entries.any(|entry| {
                    entry.split([':', '=']).next().is_some_and(|name| name.eq_ignore_ascii_case(host.name))
                })
        })
    }

    /// In a tie between partitions, `priority-fencing-delay` lets the node with the most valuable resources shoot first.
    pub fn delay(&self, node: NodeId) -> Millis {
        let nodes = &self.cluster.nodes;
        let has_majority = nodes.all.values().filter(|node| node.online).count() * 2 > nodes.all.len();
        let own = self.priorities[node];
        let is_highest =
            self.priorities.values().all(|&other| other <= own) && self.priorities.values().any(|&other| other < own);
        if !nodes[node].online && !has_majority && is_highest {
            self.cluster.options.priority_fencing_delay
        } else {
            Millis::ZERO
        }
    }
}
