//! The targets that the cluster stores. The leader shows them only to hosts with a server key.

use super::record::Record;
use crate::catalog::seconds;
use anyhow::Result;
use jiff::Timestamp;
use session::link::Link;
use session::observer::Observer;
use session::{files, records};
use std::cmp::Reverse;
use std::collections::BTreeMap;
use volume_admin::volumes;
use wire::volume::VolumeEvent;
use wire::volume::backups::{BACKUP_LEVEL, BACKUP_TARGET_XATTR, BACKUP_TARGETS_DIRECTORY, BackupEvent};

/// On the directory. It has the [`Removed`] targets.
const REMOVED_XATTR: &str = "trusted.pstorage.removed";
const REMOVED_MAX: usize = 64;

/// The last revisions of the targets that a user has removed. A target that is merely missing was lost with the metadata.
pub type Removed = BTreeMap<String, u64>;

/// A leader of an earlier release would show the secrets to every client.
pub fn require_support(link: &mut Link) -> Result<()> {
    volumes::require_level(link, BACKUP_LEVEL, "storing backup targets and schedules in the cluster")
}

pub fn all(link: &mut Link) -> Result<BTreeMap<String, Record>> {
    let mut all = BTreeMap::new();
    for (name, attr) in records::list(link, BACKUP_TARGETS_DIRECTORY)? {
        if let Some(stored) = files::xattr(link, attr.ino, BACKUP_TARGET_XATTR)? {
            let record = Record::decode(&stored, &format!("the cluster's backup target `{name}`"))?;
            all.insert(name, record);
        }
    }
    Ok(all)
}

pub fn save(link: &mut Link, name: &str, record: &Record, observer: &dyn Observer) -> Result<()> {
    let value = serde_json::to_vec(record)?;
    records::put(link, BACKUP_TARGETS_DIRECTORY, name, BACKUP_TARGET_XATTR, value)?;
    link.report(VolumeEvent::Backup(BackupEvent::TargetSet { target: name.into() }));
    if link.key().is_none() {
        observer.warn("the cluster has no password, so every host that can reach it can read the target's secrets");
    }
    Ok(())
}

pub fn removed(link: &mut Link) -> Result<Removed> {
    let Some(directory) = files::directory(link, BACKUP_TARGETS_DIRECTORY)? else { return Ok(Removed::new()) };
    Ok(records::read(link, directory, REMOVED_XATTR)?.unwrap_or_default())
}

/// Returns whether the target existed.
pub fn remove(link: &mut Link, name: &str) -> Result<bool> {
    let Some(ino) = records::find(link, BACKUP_TARGETS_DIRECTORY, name)? else { return Ok(false) };
    let stored = files::xattr(link, ino, BACKUP_TARGET_XATTR)?.unwrap_or_default();
    let revision = Record::decode(&stored, name).map_or(seconds(Timestamp::now()), |record| record.revision);
    records::delete(link, BACKUP_TARGETS_DIRECTORY, name)?;
    let mut all = Vec::from_iter(removed(link)?);
    all.sort_by_key(|(_, revision)| Reverse(*revision));
    all.truncate(REMOVED_MAX - 1);
    all.push((name.into(), revision));
    let directory = files::create_directory(link, BACKUP_TARGETS_DIRECTORY)?;
    files::set_xattr(link, directory, REMOVED_XATTR, Some(serde_json::to_vec(&Removed::from_iter(all))?))?;
    link.report(VolumeEvent::Backup(BackupEvent::TargetRemoved { target: name.into() }));
    Ok(true)
}
