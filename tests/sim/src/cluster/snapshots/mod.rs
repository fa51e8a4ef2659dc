//! Native snapshots and clones under faults. Four clients use several files, of which an operator takes snapshots and makes
//! clones. A snapshot counts as a read of all its blocks during the command, and a clone starts with what its base has shown.

mod bursts;
mod caller;
mod calls;
mod cells;
mod checker;
pub mod encoding;
pub(super) mod model;
mod operator;
mod replicas;
mod returning;
pub mod scenarios;
mod seeds;
mod slow_members;
mod tree;
mod workload;

use super::{Cluster, ClusterConfig, MetaActor};
use crate::actor::{Actor, Role, SlotId};
use crate::faults::Faults;
use crate::network::NetConfig;
use crate::rng::Rng;
use crate::run::Failure;
use crate::system::System;
use crate::trace::Sink;
use crate::world::{MS, S, World};
use caller::{Caller, Kind, Replies, Reply, Revocations};
use calls::Pending;
use meta_state::State;
use model::Model;
pub(super) use operator::meta;
use std::collections::BTreeMap;
use std::ops::DerefMut;
use std::rc::Rc;
use types::{InodeId, Scheme};

/// The rules of snapshots and clones.
pub const RULES: [&str; 17] = [
    "snapshots_wait_for_holders",
    "snapshots_compare_positions",
    "snapshot_maps_omit_unverified",
    "settled_replicas_promise",
    "snapshots_flushed",
    "trims_recorded",
    "deletions_recorded_first",
    "clone_writes_await_bitmaps",
    "clone_reads_await_bitmaps",
    "inherited_reads_validated",
    "truncations_discard_first",
    "trees_wait_for_writers",
    "trees_pause_writers",
    "trees_wait_for_sizes",
    "content_preserved_before_writes",
    "trims_keep_directory_ids",
    "snapshot_reads_confirmed",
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
const FILES_MAX: u32 = 28;
/// By then a leader is elected and the servers have registered.
const START: u64 = 1500 * MS;
/// Nothing takes longer after the last fault.
pub(super) const STALL_LIMIT: u64 = 60 * S;
/// Lower alarms are the turns of the clients.
const ALARM_FAULT: u64 = CLIENTS.len() as u64;
/// A fault outside the regular series.
const ALARM_EXTRA_FAULT: u64 = ALARM_FAULT + 1;
pub(crate) const FIRST_FREE_ALARM: u64 = ALARM_EXTRA_FAULT + 1;

/// The world of a run, with whatever else runs in it.
pub(crate) trait Setting: DerefMut<Target = World> {
    /// Processes the next event. Returns it if it is one of the run's alarms, which are below [`FIRST_FREE_ALARM`].
    fn process_event(&mut self, cluster: &mut Cluster) -> Result<Option<u64>, String>;
}

impl Setting for Box<World> {
    fn process_event(&mut self, _: &mut Cluster) -> Result<Option<u64>, String> {
        Ok(self.step())
    }
}

pub(crate) struct Run<W = Box<World>> {
    pub world: W,
    pub cluster: Cluster,
    pub faults: Faults,
    pub rng: Rng,
    pub model: Model,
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
    pub takes_snapshots: bool,
    /// The directory that gets snapshots, if there is one.
    tree: Option<InodeId>,
    pub has_faults: bool,
    truncates: bool,
    /// The schemes with which files are erasure coded, if any.
    pub schemes: Vec<Scheme>,
    /// The file that each client uses most.
    favourites: [u32; OPERATOR],
    /// Until then the clients hardly pause.
    busy_until: u64,
}

/// Returns the state of the running metadata server that has applied the most.
pub(super) fn newest_state(world: &mut World) -> Option<&State> {
    let slots = world.slots_of(Role::Mds);
    let applied = |slot| Some((world.node::<MetaActor>(slot)?.0.state().position().index, slot));
    let (_, slot) = slots.into_iter().filter_map(applied).max()?;
    world.node::<MetaActor>(slot).map(|server| server.0.state())
}

impl Run {
    /// Starts a run in which nothing else takes part.
    fn new(seed: u64, config: ClusterConfig, listen: Option<Sink>) -> Run {
        Run::start(seed, ClusterConfig { clients: 0, ..config }, listen, Box::new)
    }
}

impl<W: Setting> Run<W> {
    /// Starts the cluster with the clients of `config` and those of the run.
    pub(crate) fn start(seed: u64, config: ClusterConfig, listen: Option<Sink>, wrap: impl FnOnce(World) -> W) -> Self {
        let (mut rng, replies) = (Rng::new(seed), Replies::default());
        let mut world = World::new(rng.next(), NetConfig::RELIABLE);
        listen.into_iter().for_each(|sink| world.trace.listen(sink));
        let mut cluster = Cluster::new(ClusterConfig { files: FILES_MAX, ..config });
        cluster.build(&mut world);
        cluster.config.clients += CLIENTS.len() as u32;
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
            world: wrap(world),
            cluster,
            rng,
            model: Model::default(),
            clients,
            replies,
            revocations,
            pending: BTreeMap::new(),
            last_ticket: 0,
            awaited: 0,
            last_reply: None,
            patience: STALL_LIMIT,
            is_under_load: false,
            takes_snapshots: true,
            tree: None,
            has_faults: true,
            truncates: false,
            schemes: Vec::new(),
            favourites: [0; OPERATOR],
            busy_until: 0,
        }
    }

    pub(crate) fn operator(&self) -> SlotId {
        self.clients[OPERATOR]
    }

    /// Checks the history. Other workloads' operations must have been imported.
    pub(crate) fn check_history(&mut self) -> Result<(), Failure> {
        self.model.disregard_delayed_writes();
        checker::check(&self.model)
    }

    pub(crate) fn ino(&self, file: u32) -> InodeId {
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
