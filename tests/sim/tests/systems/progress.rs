//! Tests that the seeds of the progress system find the stalls of release 0.4 by themselves.
#![cfg(feature = "cluster")]

use replica::rules::Rules;
use sim::cluster::{Switches, progress};

/// Fails unless each of these checks stops one of the first seeds, which passes with all rules.
fn expect_failures(rules: Rules, checks: &[&str]) {
    let mut missing = checks.to_vec();
    for seed in 1..=100 {
        let (outcome, _) = marks::record_violations(|| progress::run(seed, Switches { rules, ..Switches::ALL }, None));
        let Some(failure) = outcome.failure else { continue };
        let is_found = |check: &&str| failure.reason.starts_with(&format!("{check}:"));
        if missing.iter().any(is_found) && progress::run(seed, Switches::ALL, None).failure.is_none() {
            missing.retain(|check| !is_found(check));
        }
        if missing.is_empty() {
            return;
        }
    }
    panic!("no seed fails the checks {missing:?}");
}

#[test]
fn the_checks_fail_if_a_change_of_lease_cancels_joins() {
    expect_failures(Rules { joins_outlive_leases: false, ..Rules::ALL }, &["copy"]);
}

/// Few seeds add a host while all files change hands, so this runs only their starts.
#[test]
fn the_check_of_balancing_fails_if_a_change_of_lease_cancels_joins() {
    let rules = Rules { joins_outlive_leases: false, ..Rules::ALL };
    let starves = |seed: &u64| {
        let (result, _) =
            marks::record_violations(|| progress::run_balancing(*seed, Switches { rules, ..Switches::ALL }));
        result.is_err_and(|reason| reason.starts_with("balance:"))
    };
    let seed = (1..=1000).find(starves).expect("no seed fails the check");
    assert_eq!(progress::run_balancing(seed, Switches::ALL), Ok(()));
}

#[test]
fn the_checks_fail_if_a_stuck_chunk_blocks_its_file() {
    expect_failures(Rules { stalled_chunks_block_only_themselves: false, ..Rules::ALL }, &["read", "request"]);
}

fn expect_success(seed: u64) {
    let failure = progress::run(seed, Switches::ALL, None).failure;
    assert!(failure.is_none(), "seed {seed}: {failure:?}");
}

/// In this seed, a member of a chunk with a minimum of one replica dies while three clients take turns with the file.
#[test]
fn a_read_reports_a_dead_member_although_the_lease_changes() {
    expect_success(14);
}

#[test]
fn a_join_gives_up_a_dead_source_although_the_lease_changes() {
    expect_success(62);
}

#[test]
fn a_file_stays_readable_if_only_full_servers_could_replace_a_member() {
    expect_success(221);
}

#[test]
fn a_blocked_write_under_a_lease_of_an_earlier_term_stops_no_reads() {
    expect_success(807);
}

#[test]
fn a_blocked_writer_drives_joins_although_its_lease_is_recalled() {
    expect_success(801);
}

#[test]
fn repairs_continue_while_clients_wait_for_a_stalled_takeover() {
    expect_success(777);
}

#[test]
fn a_layout_change_passes_the_clients_that_wait_for_a_stalled_takeover() {
    expect_success(236);
}

#[test]
fn an_offline_member_is_replaced_although_its_chunk_has_a_surplus() {
    expect_success(475);
}

#[test]
fn a_chunk_with_an_unknown_end_is_repaired_although_no_writer_uses_it() {
    expect_success(762);
}

#[test]
fn a_silent_shared_writer_is_blocked_although_a_chunk_of_its_file_is_offline() {
    expect_success(995);
}

#[test]
fn balancing_keeps_the_sparse_replica_that_it_has_moved() {
    expect_success(53);
}

#[test]
fn the_same_seed_is_the_same_run() {
    let [first, again, other] = [1, 1, 2].map(|seed| progress::run(seed, Switches::ALL, None));
    assert_eq!(first.hash, again.hash);
    assert_ne!(first.hash, other.hash);
    assert!(first.stats.counts["progress: checks"] > 0, "{:?}", first.stats);
}
