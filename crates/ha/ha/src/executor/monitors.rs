//! The recurring operations of a node. Only a result that differs from the previous one is recorded.

use super::jobs::Invocation;
use crate::work::{Call, CallResult};
use ha_policy::model::{ExecutionStatus, Millis, ReturnCode, Task};
use std::collections::{BTreeMap, BTreeSet};
use types::Nanos;

type Key = (String, Task, Millis);

#[derive(Debug)]
struct Monitor {
    invocation: Invocation,
    /// `NEVER` while it runs.
    due: Nanos,
    /// It was due while another call for its primitive was running.
    is_waiting: bool,
    /// The resource has changed since the running call began.
    is_outdated: bool,
    last: (ExecutionStatus, ReturnCode),
}

#[derive(Debug, Default)]
pub struct Monitors(BTreeMap<Key, Monitor>);

fn key(own: &Invocation) -> Key {
    (own.call.resource.name.clone(), own.call.task.clone(), own.call.interval)
}

impl Monitors {
    pub fn add(&mut self, invocation: Invocation, due: Nanos) {
        let last = (ExecutionStatus::Done, invocation.expected);
        self.0.insert(key(&invocation), Monitor { invocation, due, is_waiting: false, is_outdated: false, last });
    }

    pub fn postpone(&mut self, own: &Invocation, due: Nanos) {
        self.0.get_mut(&key(own)).into_iter().for_each(|monitor| monitor.due = due);
    }

    pub fn cancel(&mut self, name: &str, task: &Task, interval: Millis) {
        self.0.remove(&(name.into(), task.clone(), interval));
    }

    pub fn cancel_all(&mut self, name: &str) {
        self.retain(|own| own.call.resource.name != name);
    }

    pub fn retain(&mut self, keep: impl Fn(&Invocation) -> bool) {
        self.0.retain(|_, monitor| keep(&monitor.invocation));
    }

    pub fn calls_mut(&mut self) -> impl Iterator<Item = &mut Call> {
        self.0.values_mut().map(|monitor| &mut monitor.invocation.call)
    }

    pub fn hasten(&mut self, name: &str) {
        for (_, monitor) in self.0.iter_mut().filter(|((other, task, _), _)| other == name && *task == Task::Monitor) {
            match monitor.due {
                Nanos::NEVER => monitor.is_outdated = true,
                _ => monitor.due = Nanos::ZERO,
            }
        }
    }

    /// Returns the monitors to run now, and adds their primitives to `busy`.
    pub fn take_due(&mut self, now: Nanos, busy: &mut BTreeSet<String>) -> Vec<Invocation> {
        let mut due = Vec::new();
        for monitor in self.0.values_mut().filter(|monitor| monitor.due <= now) {
            monitor.is_waiting = !busy.insert(monitor.invocation.primitive().into());
            if !monitor.is_waiting {
                monitor.due = Nanos::NEVER;
                due.push(monitor.invocation.clone());
            }
        }
        due
    }

    /// Returns whether the result is to be recorded. That of a cancelled monitor is not.
    pub fn finish(&mut self, own: &Invocation, result: &CallResult, now: Nanos) -> bool {
        let Some(monitor) = self.0.get_mut(&key(own)) else { return false };
        let interval = Nanos(own.call.interval.0.saturating_mul(1_000_000).min(u64::MAX / 4));
        monitor.due = if std::mem::take(&mut monitor.is_outdated) { now } else { now + interval };
        std::mem::replace(&mut monitor.last, (result.status, result.code)) != monitor.last
    }

    pub fn deadline(&self) -> Nanos {
        self.0.values().filter(|monitor| !monitor.is_waiting).map(|monitor| monitor.due).min().unwrap_or(Nanos::NEVER)
    }
}
