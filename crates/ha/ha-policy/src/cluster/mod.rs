//! The first stage of planning: resolves names, rules and defaults, and derives from the history what is active where.

pub mod digest;
mod failures;
mod history;
pub mod nodes;
pub mod operations;
pub mod options;
pub mod replay;
pub mod rules;
pub mod tree;

use crate::ids::{IdVec, NodeId, ResourceId};
use crate::model::{
    Configuration, Millis, NoQuorumPolicy, NodeState, PlacementRules, ResourceHistory, Role, State, Timestamp,
};
use crate::plan::{Instance, Reason, Source, Warning};
use nodes::Nodes;
use options::Options;
use rules::{Clock, Scope};
use std::collections::{BTreeMap, BTreeSet};
use tree::{Requires, Resource, Tree};

/// The planner's view of the cluster. The later stages only read it.
pub struct Cluster<'a> {
    pub config: &'a Configuration,
    pub clock: &'a Clock,
    pub options: Options<'a>,
    pub nodes: Nodes<'a>,
    pub tree: Tree<'a>,
    pub status: IdVec<ResourceId, Status<'a>>,
    pub findings: Findings<'a>,
    pub warnings: Vec<Warning>,
}

/// What the history says about one resource.
#[derive(Clone)]
pub struct Status<'a> {
    /// The highest role on any node.
    pub role: Role,
    /// The highest role that `target-role` and failures allow, if they set a limit.
    pub role_limit: Option<Role>,
    /// For a group or clone, the nodes of its primitives.
    pub active: Vec<NodeId>,
    pub managed: bool,
    pub maintenance: bool,
    /// No action may touch the resource, and those ordered after its stop must wait.
    pub blocked: bool,
    pub failed: bool,
    /// The nodes on which recovery needs a stop, and those on which it needs only a demotion.
    pub stop_on: Vec<NodeId>,
    pub demote_on: Vec<NodeId>,
    pub failure_ignored: bool,
    pub start_pending: bool,
    /// The source and target of a migration of which only the first half has run.
    pub half_migrated: Option<(NodeId, NodeId)>,
    /// The sources of completed migrations, where the final stop is missing.
    pub migrated_from: Vec<NodeId>,
    /// The ID in the history, if it is that of an anonymous instance with a number.
    pub recorded_as: Option<&'a str>,
    /// Whether a node has a history under the plain name.
    pub has_history: bool,
    /// Whether a node has reported the state of this very instance.
    pub is_explored: bool,
}

/// What the history demands beyond the status of each resource.
#[derive(Default)]
pub struct Findings<'a> {
    /// A ban without a node applies to all nodes.
    pub bans: Vec<(ResourceId, Option<NodeId>, Source)>,
    /// The pairs whose state is known, by [`Cluster::representative`].
    known: BTreeSet<(ResourceId, NodeId)>,
    /// By [`Cluster::representative`].
    failures: BTreeMap<(ResourceId, NodeId), failures::Failures>,
    /// The first instance of a clone that is active on a node.
    pub instance_on: BTreeMap<(ResourceId, NodeId), ResourceId>,
    /// The failures that are to be forgotten.
    pub to_clear: BTreeMap<(ResourceId, NodeId), Reason>,
    /// The histories of responsive nodes, which may hold recurring operations and outdated digests.
    pub histories: Vec<Recorded<'a>>,
    /// The recurring operations that must be started again because their failure has expired, by interval.
    pub expired_monitors: BTreeSet<(ResourceId, NodeId, Millis)>,
}

pub struct Recorded<'a> {
    pub resource: ResourceId,
    pub node: NodeId,
    pub history: &'a ResourceHistory,
    pub is_active: bool,
}

impl Status<'_> {
    fn new(resource: &Resource) -> Self {
        Status {
            role: Role::Stopped,
            role_limit: resource.meta.role_limit,
            active: Vec::new(),
            managed: resource.meta.managed,
            maintenance: resource.meta.maintenance,
            blocked: false,
            failed: false,
            stop_on: Vec::new(),
            demote_on: Vec::new(),
            failure_ignored: false,
            start_pending: false,
            half_migrated: None,
            migrated_from: Vec::new(),
            recorded_as: None,
            has_history: false,
            is_explored: false,
        }
    }
}

impl<'a> Cluster<'a> {
    pub fn new(config: &'a Configuration, state: &'a State, clock: &'a Clock, rules: Option<PlacementRules>) -> Self {
        let scope = Scope::new(clock);
        let options = Options::new(config, state, scope, rules);
        let nodes = Nodes::new(config, state, &options, scope);
        let mut warnings = Vec::new();
        let tree = Tree::new(config, nodes.all.len(), &options, scope, &mut warnings);
        let status = tree.all.values().map(Status::new).collect();
        let mut cluster =
            Cluster { config, clock, options, nodes, tree, status, findings: Findings::default(), warnings };
        failures::count(&mut cluster);
        history::read(&mut cluster, state);
        failures::enforce_thresholds(&mut cluster);
        cluster.check_fencing();
        cluster
    }

    fn check_fencing(&mut self) {
        if self.options.quorum_policy() != NoQuorumPolicy::Ignore {
            self.warnings.push(Warning::NoQuorum);
        }
        if !self.options.fencing {
            self.warnings.push(Warning::FencingDisabled);
        } else if !self.has_fence_device() {
            self.warnings.push(Warning::NoFenceDevice);
            self.status.values_mut().for_each(|status| status.managed = false);
        }
    }

    pub fn scope(&self) -> Scope<'a> {
        Scope::new(self.clock)
    }

    pub fn now(&self) -> Timestamp {
        self.clock.now
    }

    pub fn has_fence_device(&self) -> bool {
        self.options.needs_no_device || self.tree.all.values().any(Resource::is_fence_device)
    }

    /// Without quorum, only the members of the own partition may be fenced.
    pub fn can_fence(&self, node: NodeId) -> bool {
        self.options.fencing
            && (self.options.quorum_policy() == NoQuorumPolicy::Ignore || self.nodes[node].online)
            && self.has_fence_device()
    }

    /// The instances of an anonymous clone share their probes and fail counts, which the first instance holds.
    pub fn representative(&self, id: ResourceId) -> ResourceId {
        let resource = &self.tree[id];
        if resource.unique { id } else { self.tree.find(resource.name).unwrap_or(id) }
    }

    /// Whether the history has a record of the primitive on the node.
    pub fn is_recorded(&self, id: ResourceId, node: NodeId) -> bool {
        self.findings.known.contains(&(self.representative(id), node))
    }

    pub fn instance(&self, id: ResourceId) -> Instance {
        let (resource, recorded_as) = (&self.tree[id], self.status[id].recorded_as.map(str::to_string));
        Instance { resource: resource.name.to_string(), number: resource.number, unique: resource.unique, recorded_as }
    }

    /// Whether the state of the primitive on the node is known, so that it needs no probe.
    pub fn is_known(&self, id: ResourceId, node: NodeId) -> bool {
        let resource = &self.tree[id];
        let probed = |state: &NodeState| state.probed.covers(resource.name);
        (resource.number.is_none() && self.nodes[node].state.is_some_and(probed)) || self.is_recorded(id, node)
    }

    pub fn has_failures(&self, id: ResourceId, node: NodeId) -> bool {
        self.findings.failures.contains_key(&(self.representative(id), node))
    }

    /// Whether the history must be trusted that the resource is active on a node that is lost.
    pub fn needs_fencing(&self, id: ResourceId) -> bool {
        self.tree[id].meta.requires >= Requires::Fencing
    }

    /// The node that counts as the resource's own when it is active on several.
    pub fn current_node(&self, id: ResourceId) -> Option<NodeId> {
        let status = &self.status[id];
        let responsive = || status.active.iter().copied().find(|&node| self.nodes[node].is_responsive());
        let source = status.half_migrated.map(|(source, _)| source).filter(|source| status.active.contains(source));
        source.or_else(|| responsive().filter(|_| !self.needs_fencing(id))).or(status.active.first().copied())
    }

    pub fn any_primitive(&self, id: ResourceId, test: impl Fn(&Status) -> bool) -> bool {
        self.tree.primitives(id).any(|primitive| test(&self.status[primitive]))
    }
}
