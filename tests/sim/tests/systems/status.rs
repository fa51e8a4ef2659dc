//! Tests that the checks of `status` fail if the metadata servers report only what those of release 0.4 did.
#![cfg(feature = "status")]

use sim::cluster::Switches;
use sim::cluster::status::{self, Release};
use sim::run::Outcome;

const SEEDS: u64 = 20;

/// Fails unless the check stops one of the first seeds, which passes with the current reports.
fn expect_failure(run: fn(u64, Release) -> Outcome, check: &str) {
    let is_found = |seed: u64| {
        let reason = run(seed, Release::Version0_4).failure.map(|failure| failure.reason);
        eprintln!("seed {seed}: {reason:?}");
        reason.is_some_and(|reason| reason.starts_with(check))
    };
    let seed = (1..=SEEDS).find(|seed| is_found(*seed)).unwrap_or_else(|| panic!("no seed fails with `{check}`"));
    let failure = run(seed, Release::Current(Switches::ALL)).failure;
    assert!(failure.is_none(), "seed {seed}: {failure:?}");
}

#[test]
fn the_advice_does_not_end_without_the_records() {
    expect_failure(status::run_advice, "advice:");
}

#[test]
fn a_failure_is_wrongly_called_survivable_without_the_paths() {
    expect_failure(status::run_with_broken_path, "survival:");
}

#[test]
fn there_seems_to_be_nothing_to_do_about_damaged_data_without_the_records() {
    expect_failure(status::run_with_lost_chunk, "nothing to do:");
}

/// In these seeds the advice ended early or never, a drain copied a chunk again and again, or a full site blocked writes unnoticed.
#[test]
fn rare_situations_are_reported_truthfully() {
    for seed in [241, 264, 349, 382, 519, 879] {
        let failure = status::run(seed, Release::Current(Switches::ALL), None).failure;
        assert!(failure.is_none(), "seed {seed}: {failure:?}");
    }
}
