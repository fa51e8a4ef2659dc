//! Matches each node's history with the configured resources, and records where each resource is active.

use super::operations::Response;
use super::replay::Replay;
use super::tree::{MultipleActive, split_instance};
use super::{Cluster, Recorded, Status};
use crate::ids::{NodeId, ResourceId};
use crate::model::{JoinState, ResourceHistory, Role, State};
use crate::plan::{FenceCause, Source, Warning};
use std::collections::BTreeMap;

struct Reader<'r, 'a> {
    cluster: &'r mut Cluster<'a>,

    /// For each anonymous clone, the number of leading instances that are known to be active.
    taken: BTreeMap<ResourceId, usize>,
    /// By their ID in the history, which may be that of a group or clone.
    orphans: BTreeMap<&'a str, ResourceId>,
}

pub fn read<'a>(cluster: &mut Cluster<'a>, state: &'a State) {
    let mut reader = Reader { cluster, taken: BTreeMap::new(), orphans: BTreeMap::new() };
    for entry in &state.nodes {
        let Some(node) = reader.cluster.nodes.find(&entry.name) else { continue };
        let (options, status) = (&reader.cluster.options, &reader.cluster.nodes[node]);
        // Without fencing, nothing can confirm that a lost node has stopped, so recovery means forgetting the node.
        let is_lost = !options.unfenced_recovery && entry.expected == Some(JoinState::Member) && !status.shutting_down;
        if status.online || options.fencing || is_lost {
            entry.resources.iter().filter(|h| !h.operations.is_empty()).for_each(|history| reader.read(node, history));
        }
    }
}

impl<'a> Reader<'_, 'a> {
    fn read(&mut self, node: NodeId, history: &'a ResourceHistory) {
        let id = self.identify(node, history);
        let Replay { role, mut response, also_active_on, .. } = Replay::run(self.cluster, id, node, history);
        let cluster = &mut *self.cluster;
        let representative = cluster.representative(id);
        if role.is_some() {
            cluster.findings.known.insert((representative, node));
        }
        let name = cluster.tree[id].name;
        cluster.status[id].has_history |= history.id == name;
        cluster.status[id].is_explored |= role.is_some();

        let role = role.filter(|&role| role > Role::Stopped);
        let host = &mut cluster.nodes[node];
        if role.is_some() && !host.online && !host.maintenance && cluster.status[id].managed {
            host.mark_unclean(FenceCause::ResourceActive(name.to_string()));
        }
        // Fencing is the recovery from every failure on an unclean node.
        if host.unclean.is_some() {
            response = Response::Ignore;
        }
        let status = &mut cluster.status[id];
        match response {
            Response::Ignore => {}
            Response::Demote => status.demote_on.push(node),
            Response::Restart => status.stop_on.extend(role.map(|_| node)),
            Response::Leave => cluster.findings.bans.push((id, Some(node), Source::Failure)),
            Response::Block => (status.managed, status.blocked) = (false, true),
            Response::Stop => status.role_limit = Some(Role::Stopped),
            Response::Standby => host.standby = true,
            Response::Fence => host.mark_unclean(FenceCause::ResourceFailed(name.to_string())),
        }
        if response == Response::Block {
            cluster.warnings.push(Warning::Blocked { resource: name.to_string() });
        }
        if host.is_responsive() && !history.is_clean_probe() {
            cluster.findings.histories.push(Recorded { resource: id, node, history, is_active: role.is_some() });
        }
        if let Some(role) = role {
            status.failed |= response != Response::Ignore;
            if !cluster.tree[id].unique && history.id != name {
                status.recorded_as = Some(&history.id);
            }
            self.activate(id, node, role);
        }
        if let Some(other) = also_active_on {
            self.activate(id, other, Role::Started);
        }
    }

    fn activate(&mut self, id: ResourceId, node: NodeId, role: Role) {
        let Cluster { tree, nodes, status, findings, .. } = &mut *self.cluster;
        let role = if role == Role::Started && tree.is_in_promotable(id) { Role::Unpromoted } else { role };
        for holder in tree.lineage(id) {
            status[holder].role = status[holder].role.max(role);
            // The history is read node by node, so a clone can only have the node as its last.
            let active = &mut status[holder].active;
            let is_listed = if tree[holder].is_clone() { active.last() == Some(&node) } else { active.contains(&node) };
            if !is_listed {
                active.push(node);
            }
            if tree[holder].parent.is_some_and(|parent| tree[parent].is_clone()) {
                findings.instance_on.entry((tree[id].top, node)).or_insert(holder);
            }
        }
        if nodes[node].maintenance {
            (status[id].managed, status[id].maintenance) = (false, true);
        }
        if !status[id].managed || status[id].active.len() < 2 {
            return;
        }
        match tree[id].meta.multiple_active {
            MultipleActive::StopOnly => findings.bans.push((id, None, Source::MultipleActive)),
            MultipleActive::Block => {
                let blocks_all = |&parent: &ResourceId| {
                    tree[parent].is_group() && tree[parent].meta.multiple_active == MultipleActive::Block
                };
                for member in tree.primitives(tree[id].parent.filter(blocks_all).unwrap_or(id)) {
                    (status[member].managed, status[member].blocked) = (false, true);
                }
            }
            MultipleActive::StopStart | MultipleActive::StopUnexpected => {}
        }
    }

    /// The primitive that a history is about. One that the configuration lacks becomes an orphan.
    fn identify(&mut self, node: NodeId, history: &'a ResourceHistory) -> ResourceId {
        let tree = &self.cluster.tree;
        let (name, number) = split_instance(&history.id);
        let configured = tree.find(name).filter(|&id| tree[id].definition().is_some());
        let found = match (configured, number) {
            (Some(first), _) if !tree[first].unique => Some(self.anonymous_instance(first, node)),
            (Some(first), Some(number)) if tree[first].number.is_some() => {
                tree[tree[first].top].children.get(number).map(|&instance| tree.counterpart(first, instance))
            }
            (Some(id), None) if tree[id].number.is_none() => Some(id),
            _ => None,
        };
        found.or_else(|| self.orphans.get(history.id.as_str()).copied()).unwrap_or_else(|| {
            let scope = self.cluster.scope();
            let orphan = self.cluster.tree.add_orphan(&history.id, &history.agent, &self.cluster.options, scope);
            self.orphans.insert(&history.id, orphan);
            self.add_statuses();
            orphan
        })
    }

    /// The history of an anonymous clone does not say which instance it is about, so instances are handed out in order.
    fn anonymous_instance(&mut self, first: ResourceId, node: NodeId) -> ResourceId {
        let cluster = &*self.cluster;
        let (tree, clone) = (&cluster.tree, cluster.tree[first].top);
        let found = match cluster.findings.instance_on.get(&(clone, node)) {
            // A second active instance on the same node is one too many.
            Some(&instance) => {
                Some(tree.counterpart(first, instance)).filter(|&id| cluster.status[id].active.is_empty())
            }
            None => {
                let instances = &tree[clone].children;
                let taken = self.taken.entry(clone).or_default();
                *taken += instances[*taken..].iter().take_while(|&&id| !cluster.status[id].active.is_empty()).count();
                let is_free = |&&id: &&ResourceId| cluster.status[id].active.is_empty() && !cluster.status[id].blocked;
                instances[*taken..].iter().find(is_free).map(|&instance| tree.counterpart(first, instance))
            }
        };
        // An instance that needs no fencing may start elsewhere at once, so one on a lost node does not use up a number.
        let is_everywhere =
            tree[clone].as_clone().is_some_and(|options| options.max as usize == cluster.nodes.all.len());
        let is_replaceable = !cluster.needs_fencing(first)
            && !cluster.nodes[node].is_responsive()
            && !is_everywhere
            && (cluster.options.fencing || cluster.options.unfenced_recovery);
        if let Some(id) = found.filter(|&id| !is_replaceable || tree[id].orphan) {
            return id;
        }
        let scope = cluster.scope();
        let instance = self.cluster.tree.add_orphan_instance(clone, &self.cluster.options, scope);
        self.add_statuses();
        self.cluster.tree.counterpart(first, instance)
    }

    fn add_statuses(&mut self) {
        let Cluster { tree, status, .. } = &mut *self.cluster;
        for resource in tree.all.values().skip(status.len()) {
            status.push(Status::new(resource));
        }
    }
}
