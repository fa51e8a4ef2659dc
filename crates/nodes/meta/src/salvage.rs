//! Disaster recovery on the leader: detects metadata that went back in time, reconciles restored metadata with the chunk
//! servers, and accepts the loss of chunks. See `docs/internals/protocols/restore.md`.

pub(crate) mod files;
pub(crate) mod lost;
mod plan;
mod survey;

use crate::MetaServer;
use crate::propose::OnApply;
use host::node::Effects;
use marks::mark;
use meta_state::{Command, Restore, SalvageStep, messages};
use std::collections::BTreeSet;
use survey::Survey;
use types::{ChunkId, CsId, InodeId, Nanos, NodeId, ReplicaId};
use wire::admin::{FileProblem, Horizon, ReplicaSummary, Reply, RestoreStatus};

/// How long a restore waits for further chunk servers that the restored metadata does not know.
const UNKNOWN_SERVERS_WAIT: Nanos = Nanos::from_secs(5);
/// The number of chunks that one sweep reconciles.
const RECONCILE_BATCH: usize = 2048;
/// The number of chunks whose loss one request accepts. The rest is left for a further request.
const ACCEPT_MAX: usize = 4096;
/// The feature level that has the commands of this module.
const SALVAGE_LEVEL: u16 = 2;

/// The leader's state.
#[derive(Debug, Default)]
pub(crate) struct Salvage {
    /// The highest chunk id that a chunk server has announced during a restore.
    last_chunk: ChunkId,
    /// Chunk servers that have asked to register during a restore. It waits for them, however long they take.
    announced: BTreeSet<CsId>,
    /// Chunk servers that have ids which the metadata has not issued.
    ahead: BTreeSet<CsId>,
    /// Files were unavailable at the last sweep.
    was_held: bool,
    reconciling: Option<Reconciling>,
    accepting: Option<Accepting>,
    lost: lost::LostScan,
}

impl Salvage {
    /// Returns the state of a new leader, which is held if an earlier one was.
    pub fn new(state: &meta_state::State) -> Salvage {
        Salvage { ahead: state.servers_ahead().collect(), ..Salvage::default() }
    }
}

/// The progress of a restore in this term.
#[derive(Debug)]
struct Reconciling {
    survey: Survey,
    /// The last chunk that was reconciled, once the survey is complete.
    cursor: Option<ChunkId>,
    is_proposed: bool,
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

fn unfinished_restore(m: &MetaServer) -> Option<Restore> {
    m.state.restore().filter(|restore| !restore.is_finished)
}

/// Returns the servers that prove the metadata to be out of date. Removing such a server overrules it.
pub(crate) fn servers_ahead(m: &MetaServer) -> impl Iterator<Item = CsId> {
    let all = m.leader.iter().flat_map(|l| &l.salvage.ahead).copied();
    all.filter(|cs| m.state.admin_state(*cs).is_in_service())
}

/// Returns true while the views cannot be trusted. The leader then grants no leases, changes no files, and neither
/// repairs nor deletes replicas.
pub(crate) fn is_held(m: &MetaServer) -> bool {
    let is_restoring = m.leader.as_ref().is_some_and(|l| l.is_restoring);
    is_restoring || servers_ahead(m).next().is_some()
}

/// Compares the newest ids of a registering chunk server with those that the metadata has issued.
pub(crate) fn check_horizon(m: &mut MetaServer, cs: CsId, horizon: Horizon) {
    let Some(l) = &mut m.leader else { return };
    let is_epoch_ahead = horizon.epoch > l.newest();
    if l.is_restoring && m.state.restore().is_some_and(|restore| horizon.chunk >= restore.first_new_chunk) {
        // Another history has run since this restore was prepared, for example that of a second survivor.
        set_ahead(m, cs);
    } else if l.is_restoring {
        l.salvage.last_chunk = l.salvage.last_chunk.max(horizon.chunk);
        l.salvage.announced.extend(m.state.may_adopt(cs).then_some(cs));
        if is_epoch_ahead || horizon.term > l.term {
            mark!("salvage.term-raised");
            m.consensus.raise_term(horizon.epoch.term().max(horizon.term).0 + 1);
        }
    } else if is_epoch_ahead || !m.state.has_issued(horizon.session) {
        set_ahead(m, cs);
    } else if horizon.chunk.is_some() {
        check_replica(m, cs, horizon.chunk, ReplicaId::NONE);
    }
    if m.state.may_adopt(cs) {
        m.propose(&Command::Salvage { step: SalvageStep::Adopt { cs }, time: m.wall_time() }, OnApply::Nothing);
    }
}

/// Returns true if a server that the metadata does not know must keep trying to register, instead of being told to exit.
pub(crate) fn is_awaiting_adoption(m: &MetaServer, cs: CsId) -> bool {
    m.state.may_adopt(cs) || (m.state.server(cs).is_none() && is_held(m))
}

/// Checks that a replica on `cs` does not come from newer metadata. Chunks that a restore has left behind do not count.
pub(crate) fn check_replica(m: &mut MetaServer, cs: CsId, chunk: ChunkId, replica: ReplicaId) {
    let is_left_behind = |r: Restore| !r.is_finished || (chunk < r.first_new_chunk && m.state.chunk(chunk).is_none());
    if !m.state.may_have_allocated(chunk, replica) && !m.state.restore().is_some_and(is_left_behind) {
        set_ahead(m, cs);
    }
}

fn set_ahead(m: &mut MetaServer, cs: CsId) {
    if m.cfg.rules.old_metadata_is_held && m.leader.as_mut().is_some_and(|l| l.salvage.ahead.insert(cs)) {
        mark!("salvage.metadata-behind");
        // A deposed leader also gets here, but cannot commit this.
        let key = format!("{}{}", meta_state::AHEAD_KEY_PREFIX, cs.0);
        m.propose(&Command::SetSetting { key, value: "1".into() }, OnApply::Nothing);
        m.record_event(messages::metadata_behind(cs).about(cs));
    }
}

/// Handles a page of a chunk server's listing, and requests the next one.
pub(crate) fn on_replicas(
    m: &mut MetaServer,
    cs: CsId,
    request: (u64, ChunkId),
    page: Vec<ReplicaSummary>,
    fx: &mut Effects,
) {
    let Some(Salvage { reconciling, accepting, .. }) = m.leader.as_mut().map(|l| &mut l.salvage) else { return };
    if let Some(survey) = reconciling.as_mut().map(|r| &mut r.survey).or(accepting.as_mut().map(|a| &mut a.survey)) {
        survey.accept(cs, request, page);
        fx.send.extend(survey.request(cs, m.now).map(|next| (NodeId::Cs(cs), next.into())));
    }
}

/// Requests the due pages from all running servers. Returns true if no listing is awaited any more.
fn poll(m: &MetaServer, survey: &mut Survey, fx: &mut Effects) -> bool {
    let running = m.servers.keys().copied().filter(|cs| m.is_running(*cs));
    fx.send.extend(running.filter_map(|cs| Some((NodeId::Cs(cs), survey.request(cs, m.now)?.into()))));
    awaited(m, Some(survey)).is_empty()
}

/// Returns the servers whose listings a survey still waits for.
fn awaited(m: &MetaServer, survey: Option<&Survey>) -> Vec<CsId> {
    let counts = |cs: &CsId| m.state.admin_state(*cs).is_in_service() || m.is_running(*cs);
    let announced = m.leader.iter().filter(|l| l.is_restoring).flat_map(|l| &l.salvage.announced);
    let all: BTreeSet<CsId> = m.servers.keys().chain(announced).copied().collect();
    all.into_iter().filter(counts).filter(|cs| survey.is_none_or(|s| !s.has_listed(*cs))).collect()
}

pub(crate) fn restore_status(m: &MetaServer) -> Option<RestoreStatus> {
    let Restore { as_of, is_finished, .. } = m.state.restore()?;
    let survey = m.leader.as_ref().and_then(|l| l.salvage.reconciling.as_ref()).map(|r| &r.survey);
    let awaited = if is_finished { vec![] } else { awaited(m, survey) };
    Some(RestoreStatus { as_of, is_finished, awaited, reported_files: m.state.reported_file_count() })
}

/// Runs the periodic work of this module.
pub(crate) fn sweep(m: &mut MetaServer, fx: &mut Effects) {
    let (restore, now) = (unfinished_restore(m), m.now);
    let Some(l) = &mut m.leader else { return };
    l.is_restoring = restore.is_some();
    let (reconciling, accepting) = (l.salvage.reconciling.take(), l.salvage.accepting.take());
    let reconciling = restore.filter(|_| servers_ahead(m).next().is_none()).map(|restore| {
        let id = m.leader.as_mut().map_or(0, |l| if reconciling.is_none() { l.mint().0 } else { 0 });
        let new = || Reconciling { survey: Survey::new(id, None, now), cursor: None, is_proposed: false };
        step_restore(m, &restore, reconciling.unwrap_or_else(new), fx)
    });
    let accepting = accepting.map(|accepting| step_accepting(m, accepting, fx));
    let is_held = is_held(m);
    let Some(l) = &mut m.leader else { return };
    (l.salvage.reconciling, l.salvage.accepting) = (reconciling, accepting);
    if std::mem::replace(&mut l.salvage.was_held, is_held) && !is_held {
        l.dirty.extend(l.files.active().map(|(ino, _)| ino));
        m.servers.keys().copied().collect::<Vec<_>>().into_iter().for_each(|cs| m.check_unusable_replicas(cs));
    }
    if !is_held && m.state.feature_level() >= SALVAGE_LEVEL {
        lost::sweep(m);
    }
}

fn step_restore(m: &mut MetaServer, restore: &Restore, mut r: Reconciling, fx: &mut Effects) -> Reconciling {
    if r.cursor.is_none() {
        let is_complete = poll(m, &mut r.survey, fx) && m.now.since(r.survey.grown_at) >= UNKNOWN_SERVERS_WAIT;
        r.cursor = is_complete.then_some(ChunkId::NONE);
    }
    let Some(after) = r.cursor.filter(|_| !r.is_proposed) else { return r };
    let (known, listed) = (m.state.chunks_after(after), r.survey.chunks_after(after));
    let next: BTreeSet<ChunkId> = known.take(RECONCILE_BATCH).chain(listed.take(RECONCILE_BATCH)).collect();
    let batch: Vec<ChunkId> = next.into_iter().take(RECONCILE_BATCH).collect();
    let time = m.wall_time();
    let commands = |chunk: &ChunkId| plan::reconcile(&m.state, restore, *chunk, &r.survey, time);
    let mut commands: Vec<Command> = batch.iter().flat_map(commands).collect();
    let is_last = batch.len() < RECONCILE_BATCH;
    if let Some(l) = m.leader.as_ref().filter(|_| is_last) {
        let last_chunk = l.salvage.last_chunk.max(batch.last().copied().unwrap_or(after));
        let step = SalvageStep::FinishRestore { last_chunk, last_inode: r.survey.last_inode };
        commands.push(Command::Salvage { step, time });
    }
    if commands.is_empty() || m.propose(&Command::Batch(commands), OnApply::Nothing) {
        (r.cursor, r.is_proposed) = (batch.last().copied().or(r.cursor), is_last);
    }
    r
}

/// Serves a request to accept the loss of the chunks of `files`.
pub(crate) fn accept_loss(m: &mut MetaServer, files: Vec<InodeId>, allow_zeros: bool) -> Reply {
    if m.state.feature_level() < SALVAGE_LEVEL {
        return Reply::Refused(meta_state::Refused::Level(SALVAGE_LEVEL).to_string());
    }
    if is_held(m) {
        return Reply::Refused("the metadata does not match the chunk servers yet; see `pstorage status`".into());
    }
    if let Some(refusal) = m.servers.keys().find_map(|cs| cannot_list(m, *cs)) {
        m.leader.iter_mut().for_each(|l| _ = l.salvage.accepting.take_if(|a| !a.is_proposed));
        return Reply::Refused(refusal);
    }
    let lost_of =
        |ino: InodeId| m.state.all_chunks(ino).map(|(_, c, _)| c).filter(|c| m.state.lost_chunks().contains(c));
    let Some(l) = &mut m.leader else { return Reply::NotLeader };
    let request = (files, allow_zeros);
    match l.salvage.accepting.take_if(|a| a.is_applied) {
        Some(done) if done.request == request && done.chunks.len() < ACCEPT_MAX => {
            let left: Vec<InodeId> = request.0.into_iter().filter(|ino| lost_of(*ino).next().is_some()).collect();
            return Reply::Files(
                left.into_iter()
                    .map(|ino| wire::admin::AffectedFile { ino, path: None, problem: FileProblem::Lost })
                    .collect(),
            );
        }
        _ if l.salvage.accepting.is_some() => return Reply::Pending,
        done => {
            // A request with many chunks continues where its last round ended.
            let after = done.filter(|done| done.request == request).and_then(|done| done.chunks.last().copied());
            let all: BTreeSet<ChunkId> =
                request.0.iter().flat_map(|ino| lost_of(*ino)).filter(|c| Some(*c) > after).collect();
            let chunks: BTreeSet<ChunkId> = all.into_iter().take(ACCEPT_MAX).collect();
            let survey = Survey::new(l.mint().0, Some(chunks.clone()), m.now);
            l.salvage.accepting = Some(Accepting { request, chunks, survey, is_proposed: false, is_applied: false });
        }
    }
    Reply::Pending
}

/// Returns why a server that may have the best remaining replica will not list its replicas.
fn cannot_list(m: &MetaServer, cs: CsId) -> Option<String> {
    if lost::is_silent(m, cs) && m.state.admin_state(cs).is_in_service() {
        return Some(format!(
            "chunk server {cs} is not responding and may have newer replicas; start such servers, or give them up with \
             `pstorage rm-cs --force ID`"
        ));
    }
    let is_old = m.versions.of(NodeId::Cs(cs)).is_some_and(|features| u16::from(features.level()) < SALVAGE_LEVEL);
    (is_old && m.is_running(cs)).then(|| format!("chunk server {cs} runs release 0.1; upgrade and restart it"))
}

fn step_accepting(m: &mut MetaServer, mut a: Accepting, fx: &mut Effects) -> Accepting {
    if a.is_proposed || !poll(m, &mut a.survey, fx) {
        return a;
    }
    let time = m.wall_time();
    let (mut steps, mut changed, mut zeroed) = (Vec::new(), Vec::new(), 0);
    for chunk in a.chunks.intersection(m.state.lost_chunks()).copied() {
        let step = plan::accept(chunk, a.survey.replicas_of(chunk), a.request.1);
        let Some((step, record)) = step.zip(m.state.chunk(chunk)) else { continue };
        zeroed += usize::from(matches!(step, SalvageStep::Unmap { .. }));
        steps.extend([step, SalvageStep::Report { ino: record.ino, problem: FileProblem::Salvaged }]);
        changed.push(chunk);
    }
    let mut commands: Vec<Command> = steps.into_iter().map(|step| Command::Salvage { step, time }).collect();
    if !changed.is_empty() {
        commands.push(Command::RecordEvent { time, record: messages::loss_accepted(changed.len() - zeroed, zeroed) });
    }
    a.is_proposed = m.propose(&Command::Batch(commands), OnApply::LossAccepted(changed));
    a
}

/// Completes the acceptance of a loss. Holders learn of the new views and holes with their next lease.
pub(crate) fn on_loss_accepted(m: &mut MetaServer, chunks: &[ChunkId]) {
    lost::on_changed(m, chunks);
    let Some(accepting) = m.leader.as_mut().and_then(|l| l.salvage.accepting.as_mut()) else { return };
    accepting.is_applied = true;
    accepting.request.0.clone().into_iter().for_each(|ino| m.recall_all(ino));
}
