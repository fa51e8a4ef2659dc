//! Test instrumentation for product code: coverage points at rare branches, assertions of invariants, and switches that disable
//! protocol rules.
//!
//! In release builds coverage points and assertions compile to nothing, so the state machines stay pure. With the `count`
//! feature, each thread counts the points it hits, and can record violated invariants.
#![cfg_attr(not(feature = "count"), no_std)]
#![forbid(unsafe_code)]

mod invariants;
mod names;
mod switches;

#[cfg(feature = "count")]
pub use invariants::recording::record_violations;
pub use invariants::{VIOLATED, report_violation};
pub use names::NAMES;

/// Declares a coverage point at a branch, as in `coverage_point!("member.refuse.diverged")`. Each name must be used in exactly one place,
/// and must be listed in [`NAMES`] or the code does not compile.
#[macro_export]
macro_rules! coverage_point {
    ($name:literal) => {{
        const POINT: usize = $crate::index($name);
        $crate::pass(POINT);
    }};
}

/// Returns the index of a name in [`NAMES`]. It is evaluated at compile time, so an unknown name is a compile error.
pub const fn index(name: &str) -> usize {
    let mut i = 0;
    while i < NAMES.len() {
        if equal(NAMES[i].as_bytes(), name.as_bytes()) {
            return i;
        }
        i += 1;
    }
    panic!("unknown coverage point: add it to `NAMES` in the `marks` crate")
}

const fn equal(a: &[u8], b: &[u8]) -> bool {
    if a.len() != b.len() {
        return false;
    }
    let mut i = 0;
    while i < a.len() {
        if a[i] != b[i] {
            return false;
        }
        i += 1;
    }
    true
}

/// Records that a coverage point was hit. Does nothing without the `count` feature.
#[cfg(not(feature = "count"))]
#[inline(always)]
pub fn pass(_point: usize) {}

#[cfg(feature = "count")]
mod count {
    use super::NAMES;
    use std::cell::Cell;

    thread_local! {
        static PASSED: [Cell<u64>; NAMES.len()] = const { [const { Cell::new(0) }; NAMES.len()] };
    }

    /// Records that a coverage point was hit.
    pub fn pass(point: usize) {
        PASSED.with(|p| p[point].set(p[point].get() + 1));
    }
    /// Returns and resets this thread's hit counts, in the order of [`NAMES`].
    pub fn take_counts() -> Vec<u64> {
        PASSED.with(|p| p.iter().map(|c| c.replace(0)).collect())
    }
}
#[cfg(feature = "count")]
pub use count::{pass, take_counts};
