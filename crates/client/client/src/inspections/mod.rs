//! On-demand scrubs of single replicas. The client polls the server for progress, which keeps the inspection alive
//! there, until it ends or the server stops replying.

use crate::env::Env;
use crate::op::ClientAnswer;
use crate::operations::Operations;
use host::node::Effects;
use std::collections::BTreeMap;
use types::{ChunkId, CsId, Incarnation, Nanos, NodeId};
use wire::Msg;
use wire::integrity::{ChunkScrub, IntegrityMsg};

/// Interval between polls.
const POLL_INTERVAL: Nanos = Nanos::from_millis(250);
/// A server that does not reply for this long counts as unresponsive.
const REPLY_TIMEOUT: Nanos = Nanos::from_secs(10);
/// The wait ends if the inspection makes no progress for this long, because a pending repair may never finish.
const PROGRESS_TIMEOUT: Nanos = Nanos::from_secs(30);

/// One inspection in progress.
#[derive(Debug)]
struct Inspection {
    cs: CsId,
    chunk: ChunkId,
    sent: Nanos,
    last_reply: Nanos,
    last_progress: Nanos,
    progress: ChunkScrub,
    /// Corruption that earlier incarnations of the server found and resolved. The current one does not know about it.
    before: ChunkScrub,
}

impl Inspection {
    fn update(&mut self, now: Nanos, progress: ChunkScrub) {
        self.last_reply = now;
        if progress.life != self.progress.life && self.progress.life != Incarnation::NONE {
            let over = self.progress.mended + self.progress.overtaken;
            self.before.found += over;
            self.before.mended += self.progress.mended;
            self.before.overtaken += self.progress.overtaken;
        }
        let moved = progress.queued
            || (progress.checked, progress.mended, progress.compared)
                != (self.progress.checked, self.progress.mended, self.progress.compared);
        if moved || progress.life != self.progress.life {
            self.last_progress = now;
        }
        self.progress = progress;
    }
    /// Returns the totals over all incarnations of the server.
    fn sum(&self) -> ChunkScrub {
        ChunkScrub {
            found: self.progress.found + self.before.found,
            mended: self.progress.mended + self.before.mended,
            overtaken: self.progress.overtaken + self.before.overtaken,
            ..self.progress
        }
    }
    fn is_over(&self, now: Nanos) -> bool {
        self.progress.ended
            || now.since(self.last_reply) >= REPLY_TIMEOUT
            || now.since(self.last_progress) >= PROGRESS_TIMEOUT
    }
}

/// The inspections in progress, by ticket.
#[derive(Debug, Default)]
pub(crate) struct Inspections(BTreeMap<u64, Inspection>);

impl Inspections {
    pub fn start(&mut self, ticket: u64, cs: CsId, chunk: ChunkId, env: &mut Env) {
        let (now, sent) = (env.now(), Nanos::ZERO);
        let (progress, before) = (ChunkScrub::default(), ChunkScrub::default());
        self.0.insert(ticket, Inspection { cs, chunk, sent, last_reply: now, last_progress: now, progress, before });
        env.wake_now();
    }
    /// Completes the inspections that are over, and polls the others.
    pub fn tick(&mut self, ops: &mut Operations, now: Nanos, fx: &mut Effects) {
        for (ticket, inspection) in self.0.extract_if(.., |_, inspection| inspection.is_over(now)) {
            let silent = !inspection.progress.ended && now.since(inspection.last_reply) >= REPLY_TIMEOUT;
            ops.complete(ticket, Ok(ClientAnswer::Inspected { look: inspection.sum(), silent }), now);
        }
        for (ticket, inspection) in &mut self.0 {
            if inspection.sent == Nanos::ZERO || now.since(inspection.sent) >= POLL_INTERVAL {
                inspection.sent = now;
                let poll = IntegrityMsg::ScrubChunk { chunk: inspection.chunk, id: *ticket };
                fx.send.push((NodeId::Cs(inspection.cs), Msg::Integrity(poll)));
            }
        }
    }
    pub fn on_progress(&mut self, cs: CsId, chunk: ChunkId, ticket: u64, progress: ChunkScrub, env: &mut Env) {
        if let Some(inspection) = self.0.get_mut(&ticket).filter(|i| i.cs == cs && i.chunk == chunk) {
            inspection.update(env.now(), progress);
            if inspection.progress.ended {
                env.wake_now();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repairs_by_an_earlier_incarnation_count_and_pending_ones_are_not_counted_twice() {
        let look = |life, found, repaired, pending| ChunkScrub {
            life: Incarnation(life),
            found,
            mended: repaired,
            pending,
            ..ChunkScrub::default()
        };
        let at = Nanos::from_secs(1);
        let (first, before) = (ChunkScrub::default(), ChunkScrub::default());
        let mut i = Inspection {
            cs: CsId(1),
            chunk: ChunkId(2),
            sent: at,
            last_reply: at,
            last_progress: at,
            progress: first,
            before,
        };
        i.update(at, look(7, 5, 3, 2));
        assert_eq!((i.sum().found, i.sum().mended), (5, 3));
        i.update(at, look(8, 2, 0, 2));
        assert_eq!((i.sum().found, i.sum().mended, i.sum().pending), (5, 3, 2));
        i.update(at, ChunkScrub { ended: true, ..look(8, 2, 2, 0) });
        assert_eq!((i.sum().found, i.sum().mended, i.sum().pending), (5, 5, 0));
        assert!(i.is_over(at));
    }
    #[test]
    fn an_unresponsive_server_or_a_stalled_repair_ends_the_wait() {
        let at = Nanos::from_secs(1);
        let open = ChunkScrub { life: Incarnation(1), pending: 1, found: 1, ..ChunkScrub::default() };
        let (first, before) = (ChunkScrub::default(), ChunkScrub::default());
        let mut i = Inspection {
            cs: CsId(1),
            chunk: ChunkId(2),
            sent: at,
            last_reply: at,
            last_progress: at,
            progress: first,
            before,
        };
        assert!(!i.is_over(at + Nanos::from_secs(9)) && i.is_over(at + REPLY_TIMEOUT));
        for s in 0..29 {
            i.update(at + Nanos::from_secs(s), open);
            assert!(!i.is_over(at + Nanos::from_secs(s)));
        }
        i.update(at + PROGRESS_TIMEOUT, open);
        assert!(i.is_over(at + PROGRESS_TIMEOUT));
        i.update(at + PROGRESS_TIMEOUT, ChunkScrub { queued: true, ..open });
        assert!(!i.is_over(at + PROGRESS_TIMEOUT), "a queued inspection does not time out");
    }
}
