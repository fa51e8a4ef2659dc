//! Tracks what the event log already says about each topic, and how often. This keeps a new leader from repeating
//! events, and a flapping condition from pushing all other events out of the log. Performs no I/O.

use std::collections::{BTreeMap, VecDeque};
use wire::events;
use wire::events::{Kind, Severity};

/// Maximum number of events per topic within [`RATE_WINDOW`]. Further events are delayed.
const EVENTS_PER_WINDOW: usize = 6;
/// The window of the rate limit, in nanoseconds.
const RATE_WINDOW: i64 = 600_000_000_000;

/// A group of event kinds that describe successive states of the same condition.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Topic {
    Leader,
    Mds,
    Lag,
    Server,
    ServerSpace,
    DiskSpeed,
    Redundancy,
    Dropped,
    Hosts,
    Space,
    Growth,
    Task,
    Link,
    Paths,
}

fn topic(kind: Kind) -> Option<Topic> {
    Some(match kind {
        Kind::Leader => Topic::Leader,
        Kind::MdsSilent | Kind::MdsBack => Topic::Mds,
        Kind::MdsBehind | Kind::MdsCaughtUp => Topic::Lag,
        Kind::CsStarted | Kind::CsSilent | Kind::CsOffline | Kind::CsBack => Topic::Server,
        Kind::CsFull | Kind::CsSpaceAvailable => Topic::ServerSpace,
        Kind::CsSlow | Kind::CsNoLongerSlow => Topic::DiskSpeed,
        Kind::Repair | Kind::RepairStuck | Kind::Repaired => Topic::Redundancy,
        Kind::ReplicasDropped => Topic::Dropped,
        Kind::RecoverySuspended | Kind::RecoveryResumed => Topic::Hosts,
        Kind::SpaceLow | Kind::SpaceBack => Topic::Space,
        Kind::NoSpace => Topic::Growth,
        Kind::TaskFailing | Kind::TaskRecovered => Topic::Task,
        Kind::SiteLinkDown | Kind::SiteLinkUp => Topic::Link,
        Kind::PathDown | Kind::PathUp => Topic::Paths,
        _ => return None,
    })
}

/// The latest event of a topic that has an unresolved problem.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct OpenProblem {
    pub kind: Kind,
    /// When the problem was first reported, in nanoseconds since 1970.
    pub since: i64,
}

#[derive(Debug)]
struct TopicHistory {
    newest: OpenProblem,
    times: VecDeque<i64>,
}

/// The recent events, by topic and subject.
#[derive(Default, Debug)]
pub(super) struct EventHistory(BTreeMap<(Topic, String), TopicHistory>);

impl EventHistory {
    /// Builds the history from the times and lines of the event log, oldest first.
    pub fn from_log<'a>(log: impl Iterator<Item = (i64, &'a str)>) -> EventHistory {
        let mut history = EventHistory::default();
        for (time, line) in log {
            let event = events::parse_line(line);
            history.record(event.kind, event.subject, time);
        }
        history
    }
    fn record(&mut self, kind: Kind, about: &str, at: i64) {
        let Some(matter) = topic(kind) else { return };
        let new = || TopicHistory { newest: OpenProblem { kind, since: at }, times: VecDeque::new() };
        let t = self.0.entry((matter, about.to_owned())).or_insert_with(new);
        let continues = is_healthy(kind) == is_healthy(t.newest.kind);
        t.newest = OpenProblem { kind, since: if continues { t.newest.since } else { at } };
        t.times.push_back(at);
        if t.times.len() > EVENTS_PER_WINDOW {
            t.times.pop_front();
        }
    }
    /// Returns the unresolved problem of this topic and subject, if any.
    pub fn open_problem(&self, matter: Topic, about: &str) -> Option<OpenProblem> {
        self.0.get(&(matter, about.to_owned())).map(|t| t.newest).filter(|n| !is_healthy(n.kind))
    }
    /// Returns the time of the latest event in the topic of `kind`.
    pub fn newest(&self, kind: Kind, about: &str) -> Option<i64> {
        let history = self.0.get(&(topic(kind)?, about.to_owned()))?;
        history.times.back().copied()
    }
    /// Records an event that is about to be written. Returns false, without recording it, if the topic is rate-limited.
    pub fn try_record(&mut self, kind: Kind, about: &str, now: i64) -> bool {
        let history = topic(kind).and_then(|m| self.0.get(&(m, about.to_owned())));
        // Times after `now` predate a backward step of the wall clock and must not suppress the topic until then.
        let limited = history
            .is_some_and(|t| t.times.len() >= EVENTS_PER_WINDOW && (0..RATE_WINDOW).contains(&(now - t.times[0])));
        if !limited {
            self.record(kind, about, now);
        }
        !limited
    }
}

fn is_healthy(kind: Kind) -> bool {
    kind.severity() == Severity::Info
}

#[cfg(test)]
mod tests {
    use super::*;

    const S: i64 = 1_000_000_000;

    #[test]
    fn history_is_restored_from_the_log() {
        let lines = [
            events::format_line(Kind::CsSilent, 1026, "x"),
            events::format_line(Kind::BlocksRepaired, 1026, "another matter"),
            events::format_line(Kind::CsOffline, 1026, "x"),
            events::format_line(Kind::CsSilent, 1027, "x"),
            events::format_line(Kind::CsBack, 1027, "x"),
            "from before there were kinds".into(),
        ];
        let s = EventHistory::from_log(lines.iter().enumerate().map(|(i, l)| (i as i64, l.as_str())));
        assert_eq!(s.open_problem(Topic::Server, "1026"), Some(OpenProblem { kind: Kind::CsOffline, since: 0 }));
        assert_eq!(s.open_problem(Topic::Server, "1027"), None);
        assert_eq!((s.newest(Kind::CsStarted, "1027"), s.newest(Kind::BlocksRepaired, "1026")), (Some(4), None));
    }

    #[test]
    fn flapping_is_rate_limited() {
        let mut s = EventHistory::default();
        let kinds = [Kind::CsSilent, Kind::CsBack];
        let history = (0..600).filter(|i| s.try_record(kinds[*i as usize % 2], "1026", i * S)).count();
        assert_eq!(history, EVENTS_PER_WINDOW);
        assert!(s.try_record(Kind::CsSilent, "1027", 600 * S), "each server has its own limit");
        assert!(s.try_record(Kind::CsSilent, "1026", 700 * S));
        assert!(s.try_record(Kind::CsBack, "1026", -9000 * S), "the clock was set back");
    }
}
