//! Plans and runs a restore of several volumes and directories.

use super::{Backup, Backups, Target, Wanted, is_path, restored_layout, short_id};
use crate::volumes::Settings;
use crate::{Cluster, Error, ErrorKind, Observer, Result};
use backup_volumes::{paths, restored_from};
use session::ensure_as;
use session::link::Link;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, PoisonError};
use terminal::escape;
use types::plural;
use volume_admin::budget::Estimate;
use volume_admin::budget::guard::{Accuracy, Need, Work, estimate_new_data};
use volume_admin::volumes;

/// Each restore needs over 100 MiB of memory.
pub const JOBS_MAX: usize = 16;
pub const JOBS_DEFAULT: usize = 4;

/// What has the name of the volume or directory before the restore.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Presence {
    Missing,
    /// An earlier attempt has restored it from this backup.
    Restored,
    /// It is left alone.
    Other,
}

/// One volume or directory.
#[derive(Clone, Debug)]
pub struct PlannedRestore {
    /// Its name or path in the backup.
    pub source: String,
    pub destination: String,
    pub backup: Backup,
    pub presence: Presence,
    /// The data to write. It is 0 unless the destination is missing.
    pub bytes: u64,
    /// It lies in another entry's directory, which has an older version of it. It is restored last, beside that version.
    pub is_nested: bool,
}

#[derive(Clone, Debug)]
pub struct RestorePlan {
    pub entries: Vec<PlannedRestore>,
    pub warnings: Vec<String>,
    /// `None` if the cluster's space is unknown.
    pub space: Option<Need>,
}

impl RestorePlan {
    /// Returns how many restores to run at a time. Several that reach the reserve together would all fail.
    pub fn jobs(&self, wanted: usize) -> usize {
        let fits = self.space.as_ref().is_none_or(|need| need.estimate.fits());
        if fits { wanted.min(self.missing().count()).max(1) } else { 1 }
    }

    pub fn missing(&self) -> impl Iterator<Item = &PlannedRestore> + Send {
        self.entries.iter().filter(|entry| entry.presence == Presence::Missing)
    }
}

/// Calls `work` for each item, in up to `threads` threads.
fn for_each<T>(threads: usize, items: impl Iterator<Item = T> + Send, work: impl Fn(T) + Sync) {
    let items = Mutex::new(items.fuse());
    let next = || items.lock().unwrap_or_else(PoisonError::into_inner).next();
    std::thread::scope(|scope| {
        for _ in 0..threads.clamp(1, JOBS_MAX) {
            scope.spawn(|| std::iter::from_fn(next).for_each(&work));
        }
    });
}

fn presence(link: &mut Link, destination: &str, backup: &Backup) -> anyhow::Result<Presence> {
    if is_path(destination) {
        return Ok(paths::find(link, destination)?.map_or(Presence::Missing, |_| Presence::Other));
    }
    wire::volume::check_name(destination)?;
    let Some((ino, _)) = volumes::peek(link, destination)? else { return Ok(Presence::Missing) };
    Ok(if restored_from(link, ino)? == Some(backup.id.to_string()) { Presence::Restored } else { Presence::Other })
}

/// Returns the directories that the restores would have to create above their destinations.
fn missing_parents(link: &mut Link, entries: &[PlannedRestore]) -> anyhow::Result<Vec<String>> {
    let directories = entries.iter().filter(|entry| is_path(&entry.destination) && !entry.is_nested);
    let parents = BTreeSet::from_iter(directories.flat_map(|entry| paths::parents(&entry.destination)));
    let mut missing = Vec::new();
    for parent in parents {
        if paths::find(link, parent)?.is_none() {
            missing.push(parent.to_owned());
        }
    }
    Ok(missing)
}

/// The progress of all restores.
struct Total {
    observer: Arc<dyn Observer>,
    done: AtomicU64,
    bytes: u64,
    /// Only one thread at a time asks the user.
    prompt: Mutex<()>,
}

/// The observer of one restore.
struct Part {
    total: Arc<Total>,
    done: AtomicU64,
    bytes: u64,
}

impl Part {
    fn advance_to(&self, done: u64) {
        let step = done.saturating_sub(self.done.fetch_max(done, Relaxed));
        let sum = self.total.done.fetch_add(step, Relaxed) + step;
        self.total.observer.progress("restoring", sum, self.total.bytes);
    }
}

impl Observer for Part {
    fn warn(&self, message: &str) {
        self.total.observer.warn(message);
    }

    fn note(&self, message: &str) {
        self.total.observer.note(message);
    }

    fn status(&self, message: &str) {
        self.total.observer.status(message);
    }

    fn progress(&self, _: &'static str, done: u64, _: u64) {
        self.advance_to(done.min(self.bytes));
    }

    fn confirm(&self, question: &str) -> anyhow::Result<()> {
        let _turn = self.total.prompt.lock().unwrap_or_else(PoisonError::into_inner);
        self.total.observer.confirm(question)
    }

    fn can_ask(&self) -> bool {
        self.total.observer.can_ask()
    }

    fn is_cancelled(&self) -> bool {
        self.total.observer.is_cancelled()
    }

    fn is_terminated(&self) -> bool {
        self.total.observer.is_terminated()
    }
}

impl Backups<'_> {
    /// Changes nothing. With a suffix, each destination is named `SOURCE-SUFFIX`.
    pub fn plan_restore(
        &self,
        target: &Target,
        wanted: &Wanted,
        suffix: Option<&str>,
        settings: &Settings,
    ) -> Result<RestorePlan> {
        if let Some(suffix) = suffix {
            let is_valid = wire::volume::check_name(suffix).is_ok();
            ensure_as!(InvalidInput, is_valid, "invalid suffix `{suffix}`: use letters, digits, `.`, `_` and `-`");
        }
        let destination_of = |source: &str| suffix.map_or(source.into(), |suffix| format!("{source}-{suffix}"));
        // Listing the target can take longer than a session lasts, so the session is opened afterwards.
        let mut link = None;
        let mut earlier_attempt = |source: &str| {
            let link = match &mut link {
                Some(link) => link,
                none => none.insert(Link::open(&self.0.at, session::link::CONNECT_TIMEOUT)?),
            };
            let Some((ino, _)) = volumes::peek(link, &destination_of(source))? else { return Ok(None) };
            // A volume that has been backed up since is in use, and no longer part of an interrupted restore.
            let is_in_use = session::files::xattr(link, ino, wire::volume::backups::LAST_BACKUP_XATTR)?.is_some();
            if is_in_use { Ok(None) } else { restored_from(link, ino) }
        };
        let mut chosen = target.select_several(wanted, &mut earlier_attempt)?;
        link.map_or(Ok(()), Link::close)?;
        let tops = Vec::from_iter(
            chosen.backups.keys().filter(|name| is_path(name) && !chosen.nested.contains(*name)).cloned(),
        );
        let (mut entries, parents) = self.0.with_link(|link| {
            let plan = |(source, backup): (String, Backup)| {
                let is_nested = chosen.nested.contains(&source);
                let mut destination = destination_of(&source);
                if let Some(top) = tops.iter().find(|top| is_nested && source.starts_with(&format!("{top}/"))) {
                    destination = format!("{}{}-{}", destination_of(top), &source[top.len()..], short_id(backup.id));
                    chosen.warnings.push(format!(
                        "`{source}` has a newer backup than `{top}`, which is restored as `{destination}`; put it in the place of the \
                         older version"
                    ));
                }
                let presence = presence(link, &destination, &backup)?;
                Ok(PlannedRestore { source, destination, backup, presence, bytes: 0, is_nested })
            };
            let entries = chosen.backups.into_iter().map(plan).collect::<anyhow::Result<Vec<_>>>()?;
            let parents = missing_parents(link, &entries)?;
            Ok((entries, parents))
        })?;
        for parent in parents {
            chosen.warnings.push(format!(
                "`{parent}` is not restored from a backup, so it is created for root with the mode 0755; set its owner, mode and \
                 ACL before users get access"
            ));
        }
        let attributes = measure(target, &mut entries);
        self.0.observer().check_cancelled()?;
        let estimate = self.0.with_link(|link| estimate(link, attributes, settings))?;
        let need =
            |estimate| Need { action: "the restore".into(), work: Work::Restore, accuracy: Accuracy::UpTo, estimate };
        Ok(RestorePlan { entries, warnings: chosen.warnings, space: estimate.map(need) })
    }

    /// Restores what the plan lists as missing, `jobs` at a time, and passes each to `on_result` with its error. A failure stops no other
    /// restore. The target's options must say that each restore is one of several.
    pub fn restore_several(
        &self,
        target: &Target,
        plan: &RestorePlan,
        (settings, jobs): (&Settings, usize),
        on_result: &(dyn Fn(&PlannedRestore, Option<&Error>) + Sync),
    ) -> Result<()> {
        let observer = self.0.observer();
        observer.enable_cancellation()?;
        let bytes = plan.missing().map(|entry| entry.bytes).sum();
        let total =
            Arc::new(Total { observer: self.0.observer.clone(), done: 0.into(), bytes, prompt: Mutex::new(()) });
        let restored = AtomicU64::new(0);
        let restore = |entry: &PlannedRestore| {
            let part = Arc::new(Part { total: total.clone(), done: 0.into(), bytes: entry.bytes });
            let cluster = Cluster::new(self.0.at.clone()).with_observer(part.clone());
            let result = cluster.backups().restore_entry(target, entry, settings);
            part.advance_to(entry.bytes);
            match &result {
                Ok(()) => _ = restored.fetch_add(1, Relaxed),
                Err(e) => {
                    observer.warn(&escape::text(&format!("`{}` has failed: {e:#}", entry.source)));
                }
            }
            on_result(entry, result.as_ref().err());
        };
        let outer = || plan.missing().filter(|entry| !entry.is_nested);
        for_each(plan.jobs(jobs), outer().take_while(|_| !observer.is_cancelled()), restore);
        // A nested one would create the directory that has failed, which no later attempt could then restore.
        if restored.load(Relaxed) == outer().count() as u64 {
            plan.missing().filter(|entry| entry.is_nested).take_while(|_| !observer.is_cancelled()).for_each(restore);
        }
        observer.end_progress();
        observer.check_cancelled()?;
        let (restored, count) = (restored.into_inner(), plan.missing().count() as u64);
        ensure_as!(
            Other,
            restored == count,
            "only {restored} of {} were restored without a fault; see the warnings, and repeat the command",
            plural::phrase(count, "volume or directory", "volumes and directories")
        );
        Ok(())
    }

    fn restore_entry(&self, target: &Target, entry: &PlannedRestore, settings: &Settings) -> Result<()> {
        let PlannedRestore { source, destination, backup, .. } = entry;
        if is_path(source) {
            let damage = self.restore_child(target, source, backup, destination)?.describe_damage(destination);
            return damage.map_or(Ok(()), |damage| Err(ErrorKind::Other.error(damage).into()));
        }
        let is_restored = || self.0.with_link(|link| presence(link, destination, backup));
        match self.restore(&target.open_volume_in(backup.clone(), source)?, destination, settings) {
            // Another command has restored it meanwhile.
            Err(e) if e.kind() == ErrorKind::Exists && is_restored()? == Presence::Restored => Ok(()),
            result => Ok(result?.1.check_none(&format!("volume `{destination}`"))?),
        }
    }
}

/// Sets the bytes of the missing entries, and returns their sums by the stored attributes. A directory has no attributes.
fn measure(target: &Target, entries: &mut [PlannedRestore]) -> BTreeMap<Vec<String>, u64> {
    let sums = Mutex::new(BTreeMap::new());
    for_each(JOBS_DEFAULT, entries.iter_mut().filter(|entry| entry.presence == Presence::Missing), |entry| {
        let (attributes, bytes) = match entry.backup.directory(&entry.source).filter(|_| is_path(&entry.source)) {
            Some(directory) => (Vec::new(), directory.size),
            // Its restore reports why it cannot be opened.
            None => (target.measure_volume(&entry.backup, &entry.source))
                .map_or((Vec::new(), 0), |(saved, bytes)| (saved.attributes, bytes)),
        };
        entry.bytes = bytes;
        *sums.lock().unwrap_or_else(PoisonError::into_inner).entry(attributes).or_default() += bytes;
    });
    sums.into_inner().unwrap_or_else(PoisonError::into_inner)
}

fn estimate(
    link: &mut Link,
    sums: BTreeMap<Vec<String>, u64>,
    settings: &Settings,
) -> anyhow::Result<Option<Estimate>> {
    let default = volumes::default_layout(link)?;
    let mut all: Option<Estimate> = None;
    for (attributes, bytes) in sums {
        let layout =
            if attributes.is_empty() { default } else { restored_layout(link, default, &attributes, settings)?.0 };
        let Some(own) = estimate_new_data(link, layout, bytes) else { return Ok(None) };
        let others = all.unwrap_or(Estimate { needed: 0, ..own });
        all = Some(Estimate { needed: others.needed + own.needed, available: others.available.max(own.available) });
    }
    Ok(all)
}
