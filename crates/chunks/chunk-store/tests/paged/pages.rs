//! Small stores on a disk that simulates power cuts.

use bytes::Bytes;
use chunk_store::{
    ChunkStore, Done, Effects, Extent, OpenOptions, StoreConfig, StoreError, Ticket, format, open, survey,
};
use host::disk::{DiskDone, DiskError, DiskErrorKind, DiskOp};
use host::memory::MemoryDisk;
use replica::state::ReplicaState;
use types::{BLOCK, BootVerifier, ChunkId, ClusterId, CsId, ReplicaId, UNIT};
use wire::{WriteHeader, WriteKind};

const CHUNK: ChunkId = ChunkId(7);
const MIB: u64 = 1 << 20;
/// Units in three different pages.
const UNITS: [u32; 4] = [10, 11, 50, 100];

struct Fixture {
    disk: MemoryDisk,
    store: ChunkStore,
}

impl Fixture {
    /// Creates a store of format 1 in which each of [`UNITS`] is filled with its number.
    fn new() -> Fixture {
        let disk = MemoryDisk::new();
        let (cluster, cs) = (ClusterId(9), CsId(1025));
        let config = StoreConfig { cluster, cs, journal_bytes: MIB, segment_bytes: MIB, max_segments: None };
        format(&mut disk.clone(), &config).unwrap();
        let mut f = Fixture::open(disk);
        UNITS.into_iter().for_each(|unit| f.write(CHUNK, unit * UNIT, UNIT, unit as u8).unwrap());
        f.checkpoint();
        f
    }

    /// The store is upgraded and then opened again, so that all pages are cold.
    fn upgraded() -> Fixture {
        let mut f = Fixture::new();
        f.run(ChunkStore::upgrade);
        assert!(f.store.is_upgraded());
        Fixture::open(f.disk)
    }

    fn open(disk: MemoryDisk) -> Fixture {
        Fixture { store: open(&mut disk.clone(), None, OpenOptions::new(BootVerifier(1))).unwrap().0, disk }
    }

    fn run(&mut self, start: impl FnOnce(&mut ChunkStore, &mut Effects)) -> Effects {
        let mut fx = Effects::default();
        start(&mut self.store, &mut fx);
        while let Some((tag, op)) = fx.ops.pop() {
            self.store.complete(tag, self.disk.run(op), &mut fx);
        }
        fx
    }

    fn write(&mut self, chunk: ChunkId, offset: u32, length: u32, byte: u8) -> Result<(), StoreError> {
        let (data, mut result) = (Bytes::from(vec![byte; length as usize]), Ok(()));
        let crcs = data.chunks(BLOCK as usize).map(checksum::crc32c).collect();
        let (state, extent) =
            (ReplicaState::new(chunk, ReplicaId(1)), Extent { offset, length, crcs, payload: Some(data) });
        self.run(|store, fx| result = store.patch(Ticket(1), chunk, Some(state), vec![extent], true, fx));
        result
    }

    fn checkpoint(&mut self) {
        assert_eq!(self.run(|store, fx| store.checkpoint(Ticket(2), fx).unwrap()).done, [(Ticket(2), Done::Ok)]);
    }

    /// Returns the first byte of a block, or `None` if it is corrupt.
    fn read(&mut self, offset: u32) -> Option<u8> {
        match self.run(|store, fx| store.read(Ticket(3), CHUNK, offset, BLOCK, true, fx).unwrap()).done.remove(0).1 {
            Done::Read { data, .. } => Some(data[0]),
            Done::Failed(StoreError::Corrupt { .. }) => None,
            other => panic!("{other:?}"),
        }
    }

    fn is_intact(&mut self) -> bool {
        UNITS.into_iter().all(|unit| self.read(unit * UNIT) == Some(unit as u8))
    }

    fn scrub(&mut self, unit: u32) -> usize {
        match self.run(|store, fx| store.scrub_units(Ticket(4), CHUNK, unit, 1, true, fx).unwrap()).done.remove(0).1 {
            Done::Scrubbed { bad, .. } => bad.len(),
            other => panic!("{other:?}"),
        }
    }

    /// Writes this many MiB to a chunk in whole units.
    fn fill(&mut self, chunk: ChunkId, mib: u32) {
        (0..mib * 16).for_each(|unit| self.write(chunk, unit * UNIT, UNIT, 1).unwrap());
        self.checkpoint();
    }

    /// Returns the capacity in blocks on a file system of 64 MiB.
    fn capacity(&self) -> u64 {
        self.store.usage().capacity_blocks + self.store.blocks_to_gain(64 * MIB - self.disk.used())
    }

    fn corrupt_first_page(&self) {
        let (file, offset) = survey(&mut self.disk.clone()).unwrap().pages.remove(0);
        self.disk.flip_bits(&file, offset + 60, 1);
    }
}

#[test]
fn the_upgrade_survives_a_crash_at_every_write_and_moves_no_data() {
    let (mut f, mut fx, mut versions) = (Fixture::new(), Effects::default(), Vec::new());
    let before = survey(&mut f.disk.clone()).unwrap();
    f.store.upgrade(&mut fx);
    while let Some((tag, op)) = fx.ops.pop() {
        let done = f.disk.run(op);
        // All unflushed sectors are lost, or kept, or every other one.
        for pattern in [[false; 2], [true; 2], [true, false], [false, true]] {
            let (image, mut keep) = (f.disk.fork(), pattern.into_iter().cycle());
            image.power_cut(|| keep.next().unwrap());
            let mut recovered = Fixture::open(image);
            versions.push(recovered.store.format_version());
            recovered.run(ChunkStore::upgrade);
            recovered.checkpoint();
            assert!(recovered.store.is_upgraded() && Fixture::open(recovered.disk).is_intact());
        }
        f.store.complete(tag, done, &mut fx);
    }
    let after = survey(&mut f.disk.clone()).unwrap();
    assert_eq!((&after.blocks, before.pages.len(), after.pages.len()), (&before.blocks, 0, 3));
    assert!(versions.contains(&1) && versions.contains(&2));
}

#[test]
fn a_lost_page_fails_its_reads_until_they_are_rewritten() {
    let mut f = Fixture::upgraded();
    f.corrupt_first_page();
    let fx = f.run(|store, fx| store.read(Ticket(3), CHUNK, 11 * UNIT, BLOCK, true, fx).unwrap());
    assert_eq!(fx.suspect_units, [(CHUNK, 10)]);
    assert_eq!([10, 11, 50].map(|unit| f.read(unit * UNIT)), [None, None, Some(50)]);
    assert_eq!((f.scrub(10), f.scrub(50)), (16, 0));

    f.write(CHUNK, 10 * UNIT, BLOCK, 1).unwrap();
    f.checkpoint();
    let mut f = Fixture::open(f.disk);
    assert_eq!([10 * UNIT, 10 * UNIT + BLOCK, 11 * UNIT].map(|offset| f.read(offset)), [Some(1), None, None]);
}

#[test]
fn a_page_outlasts_a_short_time_of_read_errors() {
    let (mut f, mut fx) = (Fixture::upgraded(), Effects::default());
    f.store.retry_failed_reads(&mut fx);
    f.store.read(Ticket(3), CHUNK, 10 * UNIT, BLOCK, true, &mut fx).unwrap();
    while let Some((tag, _)) = fx.ops.pop() {
        f.store.complete(tag, DiskDone::Failed(DiskError { kind: DiskErrorKind::Io, detail: "reset".into() }), &mut fx);
    }
    assert!(fx.done.is_empty());
    assert!(matches!(f.run(ChunkStore::retry_failed_reads).done[..], [(_, Done::Read { .. })]) && f.is_intact());
}

#[test]
fn the_leaves_grow_with_the_states_of_replicas() {
    let (mut f, chunks) = (Fixture::upgraded(), (100..200).map(ChunkId));
    chunks.clone().for_each(|chunk| f.write(chunk, 0, BLOCK, 1).unwrap());
    f.checkpoint();
    // Each state lists the writes that its writer has not flushed.
    for (n, chunk) in (0..200).flat_map(|n| chunks.clone().map(move |chunk| (n, chunk))) {
        let seq = f.store.replica(chunk).unwrap().last.next();
        let header = WriteHeader {
            kind: WriteKind::Discard,
            chunk,
            seq,
            offset: n * 3 * UNIT,
            length: BLOCK,
            ..WriteHeader::default()
        };
        f.run(|store, fx| store.write(Ticket(1), &header, Vec::new(), Bytes::new(), fx).unwrap());
    }
    f.checkpoint();
    assert!(survey(&mut f.disk.clone()).unwrap().leaves.len() > 32 && Fixture::open(f.disk).is_intact());
}

#[test]
fn a_scrub_rewrites_a_corrupt_page_that_is_in_memory() {
    let mut f = Fixture::upgraded();
    assert!(f.is_intact());
    f.corrupt_first_page();
    assert_eq!(f.scrub(10), 0);
    assert!(Fixture::open(f.disk).is_intact());
}

#[test]
fn the_space_of_replicas_in_a_corrupt_leaf_is_recovered() {
    let f = Fixture::upgraded();
    let (file, offset) = survey(&mut f.disk.clone()).unwrap().leaves.remove(0);
    f.disk.flip_bits(&file, offset + 60, 1);
    let (store, report) = open(&mut f.disk.clone(), None, OpenOptions::new(BootVerifier(1))).unwrap();
    assert_eq!((report.replicas_lost, store.replicas().count(), store.usage().allocated_blocks), (true, 0, 0));
}

#[test]
fn a_full_disk_takes_overwrites_and_gets_back_the_space_of_deleted_replicas() {
    let (mut f, filler) = (Fixture::upgraded(), ChunkId(8));
    let empty = f.disk.used();
    f.disk.set_capacity(Some(empty + 20 * MIB));
    let fill = |f: &mut Fixture| {
        let mut write = |unit| f.write(filler, unit * UNIT, UNIT, 1).or_else(|_| f.write(filler, unit * UNIT, UNIT, 1));
        (0..).take_while(|unit| write(*unit).is_ok()).count()
    };
    let units = fill(&mut f);
    assert!(units > 290, "{units}");
    for byte in 1..4 {
        f.write(CHUNK, 50 * UNIT + BLOCK, BLOCK, byte).unwrap();
        f.checkpoint();
        f = Fixture::open(f.disk);
        assert_eq!(f.read(50 * UNIT + BLOCK), Some(byte));
    }

    f.run(|store, fx| store.remove(Ticket(5), filler, true, fx).unwrap());
    f.checkpoint();
    f.run(ChunkStore::return_free_space);
    assert_eq!(f.disk.used(), empty + 20 * MIB, "the space was needed a moment ago");
    f.run(ChunkStore::return_free_space);
    assert!(f.disk.used() <= empty + 5 * MIB, "{}", f.disk.used() - empty);
    let mut f = Fixture::open(f.disk);
    assert!(fill(&mut f) >= units - 2 && f.is_intact());
}

#[test]
fn a_restart_does_not_change_the_capacity() {
    let (mut f, filler) = (Fixture::upgraded(), ChunkId(8));
    f.fill(filler, 16);
    f.run(|store, fx| store.remove(Ticket(5), filler, true, fx).unwrap());
    f.checkpoint();
    let (capacity, full) = (f.capacity(), f.disk.used());
    let mut f = Fixture::open(f.disk);
    assert_eq!(f.capacity(), capacity, "the empty segments still have their space");

    f.run(ChunkStore::return_free_space);
    assert!(f.disk.used() < full - 10 * MIB);
    let capacity = f.capacity();
    assert_eq!(Fixture::open(f.disk).capacity(), capacity, "most empty segments are holes");
}

#[test]
fn an_idle_store_returns_discarded_space() {
    let (mut f, volume) = (Fixture::upgraded(), ChunkId(8));
    let empty = f.disk.used();
    f.fill(volume, 24);
    let discard = |f: &mut Fixture, offset: u32, length: u32| {
        let zeros = Extent { offset, length, crcs: Vec::new(), payload: None };
        f.run(|store, fx| store.patch(Ticket(1), volume, None, vec![zeros], true, fx).unwrap());
    };
    // The second half frees too little to start a checkpoint by itself.
    discard(&mut f, 0, 13 << 20);
    discard(&mut f, 13 << 20, 11 << 20);
    assert!(f.store.usage().quarantined_blocks >= 11 * 256);
    (0..3).for_each(|_| _ = f.run(ChunkStore::return_free_space));
    assert!(f.disk.used() <= empty + 5 * MIB, "{}", f.disk.used() - empty);
    assert!(f.is_intact());
}

#[test]
fn little_freed_space_gets_a_checkpoint_only_once_the_store_is_quiet() {
    let (mut f, filler) = (Fixture::upgraded(), ChunkId(8));
    f.fill(filler, 16);
    f.run(|store, fx| store.remove(Ticket(5), filler, true, fx).unwrap());
    f.checkpoint();
    f.write(CHUNK, 10 * UNIT, UNIT, 10).unwrap();
    f.run(ChunkStore::return_free_space);
    assert_eq!(f.store.usage().quarantined_blocks, 16);
    f.run(ChunkStore::return_free_space);
    assert_eq!(f.store.usage().quarantined_blocks, 0);
}

#[test]
fn overwrites_behind_a_slow_checkpoint_do_not_keep_the_store_growing() {
    let mut f = Fixture::upgraded();
    f.fill(CHUNK, 1);
    let (before, data, mut fx) =
        (f.store.usage().capacity_blocks, Bytes::from(vec![2; UNIT as usize]), Effects::default());
    let crcs: Vec<u32> = data.chunks(BLOCK as usize).map(checksum::crc32c).collect();
    for unit in (0..16).cycle().take(200) {
        let extent = Extent { offset: unit * UNIT, length: UNIT, crcs: crcs.clone(), payload: Some(data.clone()) };
        let result = f.store.patch(Ticket(1), CHUNK, None, vec![extent], false, &mut fx);
        assert!(matches!(result, Ok(()) | Err(StoreError::Busy)), "{result:?}");
        // No flush completes, and so no checkpoint.
        while let Some(at) = fx.ops.iter().position(|(_, op)| !matches!(op, DiskOp::Flush { .. })) {
            let (tag, op) = fx.ops.remove(at);
            f.store.complete(tag, f.disk.run(op), &mut fx);
        }
    }
    let grown = (f.store.usage().capacity_blocks - before) * u64::from(BLOCK);
    assert!(grown <= 2 * MIB, "the store grew by {grown} bytes");
}
