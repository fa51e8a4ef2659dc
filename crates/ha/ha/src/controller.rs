//! The controller: it plans on the view, and turns the actions whose turn has come into orders.
//!
//! It keeps nothing that safety depends on. A successor finds the open orders in the store, waits for them, and plans again.

mod fencing;
mod peers;
mod retries;
mod transition;

use crate::HaRules;
use crate::components::Component;
use crate::documents::{Job, Order, OrderId, Orders, Outcome, Request, encode};
use crate::link::Unconfirmed;
use crate::manager::Time;
use crate::situation::{Situation, Standing};
use crate::view::View;
use fencing::Fencing;
pub use fencing::is_target;
use ha_policy::model::Task;
use ha_policy::{Operation, Plan};
use retries::Retries;
use std::collections::{BTreeMap, BTreeSet};
use transition::{Split, Transition};
use types::{Incarnation, Nanos};
use wire::ha::{Change, NodeState, Revision};

/// How long the first manager waits for the others, which would otherwise be fenced or get no resources.
const GATHERING_TIME: Nanos = Nanos::from_secs(5);
/// The interval between plans while something is waiting for time to pass.
const RETRY_INTERVAL: Nanos = Nanos::from_millis(400);
/// A component gets this many transitions at once, and then one per [`TRANSITION_COST`]. That slows a crash loop.
const TRANSITION_BURST: u64 = 10;
const TRANSITION_COST: Nanos = Nanos::from_secs(1);
/// Keeps the plan within its size limit.
const OPEN_ORDERS_MAX: usize = 256;
const ORDER_BYTES_MAX: usize = 256 << 10;

/// Whether the orders for a cleanup of these primitives on this many nodes stay within the size limit of the plan.
pub fn fits_into_plan(primitives: &[String], nodes: usize) -> bool {
    encode(&primitives).len().saturating_mul(nodes) <= ORDER_BYTES_MAX
}

/// Returns the time until which lost nodes may return before a device is used on them, for a manager that has just got a lease.
///
/// The cluster may have regained its quorum only because a host has restarted. That host is declared failed within two leases,
/// and only then can it enrol again. Switching it off would end the quorum.
pub(crate) fn returns_end(now: Nanos, lease_stop: Nanos) -> Nanos {
    let lease = lease_stop.since(now);
    now + lease + lease + GATHERING_TIME
}

pub struct Controller {
    rules: HaRules,
    gathers_until: Nanos,
    basis: Revision,
    /// The view of the latest plan, and the time at which that must be reconsidered.
    planned: Option<Revision>,
    next_plan: Nanos,
    unconfirmed: Option<Unconfirmed>,
    transitions: Vec<Transition>,
    surprises: BTreeMap<(Incarnation, String), u64>,
    /// The time until which each component's transitions have been paid for.
    spent: BTreeMap<Component, Nanos>,
    fencing: Fencing,
    retries: Retries,
}

/// The orders that a step of the controller is about to store.
struct Draft<'a> {
    view: &'a View,
    orders: Orders,
}

impl Draft<'_> {
    fn add(&mut self, node: &str, job: Job) -> Option<OrderId> {
        let (manager, id) = (self.view.nodes.get(node)?.row.manager, OrderId(self.orders.last.0.saturating_add(1)));
        self.orders.open.push(Order { id, manager, configuration: self.view.stored.revision, job });
        self.orders.last = id;
        Some(id)
    }
}

/// The nodes apply these requests without an order.
fn finish_attribute_requests(draft: &mut Draft) {
    let view = draft.view;
    let pending: BTreeSet<u64> =
        view.nodes.values().flat_map(|node| view.pending_changes(node)).map(|(id, _)| id).collect();
    let requests = view.requests.open.iter().filter(|(_, request)| matches!(request, Request::SetAttribute(_)));
    draft.orders.finished_requests.extend(requests.map(|(id, _)| id).filter(|id| !pending.contains(id)));
}

/// Returns the request for a move that a node has given up in `order`, which has failed.
///
/// Such a node keeps no record of the failed migration.
fn abandoned_move(view: &View, order: &Order) -> Option<u64> {
    let Job::Operate { instance, operation: Operation::MigrateTo { target }, .. } = &order.job else { return None };
    let histories = &view.node_of(order.manager)?.report.resources;
    let history = histories.iter().find(|history| history.id == instance.resource)?;
    let mut latest = history.operations.iter().filter(|record| !record.is_last_failure());
    if latest.any(|record| record.task == Task::MigrateTo) {
        return None;
    }
    let service = view.configuration.resources.iter().find(|top| top.ids().any(|id| id == instance.resource))?;
    view.requests.find_move(service.id(), target)
}

impl Controller {
    /// `since` is the time at which this node was enrolled.
    pub fn new(since: Nanos, rules: HaRules) -> Controller {
        Controller {
            rules,
            gathers_until: since + GATHERING_TIME,
            basis: Revision(0),
            planned: None,
            next_plan: Nanos::ZERO,
            unconfirmed: None,
            transitions: Vec::new(),
            surprises: BTreeMap::new(),
            spent: BTreeMap::new(),
            fencing: Fencing::default(),
            retries: Retries::default(),
        }
    }

    /// Returns the change of the plan that is to be sent.
    pub fn run(&mut self, time: Time, returns_end: Nanos, view: &View) -> Option<&mut Unconfirmed> {
        self.fencing.spare_lost_nodes_until(returns_end);
        let is_decided = |sent: &mut Unconfirmed| !matches!(sent.change, Change::Plan { parent, basis, .. } if (parent, basis) == (view.generation, view.basis));
        if self.unconfirmed.take_if(is_decided).is_some() {
            self.transitions.iter_mut().for_each(|transition| transition.withdraw_after(view.orders.last));
        }
        let is_due = self.planned != Some(view.revision) || time.now >= self.next_plan;
        if self.unconfirmed.is_none() && is_due && view.problem().is_none() && self.has_gathered(time.now, view) {
            self.planned = Some(view.revision);
            let orders = self.step(time, view);
            let change = || Change::Plan { parent: view.generation, basis: view.basis, data: encode(&orders) };
            self.unconfirmed = (orders != view.orders).then(change).map(Unconfirmed::new);
        }
        self.unconfirmed.as_mut()
    }

    fn has_gathered(&mut self, now: Nanos, view: &View) -> bool {
        let standings = view.nodes.values().map(|node| Standing::of(node, &view.orders));
        let online = standings.clone().filter(|standing| *standing == Standing::Online).count();
        if online >= view.agents as usize && !standings.into_iter().any(|s| matches!(s, Standing::Lost(_))) {
            self.gathers_until = Nanos::ZERO;
        }
        now >= self.gathers_until
    }

    fn step(&mut self, time: Time, view: &View) -> Orders {
        let mut draft = Draft { view, orders: view.orders.clone() };
        if std::mem::replace(&mut self.basis, view.basis) != view.basis {
            self.abort(|_| true);
        }
        self.collect_outcomes(time.now, &mut draft);
        self.notice_surprises(view);
        self.begin_cleanups(&mut draft);
        finish_attribute_requests(&mut draft);

        let situation = Situation::new(view, &draft.orders);
        self.transitions.iter_mut().for_each(|transition| transition.skip_lost_recipients(&situation));
        self.transitions.retain(|transition| !transition.is_finished());
        let plan = situation.plan(time.wall);
        let recheck = plan.recheck_at.map(|at| Nanos::from_secs(at.0.saturating_sub(time.wall.0).clamp(1, 60) as u64));
        self.next_plan = recheck.map_or(Nanos::NEVER, |wait| time.now + wait);
        if self.fencing.order(time.now, &situation, &plan, &mut draft) {
            self.abort(|_| true);
        }
        if self.fencing.is_waiting(time.now, &situation) {
            self.next_plan = time.now + RETRY_INTERVAL;
        }
        self.begin_transitions(time.now, &situation, &plan, &mut draft);
        let busy = self.busy_components(&situation, &draft.orders);
        self.next_plan = self.next_plan.min(self.retries.order(time, &situation, &plan, &busy, &mut draft));
        fencing::record_recovery(&situation, &mut draft);
        self.dispatch(&mut draft);
        draft.orders
    }

    /// Gives up the rest of the transitions that concern a primitive.
    fn abort(&mut self, is_affected: impl Fn(&str) -> bool) {
        let affected = self.transitions.iter_mut().filter(|t| t.primitives().any(|id| is_affected(id)));
        affected.for_each(Transition::abort);
    }

    fn collect_outcomes(&mut self, now: Nanos, draft: &mut Draft) {
        for order in std::mem::take(&mut draft.orders.open) {
            let node = draft.view.node_of(order.manager);
            let is_off = draft.orders.losses.get(&order.manager).is_some_and(|loss| loss.is_powered_off);
            let outcome = match node.and_then(|node| node.report.outcomes.get(&order.id)) {
                Some(&outcome) => outcome,
                None if node.is_some_and(|node| node.row.state == NodeState::Active) && !is_off => {
                    draft.orders.open.push(order);
                    continue;
                }
                // The order may have had any effect, and the wait for the node's fence covers that.
                None => Outcome::NotRun,
            };
            self.transitions.iter_mut().for_each(|transition| transition.finish(order.id, outcome));
            if outcome == Outcome::Unexpected {
                draft.orders.finished_requests.extend(abandoned_move(draft.view, &order));
            }
            if self.fencing.finish(now, &order, outcome, &mut draft.orders) {
                self.abort(|_| true);
            }
        }
        draft.orders.losses.retain(|manager, _| draft.view.node_of(*manager).is_some());
    }

    fn notice_surprises(&mut self, view: &View) {
        let counts = view.nodes.values().flat_map(|node| {
            node.report.surprises.iter().map(|(primitive, count)| ((node.row.manager, primitive.clone()), *count))
        });
        let before = std::mem::replace(&mut self.surprises, counts.collect());
        let changed = self.surprises.iter().filter(|(key, count)| before.get(key) != Some(count));
        let primitives: BTreeSet<String> = changed.map(|((_, primitive), _)| primitive.clone()).collect();
        self.abort(|id| primitives.contains(id));
    }

    fn begin_cleanups(&mut self, draft: &mut Draft) {
        let view = draft.view;
        draft.orders.finished_requests.retain(|id| view.requests.open.contains_key(id));
        for (id, request) in &view.requests.open {
            // One at a time, because each order may list all primitives.
            let is_busy = draft.orders.open.iter().any(|order| matches!(order.job, Job::Forget(_)));
            if let Request::Cleanup { primitives, node } = request
                && !is_busy
                && draft.orders.finished_requests.insert(*id)
                && fits_into_plan(primitives, if node.is_some() { 1 } else { view.nodes.len() })
            {
                self.abort(|id| primitives.iter().any(|other| other == id));
                let active = view.nodes.iter().filter(|(_, other)| other.row.state == NodeState::Active);
                for (name, _) in active.filter(|(name, _)| node.as_ref().is_none_or(|node| node == *name)) {
                    draft.add(name, Job::Forget(primitives.clone()));
                }
            }
        }
    }

    fn busy_components(&self, situation: &Situation, orders: &Orders) -> BTreeSet<Component> {
        let ordered = orders.open.iter().flat_map(|order| order.job.primitives());
        let ordered = ordered.filter(|_| self.rules.open_orders_are_awaited);
        let busy = ordered.chain(self.transitions.iter().flat_map(Transition::primitives));
        busy.map(|id| situation.components.of(id)).collect()
    }

    /// Gives each idle component the part of the plan that it may carry out now.
    fn begin_transitions(&mut self, now: Nanos, situation: &Situation, plan: &Plan, draft: &mut Draft) {
        let busy = self.busy_components(situation, &draft.orders);
        let split = Split::new(situation, plan, &busy, &self.fencing, self.rules, draft.view);

        for (id, request) in &draft.view.requests.open {
            if let Request::Move { resource, .. } = request
                && let component = situation.components.of(resource)
                && !busy.contains(&component)
                && !split.with_work.contains(&component)
            {
                draft.orders.finished_requests.insert(*id);
            }
        }
        self.spent.retain(|_, until| *until > now);
        for (component, transition) in split.transitions {
            let until = self.spent.entry(component).or_insert(now);
            if until.since(now).0 >= TRANSITION_BURST * TRANSITION_COST.0 {
                self.next_plan = self.next_plan.min(now + RETRY_INTERVAL);
            } else {
                *until = *until + TRANSITION_COST;
                self.transitions.push(transition);
            }
        }
    }

    fn dispatch(&mut self, draft: &mut Draft) {
        let mut bytes = encode(&draft.orders).len();
        // Probes are many, and must leave room for a recovery.
        let mut place = |node: &str, job: &Job| {
            let is_probe = matches!(job, Job::Operate { operation: Operation::Probe, .. });
            let limit = if is_probe { OPEN_ORDERS_MAX / 2 } else { OPEN_ORDERS_MAX };
            if draft.orders.open.len() >= limit || bytes >= ORDER_BYTES_MAX {
                return None;
            }
            bytes += encode(job).len();
            draft.add(node, job.clone())
        };
        self.transitions.iter_mut().for_each(|transition| transition.dispatch(&mut place));
    }
}
