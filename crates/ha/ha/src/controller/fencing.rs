//! Orders the use of fence devices, and records which resources of a lost node may be recovered.

use super::Draft;
use crate::components::Component;
use crate::documents::{Job, Order, Orders, Outcome};
use crate::situation::{Proof, Situation, Standing};
use crate::view::View;
use ha_policy::{Plan, Task};
use std::collections::{BTreeMap, BTreeSet};
use types::{Incarnation, Nanos};
use wire::ha::Revision;

/// The pause after a failed attempt doubles this often.
const BACKOFF_STEPS: u32 = 5;

#[derive(Debug, Default)]
pub struct Fencing {
    /// By the manager of the node that is to be fenced or unfenced.
    failures: BTreeMap<Incarnation, Failures>,
    /// The configuration under which each manager's node was last unfenced.
    unfenced: BTreeMap<Incarnation, Revision>,
    /// No device is used on a lost node before this time.
    returns_end: Nanos,
}

#[derive(Clone, Copy, Debug, Default)]
struct Failures {
    count: u32,
    retry_at: Nanos,
}

impl Fencing {
    /// Notes the outcome of any order. Returns true if a node has been powered off.
    pub fn finish(&mut self, now: Nanos, order: &Order, outcome: Outcome, orders: &mut Orders) -> bool {
        let target = match order.job {
            Job::Fence { manager, .. } => manager,
            Job::Unfence { .. } => order.manager,
            _ => return false,
        };
        match (&order.job, outcome) {
            (Job::Fence { levels, .. }, Outcome::AsExpected) if !levels.is_empty() => {
                orders.losses.entry(target).or_default().is_powered_off = true;
                return true;
            }
            (Job::Unfence { .. }, Outcome::AsExpected) => _ = self.unfenced.insert(target, order.configuration),
            (_, Outcome::Unexpected) => {
                let failures = self.failures.entry(target).or_default();
                failures.retry_at = now + Nanos::from_secs(1 << failures.count.min(BACKOFF_STEPS));
                failures.count = failures.count.saturating_add(1);
            }
            _ => {}
        }
        false
    }

    pub fn spare_lost_nodes_until(&mut self, returns_end: Nanos) {
        self.returns_end = returns_end;
    }

    pub fn is_waiting(&self, now: Nanos, situation: &Situation) -> bool {
        let has_lost_node = || situation.standings.values().any(|standing| matches!(standing, Standing::Lost(_)));
        now < self.returns_end && has_lost_node() || self.failures.values().any(|failures| now < failures.retry_at)
    }

    pub fn is_unfenced(&self, view: &View, node: &str) -> bool {
        view.nodes.get(node).is_some_and(|node| self.unfenced.get(&node.row.manager) == Some(&view.stored.revision))
    }

    /// Orders the fences that the plan calls for. Returns true if one is for a node that is online.
    pub fn order(&mut self, now: Nanos, situation: &Situation, plan: &Plan, draft: &mut Draft) -> bool {
        let view = draft.view;
        self.failures.retain(|manager, _| view.node_of(*manager).is_some());
        self.unfenced.retain(|manager, _| view.node_of(*manager).is_some());
        let mut hits_online_node = false;
        for action in plan.runnable() {
            let (Task::Fence { node, .. } | Task::Unfence { node, .. }) = &action.task else { continue };
            let (Some(target), Some(&standing)) = (view.nodes.get(node), situation.standings.get(node)) else {
                continue;
            };
            let manager = target.row.manager;
            let failures = self.failures.get(&manager).copied().unwrap_or_default();
            let is_cut_off = draft.orders.losses.get(&manager).is_some_and(|loss| loss.is_powered_off);
            let is_open = draft.orders.open.iter().any(|order| match &order.job {
                Job::Fence { target, .. } => target == node,
                Job::Unfence { .. } => order.manager == manager,
                _ => false,
            });
            match &action.task {
                _ if is_open || is_cut_off || now < failures.retry_at => {}
                Task::Unfence { devices, .. } if !self.is_unfenced(view, node) => {
                    draft.add(node, Job::Unfence { devices: devices.clone() });
                }
                Task::Fence { .. } if standing != Standing::Online && now < self.returns_end => {}
                Task::Fence { action, levels, .. } if needs_order(situation, standing, levels) => {
                    // Each attempt comes from another node, which may have a path to the device.
                    let is_usable =
                        |other: &&String| *other != node && situation.is_online(other) && !is_target(plan, other);
                    let others: Vec<&String> = view.nodes.keys().filter(is_usable).collect();
                    let executor = others.get(failures.count as usize % others.len().max(1)).copied();
                    // An online node holds up all starts, so the storage stands in for a device that has failed.
                    let uses_storage =
                        !situation.has_devices || standing == Standing::Online && failures.count % 2 == 1;
                    let levels = if uses_storage { Vec::new() } else { levels.clone() };
                    if let Some(executor) = executor {
                        draft.add(executor, Job::Fence { target: node.clone(), manager, action: *action, levels });
                        hits_online_node |= standing == Standing::Online;
                    }
                }
                _ => {}
            }
        }
        hits_online_node
    }
}

/// Whether the plan wants the node fenced.
pub fn is_target(plan: &Plan, name: &str) -> bool {
    plan.actions.iter().any(|action| matches!(&action.task, Task::Fence { node, .. } if node == name))
}

fn needs_order(situation: &Situation, standing: Standing, levels: &[Vec<String>]) -> bool {
    match standing {
        Standing::Online => situation.is_fencing_enabled,
        // The metadata leader fences it in the storage.
        Standing::Lost(Proof::None | Proof::Storage) => {
            situation.has_devices && !levels.is_empty() && situation.powered_primitives().next().is_some()
        }
        Standing::Lost(Proof::Power) | Standing::Down => false,
    }
}

/// Lets later plans forget what a fenced node ran. The plan that recovers it still sees it, and so prefers a spare.
pub fn record_recovery(situation: &Situation, draft: &mut Draft) {
    for (name, node) in &draft.view.nodes {
        let mut remaining: BTreeSet<String> = match situation.standings.get(name) {
            Some(Standing::Lost(Proof::Storage)) => situation.powered_primitives().cloned().collect(),
            Some(Standing::Lost(Proof::Power)) => BTreeSet::new(),
            _ => continue,
        };
        let loss = draft.orders.losses.entry(node.row.manager).or_default();
        if let Some(before) = &loss.remaining {
            remaining.retain(|id| before.contains(id));
            // A resource that has been removed may return under another name.
            let is_removed = |id: &&String| situation.components.of(id) == Component::ORPHANS;
            remaining.extend(before.iter().filter(|_| situation.awaits_power_fence(name)).filter(is_removed).cloned());
        }
        loss.remaining = Some(remaining);
    }
}
