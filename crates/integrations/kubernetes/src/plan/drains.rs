//! Decides which nodes may be drained.
//!
//! A drain skips the pods of a DaemonSet, so each storage node also has a guard pod, whose disruption budget forbids its eviction.
//! Deleting that budget allows the drain. A node without a protected guard may be switched off at any time, so a budget is deleted
//! only if the storage can do without all such nodes at once.
//!
//! A cordon does not show whether a drain will follow. If several cordoned nodes cannot all stop, they therefore take turns until
//! the guard of one is evicted.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

/// It exceeds the intervals at which drains repeat a refused eviction.
const TURN: Duration = Duration::from_secs(25);

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Guard {
    Missing,
    /// It is starting or terminating. Kubernetes evicts such a pod regardless of its budget.
    Changing,
    Running,
    Exited,
}

#[derive(Clone, Debug)]
pub struct Node {
    pub name: String,
    pub is_cordoned: bool,
    /// An annotation allows its drain, or it has failed already.
    pub is_exempt: bool,
    /// Its storage pod is missing or terminating.
    pub is_stopping: bool,
    pub guard: Guard,
    /// The chart has changed since its guard was created.
    pub is_guard_outdated: bool,
    /// Its guard was created after its cordon, so a drain may have ended without that guard.
    pub is_guard_late: bool,
    pub has_budget: bool,
    /// The operator sees it for the first time, so its lack of a budget does not stand for an allowed drain.
    pub is_new: bool,
}

impl Node {
    fn is_protected(&self) -> bool {
        self.has_budget && self.guard == Guard::Running
    }

    fn may_stop(&self) -> bool {
        !self.is_protected() || self.is_stopping || (self.is_cordoned && (self.is_exempt || self.is_guard_late))
    }

    /// Whether its drain is still to be allowed or refused.
    fn is_undecided(&self) -> bool {
        self.is_cordoned && !self.is_exempt && self.guard == Guard::Running
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Action {
    CreateBudget,
    DeleteBudget,
    CreateGuard { is_late: bool },
    DeleteGuard,
}

/// Why a node may not be drained.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Delay {
    pub obstacle: String,
    /// The other nodes that count as stopped.
    pub stopped: Vec<String>,
}

#[derive(Default)]
pub struct Drains {
    /// The cordoned nodes that have their budgets. A check can take seconds, so a step examines only the first.
    queue: VecDeque<String>,
    /// The nodes that may be drained but have not been, and since when.
    allowed: BTreeMap<String, Duration>,
    pub delays: BTreeMap<String, Delay>,
}

impl Drains {
    /// Returns the actions in the order in which they must be taken. `check` says why a set of nodes cannot stop now.
    pub fn step<'a>(
        &mut self,
        nodes: &'a [Node],
        now: Duration,
        mut check: impl FnMut(&[&str]) -> Option<String>,
    ) -> Vec<(Action, &'a str)> {
        let names =
            |is_wanted: fn(&Node) -> bool| Vec::from_iter(nodes.iter().filter(|n| is_wanted(n)).map(|n| &*n.name));
        let waiting = names(|node| node.is_undecided() && node.has_budget);
        let allowed = names(|node| node.is_undecided() && !node.has_budget);
        self.track(&waiting, &allowed, now);

        let (mut actions, stopped) = (maintain_guards(nodes), names(Node::may_stop));
        let withdraw = allowed.iter().map(|name| (Action::CreateBudget, *name));
        // An eviction can still be under way, so no other drain is allowed in the step that withdraws one.
        if !allowed.is_empty() && check(&stopped).is_some() {
            actions.extend(withdraw);
            return actions;
        }
        let Some(&next) = waiting.iter().find(|name| self.queue.front().is_some_and(|first| first == *name)) else {
            return actions;
        };
        let others = Vec::from_iter(stopped.into_iter().filter(|name| *name != next));
        let Some(obstacle) = check(&[&others[..], &[next]].concat()) else {
            self.delays.remove(next);
            actions.push((Action::DeleteBudget, next));
            return actions;
        };
        self.delays
            .insert(next.into(), Delay { obstacle, stopped: others.iter().map(|name| name.to_string()).collect() });
        let instead = Vec::from_iter(others.into_iter().filter(|name| !allowed.contains(name)).chain([next]));
        if allowed.is_empty() || check(&instead).is_some() {
            self.queue.rotate_left(1);
        } else if self.allowed.values().all(|since| now >= *since + TURN) {
            actions.extend(withdraw);
        }
        actions
    }

    fn track(&mut self, waiting: &[&str], allowed: &[&str], now: Duration) {
        self.delays.retain(|name, _| waiting.contains(&name.as_str()));
        self.queue.retain(|name| waiting.contains(&name.as_str()));
        let new = Vec::from_iter(waiting.iter().map(|name| name.to_string()).filter(|name| !self.queue.contains(name)));
        self.queue.extend(new);
        self.allowed =
            allowed.iter().map(|name| (name.to_string(), *self.allowed.get(*name).unwrap_or(&now))).collect();
    }
}

/// Returns the actions that need no check.
fn maintain_guards(nodes: &[Node]) -> Vec<(Action, &str)> {
    let is_quiet = nodes.iter().all(|node| !node.is_cordoned && !node.may_stop());
    let outdated = nodes.iter().find(|node| is_quiet && (node.is_guard_outdated || node.is_guard_late));
    let mut actions = Vec::from_iter(outdated.map(|node| (Action::DeleteGuard, &*node.name)));
    for node in nodes {
        let is_released = node.is_cordoned && node.is_exempt;
        let needs_guard = !node.is_cordoned || (!is_released && (node.has_budget || node.is_new));
        // On a failed node, an evicted guard never ends. An outdated one may have an image that does not exist.
        let is_stuck = node.guard == Guard::Changing && (is_released || node.is_guard_outdated);
        let due = [
            (Action::CreateBudget, needs_guard && !node.has_budget),
            (Action::CreateGuard { is_late: node.is_cordoned }, needs_guard && node.guard == Guard::Missing),
            (Action::DeleteGuard, node.guard == Guard::Exited || is_stuck),
            (Action::DeleteBudget, is_released && node.has_budget),
        ];
        actions.extend(due.into_iter().filter(|(_, is_due)| *is_due).map(|(action, _)| (action, &*node.name)));
    }
    actions
}
