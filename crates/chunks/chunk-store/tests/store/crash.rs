//! Checks crash images of all workloads. `CRASH_IMAGES` (default 1000) and `CRASH_SEED` control the run.

use chunk_store::crash::{Content, workloads};
use std::collections::BTreeSet;

fn var(name: &str, default: u64) -> u64 {
    std::env::var(name).ok().and_then(|value| value.parse().ok()).unwrap_or(default)
}

#[test]
fn every_image_recovers_acknowledged_writes() {
    let images = var("CRASH_IMAGES", 1000);
    let r = chunk_store::crash::explore(var("CRASH_SEED", 1), images);
    println!("{r:?}");
    assert!(r.failures.is_empty(), "{}", r.failures.join("\n"));
    assert!(r.images >= images && r.kills > images / 3 && r.replayed > images && r.checkpoints > 100, "{r:?}");
    assert!(r.direct_reads > images, "{r:?}");
}

#[test]
fn no_lost_or_misdirected_write_brings_back_old_content() {
    let workloads = Vec::from_iter(workloads::all().into_iter().filter(|workload| workload.write_faults));
    let (first, runs) = (var("CRASH_SEED", 1), var("CRASH_IMAGES", 1000).div_ceil(40));
    let (mut lost, mut overwritten) = (BTreeSet::new(), BTreeSet::new());
    for (seed, workload) in (first..first + runs).zip(workloads.iter().cycle()) {
        let report = chunk_store::crash::explore_one(workload.name, seed, 40);
        assert!(report.failures.is_empty(), "{}", report.failures.join("\n"));
        lost.extend(report.lost_writes.into_keys());
        overwritten.extend(report.overwritten.into_keys());
    }
    use Content::*;
    let all = BTreeSet::from([Superblock, FileHeader, Bitmap, Leaf, Page, Batch, Data]);
    assert_eq!((&lost, &overwritten), (&all, &all));
}

/// Regression test: a block is zeroed while an in-progress merge is about to deallocate it.
#[test]
fn zeroing_during_a_merge_recovers() {
    let r = chunk_store::crash::explore_one("patch-merge", 1_002_761, 40);
    assert!(r.failures.is_empty(), "{}", r.failures.join("\n"));
}

#[test]
fn the_rules_for_copies_durable_batches_and_lost_writes_are_needed() {
    for (rule, workload, symptom) in [
        ("copies_before_merge", "copies", "differs"),
        ("copied_is_recorded", "copies", "differs"),
        ("copies_before_super", "copies-checkpoint-storm", "differs"),
        ("sources_are_committed", "copies-checkpoint-storm", "differs"),
        ("sources_are_durable", "handovers", "differs"),
        ("durable_batch_follows_durable", "small", "power cut"),
        ("durable_batch_has_no_redirects", "all-durable", "was durable but is corrupt"),
        ("super_in_both_slots", "lost-writes", "Superblock"),
        ("leaves_match_super", "lost-writes", "lost: Leaf"),
    ] {
        let rules = chunk_store::StoreRules::without(rule).unwrap();
        let failure =
            (0..200).find_map(|seed| chunk_store::crash::explore_one_with(rules, workload, seed, 40).failures.pop());
        assert!(failure.as_ref().is_some_and(|failure| failure.contains(symptom)), "without {rule}: {failure:?}");
    }
}
