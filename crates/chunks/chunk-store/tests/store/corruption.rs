//! Tests the results and messages for bit flips, missing files, full disks and failed writes.

use chunk_store::{
    ChunkStore, Done, Effects, Extent, OpenOptions, OpenReport, StoreConfig, StoreError, Ticket, format, open,
};
use host::buffer::AlignedBuf;
use host::disk::{Directory, DiskDone, DiskError, DiskErrorKind, DiskOp, FileId, Ring};
use host::memory::{MemoryDisk, MemoryRing};
use replica::state::ReplicaState;
use types::{BootVerifier, ChunkId, ClusterId, CsId, LeaseEpoch, ReplicaId, Seq};
use wire::{WriteHeader, flags};

const CLUSTER: ClusterId = ClusterId(9);

fn new_disk(max: u32) -> MemoryDisk {
    let d = MemoryDisk::new();
    let c = StoreConfig {
        cluster: CLUSTER,
        cs: CsId(1025),
        journal_bytes: 1 << 20,
        segment_bytes: 256 << 10,
        max_segments: Some(max),
    };
    format(&mut d.clone(), &c).unwrap();
    d
}
fn start(d: &MemoryDisk, ring: Option<&MemoryRing>, boot: u64) -> Result<(ChunkStore, OpenReport), StoreError> {
    let o = OpenOptions { cluster: Some(CLUSTER), ..OpenOptions::new(BootVerifier(boot)) };
    open(&mut d.clone(), ring.map(|r| Box::new(r.clone()) as Box<dyn Ring>), o)
}
fn drain(s: &mut ChunkStore, d: &MemoryDisk, fx: &mut Effects) -> Vec<(Ticket, Done)> {
    while !fx.ops.is_empty() {
        for (tag, op) in std::mem::take(&mut fx.ops) {
            s.complete(tag, d.run(op), fx);
        }
    }
    std::mem::take(&mut fx.done)
}
fn block(x: u8, blocks: u32) -> (Vec<u32>, bytes::Bytes) {
    let b = AlignedBuf::from_slice(&vec![x; blocks as usize * 4096]).freeze();
    (b.chunks(4096).map(checksum::crc32c).collect(), b)
}
fn write(s: &mut ChunkStore, d: &MemoryDisk, chunk: u64, first: u32, blocks: u32, x: u8) -> Result<(), StoreError> {
    let chunk = ChunkId(chunk);
    let mut fx = Effects::default();
    if s.replica(chunk).is_none() {
        s.patch(Ticket(1), chunk, Some(ReplicaState::new(chunk, ReplicaId(1))), Vec::<Extent>::new(), true, &mut fx)?;
    }
    let (crcs, payload) = block(x, blocks);
    let h = WriteHeader {
        flags: flags::DURABLE,
        chunk,
        seq: s.replica(chunk).unwrap().last.next(),
        epoch: LeaseEpoch(1),
        offset: first * 4096,
        length: blocks * 4096,
        ..WriteHeader::default()
    };
    s.write(Ticket(2), &h, crcs, payload, &mut fx)?;
    let done = drain(s, d, &mut fx);
    assert!(done.iter().any(|x| *x == (Ticket(2), Done::Ok)), "{done:?}");
    Ok(())
}
fn checkpoint(s: &mut ChunkStore, d: &MemoryDisk) {
    let mut fx = Effects::default();
    s.checkpoint(Ticket(3), &mut fx).unwrap();
    assert_eq!(drain(s, d, &mut fx), [(Ticket(3), Done::Ok)]);
}
fn stop(s: &mut ChunkStore, d: &MemoryDisk) {
    let mut fx = Effects::default();
    s.stop(Ticket(4), &mut fx).unwrap();
    assert_eq!(drain(s, d, &mut fx), [(Ticket(4), Done::Ok)]);
    assert!(matches!(s.flush(Ticket(5), &mut fx), Err(StoreError::Stopped)));
}
fn read(s: &mut ChunkStore, d: &MemoryDisk, chunk: u64, first: u32, blocks: u32) -> Done {
    let mut fx = Effects::default();
    s.read(Ticket(6), ChunkId(chunk), first * 4096, blocks * 4096, true, &mut fx).unwrap();
    drain(s, d, &mut fx).remove(0).1
}
/// Returns the offset of the last block of file `name` that satisfies `f`.
fn find(d: &MemoryDisk, name: &str, f: impl Fn(&[u8]) -> bool) -> u64 {
    let mut d = d.clone();
    let id = d.open(name).unwrap();
    let n = d.size(id).unwrap();
    let b = d.read(id, 0, n as usize).unwrap();
    b.chunks(4096).rposition(f).unwrap() as u64 * 4096
}

#[test]
fn format_rejects_a_non_empty_directory() {
    let d = new_disk(1);
    let c = StoreConfig {
        cluster: CLUSTER,
        cs: CsId(1),
        journal_bytes: 1 << 20,
        segment_bytes: 1 << 20,
        max_segments: None,
    };
    let e = format(&mut d.clone(), &c).unwrap_err();
    assert!(matches!(&e, StoreError::NotEmpty(v) if v.len() == 4) && e.to_string().contains("seg-00000"), "{e}");
    let e = format(&mut MemoryDisk::new(), &StoreConfig { journal_bytes: 5, ..c }).unwrap_err();
    assert!(e.to_string().contains("journal_bytes"), "{e}");
}

#[test]
fn superblocks() {
    let d = new_disk(1);
    let (mut s, _) = start(&d, None, 1).unwrap();
    write(&mut s, &d, 1, 0, 1, 7).unwrap();
    stop(&mut s, &d);
    let e =
        open(&mut d.clone(), None, OpenOptions { cluster: Some(ClusterId(1)), ..OpenOptions::new(BootVerifier(1)) });
    assert!(matches!(e.err(), Some(StoreError::WrongCluster { .. })));
    let e = open(&mut d.clone(), None, OpenOptions { cs: Some(CsId(9)), ..OpenOptions::new(BootVerifier(1)) });
    assert!(matches!(e.err(), Some(StoreError::WrongServer { expected: CsId(9), .. })));
    for slot in 0..2 {
        let one = d.fork();
        one.flip_bits("super", slot * 4096 + 100, 1);
        let (mut s, r) = start(&one, None, 1).unwrap();
        assert!(r.events.iter().any(|e| e.contains("superblock slot")), "{r:?}");
        assert!(matches!(read(&mut s, &one, 1, 0, 1), Done::Read { data, .. } if data[0] == 7));
    }
    let both = d.fork();
    both.flip_bits("super", 9, 1);
    both.flip_bits("super", 4096 + 9, 1);
    let e = start(&both, None, 1).err().unwrap();
    assert!(matches!(&e, StoreError::CorruptMetadata(x) if x.contains("both superblocks")), "{e}");
    let gone = d.fork();
    gone.clone().remove("seg-00000").unwrap();
    assert!(matches!(start(&gone, None, 1).err(), Some(StoreError::Missing(_))));
}

fn too_many_files() -> DiskError {
    DiskError { kind: DiskErrorKind::Full, detail: "Too many open files; raise the limit".into() }
}

/// A directory in which only this many files can be opened.
struct FileLimit(MemoryDisk, u32);

impl Directory for FileLimit {
    fn open(&mut self, name: &str) -> Result<FileId, DiskError> {
        self.1 = self.1.checked_sub(1).ok_or_else(too_many_files)?;
        self.0.open(name)
    }
    fn list(&mut self) -> Result<Vec<(String, u64)>, DiskError> {
        self.0.list()
    }
    fn create(&mut self, _: &str, _: u64) -> Result<FileId, DiskError> {
        Err(too_many_files())
    }
    fn size(&mut self, file: FileId) -> Result<u64, DiskError> {
        self.0.size(file)
    }
    fn read(&mut self, file: FileId, offset: u64, len: usize) -> Result<bytes::Bytes, DiskError> {
        self.0.read(file, offset, len)
    }
    fn write(&mut self, file: FileId, offset: u64, data: &[u8]) -> Result<(), DiskError> {
        self.0.write(file, offset, data)
    }
    fn flush(&mut self, file: FileId) -> Result<(), DiskError> {
        self.0.flush(file)
    }
    fn allocate(&mut self, file: FileId, offset: u64, len: u64) -> Result<(), DiskError> {
        self.0.allocate(file, offset, len)
    }
    fn remove(&mut self, name: &str) -> Result<(), DiskError> {
        self.0.remove(name)
    }
}

#[test]
fn too_many_open_files_are_not_blamed_on_the_disk() {
    let (original, replaced) = (new_disk(2), new_disk(2));
    let journal = chunk_store::JournalFile::read(&mut replaced.clone()).unwrap().successor(1 << 20);
    replaced.clone().create(&journal.name(), journal.file_bytes()).unwrap();
    chunk_store::switch_journal(&mut replaced.clone(), journal.bytes).unwrap();
    for (disk, files) in [original, replaced].iter().flat_map(|disk| (0..4).map(move |files| (disk, files))) {
        let error = open(&mut FileLimit(disk.fork(), files), None, OpenOptions::new(BootVerifier(1))).err().unwrap();
        assert_eq!(error.to_string(), too_many_files().detail);
    }
}

#[test]
fn the_cause_of_failed_growth_is_known_until_growth_succeeds() {
    let (d, mut fx) = (new_disk(2), Effects::default());
    let (mut s, _) = start(&d, None, 1).unwrap();
    let (crcs, payload) = block(1, 48);
    let extent = Extent { offset: 0, length: 48 * 4096, crcs, payload: Some(payload) };
    s.patch(Ticket(1), ChunkId(1), Some(ReplicaState::new(ChunkId(1), ReplicaId(1))), vec![extent], true, &mut fx)
        .unwrap();
    while let Some((tag, op)) = fx.ops.pop() {
        let done = if matches!(op, DiskOp::Create { .. }) { DiskDone::Failed(too_many_files()) } else { d.run(op) };
        s.complete(tag, done, &mut fx);
    }
    assert_eq!(s.growth_error(), Some(&too_many_files()));
    s.report_disk_free(1 << 30);
    s.idle(&mut fx);
    drain(&mut s, &d, &mut fx);
    assert_eq!((s.growth_error(), s.usage().capacity_blocks), (None, 2 * 63));
}

#[test]
fn losing_the_newest_superblock_is_detected_from_later_batches() {
    let d = new_disk(1);
    let (mut s, _) = start(&d, None, 1).unwrap();
    write(&mut s, &d, 1, 0, 1, 7).unwrap();
    checkpoint(&mut s, &d);
    write(&mut s, &d, 1, 1, 1, 8).unwrap();
    drop(s);
    let newest = (0..2u64).max_by_key(|i| {
        let mut x = d.clone();
        let f = x.open("super").unwrap();
        let b = x.read(f, i * 4096, 4096).unwrap();
        u64::from_le_bytes(b[56..64].try_into().unwrap())
    });
    d.flip_bits("super", newest.unwrap() * 4096 + 100, 1);
    let (s, r) = start(&d, None, 1).unwrap();
    assert!(s.replicas().all(|c| c.unclean) && r.replicas_lost && r.unclean == r.replicas, "{r:?}");
}

#[test]
fn corruption_of_durable_records_is_never_silently_truncated() {
    let d = new_disk(2);
    let (mut s, _) = start(&d, None, 1).unwrap();
    for i in 0..6 {
        write(&mut s, &d, 1 + i % 2, i as u32, 1, 10 + i as u8).unwrap();
    }
    drop(s);
    // Corrupt the payload of chunk 1's second write.
    let payload = d.fork();
    payload.flip_bits("journal", find(&d, "journal", |b| b.iter().all(|x| *x == 12)) + 5, 0x80);
    let (s, r) = start(&payload, None, 1).unwrap();
    assert_eq!(r.corrupt, [ChunkId(1)]);
    let (a, b) = (s.replica(ChunkId(1)).unwrap(), s.replica(ChunkId(2)).unwrap());
    assert!(a.unclean && a.last == Seq(1) && !b.unclean && b.last == Seq(3), "{r:?}");
    // The replica stays unclean after another restart.
    drop(s);
    let (s, r) = start(&payload, None, 1).unwrap();
    assert!(s.replica(ChunkId(1)).unwrap().unclean && r.replayed == 0, "{r:?}");
    // Corrupt a batch header in the middle. The later batches prove that it was durable.
    let head = d.fork();
    head.flip_bits("journal", find(&d, "journal", |b| b.iter().all(|x| *x == 12)) - 4096 + 20, 1);
    let (s, r) = start(&head, None, 1).unwrap();
    assert!(r.replicas_lost && s.replicas().all(|c| c.unclean) && r.events[0].contains("were durable"), "{r:?}");
}

/// After a process kill without a reboot, every completed write must be readable, so anything invalid is corruption.
/// This holds even for the last batch, which no later batch vouches for.
#[test]
fn after_a_kill_an_invalid_journal_tail_is_corruption() {
    let d = new_disk(4);
    let ring = MemoryRing::new(256 << 10);
    let (mut s, _) = start(&d, Some(&ring), 1).unwrap();
    write(&mut s, &d, 1, 0, 1, 1).unwrap();
    checkpoint(&mut s, &d);
    let mut fx = Effects::default();
    // Acknowledged but unflushed writes: one block, and a whole unit that is redirected to the data area.
    for (first, blocks) in [(1, 1), (16, 16)] {
        let (crcs, payload) = block(first as u8 + 1, blocks);
        let h = WriteHeader {
            chunk: ChunkId(1),
            seq: s.replica(ChunkId(1)).unwrap().last.next(),
            epoch: LeaseEpoch(1),
            offset: first * 4096,
            length: blocks * 4096,
            ..WriteHeader::default()
        };
        s.write(Ticket(u64::from(10 + first)), &h, crcs, payload, &mut fx).unwrap();
        drain(&mut s, &d, &mut fx);
    }
    drop(s);
    let (whole, r) = start(&d.fork(), Some(&ring.fork()), 1).unwrap();
    assert!(r.unclean == 0 && whole.replica(ChunkId(1)).unwrap().last == Seq(3), "{r:?}");
    // Persist all unflushed writes, since recovery after a kill would see them too.
    let settled = d.fork();
    settled.power_cut(|| true);
    let journal = |b: &dyn Fn(&[u8]) -> bool| find(&settled, "journal", b);
    let last = journal(&|b| b.starts_with(b"PSJB"));
    let places = [
        ("journal", last + 20),
        ("journal", last + 300),
        ("journal", journal(&|b| b[0] == 2 && b[4095] == 2) + 9),
        ("seg-00000", find(&settled, "seg-00000", |b| b[0] == 17) + 700),
    ];
    for (name, at) in places {
        let image = settled.fork();
        image.flip_bits(name, at, 8);
        let (s, r) = start(&image, Some(&ring.fork()), 1).unwrap();
        let c = s.replica(ChunkId(1)).unwrap();
        assert!(c.unclean && c.corrupt && !r.events.is_empty(), "{name} {at}: {r:?}");
        // The replica stays unclean after another restart, whatever the first recovery wrote.
        drop(s);
        let (s, _) = start(&image, Some(&ring.fork()), 1).unwrap();
        assert!(s.replica(ChunkId(1)).unwrap().unclean, "{name} {at}");
    }
}

#[test]
fn leaves_bitmap_and_data() {
    let d = new_disk(2);
    let (mut s, _) = start(&d, None, 1).unwrap();
    write(&mut s, &d, 1, 0, 16, 5).unwrap();
    write(&mut s, &d, 1, 20, 2, 6).unwrap();
    stop(&mut s, &d);
    let leaf = find(&d, "map", |b| &b[..4] == b"PSLF");
    let torn = d.fork();
    torn.flip_bits("map", leaf + 200, 4);
    let (s, r) = start(&torn, None, 1).unwrap();
    assert!(r.replicas_lost && r.events[0].contains("map leaf"), "{r:?}");
    assert!(s.replicas().all(|c| c.unclean));
    drop(s);
    let (_, r) = start(&torn, None, 1).unwrap();
    assert!(r.events.is_empty(), "the corrupt leaf was freed: {r:?}");
    let rot = d.fork();
    rot.flip_bits("seg-00000", find(&d, "seg-00000", |b| b.iter().all(|x| *x == 6)) + 77, 2);
    let (mut s, r) = start(&rot, None, 1).unwrap();
    assert!(r.events.is_empty());
    assert_eq!(
        read(&mut s, &rot, 1, 16, 16),
        Done::Failed(StoreError::Corrupt { chunk: ChunkId(1), offset: 21 * 4096 })
    );
    assert!(matches!(read(&mut s, &rot, 1, 0, 16), Done::Read { data, .. } if data[65535] == 5));
    for at in [4096u64, 8192] {
        d.flip_bits("map", at, 1);
    }
    let e = start(&d, None, 1).err().unwrap();
    assert!(e.to_string().contains("bitmap"), "{e}");
}

#[test]
fn loss_of_memory_marks_replicas_unclean() {
    let d = new_disk(1);
    let ring = MemoryRing::new(64 << 10);
    let (mut s, r) = start(&d, Some(&ring), 1).unwrap();
    assert!(!r.memory_lost);
    write(&mut s, &d, 1, 0, 1, 7).unwrap();
    drop(s);
    // With the same boot and the same ring, nothing is lost.
    let (s, r) = start(&d, Some(&ring), 1).unwrap();
    assert!(!r.memory_lost && r.unclean == 0);
    drop(s);
    for (what, with, boot) in [("another boot", Some(&ring), 2), ("no ring", None, 1)] {
        let x = d.fork();
        let (_, r) = start(&x, with.map(MemoryRing::fork).as_ref(), boot).unwrap();
        assert!(r.memory_lost && r.unclean == 1, "{what}: {r:?}");
    }
    let (_, r) = start(&d.fork(), Some(&MemoryRing::new(64 << 10)), 1).unwrap();
    assert!(r.memory_lost, "a ring with a different id counts as lost");
    let (mut s, _) = start(&d, Some(&ring), 1).unwrap();
    stop(&mut s, &d);
    let (_, r) = start(&d, None, 5).unwrap();
    assert!(!r.memory_lost && r.unclean == 0, "nothing can be lost after a clean shutdown: {r:?}");
}

#[test]
fn a_full_store_rejects_writes_unapplied_and_recovers_once_space_is_freed() {
    let d = new_disk(1);
    let (mut s, _) = start(&d, None, 1).unwrap();
    let mut n = 0;
    let e = loop {
        match write(&mut s, &d, 1, n * 16, 16, n as u8) {
            Ok(()) => n += 1,
            Err(e) => break e,
        }
    };
    assert!(matches!(e, StoreError::NoSpace { need: 16, .. }), "{e}");
    let before = s.replica(ChunkId(1)).unwrap().clone();
    assert!(write(&mut s, &d, 1, n * 16, 16, 1).is_err());
    assert_eq!(*s.replica(ChunkId(1)).unwrap(), before);
    // Overwrites need no space and still work.
    write(&mut s, &d, 1, 0, 16, 99).unwrap();
    assert!(matches!(read(&mut s, &d, 1, 0, 1), Done::Read { data, .. } if data[0] == 99));
    let mut fx = Effects::default();
    s.remove(Ticket(8), ChunkId(1), true, &mut fx).unwrap();
    drain(&mut s, &d, &mut fx);
    checkpoint(&mut s, &d);
    assert_eq!(s.usage().allocated_blocks, 0);
    write(&mut s, &d, 2, 0, 16, 1).unwrap();
    assert_eq!(s.allocated(ChunkId(2)), [(0, 65536)]);
}

/// Each overwrite of a unit allocates new space and frees the old extent. Checkpoints reclaim that space in time, so
/// repeated overwrites do not grow the store.
#[test]
fn overwrites_do_not_grow_the_store() {
    let d = new_disk(64);
    let (mut s, _) = start(&d, None, 1).unwrap();
    for n in 0..1000 {
        write(&mut s, &d, 1, n % 2 * 16, 16, n as u8).unwrap();
    }
    let capacity = s.usage().capacity_blocks * 4096;
    assert!(capacity <= 3 * (256 << 10), "overwriting 128 KiB 500 times grew the segments to {capacity} bytes");
    assert!(matches!(read(&mut s, &d, 1, 16, 1), Done::Read { data, .. } if data[0] == 999u32 as u8));
}

#[test]
fn a_disk_that_fills_while_the_store_grows() {
    let d = new_disk(3);
    let used: u64 = d.clone().list().unwrap().iter().map(|f| f.1).sum();
    // Leave space for another map file, but not for its segment.
    d.set_capacity(Some(used + (200 << 10)));
    let (mut s, _) = start(&d, None, 1).unwrap();
    let mut n = 0;
    while write(&mut s, &d, 1, n * 16, 16, n as u8).is_ok() {
        n += 1;
    }
    assert!(d.clone().list().unwrap().iter().any(|f| f.0 == "map-00001"), "the map file was created");
    for _ in 0..3 {
        checkpoint(&mut s, &d); // Each checkpoint retries the growth.
        assert!(matches!(write(&mut s, &d, 1, n * 16, 16, 1), Err(StoreError::NoSpace { .. })));
    }
    d.set_capacity(None);
    checkpoint(&mut s, &d);
    write(&mut s, &d, 1, n * 16, 16, 77).unwrap();
    assert!(matches!(read(&mut s, &d, 1, n * 16, 1), Done::Read { data, .. } if data[0] == 77));
    assert!(matches!(read(&mut s, &d, 1, 0, 1), Done::Read { data, .. } if data[0] == 0));
}

#[test]
fn a_failed_flush_is_final() {
    let d = new_disk(1);
    let (mut s, _) = start(&d, None, 1).unwrap();
    write(&mut s, &d, 1, 0, 1, 7).unwrap();
    let mut fx = Effects::default();
    let (crcs, payload) = block(8, 1);
    let h = WriteHeader { chunk: ChunkId(1), seq: Seq(2), length: 4096, ..WriteHeader::default() };
    s.write(Ticket(20), &h, crcs, payload, &mut fx).unwrap();
    let mut flushes = 0;
    while !fx.ops.is_empty() {
        for (tag, op) in std::mem::take(&mut fx.ops) {
            let bad = DiskError { kind: DiskErrorKind::Io, detail: "flush `journal`: injected failure".into() };
            let flush = matches!(op, DiskOp::Flush { .. } | DiskOp::DurableWrite { .. });
            flushes += u32::from(flush);
            let done = if flush { DiskDone::Failed(bad) } else { d.run(op) };
            s.complete(tag, done, &mut fx);
        }
    }
    assert_eq!(flushes, 1, "a failed flush is never retried");
    assert!(matches!(&fx.done[..], [(Ticket(20), Done::Failed(StoreError::Failed(x)))] if x.contains("injected")));
    assert!(matches!(s.flush(Ticket(21), &mut fx), Err(StoreError::Failed(_))));
}

/// Writes `blocks` blocks as each of these records, and returns the numbers of writes, durable writes and flushes.
fn count_operations(s: &mut ChunkStore, d: &MemoryDisk, records: std::ops::Range<u64>, blocks: u32) -> [u32; 3] {
    let (mut fx, mut counts) = (Effects::default(), [0; 3]);
    for seq in records.clone() {
        let (crcs, payload) = block(seq as u8, blocks);
        let h = WriteHeader { chunk: ChunkId(1), seq: Seq(seq), length: blocks * 4096, ..WriteHeader::default() };
        s.write(Ticket(100 + seq), &h, crcs, payload, &mut fx).unwrap();
    }
    while !fx.ops.is_empty() {
        for (tag, op) in std::mem::take(&mut fx.ops) {
            counts[0] += u32::from(matches!(op, DiskOp::Write { .. }));
            counts[1] += u32::from(matches!(op, DiskOp::DurableWrite { .. }));
            counts[2] += u32::from(matches!(op, DiskOp::Flush { .. }));
            s.complete(tag, d.run(op), &mut fx);
        }
    }
    assert_eq!(fx.done.len(), records.count());
    counts
}

#[test]
fn a_durable_batch_is_one_operation_unless_it_has_redirected_units() {
    let d = new_disk(1);
    let (mut s, _) = start(&d, None, 1).unwrap();
    write(&mut s, &d, 1, 0, 1, 7).unwrap();
    assert_eq!(count_operations(&mut s, &d, 2..3, 1), [0, 1, 0]);
    assert_eq!(count_operations(&mut s, &d, 3..35, 1), [0, 3, 0], "all but two requests share a batch");
    assert_eq!(count_operations(&mut s, &d, 35..36, 16), [2, 0, 2]);
    assert_eq!(count_operations(&mut s, &d, 36..37, 1), [0, 1, 0]);
}

#[test]
fn any_bit_flip_is_detected_or_harmless() {
    let d = new_disk(2);
    let (mut s, _) = start(&d, None, 1).unwrap();
    write(&mut s, &d, 1, 0, 16, 5).unwrap();
    write(&mut s, &d, 1, 20, 2, 6).unwrap();
    checkpoint(&mut s, &d);
    write(&mut s, &d, 1, 21, 1, 7).unwrap();
    write(&mut s, &d, 1, 32, 16, 8).unwrap();
    drop(s);
    let want = |b: usize| match b {
        0..16 => 5,
        20 => 6,
        21 => 7,
        32..48 => 8,
        _ => 0,
    };
    let (mut noticed, mut harmless) = (0, 0);
    let mut rng = types::rng::Rng::new(11);
    for (name, size) in d.clone().list().unwrap() {
        let id = d.clone().open(&name).unwrap();
        let all = d.clone().read(id, 0, size as usize).unwrap();
        let used: Vec<usize> =
            (0..size as usize / 4096).filter(|i| all[i * 4096..][..4096].iter().any(|x| *x != 0)).collect();
        for _ in 0..150 {
            let at = used[rng.below(used.len() as u64) as usize] as u64 * 4096;
            let within = if rng.percent(50) { rng.below(200) } else { rng.below(4096) };
            let x = d.fork();
            x.flip_bits(&name, at + within, 1 << rng.below(8));
            let Ok((mut s, r)) = start(&x, None, 1) else {
                noticed += 1;
                continue;
            };
            let clean = s.replica(ChunkId(1)).is_some_and(|c| !c.unclean && c.last == Seq(4));
            if !clean {
                // Corruption of the newest record cannot be distinguished from a torn tail.
                let tail = (name == "journal" || name.starts_with("seg"))
                    && s.replica(ChunkId(1)).is_some_and(|c| c.last == Seq(3));
                assert!(tail || !r.corrupt.is_empty() || r.replicas_lost, "{name} {at}+{within}: {r:?}");
                noticed += 1;
                continue;
            }
            match read(&mut s, &x, 1, 0, 48) {
                Done::Read { data, .. } => {
                    assert!(data.chunks(4096).enumerate().all(|(i, b)| b.iter().all(|y| *y == want(i))), "{name} {at}");
                    harmless += 1;
                }
                Done::Failed(StoreError::Corrupt { .. }) => noticed += 1,
                other => panic!("{name} {at}+{within}: {other:?}"),
            }
        }
    }
    assert!(noticed > 200 && harmless > 50, "{noticed} noticed, {harmless} harmless");
}
