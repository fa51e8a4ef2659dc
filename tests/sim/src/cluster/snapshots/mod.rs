//! Native snapshots and clones under faults. Four clients use several files, of which an operator takes snapshots and makes
//! clones. A snapshot counts as a read of all its blocks during the command, and a clone starts with what its base has shown.

mod caller;
mod calls;
mod cells;
mod checker;
pub mod encoding;
mod model;
mod operator;
mod replicas;
pub mod scenarios;
mod seeds;
mod workload;

use super::{Cluster, ClusterConfig, MetaActor, Switches};
use crate::actor::{Actor, Role, SlotId};
use crate::faults::Faults;
use crate::network::NetConfig;
use crate::rng::Rng;
use crate::run::{Failure, Outcome, Stats};
use crate::system::System;
use crate::trace::Sink;
use crate::world::{MS, S, World};
use caller::{Caller, Kind, Replies, Reply, Revocations};
use calls::Pending;
use meta_state::State;
use model::Model;
use std::collections::BTreeMap;
use std::rc::Rc;
use types::{InodeId, Scheme};

/// The rules that only this system exercises.
pub const RULES: [&str; 10] = [
    "snapshots_wait_for_holders",
    "snapshots_compare_positions",
    "settled_replicas_promise",
    "snapshots_flushed",
    "trims_recorded",
    "deletions_recorded_first",
    "clone_writes_await_bitmaps",
    "clone_reads_await_bitmaps",
    "inherited_reads_validated",
    "truncations_discard_first",
];

const CLIENTS: [Kind; 5] = [
    Kind::Gateway { shares: true },
    Kind::Gateway { shares: true },
    Kind::Gateway { shares: false },
    Kind::Mount,
    Kind::Operator,
];
/// The index of the last client. Those before it run the workload.
const OPERATOR: usize = 4;
/// The most files that a run creates.
const FILES_MAX: u32 = 12;
/// By then a leader is elected and the servers have registered.
const START: u64 = 1500 * MS;
/// Nothing takes longer after the last fault.
const STALL_LIMIT: u64 = 60 * S;
/// Lower alarms are the turns of the clients.
const ALARM_FAULT: u64 = CLIENTS.len() as u64;
/// A fault outside the regular series.
const ALARM_EXTRA_FAULT: u64 = ALARM_FAULT + 1;

struct Run {
    world: World,
    cluster: Cluster,
    faults: Faults,
    rng: Rng,
    model: Model,
    stats: Stats,
    clients: Vec<SlotId>,
    replies: Replies,
    revocations: Revocations,
    pending: BTreeMap<u64, Pending>,
    last_ticket: u64,
    /// The ticket for which the operator waits, its reply, and how long it waits.
    awaited: u64,
    last_reply: Option<Reply>,
    patience: u64,
    /// The workload runs, and faults are injected.
    is_under_load: bool,
    fault_phase: u64,
    has_faults: bool,
    truncates: bool,
    /// The schemes with which files are erasure coded, if any.
    schemes: Vec<Scheme>,
    /// The file that each client uses most.
    favourites: [u32; OPERATOR],
    /// Until then the clients hardly pause.
    busy_until: u64,
}

/// Runs one seed. `listen` receives the trace lines.
pub fn run(seed: u64, switches: Switches, listen: Option<Sink>) -> Outcome {
    marks::take_counts();
    complete(Run::new(seed, draw_config(seed, switches), listen), "snapshots", seed)
}

fn draw_config(seed: u64, switches: Switches) -> ClusterConfig {
    ClusterConfig {
        switches,
        waits_for_restarts: seed % 5 < 2,
        membership_changes: seed.is_multiple_of(7),
        relays: seed % 11 < 6,
        caches: seed % 13 < 6,
        corruption: seed % 17 < 2,
        turn_budget: (seed % 19 < 4).then_some(1 + seed as usize % 3),
        ..ClusterConfig::default()
    }
}

/// Takes a run through its course, and checks its history.
fn complete(mut run: Run, system: &str, seed: u64) -> Outcome {
    let mut result = run.run_seed();
    // If recovery needs an operator, a stall violates no guarantee.
    if result.as_ref().is_err_and(|why| why.starts_with("stall")) && run.cluster.needs_operator(&mut run.world) {
        (run.stats.needs_operator, result) = (true, Ok(()));
    }
    run.model.disregard_delayed_writes();
    let Run { world, model, faults, mut stats, .. } = run;
    stats
        .counts
        .extend(world.counts.iter().filter(|(name, _)| name.starts_with("clones")).map(|(n, c)| (n.clone(), *c)));
    stats.counts.insert("snapshots".into(), model.snapshots.len() as u64);
    (stats.faults, stats.losses) = (faults.counts, model.history.losses.len() as u64);
    (stats.net, stats.time, stats.coverage) = (world.network.stats, world.now(), world.coverage.clone());
    stats.coverage.collect_points();
    let failure = checker::check(&model).err().or(result.err().map(|reason| Failure { reason, detail: String::new() }));
    let replay = format!("seed {seed}; replay with: sim run --system {system} --seed {seed} --trace");
    let failure = failure.map(|Failure { reason, detail }| Failure { reason, detail: format!("{replay}\n{detail}") });
    Outcome { seed, failure, stats, hash: world.trace.value() }
}

/// Returns the state of the running metadata server that has applied the most.
fn newest_state(world: &mut World) -> Option<&State> {
    let slots = world.slots_of(Role::Mds);
    let applied = |slot| Some((world.node::<MetaActor>(slot)?.0.state().position().index, slot));
    let (_, slot) = slots.into_iter().filter_map(applied).max()?;
    world.node::<MetaActor>(slot).map(|server| server.0.state())
}

impl Run {
    fn new(seed: u64, config: ClusterConfig, listen: Option<Sink>) -> Run {
        let (mut rng, replies) = (Rng::new(seed), Replies::default());
        let mut world = World::new(rng.next(), NetConfig::RELIABLE);
        listen.into_iter().for_each(|sink| world.trace.listen(sink));
        let mut cluster = Cluster::new(ClusterConfig { clients: 0, files: FILES_MAX, ..config });
        cluster.build(&mut world);
        cluster.config.clients = CLIENTS.len() as u32;
        let (mut clients, revocations) = (Vec::new(), Revocations::default());
        for (i, kind) in CLIENTS.into_iter().enumerate() {
            let (host, roster, replies) = (world.add_host(), Rc::clone(&cluster.survey.roster), Rc::clone(&replies));
            let revocations = (kind == Kind::Mount).then(|| Rc::clone(&revocations));
            let start = move |ctx| {
                let mut caller = Caller::start(&ctx, roster.borrow().mds.clone(), kind, &config, Rc::clone(&replies));
                caller.revocations.clone_from(&revocations);
                Ok(Box::new(caller) as Box<dyn Actor>)
            };
            clients.push(world.add_slot(&format!("client {i}"), Role::Client, host, 4096, Box::new(start)));
        }
        for slot in world.all_slots() {
            world.start_later(slot, if clients.contains(&slot) { START } else { MS });
        }
        world.run_until(START + MS);
        Run {
            faults: Faults::new(rng.fork(1), config.corruption),
            world,
            cluster,
            rng,
            model: Model::default(),
            stats: Stats::default(),
            clients,
            replies,
            revocations,
            pending: BTreeMap::new(),
            last_ticket: 0,
            awaited: 0,
            last_reply: None,
            patience: STALL_LIMIT,
            is_under_load: false,
            fault_phase: 14 * S,
            has_faults: true,
            truncates: false,
            schemes: Vec::new(),
            favourites: [0; OPERATOR],
            busy_until: 0,
        }
    }

    fn ino(&self, file: u32) -> InodeId {
        self.model.files[file as usize].ino
    }

    fn on_alarm(&mut self, alarm: u64) {
        let next = match alarm {
            _ if !self.is_under_load => return,
            ALARM_FAULT | ALARM_EXTRA_FAULT if !self.has_faults => return,
            ALARM_FAULT | ALARM_EXTRA_FAULT => {
                self.faults.inject_next(&mut self.world, &mut self.cluster, &mut self.model.history)
            }
            client => self.world.now() + self.work(client as usize),
        };
        self.widen_last_loss();
        if alarm != ALARM_EXTRA_FAULT {
            self.world.alarm(next, alarm);
        }
    }

    /// The cluster reports a loss in blocks of its own chunk size, so it counts for the whole of each file.
    fn widen_last_loss(&mut self) {
        for (_, first, count) in self.model.history.losses.last_mut().into_iter().flat_map(|loss| &mut loss.regions) {
            (*first, *count) = (0, cells::END);
        }
    }
}
