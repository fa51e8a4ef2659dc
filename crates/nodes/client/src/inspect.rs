//! On-demand scrubs of single replicas. The client polls the server for progress, which keeps the inspection alive
//! there, until it ends or the server stops replying.

use crate::{Client, ClientAnswer};
use host::node::Effects;
use std::collections::BTreeMap;
use types::{ChunkId, CsId, Incarnation, Nanos, NodeId};
use wire::Msg;
use wire::integrity::{Care, ChunkLook};

/// Interval between polls.
const AGAIN: Nanos = Nanos::from_millis(250);
/// A server that does not reply for this long counts as unresponsive.
const SILENT: Nanos = Nanos::from_secs(10);
/// The wait ends if the inspection makes no progress for this long, because a pending repair may never finish.
const STUCK: Nanos = Nanos::from_secs(30);

/// One inspection in progress.
#[derive(Debug)]
pub(crate) struct Inspecting {
    cs: CsId,
    chunk: ChunkId,
    sent: Nanos,
    heard: Nanos,
    moved: Nanos,
    look: ChunkLook,
    /// Corruption that earlier incarnations of the server found and resolved. The current one does not know about it.
    before: ChunkLook,
}
/// Inspections by ticket.
pub(crate) type Inspections = BTreeMap<u64, Inspecting>;

impl Inspecting {
    fn take(&mut self, now: Nanos, progress: ChunkLook) {
        self.heard = now;
        if progress.life != self.look.life && self.look.life != Incarnation::NONE {
            let over = self.look.mended + self.look.overtaken;
            self.before.found += over;
            self.before.mended += self.look.mended;
            self.before.overtaken += self.look.overtaken;
        }
        let moved = progress.queued
            || (progress.checked, progress.mended, progress.compared)
                != (self.look.checked, self.look.mended, self.look.compared);
        if moved || progress.life != self.look.life {
            self.moved = now;
        }
        self.look = progress;
    }
    /// Returns the totals over all incarnations of the server.
    fn sum(&self) -> ChunkLook {
        ChunkLook {
            found: self.look.found + self.before.found,
            mended: self.look.mended + self.before.mended,
            overtaken: self.look.overtaken + self.before.overtaken,
            ..self.look
        }
    }
    fn over(&self, now: Nanos) -> bool {
        self.look.ended || now.since(self.heard) >= SILENT || now.since(self.moved) >= STUCK
    }
}

impl Client {
    pub(crate) fn start_inspect(&mut self, ticket: u64, cs: CsId, chunk: ChunkId) {
        let now = self.now;
        let (progress, before) = (ChunkLook::default(), ChunkLook::default());
        let i = Inspecting { cs, chunk, sent: Nanos::ZERO, heard: now, moved: now, look: progress, before };
        self.inspections.insert(ticket, i);
        self.wake = Nanos::ZERO;
    }
    pub(crate) fn tick_inspections(&mut self, fx: &mut Effects) {
        let now = self.now;
        let over: Vec<u64> = self.inspections.iter().filter(|(_, i)| i.over(now)).map(|(t, _)| *t).collect();
        for t in over {
            let Some(i) = self.inspections.remove(&t) else { continue };
            let silent = !i.look.ended && now.since(i.heard) >= SILENT;
            self.answer(t, Ok(ClientAnswer::Inspected { look: i.sum(), silent }));
        }
        for (t, i) in &mut self.inspections {
            if i.sent == Nanos::ZERO || now.since(i.sent) >= AGAIN {
                i.sent = now;
                fx.send.push((NodeId::Cs(i.cs), Msg::Care(Care::Inspect { chunk: i.chunk, id: *t })));
            }
        }
    }
    pub(crate) fn inspected(&mut self, cs: CsId, chunk: ChunkId, id: u64, progress: ChunkLook) {
        let now = self.now;
        if let Some(i) = self.inspections.get_mut(&id).filter(|i| i.cs == cs && i.chunk == chunk) {
            i.take(now, progress);
            if i.look.ended {
                self.wake = Nanos::ZERO;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repairs_by_an_earlier_incarnation_count_and_pending_ones_are_not_counted_twice() {
        let look = |life, found, repaired, pending| ChunkLook {
            life: Incarnation(life),
            found,
            mended: repaired,
            pending,
            ..ChunkLook::default()
        };
        let at = Nanos::from_secs(1);
        let (first, before) = (ChunkLook::default(), ChunkLook::default());
        let mut i = Inspecting { cs: CsId(1), chunk: ChunkId(2), sent: at, heard: at, moved: at, look: first, before };
        i.take(at, look(7, 5, 3, 2));
        assert_eq!((i.sum().found, i.sum().mended), (5, 3));
        i.take(at, look(8, 2, 0, 2));
        assert_eq!((i.sum().found, i.sum().mended, i.sum().pending), (5, 3, 2));
        i.take(at, ChunkLook { ended: true, ..look(8, 2, 2, 0) });
        assert_eq!((i.sum().found, i.sum().mended, i.sum().pending), (5, 5, 0));
        assert!(i.over(at));
    }
    #[test]
    fn an_unresponsive_server_or_a_stalled_repair_ends_the_wait() {
        let at = Nanos::from_secs(1);
        let open = ChunkLook { life: Incarnation(1), pending: 1, found: 1, ..ChunkLook::default() };
        let (first, before) = (ChunkLook::default(), ChunkLook::default());
        let mut i = Inspecting { cs: CsId(1), chunk: ChunkId(2), sent: at, heard: at, moved: at, look: first, before };
        assert!(!i.over(at + Nanos::from_secs(9)) && i.over(at + SILENT));
        for s in 0..29 {
            i.take(at + Nanos::from_secs(s), open);
            assert!(!i.over(at + Nanos::from_secs(s)));
        }
        i.take(at + STUCK, open);
        assert!(i.over(at + STUCK));
        i.take(at + STUCK, ChunkLook { queued: true, ..open });
        assert!(!i.over(at + STUCK), "a queued inspection does not time out");
    }
}
