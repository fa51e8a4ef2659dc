//! Checks with crash images that durable data survives and that recovery never reports false corruption.

use raft_log::crash::{explore, explore_one};

#[test]
fn durable_appends_survive_crashes() {
    let r = explore(1, 3000);
    println!("{r:?}");
    assert!(r.failures.is_empty(), "{}", r.failures.join("\n"));
    // Check that the exploration covers the interesting cases.
    assert!(r.images == 3000 && r.torn > 100 && r.more_than_acknowledged > 100, "{r:?}");
    assert!(r.bases > 10 && r.removed > 10 && r.continued > 50, "{r:?}");
    assert!(r.installs > 10 && r.discarded > 5, "{r:?}");
}

#[test]
fn same_seed_same_exploration() {
    assert_eq!(explore(7, 200), explore(7, 200));
}

/// Regression tests for two histories. In one, the oldest remaining segment had been preallocated before a restart and
/// never started. In the other, a snapshot was to retain entries from before the start of the log.
#[test]
fn regression_seeds_pass() {
    for seed in [0x4cac_026c_8158_f903, 0xf6a9_d80a_6dd3_d218] {
        let r = explore_one(seed, 100);
        assert!(r.failures.is_empty(), "{}", r.failures.join("\n"));
    }
}
