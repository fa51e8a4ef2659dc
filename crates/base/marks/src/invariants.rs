//! Debug assertions for the protocols. See `docs/internals/assertions.md`.

use core::fmt::Arguments;
use core::panic::Location;

/// The message of a violated [`invariant!`](crate::invariant) starts with this text.
pub const VIOLATED: &str = "invariant violated";

/// Like `debug_assert!`, but the message is required, and a test can record the violation instead of panicking. The message states
/// the invariant. The condition must have no side effect.
#[macro_export]
macro_rules! invariant {
    ($condition:expr, $($message:tt)+) => {
        if cfg!(debug_assertions) {
            let holds: bool = $condition;
            if !holds {
                $crate::report_violation(format_args!($($message)+));
            }
        }
    };
}

#[doc(hidden)]
#[cold]
#[track_caller]
pub fn report_violation(invariant: Arguments) {
    let location = Location::caller();
    #[cfg(feature = "count")]
    if recording::record(location, invariant) {
        return;
    }
    panic!("{VIOLATED} at {location}: {invariant}");
}

#[cfg(feature = "count")]
pub(crate) mod recording {
    use super::{Arguments, Location, VIOLATED};
    use std::cell::RefCell;

    type Violations = Vec<(&'static Location<'static>, String)>;

    thread_local! {
        static RECORDED: RefCell<Option<Violations>> = const { RefCell::new(None) };
    }

    /// Restores the previous state, also after a panic.
    struct Restore(Option<Violations>);

    impl Drop for Restore {
        fn drop(&mut self) {
            RECORDED.set(self.0.take());
        }
    }

    /// Returns false if this thread is not recording.
    pub(super) fn record(location: &'static Location<'static>, invariant: Arguments) -> bool {
        RECORDED.with_borrow_mut(|recorded| {
            let Some(violations) = recorded else { return false };
            if violations.iter().all(|(known, _)| *known != location) {
                violations.push((location, format!("{VIOLATED} at {location}: {invariant}")));
            }
            true
        })
    }

    /// Calls `run`, which continues after violated invariants. Also returns the first violation of each, oldest first.
    pub fn record_violations<T>(run: impl FnOnce() -> T) -> (T, Vec<String>) {
        let _restore = Restore(RECORDED.replace(Some(Vec::new())));
        let result = run();
        (result, RECORDED.take().into_iter().flatten().map(|(_, message)| message).collect())
    }
}
