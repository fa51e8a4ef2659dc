//! Decides whether a join continues under the next lease.
//!
//! A join may continue if the replica has exactly the chunk's acknowledged records, and has copied nothing newer from a member. A
//! record that was never acknowledged may yet be undone, or its number may be given to another write.

use crate::rules::Rules;
use marks::coverage_point;
use types::{Nanos, Seq};
use wire::Refusal;

/// The previous driver's last message may arrive after the next driver's first. It is awaited for this long.
const HANDOVER_TIMEOUT: Nanos = Nanos::from_secs(1);

/// What a joining replica knows about its records. It is kept in memory, so a join does not continue across a restart.
#[derive(Clone, Copy, Debug)]
pub struct JoinHistory {
    /// A driver has said that all members have the records up to this one.
    acknowledged: Seq,
    /// The newest record that a source had when it sent anything.
    newest_at_source: Seq,
    /// When a next driver was first told to wait.
    waiting_since: Option<Nanos>,
}

impl JoinHistory {
    /// Starts the history of a replica that has no data yet. It fetches nothing before `base` is acknowledged.
    pub fn new(base: Seq) -> JoinHistory {
        JoinHistory { acknowledged: base, newest_at_source: Seq(0), waiting_since: None }
    }

    pub fn note_acknowledged(&mut self, stable: Seq) {
        self.acknowledged = self.acknowledged.max(stable);
    }

    pub fn note_source(&mut self, last: Seq) {
        self.newest_at_source = self.newest_at_source.max(last);
    }

    /// Checks the request of a driver with a higher epoch, for whom the chunk ends at `base`. The replica has accepted the records
    /// up to `last`, and stored those up to `held`. [`Refusal::Starting`] makes the driver ask again.
    pub fn check_handover(
        &mut self,
        rules: &Rules,
        base: Seq,
        (last, held): (Seq, Seq),
        now: Nanos,
    ) -> Result<(), Refusal> {
        if base != last && rules.joins_continue_without_gaps {
            coverage_point!("join.missed-a-lease");
            return Err(Refusal::NoReplica);
        }
        if self.newest_at_source > last {
            coverage_point!("join.copied-a-tail");
            return Err(Refusal::NoReplica);
        }
        if held == last && self.acknowledged >= last {
            self.waiting_since = None;
            return Ok(());
        }
        let since = *self.waiting_since.get_or_insert(now);
        Err(if now.since(since) < HANDOVER_TIMEOUT { Refusal::Starting } else { Refusal::NoReplica })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(history: &mut JoinHistory, base: u64, last: u64, held: u64, millis: u64) -> Result<(), Refusal> {
        history.check_handover(&Rules::ALL, Seq(base), (Seq(last), Seq(held)), Nanos::from_millis(millis))
    }

    #[test]
    fn a_join_continues_only_where_the_chunk_ends() {
        let results = [4, 5, 6].map(|base| check(&mut JoinHistory::new(Seq(5)), base, 5, 5, 0));
        assert_eq!(results, [Err(Refusal::NoReplica), Ok(()), Err(Refusal::NoReplica)]);
    }

    #[test]
    fn a_join_that_may_have_copied_an_unacknowledged_record_ends() {
        let mut history = JoinHistory::new(Seq(5));
        history.note_source(Seq(6));
        assert_eq!(check(&mut history, 5, 5, 5, 0), Err(Refusal::NoReplica));
    }

    #[test]
    fn the_next_driver_waits_until_the_records_are_stored_and_acknowledged() {
        let mut history = JoinHistory::new(Seq(5));
        assert_eq!(check(&mut history, 7, 7, 7, 0), Err(Refusal::Starting));
        assert_eq!(check(&mut history.clone(), 7, 7, 7, 1000), Err(Refusal::NoReplica));
        history.note_acknowledged(Seq(7));
        assert_eq!(check(&mut history, 7, 7, 6, 10), Err(Refusal::Starting));
        assert_eq!(check(&mut history, 7, 7, 7, 20), Ok(()));
    }
}
