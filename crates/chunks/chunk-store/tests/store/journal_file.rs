//! Tests journal replacement, with a power cut at every step and with mismatched journal files.

#[allow(dead_code, reason = "other tests use the rest of the fixture")]
use crate::bench::Bench;
use bytes::Bytes;
use chunk_store::{Done, Effects, JournalFile, OpenOptions, StoreError, Ticket, open, switch_journal};
use host::disk::{Directory, DiskError, DiskErrorKind, DiskOp, FileId};
use host::memory::MemoryDisk;
use types::BootVerifier;

/// A disk that fails after the given number of modifications.
struct CrashingDisk(MemoryDisk, usize);
impl CrashingDisk {
    fn step(&mut self) -> Result<&mut MemoryDisk, DiskError> {
        self.1 =
            self.1.checked_sub(1).ok_or(DiskError { kind: DiskErrorKind::Io, detail: "simulated power cut".into() })?;
        Ok(&mut self.0)
    }
}
impl Directory for CrashingDisk {
    fn list(&mut self) -> Result<Vec<(String, u64)>, DiskError> {
        self.0.list()
    }
    fn create(&mut self, name: &str, size: u64) -> Result<FileId, DiskError> {
        self.step()?.create(name, size)
    }
    fn open(&mut self, name: &str) -> Result<FileId, DiskError> {
        self.0.open(name)
    }
    fn size(&mut self, file: FileId) -> Result<u64, DiskError> {
        self.0.size(file)
    }
    fn read(&mut self, file: FileId, offset: u64, len: usize) -> Result<Bytes, DiskError> {
        self.0.read(file, offset, len)
    }
    fn write(&mut self, file: FileId, offset: u64, data: &[u8]) -> Result<(), DiskError> {
        self.step()?.write(file, offset, data)
    }
    fn flush(&mut self, file: FileId) -> Result<(), DiskError> {
        self.step()?.flush(file)
    }
    fn allocate(&mut self, file: FileId, offset: u64, len: u64) -> Result<(), DiskError> {
        self.step()?.allocate(file, offset, len)
    }
    fn remove(&mut self, name: &str) -> Result<(), DiskError> {
        self.step()?.remove(name)
    }
}

fn replace(dir: &mut dyn Directory, bytes: u64) -> Result<(), StoreError> {
    let old = JournalFile::read(dir)?;
    let new = old.successor(bytes);
    dir.create(&new.name(), new.file_bytes())?;
    switch_journal(dir, bytes)?;
    Ok(dir.remove(&old.name())?)
}
fn start(disk: &MemoryDisk) -> Result<Bench, StoreError> {
    let (store, report) = open(&mut disk.clone(), None, OpenOptions::new(BootVerifier(1)))?;
    assert!(report.unclean == 0 && !report.replicas_lost, "{report:?}");
    Ok(Bench { disk: disk.clone(), store })
}
/// Returns a stopped store whose journal position exceeds the size of a small journal. Block 0 is filled with 50.
fn stopped() -> MemoryDisk {
    let mut b = Bench::new(0);
    (1..=50).for_each(|byte| b.write(0, 1, byte));
    assert_eq!(b.run(|s, fx| s.stop(Ticket(4), fx).unwrap()), [Done::Ok]);
    b.disk
}

#[test]
fn a_switch_and_the_next_open_survive_a_power_cut_at_every_step() {
    let before = stopped();
    for (bytes, keep) in [(256 << 10, false), (256 << 10, true), (5 << 20, false)] {
        for steps in 0.. {
            let mut crashing = CrashingDisk(before.fork(), steps);
            let options = OpenOptions::new(BootVerifier(1));
            let completed = replace(&mut crashing, bytes).and_then(|()| open(&mut crashing, None, options)).is_ok();
            let mut disk = crashing.0;
            disk.power_cut(|| keep);
            let mut b = start(&disk).unwrap_or_else(|e| panic!("after {steps} steps: {e}"));
            (1..=40).for_each(|byte| b.write(1, 1, byte));
            disk.power_cut(|| false);
            assert_eq!(start(&disk).unwrap().first_bytes(0, 2), [50, 40], "after {steps} steps");
            if completed {
                assert_eq!(JournalFile::read(&mut disk).unwrap().bytes, bytes);
                break;
            }
        }
    }
}

#[test]
fn either_superblock_names_the_new_journal() {
    for slot in 0..2 {
        let mut disk = stopped();
        replace(&mut disk, 1 << 20).unwrap();
        disk.flip_bits("super", slot * 4096 + 60, 1);
        assert_eq!(start(&disk).unwrap().first_bytes(0, 1), [50]);
    }
}

#[test]
fn an_undrained_journal_is_not_replaced() {
    let mut b = Bench::new(0);
    b.write(0, 1, 9);
    assert_eq!(replace(&mut b.disk, 1 << 20), Err(StoreError::NotDrained));
    assert_eq!(start(&b.disk).unwrap().first_bytes(0, 1), [9]);
}

#[test]
fn a_mismatched_journal_is_rejected_and_not_modified() {
    let mut disk = stopped();
    replace(&mut disk, 1 << 20).unwrap();
    let file = disk.open("journal-1").unwrap();
    let old = disk.read(file, 0, 4096).unwrap().to_vec();
    start(&disk).unwrap().write(0, 1, 9);
    let right = disk.read(file, 0, 4096).unwrap();
    let mut foreign = right.to_vec();
    foreign[16] ^= 2;
    let crc = checksum::crc32c_with_zeroed_field(&foreign, 4);
    foreign[4..8].copy_from_slice(&crc.to_le_bytes());
    for (header, words) in [(old, "outdated"), (foreign, "another chunk server"), (vec![0; 4096], "overwritten")] {
        disk.write(file, 0, &header).unwrap();
        let refusal = open(&mut CrashingDisk(disk.clone(), 0), None, OpenOptions::new(BootVerifier(1))).err().unwrap();
        assert!(refusal.to_string().contains(words), "{refusal}");
    }
    disk.write(file, 0, &right).unwrap();
    assert_eq!(start(&disk).unwrap().first_bytes(0, 1), [9]);
}

#[test]
fn a_small_write_does_not_wait_for_merged_data_to_be_flushed() {
    let mut b = Bench::new(1 << 20);
    b.write(0, 1, 1);
    b.write(16, 1, 1);
    let mut fx = Effects::default();
    b.store.checkpoint(Ticket(3), &mut fx).unwrap();
    assert_eq!(fx.ops.len(), 2, "two units are merged");
    // Complete one merge and leave the other in flight.
    fx.ops.pop();
    b.begin_write(32, 1, 2, &mut fx);
    let mut flushed = vec![];
    while !fx.ops.is_empty() {
        let (tag, op) = fx.ops.remove(0);
        if let DiskOp::Flush { file } | DiskOp::DurableWrite { file, .. } = op {
            flushed.push(file);
        }
        b.store.complete(tag, b.disk.run(op), &mut fx);
    }
    assert_eq!((flushed, fx.done), (vec![b.disk.open("journal").unwrap()], vec![(Ticket(2), Done::Ok)]));
}

#[test]
fn a_writer_that_outruns_the_data_disk_is_throttled_but_never_rejected() {
    let mut disk = stopped();
    replace(&mut disk, 1 << 20).unwrap();
    let (mut b, journal) = (start(&disk).unwrap(), disk.open("journal-1").unwrap());
    let fast = |op: &DiskOp| matches!(op, DiskOp::Write { file, .. } | DiskOp::DurableWrite { file, .. } | DiskOp::Flush { file } if *file == journal);
    let (mut fx, mut longest) = (Effects::default(), 0);
    // Wrap the journal about five times. The data disk progresses only while the writer waits; a full journal would
    // reject the write.
    for n in 0..600 {
        b.begin_write(n % 100 * 16, 1, (n / 100) as u8, &mut fx);
        let mut waited = 0;
        while fx.done.pop().is_none() {
            let next = fx.ops.iter().position(|(_, op)| fast(op));
            waited += u32::from(next.is_none());
            let (tag, op) = fx.ops.remove(next.unwrap_or(0));
            b.store.complete(tag, disk.run(op), &mut fx);
        }
        longest = longest.max(waited);
    }
    assert!((1..16).contains(&longest), "a write waited for {longest} operations of the data disk");
    disk.power_cut(|| false);
    let mut b = start(&disk).unwrap();
    assert!((0..100).all(|unit| b.first_bytes(unit * 16, 1) == [5]));
}
