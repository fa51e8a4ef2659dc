//! Starts the jobs that encode and decode chunks, and handles their ends.

use super::EncodingHandler;
use super::health::{readable_servers, server_faults, spare};
use super::jobs::{Conversion, Failure, Job, Kind, Phase};
use super::salvage::taking_part;
use super::scan::{Candidate, Goal, goal};
use crate::bases::old_clients;
use marks::coverage_point;
use types::{ChunkId, InodeId, Nanos, Seq};
use wire::stripes::Source;

/// The least and the most conversions that are being built. In between, there is one for every six servers.
const CONVERSIONS: (usize, usize) = (2, 16);
/// The most that wait for their commit.
const BUILT_MAX: usize = 256;
/// A writer learns of a power loss with its next lease, from a row that the conversion removes.
const LOSS_RETENTION: Nanos = Nanos::from_secs(600);

pub(super) enum Obstacle {
    /// The conversion can start once the running conversions have freed space.
    Space,
    /// The cluster is too full for this chunk, but perhaps not for the file's other chunks.
    Full(String),
    /// The chunk needs no conversion, or has one.
    Outdated,
    /// The cause should soon go away.
    Passing(&'static str),
    /// The cause needs an operator.
    Lasting(String),
}

impl EncodingHandler<'_> {
    pub(super) fn start_conversions(&mut self) {
        let most = (self.servers.len() / 6).clamp(CONVERSIONS.0, CONVERSIONS.1);
        loop {
            let all = || self.encoding.jobs.conversions();
            let building = all().filter(|job| matches!(job.phase, Phase::Reserving | Phase::Building)).count();
            let is_awaited = self.encoding.scan.candidates.front().is_some_and(|next| self.encoding.is_awaited(next));
            let has_capacity = is_awaited || building < most && all().count() < BUILT_MAX;
            let Some(candidate) = self.encoding.scan.candidates.pop_front_if(|_| has_capacity) else { return };
            match self.plan_conversion(&candidate) {
                Ok(job) => {
                    let source = candidate.source.map(|(member, incarnation)| (member.cs, incarnation));
                    self.encoding.jobs.start(self.cx, self.log, self.servers, job, source);
                }
                Err(Obstacle::Space) => {
                    self.encoding.commits.hurry();
                    return self.encoding.scan.candidates.push_front(candidate);
                }
                Err(Obstacle::Outdated) => {}
                Err(Obstacle::Passing(reason)) => self.skip(&candidate, reason),
                Err(Obstacle::Lasting(reason) | Obstacle::Full(reason)) if candidate.goal == Goal::Salvage => {
                    self.skip(&candidate, &reason)
                }
                Err(Obstacle::Full(reason)) => self.report_problem(candidate.place.ino, reason),
                Err(Obstacle::Lasting(reason)) => {
                    let ino = candidate.place.ino;
                    self.encoding.scan.candidates.retain(|other| other.place.ino != ino || other.is_requested());
                    self.report_problem(ino, reason);
                }
            }
        }
    }

    /// Returns the description of a client that reads from the file, and could not read it once it is encoded.
    pub(super) fn old_client(&self, ino: InodeId) -> Option<&str> {
        old_clients::find_reader(self.cx, self.sessions, self.leases, ino).map(|old| self.sessions.description(old))
    }

    fn plan_conversion(&mut self, candidate: &Candidate) -> Result<Job, Obstacle> {
        let (cx, &Candidate { place, inspection, .. }) = (self.cx, candidate);
        let (ino, index) = (place.ino, place.index);
        let file = cx.state.inode(ino).ok_or(Obstacle::Outdated)?;
        let is_salvage = candidate.goal == Goal::Salvage;
        if self.encoding.jobs.conversions().any(|job| (job.ino, job.index) == (ino, index)) {
            return Err(Obstacle::Outdated);
        } else if cx.state.place(ino, index) != place || !is_salvage && goal(cx, &file, place) != Some(candidate.goal) {
            return Err(Obstacle::Passing("it has changed meanwhile"));
        } else if let Some(client) = self.old_client(ino).filter(|_| matches!(candidate.goal, Goal::Stripe(_))) {
            return Err(Obstacle::Lasting(format!("{client} uses it with an older release; upgrade that client")));
        }
        place.chunk.map_or(Ok(()), |(chunk, _)| self.check_chunk(ino, chunk, is_salvage))?;
        let (old, snapshotted) =
            (place.stripe.and_then(|stripe| cx.state.stripe(stripe)), cx.state.file_snapshots().get(ino));
        let stripe = match place.stripe.zip(old.as_ref()) {
            Some((id, record)) => {
                let faults = self.encoding.health.of(&server_faults(cx, self.servers), id, record);
                let is_awaited = faults.iter().flatten().any(|fault| !fault.is_readable() && !fault.is_gone());
                match (spare(record, &faults), is_salvage) {
                    (None, false) => return Err(Obstacle::Passing("too few of its shards are available")),
                    (None, true) if is_awaited => {
                        return Err(Obstacle::Passing("a server with one of its shards is down"));
                    }
                    (Some(_), true) => return Err(Obstacle::Outdated),
                    _ => {}
                }
                Some(wire::stripes::StripeLocation {
                    servers: readable_servers(record, &faults),
                    ..record.location(id)
                })
            }
            None => None,
        };
        // A chunk without records may have no replicas.
        let is_written = inspection.last > Seq(0);
        let source = Source {
            chunk_log2: file.layout.chunk_log2,
            chunk: place
                .chunk
                .zip(candidate.source)
                .filter(|_| is_written)
                .map(|((chunk, _), (member, _))| (chunk, member)),
            stripe: stripe.filter(|_| cx.rules.overlays_are_merged || !is_written),
            snapshots: cx.state.readable_snapshot_ids(ino),
            highest: snapshotted.map_or(0, |file| file.highest),
            is_clone: cx.state.is_clone(ino),
        };
        let write = old.as_ref().filter(|_| !is_written).map_or(inspection.write, |old| old.write);
        let servers = self.choose_builders(candidate, &file.layout, old.as_ref())?;
        let conversion =
            Conversion { place, source, inspection, trim_round: snapshotted.map_or(0, |file| file.trim_round) };
        let (kind, chunk) = match (candidate.goal, old) {
            (Goal::Stripe(scheme), _) => (Kind::Encode(conversion, scheme), ChunkId::NONE),
            (Goal::Replicas | Goal::Salvage, Some(old)) => (Kind::Decode(conversion, old.origin), old.origin.chunk),
            (Goal::Replicas | Goal::Salvage, None) => return Err(Obstacle::Outdated),
        };
        Ok(Job::new(self.leases.mint(), (ino, index), kind, chunk, write, &servers))
    }

    fn check_chunk(&self, ino: InodeId, chunk: ChunkId, is_salvage: bool) -> Result<(), Obstacle> {
        let (cx, record) = (self.cx, self.cx.state.chunk(chunk).ok_or(Obstacle::Outdated)?);
        let is_recent = |time: i64| cx.wall_time().abs_diff(time) < LOSS_RETENTION.0;
        if cx.state.lost_chunks().contains(&chunk) {
            Err(Obstacle::Passing("one of its chunks is lost"))
        } else if record.view.joiner.is_some()
            || !taking_part(cx, self.servers, chunk, is_salvage)
                .iter()
                .all(|member| self.servers.is_running(cx, member.cs))
        {
            Err(Obstacle::Passing("one of its replicas is down or being copied"))
        } else if cx.state.losses(ino).any(|loss| loss.chunk == chunk && is_recent(loss.time)) {
            Err(Obstacle::Passing("it may have lost writes in a power failure during the last ten minutes"))
        } else {
            Ok(())
        }
    }

    pub(super) fn on_conversion_ended(&mut self, job: &Job, result: Result<(), Failure>) {
        self.end_commit(job);
        self.encoding.last_conversion_at = Some(self.cx.now);
        self.servers.set_redundant(self.cx.now, job.chunk, result.is_err());
        if job.is_salvage() {
            self.encoding.salvages.on_ended(self.cx.now, job, &result);
        }
        match (result, &job.kind) {
            (Ok(()), Kind::Encode(conversion, _) | Kind::Decode(conversion, _)) => {
                let replaced =
                    conversion.place.chunk.map(|(chunk, _)| chunk).into_iter().chain(conversion.place.stripe);
                replaced.for_each(|chunk| self.servers.set_redundant(self.cx.now, chunk, true));
                if let Some((chunk, _)) = conversion.place.chunk {
                    self.leases.forget_last_record(job.ino, chunk);
                    self.servers.forget_chunk(chunk);
                }
                match job.kind {
                    Kind::Decode(_, origin) => {
                        coverage_point!("encoding.decoded");
                        self.servers.forget_chunk(origin.chunk);
                        self.leases.set_last_record(job.ino, origin.chunk, origin.last.max(Seq(1)));
                    }
                    _ if conversion.place.stripe.is_some() => coverage_point!("encoding.encoded-again"),
                    _ => coverage_point!("encoding.encoded"),
                }
                self.encoding.problems.clear(job.ino);
            }
            (Ok(()), Kind::Rebuild { .. }) => {}
            (Err(Failure::Overtaken), _) => {
                self.encoding.requests.on_problem(job.ino, "some of its chunks were being written");
                self.rescan_within(Nanos::from_secs(5));
            }
            (Err(Failure::Other(problem)), _) => self.report_problem(job.ino, problem.to_string()),
        }
    }
}
