//! Counts what random writes of one block cost on the disks that guests have: thin, cloned and with a snapshot. The volume and the
//! journal are a 32nd of 1 GiB and of the default size.

use bytes::Bytes;
use chunk_store::{ChunkStore, Done, Effects, OpenOptions, StoreConfig, StoreError, Ticket, Version};
use host::disk::{Directory, DiskDone, DiskError, DiskErrorKind, DiskOp};
use host::memory::{MemoryDisk, MemoryRing};
use replica::state::ReplicaState;
use std::collections::VecDeque;
use types::rng::Rng;
use types::{BLOCK, BootVerifier, ChunkId, ClusterId, CsId, LeaseEpoch, ReplicaId};
use wire::WriteHeader;

const CHUNK: ChunkId = ChunkId(5);
const TICKET: Ticket = Ticket(1);
const BLOCKS: u32 = 8192;
const DEPTH: u32 = 32;
const WRITES: u32 = 60 * DEPTH;

#[derive(Clone, Copy, Debug, Default)]
struct Cost {
    bytes: u64,
    writes: u32,
    reads: u32,
    /// How often a write has waited for a read.
    waits: u32,
}

impl Cost {
    fn kib_per_write(&self) -> f64 {
        self.bytes as f64 / 1024.0 / f64::from(WRITES)
    }
}

struct Guest {
    disk: MemoryDisk,
    ring: MemoryRing,
    store: ChunkStore,
    fx: Effects,
    rng: Rng,
    /// The number in each block, or 0 for a hole.
    blocks: Vec<u32>,
    snapshots: Vec<Vec<u32>>,
    /// A clone marks each first write in a block after its data.
    bitmap: Option<Vec<u8>>,
    cost: Cost,
    are_reads_failing: bool,
}

fn content(number: u32) -> Vec<u8> {
    number.to_le_bytes().repeat(BLOCK as usize / 4)
}

fn open(disk: &MemoryDisk, ring: &MemoryRing) -> ChunkStore {
    let options = OpenOptions { overlay_bytes: 1 << 20, ..OpenOptions::new(BootVerifier(1)) };
    let (store, report) = chunk_store::open(&mut disk.clone(), Some(Box::new(ring.clone())), options).unwrap();
    assert!(report.events.is_empty(), "{report:?}");
    store
}

impl Guest {
    fn new() -> Guest {
        let (disk, ring, cluster, cs) = (MemoryDisk::new(), MemoryRing::new(2 << 20), ClusterId(9), CsId(1025));
        let config =
            StoreConfig { cluster, cs, journal_bytes: 8 << 20, segment_bytes: 32 << 20, max_segments: Some(8) };
        chunk_store::format(&mut disk.clone(), &config).unwrap();
        let (store, blocks, fx) = (open(&disk, &ring), vec![0; BLOCKS as usize], Effects::default());
        let (snapshots, bitmap, cost, are_reads_failing) = Default::default();
        let mut guest =
            Guest { disk, ring, store, fx, rng: Rng::new(1), blocks, snapshots, bitmap, cost, are_reads_failing };
        guest.store.upgrade_to_newest(&mut guest.fx);
        let state = Some(ReplicaState::new(CHUNK, ReplicaId(1)));
        guest.store.patch(TICKET, CHUNK, state, vec![], true, &mut guest.fx).unwrap();
        guest.run();
        guest
    }

    fn written() -> Guest {
        let mut guest = Guest::new();
        guest.measure(Guest::fill);
        guest
    }

    /// Runs all disk operations in their order, and returns the last completion.
    fn run(&mut self) -> Option<Done> {
        self.store.hold_batches(false);
        self.store.idle(&mut self.fx);
        let mut ops = VecDeque::new();
        loop {
            ops.extend(self.fx.ops.drain(..));
            let Some((tag, op)) = ops.pop_front() else { return self.fx.done.drain(..).next_back().map(|done| done.1) };
            self.cost.reads += u32::from(matches!(op, DiskOp::Read { .. }));
            if let DiskOp::Write { data, .. } | DiskOp::DurableWrite { data, .. } = &op {
                self.cost.writes += 1;
                self.cost.bytes += data.iter().map(|piece| piece.len() as u64).sum::<u64>();
            }
            let done = match op {
                DiskOp::Read { .. } if self.are_reads_failing => {
                    DiskDone::Failed(DiskError { kind: DiskErrorKind::Io, detail: "injected failure".into() })
                }
                op => self.disk.run(op),
            };
            self.store.complete(tag, done, &mut self.fx);
        }
    }

    fn submit(&mut self, first: u32, data: Vec<u8>) {
        let (crcs, data) = (Vec::from_iter(data.chunks(BLOCK as usize).map(checksum::crc32c)), Bytes::from(data));
        let h = WriteHeader {
            chunk: CHUNK,
            seq: self.store.replica(CHUNK).unwrap().last.next(),
            epoch: LeaseEpoch(1),
            offset: first * BLOCK,
            length: data.len() as u32,
            snapshot: self.snapshots.len() as u32,
            ..WriteHeader::default()
        };
        self.store.hold_batches(true);
        while let Err(error) = self.store.write(TICKET, &h, crcs.clone(), data.clone(), &mut self.fx) {
            assert!(matches!(error, StoreError::Busy | StoreError::NoSpace { coming: 1.., .. }), "{error}");
            self.cost.waits += u32::from(self.store.is_reading_old_content(&h));
            self.run();
        }
    }

    fn write(&mut self, first: u32, count: u32) {
        let (number, is_first) = (self.rng.next() as u32 | 1, self.blocks[first as usize] == 0);
        self.submit(first, content(number).repeat(count as usize));
        self.blocks[first as usize..][..count as usize].fill(number);
        if let Some(bitmap) = self.bitmap.as_mut().filter(|_| is_first) {
            bitmap[first as usize / 8] |= 1 << (first % 8);
            let bitmap = bitmap.clone();
            self.submit(BLOCKS, bitmap);
        }
    }

    fn fill(&mut self) {
        for first in (0..BLOCKS).step_by(256) {
            self.write(first, 256);
            self.run();
        }
    }

    fn write_randomly(&mut self) {
        for _ in 0..WRITES / DEPTH {
            for _ in 0..DEPTH {
                let block = self.rng.below(BLOCKS.into()) as u32;
                self.write(block, 1);
            }
            self.run();
        }
    }

    /// Counts some work and the checkpoint after it.
    fn measure(&mut self, work: fn(&mut Guest)) -> Cost {
        self.cost = Cost::default();
        work(self);
        self.store.checkpoint(TICKET, &mut self.fx).unwrap();
        self.run();
        println!("{:?}: {:.1} KiB per write", self.cost, self.cost.kib_per_write());
        self.cost
    }

    fn snapshot(&mut self) {
        self.store.flush(TICKET, &mut self.fx).unwrap();
        self.run();
        self.snapshots.push(self.blocks.clone());
    }

    /// Compares the volume and its snapshots with what was written, before and after a kill.
    fn check(&mut self) {
        for _ in 0..2 {
            self.store.load_versions(TICKET, CHUNK, &mut self.fx).unwrap();
            self.run();
            for (snapshot, blocks) in (1..).zip([self.snapshots.clone(), vec![self.blocks.clone()]].concat()) {
                let wanted = Vec::from_iter((0..BLOCKS).map(|block| Version { block, snapshot }));
                self.store.read_versions(TICKET, CHUNK, &wanted, &mut self.fx).unwrap();
                let Some(Done::Read { data, crcs }) = self.run() else { panic!("snapshot {snapshot} is unreadable") };
                assert!(data == blocks.into_iter().flat_map(content).collect::<Vec<u8>>(), "snapshot {snapshot}");
                assert!(checksum::blocks_match(&data, BLOCK, &crcs), "snapshot {snapshot}");
            }
            self.store = open(&self.disk, &self.ring);
        }
    }
}

#[test]
fn a_thin_volume_fills_up_without_rewriting_its_units_each_time() {
    let (overwrites, mut guest) = (Guest::written().measure(Guest::write_randomly), Guest::new());
    let passes = [(); 5].map(|()| guest.measure(Guest::write_randomly));
    assert!(passes.iter().all(|pass| pass.kib_per_write() < 13.0), "{passes:?}");
    assert!(passes[0].kib_per_write() < 9.0 && passes[0].writes < overwrites.writes / 4, "{passes:?} {overwrites:?}");
    guest.check();
}

#[test]
fn first_writes_after_a_snapshot_wait_for_no_read_and_write_the_old_block_once() {
    let mut guest = Guest::written();
    guest.snapshot();
    let cost = guest.measure(Guest::write_randomly);
    assert!(cost.waits == 0 && cost.kib_per_write() < 13.0, "{cost:?}");
    // These snapshots find old blocks in the journal too, and the kill finds copies that have not been made.
    for _ in 0..2 {
        guest.write_randomly();
        guest.snapshot();
    }
    (0..5).for_each(|block| guest.write(block * 100, 1));
    assert_eq!(guest.cost.waits, 0);
    guest.check();
}

#[test]
fn whole_units_become_versions_without_being_read_or_written() {
    let mut guest = Guest::written();
    guest.snapshot();
    let cost = guest.measure(Guest::fill);
    assert!(cost.reads < 5 && cost.bytes < u64::from(BLOCKS * BLOCK) * 21 / 20, "{cost:?}");
    guest.check();
}

#[test]
fn the_bitmap_of_a_clone_and_the_index_of_a_snapshot_add_little() {
    let (thin, mut guest) = (Guest::new().measure(Guest::write_randomly), Guest::new());
    guest.bitmap = Some(content(0));
    let clone = guest.measure(Guest::write_randomly);
    assert!(clone.kib_per_write() < thin.kib_per_write() + 0.5, "{clone:?} {thin:?}");
    guest.snapshot();
    let cost = guest.measure(Guest::write_randomly);
    assert!(cost.waits == 0 && cost.kib_per_write() < 13.0, "{cost:?}");
    guest.write_randomly();
    guest.check();
    let (bitmap, _) = guest.store.read_blocking(&mut guest.disk.clone(), CHUNK, BLOCKS * BLOCK, BLOCK).unwrap();
    assert_eq!(Some(bitmap.to_vec()), guest.bitmap);
}

#[test]
fn a_block_that_keeps_changing_a_little_does_not_fill_the_journal() {
    let (mut guest, mut block) = (Guest::new(), content(7));
    for n in 0..40_000u32 {
        block[..4].copy_from_slice(&n.to_le_bytes());
        guest.submit(0, block.clone());
        if n % DEPTH == 0 {
            guest.run();
        }
    }
    guest.run();
    let (_, report) = chunk_store::open(
        &mut guest.disk.clone(),
        Some(Box::new(guest.ring.clone())),
        OpenOptions::new(BootVerifier(1)),
    )
    .unwrap();
    assert!(report.events.is_empty() && report.replayed < 5000, "{report:?}");
}

/// Returns a guest whose last writes have copies that have not been made, and whose checkpoint has begun.
fn with_waiting_copies() -> Guest {
    let mut guest = Guest::written();
    guest.snapshot();
    (0..5).for_each(|block| guest.write(block * 100, 1));
    guest.run();
    guest.store.checkpoint(TICKET, &mut guest.fx).unwrap();
    guest
}

#[test]
fn copies_outlast_a_short_burst_of_read_errors() {
    let mut guest = with_waiting_copies();
    guest.are_reads_failing = true;
    for _ in 0..3 {
        guest.store.retry_failed_reads(&mut guest.fx);
        assert_eq!(guest.run(), None, "the checkpoint waits");
    }
    guest.are_reads_failing = false;
    guest.store.retry_failed_reads(&mut guest.fx);
    assert_eq!(guest.run(), Some(Done::Ok));
    guest.check();
}

#[test]
fn a_lost_superblock_does_not_repeat_copies_whose_sources_are_overwritten() {
    let mut guest = with_waiting_copies();
    let (superblock, mut slots) = (guest.disk.open("super").unwrap(), Vec::new());
    // The server is killed when it is about to write its map, so all merges are done.
    let map = guest.disk.open("map").unwrap();
    while let (tag, op) = guest.fx.ops.remove(0)
        && !matches!(op, DiskOp::Write { file, .. } if file == map)
    {
        slots.extend(if let DiskOp::Write { file, offset, .. } = op {
            (file == superblock).then_some(offset)
        } else {
            None
        });
        guest.store.complete(tag, guest.disk.run(op), &mut guest.fx);
    }
    guest.disk.flip_bits("super", slots.last().unwrap() + 100, 1);
    let (ring, options) = (Box::new(guest.ring.clone()), OpenOptions::new(BootVerifier(1)));
    (guest.store, guest.fx) =
        (chunk_store::open(&mut guest.disk.clone(), Some(ring), options).unwrap().0, Effects::default());
    guest.check();
}
