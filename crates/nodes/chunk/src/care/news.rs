//! Events for the cluster's event log. They are queued until the leader acknowledges them, and repairs are aggregated
//! into summaries. Does no I/O.

use std::collections::VecDeque;
use types::{BLOCK, ChunkId, CsId, Nanos};
use wire::events::{self, Kind};

/// Repairs are aggregated for this long before they are reported.
const SUM: Nanos = Nanos::from_secs(5);
/// Maximum number of queued events. The oldest are dropped first.
const KEPT: usize = 256;
/// Maximum number of events per report.
const TOLD: usize = 16;

/// Events that are not yet in the cluster's log.
#[derive(Debug, Default)]
pub(crate) struct News {
    next: u64,
    open: VecDeque<(u64, String)>,
    mended: Option<Mended>,
}
#[derive(Debug)]
struct Mended {
    since: Nanos,
    blocks: u64,
    chunk: ChunkId,
    block: u32,
    rewritten: Vec<String>,
}

impl News {
    /// Queues an event.
    pub fn tell(&mut self, kind: Kind, cs: CsId, text: String) {
        self.next += 1;
        self.open.push_back((self.next, events::line(kind, cs, text)));
        if self.open.len() > KEPT {
            self.open.pop_front();
        }
    }
    fn sum(&mut self, now: Nanos) -> &mut Mended {
        self.mended.get_or_insert_with(|| Mended {
            since: now,
            blocks: 0,
            chunk: ChunkId::NONE,
            block: 0,
            rewritten: vec![],
        })
    }
    /// Records the repair of `blocks` blocks of `chunk`, starting near `block`.
    pub fn mended(&mut self, now: Nanos, chunk: ChunkId, block: u32, blocks: u64) {
        let m = self.sum(now);
        m.blocks += blocks;
        (m.chunk, m.block) = (chunk, block);
    }
    /// Records that store structures were rewritten from memory.
    pub fn rewritten(&mut self, now: Nanos, what: Vec<String>) {
        self.sum(now).rewritten.extend(what);
    }
    /// Turns the summary into events once its aggregation window has ended.
    pub fn flush(&mut self, now: Nanos, cs: CsId) {
        let Some(m) = self.mended.take_if(|m| now >= m.since + SUM) else { return };
        if m.blocks > 0 {
            let at = u64::from(m.block) * u64::from(BLOCK);
            let text = format!(
                "chunk server {cs}: repaired {} corrupt blocks, most recently in chunk {} at offset {at}",
                m.blocks, m.chunk
            );
            self.tell(Kind::Mended, cs, text);
        }
        if let Some(first) = m.rewritten.first() {
            let n = m.rewritten.len();
            let text =
                format!("chunk server {cs}: rewrote {n} corrupt on-disk structures from memory, starting with {first}");
            self.tell(Kind::Mended, cs, text);
        }
    }
    pub fn deadline(&self) -> Nanos {
        self.mended.as_ref().map_or(Nanos::NEVER, |m| m.since + SUM)
    }
    /// Returns the events for the next report.
    pub fn open(&self) -> Vec<(u64, String)> {
        self.open.iter().take(TOLD).cloned().collect()
    }
    /// Removes the events up to `number`, which the leader has logged.
    pub fn heard(&mut self, number: u64) {
        self.open.retain(|(n, _)| *n > number);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repairs_are_aggregated_and_queued_until_acknowledged() {
        let mut n = News::default();
        let at = Nanos::from_secs(1);
        (0..50).for_each(|i| n.mended(at, ChunkId(3), i, 2));
        n.rewritten(at, vec!["map leaf 3".into()]);
        n.flush(at, CsId(1025));
        assert!(n.open().is_empty(), "the aggregation window has not ended");
        n.flush(n.deadline(), CsId(1025));
        let open = n.open();
        assert_eq!(open.len(), 2, "{open:?}");
        assert!(open[0].1.contains("100 corrupt blocks") && open[0].1.contains("1025"), "{open:?}");
        assert_eq!(n.deadline(), Nanos::NEVER);
        n.tell(Kind::Other, CsId(1025), "third".into());
        n.heard(open[1].0);
        assert_eq!(n.open().len(), 1);
        n.heard(99);
        assert!(n.open().is_empty());
        (0..2 * KEPT).for_each(|i| n.tell(Kind::Other, CsId(1025), i.to_string()));
        assert_eq!((n.open.len(), n.open().len()), (KEPT, TOLD));
    }
}
