//! This server's copy of the ledger. The process stores it beside the store. See `docs/internals/protocols/ledger.md`.

use host::node::Effects;
use types::{Nanos, NodeId};
use wire::admin::ledger::{Ledger, LedgerMsg, WEIGHT_MAX, page};

/// The delay before the file is written again after a failure.
const RETRY_INTERVAL: Nanos = Nanos::from_secs(10);

/// The leader that waits for a reply, and the id of its message.
type Waiter = (NodeId, u64);

#[derive(Default)]
pub(crate) struct LocalLedger {
    ledger: Ledger,
    /// False if the process keeps no file, as in the simulator.
    has_file: bool,
    /// The ledger has changed since the last write began.
    is_dirty: bool,
    is_writing: bool,
    retry_at: Nanos,
    /// Waits for the write that is in progress.
    covered: Option<Waiter>,
    /// Waits for the next write.
    waiting: Option<Waiter>,
}

fn acknowledge(waiter: Option<Waiter>, fx: &mut Effects) {
    fx.send.extend(waiter.map(|(leader, id)| (leader, LedgerMsg::Stored { id }.into())));
}

impl LocalLedger {
    pub fn from_file(ledger: Ledger) -> LocalLedger {
        LocalLedger { ledger, has_file: true, ..LocalLedger::default() }
    }

    pub fn on_message(&mut self, now: Nanos, from: NodeId, message: LedgerMsg, fx: &mut Effects) {
        match message {
            LedgerMsg::Store { id, entries } => {
                for entry in entries {
                    self.is_dirty |= self.ledger.merge(entry) && self.has_file;
                }
                self.ledger.shrink_to(WEIGHT_MAX);
                match (self.is_dirty, self.is_writing) {
                    // A full disk must not delay the trims that would free it.
                    _ if now < self.retry_at => acknowledge(Some((from, id)), fx),
                    (true, _) => self.waiting = Some((from, id)),
                    (false, true) => self.covered = Some((from, id)),
                    (false, false) => acknowledge(Some((from, id)), fx),
                }
            }
            LedgerMsg::Read { survey, after } => {
                let entries = page(self.ledger.entries(after.clone()));
                fx.send.push((from, LedgerMsg::Page { survey, after, entries }.into()));
            }
            LedgerMsg::Stored { .. } | LedgerMsg::Page { .. } => {}
        }
    }

    /// Returns the new content of the file, if a write is due.
    pub fn start_write(&mut self, now: Nanos) -> Option<Vec<u8>> {
        if !self.is_dirty || self.is_writing || now < self.retry_at {
            return None;
        }
        (self.is_dirty, self.is_writing, self.covered) = (false, true, self.waiting.take());
        Some(self.ledger.encode())
    }

    pub fn on_written(&mut self, now: Nanos, is_durable: bool, fx: &mut Effects) {
        self.is_writing = false;
        acknowledge(self.covered.take(), fx);
        if !is_durable {
            (self.is_dirty, self.retry_at) = (true, now + RETRY_INTERVAL);
            acknowledge(self.waiting.take(), fx);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use types::{InodeId, MdsId};
    use wire::admin::ledger::{Entry, Fact, Stamp};

    const LEADER: NodeId = NodeId::Mds(MdsId(1));

    /// Sends a fact that differs for each id.
    fn store(local: &mut LocalLedger, id: u64, fx: &mut Effects) {
        let entries = vec![Entry { stamp: Stamp::default(), fact: Fact::Deleted { ino: InodeId(id) } }];
        local.on_message(Nanos::ZERO, LEADER, LedgerMsg::Store { id, entries }, fx);
    }

    fn expect_replies(fx: &mut Effects, ids: &[u64]) {
        let expected = Vec::from_iter(ids.iter().map(|id| (LEADER, LedgerMsg::Stored { id: *id }.into())));
        assert_eq!(std::mem::take(&mut fx.send), expected);
    }

    #[test]
    fn an_entry_is_acknowledged_after_a_write_that_includes_it() {
        let (local, fx) = (&mut LocalLedger::from_file(Ledger::default()), &mut Effects::default());
        store(local, 1, fx);
        assert!(local.start_write(Nanos::ZERO).is_some());
        [1, 2].into_iter().for_each(|id| store(local, id, fx));
        assert!(local.start_write(Nanos::ZERO).is_none() && fx.send.is_empty());
        local.on_written(Nanos::ZERO, true, fx);
        expect_replies(fx, &[1]);
        let content = local.start_write(Nanos::ZERO).unwrap();
        assert_eq!(Ledger::decode(&content).unwrap().entries(None).count(), 2);
        local.on_written(Nanos::ZERO, true, fx);
        expect_replies(fx, &[2]);
        assert!(local.start_write(Nanos::ZERO).is_none());
    }

    #[test]
    fn a_failed_write_holds_nothing_up_and_is_repeated() {
        let (local, fx) = (&mut LocalLedger::from_file(Ledger::default()), &mut Effects::default());
        store(local, 1, fx);
        local.start_write(Nanos::ZERO);
        local.on_written(Nanos::ZERO, false, fx);
        store(local, 2, fx);
        expect_replies(fx, &[1, 2]);
        assert!(local.start_write(Nanos::ZERO).is_none());
        assert_eq!(Ledger::decode(&local.start_write(RETRY_INTERVAL).unwrap()).unwrap().entries(None).count(), 2);
    }
}
