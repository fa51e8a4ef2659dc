//! Runs the seeds that lose sites, the witness and the link between the sites.
#![cfg(feature = "cluster")]

#[path = "../../../testkit/src/seeds.rs"]
mod selected_seeds;

use sim::cluster::scenarios::sites::seeds::run;
use std::ops::Range;

fn check(seeds: Range<u64>) {
    let failure = |seed| {
        let reason = sim::panics::catch(|| run(seed, None)).flatten().err()?;
        Some(format!("seed {seed}: {reason}\nreplay with: SITES_SEED={seed} cargo xtask soak site-seeds"))
    };
    let failures = Vec::from_iter(seeds.filter_map(failure));
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

#[test]
fn no_write_is_lost_and_only_one_side_writes() {
    check(0..12);
}

#[test]
fn a_seed_fails_without_the_rule_of_two_sites() {
    let fails = |seed| run(seed, Some("writes_need_two_sites")).is_err_and(|e| e.contains("in one site"));
    let (is_detected, _) = marks::record_violations(|| (0..12).any(fails));
    assert!(is_detected);
}

/// `SITES_SEED` replays one seed with a trace.
#[test]
#[ignore = "takes minutes; run `cargo xtask soak site-seeds`"]
fn many_seeds() {
    match std::env::var("SITES_SEED").map(|seed| seed.parse().expect("a seed is a number")) {
        Ok(seed) => {
            sim::scenario::print_traces();
            check(seed..seed + 1)
        }
        Err(_) => check(selected_seeds::selected_or(12..300)),
    }
}
