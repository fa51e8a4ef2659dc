//! Nodes, service groups, the lock manager and the HA store. This file applies their commands and carries effects between
//! the parts. See `docs/internals/protocols/coordination.md`.

mod closed_sessions;
mod command;
mod dlm;
mod fence_history;
mod groups;
mod ha;
mod holdings;
mod nodes;
mod origins;
mod rules;
mod streams;

pub use closed_sessions::ClosedSessions;
pub use command::{CoordinationCommand, NodeChange};
pub use dlm::Dlm;
pub use fence_history::{was_fenced, was_unfenced};
pub use groups::Groups;
pub use ha::{HaCommand, HaStore};
pub use nodes::{Node, Nodes};
pub use origins::Origins;
pub use rules::CoordinationRules;
pub use streams::{Stream, deliveries, stream};

use crate::events::{EventRecord, messages};
use crate::kv::Kv;
use crate::table::{self, RowError, system};
use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::ops::RangeInclusive;
use types::{Incarnation, SessionId};
use wire::coordination::groups::GroupOp;
use wire::coordination::query::NodeState;
use wire::coordination::{
    BATCH_REQUESTS_MAX, Batch, Channel, Epoch, HostId, NODES_MAX, NodeIdentity, Notice, Op, Origin, Owner, Refusal,
    Reply, Request, SessionDenial, Timing,
};
use wire::ha::{self as store, Revision, Update};

/// The most resources on which one command releases locks, so that it does not stall the servers.
const RELEASES_PER_COMMAND: usize = 1024;

/// The effects of a command beyond the state.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Changes {
    /// The nodes whose state or streams have changed.
    pub hosts: BTreeSet<HostId>,
    /// Events that programs can cause at any rate. The leader logs some of them.
    pub incidents: Vec<EventRecord>,
}

/// What the parts produce while a command is applied.
#[derive(Debug, Default)]
pub(crate) struct Output {
    notices: Vec<(Owner, Notice)>,
    pub events: Vec<EventRecord>,
    pub changes: Changes,
}

/// The parts' in-memory indexes.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Coordination {
    pub nodes: Nodes,
    pub origins: Origins,
    pub closed_sessions: ClosedSessions,
    pub groups: Groups,
    pub dlm: Dlm,
    pub ha: HaStore,
    pub rules: CoordinationRules,
}

/// Returns the next number of a counter that starts at 1.
fn allocate<K: Kv>(kv: &mut K, counter: u8) -> u64 {
    let number = table::counter(kv, counter, 1);
    table::set_counter(kv, counter, number.saturating_add(1));
    number
}

/// Returns the highest epoch that has been issued.
pub fn newest_epoch<K: Kv>(kv: &K) -> Epoch {
    Epoch(table::counter(kv, system::NEXT_EPOCH, 1) - 1)
}

/// Returns an upper bound of the timing of all leases that may still run.
pub fn timing_bound<K: Kv>(kv: &K) -> Timing {
    let shortest = wire::settings::FAILOVER_BUDGET.range.0;
    Timing(table::counter(kv, system::FAILOVER_BUDGET, shortest).try_into().unwrap_or(u32::MAX))
}

fn set_timing_bound<K: Kv>(kv: &mut K, timing: Timing) {
    table::set_counter(kv, system::FAILOVER_BUDGET, timing.0.max(1).into());
}

impl Coordination {
    /// Reads and validates every row of these parts.
    pub(crate) fn open<K: Kv>(kv: &K) -> Result<Coordination, RowError> {
        streams::open(kv)?;
        fence_history::open(kv)?;
        let (nodes, origins, groups, dlm) = (Nodes::open(kv)?, Origins::open(kv)?, Groups::open(kv)?, Dlm::open(kv)?);
        let closed_sessions = ClosedSessions::open(kv)?;
        Ok(Coordination {
            nodes,
            origins,
            closed_sessions,
            groups,
            dlm,
            ha: HaStore::open(kv)?,
            rules: CoordinationRules::ALL,
        })
    }

    /// Returns the HA store, without the documents that have not changed since `after`.
    pub fn ha_update(&self, after: Revision) -> Update {
        self.ha.update(after, self.nodes.iter().filter(|(_, node)| node.is_online()).count() as u32)
    }

    pub(crate) fn apply_ha<K: Kv>(&mut self, kv: &mut K, command: &HaCommand) -> Output {
        let mut out = Output::default();
        self.ha.apply(kv, &self.nodes, command, &mut out);
        out
    }

    /// Returns the reason why a storage client gets no session.
    pub fn denial(&self, client: Incarnation, origin: &Origin) -> Option<SessionDenial> {
        if let Some(node) = self.origins.evicted_from(client).filter(|_| self.rules.fenced_processes_stay_out) {
            return Some(SessionDenial::Evicted(node.into()));
        }
        let (_, node) = self.nodes.iter().find(|(_, node)| node.is_fence_for(origin))?;
        let name = node.identity.name.clone();
        let denial = if node.is_fenced_by_operator { SessionDenial::Fenced(name) } else { SessionDenial::Failed(name) };
        self.rules.fenced_nodes_get_no_sessions.then_some(denial)
    }

    /// Records a session's host, unless it is known. A fence of that host evicts the client.
    pub(crate) fn set_origin<K: Kv>(&mut self, kv: &mut K, session: SessionId, client: Incarnation, origin: &Origin) {
        if self.origins.get(session).is_none() {
            self.origins.insert(kv, session, client, origin);
            let fences = self.nodes.iter().filter(|(_, node)| node.is_fence_for(origin));
            fences.for_each(|(_, node)| self.origins.evict(kv, node));
        }
    }

    /// Returns the addresses at which a node serves a group.
    pub fn resolve(&self, node: &str, group: &str) -> Result<Vec<SocketAddr>, Refusal> {
        let (host, node) = self.nodes.by_name(node).ok_or(Refusal::NoNode)?;
        let port = self.groups.port_on(group, host)?;
        Ok(node.identity.addresses.iter().map(|address| SocketAddr::new(*address, port)).collect())
    }

    /// Applies a command. One whose precondition no longer holds changes nothing.
    pub(crate) fn apply<K: Kv>(&mut self, kv: &mut K, command: &CoordinationCommand, time: i64) -> Output {
        let mut out = Output::default();
        match command {
            CoordinationCommand::Requests { batch, ports, is_memory_full } => {
                self.apply_batch(kv, batch, &(ports.0..=ports.1), *is_memory_full, &mut out);
            }
            CoordinationCommand::Trim { host, epoch, channel, received } if self.nodes.is_current(*host, *epoch) => {
                streams::trim(kv, *host, *channel, *received);
            }
            CoordinationCommand::Trim { .. } => {}
            CoordinationCommand::Join { identity, agent, version, timing, after } => {
                if *after > newest_epoch(kv) {
                    table::set_counter(kv, system::NEXT_EPOCH, after.0.saturating_add(1));
                }
                set_timing_bound(kv, timing_bound(kv).max(*timing));
                self.join(kv, identity, *agent, *version, time, &mut out);
            }
            CoordinationCommand::Succeed { identity, agent, version, predecessor } => {
                let known = self.nodes.by_name(&identity.name).filter(|(_, node)| node.version == *version);
                if let Some((host, _)) = known
                    && identity.is_valid()
                    && self.predecessor(kv, identity).as_ref() == Some(predecessor)
                {
                    self.release_programs(kv, host, &mut out);
                    // The streams of the new epoch start empty.
                    self.begin_epoch(kv, host, identity, *agent, *version, time, &mut out);
                    out.notices.retain(|(owner, _)| owner.host != host);
                }
            }
            CoordinationCommand::ChangeNode { host, version, change } => {
                if let Some(node) = self.nodes.get(*host).filter(|node| node.version == *version).cloned() {
                    self.change_node(kv, *host, node, *change, time, &mut out);
                }
            }
            CoordinationCommand::SetTimingBound(timing) => set_timing_bound(kv, *timing),
            CoordinationCommand::PurgeOrphans { space, resources } => {
                resources.iter().for_each(|name| self.dlm.purge(kv, *space, name, self.rules, &mut out));
            }
        }
        let notices = std::mem::take(&mut out.notices).into_iter();
        let notices = notices.filter(|(owner, _)| self.nodes.get(owner.host).is_some_and(Node::is_online));
        let notices = notices.map(|(owner, notice)| match (&notice, command) {
            (Notice::Reply { .. }, CoordinationCommand::Requests { batch, .. }) => (owner, batch.channel, notice),
            (Notice::Group { .. }, _) => (owner, Channel::Groups, notice),
            _ => (owner, Channel::Locks, notice),
        });
        streams::append(kv, notices, &mut out.changes.hosts);
        out
    }

    fn apply_batch<K: Kv>(
        &mut self,
        kv: &mut K,
        batch: &Batch,
        ports: &RangeInclusive<u16>,
        is_memory_full: bool,
        out: &mut Output,
    ) {
        let Batch { host, epoch, channel, seq, received, ref requests } = *batch;
        if !self.nodes.is_current(host, epoch) || requests.len() > BATCH_REQUESTS_MAX {
            return;
        }
        out.changes.hosts.insert(host);
        streams::trim(kv, host, channel, received);
        if !streams::admit(kv, host, channel, seq) && self.rules.batches_apply_once {
            return;
        }
        let mut releases = RELEASES_PER_COMMAND;
        for request in requests.iter().filter(|r| r.op.channel() == channel && r.program != dlm::ORPHAN) {
            let Request { program, pid, number, ref op } = *request;
            let (owner, position) = (Owner { host, program }, out.notices.len());
            let result = match op {
                Op::Lock(op) => {
                    self.dlm.apply(kv, dlm::Caller { owner, pid, number, is_memory_full }, op, self.rules, out)
                }
                Op::Group(GroupOp::Resolve { node, group }) => self.resolve(node, group).map(Reply::Resolved),
                Op::Group(op) => {
                    let Some(node) = self.nodes.get(host) else { continue };
                    let caller = groups::Caller { owner, pid, node: &node.identity, ports, is_memory_full };
                    self.groups.apply(kv, &caller, op, self.rules, out)
                }
                Op::Exit(Channel::Groups) => {
                    self.groups.remove(kv, |member| member == owner, self.rules, out);
                    Ok(Reply::Done)
                }
                Op::Exit(Channel::Locks) => {
                    let is_done = self.dlm.release(kv, dlm::Departed::Program(owner), &mut releases, self.rules, out);
                    Ok(if is_done { Reply::Done } else { Reply::More })
                }
            };
            // The reply precedes the notices that the request caused.
            out.notices.insert(position, (owner, Notice::Reply { number, result }));
        }
    }

    fn join<K: Kv>(
        &mut self,
        kv: &mut K,
        identity: &NodeIdentity,
        agent: Incarnation,
        version: u64,
        time: i64,
        out: &mut Output,
    ) {
        let known = self.nodes.by_name(&identity.name);
        let is_allowed = known.map_or(version == 0 && self.nodes.len() < NODES_MAX, |(host, node)| {
            let is_free = match node.state {
                NodeState::Online => !self.has_holdings(host),
                state => state != NodeState::Fencing && !node.is_fenced_by_operator,
            };
            is_free && node.version == version
        });
        if !is_allowed || !identity.is_valid() {
            return;
        }
        let known = known.map(|(host, _)| host);
        let Some(host) = known.or_else(|| allocate(kv, system::NEXT_HOST).try_into().ok().map(HostId)) else { return };
        self.begin_epoch(kv, host, identity, agent, version, time, out);
    }

    fn begin_epoch<K: Kv>(
        &mut self,
        kv: &mut K,
        host: HostId,
        identity: &NodeIdentity,
        agent: Incarnation,
        version: u64,
        time: i64,
        out: &mut Output,
    ) {
        self.end_idle_epoch(kv, host, out);
        let epoch = Epoch(allocate(kv, system::NEXT_EPOCH));
        self.nodes.put(kv, host, Node::online(identity.clone(), agent, epoch, version, time));
        let addresses: Vec<String> = identity.addresses.iter().map(ToString::to_string).collect();
        out.events.push(messages::node_joined(&identity.name, host, addresses.join(", ")).about(&identity.name));
        out.changes.hosts.insert(host);
    }

    /// Removes what an epoch without holdings leaves behind: streams, open lockspaces, watches and reservations.
    fn end_idle_epoch<K: Kv>(&mut self, kv: &mut K, host: HostId, out: &mut Output) {
        streams::remove(kv, host);
        self.groups.remove(kv, |member| member.host == host, self.rules, out);
        self.dlm.close_spaces(kv, dlm::Departed::Node(host));
    }

    fn change_node<K: Kv>(
        &mut self,
        kv: &mut K,
        host: HostId,
        mut node: Node,
        change: NodeChange,
        time: i64,
        out: &mut Output,
    ) {
        let (before, name) = (node.state, node.identity.name.clone());
        let event = match (change, before) {
            (NodeChange::Leave, NodeState::Online) => {
                let has_manager = self.ha.manager_of(host).is_some();
                if self.dlm.has_programs_on(host) || self.groups.has_members_on(host) || has_manager {
                    return;
                }
                node.state = NodeState::Offline;
                messages::node_left(&name)
            }
            (NodeChange::Expire, NodeState::Online) if self.has_holdings(host) && self.is_standing_by(kv, host) => {
                self.release_programs(kv, host, out);
                self.ha.dismiss(kv, host);
                node.state = NodeState::Failed;
                messages::standby_node_failed(&name)
            }
            (NodeChange::Fail | NodeChange::Expire, NodeState::Online) if self.has_holdings(host) => {
                (node.state, node.is_lease_over) = (NodeState::Fencing, true);
                match self.ha.manager_of(host) {
                    Some(_) => messages::ha_node_failed(&name),
                    None => messages::node_failed(&name, self.dlm.locks_on(host), self.groups.memberships_on(host)),
                }
            }
            (NodeChange::Fail | NodeChange::Expire, NodeState::Online) => {
                node.state = NodeState::Failed;
                messages::idle_node_failed(&name)
            }
            (NodeChange::Fence { is_powered_off }, _) => {
                node.is_lease_over |= before != NodeState::Online && before != NodeState::Fencing;
                node.is_powered_off = is_powered_off || before == NodeState::Fencing && node.is_powered_off;
                (node.state, node.is_fenced_by_operator) = (NodeState::Fencing, true);
                if is_powered_off { messages::node_powered_off(&name) } else { messages::node_fence_requested(&name) }
            }
            (NodeChange::FinishFence, NodeState::Fencing) => {
                let mut releases = RELEASES_PER_COMMAND;
                out.changes.hosts.insert(host);
                if !self.dlm.release(kv, dlm::Departed::Node(host), &mut releases, self.rules, out) {
                    return self.nodes.put(kv, host, node);
                }
                node.state = NodeState::Fenced;
                messages::node_fenced(&name)
            }
            (NodeChange::Release, NodeState::Fencing) => {
                let mut releases = RELEASES_PER_COMMAND;
                out.changes.hosts.insert(host);
                if self.dlm.release(kv, dlm::Departed::Node(host), &mut releases, self.rules, out) {
                    self.end_idle_epoch(kv, host, out);
                    self.ha.set_state(kv, host, store::NodeState::Fenced { is_powered_off: node.is_powered_off });
                    out.events.push(messages::node_released(&name).about(&name));
                }
                return self.nodes.put(kv, host, node);
            }
            (NodeChange::Readmit, NodeState::Fencing) if !node.is_fenced_by_operator && !self.has_holdings(host) => {
                node.state = NodeState::Offline;
                messages::node_readmitted(&name)
            }
            (NodeChange::Unfence, NodeState::Fenced) => {
                if node.is_fenced_by_operator {
                    fence_history::LIFTED.record(kv, &name);
                }
                (node.state, node.is_fenced_by_operator) = (NodeState::Offline, false);
                messages::node_unfenced(&name)
            }
            (NodeChange::Remove, NodeState::Offline | NodeState::Failed | NodeState::Fenced) => {
                if !self.has_holdings(host) {
                    self.nodes.remove(kv, host);
                    self.ha.remove(kv, host);
                    out.events.push(messages::node_removed(&name, host).about(&name));
                }
                return;
            }
            _ => return,
        };
        out.events.push(event.about(&name));
        self.enter_state(kv, host, Node { since: time, ..node }, out);
    }

    fn enter_state<K: Kv>(&mut self, kv: &mut K, host: HostId, node: Node, out: &mut Output) {
        if node.state == NodeState::Fencing {
            streams::remove(kv, host);
            self.origins.evict(kv, &node);
            fence_history::BEGUN.record(kv, &node.identity.name);
            self.groups.suspend(kv, host, self.rules, out);
            self.ha.set_state(kv, host, store::NodeState::Lost);
        } else {
            self.end_idle_epoch(kv, host, out);
        }
        if node.state == NodeState::Fenced {
            self.ha.set_state(kv, host, store::NodeState::Fenced { is_powered_off: node.is_powered_off });
        }
        self.nodes.put(kv, host, node);
        out.changes.hosts.insert(host);
    }

    /// Ends every epoch of restored metadata, whose streams are behind those of the agents. The next epoch and node id
    /// exceed those that the lost history may have issued.
    pub(crate) fn begin_restore<K: Kv>(&mut self, kv: &mut K, next_epoch: u64, next_host: u64, time: i64) {
        self.origins.retire_all(kv);
        table::set_counter(kv, system::NEXT_HOST, next_host);
        table::set_counter(kv, system::NEXT_EPOCH, next_epoch);
        let online: Vec<_> = self.nodes.iter().filter(|(_, n)| n.is_online()).map(|(h, n)| (h, n.clone())).collect();
        for (host, node) in online {
            let state = if self.has_holdings(host) { NodeState::Fencing } else { NodeState::Offline };
            self.enter_state(kv, host, Node { state, since: time, ..node }, &mut Output::default());
        }
        self.dlm.invalidate_all(kv);
    }

    /// Checks that the indexes match the rows, and that only members of the cluster hold anything.
    pub(crate) fn check<K: Kv>(&self, kv: &K) -> Result<(), String> {
        if (Coordination { rules: self.rules, ..Coordination::open(kv).map_err(|e| e.to_string())? }) != *self {
            return Err("the indexes of nodes, groups or lockspaces differ from their rows".into());
        }
        let may_hold = |host| self.nodes.get(host).is_some_and(|n| n.is_online() || n.state == NodeState::Fencing);
        let programs = self.dlm.owners().filter(|owner| owner.program != dlm::ORPHAN);
        if let Some(owner) = programs.chain(self.groups.owners()).find(|owner| !may_hold(owner.host)) {
            return Err(format!("{owner:?} has a lock or membership, but its node is not a member"));
        }
        self.dlm.check(kv)
    }
}
