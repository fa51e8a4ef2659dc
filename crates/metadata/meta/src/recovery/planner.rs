//! Scans the chunks for missing, misplaced and surplus replicas, and plans the next actions.

use super::endangered::Endangered;
use super::homes::Homes;
use super::jobs::Jobs;
use super::sizes::{Sizes, Subject};
use super::space_budget::{Admission, Incoming, Request, SpaceBudget, may_resync};
use super::transfers::{Reason, Transfers};
use super::trim::Surplus;
use crate::background::{Cursor, JobStatus};
use crate::budget::TURN_BUDGET;
use crate::context::Context;
use crate::leases::Leases;
use crate::limits::{DEGRADED_SCAN_BATCH, FULL_SCAN_BATCH_MIN, LEAVING_SCAN_BATCH, full_scan_batch, takeovers_max};
use crate::log::RaftLog;
use crate::servers::{ChunkServers, Placing, Priority, SpaceNeed, servers_of};
use crate::takeovers::Takeovers;
use crate::views::Views;
use marks::{coverage_point, invariant};
use meta_state::ChunkRecord;
use std::collections::{BTreeMap, BTreeSet};
use types::{ChunkId, CsId, InodeId, Member, Nanos, ViewVer};
use wire::jobs::Job;

/// Cursors of the recovery scans. Each scan resumes in the next sweep and wraps around at the end.
#[derive(Default)]
pub(super) struct Scans {
    surplus: Cursor<ChunkId>,
    degraded: Cursor<(usize, ChunkId)>,
    leaving: BTreeMap<CsId, Cursor<ChunkId>>,
    placement: PlacementScan,
    endangered: Endangered,
    /// Chunks of leaving servers whose takeover has been started, so that they can get their replica.
    prepared: BTreeSet<ChunkId>,
    /// The joins that have been proposed, and may not have been applied.
    proposed: Vec<(ChunkId, CsId)>,
}

impl Scans {
    pub fn request_placement_scan(&mut self) {
        self.placement.found = true;
        self.placement.cursor.schedule(Nanos::ZERO);
    }
    /// Returns true if a placement scan is running or another one is pending.
    pub fn has_placement_scan(&self) -> bool {
        self.placement.cursor.is_running() || self.placement.found
    }
    /// Returns the status of a job, as far as its scan determines it.
    pub fn status(&self, job: Job) -> JobStatus {
        let status = JobStatus::new(job.name()).with_pause_setting(job.pause_setting());
        match job {
            Job::Replicate => status.with_cursor(&self.degraded),
            Job::Relocate | Job::Balance => status.with_cursor(&self.placement.cursor),
            Job::Trim => status.with_cursor(&self.surplus),
            // Each server has its own position in these jobs.
            Job::Release | Job::Scrub => status,
        }
    }
}

/// The scan of all chunks for replicas that could be placed better.
#[derive(Default)]
struct PlacementScan {
    /// The last chunk scanned, and the earliest start of the next scan, which runs if something was found or usage is unbalanced.
    cursor: Cursor<ChunkId>,
    /// True if the scan found a replica to move.
    found: bool,
    /// When the need for a scan was last checked, and which servers accepted replicas then.
    checked: Nanos,
    eligible: BTreeSet<CsId>,
    homes: Homes,
}

/// Pause after a placement scan that found work.
const BUSY_SCAN_INTERVAL: Nanos = Nanos::from_secs(1);
/// Pause after a placement scan that found nothing to do.
const IDLE_SCAN_INTERVAL: Nanos = Nanos::from_secs(30);
/// While fewer joins than this are running, a placement scan waits for a busy server. Otherwise it passes over that many chunks in
/// each sweep, because others may have idle servers.
const FEW_JOINS: usize = 24;

/// The actions that one sweep has decided on.
#[derive(Default)]
pub(super) struct Plan {
    pub joins: Vec<(ChunkId, ViewVer, CsId)>,
    pub takeovers: Vec<(InodeId, ChunkId)>,
    pub trims: Vec<(ChunkId, ViewVer, Member)>,
    pub suspects: Vec<ChunkId>,
    /// The members that the takeovers of those suspects must drop, unless they reply.
    pub unwanted: Vec<(ChunkId, Member)>,
    /// The replicas whose size decides whether a join fits.
    pub size_queries: Vec<Subject>,
}

/// A plan that is being made.
struct Draft<'a> {
    plan: Plan,
    transfers: Transfers<'a>,
    space: SpaceBudget<'a>,
    /// How many more takeovers may start in the background. Some may be stuck waiting for servers.
    takeovers_left: usize,
    former: FormerMembers,
}

/// The servers that may have former replicas of degraded chunks.
struct FormerMembers {
    all: Vec<CsId>,
    /// The servers that went down only recently.
    returning: Vec<CsId>,
}

impl FormerMembers {
    fn new(cx: &Context, servers: &ChunkServers) -> FormerMembers {
        let has_tombstones = |cs: &CsId| cx.state.tombstones_from(*cs, Default::default()).next().is_some();
        if cx.state.degraded().len() == 0 {
            return FormerMembers { all: Vec::new(), returning: Vec::new() };
        }
        let returning = servers.expected_back(cx).into_iter().filter(has_tombstones).collect();
        FormerMembers { all: servers.ids().filter(has_tombstones).collect(), returning }
    }

    /// Returns how many chunks a scan may examine in one sweep. Each takes a lookup for every server.
    fn batch(&self) -> usize {
        (TURN_BUDGET / self.all.len().max(1)).clamp(4, DEGRADED_SCAN_BATCH)
    }
}

/// What has become of a chunk that should get another replica.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Step {
    Joining,
    /// The chunk needs a takeover first, or its size has to be measured.
    Preparing,
    /// A limit on the joins is reached, or other joins may need the space.
    Limited,
    /// The chunk needs no replica, or cannot get one now.
    Skipped,
}

/// The destination of a replica that should move.
#[derive(Clone, Copy)]
enum BetterPlace {
    /// It is in a better failure domain or tier, or on the host that uses the volume.
    Preferred(CsId),
    /// It is below its share.
    Emptier(CsId),
}

impl BetterPlace {
    fn server(self) -> CsId {
        let (BetterPlace::Preferred(cs) | BetterPlace::Emptier(cs)) = self;
        cs
    }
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
    pub sizes: &'a Sizes,
}

impl Planner<'_> {
    /// Continues the scans.
    pub fn plan(&self, scans: &mut Scans, incoming: &mut Incoming) -> Plan {
        let (cx, servers) = (self.cx, self.servers);
        scans.proposed.retain(|(chunk, _)| self.views.is_changing(*chunk));
        let mut draft = Draft {
            plan: Plan::default(),
            transfers: Transfers::new(cx, servers, &scans.proposed, incoming),
            space: SpaceBudget {
                cx,
                servers,
                sizes: self.sizes,
                incoming,
                held_back: self.jobs.held_back(cx, servers),
            },
            takeovers_left: (takeovers_max(servers.len()) / 4).saturating_sub(self.takeovers.running_or_queued()),
            former: FormerMembers::new(cx, servers),
        };
        self.scan_surplus(&mut scans.surplus, &mut draft);
        if !cx.is_paused(Job::Replicate) {
            self.replace_full_members(&mut draft);
            self.scan_endangered(&mut scans.endangered, &mut draft);
            self.scan_degraded(&mut scans.degraded, &mut draft);
        }
        // Moves pause while many chunks have a surplus member that has yet to be dropped.
        let may_move = cx.state.surplus().len() < takeovers_max(servers.len());
        self.scan_leaving(scans, may_move, &mut draft);
        if may_move {
            self.scan_placement(&mut scans.placement, &mut draft);
        }
        scans.proposed.extend(draft.plan.joins.iter().map(|(chunk, _, to)| (*chunk, *to)));
        draft.plan
    }

    fn scan_surplus(&self, cursor: &mut Cursor<ChunkId>, draft: &mut Draft) {
        let surplus: Vec<ChunkId> =
            self.cx.state.surplus_after(cursor.position_or_start()).take(DEGRADED_SCAN_BATCH).collect();
        cursor.advance_or_finish(surplus.get(DEGRADED_SCAN_BATCH - 1).copied());
        surplus.into_iter().for_each(|chunk| self.trim(chunk, draft));
    }

    fn trim(&self, chunk: ChunkId, draft: &mut Draft) {
        match (!self.cx.is_paused(Job::Trim)).then(|| self.plan_trim(chunk)).flatten() {
            Some(Surplus::Drop(ver, m)) => draft.plan.trims.push((chunk, ver, m)),
            Some(Surplus::NeedsTakeover) if draft.takeovers_left > 0 => {
                draft.takeovers_left -= 1;
                draft.plan.suspects.push(chunk);
            }
            Some(Surplus::Replace(member)) if draft.takeovers_left > 0 => {
                draft.takeovers_left -= 1;
                draft.plan.suspects.push(chunk);
                draft.plan.unwanted.push((chunk, member));
            }
            _ => {}
        }
    }

    fn replace_full_members(&self, draft: &mut Draft) {
        for (chunk, full) in self.views.full_members.waiting() {
            self.plan_new_replica(chunk, Reason::FullMember, draft, |_, _, _| {
                self.servers.place_successor(self.cx, chunk, full, self.log.seed(chunk))
            });
        }
    }

    fn scan_endangered(&self, endangered: &mut Endangered, draft: &mut Draft) {
        endangered.scan(self.cx, self.servers);
        let mut searches = 0..draft.former.batch();
        for entry @ (_, chunk) in Vec::from_iter(endangered.queue.iter().copied().take(2 * DEGRADED_SCAN_BATCH)) {
            if searches.is_empty() {
                return;
            }
            let step = self.plan_new_replica(chunk, Reason::Repair, draft, |placing, record, former| {
                let missing = || {
                    (record.is_degraded() || self.servers.sites().has_lost_member(self.cx, &record.view))
                        .then(|| searches.next().and(self.place_missing(placing, chunk, record, former)))?
                };
                self.place_replacement(placing, chunk, record).or_else(missing)
            });
            if matches!(step, Step::Joining | Step::Skipped) {
                endangered.queue.remove(&entry);
            }
        }
    }

    /// Checks the most urgent chunks in every sweep, plus the next batch of the others.
    fn scan_degraded(&self, cursor: &mut Cursor<(usize, ChunkId)>, draft: &mut Draft) {
        let batch = draft.former.batch();
        let waiting = self.cx.state.degraded().filter(|chunk| !draft.transfers.contains(*chunk));
        let first: Vec<ChunkId> = waiting.take(batch).collect();
        let rest: Vec<_> = self.cx.state.degraded_after(cursor.position_or_start()).take(batch).collect();
        cursor.advance_or_finish(rest.get(batch - 1).copied());
        let seen: BTreeSet<ChunkId> = first.iter().copied().collect();
        let rest = rest.into_iter().map(|(_, chunk)| chunk).filter(|chunk| !seen.contains(chunk));
        for chunk in first.into_iter().chain(rest) {
            self.plan_new_replica(chunk, Reason::Repair, draft, |placing, record, former| {
                self.place_missing(placing, chunk, record, former)
            });
        }
    }

    fn scan_leaving(&self, Scans { leaving, prepared, .. }: &mut Scans, may_move: bool, draft: &mut Draft) {
        let replace = |chunk: ChunkId, draft: &mut Draft| {
            let Some(record) = self.cx.state.chunk(chunk) else { return Step::Skipped };
            let members = &record.view.members;
            if members.len() <= record.norm.into()
                && self.replaced_member(chunk, &record).is_some()
                && self.place_replacement(self.placing_for(&self.request(chunk, &record)), chunk, &record).is_none()
            {
                self.trim(chunk, draft);
                return Step::Skipped;
            }
            // Replicas on an offline server are repaired, and those on a running server are moved.
            let mut going = members.iter().map(|member| member.cs).filter(|cs| self.is_being_emptied(*cs)).peekable();
            let why = match going.peek().is_some() {
                true if going.any(|cs| !self.servers.is_running(self.cx, cs)) => Reason::Repair,
                true if may_move => Reason::Move,
                _ => return Step::Skipped,
            };
            self.plan_new_replica(chunk, why, draft, |placing, record, _| {
                self.place_replacement(placing, chunk, record)
            })
        };
        prepared.retain(|chunk| matches!(replace(*chunk, draft), Step::Preparing | Step::Limited));
        leaving.retain(|cs, _| self.servers.is_leaving(*cs));
        // With many servers, they share the work of a sweep.
        let batch = (4 * LEAVING_SCAN_BATCH / self.servers.leaving().len().max(1)).clamp(4, 2 * LEAVING_SCAN_BATCH);
        for cs in self.servers.leaving().filter(|cs| self.is_being_emptied(*cs)) {
            let cursor = leaving.entry(cs).or_default();
            let mut chunks = self.cx.state.chunks_on(cs, cursor.position_or_start());
            for chunk in chunks.by_ref().take(batch) {
                if replace(chunk, draft) == Step::Preparing && prepared.len() < DEGRADED_SCAN_BATCH {
                    prepared.insert(chunk);
                }
            }
            cursor.advance_or_finish(chunks.next());
        }
    }

    fn is_being_emptied(&self, cs: CsId) -> bool {
        self.servers.is_leaving(cs) && !self.cx.is_paused(self.cx.job_for(cs))
    }

    /// Scans all chunks for better placements when servers were added, volumes have moved or usage is unbalanced.
    fn scan_placement(&self, scan: &mut PlacementScan, draft: &mut Draft) {
        let placing = self.servers.placing(self.cx).needing(SpaceNeed { priority: Priority::Background, bytes: 1 });
        if !scan.cursor.is_running() {
            if self.cx.now.since(scan.checked) < BUSY_SCAN_INTERVAL {
                return;
            }
            scan.checked = self.cx.now;
            let open: BTreeSet<CsId> = placing.eligible_servers().collect();
            let has_new_servers = !open.is_subset(&scan.eligible);
            scan.eligible = open;
            let has_work = || scan.found || self.jobs.has_relocations() || self.servers.imbalance(self.cx) > 0;
            let due = !scan.cursor.is_resting(self.cx.now) && has_work();
            if !scan.homes.need_scan(self.cx) && !has_new_servers && !due {
                return;
            }
            scan.cursor.begin();
            scan.found = false;
        }
        // Many transfers take most of a sweep.
        let is_busy = draft.transfers.len() + self.takeovers.running_or_queued() >= FEW_JOINS;
        let batch = if is_busy { FULL_SCAN_BATCH_MIN } else { full_scan_batch(self.cx.state.counts().chunks) };
        let chunks: Vec<ChunkId> = self.cx.state.chunks_after(scan.cursor.position_or_start()).take(batch).collect();
        let mut passed_over = 0;
        for &chunk in &chunks {
            if let Some((better, request)) = self.find_better_place(chunk) {
                scan.found = true;
                let place = |placing: Placing, record: &ChunkRecord, _: &_| {
                    self.place_better(placing, chunk, record).map(BetterPlace::server)
                };
                let step = match better {
                    BetterPlace::Emptier(to) if draft.space.may_exceed_share(chunk, to, &request) => Step::Skipped,
                    _ => self.plan_new_replica(chunk, Reason::Move, draft, place),
                };
                match step {
                    // Reserve the space so that the following placements account for it.
                    Step::Joining => {
                        draft.plan.joins.last().into_iter().for_each(|join| placing.record_move(chunk, join.2))
                    }
                    Step::Limited if draft.transfers.len() < FEW_JOINS || passed_over == FEW_JOINS => return,
                    Step::Limited => passed_over += 1,
                    Step::Preparing | Step::Skipped => {}
                }
            }
            scan.cursor.advance(chunk);
        }
        if chunks.len() < batch {
            scan.cursor.finish();
            scan.cursor.schedule(self.cx.now + if scan.found { BUSY_SCAN_INTERVAL } else { IDLE_SCAN_INTERVAL });
        }
    }

    fn find_better_place(&self, chunk: ChunkId) -> Option<(BetterPlace, Request)> {
        let record = self.cx.state.chunk(chunk)?;
        // Most chunks have none on any server, and that is cheaper to find out.
        self.place_better(self.servers.placing(self.cx), chunk, &record)?;
        let request = self.request(chunk, &record);
        Some((self.place_better(self.placing_for(&request), chunk, &record)?, request))
    }

    pub(super) fn request(&self, chunk: ChunkId, record: &ChunkRecord) -> Request {
        Request::new(self.cx, self.servers, self.sizes, chunk, record)
    }

    pub(super) fn placing_for(&self, request: &Request) -> Placing<'_> {
        self.servers.placing(self.cx).needing(request.least_need())
    }

    /// Plans the next step towards a new replica on the server chosen by `to`.
    fn plan_new_replica(
        &self,
        chunk: ChunkId,
        why: Reason,
        draft: &mut Draft,
        to: impl FnOnce(Placing, &ChunkRecord, &FormerMembers) -> Option<CsId>,
    ) -> Step {
        let Draft { plan, transfers, space, takeovers_left, former } = draft;
        if transfers.contains(chunk) || self.cx.state.lost_chunks().contains(&chunk) {
            return Step::Skipped;
        }
        let Some(record) = self.cx.state.chunk(chunk) else { return Step::Skipped };
        // A running member is needed as the source.
        let has_source = record.view.members.iter().any(|m| self.servers.is_running(self.cx, m.cs));
        // A move ends with dropping a member, which requires all remaining members to be healthy.
        let is_healthy = |m: &Member| {
            self.servers.sites().is_in_lost_site(self.cx, m.cs)
                || self.servers.is_leaving(m.cs)
                || self.servers.is_running(self.cx, m.cs) && self.servers.has_inventory(m.cs)
        };
        let may_start = has_source && (why != Reason::Move || record.view.members.iter().all(is_healthy));
        if !may_start || record.view.members.len() > usize::from(record.norm) {
            return Step::Skipped;
        }
        let is_planned = plan.takeovers.iter().any(|(_, other)| *other == chunk) || plan.suspects.contains(&chunk);
        if is_planned || self.views.is_changing(chunk) || self.takeovers.contains(chunk) {
            return Step::Preparing;
        }
        let written = self.leases.writer(record.ino).is_some();
        // Clients that wait for a stalled takeover may do so for hours.
        let waited_for = !written
            && self.leases.first_waiter(record.ino).is_some()
            && !self.views.full_members.contains(chunk)
            && !self.takeovers.has_blocking_in(record.ino);
        // The batches of a check would cancel a join in a file that clients use. Only an urgent one starts anyway.
        let is_urgent = record.view.members.len() == 1 || self.views.full_members.contains(chunk);
        let awaits_check = self.leases.is_deferred(chunk) || self.leases.has_interrupted_holder(record.ino);
        if waited_for || self.leases.awaits_takeovers(record.ino) || (awaits_check && !is_urgent) {
            return Step::Skipped;
        }
        // A takeover first drops the members in a lost site.
        let can_join = (written || self.leases.is_last_known(record.ino, chunk))
            && !self.servers.sites().has_lost_member(self.cx, &record.view);
        if transfers.is_full(why) {
            return Step::Limited;
        } else if !can_join && *takeovers_left == 0 {
            return Step::Preparing;
        }
        // A busy server is not replaced by another, which could be a worse place. The next try draws again.
        let request = match why {
            Reason::FullMember => self.request(chunk, &record).for_guest(),
            Reason::Repair => self.request(chunk, &record),
            // The drain of a degraded chunk may be all that it can get, and must not wait for the space that is held back for itself.
            Reason::Move if record.is_degraded() => self.request(chunk, &record),
            Reason::Move => self.request(chunk, &record).for_move(),
        };
        let Some(to) = to(self.placing_for(&request), &record, former) else { return Step::Skipped };
        if !transfers.admits(&record, to, why) {
            return Step::Limited;
        }
        match space.admit(chunk, to, &request) {
            Admission::Granted => {}
            Admission::Deferred => return Step::Limited,
            Admission::NeedsSize => {
                plan.size_queries.push(Subject::Current(chunk));
                plan.size_queries
                    .extend(self.cx.state.has_resync_base(to, chunk).then_some(Subject::Former(chunk, to)));
                return Step::Preparing;
            }
        }
        if can_join {
            invariant!(
                record.view.on(to).is_none(),
                "a replica joins on a server outside the view: chunk {chunk}, server {to}"
            );
            transfers.add(chunk, &record, to);
            space.charge(chunk, to, &request);
            plan.joins.push((chunk, record.view.ver, to));
            return Step::Joining;
        }
        *takeovers_left -= 1;
        match self.leases.has_holders(record.ino) {
            true => plan.suspects.push(chunk), // The leases are recalled for the takeover.
            false => plan.takeovers.push((record.ino, chunk)),
        }
        Step::Preparing
    }

    /// Chooses the server for a degraded chunk's new replica.
    fn place_missing(
        &self,
        placing: Placing,
        chunk: ChunkId,
        record: &ChunkRecord,
        former: &FormerMembers,
    ) -> Option<CsId> {
        let members = servers_of(&record.view);
        let has_space = |cs: &CsId| may_resync(self.servers, self.sizes, chunk, *cs, placing.priority());
        let candidates = Vec::from_iter(former.all.iter().copied().filter(has_space));
        let place =
            || placing.choose_joiner(chunk, self.cx.rule_of(chunk), &members, &candidates, self.log.seed(chunk));
        // Wait for a restarting server. It needs only a small resync, whereas any other server needs the whole chunk.
        if members.len() > 1 && former.returning.iter().any(|cs| self.cx.state.has_resync_base(*cs, chunk)) {
            coverage_point!("recovery.awaited");
            // The servers of a site return one by one, and the first must not wait for the last.
            let has_returned = |cs: &CsId| self.cx.state.has_resync_base(*cs, chunk);
            return self.cx.has_sites().then(place).flatten().filter(has_returned);
        }
        place()
    }

    /// Chooses the server that replaces a leaving server's replica.
    pub(super) fn place_replacement(&self, placing: Placing, chunk: ChunkId, record: &ChunkRecord) -> Option<CsId> {
        let (stay, go): (Vec<CsId>, Vec<CsId>) =
            record.view.members.iter().map(|m| m.cs).partition(|cs| !self.servers.is_leaving(*cs));
        if go.is_empty() {
            return None;
        }
        coverage_point!("recovery.elsewhere");
        let (rule, seed) = (self.cx.rule_of(chunk), self.log.seed(chunk));
        let to = placing.choose_replacements(&go, 1, rule, &stay, seed).pop()?;
        if !self.servers.sites().forbids(self.cx, rule, &[&stay[..], &go].concat(), &[&stay[..], &[to]].concat()) {
            return Some(to);
        }
        placing.choose_in_second_site(rule, &stay, false, |_| true, seed)
    }

    /// Returns a better server for one of the chunk's replicas, if a move is worthwhile.
    fn place_better(&self, placing: Placing, chunk: ChunkId, record: &ChunkRecord) -> Option<BetterPlace> {
        let members = self.servers.stable_servers(self.cx, record).filter(|_| !record.is_degraded())?;
        let rule = self.cx.rule_of(chunk);
        if let Some((_, to)) = placing.relocate(rule, &members, self.log.seed(chunk)) {
            coverage_point!("recovery.apart");
            return (!self.cx.is_paused(Job::Relocate)).then_some(BetterPlace::Preferred(to));
        }
        if let Some((_, to)) =
            placing.localize(rule, &members, self.cx.settled_home_of(record.ino), self.log.seed(chunk))
        {
            return (!self.cx.is_paused(Job::Relocate)).then_some(BetterPlace::Preferred(to));
        }
        let to = placing.rebalance(chunk, rule, &members, self.cx.home_of(record.ino), self.log.seed(chunk));
        let to = to.filter(|_| self.may_balance())?;
        coverage_point!("recovery.rebalance");
        Some(BetterPlace::Emptier(to))
    }

    /// Balancing runs last, because moves by other jobs change the usage and prefer emptier servers anyway. So does a site
    /// that catches up.
    fn may_balance(&self) -> bool {
        !self.cx.is_paused(Job::Balance)
            && !self.jobs.has_priority_moves()
            && self.cx.state.sites().behind().all(|site| self.servers.sites().is_lost(site))
    }
}
