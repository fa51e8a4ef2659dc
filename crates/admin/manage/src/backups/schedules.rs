//! The cluster's backup schedules. The hosts' schedulers run them, so these calls only change what the cluster stores.

use super::Backups;
use crate::{ErrorKind, Observer, Result};
use backup_schedule::{Definition, Schedule};
use backup_scheduler::store::{self, Listing};
use backup_scheduler::{Host, serve};
use backup_volumes::paths;
use session::leader::Leader;
use session::link::Link;
use session::{ensure_as, error_as};
use std::path::Path;
use std::time::{Duration, Instant};
use types::InodeId;
use types::plural;
use volume_admin::volumes::{self, VolumeFile};
use wire::names::FileKind;

const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// Within this time, some host starts a run that is due.
const START_TIMEOUT: Duration = Duration::from_secs(60);

/// The name of a backup schedule.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct ScheduleName([u8; store::NAME_MAX]);

impl ScheduleName {
    pub fn as_str(&self) -> &str {
        str::from_utf8(&self.0).unwrap_or_default().trim_end_matches('\0')
    }

    /// Parses a volume's setting, in which `none` stands for no schedule.
    pub fn parse_setting(text: &str) -> Result<Option<ScheduleName>> {
        (text != store::NO_SCHEDULE).then(|| text.parse()).transpose()
    }
}

impl std::str::FromStr for ScheduleName {
    type Err = crate::Error;

    fn from_str(name: &str) -> Result<ScheduleName> {
        store::check_name(name)?;
        Ok(ScheduleName(std::array::from_fn(|index| name.as_bytes().get(index).copied().unwrap_or(0))))
    }
}

impl std::fmt::Debug for ScheduleName {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.as_str().fmt(f)
    }
}

/// Returns the schedules that select a volume by its present name only.
pub(crate) fn lost_by_rename(link: &mut Link, file: &VolumeFile, new_name: &str) -> anyhow::Result<Vec<String>> {
    let assigned = volumes::backups::schedule(link, file.ino)?;
    let is_lost = |Schedule { name, definition, .. }: &Schedule| {
        definition.selects(&file.name) && !definition.selects(new_name) && assigned.as_ref() != Some(name)
    };
    let listing = Listing::read(&mut Leader::of(link)?)?;
    Ok(listing.schedules.into_iter().filter(is_lost).map(|schedule| schedule.name).collect())
}

/// Warns of the schedules that cannot back up a directory while one of these paths below it has snapshots. A scoped key is told
/// nothing.
pub(crate) fn warn_of_snapshots_below(link: &mut Link, paths: &[&str], observer: &dyn Observer) {
    let mut directories = Vec::from_iter(paths.iter().filter_map(|path| paths::normalize(path).ok()));
    directories.retain(|path| {
        paths::parents(path).next().is_some()
            && transfer::path::attributes(link, path).is_ok_and(|attr| attr.kind == FileKind::Dir)
    });
    if directories.is_empty() {
        return;
    }
    let Ok(listing) = Leader::of(link).and_then(|mut leader| Listing::read(&mut leader)) else { return };
    for path in &directories {
        for Schedule { name, definition, .. } in &listing.schedules {
            if let Some(parent) = paths::parents(path).find(|parent| definition.selects(parent)) {
                observer.warn(&format!(
                    "backup schedule `{name}` fails while `{path}` has snapshots, because it backs up `{parent}` as a whole; \
                     take the snapshots of `{parent}` instead, or let the schedule name `{parent}/*`"
                ));
            }
        }
    }
}

impl Backups<'_> {
    /// It needs a key that may monitor the cluster.
    pub fn schedules(&self) -> Result<Listing> {
        Ok(Listing::read(&mut Leader::open(&self.0.at)?)?)
    }

    /// `change` gets each schedule of a target, and the leader's next second.
    pub(super) fn change_schedules_of(
        &self,
        target: &str,
        change: impl Fn(&Schedule, u64) -> Option<Definition>,
    ) -> Result<()> {
        let listing = self.schedules()?;
        let affected =
            listing.schedules.iter().filter(|old| old.definition.target == target && change(old, 0).is_some());
        affected.into_iter().try_for_each(|Schedule { name, .. }| {
            let apply =
                |now: &Listing| now.get(name).map(|old| change(old, now.now + 1).unwrap_or(old.definition.clone()));
            self.0.with_link(|link| store::update(link, name, apply).map(drop))
        })
    }

    /// Returns the volumes that a schedule selects now.
    pub fn scheduled_volumes(&self, schedule: &Schedule) -> Result<Vec<String>> {
        let selected = self.0.with_link(|link| store::selected_volumes(link, &schedule.name, &schedule.definition))?;
        Ok(selected.into_iter().map(|(name, _)| name).collect())
    }

    /// Returns the paths of the directories that a schedule selects now.
    pub fn scheduled_directories(&self, schedule: &Schedule) -> Result<Vec<String>> {
        let selected =
            self.0.with_link(|link| store::selected_directories(link, &schedule.name, &schedule.definition))?;
        Ok(selected.into_iter().map(|(path, _)| path).collect())
    }

    /// A run in progress stops. The schedule's backups stay, and no longer expire.
    pub fn remove_schedule(&self, name: &str) -> Result<()> {
        self.0.require_server_key()?;
        self.0.with_link(|link| {
            store::remove(link, name)?;
            if let count @ 1.. = store::selected_volumes(link, name, &Definition::default())?.len() {
                self.0.observer().warn(&format!(
                    "{} schedule `{name}`; backups resume only if it is added again",
                    plural::phrase(count, "volume still names", "volumes still name")
                ));
            }
            Ok(())
        })
    }

    /// A run in progress stops, and continues when the schedule is resumed.
    pub fn pause_schedule(&self, name: &str, is_paused: bool) -> Result<()> {
        self.0.require_server_key()?;
        let change = |listing: &Listing| {
            let old = listing.get(name)?.definition.clone();
            Ok(Definition {
                is_paused,
                since: if old.is_paused && !is_paused { listing.now } else { old.since },
                ..old
            })
        };
        self.0.with_link(|link| store::update(link, name, change).map(drop))
    }

    /// Makes a run due at once. Returns the time that its backups will not be older than, for [`Self::wait_for_schedule`].
    pub fn request_run(&self, name: &str) -> Result<u64> {
        self.0.require_server_key()?;
        let change = |listing: &Listing| {
            let schedule = listing.get(name)?;
            let old = schedule.definition.clone();
            ensure_as!(
                InvalidInput,
                !schedule.is_held(),
                "backup schedule `{name}` cannot run: {}",
                super::advice_on_hold(name)
            );
            ensure_as!(
                InvalidInput,
                !old.is_paused,
                "backup schedule `{name}` is paused; run `pstorage backup schedule resume {name}` first"
            );
            // A backup from earlier in this second may lack the latest writes.
            Ok(Definition { requested: listing.now + 1, ..old })
        };
        self.0.with_link(|link| Ok(store::update(link, name, change)?.requested))
    }

    /// Waits until everything that a schedule selects has a backup from `time` or later. Fails if a run after that time fails.
    pub fn wait_for_schedule(&self, name: &str, time: u64) -> Result<Schedule> {
        let (observer, mut leader) = (self.0.observer(), Leader::open(&self.0.at)?);
        let (mut last_seen_running, mut seen_host, mut activity) = (Instant::now(), String::new(), String::new());
        loop {
            observer.check_cancelled()?;
            let schedule = Listing::read(&mut leader)?.get(name)?.clone();
            let (runs, last) = (&schedule.runs, schedule.runs.last.clone().unwrap_or_default());
            if runs.complete >= Some(time) {
                return Ok(schedule);
            }
            if schedule.is_running || std::mem::replace(&mut seen_host, last.host.clone()) != last.host {
                last_seen_running = Instant::now();
            }
            // Another host may be able to use the target, and tries within a few seconds.
            let is_final = runs.failed_hosts.is_empty() || last_seen_running.elapsed() > Duration::from_secs(3);
            let has_failed = last.started >= time && last.ended.is_some() && runs.failures > 0;
            if let Some(failure) = runs.failed.first().filter(|_| has_failed && is_final) {
                return Err(ErrorKind::Other
                    .error(format!("backup schedule `{name}` has failed on {}: {failure}", last.host))
                    .into());
            }
            ensure_as!(Cancelled, !schedule.definition.is_paused, "backup schedule `{name}` has been paused");
            ensure_as!(
                TimedOut,
                last_seen_running.elapsed() < START_TIMEOUT,
                "no host has started backup schedule `{name}`; {}",
                super::NO_SCHEDULER_ADVICE
            );
            if let Some(progress) =
                last.progress.filter(|progress| schedule.is_running && progress.activity != activity)
            {
                activity = progress.activity;
                observer.status(&format!(
                    "{}: {}",
                    terminal::escape::text(&last.host),
                    terminal::escape::text(&activity)
                ));
            }
            std::thread::sleep(POLL_INTERVAL);
        }
    }

    /// Runs the cluster's schedules on this host until `should_stop`. `save_metadata` writes a backup of the metadata to a file.
    pub fn run_scheduler(
        &self,
        save_metadata: impl Fn(&Path) -> anyhow::Result<()> + Send + Sync + 'static,
        should_stop: impl Fn() -> bool,
    ) -> Result<()> {
        let name = session::node::name(&self.0.at)?;
        if let Err(e) = backup_volumes::serve_directories(&self.0.at) {
            self.0.observer().warn(&format!("this host's dashboard cannot use backup targets in directories: {e:#}"));
        }
        serve(Host { name, source: self.source(), save_metadata: Box::new(save_metadata) }, should_stop);
        Ok(())
    }
}

/// Makes a volume name a schedule, or none. A key that may not see the schedules can name any.
pub(crate) fn assign(link: &mut Link, ino: InodeId, schedule: Option<ScheduleName>) -> anyhow::Result<()> {
    let name = schedule.as_ref().map(ScheduleName::as_str);
    if let Some(name) = name.filter(|_| link.at.name().and_then(session::monitor::check_monitor).is_ok()) {
        // The volume exists, so the kind must not be `NotFound`.
        Listing::read(&mut Leader::of(link)?)?.get(name).map_err(|e| error_as!(InvalidInput, "{e:#}"))?;
    }
    volumes::backups::set_schedule(link, ino, name)
}
