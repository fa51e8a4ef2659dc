//! Decides which backups a policy deletes. Schedules, `backup prune` and the previews of both all call [`expired`].
//!
//! A backup expires only if each of its volumes and directories can do without it. Each safeguard keeps further backups, and none
//! deletes one, so a safeguard that errs costs only space.

use crate::catalog::{Series, cluster_id_of, is_suspect, recovery_of, seconds};
use crate::identity::{inode_of, names_in, source_id};
use backup_repository::Backup;
use std::collections::{BTreeMap, BTreeSet};
use types::retention::Retention;
use types::{ClusterId, InodeId};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Policy {
    pub keep: Retention,
    /// No backup expires before it is this many seconds old.
    pub minimum_age: u64,
}

/// The backups that a policy may delete.
#[derive(Clone, Copy, Debug)]
pub enum Scope<'a> {
    /// Those of all clusters, schedules and commands.
    All,
    /// Those that one schedule has made of what it selects now.
    Schedule {
        cluster: ClusterId,
        name: &'a str,
        /// The volumes and directories with their inodes. The metadata has no inode.
        selected: &'a BTreeMap<String, Option<InodeId>>,
    },
}

impl Scope<'_> {
    fn has_backup(&self, backup: &Backup) -> bool {
        match *self {
            Scope::All => true,
            Scope::Schedule { cluster, name, .. } => Series::includes(backup, cluster, name),
        }
    }

    fn has_source(&self, name: &str, history: &[&Backup]) -> bool {
        let Scope::Schedule { selected, .. } = self else { return true };
        selected.get(name).is_some_and(|inode| history.iter().any(|backup| inode_of(backup, name) == *inode))
    }
}

/// Returns the backups that a policy deletes. `all` is oldest first, and `now` in seconds since 1970.
pub fn expired<'a>(policy: &Policy, scope: Scope, all: &'a [Backup], now: u64) -> Vec<&'a Backup> {
    let candidates = Vec::from_iter(all.iter().filter(|backup| scope.has_backup(backup)));
    let mut histories: BTreeMap<_, Vec<&Backup>> = BTreeMap::new();
    for backup in &candidates {
        for name in names_in(backup) {
            histories.entry((cluster_id_of(backup), name, source_id(backup, name))).or_default().push(backup);
        }
    }
    let mut kept = BTreeSet::new();
    for ((_, name, _), history) in histories {
        let needed = if scope.has_source(name, &history) { needed(policy, name, &history, now) } else { history };
        kept.extend(needed.into_iter().map(|backup| backup.id));
    }
    candidates.into_iter().filter(|backup| !kept.contains(&backup.id)).collect()
}

/// Returns the backups that one volume or directory keeps, some of them several times. `history` is oldest first.
fn needed<'a>(policy: &Policy, name: &str, history: &[&'a Backup], now: u64) -> Vec<&'a Backup> {
    let good = Vec::from_iter(history.iter().copied().filter(|backup| !is_suspect(backup, name)));
    let is_young = |backup: &&Backup| now.saturating_sub(seconds(backup.time)) < policy.minimum_age;
    let mut needed = Vec::from_iter(history.iter().copied().filter(is_young));
    let restorable = Vec::from_iter(history.iter().copied().filter(|backup| !backup.is_unrestorable));
    // restic rewrites the intact backups together with the others, and only a verification tells them apart.
    let after_last_good = restorable.iter().copied().rev().take_while(|backup| is_suspect(backup, name));
    needed.extend(after_last_good.filter(|backup| backup.is_rewritten));
    for backups in [history, &restorable[..], &good[..]] {
        needed.extend(kept_by(policy, backups, now, |backup| backup.time));
        // The writer chooses a backup's time, but the target's clock says when it was stored. A backup with a false date thus
        // cannot take the place of one from another period. That clock may be ahead, so none of its times is in the future.
        needed.extend(kept_by(policy, backups, u64::MAX, |backup| backup.stored.unwrap_or(backup.time)));
    }
    needed.extend(last_before_each_recovery(name, history));
    needed
}

fn kept_by<'a>(
    policy: &Policy,
    backups: &[&'a Backup],
    now: u64,
    time: fn(&Backup) -> jiff::Timestamp,
) -> Vec<&'a Backup> {
    let times = Vec::from_iter(backups.iter().map(|backup| seconds(time(backup))));
    let expired = BTreeSet::from_iter(policy.keep.expired(&times, now));
    let kept = backups.iter().enumerate().filter(|(position, _)| !expired.contains(position));
    kept.map(|(_, backup)| *backup).collect()
}

/// `volume recover` leaves a mix of old and new blocks, and only the volume's owner can tell whether that is usable.
pub(crate) fn last_before_each_recovery<'a>(name: &str, history: &[&'a Backup]) -> Vec<&'a Backup> {
    let mut recoveries = BTreeSet::new();
    let mut last_good = None;
    let mut kept = Vec::new();
    for &backup in history {
        if recovery_of(backup, name).is_some_and(|recovery| recoveries.insert(recovery)) {
            kept.extend(last_good);
        }
        if !is_suspect(backup, name) {
            last_good = Some(backup);
        }
    }
    kept
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::catalog::{SCHEDULE_TAG, damage_tag, identity_tag, recovery_tag};
    use crate::fixtures::{backup, joined, tagged};
    use crate::metadata::METADATA;
    use backup_repository::incomplete_tag;
    use jiff::Timestamp;
    use types::rng::Rng;

    const HOUR: u64 = 3600;
    const DAY: u64 = 86_400;

    fn policy(keep: &str, minimum_age: u64) -> Policy {
        Policy { keep: keep.parse().unwrap(), minimum_age }
    }

    fn numbers(backups: Vec<&Backup>) -> Vec<u8> {
        backups.iter().map(|backup| backup.id.0[0]).collect()
    }

    /// Returns the numbers of the backups that expire if only the newest is kept.
    fn expired_numbers(all: &[Backup]) -> Vec<u8> {
        numbers(expired(&policy("1", 0), Scope::All, all, 1000))
    }

    /// Returns a backup of `v` that has this time, and that the target has received at the time `stored`.
    fn dated(number: u8, time: u64, stored: u64) -> Backup {
        let at = |time: u64| Timestamp::from_second(time.cast_signed()).unwrap();
        let mut backup = backup(number, 1, "v", 10);
        backup.time = at(time);
        backup.stored = Some(at(stored));
        backup
    }

    #[test]
    fn a_backup_stays_while_any_of_its_volumes_needs_it() {
        let mut all = Vec::from_iter((0..5).map(|n| dated(n, u64::from(n) * DAY, u64::from(n) * DAY)));
        all[1] = joined(all[1].clone(), backup(1, 1, "w", 11));
        assert_eq!(numbers(expired(&policy("2d", 0), Scope::All, &all, 99 * DAY)), [0, 2]);
    }

    #[test]
    fn a_backup_expires_only_for_a_newer_one_of_the_same_volume_or_directory() {
        for name in ["v", "/d"] {
            let first = backup(1, 1, name, 10);
            assert_eq!(expired_numbers(&[first.clone(), backup(2, 1, name, 10)]), [1]);
            for other in [backup(2, 1, name, 11), backup(2, 2, name, 10), backup(2, 1, &format!("{name}2"), 10)] {
                assert_eq!(expired_numbers(&[first.clone(), other]), [0; 0], "{name}");
            }
        }
        // An import gives the volume another inode, but keeps its identity.
        let imported = |number, inode| tagged(backup(number, 1, "v", inode), format!("{}ab", identity_tag("v")));
        assert_eq!(expired_numbers(&[imported(1, 10), imported(2, 11)]), [1]);
    }

    #[test]
    fn suspect_backups_never_displace_the_last_good_one() {
        type AddFlaw = fn(&mut Backup);
        let flaws: [(&str, AddFlaw); 4] = [
            ("v", |backup| backup.is_unrestorable = true),
            ("v", |backup| backup.tags.push(damage_tag("v"))),
            ("/d", |backup| backup.directories[0].damaged = 1),
            ("/d", |backup| backup.tags.push(incomplete_tag("/d"))),
        ];
        for (name, add_flaw) in flaws {
            let good = |number| backup(number, 1, name, 10);
            let suspect = |number| {
                let mut backup = good(number);
                add_flaw(&mut backup);
                backup
            };
            assert_eq!(expired_numbers(&[good(1), good(2), suspect(3), suspect(4)]), [1, 3], "{name}");
            assert_eq!(expired_numbers(&[good(1), suspect(2), good(3)]), [1, 2], "{name}");
        }
    }

    #[test]
    fn rewritten_backups_stay_until_there_is_a_newer_good_one() {
        let mut all = Vec::from_iter((1..=4).map(|number| backup(number, 1, "v", 10)));
        all.iter_mut().for_each(|backup| backup.is_rewritten = true);
        assert_eq!(expired_numbers(&all), [0; 0]);
        all[1].is_unrestorable = true;
        all[3].is_unrestorable = true;
        assert_eq!(expired_numbers(&all), [2]);
        all.push(backup(5, 1, "v", 10));
        assert_eq!(expired_numbers(&all), [1, 2, 3, 4]);
    }

    #[test]
    fn an_incomplete_backup_outlasts_a_newer_one_that_cannot_be_restored() {
        let mut all = [1, 2, 3].map(|number| tagged(backup(number, 1, "/d", 10), incomplete_tag("/d")));
        all[2].is_unrestorable = true;
        assert_eq!(expired_numbers(&all), [1]);
    }

    #[test]
    fn no_backup_expires_before_the_minimum_age() {
        let all = [1, 2, 3, 4].map(|n| dated(n, u64::from(n) * HOUR, u64::from(n) * HOUR));
        let expired_at = |now| numbers(expired(&policy("7d", 3 * HOUR), Scope::All, &all, now));
        assert_eq!(expired_at(4 * HOUR - 1), [0; 0]);
        assert_eq!(expired_at(5 * HOUR), [1, 2]);
        assert_eq!(expired_at(99 * DAY), [1, 2, 3]);
    }

    #[test]
    fn the_last_good_backup_before_each_recovery_stays() {
        let plain = |number| backup(number, 1, "v", 10);
        let recovered = |number, recovery| tagged(plain(number), format!("{}{recovery}", recovery_tag("v")));
        let damaged = tagged(plain(3), damage_tag("v"));
        let all = [plain(1), plain(2), damaged, recovered(4, 7), recovered(5, 7), recovered(6, 8), recovered(7, 8)];
        assert_eq!(expired_numbers(&all), [1, 3, 4, 6]);
    }

    #[test]
    fn a_schedule_deletes_only_its_own_backups_of_what_it_selects_now() {
        let own = |backup| tagged(backup, format!("{SCHEDULE_TAG}s"));
        let metadata = |number| {
            let mut backup = own(backup(number, 1, METADATA, 0));
            backup.tags.retain(|tag| !tag.contains(METADATA));
            backup
        };
        let all = [
            own(backup(1, 1, "v", 9)),
            own(backup(2, 1, "v", 9)),
            backup(3, 1, "v", 10),
            own(backup(4, 2, "v", 10)),
            own(joined(backup(5, 1, "v", 10), backup(5, 1, "w", 11))),
            own(backup(6, 1, "v", 10)),
            own(backup(7, 1, "v", 10)),
            own(backup(8, 1, "w", 11)),
            own(backup(9, 1, "/d", 12)),
            own(backup(10, 1, "/d", 12)),
            metadata(11),
            metadata(12),
        ];
        let expired_with = |selected: &[(&str, Option<u64>)]| {
            let selected = selected.iter().map(|(name, inode)| (name.to_string(), inode.map(InodeId))).collect();
            let scope = Scope::Schedule { cluster: ClusterId(1), name: "s", selected: &selected };
            numbers(expired(&policy("1", 0), scope, &all, 1000))
        };
        assert_eq!(expired_with(&[]), [0; 0]);
        assert_eq!(expired_with(&[("v", Some(10))]), [6]);
        assert_eq!(expired_with(&[("v", Some(10)), ("w", Some(11))]), [5, 6]);
        assert_eq!(expired_with(&[("/d", Some(12)), (METADATA, None)]), [9, 11]);
    }

    #[test]
    fn backups_with_false_dates_displace_none_that_was_stored_in_an_earlier_period() {
        let (keep, today) = (policy("14d,12mo", 0), 400);
        let good = [30, 200, 397, 398, 399].map(|day| day * DAY + 2 * HOUR);
        for seed in 0..50 {
            let mut rng = Rng::new(seed);
            let mut all = Vec::from_iter((0..).zip(good).map(|(number, time)| dated(number, time, time + 60)));
            for number in 10..250 {
                all.push(dated(number, rng.below((today + 9) * DAY), today * DAY + u64::from(number)));
            }
            all.sort_by_key(|backup| backup.time);
            let deleted = numbers(expired(&keep, Scope::All, &all, today * DAY + HOUR));
            assert!(deleted.len() > 200 && deleted.iter().all(|number| *number >= 10), "seed {seed}: {deleted:?}");
        }
    }

    #[test]
    fn a_target_whose_clock_is_wrong_or_that_was_copied_keeps_what_the_policy_names() {
        let stored_times: [fn(u64) -> u64; 3] = [|time| time + 999 * DAY, |_| 9 * DAY, |_| 0];
        for stored in stored_times {
            let all = [1, 2, 3, 4].map(|n| dated(n, u64::from(n) * DAY, stored(u64::from(n) * DAY)));
            assert_eq!(numbers(expired(&policy("2d", 0), Scope::All, &all, 9 * DAY)), [1, 2]);
        }
    }
}
