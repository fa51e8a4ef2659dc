//! Checks the read map after every step: while a client's plan is valid, its location holds the block's newest content.

use super::super::Report;
use super::super::model::BLOCKS;
use super::{Res, Sim, compare};
use crate::formats::unit::ZERO_CRC;
use host::direct::{SharedWords, words_on_heap};
use host::disk::Directory;
use read_map::{Plan, Reader, Wanted};
use replica::member::write_request;
use std::collections::VecDeque;
use types::rng::Rng;
use types::{BLOCK, ChunkId};
use wire::{ReplicaRequest, WriteHeader};

const PLANS_MAX: usize = 4;

pub(super) struct Client {
    /// Separate from the workload's, whose seeds are pinned in tests.
    rng: Rng,
    memory: SharedWords,
    /// Each reads one block of the model.
    plans: VecDeque<(ReplicaRequest, u32, Plan)>,
}

impl Client {
    pub fn new(seed: u64) -> Client {
        let mut rng = Rng::new(seed);
        Client { memory: words_on_heap(if rng.percent(25) { 8 << 10 } else { 256 << 10 }), rng, plans: VecDeque::new() }
    }
}

impl Sim<'_> {
    pub(super) fn check_direct_reads(&mut self, report: &mut Report) -> Res<()> {
        self.store.enable_read_map(self.direct.memory.clone());
        self.store.set_direct_queue_depth(Some(1));
        let map = Reader::new(self.direct.memory.clone()).ok_or("the read map is too small")?;
        self.direct.plans.retain(|(request, _, plan)| map.is_valid(Wanted::Current(request), plan));
        self.plan_direct_read(&map);
        for (request, block, plan) in &self.direct.plans {
            let (data, crc) = match plan.extents.first() {
                Some(extent) => {
                    let data = self.disk.read(extent.file, u64::from(extent.at) * u64::from(BLOCK), BLOCK as usize);
                    report.direct_reads += 1;
                    (data.map_err(|e| e.to_string())?, plan.crcs[0])
                }
                None => (vec![0; BLOCK as usize].into(), ZERO_CRC),
            };
            let newest = self.model.history(request.chunk).versions.last().ok_or("a chunk has no history")?;
            compare(newest, *block, 1, &data, &[crc])
                .map_err(|e| format!("direct read of {:?}: {e}", request.chunk))?;
        }
        Ok(())
    }

    /// Plans the read of a random block, or has the store publish that block.
    fn plan_direct_read(&mut self, map: &Reader) {
        let (chunk, block) =
            (ChunkId(1 + self.direct.rng.below(self.w.chunks)), self.direct.rng.below(BLOCKS.into()) as u32);
        let Some(state) = self.store.replica(chunk) else { return };
        let (replica, epoch, ver, stable) = (state.replica, state.promised, state.ver, state.last);
        let request = write_request(&WriteHeader { chunk, replica, epoch, ver, stable, ..WriteHeader::default() });
        let blocks = self.base(chunk) + block..self.base(chunk) + block + 1;
        match map.plan(Wanted::Current(&request), blocks.clone()) {
            Some(plan) => self.direct.plans.push_front((request, block, plan)),
            None => self.store.publish(chunk, blocks),
        }
        self.direct.plans.truncate(PLANS_MAX);
    }
}
