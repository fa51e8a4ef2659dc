//! Checks crash images of all workloads. `CRASH_IMAGES` (default 1000) and `CRASH_SEED` control the run.

#[test]
fn every_image_recovers_acknowledged_writes() {
    let var = |n: &str, d: u64| std::env::var(n).ok().and_then(|v| v.parse().ok()).unwrap_or(d);
    let images = var("CRASH_IMAGES", 1000);
    let r = chunk_store::crash::explore(var("CRASH_SEED", 1), images);
    println!("{r:?}");
    assert!(r.failures.is_empty(), "{}", r.failures.join("\n"));
    assert!(r.images >= images && r.kills > images / 3 && r.replayed > images && r.checkpoints > 100, "{r:?}");
    assert!(r.direct_reads > images, "{r:?}");
}

/// Regression test: a block is zeroed while an in-progress merge is about to deallocate it.
#[test]
fn zeroing_during_a_merge_recovers() {
    let r = chunk_store::crash::explore_one("patch-merge", 1_002_761, 40);
    assert!(r.failures.is_empty(), "{}", r.failures.join("\n"));
}

#[test]
fn the_rules_for_copies_and_durable_batches_are_needed() {
    for (rule, workload, symptom) in [
        ("copies_before_merge", "copies", "differs"),
        ("copied_is_recorded", "copies", "differs"),
        ("copies_before_super", "copies-checkpoint-storm", "differs"),
        ("sources_are_committed", "copies-checkpoint-storm", "differs"),
        ("sources_are_durable", "handovers", "differs"),
        ("durable_batch_follows_durable", "small", "power cut"),
        ("durable_batch_has_no_redirects", "all-durable", "was durable but is corrupt"),
    ] {
        let rules = chunk_store::StoreRules::without(rule).unwrap();
        let failure =
            (0..200).find_map(|seed| chunk_store::crash::explore_one_with(rules, workload, seed, 40).failures.pop());
        assert!(failure.as_ref().is_some_and(|failure| failure.contains(symptom)), "without {rule}: {failure:?}");
    }
}
