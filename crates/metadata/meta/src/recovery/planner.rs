//! Scans the chunks for missing, misplaced and surplus replicas, and plans the next actions.

use super::homes::Homes;
use super::jobs::Jobs;
use super::trim::Surplus;
use crate::context::Context;
use crate::leases::Leases;
use crate::limits::{
    BACKGROUND_TAKEOVERS_MAX, DEGRADED_SCAN_BATCH, JOINS_MAX, LEAVING_SCAN_BATCH, MOVES_MAX, SURPLUS_MAX,
    full_scan_batch,
};
use crate::log::RaftLog;
use crate::servers::ChunkServers;
use crate::takeovers::Takeovers;
use crate::views::Views;
use marks::coverage_point;
use meta_state::ChunkRecord;
use std::collections::{BTreeMap, BTreeSet};
use types::{ChunkId, CsId, InodeId, Member, Nanos, ViewVer};
use wire::jobs::Job;

/// Cursors of the recovery scans. Each scan resumes in the next sweep and wraps around at the end.
#[derive(Default)]
pub(super) struct Scans {
    surplus: ChunkId,
    degraded: (usize, ChunkId),
    leaving: BTreeMap<CsId, ChunkId>,
    placement: PlacementScan,
}

impl Scans {
    pub fn request_placement_scan(&mut self) {
        (self.placement.found, self.placement.next_scan) = (true, Nanos::ZERO);
    }
    /// Returns true if a placement scan is running or another one is pending.
    pub fn has_placement_scan(&self) -> bool {
        self.placement.running || self.placement.found
    }
}

/// The scan of all chunks for replicas that could be placed better.
#[derive(Default)]
struct PlacementScan {
    /// The last chunk scanned.
    at: ChunkId,
    /// True while a scan is in progress.
    running: bool,
    /// True if the scan found a replica to move.
    found: bool,
    /// Earliest start of the next scan, which runs if something was found or usage is unbalanced.
    next_scan: Nanos,
    /// When the need for a scan was last checked, and which servers accepted replicas then.
    checked: Nanos,
    eligible: BTreeSet<CsId>,
    homes: Homes,
}

/// Pause after a placement scan that found work.
const BUSY_SCAN_INTERVAL: Nanos = Nanos::from_secs(1);
/// Pause after a placement scan that found nothing to do.
const IDLE_SCAN_INTERVAL: Nanos = Nanos::from_secs(30);

/// The actions that one sweep has decided on.
#[derive(Default)]
pub(super) struct Plan {
    pub joins: Vec<(ChunkId, ViewVer, CsId)>,
    pub takeovers: Vec<(InodeId, ChunkId)>,
    pub trims: Vec<(ChunkId, ViewVer, Member)>,
    pub suspects: Vec<ChunkId>,
}

impl Plan {
    /// Returns true if the plan already has an action for this chunk.
    fn contains(&self, chunk: ChunkId) -> bool {
        self.joins.iter().any(|b| b.0 == chunk)
            || self.takeovers.iter().any(|t| t.1 == chunk)
            || self.suspects.contains(&chunk)
    }
    /// Returns true if another background takeover may start.
    fn allows_takeover(&self, takeovers: &Takeovers) -> bool {
        takeovers.running_or_queued() + self.takeovers.len() + self.suspects.len() < BACKGROUND_TAKEOVERS_MAX
    }
}

/// The reason why a chunk gets another replica.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Reason {
    /// The chunk has too few usable replicas.
    Repair,
    /// One of its replicas should move to another server.
    Move,
}

/// What a plan is based on.
pub(super) struct Planner<'a> {
    pub cx: &'a Context,
    pub log: &'a RaftLog,
    pub servers: &'a ChunkServers,
    pub leases: &'a Leases,
    pub views: &'a Views,
    pub takeovers: &'a Takeovers,
    pub jobs: &'a Jobs,
}

impl Planner<'_> {
    /// Continues the scans. `in_flight` is the number of joins and view changes in progress.
    pub fn plan(&self, scans: &mut Scans, in_flight: usize) -> Plan {
        let mut plan = Plan::default();
        let surplus: Vec<ChunkId> = self.cx.state.surplus_after(scans.surplus).take(DEGRADED_SCAN_BATCH).collect();
        scans.surplus = surplus.last().copied().filter(|_| surplus.len() == DEGRADED_SCAN_BATCH).unwrap_or_default();
        for chunk in surplus.into_iter().filter(|_| !self.cx.is_paused(Job::Trim)) {
            match self.plan_trim(chunk) {
                Some(Surplus::Drop(ver, m)) => plan.trims.push((chunk, ver, m)),
                Some(Surplus::NeedsTakeover) if plan.allows_takeover(self.takeovers) => plan.suspects.push(chunk),
                _ => {}
            }
        }
        let surplus = self.cx.state.surplus().len();

        let has_capacity = |plan: &Plan, limit: usize| in_flight + plan.joins.len() < limit;
        // Check the most urgent chunks in every sweep, plus the next batch of the others.
        let first: Vec<ChunkId> = self.cx.state.degraded().take(DEGRADED_SCAN_BATCH).collect();
        let rest: Vec<_> = self.cx.state.degraded_after(scans.degraded).take(DEGRADED_SCAN_BATCH).collect();
        scans.degraded = rest.last().copied().filter(|_| rest.len() == DEGRADED_SCAN_BATCH).unwrap_or_default();
        let seen: BTreeSet<ChunkId> = first.iter().copied().collect();
        let returning = self.servers.expected_back(self.cx);
        let rest = rest.into_iter().map(|(_, chunk)| chunk).filter(|chunk| !seen.contains(chunk));
        for chunk in first.into_iter().chain(rest) {
            if !has_capacity(&plan, JOINS_MAX) {
                return plan;
            }
            if self.cx.is_paused(Job::Replicate) {
                break;
            }
            self.plan_new_replica(chunk, Reason::Repair, &mut plan, |record| {
                let members: Vec<CsId> = record.view.members.iter().map(|m| m.cs).collect();
                // Wait for a restarting server. It needs only a small resync, whereas any other server needs the whole
                // chunk.
                if members.len() > 1 && returning.iter().any(|cs| self.cx.state.has_resync_base(*cs, chunk)) {
                    coverage_point!("recovery.awaited");
                    return None;
                }
                self.servers.place_joiner(self.cx, chunk, &members, self.log.seed(chunk))
            });
        }
        scans.leaving.retain(|cs, _| self.servers.is_leaving(*cs));
        for cs in self.servers.leaving().filter(|cs| !self.cx.is_paused(self.cx.job_for(*cs))) {
            let from = scans.leaving.entry(cs).or_default();
            let chunks: Vec<ChunkId> =
                self.cx.state.chunks_on(cs, ChunkId(from.0 + 1)).take(LEAVING_SCAN_BATCH).collect();
            let end = chunks.len() < LEAVING_SCAN_BATCH;
            // Replicas on an offline server are repaired, and those on a running server are moved.
            let (limit, why) = if self.servers.is_running(self.cx, cs) {
                (MOVES_MAX, Reason::Move)
            } else {
                (JOINS_MAX, Reason::Repair)
            };
            let mut all = true;
            for chunk in chunks {
                if !has_capacity(&plan, limit) || (why == Reason::Move && surplus >= SURPLUS_MAX) {
                    all = false;
                    break;
                }
                *from = chunk;
                self.plan_new_replica(chunk, why, &mut plan, |record| self.place_replacement(chunk, record));
            }
            if end && all {
                *from = ChunkId::default();
            }
        }
        if surplus < SURPLUS_MAX {
            self.scan_placement(&mut scans.placement, in_flight, &mut plan);
        }
        plan
    }

    /// Scans all chunks for better placements when servers were added, volumes have moved or usage is unbalanced.
    fn scan_placement(&self, scan: &mut PlacementScan, in_flight: usize, plan: &mut Plan) {
        let placing = self.servers.placing(self.cx);
        if !scan.running {
            if self.cx.now.since(scan.checked) < BUSY_SCAN_INTERVAL {
                return;
            }
            scan.checked = self.cx.now;
            let open: BTreeSet<CsId> = placing.eligible_servers().collect();
            let has_new_servers = !open.is_subset(&scan.eligible);
            scan.eligible = open;
            let due = self.cx.now >= scan.next_scan && (scan.found || self.servers.imbalance(self.cx) > 0);
            if !scan.homes.need_scan(self.cx) && !has_new_servers && !due {
                return;
            }
            (scan.running, scan.found, scan.at) = (true, false, ChunkId::default());
        }
        let batch = full_scan_batch(self.cx.state.counts().chunks);
        let chunks: Vec<ChunkId> = self.cx.state.chunks_after(scan.at).take(batch).collect();
        for chunk in &chunks {
            if in_flight + plan.joins.len() >= MOVES_MAX {
                return;
            }
            scan.at = *chunk;
            let record = self.cx.state.chunk(*chunk);
            if record.is_some_and(|record| self.place_better(*chunk, &record).is_some()) {
                scan.found = true;
                let begun = plan.joins.len();
                self.plan_new_replica(*chunk, Reason::Move, plan, |record| self.place_better(*chunk, record));
                // Reserve the space so that the following placements account for it.
                plan.joins[begun..].iter().for_each(|(chunk, _, to)| placing.reserve(*to, *chunk));
            }
        }
        if chunks.len() < batch {
            scan.running = false;
            scan.next_scan = self.cx.now + if scan.found { BUSY_SCAN_INTERVAL } else { IDLE_SCAN_INTERVAL };
        }
    }

    /// Plans the next step towards a new replica on the server chosen by `to`, unless the chunk is busy.
    fn plan_new_replica(
        &self,
        chunk: ChunkId,
        why: Reason,
        plan: &mut Plan,
        to: impl FnOnce(&ChunkRecord) -> Option<CsId>,
    ) {
        if self.views.is_changing(chunk)
            || self.takeovers.contains(chunk)
            || plan.contains(chunk)
            || self.cx.state.lost_chunks().contains(&chunk)
        {
            return;
        }
        let Some(record) = self.cx.state.chunk(chunk) else { return };
        if record.view.joiner.is_some() || record.view.members.len() > usize::from(record.norm) {
            return;
        }
        // A running member is needed as the source.
        if !record.view.members.iter().any(|m| self.servers.is_running(self.cx, m.cs)) {
            return;
        }
        // A move ends with dropping a member, which requires all remaining members to be healthy.
        let is_healthy = |m: &Member| {
            self.servers.is_leaving(m.cs) || self.servers.is_running(self.cx, m.cs) && self.servers.has_inventory(m.cs)
        };
        if why == Reason::Move && !record.view.members.iter().all(is_healthy) {
            return;
        }
        if self.leases.has_suspects(record.ino) || self.leases.has_revocations(record.ino) {
            return;
        }
        let written = self.leases.writer(record.ino).is_some();
        let waited_for = self.leases.first_waiter(record.ino).is_some();
        if !written && waited_for {
            return;
        }
        let can_join = written || self.leases.is_last_known(record.ino, chunk);
        let Some(to) = (can_join || plan.allows_takeover(self.takeovers)).then(|| to(&record)).flatten() else {
            return;
        };
        if can_join {
            plan.joins.push((chunk, record.view.ver, to));
        } else if self.leases.has_holders(record.ino) {
            plan.suspects.push(chunk); // Only readers hold the file. Their leases are recalled for the takeover.
        } else {
            plan.takeovers.push((record.ino, chunk));
        }
    }

    /// Chooses the server that replaces a leaving server's replica.
    fn place_replacement(&self, chunk: ChunkId, record: &ChunkRecord) -> Option<CsId> {
        let (stay, go): (Vec<CsId>, Vec<CsId>) =
            record.view.members.iter().map(|m| m.cs).partition(|cs| !self.servers.is_leaving(*cs));
        if go.is_empty() {
            return None;
        }
        coverage_point!("recovery.elsewhere");
        let (rule, seed) = (self.cx.rule_of(chunk), self.log.seed(chunk));
        self.servers.placing(self.cx).choose_excluding(&go, 1, rule, &stay, seed).first().copied()
    }

    /// Returns a better server for one of the chunk's replicas, if a move is worthwhile.
    fn place_better(&self, chunk: ChunkId, record: &ChunkRecord) -> Option<CsId> {
        let members = self.servers.stable_servers(self.cx, record).filter(|_| !record.is_degraded())?;
        let (rule, placing) = (self.cx.rule_of(chunk), self.servers.placing(self.cx));
        if let Some((_, to)) = placing.relocate(rule, &members, self.log.seed(chunk)) {
            coverage_point!("recovery.apart");
            return Some(to).filter(|_| !self.cx.is_paused(Job::Relocate));
        }
        if let Some((_, to)) =
            placing.localize(rule, &members, self.cx.settled_home_of(record.ino), self.log.seed(chunk))
        {
            return Some(to).filter(|_| !self.cx.is_paused(Job::Relocate));
        }
        let to = placing.rebalance(rule, &members, self.cx.home_of(record.ino), self.log.seed(chunk));
        let to = to.filter(|_| self.may_balance())?;
        coverage_point!("recovery.rebalance");
        Some(to)
    }

    /// Balancing runs last, because moves by other jobs change the usage and prefer emptier servers anyway.
    fn may_balance(&self) -> bool {
        !self.cx.is_paused(Job::Balance) && !self.jobs.has_priority_moves()
    }
}
