//! What the configuration says about a node that has to act without the cluster.

use crate::builtin::Builtin;
use crate::situation::{Situation, fence_method};
use crate::view::View;
use ha_policy::model::value::parse_bool;
use ha_policy::model::{AgentClass, Configuration, OrderAction, OrderSubject, first_value};
use std::collections::{BTreeMap, BTreeSet};

/// For each service, those that have to stop before it.
pub type StopOrder = BTreeMap<String, BTreeSet<String>>;

/// Whether `no-quorum-policy` asks to keep resources running without a quorum.
pub fn wants_freeze(configuration: &Configuration) -> bool {
    first_value(&configuration.properties, "no-quorum-policy") == Some("freeze")
}

/// Returns the primitives that may keep running without a lease, because a fence keeps them from doing harm before they are
/// started elsewhere. Another agent's resource may have effects that the storage fence does not stop.
pub fn protected_primitives(situation: &Situation) -> BTreeSet<String> {
    let configuration = &situation.cluster.configuration;
    let all = configuration.resources.iter().flat_map(|top| top.primitives().iter().map(move |own| (top, own)));
    let protected = all.filter(|(top, own)| match situation.needs_power(&own.id) {
        _ if own.agent.class == AgentClass::Stonith => true,
        true => situation.has_devices,
        false => Builtin::of(&own.agent).is_some() || fence_method(configuration, top, own) == Some("storage"),
    });
    protected.map(|(_, own)| own.id.clone()).collect()
}

/// Whether an operator has asked the cluster to leave the node's resources alone.
pub fn is_in_maintenance(view: &View, node: &str) -> bool {
    let is_set = |sets, name| first_value(sets, name).and_then(parse_bool).unwrap_or(false);
    let mut own = view.configuration.nodes.iter().filter(|other| other.name == node);
    is_set(&view.configuration.properties, "maintenance-mode") || own.any(|own| is_set(&own.attributes, "maintenance"))
}

/// Follows the order constraints, also through services that run on other nodes.
pub fn stop_order(configuration: &Configuration) -> StopOrder {
    let configuration = configuration.expanded();
    let tops = configuration.resources.iter();
    let services: BTreeMap<&str, &str> = tops.flat_map(|top| top.ids().map(|id| (id, top.id()))).collect();
    let is_up = |action| matches!(action, OrderAction::Start | OrderAction::Promote);
    let mut direct = BTreeMap::<&str, BTreeSet<&str>>::new();
    for order in &configuration.orders {
        let mut add = |first: &String, action, then: &String| {
            let Some((first, then)) = services.get(first.as_str()).zip(services.get(then.as_str())) else { return };
            if !is_up(action) {
                direct.entry(then).or_default().insert(first);
            } else if order.symmetrical != Some(false) {
                direct.entry(first).or_default().insert(then);
            }
        };
        match &order.subject {
            OrderSubject::Pair { first, first_action, then, .. } => add(first, *first_action, then),
            OrderSubject::Sets(sets) => {
                for (index, set) in sets.iter().enumerate() {
                    let action = set.action.unwrap_or_default();
                    set.resources
                        .windows(2)
                        .filter(|_| set.sequential)
                        .for_each(|pair| add(&pair[0], action, &pair[1]));
                    for then in sets.get(index + 1).iter().flat_map(|next| &next.resources) {
                        set.resources.iter().for_each(|first| add(first, action, then));
                    }
                }
            }
        }
    }
    let earlier = |service: &str| {
        let (mut found, mut pending) = (BTreeSet::new(), vec![service]);
        while let Some(next) = pending.pop() {
            pending.extend(direct.get(next).into_iter().flatten().copied().filter(|other| found.insert(*other)));
        }
        found.into_iter().filter(|other| *other != service).map(String::from).collect()
    };
    direct.keys().map(|service| (service.to_string(), earlier(service))).collect()
}
