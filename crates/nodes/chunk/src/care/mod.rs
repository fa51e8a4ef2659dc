//! The scrubber: finds corruption, repairs it from other replicas, compares replicas and reports to the leader.
//!
//! The decisions (speed, which member to ask, what replies mean) are made in submodules without I/O. This module
//! connects them to the store and the network. See `docs/internals/protocols/scrub.md`.

mod compare;
mod give;
mod inspect;
mod light;
mod mend;
mod mending;
mod news;
mod pace;
mod pass;

use crate::server::{ChunkServer, Work, as_cs};
use chunk_store::{Done, OpenReport, Structure};
use give::Giving;
use host::node::Effects;
use inspect::Looks;
use light::Light;
use mending::Mends;
use news::News;
use pace::Clock;
pub use pace::Pace;
use std::collections::BTreeMap;
use types::{ChunkId, CsId, Nanos, NodeId};
use wire::Msg;
use wire::events::Kind;
use wire::integrity::{Care as CareMsg, Integrity, Standing};

/// Interval between reports to the leader.
const REPORT: Nanos = Nanos::from_millis(1000);
/// The shorter interval used while events are pending.
const REPORT_NEWS: Nanos = Nanos::from_millis(200);
/// Maximum number of queued suspect units. Corruption in any others is found by the next scrub.
const DOUBTS_MAX: usize = 4096;

/// The scrubber operation that a store ticket belongs to.
#[derive(Debug)]
pub(crate) enum Task {
    /// A check of units, block by block if `per_block`. `confirming` means that an earlier read of the unit failed.
    Look {
        chunk: ChunkId,
        each: bool,
        seen: bool,
    },
    Structures,
    /// A write of repaired blocks.
    Mended {
        chunk: ChunkId,
        first: u32,
        blocks: u32,
    },
    /// A read of a block that another server needs for a repair.
    Give {
        id: u64,
        block: u32,
    },
    /// A checkpoint that makes the scrub position durable.
    Marked,
}

/// The stage of the full scrub.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Stage {
    Structures(Structure),
    Data,
    /// Comparing with other replicas. Only a manual scrub has this stage.
    Compare,
    /// Everything has been checked, and repairs are still running. Only a manual scrub has this stage.
    Settle,
    /// Waiting for the next scrub.
    Rest,
}

/// The scrubber's state for one incarnation of the server.
#[derive(Debug)]
pub(crate) struct Care {
    pub pace: Pace,
    pub clock: Clock,
    pub counts: Integrity,
    pub stage: Stage,
    /// A scrub read is in flight.
    looking: bool,
    /// An administrator has paused the full scrub. Suspect units are still checked.
    pub paused: bool,
    /// Units to check block by block. The value is true if a read of the unit has already failed on this server.
    doubts: BTreeMap<(ChunkId, u32), bool>,
    /// Number of the newest manual scrub, as reported by the leader.
    wanted: u64,
    pass_bytes: u64,
    /// When the scrub position was last made durable.
    marked: Nanos,
    pub mends: Mends,
    mends_due: Nanos,
    next_id: u64,
    giving: BTreeMap<u64, Giving>,
    pub light: Light,
    pub looks: Looks,
    pub news: News,
    report_at: Nanos,
    told: Integrity,
}

impl Care {
    pub fn new(pace: Pace, now: Nanos, mark: chunk_store::ScrubMark) -> Care {
        let counts = Integrity { passes: mark.passes, run: mark.run, asked: mark.asked, ..Integrity::default() };
        Care {
            pace,
            clock: Clock::new(now),
            counts,
            stage: Stage::Structures(Structure::Super),
            looking: false,
            paused: false,
            doubts: BTreeMap::new(),
            wanted: 0,
            pass_bytes: 0,
            marked: now,
            mends: Mends::new(),
            mends_due: Nanos::NEVER,
            next_id: 0,
            giving: BTreeMap::new(),
            light: Light::new(now),
            looks: Looks::default(),
            news: News::default(),
            report_at: now,
            told: Integrity::default(),
        }
    }
    /// Changes the speed. The pause computed under the old speed is cancelled.
    pub fn set_pace(&mut self, pace: Pace, now: Nanos) {
        self.pace = pace;
        if self.stage != Stage::Rest {
            self.clock.hurry(now);
        }
    }
    /// Reports the corruption that was found while opening the store.
    pub fn found_at_start(&mut self, cs: CsId, report: &OpenReport) {
        let copies = if report.copies_lost { report.unclean } else { report.damaged.len() };
        self.counts.given_up += copies as u64;
        if copies > 0 || report.copies_lost {
            let first = report.events.first().map_or("", String::as_str);
            let text = format!(
                "chunk server {cs} found corruption at startup: {copies} of its replicas are discarded and \
                 will be re-replicated from other servers ({first})"
            );
            self.news.tell(Kind::CsDamaged, cs, text);
        }
    }
    pub fn id(&mut self) -> u64 {
        self.next_id += 1;
        self.next_id
    }
    pub fn deadline(&self, now: Nanos) -> Nanos {
        let scrub = match self.stage {
            _ if self.looking => Nanos::NEVER,
            _ if !self.doubts.is_empty() => now,
            Stage::Compare | Stage::Settle => Nanos::NEVER,
            _ if self.paused => Nanos::NEVER,
            _ => self.clock.deadline(now),
        };
        let scrub = if self.looking { scrub } else { scrub.min(self.looks.deadline()) };
        scrub.min(self.mends_due).min(self.light.deadline()).min(self.report_at).min(self.news.deadline())
    }
}

impl ChunkServer {
    /// Runs the scrubber's timers.
    pub(crate) fn step_care(&mut self, now: Nanos, fx: &mut Effects) {
        if !self.ready() {
            return;
        }
        self.step_pass(now);
        self.step_mends(now, fx);
        self.step_compares(now, fx);
        self.step_light(now, fx);
        self.report_care(now, fx);
    }

    /// Handles a scrub or repair message.
    pub(crate) fn care_message(&mut self, now: Nanos, from: NodeId, m: CareMsg, fx: &mut Effects) {
        if self.gate().is_some() {
            return;
        }
        let cs = as_cs(from);
        match (m, cs) {
            (CareMsg::Heard { incarnation, news: events, run }, None) if self.of_leader(from, incarnation) => {
                self.care.news.heard(events);
                self.care.wanted = self.care.wanted.max(run);
            }
            (CareMsg::Members { incarnation, chunks }, None) if self.of_leader(from, incarnation) => {
                for (chunk, members) in chunks {
                    self.mend_located(now, chunk, &members);
                    self.light_located(now, chunk, &members, fx);
                }
            }
            (CareMsg::Doubt { chunk, offset, length }, _) if crate::serve::in_range(offset, length) => {
                for unit in offset / types::UNIT..(offset + length).div_ceil(types::UNIT) {
                    self.doubt(chunk, unit, false);
                }
            }
            (CareMsg::Inspect { chunk, id }, _) => self.inspect(now, from, chunk, id, fx),
            (CareMsg::Mend { chunk, id, blocks }, Some(_)) => self.give(from, chunk, id, &blocks, fx),
            (CareMsg::Digest { chunk, id }, Some(_)) => {
                let (position, digest) = self.digest(chunk);
                fx.send.push((from, Msg::Care(CareMsg::Digests { chunk, id, stands: position, digest })));
            }
            (CareMsg::Digests { chunk, id, stands: position, digest }, Some(cs)) => {
                self.light_answer(now, cs, chunk, id, position, digest, fx);
            }
            (CareMsg::Outvoted { chunk, stands: position, digest }, Some(cs))
                if self.digest(chunk) == (Some(position), digest) =>
            {
                self.give_up(
                    chunk,
                    &format!("its content differs from the majority of the replicas (compared by {cs})"),
                );
            }
            _ => {} // The sender is not entitled to send this message.
        }
    }
    /// Whether a message comes from the leader and is addressed to this incarnation.
    fn of_leader(&self, from: NodeId, to: types::Incarnation) -> bool {
        to == self.cfg.incarnation && self.group.leader.is_some_and(|l| from == NodeId::Mds(l))
    }

    /// Handles the completion of a store operation that the scrubber started.
    pub(crate) fn care_done(&mut self, now: Nanos, task: Task, done: Done, fx: &mut Effects) {
        match task {
            Task::Look { chunk, each, seen } => self.looked(now, chunk, (each, seen), done),
            Task::Structures => self.structures_looked(now, done),
            Task::Mended { chunk, first, blocks } => self.mended(now, chunk, first, blocks, &done),
            Task::Give { id, block } => self.give_read(id, block, done, fx),
            Task::Marked => {}
        }
    }
    pub(crate) fn care_work(&mut self, t: u64, task: Task) {
        self.works.insert(t, Work::Care(task));
    }

    /// Queues a unit that may be corrupt for a block-by-block check.
    pub(crate) fn doubt(&mut self, chunk: ChunkId, unit: u32, seen: bool) {
        let d = &mut self.care.doubts;
        if d.len() < DOUBTS_MAX || seen {
            *d.entry((chunk, unit)).or_default() |= seen;
        }
    }
    /// Returns the replica's position if it is clean and not joining.
    pub(crate) fn standing(&self, chunk: ChunkId) -> Option<Standing> {
        let usable = |c: &&replica::copy::CopyState| !c.unclean && c.joining.is_none();
        let position = |c: &replica::copy::CopyState| Standing { copy: c.copy, written: c.written, last: c.last };
        self.store.copy(chunk).filter(usable).map(position)
    }
    /// Durably marks a replica with unrepairable content as corrupt, so that the leader replaces it.
    pub(crate) fn give_up(&mut self, chunk: ChunkId, why: &str) {
        self.care.mends.remove(&chunk);
        let Some(mut s) = self.store.copy(chunk).filter(|c| !c.unclean).cloned() else { return };
        (s.unclean, s.damaged) = (true, true);
        match self.patch(chunk, Some(s), Vec::new(), true, None, crate::server::Then::Nothing) {
            Ok(()) => {
                self.care.counts.given_up += 1;
                let text = format!(
                    "chunk {chunk} on chunk server {}: {why}; the replica is marked corrupt and will be replaced",
                    self.cfg.cs
                );
                self.note(text.clone());
                self.care.news.tell(Kind::CopyGivenUp, self.cfg.cs, text);
            }
            // The next scrub finds the corruption again.
            Err(e) => drop(self.refused(&e)),
        }
    }

    /// Sends the integrity counters and pending events to the leader.
    fn report_care(&mut self, now: Nanos, fx: &mut Effects) {
        self.care.news.flush(now, self.cfg.cs);
        if now < self.care.report_at {
            return;
        }
        let Some(leader) = self.group.leader else {
            self.care.report_at = now + REPORT;
            return;
        };
        let events = self.care.news.open();
        self.care.report_at = now + if events.is_empty() { REPORT } else { REPORT_NEWS };
        let repairs = &self.care.mends;
        let lost: u64 = repairs.values().map(|m| m.lost.len() as u64).sum();
        let all: u64 = repairs.values().map(|m| m.blocks.len() as u64).sum();
        let c = &mut self.care.counts;
        (c.lost, c.pending) = (lost, all - lost);
        c.done = (self.care.pass_bytes.saturating_mul(1000)
            / self.store.usage().allocated_blocks.max(1)
            / u64::from(types::BLOCK))
        .min(999) as u16;
        self.care.told = *c;
        let report =
            CareMsg::Report { cs: self.cfg.cs, incarnation: self.cfg.incarnation, integrity: *c, news: events };
        fx.send.push((NodeId::Mds(leader), Msg::Care(report)));
    }
    /// Sends a final report to the leader after a disk failure.
    pub(crate) fn tell_failure(&mut self, reason: &str, fx: &mut Effects) {
        let Some(leader) = self.group.leader else { return };
        let cs = self.cfg.cs;
        let text = format!(
            "{reason}; chunk server {cs} is shutting down: replace its disk, or restart it if the disk is healthy"
        );
        self.care.news.tell(Kind::CsFailed, cs, text);
        let (integrity, events) = (self.care.counts, self.care.news.open());
        let report = CareMsg::Report { cs, incarnation: self.cfg.incarnation, integrity, news: events };
        fx.send.push((NodeId::Mds(leader), Msg::Care(report)));
    }
    /// The integrity counters of this incarnation, as last reported to the leader.
    pub fn integrity(&self) -> Integrity {
        self.care.told
    }
}
