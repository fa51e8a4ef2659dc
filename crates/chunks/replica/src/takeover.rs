//! Chunk takeover: fence all members, choose the winner, merge the tails and replace missing replicas (see
//! `docs/internals/protocols/replication.md`). There is one [`Takeover`] per chunk and fence. The metadata leader runs
//! it and carries out its actions.

mod invariants;
mod power_loss;
mod replacement;

pub use power_loss::Wait;

use crate::late_records::{self, SessionFences};
use crate::rules::Rules;
use crate::state::RecordRange;
use crate::tails::{self, Rollback};
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec;
use alloc::vec::Vec;
use marks::{coverage_point, invariant};
use replacement::Target;
use types::{ChunkId, CsId, LeaseEpoch, Member, Nanos, ReplicaId, Seq, SessionId, View};
use wire::{MdsToCs, ReplicaReport};

/// How long a fence waits for more than `min` replies: the server-side duration of a read lease plus a margin.
pub const WAIT_FOR_REST: Nanos = Nanos::from_millis(760);
/// How long a fence waits for members before it prepares replacements.
pub const WAIT_FOR_MEMBERS: Nanos = Nanos::from_millis(1500);
/// A merge that takes this long, plus the time for its data at [`MERGE_RATE`], starts again with a new fence.
pub const MERGE_TIMEOUT: Nanos = Nanos::from_millis(2000);
/// Bytes per second that a merge is expected to copy at least.
const MERGE_RATE: u64 = 4 << 20;
/// Timeout for a replacement, which copies a whole chunk.
pub const REPLACE_TIMEOUT: Nanos = Nanos::from_secs(30);
/// Both timeouts double with each restart that they cause, this many times, so that slow servers and large chunks finish too.
const DOUBLINGS_MAX: u32 = 5;
/// How long an unclean replica that lacks nothing is given to become clean before it is dropped.
pub const CLEAR_TIMEOUT: Nanos = Nanos::from_millis(1500);
const RETRY_INTERVAL: Nanos = Nanos::from_millis(200);

/// What the leader must do for a takeover.
#[derive(Clone, PartialEq, Debug)]
pub enum Action {
    /// Send this message to a chunk server.
    Send(CsId, MdsToCs),
    /// Commit a view without `drop`, with `add`, and with no joining replica. Then call [`Takeover::on_committed`].
    Change {
        /// Members to remove.
        drop: Vec<Member>,
        /// Replicas to add.
        add: Vec<Member>,
        /// Set if every member was unclean: the surviving content ends here, and the possible data loss must be
        /// committed too.
        loss: Option<(LeaseEpoch, Seq)>,
    },
    /// Commit this many new replica ids. Then call [`Takeover::on_ids_allocated`].
    AllocateIds(u32),
    /// Log that the chunk keeps records which this session may have sent after its fence.
    ReportLateRecords(SessionId),
    /// The takeover can continue only with the members on these servers. Declare the sites of the other members down.
    DeclareSitesDown { kept: Vec<CsId> },
    /// Have a majority confirm the leadership. See [`Servers::is_leader_confirmed`].
    ConfirmLeadership,
    /// The takeover is complete: the chunk has no holder, and all members that replied have every record up to `last`.
    Done {
        /// The last record of those members.
        last: Seq,
        /// The winner's report, which gives the file size.
        winner: ReplicaReport,
    },
    /// The takeover ends here, and has to start again when the cause has changed.
    Wait(Wait),
    /// The takeover cannot finish under this epoch and must restart with a higher one.
    Restart(&'static str),
}

#[derive(Clone, PartialEq, Debug)]
enum Phase {
    Fence,
    /// Waiting for replica ids. `all_unclean` means that an unclean replica must be promoted.
    AllocatingIds {
        targets: Vec<Target>,
        all_unclean: bool,
    },
    /// If every member is unclean, the survivor alone takes its new replica id first. Then the new view is committed
    /// and the others follow the survivor. This order destroys nothing that the committed view still depends on.
    Replacing {
        targets: Vec<(Target, Member)>,
        survivor: Option<CsId>,
        committed: bool,
    },
    /// Waiting for the commit of a view.
    Committing,
    Converge {
        winner: Member,
        last: Seq,
        ranges: Vec<RecordRange>,
        waiting: BTreeSet<CsId>,
    },
    Over,
}
/// Records that a takeover under epoch `to` advanced members from (`was`, `last`) to (`to`, `last`) without changing
/// their content. A member that was unresponsive then and still ends at (`was`, `last`) has the same content.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Seal {
    /// The written epoch before the takeover.
    pub was: LeaseEpoch,
    /// The written epoch after the takeover.
    pub to: LeaseEpoch,
    /// The sequence number of the last write, which is the same before and after the takeover.
    pub last: Seq,
}

/// What a takeover that must restart hands to its next attempt.
#[derive(Clone, Copy, Debug, Default)]
pub struct Retry {
    timeouts: u32,
    failed_replacements: u32,
    rollback: Option<Rollback>,
    has_merge_failed: bool,
    /// The only replica that could not apply a repeated merge, for example because it cannot reach the others.
    straggler: Option<ReplicaId>,
}

impl Retry {
    /// Returns the least time before the next attempt. A replacement that keeps failing, as on a full disk, copies data in vain
    /// each time.
    pub fn pause(&self) -> Nanos {
        const QUICK_ATTEMPTS: u32 = 8;
        const SECONDS_MAX: u32 = 8;
        Nanos::from_secs(self.failed_replacements.saturating_sub(QUICK_ATTEMPTS).min(SECONDS_MAX).into())
    }
}

/// The failure domain that a view lacks although it has enough members.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum MissingDomain {
    /// A single site would acknowledge the writes. That is allowed once the others are declared down.
    Site,
    /// Fewer than `min` of the layout's failure domains would.
    HostOrRack,
}

/// The leader's knowledge of chunk servers, queried at every step.
pub trait Servers: SessionFences {
    /// Whether the server is known to be dead, by certificate or after a long silence. Dead servers are not waited for.
    fn is_dead(&self, cs: CsId) -> bool;
    /// Whether the server has no space left. It may still have a reserve with which it can bring an old replica up to date.
    fn is_full(&self, cs: CsId) -> bool;
    /// Chooses up to `n` servers outside `members` for new replicas of a chunk that keeps those on `kept`.
    fn choose(&self, n: usize, members: &[CsId], kept: &[CsId]) -> Vec<CsId>;
    /// Returns what a view of `members` would lack for acknowledging writes if it became one of `kept`.
    fn missing_domain(&self, members: &[CsId], kept: &[CsId]) -> Option<MissingDomain>;
    /// Whether a replica on `cs` would be in that domain.
    fn is_in_missing_domain(&self, members: &[CsId], kept: &[CsId], cs: CsId) -> bool;
    /// Chooses a server in that domain and outside `members`.
    fn choose_in_missing_domain(&self, members: &[CsId], kept: &[CsId]) -> Option<CsId>;
    /// Whether every lease holder of the file has confirmed its revocation or has an expired session.
    fn have_holders_stopped(&self) -> bool;
    /// Whether an operator has removed the server, or is removing it.
    fn is_removed(&self, cs: CsId) -> bool;
    /// Whether no other server can have become the leader before the newest clean reply arrived.
    fn is_leader_confirmed(&self) -> bool;
    /// Whether the chunk may give up the unflushed writes that it would wait for.
    fn may_give_up(&self, wait: &Wait) -> bool;
}

/// A takeover of one chunk under one epoch.
#[derive(Clone, Debug)]
pub struct Takeover {
    rules: Rules,
    chunk: ChunkId,
    epoch: LeaseEpoch,
    min: usize,
    view: View,
    /// Replica ids up to this one are initial, meaning assigned when the chunk was created.
    initial_max: ReplicaId,
    against: SessionId,
    phase: Phase,
    since: Nanos,
    sent: Nanos,
    clean: BTreeMap<CsId, ReplicaReport>,
    unclean: BTreeMap<CsId, ReplicaReport>,
    /// For unclean replicas, the blocked sessions of which they have lost no record.
    witnessed: BTreeMap<CsId, Vec<SessionId>>,
    /// For unclean replicas that have every flushed write, the sessions whose unflushed writes they may lack.
    lost_writers: BTreeMap<CsId, Vec<SessionId>>,
    /// When unclean replicas were first and last asked to become clean.
    clearing: Option<(Nanos, Nanos)>,
    /// Replicas of the committed view that still have to be rebuilt.
    to_rebuild: Vec<(Target, Member)>,
    /// Members that a holder has asked to drop.
    suspects: Vec<Member>,
    /// The previous takeover's seal, if it left an unresponsive member in the view.
    sealed: Option<Seal>,
    /// A replica must be re-created, but fenced holders have not yet confirmed that they have stopped.
    waiting_for_holders: bool,
    /// Sessions that have ended and have records in a tail. These may have arrived after the session was fenced.
    ended: BTreeSet<SessionId>,
    /// Only an unresponsive member can tell whether such records arrived in time.
    waiting_for_witness: bool,
    needs_silent_members: bool,
    /// The last step found that the servers which are not dead cannot finish the takeover.
    is_stalled: bool,
    retry: Retry,
}

impl Takeover {
    /// Creates a takeover; call [`Self::step`] to get the first actions. A join in `view` is cancelled by the first
    /// view change, unless the caller has already cancelled it.
    #[allow(clippy::too_many_arguments)]
    pub fn new(
        rules: Rules,
        chunk: ChunkId,
        epoch: LeaseEpoch,
        min: usize,
        view: View,
        initial_max: ReplicaId,
        against: SessionId,
        now: Nanos,
    ) -> Takeover {
        Takeover {
            rules,
            chunk,
            epoch,
            min,
            view,
            initial_max,
            against,
            phase: Phase::Fence,
            since: now,
            sent: Nanos::ZERO,
            clean: BTreeMap::new(),
            unclean: BTreeMap::new(),
            witnessed: BTreeMap::new(),
            lost_writers: BTreeMap::new(),
            clearing: None,
            to_rebuild: Vec::new(),
            suspects: Vec::new(),
            sealed: None,
            waiting_for_holders: false,
            ended: BTreeSet::new(),
            waiting_for_witness: false,
            needs_silent_members: false,
            is_stalled: false,
            retry: Retry::default(),
        }
    }
    /// Continues after a failed attempt. No lease may have been granted in between.
    pub fn retrying(self, retry: Retry) -> Takeover {
        Takeover { retry, ..self }
    }
    /// Records that no client can read the chunk, so that the members need not wait for any read lease to expire.
    pub fn note_no_readers(&mut self) {
        // The leader's own session never has a read lease.
        self.against = SessionId::GROUP;
    }
    /// What the next attempt needs to know after [`Action::Restart`].
    pub fn retry(&self) -> Retry {
        self.retry
    }
    /// Whether the takeover is waiting for lease holders to confirm that they have stopped.
    pub fn is_waiting_for_holders(&self) -> bool {
        self.waiting_for_holders && self.phase == Phase::Fence
    }
    /// Whether only an unresponsive member can tell whether a fenced session's records arrived in time.
    pub fn is_waiting_for_witness(&self) -> bool {
        self.waiting_for_witness
    }
    /// Whether the takeover cannot finish before a server returns, is removed, or has space again. It may then be dropped, and
    /// started again later.
    pub fn is_stalled(&self) -> bool {
        self.phase == Phase::Fence && (self.is_stalled || self.needs_silent_members)
    }
    /// Sets the members that are dropped if they do not reply to the fence, even if no replica has a tail. Otherwise
    /// the next holder would report them again and the chunk would never make progress.
    pub fn with_suspects(self, suspects: Vec<Member>) -> Takeover {
        Takeover { suspects, ..self }
    }
    /// Sets the seal left by the previous takeover.
    pub fn with_previous_seal(self, sealed: Option<Seal>) -> Takeover {
        Takeover { sealed, ..self }
    }
    /// Returns the seal to store after this takeover, if it leaves an unresponsive member in the view.
    pub fn seal(&self) -> Option<Seal> {
        let w = (!self.clean.is_empty()).then(|| self.winner())?;
        let before = self.sealed.filter(|s| (s.to, s.last) == (w.written, w.last));
        let was = before.map_or(w.written, |s| s.was);
        (self.leaves_unresponsive_member()).then_some(Seal { was, to: self.epoch, last: w.last })
    }
    /// Whether a member that did not reply stays in the view.
    fn leaves_unresponsive_member(&self) -> bool {
        self.rules.silent_outranked && !self.view.members.iter().all(|m| self.has_clean_reply(m.cs))
    }
    /// Whether the replica on `cs` has replied and is clean.
    pub fn has_clean_reply(&self, cs: CsId) -> bool {
        self.clean.contains_key(&cs)
    }
    /// Whether all members have replied and none has content that could be used.
    pub fn has_no_replica(&self) -> bool {
        let have_all_replied = self.unclean.len() == self.view.members.len();
        self.phase == Phase::Fence && have_all_replied && self.survivor().is_none()
    }
    /// The servers whose replicas have replied and are clean.
    pub fn clean_servers(&self) -> impl Iterator<Item = CsId> {
        self.clean.keys().copied()
    }
    /// The largest file size that a clean member has reported.
    pub fn reported_end(&self) -> Option<u64> {
        self.clean.values().map(|report| report.file_end).max()
    }
    /// The epoch of the fence.
    pub fn epoch(&self) -> LeaseEpoch {
        self.epoch
    }
    /// The chunk being taken over.
    pub fn chunk(&self) -> ChunkId {
        self.chunk
    }
    /// Describes the current phase for status output.
    pub fn describe(&self) -> &'static str {
        match self.phase {
            Phase::Fence if self.waiting_for_witness => "waiting for a member that can undo a fenced client's writes",
            Phase::Fence => "waiting for members to reply to the fence",
            Phase::AllocatingIds { .. } | Phase::Committing => "waiting for a commit",
            Phase::Replacing { .. } => "copying a surviving replica",
            Phase::Converge { .. } => "merging",
            Phase::Over => "done",
        }
    }

    /// Handles a `Fenced` reply. The replica has lost no record of the `witnessed` sessions. It has `lost_writers` if it is
    /// unclean from a power loss alone.
    pub fn on_fenced(
        &mut self,
        cs: CsId,
        epoch: LeaseEpoch,
        mut report: ReplicaReport,
        witnessed: Vec<SessionId>,
        mut lost_writers: Option<Vec<SessionId>>,
    ) {
        let Some(m) = self.view.on(cs) else { return };
        if epoch != self.epoch || self.phase != Phase::Fence || report.chunk != self.chunk {
            return;
        }
        if m.replica() != report.replica && self.rules.replica_ids {
            if report.replica > m.replica() {
                coverage_point!("takeover.uncommitted-replacement");
                // An uncommitted replacement has overwritten the member. Treat it as unclean: it serves nothing, and
                // its content matters only if no clean replica is left.
                lost_writers = (lost_writers.is_some() || !report.unclean).then(|| vec![SessionId::NONE]);
                report.unclean = true;
            } else if report.replica.is_some() {
                report.unclean = true;
                coverage_point!("takeover.older-replica");
                report.joining = true; // Older than the member, so it must not become the survivor.
            } else if !report.unclean {
                return;
            }
        }
        // The content of a partially resynced replica is unusable, even if a view lists it.
        report.unclean |= report.joining;
        if report.unclean && self.rules.unclean {
            // An unclean report overrides a clean one from the same replica, in either order.
            self.clean.remove(&cs);
            self.unclean.insert(cs, report);
            self.witnessed.insert(cs, witnessed);
            self.lost_writers.remove(&cs);
            self.lost_writers.extend(lost_writers.map(|writers| (cs, writers)));
        } else if !self.unclean.contains_key(&cs) {
            self.clean.insert(cs, report);
        }
    }
    /// Handles a `MarkedClean` reply. On success the replica is now clean and fenced; otherwise it stays unclean.
    pub fn on_cleared(&mut self, cs: CsId, epoch: LeaseEpoch, report: ReplicaReport, ok: bool) {
        let asked = self.unclean.get(&cs).is_some_and(|r| r.replica == report.replica && report.chunk == self.chunk);
        if epoch != self.epoch || self.phase != Phase::Fence || !asked {
            return;
        }
        if ok && !report.unclean {
            self.unclean.remove(&cs);
            self.clean.insert(cs, report);
        } else {
            // Mark it as corrupt so that it is not asked again.
            self.unclean.entry(cs).and_modify(|r| r.corrupt = true);
        }
    }
    /// Handles a `Converged` reply.
    pub fn on_converged(&mut self, cs: CsId, epoch: LeaseEpoch, replica: ReplicaId, ok: bool) -> Vec<Action> {
        if epoch != self.epoch || self.view.on(cs).map(|m| m.replica()) != Some(replica) {
            return vec![];
        }
        let Phase::Converge { waiting, .. } = &mut self.phase else { return vec![] };
        if !ok {
            coverage_point!("takeover.pull-failed");
            let is_repeated = core::mem::replace(&mut self.retry.has_merge_failed, true);
            let is_alone = waiting.iter().eq([&cs]);
            self.retry.straggler = (is_repeated && is_alone && self.rules.stragglers_are_dropped).then_some(replica);
            let prefix = tails::common_prefix(self.clean.values());
            let failed = self.clean.get(&cs).filter(|_| self.rules.failed_merges_roll_back);
            self.retry.rollback = failed.and_then(|r| Rollback::to(r, self.winner(), prefix));
            return self.restart("a replica failed to pull the merged ranges from the winner");
        }
        waiting.remove(&cs);
        if waiting.is_empty() { self.finish() } else { vec![] }
    }
    /// Handles the commit of the view change.
    pub fn on_committed(&mut self, view: View, now: Nanos) -> Vec<Action> {
        if self.phase != Phase::Committing {
            return vec![];
        }
        invariant!(view.ver > self.view.ver, "a commit raises the view version: chunk {}", self.chunk);
        self.view = view;
        self.unclean.clear();
        let view = &self.view;
        self.clean.retain(|cs, r| view.has(Member::new(*cs, r.replica)));
        let targets = core::mem::take(&mut self.to_rebuild);
        if targets.is_empty() {
            return self.merge(now);
        }
        self.enter(Phase::Replacing { targets: targets.clone(), survivor: None, committed: true });
        self.since = now;
        self.sent = Nanos::ZERO;
        self.send_replaces(&targets, None, now)
    }
    /// Handles a refused commit, which means that the view has changed concurrently.
    pub fn on_commit_refused(&mut self) -> Vec<Action> {
        coverage_point!("takeover.view-changed");
        self.restart("the view changed concurrently")
    }

    fn restart(&mut self, why: &'static str) -> Vec<Action> {
        self.retry.failed_replacements += u32::from(matches!(self.phase, Phase::Replacing { .. }));
        self.enter(Phase::Over);
        vec![Action::Restart(why)]
    }
    fn winner(&self) -> &ReplicaReport {
        let rank = |r: &ReplicaReport| self.rank(r.written, r.last);
        let rollback = self.retry.rollback.and_then(|to| self.clean.values().find(|r| to.is_target(r)));
        let best = rollback
            .or(self.clean.values().max_by_key(|r| rank(r)))
            .expect("the winner is chosen only after at least one clean reply");
        // A fenced session can still write to members that have not received its fence. The others lack those records.
        let may_be_late = tails::writers(best).any(|s| self.ended.contains(&s));
        if may_be_late && self.rules.ended_tails_roll_back {
            return tails::shortest_prefix(best, self.clean.values());
        }
        best
    }
    /// Returns a session whose late records the takeover would keep if it finished with the present replies.
    fn suspected_session(&self, servers: &dyn Servers) -> Option<SessionId> {
        let kept = if self.clean.is_empty() { self.unclean.get(&self.survivor()?)? } else { self.winner() };
        let reply = |m: &Member| (m.cs, self.clean.get(&m.cs).or(self.unclean.get(&m.cs)));
        late_records::suspected_session(kept, &self.view.members.iter().map(reply).collect::<Vec<_>>(), servers)
    }
    /// Whether the unclean replica on `cs` lacks records of `best`, but provably none that was acknowledged.
    fn can_undo(&self, cs: CsId, best: &ReplicaReport) -> bool {
        let (Some(report), Some(witnessed)) = (self.unclean.get(&cs), self.witnessed.get(&cs)) else { return false };
        let prefix = tails::common_prefix(self.clean.values().chain([best]));
        self.rules.witnesses_survive_power_loss
            && late_records::lacks_only_unacknowledged(report, witnessed, best, prefix)
    }
    fn best_clean(&self) -> Option<&ReplicaReport> {
        self.clean.values().max_by_key(|r| (r.written, r.last))
    }
    /// Whether the member may yet undo records of the winner: it has not replied, or is about to become clean.
    fn may_yet_undo(&self, m: &Member) -> bool {
        let Some(best) = self.best_clean() else { return false };
        match self.unclean.get(&m.cs) {
            Some(report) => report.unclean && report.replica == m.replica() && self.can_undo(m.cs, best),
            None => !self.has_clean_reply(m.cs),
        }
    }
    /// The ranges in which the answering replicas may differ.
    fn ranges(&self) -> Vec<RecordRange> {
        if !self.rules.merge_tails {
            return vec![];
        }
        // A replica that has not learned that its tail is stable would otherwise add that tail to every later merge.
        let prefix = if self.rules.merges_are_bounded { tails::common_prefix(self.clean.values()) } else { Seq(0) };
        tails::union_above(self.clean.values(), prefix, self.winner().last)
    }
    /// Whether `report` describes the same content as the winner's (I3).
    fn equals_winner(&self, report: &ReplicaReport) -> bool {
        let w = self.winner();
        self.rank(report.written, report.last) == self.rank(w.written, w.last) && !report.joining && report.ops == w.ops
    }
    /// If the differences exceed one merge, replicas that differ from the winner are treated as unclean and re-replicated.
    fn discard_unmergeable(&mut self) {
        if self.clean.is_empty() || !self.rules.merges_are_bounded || tails::fits_one_merge(&self.ranges()) {
            return;
        }
        let differing: Vec<CsId> =
            self.clean.iter().filter(|(_, r)| !self.equals_winner(r)).map(|(cs, _)| *cs).collect();
        for cs in differing {
            self.unclean.extend(self.clean.remove_entry(&cs));
        }
    }
    /// Treats a replica that alone fails the merges as unclean, if enough others remain.
    fn discard_straggler(&mut self) {
        let is_straggler = |r: &ReplicaReport| Some(r.replica) == self.retry.straggler && !self.equals_winner(r);
        let straggler = self.clean.iter().find(|(_, r)| is_straggler(r)).map(|(cs, _)| *cs);
        if let Some(cs) = straggler.filter(|_| self.clean.len() > self.min) {
            self.unclean.extend(self.clean.remove_entry(&cs));
        }
    }
    /// Whether the current phase, which normally gets `limit`, has run out of time. If so, the next attempt gets more.
    fn times_out(&mut self, now: Nanos, limit: Nanos) -> bool {
        let late = now.since(self.since) > Nanos(limit.0 << self.retry.timeouts.min(DOUBLINGS_MAX));
        self.retry.timeouts += u32::from(late);
        late
    }
    /// The sort key that determines the winner.
    fn rank(&self, written: LeaseEpoch, last: Seq) -> (LeaseEpoch, Seq) {
        (if self.rules.written_epoch_decides { written } else { LeaseEpoch::NONE }, last)
    }
    fn finish(&mut self) -> Vec<Action> {
        self.check_result();
        let winner = self.winner().clone();
        self.enter(Phase::Over);
        vec![Action::Done { last: winner.last, winner }]
    }

    /// Advances the takeover. Call it periodically and after each reply.
    pub fn step(&mut self, now: Nanos, servers: &dyn Servers) -> Vec<Action> {
        match self.phase.clone() {
            Phase::Fence => self.step_fence(now, servers),
            Phase::Replacing { targets, survivor, .. } => {
                if self.times_out(now, REPLACE_TIMEOUT) || targets.iter().any(|(t, _)| servers.is_dead(t.cs)) {
                    return self.restart("timed out creating a replacement replica");
                }
                self.send_replaces(&targets, survivor, now)
            }
            Phase::Converge { winner, last, ranges, waiting } => {
                let copying = Nanos::from_millis(tails::bytes(&ranges) * 1000 / MERGE_RATE);
                if self.times_out(now, MERGE_TIMEOUT + copying) || waiting.iter().any(|cs| servers.is_dead(*cs)) {
                    return self.restart("timed out waiting for a replica to complete the merge");
                }
                self.send_converge(winner, last, &ranges, &waiting, now)
            }
            Phase::AllocatingIds { .. } | Phase::Committing | Phase::Over => vec![],
        }
    }

    fn step_fence(&mut self, now: Nanos, servers: &dyn Servers) -> Vec<Action> {
        let mut out = vec![];
        if now.since(self.sent) >= RETRY_INTERVAL || self.sent == Nanos::ZERO {
            self.sent = now;
            for m in &self.view.members {
                if !self.clean.contains_key(&m.cs) {
                    let initial = m.replica() <= self.initial_max;
                    let fence = MdsToCs::FenceChunk {
                        chunk: self.chunk,
                        epoch: self.epoch,
                        replica: m.replica(),
                        initial,
                        against: self.against,
                    };
                    out.push(Action::Send(m.cs, fence));
                }
            }
        }
        (self.needs_silent_members, self.is_stalled) = (false, false);
        let waited = now.since(self.since);
        let heard = |m: &Member| self.clean.contains_key(&m.cs) || self.unclean.contains_key(&m.cs);
        let silent: Vec<Member> = self.view.members.iter().filter(|m| !heard(m)).copied().collect();
        let all = silent.iter().all(|m| servers.is_dead(m.cs));
        if !all && waited < WAIT_FOR_REST {
            return out;
        }
        // A replica that ends below another replica's `stable` has lost records, so treat it as unclean.
        let prefix = tails::common_prefix(self.clean.values());
        if self.rules.unclean {
            for r in self.clean.values().filter(|r| r.last < prefix).cloned().collect::<Vec<_>>() {
                if let Some(cs) = self.view.members.iter().find(|m| m.replica() == r.replica).map(|m| m.cs) {
                    self.clean.remove(&cs);
                    coverage_point!("takeover.below-stable");
                    self.unclean.insert(cs, r);
                }
            }
        }
        self.ended = self.clean.values().flat_map(tails::writers).filter(|s| servers.has_ended(*s)).collect();
        self.discard_unmergeable();
        self.discard_straggler();
        let suspected = self.suspected_session(servers);
        self.waiting_for_witness = self.rules.witnesses_are_awaited
            && suspected.is_some()
            && self.view.members.iter().any(|m| self.may_yet_undo(m) && !servers.is_removed(m.cs));
        let mut decision = vec![];
        if let Some(requests) = self.clear_complete_replicas(now) {
            out.extend(requests);
        } else if self.waiting_for_witness {
            coverage_point!("takeover.waits-for-witness");
            self.is_stalled = all;
        } else if self.needs_confirmed_leader() && !servers.is_leader_confirmed() {
            coverage_point!("takeover.confirms-leadership");
            out.push(Action::ConfirmLeadership);
        } else if self.clean.len() >= self.min && !self.would_lose_domain(servers) {
            decision = self.drop_members_or_merge(now);
        } else if all || waited >= WAIT_FOR_MEMBERS {
            decision = self.replace_missing(&silent, servers);
        }
        // The event goes first, so that it is committed before the records can be read.
        let is_decided = !matches!(decision[..], [] | [Action::DeclareSitesDown { .. }]);
        let reported = suspected.filter(|_| is_decided && self.rules.late_records_are_reported);
        out.extend(reported.map(Action::ReportLateRecords).into_iter().chain(decision));
        out
    }
    /// Whether a merge would spread records. A deposed leader does not know whether its successor has fenced their session.
    fn needs_confirmed_leader(&self) -> bool {
        self.rules.merges_are_confirmed && !self.clean.values().all(|r| self.equals_winner(r))
    }

    /// Asks unclean members to become clean if they have lost nothing, end at or beyond the best clean one, or lack only records
    /// that they have refused. They have every acknowledged write, so the view need not change. Returns the messages to send while
    /// waiting for them, or `None` if there are none or they timed out.
    fn clear_complete_replicas(&mut self, now: Nanos) -> Option<Vec<Action>> {
        let best = self.best_clean().map(|r| (r.written, r.last));
        // The position before the previous seal is equivalent to the position after it. A replica that outranks a clean
        // member lacks nothing either, because no write was acknowledged without that member.
        let before = self.sealed.filter(|s| Some((s.to, s.last)) == best).map(|s| (s.was, s.last));
        let outranks = |at| best.is_some_and(|best| at >= best && (at == best || self.rules.silent_outranked));
        let stands = |r: &ReplicaReport| outranks((r.written, r.last)) || Some((r.written, r.last)) == before;
        let equal = |r: &ReplicaReport| r.unclean && !r.absent && !r.joining && !r.corrupt && stands(r);
        let of = |m: &Member| {
            let r = self.unclean.get(&m.cs).filter(|r| r.replica == m.replica())?;
            (equal(r) || self.has_lost_nothing(m.cs) || self.may_yet_undo(m)).then_some((*m, r.written, r.last))
        };
        let equals: Vec<(Member, LeaseEpoch, Seq)> = self.view.members.iter().filter_map(of).collect();
        let (since, sent) = self.clearing.unwrap_or((now, Nanos::ZERO));
        if equals.is_empty() || now.since(since) >= CLEAR_TIMEOUT && !self.waiting_for_witness {
            return None;
        }
        if sent != Nanos::ZERO && now.since(sent) < RETRY_INTERVAL {
            return Some(vec![]);
        }
        self.clearing = Some((since, now));
        let (chunk, epoch, against) = (self.chunk, self.epoch, self.against);
        let clear = |&(m, written, last): &(Member, LeaseEpoch, Seq)| {
            Action::Send(m.cs, MdsToCs::MarkClean { chunk, epoch, replica: m.replica(), against, written, last })
        };
        Some(equals.iter().map(clear).collect())
    }

    fn member_servers(&self) -> Vec<CsId> {
        self.view.members.iter().map(|member| member.cs).collect()
    }

    fn would_lose_domain(&self, servers: &dyn Servers) -> bool {
        let (drop, mut kept) = (self.members_to_drop(), self.member_servers());
        kept.retain(|cs| !drop.iter().any(|member| member.cs == *cs));
        !drop.is_empty() && servers.missing_domain(&self.member_servers(), &kept).is_some()
    }

    /// Returns the members that must leave the view if enough clean replicas have replied.
    fn members_to_drop(&self) -> Vec<Member> {
        let tails = self.clean.values().any(|r| !r.tail.is_empty()) && self.rules.silent_leave_tails;
        // If the next takeover's quorum could be disjoint from this one's, unresponsive members must leave the view
        // now.
        let quorums_may_be_disjoint = 2 * self.min <= self.view.members.len() && self.rules.silent_outranked;
        self.view
            .members
            .iter()
            .filter(|m| !self.has_clean_reply(m.cs))
            .filter(|m| {
                self.unclean.contains_key(&m.cs) || tails || quorums_may_be_disjoint || self.suspects.contains(m)
            })
            .copied()
            .collect()
    }

    /// Called once enough clean replicas have replied. Drops the members that must leave the view, then merges.
    fn drop_members_or_merge(&mut self, now: Nanos) -> Vec<Action> {
        let drop = self.members_to_drop();
        if drop.is_empty() && self.view.joiner.is_none() {
            return self.merge(now);
        }
        coverage_point!("takeover.members-dropped");
        self.change_view(drop, vec![], None)
    }

    fn change_view(&mut self, drop: Vec<Member>, add: Vec<Member>, loss: Option<(LeaseEpoch, Seq)>) -> Vec<Action> {
        self.check_change(&drop, &add);
        self.enter(Phase::Committing);
        vec![Action::Change { drop, add, loss }]
    }

    fn merge(&mut self, now: Nanos) -> Vec<Action> {
        let w = self.winner();
        let (written, last) = (w.written, w.last);
        // Replicas that end at the same record have the same content (I3), even if they do not know that it is stable.
        let equal = self.clean.values().all(|r| self.equals_winner(r));
        // An unresponsive member may have a record from the old holder that no other member has. It must not win a
        // later takeover after clients have read the current content, so the members that replied get a higher written
        // epoch.
        let seals = self.leaves_unresponsive_member();
        if seals {
            coverage_point!("takeover.seals");
        }
        if equal && !seals {
            coverage_point!("takeover.all-equal");
            return self.finish();
        }
        let winner = self
            .view
            .members
            .iter()
            .find(|m| self.clean.get(&m.cs).is_some_and(|r| (r.written, r.last) == (written, last)))
            .copied()
            .expect("the winner is a member");
        let ranges = self.ranges();
        coverage_point!("takeover.merge");
        if self.clean.values().any(|r| (r.written, r.last) > (written, last)) {
            coverage_point!("takeover.rolled-back");
        }
        let waiting: BTreeSet<CsId> = self.clean.keys().copied().collect();
        self.since = now;
        self.sent = Nanos::ZERO;
        self.enter(Phase::Converge { winner, last, ranges: ranges.clone(), waiting: waiting.clone() });
        self.send_converge(winner, last, &ranges, &waiting, now)
    }
    fn send_converge(
        &mut self,
        winner: Member,
        last: Seq,
        ranges: &[RecordRange],
        waiting: &BTreeSet<CsId>,
        now: Nanos,
    ) -> Vec<Action> {
        if self.sent != Nanos::ZERO && now.since(self.sent) < RETRY_INTERVAL {
            return vec![];
        }
        self.sent = now;
        let to: Vec<Member> = self.view.members.iter().filter(|m| waiting.contains(&m.cs)).copied().collect();
        let ops = self.clean.get(&winner.cs).map_or(Vec::new(), |r| r.ops.clone());
        to.iter()
            .map(|m| {
                let msg = MdsToCs::Converge {
                    chunk: self.chunk,
                    epoch: self.epoch,
                    replica: m.replica(),
                    winner,
                    last,
                    ranges: ranges.to_vec(),
                    ops: ops.clone(),
                };
                Action::Send(m.cs, msg)
            })
            .collect()
    }
}
