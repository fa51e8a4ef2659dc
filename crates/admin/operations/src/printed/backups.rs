//! The JSON of the `backup` commands.

use super::with_released;
use crate::resources::backup_schedules::BackupSchedule;
use manage::backups::{Schedule, ScheduleListing};
use serde_json::{Value, json};

/// `now` is the leader's time, in seconds since 1970.
pub fn schedule(schedule: &Schedule, now: u64) -> Value {
    with_released(BackupSchedule::new(schedule, now), overview::backups::schedule_json(schedule, now))
}

pub fn schedules(listing: &ScheduleListing) -> Value {
    let all = Vec::from_iter(listing.schedules.iter().map(|schedule| BackupSchedule::new(schedule, listing.now)));
    with_released(json!({ "schedules": all }), overview::backups::to_json(listing))
}
