//! Progress of background jobs. There is no work queue, so while work remains the leader repeatedly scans the chunks in
//! small batches and counts it. Progress, rate and remaining time are derived from how the counts decrease.

use super::counting::{Counter, Findings, Remaining, Shortage};
use super::demand::{Demand, HeldBack};
use super::sizes::Sizes;
use crate::background::{Cursor, JobStatus};
use crate::context::Context;
use crate::limits::{TICK, full_scan_batch};
use crate::servers::ChunkServers;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use types::{ChunkId, Nanos};
use wire::jobs::{Job, JobReport};
use wire::space::WaitingWork;

/// Pause between the end of one scan and the start of the next.
const SCAN_PAUSE: Nanos = Nanos::from_millis(500);
/// The most chunks in one step of a scan while there are repairs.
const REPAIR_BATCH_MAX: usize = 768;
/// From this share of data, in millionths, replicas count as having no holes. The servers' figures lag.
const DENSE: u128 = 750_000;
/// The window over which the rate is averaged.
const RATE_WINDOW: Nanos = Nanos::from_secs(120);
/// Minimum observation time before a rate is reported.
const RATE_WINDOW_MIN: Nanos = Nanos::from_secs(2);
/// A runnable job that makes no progress for this long is reported as stalled.
const STALL_TIMEOUT: Nanos = Nanos::from_secs(600);

/// The progress of a job that has work.
#[derive(Default)]
struct Progress {
    left: Remaining,
    /// Completed work, in the units of [`Remaining::work`].
    done: u64,
    /// Samples of the remaining work since it started to decrease, oldest first.
    counts: VecDeque<(Nanos, Remaining)>,
    /// When the job last advanced or had a known reason not to.
    advanced: Nanos,
}

impl Progress {
    fn record(&mut self, now: Nanos, left: Remaining) {
        if left.work() < self.left.work() || self.left.work() == 0 || left.stuck > 0 {
            self.advanced = now;
        }
        self.done += self.left.work().saturating_sub(left.work());
        // Restart the rate estimate if the work has grown or has not started to decrease.
        let grown = left.work() > self.left.work() + self.left.work() / 20;
        if grown || self.counts.front().is_some_and(|(_, first)| left.work() >= first.work()) {
            self.counts.clear();
        }
        self.left = left;
        self.counts.push_back((now, left));
        while self.counts.get(1).is_some_and(|(at, _)| now.since(*at) >= RATE_WINDOW) {
            self.counts.pop_front();
        }
    }

    fn report(&self, job: Job, paused: bool) -> JobReport {
        let Remaining { replicas, bytes, stuck } = self.left;
        let work = self.left.work();
        let span = self.counts.front().zip(self.counts.back()).map(|(a, b)| (b.0.since(a.0), a.1));
        let span =
            span.filter(|(time, _)| *time >= RATE_WINDOW_MIN && !paused).map(|(time, first)| (time.as_millis(), first));
        let rate = span.map_or(0, |(ms, first)| first.bytes.saturating_sub(bytes) / ms * 1000);
        let pace = span.filter(|_| stuck == 0).map(|(ms, first)| first.work().saturating_sub(work) / ms * 1000);
        let done = (u128::from(self.done) * 1000 / u128::from(self.done + work).max(1)) as u64;
        JobReport {
            job,
            paused,
            copies: replicas,
            bytes,
            stuck,
            done,
            rate,
            eta: pace.filter(|p| *p > 0).map(|p| work.div_ceil(p)),
        }
    }
}

/// Which chunks a scan visits.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Scope {
    /// The chunks with too few or too many replicas, or one on a leaving server. The indexes list them, so a repair has its
    /// estimate within seconds in a cluster of any size.
    Repairs,
    All,
}

impl Scope {
    fn of(job: Job) -> Scope {
        if matches!(job, Job::Replicate | Job::Release | Job::Trim) { Scope::Repairs } else { Scope::All }
    }
}

#[derive(Default)]
struct Scan {
    /// The last chunk scanned, and the time of the next step.
    cursor: Cursor<ChunkId>,
    /// The work found so far.
    found: Findings,
    /// Number of scans completed since the last change. The first of them may have started before the change.
    ended: u8,
}

/// The progress of all jobs and the state of the current scans.
#[derive(Default)]
pub(crate) struct Jobs {
    open: BTreeMap<Job, Progress>,
    /// One for each [`Scope`].
    scans: [Scan; 2],
    priority_moves: bool,
    /// The work that waits for space.
    shortages: BTreeMap<Job, Shortage>,
    /// From the latest scan of [`Scope::Repairs`].
    demand: Demand,
    next_demand_check: Nanos,
    /// The share of data in the replicas, in millionths, if they have many holes. The counts include those.
    density: Option<u64>,
}

impl Jobs {
    /// Invalidates the counts after a change that the current scans may have missed.
    pub(super) fn invalidate_counts(&mut self) {
        self.scans.iter_mut().for_each(|scan| scan.ended = 0);
    }

    /// Returns the status of the count itself.
    pub(super) fn status(&self) -> JobStatus {
        JobStatus::new("count-work").with_cursor(&self.scans[Scope::All as usize].cursor)
    }

    /// Returns true if the remaining work is not known yet.
    pub fn is_counting(&self) -> bool {
        self.scans.iter().any(|scan| scan.ended < 2)
    }

    /// Returns the stalled jobs and their idle times. Jobs that yield to others or are slow by design are not checked.
    pub fn stalled(&self, now: Nanos) -> impl Iterator<Item = (Job, Nanos)> {
        let idle = move |job| Some((job, now.since(self.open.get(&job)?.advanced)));
        [Job::Replicate, Job::Release, Job::Trim]
            .into_iter()
            .filter_map(idle)
            .filter(|(_, idle)| *idle >= STALL_TIMEOUT)
    }

    /// Returns true if a job with a higher priority than balancing is moving replicas.
    pub fn has_priority_moves(&self) -> bool {
        self.priority_moves
    }

    /// Returns true if replicas can be moved to a better place. Space that has been freed announces itself in no other way.
    pub fn has_relocations(&self) -> bool {
        self.open.contains_key(&Job::Relocate)
    }

    pub fn waiting_for_space(&self) -> Vec<WaitingWork> {
        let describe = |(job, shortage): (&Job, &Shortage)| WaitingWork {
            job: *job,
            replicas: shortage.replicas,
            bytes: shortage.bytes,
            servers: shortage.servers.iter().copied().collect(),
        };
        self.shortages.iter().map(describe).collect()
    }

    /// Returns the space that better protected chunks must leave to the others.
    pub(super) fn held_back(&self, cx: &Context, servers: &ChunkServers) -> HeldBack {
        if cx.is_paused(Job::Replicate) {
            return HeldBack::default();
        }
        self.demand.held_back(cx, servers, &self.scans[Scope::Repairs as usize].found.demand)
    }

    /// Returns the jobs that have work or are paused. Empty on a follower.
    pub fn reports(&self, cx: &Context) -> Vec<JobReport> {
        if !cx.is_leader() {
            return Vec::new();
        }
        let idle = Progress::default();
        let report = |job: Job| {
            let report = self.open.get(&job).unwrap_or(&idle).report(job, cx.is_paused(job));
            let Some(density) = self.density.filter(|_| !matches!(job, Job::Balance | Job::Scrub)) else {
                return report;
            };
            let scale = |bytes: u64| (u128::from(bytes) * u128::from(density)).div_ceil(1_000_000) as u64;
            JobReport { bytes: scale(report.bytes), rate: scale(report.rate), ..report }
        };
        Job::ALL.into_iter().map(report).filter(|r| r.paused || r.is_open()).collect()
    }

    /// Scans the next batches of chunks.
    pub(super) fn count(&mut self, cx: &Context, servers: &ChunkServers, sizes: &Sizes, has_placement_scan: bool) {
        let (now, full_batch) = (cx.now, full_scan_batch(cx.state.counts().chunks));
        let known = cx.state.degraded().len() + cx.state.surplus().len() + servers.leaving().len() > 0
            || servers.sites().replaceable_servers().next().is_some();
        // The same turn also plans the repairs.
        let batch = if known { full_batch.min(REPAIR_BATCH_MAX) } else { full_batch };
        self.restart_outdated_count(cx, servers);
        for scope in [Scope::Repairs, Scope::All] {
            let has_work = self.open.keys().any(|j| *j != Job::Scrub) || !self.shortages.is_empty();
            let any = known || has_placement_scan || self.is_counting() || has_work;
            let scan = &mut self.scans[scope as usize];
            let after = scan.cursor.position_or_start();
            let chunks = match scope {
                _ if scan.cursor.is_resting(now) => continue,
                Scope::Repairs => chunks_to_repair(cx, servers, after, batch),
                Scope::All if any || scan.cursor.is_running() => cx.state.chunks_after(after).take(batch).collect(),
                Scope::All => Vec::new(),
            };
            if scope == Scope::Repairs && !scan.cursor.is_running() {
                scan.found.demand = Demand::begin(cx, servers);
            }
            let mut counter = Counter::new(cx, servers, sizes, &mut scan.found);
            for chunk in &chunks {
                match scope {
                    Scope::Repairs => counter.count_repairs(*chunk),
                    Scope::All => counter.count_moves(*chunk),
                }
            }
            let last = chunks.get(batch - 1).copied();
            scan.cursor.advance_or_finish(last);
            scan.cursor.schedule(now + if last.is_some() { TICK } else { SCAN_PAUSE });
            if last.is_none() {
                self.end_count(cx, servers, scope);
            }
        }
    }

    /// Repairs wait for a count that knows which servers are available.
    fn restart_outdated_count(&mut self, cx: &Context, servers: &ChunkServers) {
        if cx.now < self.next_demand_check {
            return;
        }
        self.next_demand_check = cx.now + TICK;
        let scan = &mut self.scans[Scope::Repairs as usize];
        let newest = if scan.cursor.is_running() { &scan.found.demand } else { &self.demand };
        if newest.is_worth_recounting(cx, servers) {
            scan.found = Findings::default();
            scan.cursor.abandon();
            scan.cursor.schedule(Nanos::ZERO);
        }
    }

    fn end_count(&mut self, cx: &Context, servers: &ChunkServers, scope: Scope) {
        let scan = &mut self.scans[scope as usize];
        let Findings { work: mut found, span, shortages, demand } = std::mem::take(&mut scan.found);
        scan.ended = scan.ended.saturating_add(1);
        self.shortages.retain(|job, _| Scope::of(*job) != scope);
        self.shortages.extend(shortages);
        if scope == Scope::Repairs {
            self.demand = demand;
        }
        if scope == Scope::All {
            let running = servers.iter().filter(|(cs, _)| servers.is_running(cx, **cs));
            let allocated: u128 = running.map(|(_, server)| u128::from(server.space.allocated)).sum();
            if let Some(density) = (allocated * 1_000_000).checked_div(span.into()) {
                self.density = (1..DENSE).contains(&density).then_some(density as u64);
            }
            // Many chunks are candidates for balancing, but only the total deficit has to move.
            found
                .entry(Job::Balance)
                .and_modify(|left| *left = Remaining { bytes: servers.imbalance(cx), ..Remaining::default() });
            found.insert(Job::Scrub, Remaining { bytes: servers.unscrubbed_bytes(cx), ..Remaining::default() });
        }
        found.retain(|_, left| left.work() > 0);
        self.open.retain(|job, _| Scope::of(*job) != scope || found.contains_key(job));
        for (job, left) in found {
            let progress = self.open.entry(job).or_default();
            if cx.is_paused(job) {
                progress.counts.clear();
                progress.advanced = cx.now;
            }
            progress.record(cx.now, left);
        }
        let moves = |(job, Progress { left, .. }): (&Job, &Progress)| {
            *job < Job::Balance && left.stuck < left.replicas && !cx.is_paused(*job)
        };
        self.priority_moves = self.open.iter().any(moves);
    }
}

/// Returns the first `count` chunks of [`Scope::Repairs`] after `after`.
fn chunks_to_repair(cx: &Context, servers: &ChunkServers, after: ChunkId, count: usize) -> Vec<ChunkId> {
    let state = &cx.state;
    let mut leaving = BTreeSet::from_iter(servers.leaving().chain(servers.sites().replaceable_servers()));
    // The chunks of these servers matter only as rivals for the space of other repairs.
    if state.degraded().len() + leaving.len() > 0 {
        leaving.extend(servers.ids().filter(|cs| servers.is_going_offline(cx, *cs)));
    }
    let overlaps = state.replicas().overlaps([&leaving, &BTreeSet::new()], ChunkId(after.0 + 1));
    let mut chunks = BTreeSet::from_iter(overlaps.map(|overlap| overlap.chunk).take(count));
    chunks.extend(state.surplus_after(after).take(count));
    for spare in 0..usize::from(meta_state::NORM_MAX) {
        let degraded = state.degraded_after((spare, after)).take_while(|(other, _)| *other == spare);
        chunks.extend(degraded.map(|(_, chunk)| chunk).take(count));
    }
    chunks.into_iter().take(count).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_job_stalls_when_it_could_advance_and_does_not() {
        let mut jobs = Jobs::default();
        let mut stalled = |minute: u64, replicas: u64, stuck: u64| {
            let now = Nanos::from_secs(60 * minute);
            jobs.open.entry(Job::Trim).or_default().record(now, Remaining { replicas, bytes: 0, stuck });
            jobs.stalled(now).count() == 1
        };
        assert_eq!([stalled(20, 5, 0), stalled(29, 6, 0), stalled(31, 6, 0)], [false, false, true]);
        assert_eq!([stalled(32, 5, 0), stalled(50, 5, 5)], [false, false]);
    }

    #[test]
    fn rate_and_eta_follow_the_counts() {
        let mut p = Progress::default();
        let mut note = |second: u64, gb: u64, stuck: u64| {
            p.record(Nanos::from_secs(second), Remaining { replicas: 0, bytes: gb * 1_000_000_000, stuck });
            let r = p.report(Job::Release, false);
            (r.done, r.rate / 1_000_000, r.eta)
        };
        assert_eq!([note(0, 100, 0), note(30, 100, 0)], [(0, 0, None); 2], "the job has not started");
        assert_eq!(note(40, 90, 0), (100, 1000, Some(90)));
        assert_eq!(note(41, 190, 0), (50, 0, None), "new work resets the estimate");
        assert_eq!(note(51, 170, 0), (150, 2000, Some(85)));
        assert_eq!(note(52, 168, 1).2, None, "a job with unplaceable replicas has no ETA");
    }
}
