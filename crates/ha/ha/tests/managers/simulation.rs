//! Real managers and a real metadata state, with a model of the leader, the leases, the guards and the agents.
//!
//! Faults mostly strike while orders are open. The run fails if a resource is active twice, if a guard leaves one behind,
//! if a stale start is carried out, or if the cluster does not reach its configuration once the faults have ended.

use crate::configuration::{SERVICES, parse};
use ha::documents::{Job, OrderId, Outcome, Request, encode};
use ha::work::{Call, CallId, CallResult, Fence};
use ha::{HaRules, Manager, ManagerConfig, View, Work};
use ha_policy::Operation;
use ha_policy::model::{AgentClass, Task};
use host::node::{Effects, Input, Node as _};
use meta_state::coordination::{CoordinationCommand, HaCommand, NodeChange};
use meta_state::{Command, State};
use std::collections::{BTreeMap, BTreeSet};
use types::rng::Rng;
use types::{ClusterId, Incarnation, Layout, MdsId, Nanos, NodeId};
use wire::Msg;
use wire::coordination::{BootId, Epoch, HostId, NODE_RECOVERY_LEVEL, NodeIdentity, Timing};
use wire::ha::{Edit, HaMsg, NodeState, Revision};

/// All times are in milliseconds.
const STEP: u64 = 20;
const FAULTS_END: u64 = 60_000;
const END: u64 = 150_000;
/// A guard begins to stop after `LEASE - STOP_TIME`, and has finished when the lease expires.
const LEASE: u64 = 3000;
const STOP_TIME: u64 = 600;
const NODES: usize = 4;

pub type Counts = BTreeMap<&'static str, u64>;

enum Event {
    ToLeader(MdsId, Incarnation, HaMsg),
    ToManager(MdsId, Incarnation, HaMsg),
    Commit(Option<MdsId>, HaCommand),
    CallEnds(Incarnation, CallId, Box<Call>),
    FenceEnds(Incarnation, CallId, Fence),
    FinishFence(usize),
}

#[derive(Default)]
struct Host {
    manager: Option<(Incarnation, Manager)>,
    started: u64,
    /// The time at which the guard has stopped what the ledger lists.
    teardown: Option<u64>,
    ledger: BTreeSet<String>,
    /// The resources that can write to their storage.
    active: BTreeSet<String>,
    /// The resources that a live migration is bringing here.
    incoming: BTreeSet<String>,
    /// The latest heartbeat that the leader has answered.
    renewed: u64,
    off_until: u64,
    cut_until: u64,
    frozen_until: u64,
    seen_order: OrderId,
}

struct Simulation {
    rng: Rng,
    /// Divides the rate of faults and delays.
    calm: u64,
    rules: HaRules,
    level: u16,
    now: u64,
    is_traced: bool,
    state: State,
    view: View,
    /// The leader, and the time from which it leads.
    leader: (MdsId, u64),
    watchers: BTreeMap<Incarnation, Revision>,
    events: BTreeMap<(u64, u64), Event>,
    hosts: [Host; NODES],
    words: BTreeSet<String>,
    stale_starts: BTreeSet<OrderId>,
    counts: Counts,
    documents: Vec<(&'static str, Vec<u8>)>,
}

fn name(host: usize) -> String {
    format!("n{host}")
}

fn index(name: &str) -> usize {
    name[1..].parse().unwrap()
}

pub fn run(seed: u64, rules: HaRules) -> Result<Counts, String> {
    let mut simulation = Simulation::new(seed, rules);
    simulation.run().map_err(|error| format!("at {} ms: {error}", simulation.now))?;
    Ok(simulation.counts)
}

/// All plans and reports that a run stores.
pub fn documents(seed: u64) -> Vec<(&'static str, Vec<u8>)> {
    let mut simulation = Simulation::new(seed, HaRules::ALL);
    simulation.run().unwrap();
    simulation.documents
}

impl Simulation {
    fn new(seed: u64, rules: HaRules) -> Simulation {
        Simulation {
            rng: Rng::new(seed),
            calm: [2, 5, 12][(seed % 3) as usize],
            rules,
            level: if seed % 5 == 3 { wire::ha::HA_LEVEL } else { NODE_RECOVERY_LEVEL },
            now: 0,
            is_traced: std::env::var_os("HA_SEED").is_some(),
            state: State::new(),
            view: View::default(),
            leader: (MdsId(1), 0),
            watchers: BTreeMap::new(),
            events: BTreeMap::new(),
            hosts: Default::default(),
            words: BTreeSet::from_iter((seed % 2 == 1).then(|| "power".into())),
            stale_starts: BTreeSet::new(),
            counts: Counts::new(),
            documents: Vec::new(),
        }
    }

    fn is_faulty(&mut self, one_in: u64) -> bool {
        self.now < FAULTS_END && self.rng.below(one_in) == 0
    }

    fn note(&mut self, what: &'static str, detail: impl std::fmt::Debug) {
        *self.counts.entry(what).or_default() += 1;
        if self.is_traced {
            println!("{:6} {what}: {detail:?}", self.now);
        }
    }

    fn schedule(&mut self, event: Event) {
        let longest = if self.is_faulty(8 * self.calm) { 2000 } else { 60 };
        let key = (self.now + self.rng.below(longest), self.rng.below(u64::MAX));
        self.events.insert(key, event);
    }

    fn has_leader(&self) -> bool {
        self.now >= self.leader.1
    }

    fn host_of(&self, manager: Incarnation) -> Option<usize> {
        self.hosts.iter().position(|host| host.manager.as_ref().is_some_and(|(id, _)| *id == manager))
    }

    fn is_connected(&self, host: usize) -> bool {
        let host = &self.hosts[host];
        self.now >= host.off_until.max(host.cut_until).max(host.frozen_until)
    }

    fn apply(&mut self, command: Command) {
        self.state.apply(self.state.position().index + 1, &command);
        let update = self.state.coordination().ha_update(self.view.revision);
        if update.revision > self.view.revision {
            self.documents.extend(update.plan.iter().map(|plan| ("orders", plan.data.clone())));
            self.documents.extend(update.nodes.iter().map(|node| ("report", node.report.clone())));
            let has_plan = update.plan.is_some();
            assert!(self.view.apply(update, parse));
            if has_plan && self.is_traced {
                println!("{:6} orders: {:?}", self.now, self.view.orders);
            }
            self.watchers.clone().into_iter().for_each(|(manager, after)| self.send_update(manager, after));
        }
    }

    fn send_update(&mut self, manager: Incarnation, after: Revision) {
        let update = self.state.coordination().ha_update(after);
        self.watchers.insert(manager, update.revision);
        self.schedule(Event::ToManager(self.leader.0, manager, HaMsg::Update(update)));
    }

    /// The node's id, its version, and whether it is online.
    fn node(&self, host: usize) -> (HostId, u64, bool) {
        let node = self.state.coordination().nodes.by_name(&name(host));
        node.map_or((HostId(0), 0, false), |(id, node)| (id, node.version, node.is_online()))
    }

    fn change_node(&mut self, host: usize, change: NodeChange) {
        self.note("node changes", (host, change));
        let (host, version, _) = self.node(host);
        self.apply(Command::Coordination {
            command: CoordinationCommand::ChangeNode { host, version, change },
            time: 1,
        });
    }

    fn edit(&mut self, request: Option<Request>) {
        self.note("edits", (self.words.clone(), &request));
        let mut requests = self.view.requests.clone();
        requests.open.retain(|id, _| !self.view.orders.finished_requests.contains(id));
        request.map(|request| requests.add(request));
        let xml = Vec::from_iter(self.words.iter().cloned()).join(" ");
        let edit =
            Edit { parent: self.view.stored.revision, id: 1, xml, requests: encode(&requests), summary: "".into() };
        self.apply(Command::Ha { command: HaCommand::Edit(edit), time: 1 });
    }

    fn run(&mut self) -> Result<(), String> {
        let layout = Layout {
            kind: types::LayoutKind::Replicated,
            chunk_log2: 20,
            stripe_log2: 20,
            stripe_width: 1,
            norm: 3,
            min: 2,
            ec: [0; 3],
            tier: 0,
            domain: 1,
            durability: types::Durability::Flush,
            flags: 0,
        };
        let mds = vec![(MdsId(1), "127.0.0.1:2510".into())];
        self.apply(Command::Init { cluster: ClusterId(1), name: "c".into(), layout, mds, time: 1 });
        self.apply(Command::FeatureLevel { level: self.level });
        self.edit(None);
        while self.now < END {
            self.now += STEP;
            if self.is_faulty(if self.view.orders.open.is_empty() { 80 } else { 15 * self.calm }) {
                self.inject_fault();
            }
            if self.now == FAULTS_END + 20_000 {
                // A stop that has failed may wait for an operator.
                let primitives = SERVICES.iter().flat_map(|(_, members)| *members).map(|id| id.to_string()).collect();
                self.words.retain(|word| !word.starts_with("standby"));
                let is_blocked = self.view.nodes.values().any(|node| !node.report.never_ran.is_empty());
                self.edit(is_blocked.then_some(Request::Cleanup { primitives, node: None }));
            }
            while let Some(entry) = self.events.first_entry().filter(|entry| entry.key().0 <= self.now) {
                let event = entry.remove();
                self.handle(event);
            }
            (0..NODES).try_for_each(|host| self.step_host(host))?;
            self.check()?;
            if self.now > FAULTS_END + 25_000 && self.now.is_multiple_of(1000) && self.check_end().is_ok() {
                return Ok(());
            }
        }
        self.check_end()
    }

    fn inject_fault(&mut self) {
        let controller = self.view.controller().map(|node| index(&node.row.name)).filter(|_| self.rng.below(2) == 0);
        let host = controller.unwrap_or(self.rng.below(NODES as u64) as usize);
        let (until, (service, members)) = (self.now + self.rng.below(6000), SERVICES[self.rng.below(3) as usize]);
        let is_busy = !self.view.orders.open.is_empty();
        let fault = match self.rng.below(14 + self.calm) {
            0 => {
                self.leader = (MdsId(self.leader.0.0 % 3 + 1), self.now + self.rng.below(2500));
                self.watchers.clear();
                if is_busy { "leader lost in a transition" } else { "leader lost" }
            }
            1 => {
                self.power_off(host);
                if is_busy && controller.is_some() { "controller lost in a transition" } else { "power lost" }
            }
            2 => {
                self.end_manager(host);
                if is_busy && controller.is_some() { "controller lost in a transition" } else { "manager killed" }
            }
            3 => {
                self.hosts[host].cut_until = until;
                "partitions"
            }
            4 => {
                self.hosts[host].frozen_until = until;
                "freezes"
            }
            5 => {
                self.hosts[host].manager.iter_mut().for_each(|(_, manager)| manager.stop(Nanos::from_millis(self.now)));
                "shutdowns"
            }
            6 | 7 => {
                self.hosts.iter_mut().for_each(|host| _ = host.active.remove(members[0]));
                "resource crashes"
            }
            _ if !self.has_leader() => return,
            8..=11 | 18.. => return self.edit(Some(Request::Move { resource: service.into(), node: name(host) })),
            12 => return self.edit(Some(Request::Cleanup { primitives: vec![members[0].into()], node: None })),
            _ => {
                let kind = ["stop", "remove", "change", "standby"][self.rng.below(4) as usize];
                self.words.retain(|word| word == "power" || word.starts_with("change") && kind != "change");
                self.words.insert(format!("{kind}:{}", if kind == "standby" { name(host) } else { service.into() }));
                return self.edit(None);
            }
        };
        self.note(fault, host);
    }

    fn power_off(&mut self, host: usize) {
        let off_until = self.now + 500 + self.rng.below(5000);
        self.hosts[host] = Host { off_until, renewed: self.hosts[host].renewed, ..Host::default() };
    }

    fn end_manager(&mut self, host: usize) {
        if let Some((id, _)) = self.hosts[host].manager.take() {
            self.note("managers ended", host);
            self.watchers.remove(&id);
            self.hosts[host].teardown = Some(self.now + self.rng.below(STOP_TIME - 2 * STEP));
        }
    }

    fn handle(&mut self, event: Event) {
        let now = Nanos::from_millis(self.now);
        match event {
            Event::ToLeader(server, ..) if server != self.leader.0 || !self.has_leader() => {}
            Event::ToLeader(_, manager, HaMsg::Watch { after }) => {
                self.send_update(manager, after);
                if self.level >= NODE_RECOVERY_LEVEL {
                    self.schedule(Event::ToManager(self.leader.0, manager, HaMsg::Level(self.level)));
                }
            }
            Event::ToLeader(server, manager, HaMsg::Change(change)) => {
                // Some proposals outlive their leader.
                let needs_leader = (self.rng.below(2) == 0).then_some(server);
                self.schedule(Event::Commit(needs_leader, HaCommand::Change { manager, change }));
            }
            Event::ToLeader(_, _, other) => panic!("unexpected message {other:?}"),
            Event::Commit(server, _) if server.is_some_and(|server| server != self.leader.0) => {}
            Event::Commit(_, command) => self.apply(Command::Ha { command, time: 1 }),
            Event::ToManager(server, manager, message) => {
                if let Some(host) = self.host_of(manager).filter(|host| self.is_connected(*host) && !self.is_faulty(30))
                {
                    let input = Input::Message(NodeId::Mds(server), message.into());
                    self.hosts[host].manager.as_mut().unwrap().1.input(now, input, &mut Effects::default());
                }
            }
            Event::FinishFence(host) => {
                self.change_node(host, NodeChange::FinishFence);
                if !self.words.contains("power") && !self.node(host).2 {
                    self.hosts[host].active.clear();
                    self.hosts[host].incoming.clear();
                }
            }
            Event::CallEnds(manager, id, _) | Event::FenceEnds(manager, id, _) => {
                let Some(host) = self.host_of(manager) else { return };
                let result = match event {
                    _ if self.now < self.hosts[host].frozen_until => {
                        self.events.insert((self.hosts[host].frozen_until, id.0 ^ manager.0), event);
                        return;
                    }
                    Event::CallEnds(_, _, call) => self.end_call(host, &call),
                    Event::FenceEnds(_, _, Fence::Devices { target, .. }) if !self.is_faulty(4) => {
                        self.note("power fences", &target);
                        self.power_off(index(&target));
                        CallResult::OK
                    }
                    _ => CallResult::error("the fence has failed"),
                };
                self.hosts[host].manager.iter_mut().for_each(|(_, own)| own.finish(now, id, result.clone()));
            }
        }
    }

    fn begin_call(&mut self, host: usize, call: &Call) {
        let resource = call.resource.name.clone();
        match call.task {
            _ if call.resource.agent.class == AgentClass::Stonith => {}
            Task::Start => {
                self.note("starts", (host, &resource));
                self.hosts[host].active.insert(resource);
            }
            Task::MigrateTo => {
                // A host that has just restarted its manager does not accept a guest.
                let (now, target) = (self.now, &mut self.hosts[index(&call.resource.meta["migrate_target"])]);
                target.incoming.extend((target.manager.is_some() && now > target.started + LEASE).then_some(resource));
            }
            _ => {}
        }
    }

    fn end_call(&mut self, host: usize, call: &Call) -> CallResult {
        let resource = &call.resource.name;
        let (is_active, may_fail_to_stop) = (self.hosts[host].active.contains(resource), self.words.contains("power"));
        let has_succeeded = match call.task {
            _ if call.resource.agent.class == AgentClass::Stonith => {
                return if call.task == Task::Monitor { CallResult::NOT_RUNNING } else { CallResult::OK };
            }
            Task::Monitor if !is_active => return CallResult::NOT_RUNNING,
            Task::Stop if may_fail_to_stop && self.is_faulty(40) => false,
            Task::Stop => {
                self.hosts[host].active.remove(resource);
                self.hosts[host].incoming.remove(resource);
                true
            }
            Task::MigrateTo => {
                let target = index(&call.resource.meta["migrate_target"]);
                let has_moved = self.hosts[target].incoming.remove(resource) && is_active && !self.is_faulty(10);
                if has_moved {
                    self.note("live migrations", (host, target));
                    self.hosts[host].active.remove(resource);
                    self.hosts[target].active.insert(resource.clone());
                }
                has_moved && !self.is_faulty(10)
            }
            _ => is_active && !self.is_faulty(40),
        };
        if call.task != Task::Monitor || !has_succeeded {
            self.note("operations", (host, resource, &call.task, has_succeeded));
        }
        let has_stayed = call.task == Task::MigrateTo && self.hosts[host].active.contains(resource);
        if has_succeeded { CallResult::OK } else { CallResult { has_stayed, ..CallResult::error("injected") } }
    }

    /// The node's agent and the leader's decisions about it.
    fn step_membership(&mut self, host: usize) {
        let (_, version, is_online) = self.node(host);
        let is_expired = self.now >= self.hosts[host].renewed.max(self.leader.1) + LEASE;
        let is_fencing = self.events.values().any(|event| matches!(event, Event::FinishFence(other) if *other == host));
        if is_online && is_expired {
            self.change_node(
                host,
                if self.level < NODE_RECOVERY_LEVEL { NodeChange::Fail } else { NodeChange::Expire },
            );
            let is_lost = self.view.nodes.get(&name(host)).is_some_and(|node| node.row.state == NodeState::Lost);
            if is_lost || self.level < NODE_RECOVERY_LEVEL {
                self.schedule(Event::FinishFence(host));
            } else {
                self.note("failures without a fence", host);
            }
        } else if is_online && self.is_connected(host) {
            self.hosts[host].renewed = self.now;
        } else if self.is_connected(host) && !is_fencing && self.hosts[host].manager.is_none() {
            self.note("joins", host);
            let addresses = vec![[10, 0, 0, host as u8 + 1].into()];
            let identity = NodeIdentity { name: name(host), host_name: String::new(), addresses, boot: BootId(1) };
            let (agent, timing, after) = (Incarnation(9), Timing(5000), Epoch(0));
            let command = CoordinationCommand::Join { identity, agent, version, timing, after };
            self.apply(Command::Coordination { command, time: 1 });
            self.hosts[host].renewed = self.now;
        }
    }

    fn step_host(&mut self, host: usize) -> Result<(), String> {
        if self.has_leader() {
            self.step_membership(host);
        }
        let (now, stop_at) = (self.now, self.hosts[host].renewed + LEASE - STOP_TIME);
        if now < self.hosts[host].frozen_until.max(self.hosts[host].off_until) {
            return Ok(());
        }
        if now >= stop_at || self.hosts[host].manager.as_ref().is_some_and(|(_, manager)| manager.end().is_some()) {
            self.end_manager(host);
        }
        let own = &mut self.hosts[host];
        if own.teardown.take_if(|at| now >= *at).is_some() {
            for resource in std::mem::take(&mut own.ledger) {
                own.active.remove(&resource);
                own.incoming.remove(&resource);
            }
            if !own.active.is_empty() {
                return Err(format!("the guard of {} does not know of {:?}", name(host), own.active));
            }
        }
        if own.manager.is_none() && own.teardown.is_none() && now < stop_at && self.node(host).2 {
            let (incarnation, mds) = (Incarnation(self.rng.below(u64::MAX)), [1, 2, 3].map(MdsId).into());
            let (node, rules) = (name(host), self.rules);
            let manager =
                Manager::new(ManagerConfig { incarnation, host: self.node(host).0, node, mds, parse, rules }, 0);
            (self.hosts[host].manager, self.hosts[host].started) = (Some((incarnation, manager)), now);
        }
        let Host { manager: Some((id, manager)), seen_order, .. } = &mut self.hosts[host] else { return Ok(()) };
        let (id, mut fx) = (*id, Effects::default());
        for order in manager.view().orders.open.iter().filter(|order| order.manager == id && order.id > *seen_order) {
            let is_start = matches!(order.job, Job::Operate { operation: Operation::Start, .. });
            self.stale_starts
                .extend((is_start && order.configuration != manager.view().stored.revision).then_some(order.id));
        }
        *seen_order = manager.view().orders.last;
        manager.set_lease(Nanos::from_millis(stop_at));
        manager.settle(Nanos::from_millis(now), &mut fx);
        for work in manager.take_work() {
            match work {
                Work::Hold { resource, .. } => _ = self.hosts[host].ledger.insert(resource.name),
                Work::Release(resource) => _ = self.hosts[host].ledger.remove(&resource),
                Work::Call(call_id, call) => {
                    self.begin_call(host, &call);
                    self.schedule(Event::CallEnds(id, call_id, Box::new(call)));
                }
                Work::Fence(call_id, fence) => self.schedule(Event::FenceEnds(id, call_id, fence)),
                Work::Alert(_) | Work::SetAttribute(_) => {}
            }
        }
        for (to, message) in fx.send {
            let (NodeId::Mds(server), Msg::Ha(message)) = (to, message) else { panic!("unexpected message") };
            if self.is_connected(host) && !self.is_faulty(30) {
                self.schedule(Event::ToLeader(server, id, *message));
            }
        }
        Ok(())
    }

    fn places(&self, resource: &str) -> Vec<usize> {
        (0..NODES).filter(|host| self.hosts[*host].active.contains(resource)).collect()
    }

    fn check(&self) -> Result<(), String> {
        if let Some(resource) = SERVICES.iter().flat_map(|(_, members)| *members).find(|id| self.places(id).len() > 1) {
            return Err(format!("{resource} is active on the nodes {:?}", self.places(resource)));
        }
        let mut outcomes = self.view.nodes.values().flat_map(|node| &node.report.outcomes);
        match outcomes.find(|(id, outcome)| self.stale_starts.contains(id) && **outcome != Outcome::NotRun) {
            Some((id, _)) => Err(format!("the stale {id:?} was carried out")),
            None => Ok(()),
        }
    }

    fn check_end(&self) -> Result<(), String> {
        for (service, members) in SERVICES {
            let is_wanted = ["stop", "remove"].iter().all(|kind| !self.words.contains(&format!("{kind}:{service}")));
            let places: Vec<Vec<usize>> = members.iter().map(|member| self.places(member)).collect();
            if places.iter().any(|own| *own != places[0] || own.len() != usize::from(is_wanted)) {
                return Err(format!("{service} ends up on {places:?} under {:?}", self.words));
            }
        }
        let orders = &self.view.orders;
        let is_done =
            orders.open.is_empty() && self.view.requests.open.keys().all(|id| orders.finished_requests.contains(id));
        if is_done { Ok(()) } else { Err(format!("the controller never finishes: {orders:?}")) }
    }
}
