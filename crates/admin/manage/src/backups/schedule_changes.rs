//! Adds and changes backup schedules, and tells beforehand which backups a change deletes or ends.

use super::{Backup, Backups, METADATA, Retention, Targets, names_in};
use crate::{ErrorKind, Observer, Result};
use backup_schedule::{Definition, MINIMUM_AGE_LEVEL, READ_BACK_LEVEL, default_minimum_age};
use backup_scheduler::store::{self, Listing, Selected};
use backup_volumes::paths;
use session::leader::Leader;
use session::link::Link;
use session::{ensure_as, error_as};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};
use types::plural;
use volume_admin::volumes;
use wire::file_snapshots::GROUP_MAX;

const DAY: u64 = 86_400;
/// In seconds since 1970. Weekly backups are due on Sundays.
const FIRST_SUNDAY: u64 = 3 * DAY;
/// A script waits so long for the list of the target's backups. A schedule must be changeable while its target is down.
const LISTING_TIMEOUT: Duration = Duration::from_secs(15);
const NAMES_SHOWN: usize = 10;

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ScheduleOptions {
    /// The default is the only target.
    pub target: Option<String>,
    /// In whole seconds, up to a year.
    pub interval: Duration,
    /// The time after midnight UTC at which a backup is due. The others follow at the interval.
    pub time_of_day: Duration,
    /// `None` never deletes a backup, and so needs no right to delete.
    pub retention: Option<Retention>,
    /// No backup expires before it has this age. With `None`, a schedule that has a policy keeps its value, and any other gets
    /// [`default_minimum_age`].
    pub minimum_age: Option<Duration>,
    /// Volume names in which `*` stands for any text. A volume can also name the schedule in its settings. A pattern that starts
    /// with `/` selects directories, and may have a `*` in its last name.
    pub volumes: Vec<String>,
    pub exclude: Vec<String>,
    /// All volumes go into one backup, at one instant.
    pub is_together: bool,
    /// The cluster's metadata is backed up too.
    pub has_metadata: bool,
    /// The most bytes per second that a run reads.
    pub rate: Option<u64>,
    /// The percentage of the target's data that each weekly check downloads, in addition to the new data. With 0, it downloads none.
    pub read_back: u8,
}

/// The effect of setting a schedule.
#[derive(Clone, Debug)]
pub struct ScheduleChange {
    /// The volumes that the schedule selects afterwards.
    pub volumes: Vec<String>,
    pub directories: Vec<String>,
    /// In seconds.
    pub minimum_age: u64,
    /// What the schedule has selected until now, but no longer does. Those backups stay.
    pub deselected: Vec<String>,
    /// The new exclusions within the directories of a schedule that exists. Its complete backups then expire in turn.
    pub added_exclusions: Vec<String>,
    /// The backups that expire only because of the change, at once or at their minimum age. It is empty if
    /// [`Backups::set_schedule`] could not list the target, which causes a warning.
    pub expiring: Vec<Backup>,
}

/// A schedule before and after a change.
struct Plan<'a> {
    name: &'a str,
    old: Option<(Definition, Selected)>,
    new: Definition,
    selected: Selected,
    /// The leader's time.
    now: u64,
}

impl ScheduleOptions {
    /// The result has no target, and only the minimum age that is given.
    fn definition(&self) -> Result<Definition> {
        let ScheduleOptions { retention, is_together, has_metadata, rate, .. } = *self;
        let (interval, time_of_day) = (self.interval.as_secs(), self.time_of_day.as_secs());
        ensure_as!(
            InvalidInput,
            time_of_day == 0 || time_of_day < DAY && (DAY.is_multiple_of(interval) || interval.is_multiple_of(DAY)),
            "a time of day must be before 24:00, and needs an interval of whole days or one that divides a day"
        );
        let minimum_age = self.minimum_age.unwrap_or_default().as_secs();
        ensure_as!(
            InvalidInput,
            retention.is_some() || minimum_age == 0,
            "a minimum age needs a retention policy; without one, no backup expires"
        );
        let first_day = if interval.is_multiple_of(7 * DAY) { FIRST_SUNDAY } else { 0 };
        let definition = Definition {
            interval,
            offset: (first_day + time_of_day).checked_rem(interval).unwrap_or(0),
            retention,
            minimum_age,
            volumes: self.volumes.iter().map(|pattern| tidy(pattern)).collect(),
            exclude: self.exclude.iter().map(|pattern| tidy(pattern)).collect(),
            is_together,
            has_metadata,
            rate: rate.filter(|rate| *rate > 0),
            read_back: self.read_back,
            ..Definition::default()
        };
        definition.check().map_err(|e| error_as!(InvalidInput, "{e}"))?;
        Ok(definition)
    }
}

/// Removes the trailing slash that a shell's completion adds. The check of the definition reports an invalid path.
fn tidy(pattern: &str) -> String {
    paths::normalize(pattern).unwrap_or_else(|_| pattern.into())
}

/// Returns the minimum age of a schedule for which none is given.
fn inherited_minimum_age(link: &mut Link, old: Option<&Definition>, new: &Definition) -> anyhow::Result<u64> {
    let Some(policy) = &new.retention else { return Ok(0) };
    // A policy with a count has needed no minimum age, so its value of 0 says nothing about the new policy.
    let has_choice = |old: &&Definition| {
        old.retention.as_ref().is_some_and(|policy| old.minimum_age > 0 || default_minimum_age(policy) > 0)
    };
    if let Some(old) = old.filter(has_choice) {
        return Ok(old.minimum_age);
    }
    match require_minimum_age(link) {
        Err(e) if ErrorKind::of(&e) == ErrorKind::Unsupported => Ok(0),
        result => result.map(|()| default_minimum_age(policy)),
    }
}

fn require_minimum_age(link: &mut Link) -> anyhow::Result<()> {
    volumes::require_level(link, MINIMUM_AGE_LEVEL, "a minimum age for a schedule's backups")
}

impl<'a> Plan<'a> {
    fn read(
        link: &mut Link,
        name: &'a str,
        mut new: Definition,
        options: &ScheduleOptions,
    ) -> anyhow::Result<Plan<'a>> {
        let listing = Listing::read(&mut Leader::of(link)?)?;
        let old = listing.find(name).map(|old| &old.definition);
        if options.minimum_age.is_none() {
            new.minimum_age = inherited_minimum_age(link, old, &new)?;
        } else if new.minimum_age > 0 {
            require_minimum_age(link)?;
        }
        if new.read_back > 0 {
            volumes::require_level(link, READ_BACK_LEVEL, "a schedule that reads its backups back")?;
        }
        let selected = Selected::read(link, name, &new)?;
        for (count, noun) in [(selected.volumes.len(), "volumes"), (selected.directories.len(), "directories")] {
            ensure_as!(
                InvalidInput,
                !new.is_together || count <= GROUP_MAX,
                "the schedule selects {count} {noun}, but at most {GROUP_MAX} can be backed up at one instant; use several schedules"
            );
        }
        let old = old.map(|old| Selected::read(link, name, old).map(|selected| (old.clone(), selected))).transpose()?;
        Ok(Plan { name, old, new, selected, now: listing.now })
    }

    /// Warns of the parts of the patterns that suggest more than the schedule backs up.
    fn warn_of_gaps(&self, link: &mut Link, observer: &dyn Observer) -> anyhow::Result<()> {
        let names = self.selected.names();
        // The callers have their own advice for a schedule that selects nothing at all.
        for pattern in self.new.unused_patterns(&names).into_iter().filter(|_| !names.is_empty()) {
            observer.warn(&format!("`{pattern}` selects nothing yet"));
        }
        let wildcards = self.new.directories().filter(|pattern| pattern.ends_with("/*"));
        for (parent, _) in wildcards.filter_map(|pattern| pattern.rsplit_once('/')) {
            if paths::has_files(link, parent)? {
                observer.warn(&format!(
                    "`{parent}/*` selects only directories, so the files directly in `{parent}/` are not backed up"
                ));
            }
        }
        Ok(())
    }

    /// Even a new schedule can delete backups, because it continues those of a removed schedule with its name.
    fn may_delete_more(&self) -> bool {
        self.new.retention.is_some() && self.old.as_ref().is_none_or(|(old, _)| !old.has_same_retention(&self.new))
    }

    /// `all` has the backups in the schedule's new target.
    fn change(&self, all: &[Backup]) -> ScheduleChange {
        let old = self.old.as_ref().filter(|(old, _)| old.target == self.new.target);
        let mut expiring = BTreeSet::new();
        // At the second time, every backup has passed the minimum age.
        for now in [self.now, u64::MAX] {
            let anyway = old.into_iter().flat_map(|(old, selected)| selected.expired(self.name, old, all, now));
            let anyway = BTreeSet::from_iter(anyway.map(|backup| backup.id));
            let expired = self.selected.expired(self.name, &self.new, all, now);
            expiring.extend(expired.iter().map(|backup| backup.id).filter(|id| !anyway.contains(id)));
        }
        let sources = |definition: &Definition, selected: &Selected| {
            let metadata = definition.has_metadata.then_some(METADATA);
            BTreeSet::from_iter(selected.names().into_iter().chain(metadata).map(String::from))
        };
        let before = self.old.as_ref().map(|(old, selected)| sources(old, selected)).unwrap_or_default();
        let is_added = |path: &&str| old.is_some_and(|(old, _)| !old.exclude.iter().any(|known| known == path));
        ScheduleChange {
            added_exclusions: self.new.excluded_paths().filter(is_added).map(String::from).collect(),
            volumes: self.selected.volumes.iter().map(|(name, _)| name.clone()).collect(),
            directories: self.selected.directories.iter().map(|(path, _)| path.clone()).collect(),
            minimum_age: self.new.minimum_age,
            deselected: before.difference(&sources(&self.new, &self.selected)).cloned().collect(),
            expiring: all.iter().filter(|backup| expiring.contains(&backup.id)).cloned().collect(),
        }
    }

    /// Returns the definition to store, given the schedules at that moment.
    fn merge(&self, listing: &Listing) -> Definition {
        let old = listing.find(self.name).map(|old| &old.definition);
        let kept = old.filter(|old| old.target == self.new.target);
        let (since, repository_since) =
            kept.map_or((listing.now, listing.now + 1), |old| (old.since, old.repository_since));
        let is_paused = old.is_some_and(|old| old.is_paused);
        let new = Definition { since, repository_since, is_paused, ..self.new.clone() };
        // A tool that sets the same schedule again and again must not cause a run each time.
        let requested = old.filter(|old| old.is_same_work(&new)).map_or(listing.now + 1, |old| old.requested);
        Definition { requested, ..new }
    }
}

fn enumerate<'a>(names: impl Iterator<Item = &'a str>) -> String {
    let describe = |name: &str| match name {
        METADATA => "the metadata".into(),
        _ => format!("`{}`", terminal::escape::text(name)),
    };
    let all = Vec::from_iter(BTreeSet::from_iter(names).into_iter().map(describe));
    match all.len().saturating_sub(NAMES_SHOWN) {
        0 => all.join(", "),
        more => format!("{} and {more} more", all[..NAMES_SHOWN].join(", ")),
    }
}

impl ScheduleChange {
    /// Describes what the user may not have intended.
    pub fn warnings(&self, name: &str) -> Vec<String> {
        let mut all = Vec::new();
        if !self.deselected.is_empty() {
            all.push(format!(
                "schedule `{name}` exists, and this change ends its backups of {}. The earlier backups stay",
                enumerate(self.deselected.iter().map(String::as_str))
            ));
        }
        if !self.added_exclusions.is_empty() {
            all.push(format!(
                "with this change, the backups of schedule `{name}` lack {}. The earlier ones expire as usual",
                enumerate(self.added_exclusions.iter().map(String::as_str))
            ));
        }
        if let Some((first, last)) = self.expiring.first().zip(self.expiring.last()) {
            let amount = match self.expiring.len() {
                1 => format!("1 backup from {:.0}", first.time),
                count => format!("{} from {:.0} to {:.0}", plural::count(count, "backup"), first.time, last.time),
            };
            let names = enumerate(self.expiring.iter().flat_map(names_in));
            all.push(format!("with this change, schedule `{name}` deletes {amount}, of {names}"));
        }
        all
    }
}

/// Cancels the requests to a target at a deadline.
struct WithDeadline {
    observer: Arc<dyn Observer>,
    deadline: Instant,
}

impl Observer for WithDeadline {
    fn warn(&self, message: &str) {
        self.observer.warn(message);
    }

    fn note(&self, message: &str) {
        self.observer.note(message);
    }

    fn is_cancelled(&self) -> bool {
        Instant::now() >= self.deadline || self.observer.is_cancelled()
    }
}

impl Backups<'_> {
    /// Returns what [`Self::set_schedule`] would do, and changes nothing.
    pub fn preview_schedule(&self, name: &str, options: &ScheduleOptions) -> Result<ScheduleChange> {
        store::check_name(name)?;
        let (definition, targets) = (options.definition()?, self.targets());
        let target = targets.resolve(options.target.as_deref())?;
        let plan = self.plan(name, Definition { target, ..definition }, options)?;
        if !plan.may_delete_more() {
            return Ok(plan.change(&[]));
        }
        let target = match targets.open_shared(&plan.new.target, None) {
            // Setting the schedule would copy this host's target into the cluster.
            Err(e) if ErrorKind::of(&e) == ErrorKind::NotFound => targets.open(Some(&plan.new.target)),
            result => result,
        };
        Ok(plan.change(&target?.list_for_retention()?))
    }

    /// Adds a schedule, or replaces its options. Its first run is due at once.
    ///
    /// The observer gets a warning and has to confirm if the change deletes backups, or ends those of a volume.
    pub fn set_schedule(&self, name: &str, options: &ScheduleOptions) -> Result<ScheduleChange> {
        store::check_name(name)?;
        let (definition, observer) = (options.definition()?, self.0.observer());
        let target = self.targets().share(options.target.as_deref())?;
        let plan = self.plan(name, Definition { target, ..definition }, options)?;
        let listed = if plan.may_delete_more() { self.list_for_change(&plan.new.target) } else { Ok(Vec::new()) };
        let change = plan.change(listed.as_deref().unwrap_or_default());
        let mut warnings = change.warnings(name);
        warnings
            .extend(listed.err().map(|e| format!("cannot tell which backups schedule `{name}` will delete: {e:#}")));
        if !warnings.is_empty() {
            warnings.iter().for_each(|warning| observer.warn(warning));
            observer.confirm(&format!("Set schedule `{name}`?"))?;
        }
        self.0.with_link(|link| store::update(link, name, |listing| Ok(plan.merge(listing))))?;
        Ok(change)
    }

    fn plan<'a>(&self, name: &'a str, new: Definition, options: &ScheduleOptions) -> Result<Plan<'a>> {
        self.0.with_link(|link| {
            let plan = Plan::read(link, name, new, options)?;
            plan.warn_of_gaps(link, self.0.observer())?;
            Ok(plan)
        })
    }

    fn list_for_change(&self, target: &str) -> anyhow::Result<Vec<Backup>> {
        let mut observer = self.0.observer.clone();
        if !observer.can_ask() {
            observer = Arc::new(WithDeadline { observer, deadline: Instant::now() + LISTING_TIMEOUT });
        }
        Targets::new(&self.0.at, observer).open_shared(target, None)?.list_for_retention()
    }
}
