//! Runs three metadata servers with the scripted peers in simulated time, and measures each turn of their event loops.

use crate::copies::{Copies, Copy, STEP_MS};
use crate::layout::{CLUSTER, Files, METADATA_SERVERS, Size, client_id, server_id};
use crate::peers::{Client, Server, WRITTEN};
use host::memory::MemoryDisk;
use host::node::{Effects, Input, Node};
use meta::{HostOptions, MetaConfig, MetaServer};
use meta_state::State;
use replica::rules::Rules;
use std::collections::{BTreeSet, VecDeque};
use types::{ChunkId, Incarnation, InodeId, MdsId, Nanos, NodeId};
use wire::admin::{AdminMsg, Request};
use wire::coordination::CoordinationMsg;
use wire::coordination::query::Answer;
use wire::health::HealthMsg;
use wire::hello::Features;
use wire::holders::HolderMsg;
use wire::names::MetaOp;
use wire::status::ClusterReport;
use wire::volume::VolumeMsg;
use wire::{Encoded, FromMds, LeaseKind, MdsToCs, Msg, ToMds};

/// The event loop reads from at most this many connections per turn.
const INPUTS_PER_TURN: usize = 256;
pub const OPERATOR: NodeId = NodeId::Client(Incarnation(7));

struct Member {
    server: MetaServer,
    disk: MemoryDisk,
    inbox: VecDeque<(NodeId, Encoded)>,
    completions: Vec<Input>,
    is_cut_off: bool,
    busy_until: Nanos,
}

/// What the metadata servers have used, including the encoding and decoding of messages.
#[derive(Clone, Copy, Debug, Default)]
pub struct Usage {
    pub cpu: Nanos,
    pub longest_turn: Nanos,
    pub bytes: u64,
}

pub struct World {
    pub size: Size,
    pub now: Nanos,
    pub files: Files,
    pub servers: Vec<Server>,
    pub clients: Vec<Client>,
    pub usage: Usage,
    /// A turn takes as much simulated time as CPU time. The run is then not repeatable.
    pub turns_take_time: bool,
    pub fenced_chunks: BTreeSet<ChunkId>,
    /// Without it, joins take no time.
    pub copies: Option<Copies>,
    /// The latest answer to the operator's query about nodes and fences.
    pub answer: Option<Answer>,
    /// The latest page of the operator's listing of stored files.
    pub page: Option<HolderMsg>,
    members: Vec<Member>,
    leader: usize,
    status: Option<Box<ClusterReport>>,
}

fn start(id: MdsId, size: Size, state: State, options: HostOptions, now: Nanos) -> Member {
    let mut disk = MemoryDisk::new();
    let config =
        consensus::Config { cluster: CLUSTER, me: id, voters: METADATA_SERVERS.to_vec(), segment_bytes: 16 << 20 };
    consensus::format(&mut disk, &config).unwrap();
    let open = consensus::OpenOptions { cluster: Some(CLUSTER), seed: id.0.into(), ..Default::default() };
    let (log, _) = consensus::open(&mut disk, &open).unwrap();
    let config = MetaConfig { id, peers: vec![], wall_base: 0, nonce: id.0.into(), rules: Rules::ALL, init: None };
    let mut server = MetaServer::with_options(config, options, log, state, now);
    (0..size.servers).for_each(|n| server.connected(NodeId::Cs(server_id(n)), Features::SUPPORTED));
    Member { server, disk, inbox: VecDeque::new(), completions: Vec::new(), is_cut_off: false, busy_until: now }
}

impl World {
    pub fn new(size: Size, options: &HostOptions) -> World {
        let ((state, files), now) = (size.build(), Nanos::from_secs(1));
        let states = [state.clone(), state.clone(), state];
        let members =
            METADATA_SERVERS.into_iter().zip(states).map(|(id, state)| start(id, size, state, options.clone(), now));
        let mut clients = Vec::from_iter((0..size.clients).map(|n| Client::new(n, &files)));
        clients[size.clients - 1].leases.extend(files.empty.iter().map(|ino| (*ino, WRITTEN)));
        World {
            size,
            now,
            servers: (0..size.servers).map(|n| Server::new(n, size)).collect(),
            clients,
            copies: None,
            answer: None,
            page: None,
            files,
            usage: Usage::default(),
            turns_take_time: false,
            fenced_chunks: BTreeSet::new(),
            members: members.collect(),
            leader: usize::MAX,
            status: None,
        }
    }

    pub fn state(&self) -> &State {
        self.members[self.leader].server.state()
    }

    /// Returns the number of takeovers and joins in progress.
    pub fn tasks(&self) -> usize {
        self.members[self.leader].server.tasks_in_progress()
    }

    pub fn send(&mut self, from: NodeId, message: Msg) {
        self.members.get_mut(self.leader).into_iter().for_each(|m| m.inbox.push_back((from, message.encode())));
    }

    pub fn wait_for_peers(&mut self) {
        self.run_until("all peers to join the leader", |w| {
            w.clients.iter().all(|c| c.is_attached || !c.is_up)
                && w.servers.iter().all(|s| s.is_inventoried || !s.is_up)
        });
    }

    pub fn request(&mut self, client: usize, op: MetaOp, want: LeaseKind) {
        let Client { session, incarnation, requests, .. } = self.clients[client];
        self.clients[client].requests += 1;
        self.send(
            NodeId::Client(incarnation),
            Msg::ToMds(ToMds::Meta { session, incarnation, slot: 1, seq: requests + 1, op, want }),
        );
    }

    pub fn wait_for_reply(&mut self, client: usize) {
        self.run_until("a reply", |w| w.clients[client].replies == w.clients[client].requests);
    }

    /// Has a client open a file for writing, and waits for the lease.
    pub fn open(&mut self, client: usize, ino: InodeId) {
        self.request(client, MetaOp::Getattr { ino }, LeaseKind::Write);
        self.run_until("the lease", |w| w.clients[client].leases.contains_key(&ino));
    }

    /// Runs one phase of a scenario, prints its usage and returns it.
    pub fn phase(&mut self, name: &'static str, body: impl FnOnce(&mut World)) -> (&'static str, Usage) {
        let started = self.now;
        body(self);
        let usage = std::mem::take(&mut self.usage);
        let (seconds, cpu, turn) =
            (self.now.since(started).0 as f64 / 1e9, usage.cpu.as_millis(), usage.longest_turn.0 as f64 / 1e6);
        println!("{name:<28} {seconds:>7.1} s {cpu:>7} ms CPU {:>9} KiB, longest turn {turn:.1} ms", usage.bytes >> 10);
        (name, usage)
    }

    /// Cuts the leader off from everything else.
    pub fn cut_off_leader(&mut self) {
        self.members[self.leader].is_cut_off = true;
        self.servers.iter_mut().for_each(|s| (s.is_registered, s.is_inventoried) = (false, false));
        self.clients.iter_mut().for_each(|c| c.is_attached = false);
        self.leader = usize::MAX;
    }

    /// Sends the three requests of `pstorage status`, and returns the main report.
    pub fn status(&mut self) -> ClusterReport {
        self.send(OPERATOR, Msg::ToMds(ToMds::Status { id: self.now.0 }));
        self.send(OPERATOR, Msg::Health(HealthMsg::Query));
        self.send(OPERATOR, AdminMsg::Request(Request::Status).into());
        self.run_until("a status report", |w| w.status.is_some());
        *self.status.take().unwrap()
    }

    pub fn run_for(&mut self, seconds: u64) {
        (0..seconds * 1000).for_each(|_| self.step());
    }

    pub fn run_until(&mut self, what: &str, is_done: impl Fn(&World) -> bool) {
        let deadline = self.now + Nanos::from_secs(600);
        while !is_done(self) {
            assert!(self.now < deadline, "timed out waiting for {what}");
            self.step();
        }
    }

    /// Advances the time by a millisecond.
    fn step(&mut self) {
        self.now = self.now + Nanos::from_millis(1);
        let leader = self.members.iter().position(|m| m.server.is_leader() && !m.is_cut_off).unwrap_or(usize::MAX);
        assert!(self.leader == leader || self.leader == usize::MAX, "the leader was deposed: {:?}", self.usage);
        // All peers find a new leader at the same moment. Otherwise their messages are spread evenly.
        let is_new = std::mem::replace(&mut self.leader, leader) != leader;
        let due = |count: usize, period: usize| match is_new {
            true => (0..count).step_by(1),
            false => (self.now.as_millis() as usize % period..count).step_by(period),
        };
        let (servers, clients) = (due(self.servers.len(), 500), due(self.clients.len(), 5000));
        let servers = servers.filter(|n| self.servers[*n].is_up);
        let progress = |n| self.copies.as_ref().map(|copies| copies.progress(server_id(n))).unwrap_or_default();
        let mut messages: Vec<_> =
            servers.map(|n| (NodeId::Cs(server_id(n)), Msg::CsToMds(self.servers[n].periodic(progress(n))))).collect();
        let attaching = due(self.clients.len(), 150).filter(|n| !self.clients[*n].is_attached);
        let clients =
            clients.filter(|n| self.clients[*n].is_attached).chain(attaching).filter(|n| self.clients[*n].is_up);
        messages
            .extend(clients.map(|n| (NodeId::Client(client_id(n)), Msg::ToMds(self.clients[n].periodic(self.now)))));
        if let Some(copies) = self.copies.as_mut().filter(|_| self.now.as_millis().is_multiple_of(STEP_MS)) {
            messages.extend(copies.step(self.size));
        }
        messages.into_iter().for_each(|(from, message)| self.send(from, message));
        for n in 0..self.members.len() {
            for (to, message) in self.turn(n) {
                self.deliver(n, to, message);
            }
        }
    }

    /// Runs one turn of a server's event loop, if it has anything to do. Returns the messages that it has sent.
    fn turn(&mut self, n: usize) -> Vec<(NodeId, Msg)> {
        let (m, now, mut fx) = (&mut self.members[n], self.now, Effects::default());
        if now < m.busy_until || (m.inbox.is_empty() && m.completions.is_empty() && m.server.deadline() > now) {
            return Vec::new();
        }
        let size = |frame: &Encoded| (frame.head.len() + frame.payload.len()) as u64;
        let started = host::clock::thread_cpu();
        for (from, frame) in m.inbox.drain(..m.inbox.len().min(INPUTS_PER_TURN)) {
            self.usage.bytes += size(&frame);
            m.server.input(now, Input::Message(from, Msg::decode_frame(&frame).unwrap()), &mut fx);
        }
        m.completions.drain(..).for_each(|input| m.server.input(now, input, &mut fx));
        m.server.settle(now, &mut fx);
        m.server.report_events(now);
        self.usage.bytes += fx.send.iter().map(|(_, message)| size(&message.encode())).sum::<u64>();
        let cpu = host::clock::thread_cpu().since(started);
        (self.usage.cpu, self.usage.longest_turn) = (self.usage.cpu + cpu, self.usage.longest_turn.max(cpu));
        m.busy_until = if self.turns_take_time { now + cpu } else { now };

        assert_eq!(fx.fatal, None);
        m.completions.extend(fx.disk.into_iter().map(|(tag, op)| Input::Disk(tag, m.disk.run(op))));
        if m.is_cut_off { Vec::new() } else { fx.send }
    }

    /// Keeps a request to commit a join until the replica has been copied, and returns any other message.
    fn delay_join(&mut self, client: NodeId, message: Msg) -> Option<Msg> {
        let (Some(_), Msg::ToMds(ToMds::ViewChange { changes, .. })) = (&self.copies, &message) else {
            return Some(message);
        };
        let (chunk, view) = (changes[0].0, self.state().chunk(changes[0].0)?.view);
        let mut sources = view.members.iter().map(|member| member.cs);
        let from = sources.find(|cs| self.servers[(cs.0 - server_id(0).0) as usize].is_up)?;
        let bytes = 1 << self.files.of_chunk(chunk).chunk_log2;
        self.copies
            .as_mut()?
            .start(chunk, Copy { from, to: view.joiner?.cs, bytes, copied: 0, when_done: (client, message) });
        None
    }

    fn deliver(&mut self, sender: usize, to: NodeId, message: Msg) {
        let reply = match (to, message) {
            (NodeId::Mds(id), message) => {
                let (from, m) = (NodeId::Mds(METADATA_SERVERS[sender]), &mut self.members[id.0 as usize - 1]);
                m.inbox.extend((!m.is_cut_off).then(|| (from, message.encode())));
                None
            }
            (NodeId::Cs(cs), Msg::MdsToCs(message)) => {
                let server = &mut self.servers[(cs.0 - server_id(0).0) as usize];
                if let MdsToCs::FenceChunk { chunk, .. } = message {
                    self.fenced_chunks.insert(chunk);
                }
                let state = self.members[sender].server.state();
                server.is_up.then(|| server.handle(message, state, &self.files)).flatten().map(Msg::CsToMds)
            }
            (OPERATOR, Msg::FromMds(FromMds::Status { report, .. })) => {
                self.status = Some(report);
                None
            }
            (NodeId::Client(id), Msg::FromMds(message)) => {
                let client = &mut self.clients[(id.0 - client_id(0).0) as usize];
                let reply = client.is_up.then(|| client.handle(message)).flatten().map(Msg::ToMds);
                reply.and_then(|reply| self.delay_join(to, reply))
            }
            (OPERATOR, Msg::Volume(message)) => {
                self.page = if let VolumeMsg::Holders(page) = *message { Some(page) } else { None };
                None
            }
            (OPERATOR, Msg::Coordination(message)) => {
                self.answer = if let CoordinationMsg::Answer(answer) = *message { Some(answer) } else { None };
                None
            }
            _ => None,
        };
        reply.into_iter().for_each(|reply| self.send(to, reply));
    }
}
