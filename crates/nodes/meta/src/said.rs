//! Tracks what the event log already says about each topic, and how often. This keeps a new leader from repeating
//! events, and a flapping condition from pushing all other events out of the log. Performs no I/O.

use std::collections::{BTreeMap, VecDeque};
use wire::events::{self, Kind, Severity};

/// Maximum number of events per topic within [`RATE_WINDOW`]. Further events are delayed.
const OFTEN: usize = 6;
/// The window of the rate limit, in nanoseconds.
const WHILE: i64 = 600_000_000_000;

/// A group of event kinds that describe successive states of the same condition.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Matter {
    Leader,
    Mds,
    Lag,
    Server,
    Room,
    Pace,
    Copies,
    Dropped,
    Hosts,
    Space,
    Growth,
    Task,
}

fn matter(kind: Kind) -> Option<Matter> {
    Some(match kind {
        Kind::Leader => Matter::Leader,
        Kind::MdsSilent | Kind::MdsBack => Matter::Mds,
        Kind::MdsBehind | Kind::MdsCaughtUp => Matter::Lag,
        Kind::CsStarted | Kind::CsSilent | Kind::CsOffline | Kind::CsBack => Matter::Server,
        Kind::CsFull | Kind::CsRoom => Matter::Room,
        Kind::CsSlow | Kind::CsSwift => Matter::Pace,
        Kind::Repair | Kind::RepairStuck | Kind::Repaired => Matter::Copies,
        Kind::CopiesDropped => Matter::Dropped,
        Kind::Failed | Kind::FailedOver => Matter::Hosts,
        Kind::SpaceLow | Kind::SpaceBack => Matter::Space,
        Kind::NoRoom => Matter::Growth,
        Kind::TaskFailing | Kind::TaskRecovered => Matter::Task,
        _ => return None,
    })
}

/// The latest event of a topic that has an unresolved problem.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Open {
    pub kind: Kind,
    /// When the problem was first reported, in nanoseconds since 1970.
    pub since: i64,
}

#[derive(Debug)]
struct Told {
    newest: Open,
    times: VecDeque<i64>,
}

/// The recent events, by topic and subject.
#[derive(Default, Debug)]
pub(crate) struct Said(BTreeMap<(Matter, String), Told>);

impl Said {
    /// Builds the history from the times and lines of the event log, oldest first.
    pub fn read<'a>(log: impl Iterator<Item = (i64, &'a str)>) -> Said {
        let mut history = Said::default();
        for (time, line) in log {
            let event = events::read(line);
            history.note(event.kind, event.about, time);
        }
        history
    }
    fn note(&mut self, kind: Kind, about: &str, at: i64) {
        let Some(matter) = matter(kind) else { return };
        let new = || Told { newest: Open { kind, since: at }, times: VecDeque::new() };
        let t = self.0.entry((matter, about.to_owned())).or_insert_with(new);
        let continues = well(kind) == well(t.newest.kind);
        t.newest = Open { kind, since: if continues { t.newest.since } else { at } };
        t.times.push_back(at);
        if t.times.len() > OFTEN {
            t.times.pop_front();
        }
    }
    /// Returns the unresolved problem of this topic and subject, if any.
    pub fn open(&self, matter: Matter, about: &str) -> Option<Open> {
        self.0.get(&(matter, about.to_owned())).map(|t| t.newest).filter(|n| !well(n.kind))
    }
    /// Returns the time of the latest event in the topic of `kind`.
    pub fn newest(&self, kind: Kind, about: &str) -> Option<i64> {
        let history = self.0.get(&(matter(kind)?, about.to_owned()))?;
        history.times.back().copied()
    }
    /// Records an event that is about to be written. Returns false, without recording it, if the topic is rate-limited.
    pub fn tell(&mut self, kind: Kind, about: &str, now: i64) -> bool {
        let history = matter(kind).and_then(|m| self.0.get(&(m, about.to_owned())));
        // Times after `now` predate a backward step of the wall clock and must not suppress the topic until then.
        let limited = history.is_some_and(|t| t.times.len() >= OFTEN && (0..WHILE).contains(&(now - t.times[0])));
        if !limited {
            self.note(kind, about, now);
        }
        !limited
    }
}

fn well(kind: Kind) -> bool {
    kind.severity() == Severity::Info
}

#[cfg(test)]
mod tests {
    use super::*;

    const S: i64 = 1_000_000_000;

    #[test]
    fn history_is_restored_from_the_log() {
        let lines = [
            events::line(Kind::CsSilent, 1026, "x"),
            events::line(Kind::Mended, 1026, "another matter"),
            events::line(Kind::CsOffline, 1026, "x"),
            events::line(Kind::CsSilent, 1027, "x"),
            events::line(Kind::CsBack, 1027, "x"),
            "from before there were kinds".into(),
        ];
        let s = Said::read(lines.iter().enumerate().map(|(i, l)| (i as i64, l.as_str())));
        assert_eq!(s.open(Matter::Server, "1026"), Some(Open { kind: Kind::CsOffline, since: 0 }));
        assert_eq!(s.open(Matter::Server, "1027"), None);
        assert_eq!((s.newest(Kind::CsStarted, "1027"), s.newest(Kind::Mended, "1026")), (Some(4), None));
    }

    #[test]
    fn flapping_is_rate_limited() {
        let mut s = Said::default();
        let kinds = [Kind::CsSilent, Kind::CsBack];
        let history = (0..600).filter(|i| s.tell(kinds[*i as usize % 2], "1026", i * S)).count();
        assert_eq!(history, OFTEN);
        assert!(s.tell(Kind::CsSilent, "1027", 600 * S), "each server has its own limit");
        assert!(s.tell(Kind::CsSilent, "1026", 700 * S));
        assert!(s.tell(Kind::CsBack, "1026", -9000 * S), "the clock was set back");
    }
}
