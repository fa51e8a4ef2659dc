//! Polls the cluster's schedules, and starts a thread for each that is due on this host.

use crate::control::Control;
use crate::run;
use crate::store::Listing;
use crate::target_copies::TargetCopies;
use crate::work::OpenTarget;
use anyhow::{Context, Result};
use backup_schedule::{Definition, Schedule};
use backup_volumes::VolumeSource;
use session::leader::{Leader, require_server_key};
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

const TICK: Duration = Duration::from_millis(100);
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The interval while the cluster has no schedules, or cannot be reached.
const IDLE_INTERVAL: Duration = Duration::from_secs(5);
/// Bounds the memory. Other hosts run the other schedules.
const RUNS_MAX: usize = 2;
/// A run that is waiting for its target or the cluster is not waited for longer. Another host continues it.
const STOP_TIMEOUT: Duration = Duration::from_secs(15);

pub struct Host {
    /// The name of this host's node.
    pub name: String,
    pub source: VolumeSource,
    /// Writes a backup of the metadata to a file.
    pub save_metadata: Box<dyn Fn(&Path) -> Result<()> + Send + Sync>,
}

/// What this host has of a schedule.
struct Slot {
    control: Arc<Control>,
    target: Option<OpenTarget>,
    /// The thread, and the definition under which it was started.
    run: Option<(JoinHandle<Option<OpenTarget>>, Definition)>,
}

struct Scheduler {
    host: Arc<Host>,
    leader: Option<Leader>,
    slots: BTreeMap<String, Slot>,
    copies: TargetCopies,
}

/// Runs schedules until `should_stop`. It waits for the cluster, and for a server key, as long as that takes.
pub fn serve(host: Host, should_stop: impl Fn() -> bool) {
    tracing::info!("running the backup schedules of the cluster as node {}", host.name);
    let mut scheduler =
        Scheduler { host: Arc::new(host), leader: None, slots: BTreeMap::new(), copies: TargetCopies::default() };
    let (mut next_poll, mut last_error) = (Instant::now(), None);
    while !should_stop() {
        if Instant::now() >= next_poll {
            let result = scheduler.poll();
            next_poll = Instant::now() + if matches!(result, Ok(true)) { POLL_INTERVAL } else { IDLE_INTERVAL };
            let error = result.err().map(|e| format!("{e:#}"));
            if let Some(error) = error.as_ref().filter(|_| error != last_error) {
                tracing::warn!("cannot run backup schedules, and will keep trying: {error}");
            }
            last_error = error;
        }
        std::thread::sleep(TICK);
    }
    scheduler.slots.values().for_each(|slot| slot.control.cancel());
    let started = Instant::now();
    while scheduler.collect_finished() > 0 && started.elapsed() < STOP_TIMEOUT {
        std::thread::sleep(TICK);
    }
}

impl Scheduler {
    /// Returns whether the cluster has any schedule.
    fn poll(&mut self) -> Result<bool> {
        let mut running = self.collect_finished();
        let at = &self.host.source.at;
        require_server_key(at.name()?)?;
        let mut leader = self.leader.take().map_or_else(|| Leader::open(at), Ok)?;
        let listing = Listing::read(&mut leader)?;
        self.copies.poll(at, &mut leader);
        self.leader = Some(leader);

        for (name, slot) in &self.slots {
            if slot.run.as_ref().is_some_and(|(_, started)| is_outdated(&listing, name, started)) {
                slot.control.cancel();
            }
            slot.control.set_next_due(is_next_run_due(&listing, name));
        }
        self.slots.retain(|name, slot| slot.run.is_some() || listing.find(name).is_some());

        for schedule in due_on(&self.host.name, &listing) {
            if running < RUNS_MAX && self.start(schedule)? {
                running += 1;
            }
        }
        Ok(!listing.schedules.is_empty())
    }

    /// Returns false if the schedule's previous thread has not ended yet.
    fn start(&mut self, schedule: &Schedule) -> Result<bool> {
        let new = || Slot { control: Arc::new(Control::new(&schedule.name)), target: None, run: None };
        let slot = self.slots.entry(schedule.name.clone()).or_insert_with(new);
        if slot.run.is_some() {
            return Ok(false);
        }
        slot.control.reset();
        let (host, control, mut target) = (self.host.clone(), slot.control.clone(), slot.target.take());
        let (name, definition) = (schedule.name.clone(), schedule.definition.clone());
        let work = move || {
            if let Err(e) = run::try_run(&host, &name, &control, &mut target) {
                tracing::warn!("schedule {name}: {e:#}");
                // The cluster has no record of this failure, so nothing else delays the next attempt.
                std::thread::sleep(IDLE_INTERVAL);
            }
            target
        };
        let thread =
            std::thread::Builder::new().name("schedule".into()).spawn(work).context("failed to start a thread")?;
        slot.run = Some((thread, definition));
        Ok(true)
    }

    /// Returns the number of runs that continue.
    fn collect_finished(&mut self) -> usize {
        for slot in self.slots.values_mut() {
            if let Some((thread, _)) = slot.run.take_if(|(thread, _)| thread.is_finished()) {
                slot.target = thread.join().ok().flatten();
            }
        }
        self.slots.values().filter(|slot| slot.run.is_some()).count()
    }
}

/// Whether a schedule has been removed, paused or changed since a run started under this definition.
fn is_outdated(listing: &Listing, name: &str, started: &Definition) -> bool {
    listing.find(name).is_none_or(|now| !started.is_same_work(&now.definition))
}

/// Whether the backups of a run have ended, and its maintenance delays the next run.
fn is_next_run_due(listing: &Listing, name: &str) -> bool {
    let idle =
        listing.find(name).filter(|schedule| schedule.runs.last.as_ref().is_some_and(|last| last.ended.is_some()));
    idle.and_then(|schedule| schedule.due_time(listing.now)).is_some_and(|time| time <= listing.now)
}

/// Returns the schedules that a host should start, beginning with the one that has waited longest.
fn due_on<'a>(host: &str, listing: &'a Listing) -> Vec<&'a Schedule> {
    let start_time = |schedule: &Schedule| schedule.start_time(host, listing.now).filter(|time| *time <= listing.now);
    let idle = listing.schedules.iter().filter(|schedule| !schedule.is_running);
    let mut due = Vec::from_iter(idle.filter(|schedule| start_time(schedule).is_some()));
    due.sort_by_key(|schedule| start_time(schedule));
    due
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::tests::DEFINITION;
    use backup_schedule::{Outcome, Runs};

    const HOUR: u64 = 3600;

    /// Returns an hourly schedule that `h1` has completed at this time.
    fn hourly(name: &str, complete: u64) -> Schedule {
        let definition = serde_json::from_str(DEFINITION).unwrap();
        let mut runs = Runs::default();
        runs.start("h1", complete);
        runs.finish(Outcome::Complete(complete), complete);
        Schedule { name: name.into(), definition: Definition { offset: 0, ..definition }, runs, is_running: false }
    }

    fn listing(now: u64, schedules: &[Schedule]) -> Listing {
        Listing { now, schedules: schedules.into(), unreadable: Vec::new() }
    }

    #[test]
    fn idle_schedules_start_in_the_order_in_which_they_became_due() {
        let mut paused = hourly("paused", HOUR);
        paused.definition.is_paused = true;
        let running = Schedule { is_running: true, ..hourly("running", HOUR) };
        let all = listing(
            9 * HOUR,
            &[hourly("due", 8 * HOUR), hourly("done", 9 * HOUR), hourly("late", HOUR), paused, running],
        );
        let names = |host| Vec::from_iter(due_on(host, &all).into_iter().map(|schedule| schedule.name.clone()));
        assert_eq!(names("h1"), ["late", "due"]);
        // The host of the last run goes first, because it has the target open.
        assert_eq!(names("h2"), ["late"]);
    }

    #[test]
    fn a_run_stops_for_a_change_of_its_work_but_not_for_a_request() {
        let schedule = hourly("s", HOUR);
        let started = &schedule.definition;
        assert!(is_outdated(&listing(HOUR, &[]), "s", started));
        for (definition, expected) in [
            (started.clone(), false),
            (Definition { requested: HOUR, verify_requested: HOUR, ..started.clone() }, false),
            (Definition { is_paused: true, ..started.clone() }, true),
            (Definition { rate: None, ..started.clone() }, true),
            (Definition { target: "other".into(), ..started.clone() }, true),
        ] {
            let now = listing(HOUR, &[Schedule { definition, ..schedule.clone() }]);
            assert_eq!(is_outdated(&now, "s", started), expected, "{now:?}");
        }
    }

    #[test]
    fn only_the_maintenance_after_a_run_gives_way_to_the_next_run() {
        let mut all = [hourly("s", HOUR)];
        assert!(!is_next_run_due(&listing(2 * HOUR - 1, &all), "s"));
        assert!(is_next_run_due(&listing(2 * HOUR, &all), "s"));
        all[0].runs.start("h1", 2 * HOUR);
        assert!(!is_next_run_due(&listing(9 * HOUR, &all), "s"));
    }
}
