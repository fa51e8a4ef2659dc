//! Crash-consistency testing: random histories run on a simulated disk, which is crashed around every flush and at
//! random points. Each crash image is opened and compared with what had been reported durable.

use crate::block::Identity;
use crate::log::{Append, Done, Log, SnapshotPurpose, Ticket};
use crate::record::{Base, HardState, LogEntry};
use crate::recover::{OpenOptions, Recovered, format, open};
use crate::rules::LogRules;
use crate::snapshot::{Snapshot, SnapshotInfo};
use crate::{LogConfig, SEGMENT_MIN};
use bytes::Bytes;
use host::disk::{DiskOp, Tag};
use host::memory::MemoryDisk;
use types::plural;
use types::rng::Rng;
use types::{ClusterId, MdsId};

/// Statistics and failures of an exploration.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Report {
    /// Crash images opened.
    pub images: u64,
    /// Images that simulate a power cut. The others simulate a process kill.
    pub power_cuts: u64,
    /// Images whose last batch was torn and discarded.
    pub torn: u64,
    /// Images that contained more than had been reported durable.
    pub more_than_acknowledged: u64,
    /// Appends submitted.
    pub appends: u64,
    /// Local snapshots that became durable and the new base of the log.
    pub bases: u64,
    /// Snapshots from a peer that were written in pieces and installed.
    pub installs: u64,
    /// Snapshots that were discarded before they took effect.
    pub discarded: u64,
    /// Segments and snapshots removed by compaction.
    pub removed: u64,
    /// The number of times a history continued on a recovered image.
    pub continued: u64,
    /// One description per failure, including the seed of its history. [`explore`] collects at most 20.
    pub failures: Vec<String>,
}

const ID: Identity = Identity { cluster: ClusterId(0x5eed), owner: MdsId(1) };

/// The expected content of the log after an append.
#[derive(Clone, PartialEq, Eq, Debug)]
struct State {
    hard: HardState,
    /// The index of the first of the consecutive `entries`.
    first: u64,
    entries: Vec<LogEntry>,
}
impl State {
    fn last(&self) -> u64 {
        self.first + self.entries.len() as u64 - 1
    }
    fn term(&self, index: u64) -> Option<u64> {
        self.entries.get(index.checked_sub(self.first)? as usize).map(|e| e.term)
    }
}

/// A snapshot that is being written in pieces.
struct Writing {
    info: SnapshotInfo,
    /// The data that the log has not been given yet.
    rest: Bytes,
    /// The snapshot comes from a peer and is durable.
    is_staged: bool,
}

struct History {
    rules: LogRules,
    rng: Rng,
    disk: MemoryDisk,
    log: Log,
    in_flight: Vec<(Tag, DiskOp)>,
    /// The recovered state, followed by the state after each append since the log was opened.
    states: Vec<State>,
    /// The number of appends reported durable.
    durable: usize,
    /// The bases that recovery may find, with their snapshots.
    bases: Vec<(Base, SnapshotInfo)>,
    writing: Option<Writing>,
    installs: u64,
    discarded: u64,
    durable_base: u64,
    appends: u64,
    removed: u64,
    bases_done: u64,
}

fn blob(rng: &mut Rng, max: u64) -> Bytes {
    let n = if rng.one_in(12) { rng.below(max) } else { rng.below(200) };
    let word = rng.next().to_le_bytes();
    Bytes::from_iter((0..n).map(|i| word[(i % 8) as usize] ^ (i >> 3) as u8))
}

fn is_same_state(a: &Recovered, b: &Recovered) -> bool {
    a.hard == b.hard && a.base == b.base && a.snapshot == b.snapshot && a.entries == b.entries
}

impl History {
    fn new(seed: u64, rules: LogRules) -> Result<History, String> {
        let mut rng = Rng::new(seed);
        let disk = MemoryDisk::new();
        let config = LogConfig { id: ID, segment_bytes: SEGMENT_MIN + 4096 * rng.below(6) };
        let snapshot = Snapshot { index: 1, term: 1, meta: blob(&mut rng, 100), data: blob(&mut rng, 5000) };
        let hard = HardState { term: 1, vote: 0, commit: 1 };
        format(&mut disk.clone(), &config, hard, &snapshot).map_err(|e| format!("format failed: {e}"))?;
        let (log, rec) = open(&mut disk.clone(), &OpenOptions { rules, ..OpenOptions::default() })
            .map_err(|e| format!("first open failed: {e}"))?;
        let mut h = History {
            rules,
            rng,
            disk,
            log,
            in_flight: Vec::new(),
            states: Vec::new(),
            durable: 0,
            bases: Vec::new(),
            writing: None,
            installs: 0,
            discarded: 0,
            durable_base: 0,
            appends: 0,
            removed: 0,
            bases_done: 0,
        };
        h.begin(rec);
        Ok(h)
    }
    fn begin(&mut self, rec: Recovered) {
        self.in_flight.clear();
        self.writing = None;
        self.durable_base = rec.base.index;
        self.states = vec![State { hard: rec.hard, first: rec.base.first, entries: rec.entries }];
        self.bases = vec![(rec.base, rec.snapshot)];
        self.durable = 0;
    }
    fn poll(&mut self) {
        let mut done = Vec::new();
        self.log.poll(&mut self.in_flight, &mut done);
        for d in done {
            match d {
                Done::Persisted(Ticket(t)) => self.durable = self.durable.max(t as usize),
                Done::SnapshotSaved(_, base) => {
                    self.durable_base = self.durable_base.max(base.index);
                    self.bases_done += 1;
                    self.writing.take_if(|w| w.info.index == base.index);
                }
                Done::SnapshotStaged(_) => self.writing.iter_mut().for_each(|w| w.is_staged = true),
                Done::SnapshotAbandoned(Ticket(index), _) => drop(self.writing.take_if(|w| w.info.index == index)),
                Done::SnapshotRead(..) | Done::Checked(..) | Done::Stopped(_) => {}
            }
        }
    }
    /// Generates and submits a random valid append.
    fn append(&mut self, may_note: bool) {
        let mut s = self.states.last().expect("there is always at least one state").clone();
        let mut a = Append::default();
        let kind = self.rng.below(20);
        if let Some(Writing { info, .. }) = self.writing.take_if(|w| w.is_staged) {
            let (index, term) = (info.index, info.term);
            if index <= s.hard.commit {
                // The log has caught up by itself.
                self.log.discard_snapshot();
                self.discarded += 1;
            } else {
                let hard = HardState { commit: index, term: s.hard.term.max(term), ..s.hard };
                s = State { hard, first: index + 1, entries: Vec::new() };
                self.bases.push((Base { index, term, first: index + 1, prev_term: term }, info));
                a.restart = true;
                self.installs += 1;
            }
        }
        if kind < 4 {
            if kind < 2 {
                s.hard.term += self.rng.below(3);
                s.hard.vote = self.rng.below(4);
            }
            s.hard.commit += self.rng.below(s.last() + 1 - s.hard.commit);
        }
        if kind >= 3 {
            let mut at = s.last() + 1;
            if kind == 5 && s.hard.commit < s.last() && s.hard.commit + 1 >= s.first {
                // A new leader's entries overwrite uncommitted ones.
                at = s.hard.commit + 1 + self.rng.below(s.last() - s.hard.commit);
                s.hard.term += 1;
                s.entries.truncate((at - s.first) as usize);
            }
            for _ in 0..1 + self.rng.below(4) {
                let data = blob(&mut self.rng, 9000);
                let e = LogEntry { index: at, term: s.hard.term, kind: self.rng.below(2) as u8, data };
                at += 1;
                s.entries.push(e.clone());
                a.entries.push(e);
            }
            if self.rng.one_in(3) {
                s.hard.commit += self.rng.below(s.last() + 1 - s.hard.commit);
            }
        }
        let old = self.states.last().expect("there is always at least one state").hard;
        if s.hard != old {
            a.hard = Some(s.hard);
        }
        let hard = s.hard;
        let note = may_note
            && s.entries.len() == self.states.last().expect("there is always at least one state").entries.len();
        self.states.push(s);
        if note && !a.restart && a.entries.is_empty() && (HardState { commit: old.commit, ..hard }) == old {
            self.log.update_commit(hard);
            return;
        }
        // The ticket is the index of the resulting state.
        self.appends += 1;
        self.log.append(Ticket(self.states.len() as u64 - 1), a);
    }
    /// Snapshots the committed, durable state and retains a few entries before it.
    fn save_snapshot(&mut self) {
        let (s, d) = (self.states.last().expect("there is always at least one state"), &self.states[self.durable]);
        let index = d.hard.commit.min(s.last());
        let Some(term) = s.term(index).filter(|t| d.term(index) == Some(*t)) else { return };
        let begins = self.bases.iter().map(|(b, _)| b.first).max().unwrap_or(0);
        let first = (index + 1).saturating_sub(self.rng.below(5)).max(s.first + 1).max(begins);
        if first > index + 1 {
            return; // The snapshot would precede the start of the log.
        }
        let Some(prev_term) = s.term(first - 1) else { return };
        let info = self.begin_snapshot(index, term, SnapshotPurpose::Compact { first, prev_term });
        self.bases.push((Base { index, term, first, prev_term }, info));
    }
    /// Starts to receive a snapshot from a peer that is ahead of this log.
    fn receive_snapshot(&mut self) {
        let s = self.states.last().expect("there is always at least one state");
        let (index, term) = (s.last() + 1 + self.rng.below(30), s.hard.term + 1);
        self.begin_snapshot(index, term, SnapshotPurpose::Install);
    }
    /// Starts a snapshot of random content. Its ticket is its index.
    fn begin_snapshot(&mut self, index: u64, term: u64, purpose: SnapshotPurpose) -> SnapshotInfo {
        let snapshot = Snapshot { index, term, meta: blob(&mut self.rng, 100), data: blob(&mut self.rng, 30_000) };
        let info = snapshot.info();
        self.log.begin_snapshot(Ticket(index), info.clone(), purpose).expect("the snapshot is within bounds");
        self.writing = Some(Writing { info: info.clone(), rest: snapshot.data, is_staged: false });
        self.poll();
        info
    }
    /// Passes the next piece of the snapshot to the log, or occasionally discards the snapshot.
    fn continue_snapshot(&mut self) {
        let Some(w) = &mut self.writing else { return };
        if self.rng.one_in(60) {
            self.log.discard_snapshot();
            self.discarded += 1;
            self.writing = None;
        } else {
            let len = w.rest.len().min(self.rng.below(9000) as usize);
            self.log.write_snapshot(&w.rest.split_to(len));
        }
    }
    /// Returns the disk as it could be found after a crash at this point.
    fn image(&mut self, power: bool) -> MemoryDisk {
        let disk = self.disk.fork();
        // In-flight operations may or may not have been executed, in any order.
        let mut ops: Vec<DiskOp> = self.in_flight.iter().map(|(_, op)| op.clone()).collect();
        while !ops.is_empty() {
            let i = self.rng.below(ops.len() as u64) as usize;
            let op = ops.swap_remove(i);
            if self.rng.one_in(2) {
                disk.run(op);
            }
        }
        if power {
            let odds = [1, 2, 3, 10][self.rng.below(4) as usize];
            let most = self.rng.one_in(2);
            let mut rng = Rng::new(self.rng.next());
            disk.power_cut(|| rng.one_in(odds) != most);
        }
        disk
    }
    /// Opens an image and checks it against what was reported durable. Returns the log, the recovered data and the
    /// index of the matching state.
    fn check(&self, disk: &MemoryDisk) -> Result<(Log, Recovered, usize), String> {
        let options = OpenOptions { cluster: Some(ID.cluster), owner: Some(ID.owner), rules: self.rules };
        let (_, rec) = open(&mut disk.clone(), &options).map_err(|e| format!("open failed: {e}"))?;
        let (log, again) = open(&mut disk.clone(), &options).map_err(|e| format!("second open failed: {e}"))?;
        if !is_same_state(&rec, &again) || again.torn.is_some() {
            return Err("the second open recovered a different state".into());
        }
        if rec.base.index < self.durable_base {
            return Err(format!(
                "recovered base {:?}, but a base at index {} was durable",
                rec.base, self.durable_base
            ));
        }
        if !self.bases.iter().any(|(b, s)| *b == rec.base && *s == rec.snapshot) {
            return Err(format!("base {:?} or its snapshot was never written", rec.base));
        }
        let fits = |s: &State| {
            let hard = HardState { commit: s.hard.commit.max(rec.base.index), ..s.hard };
            let skip = rec.base.first.checked_sub(s.first);
            hard == rec.hard
                && s.last() + 1 == rec.base.first + rec.entries.len() as u64
                && skip.is_some_and(|n| s.entries.get(n as usize..) == Some(&rec.entries[..]))
        };
        match (self.durable..self.states.len()).rev().find(|j| fits(&self.states[*j])) {
            Some(j) => Ok((log, rec, j)),
            None => Err(format!(
                "no state from append {} to {} has hard state {:?}, base {:?} and {}",
                self.durable,
                self.states.len() - 1,
                rec.hard,
                rec.base,
                plural::count(rec.entries.len(), "entry")
            )),
        }
    }
    /// Executes disk operations until the log is idle.
    fn run_until_idle(&mut self) {
        self.poll();
        while !self.in_flight.is_empty() {
            let (tag, op) = self.in_flight.remove(0);
            let result = self.disk.run(op);
            self.log.complete(tag, result, &mut self.in_flight);
            self.poll();
        }
    }
    /// Continues the history on a recovered image and checks that it accepts writes.
    fn continue_on_image(&mut self, disk: MemoryDisk, log: Log, rec: Recovered) -> Result<(), String> {
        self.removed += self.log.stats().removed;
        (self.disk, self.log) = (disk, log);
        self.begin(rec);
        if self.rng.one_in(2) {
            self.append(false);
            self.run_until_idle();
            if self.durable != 1 {
                return Err("the reopened log did not persist an append".into());
            }
        }
        if self.rng.one_in(3) {
            self.log.stop(Ticket(u64::MAX));
            self.run_until_idle();
            let (log, rec, j) = self.check(&self.disk)?;
            if j + 1 != self.states.len() {
                return Err("a clean shutdown lost data".into());
            }
            self.removed += self.log.stats().removed;
            self.log = log;
            self.begin(rec);
        }
        Ok(())
    }
    /// Runs one step. Returns true if a crash image should be taken now.
    fn step(&mut self) -> bool {
        match self.rng.below(10) {
            0..=2 if self.states.len() < 80 + self.durable => self.append(true),
            3 if self.writing.is_none() && self.rng.one_in(2) => self.save_snapshot(),
            4 if self.writing.is_none() && self.rng.one_in(8) => self.receive_snapshot(),
            _ => self.continue_snapshot(),
        }
        self.poll();
        if self.in_flight.is_empty() {
            return false;
        }
        let i = self.rng.below(self.in_flight.len() as u64) as usize;
        let (tag, op) = self.in_flight.swap_remove(i);
        let flush = matches!(op, DiskOp::Flush { .. });
        let result = self.disk.run(op);
        self.log.complete(tag, result, &mut self.in_flight);
        self.poll();
        let next = self.in_flight.iter().any(|(_, op)| matches!(op, DiskOp::Flush { .. }));
        flush || next || self.rng.one_in(8)
    }
}

fn run_history(rules: LogRules, seed: u64, images: u64, report: &mut Report) -> Result<(), String> {
    let mut h = History::new(seed, rules)?;
    let end = report.images + images;
    let mut quiet = 0;
    while report.images < end {
        if !h.step() {
            quiet += 1;
            if quiet > 10_000 {
                return Err(format!("the log makes no progress: {:?} {:?}", h.log.failure(), h.log.stats()));
            }
            continue;
        }
        quiet = 0;
        let power = !h.rng.one_in(4);
        let disk = h.image(power);
        report.images += 1;
        report.power_cuts += u64::from(power);
        let torn_before = open(&mut disk.fork(), &OpenOptions { rules, ..OpenOptions::default() })
            .is_ok_and(|(_, r)| r.torn.is_some());
        report.torn += u64::from(torn_before);
        let (log, rec, j) = h.check(&disk)?;
        report.more_than_acknowledged += u64::from(j > h.durable);
        if h.rng.one_in(12) {
            report.continued += 1;
            h.continue_on_image(disk, log, rec)?;
        }
    }
    report.appends += h.appends;
    report.bases += h.bases_done;
    report.installs += h.installs;
    report.discarded += h.discarded;
    report.removed += h.removed + h.log.stats().removed;
    Ok(())
}

/// Explores `images` crash images, in histories of 100 images each, all derived from `seed`.
pub fn explore(seed: u64, images: u64) -> Report {
    explore_with(LogRules::ALL, 20, seed, images)
}

/// Like [`explore`], but enforces only `rules` and stops after `failures` failures.
pub fn explore_with(rules: LogRules, failures: usize, seed: u64, images: u64) -> Report {
    let mut report = Report::default();
    let mut n = 0;
    while report.images < images && report.failures.len() < failures {
        let seed = Rng::new(seed ^ Rng::new(n).next()).next();
        let want = (images - report.images).min(100);
        if let Err(e) = run_history(rules, seed, want, &mut report) {
            report.failures.push(format!("history {seed:#x}: {e}"));
        }
        n += 1;
    }
    report
}

/// Reproduces a failure from the seed of its history.
pub fn explore_one(seed: u64, images: u64) -> Report {
    let mut report = Report::default();
    if let Err(e) = run_history(LogRules::ALL, seed, images, &mut report) {
        report.failures.push(format!("history {seed:#x}: {e}"));
    }
    report
}
