//! Finds the paths to this server that work, but stall again and again, as they do if a network loses packets.
//!
//! TCP delivers the probes that a stall has held up in a burst. A sender that has paused sends only one, so it is not mistaken for
//! a bad path. One that has restarted sends two, but knows nothing about the path in the first.

use std::collections::{BTreeMap, VecDeque};
use types::{Nanos, NodeId};

/// A gap of this length has held up at least two probes.
const STALL_MIN: Nanos = Nanos::from_millis(2500);
/// The probes of a burst arrive within this time of each other.
const BURST_GAP_MAX: Nanos = Nanos::from_millis(200);
/// This process has paused if it has not run for this long. The probes of all servers then arrive in bursts.
const PAUSE_MIN: Nanos = Nanos::from_millis(1500);
/// A path is unstable while it has had [`STALLS_MIN`] stalls within this time.
const WINDOW: Nanos = Nanos::from_secs(120);
const STALLS_MIN: usize = 3;

#[derive(Debug)]
struct Arrivals {
    last: Nanos,
    is_after_gap: bool,
    /// The times of the latest stalls, at most [`STALLS_MIN`].
    stalls: VecDeque<Nanos>,
}

#[derive(Debug, Default)]
pub(super) struct Stalls {
    servers: BTreeMap<NodeId, Arrivals>,
    last_run: Nanos,
    resumed: Nanos,
}

impl Stalls {
    /// Records that this process runs. Call it at least once a second.
    pub fn on_turn(&mut self, now: Nanos) {
        if now.since(self.last_run) >= PAUSE_MIN {
            self.resumed = now;
        }
        self.last_run = now;
    }

    /// `knows_path` is true if the probe lists this server as reached or as unreachable.
    pub fn on_probe(&mut self, now: Nanos, from: NodeId, knows_path: bool) {
        self.on_turn(now);
        let first = || Arrivals { last: now, is_after_gap: false, stalls: VecDeque::new() };
        let arrivals = self.servers.entry(from).or_insert_with(first);
        let gap = now.since(arrivals.last);
        if arrivals.is_after_gap && gap <= BURST_GAP_MAX {
            arrivals.stalls.truncate(STALLS_MIN - 1);
            arrivals.stalls.push_front(now);
        }
        arrivals.is_after_gap = knows_path && gap >= STALL_MIN && arrivals.last >= self.resumed;
        arrivals.last = now;
    }

    pub fn forget_silent_servers(&mut self, now: Nanos) {
        self.servers.retain(|_, arrivals| now.since(arrivals.last) < WINDOW);
    }

    /// Returns the servers whose path to this one is unstable.
    pub fn unstable(&self, now: Nanos) -> impl Iterator<Item = NodeId> {
        let is_unstable =
            move |arrivals: &Arrivals| arrivals.stalls.get(STALLS_MIN - 1).is_some_and(|at| now.since(*at) < WINDOW);
        self.servers.iter().filter(move |(_, arrivals)| is_unstable(arrivals)).map(|(server, _)| *server)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use replica::probes::Prober;
    use types::{CsId, MdsId};

    const SENDER: NodeId = NodeId::Cs(CsId(1025));

    /// Runs for a minute, with a gap of four seconds in every ten. Returns the unstable paths at the time `end`.
    fn run(probes_after_gap: usize, is_receiver_paused: bool, end: u64) -> Vec<NodeId> {
        let mut stalls = Stalls::default();
        for second in 1..60 {
            let now = Nanos::from_secs(second);
            let probes = match second % 10 {
                5..8 if is_receiver_paused => continue,
                5..8 => 0,
                8 => probes_after_gap,
                _ => 1,
            };
            stalls.on_turn(now);
            (0..probes).for_each(|_| stalls.on_probe(now, SENDER, true));
        }
        stalls.unstable(Nanos::from_secs(end)).collect()
    }

    #[test]
    fn repeated_bursts_mark_a_path_for_a_while() {
        assert_eq!(run(4, false, 60), [SENDER]);
        assert_eq!(run(4, false, 160), []);
    }

    #[test]
    fn restarts_of_the_sender_are_not_stalls() {
        let (mut stalls, recipient) = (Stalls::default(), MdsId(1));
        let mut prober = Prober::default();
        for second in 1..60 {
            let now = Nanos::from_secs(second);
            stalls.on_turn(now);
            if (5..8).contains(&(second % 10)) {
                prober = Prober::default();
                continue;
            }
            while prober.is_due(now) {
                let probe = prober.begin_round(now, &[recipient]);
                stalls.on_probe(now, SENDER, probe.reached.contains(&recipient));
                prober.on_reply(recipient);
            }
        }
        assert_eq!(stalls.unstable(Nanos::from_secs(60)).count(), 0);
    }

    #[test]
    fn the_pauses_of_either_process_are_not_stalls() {
        assert_eq!(run(1, false, 60), []);
        assert_eq!(run(4, true, 60), []);
    }
}
