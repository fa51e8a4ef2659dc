//! Monitors the cluster and writes events about server failures, degraded chunks and low space. The leader checks once
//! a second if the host process calls it. This affects reporting only.

use super::Reporter;
use super::event_history::{EventHistory, Topic};
use crate::census::Census;
use crate::context::Context;
use crate::limits::MDS_TIMEOUT;
use crate::observations::{Dropped, Observations};
use crate::servers::Server;
use capacity::NEARLY_FULL_PERCENT;
use meta_state::{AdminState, EventRecord, messages};
use std::collections::BTreeMap;
use types::{CsId, MdsId, Nanos, Term};
use wire::events::Kind;
use wire::health::Task;
use wire::jobs::Job;

/// Interval between checks.
const CHECK_INTERVAL: Nanos = Nanos::from_secs(1);
/// How long a server may be unresponsive or a chunk degraded before it is reported. Most such conditions end sooner.
const REPORT_DELAY: Nanos = Nanos::from_secs(10);
/// A leader whose check is this late has been frozen, and takes as long to hear from the servers again.
const STALL: Nanos = Nanos::from_secs(3);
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
}

/// The new events of one check.
pub(super) struct EventBatch {
    wall: i64,
    pub history: EventHistory,
    list: Vec<EventRecord>,
}

impl EventBatch {
    /// Adds an event. Returns false if its topic is rate-limited.
    pub fn add(&mut self, about: &str, event: EventRecord) -> bool {
        let is_due = Kind::from_name(&event.kind).is_none_or(|kind| self.history.try_record(kind, about, self.wall));
        self.list.extend(is_due.then(|| event.about(about)));
        is_due
    }

    /// Formats the duration of a problem that was reported at `since`, including the [`REPORT_DELAY`] before that.
    fn duration_since(&self, since: i64) -> String {
        format_seconds((self.wall - since).max(0).cast_unsigned() / 1_000_000_000 + REPORT_DELAY.as_millis() / 1000)
    }
}

impl Monitor {
    pub fn is_due(&self, now: Nanos) -> bool {
        now >= self.next
    }

    /// Returns the events about what has changed since the last check. `census` is called only if an event needs it.
    pub fn check(
        &mut self,
        cluster: Reporter<'_>,
        seen: &mut Observations,
        mut census: impl FnMut() -> Option<Census>,
    ) -> Vec<EventRecord> {
        let (cx, term) = (cluster.cx, cluster.cx.term());
        if self.term != term {
            let log = cx.state.events(usize::MAX);
            let history = EventHistory::from_log(log.iter().map(|event| (event.time, event.text.as_str())));
            *self = Monitor { term, history, ..Monitor::default() };
        } else if cx.now.since(self.next) >= STALL {
            self.next = cx.now + STALL;
            return Vec::new();
        }
        self.next = cx.now + CHECK_INTERVAL;
        let mut batch = EventBatch { wall: cx.wall_time(), history: std::mem::take(&mut self.history), list: vec![] };
        if !self.leader_announced {
            self.leader_announced = batch.add("", messages::leader_elected(cx.id, term.0));
        }
        cluster.check_metadata_servers(self, &mut batch);
        cluster.check_paths(&mut batch);
        cluster.check_chunk_servers(seen, &mut census, &mut batch);
        report_drops(cx, seen, &mut batch);
        cluster.check_redundancy(self, &mut census, &mut batch);
        cluster.check_space(seen, &mut batch);
        cluster.check_tasks(seen, &mut batch);
        self.history = batch.history;
        batch.list
    }
}

/// Summarizes the replicas that were dropped from each server.
fn report_drops(cx: &Context, seen: &mut Observations, batch: &mut EventBatch) {
    seen.report_drops(|cs, Dropped { since, chunks, first, why, detail }| {
        let event = match chunks {
            1 => messages::replica_dropped(first, cs, why, detail),
            count => messages::replicas_dropped(count, first, cs, why, detail),
        };
        cx.now.since(*since) >= DROP_SUMMARY_WINDOW && batch.add(&cs.to_string(), event)
    });
}

impl Reporter<'_> {
    fn check_metadata_servers(&self, monitor: &mut Monitor, batch: &mut EventBatch) {
        let (now, me) = (self.cx.now, self.cx.id);
        let since = self.cx.leader_since();
        let group = self.log.raft().membership();
        let heard = |m: MdsId| self.members.last_seen(m).unwrap_or_default();
        let responds = |m: MdsId| m == me || now.since(heard(m)) < MDS_TIMEOUT && heard(m) > since;
        let (responding, voters) = (group.voters.iter().filter(|m| responds(**m)).count(), group.voters.len());
        for (m, addr) in self.members.addresses(self.cx).into_iter().filter(|(m, _)| *m != me) {
            if self.cx.state.member(m).is_some_and(|r| r.leaving) {
                continue;
            }
            let about = m.to_string();
            let known = *monitor.first_seen.entry(m).or_insert(now);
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
            let lag = self.log.raft().last_index().saturating_sub(self.log.raft().matched(m).unwrap_or(0));
            // A server with a slow disk or link replies in bursts, so a short pause does not reset the timer.
            if lag <= LAG_WARN_ENTRIES || now.since(heard(m)) >= REPORT_DELAY {
                monitor.behind.remove(&m);
            }
            let long = lag > LAG_WARN_ENTRIES
                && responds(m)
                && now.since(*monitor.behind.entry(m).or_insert(now)) >= REPORT_DELAY;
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

    fn check_chunk_servers(
        &self,
        seen: &mut Observations,
        census: impl FnOnce() -> Option<Census>,
        batch: &mut EventBatch,
    ) {
        let now = self.cx.now;
        let is_unreported = |(cs, server): (&CsId, &Server)| {
            now.since(server.last_seen) >= REPORT_DELAY
                && batch.history.open_problem(Topic::Server, &cs.to_string()).is_none()
        };
        let census = if self.servers.iter().any(is_unreported) { census() } else { None };
        let offline = self.servers.offline(self.cx);
        let counted: Vec<(&CsId, &Server)> =
            self.servers.iter().filter(|(cs, _)| self.cx.state.admin_state(**cs) != AdminState::Dropped).collect();
        let (running, servers) =
            (counted.iter().filter(|(cs, _)| self.servers.is_running(self.cx, **cs)).count(), counted.len());
        for (cs, server) in counted.iter().copied() {
            let about = cs.to_string();
            let location = format!("{}, host {}", server.addr, server.host);
            match (server.is_slow(now), batch.history.open_problem(Topic::DiskSpeed, &about)) {
                (true, None) => {
                    batch.add(&about, messages::cs_slow(cs, &location, server.load.recent / 1000));
                }
                (false, Some(_)) => {
                    batch.add(&about, messages::cs_speed_ok(cs, &location));
                }
                _ => {}
            }
            let open = batch.history.open_problem(Topic::Server, &about);
            if self.servers.is_running(self.cx, *cs) {
                let starts = seen.unreported_starts(*cs);
                let has_crashed = starts.is_some_and(|starts| starts.lost_memory);
                let event = match (open.map(|open| batch.duration_since(open.since)), starts.map(|starts| starts.count))
                {
                    (Some(after), _) if has_crashed => {
                        Some(messages::cs_online_after_crash(cs, location, after, running, servers))
                    }
                    (Some(after), _) => Some(messages::cs_online(cs, location, after, running, servers)),
                    (None, Some(1)) if has_crashed => Some(messages::cs_started_after_crash(cs, location)),
                    (None, Some(1)) => Some(messages::cs_started(cs, location)),
                    (None, count) => count.map(|count| messages::cs_restarting(cs, location, count)),
                };
                let reported = event.is_some_and(|event| batch.add(&about, event));
                if reported {
                    seen.mark_starts_reported(*cs);
                }
            } else if offline.contains(cs) && open.is_none_or(|o| o.kind != Kind::CsOffline) {
                batch.add(&about, messages::cs_offline(cs, location, seconds(now.since(server.last_seen))));
            } else if let Some(census) =
                census.filter(|_| open.is_none() && now.since(server.last_seen) >= REPORT_DELAY)
            {
                let event = match census.blocked + census.offline {
                    0 => messages::cs_unreachable(cs, location, running, servers),
                    chunks => messages::cs_blocking(cs, location, running, servers, chunks),
                };
                batch.add(&about, event);
            }
        }
        match (self.servers.recovery_suspension(self.cx, &offline), batch.history.open_problem(Topic::Hosts, "")) {
            (Some((hosts, limit)), None) => {
                batch.add("", messages::recovery_suspended(hosts, limit));
            }
            (None, Some(_)) => {
                batch.add("", messages::recovery_resumed());
            }
            _ => {}
        }
    }

    fn check_redundancy(&self, monitor: &mut Monitor, census: impl FnOnce() -> Option<Census>, batch: &mut EventBatch) {
        let now = self.cx.now;

        let all = self.cx.state.counts().chunks;
        let open = batch.history.open_problem(Topic::Redundancy, "");
        // The job also counts the replicas on offline servers, which are still in their views.
        let job = self.recovery.jobs().reports(self.cx).into_iter().find(|j| j.job == Job::Replicate && j.is_open());
        if self.cx.state.degraded().len() == 0 && job.is_none() {
            monitor.degraded_since = None;
            let all_reachable =
                self.servers.ids().all(|cs| self.servers.is_running(self.cx, cs) || self.cx.state.replicas_on(cs) == 0);
            if let Some(open) = open.filter(|_| all_reachable) {
                let after = batch.duration_since(open.since);
                batch.add("", messages::repaired(all, after));
            }
            return;
        }
        if now.since(*monitor.degraded_since.get_or_insert(now)) < REPORT_DELAY {
            return;
        }
        let stuck = job.is_some_and(|job| job.stuck == job.copies);
        let kind = if stuck { Kind::RepairStuck } else { Kind::Repair };
        if open.is_none_or(|o| o.kind != kind)
            && let Some(census) = census()
        {
            let degraded = all.saturating_sub(census.healthy + census.standby);
            let event = match stuck {
                true => messages::repair_stuck(degraded, all),
                false if self.cx.is_paused(Job::Replicate) => messages::repair_paused(degraded, all),
                false => messages::repair_running(degraded, all),
            };
            batch.add("", event);
        }
    }

    fn check_space(&self, seen: &mut Observations, batch: &mut EventBatch) {
        let now = self.cx.now;
        let known: Vec<(&CsId, &Server)> =
            self.servers.iter().filter(|(_, server)| server.registered && server.space.capacity > 0).collect();
        for (cs, server) in &known {
            let about = cs.to_string();
            match batch.history.open_problem(Topic::ServerSpace, &about) {
                None if server.free() == 0 => {
                    batch.add(&about, messages::cs_full(cs, &server.host));
                }
                Some(_) if server.free() > server.space.capacity / 20 => {
                    batch.add(&about, messages::cs_space_ok(cs, &server.host));
                }
                _ => {}
            }
        }
        let space = self.servers.default_capacity(self.cx);
        // A server that has yet to report may have the space that seems to be lacking. One that is down never reports.
        let may_report =
            |server: &Server| server.reported_at == Nanos::ZERO && now.since(server.last_seen) < REPORT_DELAY;
        let is_full = space.has_fewer_replicas && !self.servers.iter().any(|(_, server)| may_report(server));
        let percent = if is_full { 100 } else { space.percent_used() };
        match batch.history.open_problem(Topic::Space, "") {
            _ if space.lacks_domains => {}
            None if percent >= NEARLY_FULL_PERCENT => {
                let total = if is_full { space.used } else { space.total };
                batch.add("", messages::space_low(percent, format_bytes(space.used), format_bytes(total)));
            }
            Some(_) if percent < USAGE_CLEAR_PERCENT && known.len() == self.servers.len() => {
                batch.add("", messages::space_ok(percent));
            }
            _ => {}
        }
        if let Some((min, found)) = seen.take_no_space(now, REPORT_DELAY)
            && batch
                .history
                .newest(Kind::NoSpace, "")
                .is_none_or(|t| !(0..NO_SPACE_REPEAT_INTERVAL).contains(&(batch.wall - t)))
        {
            batch.add("", messages::no_space(min, found, usize::from(min).saturating_sub(found)));
        }
    }

    fn check_tasks(&self, seen: &Observations, batch: &mut EventBatch) {
        let failing = self.failing(seen);
        let settled = self.cx.time_as_leader() >= RECURRENCE;
        let led = self.cx.time_as_leader().0.cast_signed();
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
}

pub(super) fn seconds(t: Nanos) -> String {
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
    fn sizes_and_durations_are_formatted() {
        assert_eq!([format_seconds(42), format_seconds(600), format_seconds(90_000)], ["42 s", "10 min", "25 h"]);
        assert_eq!([format_bytes(1536 << 20), format_bytes(3 << 40)], ["1.5 GiB", "3.0 TiB"]);
    }
}
