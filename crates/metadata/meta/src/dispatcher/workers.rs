//! The list of the leader's background work. To add a job, implement [`Worker`] for it and append it to [`WORKERS`].
//!
//! The timers of leases, sessions, fences, takeovers and joins belong to their protocols. They are no jobs, and are not listed.

use super::{Leader, MetaServer};
use crate::background::JobStatus;
use crate::risks::Cluster;
use host::node::Effects;
use wire::jobs::{JobError, JobState, JobSummary};

/// The point of the sweep at which a worker runs. Protocol timers run between the stages.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Stage {
    /// After the fences, and before a restore continues.
    Deletion,
    /// After the takeovers and joins, which determine how much more may start.
    Repair,
    /// The other work on stored data.
    Data,
    /// Work that touches only the metadata.
    Metadata,
}

impl Stage {
    /// Whether the stage relies on the views, and therefore does not run during a hold.
    fn needs_views(self) -> bool {
        matches!(self, Stage::Repair | Stage::Data)
    }
}

/// Runs one job, or several that plan their work together. The state of a job belongs to its component.
trait Worker {
    fn stage(&self) -> Stage;
    /// Does a bounded amount of work. The leader calls this in every sweep.
    fn step(&self, server: &mut MetaServer, fx: &mut Effects);
    fn jobs(&self, server: &MetaServer) -> Vec<JobStatus>;
}

/// The workers of a stage run in this order.
const WORKERS: &[&dyn Worker] =
    &[&Deletions, &Recovery, &Ledger, &Snapshots, &Bases, &Purger, &Encoding, &Reaper, &Risks];

impl MetaServer {
    pub(super) fn run_workers(&mut self, stage: Stage, fx: &mut Effects) {
        for worker in WORKERS.iter().filter(|worker| worker.stage() == stage) {
            worker.step(self, fx);
        }
    }

    /// Returns `None` on a follower.
    pub(super) fn list_jobs(&self) -> Option<Vec<JobSummary>> {
        self.cx.leadership?;
        let mut all = Vec::new();
        for worker in WORKERS {
            let is_held = worker.stage().needs_views() && self.leader.hold.is_active(&self.cx);
            all.extend(worker.jobs(self).into_iter().map(|job| self.summarize(job, is_held)));
        }
        Some(all)
    }

    fn summarize(&self, job: JobStatus, is_held: bool) -> JobSummary {
        let state = if job.pause_setting.is_some_and(|setting| self.cx.setting(setting) == 1) {
            JobState::Paused
        } else if is_held {
            JobState::Held
        } else if job.has_work {
            JobState::Working
        } else if job.is_scanning {
            JobState::Scanning
        } else {
            JobState::Idle
        };
        let last_error = job.last_error.map(|error| JobError {
            message: error.message,
            age_seconds: self.cx.now.since(error.time).as_millis() / 1000,
        });
        let can_pause = job.pause_setting.is_some();
        JobSummary { name: job.name.into(), state, can_pause, progress: job.progress, last_error }
    }
}

struct Deletions;

impl Worker for Deletions {
    fn stage(&self) -> Stage {
        Stage::Deletion
    }
    fn step(&self, server: &mut MetaServer, fx: &mut Effects) {
        let MetaServer { cx, log, servers, leader: Leader { hold, views, takeovers, .. }, .. } = server;
        servers.sweep_deletions(cx, log, hold, |chunk| takeovers.contains(chunk) || views.is_changing(chunk), fx);
    }
    fn jobs(&self, server: &MetaServer) -> Vec<JobStatus> {
        vec![server.servers.deletion_status()]
    }
}

struct Recovery;

impl Worker for Recovery {
    fn stage(&self) -> Stage {
        Stage::Repair
    }
    fn step(&self, server: &mut MetaServer, fx: &mut Effects) {
        for (ino, chunk) in server.recovery().sweep(fx) {
            let Leader { hold, leases, views, joins, takeovers, .. } = &mut server.leader;
            takeovers.start(&server.cx, hold, leases, views, joins, ino, chunk);
        }
    }
    fn jobs(&self, server: &MetaServer) -> Vec<JobStatus> {
        server.recovery.job_statuses(&server.cx, &server.reporter().failing(&server.observations))
    }
}

struct Ledger;

impl Worker for Ledger {
    fn stage(&self) -> Stage {
        Stage::Data
    }
    fn step(&self, server: &mut MetaServer, fx: &mut Effects) {
        server.ledger.sweep(&server.cx, &server.servers, fx);
    }
    fn jobs(&self, server: &MetaServer) -> Vec<JobStatus> {
        vec![server.ledger.status()]
    }
}

struct Snapshots;

impl Worker for Snapshots {
    fn stage(&self) -> Stage {
        Stage::Data
    }
    fn step(&self, server: &mut MetaServer, fx: &mut Effects) {
        server.snapshots().sweep(fx);
    }
    fn jobs(&self, server: &MetaServer) -> Vec<JobStatus> {
        server.leader.snapshots.job_statuses(&server.cx.state)
    }
}

struct Bases;

impl Worker for Bases {
    fn stage(&self) -> Stage {
        Stage::Data
    }
    fn step(&self, server: &mut MetaServer, fx: &mut Effects) {
        server.bases().sweep(fx);
    }
    fn jobs(&self, server: &MetaServer) -> Vec<JobStatus> {
        server.leader.bases.job_statuses()
    }
}

struct Purger;

impl Worker for Purger {
    fn stage(&self) -> Stage {
        Stage::Data
    }
    fn step(&self, server: &mut MetaServer, fx: &mut Effects) {
        let purged = server.leader.purger.sweep(&server.cx, &mut server.log, &server.servers);
        server.namespace().invalidate(&purged, fx);
    }
    fn jobs(&self, server: &MetaServer) -> Vec<JobStatus> {
        vec![server.leader.purger.status()]
    }
}

struct Encoding;

impl Worker for Encoding {
    fn stage(&self) -> Stage {
        Stage::Data
    }
    fn step(&self, server: &mut MetaServer, fx: &mut Effects) {
        server.encoding().sweep(fx);
    }
    fn jobs(&self, server: &MetaServer) -> Vec<JobStatus> {
        server.leader.encoding.job_statuses()
    }
}

struct Reaper;

impl Worker for Reaper {
    fn stage(&self) -> Stage {
        Stage::Metadata
    }
    fn step(&self, server: &mut MetaServer, _: &mut Effects) {
        server.leader.namespace.reap(&server.cx, &mut server.log);
    }
    fn jobs(&self, server: &MetaServer) -> Vec<JobStatus> {
        let state = &server.cx.state;
        vec![
            JobStatus::new("remove-files").with_work(state.is_reap_due()),
            JobStatus::new("count-quotas").with_pending(state.pending_owner_counts() as u64),
        ]
    }
}

struct Risks;

impl Worker for Risks {
    fn stage(&self) -> Stage {
        Stage::Metadata
    }
    fn step(&self, server: &mut MetaServer, _: &mut Effects) {
        let MetaServer { cx, log, members, servers, risks, .. } = server;
        risks.sweep(Cluster { cx, log, members, servers });
    }
    fn jobs(&self, server: &MetaServer) -> Vec<JobStatus> {
        vec![server.risks.status()]
    }
}
