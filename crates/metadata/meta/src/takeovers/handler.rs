//! Steps the running takeovers on replies, commits and timeouts.

use super::parking::{Stop, absent_members};
use super::{DelayedTakeover, Running, Sealed, Takeovers, Waiting};
use crate::context::Context;
use crate::fences::{self, Fences};
use crate::hold::Hold;
use crate::joins::Joins;
use crate::leases::Leases;
use crate::limits::{SEALS_MAX, STALLED_TAKEOVERS_MAX, TICK};
use crate::log::{OnApply, RaftLog};
use crate::observations::Observations;
use crate::servers::{ChunkServers, lacking_space, takeover_rule};
use crate::sessions::Sessions;
use crate::views::Views;
use host::node::Effects;
use marks::{coverage_point, invariant};
use meta_state::{AdminState, ChunkRecord, Command, EndSource, Outcome, ViewChange, ViewResult, messages};
use placement::Rule;
use replica::late_records::SessionFences;
use replica::takeover::{Action, MissingDomain, Servers, Wait};
use types::{ChunkId, CsId, InodeId, LeaseEpoch, Nanos, NodeId, ReplicaId, Seq, SessionId, View};
use wire::meta::FileEnd;
use wire::{MdsToCs, Msg, ReplicaReport};

/// The number of directory entries that are examined to name a file in an event.
const PATH_BUDGET: usize = 50_000;
/// The same for a chunk that has lost writes. A power cut affects many chunks at once.
const LOSS_PATH_BUDGET: usize = 2_000;

/// Carries out what the takeovers decide.
pub(crate) struct TakeoverHandler<'a> {
    pub cx: &'a Context,
    pub log: &'a mut RaftLog,
    pub observations: &'a mut Observations,
    pub hold: &'a Hold,
    pub servers: &'a mut ChunkServers,
    pub sessions: &'a Sessions,
    /// Every session has declared its leases to this leader, or is being fenced.
    pub are_leases_declared: bool,
    pub leases: &'a mut Leases,
    pub fences: &'a Fences,
    pub views: &'a mut Views,
    pub joins: &'a mut Joins,
    pub takeovers: &'a mut Takeovers,
}

impl TakeoverHandler<'_> {
    /// Starts the takeovers that are due, and steps all that are running.
    pub fn sweep(&mut self, fx: &mut Effects) {
        self.takeovers.retry_stopped(self.cx, self.servers, self.leases);
        self.takeovers.start_queued(self.cx, self.leases, self.views, self.joins);
        self.takeovers.restart_due(self.cx, self.leases, self.views, self.joins);
        self.takeovers.new = self.takeovers.running.keys().copied().collect();
        self.step_new(fx);
    }

    /// Sends the first messages of the takeovers that have just begun.
    pub fn step_new(&mut self, fx: &mut Effects) {
        let chunks = std::mem::take(&mut self.takeovers.new);
        if !self.hold.is_active(self.cx) {
            chunks.into_iter().for_each(|chunk| self.step(chunk, fx));
        }
    }

    /// Records an operator's consent that chunks continue without those of these servers that do not run.
    pub fn continue_without(&mut self, servers: &[CsId]) {
        let cx = self.cx;
        for cs in servers.iter().filter(|cs| self.servers.get(**cs).is_some() && !self.servers.is_running(cx, **cs)) {
            if self.takeovers.waiting.consent(cx.now, *cs) {
                self.log.record_event(cx, messages::continuing_without(cs));
            }
        }
    }

    /// Handles a server's reply to a chunk fence. See [`replica::takeover::Takeover::on_fenced`].
    pub fn on_fenced(
        &mut self,
        cs: CsId,
        epoch: LeaseEpoch,
        report: ReplicaReport,
        witnessed: Vec<SessionId>,
        lost_writers: Option<Vec<SessionId>>,
        fx: &mut Effects,
    ) {
        let chunk = report.chunk;
        let Some(running) = self.takeovers.running.get_mut(&chunk) else {
            // The takeover finished without this server. A server may have no trace of a lost replica and so cannot list it
            // in its inventory.
            let member = self.cx.state.chunk(chunk).and_then(|c| c.view.on(cs));
            if report.unclean && member.is_some_and(|x| x.replica() == report.replica) {
                coverage_point!("takeover.answered-too-late");
                self.servers.mark_unusable(cs, chunk);
                if !self.takeovers.contains(chunk) {
                    self.leases.mark_suspect(self.cx, chunk);
                }
            }
            return;
        };
        if !report.unclean && !running.takeover.has_clean_reply(cs) {
            running.replied_at = self.cx.now;
        }
        running.takeover.on_fenced(cs, epoch, report, witnessed, lost_writers);
        self.step(chunk, fx);
    }

    /// Handles a server's reply to a request to mark an unclean replica as clean.
    pub fn on_marked_clean(&mut self, cs: CsId, epoch: LeaseEpoch, ok: bool, report: ReplicaReport, fx: &mut Effects) {
        let chunk = report.chunk;
        let Some(running) = self.takeovers.running.get_mut(&chunk) else { return };
        if ok && !running.takeover.has_clean_reply(cs) {
            running.replied_at = self.cx.now;
        }
        running.takeover.on_cleared(cs, epoch, report, ok);
        self.step(chunk, fx);
    }

    pub fn on_converged(
        &mut self,
        cs: CsId,
        chunk: ChunkId,
        replica: ReplicaId,
        epoch: LeaseEpoch,
        ok: bool,
        fx: &mut Effects,
    ) {
        let Some(running) = self.takeovers.running.get_mut(&chunk) else { return };
        let actions = running.takeover.on_converged(cs, epoch, replica, ok);
        self.run_actions(chunk, actions, fx);
    }

    pub fn on_replaced(&mut self, cs: CsId, epoch: LeaseEpoch, ok: bool, report: ReplicaReport, fx: &mut Effects) {
        let now = self.cx.now;
        let chunk = report.chunk;
        let Some(running) = self.takeovers.running.get_mut(&chunk) else { return };
        let actions = running.takeover.on_replaced(cs, epoch, report, ok, now);
        self.run_actions(chunk, actions, fx);
        self.step(chunk, fx);
    }

    /// Passes the outcome of an applied command to the takeover that proposed it.
    pub fn on_committed(&mut self, chunk: ChunkId, epoch: LeaseEpoch, outcome: Outcome, fx: &mut Effects) {
        let now = self.cx.now;
        let outcome = match outcome {
            Outcome::Batch(v) => v.into_iter().rev().find(|o| matches!(o, Outcome::View(_))).unwrap_or(Outcome::Done),
            o => o,
        };
        let changed = matches!(outcome, Outcome::View(ViewResult::Ok(_)));
        let gone = matches!(outcome, Outcome::View(ViewResult::Gone) | Outcome::ReplicaIds(None));
        if gone {
            self.takeovers.running.remove(&chunk);
            self.views.forget_unwanted(chunk);
            return;
        }
        let Some(running) = self.takeovers.running.get_mut(&chunk).filter(|running| running.takeover.epoch() == epoch)
        else {
            return;
        };
        let actions = match outcome {
            Outcome::View(ViewResult::Ok(view)) => running.takeover.on_committed(view, now),
            Outcome::ReplicaIds(Some(ids)) => running.takeover.on_ids_allocated(&ids, now),
            _ => running.takeover.on_commit_refused(),
        };
        if changed {
            self.leases.announce_view(self.cx, self.sessions, chunk, fx);
        }
        self.run_actions(chunk, actions, fx);
        self.step(chunk, fx);
    }

    fn step(&mut self, chunk: ChunkId, fx: &mut Effects) {
        let cx = self.cx;
        let Some(running) = self.takeovers.running.get_mut(&chunk) else { return };
        let ino = running.ino;
        let Some(record) = cx.state.chunk(chunk) else {
            coverage_point!("views.cut-while-taken-over");
            // The chunk was removed or truncated in the meantime.
            self.takeovers.running.remove(&chunk);
            self.takeovers.seals.remove(&chunk);
            self.views.forget_unwanted(chunk);
            self.servers.forget_chunk(chunk);
            return self.leases.wake(ino);
        };
        let fences_acked =
            !cx.rules.fences_seen_before_growth || self.fences.allow_growth(&record.view, record.min, cx.now);
        let is_unheld = self.leases.is_unheld(ino);
        let are_readers_known = fences_acked && self.are_leases_declared && !self.fences.has_uncommitted();
        // A holder that this leader does not know could go on reading from a member that has been replaced.
        let holders_gone = is_unheld && (are_readers_known || !cx.rules.fences_seen_before_growth);
        // A read lease covers a whole server, so the clients of other files would otherwise delay every takeover.
        if is_unheld && (are_readers_known || !cx.rules.takeovers_wait_for_unknown_readers) {
            running.takeover.note_no_readers();
        }
        let (rule, seed) = (takeover_rule(cx, chunk, &record), running.takeover.epoch().0);
        let is_leader_confirmed = self.log.was_leader_at(cx, running.replied_at);
        let (servers, fences, waiting) = (&*self.servers, self.fences, &self.takeovers.waiting);
        let members = &record.view.members;
        let avoids_full = running.takeover.avoids_full_servers();
        let known = ServersFor {
            cx,
            servers,
            fences,
            waiting,
            chunk,
            members,
            rule,
            seed,
            avoids_full,
            holders_gone,
            is_leader_confirmed,
        };
        let actions = running.takeover.step(cx.now, &known);
        running.needs_absent = running.takeover.needs_silent_members().then(|| absent_members(cx, servers, chunk));
        if running.takeover.has_no_replica() && !actions.is_empty() {
            self.log.propose_lost_mark(cx, chunk, true);
        }
        self.run_actions(chunk, actions, fx);
        self.yield_if_stalled(chunk);
    }

    fn yield_if_stalled(&mut self, chunk: ChunkId) {
        let running = &self.takeovers.running;
        if running.len() > STALLED_TAKEOVERS_MAX
            && self.cx.rules.stalled_takeovers_yield
            && running.get(&chunk).is_some_and(|one| one.takeover.is_stalled())
        {
            self.takeovers.stop_stalled(self.cx, self.servers, self.fences, chunk);
            self.takeovers.start_queued(self.cx, self.leases, self.views, self.joins);
        }
    }

    fn run_actions(&mut self, chunk: ChunkId, actions: Vec<Action>, fx: &mut Effects) {
        let cx = self.cx;
        for action in actions {
            let Some(running) = self.takeovers.running.get(&chunk) else { return };
            let (ino, epoch) = (running.ino, running.takeover.epoch());
            match action {
                Action::Send(cs, message) => {
                    if let MdsToCs::Replace { replica, .. } = message {
                        self.servers.watch_replica(cx, cs, chunk, replica);
                    }
                    fx.send.push((NodeId::Cs(cs), Msg::MdsToCs(message)))
                }
                Action::Change { drop, add, loss } => {
                    let Some(ChunkRecord { view, .. }) = cx.state.chunk(chunk) else { return }; // The next step cleans up.
                    let commands = match loss {
                        Some((written, last)) => {
                            let epoch = if cx.rules.losses_name_takeovers { epoch } else { LeaseEpoch(written.0 + 1) };
                            let change = ViewChange::Reset { survivors: add };
                            let path = cx.state.path_of(ino, &mut { LOSS_PATH_BUDGET });
                            let path = String::from_utf8_lossy(path.as_deref().unwrap_or(b"unknown"));
                            vec![
                                Command::ChangeView { chunk, ver: view.ver, change },
                                Command::Loss { chunk, epoch, written, last, time: cx.wall_time() },
                                self.log.event_command(cx, messages::writes_lost(chunk, ino, last, path)),
                            ]
                        }
                        None => {
                            let why = "the server was unresponsive or had lost the data";
                            for member in drop.iter().filter(|member| !add.iter().any(|added| added.cs == member.cs)) {
                                self.observations.record_drop(
                                    cx,
                                    self.log,
                                    (chunk, view.ver),
                                    member.cs,
                                    why,
                                    "a takeover",
                                );
                            }
                            replacement_commands(chunk, &view, ViewChange::Replace { drop, add })
                        }
                    };
                    self.log.propose(cx, &Command::Batch(commands), OnApply::Takeover { chunk, epoch });
                }
                Action::AllocateIds(count) => {
                    self.log.propose(cx, &Command::MintReplicaIds { chunk, count }, OnApply::Takeover { chunk, epoch });
                }
                // A server that has yet to register with this leader may be able to take the replica.
                Action::DeclareSitesDown { .. } if self.servers.placing(cx).has_unregistered_servers() => {}
                Action::DeclareSitesDown { kept } => {
                    let members = cx.state.chunk(chunk).into_iter().flat_map(|record| record.view.members);
                    self.servers.give_up_sites(cx, &Vec::from_iter(members.map(|member| member.cs)), &kept);
                }
                Action::ReportLateRecords(session) => self.report_late_records(session, ino),
                Action::ConfirmLeadership if cx.now < self.takeovers.next_confirmation => {}
                Action::ConfirmLeadership => {
                    self.takeovers.next_confirmation = cx.now + TICK;
                    self.log.confirm_leadership(cx);
                }
                Action::Done { last, winner } => {
                    let (size, mtime, truncate_gen) = (winner.file_end, winner.mtime, winner.truncate_gen);
                    self.finish(chunk, last, FileEnd { ino, epoch, size, mtime, truncate_gen, zeroed: false });
                }
                Action::Wait(wait) => {
                    let stop = Stop::of(cx, self.servers, self.fences, running);
                    self.takeovers.running.remove(&chunk);
                    self.takeovers.waiting.insert(ino, chunk, wait);
                    self.takeovers.stopped.insert(ino, chunk, stop);
                    return self.takeovers.start_queued(cx, self.leases, self.views, self.joins);
                }
                Action::Restart(why) => return self.schedule_restart(chunk, why),
            }
        }
    }

    /// Logs, once per file, that a takeover keeps records which the session may have sent after its fence.
    fn report_late_records(&mut self, session: SessionId, ino: InodeId) {
        coverage_point!("takeover.keeps-late-records");
        if !self.takeovers.reported.insert((session, ino)) {
            return;
        }
        self.takeovers.reported.retain(|(session, _)| self.fences.get(*session).is_some());
        let path = self.cx.state.path_of(ino, &mut { PATH_BUDGET });
        let path = path.map_or("path unknown".into(), |path| String::from_utf8_lossy(&path).into_owned());
        self.log.record_event(self.cx, messages::fenced_write_kept(session, ino, path).about(session));
    }

    /// Records the result of a takeover: the chunk's last record, and the file size in that record.
    fn finish(&mut self, chunk: ChunkId, last: Seq, end: FileEnd) {
        let cx = self.cx;
        let Some(Running { takeover, ino, .. }) = self.takeovers.running.remove(&chunk) else { return };
        invariant!(!self.takeovers.contains(chunk), "a chunk has at most one takeover: chunk {chunk}");
        invariant!(!self.joins.is_driving(chunk), "the leader drives no join during a takeover: chunk {chunk}");
        self.takeovers.stalled.on_takeover_finished();
        let seals = &mut self.takeovers.seals;
        seals.remove(&chunk);
        if let Some(seal) = takeover.seal() {
            if seals.len() >= SEALS_MAX {
                seals.retain(|chunk, _| cx.state.chunk(*chunk).is_some());
            }
            // Without the seal, an up-to-date replica is resynced, and only a session fence keeps a snapshot's readers from it.
            if seals.len() < SEALS_MAX {
                let members = cx.state.chunk(chunk).into_iter().flat_map(|record| record.view.members);
                let left_out = members.filter(|member| !takeover.has_clean_reply(member.cs)).collect();
                seals.insert(chunk, Sealed { seal, left_out });
            }
        }
        // Every participant is clean now, whatever its server reported about the previous replica.
        for cs in takeover.clean_servers().filter(|_| cx.rules.suspicions_end) {
            self.servers.clear_unusable(cs, chunk);
        }
        self.views.forget_unwanted(chunk);
        self.leases.set_last_record(ino, chunk, last);
        self.leases.wake(ino);
        if end.size > 0 && cx.state.end_may_change_state(&end, EndSource::Fence) {
            self.leases.propose_ends(cx, self.log, vec![end], None);
        }
        self.leases.recheck_unusable_members(cx, self.servers, chunk);
        self.takeovers.start_queued(cx, self.leases, self.views, self.joins);
    }

    fn schedule_restart(&mut self, chunk: ChunkId, why: &'static str) {
        let Some(Running { takeover, ino, restarts, .. }) = self.takeovers.running.remove(&chunk) else { return };
        let (now, restarts) = (self.cx.now, restarts + 1);
        self.observations.record_failed_takeover(now, chunk, restarts, why);
        if restarts % 20 == 0 {
            self.log.note(format!("restarting takeover of chunk {chunk} (restart {restarts}): {why}"));
        }
        // Restart immediately at first, then with increasing delays.
        let wait = Nanos::from_millis(if restarts < 3 { 0 } else { u64::from(restarts.min(20)) * 50 });
        let retry = takeover.retry();
        let at = now + wait.max(retry.pause());
        self.takeovers.delayed.insert(chunk, DelayedTakeover { ino, at, restarts, retry });
    }
}

/// Returns the commands that replace members. They first cancel a partly resynced replica, so that its server can
/// receive a complete one.
fn replacement_commands(chunk: ChunkId, view: &View, replace: ViewChange) -> Vec<Command> {
    let cancel = view.joiner.map(|joiner| (view.ver, ViewChange::JoinCancel(joiner)));
    let ver = if cancel.is_some() { view.ver.next() } else { view.ver };
    cancel.into_iter().chain([(ver, replace)]).map(|(ver, change)| Command::ChangeView { chunk, ver, change }).collect()
}

/// The chunk servers as seen by a takeover in one file.
struct ServersFor<'a> {
    cx: &'a Context,
    servers: &'a ChunkServers,
    fences: &'a Fences,
    waiting: &'a Waiting,
    chunk: ChunkId,
    members: &'a [types::Member],
    rule: Rule,
    seed: u64,
    avoids_full: bool,
    holders_gone: bool,
    is_leader_confirmed: bool,
}

impl ServersFor<'_> {
    fn lacking_space(&self) -> Vec<CsId> {
        lacking_space(self.cx, self.servers, self.chunk, self.avoids_full)
    }
}

impl Servers for ServersFor<'_> {
    fn is_dead(&self, cs: CsId) -> bool {
        self.servers.is_dead(self.cx, cs)
    }

    fn is_full(&self, cs: CsId) -> bool {
        self.servers.is_exhausted(self.cx, cs)
    }

    fn choose(&self, n: usize, members: &[CsId], kept: &[CsId]) -> Vec<CsId> {
        let excluded = [members, &self.lacking_space()].concat();
        self.servers.placing(self.cx).choose_urgent(&excluded, n, self.rule, kept, self.seed)
    }

    fn missing_domain(&self, members: &[CsId], kept: &[CsId]) -> Option<MissingDomain> {
        self.servers.placing(self.cx).missing_domain(self.rule, members, kept)
    }

    fn is_in_missing_domain(&self, members: &[CsId], kept: &[CsId], cs: CsId) -> bool {
        self.servers.placing(self.cx).is_in_missing_domain(self.rule, members, kept, cs)
    }

    fn choose_in_missing_domain(&self, members: &[CsId], kept: &[CsId]) -> Option<CsId> {
        self.servers.placing(self.cx).choose_in_missing_domain(
            &self.lacking_space(),
            self.rule,
            members,
            kept,
            self.seed,
        )
    }

    fn have_holders_stopped(&self) -> bool {
        self.holders_gone
    }

    fn is_removed(&self, cs: CsId) -> bool {
        matches!(self.cx.state.admin_state(cs), AdminState::Releasing | AdminState::Dropped)
    }

    fn is_leader_confirmed(&self) -> bool {
        self.is_leader_confirmed
    }

    fn may_give_up(&self, wait: &Wait) -> bool {
        self.waiting.end_of(self.cx, wait).is_some_and(|end| end <= self.cx.now)
    }
}

impl SessionFences for ServersFor<'_> {
    fn has_ended(&self, session: SessionId) -> bool {
        !self.cx.is_session_live(session)
    }

    fn has_missed_fence(&self, session: SessionId, cs: CsId) -> bool {
        fences::has_missed_fence(self.cx, session, cs, self.members)
    }

    fn was_fenced_before(&self, session: SessionId, earlier: CsId, later: CsId) -> bool {
        self.fences.was_stored_before(self.cx, session, earlier, later)
    }
}
