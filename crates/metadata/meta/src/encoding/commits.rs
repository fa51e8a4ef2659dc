//! Commits a file's finished conversions together, while the file has no lease holders.
//!
//! The chunks were read without a lease. All their members now promise a higher epoch and report their position. If that is
//! still the one from before the reading, no record has come in between, and none can come later.

use super::EncodingHandler;
use super::jobs::{Conversion, Failure, Job, Kind, Phase};
use super::salvage::taking_part;
use host::node::Effects;
use marks::coverage_point;
use std::collections::{BTreeMap, BTreeSet};
use types::{CsId, InodeId, LeaseEpoch, Nanos, NodeId, Seq};
use wire::versions::{Unsettled, VersionMsg};

/// Each commit pauses the file's users, so a conversion waits this long for others of the same file.
const BATCH_TIME: Nanos = Nanos::from_secs(5);
const BATCH_MAX: usize = 64;
/// The longest that the users are paused.
const FREEZE_MAX: Nanos = Nanos::from_secs(1);
const RESEND_INTERVAL: Nanos = Nanos::from_millis(200);

pub(super) const LEASE_NOT_RETURNED: &str = "a client did not return its lease in time";

type Position = (LeaseEpoch, Seq);

struct Settling {
    epoch: LeaseEpoch,
    /// The servers that have not replied, each with its replicas and their jobs.
    awaited: BTreeMap<CsId, Vec<(Unsettled, LeaseEpoch)>>,
    positions: Vec<(LeaseEpoch, CsId, Option<Position>)>,
    sent_at: Option<Nanos>,
}

struct Commit {
    jobs: BTreeSet<LeaseEpoch>,
    /// `None` once the jobs have been proposed.
    until: Option<Nanos>,
    settling: Option<Settling>,
    /// What it has last waited for.
    obstacle: &'static str,
}

#[derive(Default)]
pub(super) struct Commits {
    files: BTreeMap<InodeId, Commit>,
    /// Further conversions need the space that the finished ones will free.
    is_hurried: bool,
}

impl Commits {
    pub fn is_empty(&self) -> bool {
        self.files.is_empty()
    }

    pub fn hurry(&mut self) {
        self.is_hurried = true;
    }
}

impl EncodingHandler<'_> {
    /// Freezes the files whose conversions are due.
    pub(super) fn start_commits(&mut self, fx: &mut Effects) {
        let (cx, super::Encoding { jobs, scan, commits, early_freeze, .. }) = (self.cx, &mut *self.encoding);
        let (is_hurried, mut built) =
            (std::mem::take(&mut commits.is_hurried), BTreeMap::<InodeId, Vec<(LeaseEpoch, Nanos)>>::new());
        for job in jobs.conversions() {
            if let Phase::Built(since) = job.phase {
                built.entry(job.ino).or_default().push((job.epoch, since));
            }
        }
        for (ino, built) in built {
            let has_more = jobs.conversions().filter(|job| job.ino == ino).count() > built.len()
                || scan.pending().any(|candidate| candidate.place.ino == ino);
            let is_old = built.iter().any(|(_, since)| cx.now.since(*since) >= BATCH_TIME);
            let is_due = is_hurried || is_old || !has_more || built.len() >= BATCH_MAX || !self.leases.has_holders(ino);
            let has_built =
                |place| built.iter().filter_map(|(job, _)| jobs.get(*job)).any(|job| (job.ino, job.index) == place);
            let is_taken_over = early_freeze.take_if(|freeze| has_built(freeze.place)).is_some();
            if is_taken_over || is_due && !self.leases.is_frozen(ino) {
                self.leases.freeze(cx, self.sessions, ino, fx);
                let (jobs, until) = (built.into_iter().map(|(job, _)| job).collect(), Some(cx.now + FREEZE_MAX));
                commits.files.insert(ino, Commit { jobs, until, settling: None, obstacle: "" });
            }
        }
    }

    /// Gives up the commits that have taken too long. Returns the files of those that have yet to be proposed.
    pub fn poll_commits(&mut self) -> Vec<InodeId> {
        let (now, files) = (self.cx.now, &self.encoding.commits.files);
        let late = files.values().filter(|commit| commit.until.is_some_and(|until| until <= now));
        for (job, obstacle) in
            Vec::from_iter(late.flat_map(|commit| commit.jobs.iter().map(|job| (*job, commit.obstacle))))
        {
            self.abandon(job, Failure::Other(obstacle.into()));
        }
        self.encoding.commits.files.iter().filter(|(_, commit)| commit.until.is_some()).map(|(ino, _)| *ino).collect()
    }

    fn abandon(&mut self, job: LeaseEpoch, failure: Failure) {
        if let Some(ended) = self.encoding.jobs.fail(self.cx, self.log, job, failure) {
            self.on_ended(ended);
        }
    }

    /// Thaws a file once the last job of its commit has ended.
    pub(super) fn end_commit(&mut self, job: &Job) {
        let files = &mut self.encoding.commits.files;
        if files.get_mut(&job.ino).is_some_and(|commit| commit.jobs.remove(&job.epoch) && commit.jobs.is_empty()) {
            files.remove(&job.ino);
            self.leases.thaw(job.ino);
        }
    }

    /// Continues the commit of a frozen file. `obstacle` says what keeps the file from being granted to a reader.
    pub fn advance_commit(&mut self, ino: InodeId, obstacle: Option<&'static str>, fx: &mut Effects) {
        let cx = self.cx;
        // The deleted replicas will forget their fences, so a former holder must know that it has lost its lease.
        let unaware = (!self.leases.is_unheld(ino)).then_some(LEASE_NOT_RETURNED);
        let Some(commit) = self.encoding.commits.files.get_mut(&ino) else { return };
        if let Some(obstacle) = obstacle.or(unaware).filter(|_| cx.rules.conversions_wait_for_holders) {
            (commit.obstacle, commit.settling) = (obstacle, None);
            return;
        }
        let settling = commit.settling.get_or_insert_with(|| {
            let mut awaited = BTreeMap::<CsId, Vec<_>>::new();
            for job in commit.jobs.iter().filter_map(|job| self.encoding.jobs.get(*job)) {
                let Some((chunk, ver)) = job.conversion().and_then(|conversion| conversion.place.chunk) else {
                    continue;
                };
                // A changed view fails the conversion anyway, and the promise would fence the join that has changed it.
                let unchanged = cx.state.chunk(chunk).filter(|record| record.view.ver == ver);
                for member in unchanged.iter().flat_map(|_| taking_part(cx, self.servers, chunk, job.is_salvage())) {
                    let replica = Unsettled { chunk, replica: member.replica(), needs_promise: true };
                    awaited.entry(member.cs).or_default().push((replica, job.epoch));
                }
            }
            Settling { epoch: self.leases.mint(), awaited, positions: Vec::new(), sent_at: None }
        });
        if !settling.awaited.is_empty() {
            commit.obstacle = "a chunk server did not flush its replicas in time";
            if settling.sent_at.is_none_or(|sent_at| cx.now.since(sent_at) >= RESEND_INTERVAL) {
                settling.sent_at = Some(cx.now);
                for (cs, replicas) in &settling.awaited {
                    let replicas = replicas.iter().map(|(replica, _)| *replica).collect();
                    fx.send.push((NodeId::Cs(*cs), VersionMsg::Settle { epoch: settling.epoch, replicas }.into()));
                }
            }
            return;
        }
        let (positions, jobs) = (std::mem::take(&mut settling.positions), commit.jobs.clone());
        commit.until = None;
        for job in jobs {
            match self.verify(job, &positions) {
                Ok(()) => self.encoding.jobs.commit(cx, self.log, job),
                Err(failure) => self.abandon(job, failure),
            }
        }
    }

    pub fn on_settled(&mut self, cs: CsId, epoch: LeaseEpoch, positions: &[Option<Position>]) {
        let mut all = self.encoding.commits.files.values_mut().filter_map(|commit| commit.settling.as_mut());
        let Some(settling) = all.find(|settling| settling.epoch == epoch) else { return };
        let replicas = settling.awaited.remove(&cs).unwrap_or_default();
        let position = |number: usize| positions.get(number).copied().flatten();
        settling
            .positions
            .extend(replicas.into_iter().enumerate().map(|(number, (_, job))| (job, cs, position(number))));
    }

    /// Checks that what a job has built is what the file has now.
    fn verify(&mut self, epoch: LeaseEpoch, positions: &[(LeaseEpoch, CsId, Option<Position>)]) -> Result<(), Failure> {
        let cx = self.cx;
        self.encoding.jobs.check(cx, self.servers, epoch)?;
        let job = self.encoding.jobs.get(epoch).ok_or(Failure::Overtaken)?;
        let Conversion { place, source, inspection, trim_round } = job.conversion().ok_or(Failure::Overtaken)?;
        // The new replicas would miss the record of a snapshot's deletion.
        let was_trimmed = cx.state.file_snapshots().get(job.ino).is_some_and(|file| file.trim_round != *trim_round);
        let wanted = cx.state.inode(job.ino).and_then(|file| file.layout.encoding()).map(|encoding| encoding.scheme);
        match job.kind {
            _ if source.is_salvage() && source.stripe.iter().any(|stripe| self.has_shard_returned(stripe)) => {
                return Err(Failure::Overtaken);
            }
            Kind::Encode(_, scheme) if wanted == Some(scheme) && self.old_client(job.ino).is_none() => {}
            Kind::Decode(..) if (wanted.is_none() || source.is_salvage()) && !was_trimmed => {}
            _ => return Err(Failure::Overtaken),
        }
        let Some((chunk, _)) = place.chunk.filter(|_| cx.rules.conversions_compare_positions) else { return Ok(()) };
        let expected = (inspection.write.epoch, inspection.last);
        let own = || positions.iter().filter(|(job, ..)| *job == epoch).map(|(_, cs, position)| (*cs, *position));
        let is_read = |cs| source.chunk.is_some_and(|(_, member)| member.cs == cs);
        let has_moved = |(cs, position): (CsId, Option<Position>)| match position {
            Some(position) => position.1 != expected.1 || is_read(cs) && position != expected,
            None => true,
        };
        let is_known = self.leases.last_record(job.ino, chunk) == Some(expected.1);
        let differ = own().zip(own().skip(1)).any(|((_, one), (_, other))| one != other);
        if differ && !is_known {
            // A takeover makes them agree for the next attempt.
            self.leases.mark_suspect(cx, chunk);
        } else if !own().any(has_moved) {
            return Ok(());
        }
        coverage_point!("encoding.written-meanwhile");
        Err(Failure::Overtaken)
    }
}
