//! Compares the `pacemaker` rules with `crm_simulate` on random clusters.

use crate::pacemaker;
use crate::random::{self, Control, NOW};
use anyhow::{Context, Result};
use ha_policy::Summary;
use ha_policy::model::{Cluster, Configuration, PlacementRules, Resource};
use std::collections::BTreeSet;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::path::PathBuf;

const TARGET_PERCENT: f64 = 99.0;

/// Compare placement, operations and fencing with crm_simulate on seeded random clusters.
#[derive(clap::Args)]
pub struct Differential {
    /// The number of clusters to compare. Seeds for which crm_simulate fails are skipped.
    #[arg(long, default_value_t = 5000)]
    seeds: usize,
    /// The first seed.
    #[arg(long, default_value_t = 0)]
    first: u64,
    /// Holds crm_simulate's answers for later runs, and the clusters on which the two differ.
    #[arg(long, default_value = "target/ha-differential")]
    dir: PathBuf,
    /// Reduce up to this many differing clusters to the parts that the difference needs.
    #[arg(long, default_value_t = 0, value_name = "N")]
    shrink: usize,
}

struct Oracle {
    dir: PathBuf,
    version: String,
}

impl Oracle {
    /// The lines in which the plans differ, or `None` if Pacemaker has no valid plan.
    fn compare(&self, cluster: &Cluster) -> Result<Option<Vec<String>>> {
        let xml = cib::write(cluster);
        let Some(theirs) = self.answer(&xml)? else { return Ok(None) };
        let Cluster { configuration, state } = cib::read(xml.as_bytes())?.cluster;
        let ours = ha_policy::plan(&configuration, &state, NOW, Some(PlacementRules::Pacemaker)).summary();
        let (ours, theirs) = (lines(&ours), lines(&theirs));
        let only_ours = ours.difference(&theirs).map(|line| format!("only pstorage: {line}"));
        Ok(Some(only_ours.chain(theirs.difference(&ours).map(|line| format!("only Pacemaker: {line}"))).collect()))
    }

    fn answer(&self, xml: &str) -> Result<Option<Summary>> {
        let mut hasher = DefaultHasher::new();
        (&self.version, xml).hash(&mut hasher);
        let path = self.dir.join(format!("{:016x}.json", hasher.finish()));
        if let Some(answer) = std::fs::read(&path).ok().and_then(|json| serde_json::from_slice(&json).ok()) {
            return Ok(answer);
        }
        let answer = pacemaker::simulate(xml)?;
        std::fs::write(&path, serde_json::to_vec(&answer)?).with_context(|| path.display().to_string())?;
        Ok(answer)
    }

    /// Removes one part after another, as long as the plans still differ.
    fn shrink(&self, mut cluster: Cluster) -> Cluster {
        let differs = |cluster: &Cluster| matches!(self.compare(cluster), Ok(Some(lines)) if !lines.is_empty());
        let mut index = 0;
        while let Some(smaller) = without_part(&cluster, index) {
            // Removing what a constraint refers to makes the document invalid.
            if cib::read(cib::write(&smaller).as_bytes()).is_ok() && differs(&smaller) {
                cluster = smaller;
            } else {
                index += 1;
            }
        }
        cluster
    }
}

fn lines(summary: &Summary) -> BTreeSet<String> {
    let places = summary.place.iter().flat_map(|(id, nodes)| nodes.iter().map(move |node| format!("{id} on {node}")));
    places.chain(summary.ops.iter().cloned()).chain(summary.fence.iter().map(|node| format!("fence {node}"))).collect()
}

/// Counts down through lists of parts, and removes the part at which it reaches zero.
struct Remover(Option<usize>);

impl Remover {
    fn take<T>(&mut self, parts: &mut Vec<T>) -> Option<T> {
        let index = self.0?;
        self.0 = index.checked_sub(parts.len());
        self.0.is_none().then(|| parts.remove(index))
    }
}

fn without_part(cluster: &Cluster, index: usize) -> Option<Cluster> {
    let Cluster { mut configuration, mut state } = cluster.clone();
    let Configuration {
        nodes,
        resources,
        properties,
        resource_defaults,
        orders,
        colocations,
        locations,
        tags,
        templates,
        ..
    } = &mut configuration;
    let mut remover = Remover(Some(index));
    remover.take(orders);
    remover.take(colocations);
    remover.take(locations);
    remover.take(tags);
    let mut removed = remover.take(resources).map_or(Vec::new(), |resource| resource.primitives().to_vec());
    for resource in resources.iter_mut() {
        if let Resource::Group(group) = resource {
            removed.extend(remover.take(&mut group.members));
        }
    }
    remover.take(templates);
    if let Some(node) = remover.take(nodes) {
        state.nodes.retain(|other| other.name != node.name);
    }
    for node in &mut state.nodes {
        node.resources.retain(|history| removed.iter().all(|primitive| primitive.id != history.id));
        node.fail_counts.retain(|count| removed.iter().all(|primitive| primitive.id != count.resource));
        remover.take(&mut node.resources);
        remover.take(&mut node.fail_counts);
    }
    for set in properties.iter_mut().chain(resource_defaults).chain(nodes.iter_mut().flat_map(|n| &mut n.attributes)) {
        remover.take(&mut set.attributes);
    }
    for resource in resources {
        if !matches!(resource, Resource::Primitive(_)) {
            resource.meta_mut().iter_mut().for_each(|set| drop(remover.take(&mut set.attributes)));
        }
        for primitive in resource.primitives_mut() {
            primitive.meta.iter_mut().for_each(|set| drop(remover.take(&mut set.attributes)));
            remover.take(&mut primitive.parameters);
            remover.take(&mut primitive.operations);
        }
    }
    remover.0.is_none().then_some(Cluster { configuration, state })
}

impl Differential {
    pub fn run(&self) -> Result<bool> {
        let oracle = Oracle { dir: self.dir.join("answers"), version: pacemaker::version()? };
        std::fs::create_dir_all(&oracle.dir).with_context(|| oracle.dir.display().to_string())?;
        let (mut equal, mut different, mut invalid) = (0, 0, 0);
        for seed in self.first..u64::MAX {
            if equal + different == self.seeds {
                break;
            }
            let mut cluster = random::cluster(seed, Control::Partial);
            match oracle.compare(&cluster).with_context(|| format!("seed {seed}"))? {
                None => invalid += 1,
                Some(lines) if lines.is_empty() => equal += 1,
                Some(mut lines) => {
                    if different < self.shrink {
                        cluster = oracle.shrink(cluster);
                        lines = oracle.compare(&cluster)?.unwrap_or_default();
                    }
                    different += 1;
                    let path = self.dir.join(format!("seed-{seed}.xml"));
                    std::fs::write(&path, cib::write(&cluster))?;
                    println!("{}: {}", path.display(), lines.join("; "));
                }
            }
        }
        let percent = 100.0 * equal as f64 / self.seeds.max(1) as f64;
        println!("{equal} of {} clusters agree with {} ({percent:.2}%)", self.seeds, oracle.version);
        let share = 100.0 * f64::from(invalid) / (self.seeds as f64 + f64::from(invalid)).max(1.0);
        println!(
            "{invalid} more ({share:.1}% of all) were left out, because crm_simulate could not carry out its own plan"
        );
        Ok(percent >= TARGET_PERCENT)
    }
}
