//! The scrubber: finds corruption, repairs it from other replicas, compares replicas and reports to the leader.
//!
//! The decisions (speed, which member to ask, what replies mean) are made in submodules without I/O. This module
//! connects them to the store and the network. See `docs/internals/protocols/scrub.md`.

mod compare;
mod deep_scrub;
mod events;
mod inspect;
mod light_scrub;
mod pace;
mod repair;
mod repair_source;
mod repair_state;

use crate::server::{ChunkServer, Work, as_cs};
use chunk_store::{Done, OpenReport, Structure, Ticket};
use events::EventQueue;
use host::node::Effects;
use inspect::Inspections;
use light_scrub::LightScrub;
pub use pace::Pace;
use pace::Scheduler;
use repair_source::PendingRepairReply;
use repair_state::Repairs;
use std::collections::BTreeMap;
use types::{ChunkId, CsId, Nanos, NodeId};
use wire::Msg;
use wire::events::Kind;
use wire::integrity::{IntegrityMsg, ReplicaPosition, ScrubStats};

/// Interval between reports to the leader.
const REPORT_INTERVAL: Nanos = Nanos::from_millis(1000);
/// The shorter interval used while events are pending.
const EVENT_REPORT_INTERVAL: Nanos = Nanos::from_millis(200);
/// Maximum number of queued suspect units. Corruption in any others is found by the next scrub.
const SUSPECTS_MAX: usize = 4096;
/// Maximum number of messages that wait for block maps. Further ones are dropped, like lost ones.
const MAP_LOADS_MAX: usize = 256;

/// The scrubber operation that a store ticket belongs to.
#[derive(Debug)]
pub(crate) enum Task {
    /// A check of units, block by block if `per_block`. `confirming` means that an earlier read of the unit failed.
    CheckUnits {
        chunk: ChunkId,
        per_block: bool,
        confirming: bool,
    },
    Structures,
    /// A write of repaired blocks.
    WriteRepair {
        chunk: ChunkId,
        first: u32,
        blocks: u32,
    },
    /// A read of a block that another server needs for a repair.
    ReadForRepair {
        id: u64,
        block: u32,
    },
    /// A checkpoint that makes the scrub position durable.
    SavePosition,
    /// The loading of a block map, after which this message is handled.
    LoadMap {
        from: NodeId,
        message: IntegrityMsg,
    },
}

/// The stage of the full scrub.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Stage {
    Structures(Structure),
    Data,
    /// Comparing with other replicas. Only a manual scrub has this stage.
    Compare,
    /// Everything has been checked, and repairs are still running. Only a manual scrub has this stage.
    AwaitRepairs,
    /// Waiting for the next scrub.
    Idle,
}

/// The scrubber's state for one incarnation of the server.
#[derive(Debug)]
pub(crate) struct Scrubber {
    pub pace: Pace,
    pub clock: Scheduler,
    pub counts: ScrubStats,
    pub stage: Stage,
    /// A scrub read is in flight.
    reading: bool,
    /// An administrator has paused the full scrub. Suspect units are still checked.
    pub paused: bool,
    /// Units to check block by block. The value is true if a read of the unit has already failed on this server.
    suspects: BTreeMap<(ChunkId, u32), bool>,
    /// Number of the newest manual scrub, as reported by the leader.
    requested_run: u64,
    pass_bytes: u64,
    /// When the scrub position was last made durable.
    position_saved_at: Nanos,
    pub repairs: Repairs,
    repairs_due: Nanos,
    next_id: u64,
    repair_replies: BTreeMap<u64, PendingRepairReply>,
    /// The chunk of each [`Task::LoadMap`].
    map_loads: Vec<ChunkId>,
    pub light: LightScrub,
    pub inspections: Inspections,
    pub events: EventQueue,
    report_at: Nanos,
    reported: ScrubStats,
}

impl Scrubber {
    pub fn new(pace: Pace, now: Nanos, mark: chunk_store::ScrubProgress) -> Scrubber {
        let counts = ScrubStats { passes: mark.passes, run: mark.run, asked: mark.requested, ..ScrubStats::default() };
        Scrubber {
            pace,
            clock: Scheduler::new(now),
            counts,
            stage: Stage::Structures(Structure::Super),
            reading: false,
            paused: false,
            suspects: BTreeMap::new(),
            requested_run: 0,
            pass_bytes: 0,
            position_saved_at: now,
            repairs: Repairs::new(),
            repairs_due: Nanos::NEVER,
            next_id: 0,
            repair_replies: BTreeMap::new(),
            map_loads: Vec::new(),
            light: LightScrub::new(now),
            inspections: Inspections::default(),
            events: EventQueue::default(),
            report_at: now,
            reported: ScrubStats::default(),
        }
    }
    /// Changes the speed. The pause computed under the old speed is cancelled.
    pub fn set_pace(&mut self, pace: Pace, now: Nanos) {
        self.pace = pace;
        if self.stage != Stage::Idle {
            self.clock.make_due(now);
        }
    }
    /// Reports the corruption that was found while opening the store.
    pub fn report_startup_corruption(&mut self, cs: CsId, report: &OpenReport) {
        let copies = if report.replicas_lost { report.unclean } else { report.corrupt.len() };
        self.counts.given_up += copies as u64;
        if copies > 0 || report.replicas_lost {
            let first = report.events.first().map_or("", String::as_str);
            let text = format!(
                "chunk server {cs} found corruption at startup: {copies} of its replicas are discarded and \
                 will be re-replicated from other servers ({first})"
            );
            self.events.push(Kind::CsDamaged, cs, text);
        }
    }
    pub fn allocate_id(&mut self) -> u64 {
        self.next_id += 1;
        self.next_id
    }
    pub fn deadline(&self, now: Nanos) -> Nanos {
        let scrub = match self.stage {
            _ if self.reading => Nanos::NEVER,
            _ if !self.suspects.is_empty() => now,
            Stage::Compare | Stage::AwaitRepairs => Nanos::NEVER,
            _ if self.paused => Nanos::NEVER,
            _ => self.clock.deadline(now),
        };
        let scrub = if self.reading { scrub } else { scrub.min(self.inspections.deadline()) };
        scrub.min(self.repairs_due).min(self.light.deadline()).min(self.report_at).min(self.events.deadline())
    }
}

/// Returns the chunk whose checksums are needed to handle a message.
fn chunk_to_compare(message: &IntegrityMsg) -> Option<ChunkId> {
    match message {
        IntegrityMsg::FetchBlocks { chunk, .. }
        | IntegrityMsg::GetDigest { chunk, .. }
        | IntegrityMsg::DigestReply { chunk, .. }
        | IntegrityMsg::Outvoted { chunk, .. } => Some(*chunk),
        _ => None,
    }
}

impl ChunkServer {
    /// Runs the scrubber's timers.
    pub(crate) fn step_scrubber(&mut self, now: Nanos, fx: &mut Effects) {
        self.store_upkeep.tick(now, &mut self.store, &mut self.sfx);
        if !self.is_ready() {
            return;
        }
        let Scrubber { reading, repairs, inspections, map_loads, .. } = &self.scrubber;
        if !reading {
            self.store
                .retain_maps(|c| repairs.contains_key(&c) || inspections.has_bad_blocks(c) || map_loads.contains(&c));
        }
        self.step_deep_scrub(now);
        self.step_repairs(now, fx);
        self.step_compares(now, fx);
        self.step_light_scrub(now, fx);
        self.report_integrity(now, fx);
    }

    /// Handles a scrub or repair message.
    pub(crate) fn on_scrub_message(&mut self, now: Nanos, from: NodeId, m: IntegrityMsg, fx: &mut Effects) {
        if self.unavailable_reason().is_some() {
            return;
        }
        let cs = as_cs(from);
        if let Some(chunk) = chunk_to_compare(&m).filter(|chunk| cs.is_some() && !self.store.has_map(*chunk)) {
            let t = self.ticket();
            if self.scrubber.map_loads.len() < MAP_LOADS_MAX
                && self.store.load_map(Ticket(t), chunk, &mut self.sfx).is_ok()
            {
                self.scrubber.map_loads.push(chunk);
                self.track_scrub_task(t, Task::LoadMap { from, message: m });
            }
            return;
        }
        match (m, cs) {
            (IntegrityMsg::ReportAck { incarnation, last_event: events, run }, None)
                if self.is_from_leader(from, incarnation) =>
            {
                self.scrubber.events.acknowledge(events);
                self.scrubber.requested_run = self.scrubber.requested_run.max(run);
            }
            (IntegrityMsg::Members { incarnation, chunks }, None) if self.is_from_leader(from, incarnation) => {
                for (chunk, members) in chunks {
                    self.on_repair_members(now, chunk, &members);
                    self.on_light_scrub_members(now, chunk, &members, fx);
                }
            }
            (IntegrityMsg::SuspectedCorruption { chunk, offset, length }, _)
                if crate::serve::is_valid_range(offset, length) =>
            {
                for unit in offset / types::UNIT..(offset + length).div_ceil(types::UNIT) {
                    self.suspect_unit(chunk, unit, false);
                }
            }
            (IntegrityMsg::ScrubChunk { chunk, id }, _) => self.inspect(now, from, chunk, id, fx),
            (IntegrityMsg::FetchBlocks { chunk, id, blocks }, Some(_)) => {
                self.serve_repair_request(from, chunk, id, &blocks, fx)
            }
            (IntegrityMsg::GetDigest { chunk, id }, Some(_)) => {
                let (position, digest) = self.digest(chunk);
                fx.send.push((from, Msg::Integrity(IntegrityMsg::DigestReply { chunk, id, position, digest })));
            }
            (IntegrityMsg::DigestReply { chunk, id, position, digest }, Some(cs)) => {
                self.on_digest_reply(now, cs, chunk, id, position, digest, fx);
            }
            (IntegrityMsg::Outvoted { chunk, position, digest }, Some(cs))
                if self.digest(chunk) == (Some(position), digest) =>
            {
                self.abandon_replica(
                    chunk,
                    &format!("its content differs from the majority of the replicas (compared by {cs})"),
                );
            }
            _ => {} // The sender is not entitled to send this message.
        }
    }
    /// Whether a message comes from the leader and is addressed to this incarnation.
    fn is_from_leader(&self, from: NodeId, to: types::Incarnation) -> bool {
        to == self.cfg.incarnation && self.mds_link.leader.is_some_and(|l| from == NodeId::Mds(l))
    }

    /// Handles the completion of a store operation that the scrubber started.
    pub(crate) fn on_scrub_task_done(&mut self, now: Nanos, task: Task, done: Done, fx: &mut Effects) {
        match task {
            Task::CheckUnits { chunk, per_block, confirming } => {
                self.on_units_checked(now, chunk, (per_block, confirming), done)
            }
            Task::Structures => self.on_structures_checked(now, done),
            Task::WriteRepair { chunk, first, blocks } => self.on_repair_written(now, chunk, first, blocks, &done),
            Task::ReadForRepair { id, block } => self.on_repair_block_read(id, block, done, fx),
            Task::SavePosition => {}
            Task::LoadMap { from, message } => {
                let loads = &mut self.scrubber.map_loads;
                loads.iter().position(|c| Some(*c) == chunk_to_compare(&message)).map(|at| loads.swap_remove(at));
                if done == Done::Ok {
                    self.on_scrub_message(now, from, message, fx);
                }
            }
        }
    }
    pub(crate) fn track_scrub_task(&mut self, t: u64, task: Task) {
        self.works.insert(t, Work::Scrub(task));
    }

    /// Queues a unit that may be corrupt for a block-by-block check.
    pub(crate) fn suspect_unit(&mut self, chunk: ChunkId, unit: u32, seen: bool) {
        let d = &mut self.scrubber.suspects;
        if d.len() < SUSPECTS_MAX || seen {
            *d.entry((chunk, unit)).or_default() |= seen;
        }
    }
    /// Returns the replica's position if it is clean and not joining.
    pub(crate) fn replica_position(&self, chunk: ChunkId) -> Option<ReplicaPosition> {
        let usable = |c: &&replica::state::ReplicaState| !c.unclean && c.joining.is_none();
        let position =
            |c: &replica::state::ReplicaState| ReplicaPosition { replica: c.copy, written: c.written, last: c.last };
        self.store.replica(chunk).filter(usable).map(position)
    }
    /// Durably marks a replica with unrepairable content as corrupt, so that the leader replaces it.
    pub(crate) fn abandon_replica(&mut self, chunk: ChunkId, why: &str) {
        self.scrubber.repairs.remove(&chunk);
        let Some(mut s) = self.store.replica(chunk).filter(|c| !c.unclean).cloned() else { return };
        (s.unclean, s.damaged) = (true, true);
        match self.patch(chunk, Some(s), Vec::new(), true, None, crate::server::Continuation::Nothing) {
            Ok(()) => {
                self.scrubber.counts.given_up += 1;
                let text = format!(
                    "chunk {chunk} on chunk server {}: {why}; the replica is marked corrupt and will be replaced",
                    self.cfg.cs
                );
                self.log(text.clone());
                self.scrubber.events.push(Kind::ReplicaAbandoned, self.cfg.cs, text);
            }
            // The next scrub finds the corruption again.
            Err(e) => drop(self.handle_store_error(&e)),
        }
    }

    /// Sends the integrity counters and pending events to the leader.
    fn report_integrity(&mut self, now: Nanos, fx: &mut Effects) {
        self.scrubber.events.flush(now, self.cfg.cs);
        if now < self.scrubber.report_at {
            return;
        }
        let Some(leader) = self.mds_link.leader else {
            self.scrubber.report_at = now + REPORT_INTERVAL;
            return;
        };
        let events = self.scrubber.events.pending();
        self.scrubber.report_at = now + if events.is_empty() { REPORT_INTERVAL } else { EVENT_REPORT_INTERVAL };
        let repairs = &self.scrubber.repairs;
        let lost: u64 = repairs.values().map(|m| m.lost.len() as u64).sum();
        let all: u64 = repairs.values().map(|m| m.blocks.len() as u64).sum();
        let c = &mut self.scrubber.counts;
        (c.lost, c.pending) = (lost, all - lost);
        c.done = (self.scrubber.pass_bytes.saturating_mul(1000)
            / self.store.usage().allocated_blocks.max(1)
            / u64::from(types::BLOCK))
        .min(999) as u16;
        self.scrubber.reported = *c;
        let report = IntegrityMsg::Report { cs: self.cfg.cs, incarnation: self.cfg.incarnation, integrity: *c, events };
        fx.send.push((NodeId::Mds(leader), Msg::Integrity(report)));
    }
    /// Sends a final report to the leader after a disk failure.
    pub(crate) fn report_disk_failure(&mut self, reason: &str, fx: &mut Effects) {
        let Some(leader) = self.mds_link.leader else { return };
        let cs = self.cfg.cs;
        let text = format!(
            "{reason}; chunk server {cs} is shutting down: replace its disk, or restart it if the disk is healthy"
        );
        self.scrubber.events.push(Kind::CsFailed, cs, text);
        let (integrity, events) = (self.scrubber.counts, self.scrubber.events.pending());
        let report = IntegrityMsg::Report { cs, incarnation: self.cfg.incarnation, integrity, events };
        fx.send.push((NodeId::Mds(leader), Msg::Integrity(report)));
    }
    /// The integrity counters of this incarnation, as last reported to the leader.
    pub fn integrity(&self) -> ScrubStats {
        self.scrubber.reported
    }
}
