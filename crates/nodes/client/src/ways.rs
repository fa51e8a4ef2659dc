//! What a client knows of its ways to the chunk servers: who answers, how far behind, and whether relaying works.

use std::collections::BTreeMap;
use types::{CsId, Member, Nanos};

/// After a relay has failed none is tried for so long, and twice as long each time it fails again: servers that all reach the
/// client need not reach each other.
const PAUSE: Nanos = Nanos::from_millis(100);
const PAUSE_MAX: Nanos = Nanos::from_secs(600);
/// Relays that have worked for so long, and for as long as the last pause, begin with the shortest one again.
const PROVED: Nanos = Nanos::from_secs(2);

/// A request that took this long has waited in a queue.
const QUEUED: Nanos = Nanos::from_millis(50);
/// A server that answers nothing for this long is not just busy.
const STALLED: Nanos = Nanos::from_millis(500);

#[derive(Debug, Default)]
pub(crate) struct Ways {
    /// Of servers with a connection: when the newest request that they have answered was sent, and when answered.
    newest: BTreeMap<CsId, (Nanos, Nanos)>,
    /// When each server last reported a backlog.
    backlogged: BTreeMap<CsId, Nanos>,
    pause: Nanos,
    paused_until: Nanos,
}

impl Ways {
    /// A server answers a request that was `sent` then.
    pub fn heard(&mut self, cs: CsId, sent: Nanos, now: Nanos) {
        let newest = self.newest.entry(cs).or_default();
        if sent >= newest.0 {
            *newest = (sent, now);
        }
    }
    /// The connection to it has broken.
    pub fn reset(&mut self, cs: CsId) {
        self.newest.remove(&cs);
        self.backlogged.remove(&cs);
    }
    pub fn note_backlog(&mut self, cs: CsId, now: Nanos) {
        self.backlogged.insert(cs, now);
    }
    /// Whether the server is overloaded but working, by its own recent report.
    pub fn is_backlogged(&self, cs: CsId, now: Nanos) -> bool {
        self.backlogged.get(&cs).is_some_and(|at| now.since(*at) < replica::sequencer::SILENCE)
    }
    /// See [`replica::sequencer::Sequencer::queued`].
    pub fn newest(&self, cs: CsId) -> Option<(Nanos, Nanos)> {
        self.newest.get(&cs).copied()
    }
    /// Whether the server is working through a backlog: it has just answered, late, a request sent at `sent` or earlier.
    pub fn is_catching_up(&self, cs: CsId, sent: Nanos, now: Nanos) -> bool {
        self.newest(cs).is_some_and(|(newest, answered)| {
            newest <= sent && answered.since(newest) >= QUEUED && now.since(answered) < STALLED
        })
    }
    /// May records be relayed among these? A server cannot connect to a client to answer it.
    pub fn may_relay(&self, members: &[Member], now: Nanos) -> bool {
        now >= self.paused_until && members.iter().all(|m| self.newest.contains_key(&m.cs))
    }
    /// Records that were relayed had to be sent again.
    pub fn relay_failed(&mut self, now: Nanos) {
        if now < self.paused_until {
            return;
        }
        let again = now.since(self.paused_until) < PROVED.max(self.pause);
        self.pause = if again { (self.pause + self.pause).clamp(PAUSE, PAUSE_MAX) } else { PAUSE };
        self.paused_until = now + self.pause;
    }
}
