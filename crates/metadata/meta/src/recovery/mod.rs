//! Decides which chunks gain a replica and which lose a surplus one. In order of priority, it handles endangered and degraded chunks,
//! replicas on leaving or offline servers, replicas that needlessly share a domain or are on the wrong tier, volumes
//! without a replica on their writer's host, and unbalanced usage.

mod counting;
mod demand;
mod endangered;
mod homes;
mod jobs;
mod planner;
mod sizes;
mod space_budget;
mod throttle;
mod transfers;
mod trim;

pub(crate) use sizes::is_size_query;

use crate::background::{JobStatus, LastError};
use crate::context::Context;
use crate::leases::Leases;
use crate::log::RaftLog;
use crate::observations::Observations;
use crate::servers::ChunkServers;
use crate::sessions::Sessions;
use crate::takeovers::Takeovers;
use crate::views::{Interruption, Views};
use host::node::Effects;
use jobs::Jobs;
use meta_state::ViewChange;
use planner::{Planner, Scans};
use sizes::Sizes;
use space_budget::Incoming;
use std::collections::BTreeMap;
use throttle::Throttle;
use trim::Trim;
use types::{ChunkId, CsId, InodeId};
use wire::health::{Failing, Task};
use wire::jobs::Job;
use wire::names::MetaOp;
use wire::server::REPLICA_OVERHEAD_BYTES;
use wire::stripes::Inspection;

/// The scans for work, and the work in progress.
#[derive(Default)]
pub(crate) struct Recovery {
    /// The only part that outlives a term.
    scans: Scans,
    /// Surplus members to drop once the other members have verified their replicas.
    trims: BTreeMap<ChunkId, Trim>,
    /// Number of verification requests so far.
    verifications: u64,
    throttle: Throttle,
    jobs: Jobs,
    sizes: Sizes,
    incoming: Incoming,
}

impl Recovery {
    pub fn end_term(&mut self) {
        *self = Recovery { scans: std::mem::take(&mut self.scans), ..Recovery::default() };
    }

    /// Rescans all chunks if an applied operation may have changed the placement requirements.
    pub fn on_op_applied(&mut self, op: &MetaOp) {
        if matches!(
            op,
            MetaOp::SetLayout { .. } | MetaOp::SetTier { .. } | MetaOp::Configure { .. } | MetaOp::ReleaseCs { .. }
        ) {
            self.on_placement_changed();
        }
    }

    pub fn on_placement_changed(&mut self) {
        self.jobs.invalidate_counts();
        self.scans.request_placement_scan();
    }

    /// Adjusts the rate limit to the clients' latency. It also applies to the `builders` of shards.
    pub fn sweep_throttle(&mut self, cx: &Context, sessions: &Sessions, builders: impl Iterator<Item = CsId>) {
        self.throttle.sweep(cx, sessions, builders);
    }

    /// Accounts for the bytes that a server has fetched since its last heartbeat, and returns its rate limit.
    pub fn charge_fetched(&mut self, bytes: u64) -> Option<u64> {
        self.throttle.charge(bytes);
        self.throttle.rate_limit_per_server()
    }

    /// Returns the cluster-wide rate limit in bytes per second, or `None` if there is no limit.
    pub fn rate_limit(&self) -> Option<u64> {
        self.throttle.rate_limit()
    }

    /// Counts the remaining work in the next batch of chunks.
    pub fn count_jobs(&mut self, cx: &Context, servers: &ChunkServers) {
        self.jobs.count(cx, servers, &self.sizes, self.scans.has_placement_scan());
    }

    /// Handles a server's reply to a [query for sizes](is_size_query).
    pub fn on_sizes(&mut self, cx: &Context, servers: &ChunkServers, id: u64, replicas: &[Option<Inspection>]) {
        self.sizes.on_reply(cx, servers, id, replicas);
    }

    /// `failing` lists the tasks that keep failing.
    pub fn job_statuses(&self, cx: &Context, failing: &[Failing]) -> Vec<JobStatus> {
        let reports = self.jobs.reports(cx);
        let status = |job: Job| {
            let open = reports.iter().find(|report| report.job == job && report.is_open());
            let failure = failing.iter().find(|failure| failure.task == Task::Job(job));
            let status = self.scans.status(job).with_pending(open.map_or(0, |report| report.copies));
            status.with_work(open.is_some()).with_error(failure.map(|failure| LastError::new(cx.now, &failure.detail)))
        };
        Job::ALL.into_iter().map(status).chain([self.jobs.status()]).collect()
    }

    /// Returns the progress of the jobs.
    pub fn jobs(&self) -> &Jobs {
        &self.jobs
    }
}

/// Plans recovery actions and carries them out.
pub(crate) struct RecoveryHandler<'a> {
    pub cx: &'a Context,
    pub log: &'a mut RaftLog,
    pub observations: &'a mut Observations,
    pub servers: &'a mut ChunkServers,
    pub leases: &'a mut Leases,
    pub views: &'a mut Views,
    pub takeovers: &'a Takeovers,
    pub recovery: &'a mut Recovery,
}

impl RecoveryHandler<'_> {
    /// Starts the most urgent recovery actions, up to the concurrency limits. Returns the takeovers to start.
    pub fn sweep(&mut self, fx: &mut Effects) -> Vec<(InodeId, ChunkId)> {
        let cx = self.cx;
        self.views.full_members.sweep(cx, self.servers).into_iter().for_each(|ino| self.leases.wake(ino));
        let mut scans = std::mem::take(&mut self.recovery.scans);
        let mut incoming = std::mem::take(&mut self.recovery.incoming);
        let plan = self.planner().plan(&mut scans, &mut incoming);
        self.recovery.scans = scans;
        self.recovery.incoming = incoming;
        self.recovery.sizes.sweep(cx, self.servers, &plan.size_queries, fx);
        if !plan.joins.is_empty() {
            self.recovery.throttle.charge(plan.joins.len() as u64 * REPLICA_OVERHEAD_BYTES);
            self.servers.invalidate_placement();
        }
        for (chunk, ver, to) in plan.joins {
            if let Some(record) = cx.state.chunk(chunk) {
                let cause = self.views.interruptions.take(chunk).map(Interruption::describe);
                self.observations.record_resync(cx.now, chunk, record.view.members, cause);
                // The server's inventory described an earlier replica, which this join replaces.
                if cx.rules.suspicions_end {
                    self.servers.clear_unusable(to, chunk);
                }
            }
            self.views.propose_change(cx, self.log, chunk, ver, ViewChange::JoinBegin(to));
        }
        self.begin_trims(plan.trims, fx);
        for (chunk, member) in plan.unwanted {
            self.views.mark_unwanted(chunk, member);
        }
        plan.suspects.into_iter().for_each(|chunk| self.leases.mark_suspect(cx, chunk));
        plan.takeovers
    }

    fn planner(&self) -> Planner<'_> {
        let RecoveryHandler { cx, log, servers, leases, views, takeovers, recovery, .. } = self;
        Planner { cx, log, servers, leases, views, takeovers, jobs: &recovery.jobs, sizes: &recovery.sizes }
    }
}
