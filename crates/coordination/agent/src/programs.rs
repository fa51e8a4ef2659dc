//! The host's programs: their progress from connecting to the release of what they held, and the messages for them.

use std::collections::{BTreeMap, BTreeSet};
use types::Nanos;
use wire::coordination::local::{FromAgent, LOCAL_VERSION, Lease};
use wire::coordination::{Channel, HostId, Notice, Op, Owner, PerChannel, ProgramId, Reply, Request};

/// A program with this many unanswered requests is not read from. That bounds how long it delays other programs.
const UNANSWERED_MAX: u32 = 256;
/// The number of the agent's own requests.
const EXIT: u64 = u64::MAX;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum State {
    Connected,
    /// It has said hello, and waits for the node to be a member.
    Waiting,
    Active,
    /// It was refused, or its epoch has ended.
    Closing,
    /// Its connection is gone, and its locks and memberships remain.
    Departed,
}

#[derive(Debug)]
struct Program {
    pid: u32,
    state: State,
    /// The channels in which it may hold something.
    channels: PerChannel<bool>,
    unanswered: u32,
    /// The latest lease that it was sent.
    lease: Lease,
}

#[derive(Debug, Default)]
pub struct Programs {
    all: BTreeMap<ProgramId, Program>,
    last_id: u32,
    /// The programs that wait for a welcome or a lease, unless they are in `asleep`.
    to_serve: BTreeSet<ProgramId>,
    /// The programs that wait for a lease later than `latest`.
    asleep: BTreeSet<ProgramId>,
    latest: Lease,
    /// The programs that lose what they hold if they stop asking for leases.
    evictable: BTreeSet<ProgramId>,
    /// Departed programs, by the time at which their locks may be released.
    exits: BTreeSet<(Nanos, ProgramId)>,
    output: Vec<(ProgramId, FromAgent)>,
}

fn exit_request(program: ProgramId, pid: u32, channel: Channel) -> Request {
    Request { program, pid, number: EXIT, op: Op::Exit(channel) }
}

impl Programs {
    pub fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    pub fn len(&self) -> usize {
        self.all.len()
    }

    pub fn connected(&self) -> usize {
        self.all.values().filter(|program| program.state != State::Departed).count()
    }

    pub fn has_closing(&self) -> bool {
        self.all.values().any(|program| program.state == State::Closing)
    }

    pub fn is_congested(&self, id: ProgramId) -> bool {
        self.all.get(&id).is_some_and(|program| program.unanswered >= UNANSWERED_MAX)
    }

    pub fn take_output(&mut self) -> Vec<(ProgramId, FromAgent)> {
        std::mem::take(&mut self.output)
    }

    pub fn connect(&mut self, pid: u32) -> ProgramId {
        loop {
            self.last_id = self.last_id.wrapping_add(1).max(1);
            if !self.all.contains_key(&ProgramId(self.last_id)) {
                break;
            }
        }
        let (channels, lease) = Default::default();
        self.all
            .insert(ProgramId(self.last_id), Program { pid, state: State::Connected, channels, unanswered: 0, lease });
        ProgramId(self.last_id)
    }

    pub fn hello(&mut self, id: ProgramId, version: u16, refusal: Option<&str>, obstacle: Option<&str>) {
        let Some(program) = self.all.get_mut(&id).filter(|program| program.state == State::Connected) else { return };
        let mismatch =
            || format!("the agent speaks protocol {LOCAL_VERSION}, not {version}; restart it after an upgrade");
        match refusal.map(String::from).or((version != LOCAL_VERSION).then(mismatch)) {
            Some(reason) => {
                program.state = State::Closing;
                self.output.push((id, FromAgent::Closed(reason)));
            }
            None => {
                program.state = State::Waiting;
                self.to_serve.insert(id);
                self.output.extend(obstacle.map(|obstacle| (id, FromAgent::Waiting(obstacle.into()))));
            }
        }
    }

    pub fn watch_lease(&mut self, id: ProgramId) {
        self.to_serve.insert(id);
    }

    pub fn allow_eviction(&mut self, id: ProgramId) {
        self.evictable.insert(id);
    }

    /// Ends the evictable programs whose last lease has expired and that have not asked for another. Returns their
    /// process ids. Call it after [`Self::serve`].
    pub fn evict_unresponsive(&mut self, now: Nanos) -> Vec<u32> {
        self.evictable.retain(|id| self.all.get(id).is_some_and(|program| program.state == State::Active));
        let programs = self.evictable.difference(&self.asleep).filter_map(|id| Some((*id, self.all.get(id)?)));
        let lapsed: Vec<_> = programs.filter(|(_, p)| p.lease.expires <= now).map(|(id, p)| (id, p.pid)).collect();
        for (id, _) in &lapsed {
            let reason = "this process did not respond for a whole lease, and has lost its locks and groups";
            self.output.push((*id, FromAgent::Closed(reason.into())));
            self.remove(*id, now);
        }
        lapsed.into_iter().map(|(_, pid)| pid).collect()
    }

    /// Welcomes the waiting programs, and sends the lease to those that asked for a newer one.
    pub fn serve(&mut self, host: HostId, node: &str, lease: Lease, now: Nanos) {
        if std::mem::replace(&mut self.latest, lease) != lease {
            self.to_serve.append(&mut self.asleep);
        }
        for id in std::mem::take(&mut self.to_serve) {
            let Some(program) = self.all.get_mut(&id) else { continue };
            let message = match program.state {
                State::Waiting if now < lease.stop_at => {
                    FromAgent::Welcome { owner: Owner { host, program: id }, node: node.into(), lease, now }
                }
                State::Active if lease != program.lease => FromAgent::Lease(lease),
                State::Waiting | State::Active => {
                    let reason = "no metadata leader has renewed the node's lease; see `pstorage status`";
                    self.output
                        .extend((program.state == State::Waiting).then(|| (id, FromAgent::Waiting(reason.into()))));
                    self.asleep.insert(id);
                    continue;
                }
                _ => continue,
            };
            (program.state, program.lease) = (State::Active, lease);
            self.output.push((id, message));
        }
    }

    /// Returns the request to send to the cluster, unless the program may not make it.
    pub fn request(&mut self, id: ProgramId, number: u64, op: Op) -> Option<Request> {
        let is_allowed = |program: &&mut Program| program.state == State::Active && !matches!(op, Op::Exit(_));
        let program = self.all.get_mut(&id).filter(is_allowed).filter(|_| number != EXIT)?;
        program.channels[op.channel()] = true;
        program.unanswered += 1;
        Some(Request { program: id, pid: program.pid, number, op })
    }

    /// Passes a notice on. Returns the request to repeat if the release of a departed program's locks is not finished.
    pub fn notify(&mut self, id: ProgramId, channel: Channel, notice: Notice) -> Option<Request> {
        let program = self.all.get_mut(&id)?;
        match (program.state, &notice) {
            (State::Active, _) => {
                program.unanswered = program.unanswered.saturating_sub(matches!(notice, Notice::Reply { .. }).into());
                self.output.push((id, FromAgent::Notice(notice)));
            }
            (State::Departed, Notice::Reply { number: EXIT, result: Ok(Reply::More) }) => {
                return Some(exit_request(id, program.pid, channel));
            }
            (State::Departed, Notice::Reply { number: EXIT, .. }) => {
                program.channels[channel] = false;
                if program.channels == PerChannel::default() {
                    self.all.remove(&id);
                }
            }
            _ => {}
        }
        None
    }

    /// Handles the end of a connection. What the program holds is released at `release_at`.
    pub fn remove(&mut self, id: ProgramId, release_at: Nanos) {
        self.asleep.remove(&id);
        match self.all.get_mut(&id) {
            Some(program) if program.state == State::Active && program.channels != PerChannel::default() => {
                program.state = State::Departed;
                self.exits.insert((release_at, id));
            }
            Some(program) if program.state == State::Departed => {}
            _ => _ = self.all.remove(&id),
        }
    }

    pub fn due_exits(&mut self, now: Nanos) -> Vec<Request> {
        let mut requests = Vec::new();
        while self.exits.first().is_some_and(|(at, _)| *at <= now)
            && let Some((_, id)) = self.exits.pop_first()
            && let Some(program) = self.all.get(&id)
        {
            let channels = Channel::ALL.into_iter().filter(|channel| program.channels[*channel]);
            requests.extend(channels.map(|channel| exit_request(id, program.pid, channel)));
        }
        requests
    }

    pub fn announce_obstacle(&mut self, obstacle: &str) {
        let waiting = self.all.iter().filter(|(_, program)| program.state == State::Waiting);
        self.output.extend(waiting.map(|(id, _)| (*id, FromAgent::Waiting(obstacle.into()))));
    }

    /// Asks the active programs to finish, and turns the others away.
    pub fn announce_stop(&mut self) {
        self.all.retain(|id, program| {
            self.output.extend(match program.state {
                State::Active => Some((*id, FromAgent::Stopping)),
                State::Connected | State::Waiting => Some((*id, FromAgent::Closed("the agent is stopping".into()))),
                State::Closing | State::Departed => None,
            });
            !matches!(program.state, State::Connected | State::Waiting)
        });
    }

    pub fn end_epoch(&mut self, reason: &str) {
        self.exits.clear();
        self.all.retain(|_, program| program.state != State::Departed);
        for (id, program) in self.all.iter_mut().filter(|(_, program)| program.state == State::Active) {
            (program.state, program.unanswered) = (State::Closing, 0);
            self.output.push((*id, FromAgent::Closed(reason.into())));
        }
    }
}
