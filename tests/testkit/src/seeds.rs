//! Lets `PSTORAGE_SEEDS=FIRST..END` select the seeds of a long test. This file uses only the standard library, so that the
//! tests of product crates, which may not depend on the test kit, can include it by its path.

use std::ops::Range;

/// Returns the selected seeds, or else `default`.
pub fn selected_or(default: Range<u64>) -> Range<u64> {
    let Ok(text) = std::env::var("PSTORAGE_SEEDS") else { return default };
    let seeds = text.split_once("..").and_then(|(first, end)| Some(first.parse().ok()?..end.parse().ok()?));
    seeds
        .filter(|seeds| !seeds.is_empty())
        .expect("PSTORAGE_SEEDS must be a range with at least one seed, such as 3..10")
}
