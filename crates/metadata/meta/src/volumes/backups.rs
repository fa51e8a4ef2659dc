//! The leader's part in backups: it lists the schedules, hides the secrets of targets, and logs events. The schedulers on the hosts
//! do the work.

use super::{attached_sessions, directory, entries_after, is_being_changed, page_of, user_of, xattr};
use crate::context::Context;
use crate::sessions::Sessions;
use meta_state::{EventRecord, State, messages};
use types::InodeId;
use wire::file_snapshots::SnapshotId;
use wire::locks::LockFamily;
use wire::names::DirEntry;
use wire::volume::backups::{
    BACKUP_SCHEDULES_MAX, BackupEvent, CLAIM_BYTES, ListedSchedule, RUNS_XATTR, SCHEDULE_RECORD_MAX, SCHEDULE_XATTR,
    SCHEDULES_DIRECTORY, ScheduleListing, is_backup_base, unfinished_restore_of,
};
use wire::volume::{IncompleteVolume, VolumeMsg};

/// The cause of a failure ends with its remedy, so it may be longer than other text from a client.
pub(super) const CAUSE_MAX: usize = 1024;
const LISTED_RESTORES_MAX: usize = 256;

pub(super) fn wall_seconds(cx: &Context) -> u64 {
    u64::try_from(cx.wall_time() / 1_000_000_000).unwrap_or(0)
}

/// `attributes` names the extended attributes with the definition and with the runs.
pub(super) fn describe_record(
    cx: &Context,
    sessions: &Sessions,
    entry: DirEntry,
    attributes: [&str; 2],
) -> ListedSchedule {
    let DirEntry { name, attr, .. } = entry;
    let record = |name| xattr(&cx.state, attr.ino, name).filter(|value| value.len() <= SCHEDULE_RECORD_MAX);
    let [definition, runs] = attributes.map(|name| record(name).unwrap_or_default());
    let runner = attached_sessions(&cx.state, attr.ino).next().map(|session| user_of(sessions, session, cx.now));
    ListedSchedule { name, definition, runs, runner }
}

/// Answers [`VolumeMsg::ListBackupSchedules`].
pub(crate) fn list_schedules(cx: &Context, sessions: &Sessions) -> VolumeMsg {
    let describe = |entry| describe_record(cx, sessions, entry, [SCHEDULE_XATTR, RUNS_XATTR]);
    let (entries, _) = page_of(&cx.state, SCHEDULES_DIRECTORY, Vec::new());
    VolumeMsg::BackupSchedules(ScheduleListing {
        now: wall_seconds(cx),
        schedules: entries.into_iter().take(BACKUP_SCHEDULES_MAX).map(describe).collect(),
    })
}

/// Returns a snapshot that is kept only for the file's next backup, unless a backup is running. Without it, that backup merely
/// reads more.
pub(crate) fn unused_base(state: &State, ino: InodeId) -> Option<SnapshotId> {
    let held = state.locks().file(ino, LockFamily::Bytes).map_or(&[][..], |(held, _)| held);
    if held.iter().any(|lock| CLAIM_BYTES.contains(&lock.start)) {
        return None;
    }
    let bases = state.snapshots_of(ino).filter(|snapshot| !snapshot.is_deleted && is_backup_base(&snapshot.name));
    bases.map(|base| SnapshotId { ino, id: base.id }).find(|base| !state.is_snapshot_in_use(*base))
}

/// Returns the directories of the restores that no command is working on. They keep their space, but are not listed as volumes.
pub(super) fn interrupted_restores(cx: &Context, sessions: &Sessions) -> Vec<IncompleteVolume> {
    let entries = directory(&cx.state).into_iter().flat_map(|ino| entries_after(&cx.state, ino, b".".into()));
    let temporary = entries.take_while(|entry| entry.name.starts_with(b".")).take(LISTED_RESTORES_MAX);
    temporary
        .filter(|entry| unfinished_restore_of(&entry.name).is_some() && !is_being_changed(cx, sessions, entry.attr.ino))
        .map(|entry| IncompleteVolume { name: entry.name, operation: "backup restore".into() })
        .collect()
}

/// `text` cuts what a client has sent to a safe length.
pub(super) fn record_of(event: &BackupEvent, client: String, text: fn(&str) -> String) -> EventRecord {
    match event {
        BackupEvent::Created { volume: path, target, backup } if path.starts_with('/') => {
            messages::directory_backup_created(text(path), text(target), text(backup), client)
        }
        BackupEvent::Restored { volume: path, target, backup } if path.starts_with('/') => {
            messages::path_restored(text(path), text(target), text(backup), client)
        }
        BackupEvent::Created { volume, target, backup } => {
            messages::backup_created(text(volume), text(target), text(backup), client)
        }
        BackupEvent::Restored { volume, target, backup } => {
            messages::backup_restored(text(volume), text(target), text(backup), client)
        }
        BackupEvent::TargetSet { target } => messages::backup_target_set(text(target), client),
        BackupEvent::TargetRemoved { target } => messages::backup_target_removed(text(target), client),
        BackupEvent::ScheduleSet { schedule } => messages::backup_schedule_set(text(schedule), client),
        BackupEvent::ScheduleRemoved { schedule } => messages::backup_schedule_removed(text(schedule), client),
        BackupEvent::ScheduleFailed { schedule, cause } => {
            messages::backup_schedule_failed(text(schedule), client, String::from_iter(cause.chars().take(CAUSE_MAX)))
        }
        BackupEvent::ScheduleRecovered { schedule } => messages::backup_schedule_recovered(text(schedule)),
    }
}
