//! Replays the operations of one resource on one node to find its role there, and the response that a failure needs.

use super::digest::{Change, Parameters};
use super::operations::{Response, is_probe};
use super::{Cluster, failures};
use crate::ids::{NodeId, ResourceId};
use crate::model::{ExecutionStatus, Millis, OperationRecord, ResourceHistory, ReturnCode, Role, Task, Timestamp};
use crate::plan::{Reason, Source};

/// What a record means, given its return code and the one that was expected.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Outcome {
    Pending,
    Success,
    /// May not happen again on the same node.
    SoftFailure,
    /// Will happen again on the same node.
    HardFailure,
    /// Will happen on every node.
    FatalFailure,
    AgentMissing,
}

pub struct Replay<'r, 'a> {
    cluster: &'r mut Cluster<'a>,
    resource: ResourceId,
    node: NodeId,
    history: &'a ResourceHistory,
    last_failure: Option<&'a OperationRecord>,
    /// `None` while no record has shown the state.
    pub role: Option<Role>,
    pub response: Response,
    /// Another node on which a migration may have left the resource active.
    pub also_active_on: Option<NodeId>,
}

/// Oldest first. A pending operation has no call ID yet, and counts as the latest unless its transition is older.
pub fn in_call_order(history: &ResourceHistory) -> Vec<&OperationRecord> {
    let (mut pending, mut records): (Vec<_>, Vec<_>) = history.operations.iter().partition(|r| r.call_id < 0);
    records.sort_by_key(|record| (record.call_id, record.changed_at));
    pending.sort_by_key(|record| record.transition.map(|key| key.transition));
    for record in pending {
        let is_newer = |other: &&OperationRecord| {
            let keys = record.transition.zip(other.transition);
            keys.is_some_and(|(own, other)| own.controller == other.controller && own.transition < other.transition)
        };
        let position = records.iter().position(is_newer).unwrap_or(records.len());
        records.insert(position, record);
    }
    records
}

impl<'r, 'a> Replay<'r, 'a> {
    pub fn run(cluster: &'r mut Cluster<'a>, resource: ResourceId, node: NodeId, history: &'a ResourceHistory) -> Self {
        failures::note_blocking(cluster, resource, node, history);
        let response = Response::Ignore;
        let mut replay =
            Replay { cluster, resource, node, history, last_failure: None, role: None, response, also_active_on: None };
        in_call_order(history).into_iter().for_each(|record| replay.apply(record));
        replay
    }

    fn apply(&mut self, record: &'a OperationRecord) {
        if record.task == Task::Notify || matches!(record.status, ExecutionStatus::Cancelled | ExecutionStatus::Unknown)
        {
            return;
        }
        let expected = record.transition.map_or(ReturnCode::OK, |key| key.expected);
        let code = match record.return_code {
            ReturnCode::DEGRADED => ReturnCode::OK,
            ReturnCode::DEGRADED_PROMOTED => ReturnCode::RUNNING_PROMOTED,
            code => code,
        };
        let has_expired = record.status != ExecutionStatus::NotInstalled && self.has_expired(record, code);
        let cannot_be_active = record.status == ExecutionStatus::NotInstalled
            || matches!(code, ReturnCode::NOT_INSTALLED | ReturnCode::INVALID_PARAMETER);
        if is_probe(&record.task, record.interval) && cannot_be_active {
            self.succeed(record, ReturnCode::NOT_RUNNING);
            self.role = Some(Role::Stopped);
            if !has_expired {
                self.ban(Some(self.node));
            }
            return;
        }
        let outcome = self.classify(record, code, expected);
        if has_expired && code != expected {
            if record.interval == Millis::ZERO {
                return;
            } else if self.cluster.nodes[self.node].is_responsive() {
                self.cluster.findings.expired_monitors.insert((self.resource, self.node, record.interval));
                return;
            }
        }
        let response = || self.cluster.operations(self.resource).response(&record.task, record.interval);
        match outcome {
            Outcome::Pending => self.pend(record),
            Outcome::Success => self.succeed(record, code),
            Outcome::AgentMissing => {
                let response = response();
                self.fail(record, code, if response == Response::Ignore { Response::Leave } else { response });
                self.ban(Some(self.node));
            }
            _ => match response() {
                Response::Ignore => {
                    self.succeed(record, expected);
                    let representative = self.cluster.representative(self.resource);
                    self.cluster.status[representative].failure_ignored = true;
                }
                response => {
                    self.fail(record, code, response);
                    match outcome {
                        Outcome::HardFailure => self.ban(Some(self.node)),
                        Outcome::FatalFailure => self.ban(None),
                        _ => {}
                    }
                }
            },
        }
    }

    fn classify(&mut self, record: &OperationRecord, code: ReturnCode, expected: ReturnCode) -> Outcome {
        match record.status {
            ExecutionStatus::Done | ExecutionStatus::Error => {}
            ExecutionStatus::Pending => return Outcome::Pending,
            ExecutionStatus::NotInstalled => return Outcome::AgentMissing,
            ExecutionStatus::FatalError => return Outcome::FatalFailure,
            ExecutionStatus::HardError | ExecutionStatus::NoFenceDevice | ExecutionStatus::NoSecrets => {
                return Outcome::HardFailure;
            }
            _ => return Outcome::SoftFailure,
        }
        let is_probe = is_probe(&record.task, record.interval);
        let success_if = |success| if success { Outcome::Success } else { Outcome::SoftFailure };
        match code {
            ReturnCode::OK => success_if(code == expected || is_probe),
            ReturnCode::NOT_RUNNING if code == expected || is_probe || !self.cluster.status[self.resource].managed => {
                self.role = Some(Role::Stopped);
                self.forget_failure();
                Outcome::Success
            }
            ReturnCode::RUNNING_PROMOTED | ReturnCode::FAILED_PROMOTED => {
                self.role = Some(Role::Promoted);
                success_if(code == ReturnCode::RUNNING_PROMOTED && (code == expected || is_probe))
            }
            ReturnCode::NOT_CONFIGURED => Outcome::FatalFailure,
            ReturnCode::UNIMPLEMENTED if record.interval != Millis::ZERO => Outcome::SoftFailure,
            ReturnCode::UNIMPLEMENTED
            | ReturnCode::NOT_INSTALLED
            | ReturnCode::INVALID_PARAMETER
            | ReturnCode::INSUFFICIENT_PRIVILEGE => {
                if record.task == Task::Stop && !self.cluster.can_fence(self.node) {
                    let status = &mut self.cluster.status[self.resource];
                    (status.managed, status.blocked) = (false, true);
                }
                Outcome::HardFailure
            }
            _ => Outcome::SoftFailure,
        }
    }

    /// Whether `failure-timeout` has passed for the record. Also notes when the fail count is to be cleared.
    fn has_expired(&mut self, record: &OperationRecord, code: ReturnCode) -> bool {
        let (cluster, key) = (&mut *self.cluster, (self.resource, self.node));
        let is_failure = record.transition.is_some_and(|key| key.expected != code);
        let timeout = cluster.tree[self.resource].meta.failure_timeout;
        let mut expired = timeout.zip(record.changed_at).is_some_and(|(timeout, time)| {
            let expiry = Timestamp(time.0.saturating_add(timeout));
            if is_failure { cluster.clock.has_reached(expiry) } else { expiry <= cluster.now() }
        });
        if expired && cluster.has_failures(self.resource, self.node) {
            expired = failures::effective_count(cluster, self.resource, self.node).get() == 0;
            if expired {
                cluster.findings.to_clear.insert(key, Reason::FailureExpired);
            }
        }
        if !expired && record.is_last_failure() && matches!(record.task, Task::Start | Task::Monitor) {
            let parameters = Parameters::new(cluster, self.resource, self.node, &record.task, record.interval);
            let change = parameters.change_since(record, !cluster.options.is_native());
            if matches!(change, Change::Reloadable | Change::NeedsRestart) && !cluster.tree[self.resource].orphan {
                cluster.findings.to_clear.insert(key, Reason::DefinitionChanged);
            }
        }
        // What a probe has found out does not expire.
        let is_finding = matches!(code, ReturnCode::OK | ReturnCode::NOT_RUNNING | ReturnCode::RUNNING_PROMOTED);
        expired && !(is_finding && is_probe(&record.task, record.interval))
    }

    fn pend(&mut self, record: &OperationRecord) {
        match record.task {
            Task::Start => {
                self.cluster.status[self.resource].start_pending = true;
                self.role = Some(self.running_role());
            }
            Task::Promote => self.role = Some(Role::Promoted),
            // The source is lost, so the migration will never report how far it got.
            Task::MigrateTo if self.cluster.nodes[self.node].unclean.is_some() => {
                let target = self.peer(&record.migrate_target).map(|(target, _)| target);
                self.cluster.status[self.resource].migrated_from.extend(target);
            }
            _ => {}
        }
    }

    fn succeed(&mut self, record: &OperationRecord, code: ReturnCode) {
        let ends_failure = match record.task {
            _ if code == ReturnCode::NOT_RUNNING => true,
            Task::Start | Task::MigrateFrom => {
                self.role = Some(Role::Started);
                true
            }
            Task::Stop => {
                self.role = Some(Role::Stopped);
                true
            }
            Task::Promote => {
                self.role = Some(Role::Promoted);
                true
            }
            Task::Demote => {
                self.role = Some(Role::Unpromoted);
                self.response == Response::Demote
            }
            Task::MigrateTo => {
                self.follow_migration(record);
                false
            }
            _ => {
                self.assume_active();
                let repeats =
                    |failure: &OperationRecord| (&failure.task, failure.interval) == (&record.task, record.interval);
                record.task == Task::Monitor && self.last_failure.is_some_and(repeats)
            }
        };
        if ends_failure
            && matches!(self.response, Response::Ignore | Response::Demote | Response::Restart | Response::Block)
        {
            self.forget_failure();
        }
    }

    fn fail(&mut self, record: &'a OperationRecord, code: ReturnCode, response: Response) {
        self.last_failure = Some(record);
        self.response = self.response.max(response);
        match record.task {
            Task::Stop => self.cluster.findings.bans.push((self.resource, Some(self.node), Source::Failure)),
            Task::Promote => {
                self.role = Some(Role::Promoted);
                if response != Response::Demote {
                    self.limit_role(Role::Unpromoted);
                }
            }
            Task::Demote if response == Response::Block => {
                self.role = Some(Role::Promoted);
                self.limit_role(Role::Stopped);
            }
            // A second demotion would fail again, so recovery goes on with the stop.
            Task::Demote => self.role = Some(Role::Unpromoted),
            Task::MigrateTo => self.suspect_peer(record, &record.migrate_target),
            Task::MigrateFrom => self.suspect_peer(record, &record.migrate_source),
            _ => {}
        }
        if record.task == Task::Demote && code == ReturnCode::NOT_RUNNING && response != Response::Block {
            self.role = None;
        }
        self.assume_active();
        if response == Response::Stop {
            self.limit_role(Role::Stopped);
            self.ban(None);
        }
    }

    /// Handles a successful `migrate_to`. The rest of the migration is in the history of the target.
    fn follow_migration(&mut self, record: &OperationRecord) {
        let Some((target, there)) = self.peer(&record.migrate_target) else { return self.assume_active() };
        let changes_state = |later: &&OperationRecord| {
            matches!(later.task, Task::Start | Task::Stop | Task::MigrateTo | Task::MigrateFrom)
        };
        let has_source_moved_on =
            self.history.operations.iter().filter(changes_state).any(|later| later.call_id > record.call_id);
        self.role = Some(Role::Started);
        let source = self.cluster.nodes[self.node].name;
        let arrival = there
            .iter()
            .find(|other| other.task == Task::MigrateFrom && other.migrate_source.as_deref() == Some(source))
            .filter(|arrival| arrival.status != ExecutionStatus::Pending);
        let is_target_online = self.cluster.nodes[target].online;
        let has_moved_on = has_newer_state(there, arrival.unwrap_or(record), arrival.is_some());
        let status = &mut self.cluster.status[self.resource];
        match arrival {
            None if is_target_online && !has_moved_on => {
                let starts_again =
                    |later: &OperationRecord| later.task == Task::Start && later.call_id > record.call_id;
                if !self.history.operations.iter().any(starts_again) {
                    status.half_migrated = Some((self.node, target));
                }
                self.also_active_on = Some(target);
            }
            _ if has_source_moved_on => {}
            Some(arrival) if arrival.return_code == ReturnCode::OK && arrival.status == ExecutionStatus::Done => {
                self.role = Some(Role::Stopped);
                status.migrated_from.push(self.node);
            }
            Some(_) if is_target_online && !has_moved_on => self.also_active_on = Some(target),
            _ => self.response = self.response.max(Response::Restart),
        }
    }

    /// After a failed half of a migration the resource may be active on both nodes, unless the peer has moved on.
    fn suspect_peer(&mut self, record: &OperationRecord, peer: &Option<String>) {
        self.role = Some(Role::Started);
        if let Some((peer, there)) = self.peer(peer) {
            let departure =
                there.iter().find(|other| other.task == Task::MigrateTo && record.task == Task::MigrateFrom);
            let has_moved_on = has_newer_state(there, departure.unwrap_or(record), departure.is_some());
            if self.cluster.nodes[peer].online && !has_moved_on {
                self.also_active_on = Some(peer);
            }
        }
    }

    /// The other node of a migration, and its records of the resource.
    fn peer(&self, name: &Option<String>) -> Option<(NodeId, &'a [OperationRecord])> {
        let node = self.cluster.nodes.find(name.as_deref()?).filter(|&node| node != self.node)?;
        let mut histories = self.cluster.nodes[node].state.into_iter().flat_map(|state| &state.resources);
        Some((node, histories.find(|history| history.id == self.history.id).map_or(&[], |history| &history.operations)))
    }

    fn running_role(&self) -> Role {
        if self.cluster.tree.is_in_promotable(self.resource) { Role::Unpromoted } else { Role::Started }
    }

    fn assume_active(&mut self) {
        if self.role < Some(Role::Started) {
            self.role = Some(self.running_role());
        }
    }

    fn forget_failure(&mut self) {
        self.response = Response::Ignore;
        self.cluster.status[self.resource].role_limit = self.cluster.tree[self.resource].meta.role_limit;
    }

    fn limit_role(&mut self, role: Role) {
        let limit = &mut self.cluster.status[self.resource].role_limit;
        *limit = Some(limit.map_or(role, |limit| limit.min(role)));
    }

    /// What bans one instance of an anonymous clone bans all of them.
    fn ban(&mut self, node: Option<NodeId>) {
        let resource = &self.cluster.tree[self.resource];
        let banned = if resource.unique { self.resource } else { resource.top };
        self.cluster.findings.bans.push((banned, node, Source::Failure));
    }
}

/// Whether `records` show the resource's state after `event`. Call IDs compare only on the same node.
fn has_newer_state(records: &[OperationRecord], event: &OperationRecord, is_same_node: bool) -> bool {
    let shows_state = |record: &&OperationRecord| {
        matches!(record.task, Task::Start | Task::Stop | Task::MigrateTo | Task::MigrateFrom)
            || is_probe(&record.task, record.interval)
    };
    records.iter().filter(|record| record.status != ExecutionStatus::Pending).filter(shows_state).any(|record| {
        if is_same_node {
            record.call_id > event.call_id
        } else {
            event.changed_at.is_some() && record.changed_at > event.changed_at
        }
    })
}
