//! What a leader tells people by itself: servers that come and go, chunks that lack copies, space that runs out. It looks once a second, and
//! only where somebody runs this server for people; no decision about data depends on it.

use crate::MetaServer;
use crate::health;
use crate::leader::Server;
use crate::limits::MDS_SILENT;
use crate::said::{Matter, Said};
use meta_state::Duty;
use std::collections::BTreeMap;
use types::{ChunkId, CsId, Incarnation, Layout, MdsId, Nanos, Term};
use wire::events::Kind;
use wire::health::Task;
use wire::jobs::Job;

/// Between looks.
const LOOK: Nanos = Nanos::from_secs(1);
/// Servers may be silent and chunks lack copies for so long before people are told: mostly it is over by then.
const PATIENCE: Nanos = Nanos::from_secs(10);
/// Chunks that lose copies are summed up for so long.
const SUM: Nanos = Nanos::from_secs(5);
/// That files cannot grow is said again after this, in nanoseconds.
const AGAIN: i64 = 3_600_000_000_000;
/// A new leader needs this long to see a failure recur, so it does not call a task recovered earlier.
const RECURRENCE: Nanos = Nanos::from_secs(60);
/// A metadata server that lacks so many entries of the log is behind …
const BEHIND: u64 = 1000;
/// … until it lacks no more than this.
const LEVEL: u64 = 100;
/// The cluster fills up above this many percent …
const LOW: u64 = 80;
/// … until it is below this.
const FINE: u64 = 75;

/// What the leader remembers for it.
#[derive(Default)]
pub(crate) struct Watch {
    next: Nanos,
    /// In this term the log was read, and its leader named.
    term: Term,
    named: bool,
    said: Said,
    /// Since when chunks lack copies, and metadata servers are behind.
    lacking: Option<Nanos>,
    behind: BTreeMap<MdsId, Nanos>,
    /// Since when it knows metadata servers: one that has just joined may be about to start.
    known: BTreeMap<MdsId, Nanos>,
    pub seen: Seen,
}

/// What passes by between looks, noted by whoever sees it.
#[derive(Default, Debug)]
pub(crate) struct Seen {
    lives: BTreeMap<CsId, Life>,
    dropped: BTreeMap<CsId, Dropped>,
    /// When a new chunk found too few servers: how many it needs, and how many there were.
    no_room: Option<(Nanos, u8, usize)>,
    /// The layout of that chunk's file. Unlike `no_room`, it stays after the event is written.
    pub refused_layout: Option<(Nanos, Layout)>,
}
#[derive(Default, Debug)]
struct Life {
    newest: Incarnation,
    /// Not told yet.
    starts: u32,
    lost_memory: bool,
}
#[derive(Debug)]
struct Dropped {
    since: Nanos,
    chunks: u64,
    first: ChunkId,
    why: &'static str,
    /// Versions and reporter of the first one.
    detail: String,
}

impl Seen {
    /// A chunk server registers; `known` is the life that the state knows.
    pub fn registers(&mut self, cs: CsId, life: Incarnation, known: Incarnation, lost_memory: bool) {
        let l = self.lives.entry(cs).or_default();
        if life != known && life != l.newest {
            l.starts += 1;
            l.lost_memory = lost_memory;
        }
        l.newest = life;
    }
    /// A chunk goes on without its copy on this server.
    pub fn drops(&mut self, now: Nanos, cs: CsId, chunk: ChunkId, why: &'static str, detail: String) {
        let new = || Dropped { since: now, chunks: 0, first: chunk, why, detail };
        self.dropped.entry(cs).or_insert_with(new).chunks += 1;
    }
    /// A new chunk with this layout finds only so many servers.
    pub fn no_room(&mut self, now: Nanos, layout: Layout, found: usize) {
        self.no_room = Some((now, layout.min, found));
        self.refused_layout = Some((now, layout));
    }
}

/// What is to be told, as far as the log does not say it.
struct News {
    wall: i64,
    said: Said,
    list: Vec<(Kind, String, String)>,
}
impl News {
    /// False = not now.
    fn tell(&mut self, kind: Kind, about: &str, text: impl FnOnce() -> String) -> bool {
        let now = self.said.tell(kind, about, self.wall);
        if now {
            self.list.push((kind, about.into(), text()));
        }
        now
    }
    /// How long something has not been well that was said so after [`PATIENCE`].
    fn after(&self, since: i64) -> String {
        span((self.wall - since).max(0).cast_unsigned() / 1_000_000_000 + PATIENCE.as_millis() / 1000)
    }
}

impl MetaServer {
    /// Tells people what has changed, if this server leads. For whoever runs it, after each turn. True = something was proposed, which
    /// the next turn sends.
    pub fn tell_people(&mut self, now: Nanos) -> bool {
        self.count_jobs();
        let Some(term) = self.leader.as_ref().map(|l| l.term).filter(|_| now >= self.watch.next) else { return false };
        self.now = self.now.max(now);
        health::prune_failures(self);
        let mut w = std::mem::take(&mut self.watch);
        w.next = self.now + LOOK;
        if w.term != term {
            let log = self.state.events(usize::MAX);
            let said = Said::read(log.iter().map(|e| (e.time, e.text.as_str())));
            w = Watch { next: w.next, term, said, seen: w.seen, ..Watch::default() };
        }
        let mut news = News { wall: self.wall(), said: std::mem::take(&mut w.said), list: vec![] };
        if !w.named {
            w.named =
                news.tell(Kind::Leader, "", || format!("metadata server {} leads, in term {}", self.cfg.id, term.0));
        }
        self.metadata_servers(&mut w, &mut news);
        self.chunk_servers(&mut w.seen, &mut news);
        self.copies(&mut w, &mut news);
        self.space(&mut w.seen, &mut news);
        report_failing_tasks(self, &mut news);
        w.said = news.said;
        self.watch = w;
        let any = !news.list.is_empty();
        for (kind, about, text) in news.list {
            self.log.push(text.clone());
            self.event(kind, about, text);
        }
        any
    }

    fn metadata_servers(&self, w: &mut Watch, news: &mut News) {
        let (now, me) = (self.now, self.cfg.id);
        let since = self.leader.as_ref().map_or(now, |l| l.since);
        let group = self.consensus.group();
        let heard = |m: MdsId| self.peers_heard.get(&m).copied().unwrap_or_default();
        let answers = |m: MdsId| m == me || now.since(heard(m)) < MDS_SILENT && heard(m) > since;
        let decide = || {
            let run = group.voters.iter().filter(|m| answers(**m)).count();
            format!("{run} of {} that decide answer", group.voters.len())
        };
        for (m, addr) in self.peers().into_iter().filter(|(m, _)| *m != me) {
            if self.state.member(m).is_some_and(|r| r.leaving) {
                continue;
            }
            let about = m.to_string();
            let known = *w.known.entry(m).or_insert(now);
            match news.said.open(Matter::Mds, &about) {
                None if now.since(heard(m).max(since).max(known)) >= PATIENCE => {
                    news.tell(Kind::MdsSilent, &about, || {
                        format!("metadata server {m} ({addr}) does not answer; {}", decide())
                    });
                }
                Some(open) if answers(m) => {
                    let after = news.after(open.since);
                    news.tell(Kind::MdsBack, &about, || {
                        format!("metadata server {m} ({addr}) answers again after {after}; {}", decide())
                    });
                }
                _ => {}
            }
            let lacks = self.consensus.last().saturating_sub(self.consensus.matched(m).unwrap_or(0));
            // One with a slow disk or link answers in bursts: a pause does not begin the count anew.
            if lacks <= BEHIND || now.since(heard(m)) >= PATIENCE {
                w.behind.remove(&m);
            }
            let long = lacks > BEHIND && answers(m) && now.since(*w.behind.entry(m).or_insert(now)) >= PATIENCE;
            match news.said.open(Matter::Lag, &about) {
                None if long => {
                    news.tell(Kind::MdsBehind, &about, || {
                        format!("metadata server {m} ({addr}) is {lacks} entries of the log behind: is its disk or its network slow?")
                    });
                }
                Some(_) if lacks <= LEVEL && answers(m) => {
                    news.tell(Kind::MdsCaughtUp, &about, || format!("metadata server {m} ({addr}) has caught up"));
                }
                _ => {}
            }
        }
    }

    fn chunk_servers(&self, seen: &mut Seen, news: &mut News) {
        let now = self.now;
        let offline = self.offline();
        let counted: Vec<(&CsId, &Server)> =
            self.servers.iter().filter(|(cs, _)| self.state.duty(**cs) != Duty::Dropped).collect();
        let run = || {
            let run = counted.iter().filter(|(cs, _)| self.runs(**cs)).count();
            format!("{run} of {} chunk servers run", counted.len())
        };
        for (cs, s) in counted.iter().copied() {
            let about = cs.to_string();
            let who = format!("chunk server {cs} ({}, host {})", s.addr, s.host);
            match (s.slow(now), news.said.open(Matter::Pace, &about)) {
                (true, None) => {
                    news.tell(Kind::CsSlow, &about, || {
                        format!(
                            "{who} is slow: a request to its disk takes {} ms, many times as long as elsewhere. No new copies go there, and \
                             writes do without it; look at the disk",
                            s.load.recent / 1000
                        )
                    });
                }
                (false, Some(_)) => {
                    news.tell(Kind::CsSwift, &about, || format!("{who} is not slow any more"));
                }
                _ => {}
            }
            let open = news.said.open(Matter::Server, &about);
            if self.runs(*cs) {
                let life = seen.lives.get(cs).filter(|l| l.starts > 0);
                let how = match life {
                    Some(l) if l.lost_memory => ", after its host lost power or crashed",
                    _ => "",
                };
                let told = match (open, life) {
                    (Some(open), _) => {
                        let after = news.after(open.since);
                        news.tell(Kind::CsBack, &about, || format!("{who} answers again after {after}{how}; {}", run()))
                    }
                    (None, Some(Life { starts: 1, .. })) => {
                        news.tell(Kind::CsStarted, &about, || format!("{who} has started{how}"))
                    }
                    (None, Some(l)) => news.tell(Kind::CsStarted, &about, || {
                        format!("{who} has started {} times since this was said last: its log says why", l.starts)
                    }),
                    (None, None) => false,
                };
                if told && let Some(l) = seen.lives.get_mut(cs) {
                    l.starts = 0;
                }
            } else if offline.contains(cs) && open.is_none_or(|o| o.kind != Kind::CsOffline) {
                news.tell(Kind::CsOffline, &about, || {
                    format!(
                        "{who} has been away for {}: its replicas are rebuilt on other servers as far as any can take them",
                        seconds(now.since(s.heard))
                    )
                });
            } else if open.is_none() && now.since(s.heard) >= PATIENCE {
                news.tell(Kind::CsSilent, &about, || {
                    let waits = match self.blocked_chunks() {
                        0 => String::new(),
                        n => format!("; writes to {n} chunks wait for it"),
                    };
                    format!("{who} does not answer; {}{waits}", run())
                });
            }
        }
        match (self.braked(&offline), news.said.open(Matter::Hosts, "")) {
            (Some((hosts, most)), None) => {
                news.tell(Kind::Failed, "", || {
                    format!(
                        "chunk servers on {hosts} hosts are away for long, more than {most} (mds.wd.max_offline_cs_hosts): no copies are made \
                         anew for that. Is it the network? Start some of them"
                    )
                });
            }
            (None, Some(_)) => {
                news.tell(Kind::FailedOver, "", || "enough hosts are back: copies are made anew again".into());
            }
            _ => {}
        }
    }

    fn copies(&self, w: &mut Watch, news: &mut News) {
        let now = self.now;
        w.seen.dropped.retain(|cs, d| {
            let text = || match (d.chunks, d.first, d.why) {
                (1, c, why) => format!("chunk {c} goes on without its copy on chunk server {cs}: {why}; {}", d.detail),
                (n, c, why) => {
                    format!(
                        "{n} chunks go on without their copies on chunk server {cs}: {why}; the first was chunk {c}: {}", d.detail
                    )
                }
            };
            now.since(d.since) < SUM || !news.tell(Kind::CopiesDropped, &cs.to_string(), text)
        });
        let all = self.state.counts().chunks;
        let open = news.said.open(Matter::Copies, "");
        // The job also counts the replicas on offline servers, which are still in their views.
        let job = self.jobs().into_iter().find(|j| j.job == Job::Replicate && j.is_open());
        let first = self.state.degraded().next();
        if first.is_none() && job.is_none() {
            w.lacking = None;
            let all_reachable = self.servers.keys().all(|cs| self.runs(*cs) || self.state.copies_on(*cs) == 0);
            if let Some(open) = open.filter(|_| all_reachable) {
                let after = news.after(open.since);
                news.tell(Kind::Repaired, "", || format!("all {all} chunks have their copies again, after {after}"));
            }
            return;
        }
        if now.since(*w.lacking.get_or_insert(now)) < PATIENCE {
            return;
        }
        let has_no_place = |chunk: ChunkId| {
            self.state.chunk(chunk).is_some_and(|r| {
                let members: Vec<CsId> = r.view.members.iter().map(|m| m.cs).collect();
                r.view.joiner.is_none() && self.place_joiner(chunk, &members).is_none()
            })
        };
        let stuck = first.map_or(job.is_some_and(|j| j.stuck == j.copies), has_no_place);
        let kind = if stuck { Kind::RepairStuck } else { Kind::Repair };
        if open.is_none_or(|o| o.kind != kind) {
            news.tell(kind, "", || {
                let rest = match stuck {
                    true => "no other chunk server can take them. Start those that are away, or add one",
                    false if self.paused(Job::Replicate) => "repair is paused until `pstorage jobs resume replicate`",
                    false => "they are made anew",
                };
                let census = self.census(&self.offline());
                let lack = all - census.healthy - census.standby;
                format!("{lack} of {all} chunks lack copies; {rest}")
            });
        }
    }

    fn space(&self, seen: &mut Seen, news: &mut News) {
        let now = self.now;
        let known: Vec<(&CsId, &Server)> =
            self.servers.iter().filter(|(_, s)| s.known && s.space.capacity > 0).collect();
        for (cs, s) in &known {
            let about = cs.to_string();
            match news.said.open(Matter::Room, &about) {
                None if s.free() == 0 => {
                    news.tell(Kind::CsFull, &about, || {
                        format!("chunk server {cs} (host {}) is full: it takes no further copies", s.host)
                    });
                }
                Some(_) if s.free() > s.space.capacity / 20 => {
                    news.tell(Kind::CsRoom, &about, || format!("chunk server {cs} (host {}) has room again", s.host));
                }
                _ => {}
            }
        }
        let sum = |f: fn(&Server) -> u64| known.iter().map(|(_, s)| f(s)).sum::<u64>();
        let (used, of) = (sum(|s| s.space.allocated), sum(|s| s.space.capacity));
        let percent = (u128::from(used) * 100 / u128::from(of.max(1))) as u64;
        match news.said.open(Matter::Space, "") {
            None if percent >= LOW => {
                news.tell(Kind::SpaceLow, "", || {
                    format!(
                        "the cluster is {percent} % full: {} of {}. Add chunk servers or remove files before a disk has 95 %, where it takes \
                         nothing new",
                        size(used),
                        size(of)
                    )
                });
            }
            Some(_) if percent < FINE && known.len() == self.servers.len() => {
                news.tell(Kind::SpaceBack, "", || format!("the cluster has space again: {percent} % are used"));
            }
            _ => {}
        }
        if let Some((_, min, found)) = seen.no_room.take_if(|n| now.since(n.0) < PATIENCE)
            && news.said.newest(Kind::NoRoom, "").is_none_or(|t| !(0..AGAIN).contains(&(news.wall - t)))
        {
            news.tell(Kind::NoRoom, "", || {
                format!(
                    "a file cannot grow: a new chunk needs {min} chunk servers with room, and there are {found}, {} missing. Start or add chunk \
                     servers, or remove files",
                    usize::from(min).saturating_sub(found)
                )
            });
        }
    }
}

fn report_failing_tasks(m: &MetaServer, news: &mut News) {
    let failing = health::failing(m);
    let settled = m.leader.as_ref().is_some_and(|l| m.now.since(l.since) >= RECURRENCE);
    let led = m.leader.as_ref().map_or(0, |l| m.now.since(l.since).0.cast_signed());
    for task in Job::ALL.map(Task::Job).into_iter().chain([Task::Takeover]) {
        let name = task.name();
        match (failing.iter().find(|f| f.task == task), news.said.open(Matter::Task, name)) {
            (Some(f), None) => {
                news.tell(Kind::TaskFailing, name, || format!("{}. Check the logs of the chunk servers", f.detail));
            }
            (None, Some(open)) if settled || news.wall - open.since < led => {
                news.tell(Kind::TaskRecovered, name, || format!("no {name} task is failing any more"));
            }
            _ => {}
        }
    }
}

pub(crate) fn seconds(t: Nanos) -> String {
    span(t.as_millis() / 1000)
}
/// A time as people say it.
fn span(seconds: u64) -> String {
    match seconds {
        0..=119 => format!("{seconds} s"),
        120..=7199 => format!("{} min", seconds / 60),
        _ => format!("{} h", seconds / 3600),
    }
}
/// Bytes as people say them.
fn size(bytes: u64) -> String {
    let (unit, name) = if bytes >> 40 > 0 { (40, "TiB") } else { (30, "GiB") };
    let tenths = (u128::from(bytes) * 10) >> unit;
    format!("{}.{} {name}", tenths / 10, tenths % 10)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_life_is_new_once() {
        let (cs, old, new) = (CsId(1025), Incarnation(7), Incarnation(8));
        let mut seen = Seen::default();
        // To a new leader those that run register too.
        seen.registers(cs, old, old, false);
        assert_eq!(seen.lives[&cs].starts, 0);
        for known in [old, old, new] {
            seen.registers(cs, new, known, false);
        }
        assert_eq!(seen.lives[&cs].starts, 1);
        seen.registers(cs, Incarnation(9), new, true);
        assert!(seen.lives[&cs].starts == 2 && seen.lives[&cs].lost_memory);
    }

    #[test]
    fn sizes_and_times_read_well() {
        assert_eq!([span(42), span(600), span(90_000)], ["42 s", "10 min", "25 h"]);
        assert_eq!([size(1536 << 20), size(3 << 40)], ["1.5 GiB", "3.0 TiB"]);
    }
}
