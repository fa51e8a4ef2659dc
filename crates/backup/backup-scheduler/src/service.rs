//! Polls the cluster's schedules, and starts a thread for each that is due on this host.

use crate::control::Control;
use crate::run;
use crate::store::Listing;
use crate::target_copies::TargetCopies;
use crate::work::OpenTarget;
use anyhow::Result;
use backup_schedule::{Definition, Schedule};
use backup_volumes::VolumeSource;
use service_loop::{Service, Workers};
use session::leader::Leader;
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The interval while the cluster has no schedules, or cannot be reached.
const IDLE_INTERVAL: Duration = Duration::from_secs(5);
/// Bounds the memory. Other hosts run the other schedules.
const RUNS_MAX: usize = 2;

pub struct Host {
    /// The name of this host's node.
    pub name: String,
    pub source: VolumeSource,
    /// Writes a backup of the metadata to a file.
    pub save_metadata: Box<dyn Fn(&Path) -> Result<()> + Send + Sync>,
}

/// What this host keeps of a schedule between its runs.
struct Slot {
    control: Arc<Control>,
    /// A run takes it out, so that a run that panics leaves none.
    target: Mutex<Option<OpenTarget>>,
}

impl Slot {
    fn new(schedule: &str) -> Slot {
        Slot { control: Arc::new(Control::new(schedule)), target: Mutex::default() }
    }

    fn target(&self) -> MutexGuard<'_, Option<OpenTarget>> {
        self.target.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn run(&self, host: &Host, schedule: &str) -> Result<()> {
        let mut target = self.target().take();
        let result = run::try_run(host, schedule, &self.control, &mut target);
        *self.target() = target;
        result
    }
}

struct Scheduler {
    host: Arc<Host>,
    slots: BTreeMap<String, Arc<Slot>>,
    copies: TargetCopies,
}

/// Runs schedules until `should_stop`. It waits for the cluster, and for a server key, as long as that takes.
pub fn serve(host: Host, should_stop: impl Fn() -> bool) {
    tracing::info!("running the backup schedules of the cluster as node {}", host.name);
    let host = Arc::new(host);
    let scheduler = Scheduler { host: host.clone(), slots: BTreeMap::new(), copies: TargetCopies::default() };
    service_loop::run(&host.source.at, scheduler, should_stop);
}

impl Service for Scheduler {
    /// The definition under which the run was started.
    type Run = Definition;

    const FAILURE: &str = "cannot run backup schedules, and will keep trying";
    const NOUN: &str = "schedule";
    const RETRY_DELAY: Duration = IDLE_INTERVAL;
    const STOP_TIMEOUT: Duration = Duration::from_secs(15);
    const POLLS_AFTER_RUN: bool = false;

    fn poll(&mut self, leader: &mut Leader, workers: &mut Workers<Definition>) -> Result<Duration> {
        let listing = Listing::read(leader)?;
        self.copies.poll(&self.host.source.at, leader);

        for (name, slot) in &self.slots {
            if workers.get(name).is_some_and(|started| is_outdated(&listing, name, started)) {
                slot.control.cancel();
            }
            slot.control.set_next_due(is_next_run_due(&listing, name));
        }
        self.slots.retain(|name, _| workers.get(name).is_some() || listing.find(name).is_some());

        for schedule in due_on(&self.host.name, &listing) {
            if workers.count() < RUNS_MAX && workers.get(&schedule.name).is_none() {
                self.start(schedule, workers)?;
            }
        }
        Ok(if listing.schedules.is_empty() { IDLE_INTERVAL } else { POLL_INTERVAL })
    }

    fn cancel(&mut self) {
        for slot in self.slots.values() {
            slot.control.cancel();
        }
    }
}

impl Scheduler {
    fn start(&mut self, schedule: &Schedule, workers: &mut Workers<Definition>) -> Result<()> {
        let name = schedule.name.clone();
        let slot = self.slots.entry(name.clone()).or_insert_with(|| Arc::new(Slot::new(&name))).clone();
        slot.control.reset();
        let host = self.host.clone();
        workers.start(&schedule.name, schedule.definition.clone(), move || slot.run(&host, &name))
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
