//! Collects the longest stalls around each server kill and checks them against the limits.

use super::{Stalls, Victim};
use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;
use testkit::figure::Pause;
use testkit::statistics::{median, percentile};

/// The time between two completed operations.
pub type Stall = Duration;

/// The stalls after a kill that have a target.
const PAUSES: [(Victim, Kind, Statistic, Pause); 5] = [
    // A client that ignored the closed connection would wait for its timeout of 1 s after every kill.
    (
        Victim::ChunkServer,
        Kind::Writes,
        Statistic::Median,
        Pause::new(Duration::from_millis(100), Duration::from_secs(1)),
    ),
    (Victim::ChunkServer, Kind::Writes, Statistic::Longest, Pause::new(Duration::from_millis(300), OUTAGE)),
    (Victim::Leader, Kind::Namespace, Statistic::Longest, Pause::new(Duration::from_secs(2), OUTAGE)),
    // Writes that waited for the next leader would stall for the election, which takes 500 ms or more.
    (
        Victim::Leader,
        Kind::Writes,
        Statistic::Median,
        Pause::new(Duration::from_millis(100), Duration::from_millis(400)),
    ),
    (Victim::Leader, Kind::Writes, Statistic::Longest, Pause::new(Duration::from_millis(100), OUTAGE)),
];
const OUTAGE: Duration = Duration::from_secs(15);

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Kind {
    Writes,
    Namespace,
}
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Statistic {
    Median,
    Longest,
}

/// Stalls of all rounds, by victim and operation kind. `None` holds the baseline measured before each kill.
#[derive(Default)]
pub struct StallStats(BTreeMap<(Option<Victim>, Kind), Vec<Stall>>);

impl StallStats {
    /// Records the stalls measured before and after one kill.
    pub fn add(&mut self, victim: Victim, before: Stalls, after: Stalls) {
        for (who, w) in [(None, before), (Some(victim), after)] {
            self.0.entry((who, Kind::Writes)).or_default().push(w.writes);
            self.0.entry((who, Kind::Namespace)).or_default().push(w.namespace);
        }
    }
    fn value(&self, who: Option<Victim>, kind: Kind, which: Statistic) -> Option<Stall> {
        let seconds = self.0.get(&(who, kind))?.iter().map(Duration::as_secs_f64);
        Some(Duration::from_secs_f64(match which {
            Statistic::Median => median(seconds),
            Statistic::Longest => percentile(seconds, 100),
        }))
    }
    /// Reports the figures, and describes each limit that was exceeded.
    pub fn check(&self) -> Vec<String> {
        let mut exceeded = Vec::new();
        for (who, kind, which, pause) in PAUSES {
            if let Some(stall) = self.value(Some(who), kind, which)
                && let Err(e) = pause.check(&format!("{which:?} stall of {kind:?} after killing {who:?}"), stall)
            {
                exceeded.push(e.to_string());
            }
        }
        exceeded
    }
}
impl fmt::Display for StallStats {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (i, (who, kind)) in self.0.keys().enumerate() {
            let name = who.map_or("baseline".into(), |w| format!("{w:?}"));
            let v = |which| self.value(*who, *kind, which).unwrap_or_default().as_millis();
            write!(
                f,
                "{}{name} {kind:?} median {} max {}",
                if i > 0 { ", " } else { "" },
                v(Statistic::Median),
                v(Statistic::Longest)
            )?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limits_depend_on_the_victim() {
        let w =
            |writes, names| Stalls { writes: Duration::from_millis(writes), namespace: Duration::from_millis(names) };
        let mut fx = StallStats::default();
        fx.add(Victim::ChunkServer, w(1, 1), w(90, 20_000));
        fx.add(Victim::ChunkServer, w(1, 1), w(1100, 20_000));
        fx.add(Victim::Follower, w(1, 1), w(20_000, 20_000));
        fx.add(Victim::Leader, w(1, 1), w(101, 2001));
        assert_eq!(fx.check(), [""; 0], "missed targets are no failures");
        fx.add(Victim::Leader, w(1, 1), w(101, 20_000));
        assert_eq!(fx.check().len(), 1);
        fx.add(Victim::ChunkServer, w(1, 1), w(20_000, 1));
        assert_eq!(fx.check().len(), 3, "{:?}", fx.check());
    }
}
