//! Tests of the store against a model: crash images, planted inconsistencies and the journal's rules.

mod crashes;
mod planted;

use crate::memory::MemoryDisk;
use crate::page::PAGE;
use crate::*;
use block::Tag;
use std::collections::BTreeMap;
use types::Nanos;
use types::rng::Rng;

const CHUNK: u32 = 4096;
const CHUNKS: u64 = 48;
const ID: StoreId = StoreId(0x5eed);
/// Small nodes, groups and caches make a few dozen chunks exercise every path.
const TUNING: Tuning = Tuning { cache_pages: 8, fanout: 4 };
const SUPERBLOCK: Superblock =
    Superblock { id: ID, chunk_size: CHUNK, journal_pages: 128, group_blocks: 24, origin: None };

/// For each live snapshot, the byte that fills each chunk which it does not share with the origin.
type Model = BTreeMap<u32, BTreeMap<u64, u8>>;

struct Fixture {
    disk: MemoryDisk,
    store: Store,
    now: Nanos,
    queue: Vec<(Tag, Request)>,
    model: Model,
}

impl Fixture {
    fn new(blocks: u64) -> Fixture {
        let mut disk = MemoryDisk::new(SUPERBLOCK.offset_of(SUPERBLOCK.first_block() + blocks));
        format(&mut disk, &SUPERBLOCK, &Catalog::default()).unwrap();
        Fixture::open(disk).unwrap()
    }

    fn open(mut disk: MemoryDisk) -> Result<Fixture, Error> {
        let store = Store::open(&mut disk, TUNING)?;
        let mut fixture = Fixture { disk, store, now: Nanos::ZERO, queue: Vec::new(), model: Model::new() };
        fixture.model = fixture.content();
        Ok(fixture)
    }

    /// Executes one of the pending requests, and returns false if there is none.
    fn step(&mut self, choice: u64) -> bool {
        self.queue.extend(self.store.take_requests(self.now));
        if self.queue.is_empty() {
            return false;
        }
        let (tag, request) = self.queue.remove(choice as usize % self.queue.len());
        self.store.on_result(self.now, tag, self.disk.run(request)).unwrap();
        true
    }

    fn retry<T>(&mut self, mut operation: impl FnMut(&mut Store) -> Result<T, Stall>) -> Result<T, Stall> {
        loop {
            match operation(&mut self.store) {
                Err(Stall::Busy) => assert!(self.step(0), "the store is busy without any I/O"),
                result => return result,
            }
        }
    }

    fn commit(&mut self) {
        while self.store.durable() < self.store.ticket() {
            assert!(self.step(0));
        }
    }

    fn stop(&mut self) {
        while !self.store.settle() {
            assert!(self.step(0));
        }
    }

    fn content(&mut self) -> Model {
        let ids: Vec<u32> = self.store.catalog().live().map(|snapshot| snapshot.id).collect();
        let mut model = Model::new();
        for id in ids {
            let (chunks, mut next) = (model.entry(id).or_default(), 0);
            while next < CHUNKS {
                let scan = self.retry(|store| store.scan(id..u32::MAX, next..CHUNKS, 20)).unwrap();
                next = scan.end;
                chunks.extend(scan.exceptions.into_iter().map(|(chunk, exception)| match exception {
                    Exception::Zeros => (chunk, 0),
                    Exception::Block { block, .. } => {
                        (chunk, self.disk.read(SUPERBLOCK.offset_of(block), 1).unwrap()[0])
                    }
                }));
            }
        }
        model
    }

    fn snapshot(&mut self) {
        let id = self.store.catalog().last_id + 1;
        let (name, size) = (format!("s{id}"), CHUNKS * u64::from(CHUNK));
        let snapshot =
            Snapshot { id, uuid: id.into(), name, size, created: 0, priority: 0, schedule: None, is_deleted: false };
        let add = |catalog: &mut Catalog| {
            (catalog.last_id, catalog.generation) = (id, id);
            catalog.snapshots.push(snapshot);
        };
        self.store.update_catalog(add).unwrap();
        self.model.insert(id, BTreeMap::new());
    }

    fn delete(&mut self, id: u32) {
        let delete = |catalog: &mut Catalog| catalog.snapshots.iter_mut().for_each(|s| s.is_deleted |= s.id == id);
        self.store.update_catalog(delete).unwrap();
        self.model.remove(&id);
    }

    fn preserve_data(&mut self, chunk: u64, data: Bytes) -> Result<(), Stall> {
        let Some((&id, _)) = self.model.last_key_value().filter(|(_, chunks)| !chunks.contains_key(&chunk)) else {
            return Ok(());
        };
        let mut exception = Exception::Zeros;
        if data.iter().any(|byte| *byte != 0) {
            let block = self.retry(Store::reserve)?;
            self.disk.write(SUPERBLOCK.offset_of(block), data.clone()).unwrap();
            exception = Exception::Block { block, crc: checksum::crc32c(&data) };
        }
        self.retry(|store| store.add_exception(id, chunk, exception))?;
        self.model.values_mut().for_each(|chunks| _ = chunks.entry(chunk).or_insert(data[0]));
        Ok(())
    }

    fn preserve(&mut self, chunk: u64, byte: u8) -> Result<(), Stall> {
        self.preserve_data(chunk, vec![byte; CHUNK as usize].into())
    }

    /// Two snapshots with a tree of three levels, stopped cleanly.
    fn filled() -> Fixture {
        let mut fixture = Fixture::new(200);
        for _ in 0..2 {
            fixture.snapshot();
            (0..16).for_each(|chunk| fixture.preserve(chunk, chunk as u8 + 1).unwrap());
        }
        fixture.stop();
        fixture
    }

    /// The pages of the journal's last transaction.
    fn commit_and_locate(&mut self) -> std::ops::Range<u64> {
        let position = |disk: &mut MemoryDisk| recovery::recover(disk, false).unwrap().end.position;
        let start = position(&mut self.disk);
        self.commit();
        start..position(&mut self.disk)
    }
}

fn flip_bit(disk: &mut MemoryDisk, bit: u64) {
    let byte = disk.read(bit / 8, 1).unwrap()[0] ^ 1 << (bit % 8);
    disk.write(bit / 8, vec![byte].into()).unwrap();
}

#[test]
fn replay_restores_every_page_of_a_transaction() {
    let mut fixture = Fixture::new(200);
    fixture.snapshot();
    (0..24).for_each(|chunk| fixture.preserve(chunk, chunk as u8).unwrap());
    let pages = fixture.commit_and_locate();
    assert!(pages.end - pages.start > 10);
    let mut replayed = Fixture::open(fixture.disk.clone()).unwrap();
    assert_eq!(replayed.model, fixture.model);
    replayed.stop();
    let report = check(&mut replayed.disk, true).unwrap();
    assert_eq!((report.exceptions, report.unreplayed, report.problems), (24, 0, vec![]));
}

#[test]
fn no_flipped_bit_of_a_transaction_is_replayed() {
    let mut fixture = Fixture::new(200);
    fixture.snapshot();
    fixture.preserve(0, 1).unwrap();
    let pages = fixture.commit_and_locate();
    let first = SUPERBLOCK.journal_page(pages.start) * PAGE * 8;
    // Every bit of the commit page's fields, and a sample of the rest.
    let bits = || (0..64 * 8).chain((0..(pages.end - pages.start) * PAGE * 8).step_by(997)).map(|bit| first + bit);
    for bit in bits() {
        let mut disk = fixture.disk.clone();
        flip_bit(&mut disk, bit);
        assert_eq!(Fixture::open(disk).unwrap().model, Model::new(), "bit {bit}");
    }
    // A later transaction proves that this one was durable.
    fixture.preserve(1, 2).unwrap();
    fixture.commit();
    for bit in bits().step_by(7) {
        let mut disk = fixture.disk.clone();
        flip_bit(&mut disk, bit);
        assert!(matches!(Fixture::open(disk), Err(Error::Corrupt(_))), "bit {bit}");
    }
}

#[test]
fn user_data_that_looks_like_a_commit_page_is_only_data() {
    let mut fixture = Fixture::new(200);
    fixture.snapshot();
    let next = fixture.commit_and_locate().end;
    let forged = journal::CommitPage { sequence: 9, pages: 0, crc: 0, chunks: vec![] }.encode(&SUPERBLOCK, next);
    fixture.preserve_data(3, forged).unwrap();
    fixture.commit();
    assert_eq!(Fixture::open(fixture.disk.clone()).unwrap().model, fixture.model);
    assert_eq!(check(&mut fixture.disk, true).unwrap().problems, []);
}

#[test]
fn a_transaction_without_its_chunks_never_returns() {
    let mut fixture = Fixture::new(200);
    fixture.snapshot();
    fixture.preserve(0, 7).unwrap();
    fixture.commit();
    let bit = SUPERBLOCK.offset_of(SUPERBLOCK.first_block() + 1) * 8;
    flip_bit(&mut fixture.disk, bit);
    let mut recovered = Fixture::open(fixture.disk).unwrap();
    assert_eq!(recovered.model, Model::new());
    flip_bit(&mut recovered.disk, bit);
    assert_eq!(Fixture::open(recovered.disk).unwrap().model, Model::new());
}

#[test]
fn a_full_store_can_grow_and_deleting_frees_everything() {
    let mut fixture = Fixture::new(40);
    fixture.snapshot();
    let stored = (0..CHUNKS).take_while(|chunk| fixture.preserve(*chunk, 1).is_ok()).count() as u64;
    assert_eq!(fixture.preserve(stored, 1), Err(Stall::Full));
    fixture.disk.size *= 2;
    fixture.store.grow(fixture.disk.size);
    fixture.snapshot();
    (0..CHUNKS).for_each(|chunk| fixture.preserve(chunk, 2).unwrap());
    for id in [2, 1] {
        fixture.delete(id);
        while fixture.retry(Store::reclaim).unwrap() {}
        assert_eq!(fixture.content(), fixture.model);
    }
    fixture.stop();
    assert_eq!((fixture.store.usage().used, check(&mut fixture.disk, true).unwrap().problems), (0, vec![]));
}

#[test]
fn other_content_and_other_versions_are_refused() {
    assert_eq!(identify(&mut MemoryDisk::new(1 << 20)), Err(Error::NotAStore));
    assert_eq!(identify(&mut MemoryDisk::new(7)), Err(Error::NotAStore));
    assert!(matches!(
        format(&mut MemoryDisk::new(4096), &SUPERBLOCK, &Catalog::default()),
        Err(Error::TooSmall { .. })
    ));
    let mut disk = Fixture::filled().disk;
    assert!(matches!(Fixture::open(MemoryDisk::clone(&disk)).map(|f| f.model.len()), Ok(2)));
    let mut page = disk.read(0, 4096).unwrap().to_vec();
    page[5] = 2;
    let crc = checksum::crc32c(&page[4..]);
    page[..4].copy_from_slice(&crc.to_le_bytes());
    disk.write(0, page.into()).unwrap();
    assert_eq!(identify(&mut disk), Err(Error::Version(2)));
}

#[test]
fn the_largest_catalog_and_header_fit() {
    let party = Party { client: u64::MAX, number: 1 << 52 };
    let name = "n".repeat(64);
    let (size, created, schedule) = (1 << 50, 1 << 33, Some(1 << 30));
    let snapshot =
        Snapshot { id: u32::MAX, uuid: u128::MAX, name, size, created, priority: -1, schedule, is_deleted: false };
    let clone = CloneRecord { id: u32::MAX, base: u32::MAX, device: [255; 16], state: CloneState::Linked };
    let catalog = Catalog {
        snapshots: vec![snapshot; SNAPSHOTS_MAX],
        clones: vec![clone; CLONES_MAX],
        writers: vec![Writer { party, role: Role::Copier(u32::MAX), description: "d".repeat(48) }; WRITERS_MAX],
        ..Catalog::default()
    };
    assert!(catalog.encode(ID).is_some());
    catalog::Header { owned: vec![(u32::MAX, 1 << 40); SNAPSHOTS_MAX], ..Default::default() }.encode(ID);
}

/// The file holds the pages of a store of version 1 that are not zero, each after its number.
#[test]
fn the_golden_store_is_readable() {
    let mut expected = Fixture::new(64);
    for (chunk, byte) in [(5, 9), (6, 0)] {
        expected.stop();
        expected.snapshot();
        expected.preserve(chunk, byte).unwrap();
    }
    expected.commit();
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/src/tests/store-1.bin");
    if std::env::var_os("PIN_STORE").is_some() {
        let pages = (0..expected.disk.size / PAGE).map(|n| (n, expected.disk.bytes(n * PAGE..(n + 1) * PAGE)));
        let used = pages.filter(|(_, page)| page.iter().any(|byte| *byte != 0));
        std::fs::write(path, used.flat_map(|(n, page)| [n.to_le_bytes().to_vec(), page].concat()).collect::<Vec<_>>())
            .unwrap();
    }
    let mut disk = MemoryDisk::new(expected.disk.size);
    for record in std::fs::read(path).unwrap().chunks(8 + PAGE as usize) {
        disk.write(u64::from_le_bytes(*record.first_chunk().unwrap()) * PAGE, record[8..].to_vec().into()).unwrap();
    }
    assert_eq!(check(&mut disk, true).unwrap().problems, []);
    let golden = Fixture::open(disk).unwrap();
    assert_eq!((golden.store.catalog(), &golden.model), (expected.store.catalog(), &expected.model));
}
