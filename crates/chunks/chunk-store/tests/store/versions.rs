//! Tests the versions of blocks at sizes that the crash tests do not reach, and on corrupt and full disks.

use bytes::Bytes;
use chunk_store::{
    ChunkStore, Done, Effects, OpenOptions, Removal, StoreConfig, StoreError, Structure, Ticket, Version,
};
use host::buffer::AlignedBuf;
use host::disk::Directory;
use host::memory::MemoryDisk;
use replica::state::ReplicaState;
use std::collections::BTreeMap;
use types::rng::Rng;
use types::{BLOCK, BootVerifier, ChunkId, ClusterId, CsId, LeaseEpoch, ReplicaId};
use wire::{WriteHeader, WriteKind};

const CHUNK: ChunkId = ChunkId(5);
const TICKET: Ticket = Ticket(1);
const BLOCKS: u32 = 2048;

/// A store with one replica, and the byte that fills each block of it and of its snapshots.
struct Store {
    disk: MemoryDisk,
    store: ChunkStore,
    blocks: Vec<u8>,
    snapshots: BTreeMap<u32, Vec<u8>>,
    highest: u32,
    /// The number of disk reads so far.
    reads: usize,
    suspects: Vec<(ChunkId, u32)>,
}

fn open(disk: &MemoryDisk) -> ChunkStore {
    let options = OpenOptions { map_cache_bytes: 1 << 14, ..OpenOptions::new(BootVerifier(1)) };
    let (store, report) = chunk_store::open(&mut disk.clone(), None, options).unwrap();
    assert!(report.corrupt.is_empty() && !report.replicas_lost, "{report:?}");
    store
}

fn all_of(snapshot: u32) -> Vec<Version> {
    (0..BLOCKS).map(|block| Version { block, snapshot }).collect()
}

impl Store {
    fn new(mib: u32) -> Store {
        let (disk, journal_bytes, segment_bytes) = (MemoryDisk::new(), 4 << 20, 1 << 20);
        let config = StoreConfig {
            cluster: ClusterId(9),
            cs: CsId(1025),
            journal_bytes,
            segment_bytes,
            max_segments: Some(mib),
        };
        chunk_store::format(&mut disk.clone(), &config).unwrap();
        let (store, blocks) = (open(&disk), vec![0; BLOCKS as usize]);
        let mut s =
            Store { disk, store, blocks, snapshots: BTreeMap::new(), highest: 0, reads: 0, suspects: Vec::new() };
        s.run(|store, fx| store.patch(TICKET, CHUNK, Some(ReplicaState::new(CHUNK, ReplicaId(1))), vec![], true, fx))
            .unwrap();
        s
    }

    fn in_newest_format(mib: u32) -> Store {
        let mut s = Store::new(mib);
        s.try_run(|store, fx| {
            store.upgrade_to_newest(fx);
            Ok(())
        })
        .unwrap();
        s
    }

    /// Runs a request, repeats it while the store is working on its obstacle, and returns its result and its completion.
    fn try_run<T>(
        &mut self,
        mut request: impl FnMut(&mut ChunkStore, &mut Effects) -> Result<T, StoreError>,
    ) -> Result<(T, Option<Done>), StoreError> {
        loop {
            let mut fx = Effects::default();
            let result = request(&mut self.store, &mut fx);
            let has_worked = !fx.ops.is_empty();
            while !fx.ops.is_empty() {
                for (tag, op) in std::mem::take(&mut fx.ops) {
                    self.reads += usize::from(matches!(op, host::disk::DiskOp::Read { .. }));
                    self.store.complete(tag, self.disk.run(op), &mut fx);
                }
            }
            self.suspects.append(&mut fx.suspect_units);
            if !(has_worked && matches!(result, Err(StoreError::Busy | StoreError::NoSpace { coming: 1.., .. }))) {
                return result.map(|value| (value, fx.done.pop().map(|(_, done)| done)));
            }
        }
    }

    fn run(
        &mut self,
        request: impl FnMut(&mut ChunkStore, &mut Effects) -> Result<(), StoreError>,
    ) -> Result<Done, StoreError> {
        match self.try_run(request)?.1.expect("the request completes") {
            Done::Failed(error) => Err(error),
            done => Ok(done),
        }
    }

    /// A byte of 0 zeroes the blocks.
    fn write(&mut self, first: u32, count: u32, byte: u8) -> Result<(), StoreError> {
        let length = if byte == 0 { 0 } else { (count * BLOCK) as usize };
        let data = AlignedBuf::from_slice(&vec![byte; length]).freeze();
        let crcs: Vec<u32> = data.chunks(BLOCK as usize).map(checksum::crc32c).collect();
        let h = WriteHeader {
            kind: if byte == 0 { WriteKind::Zero } else { WriteKind::Data },
            chunk: CHUNK,
            seq: self.store.replica(CHUNK).unwrap().last.next(),
            epoch: LeaseEpoch(1),
            offset: first * BLOCK,
            length: count * BLOCK,
            snapshot: self.snapshots.keys().next_back().copied().unwrap_or(0),
            ..WriteHeader::default()
        };
        self.run(|store, fx| store.write(TICKET, &h, crcs.clone(), data.clone(), fx))?;
        self.blocks[first as usize..][..count as usize].fill(byte);
        Ok(())
    }

    fn fill(&mut self, byte: u8) -> Result<(), StoreError> {
        (0..BLOCKS).step_by(128).try_for_each(|first| self.write(first, 128, byte))
    }

    fn snapshot(&mut self) -> u32 {
        self.highest += 1;
        self.snapshots.insert(self.highest, self.blocks.clone());
        self.highest
    }

    fn load(&mut self) -> Result<&chunk_store::VersionIndex, StoreError> {
        self.run(|store, fx| store.load_versions(TICKET, CHUNK, fx))?;
        Ok(self.store.versions(CHUNK).unwrap())
    }

    fn delete(&mut self, snapshot: u32) {
        self.snapshots.remove(&snapshot);
        let (live, highest) = (Vec::from_iter(self.snapshots.keys().copied()), self.highest);
        let mut removal: Removal = self.load().unwrap().unneeded(&live, highest).collect();
        while self.try_run(|store, fx| store.remove_versions(TICKET, CHUNK, &mut removal, fx)).unwrap().0 {}
        assert_eq!(self.load().unwrap().unneeded(&live, highest).count(), 0);
    }

    fn read(&mut self, wanted: &[Version]) -> (Bytes, Vec<u32>) {
        self.load().unwrap();
        match self.run(|store, fx| store.read_versions(TICKET, CHUNK, wanted, fx)) {
            Ok(Done::Read { data, crcs }) => (data, crcs),
            other => panic!("{other:?}"),
        }
    }

    /// Returns the blocks of a snapshot that fail their checksums. All others must be right.
    fn corrupt_blocks(&mut self, snapshot: u32) -> Vec<u32> {
        let (data, crcs) = self.read(&all_of(snapshot));
        let is_corrupt = |block: &u32| {
            let (at, content) = (*block as usize, &data[(block * BLOCK) as usize..][..BLOCK as usize]);
            let is_corrupt = checksum::crc32c(content) != crcs[at];
            assert!(
                is_corrupt || content == [self.snapshots[&snapshot][at]; BLOCK as usize],
                "block {block} of {snapshot}"
            );
            is_corrupt
        };
        (0..BLOCKS).filter(is_corrupt).collect()
    }

    fn check(&mut self) {
        for snapshot in Vec::from_iter(self.snapshots.keys().copied()) {
            assert_eq!(self.corrupt_blocks(snapshot), []);
        }
    }

    fn restart(&mut self) {
        self.run(|store, fx| store.stop(TICKET, fx)).unwrap();
        self.store = open(&self.disk);
    }

    /// Returns the allocated blocks once everything is merged and freed.
    fn allocated(&mut self) -> u64 {
        (0..2).for_each(|_| _ = self.run(|store, fx| store.checkpoint(TICKET, fx)).unwrap());
        self.store.usage().allocated_blocks
    }

    /// Corrupts the first stored block from `first` on.
    fn corrupt(&mut self, first: u32) {
        self.restart();
        let survey = chunk_store::survey(&mut self.disk.clone()).unwrap();
        let block = survey.blocks.iter().find(|block| block.block >= first).unwrap();
        let file = self.disk.open(&block.file).unwrap();
        self.disk.write(file, block.offset, &[0xee; BLOCK as usize]).unwrap();
    }
}

#[test]
fn snapshots_are_deleted_in_any_order_and_return_their_space() {
    delete_in_any_order(Store::new(400));
}

#[test]
fn snapshots_of_the_newest_format_return_their_space_too() {
    delete_in_any_order(Store::in_newest_format(400));
}

fn delete_in_any_order(mut s: Store) {
    let mut rng = Rng::new(1);
    s.fill(1).unwrap();
    for round in 0..150 {
        s.snapshot();
        for _ in 0..12 {
            let count = [1, 3, 100][rng.below(3) as usize];
            s.write(rng.below((BLOCKS - count).into()) as u32, count, rng.below(8) as u8).unwrap();
        }
        if s.snapshots.len() > 40 || rng.percent(25) {
            s.delete(*s.snapshots.keys().nth(rng.below(s.snapshots.len() as u64) as usize).unwrap());
        }
        if round % 50 == 49 {
            s.restart();
            s.check();
        }
    }
    let mut next = Some(Structure::Super);
    while let Some(what) = next {
        let Ok(Done::MetadataScrubbed { bad, next: rest, .. }) =
            s.run(|store, fx| store.check_structures(TICKET, what, fx))
        else {
            panic!()
        };
        assert_eq!(bad, [""; 0]);
        next = rest;
    }
    while let Some(snapshot) = s.snapshots.keys().next().copied() {
        s.delete(snapshot);
    }
    s.restart();
    let data = s.blocks.iter().filter(|byte| **byte != 0).count() as u64;
    assert_eq!((s.store.version_bytes(CHUNK), s.store.allocated_bytes(CHUNK)), (0, data * u64::from(BLOCK)));
    assert_eq!(s.allocated(), data + 2 * s.store.pages(CHUNK) as u64);
}

#[test]
fn an_overwrite_takes_one_block_once_per_snapshot() {
    let mut s = Store::new(100);
    s.fill(1).unwrap();
    let (first, before) = (s.snapshot(), s.allocated());
    assert_eq!(s.store.format_version(), 1);
    (0..2).for_each(|_| (0..BLOCKS).step_by(7).for_each(|block| s.write(block, 1, 2).unwrap()));
    let written = u64::from(BLOCKS.div_ceil(7));
    // The rest are the index, and the pages of both formats.
    assert!((written..written + 12).contains(&(s.allocated() - before)), "{before} {}", s.allocated());
    assert_eq!((s.store.format_version(), s.store.allocated(CHUNK)), (3, vec![(0, BLOCKS * BLOCK)]));

    let second = s.snapshot();
    s.write(0, 3, 0).unwrap();
    let index = s.load().unwrap();
    assert_eq!(index.changed(first..second, 0..BLOCKS), Vec::from_iter((0..BLOCKS).step_by(7)));
    assert_eq!(index.changed(second..u32::MAX, 0..BLOCKS), [0, 1, 2]);
    let exclusive = Vec::from_iter(index.usage(&[first, second]).iter().map(|usage| usage.exclusive));
    assert_eq!(exclusive, [written * u64::from(BLOCK), BLOCK.into()]);
    // A caller that knows only the first snapshot must leave the second alone.
    assert!(index.unneeded(&[], first).all(|version| version.snapshot == first));
}

#[test]
fn a_write_reads_only_the_end_of_the_index() {
    let mut s = Store::new(100);
    for _ in 0..20 {
        s.fill(0).unwrap();
        s.snapshot();
        s.fill(1).unwrap();
        s.fill(0).unwrap();
    }
    s.restart();
    s.snapshot();
    s.reads = 0;
    s.write(5, 1, 3).unwrap();
    assert!(s.reads <= 2 && s.store.version_bytes(CHUNK) > 100 * u64::from(BLOCK), "{} reads", s.reads);
    assert_eq!(s.corrupt_blocks(1), []);
}

#[test]
fn a_corrupt_block_becomes_a_lost_version_that_another_replica_restores() {
    let [mut s, mut other] = [(); 2].map(|()| Store::new(100));
    for store in [&mut s, &mut other] {
        store.fill(1).unwrap();
        store.snapshot();
    }
    s.corrupt(9);
    for store in [&mut s, &mut other] {
        store.write(0, 20, 2).unwrap();
    }
    assert_eq!(s.corrupt_blocks(1), [9]);
    let lost = Vec::from_iter(s.load().unwrap().lost());
    let (data, crcs) = other.read(&lost);
    s.run(|store, fx| store.add_versions(TICKET, CHUNK, &lost, (&data, &crcs), fx)).unwrap();
    s.restart();
    s.check();
    let second = s.snapshot();
    s.delete(second);
    s.check();
}

#[test]
fn a_corrupt_block_that_is_copied_or_handed_over_stays_corrupt_until_another_replica_restores_it() {
    for count in [1, 16] {
        let [mut s, mut other] = [(); 2].map(|()| Store::in_newest_format(100));
        for store in [&mut s, &mut other] {
            store.fill(1).unwrap();
            store.snapshot();
        }
        s.corrupt(32);
        // A read brings the page into memory.
        assert_eq!(s.corrupt_blocks(1), [32]);
        for store in [&mut s, &mut other] {
            store.write(32, count, 2).unwrap();
        }
        s.allocated();
        assert_eq!((s.corrupt_blocks(1), s.suspects.len()), (vec![32], usize::from(count == 1)));
        let wanted = [Version { block: 32, snapshot: 1 }];
        let (data, crcs) = other.read(&wanted);
        s.run(|store, fx| store.add_versions(TICKET, CHUNK, &wanted, (&data, &crcs), fx)).unwrap();
        s.restart();
        s.check();
    }
}

#[test]
fn a_corrupt_index_fails_writes_until_it_is_cleared() {
    let mut s = Store::new(100);
    s.fill(1).unwrap();
    s.snapshot();
    s.write(0, 1, 2).unwrap();
    s.corrupt(BLOCKS);
    assert_eq!(s.load().err(), Some(StoreError::CorruptVersions(CHUNK)));
    (0..2).for_each(|_| assert_eq!(s.write(1, 1, 2), Err(StoreError::CorruptVersions(CHUNK))));
    s.run(|store, fx| store.clear_versions(TICKET, CHUNK, true, fx)).unwrap();
    s.snapshots.clear();
    s.snapshot();
    s.write(1, 1, 3).unwrap();
    s.check();
}

#[test]
fn a_full_store_refuses_writes_and_can_delete_snapshots() {
    [Store::new(20), Store::in_newest_format(20)].into_iter().for_each(fill_up_and_delete);
}

fn fill_up_and_delete(mut s: Store) {
    s.fill(1).unwrap();
    let first = s.snapshot();
    s.fill(2).unwrap();
    s.snapshot();
    assert!(matches!(s.fill(3), Err(StoreError::NoSpace { .. })));
    while (0..BLOCKS).find(|block| s.blocks[*block as usize] == 2).is_some_and(|block| s.write(block, 1, 3).is_ok()) {}
    s.check();
    s.delete(first);
    s.fill(4).unwrap();
    s.restart();
    s.check();
}
