//! The simulated world: hosts, slots, one event queue and one global clock. All events happen in [`World::step`], in an
//! order determined by the seed.

mod direct;
mod messages;

pub use direct::DirectReads;
pub use messages::{Envelope, Rule, Verdict};

use crate::actor::{ActorFactory, AppOp, AppResult, HostId, Role, SlotId, StartContext};
use crate::coverage::Coverage;
use crate::disks::Tear;
use crate::network::{NetConfig, Network};
use crate::rng::Rng;
use crate::slot::{Host, RATE_MAX, Slot, Work};
use crate::trace::Trace;
use host::memory::MemoryRing;
use host::node::{Effects, Input};
use std::collections::BTreeMap;
use types::{BootVerifier, Incarnation, NodeId};
use wire::{Encoded, Msg};

/// A microsecond of simulated time.
pub const US: u64 = 1_000;
/// A millisecond.
pub const MS: u64 = 1_000_000;
/// A second.
pub const S: u64 = 1_000_000_000;

/// How long a connection counts as open after its last message.
const CONNECTED: u64 = 10 * S;

enum Event {
    Deliver { from: NodeId, to: NodeId, frame: Encoded },
    Reset { to: NodeId, from: NodeId },
    Disk { slot: SlotId, generation: u32, number: u64 },
    DirectRead(direct::Read),
    Turn { slot: SlotId, generation: u32 },
    Timer { slot: SlotId, generation: u32 },
    Start { slot: SlotId },
    PowerOn { host: HostId },
    DiskSpeed { slot: SlotId },
    KillUnlessStopped { slot: SlotId, generation: u32 },
    Alarm(u64),
}

/// A completed application operation.
#[derive(Debug)]
pub struct Finished {
    /// The client that ran it.
    pub slot: SlotId,
    /// The generation of that client's slot.
    pub generation: u32,
    /// Its ticket.
    pub ticket: u64,
    /// Its result.
    pub answer: AppResult,
}

/// A checker that looks at the world at regular intervals. It may count and report violations, but must change nothing else.
pub type Observer = Box<dyn FnMut(&mut World)>;

/// All simulated hosts, processes and pending events.
pub struct World {
    now: u64,
    sequence: u64,
    queue: BTreeMap<(u64, u64), Event>,
    rng: Rng,
    hosts: Vec<Host>,
    slots: Vec<Slot>,
    /// Every node id ever used and the slot that used it.
    names: BTreeMap<NodeId, SlotId>,
    /// The simulated network.
    pub network: Network,
    /// The reads of clients from the disks of chunk servers.
    pub direct_reads: DirectReads,
    rules: Vec<(u32, Rule)>,
    next_rule: u32,
    /// The number of messages that rules have dropped or held.
    intercepted: u64,
    /// With its interval.
    observer: Option<(u64, Observer)>,
    next_observation: u64,
    /// Reconnect backoff by (sender's slot, receiver): the time of the next attempt, and the next delay.
    refused: BTreeMap<(SlotId, NodeId), (u64, u64)>,
    /// The current simulated second and the number of frames sent in it.
    rate: (u64, u64),
    held: Vec<(SlotId, SlotId, NodeId, NodeId, Msg)>,
    finished: Vec<Finished>,
    violations: Vec<String>,
    /// Named counters of the nodes and the simulator.
    pub counts: BTreeMap<String, u64>,
    /// Messages by kind and fate, refusals by reason.
    pub coverage: Coverage,
    /// Maximum clock drift of hosts that boot from now on, in parts per million.
    pub rate_max: u64,
    /// The event trace.
    pub trace: Trace,
}

impl World {
    /// Creates an empty world whose random choices are determined by `seed`.
    pub fn new(seed: u64, config: NetConfig) -> World {
        World {
            now: 0,
            sequence: 0,
            queue: BTreeMap::new(),
            rng: Rng::new(seed),
            hosts: Vec::new(),
            slots: Vec::new(),
            names: BTreeMap::new(),
            network: Network::new(config),
            direct_reads: DirectReads::default(),
            rules: Vec::new(),
            next_rule: 0,
            intercepted: 0,
            observer: None,
            next_observation: 0,
            refused: BTreeMap::new(),
            rate: (0, 0),
            held: Vec::new(),
            finished: Vec::new(),
            violations: Vec::new(),
            counts: BTreeMap::new(),
            coverage: Coverage::default(),
            rate_max: RATE_MAX,
            trace: Trace::default(),
        }
    }

    // ---- building ----

    /// Adds a host whose clock drifts by up to [`Self::rate_max`].
    pub fn add_host(&mut self) -> HostId {
        let host = Host::draw(self.now, self.rate_max, &mut self.rng);
        self.hosts.push(host);
        HostId(self.hosts.len() - 1)
    }
    /// Adds a slot; the process is started by [`Self::start`]. `ring` is the size of its shared memory in bytes.
    pub fn add_slot(&mut self, name: &str, role: Role, host: HostId, ring: usize, maker: ActorFactory) -> SlotId {
        self.slots.push(Slot::new(name, role, host, ring, maker));
        SlotId(self.slots.len() - 1)
    }

    /// Sets the observer. It runs between two events and causes none, so a seed is the same run without it.
    pub fn observe_every(&mut self, interval: u64, observer: Observer) {
        self.observer = Some((interval, observer));
    }

    // ---- inspection ----

    /// Returns the global time in nanoseconds since the start of the run.
    pub fn now(&self) -> u64 {
        self.now
    }
    /// Returns the global time at which the host's clock reaches `at`.
    pub fn global_time(&self, host: HostId, at: types::Nanos) -> u64 {
        self.hosts[host.0].real(at)
    }
    /// Returns the time on the host's clock.
    pub fn local_time(&self, host: HostId) -> types::Nanos {
        self.hosts[host.0].local(self.now)
    }
    /// Returns the slots with this role.
    pub fn slots_of(&self, role: Role) -> Vec<SlotId> {
        self.all_slots().into_iter().filter(|s| self.slot(*s).role == role).collect()
    }
    /// All slots.
    pub fn all_slots(&self) -> Vec<SlotId> {
        (0..self.slots.len()).map(SlotId).collect()
    }
    /// Returns the hosts that run a server.
    pub fn server_hosts(&self) -> Vec<HostId> {
        let carries = |h: &HostId| self.slots.iter().any(|s| s.host == *h && matches!(s.role, Role::Mds | Role::Cs));
        (0..self.hosts.len()).map(HostId).filter(carries).collect()
    }
    /// Returns a slot.
    pub fn slot(&self, slot: SlotId) -> &Slot {
        &self.slots[slot.0]
    }
    /// Returns a slot mutably.
    pub fn slot_mut(&mut self, slot: SlotId) -> &mut Slot {
        &mut self.slots[slot.0]
    }
    /// Returns true if a process is running in the slot.
    pub fn is_up(&self, slot: SlotId) -> bool {
        self.slot(slot).node.is_some()
    }
    /// Returns the slot's process if it is running and of type `T`.
    pub fn node<T: 'static>(&mut self, slot: SlotId) -> Option<&mut T> {
        self.slots[slot.0].node.as_mut()?.as_any().downcast_mut()
    }
    /// Returns true if the host is powered on.
    pub fn has_power(&self, host: HostId) -> bool {
        self.hosts[host.0].power
    }
    /// Returns the operations that completed since the last call.
    pub fn take_finished(&mut self) -> Vec<Finished> {
        std::mem::take(&mut self.finished)
    }
    /// Returns the invariant violations that the world itself detected, such as an unexpected process exit, a misuse of
    /// the disk interface, or an undecodable message.
    pub fn violations(&self) -> &[String] {
        &self.violations
    }
    /// Records an invariant violation.
    pub fn violation(&mut self, what: String) {
        self.note(|| format!("VIOLATION {what}"));
        self.violations.push(what);
    }
    /// Adds one to a counter.
    pub fn count(&mut self, name: &str) {
        match self.counts.get_mut(name) {
            Some(n) => *n += 1,
            None => {
                self.counts.insert(name.into(), 1);
            }
        }
    }
    /// Emits a trace line.
    pub fn note(&mut self, line: impl FnOnce() -> String) {
        self.trace.line(self.now, line);
    }

    // ---- time ----

    fn push(&mut self, at: u64, event: Event) {
        self.sequence += 1;
        self.queue.insert((at.max(self.now), self.sequence), event);
    }
    /// Makes [`Self::step`] return `alarm` at time `at`.
    pub fn alarm(&mut self, at: u64, alarm: u64) {
        self.push(at, Event::Alarm(alarm));
    }
    /// Returns the time of the next event.
    pub fn next_event(&self) -> Option<u64> {
        self.queue.keys().next().map(|k| k.0)
    }
    /// Processes the next event, if there is one. Returns `Some` if it was an alarm.
    pub fn step(&mut self) -> Option<u64> {
        if let Some((interval, mut observer)) = self.observer.take_if(|_| self.now >= self.next_observation) {
            self.next_observation = self.now + interval;
            observer(self);
            self.observer = Some((interval, observer));
        }
        let ((at, _), event) = self.queue.pop_first()?;
        self.now = at;
        match event {
            Event::Alarm(alarm) => return Some(alarm),
            Event::Deliver { from, to, frame } => self.deliver(from, to, frame),
            Event::Reset { to, from } => {
                self.trace.hash(at, 2, self.names.get(&to).map_or(u64::MAX, |s| s.0 as u64));
                self.note(|| format!("{to} <- reset of {from}"));
                self.send_input(to, Input::Reset(from));
            }
            Event::Disk { slot, generation, number } => {
                if self.slots[slot.0].generation == generation
                    && let Some((tag, done)) = self.slots[slot.0].disk.complete(number)
                {
                    self.trace.hash(at, 3, tag.0);
                    self.enqueue(slot, Work::Input(Box::new(Input::Disk(tag, done))));
                }
            }
            Event::DirectRead(read) => self.finish_direct_read(read),
            Event::Turn { slot, generation } => self.turn(slot, generation),
            Event::Timer { slot, generation } => {
                let s = &mut self.slots[slot.0];
                if s.generation == generation && s.timer_at == at {
                    s.timer_at = u64::MAX;
                    self.enqueue(slot, Work::Input(Box::new(Input::Time)));
                }
            }
            Event::Start { slot } => self.start(slot),
            Event::PowerOn { host } => self.power_on(host),
            Event::DiskSpeed { slot } => self.slots[slot.0].disk.slowness = 1,
            Event::KillUnlessStopped { slot, generation } => {
                if self.slots[slot.0].generation == generation && self.is_up(slot) {
                    self.count("stop.timeout");
                    self.kill(slot);
                }
            }
        }
        None
    }
    /// Advances the clock to `at`. Alarms on the way are discarded, so drivers that use alarms must call `step` instead.
    pub fn run_until(&mut self, at: u64) {
        while self.next_event().is_some_and(|t| t <= at) {
            self.step();
        }
        self.now = at.max(self.now);
    }

    // ---- processes ----

    fn send_input(&mut self, to: NodeId, input: Input) {
        if let Some(slot) = self.names.get(&to).copied()
            && self.slots[slot.0].id == Some(to)
        {
            self.enqueue(slot, Work::Input(Box::new(input)));
        }
    }
    /// Gives the slot's process a turn, for input that reaches it outside the network.
    pub fn wake(&mut self, slot: SlotId) {
        self.enqueue(slot, Work::Input(Box::new(Input::Time)));
    }
    /// Queues work for a process. Its event loop runs shortly afterwards, or when it is resumed.
    fn enqueue(&mut self, slot: SlotId, work: Work) {
        let delay = self.rng.range(US, 15 * US);
        let now = self.now;
        let s = &mut self.slots[slot.0];
        if s.node.is_none() {
            return;
        }
        s.inbox.push(work);
        if s.turn_at == u64::MAX {
            s.turn_at = (now + delay).max(s.frozen_until);
            let (at, generation) = (s.turn_at, s.generation);
            self.push(at, Event::Turn { slot, generation });
        }
    }

    fn turn(&mut self, slot: SlotId, generation: u32) {
        let now = self.now;
        let s = &mut self.slots[slot.0];
        if s.generation != generation || s.node.is_none() {
            return;
        }
        if s.frozen_until > now {
            s.turn_at = s.frozen_until;
            let at = s.turn_at;
            return self.push(at, Event::Turn { slot, generation });
        }
        s.turn_at = u64::MAX;
        let local = self.hosts[s.host.0].local(now);
        let Some(node) = s.node.as_mut() else { return };
        node.set_disk_full(now < s.disk.full_until);
        let mut fx = Effects::default();
        let mut stopping = None;
        for work in std::mem::take(&mut s.inbox) {
            match work {
                Work::Input(input) => {
                    // The simulated network has no connections; every process runs this version.
                    if let Input::Message(from, _) = &*input {
                        node.connected(*from, wire::hello::Features::SUPPORTED);
                    }
                    node.input(local, *input, &mut fx);
                }
                Work::Submit(ticket, op) => {
                    if let Some(app) = node.app() {
                        app.submit(local, ticket, op, &mut fx);
                    }
                }
                Work::Direct(event) => node.direct_reads(local, event),
                Work::Stop => stopping = Some(node.stop(local, &mut fx)),
            }
            if fx.fatal.is_some() {
                break;
            }
        }
        if fx.fatal.is_none() {
            node.settle(local, &mut fx);
        }
        if let Some(app) = node.app() {
            let done = app.finished();
            self.finished.extend(done.into_iter().map(|(ticket, answer)| Finished {
                slot,
                generation,
                ticket,
                answer,
            }));
        }
        self.apply_effects(slot, fx);
        if stopping == Some(false) {
            self.kill(slot);
        }
        self.after_turn(slot);
    }

    fn apply_effects(&mut self, slot: SlotId, fx: Effects) {
        for line in fx.log {
            if let Some(name) = line.strip_prefix("cover ") {
                self.count(name);
            } else {
                self.trace.line(self.now, || format!("{} logs: {line}", self.slots[slot.0].name));
            }
        }
        if let Some(why) = fx.fatal {
            let name = self.slots[slot.0].name.clone();
            self.note(|| format!("{name} exits: {why}"));
            if self.slots[slot.0].disk.failing {
                self.count("exited after a disk error");
            } else if self.slots[slot.0].may_exit.as_mut().is_some_and(|leaves| leaves(&why)) {
                return self.replace_server(slot);
            } else {
                self.violation(format!("{name} exited unexpectedly: {why}"));
            }
            return self.kill(slot);
        }
        for (to, msg) in fx.send {
            self.send(slot, to, msg);
        }
        if self.direct_reads.is_client(slot) {
            return fx.disk.into_iter().for_each(|(tag, op)| self.start_direct_read(slot, tag, op));
        }
        let (generation, begins) = (self.slots[slot.0].generation, self.slots[slot.0].disk.stuck_until.max(self.now));
        for (tag, op) in fx.disk {
            match self.slots[slot.0].disk.submit(tag, op, &mut self.rng) {
                Ok((number, time)) => self.push(begins + time, Event::Disk { slot, generation, number }),
                Err(what) => {
                    let name = self.slots[slot.0].name.clone();
                    return self.violation(format!("{name}: {what}"));
                }
            }
        }
    }

    /// Replaces a server that has left the cluster with a new one on an empty disk.
    pub fn replace_server(&mut self, slot: SlotId) {
        self.count("left");
        self.kill(slot);
        let s = &mut self.slots[slot.0];
        s.disk = crate::disks::Disk::new();
        s.ring = host::memory::MemoryRing::new(s.ring_size);
        if let Some(id) = s.id {
            self.names.remove(&id);
        }
        let after = 10 * MS + self.rng.skewed(3 * S);
        self.start_later(slot, after);
    }
    /// Sets the callback that decides whether a voluntary exit is expected. If it is, a new server takes the slot.
    pub fn allow_exit(&mut self, slot: SlotId, leaves: Box<dyn FnMut(&str) -> bool>) {
        self.slots[slot.0].may_exit = Some(leaves);
    }

    /// Reschedules the process's timer after a turn, or ends the process if its clean shutdown is complete.
    fn after_turn(&mut self, slot: SlotId) {
        let s = &mut self.slots[slot.0];
        let Some(node) = &s.node else { return };
        if s.stopping && node.stopped() {
            self.count("stop.clean");
            return self.kill(slot);
        }
        let at = self.hosts[s.host.0].real(node.deadline()).max(self.now + US);
        if at != s.timer_at {
            s.timer_at = at;
            if at != u64::MAX {
                let generation = s.generation;
                self.push(at, Event::Timer { slot, generation });
            }
        }
    }

    /// Makes `part` run inside the OS process of `slot`, on the same host.
    pub fn join(&mut self, slot: SlotId, part: SlotId) {
        self.slots[slot.0].part = Some(part);
        self.slots[part.0].is_part = true;
    }
    /// Starts a process in a slot that has none and whose host has power.
    pub fn start(&mut self, slot: SlotId) {
        if !self.slots[slot.0].is_part {
            let part = self.slots[slot.0].part.filter(|_| !self.is_up(slot) && !self.slots[slot.0].disk_failed);
            part.into_iter().for_each(|p| self.start_one(p));
            self.start_one(slot);
        }
    }
    fn start_one(&mut self, slot: SlotId) {
        let host = self.slots[slot.0].host;
        if self.is_up(slot) || !self.hosts[host.0].power || self.slots[slot.0].has_ended() {
            return;
        }
        let (now, seed) = (self.now, self.rng.next());
        let incarnation = Incarnation(self.rng.next() | 1);
        let h = &self.hosts[host.0];
        let (local, wall, boot) = (h.local(now), h.wall(now), BootVerifier(h.boot));
        let s = &mut self.slots[slot.0];
        s.generation += 1;
        let (disk, ring) = (s.disk.memory.clone(), s.ring.clone());
        let ctx =
            StartContext { slot, generation: s.generation, now: local, wall, incarnation, seed, boot, disk, ring };
        match (s.factory)(ctx) {
            Ok(node) => {
                let (id, generation) = (node.id(), s.generation);
                s.begin(node);
                self.names.insert(id, slot);
                self.trace.hash(now, 4, slot.0 as u64);
                self.note(|| format!("{id} starts, generation {generation}"));
                self.enqueue(slot, Work::Input(Box::new(Input::Time)));
            }
            Err(why) => {
                let name = s.name.clone();
                self.violation(format!("{name} failed to start: {why}"));
            }
        }
    }
    /// Starts a process in the slot after a delay.
    pub fn start_later(&mut self, slot: SlotId, after: u64) {
        self.push(self.now + after, Event::Start { slot });
    }

    /// Kills the process immediately (kill -9). Most of its recent peers soon see a connection reset.
    pub fn kill(&mut self, slot: SlotId) {
        if let Some(part) = self.slots[slot.0].part {
            self.kill(part);
        }
        let s = &mut self.slots[slot.0];
        if s.node.is_none() {
            return;
        }
        let id = s.id;
        let talked = s.end();
        s.disk.kill(&mut self.rng);
        self.trace.hash(self.now, 5, slot.0 as u64);
        self.note(|| format!("{id:?} is dead"));
        let Some(id) = id else { return };
        for (peer, at) in talked {
            let Some(p) = self.names.get(&peer).copied() else { continue };
            if at + CONNECTED > self.now && !self.network.is_cut(self.now, slot, p) && self.rng.percent(90) {
                let at = self.now + self.rng.range(50 * US, 5 * MS);
                self.push(at, Event::Reset { to: peer, from: id });
            }
        }
    }
    /// Kills the process, and starts no other in its slot.
    pub fn retire(&mut self, slot: SlotId) {
        self.slots[slot.0].is_retired = true;
        self.kill(slot);
    }
    /// Begins a clean shutdown, and kills the process if that takes more than 5 s.
    pub fn stop(&mut self, slot: SlotId) {
        let s = &mut self.slots[slot.0];
        if s.node.is_some() && !s.stopping {
            s.stopping = true;
            let generation = s.generation;
            self.enqueue(slot, Work::Stop);
            self.push(self.now + 5 * S, Event::KillUnlessStopped { slot, generation });
        }
    }
    /// Pauses the process for `time`. It then receives all queued input at once.
    pub fn freeze(&mut self, slot: SlotId, time: u64) {
        for slot in [Some(slot), self.slots[slot.0].part].into_iter().flatten() {
            let s = &mut self.slots[slot.0];
            s.frozen_until = s.frozen_until.max(self.now + time);
        }
    }
    /// Whether the slot is paused.
    pub fn is_frozen(&self, slot: SlotId) -> bool {
        self.slots[slot.0].frozen_until > self.now
    }
    /// Ends a pause of the slot early.
    pub fn thaw(&mut self, slot: SlotId) {
        let (now, s) = (self.now, &mut self.slots[slot.0]);
        if std::mem::take(&mut s.frozen_until) > now && s.turn_at != u64::MAX {
            s.turn_at = now + MS;
            let generation = s.generation;
            self.push(now + MS, Event::Turn { slot, generation });
        }
    }
    /// Cuts a host's power. Its processes die without resetting connections, its rings are lost, and unflushed data
    /// survives according to `tear`.
    pub fn power_off(&mut self, host: HostId, tear: Tear) {
        self.hosts[host.0].power = false;
        self.trace.hash(self.now, 6, host.0 as u64);
        self.note(|| format!("host {} loses power, {tear:?}", host.0));
        for s in self.slots.iter_mut().filter(|s| s.host == host) {
            s.end();
            s.disk.power_cut(tear, &mut self.rng);
            s.ring = MemoryRing::new(s.ring_size);
            s.generation += 1;
        }
    }
    /// Boots a host with a new clock. Its processes start within half a second.
    pub fn power_on(&mut self, host: HostId) {
        if !self.hosts[host.0].power {
            self.hosts[host.0] = Host::draw(self.now, self.rate_max, &mut self.rng);
            self.note(|| format!("host {} boots", host.0));
            for slot in self.all_slots().into_iter().filter(|s| self.slot(*s).host == host).collect::<Vec<_>>() {
                let after = self.rng.range(20 * MS, 500 * MS);
                self.start_later(slot, after);
            }
        }
    }
    /// Powers a host on after a delay.
    pub fn power_on_later(&mut self, host: HostId, after: u64) {
        self.push(self.now + after, Event::PowerOn { host });
    }
    /// Multiplies the latency of a slot's disk by `factor` for `time`.
    pub fn slow_disk(&mut self, slot: SlotId, factor: u64, time: u64) {
        self.slots[slot.0].disk.slowness = factor;
        self.push(self.now + time, Event::DiskSpeed { slot });
    }
    /// Clears all faults: restores power, restarts processes, heals the network, and ends slowdowns and pauses. Failed
    /// disks stay failed.
    pub fn clear_faults(&mut self) {
        self.network.config = NetConfig::RELIABLE;
        self.network.heal_all();
        for host in (0..self.hosts.len()).map(HostId) {
            self.power_on(host);
        }
        for slot in self.all_slots() {
            let s = &mut self.slots[slot.0];
            s.disk.slowness = 1;
            s.disk.write_fault = None;
            s.disk.full_until = 0;
            self.thaw(slot);
            if !self.is_up(slot) {
                self.start_later(slot, MS);
            }
        }
    }
    /// The disk of a slot fails every write from now on.
    pub fn fail_disk(&mut self, slot: SlotId) {
        if let Some(part) = self.slots[slot.0].part {
            self.slots[part.0].disk_failed = true;
        }
        self.note(|| format!("the disk of slot {} fails", slot.0));
        let s = &mut self.slots[slot.0];
        s.disk.failing = true;
        s.disk_failed = true;
    }

    /// Submits an operation to the slot's process. Returns false if none is running.
    pub fn submit(&mut self, slot: SlotId, ticket: u64, op: AppOp) -> bool {
        let up = self.is_up(slot);
        if up {
            self.note(|| format!("slot {} application: #{ticket} {op:?}", slot.0));
            self.enqueue(slot, Work::Submit(ticket, op));
        }
        up
    }
}
