//! The JSON of the `backup` commands.

use super::with_released;
use crate::resources::backup_schedules::BackupSchedule;
use crate::resources::backup_targets::BackupTarget;
use crate::resources::backups;
use manage::backups::{Backup, Schedule, ScheduleListing, TargetSummary};
use serde_json::{Value, json};

pub fn backup(backup: &Backup) -> Value {
    let directories = backup.directories.iter().map(|directory| json!({ "damaged": directory.damaged > 0 }));
    let released = json!({
        "stored": backup.stored.map(|time| format!("{time:.0}")),
        "directories": Value::from_iter(directories),
    });
    with_released(backups::Backup::from(backup), released)
}

pub fn target(target: &TargetSummary) -> Value {
    with_released(BackupTarget::from(target.clone()), json!({ "shared": target.is_shared }))
}

/// `now` is the leader's time, in seconds since 1970.
pub fn schedule(schedule: &Schedule, now: u64) -> Value {
    with_released(BackupSchedule::new(schedule, now), overview::backups::schedule_json(schedule, now))
}

pub fn schedules(listing: &ScheduleListing) -> Value {
    let all = Vec::from_iter(listing.schedules.iter().map(|schedule| BackupSchedule::new(schedule, listing.now)));
    with_released(json!({ "schedules": all }), overview::backups::to_json(listing))
}
