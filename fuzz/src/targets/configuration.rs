//! The HA configuration: CIB XML, and the planner on whatever the reader accepts.

use super::Target;
use data_encoding::HEXLOWER;
use ha_policy::model::{Cluster, PlacementRules, Timestamp};
use ha_policy::scenario::Simulation;

/// A few digits in `clone-max` ask for a plan that is valid but slow, and teaches nothing that a small one does not.
const MAX_PLANNED_INSTANCES: usize = 200;

pub fn all() -> Vec<Target> {
    let seeds = || vec![include_bytes!("../../../package/examples/ha-cluster.xml").to_vec()];
    vec![
        Target { name: "cib", seeds, fix_up: None, run },
        Target { name: "ha-documents", seeds: document_seeds, fix_up: None, run: run_document },
    ]
}

fn document_seeds() -> Vec<Vec<u8>> {
    let pinned = include_str!("../../../crates/ha/ha/tests/managers/documents-v1.tsv").lines();
    pinned.filter_map(|line| line.split('\t').nth(1)).filter_map(|hex| HEXLOWER.decode(hex.as_bytes()).ok()).collect()
}

fn run_document(input: &[u8]) -> Result<(), String> {
    use ha::documents::{Orders, Report, Requests, decode, encode};
    let is_stable = decode::<Orders>(input).ok().is_none_or(|orders| decode(&encode(&orders)) == Ok(orders))
        && decode::<Report>(input).ok().is_none_or(|report| decode(&encode(&report)) == Ok(report))
        && decode::<Requests>(input).ok().is_none_or(|requests| decode(&encode(&requests)) == Ok(requests));
    if is_stable { Ok(()) } else { Err("the document changes when it is encoded again".into()) }
}

/// What the reader accepts can be written, read again without change, and planned.
fn run(input: &[u8]) -> Result<(), String> {
    let Ok(document) = cib::read(input) else { return Ok(()) };
    let rewrite = |text: &str| match cib::read(text.as_bytes()) {
        Ok(document) => Ok(cib::write(&document.cluster)),
        Err(error) => Err(format!("the written form is refused: {error}")),
    };
    let first = cib::write(&document.cluster);
    let second = rewrite(&first)?;
    // Once malformed records are gone, the next reading may summarise more probes, which reorders the status.
    if first.split("<status>").next() != second.split("<status>").next() || rewrite(&second)? != second {
        return Err("the written form changes when it is read and written again".into());
    }
    if cib::limits::instances(&document.cluster.configuration) <= MAX_PLANNED_INSTANCES {
        plan(document.cluster);
    }
    Ok(())
}

fn plan(cluster: Cluster) {
    for rules in [PlacementRules::Native, PlacementRules::Pacemaker] {
        let mut simulation = Simulation::new(cluster.clone(), Timestamp(1_900_000_000), Some(rules));
        simulation.execute(simulation.plan());
        simulation.plan();
    }
}
