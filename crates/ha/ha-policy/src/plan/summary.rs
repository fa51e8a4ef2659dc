//! The outcome of a plan in the terms of Pacemaker's `crm_simulate`, so that the two can be compared.

use super::{Instance, Operation, Plan, Task};
use crate::model::Role;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// All lists are sorted and free of duplicates.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Summary {
    /// `NODE:ROLE` for each resource that ends up active. The role is `S` (started), `U` (unpromoted) or `P` (promoted).
    pub place: BTreeMap<String, Vec<String>>,
    /// `OPERATION RESOURCE NODE` for each start, stop, promotion, demotion and migration that runs.
    pub ops: Vec<String>,
    /// `NODE:ACTION`, where the action is `reboot`, `off` or `on`.
    pub fence: Vec<String>,
}

impl Plan {
    pub fn summary(&self) -> Summary {
        let mut place: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
        for resource in &self.resources {
            for location in &resource.expected {
                let role = match location.role {
                    Role::Promoted => 'P',
                    Role::Unpromoted => 'U',
                    Role::Started | Role::Stopped => 'S',
                };
                place.entry(resource.instance.name()).or_default().insert(format!("{}:{role}", location.node));
            }
        }

        // `crm_simulate` numbers the instances of an anonymous clone unless the history has the plain ID.
        let recorded: BTreeSet<&str> =
            self.resources.iter().filter(|r| r.has_history).map(|r| r.instance.resource.as_str()).collect();
        let name = |instance: &Instance| match &instance.recorded_as {
            _ if !instance.unique && recorded.contains(instance.resource.as_str()) => instance.resource.clone(),
            Some(id) => id.clone(),
            None => instance.to_string(),
        };
        let (mut ops, mut fence) = (BTreeSet::new(), BTreeSet::new());
        for action in self.runnable() {
            match &action.task {
                Task::Resource { instance, node, operation, .. } if changes_state(operation) => {
                    ops.insert(format!("{operation} {} {node}", name(instance)))
                }
                Task::Fence { node, action, .. } => fence.insert(format!("{node}:{action}")),
                Task::Unfence { node, .. } => fence.insert(format!("{node}:on")),
                _ => continue,
            };
        }
        Summary {
            place: place.into_iter().map(|(resource, nodes)| (resource, Vec::from_iter(nodes))).collect(),
            ops: Vec::from_iter(ops),
            fence: Vec::from_iter(fence),
        }
    }
}

fn changes_state(operation: &Operation) -> bool {
    use Operation::{Demote, MigrateFrom, MigrateTo, Promote, Start, Stop};
    matches!(operation, Start | Stop | Promote | Demote | MigrateTo { .. } | MigrateFrom { .. })
}
