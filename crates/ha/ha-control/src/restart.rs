//! Restarts a resource with two changes of the configuration: one that stops it, and one that takes that back.
//!
//! The first change has a rule that ends it after the timeout, so that an interrupted command cannot leave a service stopped.

use crate::store::{Draft, Store};
use crate::{bans, edits, operations, present};
use anyhow::{Context, Result};
use ha::documents::Request;
use ha::status::{Kind, Service, Status};
use ha_policy::model::{AttributeSet, Configuration, Resource, Role, Rule, Score, Timestamp};
use ha_policy::recorder::primitive_of;
use session::{bail_as, ensure_as, error_as};
use std::time::Duration;

/// The ID of the attribute set or the constraint that stops a resource.
fn marker(id: &str) -> String {
    format!("cli-restart-{id}")
}

/// Waits until the resource has stopped, on one node or on all, and then lets it start again.
pub fn stop_and_release(store: &mut Store, id: &str, node: Option<&str>, timeout: Duration) -> Result<()> {
    let node = node.map(|name| edits::find_node(&mut store.view.configuration, name).map(|node| node.name.clone()));
    let node = node.transpose()?;
    let primitives = Vec::from_iter(edits::primitives_in(&store.view.configuration, id)?.iter().map(|p| p.id.clone()));
    let (top, before) = (edits::find(&store.view.configuration, id)?.id().to_owned(), store.status());
    let service = before.service_of(&top).with_context(|| format!("{top} has no members"))?;
    operations::ensure_managed(service)?;
    let active_node = |status: &Status| {
        let members = status.service_of(&top).into_iter().flat_map(|service| &service.members);
        let own = members.filter(|member| primitives.iter().any(|id| id == primitive_of(&member.name)));
        own.flat_map(|member| &member.nodes).find(|own| node.as_ref().is_none_or(|node| node == *own)).cloned()
    };
    let home = active_node(&before).ok_or_else(|| match &node {
        Some(node) => error_as!(Busy, "{id} is not running on {node}; see `pstorage ha status`"),
        None => error_as!(Busy, "{id} is not running; start it with `pstorage ha start {id}`"),
    })?;
    if let Some(node) = ha::Situation::new(&store.view, &store.view.orders).awaited_node(&top) {
        bail_as!(Busy, "{id} could not start again, because the state of {node} is unknown; see `pstorage ha status`");
    }

    let is_clone = service.kind == Kind::Clone;
    let end = Timestamp(present().0.saturating_add_unsigned(timeout.as_secs().clamp(1, u32::MAX.into()) + 1));
    store.edit(&format!("{id} is about to be restarted"), |draft| {
        remove_markers(&mut draft.configuration, &top);
        match node.as_ref().filter(|_| is_clone) {
            Some(node) => bans::add(&mut draft.configuration, marker(&top), &top, node, Role::Started, Some(end)),
            None => primitives.iter().try_for_each(|id| disable(draft, id, end))?,
        }
        Ok(())
    })?;
    let stopped = store.settle(timeout, |service: &Service| service.name == top);
    let released = store.edit(&format!("{id} may start again"), |draft| {
        remove_markers(&mut draft.configuration, &top);
        // A stopped resource has no stickiness.
        if !is_clone {
            draft.requests.add(Request::Move { resource: top.clone(), node: home.clone() });
        }
        Ok(())
    });
    released.with_context(|| format!("{id} stays stopped until {end}"))?;
    ensure_as!(
        Busy,
        active_node(&stopped?).is_none(),
        "{id} has not stopped, and was not restarted; see `pstorage ha status`"
    );
    Ok(())
}

fn disable(draft: &mut Draft, primitive: &str, end: Timestamp) -> Result<()> {
    let rule = Some(Rule { conditions: vec![bans::until(end)], ..Rule::default() });
    let stop = AttributeSet::of([("target-role", "Stopped")]);
    let [meta, _] = edits::attributes(&mut draft.configuration, primitive)?;
    meta.insert(0, AttributeSet { id: marker(primitive), score: Some(Score::INFINITY), rule, ..stop });
    Ok(())
}

fn remove_markers(configuration: &mut Configuration, top: &str) {
    configuration.locations.retain(|location| location.id != marker(top));
    let resources = configuration.resources.iter_mut().filter(|resource| resource.id() == top);
    for primitive in resources.flat_map(Resource::primitives_mut) {
        let own = marker(&primitive.id);
        primitive.meta.retain(|set| set.id != own);
    }
}
