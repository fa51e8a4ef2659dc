//! Chooses the backups for a restore of several volumes and directories. Those of one group come from one instant.

use super::Choice;
use crate::catalog::{schedule_of, short_id};
use crate::directories::paths::{self, is_path};
use crate::identity::{names_in, source_id};
use crate::metadata::METADATA;
use crate::targets::Target;
use anyhow::Result;
use backup_repository::Backup;
use session::ensure_as;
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
    pub warnings: Vec<String>,
}

/// Returns the id of the backup from which an earlier attempt has restored a volume.
pub type RestoredFrom<'a> = &'a mut dyn FnMut(&str) -> Result<Option<String>>;

fn is_selected_by(pattern: &str, name: &str) -> bool {
    if !is_path(pattern) || !is_path(name) {
        return !is_path(name) && matches(pattern, name);
    }
    let pattern = paths::normalize(pattern).unwrap_or_default();
    matches(&pattern, name) || name.strip_prefix(&pattern).is_some_and(|rest| rest.starts_with('/'))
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
        selector.drop_duplicates();
        selector.align_groups();
        selector.follow_earlier_attempt(restored_from)?;
        let Selector { choice, chosen, mut warnings, .. } = selector;
        if choice.id.is_none_or(|id| id == super::LATEST) {
            for (name, backup) in &chosen {
                warnings
                    .extend(Choice { name, ..choice }.doubts(backup).iter().map(|doubt| format!("`{name}`: {doubt}")));
            }
        }
        let backups = chosen.into_iter().map(|(name, backup)| (name.into(), backup.clone())).collect();
        Ok(Chosen { backups, warnings })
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
        if wanted.with_groups {
            for backup in self.groups() {
                for name in names_in(backup).filter(|name| !wanted.is_excluded(name)) {
                    self.chosen.entry(name).or_insert(backup);
                }
            }
        }
        Ok(())
    }

    /// Leaves out the earlier names of a renamed volume, and the directories that another one contains.
    fn drop_duplicates(&mut self) {
        let all = self.chosen.clone();
        let mut by_time = Vec::from_iter(&all);
        by_time.sort_by_key(|(_, backup)| backup.time);
        let newest_names = BTreeMap::from_iter(by_time.iter().map(|(name, backup)| (source_id(backup, name), **name)));
        for (name, backup) in &all {
            let parent = name.match_indices('/').map(|(end, _)| &name[..end]).find(|above| all.contains_key(above));
            let newest_name = newest_names[&source_id(backup, name)];
            if newest_name != *name {
                self.warnings.push(format!("`{name}` is left out, because it was later backed up as `{newest_name}`"));
            } else if parent.is_none() {
                continue;
            }
            self.chosen.remove(name);
        }
    }

    /// Returns the chosen backups that have several volumes or directories, newest first.
    fn groups(&self) -> Vec<&'a Backup> {
        let ids = BTreeSet::from_iter(self.chosen.values().map(|backup| backup.id));
        self.choice.all.iter().rev().filter(|backup| ids.contains(&backup.id) && names_in(backup).count() > 1).collect()
    }

    fn align_groups(&mut self) {
        let mut is_aligned = BTreeSet::new();
        for group in self.groups() {
            for name in names_in(group) {
                let is_first_group = is_aligned.insert(name);
                let Some(own) = self.chosen.get(name).copied().filter(|own| own.id != group.id) else { continue };
                // The group has lost a member since, or the name belongs to another volume now.
                let is_successor = schedule_of(own).is_some() && schedule_of(own) == schedule_of(group);
                if is_successor || source_id(own, name) != source_id(group, name) {
                    continue;
                }
                let (id, own_id) = (short_id(group.id), short_id(own.id));
                // A group that was backed up by hand, perhaps long ago, must not hide what a schedule has backed up since.
                if is_first_group && (schedule_of(group).is_some() || schedule_of(own).is_none()) {
                    self.chosen.insert(name, group);
                    self.warnings.push(format!(
                        "`{name}` comes from backup {id}, for the same instant as its group. Its newest backup is {own_id} of {:.0}",
                        own.time
                    ));
                } else {
                    self.warnings.push(format!(
                        "`{name}` comes from backup {own_id}, but others that were backed up with it come from {id} of {:.0}. For one \
                         instant, restore them with --backup {id}",
                        group.time
                    ));
                }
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
        Selector::select(self.choice(&all, "", wanted.backup.as_deref()), wanted, restored_from)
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
        let Chosen { backups, warnings } = Selector::select(choice, wanted, &mut restored_from)?;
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
    fn an_interrupted_group_continues_from_its_backup() {
        let all = [group(1), group(2)];
        assert_eq!(select_after(&all, &named(&[]), Some(&all[0])).unwrap().0, "data:1 log:1");
    }
}
