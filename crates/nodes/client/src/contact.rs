//! Limits how long a front end may serve file content from its kernel's cache without hearing from the leader.
//!
//! A partitioned host cannot be asked to drop its pages, and its kernel serves them without consulting the client.
//! Cached content is therefore valid only for a fixed time after the sending of the last query that a leader answered.
//! Such a reply is confirmed by a majority, so when the query was sent there was no other leader and no conflicting
//! lease. A leader that revokes an unresponsive holder's lease waits longer than that time.
//!
//! While content is cached the client sends a probe every second. A front end that caches nothing causes no messages.

use crate::Client;
use crate::calls::CallPurpose;
use crate::events::Event;
use marks::mark;
use types::Nanos;
use wire::LeaseKind;
use wire::meta::CONTACT_TIMEOUT;
use wire::names::MetaOp;

/// Interval between the last answered query and the next probe.
const PROBE_INTERVAL: Nanos = Nanos::from_secs(1);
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

impl Client {
    /// Whether the front end may serve its cached content and cache more.
    pub fn in_contact(&self, now: Nanos) -> bool {
        !self.cfg.keeps_pages || !self.cfg.rules.page_cache_expires || now < self.contact_until()
    }
    fn contact_until(&self) -> Nanos {
        if self.contact.confirmed_at == Nanos::ZERO { Nanos::ZERO } else { self.contact.confirmed_at + CONTACT_TIMEOUT }
    }
    /// Records that a leader has answered a query first sent at `asked`.
    pub(crate) fn note_contact(&mut self, asked: Nanos) {
        self.contact.confirmed_at = self.contact.confirmed_at.max(asked);
        self.contact.lost &= !self.in_contact(self.now);
    }
    /// Records that the probe was answered or was lost with its session.
    pub(crate) fn end_contact_probe(&mut self) {
        self.contact.probing = false;
    }
    /// Probes until a leader answers. Call this when the front end delays a reply because [`Self::in_contact`] is
    /// false.
    pub fn seek_contact(&mut self) {
        (self.contact.caching, self.contact.lost) = (true, true);
        self.wake = Nanos::ZERO;
    }
    /// Records that the front end now has cached content.
    pub(crate) fn note_pages_cached(&mut self) {
        self.contact.caching |= self.cfg.keeps_pages;
        self.wake = Nanos::ZERO;
    }
    /// Sends a probe when one is due, and notifies the front end when contact is lost.
    pub(crate) fn tick_contact(&mut self) {
        if !self.contact.caching || !self.cfg.rules.page_cache_expires {
            return;
        }
        let now = self.now;
        if !self.contact.probing && now >= self.contact.confirmed_at + PROBE_INTERVAL {
            // While contact is lost the front end delays its replies, so probing must continue.
            self.contact.caching = self.contact.lost || self.files.values().any(|f| f.cached);
            if self.contact.caching {
                self.contact.probing = true;
                self.call(CallPurpose::Contact, MetaOp::Statfs, LeaseKind::None);
            }
        }
        if !self.contact.lost && !self.in_contact(now) {
            mark!("client.out-of-contact");
            self.contact.lost = true;
            self.events.push(Event::OutOfContact);
        }
    }
    /// When [`Self::tick_contact`] must be called next.
    pub(crate) fn contact_due(&self) -> Nanos {
        let c = &self.contact;
        if !c.caching {
            return Nanos::NEVER;
        }
        let ask = if c.probing { Nanos::NEVER } else { c.confirmed_at + PROBE_INTERVAL };
        let lapse = if c.lost { Nanos::NEVER } else { self.contact_until() };
        ask.min(lapse)
    }
}
