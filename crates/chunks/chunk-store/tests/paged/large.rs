//! Stores that are far larger than their cache.

use crate::sparse_disk::{SparseDisk, ZEROS_SIZE, zeros};
use bytes::Bytes;
use chunk_store::{ChunkStore, Done, Effects, Extent, OpenOptions, StoreConfig, Ticket, format, open};
use host::disk::{Directory, DiskOp};
use replica::state::ReplicaState;
use types::rng::Rng;
use types::{BLOCK, BootVerifier, ChunkId, ClusterId, CsId, ReplicaId};

const MIB: u64 = 1 << 20;
const GIB: u64 = 1 << 30;
const TIB: u64 = 1 << 40;
const CHUNK_SIZE: u64 = 64 * MIB;
const CACHE: usize = 1 << 20;

struct Fixture {
    disk: SparseDisk,
    store: ChunkStore,
}

fn options() -> OpenOptions {
    OpenOptions { map_cache_bytes: CACHE, cache_bytes: 0, ..OpenOptions::new(BootVerifier(1)) }
}

impl Fixture {
    fn new(segment_bytes: u64) -> Fixture {
        let (mut disk, cluster, cs) = (SparseDisk::default(), ClusterId(9), CsId(1025));
        format(&mut disk, &StoreConfig { cluster, cs, journal_bytes: 32 * MIB, segment_bytes, max_segments: None })
            .unwrap();
        let mut f = Fixture::open(disk);
        f.run(ChunkStore::upgrade);
        f
    }

    fn open(mut disk: SparseDisk) -> Fixture {
        Fixture { store: open(&mut disk, None, options()).unwrap().0, disk }
    }

    fn run(&mut self, start: impl FnOnce(&mut ChunkStore, &mut Effects)) -> Vec<Done> {
        let mut fx = Effects::default();
        start(&mut self.store, &mut fx);
        while !fx.ops.is_empty() {
            for (tag, op) in std::mem::take(&mut fx.ops) {
                self.store.complete(tag, self.disk.run(op), &mut fx);
            }
        }
        assert_eq!(self.store.failure(), None);
        fx.done.into_iter().map(|(_, done)| done).collect()
    }

    /// Writes at an offset in the concatenation of all chunks. The first attempts may have to wait for growth.
    fn write(&mut self, at: u64, data: &Bytes, crc: u32) {
        let (chunk, offset, length) = (ChunkId(1 + at / CHUNK_SIZE), (at % CHUNK_SIZE) as u32, data.len() as u32);
        let mut attempt = || {
            let extent =
                Extent { offset, length, crcs: vec![crc; (length / BLOCK) as usize], payload: Some(data.clone()) };
            let state = self.store.replica(chunk).is_none().then(|| ReplicaState::new(chunk, ReplicaId(1)));
            self.run(|store, fx| _ = store.patch(Ticket(1), chunk, state, vec![extent], true, fx)) == [Done::Ok]
        };
        assert!((0..4).any(|_| attempt()), "the write at {at} was refused");
    }

    fn fill(&mut self, bytes: std::ops::Range<u64>) {
        let crc = checksum::crc32c(&zeros()[..BLOCK as usize]);
        bytes.step_by(ZEROS_SIZE).for_each(|at| self.write(at, zeros(), crc));
    }

    fn read(&mut self, at: u64) -> u8 {
        let (chunk, offset) = (ChunkId(1 + at / CHUNK_SIZE), (at % CHUNK_SIZE) as u32);
        match self.run(|store, fx| store.read(Ticket(2), chunk, offset, BLOCK, true, fx).unwrap()).remove(0) {
            Done::Read { data, .. } => data[0],
            other => panic!("{other:?}"),
        }
    }

    fn stop(mut self) -> SparseDisk {
        assert_eq!(self.run(|store, fx| store.stop(Ticket(3), fx).unwrap()), [Done::Ok]);
        self.disk
    }

    /// Checks the reads since the counter was reset before the start. No fixed limit holds for all of them: startup reads the
    /// header of each file, which is how it rejects a file of another store, and a store has about 40 files per TiB. The
    /// leaves and the journal are read in large pieces, so the limit applies to the other reads.
    fn check_startup_reads(&mut self) {
        let headers = self.disk.list().unwrap().len() as u64;
        assert!(self.disk.reads < headers + 100, "{} reads for {headers} files", self.disk.reads);
    }

    /// Overwrites random blocks, and checks them and the cost of reading them.
    fn exercise(&mut self, size: u64, count: usize) {
        let (mut rng, data) = (Rng::new(size), Bytes::from(vec![7; BLOCK as usize]));
        let places: Vec<u64> = (0..count).map(|_| rng.below(size / u64::from(BLOCK)) * u64::from(BLOCK)).collect();
        places.iter().for_each(|at| self.write(*at, &data, checksum::crc32c(&data)));
        assert_eq!(self.run(|store, fx| store.checkpoint(Ticket(4), fx).unwrap()), [Done::Ok]);
        let first = self.disk.reads;
        for at in places {
            let before = self.disk.reads;
            assert!(self.read(at) == 7 && self.disk.reads - before <= 2);
        }
        assert!(self.disk.reads - first > count as u64 * 3 / 2, "most reads should miss the cache");
    }
}

#[test]
fn small_segments_share_files_and_a_miss_costs_one_more_read() {
    let mut f = Fixture::new(MIB / 4);
    // Format 1 would end at 1 GiB.
    let (data, crc) = (zeros().slice(..64 << 10), checksum::crc32c(&zeros()[..BLOCK as usize]));
    (0..2 * GIB).step_by(data.len()).for_each(|at| f.write(at, &data, crc));
    f.exercise(2 * GIB, 2000);
    let mut disk = f.stop();
    disk.reads = 0;
    let mut f = Fixture::open(disk);
    assert!(f.disk.list().unwrap().len() < 100);
    f.check_startup_reads();
    f.exercise(2 * GIB, 1000);
    (1..=2 * GIB / CHUNK_SIZE)
        .for_each(|n| _ = f.run(|store, fx| store.remove(Ticket(5), ChunkId(n), true, fx).unwrap()));
    assert_eq!(Fixture::open(f.stop()).store.usage().allocated_blocks, 0);
}

#[test]
fn scattered_writes_continue_while_a_checkpoint_writes_their_pages() {
    let (mut disk, size) = (Fixture::new(GIB).stop(), 24 * GIB);
    let options = OpenOptions { map_cache_bytes: 256 << 20, ..options() };
    let mut f = Fixture { store: open(&mut disk, None, options).unwrap().0, disk };
    let (journal, data) = (f.disk.open("journal").unwrap(), zeros().slice(..BLOCK as usize));
    let is_fast = |op: &DiskOp| matches!(op, DiskOp::Write { file, .. } | DiskOp::DurableWrite { file, .. } | DiskOp::Flush { file } if *file == journal);
    // Each write has a page of its own.
    let places = || (MIB..size).step_by(4 * MIB as usize);
    places().for_each(|at| f.write(at, &data, checksum::crc32c(&data)));
    let (mut fx, mut longest) = (Effects::default(), 0);
    for at in places().chain(places()) {
        let (chunk, offset) = (ChunkId(1 + at / CHUNK_SIZE), (at % CHUNK_SIZE) as u32);
        let extent = Extent { offset, length: BLOCK, crcs: vec![checksum::crc32c(&data)], payload: Some(data.clone()) };
        f.store.patch(Ticket(1), chunk, None, vec![extent], true, &mut fx).unwrap();
        // The data disk progresses only while the writer waits.
        let mut waited = 0;
        while fx.done.pop().is_none() {
            let next = fx.ops.iter().position(|(_, op)| is_fast(op));
            waited += u32::from(next.is_none());
            let (tag, op) = fx.ops.remove(next.unwrap_or(0));
            f.store.complete(tag, f.disk.run(op), &mut fx);
        }
        longest = longest.max(waited);
    }
    assert!((1..100).contains(&longest), "a write waited for {longest} operations of the data disk");
}

#[test]
fn blocks_beyond_16_tib_are_written_and_recovered() {
    let mut disk = Fixture::new(GIB).stop();
    // As after growth that no checkpoint has recorded.
    (0..17).for_each(|n| _ = disk.create(&format!("data-{n:03}"), TIB).unwrap());
    let mut f = Fixture::open(disk);
    f.store.use_only_last_segment();
    f.fill(0..2 * CHUNK_SIZE);
    let data = Bytes::from(vec![7; 17 * BLOCK as usize]);
    f.write(MIB, &data, checksum::crc32c(&data[..BLOCK as usize]));
    // The first time from the journal, and then from pages.
    for _ in 0..2 {
        f = Fixture::open(f.disk);
        assert_eq!([MIB - 4096, MIB, MIB + 16 * 4096, CHUNK_SIZE].map(|at| f.read(at)), [0, 7, 7, 0]);
    }
    let found = chunk_store::survey(&mut f.disk).unwrap();
    assert!(found.blocks.len() == 32768 && found.blocks.iter().all(|block| block.file == "data-016"));
}

#[test]
#[ignore = "takes minutes and 2 GiB of memory; run `cargo xtask soak large-store`"]
fn memory_and_startup_stay_small_up_to_terabytes() {
    let (mut f, mut filled) = (Fixture::new(256 * MIB), 0);
    for size in [128 * GIB, 1280 * GIB] {
        f.fill(filled..size);
        filled = size;
        f.exercise(size, 20_000);
        let Fixture { mut disk, store } = {
            f.run(|store, fx| store.stop(Ticket(3), fx).unwrap());
            f
        };
        let with_store = host::allocator::allocated_bytes();
        drop(store);
        let memory = with_store - host::allocator::allocated_bytes();
        (disk.reads, disk.bytes_read) = (0, 0);
        let started = host::clock::now();
        f = Fixture::open(disk);
        let (time, per_tib) = (
            std::time::Duration::from_nanos(host::clock::now().since(started).0),
            memory.saturating_sub(CACHE) as u64 * (TIB / GIB) / (size / GIB) / MIB,
        );
        let (reads, read, files) = (f.disk.reads, f.disk.bytes_read >> 10, f.disk.list().unwrap().len());
        println!(
            "{} GiB: {per_tib} MiB per TiB, {files} files; started in {time:.1?} with {reads} reads of {read} KiB",
            size / GIB
        );
        assert!(per_tib <= 128);
        f.check_startup_reads();
    }
}
