//! The scrubber: finds corruption, repairs it from other replicas, compares replicas and reports to the leader.
//!
//! The decisions (speed, which member to ask, what replies mean) are made in submodules without I/O. This module
//! connects them to the store and the network. See `docs/internals/protocols/scrub.md`.

mod compare;
mod deep_scrub;
mod events;
mod inspect;
mod light_scrub;
mod repair;
mod repair_source;
mod repair_state;
mod scheduler;
mod shards;
mod version_repair;

use crate::pace::Pace;
use crate::replicas::Context;
use crate::validation::{as_cs, is_valid_range};
use crate::work::{AfterPatch, Read, ScrubTask, Work};
use chunk_store::{Done, OpenReport, StoreError, Structure};
use events::EventQueue;
use inspect::Inspections;
use light_scrub::{LightScrub, replica_digest};
use repair_source::PendingRepairReply;
use repair_state::Repairs;
use replica::state::ReplicaState;
use scheduler::Scheduler;
use shards::{ShardFindings, is_shard};
use std::collections::BTreeMap;
use types::{ChunkId, CsId, MdsId, Nanos, NodeId, UNIT};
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

/// The stage of the full scrub.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Stage {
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
    pace: Pace,
    clock: Scheduler,
    counts: ScrubStats,
    stage: Stage,
    /// A scrub read is in flight.
    reading: bool,
    /// An administrator has paused the full scrub. Suspect units are still checked.
    paused: bool,
    /// Units to check block by block. The value is true if a read of the unit has already failed on this server.
    suspects: BTreeMap<(ChunkId, u32), bool>,
    shards: ShardFindings,
    /// Number of the newest manual scrub, as reported by the leader.
    requested_run: u64,
    pass_bytes: u64,
    /// When this incarnation began the current pass, unless it has only continued it.
    pass_started_at: Option<Nanos>,
    /// While a manual scrub waits for repairs: the fewest that were open so far, and since when.
    awaited_repairs: Option<(u64, Nanos)>,
    /// When the scrub position was last made durable.
    position_saved_at: Nanos,
    repairs: Repairs,
    repairs_due: Nanos,
    version_repairs: BTreeMap<ChunkId, version_repair::VersionRepair>,
    failed_version_repairs: BTreeMap<ChunkId, version_repair::Failure>,
    next_id: u64,
    repair_replies: BTreeMap<u64, PendingRepairReply>,
    /// The chunk of each [`ScrubTask::LoadMap`].
    map_loads: Vec<ChunkId>,
    light: LightScrub,
    inspections: Inspections,
    events: EventQueue,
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
            shards: ShardFindings::default(),
            requested_run: 0,
            pass_bytes: 0,
            pass_started_at: None,
            awaited_repairs: None,
            position_saved_at: now,
            repairs: Repairs::new(),
            repairs_due: Nanos::NEVER,
            version_repairs: BTreeMap::new(),
            failed_version_repairs: BTreeMap::new(),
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
    pub fn set_paused(&mut self, paused: bool) {
        self.paused = paused;
    }
    /// Records a client request, to which the background scrub gives way.
    pub fn note_client_request(&mut self, now: Nanos) {
        self.clock.note_client_request(now);
    }
    /// Queues an event for the cluster's event log. Events travel with the scrubber's reports.
    pub fn report_event(&mut self, cs: CsId, kind: Kind, text: &str) {
        self.events.push(kind, cs, format!("chunk server {cs}: {text}"));
    }
    /// Reports the corruption that was found while opening the store.
    pub fn report_startup_corruption(&mut self, cs: CsId, report: &OpenReport) {
        let replicas = if report.replicas_lost { report.unclean } else { report.corrupt.len() };
        self.counts.given_up += replicas as u64;
        if replicas > 0 || report.replicas_lost {
            let first = report.events.first().map_or("", String::as_str);
            let text = format!(
                "chunk server {cs} found corruption at startup: {replicas} of its replicas are discarded and \
                 will be re-replicated from other servers ({first})"
            );
            self.events.push(Kind::CsCorrupt, cs, text);
        }
        // The leader cannot notice this, because the store has forgotten its lineage.
        if report.is_behind_ring {
            let text = format!(
                "chunk server {cs}: its store is older than the one it last ran on (restored from a backup or snapshot, or \
                 has the disk lost writes?); its replicas are not served until they have been checked and repaired"
            );
            self.events.push(Kind::CsRestored, cs, text);
        }
    }
    fn allocate_id(&mut self) -> u64 {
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
        let scrub = self.version_repairs.values().map(|repair| repair.due).fold(scrub, Nanos::min);
        scrub.min(self.repairs_due).min(self.light.deadline()).min(self.report_at).min(self.events.deadline())
    }

    /// Runs the scrubber's timers.
    pub fn step(&mut self, cx: &mut Context, leader: Option<MdsId>) {
        if !cx.replicas.is_ready(cx.storage) {
            return;
        }
        let Scrubber { reading, repairs, inspections, map_loads, .. } = &*self;
        if !reading {
            cx.storage
                .store_mut()
                .retain_maps(|c| repairs.contains_key(&c) || inspections.has_bad_blocks(c) || map_loads.contains(&c));
        }
        self.step_deep_scrub(cx);
        self.step_repairs(cx, leader);
        self.step_version_repairs(cx, leader);
        self.step_compares(cx, leader);
        self.step_light_scrub(cx, leader);
        self.report_integrity(cx, leader);
    }

    /// Handles a scrub or repair message.
    pub fn on_message(&mut self, cx: &mut Context, leader: Option<MdsId>, from: NodeId, m: IntegrityMsg) {
        if cx.check_available().is_err() {
            return;
        }
        let cs = as_cs(from);
        if let Some(chunk) = chunk_to_compare(&m).filter(|chunk| cs.is_some() && !cx.store().has_map(*chunk)) {
            let work = Work::Scrub(ScrubTask::LoadMap { from, message: m });
            if self.map_loads.len() < MAP_LOADS_MAX
                && cx.storage.start(work, |store, t, fx| store.load_map(t, chunk, fx)).is_ok()
            {
                self.map_loads.push(chunk);
            }
            return;
        }
        let is_from_leader = |to| to == cx.cfg.incarnation && leader.map(NodeId::Mds) == Some(from);
        match (m, cs) {
            (IntegrityMsg::ReportAck { incarnation, last_event: events, run }, None) if is_from_leader(incarnation) => {
                self.events.acknowledge(events);
                self.requested_run = self.requested_run.max(run);
            }
            (IntegrityMsg::Members { incarnation, chunks }, None) if is_from_leader(incarnation) => {
                for (chunk, members) in chunks {
                    self.on_repair_members(cx, chunk, &members);
                    self.on_version_repair_members(cx, chunk, &members);
                    self.on_light_scrub_members(cx, chunk, &members);
                }
            }
            (IntegrityMsg::SuspectedCorruption { chunk, .. }, _) if is_shard(cx, chunk) => {
                self.shards.suspect(cx, chunk)
            }
            (IntegrityMsg::SuspectedCorruption { chunk, offset, length }, _) if is_valid_range(offset, length) => {
                for unit in offset / UNIT..(offset + length).div_ceil(UNIT) {
                    self.suspect_unit(chunk, unit, false);
                }
            }
            (IntegrityMsg::ScrubChunk { chunk, id }, _) => self.inspect(cx, from, chunk, id),
            (IntegrityMsg::FetchBlocks { chunk, id, blocks }, Some(_)) => {
                self.serve_repair_request(cx, from, chunk, id, &blocks)
            }
            (IntegrityMsg::GetDigest { chunk, id }, Some(_)) => {
                let (position, digest) = replica_digest(cx, chunk);
                cx.send(from, Msg::Integrity(IntegrityMsg::DigestReply { chunk, id, position, digest }));
            }
            (IntegrityMsg::DigestReply { chunk, id, position, digest }, Some(cs)) => {
                self.on_digest_reply(cx, cs, chunk, id, position, digest);
            }
            (IntegrityMsg::Outvoted { chunk, position, digest }, Some(cs))
                if replica_digest(cx, chunk) == (Some(position), digest) =>
            {
                self.abandon_replica(
                    cx,
                    chunk,
                    &format!("its content differs from the majority of the replicas (compared by {cs})"),
                );
            }
            _ => {} // The sender is not entitled to send this message.
        }
    }

    /// Handles the completion of a store operation that the scrubber started.
    pub fn on_task_done(&mut self, cx: &mut Context, leader: Option<MdsId>, task: ScrubTask, done: Done) {
        match task {
            ScrubTask::CheckUnits { chunk, per_block, confirming } => {
                self.on_units_checked(cx, chunk, (per_block, confirming), done)
            }
            ScrubTask::Structures => self.on_structures_checked(cx, done),
            ScrubTask::WriteRepair { chunk, first, blocks } => {
                self.on_repair_written(cx.now, chunk, first, blocks, &done)
            }
            ScrubTask::ReadForRepair { id, block } => self.on_repair_block_read(cx, id, block, done),
            ScrubTask::SavePosition => {}
            ScrubTask::LoadMap { from, message } => {
                let loads = &mut self.map_loads;
                loads.iter().position(|c| Some(*c) == chunk_to_compare(&message)).map(|at| loads.swap_remove(at));
                if done == Done::Ok {
                    self.on_message(cx, leader, from, message);
                }
            }
        }
    }

    /// Queues the units in which a read has failed.
    pub fn on_read_failed(&mut self, read: &Read, error: &StoreError) {
        let units = match error {
            StoreError::Corrupt { offset, .. } => offset / UNIT..offset / UNIT + 1,
            // A disk error does not identify the block, so the whole requested range is suspect.
            StoreError::ReadFailed { .. } => read.offset / UNIT..(read.offset + read.length).div_ceil(UNIT),
            _ => return,
        };
        units.for_each(|unit| self.suspect_unit(read.requester.chunk, unit, true));
    }
    /// Queues a unit that may be corrupt for a block-by-block check.
    pub fn suspect_unit(&mut self, chunk: ChunkId, unit: u32, seen: bool) {
        let d = &mut self.suspects;
        if d.len() < SUSPECTS_MAX || seen {
            *d.entry((chunk, unit)).or_default() |= seen;
        }
    }
    /// Durably marks a replica with unrepairable content as corrupt, so that the leader replaces it.
    fn abandon_replica(&mut self, cx: &mut Context, chunk: ChunkId, why: &str) {
        self.repairs.remove(&chunk);
        let Some(mut s) = cx.store().replica(chunk).filter(|c| !c.unclean).cloned() else { return };
        (s.unclean, s.corrupt) = (true, true);
        match cx.patch(chunk, Some(s), Vec::new(), true, None, AfterPatch::Nothing) {
            Ok(()) => {
                self.counts.given_up += 1;
                let text = format!(
                    "chunk {chunk} on chunk server {}: {why}; the replica is marked corrupt and will be replaced",
                    cx.cfg.cs
                );
                cx.log(text.clone());
                self.events.push(Kind::ReplicaAbandoned, cx.cfg.cs, text);
            }
            // The next scrub finds the corruption again.
            Err(e) => drop(cx.on_store_error(&e)),
        }
    }

    /// Returns the number of blocks that no server has intact.
    fn count_lost(&mut self, cx: &Context) -> u64 {
        self.failed_version_repairs.retain(|chunk, _| cx.store().replica(*chunk).is_some_and(|c| !c.unclean));
        let versions: u64 = self.failed_version_repairs.values().map(|failure| failure.lost).sum();
        let current: u64 = self.repairs.values().map(|m| m.lost.len() as u64).sum();
        current + versions + self.shards.count_lost(cx)
    }

    /// Returns the number of blocks for which it is not known yet whether they can be repaired. A shard counts as one.
    fn count_open_repairs(&mut self, cx: &Context) -> u64 {
        let versions: u64 = self.version_repairs.values().map(version_repair::VersionRepair::known_blocks).sum();
        let current: u64 = self.repairs.values().map(repair_state::Repair::count_pending).sum();
        current + versions + self.shards.count_undecided(cx)
    }

    /// Sends the integrity counters and pending events to the leader.
    fn report_integrity(&mut self, cx: &mut Context, leader: Option<MdsId>) {
        self.events.flush(cx.now, cx.cfg.cs);
        if cx.now < self.report_at {
            return;
        }
        let Some(leader) = leader else {
            self.report_at = cx.now + REPORT_INTERVAL;
            return;
        };
        let events = self.events.pending();
        self.report_at = cx.now + if events.is_empty() { REPORT_INTERVAL } else { EVENT_REPORT_INTERVAL };
        let (lost, failed) = (self.count_lost(cx), self.failed_version_repairs.values().map(|failure| failure.pending));
        let unresolved = failed.sum::<u64>() + self.light.count_differing(cx);
        let pending = self.count_open_repairs(cx) + unresolved;
        let c = &mut self.counts;
        (c.lost, c.pending) = (lost, pending);
        c.done = (self.pass_bytes.saturating_mul(1000)
            / cx.store().usage().allocated_blocks.max(1)
            / u64::from(types::BLOCK))
        .min(999) as u16;
        self.reported = *c;
        let report = IntegrityMsg::Report { cs: cx.cfg.cs, incarnation: cx.cfg.incarnation, integrity: *c, events };
        cx.send(NodeId::Mds(leader), Msg::Integrity(report));
    }
    /// Sends a final report to the leader after a disk failure.
    pub fn report_disk_failure(&mut self, cx: &mut Context, leader: Option<MdsId>, reason: &str) {
        let Some(leader) = leader else { return };
        let cs = cx.cfg.cs;
        let text = format!(
            "{reason}; chunk server {cs} is shutting down: replace its disk, or restart it if the disk is healthy"
        );
        self.events.push(Kind::CsFailed, cs, text);
        let (integrity, events) = (self.counts, self.events.pending());
        let report = IntegrityMsg::Report { cs, incarnation: cx.cfg.incarnation, integrity, events };
        cx.send(NodeId::Mds(leader), Msg::Integrity(report));
    }
    /// The integrity counters of this incarnation, as last reported to the leader.
    pub fn reported(&self) -> ScrubStats {
        self.reported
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

/// Returns the replica's position if it is clean and not joining.
fn replica_position(cx: &Context, chunk: ChunkId) -> Option<ReplicaPosition> {
    let usable = |c: &&ReplicaState| !c.unclean && c.joining.is_none();
    let position = |c: &ReplicaState| ReplicaPosition { replica: c.replica, written: c.written, last: c.last };
    cx.store().replica(chunk).filter(usable).map(position)
}
