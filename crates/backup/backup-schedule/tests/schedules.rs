//! Simulates the schedulers of several hosts second by second, with crashes, faults and changes of the clock.

use backup_schedule::{
    Candidate, Cause, Definition, Exclusions, Failure, Health, InvalidExclusion, Maintenance, Outcome, Progress, Runs,
    Schedule, Totals, default_minimum_age, groups,
};
use std::collections::BTreeMap;
use types::rng::Rng;

const START: u64 = 1_800_000_000;
const HOUR: u64 = 3600;
const HOSTS: [&str; 3] = ["h1", "h2", "h3"];
/// The lock of a host that has crashed lasts as long as its session.
const SESSION: u64 = 30;

struct Run {
    host: &'static str,
    started: u64,
    remaining: Vec<String>,
    /// When the current backup ends.
    until: u64,
    failures: Vec<Failure>,
}

struct World {
    now: u64,
    schedule: Schedule,
    /// The times of each volume's backups.
    backups: BTreeMap<String, Vec<u64>>,
    run: Option<Run>,
    locked_until: u64,
    hosts: Vec<&'static str>,
    hosts_with_target: Vec<&'static str>,
    broken_volume: Option<&'static str>,
    seconds_per_volume: u64,
    starts: Vec<(&'static str, u64)>,
}

impl World {
    fn new(interval: u64) -> World {
        let definition = Definition { interval, since: START, requested: START, ..Definition::default() };
        World {
            now: START,
            schedule: Schedule { name: "s".into(), definition, runs: Runs::default(), is_running: false },
            backups: ["a", "b", "c"].map(|name| (name.into(), Vec::new())).into(),
            run: None,
            locked_until: 0,
            hosts: HOSTS.into(),
            hosts_with_target: HOSTS.into(),
            broken_volume: None,
            seconds_per_volume: 5,
            starts: Vec::new(),
        }
    }

    fn newest(&self, volume: &str) -> Option<u64> {
        self.backups[volume].iter().copied().filter(|time| *time <= self.now).max()
    }

    fn try_start(&mut self, host: &'static str) {
        let is_due = self.schedule.start_time(host, self.now).is_some_and(|time| time <= self.now);
        if !is_due || self.run.is_some() || self.now < self.locked_until {
            return;
        }
        self.starts.push((host, self.now));
        self.schedule.runs.start(host, self.now);
        if !self.hosts_with_target.contains(&host) {
            return self.schedule.runs.finish(Outcome::Unusable("no target".into()), self.now);
        }
        let candidates = self.backups.keys().map(|name| Candidate {
            name: name.clone(),
            newest: self.newest(name),
            has_failed: self.broken_volume == Some(name),
        });
        let remaining = groups(candidates.collect(), self.schedule.definition.cutoff(self.now), false).concat();
        let until = self.now + self.seconds_per_volume;
        self.run = Some(Run { host, started: self.now, remaining, until, failures: Vec::new() });
    }

    fn continue_run(&mut self) {
        let Some(mut run) = self.run.take_if(|run| run.until <= self.now) else { return };
        if !run.remaining.is_empty() {
            match run.remaining.remove(0) {
                name if self.broken_volume == Some(&name) => {
                    run.failures.push(Failure { volume: Some(name), cause: "broken".into() })
                }
                name => self.backups.get_mut(&name).unwrap().push(self.now - self.seconds_per_volume),
            }
        }
        if !run.remaining.is_empty() {
            self.run = Some(Run { until: self.now + self.seconds_per_volume, ..run });
        } else if run.failures.is_empty() {
            let oldest = self.backups.keys().filter_map(|name| self.newest(name)).min();
            self.schedule.runs.finish(Outcome::Complete(oldest.unwrap_or(run.started)), self.now);
        } else {
            self.schedule.runs.finish(Outcome::Failed(run.failures), self.now);
        }
    }

    fn crash(&mut self, host: &str) {
        self.hosts.retain(|other| *other != host);
        if self.run.take_if(|run| run.host == host).is_some() {
            self.locked_until = self.now + SESSION;
        }
    }

    fn advance(&mut self, seconds: u64) {
        for _ in 0..seconds {
            self.now += 1;
            self.continue_run();
            // The hosts poll in no fixed order.
            for index in 0..self.hosts.len() {
                self.try_start(self.hosts[(index + self.now as usize) % self.hosts.len()]);
            }
            self.schedule.is_running = self.run.is_some();
            if let Some(complete) = self.schedule.runs.complete.filter(|time| *time <= self.now) {
                assert!(self.backups.keys().all(|name| self.newest(name) >= Some(complete)), "a backup is claimed");
            }
        }
    }

    fn health(&self) -> Health<'_> {
        self.schedule.health(self.now)
    }
}

#[test]
fn one_host_backs_up_once_in_each_interval() {
    let mut w = World::new(HOUR);
    w.schedule.definition.offset = 600;
    w.advance(5 * HOUR);
    assert_eq!(w.backups["a"], [1, 600, 4200, 7800, 11_400, 15_000].map(|second| START + second));
    assert!(w.starts.iter().all(|(host, _)| *host == w.starts[0].0));
    assert_eq!(w.health(), Health::Ok);
}

#[test]
fn another_host_continues_after_a_crash_without_repeating_finished_backups() {
    let mut w = World::new(HOUR);
    w.advance(8);
    w.crash(w.starts[0].0);
    w.advance(60);
    assert!(w.backups.values().all(|times| times.len() == 1), "{:?}", w.backups);
    assert_eq!((w.starts.len(), w.schedule.runs.failures), (2, 0));
}

#[test]
fn the_only_host_with_the_target_is_found_and_stays() {
    for host in HOSTS {
        let mut w = World::new(HOUR);
        w.hosts_with_target = vec![host];
        w.advance(30);
        assert_eq!((w.health(), w.backups["c"].len()), (Health::Ok, 1));
        w.starts.clear();
        w.advance(3 * HOUR);
        assert_eq!(Vec::from_iter(w.starts.iter().map(|(host, _)| *host)), [host; 3]);
    }
}

#[test]
fn a_target_that_is_down_is_tried_at_growing_intervals_and_reported() {
    let mut w = World::new(24 * HOUR);
    w.hosts_with_target.clear();
    w.advance(10 * HOUR);
    assert!((40..50).contains(&w.starts.len()), "{}", w.starts.len());
    assert!(matches!(w.health(), Health::Failing(Cause::Failed([Failure { volume: None, .. }], 1))));
    w.advance(39 * HOUR);
    assert!(matches!(w.health(), Health::Overdue(Cause::Failed(..))));
    w.hosts_with_target = vec!["h2"];
    w.advance(HOUR);
    assert_eq!(w.health(), Health::Ok);
}

#[test]
fn a_broken_volume_is_reported_and_does_not_delay_the_others() {
    let mut w = World::new(60);
    w.broken_volume = Some("a");
    w.advance(HOUR - 1);
    assert_eq!((w.backups["b"].len(), w.backups["c"].len()), (60, 60));
    assert!(matches!(w.health(), Health::Overdue(Cause::Failed([failure], 1)) if failure.volume == Some("a".into())));
}

#[test]
fn the_cause_says_whether_a_run_is_slow_interrupted_or_missing() {
    let mut w = World::new(HOUR);
    w.hosts.clear();
    w.advance(100);
    assert_eq!(w.health(), Health::Ok);
    w.advance(100);
    assert_eq!(w.health(), Health::Failing(Cause::NotStarted));
    (w.hosts, w.seconds_per_volume) = (vec!["h1"], HOUR);
    w.advance(2 * HOUR);
    assert!(matches!(w.health(), Health::Overdue(Cause::Slow(_))));
    w.crash("h1");
    w.advance(1);
    assert!(matches!(w.health(), Health::Overdue(Cause::Interrupted(_))));
    w.schedule.definition.is_paused = true;
    assert_eq!((w.health(), w.schedule.start_time("h1", w.now)), (Health::Paused, None));
}

#[test]
fn a_scheduler_that_keeps_crashing_or_waits_is_reported_long_before_the_backups_are_overdue() {
    let mut w = World::new(24 * HOUR);
    w.seconds_per_volume = HOUR;
    for crashes in 0..3 {
        w.hosts = vec!["h1"];
        w.advance(70);
        assert_eq!(matches!(w.health(), Health::Failing(Cause::Failed(..))), crashes == 2);
        w.crash("h1");
    }
    let mut w = World::new(24 * HOUR);
    w.advance(1);
    w.schedule.runs.set_progress(Some(Progress { stalled: 120, ..Progress::default() }), Totals::default());
    assert!(matches!(w.health(), Health::Failing(Cause::Stalled(_))));
}

#[test]
fn patterns_that_select_nothing_are_noticed() {
    let definition = Definition { volumes: vec!["db".into(), "vm-*".into()], ..Definition::default() };
    assert_eq!(definition.unmatched(&[]), ["db", "vm-*"]);
    assert_eq!(definition.unmatched(&["vm-1"]), ["db"]);
    assert!(definition.unmatched(&["db"]).is_empty() && Definition::default().unmatched(&[]).is_empty());
}

#[test]
fn a_request_and_a_clock_that_is_set_back_cause_a_run_at_once() {
    let mut w = World::new(24 * HOUR);
    w.advance(100);
    w.schedule.definition.requested = w.now + 1;
    w.advance(100);
    assert_eq!(w.backups["c"].len(), 2);
    w.now -= 1000 * HOUR;
    w.advance(100);
    assert_eq!((w.backups["c"].len(), w.health()), (3, Health::Ok));
}

#[test]
fn backups_recover_from_any_sequence_of_faults() {
    for seed in 0..200 {
        let mut rng = Rng::new(seed);
        let interval = [20, 300, HOUR][rng.below(3) as usize];
        let mut w = World::new(interval);
        for _ in 0..30 {
            let host = HOSTS[rng.below(3) as usize];
            match rng.below(6) {
                0 | 1 => w.crash(host),
                2 => w.hosts = HOSTS.into(),
                3 => w.hosts_with_target = HOSTS.into_iter().filter(|_| rng.below(2) == 0).collect(),
                4 => w.broken_volume = (rng.below(2) == 0).then_some("b"),
                _ => w.schedule.definition.requested = w.now + 1,
            }
            w.advance(rng.below(interval));
            let oldest = w.backups.keys().map(|name| w.newest(name).unwrap_or(START)).min().unwrap();
            let is_late = w.now > oldest + 2 * interval + 30;
            assert!(!is_late || matches!(w.health(), Health::Overdue(_)), "seed {seed}: {:?}", w.schedule);
        }
        (w.hosts, w.hosts_with_target, w.broken_volume) = (HOSTS.into(), vec![HOSTS[rng.below(3) as usize]], None);
        w.advance(interval + 1000);
        assert_eq!(w.health(), Health::Ok, "seed {seed}: {:?}", w.schedule);
    }
}

#[test]
fn volumes_that_belong_together_are_backed_up_together_if_any_is_due() {
    let candidates = |times: [Option<u64>; 2]| {
        Vec::from_iter(["a", "b"].into_iter().zip(times).map(|(name, newest)| Candidate {
            name: name.into(),
            newest,
            has_failed: false,
        }))
    };
    assert_eq!(groups(candidates([Some(9), None]), 9, true), [["a", "b"]]);
    assert!(groups(candidates([Some(9), Some(9)]), 9, true).is_empty());
    assert_eq!(groups(candidates([Some(8), Some(7)]), 9, false), [["b"], ["a"]]);
}

#[test]
fn pruning_follows_deletions_at_most_once_a_day() {
    let mut maintenance = Maintenance::default();
    maintenance.on_deleted(Ok(0));
    assert!(!maintenance.is_prune_due(false, START) && maintenance.is_prune_due(true, START));
    maintenance.on_deleted(Ok(1));
    assert!(maintenance.is_prune_due(false, START));
    maintenance.on_pruned(Ok(()), START);
    maintenance.on_deleted(Ok(1));
    assert_eq!([23, 24].map(|hours| maintenance.is_prune_due(false, START + hours * HOUR)), [false, true]);
    maintenance.on_pruned(Err("locked".into()), START);
    assert!(maintenance.is_prune_due(false, START + HOUR));
}

#[test]
fn patterns_select_directories_by_their_last_name() {
    let definition = |volumes: &[&str], exclude: &[&str]| Definition {
        interval: 60,
        volumes: volumes.iter().map(|pattern| pattern.to_string()).collect(),
        exclude: exclude.iter().map(|pattern| pattern.to_string()).collect(),
        ..Definition::default()
    };
    let staff = definition(&["/staff/*", "/srv/a b", "/.config", "vm*"], &["/staff/tmp*"]);
    assert_eq!(staff.check(), Ok(()));
    assert!(["/staff/ann", "/srv/a b", "/.config", "vm1"].iter().all(|name| staff.selects(name)));
    assert!(
        !["/staff", "/staff/ann/x", "/staff/.x", "/staff/tmp1", "ann", "/vm1"].iter().any(|name| staff.selects(name))
    );
    assert!(!definition(&["*"], &[]).selects("/staff") && !definition(&["/*"], &[]).selects("vm1"));
    assert_eq!(staff.unmatched(&["/staff/ann", "/.config"]), ["/srv/a b"]);
    for path in ["/", "/a/", "/a/../b", "/*/a", "/a\n"] {
        assert_eq!(definition(&[path], &[]).check(), Err(backup_schedule::InvalidSchedule::Path(path.into())));
    }
    assert!(definition(&["/staff"], &["/other/tmp"]).check().is_err());
    assert!(Definition { is_together: true, ..staff }.check().is_err());
}

#[test]
fn a_held_schedule_does_not_run_and_becomes_overdue_unlike_a_paused_one() {
    let mut schedule = World::new(HOUR).schedule;
    schedule.definition.is_paused = true;
    schedule.runs.held_since = Some(START);
    assert_eq!((schedule.health(START + HOUR), schedule.due_time(START + HOUR)), (Health::Paused, None));
    assert_eq!(schedule.health(START + 3 * HOUR), Health::Overdue(Cause::Held));
    // The user has resumed it, and paused it again.
    schedule.definition.since += 1;
    assert_eq!(schedule.health(START + 3 * HOUR), Health::Paused);
}

#[test]
fn a_policy_without_a_count_of_recent_backups_gets_a_minimum_age() {
    for (policy, hours) in [("7d", 24), ("24h,14d,12mo", 24), ("1,7d", 24), ("1", 0), ("30", 0), ("8,7d", 0)] {
        assert_eq!(default_minimum_age(&policy.parse().unwrap()), hours * HOUR, "{policy}");
    }
}

#[test]
fn an_exclusion_matches_whole_names_at_its_depth() {
    for (pattern, excluded, kept) in [
        ("/staff/ann/disk.img", "/staff/ann/disk.img", "/staff/ann/disk.img2"),
        ("/staff/*/.cache", "/staff/.ann/.cache", "/staff/ann/sub/.cache"),
        ("/staff/**/*.iso", "/staff/a.iso", "/staff/a.iso.txt"),
        ("/**/tmp/**/*.o", "/staff/tmp/tmp/a/b/c.o", "/staff/tmp.o"),
    ] {
        let exclusions = Exclusions::new(&[pattern], &["/staff"]).unwrap();
        assert!(exclusions.contains(excluded) && !exclusions.contains(kept), "{pattern}");
    }
    for pattern in ["", "/", "staff/a", "/staff//a", "/staff/../a"] {
        assert_eq!(Exclusions::new(&[pattern], &["/staff"]), Err(InvalidExclusion::Syntax(pattern.into())));
    }
    for pattern in ["/staff", "/*", "/other/a"] {
        assert_eq!(Exclusions::new(&[pattern], &["/staff"]), Err(InvalidExclusion::Outside(pattern.into())));
    }
}

#[test]
fn a_failed_prune_is_repeated_at_once_after_a_recovery_or_a_request() {
    let mut maintenance = Maintenance::default();
    assert!(!maintenance.is_prune_worth_retrying(true, START));
    maintenance.on_pruned(Err("full".into()), START);
    assert!(!maintenance.is_prune_worth_retrying(false, START));
    assert!(maintenance.is_prune_worth_retrying(true, START) && maintenance.is_prune_worth_retrying(false, START + 1));
}

#[test]
fn a_share_is_chosen_once_a_week_and_continued_each_hour() {
    let (mut maintenance, hour, week) = (Maintenance::default(), 3600, 7 * 86_400);
    assert!(maintenance.is_read_back_due(10, 5) && !maintenance.is_read_back_due(0, 5));
    assert_eq!(maintenance.start_verifying(10, 5), Some(10));
    assert_eq!([hour, hour + 5].map(|now| maintenance.is_read_back_due(10, now)), [false, true]);
    assert_eq!(maintenance.start_verifying(10, hour + 5), Some(0));

    let state = maintenance.read_back.as_mut().unwrap();
    for (proofs, expected) in [(&[Some(7), None][..], (None, 1)), (&[], (None, 0)), (&[Some(7), Some(6)], (Some(6), 0))]
    {
        state.finish(false, proofs);
        assert_eq!((state.proved, state.unproved), expected);
    }
    assert_eq!([week, week + 5].map(|now| maintenance.is_read_back_due(10, now)), [false, true]);
    assert_eq!(maintenance.start_verifying(10, week + 5), Some(10));
    assert_eq!(maintenance.read_back.unwrap().proved, Some(6));
    assert_eq!((maintenance.start_verifying(0, week + 6), maintenance.read_back), (None, None));
}

#[test]
fn an_exclusion_beside_a_pattern_only_deselects_directories() {
    let definition = Definition {
        interval: 1,
        volumes: ["/staff", "/staff/*"].map(String::from).into(),
        exclude: ["/staff/tmp*", "/staff/*/.cache"].map(String::from).into(),
        ..Definition::default()
    };
    definition.check().unwrap();
    let within = definition.exclusions().unwrap();
    assert!(!definition.selects("/staff/tmp") && !within.contains("/staff/tmp"));
    assert!(definition.selects("/staff/ann") && within.contains("/staff/ann/.cache"));
}
