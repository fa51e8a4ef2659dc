//! Chooses the backup that a restore reads. A choice that is ambiguous is refused, and the error names the candidates.

pub(crate) mod several;

use crate::catalog::{
    SHORT_ID_LEN, cluster_id_of, cluster_of, contains, find_id, is_from, is_suspect, seconds, short_id,
};
use crate::directories::paths::{self, is_path};
use crate::identity::{names_in, source_id};
use crate::metadata::METADATA;
use crate::retention::last_before_each_recovery;
use crate::targets::Target;
use anyhow::Result;
use backup_repository::Backup;
use jiff::Timestamp;
use session::{bail_as, ensure_as, error_as};
use std::collections::BTreeMap;
use types::ClusterId;

/// In place of an id, it selects the newest backup of any cluster.
const LATEST: &str = "latest";
/// In seconds.
const CLOCK_TOLERANCE: u64 = 600;
const CANDIDATES_SHOWN: usize = 8;

/// Limits the backups that are listed, or that a restore chooses from.
#[derive(Clone, Debug, Default)]
pub struct Filter {
    /// The name of a cluster, the start of its id, or `self`.
    pub cluster: Option<String>,
    /// The start of a [`source_id`].
    pub source: Option<String>,
    /// The cluster in which the command runs, if it is known.
    pub own_cluster: Option<ClusterId>,
}

fn is_start_of(id: &str, start: &str) -> bool {
    start.len() >= SHORT_ID_LEN && id.starts_with(&start.to_ascii_lowercase())
}

impl Filter {
    /// In place of a cluster's name, it selects [`Self::own_cluster`].
    pub const OWN_CLUSTER: &'static str = "self";

    fn is_own(&self, backup: &Backup) -> bool {
        self.own_cluster.is_some_and(|own| is_from(backup, own))
    }

    fn has_cluster(&self, backup: &Backup) -> bool {
        match self.cluster.as_deref() {
            None => true,
            Some(Filter::OWN_CLUSTER) => self.is_own(backup),
            Some(text) => cluster_of(backup) == text || is_start_of(cluster_id_of(backup), text),
        }
    }

    fn has_source(&self, backup: &Backup, name: &str) -> bool {
        self.source.as_ref().is_none_or(|start| is_start_of(&source_id(backup, name), start))
    }

    fn check(&self) -> Result<()> {
        ensure_as!(
            InvalidInput,
            self.cluster.as_deref() != Some(Filter::OWN_CLUSTER) || self.own_cluster.is_some(),
            "the id of this cluster is unknown, because it does not respond; give a name or an id from `pstorage backup list`"
        );
        ensure_as!(
            InvalidInput,
            self.source.as_ref().is_none_or(|start| start.len() >= SHORT_ID_LEN),
            "the id of a volume has at least {SHORT_ID_LEN} digits; `pstorage backup list --json` shows it"
        );
        Ok(())
    }

    /// Returns the backups that pass the filter. With a name, they must also contain that volume or path.
    pub fn apply(&self, all: &[Backup], name: Option<&str>) -> Result<Vec<Backup>> {
        self.check()?;
        let is_listed = |backup: &&Backup| {
            self.has_cluster(backup)
                && name.is_none_or(|name| contains(backup, name))
                && names_in(backup).any(|own| self.has_source(backup, own))
        };
        Ok(all.iter().filter(is_listed).cloned().collect())
    }
}

/// Returns the volume or the directory of a backup that has this name or path.
fn source_for<'a>(backup: &'a Backup, name: &str) -> Option<&'a str> {
    let volume = backup.image(name).map(|image| image.name.as_str());
    volume.or_else(|| backup.directory(name).map(|directory| directory.path.as_str()))
}

fn describe(name: &str) -> String {
    match name {
        METADATA => "metadata".into(),
        path if is_path(path) => format!("path `{path}`"),
        _ => format!("volume `{name}`"),
    }
}

fn enumerate(all: Vec<String>) -> String {
    match all.len().saturating_sub(CANDIDATES_SHOWN) {
        0 => all.join(", "),
        more => format!("{} and {more} more", all[..CANDIDATES_SHOWN].join(", ")),
    }
}

/// A request for one volume or path.
#[derive(Clone, Copy)]
struct Choice<'a> {
    target: &'a str,
    /// Oldest first.
    all: &'a [Backup],
    filter: &'a Filter,
    name: &'a str,
    /// The start of a backup's id, or [`LATEST`].
    id: Option<&'a str>,
    now: Timestamp,
}

impl<'a> Choice<'a> {
    /// Returns the backups of the clusters and with the id that are asked for, whatever they contain.
    fn eligible(&self) -> Result<Vec<&'a Backup>> {
        self.filter.check()?;
        let id = self.id.filter(|id| *id != LATEST);
        let id = id.map(|id| find_id(self.all.iter().map(|backup| backup.id), id)).transpose()?;
        let is_eligible = |backup: &&Backup| id.is_none_or(|id| backup.id == id) && self.filter.has_cluster(backup);
        Ok(self.all.iter().filter(is_eligible).collect())
    }

    fn is_candidate(&self, backup: &Backup) -> bool {
        source_for(backup, self.name).is_some_and(|source| self.filter.has_source(backup, source))
    }

    fn newest(&self) -> Result<&'a Backup> {
        let mut candidates = self.eligible()?;
        candidates.retain(|backup| self.is_candidate(backup));
        self.check_unambiguous(&candidates)?;
        candidates.pop().ok_or_else(|| self.not_found())
    }

    fn check_unambiguous(&self, candidates: &[&Backup]) -> Result<()> {
        self.check_unambiguous_as(candidates, &describe(self.name))
    }

    fn check_unambiguous_as(&self, candidates: &[&Backup], what: &str) -> Result<()> {
        let list = format!("pstorage backup list {}", self.name);
        let newest_by_cluster = BTreeMap::from_iter(candidates.iter().map(|backup| (cluster_id_of(backup), *backup)));
        if newest_by_cluster.len() > 1 && self.id != Some(LATEST) {
            let clusters = enumerate(newest_by_cluster.values().map(|backup| self.describe_cluster(backup)).collect());
            bail_as!(
                InvalidInput,
                "the target has {what} of several clusters: {clusters}. Choose one with --from-cluster ID, or the newest backup \
                 of all with --backup latest"
            );
        }
        // Either that backup or this host has had a wrong clock, so the order of the backups is unknown.
        if let [_, .., newest] = candidates {
            ensure_as!(
                InvalidInput,
                seconds(newest.time) <= seconds(self.now) + CLOCK_TOLERANCE,
                "backup {} of {what} is dated {:.0}, which is in the future, so it may not be the newest; check this host's clock, or \
                 choose from `{}` with --backup",
                short_id(newest.id),
                newest.time,
                list.trim_end()
            );
        }
        Ok(())
    }

    fn describe_cluster(&self, newest: &Backup) -> String {
        format!(
            "`{}` with id {} ({}last backed up at {:.0} on {})",
            cluster_of(newest).escape_debug(),
            short_id(cluster_id_of(newest)).escape_debug(),
            if self.filter.is_own(newest) { "this cluster, " } else { "" },
            newest.time,
            newest.hostname.escape_debug()
        )
    }

    fn not_found(&self) -> anyhow::Error {
        let (name, what) = (self.name, describe(self.name));
        let place = match self.id.filter(|id| *id != LATEST) {
            Some(id) => format!("backup {id}"),
            None => format!("target `{}`", self.target),
        };
        let below = self.newest_below().unwrap_or_default();
        if !below.is_empty() {
            let paths = enumerate(below.keys().map(|path| format!("`{}`", path.escape_debug())).collect());
            return error_as!(NotFound, "{place} has only directories below `{name}`; restore each of {paths}");
        }
        let cluster = self.filter.cluster.as_ref().map(|text| format!(" from cluster `{text}`")).unwrap_or_default();
        let source = self.filter.source.as_ref().map(|id| format!(" with id {id}")).unwrap_or_default();
        error_as!(NotFound, "{place} has no {what}{source}{cluster}; see `pstorage backup list`")
    }

    /// Returns the newest backup of each directory below the path, unless a directory above that one is among them.
    fn newest_below(&self) -> Result<BTreeMap<&'a str, &'a Backup>> {
        let prefix = format!("{}/", self.name);
        let mut newest = BTreeMap::new();
        let mut candidates = Vec::new();
        for backup in self.eligible()? {
            let is_below = |path: &&str| path.starts_with(&prefix) && self.filter.has_source(backup, path);
            for path in names_in(backup).filter(is_below) {
                newest.insert(path, backup);
                candidates.push(backup);
            }
        }
        self.check_unambiguous(&candidates)?;
        let is_topmost = |path: &str| paths::parents(path).all(|parent| !newest.contains_key(parent));
        Ok(newest.iter().filter(|(path, _)| is_topmost(path)).map(|(path, backup)| (*path, *backup)).collect())
    }

    /// Returns the reasons why the newest backup may not be the one that the user wants.
    fn doubts(&self, chosen: &Backup) -> Vec<String> {
        let Some(source) = source_for(chosen, self.name) else { return Vec::new() };
        let (name, id) = (self.name, source_id(chosen, source));
        let of_cluster = self.all.iter().filter(|backup| cluster_id_of(backup) == cluster_id_of(chosen));
        let of_name = of_cluster.clone().filter(|backup| source_for(backup, name) == Some(source));
        let (history, namesakes): (Vec<_>, Vec<_>) = of_name.partition(|backup| source_id(backup, source) == id);
        let mut doubts = Vec::new();

        if let Some(other) = namesakes.last().filter(|_| self.filter.source.is_none()) {
            doubts.push(format!(
                "an earlier `{}` was deleted, renamed or replaced after its backup of {:.0}; to restore that one, add --volume-id {}",
                source.escape_debug(),
                other.time,
                short_id(source_id(other, source))
            ));
        }
        if is_suspect(chosen, source)
            && let Some(good) = history.iter().rfind(|backup| !is_suspect(backup, source))
        {
            doubts.push(format!("the last intact and complete backup {}", describe_alternative(good)));
        }
        if let Some(earlier) = last_before_each_recovery(source, &history).last() {
            doubts.push(format!(
                "`volume recover` may have left `{name}` with a mix of old and new blocks. Its last backup before that {}",
                describe_alternative(earlier)
            ));
        }
        let prefix = format!("{name}/");
        let newer = of_cluster.rev().take_while(|backup| backup.id != chosen.id);
        if let Some(path) = newer.flat_map(names_in).find(|path| path.starts_with(&prefix)) {
            doubts.push(format!(
                "directories below `{name}` have newer backups of their own, such as `{}`; see `pstorage backup list {name}`",
                path.escape_debug()
            ));
        }
        doubts
    }
}

fn describe_alternative(backup: &Backup) -> String {
    format!("is from {:.0}; to restore it, add --backup {}", backup.time, short_id(backup.id))
}

/// A schedule may run between the restores of a group's members, so each restore could get another instant.
fn advice_on_group(chosen: &Backup, name: &str) -> Option<String> {
    let others = names_in(chosen).filter(|other| Some(*other) != source_for(chosen, name));
    let others = Vec::from_iter(others.map(|other| format!("`{}`", other.escape_debug())));
    let id = short_id(chosen.id);
    (!others.is_empty()).then(|| {
        format!(
            "backup {id} also has {}; for the same instant, use --group, or restore each with --backup {id}",
            enumerate(others)
        )
    })
}

impl Target {
    /// Limits the backups from which the restores choose.
    pub fn set_filter(&mut self, filter: Filter) {
        self.filter = filter;
    }

    fn choice<'a>(&'a self, all: &'a [Backup], name: &'a str, id: Option<&'a str>) -> Choice<'a> {
        Choice { target: &self.name, all, filter: &self.filter, name, id, now: Timestamp::now() }
    }

    /// Returns the backup with this id, or else the newest of the volume or path.
    pub(crate) fn select(&self, name: &str, id: Option<&str>) -> Result<Backup> {
        let all = self.list_for_retention()?;
        let choice = self.choice(&all, name, id);
        let chosen = match choice.newest() {
            Ok(chosen) => chosen,
            Err(error) => return self.select_untagged(id)?.ok_or(error),
        };
        if id.is_none_or(|id| id == LATEST) {
            choice.doubts(chosen).iter().for_each(|doubt| self.observer.warn(doubt));
            advice_on_group(chosen, name).inspect(|advice| self.observer.note(advice));
        }
        Ok(chosen.clone())
    }

    /// Only its id can select a backup whose tags restic has removed.
    fn select_untagged(&self, id: Option<&str>) -> Result<Option<Backup>> {
        let mut untagged = self.list_untagged()?;
        let ids = || untagged.iter().map(|backup| backup.id);
        let Some(found) = id.and_then(|id| find_id(ids(), id).ok()) else {
            if !untagged.is_empty() {
                let ids = enumerate(ids().rev().map(short_id).collect());
                self.observer.note(&format!(
                    "restic has removed the tags of these backups, so only --backup selects them: {ids}"
                ));
            }
            return Ok(None);
        };
        self.observer.warn(&format!(
            "restic has removed the tags of backup {}, so nothing shows whether it has also removed data",
            short_id(found)
        ));
        untagged.retain(|backup| backup.id == found);
        Ok(untagged.pop())
    }

    /// If only directories below a path have backups, returns each of them with its newest backup. Otherwise it returns nothing.
    pub fn select_below(&self, path: &str, id: Option<&str>) -> Result<Vec<(String, Backup)>> {
        let (path, all) = (paths::normalize(path)?, self.list()?);
        let choice = self.choice(&all, &path, id);
        // [`Self::select`] reports an unknown id, or finds it among the backups without tags.
        if choice.eligible().map_or(true, |eligible| eligible.iter().any(|backup| choice.is_candidate(backup))) {
            return Ok(Vec::new());
        }
        Ok(choice.newest_below()?.into_iter().map(|(path, backup)| (path.into(), backup.clone())).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::catalog::{damage_tag, recovery_tag};
    use crate::fixtures::{assert_refused, backup, joined, namesake, tagged};
    use session::error::ErrorKind::{InvalidInput, NotFound};

    static UNFILTERED: Filter = Filter { cluster: None, source: None, own_cluster: None };

    fn choice<'a>(all: &'a [Backup], name: &'a str, id: Option<&'a str>) -> Choice<'a> {
        Choice { target: "nas", all, filter: &UNFILTERED, name, id, now: Timestamp::UNIX_EPOCH }
    }

    fn number(choice: Choice) -> Result<u8> {
        choice.newest().map(|backup| backup.id.0[0])
    }

    #[test]
    fn a_restore_takes_the_newest_backup_unless_that_is_ambiguous() {
        let all = [
            backup(1, 1, "v", 10),
            backup(2, 1, "v", 10),
            backup(3, 1, "both", 11),
            backup(4, 2, "both", 11),
            backup(5, 1, "/d", 20),
        ];
        for (name, id, expected) in [
            ("v", None, 2),
            ("v", Some("01010101"), 1),
            ("both", Some("03030303"), 3),
            ("both", Some("latest"), 4),
            ("/d/f", None, 5),
        ] {
            assert_eq!(number(choice(&all, name, id)).unwrap(), expected, "{name} {id:?}");
        }
        for (name, id, kind, text) in [
            ("both", None, InvalidInput, "volume `both` of several clusters"),
            ("w", None, NotFound, "target `nas` has no volume `w`"),
            ("/e", None, NotFound, "has no path `/e`"),
            (METADATA, None, NotFound, "has no metadata"),
            ("v", Some("03030303"), NotFound, "backup 03030303 has no volume `v`"),
        ] {
            assert_refused(number(choice(&all, name, id)), kind, text);
        }
    }

    #[test]
    fn clusters_of_one_name_differ_by_their_ids() {
        let all = [backup(1, 1, "v", 10), backup(2, 1, "v", 10), namesake(3, "v"), backup(4, 2, "v", 10)];
        let from = |cluster: &str, own_cluster| {
            let filter = Filter { cluster: Some(cluster.into()), source: None, own_cluster };
            number(Choice { filter: &filter, ..choice(&all, "v", None) })
        };
        let own = Some(ClusterId(1));
        assert_eq!([("self", own), ("ABABABAB", None), ("c2", None)].map(|(c, own)| from(c, own).unwrap()), [2, 3, 4]);
        assert_refused(from("c1", own), InvalidInput, "`c1` with id 00000000 (this cluster, last backed up at 1970");
        assert_refused(from("c1", own), InvalidInput, "`c1` with id abababab (last backed up");
        assert_refused(from("abab", own), NotFound, "no volume `v` from cluster `abab`");
        assert_refused(from("self", None), InvalidInput, "the id of this cluster is unknown");
    }

    #[test]
    fn an_earlier_volume_of_the_name_is_mentioned_and_can_be_chosen() {
        let all = [backup(1, 1, "v", 10), backup(2, 1, "v", 10), backup(3, 1, "v", 11)];
        let id = short_id(source_id(&all[0], "v"));
        assert!(choice(&all, "v", None).doubts(&all[2])[0].ends_with(&format!("--volume-id {id}")));
        let filter = Filter { source: Some(id), ..Filter::default() };
        assert_eq!(number(Choice { filter: &filter, ..choice(&all, "v", None) }).unwrap(), 2);
        assert_eq!(filter.apply(&all, None).unwrap(), all[..2]);
        assert!(choice(&all[..2], "v", None).doubts(&all[1]).is_empty());
    }

    #[test]
    fn the_last_good_backup_is_mentioned_if_the_newest_is_suspect() {
        let all = [backup(1, 1, "v", 10), backup(2, 1, "v", 10), tagged(backup(3, 1, "v", 10), damage_tag("v"))];
        assert!(choice(&all, "v", None).doubts(&all[2])[0].ends_with("--backup 02020202"));
    }

    #[test]
    fn the_last_backup_before_a_recovery_is_mentioned_while_it_exists() {
        let recovered = |number| tagged(backup(number, 1, "v", 10), format!("{}7", recovery_tag("v")));
        let all = [backup(1, 1, "v", 10), backup(2, 1, "v", 10), recovered(3), recovered(4)];
        assert!(choice(&all, "v", None).doubts(&all[3])[0].ends_with("--backup 02020202"));
        assert!(choice(&all[2..], "v", None).doubts(&all[3]).is_empty());
    }

    #[test]
    fn the_other_members_of_a_group_are_mentioned() {
        let single = backup(1, 1, "data", 10);
        assert_eq!(advice_on_group(&single, "data"), None);
        let advice = advice_on_group(&joined(single, backup(1, 1, "log", 11)), "data").unwrap();
        assert!(advice.contains("also has `log`;") && advice.ends_with("--backup 01010101"), "{advice}");
    }

    #[test]
    fn a_parent_has_the_newest_backups_of_the_directories_below_it() {
        let mut all = vec![
            backup(1, 1, "/staff/ann", 10),
            backup(2, 1, "/staff/ann", 10),
            backup(3, 1, "/staff/ann/mail", 11),
            backup(4, 1, "/staff/old/bob", 12),
            backup(5, 1, "/staffing", 13),
        ];
        let below = choice(&all, "/staff", None).newest_below().unwrap();
        assert_eq!(Vec::from_iter(below), [("/staff/ann", &all[1]), ("/staff/old/bob", &all[3])]);
        assert_refused(number(choice(&all, "/staff", None)), NotFound, "each of `/staff/ann`, `/staff/old/bob`");
        assert!(choice(&all, "/staff/ann", None).doubts(&all[1])[0].contains("such as `/staff/ann/mail`"));

        all.push(backup(6, 2, "/staff/eve", 10));
        assert_refused(choice(&all, "/staff", None).newest_below(), InvalidInput, "several clusters");
    }

    #[test]
    fn a_backup_from_the_future_is_restored_only_by_its_id() {
        let select_with = |seconds, id| {
            let mut all = [backup(1, 1, "v", 10), backup(2, 1, "v", 10)];
            all[1].time = Timestamp::from_second(seconds).unwrap();
            number(choice(&all, "v", id))
        };
        select_with(600, None).unwrap();
        assert_refused(select_with(601, None), InvalidInput, "in the future");
        assert_refused(select_with(601, Some("latest")), InvalidInput, "in the future");
        select_with(601, Some("02020202")).unwrap();
    }
}
