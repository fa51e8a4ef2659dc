//! The bounded event log for operators. From feature level 2, an event is stored as a message name with fields, and is
//! worded when it is read.

pub mod audit;
pub mod messages;
mod record;

pub use record::EventRecord;

use crate::kv::Kv;
use crate::table::{self, EVENT, KeyBuf, KeyReader, Row, RowError, system};
use serde::{Deserialize, Serialize};

/// The feature level from which events are stored with their fields.
pub const STRUCTURED_EVENTS_LEVEL: u16 = 2;
/// Maximum number of stored events. Older events are removed.
pub const EVENTS_MAX: u64 = 1024;
/// Maximum length of an event's text, in bytes.
pub const EVENT_TEXT_MAX: usize = 1024;

/// An entry of the event log.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Event {
    /// Sequence number, starting at 1.
    pub seq: u64,
    /// Nanoseconds since 1970.
    pub time: i64,
    /// The event as a [line](wire::events::format_line), in the wording of this release.
    pub text: String,
}

#[derive(Serialize, Deserialize)]
struct TextRow {
    time: i64,
    text: String,
}
impl Row for TextRow {}

#[derive(Serialize, Deserialize)]
struct EventRow {
    time: i64,
    record: EventRecord,
}
impl Row for EventRow {
    const VERSION: u8 = 2;
    fn upgrade(key: &[u8], value: &[u8]) -> Result<EventRow, RowError> {
        let TextRow { time, text } = table::decode(key, value)?;
        Ok(EventRow { time, record: EventRecord::from_line(&text) })
    }
}

fn key(seq: u64) -> KeyBuf {
    KeyBuf::table(EVENT).u64(seq)
}

/// Appends an event in the form of the cluster's feature level.
pub fn record<K: Kv>(kv: &mut K, time: i64, record: EventRecord) {
    if table::counter(kv, system::FEATURES, 0) >= STRUCTURED_EVENTS_LEVEL.into() {
        audit::record(kv, time, &record);
        push(kv, &EventRow { time, record: record.truncated(EVENT_TEXT_MAX) });
    } else {
        append(kv, time, &record.first_release_line());
    }
}

/// Appends an event as a line of text, which is truncated to [`EVENT_TEXT_MAX`] bytes at a character boundary.
pub fn append<K: Kv>(kv: &mut K, time: i64, text: &str) {
    audit::record(kv, time, &EventRecord::of_foreign_line(text));
    push(kv, &TextRow { time, text: text[..text.floor_char_boundary(EVENT_TEXT_MAX)].to_owned() });
}

/// Appends a row and removes the oldest one if there are more than [`EVENTS_MAX`].
fn push<K: Kv>(kv: &mut K, row: &impl Row) {
    let seq = table::counter(kv, system::NEXT_EVENT, 1);
    table::put(kv, &key(seq), row);
    table::set_counter(kv, system::NEXT_EVENT, seq.saturating_add(1));
    if let Some(old) = seq.checked_sub(EVENTS_MAX) {
        kv.delete(&key(old));
    }
}

/// Returns the newest `count` events, oldest first.
pub fn newest<K: Kv>(kv: &K, count: usize) -> Vec<Event> {
    let mut list: Vec<Event> = table::scan::<EventRow, K>(kv, &[EVENT])
        .rev()
        .take(count)
        .map(|(k, row)| Event {
            seq: KeyReader::new(&k).u64().unwrap_or_default(),
            time: row.time,
            text: row.record.line(),
        })
        .collect();
    list.reverse();
    list
}

/// Returns the selected events with sequence numbers above `after`, oldest first.
pub fn matching<K: Kv>(kv: &K, after: u64, is_selected: impl Fn(&EventRecord) -> bool) -> Vec<Event> {
    let mut list: Vec<Event> = table::scan::<EventRow, K>(kv, &[EVENT])
        .rev()
        .map(|(k, row)| (KeyReader::new(&k).u64().unwrap_or_default(), row))
        .take_while(|(seq, _)| *seq > after)
        .filter(|(_, row)| is_selected(&row.record))
        .map(|(seq, row)| Event { seq, time: row.time, text: row.record.line() })
        .collect();
    list.reverse();
    list
}

/// Validates every row of this module.
pub fn open<K: Kv>(kv: &K) -> Result<(), RowError> {
    audit::open(kv)?;
    table::read_all::<EventRow, K>(kv, EVENT, |mut k, _| {
        k.u64()?;
        k.end(())
    })
}

/// Checks that exactly the newest events are stored, without gaps.
pub fn check<K: Kv>(kv: &K) -> Result<(), String> {
    let next = table::counter(kv, system::NEXT_EVENT, 1);
    let want = next.saturating_sub(EVENTS_MAX).max(1)..next;
    let have = newest(kv, usize::MAX);
    if have.iter().map(|e| e.seq).ne(want.clone()) {
        return Err(format!("expected events {want:?}, but the table has {} rows", have.len()));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kv::MemoryKv;

    #[test]
    fn log_is_bounded_and_numbering_continues() {
        let mut kv = MemoryKv::default();
        for i in 0..EVENTS_MAX + 10 {
            append(&mut kv, i as i64, &format!("event {i}"));
            if i % 100 == 0 {
                check(&kv).unwrap();
            }
        }
        check(&kv).unwrap();
        let all = newest(&kv, usize::MAX);
        assert_eq!(all.len() as u64, EVENTS_MAX);
        assert_eq!((all[0].seq, &*all[0].text), (11, "event 10"));
        let two = newest(&kv, 2);
        assert_eq!(two.iter().map(|e| e.seq).collect::<Vec<_>>(), [EVENTS_MAX + 9, EVENTS_MAX + 10]);
        kv.delete(&key(500));
        assert!(check(&kv).is_err());
    }

    #[test]
    fn long_texts_are_truncated_at_a_character_boundary() {
        let mut kv = MemoryKv::default();
        append(&mut kv, 0, &"ä".repeat(EVENT_TEXT_MAX));
        append(&mut kv, 0, &format!("x{}", "ä".repeat(EVENT_TEXT_MAX)));
        let all = newest(&kv, 9);
        assert_eq!(all[0].text.len(), EVENT_TEXT_MAX);
        assert_eq!(all[1].text.len(), EVENT_TEXT_MAX - 1);
        open(&kv).unwrap();
    }
}
