//! Runs takeovers on the leader: starts, steps and restarts them, and sends or proposes the actions that they request.

use crate::MetaServer;
use crate::leader::{DelayedTakeover, Running, ServersFor};
use crate::limits::{DELAYED_TAKEOVERS_MAX, SEALS_MAX, TAKEOVERS_MAX, TICK};
use crate::placing::Placing;
use crate::propose::OnApply;
use crate::salvage;
use host::node::Effects;
use marks::mark;
use meta_state::{Command, EndSource, Outcome, ViewChange, ViewResult};
use replica::takeover::{Action, Retry, Takeover};
use types::{ChunkId, CsId, InodeId, LeaseEpoch, Nanos, NodeId, ReplicaId, SessionId};
use wire::meta::FileEnd;
use wire::{Msg, ReplicaReport};

impl MetaServer {
    fn run_takeover_actions(&mut self, chunk: ChunkId, actions: Vec<Action>, fx: &mut Effects) {
        for a in actions {
            let Some(l) = &mut self.leader else { return };
            let Some(r) = l.takeovers.get(&chunk) else { return };
            let (ino, epoch) = (r.ino, r.takeover.epoch());
            match a {
                Action::Send(cs, m) => fx.send.push((NodeId::Cs(cs), Msg::MdsToCs(m))),
                Action::Change { drop, add, loss } => {
                    let Some(rec) = self.state.chunk(chunk) else { return }; // The next step cleans up.
                    let ver = rec.view.ver;
                    let time = self.wall_time();
                    let then = OnApply::Takeover { chunk, epoch };
                    if let Some((written, last)) = loss {
                        let named = self.cfg.rules.losses_name_takeovers;
                        let epoch = if named { epoch } else { LeaseEpoch(written.0 + 1) };
                        let loss = Command::Loss { chunk, epoch, written, last, time };
                        let event = self.event_command(meta_state::messages::writes_lost(chunk, ino, last));
                        let change = ViewChange::Reset { survivors: add };
                        let change = Command::ChangeView { chunk, ver, change };
                        self.propose(&Command::Batch(vec![change, loss, event]), then);
                    } else {
                        for m in drop.iter().filter(|m| !add.iter().any(|a| a.cs == m.cs)) {
                            self.record_drop(
                                chunk,
                                ver,
                                m.cs,
                                "the server was unresponsive or had lost the data",
                                SessionId::GROUP,
                            );
                        }
                        // Cancel a partly resynced replica, so that its server can receive a complete one.
                        let joiner = rec.view.joiner.map(|j| (ver, ViewChange::JoinCancel(j)));
                        let next = if joiner.is_some() { ver.next() } else { ver };
                        let changes = joiner.into_iter().chain([(next, ViewChange::Replace { drop, add })]);
                        let all = changes.map(|(ver, change)| Command::ChangeView { chunk, ver, change });
                        let all = Command::Batch(all.collect());
                        self.propose(&all, then);
                    }
                }
                Action::AllocateIds(count) => {
                    self.propose(&Command::MintReplicaIds { chunk, count }, OnApply::Takeover { chunk, epoch });
                }
                Action::Done { last, winner } => {
                    if let Some(r) = l.takeovers.remove(&chunk) {
                        l.seals.remove(&chunk);
                        if let Some(s) = r.takeover.seal() {
                            if l.seals.len() >= SEALS_MAX {
                                l.seals.retain(|c, _| self.state.chunk(*c).is_some());
                            }
                            // Omitting the seal is safe. It only causes a needless resync of an up-to-date replica.
                            if l.seals.len() < SEALS_MAX {
                                l.seals.insert(chunk, s);
                            }
                        }
                        // Every participant is clean now, whatever its server reported about the previous replica.
                        for cs in r.takeover.clean_servers().filter(|_| self.cfg.rules.suspicions_end) {
                            l.unusable.remove(&(cs, chunk));
                        }
                    }
                    l.unwanted.retain(|(c, _)| *c != chunk);
                    l.lasts.insert(ino, chunk, last);
                    l.dirty.insert(ino);
                    let end = FileEnd {
                        ino,
                        epoch,
                        size: winner.file_end,
                        mtime: winner.mtime,
                        truncate_gen: winner.truncate_gen,
                        zeroed: false,
                    };
                    if winner.file_end > 0 && self.state.end_may_change_state(&end, EndSource::Fence) {
                        self.propose_ends(vec![end], None);
                    }
                    self.recheck_unusable_members(chunk);
                    self.start_queued();
                }
                Action::Restart(why) => {
                    let (restarts, retry) = (r.restarts + 1, r.takeover.retry());
                    l.failures.takeover_failed(self.now, chunk, restarts, why);
                    if restarts % 20 == 0 {
                        self.log.push(format!("restarting takeover of chunk {chunk} (restart {restarts}): {why}"));
                    }
                    l.takeovers.remove(&chunk);
                    // Restart immediately at first, then with increasing delays.
                    let wait = Nanos::from_millis(if restarts < 3 { 0 } else { u64::from(restarts.min(20)) * 50 });
                    l.delayed_takeovers.insert(chunk, DelayedTakeover { ino, at: self.now + wait, restarts, retry });
                    return;
                }
            }
        }
    }
    pub(crate) fn sweep_takeovers(&mut self, fx: &mut Effects) {
        self.start_queued();
        self.restart_due();
        let Some(l) = &mut self.leader else { return };
        l.new_takeovers = l.takeovers.keys().copied().collect();
        self.step_new_takeovers(fx);
    }
    /// Sends the first messages of the takeovers that have just begun.
    pub(crate) fn step_new_takeovers(&mut self, fx: &mut Effects) {
        let chunks = self.leader.as_mut().map(|l| std::mem::take(&mut l.new_takeovers)).unwrap_or_default();
        if !salvage::is_held(self) {
            chunks.into_iter().for_each(|c| self.step_takeover(c, fx));
        }
    }
    fn restart_due(&mut self) {
        let now = self.now;
        let Some(l) = &mut self.leader else { return };
        let due: Vec<(ChunkId, DelayedTakeover)> =
            l.delayed_takeovers.iter().filter(|(_, a)| a.at <= now).map(|(c, a)| (*c, *a)).collect();
        for (c, later) in due {
            if let Some(l) = &mut self.leader {
                l.delayed_takeovers.remove(&c);
            }
            begin(self, c, later.restarts, later.retry);
        }
    }
    fn start_queued(&mut self) {
        // The limit matters if the queue holds the chunks of a large file that has been deleted.
        for _ in 0..4 * TAKEOVERS_MAX {
            let Some(l) = &mut self.leader else { return };
            if l.takeovers.len() >= TAKEOVERS_MAX || l.delayed_takeovers.len() >= DELAYED_TAKEOVERS_MAX {
                return;
            }
            let Some(c) = l.takeover_queue.pop() else { return };
            begin(self, c, 0, Retry::default());
        }
    }
    fn step_takeover(&mut self, chunk: ChunkId, fx: &mut Effects) {
        let (now, rule) = (self.now, self.rule_of(chunk));
        let placing = Placing {
            servers: &self.servers,
            cache: &self.placement_cache,
            excluded: &self.leaving,
            state: &self.state,
            now,
        };
        let Some(l) = &mut self.leader else { return };
        let Some(r) = l.takeovers.get_mut(&chunk) else { return };
        let Some(rec) = self.state.chunk(chunk) else {
            mark!("views.cut-while-taken-over");
            // The chunk was removed or truncated in the meantime.
            let ino = r.ino;
            l.takeovers.remove(&chunk);
            l.seals.remove(&chunk);
            l.unwanted.retain(|(c, _)| *c != chunk);
            self.servers.keys().for_each(|cs| _ = l.unusable.remove(&(*cs, chunk)));
            l.dirty.insert(ino);
            return;
        };
        let ino = r.ino;
        let gone = l.files.get(&ino).is_none_or(|f| f.holders.is_empty() && f.revoked.is_empty());
        let fences_acked = !self.cfg.rules.fences_seen_before_growth || l.may_grow(&rec.view, rec.min, now);
        let holders_gone = gone && fences_acked;
        let Some(r) = l.takeovers.get_mut(&chunk) else { return };
        let s = ServersFor { placing, rule, seed: r.takeover.epoch().0, holders_gone };
        let actions = r.takeover.step(now, &s);
        if r.takeover.has_no_replica() && !actions.is_empty() {
            salvage::lost::set(self, chunk, true);
        }
        self.run_takeover_actions(chunk, actions, fx);
    }
}

/// Queues a takeover of a chunk that has no lease holders.
pub(crate) fn start_takeover(m: &mut MetaServer, ino: InodeId, chunk: ChunkId) {
    let is_pointless = salvage::is_held(m) || m.state.lost_chunks().contains(&chunk);
    let Some(l) = m.leader.as_mut().filter(|_| !is_pointless) else { return };
    if !l.is_taking_over(chunk) {
        l.lasts.remove(ino, chunk);
        l.takeover_queue.chunks.insert(ino, chunk);
        m.start_queued();
    }
}
fn begin(m: &mut MetaServer, chunk: ChunkId, restarts: u32, retry: Retry) {
    let now = m.now;
    let rules = m.cfg.rules;
    let Some(l) = &mut m.leader else { return };
    let Some(rec) = m.state.chunk(chunk) else {
        return l.unwanted.retain(|(c, _)| *c != chunk);
    };
    if l.changing.contains(&chunk) {
        mark!("takeover.waits-for-a-change");
        // The takeover must start from the view that results from the pending change.
        l.delayed_takeovers.insert(chunk, DelayedTakeover { ino: rec.ino, at: now + TICK, restarts, retry });
        return;
    }
    l.joins.remove(&chunk);
    let epoch = l.mint();
    let view = rec.view.clone();
    let revoked: Vec<SessionId> =
        l.files.get(&rec.ino).map(|f| f.revoked.iter().map(|d| d.session).collect()).unwrap_or_default();
    let against = match revoked.as_slice() {
        [one] => *one,
        _ => SessionId::NONE,
    };
    let takeover = Takeover::new(rules, chunk, epoch, usize::from(rec.min), view, ReplicaId(rec.initial), against, now);
    let accused = l.unwanted.iter().filter(|(c, _)| *c == chunk).map(|(_, m)| *m).collect();
    let takeover = takeover.with_suspects(accused).with_previous_seal(l.seals.get(&chunk).copied()).retrying(retry);
    l.takeovers.insert(chunk, Running { takeover, ino: rec.ino, restarts });
    l.new_takeovers.push(chunk);
}
/// Handles a server's reply to a chunk fence.
pub(crate) fn fenced(m: &mut MetaServer, cs: CsId, epoch: LeaseEpoch, report: ReplicaReport, fx: &mut Effects) {
    let chunk = report.chunk;
    let Some(l) = &mut m.leader else { return };
    let Some(r) = l.takeovers.get_mut(&chunk) else {
        // The takeover finished without this server. A server may have no trace of a lost replica and so cannot list it
        // in its inventory.
        let member = m.state.chunk(chunk).and_then(|c| c.view.on(cs));
        if report.unclean && member.is_some_and(|x| x.copy == report.replica) {
            mark!("takeover.answered-too-late");
            l.unusable.insert((cs, chunk));
            if !l.is_taking_over(chunk) {
                m.mark_suspect(chunk);
            }
        }
        return;
    };
    r.takeover.on_fenced(cs, epoch, report);
    m.step_takeover(chunk, fx);
}
/// Handles a server's reply to a request to mark an unclean replica as clean.
pub(crate) fn cleared(
    m: &mut MetaServer,
    cs: CsId,
    epoch: LeaseEpoch,
    ok: bool,
    report: ReplicaReport,
    fx: &mut Effects,
) {
    let chunk = report.chunk;
    let Some(r) = m.leader.as_mut().and_then(|l| l.takeovers.get_mut(&chunk)) else { return };
    r.takeover.on_cleared(cs, epoch, report, ok);
    m.step_takeover(chunk, fx);
}
pub(crate) fn converged(
    m: &mut MetaServer,
    cs: CsId,
    chunk: ChunkId,
    copy: ReplicaId,
    epoch: LeaseEpoch,
    ok: bool,
    fx: &mut Effects,
) {
    let Some(r) = m.leader.as_mut().and_then(|l| l.takeovers.get_mut(&chunk)) else { return };
    let actions = r.takeover.on_converged(cs, epoch, copy, ok);
    m.run_takeover_actions(chunk, actions, fx);
}
pub(crate) fn replaced(
    m: &mut MetaServer,
    cs: CsId,
    epoch: LeaseEpoch,
    ok: bool,
    report: ReplicaReport,
    fx: &mut Effects,
) {
    let now = m.now;
    let chunk = report.chunk;
    let Some(r) = m.leader.as_mut().and_then(|l| l.takeovers.get_mut(&chunk)) else { return };
    let actions = r.takeover.on_replaced(cs, epoch, report, ok, now);
    m.run_takeover_actions(chunk, actions, fx);
    m.step_takeover(chunk, fx);
}
/// Passes the outcome of an applied command to the takeover that proposed it.
pub(crate) fn takeover_committed(
    m: &mut MetaServer,
    chunk: ChunkId,
    epoch: LeaseEpoch,
    outcome: Outcome,
    fx: &mut Effects,
) {
    let now = m.now;
    let outcome = match outcome {
        Outcome::Batch(v) => v.into_iter().rev().find(|o| matches!(o, Outcome::View(_))).unwrap_or(Outcome::Done),
        o => o,
    };
    let changed = matches!(outcome, Outcome::View(ViewResult::Ok(_)));
    let gone = matches!(outcome, Outcome::View(ViewResult::Gone) | Outcome::ReplicaIds(None));
    let Some(l) = &mut m.leader else { return };
    if gone {
        l.takeovers.remove(&chunk);
        l.unwanted.retain(|(c, _)| *c != chunk);
        return;
    }
    let Some(r) = l.takeovers.get_mut(&chunk).filter(|r| r.takeover.epoch() == epoch) else { return };
    let actions = match outcome {
        Outcome::View(ViewResult::Ok(view)) => r.takeover.on_committed(view, now),
        Outcome::ReplicaIds(Some(ids)) => r.takeover.on_ids_allocated(&ids, now),
        _ => r.takeover.on_commit_refused(),
    };
    if changed {
        m.announce_view(chunk, fx);
    }
    m.run_takeover_actions(chunk, actions, fx);
    m.step_takeover(chunk, fx);
}
