//! The result that a scenario gives to one operation, and its notation.

use crate::Instance;
use crate::model::{Millis, ReturnCode, Task};
use std::fmt;
use std::str::FromStr;

/// Written `RESOURCE_TASK_INTERVAL@NODE=CODE`, as for `crm_simulate`, with the interval in milliseconds.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OperationResult {
    /// A primitive, with an instance number if its clone is unique.
    pub resource: String,
    pub task: Task,
    /// If left out, a monitor is the one that recurs, and any other task has no interval.
    pub interval: Option<Millis>,
    pub node: String,
    /// A generic error if left out.
    pub code: ReturnCode,
}

impl OperationResult {
    /// The primitive's ID, without an instance number.
    pub fn primitive(&self) -> &str {
        crate::recorder::primitive_of(&self.resource)
    }

    /// Without a number, any instance of a clone matches. Anonymous instances have no lasting numbers.
    pub(super) fn is_for(&self, instance: &Instance) -> bool {
        self.primitive() == instance.resource
            && (!instance.unique || self.resource == instance.resource || self.resource == instance.name())
    }

    pub(super) fn is_recurring(&self) -> bool {
        self.interval.map_or(self.task == Task::Monitor, |interval| interval != Millis::ZERO)
    }

    pub(super) fn has_operation(&self, task: &Task, interval: Millis) -> bool {
        self.task == *task
            && self.interval.map_or(self.is_recurring() == (interval != Millis::ZERO), |own| own == interval)
    }
}

impl FromStr for OperationResult {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        const FORM: &str = "expected RESOURCE_OPERATION_INTERVAL@NODE=CODE, such as db_monitor_10000@node1=7";
        let (key, place) = text.split_once('@').ok_or(FORM)?;
        let (node, code) = place.split_once('=').unwrap_or((place, "1"));
        let code: u8 = code.parse().map_err(|_| "the code must be an exit status from 0 to 255")?;
        let (rest, last) = key.rsplit_once('_').ok_or(FORM)?;
        let interval = last.parse().ok().map(Millis).or_else(|| Millis::parse(last));
        let key = if interval.is_some() { rest } else { key };
        let two_words = ["migrate_to", "migrate_from"]
            .into_iter()
            .find_map(|task| Some((key.strip_suffix(task)?.strip_suffix('_')?, task)));
        let (resource, task) = two_words.or_else(|| key.rsplit_once('_')).ok_or(FORM)?;
        if [resource, task, node].contains(&"") {
            return Err(FORM);
        }
        let (resource, node) = (resource.to_string(), node.to_string());
        Ok(OperationResult { resource, task: Task::from_name(task), interval, node, code: ReturnCode(code.into()) })
    }
}

impl fmt::Display for OperationResult {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let interval = self.interval.map(|interval| format!("_{}", interval.0)).unwrap_or_default();
        write!(f, "{}_{}{interval}@{}={}", self.resource, self.task, self.node, self.code.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_notation_is_parsed_from_the_right() {
        for (text, resource, task, interval, code) in [
            ("web_fs_monitor_20000@a=7", "web_fs", Task::Monitor, Some(20_000), 7),
            ("db:1_monitor_20s@a=7", "db:1", Task::Monitor, Some(20_000), 7),
            ("vm_1_migrate_to_0@a=5", "vm_1", Task::MigrateTo, Some(0), 5),
            ("db_stop@a", "db", Task::Stop, None, 1),
        ] {
            let (resource, interval, code) = (resource.into(), interval.map(Millis), ReturnCode(code));
            assert_eq!(text.parse(), Ok(OperationResult { resource, task, interval, node: "a".into(), code }));
        }
        for text in ["", "db_stop_0", "db@a=1", "db_0@a=1", "_stop_0@a=1", "db_stop_0@=1", "db_stop_0@a=256"] {
            assert!(text.parse::<OperationResult>().is_err(), "{text}");
        }
    }
}
