//! The leader's part in erasure coding. See `docs/internals/protocols/erasure-coding.md`.
//!
//! The [`Scan`] finds the chunks to convert, for the layouts and for operators' [`Requests`] and [`Salvages`]. The [`Census`] finds
//! the stripes that lack shards, and the [`Mover`] those that are badly placed. All become [`Jobs`], which have chunk servers build
//! shards or replicas. [`Commits`] puts the result of a conversion in place while its file has no lease holders.

mod builders;
mod census;
mod commits;
mod conversions;
mod early_freeze;
mod health;
mod jobs;
mod moves;
mod repairs;
mod report;
mod requests;
mod salvage;
mod scan;

pub(crate) use report::change_event;

use crate::background::{JobStatus, LastError};
use crate::context::Context;
use crate::leases::Leases;
use crate::log::{OnApply, RaftLog};
use crate::servers::ChunkServers;
use crate::sessions::Sessions;
use census::Census;
use commits::Commits;
use early_freeze::EarlyFreeze;
use health::ShardHealth;
use host::node::Effects;
use jobs::{Ended, Jobs};
use meta_state::{Command, EncodingChange, Outcome};
use moves::Mover;
use repairs::Repairs;
use report::Problems;
use requests::Requests;
use salvage::Salvages;
use scan::Scan;
use std::collections::BTreeSet;
use types::{ChunkId, CsId, InodeId, LeaseEpoch, Nanos, ReplicaId};
use wire::stripes::{BuildProgress, ENCODING_LEVEL, StripeMsg};

#[derive(Default)]
pub(crate) struct Encoding {
    health: ShardHealth,
    census: Census,
    repairs: Repairs,
    mover: Mover,
    requests: Requests,
    salvages: Salvages,
    early_freeze: Option<EarlyFreeze>,
    scan: Scan,
    jobs: Jobs,
    commits: Commits,
    problems: Problems,
    /// When the last conversion has ended. The servers report the space that it has used and freed some time later.
    last_conversion_at: Option<Nanos>,
    last_conversion_error: Option<LastError>,
    last_rebuild_error: Option<LastError>,
}

impl Encoding {
    pub fn job_statuses(&self) -> Vec<JobStatus> {
        vec![
            self.scan.status(self.jobs.conversions().count()).with_error(self.last_conversion_error.clone()),
            self.census.status().with_error(self.last_rebuild_error.clone()),
            self.mover.status(),
        ]
    }

    /// Whether replicas or shards with this chunk id are being built.
    pub fn is_building(&self, chunk: ChunkId) -> bool {
        self.jobs.iter().any(|job| job.chunk == chunk)
    }

    pub fn is_building_on(&self, cs: CsId, chunk: ChunkId) -> bool {
        self.jobs.iter().any(|job| job.chunk == chunk && job.members.iter().any(|member| member.cs == cs))
    }

    /// Returns the servers that are fetching data.
    pub fn builders(&self) -> impl Iterator<Item = CsId> {
        self.jobs.iter().flat_map(|job| job.active_servers())
    }

    /// Returns the files with a stripe that has too few shards, as far as they are known.
    pub fn unreadable_files(&self) -> &BTreeSet<InodeId> {
        self.census.unreadable_files()
    }

    /// Returns the first stripe from `from` on in which a single shard has a fault.
    pub fn next_faulty_stripe(&self, from: ChunkId) -> Option<ChunkId> {
        self.health.next_faulty(from)
    }

    /// Whether the server's inventory lacks its shard of the stripe.
    pub fn is_shard_missing(&self, stripe: ChunkId, cs: CsId) -> bool {
        self.health.is_missing(stripe, cs)
    }

    /// Has the files examined soon, because an encoding has changed.
    pub fn on_encoding_changed(&mut self, ino: InodeId) {
        self.problems.clear(ino);
        self.scan.restart();
    }

    /// Takes one part of a server's inventory.
    pub fn on_inventory(
        &mut self,
        cx: &Context,
        cs: CsId,
        part: (u32, bool),
        all: &[(ChunkId, ReplicaId)],
        unusable: &[ChunkId],
    ) {
        self.health.on_inventory(&cx.state, cs, part, all, unusable);
    }

    pub fn has_frozen_files(&self) -> bool {
        !self.commits.is_empty() || self.early_freeze.is_some()
    }
}

pub(crate) struct EncodingHandler<'a> {
    pub cx: &'a Context,
    pub log: &'a mut RaftLog,
    pub servers: &'a mut ChunkServers,
    pub sessions: &'a Sessions,
    pub leases: &'a mut Leases,
    pub encoding: &'a mut Encoding,
}

impl EncodingHandler<'_> {
    /// Runs the timers, and starts the work that is due.
    pub fn sweep(&mut self, fx: &mut Effects) {
        let state = &self.cx.state;
        let is_unused = state.inodes_with_encoding() == 0 && state.stripes().is_empty();
        if state.feature_level() < ENCODING_LEVEL || is_unused && self.encoding.is_at_rest() {
            return;
        }
        for ended in self.encoding.jobs.tick(self.cx, self.log, self.servers, fx) {
            self.on_ended(ended);
        }
        self.count_stripes();
        self.report_transitions();
        self.find_moves(fx);
        self.find_salvages(fx);
        self.scan(fx);
        self.start_work(fx);
    }

    fn start_work(&mut self, fx: &mut Effects) {
        self.start_repairs(fx);
        self.start_conversions();
        self.start_commits(fx);
    }

    pub fn on_server_message(&mut self, cs: CsId, message: StripeMsg, fx: &mut Effects) {
        match message {
            StripeMsg::Inspected { id, replicas } => self.on_inspected(cs, id, replicas),
            // A server that was frozen may carry out an order after its job was given up and cleaned up.
            StripeMsg::Building { epoch, chunk, member, progress: BuildProgress::Done(_) }
                if member.cs == cs && self.encoding.jobs.get(epoch).is_none() =>
            {
                if self.cx.state.replica_on(cs, chunk) != Some(member.replica()) {
                    let discard = EncodingChange::Discard { chunk, members: vec![member] };
                    self.log.propose(self.cx, &Command::Encoding(discard), OnApply::Nothing);
                }
            }
            StripeMsg::Building { epoch, member, progress, .. } if member.cs == cs => {
                let ended = self.encoding.jobs.on_progress(self.cx, self.log, epoch, member, progress, fx);
                ended.into_iter().for_each(|ended| self.on_ended(ended));
            }
            StripeMsg::Damaged(stripes) => return self.encoding.health.on_damaged(&self.cx.state, cs, &stripes),
            _ => return,
        }
        self.start_work(fx);
    }

    /// Handles the outcome of a job's command.
    pub fn on_applied(&mut self, job: LeaseEpoch, outcome: Outcome, fx: &mut Effects) {
        if let Some(ended) = self.encoding.jobs.on_applied(self.cx, self.log, job, &outcome, fx) {
            self.on_ended(ended);
            self.start_work(fx);
        }
    }

    fn on_ended(&mut self, Ended { job, result }: Ended) {
        match job.conversion() {
            Some(_) => self.on_conversion_ended(&job, result),
            None => self.on_rebuild_ended(&job, result),
        }
    }
}

impl Encoding {
    fn is_at_rest(&self) -> bool {
        self.jobs.is_empty() && self.requests.is_empty() && self.census.is_clear() && self.problems.is_empty()
    }
}
