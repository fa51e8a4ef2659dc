//! The longest waits, and what they may be after a death.

use super::{Victim, Waits};
use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

/// A wait.
pub type Gap = Duration;

/// Limits in ms after a death: (who died, of writes, median or longest, limit).
const LIMITS: [(Victim, Kind, Which, u128); 4] = [
    (Victim::Chunks, Kind::Writes, Which::Median, 100),
    (Victim::Chunks, Kind::Writes, Which::Longest, 300),
    (Victim::Leader, Kind::Names, Which::Longest, 2000),
    (Victim::Leader, Kind::Writes, Which::Longest, 100),
];
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Kind {
    Writes,
    Names,
}
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Which {
    Median,
    Longest,
}

/// Waits of all rounds by who died; None = before a death.
#[derive(Default)]
pub struct Gaps(BTreeMap<(Option<Victim>, Kind), Vec<Gap>>);

impl Gaps {
    /// What was measured around one death.
    pub fn add(&mut self, victim: Victim, before: Waits, after: Waits) {
        for (who, w) in [(None, before), (Some(victim), after)] {
            self.0.entry((who, Kind::Writes)).or_default().push(w.writes);
            self.0.entry((who, Kind::Names)).or_default().push(w.names);
        }
    }
    fn value(&self, who: Option<Victim>, kind: Kind, which: Which) -> Option<u128> {
        let mut all = self.0.get(&(who, kind))?.clone();
        all.sort();
        let at = if which == Which::Median { (all.len() - 1) / 2 } else { all.len() - 1 };
        all.get(at).map(|d| d.as_millis())
    }
    /// Limits that were not kept.
    pub fn missed(&self) -> Vec<String> {
        let mut out = Vec::new();
        for (who, kind, which, limit) in LIMITS {
            if let Some(v) = self.value(Some(who), kind, which).filter(|v| *v > limit) {
                out.push(format!("{which:?} wait of {kind:?} after a death of {who:?} {v} ms, at most {limit}"));
            }
        }
        out
    }
}
impl fmt::Display for Gaps {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (i, (who, kind)) in self.0.keys().enumerate() {
            let name = who.map_or("no death".into(), |w| format!("{w:?}"));
            let v = |which| self.value(*who, *kind, which).unwrap_or(0);
            write!(
                f,
                "{}{name} {kind:?} median {} max {}",
                if i > 0 { ", " } else { "" },
                v(Which::Median),
                v(Which::Longest)
            )?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limits_are_those_of_the_victim() {
        let w = |writes, names| Waits { writes: Duration::from_millis(writes), names: Duration::from_millis(names) };
        let mut g = Gaps::default();
        g.add(Victim::Chunks, w(1, 1), w(90, 5000));
        g.add(Victim::Chunks, w(1, 1), w(299, 5000));
        g.add(Victim::Follower, w(1, 1), w(5000, 5000));
        assert_eq!(g.missed(), [""; 0]);
        g.add(Victim::Leader, w(1, 1), w(101, 1999));
        assert_eq!(g.missed().len(), 1);
        g.add(Victim::Chunks, w(1, 1), w(301, 1));
        assert_eq!(g.missed().len(), 3, "{:?}", g.missed());
    }
}
