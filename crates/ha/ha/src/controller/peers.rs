//! The lists of instances that the agents of a clone with notifications expect.

use crate::situation::Situation;
use ha_policy::model::Role;
use ha_policy::{Instance, Operation, Plan, Task};
use std::collections::{BTreeMap, BTreeSet};

pub type Peers = BTreeMap<String, Vec<(Instance, String)>>;

/// Returns the lists for each primitive that the plan notifies. They describe the transition as a whole.
pub fn of_plan<'a>(plan: &'a Plan, situation: &Situation) -> BTreeMap<&'a str, Peers> {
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
                // The fence of a lost node takes the place of these actions.
                let (is_lost, is_promoted) = (!situation.is_online(&location.node), location.role == Role::Promoted);
                let lists = [
                    ("active", true),
                    ("promoted", is_promoted),
                    ("unpromoted", location.role == Role::Unpromoted),
                    ("demote", is_lost && is_promoted),
                    ("stop", is_lost),
                ];
                for (list, _) in lists.into_iter().filter(|(_, applies)| *applies) {
                    add(list, &resource.instance, &location.node);
                }
            }
        }
        peers
    };
    notified.into_iter().map(|primitive| (primitive, lists(primitive))).collect()
}
