//! The lock workload. Simulated applications on every client update counters under byte-range locks or by
//! compare-and-write, and also acquire, convert, test and release conflicting locks at random.

use crate::actor::{AppOp, AppResult, SlotId};
use crate::block::Seen;
use crate::history::Section;
use crate::lock_op::{LockOp, LockResult};
use crate::rng::Rng;
use crate::workload::Workload;
use crate::world::{MS, World};
use wire::locks::{LockFamily, LockKind, TO_END};

/// Number of lock-protected counters. Each has its own block, after the [`CAS_COUNTERS`], and its own guard byte.
const LOCKED_COUNTERS: u32 = 2;
/// Number of counters updated by compare-and-write, without a lock.
const CAS_COUNTERS: u32 = 2;
/// Blocks of the file that hold counters.
pub const BLOCKS: u32 = CAS_COUNTERS + LOCKED_COUNTERS;
/// The guard byte of the first counter. Ranges locked for a counter lie between [`FIRST`] and [`END`].
const GUARD: u64 = 8;
const FIRST: u64 = 4;
const END: u64 = 16;
/// Random lock operations use only the bytes below this offset.
const RANDOM_LOCKS_END: u64 = 4;

/// One access to a counter.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct CounterAccess {
    counter: u32,
    start: u64,
    end: u64,
    /// The access updates the counter.
    writes: bool,
    waits: bool,
    /// Index of its [`Section`] in the history, once the read is submitted.
    section: usize,
}

/// The next step of an application.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Next {
    Idle,
    /// Lock a range that includes the counter's guard byte.
    Lock(CounterAccess),
    /// Unlock a part of that range that is not needed.
    Trim(CounterAccess),
    Read(CounterAccess),
    Write(CounterAccess),
    /// Read a counter without a lock, to be followed by a compare-and-write.
    Peek(CounterAccess),
    Compare(CounterAccess, u64),
    Flush(CounterAccess),
    /// Perform this many more random lock operations of one family.
    RandomLocks(LockFamily, u32),
    /// Release all locks of the family.
    UnlockAll(LockFamily),
    Close,
}

/// One simulated application.
struct LockingApp {
    owner: u64,
    generation: u32,
    next: Next,
    /// The history index of its pending operation.
    busy: Option<usize>,
    /// When to cancel the current wait, or `u64::MAX` for never.
    cancel_at: u64,
}

/// All lock-using applications of a run.
pub struct LockWorkload {
    rng: Rng,
    file: u32,
    /// Probability in percent that an idle application starts something in a turn.
    start_percent: u32,
    all: Vec<(SlotId, Vec<LockingApp>)>,
}

impl LockWorkload {
    /// Creates a workload that locks `file`.
    pub fn new(file: u32, mut rng: Rng) -> LockWorkload {
        LockWorkload { file, start_percent: rng.range(1, 3) as u32, rng, all: Vec::new() }
    }
    /// Counts the applications on a client that have a pending operation.
    pub fn busy(&self, slot: SlotId) -> usize {
        let of = self.all.iter().find(|(s, _)| *s == slot);
        of.map_or(0, |(_, p)| p.iter().filter(|p| p.busy.is_some()).count())
    }
    /// Counts the applications that are not idle.
    pub fn active(&self) -> usize {
        self.all.iter().flat_map(|(_, p)| p).filter(|p| p.next != Next::Idle || p.busy.is_some()).count()
    }

    /// Advances each application on one client, if it can proceed.
    pub fn turn(&mut self, work: &mut Workload, world: &mut World, slot: SlotId) {
        let generation = world.slot(slot).generation;
        if !self.all.iter().any(|(s, _)| *s == slot) {
            let program = |owner| LockingApp { owner, generation, next: Next::Idle, busy: None, cancel_at: u64::MAX };
            self.all.push((slot, (1..=2).map(program).collect()));
        }
        let mut all = std::mem::take(&mut self.all);
        for (_, programs) in all.iter_mut().filter(|(s, _)| *s == slot) {
            for p in programs {
                if p.generation != generation || !world.is_up(slot) {
                    *p = LockingApp { owner: p.owner, generation, next: Next::Idle, busy: None, cancel_at: u64::MAX };
                }
                if world.is_up(slot) {
                    self.advance(p, work, world, slot);
                }
            }
        }
        self.all = all;
    }

    fn advance(&mut self, p: &mut LockingApp, work: &mut Workload, world: &mut World, slot: SlotId) {
        if let Some(index) = p.busy {
            let Some((_, answer)) = work.history.records[index].end.clone() else {
                if p.cancel_at <= world.now() {
                    p.cancel_at = u64::MAX;
                    work.submit(world, slot, AppOp::Lock { file: self.file, owner: p.owner, op: LockOp::Cancel });
                }
                return;
            };
            p.busy = None;
            p.cancel_at = u64::MAX;
            p.next = self.after(p.next, &answer);
        }
        if let (Next::Idle, false) = (p.next, work.quiet) {
            p.next = self.begin(work.eager);
        }
        if let (Next::RandomLocks(family, _), true) = (p.next, work.quiet) {
            p.next = Next::UnlockAll(family);
        }
        let Some(op) = self.operation(p, work, world.now()) else { return };
        p.busy = work.submit(world, slot, op);
        match (&mut p.next, p.busy) {
            (Next::Read(access) | Next::Peek(access), Some(read)) => {
                access.section = work.history.sections.len();
                work.history.sections.push(Section { read, write: None, flush: None });
            }
            (Next::Write(access) | Next::Compare(access, _), Some(i)) => {
                work.history.sections[access.section].write = Some(i)
            }
            (Next::Flush(access), Some(i)) => work.history.sections[access.section].flush = Some(i),
            _ => {}
        }
    }

    fn begin(&mut self, eager: bool) -> Next {
        if !eager && !self.rng.percent(self.start_percent) {
            return Next::Idle;
        }
        let dice = if eager { 0 } else { self.rng.below(100) };
        match dice {
            45..65 => {
                let counter = self.rng.below(u64::from(CAS_COUNTERS)) as u32;
                Next::Peek(CounterAccess { counter, start: 0, end: 0, writes: true, waits: false, section: 0 })
            }
            0..45 => {
                let counter = self.rng.below(u64::from(LOCKED_COUNTERS)) as u32;
                let guard = GUARD + u64::from(counter);
                let (start, end) = (self.rng.range(FIRST, guard + 1), self.rng.range(guard + 1, END + 1));
                let (writes, waits) = (eager || self.rng.percent(75), eager || self.rng.percent(85));
                Next::Lock(CounterAccess { counter, start, end, writes, waits, section: 0 })
            }
            65..88 => Next::RandomLocks(LockFamily::Bytes, 2 + self.rng.below(3) as u32),
            _ => Next::RandomLocks(LockFamily::Whole, 1 + self.rng.below(3) as u32),
        }
    }

    /// Returns the step that follows `at`, given its result.
    fn after(&mut self, at: Next, answer: &AppResult) -> Next {
        let failed = matches!(answer, AppResult::Failed(_));
        match (at, answer) {
            (Next::Close, _) => Next::Idle,
            // After an error its locks may be lost, so the application closes the file.
            _ if failed => Next::Close,
            (Next::Lock(access), AppResult::Lock(LockResult::Held { .. })) if self.rng.percent(30) => {
                Next::Trim(access)
            }
            (Next::Lock(access), AppResult::Lock(LockResult::Held { .. })) | (Next::Trim(access), _) => {
                Next::Read(access)
            }
            (Next::Read(access), AppResult::Blocks(_)) if access.writes => Next::Write(access),
            (Next::Peek(access), AppResult::Blocks(seen)) => match seen[..] {
                [Seen::Value(v)] => Next::Compare(access, v),
                _ => Next::Idle,
            },
            (Next::Compare(access, _), AppResult::Done) if self.rng.percent(30) => Next::Flush(access),
            (Next::Compare(access, _), _) if self.rng.percent(60) => Next::Peek(access),
            (Next::Compare(..), _) => Next::Idle,
            (Next::Write(access), AppResult::Done) if self.rng.percent(40) => Next::Flush(access),
            (Next::RandomLocks(family, 0), _)
            | (Next::RandomLocks(family, _), AppResult::Lock(LockResult::Deadlock)) => Next::UnlockAll(family),
            (Next::RandomLocks(family, n), _) => Next::RandomLocks(family, n - 1),
            (Next::UnlockAll(_) | Next::Idle, _) => Next::Idle,
            _ if self.rng.percent(30) => Next::Close,
            _ => Next::UnlockAll(LockFamily::Bytes),
        }
    }

    fn operation(&mut self, p: &mut LockingApp, work: &mut Workload, now: u64) -> Option<AppOp> {
        let rng = &mut self.rng;
        let file = self.file;
        let op = match p.next {
            Next::Idle => return None,
            Next::Lock(access) => {
                let kind = if access.writes { LockKind::Write } else { LockKind::Read };
                if access.waits && rng.percent(15) {
                    p.cancel_at = now + rng.range(20 * MS, 600 * MS);
                }
                LockOp::Set {
                    family: LockFamily::Bytes,
                    kind,
                    start: access.start,
                    end: access.end,
                    wait: access.waits,
                }
            }
            Next::Trim(access) => {
                let guard = GUARD + u64::from(access.counter);
                let parts = [(access.start, guard), (guard + 1, access.end)];
                let sides: Vec<(u64, u64)> = parts.into_iter().filter(|(a, b)| a < b).collect();
                let (from, to) = rng.pick(&sides).copied().unwrap_or((END, END + 1));
                let start = rng.range(from, to);
                let end = rng.range(start + 1, to + 1);
                LockOp::Clear { family: LockFamily::Bytes, start, end }
            }
            Next::Read(access) => return Some(AppOp::Read { file, block: CAS_COUNTERS + access.counter, count: 1 }),
            Next::Peek(access) => return Some(AppOp::Read { file, block: access.counter, count: 1 }),
            Next::Compare(access, v) => {
                let (expected, values) = (vec![v], vec![work.value()]);
                return Some(AppOp::CompareWrite { file, block: access.counter, expected, values });
            }
            Next::Write(access) => {
                let values = vec![work.value()];
                return Some(AppOp::Write {
                    file,
                    block: CAS_COUNTERS + access.counter,
                    values,
                    buffered: rng.percent(25),
                });
            }
            Next::Flush(_) => return Some(AppOp::Flush { file }),
            Next::RandomLocks(family, _) => {
                let kind = if rng.percent(50) { LockKind::Read } else { LockKind::Write };
                let start = if family == LockFamily::Bytes { rng.below(RANDOM_LOCKS_END) } else { 0 };
                let end = if family == LockFamily::Bytes { rng.range(start + 1, RANDOM_LOCKS_END + 1) } else { TO_END };
                match rng.below(10) {
                    0 => LockOp::Test { family, kind, start, end },
                    1..3 => LockOp::Clear { family, start, end },
                    n => {
                        let wait = n < 8;
                        // Deadlocks among whole-file locks are not detected, so such waits always get a timeout.
                        if wait && (family == LockFamily::Whole || rng.percent(30)) {
                            p.cancel_at = now + rng.range(20 * MS, 600 * MS);
                        }
                        LockOp::Set { family, kind, start, end, wait }
                    }
                }
            }
            Next::UnlockAll(family) => LockOp::Clear { family, start: 0, end: TO_END },
            Next::Close => LockOp::Close,
        };
        Some(AppOp::Lock { file, owner: p.owner, op })
    }
}
