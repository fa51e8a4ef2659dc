//! Splits a plan by component, leaves out what has to wait for a fence, and tracks the progress of each part.

use super::fencing::{self, Fencing};
use super::peers;
use crate::HaRules;
use crate::components::Component;
use crate::documents::{Job, OrderId, Outcome};
use crate::situation::{Proof, Situation, Standing};
use crate::view::View;
use ha_policy::model::{self, Digest, OrderAction};
use ha_policy::recorder::primitive_of;
use ha_policy::{Instance, NotifyPhase, Operation, Plan, Task};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Progress {
    Waiting,
    Ordered(OrderId),
    Done,
    Dropped,
}

#[derive(Debug)]
struct Step {
    /// The node and its job. Without one, the step only joins others.
    job: Option<(String, Job)>,
    /// Earlier steps.
    after: Vec<usize>,
    progress: Progress,
}

impl Step {
    fn operation(&self) -> Option<&Operation> {
        if let Some((_, Job::Operate { operation, .. })) = &self.job { Some(operation) } else { None }
    }

    /// The instance that the step operates on, and its node.
    fn subject(&self) -> Option<(&Instance, &String)> {
        if let Some((node, Job::Operate { instance, .. })) = &self.job { Some((instance, node)) } else { None }
    }

    fn performs(&self, action: OrderAction) -> bool {
        let operation = match action {
            OrderAction::Start => Operation::Start,
            OrderAction::Stop => Operation::Stop,
            OrderAction::Promote => Operation::Promote,
            OrderAction::Demote => Operation::Demote,
        };
        self.operation() == Some(&operation)
    }

    /// The action whose completion the step notifies an instance of.
    fn follows(&self) -> Option<OrderAction> {
        if let Some(&Operation::Notify { when: NotifyPhase::Post, of }) = self.operation() { Some(of) } else { None }
    }
}

/// The actions of one plan for one component.
#[derive(Debug, Default)]
pub struct Transition {
    steps: Vec<Step>,
    /// All primitives of the component, each with its outermost group or clone.
    primitives: BTreeMap<String, Option<String>>,
}

impl Transition {
    pub fn primitives(&self) -> impl Iterator<Item = &String> {
        self.primitives.keys()
    }

    pub fn is_finished(&self) -> bool {
        self.steps.iter().all(|step| step.job.is_none() || matches!(step.progress, Progress::Done | Progress::Dropped))
    }

    /// Drops the steps that have not been ordered, except those that complete an action which has begun. Without the
    /// second half of a live migration the resource would be found on two nodes, and no later plan repeats a notification.
    pub fn abort(&mut self) {
        for index in 0..self.steps.len() {
            let step = &self.steps[index];
            let has_begun =
                |&before: &usize| matches!(self.steps[before].progress, Progress::Ordered(_) | Progress::Done);
            let completes_migration =
                matches!(step.operation(), Some(Operation::MigrateFrom { .. })) && step.after.iter().all(has_begun);
            if step.progress == Progress::Waiting && !completes_migration && !self.keep_notification(index) {
                self.steps[index].progress = Progress::Dropped;
            }
        }
    }

    /// The indices of the steps for the same clone as the step `index`.
    fn siblings(&self, index: usize) -> impl Iterator<Item = usize> + Clone {
        let clone_of = |index: usize| self.primitives.get(&self.steps[index].subject()?.0.resource);
        (0..self.steps.len()).filter(move |&other| clone_of(other) == clone_of(index))
    }

    /// If the step is a notification that follows an action which has begun, restricts it to the instances for which that
    /// is so, and returns true. The earlier steps must have been dropped or kept already.
    fn keep_notification(&mut self, index: usize) -> bool {
        let Some(action) = self.steps[index].follows() else { return false };
        let actions = self.siblings(index).map(|other| &self.steps[other]).filter(|step| step.performs(action));
        let (begun, dropped): (Vec<&Step>, Vec<&Step>) =
            actions.partition(|step| matches!(step.progress, Progress::Ordered(_) | Progress::Done));
        let is_absent = dropped.iter().any(|step| step.subject() == self.steps[index].subject());
        // The stop or demotion of a fenced node's instance has no step.
        if begun.is_empty() && !dropped.is_empty() || action == OrderAction::Start && is_absent {
            return false;
        }
        let dropped = dropped.into_iter().filter_map(Step::subject);
        let dropped: Vec<(Instance, String)> = dropped.map(|(own, node)| (own.clone(), node.clone())).collect();
        let is_earlier = |&other: &usize| other < index && self.steps[other].follows() != Some(action);
        self.steps[index].after = self.siblings(index).filter(is_earlier).collect();
        if let Some((_, Job::Operate { peers, .. })) = &mut self.steps[index].job
            && let Some(list) = peers.get_mut(&action.to_string())
        {
            list.retain(|peer| !dropped.contains(peer));
        }
        true
    }

    /// Drops the notifications for nodes that have been lost since the plan was made.
    pub fn skip_lost_recipients(&mut self, situation: &Situation) {
        let waiting = self.steps.iter_mut().filter(|s| s.progress == Progress::Waiting && s.follows().is_some());
        let lost = waiting.filter(|step| step.subject().is_some_and(|(_, node)| !situation.is_online(node)));
        lost.for_each(|step| step.progress = Progress::Dropped);
    }

    /// Notifications leave no record, so those for a deferred action would be sent again and again.
    fn skip_premature_notifications(&mut self) {
        for index in 0..self.steps.len() {
            if let Some(&Operation::Notify { of, .. }) = self.steps[index].operation()
                && !self.siblings(index).any(|other| self.steps[other].performs(of))
            {
                self.steps[index].job = None;
            }
        }
    }

    pub fn finish(&mut self, order: OrderId, outcome: Outcome) {
        let Some(step) = self.steps.iter_mut().find(|step| step.progress == Progress::Ordered(order)) else { return };
        if outcome == Outcome::AsExpected {
            step.progress = Progress::Done;
        } else {
            step.progress = Progress::Dropped;
            self.abort();
        }
    }

    /// Takes back the orders that the store has refused.
    pub fn withdraw_after(&mut self, last: OrderId) {
        let refused = self.steps.iter_mut().filter(|step| matches!(step.progress, Progress::Ordered(id) if id > last));
        refused.for_each(|step| step.progress = Progress::Waiting);
    }

    /// Orders the steps whose turn has come, as far as `place` accepts them.
    pub fn dispatch(&mut self, place: &mut impl FnMut(&str, &Job) -> Option<OrderId>) {
        for index in 0..self.steps.len() {
            let step = &self.steps[index];
            let has_ended = |&before: &usize| match self.steps[before].progress {
                Progress::Done => true,
                Progress::Dropped => step.follows().is_some(),
                Progress::Waiting | Progress::Ordered(_) => false,
            };
            if step.progress == Progress::Waiting && step.after.iter().all(has_ended) {
                self.steps[index].progress = match &step.job {
                    Some((node, job)) => place(node, job).map_or(Progress::Waiting, Progress::Ordered),
                    None => Progress::Done,
                };
            }
        }
    }

    fn push(&mut self, job: Option<(String, Job)>, after: Vec<usize>) -> usize {
        self.steps.push(Step { job, after, progress: Progress::Waiting });
        self.steps.len() - 1
    }

    /// A probe may find anything, so the rest of a plan with probes is made again afterwards.
    fn reduce_to_probes(&mut self) {
        let is_probe = |step: &Step| step.operation() == Some(&Operation::Probe);
        if self.steps.iter().any(is_probe) {
            self.steps.retain(is_probe);
            self.steps.iter_mut().for_each(|step| step.after.clear());
        }
    }

    /// The constraints between orphans are gone, so each node stops them in the reverse order of their starts.
    fn serialize_by_age(&mut self, view: &View) {
        let age = |step: &Step| {
            let (node, Job::Operate { instance, .. }) = step.job.as_ref()? else { return None };
            let history = view.nodes.get(node)?.report.resources.iter().find(|h| h.id == instance.history_id())?;
            history.operations.iter().filter(|record| record.interval.0 == 0).map(|record| record.call_id).max()
        };
        self.steps.retain(|step| step.job.is_some());
        self.steps.sort_by_cached_key(|step| Reverse(age(step)));
        let mut latest: BTreeMap<String, usize> = BTreeMap::new();
        for (index, step) in self.steps.iter_mut().enumerate() {
            step.after = Vec::from_iter(step.job.as_ref().and_then(|(node, _)| latest.insert(node.clone(), index)));
        }
    }
}

/// What an action of the plan inherits from those before it.
#[derive(Clone, Copy, Default)]
struct Lineage {
    component: Option<Component>,
    follows_fence: bool,
    /// It waits for something outside its transition, and is left to a later plan.
    is_deferred: bool,
    step: Option<usize>,
}

pub struct Split {
    /// For the components that are not busy.
    pub transitions: BTreeMap<Component, Transition>,
    /// The components with actions that are not blocked, including deferred ones.
    pub with_work: BTreeSet<Component>,
}

fn may_activate(operation: &Operation) -> bool {
    use Operation::{MigrateFrom, MigrateTo, Promote, Start};
    matches!(operation, Start | Promote | MigrateTo { .. } | MigrateFrom { .. })
}

/// The weakest proof that any node has which may be running resources out of control.
fn weakest_proof(situation: &Situation, plan: &Plan) -> Proof {
    let proof = |(name, standing): (&String, &Standing)| match *standing {
        Standing::Lost(proof) => proof,
        Standing::Online if fencing::is_target(plan, name) => Proof::None,
        Standing::Online | Standing::Down => Proof::Power,
    };
    situation.standings.iter().map(proof).min().unwrap_or(Proof::Power)
}

/// Whether a start only brings back, after a failure, what has already run with the same parameters.
fn is_recovery(situation: &Situation, view: &View, primitive: &str, digest: Option<Digest>) -> bool {
    let is_related = |id: &str| situation.components.of(primitive_of(id)) == situation.components.of(primitive);
    view.nodes.iter().any(|(name, node)| {
        let histories = node.report.resources.iter().filter(|history| primitive_of(&history.id) == primitive);
        let mut records = histories.flat_map(|history| &history.operations);
        let has_run = records.any(|r| matches!(r.task, model::Task::Start | model::Task::Stop) && r.digest == digest);
        has_run
            && (!situation.is_online(name) || node.report.fail_counts.iter().any(|count| is_related(&count.resource)))
    })
}

impl Split {
    pub fn new(
        situation: &Situation,
        plan: &Plan,
        busy: &BTreeSet<Component>,
        fencing: &Fencing,
        rules: HaRules,
        view: &View,
    ) -> Split {
        let proof = if rules.starts_wait_for_fences { weakest_proof(situation, plan) } else { Proof::Power };
        let component_of = |task: &Task| match task {
            Task::Resource { instance, .. } | Task::ClearFailures { instance, .. } => {
                Some(situation.components.of(&instance.resource))
            }
            _ => None,
        };
        let with_work: BTreeSet<Component> = plan.runnable().filter_map(|action| component_of(&action.task)).collect();
        // An orphan may be the same service as a resource that has replaced it.
        let has_orphans = busy.contains(&Component::ORPHANS) || with_work.contains(&Component::ORPHANS);
        let peers = peers::of_plan(plan, situation);
        let mut transitions: BTreeMap<Component, Transition> = BTreeMap::new();
        let mut incomplete = BTreeSet::new();
        let mut lineages: Vec<Lineage> = Vec::with_capacity(plan.actions.len());
        for action in &plan.actions {
            let before = || action.after.iter().filter_map(|&index| lineages.get(index));
            let component = component_of(&action.task).or_else(|| before().find_map(|earlier| earlier.component));
            let is_foreign = |earlier: &Lineage| earlier.component.is_some() && earlier.component != component;
            let mut own = Lineage {
                component,
                follows_fence: before().any(|earlier| earlier.follows_fence),
                is_deferred: action.blocked.is_some() || before().any(|e| e.is_deferred || is_foreign(e)),
                step: None,
            };
            let job = match &action.task {
                Task::Resource { instance, node, operation, digest, .. } => {
                    own.follows_fence |= may_activate(operation);
                    let awaits_orphans = || has_orphans && !is_recovery(situation, view, &instance.resource, *digest);
                    own.is_deferred |= may_activate(operation) && awaits_orphans() || !situation.is_online(node);
                    own.is_deferred |=
                        may_activate(operation) && situation.awaited_unseen_node(&instance.resource).is_some();
                    let peers = peers.get(instance.resource.as_str()).cloned().unwrap_or_default();
                    let (instance, operation) = (instance.clone(), operation.clone());
                    Some((node.clone(), Job::Operate { instance, operation, digest: *digest, peers }))
                }
                Task::ClearFailures { instance, node } => Some((node.clone(), Job::ClearFailures(instance.clone()))),
                Task::Fence { .. } => {
                    own = Lineage { follows_fence: true, ..Lineage::default() };
                    None
                }
                Task::Unfence { node, .. } => {
                    own = Lineage { is_deferred: !fencing.is_unfenced(view, node), ..Lineage::default() };
                    None
                }
                Task::Shutdown { .. } | Task::Barrier { .. } => None,
            };
            if let Some(component) = own.component.filter(|component| !busy.contains(component)) {
                own.is_deferred |= own.follows_fence && proof < situation.proof_for(component);
                if !own.is_deferred {
                    let after = before().filter_map(|earlier| earlier.step).collect();
                    own.step = Some(add_step(transitions.entry(component).or_default(), job, after, rules));
                } else if action.blocked.is_none() && job.is_some() {
                    incomplete.insert(component);
                }
            }
            lineages.push(own);
        }

        for resource in &plan.resources {
            if let Some(transition) = transitions.get_mut(&situation.components.of(&resource.instance.resource)) {
                transition.primitives.insert(resource.instance.resource.clone(), resource.parent.clone());
            }
        }
        for (component, transition) in &mut transitions {
            if incomplete.contains(component) {
                transition.skip_premature_notifications();
            }
            transition.reduce_to_probes();
            if *component == Component::ORPHANS {
                transition.serialize_by_age(view);
                let jobs = transition.steps.iter().flat_map(|step| &step.job);
                transition.primitives =
                    jobs.flat_map(|(_, job)| job.primitives()).map(|id| (id.clone(), None)).collect();
            }
        }
        transitions.retain(|_, transition| !transition.is_finished());
        Split { transitions, with_work }
    }
}

fn add_step(transition: &mut Transition, job: Option<(String, Job)>, mut after: Vec<usize>, rules: HaRules) -> usize {
    if let Some((_, Job::Operate { instance, operation: Operation::MigrateTo { target }, .. })) = &job
        && rules.migrations_are_announced
    {
        after = vec![transition.push(Some((target.clone(), Job::ExpectMigration(instance.clone()))), after)];
    }
    transition.push(job, after)
}
