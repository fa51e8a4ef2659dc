//! Rebuilds the shards that are missing, corrupt or on a server that is leaving, the stripes with the fewest to spare first.

use super::EncodingHandler;
use super::health::{Fault, server_faults, spare};
use super::jobs::{Failure, Job, Kind};
use crate::servers::Priority;
use crate::servers::shard_targets::{Needed, Targets};
use host::node::Effects;
use meta_state::StripeRecord;
use std::collections::{BTreeMap, BTreeSet};
use types::{BLOCK, ChunkId, CsId, Nanos};
use wire::jobs::Job as JobName;

/// The most stripes that are queued. The next count finds the others.
const QUEUE_MAX: usize = 4096;
/// The least and the most rebuilds at a time. In between, there is one for every two servers.
const REBUILDS: (usize, usize) = (4, 256);
/// The pause after a stripe's rebuild has failed.
const RETRY_DELAY: Nanos = Nanos::from_secs(2);
/// For this long after that, another server is preferred to the shard's own.
const FAILURE_MEMORY: Nanos = Nanos::from_secs(60);

#[derive(Default)]
pub(super) struct Repairs {
    /// With the number of spare shards.
    queue: BTreeSet<(usize, ChunkId)>,
    /// When the last rebuild of each has failed.
    failures: BTreeMap<ChunkId, Nanos>,
}

impl Repairs {
    pub fn add(&mut self, spare: usize, stripe: ChunkId) {
        self.queue.insert((spare, stripe));
        if self.queue.len() > QUEUE_MAX {
            self.queue.pop_last();
        }
    }

    pub fn is_empty(&self) -> bool {
        self.queue.is_empty()
    }
}

pub(super) fn shard_bytes(record: &StripeRecord) -> u64 {
    u64::from(record.built.stored_blocks) * u64::from(BLOCK) / record.shards.len() as u64
}

impl EncodingHandler<'_> {
    /// Returns the shard to rebuild first, and its server.
    pub(super) fn plan_rebuild(
        &self,
        targets: &Targets,
        stripe: ChunkId,
        record: &StripeRecord,
        faults: &[Option<Fault>],
    ) -> Option<(usize, CsId)> {
        let priority = if spare(record, faults)? == 0 { Priority::BelowMinimum } else { Priority::Background };
        let needed = Needed { bytes: shard_bytes(record), priority: Some(priority) };
        let (all, has_failed) =
            (Vec::from_iter(record.servers()), self.encoding.repairs.failures.contains_key(&stripe));
        let mut faulty =
            Vec::from_iter(faults.iter().enumerate().filter_map(|(shard, fault)| Some(((*fault)?, shard))));
        faulty.sort_unstable();
        faulty.into_iter().filter(|(fault, _)| fault.needs_rebuild()).find_map(|(fault, shard)| {
            let own = Some(all[shard]).filter(|cs| match fault {
                Fault::Damaged => !self.servers.is_leaving(*cs),
                Fault::Missing => targets.accepts(*cs, Needed { priority: None, ..needed }),
                _ => false,
            });
            let others = [&all[..shard], &all[shard + 1..]].concat();
            let among = |targets: &Targets| Some(targets.choose(1, &others, &all, needed, self.log.seed(stripe))?[0]);
            let elsewhere = || among(targets).or_else(|| among(&targets.fallback()?));
            Some((shard, if has_failed { elsewhere().or(own) } else { own.or_else(elsewhere) }?))
        })
    }

    pub(super) fn may_rebuild(&self, share: usize) -> bool {
        let running = self.encoding.jobs.iter().filter(|job| job.conversion().is_none()).count();
        running < (self.servers.len() / 2).clamp(REBUILDS.0, REBUILDS.1) / share
    }

    pub(super) fn start_repairs(&mut self, fx: &mut Effects) {
        let cx = self.cx;
        self.encoding.repairs.failures.retain(|_, at| cx.now.since(*at) < FAILURE_MEMORY);
        let mut servers = None;
        while self.may_rebuild(1)
            && let Some((_, stripe)) = self.encoding.repairs.queue.pop_first()
        {
            let is_resting =
                self.encoding.repairs.failures.get(&stripe).is_some_and(|at| cx.now.since(*at) < RETRY_DELAY);
            let Some(record) = cx.state.stripe(stripe).filter(|_| !is_resting && !self.encoding.is_building(stripe))
            else {
                continue;
            };
            let faults = self.encoding.health.of(
                servers.get_or_insert_with(|| server_faults(cx, self.servers)),
                stripe,
                &record,
            );
            let Some((shard, to)) =
                self.plan_rebuild(&Targets::of(self.cx, self.servers, &record), stripe, &record, &faults)
            else {
                continue;
            };
            let is_move = self.servers.is_leaving(record.shards[shard].cs);
            if !cx.is_paused(if is_move { cx.job_for(record.shards[shard].cs) } else { JobName::Replicate }) {
                self.start_rebuild(stripe, &record, &faults, (shard, to), fx);
            }
        }
    }

    pub(super) fn start_rebuild(
        &mut self,
        stripe: ChunkId,
        record: &StripeRecord,
        faults: &[Option<Fault>],
        (shard, to): (usize, CsId),
        fx: &mut Effects,
    ) {
        // A block is given up only if all of these have been read, so they include the servers that may return.
        let servers = record
            .servers()
            .zip(faults)
            .map(|(cs, fault)| if fault.is_some_and(Fault::is_gone) { CsId::NONE } else { cs });
        let (old, servers) = (record.shards[shard], servers.collect());
        let kind = Kind::Rebuild { shard, old, servers };
        let job = Job::new(self.leases.mint(), (record.ino, record.index), kind, stripe, record.write, &[to]);
        match old.cs == to {
            true => self.encoding.jobs.start_in_place(self.cx, self.servers, job, fx),
            false => self.encoding.jobs.start(self.cx, self.log, self.servers, job, None),
        }
    }

    pub(super) fn on_rebuild_ended(&mut self, job: &Job, result: Result<(), Failure>) {
        let (stripe, encoding) = (job.chunk, &mut *self.encoding);
        match result {
            Ok(()) => {
                encoding.health.clear(stripe, job.members[0].cs);
                if encoding.repairs.failures.remove(&stripe).is_some() {
                    encoding.problems.clear(job.ino);
                }
                // It may lack another shard.
                encoding.repairs.add(usize::MAX, stripe);
            }
            Err(Failure::Overtaken) => {}
            Err(Failure::Other(reason)) => {
                encoding.repairs.failures.insert(stripe, self.cx.now);
                self.log.note(format!("failed to rebuild a shard of stripe {stripe}: {reason}"));
                self.report_rebuild_problem(job.ino, format!("a shard cannot be rebuilt: {reason}"));
            }
        }
    }
}
