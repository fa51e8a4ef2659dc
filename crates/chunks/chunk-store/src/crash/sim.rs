//! One simulation run: a store with its disk and shared ring, I/O that completes in random order, and crash images.

mod direct;
mod snapshots;
mod write_faults;

use super::model::{BLOCKS, Model, SIMILAR_STAMPS, Version, fill, key_of};
use super::workloads::Workload;
use super::{CrashingDirectory, Report};
use crate::config::{OpenOptions, StoreConfig};
use crate::disk::format;
use crate::error::StoreError;
use crate::formats::leaf::UNITS_PER_PART;
use crate::formats::superblock::{CHAINED_FORMAT, INDIRECT_FORMAT};
use crate::recovery::OpenReport;
use crate::request::{Done, Effects, Extent, Ticket};
use crate::rules::StoreRules;
use crate::store::{ChunkStore, open};
use bytes::Bytes;
use host::buffer::AlignedBuf;
use host::disk::{Directory, DiskDone, DiskOp, FileId, Ring, Tag};
use host::memory::{MemoryDisk, MemoryRing};
use replica::state::ReplicaState;
use std::collections::BTreeMap;
use std::rc::Rc;
use types::plural;
use types::rng::Rng;
use types::{BLOCK, BLOCKS_PER_UNIT, BootVerifier, ChunkId, ClusterId, CsId, LeaseEpoch, ReplicaId, Seq, UNIT};
use wire::{WriteHeader, WriteKind, flags};

type Res<T> = Result<T, String>;

enum Waiting {
    Change { chunk: ChunkId, version: usize, durable: bool },
    Flush(Vec<(ChunkId, usize)>),
    Read { version: Version, first: u32, count: u32 },
    Other,
}

struct InFlightOp {
    tag: Tag,
    op: DiskOp,
    /// The result of a flush that was executed at submission.
    done: Option<DiskDone>,
}

/// What the host has when the store is opened after a crash.
struct Restart {
    boot: u64,
    ring: Option<MemoryRing>,
    /// The memory was lost.
    lost: bool,
}

struct Sim<'a> {
    w: &'a Workload,
    rules: StoreRules,
    rng: Rng,
    disk: MemoryDisk,
    ring: Option<MemoryRing>,
    boot: u64,
    store: ChunkStore,
    flight: Vec<InFlightOp>,
    fx: Effects,
    model: Model,
    waiting: BTreeMap<Ticket, Waiting>,
    next: u64,
    /// Incremented by every patch, so that each state is distinct.
    epoch: u64,
    direct: direct::Client,
    faults: write_faults::State,
}

fn options(w: &Workload, boot: u64, rng: &mut Rng, rules: StoreRules) -> OpenOptions {
    // Only a block whose page is in memory can be the source of a copy.
    let has_all_pages = w.indirect && rng.percent(60);
    OpenOptions {
        incarnation: types::Incarnation::NONE,
        max_files: u32::MAX,
        boot: BootVerifier(boot),
        cluster: Some(ClusterId(7)),
        cs: None,
        overlay_bytes: if rng.percent(50) { 64 << 10 } else { 4 << 20 },
        cache_bytes: if rng.percent(50) { 0 } else { 128 << 10 },
        // No page or two, without a further random number.
        map_cache_bytes: if has_all_pages { 1 << 20 } else { (rng.clone().below(2) as usize) << 14 },
        version_cache_bytes: (rng.clone().below(4) as usize / 2) << 20,
        merge_depth: 1 + rng.below(8) as usize,
        rules,
    }
}
fn boxed(r: &Option<MemoryRing>) -> Option<Box<dyn Ring>> {
    r.as_ref().map(|r| Box::new(r.clone()) as Box<dyn Ring>)
}

/// Identifies a version of the server's state.
fn server_key(s: &replica::state::ServerState) -> (u32, u64, u64) {
    (0, s.absent_mark.0, (s.blocked.len() + s.ended.except.len() + s.witnessed.len()) as u64 + s.ended.below.0)
}

/// Runs workload `w` until `images` crash images have been taken and checked.
pub(super) fn run(w: &Workload, rules: StoreRules, seed: u64, images: u64, report: &mut Report) -> Res<()> {
    let mut rng = Rng::new(seed);
    let disk = MemoryDisk::new();
    let config = StoreConfig {
        cluster: ClusterId(7),
        cs: CsId(1025),
        journal_bytes: w.journal << 10,
        segment_bytes: 1 << 20,
        max_segments: Some(w.segments),
    };
    format(&mut disk.clone(), &config).map_err(|e| e.to_string())?;
    let ring = (w.ring > 0).then(|| MemoryRing::new(w.ring << 10));
    let o = options(w, 1, &mut rng, rules);
    let (store, _) = open(&mut disk.clone(), boxed(&ring), o).map_err(|e| e.to_string())?;
    let mut s = Sim {
        w,
        rules,
        rng,
        disk,
        ring,
        boot: 1,
        store,
        flight: Vec::new(),
        fx: Effects::default(),
        model: Model::default(),
        waiting: BTreeMap::new(),
        next: 1,
        epoch: 1,
        direct: direct::Client::new(seed),
        faults: Default::default(),
    };
    s.begin_write_log()?;
    let mut left = images;
    let mut steps = 0u64;
    while left > 0 {
        steps += 1;
        if steps > images * 400 {
            return Err(format!("took only {} of {images} images in {steps} steps", images - left));
        }
        let mut boundary = false;
        if !s.flight.is_empty() && s.rng.percent(if s.flight.len() > 12 { 90 } else { 50 }) {
            boundary = s.complete_one()?;
        } else if s.store.is_busy() && !s.flight.is_empty() {
            s.complete_one()?;
        } else {
            s.request(report)?;
        }
        s.take_effects()?;
        s.check_direct_reads(report)?;
        s.note_durable_versions();
        if (boundary && s.rng.percent(30)) || s.rng.percent(4) {
            left -= 1;
            s.check_crash_image(report)?;
        }
    }
    report.checkpoints += s.store.generation();
    s.finish()
}

impl Sim<'_> {
    fn take_effects(&mut self) -> Res<()> {
        let mut fx = std::mem::take(&mut self.fx);
        for (tag, op) in fx.ops.drain(..) {
            if let Some(other) = self.flight.iter().find(|other| conflicts(&op, &other.op)) {
                return Err(format!("{:?} and {:?} overlap", extent(&op), extent(&other.op)));
            }
            let at_once = matches!(op, DiskOp::Flush { .. }) && self.rng.percent(50);
            let done = at_once.then(|| self.disk.run(op.clone()));
            self.flight.push(InFlightOp { tag, op, done });
        }
        for (t, d) in fx.done.drain(..) {
            let Some(w) = self.waiting.remove(&t) else { return Err(format!("ticket {t:?} completed twice")) };
            if let Done::Failed(e) = &d {
                return Err(format!("a request failed: {e}"));
            }
            match (w, d) {
                (Waiting::Change { chunk, version, durable }, _) => {
                    let h = self.model.history(chunk);
                    h.acknowledged = h.acknowledged.max(version);
                    if durable {
                        h.durable = h.durable.max(version);
                    }
                }
                (Waiting::Flush(all), _) => {
                    for (chunk, version) in all {
                        let h = self.model.history(chunk);
                        h.acknowledged = h.acknowledged.max(version);
                        h.durable = h.durable.max(version);
                    }
                }
                (Waiting::Read { version, first, count }, Done::Read { data, crcs }) => {
                    compare(&version, first, count, &data, &crcs)
                        .map_err(|e| format!("read from the running store failed verification: {e}"))?;
                }
                (Waiting::Read { .. }, _) => return Err("a read completed without data".into()),
                (Waiting::Other, _) => {}
            }
        }
        self.fx = fx;
        Ok(())
    }

    /// Completes one random in-flight operation. Returns true if it made something durable.
    fn complete_one(&mut self) -> Res<bool> {
        let i = self.rng.below(self.flight.len() as u64) as usize;
        let f = self.flight.swap_remove(i);
        let flush = matches!(f.op, DiskOp::Flush { .. } | DiskOp::DurableWrite { .. });
        if self.w.write_faults {
            self.faults.log.record(&self.disk, &f.op);
        }
        let done = f.done.unwrap_or_else(|| self.disk.run(f.op));
        self.store.complete(f.tag, done, &mut self.fx);
        Ok(flush)
    }

    /// Returns the block at which the model's range starts in a chunk. For format 2, it spans two pages in most chunks.
    fn base(&self, chunk: ChunkId) -> u32 {
        if self.w.upgrade > 0 && !chunk.0.is_multiple_of(4) { UNITS_PER_PART * BLOCKS_PER_UNIT - BLOCKS / 2 } else { 0 }
    }
    fn ticket(&mut self) -> Ticket {
        self.next += 1;
        Ticket(self.next)
    }
    fn data(&mut self, count: u32) -> (Vec<u64>, Vec<u32>, Bytes) {
        let mut b = AlignedBuf::zeroed((count * BLOCK) as usize);
        let mut stamps = Vec::new();
        for part in b.chunks_mut(BLOCK as usize) {
            // Some blocks draw from only two stamps, to check that identical contents do not mislead recovery.
            let stamp = if self.rng.percent(10) { 1 + self.rng.below(2) } else { self.rng.next() | 4 };
            fill(stamp, part);
            stamps.push(stamp);
        }
        let crcs = b.chunks(BLOCK as usize).map(checksum::crc32c).collect();
        (stamps, crcs, b.freeze())
    }
    fn similar_block(&mut self) -> (Vec<u64>, Vec<u32>, Bytes) {
        let stamp = SIMILAR_STAMPS.start + self.rng.below(SIMILAR_STAMPS.end - SIMILAR_STAMPS.start);
        let mut block = AlignedBuf::zeroed(BLOCK as usize);
        fill(stamp, &mut block);
        (vec![stamp], vec![checksum::crc32c(&block)], block.freeze())
    }
    fn range(&mut self, kind: u8) -> (u32, u32) {
        let w = self.w;
        match kind {
            0 => {
                let within = if w.hot > 0 { w.hot } else { u64::from(BLOCKS) - 4 };
                (self.rng.below(within) as u32, 1 + self.rng.below(4) as u32)
            }
            1 => {
                let u = self.rng.below(7) as u32;
                (u * BLOCKS_PER_UNIT, (1 + self.rng.below(2) as u32) * BLOCKS_PER_UNIT)
            }
            _ => {
                let first = self.rng.below(u64::from(BLOCKS)) as u32;
                (first, (1 + self.rng.below(64) as u32).min(BLOCKS - first))
            }
        }
    }

    fn request(&mut self, report: &mut Report) -> Res<()> {
        let w = *self.w;
        if w.upgrade > 0 && self.rng.percent(w.upgrade) {
            self.store.upgrade(&mut self.fx);
            if w.indirect {
                self.store.upgrade_to(if w.write_faults { CHAINED_FORMAT } else { INDIRECT_FORMAT }, &mut self.fx);
            }
            self.store.return_free_space(&mut self.fx);
        }
        let weights = [
            w.small,
            w.units,
            w.mixed,
            w.zero,
            w.discard,
            w.patch,
            w.join,
            w.remove,
            w.server,
            w.flush,
            w.read,
            w.checkpoint,
            w.snapshots,
        ];
        let mut pick = self.rng.below(weights.iter().sum());
        let what = weights
            .iter()
            .position(|x| {
                let hit = pick < *x;
                pick = pick.saturating_sub(*x);
                hit
            })
            .unwrap_or(0);
        let chunk = ChunkId(1 + self.rng.below(w.chunks));
        let exists = self.store.replica(chunk).is_some();
        let t = self.ticket();
        let durable = self.rng.percent(w.durable);
        let r = match what {
            0..=4 if exists => self.write(t, chunk, what as u8, durable),
            0..=5 => self.patch(t, chunk, true, durable),
            6 if exists => self.patch(t, chunk, false, durable),
            7 if exists => {
                let r = self.store.remove(t, chunk, durable, &mut self.fx);
                self.record_change(r, t, chunk, Version::absent(), durable)
            }
            8 => {
                let mut s = self.store.server().clone();
                s.absent_mark = ChunkId(s.absent_mark.0 + 1);
                for i in 0..self.rng.below(30) {
                    s.blocked.insert(types::SessionId(s.absent_mark.0 * 100 + i), LeaseEpoch(s.absent_mark.0));
                }
                while s.blocked.len() > 900 {
                    s.blocked.pop_first();
                }
                // Every other state has ended sessions, which are stored separately.
                s.ended.below = types::SessionId(s.absent_mark.0 % 2 * 7);
                s.ended.except = [types::SessionId(3)].into_iter().filter(|id| *id < s.ended.below).collect();
                // So are witnessed sessions, which two of three have.
                let unclean_through = s.ended.below.is_some().then_some(LeaseEpoch(5));
                let witnessed = replica::state::Witnessed { unclean_through, absent_mark: s.absent_mark };
                s.witnessed = (0..s.absent_mark.0 % 3).map(|n| (types::SessionId(8 + n), witnessed)).collect();
                let v = Version { key: Some(server_key(&s)), ..Version::absent() };
                let r = self.store.set_server(t, s, durable, &mut self.fx);
                self.record_change(r, t, ChunkId::NONE, v, durable)
            }
            9 => {
                let r = self.store.flush(t, &mut self.fx);
                let all = self.model.chunks.iter().map(|(c, h)| (*c, h.versions.len() - 1)).collect();
                self.waiting.insert(t, Waiting::Flush(all));
                r
            }
            10 if exists => {
                let (first, count) = self.range(2);
                let verify = self.rng.percent(50);
                let version = self.model.newest(chunk);
                self.waiting.insert(t, Waiting::Read { version, first, count });
                self.store.read(t, chunk, (self.base(chunk) + first) * BLOCK, count * BLOCK, verify, &mut self.fx)
            }
            11 => {
                self.waiting.insert(t, Waiting::Other);
                self.store.checkpoint(t, &mut self.fx)
            }
            12 if exists => self.use_snapshots(t, chunk),
            _ => {
                let stable = self.store.replica(chunk).map_or(Seq(0), |c| c.last);
                let header = WriteHeader { chunk, stable, ..WriteHeader::default() };
                self.store.observe_request(&replica::member::write_request(&header));
                Ok(())
            }
        };
        match r {
            Ok(()) => report.accepted += 1,
            Err(StoreError::NoSpace { .. } | StoreError::Busy | StoreError::TooLarge { .. }) => report.refused += 1,
            Err(e) => return Err(format!("request rejected: {e}")),
        }
        self.store.idle(&mut self.fx);
        Ok(())
    }

    fn record_change(
        &mut self,
        r: Result<(), StoreError>,
        t: Ticket,
        chunk: ChunkId,
        v: Version,
        durable: bool,
    ) -> Result<(), StoreError> {
        if r.is_ok() {
            let version = self.model.push(chunk, v);
            self.waiting.insert(t, Waiting::Change { chunk, version, durable });
        }
        r
    }

    fn write(&mut self, t: Ticket, chunk: ChunkId, what: u8, durable: bool) -> Result<(), StoreError> {
        let range_kind = if what < 3 { what } else { 1 + self.rng.below(2) as u8 };
        let is_similar = what == 0 && self.w.similar > 0 && self.rng.percent(self.w.similar);
        let (first, count) = self.range(range_kind);
        let count = if is_similar { 1 } else { count };
        let kind =
            [WriteKind::Data, WriteKind::Data, WriteKind::Data, WriteKind::Zero, WriteKind::Discard][what as usize];
        let (stamps, crcs, payload) = match kind {
            WriteKind::Data if is_similar => self.similar_block(),
            WriteKind::Data => self.data(count),
            _ => (vec![0; count as usize], Vec::new(), Bytes::new()),
        };
        let c = self.store.replica(chunk).expect("the caller checked that the replica exists").clone();
        let h = WriteHeader {
            kind,
            flags: if durable { flags::DURABLE } else { 0 },
            chunk,
            replica: c.replica,
            epoch: c.promised,
            seq: c.last.next(),
            stable: Seq(c.last.0.saturating_sub(3)),
            offset: (self.base(chunk) + first) * BLOCK,
            length: count * BLOCK,
            snapshot: self.model.newest(chunk).snapshots.into_keys().next_back().unwrap_or(0),
            ..WriteHeader::default()
        };
        self.prepare_write(&h)?;
        let mut v = self.model.newest(chunk);
        Rc::make_mut(&mut v.blocks)[first as usize..(first + count) as usize].copy_from_slice(&stamps);
        v.key = Some((c.replica.0, h.seq.0, c.promised.0));
        let r = self.store.write(t, &h, crcs, payload, &mut self.fx);
        self.record_change(r, t, chunk, v, durable)
    }

    fn patch(&mut self, t: Ticket, chunk: ChunkId, with_state: bool, durable: bool) -> Result<(), StoreError> {
        let mut v = self.model.newest(chunk);
        let mut state = None;
        if with_state {
            self.epoch += 1;
            let mut s = self
                .store
                .replica(chunk)
                .cloned()
                .unwrap_or_else(|| ReplicaState::new(chunk, ReplicaId(self.epoch as u32)));
            s.promised = LeaseEpoch(self.epoch);
            s.unclean = false;
            v.key = Some(key_of(&s));
            v.unclean = false;
            state = Some(s);
        }
        let mut extents = Vec::new();
        let mut at = 0;
        // A patch keeps no old content.
        for _ in 0..if v.snapshots.is_empty() { self.rng.below(4) } else { 0 } {
            let first = at + self.rng.below(20) as u32;
            let count = 1 + self.rng.below(36) as u32;
            if first + count > BLOCKS {
                break;
            }
            at = first + count;
            let zero = self.rng.percent(25);
            let (stamps, crcs, payload) = match zero {
                true => (vec![0; count as usize], Vec::new(), None),
                false => {
                    let (s, c, p) = self.data(count);
                    (s, c, Some(p))
                }
            };
            Rc::make_mut(&mut v.blocks)[first as usize..at as usize].copy_from_slice(&stamps);
            extents.push(Extent { offset: (self.base(chunk) + first) * BLOCK, length: count * BLOCK, crcs, payload });
        }
        let r = self.store.patch(t, chunk, state, extents, durable, &mut self.fx);
        self.record_change(r, t, chunk, v, durable)
    }

    /// Takes a crash image, opens it and compares it with the model.
    fn check_crash_image(&mut self, report: &mut Report) -> Res<()> {
        report.images += 1;
        let kill = self.rng.percent(50);
        report.kills += u64::from(kill);
        self.check_write_fault(kill, report)?;
        let disk = self.disk.fork();
        let Restart { boot, ring, lost } = self.crash(&disk, kill, report)?;
        let what = if kill { "kill" } else { "power cut" };
        let o = options(self.w, boot, &mut self.rng, self.rules);
        let (store, found) =
            open(&mut disk.clone(), boxed(&ring), o).map_err(|e| format!("{what}: failed to open: {e}"))?;
        report.replayed += found.replayed;
        report.cuts += u64::from(!found.truncated.is_empty());
        let picked = self
            .check(&store, &disk, &found, lost)
            .map_err(|e| format!("{what} (memory lost: {lost}): {e}; events: {}", found.events.join("; ")))?;
        let mut store = store;
        self.check_snapshots(&mut store, &disk, &picked).map_err(|e| format!("{what}: {e}"))?;
        if self.rng.percent(30) {
            drop(store);
            let o = options(self.w, boot, &mut self.rng, self.rules);
            let (second, f2) = open(&mut disk.clone(), boxed(&ring), o).map_err(|e| format!("second open: {e}"))?;
            let same = self.check(&second, &disk, &f2, lost).map_err(|e| format!("second open: {e}"))?;
            let unmerged = found.events.iter().any(|e| e.contains("stay in the journal"));
            if f2.memory_lost || (f2.replayed > 0 && !unmerged) || same != picked {
                return Err(format!("the second open recovered a different state: {:?}", f2.events));
            }
            store = second;
        }
        if self.rng.percent(15) {
            self.continue_on_image(store, disk, ring, boot, picked);
            self.begin_write_log()?;
        }
        Ok(())
    }

    /// Turns a copy of the disk into a crash image, which may include recoveries that have crashed too.
    fn crash(&mut self, disk: &MemoryDisk, kill: bool, report: &mut Report) -> Res<Restart> {
        for f in self.flight.iter().filter(|f| f.done.is_none()) {
            match &f.op {
                DiskOp::Write { file, offset, data } | DiskOp::DurableWrite { file, offset, data } => {
                    let mut at = *offset;
                    let mode = self.rng.below(3);
                    for b in data.iter().flat_map(|d| d.chunks(BLOCK as usize)) {
                        if mode == 1 || (mode == 2 && self.rng.percent(50)) {
                            disk.clone().write(*file, at, b).map_err(|e| e.to_string())?;
                        }
                        at += u64::from(BLOCK);
                    }
                }
                DiskOp::Create { name, size } if self.rng.percent(60) => {
                    let part = if self.rng.percent(30) { size / 2 } else { *size };
                    disk.clone().create(name, part).map_err(|e| e.to_string())?;
                }
                DiskOp::Allocate { file, offset, len } if self.rng.percent(60) => {
                    let part = if self.rng.percent(30) { u64::from(BLOCK) } else { *len };
                    disk.clone().allocate(*file, *offset, part).map_err(|e| e.to_string())?;
                }
                DiskOp::Deallocate { .. } if self.rng.percent(60) => _ = disk.run(f.op.clone()),
                _ => {}
            }
        }
        let ring = self.ring.as_ref().map(MemoryRing::fork);
        if !kill {
            self.cut_power(disk);
        }
        let (mut boot, mut ring) = if kill { (self.boot, ring) } else { (self.boot + 1, self.fresh_ring()) };
        let mut lost = !kill;
        for attempt in 0..2 {
            if self.rng.percent(70) {
                continue;
            }
            report.recovery_crashes += 1;
            let o = options(self.w, boot, &mut self.rng, self.rules);
            let mut crashing = CrashingDirectory::new(disk, self.rng.below(60));
            let opened = open(&mut crashing, boxed(&ring), o);
            // If the open succeeded, dropping the store simulates a kill right after startup.
            drop(opened);
            if self.rng.percent(50) {
                self.cut_power(disk);
                lost = true;
                boot += 1 + attempt;
                ring = self.fresh_ring();
            }
        }
        Ok(Restart { boot, ring, lost })
    }

    fn cut_power(&mut self, disk: &MemoryDisk) {
        // A journal on another device can keep all its records while the writes of whole units are lost.
        if self.w.indirect && self.rng.percent(25) {
            return disk.power_cut_writes(|_, len| if len.is_multiple_of(UNIT as usize) { 0 } else { len });
        }
        let keep = [0, 50, 95, 100][self.rng.below(4) as usize];
        let rng = &mut self.rng;
        disk.power_cut(|| rng.percent(keep));
    }
    fn fresh_ring(&mut self) -> Option<MemoryRing> {
        (self.w.ring > 0).then(|| MemoryRing::new(self.w.ring << 10))
    }

    /// Continues the workload on the recovered image.
    fn continue_on_image(
        &mut self,
        store: ChunkStore,
        disk: MemoryDisk,
        ring: Option<MemoryRing>,
        boot: u64,
        picked: Vec<(ChunkId, usize)>,
    ) {
        (self.store, self.disk, self.ring, self.boot) = (store, disk, ring, boot);
        self.direct = direct::Client::new(self.next);
        self.flight.clear();
        self.waiting.clear();
        self.fx = Effects::default();
        for (chunk, i) in picked {
            let unclean = self.store.replica(chunk).is_some_and(|c| c.unclean);
            let h = self.model.history(chunk);
            let v = Version { unclean, ..h.versions[i].clone() };
            (h.versions, h.acknowledged, h.durable) = (vec![v], 0, 0);
        }
    }

    /// Compares a freshly opened store with the model. Returns the version at which each chunk was recovered.
    fn check(
        &self,
        store: &ChunkStore,
        disk: &MemoryDisk,
        found: &OpenReport,
        lost: bool,
    ) -> Res<Vec<(ChunkId, usize)>> {
        if !found.corrupt.is_empty() || found.replicas_lost {
            return Err(format!("recovery reported corruption: {:?}", found.corrupt));
        }
        if !store.has_consistent_free_map(&mut disk.clone()) {
            return Err("the free blocks differ from those that the tables leave".into());
        }
        let mut picked = Vec::new();
        for (chunk, h) in &self.model.chunks {
            let oldest = if lost { h.durable } else { h.acknowledged };
            let (key, unclean) = match chunk.is_some() {
                false => {
                    let s = store.server();
                    (s.absent_mark.is_some().then(|| server_key(s)), false)
                }
                true => (store.replica(*chunk).map(key_of), store.replica(*chunk).is_some_and(|c| c.unclean)),
            };
            let content = match (chunk.is_some(), key) {
                (true, Some(_)) => Some(
                    store
                        .read_blocking(&mut disk.clone(), *chunk, self.base(*chunk) * BLOCK, BLOCKS * BLOCK)
                        .map_err(|e| e.to_string())?,
                ),
                _ => None,
            };
            let mut why = String::new();
            let hit = (oldest..h.versions.len()).rev().find(|i| {
                let v = &h.versions[*i];
                if v.key != key {
                    return false;
                }
                match content.as_ref().map_or(Ok(()), |(d, c)| compare(v, 0, BLOCKS, d, c)) {
                    Ok(()) => true,
                    Err(e) => {
                        why = format!("version {i}: {e}");
                        false
                    }
                }
            });
            let Some(i) = hit else {
                let keys: Vec<_> = h.versions.iter().map(|v| v.key).collect();
                return Err(format!(
                    "chunk {chunk} has state {key:?}, which matches no version from {oldest} on ({why}); \
                     latest states: {:?}",
                    &keys[keys.len().saturating_sub(6)..]
                ));
            };
            let want = key.is_some() && chunk.is_some() && (lost || h.versions[i].unclean);
            if unclean != want {
                return Err(format!("chunk {chunk}: unexpected unclean flag {unclean}"));
            }
            picked.push((*chunk, i));
        }
        Ok(picked)
    }

    /// Completes all I/O, shuts down cleanly and checks that reopening recovers the same state.
    fn finish(&mut self) -> Res<()> {
        let t = self.ticket();
        self.waiting.insert(t, Waiting::Other);
        self.store.stop(t, &mut self.fx).map_err(|e| e.to_string())?;
        self.take_effects()?;
        while !self.flight.is_empty() {
            self.complete_one()?;
            self.take_effects()?;
        }
        if !self.waiting.is_empty() {
            return Err(format!("{} never completed", plural::count(self.waiting.len(), "request")));
        }
        self.disk.power_cut(|| false);
        let before = self.store.usage();
        let o = options(self.w, self.boot + 1, &mut self.rng, self.rules);
        let (mut store, found) =
            open(&mut self.disk.clone(), None, o).map_err(|e| format!("after a clean shutdown: {e}"))?;
        let picked =
            self.check(&store, &self.disk, &found, false).map_err(|e| format!("after a clean shutdown: {e}"))?;
        let newest = picked.iter().all(|(c, i)| self.model.chunks[c].versions.len() == i + 1);
        if found.memory_lost || found.replayed > 0 || !newest {
            return Err(format!(
                "shutdown was not clean (all chunks at their newest version: {newest}): {found:?}, {before:?}"
            ));
        }
        let after = store.usage();
        if (before.allocated_blocks, before.quarantined_blocks) != (after.allocated_blocks, 0) {
            return Err(format!("space leaked: usage was {before:?} before reopening and {after:?} after"));
        }
        self.check_snapshots(&mut store, &self.disk, &picked)
    }
}

/// Returns the file and the bytes that an operation accesses, and whether it changes them.
fn extent(op: &DiskOp) -> Option<(FileId, std::ops::Range<u64>, bool)> {
    match *op {
        DiskOp::Read { file, offset, len } => Some((file, offset..offset + u64::from(len), false)),
        DiskOp::Write { file, offset, ref data } | DiskOp::DurableWrite { file, offset, ref data } => {
            Some((file, offset..offset + data.iter().map(|piece| piece.len() as u64).sum::<u64>(), true))
        }
        DiskOp::Allocate { file, offset, len } | DiskOp::Deallocate { file, offset, len } => {
            Some((file, offset..offset + len, true))
        }
        _ => None,
    }
}

/// Returns true if the disk interface forbids these operations to be in flight together.
fn conflicts(a: &DiskOp, b: &DiskOp) -> bool {
    extent(a)
        .zip(extent(b))
        .is_some_and(|(a, b)| a.0 == b.0 && a.1.start < b.1.end && b.1.start < a.1.end && (a.2 || b.2))
}

fn compare(v: &Version, first: u32, count: u32, data: &[u8], crcs: &[u32]) -> Res<()> {
    if data.len() != (count * BLOCK) as usize || crcs.len() != count as usize {
        return Err(format!(
            "read returned {} bytes and {} checksums for {}",
            data.len(),
            crcs.len(),
            plural::count(count, "block")
        ));
    }
    let mut want = vec![0; BLOCK as usize];
    for (i, (b, c)) in data.chunks(BLOCK as usize).zip(crcs).enumerate() {
        let stamp = v.blocks[first as usize + i];
        fill(stamp, &mut want);
        if b != &want[..] {
            return Err(format!("block {} differs", first as usize + i));
        }
        if checksum::crc32c(b) != *c {
            return Err(format!("checksum of block {} differs", first as usize + i));
        }
    }
    Ok(())
}
