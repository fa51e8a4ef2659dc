//! Tests that the checks of `status` fail if the metadata servers behave as in release 0.4.
#![cfg(feature = "status")]

use sim::cluster::status::{self, Release};

/// Returns the reason for which the seed fails.
fn failure_with_0_4(seed: u64) -> String {
    let (outcome, _) = marks::record_violations(|| status::run(seed, Release::Version0_4, None));
    outcome.failure.map(|failure| failure.reason).unwrap_or_default()
}

#[test]
fn probe() {
    if let Ok(n) = std::env::var("PROBE") {
        for seed in 1..n.parse::<u64>().unwrap() {
            println!("{seed} {}", failure_with_0_4(seed).replace('\n', " ").chars().take(260).collect::<String>());
        }
    }
}
