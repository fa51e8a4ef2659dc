//! Polls the cluster's schedules, and starts a thread for each that is due on this host.

use crate::control::Control;
use crate::run;
use crate::store::Listing;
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
}

/// Runs schedules until `should_stop`. It waits for the cluster, and for a server key, as long as that takes.
pub fn serve(host: Host, should_stop: impl Fn() -> bool) {
    tracing::info!("running the backup schedules of the cluster as node {}", host.name);
    let mut scheduler = Scheduler { host: Arc::new(host), leader: None, slots: BTreeMap::new() };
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
        self.leader = Some(leader);

        for (name, slot) in &self.slots {
            let is_current =
                |started: &Definition| listing.find(name).is_some_and(|now| started.is_same_work(&now.definition));
            if slot.run.as_ref().is_some_and(|(_, started)| !is_current(started)) {
                slot.control.cancel();
            }
            let idle = listing
                .find(name)
                .filter(|schedule| schedule.runs.last.as_ref().is_some_and(|last| last.ended.is_some()));
            slot.control.set_next_due(
                idle.and_then(|schedule| schedule.due_time(listing.now)).is_some_and(|time| time <= listing.now),
            );
        }
        self.slots.retain(|name, slot| slot.run.is_some() || listing.find(name).is_some());

        let mut due =
            Vec::from_iter(listing.schedules.iter().filter(|schedule| !schedule.is_running).filter_map(|schedule| {
                Some((schedule.start_time(&self.host.name, listing.now).filter(|time| *time <= listing.now)?, schedule))
            }));
        due.sort_by_key(|(time, _)| *time);
        for (_, schedule) in due {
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
