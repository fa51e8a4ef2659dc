//! When records that are answered go to the journal on disk. They stand in the shared ring, so nobody waits for that, and one write
//! of the disk for many costs far less than one for each. But who flushes after every few writes wants the disk to begin at once.

use types::Nanos;

/// Longest time for which they gather.
const LINGER: Nanos = Nanos::from_millis(5);
/// After so many writes without a flush, none is expected.
const UNFLUSHED: u32 = 8;

#[derive(Debug, Default)]
pub(crate) struct Linger {
    /// Writes since the last flush.
    unflushed: u32,
    /// When the oldest one that gathers has to go.
    until: Option<Nanos>,
}

impl Linger {
    /// A write has come.
    pub fn written(&mut self, now: Nanos) {
        self.unflushed = self.unflushed.saturating_add(1);
        self.until.get_or_insert(now + LINGER);
    }
    /// A flush has come.
    pub fn flushed(&mut self) {
        self.unflushed = 0;
    }
    /// At the end of a turn: do they gather on? `may`: as far as the store is concerned.
    pub fn goes_on(&mut self, now: Nanos, may: bool) -> bool {
        self.until = self.until.filter(|until| may && now < *until && self.unflushed > UNFLUSHED);
        self.until.is_some()
    }
    /// When a turn has to end.
    pub fn deadline(&self) -> Nanos {
        self.until.unwrap_or(Nanos::NEVER)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_writes_that_nobody_flushes_gather_and_not_for_long() {
        let (mut l, now) = (Linger::default(), Nanos::from_secs(1));
        for _ in 0..UNFLUSHED {
            l.written(now);
            assert!(!l.goes_on(now, true));
        }
        l.written(now);
        assert!(l.goes_on(now, true));
        l.written(now + Nanos::from_millis(4));
        assert_eq!(l.deadline(), now + LINGER);
        assert!(!l.goes_on(now + LINGER, true) && l.deadline() == Nanos::NEVER);
        l.written(now + LINGER);
        l.flushed();
        assert!(!l.goes_on(now + LINGER, true));
    }
}
