//! The leader's side of nodes, service groups and the lock manager: it grants node leases, detects failures, proposes the
//! agents' requests and delivers the notices. See `docs/internals/protocols/coordination.md`.

mod fence;
mod liveness;
mod queries;
pub(crate) mod sessions;
mod streams;

use crate::propose::OnApply;
use crate::volumes::EventBudget;
use crate::{MetaServer, capacity};
use host::node::Effects;
use liveness::Liveness;
use meta_state::coordination::{self, Changes, CoordinationCommand, Node, NodeChange};
use meta_state::{Command, State};
use std::collections::{BTreeMap, VecDeque};
use streams::{Admission, Streams};
use types::{Incarnation, Nanos, NodeId};
use wire::coordination::query::NodeState;
use wire::coordination::{
    Batch, COORDINATION_LEVEL, CoordinationMsg, Epoch, HostId, JoinRefusal, Lane, NODES_MAX, NodeIdentity, PerLane,
    Timing,
};
use wire::settings::{FAILOVER_BUDGET, GROUP_FIRST_PORT, GROUP_LAST_PORT};

/// The interval between requests for a confirmation of the leadership, while messages wait for one.
const CONFIRM_INTERVAL: Nanos = Nanos::from_millis(20);
/// Beyond this many waiting messages the oldest are dropped. Their senders repeat them.
const UNCONFIRMED_MAX: usize = 8192;

/// The leader's in-memory state for one term.
#[derive(Default)]
pub(crate) struct Coordinator {
    liveness: Liveness,
    streams: Streams,
    admission: Admission,
    /// Messages whose reply is valid only if this server was still the leader when they arrived, oldest first.
    unconfirmed: VecDeque<(Nanos, Incarnation, CoordinationMsg)>,
    next_confirmation: Nanos,
    /// The version of each node at which the next step of its fence was proposed.
    finishing: BTreeMap<HostId, u64>,
    coverage: fence::Coverage,
    incidents: EventBudget,
}

impl Coordinator {
    /// Handles a client's broken connection.
    pub fn disconnected(&mut self, state: &State, client: Incarnation) {
        for (host, _) in state.coordination().nodes.iter().filter(|(_, node)| node.agent == client) {
            self.liveness.disconnected(host);
            self.streams.forget_positions(host);
        }
    }
}

fn send(client: Incarnation, message: CoordinationMsg, fx: &mut Effects) {
    fx.send.push((NodeId::Client(client), message.into()));
}

fn propose(m: &mut MetaServer, command: CoordinationCommand, then: OnApply) -> bool {
    m.propose(&Command::Coordination { command, time: m.wall_time() }, then)
}

fn propose_change(m: &mut MetaServer, host: HostId, version: u64, change: NodeChange) -> bool {
    propose(m, CoordinationCommand::ChangeNode { host, version, change }, OnApply::Nothing)
}

fn configured_timing(m: &MetaServer) -> Timing {
    Timing(m.setting_value(&FAILOVER_BUDGET) as u32)
}

/// Returns the node if `client` is its agent in this epoch. Otherwise tells the client if the epoch is over, which is a
/// committed fact that even a deposed leader may report.
fn current_node(m: &MetaServer, client: Incarnation, host: HostId, epoch: Epoch, fx: &mut Effects) -> Option<Node> {
    let nodes = &m.state.coordination().nodes;
    if !nodes.is_current(host, epoch) && epoch <= coordination::newest_epoch(m.state.kv()) {
        send(client, CoordinationMsg::Ended(epoch), fx);
    }
    nodes.get(host).filter(|node| node.is_online() && (node.epoch, node.agent) == (epoch, client)).cloned()
}

pub(crate) fn handle(m: &mut MetaServer, client: Incarnation, message: CoordinationMsg, fx: &mut Effects) {
    match message {
        CoordinationMsg::Origin(origin) => return m.origins.insert(client, origin),
        _ if m.leader.is_none() => return send(client, CoordinationMsg::NotLeader { mds: m.peers() }, fx),
        CoordinationMsg::Batch(batch) => return receive_batch(m, client, batch, fx),
        CoordinationMsg::Leave { host, epoch } => {
            if let Some(node) = current_node(m, client, host, epoch, fx) {
                propose_change(m, host, node.version, NodeChange::Leave);
            }
            return;
        }
        CoordinationMsg::Heartbeat { host, epoch, received, .. } => {
            if current_node(m, client, host, epoch, fx).is_some() {
                receive_positions(m, host, epoch, received, fx);
            } else if epoch <= coordination::newest_epoch(m.state.kv()) {
                return;
            }
        }
        CoordinationMsg::Join { .. } | CoordinationMsg::Query(_) => {}
        _ => return,
    }
    if let Some(leader) = &mut m.leader {
        let waiting = &mut leader.coordinator.unconfirmed;
        waiting.drain(..waiting.len().saturating_sub(UNCONFIRMED_MAX));
        waiting.push_back((m.now, client, message));
    }
}

/// Replies to the messages that arrived before the latest confirmation of the leadership, and requests one for the rest.
/// Returns true if Raft may have new work.
pub(crate) fn serve_confirmed(m: &mut MetaServer, fx: &mut Effects) -> bool {
    let mut has_acted = false;
    let needs_confirmation = m.state.coordination().rules.node_leases_are_confirmed;
    while let Some(coordinator) = m.leader.as_mut().map(|l| &mut l.coordinator) {
        let is_confirmed = |arrived| m.leader_lease.covers(arrived, m.now) || !needs_confirmation;
        let Some((_, client, message)) = coordinator.unconfirmed.pop_front_if(|(at, ..)| is_confirmed(*at)) else {
            if !coordinator.unconfirmed.is_empty() && m.now >= coordinator.next_confirmation {
                coordinator.next_confirmation = m.now + CONFIRM_INTERVAL;
                m.confirm_leadership();
                return true;
            }
            break;
        };
        has_acted = true;
        match message {
            CoordinationMsg::Heartbeat { host, epoch, stamp, .. } => grant_lease(m, client, host, epoch, stamp, fx),
            CoordinationMsg::Join { identity, after, stamp } => join(m, client, identity, after, stamp, fx),
            CoordinationMsg::Query(query) => send(client, CoordinationMsg::Answer(queries::answer(m, query, fx)), fx),
            _ => {}
        }
    }
    has_acted
}

fn grant_lease(m: &mut MetaServer, client: Incarnation, host: HostId, epoch: Epoch, stamp: Nanos, fx: &mut Effects) {
    // A confirmed leader knows every epoch, unless the metadata was restored from before the first.
    if epoch > coordination::newest_epoch(m.state.kv()) {
        return send(client, CoordinationMsg::Ended(epoch), fx);
    }
    let (configured, mds) = (configured_timing(m), m.peers());
    let is_current = current_node(m, client, host, epoch, fx).is_some() && !crate::ha::is_abandoned(m, host);
    let Some(l) = m.leader.as_mut().filter(|_| is_current) else { return };
    if l.coordinator.liveness.renew(host, epoch, m.now) {
        let timing = l.coordinator.liveness.timing(configured, coordination::timing_bound(m.state.kv()));
        send(client, CoordinationMsg::Lease { term: l.term, host, epoch, stamp, timing, mds }, fx);
    }
}

fn join(m: &mut MetaServer, agent: Incarnation, identity: NodeIdentity, after: Epoch, stamp: Nanos, fx: &mut Effects) {
    let (state, timing) = (m.state.coordination(), configured_timing(m));
    let Some(liveness) = m.leader.as_ref().map(|l| &l.coordinator.liveness) else { return };
    let decision = match state.nodes.by_name(&identity.name) {
        _ if m.state.feature_level() < COORDINATION_LEVEL => Err(JoinRefusal::Level),
        _ if !identity.is_valid() => Err(JoinRefusal::Invalid),
        None if state.nodes.len() >= NODES_MAX => Err(JoinRefusal::TooManyNodes),
        None => Ok(0),
        Some((host, node)) if node.agent == agent && node.epoch > after => {
            let epoch = node.epoch;
            return grant_lease(m, agent, host, epoch, stamp, fx);
        }
        Some((_, node)) if node.is_fenced_by_operator => Err(JoinRefusal::Fenced),
        Some((_, node)) if node.state == NodeState::Fencing => Err(JoinRefusal::Fencing),
        Some((host, node)) if node.is_online() && liveness.is_responding(host, timing, m.now) => {
            Err(node.identity.addresses.first().map_or(JoinRefusal::PreviousLease, |a| JoinRefusal::NameInUse(*a)))
        }
        Some((host, node)) if node.is_online() && state.has_holdings(host) => Err(JoinRefusal::PreviousLease),
        Some((_, node)) => Ok(node.version),
    };
    match decision {
        Ok(version) => {
            _ = propose(m, CoordinationCommand::Join { identity, agent, version, timing, after }, OnApply::Nothing)
        }
        Err(refusal) => send(agent, CoordinationMsg::JoinRefused(refusal), fx),
    }
}

fn receive_positions(m: &mut MetaServer, host: HostId, epoch: Epoch, received: PerLane<u64>, fx: &mut Effects) {
    for lane in Lane::ALL {
        let Some(l) = &mut m.leader else { return };
        l.coordinator.streams.cursor(host, epoch, lane).on_heartbeat(received[lane]);
        l.coordinator.streams.push(&m.state, host, lane, fx);
        let received = received[lane];
        if received > coordination::stream(m.state.kv(), host, lane).trimmed {
            propose(m, CoordinationCommand::Trim { host, epoch, lane, received }, OnApply::Nothing);
        }
    }
}

fn receive_batch(m: &mut MetaServer, client: Incarnation, batch: Batch, fx: &mut Effects) {
    let Batch { host, epoch, lane, seq, received, .. } = batch;
    let is_current = current_node(m, client, host, epoch, fx).is_some();
    let Some(l) = m.leader.as_mut().filter(|_| is_current) else { return };
    let applied = coordination::stream(m.state.kv(), host, lane).applied;
    let is_new = l.coordinator.streams.cursor(host, epoch, lane).on_batch(seq, applied, received);
    l.coordinator.streams.push(&m.state, host, lane, fx);
    match lane {
        _ if !is_new && m.state.coordination().rules.batches_apply_once => {}
        Lane::Groups => propose_batch(m, batch, OnApply::Nothing),
        Lane::Locks => {
            l.coordinator.admission.enqueue(batch);
            propose_lock_batches(m);
        }
    }
}

fn propose_batch(m: &mut MetaServer, batch: Batch, then: OnApply) {
    let (host, epoch, lane) = (batch.host, batch.epoch, batch.lane);
    let ports = (m.setting_value(&GROUP_FIRST_PORT) as u16, m.setting_value(&GROUP_LAST_PORT) as u16);
    let command = CoordinationCommand::Requests { batch, ports, is_memory_full: capacity::is_memory_full(m) };
    if !propose(m, command, then)
        && let Some(l) = &mut m.leader
    {
        // A transfer of the leadership is under way. If it fails, the agent's next attempt has to count as new.
        l.coordinator.streams.cursor(host, epoch, lane).forget_proposal();
        if lane == Lane::Locks {
            l.coordinator.admission.finish();
        }
    }
}

fn propose_lock_batches(m: &mut MetaServer) {
    while let Some(batch) = m.leader.as_mut().and_then(|l| l.coordinator.admission.next()) {
        propose_batch(m, batch, OnApply::LockBatch);
    }
}

pub(crate) fn on_lock_batch_applied(m: &mut MetaServer) {
    m.leader.iter_mut().for_each(|l| l.coordinator.admission.finish());
    propose_lock_batches(m);
}

pub(crate) fn on_timing_bound_applied(m: &mut MetaServer) {
    m.leader.iter_mut().for_each(|l| l.coordinator.liveness.on_bound_applied());
}

/// Sends what an applied command has produced, and continues fences without waiting for the next sweep.
pub(crate) fn on_applied(m: &mut MetaServer, changes: &Changes, fx: &mut Effects) {
    for host in changes.hosts.iter().copied() {
        let (Some(l), Some(node)) = (&mut m.leader, m.state.coordination().nodes.get(host)) else { continue };
        if node.is_online() {
            Lane::ALL.into_iter().for_each(|lane| l.coordinator.streams.push(&m.state, host, lane, fx));
        } else {
            send(node.agent, CoordinationMsg::Ended(node.epoch), fx);
            fence::advance(m, host, fx);
        }
    }
    for incident in &changes.incidents {
        if m.leader.as_mut().is_some_and(|l| l.coordinator.incidents.take(m.now)) {
            m.record_event(incident.clone());
        }
    }
}

/// Declares silent nodes failed, and advances the fences.
pub(crate) fn sweep(m: &mut MetaServer, fx: &mut Effects) {
    if m.state.feature_level() < COORDINATION_LEVEL {
        return;
    }
    sessions::record_missing_origins(m);
    let (configured, bound) = (configured_timing(m), coordination::timing_bound(m.state.kv()));
    let state = m.state.coordination();
    let Some(coordinator) = m.leader.as_mut().map(|l| &mut l.coordinator).filter(|_| !state.nodes.is_empty()) else {
        return;
    };
    let tracked = || state.nodes.iter().filter(|(_, node)| node.is_online() || node.state == NodeState::Fencing);
    coordinator.liveness.track(tracked().map(|(host, node)| (host, node.epoch)), m.now);
    coordinator.streams.retain(|host, epoch| state.nodes.is_current(host, epoch));
    coordinator.finishing.retain(|host, _| state.nodes.get(*host).is_some_and(|node| node.state == NodeState::Fencing));
    let timing = if state.rules.timing_shrinks_late { bound } else { configured };
    let has_failed = |host| {
        !state.rules.fences_wait_for_leases && coordinator.liveness.is_disconnected(host)
            || coordinator.liveness.has_expired(host, timing, m.now)
    };
    let failed: Vec<_> = tracked()
        .filter(|(host, node)| node.is_online() && has_failed(*host))
        .map(|(host, node)| (host, node.version))
        .collect();
    let fencing: Vec<HostId> = tracked().filter(|(_, node)| !node.is_online()).map(|(host, _)| host).collect();
    if let Some(timing) = coordinator.liveness.next_bound(configured, bound, m.now)
        && !propose(m, CoordinationCommand::SetTimingBound(timing), OnApply::TimingBound)
    {
        on_timing_bound_applied(m);
    }
    for (host, version) in failed {
        let is_new = m.leader.as_ref().is_some_and(|l| !l.coordinator.liveness.is_condemned(host));
        if is_new && propose_change(m, host, version, NodeChange::Fail) {
            m.leader.iter_mut().for_each(|l| l.coordinator.liveness.condemn(host));
        }
    }
    fencing.into_iter().for_each(|host| fence::advance(m, host, fx));
}
