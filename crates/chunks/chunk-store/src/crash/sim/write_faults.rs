//! Repeats a crash on a disk that has lost or misdirected one write, and checks that no old content passes for current.

use super::snapshots::{run, wanted};
use super::{Res, Restart, Sim, boxed, compare, options, server_key};
use crate::config::OpenOptions;
use crate::crash::model::{BLOCKS, Model, Version, key_of};
use crate::crash::write_log::{Content, Fault, WriteLog};
use crate::crash::{CrashingDirectory, Report};
use crate::error::StoreError;
use crate::formats::superblock::CHAINED_FORMAT;
use crate::request::{Done, Ticket};
use crate::store::{ChunkStore, open};
use host::memory::MemoryDisk;
use replica::lineage::tracked;
use std::collections::{BTreeMap, VecDeque};
use types::{BLOCK, ChunkId, Incarnation};

/// A later durable batch shows that a record was durable. One fault can destroy two batches, so the third is certain to remain.
const WITNESSES: usize = 3;

/// For each chunk, the indexes of its durable and of its newest version at some time.
type Progress = BTreeMap<ChunkId, (usize, usize)>;

#[derive(Default)]
pub(super) struct State {
    pub log: WriteLog,
    incarnation: Incarnation,
    /// Oldest first. Between any two, a new batch has become durable.
    history: VecDeque<Progress>,
}

impl State {
    /// Returns the newest version of a chunk whose loss cannot look like a write that the crash has interrupted.
    fn witnessed(&self, chunk: ChunkId) -> usize {
        let oldest = self.history.front().filter(|_| self.history.len() > WITNESSES);
        oldest.and_then(|progress| progress.get(&chunk)).map_or(0, |(durable, _)| *durable)
    }
}

/// A store that was opened after a fault.
struct Image {
    store: ChunkStore,
    disk: MemoryDisk,
    fault: Fault,
    /// The memory was lost.
    lost: bool,
}

impl Sim<'_> {
    /// Restarts the idle store, so that the log begins with the writes of a start.
    pub(super) fn begin_write_log(&mut self) -> Res<()> {
        if !self.w.write_faults {
            return Ok(());
        }
        let incarnation = tracked(Incarnation(self.rng.next()));
        let options = OpenOptions { incarnation, ..options(self.w, self.boot, &mut self.rng, self.rules) };
        let mut dir = CrashingDirectory::new(&self.disk, u64::MAX);
        self.store = open(&mut dir, boxed(&self.ring), options).map_err(|e| format!("restart: {e}"))?.0;
        self.faults = State { log: dir.log, incarnation, history: VecDeque::new() };
        Ok(())
    }

    pub(super) fn note_durable_versions(&mut self) {
        let history = &mut self.faults.history;
        if self.w.write_faults && history.back().is_none_or(|then| has_new_durable_record(&self.model, then)) {
            history.push_back(self.model.chunks.iter().map(|(c, h)| (*c, (h.durable, h.versions.len() - 1))).collect());
            history.drain(..history.len().saturating_sub(WITNESSES + 1));
        }
    }

    pub(super) fn check_write_fault(&mut self, kill: bool, report: &mut Report) -> Res<()> {
        if self.store.format_version() < CHAINED_FORMAT {
            return Ok(());
        }
        let mut disk = self.disk.fork();
        let Some(fault) = self.faults.log.inject(&mut disk, &mut self.rng) else { return Ok(()) };
        *report.lost_writes.entry(fault.lost).or_default() += 1;
        fault.overwritten.into_iter().for_each(|content| *report.overwritten.entry(content).or_default() += 1);
        let Restart { boot, ring, lost } = self.crash(&disk, kill, report)?;
        let mut events = Vec::new();
        // The second start shows that what the first has found is durable.
        for start in ["first", "second"] {
            let what = format!("{fault:?} (memory lost: {lost}), {start} start");
            let options = options(self.w, boot, &mut self.rng, self.rules);
            let (store, found) = match open(&mut disk.clone(), boxed(&ring), options) {
                Ok(opened) => opened,
                Err(StoreError::CorruptMetadata(_)) if fault.contents().any(|c| c == Content::Bitmap) => break,
                // A store that cannot grow refuses to start if it has dropped records and cannot merge the others.
                Err(StoreError::NoSpace { .. }) if self.w.segments <= 2 && !fault.is_harmless() => break,
                Err(error) => return Err(format!("{what}: failed to open: {error}")),
            };
            events.extend(found.events);
            self.check_image(Image { store, disk: disk.fork(), fault, lost })
                .map_err(|e| format!("{what}: {e}; events: {}", events.join("; ")))?;
        }
        Ok(())
    }

    fn check_image(&self, mut image: Image) -> Res<()> {
        let has_reported_loss = !image.store.lineage().incarnations().contains(&self.faults.incarnation);
        if image.fault.is_harmless() && (has_reported_loss || image.store.replicas().any(|replica| replica.corrupt)) {
            return Err("the store has given up replicas".into());
        }
        if has_reported_loss {
            let trusted = image.store.replicas().find(|replica| !replica.corrupt);
            return trusted.map_or(Ok(()), |replica| Err(format!("chunk {} is trusted after a loss", replica.chunk)));
        }
        for (chunk, history) in &self.model.chunks {
            if image.store.replica(*chunk).is_some_and(|replica| replica.corrupt) {
                continue;
            }
            let oldest = match image.fault.contents().any(|c| matches!(c, Content::Batch | Content::Data)) {
                true => self.faults.witnessed(*chunk),
                false if image.lost => history.durable,
                false => history.acknowledged,
            };
            let mut versions = history.versions[oldest..].iter().rev();
            if !versions.any(|version| image.shows(*chunk, self.base(*chunk), version)) {
                return Err(format!("chunk {chunk} has old content: it matches no version from {oldest} on"));
            }
        }
        Ok(())
    }
}

impl Image {
    /// Returns true if the chunk is at this version, apart from the blocks that fail their checksums.
    fn shows(&mut self, chunk: ChunkId, base: u32, version: &Version) -> bool {
        if !chunk.is_some() {
            let server = self.store.server();
            // A registration stores this state again, so it may be older if its record is corrupt.
            return self.fault.contents().any(|c| c == Content::Batch)
                || version.key == server.absent_mark.is_some().then(|| server_key(server));
        }
        let key = self.store.replica(chunk).map(key_of);
        if key.is_none() || key != version.key {
            return key == version.key;
        }
        let current = self.store.read_blocking(&mut self.disk, chunk, base * BLOCK, BLOCKS * BLOCK);
        current.is_ok_and(|(data, crcs)| has_intact_blocks_of(version, &data, &crcs))
            && version.snapshots.iter().all(|(snapshot, blocks)| {
                let version = Version { blocks: blocks.clone(), ..Version::absent() };
                match self.read_snapshot(chunk, base, *snapshot) {
                    Ok(Done::Read { data, crcs }) => has_intact_blocks_of(&version, &data, &crcs),
                    other => other.is_err(),
                }
            })
    }

    fn read_snapshot(&mut self, chunk: ChunkId, base: u32, snapshot: u32) -> Res<Done> {
        let all = wanted(base, BLOCKS, snapshot);
        run(&mut self.store, &self.disk, |store, fx| store.load_versions(Ticket(0), chunk, fx))?;
        run(&mut self.store, &self.disk, |store, fx| store.read_versions(Ticket(0), chunk, &all, fx))
    }
}

/// Returns true if every block that matches its checksum has the content of `version`.
fn has_intact_blocks_of(version: &Version, data: &[u8], crcs: &[u32]) -> bool {
    let mut blocks = (0..).zip(data.chunks(BLOCK as usize).zip(crcs));
    blocks.all(|(n, (block, crc))| checksum::crc32c(block) != *crc || compare(version, n, 1, block, &[*crc]).is_ok())
}

/// Returns true if a record that was accepted after `then` has become durable.
fn has_new_durable_record(model: &Model, then: &Progress) -> bool {
    model.chunks.iter().any(|(chunk, history)| {
        let newest = then.get(chunk).map_or(0, |(_, newest)| *newest);
        history.durable > newest && history.versions[history.durable].key != history.versions[newest].key
    })
}
