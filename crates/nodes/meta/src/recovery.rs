//! Decides which chunks gain a replica and which lose a surplus one. In order of priority, it handles degraded chunks,
//! replicas on leaving or offline servers, replicas that needlessly share a domain or are on the wrong tier, and
//! unbalanced usage.

use crate::MetaServer;
use crate::leader::{Leader, Server};
use crate::limits::{DRIFT_LOOKS, JOINS_MAX, LACK_LOOKS, LEAVE_LOOKS, MOVES_MAX, SURPLUS_MAX, TAKEN_MAX};
use crate::partings::Surplus;
use crate::propose::Then;
use crate::takeovers::start_takeover;
use host::node::Effects;
use marks::mark;
use meta_state::{ChunkRecord, Command, Duty, ROOT, ViewChange};
use std::collections::{BTreeMap, BTreeSet};
use types::{ChunkId, CsId, Member, Nanos, ViewVer};
use wire::jobs::Job;
use wire::names::{MetaError, MetaOp};
use wire::settings::{FILL_MARGIN, FREE_MARGIN, OFFLINE, OFFLINE_HOSTS, RESTART, Setting};

/// Cursors of the recovery scans. Each scan resumes in the next sweep and wraps around at the end.
#[derive(Default)]
pub(crate) struct Looks {
    many: ChunkId,
    lack: (usize, ChunkId),
    leave: BTreeMap<CsId, ChunkId>,
    drift: Drift,
}

/// The scan of all chunks for replicas that could be placed better.
#[derive(Default)]
struct Drift {
    /// The last chunk scanned.
    at: ChunkId,
    /// True while a scan is in progress.
    looking: bool,
    /// True if the scan found a replica to move.
    found: bool,
    /// Earliest start of the next scan, which runs if something was found or usage is unbalanced.
    again: Nanos,
    /// When the need for a scan was last checked, and which servers accepted replicas then.
    checked: Nanos,
    open: BTreeSet<CsId>,
}

/// Pause after a placement scan that found work.
const DRIFT_SOON: Nanos = Nanos::from_secs(1);
/// Pause after a placement scan that found nothing to do.
const DRIFT_REST: Nanos = Nanos::from_secs(30);

/// The actions that one sweep has decided on.
#[derive(Default)]
struct Turn {
    begin: Vec<(ChunkId, ViewVer, CsId)>,
    take: Vec<ChunkId>,
    part: Vec<(ChunkId, ViewVer, Member)>,
    suspect: Vec<ChunkId>,
}

impl Turn {
    /// Returns true if the plan already has an action for this chunk.
    fn about(&self, c: ChunkId) -> bool {
        self.begin.iter().any(|b| b.0 == c) || self.take.contains(&c) || self.suspect.contains(&c)
    }
    /// Returns true if another background takeover may start.
    fn more_takeovers(&self, l: &Leader) -> bool {
        l.takeovers.len() + l.takeover_queue.len() + self.take.len() + self.suspect.len() < TAKEN_MAX
    }
}

/// The reason why a chunk gets another replica.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Why {
    /// The chunk has too few usable replicas.
    Lacks,
    /// One of its replicas should move to another server.
    Moves,
}

impl MetaServer {
    /// Rescans all chunks after placement requirements have changed.
    pub(crate) fn look_anew(&mut self) {
        self.leader.iter_mut().for_each(|l| l.jobs.count_anew());
        (self.looks.drift.found, self.looks.drift.again) = (true, Nanos::ZERO);
    }
    /// Returns true if a placement scan is running or another one is pending.
    pub(crate) fn drifts(&self) -> bool {
        self.looks.drift.looking || self.looks.drift.found
    }
    pub(crate) fn paused(&self, job: Job) -> bool {
        self.number(job.paused()) == 1
    }
    /// Returns true if an operator put the server into maintenance, so that it is expected back.
    fn maintained(&self, s: &Server) -> bool {
        s.duty == Duty::Maintenance && self.cfg.rules.maintenance_is_waited_for
    }
    pub(crate) fn number(&self, setting: &Setting) -> u64 {
        self.state.setting(setting.name).and_then(|v| setting.read(&v).ok()).unwrap_or(setting.usual)
    }
    /// Returns the bytes that new replicas must leave free on a server with this capacity.
    pub(crate) fn kept(&self, capacity: u64) -> u64 {
        let share = u128::from(capacity) * u128::from(self.number(&FILL_MARGIN)) / 100;
        (share as u64).max(self.number(&FREE_MARGIN) << 20).min(capacity)
    }
    /// Returns the servers that have been unreachable for so long that they are no longer waited for.
    pub(crate) fn offline(&self) -> BTreeSet<CsId> {
        let timeout = Nanos::from_millis(self.number(&OFFLINE));
        let long = |s: &Server| s.dead(self.now) && self.now.since(s.heard) >= timeout && !self.maintained(s);
        self.servers.iter().filter(|(_, s)| s.duty != Duty::Dropped && long(s)).map(|(cs, _)| *cs).collect()
    }
    /// Recovery from offline servers is suspended while so many hosts are offline that the network may be at fault,
    /// unless an operator raises the limit. Returns the number of offline hosts and the limit in that case.
    pub(crate) fn braked(&self, offline: &BTreeSet<CsId>) -> Option<(u64, u64)> {
        let limit = self.number(&OFFLINE_HOSTS);
        let hosts: BTreeSet<&str> =
            offline.iter().filter_map(|cs| self.servers.get(cs)).map(|s| s.host.as_str()).collect();
        let hosts = hosts.len() as u64;
        (limit > 0 && hosts > limit).then_some((hosts, limit))
    }

    /// Starts the most urgent recovery actions, up to the concurrency limits.
    pub(crate) fn sweep_recovery(&mut self, fx: &mut Effects) {
        self.sweep_duties();
        let Some(l) = &self.leader else { return };
        // Unapplied view changes of any kind count too.
        let in_flight = self.state.joining().len() + l.changing.len();
        let mut scans = std::mem::take(&mut self.looks);
        let plan = self.look(l, &mut scans, in_flight);
        self.looks = scans;
        if !plan.begin.is_empty() {
            self.leader.iter_mut().for_each(|l| l.throttle.spent(plan.begin.len() as u64 * wire::server::COPY_COST));
            self.places.changed();
        }
        for (c, ver, to) in plan.begin {
            if let (Some(l), Some(rec)) = (&mut self.leader, self.state.chunk(c)) {
                l.failures.copy_started(self.now, c, rec.view.members);
            }
            self.change(c, ver, ViewChange::JoinBegin(to));
        }
        self.begin_partings(plan.part, fx);
        for c in plan.suspect {
            self.suspect(c);
        }
        for c in plan.take {
            start_takeover(self, c);
        }
    }

    fn look(&self, l: &Leader, scans: &mut Looks, in_flight: usize) -> Turn {
        let mut t = Turn::default();
        let surplus: Vec<ChunkId> = self.state.surplus_after(scans.many).take(LACK_LOOKS).collect();
        scans.many = surplus.last().copied().filter(|_| surplus.len() == LACK_LOOKS).unwrap_or_default();
        for c in surplus.into_iter().filter(|_| !self.paused(Job::Trim)) {
            match self.one_too_many(l, c) {
                Some(Surplus::Goes(ver, m)) => t.part.push((c, ver, m)),
                Some(Surplus::Unclear) if t.more_takeovers(l) => t.suspect.push(c),
                _ => {}
            }
        }
        let surplus = self.state.surplus().len();

        let has_capacity = |t: &Turn, limit: usize| in_flight + t.begin.len() < limit;
        // Check the most urgent chunks in every sweep, plus the next batch of the others.
        let first: Vec<ChunkId> = self.state.degraded().take(LACK_LOOKS).collect();
        let rest: Vec<_> = self.state.degraded_after(scans.lack).take(LACK_LOOKS).collect();
        scans.lack = rest.last().copied().filter(|_| rest.len() == LACK_LOOKS).unwrap_or_default();
        let seen: BTreeSet<ChunkId> = first.iter().copied().collect();
        let returning = self.back_soon();
        for c in first.into_iter().chain(rest.into_iter().map(|(_, c)| c).filter(|c| !seen.contains(c))) {
            if !has_capacity(&t, JOINS_MAX) {
                return t;
            }
            if self.paused(Job::Replicate) {
                break;
            }
            self.further_copy(l, c, Why::Lacks, &mut t, |rec| {
                let members: Vec<CsId> = rec.view.members.iter().map(|m| m.cs).collect();
                // Wait for a restarting server. It needs only a small resync, whereas any other server needs the whole
                // chunk.
                if members.len() > 1 && returning.iter().any(|cs| self.state.remnant(*cs, c)) {
                    mark!("recovery.awaited");
                    return None;
                }
                self.place_joiner(c, &members)
            });
        }
        scans.leave.retain(|cs, _| self.leaving.contains(cs));
        for cs in self.leaving.iter().filter(|cs| !self.paused(self.job_for(**cs))) {
            let from = scans.leave.entry(*cs).or_default();
            let some: Vec<ChunkId> = self.state.chunks_on(*cs, ChunkId(from.0 + 1)).take(LEAVE_LOOKS).collect();
            let end = some.len() < LEAVE_LOOKS;
            // Replicas on an offline server are repaired, and those on a running server are moved.
            let (limit, why) = if self.runs(*cs) { (MOVES_MAX, Why::Moves) } else { (JOINS_MAX, Why::Lacks) };
            let mut all = true;
            for c in some {
                if !has_capacity(&t, limit) || (why == Why::Moves && surplus >= SURPLUS_MAX) {
                    all = false;
                    break;
                }
                *from = c;
                self.further_copy(l, c, why, &mut t, |rec| self.place_instead(c, rec));
            }
            if end && all {
                *from = ChunkId::default();
            }
        }
        if surplus < SURPLUS_MAX {
            self.look_for_drift(l, &mut scans.drift, in_flight, &mut t);
        }
        t
    }
    /// Returns the job that rebuilds the replicas of a leaving or offline server.
    pub(crate) fn job_for(&self, cs: CsId) -> Job {
        if self.state.duty(cs) == Duty::Releasing { Job::Release } else { Job::Replicate }
    }
    /// Returns the servers that went down only recently or are down for maintenance.
    fn back_soon(&self) -> Vec<CsId> {
        let soon = Nanos::from_millis(self.number(&RESTART).min(self.number(&OFFLINE)));
        let recent =
            |s: &Server| s.duty.stays() && s.dead(self.now) && (self.now.since(s.heard) < soon || self.maintained(s));
        self.servers.iter().filter(|(_, s)| recent(s)).map(|(cs, _)| *cs).collect()
    }
    /// Scans all chunks for better placements when servers were added or usage is unbalanced.
    fn look_for_drift(&self, l: &Leader, d: &mut Drift, in_flight: usize, t: &mut Turn) {
        let p = self.placing();
        if !d.looking {
            if self.now.since(d.checked) < DRIFT_SOON {
                return;
            }
            d.checked = self.now;
            let open: BTreeSet<CsId> = p.all_open().collect();
            let came = !open.is_subset(&d.open);
            d.open = open;
            let due = self.now >= d.again && (d.found || self.uneven() > 0);
            if !came && !due {
                return;
            }
            (d.looking, d.found, d.at) = (true, false, ChunkId::default());
        }
        let some: Vec<ChunkId> = self.state.chunks_after(d.at).take(DRIFT_LOOKS).collect();
        for c in &some {
            if in_flight + t.begin.len() >= MOVES_MAX {
                return;
            }
            d.at = *c;
            let rec = self.state.chunk(*c);
            if rec.is_some_and(|rec| self.place_better(*c, &rec).is_some()) {
                d.found = true;
                let begun = t.begin.len();
                self.further_copy(l, *c, Why::Moves, t, |rec| self.place_better(*c, rec));
                // Reserve the space so that the following placements account for it.
                t.begin[begun..].iter().for_each(|(c, _, to)| p.expect(*to, *c));
            }
        }
        if some.len() < DRIFT_LOOKS {
            d.looking = false;
            d.again = self.now + if d.found { DRIFT_SOON } else { DRIFT_REST };
        }
    }

    /// Returns the servers' total deficit in bytes under the root directory's layout.
    pub(crate) fn uneven(&self) -> u64 {
        let root = self.state.inode(ROOT).map(|i| i.layout).unwrap_or_default();
        self.placing().lacking(self.rule(&root))
    }

    /// Plans the next step towards a new replica on the server chosen by `to`, unless the chunk is busy.
    fn further_copy(
        &self,
        l: &Leader,
        c: ChunkId,
        why: Why,
        t: &mut Turn,
        to: impl FnOnce(&ChunkRecord) -> Option<CsId>,
    ) {
        if l.changing.contains(&c) || l.taking(c) || t.about(c) {
            return;
        }
        let Some(rec) = self.state.chunk(c) else { return };
        if rec.view.joiner.is_some() || rec.view.members.len() > usize::from(rec.norm) {
            return;
        }
        // A running member is needed as the source.
        if !rec.view.members.iter().any(|m| self.runs(m.cs)) {
            return;
        }
        // A move ends with dropping a member, which requires all remaining members to be healthy.
        let well = |m: &Member| self.leaving.contains(&m.cs) || self.runs(m.cs) && l.counted.contains(&m.cs);
        if why == Why::Moves && !rec.view.members.iter().all(well) {
            return;
        }
        let f = l.files.get(&rec.ino);
        if f.is_some_and(|f| !f.suspects.is_empty() || !f.deposed.is_empty()) {
            return;
        }
        let written = f.is_some_and(|f| f.writer().is_some());
        let waited_for = f.is_some_and(|f| !f.queue.is_empty());
        if !written && waited_for {
            return;
        }
        let Some(to) = to(&rec) else { return };
        if written || l.lasts.contains_key(&c) {
            t.begin.push((c, rec.view.ver, to));
        } else if t.more_takeovers(l) {
            match f.is_none_or(|f| f.holders.is_empty()) {
                true => t.take.push(c),
                false => t.suspect.push(c), // Only readers hold the file. Their leases are recalled for the takeover.
            }
        }
    }

    /// Chooses the server that replaces a leaving server's replica.
    fn place_instead(&self, c: ChunkId, rec: &ChunkRecord) -> Option<CsId> {
        let (stay, go): (Vec<CsId>, Vec<CsId>) =
            rec.view.members.iter().map(|m| m.cs).partition(|cs| !self.leaving.contains(cs));
        if go.is_empty() {
            return None;
        }
        mark!("recovery.elsewhere");
        self.placing().choose_but(&go, 1, self.rule_of(c), &stay, self.seed(c)).first().copied()
    }
    /// Returns the chunk's servers if all are running and none is leaving. Otherwise the placement cannot be judged,
    /// because an offline server may return.
    pub(crate) fn at_rest(&self, rec: &ChunkRecord) -> Option<Vec<CsId>> {
        rec.view.members.iter().map(|m| (self.runs(m.cs) && !self.leaving.contains(&m.cs)).then_some(m.cs)).collect()
    }
    /// Returns a better server for one of the chunk's replicas, if a move is worthwhile.
    fn place_better(&self, c: ChunkId, rec: &ChunkRecord) -> Option<CsId> {
        let members = self.at_rest(rec).filter(|_| !rec.short())?;
        let (rule, p) = (self.rule_of(c), self.placing());
        if let Some((_, to)) = p.relocate(rule, &members, self.seed(c)) {
            mark!("recovery.apart");
            return Some(to).filter(|_| !self.paused(Job::Relocate));
        }
        let to = p.even_out(rule, &members, self.seed(c)).filter(|_| self.may_balance())?;
        mark!("recovery.evener");
        Some(to)
    }
    /// Balancing runs last, because moves by other jobs change the usage and prefer emptier servers anyway.
    fn may_balance(&self) -> bool {
        !self.paused(Job::Balance) && self.leader.as_ref().is_some_and(|l| !l.jobs.others_move())
    }

    /// Rejects the release of a server if too few servers or too little space would remain, which only the leader can
    /// determine.
    pub(crate) fn release_refused(&self, op: &MetaOp) -> Option<MetaError> {
        let MetaOp::ReleaseCs { cs, force: false } = op else { return None };
        let this = self.servers.get(cs).filter(|_| self.state.duty(*cs).stays())?;
        let root = self.state.inode(ROOT)?.layout;
        // Assume that its replicas belong on its own tier. Knowing for sure would require scanning every file.
        let rule = self.rule(&types::Layout { tier: this.tier(), ..root });
        let (domain, norm) = (rule.domain, rule.copies);
        let others = |all: bool| -> Vec<CsId> {
            let stays = |id: &CsId, s: &Server| {
                self.state.duty(*id).stays() && rule.allows(s.tier()) && s.known && !s.dead(self.now)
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
        let releasing = self.servers.iter().filter(|(id, _)| self.state.duty(**id) == Duty::Releasing);
        let going: u64 = releasing.map(|(_, s)| s.space.allocated).sum();
        (free < this.space.allocated + going).then_some(MetaError::CsFull)
    }

    /// Updates the set of leaving servers, and drops released servers that have no replicas left.
    fn sweep_duties(&mut self) {
        let state = &self.state;
        self.servers.retain(|cs, _| state.duty(*cs) != Duty::Dropped);
        for (cs, s) in &mut self.servers {
            s.duty = state.duty(*cs);
        }
        // This includes servers that never registered.
        let empty: Vec<CsId> = state.releasing().filter(|cs| state.copies_on(*cs) == 0).collect();
        let Some(l) = &mut self.leader else { return };
        l.dropping.retain(|cs| state.duty(*cs) == Duty::Releasing);
        let done: Vec<CsId> = empty.into_iter().filter(|cs| !l.dropping.contains(cs)).collect();
        let time = self.wall();
        for cs in done {
            if self.propose(&Command::DropCs { cs, time }, Then::Nothing) {
                mark!("recovery.dropped");
                self.leader.as_mut().into_iter().for_each(|l| _ = l.dropping.insert(cs));
            }
        }
        let mut leaving = self.offline();
        if self.braked(&leaving).is_some() {
            leaving.clear();
        }
        leaving.extend(self.servers.iter().filter(|(_, s)| s.duty == Duty::Releasing).map(|(cs, _)| *cs));
        if self.leaving != leaving {
            self.leaving = leaving;
            self.places.changed();
        }
    }
}
