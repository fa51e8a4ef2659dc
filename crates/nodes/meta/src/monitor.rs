//! Monitors the cluster and writes events about server failures, degraded chunks and low space. The leader checks once
//! a second if the host process calls it. This affects reporting only.

use crate::MetaServer;
use crate::event_history::{EventHistory, Topic};
use crate::leader::Server;
use crate::limits::MDS_TIMEOUT;
use crate::{census, health};
use meta_state::{AdminState, EventRecord, messages};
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
    list: Vec<EventRecord>,
}
impl EventBatch {
    /// Adds an event. Returns false if its topic is rate-limited.
    fn add(&mut self, about: &str, event: EventRecord) -> bool {
        let is_due = Kind::from_name(&event.kind).is_none_or(|kind| self.history.try_record(kind, about, self.wall));
        self.list.extend(is_due.then(|| event.about(about)));
        is_due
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
            w.leader_announced = batch.add("", messages::leader_elected(self.cfg.id, term.0));
        }
        self.check_metadata_servers(&mut w, &mut batch);
        self.check_chunk_servers(&mut w.seen, &mut batch);
        self.check_redundancy(&mut w, &mut batch);
        self.check_space(&mut w.seen, &mut batch);
        report_failing_tasks(self, &mut batch);
        w.history = batch.history;
        self.monitor = w;
        let any = !batch.list.is_empty();
        batch.list.into_iter().for_each(|event| self.record_event(event));
        any
    }

    fn check_metadata_servers(&self, w: &mut Monitor, batch: &mut EventBatch) {
        let (now, me) = (self.now, self.cfg.id);
        let since = self.leader.as_ref().map_or(now, |l| l.since);
        let group = self.consensus.membership();
        let heard = |m: MdsId| self.peers_last_seen.get(&m).copied().unwrap_or_default();
        let responds = |m: MdsId| m == me || now.since(heard(m)) < MDS_TIMEOUT && heard(m) > since;
        let (responding, voters) = (group.voters.iter().filter(|m| responds(**m)).count(), group.voters.len());
        for (m, addr) in self.peers().into_iter().filter(|(m, _)| *m != me) {
            if self.state.member(m).is_some_and(|r| r.leaving) {
                continue;
            }
            let about = m.to_string();
            let known = *w.first_seen.entry(m).or_insert(now);
            match batch.history.open_problem(Topic::Mds, &about) {
                None if now.since(heard(m).max(since).max(known)) >= REPORT_DELAY => {
                    batch.add(&about, messages::mds_unreachable(m, &addr, responding, voters));
                }
                Some(open) if responds(m) => {
                    let after = batch.duration_since(open.since);
                    batch.add(&about, messages::mds_online(m, &addr, after, responding, voters));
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
                    batch.add(&about, messages::mds_behind(m, &addr, lag));
                }
                Some(_) if lag <= LAG_CLEAR_ENTRIES && responds(m) => {
                    batch.add(&about, messages::mds_caught_up(m, &addr));
                }
                _ => {}
            }
        }
    }

    fn check_chunk_servers(&mut self, seen: &mut Observations, batch: &mut EventBatch) {
        let now = self.now;
        let is_unreported = |(cs, s): (&CsId, &Server)| {
            now.since(s.last_seen) >= REPORT_DELAY
                && batch.history.open_problem(Topic::Server, &cs.to_string()).is_none()
        };
        let census = if self.servers.iter().any(is_unreported) { census::current(self) } else { None };
        let offline = self.offline();
        let counted: Vec<(&CsId, &Server)> =
            self.servers.iter().filter(|(cs, _)| self.state.admin_state(**cs) != AdminState::Dropped).collect();
        let (running, servers) = (counted.iter().filter(|(cs, _)| self.is_running(**cs)).count(), counted.len());
        for (cs, s) in counted.iter().copied() {
            let about = cs.to_string();
            let location = format!("{}, host {}", s.addr, s.host);
            match (s.is_slow(now), batch.history.open_problem(Topic::DiskSpeed, &about)) {
                (true, None) => {
                    batch.add(&about, messages::cs_slow(cs, &location, s.load.recent / 1000));
                }
                (false, Some(_)) => {
                    batch.add(&about, messages::cs_speed_ok(cs, &location));
                }
                _ => {}
            }
            let open = batch.history.open_problem(Topic::Server, &about);
            if self.is_running(*cs) {
                let starts = seen.starts.get(cs).filter(|l| l.count > 0);
                let has_crashed = starts.is_some_and(|l| l.lost_memory);
                let event = match (open.map(|open| batch.duration_since(open.since)), starts.map(|l| l.count)) {
                    (Some(after), _) if has_crashed => {
                        Some(messages::cs_online_after_crash(cs, location, after, running, servers))
                    }
                    (Some(after), _) => Some(messages::cs_online(cs, location, after, running, servers)),
                    (None, Some(1)) if has_crashed => Some(messages::cs_started_after_crash(cs, location)),
                    (None, Some(1)) => Some(messages::cs_started(cs, location)),
                    (None, count) => count.map(|count| messages::cs_restarting(cs, location, count)),
                };
                let reported = event.is_some_and(|event| batch.add(&about, event));
                if reported && let Some(l) = seen.starts.get_mut(cs) {
                    l.count = 0;
                }
            } else if offline.contains(cs) && open.is_none_or(|o| o.kind != Kind::CsOffline) {
                batch.add(&about, messages::cs_offline(cs, location, seconds(now.since(s.last_seen))));
            } else if let Some(census) = census.filter(|_| open.is_none() && now.since(s.last_seen) >= REPORT_DELAY) {
                let event = match census.blocked + census.offline {
                    0 => messages::cs_unreachable(cs, location, running, servers),
                    chunks => messages::cs_blocking(cs, location, running, servers, chunks),
                };
                batch.add(&about, event);
            }
        }
        match (self.recovery_suspension(&offline), batch.history.open_problem(Topic::Hosts, "")) {
            (Some((hosts, limit)), None) => {
                batch.add("", messages::recovery_suspended(hosts, limit));
            }
            (None, Some(_)) => {
                batch.add("", messages::recovery_resumed());
            }
            _ => {}
        }
    }

    fn check_redundancy(&mut self, w: &mut Monitor, batch: &mut EventBatch) {
        let now = self.now;
        w.seen.dropped.retain(|cs, d| {
            let event = match d.chunks {
                1 => messages::replica_dropped(d.first, cs, d.why, &d.detail),
                count => messages::replicas_dropped(count, d.first, cs, d.why, &d.detail),
            };
            now.since(d.since) < DROP_SUMMARY_WINDOW || !batch.add(&cs.to_string(), event)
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
                batch.add("", messages::repaired(all, after));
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
        if open.is_none_or(|o| o.kind != kind)
            && let Some(census) = census::current(self)
        {
            let degraded = all.saturating_sub(census.healthy + census.standby);
            let event = match stuck {
                true => messages::repair_stuck(degraded, all),
                false if self.is_paused(Job::Replicate) => messages::repair_paused(degraded, all),
                false => messages::repair_running(degraded, all),
            };
            batch.add("", event);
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
                    batch.add(&about, messages::cs_full(cs, &s.host));
                }
                Some(_) if s.free() > s.space.capacity / 20 => {
                    batch.add(&about, messages::cs_space_ok(cs, &s.host));
                }
                _ => {}
            }
        }
        let sum = |f: fn(&Server) -> u64| known.iter().map(|(_, s)| f(s)).sum::<u64>();
        let (used, of) = (sum(|s| s.space.allocated), sum(|s| s.space.capacity));
        let percent = (u128::from(used) * 100 / u128::from(of.max(1))) as u64;
        match batch.history.open_problem(Topic::Space, "") {
            None if percent >= USAGE_WARN_PERCENT => {
                batch.add("", messages::space_low(percent, format_bytes(used), format_bytes(of)));
            }
            Some(_) if percent < USAGE_CLEAR_PERCENT && known.len() == self.servers.len() => {
                batch.add("", messages::space_ok(percent));
            }
            _ => {}
        }
        if let Some((_, min, found)) = seen.no_space.take_if(|n| now.since(n.0) < REPORT_DELAY)
            && batch
                .history
                .newest(Kind::NoSpace, "")
                .is_none_or(|t| !(0..NO_SPACE_REPEAT_INTERVAL).contains(&(batch.wall - t)))
        {
            batch.add("", messages::no_space(min, found, usize::from(min).saturating_sub(found)));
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
                batch.add(name, messages::task_failing(&f.detail));
            }
            (None, Some(open)) if settled || batch.wall - open.since < led => {
                batch.add(name, messages::task_recovered(name));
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
