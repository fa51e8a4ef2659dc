//! Collects the longest stalls around each server kill and checks them against the limits.

use super::{Stalls, Victim};
use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

/// The time between two completed operations.
pub type Stall = Duration;

/// Stall limits after a kill, as (victim, operation kind, statistic, limit in ms).
const LIMITS: [(Victim, Kind, Statistic, u128); 4] = [
    (Victim::ChunkServer, Kind::Writes, Statistic::Median, 100),
    (Victim::ChunkServer, Kind::Writes, Statistic::Longest, 300),
    (Victim::Leader, Kind::Namespace, Statistic::Longest, 2000),
    (Victim::Leader, Kind::Writes, Statistic::Longest, 100),
];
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
    fn value(&self, who: Option<Victim>, kind: Kind, which: Statistic) -> Option<u128> {
        let mut all = self.0.get(&(who, kind))?.clone();
        all.sort();
        let at = if which == Statistic::Median { (all.len() - 1) / 2 } else { all.len() - 1 };
        all.get(at).map(|d| d.as_millis())
    }
    /// Describes each limit that was exceeded.
    pub fn exceeded_limits(&self) -> Vec<String> {
        let mut out = Vec::new();
        for (who, kind, which, limit) in LIMITS {
            if let Some(v) = self.value(Some(who), kind, which).filter(|v| *v > limit) {
                out.push(format!("{which:?} stall of {kind:?} after killing {who:?} was {v} ms, limit is {limit} ms"));
            }
        }
        out
    }
}
impl fmt::Display for StallStats {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (i, (who, kind)) in self.0.keys().enumerate() {
            let name = who.map_or("baseline".into(), |w| format!("{w:?}"));
            let v = |which| self.value(*who, *kind, which).unwrap_or(0);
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
        fx.add(Victim::ChunkServer, w(1, 1), w(90, 5000));
        fx.add(Victim::ChunkServer, w(1, 1), w(299, 5000));
        fx.add(Victim::Follower, w(1, 1), w(5000, 5000));
        assert_eq!(fx.exceeded_limits(), [""; 0]);
        fx.add(Victim::Leader, w(1, 1), w(101, 1999));
        assert_eq!(fx.exceeded_limits().len(), 1);
        fx.add(Victim::ChunkServer, w(1, 1), w(301, 1));
        assert_eq!(fx.exceeded_limits().len(), 3, "{:?}", fx.exceeded_limits());
    }
}
