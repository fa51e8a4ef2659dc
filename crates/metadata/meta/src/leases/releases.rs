//! Releases the leases of a session whose block is committed. With many leases, that takes several turns, during which the
//! session remains the holder of the rest.

use super::Leases;
use super::share::Ended;
use crate::budget::Budget;
use crate::context::Context;
use crate::limits::{EXAMINED_MAX, STALE_PAGES_TIMEOUT};
use crate::sessions::Sessions;
use types::{Nanos, SessionId};
use wire::LeaseKind;

/// Serving the files must keep pace, because every sweep visits those that have been released and not served.
const LEASE_COST: usize = 2;

impl Leases {
    /// Drops what the session waits for, and starts to release what it holds.
    pub fn release_session(&mut self, cx: &Context, sessions: &Sessions, session: SessionId) {
        let caching = sessions.get(session).filter(|client| !client.dead && cx.state.may_cache(session));
        self.releasing.insert(session, caching.map_or(Nanos::ZERO, |client| client.last_seen + STALE_PAGES_TIMEOUT));
        if !self.release_some(cx, session, &mut Budget::new(LEASE_COST * cx.options.turn_budget)) {
            self.end_waits(cx, session);
        }
    }

    /// Whether a blocked session is still the holder of some files. What is known about their chunks may be outdated.
    pub fn is_releasing(&self, session: SessionId) -> bool {
        self.releasing.contains_key(&session)
    }

    pub fn continue_releases(&mut self, cx: &Context, budget: &mut Budget) {
        for session in Vec::from_iter(self.releasing.keys().copied()) {
            self.release_some(cx, session, budget);
        }
        self.lasts.free_outdated(budget);
    }

    /// Returns true once nothing is left.
    fn release_some(&mut self, cx: &Context, session: SessionId, budget: &mut Budget) -> bool {
        let cached_until = self.releasing.get(&session).copied().filter(|until| cx.now < *until);
        // Each file would need a timer.
        if budget.is_spent() || cached_until.is_some() && self.lease_count(session) > EXAMINED_MAX {
            return false;
        }
        let leases = Vec::from_iter(self.files.leases_of(session).take(budget.left().div_ceil(LEASE_COST)));
        budget.charge(LEASE_COST * leases.len());
        for (epoch, ino) in leases {
            self.file(ino).cached_until.extend(cached_until.map(|until| (session, until)));
            if self.files.remove_holder(ino, session).is_some_and(|held| held.kind == LeaseKind::Write) {
                self.lasts.remove_file(ino);
            }
            self.end_proxy_leases(cx, ino, session, epoch, Ended::Fenced);
        }
        if self.lease_count(session) > 0 {
            return false;
        }
        let (most, forgotten) = (cx.options.turn_budget, self.openers.remove_session(session, cx.options.turn_budget));
        budget.charge(forgotten);
        if forgotten < most {
            self.end_waits(cx, session);
            self.releasing.remove(&session);
        }
        forgotten < most
    }

    fn end_waits(&mut self, cx: &Context, session: SessionId) {
        for (ino, file) in self.files.active_mut() {
            // Files that were already fenced chunk by chunk are settled, and other sessions may hold them by now.
            if file.revoked.iter().any(|revoked| revoked.session == session && !revoked.fenced_all) {
                file.suspects.insert_all(&cx.state, ino);
            }
            // The session will not acknowledge the revocation. The session fence replaces the acknowledgement.
            let was_involved =
                file.forget_waits_of(session) | file.last_writer.take_if(|w| w.session == session).is_some();
            if was_involved || file.has_waiters() {
                self.dirty.insert(ino);
            }
        }
    }
}
