//! The announced causes. An entry gets the next sequence number when its cause changes. A channel therefore needs only a
//! position instead of a queue, and a receiver that was down learns the latest state of every cause that it has missed.

use crate::debounce::{CLEAR_TIME_MAX, Debounce, HOLD_TIME};
use crate::{Cause, Level, Progress, Rules, doubled};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// Further causes wait until others are resolved.
const ENTRIES_MAX: usize = 40;
/// Open causes with one code. The limit keeps hundreds of overdue mirrors from hiding a failed disk.
const SAME_CODE_MAX: usize = 12;
/// Warnings leave the remaining entries to critical causes.
const WARNINGS_MAX: usize = 28;
/// How long a cause must be absent before it is resolved, unless it is flapping.
const CLEAR_TIME: u64 = 60;
/// A cause that returns within this time is flapping.
const FLAPPING_TIME: u64 = 3600;
/// How long a resolved cause waits for channels that are failing.
const RETENTION_TIME: u64 = 24 * 3600;

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum State {
    New,
    /// A warning has become critical.
    Worse,
    Resolved,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Entry {
    /// Its level is the highest that it has had, so that every channel that knows of it learns of its end.
    #[serde(flatten)]
    pub cause: Cause,
    pub state: State,
    /// When it got this state.
    pub time: u64,
    pub sequence: u64,
    /// How often in a row it has returned soon after it was resolved.
    pub flaps: u32,
}

impl Entry {
    fn is_open(&self) -> bool {
        self.state != State::Resolved
    }
}

#[derive(Clone, Default, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Journal {
    pub sequence: u64,
    entries: Vec<Entry>,
}

impl Journal {
    /// Once any change is due, those that are half due join it, so that causes that come or go together share a message.
    pub fn update(&mut self, seen: &Debounce, may_announce: bool, time: u64, rules: Rules) {
        self.entries.retain(|entry| entry.is_open() || time < entry.time + RETENTION_TIME);
        let clear_time = |entry: &Entry| {
            let flaps = if rules.flapping_delays_resolution { entry.flaps } else { 0 };
            doubled(CLEAR_TIME, flaps.saturating_mul(2), CLEAR_TIME_MAX)
        };
        let is_over =
            |entry: &Entry, early| entry.is_open() && seen.absent_for(&entry.cause.id) + early >= clear_time(entry);
        if self.entries.iter().any(|entry| is_over(entry, 0)) {
            self.sequence += 1;
            for entry in self.entries.iter_mut().filter(|entry| is_over(entry, CLEAR_TIME / 2)) {
                (entry.state, entry.time, entry.sequence) = (State::Resolved, time, self.sequence);
                entry.cause.advice = None;
            }
        }
        let hold_time = if rules.blips_are_ignored { HOLD_TIME } else { 0 };
        if may_announce && seen.lasting(hold_time).into_iter().any(|cause| self.accepts(cause)) {
            self.sequence += 1;
            for cause in seen.lasting(hold_time / 2) {
                if self.accepts(cause) {
                    self.announce(cause.clone(), time);
                }
            }
        }
    }

    fn open(&self) -> impl Iterator<Item = &Cause> {
        self.entries.iter().filter(|entry| entry.is_open()).map(|entry| &entry.cause)
    }

    /// Whether the cause is new or worse, and within the limits.
    fn accepts(&self, cause: &Cause) -> bool {
        if let Some(known) = self.open().find(|known| known.id == cause.id) {
            return cause.level > known.level;
        }
        let limit = if cause.level == Level::Critical { ENTRIES_MAX } else { WARNINGS_MAX };
        let similar = self.open().filter(|known| known.id.code == cause.id.code && known.level >= cause.level);
        self.open().count() < limit && similar.count() < SAME_CODE_MAX
    }

    fn announce(&mut self, cause: Cause, time: u64) {
        let latest = self.entries.iter().rfind(|entry| entry.cause.id == cause.id);
        let (state, flaps) = match latest {
            Some(old) if old.is_open() => (State::Worse, old.flaps),
            Some(old) if time < old.time + FLAPPING_TIME => (State::New, old.flaps.saturating_add(1)),
            _ => (State::New, 0),
        };
        // If a critical cause returns as a warning, the channels for critical causes still need its resolution.
        self.entries.retain(|old| old.cause.id != cause.id || old.cause.level > cause.level);
        if self.entries.len() >= ENTRIES_MAX {
            let resolved = self.entries.iter().enumerate().filter(|(_, entry)| !entry.is_open());
            let oldest = resolved.min_by_key(|(_, entry)| entry.sequence).map(|(index, _)| index);
            self.entries.remove(oldest.expect("a cause is accepted only while some entries are not open"));
        }
        self.entries.push(Entry { cause, state, time, sequence: self.sequence, flaps });
    }

    /// Returns what a channel has yet to receive, with the most urgent entries first.
    pub fn pending(&self, progress: &Progress, level: Level) -> Vec<Entry> {
        let is_pending = |entry: &&Entry| {
            entry.cause.level >= level
                && entry.sequence > progress.delivered
                && (entry.is_open() || entry.sequence > progress.added)
        };
        let latest = BTreeMap::from_iter(self.entries.iter().filter(is_pending).map(|entry| (&entry.cause.id, entry)));
        let mut entries = Vec::from_iter(latest.into_values().cloned());
        entries.sort_by_key(|entry| (!entry.is_open(), std::cmp::Reverse(entry.cause.level)));
        entries
    }
}
