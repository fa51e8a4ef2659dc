//! Monitors the cluster and writes events about server failures, degraded chunks and low space. The leader checks once
//! a second if the host process calls it. This affects reporting only.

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

/// Interval between checks.
const LOOK: Nanos = Nanos::from_secs(1);
/// How long a server may be unresponsive or a chunk degraded before it is reported. Most such conditions end sooner.
const PATIENCE: Nanos = Nanos::from_secs(10);
/// The period over which dropped replicas are summarized in one event.
const SUM: Nanos = Nanos::from_secs(5);
/// Interval for repeating the event that files cannot grow, in nanoseconds.
const AGAIN: i64 = 3_600_000_000_000;
/// A new leader needs this long to see a failure recur, so it does not report a task as recovered any earlier.
const RECURRENCE: Nanos = Nanos::from_secs(60);
/// A metadata server is reported as lagging when it is more than this many log entries behind.
const BEHIND: u64 = 1000;
/// A lagging server is reported as caught up when it is at most this many entries behind.
const LEVEL: u64 = 100;
/// Cluster usage, in percent, at which space is reported as low.
const LOW: u64 = 80;
/// Cluster usage, in percent, below which the low space warning is cleared.
const FINE: u64 = 75;

/// The monitor's state between checks.
#[derive(Default)]
pub(crate) struct Watch {
    next: Nanos,
    /// The term for which the history was loaded, and whether its leader has been announced.
    term: Term,
    named: bool,
    said: Said,
    /// Since when chunks have been degraded, and since when each metadata server has been lagging.
    lacking: Option<Nanos>,
    behind: BTreeMap<MdsId, Nanos>,
    /// When each metadata server was first seen. One that was just added may not have started yet.
    known: BTreeMap<MdsId, Nanos>,
    pub seen: Seen,
}

/// Observations that other modules record between checks.
#[derive(Default, Debug)]
pub(crate) struct Seen {
    lives: BTreeMap<CsId, Life>,
    dropped: BTreeMap<CsId, Dropped>,
    /// When a chunk allocation last found too few servers, with the numbers needed and found.
    no_room: Option<(Nanos, u8, usize)>,
    /// The layout of that chunk's file. Unlike `no_space`, it is retained after the event is written.
    pub refused_layout: Option<(Nanos, Layout)>,
}
#[derive(Default, Debug)]
struct Life {
    newest: Incarnation,
    /// Number of starts not yet reported.
    starts: u32,
    lost_memory: bool,
}
#[derive(Debug)]
struct Dropped {
    since: Nanos,
    chunks: u64,
    first: ChunkId,
    why: &'static str,
    /// The view versions and the reporter of the first drop.
    detail: String,
}

impl Seen {
    /// Records a chunk server's registration. `known` is the incarnation in the replicated state.
    pub fn registers(&mut self, cs: CsId, incarnation: Incarnation, known: Incarnation, lost_memory: bool) {
        let l = self.lives.entry(cs).or_default();
        if incarnation != known && incarnation != l.newest {
            l.starts += 1;
            l.lost_memory = lost_memory;
        }
        l.newest = incarnation;
    }
    /// Records that a chunk dropped its replica on this server.
    pub fn drops(&mut self, now: Nanos, cs: CsId, chunk: ChunkId, why: &'static str, detail: String) {
        let new = || Dropped { since: now, chunks: 0, first: chunk, why, detail };
        self.dropped.entry(cs).or_insert_with(new).chunks += 1;
    }
    /// Records that a new chunk with this layout found only `found` servers.
    pub fn no_room(&mut self, now: Nanos, layout: Layout, found: usize) {
        self.no_room = Some((now, layout.min, found));
        self.refused_layout = Some((now, layout));
    }
}

/// The new events of one check.
struct News {
    wall: i64,
    said: Said,
    list: Vec<(Kind, String, String)>,
}
impl News {
    /// Adds an event. Returns false if its topic is rate-limited.
    fn tell(&mut self, kind: Kind, about: &str, text: impl FnOnce() -> String) -> bool {
        let now = self.said.tell(kind, about, self.wall);
        if now {
            self.list.push((kind, about.into(), text()));
        }
        now
    }
    /// Formats the duration of a problem that was reported at `since`, including the [`REPORT_DELAY`] before that.
    fn after(&self, since: i64) -> String {
        span((self.wall - since).max(0).cast_unsigned() / 1_000_000_000 + PATIENCE.as_millis() / 1000)
    }
}

impl MetaServer {
    /// Writes events about changes in the cluster if this server is the leader. The host process calls this after each
    /// loop iteration. Returns true if it proposed an event, which the next iteration sends.
    pub fn tell_people(&mut self, now: Nanos) -> bool {
        self.count_jobs();
        let Some(term) = self.leader.as_ref().map(|l| l.term).filter(|_| now >= self.watch.next) else { return false };
        self.now = self.now.max(now);
        health::prune_failures(self);
        let mut w = std::mem::take(&mut self.watch);
        w.next = self.now + LOOK;
        if w.term != term {
            let log = self.state.events(usize::MAX);
            let history = Said::read(log.iter().map(|e| (e.time, e.text.as_str())));
            w = Watch { next: w.next, term, said: history, seen: w.seen, ..Watch::default() };
        }
        let mut batch = News { wall: self.wall(), said: std::mem::take(&mut w.said), list: vec![] };
        if !w.named {
            w.named = batch
                .tell(Kind::Leader, "", || format!("metadata server {} became leader in term {}", self.cfg.id, term.0));
        }
        self.metadata_servers(&mut w, &mut batch);
        self.chunk_servers(&mut w.seen, &mut batch);
        self.copies(&mut w, &mut batch);
        self.space(&mut w.seen, &mut batch);
        report_failing_tasks(self, &mut batch);
        w.said = batch.said;
        self.watch = w;
        let any = !batch.list.is_empty();
        for (kind, about, text) in batch.list {
            self.log.push(text.clone());
            self.event(kind, about, text);
        }
        any
    }

    fn metadata_servers(&self, w: &mut Watch, batch: &mut News) {
        let (now, me) = (self.now, self.cfg.id);
        let since = self.leader.as_ref().map_or(now, |l| l.since);
        let group = self.consensus.group();
        let heard = |m: MdsId| self.peers_heard.get(&m).copied().unwrap_or_default();
        let responds = |m: MdsId| m == me || now.since(heard(m)) < MDS_SILENT && heard(m) > since;
        let quorum = || {
            let run = group.voters.iter().filter(|m| responds(**m)).count();
            format!("{run} of {} voters are responding", group.voters.len())
        };
        for (m, addr) in self.peers().into_iter().filter(|(m, _)| *m != me) {
            if self.state.member(m).is_some_and(|r| r.leaving) {
                continue;
            }
            let about = m.to_string();
            let known = *w.known.entry(m).or_insert(now);
            match batch.said.open(Matter::Mds, &about) {
                None if now.since(heard(m).max(since).max(known)) >= PATIENCE => {
                    batch.tell(Kind::MdsSilent, &about, || {
                        format!("metadata server {m} ({addr}) is not responding; {}", quorum())
                    });
                }
                Some(open) if responds(m) => {
                    let after = batch.after(open.since);
                    batch.tell(Kind::MdsBack, &about, || {
                        format!("metadata server {m} ({addr}) is responding again after {after}; {}", quorum())
                    });
                }
                _ => {}
            }
            let lag = self.consensus.last().saturating_sub(self.consensus.matched(m).unwrap_or(0));
            // A server with a slow disk or link replies in bursts, so a short pause does not reset the timer.
            if lag <= BEHIND || now.since(heard(m)) >= PATIENCE {
                w.behind.remove(&m);
            }
            let long = lag > BEHIND && responds(m) && now.since(*w.behind.entry(m).or_insert(now)) >= PATIENCE;
            match batch.said.open(Matter::Lag, &about) {
                None if long => {
                    batch.tell(Kind::MdsBehind, &about, || {
                        format!(
                            "metadata server {m} ({addr}) is {lag} log entries behind; check for a slow disk \
                             or network"
                        )
                    });
                }
                Some(_) if lag <= LEVEL && responds(m) => {
                    batch.tell(Kind::MdsCaughtUp, &about, || format!("metadata server {m} ({addr}) has caught up"));
                }
                _ => {}
            }
        }
    }

    fn chunk_servers(&self, seen: &mut Seen, batch: &mut News) {
        let now = self.now;
        let offline = self.offline();
        let counted: Vec<(&CsId, &Server)> =
            self.servers.iter().filter(|(cs, _)| self.state.duty(**cs) != Duty::Dropped).collect();
        let run = || {
            let run = counted.iter().filter(|(cs, _)| self.runs(**cs)).count();
            format!("{run} of {} chunk servers are running", counted.len())
        };
        for (cs, s) in counted.iter().copied() {
            let about = cs.to_string();
            let who = format!("chunk server {cs} ({}, host {})", s.addr, s.host);
            match (s.slow(now), batch.said.open(Matter::Pace, &about)) {
                (true, None) => {
                    batch.tell(Kind::CsSlow, &about, || {
                        format!(
                            "{who} is slow: disk requests take {} ms, many times longer than on other \
                             servers. It receives no new replicas, and writes avoid it; check the disk",
                            s.load.recent / 1000
                        )
                    });
                }
                (false, Some(_)) => {
                    batch.tell(Kind::CsSwift, &about, || format!("{who} is no longer slow"));
                }
                _ => {}
            }
            let open = batch.said.open(Matter::Server, &about);
            if self.runs(*cs) {
                let starts = seen.lives.get(cs).filter(|l| l.starts > 0);
                let how = match starts {
                    Some(l) if l.lost_memory => ", after its host lost power or crashed",
                    _ => "",
                };
                let reported = match (open, starts) {
                    (Some(open), _) => {
                        let after = batch.after(open.since);
                        batch.tell(Kind::CsBack, &about, || {
                            format!("{who} is responding again after {after}{how}; {}", run())
                        })
                    }
                    (None, Some(Life { starts: 1, .. })) => {
                        batch.tell(Kind::CsStarted, &about, || format!("{who} has started{how}"))
                    }
                    (None, Some(l)) => batch.tell(Kind::CsStarted, &about, || {
                        format!("{who} has started {} times since the last report; see its log for the cause", l.starts)
                    }),
                    (None, None) => false,
                };
                if reported && let Some(l) = seen.lives.get_mut(cs) {
                    l.starts = 0;
                }
            } else if offline.contains(cs) && open.is_none_or(|o| o.kind != Kind::CsOffline) {
                batch.tell(Kind::CsOffline, &about, || {
                    format!(
                        "{who} has been offline for {}; its replicas are being rebuilt on other servers \
                         where possible",
                        seconds(now.since(s.heard))
                    )
                });
            } else if open.is_none() && now.since(s.heard) >= PATIENCE {
                batch.tell(Kind::CsSilent, &about, || {
                    let waits = match self.blocked_chunks() {
                        0 => String::new(),
                        n => format!("; writes to {n} chunks are blocked"),
                    };
                    format!("{who} is not responding; {}{waits}", run())
                });
            }
        }
        match (self.braked(&offline), batch.said.open(Matter::Hosts, "")) {
            (Some((hosts, limit)), None) => {
                batch.tell(Kind::Failed, "", || {
                    format!(
                        "recovery suspended: chunk servers on {hosts} hosts are offline, more than the limit \
                         of {limit} (mds.wd.max_offline_cs_hosts), so their replicas are not rebuilt. Check \
                         the network, or start some of the servers"
                    )
                });
            }
            (None, Some(_)) => {
                batch.tell(Kind::FailedOver, "", || "recovery resumed: enough hosts are back online".into());
            }
            _ => {}
        }
    }

    fn copies(&self, w: &mut Watch, batch: &mut News) {
        let now = self.now;
        w.seen.dropped.retain(|cs, d| {
            let text = || match (d.chunks, d.first, d.why) {
                (1, c, why) => format!("chunk {c} dropped its replica on chunk server {cs}: {why}; {}", d.detail),
                (n, c, why) => {
                    format!(
                        "{n} chunks dropped their replicas on chunk server {cs}: {why}; the first was chunk \
                         {c}: {}",
                        d.detail
                    )
                }
            };
            now.since(d.since) < SUM || !batch.tell(Kind::CopiesDropped, &cs.to_string(), text)
        });
        let all = self.state.counts().chunks;
        let open = batch.said.open(Matter::Copies, "");
        // The job also counts the replicas on offline servers, which are still in their views.
        let job = self.jobs().into_iter().find(|j| j.job == Job::Replicate && j.is_open());
        let first = self.state.degraded().next();
        if first.is_none() && job.is_none() {
            w.lacking = None;
            let all_reachable = self.servers.keys().all(|cs| self.runs(*cs) || self.state.copies_on(*cs) == 0);
            if let Some(open) = open.filter(|_| all_reachable) {
                let after = batch.after(open.since);
                batch.tell(Kind::Repaired, "", || format!("all {all} chunks are fully replicated again after {after}"));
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
            batch.tell(kind, "", || {
                let rest = match stuck {
                    true => {
                        "no other chunk server can store the missing replicas. Start the offline servers or \
                         add one"
                    }
                    false if self.paused(Job::Replicate) => "repair is paused until `pstorage jobs resume replicate`",
                    false => "the missing replicas are being rebuilt",
                };
                let census = self.census(&self.offline());
                let lack = all - census.healthy - census.standby;
                format!("{lack} of {all} chunks are degraded; {rest}")
            });
        }
    }

    fn space(&self, seen: &mut Seen, batch: &mut News) {
        let now = self.now;
        let known: Vec<(&CsId, &Server)> =
            self.servers.iter().filter(|(_, s)| s.known && s.space.capacity > 0).collect();
        for (cs, s) in &known {
            let about = cs.to_string();
            match batch.said.open(Matter::Room, &about) {
                None if s.free() == 0 => {
                    batch.tell(Kind::CsFull, &about, || {
                        format!("chunk server {cs} (host {}) is full and accepts no new replicas", s.host)
                    });
                }
                Some(_) if s.free() > s.space.capacity / 20 => {
                    batch.tell(Kind::CsRoom, &about, || {
                        format!("chunk server {cs} (host {}) has free space again", s.host)
                    });
                }
                _ => {}
            }
        }
        let sum = |f: fn(&Server) -> u64| known.iter().map(|(_, s)| f(s)).sum::<u64>();
        let (used, of) = (sum(|s| s.space.allocated), sum(|s| s.space.capacity));
        let percent = (u128::from(used) * 100 / u128::from(of.max(1))) as u64;
        match batch.said.open(Matter::Space, "") {
            None if percent >= LOW => {
                batch.tell(Kind::SpaceLow, "", || {
                    format!(
                        "the cluster is {percent} % full: {} of {}. Add chunk servers or remove files; a \
                         disk accepts no new replicas once it is 95 % full",
                        size(used),
                        size(of)
                    )
                });
            }
            Some(_) if percent < FINE && known.len() == self.servers.len() => {
                batch.tell(Kind::SpaceBack, "", || format!("the cluster has free space again: {percent} % used"));
            }
            _ => {}
        }
        if let Some((_, min, found)) = seen.no_room.take_if(|n| now.since(n.0) < PATIENCE)
            && batch.said.newest(Kind::NoRoom, "").is_none_or(|t| !(0..AGAIN).contains(&(batch.wall - t)))
        {
            batch.tell(Kind::NoRoom, "", || {
                format!(
                    "a file cannot grow: a new chunk needs {min} chunk servers with free space, but there \
                     are {found} ({} missing). Start or add chunk servers, or remove files",
                    usize::from(min).saturating_sub(found)
                )
            });
        }
    }
}

fn report_failing_tasks(m: &MetaServer, batch: &mut News) {
    let failing = health::failing(m);
    let settled = m.leader.as_ref().is_some_and(|l| m.now.since(l.since) >= RECURRENCE);
    let led = m.leader.as_ref().map_or(0, |l| m.now.since(l.since).0.cast_signed());
    for task in Job::ALL.map(Task::Job).into_iter().chain([Task::Takeover]) {
        let name = task.name();
        match (failing.iter().find(|f| f.task == task), batch.said.open(Matter::Task, name)) {
            (Some(f), None) => {
                batch.tell(Kind::TaskFailing, name, || format!("{}. Check the logs of the chunk servers", f.detail));
            }
            (None, Some(open)) if settled || batch.wall - open.since < led => {
                batch.tell(Kind::TaskRecovered, name, || format!("{name} tasks are no longer failing"));
            }
            _ => {}
        }
    }
}

pub(crate) fn seconds(t: Nanos) -> String {
    span(t.as_millis() / 1000)
}
/// Formats a duration for display.
fn span(seconds: u64) -> String {
    match seconds {
        0..=119 => format!("{seconds} s"),
        120..=7199 => format!("{} min", seconds / 60),
        _ => format!("{} h", seconds / 3600),
    }
}
/// Formats a byte count for display.
fn size(bytes: u64) -> String {
    let (unit, name) = if bytes >> 40 > 0 { (40, "TiB") } else { (30, "GiB") };
    let tenths = (u128::from(bytes) * 10) >> unit;
    format!("{}.{} {name}", tenths / 10, tenths % 10)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_incarnation_counts_as_one_start() {
        let (cs, old, new) = (CsId(1025), Incarnation(7), Incarnation(8));
        let mut seen = Seen::default();
        // Running servers also register with a new leader.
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
    fn sizes_and_durations_are_formatted() {
        assert_eq!([span(42), span(600), span(90_000)], ["42 s", "10 min", "25 h"]);
        assert_eq!([size(1536 << 20), size(3 << 40)], ["1.5 GiB", "3.0 TiB"]);
    }
}
