//! Decides when acknowledged records are written to the on-disk journal.
//!
//! The records are already in the shared ring, so no request waits for that write, and one large write is far cheaper
//! than many small ones. A client that flushes every few writes, however, benefits from the disk starting at once.

use types::Nanos;

/// Maximum time for which records are batched.
const LINGER_MAX: Nanos = Nanos::from_millis(5);
/// After this many writes without a flush, no flush is expected soon and batching starts.
const UNFLUSHED_THRESHOLD: u32 = 8;

#[derive(Debug, Default)]
pub(super) struct Linger {
    /// Writes since the last flush.
    unflushed: u32,
    /// When the oldest batched record must be written.
    until: Option<Nanos>,
}

impl Linger {
    /// Records a write.
    pub fn note_write(&mut self, now: Nanos) {
        self.unflushed = self.unflushed.saturating_add(1);
        self.open_batch(now);
    }
    /// Starts the time limit of a batch, unless it runs already.
    pub fn open_batch(&mut self, now: Nanos) {
        self.until.get_or_insert(now + LINGER_MAX);
    }
    /// Records a flush.
    pub fn note_flush(&mut self) {
        self.unflushed = 0;
    }
    /// Decides at the end of an event loop turn whether to continue batching. `may` is whether the store allows it.
    pub fn keep_batching(&mut self, now: Nanos, may: bool) -> bool {
        self.until = self.until.filter(|until| may && now < *until && self.unflushed > UNFLUSHED_THRESHOLD);
        self.until.is_some()
    }
    /// When the current batch must be written.
    pub fn deadline(&self) -> Nanos {
        self.until.unwrap_or(Nanos::NEVER)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_unflushed_writes_are_batched_and_only_briefly() {
        let (mut l, now) = (Linger::default(), Nanos::from_secs(1));
        for _ in 0..UNFLUSHED_THRESHOLD {
            l.note_write(now);
            assert!(!l.keep_batching(now, true));
        }
        l.note_write(now);
        assert!(l.keep_batching(now, true));
        l.note_write(now + Nanos::from_millis(4));
        assert_eq!(l.deadline(), now + LINGER_MAX);
        assert!(!l.keep_batching(now + LINGER_MAX, true) && l.deadline() == Nanos::NEVER);
        l.note_write(now + LINGER_MAX);
        l.note_flush();
        assert!(!l.keep_batching(now + LINGER_MAX, true));
    }
}
