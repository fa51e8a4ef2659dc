//! Tests the read cache against a model of the file, on an in-memory device.

use super::index::LINE;
use super::*;
use std::cell::RefCell;
use std::os::unix::fs::FileExt;
use wire::LeaseKind;

const INO: InodeId = InodeId(7);
const LINES: u64 = 4;

struct Device(RefCell<Vec<u8>>);
impl FileExt for Device {
    fn read_at(&self, buf: &mut [u8], at: u64) -> std::io::Result<usize> {
        buf.copy_from_slice(&self.0.borrow()[at as usize..][..buf.len()]);
        Ok(buf.len())
    }
    fn write_at(&self, buf: &[u8], at: u64) -> std::io::Result<usize> {
        self.0.borrow_mut()[at as usize..][..buf.len()].copy_from_slice(buf);
        Ok(buf.len())
    }
}

struct Harness {
    cache: ReadCache,
    device: Device,
    content: Vec<u8>,
    view: Option<FileView>,
    now: Nanos,
    ticket: u64,
}
impl Harness {
    fn new() -> Harness {
        let content: Vec<u8> = (0..4 * LINE as u32).flat_map(u32::to_le_bytes).collect();
        let size = content.len() as u64;
        let view = Some(FileView { size, mtime: 0, kind: LeaseKind::Write, epoch: LeaseEpoch(1), dirty: false });
        let device = Device(RefCell::new(vec![0; (BLOCK + LINES * LINE) as usize]));
        Harness { cache: ReadCache::new(LINES * LINE, 5), device, content, view, now: Nanos::ZERO, ticket: 0 }
    }
    fn begin(&mut self, op: ClientOp) -> u64 {
        self.ticket += 1;
        self.cache.intercept(self.now, self.ticket, &op, |_| self.view);
        self.ticket
    }
    fn change(&mut self, op: ClientOp) {
        let ticket = self.begin(op);
        self.cache.on_result(ticket, &Ok(ClientAnswer::Done), |_| self.view);
    }
    /// Performs a read and returns true on a hit. `meanwhile` runs while the read is in flight.
    fn read_while(&mut self, offset: u64, length: u64, meanwhile: impl FnOnce(&mut Harness)) -> bool {
        let right = Bytes::copy_from_slice(&self.content[offset as usize..][..length as usize]);
        let ticket = self.begin(ClientOp::Read { ino: INO, offset, length: length as u32 });
        meanwhile(self);
        for job in std::mem::take(&mut self.cache.jobs) {
            if let Some(Outcome::Hit(_, data)) = self.cache.on_job_done(self.now, job.run(&self.device), |_| self.view)
            {
                assert!(data == right, "wrong bytes at {offset}");
                return true;
            }
        }
        self.cache.on_result(ticket, &Ok(ClientAnswer::Data(right)), |_| self.view);
        false
    }
    fn read(&mut self, offset: u64, length: u64) -> bool {
        self.read_while(offset, length, |_| {})
    }
}
fn write(offset: u64, length: u64) -> ClientOp {
    ClientOp::Write { ino: INO, offset, data: vec![0; length as usize].into(), buffered: false }
}

#[test]
fn a_full_cache_admits_only_what_is_read_again() {
    let mut b = Harness::new();
    assert!(
        !b.read(0, LINES * LINE) && b.read(0, LINES * LINE),
        "reads are admitted immediately while there is free space"
    );
    assert!((LINES * LINE..16 * LINE).step_by(BLOCK as usize).all(|at| !b.read(at, BLOCK)));
    assert!(b.read(0, LINES * LINE), "a scan must not evict anything");
    assert_eq!([(); 3].map(|()| b.read(5 * LINE, BLOCK)), [false, false, true]);
    assert!(!b.read(0, BLOCK) && b.read(LINE, 3 * LINE), "the least recently used line is evicted");
}

#[test]
fn possibly_changed_blocks_are_neither_served_nor_admitted() {
    let hazards: [fn(&mut Harness); 10] = [
        |b| b.change(write(100, 1)),
        |b| _ = b.begin(write(100, 1)),
        |b| b.change(ClientOp::Truncate { ino: INO, size: 100 }),
        |b| b.change(ClientOp::Zero { ino: INO, offset: 0, length: 1, discard: true, keep_size: true }),
        |b| b.cache.event(&Event::Revoke { ino: INO, epoch: LeaseEpoch(1) }),
        |b| b.cache.event(&Event::Lost { ino: INO }),
        |b| b.cache.event(&Event::OutOfContact),
        |b| b.cache.event(&Event::SessionLost),
        |b| b.view = None,
        |b| b.view.as_mut().unwrap().epoch = LeaseEpoch(2),
    ];
    for (n, hazard) in hazards.into_iter().enumerate() {
        let [mut before, mut loading, mut filling] = [(); 3].map(|()| Harness::new());
        before.read(0, BLOCK);
        hazard(&mut before);
        assert!(!before.read(0, BLOCK), "hazard {n} before a read");
        loading.read(0, BLOCK);
        assert!(!loading.read_while(0, BLOCK, hazard), "hazard {n} during a load");
        filling.read_while(0, BLOCK, hazard);
        assert!(!filling.read(0, BLOCK), "hazard {n} during a read from the cluster");
    }
}

#[test]
fn nothing_is_admitted_during_in_flight_or_buffered_writes() {
    let mut b = Harness::new();
    b.begin(write(0, 1));
    assert!(!b.read(0, BLOCK) && !b.read(0, BLOCK));
    assert!(!b.read(BLOCK, BLOCK) && b.read(BLOCK, BLOCK), "other blocks are unaffected");
    b.view.as_mut().unwrap().dirty = true;
    assert!(!b.read(LINE, BLOCK) && !b.read(LINE, BLOCK));
}

#[test]
fn a_hung_device_is_bypassed_temporarily() {
    let mut b = Harness::new();
    b.read(0, BLOCK);
    let late = |b: &mut Harness| {
        assert!(b.cache.take_timed_out(b.now).is_none());
        b.now = LOAD_TIMEOUT;
        assert!(matches!(b.cache.take_timed_out(b.now), Some(Outcome::Miss(..))));
    };
    assert!(!b.read_while(0, BLOCK, late), "the read completed twice");
    assert!(!b.read(0, BLOCK));
    b.now = b.now + BYPASS_DURATION;
    assert!(b.read(0, BLOCK));
}

#[test]
fn no_wrong_byte_under_random_reads_writes_and_corruption() {
    let (mut b, mut drawn) = (Harness::new(), 0);
    let mut below = |n: u64| {
        drawn += 1;
        twox_hash::XxHash64::oneshot(drawn, &[]) % n
    };
    for round in 0..10_000 {
        let (offset, length) = (below(5 * LINE), 1 + below(LINE / 2));
        match below(20) {
            0 => {
                b.content[offset as usize..][..length as usize].fill(round as u8);
                b.change(write(offset, length));
            }
            1 => b.device.0.borrow_mut()[below(LINES * LINE) as usize] ^= 1,
            // The device loses writes.
            2 => b.cache.jobs.clear(),
            _ => _ = b.read(offset, length),
        }
    }
    assert!(b.cache.hits > 500 && b.cache.corrupt > 50, "{}", b.cache.summary());
}
