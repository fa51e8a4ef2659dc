//! The audit log: copies of the events that record a destructive or security-relevant change. Other events cannot push them
//! out, and neither can the records of another [`Class`].

use super::{EVENT_TEXT_MAX, Event, EventRecord};
use crate::kv::Kv;
use crate::table::{self, AUDIT, KeyBuf, KeyReader, Row, RowError};
use serde::{Deserialize, Serialize};
use wire::events::{Kind, parse_line};
use wire::volume::status::AUDIT_LEVEL;

/// The number of records that each class retains.
const AUDIT_RECORDS_MAX: u64 = 8192;

// All servers must select the same events. A name can therefore join one of these lists only from a new feature level on.
const CHANGES: &[&str] = &[
    "command_skipped",
    "mds_leaving",
    "cs_draining",
    "password_changed",
    "token_created",
    "token_revoked",
    "token_redeemed",
    "host_revoked",
    "setting_reset",
    "setting_changed",
    "restore_started",
    "restore_finished",
    "quarantine_released",
    "loss_accepted",
    "stripe_loss_accepted",
    "damage_cleared",
    "volume_resized",
    "volume_renamed",
    "volume_overwritten",
    "volume_rekeyed",
    "volume_deleted",
    "volume_undeleted",
    "volume_purged",
    "volume_expired",
    "volume_purged_for_space",
    "volume_rolled_back",
    "volume_taken_over",
    "volume_detached_by_force",
    "target_deleted",
    "backup_restored",
    "path_restored",
    "backup_target_set",
    "backup_target_removed",
    "backup_schedule_set",
    "backup_schedule_removed",
    "mirror_peer_set",
    "mirror_peer_removed",
    "mirror_removed",
    "mirror_promoted",
    "mirror_demoted",
    "node_fence_requested",
    "node_powered_off",
    "node_removed",
];
const SNAPSHOT_DELETIONS: &[&str] =
    &["snapshot_deleted", "directory_snapshot_deleted", "snapshot_dropped", "snapshot_dropped_for_space"];
/// The subjects of the commands that delete snapshots. A command's subject is its operation.
const SNAPSHOT_OPERATIONS: &[&str] = &["delete_snapshot", "delete_directory_snapshot"];

/// The number is part of the key.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Class {
    Change = 1,
    /// Programs that take snapshots also delete them all the time.
    SnapshotDeletion = 2,
    /// A request to the dashboard or its APIs, or a change of its users.
    Web = 3,
    /// A destructive command, with its user.
    Command = 4,
}

impl Class {
    const ALL: [Class; 4] = [Class::Change, Class::SnapshotDeletion, Class::Web, Class::Command];

    fn of(record: &EventRecord) -> Option<Class> {
        if let Some(line) = record.foreign_line() {
            let event = parse_line(line);
            return match event.kind {
                Kind::WebRequest | Kind::WebUser => Some(Class::Web),
                Kind::Command if SNAPSHOT_OPERATIONS.contains(&event.subject) => Some(Class::SnapshotDeletion),
                Kind::Command => Some(Class::Command),
                _ => None,
            };
        }
        match record.message.as_str() {
            name if CHANGES.contains(&name) => Some(Class::Change),
            name if SNAPSHOT_DELETIONS.contains(&name) => Some(Class::SnapshotDeletion),
            _ => None,
        }
    }

    fn prefix(self) -> KeyBuf {
        KeyBuf::table(AUDIT).u8(self as u8)
    }

    /// Returns the rows with their numbers, oldest first.
    fn rows<K: Kv>(self, kv: &K) -> impl DoubleEndedIterator<Item = (u64, AuditRow)> {
        self.rows_before(kv, u64::MAX)
    }

    fn rows_before<K: Kv>(self, kv: &K, before: u64) -> impl DoubleEndedIterator<Item = (u64, AuditRow)> {
        kv.range(&self.prefix(), Some(&self.prefix().u64(before))).map(|(key, value)| {
            let row = table::decode(&key, &value).expect("rows are validated on open");
            let mut fields = KeyReader::new(&key);
            let number = fields.u8().and_then(|_| fields.u64());
            (number.expect("keys are validated on open"), row)
        })
    }
}

#[derive(Serialize, Deserialize)]
struct AuditRow {
    /// Counts the records of its class.
    position: u64,
    time: i64,
    record: EventRecord,
}
impl Row for AuditRow {}

/// A part of the audit log.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct AuditPage {
    /// Oldest first.
    pub events: Vec<Event>,
    /// The number below which the log continues, if it may have older records.
    pub next: Option<u64>,
}

impl EventRecord {
    /// Whether the audit log keeps this event.
    pub fn is_audited(&self) -> bool {
        Class::of(self).is_some()
    }
}

/// Appends the event if it is audited, and removes the oldest record of its class if that is full.
pub fn record<K: Kv>(kv: &mut K, time: i64, record: &EventRecord) {
    let Some(class) = Class::of(record).filter(|_| table::feature_level(kv) >= AUDIT_LEVEL) else { return };
    let newest = |class: Class| class.rows(kv).next_back();
    let last_number = Class::ALL.into_iter().filter_map(newest).map(|(number, _)| number).max();
    let position = newest(class).map_or(0, |(_, row)| row.position.saturating_add(1));
    let expired = class.rows(kv).next().filter(|(_, row)| position.saturating_sub(row.position) >= AUDIT_RECORDS_MAX);
    if let Some((number, _)) = expired {
        kv.delete(&class.prefix().u64(number));
    }
    let number = last_number.map_or(1, |last| last.saturating_add(1));
    let row = AuditRow { position, time, record: record.clone().truncated(EVENT_TEXT_MAX) };
    table::put(kv, &class.prefix().u64(number), &row);
}

/// Examines the newest `count` records whose numbers are below `before`, and returns the selected ones.
pub fn page<K: Kv>(kv: &K, before: u64, count: usize, is_selected: impl Fn(&EventRecord) -> bool) -> AuditPage {
    let newest_of = |class: Class| class.rows_before(kv, before).rev().take(count);
    let mut rows = Vec::from_iter(Class::ALL.into_iter().flat_map(newest_of));
    rows.sort_unstable_by_key(|(number, _)| *number);
    let rows = rows.split_off(rows.len().saturating_sub(count));
    let next = rows.first().filter(|_| rows.len() == count).map(|(number, _)| *number);
    let selected = rows.into_iter().filter(|(_, row)| is_selected(&row.record));
    let events = selected.map(|(seq, row)| Event { seq, time: row.time, text: row.record.line() }).collect();
    AuditPage { events, next }
}

/// Validates every row of this module.
pub fn open<K: Kv>(kv: &K) -> Result<(), RowError> {
    table::read_all::<AuditRow, K>(kv, AUDIT, |mut key, _| {
        key.u8().filter(|number| Class::ALL.iter().any(|class| *class as u8 == *number))?;
        key.u64()?;
        key.end(())
    })
}

#[cfg(test)]
mod tests {
    use super::super::{self as events, EVENTS_MAX, messages};
    use super::*;
    use crate::kv::MemoryKv;
    use crate::table::system;
    use wire::events::format_line;

    fn at_level(level: u16) -> MemoryKv {
        let mut kv = MemoryKv::default();
        table::set_counter(&mut kv, system::FEATURES, level.into());
        kv
    }

    fn read_all(kv: &MemoryKv, page_size: usize) -> Vec<Event> {
        let mut all = Vec::new();
        let mut next = Some(u64::MAX);
        while let Some(before) = next {
            let page = page(kv, before, page_size, |_| true);
            all.splice(..0, page.events);
            next = page.next;
        }
        all
    }

    #[test]
    fn every_audited_message_exists() {
        for name in CHANGES.iter().chain(SNAPSHOT_DELETIONS) {
            assert!(messages::ALL.iter().any(|message| message.name == *name), "{name}");
        }
    }

    #[test]
    fn neither_events_nor_another_class_push_a_record_out() {
        let mut kv = at_level(AUDIT_LEVEL);
        events::record(&mut kv, 1, messages::volume_deleted("payroll", "host"));
        events::append(&mut kv, 2, &format_line(Kind::WebRequest, "ops", "DELETE"));
        events::append(&mut kv, 2, &format_line(Kind::Notification, "", "changed"));
        for n in 0..AUDIT_RECORDS_MAX + EVENTS_MAX {
            events::record(&mut kv, 3, messages::snapshot_scheduled("v", n));
            events::record(&mut kv, 3, messages::snapshot_deleted("v", n, "host"));
        }
        open(&kv).unwrap();
        let all = read_all(&kv, 1000);
        assert_eq!(all.len() as u64, 2 + AUDIT_RECORDS_MAX);
        assert!(all.is_sorted_by(|a, b| a.seq < b.seq));
        assert_eq!(all[0].text, messages::volume_deleted("payroll", "host").line());
        assert_eq!(all[1].text, format_line(Kind::WebRequest, "ops", "DELETE"));
        assert_eq!(all[2].text, messages::snapshot_deleted("v", EVENTS_MAX, "host").line());
    }

    #[test]
    fn commands_that_delete_snapshots_push_out_no_other_command() {
        let mut kv = at_level(AUDIT_LEVEL);
        let command = |operation| EventRecord::of_foreign_line(&format_line(Kind::Command, operation, "root"));
        record(&mut kv, 1, &command("delete_volume"));
        for _ in 0..=AUDIT_RECORDS_MAX {
            record(&mut kv, 2, &command("delete_snapshot"));
        }
        open(&kv).unwrap();
        let all = read_all(&kv, 1000);
        assert_eq!(all.len() as u64, 1 + AUDIT_RECORDS_MAX);
        assert_eq!(all[0].text, command("delete_volume").line());
    }

    #[test]
    fn a_page_without_a_match_continues() {
        let mut kv = at_level(AUDIT_LEVEL);
        for volume in ["a", "b", "c"] {
            events::record(&mut kv, 1, messages::volume_deleted(volume, "host"));
        }
        let is_first = |record: &EventRecord| record.fields[0].1 == "a";
        assert_eq!(page(&kv, u64::MAX, 2, is_first), AuditPage { events: Vec::new(), next: Some(2) });
        let last = page(&kv, 2, 2, is_first);
        assert_eq!((last.events.len(), last.next), (1, None));
    }

    #[test]
    fn nothing_is_stored_that_an_older_server_lacks() {
        let mut kv = at_level(AUDIT_LEVEL - 1);
        events::record(&mut kv, 1, messages::volume_deleted("v", "host"));
        assert_eq!(read_all(&kv, 10), []);
    }
}
