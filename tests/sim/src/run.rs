//! Runs one seed: builds the system, applies a workload and faults for a simulated minute, lets it recover, and checks
//! the result.

use crate::actor::{AppOp, Role, SlotId};
use crate::check;
use crate::coverage::Coverage;
use crate::faults::{Fault, Faults};
use crate::history::{History, Record};
use crate::network::{NetConfig, NetStats};
use crate::rng::Rng;
use crate::slot::RATE_MAX;
use crate::system::System;
use crate::trace::Sink;
use crate::workload::Workload;
use crate::world::{MS, S, World};
use std::cell::Cell;
use std::collections::BTreeMap;

/// The options of a run. Durations are in simulated nanoseconds.
#[derive(Clone, Copy, Debug)]
pub struct Plan {
    /// Duration of the phase with workload and faults.
    pub fault_phase: u64,
    /// Time limit for operations to resume after the last fault.
    pub recover: u64,
    /// Time limit for all repairs to finish after the workload stops.
    pub settle: u64,
    /// Maximum clock drift in parts per million. Above [`MAX_ASSUMED_DRIFT`], reads may be stale, but all other
    /// guarantees still hold.
    pub clock_drift: u64,
    /// Inject disk corruption, including lost and misdirected writes.
    pub corruption: bool,
    /// Use production sizes, and add bursts of large operations to the workload.
    pub large: bool,
}

impl Default for Plan {
    fn default() -> Self {
        Plan {
            fault_phase: 60 * S,
            recover: 60 * S,
            settle: 120 * S,
            clock_drift: RATE_MAX,
            corruption: false,
            large: false,
        }
    }
}

/// Maximum clock drift under which all guarantees hold, in parts per million. Two clocks then differ by up to 5%.
pub const MAX_ASSUMED_DRIFT: u64 = 25_000;
/// Operations must resume within this time after the last fault, provided every chunk has enough clean replicas.
const RESUME_LIMIT: u64 = 5 * S;

/// The reason a run failed.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Failure {
    /// A one-line summary.
    pub reason: String,
    /// The relevant history or other diagnostics.
    pub detail: String,
}

/// Statistics of a run.
#[derive(Clone, Default, Debug, PartialEq, Eq)]
pub struct Stats {
    /// Operations that succeeded.
    pub acknowledged: u64,
    /// Successful writes, reads, flushes, namespace operations and lock operations, in that order.
    pub kinds: [u64; 5],
    /// Operations that failed.
    pub failed: u64,
    /// Operations that never completed.
    pub open: u64,
    /// Power losses that affected all replicas of a chunk.
    pub losses: u64,
    /// Faults by kind.
    pub faults: BTreeMap<Fault, u64>,
    /// Network frame counters.
    pub net: NetStats,
    /// Named counters of the simulator and the nodes.
    pub counts: BTreeMap<String, u64>,
    /// Simulated nanoseconds.
    pub time: u64,
    /// Time from the last fault until operations resumed, if every chunk had enough clean replicas.
    pub resumed: Option<u64>,
    /// Time from the last fault until every client had acquired a lock, if no dead client held one.
    pub locked: Option<u64>,
    /// The run ended with a chunk that cannot recover without an operator accepting data loss.
    pub needs_operator: bool,
    /// Stale reads that were excused by excessive clock drift.
    pub stale: u64,
    /// Coverage counters.
    pub coverage: Coverage,
}

/// The result of a run.
#[derive(Clone, Debug)]
pub struct Outcome {
    /// The seed of the run.
    pub seed: u64,
    /// The failure, or `None` if the run passed.
    pub failure: Option<Failure>,
    /// Statistics of the run.
    pub stats: Stats,
    /// Hash of all events in the run.
    pub hash: u64,
}

const ALARM_FAULT: u64 = 0;
const ALARM_PHASE: u64 = 1;
const ALARM_SLOT: u64 = 16;

struct Run<'a> {
    world: World,
    system: &'a mut dyn System,
    work: Workload,
    faults: Faults,
    faults_ended: bool,
    /// When the faults ended.
    faults_ended_at: u64,
    resumed: Option<u64>,
    locked: Option<u64>,
    needs_operator: bool,
    stale: Cell<u64>,
    clock_drift: u64,
}

/// Runs one seed. `listen` receives the trace lines.
pub fn run(seed: u64, system: &mut dyn System, plan: Plan, listen: Option<Sink>) -> Outcome {
    let mut rng = Rng::new(seed);
    let config = NetConfig::draw(&mut rng.fork(1));
    marks::take_counts();
    let mut world = World::new(rng.fork(2).next(), config);
    world.rate_max = plan.clock_drift;
    if let Some(sink) = listen {
        world.trace.listen(sink);
    }
    system.build(&mut world);
    let work = Workload::new(system.load(), rng.fork(3));
    let faults = Faults::new(rng.fork(4), plan.corruption);
    let clock_drift = plan.clock_drift;
    let (resumed, locked, needs_operator, stale) = (None, None, false, Cell::new(0));
    let mut run = Run {
        world,
        system,
        work,
        faults,
        faults_ended: false,
        faults_ended_at: 0,
        resumed,
        locked,
        needs_operator,
        stale,
        clock_drift,
    };
    let failure = run.run_phases(plan).err();
    Outcome { seed, failure, stats: run.stats(), hash: run.world.trace.value() }
}

fn failure(reason: impl Into<String>) -> Failure {
    Failure { reason: reason.into(), detail: String::new() }
}

impl Run<'_> {
    fn run_phases(&mut self, plan: Plan) -> Result<(), Failure> {
        for slot in self.world.all_slots() {
            self.world.start_later(slot, MS);
        }
        for slot in self.world.slots_of(Role::Client) {
            self.world.alarm(MS, ALARM_SLOT + slot.0 as u64);
        }
        self.world.alarm(2 * S, ALARM_FAULT);
        self.until(plan.fault_phase, |_| false)?;

        self.faults_ended = true;
        self.world.note(|| "FAULTS ENDED".into());
        self.world.clear_faults();
        let from = self.world.now();
        self.faults_ended_at = from;
        self.work.eager = true;
        // The tight limit applies only if no chunk lacks clean replicas and no dead client holds a lock. Otherwise
        // recovery has to wait for a server or a timeout.
        let available = self.system.is_available(&mut self.world);
        let owners_alive = self.system.are_lock_owners_alive(&mut self.world);
        if !self.until(from + plan.recover, |run| run.has_io_resumed(from))? {
            self.check()?;
            // If recovery needs an operator, a stall violates no guarantee.
            self.needs_operator = self.system.needs_operator(&mut self.world);
            if self.needs_operator {
                return Ok(());
            }
            return Err(self.stalled("operations did not resume after the last fault", plan.recover));
        }
        let took = self.world.now() - from;
        self.resumed = available.then_some(took);
        // Report a slow recovery only at the end, because any other failure is more important.
        let mut late = None;
        if available && took > RESUME_LIMIT {
            let ms = took / MS;
            let what = format!("every chunk had enough clean replicas, but operations resumed only after {ms} ms");
            late = Some(self.stalled(&what, RESUME_LIMIT));
        }
        if !self.until(from + plan.recover, |run| run.has_locking_resumed(from))? {
            self.check()?;
            return Err(self.stalled("locks were not granted after the last fault", plan.recover));
        }
        let took = self.world.now() - from;
        if available && owners_alive && took > RESUME_LIMIT && late.is_none() {
            let what = format!("no dead client held a lock, but locks were granted only after {} ms", took / MS);
            late = Some(self.stalled(&what, RESUME_LIMIT));
        }
        self.locked = (available && owners_alive).then_some(took);
        self.work.quiet = true;
        self.world.note(|| "WORKLOAD STOPPED".into());
        let from = self.world.now();
        if !self.until(from + plan.settle, |run| run.work.outstanding() == 0)? {
            self.check()?;
            return Err(self.stalled("an operation did not complete", plan.settle));
        }
        self.check()?;
        let mut last = String::new();
        let settled = self.until(from + plan.settle, |run| match run.system.settled(&mut run.world) {
            Ok(()) => true,
            Err(what) => {
                last = what;
                false
            }
        })?;
        if !settled {
            return Err(self.stalled(&format!("not settled: {last}"), plan.settle));
        }
        self.system.inspect(&mut self.world).map_err(failure)?;
        late.map_or(Ok(()), Err)
    }

    /// Runs until `done` returns true or time reaches `at`, and returns whether `done` was reached. `done` is polled
    /// every 50 ms.
    fn until(&mut self, at: u64, mut done: impl FnMut(&mut Self) -> bool) -> Result<bool, Failure> {
        self.world.alarm(self.world.now() + 50 * MS, ALARM_PHASE);
        while self.world.next_event().is_some_and(|t| t <= at) {
            let alarm = self.world.step();
            self.work.collect(&mut self.world, self.system);
            if let Some(v) = self.world.violations().first() {
                return Err(failure(v.clone()));
            }
            match alarm {
                None => {}
                Some(ALARM_FAULT) if self.faults_ended => {}
                Some(ALARM_FAULT) => {
                    let next = self.faults.inject_next(&mut self.world, self.system, &mut self.work.history);
                    self.world.alarm(next, ALARM_FAULT);
                }
                Some(ALARM_PHASE) => {
                    self.work.refresh_all(&self.world);
                    if done(self) {
                        return Ok(true);
                    }
                    self.world.alarm(self.world.now() + 50 * MS, ALARM_PHASE);
                }
                Some(slot) => {
                    let next = self.work.turn(&mut self.world, SlotId((slot - ALARM_SLOT) as usize));
                    self.world.alarm(next, slot);
                }
            }
        }
        Ok(false)
    }

    fn has_io_resumed(&self, from: u64) -> bool {
        self.world.slots_of(Role::Client).into_iter().all(|slot| self.work.has_io_resumed(slot, from))
    }

    fn has_locking_resumed(&self, from: u64) -> bool {
        self.world.slots_of(Role::Client).into_iter().all(|slot| self.work.has_locking_resumed(slot, from))
    }

    fn stalled(&mut self, what: &str, limit: u64) -> Failure {
        let mut detail = String::new();
        if let Some(Record { slot, generation, op, start, .. }) = self.work.oldest() {
            detail = format!(
                "oldest pending operation: slot {} generation {generation} {op:?} since {} us\n",
                slot.0,
                start / 1_000
            );
        }
        if let Err(left) = self.system.settled(&mut self.world) {
            detail.push_str(&format!("outstanding repair: {left}\n"));
        }
        Failure { reason: format!("stall: {what} (within {} s)", limit / S), detail }
    }

    fn check(&self) -> Result<(), Failure> {
        if self.clock_drift <= MAX_ASSUMED_DRIFT {
            return check_history(&self.work.history);
        }
        let before = if self.faults_ended { self.faults_ended_at } else { u64::MAX };
        self.stale.set(check_history_allowing_stale_reads(&self.work.history, before)?);
        Ok(())
    }

    fn stats(&self) -> Stats {
        let h = &self.work.history;
        let kind = |which: fn(&AppOp) -> bool| h.since(0, |r| which(&r.op)) as u64;
        let ended = h.records.iter().filter(|r| r.end.is_some()).count() as u64;
        let acknowledged = h.acknowledged() as u64;
        Stats {
            acknowledged,
            kinds: [
                kind(|o| matches!(o, AppOp::Write { .. })),
                kind(|o| matches!(o, AppOp::Read { .. })),
                kind(|o| matches!(o, AppOp::Flush { .. })),
                kind(|o| matches!(o, AppOp::Name(_))),
                kind(|o| matches!(o, AppOp::Lock { .. })),
            ],
            failed: ended - acknowledged,
            open: h.records.len() as u64 - ended,
            losses: h.losses.len() as u64,
            faults: self.faults.counts.clone(),
            net: self.world.network.stats,
            counts: self.world.counts.clone(),
            time: self.world.now(),
            resumed: self.resumed,
            needs_operator: self.needs_operator,
            locked: self.locked,
            stale: self.stale.get(),
            coverage: {
                let mut c = self.world.coverage.clone();
                c.collect_points();
                c
            },
        }
    }
}

fn anomaly(history: &History, (file, block): (u32, u32), a: &check::register::Anomaly) -> Failure {
    let reason = format!("file {file} block {block}: {} (operations {:?})", a.text, a.indexes);
    Failure { reason, detail: history.print(file, block) }
}

/// Checks the history: each block is linearizable, namespace operations ran exactly once, locks are exclusive, and no
/// counter update is lost.
pub fn check_history(history: &History) -> Result<(), Failure> {
    for (at, (ops, losses)) in history.registers() {
        check::register::check(&ops, &losses).map_err(|a| anomaly(history, at, &a))?;
    }
    check_locks(history, true)?;
    check_namespace(history)
}

/// Like [`check_history`], but reads that began before `before` may be stale. Returns the number of stale reads.
pub fn check_history_allowing_stale_reads(history: &History, before: u64) -> Result<u64, Failure> {
    let mut stale = 0;
    for (at, (ops, losses)) in history.registers() {
        let slot = |index: usize| history.records[index].slot;
        stale += check::stale::check(ops, &losses, before, slot).map_err(|a| anomaly(history, at, &a))?;
    }
    check_locks(history, false)?;
    check_namespace(history)?;
    Ok(stale)
}

/// Checks that locks are exclusive and that no counter update is lost. Unless `strict`, plain reads may be stale.
fn check_locks(history: &History, strict: bool) -> Result<(), Failure> {
    let file = |i: &usize| history.records[*i].op.file().unwrap_or_default();
    check::exclusion::check(&history.records, &history.ended_sessions).map_err(|(indexes, text)| Failure {
        detail: indexes.last().map_or(String::new(), |i| check::exclusion::print(&history.records, file(i), *i)),
        reason: format!("locks: {text} (operations {indexes:?})"),
    })?;
    check::counters::check(history, strict).map_err(|(indexes, text)| Failure {
        detail: indexes.last().map_or(String::new(), |i| check::exclusion::print(&history.records, file(i), *i)),
        reason: format!("counter: {text} (operations {indexes:?})"),
    })
}

fn check_namespace(history: &History) -> Result<(), Failure> {
    check::names::check(history)
        .map_err(|(index, text)| Failure { reason: format!("names: operation {index}: {text}"), detail: String::new() })
}
