//! Decides which notifications are due, and which dashboard sends them. It performs no I/O.
//!
//! The cluster stores a [`Record`] with a journal of causes, each channel's position in that journal, and the name of the one
//! dashboard that sends. Every dashboard runs a [`Notifier`], and takes over when the sender's heartbeat stops. The record cannot be
//! written without a quorum, so each dashboard has a second, local journal for such outages.
//!
//! All times are in seconds.
#![forbid(unsafe_code)]

mod cause;
mod debounce;
mod journal;
mod notifier;
mod record;
#[cfg(test)]
mod simulation;

pub use cause::{Cause, CauseId, Finding, Level, Status};
pub use journal::{Entry, State};
pub use notifier::{Delivery, LocalState, Notifier, TAKEOVER_TIME};
pub use record::{Progress, Record, SendResult, Subscription};

#[derive(Clone, Copy, Debug)]
pub struct Now {
    /// Decides all delays. It is never compared between hosts.
    pub monotonic: u64,
    /// Since 1970. It serves for display, and to expire old entries.
    pub wall: u64,
}

/// The simulation turns off each rule to show that it notices.
#[derive(Clone, Copy, Debug)]
struct Rules {
    sender_needs_lease: bool,
    standby_takes_over: bool,
    failing_sender_hands_over: bool,
    retries_back_off: bool,
    blips_are_ignored: bool,
    flapping_delays_resolution: bool,
    unknown_resolves_nothing: bool,
    outage_reports_are_staggered: bool,
}

impl Rules {
    const ALL: Rules = Rules {
        sender_needs_lease: true,
        standby_takes_over: true,
        failing_sender_hands_over: true,
        retries_back_off: true,
        blips_are_ignored: true,
        flapping_delays_resolution: true,
        unknown_resolves_nothing: true,
        outage_reports_are_staggered: true,
    };
}

/// Returns `first`, doubled `count` times, but at most `limit`.
fn doubled(first: u64, count: u32, limit: u64) -> u64 {
    first.saturating_mul(2u64.saturating_pow(count)).min(limit)
}

/// Shortens a text so that it takes at most about `bytes` in JSON.
fn bounded(text: &str, bytes: usize) -> String {
    let (mut short, mut used) = (String::new(), 0);
    for c in text.chars() {
        used += c.len_utf8() + usize::from(matches!(c, '"' | '\\'));
        if used > bytes {
            return short + "…";
        }
        short.push(if c.is_control() { ' ' } else { c });
    }
    short
}
