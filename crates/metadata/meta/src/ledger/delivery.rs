//! Numbers the entries, and tracks how far each chunk server has stored them. Performs no I/O.

use std::collections::BTreeMap;
use types::{CsId, Incarnation, Nanos, Term};
use wire::admin::ledger::{Entry, Fact, Ledger, LedgerMsg, PAGE_WEIGHT, Subject, WEIGHT_MAX};

/// A fact about a file goes to about this many servers. All servers get the other facts.
const COPIES: usize = 32;
/// The most entries that one sweep examines.
const SWEEP_BUDGET: usize = 8 * PAGE_WEIGHT;
const RESEND_INTERVAL: Nanos = Nanos::from_secs(1);

/// The newest entries that this server has seen, in the order in which they are sent.
#[derive(Default)]
pub(super) struct Outbox {
    ledger: Ledger,
    order: BTreeMap<u64, Subject>,
    numbers: BTreeMap<Subject, u64>,
    last: u64,
}

impl Outbox {
    /// Returns the number of the entry.
    pub fn add(&mut self, entry: Entry) -> u64 {
        let subject = entry.fact.subject();
        self.ledger.merge(entry);
        self.last += 1;
        self.order.insert(self.last, subject.clone());
        let replaced = self.numbers.insert(subject, self.last);
        let evicted = self.ledger.shrink_to(WEIGHT_MAX).into_iter().filter_map(|subject| self.numbers.remove(&subject));
        replaced.into_iter().chain(evicted).for_each(|number| _ = self.order.remove(&number));
        self.last
    }

    pub fn contains(&self, fact: &Fact) -> bool {
        self.ledger.get(&fact.subject()).is_some_and(|entry| entry.fact == *fact)
    }

    pub fn has_server(&self, cs: CsId) -> bool {
        self.numbers.contains_key(&Subject::Server(cs))
    }

    /// Returns the wanted entries of one message, starting behind number `after`, and the last number that it covers.
    fn page(&self, after: u64, is_wanted: impl Fn(&Fact) -> bool, budget: &mut usize) -> (Vec<Entry>, u64) {
        let (mut entries, mut weight) = (Vec::new(), 0);
        for (number, subject) in self.order.range(after + 1..) {
            let Some(entry) = self.ledger.get(subject) else { continue };
            entries.extend(is_wanted(&entry.fact).then(|| entry.clone()));
            (weight, *budget) = (weight + entry.fact.weight(), budget.saturating_sub(entry.fact.weight()));
            if weight >= PAGE_WEIGHT {
                return (entries, *number);
            }
        }
        (entries, self.last)
    }
}

#[derive(Default)]
struct Progress {
    incarnation: Incarnation,
    /// The server has its entries up to this number.
    stored: u64,
    /// The id of the unacknowledged message, the last number that it covers, and when to repeat it.
    sent: Option<(u64, u64, Nanos)>,
}

#[derive(Default)]
pub(super) struct Delivery {
    servers: BTreeMap<CsId, Progress>,
    messages: u32,
}

impl Delivery {
    /// Sends what is due to the `running` servers, which are in ascending order. Returns the number up to which all of them
    /// have their entries.
    pub fn sweep(
        &mut self,
        outbox: &Outbox,
        running: &[(CsId, Incarnation)],
        (term, now): (Term, Nanos),
        mut send: impl FnMut(CsId, LedgerMsg),
    ) -> u64 {
        self.servers.retain(|cs, progress| running.binary_search(&(*cs, progress.incarnation)).is_ok());
        let (groups, mut budget) = ((running.len() / COPIES).max(1) as u64, SWEEP_BUDGET);
        for (&(cs, incarnation), group) in running.iter().zip((0..groups).cycle()) {
            // A process that has restarted gets everything again, in case its file is gone.
            let progress = self.servers.entry(cs).or_insert_with(|| Progress { incarnation, ..Progress::default() });
            if progress.stored == outbox.last || budget == 0 || progress.sent.is_some_and(|(.., due)| now < due) {
                continue;
            }
            let is_wanted = |fact: &Fact| fact.file().is_none_or(|ino| ino.0 % groups == group);
            let (entries, last) = outbox.page(progress.stored, is_wanted, &mut budget);
            if entries.is_empty() {
                (progress.stored, progress.sent) = (last, None);
                continue;
            }
            // The reply to a message that is merely repeated stays valid, so that a slow disk makes progress too.
            let id = progress.sent.filter(|(_, covered, _)| *covered == last).map(|(id, ..)| id).unwrap_or_else(|| {
                self.messages = self.messages.wrapping_add(1);
                term.0 << u32::BITS | u64::from(self.messages)
            });
            progress.sent = Some((id, last, now + RESEND_INTERVAL));
            send(cs, LedgerMsg::Store { id, entries });
        }
        self.servers.values().map(|progress| progress.stored).min().unwrap_or(0)
    }

    pub fn on_stored(&mut self, cs: CsId, id: u64) {
        if let Some(progress) = self.servers.get_mut(&cs)
            && let Some((_, last, _)) = progress.sent.take_if(|(sent, ..)| *sent == id)
        {
            progress.stored = last;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use types::InodeId;
    use wire::admin::ledger::Stamp;

    fn add(outbox: &mut Outbox, fact: Fact) -> u64 {
        outbox.add(Entry { stamp: Stamp::default(), fact })
    }

    /// Returns the confirmed number, and each message as its receiver, its id and its entries.
    fn sweep(
        delivery: &mut Delivery,
        outbox: &Outbox,
        running: &[(CsId, Incarnation)],
        now: Nanos,
    ) -> (u64, Vec<(CsId, u64, Vec<Entry>)>) {
        let mut sent = Vec::new();
        let stored = delivery.sweep(outbox, running, (Term(3), now), |cs, message| {
            let LedgerMsg::Store { id, entries } = message else { panic!("{message:?}") };
            sent.push((cs, id, entries));
        });
        (stored, sent)
    }

    #[test]
    fn an_entry_is_repeated_until_every_running_process_has_it() {
        let (mut outbox, delivery) = (Outbox::default(), &mut Delivery::default());
        let mut running = [1, 2].map(|n| (CsId(n), Incarnation(1)));
        let number = add(&mut outbox, Fact::Deleted { ino: InodeId(5) });
        let (_, first) = sweep(delivery, &outbox, &running, Nanos::ZERO);
        delivery.on_stored(CsId(1), first[0].1);
        delivery.on_stored(CsId(2), first[0].1);
        assert_eq!(sweep(delivery, &outbox, &running, Nanos(1)), (0, vec![]));
        assert_eq!(sweep(delivery, &outbox, &running, RESEND_INTERVAL), (0, first[1..].to_vec()));
        delivery.on_stored(CsId(2), first[1].1);
        assert_eq!(sweep(delivery, &outbox, &running, RESEND_INTERVAL), (number, vec![]));
        running[0].1 = Incarnation(2);
        let (stored, again) = sweep(delivery, &outbox, &running, RESEND_INTERVAL);
        assert_eq!((stored, again.len(), &again[0].2), (0, 1, &first[0].2));
    }

    #[test]
    fn a_large_cluster_shares_the_facts_about_files() {
        let (mut outbox, running) = (Outbox::default(), Vec::from_iter((1..=128).map(|n| (CsId(n), Incarnation(1)))));
        let facts = [Fact::Deleted { ino: InodeId(5) }, Fact::Revoked { name: "a".into(), version: 2 }];
        facts.iter().for_each(|fact| _ = add(&mut outbox, fact.clone()));
        let (_, sent) = sweep(&mut Delivery::default(), &outbox, &running, Nanos::ZERO);
        let copies = |fact| sent.iter().flat_map(|(.., entries)| entries).filter(|entry| entry.fact == fact).count();
        assert_eq!(facts.map(copies), [COPIES, 128]);
    }

    #[test]
    fn the_outbox_is_bounded() {
        let mut outbox = Outbox::default();
        (0..WEIGHT_MAX as u64 + 9).chain(20..30).for_each(|n| _ = add(&mut outbox, Fact::Deleted { ino: InodeId(n) }));
        assert_eq!((outbox.order.len(), outbox.numbers.len()), (WEIGHT_MAX, WEIGHT_MAX));
    }
}
