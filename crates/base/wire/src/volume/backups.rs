//! The cluster's backup targets and schedules. Clients maintain them; see `docs/internals/formats/backup-schedules.md`.

use super::{BASE_READER_BYTE, LockByte, VolumeUser};
use crate::hello::Features;
use serde::{Deserialize, Serialize};
use std::ops::Range;

/// The feature level from which the cluster can store backup targets and schedules, and snapshot schedules can keep by age.
pub const BACKUP_LEVEL: u16 = 16;
/// The listing of backup schedules, the events of backups, and the operations on the retention of snapshot schedules.
pub const BACKUPS: Features = Features((BACKUP_LEVEL as u64) << 32);

/// The directory below the root with an empty file for each backup target.
pub const BACKUP_TARGETS_DIRECTORY: &str = ".backup-targets";
/// The extended attribute with a target's location and secrets. Only a server key can read it, and mounts refuse its namespace.
pub const BACKUP_TARGET_XATTR: &str = "system.pstorage.backup-target";
/// The directory below the root with an empty file for each backup schedule.
pub const SCHEDULES_DIRECTORY: &str = ".backup-schedules";
/// The extended attribute with what the user has asked of a schedule.
pub const SCHEDULE_XATTR: &str = "trusted.pstorage.backup-schedule";
/// The extended attribute with the results of a schedule's runs.
pub const RUNS_XATTR: &str = "trusted.pstorage.backup-runs";
/// The extended attribute of a volume with the name of a schedule that backs it up, whatever that schedule's patterns are.
pub const VOLUME_SCHEDULE_XATTR: &str = "trusted.pstorage.backed-up-by";
/// The extended attribute of a volume with the time of its latest successful backup, in decimal seconds since 1970.
pub const LAST_BACKUP_XATTR: &str = "trusted.pstorage.last-backup";
/// The session that runs a schedule holds an exclusive lock on this byte of its file.
pub const RUNNER_BYTE: u64 = super::ATTACHED_BYTE;
/// Scheduled backups hold a shared lock on this byte of their volumes.
pub const SCHEDULED_BYTE: u64 = LockByte::ScheduledBackup.offset();
/// A command locks this byte of a volume to make its scheduled backups stop.
pub const STOP_BYTE: u64 = LockByte::StopBackup.offset();
/// Each backup holds an exclusive lock on one of these bytes of its volumes, which depends on its repository.
pub const CLAIM_BYTES: Range<u64> = BASE_READER_BYTE + (1 << 34)..BASE_READER_BYTE + (1 << 35);
/// Starts the name of a snapshot that is kept only to find the changes for the volume's next backup.
pub const BACKUP_PREFIX: &str = "pstorage-backup.";
pub const BACKUP_SCHEDULES_MAX: usize = 64;
/// The longest value of [`SCHEDULE_XATTR`] and [`RUNS_XATTR`].
pub const SCHEDULE_RECORD_MAX: usize = 32 << 10;

/// Whether the name consists of [`BACKUP_PREFIX`] and two groups of eight hexadecimal digits.
pub fn is_backup_base(name: &str) -> bool {
    let is_group = |text: &str| text.len() == 8 && text.bytes().all(|digit| digit.is_ascii_hexdigit());
    name.strip_prefix(BACKUP_PREFIX)
        .and_then(|rest| rest.split_once('.'))
        .is_some_and(|(a, b)| is_group(a) && is_group(b))
}

/// Returns the name of the directory among the volumes in which a restore keeps its file until that is complete.
pub fn unfinished_restore_name(volume: &str) -> String {
    format!(".{volume}.restore")
}

/// Returns the volume, if the name has the form of [`unfinished_restore_name`].
pub fn unfinished_restore_of(name: &[u8]) -> Option<&str> {
    str::from_utf8(name).ok()?.strip_prefix('.')?.strip_suffix(".restore")
}

#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct ScheduleListing {
    /// The leader's clock, in seconds since 1970. Schedules use no other.
    pub now: u64,
    pub schedules: Vec<ListedSchedule>,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ListedSchedule {
    pub name: Vec<u8>,
    /// The value of [`SCHEDULE_XATTR`], or empty.
    pub definition: Vec<u8>,
    /// The value of [`RUNS_XATTR`], or empty.
    pub runs: Vec<u8>,
    /// The holder of [`RUNNER_BYTE`].
    pub runner: Option<VolumeUser>,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum BackupEvent {
    /// A command has backed up a volume. The successes of schedules would push all other events out of the log.
    Created {
        volume: String,
        target: String,
        backup: String,
    },
    Restored {
        volume: String,
        target: String,
        backup: String,
    },
    TargetSet {
        target: String,
    },
    TargetRemoved {
        target: String,
    },
    ScheduleSet {
        schedule: String,
    },
    ScheduleRemoved {
        schedule: String,
    },
    ScheduleFailed {
        schedule: String,
        cause: String,
    },
    ScheduleRecovered {
        schedule: String,
    },
}
