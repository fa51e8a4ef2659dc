//! Disaster recovery on the leader: reconciles restored metadata with the chunk servers, and accepts the loss of
//! chunks. See `docs/internals/protocols/restore.md`.

mod corrections;
mod history;
mod lost;
mod marking;
mod plan;
mod restoring;
mod stripes;
mod survey;
mod volumes;

pub(crate) use lost::is_given_up;

use crate::context::Context;
use crate::hold::Hold;
use crate::leases::Leases;
use crate::log::{OnApply, RaftLog};
use crate::servers::ChunkServers;
use crate::takeovers::Takeovers;
use crate::views::Views;
use host::node::Effects;
use lost::LostScan;
use meta_state::{Command, Restore, SalvageStep, messages};
use restoring::Restoring;
use std::collections::BTreeSet;
use survey::Survey;
use types::{ChunkId, CsId, InodeId, NodeId, SessionId};
use wire::admin::corrections::Correction;
use wire::admin::ledger::{Entry, Subject};
use wire::admin::{FileProblem, ReplicaSummary, Reply, RestoreStatus};

/// The number of chunks whose loss one request accepts. The rest is left for a further request.
const ACCEPT_MAX: usize = 4096;
/// The feature level that has the commands of this module.
const SALVAGE_LEVEL: u16 = 2;

/// The leader's state.
#[derive(Debug, Default)]
pub(crate) struct Salvage {
    /// Files were unavailable at the last sweep.
    was_held: bool,
    restoring: Option<Restoring>,
    accepting: Option<Accepting>,
    lost: LostScan,
}

/// An operator's request to accept the loss of chunks.
#[derive(Debug)]
struct Accepting {
    request: (Vec<InodeId>, bool),
    chunks: BTreeSet<ChunkId>,
    survey: Survey,
    is_proposed: bool,
    is_applied: bool,
}

impl Salvage {
    /// Handles a page of a chunk server's listing, and requests the next one.
    pub fn on_replicas(
        &mut self,
        cx: &Context,
        cs: CsId,
        request: (u64, ChunkId),
        page: Vec<ReplicaSummary>,
        fx: &mut Effects,
    ) {
        let Salvage { restoring, accepting, .. } = self;
        if let Some(survey) = restoring.as_mut().map(|r| &mut r.survey).or(accepting.as_mut().map(|a| &mut a.survey)) {
            survey.accept(cs, request, page);
            fx.send.extend(survey.request(cs, cx.now).map(|next| (NodeId::Cs(cs), next.into())));
        }
    }

    /// Handles a page of a chunk server's ledger, and requests the next one.
    pub fn on_ledger(
        &mut self,
        cx: &Context,
        cs: CsId,
        request: (u64, Option<Subject>),
        page: Vec<Entry>,
        fx: &mut Effects,
    ) {
        if let Some(Restoring { history, .. }) = &mut self.restoring {
            history.accept(cs, request, page);
            fx.send.extend(history.request(cs, cx.now).map(|next| (NodeId::Cs(cs), next.into())));
        }
    }

    /// Whether a request to accept a loss is in progress, so that no further one is taken up.
    pub fn is_surveying(&self) -> bool {
        self.accepting.as_ref().is_some_and(|accepting| !accepting.is_applied)
    }

    pub fn own_session(&self, cx: &Context) -> Option<SessionId> {
        self.restoring.as_ref()?.own_session(cx)
    }

    pub fn on_stripes_restored(&mut self) {
        self.restoring.iter_mut().for_each(|restoring| restoring.is_waiting = false);
    }

    pub fn restore_status(&self, cx: &Context, hold: &Hold, servers: &ChunkServers) -> Option<RestoreStatus> {
        let Restore { as_of, is_finished, .. } = cx.state.restore()?;
        let survey = self.restoring.as_ref().map(|r| &r.survey);
        let awaited = if is_finished { vec![] } else { awaited(cx, hold, servers, survey) };
        Some(RestoreStatus { as_of, is_finished, awaited, reported_files: cx.state.reported_file_count() })
    }
}

/// Returns the servers whose listings a survey still waits for.
fn awaited(cx: &Context, hold: &Hold, servers: &ChunkServers, survey: Option<&Survey>) -> Vec<CsId> {
    let counts = |cs: &CsId| cx.state.admin_state(*cs).is_in_service() || servers.is_running(cx, *cs);
    let all: BTreeSet<CsId> = servers.ids().chain(hold.announced_servers()).collect();
    all.into_iter().filter(counts).filter(|cs| survey.is_none_or(|s| !s.has_listed(*cs))).collect()
}

/// Surveys the chunk servers, and proposes the corrections to the metadata.
pub(crate) struct SalvageHandler<'a> {
    pub cx: &'a Context,
    pub log: &'a mut RaftLog,
    pub hold: &'a mut Hold,
    pub servers: &'a ChunkServers,
    pub leases: &'a mut Leases,
    pub views: &'a mut Views,
    pub takeovers: &'a mut Takeovers,
    pub salvage: &'a mut Salvage,
}

impl SalvageHandler<'_> {
    /// Advances a restore and the acceptance of losses, and looks for lost chunks. Returns true if a hold has just
    /// ended.
    pub fn sweep(&mut self, fx: &mut Effects) -> bool {
        let cx = self.cx;
        let restore = self.hold.refresh_restore(cx).filter(|_| self.hold.servers_ahead(cx).next().is_none());
        let (restoring, accepting) = (self.salvage.restoring.take(), self.salvage.accepting.take());
        if let Some(restore) = restore {
            let mut restoring = restoring.unwrap_or_else(|| Restoring::new(cx, self.leases.mint().0));
            self.step_restore(&restore, &mut restoring, fx);
            self.salvage.restoring = Some(restoring);
        }
        self.salvage.accepting = accepting.map(|accepting| self.step_accepting(accepting, fx));
        let is_held = self.hold.is_active(cx);
        if !is_held && cx.state.feature_level() >= SALVAGE_LEVEL {
            self.scan_for_lost_chunks();
        }
        let has_ended = std::mem::replace(&mut self.salvage.was_held, is_held) && !is_held;
        if has_ended {
            self.leases.wake_all();
        }
        has_ended
    }

    /// Requests the due pages from all running servers. Returns true if no listing is awaited any more.
    fn poll(&self, survey: &mut Survey, fx: &mut Effects) -> bool {
        let running = self.servers.ids().filter(|cs| self.servers.is_running(self.cx, *cs));
        fx.send.extend(running.filter_map(|cs| Some((NodeId::Cs(cs), survey.request(cs, self.cx.now)?.into()))));
        awaited(self.cx, self.hold, self.servers, Some(survey)).is_empty()
    }

    /// Serves a request to accept the loss of the chunks of `files`. The stripes in `kept` stay lost.
    pub fn accept_loss(&mut self, files: Vec<InodeId>, allow_zeros: bool, kept: &BTreeSet<ChunkId>) -> Reply {
        if self.cx.state.feature_level() < SALVAGE_LEVEL {
            return Reply::Refused(meta_state::Refused::Level(SALVAGE_LEVEL).to_string());
        }
        if self.hold.is_active(self.cx) {
            return Reply::Refused("the metadata does not match the chunk servers yet; see `pstorage status`".into());
        }
        if let Some(refusal) = self.servers.ids().find_map(|cs| self.cannot_list(cs)) {
            self.salvage.accepting.take_if(|accepting| !accepting.is_proposed);
            return Reply::Refused(refusal);
        }
        let lost_of = |ino: InodeId| {
            let stripes = self.cx.state.stripes().in_file(ino, 0).map(|(_, stripe)| stripe);
            self.cx
                .state
                .all_chunks(ino)
                .map(|(_, c, _)| c)
                .chain(stripes)
                .filter(|c| self.cx.state.lost_chunks().contains(c))
        };
        let request = (files, allow_zeros);
        match self.salvage.accepting.take_if(|accepting| accepting.is_applied) {
            Some(done) if done.request == request && done.chunks.len() < ACCEPT_MAX => {
                let is_lost =
                    |ino: &InodeId| lost_of(*ino).next().is_some() || self.cx.state.quarantine(*ino).is_lost();
                let left: Vec<InodeId> = request.0.into_iter().filter(is_lost).collect();
                return Reply::Files(
                    left.into_iter()
                        .map(|ino| wire::admin::AffectedFile { ino, path: None, problem: FileProblem::Lost })
                        .collect(),
                );
            }
            _ if self.salvage.accepting.is_some() => return Reply::Pending,
            done => {
                // A request with many chunks continues where its last round ended.
                let after = done.filter(|done| done.request == request).and_then(|done| done.chunks.last().copied());
                let all: BTreeSet<ChunkId> = request
                    .0
                    .iter()
                    .flat_map(|ino| lost_of(*ino))
                    .filter(|c| Some(*c) > after && !kept.contains(c))
                    .collect();
                let chunks: BTreeSet<ChunkId> = all.into_iter().take(ACCEPT_MAX).collect();
                let survey = Survey::new(self.leases.mint().0, Some(chunks.clone()), self.cx.now);
                self.salvage.accepting =
                    Some(Accepting { request, chunks, survey, is_proposed: false, is_applied: false });
            }
        }
        Reply::Pending
    }

    /// Returns why a server that may have the best remaining replica will not list its replicas.
    fn cannot_list(&self, cs: CsId) -> Option<String> {
        if lost::is_silent(self.cx, self.servers, cs) && self.cx.state.admin_state(cs).is_in_service() {
            return Some(format!(
                "chunk server {cs} is not responding and may have newer replicas; start such servers, or give them up with \
             `pstorage cs remove --force ID`"
            ));
        }
        let is_old =
            self.cx.features_of(NodeId::Cs(cs)).is_some_and(|features| u16::from(features.level()) < SALVAGE_LEVEL);
        (is_old && self.servers.is_running(self.cx, cs))
            .then(|| format!("chunk server {cs} runs release 0.1; upgrade and restart it"))
    }

    fn step_accepting(&mut self, mut accepting: Accepting, fx: &mut Effects) -> Accepting {
        if accepting.is_proposed || !self.poll(&mut accepting.survey, fx) {
            return accepting;
        }
        let time = self.cx.wall_time();
        let (mut steps, mut changed, mut zeroed) = (Vec::new(), Vec::new(), 0);
        for chunk in accepting.chunks.intersection(self.cx.state.lost_chunks()).copied() {
            let (record, stripe) = (self.cx.state.chunk(chunk), self.cx.state.stripe(chunk));
            // The shards that are left cannot form a view.
            let found = if stripe.is_some() { &[] } else { accepting.survey.replicas_of(chunk) };
            // A chunk that lies over a stripe leaves the stripe's older content.
            let is_overlay = record.as_ref().is_some_and(|r| self.cx.state.stripes().at(r.ino, r.index).is_some());
            let ino = record.map(|record| record.ino).or(stripe.map(|stripe| stripe.ino));
            let Some((step, ino)) = plan::accept(chunk, found, accepting.request.1).zip(ino) else { continue };
            zeroed += usize::from(matches!(step, SalvageStep::Unmap { .. }) && !is_overlay);
            steps.extend([step, SalvageStep::Report { ino, problem: FileProblem::Salvaged }]);
            changed.push(chunk);
        }
        // Quarantined content may have zeros where it had data.
        let (files, allow_zeros) = &accepting.request;
        let released =
            Vec::from_iter(files.iter().filter(|ino| *allow_zeros && self.cx.state.quarantine(**ino).awaits_release()));
        for &&ino in &released {
            let release = SalvageStep::Correct(Correction::Release { ino });
            steps.extend([release, SalvageStep::Report { ino, problem: FileProblem::Salvaged }]);
        }
        let mut commands: Vec<Command> = steps.into_iter().map(|step| Command::Salvage { step, time }).collect();
        if !released.is_empty() {
            commands.push(Command::RecordEvent { time, record: messages::quarantine_released(released.len()) });
        }
        if !changed.is_empty() {
            commands
                .push(Command::RecordEvent { time, record: messages::loss_accepted(changed.len() - zeroed, zeroed) });
        }
        accepting.is_proposed = self.log.propose(self.cx, &Command::Batch(commands), OnApply::LossAccepted(changed));
        accepting
    }

    /// Completes the acceptance of a loss. Holders learn of the new views and holes with their next lease.
    pub fn on_loss_accepted(&mut self, chunks: &[ChunkId]) {
        self.on_chunks_changed(chunks);
        let Some(accepting) = &mut self.salvage.accepting else { return };
        accepting.is_applied = true;
        accepting.request.0.iter().for_each(|ino| self.leases.recall_all(self.cx, *ino));
    }
}
