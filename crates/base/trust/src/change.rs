//! Decides, on the metadata leader, when a password change is finished and old keys become invalid. Does no I/O.

use types::Nanos;

/// The minimum duration of a change. It lets a host that was reconnecting get a new key, even right after a leader
/// change.
pub const MIN_DURATION: Nanos = Nanos::from_secs(5);
/// The maximum duration of a change. A host that is offline for longer must log in with the password.
pub const MAX_DURATION: Nanos = Nanos::from_secs(60);
/// The interval at which the end of the change is proposed again until it takes effect.
const RETRY_INTERVAL: Nanos = Nanos::from_secs(1);

/// The leader's timers for a password change.
#[derive(Default, Debug)]
pub struct PasswordChange {
    /// When this leader first saw the change.
    started: Option<Nanos>,
    last_proposed: Option<Nanos>,
}
impl PasswordChange {
    /// Returns whether to propose the end of the change now. `in_progress` means that this server is the leader and a
    /// change is unfinished. `all_renewed` reports whether every host has a new key.
    pub fn should_finish(&mut self, now: Nanos, in_progress: bool, all_renewed: impl FnOnce() -> bool) -> bool {
        if !in_progress {
            *self = PasswordChange::default();
            return false;
        }
        let takes = now.since(*self.started.get_or_insert(now));
        let waits = self.last_proposed.is_some_and(|t| now.since(t) < RETRY_INTERVAL);
        let over = !waits && takes >= MIN_DURATION && (takes >= MAX_DURATION || all_renewed());
        self.last_proposed = if over { Some(now) } else { self.last_proposed };
        over
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn change_finishes_when_all_have_keys_or_after_a_minute() {
        let mut c = PasswordChange::default();
        let at = Nanos::from_secs;
        assert!(!c.should_finish(at(100), true, || true), "too early");
        assert!(!c.should_finish(at(106), true, || false) && c.should_finish(at(107), true, || true));
        assert!(
            !c.should_finish(at(107), true, || true) && c.should_finish(at(108), true, || true),
            "the proposal must be repeated"
        );
        assert!(!c.should_finish(at(109), false, || true));
        // A new leader restarts the timers.
        assert!(!c.should_finish(at(200), true, || true) && !c.should_finish(at(259), true, || false));
        assert!(c.should_finish(at(260), true, || false), "the change must finish even if a host is offline");
    }
}
