//! The discards that copiers have announced. One may be recorded only as long as no reader has seen the old content since.
//! Nothing then shows that it took effect later than its announcement.

use crate::protocol::{Announcement, overlap};
use std::collections::BTreeMap;
use std::ops::Range;

/// Older ones are forgotten, which is safe.
const ANNOUNCEMENTS_MAX: usize = 1024;

#[derive(Debug)]
pub(super) struct Announcements {
    last: Announcement,
    /// The clone and the chunks of each valid one, by its count.
    valid: BTreeMap<u64, (u32, Range<u64>)>,
}

impl Announcements {
    pub fn new(epoch: u64) -> Announcements {
        Announcements { last: Announcement { epoch, count: 0 }, valid: BTreeMap::new() }
    }

    pub fn add(&mut self, clone: u32, chunks: &Range<u64>) -> Announcement {
        if self.valid.len() >= ANNOUNCEMENTS_MAX {
            self.valid.pop_first();
        }
        self.last.count += 1;
        self.valid.insert(self.last.count, (clone, chunks.clone()));
        self.last
    }

    /// Some words of a clone's map are about to be revealed.
    pub fn on_asked(&mut self, clone: u32, words: &Range<u64>) {
        let asked = words.start.saturating_mul(64)..words.end.saturating_mul(64);
        self.valid.retain(|_, (other, chunks)| *other != clone || overlap(chunks, &asked).is_empty());
    }

    pub fn is_valid(&self, announcement: Announcement, clone: u32, chunks: &Range<u64>) -> bool {
        announcement.epoch == self.last.epoch && self.valid.get(&announcement.count) == Some(&(clone, chunks.clone()))
    }
}
