//! Checks in every run that a chunk server's work stays within its [`Bounds`].

use chunk::{Bounds, ChunkServer, PendingWork};
use host::node::{Effects, Input};
use replica::state::TAIL_BYTES_MAX;
use types::NodeId;
use wire::Msg;

/// So small that a few concurrent requests of the ordinary workloads reach them.
pub const TIGHT: Bounds = Bounds { writes: 32 << 10, old_content: 8 << 10, queued_writes: 96 << 10, reads: 16 << 10 };

/// The most that one request adds: its own data, and as much old content.
const REQUEST_MAX: u64 = 2 * TAIL_BYTES_MAX;

pub struct BoundsChecker {
    bounds: Bounds,
    /// The longest record of a client.
    record_max: u64,
    last: PendingWork,
}

impl BoundsChecker {
    pub fn new(bounds: Bounds, record_max: u32) -> BoundsChecker {
        BoundsChecker { bounds, record_max: record_max.into(), last: PendingWork::default() }
    }

    /// Whether an input can only add work that is subject to the bounds. A resync has limits of its own.
    pub fn is_request(input: &Input) -> bool {
        let Input::Message(from, message) = input else { return false };
        matches!(from, NodeId::Client(_)) || matches!(message, Msg::Relay(_) | Msg::Data(_) | Msg::Stripe(_))
    }

    /// Call it after each input and each turn. One request may exceed a bound, but a further one must not add work.
    pub fn check(&mut self, server: &ChunkServer, is_request: bool, fx: &mut Effects) {
        let (now, bounds) = (server.pending_work(), self.bounds);
        let last = std::mem::replace(&mut self.last, now);
        let mut is_within = server.store().read_ahead_bytes() <= chunk_store::READ_AHEAD_MAX
            && now.queued_writes <= bounds.queued_writes.max(2 * self.record_max);
        for (name, bound, before, after) in [
            ("writes", bounds.writes, last.writes, now.writes),
            ("old content", bounds.old_content, last.old_content, now.old_content),
            ("reads", bounds.reads, last.reads, now.reads),
        ] {
            if before < bound && after >= bound {
                fx.log.push(format!("cover bound reached: {name}"));
            }
            let may_grow = before < bound || !is_request;
            is_within &= after <= bound + REQUEST_MAX && (may_grow || after <= before);
        }
        if last.queued_writes == 0 && now.queued_writes > 0 {
            fx.log.push("cover bound reached: a write was queued".into());
        }
        if !is_within {
            fx.fatal.get_or_insert(format!("its work has grown from {last:?} to {now:?}, despite {bounds:?}"));
        }
    }
}
