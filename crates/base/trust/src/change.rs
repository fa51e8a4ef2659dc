//! Decides, on the metadata leader, when a password change is finished and old keys become invalid. Does no I/O.

use types::Nanos;

/// The minimum duration of a change. It lets a host that was reconnecting get a new key, even right after a leader
/// change.
pub const LEAST: Nanos = Nanos::from_secs(5);
/// The maximum duration of a change. A host that is offline for longer must log in with the password.
pub const MOST: Nanos = Nanos::from_secs(60);
/// The interval at which the end of the change is proposed again until it takes effect.
const AGAIN: Nanos = Nanos::from_secs(1);

/// The leader's timers for a password change.
#[derive(Default, Debug)]
pub struct Change {
    /// When this leader first saw the change.
    begun: Option<Nanos>,
    told: Option<Nanos>,
}
impl Change {
    /// Returns whether to propose the end of the change now. `in_progress` means that this server is the leader and a
    /// change is unfinished. `all_renewed` reports whether every host has a new key.
    pub fn ends(&mut self, now: Nanos, in_progress: bool, all_renewed: impl FnOnce() -> bool) -> bool {
        if !in_progress {
            *self = Change::default();
            return false;
        }
        let takes = now.since(*self.begun.get_or_insert(now));
        let waits = self.told.is_some_and(|t| now.since(t) < AGAIN);
        let over = !waits && takes >= LEAST && (takes >= MOST || all_renewed());
        self.told = if over { Some(now) } else { self.told };
        over
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn change_finishes_when_all_have_keys_or_after_a_minute() {
        let mut c = Change::default();
        let at = Nanos::from_secs;
        assert!(!c.ends(at(100), true, || true), "too early");
        assert!(!c.ends(at(106), true, || false) && c.ends(at(107), true, || true));
        assert!(!c.ends(at(107), true, || true) && c.ends(at(108), true, || true), "the proposal must be repeated");
        assert!(!c.ends(at(109), false, || true));
        // A new leader restarts the timers.
        assert!(!c.ends(at(200), true, || true) && !c.ends(at(259), true, || false));
        assert!(c.ends(at(260), true, || false), "the change must finish even if a host is offline");
    }
}
