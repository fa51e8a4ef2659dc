//! Tests that the mixed system mixes: its seeds combine all features and faults, its features meet on the same files, and each
//! feature's checker detects a broken rule there.
#![cfg(feature = "cluster")]

use sim::cluster::Switches;
use sim::cluster::mixed::{Feature, Mix, run};
use sim::faults::Fault;
use sim::panics::catch_in_seed;
use std::collections::BTreeSet;

#[test]
fn the_seeds_combine_every_feature_with_every_other_and_with_every_fault() {
    let mixes = Vec::from_iter((1..=2000).map(|seed| Mix::draw(seed, &[], Switches::ALL)));
    let count = |is_wanted: &dyn Fn(&Mix) -> bool| mixes.iter().filter(|m| is_wanted(m)).count();
    for a in Feature::all() {
        for b in Feature::all().filter(|b| *b != a) {
            assert!(count(&|mix| mix.has(a) && mix.has(b)) >= 200, "{a:?} rarely runs with {b:?}");
            assert!(count(&|mix| mix.has(a) && !mix.has(b)) >= 200, "{a:?} rarely runs without {b:?}");
            for fault in Fault::all() {
                let all = count(&|mix| mix.has(a) && mix.has(b) && mix.faults.contains_key(&fault));
                assert!(all >= 20, "{a:?} and {b:?} run only {all} times with {fault:?}");
            }
        }
        assert!(count(&|mix| mix.has(a) && mix.faults.is_empty()) >= 20, "{a:?} rarely runs without faults");
    }
}

#[test]
fn the_files_of_every_workload_are_encoded_and_get_snapshots_while_in_use() {
    let files = ["files of mounts", "files of nodes", "files of resources", "logical units", "exclusive volumes"];
    let meetings = files.iter().flat_map(|files| ["encoded", "with snapshots"].map(|what| format!("{files} {what}")));
    let work = ["operations of mounts", "writes of guests", "writes of resources", "SCSI writes", "reads under a lock"];
    let mut missing = BTreeSet::from_iter(meetings.chain(work.map(String::from)));
    missing.extend(
        [
            "exclusive volumes made as clones",
            "guests fenced",
            "group events",
            "direct reads",
            "snapshots of directories",
        ]
        .map(String::from),
    );
    for seed in 1..=20 {
        let mix = Mix::draw(seed, &Vec::from_iter(Feature::all()), Switches::ALL);
        let outcome = catch_in_seed(seed, || run(seed, mix, None));
        assert_eq!(outcome.failure, None, "seed {seed} with all features");
        missing.retain(|what| outcome.stats.counts.get(what).is_none_or(|count| *count == 0));
        if missing.is_empty() {
            return;
        }
    }
    panic!("no run had {missing:?}");
}

#[test]
fn bursts_reach_each_bound_of_the_chunk_servers() {
    let bounds = ["writes", "old content", "reads", "a write was queued"];
    let mut missing = BTreeSet::from_iter(bounds.map(|bound| format!("bound reached: {bound}")));
    for seed in 1..=20 {
        let mix = Mix::with_features(seed, &[Feature::Volumes, Feature::Snapshots], Switches::ALL);
        let outcome = catch_in_seed(seed, || run(seed, mix, None));
        assert_eq!(outcome.failure, None, "seed {seed}");
        missing.retain(|what| !outcome.stats.counts.contains_key(what));
        if missing.is_empty() {
            return;
        }
    }
    panic!("no run had {missing:?}");
}

/// `sim mutants --system mixed --seeds-only` tries all rules. These are detected within a few seeds.
#[test]
fn the_seeds_detect_a_mutant_of_each_feature() {
    use Feature::*;
    let mutants = [
        ("locks_conflict", [Files, Encoding]),
        ("no_gaps", [Volumes, Snapshots]),
        ("owners_alone_write", [Attachments, Snapshots]),
        ("truncations_discard_first", [Snapshots, Files]),
        ("overlays_are_merged", [Encoding, Attachments]),
        ("gateways_drain", [Reservations, Snapshots]),
        ("modes_conflict", [Locks, Snapshots]),
        ("fences_wait_for_leases", [Ha, Snapshots]),
    ];
    assert!(Feature::all().eq(mutants.map(|(_, features)| features[0])));
    for (rule, features) in mutants {
        let switches = Switches::without(Some(rule)).unwrap();
        let failure = |seed| Some((seed, run(seed, Mix::with_features(seed, &features, switches), None).failure?));
        let (found, _) = marks::record_violations(|| (1..=100).find_map(failure));
        let (seed, failure) = found.unwrap_or_else(|| panic!("no seed fails without {rule}"));
        println!("{rule}: seed {seed}: {}", failure.reason);
    }
}

#[test]
fn the_same_seed_is_the_same_run() {
    let features = [Feature::Attachments, Feature::Ha];
    let [first, second] = [2, 2].map(|seed| run(seed, Mix::with_features(seed, &features, Switches::ALL), None));
    assert_eq!((first.hash, first.stats), (second.hash, second.stats));
}

#[test]
fn scenarios_pass_with_all_rules_and_one_needs_its_rule() {
    for (name, what, script) in sim::cluster::mixed::scenarios::all() {
        assert_eq!(script(None), Ok(()), "{name}: {what}");
        if name == "attach-needs-storage" {
            let (result, _) = marks::record_violations(|| script(Some("displaced_fences_reach_chunks")));
            assert!(result.is_err());
        }
    }
}
