//! The changes of the configuration that the `ha` commands and the `crm_*` tools have in common.

use crate::present;
use crate::store::{Draft, Store};
use anyhow::{Context, Result};
use ha::Situation;
use ha::builtin::Builtin;
use ha::documents::Request;
use ha_policy::model::{
    AttributeSet, CloneSet, Cloned, Cluster, ColocationSubject, Configuration, LocationSubject, Node, OrderSubject,
    Primitive, Resource, ResourceSet, Role, Score, first_value,
};
use ha_policy::scenario::Simulation;
use session::error::{ErrorKind, OrError};
use session::{bail_as, ensure_as, error_as};

/// The meta attributes with which a service moves after three failures within a minute.
pub const FAILURE_POLICY: [(&str, &str); 2] = [("migration-threshold", "3"), ("failure-timeout", "60s")];

/// The top-level resource that has or contains this ID.
pub fn find<'a>(configuration: &'a Configuration, id: &str) -> Result<&'a Resource> {
    let resource = configuration.resources.iter().find(|resource| resource.ids().any(|other| other == id));
    resource
        .or_error(ErrorKind::NotFound, || format!("there is no resource `{id}`; list them with `pstorage ha status`"))
}

pub fn find_node<'a>(configuration: &'a mut Configuration, name: &str) -> Result<&'a mut Node> {
    let node = configuration.nodes.iter_mut().find(|node| node.name.eq_ignore_ascii_case(name));
    node.or_error(ErrorKind::NotFound, || format!("there is no HA node `{name}`; list them with `pstorage ha status`"))
}

/// The meta attributes and the parameters of a resource.
pub fn attributes<'a>(configuration: &'a mut Configuration, id: &str) -> Result<[&'a mut Vec<AttributeSet>; 2]> {
    let top = find(configuration, id)?.id().to_owned();
    let resource = configuration.resources.iter_mut().find(|resource| resource.id() == top);
    let primitives = match resource.context("the resource has disappeared")? {
        Resource::Clone(clone) => match clone {
            CloneSet { meta, parameters, .. } if top == id => return Ok([meta, parameters]),
            CloneSet { child: Cloned::Primitive(primitive), .. } => std::slice::from_mut(primitive),
            CloneSet { child: Cloned::Group(group), .. } => match group.id == id {
                true => return Ok([&mut group.meta, &mut group.parameters]),
                false => &mut group.members,
            },
        },
        Resource::Group(group) => match top == id {
            true => return Ok([&mut group.meta, &mut group.parameters]),
            false => &mut group.members,
        },
        Resource::Primitive(primitive) => std::slice::from_mut(primitive),
    };
    let primitive =
        primitives.iter_mut().find(|primitive| primitive.id == id).context("the resource has disappeared")?;
    Ok([&mut primitive.meta, &mut primitive.parameters])
}

/// Whether the parameter is `value`, or a list that contains it.
pub fn has_parameter(primitive: &Primitive, name: &str, value: &str) -> bool {
    first_value(&primitive.parameters, name).is_some_and(|all| all == value || all.split(' ').any(|one| one == value))
}

/// Returns the volumes that a built-in agent uses. A snapshot counts as its volume.
pub fn volumes_of(primitive: &Primitive) -> impl Iterator<Item = &str> {
    let parameters = ["volume", "volumes"].into_iter().filter(|_| Builtin::of(&primitive.agent).is_some());
    let names = parameters.filter_map(|name| first_value(&primitive.parameters, name)).flat_map(str::split_whitespace);
    names.map(|name| name.split_once('@').map_or(name, |(volume, _snapshot)| volume))
}

/// Adds a resource. `claims` are the addresses and volumes that no other may use, perhaps on another node.
pub fn add(configuration: &mut Configuration, resource: &Resource, claims: &[String]) -> Result<()> {
    for id in configuration.resources.iter().flat_map(Resource::ids) {
        ensure_as!(Exists, resource.ids().all(|own| own != id), "`{id}` exists; remove it, or choose another name");
    }
    for (index, claim) in claims.iter().enumerate() {
        ensure_as!(InvalidInput, !claims[..index].contains(claim), "{claim} is given twice; remove one");
        let uses =
            |other: &&Primitive| ["ip", "volume", "volumes"].iter().any(|name| has_parameter(other, name, claim));
        if let Some(other) = configuration.primitives().find(uses) {
            bail_as!(InUse, "{} already uses {claim}; choose another one", other.id);
        }
    }
    configuration.resources.push(resource.clone());
    Ok(())
}

/// The primitive with this ID, or those in the group or clone with it.
pub fn primitives_in<'a>(configuration: &'a Configuration, id: &str) -> Result<&'a [Primitive]> {
    let all = find(configuration, id)?.primitives();
    Ok(all.iter().find(|primitive| primitive.id == id).map_or(all, std::slice::from_ref))
}

pub fn unset(sets: &mut [AttributeSet], name: &str) {
    sets.iter_mut().for_each(|set| set.attributes.retain(|attribute| attribute.name != name));
}

pub fn set_role(draft: &mut Draft, id: &str, role: Role) -> Result<()> {
    find(&draft.configuration, id)?;
    let cluster = Cluster { configuration: std::mem::take(&mut draft.configuration), state: Default::default() };
    let mut simulation = Simulation::new(cluster, present(), None);
    simulation.set_target_role(id, role)?;
    draft.configuration = simulation.cluster.configuration;
    Ok(())
}

/// Asks for a move to `node`, or to the best other node. Returns that node.
pub fn request_move(draft: &mut Draft, id: &str, node: Option<&str>) -> Result<String> {
    let resource = find(&draft.configuration, id)?;
    ensure_as!(
        InvalidInput,
        !matches!(resource, Resource::Clone(_)),
        "{id} is a clone, which cannot be moved; put the node in standby"
    );
    let (id, first) = (resource.id().to_owned(), resource.primitives().first().map(|primitive| primitive.id.clone()));
    let node = node.map(|name| find_node(&mut draft.configuration, name).map(|node| node.name.clone())).transpose()?;
    let status = ha::status::Status::new(draft.view, present());
    status.service_of(&id).map_or(Ok(()), crate::operations::ensure_managed)?;
    let nodes = status.nodes;
    if let Some(target) = nodes.iter().find(|other| Some(&other.name) == node.as_ref() && other.state() != "online") {
        bail_as!(Busy, "the state of {} is `{}`; choose a node that is online", target.name, target.state());
    }
    let is_own = |request: &Request| matches!(request, Request::Move { resource, .. } if *resource == id);
    draft.requests.open.retain(|_, request| !is_own(request));
    let mut view = draft.view.clone();
    view.requests = draft.requests.clone();

    let situation = Situation::new(&view, &view.orders);
    if let Some(node) = situation.awaited_node(&id) {
        bail_as!(Busy, "{id} could not start again, because the state of {node} is unknown; see `pstorage ha status`");
    }
    let mut simulation = Simulation::new(situation.cluster, present(), None);
    simulation.set_quorum(true);
    let place = |simulation: &Simulation| {
        let plan = simulation.plan().resources.into_iter().find(|r| Some(&r.instance.resource) == first.as_ref())?;
        Some((plan.current.first().map(|at| at.node.clone()), plan.target.map(|at| at.node)))
    };
    let Some((Some(current), _)) = place(&simulation) else {
        bail_as!(Busy, "{id} is not running; start it with `pstorage ha start {id}`")
    };
    let mut moved = simulation.clone();
    match &node {
        Some(node) => ha::add_move(&mut moved.cluster.configuration, &id, node, Score::INFINITY),
        None => ha::add_move(&mut moved.cluster.configuration, &id, &current, -Score::INFINITY),
    }
    let target = place(&moved).and_then(|(_, target)| target);
    let target = target.filter(|target| node.as_ref().map_or(*target != current, |node| target == node));
    let wanted = node.as_deref().unwrap_or("another node");
    let target =
        target.ok_or_else(|| error_as!(Busy, "{id} cannot run on {wanted}; see `pstorage ha explain {id}`"))?;
    if let Some(point) = view.nodes.get(&target).and_then(|node| node.report.attributes.get(ha::documents::DEAD_MOUNT))
    {
        bail_as!(
            Busy,
            "the mount on `{point}` is dead on {target}; mount it again or unmount it there, or choose another node"
        );
    }
    moved.settle();
    moved.cluster.configuration = simulation.cluster.configuration;
    ensure_as!(
        Busy,
        place(&moved).is_some_and(|(_, next)| next.as_ref() == Some(&target)),
        "{id} would leave {target} again at once, because it prefers another node; raise its resource-stickiness, or \
         put that node in standby"
    );
    draft.requests.add(Request::Move { resource: id, node: target.clone() });
    Ok(target)
}

pub fn request_cleanup(draft: &mut Draft, id: Option<&str>, node: Option<&str>) -> Result<()> {
    let primitives = match id {
        Some(id) => find(&draft.configuration, id)?.primitives().iter().map(|primitive| primitive.id.clone()).collect(),
        None => {
            let failures = ha::status::Status::new(draft.view, present()).failures;
            failures.iter().map(|failure| ha_policy::recorder::primitive_of(&failure.resource).to_owned()).collect()
        }
    };
    request_probes(draft, primitives, node)
}

/// Asks the nodes to forget what they know about the primitives.
pub fn request_probes(draft: &mut Draft, mut primitives: Vec<String>, node: Option<&str>) -> Result<()> {
    let node = node.map(|name| find_node(&mut draft.configuration, name).map(|node| node.name.clone())).transpose()?;
    primitives.sort();
    primitives.dedup();
    ensure_as!(
        InvalidInput,
        ha::fits_into_plan(&primitives, if node.is_some() { 1 } else { draft.view.nodes.len() }),
        "that is too much for one cleanup; name a resource or a node"
    );
    draft.requests.add(Request::Cleanup { primitives, node });
    Ok(())
}

/// Removes a top-level resource, and every reference to it.
pub fn remove(configuration: &mut Configuration, id: &str) -> Result<()> {
    let mut ids: Vec<String> = find(configuration, id)?.ids().map(String::from).collect();
    configuration.resources.retain(|resource| resource.id() != id);
    configuration.tags.iter_mut().for_each(|tag| tag.members.retain(|member| !ids.contains(member)));
    ids.extend(configuration.tags.extract_if(.., |tag| tag.members.is_empty()).map(|tag| tag.id));
    let keeps_sets = |sets: &mut Vec<ResourceSet>| {
        sets.iter_mut().for_each(|set| set.resources.retain(|member| !ids.contains(member)));
        sets.retain(|set| !set.resources.is_empty());
        !sets.is_empty()
    };
    configuration.locations.retain_mut(|location| match &mut location.subject {
        LocationSubject::Resource(id) => !ids.contains(id),
        LocationSubject::Pattern { .. } => true,
        LocationSubject::Sets(sets) => keeps_sets(sets),
    });
    configuration.colocations.retain_mut(|colocation| match &mut colocation.subject {
        ColocationSubject::Pair { dependent, primary, .. } => !ids.contains(dependent) && !ids.contains(primary),
        ColocationSubject::Sets(sets) => keeps_sets(sets),
    });
    configuration.orders.retain_mut(|order| match &mut order.subject {
        OrderSubject::Pair { first, then, .. } => !ids.contains(first) && !ids.contains(then),
        OrderSubject::Sets(sets) => keeps_sets(sets),
    });
    // The other devices of a level do not suffice.
    configuration.fencing_levels.retain(|level| !level.devices.iter().any(|device| ids.contains(device)));
    Ok(())
}

/// Returns the top-level resources of `saved` of which no ID is in use.
pub fn missing_resources(present: &Configuration, saved: &Configuration) -> Vec<String> {
    let missing = saved.resources.iter().filter(|resource| resource.ids().all(|id| find(present, id).is_err()));
    missing.map(|resource| resource.id().into()).collect()
}

/// Names the constraints and nodes of `saved` that a configuration lacks.
pub fn missing_parts(present: &Configuration, saved: &Configuration) -> Vec<String> {
    let parts = |all: &Configuration| {
        let locations = all.locations.iter().map(|own| format!("location {}", own.id));
        let colocations = all.colocations.iter().map(|own| format!("colocation {}", own.id));
        let orders = all.orders.iter().map(|own| format!("order {}", own.id));
        let nodes = all.nodes.iter().map(|own| format!("node {}", own.name));
        std::collections::BTreeSet::from_iter(locations.chain(colocations).chain(orders).chain(nodes))
    };
    parts(saved).difference(&parts(present)).cloned().collect()
}

/// Adds the [`missing_resources`], stopped, and the constraints among them. A constraint could stop a resource that is present, so
/// none that names one is added. The options and defaults of `saved` apply only if there is no resource yet.
pub fn add_stopped(draft: &mut Draft, saved: &Configuration) -> Result<()> {
    fn merge<T>(own: &mut Vec<T>, others: Vec<T>, id: fn(&T) -> &str) {
        let new = Vec::from_iter(others.into_iter().filter(|other| own.iter().all(|own| id(own) != id(other))));
        own.extend(new);
    }
    let (missing, mut new) = (missing_resources(&draft.configuration, saved), saved.clone());
    for present in saved.resources.iter().filter(|resource| missing.iter().all(|id| id != resource.id())) {
        remove(&mut new, present.id())?;
    }
    let own = &mut draft.configuration;
    if own.resources.is_empty() {
        unset(&mut new.properties, "cluster-name");
        own.properties = new.properties;
        own.resource_defaults = new.resource_defaults;
        own.operation_defaults = new.operation_defaults;
        for node in &mut own.nodes {
            *node = new.nodes.iter().find(|old| old.name == node.name).unwrap_or(node).clone();
        }
    } else {
        new.locations.retain(|location| !matches!(location.subject, LocationSubject::Pattern { .. }));
    }
    own.resources.extend(new.resources);
    merge(&mut own.templates, new.templates, |own| &own.id);
    merge(&mut own.locations, new.locations, |own| &own.id);
    merge(&mut own.colocations, new.colocations, |own| &own.id);
    merge(&mut own.orders, new.orders, |own| &own.id);
    merge(&mut own.fencing_levels, new.fencing_levels, |own| &own.id);
    merge(&mut own.tags, new.tags, |own| &own.id);
    merge(&mut own.alerts, new.alerts, |own| &own.id);
    missing.iter().try_for_each(|id| set_role(draft, id, Role::Stopped))
}

/// Replaces the whole configuration, if `check` accepts the present one.
pub fn replace(
    store: &mut Store,
    configuration: &Configuration,
    check: impl Fn(&Configuration) -> Result<()>,
) -> Result<()> {
    store.edit_even_if_unreadable("it was replaced", &mut |draft| {
        check(&draft.configuration)?;
        draft.configuration = configuration.clone();
        draft.requests.open.retain(|_, request| matches!(request, Request::SetAttribute(_)));
        Ok(())
    })
}
