//! Brings a directory's tree to rest, and commits its snapshot. See `docs/internals/protocols/directory-snapshots.md`.
//!
//! The work depends on the number of write leases, and not on the size of the tree. Most of those leases belong to files that
//! have been closed, so they are recalled before the pause begins.

use super::freezes::Job;
use crate::context::Context;
use crate::directories::Directories;
use crate::fences::{Fences, SessionFence};
use crate::freeze::{Obstacle, Position, SettleRound};
use crate::grants::Declarations;
use crate::hold::Hold;
use crate::leases::Leases;
use crate::limits::RECALL_TOTAL_TIMEOUT;
use crate::log::{OnApply, RaftLog};
use crate::servers::ChunkServers;
use crate::sessions::Sessions;
use crate::takeovers::Takeovers;
use host::node::Effects;
use marks::coverage_point;
use meta_state::Command;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use types::{CsId, InodeId, LeaseEpoch, Nanos, OpId};
use wire::file_snapshots::{Change, Refusal};
use wire::hello::Features;

/// The limit of the first pause. Each further one gets twice as long, for the sake of slow disks.
const FIRST_PAUSE: Nanos = Nanos::from_secs(1);
const ATTEMPTS_MAX: u32 = 4;
/// The time between two attempts, in which the users continue.
const REST_TIME: Nanos = Nanos::from_secs(1);
/// How long a pause is interrupted so that a revoked writer gets its lease back.
const YIELD_TIME: Nanos = Nanos::from_millis(100);
/// After this time, the pause begins although some leases have not been returned.
const DRAIN_TIME: Nanos = Nanos::from_secs(10);
/// The most recalls that are awaited at a time. More would queue in the clients until they count as ignored.
const RECALLS_MAX: usize = 512;
const RESEND_INTERVAL: Nanos = Nanos::from_millis(300);
const UNMARK_INTERVAL: Nanos = Nanos::from_secs(1);
/// The interval while a directory that shares many files is losing its mark.
const UNMARK_STEP_INTERVAL: Nanos = Nanos::from_millis(100);
const UNMARKS_MAX: usize = 64;
/// The hard links that one `Mark` examines, and the rows that one round of `Unmark` removes.
const MARK_STEPS: u32 = 16_384;

/// The write leases that are to be returned.
#[derive(Default)]
struct Recalls {
    due: Vec<(InodeId, LeaseEpoch)>,
    sent: VecDeque<(InodeId, LeaseEpoch)>,
}

enum Phase {
    Resting,
    /// Holders of directory leases need file leases for the content that they have buffered, so they go first.
    RecallingDirectories,
    Marking,
    Draining(Recalls),
    Paused(Recalls),
    Flushing(SettleRound<()>),
    Committing,
}

impl Phase {
    fn is_paused(&self) -> bool {
        matches!(self, Phase::Paused(_) | Phase::Flushing(_) | Phase::Committing)
    }
}

struct Entry {
    job: Job,
    directories: Vec<InodeId>,
    phase: Phase,
    /// When the phase, or the pause, is over. A proposal has no limit, because it may be applied at any time.
    until: Nanos,
    obstacle: Obstacle,
    attempts: u32,
    /// The job has let a revoked writer go first, which it does only once.
    has_yielded: bool,
}

/// The jobs, oldest first.
#[derive(Default)]
pub(super) struct Trees {
    entries: BTreeMap<u64, Entry>,
    last_id: u64,
    next_unmark: Nanos,
}

impl Trees {
    pub fn len(&self) -> usize {
        self.entries.len()
    }

    pub fn of_operation(&self, op: OpId) -> Option<u64> {
        let is_it = |entry: &Entry| entry.job.request.as_ref().is_some_and(|request| request.id() == op);
        self.entries.iter().find(|(_, entry)| is_it(entry)).map(|(id, _)| *id)
    }

    pub fn has_job(&self, directory: InodeId) -> bool {
        self.entries.values().any(|entry| entry.directories.contains(&directory))
    }

    pub fn add(&mut self, cx: &Context, job: Job) {
        let (directories, phase, obstacle) = (job.change.files(), Phase::Resting, Obstacle::NotExamined);
        self.last_id += 1;
        let entry = Entry { job, directories, phase, until: cx.now, obstacle, attempts: 0, has_yielded: false };
        self.entries.insert(self.last_id, entry);
    }

    pub fn on_settled(&mut self, cs: CsId, epoch: LeaseEpoch, positions: &[Option<Position>]) {
        for entry in self.entries.values_mut() {
            if let Phase::Flushing(round) = &mut entry.phase {
                round.on_reply(cs, epoch, positions);
            }
        }
    }

    /// Lifts the boundaries of the directories that have no snapshots, and are not about to get one.
    pub fn sweep(&mut self, cx: &Context, log: &mut RaftLog) {
        if cx.now >= self.next_unmark {
            let needless = cx.state.needless_marks().filter(|ino| !self.has_job(*ino));
            let needless = Vec::from_iter(needless.take(UNMARKS_MAX));
            let is_under_way = needless.iter().any(|ino| !cx.state.is_fully_marked(*ino));
            self.next_unmark = cx.now + if is_under_way { UNMARK_STEP_INTERVAL } else { UNMARK_INTERVAL };
            let steps = MARK_STEPS / needless.len().max(1) as u32;
            for ino in needless {
                let command = Command::ChangeSnapshots { change: Change::Unmark { ino, steps }, time: cx.wall_time() };
                log.propose(cx, &command, OnApply::Nothing);
            }
        }
    }
}

pub(crate) struct TreeHandler<'a> {
    pub cx: &'a Context,
    pub log: &'a mut RaftLog,
    pub hold: &'a Hold,
    pub servers: &'a ChunkServers,
    pub sessions: &'a Sessions,
    pub leases: &'a mut Leases,
    pub fences: &'a Fences,
    pub takeovers: &'a mut Takeovers,
    pub declarations: &'a mut Declarations,
    pub directories: &'a mut Directories,
    pub snapshots: &'a mut super::Snapshots,
}

impl TreeHandler<'_> {
    /// Continues the oldest job of each directory. Returns the jobs that have failed.
    pub fn poll(&mut self, fx: &mut Effects) -> Vec<(Job, Refusal)> {
        let (mut entries, mut taken) = (std::mem::take(&mut self.snapshots.trees.entries), BTreeSet::new());
        let mut failures = Vec::new();
        for (id, entry) in &mut entries {
            let is_first = entry.directories.iter().all(|directory| !taken.contains(directory));
            taken.extend(entry.directories.iter().copied());
            if is_first && let Err(refusal) = self.advance(*id, entry, fx) {
                failures.push((*id, refusal));
            }
        }
        self.snapshots.trees.entries = entries;
        failures.into_iter().filter_map(|(id, refusal)| Some((self.finish(id)?, refusal))).collect()
    }

    /// Removes a job, and lets the users of its directories continue.
    pub fn finish(&mut self, id: u64) -> Option<Job> {
        let mut entry = self.snapshots.trees.entries.remove(&id)?;
        self.enter(&mut entry, Phase::Resting, Nanos::ZERO);
        Some(entry.job)
    }

    pub fn on_op_applied(&mut self, op: OpId) {
        self.snapshots.trees.of_operation(op).and_then(|id| self.finish(id));
    }

    /// Takes the result of a job's `Mark`. Returns the job if it has failed.
    pub fn on_marked(&mut self, id: u64, refusal: Option<&Refusal>) -> Option<Job> {
        let entry = self.snapshots.trees.entries.get_mut(&id)?;
        // The next step follows if one is needed. `Busy` means that a batch in the log has acquired a directory.
        if matches!(refusal, None | Some(Refusal::Busy(_))) {
            (entry.phase, entry.until) = (Phase::RecallingDirectories, self.cx.now + RECALL_TOTAL_TIMEOUT);
            return None;
        }
        self.finish(id)
    }

    /// Begins a phase that lasts at most `limit`, and grants or withholds the leases accordingly.
    fn enter(&mut self, entry: &mut Entry, phase: Phase, limit: Nanos) {
        for directory in &entry.directories {
            self.directories.set_excluded(*directory, !matches!(phase, Phase::Resting));
            if phase.is_paused() != entry.phase.is_paused() {
                self.leases.set_tree_paused(*directory, phase.is_paused());
            }
        }
        (entry.phase, entry.until) = (phase, self.cx.now + limit);
    }

    fn advance(&mut self, id: u64, entry: &mut Entry, fx: &mut Effects) -> Result<(), Refusal> {
        while self.step(id, entry, fx)? {}
        Ok(())
    }

    /// Returns true if the job has entered a phase in which it can continue at once.
    fn step(&mut self, id: u64, entry: &mut Entry, fx: &mut Effects) -> Result<bool, Refusal> {
        let (cx, is_late) = (self.cx, self.cx.now >= entry.until);
        let unmarked = entry.directories.iter().copied().find(|directory| !cx.state.is_fully_marked(*directory));
        let is_leased = matches!(entry.phase, Phase::RecallingDirectories) && self.recall_directories(entry, fx);
        match &mut entry.phase {
            Phase::Marking | Phase::Committing => return Ok(false),
            Phase::Resting if !is_late => return Ok(false),
            Phase::Resting => self.enter(entry, Phase::RecallingDirectories, RECALL_TOTAL_TIMEOUT + DRAIN_TIME),
            Phase::RecallingDirectories if is_leased => {
                return if is_late { Err(Refusal::Busy(Obstacle::LeaseNotReturned.to_string())) } else { Ok(false) };
            }
            Phase::RecallingDirectories => match unmarked {
                Some(ino) => {
                    entry.phase = Phase::Marking;
                    self.propose(Change::Mark { ino, steps: MARK_STEPS }, OnApply::Marked(id));
                }
                None => {
                    let recalls = self.writers(entry)?;
                    self.enter(entry, Phase::Draining(recalls), DRAIN_TIME);
                }
            },
            // An `Unmark` was in the log, and files may have been moved in since.
            _ if unmarked.is_some() => self.enter(entry, Phase::Resting, Nanos::ZERO),
            Phase::Draining(recalls) => {
                if !self.recall(recalls, fx) && !is_late {
                    return Ok(false);
                }
                // During a partition, a takeover may wait for a session to expire. The other files need not pause for that long.
                if self.request_sizes(entry) {
                    return if is_late { self.give_up(entry) } else { Ok(false) };
                }
                self.enter(entry, Phase::Paused(Recalls::default()), Nanos(FIRST_PAUSE.0 << entry.attempts));
            }
            _ if is_late => return self.give_up(entry),
            Phase::Paused(recalls) => {
                entry.obstacle = Obstacle::UnfinishedWrites;
                return if self.recall(recalls, fx) { self.examine_paused(entry) } else { Ok(false) };
            }
            Phase::Flushing(round) => {
                round.give_up_on(|cs| self.servers.is_dead(cx, cs));
                if !round.is_complete() {
                    round.send_if_due(cx.now, fx);
                    entry.obstacle = Obstacle::Flush;
                    return Ok(false);
                } else if self.recall_directories(entry, fx) {
                    entry.obstacle = Obstacle::LeaseNotReturned;
                    return self.give_up(entry);
                }
                self.commit(id, entry)?;
            }
        }
        Ok(true)
    }

    /// Ends the attempt and its pause. The job is repeated later, unless this was its last attempt.
    fn give_up(&mut self, entry: &mut Entry) -> Result<bool, Refusal> {
        coverage_point!("trees.resumed-early");
        entry.attempts += 1;
        self.enter(entry, Phase::Resting, REST_TIME);
        if entry.attempts < ATTEMPTS_MAX { Ok(false) } else { Err(Refusal::Busy(entry.obstacle.to_string())) }
    }

    /// Returns true while a directory in the job's trees is leased.
    fn recall_directories(&mut self, entry: &Entry, fx: &mut Effects) -> bool {
        let leased = entry.directories.iter().flat_map(|top| self.cx.state.leased_directories_in(*top));
        self.directories.recall(self.cx, self.sessions, leased.collect(), fx)
    }

    fn is_inside(&self, entry: &Entry, ino: InodeId) -> bool {
        self.cx.state.marked_directories_of(ino).iter().any(|top| entry.directories.contains(top))
    }

    fn writers(&self, entry: &Entry) -> Result<Recalls, Refusal> {
        let mut recalls = Recalls::default();
        let all = self.leases.writers().filter(|_| self.cx.rules.trees_wait_for_writers);
        for (ino, session, epoch) in all.filter(|(ino, ..)| self.is_inside(entry, *ino)) {
            // Such a client could no longer write.
            if self.sessions.is_connected(session)
                && !self.sessions.supports(self.cx, session, Features::FILE_SNAPSHOTS)
            {
                return Err(Refusal::OldClient(self.sessions.description(session).into()));
            }
            recalls.due.push((ino, epoch));
        }
        Ok(recalls)
    }

    /// Sends further recalls. Returns true once all the leases have ended.
    fn recall(&mut self, recalls: &mut Recalls, fx: &mut Effects) -> bool {
        loop {
            let is_held =
                |(ino, epoch): &(InodeId, LeaseEpoch)| self.leases.writer(*ino).is_some_and(|held| held.1 == *epoch);
            while recalls.sent.pop_front_if(|lease| !is_held(lease)).is_some() {}
            let Some(lease) = recalls.due.pop_if(|_| recalls.sent.len() < RECALLS_MAX) else {
                return recalls.sent.is_empty();
            };
            if is_held(&lease) {
                self.leases.recall_from_writers(self.cx, self.sessions, lease.0, fx);
                recalls.sent.push_back(lease);
            }
        }
    }

    /// Returns true while a takeover has yet to determine the size of a file in the job's trees, and gives it priority.
    fn request_sizes(&mut self, entry: &mut Entry) -> bool {
        let is_recovering =
            |ino: &InodeId| self.leases.is_recovering_end(*ino, || self.takeovers.all_in(*ino).next().is_some());
        let fenced = self.fences.values().flat_map(|fence| fence.chunks.files());
        let is_awaited = |ino: &InodeId| self.is_inside(entry, *ino) && self.cx.rules.trees_wait_for_sizes;
        let unknown = self.leases.active_files().filter(is_recovering).chain(fenced).find(is_awaited);
        if let Some(ino) = unknown {
            coverage_point!("trees.wait-for-takeovers");
            self.takeovers.prioritize(ino);
            entry.obstacle = Obstacle::Takeover;
        }
        unknown.is_some()
    }

    /// Starts the flush if no client can write in the trees, and the size of every file is known. Returns like [`Self::step`].
    fn examine_paused(&mut self, entry: &mut Entry) -> Result<bool, Refusal> {
        let cx = self.cx;
        let is_fencing = self.fences.values().any(|fence| !fence.committed || SessionFence::is_under_way(fence));
        if !self.declarations.check(cx, self.sessions, self.fences) || is_fencing || self.hold.is_active(cx) {
            entry.obstacle = if self.hold.is_active(cx) { Obstacle::Restore } else { Obstacle::UndeclaredLeases };
            return Ok(false);
        }
        let recalls = self.writers(entry)?;
        if !recalls.due.is_empty() {
            entry.phase = Phase::Paused(recalls);
            return Ok(true);
        }
        if self.request_sizes(entry) {
            return Ok(false);
        }
        // The snapshot would otherwise lack the writes that are still in that client's buffer.
        let is_waiting = |ino: InodeId| self.leases.is_revoked_writer_waiting(ino) && self.is_inside(entry, ino);
        if !entry.has_yielded && self.leases.active_files().any(is_waiting) {
            entry.has_yielded = true;
            self.enter(entry, Phase::Resting, YIELD_TIME);
            return Ok(false);
        }
        // Any server may have unflushed writes of a file whose lease was returned long ago.
        let mut round = SettleRound::new(self.leases.mint(), RESEND_INTERVAL);
        self.servers.ids().for_each(|cs| round.add_server(cs));
        entry.phase = Phase::Flushing(round);
        Ok(true)
    }

    fn commit(&mut self, id: u64, entry: &mut Entry) -> Result<(), Refusal> {
        let Job { change, request } = entry.job.clone();
        self.cx.state.check_snapshot_change(&change, request.as_ref().map(|own| own.session).unwrap_or_default())?;
        entry.phase = Phase::Committing;
        match request {
            Some(request) => _ = self.log.propose_op(self.cx, request, None, vec![], None, vec![]),
            None => self.propose(change, OnApply::TreeSnapshots(id)),
        }
        Ok(())
    }

    /// A proposal fails only if this server is no longer the leader.
    fn propose(&mut self, change: Change, then: OnApply) {
        self.log.propose(self.cx, &Command::ChangeSnapshots { change, time: self.cx.wall_time() }, then);
    }
}
