//! Chooses the backups for a restore of several volumes and directories. Those of one group come from one instant.

use super::Choice;
use crate::catalog::{schedule_of, short_id};
use crate::directories::paths::{self, is_path};
use crate::identity::{names_in, source_id};
use crate::metadata::METADATA;
use crate::targets::Target;
use anyhow::Result;
use backup_repository::Backup;
use session::{bail_as, ensure_as};
use std::collections::{BTreeMap, BTreeSet};
use wire::access::matches;

/// The volumes and directories that a restore is to bring back.
#[derive(Clone, Debug, Default)]
pub struct Wanted {
    /// Names and paths, in which `*` stands for any text. Without any, everything is wanted.
    pub patterns: Vec<String>,
    pub excluded: Vec<String>,
    /// Also those that were backed up together with them.
    pub with_groups: bool,
    /// The start of a backup's id, or `latest`.
    pub backup: Option<String>,
}

#[derive(Debug, Default)]
pub struct Chosen {
    /// By the name of the volume or the path of the directory.
    pub backups: BTreeMap<String, Backup>,
    /// The directories among them that lie in another one, whose backup is older.
    pub nested: BTreeSet<String>,
    pub warnings: Vec<String>,
}

/// Returns the id of the backup from which an earlier attempt has restored a volume.
pub type RestoredFrom<'a> = &'a mut dyn FnMut(&str) -> Result<Option<String>>;

fn is_selected_by(pattern: &str, name: &str) -> bool {
    if !is_path(pattern) || !is_path(name) {
        return !is_path(name) && matches(pattern, name);
    }
    let pattern = paths::normalize(pattern).unwrap_or_default();
    matches(&pattern, name) || is_below(name, &pattern)
}

fn is_below(path: &str, directory: &str) -> bool {
    path.strip_prefix(directory).is_some_and(|rest| rest.starts_with('/'))
}

/// Whether a pattern names something that has no backup of its own, but lies in a directory that has one.
fn is_inner_path(all: &[Backup], pattern: &str) -> bool {
    let Some(path) = paths::normalize(pattern).ok().filter(|_| is_path(pattern) && !pattern.contains('*')) else {
        return false;
    };
    let mut names = all.iter().flat_map(names_in);
    all.iter().any(|backup| backup.directory(&path).is_some()) && !names.any(|name| is_selected_by(pattern, name))
}

impl Wanted {
    fn is_excluded(&self, name: &str) -> bool {
        name == METADATA || self.excluded.iter().any(|pattern| is_selected_by(pattern, name))
    }

    fn selects(&self, name: &str) -> bool {
        !self.is_excluded(name)
            && (self.patterns.is_empty() || self.patterns.iter().any(|pattern| is_selected_by(pattern, name)))
    }
}

fn is_group(backup: &Backup) -> bool {
    names_in(backup).count() > 1
}

/// Whether the group's `member` is the volume or directory `name` of the backup `own`, and has not left that group since.
fn is_member(group: &Backup, (name, own): (&str, &Backup), member: &str) -> bool {
    let is_successor = own.id != group.id && schedule_of(own).is_some() && schedule_of(own) == schedule_of(group);
    !is_successor && source_id(own, name) == source_id(group, member)
}

struct Selector<'a> {
    choice: Choice<'a>,
    wanted: &'a Wanted,
    chosen: BTreeMap<&'a str, &'a Backup>,
    warnings: Vec<String>,
}

impl<'a> Selector<'a> {
    fn select(choice: Choice<'a>, wanted: &'a Wanted, restored_from: RestoredFrom) -> Result<Chosen> {
        let mut selector = Selector { choice, wanted, chosen: BTreeMap::new(), warnings: Vec::new() };
        selector.take_newest()?;
        let newest = selector.chosen.clone();
        if wanted.with_groups {
            selector.add_groups()?;
        }
        selector.drop_earlier_names();
        selector.align_groups();
        selector.follow_earlier_attempt(restored_from)?;
        let nested = selector.resolve_nested()?;
        selector.warn_of_instants(&newest);
        let Selector { choice, chosen, mut warnings, .. } = selector;
        if choice.id.is_none_or(|id| id == super::LATEST) {
            for (name, backup) in &chosen {
                warnings
                    .extend(Choice { name, ..choice }.doubts(backup).iter().map(|doubt| format!("`{name}`: {doubt}")));
            }
        }
        let backups = chosen.into_iter().map(|(name, backup)| (name.into(), backup.clone())).collect();
        Ok(Chosen { backups, nested, warnings })
    }

    fn take_newest(&mut self) -> Result<()> {
        let (choice, wanted) = (self.choice, self.wanted);
        let mut candidates = Vec::new();
        for backup in choice.eligible()? {
            for name in names_in(backup).filter(|name| wanted.selects(name) && choice.filter.has_source(backup, name)) {
                self.chosen.insert(name, backup);
                candidates.push(backup);
            }
        }
        choice.check_unambiguous_as(&candidates, "these volumes or directories")?;
        for pattern in &wanted.patterns {
            let has_match = self.chosen.keys().any(|name| is_selected_by(pattern, name));
            ensure_as!(NotFound, has_match, "no backup has `{pattern}`; see `pstorage backup list`");
        }
        ensure_as!(
            NotFound,
            !self.chosen.is_empty(),
            "no backup has a volume or a directory; see `pstorage backup list`"
        );
        Ok(())
    }

    /// Adds the other members of the newest group of each volume or directory.
    fn add_groups(&mut self) -> Result<()> {
        let eligible = self.choice.eligible()?;
        for (name, own) in self.chosen.clone() {
            let has_it =
                |group: &&Backup| names_in(group).any(|other| other == name) && is_member(group, (name, own), name);
            let Some(group) = eligible.iter().copied().filter(|backup| is_group(backup)).rfind(has_it) else {
                continue;
            };
            for other in names_in(group).filter(|other| !self.wanted.is_excluded(other)) {
                self.chosen.entry(other).or_insert(group);
            }
        }
        Ok(())
    }

    /// A renamed volume has backups under each of its names.
    fn drop_earlier_names(&mut self) {
        let all = self.chosen.clone();
        let mut by_time = Vec::from_iter(&all);
        by_time.sort_by_key(|(_, backup)| backup.time);
        let newest_names = BTreeMap::from_iter(by_time.iter().map(|(name, backup)| (source_id(backup, name), **name)));
        for (name, backup) in &all {
            let newest_name = newest_names[&source_id(backup, name)];
            if newest_name != *name {
                self.warnings.push(format!("`{name}` is left out, because it was later backed up as `{newest_name}`"));
                self.chosen.remove(name);
            }
        }
    }

    /// Leaves out the directories that another one contains, and returns those that stay because their backups are newer.
    fn resolve_nested(&mut self) -> Result<BTreeSet<String>> {
        let (all, mut nested) = (self.chosen.clone(), BTreeSet::new());
        for (name, backup) in all.iter().filter(|(name, _)| is_path(name)) {
            let parents = paths::parents(name).filter_map(|parent| all.get(parent));
            match parents.map(|parent| parent.time).max() {
                Some(time) if time < backup.time => _ = nested.insert(name.to_string()),
                Some(_) => _ = self.chosen.remove(name),
                None => {}
            }
            let is_inside =
                |pattern: &&String| pattern.starts_with(&format!("{name}/")) && pattern.len() > name.len() + 1;
            if let Some(pattern) = self.wanted.excluded.iter().find(is_inside) {
                bail_as!(InvalidInput, "`{pattern}` cannot be left out, because it is part of the backup of `{name}`");
            }
        }
        Ok(nested)
    }

    /// Returns the chosen backups that have several volumes or directories, newest first.
    fn groups(&self) -> Vec<&'a Backup> {
        let ids = BTreeSet::from_iter(self.chosen.values().map(|backup| backup.id));
        self.choice.all.iter().rev().filter(|backup| ids.contains(&backup.id) && is_group(backup)).collect()
    }

    fn align_groups(&mut self) {
        let mut aligned = BTreeSet::new();
        for group in self.groups() {
            for name in names_in(group).filter(|name| aligned.insert(*name)) {
                let Some(own) = self.chosen.get(name).copied() else { continue };
                // A group that was backed up by hand, perhaps long ago, must not hide what a schedule has backed up since.
                let is_current = self.wanted.with_groups || schedule_of(group).is_some() || schedule_of(own).is_none();
                if is_current && is_member(group, (name, own), name) {
                    self.chosen.insert(name, group);
                }
            }
        }
    }

    /// Names each one that does not come from its newest backup, or not from that of its group.
    fn warn_of_instants(&mut self, newest: &BTreeMap<&str, &Backup>) {
        let groups = self.groups();
        for (name, own) in &self.chosen {
            let own_id = short_id(own.id);
            if let Some(newest) = newest.get(name).filter(|newest| newest.id != own.id) {
                self.warnings.push(format!(
                    "`{name}` comes from backup {own_id}, for the same instant as the rest of its group or as an earlier attempt. Its \
                     newest backup is {} of {:.0}",
                    short_id(newest.id),
                    newest.time
                ));
            }
            let has_it = |group: &&&Backup| names_in(group).any(|member| is_member(group, (name, own), member));
            if let Some(group) = groups.iter().filter(|group| group.id != own.id).find(has_it) {
                self.warnings.push(format!(
                    "`{name}` comes from backup {own_id}, but others that were backed up with it come from {0} of {1:.0}. For one \
                     instant, restore them with --backup {0}",
                    short_id(group.id),
                    group.time
                ));
            }
        }
    }

    /// A schedule may have run since a part of a group was restored.
    fn follow_earlier_attempt(&mut self, restored_from: RestoredFrom) -> Result<()> {
        let eligible = self.choice.eligible()?;
        for name in Vec::from_iter(self.chosen.keys().copied().filter(|name| !is_path(name))) {
            let Some(id) = restored_from(name)? else { continue };
            let Some(earlier) = eligible.iter().find(|backup| backup.id.to_string() == id) else { continue };
            for member in names_in(earlier) {
                self.chosen.entry(member).and_modify(|own| *own = earlier);
            }
        }
        Ok(())
    }
}

impl Target {
    pub fn select_several(&self, wanted: &Wanted, restored_from: RestoredFrom) -> Result<Chosen> {
        let all = self.list_for_retention()?;
        let id = wanted.backup.as_deref();
        let (inner, patterns) = wanted.patterns.iter().cloned().partition::<Vec<_>, _>(|own| is_inner_path(&all, own));
        let mut chosen = Chosen::default();
        if inner.is_empty() || !patterns.is_empty() {
            chosen =
                Selector::select(self.choice(&all, "", id), &Wanted { patterns, ..wanted.clone() }, restored_from)?;
        }
        // A directory is sorted before its content.
        let inner = inner.iter().map(|path| paths::normalize(path)).collect::<Result<BTreeSet<_>>>()?;
        for path in inner.into_iter().filter(|path| !wanted.is_excluded(path)) {
            if !chosen.backups.keys().any(|outer| is_path(outer) && is_below(&path, outer)) {
                // Opening it proves that the backup has it.
                let backup = self.open_path(&path, id)?.backup;
                chosen.backups.insert(path, backup);
            }
        }
        Ok(chosen)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::catalog::SCHEDULE_TAG;
    use crate::fixtures::{assert_refused, backup, joined, tagged};
    use crate::selection::Filter;
    use jiff::Timestamp;
    use session::error::ErrorKind::{InvalidInput, NotFound};

    fn named(patterns: &[&str]) -> Wanted {
        Wanted { patterns: patterns.iter().map(|pattern| pattern.to_string()).collect(), ..Wanted::default() }
    }

    fn group(number: u8) -> Backup {
        joined(backup(number, 1, "data", 10), backup(number, 1, "log", 11))
    }

    fn by(schedule: &str, backup: Backup) -> Backup {
        tagged(backup, format!("{SCHEDULE_TAG}{schedule}"))
    }

    /// Returns `NAME:BACKUP` for each choice, and the number of warnings.
    fn select_after(all: &[Backup], wanted: &Wanted, restored: Option<&Backup>) -> Result<(String, usize)> {
        let filter = &Filter::default();
        let choice = Choice { target: "nas", all, filter, name: "", id: None, now: Timestamp::UNIX_EPOCH };
        let mut restored_from =
            |name: &str| Ok(restored.filter(|_| name == "data").map(|backup| backup.id.to_string()));
        let Chosen { backups, warnings, .. } = Selector::select(choice, wanted, &mut restored_from)?;
        let each = backups.iter().map(|(name, backup)| format!("{name}:{}", backup.id.0[0]));
        Ok((Vec::from_iter(each).join(" "), warnings.len()))
    }

    fn select(all: &[Backup], wanted: &Wanted) -> (String, usize) {
        select_after(all, wanted, None).unwrap()
    }

    #[test]
    fn patterns_select_the_newest_backup_of_each_volume_and_topmost_directory() {
        let all = [
            backup(1, 1, "vm1", 10),
            backup(2, 1, "vm1", 10),
            backup(3, 1, "old", 11),
            backup(4, 1, "vm2", 11),
            backup(5, 1, "/d/e", 12),
            backup(6, 1, "/d", 13),
            backup(7, 1, METADATA, 0),
        ];
        assert_eq!(select(&all, &named(&[])), ("/d:6 vm1:2 vm2:4".into(), 1));
        assert_eq!(select(&all, &named(&["*"])).0, "vm1:2 vm2:4");
        assert_eq!(select(&all, &named(&["old", "/d/e/"])).0, "/d/e:5 old:3");
        assert_eq!(select(&all, &Wanted { excluded: vec!["vm2".into()], ..named(&["vm*"]) }).0, "vm1:2");
        assert_refused(select_after(&all, &named(&["vm*", "db*"]), None), NotFound, "no backup has `db*`");
        let two_clusters = [backup(1, 1, "a", 10), backup(2, 2, "b", 10)];
        assert_refused(select_after(&two_clusters, &named(&[]), None), InvalidInput, "several clusters");
    }

    #[test]
    fn a_group_comes_from_one_instant_unless_it_is_out_of_date() {
        let alone = || backup(2, 1, "data", 10);
        for (all, expected, warnings) in [
            ([by("db", group(1)), alone()], "data:1 log:1", 1),
            ([by("db", group(1)), by("hourly", alone())], "data:1 log:1", 1),
            ([group(1), alone()], "data:1 log:1", 1),
            ([group(1), by("hourly", alone())], "data:2 log:1", 1),
            ([by("db", group(1)), by("db", alone())], "data:2 log:1", 0),
        ] {
            assert_eq!(select(&all, &named(&[])), (expected.into(), warnings));
        }
        assert_eq!(select(&[group(1)], &named(&["log"])).0, "log:1");
        assert_eq!(select(&[group(1)], &Wanted { with_groups: true, ..named(&["log"]) }).0, "data:1 log:1");
    }

    #[test]
    fn a_group_is_found_from_each_member_and_a_mix_is_never_silent() {
        let all = [group(1), by("hourly", backup(2, 1, "data", 10))];
        assert_eq!(select(&all, &Wanted { with_groups: true, ..named(&["data"]) }), ("data:1 log:1".into(), 1));
        assert_eq!(select(&[group(1), backup(2, 1, "renamed", 10)], &named(&[])), ("log:1 renamed:2".into(), 2));
        let all = [group(1), backup(2, 1, "data", 10)];
        assert_eq!(select_after(&all, &named(&[]), Some(&all[1])).unwrap(), ("data:2 log:1".into(), 1));
    }

    #[test]
    fn a_newer_backup_below_a_directory_is_restored_too() {
        let all = [backup(1, 1, "/d", 10), backup(2, 1, "/d/e", 11)];
        assert_eq!(select(&all, &named(&[])).0, "/d:1 /d/e:2");
        let without = Wanted { excluded: vec!["/d/e".into()], ..named(&[]) };
        assert_refused(select_after(&all, &without, None), InvalidInput, "part of the backup of `/d`");
    }

    #[test]
    fn an_interrupted_group_continues_from_its_backup() {
        let all = [group(1), group(2)];
        assert_eq!(select_after(&all, &named(&[]), Some(&all[0])).unwrap(), ("data:1 log:1".into(), 2));
    }
}
