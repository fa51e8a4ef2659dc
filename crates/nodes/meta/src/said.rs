//! What the event log says already of each matter, and how often it did lately: what a leader tells by itself is told once, whoever leads,
//! and what changes all the time does not push everything else out of the log. Pure.

use std::collections::{BTreeMap, VecDeque};
use wire::events::{self, Kind, Severity};

/// A matter is spoken of so often …
const OFTEN: usize = 6;
/// … within this, in nanoseconds. Then the next word waits.
const WHILE: i64 = 600_000_000_000;

/// What kinds speak of that follow each other.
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

/// The newest word on a matter that is not well.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Open {
    pub kind: Kind,
    /// When it was first said not to be well, nanoseconds since 1970.
    pub since: i64,
}

#[derive(Debug)]
struct Told {
    newest: Open,
    times: VecDeque<i64>,
}

/// All of it, by matter and server.
#[derive(Default, Debug)]
pub(crate) struct Said(BTreeMap<(Matter, String), Told>);

impl Said {
    /// By the log: times and lines, oldest first.
    pub fn read<'a>(log: impl Iterator<Item = (i64, &'a str)>) -> Said {
        let mut said = Said::default();
        for (time, line) in log {
            let event = events::read(line);
            said.note(event.kind, event.about, time);
        }
        said
    }
    fn note(&mut self, kind: Kind, about: &str, at: i64) {
        let Some(matter) = matter(kind) else { return };
        let new = || Told { newest: Open { kind, since: at }, times: VecDeque::new() };
        let t = self.0.entry((matter, about.to_owned())).or_insert_with(new);
        let goes_on = well(kind) == well(t.newest.kind);
        t.newest = Open { kind, since: if goes_on { t.newest.since } else { at } };
        t.times.push_back(at);
        if t.times.len() > OFTEN {
            t.times.pop_front();
        }
    }
    /// Of this matter it is known that it is not well.
    pub fn open(&self, matter: Matter, about: &str) -> Option<Open> {
        self.0.get(&(matter, about.to_owned())).map(|t| t.newest).filter(|n| !well(n.kind))
    }
    /// When something of this kind was said last.
    pub fn newest(&self, kind: Kind, about: &str) -> Option<i64> {
        let told = self.0.get(&(matter(kind)?, about.to_owned()))?;
        told.times.back().copied()
    }
    /// Takes note that this is told now. False = not now: it was spoken of too often lately.
    pub fn tell(&mut self, kind: Kind, about: &str, now: i64) -> bool {
        let told = matter(kind).and_then(|m| self.0.get(&(m, about.to_owned())));
        // Times ahead of `now` are from before the wall clock was set back, and must not silence the matter until then.
        let often = told.is_some_and(|t| t.times.len() >= OFTEN && (0..WHILE).contains(&(now - t.times[0])));
        if !often {
            self.note(kind, about, now);
        }
        !often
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
    fn a_new_leader_knows_what_was_said() {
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
    fn what_changes_all_the_time_waits() {
        let mut s = Said::default();
        let kinds = [Kind::CsSilent, Kind::CsBack];
        let told = (0..600).filter(|i| s.tell(kinds[*i as usize % 2], "1026", i * S)).count();
        assert_eq!(told, OFTEN);
        assert!(s.tell(Kind::CsSilent, "1027", 600 * S), "each server for itself");
        assert!(s.tell(Kind::CsSilent, "1026", 700 * S));
        assert!(s.tell(Kind::CsBack, "1026", -9000 * S), "the clock was set back");
    }
}
