//! The simulated disk. Operations take time, complete in any order, can fail, and can be interrupted by a crash or
//! power loss.

use crate::rng::Rng;
use host::disk::{DiskDone, DiskError, DiskErrorKind, DiskOp, FileId, Tag};
use host::memory::MemoryDisk;
use std::collections::BTreeMap;

const US: u64 = 1_000;

/// How much unflushed data survives a power loss.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Tear {
    /// Nothing.
    None,
    /// Everything.
    All,
    /// Each sector survives independently, with this probability in percent.
    Sectors(u32),
    /// Each block survives independently, with this probability in percent.
    Blocks(u32),
}

/// A silent write fault: the disk reports success but does not store the data where it belongs.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum WriteFault {
    /// The write is dropped.
    Lost,
    /// The write goes to this offset instead.
    Misplaced(u64),
}

struct InFlight {
    tag: Tag,
    op: DiskOp,
    /// For a flush: how many writes of the file had completed when it was submitted.
    covers: u64,
}

/// A slot's disk and its in-flight operations.
pub struct Disk {
    /// The contents, which outlive processes.
    pub memory: MemoryDisk,
    in_flight: BTreeMap<u64, InFlight>,
    next: u64,
    /// Multiplier for operation latency.
    pub slowness: u64,
    /// Every write and flush fails from now on.
    pub failing: bool,
    /// The disk has no free space until this time.
    pub full_until: u64,
    /// Operations submitted before this time are delayed until then.
    pub stuck_until: u64,
    /// A fault to apply to the next write to this file.
    pub write_fault: Option<(FileId, WriteFault)>,
}

impl Disk {
    /// An empty, healthy disk.
    pub fn new() -> Disk {
        Disk {
            memory: MemoryDisk::new(),
            in_flight: BTreeMap::new(),
            next: 0,
            slowness: 1,
            failing: false,
            full_until: 0,
            stuck_until: 0,
            write_fault: None,
        }
    }

    /// Starts an operation and returns its number and latency. Fails if the submission violates the disk interface's
    /// rules.
    pub fn submit(&mut self, tag: Tag, op: DiskOp, rng: &mut Rng) -> Result<(u64, u64), String> {
        self.check_conflicts(tag, &op)?;
        let covers = if let DiskOp::Flush { file } = op { self.memory.completed(file) } else { 0 };
        let time = match &op {
            DiskOp::Read { .. } => rng.range(40 * US, 200 * US),
            DiskOp::Write { data, .. } => {
                rng.range(20 * US, 120 * US) + data.iter().map(|d| d.len() as u64).sum::<u64>() / 2
            }
            DiskOp::DurableWrite { data, .. } => {
                rng.range(100 * US, 1_500 * US) + data.iter().map(|d| d.len() as u64).sum::<u64>() / 2
            }
            DiskOp::Flush { .. } => rng.range(100 * US, 1_500 * US),
            DiskOp::Create { .. } | DiskOp::Allocate { .. } | DiskOp::Deallocate { .. } | DiskOp::Remove { .. } => {
                rng.range(500 * US, 5_000 * US)
            }
        };
        self.next += 1;
        self.in_flight.insert(self.next, InFlight { tag, op, covers });
        Ok((self.next, time * self.slowness))
    }

    /// Checks the rules that stores must follow: no write may overlap another in-flight read or write, and no tag may
    /// be in flight twice.
    fn check_conflicts(&self, tag: Tag, op: &DiskOp) -> Result<(), String> {
        let Some((file, from, to, writes)) = range(op) else { return Ok(()) };
        for f in self.in_flight.values() {
            if f.tag == tag {
                return Err(format!("disk tag {} is in flight twice", tag.0));
            }
            if let Some((file2, from2, to2, writes2)) = range(&f.op)
                && (writes || writes2)
                && file == file2
                && from < to2
                && from2 < to
            {
                return Err(format!(
                    "operation on file {} bytes {from}..{to} submitted while one on {from2}..{to2} is in flight",
                    file.0
                ));
            }
        }
        Ok(())
    }

    /// Completes operation `number` and applies its effect. Returns `None` if the process that submitted it has exited.
    pub fn complete(&mut self, number: u64) -> Option<(Tag, DiskDone)> {
        let f = self.in_flight.remove(&number)?;
        if self.failing && !matches!(f.op, DiskOp::Read { .. }) {
            let detail = "simulated medium error (EIO)".to_string();
            return Some((f.tag, DiskDone::Failed(DiskError { kind: DiskErrorKind::Io, detail })));
        }
        Some((f.tag, self.execute(f.op, f.covers)))
    }

    fn execute(&mut self, op: DiskOp, covers: u64) -> DiskDone {
        match op {
            DiskOp::Flush { file } => {
                self.memory.flush_completed(file, covers);
                DiskDone::Ok
            }
            DiskOp::Write { file, offset, data } | DiskOp::DurableWrite { file, offset, data }
                if self.write_fault.is_some_and(|l| l.0 == file) =>
            {
                match self.write_fault.take() {
                    Some((_, WriteFault::Misplaced(at))) if at != offset => {
                        self.memory.run(DiskOp::Write { file, offset: at, data });
                    }
                    _ => {}
                }
                DiskDone::Ok
            }
            op => self.memory.run(op),
        }
    }

    /// Handles a process crash: each in-flight operation takes effect or not at random. Removals run last; no other
    /// operation may touch a file that is being removed, so their order does not matter.
    pub fn kill(&mut self, rng: &mut Rng) {
        let ops = std::mem::take(&mut self.in_flight);
        let (removals, others): (Vec<_>, Vec<_>) =
            ops.into_values().partition(|f| matches!(f.op, DiskOp::Remove { .. }));
        for f in others.into_iter().chain(removals) {
            if !self.failing && rng.percent(50) {
                // A power cut can still tear a durable write that has not completed.
                let op = match f.op {
                    DiskOp::DurableWrite { file, offset, data } => DiskOp::Write { file, offset, data },
                    op => op,
                };
                self.execute(op, f.covers);
            }
        }
    }

    /// Handles a power loss: as [`Self::kill`], after which unflushed data survives according to `tear`.
    pub fn power_cut(&mut self, tear: Tear, rng: &mut Rng) {
        self.kill(rng);
        match tear {
            Tear::None => self.memory.power_cut(|| false),
            Tear::All => self.memory.power_cut(|| true),
            Tear::Sectors(percent) => self.memory.power_cut(|| rng.percent(percent)),
            Tear::Blocks(percent) => {
                let (mut sector, mut keep) = (0u32, false);
                self.memory.power_cut(|| {
                    if sector % 8 == 0 {
                        keep = rng.percent(percent);
                    }
                    sector += 1;
                    keep
                });
            }
        }
    }
}

impl Default for Disk {
    fn default() -> Self {
        Disk::new()
    }
}

fn range(op: &DiskOp) -> Option<(FileId, u64, u64, bool)> {
    match op {
        DiskOp::Read { file, offset, len } => Some((*file, *offset, offset + u64::from(*len), false)),
        DiskOp::Write { file, offset, data } | DiskOp::DurableWrite { file, offset, data } => {
            Some((*file, *offset, offset + data.iter().map(|d| d.len() as u64).sum::<u64>(), true))
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;
    use host::disk::Directory;

    fn write(file: FileId, offset: u64, byte: u8) -> DiskOp {
        DiskOp::Write { file, offset, data: vec![Bytes::from(vec![byte; 4096])] }
    }

    #[test]
    fn a_flush_covers_only_writes_that_ended_before_it_began() {
        let mut rng = Rng::new(1);
        let mut d = Disk::new();
        let file = d.memory.clone().create("f", 8192).unwrap();
        let (w1, _) = d.submit(Tag(1), write(file, 0, 1), &mut rng).unwrap();
        d.complete(w1);
        let (w2, _) = d.submit(Tag(2), write(file, 4096, 2), &mut rng).unwrap();
        let (fl, _) = d.submit(Tag(3), DiskOp::Flush { file }, &mut rng).unwrap();
        d.complete(w2);
        d.complete(fl);
        d.power_cut(Tear::None, &mut rng);
        let now = d.memory.clone().read(file, 0, 8192).unwrap();
        assert_eq!((now[0], now[4096]), (1, 0));
    }

    #[test]
    fn overlapping_submissions_are_reported_and_errors_are_final() {
        let mut rng = Rng::new(1);
        let mut d = Disk::new();
        let file = d.memory.clone().create("f", 8192).unwrap();
        d.submit(Tag(1), write(file, 0, 1), &mut rng).unwrap();
        assert!(d.submit(Tag(2), DiskOp::Read { file, offset: 0, len: 8192 }, &mut rng).is_err());
        assert!(d.submit(Tag(1), write(file, 4096, 1), &mut rng).is_err());
        d.failing = true;
        let (n, _) = d.submit(Tag(3), write(file, 4096, 3), &mut rng).unwrap();
        assert!(matches!(d.complete(n), Some((Tag(3), DiskDone::Failed(_)))));
        assert!(d.complete(n).is_none());
    }

    #[test]
    fn a_write_fault_affects_only_one_write() {
        let mut rng = Rng::new(1);
        let mut d = Disk::new();
        let file = d.memory.clone().create("f", 16384).unwrap();
        for (i, fault) in [WriteFault::Lost, WriteFault::Misplaced(8192)].into_iter().enumerate() {
            d.write_fault = Some((file, fault));
            for byte in [1, 2] {
                let offset = 4096 * (byte - 1);
                let (n, _) = d.submit(Tag(byte), write(file, offset, byte as u8 + 10 * i as u8), &mut rng).unwrap();
                assert!(matches!(d.complete(n), Some((_, DiskDone::Ok))));
            }
            assert_eq!(d.write_fault, None);
        }
        let now = d.memory.clone().read(file, 0, 16384).unwrap();
        assert_eq!((now[0], now[4096], now[8192]), (0, 12, 11));
    }

    #[test]
    fn power_cuts_tear_by_sector_and_writes_in_flight_may_survive() {
        let mut rng = Rng::new(5);
        let (mut torn, mut arrived) = (0, 0);
        for _ in 0..200 {
            let mut d = Disk::new();
            let file = d.memory.clone().create("f", 4096).unwrap();
            d.submit(Tag(1), write(file, 0, 1), &mut rng).unwrap();
            d.power_cut(Tear::Sectors(50), &mut rng);
            let now = d.memory.clone().read(file, 0, 4096).unwrap();
            let kept = now.chunks(512).filter(|s| s[0] == 1).count();
            assert!(now.chunks(512).all(|s| s.iter().all(|b| *b == s[0])));
            torn += usize::from((1..8).contains(&kept));
            arrived += usize::from(kept > 0);
        }
        assert!((70..130).contains(&arrived) && torn > 60, "{arrived} arrived, {torn} torn");
    }
}
