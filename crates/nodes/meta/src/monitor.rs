//! Monitors the cluster and writes events about server failures, degraded chunks and low space. The leader checks once
//! a second if the host process calls it. This affects reporting only.

use crate::MetaServer;
use crate::event_history::{EventHistory, Topic};
use crate::health;
use crate::leader::Server;
use crate::limits::MDS_TIMEOUT;
use meta_state::AdminState;
use std::collections::BTreeMap;
use types::{ChunkId, CsId, Incarnation, Layout, MdsId, Nanos, Term};
use wire::events::Kind;
use wire::health::Task;
use wire::jobs::Job;

/// Interval between checks.
const CHECK_INTERVAL: Nanos = Nanos::from_secs(1);
/// How long a server may be unresponsive or a chunk degraded before it is reported. Most such conditions end sooner.
const REPORT_DELAY: Nanos = Nanos::from_secs(10);
/// The period over which dropped replicas are summarized in one event.
const DROP_SUMMARY_WINDOW: Nanos = Nanos::from_secs(5);
/// Interval for repeating the event that files cannot grow, in nanoseconds.
const NO_SPACE_REPEAT_INTERVAL: i64 = 3_600_000_000_000;
/// A new leader needs this long to see a failure recur, so it does not report a task as recovered any earlier.
const RECURRENCE: Nanos = Nanos::from_secs(60);
/// A metadata server is reported as lagging when it is more than this many log entries behind.
const LAG_WARN_ENTRIES: u64 = 1000;
/// A lagging server is reported as caught up when it is at most this many entries behind.
const LAG_CLEAR_ENTRIES: u64 = 100;
/// Cluster usage, in percent, at which space is reported as low.
const USAGE_WARN_PERCENT: u64 = 80;
/// Cluster usage, in percent, below which the low space warning is cleared.
const USAGE_CLEAR_PERCENT: u64 = 75;

/// The monitor's state between checks.
#[derive(Default)]
pub(crate) struct Monitor {
    next: Nanos,
    /// The term for which the history was loaded, and whether its leader has been announced.
    term: Term,
    leader_announced: bool,
    history: EventHistory,
    /// Since when chunks have been degraded, and since when each metadata server has been lagging.
    degraded_since: Option<Nanos>,
    behind: BTreeMap<MdsId, Nanos>,
    /// When each metadata server was first seen. One that was just added may not have started yet.
    first_seen: BTreeMap<MdsId, Nanos>,
    pub seen: Observations,
}

/// Observations that other modules record between checks.
#[derive(Default, Debug)]
pub(crate) struct Observations {
    starts: BTreeMap<CsId, Starts>,
    dropped: BTreeMap<CsId, Dropped>,
    /// When a chunk allocation last found too few servers, with the numbers needed and found.
    no_space: Option<(Nanos, u8, usize)>,
    /// The layout of that chunk's file. Unlike `no_space`, it is retained after the event is written.
    pub refused_layout: Option<(Nanos, Layout)>,
}
#[derive(Default, Debug)]
struct Starts {
    newest: Incarnation,
    /// Number of starts not yet reported.
    count: u32,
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

impl Observations {
    /// Records a chunk server's registration. `known` is the incarnation in the replicated state.
    pub fn record_registration(&mut self, cs: CsId, incarnation: Incarnation, known: Incarnation, lost_memory: bool) {
        let l = self.starts.entry(cs).or_default();
        if incarnation != known && incarnation != l.newest {
            l.count += 1;
            l.lost_memory = lost_memory;
        }
        l.newest = incarnation;
    }
    /// Records that a chunk dropped its replica on this server.
    pub fn record_drop(&mut self, now: Nanos, cs: CsId, chunk: ChunkId, why: &'static str, detail: String) {
        let new = || Dropped { since: now, chunks: 0, first: chunk, why, detail };
        self.dropped.entry(cs).or_insert_with(new).chunks += 1;
    }
    /// Records that a new chunk with this layout found only `found` servers.
    pub fn record_no_space(&mut self, now: Nanos, layout: Layout, found: usize) {
        self.no_space = Some((now, layout.min, found));
        self.refused_layout = Some((now, layout));
    }
}

/// The new events of one check.
struct EventBatch {
    wall: i64,
    history: EventHistory,
    list: Vec<(Kind, String, String)>,
}
impl EventBatch {
    /// Adds an event. Returns false if its topic is rate-limited.
    fn add(&mut self, kind: Kind, about: &str, text: impl FnOnce() -> String) -> bool {
        let now = self.history.try_record(kind, about, self.wall);
        if now {
            self.list.push((kind, about.into(), text()));
        }
        now
    }
    /// Formats the duration of a problem that was reported at `since`, including the [`REPORT_DELAY`] before that.
    fn duration_since(&self, since: i64) -> String {
        format_seconds((self.wall - since).max(0).cast_unsigned() / 1_000_000_000 + REPORT_DELAY.as_millis() / 1000)
    }
}

impl MetaServer {
    /// Writes events about changes in the cluster if this server is the leader. The host process calls this after each
    /// loop iteration. Returns true if it proposed an event, which the next iteration sends.
    pub fn report_events(&mut self, now: Nanos) -> bool {
        self.count_jobs();
        let Some(term) = self.leader.as_ref().map(|l| l.term).filter(|_| now >= self.monitor.next) else {
            return false;
        };
        self.now = self.now.max(now);
        health::prune_failures(self);
        let mut w = std::mem::take(&mut self.monitor);
        w.next = self.now + CHECK_INTERVAL;
        if w.term != term {
            let log = self.state.events(usize::MAX);
            let history = EventHistory::from_log(log.iter().map(|e| (e.time, e.text.as_str())));
            w = Monitor { next: w.next, term, history, seen: w.seen, ..Monitor::default() };
        }
        let mut batch = EventBatch { wall: self.wall_time(), history: std::mem::take(&mut w.history), list: vec![] };
        if !w.leader_announced {
            w.leader_announced = batch
                .add(Kind::Leader, "", || format!("metadata server {} became leader in term {}", self.cfg.id, term.0));
        }
        self.check_metadata_servers(&mut w, &mut batch);
        self.check_chunk_servers(&mut w.seen, &mut batch);
        self.check_redundancy(&mut w, &mut batch);
        self.check_space(&mut w.seen, &mut batch);
        report_failing_tasks(self, &mut batch);
        w.history = batch.history;
        self.monitor = w;
        let any = !batch.list.is_empty();
        for (kind, about, text) in batch.list {
            self.log.push(text.clone());
            self.event(kind, about, text);
        }
        any
    }

    fn check_metadata_servers(&self, w: &mut Monitor, batch: &mut EventBatch) {
        let (now, me) = (self.now, self.cfg.id);
        let since = self.leader.as_ref().map_or(now, |l| l.since);
        let group = self.consensus.membership();
        let heard = |m: MdsId| self.peers_last_seen.get(&m).copied().unwrap_or_default();
        let responds = |m: MdsId| m == me || now.since(heard(m)) < MDS_TIMEOUT && heard(m) > since;
        let quorum = || {
            let run = group.voters.iter().filter(|m| responds(**m)).count();
            format!("{run} of {} voters are responding", group.voters.len())
        };
        for (m, addr) in self.peers().into_iter().filter(|(m, _)| *m != me) {
            if self.state.member(m).is_some_and(|r| r.leaving) {
                continue;
            }
            let about = m.to_string();
            let known = *w.first_seen.entry(m).or_insert(now);
            match batch.history.open_problem(Topic::Mds, &about) {
                None if now.since(heard(m).max(since).max(known)) >= REPORT_DELAY => {
                    batch.add(Kind::MdsSilent, &about, || {
                        format!("metadata server {m} ({addr}) is not responding; {}", quorum())
                    });
                }
                Some(open) if responds(m) => {
                    let after = batch.duration_since(open.since);
                    batch.add(Kind::MdsBack, &about, || {
                        format!("metadata server {m} ({addr}) is responding again after {after}; {}", quorum())
                    });
                }
                _ => {}
            }
            let lag = self.consensus.last_index().saturating_sub(self.consensus.matched(m).unwrap_or(0));
            // A server with a slow disk or link replies in bursts, so a short pause does not reset the timer.
            if lag <= LAG_WARN_ENTRIES || now.since(heard(m)) >= REPORT_DELAY {
                w.behind.remove(&m);
            }
            let long =
                lag > LAG_WARN_ENTRIES && responds(m) && now.since(*w.behind.entry(m).or_insert(now)) >= REPORT_DELAY;
            match batch.history.open_problem(Topic::Lag, &about) {
                None if long => {
                    batch.add(Kind::MdsBehind, &about, || {
                        format!(
                            "metadata server {m} ({addr}) is {lag} log entries behind; check for a slow disk \
                             or network"
                        )
                    });
                }
                Some(_) if lag <= LAG_CLEAR_ENTRIES && responds(m) => {
                    batch.add(Kind::MdsCaughtUp, &about, || format!("metadata server {m} ({addr}) has caught up"));
                }
                _ => {}
            }
        }
    }

    fn check_chunk_servers(&self, seen: &mut Observations, batch: &mut EventBatch) {
        let now = self.now;
        let offline = self.offline();
        let counted: Vec<(&CsId, &Server)> =
            self.servers.iter().filter(|(cs, _)| self.state.admin_state(**cs) != AdminState::Dropped).collect();
        let run = || {
            let run = counted.iter().filter(|(cs, _)| self.is_running(**cs)).count();
            format!("{run} of {} chunk servers are running", counted.len())
        };
        for (cs, s) in counted.iter().copied() {
            let about = cs.to_string();
            let who = format!("chunk server {cs} ({}, host {})", s.addr, s.host);
            match (s.is_slow(now), batch.history.open_problem(Topic::DiskSpeed, &about)) {
                (true, None) => {
                    batch.add(Kind::CsSlow, &about, || {
                        format!(
                            "{who} is slow: disk requests take {} ms, many times longer than on other \
                             servers. It receives no new replicas, and writes avoid it; check the disk",
                            s.load.recent / 1000
                        )
                    });
                }
                (false, Some(_)) => {
                    batch.add(Kind::CsNoLongerSlow, &about, || format!("{who} is no longer slow"));
                }
                _ => {}
            }
            let open = batch.history.open_problem(Topic::Server, &about);
            if self.is_running(*cs) {
                let starts = seen.starts.get(cs).filter(|l| l.count > 0);
                let how = match starts {
                    Some(l) if l.lost_memory => ", after its host lost power or crashed",
                    _ => "",
                };
                let reported = match (open, starts) {
                    (Some(open), _) => {
                        let after = batch.duration_since(open.since);
                        batch.add(Kind::CsBack, &about, || {
                            format!("{who} is responding again after {after}{how}; {}", run())
                        })
                    }
                    (None, Some(Starts { count: 1, .. })) => {
                        batch.add(Kind::CsStarted, &about, || format!("{who} has started{how}"))
                    }
                    (None, Some(l)) => batch.add(Kind::CsStarted, &about, || {
                        format!("{who} has started {} times since the last report; see its log for the cause", l.count)
                    }),
                    (None, None) => false,
                };
                if reported && let Some(l) = seen.starts.get_mut(cs) {
                    l.count = 0;
                }
            } else if offline.contains(cs) && open.is_none_or(|o| o.kind != Kind::CsOffline) {
                batch.add(Kind::CsOffline, &about, || {
                    format!(
                        "{who} has been offline for {}; its replicas are being rebuilt on other servers \
                         where possible",
                        seconds(now.since(s.last_seen))
                    )
                });
            } else if open.is_none() && now.since(s.last_seen) >= REPORT_DELAY {
                batch.add(Kind::CsSilent, &about, || {
                    let waits = match self.blocked_chunks() {
                        0 => String::new(),
                        n => format!("; writes to {n} chunks are blocked"),
                    };
                    format!("{who} is not responding; {}{waits}", run())
                });
            }
        }
        match (self.recovery_suspension(&offline), batch.history.open_problem(Topic::Hosts, "")) {
            (Some((hosts, limit)), None) => {
                batch.add(Kind::RecoverySuspended, "", || {
                    format!(
                        "recovery suspended: chunk servers on {hosts} hosts are offline, more than the limit \
                         of {limit} (mds.wd.max_offline_cs_hosts), so their replicas are not rebuilt. Check \
                         the network, or start some of the servers"
                    )
                });
            }
            (None, Some(_)) => {
                batch.add(Kind::RecoveryResumed, "", || "recovery resumed: enough hosts are back online".into());
            }
            _ => {}
        }
    }

    fn check_redundancy(&self, w: &mut Monitor, batch: &mut EventBatch) {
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
            now.since(d.since) < DROP_SUMMARY_WINDOW || !batch.add(Kind::ReplicasDropped, &cs.to_string(), text)
        });
        let all = self.state.counts().chunks;
        let open = batch.history.open_problem(Topic::Redundancy, "");
        // The job also counts the replicas on offline servers, which are still in their views.
        let job = self.jobs().into_iter().find(|j| j.job == Job::Replicate && j.is_open());
        let first = self.state.degraded().next();
        if first.is_none() && job.is_none() {
            w.degraded_since = None;
            let all_reachable = self.servers.keys().all(|cs| self.is_running(*cs) || self.state.replicas_on(*cs) == 0);
            if let Some(open) = open.filter(|_| all_reachable) {
                let after = batch.duration_since(open.since);
                batch.add(Kind::Repaired, "", || format!("all {all} chunks are fully replicated again after {after}"));
            }
            return;
        }
        if now.since(*w.degraded_since.get_or_insert(now)) < REPORT_DELAY {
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
            batch.add(kind, "", || {
                let rest = match stuck {
                    true => {
                        "no other chunk server can store the missing replicas. Start the offline servers or \
                         add one"
                    }
                    false if self.is_paused(Job::Replicate) => {
                        "repair is paused until `pstorage jobs resume replicate`"
                    }
                    false => "the missing replicas are being rebuilt",
                };
                let census = self.census(&self.offline());
                let lack = all - census.healthy - census.standby;
                format!("{lack} of {all} chunks are degraded; {rest}")
            });
        }
    }

    fn check_space(&self, seen: &mut Observations, batch: &mut EventBatch) {
        let now = self.now;
        let known: Vec<(&CsId, &Server)> =
            self.servers.iter().filter(|(_, s)| s.registered && s.space.capacity > 0).collect();
        for (cs, s) in &known {
            let about = cs.to_string();
            match batch.history.open_problem(Topic::ServerSpace, &about) {
                None if s.free() == 0 => {
                    batch.add(Kind::CsFull, &about, || {
                        format!("chunk server {cs} (host {}) is full and accepts no new replicas", s.host)
                    });
                }
                Some(_) if s.free() > s.space.capacity / 20 => {
                    batch.add(Kind::CsSpaceAvailable, &about, || {
                        format!("chunk server {cs} (host {}) has free space again", s.host)
                    });
                }
                _ => {}
            }
        }
        let sum = |f: fn(&Server) -> u64| known.iter().map(|(_, s)| f(s)).sum::<u64>();
        let (used, of) = (sum(|s| s.space.allocated), sum(|s| s.space.capacity));
        let percent = (u128::from(used) * 100 / u128::from(of.max(1))) as u64;
        match batch.history.open_problem(Topic::Space, "") {
            None if percent >= USAGE_WARN_PERCENT => {
                batch.add(Kind::SpaceLow, "", || {
                    format!(
                        "the cluster is {percent} % full: {} of {}. Add chunk servers or remove files; a \
                         disk accepts no new replicas once it is 95 % full",
                        format_bytes(used),
                        format_bytes(of)
                    )
                });
            }
            Some(_) if percent < USAGE_CLEAR_PERCENT && known.len() == self.servers.len() => {
                batch.add(Kind::SpaceBack, "", || format!("the cluster has free space again: {percent} % used"));
            }
            _ => {}
        }
        if let Some((_, min, found)) = seen.no_space.take_if(|n| now.since(n.0) < REPORT_DELAY)
            && batch
                .history
                .newest(Kind::NoSpace, "")
                .is_none_or(|t| !(0..NO_SPACE_REPEAT_INTERVAL).contains(&(batch.wall - t)))
        {
            batch.add(Kind::NoSpace, "", || {
                format!(
                    "a file cannot grow: a new chunk needs {min} chunk servers with free space, but there \
                     are {found} ({} missing). Start or add chunk servers, or remove files",
                    usize::from(min).saturating_sub(found)
                )
            });
        }
    }
}

fn report_failing_tasks(m: &MetaServer, batch: &mut EventBatch) {
    let failing = health::failing(m);
    let settled = m.leader.as_ref().is_some_and(|l| m.now.since(l.since) >= RECURRENCE);
    let led = m.leader.as_ref().map_or(0, |l| m.now.since(l.since).0.cast_signed());
    for task in Job::ALL.map(Task::Job).into_iter().chain([Task::Takeover]) {
        let name = task.name();
        match (failing.iter().find(|f| f.task == task), batch.history.open_problem(Topic::Task, name)) {
            (Some(f), None) => {
                batch.add(Kind::TaskFailing, name, || format!("{}. Check the logs of the chunk servers", f.detail));
            }
            (None, Some(open)) if settled || batch.wall - open.since < led => {
                batch.add(Kind::TaskRecovered, name, || format!("{name} tasks are no longer failing"));
            }
            _ => {}
        }
    }
}

pub(crate) fn seconds(t: Nanos) -> String {
    format_seconds(t.as_millis() / 1000)
}
/// Formats a duration for display.
fn format_seconds(seconds: u64) -> String {
    match seconds {
        0..=119 => format!("{seconds} s"),
        120..=7199 => format!("{} min", seconds / 60),
        _ => format!("{} h", seconds / 3600),
    }
}
/// Formats a byte count for display.
fn format_bytes(bytes: u64) -> String {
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
        let mut seen = Observations::default();
        // Running servers also register with a new leader.
        seen.record_registration(cs, old, old, false);
        assert_eq!(seen.starts[&cs].count, 0);
        for known in [old, old, new] {
            seen.record_registration(cs, new, known, false);
        }
        assert_eq!(seen.starts[&cs].count, 1);
        seen.record_registration(cs, Incarnation(9), new, true);
        assert!(seen.starts[&cs].count == 2 && seen.starts[&cs].lost_memory);
    }

    #[test]
    fn sizes_and_durations_are_formatted() {
        assert_eq!([format_seconds(42), format_seconds(600), format_seconds(90_000)], ["42 s", "10 min", "25 h"]);
        assert_eq!([format_bytes(1536 << 20), format_bytes(3 << 40)], ["1.5 GiB", "3.0 TiB"]);
    }
}
