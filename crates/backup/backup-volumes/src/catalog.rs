//! Lists, selects, verifies and deletes the backups in a target.

use crate::directories::paths::{self, is_path};
use crate::error::classify;
use crate::metadata::METADATA;
use crate::progress::Observed;
use crate::targets::Target;
use anyhow::Result;
use backup_repository::{Backup, Depth, Id, Listing, PruneReport, UnlockReport, VerifyReport};
use jiff::Timestamp;
use session::error::{ErrorKind, OrError};
use session::{bail_as, ensure_as};
use std::collections::{BTreeMap, BTreeSet};
use types::retention::Retention;
use types::{ClusterId, InodeId};

pub(crate) const CLUSTER_TAG: &str = "pstorage-cluster/";
pub(crate) const CLUSTER_ID_TAG: &str = "pstorage-cluster-id/";
pub(crate) const SCHEDULE_TAG: &str = "pstorage-schedule/";
const SHORT_ID_LEN: usize = 8;
/// In seconds.
const CLOCK_TOLERANCE: u64 = 600;
/// A pack with less unused space is not worth downloading and uploading again.
const UNUSED_PERCENT_MAX: u8 = 25;

/// Starts the tag with a volume's inode number, which distinguishes it from other volumes that have had its name.
pub(crate) fn volume_tag(name: &str) -> String {
    format!("pstorage-volume/{name}/")
}

/// Starts the tag with a volume's identity, which an import preserves although the volume gets another inode.
pub(crate) fn identity_tag(name: &str) -> String {
    format!("pstorage-identity/{name}/")
}

/// The tag of a backup whose volume had lost data.
pub(crate) fn damage_tag(name: &str) -> String {
    format!("pstorage-damaged/{name}")
}

/// Whether the volume, or the directory with exactly this path, had lost data before the backup was made.
pub fn is_damaged(backup: &Backup, name: &str) -> bool {
    backup.tags.contains(&damage_tag(name)) || backup.directories.iter().any(|own| own.path == name && own.damaged > 0)
}

fn tag<'a>(backup: &'a Backup, prefix: &str) -> &'a str {
    backup.tags.iter().find_map(|tag| tag.strip_prefix(prefix)).unwrap_or_default()
}

/// Returns the name of the cluster that a backup comes from.
pub fn cluster_of(backup: &Backup) -> &str {
    tag(backup, CLUSTER_TAG)
}

/// Returns the name of the schedule that has made a backup.
pub fn schedule_of(backup: &Backup) -> Option<&str> {
    Some(tag(backup, SCHEDULE_TAG)).filter(|name| !name.is_empty())
}

/// Whether a backup has a volume of this name. For a path, whether it has a directory above, at or below that path.
pub fn contains(backup: &Backup, name: &str) -> bool {
    if !is_path(name) {
        return backup.image(name).is_some();
    }
    let path = paths::normalize(name).unwrap_or_else(|_| name.trim_end_matches('/').into());
    let prefix = format!("{path}/");
    backup.directory(&path).is_some() || backup.directories.iter().any(|directory| directory.path.starts_with(&prefix))
}

pub(crate) fn is_from(backup: &Backup, cluster: ClusterId) -> bool {
    tag(backup, CLUSTER_ID_TAG) == format!("{:032x}", cluster.0)
}

/// The backups that one schedule of one cluster has made, oldest first.
pub struct Series(pub Vec<Backup>);

impl Series {
    pub fn of(all: &[Backup], cluster: ClusterId, schedule: &str) -> Series {
        let is_own = |backup: &&Backup| is_from(backup, cluster) && schedule_of(backup) == Some(schedule);
        Series(all.iter().filter(is_own).cloned().collect())
    }

    /// Returns the time of the newest backup of a volume or directory, or without an inode of the metadata, that is not later than
    /// `now`.
    pub fn newest(&self, name: &str, ino: Option<InodeId>, now: u64) -> Option<u64> {
        let (prefix, number) = (volume_tag(name), ino.map(|ino| ino.0.to_string()).unwrap_or_default());
        let own = self.0.iter().filter(|backup| {
            backup.image(name).is_some() && tag(backup, &prefix) == number
                || backup.directories.iter().any(|own| own.path == name && Some(InodeId(own.inode)) == ino)
        });
        own.map(|backup| seconds(backup.time)).filter(|time| *time <= now).max()
    }
}

/// Abbreviates an id as restic does.
pub fn short_id(id: impl ToString) -> String {
    id.to_string().chars().take(SHORT_ID_LEN).collect()
}

fn find_id(all: impl Iterator<Item = Id>, id: &str) -> Result<Id> {
    ensure_as!(
        InvalidInput,
        id.len() >= SHORT_ID_LEN,
        "`{id}` is not the id of a backup, which has at least {SHORT_ID_LEN} digits"
    );
    match Vec::from_iter(all.filter(|other| other.to_string().starts_with(&id.to_ascii_lowercase())))[..] {
        [only] => Ok(only),
        [] => bail_as!(NotFound, "backup {id} does not exist; `pstorage backup list` shows those that do"),
        _ => bail_as!(InvalidInput, "several ids start with {id}; `pstorage backup list --json` shows them in full"),
    }
}

/// See [`Target::select`]. `all` is oldest first.
fn select(target: &str, mut all: Vec<Backup>, volume: &str, id: Option<&str>, now: Timestamp) -> Result<Backup> {
    if let Some(id) = id {
        let id = find_id(all.iter().map(|backup| backup.id), id)?;
        all.retain(|backup| backup.id == id);
    }
    all.retain(|backup| backup.image(volume).is_some() || backup.directory(volume).is_some());
    let what = match volume {
        METADATA => "metadata".into(),
        path if is_path(path) => format!("path `{path}`"),
        _ => format!("volume `{volume}`"),
    };
    ensure_as!(
        InvalidInput,
        BTreeSet::from_iter(all.iter().map(cluster_of)).len() <= 1,
        "the target has {what} of several clusters; choose from `pstorage backup list {volume}` with --backup"
    );
    // Either that backup or this host has had a wrong clock, so the order of the backups is unknown.
    if let [_, .., newest] = &all[..] {
        ensure_as!(
            InvalidInput,
            seconds(newest.time) <= seconds(now) + CLOCK_TOLERANCE,
            "backup {} of {what} is dated {:.0}, which is in the future, so it may not be the newest; check this host's clock, or \
             choose from `pstorage backup list {volume}` with --backup",
            short_id(newest.id),
            newest.time
        );
    }
    let place = id.map_or(format!("target `{target}`"), |id| format!("backup {id}"));
    all.pop().or_error(ErrorKind::NotFound, || format!("{place} has no {what}; see `pstorage backup list`"))
}

impl Target {
    /// Oldest first. A backup that cannot be read causes a warning.
    pub fn list(&self) -> Result<Vec<Backup>> {
        let listing = self.repository.list(&self.monitor(&*self.observer)).map_err(classify)?;
        for (id, error) in listing.damaged {
            self.observer.warn(&format!("backup {} is left out: {error}", short_id(id)));
        }
        Ok(listing.backups)
    }

    /// Returns the full ids that start with these, and those of their backups that can be read.
    pub fn find(&self, ids: &[String]) -> Result<(Vec<Id>, Vec<Backup>)> {
        let Listing { mut backups, untagged, damaged } =
            self.repository.list(&self.monitor(&*self.observer)).map_err(classify)?;
        backups.extend(untagged);
        let all = || backups.iter().map(|backup| backup.id).chain(damaged.iter().map(|(id, _)| *id));
        let found = ids.iter().map(|id| find_id(all(), id)).collect::<Result<BTreeSet<_>>>()?;
        backups.retain(|backup| found.contains(&backup.id));
        Ok((found.into_iter().collect(), backups))
    }

    /// Returns the backup with this id, or else the newest of the volume or path.
    pub(crate) fn select(&self, volume: &str, id: Option<&str>) -> Result<Backup> {
        select(&self.name, self.list()?, volume, id, Timestamp::now())
    }

    /// Returns the backups that the policy keeps for none of their volumes.
    pub fn expired(&self, policy: &Retention) -> Result<Vec<Backup>> {
        Ok(expired(policy, &self.list()?, seconds(Timestamp::now())).into_iter().cloned().collect())
    }

    /// Their data stays until [`Self::prune`].
    pub fn delete(&self, ids: &[Id]) -> Result<()> {
        self.observer.enable_cancellation()?;
        self.repository.forget(ids, &self.monitor(&*self.observer)).map_err(classify)
    }

    /// Frees the space that no backup needs. If the target has no space for repacking, only whole packs are freed.
    pub fn prune(&self) -> Result<PruneReport> {
        self.prune_with(self.monitor(&*self.observer))
    }

    /// Like [`Self::prune`], but fails as busy if other operations keep the target locked until `is_out_of_patience`.
    pub fn prune_unless(&self, is_out_of_patience: &(dyn Fn() -> bool + Sync)) -> Result<PruneReport> {
        let mut monitor = self.monitor(&*self.observer);
        monitor.is_out_of_patience = is_out_of_patience;
        match self.prune_with(monitor) {
            Err(error) if ErrorKind::of(&error) == ErrorKind::Cancelled && !self.observer.is_cancelled() => {
                bail_as!(
                    Busy,
                    "other operations keep it locked; `pstorage backup unlock --target {}` lists them",
                    self.name
                )
            }
            result => result,
        }
    }

    fn prune_with(&self, monitor: Observed) -> Result<PruneReport> {
        self.observer.enable_cancellation()?;
        let prune = |percent| self.repository.prune(percent, &monitor).map_err(classify);
        match prune(UNUSED_PERCENT_MAX) {
            Err(error) if ErrorKind::of(&error) == ErrorKind::NoSpace => {
                self.observer.note(
                    "the target is too full for repacking, so only unused packs are deleted; prune again afterwards",
                );
                prune(100).map_err(|error| match ErrorKind::of(&error) {
                    ErrorKind::NoSpace => {
                        error.context("pruning needs a few MiB of free space for its lock and the new index")
                    }
                    _ => error,
                })
            }
            result => result,
        }
    }

    /// Removes the locks whose holders are known to have ended, or with `all` every lock.
    pub fn unlock(&self, all: bool) -> Result<UnlockReport> {
        self.repository.unlock(all).map_err(classify)
    }

    /// Frees the memory of the index, for a target that stays open.
    pub fn release_memory(&self) {
        self.repository.release_memory();
    }

    pub fn verify(&self, depth: Depth) -> Result<VerifyReport> {
        self.observer.enable_cancellation()?;
        self.repository.verify(depth, &self.monitor(&*self.observer)).map_err(classify)
    }
}

fn seconds(time: Timestamp) -> u64 {
    time.as_second().try_into().unwrap_or(0)
}

/// Returns the backups that the policy keeps for none of their volumes and directories. `all` is oldest first, and `now` in seconds
/// since 1970.
pub fn expired<'a>(policy: &Retention, all: &'a [Backup], now: u64) -> Vec<&'a Backup> {
    let entries = all.iter().enumerate().flat_map(|(position, backup)| {
        let volumes = backup.images.iter().map(move |image| {
            let identity = Some(tag(backup, &identity_tag(&image.name))).filter(|identity| !identity.is_empty());
            let volume = identity.unwrap_or_else(|| tag(backup, &volume_tag(&image.name)));
            (&image.name, volume.to_owned())
        });
        let directories = backup.directories.iter().map(|directory| (&directory.path, directory.inode.to_string()));
        volumes.chain(directories).map(move |own| ((tag(backup, CLUSTER_ID_TAG), own), position, seconds(backup.time)))
    });
    // The backups of damaged data must not displace the intact ones, which may be all that is left of what was lost.
    let intact = entries.clone().filter(|((_, (name, _)), position, _)| !is_damaged(&all[*position], name));
    let kept = &kept(policy, intact, now) | &kept(policy, entries, now);
    all.iter().enumerate().filter(|(position, _)| !kept.contains(position)).map(|(_, backup)| backup).collect()
}

/// Applies a policy to each series separately. An entry has its series, the position of its backup, and its time.
fn kept<S: Ord>(policy: &Retention, entries: impl Iterator<Item = (S, usize, u64)>, now: u64) -> BTreeSet<usize> {
    let mut all: BTreeMap<S, (Vec<usize>, Vec<u64>)> = BTreeMap::new();
    entries.for_each(|(series, position, time)| all.entry(series).or_default().extend([(position, time)]));
    let of_series = |(positions, times): (Vec<usize>, Vec<u64>)| {
        let expired = BTreeSet::from_iter(policy.expired(&times, now));
        (0..).zip(positions).filter(move |(nth, _)| !expired.contains(nth)).map(|(_, position)| position)
    };
    all.into_values().flat_map(of_series).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::{assert_refused, backup};
    use ErrorKind::{InvalidInput, NotFound};

    #[test]
    fn a_backup_stays_while_any_of_its_volumes_needs_it() {
        let day = |n: usize| 86_400 * n as u64;
        let entries =
            [("a", 0), ("a", 1), ("b", 1), ("a", 2), ("a", 3), ("a", 4)].map(|(volume, n)| (volume, n, day(n)));
        assert_eq!(kept(&"2d".parse().unwrap(), entries.into_iter(), day(99)), BTreeSet::from([1, 3, 4]));
    }

    fn tagged(mut backup: Backup, tag: String) -> Backup {
        backup.tags.push(tag);
        backup
    }

    /// Returns the numbers of the backups that expire if only the newest is kept.
    fn expired_numbers(all: &[Backup]) -> Vec<u8> {
        expired(&Retention::newest(1), all, 1000).iter().map(|backup| backup.id.0[0]).collect()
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
    fn backups_of_damaged_data_never_displace_the_last_intact_one() {
        for name in ["v", "/d"] {
            let intact = |number| backup(number, 1, name, 10);
            let damaged = |number| {
                let mut backup = intact(number);
                match backup.directories.first_mut() {
                    Some(directory) => directory.damaged = 1,
                    None => backup.tags.push(damage_tag(name)),
                }
                backup
            };
            assert_eq!(expired_numbers(&[intact(1), intact(2), damaged(3), damaged(4)]), [1, 3], "{name}");
            assert_eq!(expired_numbers(&[intact(1), damaged(2), intact(3)]), [1, 2], "{name}");
        }
    }

    #[test]
    fn a_schedule_sees_only_its_own_backups_of_the_present_volume() {
        let of = |schedule: &str, backup| tagged(backup, format!("{SCHEDULE_TAG}{schedule}"));
        let all = [
            of("s", backup(1, 1, "v", 10)),
            of("s", backup(2, 1, "v", 10)),
            of("s", backup(3, 1, "/d", 20)),
            of("s", backup(4, 2, "v", 10)),
            of("s2", backup(5, 1, "v", 10)),
            backup(6, 1, "v", 10),
        ];
        let series = Series::of(&all, ClusterId(1), "s");
        assert_eq!(series.0, all[..3]);
        for (name, inode, now, expected) in [
            ("v", 10, 9, Some(2)),
            ("v", 10, 1, Some(1)),
            ("v", 11, 9, None),
            ("w", 10, 9, None),
            ("/d", 20, 9, Some(3)),
            ("/d", 21, 9, None),
        ] {
            assert_eq!(series.newest(name, Some(InodeId(inode)), now), expected, "{name} {inode} {now}");
        }
    }

    #[test]
    fn a_restore_takes_the_newest_backup_unless_that_is_ambiguous() {
        let all = vec![
            backup(1, 1, "v", 10),
            backup(2, 1, "v", 10),
            backup(3, 1, "both", 11),
            backup(4, 2, "both", 11),
            backup(5, 1, "/d", 20),
        ];
        let selected =
            |name, id| select("nas", all.clone(), name, id, Timestamp::UNIX_EPOCH).map(|backup| backup.id.0[0]);
        for (name, id, expected) in
            [("v", None, 2), ("v", Some("01010101"), 1), ("both", Some("03030303"), 3), ("/d/f", None, 5)]
        {
            assert_eq!(selected(name, id).unwrap(), expected, "{name} {id:?}");
        }
        for (name, id, kind, text) in [
            ("both", None, InvalidInput, "volume `both` of several clusters"),
            ("w", None, NotFound, "target `nas` has no volume `w`"),
            ("/e", None, NotFound, "has no path `/e`"),
            (METADATA, None, NotFound, "has no metadata"),
            ("v", Some("03030303"), NotFound, "backup 03030303 has no volume `v`"),
        ] {
            assert_refused(selected(name, id), kind, text);
        }
    }

    #[test]
    fn a_backup_from_the_future_is_restored_only_by_its_id() {
        let select_with = |seconds, id| {
            let mut all = vec![backup(1, 1, "v", 10), backup(2, 1, "v", 10)];
            all[1].time = Timestamp::from_second(seconds).unwrap();
            select("nas", all, "v", id, Timestamp::UNIX_EPOCH)
        };
        select_with(600, None).unwrap();
        assert_refused(select_with(601, None), InvalidInput, "in the future");
        select_with(601, Some("02020202")).unwrap();
    }

    #[test]
    fn an_id_needs_eight_digits_and_must_be_unique() {
        let mut similar = Id([0xab; 32]);
        similar.0[4] = 0;
        let find = |text| find_id([Id([0xab; 32]), similar].into_iter(), text);
        assert_eq!(find("ABABABAB0").unwrap(), similar);
        assert_refused(find("abababa"), InvalidInput, "at least 8 digits");
        assert_refused(find("abababab"), InvalidInput, "several ids");
        assert_refused(find("cdcdcdcd"), NotFound, "does not exist");
    }

    #[test]
    fn a_listing_for_a_path_has_the_directories_above_and_below_it() {
        let backup = backup(1, 1, "/srv/data", 20);
        for (path, expected) in [
            ("/", true),
            ("/srv", true),
            ("/srv//data/", true),
            ("/srv/data/f", true),
            ("/srv/dat", false),
            ("/srv/data2", false),
            ("data", false),
        ] {
            assert_eq!(contains(&backup, path), expected, "{path}");
        }
    }
}
