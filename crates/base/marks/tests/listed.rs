//! Tests that every coverage point is listed once, is used in exactly one place, and is counted when counting is
//! enabled.

use std::collections::BTreeMap;
use std::path::Path;

/// Counts the uses of each coverage point in the sources under `directory`.
fn count_uses(directory: &Path, out: &mut BTreeMap<String, u32>) {
    for entry in std::fs::read_dir(directory).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            count_uses(&path, out);
        } else if path.extension().is_some_and(|e| e == "rs") {
            let text = std::fs::read_to_string(&path).unwrap();
            for rest in text.split("coverage_point!(\"").skip(1) {
                *out.entry(rest.split('"').next().unwrap().to_string()).or_default() += 1;
            }
        }
    }
}

#[test]
fn each_point_is_used_exactly_once() {
    let crates = Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap().parent().unwrap();
    let mut places = BTreeMap::new();
    for subsystem in ["chunks", "client", "metadata"] {
        count_uses(&crates.join(subsystem), &mut places);
    }
    let listed: BTreeMap<String, u32> = marks::NAMES.iter().map(|n| (n.to_string(), 1)).collect();
    assert_eq!(listed.len(), marks::NAMES.len(), "a name is listed twice");
    assert_eq!(places, listed);
    assert!(marks::NAMES.is_sorted(), "the names must be sorted");
}

#[cfg(feature = "count")]
#[test]
fn hits_are_counted_and_reset() {
    marks::take_counts();
    marks::pass(3);
    marks::pass(3);
    let counts = marks::take_counts();
    assert_eq!((counts[3], counts.iter().sum::<u64>()), (2, 2));
    assert_eq!(marks::take_counts().iter().sum::<u64>(), 0);
}
