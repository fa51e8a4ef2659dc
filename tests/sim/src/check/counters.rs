//! Checks that no counter update is lost.
//!
//! Applications update counters by read-modify-write, either under a lock or with compare-and-write. The history
//! records which value each write was based on, so every read must derive from every update that was acknowledged
//! before the read began. This catches a host that keeps writing after it has unknowingly lost its lock.

use crate::actor::{AppOp, AppResult};
use crate::block::Seen;
use crate::history::{History, Section};
use std::collections::BTreeMap;

/// An acknowledged counter update.
#[derive(Clone, Copy)]
struct Step {
    value: u64,
    write: usize,
    /// When the write began. From `done` on, it must be visible.
    began: u64,
    done: u64,
    /// When it became durable.
    durable: Option<u64>,
}

/// The history of one counter.
#[derive(Default)]
struct Counter {
    /// Maps each value to the value it was based on.
    based_on: BTreeMap<u64, u64>,
    /// Sorted by `done`.
    steps: Vec<Step>,
    /// The ancestry of the most recently read value, oldest first. `positions` indexes it by value.
    chain: Vec<u64>,
    positions: BTreeMap<u64, usize>,
}

impl Counter {
    /// Checks a read of `value` that began at `start`. Returns an earlier update for which `must` holds and from which
    /// the value does not derive.
    fn find_missing_step(&mut self, value: u64, start: u64, must: impl Fn(&Step) -> bool) -> Option<Step> {
        let mut path = Vec::new();
        let mut at = value;
        let fork = loop {
            if let Some(place) = self.positions.get(&at) {
                break place + 1;
            }
            path.push(at);
            match self.based_on.get(&at) {
                Some(base) => at = *base,
                None => break 0,
            }
        };
        for left in self.chain.drain(fork..) {
            self.positions.remove(&left);
        }
        for value in path.into_iter().rev() {
            self.positions.insert(value, self.chain.len());
            self.chain.push(value);
        }
        let before = self.steps.partition_point(|x| x.done < start);
        self.steps[..before].iter().find(|x| !self.positions.contains_key(&x.value) && must(x)).copied()
    }
}

fn succeeded_at(history: &History, index: usize) -> Option<u64> {
    history.records[index].end.as_ref().filter(|e| e.1 == AppResult::Done).map(|e| e.0)
}
/// Returns the value that a read saw, and its start and end times.
fn seen(history: &History, read: usize) -> Option<(u64, u64, u64)> {
    let r = &history.records[read];
    match &r.end {
        Some((end, AppResult::Blocks(b))) => match b[..] {
            [Seen::Value(v)] => Some((v, r.start, *end)),
            _ => None,
        },
        _ => None,
    }
}
fn counter_location(history: &History, s: &Section) -> Option<(u32, u32)> {
    match history.records[s.read].op {
        AppOp::Read { file, block, .. } => Some((file, block)),
        _ => None,
    }
}

fn counters(history: &History) -> BTreeMap<(u32, u32), Counter> {
    let mut all: BTreeMap<(u32, u32), Counter> = BTreeMap::new();
    for s in &history.sections {
        let (Some(at), Some((base, ..)), Some(write)) = (counter_location(history, s), seen(history, s.read), s.write)
        else {
            continue;
        };
        let r = &history.records[write];
        let (values, buffered) = match &r.op {
            AppOp::Write { values, buffered, .. } => (values, *buffered),
            AppOp::CompareWrite { values, .. } => (values, false),
            _ => continue,
        };
        let (Some(value), counter) = (values.first().copied(), all.entry(at).or_default()) else { continue };
        counter.based_on.insert(value, base);
        let durable = s.flush.and_then(|f| succeeded_at(history, f));
        let acknowledged = succeeded_at(history, write);
        // A buffered write may be lost with its client, so it counts only once it is flushed.
        let done = if buffered { acknowledged.and(durable) } else { acknowledged };
        if let Some(done) = done {
            counter.steps.push(Step { value, write, began: r.start, done, durable });
        }
    }
    all.values_mut().for_each(|c| c.steps.sort_by_key(|s| s.done));
    all
}

/// Checks every counter. The error identifies the lost update and the read that missed it. Unless `strict`, a read on
/// which no acknowledged update is based may be stale.
pub fn check(history: &History, strict: bool) -> Result<(), (Vec<usize>, String)> {
    let mut all = counters(history);
    for s in &history.sections {
        let (Some(at), Some((value, start, end))) = (counter_location(history, s), seen(history, s.read)) else {
            continue;
        };
        if !strict && s.write.and_then(|w| succeeded_at(history, w)).is_none() {
            continue;
        }
        let losses = history.losses_of(at.0, at.1);
        let lost = |from: u64, to: u64| losses.iter().any(|l| (from..=to).contains(l));
        let must = |x: &Step| {
            let safe = x.durable.is_some_and(|d| d <= start && !lost(x.began, d));
            safe || !lost(x.began, end)
        };
        if let Some(missing) = all.entry(at).or_default().find_missing_step(value, start, must) {
            let text = format!(
                "file {} block {}: lost update: the value read, {value}, does not derive from the \
                 acknowledged value {}",
                at.0, at.1, missing.value
            );
            return Err((vec![missing.write, s.read], text));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::actor::SlotId;
    use crate::history::{Loss, Record};

    #[derive(Default)]
    struct HistoryBuilder(History);
    impl HistoryBuilder {
        fn add(&mut self, op: AppOp, time: (u64, u64), answer: Option<AppResult>) -> usize {
            let end = answer.map(|a| (time.1, a));
            self.0.records.push(Record { slot: SlotId(0), generation: 1, op, start: time.0, end });
            self.0.records.len() - 1
        }
        fn read(&mut self, time: u64, value: u64) -> usize {
            let op = AppOp::Read { file: 3, block: 0, count: 1 };
            let read = self.add(op, (time, time + 1), Some(AppResult::Blocks(vec![Seen::Value(value)])));
            self.0.sections.push(Section { read, write: None, flush: None });
            self.0.sections.len() - 1
        }
        /// Reads `base` and writes `value`. `acked` says whether the write was acknowledged.
        fn step(&mut self, time: u64, base: u64, value: u64, acked: bool) -> usize {
            let s = self.read(time, base);
            let op = AppOp::Write { file: 3, block: 0, values: vec![value], buffered: false };
            let answer = if acked { AppResult::Done } else { AppResult::Failed("gone".into()) };
            self.0.sections[s].write = Some(self.add(op, (time + 2, time + 3), Some(answer)));
            s
        }
        fn flush(&mut self, section: usize, time: u64) {
            let f = self.add(AppOp::Flush { file: 3 }, (time, time + 1), Some(AppResult::Done));
            self.0.sections[section].flush = Some(f);
        }
        fn is_invalid(&self) -> bool {
            check(&self.0, true).is_err()
        }
    }

    #[test]
    fn a_chain_of_updates_is_valid() {
        let mut s = HistoryBuilder::default();
        s.step(10, 0, 1, true);
        s.step(20, 1, 2, true);
        s.read(30, 2);
        assert!(!s.is_invalid());
        s.read(40, 1);
        assert!(s.is_invalid(), "a stale value is read");
    }
    #[test]
    fn two_updates_of_the_same_value_lose_one() {
        let mut s = HistoryBuilder::default();
        s.step(10, 0, 1, true);
        s.step(11, 0, 2, true);
        assert!(!s.is_invalid(), "no read has observed the conflict yet");
        s.read(20, 2);
        assert!(s.is_invalid());
        let mut s = HistoryBuilder::default();
        s.step(10, 0, 1, true);
        s.step(20, 0, 2, true);
        assert!(s.is_invalid(), "the second update must see the first");
    }
    #[test]
    fn an_unacknowledged_update_may_take_effect_only_in_order() {
        let mut s = HistoryBuilder::default();
        s.step(10, 0, 1, false);
        s.step(20, 0, 2, true);
        s.read(30, 2);
        assert!(!s.is_invalid());
        s.read(40, 1);
        assert!(s.is_invalid(), "it overwrote an acknowledged update");
        let mut s = HistoryBuilder::default();
        s.step(10, 0, 1, false);
        s.step(20, 1, 2, true);
        s.read(30, 2);
        assert!(!s.is_invalid());
    }
    #[test]
    fn a_total_power_loss_may_lose_unflushed_updates() {
        let history = |flushed: bool, seen: u64| {
            let mut s = HistoryBuilder::default();
            s.step(10, 0, 1, true);
            let second = s.step(20, 1, 2, true);
            if flushed {
                s.flush(second, 24);
            }
            s.0.losses.push(Loss { at: 30, regions: vec![(3, 0, 4)] });
            s.read(40, seen);
            s
        };
        assert!(!history(false, 1).is_invalid());
        assert!(!history(true, 2).is_invalid());
        assert!(history(true, 1).is_invalid());
        let mut late = history(false, 1);
        late.step(50, 1, 3, true);
        late.read(60, 1);
        assert!(late.is_invalid(), "updates after the loss must persist");
    }
    #[test]
    fn plain_reads_may_be_stale_under_clock_drift() {
        let mut s = HistoryBuilder::default();
        s.step(10, 0, 1, true);
        s.read(20, 0);
        assert!(s.is_invalid() && check(&s.0, false).is_ok());
        s.step(30, 0, 2, true);
        assert!(check(&s.0, false).is_err());
    }
}
