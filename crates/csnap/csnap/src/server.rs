//! The server of one store. Each call is a job, which is tried in every round until it has an answer.

mod admin;
mod announcements;
mod lookup;
mod parties;
mod relay;
mod space;
mod transfer;

use crate::Rules;
use crate::protocol::{
    Admin, Answer, Call, DATA_MAX, OriginQuery, QueryId, Refusal, Reply, Request, Status, bytes_of, chunks_of,
};
use announcements::Announcements;
use block::Tag;
use csnap_store::{Party, Stall, Stamp, Store};
use parties::Parties;
use relay::Relay;
use space::Space;
use std::collections::VecDeque;
use std::ops::Range;
use transfer::{DataIo, Fetch, Preservation};
use types::Nanos;

/// The interval at which waiting jobs are tried without any other cause.
const TICK: Nanos = Nanos::from_millis(100);
/// Further calls are dropped. Their senders repeat them.
const JOBS_MAX: usize = 8192;
/// The same for the data that the jobs hold or fetch.
const JOB_BYTES_MAX: u64 = 256 << 20;
/// The most entries of deleted snapshots that one round removes.
const RECLAIM_PER_ROUND: usize = 128;

/// What the driver has to do.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Output {
    /// Run a request on the store's device, and pass its result to [`Server::on_result`].
    Io(Tag, block::Request),
    /// Send an answer to a client, but only while this server's lease is valid.
    Answer(u64, Answer),
    /// This writer is silent and holds others up. If it can no longer write, call [`Server::on_fenced`].
    Suspect(Party),
    /// Extend the device to this many bytes, and call [`Server::on_grown`].
    Grow(u64),
    Incident(Incident),
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Incident {
    /// The snapshot with this name was dropped to make space.
    Dropped(String),
    /// Writes have begun to fail for this reason.
    Failing(String),
    /// A part of the store has turned out to be corrupt.
    Corrupt(String),
}

/// Why a job has no reply.
enum Stop {
    Wait,
    Refuse(Refusal),
    Corrupt(String),
}

impl From<Refusal> for Stop {
    fn from(refusal: Refusal) -> Stop {
        Stop::Refuse(refusal)
    }
}

impl From<Stall> for Stop {
    fn from(stall: Stall) -> Stop {
        match stall {
            Stall::Busy => Stop::Wait,
            Stall::Full => Refusal::NoSpace.into(),
            Stall::Corrupt(why) => Stop::Corrupt(why),
        }
    }
}

fn failed(why: impl Into<String>) -> Stop {
    Stop::Refuse(Refusal::Failed(why.into()))
}

type Step = Result<Reply, Stop>;

/// The parts that all kinds of jobs use.
struct Shared {
    store: Store,
    rules: Rules,
    now: Nanos,
    outputs: Vec<Output>,
}

struct Job {
    client: u64,
    id: u64,
    arrived: Nanos,
    bytes: u64,
    request: Request,
    copy: Preservation,
    fetch: Fetch,
    stamp: Option<Stamp>,
}

/// The most data that a job needs in memory. The result of a relayed query counts for the job that waits for it.
fn data_bytes(request: &Request, chunk_size: u32) -> u64 {
    let length = |bytes: Range<u64>| bytes.end.saturating_sub(bytes.start).min(2 * DATA_MAX);
    match request {
        Request::Preserve { chunks, .. } => chunks.iter().flatten().map(|chunk| chunk.len() as u64).sum(),
        Request::Read { bytes, .. } => length(bytes_of(&chunks_of(bytes, chunk_size), chunk_size)),
        Request::Relay(OriginQuery::Read(bytes)) => length(bytes.clone()),
        _ => 0,
    }
}

pub struct Server {
    shared: Shared,
    epoch: u64,
    parties: Parties,
    space: Space,
    data: DataIo,
    announcements: Announcements,
    relay: Relay,
    /// In order of arrival.
    jobs: VecDeque<Job>,
    job_bytes: u64,
    /// Each with the transaction that it waits for, and its client.
    answers: VecDeque<(u64, u64, Answer)>,
    stamps: u64,
    due: Nanos,
}

impl Server {
    /// `epoch` must exceed that of every earlier server of the store, and those must be unable to write or to answer.
    pub fn new(store: Store, epoch: u64, now: Nanos, rules: Rules) -> Server {
        Server {
            parties: Parties::new(store.catalog(), epoch, now),
            shared: Shared { store, rules, now, outputs: Vec::new() },
            epoch,
            space: Space::default(),
            data: DataIo::default(),
            announcements: Announcements::new(epoch),
            relay: Relay::default(),
            jobs: VecDeque::new(),
            job_bytes: 0,
            answers: VecDeque::new(),
            stamps: 0,
            due: now,
        }
    }

    pub fn store(&self) -> &Store {
        &self.shared.store
    }

    pub fn on_call(&mut self, now: Nanos, client: u64, Call { store, id, request }: Call) {
        let is_known = self.jobs.iter().any(|job| (job.client, job.id) == (client, id));
        let bytes = data_bytes(&request, self.store().superblock().chunk_size);
        let has_room = self.jobs.len() < JOBS_MAX && self.job_bytes + bytes <= JOB_BYTES_MAX;
        if store == self.store().superblock().id && !is_known && has_room {
            self.job_bytes += bytes;
            let (copy, fetch) = Default::default();
            self.jobs.push_back(Job { client, id, arrived: now, bytes, request, copy, fetch, stamp: None });
            self.due = now;
        }
    }

    /// After an error the server must exit.
    pub fn on_result(
        &mut self,
        now: Nanos,
        tag: Tag,
        result: Result<block::Reply, block::Error>,
    ) -> Result<(), csnap_store::Error> {
        self.due = now;
        if !DataIo::owns(tag) {
            return self.shared.store.on_result(now, tag, result);
        }
        self.data.finish(tag, result);
        Ok(())
    }

    /// A command that has died must not keep the writers paused. One that is alive starts over.
    pub fn on_disconnected(&mut self, client: u64) {
        self.jobs.retain(|job| job.client != client || job.request != Request::Admin(Admin::Pause));
        self.parties.end_pause_of(client);
        self.due = Nanos::ZERO;
    }

    /// No write of this party can take effect any more.
    pub fn on_fenced(&mut self, party: Party) {
        self.parties.remove(&mut self.shared, party);
        self.due = Nanos::ZERO;
    }

    /// The device now has this size, which is less than was requested if it cannot grow.
    pub fn on_grown(&mut self, now: Nanos, size: u64) {
        self.space.on_grown(&mut self.shared.store, now, size);
        self.due = now;
    }

    /// Starts to write a new stamp. It is durable once [`Store::stamp`] returns it.
    pub fn renew_stamp(&mut self) -> Stamp {
        let old = self.store().stamp();
        self.stamps = self.stamps.max(old.count).saturating_add(1);
        let stamp = Stamp { epoch: self.epoch.max(old.epoch), count: self.stamps };
        self.shared.store.set_stamp(stamp);
        stamp
    }

    /// Returns true once the store needs no recovery. No further calls may be passed in.
    pub fn shut_down(&mut self) -> bool {
        self.space.is_stopping = true;
        self.jobs.clear();
        self.shared.store.settle() && self.data.is_idle()
    }

    pub fn status(&self) -> Status {
        let Shared { store, now, .. } = &self.shared;
        let (catalog, usage) = (store.catalog(), store.usage());
        Status {
            epoch: self.epoch,
            chunk_size: store.superblock().chunk_size,
            origin: store.superblock().origin,
            catalog: catalog.clone(),
            size: usage.size,
            used: usage.used,
            snapshot_bytes: catalog.snapshots.iter().map(|snapshot| store.bytes_of(snapshot.id)).collect(),
            in_use: catalog.live().map(|s| s.id).filter(|id| self.parties.is_in_use(*now, *id)).collect(),
            problem: self.space.problem(store, *now),
        }
    }

    /// When [`Self::advance`] must be called at the latest.
    pub fn deadline(&self) -> Nanos {
        self.due.min(self.store().deadline())
    }

    /// Runs one round.
    pub fn advance(&mut self, now: Nanos) -> Vec<Output> {
        self.shared.now = now;
        self.parties.expire(now);
        self.relay.expire(now);
        let mut has_progress = false;
        for _ in 0..self.jobs.len() {
            let Some(mut job) = self.jobs.pop_front() else { break };
            let result = match self.step(&mut job) {
                Err(Stop::Wait) => {
                    self.jobs.push_back(job);
                    continue;
                }
                Err(Stop::Refuse(refusal)) => Err(refusal),
                Err(Stop::Corrupt(why)) => {
                    self.space.on_corruption(&mut self.shared, &why);
                    Err(Refusal::Failed(format!(
                        "{}: {why}; run `pstorage csnap check --data`",
                        crate::protocol::CORRUPT
                    )))
                }
                Ok(reply) => Ok(reply),
            };
            (has_progress, self.job_bytes) = (true, self.job_bytes - job.bytes);
            let answer = Answer { id: job.id, result };
            // These reveal nothing that a crash could make untrue.
            let is_exempt = matches!(
                job.request,
                Request::Read { .. }
                    | Request::Locate { .. }
                    | Request::Use { .. }
                    | Request::Admin(Admin::Status)
                    | Request::Announce { .. }
                    | Request::Relay(_)
                    | Request::PollQueries
                    | Request::Deliver(..)
            );
            match is_exempt || !self.shared.rules.answers_wait_for_commits {
                true => self.shared.outputs.push(Output::Answer(job.client, answer)),
                false => self.answers.push_back((self.store().ticket(), job.client, answer)),
            }
        }
        has_progress |= self.space.maintain(&mut self.shared, RECLAIM_PER_ROUND);
        has_progress |= self.parties.take_changed() | self.relay.take_changed();
        let Shared { store, outputs, .. } = &mut self.shared;
        while let Some((_, client, answer)) = self.answers.pop_front_if(|(ticket, ..)| *ticket <= store.durable()) {
            outputs.push(Output::Answer(client, answer));
        }
        outputs.extend(store.take_requests(now).into_iter().map(|(tag, request)| Output::Io(tag, request)));
        // A job may be waiting for one that came after it.
        self.due = if has_progress { now } else { now + TICK };
        std::mem::take(outputs)
    }

    fn step(&mut self, job: &mut Job) -> Step {
        let Server { shared, parties, space, data, announcements, relay, .. } = self;
        let party = |number: &u64| Party { client: job.client, number: *number };
        match &job.request {
            // The origin is about to be written without the store.
            Request::Read { .. } | Request::Locate { .. } if shared.store.catalog().is_retired => {
                Err(Refusal::NoSnapshot.into())
            }
            Request::Poll { party: number, role, description, seen, is_flushed } => {
                parties.poll(shared, job.arrived, (party(number), *role, description), *seen, *is_flushed)
            }
            Request::Use { party: number, snapshot } => {
                parties.keep_open(shared, job.arrived, party(number), *snapshot)
            }
            Request::Leave { party: number } => {
                parties.remove(shared, party(number));
                Ok(Reply::Done)
            }
            Request::Map { generation, words } => lookup::origin_map(shared, *generation, words),
            Request::Preserve { generation, first, chunks, may_drop } => {
                let step =
                    job.copy.step(shared, (data, space, may_drop.then_some(parties)), *generation, *first, chunks);
                space.note(shared, &step);
                step
            }
            Request::Open { name } => lookup::open(&shared.store, name),
            Request::OpenClone { clone } => lookup::open_clone(&shared.store, *clone),
            Request::Read { snapshot, bytes } => {
                let pieces = job.fetch.step(shared, data, *snapshot, bytes)?;
                Ok(Reply::Pieces { pieces, can_relay: relay.is_available_to(job.client) })
            }
            Request::Relay(query) => relay.ask(shared.now, QueryId(job.client, job.id), query),
            Request::PollQueries => relay.poll(shared.now, job.arrived, job.client),
            Request::Deliver(id, result) => {
                relay.deliver(*id, result);
                Ok(Reply::Done)
            }
            Request::Locate { snapshot, chunks } => lookup::locate(&mut shared.store, *snapshot, chunks),
            Request::CloneMap { clone, words } => {
                announcements.on_asked(*clone, words);
                lookup::clone_map(&mut shared.store, *clone, words)
            }
            Request::Announce { clone, chunks } => Ok(Reply::Announced(announcements.add(*clone, chunks))),
            Request::Mark { party: number, clone, chunks, announcement } => {
                let is_overtaken = announcement.is_some_and(|issued| !announcements.is_valid(issued, *clone, chunks));
                if is_overtaken && shared.rules.discards_are_announced {
                    return Err(Refusal::Overtaken.into());
                }
                let step = match lookup::mark(&mut shared.store, party(number), *clone, chunks) {
                    Err(Stop::Refuse(Refusal::NoSpace)) => Err(space.make_room(shared, Some(parties))),
                    step => step,
                };
                space.note(shared, &step);
                step
            }
            Request::Admin(Admin::Status) => Ok(Reply::Status(Box::new(self.status()))),
            Request::Admin(Admin::RenewStamp) => {
                let stamp = *job.stamp.get_or_insert_with(|| self.renew_stamp());
                if self.store().stamp() < stamp { Err(Stop::Wait) } else { Ok(Reply::Stamp(stamp)) }
            }
            Request::Admin(request @ Admin::ChangeMap { .. }) => {
                match admin::step(shared, parties, job.client, request) {
                    Err(Stop::Refuse(Refusal::NoSpace)) => Err(space.make_room(shared, None)),
                    step => step,
                }
            }
            Request::Admin(request) => admin::step(shared, parties, job.client, request),
        }
    }
}
