//! Decides whether the network path of a connection has failed. It does no I/O.
//!
//! The evidence is the peer's kernel, which acknowledges data even while its process is frozen or overloaded.

use host::tcp::Progress;
use types::Nanos;

/// Checks are due on multiples of this interval, so that one wake-up serves all connections.
const CHECK_INTERVAL: Nanos = Nanos::from_millis(50);
/// A path has failed if data waits this long, plus two round trips, while nothing arrives. It is far above the usual
/// acknowledgement delay of 40 ms, and lets a metadata leader's heartbeat through before the shortest election timeout.
const STALL_TIMEOUT: Nanos = Nanos::from_millis(180);
/// The silence after which a connection is pinged, if the node may be waiting for a message on it.
const BUSY_PING_INTERVAL: Nanos = Nanos::from_millis(200);
const IDLE_PING_INTERVAL: Nanos = Nanos::from_secs(1);
/// How long after its last message a node may be waiting for a reply.
const BUSY_PERIOD: Nanos = Nanos::from_secs(2);
/// Linux rate-limits its replies to window probes, so the first two may go unanswered on a working path.
const LOST_PROBES: u8 = 3;

/// Whether a silent connection is pinged.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Pings {
    /// This side has no other path to the peer.
    Never,
    /// Often while the node sends messages, and otherwise rarely.
    ByActivity,
    /// Often, because the peer sends requests that time out.
    Often,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Verdict {
    Working,
    /// The connection has been silent for so long that it needs a ping.
    NeedsPing,
    Failed,
}

#[derive(Debug, Default)]
pub(crate) struct PathWatch {
    /// When data was first seen waiting for the peer's kernel, with nothing received since.
    waiting_since: Option<Nanos>,
    last_message: Nanos,
    due: Nanos,
    has_failed: bool,
}

/// The first check after `time`.
fn check_after(time: Nanos) -> Nanos {
    Nanos(time.0 / CHECK_INTERVAL.0 * CHECK_INTERVAL.0) + CHECK_INTERVAL
}

impl PathWatch {
    /// When [`Self::check`] must next be called.
    pub(crate) fn due(&self) -> Nanos {
        self.due
    }
    /// Whether the last check found the path failed.
    pub(crate) fn has_failed(&self) -> bool {
        self.has_failed
    }
    /// Whether data has been waiting this long without a sign of life.
    pub(crate) fn has_waited(&self, now: Nanos, time: Nanos) -> bool {
        self.waiting_since.is_some_and(|since| now.since(since) >= time)
    }
    /// Records that a message was queued.
    pub(crate) fn on_message(&mut self, now: Nanos) {
        self.last_message = now;
        self.due = self.due.min(check_after(now));
    }
    /// Judges the path from the kernel's state at the time `now`.
    pub(crate) fn check(&mut self, now: Nanos, tcp: &Progress, pings: Pings) -> Verdict {
        // With a link down, data is not even sent. With a closed window, it waits for the peer's process.
        let is_waiting = tcp.unacknowledged_segments > 0 || (tcp.unsent_bytes > 0 && tcp.is_window_open);
        let unanswered = self.waiting_since.filter(|since| tcp.silence >= now.since(*since));
        self.waiting_since = is_waiting.then(|| unanswered.unwrap_or(now));
        let limit = STALL_TIMEOUT + tcp.round_trip + tcp.round_trip;
        self.has_failed =
            self.waiting_since.is_some_and(|since| now.since(since) >= limit) || tcp.unanswered_probes >= LOST_PROBES;
        self.due = check_after(now);
        if self.has_failed {
            return Verdict::Failed;
        }
        if is_waiting || tcp.unsent_bytes > 0 {
            return Verdict::Working;
        }
        let interval = match pings {
            Pings::Never => {
                self.due = Nanos::NEVER;
                return Verdict::Working;
            }
            Pings::ByActivity if now.since(self.last_message) >= BUSY_PERIOD => IDLE_PING_INTERVAL,
            Pings::ByActivity | Pings::Often => BUSY_PING_INTERVAL,
        };
        if tcp.silence + CHECK_INTERVAL > interval {
            return Verdict::NeedsPing;
        }
        self.due = check_after(now + (interval - tcp.silence - CHECK_INTERVAL));
        Verdict::Working
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const START: Nanos = Nanos::from_secs(100);

    fn ms(n: u64) -> Nanos {
        Nanos::from_millis(n)
    }
    fn in_flight(silence: Nanos) -> Progress {
        Progress { unacknowledged_segments: 1, is_window_open: true, silence, ..Progress::default() }
    }
    /// Runs the due checks of five seconds. Returns the first other verdict than `Working`, with its time in ms.
    fn run(pings: Pings, is_busy: bool, tcp: impl Fn(Nanos) -> Progress) -> Option<(Verdict, u64)> {
        let mut watch = PathWatch { due: START, ..PathWatch::default() };
        if is_busy {
            watch.on_message(START);
        }
        while watch.due() < START + ms(5000) {
            let now = watch.due();
            match watch.check(now, &tcp(now - START), pings) {
                Verdict::Working => assert!(watch.due() > now),
                verdict => return Some((verdict, (now - START).as_millis())),
            }
        }
        None
    }

    #[test]
    fn unacknowledged_or_unsendable_data_fails_the_path() {
        assert_eq!(run(Pings::Often, true, in_flight), Some((Verdict::Failed, 200)));
        let link_down = |silence| Progress { unacknowledged_segments: 0, unsent_bytes: 9, ..in_flight(silence) };
        assert_eq!(run(Pings::Often, true, link_down), Some((Verdict::Failed, 200)));
        let distant = |silence| Progress { round_trip: ms(100), ..in_flight(silence) };
        assert_eq!(run(Pings::Often, true, distant), Some((Verdict::Failed, 400)));
    }

    #[test]
    fn a_saturated_path_is_working() {
        assert_eq!(run(Pings::Often, true, |_| in_flight(ms(40))), None);
    }

    #[test]
    fn a_closed_window_fails_the_path_only_if_probes_are_lost() {
        let closed = |silence| Progress { unsent_bytes: 1 << 20, unanswered_probes: 1, silence, ..Progress::default() };
        assert_eq!(run(Pings::Often, true, closed), None);
        let lost = |silence| Progress { unanswered_probes: 3, ..closed(silence) };
        assert_eq!(run(Pings::Often, true, lost), Some((Verdict::Failed, 0)));
    }

    #[test]
    fn a_pause_of_this_process_does_not_fail_the_path() {
        let mut watch = PathWatch::default();
        assert_eq!(watch.check(START, &in_flight(ms(900)), Pings::Often), Verdict::Working);
        // The data was acknowledged after 1 ms, and more was sent just now.
        assert_eq!(watch.check(START + ms(900), &in_flight(ms(899)), Pings::Often), Verdict::Working);
    }

    #[test]
    fn silent_connections_are_pinged_if_they_can_move() {
        let idle = |silence| Progress { silence, ..Progress::default() };
        assert_eq!(run(Pings::Often, false, idle), Some((Verdict::NeedsPing, 200)));
        assert_eq!(run(Pings::ByActivity, true, idle), Some((Verdict::NeedsPing, 200)));
        assert_eq!(run(Pings::ByActivity, false, idle), Some((Verdict::NeedsPing, 1000)));
        let mut watch = PathWatch::default();
        assert_eq!((watch.check(START, &idle(ms(5000)), Pings::Never), watch.due()), (Verdict::Working, Nanos::NEVER));
    }
}
