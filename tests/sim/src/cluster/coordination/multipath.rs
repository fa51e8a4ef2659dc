//! One SCSI logical unit with a gateway on each of three nodes. Initiators change its reservations, write and read through
//! all gateways, and the history of their commands must be linearizable.

mod gateway;
mod initiator;
pub mod scenarios;

use super::super::{Sizes, Switches};
use super::actors::{Call, Operator};
use super::faults::{FAULTS, WeightedFault};
use super::node::SimulatedNode;
use super::seeds::{inject_faults, run_system};
use super::{Hosts, MDS, NODES};
use crate::actor::{Actor, AppOp, Role, SlotId, StartContext};
use crate::check::leases::Pid;
use crate::check::reservations::{self, Answer, Command, NEXUSES, Operation};
use crate::faults::Fault;
use crate::rng::Rng;
use crate::run::Outcome;
use crate::trace::Sink;
use crate::world::{MS, S, World};
use gateway::GatewayActor;
use initiator::Initiators;
use types::Incarnation;
use wire::coordination::query::{NodeState, Query};

const GATEWAY_FAULTS: &[WeightedFault] = &[
    (Fault::KillClient, "kill a gateway", 20, |h, d| h.world.kill(h.gateway(d.node))),
    (Fault::Stop, "stop a gateway", 8, |h, d| h.world.stop(h.gateway(d.node))),
    (Fault::FreezeClient, "freeze a gateway", 16, |h, d| h.world.freeze(h.gateway(d.node), d.span)),
    (Fault::Isolate, "isolate a gateway", 8, |h, d| h.isolate(&[h.gateway(d.node)], d.until + d.span)),
];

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
}

impl Paths {
    pub fn run(
        &mut self,
        world: &mut World,
        nodes: &[SimulatedNode],
        rng: &mut Rng,
        is_tick: bool,
    ) -> Result<(), String> {
        for (index, (path, node)) in self.paths.iter_mut().zip(nodes).enumerate() {
            let slot = node.storage.ok_or("a node has no gateway")?;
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
            let input = std::mem::take(&mut sockets.to_programs);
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
                    .for_each(|f| f.query = Some(Query::FenceClient { client }));
                world.wake(path.fencer);
            }
        }
        Ok(())
    }
}

impl Hosts {
    /// Starts the cluster, creates the volume, and waits until all gateways serve it.
    fn with_gateways(seed: u64, switches: Switches, listen: Option<Sink>) -> Result<Hosts, String> {
        let mut hosts = Hosts::with_clients(seed, switches, Some(gateway::start), listen)?;
        let (host, world) = (hosts.world.slot(hosts.operator).host, &mut hosts.world);
        let mut add = |name, factory| world.add_slot(name, Role::Client, host, 0, factory);
        let open = move |ctx| Ok(super::super::gateway::open(ctx, MDS.to_vec(), switches.rules, Sizes::SMALL, false));
        let creator = add("creator", Box::new(open));
        let operator = |ctx: StartContext| Ok(Box::new(Operator::new(ctx.incarnation, MDS.to_vec())) as Box<dyn Actor>);
        let path = |_| Path { generations: (0, 0), pid: 0, fencer: add("fencer", Box::new(operator)), fencing: None };
        let paths: Vec<Path> = (0..NODES).map(path).collect();
        paths.iter().map(|path| path.fencer).chain([creator]).for_each(|slot| world.start(slot));
        world.submit(creator, hosts.storage.new_ticket(), AppOp::Close { file: 0 });
        for node in 0..NODES {
            hosts.world.allow_exit(
                hosts.gateway(node),
                Box::new(|why| why.contains("was fenced") || why.starts_with(gateway::GIVES_UP)),
            );
        }
        // The programs that created the lock manager's resources have used the first process ids.
        hosts.paths = Some(Paths { paths, last_pid: 1000, initiators: Initiators::default() });
        hosts.until_served()?;
        Ok(hosts)
    }

    fn gateway(&self, node: usize) -> SlotId {
        self.nodes[node].storage.expect("every node has a gateway")
    }

    fn initiators(&mut self) -> &mut Initiators {
        &mut self.paths.as_mut().expect("the cluster has gateways").initiators
    }

    fn until_served(&mut self) -> Result<(), String> {
        self.run_until("all gateways to serve the unit", 90 * S, |hosts| {
            let is_held = |row: super::Node| row.is_fenced_by_operator && row.state == NodeState::Fenced;
            (0..NODES)
                .find(|node| hosts.node_row(*node).is_some_and(is_held))
                .into_iter()
                .for_each(|n| hosts.unfence(n));
            // An agent that was stopping when the faults ended exits later.
            (0..NODES).map(|node| hosts.nodes[node].agent).for_each(|agent| hosts.world.start(agent));
            let mut paths = |slot| hosts.world.node::<GatewayActor>(slot).map_or(0, |gateway| gateway.paths());
            hosts.nodes.iter().flat_map(|node| node.storage).all(|slot| paths(slot) == NODES)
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

    /// Ends the faults and the load, reads everything through every gateway, and checks the history.
    fn finish_paths(&mut self) -> Result<(), String> {
        self.world.note(|| "FAULTS ENDED".into());
        self.world.clear_faults();
        self.world.node::<Operator>(self.operator).into_iter().for_each(|operator| operator.query = None);
        self.initiators().load = None;
        self.run_for(S)?;
        self.until_served()?;
        self.run_until("the last commands", 60 * S, |hosts| {
            (0..NEXUSES).all(|nexus| hosts.initiators().is_idle(nexus))
        })?;
        (0..NEXUSES).try_for_each(|nexus| self.execute(nexus, Command::ReadStatus).map(drop))?;
        self.execute(0, Command::Register(1))?;
        self.execute(0, Command::Clear { key: 1 })?;
        (0..NEXUSES).try_for_each(|block| self.execute(block, Command::Read { block }).map(drop))?;
        let history = std::mem::take(&mut self.initiators().history);
        history.iter().for_each(|operation| self.checkers.count(describe(operation)));
        reservations::check(&history).and_then(|()| self.check_states())
    }
}

fn describe(operation: &Operation) -> &'static str {
    match (operation.command, &operation.answer) {
        (_, None) => "commands with an unknown outcome",
        (_, Some(Answer::Conflict | Answer::Invalid)) => "refused commands",
        (Command::Write(_), _) => "writes",
        (Command::Read { .. } | Command::ReadStatus, _) => "reads of data and of the status",
        (Command::Preempt { .. }, _) => "preemptions",
        _ => "other reservation changes",
    }
}

/// Runs one seed. `listen` receives the trace lines.
pub fn run(seed: u64, switches: Switches, listen: Option<Sink>) -> Outcome {
    run_system(
        "multipath",
        seed,
        || Hosts::with_gateways(seed, switches, listen),
        |hosts, stats| {
            // With short pauses and few changes, the gateways write through a proxy.
            let load = initiator::Load {
                pause: hosts.rng.range(60, 500) * MS,
                change_percent: hosts.rng.range(5, 50) as u32,
                first: 0,
            };
            hosts.initiators().load = Some(load);
            let of_hosts = FAULTS.iter().filter(|fault| !fault.1.ends_with("a program"));
            let faults: Vec<WeightedFault> = of_hosts.chain(GATEWAY_FAULTS).copied().collect();
            inject_faults(hosts, stats, &faults, |_| {})?;
            hosts.finish_paths()
        },
    )
}
