//! Limits how long a front end may serve file content from its kernel's cache without hearing from the leader.
//!
//! A partitioned host cannot be asked to drop its pages, and its kernel serves them without consulting the client.
//! Cached content is therefore valid only for a fixed time after the sending of the last query that a leader answered.
//! Such a reply is confirmed by a majority, so when the query was sent there was no other leader and no conflicting
//! lease. A leader that revokes an unresponsive holder's lease waits longer than that time.
//!
//! While content is cached the client sends a probe every second. A front end that caches nothing causes no messages.

use crate::calls::{CallPurpose, Calls};
use crate::env::Env;
use crate::event::Event;
use marks::coverage_point;
use types::Nanos;
use wire::meta::CONTACT_TIMEOUT;
use wire::names::MetaOp;

/// Interval between the last answered query and the next probe.
const PROBE_INTERVAL: Nanos = Nanos::from_secs(1);

/// When the client last had proof that its leader is the only one.
#[derive(Debug, Default)]
pub(crate) struct Contact {
    /// Send time of the newest answered query, or zero if there is none.
    confirmed_at: Nanos,
    /// A probe is in flight.
    probing: bool,
    /// The front end may have cached content.
    caching: bool,
    /// The front end has been notified that contact is lost.
    lost: bool,
}

impl Contact {
    /// Whether the front end may serve its cached content and cache more.
    pub fn is_valid(&self, now: Nanos, env: &Env) -> bool {
        !env.config().keeps_pages || !env.rules().page_cache_expires || now < self.valid_until()
    }
    fn valid_until(&self) -> Nanos {
        if self.confirmed_at == Nanos::ZERO { Nanos::ZERO } else { self.confirmed_at + CONTACT_TIMEOUT }
    }
    /// Records that a leader has answered a query first sent at `sent`.
    pub fn confirm(&mut self, sent: Nanos, env: &Env) {
        self.confirmed_at = self.confirmed_at.max(sent);
        self.lost &= !self.is_valid(env.now(), env);
    }
    /// Records that the probe was answered or was lost with its session.
    pub fn end_probe(&mut self) {
        self.probing = false;
    }
    /// Probes until a leader answers.
    pub fn seek(&mut self, env: &mut Env) {
        (self.caching, self.lost) = (true, true);
        env.wake_now();
    }
    /// Records that the front end now has cached content.
    pub(super) fn note_pages_cached(&mut self, env: &mut Env) {
        self.caching |= env.config().keeps_pages;
        env.wake_now();
    }
    /// Sends a probe when one is due, and notifies the front end when contact is lost.
    pub fn tick(&mut self, is_any_file_cached: impl FnOnce() -> bool, calls: &mut Calls, env: &mut Env) {
        if !self.caching || !env.rules().page_cache_expires {
            return;
        }
        let now = env.now();
        if !self.probing && now >= self.confirmed_at + PROBE_INTERVAL {
            // While contact is lost the front end delays its replies, so probing must continue.
            self.caching = self.lost || is_any_file_cached();
            if self.caching {
                self.probing = true;
                calls.call(CallPurpose::Contact, MetaOp::Statfs);
            }
        }
        if !self.lost && !self.is_valid(now, env) {
            coverage_point!("client.out-of-contact");
            self.lost = true;
            env.notify(Event::OutOfContact);
        }
    }
    /// When [`Self::tick`] must be called next.
    pub fn deadline(&self) -> Nanos {
        if !self.caching {
            return Nanos::NEVER;
        }
        let probe = if self.probing { Nanos::NEVER } else { self.confirmed_at + PROBE_INTERVAL };
        let expiry = if self.lost { Nanos::NEVER } else { self.valid_until() };
        probe.min(expiry)
    }
}
