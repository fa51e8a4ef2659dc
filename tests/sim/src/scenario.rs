//! The driver for scenarios, in which a script controls exactly which messages are lost or delayed and when processes
//! fail.

use crate::actor::{AppOp, AppResult, ByteOp, HostId, SlotId};
use crate::block::Seen;
use crate::disks::Tear;
use crate::history::Loss;
use crate::network::NetConfig;
use crate::rng::Rng;
use crate::run::check_history;
use crate::system::System;
use crate::workload::Workload;
use crate::world::{Envelope, MS, S, Verdict, World};
use std::cell::Cell;
use std::rc::Rc;

/// How long a script waits for an operation.
pub const OPERATION_TIMEOUT: u64 = 60 * S;

/// How long the system must stay settled before the final checks. Newly started processes have not reported their state
/// yet, so at first it only appears settled.
const SETTLED_FOR: u64 = 2 * S;

thread_local! {
    static PRINT: Cell<bool> = const { Cell::new(false) };
}

/// Makes all drivers later created on this thread print every event.
pub fn print_traces() {
    PRINT.set(true);
}

/// Returns a sink that prints every event, if [`print_traces`] was called on this thread.
pub fn trace_printer() -> Option<crate::trace::Sink> {
    PRINT.get().then(|| Box::new(|now: u64, line: &str| println!("{:>12.6} {line}", now as f64 / 1e9)) as _)
}

/// A system on a reliable network, with the history of its application operations.
pub struct Driver<Sys: System> {
    /// The simulated world, for anything the methods below do not cover.
    pub world: World,
    /// The system under test.
    pub system: Sys,
    /// Submits and records application operations.
    pub work: Workload,
}

impl<Sys: System> Driver<Sys> {
    /// Builds and starts the system. Delays are drawn from `seed`, and no frame is lost.
    pub fn new(mut system: Sys, seed: u64) -> Driver<Sys> {
        let mut world = World::new(seed, NetConfig::RELIABLE);
        trace_printer().into_iter().for_each(|sink| world.trace.listen(sink));
        system.build(&mut world);
        for slot in world.all_slots() {
            world.start_later(slot, MS);
        }
        let work = Workload::new(system.load(), Rng::new(seed));
        Driver { world, system, work }
    }

    /// Advances simulated time by `time` nanoseconds.
    pub fn run_for(&mut self, time: u64) {
        let at = self.world.now() + time;
        while self.world.next_event().is_some_and(|t| t <= at) {
            self.world.step();
            self.work.collect(&mut self.world, &mut self.system);
        }
        self.world.run_until(at);
    }
    /// Runs until `done` returns true, for at most `limit`. `what` describes the condition in the timeout error.
    pub fn run_until(&mut self, what: &str, limit: u64, mut done: impl FnMut(&mut Self) -> bool) -> Result<(), String> {
        let at = self.world.now() + limit;
        while !done(self) {
            if self.world.next_event().is_none_or(|t| t > at) {
                return Err(format!("timed out after {} ms waiting for {what}", limit / MS));
            }
            self.world.step();
            self.work.collect(&mut self.world, &mut self.system);
        }
        Ok(())
    }

    /// Starts an operation and returns its index for [`Self::wait`].
    pub fn begin(&mut self, slot: SlotId, op: AppOp) -> Result<usize, String> {
        // Advance the clock, because operations with equal times would count as concurrent.
        self.run_for(1);
        self.work.submit(&mut self.world, slot, op).ok_or_else(|| format!("no process is running in slot {}", slot.0))
    }
    /// Waits for an operation.
    pub fn wait(&mut self, index: usize) -> Result<AppResult, String> {
        let what = format!("operation {index}: {:?}", self.work.history.records[index].op);
        self.run_until(&what, OPERATION_TIMEOUT, |s| s.work.history.records[index].end.is_some())?;
        self.result(index).ok_or(what)
    }
    /// Returns an operation's result if it has completed.
    pub fn result(&self, index: usize) -> Option<AppResult> {
        self.work.history.records[index].end.as_ref().map(|e| e.1.clone())
    }
    /// Starts writing a fresh value to one block; returns the operation and the value.
    pub fn begin_write(&mut self, slot: SlotId, file: u32, block: u32) -> Result<(usize, u64), String> {
        let value = self.work.value();
        Ok((self.begin(slot, AppOp::Write { file, block, values: vec![value], buffered: false })?, value))
    }
    /// Returns a unique value to write.
    pub fn value(&mut self) -> u64 {
        self.work.value()
    }
    /// Writes a fresh value to one block and waits; returns the value.
    pub fn write(&mut self, slot: SlotId, file: u32, block: u32) -> Result<u64, String> {
        let (index, value) = self.begin_write(slot, file, block)?;
        match self.wait(index)? {
            AppResult::Done => Ok(value),
            other => Err(format!("write of file {file} block {block}: {other:?}")),
        }
    }
    /// Reads one block and waits.
    pub fn read(&mut self, slot: SlotId, file: u32, block: u32) -> Result<Seen, String> {
        let index = self.begin(slot, AppOp::Read { file, block, count: 1 })?;
        match self.wait(index)? {
            AppResult::Blocks(b) if b.len() == 1 => Ok(b[0]),
            other => Err(format!("read of file {file} block {block}: {other:?}")),
        }
    }
    /// Performs a buffered write of a fresh value to one block and returns the value.
    pub fn buffer(&mut self, slot: SlotId, file: u32, block: u32) -> Result<u64, String> {
        let value = self.work.value();
        let index = self.begin(slot, AppOp::Write { file, block, values: vec![value], buffered: true })?;
        match self.wait(index)? {
            AppResult::Done => Ok(value),
            other => Err(format!("buffered write of file {file} block {block}: {other:?}")),
        }
    }
    /// Truncates a file and waits.
    pub fn truncate(&mut self, slot: SlotId, file: u32, blocks: u32) -> Result<(), String> {
        let index = self.begin(slot, AppOp::Truncate { file, blocks })?;
        match self.wait(index)? {
            AppResult::Done => Ok(()),
            other => Err(format!("truncation of file {file} to {blocks} blocks: {other:?}")),
        }
    }
    /// Performs a byte-level operation and waits.
    pub fn bytes(&mut self, slot: SlotId, file: u32, op: ByteOp) -> Result<AppResult, String> {
        let index = self.begin(slot, AppOp::Bytes { file, op: op.clone() })?;
        match self.wait(index)? {
            AppResult::Failed(why) => Err(format!("{op:?} of file {file}: {why}")),
            other => Ok(other),
        }
    }
    /// Flushes a file and waits.
    pub fn flush(&mut self, slot: SlotId, file: u32) -> Result<(), String> {
        let index = self.begin(slot, AppOp::Flush { file })?;
        match self.wait(index)? {
            AppResult::Done => Ok(()),
            other => Err(format!("flush of file {file}: {other:?}")),
        }
    }

    /// Cuts both directions until [`Self::heal`].
    pub fn cut(&mut self, a: SlotId, b: SlotId) {
        self.cut_one_way(a, b);
        self.cut_one_way(b, a);
    }
    /// Cuts one direction.
    pub fn cut_one_way(&mut self, from: SlotId, to: SlotId) {
        self.world.network.cut(from, to, u64::MAX);
    }
    /// Restores both directions.
    pub fn heal(&mut self, a: SlotId, b: SlotId) {
        self.world.network.heal(a, b);
        self.world.network.heal(b, a);
    }
    /// Passes all future messages through `rule`. Returns an id for [`World::remove_rule`].
    pub fn rule(&mut self, rule: impl FnMut(&Envelope<'_>) -> Verdict + 'static) -> u32 {
        self.world.add_rule(Box::new(rule))
    }
    /// Counts future messages that match `which` and that no earlier rule has intercepted. The messages are not
    /// affected.
    pub fn rule_count(&mut self, which: impl Fn(&Envelope<'_>) -> bool + 'static) -> Rc<Cell<u32>> {
        let count = Rc::new(Cell::new(0));
        let counted = Rc::clone(&count);
        self.rule(move |m| {
            counted.set(counted.get() + u32::from(which(m)));
            Verdict::Pass
        });
        count
    }
    /// Powers these hosts off simultaneously. Blocks whose replicas all lose their memory are recorded for the
    /// checkers.
    pub fn power_off(&mut self, hosts: &[HostId], tear: Tear) {
        let regions = self.system.losses(&mut self.world, hosts);
        if !regions.is_empty() {
            self.work.history.losses.push(Loss { at: self.world.now(), regions });
        }
        for host in hosts {
            self.world.power_off(*host, tear);
        }
    }

    /// Clears all faults, waits for repairs to finish, and checks the history and the final state.
    pub fn finish(mut self) -> Result<(), String> {
        self.settle_and_check()
    }
    /// Like [`Self::finish`], but leaves the world to the caller.
    pub fn settle_and_check(&mut self) -> Result<(), String> {
        self.world.clear_faults();
        self.work.refresh_all(&self.world);
        let (mut last, mut next, mut since) = (String::new(), 0, None);
        let done = self.run_until("repairs to finish", 2 * OPERATION_TIMEOUT, |s| {
            let now = s.world.now();
            if now < next {
                return false;
            }
            next = now + 50 * MS;
            // Schedule an event so that time advances even if the system is idle.
            s.world.alarm(next, 0);
            match s.system.settled(&mut s.world) {
                Ok(()) if s.work.outstanding() == 0 => now - *since.get_or_insert(now) >= SETTLED_FOR,
                Ok(()) => {
                    since = None;
                    false
                }
                Err(e) => {
                    (last, since) = (e, None);
                    false
                }
            }
        });
        if let Some(v) = self.world.violations().first() {
            return Err(v.clone());
        }
        check_history(&self.work.history).map_err(|f| format!("{}\n{}", f.reason, f.detail))?;
        done.map_err(|e| format!("{e} ({last})"))?;
        self.system.inspect(&mut self.world)
    }
}
