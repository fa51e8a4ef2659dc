//! The history of application operations in global time, and the power losses that checkers must allow for.

use crate::actor::{AppOp, AppResult, SlotId};
use crate::block::Seen;
use crate::check::register::{NEVER, RegisterOp};
use std::collections::BTreeMap;
use std::ops::Range;

/// One application operation.
#[derive(Clone, Debug)]
pub struct Record {
    /// The client that ran it.
    pub slot: SlotId,
    /// The generation of that client's slot.
    pub generation: u32,
    /// The operation.
    pub op: AppOp,
    /// When it was handed to the client.
    pub start: u64,
    /// The completion time and result, or `None` if it never completed.
    pub end: Option<(u64, AppResult)>,
}

/// A moment at which all replicas of some blocks lost their memory, so that unflushed writes to them may be lost.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Loss {
    /// The time of the loss.
    pub at: u64,
    /// The affected ranges, as (file, first block, block count).
    pub regions: Vec<(u32, u32, u32)>,
}

/// One access to a counter, under a lock or by compare-and-write. The fields are indexes into the history.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Section {
    /// The read.
    pub read: usize,
    /// The write based on that read, if any.
    pub write: Option<usize>,
    /// The flush of that write, if any.
    pub flush: Option<usize>,
}

/// A read or write of one block, by a workload that keeps a history of its own kind.
#[derive(Clone, Debug)]
pub struct Transfer {
    /// The file number.
    pub file: u32,
    /// The block, counted from the file's start.
    pub block: u32,
    /// The value that was read or written.
    pub value: u64,
    /// What is known to have happened.
    pub kind: TransferKind,
    /// The global times between which it has taken effect, if it has.
    pub time: Range<u64>,
}

/// The outcome of a [`Transfer`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum TransferKind {
    /// A read that has returned data.
    Read,
    /// A write that was acknowledged.
    Write,
    /// A write that may have taken effect. Its time ends with a fence, or never; it is empty if the fence came first.
    Attempt,
}

/// All operations of a run.
#[derive(Default)]
pub struct History {
    /// The operations, in order of submission.
    pub records: Vec<Record>,
    /// The losses, in chronological order.
    pub losses: Vec<Loss>,
    /// The counter accesses, in order of submission.
    pub sections: Vec<Section>,
    /// Maps each ended session to a time by which it had ended. It is updated whenever a lock operation completes.
    pub ended_sessions: BTreeMap<u64, u64>,
}

/// A flush: start time, end time, and whether it succeeded.
type FlushSpan = (u64, u64, bool);
/// The operations on a block, and the times at which all its replicas lost their memory.
type Register = (Vec<RegisterOp>, Vec<u64>);

impl History {
    /// Counts the operations that succeeded.
    pub fn acknowledged(&self) -> usize {
        self.records.iter().filter(|r| matches!(&r.end, Some((_, a)) if !matches!(a, AppResult::Failed(_)))).count()
    }
    /// Counts the operations matching `which` that succeeded after `from`.
    pub fn since(&self, from: u64, which: impl Fn(&Record) -> bool) -> usize {
        let succeeded = |r: &&Record| matches!(&r.end, Some((t, a)) if *t > from && !matches!(a, AppResult::Failed(_)));
        self.records.iter().filter(succeeded).filter(|r| which(r)).count()
    }

    /// Returns the times at which all replicas of a block lost their memory.
    pub fn losses_of(&self, file: u32, block: u32) -> Vec<u64> {
        let hit = |l: &&Loss| l.regions.iter().any(|(f, b, n)| *f == file && (*b..b + n).contains(&block));
        self.losses.iter().filter(hit).map(|l| l.at).collect()
    }

    /// Returns the time from which a write acknowledged at `end` must be durable: the completion of a later flush by
    /// the same client.
    ///
    /// A loss between the write and the flush is reported exactly once, by a flush that was in flight or by the first
    /// flush after the loss. If that first flush succeeds with no earlier failure, the write must therefore have
    /// survived the loss. The exception is a block truncated in between: the lost data is gone anyway, and no flush has
    /// to report it.
    fn durable_at(end: u64, flushes: &[FlushSpan], losses: &[u64], truncations: &[u64]) -> u64 {
        let loss = losses.iter().copied().find(|t| *t > end).unwrap_or(NEVER);
        let before = flushes.iter().find(|f| f.2 && f.0 >= end && f.0 < loss);
        if let Some((_, done, _)) = before {
            return *done;
        }
        match flushes.iter().find(|f| f.0 > loss || (f.1 > loss && !f.2)) {
            Some((start, done, true)) if !truncations.iter().any(|c| *c < *done && *c > loss.min(*start)) => end,
            _ => NEVER,
        }
    }
    /// Returns the start times of the truncations that removed this block.
    fn truncations_of(&self, file: u32, block: u32) -> Vec<u64> {
        let hit = |r: &&Record| matches!(r.op, AppOp::Truncate { file: f, blocks } if f == file && blocks <= block);
        self.records.iter().filter(hit).map(|r| r.start).collect()
    }

    fn add_write(
        &self,
        all: &mut BTreeMap<(u32, u32), Register>,
        at: (u32, u32),
        value: u64,
        (start, end): (u64, u64),
        mine: &[FlushSpan],
        index: usize,
    ) {
        let entry = all.entry(at).or_insert_with(|| (Vec::new(), self.losses_of(at.0, at.1)));
        let truncations = if entry.1.iter().any(|l| *l > end) { self.truncations_of(at.0, at.1) } else { Vec::new() };
        let durable = if end == NEVER { NEVER } else { Self::durable_at(end, mine, &entry.1, &truncations) };
        entry.0.push(RegisterOp { write: true, value: Seen::Value(value), start, end, durable, index });
    }
    /// Returns true if a buffered write acknowledged at `end` is known to have reached the servers: a later flush
    /// succeeded, and no flush that could have reported its loss failed before that.
    fn is_written_out(start: u64, end: u64, flushes: &[FlushSpan]) -> bool {
        match flushes.iter().find(|f| f.2 && f.0 >= end) {
            Some(good) => !flushes.iter().any(|f| !f.2 && f.1 > start && f.0 < good.1),
            None => false,
        }
    }
    /// Returns true if the read saw its own client's buffered write that is not known to have been written out. Such a
    /// read says nothing about what other clients can see.
    fn is_own_buffered_read(read: &Record, written: Option<&Record>, mine: &[FlushSpan]) -> bool {
        let Some(w) = written else { return false };
        let own = w.slot == read.slot && w.generation == read.generation;
        own && !matches!(&w.end, Some((t, AppResult::Done)) if Self::is_written_out(w.start, *t, mine))
    }

    /// Returns the operations and loss times for each (file, block). Indexes refer to `records`.
    pub fn registers(&self) -> BTreeMap<(u32, u32), Register> {
        // Keyed by (slot, generation, file).
        let mut flushes: BTreeMap<(SlotId, u32, u32), Vec<FlushSpan>> = BTreeMap::new();
        for r in &self.records {
            if let AppOp::Flush { file } = r.op {
                let (done, succeeded) = match &r.end {
                    Some((t, a)) => (*t, *a == AppResult::Done),
                    None => (NEVER, false),
                };
                flushes.entry((r.slot, r.generation, file)).or_default().push((r.start, done, succeeded));
            }
        }
        let mut buffered: BTreeMap<u64, &Record> = BTreeMap::new();
        for r in &self.records {
            if let AppOp::Write { values, buffered: true, .. } = &r.op {
                buffered.extend(values.iter().map(|v| (*v, r)));
            }
        }
        let mut all: BTreeMap<(u32, u32), Register> = BTreeMap::new();
        for (index, r) in self.records.iter().enumerate() {
            let none = Vec::new();
            let mine = r.op.file().and_then(|f| flushes.get(&(r.slot, r.generation, f))).unwrap_or(&none);
            match (&r.op, &r.end) {
                (AppOp::CompareWrite { .. }, Some((_, AppResult::Differs(_)))) => {}
                (AppOp::Write { file, block, values, .. } | AppOp::CompareWrite { file, block, values, .. }, end) => {
                    let buffered = matches!(r.op, AppOp::Write { buffered: true, .. });
                    let end = match end {
                        Some((t, AppResult::Done)) if !buffered || Self::is_written_out(r.start, *t, mine) => *t,
                        _ => NEVER,
                    };
                    for (i, value) in values.iter().enumerate() {
                        self.add_write(&mut all, (*file, block + i as u32), *value, (r.start, end), mine, index);
                    }
                }
                (AppOp::Zero { file, block, count, .. }, end) => {
                    let end = if let Some((t, AppResult::Done)) = end { *t } else { NEVER };
                    for b in *block..block + count {
                        self.add_write(&mut all, (*file, b), 0, (r.start, end), mine, index);
                    }
                }
                (AppOp::Read { file, block, .. }, Some((end, AppResult::Blocks(seen)))) => {
                    for (i, value) in seen.iter().enumerate() {
                        let at = (*file, block + i as u32);
                        let written = if let Seen::Value(v) = value { buffered.get(v).copied() } else { None };
                        if Self::is_own_buffered_read(r, written, mine) {
                            continue;
                        }
                        let entry = all.entry(at).or_insert_with(|| (Vec::new(), self.losses_of(at.0, at.1)));
                        let (value, start, end) = (*value, r.start, *end);
                        entry.0.push(RegisterOp { write: false, value, start, end, durable: NEVER, index });
                    }
                }
                _ => {}
            }
        }
        // A truncation writes zeros to every block after the new end, and is durable as soon as it commits.
        for (index, r) in self.records.iter().enumerate() {
            let AppOp::Truncate { file, blocks } = r.op else { continue };
            let end = if let Some((t, AppResult::Done)) = r.end { t } else { NEVER };
            for ((_, _), (ops, _)) in all.range_mut((file, blocks)..(file + 1, 0)) {
                ops.push(RegisterOp { write: true, value: Seen::Value(0), start: r.start, end, durable: end, index });
            }
        }
        all
    }

    /// Formats the operations on one block for a failure report.
    pub fn print(&self, file: u32, block: u32) -> String {
        let mut out = format!("history of file {file} block {block} (microseconds):\n");
        let touches = |b: u32, n: usize| (b..b + n as u32).contains(&block);
        let mut lines: Vec<(u64, String)> = self
            .losses
            .iter()
            .filter(|l| self.losses_of(file, block).contains(&l.at))
            .map(|l| (l.at, "    all replicas lost their memory".into()))
            .collect();
        for (i, r) in self.records.iter().enumerate() {
            let what = match (&r.op, &r.end) {
                (AppOp::Write { file: f, block: b, values, .. }, _) if *f == file && touches(*b, values.len()) => {
                    format!("write {}", values[(block - b) as usize])
                }
                (AppOp::CompareWrite { file: f, block: b, expected, values }, _)
                    if *f == file && touches(*b, values.len()) =>
                {
                    let i = (block - b) as usize;
                    format!("write {} if the block holds {}", values[i], expected[i])
                }
                (AppOp::Truncate { file: f, blocks }, _) if *f == file && *blocks <= block => {
                    format!("truncate to {blocks} blocks")
                }
                (AppOp::Zero { file: f, block: b, count, .. }, _) if *f == file && touches(*b, *count as usize) => {
                    "zeros".into()
                }
                (AppOp::Read { file: f, block: b, .. }, Some((_, AppResult::Blocks(seen))))
                    if *f == file && touches(*b, seen.len()) =>
                {
                    format!("read  {:?}", seen[(block - b) as usize])
                }
                (AppOp::Flush { file: f }, _) if *f == file => "flush".into(),
                _ => continue,
            };
            let end = match &r.end {
                None => "open".into(),
                Some((t, AppResult::Differs(_))) => format!("{} differs", t / 1_000),
                Some((t, AppResult::Failed(why))) => format!("{} failed: {why}", t / 1_000),
                Some((t, _)) => (t / 1_000).to_string(),
            };
            lines.push((
                r.start,
                format!("    #{i} slot {} generation {} {what}: {} to {end}", r.slot.0, r.generation, r.start / 1_000),
            ));
        }
        lines.sort();
        for (at, line) in lines {
            out.push_str(&format!("{:>12} {line}\n", at / 1_000));
        }
        out
    }
}
