//! How fast joins may fetch while clients are at work: the rate that the leader allows, spent evenly.

use types::Nanos;

/// Largest piece while there is a limit, bytes: a client's request may have to wait for one.
const PIECE: u32 = 128 << 10;
/// What was not used is saved up for so long: the loop does not wake more exactly.
const SAVED: Nanos = Nanos::from_millis(2);

/// A token bucket, kept as the time at which it is not empty any more. The default has no limit.
#[derive(Default, Debug)]
pub(crate) struct Allowance {
    /// Bytes a second.
    rate: Option<u64>,
    next: Nanos,
}

impl Allowance {
    pub fn set(&mut self, rate: Option<u64>) {
        self.rate = rate;
    }
    /// Until when nothing may be asked for; None = it may now.
    pub fn spent_until(&self, now: Nanos) -> Option<Nanos> {
        (self.rate.is_some() && now < self.next).then_some(self.next)
    }
    /// How many of `bytes` are asked for at once.
    pub fn piece(&self, bytes: u32) -> u32 {
        if self.rate.is_some() { bytes.min(PIECE) } else { bytes }
    }
    pub fn spend(&mut self, now: Nanos, bytes: u64) {
        if let Some(rate) = self.rate {
            self.next = self.next.max(now.since(SAVED)) + Nanos(bytes * 1_000_000_000 / rate.max(1));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_rate_is_kept_and_a_pause_saves_nothing_up() {
        let mut a = Allowance::default();
        a.set(Some(64 << 20));
        let mut asked = 0;
        for now in (60_000..61_000).map(Nanos::from_millis) {
            while a.spent_until(now).is_none() {
                let piece = u64::from(a.piece(1 << 20));
                a.spend(now, piece);
                asked += piece;
            }
        }
        assert_eq!(asked >> 20, 64);
        a.set(None);
        assert_eq!((a.spent_until(Nanos::ZERO), a.piece(1 << 20)), (None, 1 << 20));
    }
}
