//! Starts, stops, moves and removes resources, and changes the use of nodes.
//!
//! `wait` is the time for which an operation waits for its effect. With `None` it returns once the change is saved.

use crate::store::{Draft, Store};
use crate::{edits, restart};
use anyhow::{Context, Result};
use ha::Situation;
use ha::status::{Code, Failure, Service, State, Status};
use ha_policy::Explanation;
use ha_policy::model::{Cluster, Resource, Role, set_value};
use ha_policy::scenario::Simulation;
use session::cluster::ClusterSpec;
use session::{bail_as, ensure_as, error_as};
use std::time::Duration;
use warning_codes::WarningCode;

/// The state in which a resource has ended up.
pub struct Outcome {
    pub state: State,
    pub nodes: Vec<String>,
    /// The top-level resource that it is, or is part of.
    pub service: Service,
}

/// Receives a warning for each fenced node, also if the operation then fails.
pub type Warn<'a> = &'a mut dyn FnMut(&str);

/// What a node is used for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum NodeMode {
    /// Its resources move away, and it gets none.
    Standby,
    Online,
    /// It stays free for the resources of a node that fails.
    Spare,
}

/// A resource whose stop has failed is not managed either, but its failure says more.
pub fn is_unmanaged(service: &Service) -> bool {
    service.members.iter().any(|member| !member.is_managed && member.state != State::Blocked)
}

pub fn ensure_managed(service: &Service) -> Result<()> {
    ensure_as!(
        Busy,
        !is_unmanaged(service),
        "{} is not managed; see the attributes is-managed, maintenance and maintenance-mode",
        service.name
    );
    Ok(())
}

pub fn describe_failure(Failure { resource, node, operation, reason, .. }: &Failure) -> String {
    format!("{operation} of {resource} on {node} failed: {reason}")
}

/// Returns the status once the service `name`, or every service, has settled.
pub fn settle(store: &mut Store, name: Option<&str>, wait: Option<Duration>) -> Result<Status> {
    let is_concerned = |service: &Service| name.is_none_or(|name| service.name == name);
    let mut status = match wait {
        Some(timeout) => store.settle(timeout, is_concerned)?,
        None => store.status(),
    };
    status.warnings.extend(store.node_warnings());
    Ok(status)
}

/// Returns the state in which a resource ends up, and fails if it is not the expected one.
pub fn outcome(
    store: &mut Store,
    id: &str,
    expected: Option<State>,
    wait: Option<Duration>,
    warn: Warn,
) -> Result<Outcome> {
    let name = edits::find(&store.view.configuration, id)?.id().to_owned();
    let status = settle(store, Some(&name), wait)?;
    let service = status.service_of(&name).with_context(|| format!("{name} has no members, or has been removed"))?;
    let member = service.members.iter().find(|member| member.name == id);
    let (state, nodes) = member.map_or((service.state, &service.nodes), |member| (member.state, &member.nodes));
    status
        .warnings
        .iter()
        .filter(|(code, _)| *code == Code::Cluster(WarningCode::HaFencedNode))
        .for_each(|(_, message)| warn(message));
    if expected.is_some_and(|expected| expected != state) && wait.is_some() {
        ensure_managed(service).context("the change is saved, but has no effect yet")?;
        let failure = status.failures.iter().find(|f| service.members.iter().any(|member| member.name == f.resource));
        let unseen = status
            .warnings
            .iter()
            .find(|(code, _)| *code == Code::Cluster(WarningCode::HaUnseenNode))
            .map(|(_, text)| text.clone());
        let cause = failure.map_or(unseen.unwrap_or(format!("see `pstorage ha explain {name}`")), |failure| {
                format!(
                    "{}; see the HA manager's log on that node, and run `pstorage ha cleanup {name}` once that is corrected",
                    describe_failure(failure)
                )
            });
        bail_as!(Busy, "the change is saved, but the state of {id} is `{}`: {cause}", state.name());
    }
    Ok(Outcome { state, nodes: nodes.clone(), service: service.clone() })
}

pub fn set_running(
    store: &mut Store,
    name: &str,
    is_running: bool,
    wait: Option<Duration>,
    warn: Warn,
) -> Result<Outcome> {
    let (role, state) = if is_running { (Role::Started, State::Running) } else { (Role::Stopped, State::Stopped) };
    store.edit(&format!("the target role of {name} is {role}"), |draft| edits::set_role(draft, name, role))?;
    outcome(store, name, Some(state), wait, warn)
}

/// Stops a resource and all that depends on it, and starts them again. `node` selects one instance of a clone.
pub fn restart(store: &mut Store, name: &str, node: Option<&str>, timeout: Duration, warn: Warn) -> Result<Outcome> {
    restart::stop_and_release(store, name, node, timeout)?;
    outcome(store, name, Some(State::Running), Some(timeout), warn)
}

/// Stops a resource, and deletes it with its constraints. Returns whether it is still stopping.
pub fn remove(store: &mut Store, name: &str, wait: Option<Duration>) -> Result<bool> {
    let top = edits::find(&store.view.configuration, name)?.id();
    ensure_as!(
        InvalidInput,
        top == name,
        "{name} is part of {top}; remove that, or import a configuration without {name}"
    );
    let is_active = |status: &Status| status.service_of(name).is_some_and(|service| !service.nodes.is_empty());
    // While it is configured, it stops in the order of its constraints.
    if wait.is_some()
        && let before = store.status()
        && is_active(&before)
    {
        before.service_of(name).map_or(Ok(()), ensure_managed)?;
        store.edit(&format!("{name} is about to be removed"), |draft| edits::set_role(draft, name, Role::Stopped))?;
        ensure_as!(
            Busy,
            !is_active(&settle(store, Some(name), wait)?),
            "{name} has not stopped, and was not removed; see `pstorage ha status`, or remove it with --no-wait"
        );
    }
    store.edit(&format!("{name} was removed"), |draft| edits::remove(&mut draft.configuration, name))?;
    Ok(is_active(&store.status()))
}

/// Asks for a move to `node`, or to the best other node. Returns that node.
pub fn request_move(store: &mut Store, name: &str, node: Option<&str>) -> Result<String> {
    store.edit(&format!("a move of {name} was requested"), |draft: &mut Draft| edits::request_move(draft, name, node))
}

/// Fails if a resource that has settled after a move does not run on the node.
pub fn check_arrival(store: &Store, name: &str, node: &str) -> Result<()> {
    let nodes = store.status().service_of(name).map(|service| service.nodes.clone()).unwrap_or_default();
    let place = nodes.first().map_or("no node", String::as_str);
    ensure_as!(
        Busy,
        nodes.iter().any(|own| own == node),
        "{name} runs on {place} instead of {node}; `pstorage ha history {name}` shows why"
    );
    Ok(())
}

/// Asks the nodes to forget the failures of a resource, or of all that have failed.
pub fn request_cleanup(store: &mut Store, name: Option<&str>, node: Option<&str>) -> Result<()> {
    let summary = format!("a cleanup of {} was requested", name.unwrap_or("all failed resources"));
    store.edit(&summary, |draft| edits::request_cleanup(draft, name, node))
}

pub fn set_node_mode(store: &mut Store, node: &str, mode: NodeMode, wait: Option<Duration>) -> Result<Status> {
    let description = match mode {
        NodeMode::Standby => "in standby",
        NodeMode::Online => "online",
        NodeMode::Spare => "a spare",
    };
    store.edit(&format!("node {node} is {description}"), |draft| {
        let attributes = &mut edits::find_node(&mut draft.configuration, node)?.attributes;
        match mode {
            NodeMode::Standby => set_value(attributes, "standby", "on"),
            NodeMode::Online | NodeMode::Spare => ["standby", "spare"].iter().for_each(|n| edits::unset(attributes, n)),
        }
        if mode == NodeMode::Spare {
            set_value(attributes, "spare", "true");
        }
        Ok(())
    })?;
    settle(store, None, wait)
}

/// Returns the scores that place each instance of a resource.
pub fn explain(simulation: &Simulation, resource: &str) -> Result<Vec<Explanation>> {
    let Cluster { configuration, state } = &simulation.cluster;
    let explanations = ha_policy::explain(configuration, state, simulation.now, simulation.rules, resource);
    explanations.ok_or_else(|| {
        let ids: Vec<&str> = configuration.resources.iter().map(Resource::id).take(11).collect();
        let remedy = match ids.len() {
            0 => "the file has no resources".to_string(),
            11 => format!("use an ID from the file, such as {}", ids[..10].join(", ")),
            _ => format!("use one of {}, or a resource in them", ids.join(", ")),
        };
        error_as!(NotFound, "there is no resource `{resource}`; {remedy}")
    })
}

/// Fails if removing the node would let resources start that it may still run, or keep them from ever starting.
pub fn check_removal(at: &ClusterSpec, node: &str) -> Result<()> {
    let view = Store::open_configured(at)?.view;
    let situation = Situation::new(&view, &view.orders);
    ensure_as!(
        InUse,
        !situation.awaits_power_fence(node),
        "HA resources wait until it is powered off; switch it off, and run `pstorage node fence {node} --powered-off`"
    );
    let stored = crate::store::parse(&view.stored.xml, &[]).map_err(anyhow::Error::msg)?;
    let is_listed = stored.nodes.iter().any(|listed| listed.name.eq_ignore_ascii_case(node));
    ensure_as!(
        InUse,
        !is_listed || !view.configuration.resources.iter().any(|resource| situation.needs_power(resource.id())),
        "the HA configuration lists it, and would wait for it; delete it from the output of `pstorage ha export`, and load \
         that with `pstorage ha import --replace`"
    );
    Ok(())
}
