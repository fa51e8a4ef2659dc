//! Takes, deletes and reads snapshots of the simulated chunks.

use super::{Res, Sim, Waiting, compare};
use crate::crash::model::{BLOCKS, Version};
use crate::error::StoreError;
use crate::formats::versions;
use crate::request::{Done, Effects, Ticket};
use crate::store::ChunkStore;
use crate::versions::Removal;
use host::memory::MemoryDisk;
use types::{BLOCK, ChunkId};
use wire::WriteHeader;

const SNAPSHOTS_MAX: usize = 5;

impl Sim<'_> {
    /// Completes disk operations until a condition holds.
    fn run_until(&mut self, mut is_done: impl FnMut(&mut Self) -> Result<bool, StoreError>) -> Result<(), StoreError> {
        while !is_done(self)? {
            self.take_effects().map_err(StoreError::Failed)?;
            if self.flight.is_empty() {
                return is_done(self)?.then_some(()).ok_or(StoreError::Failed("a request waits for nothing".into()));
            }
            self.complete_one().map_err(StoreError::Failed)?;
        }
        Ok(())
    }

    pub(super) fn prepare_write(&mut self, h: &WriteHeader) -> Result<(), StoreError> {
        if h.snapshot > 0 {
            // A write that may never arrive.
            let (first, count) = self.range(2);
            let other = WriteHeader { offset: (self.base(h.chunk) + first) * BLOCK, length: count * BLOCK, ..*h };
            self.store.prepare_write(&other, &mut self.fx)?;
        }
        self.run_until(|s| s.store.prepare_write(h, &mut s.fx))
    }

    fn load_versions(&mut self, chunk: ChunkId) -> Result<(), StoreError> {
        let ticket = self.ticket();
        self.waiting.insert(ticket, Waiting::Other);
        self.store.load_versions(ticket, chunk, &mut self.fx)?;
        self.run_until(|s| Ok(s.store.versions(chunk).is_some()))
    }

    pub(super) fn use_snapshots(&mut self, ticket: Ticket, chunk: ChunkId) -> Result<(), StoreError> {
        let mut version = self.model.newest(chunk);
        let chosen = version.snapshots.keys().copied().nth(self.rng.below(SNAPSHOTS_MAX as u64) as usize);
        match chosen {
            None => {
                self.epoch += 1;
                version.snapshots.insert(self.epoch as u32, version.blocks.clone());
                self.model.push(chunk, version);
                Ok(())
            }
            Some(snapshot) if self.rng.percent(50) => {
                self.load_versions(chunk)?;
                let ((first, count), base) = (self.range(2), self.base(chunk));
                let version = Version { blocks: version.snapshots[&snapshot].clone(), ..version };
                self.waiting.insert(ticket, Waiting::Read { version, first, count });
                self.store.read_versions(ticket, chunk, &wanted(base + first, count, snapshot), &mut self.fx)
            }
            Some(snapshot) => {
                version.snapshots.remove(&snapshot);
                let live: Vec<u32> = version.snapshots.keys().copied().collect();
                self.model.push(chunk, version);
                self.trim(chunk, &live)
            }
        }
    }

    fn trim(&mut self, chunk: ChunkId, live: &[u32]) -> Result<(), StoreError> {
        let ticket = self.ticket();
        if live.is_empty() && self.rng.percent(50) {
            self.store.clear_versions(ticket, chunk, false, &mut self.fx)?;
            self.waiting.insert(ticket, Waiting::Other);
            return Ok(());
        }
        self.load_versions(chunk)?;
        let index = self.store.versions(chunk).ok_or(StoreError::Busy)?;
        let mut removal: Removal = index.unneeded(live, self.epoch as u32).collect();
        loop {
            let ticket = self.ticket();
            if !self.store.remove_versions(ticket, chunk, &mut removal, &mut self.fx)? {
                return Ok(());
            }
            self.waiting.insert(ticket, Waiting::Other);
        }
    }

    /// Compares the snapshots in a store that has just been opened with those of the versions at which its chunks were recovered.
    pub(super) fn check_snapshots(
        &self,
        store: &mut ChunkStore,
        disk: &MemoryDisk,
        picked: &[(ChunkId, usize)],
    ) -> Res<()> {
        for (chunk, index) in picked {
            let version = &self.model.chunks[chunk].versions[*index];
            for (snapshot, blocks) in &version.snapshots {
                run(store, disk, |store, fx| store.load_versions(Ticket(0), *chunk, fx))?;
                let all = wanted(self.base(*chunk), BLOCKS, *snapshot);
                let Done::Read { data, crcs } =
                    run(store, disk, |store, fx| store.read_versions(Ticket(0), *chunk, &all, fx))?
                else {
                    return Err("a read of versions completed without data".into());
                };
                compare(&Version { blocks: blocks.clone(), ..Version::absent() }, 0, BLOCKS, &data, &crcs)
                    .map_err(|e| format!("snapshot {snapshot} of chunk {chunk}: {e}"))?;
            }
        }
        Ok(())
    }
}

pub(super) fn wanted(first: u32, count: u32, snapshot: u32) -> Vec<versions::Version> {
    (first..first + count).map(|block| versions::Version { block, snapshot }).collect()
}

/// Runs a request and all I/O that follows from it.
pub(super) fn run(
    store: &mut ChunkStore,
    disk: &MemoryDisk,
    request: impl FnOnce(&mut ChunkStore, &mut Effects) -> Result<(), StoreError>,
) -> Res<Done> {
    let mut fx = Effects::default();
    request(store, &mut fx).map_err(|e| e.to_string())?;
    while !fx.ops.is_empty() {
        for (tag, op) in std::mem::take(&mut fx.ops) {
            store.complete(tag, disk.run(op), &mut fx);
        }
    }
    match fx.done.pop() {
        Some((_, Done::Failed(e))) => Err(e.to_string()),
        Some((_, done)) => Ok(done),
        None => Err("a request never completed".into()),
    }
}
