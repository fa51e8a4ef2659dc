//! All features in one cluster. Each seed selects some of them, and some kinds of fault.
//!
//! Every workload has its own checker. Its files are also files of the [model of snapshots](super::snapshots), whose operator
//! takes snapshots of them, clones and encodes them, and whose clients read them. That model imports all their reads and
//! writes, so a snapshot is checked against what guests, initiators, programs and resources have written.

mod ending;
mod mix;
pub mod scenarios;
mod setup;
mod workloads;

pub use mix::{Feature, Mix};

use super::snapshots::{Run, newest_state};
use crate::run::{Failure, Outcome, Stats, check_history};
use crate::system::System;
use crate::trace::Sink;
use crate::world::S;
use std::collections::{BTreeMap, BTreeSet};
use types::InodeId;
use workloads::Workloads;

const FAULT_PHASE: u64 = 5 * S;
/// A node or a gateway is fenced only after its lease has expired.
const FAULT_PHASE_WITH_FENCES: u64 = 8 * S;

/// The workload that writes a file.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Use {
    Mounts,
    Nodes,
    Resources,
    Unit,
    Guests,
}

impl Use {
    fn describe(self) -> &'static str {
        match self {
            Use::Mounts => "files of mounts",
            Use::Nodes => "files of nodes",
            Use::Resources => "files of resources",
            Use::Unit => "logical units",
            Use::Guests => "exclusive volumes",
        }
    }
}

struct Simulation {
    run: Run<Workloads>,
    mix: Mix,
    /// The files also lie in a directory that gets snapshots.
    has_tree: bool,
    /// By file. The others belong to the operator's clients.
    uses: BTreeMap<u32, Use>,
    /// The snapshot from which volumes are cloned.
    template: Option<usize>,
    /// The directory and name of each volume.
    volumes: Vec<(InodeId, String)>,
    /// Files of workloads, with what other features have done to them.
    met: BTreeSet<(u32, &'static str)>,
}

/// Runs one seed with its mix. `listen` receives the trace lines.
pub fn run(seed: u64, mix: Mix, listen: Option<Sink>) -> Outcome {
    marks::take_counts();
    let mut simulation = Simulation::start(seed, mix, listen);
    let mut result = simulation.set_up().and_then(|()| simulation.run_load()).and_then(|()| simulation.finish());
    let Run { world, cluster, .. } = &mut simulation.run;
    // If recovery needs an operator, a stall violates no guarantee.
    let needs_operator = result.as_ref().is_err_and(|why| why.starts_with("stall")) && cluster.needs_operator(world);
    if needs_operator {
        result = Ok(());
    }
    let failure = simulation.check().and(result.map_err(failure)).err().map(|Failure { reason, detail }| {
        let Mix { features, faults, .. } = &simulation.mix;
        Failure { reason, detail: format!("features {features:?}, faults {faults:?}\n{detail}") }
    });
    Outcome {
        seed,
        failure,
        hash: simulation.run.world.trace.value(),
        stats: Stats { needs_operator, ..simulation.stats() },
    }
}

fn failure(reason: String) -> Failure {
    Failure { reason, detail: String::new() }
}

/// Returns the files that have a stripe.
fn encoded_files(run: &mut Run<Workloads>, files: &BTreeMap<u32, Use>) -> Vec<u32> {
    let stripes = newest_state(&mut run.world).into_iter().flat_map(|state| state.stripes().from((InodeId::NONE, 0)));
    let encoded = BTreeSet::from_iter(stripes.map(|((ino, _), _)| ino));
    files.keys().copied().filter(|file| encoded.contains(&run.ino(*file))).collect()
}

impl Simulation {
    fn run_load(&mut self) -> Result<(), String> {
        let Simulation { run, mix, uses, met, .. } = self;
        run.world.begin_load(&mix.faults);
        let time = if mix.has_nodes() || mix.has(Feature::Attachments) { FAULT_PHASE_WITH_FENCES } else { FAULT_PHASE };
        run.run_load(time, |run| met.extend(encoded_files(run, uses).into_iter().map(|file| (file, "encoded"))))?;
        met.extend(run.model.snapshots.iter().map(|snapshot| (snapshot.file, "with snapshots")));
        for (file, origin) in (0..).zip(&run.model.files).filter_map(|(number, file)| Some((number, file.origin?))) {
            met.extend([(file, "made as clones"), (origin, "cloned")]);
        }
        Ok(())
    }

    /// Applies the checkers that need a whole history, once.
    fn check(&mut self) -> Result<(), Failure> {
        let Run { world: Workloads { hosts, contest, mounts, .. }, model, .. } = &mut self.run;
        if let Some(history) = mounts.as_mut().map(|mounts| &mut mounts.work.history) {
            history.losses.clone_from(&model.history.losses);
            check_history(history)?;
            model.import_records(&history.records);
        }
        let mut transfers = hosts.transfers();
        if let Some(contest) = contest {
            contest.check().map_err(failure)?;
            transfers.extend(contest.transfers());
        }
        model.import_transfers(&transfers);
        self.run.check_history()
    }

    fn stats(&self) -> Stats {
        let (Run { world, faults, model, .. }, mut stats) = (&self.run, Stats::default());
        let mut count = |what: &str, count: u64| *stats.counts.entry(what.into()).or_default() += count;
        self.mix.features.iter().for_each(|feature| count(&format!("seeds with {feature:?}"), 1));
        for (file, what) in &self.met {
            count(&format!("{} {what}", self.uses.get(file).map_or("volumes", |purpose| purpose.describe())), 1);
        }
        world.hosts.counts().iter().for_each(|(what, n)| count(what, *n));
        world.contest.iter().flat_map(|contest| contest.counts()).for_each(|(what, n)| count(what, n as u64));
        world.mounts.iter().for_each(|mounts| count("operations of mounts", mounts.work.history.acknowledged() as u64));
        let is_reported =
            |what: &str| ["clones", "bound reached", "direct reads"].iter().any(|start| what.starts_with(start));
        world.counts.iter().filter(|(what, _)| is_reported(what)).for_each(|(what, n)| count(what, *n));
        count("snapshots", model.snapshots.len() as u64);
        count("snapshots of directories", model.tree_snapshots.len() as u64);
        let of_guests = world.contest.iter().flat_map(|contest| &contest.faults);
        for (kind, count) in faults.counts.iter().chain(&world.faults).chain(of_guests) {
            *stats.faults.entry(*kind).or_default() += count;
        }
        (stats.acknowledged, stats.losses) = (model.history.acknowledged() as u64, model.history.losses.len() as u64);
        (stats.net, stats.time, stats.coverage) = (world.network.stats, world.now(), world.coverage.clone());
        stats.coverage.collect_points();
        stats
    }
}
