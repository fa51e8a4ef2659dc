//! Nodes, service groups and the lock manager under simulation: three hosts that each run the production agent and several
//! simulated programs. With storage, each also has a chunk server and a client.

mod actors;
mod disk_user;
mod faults;
mod group_user;
mod ha;
mod lock_user;
pub mod multipath;
mod node;
mod program;
pub mod scenarios;
mod storage;

use super::{ClusterConfig, MetaActor, Sizes, Switches, application, servers};
use crate::actor::{Actor, ActorFactory, AdminOp, AppOp, HostId, Role, SlotId, StartContext};
use crate::check::leases::Pid;
use crate::history::Transfer;
use crate::network::NetConfig;
use crate::rng::Rng;
use crate::trace::Sink;
use crate::world::{Finished, MS, S, World};
use actors::{AgentActor, Operator, Sockets};
use agent::{Agent, AgentConfig};
use client::ClientConfig;
use meta_state::State;
use meta_state::coordination::Node;
use node::{Environment, Service, SimulatedNode};
use program::{BehaviorFactory, Checkers, Stage};
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use storage::Storage;
use types::{CsId, Durability, Incarnation, Layout, MdsId};
use wire::coordination::query::{NodeState, Query};
use wire::coordination::{BootId, NodeIdentity, Origin};
pub(super) use {ha::RESOURCE_FILES, storage::NODE_FILES};

pub(super) const NODES: usize = 3;
const MDS: [MdsId; 3] = [MdsId(1), MdsId(2), MdsId(3)];
/// The interval at which programs can take steps of their own. They handle messages at once.
const TICK: u64 = 10 * MS;
/// The alarm of the ticks. Other users of the world choose lower ones.
pub(super) const TICK_ALARM: u64 = u64::MAX;
/// How long programs may take to finish after the last fault. A storage client may first have to lose its session.
const ENDING_LIMIT: u64 = 60 * S;

/// A running cluster with its nodes and their programs.
pub(super) struct Hosts {
    pub world: World,
    rng: Rng,
    mds: Vec<SlotId>,
    nodes: Vec<SimulatedNode>,
    operator: SlotId,
    /// A storage client that belongs to no node.
    auditor: SlotId,
    checkers: Checkers,
    storage: Storage,
    /// The initiators, if the nodes have iSCSI gateways.
    paths: Option<multipath::Paths>,
    /// One for each node, if the run has HA managers.
    guards: Vec<ha::Guard>,
    instances: ha::Instances,
    last_pid: Pid,
    is_ending: bool,
    /// The highest log index that a metadata server is known to have applied.
    applied: u64,
}

fn start_client(ctx: StartContext, name: &str, switches: Switches) -> Result<Box<dyn Actor>, String> {
    let origin = Origin { name: name.into(), boot: Some(BootId(ctx.boot.0.into())) };
    let usual = ClientConfig::new(MDS.to_vec(), ctx.incarnation, ctx.wall.saturating_sub_unsigned(ctx.now.0));
    let config = ClientConfig { rules: switches.rules, record_max: Sizes::SMALL.record, about: name.into(), ..usual };
    let mut application = application::start(config, ctx.now);
    application.client.admission.origin = Some(origin);
    Ok(Box::new(application))
}

/// Adds a node's agent to a host.
fn add_agent(world: &mut World, index: usize, host: HostId, switches: Switches) -> SimulatedNode {
    let (name, sockets) = (node_name(index), Rc::<RefCell<Sockets>>::default());
    let shared = sockets.clone();
    let start = move |ctx: StartContext| {
        let (addresses, boot) = (vec![[127, 0, 0, index as u8 + 1].into()], BootId(ctx.boot.0.into()));
        let identity = NodeIdentity { name: node_name(index), host_name: String::new(), addresses, boot };
        let config = AgentConfig { incarnation: ctx.incarnation, identity, mds: MDS.to_vec(), rules: switches.agent };
        Ok(Box::new(AgentActor::new(Agent::new(config, ctx.now), shared.clone())) as Box<dyn Actor>)
    };
    let agent = world.add_slot(&format!("agent {index}"), Role::Service, host, 0, Box::new(start));
    SimulatedNode::new(name, host, agent, sockets)
}

pub(super) fn node_name(index: usize) -> String {
    format!("node{index}")
}

fn add_chunk_server(world: &mut World, index: usize, host: HostId, config: ClusterConfig) -> SlotId {
    let (cs, rules) = (CsId(servers::FIRST_CS + index as u32), config.switches.rules);
    let proxy_id = Rc::new(Cell::new(Incarnation::NONE));
    let announced = proxy_id.clone();
    let start =
        move |ctx| servers::start_chunk_server(ctx, cs, (index as u32, 0), &MDS, rules, &config, announced.get());
    let server = world.add_slot(&format!("cs {index}"), Role::Cs, host, config.sizes.ring, Box::new(start));
    let start = move |ctx| servers::start_write_proxy(ctx, &MDS, rules, config.sizes, &proxy_id);
    let proxy = world.add_slot(&format!("write proxy {index}"), Role::WriteProxy, host, 4096, Box::new(start));
    world.join(server, proxy);
    server
}

fn add_storage_client(world: &mut World, node: &mut SimulatedNode, switches: Switches) {
    let name = node.name.clone();
    let start: ActorFactory = Box::new(move |ctx| start_client(ctx, &name, switches));
    let slot = world.add_slot(&format!("client of {}", node.name), Role::Service, node.host, 0, start);
    // An evicted client exits, and is started again.
    world.allow_exit(slot, Box::new(is_eviction));
    node.storage = Some(slot);
}

/// Whether this is the reason for which a process exits after its node's fence.
pub(super) fn is_eviction(reason: &str) -> bool {
    reason.contains("was fenced")
}

impl Hosts {
    /// Starts a cluster of its own on a reliable network, and creates the checked resources. No program is running yet.
    fn new(seed: u64, switches: Switches, has_storage: bool, listen: Option<Sink>) -> Result<Hosts, String> {
        Hosts::with_servers(seed, switches, has_storage, listen, |world, node| {
            if has_storage {
                add_storage_client(world, node, switches);
            }
        })
    }

    /// `equip` adds a node's clients.
    fn with_servers(
        seed: u64,
        switches: Switches,
        has_chunk_servers: bool,
        listen: Option<Sink>,
        equip: impl Fn(&mut World, &mut SimulatedNode),
    ) -> Result<Hosts, String> {
        let mut rng = Rng::new(seed);
        let mut world = World::new(rng.next(), NetConfig::RELIABLE);
        listen.into_iter().for_each(|sink| world.trace.listen(sink));
        super::progress::Monitor::watch(&mut world);
        let config = ClusterConfig { switches, ..ClusterConfig::default() };
        let chunk_log2 = config.sizes.chunk_log2;
        let (stripe_log2, durability) = (chunk_log2, Durability::Sync);
        let layout = Layout { chunk_log2, stripe_log2, norm: 3, min: 2, durability, ..Layout::default() };
        let state = servers::initial_state(layout, NODES as u32, &config);
        for id in MDS {
            let (host, state) = (world.add_host(), state.clone());
            let start = move |ctx| servers::start_metadata_server(ctx, id, &MDS, &state, &config, Rc::default());
            world.add_slot(&format!("mds {}", id.0), Role::Mds, host, 0, Box::new(start));
        }
        let add_node = |index| {
            let host = world.add_host();
            let mut node = add_agent(&mut world, index, host, switches);
            node.chunk_server = has_chunk_servers.then(|| add_chunk_server(&mut world, index, host, config));
            equip(&mut world, &mut node);
            node
        };
        let nodes = (0..NODES).map(add_node).collect();
        let mut hosts = Hosts { nodes, ..Hosts::without_nodes(world, rng, switches) };
        hosts.world.all_slots().into_iter().for_each(|slot| hosts.world.start_later(slot, MS));
        hosts.create_resources()?;
        // Writes fail until the chunk servers have registered.
        hosts.run_for(S)?;
        Ok(hosts)
    }

    /// Takes over a world that has its metadata servers, and starts the ticks.
    pub fn without_nodes(mut world: World, rng: Rng, switches: Switches) -> Hosts {
        let host = world.add_host();
        let start = |ctx: StartContext| Ok(Box::new(Operator::new(ctx.incarnation, MDS.to_vec())) as Box<dyn Actor>);
        let operator = world.add_slot("operator", Role::Service, host, 0, Box::new(start));
        let start = move |ctx| start_client(ctx, "", switches);
        let auditor = world.add_slot("auditor", Role::Service, host, 0, Box::new(start));
        world.alarm(world.now() + TICK, TICK_ALARM);
        Hosts {
            mds: world.slots_of(Role::Mds),
            storage: Storage::watching(&mut world),
            world,
            rng,
            nodes: Vec::new(),
            operator,
            auditor,
            checkers: Checkers::default(),
            paths: None,
            guards: Vec::new(),
            instances: ha::Instances::default(),
            last_pid: 0,
            is_ending: false,
            applied: 0,
        }
    }

    /// Makes nodes of the hosts of these running chunk servers. With storage, the [`NODE_FILES`] are used.
    pub fn add_nodes(&mut self, servers: &[SlotId], switches: Switches, has_storage: bool) -> Result<(), String> {
        for (index, server) in servers.iter().enumerate() {
            let host = self.world.slot(*server).host;
            let mut node = add_agent(&mut self.world, index, host, switches);
            node.chunk_server = Some(*server);
            if has_storage {
                add_storage_client(&mut self.world, &mut node, switches);
            }
            self.nodes.push(node);
        }
        self.world.slots_of(Role::Service).into_iter().for_each(|slot| self.world.start(slot));
        self.create_resources()
    }

    /// Makes a process share the faults of its host's node, if there is one.
    pub fn add_process(&mut self, slot: SlotId) {
        let host = self.world.slot(slot).host;
        self.nodes.iter_mut().filter(|node| node.host == host).for_each(|node| node.others.push(slot));
    }

    fn create_resources(&mut self) -> Result<(), String> {
        self.add_service(0, |_| Box::new(lock_user::Anchor::default()));
        self.run_until("the resources to be created", 10 * S, |h| h.unfinished().is_none())?;
        self.nodes[0].programs().for_each(|anchor| anchor.stage = Stage::Exited);
        self.run_programs()?;
        self.nodes[0].services.clear();
        Ok(())
    }

    fn add_service(&mut self, node: usize, start: BehaviorFactory) {
        self.nodes[node].services.push(Service { start, program: None });
    }

    /// Gives every node two lock users, two group users, and last a disk user if it has storage.
    pub fn add_random_services(&mut self) {
        for node in 0..NODES {
            (0..2).for_each(|_| self.add_service(node, |_| Box::new(lock_user::LockUser::default())));
            self.add_service(node, |rng| Box::new(group_user::GroupUser::new(0, rng.percent(80), 2)));
            self.add_service(node, |rng| Box::new(group_user::GroupUser::new(rng.below(2) as usize, true, 1)));
            if self.nodes[node].storage.is_some() {
                self.add_service(node, |_| Box::new(disk_user::DiskUser::default()));
            }
        }
    }

    fn run_programs(&mut self) -> Result<(), String> {
        let Hosts { world, rng, checkers, storage, last_pid, .. } = self;
        checkers.leases.now = world.now();
        let mut env = Environment { world, checkers, storage, rng, last_pid, is_ending: self.is_ending };
        self.nodes.iter_mut().try_for_each(|node| node.run(&mut env))
    }

    /// Processes one event. Returns true if it was a tick.
    fn step(&mut self) -> Result<bool, String> {
        let is_tick = self.world.step() == Some(TICK_ALARM);
        let finished = self.world.take_finished();
        self.after_event(is_tick, finished).map(|()| is_tick)
    }

    /// Runs what the world's last event has made due, and checks the results of the nodes' storage operations.
    pub fn after_event(&mut self, is_tick: bool, finished: Vec<Finished>) -> Result<(), String> {
        if is_tick {
            self.world.alarm(self.world.now() + TICK, TICK_ALARM);
        }
        if let Some(paths) = &mut self.paths {
            paths.run(&mut self.world, &mut self.nodes, &mut self.rng, is_tick)?;
        }
        for done in finished {
            self.check_io(done.ticket, &done.answer)?;
            let program = self.nodes.iter_mut().flat_map(SimulatedNode::programs).find(|p| p.io == Some(done.ticket));
            program.into_iter().for_each(|program| program.io_result = Some(done.answer.clone()));
        }
        if is_tick || self.nodes.iter().any(|node| !node.sockets.borrow().to_programs.is_empty()) {
            self.use_resource_files();
            self.run_guards()?;
            self.run_programs()?;
        }
        self.world.violations().first().map_or(Ok(()), |violation| Err(violation.clone()))
    }

    fn run_for(&mut self, time: u64) -> Result<(), String> {
        let end = self.world.now() + time;
        self.run_until("time to pass", time + S, |hosts| hosts.world.now() >= end)
    }

    /// Runs until `done` holds at a tick. `what` describes it in the error after `limit`.
    fn run_until(&mut self, what: &str, limit: u64, mut done: impl FnMut(&mut Hosts) -> bool) -> Result<(), String> {
        let end = self.world.now() + limit;
        while !(self.step()? && done(self)) {
            if self.world.now() > end {
                return Err(format!("stall: timed out after {} ms waiting for {what}", limit / MS));
            }
        }
        Ok(())
    }

    /// Returns the newest replicated state, unless all servers that had it are down.
    fn state(&mut self) -> Option<&State> {
        let applied = |slot: &SlotId| self.world.node::<MetaActor>(*slot).map(|mds| (mds.0.applied(), *slot));
        let (applied, slot) =
            self.mds.iter().filter_map(applied).max().filter(|(applied, _)| *applied >= self.applied)?;
        self.applied = applied;
        self.world.node::<MetaActor>(slot).map(|mds| mds.0.state())
    }

    fn node_row(&mut self, node: usize) -> Option<Node> {
        let name = self.nodes[node].name.clone();
        self.state()?.coordination().nodes.by_name(&name).map(|(_, row)| row.clone())
    }

    fn is_in_state(&mut self, node: usize, state: NodeState) -> bool {
        self.node_row(node).is_some_and(|row| row.state == state)
    }

    fn leader(&mut self) -> Option<SlotId> {
        self.mds.iter().copied().find(|slot| self.world.node::<MetaActor>(*slot).is_some_and(|mds| mds.0.is_leader()))
    }

    fn command(&mut self, query: Query) {
        self.world.note(|| format!("OPERATOR {query:?}"));
        self.world
            .node::<Operator>(self.operator)
            .into_iter()
            .for_each(|operator| operator.query = Some(query.clone()));
        self.world.wake(self.operator);
    }

    fn fence(&mut self, node: usize) {
        self.command(Query::Fence { node: self.nodes[node].name.clone(), is_powered_off: false });
    }

    fn unfence(&mut self, node: usize) {
        self.command(Query::Unfence { node: self.nodes[node].name.clone() });
    }

    pub fn set_failover_budget(&mut self, ms: u64) {
        self.world.submit(self.auditor, self.storage.new_ticket(), AppOp::Admin(AdminOp::SetFailoverBudget(ms)));
    }

    /// Cuts `side` off from all other processes until the global time `until`.
    fn isolate(&mut self, side: &[SlotId], until: u64) {
        let side: Vec<SlotId> =
            side.iter().flat_map(|slot| [Some(*slot), self.world.slot(*slot).part]).flatten().collect();
        for other in self.world.all_slots().into_iter().filter(|slot| !side.contains(slot)) {
            for slot in &side {
                self.world.network.cut(*slot, other, until);
                self.world.network.cut(other, *slot, until);
            }
        }
    }

    /// Describes a program that is not idle, or a group that has not settled.
    fn unfinished(&self) -> Option<String> {
        let services = self.nodes.iter().flat_map(|node| node.services.iter().map(move |service| (node, service)));
        let of_program = |(node, service): (&SimulatedNode, &Service)| match &service.program {
            Some(program) => {
                program.unfinished().map(|what| format!("program {} on {}: {what}", program.pid, node.name))
            }
            None => Some(format!("a program on {} is not running", node.name)),
        };
        let groups = self.checkers.groups.iter().filter_map(|group| group.check_settled().err());
        let all: Vec<String> = services.filter_map(of_program).chain(groups).collect();
        (!all.is_empty()).then(|| all.join("\n"))
    }

    /// Ends all faults, waits until every wait has ended, and checks the final state.
    fn finish(&mut self) -> Result<(), String> {
        self.end_faults();
        self.run_for(S)?;
        self.end_load();
        self.finish_programs()
    }

    pub fn end_faults(&mut self) {
        self.world.note(|| "FAULTS ENDED".into());
        self.world.clear_faults();
        self.nodes.iter_mut().flat_map(SimulatedNode::programs).for_each(|program| program.paused_until = 0);
        self.world.node::<Operator>(self.operator).into_iter().for_each(|operator| operator.query = None);
    }

    /// Lets the programs release what they hold, and the initiators and resources stop using their files.
    pub fn end_load(&mut self) {
        self.is_ending = true;
        self.paths.iter_mut().for_each(multipath::Paths::end_load);
    }

    /// Undoes what outlasts the faults. It has to be repeated until all nodes are online.
    pub fn readmit_nodes(&mut self) {
        let is_held = |row: Node| row.is_fenced_by_operator && row.state == NodeState::Fenced;
        let held = (0..self.nodes.len()).find(|node| self.node_row(*node).is_some_and(is_held));
        held.into_iter().for_each(|node| self.unfence(node));
        // An agent that was stopping when the faults ended exits later.
        self.nodes.iter().for_each(|node| self.world.start(node.agent));
    }

    /// Waits until all programs are idle and all nodes online, and checks the final state.
    pub fn finish_programs(&mut self) -> Result<(), String> {
        let end = self.world.now() + ENDING_LIMIT;
        while let Some(what) = self.unfinished().or_else(|| self.leftover()) {
            if self.world.now() > end {
                return Err(format!("stall: a wait did not end after the last fault\n{what}"));
            }
            self.readmit_nodes();
            self.run_for(100 * MS)?;
        }
        (0..self.nodes.len()).for_each(|node| self.audit(node));
        self.run_until("the reads of the nodes' files", ENDING_LIMIT, |hosts| hosts.storage.audits.is_empty())?;
        self.check_states()
    }

    /// Ends the programs and the checks. The caller ends the nodes' processes.
    pub fn remove_nodes(&mut self) {
        self.nodes.clear();
        self.guards.clear();
        self.instances = ha::Instances::default();
    }

    /// Returns the reads and writes of programs, resources and initiators.
    pub fn transfers(&self) -> Vec<Transfer> {
        self.storage.transfers.iter().cloned().chain(self.paths.iter().flat_map(multipath::Paths::transfers)).collect()
    }

    /// Returns how often they have seen each kind of result.
    pub fn counts(&self) -> &BTreeMap<&'static str, u64> {
        &self.checkers.counts
    }

    /// Describes what the replicated state holds beyond the resources' null locks, or a node that is not online.
    fn leftover(&mut self) -> Option<String> {
        let Some(state) = self.state().map(State::coordination) else {
            return Some("no server has the newest state".into());
        };
        let mut nodes = state.nodes.iter();
        nodes
            .find(|(host, node)| !node.is_online() || state.dlm.locks_on(*host) > 0)
            .map(|(_, node)| format!("{node:?}"))
    }

    fn check_states(&mut self) -> Result<(), String> {
        let mut hashes = BTreeMap::new();
        for slot in &self.mds {
            let Some(state) = self.world.node::<MetaActor>(*slot).map(|mds| mds.0.state()) else { continue };
            state.check()?;
            if *hashes.entry(state.position().index).or_insert(state.hash()) != state.hash() {
                return Err("two metadata servers have different states at the same index".into());
            }
        }
        Ok(())
    }
}
