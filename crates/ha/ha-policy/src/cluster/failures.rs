//! Fail counts: `migration-threshold` and `failure-timeout`.

use super::Cluster;
use super::operations::Response;
use super::tree::split_instance;
use crate::ids::{NodeId, ResourceId};
use crate::model::{ExecutionStatus, OperationRecord, ResourceHistory, Score, Timestamp};
use crate::plan::{Source, Warning};
use std::collections::BTreeSet;

/// The failures of all operations of one resource on one node.
#[derive(Clone, Copy, Default)]
pub struct Failures {
    count: Score,
    last: Option<Timestamp>,
    /// A failure with `on-fail=block` keeps the count from expiring.
    pub blocking: bool,
}

pub fn count(cluster: &mut Cluster) {
    for (node, state) in cluster.nodes.all.iter().filter_map(|(id, node)| Some((id, node.state?))) {
        for entry in state.fail_counts.iter().filter(|entry| entry.count > Score::ZERO) {
            let tree = &cluster.tree;
            let (name, number) = split_instance(&entry.resource);
            let Some(first) = tree.find(name) else { continue };
            let resource = match number {
                _ if !tree[first].unique => Some(first),
                Some(number) if tree[first].number.is_some() => {
                    tree[tree[first].top].children.get(number).map(|&instance| tree.counterpart(first, instance))
                }
                None if tree[first].number.is_none() => Some(first),
                _ => None,
            };
            if let Some(resource) = resource {
                let failures = cluster.findings.failures.entry((resource, node)).or_default();
                failures.count += entry.count;
                failures.last = failures.last.max(entry.last_failure);
            }
        }
    }
}

/// Notes whether the history has a failure that only an administrator may clear.
pub fn note_blocking(cluster: &mut Cluster, resource: ResourceId, node: NodeId, history: &ResourceHistory) {
    if cluster.tree[resource].meta.failure_timeout.is_none() {
        return;
    }
    let operations = cluster.operations(resource);
    let blocks = |record: &OperationRecord| {
        record.status != ExecutionStatus::Pending
            && record.transition.is_some_and(|key| key.expected != record.return_code)
            && operations.find(&record.task, record.interval).is_some_and(|operation| operation.on_fail.is_some())
            && operations.response(&record.task, record.interval) == Response::Block
    };
    let blocking = history.operations.iter().any(blocks);
    let key = (cluster.representative(resource), node);
    if let Some(failures) = cluster.findings.failures.get_mut(&key) {
        failures.blocking |= blocking;
    }
}

/// The fail count, or zero once all failures have expired together.
pub fn effective_count(cluster: &Cluster, resource: ResourceId, node: NodeId) -> Score {
    let Some(failures) = cluster.findings.failures.get(&(cluster.representative(resource), node)) else {
        return Score::ZERO;
    };
    let expiry = failures.last.zip(cluster.tree[resource].meta.failure_timeout).filter(|_| !failures.blocking);
    let expired =
        expiry.is_some_and(|(last, timeout)| cluster.clock.has_passed(Timestamp(last.0.saturating_add(timeout))));
    if expired { Score::ZERO } else { failures.count }
}

pub fn enforce_thresholds(cluster: &mut Cluster) {
    let cleared: BTreeSet<_> =
        cluster.findings.to_clear.keys().map(|&(resource, node)| (cluster.representative(resource), node)).collect();
    for (id, node) in Vec::from_iter(cluster.findings.failures.keys().copied()) {
        let resource = &cluster.tree[id];
        let count = effective_count(cluster, id, node);
        // Pacemaker exempts only the instance that failed, and the other instances of an anonymous clone ban them all.
        let is_exempt = (cluster.status[id].failure_ignored || cleared.contains(&(id, node)))
            && (resource.unique || cluster.options.is_native() || cluster.tree[resource.top].children.len() == 1);
        if resource.meta.migration_threshold.is_some_and(|threshold| count >= threshold) && !is_exempt {
            let banned = if resource.unique { id } else { resource.top };
            cluster.findings.bans.push((banned, Some(node), Source::Threshold));
            let (resource, node) = (resource.name.to_string(), cluster.nodes[node].name.to_string());
            cluster.warnings.push(Warning::ThresholdReached { resource, node });
        }
    }
}
