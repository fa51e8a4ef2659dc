//! Reads native snapshots, for applications and for the clones that inherit from them. A snapshot never changes, so this needs
//! no lease, and what it has learned stays valid. Neither does a stripe, so a file's own stripes are read in the same way.
//!
//! A *job* is split into *parts* that each concern one snapshot. A part waits for the snapshot's chunk map and bitmaps, and then
//! becomes requests to chunk servers, and further parts for the snapshot's own base.

mod confirmations;
mod hidden;
mod job;
mod layers;
mod requests;
mod resolve;

pub(crate) use job::{Goal, JobResult, Output, Owner};

use crate::bitmap::Runs;
use crate::calls::{CallPurpose, Calls, Outcome};
use crate::chunks::CurrentStripe;
use crate::env::Env;
use crate::op::{ClientError, to_client_error};
use crate::servers::ChunkServers;
use host::node::Effects;
use job::Job;
use layers::{Layers, Missing};
use marks::coverage_point;
use requests::{Answer, Requests, Use};
use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, VecDeque};
use types::{CsId, InodeId};
use wire::file_snapshots::{Query, Reply, SnapshotId};
use wire::names::{MetaError, MetaOp, MetaOutcome};
use wire::versions::VersionMsg;
use wire::volume::is_internal_snapshot;

/// The most parts that are resolved before the client turns to other work.
const PARTS_PER_TURN: usize = 1024;

/// What to read.
#[derive(Debug)]
pub(crate) struct Order {
    pub owner: Owner,
    pub goal: Goal,
    pub source: SnapshotId,
    /// Whole blocks of the file.
    pub runs: Runs,
    /// Everything from this offset on counts as a hole.
    pub limit: u64,
    pub stripe: Option<CurrentStripe>,
}

#[derive(Debug)]
struct Part {
    job: u64,
    source: SnapshotId,
    runs: Runs,
    limit: u64,
}

#[derive(Debug, Default)]
pub(crate) struct SnapshotReads {
    jobs: BTreeMap<u64, Job>,
    ready: VecDeque<Part>,
    /// An entry exists while its information is being fetched.
    waiting: BTreeMap<Missing, Vec<Part>>,
    layers: Layers,
    requests: Requests,
    finished: Vec<(Owner, JobResult)>,
    pub unconfirmed: confirmations::Unconfirmed,
}

impl SnapshotReads {
    pub fn is_idle(&self) -> bool {
        self.jobs.is_empty() && self.requests.is_empty()
    }

    /// Whether [`SnapshotReader::advance`] has something to do.
    pub fn has_work(&self) -> bool {
        !self.ready.is_empty() && self.requests.has_capacity() || !self.finished.is_empty()
    }

    pub fn start(&mut self, Order { owner, goal, source, runs, limit, stripe }: Order, env: &mut Env) {
        stripe.into_iter().for_each(|stripe| self.layers.set_current_stripe(source, stripe, env.now()));
        if source.id == SnapshotId::CURRENT {
            self.layers.forget(source);
        }
        let job = env.allocate_id();
        self.jobs.insert(job, Job::new(owner, goal, source, &runs));
        self.ready.push_back(Part { job, source, runs, limit });
    }

    pub fn take_finished(&mut self) -> Vec<(Owner, JobResult)> {
        std::mem::take(&mut self.finished)
    }

    fn end_part(&mut self, job: u64) {
        if self.jobs.get_mut(&job).is_some_and(Job::end_part) {
            self.finished.extend(self.jobs.remove(&job).map(Job::finish));
        }
    }

    fn fail(&mut self, job: u64, error: ClientError) {
        self.finished.extend(self.jobs.remove(&job).map(|job| (job.owner, Err(error))));
    }

    /// Continues or fails the parts that have waited for something.
    fn release(&mut self, missing: Missing, result: Result<(), ClientError>) {
        for part in self.waiting.remove(&missing).unwrap_or_default() {
            match result {
                Ok(()) => self.ready.push_front(part),
                Err(error) => self.fail(part.job, error),
            }
        }
    }
}

pub(crate) struct SnapshotReader<'a> {
    pub reads: &'a mut SnapshotReads,
    pub servers: &'a ChunkServers,
    pub calls: &'a mut Calls,
    pub env: &'a mut Env,
}

impl SnapshotReader<'_> {
    pub fn advance(&mut self, fx: &mut Effects) {
        for _ in 0..PARTS_PER_TURN {
            let Some(part) = self.reads.requests.has_capacity().then(|| self.reads.ready.pop_front()).flatten() else {
                break;
            };
            self.resolve(part, fx);
        }
    }

    fn request_map(&mut self, snapshot: SnapshotId, first: u32) {
        let query = MetaOp::Snapshots(Box::new(Query::Map { snapshot, first }));
        self.calls.call(CallPurpose::SnapshotMap(snapshot, first), query);
    }

    fn request_listing(&mut self, ino: InodeId, job: u64) {
        self.calls.call(CallPurpose::SnapshotListing(ino, job), MetaOp::Snapshots(Box::new(Query::List { ino })));
    }

    /// Resolves [`Goal::SharedWithCounted`]. Without a listing, the newest snapshot is taken to count.
    pub fn on_listing(&mut self, ino: InodeId, id: u64, outcome: Outcome) {
        let listing = match outcome {
            Err(MetaError::SessionGone) => return self.request_listing(ino, id),
            Ok(MetaOutcome::Snapshots(reply)) => match *reply {
                Reply::List(listing) => Some(listing),
                _ => None,
            },
            _ => None,
        };
        if let Some(job) = self.reads.jobs.get_mut(&id)
            && let Goal::SharedWithCounted { newest } = job.goal
        {
            let counted = listing.map_or(Some(newest), |listing| {
                let mut all = listing.snapshots.iter().map(|listed| &listed.snapshot);
                all.rfind(|own| own.id <= newest && !is_internal_snapshot(&own.name)).map(|own| own.id)
            });
            job.goal = Goal::Shared { snapshot: counted.unwrap_or(newest) };
            if counted.is_none() {
                self.reads.end_part(id);
            }
        }
        self.reads.release(Missing::Listing(ino, id), Ok(()));
    }

    pub fn on_map(&mut self, snapshot: SnapshotId, first: u32, outcome: Outcome) {
        let result = match outcome {
            Ok(MetaOutcome::Snapshots(reply)) => match *reply {
                Reply::Map(map) => Ok((map, Vec::new())),
                Reply::MapWithStripes(map, stripes) => Ok((map, stripes)),
                _ => Err(MetaError::Invalid),
            },
            other => Err(other.err().unwrap_or(MetaError::Invalid)),
        };
        let result = match result {
            Err(MetaError::SessionGone) => return self.request_map(snapshot, first),
            Err(MetaError::NotFound) => Err(ClientError::SnapshotDeleted),
            Err(error) => Err(to_client_error(error)),
            Ok((map, stripes)) => {
                self.reads.layers.install(snapshot, first, map, stripes, self.env.now());
                Ok(())
            }
        };
        self.reads.release(Missing::Map(snapshot, first), result);
        if let Err(error) = result {
            self.reads.layers.forget(snapshot);
            return self.reads.requests.cancel(snapshot).into_iter().for_each(|used| self.deliver(used, Err(error)));
        }
        for (used, is_lost) in self.reads.requests.cancel_outdated(snapshot, &self.reads.layers) {
            match used {
                _ if is_lost => self.deliver(used, Err(ClientError::DataLost)),
                Use::Bitmap(bitmap) => self.reads.release(Missing::Bitmap(bitmap), Ok(())),
                // The new stripe counts these blocks itself, and a write under the same lease has no use for them.
                Use::Hidden { job, .. } => self.reads.end_part(job),
                Use::Part { job, runs, limit, .. } => {
                    coverage_point!("client.snapshot-converted");
                    self.reads.ready.push_front(Part { job, source: snapshot, runs, limit });
                }
            }
        }
    }

    pub fn on_message(&mut self, cs: CsId, message: VersionMsg, fx: &mut Effects) {
        let SnapshotReads { requests, layers, .. } = &mut *self.reads;
        if let Some((used, result)) = requests.on_reply(cs, message, layers, self.servers, self.env.now(), fx) {
            self.deliver(used, result);
        }
    }

    /// Handles data that was read from a member's disk in place of sending query `id`, and has passed its checksums.
    pub fn on_direct_data(&mut self, id: u64, data: bytes::Bytes) {
        if let Some((used, result)) = self.reads.requests.finish(id, Ok(requests::Answer::Data(data))) {
            self.deliver(used, result);
        }
    }

    pub fn on_server_reset(&mut self, cs: CsId, fx: &mut Effects) {
        self.reads.requests.on_server_reset(cs, &mut self.reads.layers, self.servers, self.env.now(), fx);
    }

    pub fn tick(&mut self, fx: &mut Effects) {
        let SnapshotReads { jobs, requests, layers, .. } = &mut *self.reads;
        requests.retain(|used| used.job().is_none_or(|job| jobs.contains_key(&job)));
        for (snapshot, first) in requests.tick(layers, self.servers, self.env.now(), fx) {
            if let Entry::Vacant(entry) = self.reads.waiting.entry(Missing::Map(snapshot, first)) {
                entry.insert(Vec::new());
                self.request_map(snapshot, first);
            }
        }
        if self.reads.is_idle() {
            self.reads.layers.expire(self.env.now());
        }
    }

    fn deliver(&mut self, used: Use, result: Result<Answer, ClientError>) {
        match (used, result) {
            (Use::Bitmap(bitmap), result) => {
                let result = result.map(|answer| self.reads.layers.set_bitmap(bitmap, &answer));
                self.reads.release(Missing::Bitmap(bitmap), result);
            }
            // Writes name a deleted snapshot until it has been trimmed.
            (Use::Hidden { job, .. }, Err(ClientError::SnapshotDeleted)) => self.reads.end_part(job),
            (Use::Part { job, .. } | Use::Hidden { job, .. }, Err(error)) => self.reads.fail(job, error),
            (Use::Hidden { job, origin, runs, snapshot, fact }, Ok(answer)) => {
                self.reads.jobs.entry(job).and_modify(|job| job.add_hidden(answer, origin, &runs, snapshot, fact));
                self.reads.end_part(job);
            }
            (Use::Part { job, origin, runs, limit }, Ok(answer)) => {
                self.reads.jobs.entry(job).and_modify(|job| job.add(answer, origin, &runs, limit));
                self.reads.end_part(job);
            }
        }
    }
}
