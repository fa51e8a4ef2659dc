//! Counts the content of versions that is in memory only because the disk has not written it yet.

use std::collections::VecDeque;

#[derive(Default)]
pub(crate) struct UnwrittenContent {
    /// Ascending records, each with the value of `added` before it.
    records: VecDeque<(u64, u64)>,
    /// The bytes of all records since the store was opened.
    added: u64,
}

impl UnwrittenContent {
    /// The records up to `written` have completed all their writes.
    pub fn add(&mut self, record: u64, bytes: u64, written: u64) {
        self.records.drain(..self.first_after(written));
        self.records.push_back((record, self.added));
        self.added += bytes;
    }

    pub fn bytes(&self, written: u64) -> u64 {
        self.records.get(self.first_after(written)).map_or(0, |(_, before)| self.added - before)
    }

    fn first_after(&self, written: u64) -> usize {
        self.records.partition_point(|(record, _)| *record <= written)
    }
}
