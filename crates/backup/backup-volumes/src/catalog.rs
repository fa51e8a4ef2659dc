//! Lists, selects, verifies and deletes the backups in a target.

use crate::error::classify;
use crate::progress::Observed;
use crate::targets::Target;
use anyhow::Result;
use backup_repository::{Backup, Depth, PruneReport, Retention, VerifyReport};
use jiff::Timestamp;
use session::error::{ErrorKind, OrError};
use session::{bail_as, ensure_as};
use std::collections::{BTreeMap, BTreeSet};

pub(crate) const CLUSTER_TAG: &str = "pstorage-cluster/";
pub(crate) const CLUSTER_ID_TAG: &str = "pstorage-cluster-id/";
const SHORT_ID_LEN: usize = 8;
/// A pack with less unused space is not worth downloading and uploading again.
const UNUSED_PERCENT_MAX: u8 = 25;

/// Starts the tag with a volume's inode number, which distinguishes it from other volumes that have had its name.
pub(crate) fn volume_tag(name: &str) -> String {
    format!("pstorage-volume/{name}/")
}

fn tag<'a>(backup: &'a Backup, prefix: &str) -> &'a str {
    backup.tags.iter().find_map(|tag| tag.strip_prefix(prefix)).unwrap_or_default()
}

/// Returns the name of the cluster that a backup comes from.
pub fn cluster_of(backup: &Backup) -> &str {
    tag(backup, CLUSTER_TAG)
}

/// Abbreviates an id as restic does.
pub fn short_id(id: impl ToString) -> String {
    id.to_string().chars().take(SHORT_ID_LEN).collect()
}

fn find_by_id<'a>(all: &'a [Backup], id: &str) -> Result<&'a Backup> {
    ensure_as!(
        InvalidInput,
        id.len() >= SHORT_ID_LEN,
        "`{id}` is not the id of a backup, which has at least {SHORT_ID_LEN} digits"
    );
    match Vec::from_iter(all.iter().filter(|backup| backup.id.to_string().starts_with(&id.to_ascii_lowercase())))[..] {
        [only] => Ok(only),
        [] => bail_as!(NotFound, "backup {id} does not exist; `pstorage backup list` shows those that do"),
        _ => bail_as!(InvalidInput, "several ids start with {id}; `pstorage backup list --json` shows them in full"),
    }
}

impl Target {
    /// Oldest first. A backup that cannot be read causes a warning.
    pub fn list(&self) -> Result<Vec<Backup>> {
        let listing = self.repository.list(&Observed(&*self.observer)).map_err(classify)?;
        for (id, error) in listing.damaged {
            self.observer.warn(&format!("backup {} is left out: {error}", short_id(id)));
        }
        Ok(listing.backups)
    }

    /// Returns the backups whose ids start with these.
    pub fn find(&self, ids: &[String]) -> Result<Vec<Backup>> {
        let all = self.list()?;
        ids.iter().map(|id| find_by_id(&all, id).cloned()).collect()
    }

    /// Returns the backup with this id, or else the volume's newest.
    pub(crate) fn select(&self, volume: &str, id: Option<&str>) -> Result<Backup> {
        let mut all = self.list()?;
        if let Some(id) = id {
            all = vec![find_by_id(&all, id)?.clone()];
        }
        all.retain(|backup| backup.image(volume).is_some());
        ensure_as!(
            InvalidInput,
            BTreeSet::from_iter(all.iter().map(cluster_of)).len() <= 1,
            "several clusters have backed up a volume `{volume}`; choose from `pstorage backup list {volume}` with --backup"
        );
        let place = id.map_or(format!("target `{}`", self.name), |id| format!("backup {id}"));
        all.pop()
            .or_error(ErrorKind::NotFound, || format!("{place} has no volume `{volume}`; see `pstorage backup list`"))
    }

    /// Returns the backups that the policy keeps for none of their volumes.
    pub fn expired(&self, policy: &Retention) -> Result<Vec<Backup>> {
        let all = self.list()?;
        let entries = all.iter().enumerate().flat_map(|(position, backup)| {
            backup.images.iter().map(move |image| {
                let series = (tag(backup, CLUSTER_ID_TAG), &image.name, tag(backup, &volume_tag(&image.name)));
                (series, position, backup.time)
            })
        });
        let kept = kept(policy, entries, Timestamp::now());
        Ok(all
            .into_iter()
            .enumerate()
            .filter(|(position, _)| !kept.contains(position))
            .map(|(_, backup)| backup)
            .collect())
    }

    /// Their data stays until [`Self::prune`].
    pub fn delete(&self, backups: &[Backup]) -> Result<()> {
        self.observer.enable_cancellation()?;
        self.repository
            .forget(&Vec::from_iter(backups.iter().map(|backup| backup.id)), &Observed(&*self.observer))
            .map_err(classify)
    }

    /// Frees the space that no backup needs. If the target has no space for repacking, only whole packs are freed.
    pub fn prune(&self) -> Result<PruneReport> {
        self.observer.enable_cancellation()?;
        let prune = |percent| self.repository.prune(percent, &Observed(&*self.observer)).map_err(classify);
        match prune(UNUSED_PERCENT_MAX) {
            Err(error) if ErrorKind::of(&error) == ErrorKind::NoSpace => {
                self.observer.note(
                    "the target is too full for repacking, so only unused packs are deleted; prune again afterwards",
                );
                prune(100)
            }
            result => result,
        }
    }

    pub fn verify(&self, depth: Depth) -> Result<VerifyReport> {
        self.observer.enable_cancellation()?;
        self.repository.verify(depth, &Observed(&*self.observer)).map_err(classify)
    }
}

/// Applies a policy to each series separately. An entry has its series, the position of its backup, and its time.
fn kept<S: Ord>(
    policy: &Retention,
    entries: impl Iterator<Item = (S, usize, Timestamp)>,
    now: Timestamp,
) -> BTreeSet<usize> {
    let mut all: BTreeMap<S, (Vec<usize>, Vec<Timestamp>)> = BTreeMap::new();
    entries.for_each(|(series, position, time)| all.entry(series).or_default().extend([(position, time)]));
    let of_series = |(positions, times): (Vec<usize>, Vec<Timestamp>)| {
        let expired = BTreeSet::from_iter(policy.expired(&times, now));
        (0..).zip(positions).filter(move |(nth, _)| !expired.contains(nth)).map(|(_, position)| position)
    };
    all.into_values().flat_map(of_series).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_backup_stays_while_any_of_its_volumes_needs_it() {
        let day = |n: usize| Timestamp::from_second(86_400 * n as i64).unwrap();
        let entries =
            [("a", 0), ("a", 1), ("b", 1), ("a", 2), ("a", 3), ("a", 4)].map(|(volume, n)| (volume, n, day(n)));
        assert_eq!(kept(&"2d".parse().unwrap(), entries.into_iter(), day(99)), BTreeSet::from([1, 3, 4]));
    }
}
