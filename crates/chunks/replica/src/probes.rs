//! Probes the paths from one server to all metadata servers. Both kinds of servers use it. See
//! `docs/internals/protocols/failover-paths.md`.
//!
//! It counts probes instead of time, so that a pause of this process is not taken for a broken path.

use alloc::collections::BTreeMap;
use types::{MdsId, Nanos};
use wire::failover::Probe;

pub const PROBE_INTERVAL: Nanos = Nanos::from_secs(1);
/// A server counts as reached while at most this many probes in a row are unanswered.
const REACHED_UNANSWERED_MAX: u32 = 2;
/// It counts as unreachable from this many on. In between, the path is unknown.
const UNREACHABLE_UNANSWERED_MIN: u32 = 4;

#[derive(Clone, Copy, Debug, Default)]
struct Target {
    has_answered: bool,
    unanswered: u32,
}

impl Target {
    fn is_reached(self) -> bool {
        self.has_answered && self.unanswered <= REACHED_UNANSWERED_MAX
    }
}

#[derive(Debug, Default)]
pub struct Prober {
    targets: BTreeMap<MdsId, Target>,
    next_round: Nanos,
    /// A server has begun to answer. The others are told at once.
    has_news: bool,
}

impl Prober {
    pub fn is_due(&self, now: Nanos) -> bool {
        self.has_news || now >= self.next_round
    }

    /// Returns the probe that the caller has to send to each of `servers`. Call it when [`Self::is_due`].
    pub fn begin_round(&mut self, now: Nanos, servers: &[MdsId]) -> Probe {
        self.has_news = false;
        self.targets.retain(|id, _| servers.contains(id));
        let probe = self.findings();
        if now >= self.next_round {
            self.next_round = now + PROBE_INTERVAL;
            for id in servers {
                let target = self.targets.entry(*id).or_default();
                target.unanswered = target.unanswered.saturating_add(1);
            }
        }
        probe
    }

    pub fn on_reply(&mut self, from: MdsId) {
        if let Some(target) = self.targets.get_mut(&from) {
            self.has_news |= !target.is_reached();
            *target = Target { has_answered: true, unanswered: 0 };
        }
    }

    fn findings(&self) -> Probe {
        let select = |wanted: fn(Target) -> bool| {
            self.targets.iter().filter(|(_, target)| wanted(**target)).map(|(id, _)| *id).collect()
        };
        Probe {
            reached: select(Target::is_reached),
            unreachable: select(|target| target.unanswered >= UNREACHABLE_UNANSWERED_MIN),
            ..Probe::default()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SERVER: MdsId = MdsId(1);

    /// Returns whether the round lists the server as reached, and as unreachable.
    fn round(prober: &mut Prober, second: u64) -> (bool, bool) {
        let probe = prober.begin_round(Nanos::from_secs(second), &[SERVER]);
        (probe.reached == [SERVER], probe.unreachable == [SERVER])
    }

    #[test]
    fn a_silent_server_is_unknown_before_it_is_unreachable() {
        let mut prober = Prober::default();
        assert_eq!(round(&mut prober, 0), (false, false));
        prober.on_reply(SERVER);
        assert!(prober.is_due(Nanos::ZERO), "the first reply is news");
        let found = [1, 2, 3, 4, 5].map(|second| round(&mut prober, second));
        assert_eq!(found, [(true, false), (true, false), (true, false), (false, false), (false, true)]);
        prober.on_reply(SERVER);
        assert_eq!(round(&mut prober, 5), (true, false));
    }

    #[test]
    fn a_pause_of_the_prober_breaks_no_path() {
        let mut prober = Prober::default();
        round(&mut prober, 0);
        prober.on_reply(SERVER);
        assert_eq!([1, 600].map(|second| round(&mut prober, second)), [(true, false); 2]);
    }
}
