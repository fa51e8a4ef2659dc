//! One node's manager: it enrols the node, connects the executor and the controller to the store, and calls the alerts.

use crate::HaRules;
use crate::controller::{Controller, returns_end};
use crate::documents::encode;
use crate::executor::Executor;
use crate::link::{Link, Unconfirmed};
use crate::view::{Parser, View};
use crate::work::{Alert, AlertSubject, CallId, CallResult, Work};
use ha_policy::model::{AlertFilter, AttributeSet, Millis, Timestamp, first_value};
use host::node::{Effects, Input, Node};
use std::collections::{BTreeMap, BTreeSet};
use types::{Incarnation, MdsId, Nanos, NodeId};
use wire::Msg;
use wire::coordination::{HostId, NODE_RECOVERY_LEVEL};
use wire::ha::{Change, Event, HaMsg, NodeState, Update};

/// How long a manager that is asked to stop waits for an enrolment that it has sent.
const ENROL_TIMEOUT: Nanos = Nanos::from_secs(3);
/// A longer time between two renewals of the lease is more than a change of the leader takes.
const RENEWAL_GAP_MAX: Nanos = Nanos::from_secs(15);
const ALERT_TIMEOUT: Millis = Millis::from_secs(30);

#[derive(Clone, Debug)]
pub struct ManagerConfig {
    /// Identifies this process. Must be chosen at random.
    pub incarnation: Incarnation,
    pub host: HostId,
    pub node: String,
    /// The metadata servers to try first.
    pub mds: Vec<MdsId>,
    pub parse: Parser,
    pub rules: HaRules,
}

/// Why a manager has ended.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum End {
    /// Nothing is held.
    #[error("the manager has stopped")]
    Left,
    #[error("the node was fenced, or another manager has replaced this one")]
    Expelled,
    #[error("a resource could not be stopped")]
    StopFailed,
}

/// A moment on both clocks.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Time {
    pub now: Nanos,
    pub wall: Timestamp,
}

pub struct Manager {
    config: ManagerConfig,
    wall_base: i64,
    now: Nanos,
    /// No work begins from this time on.
    lease_stop: Nanos,
    /// See [`returns_end`]. `None` while this manager may not act.
    returns_end: Option<Nanos>,
    link: Link,
    view: View,
    /// The enrolment or the report in flight.
    unconfirmed: Option<Unconfirmed>,
    /// Whether the latest report that the store is known to have says that the node runs nothing.
    is_stored_as_idle: bool,
    /// The cluster's feature level, or 0 while it is unknown.
    level: u16,
    enrolled_at: Option<Nanos>,
    stop_requested: Option<Nanos>,
    executor: Executor,
    controller: Option<Controller>,
    alerts: Vec<Alert>,
    end: Option<End>,
}

impl Manager {
    pub fn new(config: ManagerConfig, wall_base: i64) -> Manager {
        Manager {
            link: Link::new(config.mds.clone()),
            executor: Executor::new(config.node.clone(), config.incarnation, config.rules),
            config,
            wall_base,
            now: Nanos::ZERO,
            lease_stop: Nanos::ZERO,
            returns_end: None,
            view: View::default(),
            unconfirmed: None,
            is_stored_as_idle: false,
            level: 0,
            enrolled_at: None,
            stop_requested: None,
            controller: None,
            alerts: Vec::new(),
            end: None,
        }
    }

    /// The caller must call [`Node::settle`] after this and the following methods.
    pub fn set_lease(&mut self, stop_at: Nanos) {
        // A long lease can outlast a loss of the quorum.
        self.returns_end.take_if(|_| stop_at.since(self.lease_stop) > RENEWAL_GAP_MAX);
        self.lease_stop = stop_at;
    }

    pub fn finish(&mut self, now: Nanos, call: CallId, result: CallResult) {
        self.now = self.now.max(now);
        self.executor.finish(self.time(), call, result);
    }

    /// Adds a metadata server, whose address the caller knows. The leader does not tell a manager of new ones.
    pub fn add_server(&mut self, id: MdsId) {
        self.link.add_server(id);
    }

    /// Runs the monitors of a resource whose agent has noticed a change.
    pub fn check(&mut self, resource: &str) {
        self.executor.check(resource);
    }

    /// Replaces the transient attributes that agents and operators have set on this node.
    pub fn set_attributes(&mut self, attributes: BTreeMap<String, String>) {
        self.executor.set_attributes(attributes);
    }

    /// Has the node's resources moved away or stopped, and then leaves.
    pub fn stop(&mut self, now: Nanos) {
        self.executor.leave(*self.stop_requested.get_or_insert(now));
    }

    pub fn take_work(&mut self) -> Vec<Work> {
        self.executor.take_work().into_iter().chain(self.alerts.drain(..).map(Work::Alert)).collect()
    }

    pub fn end(&self) -> Option<End> {
        self.end
    }

    pub fn view(&self) -> &View {
        &self.view
    }

    pub fn held_primitives(&self) -> impl Iterator<Item = &str> {
        self.executor.held_primitives()
    }

    /// Whether the cluster lets a new agent continue the node's membership with this manager.
    pub fn can_outlive_agent(&self) -> bool {
        self.level >= NODE_RECOVERY_LEVEL && self.enrolled_at.is_some()
    }

    fn time(&self) -> Time {
        Time { now: self.now, wall: Timestamp(self.wall_base.saturating_add_unsigned(self.now.0) / 1_000_000_000) }
    }

    fn members(&self) -> BTreeSet<String> {
        self.view.nodes.values().filter(|n| n.row.state == NodeState::Active).map(|n| n.row.name.clone()).collect()
    }

    fn is_controller(&self) -> bool {
        self.view.controller().is_some_and(|node| node.row.manager == self.config.incarnation)
    }

    fn on_update(&mut self, from: MdsId, update: Update, fx: &mut Effects) {
        let (members, problem) = (self.members(), self.view.problem());
        if update.revision >= self.view.revision {
            self.link.on_update(from, self.now);
        }
        self.view.apply(update, self.config.parse);
        fx.log.extend(self.view.problem().filter(|new| problem.as_ref() != Some(new)));
        if self.enrolled_at.is_some() && self.is_controller() {
            let now = self.members();
            for name in now.symmetric_difference(&members) {
                self.alert(&AlertSubject::Node { name: name.clone(), is_member: now.contains(name) });
            }
        }
    }

    /// Finds out whether this manager may act. One that has been enrolled never enrols again.
    fn follow_enrolment(&mut self, fx: &mut Effects) {
        let me = self.config.incarnation;
        let is_powered_off = self.view.orders.losses.get(&me).is_some_and(|loss| loss.is_powered_off);
        match self.view.node_of(me).map(|node| node.row.state) {
            Some(NodeState::Active) if !is_powered_off => {
                if self.enrolled_at.is_none() {
                    fx.log.push(format!("node {} takes part in HA", self.config.node));
                    (self.enrolled_at, self.unconfirmed) = (Some(self.now), None);
                }
            }
            Some(NodeState::Left) => self.end = Some(End::Left),
            None if self.enrolled_at.is_none() => {
                let is_over = |since| self.unconfirmed.is_none() || self.now.since(since) >= ENROL_TIMEOUT;
                let replaces = self.view.nodes.get(&self.config.node).map(|node| node.row.revision).unwrap_or_default();
                let change = Change::Enrol { host: self.config.host, replaces };
                if self.stop_requested.is_some_and(is_over) {
                    self.end = Some(End::Left);
                } else if self.view.is_configured()
                    && self.view.problem().is_none()
                    && self.unconfirmed.as_ref().is_none_or(|sent| sent.change != change)
                {
                    self.unconfirmed = Some(Unconfirmed::new(change));
                }
            }
            _ => self.end = Some(End::Expelled),
        }
    }

    fn stored_reports(&self) -> u64 {
        self.view.node_of(self.config.incarnation).map_or(0, |node| node.row.reports)
    }

    fn confirm_report(&mut self) {
        let stored = self.stored_reports();
        let is_stored = |sent: &mut Unconfirmed| matches!(sent.change, Change::Report { number, .. } | Change::Idle { number, .. } if number <= stored);
        if let Some(sent) = self.unconfirmed.take_if(is_stored) {
            self.is_stored_as_idle = matches!(sent.change, Change::Idle { .. });
        }
    }

    /// Whether the node would be fenced if it failed now.
    fn may_begin_orders(&self) -> bool {
        let is_in_flight = self.unconfirmed.as_ref().is_some_and(|sent| matches!(sent.change, Change::Idle { .. }));
        !(self.is_stored_as_idle || is_in_flight) || !self.config.rules.idleness_ends_before_orders
    }

    fn report(&mut self, fx: &mut Effects) {
        if self.unconfirmed.is_some() {
            return;
        }
        if self.executor.has_failed_to_leave() {
            self.end = Some(End::StopFailed);
        }
        let is_idle = self.executor.runs_nothing() && self.level >= NODE_RECOVERY_LEVEL;
        let Some((report, events, is_last)) = self.executor.take_report(is_idle != self.is_stored_as_idle) else {
            return;
        };
        for event in &events {
            fx.log.push(describe(event));
            self.alert(&AlertSubject::Event(event.clone()));
        }
        let (host, number, data) = (self.config.host, self.stored_reports().saturating_add(1), encode(&report));
        self.unconfirmed = Some(Unconfirmed::new(match is_idle && !is_last {
            true => Change::Idle { host, number, data, events },
            false => Change::Report { host, number, data, events, is_last },
        }));
    }

    fn alert(&mut self, subject: &AlertSubject) {
        let is_selected = |filter: &AlertFilter| match subject {
            AlertSubject::Node { .. } => filter.nodes,
            AlertSubject::Event(Event::Fence { .. }) => filter.fencing,
            AlertSubject::Event(Event::Operation { .. }) => filter.resources,
        };
        for alert in self.view.configuration.alerts.iter().filter(|alert| alert.filter.as_ref().is_none_or(is_selected))
        {
            let recipients = alert.recipients.iter().map(|r| (r.value.as_str(), &r.meta[..], &r.parameters[..]));
            let anonymous: (&str, &[AttributeSet], &[AttributeSet]) = ("", &[], &[]);
            for (recipient, meta, parameters) in recipients.chain(alert.recipients.is_empty().then_some(anonymous)) {
                let timeout = first_value(meta, "timeout").or(first_value(&alert.meta, "timeout"));
                let pairs = alert.parameters.iter().chain(parameters).flat_map(|set| &set.attributes);
                self.alerts.push(Alert {
                    path: alert.path.clone(),
                    recipient: recipient.into(),
                    parameters: pairs.map(|pair| (pair.name.clone(), pair.value.clone())).collect(),
                    timeout: timeout.and_then(Millis::parse).unwrap_or(ALERT_TIMEOUT),
                    subject: subject.clone(),
                });
            }
        }
    }
}

fn describe(event: &Event) -> String {
    let (what, failure) = match event {
        Event::Operation { resource, operation, failure, .. } => (format!("{operation} of {resource}"), failure),
        Event::Fence { target, operation, failure } => (format!("fencing {target} ({operation})"), failure),
    };
    failure.as_ref().map_or_else(|| format!("{what} succeeded"), |reason| format!("{what} failed: {reason}"))
}

impl Node for Manager {
    fn id(&self) -> NodeId {
        NodeId::Client(self.config.incarnation)
    }

    fn input(&mut self, now: Nanos, input: Input, fx: &mut Effects) {
        self.now = self.now.max(now);
        match input {
            Input::Message(NodeId::Mds(from), Msg::Ha(message)) => match *message {
                HaMsg::Update(update) => self.on_update(from, update, fx),
                HaMsg::NotLeader { mds } => self.link.on_not_leader(from, mds, fx),
                HaMsg::Level(level) => self.level = self.level.max(level),
                _ => {}
            },
            Input::Reset(NodeId::Mds(server)) => self.link.on_reset(server),
            _ => {}
        }
    }

    fn settle(&mut self, now: Nanos, fx: &mut Effects) {
        self.now = self.now.max(now);
        let time = self.time();
        if self.end.is_none() {
            self.follow_enrolment(fx);
        }
        if self.end.is_some() {
            return;
        }
        self.link.watch(time.now, self.view.revision, fx);
        if let Some(since) = self.enrolled_at.filter(|_| time.now < self.lease_stop) {
            let returns_end = *self.returns_end.get_or_insert_with(|| returns_end(time.now, self.lease_stop));
            self.confirm_report();
            self.executor.run(time, &self.view, self.may_begin_orders());
            self.report(fx);
            // Only a later enrolment can end a controller's term, and that ends this manager.
            if self.controller.is_none() && self.is_controller() {
                fx.log.push(format!("node {} is the HA controller", self.config.node));
                self.controller = Some(Controller::new(since, self.config.rules));
            }
            let controller = self.controller.as_mut();
            if let Some(plan) = controller.and_then(|controller| controller.run(time, returns_end, &self.view)) {
                self.link.send(time.now, plan, fx);
            }
        } else {
            self.returns_end = None;
        }
        self.unconfirmed.iter_mut().for_each(|change| self.link.send(time.now, change, fx));
    }

    fn set_wall_base(&mut self, wall_base: i64) {
        self.wall_base = wall_base;
    }

    /// The other timers are no more precise than the link's.
    fn deadline(&self) -> Nanos {
        match self.end {
            Some(_) => Nanos::NEVER,
            None if self.now < self.lease_stop => self.link.deadline().min(self.executor.deadline()),
            None => self.link.deadline(),
        }
    }
}
