//! The leader's side of nodes, service groups and the lock manager: it grants node leases, detects failures, proposes the
//! agents' requests and delivers the notices. See `docs/internals/protocols/coordination.md`.

mod fence;
mod liveness;
mod queries;
mod streams;

use crate::capacity;
use crate::context::Context;
use crate::fences::Fences;
use crate::ha::Watchers;
use crate::leases::Leases;
use crate::log::{OnApply, RaftLog};
use crate::members::Members;
use crate::sessions::Sessions;
use crate::volumes::EventBudget;
use fence::Coverage;
use host::node::Effects;
use liveness::Liveness;
use meta_state::coordination::{Changes, CoordinationCommand, Node, NodeChange};
use meta_state::{Command, State, coordination};
use std::collections::{BTreeMap, VecDeque};
use streams::{Admission, Streams};
use types::{Incarnation, Nanos, NodeId};
use wire::coordination::query::NodeState;
use wire::coordination::{
    Batch, COORDINATION_LEVEL, Channel, CoordinationMsg, Epoch, HostId, JoinRefusal, NODE_RECOVERY_LEVEL, NODES_MAX,
    NodeIdentity, PerChannel, Predecessor, Timing,
};
use wire::hello::Features;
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
    coverage: Coverage,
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

/// Serves the agents, and the operators' requests about them.
pub(crate) struct NodeHandler<'a> {
    pub cx: &'a Context,
    pub log: &'a mut RaftLog,
    pub members: &'a Members,
    pub sessions: &'a Sessions,
    pub leases: &'a mut Leases,
    pub fences: &'a mut Fences,
    pub watchers: &'a Watchers,
    pub coordinator: &'a mut Coordinator,
}

impl NodeHandler<'_> {
    pub fn handle(&mut self, client: Incarnation, message: CoordinationMsg, fx: &mut Effects) {
        match message {
            _ if !self.cx.is_leader() => {
                return send(client, CoordinationMsg::NotLeader { mds: self.members.addresses(self.cx) }, fx);
            }
            CoordinationMsg::Batch(batch) => return self.receive_batch(client, batch, fx),
            CoordinationMsg::Leave { host, epoch } => {
                if let Some(node) = self.current_node(client, host, epoch, fx) {
                    self.propose_change(host, node.version, NodeChange::Leave);
                }
                return;
            }
            CoordinationMsg::Heartbeat { host, epoch, received, .. } => {
                if self.current_node(client, host, epoch, fx).is_some() {
                    self.receive_positions(host, epoch, received, fx);
                } else if epoch <= coordination::newest_epoch(self.cx.state.kv()) {
                    return;
                }
            }
            CoordinationMsg::Join { .. } | CoordinationMsg::Succeed { .. } | CoordinationMsg::Query(_) => {}
            _ => return,
        }
        let waiting = &mut self.coordinator.unconfirmed;
        waiting.drain(..waiting.len().saturating_sub(UNCONFIRMED_MAX));
        waiting.push_back((self.cx.now, client, message));
    }

    /// Replies to the messages that arrived before the latest confirmation of the leadership, and requests one for the rest.
    /// Returns true if Raft may have new work.
    pub fn serve_confirmed(&mut self, fx: &mut Effects) -> bool {
        let mut has_acted = false;
        let needs_confirmation = self.cx.state.coordination().rules.node_leases_are_confirmed;
        loop {
            let coordinator = &mut *self.coordinator;
            let is_confirmed = |arrived| self.log.was_leader_at(self.cx, arrived) || !needs_confirmation;
            let Some((_, client, message)) = coordinator.unconfirmed.pop_front_if(|(at, ..)| is_confirmed(*at)) else {
                if !coordinator.unconfirmed.is_empty() && self.cx.now >= coordinator.next_confirmation {
                    coordinator.next_confirmation = self.cx.now + CONFIRM_INTERVAL;
                    self.log.confirm_leadership(self.cx);
                    return true;
                }
                break;
            };
            has_acted = true;
            match message {
                CoordinationMsg::Heartbeat { host, epoch, stamp, .. } => {
                    self.grant_lease(client, host, epoch, stamp, fx)
                }
                CoordinationMsg::Join { identity, after, stamp } => self.join(client, identity, after, stamp, None, fx),
                CoordinationMsg::Succeed { identity, after, stamp, predecessor } => {
                    self.join(client, identity, after, stamp, Some(predecessor), fx)
                }
                CoordinationMsg::Query(query) => send(client, CoordinationMsg::Answer(self.answer(query, fx)), fx),
                _ => {}
            }
        }
        has_acted
    }

    fn grant_lease(&mut self, client: Incarnation, host: HostId, epoch: Epoch, stamp: Nanos, fx: &mut Effects) {
        // A confirmed leader knows every epoch, unless the metadata was restored from before the first.
        if epoch > coordination::newest_epoch(self.cx.state.kv()) {
            return send(client, CoordinationMsg::Ended(epoch), fx);
        }
        let (configured, mds) = (self.configured_timing(), self.members.addresses(self.cx));
        let is_current =
            self.current_node(client, host, epoch, fx).is_some() && !self.watchers.is_abandoned(self.cx, host);
        if is_current && self.coordinator.liveness.renew(host, epoch, self.cx.now) {
            let timing = self.coordinator.liveness.timing(configured, coordination::timing_bound(self.cx.state.kv()));
            send(client, CoordinationMsg::Lease { term: self.cx.term(), host, epoch, stamp, timing, mds }, fx);
        }
    }

    /// `exited` is the predecessor whose processes the agent has found to be gone.
    fn join(
        &mut self,
        agent: Incarnation,
        identity: NodeIdentity,
        after: Epoch,
        stamp: Nanos,
        exited: Option<Predecessor>,
        fx: &mut Effects,
    ) {
        let (state, timing) = (self.cx.state.coordination(), self.configured_timing());
        let liveness = &self.coordinator.liveness;
        let can_succeed = self.cx.state.feature_level() >= NODE_RECOVERY_LEVEL
            && (exited.is_some() || self.cx.client_supports(agent, Features::NODE_RECOVERY));
        let known = state.nodes.by_name(&identity.name);
        let previous =
            known.filter(|(host, _)| can_succeed && state.has_holdings(*host) && !liveness.is_condemned(*host));
        // Any other holder may have passed its connection on to processes that the agent does not know.
        let is_gateway = |space: &str| space.starts_with(scsi::LOCKSPACE_PREFIX);
        let previous = previous.filter(|(host, _)| state.programs_stand_by(self.cx.state.kv(), *host, is_gateway));
        let expected = previous.and_then(|_| state.predecessor(self.cx.state.kv(), &identity));
        let decision = match known {
            _ if self.cx.state.feature_level() < COORDINATION_LEVEL => Err(JoinRefusal::Level),
            _ if !identity.is_valid() => Err(JoinRefusal::Invalid),
            None if state.nodes.len() >= NODES_MAX => Err(JoinRefusal::TooManyNodes),
            None => Ok(0),
            Some((host, node)) if node.agent == agent && node.epoch > after => {
                let epoch = node.epoch;
                return self.grant_lease(agent, host, epoch, stamp, fx);
            }
            Some((_, node)) if node.is_fenced_by_operator => Err(JoinRefusal::Fenced),
            // The agent repeats its request.
            Some((host, node)) if self.may_readmit(host, node) => {
                self.propose_change(host, node.version, NodeChange::Readmit);
                return;
            }
            Some((_, node)) if node.state == NodeState::Fencing => Err(JoinRefusal::Fencing),
            // The agent's proof counts for more than a last heartbeat that was handled late.
            Some((_, node)) if exited.is_some() && exited == expected => {
                let predecessor = expected.expect("it equals the one that has exited");
                let command = CoordinationCommand::Succeed { identity, agent, version: node.version, predecessor };
                self.propose(command, OnApply::Nothing);
                return;
            }
            Some((host, node)) if node.is_online() && liveness.is_responding(host, timing, self.cx.now) => {
                Err(node.identity.addresses.first().map_or(JoinRefusal::PreviousLease, |a| JoinRefusal::NameInUse(*a)))
            }
            Some((host, node)) if node.is_online() && state.has_holdings(host) => Err(JoinRefusal::PreviousLease),
            Some((_, node)) => Ok(node.version),
        };
        match decision {
            Ok(_) if exited.is_some() => send(agent, CoordinationMsg::JoinRefused(JoinRefusal::PreviousLease), fx),
            Ok(version) => {
                let command = CoordinationCommand::Join { identity, agent, version, timing, after };
                self.propose(command, OnApply::Nothing);
            }
            Err(refusal) => {
                if expected.is_none() || refusal != JoinRefusal::PreviousLease {
                    send(agent, CoordinationMsg::JoinRefused(refusal), fx);
                }
                if let Some(predecessor) = expected {
                    send(agent, CoordinationMsg::Predecessor(predecessor), fx);
                }
            }
        }
    }

    fn receive_positions(&mut self, host: HostId, epoch: Epoch, received: PerChannel<u64>, fx: &mut Effects) {
        for channel in Channel::ALL {
            self.coordinator.streams.cursor(host, epoch, channel).on_heartbeat(received[channel]);
            self.coordinator.streams.push(&self.cx.state, host, channel, fx);
            let received = received[channel];
            if received > coordination::stream(self.cx.state.kv(), host, channel).trimmed {
                self.propose(CoordinationCommand::Trim { host, epoch, channel, received }, OnApply::Nothing);
            }
        }
    }

    fn receive_batch(&mut self, client: Incarnation, batch: Batch, fx: &mut Effects) {
        let Batch { host, epoch, channel, seq, received, .. } = batch;
        if self.current_node(client, host, epoch, fx).is_none() {
            return;
        }
        let applied = coordination::stream(self.cx.state.kv(), host, channel).applied;
        let is_new = self.coordinator.streams.cursor(host, epoch, channel).on_batch(seq, applied, received);
        self.coordinator.streams.push(&self.cx.state, host, channel, fx);
        match channel {
            _ if !is_new && self.cx.state.coordination().rules.batches_apply_once => {}
            Channel::Groups => self.propose_batch(batch, OnApply::Nothing),
            Channel::Locks => {
                self.coordinator.admission.enqueue(batch);
                self.propose_lock_batches();
            }
        }
    }

    fn propose_batch(&mut self, batch: Batch, then: OnApply) {
        let (host, epoch, channel) = (batch.host, batch.epoch, batch.channel);
        let ports = (self.cx.setting(&GROUP_FIRST_PORT) as u16, self.cx.setting(&GROUP_LAST_PORT) as u16);
        let command = CoordinationCommand::Requests { batch, ports, is_memory_full: capacity::is_memory_full(self.cx) };
        if !self.propose(command, then) {
            // A transfer of the leadership is under way. If it fails, the agent's next attempt has to count as new.
            self.coordinator.streams.cursor(host, epoch, channel).forget_proposal();
            if channel == Channel::Locks {
                self.coordinator.admission.finish();
            }
        }
    }

    fn propose_lock_batches(&mut self) {
        while let Some(batch) = self.coordinator.admission.next() {
            self.propose_batch(batch, OnApply::LockBatch);
        }
    }

    pub fn on_lock_batch_applied(&mut self) {
        self.coordinator.admission.finish();
        self.propose_lock_batches();
    }

    pub fn on_timing_bound_applied(&mut self) {
        self.coordinator.liveness.on_bound_applied();
    }

    /// Sends what an applied command has produced, and continues fences without waiting for the next sweep.
    pub fn on_applied(&mut self, changes: &Changes, fx: &mut Effects) {
        for host in changes.hosts.iter().copied() {
            let Some(node) = self.cx.state.coordination().nodes.get(host) else { continue };
            if node.is_online() {
                Channel::ALL
                    .into_iter()
                    .for_each(|channel| self.coordinator.streams.push(&self.cx.state, host, channel, fx));
            } else {
                send(node.agent, CoordinationMsg::Ended(node.epoch), fx);
                self.advance_fence(host, fx);
            }
        }
        for incident in &changes.incidents {
            if self.coordinator.incidents.admit(self.cx.now) {
                self.log.record_event(self.cx, incident.clone());
            }
        }
    }

    /// Declares silent nodes failed, and advances the fences.
    pub fn sweep(&mut self, fx: &mut Effects) {
        if self.cx.state.feature_level() < COORDINATION_LEVEL || self.cx.state.coordination().nodes.is_empty() {
            return;
        }
        let (configured, bound) = (self.configured_timing(), coordination::timing_bound(self.cx.state.kv()));
        let state = self.cx.state.coordination();
        let coordinator = &mut *self.coordinator;
        let tracked = || state.nodes.iter().filter(|(_, node)| node.is_online() || node.state == NodeState::Fencing);
        coordinator.liveness.track(tracked().map(|(host, node)| (host, node.epoch)), self.cx.now);
        coordinator.streams.retain(|host, epoch| state.nodes.is_current(host, epoch));
        coordinator
            .finishing
            .retain(|host, _| state.nodes.get(*host).is_some_and(|node| node.state == NodeState::Fencing));
        let timing = if state.rules.timing_shrinks_late { bound } else { configured };
        let has_failed = |host| {
            !state.rules.fences_wait_for_leases && coordinator.liveness.is_disconnected(host)
                || coordinator.liveness.has_expired(host, timing, self.cx.now)
        };
        let failed: Vec<_> = tracked()
            .filter(|(host, node)| node.is_online() && has_failed(*host))
            .map(|(host, node)| (host, node.version))
            .collect();
        let fencing: Vec<HostId> = tracked().filter(|(_, node)| !node.is_online()).map(|(host, _)| host).collect();
        if let Some(timing) = coordinator.liveness.next_bound(configured, bound, self.cx.now)
            && !self.propose(CoordinationCommand::SetTimingBound(timing), OnApply::TimingBound)
        {
            self.on_timing_bound_applied();
        }
        let change =
            if self.cx.state.feature_level() < NODE_RECOVERY_LEVEL { NodeChange::Fail } else { NodeChange::Expire };
        for (host, version) in failed {
            let is_new = !self.coordinator.liveness.is_condemned(host);
            if is_new && self.propose_change(host, version, change) {
                self.coordinator.liveness.condemn(host);
            }
        }
        fencing.into_iter().for_each(|host| self.advance_fence(host, fx));
    }

    fn propose(&mut self, command: CoordinationCommand, then: OnApply) -> bool {
        self.log.propose(self.cx, &Command::Coordination { command, time: self.cx.wall_time() }, then)
    }

    fn propose_change(&mut self, host: HostId, version: u64, change: NodeChange) -> bool {
        self.propose(CoordinationCommand::ChangeNode { host, version, change }, OnApply::Nothing)
    }

    fn configured_timing(&self) -> Timing {
        Timing(self.cx.setting(&FAILOVER_BUDGET) as u32)
    }

    /// Returns the node if `client` is its agent in this epoch. Otherwise tells the client if the epoch is over, which is a
    /// committed fact that even a deposed leader may report.
    fn current_node(&self, client: Incarnation, host: HostId, epoch: Epoch, fx: &mut Effects) -> Option<Node> {
        let nodes = &self.cx.state.coordination().nodes;
        if !nodes.is_current(host, epoch) && epoch <= coordination::newest_epoch(self.cx.state.kv()) {
            send(client, CoordinationMsg::Ended(epoch), fx);
        }
        nodes.get(host).filter(|node| node.is_online() && (node.epoch, node.agent) == (epoch, client)).cloned()
    }
}
