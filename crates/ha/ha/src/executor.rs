//! The executor: it carries out its node's orders once each, runs the monitors, and keeps the node's history.

mod history;
mod jobs;
mod monitors;

use crate::HaRules;
use crate::attributes;
use crate::builtin::Builtin;
use crate::components::Components;
use crate::documents::{OrderId, Outcome, Report};
use crate::manager::Time;
use crate::view::View;
use crate::work::{Call, CallId, CallResult, Fence, Resource, Work};
use ha_policy::model::{AgentClass, Digest, ExecutionStatus, Millis, ReturnCode, Task};
use ha_policy::recorder::primitive_of;
use history::History;
use jobs::{Invocation, Prepared, with_preparer};
use monitors::Monitors;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use types::{Incarnation, Nanos};
use wire::ha::{Event, Revision};

/// A leaving node stops its resources itself once it has had no order for this long.
const LEAVE_PATIENCE: Nanos = Nanos::from_secs(5);
const CONCURRENT_PROBES: usize = 8;

/// A resource that may be active.
#[derive(Debug)]
struct Held {
    /// As it was started, which is how it has to be stopped.
    resource: Resource,
    digest: Option<Digest>,
    has_run: bool,
    /// Later holds have higher numbers.
    number: u64,
    /// The latest request for a move that was given up after a failed live migration.
    abandoned_move: Option<u64>,
}

#[derive(Debug)]
enum Running {
    Call(Option<OrderId>, Box<Invocation>),
    Fence(OrderId, Fence),
}

#[derive(Debug)]
struct Leaving {
    /// The latest time at which an order was running.
    idle_since: Nanos,
    /// The resources that the node has tried to stop without an order.
    tried: BTreeSet<String>,
}

pub struct Executor {
    node: String,
    manager: Incarnation,
    rules: HaRules,
    last_order: OrderId,
    /// The latest request for a change of an attribute that has been applied.
    last_request: u64,
    /// The configuration that the history was last compared with.
    configuration: Revision,
    queue: VecDeque<(OrderId, Prepared)>,
    last_call: CallId,
    running: BTreeMap<CallId, Running>,
    held: BTreeMap<String, Held>,
    monitors: Monitors,
    history: History,
    leaving: Option<Leaving>,
    work: Vec<Work>,
}

impl Executor {
    pub fn new(node: String, manager: Incarnation, rules: HaRules) -> Executor {
        Executor {
            history: History::new(&node),
            node,
            manager,
            rules,
            last_order: OrderId(0),
            last_request: 0,
            configuration: Revision(0),
            queue: VecDeque::new(),
            last_call: CallId(0),
            running: BTreeMap::new(),
            held: BTreeMap::new(),
            monitors: Monitors::default(),
            leaving: None,
            work: Vec::new(),
        }
    }

    pub fn take_work(&mut self) -> Vec<Work> {
        std::mem::take(&mut self.work)
    }

    pub fn check(&mut self, resource: &str) {
        self.monitors.hasten(resource);
    }

    pub fn set_attributes(&mut self, mut attributes: BTreeMap<String, String>) {
        // The caller has not seen these changes yet.
        for work in &self.work {
            if let Work::SetAttribute(change) = work {
                change.apply(&mut attributes);
            }
        }
        self.history.set_external_attributes(attributes);
    }

    pub fn leave(&mut self, now: Nanos) {
        self.leaving.get_or_insert(Leaving { idle_since: now, tried: BTreeSet::new() });
        self.history.set_attribute("shutdown", "1");
    }

    /// Whether nothing but monitors runs or waits.
    fn is_idle(&self) -> bool {
        let is_monitor = |running: &Running| matches!(running, Running::Call(None, own) if own.is_recurring());
        self.queue.is_empty() && self.running.values().all(is_monitor)
    }

    /// Whether no resource can be active, and no order is open that could change that.
    pub fn runs_nothing(&self) -> bool {
        self.held.is_empty() && self.is_idle()
    }

    pub fn held_primitives(&self) -> impl Iterator<Item = &str> {
        self.held.keys().map(|name| primitive_of(name))
    }

    pub fn has_failed_to_leave(&self) -> bool {
        let has_tried_all = |leaving: &Leaving| self.held.keys().all(|name| leaving.tried.contains(name));
        self.is_idle() && !self.held.is_empty() && self.leaving.as_ref().is_some_and(has_tried_all)
    }

    /// Returns the report and the new events if there is a change, and whether this is the last report.
    pub fn take_report(&mut self, is_forced: bool) -> Option<(Report, Vec<Event>, bool)> {
        let is_last = self.leaving.is_some() && self.held.is_empty() && self.is_idle();
        if is_last {
            // Nothing may begin after this.
            (self.last_order, self.monitors) = (OrderId(u64::MAX), Monitors::default());
        }
        self.history.take_report(is_last || is_forced).map(|(report, events)| (report, events, is_last))
    }

    pub fn deadline(&self) -> Nanos {
        self.monitors.deadline()
    }

    /// Takes the new orders, and begins all that is due. Orders wait unless the node `may_begin` them.
    pub fn run(&mut self, time: Time, view: &View, may_begin: bool) {
        if view.problem().is_none() {
            self.accept_orders(time, view);
        }
        let calls = self.running.values().filter_map(|r| if let Running::Call(_, own) = r { Some(own) } else { None });
        let mut probes = calls.clone().filter(|own| own.is_probe()).count();
        let mut busy: BTreeSet<String> = calls.map(|own| own.primitive().into()).collect();
        for (order, job) in std::mem::take(&mut self.queue) {
            let is_probe = matches!(&job, Prepared::Invoke(own) if own.is_probe());
            let must_wait =
                !may_begin || job.primitives().any(|id| busy.contains(id)) || is_probe && probes >= CONCURRENT_PROBES;
            if must_wait || matches!(job, Prepared::Invoke(_)) {
                busy.extend(job.primitives().map(String::from));
            }
            if must_wait {
                self.queue.push_back((order, job));
            } else {
                probes += usize::from(is_probe);
                self.begin(time, order, job);
            }
        }
        self.probe_lost_orphans(view, &mut busy);
        self.stop_unordered(time.now, view, &mut busy);
        for monitor in self.monitors.take_due(time.now, &mut busy) {
            self.invoke(None, monitor);
        }
    }

    fn accept_orders(&mut self, time: Time, view: &View) {
        if std::mem::replace(&mut self.configuration, view.stored.revision) != view.stored.revision {
            self.history.configure(&view.configuration);
            self.apply_attribute_requests(view);
            self.update_policies(time, view);
        }
        let is_in_use = |name: &str| {
            self.held.contains_key(name)
                || self.running.values().any(|r| matches!(r, Running::Call(_, own) if own.call.resource.name == name))
        };
        for name in self.history.forget_orphans(is_in_use) {
            self.monitors.cancel_all(&name);
        }
        let own = || view.orders.open.iter().filter(|order| order.manager == self.manager);
        self.history.retain_outcomes(|id| own().any(|order| order.id == id));
        let new: Vec<_> = own().filter(|order| order.id > self.last_order).collect();
        let Some(last) = new.last() else { return };
        self.last_order = last.id;
        with_preparer(view, &self.node, self.history.attributes(), time.wall, |preparer| {
            self.queue.extend(new.iter().map(|order| (order.id, preparer.order(order, self.rules))));
        });
    }

    fn apply_attribute_requests(&mut self, view: &View) {
        for (id, change) in attributes::changes_after(&view.requests, self.manager, self.last_request) {
            self.last_request = id;
            self.history.apply_attribute_request(id, change);
            self.work.push(Work::SetAttribute(change.clone()));
        }
    }

    /// A change of what is to happen after a failure restarts neither a resource nor its monitors.
    fn update_policies(&mut self, time: Time, view: &View) {
        if self.held.is_empty() {
            return;
        }
        with_preparer(view, &self.node, self.history.attributes(), time.wall, |preparer| {
            self.monitors.calls_mut().for_each(|call| preparer.update_policy(call));
            self.held.values_mut().for_each(|held| preparer.update_stop_policy(&mut held.resource));
        });
    }

    /// The controller cannot know of a resource that was removed from the configuration while its state was unknown.
    fn probe_lost_orphans(&mut self, view: &View, busy: &mut BTreeSet<String>) {
        let lost: Vec<String> = self.held.keys().filter(|name| self.history.is_lost_orphan(name)).cloned().collect();
        for name in lost {
            let is_ordered =
                view.orders.open.iter().flat_map(|o| o.job.primitives()).any(|id| id == primitive_of(&name));
            if !is_ordered && busy.insert(primitive_of(&name).into()) {
                let Held { resource, digest, .. } = &self.held[&name];
                let probe = Call::once(Task::Monitor, resource.clone());
                self.invoke(None, Invocation::new(probe, ReturnCode::NOT_RUNNING, *digest));
            }
        }
    }

    /// Stops the next resource of a leaving node that the controller does not move away.
    fn stop_unordered(&mut self, now: Nanos, view: &View, busy: &mut BTreeSet<String>) {
        let is_idle = self.is_idle();
        let Some(leaving) = &mut self.leaving else { return };
        // What depends on a resource here may take long to stop on another node.
        let is_in_transition = || {
            let components = Components::new(&view.configuration.expanded());
            let held: BTreeSet<_> = self.held.keys().map(|name| components.of(primitive_of(name))).collect();
            view.orders.open.iter().flat_map(|order| order.job.primitives()).any(|id| held.contains(&components.of(id)))
        };
        if leaving.tried.is_empty() && (!is_idle || is_in_transition()) {
            leaving.idle_since = now;
        }
        let untried = self.held.iter().filter(|(name, _)| !leaving.tried.contains(*name));
        if let Some((name, held)) = untried.max_by_key(|(_, held)| held.number)
            && is_idle
            && now.since(leaving.idle_since) >= LEAVE_PATIENCE
            && busy.insert(primitive_of(name).into())
        {
            leaving.tried.insert(name.clone());
            let stop = Invocation::new(Call::stop(held.resource.clone()), ReturnCode::OK, held.digest);
            self.monitors.cancel_all(&stop.call.resource.name);
            self.invoke(None, stop);
        }
    }

    fn begin(&mut self, time: Time, order: OrderId, job: Prepared) {
        let outcome = match job {
            Prepared::Invoke(own) if self.leaving.is_some() && matches!(own.call.task, Task::Start | Task::Promote) => {
                Outcome::NotRun
            }
            Prepared::Expect(_) if self.leaving.is_some() => Outcome::NotRun,
            Prepared::Refuse => Outcome::NotRun,
            Prepared::Invoke(own) if own.is_recurring() => {
                self.monitors.add((*own).clone(), time.now + Nanos::from_millis(own.start_delay.0));
                if own.start_delay == Millis::ZERO {
                    self.monitors.postpone(&own, Nanos::NEVER);
                    return self.invoke(Some(order), *own);
                }
                self.history.record(&own, &CallResult::of(own.expected), time.wall);
                Outcome::AsExpected
            }
            Prepared::Invoke(own) => return self.begin_once(order, *own),
            Prepared::StopOrphan(name) => match self.held.get(&name) {
                Some(held) => {
                    let stop = Invocation::new(Call::stop(held.resource.clone()), ReturnCode::OK, held.digest);
                    return self.begin_once(order, stop);
                }
                None => self.forget(|other| other == name),
            },
            Prepared::Cancel(name, task, interval) => {
                self.monitors.cancel(&name, &task, interval);
                self.history.cancel(&name, &task, interval);
                Outcome::AsExpected
            }
            Prepared::Expect(resource) => {
                self.hold(&resource, None, false);
                self.monitors.cancel_all(&resource.name);
                self.history.forget_state(&resource.name);
                // The guest's disks must be there before it arrives.
                if Builtin::of(&resource.agent) == Some(Builtin::VirtualMachine) {
                    let notice = Call::once(Task::Notify, *resource);
                    return self.invoke(Some(order), Invocation::new(notice, ReturnCode::OK, None));
                }
                Outcome::AsExpected
            }
            Prepared::ClearFailures(instance) => {
                self.history.clear_failures(&instance);
                // Their records may be gone, and the controller orders those again.
                self.monitors.retain(|own| own.primitive() != instance.resource || self.history.has_record(own));
                Outcome::AsExpected
            }
            Prepared::Forget(primitives) => self.forget(|name| primitives.iter().any(|id| id == primitive_of(name))),
            Prepared::Fence(fence) => {
                self.last_call.0 += 1;
                self.work.push(Work::Fence(self.last_call, fence.clone()));
                self.running.insert(self.last_call, Running::Fence(order, fence));
                return;
            }
        };
        self.history.set_outcome(order, outcome);
    }

    fn forget(&mut self, is_meant: impl Fn(&str) -> bool) -> Outcome {
        self.monitors.retain(|own| !is_meant(&own.call.resource.name));
        self.history.forget(is_meant);
        Outcome::AsExpected
    }

    fn begin_once(&mut self, order: OrderId, mut own: Invocation) {
        let name = own.call.resource.name.clone();
        // What runs was started with the held parameters, and the new ones might not find it.
        if let Some(held) =
            self.held.get(&name).filter(|held| own.call.task == Task::Stop || own.is_probe() && held.has_run)
        {
            let Resource { agent, parameters, .. } = held.resource.clone();
            own.call.resource = Resource { agent, parameters, ..own.call.resource };
            own.digest = held.digest.or(own.digest);
        }
        if !matches!(own.call.task, Task::Monitor | Task::Notify) {
            self.monitors.cancel_all(&name);
        }
        if matches!(own.call.task, Task::Start | Task::MigrateFrom) && self.rules.holds_precede_starts {
            self.hold(&own.call.resource, own.digest, false);
        }
        self.invoke(Some(order), own);
    }

    fn invoke(&mut self, order: Option<OrderId>, mut own: Invocation) {
        own.call.is_held = self.held.contains_key(&own.call.resource.name);
        self.last_call.0 += 1;
        self.work.push(Work::Call(self.last_call, own.call.clone()));
        self.running.insert(self.last_call, Running::Call(order, Box::new(own)));
    }

    /// A resource that has run keeps its definition until it is released.
    fn hold(&mut self, resource: &Resource, digest: Option<Digest>, has_run: bool) {
        let before = self.held.get(&resource.name);
        if resource.agent.class == AgentClass::Stonith || before.is_some_and(|held| held.has_run) {
            return;
        }
        self.work.push(Work::Hold { resource: resource.clone(), has_run });
        let number = self.held.values().map(|held| held.number + 1).max().unwrap_or(0);
        let held = Held { resource: resource.clone(), digest, has_run, number, abandoned_move: None };
        self.held.insert(resource.name.clone(), held);
    }

    pub fn finish(&mut self, time: Time, call: CallId, result: CallResult) {
        let (order, is_expected) = match self.running.remove(&call) {
            None => return,
            Some(Running::Fence(order, fence)) => (Some(order), self.history.record_fence(&fence, &result, time.wall)),
            Some(Running::Call(order, own)) if own.call.task == Task::Notify => (order, true),
            Some(Running::Call(order, own)) if own.call.task == Task::ReloadAgent && !own.is_recurring() => {
                (order, self.finish_reload(&own, &result))
            }
            Some(Running::Call(order, own)) if self.abandons_move(&own, &result) => {
                self.history.record_abandoned_move(&own, &result);
                (order, false)
            }
            Some(Running::Call(order, own)) => {
                let has_run = self.held.get(&own.call.resource.name).is_some_and(|held| held.has_run);
                let is_news = !own.is_recurring() || self.monitors.finish(&own, &result, time.now) || order.is_some();
                if is_news {
                    self.update_hold(&own, &result);
                    self.history.record(&own, &result, time.wall);
                }
                if own.call.task == Task::Stop {
                    self.history.set_never_ran(own.primitive(), !has_run && !result.is(ReturnCode::OK));
                }
                if is_news && order.is_none() {
                    self.history.count_surprise(own.primitive());
                }
                (order, own.is_expected(&result))
            }
        };
        let outcome = if is_expected { Outcome::AsExpected } else { Outcome::Unexpected };
        order.into_iter().for_each(|order| self.history.set_outcome(order, outcome));
    }

    /// Returns whether a failed live migration ends its move, and needs no recovery.
    ///
    /// That holds once for each request, because a controller of an older release would repeat the migration without end.
    fn abandons_move(&mut self, own: &Invocation, result: &CallResult) -> bool {
        let request = own.optional_move.filter(|_| result.has_stayed);
        let held = self.held.get_mut(&own.call.resource.name);
        request.zip(held).is_some_and(|(request, held)| held.abandoned_move.replace(request) != Some(request))
    }

    /// Returns whether the reload has succeeded. The resource then has to be stopped with its new parameters.
    fn finish_reload(&mut self, own: &Invocation, result: &CallResult) -> bool {
        let (resource, has_succeeded) = (&own.call.resource, own.is_expected(result));
        self.history.record_reload(own, result);
        if let Some(held) = self.held.get_mut(&resource.name).filter(|_| has_succeeded) {
            (held.resource, held.digest) = (resource.clone(), own.digest);
            self.work.push(Work::Hold { resource: resource.clone(), has_run: held.has_run });
        }
        has_succeeded
    }

    fn update_hold(&mut self, own: &Invocation, result: &CallResult) {
        use ReturnCode as Code;
        let resource = &own.call.resource;
        let is_up =
            [Code::OK, Code::RUNNING_PROMOTED, Code::DEGRADED, Code::DEGRADED_PROMOTED].map(|code| result.is(code));
        // The planner takes these results of a probe to mean that the resource cannot be active.
        let is_absent = result.status == ExecutionStatus::NotInstalled
            || [Code::NOT_RUNNING, Code::NOT_INSTALLED, Code::INVALID_PARAMETER].contains(&result.code);
        if own.call.task == Task::Stop && result.is(Code::OK) || own.is_probe() && is_absent {
            self.work.extend(self.held.remove(&resource.name).map(|_| Work::Release(resource.name.clone())));
        } else if own.is_probe()
            || is_up.contains(&true) && matches!(own.call.task, Task::Start | Task::MigrateFrom | Task::Monitor)
        {
            self.hold(resource, own.digest.filter(|_| !own.is_recurring()), is_up.contains(&true));
        }
    }
}
