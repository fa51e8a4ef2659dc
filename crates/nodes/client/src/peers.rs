//! Tracks the client's connections to chunk servers: their responsiveness, their backlog and whether relaying works.

use replica::sequencer::{SeqOut, Sequencer};
use std::collections::BTreeMap;
use types::{CsId, Member, Nanos};

/// Initial time for which relaying is disabled after a failure. It doubles with each further failure, because servers
/// that all reach the client may be unable to reach each other.
const RELAY_BACKOFF: Nanos = Nanos::from_millis(100);
const RELAY_BACKOFF_MAX: Nanos = Nanos::from_secs(600);
/// The backoff resets once relaying has worked for this long and for at least the last backoff.
const RELAY_BACKOFF_RESET: Nanos = Nanos::from_secs(2);

/// A request that took this long has waited in a queue.
const QUEUED_THRESHOLD: Nanos = Nanos::from_millis(50);
/// A server that sends no reply for this long is stalled rather than busy.
const STALLED_THRESHOLD: Nanos = Nanos::from_millis(500);

/// How long a server counts as down after the front end has said so, unless it replies.
const DOWN_TTL: Nanos = Nanos::from_secs(30);

#[derive(Debug, Default)]
pub(crate) struct Peers {
    /// For each connected server, the send and reply times of the newest request that it has answered.
    newest: BTreeMap<CsId, (Nanos, Nanos)>,
    /// When each server last reported a backlog.
    backlogged: BTreeMap<CsId, Nanos>,
    /// When the front end reported each server as down.
    down: BTreeMap<CsId, Nanos>,
    pause: Nanos,
    paused_until: Nanos,
}

impl Peers {
    /// Records a server's reply to a request sent at `sent`.
    pub fn note_reply(&mut self, cs: CsId, sent: Nanos, now: Nanos) {
        self.down.remove(&cs);
        let newest = self.newest.entry(cs).or_default();
        if sent >= newest.0 {
            *newest = (sent, now);
        }
    }
    /// Clears the state of a server whose connection has broken.
    pub fn reset(&mut self, cs: CsId) {
        self.newest.remove(&cs);
        self.backlogged.remove(&cs);
    }
    pub fn note_down(&mut self, cs: CsId, now: Nanos) {
        self.down.insert(cs, now);
    }
    /// Lets a new sequencer report the servers that are down with its first write, instead of after a timeout.
    pub fn prime(&self, sequencer: &mut Sequencer, now: Nanos) {
        for (cs, _) in self.down.iter().filter(|(_, since)| now.since(**since) < DOWN_TTL) {
            // It has issued no record yet, so it has nothing to send.
            sequencer.on_server_down(*cs, now, &mut SeqOut::default());
        }
    }
    pub fn note_backlog(&mut self, cs: CsId, now: Nanos) {
        self.backlogged.insert(cs, now);
    }
    /// Whether the server is overloaded but working, by its own recent report.
    pub fn is_backlogged(&self, cs: CsId, now: Nanos) -> bool {
        self.backlogged.get(&cs).is_some_and(|at| now.since(*at) < replica::sequencer::UNRESPONSIVE_TIMEOUT)
    }
    /// See [`replica::sequencer::Sequencer::note_queue_progress`].
    pub fn newest(&self, cs: CsId) -> Option<(Nanos, Nanos)> {
        self.newest.get(&cs).copied()
    }
    /// Whether the server is working through a backlog: it has just answered, late, a request sent at `sent` or earlier.
    pub fn is_catching_up(&self, cs: CsId, sent: Nanos, now: Nanos) -> bool {
        self.newest(cs).is_some_and(|(newest, answered)| {
            newest <= sent && answered.since(newest) >= QUEUED_THRESHOLD && now.since(answered) < STALLED_THRESHOLD
        })
    }
    /// Whether records may be relayed among these members. All need an open connection, because a server cannot connect
    /// to a client to reply.
    pub fn may_relay(&self, members: &[Member], now: Nanos) -> bool {
        now >= self.paused_until && members.iter().all(|m| self.newest.contains_key(&m.cs))
    }
    /// Backs off from relaying after relayed records had to be resent.
    pub fn relay_failed(&mut self, now: Nanos) {
        if now < self.paused_until {
            return;
        }
        let again = now.since(self.paused_until) < RELAY_BACKOFF_RESET.max(self.pause);
        self.pause =
            if again { (self.pause + self.pause).clamp(RELAY_BACKOFF, RELAY_BACKOFF_MAX) } else { RELAY_BACKOFF };
        self.paused_until = now + self.pause;
    }
}
