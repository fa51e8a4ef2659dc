//! Lists, verifies and deletes the backups in a target.

use crate::directories::paths::{self, is_path};
use crate::error::{classify, may_be_full};
use crate::identity::{inode_of, names_in};
use crate::progress::Observed;
use crate::retention::{Policy, Scope, expired};
use crate::targets::Target;
use anyhow::Result;
use backup_repository::{Backup, Depth, Id, Listing, PruneReport, UnlockReport, VerifyReport, incomplete_tag};
use jiff::Timestamp;
use session::error::ErrorKind;
use session::{bail_as, ensure_as};
use std::collections::BTreeSet;
use types::{ClusterId, InodeId};

pub(crate) const CLUSTER_TAG: &str = "pstorage-cluster/";
pub(crate) const CLUSTER_ID_TAG: &str = "pstorage-cluster-id/";
pub(crate) const SCHEDULE_TAG: &str = "pstorage-schedule/";
/// The tag of a backup of directories that was made with exclusions.
pub(crate) const EXCLUSIONS_TAG: &str = "pstorage-exclusions";
pub(crate) const SHORT_ID_LEN: usize = 8;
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

/// Whether the backup lacks entries of the directory with exactly this path.
pub fn is_incomplete(backup: &Backup, path: &str) -> bool {
    backup.tags.contains(&incomplete_tag(path))
}

/// A suspect backup of a volume or directory may lack what an earlier one has.
pub(crate) fn is_suspect(backup: &Backup, name: &str) -> bool {
    backup.is_unrestorable || is_damaged(backup, name) || is_incomplete(backup, name) || backup.is_rewritten
}

/// Starts the tag with the time of the volume's last `volume recover`, if that has left it with a mix of old and new blocks.
pub(crate) fn recovery_tag(name: &str) -> String {
    format!("pstorage-recovered/{name}/")
}

pub(crate) fn recovery_of<'a>(backup: &'a Backup, name: &str) -> Option<&'a str> {
    Some(tag(backup, &recovery_tag(name))).filter(|time| !time.is_empty())
}

pub(crate) fn tag<'a>(backup: &'a Backup, prefix: &str) -> &'a str {
    backup.tags.iter().find_map(|tag| tag.strip_prefix(prefix)).unwrap_or_default()
}

/// Returns the name of the cluster that a backup comes from.
pub fn cluster_of(backup: &Backup) -> &str {
    tag(backup, CLUSTER_TAG)
}

/// Returns the id of the cluster that a backup comes from, in 32 hexadecimal digits.
pub fn cluster_id_of(backup: &Backup) -> &str {
    tag(backup, CLUSTER_ID_TAG)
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
    cluster_id_of(backup) == format!("{:032x}", cluster.0)
}

/// The backups that one schedule of one cluster has made, oldest first.
pub struct Series(pub Vec<Backup>);

impl Series {
    pub fn of(all: &[Backup], cluster: ClusterId, schedule: &str) -> Series {
        Series(all.iter().filter(|backup| Series::includes(backup, cluster, schedule)).cloned().collect())
    }

    pub(crate) fn includes(backup: &Backup, cluster: ClusterId, schedule: &str) -> bool {
        is_from(backup, cluster) && schedule_of(backup) == Some(schedule)
    }

    /// Returns the time of the newest backup of a volume or directory, or without an inode of the metadata, that is not later than
    /// `now`.
    pub fn newest(&self, name: &str, ino: Option<InodeId>, now: u64) -> Option<u64> {
        let is_own = |backup: &&Backup| names_in(backup).any(|own| own == name) && inode_of(backup, name) == ino;
        let own = self.0.iter().filter(is_own);
        own.map(|backup| seconds(backup.time)).filter(|time| *time <= now).max()
    }
}

/// In bytes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct PrunedSpace {
    pub freed: u64,
    /// A versioned bucket keeps the deleted objects until one of its lifecycle rules expires them.
    pub in_old_versions: u64,
}

/// Abbreviates an id as restic does.
pub fn short_id(id: impl ToString) -> String {
    id.to_string().chars().take(SHORT_ID_LEN).collect()
}

pub(crate) fn find_id(all: impl Iterator<Item = Id>, id: &str) -> Result<Id> {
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

impl Target {
    /// Oldest first. A backup that cannot be read causes a warning.
    pub fn list(&self) -> Result<Vec<Backup>> {
        let listing = self.repository.list(&self.monitor(&*self.observer)).map_err(classify)?;
        for (id, error) in listing.damaged {
            self.observer.warn(&format!("backup {} is left out: {error}", short_id(id)));
        }
        Ok(listing.backups)
    }

    /// Returns the backups whose tags restic has removed. They name no volumes or directories.
    pub fn list_untagged(&self) -> Result<Vec<Backup>> {
        Ok(self.repository.list(&self.monitor(&*self.observer)).map_err(classify)?.untagged)
    }

    /// Returns the full ids that start with these, and those of their backups that can be read.
    pub fn find(&self, ids: &[String]) -> Result<(Vec<Id>, Vec<Backup>)> {
        let Listing { mut backups, untagged, damaged } =
            self.repository.list(&self.monitor(&*self.observer)).map_err(classify)?;
        backups.extend(untagged);
        let all = || backups.iter().map(|backup| backup.id).chain(damaged.iter().map(|(id, _)| *id));
        let found = ids.iter().map(|id| find_id(all(), id)).collect::<Result<BTreeSet<_>>>()?;
        backups.retain(|backup| found.contains(&backup.id));
        self.repository.read_log().map_err(classify)?.annotate(&mut backups);
        Ok((found.into_iter().collect(), backups))
    }

    /// Returns the backups of all clusters, schedules and commands that the policy deletes.
    pub fn expired(&self, policy: &Policy) -> Result<Vec<Backup>> {
        let all = self.list_for_retention()?;
        Ok(expired(policy, Scope::All, &all, seconds(Timestamp::now())).into_iter().cloned().collect())
    }

    /// Like [`Self::list`], followed by [`Self::mark_unrestorable`].
    pub fn list_for_retention(&self) -> Result<Vec<Backup>> {
        let mut all = self.list()?;
        self.mark_unrestorable(&mut all)?;
        Ok(all)
    }

    /// Marks the backups that a verification has found to be damaged, so that they make no good one expire.
    pub fn mark_unrestorable(&self, all: &mut [Backup]) -> Result<()> {
        self.repository.mark_unrestorable(all).map_err(classify)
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

    /// Tells how much space a prune of this target has freed.
    pub fn space_after(&self, report: &PruneReport) -> PrunedSpace {
        match self.objects.is_versioned() {
            true => PrunedSpace { freed: 0, in_old_versions: report.bytes_deleted },
            false => {
                PrunedSpace { freed: report.bytes_deleted.saturating_sub(report.bytes_uploaded), in_old_versions: 0 }
            }
        }
    }

    fn prune_with(&self, monitor: Observed) -> Result<PruneReport> {
        self.observer.enable_cancellation()?;
        let prune = |percent| self.repository.prune(percent, &monitor).map_err(classify);
        match prune(UNUSED_PERCENT_MAX) {
            Err(error) if may_be_full(&error) => {
                self.observer.note(
                    "the target seems too full for repacking, so only unused packs are deleted; prune again afterwards",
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
        self.verify_until(depth, &|| false)
    }
}

pub(crate) fn seconds(time: Timestamp) -> u64 {
    time.as_second().try_into().unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::{assert_refused, backup, tagged};
    use ErrorKind::{InvalidInput, NotFound};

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
