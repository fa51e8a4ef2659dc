//! Goes through all stripes for shards that share a failure domain, are on the wrong tier, or would even out the usage.

use super::EncodingHandler;
use super::census::survives;
use super::health::server_faults;
use super::repairs::shard_bytes;
use crate::background::{Cursor, JobStatus};
use crate::budget::Budget;
use crate::servers::Priority;
use crate::servers::shard_targets::{Needed, Targets};
use host::node::Effects;
use meta_state::StripeRecord;
use types::{ChunkId, CsId, InodeId, Nanos};
use wire::jobs::Job;

/// The most stripes that one turn examines.
const BATCH: usize = 128;
/// The pause after a pass that has moved a shard, and after one that has not.
const PAUSES: [Nanos; 2] = [Nanos::from_secs(1), Nanos::from_secs(30)];

#[derive(Default)]
pub(super) struct Mover {
    /// Where the pass continues.
    cursor: Cursor<(InodeId, u32)>,
    /// The number of servers at the end of the last pass.
    servers: usize,
    has_moved: bool,
    /// The fewest failure domains that a complete stripe may lose, in this pass and in the last.
    survives: [Option<u8>; 2],
}

impl Mover {
    pub fn status(&self) -> JobStatus {
        JobStatus::new("move-shards").with_cursor(&self.cursor)
    }

    pub fn survives(&self) -> Option<u8> {
        self.survives.into_iter().flatten().min()
    }
}

impl EncodingHandler<'_> {
    pub(super) fn find_moves(&mut self, fx: &mut Effects) {
        let cx = self.cx;
        let mover = &self.encoding.mover;
        if mover.cursor.is_resting(cx.now) && mover.servers == self.servers.len() || !self.encoding.repairs.is_empty() {
            return;
        }
        let servers = server_faults(cx, self.servers);
        let mut stripes = cx.state.stripes().from(mover.cursor.position_or_start()).peekable();
        let mut budget = Budget::new(BATCH);
        while budget.take() {
            let Some(((ino, index), stripe)) = stripes.next_if(|_| self.may_rebuild(2)) else { break };
            self.encoding.mover.cursor.advance((ino, index + 1));
            let Some(record) = cx.state.stripe(stripe) else { continue };
            let faults = self.encoding.health.of(&servers, stripe, &record);
            let targets = Targets::of(cx, self.servers, &record);
            if faults.iter().any(Option::is_some) {
                continue;
            }
            let parity = record.scheme().parity;
            let planned = self.plan_move(&targets, stripe, &record);
            let crowded =
                Some(survives(&targets, &record, &faults, parity.into())).filter(|survives| *survives < parity);
            let mover = &mut self.encoding.mover;
            mover.survives[0] = mover.survives[0].into_iter().chain(crowded).min();
            mover.has_moved |= planned.is_some();
            if let Some(planned) = planned.filter(|_| !self.encoding.is_building(stripe)) {
                self.start_rebuild(stripe, &record, &faults, planned, fx);
            }
        }
        if stripes.peek().is_none() {
            let mover = &mut self.encoding.mover;
            let has_moved = std::mem::take(&mut mover.has_moved);
            mover.cursor.finish();
            mover.cursor.schedule(cx.now + PAUSES[usize::from(!has_moved)]);
            mover.servers = self.servers.len();
            mover.survives = [None, mover.survives[0]];
        }
    }

    /// Returns a shard, and a better server for it.
    fn plan_move(&self, targets: &Targets, stripe: ChunkId, record: &StripeRecord) -> Option<(usize, CsId)> {
        let (cx, placing, seed) = (self.cx, self.servers.placing(self.cx), self.log.seed(stripe));
        let all = Vec::from_iter(record.servers());
        let (from, to) = match placing.relocate(targets.rule, &all, seed) {
            Some(better) => (!cx.is_paused(Job::Relocate)).then_some(better)?,
            None => {
                let to = placing.rebalance_shards(targets.rule, &all, shard_bytes(record), seed);
                let to = to.filter(|_| !cx.is_paused(Job::Balance))?;
                (placing.worst(targets.rule, &[&all[..], &[to]].concat(), None)?, to)
            }
        };
        let (shard, mut after) = (all.iter().position(|cs| *cs == from)?, all.clone());
        after[shard] = to;
        let fits = targets.accepts(to, Needed { bytes: shard_bytes(record), priority: Some(Priority::Background) });
        (fits && targets.spread(&after) >= targets.spread(&all))
            .then(|| placing.reserve_bytes(to, shard_bytes(record)))?;
        Some((shard, to))
    }
}
