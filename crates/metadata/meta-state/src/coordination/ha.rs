//! The HA store, and the rules for replacing its documents. See `docs/internals/protocols/ha.md`.

use super::{Nodes, Output};
use crate::events::{EventRecord, messages};
use crate::kv::Kv;
use crate::table::{self, HA, KeyBuf, KeyReader, Row, RowError, prefix_end};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use types::Incarnation;
use wire::coordination::HostId;
use wire::ha::{Change, Configuration, DOCUMENT_MAX, EVENTS_MAX, Edit, Event, Node, NodeState, Plan, Revision, Update};

/// The number of edits whose ids the configuration keeps.
const EDITS_KEPT: usize = 64;

/// The second byte of a key.
const HEAD: u8 = 0;
const CONFIGURATION: u8 = 1;
const PLAN: u8 = 2;
const NODE: u8 = 3;
const IDLE: u8 = 4;

/// The order of the variants defines their encoding.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum HaCommand {
    Edit(Edit),
    Change { manager: Incarnation, change: Change },
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
struct Head {
    revision: Revision,
    basis: Revision,
}

/// Marks a node whose latest report says that it runs nothing.
#[derive(Serialize, Deserialize)]
struct Idle;

impl Row for Idle {}
impl Row for Head {}
impl Row for Configuration {}
impl Row for Plan {}
impl Row for Node {}

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct HaStore {
    head: Head,
    configuration: Configuration,
    plan: Plan,
    nodes: BTreeMap<HostId, Node>,
    idle: BTreeSet<HostId>,
}

fn key(part: u8) -> KeyBuf {
    KeyBuf::table(HA).u8(part)
}

impl HaStore {
    pub(super) fn open<K: Kv>(kv: &K) -> Result<HaStore, RowError> {
        let mut store = HaStore::default();
        for (k, v) in kv.range(&[HA], prefix_end(&[HA]).as_deref()) {
            let mut fields = KeyReader::new(&k);
            match (fields.u8(), fields.rest()) {
                (Some(HEAD), []) => store.head = table::decode(&k, &v)?,
                (Some(CONFIGURATION), []) => store.configuration = table::decode(&k, &v)?,
                (Some(PLAN), []) => store.plan = table::decode(&k, &v)?,
                (Some(NODE), &[a, b, c, d]) => {
                    store.nodes.insert(HostId(u32::from_be_bytes([a, b, c, d])), table::decode(&k, &v)?);
                }
                (Some(IDLE), &[a, b, c, d]) => {
                    let Idle = table::decode(&k, &v)?;
                    store.idle.insert(HostId(u32::from_be_bytes([a, b, c, d])));
                }
                _ => return Err(RowError::new(&k, "malformed key")),
            }
        }
        Ok(store)
    }

    pub fn revision(&self) -> Revision {
        self.head.revision
    }

    /// Returns the manager of a node that may be running resources.
    pub fn manager_of(&self, host: HostId) -> Option<Incarnation> {
        let may_run = |node: &&Node| matches!(node.state, NodeState::Active | NodeState::Lost);
        self.nodes.get(&host).filter(may_run).map(|node| node.manager)
    }

    pub(super) fn is_idle(&self, host: HostId) -> bool {
        self.idle.contains(&host)
    }

    pub fn is_manager(&self, client: Incarnation) -> bool {
        self.nodes.values().any(|node| node.manager == client && node.state == NodeState::Active)
    }

    pub(super) fn update(&self, after: Revision, agents: u32) -> Update {
        let describe = |node: &Node| {
            let report = if node.revision > after { node.report.clone() } else { Vec::new() };
            Node { name: node.name.clone(), report, ..*node }
        };
        Update {
            after,
            revision: self.head.revision,
            basis: self.head.basis,
            agents,
            configuration: (self.configuration.revision > after).then(|| self.configuration.clone()),
            plan: (self.plan.generation > after).then(|| self.plan.clone()),
            nodes: self.nodes.values().map(describe).collect(),
        }
    }

    /// Applies a command. One whose precondition no longer holds changes nothing.
    pub(super) fn apply<K: Kv>(&mut self, kv: &mut K, nodes: &Nodes, command: &HaCommand, out: &mut Output) {
        match *command {
            HaCommand::Edit(ref edit) => self.edit(kv, edit, out),
            HaCommand::Change { manager, change: Change::Enrol { host, replaces } } => {
                let Some(name) = nodes.get(host).filter(|node| node.is_online()).map(|node| &node.identity.name) else {
                    return;
                };
                // An HA configuration cannot tell names apart that differ only in case.
                let is_ambiguous = self.nodes.values().any(|n| n.host != host && n.name.eq_ignore_ascii_case(name));
                if self.nodes.get(&host).map(|node| node.revision).unwrap_or_default() == replaces && !is_ambiguous {
                    let revision = self.advance(kv, true);
                    let (name, state, report) = (name.clone(), NodeState::Active, Vec::new());
                    out.changes.incidents.push(messages::ha_manager_started(&name).about(&name));
                    self.put(kv, Node { host, name, manager, state, enrolled: revision, revision, reports: 0, report });
                }
            }
            HaCommand::Change {
                manager,
                change:
                    ref change @ (Change::Report { host, number, ref data, ref events, .. }
                    | Change::Idle { host, number, ref data, ref events }),
            } => {
                let is_last = matches!(change, Change::Report { is_last: true, .. });
                let is_next = |node: &&Node| {
                    (node.manager, node.state, node.reports.checked_add(1))
                        == (manager, NodeState::Active, Some(number))
                };
                let Some(node) = self.nodes.get(&host).filter(is_next).filter(|_| data.len() <= DOCUMENT_MAX) else {
                    return;
                };
                let (name, enrolled, report) = (node.name.clone(), node.enrolled, data.clone());
                out.changes.incidents.extend(events.iter().take(EVENTS_MAX).map(|event| record_of(event, &name)));
                out.changes.incidents.extend(is_last.then(|| messages::ha_manager_stopped(&name).about(&name)));
                let (revision, state) =
                    (self.advance(kv, is_last), if is_last { NodeState::Left } else { NodeState::Active });
                self.put(kv, Node { host, name, manager, state, enrolled, revision, reports: number, report });
                if matches!(change, Change::Idle { .. }) {
                    table::put(kv, &key(IDLE).u32(host.0), &Idle);
                    self.idle.insert(host);
                }
            }
            HaCommand::Change { manager, change: Change::Plan { parent, basis, ref data } } => {
                let active = self.nodes.values().filter(|node| node.state == NodeState::Active);
                let controller = active.min_by_key(|node| node.enrolled).map(|node| node.manager);
                let is_current = (controller, self.plan.generation, self.head.basis) == (Some(manager), parent, basis);
                if is_current && data.len() <= DOCUMENT_MAX {
                    self.plan = Plan { generation: self.advance(kv, false), data: data.clone() };
                    table::put(kv, &key(PLAN), &self.plan);
                }
            }
        }
    }

    fn edit<K: Kv>(&mut self, kv: &mut K, edit: &Edit, out: &mut Output) {
        if edit.parent != self.configuration.revision || edit.xml.len() + edit.requests.len() > DOCUMENT_MAX {
            return;
        }
        let mut edits = std::mem::take(&mut self.configuration.edits);
        edits.push(edit.id);
        edits.drain(..edits.len().saturating_sub(EDITS_KEPT));
        let (xml, requests) = (edit.xml.clone(), edit.requests.clone());
        self.configuration = Configuration { revision: self.advance(kv, true), xml, requests, edits };
        table::put(kv, &key(CONFIGURATION), &self.configuration);
        out.events.push(messages::ha_configured(&edit.summary));
    }

    /// Follows the fence of a node. Nothing has to be recovered from one whose manager has left.
    pub(super) fn set_state<K: Kv>(&mut self, kv: &mut K, host: HostId, state: NodeState) {
        let is_progress = |node: &&Node| match (node.state, state) {
            (NodeState::Fenced { is_powered_off: before }, NodeState::Fenced { is_powered_off }) => {
                is_powered_off && !before
            }
            (NodeState::Active, NodeState::Lost) | (NodeState::Lost, NodeState::Fenced { .. }) => true,
            _ => false,
        };
        if let Some(node) = self.nodes.get(&host).filter(is_progress).cloned() {
            let revision = self.advance(kv, true);
            self.put(kv, Node { state, revision, ..node });
        }
    }

    /// Ends the enrolment of an idle manager, as its last report would.
    pub(super) fn dismiss<K: Kv>(&mut self, kv: &mut K, host: HostId) {
        if let Some(node) = self.nodes.get(&host).filter(|node| node.state == NodeState::Active).cloned() {
            let revision = self.advance(kv, true);
            self.put(kv, Node { state: NodeState::Left, revision, ..node });
        }
    }

    fn clear_idle<K: Kv>(&mut self, kv: &mut K, host: HostId) {
        if self.idle.remove(&host) {
            kv.delete(&key(IDLE).u32(host.0));
        }
    }

    pub(super) fn remove<K: Kv>(&mut self, kv: &mut K, host: HostId) {
        self.clear_idle(kv, host);
        if self.nodes.remove(&host).is_some() {
            kv.delete(&key(NODE).u32(host.0));
            self.advance(kv, true);
        }
    }

    /// Returns the next revision. `voids_plans` means that a plan which was made before it must not be stored.
    fn advance<K: Kv>(&mut self, kv: &mut K, voids_plans: bool) -> Revision {
        let revision = Revision(self.head.revision.0.saturating_add(1));
        self.head = Head { revision, basis: if voids_plans { revision } else { self.head.basis } };
        table::put(kv, &key(HEAD), &self.head);
        revision
    }

    fn put<K: Kv>(&mut self, kv: &mut K, node: Node) {
        self.clear_idle(kv, node.host);
        table::put(kv, &key(NODE).u32(node.host.0), &node);
        self.nodes.insert(node.host, node);
    }
}

fn record_of(event: &Event, node: &str) -> EventRecord {
    match event {
        Event::Operation { resource, operation, failure, .. } => match failure {
            None => messages::ha_operation(operation, resource, node).about(resource),
            Some(reason) => messages::ha_operation_failed(operation, resource, node, reason).about(resource),
        },
        Event::Fence { target, operation, failure } => match failure {
            None => messages::ha_fenced(node, target, operation).about(target),
            Some(reason) => messages::ha_fence_failed(node, target, operation, reason).about(target),
        },
    }
}
