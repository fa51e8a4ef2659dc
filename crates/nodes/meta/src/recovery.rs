//! Decides which chunks gain a replica and which lose a surplus one. In order of priority, it handles degraded chunks,
//! replicas on leaving or offline servers, replicas that needlessly share a domain or are on the wrong tier, and
//! unbalanced usage.

use crate::MetaServer;
use crate::leader::{Leader, Server};
use crate::limits::{
    BACKGROUND_TAKEOVERS_MAX, DEGRADED_SCAN_BATCH, JOINS_MAX, LEAVING_SCAN_BATCH, MOVES_MAX, SURPLUS_MAX,
    full_scan_batch,
};
use crate::propose::OnApply;
use crate::takeovers::start_takeover;
use crate::trim::Surplus;
use host::node::Effects;
use marks::mark;
use meta_state::{AdminState, ChunkRecord, Command, ROOT, ViewChange};
use std::collections::{BTreeMap, BTreeSet};
use types::{ChunkId, CsId, InodeId, Member, Nanos, ViewVer};
use wire::jobs::Job;
use wire::names::{MetaError, MetaOp};
use wire::settings::{FILL_MARGIN, FREE_MARGIN, MAX_OFFLINE_HOSTS, OFFLINE_TIMEOUT, RESTART_TIMEOUT, Setting};

/// Cursors of the recovery scans. Each scan resumes in the next sweep and wraps around at the end.
#[derive(Default)]
pub(crate) struct Scans {
    surplus: ChunkId,
    degraded: (usize, ChunkId),
    leaving: BTreeMap<CsId, ChunkId>,
    placement: PlacementScan,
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
}

/// Pause after a placement scan that found work.
const BUSY_SCAN_INTERVAL: Nanos = Nanos::from_secs(1);
/// Pause after a placement scan that found nothing to do.
const IDLE_SCAN_INTERVAL: Nanos = Nanos::from_secs(30);

/// The actions that one sweep has decided on.
#[derive(Default)]
struct Plan {
    joins: Vec<(ChunkId, ViewVer, CsId)>,
    takeovers: Vec<(InodeId, ChunkId)>,
    trims: Vec<(ChunkId, ViewVer, Member)>,
    suspects: Vec<ChunkId>,
}

impl Plan {
    /// Returns true if the plan already has an action for this chunk.
    fn contains(&self, c: ChunkId) -> bool {
        self.joins.iter().any(|b| b.0 == c) || self.takeovers.iter().any(|t| t.1 == c) || self.suspects.contains(&c)
    }
    /// Returns true if another background takeover may start.
    fn allows_takeover(&self, l: &Leader) -> bool {
        l.takeovers.len() + l.takeover_queue.chunks.len() + self.takeovers.len() + self.suspects.len()
            < BACKGROUND_TAKEOVERS_MAX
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

impl MetaServer {
    /// Rescans all chunks after placement requirements have changed.
    pub(crate) fn rescan_all_chunks(&mut self) {
        self.leader.iter_mut().for_each(|l| l.jobs.invalidate_counts());
        (self.scans.placement.found, self.scans.placement.next_scan) = (true, Nanos::ZERO);
    }
    /// Returns true if a placement scan is running or another one is pending.
    pub(crate) fn has_placement_scan(&self) -> bool {
        self.scans.placement.running || self.scans.placement.found
    }
    pub(crate) fn is_paused(&self, job: Job) -> bool {
        self.setting_value(job.pause_setting()) == 1
    }
    /// Returns true if an operator put the server into maintenance, so that it is expected back.
    fn is_in_maintenance(&self, s: &Server) -> bool {
        s.admin_state == AdminState::Maintenance && self.cfg.rules.maintenance_is_waited_for
    }
    pub(crate) fn setting_value(&self, setting: &Setting) -> u64 {
        self.state.setting(setting.name).and_then(|v| setting.parse(&v).ok()).unwrap_or(setting.default)
    }
    /// Returns the bytes that new replicas must leave free on a server with this capacity.
    pub(crate) fn reserved_bytes(&self, capacity: u64) -> u64 {
        let share = u128::from(capacity) * u128::from(self.setting_value(&FILL_MARGIN)) / 100;
        (share as u64).max(self.setting_value(&FREE_MARGIN) << 20).min(capacity)
    }
    /// Returns the servers that have been unreachable for so long that they are no longer waited for.
    pub(crate) fn offline(&self) -> BTreeSet<CsId> {
        let timeout = Nanos::from_millis(self.setting_value(&OFFLINE_TIMEOUT));
        let long =
            |s: &Server| s.is_dead(self.now) && self.now.since(s.last_seen) >= timeout && !self.is_in_maintenance(s);
        self.servers
            .iter()
            .filter(|(_, s)| s.admin_state != AdminState::Dropped && long(s))
            .map(|(cs, _)| *cs)
            .collect()
    }
    /// Recovery from offline servers is suspended while so many hosts are offline that the network may be at fault,
    /// unless an operator raises the limit. Returns the number of offline hosts and the limit in that case.
    pub(crate) fn recovery_suspension(&self, offline: &BTreeSet<CsId>) -> Option<(u64, u64)> {
        let limit = self.setting_value(&MAX_OFFLINE_HOSTS);
        let hosts: BTreeSet<&str> =
            offline.iter().filter_map(|cs| self.servers.get(cs)).map(|s| s.host.as_str()).collect();
        let hosts = hosts.len() as u64;
        (limit > 0 && hosts > limit).then_some((hosts, limit))
    }

    /// Starts the most urgent recovery actions, up to the concurrency limits.
    pub(crate) fn sweep_recovery(&mut self, fx: &mut Effects) {
        self.sweep_admin_states();
        let Some(l) = &self.leader else { return };
        // Unapplied view changes of any kind count too.
        let in_flight = self.state.joining().len() + l.changing.len();
        let mut scans = std::mem::take(&mut self.scans);
        let plan = self.plan_recovery(l, &mut scans, in_flight);
        self.scans = scans;
        if !plan.joins.is_empty() {
            self.leader
                .iter_mut()
                .for_each(|l| l.throttle.charge(plan.joins.len() as u64 * wire::server::REPLICA_OVERHEAD_BYTES));
            self.placement_cache.invalidate();
        }
        for (c, ver, to) in plan.joins {
            if let (Some(l), Some(rec)) = (&mut self.leader, self.state.chunk(c)) {
                l.failures.copy_started(self.now, c, rec.view.members);
                // The server's inventory described an earlier replica, which this join replaces.
                if self.cfg.rules.suspicions_end {
                    l.unusable.remove(&(to, c));
                }
            }
            self.propose_view_change(c, ver, ViewChange::JoinBegin(to));
        }
        self.begin_trims(plan.trims, fx);
        for c in plan.suspects {
            self.mark_suspect(c);
        }
        for (ino, c) in plan.takeovers {
            start_takeover(self, ino, c);
        }
    }

    fn plan_recovery(&self, l: &Leader, scans: &mut Scans, in_flight: usize) -> Plan {
        let mut t = Plan::default();
        let surplus: Vec<ChunkId> = self.state.surplus_after(scans.surplus).take(DEGRADED_SCAN_BATCH).collect();
        scans.surplus = surplus.last().copied().filter(|_| surplus.len() == DEGRADED_SCAN_BATCH).unwrap_or_default();
        for c in surplus.into_iter().filter(|_| !self.is_paused(Job::Trim)) {
            match self.plan_trim(l, c) {
                Some(Surplus::Drop(ver, m)) => t.trims.push((c, ver, m)),
                Some(Surplus::NeedsTakeover) if t.allows_takeover(l) => t.suspects.push(c),
                _ => {}
            }
        }
        let surplus = self.state.surplus().len();

        let has_capacity = |t: &Plan, limit: usize| in_flight + t.joins.len() < limit;
        // Check the most urgent chunks in every sweep, plus the next batch of the others.
        let first: Vec<ChunkId> = self.state.degraded().take(DEGRADED_SCAN_BATCH).collect();
        let rest: Vec<_> = self.state.degraded_after(scans.degraded).take(DEGRADED_SCAN_BATCH).collect();
        scans.degraded = rest.last().copied().filter(|_| rest.len() == DEGRADED_SCAN_BATCH).unwrap_or_default();
        let seen: BTreeSet<ChunkId> = first.iter().copied().collect();
        let returning = self.expected_back();
        for c in first.into_iter().chain(rest.into_iter().map(|(_, c)| c).filter(|c| !seen.contains(c))) {
            if !has_capacity(&t, JOINS_MAX) {
                return t;
            }
            if self.is_paused(Job::Replicate) {
                break;
            }
            self.plan_new_replica(l, c, Reason::Repair, &mut t, |rec| {
                let members: Vec<CsId> = rec.view.members.iter().map(|m| m.cs).collect();
                // Wait for a restarting server. It needs only a small resync, whereas any other server needs the whole
                // chunk.
                if members.len() > 1 && returning.iter().any(|cs| self.state.has_resync_base(*cs, c)) {
                    mark!("recovery.awaited");
                    return None;
                }
                self.place_joiner(c, &members)
            });
        }
        scans.leaving.retain(|cs, _| self.leaving.contains(cs));
        for cs in self.leaving.iter().filter(|cs| !self.is_paused(self.job_for(**cs))) {
            let from = scans.leaving.entry(*cs).or_default();
            let some: Vec<ChunkId> = self.state.chunks_on(*cs, ChunkId(from.0 + 1)).take(LEAVING_SCAN_BATCH).collect();
            let end = some.len() < LEAVING_SCAN_BATCH;
            // Replicas on an offline server are repaired, and those on a running server are moved.
            let (limit, why) =
                if self.is_running(*cs) { (MOVES_MAX, Reason::Move) } else { (JOINS_MAX, Reason::Repair) };
            let mut all = true;
            for c in some {
                if !has_capacity(&t, limit) || (why == Reason::Move && surplus >= SURPLUS_MAX) {
                    all = false;
                    break;
                }
                *from = c;
                self.plan_new_replica(l, c, why, &mut t, |rec| self.place_replacement(c, rec));
            }
            if end && all {
                *from = ChunkId::default();
            }
        }
        if surplus < SURPLUS_MAX {
            self.scan_placement(l, &mut scans.placement, in_flight, &mut t);
        }
        t
    }
    /// Returns the job that rebuilds the replicas of a leaving or offline server.
    pub(crate) fn job_for(&self, cs: CsId) -> Job {
        if self.state.admin_state(cs) == AdminState::Releasing { Job::Release } else { Job::Replicate }
    }
    /// Returns the servers that went down only recently or are down for maintenance.
    fn expected_back(&self) -> Vec<CsId> {
        let soon = Nanos::from_millis(self.setting_value(&RESTART_TIMEOUT).min(self.setting_value(&OFFLINE_TIMEOUT)));
        let recent = |s: &Server| {
            s.admin_state.is_in_service()
                && s.is_dead(self.now)
                && (self.now.since(s.last_seen) < soon || self.is_in_maintenance(s))
        };
        self.servers.iter().filter(|(_, s)| recent(s)).map(|(cs, _)| *cs).collect()
    }
    /// Scans all chunks for better placements when servers were added or usage is unbalanced.
    fn scan_placement(&self, l: &Leader, d: &mut PlacementScan, in_flight: usize, t: &mut Plan) {
        let p = self.placing();
        if !d.running {
            if self.now.since(d.checked) < BUSY_SCAN_INTERVAL {
                return;
            }
            d.checked = self.now;
            let open: BTreeSet<CsId> = p.eligible_servers().collect();
            let came = !open.is_subset(&d.eligible);
            d.eligible = open;
            let due = self.now >= d.next_scan && (d.found || self.imbalance() > 0);
            if !came && !due {
                return;
            }
            (d.running, d.found, d.at) = (true, false, ChunkId::default());
        }
        let batch = full_scan_batch(self.state.counts().chunks);
        let some: Vec<ChunkId> = self.state.chunks_after(d.at).take(batch).collect();
        for c in &some {
            if in_flight + t.joins.len() >= MOVES_MAX {
                return;
            }
            d.at = *c;
            let rec = self.state.chunk(*c);
            if rec.is_some_and(|rec| self.place_better(*c, &rec).is_some()) {
                d.found = true;
                let begun = t.joins.len();
                self.plan_new_replica(l, *c, Reason::Move, t, |rec| self.place_better(*c, rec));
                // Reserve the space so that the following placements account for it.
                t.joins[begun..].iter().for_each(|(c, _, to)| p.reserve(*to, *c));
            }
        }
        if some.len() < batch {
            d.running = false;
            d.next_scan = self.now + if d.found { BUSY_SCAN_INTERVAL } else { IDLE_SCAN_INTERVAL };
        }
    }

    /// Returns the servers' total deficit in bytes under the root directory's layout.
    pub(crate) fn imbalance(&self) -> u64 {
        let root = self.state.inode(ROOT).map(|i| i.layout).unwrap_or_default();
        self.placing().total_deficit(self.rule(&root))
    }

    /// Plans the next step towards a new replica on the server chosen by `to`, unless the chunk is busy.
    fn plan_new_replica(
        &self,
        l: &Leader,
        c: ChunkId,
        why: Reason,
        t: &mut Plan,
        to: impl FnOnce(&ChunkRecord) -> Option<CsId>,
    ) {
        if l.changing.contains(&c) || l.is_taking_over(c) || t.contains(c) || self.state.lost_chunks().contains(&c) {
            return;
        }
        let Some(rec) = self.state.chunk(c) else { return };
        if rec.view.joiner.is_some() || rec.view.members.len() > usize::from(rec.norm) {
            return;
        }
        // A running member is needed as the source.
        if !rec.view.members.iter().any(|m| self.is_running(m.cs)) {
            return;
        }
        // A move ends with dropping a member, which requires all remaining members to be healthy.
        let well = |m: &Member| self.leaving.contains(&m.cs) || self.is_running(m.cs) && l.inventoried.contains(&m.cs);
        if why == Reason::Move && !rec.view.members.iter().all(well) {
            return;
        }
        let f = l.files.get(&rec.ino);
        if f.is_some_and(|f| !f.suspects.is_empty() || !f.revoked.is_empty()) {
            return;
        }
        let written = f.is_some_and(|f| f.writer().is_some());
        let waited_for = f.is_some_and(|f| !f.queue.is_empty());
        if !written && waited_for {
            return;
        }
        let can_join = written || l.lasts.is_known(rec.ino, c);
        let Some(to) = (can_join || t.allows_takeover(l)).then(|| to(&rec)).flatten() else { return };
        if can_join {
            t.joins.push((c, rec.view.ver, to));
        } else {
            match f.is_none_or(|f| f.holders.is_empty()) {
                true => t.takeovers.push((rec.ino, c)),
                false => t.suspects.push(c), // Only readers hold the file. Their leases are recalled for the takeover.
            }
        }
    }

    /// Chooses the server that replaces a leaving server's replica.
    fn place_replacement(&self, c: ChunkId, rec: &ChunkRecord) -> Option<CsId> {
        let (stay, go): (Vec<CsId>, Vec<CsId>) =
            rec.view.members.iter().map(|m| m.cs).partition(|cs| !self.leaving.contains(cs));
        if go.is_empty() {
            return None;
        }
        mark!("recovery.elsewhere");
        self.placing().choose_excluding(&go, 1, self.rule_of(c), &stay, self.seed(c)).first().copied()
    }
    /// Returns the chunk's servers if all are running and none is leaving. Otherwise the placement cannot be judged,
    /// because an offline server may return.
    pub(crate) fn stable_servers(&self, rec: &ChunkRecord) -> Option<Vec<CsId>> {
        rec.view
            .members
            .iter()
            .map(|m| (self.is_running(m.cs) && !self.leaving.contains(&m.cs)).then_some(m.cs))
            .collect()
    }
    /// Returns a better server for one of the chunk's replicas, if a move is worthwhile.
    fn place_better(&self, c: ChunkId, rec: &ChunkRecord) -> Option<CsId> {
        let members = self.stable_servers(rec).filter(|_| !rec.is_degraded())?;
        let (rule, p) = (self.rule_of(c), self.placing());
        if let Some((_, to)) = p.relocate(rule, &members, self.seed(c)) {
            mark!("recovery.apart");
            return Some(to).filter(|_| !self.is_paused(Job::Relocate));
        }
        let to = p.rebalance(rule, &members, self.seed(c)).filter(|_| self.may_balance())?;
        mark!("recovery.rebalance");
        Some(to)
    }
    /// Balancing runs last, because moves by other jobs change the usage and prefer emptier servers anyway.
    fn may_balance(&self) -> bool {
        !self.is_paused(Job::Balance) && self.leader.as_ref().is_some_and(|l| !l.jobs.has_priority_moves())
    }

    /// Rejects the release of a server if too few servers or too little space would remain, which only the leader can
    /// determine.
    pub(crate) fn check_release(&self, op: &MetaOp) -> Option<MetaError> {
        let MetaOp::ReleaseCs { cs, force: false } = op else { return None };
        let this = self.servers.get(cs).filter(|_| self.state.admin_state(*cs).is_in_service())?;
        let root = self.state.inode(ROOT)?.layout;
        // Assume that its replicas belong on its own tier. Knowing for sure would require scanning every file.
        let rule = self.rule(&types::Layout { tier: this.tier(), ..root });
        let (domain, norm) = (rule.domain, rule.replicas);
        let others = |all: bool| -> Vec<CsId> {
            let stays = |id: &CsId, s: &Server| {
                self.state.admin_state(*id).is_in_service()
                    && rule.allows(s.tier())
                    && s.registered
                    && !s.is_dead(self.now)
            };
            self.servers.iter().filter(|(id, s)| stays(id, s) && (all || *id != cs)).map(|(id, _)| *id).collect()
        };
        let (before, after) = (others(true), others(false));
        let apart = |list: &[CsId]| self.placing().spread(domain, list).min(norm);
        if after.len() < norm || apart(&after) < apart(&before) {
            return Some(MetaError::TooFewCs);
        }
        let free: u64 = after.iter().map(|cs| self.servers[cs].free()).sum();
        // The data on other servers that are being released needs space too.
        let releasing = self.servers.iter().filter(|(id, _)| self.state.admin_state(**id) == AdminState::Releasing);
        let going: u64 = releasing.map(|(_, s)| s.space.allocated).sum();
        (free < this.space.allocated + going).then_some(MetaError::CsFull)
    }

    /// Updates the set of leaving servers, and drops released servers that have no replicas left.
    pub(crate) fn sweep_admin_states(&mut self) {
        let state = &self.state;
        self.servers.retain(|cs, _| state.admin_state(*cs) != AdminState::Dropped);
        for (cs, s) in &mut self.servers {
            s.admin_state = state.admin_state(*cs);
        }
        // This includes servers that never registered.
        let empty: Vec<CsId> = state.releasing().filter(|cs| state.replicas_on(*cs) == 0).collect();
        let Some(l) = &mut self.leader else { return };
        l.dropping.retain(|cs| state.admin_state(*cs) == AdminState::Releasing);
        let done: Vec<CsId> = empty.into_iter().filter(|cs| !l.dropping.contains(cs)).collect();
        let time = self.wall_time();
        for cs in done {
            if self.propose(&Command::DropCs { cs, time }, OnApply::Nothing) {
                mark!("recovery.dropped");
                self.leader.as_mut().into_iter().for_each(|l| _ = l.dropping.insert(cs));
            }
        }
        let mut leaving = self.offline();
        if self.recovery_suspension(&leaving).is_some() {
            leaving.clear();
        }
        leaving.extend(self.servers.iter().filter(|(_, s)| s.admin_state == AdminState::Releasing).map(|(cs, _)| *cs));
        if self.leaving != leaving {
            self.leaving = leaving;
            self.placement_cache.invalidate();
        }
    }
}
