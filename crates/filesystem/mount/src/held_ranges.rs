//! The byte ranges that one lock owner believes it has locked.

use std::collections::BTreeSet;
use std::ops::Range;

#[derive(Debug, Default)]
pub(crate) struct HeldRanges {
    /// Disjoint and non-empty, in no particular order.
    held: Vec<Range<u64>>,
    /// Unanswered lock requests. A grant may already be on its way, so they count as held.
    requests: BTreeSet<u64>,
}

impl HeldRanges {
    pub fn is_empty(&self) -> bool {
        self.held.is_empty() && self.requests.is_empty()
    }
    pub fn request(&mut self, unique: u64) {
        self.requests.insert(unique);
    }
    pub fn end_request(&mut self, unique: u64) {
        self.requests.remove(&unique);
    }
    pub fn lock(&mut self, range: Range<u64>) {
        self.unlock(range.clone());
        self.held.push(range);
    }
    pub fn unlock(&mut self, range: Range<u64>) {
        let remainders = |h: &Range<u64>| [h.start..h.end.min(range.start), h.start.max(range.end)..h.end];
        self.held = self.held.iter().flat_map(remainders).filter(|r| !r.is_empty()).collect();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lock_is_held_until_every_byte_is_unlocked() {
        let mut ranges = HeldRanges::default();
        ranges.lock(10..20);
        ranges.lock(15..30);
        for part in [12..28, 0..12, 29..99] {
            ranges.unlock(part);
            assert!(!ranges.is_empty());
        }
        ranges.unlock(28..29);
        assert!(ranges.is_empty());
    }
}
