//! One run of a schedule. This thread holds the schedule's lock and records the progress, while another does the work.

use crate::control::Control;
use crate::service::Host;
use crate::store::{self, Listing, Selected};
use crate::work::{Clock, OpenTarget, Work};
use anyhow::{Result, anyhow};
use backup_schedule::{Outcome, Runs, Schedule};
use backup_volumes::{Backup, Depth, METADATA, Series, Target};
use session::error::ErrorKind;
use session::leader::Leader;
use session::link::{CONNECT_TIMEOUT, Link};
use session::observer::Observer;
use std::sync::Arc;
use std::time::{Duration, Instant};
use types::InodeId;
use types::plural;
use volume_admin::volumes;
use wire::volume::VolumeEvent;
use wire::volume::backups::{BackupEvent, RUNNER_BYTE};

const POLL_INTERVAL: Duration = Duration::from_millis(50);
const FIRST_PROGRESS_DELAY: Duration = Duration::from_secs(1);
/// Each record of the progress is a commit.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);
/// Pruning waits at most this long for the backups of other schedules, which are due at the same times.
const PRUNE_WAIT_MAX: Duration = Duration::from_secs(600);
/// A target that is too busy for pruning is reported after this many seconds.
const PRUNE_POSTPONEMENT_MAX: u64 = 7 * 86_400;

/// Runs a schedule, unless another host is running it or just has. `target` stays open for the next run.
pub(crate) fn try_run(host: &Host, name: &str, control: &Arc<Control>, target: &mut Option<OpenTarget>) -> Result<()> {
    let mut link = Link::open_gateway(&host.source.at, CONNECT_TIMEOUT, &format!("backup schedule {name}"))?;
    let Some(ino) = store::find(&mut link, name)? else { return Ok(()) };
    // A request that waits also makes the leader end the session of a holder that has disconnected.
    if volumes::lock(&mut link, ino, RUNNER_BYTE..RUNNER_BYTE + 1, volumes::RELEASE_TIMEOUT)?.is_err() {
        return Ok(());
    }
    let listing = Listing::read(&mut Leader::of(&link)?)?;
    let clock = Clock::new(listing.now);
    let is_due =
        |schedule: &&Schedule| schedule.start_time(&host.name, listing.now).is_some_and(|time| time <= listing.now);
    let Some(schedule) = listing.find(name).filter(is_due) else { return Ok(()) };
    // A schedule that has been removed and added again has another lock.
    if store::find(&mut link, name)? != Some(ino) {
        return Ok(());
    }
    let mut run = Run { link, ino, schedule, runs: schedule.runs.clone(), control, clock };
    let result = run.back_up(host, target).and_then(|is_full| match target {
        Some(open) => run.maintain(&open.target, is_full),
        None => Ok(()),
    });
    target.iter().for_each(|open| open.target.release_memory());
    match result {
        // The schedule has been removed.
        Err(e) if ErrorKind::of(&e) == ErrorKind::NotFound => Ok(()),
        result => result.and_then(|()| run.link.close()),
    }
}

struct Run<'a> {
    link: Link,
    ino: InodeId,
    /// As it was when the run started.
    schedule: &'a Schedule,
    runs: Runs,
    control: &'a Arc<Control>,
    clock: Clock,
}

impl Run<'_> {
    /// Returns whether the target is full.
    fn back_up(&mut self, host: &Host, target: &mut Option<OpenTarget>) -> Result<bool> {
        let was_failing = !self.runs.failed.is_empty();
        self.runs.start(&host.name, self.clock.now());
        self.save()?;
        if let Some(cause) = self.runs.failed.first().filter(|_| !was_failing).map(ToString::to_string) {
            self.link.report(VolumeEvent::Backup(BackupEvent::ScheduleFailed {
                schedule: self.schedule.name.clone(),
                cause,
            }));
        }
        self.control.count(|totals| totals.volumes = self.runs.last.as_ref().map_or(0, |last| last.totals.volumes));
        let work = Work { host, schedule: self.schedule, control: self.control, clock: self.clock };
        let done = self.supervise(|| work.run(target))?;
        self.report(&done.outcome);
        self.runs.set_progress(None, self.control.current().1);
        self.runs.finish(done.outcome, self.clock.now());
        done.unmatched.into_iter().for_each(|patterns| self.runs.unmatched = patterns);
        done.deleted.into_iter().for_each(|result| self.runs.maintenance.on_deleted(result));
        self.save().map(|()| done.is_full)
    }

    /// Logs the result. The cluster's event log gets only the changes between success and failure.
    fn report(&mut self, outcome: &Outcome) {
        let (schedule, was_failing) = (self.schedule.name.clone(), !self.runs.failed.is_empty());
        let cause = match outcome {
            Outcome::Stopped => return self.control.note("stopped before it was complete"),
            Outcome::Complete(_) => {
                let totals = self.control.current().1;
                let noun = plural::select(totals.created, "backup", "backups");
                self.control.note(&format!("created {} {noun}, and deleted {}", totals.created, totals.expired));
                if was_failing {
                    self.link.report(VolumeEvent::Backup(BackupEvent::ScheduleRecovered { schedule }));
                }
                return;
            }
            Outcome::Failed(all) => all.first().map(ToString::to_string).unwrap_or_default(),
            Outcome::Unusable(cause) => {
                self.control.warn(cause);
                cause.clone()
            }
        };
        if !was_failing {
            self.link.report(VolumeEvent::Backup(BackupEvent::ScheduleFailed { schedule, cause }));
        }
    }

    /// Each attempt is recorded before it starts, so that one which crashes the process is not repeated after every backup.
    fn maintain(&mut self, target: &Target, is_full: bool) -> Result<()> {
        let definition = &self.schedule.definition;
        let has_recovered = !self.schedule.runs.failed.is_empty() && self.runs.failed.is_empty();
        let is_prune_due = self.runs.maintenance.is_prune_due(is_full, self.clock.now())
            || self.runs.maintenance.is_prune_worth_retrying(has_recovered, definition.requested);
        if definition.retention.is_some() && is_prune_due {
            self.prune(target)?;
        }
        let (maintenance, now) = (&self.runs.maintenance, self.clock.now());
        let is_verify_due = maintenance.is_verify_due(definition.verify_requested, now)
            || maintenance.is_read_back_due(definition.read_back, now);
        if is_verify_due && !self.control.is_cancelled() {
            self.verify(target)?;
        }
        Ok(())
    }

    fn prune(&mut self, target: &Target) -> Result<()> {
        let (definition, now) = (&self.schedule.definition, self.clock.now());
        let before = std::mem::replace(&mut self.runs.maintenance.pruned, now);
        self.save()?;
        self.control.begin(format!("pruning target {}", target.name()));
        let (control, deadline) = (self.control, Instant::now() + PRUNE_WAIT_MAX);
        let result = self.supervise(|| target.prune_unless(&|| control.is_next_due() || Instant::now() >= deadline))?;
        let waited = now.saturating_sub(before.max(definition.since));
        if result.as_ref().is_err_and(|error| is_prune_postponed(ErrorKind::of(error), waited)) {
            self.runs.maintenance.pruned = before;
        } else {
            self.runs.maintenance.on_pruned(result.map(drop).map_err(|e| format!("{e:#}")), now);
        }
        self.save_without_progress()
    }

    fn verify(&mut self, target: &Target) -> Result<()> {
        let (control, now, before) = (self.control, self.clock.now(), self.runs.maintenance.clone());
        let share = self.runs.maintenance.start_verifying(self.schedule.definition.read_back, now);
        self.save()?;
        self.control.begin(format!("verifying target {}", target.name()));
        let verify = || match share {
            None => Ok((target.verify(Depth::Structure)?, Vec::new())),
            Some(percent) => {
                let report = target.verify_until(Depth::Share(percent), &|| control.is_next_due())?;
                anyhow::Ok((report, target.list_with_proofs()?))
            }
        };
        match self.supervise(verify)? {
            Ok((report, all)) => {
                self.record_proofs(&all, report.packs_postponed > 0)?;
                let (objects, backups) = (report.damaged_objects.len(), report.unrestorable.len());
                let objects = plural::phrase(objects, "object is", "objects are");
                let backups = plural::count(backups, "backup");
                let damage = format!("{objects} damaged or missing, and {backups} cannot be restored");
                self.runs.maintenance.on_verified((!report.is_healthy()).then_some(damage), now);
            }
            Err(e) => {
                self.control.warn(&format!("cannot verify the target: {e:#}"));
                self.runs.maintenance = before;
            }
        }
        self.save_without_progress()
    }

    fn record_proofs(&mut self, all: &[Backup], is_unfinished: bool) -> Result<()> {
        let Some(state) = &mut self.runs.maintenance.read_back else { return Ok(()) };
        let Schedule { name, definition, .. } = self.schedule;
        let selected = Selected::read(&mut self.link, name, definition)?;
        let series = Series::of(all, selected.cluster, name);
        let files = selected.volumes.iter().chain(&selected.directories);
        let metadata = definition.has_metadata.then(|| series.proved(METADATA, None));
        let proofs = Vec::from_iter(files.map(|(name, ino)| series.proved(name, Some(*ino))).chain(metadata));
        state.finish(is_unfinished, &proofs);
        Ok(())
    }

    /// Does some work in another thread. If the session ends, so does the lock, and the work is cancelled.
    fn supervise<T: Send>(&mut self, work: impl FnOnce() -> T + Send) -> Result<T> {
        std::thread::scope(|scope| {
            let thread = std::thread::Builder::new().name("backup".into()).spawn_scoped(scope, work)?;
            let (mut next_record, mut result) = (Instant::now() + FIRST_PROGRESS_DELAY, Ok(()));
            while result.is_ok() && !thread.is_finished() {
                result = self.link.poll(POLL_INTERVAL);
                if result.is_ok() && Instant::now() >= next_record {
                    result = self.save_progress();
                    next_record = Instant::now() + PROGRESS_INTERVAL;
                }
            }
            result.inspect_err(|_| self.control.cancel())?;
            thread.join().map_err(|_| anyhow!("the backup thread has panicked"))
        })
    }

    fn save_progress(&mut self) -> Result<()> {
        let (progress, totals) = self.control.current();
        self.runs.set_progress(Some(progress), totals);
        self.save()
    }

    fn save_without_progress(&mut self) -> Result<()> {
        self.runs.set_progress(None, self.control.current().1);
        self.save()
    }

    fn save(&mut self) -> Result<()> {
        store::save_runs(&mut self.link, self.ino, &self.runs)
    }
}

/// Whether a failure to prune goes unreported, and counts as no attempt. `waited` is the time since the last attempt, in seconds.
fn is_prune_postponed(failure: ErrorKind, waited: u64) -> bool {
    failure == ErrorKind::Cancelled || failure == ErrorKind::Busy && waited < PRUNE_POSTPONEMENT_MAX
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_busy_target_postpones_pruning_for_at_most_a_week() {
        let week = 7 * 86_400;
        for (failure, waited, expected) in [
            (ErrorKind::Busy, week - 1, true),
            (ErrorKind::Busy, week, false),
            (ErrorKind::Cancelled, week, true),
            (ErrorKind::NoSpace, 0, false),
        ] {
            assert_eq!(is_prune_postponed(failure, waited), expected, "{failure:?} {waited}");
        }
    }
}
