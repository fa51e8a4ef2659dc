//! Works out what each chunk adds to the remaining work of the jobs, and which of that work waits for space.

use super::demand::Demand;
use super::sizes::{self, Sizes};
use super::space_budget::{Request, may_resync};
use crate::context::Context;
use crate::servers::{ChunkServers, Placing, SpaceNeed, servers_of};
use meta_state::ChunkRecord;
use placement::{Rule, without};
use std::cell::OnceCell;
use std::collections::{BTreeMap, BTreeSet};
use types::{ChunkId, CsId};
use wire::jobs::Job;
use wire::server::REPLICA_OVERHEAD_BYTES;

/// The most servers on which a former replica is looked up for each chunk that lacks space.
const RESYNC_SERVERS_MAX: usize = 16;

/// The remaining work of a job.
#[derive(Clone, Copy, Default, PartialEq, Debug)]
pub(super) struct Remaining {
    pub replicas: u64,
    pub bytes: u64,
    pub stuck: u64,
}

impl Remaining {
    pub fn work(&self) -> u64 {
        self.bytes + self.replicas * REPLICA_OVERHEAD_BYTES
    }
}

/// The replicas of a job that wait for space.
#[derive(Debug, Default)]
pub(super) struct Shortage {
    pub replicas: u64,
    pub bytes: u64,
    /// The servers that they would go to.
    pub servers: BTreeSet<CsId>,
}

/// What a scan has found so far.
#[derive(Debug, Default)]
pub(super) struct Findings {
    pub work: BTreeMap<Job, Remaining>,
    /// The bytes that the scanned replicas on running servers would have without holes.
    pub span: u64,
    pub shortages: BTreeMap<Job, Shortage>,
    pub demand: Demand,
}

/// Adds chunks to the findings of a scan.
pub(super) struct Counter<'a> {
    cx: &'a Context,
    servers: &'a ChunkServers,
    sizes: &'a Sizes,
    found: &'a mut Findings,
    /// The servers that have former replicas, and may resync them.
    resync_servers: OnceCell<Vec<CsId>>,
}

impl<'a> Counter<'a> {
    pub fn new(cx: &'a Context, servers: &'a ChunkServers, sizes: &'a Sizes, found: &'a mut Findings) -> Counter<'a> {
        Counter { cx, servers, sizes, found, resync_servers: OnceCell::new() }
    }

    /// Counts the replicas that a chunk lacks, has on leaving servers, or has too many of.
    pub fn count_repairs(&mut self, chunk: ChunkId) {
        let Some(record) = self.cx.state.chunk(chunk) else { return };
        let rule = self.cx.rule_of(chunk);
        let (staying, leaving): (Vec<CsId>, Vec<CsId>) =
            servers_of(&record.view).into_iter().partition(|cs| !self.servers.is_leaving(*cs));
        let missing = self.count_missing(rule, &staying);
        if missing == 0 {
            self.count_expected_demand(chunk, &record, rule, &staying);
            let surplus = record.view.members.len().saturating_sub(rule.replicas);
            return self.add_work(chunk, &record, (0..surplus).map(|_| (Job::Trim, false)));
        }
        let cx = self.cx;
        let job = |nth: usize| leaving.get(nth).map_or(Job::Replicate, |cs| cx.job_for(*cs));
        if sizes::source(cx, self.servers, &record).is_none() {
            return self.add_work(chunk, &record, (0..missing).map(|nth| (job(nth), true)));
        }
        let request = Request::new(cx, self.servers, self.sizes, chunk, &record);
        let need = request.need(|| sizes::estimate(cx, self.servers, chunk, &record));
        let placing = self.servers.placing(cx).needing(need);
        let mut places = placing.choose_replacements(&leaving, missing, rule, &staying, chunk.0);
        if (0..missing).any(|nth| job(nth) == Job::Replicate) {
            self.found.demand.add(&request, !places.is_empty());
        }
        if places.len() < missing {
            // A join on a full server stays in the view for as long as a takeover of the chunk is stalled.
            let joiner = record.view.joiner.map(|joiner| joiner.cs);
            let joiner = joiner.filter(|cs| places.is_empty() && !self.servers.is_out_of_space(*cs));
            // A resync adds a failure domain, so it does not go to that of a leaving member either.
            let members = [&staying[..], &leaving, &places].concat();
            places.extend(joiner.or_else(|| self.resync_server(placing, chunk, rule, &members)));
            let taken = [&staying[..], &places].concat();
            let unlimited = placing.needing(SpaceNeed::NOTHING);
            let wanted = unlimited.choose_replacements(&leaving, missing - places.len(), rule, &taken, chunk.0);
            for (nth, cs) in (places.len()..).zip(wanted) {
                self.add_shortage(job(nth), cs, need);
            }
        }
        self.add_work(chunk, &record, (0..missing).map(|nth| (job(nth), nth >= places.len())));
    }

    /// Counts the space for a chunk that has one replica left, and is repaired only once its dead members count as offline.
    fn count_expected_demand(&mut self, chunk: ChunkId, record: &ChunkRecord, rule: Rule, members: &[CsId]) {
        let cx = self.cx;
        let (dead, others): (Vec<CsId>, Vec<CsId>) =
            members.iter().partition(|cs| self.servers.is_going_offline(cx, **cs));
        if dead.is_empty() {
            return;
        }
        let request = Request::new(cx, self.servers, self.sizes, chunk, record);
        if request.protection != 1 {
            return;
        }
        let need = request.need(|| sizes::estimate(cx, self.servers, chunk, record));
        let places = self.servers.placing(cx).needing(need).choose_replacements(&dead, 1, rule, &others, chunk.0);
        self.found.demand.add(&request, !places.is_empty());
    }

    /// Members in a lost site count as missing only beyond the share that is left for its return.
    fn count_missing(&self, rule: Rule, staying: &[CsId]) -> usize {
        let sites = self.servers.sites();
        let present = staying.iter().filter(|cs| !sites.is_in_lost_site(self.cx, **cs)).count();
        let replaceable = rule.replicas.saturating_sub(present).min(sites.new_replicas_max(self.cx, rule, staying));
        rule.replicas.saturating_sub(staying.len()).max(replaceable)
    }

    fn resync_server(&self, placing: Placing, chunk: ChunkId, rule: Rule, members: &[CsId]) -> Option<CsId> {
        let candidates = self.resync_servers.get_or_init(|| {
            let running = self.servers.iter().filter(|(_, server)| server.is_running(self.cx.now));
            let has_tombstones = |cs: &CsId| self.cx.state.tombstones_from(*cs, Default::default()).next().is_some();
            running.map(|(cs, _)| *cs).filter(has_tombstones).take(RESYNC_SERVERS_MAX).collect()
        });
        let has_space = |cs: CsId| may_resync(self.servers, self.sizes, chunk, cs, placing.priority());
        candidates.iter().copied().find(|cs| has_space(*cs) && placing.can_resync(chunk, rule, members, *cs))
    }

    /// Counts the replicas of a complete chunk that could be placed better.
    pub fn count_moves(&mut self, chunk: ChunkId) {
        let cx = self.cx;
        let Some(record) = cx.state.chunk(chunk) else { return };
        let unlimited = self.servers.placing(cx).needing(SpaceNeed::NOTHING);
        let running = record.view.members.iter().filter(|member| self.servers.is_running(cx, member.cs));
        self.found.span += unlimited.replica_bytes(chunk) * running.count() as u64;
        let rule = cx.rule_of(chunk);
        let Some(mut members) = self.servers.stable_servers(cx, &record) else { return };
        if members.len() < rule.replicas {
            return;
        }
        let home = cx.home_of(record.ino);
        while members.len() > rule.replicas
            && let Some(worst) = unlimited.worst(rule, &members, home)
        {
            members.retain(|cs| *cs != worst);
        }
        let settled_home = cx.settled_home_of(record.ino);
        let relocate = |placing: Placing, members: &[CsId]| {
            placing.relocate(rule, members, chunk.0).or_else(|| placing.localize(rule, members, settled_home, chunk.0))
        };
        let can_balance =
            |placing: Placing, members: &[CsId]| placing.rebalance(chunk, rule, members, home, chunk.0).is_some();
        if relocate(unlimited, &members).is_none() && !can_balance(unlimited, &members) {
            return;
        }
        let request = Request::new(cx, self.servers, self.sizes, chunk, &record);
        let need = request.need(|| sizes::estimate(cx, self.servers, chunk, &record));
        let placing = unlimited.needing(need);
        let moved = |members: &[CsId], (from, to)| [without(members, from), vec![to]].concat();
        let mut moves = Vec::new();
        // Each move strictly improves the placement or its locality, so the loop terminates.
        while let Some(better) = relocate(placing, &members) {
            members = moved(&members, better);
            moves.push((Job::Relocate, false));
        }
        if can_balance(placing, &members) {
            moves.push((Job::Balance, false));
        }
        // A replica that stays on another tier or on a fuller server is no risk, so only the failure domains are reported.
        if let Some(better @ (_, to)) = unlimited.relocate(rule, &members, chunk.0)
            && record.view.joiner.is_none()
            && unlimited.is_further_apart(rule, &members, &moved(&members, better))
        {
            self.add_shortage(Job::Relocate, to, need);
        }
        self.add_work(chunk, &record, moves.into_iter());
    }

    /// Adds replicas of the chunk to jobs, each with whether it is stuck.
    fn add_work(&mut self, chunk: ChunkId, record: &ChunkRecord, replicas: impl Iterator<Item = (Job, bool)>) {
        let size = self.servers.placing(self.cx).replica_bytes(chunk);
        let joiner = record.view.joiner.and_then(|joiner| self.servers.get(joiner.cs));
        let progress = joiner.and_then(|server| server.resyncing.iter().find(|(other, _)| *other == chunk));
        let mut copied = progress.map_or(0, |(_, bytes)| *bytes);
        for (job, is_stuck) in replicas {
            let left = self.found.work.entry(job).or_default();
            left.replicas += 1;
            left.bytes += size.saturating_sub(std::mem::take(&mut copied));
            left.stuck += u64::from(is_stuck);
        }
    }

    fn add_shortage(&mut self, job: Job, cs: CsId, need: SpaceNeed) {
        let shortage = self.found.shortages.entry(job).or_default();
        shortage.replicas += 1;
        shortage.bytes += need.bytes;
        shortage.servers.insert(cs);
    }
}
