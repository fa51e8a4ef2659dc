//! Turns the HA store into the planner's input, and decides which proof of a lost node's end each resource needs.

use crate::builtin::Builtin;
use crate::components::{Component, Components};
use crate::documents::{Job, Orders, Request};
use crate::view::{Node, View};
use ha_policy::Plan;
use ha_policy::model::value::parse_bool;
use ha_policy::model::{
    AgentClass, AttributeSet, Cloned, Cluster, Configuration, JoinState, Keyword, Location, LocationSubject, Millis,
    NodeState, OnFail, Operation, Preference, Primitive, Resource, ResourceHistory, Score, State, Task, Timestamp,
    first_value, set_value,
};
use ha_policy::recorder::{has_failed, primitive_of};
use std::collections::{BTreeMap, BTreeSet};
use wire::ha::NodeState as RowState;

/// The monitor of a built-in agent that has none. Its events need one to be recorded under.
const DEFAULT_MONITOR: Millis = Millis::from_secs(10);
/// OCF agents that activate storage which pstorage cannot fence, whatever their parameters.
const FOREIGN_STORAGE: [&str; 10] =
    ["AoEtarget", "crypt", "drbd", "iscsi", "LVM", "LVM-activate", "mdraid", "Raid1", "vdo-vol", "ZFS"];

/// What is known about a lost node. Each value suffices wherever those before it do.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Proof {
    None,
    /// Its lease is over, and it cannot write to the cluster.
    Storage,
    Power,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Standing {
    Online,
    /// It runs nothing.
    Down,
    Lost(Proof),
}

impl Standing {
    pub fn of(node: &Node, orders: &Orders) -> Standing {
        let loss = orders.losses.get(&node.row.manager);
        let is_target = |job: &Job| matches!(job, Job::Fence { target, .. } if *target == node.row.name);
        // A device may only have cut the host off from a SAN, so its success never replaces the fence in the storage.
        let is_cut_off = loss.is_some_and(|loss| loss.is_powered_off);
        match node.row.state {
            _ if loss.is_some_and(|loss| loss.is_recovered()) => Standing::Down,
            RowState::Left => Standing::Down,
            RowState::Fenced { is_powered_off } if is_powered_off || is_cut_off => Standing::Lost(Proof::Power),
            RowState::Fenced { .. } => Standing::Lost(Proof::Storage),
            RowState::Lost => Standing::Lost(Proof::None),
            RowState::Active if is_cut_off => Standing::Lost(Proof::None),
            // It is about to be cut off, even if it has returned since the fence was ordered.
            RowState::Active if orders.open.iter().any(|order| is_target(&order.job)) => Standing::Lost(Proof::None),
            RowState::Active => Standing::Online,
        }
    }
}

#[derive(Debug)]
pub struct Situation {
    /// The configuration with the manager's additions, and the observed state.
    pub cluster: Cluster,
    pub(crate) components: Components,
    pub(crate) standings: BTreeMap<String, Standing>,
    /// Fencing is enabled, and a device is configured.
    pub(crate) has_devices: bool,
    pub(crate) is_fencing_enabled: bool,
    needs_power: BTreeSet<Component>,
    /// The configured nodes that have never had a manager. They may run anything that was started by other means.
    pub(crate) unseen: Vec<String>,
}

impl Situation {
    /// `orders` may be ahead of those in the view.
    pub fn new(view: &View, orders: &Orders) -> Situation {
        let mut configuration = view.configuration.expanded().into_owned();
        let components = Components::new(&configuration);
        let is_fencing_enabled =
            first_value(&configuration.properties, "stonith-enabled").and_then(parse_bool).unwrap_or(true);
        let has_devices = is_fencing_enabled && configuration.primitives().any(is_fence_device);
        let wants_power = |r: &&Resource| is_fencing_enabled && wants_power(&configuration, r, has_devices);
        let powered = configuration.resources.iter().filter(wants_power).map(|resource| components.of(resource.id()));
        let needs_power = powered.chain(has_devices.then_some(Component::ORPHANS)).collect::<BTreeSet<_>>();

        // The storage fences a failed node in any case, and the metadata cluster has a majority or nothing happens.
        set_value(&mut configuration.properties, "stonith-enabled", "true");
        set_value(&mut configuration.properties, "storage-fencing", "true");
        let never_ran: BTreeSet<&String> = view.nodes.values().flat_map(|node| &node.report.never_ran).collect();
        for primitive in configuration.resources.iter_mut().flat_map(Resource::primitives_mut) {
            let lacks_device = !has_devices && needs_power.contains(&components.of(&primitive.id));
            // An agent that is simply broken would otherwise get all nodes fenced.
            if !is_fencing_enabled || lacks_device || never_ran.contains(&primitive.id) {
                forbid_fencing(primitive, &configuration.operation_defaults);
            }
            let is_monitor = |op: &Operation| op.task == Task::Monitor && op.interval > Millis::ZERO;
            if Builtin::of(&primitive.agent).is_some() && !primitive.operations.iter().any(is_monitor) {
                primitive.operations.push(Operation::new("", Task::Monitor, DEFAULT_MONITOR));
            }
        }
        for (_, request) in view.requests.open.iter().filter(|(id, _)| !orders.finished_requests.contains(id)) {
            if let Request::Move { resource, node } = request {
                add_move(&mut configuration, resource, node, Score::INFINITY);
            }
        }

        let standings: BTreeMap<String, Standing> =
            view.nodes.iter().map(|(name, node)| (name.clone(), Standing::of(node, orders))).collect();
        let configured: BTreeSet<&str> = configuration.primitives().map(|primitive| primitive.id.as_str()).collect();
        // An orphan has no operations in which `forbid_fencing` could act, so the planner must not see its failed stop.
        let is_visible = |history: &ResourceHistory| {
            let id = primitive_of(&history.id);
            let is_stuck = history.operations.iter().any(|record| record.task == Task::Stop && has_failed(record));
            configured.contains(id) || !is_stuck || is_fencing_enabled && !never_ran.iter().any(|other| *other == id)
        };
        let state_of = |name: &String| {
            let mut state = match view.nodes.get(name).zip(standings.get(name)) {
                Some((node, &standing)) => node_state(view, node, standing, orders, &configured),
                None => down(name, JoinState::Down),
            };
            state.resources.retain(is_visible);
            state
        };
        let distrusts = first_value(&configuration.properties, "startup-fencing").and_then(parse_bool).unwrap_or(true);
        let names = configuration.nodes.iter().map(|node| &node.name);
        let unseen = names.filter(|name| distrusts && !view.nodes.contains_key(*name)).cloned().collect();
        let state = State {
            has_quorum: true,
            dc: view.controller().map(|node| node.row.name.clone()),
            nodes: configuration.nodes.iter().map(|node| state_of(&node.name)).collect(),
            ..State::default()
        };
        let cluster = Cluster { configuration, state };
        Situation { cluster, components, standings, has_devices, is_fencing_enabled, needs_power, unseen }
    }

    pub fn plan(&self, now: Timestamp) -> Plan {
        ha_policy::plan(&self.cluster.configuration, &self.cluster.state, now, None)
    }

    pub(crate) fn proof_for(&self, component: Component) -> Proof {
        if self.needs_power.contains(&component) { Proof::Power } else { Proof::Storage }
    }

    /// Whether the resource with this ID is recovered only after a fence device has acted.
    pub fn needs_power(&self, id: &str) -> bool {
        self.proof_for(self.components.of(id)) == Proof::Power
    }

    /// A node that may be running the resource out of control, and so keeps it from starting anywhere.
    pub fn awaited_node(&self, id: &str) -> Option<&String> {
        let needed = self.proof_for(self.components.of(id));
        let lost =
            self.standings.iter().find(|(_, standing)| matches!(standing, Standing::Lost(proof) if *proof < needed));
        lost.map(|(name, _)| name).or(self.awaited_unseen_node(id))
    }

    /// A node that has never had a manager, if the resource needs more proof than the storage can give.
    pub(crate) fn awaited_unseen_node(&self, id: &str) -> Option<&String> {
        self.unseen.first().filter(|_| self.needs_power(id))
    }

    /// Whether the node is fenced in the storage, but may still be using other storage.
    pub fn awaits_power_fence(&self, node: &str) -> bool {
        matches!(self.standings.get(node), Some(Standing::Lost(Proof::Storage)))
    }

    /// The primitives for which the storage's fence is not enough.
    pub(crate) fn powered_primitives(&self) -> impl Iterator<Item = &String> {
        let ids = self.cluster.configuration.primitives().map(|primitive| &primitive.id);
        ids.filter(|id| self.needs_power(id))
    }

    pub(crate) fn is_online(&self, node: &str) -> bool {
        self.standings.get(node) == Some(&Standing::Online)
    }
}

/// Adds the constraint that moves a resource to a node, or with a negative score away from it.
pub fn add_move(configuration: &mut Configuration, resource: &str, node: &str, score: Score) {
    configuration.locations.push(Location {
        id: format!("move-{resource}"),
        subject: LocationSubject::Resource(resource.into()),
        role: None,
        preference: Preference::Node { node: node.into(), score },
        discovery: None,
        lifetime: Vec::new(),
    });
}

fn is_fence_device(primitive: &Primitive) -> bool {
    primitive.agent.class == AgentClass::Stonith
}

/// Returns the meta attribute `fence-with` of a primitive in the outermost `resource`.
pub(crate) fn fence_method<'a>(
    configuration: &'a Configuration,
    resource: &'a Resource,
    primitive: &'a Primitive,
) -> Option<&'a str> {
    let group: &[AttributeSet] = match resource {
        Resource::Clone(clone) => match &clone.child {
            Cloned::Group(group) => &group.meta,
            Cloned::Primitive(_) => &[],
        },
        _ => &[],
    };
    let levels = [&primitive.meta, group, resource.meta(), &configuration.resource_defaults];
    levels.into_iter().find_map(|sets| first_value(sets, "fence-with"))
}

fn wants_power(configuration: &Configuration, resource: &Resource, has_devices: bool) -> bool {
    resource.primitives().iter().filter(|primitive| !is_fence_device(primitive)).any(|primitive| {
        match fence_method(configuration, resource, primitive) {
            Some(method) => method != "storage",
            None => has_devices || uses_foreign_storage(primitive),
        }
    })
}

fn uses_foreign_storage(primitive: &Primitive) -> bool {
    let is_file_system =
        primitive.agent.kind == "Filesystem" || Builtin::of(&primitive.agent) == Some(Builtin::Filesystem);
    let has_device = primitive.parameters.iter().any(|set| set.get("device").is_some());
    is_file_system && has_device || FOREIGN_STORAGE.contains(&primitive.agent.kind.as_str())
}

/// Makes a failed stop block the resource, and any other failure that would fence the node stop it.
fn forbid_fencing(primitive: &mut Primitive, defaults: &[AttributeSet]) {
    if !primitive.operations.iter().any(|op| op.task == Task::Stop && op.enabled != Some(false)) {
        primitive.operations.push(Operation::new("", Task::Stop, Millis::ZERO));
    }
    for operation in &mut primitive.operations {
        let inherited = || OnFail::parse(first_value(&operation.meta, "on-fail").or(first_value(defaults, "on-fail"))?);
        operation.on_fail = match (&operation.task, operation.on_fail.or_else(inherited)) {
            (Task::Stop, Some(OnFail::Ignore)) => Some(OnFail::Ignore),
            (Task::Stop, _) => Some(OnFail::Block),
            (_, Some(OnFail::Fence)) => Some(OnFail::Stop),
            _ => operation.on_fail,
        };
    }
}

fn down(name: &str, expected: JoinState) -> NodeState {
    let (member, join, expected) = (Some(false), Some(JoinState::Down), Some(expected));
    NodeState { name: name.into(), member, join, expected, ..NodeState::default() }
}

fn node_state(
    view: &View,
    node @ Node { row, report }: &Node,
    standing: Standing,
    orders: &Orders,
    configured: &BTreeSet<&str>,
) -> NodeState {
    match standing {
        Standing::Down => down(&row.name, JoinState::Down),
        Standing::Online => NodeState {
            attributes: view.transient_attributes(node),
            fail_counts: report.fail_counts.clone(),
            resources: report.resources.clone(),
            ..NodeState::online(&row.name)
        },
        Standing::Lost(_) => {
            let remaining = orders.losses.get(&row.manager).and_then(|loss| loss.remaining.as_ref());
            let mut resources = report.resources.clone();
            let counts = |id: &str| remaining.is_none_or(|ids| ids.contains(id) && configured.contains(id));
            resources.retain(|history| counts(primitive_of(&history.id)));
            NodeState { resources, ..down(&row.name, JoinState::Member) }
        }
    }
}
