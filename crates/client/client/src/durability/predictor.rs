//! Predicts that a write will be flushed at once, as the writes to a database's log are.
//!
//! Such a write asks the members to make it durable before they acknowledge it, so its flush needs no second round trip. A wrong
//! prediction only makes a write slower: a flush still checks what the members have reported as durable.

use types::Nanos;

/// The score rises while there are fewer than 1.5 records per flush.
const FLUSH_GAIN: u8 = 3;
const RECORD_COST: u8 = 2;
const SCORE_TO_PREDICT: u8 = 12;
/// Leaves room for the records of 16 writers that flush at the same time.
const SCORE_MAX: u8 = 48;
/// Only a flush request shows which member has a slow disk, so a durable write that takes this long suspends the prediction.
const SLOW_WRITE: Nanos = Nanos::from_millis(100);
const SUSPENSION: Nanos = Nanos::from_secs(10);

#[derive(Debug, Default)]
pub(crate) struct FlushPredictor {
    score: u8,
    /// The token and the start of one durable write in flight.
    sample: Option<(u64, Nanos)>,
    suspended_until: Nanos,
}

impl FlushPredictor {
    /// Records that the application flushes the file.
    pub fn on_flush(&mut self) {
        self.score = SCORE_MAX.min(self.score + FLUSH_GAIN);
    }

    /// Records that a record is being issued, and returns whether a flush is likely to follow.
    pub fn on_record(&mut self, token: u64, now: Nanos) -> bool {
        let expects_flush = self.score >= SCORE_TO_PREDICT;
        self.score = self.score.saturating_sub(RECORD_COST);
        expects_flush && self.on_durable_record(token, now)
    }

    /// Records that a record is being issued which has to become durable. Returns false if that is left to a flush.
    pub fn on_durable_record(&mut self, token: u64, now: Nanos) -> bool {
        self.check_sample(now);
        let is_allowed = now >= self.suspended_until;
        if is_allowed {
            self.sample.get_or_insert((token, now));
        }
        is_allowed
    }

    pub fn on_acknowledged(&mut self, token: u64, now: Nanos) {
        self.check_sample(now);
        self.sample.take_if(|(sampled, _)| *sampled == token);
    }

    fn check_sample(&mut self, now: Nanos) {
        if self.sample.take_if(|(_, since)| now.since(*since) >= SLOW_WRITE).is_some() {
            self.suspended_until = now + SUSPENSION;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Runs rounds of `records` writes and `flushes` flushes, and returns how many writes of the last round were predicted.
    fn predicted(predictor: &mut FlushPredictor, records: u64, flushes: u64, now: Nanos) -> usize {
        let mut round = || {
            let count = (0..records).filter(|token| predictor.on_record(*token, now)).count();
            (0..records).for_each(|token| predictor.on_acknowledged(token, now));
            (0..flushes).for_each(|_| predictor.on_flush());
            count
        };
        (0..50).for_each(|_| _ = round());
        round()
    }

    #[test]
    fn writes_are_predicted_only_if_each_has_its_flush() {
        for (records, flushes, expected) in [(1, 1, 1), (16, 16, 16), (2, 1, 0), (64, 1, 0), (1, 0, 0)] {
            let count = predicted(&mut FlushPredictor::default(), records, flushes, Nanos::ZERO);
            assert_eq!(count, expected, "{records} writes and {flushes} flushes");
        }
    }

    #[test]
    fn a_slow_write_suspends_the_prediction() {
        let mut predictor = FlushPredictor::default();
        predicted(&mut predictor, 1, 1, Nanos::ZERO);
        assert!(predictor.on_record(7, Nanos::ZERO));
        predictor.on_acknowledged(7, SLOW_WRITE);
        assert_eq!(predicted(&mut predictor, 1, 1, SLOW_WRITE), 0);
        assert_eq!(predicted(&mut predictor, 1, 1, SLOW_WRITE + SUSPENSION), 1);
    }
}
