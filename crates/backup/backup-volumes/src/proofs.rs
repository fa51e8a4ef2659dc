//! Reads backups back, and shows when they were last proved readable.

use crate::catalog::{Series, cluster_id_of, seconds};
use crate::error::classify;
use crate::identity::{inode_of, names_in, source_id};
use crate::targets::Target;
use anyhow::Result;
use backup_repository::{Backup, Depth, VerifyReport};
use std::collections::BTreeMap;
use types::InodeId;

/// The newest backups of one volume or directory.
#[derive(Debug, PartialEq, Eq)]
pub struct Newest<'a> {
    pub name: &'a str,
    pub backup: &'a Backup,
    /// The newest one whose data has all been read back.
    pub proved: Option<&'a Backup>,
}

/// `all` is oldest first. The result is sorted by name.
pub fn newest_by_source(all: &[Backup]) -> Vec<Newest<'_>> {
    let mut sources = BTreeMap::new();
    for backup in all.iter().rev() {
        for name in names_in(backup) {
            let key = (name, cluster_id_of(backup), source_id(backup, name));
            let newest = sources.entry(key).or_insert(Newest { name, backup, proved: None });
            newest.proved = newest.proved.or(backup.proved.map(|_| backup));
        }
    }
    sources.into_values().collect()
}

impl Series {
    /// Returns when the newest backup of a volume or directory, or without an inode of the metadata, was proved readable.
    pub fn proved(&self, name: &str, ino: Option<InodeId>) -> Option<u64> {
        let is_own = |backup: &&Backup| names_in(backup).any(|own| own == name) && inode_of(backup, name) == ino;
        self.0.iter().rfind(is_own)?.proved.map(seconds)
    }
}

impl Target {
    /// Like [`Self::list`], and also sets [`Backup::proved`] and [`Backup::is_unrestorable`].
    pub fn list_with_proofs(&self) -> Result<Vec<Backup>> {
        let mut all = self.list_for_retention()?;
        self.repository.read_log().map_err(classify)?.annotate(&mut all);
        Ok(all)
    }

    /// Like [`Self::verify`]. Once `is_out_of_patience`, it leaves the rest of a share to the next verification, or fails as
    /// cancelled if it is still waiting for a lock.
    pub fn verify_until(&self, depth: Depth, is_out_of_patience: &(dyn Fn() -> bool + Sync)) -> Result<VerifyReport> {
        self.observer.enable_cancellation()?;
        let mut monitor = self.monitor(&*self.observer);
        monitor.is_out_of_patience = is_out_of_patience;
        self.repository.verify(depth, &monitor).map_err(classify)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::backup;
    use jiff::Timestamp;

    #[test]
    fn a_proof_counts_only_for_its_own_backup_and_volume() {
        let mut all = [backup(1, 1, "v", 10), backup(2, 1, "v", 10), backup(3, 1, "v", 10), backup(4, 1, "w", 11)];
        for number in [0, 1, 3] {
            all[number].proved = Timestamp::from_second(9).ok();
        }
        let expected = [
            Newest { name: "v", backup: &all[2], proved: Some(&all[1]) },
            Newest { name: "w", backup: &all[3], proved: Some(&all[3]) },
        ];
        assert_eq!(newest_by_source(&all), expected);
        let series = Series(all.into());
        let proved = [("v", 10), ("w", 11), ("w", 12)].map(|(name, ino)| series.proved(name, Some(InodeId(ino))));
        assert_eq!(proved, [None, Some(9), None]);
    }
}
