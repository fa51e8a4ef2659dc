//! Tracks how far records are written and durable, runs flush rounds, and acknowledges the requests that wait for either.

use crate::disk::Disk;
use crate::journal_writer::JournalWriter;
use crate::request::{Effects, Ticket};
use crate::rules::StoreRules;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use types::ChunkId;

/// The condition under which a request is acknowledged.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum AckLevel {
    /// The record survives a process crash.
    CrashSafe,
    /// The record survives a power loss.
    Durable,
}

/// A request that is acknowledged once `record`, which belongs to `chunk`, has reached `level`.
#[derive(Clone, Copy)]
pub(crate) struct Ack {
    pub ticket: Ticket,
    pub chunk: ChunkId,
    pub record: u64,
    pub level: AckLevel,
}

/// Flush rounds run one at a time, and are numbered from 1.
#[derive(Default)]
struct Rounds {
    started: u64,
    done: u64,
    flushes_left: u32,
    /// The running round makes the records up to this number durable.
    target: u64,
    /// Another round must run even if it makes no record durable.
    is_forced: bool,
}

pub(crate) struct Durability {
    rules: StoreRules,
    /// In-flight writes of redirected units: the number outstanding per (chunk, record), and the set of those records.
    unit_writes: BTreeMap<(ChunkId, u64), u32>,
    unit_write_records: BTreeSet<u64>,
    durable: u64,
    /// The highest record number that a batch header may report as durable. During recovery, this excludes dropped records.
    report_limit: Option<u64>,
    /// A checkpoint needs the records up to this number to be durable.
    wanted: u64,
    /// The newest record that a request needs to be durable, including one that the throttle holds back.
    expected: u64,
    /// Every record up to this number is durable, or will be as soon as its batch is written.
    durable_when_written: u64,
    rounds: Rounds,
    durable_waiters: BTreeSet<(u64, Ticket)>,
    crash_safe_waiters: BTreeMap<(ChunkId, u64), Ticket>,
    /// Those of `crash_safe_waiters` that did not fit into the ring, in the order of their records.
    journal_waiters: VecDeque<(u64, ChunkId)>,
}

impl Durability {
    pub fn new(durable: u64, report_limit: Option<u64>, rules: StoreRules) -> Durability {
        Durability {
            rules,
            unit_writes: BTreeMap::new(),
            unit_write_records: BTreeSet::new(),
            durable,
            report_limit,
            wanted: 0,
            expected: 0,
            durable_when_written: 0,
            rounds: Rounds::default(),
            durable_waiters: BTreeSet::new(),
            crash_safe_waiters: BTreeMap::new(),
            journal_waiters: VecDeque::new(),
        }
    }

    /// Returns the number up to which all records survive a power loss.
    pub fn durable(&self) -> u64 {
        self.durable
    }

    /// Returns what a batch header may report as [`Self::durable`].
    fn reportable(&self) -> u64 {
        self.report_limit.map_or(self.durable, |limit| limit.min(self.durable))
    }

    /// Returns true while the journal has records that recovery has dropped, and that no checkpoint covers yet.
    pub fn has_dropped_records(&self) -> bool {
        self.report_limit.is_some()
    }

    pub fn finish_recovery(&mut self) {
        self.report_limit = None;
    }

    /// Returns true if a request or a checkpoint waits for records to become durable.
    pub fn is_awaited(&self) -> bool {
        !self.durable_waiters.is_empty() || self.wanted > self.durable
    }

    /// Makes flush rounds run until `record` is durable.
    pub fn request(&mut self, record: u64) {
        self.wanted = self.wanted.max(record);
    }

    /// Notes a request that will be passed to [`Self::acknowledge`].
    pub fn expect(&mut self, ack: &Ack, journal: &JournalWriter) {
        if ack.level == AckLevel::Durable || !journal.has_ring() {
            self.expected = ack.record;
        }
    }

    /// Forms batches from the queued records. A batch that a request waits for is written durably, which saves its flush. That
    /// makes nothing else durable, so no earlier record may need a flush, and none of its own may have redirected units.
    pub fn form_batches(&mut self, journal: &mut JournalWriter, disk: &mut Disk, fx: &mut Effects) {
        journal.form_batches(self.reportable(), disk, fx, |records, has_redirects| {
            let follows_durable = records.start <= self.durable.max(self.durable_when_written) + 1;
            let is_durable = self.expected >= records.start
                && (follows_durable || !self.rules.durable_batch_follows_durable)
                && (!has_redirects || !self.rules.durable_batch_has_no_redirects);
            if is_durable {
                self.durable_when_written = records.end - 1;
            }
            is_durable
        });
    }

    /// Makes another flush round run, and returns its number.
    pub fn force_round(&mut self) -> u64 {
        self.rounds.is_forced = true;
        self.rounds.started + 1
    }

    pub fn is_round_done(&self, round: u64) -> bool {
        self.rounds.done >= round
    }

    /// Acknowledges a request now, or as soon as its record has reached its level.
    pub fn acknowledge(&mut self, ack: Ack, journal: &JournalWriter, fx: &mut Effects) {
        let Ack { ticket, chunk, record, level } = ack;
        if !self.rules.ack_after_ring && level == AckLevel::CrashSafe {
            return fx.acknowledge(ticket);
        }
        if level == AckLevel::Durable || !journal.has_ring() {
            if record <= self.durable || (record <= journal.journaled() && !self.rules.ack_after_flush) {
                fx.acknowledge(ticket);
            } else {
                self.durable_waiters.insert((record, ticket));
            }
            return;
        }
        let is_logged = record <= journal.crash_safe_through();
        if is_logged && self.unit_writes.range((chunk, 0)..=(chunk, record)).next().is_none() {
            return fx.acknowledge(ticket);
        }
        self.crash_safe_waiters.insert((chunk, record), ticket);
        if !is_logged {
            self.journal_waiters.push_back((record, chunk));
        }
    }

    fn acknowledge_crash_safe(&mut self, chunk: ChunkId, journal: &JournalWriter, fx: &mut Effects) {
        let first_unwritten =
            self.unit_writes.range((chunk, 0)..=(chunk, u64::MAX)).next().map_or(u64::MAX, |((_, record), _)| *record);
        let end = first_unwritten.min(journal.crash_safe_through() + 1);
        while let Some((&key, &ticket)) = self.crash_safe_waiters.range((chunk, 0)..(chunk, end)).next() {
            self.crash_safe_waiters.remove(&key);
            fx.acknowledge(ticket);
        }
    }

    /// Notes that a record has submitted this many `writes` of redirected units.
    pub fn expect_unit_writes(&mut self, chunk: ChunkId, record: u64, writes: u32) {
        if writes > 0 {
            self.unit_writes.insert((chunk, record), writes);
            self.unit_write_records.insert(record);
        }
    }

    /// Handles the completion of one write of redirected units.
    pub fn on_units_written(&mut self, chunk: ChunkId, record: u64, journal: &mut JournalWriter, fx: &mut Effects) {
        let left = self.unit_writes.get_mut(&(chunk, record)).expect("every record with units in flight has a counter");
        *left -= 1;
        if *left == 0 {
            self.unit_writes.remove(&(chunk, record));
            self.unit_write_records.remove(&record);
            journal.release_ring(self.written_through(journal));
            self.acknowledge_crash_safe(chunk, journal, fx);
        }
    }

    /// Handles an advance of [`JournalWriter::journaled`].
    pub fn on_journaled(&mut self, journal: &mut JournalWriter, fx: &mut Effects) {
        journal.release_ring(self.written_through(journal));
        self.advance(self.durable_when_written.min(journal.journaled()), fx);
        while let Some(&(record, chunk)) = self.journal_waiters.front()
            && record <= journal.crash_safe_through()
        {
            self.journal_waiters.pop_front();
            self.acknowledge_crash_safe(chunk, journal, fx);
        }
    }

    /// Returns the number up to which all records have completed all their writes.
    pub fn written_through(&self, journal: &JournalWriter) -> u64 {
        self.unit_write_records.first().map_or(journal.journaled(), |first| journal.journaled().min(first - 1))
    }

    /// Starts a flush round if one is forced, or if it would make progress for a waiting request or checkpoint.
    pub fn start_round_if_due(&mut self, journal: &JournalWriter, disk: &mut Disk, fx: &mut Effects) {
        if self.rounds.flushes_left > 0 {
            return;
        }
        let target = self.written_through(journal);
        let has_waiter = self.durable_waiters.first().is_some_and(|(record, _)| *record <= target);
        if self.rounds.is_forced || (target > self.durable && (has_waiter || self.wanted > self.durable)) {
            let (started, flushes_left) = (self.rounds.started + 1, disk.flush_records(fx));
            self.rounds = Rounds { started, flushes_left, target, is_forced: false, ..self.rounds };
        }
    }

    /// Handles the completion of one flush of the current round.
    pub fn on_flushed(&mut self, fx: &mut Effects) {
        self.rounds.flushes_left -= 1;
        if self.rounds.flushes_left > 0 {
            return;
        }
        self.rounds.done = self.rounds.started;
        self.advance(self.rounds.target, fx);
    }

    /// Acknowledges the requests whose records have become durable.
    fn advance(&mut self, durable: u64, fx: &mut Effects) {
        self.durable = self.durable.max(durable);
        while let Some(&(record, ticket)) = self.durable_waiters.first()
            && record <= self.durable
        {
            self.durable_waiters.pop_first();
            fx.acknowledge(ticket);
        }
    }

    /// Removes all waiting requests.
    pub fn take_tickets(&mut self) -> impl Iterator<Item = Ticket> {
        let durable = std::mem::take(&mut self.durable_waiters).into_iter().map(|(_, ticket)| ticket);
        durable.chain(std::mem::take(&mut self.crash_safe_waiters).into_values())
    }
}
