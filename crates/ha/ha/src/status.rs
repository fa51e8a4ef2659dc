//! The state of the resources and nodes, in the terms that commands show.

use crate::autonomy;
use crate::components::Component;
use crate::controller::is_target;
use crate::documents::{Job, Request};
use crate::situation::{Situation, Standing};
use crate::view::View;
use crate::work::CallResult;
use ha_policy::model::value::is_true;
use ha_policy::model::value::parse_bool;
use ha_policy::model::{Agent, Resource, ReturnCode, Role, Score, Task, Timestamp, first_value};
use ha_policy::recorder::{has_failed, primitive_of};
use ha_policy::{Operation, Plan, ResourcePlan, Warning};
use std::collections::BTreeSet;
use warning_codes::WarningCode;

/// The code of a warning of `ha status`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Code {
    /// `pstorage status` shows it too.
    Cluster(WarningCode),
    /// The code of one of the planner's warnings.
    Plan(&'static str),
}

impl Code {
    pub fn name(self) -> &'static str {
        match self {
            Code::Cluster(code) => code.name(),
            Code::Plan(name) => name,
        }
    }
}

/// A group has the highest state of its members.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum State {
    Running,
    Stopped,
    Starting,
    Stopping,
    /// It has failed, or no node can run it.
    Failed,
    /// It needs an operator, or another resource does.
    Blocked,
    /// Its node is lost, and not yet known to have stopped it.
    Fencing,
}

impl State {
    pub const ALL: [State; 7] = [
        State::Running,
        State::Stopped,
        State::Starting,
        State::Stopping,
        State::Failed,
        State::Blocked,
        State::Fencing,
    ];

    pub fn name(self) -> &'static str {
        match self {
            State::Running => "running",
            State::Stopped => "stopped",
            State::Starting => "starting",
            State::Stopping => "stopping",
            State::Failed => "failed",
            State::Blocked => "blocked",
            State::Fencing => "fencing",
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Kind {
    Primitive,
    Group,
    Clone,
}

/// A top-level resource.
#[derive(Clone, Debug)]
pub struct Service {
    pub name: String,
    pub kind: Kind,
    pub state: State,
    pub nodes: Vec<String>,
    pub members: Vec<Member>,
    /// The controller has nothing left to do for it.
    pub is_settled: bool,
}

/// A primitive, or one of its instances.
#[derive(Clone, Debug)]
pub struct Member {
    pub name: String,
    pub agent: Agent,
    pub state: State,
    pub role: Role,
    pub nodes: Vec<String>,
    pub is_managed: bool,
    pub is_orphan: bool,
}

#[derive(Clone, Debug)]
pub struct Node {
    pub name: String,
    pub id: String,
    pub is_online: bool,
    /// It is lost, and resources wait for its fence.
    pub is_unclean: bool,
    pub is_standby: bool,
    pub is_spare: bool,
    pub is_in_maintenance: bool,
    pub is_leaving: bool,
}

impl Node {
    pub fn state(&self) -> &'static str {
        let states = [
            (self.is_unclean, "fencing"),
            (!self.is_online, "offline"),
            (self.is_leaving, "stopping"),
            (self.is_in_maintenance, "maintenance"),
            (self.is_standby, "standby"),
        ];
        states.into_iter().find(|(applies, _)| *applies).map_or("online", |(_, name)| name)
    }
}

/// The latest failure of a resource on a node.
#[derive(Clone, Debug)]
pub struct Failure {
    pub resource: String,
    pub node: String,
    pub operation: Task,
    pub interval_ms: u64,
    pub code: i32,
    pub reason: String,
    pub count: Score,
    pub time: Option<Timestamp>,
}

#[derive(Clone, Debug)]
pub struct Status {
    pub controller: Option<String>,
    pub nodes: Vec<Node>,
    pub services: Vec<Service>,
    pub failures: Vec<Failure>,
    /// Codes and messages.
    pub warnings: Vec<(Code, String)>,
}

impl Status {
    pub fn new(view: &View, now: Timestamp) -> Status {
        let situation = Situation::new(view, &view.orders);
        let plan = situation.plan(now);
        let unsettled = unsettled(view, &situation, &plan);
        let mut services: Vec<Service> = Vec::new();
        for resource in plan.resources.iter().filter(|resource| !resource.orphan || !resource.current.is_empty()) {
            let name = resource.parent.as_ref().unwrap_or(&resource.instance.resource);
            if services.last().is_none_or(|service| service.name != *name) {
                let kind = match view.configuration.resources.iter().find(|other| other.id() == name) {
                    Some(Resource::Group(_)) => Kind::Group,
                    Some(Resource::Clone(_)) => Kind::Clone,
                    _ => Kind::Primitive,
                };
                let is_settled = !unsettled.contains(&situation.components.of(name));
                let (name, state) = (name.clone(), State::Stopped);
                services.push(Service { name, kind, state, nodes: Vec::new(), members: Vec::new(), is_settled });
            }
            services.last_mut().into_iter().for_each(|s| s.members.push(member(view, &situation, &plan, resource)));
        }
        services.iter_mut().for_each(summarize);
        let mut status = Status {
            controller: situation.cluster.state.dc.clone(),
            nodes: nodes(view, &situation, &plan),
            services,
            failures: failures(view, &situation),
            warnings: warnings(view, &situation, &plan),
        };
        let stranded = Vec::from_iter(status.services.iter().filter_map(|service| status.explain_no_failover(service)));
        status.warnings.extend(stranded.into_iter().map(|text| (Code::Cluster(WarningCode::HaNotInstalled), text)));
        status
    }

    /// Returns a message if a service runs, and all other nodes have reported that they lack its software.
    fn explain_no_failover(&self, service: &Service) -> Option<String> {
        let [home] = &service.nodes[..] else { return None };
        let is_member = |id: &str| service.members.iter().any(|member| member.name == id);
        let failure_on = |node: &Node| {
            let mut own =
                self.failures.iter().filter(|failure| failure.node == node.name && is_member(&failure.resource));
            own.find(|failure| failure.code == ReturnCode::NOT_INSTALLED.0)
        };
        let others = self.nodes.iter().filter(|node| node.is_online && node.name != *home);
        let failures = others.map(failure_on).collect::<Option<Vec<_>>>()?;
        let first = failures.first().filter(|_| service.state == State::Running && service.kind != Kind::Clone)?;
        let names = Vec::from_iter(failures.iter().map(|failure| failure.node.as_str())).join(", ");
        Some(format!(
            "{0} can run only on {home}, so it would not fail over ({1}); install what it needs on {names}, and run \
             `pstorage ha cleanup {0}`",
            service.name, first.reason
        ))
    }

    /// The service that has or contains this ID.
    pub fn service_of(&self, id: &str) -> Option<&Service> {
        self.services.iter().find(|s| s.name == id || s.members.iter().any(|member| primitive_of(&member.name) == id))
    }
}

/// Whether the resource cannot start because of a node whose manager is not about to enrol.
fn awaits_unseen(view: &View, situation: &Situation, id: &str) -> bool {
    situation.awaited_unseen_node(id).is_some() && view.nodes.len() >= view.agents as usize
}

fn unsettled(view: &View, situation: &Situation, plan: &Plan) -> BTreeSet<Component> {
    let planned = plan.runnable().filter_map(|action| match &action.task {
        ha_policy::Task::Resource { instance, operation, .. }
            if *operation == Operation::Probe || !awaits_unseen(view, situation, &instance.resource) =>
        {
            Some(&instance.resource)
        }
        _ => None,
    });
    let open = view.requests.open.iter().filter(|(id, _)| !view.orders.finished_requests.contains(id));
    let requested = open.flat_map(|(_, request)| match request {
        Request::Move { resource, .. } => std::slice::from_ref(resource),
        Request::Cleanup { primitives, .. } => primitives,
        Request::SetAttribute(_) => &[],
    });
    let ordered = view.orders.open.iter().flat_map(|order| order.job.primitives());
    planned.chain(requested).chain(ordered).map(|id| situation.components.of(id)).collect()
}

fn member(view: &View, situation: &Situation, plan: &Plan, resource: &ResourcePlan) -> Member {
    let is_stopping = view.orders.open.iter().any(|order| {
        matches!(&order.job, Job::Operate { instance, operation: Operation::Stop, .. } if instance.name() == resource.instance.name())
    });
    let has_no_node = plan.warnings.contains(&Warning::NoNode { resource: resource.instance.resource.clone() });
    let state = match (&resource.current[..], &resource.target) {
        (current, _) if current.iter().any(|location| !situation.is_online(&location.node)) => State::Fencing,
        _ if resource.failed && !resource.managed => State::Blocked,
        _ if resource.failed => State::Failed,
        ([_, ..], _) if is_stopping && resource.instance.unique => State::Stopping,
        ([_, ..], _) => State::Running,
        ([], Some(_)) if awaits_unseen(view, situation, &resource.instance.resource) => State::Blocked,
        ([], Some(_)) if !resource.expected.is_empty() => State::Starting,
        ([], Some(_)) if resource.managed => State::Blocked,
        ([], None) if has_no_node => State::Failed,
        ([], _) => State::Stopped,
    };
    Member {
        name: resource.instance.name(),
        agent: resource.agent.clone(),
        state,
        role: resource.current.first().map_or(Role::Stopped, |location| location.role),
        nodes: resource.current.iter().map(|location| location.node.clone()).collect(),
        is_managed: resource.managed,
        is_orphan: resource.orphan,
    }
}

fn summarize(service: &mut Service) {
    service.nodes = Vec::from_iter(BTreeSet::from_iter(service.members.iter().flat_map(|member| member.nodes.clone())));
    let states = || service.members.iter().map(|member| member.state);
    let highest = states().max().unwrap_or(State::Stopped);
    service.state = match service.kind {
        // Some instances of a clone may have no node.
        Kind::Clone if highest == State::Stopped && !service.nodes.is_empty() => State::Running,
        // The members after a disabled one have no node either.
        Kind::Group if highest == State::Failed && states().find(|s| *s != State::Running) == Some(State::Stopped) => {
            State::Stopped
        }
        _ => highest,
    };
    if service.state == State::Stopped && !service.nodes.is_empty() && !service.is_settled {
        service.state = State::Stopping;
    }
}

fn nodes(view: &View, situation: &Situation, plan: &Plan) -> Vec<Node> {
    let describe = |node: &ha_policy::model::Node| {
        let transient = |name| situation.cluster.state.node(&node.name)?.attributes.get(name).map(String::as_str);
        let is_set = |name| transient(name).or(first_value(&node.attributes, name)).is_some_and(is_true);
        Node {
            name: node.name.clone(),
            id: node.id.clone(),
            is_online: situation.is_online(&node.name),
            is_unclean: matches!(situation.standings.get(&node.name), Some(Standing::Lost(_)))
                || is_target(plan, &node.name),
            is_standby: is_set("standby"),
            is_spare: is_set("spare"),
            is_in_maintenance: is_set("maintenance"),
            is_leaving: is_set("shutdown"),
        }
    };
    let mut nodes: Vec<Node> = view.configuration.nodes.iter().map(describe).collect();
    nodes.sort_by(|a, b| a.name.cmp(&b.name));
    nodes
}

fn failures(view: &View, situation: &Situation) -> Vec<Failure> {
    let mut failures = Vec::new();
    for (name, node) in view.nodes.iter().filter(|(name, _)| situation.is_online(name)) {
        for history in &node.report.resources {
            // A failed stop decides what happens next, whatever has led to it.
            let stop = history.operations.iter().find(|record| record.task == Task::Stop && has_failed(record));
            let Some(record) = stop.or(history.operations.iter().find(|record| record.is_last_failure())) else {
                continue;
            };
            let result = CallResult {
                status: record.status,
                reason: record.exit_reason.clone(),
                ..CallResult::of(record.return_code)
            };
            let counts = node.report.fail_counts.iter().filter(|failures| failures.resource == history.id);
            failures.push(Failure {
                resource: history.id.clone(),
                node: name.clone(),
                operation: record.task.clone(),
                interval_ms: record.interval.0,
                code: record.return_code.0,
                reason: result.describe(),
                count: counts.map(|failures| failures.count).sum(),
                time: record.changed_at,
            });
        }
    }
    failures
}

fn warnings(view: &View, situation: &Situation, plan: &Plan) -> Vec<(Code, String)> {
    let mut warnings = Vec::from_iter(view.problem().map(|problem| (WarningCode::HaUnreadable, problem)));
    let configuration = &view.configuration;
    if !situation.is_fencing_enabled {
        let text = "stonith-enabled=false is for evaluation only: a failed node is fenced by the storage alone, and may go \
                    on writing to other shared storage; remove the property";
        warnings.push((WarningCode::HaEvaluation, text.into()));
    }
    if first_value(&configuration.properties, "no-quorum-policy") == Some("ignore") {
        let text = "no-quorum-policy=ignore is for evaluation only, and has no effect: nodes without a majority of the \
                    metadata servers stop their resources; remove the property";
        warnings.push((WarningCode::HaEvaluation, text.into()));
    }
    if first_value(&configuration.properties, "stop-all-resources").and_then(parse_bool) == Some(true) {
        let text = "all resources are kept stopped, as after `pstorage shutdown`; run `pstorage startup` to start them";
        warnings.push((WarningCode::HaShutDown, text.into()));
    }
    if autonomy::wants_freeze(configuration) {
        let protected = autonomy::protected_primitives(situation);
        let mut others = situation.cluster.configuration.primitives().filter(|own| !protected.contains(&own.id));
        warnings.extend(others.next().map(|own| {
            let text = format!(
                "no-quorum-policy=freeze has no effect on a node that runs {}, because no fence is known to stop it; add a \
                 fence device, or set fence-with=storage on it if it writes only to this cluster",
                own.id
            );
            (WarningCode::HaNoFreeze, text)
        }));
    }
    if view.controller().is_none() && !configuration.resources.is_empty() {
        let text = "no node runs an HA manager; start the agent on hosts that have a server key";
        warnings.push((WarningCode::HaNoManager, text.into()));
    }
    if let Some(primitive) = situation.powered_primitives().next().filter(|_| !situation.has_devices) {
        let text = "needs power fencing and is not recovered from a lost node, because there is no fence device; add one, \
                    or set the meta attribute fence-with=storage if its data is on pstorage";
        warnings.push((WarningCode::HaNoFenceDevice, format!("{primitive} {text}")));
    }
    if situation.powered_primitives().next().is_some_and(|id| awaits_unseen(view, situation, id)) {
        let text = format!(
            "resources that need power fencing do not start, because they may be running on {}; start the agent there, \
             or remove such nodes from the configuration, or set the property startup-fencing=false",
            situation.unseen.join(", ")
        );
        warnings.push((WarningCode::HaUnseenNode, text));
    }
    for name in situation.standings.keys().filter(|name| situation.awaits_power_fence(name)) {
        let text = format!(
            "resources wait until {name} is powered off; check the fence devices with `pstorage ha history`, or switch it \
             off and run `pstorage node fence {name} --powered-off`"
        );
        let is_recorded =
            |node: &crate::Node| view.orders.losses.get(&node.row.manager).is_some_and(|l| l.remaining.is_some());
        warnings.extend(view.nodes.get(name).is_some_and(is_recorded).then_some((WarningCode::HaFencing, text)));
    }
    let of_cluster = warnings.into_iter().map(|(code, text)| (Code::Cluster(code), text));
    let of_plan = plan.warnings.iter().map(|warning| (Code::Plan(warning.code()), warning.to_string()));
    of_cluster.chain(of_plan).collect()
}
