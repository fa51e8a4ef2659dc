//! Compares what is running with the current definitions.

use crate::cluster::digest::{Change, Parameters};
use crate::cluster::operations::is_probe;
use crate::cluster::replay::in_call_order;
use crate::cluster::{Cluster, Recorded};
use crate::ids::{NodeId, ResourceId};
use crate::model::{ExecutionStatus, Millis, NoQuorumPolicy, OperationRecord, ResourceHistory, ReturnCode, Task};
use std::collections::{BTreeMap, BTreeSet};

/// A recurring operation that a node is running.
pub struct Recurring<'a> {
    pub record: &'a OperationRecord,
    /// It must be started again because its parameters have changed or its failure has expired.
    pub is_stale: bool,
}

#[derive(Default)]
pub struct Changes<'a> {
    pub restart: BTreeSet<ResourceId>,
    pub reload: BTreeSet<ResourceId>,
    /// Where a resource runs with an old definition.
    pub outdated: BTreeSet<(ResourceId, NodeId)>,
    pub recurring: BTreeMap<(ResourceId, NodeId), Vec<Recurring<'a>>>,
}

pub fn detect<'a>(cluster: &Cluster<'a>) -> Changes<'a> {
    let mut changes = Changes::default();
    // Pacemaker stops a changed resource even if, without quorum, it cannot start it again.
    let is_frozen = cluster.options.is_native() && cluster.options.quorum_policy() == NoQuorumPolicy::Freeze;
    for &Recorded { resource: id, node, history, is_active } in &cluster.findings.histories {
        let is_checked =
            is_active && !is_frozen && cluster.nodes[node].is_available() && cluster.tree[id].definition().is_some();
        let mut change = Change::None;
        if is_checked && cluster.tree[id].agent() != Some(&history.agent) {
            change = Change::NeedsRestart;
        }
        for record in current_records(history) {
            let compare = || match is_checked {
                true => Parameters::new(cluster, id, node, &record.task, record.interval)
                    .change_since(record, !cluster.options.is_native()),
                false => Change::None,
            };
            if record.interval != Millis::ZERO {
                // The copy of the last failure remains after the operation has been cancelled.
                if !record.is_last_failure() {
                    let has_expired = cluster.findings.expired_monitors.contains(&(id, node, record.interval));
                    let is_stale = has_expired || compare() != Change::None;
                    changes.recurring.entry((id, node)).or_default().push(Recurring { record, is_stale });
                }
            } else if matches!(record.task, Task::Start | Task::Monitor | Task::Promote | Task::MigrateFrom) {
                change = change.max(compare());
            }
        }
        let status = &cluster.status[id];
        match change {
            Change::None => continue,
            Change::Reloadable if !status.failed && !status.start_pending => changes.reload.insert(id),
            _ => changes.restart.insert(id),
        };
        changes.outdated.insert((id, node));
    }
    changes
}

/// The records since the resource last started or stopped. A stop also ends the recurring operations.
fn current_records(history: &ResourceHistory) -> Vec<&OperationRecord> {
    let mut records = in_call_order(history);
    records.retain(|record| record.status != ExecutionStatus::Cancelled);
    let stop = records.iter().rposition(|record| record.task == Task::Stop && record.return_code == ReturnCode::OK);
    records.drain(..stop.map_or(0, |stop| stop + 1));
    let starts = |record: &&OperationRecord| matches!(record.task, Task::Start | Task::MigrateFrom);
    let finds_active = |record: &&OperationRecord| {
        is_probe(&record.task, record.interval)
            && matches!(record.return_code, ReturnCode::OK | ReturnCode::RUNNING_PROMOTED)
    };
    let changes_role = |record: &&OperationRecord| matches!(record.task, Task::Promote | Task::Demote);
    let last = |test: &dyn Fn(&&OperationRecord) -> bool| records.iter().rposition(test);
    let begin = last(&starts).or_else(|| last(&changes_role)).or_else(|| last(&finds_active)).unwrap_or(0);
    // A change of role replaces the record of the start, but does not end the recurring operations.
    let outlives = last(&starts).is_none();
    let kept = records
        .iter()
        .enumerate()
        .filter(|(index, record)| *index >= begin || (outlives && record.interval != Millis::ZERO));
    kept.map(|(_, &record)| record).collect()
}
