//! Turns a panic, such as that of a violated invariant, into the failure of one seed or scenario.

use crate::run::{Failure, Outcome, Stats};
use std::panic::{AssertUnwindSafe, catch_unwind};

/// The reason for such a failure starts with this text.
pub const PANIC: &str = "panic: ";

/// Calls `run`, and returns the reason if it panics.
pub fn catch<T>(run: impl FnOnce() -> T) -> Result<T, String> {
    // Each run owns its world, so none sees what an earlier one has left behind.
    catch_unwind(AssertUnwindSafe(run)).map_err(|payload| {
        let formatted = payload.downcast_ref::<String>().map(String::as_str);
        let message = formatted.or_else(|| payload.downcast_ref::<&str>().copied());
        format!("{PANIC}{}", message.unwrap_or("no message"))
    })
}

/// Runs one seed. If it panics, the outcome is a failure without statistics.
pub fn catch_in_seed(seed: u64, run: impl FnOnce() -> Outcome) -> Outcome {
    catch(run).unwrap_or_else(|reason| {
        let failure = Some(Failure { reason, detail: String::new() });
        Outcome { seed, failure, stats: Stats::default(), hash: 0 }
    })
}

#[cfg(all(test, debug_assertions))]
mod tests {
    use super::*;
    use marks::{invariant, record_violations};

    fn violate(number: u32) {
        invariant!(number == 0, "the number is zero: {number}");
    }

    #[test]
    fn a_violated_invariant_fails_its_seed() {
        let outcome = catch_in_seed(7, || {
            violate(1);
            unreachable!("the invariant has stopped the run")
        });
        let reason = outcome.failure.unwrap().reason;
        assert_eq!(outcome.seed, 7);
        assert!(reason.starts_with("panic: invariant violated at tests/sim/src/panics.rs:"), "{reason}");
        assert!(reason.ends_with(": the number is zero: 1"), "{reason}");
    }

    #[test]
    fn recording_keeps_the_first_violation_and_ends_with_its_run() {
        let ((), violations) = record_violations(|| (0..3).for_each(violate));
        assert!(matches!(&violations[..], [only] if only.ends_with("zero: 1")), "{violations:?}");
        assert!(catch(|| violate(1)).is_err());

        assert_eq!(catch(|| record_violations::<()>(|| panic!("other"))), Err("panic: other".into()));
        assert!(catch(|| violate(1)).is_err());
    }
}
