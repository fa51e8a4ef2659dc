//! On-demand scrubs of single chunks. The replica is read in full, repaired and compared with the other members. An
//! inspection lasts as long as the client that requested it polls for progress.

use super::Scrubber;
use crate::replicas::Context;
use chunk_store::Area;
use std::collections::BTreeMap;
use types::{BLOCK, BLOCKS_PER_UNIT, ChunkId, MdsId, Nanos, NodeId, ReplicaId};
use wire::Msg;
use wire::integrity::{ChunkScrub, IntegrityMsg, ReplicaComparison};

/// Maximum number of concurrent inspections. Further requests are reported as queued and must be repeated.
const INSPECTIONS_MAX: usize = 64;
/// An inspection that has not been polled for this long is discarded.
const POLL_TIMEOUT: Nanos = Nanos::from_secs(10);
/// Number of units per read.
const UNITS_PER_READ: u32 = 16;
/// Number of comparison attempts before the result is `NotNow`.
const COMPARE_MAX: u32 = 4;
const COMPARE_RETRY_INTERVAL: Nanos = Nanos::from_millis(300);
/// How long an inspection that has read a shard waits for its repair, which is up to the leader.
const SHARD_REPAIR_TIMEOUT: Nanos = Nanos::from_secs(20);

/// One inspection in progress.
#[derive(Debug)]
struct Inspection {
    chunk: ChunkId,
    replica: ReplicaId,
    /// The next unit to read, or `None` once all have been read.
    unit: Option<u32>,
    checked: u64,
    /// Corrupt blocks and their expected checksums.
    bad: BTreeMap<u32, u32>,
    started_at: Nanos,
    /// Until when it waits for the repair of a shard. It is set once all units have been read.
    shard_repair_due: Nanos,
    is_shard: bool,
    compared: ReplicaComparison,
    tries: u32,
    /// When to compare the replicas next.
    compare_at: Nanos,
    comparing: bool,
    polled_at: Nanos,
}

/// All inspections, keyed by client and request id.
#[derive(Debug, Default)]
pub(super) struct Inspections {
    all: BTreeMap<(NodeId, u64), Inspection>,
    /// The earliest time for the next read.
    next: Nanos,
    /// The inspection whose read is in flight.
    reading: Option<(NodeId, u64)>,
}
impl Inspections {
    pub fn has_bad_blocks(&self, chunk: ChunkId) -> bool {
        self.all.values().any(|inspection| inspection.chunk == chunk && !inspection.bad.is_empty())
    }
    pub fn deadline(&self) -> Nanos {
        let one = |l: &Inspection| match (l.unit, l.compared) {
            (Some(_), _) => self.next,
            (None, ReplicaComparison::Open) => l.compare_at,
            _ => l.polled_at + POLL_TIMEOUT,
        };
        self.all.values().map(one).min().unwrap_or(Nanos::NEVER)
    }
}

impl Scrubber {
    /// Starts an inspection of `chunk` or reports its progress.
    pub(super) fn inspect(&mut self, cx: &mut Context, from: NodeId, chunk: ChunkId, id: u64) {
        let (incarnation, key, all) = (cx.cfg.incarnation, (from, id), &mut self.inspections.all);
        let known = all.get_mut(&key).filter(|l| l.chunk == chunk).map(|l| l.polled_at = cx.now).is_some();
        let progress = match cx.store().replica(chunk).map(|c| c.replica) {
            _ if known => self.inspection_progress(cx, key),
            None => {
                // An initial replica is absent until its first write.
                let given_up = !cx.member(chunk).may_be_absent(chunk);
                ChunkScrub { life: incarnation, ended: true, given_up, ..ChunkScrub::default() }
            }
            Some(replica) if all.len() >= INSPECTIONS_MAX => {
                ChunkScrub { life: incarnation, copy: replica, queued: true, ..ChunkScrub::default() }
            }
            Some(replica) => {
                let is_shard = super::is_shard(cx, chunk);
                let new = Inspection {
                    chunk,
                    replica,
                    unit: Some(0),
                    checked: 0,
                    bad: BTreeMap::new(),
                    started_at: cx.now,
                    shard_repair_due: Nanos::NEVER,
                    is_shard,
                    // No other server has the same content as a shard.
                    compared: if is_shard { ReplicaComparison::Elsewhere } else { ReplicaComparison::Open },
                    tries: 0,
                    compare_at: cx.now,
                    comparing: false,
                    polled_at: cx.now,
                };
                all.insert(key, new);
                self.shards.unchecked.extend(is_shard.then_some(chunk));
                self.inspection_progress(cx, key)
            }
        };
        cx.send(from, Msg::Integrity(IntegrityMsg::ScrubProgress { chunk, id, progress }));
    }
    fn inspection_progress(&self, cx: &Context, key: (NodeId, u64)) -> ChunkScrub {
        let incarnation = cx.cfg.incarnation;
        let Some(l) = self.inspections.all.get(&key) else {
            return ChunkScrub { life: incarnation, ..ChunkScrub::default() };
        };
        // An idle replica keeps the flag of a finished join, and serves reads with it.
        let usable =
            cx.store().replica(l.chunk).is_some_and(|c| c.replica == l.replica && !c.unclean && !c.is_incomplete());
        let repairs = self.repairs.get(&l.chunk).filter(|_| usable);
        let mut progress = ChunkScrub {
            life: incarnation,
            copy: l.replica,
            given_up: !usable,
            checked: l.checked,
            found: l.bad.len() as u64,
            compared: l.compared,
            ..ChunkScrub::default()
        };
        let is_repaired_by_block = |block: u32| !usable || !l.is_shard && Area::of(block) == Area::Current;
        for (block, crc) in l.bad.iter().filter(|(block, _)| is_repaired_by_block(**block)) {
            let open = repairs.is_some_and(|m| m.blocks.get(block) == Some(crc));
            let stored = usable && cx.store().stored_crc(l.chunk, *block) == Some(*crc);
            *match (open, stored) {
                (true, _) if repairs.is_some_and(|m| m.lost.contains(block)) => &mut progress.lost,
                (true, _) => &mut progress.pending,
                (false, true) => &mut progress.mended,
                (false, false) => &mut progress.overtaken,
            } += 1;
        }
        let others = l.bad.keys().filter(|block| !is_repaired_by_block(**block)).count() as u64;
        let is_open = usable && self.add_joint_repair(l, others, &mut progress);
        let known = l.compared != ReplicaComparison::Open || !usable;
        let is_overdue = l.is_shard && cx.now >= l.shard_repair_due;
        progress.ended = l.unit.is_none() && (progress.pending == 0 && !is_open || is_overdue) && known;
        progress
    }

    /// Adds the state of the `found` corrupt blocks of a shard or of a replica's versions, which are repaired together. These
    /// can also lack blocks that no read finds. Returns whether that repair, or the search for such blocks, is still running.
    fn add_joint_repair(&self, l: &Inspection, found: u64, progress: &mut ChunkScrub) -> bool {
        let (is_open, lost, pending) = if l.is_shard {
            let is_open = self.shards.is_undecided(l.chunk);
            if is_open { (true, 0, found.max(1)) } else { (false, self.shards.lost_in(l.chunk), 0) }
        } else if let Some(repair) = self.version_repairs.get(&l.chunk) {
            (true, 0, found.max(repair.known_blocks()))
        } else {
            let failure = self.failed_version_repairs.get(&l.chunk).filter(|failure| failure.at >= l.started_at);
            failure.map_or((false, 0, 0), |failure| (false, failure.lost, failure.pending))
        };
        progress.found += (lost + pending).saturating_sub(found);
        progress.mended += found.saturating_sub(lost + pending);
        (progress.lost, progress.pending) = (progress.lost + lost, progress.pending + pending);
        is_open
    }

    /// Starts the next inspection read if one is due, and returns whether it did. No other scrub read may be in flight.
    pub(super) fn step_inspections(&mut self, cx: &mut Context) -> bool {
        self.inspections.all.retain(|_, l| cx.now < l.polled_at + POLL_TIMEOUT);
        if cx.now < self.inspections.next {
            return false;
        }
        for (key, l) in &mut self.inspections.all {
            let Some(unit) = l.unit else { continue };
            match cx.store().next_stored(l.chunk, unit, UNITS_PER_READ).filter(|s| s.chunk == l.chunk) {
                Some(s) => {
                    l.unit = Some(s.unit + s.units);
                    self.inspections.reading = Some(*key);
                    self.check_units(cx, s.chunk, s.unit, s.units, false, false);
                    if Area::of(s.unit * BLOCKS_PER_UNIT) == Area::VersionIndex {
                        self.queue_version_repair(s.chunk, std::iter::empty());
                    }
                    return true;
                }
                // Units that failed the check have already been rechecked block by block when this runs.
                None => {
                    (l.unit, l.compare_at, l.shard_repair_due) = (None, cx.now, cx.now + SHARD_REPAIR_TIMEOUT);
                    self.failed_version_repairs
                        .retain(|chunk, failure| *chunk != l.chunk || failure.at >= l.started_at);
                }
            }
        }
        false
    }
    /// Records that `blocks` blocks of `chunk` were checked and that `bad` are confirmed corrupt.
    pub(super) fn record_inspected_blocks(
        &mut self,
        now: Nanos,
        chunk: ChunkId,
        blocks: u32,
        bad: &[chunk_store::BadBlock],
    ) {
        let (busy, inspections) = (self.clock.is_busy(now), &mut self.inspections);
        if let Some(l) =
            inspections.reading.take().and_then(|k| inspections.all.get_mut(&k)).filter(|l| l.chunk == chunk)
        {
            l.checked += u64::from(blocks);
            inspections.next = now + self.pace.pause(u64::from(blocks) * u64::from(BLOCK), 0, true, busy);
        }
        for l in inspections.all.values_mut().filter(|l| l.chunk == chunk) {
            l.bad.extend(bad.iter().map(|b| (b.block, b.crc)));
        }
    }

    /// Starts the replica comparison for inspections whose blocks have all been read.
    pub(super) fn step_compares(&mut self, cx: &mut Context, leader: Option<MdsId>) {
        let due =
            |l: &&mut Inspection| l.unit.is_none() && l.compared == ReplicaComparison::Open && cx.now >= l.compare_at;
        let mut ask: Vec<ChunkId> = vec![];
        for l in self.inspections.all.values_mut().filter(due) {
            if l.tries >= COMPARE_MAX {
                l.compared = ReplicaComparison::NotNow;
                continue;
            }
            (l.tries, l.comparing) = (l.tries + 1, true);
            l.compare_at = cx.now + super::light_scrub::REPLY_TIMEOUT + COMPARE_RETRY_INTERVAL;
            ask.push(l.chunk);
        }
        if !ask.is_empty() {
            ask.dedup();
            self.compare_now(cx, leader, ask);
        }
    }
    /// Records the result of comparing the replicas of `chunk`.
    pub(super) fn record_inspection_comparison(&mut self, now: Nanos, chunk: ChunkId, what: ReplicaComparison) {
        for l in self.inspections.all.values_mut().filter(|l| l.chunk == chunk && l.comparing) {
            l.comparing = false;
            match what {
                ReplicaComparison::NotNow | ReplicaComparison::Open => l.compare_at = now + COMPARE_RETRY_INTERVAL,
                known => l.compared = known,
            }
        }
    }
}
