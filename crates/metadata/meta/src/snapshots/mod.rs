//! The leader's part in native snapshots. See `docs/internals/protocols/native-snapshots.md`.
//!
//! [`Freezes`] commits the changes that need files without lease holders. The [`Trimmer`], the [`Scheduler`] and the
//! [`SpaceMeter`] work in the background, and hand their changes to it. [`Trees`] takes the snapshots of directories.

mod abandoned;
mod counted;
mod freezes;
mod hidden;
mod overwritten;
mod schedules;
mod settling;
mod sources;
mod space;
mod tree_reads;
mod trees;
mod trims;

pub(crate) use sources::Sources;
pub(crate) use tree_reads::TreeReads;
pub(crate) use trees::TreeHandler;

use crate::background::JobStatus;
use crate::context::Context;
use crate::details;
use crate::freeze::Obstacle;
use crate::leases::Leases;
use crate::ledger::Publisher;
use crate::log::{OnApply, RaftLog};
use crate::requests::OpRequest;
use crate::servers::ChunkServers;
use crate::sessions::Sessions;
use crate::volumes::{self, EventBudgets, EventClass};
use abandoned::Abandoned;
use freezes::{Freezes, Job, Progress};
use host::node::Effects;
use meta_state::{Command, EventRecord, Outcome, State, messages};
use overwritten::OverwrittenClones;
use schedules::Scheduler;
use space::SpaceMeter;
use trees::Trees;
use trims::Trimmer;
use types::{ChunkId, CsId, InodeId, OpId, SessionId};
use wire::file_snapshots::{Change, Changed, FileSummary, Refusal};
use wire::hello::Features;
use wire::names::{MetaOp, MetaOutcome};
use wire::versions::VersionMsg;
use wire::volume::DIRECTORY;
use wire::volume::backups::is_backup_base;

/// The number of directory entries that are examined to name a file.
const PATH_BUDGET: usize = 50_000;
/// The same for all directories of a page of summaries that have no problem.
const DIRECTORY_PATH_BUDGET: usize = 5_000;
const SUMMARIES_PER_PAGE: usize = 256;

#[derive(Default)]
pub(crate) struct Snapshots {
    freezes: Freezes,
    trimmer: Trimmer,
    scheduler: Scheduler,
    meter: SpaceMeter,
    overwritten: OverwrittenClones,
    trees: Trees,
    abandoned: Abandoned,
    pub tree_reads: TreeReads,
}

impl Snapshots {
    pub fn is_idle(&self) -> bool {
        self.freezes.is_empty() && self.trees.len() == 0
    }

    pub fn job_statuses(&self, state: &State) -> Vec<JobStatus> {
        vec![self.scheduler.status(), self.trimmer.status(state), self.meter.status(), self.overwritten.status()]
    }

    /// Returns a page of the files above `after` that have snapshots, a base or a schedule.
    pub fn summaries(&self, state: &State, after: InodeId, is_shown: impl Fn(InodeId) -> bool) -> Vec<FileSummary> {
        let all =
            state.file_snapshots().after(after).filter(|(ino, _)| is_shown(*ino) && !state.is_deleted_volume(*ino));
        let in_use = all.filter(|(_, file)| file.terms != Default::default() || !file.settings.schedules.is_empty());
        let (mut budget, mut directory_budget) = (PATH_BUDGET, DIRECTORY_PATH_BUDGET);
        let summaries = in_use.take(SUMMARIES_PER_PAGE).map(|(ino, file)| {
            let (mut snapshots, mut retained, mut damaged) = (0, 0, 0);
            for snapshot in state.snapshots_of(ino).filter(|snapshot| !snapshot.is_for_directory()) {
                *(if snapshot.is_deleted { &mut retained } else { &mut snapshots }) += 1;
                // The next backup ignores a damaged base, and replaces it.
                damaged += u32::from(snapshot.is_damaged && !is_backup_base(&snapshot.name));
            }
            let (failure, is_full) = (self.scheduler.failure(ino).map(String::from), file.terms.is_full);
            let path = (is_full || damaged > 0 || failure.is_some()).then(|| state.path_of(ino, &mut budget)).flatten();
            // `status` names these directories when space is short.
            let is_named = snapshots > 0 && state.is_marked(ino);
            let path = path.or_else(|| is_named.then(|| state.path_of(ino, &mut directory_budget))?);
            let path = path.map(|path| String::from_utf8_lossy(&path).into_owned());
            let (is_clone, is_trimming) = (file.terms.base.is_some(), file.needs_trim);
            FileSummary { ino, snapshots, retained, damaged, is_clone, is_full, is_trimming, failure, path }
        });
        summaries.collect()
    }
}

/// Returns the name of a volume, or the path of another file.
pub(crate) fn label(state: &State, ino: InodeId) -> String {
    let Some(path) = state.path_of(ino, &mut { PATH_BUDGET }) else { return format!("inode {ino}") };
    let path = String::from_utf8_lossy(&path);
    path.strip_prefix(&format!("/{DIRECTORY}/")).unwrap_or(&path).to_owned()
}

pub(crate) struct SnapshotHandler<'a> {
    pub cx: &'a Context,
    pub log: &'a mut RaftLog,
    pub servers: &'a ChunkServers,
    pub ledger: &'a Publisher,
    pub sessions: &'a Sessions,
    pub leases: &'a mut Leases,
    pub events: &'a mut EventBudgets,
    pub snapshots: &'a mut Snapshots,
}

impl SnapshotHandler<'_> {
    /// Takes an admitted operation if its files have to be frozen first. Otherwise returns it.
    pub fn intercept(&mut self, request: OpRequest, fx: &mut Effects) -> Option<OpRequest> {
        let MetaOp::ChangeSnapshots(change) = &request.op else { return Some(request) };
        let Snapshots { freezes, trees, .. } = &*self.snapshots;
        let is_held = freezes::changes_terms(&self.cx.state, change) || self.is_for_reserved_directory(change);
        if self.cx.state.has_cached_reply(request.id()) || !is_held {
            return Some(request);
        } else if freezes.of_operation(request.id()).or(trees.of_operation(request.id())).is_none() {
            self.start(Job { change: (**change).clone(), request: Some(request) }, fx);
        }
        None
    }

    fn start(&mut self, job: Job, fx: &mut Effects) {
        let is_for_trees = matches!(&job.change, Change::Take(all) if all.iter().any(|new| self.is_directory(new.ino)));
        match self.check(&job).and_then(|()| self.check_pause(&job.change)) {
            Ok(()) if is_for_trees => self.snapshots.trees.add(self.cx, job),
            Ok(()) => self.snapshots.freezes.add(self.cx, job),
            Err(refusal) => self.conclude(&job, Err(refusal), fx),
        }
    }

    /// Postpones a change that would keep a file from its clients until all its deferred chunks have been taken over.
    fn check_pause(&self, change: &Change) -> Result<(), Refusal> {
        let is_long = |ino| self.leases.has_interrupted_holder(ino) && self.leases.needs_several_batches(self.cx, ino);
        if freezes::needs_settling(change) && change.files().into_iter().any(is_long) {
            return Err(Refusal::Busy(Obstacle::Check.to_string()));
        }
        Ok(())
    }

    fn is_directory(&self, ino: InodeId) -> bool {
        self.cx.state.is_snapshot_directory(ino)
    }

    /// Whether the change would give a snapshot or a schedule to a directory with the cluster's own records.
    fn is_for_reserved_directory(&self, change: &Change) -> bool {
        let is_reserved =
            |ino| self.is_directory(ino) && crate::reserved_names::is_reserved_directory(&self.cx.state, ino);
        matches!(change, Change::Take(_) | Change::SetSchedule { keep: Some(_), .. } | Change::SetScheduleByAge { .. })
            && change.files().into_iter().any(is_reserved)
    }

    fn check(&self, Job { change, request }: &Job) -> Result<(), Refusal> {
        let cx = self.cx;
        if self.is_for_reserved_directory(change) {
            return Err(Refusal::Reserved);
        }
        cx.state.check_snapshot_change(change, request.as_ref().map_or(SessionId::NONE, |request| request.session))?;
        if let (Change::RemoveBase { ino }, None) = (change, request)
            && !self.snapshots.overwritten.still_holds(&cx.state, *ino)
        {
            return Err(Refusal::Busy("the file has changed since it was checked".into()));
        }
        let Change::Take(all) = change else { return Ok(()) };
        for ino in all.iter().map(|new| new.ino).filter(|ino| !self.is_directory(*ino)) {
            if crate::bases::has_lost_content(&cx.state, ino) {
                return Err(Refusal::NoFile);
            } else if request.is_none()
                && volumes::marks(&cx.state, ino).is_some_and(|marks| marks.incomplete.is_some())
            {
                return Err(Refusal::Busy("the volume is incomplete".into()));
            }
            if cx.state.quarantine(ino).covers_current() {
                return Err(Refusal::Busy("a restore of the metadata has quarantined it".into()));
            }
            // Such a client could no longer write.
            let users =
                volumes::attached_sessions(&cx.state, ino).chain(self.leases.writer(ino).map(|(writer, _)| writer));
            let mut connected = users.filter(|user| self.sessions.is_connected(*user));
            if let Some(old) = connected.find(|user| !self.sessions.supports(cx, *user, Features::FILE_SNAPSHOTS)) {
                return Err(Refusal::OldClient(self.sessions.description(old).into()));
            }
        }
        Ok(())
    }

    /// Freezes and thaws the files of the jobs that are due. Returns each job that is frozen, with its files.
    pub fn poll(&mut self, fx: &mut Effects) -> Vec<(u64, Vec<InodeId>)> {
        for (job, obstacle) in self.snapshots.freezes.tick(self.cx, self.sessions, self.leases, fx) {
            self.conclude(&job, Err(Refusal::Busy(obstacle.to_string())), fx);
        }
        self.snapshots.freezes.frozen()
    }

    /// Continues a frozen job. `obstacle` says what keeps its files from being granted to a reader.
    pub fn advance(&mut self, id: u64, obstacle: Option<Obstacle>, fx: &mut Effects) {
        let (cx, freezes) = (self.cx, &mut self.snapshots.freezes);
        let result = match freezes.advance(cx, self.servers, self.leases, id, obstacle, fx) {
            Progress::Waiting => return,
            Progress::Failed(obstacle) => Err(Refusal::Busy(obstacle.to_string())),
            Progress::Ready(job) => self.check(&job).map(|()| self.propose(id, *job)),
        };
        if let Err(refusal) = result
            && let Some(job) = self.snapshots.freezes.finish(self.leases, id)
        {
            self.conclude(&job, Err(refusal), fx);
        }
    }

    /// A proposal fails only if this server is no longer the leader.
    fn propose(&mut self, id: u64, Job { change, request }: Job) {
        let cx = self.cx;
        let place = if let Change::SetBase { ino, .. } = change { self.place_first_chunk(ino) } else { None };
        _ = match request {
            Some(request) => self.log.propose_op(cx, request, place, vec![], None, vec![]),
            None => {
                self.log.propose(cx, &Command::ChangeSnapshots { change, time: cx.wall_time() }, OnApply::Snapshots(id))
            }
        };
    }

    fn place_first_chunk(&self, ino: InodeId) -> Option<Vec<CsId>> {
        let layout = self.cx.state.inode(ino)?.layout;
        let (rule, seed) = (self.cx.rule(&layout), self.log.seed(ChunkId::NONE));
        self.servers.placing(self.cx).choose_all(rule, seed)
    }

    pub fn on_op_applied(&mut self, op: OpId, change: &Change, outcome: &Outcome) {
        if let Some(id) = self.snapshots.freezes.of_operation(op) {
            self.snapshots.freezes.finish(self.leases, id);
        }
        let Outcome::Op { result: Ok(MetaOutcome::SnapshotsChanged(result)), replayed: false, .. } = outcome else {
            return;
        };
        let Ok(Changed { taken, deleted }) = &**result else { return };
        let client = self.sessions.description(op.session);
        match change {
            Change::SetDamage { ino, damage } => {
                let event = if damage.is_damaged { messages::damage_marked } else { messages::damage_cleared };
                self.report(EventClass::Other, *ino, event);
            }
            Change::Take(all) if all.iter().all(|new| self.is_directory(new.ino)) => {
                // Scheduled backups would push all other events out of the log.
                for (new, own) in all.iter().zip(taken).filter(|(_, own)| !is_backup_base(&own.name)) {
                    self.report(EventClass::Other, new.ino, |path| {
                        messages::directory_snapshot_taken(path, &own.name, client)
                    });
                }
            }
            Change::Delete(snapshot) if self.is_directory(snapshot.ino) => {
                for old in deleted.iter().filter(|old| !is_backup_base(&old.name)) {
                    self.report(EventClass::SnapshotDeletion, snapshot.ino, |path| {
                        messages::directory_snapshot_deleted(path, &old.name, client)
                    });
                }
            }
            _ => {}
        }
    }

    /// Handles the result of one of the leader's own changes.
    pub fn on_applied(&mut self, id: u64, result: Result<Changed, Refusal>, fx: &mut Effects) {
        if let Some(job) = self.snapshots.freezes.finish(self.leases, id) {
            self.conclude(&job, result, fx);
        }
    }

    pub fn conclude(&mut self, job: &Job, result: Result<Changed, Refusal>, fx: &mut Effects) {
        if let Some(request) = &job.request {
            let outcome = Ok(MetaOutcome::SnapshotsChanged(Box::new(result)));
            return details::send_reply(self.cx, request.client, request.id(), outcome, fx);
        }
        let Some(&ino) = job.change.files().first() else { return };
        match (&job.change, result) {
            (Change::Take(_), Ok(Changed { taken, deleted })) if self.is_directory(ino) => {
                self.snapshots.scheduler.on_succeeded(ino);
                for new in taken {
                    self.report(EventClass::Scheduled, ino, |path| {
                        messages::directory_snapshot_scheduled(path, &new.name)
                    });
                }
                for old in deleted {
                    self.report(EventClass::Scheduled, ino, |path| {
                        messages::directory_snapshot_expired(path, &old.name)
                    });
                }
            }
            (Change::Take(_), Ok(Changed { taken, deleted })) => {
                self.snapshots.scheduler.on_succeeded(ino);
                for new in taken {
                    self.report(EventClass::Scheduled, ino, |file| messages::snapshot_scheduled(file, &new.name));
                }
                for old in deleted {
                    self.report(EventClass::Scheduled, ino, |file| messages::snapshot_expired(file, &old.name));
                }
            }
            (Change::Take(_), Err(refusal)) if self.snapshots.scheduler.on_failed(self.cx.now, ino, &refusal) => {
                self.report(EventClass::Other, ino, |file| messages::snapshot_schedule_failed(file, refusal));
            }
            (Change::Delete(_), Ok(Changed { deleted, .. })) if self.is_directory(ino) => {
                for old in deleted {
                    self.report(EventClass::Other, ino, |path| messages::backup_snapshot_abandoned(path, &old.name));
                }
            }
            (Change::Delete(_), Ok(Changed { deleted, .. })) => {
                // The operator has not asked for this, so it is always logged.
                for old in deleted {
                    let event = messages::snapshot_dropped_for_space(label(&self.cx.state, ino), old.name);
                    self.log.record_event(self.cx, event);
                }
            }
            (Change::RemoveBase { .. }, Ok(_)) => {
                self.log.note(format!("inode {ino} has overwritten all that it inherited, and is no longer a clone"));
            }
            (Change::SetFull { is_full: true, .. }, Ok(_)) => {
                self.report(EventClass::Other, ino, messages::snapshots_full)
            }
            _ => {}
        }
    }

    fn report(&mut self, class: EventClass, ino: InodeId, event: impl FnOnce(String) -> EventRecord) {
        let is_within_limit = self.events.admit(class, self.cx.now);
        // Finding a file's path is not worth it for the many events of schedules that are dropped.
        if is_within_limit || class != EventClass::Scheduled {
            self.log.record_limited_event(self.cx, is_within_limit, event(label(&self.cx.state, ino)));
        }
    }

    pub fn on_server_message(&mut self, cs: CsId, message: VersionMsg, fx: &mut Effects) {
        let Snapshots { freezes, trimmer, meter, trees, overwritten, .. } = &mut *self.snapshots;
        let changes = match message {
            VersionMsg::Settled { epoch, positions } => {
                trees.on_settled(cs, epoch, &positions);
                return freezes.on_settled(cs, epoch, &positions);
            }
            VersionMsg::Trimmed { chunk, replica, round } => {
                trimmer.on_trimmed(self.cx, self.servers, chunk, (types::Member::new(cs, replica), round), fx)
            }
            reply if overwritten.awaits(&reply) => overwritten.on_reply(self.cx, self.servers, reply, fx),
            reply => meter
                .on_reply(self.cx, self.servers, cs, reply)
                .or_else(|| meter.sweep(self.cx, self.servers, self.leases, |ino| freezes.has_own_job(ino), fx)),
        };
        self.submit(changes, fx);
    }

    /// Starts the background work that is due.
    pub fn sweep(&mut self, fx: &mut Effects) {
        let Snapshots { freezes, trimmer, scheduler, meter, overwritten, trees, abandoned, tree_reads } =
            &mut *self.snapshots;
        trees.sweep(self.cx, self.log);
        tree_reads.sweep(self.cx, self.log);
        let is_busy = |ino| freezes.has_own_job(ino);
        // A deleted snapshot of a directory can leave thousands of trims, which must not delay the schedules.
        let jobs = freezes.count_for_schedules(self.cx) + trees.len();
        let mut changes = scheduler.due(self.cx, jobs, |ino| is_busy(ino) || trees.has_job(ino));
        changes.extend(abandoned.sweep(self.cx, is_busy));
        let must_wait = |ino| is_busy(ino) || self.ledger.is_unconfirmed(self.cx, ino);
        changes.extend(trimmer.sweep(self.cx, self.servers, must_wait, fx));
        changes.extend(meter.sweep(self.cx, self.servers, self.leases, is_busy, fx));
        changes.extend(overwritten.sweep(self.cx, self.servers, self.leases, is_busy, fx));
        self.submit(changes, fx);
    }

    fn submit(&mut self, changes: impl IntoIterator<Item = Change>, fx: &mut Effects) {
        changes.into_iter().for_each(|change| self.start(Job { change, request: None }, fx));
    }
}
