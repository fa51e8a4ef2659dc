//! Retries a resource that has failed on every node before its `failure-timeout` has passed.
//!
//! A ban after a failure is meant to make another node try. If none is left, the cause is probably outside the nodes, such as
//! a switch that restarts, and the ban would only prolong the outage.

use super::Draft;
use crate::components::Component;
use crate::documents::Job;
use crate::manager::Time;
use crate::situation::Situation;
use ha_policy::model::{ExecutionStatus, Millis, OperationRecord, PlacementRules, ReturnCode, Task};
use ha_policy::{Instance, Plan, Warning, with_definitions};
use std::collections::{BTreeMap, BTreeSet};
use types::Nanos;

/// The pause before a retry starts at one second, and doubles this often.
const BACKOFF_STEPS: u32 = 10;
/// The pause starts over once a resource has had a node for this long.
const STABLE_TIME: Nanos = Nanos::from_secs(60);

/// By primitive.
#[derive(Debug, Default)]
pub struct Retries(BTreeMap<String, Backoff>);

#[derive(Debug)]
struct Backoff {
    attempts: u32,
    phase: Phase,
}

#[derive(Clone, Copy, Debug)]
enum Phase {
    WaitingUntil(Nanos),
    TryingSince(Nanos),
}

impl Retries {
    /// Orders the failures of the resources whose turn has come to be cleared. Returns the time of the next retry.
    pub fn order(
        &mut self,
        time: Time,
        situation: &Situation,
        plan: &Plan,
        busy: &BTreeSet<Component>,
        draft: &mut Draft,
    ) -> Nanos {
        let (now, mut next) = (time.now, Nanos::NEVER);
        let mut stranded = stranded(time, situation, plan);
        stranded.retain(|(instance, _)| !busy.contains(&situation.components.of(&instance.resource)));
        self.0.retain(|id, backoff| {
            if let Phase::WaitingUntil(_) = backoff.phase
                && stranded.iter().all(|(instance, _)| instance.resource != *id)
            {
                backoff.phase = Phase::TryingSince(now);
            }
            !matches!(backoff.phase, Phase::TryingSince(since) if now.since(since) >= STABLE_TIME)
        });
        for (instance, nodes) in stranded {
            let first = Backoff { attempts: 0, phase: Phase::TryingSince(now) };
            let backoff = self.0.entry(instance.resource.clone()).or_insert(first);
            let due = match backoff.phase {
                Phase::WaitingUntil(due) => due,
                Phase::TryingSince(_) => now + Nanos::from_secs(1 << backoff.attempts.min(BACKOFF_STEPS)),
            };
            if now < due {
                (backoff.phase, next) = (Phase::WaitingUntil(due), next.min(due));
            } else {
                *backoff = Backoff { attempts: backoff.attempts.saturating_add(1), phase: Phase::TryingSince(now) };
                nodes.into_iter().for_each(|node| _ = draft.add(node, Job::ClearFailures(instance.clone())));
            }
        }
        next
    }
}

/// Whether the same operation may succeed later without an operator.
fn is_temporary(failure: &OperationRecord) -> bool {
    let has_run = matches!(failure.status, ExecutionStatus::Done | ExecutionStatus::Timeout);
    has_run && failure.task != Task::Stop && [ReturnCode::ERROR, ReturnCode::NOT_RUNNING].contains(&failure.return_code)
}

/// The stopped primitives that have no node and whose failures expire, each with the nodes that are worth another try.
fn stranded<'a>(time: Time, situation: &Situation, plan: &'a Plan) -> Vec<(&'a Instance, Vec<&'a str>)> {
    let (configuration, state) = (&situation.cluster.configuration, &situation.cluster.state);
    let mut banned: BTreeMap<&String, Vec<&str>> = BTreeMap::new();
    for warning in plan.warnings.iter().filter(|_| plan.rules == PlacementRules::Native) {
        let Warning::ThresholdReached { resource, node } = warning else { continue };
        let histories = state.node(node).into_iter().flat_map(|node| &node.resources);
        let mut records = histories.filter(|history| history.id == *resource).flat_map(|history| &history.operations);
        if records.any(|record| record.is_last_failure() && is_temporary(record))
            && plan.warnings.contains(&Warning::NoNode { resource: resource.clone() })
        {
            banned.entry(resource).or_default().push(node);
        }
    }
    if banned.is_empty() {
        return Vec::new();
    }
    with_definitions(configuration, state, time.wall, |definitions| {
        let stopped = plan.resources.iter().filter(|resource| resource.managed && resource.current.is_empty());
        let retried = stopped.filter_map(|resource| {
            let (id, nodes) = banned.remove_entry(&resource.instance.resource)?;
            let definition = definitions.get(id, nodes.first()?, &Task::Start, Millis::ZERO)?;
            let timeout = Millis::parse(definition.meta.get("failure-timeout")?)?;
            (timeout > Millis::ZERO).then_some((&resource.instance, nodes))
        });
        retried.collect()
    })
}
