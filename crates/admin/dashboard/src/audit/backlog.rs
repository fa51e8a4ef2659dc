//! The events that the cluster has not acknowledged yet, and the limit on refused requests. Does no I/O.

use super::summaries::{Change, Summaries};
use manage::events::{Kind, WebEvent};
use std::collections::{BTreeMap, VecDeque};
use types::Nanos;
use types::plural;

/// The cluster's log retains no more.
const QUEUED_MAX: usize = 1024;
/// So many refusals of one caller in a period are events. After that, only each doubling of their number is.
const REFUSALS_LOGGED: u64 = 16;
const REFUSAL_PERIOD: Nanos = Nanos::from_secs(86_400);

#[derive(Default)]
pub struct Backlog {
    queue: VecDeque<WebEvent>,
    /// The events that did not fit.
    dropped: u64,
    /// The start of each caller's period, and the refusals in it. Only existing users and tokens get an entry.
    refusals: BTreeMap<String, (Nanos, u64)>,
    summaries: Summaries,
}

impl Backlog {
    pub fn push_change(&mut self, now: Nanos, change: Change) {
        if let Some(Change { subject, text, .. }) = self.summaries.admit(now, change) {
            self.push(&subject, text);
        }
    }

    /// Queues the summaries that are due, or all of them without a time.
    pub fn release_summaries(&mut self, now: Option<Nanos>) {
        for (subject, text) in self.summaries.take_due(now) {
            self.push(&subject, text);
        }
    }

    fn push(&mut self, subject: &str, text: String) {
        match self.queue.len() < QUEUED_MAX {
            true => self.queue.push_back(WebEvent { kind: Kind::WebRequest, subject: subject.into(), text }),
            false => self.dropped += 1,
        }
    }

    /// For a caller who may change nothing, and so must not be able to push other events out of the log.
    pub fn push_refusal(&mut self, now: Nanos, subject: &str, text: String) {
        self.refusals.retain(|_, (start, _)| now.since(*start) < REFUSAL_PERIOD);
        let (_, count) = self.refusals.entry(subject.into()).or_insert((now, 0));
        *count += 1;
        match *count {
            ..REFUSALS_LOGGED => self.push(subject, text),
            count if count.is_power_of_two() => {
                let note = format!("refusal {count} within a day; the next event is for refusal {}", 2 * count);
                self.push(subject, format!("{text} ({note})"));
            }
            _ => {}
        }
    }

    pub fn is_empty(&self) -> bool {
        self.queue.is_empty()
    }

    /// Oldest first. They stay until they are acknowledged.
    pub fn pending(&self) -> Vec<WebEvent> {
        self.queue.iter().cloned().collect()
    }

    pub fn acknowledge(&mut self, count: usize) {
        self.queue.drain(..count);
        if count > 0 && self.dropped > 0 {
            let dropped = std::mem::take(&mut self.dropped);
            self.push(
                "",
                format!(
                    "{} missing here; the log of `pstorage web` has them",
                    plural::phrase(dropped, "request is", "requests are")
                ),
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flood_of_refusals_makes_few_events_and_hides_no_other_caller() {
        let (mut backlog, now) = (Backlog::default(), Nanos::from_secs(5));
        (0..100_000).for_each(|_| backlog.push_refusal(now, "a", String::new()));
        assert_eq!(backlog.pending().len(), 28);
        backlog.push_refusal(now, "b", String::new());
        backlog.push_refusal(now + REFUSAL_PERIOD, "a", String::new());
        assert_eq!(backlog.pending().len(), 30);
    }

    #[test]
    fn every_event_is_delivered_in_order_or_counted_as_missing() {
        for seed in 1..20u64 {
            let (mut backlog, mut random, mut pushed, mut delivered) = (Backlog::default(), seed, 0, Vec::new());
            for round in 0..22 {
                random = random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
                let (batch, is_settling) = (backlog.pending(), round >= 20);
                for _ in 0..if is_settling { 0 } else { random >> 54 } {
                    pushed += 1;
                    backlog.push("a", format!("{pushed}"));
                }
                if is_settling || random >> 40 & 1 == 0 {
                    backlog.acknowledge(batch.len());
                    delivered.extend(batch);
                }
                assert!(backlog.queue.len() <= QUEUED_MAX);
            }
            let number = |event: &WebEvent| event.text.split(' ').next().unwrap().parse::<usize>().unwrap();
            let (gaps, requests): (Vec<_>, Vec<_>) = delivered.into_iter().partition(|event| event.subject.is_empty());
            assert!(backlog.is_empty() && requests.iter().map(number).is_sorted_by(|a, b| a < b), "seed {seed}");
            assert_eq!(requests.len() + gaps.iter().map(number).sum::<usize>(), pushed, "seed {seed}");
        }
    }
}
