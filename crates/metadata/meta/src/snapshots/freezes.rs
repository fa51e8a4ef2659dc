//! Holds a change back until its files have no lease holders, and grants none until it is applied. The terms of a lease
//! therefore never change.
//!
//! The files' users are paused meanwhile, so an attempt that takes long is given up and repeated later.

use super::settling::{Settled, Settling};
use crate::context::Context;
use crate::freeze::{Freeze, Obstacle, Position};
use crate::leases::Leases;
use crate::requests::OpRequest;
use crate::servers::ChunkServers;
use crate::sessions::Sessions;
use host::node::Effects;
use marks::coverage_point;
use meta_state::State;
use std::collections::BTreeMap;
use types::{CsId, InodeId, LeaseEpoch, Nanos, OpId};
use wire::file_snapshots::Change;

/// The limit of the first attempt. Each further one gets twice as long, for the sake of slow disks.
const FIRST_ATTEMPT: Nanos = Nanos::from_secs(1);
const ATTEMPTS_MAX: u32 = 4;
/// The time between two attempts, in which the users continue.
const THAW_TIME: Nanos = Nanos::from_secs(1);
/// How long the files are thawed so that a revoked writer gets its lease back.
const YIELD_TIME: Nanos = Nanos::from_millis(100);

#[derive(Clone, Debug)]
pub(crate) struct Job {
    pub change: Change,
    /// `None` for the leader's own change.
    pub request: Option<OpRequest>,
}

pub(super) enum Progress {
    Waiting,
    /// The change must be proposed now.
    Ready(Box<Job>),
    Failed(Obstacle),
}

enum Phase {
    Waiting { until: Nanos },
    Frozen { freeze: Freeze<usize>, settling: Settling },
}

struct Entry {
    job: Job,
    /// The files that must be frozen.
    files: Vec<InodeId>,
    phase: Phase,
    attempts: u32,
    /// The job has let a revoked writer go first, which it does only once.
    has_yielded: bool,
    /// What the last attempt has waited for, once all attempts have run out of time.
    failure: Option<Obstacle>,
}

impl Entry {
    /// Thaws the files, and lets the next attempt begin at `until`.
    fn pause(&mut self, leases: &mut Leases, until: Nanos) {
        if let Phase::Frozen { freeze, .. } = std::mem::replace(&mut self.phase, Phase::Waiting { until }) {
            debug_assert!(!freeze.is_committing(), "the files of a proposed change stay frozen until it is applied");
            freeze.thaw(leases);
        }
    }
}

/// The jobs, oldest first.
#[derive(Default)]
pub(super) struct Freezes {
    entries: BTreeMap<u64, Entry>,
    last_id: u64,
}

/// Whether a change may alter what the holder of a lease has been told.
pub(super) fn changes_terms(state: &State, change: &Change) -> bool {
    match change {
        Change::Take(_) | Change::Settle { .. } | Change::SetBase { .. } | Change::RemoveBase { .. } => true,
        Change::Configure { .. } | Change::SetFull { .. } => true,
        Change::FinishTrim { ino, .. } => state.names_deleted_snapshot(*ino),
        Change::Delete(_) | Change::SetPriority(..) | Change::SetDamage { .. } => false,
        Change::SetSchedule { .. } | Change::SetScheduleByAge { .. } => false,
        // A file is preserved only while it has no writer, and readers are not told its snapshots.
        Change::Mark { .. } | Change::Unmark { .. } | Change::Preserve { .. } => false,
    }
}

/// Whether a change relies on the files' content being final and durable.
pub(super) fn needs_settling(change: &Change) -> bool {
    matches!(change, Change::Take(_) | Change::Settle { .. } | Change::RemoveBase { .. })
}

impl Freezes {
    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// Counts the jobs, apart from those for files that have snapshots only for directories.
    pub fn count_for_schedules(&self, cx: &Context) -> usize {
        let is_counted = |ino: &InodeId| !cx.state.file_snapshots().is_only_for_directories(*ino);
        self.entries.values().filter(|entry| entry.job.change.files().iter().any(is_counted)).count()
    }

    pub fn of_operation(&self, op: OpId) -> Option<u64> {
        let is_it = |entry: &Entry| entry.job.request.as_ref().is_some_and(|request| request.id() == op);
        self.entries.iter().find(|(_, entry)| is_it(entry)).map(|(id, _)| *id)
    }

    pub fn has_own_job(&self, ino: InodeId) -> bool {
        self.entries.values().any(|Entry { job, .. }| job.request.is_none() && job.change.files().contains(&ino))
    }

    pub fn add(&mut self, cx: &Context, job: Job) {
        let files = if changes_terms(&cx.state, &job.change) { job.change.files() } else { Vec::new() };
        debug_assert!(
            !needs_settling(&job.change) || changes_terms(&cx.state, &job.change),
            "only frozen files can be settled"
        );
        let phase = Phase::Waiting { until: cx.now };
        self.last_id += 1;
        self.entries.insert(self.last_id, Entry { job, files, phase, attempts: 0, has_yielded: false, failure: None });
    }

    /// Begins and ends attempts. Returns the jobs that have failed, each with what it has waited for.
    pub fn tick(
        &mut self,
        cx: &Context,
        sessions: &Sessions,
        leases: &mut Leases,
        fx: &mut Effects,
    ) -> Vec<(Job, Obstacle)> {
        for entry in self.entries.values_mut() {
            match &entry.phase {
                Phase::Waiting { until } if *until <= cx.now => {
                    let limit = Nanos(FIRST_ATTEMPT.0 << entry.attempts);
                    if let Some(freeze) = Freeze::begin(cx, sessions, leases, &entry.files, limit, fx) {
                        entry.phase = Phase::Frozen { freeze, settling: Settling::default() };
                    }
                }
                Phase::Waiting { .. } => {}
                Phase::Frozen { freeze, .. } => {
                    let Some(obstacle) = freeze.expired(cx.now) else { continue };
                    coverage_point!("snapshots.thawed-early");
                    entry.pause(leases, cx.now + THAW_TIME);
                    entry.attempts += 1;
                    entry.failure = (entry.attempts >= ATTEMPTS_MAX).then_some(obstacle);
                }
            }
        }
        let failed = self.entries.extract_if(.., |_, entry| entry.failure.is_some());
        failed.filter_map(|(_, entry)| Some((entry.job, entry.failure?))).collect()
    }

    /// Returns the frozen jobs that have yet to be proposed, each with its files.
    pub fn frozen(&self) -> Vec<(u64, Vec<InodeId>)> {
        let is_settling =
            |entry: &Entry| matches!(&entry.phase, Phase::Frozen { freeze, .. } if !freeze.is_committing());
        let frozen = self.entries.iter().filter(|(_, entry)| is_settling(entry));
        frozen.map(|(id, entry)| (*id, entry.files.clone())).collect()
    }

    pub fn advance(
        &mut self,
        cx: &Context,
        servers: &ChunkServers,
        leases: &mut Leases,
        id: u64,
        obstacle: Option<Obstacle>,
        fx: &mut Effects,
    ) -> Progress {
        let Some(entry) = self.entries.get_mut(&id) else { return Progress::Waiting };
        let Phase::Frozen { freeze, settling } = &mut entry.phase else { return Progress::Waiting };
        if let Some(obstacle) = obstacle {
            freeze.wait_for(obstacle);
            return Progress::Waiting;
        }
        // The snapshot would otherwise lack the writes that are still in that client's buffer.
        let is_take = matches!(entry.job.change, Change::Take(_));
        if is_take && !entry.has_yielded && entry.files.iter().any(|ino| leases.is_revoked_writer_waiting(*ino)) {
            entry.pause(leases, cx.now + YIELD_TIME);
            entry.has_yielded = true;
            return Progress::Waiting;
        }
        let files = if needs_settling(&entry.job.change) { &entry.files[..] } else { &[] };
        match settling.step(cx, servers, leases, freeze, files, fx) {
            Settled::Yes => {
                freeze.begin_commit(leases);
                Progress::Ready(Box::new(entry.job.clone()))
            }
            Settled::Pending => Progress::Waiting,
            Settled::Unavailable => Progress::Failed(Obstacle::TooFewServers),
            Settled::Deferred => Progress::Failed(Obstacle::Check),
        }
    }

    pub fn on_settled(&mut self, cs: CsId, epoch: LeaseEpoch, positions: &[Option<Position>]) {
        for entry in self.entries.values_mut() {
            if let Phase::Frozen { freeze, .. } = &mut entry.phase {
                freeze.on_settled(cs, epoch, positions);
            }
        }
    }

    /// Removes a job, and thaws its files.
    pub fn finish(&mut self, leases: &mut Leases, id: u64) -> Option<Job> {
        let Entry { job, phase, .. } = self.entries.remove(&id)?;
        if let Phase::Frozen { freeze, .. } = phase {
            freeze.thaw(leases);
        }
        Some(job)
    }
}
