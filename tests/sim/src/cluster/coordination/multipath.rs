//! One SCSI logical unit with a gateway on each of three nodes. Initiators change its reservations, write and read through
//! all gateways, and the history of their commands must be linearizable.

mod gateway;
mod initiator;
pub mod scenarios;

use super::super::{Sizes, Switches};
use super::actors::{Call, Operator};
use super::faults::WeightedFault;
use super::ha::WORKER_PID;
use super::node::SimulatedNode;
use super::{Hosts, MDS, NODES, is_eviction};
use crate::actor::{Actor, AppOp, Role, SlotId, StartContext};
use crate::check::leases::Pid;
use crate::check::reservations::{self, Answer, Command, NEXUSES, Operation};
use crate::faults::Fault;
use crate::history::Transfer;
use crate::rng::Rng;
use crate::trace::Sink;
use crate::world::{MS, S, World};
use gateway::GatewayActor;
pub use gateway::volume_name;
use initiator::Initiators;
use types::Incarnation;
use wire::coordination::query::Query;

pub(super) const FAULTS: &[WeightedFault] = &[
    (Fault::KillClient, "kill a gateway", 20, |h, d| h.world.kill(h.gateway(d.node))),
    (Fault::Stop, "stop a gateway", 8, |h, d| h.world.stop(h.gateway(d.node))),
    (Fault::FreezeClient, "freeze a gateway", 16, |h, d| h.world.freeze(h.gateway(d.node), d.span)),
    (Fault::Isolate, "isolate a gateway", 8, |h, d| h.isolate(&[h.gateway(d.node)], d.until + d.span)),
];

/// The process ids of gateways lie above those of programs.
const FIRST_PID: Pid = 1 << 20;

/// The connection between one gateway process and its agent.
struct Path {
    /// The generations of the gateway and of the agent.
    generations: (u32, u32),
    pid: Pid,
    /// Each fence gets a new process, whose replies cannot be taken for those to an earlier one.
    fencer: SlotId,
    fencing: Option<Incarnation>,
}

/// Connects the gateways to their agents and to the initiators.
pub(super) struct Paths {
    paths: Vec<Path>,
    last_pid: Pid,
    initiators: Initiators,
    /// The file of the logical unit.
    file: u32,
}

impl Paths {
    pub fn end_load(&mut self) {
        self.initiators.load = None;
    }

    pub fn transfers(&self) -> impl Iterator<Item = Transfer> {
        self.initiators.transfers(self.file)
    }

    pub fn run(
        &mut self,
        world: &mut World,
        nodes: &mut [SimulatedNode],
        rng: &mut Rng,
        is_tick: bool,
    ) -> Result<(), String> {
        for (index, (path, node)) in self.paths.iter_mut().zip(nodes).enumerate() {
            let slot = node.gateway.ok_or("a node has no gateway")?;
            let generation = |slot: SlotId| if world.is_up(slot) { world.slot(slot).generation } else { 0 };
            let (now, mut sockets) = ((generation(slot), generation(node.agent)), node.sockets.borrow_mut());
            let before = std::mem::replace(&mut path.generations, now);
            if before.0 != now.0 {
                sockets.to_agent.push((path.pid, Call::Disconnect));
                self.last_pid += 1;
                (path.pid, path.fencing) = (self.last_pid, None);
                self.initiators.on_gateway_lost(index);
                world.wake(node.agent);
            }
            node.gateway_pid = (now.0 != 0).then_some(path.pid);
            let is_for_gateway = |(pid, _): &mut (Pid, _)| (FIRST_PID..WORKER_PID).contains(pid);
            let input: Vec<_> = sockets.to_programs.extract_if(.., is_for_gateway).collect();
            let is_fenced = world.node::<Operator>(path.fencer).is_some_and(|fencer| fencer.query.is_none());
            let (time, has_fencer) = (world.now(), world.is_up(path.fencer));
            let Some(gateway) = world.node::<GatewayActor>(slot) else {
                if is_tick && now.1 != 0 && rng.percent(3) {
                    world.start_later(slot, MS);
                }
                continue;
            };
            let (pid, queued) = (path.pid, gateway.queued());
            gateway.from_agent.extend(input.into_iter().filter(|(to, _)| *to == pid).map(|(_, message)| message));
            gateway.has_lost_agent |= now.1 == 0 || (before.0 == now.0 && before.1 != now.1);
            gateway.fenced.extend(path.fencing.take_if(|_| is_fenced));
            self.initiators.exchange(index, gateway, time, is_tick.then_some(&mut *rng))?;
            let output: Vec<_> = gateway.to_agent.drain(..).filter(|_| !gateway.has_lost_agent).collect();
            let next_fence = path
                .fencing
                .filter(|_| !has_fencer)
                .or_else(|| gateway.fences.pop_front_if(|_| path.fencing.is_none()));
            if gateway.queued() != queued {
                world.wake(slot);
            }
            if !output.is_empty() {
                sockets.to_agent.extend(output.into_iter().map(|message| (pid, Call::Send(message))));
                world.wake(node.agent);
            }
            if let Some(client) = next_fence {
                path.fencing = Some(client);
                world.kill(path.fencer);
                world.start(path.fencer);
                world
                    .node::<Operator>(path.fencer)
                    .into_iter()
                    .for_each(|f| f.query = Some(Query::ReplaceClient { client }));
                world.wake(path.fencer);
            }
        }
        Ok(())
    }
}

fn add_gateway(world: &mut World, node: &mut SimulatedNode, switches: Switches, shares: bool) {
    let name = node.name.clone();
    let start = move |ctx| gateway::start(ctx, &name, switches, shares);
    let slot = world.add_slot(&format!("gateway of {}", node.name), Role::Service, node.host, 0, Box::new(start));
    world.allow_exit(slot, Box::new(|why| is_eviction(why) || why.starts_with(gateway::GIVES_UP)));
    node.gateway = Some(slot);
}

impl Hosts {
    /// Starts a cluster of its own, creates the volume, and waits until all gateways serve it.
    fn with_gateways(seed: u64, switches: Switches, listen: Option<Sink>) -> Result<Hosts, String> {
        let equip = |world: &mut World, node: &mut SimulatedNode| add_gateway(world, node, switches, true);
        let mut hosts = Hosts::with_servers(seed, switches, true, listen, equip)?;
        let host = hosts.world.slot(hosts.operator).host;
        let open = move |ctx| Ok(super::super::gateway::open(ctx, MDS.to_vec(), switches.rules, Sizes::SMALL, false));
        let creator = hosts.world.add_slot("creator", Role::Service, host, 0, Box::new(open));
        hosts.connect_gateways(0);
        hosts.world.start(creator);
        hosts.world.submit(creator, hosts.storage.new_ticket(), AppOp::Close { file: 0 });
        hosts.until_served()?;
        Ok(hosts)
    }

    /// Serves a file, which is linked under [`volume_name`], from every node. With `shares`, write proxies are used.
    pub fn start_gateways(&mut self, file: u32, switches: Switches, shares: bool) -> Result<(), String> {
        self.nodes.iter_mut().for_each(|node| add_gateway(&mut self.world, node, switches, shares));
        (0..NODES).for_each(|node| self.world.start(self.gateway(node)));
        self.connect_gateways(file);
        self.until_served()
    }

    /// Lets the initiators send random commands. Writes may fail if disks become full.
    pub fn load_gateways(&mut self, may_be_full: bool) {
        // With short pauses and few changes, the gateways write through a proxy.
        let (pause, change_percent) = (self.rng.range(100, 900) * MS, self.rng.range(5, 50) as u32);
        self.initiators().load = Some(initiator::Load { pause, change_percent, first: 0 });
        self.initiators().may_be_full = may_be_full;
    }

    fn connect_gateways(&mut self, file: u32) {
        let host = self.world.slot(self.operator).host;
        let operator = |ctx: StartContext| Ok(Box::new(Operator::new(ctx.incarnation, MDS.to_vec())) as Box<dyn Actor>);
        let path = |_| {
            let fencer = self.world.add_slot("fencer", Role::Service, host, 0, Box::new(operator));
            self.world.start(fencer);
            Path { generations: (0, 0), pid: 0, fencer, fencing: None }
        };
        let paths = (0..NODES).map(path).collect();
        self.paths = Some(Paths { paths, last_pid: FIRST_PID, initiators: Initiators::default(), file });
    }

    fn gateway(&self, node: usize) -> SlotId {
        self.nodes[node].gateway.expect("every node has a gateway")
    }

    fn initiators(&mut self) -> &mut Initiators {
        &mut self.paths.as_mut().expect("the cluster has gateways").initiators
    }

    fn until_served(&mut self) -> Result<(), String> {
        self.run_until("all gateways to serve the unit", 90 * S, |hosts| {
            hosts.readmit_nodes();
            let mut paths = |slot| hosts.world.node::<GatewayActor>(slot).map_or(0, |gateway| gateway.paths());
            hosts.nodes.iter().flat_map(|node| node.gateway).all(|slot| paths(slot) == NODES)
        })
    }

    /// Runs a command until it has an answer other than a unit attention.
    fn execute(&mut self, nexus: usize, command: Command) -> Result<Answer, String> {
        loop {
            self.initiators().submit(nexus, command);
            self.run_until(&format!("{command:?} of nexus {nexus}"), 60 * S, |hosts| {
                hosts.initiators().is_idle(nexus)
            })?;
            if let Some(answer) = self.initiators().take_answer(nexus) {
                return Ok(answer);
            }
        }
    }

    /// Ends the faults and the load, and checks the logical unit.
    fn finish_paths(&mut self) -> Result<(), String> {
        self.end_faults();
        self.end_load();
        self.run_for(S)?;
        self.finish_gateways()
    }

    /// Reads everything through every gateway, and checks the history. The gateways then leave.
    pub fn finish_gateways(&mut self) -> Result<(), String> {
        self.until_served()?;
        self.run_until("the last commands", 60 * S, |hosts| {
            (0..NEXUSES).all(|nexus| hosts.initiators().is_idle(nexus))
        })?;
        (0..NEXUSES).try_for_each(|nexus| self.execute(nexus, Command::ReadStatus).map(drop))?;
        self.execute(0, Command::Register(1))?;
        self.execute(0, Command::Clear { key: 1 })?;
        (0..NEXUSES).try_for_each(|block| self.execute(block, Command::Read { block }).map(drop))?;
        let history = self.initiators().history_from_zeros();
        history.iter().for_each(|operation| self.checkers.count(describe(operation)));
        reservations::check(&history)?;
        for node in 0..NODES {
            let gateway = self.gateway(node);
            self.world.slot_mut(gateway).is_retired = true;
            self.world.stop(gateway);
            self.run_until("a gateway to leave", 10 * S, |hosts| !hosts.world.is_up(gateway))?;
        }
        self.check_states()
    }
}

fn describe(operation: &Operation) -> &'static str {
    match (operation.command, &operation.answer) {
        (_, None) => "SCSI commands with an unknown outcome",
        (_, Some(Answer::Conflict | Answer::Invalid)) => "refused SCSI commands",
        (Command::Write(_), _) => "SCSI writes",
        (Command::Read { .. } | Command::ReadStatus, _) => "SCSI reads of data and of the status",
        (Command::Preempt { .. }, _) => "preemptions",
        _ => "other reservation changes",
    }
}
