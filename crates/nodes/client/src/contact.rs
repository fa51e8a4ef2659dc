//! Limits how long a front end may serve file content from its kernel's cache without hearing from the leader.
//!
//! A partitioned host cannot be asked to drop its pages, and its kernel serves them without consulting the client.
//! Cached content is therefore valid only for a fixed time after the sending of the last query that a leader answered.
//! Such a reply is confirmed by a majority, so when the query was sent there was no other leader and no conflicting
//! lease. A leader that revokes an unresponsive holder's lease waits longer than that time.
//!
//! While content is cached the client sends a probe every second. A front end that caches nothing causes no messages.

use crate::Client;
use crate::calls::For;
use crate::events::Event;
use marks::mark;
use types::Nanos;
use wire::LeaseKind;
use wire::meta::CONTACT;
use wire::names::MetaOp;

/// Interval between the last answered query and the next probe.
const ASK: Nanos = Nanos::from_secs(1);
#[derive(Debug, Default)]
pub(crate) struct Contact {
    /// Send time of the newest answered query, or zero if there is none.
    heard: Nanos,
    /// A probe is in flight.
    asking: bool,
    /// The front end may have cached content.
    keeps: bool,
    /// The front end has been notified that contact is lost.
    lost: bool,
}

impl Client {
    /// Whether the front end may serve its cached content and cache more.
    pub fn in_contact(&self, now: Nanos) -> bool {
        !self.cfg.keeps_pages || !self.cfg.rules.pages_lapse || now < self.contact_until()
    }
    fn contact_until(&self) -> Nanos {
        if self.contact.heard == Nanos::ZERO { Nanos::ZERO } else { self.contact.heard + CONTACT }
    }
    /// Records that a leader has answered a query first sent at `asked`.
    pub(crate) fn heard_of(&mut self, asked: Nanos) {
        self.contact.heard = self.contact.heard.max(asked);
        self.contact.lost &= !self.in_contact(self.now);
    }
    /// Records that the probe was answered or was lost with its session.
    pub(crate) fn contact_answered(&mut self) {
        self.contact.asking = false;
    }
    /// Probes until a leader answers. Call this when the front end delays a reply because [`Self::in_contact`] is
    /// false.
    pub fn seek_contact(&mut self) {
        (self.contact.keeps, self.contact.lost) = (true, true);
        self.wake = Nanos::ZERO;
    }
    /// Records that the front end now has cached content.
    pub(crate) fn keeps_pages(&mut self) {
        self.contact.keeps |= self.cfg.keeps_pages;
        self.wake = Nanos::ZERO;
    }
    /// Sends a probe when one is due, and notifies the front end when contact is lost.
    pub(crate) fn tick_contact(&mut self) {
        if !self.contact.keeps || !self.cfg.rules.pages_lapse {
            return;
        }
        let now = self.now;
        if !self.contact.asking && now >= self.contact.heard + ASK {
            // While contact is lost the front end delays its replies, so probing must continue.
            self.contact.keeps = self.contact.lost || self.files.values().any(|f| f.cached);
            if self.contact.keeps {
                self.contact.asking = true;
                self.call(For::Contact, MetaOp::Statfs, LeaseKind::None);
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
        if !c.keeps {
            return Nanos::NEVER;
        }
        let ask = if c.asking { Nanos::NEVER } else { c.heard + ASK };
        let lapse = if c.lost { Nanos::NEVER } else { self.contact_until() };
        ask.min(lapse)
    }
}
