//! The lists of instances that the agents of a clone with notifications expect.

use ha_policy::model::Role;
use ha_policy::{Instance, Operation, Plan, Task};
use std::collections::{BTreeMap, BTreeSet};

pub type Peers = BTreeMap<String, Vec<(Instance, String)>>;

/// Returns the lists for each primitive that the plan notifies. They describe the transition as a whole.
pub fn of_plan(plan: &Plan) -> BTreeMap<&str, Peers> {
    let operations = || {
        plan.runnable().filter_map(|action| match &action.task {
            Task::Resource { instance, node, operation, .. } => Some((instance, node, operation)),
            _ => None,
        })
    };
    let notifications = operations().filter(|(.., operation)| matches!(operation, Operation::Notify { .. }));
    let notified: BTreeSet<&str> = notifications.map(|(instance, ..)| instance.resource.as_str()).collect();
    let lists = |primitive: &str| {
        let mut peers = Peers::new();
        let mut add = |list: &str, instance: &Instance, node: &str| {
            peers.entry(list.into()).or_default().push((instance.clone(), node.into()));
        };
        for (instance, node, operation) in operations().filter(|(instance, ..)| instance.resource == primitive) {
            if matches!(operation, Operation::Start | Operation::Stop | Operation::Promote | Operation::Demote) {
                add(&operation.to_string(), instance, node);
            }
        }
        for resource in plan.resources.iter().filter(|resource| resource.instance.resource == primitive) {
            if resource.current.is_empty() {
                add("inactive", &resource.instance, "");
            }
            for location in &resource.current {
                let list = match location.role {
                    Role::Promoted => "promoted",
                    Role::Unpromoted => "unpromoted",
                    Role::Started | Role::Stopped => "active",
                };
                add(list, &resource.instance, &location.node);
            }
        }
        peers
    };
    notified.into_iter().map(|primitive| (primitive, lists(primitive))).collect()
}
