//! Runs managers on the real HA store under seeded faults, and pins the encoding of their documents.

mod configuration;
mod format;
mod notifications;
mod policies;
mod proofs;
#[path = "../../../../../tests/testkit/src/seeds.rs"]
mod selected_seeds;
mod simulation;

use ha::HaRules;

fn run(seeds: impl IntoIterator<Item = u64>) {
    let (mut total, mut failures) = (simulation::Counts::default(), Vec::new());
    for seed in seeds {
        match simulation::run(seed, HaRules::ALL) {
            Ok(counts) => counts.into_iter().for_each(|(what, count)| *total.entry(what).or_default() += count),
            Err(error) => failures.push(format!("HA_SEED={seed} fails {error}")),
        }
    }
    println!("{total:#?}");
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

#[test]
fn resources_run_once_and_end_up_as_configured() {
    // In the last two, a resource is removed while its state is unknown.
    run(std::env::var("HA_SEED").map_or((0..10).chain([343, 828]).collect(), |seed| vec![seed.parse().unwrap()]));
}

#[test]
#[ignore = "takes minutes"]
fn a_thousand_seeds() {
    run(selected_seeds::selected_or(0..1000));
}

#[test]
#[ignore = "takes several seconds"]
fn the_simulation_notices_every_disabled_rule() {
    for rule in HaRules::NAMES {
        let rules = HaRules::without(rule).unwrap();
        let found = (0..1000).find_map(|seed| Some((seed, simulation::run(seed, rules).err()?)));
        println!("{rule}: {:?}", found.unwrap_or_else(|| panic!("no seed fails without {rule}")));
    }
}
