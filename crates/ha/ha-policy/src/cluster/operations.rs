//! The settings of an operation, from its definition and the operation defaults.

use super::Cluster;
use super::rules::{Scope, Values};
use crate::ids::ResourceId;
use crate::model::value::parse_bool;
use crate::model::{Keyword, Millis, OnFail, Operation, Role, Task};

const DEFAULT_TIMEOUT: Millis = Millis::from_secs(20);

/// The response to a failure. When several operations have failed, the greatest response applies.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Response {
    Ignore,
    Demote,
    Restart,
    /// Restarts the resource on another node.
    Leave,
    Block,
    Stop,
    Standby,
    Fence,
}

/// The operations of one primitive.
#[derive(Clone, Copy)]
pub struct Operations<'c, 'a> {
    cluster: &'c Cluster<'a>,
    resource: ResourceId,
}

impl<'a> Cluster<'a> {
    pub fn operations(&self, resource: ResourceId) -> Operations<'_, 'a> {
        Operations { cluster: self, resource }
    }
}

impl<'a> Operations<'_, 'a> {
    pub fn enabled(self) -> impl Iterator<Item = &'a Operation> {
        let all = self.cluster.tree[self.resource].definition().map_or(&[][..], |primitive| &primitive.operations);
        all.iter().filter(move |operation| {
            let from_meta = || parse_bool(self.cluster.scope().values(&operation.meta).get("enabled")?);
            operation.enabled.or_else(from_meta).unwrap_or(true)
        })
    }

    pub fn find(self, task: &Task, interval: Millis) -> Option<&'a Operation> {
        self.enabled().find(|operation| operation.task == *task && operation.interval == interval)
    }

    fn meta(self, task: &Task, interval: Millis) -> Values<'a> {
        let agent = self.cluster.tree[self.resource].agent();
        let scope = Scope { agent, operation: Some((task.as_str(), interval)), ..self.cluster.scope() };
        let mut values = self.find(task, interval).map(|operation| scope.values(&operation.meta)).unwrap_or_default();
        scope.collect(&self.cluster.config.operation_defaults, &mut values);
        values
    }

    pub fn timeout(self, task: &Task, interval: Millis) -> Millis {
        let own = || self.find(task, interval)?.timeout;
        // A probe takes as long as the most frequent monitor.
        let of_monitor = || {
            let monitors = self.enabled().filter(|operation| operation.task == Task::Monitor);
            monitors.min_by_key(|monitor| monitor.interval).filter(|_| is_probe(task, interval))?.timeout
        };
        let inherited = || Millis::parse(self.meta(task, interval).get("timeout")?);
        own().or_else(of_monitor).or_else(inherited).unwrap_or(DEFAULT_TIMEOUT)
    }

    /// The policy that the configuration gives, if any.
    pub fn on_fail(self, task: &Task, interval: Millis) -> Option<OnFail> {
        let of_promoted_monitor = || {
            let monitors = self.enabled().filter(|operation| *task == Task::Demote && is_promoted_monitor(operation));
            monitors.filter_map(|monitor| monitor.on_fail).filter(|&on_fail| on_fail != OnFail::Demote).last()
        };
        self.find(task, interval)
            .and_then(|operation| operation.on_fail)
            .or_else(|| OnFail::parse(self.meta(task, interval).get("on-fail")?))
            .or_else(of_promoted_monitor)
    }

    pub fn response(self, task: &Task, interval: Millis) -> Response {
        let (definition, fencing) = (self.find(task, interval), self.cluster.options.fencing);
        match self.on_fail(task, interval) {
            Some(OnFail::Ignore) => Response::Ignore,
            Some(OnFail::Block) => Response::Block,
            Some(OnFail::Restart) => Response::Restart,
            Some(OnFail::Fence) if fencing => Response::Fence,
            Some(OnFail::Stop | OnFail::Fence) => Response::Stop,
            Some(OnFail::Standby) if *task != Task::Stop => Response::Standby,
            Some(OnFail::Demote) if *task == Task::Promote || definition.is_some_and(is_promoted_monitor) => {
                Response::Demote
            }
            _ if *task != Task::Stop => Response::Restart,
            _ if fencing => Response::Fence,
            _ => Response::Block,
        }
    }
}

pub fn is_probe(task: &Task, interval: Millis) -> bool {
    *task == Task::Monitor && interval == Millis::ZERO
}

fn is_promoted_monitor(operation: &Operation) -> bool {
    operation.task == Task::Monitor && operation.interval != Millis::ZERO && operation.role == Some(Role::Promoted)
}
