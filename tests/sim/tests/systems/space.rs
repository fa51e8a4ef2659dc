//! Tests that the seeds of the space system find violations of the rules about failure domains and space by themselves.
#![cfg(feature = "cluster")]

use replica::rules::Rules;
use sim::cluster::{Switches, space};

/// Returns the name of the check that stops the seed. A violated invariant does not count, because it may merely restate a rule.
fn failed_check(seed: u64, switches: Switches) -> Option<String> {
    let (outcome, _) = marks::record_violations(|| space::run(seed, switches, None));
    Some(outcome.failure?.reason.split(':').next()?.into())
}

#[test]
fn the_checks_fail_with_the_rules_of_release_0_4() {
    let rules = Rules {
        repairs_add_domains: false,
        drops_keep_domains: false,
        moves_keep_domains: false,
        writes_need_min_domains: false,
        guest_reserve_is_kept: false,
        least_protected_go_first: false,
        ..Rules::ALL
    };
    let failed = Vec::from_iter((1..=20).filter_map(|seed| failed_check(seed, Switches { rules, ..Switches::ALL })));
    for check in ["second replica", "reserve"] {
        assert!(failed.iter().any(|name| name == check), "`{check}` is not among {failed:?}");
    }
}

#[test]
fn the_same_seed_is_the_same_run() {
    let [first, again, other] = [1, 1, 2].map(|seed| space::run(seed, Switches::ALL, None));
    assert_eq!(first.hash, again.hash);
    assert_ne!(first.hash, other.hash);
    assert!(first.stats.acknowledged > 100, "{:?}", first.stats);
}

/// In these seeds, a takeover finds only full servers, a chunk has two draining members, and a server resyncs after a power loss
/// while other chunks have one replica.
#[test]
fn repairs_advance_in_order_on_nearly_full_servers() {
    for seed in [974, 806, 971] {
        assert_eq!(failed_check(seed, Switches::ALL), None, "seed {seed}");
    }
}
