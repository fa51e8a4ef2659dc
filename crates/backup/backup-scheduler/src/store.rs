//! Reads and changes the schedules in the cluster. See `docs/internals/formats/backup-schedules.md`.

use anyhow::{Context, Result};
use backup_schedule::{Definition, Runs, Schedule};
use backup_volumes::{Backup, METADATA, Policy, Scope, expired, paths};
use serde_json::{Map, Value};
use session::leader::Leader;
use session::link::Link;
use session::records::Record;
use session::{ensure_as, error_as, files};
use std::collections::BTreeMap;
use types::{ClusterId, InodeId};
use volume_admin::volumes::{self, DELETED_CLAIM_SUFFIX, LABEL_XATTR, backups};
use wire::attributes::{self, Attribute};
use wire::volume::VolumeEvent;
use wire::volume::backups::{BACKUP_SCHEDULES_MAX, BackupEvent, ListedSchedule, SCHEDULES_DIRECTORY, ScheduleListing};

/// The CSI driver keeps its directories here.
const CLAIMS_DIRECTORY: &str = "/kubernetes";
pub const NAME_MAX: usize = 64;
/// In the settings of a volume, this name stands for no schedule.
pub const NO_SCHEDULE: &str = "none";

struct DefinitionRecord;

impl Record for DefinitionRecord {
    type Value = Definition;
    const DIRECTORY: &str = SCHEDULES_DIRECTORY;
    const ATTRIBUTE: Attribute = attributes::BACKUP_SCHEDULE;

    fn title(name: &str) -> String {
        format!("backup schedule `{name}`")
    }

    fn decode(name: &str, stored: &[u8]) -> Result<Definition> {
        let definition = Self::ENVELOPE.decode::<Definition>(stored);
        definition.filter(|definition| definition.check().is_ok()).ok_or_else(|| unreadable(name))
    }
}

struct RunsRecord;

impl Record for RunsRecord {
    type Value = Runs;
    const DIRECTORY: &str = SCHEDULES_DIRECTORY;
    const ATTRIBUTE: Attribute = attributes::BACKUP_RUNS;
}

#[derive(Clone, Debug, Default)]
pub struct Listing {
    /// The leader's time, in seconds since 1970.
    pub now: u64,
    pub schedules: Vec<Schedule>,
    /// The names of the schedules that a newer release has written.
    pub unreadable: Vec<String>,
}

impl Listing {
    pub fn decode(listed: &ScheduleListing) -> Listing {
        let mut listing = Listing { now: listed.now, ..Listing::default() };
        for ListedSchedule { name, definition, runs, runner } in &listed.schedules {
            let name = String::from_utf8_lossy(name).into_owned();
            match DefinitionRecord::decode(&name, definition) {
                Ok(definition) => {
                    // Without its results, a schedule finds in the target what it has done.
                    let mut runs = RunsRecord::decode(&name, runs).unwrap_or_default();
                    // A time that is far ahead is from before the clock was set back.
                    if definition.repository_since <= listed.now + 1 {
                        runs.forget_before(definition.repository_since);
                    }
                    let is_running = runner.as_ref().is_some_and(|runner| runner.is_responding);
                    listing.schedules.push(Schedule { name, definition, runs, is_running });
                }
                Err(_) => listing.unreadable.push(name),
            }
        }
        listing
    }

    pub fn read(leader: &mut Leader) -> Result<Listing> {
        Ok(Listing::decode(&leader.backup_schedules()?))
    }

    pub fn find(&self, name: &str) -> Option<&Schedule> {
        self.schedules.iter().find(|schedule| schedule.name == name)
    }

    /// Like [`Self::find`], but fails if there is no such schedule.
    pub fn get(&self, name: &str) -> Result<&Schedule> {
        self.check_readable(name)?;
        self.find(name).ok_or_else(|| not_found(name))
    }

    fn check_readable(&self, name: &str) -> Result<()> {
        if self.unreadable.iter().any(|other| other == name) { Err(unreadable(name)) } else { Ok(()) }
    }
}

fn unreadable(name: &str) -> anyhow::Error {
    error_as!(Unsupported, "backup schedule `{name}` needs a newer release of pstorage")
}

fn not_found(name: &str) -> anyhow::Error {
    error_as!(NotFound, "backup schedule `{name}` does not exist; `pstorage backup schedule list` shows those that do")
}

pub fn check_name(name: &str) -> Result<()> {
    ensure_as!(
        InvalidInput,
        name.len() <= NAME_MAX && volume::check_name(name).is_ok(),
        "invalid schedule name: use up to {NAME_MAX} characters from a-z, A-Z, 0-9, `.`, `_` and `-`, starting with a letter or a digit"
    );
    ensure_as!(InvalidInput, name != NO_SCHEDULE, "a schedule cannot be named `{NO_SCHEDULE}`; choose another name");
    Ok(())
}

pub(crate) fn find(link: &mut Link, name: &str) -> Result<Option<InodeId>> {
    DefinitionRecord::find(link, name)
}

/// Stores what `change` returns for the current listing, in which the schedule may be missing. Other changes wait meanwhile.
/// A schedule that cannot be read is never replaced.
pub fn update(link: &mut Link, name: &str, change: impl FnOnce(&Listing) -> Result<Definition>) -> Result<Definition> {
    check_name(name)?;
    let existing = find(link, name)?;
    if let Some(ino) = existing {
        DefinitionRecord::lock(link, name, ino)?;
    }
    let listing = Listing::read(&mut Leader::of(link)?)?;
    listing.check_readable(name)?;
    let definition = change(&listing)?;
    definition.check().map_err(|e| error_as!(InvalidInput, "{e}"))?;
    ensure_as!(
        InvalidInput,
        existing.is_some() || listing.schedules.len() + listing.unreadable.len() < BACKUP_SCHEDULES_MAX,
        "the cluster has {BACKUP_SCHEDULES_MAX} backup schedules already; remove one, or let one select more volumes"
    );
    DefinitionRecord::put(link, name, &definition).with_context(|| format!("cannot store backup schedule `{name}`"))?;
    if listing.find(name).is_none_or(|old| !old.definition.is_same_work(&definition)) {
        link.report(VolumeEvent::Backup(BackupEvent::ScheduleSet { schedule: name.into() }));
    }
    Ok(definition)
}

/// A run in progress stops. The backups stay.
pub fn remove(link: &mut Link, name: &str) -> Result<()> {
    check_name(name)?;
    find(link, name)?.ok_or_else(|| not_found(name))?;
    DefinitionRecord::delete(link, name)?;
    link.report(VolumeEvent::Backup(BackupEvent::ScheduleRemoved { schedule: name.into() }));
    Ok(())
}

/// Returns the stored definition and runs of a schedule that a restore of the metadata holds, or `None` if they need no change.
///
/// It preserves the keys of later releases, so it also holds the schedules that this release cannot run.
pub fn hold(definition: &[u8], runs: &[u8]) -> Option<(Vec<u8>, Vec<u8>)> {
    let mut definition: Map<String, Value> = serde_json::from_slice(definition).ok()?;
    let mut runs: Map<String, Value> = serde_json::from_slice(runs).unwrap_or_default();
    if definition.insert("paused".into(), true.into()) == Some(true.into()) {
        return None;
    }
    runs.insert("held_since".into(), definition.get("since").cloned().unwrap_or_default());
    serde_json::to_vec(&definition).ok().zip(serde_json::to_vec(&runs).ok())
}

/// The caller holds the schedule's lock.
pub(crate) fn save_runs(link: &mut Link, ino: InodeId, runs: &Runs) -> Result<()> {
    RunsRecord::write(link, ino, runs)
}

/// What a schedule selects at one time.
#[derive(Clone, Debug)]
pub struct Selected {
    pub cluster: ClusterId,
    pub volumes: Vec<(String, InodeId)>,
    pub directories: Vec<(String, InodeId)>,
}

impl Selected {
    pub fn read(link: &mut Link, name: &str, definition: &Definition) -> Result<Selected> {
        let volumes = selected_volumes(link, name, definition)?;
        let directories = selected_directories(link, name, definition)?;
        Ok(Selected { cluster: link.cluster, volumes, directories })
    }

    pub fn names(&self) -> Vec<&str> {
        self.volumes.iter().chain(&self.directories).map(|(name, _)| name.as_str()).collect()
    }

    /// Returns those of a target's backups that the schedule deletes at the time `now`.
    pub fn expired<'a>(&self, name: &str, definition: &Definition, all: &'a [Backup], now: u64) -> Vec<&'a Backup> {
        let Some(keep) = definition.retention else { return Vec::new() };
        let files = self.volumes.iter().chain(&self.directories).map(|(name, ino)| (name.clone(), Some(*ino)));
        let metadata = definition.has_metadata.then(|| (METADATA.to_owned(), None));
        let selected = BTreeMap::from_iter(files.chain(metadata));
        let scope = Scope::Schedule { cluster: self.cluster, name, selected: &selected };
        expired(&Policy { keep, minimum_age: definition.minimum_age }, scope, all, now)
    }
}

/// Returns the volumes that match a schedule's patterns or name the schedule, in the order of their names.
pub fn selected_volumes(link: &mut Link, name: &str, definition: &Definition) -> Result<Vec<(String, InodeId)>> {
    let mut selected = Vec::new();
    for volume in volumes::all_volumes(&mut Leader::of(link)?)? {
        let Some(own) = String::from_utf8(volume.name).ok().filter(|own| volume::check_name(own).is_ok()) else {
            continue;
        };
        if (definition.selects(&own) || backups::schedule(link, volume.ino)?.is_some_and(|named| named == name))
            && !is_left_out(link, definition, &own, volume.ino)?
            // It has no content yet, and would keep the others from being backed up.
            && !(definition.is_together && volume_admin::snapshots::mirrored::is_arriving(link, volume.ino)?)
        {
            selected.push((own, volume.ino));
        }
    }
    Ok(selected)
}

/// Like [`selected_volumes`], for directories. Of those that name a schedule, only the claims of Kubernetes are found.
pub fn selected_directories(link: &mut Link, name: &str, definition: &Definition) -> Result<Vec<(String, InodeId)>> {
    let mut selected = BTreeMap::new();
    for pattern in definition.directories() {
        let found = match pattern.rsplit_once('/').filter(|_| pattern.contains('*')) {
            Some((parent, _)) => paths::subdirectories(link, parent)?,
            None => Vec::from_iter(paths::find(link, pattern)?.map(|ino| (pattern.into(), ino))),
        };
        selected.extend(found.into_iter().filter(|(path, _)| definition.selects(path)));
    }
    for (path, ino) in paths::subdirectories(link, CLAIMS_DIRECTORY)? {
        if backups::schedule(link, ino)?.is_some_and(|named| named == name) {
            selected.insert(path, ino);
        }
    }
    let mut wanted = Vec::new();
    for (path, ino) in selected {
        if !is_left_out(link, definition, &path, ino)? {
            wanted.push((path, ino));
        }
    }
    Ok(wanted)
}

/// What remains of a deleted claim is backed up only if the schedule gives its exact name. Its backups would never expire.
fn is_left_out(link: &mut Link, definition: &Definition, name: &str, ino: InodeId) -> Result<bool> {
    Ok(name.ends_with(DELETED_CLAIM_SUFFIX)
        && !definition.volumes.iter().any(|pattern| pattern == name)
        && files::xattr(link, ino, LABEL_XATTR)?.is_some())
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use backup_schedule::{Failure, Outcome, Progress, Totals};
    use session::error::ErrorKind;
    use session::records::assert_stored_form;
    use wire::volume::backups::SCHEDULE_RECORD_MAX;

    pub const DEFINITION: &str = r#"{"target":"offsite","interval":3600,"offset":60,"retention":"24h,14d","volumes":["vm-*"],"exclude":["vm-tmp"],"together":false,"metadata":true,"rate":1048576,"paused":false,"since":7,"requested":8,"repository_since":0,"verify_requested":4}"#;
    const RUNS: &str = r#"{"complete":9,"last":{"host":"h1","started":10,"ended":11,"progress":null,"totals":{"volumes":2,"created":1,"expired":0,"read":4096,"uploaded":512,"requests":7}},"failures":1,"failed":[{"volume":"vm-1","cause":"why"}],"failed_count":1,"failed_hosts":[],"unmatched":["db"],"maintenance":{"verified":5,"damage":null,"pruned":6,"needs_prune":true,"delete_error":null,"prune_error":null}}"#;

    fn decode(definition: &str, runs: &str) -> Listing {
        let listed =
            ListedSchedule { name: "s".into(), definition: definition.into(), runs: runs.into(), runner: None };
        Listing::decode(&ScheduleListing { now: 0, schedules: vec![listed] })
    }

    #[test]
    fn the_stored_form_is_unchanged() {
        assert_stored_form::<DefinitionRecord>("/.backup-schedules/s", "trusted.pstorage.backup-schedule", DEFINITION);
        assert_stored_form::<RunsRecord>("/.backup-schedules/s", "trusted.pstorage.backup-runs", RUNS);
        let Schedule { definition, runs, .. } = decode(DEFINITION, RUNS).schedules.remove(0);
        assert_eq!(serde_json::to_string(&definition).unwrap(), DEFINITION);
        assert_eq!(serde_json::to_string(&runs).unwrap(), RUNS);
        assert!(definition.selects("vm-1") && !definition.selects("vm-tmp") && !definition.selects("db"));
    }

    #[test]
    fn a_schedule_of_release_0_4_runs_with_its_policy_and_without_a_minimum_age() {
        let schedule = decode(DEFINITION, RUNS).schedules.remove(0);
        assert_eq!(schedule.definition.retention, "24h,14d".parse().ok());
        assert_eq!(schedule.definition.minimum_age, 0);
        assert_eq!(schedule.due_time(3600), Some(3600));
    }

    #[test]
    fn a_hold_pauses_a_schedule_of_any_release_and_changes_nothing_else() {
        let held = |definition: &str, runs: &str| {
            let (definition, runs) = hold(definition.as_bytes(), runs.as_bytes())?;
            Some([definition, runs].map(|record| String::from_utf8(record).unwrap()))
        };
        let [definition, runs] = held(DEFINITION, RUNS).unwrap();
        let mut expected = decode(DEFINITION, RUNS).schedules.remove(0);
        expected.definition.is_paused = true;
        expected.runs.held_since = Some(7);
        assert!(expected.is_held());
        assert_eq!(decode(&definition, &runs).schedules, [expected]);
        assert_eq!(held(&definition, RUNS), None);
        let [later, _] = held(&DEFINITION.replace("rate", "later"), "").unwrap();
        assert!(later.contains(r#""later":1048576"#) && later.contains(r#""paused":true"#), "{later}");
    }

    #[test]
    fn a_schedule_that_this_release_does_not_understand_never_runs() {
        for definition in [DEFINITION.replace("paused", "later"), DEFINITION.replace("3600", "0"), String::new()] {
            assert_eq!(decode(&definition, RUNS).unreadable, ["s"]);
        }
        assert_eq!(decode(DEFINITION, "damaged").schedules[0].runs, Runs::default());
    }

    #[test]
    fn the_largest_results_are_still_listed() {
        let (text, mut runs) = (|| "\u{1}".repeat(9000), Runs::default());
        runs.start(&"h".repeat(64), 0);
        runs.finish(Outcome::Failed(vec![Failure { volume: Some("\"".repeat(999)), cause: text() }; 99]), 0);
        runs.set_progress(
            Some(Progress { activity: text(), note: Some(text()), ..Progress::default() }),
            Totals::default(),
        );
        runs.maintenance.on_deleted(Err(text()));
        runs.maintenance.on_pruned(Err(text()), 0);
        runs.maintenance.on_verified(Some(text()), 0);
        assert!(serde_json::to_vec(&runs).unwrap().len() <= SCHEDULE_RECORD_MAX);
    }

    #[test]
    fn an_unreadable_schedule_is_not_reported_as_missing() {
        let listing = decode("", RUNS);
        assert_eq!(ErrorKind::of(&listing.get("s").unwrap_err()), ErrorKind::Unsupported);
        assert_eq!(ErrorKind::of(&listing.get("other").unwrap_err()), ErrorKind::NotFound);
    }

    #[test]
    fn the_backups_in_a_replaced_repository_no_longer_count() {
        let complete = |since: u64, now| {
            let definition = DEFINITION.replace(r#""repository_since":0"#, &format!(r#""repository_since":{since}"#));
            let listed =
                ListedSchedule { name: "s".into(), definition: definition.into(), runs: RUNS.into(), runner: None };
            Listing::decode(&ScheduleListing { now, schedules: vec![listed] }).schedules[0].runs.complete
        };
        assert_eq!(complete(9, 100), Some(9));
        assert_eq!(complete(10, 100), None);
        assert_eq!(complete(101, 100), None);
        // The clock has been set back since the replacement.
        assert_eq!(complete(102, 100), Some(9));
    }

    #[test]
    fn a_name_is_short_and_differs_from_the_word_for_no_schedule() {
        for name in ["nightly", "1.a_b-c", &"s".repeat(NAME_MAX)] {
            check_name(name).unwrap();
        }
        for name in ["", "none", "..", "a/b", "-a", &"s".repeat(NAME_MAX + 1)] {
            assert_eq!(ErrorKind::of(&check_name(name).unwrap_err()), ErrorKind::InvalidInput, "{name}");
        }
    }
}
