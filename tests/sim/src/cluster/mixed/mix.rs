//! What a seed selects: its features, its kinds of fault, and the cluster that they need.

use crate::cluster::snapshots::encoding::{self, SCHEMES};
use crate::cluster::{ClusterConfig, Switches, attachment, snapshots};
use crate::faults::{Factors, Fault};
use crate::rng::Rng;
use std::collections::BTreeSet;
use types::Scheme;

/// A workload, or something that the operator does to the files of all workloads.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, clap::ValueEnum)]
pub enum Feature {
    /// Mounts use files, directories and file locks.
    Files,
    /// Gateways and a mount write the same volumes.
    Volumes,
    /// Guests compete for an exclusive volume.
    Attachments,
    /// The operator takes and deletes snapshots of files and of a directory, and makes and flattens clones.
    Snapshots,
    /// The operator has files encoded and decoded.
    Encoding,
    /// Initiators reserve, preempt and write a logical unit with three gateways.
    Reservations,
    /// Programs use the lock manager and service groups.
    Locks,
    /// HA managers run resources, which write to files.
    Ha,
}

impl Feature {
    /// All features.
    pub fn all() -> impl Iterator<Item = Feature> + Clone {
        <Feature as clap::ValueEnum>::value_variants().iter().copied()
    }

    /// Returns its rules. Those of files and replication belong to the default system, so only a few are listed.
    pub fn rules(self) -> Vec<&'static str> {
        match self {
            Feature::Files => vec!["locks_conflict", "compared_first"],
            Feature::Volumes => vec!["no_gaps"],
            Feature::Attachments => attachment::RULES.to_vec(),
            Feature::Snapshots => snapshots::RULES.to_vec(),
            Feature::Encoding => encoding::RULES.to_vec(),
            Feature::Reservations => multipath::MultipathRules::NAMES.to_vec(),
            Feature::Locks => {
                let all = [meta_state::coordination::CoordinationRules::NAMES, agent::AgentRules::NAMES].concat();
                all.into_iter().filter(|rule| !Feature::Ha.rules().contains(rule)).collect()
            }
            Feature::Ha => vec!["fences_wait_for_leases"],
        }
    }
}

/// The features and faults of a run.
#[derive(Clone, Debug)]
pub struct Mix {
    /// The features.
    pub features: BTreeSet<Feature>,
    /// Empty if the run has no faults. Then no operation may fail.
    pub faults: Factors,
    pub(super) config: ClusterConfig,
    /// The schemes with which files are erasure coded.
    pub(super) schemes: Vec<Scheme>,
}

impl Mix {
    /// Draws the mix of a seed, and adds the `required` features.
    pub fn draw(seed: u64, required: &[Feature], switches: Switches) -> Mix {
        let mut rng = Rng::new(seed).fork(1);
        // Small mixes take a feature deep into its states, and large ones make all of them meet.
        let count = [2, 2, 2, 2, 2, 2, 2, 3, 3, 3, 3, 3, 4, 4, 5, 8][rng.below(16) as usize];
        let mut others = Vec::from_iter(Feature::all());
        others.sort_by_cached_key(|feature| (!required.contains(feature), rng.next()));
        let mut features = BTreeSet::from_iter(others.into_iter().take(required.len().max(count)));
        if features.iter().all(|feature| matches!(feature, Feature::Snapshots | Feature::Encoding)) {
            features.insert(Feature::Volumes);
        }
        Mix::draw_faults(features, switches, &mut rng)
    }

    /// Draws the faults of a seed that has exactly these features.
    pub fn with_features(seed: u64, features: &[Feature], switches: Switches) -> Mix {
        Mix::draw_faults(features.iter().copied().collect(), switches, &mut Rng::new(seed).fork(1))
    }

    fn draw_faults(features: BTreeSet<Feature>, switches: Switches, rng: &mut Rng) -> Mix {
        let percent = [0, 30, 30, 50, 50, 50, 70, 70, 70, 90, 90, 100][rng.below(12) as usize];
        let draw_factor = |kind| {
            // Corruption makes every server scrub all the time, which doubles the cost of a run.
            let is_included = rng.percent(if kind == Fault::Corruption { percent / 4 } else { percent });
            is_included.then(|| (kind, if rng.percent(30) { 4 } else { 1 }))
        };
        let faults = Fault::all().filter_map(draw_factor).collect();
        Mix::new(features, faults, switches, rng)
    }

    /// Draws a cluster for these features and faults.
    pub(super) fn new(features: BTreeSet<Feature>, faults: Factors, switches: Switches, rng: &mut Rng) -> Mix {
        let mut mix = Mix { features, faults, config: ClusterConfig::default(), schemes: Vec::new() };
        if mix.has(Feature::Encoding) {
            let widest = rng.below(SCHEMES.len() as u64) as usize;
            mix.schemes = SCHEMES[widest.min(rng.below(2) as usize)..=widest].to_vec();
        }
        // The nodes and the guests' gateways have a fixed list of metadata servers, and a stripe needs all tiers.
        let is_fixed = mix.has_nodes() || mix.has(Feature::Attachments) || mix.has(Feature::Encoding);
        mix.config = ClusterConfig {
            switches,
            clients: if mix.has(Feature::Files) { 2 } else { 0 },
            // One server is spare.
            servers: mix.schemes.last().map_or(mix.config.servers, |widest| widest.shards() as u32 + 1),
            parity: mix.schemes.first().map(|narrowest| narrowest.parity),
            // What shared writers have written is converted only after a minute.
            shares: rng.percent(if mix.has(Feature::Encoding) { 15 } else { 80 }),
            corruption: mix.faults.contains_key(&Fault::Corruption),
            pages: rng.percent(75),
            waits_for_restarts: rng.percent(40),
            membership_changes: !is_fixed && rng.percent(50),
            relays: rng.percent(50),
            caches: rng.percent(50),
            turn_budget: rng.percent(25).then(|| rng.range(1, 4) as usize),
            tight_bounds: rng.percent(35),
            read_map_bytes: ClusterConfig::read_map_for(rng.next()),
            ..mix.config
        };
        mix
    }

    /// Whether the run has this feature.
    pub fn has(&self, feature: Feature) -> bool {
        self.features.contains(&feature)
    }

    /// Whether three of the hosts run agents.
    pub(super) fn has_nodes(&self) -> bool {
        self.has_node_storage() || self.has(Feature::Reservations)
    }

    /// Whether the nodes have storage clients for their programs.
    pub(super) fn has_node_storage(&self) -> bool {
        self.has(Feature::Locks) || self.has(Feature::Ha)
    }
}
