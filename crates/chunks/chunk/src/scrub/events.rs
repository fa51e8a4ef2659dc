//! Events for the cluster's event log. They are queued until the leader acknowledges them, and repairs are aggregated
//! into summaries. Does no I/O.

use std::collections::VecDeque;
use types::{BLOCK, ChunkId, CsId, Nanos};
use wire::events::{self, Kind};

/// Repairs are aggregated for this long before they are reported.
const AGGREGATION_WINDOW: Nanos = Nanos::from_secs(5);
/// Maximum number of queued events. The oldest are dropped first.
const QUEUE_MAX: usize = 256;
/// Maximum number of events per report.
const EVENTS_PER_REPORT: usize = 16;

/// Events that are not yet in the cluster's log.
#[derive(Debug, Default)]
pub(super) struct EventQueue {
    next: u64,
    pending: VecDeque<(u64, String)>,
    summary: Option<RepairSummary>,
}
#[derive(Debug)]
struct RepairSummary {
    since: Nanos,
    blocks: u64,
    chunk: ChunkId,
    block: u32,
    rewritten: Vec<String>,
}

impl EventQueue {
    /// Queues an event.
    pub fn push(&mut self, kind: Kind, cs: CsId, text: String) {
        self.next += 1;
        self.pending.push_back((self.next, events::format_line(kind, cs, text)));
        if self.pending.len() > QUEUE_MAX {
            self.pending.pop_front();
        }
    }
    fn summary(&mut self, now: Nanos) -> &mut RepairSummary {
        self.summary.get_or_insert_with(|| RepairSummary {
            since: now,
            blocks: 0,
            chunk: ChunkId::NONE,
            block: 0,
            rewritten: vec![],
        })
    }
    /// Records the repair of `blocks` blocks of `chunk`, starting near `block`.
    pub fn record_repair(&mut self, now: Nanos, chunk: ChunkId, block: u32, blocks: u64) {
        let m = self.summary(now);
        m.blocks += blocks;
        (m.chunk, m.block) = (chunk, block);
    }
    /// Records that store structures were rewritten from memory.
    pub fn record_rewrite(&mut self, now: Nanos, what: Vec<String>) {
        self.summary(now).rewritten.extend(what);
    }
    /// Turns the summary into events once its aggregation window has ended.
    pub fn flush(&mut self, now: Nanos, cs: CsId) {
        let Some(m) = self.summary.take_if(|m| now >= m.since + AGGREGATION_WINDOW) else { return };
        if m.blocks > 0 {
            let at = u64::from(m.block) * u64::from(BLOCK);
            let text = format!(
                "chunk server {cs}: repaired {} corrupt blocks, most recently in chunk {} at offset {at}",
                m.blocks, m.chunk
            );
            self.push(Kind::BlocksRepaired, cs, text);
        }
        if let Some(first) = m.rewritten.first() {
            let n = m.rewritten.len();
            let text =
                format!("chunk server {cs}: rewrote {n} corrupt on-disk structures from memory, starting with {first}");
            self.push(Kind::BlocksRepaired, cs, text);
        }
    }
    pub fn deadline(&self) -> Nanos {
        self.summary.as_ref().map_or(Nanos::NEVER, |m| m.since + AGGREGATION_WINDOW)
    }
    /// Returns the events for the next report.
    pub fn pending(&self) -> Vec<(u64, String)> {
        self.pending.iter().take(EVENTS_PER_REPORT).cloned().collect()
    }
    /// Removes the events up to `number`, which the leader has logged.
    pub fn acknowledge(&mut self, number: u64) {
        self.pending.retain(|(n, _)| *n > number);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repairs_are_aggregated_and_queued_until_acknowledged() {
        let mut n = EventQueue::default();
        let at = Nanos::from_secs(1);
        (0..50).for_each(|i| n.record_repair(at, ChunkId(3), i, 2));
        n.record_rewrite(at, vec!["map leaf 3".into()]);
        n.flush(at, CsId(1025));
        assert!(n.pending().is_empty(), "the aggregation window has not ended");
        n.flush(n.deadline(), CsId(1025));
        let open = n.pending();
        assert_eq!(open.len(), 2, "{open:?}");
        assert!(open[0].1.contains("100 corrupt blocks") && open[0].1.contains("1025"), "{open:?}");
        assert_eq!(n.deadline(), Nanos::NEVER);
        n.push(Kind::Other, CsId(1025), "third".into());
        n.acknowledge(open[1].0);
        assert_eq!(n.pending().len(), 1);
        n.acknowledge(99);
        assert!(n.pending().is_empty());
        (0..2 * QUEUE_MAX).for_each(|i| n.push(Kind::Other, CsId(1025), i.to_string()));
        assert_eq!((n.pending.len(), n.pending().len()), (QUEUE_MAX, EVENTS_PER_REPORT));
    }
}
