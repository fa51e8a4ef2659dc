//! Switches for the locking rules. All are on in production; the simulator disables one at a time and must detect a
//! failure.

marks::switches! {
    /// The locking rules that the state enforces. Production uses [`LockRules::ALL`].
    LockRules {
    /// Different owners never hold conflicting locks (P2).
    locks_conflict,
    /// Two owners in the same session are distinct (P1).
    owners_apart,
    /// Unlocking part of a range keeps the remainder locked (P3).
    rest_is_kept,
    /// A whole-file lock is released first if its conversion to the other kind has to wait (P3).
    conversions_release,
    /// Releasing a lock grants it to the waiters (P4).
    waiters_served,
    /// A wait that would deadlock is rejected (P5).
    deadlocks_refused,
    /// Locks are released when their session ends (P7).
    locks_end_with_session,
    /// Waits are cancelled when their session ends (P7).
    waits_end_with_session,
    /// A retried lock operation is applied only once.
    lock_retries_known,
    }
}
