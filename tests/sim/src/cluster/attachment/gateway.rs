//! A gateway, and the connections of the guests that the history assigns to it.

use super::history::{EXITED, Read, Shared, Tick, VOLUMES, Write};
use crate::actor::{Actor, StartContext};
use crate::block::{self as blocks, Seen};
use crate::cluster::{CHUNK_BLOCKS, ClusterConfig, METADATA_SERVERS, Sizes};
use crate::rng::Rng;
use crate::world::MS;
use ::block::{Access, Backend, Error, Event, Handle, Interruption, Reply, Request, User};
use client::{Client, ClientConfig};
use host::node::{Effects, Input, Node};
use replica::rules::Rules;
use std::any::Any;
use std::collections::BTreeMap;
use types::{BLOCK, ClusterId, MdsId, Nanos, NodeId, SessionId};
use volume::{Identity, Volumes};
use wire::coordination::{BootId, Origin};
use wire::volume::attachment::WriterId;

/// The host of each gateway, which is also its owner. Two gateways share a host.
pub const HOSTS: [&str; 3] = ["host1", "host1", "host2"];
/// The blocks that guests use, in two chunks.
const BLOCKS: [u32; 4] = [0, 1, CHUNK_BLOCKS, CHUNK_BLOCKS + 1];

#[derive(Default)]
struct Connection {
    handle: Option<Handle>,
    /// It has a request or an opening in progress.
    is_waiting: bool,
    next_at: Nanos,
}

enum Pending {
    Open,
    Write(usize),
    Read { block: u32, start: Tick },
}

pub struct Gateway {
    index: usize,
    client: Client,
    volumes: Volumes,
    history: Shared,
    rng: Rng,
    connections: BTreeMap<usize, Connection>,
    /// Each with its guest.
    pending: BTreeMap<u64, (usize, Pending)>,
    last_tag: u64,
    /// The latest session, also after its end.
    session: SessionId,
}

fn has_exited(id: &WriterId) -> bool {
    matches!(id, WriterId::Process { pid, .. } if EXITED.with_borrow(|exited| exited.contains(pid)))
}

pub fn new_client(ctx: &StartContext, rules: Rules, shares: bool) -> Client {
    let mds = (1..=METADATA_SERVERS).map(MdsId).collect();
    let defaults = ClientConfig::new(mds, ctx.incarnation, ctx.wall.saturating_sub_unsigned(ctx.now.0));
    Client::new(ClientConfig { rules, record_max: Sizes::SMALL.record, shares, ..defaults }, ctx.now)
}

impl Gateway {
    /// `node` is the name of its host's node, if that is one.
    pub fn start(
        ctx: &StartContext,
        index: usize,
        node: Option<String>,
        config: &ClusterConfig,
        history: Shared,
    ) -> Box<dyn Actor> {
        let rules = config.switches.rules;
        let (mut client, mut volumes) =
            (new_client(ctx, rules, config.shares), Volumes::new(ClusterId::NONE, ctx.incarnation));
        volume::configure(&mut client);
        let (host, boot) = (HOSTS[index].to_owned(), ctx.boot.0.into());
        client.admission.origin = node.map(|name| Origin { name, boot: Some(BootId(boot)) });
        let (owner, own, format_time) = (host.clone(), WriterId::Unknown, |time: i64| time.to_string());
        let identity =
            Identity { owner, host, client: ctx.incarnation, boot, namespace: 0, own, has_exited, format_time };
        volumes.set_identity(Some(identity));
        volumes.claims_wait_for_writes = rules.claims_wait_for_writes;
        let (rng, connections, pending) = (Rng::new(ctx.seed), BTreeMap::new(), BTreeMap::new());
        Box::new(Gateway {
            index,
            client,
            volumes,
            history,
            rng,
            connections,
            pending,
            last_tag: 0,
            session: SessionId::default(),
        })
    }

    fn run_guests(&mut self, now: Nanos) {
        let history = &mut *self.history.borrow_mut();
        for pid in 0..history.guests.len() {
            let guest = &history.guests[pid];
            if guest.gateway != self.index {
                continue;
            } else if guest.has_exited {
                match self.connections.remove(&pid).and_then(|connection| connection.handle) {
                    Some(handle) if self.rng.percent(50) => self.volumes.interrupt(handle, Interruption::ClosedByPeer),
                    Some(handle) => self.volumes.interrupt(handle, Interruption::ConnectionLost),
                    None => {}
                }
                continue;
            }
            let connection = self.connections.entry(pid).or_default();
            if connection.is_waiting || now < connection.next_at {
                continue;
            }
            (connection.is_waiting, self.last_tag) = (true, self.last_tag + 1);
            let (name, is_reader) = (VOLUMES[guest.volume], guest.is_reader);
            let (block, start) = (BLOCKS[self.rng.below(BLOCKS.len() as u64) as usize], history.tick());
            let (tag, offset) = (self.last_tag, u64::from(block * BLOCK));
            let pending = match connection.handle {
                None => {
                    let access = if is_reader { Access::ReadOnly } else { Access::ReadWrite };
                    self.volumes.open_for(tag, name, access, User::Process { pid: pid as u32, start: 0 });
                    Pending::Open
                }
                Some(handle) if is_reader || self.rng.percent(25) => {
                    self.volumes.submit(tag, handle, Request::Read { offset, length: BLOCK });
                    Pending::Read { block, start }
                }
                Some(handle) => {
                    history.writes.push(Write { guest: pid, block, start, acknowledged: None });
                    let mut data = Vec::new();
                    blocks::fill(history.writes.len() as u64, &mut data);
                    self.volumes.submit(tag, handle, Request::Write { offset, data: data.into(), fua: false });
                    Pending::Write(history.writes.len() - 1)
                }
            };
            self.pending.insert(tag, (pid, pending));
        }
    }

    fn on_event(&mut self, now: Nanos, event: Event) {
        let (tag, result): (u64, Result<(Option<Handle>, Reply), Error>) = match event {
            Event::Opened { tag, result } => (tag, result.map(|(handle, _)| (Some(handle), Reply::Done))),
            Event::Completed { tag, result } => (tag, result.map(|reply| (None, reply))),
            Event::Listed { .. } | Event::Resized { .. } | Event::Fenced { .. } => return,
        };
        let Some((pid, pending)) = self.pending.remove(&tag) else { return };
        let history = &mut *self.history.borrow_mut();
        let (end, mut connection) = (history.tick(), self.connections.get_mut(&pid));
        let mut pause = self.rng.below(if history.guests[pid].volume == 0 { 80 * MS } else { 1000 * MS });
        match (pending, result) {
            (Pending::Open, Ok((Some(handle), _))) => {
                history.guests[pid].admitted.get_or_insert(end);
                match &mut connection {
                    Some(connection) => connection.handle = Some(handle),
                    None => self.volumes.close(handle),
                }
            }
            (Pending::Write(write), Ok(_)) => history.writes[write].acknowledged = Some((end, self.session)),
            (Pending::Read { block, start }, Ok((_, Reply::Data(data)))) => {
                let value = if let Seen::Value(value) = blocks::read(&data) { value } else { u64::MAX };
                history.reads.push(Read { volume: history.guests[pid].volume, block, start, end, value });
            }
            (_, Ok(other)) => panic!("unexpected reply {other:?}"),
            (Pending::Write(_), Err(Error::NoSpace)) if history.may_be_full => {}
            (_, Err(error)) => {
                let guest = &mut history.guests[pid];
                if guest.admitted.is_some() && !guest.has_exited {
                    guest.error.get_or_insert((end, error.to_string()));
                } else {
                    history.exit(pid);
                }
                pause *= 4;
                if let Some(handle) = connection.as_mut().and_then(|c| c.handle.take_if(|_| self.rng.percent(50))) {
                    self.volumes.interrupt(handle, Interruption::ConnectionLost);
                }
            }
        }
        if let Some(connection) = connection {
            (connection.is_waiting, connection.next_at) = (false, now + Nanos(pause + 1));
        }
    }
}

impl Node for Gateway {
    fn id(&self) -> NodeId {
        self.client.id()
    }
    fn connected(&mut self, peer: NodeId, features: wire::hello::Features) {
        self.client.connected(peer, features);
    }
    fn direct_reads(&mut self, now: Nanos, event: host::direct::DirectEvent) {
        self.client.direct_reads(now, event);
    }
    fn input(&mut self, now: Nanos, input: Input, fx: &mut Effects) {
        self.client.input(now, input, fx);
    }
    fn settle(&mut self, now: Nanos, fx: &mut Effects) {
        self.client.settle(now, fx);
        self.session = self.session.max(self.client.session());
        let mut is_busy = true;
        while std::mem::take(&mut is_busy) {
            self.client.events().iter().for_each(|event| self.volumes.on_client_event(event));
            for (ticket, result) in self.client.finished() {
                self.volumes.on_finished(ticket, result);
            }
            self.run_guests(now);
            for (ticket, op) in self.volumes.take_operations(now) {
                self.client.submit(now, ticket, op, fx);
                is_busy = true;
            }
            let mut events = Vec::new();
            self.volumes.take_events(&mut events);
            is_busy |= !events.is_empty();
            events.into_iter().for_each(|event| self.on_event(now, event));
        }
        fx.log.extend(self.volumes.take_log());
    }
    fn deadline(&self) -> Nanos {
        let guests = self.connections.values().filter(|connection| !connection.is_waiting).map(|c| c.next_at);
        guests.fold(self.client.deadline().min(self.volumes.deadline()), Nanos::min)
    }
}

impl Actor for Gateway {
    fn as_any(&mut self) -> &mut dyn Any {
        self
    }
}
