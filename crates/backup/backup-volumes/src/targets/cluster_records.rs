//! The targets that the cluster stores. The leader shows them only to hosts with a server key.

use super::record::Record;
use anyhow::Result;
use session::link::Link;
use session::observer::Observer;
use session::{files, records};
use std::collections::BTreeMap;
use volume_admin::volumes;
use wire::volume::VolumeEvent;
use wire::volume::backups::{BACKUP_LEVEL, BACKUP_TARGET_XATTR, BACKUP_TARGETS_DIRECTORY, BackupEvent};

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

/// Returns whether the target existed.
pub fn remove(link: &mut Link, name: &str) -> Result<bool> {
    let exists = records::find(link, BACKUP_TARGETS_DIRECTORY, name)?.is_some();
    if exists {
        records::delete(link, BACKUP_TARGETS_DIRECTORY, name)?;
        link.report(VolumeEvent::Backup(BackupEvent::TargetRemoved { target: name.into() }));
    }
    Ok(exists)
}
