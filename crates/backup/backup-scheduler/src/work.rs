//! The work of one run: it backs up what is due, and deletes the schedule's expired backups.

use crate::control::Control;
use crate::service::Host;
use crate::store::{self, Selected};
use anyhow::Result;
use backup_schedule::{Candidate, Failure, Outcome, Schedule, groups};
use backup_volumes::{Backup, Created, METADATA, Origin, Series, Target, TargetUnavailable, Targets, paths};
use jiff::Timestamp;
use session::error::ErrorKind;
use session::link::with_link;
use session::observer::Observer;
use std::sync::Arc;
use std::time::Instant;
use types::plural;
use volume_admin::volumes;

/// Follows the metadata leader's clock, so that the clocks of the hosts do not matter.
#[derive(Clone, Copy)]
pub(crate) struct Clock {
    seconds: u64,
    read_at: Instant,
}

impl Clock {
    pub fn new(seconds: u64) -> Clock {
        Clock { seconds, read_at: Instant::now() }
    }

    pub fn now(&self) -> u64 {
        self.seconds + self.read_at.elapsed().as_secs()
    }

    fn reading(&self) -> (Timestamp, Instant) {
        (Timestamp::from_second(self.seconds.cast_signed()).unwrap_or_default(), self.read_at)
    }
}

pub(crate) struct OpenTarget {
    pub target: Target,
    /// The last backup of the previous run.
    newest: Option<Backup>,
}

pub(crate) struct Done {
    pub outcome: Outcome,
    /// The number of expired backups that have been deleted, if that was attempted.
    pub deleted: Option<Result<u32, String>>,
    /// The patterns that select nothing, if the run has got that far.
    pub unmatched: Option<Vec<String>>,
    /// The target is full, or may be.
    pub is_full: bool,
}

pub(crate) struct Work<'a> {
    pub host: &'a Host,
    pub schedule: &'a Schedule,
    pub control: &'a Arc<Control>,
    pub clock: Clock,
}

/// The results of a run's backups so far.
#[derive(Default)]
struct Results {
    created: Vec<Backup>,
    failures: Vec<Failure>,
    is_incomplete: bool,
    is_full: bool,
}

impl Results {
    fn add_failure(&mut self, group: &[String], error: &anyhow::Error) -> Failure {
        self.is_full |= backup_volumes::may_be_full(error) || error.is::<TargetUnavailable>();
        let volume = group.first().filter(|first| group.len() == 1 && *first != METADATA).cloned();
        let failure = Failure { volume, cause: format!("{error:#}") };
        self.failures.push(failure.clone());
        failure
    }

    /// `oldest` is the time of the oldest backup that counts for this run.
    fn into_outcome(self, oldest: u64) -> Outcome {
        match self.failures.is_empty() {
            true if self.is_incomplete => Outcome::Stopped,
            true => Outcome::Complete(oldest),
            false => Outcome::Failed(self.failures),
        }
    }
}

impl Work<'_> {
    /// Leaves the target open unless it has failed.
    pub fn run(&self, open: &mut Option<OpenTarget>) -> Done {
        self.try_run(open).unwrap_or_else(|e| {
            *open = None;
            let outcome =
                if self.control.is_cancelled() { Outcome::Stopped } else { Outcome::Unusable(format!("{e:#}")) };
            Done { outcome, deleted: None, unmatched: None, is_full: false }
        })
    }

    fn try_run(&self, open: &mut Option<OpenTarget>) -> Result<Done> {
        let (Schedule { name, definition, .. }, started) = (self.schedule, self.clock.now());
        self.control.begin(format!("opening target {}", definition.target));
        let selected = with_link(&self.host.source.at, |link| Selected::read(link, name, definition))?;
        let Selected { cluster, volumes, directories } = selected.clone();
        self.control.count(|totals| totals.volumes = (volumes.len() + directories.len()) as u32);
        let (mut target, mut all, earlier_requests) = self.open_and_list(open.take())?;
        target.set_rate(definition.rate);
        target.set_exclusions(definition.exclusions()?);

        let unmatched = Some(definition.unmatched(&selected.names()));
        let series = Series::of(&all, cluster, name);
        let has_failed =
            |name: &str| self.schedule.runs.failed.iter().any(|failure| failure.volume.as_deref() == Some(name));
        let candidate = |name: &str, ino| Candidate {
            name: name.into(),
            newest: series.newest(name, ino, started),
            has_failed: has_failed(name),
        };
        let metadata = Vec::from_iter(definition.has_metadata.then(|| candidate(METADATA, None)));
        let [volumes, directories] =
            [volumes, directories].map(|all| Vec::from_iter(all.iter().map(|(name, ino)| candidate(name, Some(*ino)))));
        let cutoff = definition.cutoff(started);
        let done_earlier = metadata
            .iter()
            .chain(&volumes)
            .chain(&directories)
            .filter_map(|done| done.newest)
            .filter(|time| *time >= cutoff);
        let oldest = done_earlier.min().unwrap_or(started);

        let mut results = Results::default();
        let current = directories.iter().filter(|done| done.newest.is_some_and(|time| time >= cutoff));
        results.failures.extend(current.filter_map(|done| self.lasting_failure(&series, &done.name)));
        let [volumes, directories] = [volumes, directories].map(|all| groups(all, cutoff, definition.is_together));
        for group in [groups(metadata, cutoff, false), volumes, directories].concat() {
            if self.control.is_cancelled() {
                results.is_incomplete = true;
                break;
            }
            self.control.begin(match &group[..] {
                [only] if only == METADATA => "backing up the metadata".into(),
                [only] => format!("backing up {only}"),
                all if paths::is_path(&all[0]) => format!("backing up {}", plural::count(all.len(), "directory")),
                all => format!("backing up {}", plural::count(all.len(), "volume")),
            });
            let result = self.back_up(&target, &group, &all);
            self.record(&target, &group, result, &mut results)?;
        }

        let newest = results.created.last().or(series.0.last()).cloned();
        // A backup lists the records of damage anyway, which saves a healthy target a request.
        let may_have_damage = results.created.last().is_none_or(Backup::has_seen_damage);
        all.append(&mut results.created);
        let deleted = self.delete_expired(&target, &mut all, &selected, may_have_damage);
        self.control.count(|totals| totals.requests = target.requests() - earlier_requests);
        *open = Some(OpenTarget { target, newest });
        let is_full = results.is_full;
        Ok(Done { outcome: results.into_outcome(oldest), deleted, unmatched, is_full })
    }

    /// An incomplete backup is not repeated before the next one is due, because that would rarely help. Until then, every run
    /// fails for its directory.
    fn lasting_failure(&self, series: &Series, path: &str) -> Option<Failure> {
        let newest = series.0.iter().rfind(|backup| backup.directories.iter().any(|own| own.path == path))?;
        let id = backup_volumes::short_id(newest.id);
        let known = self.schedule.runs.failed.iter().find(|failure| failure.volume.as_deref() == Some(path));
        backup_volumes::is_incomplete(newest, path).then(|| {
            known.cloned().unwrap_or_else(|| Failure {
                volume: Some(path.into()),
                cause: format!(
                    "backup {id} is incomplete; the log of the scheduler on {} names the files",
                    newest.hostname
                ),
            })
        })
    }

    /// Also returns the target's backups, and the number of its requests that belong to earlier runs.
    fn open_and_list(&self, open: Option<OpenTarget>) -> Result<(Target, Vec<Backup>, u64)> {
        let targets = Targets::new(&self.host.source.at, self.control.clone());
        let name = &self.schedule.definition.target;
        if let Some(OpenTarget { target, newest: Some(newest) }) = open {
            let earlier_requests = target.requests();
            let target = targets.open_shared(name, Some(target))?;
            let earlier_requests = if target.requests() == earlier_requests { earlier_requests } else { 0 };
            // If that backup is gone, the repository may have been replaced, and the new one has another master key.
            let all = target.list()?;
            if all.iter().any(|backup| backup.id == newest.id) {
                return Ok((target, all, earlier_requests));
            }
        }
        let target = targets.open_shared(name, None)?;
        let all = target.list()?;
        Ok((target, all, 0))
    }

    fn back_up(&self, target: &Target, group: &[String], earlier: &[Backup]) -> Result<Created> {
        let (source, names) = (&self.host.source, Vec::from_iter(group.iter().map(String::as_str)));
        let origin = Origin::Schedule { name: &self.schedule.name, earlier, clock: self.clock.reading() };
        match names[..] {
            [METADATA] => backup_volumes::create_metadata(&source.at, target, &*self.host.save_metadata, &origin),
            _ => backup_volumes::create(source, target, &names, &origin),
        }
    }

    /// Fails if the target no longer responds, so that the run does not wait for it once for each volume.
    fn record(&self, target: &Target, group: &[String], result: Result<Created>, results: &mut Results) -> Result<()> {
        let error = match result {
            Ok(created) => {
                self.control.count(|totals| {
                    totals.created += 1;
                    totals.read += created.bytes_read;
                    totals.uploaded += created.bytes_uploaded;
                });
                if let Err(error) = created.check_complete() {
                    results.add_failure(group, &error);
                }
                results.created.push(created.backup);
                return Ok(());
            }
            Err(error) => error,
        };
        match ErrorKind::of(&error) {
            // A command is about to delete or rename a volume, or has done so. The next run sees the result.
            ErrorKind::Cancelled => results.is_incomplete = true,
            ErrorKind::NotFound if self.is_any_missing(group)? => results.is_incomplete = true,
            _ if self.control.is_cancelled() => results.is_incomplete = true,
            _ => {
                self.control.warn(&results.add_failure(group, &error).to_string());
                target.list()?;
            }
        }
        Ok(())
    }

    fn is_any_missing(&self, group: &[String]) -> Result<bool> {
        with_link(&self.host.source.at, |link| {
            if paths::is_path(&group[0]) {
                let selected = store::selected_directories(link, &self.schedule.name, &self.schedule.definition)?;
                return Ok(group.iter().any(|path| selected.iter().all(|(other, _)| other != path)));
            }
            let mut names = group.iter().filter(|name| *name != METADATA);
            names.try_fold(false, |is_missing, name| Ok(is_missing || volumes::peek(link, name)?.is_none()))
        })
    }

    fn delete_expired(
        &self,
        target: &Target,
        all: &mut [Backup],
        selected: &Selected,
        may_have_damage: bool,
    ) -> Option<Result<u32, String>> {
        if self.schedule.definition.retention.is_none() {
            return Some(Ok(0));
        } else if self.control.is_cancelled() {
            return None;
        }
        self.control.begin("deleting expired backups".into());
        match self.try_delete_expired(target, all, selected, may_have_damage) {
            Ok(count) => {
                self.control.count(|totals| totals.expired = count);
                Some(Ok(count))
            }
            Err(e) if ErrorKind::of(&e) == ErrorKind::Cancelled => None,
            Err(e) => Some(Err(format!("{e:#}"))),
        }
    }

    fn try_delete_expired(
        &self,
        target: &Target,
        all: &mut [Backup],
        selected: &Selected,
        may_have_damage: bool,
    ) -> Result<u32> {
        let Schedule { name, definition, .. } = self.schedule;
        let now = self.clock.now();
        if may_have_damage {
            target.mark_unrestorable(all)?;
        }
        let old = Vec::from_iter(selected.expired(name, definition, all, now).iter().map(|backup| backup.id));
        target.delete(&old)?;
        Ok(old.len() as u32)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failure_names_a_single_volume_and_only_a_lack_of_space_asks_for_pruning() {
        for (group, kind, text, is_full) in [
            (vec!["v"], ErrorKind::NoSpace, "volume `v`: why", true),
            (vec!["/d"], ErrorKind::Busy, "directory `/d`: why", false),
            (vec!["v", "w"], ErrorKind::Other, "why", false),
            (vec![METADATA], ErrorKind::Other, "why", false),
        ] {
            let mut results = Results::default();
            let group = Vec::from_iter(group.into_iter().map(String::from));
            assert_eq!(results.add_failure(&group, &kind.error("why")).to_string(), text);
            assert_eq!(results.is_full, is_full, "{text}");
        }
    }

    #[test]
    fn a_run_that_has_skipped_a_volume_is_not_complete_and_does_not_hide_a_failure() {
        assert_eq!(Results::default().into_outcome(7), Outcome::Complete(7));
        let incomplete = || Results { is_incomplete: true, ..Results::default() };
        assert_eq!(incomplete().into_outcome(7), Outcome::Stopped);
        let mut results = incomplete();
        let failure = results.add_failure(&["v".into()], &ErrorKind::Other.error("why"));
        assert_eq!(results.into_outcome(7), Outcome::Failed(vec![failure]));
    }
}
