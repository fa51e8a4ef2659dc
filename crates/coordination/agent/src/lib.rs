//! The host agent as a state machine. It holds the node's lease, and connects the host's programs to the cluster's service
//! groups and lock manager. See `docs/internals/protocols/coordination.md`.
//!
//! The caller drives an [`Agent`] as a [`Node`], passes it the programs' connections and messages, and sends them what
//! [`Agent::take_output`] returns.
#![forbid(unsafe_code)]

mod leader;
mod programs;
mod stream;

use host::node::{Effects, Input, Node};
use leader::LeaderLink;
use programs::Programs;
use stream::Stream;
use types::{Incarnation, MdsId, Nanos, NodeId};
use wire::Msg;
use wire::coordination::local::{FromAgent, Lease, ToAgent};
use wire::coordination::{
    Channel, CoordinationMsg, Epoch, HostId, JoinRefusal, NodeIdentity, PerChannel, Predecessor, ProgramId, Timing,
};
use wire::hello::Features;

/// How long programs get to disconnect when the agent stops or the node's epoch has ended.
pub const DRAIN_TIMEOUT: Nanos = Nanos::from_secs(10);
/// How long a stopping agent without programs tries to leave the cluster.
const LEAVE_TIMEOUT: Nanos = Nanos::from_secs(3);
/// An unanswered join is reported after this long.
const SILENCE: Nanos = Nanos::from_secs(2);
/// A new agent reports resources that have not stopped only after this long, because it may be about to adopt them.
const SUCCESSION: Nanos = Nanos::from_secs(1);

marks::switches! {
    /// The agent's safety rules. All are on in production; the simulator disables one at a time.
    AgentRules {
    /// A lease runs from the sending of the heartbeat, not from the arrival of the reply.
    leases_start_when_sent,
    /// Deliveries are passed on once each, and in order.
    deliveries_are_ordered,
    /// A program keeps its locks until it has disconnected, or until its lease has expired if it was cut off.
    evictions_wait_for_leases,
    }
}

#[derive(Clone, Debug)]
pub struct AgentConfig {
    /// Identifies this process. Must be chosen at random.
    pub incarnation: Incarnation,
    pub identity: NodeIdentity,
    /// The metadata servers to try first.
    pub mds: Vec<MdsId>,
    pub rules: AgentRules,
}

/// Counters and gauges for monitoring.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct AgentStats {
    pub programs: usize,
    pub requests: u64,
    /// How often the node has joined.
    pub epochs: u64,
    /// How often its programs had to stop because the lease was not renewed in time.
    pub suspensions: u64,
}

/// Whether the node may join, and so regain the storage after a fence.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Clearance {
    Granted,
    /// The caller has yet to find out.
    Pending,
    Refused(String),
}

/// One epoch of the node.
#[derive(Debug)]
struct Membership {
    host: HostId,
    epoch: Epoch,
    timing: Timing,
    lease: Lease,
    is_suspended: bool,
    streams: PerChannel<Stream>,
}

#[derive(Debug)]
enum Phase {
    Joining {
        since: Nanos,
    },
    Member(Box<Membership>),
    /// The epoch has ended. The node rejoins once its programs have disconnected.
    Draining {
        until: Nanos,
    },
    Stopped {
        has_left: bool,
    },
}

pub struct Agent {
    config: AgentConfig,
    started: Nanos,
    now: Nanos,
    phase: Phase,
    /// The latest epoch that is known to have ended.
    ended: Epoch,
    leader: LeaderLink,
    /// When a leader last replied.
    heard: Nanos,
    programs: Programs,
    /// Set once the agent is asked to stop: the time at which it gives up leaving cleanly.
    stop_by: Option<Nanos>,
    /// A join may have been accepted. Stopping now would leave a member that never responds.
    is_join_pending: bool,
    /// Why the node is not a member.
    obstacle: Option<String>,
    clearance: Clearance,
    /// What an earlier agent has left behind, and whether its processes are known to have exited.
    predecessor: Option<(Predecessor, bool)>,
    stats: AgentStats,
}

impl Agent {
    pub fn new(config: AgentConfig, now: Nanos) -> Agent {
        Agent {
            leader: LeaderLink::new(config.mds.clone()),
            programs: Programs::default(),
            config,
            started: now,
            heard: now,
            now,
            phase: Phase::Joining { since: now },
            ended: Epoch(0),
            stop_by: None,
            is_join_pending: false,
            obstacle: None,
            clearance: Clearance::Granted,
            predecessor: None,
            stats: AgentStats::default(),
        }
    }

    pub fn name(&self) -> &str {
        &self.config.identity.name
    }

    fn membership(&self) -> Option<&Membership> {
        if let Phase::Member(membership) = &self.phase { Some(membership) } else { None }
    }

    /// The node's id and epoch, while it is a member.
    pub fn member_as(&self) -> Option<(HostId, Epoch)> {
        self.membership().map(|membership| (membership.host, membership.epoch))
    }

    pub fn lease(&self) -> Option<Lease> {
        self.membership().map(|membership| membership.lease)
    }

    /// Why the node is not a member, if that is known.
    pub fn obstacle(&self) -> Option<&str> {
        self.obstacle.as_deref()
    }

    /// It has no effect on a member until its epoch has ended.
    pub fn set_clearance(&mut self, clearance: Clearance) {
        self.clearance = clearance;
    }

    /// The earlier agent that this one can succeed, once the caller has confirmed that it ran on this host, and that it
    /// and its processes have exited.
    pub fn unconfirmed_predecessor(&self) -> Option<&Predecessor> {
        self.predecessor.as_ref().filter(|(_, is_confirmed)| !is_confirmed).map(|(predecessor, _)| predecessor)
    }

    pub fn confirm_predecessor(&mut self) {
        self.predecessor.iter_mut().for_each(|(_, is_confirmed)| *is_confirmed = true);
    }

    pub fn stats(&self) -> AgentStats {
        AgentStats { programs: self.programs.connected(), ..self.stats }
    }

    /// Returns the metadata servers with their addresses, once after each change.
    pub fn new_metadata_servers(&mut self) -> Option<Vec<(MdsId, String)>> {
        self.leader.take_changed_servers()
    }

    /// How long no leader has replied.
    pub fn silence(&self) -> Nanos {
        self.now.since(self.heard)
    }

    /// Also tries these metadata servers, at these addresses.
    pub fn add_metadata_servers(&mut self, servers: Vec<(MdsId, String)>, fx: &mut Effects) {
        self.leader.on_discovery(servers, fx);
    }

    /// Registers a program's connection. The caller must call [`Node::settle`] after this and the following methods.
    pub fn connect(&mut self, pid: u32) -> ProgramId {
        self.programs.connect(pid)
    }

    pub fn receive(&mut self, program: ProgramId, message: ToAgent) {
        match message {
            ToAgent::Hello { version } => {
                let refusal = self.stop_by.map(|_| "the agent is stopping");
                self.programs.hello(program, version, refusal, self.obstacle.as_deref());
            }
            ToAgent::WatchLease => self.programs.watch_lease(program),
            ToAgent::Evictable => self.programs.allow_eviction(program),
            ToAgent::Request { number, op } => {
                if let Phase::Member(membership) = &mut self.phase
                    && let Some(request) = self.programs.request(program, number, op)
                {
                    self.stats.requests += 1;
                    membership.streams[request.op.channel()].push(request);
                }
            }
        }
    }

    /// Whether the program has so many unanswered requests that the caller should stop reading from it.
    pub fn is_congested(&self, program: ProgramId) -> bool {
        self.programs.is_congested(program)
    }

    /// Handles a program that has closed its connection. Its locks and memberships are released.
    pub fn disconnect(&mut self, program: ProgramId) {
        self.programs.remove(program, Nanos::ZERO);
    }

    /// Handles a program whose connection the caller has closed. It may still rely on its lease.
    pub fn evict(&mut self, program: ProgramId) {
        let lease = self.lease().filter(|_| self.config.rules.evictions_wait_for_leases);
        self.programs.remove(program, lease.unwrap_or_default().expires);
    }

    pub fn take_output(&mut self) -> Vec<(ProgramId, FromAgent)> {
        self.programs.take_output()
    }

    /// Asks the programs to disconnect, and then leaves the cluster.
    pub fn stop(&mut self, now: Nanos) {
        if self.stop_by.is_none() {
            self.stop_by = Some(now + DRAIN_TIMEOUT + LEAVE_TIMEOUT);
            self.programs.announce_stop();
        }
    }

    /// Gives the programs of a stopping agent their full time again.
    pub fn postpone_stop(&mut self, now: Nanos) {
        if !self.programs.is_empty() {
            self.stop_by = self.stop_by.map(|_| now + DRAIN_TIMEOUT + LEAVE_TIMEOUT);
        }
    }

    /// The number of programs that are connected, or whose locks and memberships have yet to be released.
    pub fn remaining_programs(&self) -> usize {
        self.programs.len()
    }

    pub fn is_stopping(&self) -> bool {
        self.stop_by.is_some()
    }

    /// Once the agent has stopped: whether the node is known to hold nothing any more.
    pub fn has_left(&self) -> Option<bool> {
        if let Phase::Stopped { has_left } = self.phase { Some(has_left) } else { None }
    }

    fn report(&mut self, obstacle: String, fx: &mut Effects) {
        if matches!(self.phase, Phase::Joining { .. }) && self.obstacle.as_ref() != Some(&obstacle) {
            fx.log.push(format!("node {} is waiting to join: {obstacle}", self.name()));
            self.programs.announce_obstacle(&obstacle);
            self.obstacle = Some(obstacle);
        }
    }

    fn on_message(&mut self, from: MdsId, message: CoordinationMsg, fx: &mut Effects) {
        if !matches!(message, CoordinationMsg::NotLeader { .. }) {
            self.heard = self.now;
        }
        match message {
            CoordinationMsg::Lease { term, host, epoch, stamp, timing, mds } if epoch > self.ended => {
                let is_new_leader = self.leader.on_lease(from, term, stamp, mds, fx);
                let start = if self.config.rules.leases_start_when_sent { stamp.min(self.now) } else { self.now };
                let lease = Lease { stop_at: start + timing.stop_after(), expires: start + timing.lease() };
                self.on_lease(host, epoch, timing, lease, is_new_leader, fx);
            }
            CoordinationMsg::Deliveries { epoch, channel, applied, skipped, deliveries } => {
                let Phase::Member(membership) = &mut self.phase else { return };
                if membership.epoch == epoch {
                    let stream = &mut membership.streams[channel];
                    for (program, notice) in stream.on_deliveries(applied, skipped, deliveries, self.config.rules) {
                        stream.push_all(self.programs.notify(program, channel, notice));
                    }
                }
            }
            CoordinationMsg::Ended(epoch) => self.on_ended(epoch, fx),
            CoordinationMsg::JoinRefused(refusal) => {
                if let Phase::Joining { since } = &mut self.phase {
                    (*since, self.is_join_pending) = (self.now, false);
                    self.leader.slow_down(self.now);
                }
                let was_succeeding = self.predecessor.take().is_some() && refusal == JoinRefusal::PreviousLease;
                if !was_succeeding && !matches!(self.clearance, Clearance::Refused(_)) {
                    self.report(refusal.to_string(), fx);
                }
            }
            CoordinationMsg::Predecessor(predecessor) => {
                let Phase::Joining { since } = &mut self.phase else { return };
                (*since, self.is_join_pending) = (self.now, false);
                match &self.predecessor {
                    Some((known, true)) if *known == predecessor => {}
                    Some((known, false)) if *known == predecessor => {
                        self.report(JoinRefusal::PreviousLease.to_string(), fx)
                    }
                    _ => self.predecessor = Some((predecessor, false)),
                }
            }
            CoordinationMsg::NotLeader { mds } => self.leader.on_not_leader(from, mds, fx),
            _ => {}
        }
    }

    fn on_lease(
        &mut self,
        host: HostId,
        epoch: Epoch,
        timing: Timing,
        lease: Lease,
        is_new_leader: bool,
        fx: &mut Effects,
    ) {
        match &mut self.phase {
            // A lease that has already run out would only make the first programs stop.
            Phase::Joining { .. } if self.now < lease.stop_at => {
                fx.log.push(format!("node {} has joined the cluster with id {host} and epoch {epoch}", self.name()));
                let streams = PerChannel::default();
                self.predecessor = None;
                self.phase =
                    Phase::Member(Box::new(Membership { host, epoch, timing, lease, is_suspended: false, streams }));
                (self.obstacle, self.is_join_pending, self.stats.epochs) = (None, false, self.stats.epochs + 1);
            }
            Phase::Member(membership) if membership.epoch == epoch => {
                if lease.expires > membership.lease.expires {
                    membership.lease = lease;
                }
                membership.timing = timing;
                membership.streams.0.iter_mut().filter(|_| is_new_leader).for_each(Stream::resend_now);
            }
            _ => {}
        }
    }

    fn on_ended(&mut self, epoch: Epoch, fx: &mut Effects) {
        if matches!(self.phase, Phase::Joining { .. }) {
            self.ended = self.ended.max(epoch);
        } else if self.member_as().is_some_and(|(_, current)| current == epoch) {
            let reason =
                format!("node {} was declared failed or was fenced, and has lost its locks and groups", self.name());
            fx.log.extend((self.stop_by.is_none() || self.programs.connected() > 0).then(|| reason.clone()));
            self.programs.end_epoch(&reason);
            (self.ended, self.phase) = (epoch, Phase::Draining { until: self.now + DRAIN_TIMEOUT });
        }
    }

    fn join(&mut self, since: Nanos, fx: &mut Effects) {
        let (now, after) = (self.now, self.ended);
        let refusal = if let Clearance::Refused(reason) = &self.clearance { Some(reason.clone()) } else { None };
        let confirmed = self.predecessor.as_ref().filter(|(_, is_confirmed)| *is_confirmed).map(|(known, _)| known);
        let (identity, sent) = (|| self.config.identity.clone(), fx.send.len());
        // Without a clearance, the agent can only continue a membership that has not ended.
        let message = || match confirmed.cloned().or(refusal.as_ref().map(|_| Predecessor::default())) {
            Some(predecessor) => CoordinationMsg::Succeed { identity: identity(), after, stamp: now, predecessor },
            None => CoordinationMsg::Join { identity: identity(), after, stamp: now },
        };
        self.leader.send_if_due(now, message, fx);
        self.is_join_pending |= fx.send.len() > sent && (refusal.is_none() || confirmed.is_some());
        match refusal {
            Some(reason) if self.predecessor.is_none() && now.since(self.started) >= SUCCESSION => {
                self.report(reason, fx)
            }
            None if now.since(since) >= SILENCE => self.report(self.leader.explain_silence().into(), fx),
            _ => {}
        }
    }

    fn run_membership(&mut self, fx: &mut Effects) {
        let (Phase::Member(membership), now) = (&mut self.phase, self.now) else { return };
        let Membership { host, epoch, timing, lease, .. } = **membership;
        let is_suspended = now >= lease.stop_at;
        if std::mem::replace(&mut membership.is_suspended, is_suspended) != is_suspended {
            self.stats.suspensions += u64::from(is_suspended);
            fx.log.push(match is_suspended {
                true => "no metadata leader has renewed the node's lease; its programs must stop until one does".into(),
                false => "the node's lease was renewed".into(),
            });
        }
        self.programs.serve(host, &self.config.identity.name, lease, now);
        for pid in self.programs.evict_unresponsive(now) {
            fx.log
                .push(format!("process {pid} has not responded for a whole lease, and has lost its locks and groups"));
        }
        for request in self.programs.due_exits(now) {
            membership.streams[request.op.channel()].push(request);
        }
        for channel in Channel::ALL {
            if let Some(leader) = self.leader.known()
                && let Some(batch) = membership.streams[channel].next_batch(host, epoch, channel, now)
            {
                fx.send.push((leader, CoordinationMsg::Batch(batch).into()));
            }
        }
        let is_leaving = self.stop_by.is_some() && self.programs.is_empty();
        let is_urgent = membership.streams.0.iter().any(Stream::needs_confirmation);
        if is_leaving {
            self.leader.send_if_due(now, || CoordinationMsg::Leave { host, epoch }, fx);
        } else if self.leader.is_heartbeat_due(now, timing) || is_urgent {
            let received = PerChannel(membership.streams.0.each_mut().map(Stream::confirm));
            self.leader.send_heartbeat(
                now,
                timing,
                CoordinationMsg::Heartbeat { host, epoch, stamp: now, received },
                fx,
            );
        }
    }
}

impl Node for Agent {
    fn id(&self) -> NodeId {
        NodeId::Client(self.config.incarnation)
    }

    fn connected(&mut self, peer: NodeId, features: Features) {
        self.leader.is_outdated = matches!(peer, NodeId::Mds(_)) && !features.contains(Features::COORDINATION);
    }

    fn input(&mut self, now: Nanos, input: Input, fx: &mut Effects) {
        self.now = self.now.max(now);
        match input {
            Input::Message(NodeId::Mds(from), Msg::Coordination(message)) => self.on_message(from, *message, fx),
            Input::Reset(NodeId::Mds(mds)) => self.leader.on_reset(mds),
            _ => {}
        }
    }

    fn settle(&mut self, now: Nanos, fx: &mut Effects) {
        self.now = self.now.max(now);
        let now = self.now;
        if self.programs.is_empty() {
            self.stop_by = self.stop_by.map(|limit| limit.min(now + LEAVE_TIMEOUT));
        }
        if matches!(self.phase, Phase::Draining { until } if now >= until || !self.programs.has_closing()) {
            self.phase = Phase::Joining { since: now };
        }
        match self.phase {
            Phase::Joining { .. } if self.stop_by.is_some_and(|limit| now >= limit || !self.is_join_pending) => {
                self.phase = Phase::Stopped { has_left: true };
            }
            Phase::Member(_) if self.stop_by.is_some_and(|limit| now >= limit) => {
                self.phase = Phase::Stopped { has_left: false };
            }
            Phase::Member(_) => self.run_membership(fx),
            Phase::Joining { .. } if self.clearance == Clearance::Pending => {}
            Phase::Joining { since } => self.join(since, fx),
            Phase::Draining { .. } | Phase::Stopped { .. } => {}
        }
    }

    fn deadline(&self) -> Nanos {
        match &self.phase {
            Phase::Joining { .. } => self.leader.next_retry(),
            Phase::Member(membership) => {
                let is_leaving = self.stop_by.is_some() && self.programs.is_empty();
                let next =
                    if is_leaving { self.leader.next_retry() } else { self.leader.next_heartbeat(membership.timing) };
                let resends =
                    membership.streams.0.iter().filter(|_| self.leader.known().is_some()).map(Stream::deadline);
                resends.chain(self.stop_by).fold(next, Nanos::min)
            }
            Phase::Draining { until } => *until,
            Phase::Stopped { .. } => Nanos::NEVER,
        }
    }
}
