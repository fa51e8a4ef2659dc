//! The random workload. Every client reads, writes, flushes and changes the namespace, and all operations are recorded
//! in the history.

use crate::actor::{AppOp, AppResult, NameOp, NameResult, Role, SlotId};
use crate::history::{History, Record};
use crate::lock_op::{LockOp, LockResult};
use crate::lock_workload::LockWorkload;
use crate::rng::Rng;
use crate::system::{Load, System};
use crate::world::{Finished, MS, World};
use std::collections::BTreeMap;

/// Directories shared by all clients, which use them one operation at a time. Every other directory belongs to one
/// client.
const SHARED: std::ops::Range<u32> = 1000..1002;

/// Mean time between two bursts of a client, in nanoseconds.
const BURST_INTERVAL: u64 = 15_000 * MS;

/// Number of reads and of writes that each client must complete after the last fault.
const MIN_OPS_AFTER_FAULTS: usize = 5;

#[derive(Default)]
struct Application {
    generation: u32,
    /// Maps the tickets of pending operations to their history indexes.
    open: BTreeMap<u64, usize>,
    /// The file that most operations currently target, counted from the first.
    focus: u32,
    /// The directory of the pending namespace operation, if any.
    naming: Option<u32>,
}

/// Generates and records the application operations of a run.
pub struct Workload {
    rng: Rng,
    load: Load,
    /// Maximum pending operations per client.
    depth: u64,
    /// Longest pause between two operations of a client, nanoseconds.
    pause: u64,
    /// Percentages of writes, flushes and namespace operations. The remainder are reads.
    mix: (u64, u64, u64),
    /// Percentage of writes that are truncations or zero writes. `buffered` is the percentage of the others that are
    /// buffered.
    truncate_percent: u64,
    buffered: u64,
    /// A separate generator for choosing namespace operations.
    name_rng: Rng,
    apps: BTreeMap<SlotId, Application>,
    locks: Option<LockWorkload>,
    next_value: u64,
    next_ticket: u64,
    /// Stop submitting new operations.
    pub quiet: bool,
    /// Lock-using applications do nothing but update locked counters, without pausing.
    pub eager: bool,
    /// The recorded history.
    pub history: History,
}

impl Workload {
    /// Creates a workload with randomly drawn parameters.
    pub fn new(load: Load, mut rng: Rng) -> Workload {
        let depth = 1 + rng.skewed(7);
        let names = if load.names { rng.range(2, 10) } else { 0 };
        let mix = (rng.range(25, 60), rng.range(1, 8), names);
        // Use a separate generator so that the rest of the run does not depend on these draws.
        let mut more = rng.fork(17);
        let truncate_percent = if load.truncations { more.below(3) * 6 } else { 0 };
        let buffered = if load.truncations && more.percent(50) { more.range(20, 80) } else { 0 };
        let lockers = load.counter_file.map(|file| LockWorkload::new(file, more.fork(19)));
        Workload {
            depth,
            pause: rng.range(20, 60) * MS * u64::from(load.clients.max(2)) / 2,
            name_rng: rng.clone().fork(18),
            mix,
            truncate_percent,
            buffered,
            load,
            rng,
            apps: BTreeMap::new(),
            locks: lockers,
            next_value: 0,
            next_ticket: 0,
            quiet: false,
            eager: false,
            history: History::default(),
        }
    }

    /// Counts the operations that can still complete, which excludes those of dead clients.
    pub fn outstanding(&self) -> usize {
        let lockers = self.locks.as_ref().map_or(0, LockWorkload::active);
        self.apps.values().map(|a| a.open.len()).sum::<usize>() + lockers
    }
    /// Returns the oldest pending operation, for failure reports.
    pub fn oldest(&self) -> Option<&Record> {
        let first = self.apps.values().filter_map(|a| a.open.values().next()).min()?;
        self.history.records.get(*first)
    }

    /// Returns true if this client has completed enough reads and writes that began after `from`.
    pub fn has_io_resumed(&self, slot: SlotId, from: u64) -> bool {
        let enough = |which: fn(&AppOp) -> bool| {
            let is_data = |r: &Record| r.op.file().is_some_and(|file| self.load.files.contains(&file));
            let counts = |r: &Record| r.slot == slot && r.start > from && which(&r.op) && is_data(r);
            self.history.since(from, counts) >= MIN_OPS_AFTER_FAULTS
        };
        enough(|o| matches!(o, AppOp::Write { .. })) && enough(|o| matches!(o, AppOp::Read { .. }))
    }

    /// Returns true if this client has acquired a lock that it requested after `from`, or if the workload has no locks.
    pub fn has_locking_resumed(&self, slot: SlotId, from: u64) -> bool {
        let is_granted = |r: &Record| {
            let held = matches!(r.end, Some((_, AppResult::Lock(LockResult::Held { .. }))));
            held && r.slot == slot && matches!(r.op, AppOp::Lock { op: LockOp::Set { wait: true, .. }, .. })
        };
        let after = self.history.records.partition_point(|r| r.start <= from);
        self.locks.is_none() || self.history.records[after..].iter().any(is_granted)
    }

    /// Makes the pauses between operations longer, to leave time for other workloads.
    pub fn slow_down(&mut self, factor: u64) {
        self.pause *= factor;
    }

    /// Returns a value that has not been written before.
    pub fn value(&mut self) -> u64 {
        self.next_value += 1;
        self.next_value
    }

    /// Submits an operation to a client and records it. Returns `None` if the client is not running.
    pub fn submit(&mut self, world: &mut World, slot: SlotId, op: AppOp) -> Option<usize> {
        self.next_ticket += 1;
        let ticket = self.next_ticket;
        let generation = world.slot(slot).generation;
        if !world.submit(slot, ticket, op.clone()) {
            return None;
        }
        let app = self.apps.entry(slot).or_default();
        if app.generation != generation {
            // Operations left pending by an earlier process never complete.
            *app = Application { generation, ..Application::default() };
        }
        if let AppOp::Name(op) = op {
            app.naming = Some(op.dir().unwrap_or(slot.0 as u32));
        }
        app.open.insert(ticket, self.history.records.len());
        self.history.records.push(Record { slot, generation, op, start: world.now(), end: None });
        Some(self.history.records.len() - 1)
    }

    /// Records the completion of an operation.
    pub fn finished(&mut self, now: u64, f: Finished) {
        let Some(app) = self.apps.get_mut(&f.slot).filter(|a| a.generation == f.generation) else { return };
        let Some(index) = app.open.remove(&f.ticket) else { return };
        let r = &mut self.history.records[index];
        if matches!(r.op, AppOp::Name(_)) {
            app.naming = None;
        }
        r.end = Some((now, f.answer));
    }
    /// Records all completed operations.
    pub fn collect(&mut self, world: &mut World, system: &mut dyn System) {
        let mut locks = false;
        for f in world.take_finished() {
            locks |= matches!(f.answer, AppResult::Lock(_));
            self.finished(world.now(), f);
        }
        if locks {
            for session in system.take_ended_sessions() {
                self.history.ended_sessions.entry(session).or_insert(world.now());
            }
        }
    }

    /// Discards the pending operations of a client that has died or restarted.
    fn refresh(&mut self, world: &World, slot: SlotId) {
        let generation = world.slot(slot).generation;
        let up = world.is_up(slot);
        if let Some(app) = self.apps.get_mut(&slot)
            && (app.generation != generation || !up)
        {
            app.open.clear();
            app.naming = None;
        }
    }
    /// Discards the pending operations of all dead clients.
    pub fn refresh_all(&mut self, world: &World) {
        for slot in world.slots_of(Role::Client) {
            self.refresh(world, slot);
        }
    }

    /// Runs one client's turn, which may start an operation. Returns the time of its next turn.
    pub fn turn(&mut self, world: &mut World, slot: SlotId) -> u64 {
        // Shorten the pauses while recovery time is measured, so that the workload's own delays do not count.
        let pause = MS + self.rng.below(if self.eager && !self.quiet { self.pause.min(10 * MS) } else { self.pause });
        self.refresh(world, slot);
        let mut lockers = self.locks.take();
        if let Some(p) = &mut lockers {
            p.turn(self, world, slot);
        }
        let theirs = lockers.as_ref().map_or(0, |p| p.busy(slot));
        self.locks = lockers;
        let open = self.apps.get(&slot).map_or(0, |a| a.open.len().saturating_sub(theirs) as u64);
        if !self.quiet && open < self.depth && world.is_up(slot) {
            let op = self.choose(slot);
            if let Some(op) = op {
                self.submit(world, slot, op);
            }
        }
        if !self.quiet && !self.load.bulk.is_empty() && self.rng.below(BURST_INTERVAL) < pause {
            self.burst(world, slot);
        }
        world.now() + pause
    }

    /// Submits a deep queue of large operations at once. Most are adjacent, as in a sequential transfer.
    fn burst(&mut self, world: &mut World, slot: SlotId) {
        // A client that is still stuck with its last burst only adds memory use.
        if self.apps.get(&slot).is_some_and(|a| a.open.len() as u64 > self.depth) {
            return;
        }
        let (reads, buffered) = (self.rng.percent(25), self.rng.percent(30));
        let mut index = self.rng.below(self.load.bulk.len() as u64) as usize;
        for _ in 0..self.rng.range(2, 9) {
            let (block, count) = self.load.bulk[index % self.load.bulk.len()];
            index += if self.rng.percent(85) { 1 } else { 1 + self.rng.below(16) as usize };
            let op = match reads {
                true => AppOp::Read { file: 0, block, count },
                false => AppOp::Write { file: 0, block, values: (0..count).map(|_| self.value()).collect(), buffered },
            };
            self.submit(world, slot, op);
        }
    }

    fn choose(&mut self, slot: SlotId) -> Option<AppOp> {
        let refocus = self.rng.percent(3);
        let fresh = self.rng.below(self.load.files.len() as u64) as u32;
        let naming = {
            let app = self.apps.entry(slot).or_default();
            if refocus {
                app.focus = fresh;
            }
            app.naming.is_some()
        };
        let file = self.load.files.start + if self.rng.percent(80) { self.apps[&slot].focus } else { fresh };
        let (first, length) = *self.rng.pick(&self.load.ranges)?;
        let whole = length >= 16 && self.rng.percent(30);
        let count = if whole { length } else { 1 + self.rng.below(u64::from(length.min(4))) as u32 };
        let block = first + self.rng.below(u64::from(length - count + 1)) as u32;
        let dice = self.rng.below(100);
        let (w, f, n) = self.mix;
        let cut = self.truncate_percent > 0 && self.rng.below(100) < self.truncate_percent;
        let buffered = self.buffered > 0 && self.rng.below(100) < self.buffered;
        Some(if dice < w && cut {
            self.truncate_or_zero(file, block, count)
        } else if dice < w {
            AppOp::Write { file, block, values: (0..count).map(|_| self.value()).collect(), buffered }
        } else if dice < w + f {
            if self.rng.percent(20) { AppOp::Close { file } } else { AppOp::Flush { file } }
        } else if dice < w + f + n && !naming {
            AppOp::Name(self.name_op(slot.0 as u32)?)
        } else {
            AppOp::Read { file, block, count }
        })
    }
    fn truncate_or_zero(&mut self, file: u32, block: u32, count: u32) -> AppOp {
        match self.rng.below(3) {
            0 => AppOp::Zero { file, block, count, discard: self.rng.percent(50) },
            _ => AppOp::Truncate { file, blocks: if self.rng.percent(15) { 0 } else { block + count - 1 } },
        }
    }
    /// Picks an operation in the client's own directory or a shared one. Returns `None` if the shared directory is in
    /// use.
    fn name_op(&mut self, own: u32) -> Option<NameOp> {
        if !self.name_rng.percent(50) {
            return Some(self.name_op_in(own));
        }
        let dir = SHARED.start + self.name_rng.below(SHARED.len() as u64) as u32;
        if self.apps.values().any(|a| a.naming == Some(dir)) {
            return None;
        }
        // Use few names and many lookups, so that clients often change what others have cached.
        let name = self.name_rng.below(2) as u32;
        Some(match self.name_rng.below(10) {
            0..2 => NameOp::Create { dir, name },
            2 => NameOp::Remove { dir, name },
            3 => NameOp::Replace { dir, name, to: 1 - name },
            4 => NameOp::Exchange { dir, name, to: 1 - name },
            _ => NameOp::Lookup { dir, name },
        })
    }
    fn name_op_in(&mut self, dir: u32) -> NameOp {
        let name = self.rng.below(6) as u32;
        match self.rng.below(10) {
            0..4 => NameOp::Create { dir, name },
            4..6 => NameOp::Remove { dir, name },
            6..8 => {
                let to = (name + 1 + self.rng.below(5) as u32) % 6;
                match self.name_rng.below(4) {
                    0 | 1 => NameOp::Rename { dir, name, to },
                    2 => NameOp::Replace { dir, name, to },
                    _ => NameOp::Exchange { dir, name, to },
                }
            }
            _ if self.name_rng.percent(20) => NameOp::Tmp { dir },
            _ => NameOp::Lookup { dir, name },
        }
    }
}

/// Returns true if the application sees this result as a success.
pub fn is_success(answer: &AppResult) -> bool {
    !matches!(answer, AppResult::Failed(_) | AppResult::Name(NameResult::Exists | NameResult::Missing))
}
