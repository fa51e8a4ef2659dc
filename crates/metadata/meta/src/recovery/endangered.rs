//! Finds the chunks that lack two or more replicas because servers are down, so that they are repaired first. Their views may still
//! be complete, so the index of degraded chunks does not show them.

use crate::background::Cursor;
use crate::context::Context;
use crate::servers::ChunkServers;
use std::collections::BTreeSet;
use types::{ChunkId, CsId, Nanos};

/// The most chunks that are queued. The next pass finds the others.
const QUEUE_MAX: usize = 4096;
const PAUSE: Nanos = Nanos::from_secs(2);
/// This many chunks cost one unit of a turn's budget.
const CHUNKS_PER_UNIT: usize = 4;

#[derive(Default)]
pub(super) struct Endangered {
    /// With the number of members on running servers.
    pub queue: BTreeSet<(u8, ChunkId)>,
    /// Where the running pass continues.
    cursor: Cursor<ChunkId>,
    /// The number of leaving servers at the start of the latest pass.
    leaving: usize,
}

impl Endangered {
    pub fn scan(&mut self, cx: &Context, servers: &ChunkServers) {
        if servers.leaving().len() + cx.state.degraded().len() == 0 && !cx.state.sites().has_down_site() {
            return *self = Endangered::default();
        }
        let has_changed = std::mem::replace(&mut self.leaving, servers.leaving().len()) != self.leaving;
        if has_changed || self.cursor.is_due(cx.now) {
            self.cursor.begin();
        }
        let Some(from) = self.cursor.position() else { return };
        let down = BTreeSet::<CsId>::from_iter(servers.ids().filter(|cs| servers.is_dead(cx, *cs)));
        let has_third_site = servers.sites().replaceable_servers().next().is_some();
        let mut overlaps = cx.state.replicas().overlaps([&down, &BTreeSet::new()], from);
        for overlap in overlaps.by_ref().take(CHUNKS_PER_UNIT * cx.options.turn_budget) {
            let running = overlap.redundancy.members - overlap.members_on[0];
            // The servers of a lost site never become offline, so no other scan finds a chunk that has one of two replicas there.
            if running > 0 && running + 2 <= overlap.redundancy.norm || running == 1 && has_third_site {
                self.queue.insert((running, overlap.chunk));
                if self.queue.len() > QUEUE_MAX {
                    self.queue.pop_last();
                }
            }
        }
        self.cursor.advance_or_finish(overlaps.next().map(|overlap| overlap.chunk));
        self.cursor.schedule(cx.now + PAUSE);
    }
}
